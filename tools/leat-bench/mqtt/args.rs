//! The options of `leat-bench mqtt`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, ValueEnum, value_parser};

use crate::units::{self, ServerUrl};

/// Most messages that servers are told to send a client before it has acknowledged one.
pub(super) const IN_FLIGHT_MAX: u64 = 1024;

/// The options of `mqtt`. Of the common ones it takes `--size`, `--batch`, `--window`, `--rate`, `--duration`,
/// `--rounds`, `--max-time`, `--pin`, `--pid`, `--json` and `--quiet`.
#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("server").required(true).args(["binary", "address"]))]
pub(crate) struct Mqtt {
    /// What to measure [default: all but large]
    #[arg(value_name = "SCENARIO", value_enum)]
    pub(super) scenarios: Vec<Scenario>,
    /// The server to measure (leat, nats-server or mosquitto), which is started anew for each scenario
    #[arg(long, value_name = "FILE")]
    pub(super) binary: Option<PathBuf>,
    /// Further arguments for the binary, separated by blanks
    #[arg(long, value_name = "ARGS", allow_hyphen_values = true, conflicts_with = "address")]
    pub(super) binary_args: Option<String>,
    /// A running server to measure instead, with --pid for its CPU time and memory: `mqtt://[user:pass@]host:port`
    #[arg(long, value_name = "URL", value_parser = ServerUrl::of_mqtt)]
    pub(super) address: Option<ServerUrl>,
    /// Another server that does the same work; ratios are to it. May be repeated
    #[arg(long, value_name = "FILE")]
    pub(super) peer: Vec<PathBuf>,
    /// Multiplies the numbers of messages, sessions and retained topics
    #[arg(long, default_value = "1", value_parser = units::scale, value_name = "X")]
    pub(super) scale: f64,
    /// Publishers of fan-in, and subscribers of fan-out
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u64).range(1..=1_000_000), value_name = "N")]
    pub(super) clients: u64,
    /// Most messages of QoS 1 that are under way
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u64).range(1..=IN_FLIGHT_MAX), value_name = "N")]
    pub(super) in_flight: u64,
    /// How long after each work the server's CPU time and memory are read
    #[arg(long, default_value = "1s", value_parser = units::duration, value_name = "TIME")]
    pub(super) settle: Duration,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scenario {
    /// 1 M messages of QoS 0, from one client to another
    Pair,
    /// 1 M messages of QoS 0, from --clients to one
    FanIn,
    /// 1 M deliveries of QoS 0, from one to --clients
    FanOut,
    /// 200,000 messages of QoS 1 to a persistent session
    Persistent,
    /// The same on a schedule: --rate [default: 2000] for --duration [default: 5s]
    Latency,
    /// 5,000 persistent sessions with two filters are made, and come back for two messages each
    Sessions,
    /// 50,000 retained messages are set, and read by one subscription
    Retained,
    /// The memory of 10,000 such sessions, absent and connected
    Memory,
    /// 1 M absent sessions and 1 M retained messages: a restart, and the PINGs of a bystander
    Large,
}

impl Mqtt {
    /// The scenarios to run, each once.
    pub(super) fn scenarios(&self) -> impl Iterator<Item = Scenario> {
        let is_default = |scenario: &Scenario| self.scenarios.is_empty() && *scenario != Scenario::Large;
        Scenario::value_variants().iter().copied().filter(move |it| is_default(it) || self.scenarios.contains(it))
    }

    /// How many things there are, given their number at scale 1.
    pub(super) fn scaled(&self, count: u64) -> u64 {
        ((count as f64 * self.scale).round() as u64).max(1)
    }
}

impl Scenario {
    /// Its name on the command line.
    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("none is skipped").get_name().to_owned()
    }
}
