//! The memory budget of the process (`--memory_limit`).
//!
//! Each shard knows exactly what it uses for each [`Use`], and adds that to the shared [`Budget`] at the end of a turn,
//! in steps of [`STEP_BYTES`]. No message writes to a shared counter.
//!
//! | Use | May take | Then |
//! |---|---|---|
//! | [`Use::Connections`] | what the next four leave of 7/8, at least 1/8 | large messages wait to be read beyond a quarter of that (`connection/admission.rs`); from half of it, stall gates and pacing begin earlier; above it the longest queues are cut off |
//! | [`Use::Unflushed`] | 1/16 | publishers are suspended (`service/backpressure.rs`); refused only if all of the limit is used |
//! | [`Use::Batches`] | 1/4 | further messages of atomic batches are refused, and batch gets that would wait behind others |
//! | [`Use::Held`] | what batches leave of 1/4 | such batch gets are refused, and backups of large streams in memory |
//! | [`Use::Streams`] | 3/4; down to 1/8 beside much that is held, or that no figure covers; 7/8 for rings | publishes that add to memory streams are refused |
//! | [`Use::Caches`] | what all others leave of 7/8, at least 1/16 | they shrink (`server/persistence/cache_size.rs`) |
//! | what no figure covers | 3/4; down to 1/4 beside memory streams | consumers hold fewer messages, and [the largest accounts](Budget::has_room_for_account) get no new subjects, message ids and streams; 1/8 later no consumers and subscriptions |
//!
//! The resident size, which working shards sample, corrects these figures in both directions. A body that many
//! connections share counts for each of them, so nobody is cut off or refused while the process is in fact smaller. And
//! what no figure covers (indexes, consumers, subscriptions, the allocator's waste) is measured as the rest of it, and
//! taken from caches and memory streams before its own growth is refused.

use std::cmp::Reverse;
use std::ops::{AddAssign, Index, IndexMut, Range};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use super::connection::conn::Input;
use super::io::Io;
use super::local::{Agenda, TIGHT_PACE_BYTES};
use super::service::signals::Signal;
use super::slots::ConnSlot;
use super::{Local, Shard};
use crate::auth::accounts::load::AccountLoad;
use crate::base::sys;
use crate::storage::stream::MemorySupply;
use crate::wire::errors::CloseReason;

/// A shard tells the budget of a figure when that has changed by so much, or has become zero.
const STEP_BYTES: usize = 256 << 10;
/// Time between samples of the resident size, nanoseconds: with half of the limit in use, and with far less.
const SAMPLE_NS: u64 = 20_000_000;
const RARE_SAMPLE_NS: u64 = 500_000_000;
/// Least time between two requests that the allocator give back what was freed, unless the process has grown: in
/// nanoseconds, and as a multiple of the processor time that the last one took.
const TRIM_NS: u64 = 1_000_000_000;
const TRIM_PAUSE_FACTOR: u64 = 100;
/// glibc raises its trim threshold up to the upper bound as large blocks are freed. Below the lower one, each message of
/// the default `max_payload` would be mapped by itself.
const TRIM_THRESHOLDS: Range<usize> = 3 << 20..64 << 20;
/// Least time between two log lines that growth is allowed again, nanoseconds.
const ALL_CLEAR_NS: u64 = 60_000_000_000;
/// What a busy process takes for buffers that no figure covers, about.
const BUFFER_BYTES: usize = 16 << 20;

/// What memory is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    /// Output that sockets have not taken, and commands that have arrived in part.
    Connections,
    /// Publishes that wait for the disk.
    Unflushed,
    /// Atomic batches that are not complete, and batch gets that wait for their clients.
    Batches,
    /// Messages that streams in memory have removed, and batch gets, backups or transfers still have to send.
    Held,
    /// Messages of streams and channels in memory.
    Streams,
    Caches,
}

const USES: [Use; 6] = [Use::Connections, Use::Unflushed, Use::Batches, Use::Held, Use::Streams, Use::Caches];

/// Bytes by use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures([usize; USES.len()]);

impl Index<Use> for Figures {
    type Output = usize;

    fn index(&self, used_for: Use) -> &usize {
        &self.0[used_for as usize]
    }
}

impl IndexMut<Use> for Figures {
    fn index_mut(&mut self, used_for: Use) -> &mut usize {
        &mut self.0[used_for as usize]
    }
}

