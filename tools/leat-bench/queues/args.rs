//! The options of `leat-bench queues`.

use std::path::PathBuf;

use clap::{Args, ValueEnum, value_parser};

use crate::units;

/// The options of `queues`. Of the common ones it takes `--size`, `--rounds`, `--max-time`, `--json` and `--quiet`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Queues {
    /// What to measure [default: all]
    #[arg(value_name = "SCENARIO", value_enum)]
    scenarios: Vec<Scenario>,
    /// The Leat to measure, which is started three times in a temporary folder for each run
    #[arg(long, value_name = "FILE")]
    pub(super) binary: PathBuf,
    /// Further arguments for the binary, separated by blanks
    #[arg(long, value_name = "ARGS", allow_hyphen_values = true)]
    pub(super) binary_args: Option<String>,
    /// The server for the baseline of `jobs`, such as nats-server [default: --binary]
    #[arg(long, value_name = "FILE")]
    pub(super) peer: Option<PathBuf>,
    /// Multiplies the numbers of messages
    #[arg(long, default_value = "1", value_parser = units::scale, value_name = "X")]
    scale: f64,
    /// Messages that a worker asks for ahead; in `jobs` it is one
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..=1000), value_name = "N")]
    pub(super) prefetch: u64,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scenario {
    /// 300,000 messages that take no time, against a plain consumer
    Rate,
    /// 20,000 jobs of 5 ms, against 1,000 on a consumer with `max_ack_pending: 1`
    Jobs,
    /// The memory of 100,000 messages that wait behind one
    Parked,
    /// 1 M messages with a key each, against as many with 1,000 keys
    Keys,
}

impl Queues {
    /// The scenarios to run, each once.
    pub(super) fn scenarios(&self) -> impl Iterator<Item = Scenario> {
        let all = Scenario::value_variants().iter().copied();
        all.filter(|scenario| self.scenarios.is_empty() || self.scenarios.contains(scenario))
    }

    /// How many messages there are, given their number at scale 1.
    pub(super) fn scaled(&self, count: u64) -> u64 {
        ((count as f64 * self.scale).round() as u64).max(1)
    }
}

impl Scenario {
    /// Its name on the command line.
    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}
