//! What a client or a leafnode sends while it is [paused](super::client_pauses).
//!
//! That would be lost in the sender's buffers if it ended now, although a leafnode's clients have flushed it. So the shard goes on
//! reading. After the pause, reads take from here first, in their usual portions.
//!
//! The connection is *behind* until its socket is empty too. Until then a failed write does not close it, and a stop waits
//! for it. A leafnode also outlasts unanswered pings and its own next connection; a client is excused from pings only while paused.

use std::collections::VecDeque;

use bytes::{Buf as _, Bytes};

use super::conn::{Conn, Inflow};
use super::input::{BLOCK_READ_BYTES, Reader};
use crate::shard::io::{Io, Recv};
use crate::shard::memory::Use;
use crate::shard::slots::ConnSlot;
use crate::shard::{Local, Shard};

/// What a sender may have given away and not sent yet: a client to its socket, a leafnode to its own queue. So much is read
/// ahead. One whose socket never gets empty counts as behind for as much again.
const CLIENT_BYTES: usize = 4 << 20;
const LEAFNODE_BYTES: usize = 64 << 20;

/// Of a connection that is behind.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    chunks: VecDeque<Bytes>,
    bytes: usize,
    /// How the input has ended behind them.
    end: Option<Recv>,
    /// For how many more bytes of its socket it is behind.
    catch_up_bytes: usize,
    is_replaced: bool,
}

impl ReadAhead {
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
    pub(super) fn begin_read_ahead(&mut self) {
        let kept = self.inflow.read_ahead.get_or_insert_default();
        kept.catch_up_bytes = if self.neighbour.is_some() { LEAFNODE_BYTES } else { CLIENT_BYTES };
    }
}

impl Inflow {
    /// [`Io::recv`], behind what was read ahead.
    #[inline]
    pub(super) fn receive<I: Io>(&mut self, io: &mut I, slot: ConnSlot, buffer: &mut [u8]) -> Recv {
        let Some(kept) = &mut self.read_ahead else { return io.recv(slot, buffer) };
        let received = kept.catch_up(io, slot, buffer);
        self.read_ahead.take_if(|kept| kept.catch_up_bytes == 0);
        received
    }

    /// Has a connection that is behind end once it has caught up.
    pub(crate) fn end_when_caught_up(&mut self) {
        self.read_ahead.iter_mut().for_each(|kept| kept.is_replaced = true);
    }

    #[inline]
    pub(crate) fn read_ahead_bytes(&self) -> usize {
        self.read_ahead.as_ref().map_or(0, |kept| kept.bytes)
    }

    /// Whether a pause has kept commands from being executed until now.
    pub(crate) fn has_paused_input(&self) -> bool {
        self.input.is_paused() || self.read_ahead.is_some()
    }
}

impl Shard {
    /// For a stop: frees the connections that are behind of their rate limits, and counts them.
    pub(crate) fn hurry_paused_input(&mut self) -> usize {
        let behind = self.local.conns.iter().filter(|(_, conn)| conn.inflow.read_ahead.is_some());
        let slots = Vec::from_iter(behind.map(|(slot, _)| slot));
        slots.iter().for_each(|slot| self.local.lift_rates(*slot));
        slots.len()
    }
}

impl Reader {
    /// One read of a paused connection. `true` if there may be more.
    pub(super) fn read_ahead<I: Io>(&mut self, io: &mut I, local: &mut Local, slot: ConnSlot) -> bool {
        let (budget, conn) = (&local.config.budget, &mut local.conns[slot]);
        let kept = conn.inflow.read_ahead.as_mut().expect("it is paused");
        // Clients are many, and must leave room for the output to others.
        let charged = if conn.neighbour.is_some() { kept.bytes } else { budget.used(Use::Connections) };
        let has_room = charged < budget.room_for_input() && budget.has_room_for_output(BLOCK_READ_BYTES);
        if kept.end.is_some() || kept.bytes >= kept.catch_up_bytes.min(local.config.max_pending) || !has_room {
            return false;
        }
        let buffer = self.buffer(BLOCK_READ_BYTES);
        match io.recv(slot, &mut buffer[..BLOCK_READ_BYTES]) {
            Recv::Data { bytes, .. } => {
                kept.chunks.push_back(Bytes::copy_from_slice(&buffer[..bytes]));
                kept.bytes += bytes;
                local.charge(slot);
                return true;
            }
            Recv::Nothing => {}
            end @ (Recv::End | Recv::Failed) => kept.end = Some(end),
        }
        false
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

    fn resume(rig: &mut Rig) {
        let (shard, _) = &mut rig.shards[0];
        shard.router.resume_clients(&mut shard.local, 1);
    }

    /// Returns how many bytes of 6 MB a paused leafnode cannot get rid of.
    fn unread_in_pause(options: &Options, is_replaced: bool) -> usize {
        let mut rig = Rig::new(options, 1, 2);
        let subscriber = rig.connect(0, "CONNECT {\"verbose\":false}\r\nSUB * 1\r\n");
        let (leaf, _events) = rig.adopt(0, "edge", leaf_role(AccountNo(0), "E", false));
        rig.shards[0].0.local.client_pauses.begin(1, PausedSubjects::of(None, "0"));
        let messages = |verb: &str, sid: &str| {
            let payload = "x".repeat(60_000);
            String::from_iter((0..100).map(|subject| format!("{verb} {subject} {sid}60000\r\n{payload}\r\n")))
        };
        rig.send(leaf, &messages("LMSG", ""));
        rig.shards[0].1.socket(leaf.1).has_ended = !is_replaced;
        rig.send(leaf, "");
        let (shard, world) = &mut rig.shards[0];
        (0..5).for_each(|_| shard.ping_neighbour(leaf.1));
        if is_replaced {
            shard.instruct(world, shard.local.conns[leaf.1].cid, Instruction::Close(CloseReason::DuplicateLeafnode));
        }
        assert_eq!(rig.heard(subscriber), "");
        let unread = rig.shards[0].1.socket(leaf.1).input.len();

        resume(&mut rig);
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
    fn a_paused_client_gets_rid_of_its_last_messages() {
        let mut rig = Rig::new(&Options::default(), 1, 2);
        let [subscriber, client] =
            ["SUB a 1\r\n", ""].map(|more| rig.connect(0, &format!("CONNECT {{\"verbose\":false}}\r\n{more}")));
        rig.shards[0].0.local.client_pauses.begin(1, PausedSubjects::of(None, "a"));
        rig.send(client, &format!("PUB a 400000\r\n{}\r\n", "x".repeat(400_000)).repeat(3));
        let (shard, world) = &mut rig.shards[0];
        world.socket(client.1).has_ended = true;
        assert_eq!((world.socket(client.1).input.len(), shard.hurry_paused_input()), (0, 1));

        resume(&mut rig);
        rig.settle();
        assert_eq!(rig.heard(subscriber).matches("MSG a").count(), 3);
        assert_eq!(rig.shards[0].0.hurry_paused_input(), 0);
    }

    #[test]
    fn a_paused_leafnode_is_read_up_to_max_pending() {
        assert_eq!([false, true].map(|is_replaced| unread_in_pause(&Options::default(), is_replaced)), [0, 0]);
        let unread = unread_in_pause(&Options { max_pending: 2_000_000, ..Options::default() }, true);
        assert!((3_800_000..4_000_000).contains(&unread), "{unread}");
    }
}