impl AddAssign for Figures {
    fn add_assign(&mut self, other: Self) {
        USES.into_iter().for_each(|used_for| self[used_for] += other[used_for]);
    }
}

impl Figures {
    pub(crate) fn sum(&self) -> usize {
        self.0.iter().sum()
    }
}

/// Bounds the freed memory that the allocator keeps, before a server with this limit opens its store.
///
/// `malloc_trim` leaves the free end of every thread's arena alone. Only the trim threshold gives that back, and under a
/// small limit one such end could keep growth refused for good. Each shard has a few arenas, with its store's threads.
pub(crate) fn bound_allocator(limit: usize, shards: usize) {
    let threshold = limit / 32 / shards.max(1);
    if threshold < TRIM_THRESHOLDS.end {
        sys::set_trim_threshold(threshold.max(TRIM_THRESHOLDS.start));
    }
}

/// What all shards use together, and may.
#[derive(Debug)]
pub struct Budget {
    limit: usize,
    used: [AtomicUsize; USES.len()],
    /// The last sample of the resident size; `usize::MAX` before the first.
    resident: AtomicUsize,
    /// What the resident size has beyond all figures.
    unaccounted: AtomicUsize,
    /// That has used up its share.
    is_outgrown: AtomicBool,
    /// The log last said that growth is refused.
    has_warned: AtomicBool,
    /// Nanoseconds of the shared clock.
    next_sample: AtomicU64,
    next_trim: AtomicU64,
    next_all_clear: AtomicU64,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(None)
    }
}

impl Budget {
    /// Of so many bytes; `None` for no limit.
    pub(crate) fn new(limit: Option<usize>) -> Self {
        Self {
            limit: limit.unwrap_or(usize::MAX),
            used: Default::default(),
            resident: AtomicUsize::new(usize::MAX),
            unaccounted: AtomicUsize::new(0),
            is_outgrown: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
            next_sample: AtomicU64::new(limit.map_or(u64::MAX, |_| 0)),
            next_trim: AtomicU64::new(0),
            next_all_clear: AtomicU64::new(0),
        }
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    pub(crate) fn used(&self, used_for: Use) -> usize {
        self.used[used_for as usize].load(Relaxed)
    }

    /// What cannot be given back at will.
    fn committed(&self) -> usize {
        self.used(Use::Connections) + self.committed_to_messages()
    }

    fn committed_to_messages(&self) -> usize {
        [Use::Unflushed, Use::Batches, Use::Held, Use::Streams].map(|used_for| self.used(used_for)).iter().sum()
    }

    /// What is shared out. The rest is for what is on its way while limits take effect.
    fn target(&self) -> usize {
        self.limit / 8 * 7
    }

    /// Whether nothing more may be taken in.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.committed().min(self.resident.load(Relaxed)) >= self.limit
    }

    /// Whether publishes that wait for the disk take far more than their share.
    pub(super) fn is_disk_behind(&self) -> bool {
        self.used(Use::Unflushed) > self.limit / 8
    }

    pub(crate) fn has_room_for_batches(&self) -> bool {
        self.used(Use::Batches) < self.limit / 4 && !self.is_exhausted()
    }

    /// Whether a further reader may hold messages. Atomic batches do not suffer for those: one backup may hold a whole stream.
    pub(crate) fn has_room_for_holds(&self) -> bool {
        self.used(Use::Batches) + self.used(Use::Held) < self.limit / 4 && !self.is_exhausted()
    }

    pub(crate) fn has_room_for_streams(&self) -> bool {
        let streams = self.used(Use::Streams);
        // They stop short of the limit, so that full ones leave indexes and consumers room to grow.
        let left = self.target().saturating_sub(self.unaccounted.load(Relaxed) + self.used(Use::Held));
        streams < left.clamp(self.limit / 8, self.limit / 4 * 3) && !self.is_exhausted()
    }

    /// Whether a memory stream that discards old messages at `max_bytes` may grow. It may exceed the share of streams,
    /// because it needs nothing more once it is full, and would never get there otherwise.
    pub(crate) fn has_room_for_ring(&self, max_bytes: u64) -> bool {
        max_bytes <= self.target() as u64 && self.used(Use::Streams) < self.target() && !self.is_exhausted()
    }

