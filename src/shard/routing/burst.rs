//! Routing a [`Burst`] as a whole.
//!
//! That is a short cut with the outcome of routing its messages one by one, which is what happens whenever anything
//! would have to be decided for each of them: queue groups, other servers or accounts, a service, a subscription with a
//! filter or a limit, a subscriber at its stall gate.

use bytes::Bytes;

use super::deliver::{COMMON_SUBSCRIBERS_MIN, FLUSH_BYTES, Publisher, Rendered, rendered_part};
use crate::auth::{AccountNo, PermissionsId};
use crate::shard::io::Io;
use crate::shard::links::batch::{MessageFlags, Origin, QueueNames};
use crate::shard::slots::{ConnSlot, SubSlot};
use crate::shard::{Local, Shard};
use crate::wire::burst::{Burst, Tails};
use crate::wire::parser::Limits;

/// A burst of so many bytes for several shards is copied once, and they share it.
const SHARED_BYTES_MIN: usize = if cfg!(test) { 128 } else { 1 << 10 };

impl Shard {
    /// Publishes the burst at the start of `bytes`, whose `lead` is that of the client's last publish; gives its bytes.
    #[inline(never)]
    pub(crate) fn publish_burst<I: Io>(
        &mut self,
        io: &mut I,
        slot: ConnSlot,
        (lead, bytes): (&[u8], &[u8]),
        limits: &Limits,
        rules: Option<PermissionsId>,
    ) -> usize {
        let mut tails = Tails::new();
        let Some(burst) = Burst::parse(lead, bytes, limits, &mut tails) else { return 0 };
        if self.publish_whole(io, slot, &burst, rules) {
            self.flush_if_large(io);
        } else {
            for message in burst.messages() {
                self.publish(io, slot, &message, rules);
                self.flush_if_large(io);
            }
        }
        burst.commands.len()
    }

    /// `false` if nothing has happened, and the messages have to go one by one.
    fn publish_whole<I: Io>(
        &mut self,
        io: &mut I,
        slot: ConnSlot,
        burst: &Burst<'_>,
        rules: Option<PermissionsId>,
    ) -> bool {
        let number = self.local.conns[slot].account;
        let account = &self.router.accounts[number];
        let known = account.last_destinations(burst.subject()).filter(|it| !account.crosses && it.is_open_to(rules));
        let Some(destinations) = known.filter(|it| it.queues.is_empty() && it.remote.is_none()).cloned() else {
            return false;
        };
        let publisher = self.router.publisher(&self.local, slot);
        if !self.local.deliver_burst(&destinations.plain, burst, &publisher) {
            return false;
        }
        let conn = &mut self.local.conns[slot];
        conn.count_publishes(&mut self.local.counters, burst.count(), burst.payload_bytes, self.local.now);
        let mask = destinations.siblings;
        if !mask.is_empty() {
            self.router.feed(&mut self.local, &publisher, mask);
            let is_shared = mask.len() > 1 && burst.commands.len() >= SHARED_BYTES_MIN;
            let block = is_shared.then(|| Bytes::copy_from_slice(burst.commands));
            for pos in mask.iter() {
                self.router.siblings.open(pos).push_burst(number, publisher.origin, burst, block.as_ref());
            }
            self.commit_large(io, mask);
        }
        true
    }

    /// Delivers a burst of another shard to the plain subscriptions here.
    pub(super) fn receive_burst<I: Io>(&mut self, io: &mut I, account: AccountNo, origin: Origin, burst: &Burst<'_>) {
        let publisher = Publisher { origin, here: None, echo: true };
        let destinations = self.router.accounts[account].destinations(burst.subject());
        if !self.local.deliver_burst(&destinations.plain, burst, &publisher) {
            drop(destinations);
            let flags = MessageFlags { plain: true, ..MessageFlags::default() };
            for message in burst.messages() {
                self.receive_message(io, account, origin, flags, QueueNames::NONE, &message);
                self.flush_if_large(io);
            }
        }
    }
}

impl Local {
    /// Writes a burst for all of `slots`, or else for none of them.
    fn deliver_burst(&mut self, slots: &[SubSlot], burst: &Burst<'_>, publisher: &Publisher) -> bool {
        self.bursts = self.bursts.wrapping_add(1);
        if self.tracer.observes || !slots.iter().all(|slot| self.takes_whole(*slot, burst, publisher)) {
            return false;
        }
        let mut rendered = (slots.len() >= COMMON_SUBSCRIBERS_MIN).then(Rendered::new);
        for slot in slots {
            let sub = &mut self.subs[*slot];
            let conn = &mut self.conns[sub.conn];
            let (pending, write) = (conn.out.pending(), |out: &mut Vec<u8>| burst.write(out, &sub.sid));
            match rendered.as_mut().and_then(|rendered| rendered_part(rendered, &mut self.buffers, &sub.sid, write)) {
                Some(part) => conn.out.write_part(&mut self.buffers, part),
                None => conn.out.write_with(&mut self.buffers, burst.written_bytes(&sub.sid), write),
            }
            sub.delivered += burst.count() as u64;
            conn.count_deliveries(&mut self.counters, burst.count(), burst.payload_bytes);
            let conn = sub.conn;
            self.note_output(conn, pending);
        }
        true
    }

    /// Whether a subscription takes every message of a burst, with nothing else to follow from that.
    fn takes_whole(&mut self, slot: SubSlot, burst: &Burst<'_>, publisher: &Publisher) -> bool {
        let sub = &self.subs[slot];
        let Some(conn) = self.conns.get_mut(sub.conn) else { return false };
        let bytes = burst.written_bytes(&sub.sid);
        // A client with two of the subscriptions has to see each message in both before it sees the next one.
        std::mem::replace(&mut conn.last_burst, self.bursts) != self.bursts
            && conn.closing.is_none()
            && (publisher.echo || publisher.here != Some(sub.conn))
            && !sub.is_filtered
            && sub.delivered + (burst.count() as u64) < sub.max
            && bytes <= FLUSH_BYTES
            && conn.out.pending() + bytes <= self.thresholds.gate_bytes
    }
}

#[cfg(test)]
#[path = "burst_tests.rs"]
mod tests;
