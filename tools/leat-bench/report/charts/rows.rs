//! The charts with a line for each row: throughput and CPU time per message.

use super::axis::Axis;
use super::canvas::{Canvas, LEGEND_Y, MARGIN, SIDES, WIDTH};
use crate::report::row::{KERNEL_PERCENT_DOMINANT, Kind, Pair, Row};
use crate::report::text::{self, shortened};
use crate::report::{CLUSTERS, DURABILITY, Report};

/// The left and right ends of the plot, between the names and the figures.
const PLOT: [f64; 2] = [378.0, 610.0];

/// The right ends of the columns with the ratio and the figures of both servers.
const COLUMNS: [f64; 3] = [672.0, 776.0, WIDTH - MARGIN - 6.0];

const HEAD_Y: f64 = 106.0;
const LINE_HEIGHT: f64 = 22.0;

/// The ratio of the rates: a bar from 1 towards the faster server.
pub(super) fn throughput(report: &Report) -> String {
    let [a, b] = report.servers.each_ref().map(|server| server.label.as_str());
    let subtitle = format!(
        "Ratio of messages delivered or confirmed per second; logarithmic scale. {}",
        report.statistic("whiskers")
    );
    let mut canvas = Canvas::new(&format!("Throughput of {a} relative to {b}"), &subtitle);
    let mut x = MARGIN + 5.0;
    let entries = [format!("{a} is faster"), format!("{b} is faster"), "no clear difference".to_owned()];
    for (class, entry) in [SIDES[0], SIDES[1], "tie"].into_iter().zip(entries) {
        canvas.bar([x - 5.0, x + 5.0], LEGEND_Y, 10.0, class);
        x = canvas.legend((x, LEGEND_Y), &entry);
    }

    let rows = report.closed_loops();
    let ratios = rows.iter().filter_map(|row| row.rate().ratio).flat_map(|ratio| [ratio.min, ratio.max]);
    let axis = Axis::around(ratios.chain([0.5, 2.0]), 2.0, PLOT);
    let tick = |value| format!("{}×", text::round(&text::figure(value)));
    let (lines, bottom) = frame(&mut canvas, report, &rows, &axis, tick);
    for &(row, y) in &lines {
        let (rate, limited) = (row.rate(), row.load_limited());
        let Some(ratio) = rate.ratio else { continue };
        let colour = match (ratio.min > 1.0, ratio.max < 1.0) {
            (true, _) => SIDES[0],
            (_, true) => SIDES[1],
            _ => "tie",
        };
        let class = if limited.contains(&true) { format!("{colour} pale") } else { colour.to_owned() };
        canvas.bar([axis.at(1.0), axis.at(ratio.median)], y, 13.0, &class);
        let [from, to] = [ratio.min, ratio.max].map(|value| axis.at(value));
        canvas.line((from, y), (to, y), "ink");
        for x in [from, to] {
            canvas.line((x, y - 3.5), (x, y + 3.5), "ink");
        }
        let marks = limited.map(|is| is.then_some("†"));
        figures(&mut canvas, y, row.rate_ratio_text(), &rate, |rate| format!("{}/s", text::rate(rate)), marks);
        canvas.line((axis.at(1.0), y - LINE_HEIGHT / 2.0), (axis.at(1.0), y + LINE_HEIGHT / 2.0), "ink");
    }

    let mut notes = Vec::new();
    if rows.iter().any(|row| row.load_limited().contains(&true)) {
        notes.push("† Pale bars: the load generator was the limit, and this server may be able to do more.".to_owned());
    }
    if rows.iter().any(|row| row.is_jetstream()) {
        notes.push(DURABILITY.to_owned());
    }
    notes.extend(cluster_note(report));
    canvas.finish(bottom, notes, report)
}