    /// Bytes that all caches may have together.
    pub(crate) fn room_for_caches(&self) -> usize {
        self.target()
            .saturating_sub(self.committed().saturating_add(self.unaccounted.load(Relaxed)))
            .max(self.limit / 16)
    }

    /// Whether connections can take `bytes` more without getting short of memory.
    pub(crate) fn has_room_for_output(&self, bytes: usize) -> bool {
        self.used(Use::Connections) + bytes <= self.room_for_connections() / 2
    }

    /// Bytes that all large messages which have arrived in part may reserve.
    pub(super) fn room_for_input(&self) -> usize {
        self.room_for_connections() / 4
    }

    fn room_for_connections(&self) -> usize {
        self.target().saturating_sub(self.committed_to_messages()).max(self.limit / 8)
    }

    /// Whether indexes may grow, and streams be made.
    #[inline]
    pub(crate) fn has_room_to_grow(&self) -> bool {
        !self.is_outgrown.load(Relaxed)
    }

    /// The same for one account. Beyond the share there is a reserve, of which each may have half as much as is left. So the
    /// largest are refused first, and any number of them leave room for a smaller one.
    #[inline]
    pub(crate) fn has_room_for_account(&self, charged_bytes: impl FnOnce() -> usize) -> bool {
        self.has_room_to_grow()
            || self.unaccounted.load(Relaxed).saturating_add(2 * charged_bytes())
                < self.room_for_unaccounted() + self.reserve()
    }

    /// What each of so many accounts may have whatever the others do. The resident size includes the copies that a
    /// checkpoint makes of a large account's subjects, and those can use up the whole reserve.
    pub(crate) fn guaranteed_bytes(&self, accounts: usize) -> usize {
        self.limit / 64 / accounts.max(1)
    }

    /// Beside large memory streams it lies beyond the limit, so it is no more than consumers get there.
    fn reserve(&self) -> usize {
        (self.limit / 4).saturating_sub(self.used(Use::Streams)).max(self.limit / 8)
    }

    /// Whether consumers may be made. They get more than indexes, because reading takes one.
    pub(crate) fn has_room_for_consumers(&self) -> bool {
        self.unaccounted.load(Relaxed) < self.room_for_unaccounted() + self.limit / 8
    }

    /// Few clients expect a subscription to fail, so only those of large accounts do.
    pub(crate) fn has_room_for_subscriptions(&self, charged_bytes: impl Fn() -> usize) -> bool {
        self.has_room_for_account(&charged_bytes) || self.has_room_for_consumers() || charged_bytes() < self.limit / 16
    }

    /// The same if the other servers of the cluster count too, which get each subscription.
    pub(crate) fn takes_subscriptions_of(&self, account: &AccountLoad) -> bool {
        self.has_room_for_subscriptions(|| account.memory_bytes()) && !account.is_oversized_on_peer()
    }

    pub(crate) fn supply(&self) -> MemorySupply {
        match (self.has_room_to_grow(), self.is_nearly_outgrown()) {
            (false, _) => MemorySupply::Exhausted,
            (true, true) => MemorySupply::Low,
            (true, false) => MemorySupply::Plentiful,
        }
    }

    fn is_nearly_outgrown(&self) -> bool {
        self.unaccounted.load(Relaxed) >= self.room_for_unaccounted() / 4 * 3
    }

    fn room_for_unaccounted(&self) -> usize {
        let left = self.limit.saturating_sub(self.used(Use::Streams));
        left.max(self.limit / 4 + BUFFER_BYTES).min(self.limit / 4 * 3)
    }

