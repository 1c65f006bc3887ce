//! The command line of `report`, and how the report quotes it.

use std::path::PathBuf;

use clap::{Args, Parser};

use super::text::plain;
use crate::args::{Cli, Options};

/// What a report covers, and where it goes.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReportOptions {
    /// Folder for report.md, report.json, throughput.svg, cpu.svg and latency.svg; earlier ones are replaced
    #[arg(value_name = "DIR")]
    pub(crate) folder: PathBuf,
    /// Only rows whose name contains this; may be repeated
    #[arg(long, value_name = "TEXT")]
    pub(crate) only: Vec<String>,
    /// What the report calls the first server [default: its product and version]
    #[arg(long, value_name = "TEXT")]
    pub(crate) label: Option<String>,
    /// The same for the second server
    #[arg(long, value_name = "TEXT")]
    pub(crate) compare_label: Option<String>,
}

impl ReportOptions {
    /// The arguments that repeat the measurement. They are made of the parsed values, because what was typed may hold
    /// paths and credentials in any spelling.
    pub(crate) fn command(&self, options: &Options, rounds: usize) -> Vec<String> {
        let mut words = vec!["report".to_owned(), "DIR".to_owned()];
        let defaults = settings(&Cli::parse_from(["leat-bench"]).options);
        let changed = settings(options).into_iter().filter(|setting| !defaults.contains(setting));
        let only = self.only.iter().map(|text| ("--only", Some(text.clone())));
        let labels = [("--label", self.label.clone()), ("--compare-label", self.compare_label.clone())];
        for (flag, value) in changed.chain([("--rounds", Some(rounds.to_string()))]).chain(only).chain(labels) {
            words.extend(value.into_iter().flat_map(|value| [flag.to_owned(), plain(&value)]));
        }
        let switches = [("--embedded", options.embedded), ("--spin", options.spin)];
        words.extend(switches.into_iter().filter(|(_, is_on)| *is_on).map(|(flag, _)| flag.to_owned()));
        words
    }
}

/// The common options that bear on a report, with values that may be published.
fn settings(options: &Options) -> Vec<(&'static str, Option<String>)> {
    let seconds = |time: std::time::Duration| format!("{}s", time.as_secs_f64());
    let hidden = |is_given: bool, word: &str| is_given.then(|| word.to_owned());
    vec![
        ("--url", Some(options.url.to_string())),
        ("--sub-url", options.sub_url.as_ref().map(ToString::to_string)),
        ("--pid", hidden(!options.pid.is_empty() || options.pid_file.is_some(), "PID")),
        ("--embedded-args", hidden(options.embedded_args.is_some(), "ARGS")),
        ("--embedded-cpus", options.embedded_cpus.clone()),
        ("--compare", options.compare.as_ref().map(ToString::to_string)),
        ("--compare-sub-url", options.compare_sub_url.as_ref().map(ToString::to_string)),
        ("--compare-pid", hidden(!options.compare_pid.is_empty() || options.compare_pid_file.is_some(), "PID")),
        ("--pin", options.pin.as_ref().map(ToString::to_string)),
        ("--threads", Some(options.threads.to_string())),
        ("--subject", Some(options.subject.clone())),
        ("--subjects", Some(options.subjects.to_string())),
        ("--headers", Some(options.headers.to_string())),
        ("--batch", Some(options.batch.to_string().replace(" bytes", ""))),
        ("--window", options.window.map(|bytes| bytes.to_string())),
        ("--max-time", options.max_time.map(seconds)),
        ("--warmup", Some(seconds(options.warmup))),
        ("--duration", options.duration.map(seconds)),
    ]
}
