//! The options of `leat-bench everyday`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::failure::Outcome;
use crate::process::{Installation, name_of};
use crate::tls::TlsFiles;

/// The options of `everyday`. Of the common ones it takes `--duration`, `--warmup`, `--rounds`, `--max-time`, `--json`
/// and `--quiet`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Everyday {
    /// The applications to measure [default: all]
    #[arg(value_name = "WORKLOAD", value_enum)]
    pub(crate) workloads: Vec<Workload>,
    /// The server to measure (leat or nats-server), which is started three times in a temporary folder
    #[arg(long, value_name = "FILE")]
    pub(crate) binary: PathBuf,
    /// Further arguments for the binary, separated by blanks
    #[arg(long, value_name = "ARGS", allow_hyphen_values = true)]
    pub(crate) binary_args: Option<String>,
    /// A second server that does the same work; ratios are to this one
    #[arg(long, value_name = "FILE")]
    pub(crate) peer: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) tls: TlsFiles,
}

/// What an application does.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    /// A work queue: jobs of 1 KiB with ids, and ten workers that fetch one at a time
    Jobs,
    /// 100 streams with a durable consumer each
    Services,
    /// One stream with 900 filtered durable consumers
    Devices,
    /// Puts into a bucket with 100 watchers
    Watchers,
    /// Gets of a key
    Gets,
    /// Lists of 20 keys, each by a short-lived ordered consumer
    Listings,
}

impl Everyday {
    /// The workloads to run, each once.
    pub(crate) fn workloads(&self) -> impl Iterator<Item = Workload> {
        let all = Workload::value_variants().iter().copied();
        all.filter(|workload| self.workloads.is_empty() || self.workloads.contains(workload))
    }

    /// The program and version of the binary, and of its peer if it has one.
    pub(crate) fn names(&self) -> Outcome<Vec<String>> {
        self.binaries().into_iter().map(|binary| name_of(binary)).collect()
    }

    /// A new folder for the binary (side 0) or its peer.
    pub(crate) fn installation(&self, side: usize) -> Outcome<Installation> {
        Installation::new(self.binaries()[side], self.binary_args.as_deref().filter(|_| side == 0), "cluster")
    }

    fn binaries(&self) -> Vec<&PathBuf> {
        [&self.binary].into_iter().chain(&self.peer).collect()
    }
}

impl Workload {
    /// Its name on the command line.
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Operations per second: far fewer than servers can take, so that they seldom share a flush.
    pub(crate) fn rate(self) -> u64 {
        match self {
            Self::Jobs | Self::Services | Self::Devices => 200,
            Self::Watchers => 30,
            Self::Gets => 500,
            Self::Listings => 50,
        }
    }
}
