//! What a shard needs from the world: the seam between the turn and the sockets, and between the turn and the
//! simulator.

use std::io::IoSlice;

use crate::auth::Check;
use crate::base::clock::Time;
use crate::shard::slots::ConnSlot;
use crate::storage::log::{Answer, LogId, Request};
use crate::wire::errors::CloseReason;

/// Sockets, clocks, doorbells and files of one shard.
///
/// Calls never block. Connections are named by the index that [`super::Shard::accept`] gave out.
pub trait Io {
    /// Nanoseconds of the monotonic clock that all shards share: see [`Tick`](crate::base::clock::Tick).
    fn now(&mut self) -> u64;
    /// Calendar time, which may be set, back too. Only shards with a service ask for it.
    fn calendar(&mut self) -> Time;
    /// Reads at most `buf.len()` bytes. After [`Recv::Nothing`], and after `more: false`, the connection is put on
    /// the ready list when bytes arrive.
    fn recv(&mut self, conn: ConnSlot, buf: &mut [u8]) -> Recv;
    /// Writes as much as fits. When that is less than everything, the connection is put on the ready list when
    /// there is room again.
    fn send(&mut self, conn: ConnSlot, bufs: &[IoSlice<'_>]) -> Sent;
    /// The round trip to another server has been measured: compression may depend on it. Gives the mode of that
    /// from now on, if the connection has any.
    fn measured(&mut self, _conn: ConnSlot, _rtt: std::time::Duration) -> Option<&'static str> {
        None
    }
    /// The connection is about to be closed: says so where what carries it has words for that.
    fn farewell(&mut self, _conn: ConnSlot, _reason: CloseReason) {}
    /// Closes the socket; `conn` is free for reuse afterwards.
    fn close(&mut self, conn: ConnSlot);
    /// Wakes shard `shard`, which has announced that it sleeps.
    fn ring(&mut self, shard: u16);
    /// Has a login decided that takes long. The outcome comes through [`super::Shard::login_decided`].
    fn decide(&mut self, conn: ConnSlot, cid: u64, check: Check);
    /// Whether the peer has said that it will send nothing more, or is gone. Bytes that it has sent before that may
    /// wait.
    fn has_ended(&mut self, _conn: ConnSlot) -> bool {
        false
    }
    /// Begins to carry out what a log of the shard's service asks for. The driver wakes the shard when it has ended.
    fn file(&mut self, log: LogId, request: Request);
    /// Adds what has become of such requests since the last call.
    fn file_answers(&mut self, answers: &mut Vec<Answer>);
    /// Resident size of the process without pages of files, if that can be known.
    fn resident_bytes(&mut self) -> Option<usize> {
        None
    }
    /// Has the allocator give back to the system what was freed. Returns the processor time that this has taken, in
    /// nanoseconds.
    fn release_freed_memory(&mut self) -> u64 {
        0
    }
    /// The shard has had nothing to do for long and has freed its buffers.
    fn rest(&mut self) {}
}

/// Outcome of [`Io::recv`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recv {
    /// Bytes were read.
    Data {
        /// How many.
        bytes: usize,
        /// There may be more right now.
        more: bool,
    },
    /// Nothing there.
    Nothing,
    /// The peer will send no more.
    End,
    /// The connection is broken.
    Failed,
}

/// Outcome of [`Io::send`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// That many bytes were taken.
    Bytes(usize),
    /// The connection is broken.
    Failed,
}
