//! Leat: a message broker for Linux that speaks the NATS protocol.
//!
//! This page is the map: what the parts are, how they work together, and which of them tells the details. The pages for
//! those who run a broker are in [`cli::manual`]. The library exists for the two executables, the tests and the
//! benchmarks of this repository; it promises no stable interface to anybody else.
//!
//! ```text
//!          clients                     clients                     HTTP, signals
//!             |  SO_REUSEPORT: one        |                              |
//!             |  listener per shard       |                   +----------v-----------+
//!   +---------v----------+      +---------v----------+        | control thread       |
//!   | shard 0  (core 0)  |      | shard 1  (core 1)  | orders | monitor thread       |
//!   |                    |      |                    <--------+ signal thread        |
//!   |  connections       |      |  connections       +--------> logger thread        |
//!   |  parser            |      |  parser            | plain  +----------------------+
//!   |  interest: own     |      |  interest: own     | values
//!   |   + the others'    |      |   + the others'    |
//!   |  cached look-ups   |      |  cached look-ups   |
//!   |  outbound buffers  |      |  outbound buffers  |
//!   |                    | ring |                    |
//!   |                    +------> interest           |
//!   |                    +------> message batches    |    ... and so between each two shards,
//!   |           interest <------+                    |        in both directions
//!   |    message batches <------+                    |
//!   +--------------------+      +--------------------+
//! ```
//!
//! # Layers
//!
//! From the bottom up. A module imports only those before it in this table, and so do the parts that its row names.
//! Only tests may reach further, for `sim`. `tests/layers.rs` holds all source files against the table.
//!
//! | Module | Is about | Parts |
//! |---|---|---|
//! | [`base`] | time, collections, rings, subjects | [`base::version`], [`base::sys`], [`base::text`], [`base::clock`], [`base::cluster_version`],  [`base::compact`], [`base::parts`], [`base::scan`], [`base::ring`], [`base::subject`], [`base::server_id`], [`base::work`] |
//! | [`wire`] | the protocols of clients and servers, and what wraps them: bytes to values and back | [`wire::s2`], [`wire::websocket`], [`wire::mqtt`], [`wire::jwt`], [`wire::tls`] |
//! | [`config`] | options as plain values, their rules and defaults; the configuration file | |
//! | [`host`] | what the machine must offer, and the remedy where it does not; log output | |
//! | [`auth`] | who may connect, and what they may do | |
//! | [`storage`] | logs, streams and consumers as state machines, without I/O | [`storage::rules`], [`storage::log`], [`storage::stream`], [`storage::consumer`], [`storage::store`], [`storage::replication`], [`storage::shared`] |
//! | [`shard`] | one core's share, without I/O: turns, connections, routing, links to other shards and servers | |
//! | [`io`] | a shard's sockets and files, and the loop that drives it | [`io::poller`], [`io::disk`], [`io::net`] |
//! | [`streaming`] | NATS Streaming, on the stores of a shard | |
//! | [`jetstream`] | JetStream, likewise | |
//! | [`backup`] | continuous backup and tiering, to a directory or to S3; reading both back | |
//! | [`topology`] | handshakes and gossip of routes, gateways and leafnodes; the NATS client | |
//! | [`resolver`] | finds and keeps the JWTs of accounts | |
//! | [`monitor`] | the HTTP endpoints and the system account, made of the values that shards report | |
//! | [`server`] | shards on their threads, the service inside them; start, signals, drain, reload | [`server::persistence`], [`server::control`] |
//! | [`cli`] | from arguments to exit code; `leat store`; `leat migrate`; `leat redrive`; `leat backup` and `leat restore`; the manual | [`cli::manual`], [`cli::store_tool`], [`cli::launch`] |
//! | [`verify`] | histories of what clients saw, and the checks that `leat-bench verify` and the simulator apply to them | |
//! | `sim` | simulated clocks, sockets, networks and disks, under which tests run shards and stores | |
//!
//! # How it works
//!
//! **Shards.** A [`shard::Shard`] is one core's share of the broker: a pinned thread with its own connections,
//! subscription index and buffers. What one shard has for its siblings travels through a [`base::ring`], and there are no
//! locks on the path of a message. A shard does no I/O by itself: it meets the world through [`shard::io::Io`], which
//! both [`io`] and the simulator implement.
//!
//! **Turns.** A shard works in turns: timers, what other shards have sent, what sockets have delivered, its service,
//! and at last all output. Executing a command only appends to buffers, so a turn that has read a hundred messages
//! makes one write per subscriber. Batching is the shape of the loop; no delay is added for it.
//!
//! **One server.** Clients cannot tell how many shards there are. Two rules give this without a barrier: no byte leaves
//! a socket before what caused it is visible in the rings, and no received byte is parsed before the rings were read.
//!
//! **Services.** A *service* ([`shard::service::Service`]) is server code that subscribes and publishes like a client,
//! but has no socket. [`server::persistence`] is one: each shard has its own instance, which owns the stores of some
//! logs, and lends them to the protocols that clients speak to them, [`jetstream`] and [`streaming`]. Its subscriptions
//! are in the same indexes as those of clients, and both rules above apply to it.
//!
//! **Durability.** A change to a store yields a [`storage::log::Pending`], under which its answer waits. Only a
//! finished flush makes the [`storage::log::Durable`] that releases it, so whatever is acknowledged is on disk.
//!
//! **Replication.** In a cluster or a super-cluster, a stream with its consumers is one Raft group ([`storage::replication`]). Its leader
//! decides as a single server does, and its records are applied when a majority has flushed them. One more group says
//! which streams there are, and on which servers (`jetstream/cluster`). Channels of NATS Streaming are such groups too
//! (`streaming/cluster`).
//!
//! **Other servers.** Routes, gateways and leafnode connections are made on a thread of their own ([`topology`]): it
//! listens, dials, shakes hands and gossips, and hands each finished connection to a shard with the settings that were
//! agreed on. There the other server is a *neighbour* ([`shard::neighbours`]), a connection with the same buffers and
//! stall gate as a client's. Leats that replicate streams also have *links* ([`shard::peers`]), over which their
//! services exchange frames, core to core.
//!
//! **Other threads.** Control, signals, monitoring, the system account, auth callouts, the backup, tiering and log output each have a thread.
//! They exchange orders and plain values with the shards, and no message waits for them.
//!
//! # Where to read on
//!
//! | Topic | Described in |
//! |---|---|
//! | the order within a turn; why many shards look like one server | [`shard`] |
//! | the memory budget, back-pressure | [`shard::memory`] |
//! | the budget of work for scans | [`base::work`] |
//! | one publish, from byte to byte | [`shard::routing`] |
//! | one stored publish, from byte to acknowledgement | [`jetstream`] |
//! | the threads beside the shards | [`server`] |
//! | interest, cached look-ups, queue groups, no responders, mappings and imports | [`shard::routing`] |
//! | rings, batches and back-pressure between shards | [`shard::links`] |
//! | slow consumers | [`shard::connection`] |
//! | services, relays, file requests | [`shard::service`] |
//! | interest and messages between servers | [`shard::neighbours`] |
//! | order per key; dead letters | `storage/consumer/keys.rs`; `jetstream/home/consumers/dead_letters.rs` |
//! | MQTT: connections; the store of sessions; the protocol between them | `shard/mqtt`, `jetstream/home/mqtt`, [`wire::mqtt::link`] |
//! | tiering: the state of a stream; planning and reading; the thread | `storage/stream/tier.rs`; `storage/store/tiering.rs`; [`backup::tiering`] |
//! | the format on disk; recovery | [`storage::log`] |
//! | replicas in the store; elections, doubt, transfers; the meta group | `storage/store/replica`, [`storage::replication`], `jetstream/cluster` |
//! | logins, accounts, operators; auth callout; resolvers | [`auth`], [`auth::callout`], [`resolver`] |
//! | the driver and its pollers; TLS; WebSocket | [`io`], [`io::poller`], [`io::net::tls`], [`io::net`] |
//! | reload | [`server::control`] |
//!
//! # Vocabulary
//!
//! | In the code | Means |
//! |---|---|
//! | archive | the directory or bucket of the continuous backup or of tiering; in JetStream also the data of a snapshot |
//! | point | one stream at one moment, in that backup |
//! | tier | the objects of an archive that have the oldest messages of one stream |
//! | home | the streams of one log |
//! | neighbour | a route, gateway or leafnode connection |
//! | peer | a server with which this one replicates streams |
//! | in doubt | of a replica: it may have forgotten votes or entries |
//! | parked | of a message: a consumer has taken it from the stream, and it waits for its key |
//! | set aside | of a replica: its group has another history; it is kept and not served |

#![deny(unsafe_code)]
#![allow(
    rustdoc::private_intra_doc_links,
    reason = "the documentation is for those who change the code: see tests/README.md"
)]

#[cfg(test)]
#[macro_use]
extern crate leat_test_attribute;

pub mod auth;
mod backup;
pub mod base;
pub mod cli;
pub mod config;
#[cfg(test)]
#[path = "../tests/harness/mod.rs"]
mod harness;
pub mod host;
pub mod io;
mod jetstream;
pub mod monitor;
mod resolver;
pub mod server;
pub mod shard;
#[cfg(test)]
mod sim;
pub mod storage;
mod streaming;
pub mod topology;
pub mod verify;
pub mod wire;

#[cfg(test)]
fn main() -> std::process::ExitCode {
    harness::run(1)
}
