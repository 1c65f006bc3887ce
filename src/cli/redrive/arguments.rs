//! The arguments of `leat redrive`.

use std::ffi::OsString;
use std::ops::RangeInclusive;

use clap::builder::PossibleValuesParser;
use clap::error::ErrorKind;
use clap::{Args, Parser, Subcommand};

use super::letter::Letter;
use crate::base::subject::{is_valid_subscription, matches};
use crate::cli::remote::login::Login;
use crate::cli::store::help_or_refusal;
use crate::cli::{CliError, Command};
use crate::config::jetstream::is_valid_name;

/// The word that asks for it.
pub(in crate::cli) const WORD: &str = "redrive";

/// Lists the dead letters in a stream, and sends them back to their streams (see leat manual queues)
#[derive(Clone, Debug, PartialEq, Eq, Parser)]
#[command(name = PROGRAM, bin_name = PROGRAM, no_binary_name = true, disable_help_subcommand = true)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(super) action: Action,
}

#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(super) enum Action {
    /// Print the dead letters, one on each line. Changes nothing
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        source: Source,
    },
    /// Publish chosen dead letters on their subjects again, and delete each when its stream has stored it
    #[command(after_help = EXIT_CODES)]
    Send {
        /// Choose all
        #[arg(long, conflicts_with = "Choice")]
        all: bool,
        /// Delete none
        #[arg(long)]
        keep: bool,
        #[command(flatten)]
        source: Source,
    },
}

/// Where the dead letters are, and which are meant.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(super) struct Source {
    /// The stream that has the dead letters
    #[arg(value_parser = name)]
    pub(super) stream: String,
    #[command(flatten)]
    pub(super) choice: Choice,
    #[command(flatten)]
    pub(super) login: Login,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Choice (each flag must match, with any of its values)")]
pub(super) struct Choice {
    /// Numbers in STREAM, such as 7 or 1-5,9,20-
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',', value_parser = range)]
    seq: Vec<RangeInclusive<u64>>,
    /// The stream that they come from
    #[arg(long, value_name = "STREAM", value_parser = name)]
    origin: Vec<String>,
    /// The consumer that has given them up
    #[arg(long, value_name = "NAME", value_parser = name)]
    consumer: Vec<String>,
    /// Their subject, with wildcards
    #[arg(long, value_name = "FILTER", value_parser = filter)]
    subject: Vec<String>,
    /// Why they were given up
    #[arg(long, value_parser = PossibleValuesParser::new(["max_deliver", "term"]))]
    reason: Vec<String>,
}

pub(super) const PROGRAM: &str = "leat redrive";

const EXIT_CODES: &str = "Exit codes:
  0  done as asked
  1  a chosen dead letter was not sent, or the server has refused or is away; it can be run again
  2  the arguments make no sense";

/// Reads the arguments after the word.
pub(in crate::cli) fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Command, CliError> {
    match Arguments::try_parse_from(args) {
        Ok(Arguments { action: Action::Send { all: false, source, .. } }) if source.choice == Choice::default() => {
            Err(CliError::usage(
                "which dead letters? Choose by --seq, --origin, --consumer, --subject or --reason, or --all",
            ))
        }
        Ok(arguments) => Ok(Command::Redrive(Box::new(arguments))),
        Err(error) if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            Err(CliError::usage("list or send? (see leat redrive --help)"))
        }
        Err(error) => help_or_refusal(&error),
    }
}

impl Choice {
    /// The chosen ones of these numbers, ascending and each once.
    pub(super) fn ranges(&self, within: RangeInclusive<u64>) -> Vec<RangeInclusive<u64>> {
        let mut ranges = if self.seq.is_empty() { vec![within.clone()] } else { self.seq.clone() };
        ranges.sort_by_key(|range| *range.start());
        let mut next = *within.start();
        ranges.retain_mut(|range| {
            *range = next.max(*range.start())..=*within.end().min(range.end());
            next = next.max(range.end().saturating_add(1));
            !RangeInclusive::is_empty(range)
        });
        ranges
    }

    /// Whether all but its number is as chosen.
    pub(super) fn admits(&self, letter: &Letter) -> bool {
        let any = |values: &[String], given: &[u8], fits: fn(&[u8], &[u8]) -> bool| {
            values.is_empty() || values.iter().any(|value| fits(value.as_bytes(), given))
        };
        any(&self.origin, letter.origin(), <[u8]>::eq)
            && any(&self.consumer, letter.consumer(), <[u8]>::eq)
            && any(&self.reason, letter.reason(), <[u8]>::eq)
            && any(&self.subject, letter.subject(), matches)
    }
}

fn name(text: &str) -> Result<String, &'static str> {
    if is_valid_name(text) { Ok(text.to_owned()) } else { Err("expected a name without blanks, dots or wildcards") }
}

fn filter(text: &str) -> Result<String, &'static str> {
    if is_valid_subscription(text.as_bytes()) { Ok(text.to_owned()) } else { Err("expected a subject") }
}

fn range(text: &str) -> Result<RangeInclusive<u64>, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), if last.is_empty() { Ok(u64::MAX) } else { last.parse() }) {
        (Ok(first @ 1..), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err("expected a number from 1 on, or an ascending range such as 1-5 or 20-"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choice(line: &str) -> Result<Choice, CliError> {
        let Command::Redrive(arguments) = parse(line.split(' ').map(OsString::from))? else { panic!("{line}") };
        let (Action::List { source, .. } | Action::Send { source, .. }) = arguments.action;
        Ok(source.choice)
    }

    #[test]
    fn numbers_are_read_once_and_in_order() {
        let ranges = |flags: &str| choice(&format!("list S{flags}")).unwrap().ranges(3..=30);
        assert_eq!(ranges(""), [3..=30]);
        assert_eq!(ranges(" --seq 20-,9,1-5 --seq 4-7,5,25-26"), [3..=5, 6..=7, 9..=9, 20..=30]);
        assert_eq!(ranges(" --seq 1-2,31-,18446744073709551615"), []);
    }

    #[test]
    fn sending_needs_a_choice_that_makes_sense() {
        for flags in ["--all", "--seq 1", "--origin A --consumer c --subject a.> --reason term --keep"] {
            choice(&format!("send S {flags}")).unwrap();
        }
        let refused = ["--keep", "-s host", "--all --seq 1", "--seq 0", "--seq 5-4", "--seq=", "--subject a..b"];
        for flags in refused.into_iter().chain(["--reason bored", "--origin A.B"]) {
            assert!(choice(&format!("send S {flags}")).is_err(), "{flags}");
        }
    }
}
