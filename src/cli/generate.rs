//! `leat generate`: shell completions and manual pages, made from the table of flags that `--help` is written from.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::PathBuf;

use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, CommandFactory as _, Parser, ValueHint};
use clap_complete::Shell;

use super::flags::{self, Effect, Flag};
use super::{CliError, Command, backup, check, help, manual, migrate, redrive, store};
use crate::base::version::VERSION;

/// The word that asks for it.
pub(super) const WORD: &str = "generate";

/// Makes shell completions or manual pages
#[derive(Clone, Debug, PartialEq, Eq, Parser)]
#[command(name = "leat generate", bin_name = "leat generate", no_binary_name = true, disable_help_subcommand = true)]
pub(crate) enum Product {
    /// Print the completions for a shell
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Write the manual pages into a directory
    Man {
        /// The directory, which is made if it is missing
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
}

/// Reads the arguments behind the word.
pub(super) fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Command, CliError> {
    Product::try_parse_from(args).map(Command::Generate).or_else(|error| store::help_or_refusal(&error))
}

impl Product {
    /// Prints or writes it. The error is one line for standard error.
    pub(super) fn make(&self) -> Result<(), String> {
        match self {
            Self::Completions { shell } => {
                let mut command = describe().mut_subcommand(check::WORD, |check| check.args(server_flags()));
                // The library panics if it cannot write.
                let mut script = Vec::new();
                clap_complete::generate(*shell, &mut command, "leat", &mut script);
                io::stdout().write_all(&script).map_err(|error| format!("cannot print the completions: {error}"))
            }
            Self::Man { directory } => std::fs::create_dir_all(directory)
                .and_then(|()| clap_mangen::generate_to(describe(), directory))
                .map_err(|error| format!("cannot write manual pages in {}: {error}", directory.display())),
        }
    }
}

/// The command line as clap sees it. It only describes: clap cannot read flags in Go's style.
fn describe() -> clap::Command {
    let page = Arg::new("page").help("The page; without one they are listed");
    let page = page.value_parser(PossibleValuesParser::new(manual::names()));
    let check = clap::Command::new(check::WORD).about(check::ABOUT).override_usage(check::USAGE);
    let check = check.long_about(check::DETAILS);
    clap::Command::new("leat")
        .version(VERSION)
        .about("message broker that speaks NATS")
        .long_about(format!("{}.\n{}", env!("CARGO_PKG_DESCRIPTION"), help::NOTES))
        .override_usage(help::USAGE)
        .disable_help_flag(true)
        .disable_version_flag(true)
        .disable_help_subcommand(true)
        .args(server_flags())
        .subcommand(check)
        .subcommand(store::Arguments::command().name(store::WORD))
        .subcommand(migrate::Arguments::command().name(migrate::WORD))
        .subcommand(redrive::Arguments::command().name(redrive::WORD))
        .subcommand(backup::Arguments::command().name(backup::WORD))
        .subcommand(backup::RestoreArguments::command().name(backup::RESTORE_WORD))
        .subcommand(clap::Command::new("manual").about("Prints a page of the manual for operators").arg(page))
        .subcommand(Product::command().name(WORD))
}

fn server_flags() -> impl Iterator<Item = Arg> {
    flags::all().iter().map(argument)
}

/// For clap a name of several letters has two dashes. Every flag may be written so.
fn argument(flag: &'static Flag) -> Arg {
    let bare = |name: &'static String| name.trim_start_matches('-');
    let short = flag.names.iter().find_map(|name| bare(name).parse::<char>().ok());
    let mut words: Vec<_> = flag.names.iter().filter(|name| bare(name).len() > 1).collect();
    words.sort_by_key(|name| !name.starts_with("--"));
    let others: Vec<&str> = words.iter().skip(1).map(|name| name.as_str()).collect();
    let also = if others.is_empty() { String::new() } else { format!(". Also {}", others.join(", ")) };
    let section = if matches!(flag.effect, Effect::Ignored(_)) { help::WITHOUT_EFFECT } else { flag.section };
    let mut words = words.into_iter().map(bare);
    let mut argument = Arg::new(flag.names[0].as_str()).short(short).help_heading(section);
    if let Some(long) = words.next() {
        argument = argument.long(long).visible_aliases(words);
    }
    let argument = argument.help(flag.help.as_str()).long_help(format!("{}{also}", flag.help));
    match flag.value {
        "" => argument.action(ArgAction::SetTrue),
        "file" => argument.value_name(flag.value).value_hint(ValueHint::FilePath),
        "dir" => argument.value_name(flag.value).value_hint(ValueHint::DirPath),
        value => argument.value_name(value).value_hint(ValueHint::Other),
    }
}
