//! `leat check`: whether this host is fit for a server with given options.
//!
//! It asks what a start asks ([`host::survey`]), measures the disks of the store ([`disks`]), and judges the store's
//! [`owner`], the [`certificates`] and the [`archives`]. It opens no port, and changes and locks nothing, so a server may run
//! meanwhile.

mod archives;
mod certificates;
mod disks;
mod owner;
mod scratch;

use std::io::{self, Write};
use std::process::ExitCode;

use crate::config::Options;
use crate::host::{self, Finding, Verdict};

/// The word that asks for it.
pub(super) const WORD: &str = "check";

/// What it does, in one line.
pub(super) const ABOUT: &str = "Tells whether this host is fit for a server, and how to mend what is not";

/// Its command line.
pub(super) const USAGE: &str = "leat check [options]";

/// The rest of its help.
pub(super) const DETAILS: &str = "\
Takes the flags and the configuration file of the server. Without any it checks for leat -js.
It judges limits, disks, TLS certificates, archives, and whether a stopped store belongs to another server.
Run it as the server's user and with its limits. The server may be running: nothing is changed.

Exit codes:
  0  fit
  1  the server would not start, or could not store
  2  the arguments or the configuration file make no sense
  3  the server would run, but there are warnings";

/// Text of `leat check --help`.
pub(super) fn help() -> String {
    format!("{ABOUT}\n\nUsage: {USAGE}\n\n{DETAILS}")
}

/// Examines the host, and writes one line for each finding and one for its remedy.
pub(super) fn run(mut options: Options, mut out: impl Write) -> ExitCode {
    let mut findings = host::survey(&mut options);
    findings.extend(disks::examine(&options));
    findings.extend(owner::examine(&options));
    findings.extend(certificates::examine(&options));
    findings.extend(archives::examine(&options));
    let any = |is_meant: fn(&Verdict) -> bool| findings.iter().any(|finding| is_meant(&finding.verdict));
    let (code, summary) = if any(|verdict| matches!(verdict, Verdict::Failure(_))) {
        (1, "This host is not fit: the server would not start, or could not store.")
    } else if any(|verdict| matches!(verdict, Verdict::Warning(_))) {
        (3, "The server would run on this host, with the drawbacks above.")
    } else {
        (0, "This host is fit.")
    };
    // The reader may be `head`, and gone; the exit code tells the outcome all the same.
    let _ =
        findings.iter().try_for_each(|finding| print(finding, &mut out)).and_then(|()| writeln!(out, "\n{summary}"));
    ExitCode::from(code)
}

fn print(Finding { topic, verdict }: &Finding, out: &mut impl Write) -> io::Result<()> {
    let mut row = |label: &str, topic: &str, text: &str| writeln!(out, "{label:6}{topic:16}{text}");
    let (label, problem) = match verdict {
        Verdict::Fine(seen) => return row("ok", topic, seen),
        Verdict::Warning(problem) => ("warn", problem),
        Verdict::Failure(problem) => ("FAIL", problem),
    };
    row(label, topic, &problem.what)?;
    row("", "", &format!("remedy: {}", problem.remedy))
}
