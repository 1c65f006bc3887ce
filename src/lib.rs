//! Leat: a message broker for Linux that speaks the NATS protocol.
//!
//! This page is the architecture: what the parts are, in which order things happen and why, and where to read on. The
//! pages for those who run a broker are in [`cli::manual`]. The library exists for the two executables, the tests and
//! the benchmarks of this repository; it promises no stable interface to anybody else.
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
//! # Shards
//!
//! A [`shard::Shard`] is one core's share of the broker. It has a thread pinned to its core and everything it works
//! with: its connections, its subscription index, its buffers, its counters. Shards share no mutable state but the
//! rings between them and a few counters that are touched when a connection comes or goes ([`shard::ServerState`]).
//! What one shard has for another travels through a [`base::ring`]. There are no locks on the path of a message, and
//! code in a shard may use plain, unsynchronised data.
//!
//! The kernel spreads connections over the shards' listening sockets by hash. A shard that has accepted a connection
//! while it clearly has more of them than another shard hands it over at once, before its first byte
//! ([`shard::ServerState::place`], [`io::driver::Order::Adopt`]). From then on a connection stays where it is.
//!
//! A shard does no I/O by itself. It meets sockets, clock and doorbells through the trait [`shard::io::Io`], whose
//! calls never block; [`io`] implements it, and whatever else implements it can drive the same code.
//!
//! # A turn
//!
//! Work happens in turns ([`shard::Shard::turn`]), each in the same order:
//!
//! 1. Timers that are due: pings, login and write deadlines, ends of stalls.
//! 2. What other shards have sent: first their interest, then their messages, oldest batch first.
//! 3. Each connection that has something to read: receive, look at the rings again (next section), then parse and
//!    execute. A read is bounded, and so is the number of reads in a turn, so that a turn stays short.
//! 4. If a service lives in the shard: it gets what has come for it, and what it wants is done (see Services).
//! 5. The end of the turn: changed interest to all shards, message batches to all shards, doorbells to those that
//!    sleep, and only then writes to sockets, one for each connection that has output.
//!
//! Executing a command only appends: to outbound buffers of connections here, to the open batch for another shard. So a
//! turn that has read a hundred messages makes one write per subscriber and one ring item per shard. Batching is the
//! shape of the loop; no delay is added for it.
//!
//! Between turns the driver ([`io::driver::run`]) waits on an io_uring of the shard, or on epoll where that is
//! forbidden.
//!
//! # Many shards, one server
//!
//! Clients must not be able to tell how many shards there are. Suppose that a client subscribes and sees the PONG
//! after its SUB; it tells a second client by whatever means; that one, on another shard, publishes. The message must
//! arrive. In the same way a message published after another one was *seen* must not overtake it on its way to a third
//! shard. Two rules give this, without any barrier between shards:
//!
//! - **Rings before sockets.** No byte leaves a socket before the interest and the messages that came before it are
//!   visible in the rings. This is the order of step 5. Where output is large enough to be written in the middle of a
//!   turn, interest and batches are published first there too.
//! - **Receive, look, parse.** After receiving from a socket and before parsing, the shard notes how far its message
//!   rings are filled, applies all interest that has arrived, handles the messages up to what it noted, and only then
//!   parses. Whatever the sender of those bytes can have known was in the rings before, by the first rule.
//!
//! With three shards one thing more is needed: each batch carries the time of its commit on a clock that all shards
//! share, and a receiver merges its rings by it, up to the time at which it looked.
//!
//! One exception to the order of messages is left, and documented: a queue message that is passed on because its member
//! has just gone or may not have it (`shard/routing`) may come later than its successors.
//!
//! # Services
//!
//! A *service* ([`shard::service::Service`]) is server code that subscribes and publishes like a client, but has no
//! socket. [`server::persistence`] is one: each shard has its own instance, which owns the stores of some logs, and
//! lends them to the protocols that clients speak to them, [`jetstream`] and [`streaming`]. Its subscriptions are in
//! the same indexes as those of clients, and both rules above apply to it.
//!
//! # Other servers
//!
//! Routes, gateways and leafnode connections are made on a thread of their own ([`topology`]): it listens, dials,
//! shakes hands and gossips, and hands each finished connection to a shard with the settings that were agreed on.
//! There the other server is a *neighbour* ([`shard::neighbours`]), a connection with the same buffers and stall gate
//! as a client's.
//!
//! # One publish, from byte to byte
//!
//! `PUB orders.new 5\r\nhello\r\n` arrives at shard 0. One subscriber is there too, one is on shard 1.
//!
//! 1. The socket becomes readable, and the poller names its connection (`io/poller/mod.rs`, `io/net/sockets.rs`). The
//!    driver calls [`shard::Shard::turn`].
//! 2. `serve` and `read` (`shard/connection/input.rs`) receive into the shard's one read buffer, after what was left
//!    over from the last time ([`shard::io::Io::recv`]), then `look` at the rings, then call `run`.
//! 3. `run` goes through the buffer. [`wire::parser::parse_canonical_pub`] recognises this commonest form and borrows
//!    subject and tail (` 5\r\nhello\r\n`) from the buffer; all else goes through [`wire::parser::parse`] and `execute`
//!    (`shard/connection/commands.rs`). An incomplete command at the end stays for the next read, and is then parsed
//!    from its first byte; a large one is collected in a block of its own, which subscribers will share.
//! 4. `publish` (`shard/routing/deliver.rs`) takes the [`wire::message::Message`], asks `Account::destinations`
//!    (`shard/routing/account.rs`) where `orders.new` goes, and calls `deliver` for the subscription here. That
//!    appends to the connection's outbound buffer: `MSG orders.new 1` (verb, subject, sid), and after it the tail as
//!    it came.
//! 5. For shard 1 `publish_to_groups_and_siblings` appends one item to the open batch (`shard/links/batch.rs`), and
//!    notes that this connection feeds shard 1.
//! 6. The turn ends (`finish`): `settle` publishes interest, then the batch
//!    ([`base::ring::Producer::push_with_bytes`]); shard 1 is rung if it sleeps; `flush_dirty` writes the subscriber's
//!    buffer to its socket ([`shard::io::Io::send`]). What the socket does not take waits until it is writable again.
//! 7. Shard 1 takes a turn, or is in the middle of one and looks before it parses. `look` finds the batch, and
//!    `receive_message` (`shard/routing/receive.rs`) does what step 4 did, with its own destinations and its own
//!    subscribers. Its turn ends with the write to the second subscriber.
//!
//! Buffers, chunks and batches are reused, so that a steady flow of small messages allocates nothing per message.
//!
//! # One stored publish, from byte to acknowledgement
//!
//! `PUB orders.new <inbox> <bytes>` arrives at shard 0, as above, and JetStream has a stream for `orders.>`. That is at
//! home in one log, whose shard subscribes to its subjects.
//!
//! 1. The delivery (`shard/routing/deliver.rs`) finds the service's subscription and appends the message to the shard's
//!    intake. If the stream is at home on another shard, the message goes there like any other, and is found there.
//! 2. At the end of the turn `run_service` (`shard/service/hosted.rs`) hands it to the service
//!    (`server/persistence/service.rs`), and that to JetStream (`jetstream/service.rs`).
//! 3. `Home::publish` (`jetstream/home/publish/mod.rs`) reads the headers and calls [`storage::store::Store::publish`].
//!    The stream admits the message (limits, duplicates, the next sequence number) and appends a record to the log's
//!    open batch. The result is a [`Pending`](storage::log::Pending): a position that is not on disk yet. The answer
//!    waits under it.
//! 4. The store's turn ends with one [`Request::Commit`](storage::log::Request) for all that was appended.
//!    `io/disk/files.rs` passes it on, and the shard goes on with other turns. **This is where a publish is flushed:**
//!    a write and an `fdatasync` linked to it in `io/poller/operations.rs`, or the same two calls in
//!    `io/poller/file_threads.rs` where epoll is used.
//! 5. When the flush has ended, the next turn tells the log (`begin_service_turn` in `shard/service/hosted.rs`,
//!    `Log::completed`). Only there a [`Durable`](storage::log::Durable) is made, and only a `Durable` releases
//!    acknowledgements: those of the positions it covers.
//! 6. `Home::turn` (`jetstream/home/mod.rs`) publishes the answers that it covers to the inboxes of their clients, and
//!    they leave with the turn's writes to sockets (`flush_dirty`, `shard/turn.rs`).
//!
//! A publish of NATS Streaming takes the same way. Its subject is the protocol's own (`_STAN.pub.<cluster>.<channel>`),
//! which each shard's instance takes from its own connections; a relay brings it to the shard of the channel
//! (`streaming/service.rs`, `streaming/home/publish.rs`).
//!
//! If the write or the flush fails, no `Durable` is made and nothing is acknowledged. The log writes the same records
//! into a fresh segment until that succeeds. Publishes are accepted meanwhile as long as there is room, and `/healthz`
//! says what is wrong.
//!
//! # Beside the shards
//!
//! The *control thread* is the main thread of the process ([`server::control::run`]). It starts everything, then waits
//! for signals, which a thread of their own turns into values ([`server::control::signals`]). A start waits a little
//! for the ports and the store of a predecessor that is ending, unless a signal ends the server meanwhile
//! ([`host::patience`]). The control thread talks to shards by [orders](io::driver::Order) through a channel, each
//! followed by a ring of the doorbell; a shard obeys between two turns. Drain and lame duck mode are sequences of such
//! orders ([`server::Server::drain`]).
//!
//! *Monitoring* has one more thread, with an HTTP server. It asks for a [`shard::snapshot`] by order, gets plain
//! values back, and makes JSON of them where no message waits for it. *Log lines* are queued for a thread that writes
//! them; when that queue is full lines are dropped and counted, and nobody waits ([`host::logging`]).
//!
//! The *system account* has a thread too ([`monitor::system`]). Shards hand it the requests to `$SYS.REQ`, and events
//! if anybody listens; it makes the same documents as monitoring, and a shard publishes them.
//!
//! # Where to read on
//!
//! | Topic | Described in |
//! |---|---|
//! | interest, cached look-ups, queue groups, no responders, mappings and imports | `shard/routing/mod.rs` |
//! | rings, batches and back-pressure between shards | [`shard::links`] |
//! | slow consumers | `shard/connection/mod.rs` |
//! | services, relays, file requests | [`shard::service`] |
//! | interest and messages between servers | [`shard::neighbours`] |
//! | logins, accounts, operators | [`auth`] |
//! | the driver and its pollers; TLS; WebSocket | [`io`], [`io::net::tls`], [`io::net`] |
//! | reload | [`server::control`] |
//!
//! # Vocabulary
//!
//! | In the code | Means |
//! |---|---|
//! | home | the streams of one log |
//! | neighbour | a route, gateway or leafnode connection |
//! | sibling | another shard of this server |
//! | card | the descriptor of a neighbour that all shards share |
//! | abroad | remote interest |
//! | passage | the origin of a message |
//! | hearing, telling | interest received from and sent to another server |
//! | door | the login rules of a listener |
//! | patience | timeout |
//! | asker, wish | requester, request options |
//!
//! # Modules
//!
//! From the bottom up: a module imports only those before it.
//!
//! | Module | Is about |
//! |---|---|
//! | [`base::clock`], [`base::version`], `compact`, `text` | monotonic time and timestamps; version numbers; small collections; text files |
//! | `sys` | safe wrappers of system calls |
//! | [`base::subject`] | tokens, wildcards, the subscription index |
//! | [`wire`] | the protocols of clients and between servers: bytes to values and back; CONNECT and INFO; error texts |
//! | `s2` | the framing of S2, for connections between servers and for snapshots |
//! | [`wire::websocket`] | the request that becomes a WebSocket, and frames |
//! | [`base::ring`] | single-producer single-consumer rings and the agreement on doorbells |
//! | [`wire::jwt`] | signed tokens of operators, accounts and users |
//! | [`wire::tls`] | certificates and what a handshake needs; what it found out |
//! | [`config`] | options as plain values, their notations, rules and defaults; the configuration file |
//! | [`host`] | what the machine must offer, and the remedy where it does not |
//! | [`host::logging`] | log lines in the reference's format |
//! | [`auth`] | who may connect, and what they may do |
//! | [`storage::log`] | the segmented log of stored messages: format, group commit, faults, checkpoints, cleaning, recovery |
//! | [`storage::stream`] | what a stream admits and keeps: limits, subjects, index, removals |
//! | [`storage::consumer`] | who gets which message when: cursors, credit, acknowledgements, redelivery |
//! | [`storage::store`] | log, streams and consumers together: all that a service sees of storage |
//! | [`storage::shared`] | what both protocols share of the stores: the logs of a shard, and which of them has a stream |
//! | [`shard`] | one core's share: turns, connections, routing, delivery, links to other shards, neighbours, the service inside |
//! | [`io::poller`] | what a shard waits for: readiness, operations on files, doorbells; by io_uring or epoll |
//! | [`io::disk`] | the files of a store: names, owners, reads, writes and flushes |
//! | [`io`] | the loop of a shard: the driver; and connections, from a port to bytes of the protocol |
//! | [`streaming`] | NATS Streaming, on a shard's stores |
//! | [`jetstream`] | JetStream, likewise |
//! | [`topology`] | handshakes and gossip of routes, gateways and leafnodes |
//! | [`monitor`] | the HTTP endpoints, made of the values that shards report |
//! | [`monitor::system`] | events and services of the system account |
//! | [`server::persistence`] | the service in each shard that has the stores, and the protocols that share them |
//! | [`server`] | shards on their threads, and the handle to steer them |
//! | [`server::control`] | start, signals, drain, lame duck, reload |
//! | [`cli::manual`] | the pages for those who run a broker, as `leat manual` prints them |
//! | [`cli`] | arguments and file to options: the table of flags, help |
//! | [`cli::store_tool`] | looking at a stopped store: inspect, verify, dump; import from nats-server |
//! | [`cli::launch`] | from arguments to exit code |
//! | [`verify`] | histories of what clients saw, and the checks that `leat-bench verify` and the simulator apply to them |
//! | `sim` | simulated clocks, sockets, networks and disks, under which tests run shards and stores |

#![deny(unsafe_code)]
#![allow(
    rustdoc::private_intra_doc_links,
    reason = "the documentation is for those who change the code: see tests/README.md"
)]

pub mod auth;
pub mod base;
pub mod cli;
pub mod config;
pub mod host;
pub mod io;
mod jetstream;
pub mod monitor;
pub mod server;
pub mod shard;
#[cfg(test)]
mod sim;
pub mod storage;
mod streaming;
mod topology;
pub mod verify;
pub mod wire;