    /// Samples the resident size if that is due, and no other shard does it. Returns whether services have to know:
    /// caches have too little room now, or indexes or consumers have room again, or none.
    fn sample<I: Io>(&self, io: &mut I, now: u64) -> bool {
        let due = self.next_sample.load(Relaxed);
        if now < due || self.next_sample.compare_exchange(due, now + RARE_SAMPLE_NS, Relaxed, Relaxed).is_err() {
            return false;
        }
        let Some(mut resident) = io.resident_bytes() else { return false };
        let beyond_figures = |resident: usize| resident.saturating_sub(self.committed() + self.used(Use::Caches));
        let known = self.unaccounted.load(Relaxed);
        let has_jumped = resident > self.limit / 2 && beyond_figures(resident) > known + self.limit / 16;
        let is_short = resident > self.limit || !self.has_room_to_grow();
        // What was freed stays resident until it is trimmed. Counted, it would shrink the caches again and again.
        let unaccounted = if has_jumped || is_short && now >= self.next_trim.load(Relaxed) {
            let cpu_ns = io.release_freed_memory();
            self.next_trim.store(now + TRIM_NS.max(cpu_ns * TRIM_PAUSE_FACTOR), Relaxed);
            resident = io.resident_bytes().unwrap_or(resident);
            beyond_figures(resident)
        } else {
            beyond_figures(resident).min(known)
        };
        let had_room_for_consumers = self.has_room_for_consumers();
        self.resident.store(resident, Relaxed);
        self.unaccounted.store(unaccounted, Relaxed);
        self.hurry_sample(now);
        self.review_growth(unaccounted, now)
            || self.has_room_for_consumers() != had_room_for_consumers
            || unaccounted > known && self.has_excess_caches()
    }

    /// Stops growth, or allows it again. Returns whether that has changed.
    fn review_growth(&self, unaccounted: usize, now: u64) -> bool {
        let is_outgrown = unaccounted >= self.room_for_unaccounted();
        // A flood's buffers cross the share again and again, so the log is slow to take its warning back.
        if is_outgrown && !self.has_warned.swap(true, Relaxed) {
            tracing::warn!(
                "Indexes, consumers and subscriptions take {unaccounted} bytes of the memory_limit of {}: \
                 new subjects, message ids and streams are refused for the accounts that have most; raise memory_limit",
                self.limit
            );
        } else if !is_outgrown && now >= self.next_all_clear.load(Relaxed) && self.has_warned.swap(false, Relaxed) {
            self.next_all_clear.store(now + ALL_CLEAR_NS, Relaxed);
            tracing::info!("New subjects, message ids and streams are taken again");
        }
        self.is_outgrown.swap(is_outgrown, Relaxed) != is_outgrown
    }

    fn has_excess_caches(&self) -> bool {
        self.used(Use::Caches) > self.room_for_caches()
    }

    /// Has the next sample taken before half of the limit can be in use, at a byte per nanosecond.
    fn hurry_sample(&self, now: u64) {
        if self.limit < usize::MAX {
            let left = (self.limit / 2).saturating_sub(self.committed().max(self.resident.load(Relaxed)));
            self.next_sample.fetch_min(now + (left as u64).clamp(SAMPLE_NS, RARE_SAMPLE_NS), Relaxed);
        }
    }
}

/// What one shard uses.
#[derive(Debug, Default)]
pub(super) struct Meter {
    /// The sum of what its connections are charged.
    connections: usize,
    pub(super) service: Figures,
    /// What the budget has of this shard.
    told: Figures,
    /// When it may free its spare buffers again, nanoseconds.
    next_release: u64,
}

impl Meter {
    pub(super) fn figures(&self) -> Figures {
        let mut figures = self.service;
        figures[Use::Connections] += self.connections;
        figures
    }

    /// Tells the budget what has changed by a step. Returns whether anything has grown.
    pub(super) fn tell(&mut self, budget: &Budget) -> bool {
        let (figures, mut has_grown) = (self.figures(), false);
        for used_for in USES {
            let (bytes, told) = (figures[used_for], self.told[used_for]);
            if bytes.abs_diff(told) >= STEP_BYTES || bytes == 0 && told != 0 {
                budget.used[used_for as usize].fetch_add(bytes.wrapping_sub(told), Relaxed);
                self.told[used_for] = bytes;
                has_grown |= bytes > told;
            }
        }
        has_grown
    }
}

impl Agenda {
    fn signal_pressure(&mut self, shards: u16) {
        self.signals.extend((0..shards).map(|shard| (shard, Signal::Pressure)));
    }
}

