//! The Markdown page of a report.

use super::row::{KERNEL_PERCENT, KERNEL_PERCENT_DOMINANT, Kind, LATENCIES, LOAD_PERCENT_SATURATED, Pair, Row, State};
use super::text::{self, markdown};
use super::{CLUSTERS, DOCUMENT, DURABILITY, Report, charts};
use crate::everyday::{CPU, WRITTEN};
use crate::results::figures::{SCHEDULE_MISSED, percentile_is_supported};
use crate::results::stats::Spread;

/// A cell without a figure.
const NOTHING: &str = "–";

/// The whole page.
pub(super) fn render(report: &Report) -> String {
    let [a, b] = report.servers.each_ref().map(|server| markdown(&server.label));
    let mut blocks = vec![
        format!("# {a} beside {b}"),
        format!(
            "A is {a}, B is {b}. {} Ratios are A's figure divided by B's, round by round. \
             [{DOCUMENT}]({DOCUMENT}) has every round.",
            report.statistic("parentheses")
        ),
    ];
    for section in [warnings, throughput, cpu, latency, everyday, setup, method] {
        blocks.extend(section(report));
    }
    blocks.join("\n\n") + "\n"
}

/// What a reader must know before the figures.
fn warnings(report: &Report) -> Vec<String> {
    let mut lines = Vec::new();
    let unfinished = report.rows.iter().filter(|row| row.state == State::Unfinished).count();
    if unfinished > 0 {
        let why = report.cut_short.as_ref().map(|failure| format!(" ({failure})")).unwrap_or_default();
        lines.push(format!("**Incomplete{why}:** {unfinished} of {} rows were not measured.", report.rows.len()));
    }
    for row in &report.rows {
        if let State::Failed(reason) = &row.state {
            lines.push(format!("**Failed:** {}. {}", row.job.label, markdown(reason)));
        }
    }
    let without = report.servers.iter().filter(|server| !server.jetstream);
    let without: Vec<_> = without.map(|server| markdown(&server.label)).collect();
    if !without.is_empty() {
        lines.push(format!("The JetStream rows were left out: there is no JetStream on {}.", without.join(" or ")));
    }
    if report.executables.is_empty() {
        lines.push("The rows with three servers were left out: they need `--binary` and `--peer`.".to_owned());
    }
    lines.extend(report.unrest());
    list(&lines).into_iter().collect()
}

fn throughput(report: &Report) -> Vec<String> {
    let rows = report.closed_loops();
    if rows.is_empty() {
        return Vec::new();
    }
    let cells = |row: &Row| {
        let (rate, limited) = (row.rate(), row.load_limited());
        let [a, b] = [0, 1].map(|side| spread(rate.sides[side], text::rate) + mark(limited[side], " †"));
        let ratio = row.rate_ratio_text().zip(rate.ratio).map(|(median, ratio)| median + &range(ratio, text::figure));
        vec![a, b, ratio.unwrap_or_else(|| NOTHING.to_owned()), percents(&row.figure("load_cpu_percent"))]
    };
    let note = if report.options.spin {
        "With `--spin` the load generator is always busy, so it is not known where it was the limit.".to_owned()
    } else {
        format!(
            "† The load generator was the limit: it was busy for over {LOAD_PERCENT_SATURATED} % of the time. The \
             server may be able to do more; compare the CPU time per message."
        )
    };
    vec![
        "## Throughput".to_owned(),
        format!("![Throughput of A relative to B, for each row]({})", charts::THROUGHPUT),
        table(&["A, per second", "B, per second", "A/B", "Load's CPU: A, B"], &rows, cells),
        note,
    ]
}

fn cpu(report: &Report) -> Vec<String> {
    let (heading, rows) = ("## CPU time per message".to_owned(), report.loads());
    if rows.is_empty() {
        return Vec::new();
    }
    if !report.has_cpu_times() {
        return vec![heading, "Not measured: it needs `--pid` and `--compare-pid`.".to_owned()];
    }
    let cells = |row: &Row| {
        let (cpu, bound) = (row.cpu(), row.kernel_bound());
        let [a, b] = [0, 1].map(|side| spread(cpu.sides[side], text::time) + mark(bound[side], " ‡"));
        let [busy, kernel] = ["server_cpu_percent", KERNEL_PERCENT].map(|key| percents(&row.figure(key)));
        vec![a, b, ratio(&cpu), busy, kernel]
    };
    vec![
        heading,
        format!("![CPU time per message of both servers, for each row]({})", charts::CPU),
        table(&["A", "B", "A/B", "Server's CPU: A, B", "Of it in the kernel: A, B"], &rows, cells),
        format!(
            "‡ Over {KERNEL_PERCENT_DOMINANT} % of the server's CPU time was spent in the kernel. Where such a server \
             fills its cores, the kernel is the limit. CPU use is in percent of one core; a server that does not fill \
             its cores waits for the load, the network or the disk."
        ),
    ]
}

