//! The state of a consumer, its creation and what can be read of it.

use std::sync::Arc;

use roaring::RoaringTreemap;

use super::config::{AckPolicy, Config, Invalid};
use super::delivery::DeliveryNumbers;
use super::event::Event;
use super::inactivity::Inactivity;
use super::keys::Keys;
use super::ledger::{Ledger, NEVER};
use super::recipients::members::Members;
use super::recipients::pace::DeliveryPace;
use super::recipients::requests::Requests;
use super::records::changes::Changes;
use super::records::persist::{Mark, RESERVED_BLOCK};
use super::records::waits::Dating;
use super::redelivery::Redeliveries;
use super::singles::Singles;
use crate::base::clock::{Clock, Tick};

/// A place in the consumer's deliveries and the place in the stream that belongs to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Pair {
    /// Number of a delivery, counted from one; every attempt counts.
    pub(crate) consumer_seq: u64,
    /// Sequence number in the stream.
    pub(crate) stream_seq: u64,
}

impl Pair {
    /// The higher number of each.
    pub(super) fn highest(self, other: Self) -> Self {
        Self {
            consumer_seq: self.consumer_seq.max(other.consumer_seq),
            stream_seq: self.stream_seq.max(other.stream_seq),
        }
    }
}

/// Where a consumer begins: see [`super::Start`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Origin {
    /// Sequence numbers of single messages that come first, all below `from`.
    pub(crate) each: RoaringTreemap,
    /// From here on all matching messages come.
    pub(crate) from: u64,
}

impl Origin {
    /// Begins at that sequence number.
    #[must_use]
    pub fn at(from: u64) -> Self {
        Self { from, ..Self::default() }
    }
}

/// What can be read of a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Info {
    /// The last delivery, and the highest sequence number delivered.
    pub(crate) delivered: Pair,
    /// When that was; `None` before the first since the consumer was opened.
    pub(crate) delivered_at: Option<Tick>,
    /// Everything up to here is acknowledged.
    pub(crate) ack_floor: Pair,
    /// When the last acknowledgement came; `None` before the first since the consumer was opened.
    pub(crate) acknowledged_at: Option<Tick>,
    /// Messages that wait for acknowledgement.
    pub(crate) num_ack_pending: u64,
    /// Messages delivered more than once and not acknowledged.
    pub(crate) num_redelivered: u64,
    /// Matching messages not delivered yet.
    pub(crate) num_pending: u64,
    /// Those of them that wait for their key.
    pub(crate) num_parked: u64,
    /// Pull requests that wait.
    pub(crate) num_waiting: u64,
}

/// One delivery cursor over a stream. See the module's documentation for how it is driven.
#[derive(Debug, Default)]
pub struct Consumer {
    pub(super) config: Arc<Config>,
    /// Everything below is delivered, except what is in `each`.
    pub(super) next_seq: u64,
    /// Messages below this were chosen by earlier filters: the present ones may not match those that are still held.
    pub(super) filtered_from: u64,
    /// Single messages that come first. There is one for each key of a bucket, and any of them may be removed next.
    pub(super) each: Singles,
    pub(super) delivered: Pair,
    pub(super) floor: Pair,
    pub(super) numbers: DeliveryNumbers,
    pub(super) num_pending: u64,
    pub(super) ledger: Ledger,
    pub(super) redelivery: Redeliveries,
    /// `None` without an order per key.
    pub(super) keys: Option<Box<Keys>>,
    pub(super) members: Members,
    /// `None` as long as there has never been one.
    pub(super) requests: Option<Box<Requests>>,
    pub(super) pace: DeliveryPace,
    pub(super) events: Vec<Event>,
    pub(super) changes: Changes,
    pub(super) dating: Dating,
    pub(super) delivered_at: Option<Tick>,
    pub(super) acknowledged_at: Option<Tick>,
    pub(super) inactivity: Inactivity,
}

impl Consumer {
    /// A consumer that has delivered nothing.
    ///
    /// The caller then tells how many messages there are for it with [`Consumer::set_num_pending`], and appends
    /// [`Consumer::first_record`] to the log unless it lives in memory. Nothing is delivered before that is on disk.
    ///
    /// # Errors
    /// The configuration is not valid.
    pub(crate) fn new(now: &Clock, config: Config, origin: Origin) -> Result<Self, Invalid> {
        config.validate()?;
        let mut consumer = Self::blank(config.shared());
        let first = origin.each.min().unwrap_or(origin.from).min(origin.from);
        consumer.delivered.stream_seq = first.saturating_sub(1);
        consumer.floor = consumer.delivered;
        consumer.next_seq = origin.from.max(1);
        consumer.each = origin.each.into();
        consumer.numbers.reserved = RESERVED_BLOCK;
        consumer.start(now);
        Ok(consumer)
    }