impl Local {
    /// Charges a connection for its buffers, after a read or a write. One that is being closed is let off.
    #[inline]
    pub(super) fn charge(&mut self, slot: ConnSlot) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let input = match &conn.inflow.input {
            Input::Empty => 0,
            Input::Partial(bytes) | Input::Paused(bytes) => bytes.len(),
            Input::Block { block, .. } => block.len(),
        };
        let input = input + if conn.socket.is_mqtt { self.mqtt.held_bytes(slot) } else { 0 };
        let bytes =
            if conn.closing.is_some() { 0 } else { input + conn.inflow.read_ahead_bytes() + conn.out.pending() };
        self.meter.connections = self.meter.connections + bytes - std::mem::replace(&mut conn.charged, bytes);
    }

    /// The budget's part of the end of a turn.
    pub(super) fn keep_to_budget<I: Io>(&mut self, io: &mut I) {
        let budget = &*self.config.budget;
        let has_grown = self.meter.tell(budget);
        let has_news = budget.sample(io, self.now);
        if has_grown {
            budget.hurry_sample(self.now);
        }
        // Only growth wakes the others: shards that woke each other for what they cannot give back would never rest.
        if has_news || has_grown && budget.has_excess_caches() {
            self.due.signal_pressure(self.config.shards);
        }
        let (used, room) = (budget.used(Use::Connections), budget.room_for_connections());
        let resident = budget.resident.load(Relaxed);
        self.thresholds.set_tight(used.min(resident) > room / 2, self.config.max_pending);
        if used > room && resident > budget.target() {
            self.cut_off_largest(used - room, room / usize::from(self.config.shards), budget.is_exhausted());
        }
    }

    /// Cuts off the clients with the longest queues, until `excess` bytes are freed or the output of this shard is down
    /// to `share`. Input does not count: a client that is sending a large message is no slow consumer. Paced clients
    /// come last, and only if the budget `is_exhausted`, because their queues do not grow.
    fn cut_off_largest(&mut self, excess: usize, share: usize, is_exhausted: bool) {
        if self.meter.connections <= share {
            return;
        }
        let (mut output, mut large) = (0usize, Vec::new());
        for (slot, conn) in self.conns.iter().filter(|(_, conn)| conn.closing.is_none()) {
            let pending = conn.out.pending();
            output += pending;
            if conn.neighbour.is_none() && pending > TIGHT_PACE_BYTES && (is_exhausted || !conn.is_paced()) {
                large.push((conn.is_paced(), pending, slot));
            }
        }
        let mut bytes = excess.min(output.saturating_sub(share));
        large.sort_by_key(|(is_paced, pending, _)| (*is_paced, Reverse(*pending)));
        for (_, pending, slot) in large {
            if bytes == 0 {
                return;
            }
            self.due.cut_off.push((slot, CloseReason::SlowConsumerPending));
            bytes = bytes.saturating_sub(pending);
        }
    }
}

impl Shard {
    /// The budget's part of the beginning of a turn.
    pub(super) fn refresh_budget<I: Io>(&mut self, io: &mut I) {
        // No figure covers buffers that are kept for reuse, and a shard that never rests would keep them for ever.
        if self.config.budget.is_nearly_outgrown() && self.local.now >= self.local.meter.next_release {
            self.local.meter.next_release = self.local.now + TRIM_NS;
            self.local.buffers.trim();
            self.trim_service();
        }
        // No request is to be refused by a sample from before the shard slept.
        if !self.config.budget.has_room_to_grow() && self.config.budget.sample(io, self.local.now) {
            self.local.due.signal_pressure(self.config.shards);
        }
    }
}

#[cfg(test)]
impl Budget {
    /// For simulators, which have no resident size.
    pub(crate) fn set_outgrown(&self, is_outgrown: bool) {
        self.unaccounted.store(usize::from(is_outgrown) * (self.limit - (1 << 20)), Relaxed);
        self.is_outgrown.store(is_outgrown, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_follows_each_sample_and_the_log_says_so_once_a_minute() {
        const LIMIT: usize = 64 << 20;
        let budget = Budget::new(Some(LIMIT));
        let review = |unaccounted, now| {
            let has_changed = budget.review_growth(unaccounted, now);
            (has_changed, budget.has_room_to_grow(), budget.has_warned.load(Relaxed))
        };
        assert_eq!(review(LIMIT, 1), (true, false, true));
        assert_eq!(review(0, 2), (true, true, false));
        assert_eq!(review(LIMIT, 3), (true, false, true));
        assert_eq!(review(0, 4), (true, true, true));
        assert_eq!(review(0, 2 + ALL_CLEAR_NS), (false, true, false));
    }
}
