//! The options of `leat-bench verify`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::units::{self, ServerUrl};

/// The options of `verify`. Of the common ones it takes `--url`, `--duration`, `--json` and `--quiet`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Verify {
    /// Servers that share their streams; each connection goes to one of them [default: --url]
    #[arg(value_name = "URL", conflicts_with = "binary")]
    pub(crate) urls: Vec<ServerUrl>,
    /// Where those servers listen for MQTT, for the workload `mqtt`: `mqtt://[user:pass@]host:port`, separated by commas
    #[arg(long, value_name = "URLS", value_parser = ServerUrl::of_mqtt, value_delimiter = ',', conflicts_with = "binary")]
    pub(crate) mqtt_urls: Vec<ServerUrl>,
    /// Start this server (leat or nats-server) in a temporary folder, and kill and restart it all the time
    #[arg(long, value_name = "FILE", conflicts_with = "url")]
    pub(crate) binary: Option<PathBuf>,
    /// Further arguments for the binary, separated by blanks
    #[arg(long, value_name = "ARGS", allow_hyphen_values = true, requires = "binary")]
    pub(crate) binary_args: Option<String>,
    /// Shards of a Leat binary [default: 2 at first, 1 or 2 after each restart]
    #[arg(long, value_name = "N", requires = "binary", value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(crate) shards: Option<u8>,
    /// Replicas of each stream; with more than one, --binary is started as a cluster of at least three servers
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=5))]
    pub(crate) replicas: u8,
    /// Run this shell command once in each round, to deal a fault to a running cluster and heal it
    #[arg(long, value_name = "COMMAND", conflicts_with = "binary")]
    pub(crate) fault: Option<String>,
    /// How long a cluster may take to recover from a fault
    #[arg(long, value_name = "TIME", default_value = "90s", value_parser = units::duration)]
    pub(crate) patience: Duration,
    /// Decides settings, requests and faults; each round takes the next number [default: random]
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u32>,
    /// Also demand what Leat promises and nats-server does not: complete key lists beside writers, changes that are
    /// seen whole or not at all, removals and acknowledgements that outlast a kill
    #[arg(long)]
    pub(crate) strict: bool,
    /// Only these workloads, separated by commas [default: all but copies, mqtt and jobs]
    #[arg(long, value_name = "NAMES", value_enum, value_delimiter = ',')]
    pub(crate) only: Vec<Workload>,
    /// Go on after a violation, and report the first of each kind
    #[arg(long)]
    pub(crate) keep_going: bool,
}

/// What the clients of one stream do, or those of MQTT.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Workload {
    /// A bucket: get, put, create, update, delete, purge, watchers, key lists, multi-gets
    Kv,
    /// Objects that are replaced while they are read
    Objects,
    /// Pipelined publishes, message ids, atomic batches
    Log,
    /// Changing limits, purges and deletions
    Limits,
    /// Rollups of up to a megabyte
    Rollups,
    /// A work queue with changing consumers and filters
    Queue,
    /// An interest stream with changing consumers and filters
    Interest,
    /// A stream of any retention with a mirror and a source on a second server; needs --binary
    Copies,
    /// Persistent sessions of MQTT at QoS 1 and 2, and retained messages; needs --binary or --mqtt-urls
    Mqtt,
    /// A work queue with order per key and dead letters; skipped if the server has none
    Jobs,
}

impl Workload {
    /// Its name on the command line.
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

impl Verify {
    /// The workloads to run, each once.
    pub(crate) fn workloads(&self) -> Vec<Workload> {
        let all = Workload::value_variants().iter().copied();
        let is_default = |workload: &Workload| {
            self.only.is_empty() && !matches!(workload, Workload::Copies | Workload::Mqtt | Workload::Jobs)
        };
        all.filter(|workload| is_default(workload) || self.only.contains(workload)).collect()
    }
}