fn latency(report: &Report) -> Vec<String> {
    let rows = report.open_loops();
    if rows.is_empty() {
        return Vec::new();
    }
    let mut blocks = vec![
        "## Latency against load".to_owned(),
        format!("![Latency of both servers against offered load]({})", charts::LATENCY),
    ];
    for (side, name) in ["A", "B"].into_iter().enumerate() {
        let cells = |row: &Row| {
            let runs = row.sides()[side];
            let mut cells = vec![spread(row.rate().sides[side], text::rate)];
            cells.extend(LATENCIES.map(|(_, key)| percentile(row, side, key)));
            let verdict = if row.is_on_schedule(side) { "kept" } else { "**not kept**" };
            cells.push(format!("{verdict} ({} of {})", row.rounds_on_schedule(side), runs.len()));
            cells
        };
        let [p50, p99, p99_9] = LATENCIES.map(|(name, _)| name);
        blocks.push(format!("### {name}: {}", markdown(&report.servers[side].label)));
        blocks.push(table(&["Delivered per second", p50, p99, p99_9, "Schedule (rounds kept)"], &rows, cells));
    }
    blocks.push(
        "A round keeps the schedule if 99 % of the rate is sent, and at most 1 % of it over 1 ms late. Where it is not \
         kept, the server or the load generator was behind, and the latency includes that wait."
            .to_owned(),
    );
    blocks
}

fn everyday(report: &Report) -> Vec<String> {
    let rows = report.rows_of(Kind::Everyday);
    let Some(first) = rows.first() else { return Vec::new() };
    let costs = |row: &Row| {
        let kib: fn(f64) -> String = |kib| format!("{} KiB", text::figure(kib));
        let cells = |(pair, show): (Pair, fn(f64) -> String)| {
            [spread(pair.sides[0], show), spread(pair.sides[1], show), ratio(&pair)]
        };
        [(row.figure(CPU), text::time as _), (row.figure(WRITTEN), kib)].map(cells).concat()
    };
    let latencies = |row: &Row| {
        let cells =
            |&(_, key): &(&str, &str)| [percentile(row, 0, key), percentile(row, 1, key), ratio(&row.figure(key))];
        LATENCIES[..2].iter().flat_map(cells).collect()
    };
    vec![
        "## Everyday workloads".to_owned(),
        format!(
            "Ordinary applications on three servers, on a schedule of {} s far below what these can take. CPU time and \
             bytes written are those of all three, per operation. Latency is from the time an operation was due to \
             its delivery or answer. Less is better.",
            first.job.options.window_time().as_secs_f64()
        ),
        table(&["CPU: A", "B", "A/B", "Written: A", "B", "A/B"], &rows, costs),
        table(&["p50: A", "B", "A/B", "p99: A", "B", "A/B"], &rows, latencies),
    ]
}

fn setup(report: &Report) -> Vec<String> {
    let mut lines = Vec::new();
    for (side, server) in ["A", "B"].into_iter().zip(&report.servers) {
        let name = server.name.as_ref().map(|name| format!(", named {}", markdown(name))).unwrap_or_default();
        lines.push(format!("{side}: {}{name}, at {}", markdown(&server.product), markdown(&server.url)));
    }
    if let [a, b] = &report.executables[..] {
        lines.push(format!(
            "Started three times for each run that needs it: {} as A, {} as B",
            markdown(a),
            markdown(b)
        ));
    }
    lines.push(format!("Machine of the load generator: {}", markdown(&report.machine())));
    let begin = report.head["unix_time_s"].as_i64().and_then(|second| jiff::Timestamp::from_second(second).ok());
    lines.push(format!("leat-bench {}, started at {}", env!("CARGO_PKG_VERSION"), begin.unwrap_or_default()));
    // Quoting fails only for a NUL, which no argument has.
    let command = shlex::try_join(report.command.iter().map(String::as_str)).unwrap_or_default();
    let mut blocks = vec!["## Setup".to_owned()];
    blocks.extend(list(&lines));
    blocks.push(format!("```sh\nleat-bench {command}\n```"));
    blocks
}

