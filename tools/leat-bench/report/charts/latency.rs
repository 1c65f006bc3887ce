//! The chart of latency against offered load: a panel for each percentile, all on the same scale.

use super::axis::Axis;
use super::canvas::{Canvas, LEGEND_Y, MARGIN, SIDES, WIDTH};
use crate::report::Report;
use crate::report::row::{LATENCIES, Row};
use crate::report::text;

const TOP: f64 = 122.0;
const BOTTOM: f64 = 382.0;
const LEFT: f64 = 70.0;

/// The room between two panels.
const GAP: f64 = 16.0;

pub(super) fn chart(report: &Report) -> String {
    let subtitle = format!("1:1, 128 B, open loop: from the intended send time. {}", report.statistic("whiskers"));
    let mut canvas = Canvas::new("Latency against offered load", &subtitle);
    let x = canvas.legend_of_servers(report);
    canvas.marker((x, LEGEND_Y), 0, "hollow");
    canvas.marker((x + 14.0, LEGEND_Y), 1, "hollow");
    canvas.legend((x + 14.0, LEGEND_Y), "the schedule was not kept");

    let rows = report.open_loops();
    let spreads = rows.iter().flat_map(|row| LATENCIES.map(|(_, key)| row.figure(key).sides)).flatten().flatten();
    let times = Axis::around(spreads.flat_map(|time| [time.min, time.max]), 10.0, [BOTTOM, TOP]);
    for &time in &times.ticks {
        canvas.text((LEFT - 8.0, times.at(time)), "small muted end", &text::round(&text::time(time)));
    }
    let pitch = (WIDTH - MARGIN - LEFT + GAP) / LATENCIES.len() as f64;
    for (at, (name, key)) in LATENCIES.into_iter().enumerate() {
        let left = LEFT + pitch * at as f64;
        let ends = [left, left + pitch - GAP];
        let loads = Axis::of_ticks(rows.iter().filter_map(|row| row.offered()).collect(), ends);
        panel(&mut canvas, name, ends, &loads, &times);
        for side in [1, 0] {
            curve(&mut canvas, &rows, key, side, &loads, &times);
        }
    }
    let middle = f64::midpoint(LEFT, WIDTH - MARGIN);
    canvas.text((middle, BOTTOM + 34.0), "small muted mid", "offered messages per second; both scales are logarithmic");

    let gaps = rows.iter().filter_map(|row| Some(text::shortened(&format!("{}: {}", row.job.label, row.gap()?), 140)));
    canvas.finish(BOTTOM + 42.0, gaps.collect(), report)
}

fn panel(canvas: &mut Canvas, name: &str, ends: [f64; 2], loads: &Axis, times: &Axis) {
    canvas.text((f64::midpoint(ends[0], ends[1]), TOP - 14.0), "bold mid", name);
    canvas.bar(ends, f64::midpoint(TOP, BOTTOM), BOTTOM - TOP, "band");
    for y in times.ticks.iter().map(|&time| times.at(time)) {
        canvas.line((ends[0], y), (ends[1], y), "grid");
    }
    for &load in &loads.ticks {
        let x = loads.at(load);
        canvas.line((x, BOTTOM), (x, BOTTOM + 4.0), "grid");
        canvas.text((x, BOTTOM + 14.0), "small muted mid", &text::round(&text::rate(load)).replace(' ', ""));
    }
}

/// One percentile of one server. The line is dashed next to a point whose schedule was not kept.
fn curve(canvas: &mut Canvas, rows: &[&Row], key: &str, side: usize, loads: &Axis, times: &Axis) {
    // The whiskers of the two servers must not hide each other.
    let shift = [-2.0, 2.0][side];
    let point =
        |row: &&Row| Some((loads.at(row.offered()?) + shift, row.figure(key).sides[side]?, row.is_on_schedule(side)));
    let points: Vec<_> = rows.iter().map(point).collect();
    for pair in points.windows(2) {
        if let [Some((x, time, is_kept)), Some((next_x, next, is_next_kept))] = *pair {
            let class = format!("{} thick{}", SIDES[side], if is_kept && is_next_kept { "" } else { " dashed" });
            canvas.line((x, times.at(time.median)), (next_x, times.at(next.median)), &class);
        }
    }
    for (x, time, is_kept) in points.into_iter().flatten() {
        canvas.line((x, times.at(time.min)), (x, times.at(time.max)), SIDES[side]);
        canvas.marker((x, times.at(time.median)), side, if is_kept { "" } else { "hollow" });
    }
}
