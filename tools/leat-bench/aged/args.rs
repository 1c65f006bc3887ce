//! The options of `leat-bench aged`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::units;

/// The options of `aged`. Of the common ones it takes `--pin`, `--json` and `--quiet`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Aged {
    /// The stores to measure [default: all]
    #[arg(value_name = "SCENARIO", value_enum)]
    pub(crate) scenarios: Vec<Scenario>,
    /// The server to measure (leat or nats-server)
    #[arg(long, value_name = "FILE")]
    pub(crate) binary: PathBuf,
    /// Further arguments for the binary, separated by blanks
    #[arg(long, value_name = "ARGS", allow_hyphen_values = true)]
    pub(crate) binary_args: Option<String>,
    /// A second server that does the same work; ratios are to this one
    #[arg(long, value_name = "FILE")]
    pub(crate) peer: Option<PathBuf>,
    /// Multiplies the number of messages in each store
    #[arg(long, default_value = "1", value_parser = units::scale, value_name = "X")]
    pub(crate) scale: f64,
    /// How long a server must do nothing before its background work counts as done
    #[arg(long, default_value = "2s", value_parser = units::duration, value_name = "TIME")]
    pub(crate) settle: Duration,
}

/// A store, and the work that is measured on it.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scenario {
    /// 100 streams that are written in turn: a replay, and the disk after deleting 99
    Interleaved,
    /// 2 M events of 100,000 entities: histories, a wildcard, purges
    Entities,
    /// A bucket of 1 M keys, overwritten at random: gets, watchers, a list of keys
    Bucket,
    /// A bucket that is overwritten for long, which keeps cleaning busy
    Churn,
    /// Small messages of one synchronous publisher
    Trickle,
    /// Log lines in a stream with `compression: s2`
    Compressed,
    /// 512 MiB in chunks of 128 KiB
    Objects,
}

impl Scenario {
    /// Its name on the command line.
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

impl Aged {
    /// The scenarios to run, each once.
    pub(crate) fn scenarios(&self) -> impl Iterator<Item = Scenario> {
        let all = Scenario::value_variants().iter().copied();
        all.filter(|scenario| self.scenarios.is_empty() || self.scenarios.contains(scenario))
    }
}
