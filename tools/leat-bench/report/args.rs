//! The command line of `report`, and how the report quotes it.

use std::path::PathBuf;

use clap::{Args, Parser};

use super::text::plain;
use crate::args::{Cli, Options};
use crate::everyday::args::Everyday;
use crate::tls::TlsFiles;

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
    /// The executable of the first server, for the rows with three replicas and those of `everyday`. Only the latter
    /// use TLS
    #[arg(long, value_name = "FILE", requires = "peer")]
    binary: Option<PathBuf>,
    /// Further arguments for the binary, separated by blanks
    #[arg(long, value_name = "ARGS", allow_hyphen_values = true, requires = "binary")]
    binary_args: Option<String>,
    /// The executable of the second server
    #[arg(long, value_name = "FILE", requires = "binary")]
    peer: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsFiles,
}

impl ReportOptions {
    /// What the clusters of the report are started from, if it has any.
    pub(super) fn clusters(&self) -> Option<Everyday> {
        let Self { binary, binary_args, peer, tls, .. } = self.clone();
        Some(Everyday { workloads: Vec::new(), binary: binary?, binary_args, peer, tls })
    }

    /// The arguments that repeat the measurement. They are made of the parsed values, because what was typed may hold
    /// paths and credentials in any spelling.
    pub(crate) fn command(&self, options: &Options, rounds: usize) -> Vec<String> {
        let mut words = vec!["report".to_owned(), "DIR".to_owned()];
        let defaults = settings(&Cli::parse_from(["leat-bench"]).options);
        let changed = settings(options).into_iter().filter(|setting| !defaults.contains(setting));
        let only = self.only.iter().map(|text| ("--only", Some(text.clone())));
        let labels = [("--label", self.label.clone()), ("--compare-label", self.compare_label.clone())];
        let clusters = [
            ("--binary", hidden(self.binary.is_some(), "FILE")),
            ("--binary-args", hidden(self.binary_args.is_some(), "ARGS")),
            ("--peer", hidden(self.peer.is_some(), "FILE")),
        ];
        let tls = ["--tlscert", "--tlskey", "--tlscacert"].map(|flag| (flag, hidden(self.tls.are_given(), "FILE")));
        let rounds = [("--rounds", Some(rounds.to_string()))];
        for (flag, value) in changed.chain(rounds).chain(only).chain(labels).chain(clusters).chain(tls) {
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

fn hidden(is_given: bool, word: &str) -> Option<String> {
    is_given.then(|| word.to_owned())
}
