//! The arguments of `leat backup` and `leat restore`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{Args, Parser, Subcommand, value_parser};

use crate::backup::catalog::Choice;
use crate::backup::names::Source;
use crate::base::clock::Time;
use crate::cli::remote::login::Login;
use crate::cli::store::help_or_refusal;
use crate::cli::{CliError, Command};
use crate::config::backup::{Given, Location};
use crate::config::jetstream::REPLICAS_MAX;

/// The words that ask for them.
pub(in crate::cli) const WORD: &str = "backup";
pub(in crate::cli) const RESTORE_WORD: &str = "restore";

pub(super) const BACKUP: &str = "leat backup";
pub(super) const RESTORE: &str = "leat restore";

const NOTES: &str = "The keys for S3 are taken from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, that of an encrypted store from LEAT_STORE_KEY.

Exit codes:
  0  done as asked
  1  something is damaged, refused or away; it can be run again
  2  the arguments make no sense";

/// Has servers write their backup now, lists and verifies an archive, and gives up lost streams (see leat manual backup)
#[derive(Clone, Debug, PartialEq, Eq, Parser)]
#[command(name = BACKUP, bin_name = BACKUP, no_binary_name = true, disable_help_subcommand = true, after_help = NOTES)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(super) action: Action,
}

#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(super) enum Action {
    /// Have all servers write what has changed, and wait for that. It needs a user of the system account
    Now {
        /// Write all messages again, as after damage in the archive
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        login: Login,
    },
    /// Print the streams and channels in an archive, one on each line
    #[command(after_help = NOTES)]
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        selection: Selection,
    },
    /// Read and check all that a restore would read
    #[command(after_help = NOTES)]
    Verify {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        selection: Selection,
    },
    /// Give up the streams and changes that a cluster or store has lost, so that their backups and tiers expire after the retention
    #[command(after_help = NOTES)]
    Forget {
        /// That cluster or store, as its log and leat backup list name it
        #[arg(long, value_name = "NAME", value_parser = source)]
        source: Source,
        #[command(flatten)]
        place: Place,
    },
}

/// Brings streams back from an archive into a running server or cluster, or streams and channels into a store (see leat manual backup)
#[derive(Clone, Debug, PartialEq, Eq, Parser)]
#[command(name = RESTORE, bin_name = RESTORE, no_binary_name = true, after_help = NOTES)]
pub(crate) struct RestoreArguments {
    /// Into the store in this directory, which no server has open. Otherwise into the account that the login leads to
    #[arg(long = "store_dir", alias = "store-dir", value_name = "DIR", conflicts_with_all = ["Login", "replicas"])]
    pub(super) store_dir: Option<PathBuf>,
    /// Give each stream so many replicas
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u8).range(1..=REPLICAS_MAX as i64))]
    pub(super) replicas: Option<u8>,
    /// Leave out the placement of streams, as for other cluster names or tags
    #[arg(long)]
    pub(super) anywhere: bool,
    /// Leave out consumers, as when today's limits refuse one
    #[arg(long)]
    pub(super) without_consumers: bool,
    #[command(flatten)]
    pub(super) place: Place,
    #[command(flatten)]
    pub(super) selection: Selection,
    #[command(flatten)]
    pub(super) login: Login,
}

#[derive(Clone, Debug, PartialEq, Eq, Args)]
#[command(next_help_heading = "Archive")]
pub(super) struct Place {
    /// Its directory, or s3://BUCKET/PREFIX
    archive: String,
    /// The server of the bucket; by default AWS_ENDPOINT_URL, or that of AWS
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// By default AWS_REGION, or us-east-1
    #[arg(long)]
    region: Option<String>,
    /// Ask the instance, task or pod for credentials
    #[arg(long)]
    instance_credentials: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Args)]
#[command(next_help_heading = "Choice")]
pub(super) struct Selection {
    /// Only the streams of this account. A restore into a server has by default the name of its login's
    #[arg(long, value_name = "NAME")]
    account: Option<String>,
    /// Only the stream or channel of this name, also if it was deleted
    #[arg(long, value_name = "NAME")]
    stream: Option<String>,
    /// As of this time, such as 2027-01-31T12:00:00Z; by default the latest
    #[arg(long, value_name = "TIME", value_parser = time)]
    at: Option<Time>,
    /// Only what this cluster or store has written, as leat backup list names it. Streams and channels need one each
    #[arg(long, value_name = "NAME")]
    source: Vec<String>,
}

/// Reads the arguments after the word.
pub(in crate::cli) fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Command, CliError> {
    match Arguments::try_parse_from(args) {
        Ok(arguments) => Ok(Command::Backup(Box::new(arguments))),
        Err(error) if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            Err(CliError::usage("now, list, verify or forget? (see leat backup --help)"))
        }
        Err(error) => help_or_refusal(&error),
    }
}

pub(in crate::cli) fn parse_restore(args: impl IntoIterator<Item = OsString>) -> Result<Command, CliError> {
    RestoreArguments::try_parse_from(args)
        .map_or_else(|error| help_or_refusal(&error), |it| Ok(Command::Restore(Box::new(it))))
}

impl Place {
    pub(super) fn location(&self) -> Result<Location, String> {
        let mut given = Given::new(&self.archive);
        (given.endpoint, given.region, given.uses_instance) =
            (self.endpoint.clone(), self.region.clone(), self.instance_credentials);
        given.location()
    }
}

impl Selection {
    pub(super) fn choice(&self) -> Choice {
        let Self { account, stream: name, at, source: sources } = self.clone();
        Choice { sources, account, name, at }
    }
}

fn source(text: &str) -> Result<Source, &'static str> {
    Source::parse(text).ok_or("expected jetstream-ID or streaming-ID")
}

fn time(text: &str) -> Result<Time, &'static str> {
    let time: jiff::Timestamp = text.parse().or(Err("expected a time with its zone, such as 2027-01-31T12:00:00Z"))?;
    Ok(time.as_nanosecond().clamp(Time::MIN.into(), Time::MAX.into()) as Time)
}
