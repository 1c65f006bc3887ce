//! What page and charts say about given runs.

use clap::Parser;
use svg::parser::Event;

use super::*;
use crate::args::{Cli, Mode};
use crate::load::plan;
use crate::results::figures::{FigureList, Run, SCHEDULE_MISSED};
use crate::results::stats::Better;

/// A report of the servers `one` and `two`, from these arguments.
fn planned(args: &[&str]) -> Report {
    let cli = Cli::parse_from(["leat-bench", "report", "/home/me/out"].iter().chain(args));
    let Some(Mode::Report(args)) = &cli.mode else { panic!("{:?}", cli.mode) };
    let servers = ["one", "two"].map(|label| Server {
        label: label.to_owned(),
        product: "server 1".to_owned(),
        name: None,
        url: "nats://127.0.0.1:1".to_owned(),
        jetstream: true,
        cpu_source: Some("a clock"),
    });
    Report::plan(&cli.options, args, servers, 3).unwrap()
}

fn run(figures: &[(&str, f64)]) -> Run {
    let mut list = FigureList::default();
    for &(key, value) in figures {
        list.push(key, key, "", Better::Neither, value);
    }
    Run {
        label: "work".to_owned(),
        server: String::new(),
        unit: "messages",
        figures: list.0,
        latency: None,
        verdict: None,
        notes: Vec::new(),
        faulty: false,
        parameters: Value::Null,
    }
}

fn rates(rates: &[f64], load_percent: f64) -> Vec<Run> {
    rates.iter().map(|&rate| run(&[("rate_per_s", rate), ("load_cpu_percent", load_percent)])).collect()
}

fn finish(report: &mut Report, at: usize, a: Vec<Run>, b: Vec<Run>) {
    let row = &mut report.rows[at];
    (row.rounds.a, row.rounds.b) = (a, b);
    row.state = measure::judge(row, &report.servers);
}

fn chart(report: &Report, file: &str) -> String {
    charts::render(report).into_iter().find_map(|(name, chart)| chart.filter(|_| name == file)).unwrap()
}

/// The left and right ends of the rectangles of a class.
fn bars(chart: &str, class: &str) -> Vec<(f64, f64)> {
    let bar = |event| match event {
        Event::Tag("rect", _, attributes) if *attributes["class"] == *class => {
            let [x, width] = ["x", "width"].map(|name| attributes[name].parse::<f64>().unwrap());
            Some((x.round(), (x + width).round()))
        }
        _ => None,
    };
    svg::read(chart).unwrap().filter_map(bar).collect()
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in {text}");
}

#[test]
fn a_loss_is_drawn_as_large_as_a_gain_and_rounds_that_disagree_are_neither() {
    let mut report = planned(&["--only", "fan-out"]);
    finish(&mut report, 0, rates(&[300.0, 400.0, 500.0], 9.0), rates(&[100.0; 3], 9.0));
    finish(&mut report, 1, rates(&[100.0; 3], 9.0), rates(&[300.0, 400.0, 500.0], 9.0));
    finish(&mut report, 2, rates(&[90.0, 120.0, 130.0], 9.0), rates(&[100.0; 3], 9.0));
    let chart = chart(&report, charts::THROUGHPUT);
    // The first rectangle of each colour is in the legend.
    let [gain, loss, tie] = ["a", "b", "tie"].map(|class| bars(&chart, class)[1]);
    assert_eq!((loss.1, tie.0), (gain.0, gain.0));
    assert!(((gain.1 - gain.0) - (loss.1 - loss.0)).abs() <= 1.0, "{gain:?} {loss:?}");
    assert_has(&page::render(&report), "| fan-out 100, 128 B | 100 | 400 (300 – 500) | 0.250× (0.200 – 0.333) |");
}

#[test]
fn a_ratio_is_a_bound_where_the_load_held_one_server_back() {
    let mut report = planned(&["--only", "fan-out"]);
    for (at, [a, b]) in [[99.0, 30.0], [30.0, 99.0], [99.0, 99.0]].into_iter().enumerate() {
        finish(&mut report, at, rates(&[200.0], a), rates(&[100.0], b));
    }
    let page = page::render(&report);
    for cells in ["| 200 † | 100 | ≥ 2.00× |", "| 200 | 100 † | ≤ 2.00× |", "| 200 † | 100 † | 2.00× |"]
    {
        assert_has(&page, cells);
    }
    assert_eq!(bars(&chart(&report, charts::THROUGHPUT), "a pale").len(), 3);
}

