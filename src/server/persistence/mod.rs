//! Stored messages: the service inside each shard that has the logs, and the protocols that share them.
//!
//! ```text
//!   clients of NATS Streaming   clients of JetStream
//!                |                      |
//!   +------------v---+   +--------------v-+
//!   | streaming      |   | jetstream      |   what is kept beside messages, and who gets what
//!   +------------+---+   +--------------+-+
//!                |                      |
//!   +---------------v----------------+
//!   | one store for each log         |   streams, consumers, one flush for all of them
//!   +--------------------------------+
//! ```
//!
//! A protocol has no store of its own. It gets the shard's logs with each call ([`crate::storage::shared`]), knows its
//! streams by what it has stored with them, and leaves the others alone. So one flush acknowledges what clients of all
//! protocols have published.

mod cache_size;
mod exports;
mod losses;
mod outlet;
mod replicating;
mod service;
pub(crate) mod start;
mod tiers;

pub(crate) use start::{KEY_OF_STREAMING, key_in_environment, shell_word, store_of_reference};
