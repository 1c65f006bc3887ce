//! The options of `leat-bench restart`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

/// The options of `restart`. Of the common ones it takes `--json` and `--quiet`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Restart {
    /// What is done to the leader; each gives a row
    #[arg(value_enum, default_values = ["step-down", "term", "lame-duck", "kill"])]
    pub(crate) changes: Vec<Change>,
    /// The server (leat or nats-server), which is started three times in a temporary folder
    #[arg(long, value_name = "FILE")]
    pub(crate) binary: PathBuf,
    /// Further arguments for the binary, separated by blanks
    #[arg(long, value_name = "ARGS", allow_hyphen_values = true)]
    pub(crate) binary_args: Option<String>,
    /// Another server, which does the same afterwards
    #[arg(long, value_name = "FILE")]
    pub(crate) peer: Option<PathBuf>,
    /// How often each change is made
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) times: u32,
    /// Idle durable consumers of the stream
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) consumers: u64,
    /// Further keys in the stream
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) keys: u64,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// A request to step down
    StepDown,
    /// SIGTERM, and a start
    Term,
    /// SIGUSR2, and a start
    LameDuck,
    /// SIGKILL, and a start
    Kill,
}

impl Change {
    /// Its name on the command line.
    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("none is skipped").get_name().to_owned()
    }

    pub(super) fn signal(self) -> Option<i32> {
        match self {
            Self::StepDown => None,
            Self::Term => Some(libc::SIGTERM),
            Self::LameDuck => Some(libc::SIGUSR2),
            Self::Kill => Some(libc::SIGKILL),
        }
    }
}
