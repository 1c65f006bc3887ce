//! NATS Streaming (STAN): what its clients say, and the service itself.
//!
//! The protocol is requests and answers on plain subjects; every payload is one message of protobuf ([`protocol::pb`]).
//! What an operator can set is in [`crate::config::streaming`].
//!
//! # The service
//!
//! ```text
//!   _STAN.pub.<id>.>  _STAN.sub.<id>  ...  <discover>.<id>        _INBOX.<tag>.*
//!   of the shard's own connections  |                             of all shards
//!                                   v                                   |
//!   +-------------------------------+-----------------------------------v------+
//!   | service    front: whose channel is it?      registry: who is a client?   |
//!   |              | here        | another shard's       ^                     |
//!   |              v             v                       | told by the one     |
//!   |            homes         relays through rings      | client manager      |
//!   +--------------+-------------------------------------+---------------------+
//!                  v
//!                store: a channel is a stream, a subscription or group a consumer
//! ```
//!
//! - Each channel is at home in one log and so on one shard (`places`). A shard's instance takes what its own
//!   connections send, and passes it on to the channel's home: one hop, behind everything that the connection has sent
//!   before.
//! - The *client manager* on the shard of log 0 knows the clients, asks them for signs of life, and tells all instances
//!   who comes and goes (`clients`, `registry`).
//! - A client's request to be closed goes to every home, on the same ways as what the client has sent before it; each home
//!   passes it on to the client manager, which acts when all have done so. So publishes and acknowledgements before it
//!   count.
//! - The subject for acknowledgements of a subscription, `_INBOX.<tag><number>`, belongs to its home. The tag is the
//!   log's and stays the same; the number is a new one whenever somebody subscribes. For shards it is two tokens, see
//!   [`Joined`](crate::shard::service::Joined). Other servers know no such thing: where there are any, clients are told
//!   `_INBOX.<tag>.<number>`.
//! - What an answer says is flushed before. A subscription's first message comes behind the answer to its request,
//!   because it joins its consumer only then (`home`).
//! - Where the clients are those of another server, deliveries and heartbeats wait while there is no connection to it
//!   (`reach`).
//! - Where servers divide the channels ([`partition`]), a request may be ahead of its client's connect
//!   (`early_requests`).
//! - Where servers replicate the channels ([`cluster`]), one of them serves, and "flushed" means on a majority.
//!
//! # What is kept
//!
//! Messages under the channel's name in a stream of their own, which clients of JetStream may use too
//! (`jetstream::channels`); cursors and unacknowledged messages by the engines;
//! clients, inboxes and names in a set beside them (`records`). After a crash all of it is there that was answered for;
//! what was sent, or acknowledged by subscribers, in the last tenth of a second may have to be done again.

mod clients;
mod cluster;
mod early_requests;
mod home;
pub(crate) mod partition;
pub(crate) mod protocol;
mod reach;
mod records;
mod registry;
mod relay;
pub(crate) mod report;
mod service;
pub(crate) mod snapshot;
mod start;

pub(crate) use cluster::{check_store, name_in_meta};
pub(crate) use home::{
    ImportedGroup, ImportedMember, Importer, Outlet, channel_of, created_at, stored_at, stored_subject,
};
pub(crate) use service::Streaming;
pub(crate) use start::{Recovered, WrongStore, pass_over_twins};