#[test]
fn cpu_time_has_one_unit_in_all_rows_and_shows_the_kernel() {
    let mut report = planned(&["--only", "1:1 16 B", "--only", "ordered"]);
    for (at, key) in ["server_cpu_s_per_million", "server_cpu_us_per_message"].into_iter().enumerate() {
        let runs = |micros, kernel| vec![run(&[("rate_per_s", 1.0), (key, micros), (row::KERNEL_PERCENT, kernel)])];
        finish(&mut report, at, runs(0.5, 90.0), runs(2.0, 20.0));
    }
    assert_eq!(page::render(&report).matches("| 500 ns ‡ | 2.00 µs | 0.250× |").count(), 2);
}

#[test]
fn points_off_schedule_in_most_rounds_are_hollow() {
    let mut report = planned(&["--only", "loop 50 k/s"]);
    let runs = |missed: usize| {
        let mut runs = vec![run(&[("rate_per_s", 5e4), ("latency_p50_us", 20.0)]); 3];
        runs[..missed].iter_mut().for_each(|run| run.notes.push(format!("{SCHEDULE_MISSED}: late")));
        runs
    };
    finish(&mut report, 0, runs(1), runs(2));
    let chart = chart(&report, charts::LATENCY);
    // One of each is in the legend.
    assert_eq!(["a thick hollow", "b thick hollow"].map(|class| chart.matches(class).count()), [1, 2]);
    let page = page::render(&report);
    assert_has(&page, "| kept (2 of 3) |");
    assert_has(&page, "| **not kept** (1 of 3) |");
}

#[test]
fn runs_that_lose_messages_or_count_none_give_no_ratio() {
    let mut report = planned(&["--only", "fan-out"]);
    let verdict = Some(plan::Verdict { expected: 10, received: 7, lost: 3, duplicate: 0 });
    finish(&mut report, 0, rates(&[5.0], 9.0), vec![Run { verdict, faulty: true, ..run(&[("rate_per_s", 7.0)]) }]);
    finish(&mut report, 1, rates(&[5.0], 9.0), rates(&[0.0], 9.0));
    for text in [page::render(&report), chart(&report, charts::THROUGHPUT)] {
        for gap in ["failed: two: 3 of 10 messages lost", "no message within the window", "not measured"] {
            assert_has(&text, gap);
        }
    }
    assert!(report.rows.iter().all(|row| row.rate().ratio.is_none()));
}

#[test]
fn the_quoted_command_repeats_the_measurement_without_secrets_and_paths() {
    let secrets =
        ["-ume:secret@here:1", "--compare=secret@there:2", "--pid-file", "/run/a", "--embedded-args=--auth s"];
    let report = planned(&[&secrets[..], &["--batch", "1k", "--spin", "--only", "1:1"]].concat());
    assert_eq!(
        report.command.join(" "),
        "report DIR --url nats://here:1 --pid PID --embedded-args ARGS --compare nats://there:2 --batch 1024 \
         --duration 1.5s --rounds 3 --only 1:1 --spin"
    );
}

#[test]
fn the_chart_has_changing_subjects_and_three_replicas_and_the_page_the_everyday_table() {
    let rows = ["--only", "subjects", "--only", "replicas", "--only", "everyday jobs"];
    let mut report = planned(&[&rows[..], &["--binary", "/opt/a", "--peer", "/opt/b"]].concat());
    let runs = |factor: f64| {
        let figures = [("rate_per_s", 100.0), (everyday::CPU, 200.0), (everyday::WRITTEN, 4.0)];
        vec![run(&figures.map(|(key, value)| (key, factor * value)))]
    };
    (0..5).for_each(|at| finish(&mut report, at, runs(2.0), runs(1.0)));
    let chart = chart(&report, charts::THROUGHPUT);
    for label in ["1:1 128 B, 1000 subjects", "with ids, 1000 subjects", "4096 under way, 3 replicas", CLUSTERS] {
        assert_has(&chart, label);
    }
    // One is in the legend.
    assert_eq!(bars(&chart, "a").len(), 1 + 4);
    let page = page::render(&report);
    assert_has(&page, "| everyday jobs, 200/s | 400 µs | 200 µs | 2.00× | 8.00 KiB | 4.00 KiB | 2.00× |");
    assert_has(&page, "--binary FILE --peer FILE");
}
