//! The arguments of `leat migrate`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum};

use crate::cli::remote::error::Result;
use crate::cli::remote::login::{Endpoint, Files, literal_subject};
use crate::cli::store::help_or_refusal;
use crate::cli::{CliError, Command};
use crate::config::values::duration;

/// The word that asks for it.
pub(in crate::cli) const WORD: &str = "migrate";

/// What is to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Step {
    /// Say what would be moved, and what cannot be kept. Changes nothing
    Plan,
    /// Copy the messages and compare both sides. Changes nothing at the origin
    Copy,
    /// Copy what is missing and compare, let Leat take each stream over, and forward what is still published at the origin
    Switch,
    /// Give back to the origin the streams whose switch was interrupted
    Cancel,
}

/// Moves the streams, buckets and consumers of a running nats-server into a running Leat (see leat manual migrate)
#[derive(Clone, Debug, PartialEq, Eq, Parser)]
#[command(name = PROGRAM, bin_name = PROGRAM, no_binary_name = true, after_help = EXIT_CODES)]
pub(crate) struct Arguments {
    pub(super) step: Step,
    /// Only these streams; the stream of a bucket has KV_ or OBJ_ before its name
    #[arg(value_name = "STREAM")]
    pub(super) streams: Vec<String>,
    /// Leave this stream out
    #[arg(long, value_name = "STREAM")]
    pub(super) except: Vec<String>,
    /// Replicas of each stream in Leat, instead of as many as at the origin
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..=5))]
    pub(super) replicas: Option<i64>,
    /// copy: go on copying new messages until interrupted
    #[arg(long)]
    pub(super) follow: bool,
    /// switch: give a stream back to the origin if its publishers would wait longer
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = duration::parse)]
    pub(super) max_pause: Duration,
    /// switch: how long paused consumers get to acknowledge their messages
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration::parse)]
    pub(super) ack_timeout: Duration,
    /// switch: how long a consumer with an inactive threshold waits in Leat for its first client
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = duration::parse)]
    pub(super) keep_consumers: Duration,
    /// switch: end after the last stream, and forward nothing
    #[arg(long)]
    pub(super) no_forward: bool,
    /// What the subjects for answers begin with
    #[arg(long, value_name = "PREFIX", default_value = "_INBOX", value_parser = literal_subject)]
    pub(super) inbox_prefix: String,

    /// Such as user:password@host:4222, token@host or tls://host, several with commas; LEAT_MIGRATE_FROM by default
    #[arg(long, value_name = "URLS", help_heading = ORIGIN)]
    from: Option<String>,
    /// File with a user's JWT and seed, or with the seed of an nkey
    #[arg(long, value_name = "FILE", help_heading = ORIGIN)]
    from_creds: Option<PathBuf>,
    /// Authorities to trust instead of the system's
    #[arg(long, value_name = "FILE", help_heading = ORIGIN)]
    from_tlsca: Option<PathBuf>,
    /// Certificate to present
    #[arg(long, value_name = "FILE", help_heading = ORIGIN, requires = "from_tlskey")]
    from_tlscert: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "FILE", help_heading = ORIGIN, requires = "from_tlscert")]
    from_tlskey: Option<PathBuf>,
    /// Begin with the TLS handshake
    #[arg(long, help_heading = ORIGIN)]
    from_tlsfirst: bool,

    /// As --from; LEAT_MIGRATE_TO by default
    #[arg(long, value_name = "URLS", help_heading = TARGET)]
    to: Option<String>,
    /// As --from-creds
    #[arg(long, value_name = "FILE", help_heading = TARGET)]
    to_creds: Option<PathBuf>,
    /// As --from-tlsca
    #[arg(long, value_name = "FILE", help_heading = TARGET)]
    to_tlsca: Option<PathBuf>,
    /// As --from-tlscert
    #[arg(long, value_name = "FILE", help_heading = TARGET, requires = "to_tlskey")]
    to_tlscert: Option<PathBuf>,
    /// As --from-tlskey
    #[arg(long, value_name = "FILE", help_heading = TARGET, requires = "to_tlscert")]
    to_tlskey: Option<PathBuf>,
    /// As --from-tlsfirst
    #[arg(long, help_heading = TARGET)]
    to_tlsfirst: bool,
}

const PROGRAM: &str = "leat migrate";
const ORIGIN: &str = "The origin";
const TARGET: &str = "Leat";

const EXIT_CODES: &str = "Exit codes:
  0  done as asked
  1  a stream cannot be moved, or the step has failed; it can be run again
  2  the arguments make no sense";

impl Arguments {
    pub(super) fn origin(&self) -> Result<Endpoint> {
        let certificate = self.from_tlscert.clone().zip(self.from_tlskey.clone());
        let files = Files { creds: self.from_creds.clone(), ca: self.from_tlsca.clone(), certificate };
        Endpoint::new(PROGRAM, "the origin", &urls(self.from.as_deref(), "from")?, files, self.from_tlsfirst)
    }

    pub(super) fn target(&self) -> Result<Endpoint> {
        let certificate = self.to_tlscert.clone().zip(self.to_tlskey.clone());
        let files = Files { creds: self.to_creds.clone(), ca: self.to_tlsca.clone(), certificate };
        Endpoint::new(PROGRAM, "Leat", &urls(self.to.as_deref(), "to")?, files, self.to_tlsfirst)
    }
}

/// Reads the arguments after the word.
pub(in crate::cli) fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Command, CliError> {
    Arguments::try_parse_from(args).map(Box::new).map(Command::Migrate).or_else(|error| help_or_refusal(&error))
}

/// Unlike arguments, the environment does not show a password to other users.
fn urls(given: Option<&str>, flag: &str) -> Result<String> {
    let variable = format!("LEAT_MIGRATE_{}", flag.to_uppercase());
    let urls = given.map(str::to_owned).or_else(|| std::env::var(&variable).ok());
    urls.ok_or_else(|| format!("name a server with --{flag} or in {variable}").into())
}
