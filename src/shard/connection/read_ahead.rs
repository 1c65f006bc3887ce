//! What a leafnode sends while it is [paused](super::client_pauses).
//!
//! Its clients have flushed that, and it would be lost in the leafnode's buffers if that stopped now. So the shard takes as
//! much as it would queue for a client. After the pause, reads take from here first, in their usual portions.
//!
//! The leafnode is *behind* until its socket is empty too. Until then neither pings, a failed write nor its next connection close it.

use std::collections::VecDeque;

use bytes::{Buf as _, Bytes};

use super::conn::Conn;
use super::input::READ_BYTES;
use crate::shard::Shard;
use crate::shard::io::{Io, Recv};
use crate::shard::slots::ConnSlot;

/// A leafnode whose socket never gets empty counts as behind for so many bytes of it.
const CATCH_UP_BYTES: usize = 64 << 20;

#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    chunks: VecDeque<Bytes>,
    bytes: usize,
    /// How the input has ended behind them.
    end: Option<Recv>,
    /// What is left of [`CATCH_UP_BYTES`]; 0 unless it is behind.
    catch_up_bytes: usize,
    is_replaced: bool,
}

impl ReadAhead {
    pub(super) fn begin(&mut self) {
        self.catch_up_bytes = CATCH_UP_BYTES;
    }

    /// Has the connection end once it has caught up.
    pub(crate) fn finish(&mut self) {
        self.is_replaced = true;
    }

    #[cold]
    fn catch_up<I: Io>(&mut self, io: &mut I, slot: ConnSlot, buffer: &mut [u8]) -> Recv {
        if let Some(kept) = self.take(buffer) {
            return kept;
        }
        match io.recv(slot, buffer) {
            Recv::Data { bytes, .. } if bytes < self.catch_up_bytes => {
                self.catch_up_bytes -= bytes;
                Recv::Data { bytes, more: true }
            }
            _ if self.is_replaced => Recv::End,
            last => {
                self.catch_up_bytes = 0;
                last
            }
        }
    }

    /// `None` if the socket is next.
    fn take(&mut self, buffer: &mut [u8]) -> Option<Recv> {
        let Some(chunk) = self.chunks.front_mut() else { return self.end.take() };
        let bytes = chunk.len().min(buffer.len());
        chunk.copy_to_slice(&mut buffer[..bytes]);
        self.bytes -= bytes;
        if self.bytes == 0 {
            self.chunks = VecDeque::new();
        } else if chunk.is_empty() {
            self.chunks.pop_front();
        }
        Some(Recv::Data { bytes, more: true })
    }
}

impl Conn {
    /// [`Io::recv`], behind what was read ahead.
    #[inline]
    pub(super) fn receive<I: Io>(&mut self, io: &mut I, slot: ConnSlot, buffer: &mut [u8]) -> Recv {
        match &mut self.neighbour {
            Some(neighbour) if neighbour.read_ahead.catch_up_bytes > 0 => {
                neighbour.read_ahead.catch_up(io, slot, buffer)
            }
            _ => io.recv(slot, buffer),
        }
    }

    #[inline]
    pub(crate) fn read_ahead_bytes(&self) -> usize {
        self.neighbour.as_ref().map_or(0, |neighbour| neighbour.read_ahead.bytes)
    }

    pub(crate) fn is_leafnode_behind(&self) -> bool {
        self.closing.is_none()
            && self.neighbour.as_ref().is_some_and(|neighbour| neighbour.read_ahead.catch_up_bytes > 0)
    }

    /// Whether a pause has kept commands from being executed until now.
    pub(crate) fn has_paused_input(&self) -> bool {
        self.input.is_paused() || self.is_leafnode_behind()
    }
}

impl Shard {
    /// One read of a paused leafnode.
    pub(super) fn read_ahead<I: Io>(&mut self, io: &mut I, slot: ConnSlot) {
        let bytes_max = self.config.max_pending.min(self.config.budget.room_for_input());
        let kept = &mut self.local.neighbour(slot).read_ahead;
        if kept.end.is_some() || kept.bytes >= bytes_max || !self.config.budget.has_room_for_output(READ_BYTES) {
            return;
        }
        let buffer = &mut self.read_buffer;
        buffer.resize(buffer.len().max(READ_BYTES), 0);
        match io.recv(slot, &mut buffer[..READ_BYTES]) {
            Recv::Data { bytes, .. } => {
                kept.chunks.push_back(Bytes::copy_from_slice(&buffer[..bytes]));
                kept.bytes += bytes;
                self.local.charge(slot);
                self.make_ready(slot);
            }
            Recv::Nothing => {}
            end @ (Recv::End | Recv::Failed) => kept.end = Some(end),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::auth::AccountNo;
    use crate::config::Options;
    use crate::shard::fake::{Rig, leaf_role};
    use crate::shard::neighbours::handover::Instruction;
    use crate::shard::service::PausedSubjects;
    use crate::wire::errors::CloseReason;

    /// Returns how many bytes of 6 MB a paused leafnode cannot get rid of.
    fn unread_in_pause(options: &Options, is_replaced: bool) -> usize {
        let mut rig = Rig::new(options, 1, 2);
        let subscriber = rig.connect(0, "CONNECT {\"verbose\":false}\r\nSUB * 1\r\n");
        let (leaf, _events) = rig.adopt(0, "edge", leaf_role(AccountNo(0), "E", false));
        rig.shards[0].0.client_pauses.begin(1, PausedSubjects { account: None, patterns: ["0".into()].into() });
        let messages = |verb: &str, sid: &str| {
            let payload = "x".repeat(60_000);
            String::from_iter((0..100).map(|subject| format!("{verb} {subject} {sid}60000\r\n{payload}\r\n")))
        };
        rig.send(leaf, &messages("LMSG", ""));
        rig.shards[0].1.socket(leaf.1).has_ended = !is_replaced;
        rig.send(leaf, "");
        let (shard, world) = &mut rig.shards[0];
        (0..5).for_each(|_| shard.ping_neighbour(world, leaf.1));
        if is_replaced {
            shard.instruct(world, shard.local.conns[leaf.1].cid, Instruction::Close(CloseReason::DuplicateLeafnode));
        }
        assert_eq!(rig.heard(subscriber), "");
        let unread = rig.shards[0].1.socket(leaf.1).input.len();

        rig.shards[0].0.resume_clients(1);
        rig.turn(0);
        let first = rig.heard(subscriber);
        assert!(first.len() < 1 << 20, "one turn executes {} bytes", first.len());
        rig.settle();
        assert!(first + &rig.heard(subscriber) == messages("MSG", "1 "));
        rig.send(leaf, "");
        assert!(rig.shards[0].1.socket(leaf.1).is_closed);
        unread
    }

    #[test]
    fn a_paused_leafnode_is_read_up_to_max_pending() {
        assert_eq!([false, true].map(|is_replaced| unread_in_pause(&Options::default(), is_replaced)), [0, 0]);
        let unread = unread_in_pause(&Options { max_pending: 2_000_000, ..Options::default() }, true);
        assert!((3_800_000..4_000_000).contains(&unread), "{unread}");
    }
}