/// The CPU time per message: a point for each server.
pub(super) fn cpu(report: &Report) -> String {
    let subtitle = format!("Less is better; logarithmic scale. {}", report.statistic("whiskers"));
    let mut canvas = Canvas::new("The server's CPU time per message", &subtitle);
    canvas.legend_of_servers(report);

    let rows = report.loads();
    let times = rows.iter().flat_map(|row| row.cpu().sides).flatten().flat_map(|time| [time.min, time.max]);
    let axis = Axis::around(times, 10.0, PLOT);
    let (lines, bottom) = frame(&mut canvas, report, &rows, &axis, |value| text::round(&text::time(value)));
    for (row, y) in lines {
        let cpu = row.cpu();
        for (side, time) in cpu.sides.into_iter().enumerate() {
            let Some(time) = time else { continue };
            // Equal times must not hide each other.
            let y = y + [-3.0, 3.0][side];
            canvas.line((axis.at(time.min), y), (axis.at(time.max), y), &format!("{} thick", SIDES[side]));
            canvas.marker((axis.at(time.median), y), side, "");
        }
        let ratio = cpu.ratio.map(|ratio| format!("{}×", text::figure(ratio.median)));
        figures(&mut canvas, y, ratio, &cpu, text::time, row.kernel_bound().map(|is| is.then_some("‡")));
    }

    let mut notes = Vec::new();
    if rows.iter().any(|row| row.kernel_bound().contains(&true)) {
        notes.push(format!("‡ Over {KERNEL_PERCENT_DOMINANT} % of this time was spent in the kernel."));
    }
    notes.extend(cluster_note(report).map(|note| format!("{note} The time is that of all three.")));
    canvas.finish(bottom, notes, report)
}

fn cluster_note(report: &Report) -> Option<String> {
    (!report.rows_of(Kind::Replicated).is_empty()).then(|| CLUSTERS.to_owned())
}

/// Draws headings, names, the grid, and why rows have no figures. Returns the rows that have some, each with its
/// position from the top, and the lower end.
fn frame<'a>(
    canvas: &mut Canvas,
    report: &Report,
    rows: &[&'a Row],
    axis: &Axis,
    tick: impl Fn(f64) -> String,
) -> (Vec<(&'a Row, f64)>, f64) {
    let mut lines = Vec::new();
    let mut y = HEAD_Y;
    for group in rows.chunk_by(|one, next| one.kind() == next.kind()) {
        let heading = match group[0].kind() {
            Kind::Core => "Core NATS",
            Kind::JetStream => "JetStream",
            Kind::Replicated | Kind::Everyday => "JetStream on three servers",
        };
        canvas.text((MARGIN, y), "bold", heading);
        for &value in &axis.ticks {
            canvas.text((axis.at(value), y), "small muted mid", &tick(value));
        }
        let [a, b] = report.servers.each_ref().map(|server| server.label.as_str());
        for (x, head) in COLUMNS.into_iter().zip(["ratio", &shortened(a, 15), &shortened(b, 18)]) {
            canvas.text((x, y), "small muted end", head);
        }
        for (at, &row) in group.iter().enumerate() {
            y += LINE_HEIGHT;
            if at % 2 == 0 {
                canvas.bar([MARGIN - 6.0, WIDTH - MARGIN + 6.0], y, LINE_HEIGHT, "band");
            }
            canvas.text((MARGIN, y), "", row.job.label.trim_start_matches("JetStream "));
            if let Some(gap) = row.gap() {
                canvas.text((PLOT[0], y), "muted", &shortened(&gap, 80));
                continue;
            }
            for x in axis.ticks.iter().map(|&value| axis.at(value)) {
                canvas.line((x, y - LINE_HEIGHT / 2.0), (x, y + LINE_HEIGHT / 2.0), "grid");
            }
            lines.push((row, y));
        }
        y += LINE_HEIGHT * 1.5;
    }
    (lines, y - LINE_HEIGHT)
}

/// The columns right of the plot.
fn figures(
    canvas: &mut Canvas,
    y: f64,
    ratio: Option<String>,
    pair: &Pair,
    show: impl Fn(f64) -> String,
    marks: [Option<&str>; 2],
) {
    if let Some(ratio) = ratio {
        canvas.text((COLUMNS[0], y), "bold end", &ratio);
    }
    for ((&x, spread), mark) in COLUMNS[1..].iter().zip(pair.sides).zip(marks) {
        if let Some(spread) = spread {
            canvas.text((x, y), "end", &show(spread.median));
        }
        if let Some(mark) = mark {
            canvas.text((x + 3.0, y), "", mark);
        }
    }
}
