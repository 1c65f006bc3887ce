//! The command line of `js`.

use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};

use crate::units;

/// Where a stream keeps its messages.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Storage {
    File,
    Memory,
}

impl Storage {
    /// The name on the command line and in requests.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Storage::File => "file",
            Storage::Memory => "memory",
        }
    }
}

/// The stream of a run.
#[derive(Args, Clone, Debug)]
pub(crate) struct StreamOptions {
    /// Where the stream keeps its messages
    #[arg(long, global = true, value_enum, default_value = "file")]
    pub(crate) storage: Storage,
    /// Replicas of the stream
    #[arg(long, global = true, default_value_t = 1, value_name = "N")]
    pub(crate) replicas: u8,
    /// Name of the server that is to lead a replicated stream [default: whichever is elected]
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) leader: Option<String>,
}

/// The streams that publishes go to.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Destinations {
    /// Streams, which get a message each in turn
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub(crate) streams: usize,
    /// Limit of each stream, beyond which its oldest messages are removed
    #[arg(long, value_parser = units::size, value_name = "BYTES")]
    pub(crate) max_bytes: Option<usize>,
}

impl Default for Destinations {
    fn default() -> Self {
        Self { streams: 1, max_bytes: None }
    }
}

/// What to do against JetStream.
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum Work {
    /// Publish and wait for acknowledgements; latency from publish to acknowledgement
    Pub {
        /// Publishing clients
        #[arg(long, default_value_t = 1, value_name = "N")]
        clients: usize,
        /// One publish at a time: the same as --window 1
        #[arg(long)]
        sync: bool,
        /// Give each message an id, by which the server recognises duplicates
        #[arg(long)]
        ids: bool,
        #[command(flatten)]
        to: Destinations,
    },
    /// Store --count messages (default 1 M), then fetch them in batches and acknowledge each
    Fetch {
        /// Clients that share a consumer
        #[arg(long, default_value_t = 1, value_name = "N")]
        clients: usize,
        /// Messages of a batch
        #[arg(long, default_value_t = 500, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        messages: u64,
    },
    /// Store --count messages (default 1 M), then read them in order, without acknowledgements
    Read,
    /// Publish atomic batches; each message counts
    Batch {
        /// Publishing clients
        #[arg(long, default_value_t = 1, value_name = "N")]
        clients: usize,
        /// Messages of a batch
        #[arg(long, default_value_t = 100, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1000))]
        messages: u64,
    },
    /// Add one to counters
    Count {
        /// Clients, each with one message at a time unless --window says otherwise
        #[arg(long, default_value_t = 64, value_name = "N")]
        clients: usize,
        /// Counters, used in turn
        #[arg(long, default_value = "1000", value_parser = units::number, value_name = "N")]
        keys: u64,
    },
    /// Store --count messages (default 1 M), then mirror them
    Mirror,
    /// Put values into a key-value bucket
    KvPut {
        /// Clients, each with one put at a time unless --window says otherwise
        #[arg(long, default_value_t = 1, value_name = "N")]
        clients: usize,
        /// Keys, used in turn
        #[arg(long, default_value = "1000", value_parser = units::number, value_name = "N")]
        keys: u64,
    },
    /// Get values of a key-value bucket
    KvGet {
        /// Clients, each with one get at a time unless --window says otherwise
        #[arg(long, default_value_t = 1, value_name = "N")]
        clients: usize,
        /// Keys, used in turn
        #[arg(long, default_value = "1000", value_parser = units::number, value_name = "N")]
        keys: u64,
    },
}

impl Work {
    /// The name on the command line.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Work::Pub { .. } => "pub",
            Work::Fetch { .. } => "fetch",
            Work::Read => "read",
            Work::Batch { .. } => "batch",
            Work::Count { .. } => "count",
            Work::Mirror => "mirror",
            Work::KvPut { .. } => "kv-put",
            Work::KvGet { .. } => "kv-get",
        }
    }

    /// The parameters as a JSON object.
    pub(crate) fn as_json(&self) -> Value {
        match self {
            Work::Pub { clients, sync, ids, to } => json!({
                "clients": clients, "sync": sync, "ids": ids, "streams": to.streams, "max_bytes": to.max_bytes,
            }),
            Work::Fetch { clients, messages } | Work::Batch { clients, messages } => {
                json!({ "clients": clients, "messages": messages })
            }
            Work::Read | Work::Mirror => json!({}),
            Work::KvPut { clients, keys } | Work::KvGet { clients, keys } | Work::Count { clients, keys } => {
                json!({ "clients": clients, "keys": keys })
            }
        }
    }
}
