//! One connection: from its first byte to its last, and what its client asks for.
//!
//! # Slow consumers
//!
//! Output to a connection waits in its outbound buffer: chunks from the shard's pool, and references to large bodies
//! that all receivers share. A connection with nothing to write owns no buffer. What bounds it:
//!
//! - What it has asked of a service, as with pull requests, batch gets and push consumers, is sent at the pace at which
//!   it reads (`pacing.rs`).
//! - Above three quarters of `max_pending` the *stall gate* rises: publishers that feed this connection, on whichever
//!   shard, are paused for some milliseconds and then read little by little until the gate is down. (With
//!   `--no_fast_producer_stall` the message is dropped for this subscriber instead.)
//! - A connection that has more than `max_pending` queued after an attempt to write is closed, and so is one whose
//!   socket, once full, has not taken within `write_deadline` what was queued then.
//! - All connections together keep to the budget of the process ([`crate::shard::memory`]).
//! - Where one read causes much output, as in a large fan-out, the next reads of that connection are made smaller.

pub(crate) mod admission;
pub(crate) mod blocks;
pub(crate) mod buffers;
pub(crate) mod client_pauses;
pub(crate) mod commands;
pub(crate) mod conn;
pub(crate) mod input;
pub(crate) mod life;
pub(crate) mod login;
pub(crate) mod new_accounts;
pub(crate) mod outbound;
pub(crate) mod pacing;
pub(crate) mod permission;
pub(crate) mod rates;
mod read_ahead;
pub(crate) mod secure;
pub(crate) mod stops;
pub(crate) mod timers;
pub(crate) mod trace;
