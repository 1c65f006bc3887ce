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
//! - What an answer says is flushed before; see `home`.

mod account_purge;
pub(crate) mod accounts;
pub(crate) mod advisories;
pub(crate) mod api;
mod audit;
mod catalog;
mod channels;
mod home;
mod records;
pub(crate) mod relay;
pub(crate) mod report;
mod service;
mod start;
mod uncommitted;

use std::sync::Arc;

use accounts::Accounts;
pub(crate) use home::Outlet;
pub(crate) use records::KnownStream;
pub(crate) use service::{JetStream, TAGS};
pub(crate) use start::{Instances, known_streams};

use crate::config::jetstream::Options;

/// The level of the API that requests may ask for.
pub(crate) const API_LEVEL: u32 = 5;

/// What all requests are judged by.
#[derive(Debug)]
struct Server {
    options: Arc<Options>,
    /// The server's name, and its id.
    name: String,
    id: String,
    /// The largest message that clients may publish.
    max_payload: usize,
    accounts: Accounts,
    /// The clients of NATS Streaming are served too.
    serves_streaming: bool,
}