    pub(super) fn blank(config: Arc<Config>) -> Self {
        Self { config, next_seq: 1, numbers: DeliveryNumbers { next: 1, ..Default::default() }, ..Self::default() }
    }

    /// What begins with a consumer's life in memory.
    pub(super) fn start(&mut self, now: &Clock) {
        if self.config.memory {
            (self.numbers.reserved, self.numbers.reserved_durable) = (u64::MAX, u64::MAX);
        }
        self.date_waits_by(Some(now));
        self.changes.recording = !self.config.memory;
        self.pace = DeliveryPace::new(&self.config, now);
        self.inactivity.idle_since = Some(now.tick());
    }

    /// Its configuration.
    #[must_use]
    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// Its state in numbers.
    #[must_use]
    pub(crate) fn info(&self) -> Info {
        let num_redelivered =
            if self.config.used_up(1) { 0 } else { self.redelivery.repeated + self.redelivery.exhausted.len() };
        Info {
            delivered: self.delivered,
            delivered_at: self.delivered_at,
            ack_floor: self.floor,
            acknowledged_at: self.acknowledged_at,
            num_ack_pending: self.ledger.unparked(),
            num_redelivered,
            num_pending: self.undelivered(),
            num_parked: self.ledger.parked() as u64,
            num_waiting: self.requests.as_ref().map_or(0, |requests| requests.len() as u64),
        }
    }

    #[inline]
    pub(super) fn undelivered(&self) -> u64 {
        self.num_pending + self.ledger.parked() as u64
    }

    /// The first sequence number from which a new message may be delivered: for counting what is pending.
    /// Messages of the origin's list that have not been delivered yet lie before it.
    #[must_use]
    pub(crate) fn next_seq(&self) -> u64 {
        self.next_seq
    }

    /// Single messages below [`Consumer::next_seq`] that are still to be delivered.
    #[must_use]
    pub(crate) fn each_left(&self) -> usize {
        self.each.len()
    }

    /// Those messages, ascending.
    pub(crate) fn each(&self) -> impl Iterator<Item = u64> {
        self.each.iter()
    }

    /// Whether it needs a message no longer, or never did: delivered or passed over, and neither unacknowledged nor
    /// given up. For streams that keep messages only as long as somebody wants them.
    #[must_use]
    pub(crate) fn is_done_with(&self, seq: u64) -> bool {
        seq < self.next_seq
            && !self.each.contains(seq)
            && self.ledger.find(seq).is_none()
            && !self.redelivery.exhausted.contains(seq)
    }

    /// Whether anything may have been delivered since the creation or the last reset, also without a record of it.
    #[must_use]
    pub(crate) fn may_have_delivered(&self) -> bool {
        self.numbers.next > 1
    }

    /// The lowest message that was delivered or passed over and is not [done with](Consumer::is_done_with).
    #[must_use]
    pub(crate) fn lowest_held(&self) -> Option<u64> {
        let unacknowledged = self.ledger.first().map(|entry| entry.seq);
        [unacknowledged, self.redelivery.exhausted.min(), self.each.first().copied()].into_iter().flatten().min()
    }

    /// [`Consumer::lowest_held`], if earlier filters have chosen that message.
    #[must_use]
    pub(crate) fn lowest_of_earlier_filters(&self) -> Option<u64> {
        (self.filtered_from > 0).then(|| self.lowest_held()).flatten().filter(|seq| *seq < self.filtered_from)
    }

    /// All messages that were delivered or passed over and are not [done with](Consumer::is_done_with).
    pub(crate) fn held(&self) -> impl Iterator<Item = u64> {
        self.ledger.iter().map(|entry| entry.seq).chain(&self.redelivery.exhausted).chain(self.each.iter())
    }

    /// Whether there is somebody to deliver to, and the next message may change whether something is delivered.
    #[must_use]
    pub(crate) fn awaits_messages(&self) -> bool {
        let has_conditions = self.requests.as_ref().is_some_and(|requests| requests.have_conditions());
        (self.num_pending == 0 || has_conditions) && !self.is_idle()
    }

    /// The messages that wait for their acknowledgement: sequence number, how often delivered, who holds it.
    pub fn ack_pending(&self) -> impl Iterator<Item = (u64, u32, Option<super::MemberId>)> {
        self.ledger.iter().map(|entry| (entry.seq, entry.deliveries, self.members.id(entry.owner)))
    }

    /// What has happened since the last call.
    pub(crate) fn drain_events(&mut self) -> impl Iterator<Item = Event> {
        self.events.drain(..)
    }