fn method(report: &Report) -> Vec<String> {
    let [warmup, window] = [report.options.warmup, report.options.window_time()].map(|time| time.as_secs_f64());
    let mut lines = vec![
        format!(
            "The servers take turns, A B A B, because a machine's speed drifts. A run has {warmup} s of warm-up and a \
             measured window of {window} s. A ratio whose range includes 1 shows no difference."
        ),
        "Messages are counted where they arrive: each delivery, reply or acknowledgement. A row fails if one is lost \
         or comes twice."
            .to_owned(),
        "An open loop sends on a fixed schedule, and latency counts from the time a message was due.".to_owned(),
        "CPU time is that of the server's process in the window, user and system. The kernel's part is taken over \
         the whole run, with its setup."
            .to_owned(),
    ];
    if !report.rows_of(Kind::JetStream).is_empty() {
        lines.push(
            "JetStream runs have a new stream of one replica. Publishing ends early when it holds 2 GiB, or 512 MiB \
             in memory. Fetching and reading are timed over a stream that was filled before."
                .to_owned(),
        );
    }
    if !report.rows_of(Kind::Replicated).is_empty() {
        lines.push(
            "With three replicas the client is at a follower. Publishing ends early when they hold 2 GiB together."
                .to_owned(),
        );
    }
    if report.rows.iter().any(|row| matches!(row.kind(), Kind::Replicated | Kind::Everyday)) {
        lines.push(format!("{CLUSTERS} They are new in each run, and CPU time is that of all three."));
    }
    if report.rows.iter().any(Row::is_jetstream) {
        lines.push(format!("{DURABILITY} It does with `sync_interval: always`."));
    }
    let mut blocks = vec!["## Method".to_owned()];
    blocks.extend(list(&lines));
    if let Some(notes) = list(&notes(report)) {
        blocks.extend(["## Notes on single runs".to_owned(), notes]);
    }
    blocks
}

/// The notes of runs, but for those on schedules, which the tables sum up.
fn notes(report: &Report) -> Vec<String> {
    let mut lines = Vec::new();
    for row in &report.rows {
        for (side, runs) in ["A", "B"].into_iter().zip(row.sides()) {
            for (round, run) in (1..).zip(runs) {
                let notes = run.notes.iter().filter(|note| !note.starts_with(SCHEDULE_MISSED));
                lines.extend(notes.map(|note| format!("{}, {side}, round {round}: {}", run.label, markdown(note))));
            }
        }
    }
    lines
}

/// A line for each row: its name, and its cells or why it has none.
fn table(columns: &[&str], rows: &[&Row], cells: impl Fn(&Row) -> Vec<String>) -> String {
    let mut lines =
        vec![format!("| Work | {} |", columns.join(" | ")), format!("|---|{}", "--:|".repeat(columns.len()))];
    for row in rows {
        let mut cells = row.gap().map_or_else(|| cells(row), |gap| vec![markdown(&gap)]);
        cells.resize(columns.len(), NOTHING.to_owned());
        lines.push(format!("| {} | {} |", row.job.label, cells.join(" | ")));
    }
    lines.join("\n")
}

fn list(lines: &[String]) -> Option<String> {
    (!lines.is_empty()).then(|| format!("- {}", lines.join("\n- ")))
}

fn spread(spread: Option<Spread>, show: fn(f64) -> String) -> String {
    spread.map_or_else(|| NOTHING.to_owned(), |spread| show(spread.median) + &range(spread, show))
}

fn ratio(pair: &Pair) -> String {
    let show = |ratio: Spread| format!("{}×{}", text::figure(ratio.median), range(ratio, text::figure));
    pair.ratio.map_or_else(|| NOTHING.to_owned(), show)
}

/// A latency of one server, marked if a round has too few samples for it.
fn percentile(row: &Row, side: usize, key: &str) -> String {
    let samples = row.sides()[side].iter().filter_map(|run| run.latency.as_ref()).map(|latency| latency.len()).min();
    let is_thin = !percentile_is_supported(samples.unwrap_or(0), key);
    spread(row.figure(key).sides[side], text::time) + mark(is_thin, ", few samples")
}

/// The least and the most, unless they look the same.
fn range(spread: Spread, show: fn(f64) -> String) -> String {
    let (min, max) = (show(spread.min), show(spread.max));
    if min == max { String::new() } else { format!(" ({min} – {max})") }
}

fn percents(pair: &Pair) -> String {
    pair.sides.map(|side| side.map_or_else(|| NOTHING.to_owned(), |side| format!("{:.0} %", side.median))).join(", ")
}

fn mark(applies: bool, text: &str) -> &str {
    if applies { text } else { "" }
}
