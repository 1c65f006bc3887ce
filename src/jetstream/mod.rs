//! JetStream: streams that take messages of ordinary subjects, and consumers that give them out.
//!
//! ```text
//!   $JS.API.>  $JS.ACK.>  $JS.FC.>        orders.>  (the subjects of a stream)
//!   of the shard's own connections              of all shards
//!                 |                                   |
//!   +-------------v-----------------------------------v------------+
//!   | service    whose stream is it?                                |
//!   |              | here          | another shard's                |
//!   |              v               v                                |
//!   |            homes           relays       catalog (one shard)   |
//!   +--------------+-----------------------------------------------+
//!                  v
//!                store
//! ```
//!
//! - A stream with its consumers is at home in one log, and so on one shard (`shared::Places`), which listens to
//!   the stream's subjects as a client would: a publish takes one hop.
//! - Which streams there are is decided by the *catalog* on the shard of log 0: names, overlaps and reservations
//!   concern all of them. It tells the homes what to do, and those answer.
//! - Requests are read as the reference reads them ([`api`]): JSON, the order of checks, numbers and texts of errors.
//! - A [`home`] changes its store by operations only, and keeps what follows from the store apart from the work under
//!   way: waiting answers, mirrors and sources, backups and restores. What an answer says is flushed before.
//! - In a [`cluster`] the catalog of the meta leader decides, and a stream is served by the replica that leads it.
//!   [`listening`] says which servers take which requests.
//!
//! # One stored publish, from byte to acknowledgement
//!
//! `PUB orders.new <inbox> <bytes>` arrives at shard 0, as in [`crate::shard::routing`], and JetStream has a stream for
//! `orders.>`. That is at home in one log, whose shard subscribes to its subjects.
//!
//! 1. The delivery (`shard/routing/deliver.rs`) finds the service's subscription and appends the message to the shard's
//!    intake. If the stream is at home on another shard, the message goes there like any other, and is found there.
//! 2. At the end of the turn `run_service` (`shard/service/hosted.rs`) hands it to the service
//!    (`server/persistence/service.rs`), and that to JetStream (`jetstream/service/mod.rs`).
//! 3. `Home::publish` (`jetstream/home/publish/mod.rs`) reads the headers, and `Writer::append` checks the quotas and
//!    calls [`Store::append`](crate::storage::store::Store::append). The stream's
//!    [`Draft`](crate::storage::stream::Draft) decides (limits, duplicates, the next sequence number), and the message
//!    is appended to the log's open batch, in one entry with what it removes. The result is a
//!    [`Pending`](crate::storage::log::Pending): a position that is not on disk yet. The answer waits under it.
//!    Publishes that have come in a row take these steps together (`jetstream/home/publish/runs.rs`).
//! 4. The store's turn ends with one [`Request::Commit`](crate::storage::log::Request) for all that was appended.
//!    `io/disk/files.rs` passes it on, and the shard goes on with other turns. **This is where a publish is flushed:**
//!    a write and an `fdatasync` linked to it in `io/poller/operations.rs`, or the same two calls in
//!    `io/poller/file_threads.rs` where epoll is used.
//! 5. When the flush has ended, the next turn tells the log (`begin_service_turn` in `shard/service/hosted.rs`,
//!    `Log::completed`). Only there a [`Durable`](crate::storage::log::Durable) is made, and only a `Durable` commits
//!    entries. The store applies those that it covers to their streams: from now on readers and consumers see them.
//! 6. `Home::turn` (`jetstream/home/mod.rs`) publishes the answers of those entries to the inboxes of their clients, and
//!    they leave with the turn's writes to sockets (`flush_dirty`, `shard/turn.rs`).
//!
//! A publish of NATS Streaming takes the same way. Its subject is the protocol's own (`_STAN.pub.<cluster>.<channel>`),
//! which each shard's instance takes from its own connections; a relay brings it to the shard of the channel
//! (`streaming/service.rs`, `streaming/home/publish.rs`).
//!
//! If the write or the flush fails, no `Durable` is made and nothing is acknowledged. The log writes the same records
//! into a fresh segment until that succeeds. Publishes are accepted meanwhile as long as there is room, and `/healthz`
//! says what is wrong.

mod account_purge;
pub(crate) mod accounts;
pub(crate) mod advisories;
pub(crate) mod api;
mod audit;
mod catalog;
mod channels;
pub(crate) mod cluster;
mod config_growth;
mod home;
pub(crate) mod legacy;
mod listening;
mod peers;
mod records;
pub(crate) mod relay;
mod reply_address;
pub(crate) mod report;
mod request_queue;
mod service;
mod start;
mod twins;
mod uncommitted;
mod update_barriers;

use std::sync::Arc;

use accounts::Accounts;
pub(crate) use home::Outlet;
pub(crate) use home::mqtt::archive::add_reply;
pub(crate) use home::mqtt::conversion;
#[cfg(test)]
pub(crate) use home::sourcing::copier;
pub(crate) use home::sourcing::feed;
pub(crate) use listening::TAGS;
pub(crate) use records::KnownStream;
pub(crate) use service::JetStream;
pub(crate) use start::{Instances, Known, known_streams, restoring_streams};
pub(crate) use twins::{choose_among_twins, name_in_meta};

use crate::base::cluster_version::ClusterVersion;
use crate::config::jetstream::Options;
use crate::config::queues::Policies;
use crate::shard::memory::Budget;

/// The level of the API that requests may ask for.
pub(crate) const API_LEVEL: u32 = 5;

/// What all requests are judged by.
#[derive(Debug)]
struct Server {
    options: Arc<Options>,
    id: String,
    name: String,
    /// The largest message that clients may publish.
    max_payload: usize,
    has_scoped_acks: bool,
    policies: Arc<Policies>,
    system_account: Option<crate::auth::AccountNo>,
    accounts: Accounts,
    budget: Arc<Budget>,
    /// The clients of NATS Streaming are served too.
    serves_streaming: bool,
    membership: cluster::Membership,
    alternates: cluster::Alternates,
    stream_numbers: cluster::StreamNumbers,
    fences: cluster::Fences,
}

impl Server {
    /// Whether each server that may come to lead a stream knows the settings of work queues.
    fn knows_queues(&self) -> bool {
        self.membership.mode == cluster::Mode::Standalone || self.membership.version >= ClusterVersion::QUEUES
    }
}