    /// What a mark stands for is on disk: numbers reserved in it may be used. Returns whether deliveries have waited
    /// for it.
    pub(crate) fn flushed(&mut self, mark: Mark) -> bool {
        let waited = self.numbers.next > self.numbers.reserved_durable;
        if mark.epoch == self.changes.epoch {
            self.numbers.reserved_durable = self.numbers.reserved_durable.max(mark.reserved);
        }
        waited && self.numbers.next <= self.numbers.reserved_durable
    }

    /// `count` more matching messages can be read, all behind those that could be before.
    pub(crate) fn stored(&mut self, count: u64) {
        self.num_pending += count;
    }

    /// `count` matching messages that were not delivered yet are gone.
    pub fn unstored(&mut self, count: u64) {
        self.num_pending = self.num_pending.saturating_sub(count);
    }

    /// Counted anew: matching messages that were not delivered yet.
    pub(crate) fn set_num_pending(&mut self, count: u64) {
        self.num_pending = count;
    }

    /// What its unacknowledged messages take on the heap.
    pub(crate) fn ledger_bytes(&self) -> usize {
        let of_keys = self.keys.as_ref().map_or(0, |keys| keys.heap_bytes());
        self.ledger.heap_bytes() + self.redelivery.waiting_bytes() + of_keys
    }

    /// Bytes on the heap, roughly; the consumer itself not counted.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        let text: usize = self.config.filters.iter().map(String::capacity).sum();
        self.ledger_bytes()
            + self.members.heap_bytes()
            + self.requests.as_ref().map_or(0, |requests| size_of::<Requests>() + requests.heap_bytes())
            + self.changes.heap_bytes()
            + self.each.heap_bytes()
            + self.config.backoff_ns.capacity() * size_of::<u64>()
            + self.events.capacity() * size_of::<Event>()
            + self.redelivery.exhausted.serialized_size()
            + self.config.filters.capacity() * size_of::<String>()
            + text
    }

    /// When [`Consumer::next`] is to be called again, if nothing happens before. `None`: not at all.
    #[must_use]
    pub(crate) fn next_deadline(&self) -> Option<Tick> {
        let mut deadline = self.next_expiry().unwrap_or(NEVER);
        if !self.is_idle() {
            let mut work = self.ledger.earliest();
            let new_waits = self.undelivered() > 0 && !self.is_full();
            if new_waits && let Some(due) = self.pace.pacing.as_ref().and_then(|pacing| pacing.ready_at()) {
                work = work.min(due);
            }
            if new_waits || self.ledger.queued() > 0 {
                let refilled = self.pace.bucket.as_ref().and_then(|bucket| bucket.ready_at());
                work = work.min(refilled.unwrap_or(NEVER)).min(self.pace.paused_until.unwrap_or(NEVER));
            }
            if work != NEVER {
                work = work.max(self.pace.paused_until.unwrap_or(Tick::MIN));
            }
            deadline = deadline.min(work);
        }
        (deadline != NEVER).then_some(deadline)
    }

    /// The same for [`Consumer::expire`], while it may not deliver.
    pub(crate) fn next_expiry(&self) -> Option<Tick> {
        let expires = self.requests.as_ref().map_or(NEVER, |requests| requests.earliest());
        // A message is given up in time also when all workers are dead.
        let limited = self.config.max_deliver.and(self.ledger.first());
        let given_up = limited.map_or(NEVER, |_| self.redelivery.gives_up_from.unwrap_or(self.ledger.earliest()));
        Some(expires.min(given_up).min(self.inactive_at())).filter(|deadline| *deadline != NEVER)
    }

    /// What is true of the accounts whenever something is recorded.
    pub(super) fn check_accounts(&self) {
        let (floor, delivered) = (self.floor, self.delivered);
        debug_assert_eq!(floor.highest(delivered), delivered, "the ack floor is not above the last delivery");
        let lowest = self.ledger.first().map_or(u64::MAX, |first| first.seq);
        debug_assert!(
            lowest > floor.stream_seq,
            "message {lowest} is not acknowledged, and the ack floor is {floor:?}"
        );
        let (held, pending) = (self.members.held(), self.ledger.len() as u64);
        debug_assert!(held <= pending, "members hold {held} messages, and {pending} wait for acknowledgement");
        let repeated = self.redelivery.repeated;
        debug_assert!(repeated <= pending, "{repeated} of {pending} messages were redelivered");
    }

    /// Whether there is nobody to deliver to.
    pub(crate) fn is_idle(&self) -> bool {
        self.members.is_empty() && self.requests.as_ref().is_none_or(|requests| requests.is_empty())
    }

    /// Whether so many messages wait for acknowledgement that no new ones are delivered.
    pub(super) fn is_full(&self) -> bool {
        self.config.ack != AckPolicy::None
            && self.config.max_ack_pending.is_some_and(|most| self.ledger.unparked() >= most.get().into())
    }
}
