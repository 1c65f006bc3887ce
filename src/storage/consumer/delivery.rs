//! What is to be delivered next, to whom, and the accounts of what was.

use super::config::{AckPolicy, Config, Sharing};
use super::event::Event;
use super::ledger::{NOBODY, PendingAck};
use super::recipients::members::MemberId;
use super::recipients::requests::RequestId;
use super::records::changes::Changes;
use super::records::persist::RESERVED_BLOCK;
use super::state::Consumer;
use crate::base::clock::{Tick, Time};
use crate::storage::log::Message;

/// Who gets a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// A member.
    Member(MemberId),
    /// A pull request.
    Request(RequestId),
}

/// What the consumer would deliver now. Asking delivers nothing: it can be asked again after a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Want {
    /// This message once more. If the stream does not hold it any longer: [`Consumer::removed`].
    Again {
        /// Its sequence number.
        seq: u64,
        /// Who gets it.
        to: Target,
    },
    /// This message, without regard to filters. If the stream does not hold it any longer: [`Consumer::passed`].
    This {
        /// Its sequence number.
        seq: u64,
        /// Who gets it.
        to: Target,
    },
    /// The first matching message whose sequence number is not below `from`. If there is none: [`Consumer::dry`].
    New {
        /// The lowest sequence number of interest.
        from: u64,
        /// Who gets it.
        to: Target,
    },
    /// The [key](Consumer::learn_key) of this message. If the stream does not hold it any longer: [`Consumer::removed`].
    Key {
        /// Its sequence number.
        seq: u64,
    },
    /// That of the message which [`Want::New`] would want.
    NextKey {
        /// The lowest sequence number of interest.
        from: u64,
    },
    /// Nothing before something happens or [`Consumer::next_deadline`] comes.
    Nothing,
}

/// A message that was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundMessage {
    /// Its sequence number.
    pub(crate) seq: u64,
    /// When it was stored.
    pub(crate) time: Time,
    /// Its size as limits of bytes count it.
    pub(crate) bytes: u32,
}

impl FoundMessage {
    /// A message as a consumer with this configuration sends it.
    #[inline]
    pub(crate) fn of(message: &Message<'_>, config: &Config) -> Self {
        let Message { seq, time, subject, headers, payload, .. } = *message;
        let body = if config.headers_only {
            let digits = payload.len().max(1).ilog10() as usize + 1;
            headers.len().max("NATS/1.0\r\n\r\n".len()) + "Nats-Msg-Size: \r\n".len() + digits
        } else {
            headers.len() + payload.len()
        };
        Self { seq, time, bytes: (subject.len() + body) as u32 }
    }
}

/// What to do with a message that was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send it.
    Send(Delivery),
    /// Do not: it is not due yet, or the next message is another one, or goes to somebody else. Ask again.
    Again,
}

/// How a message is to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The number of this delivery.
    pub(crate) consumer_seq: u64,
    /// How often the message has been delivered, this time included.
    pub(crate) deliveries: u32,
    /// Matching messages that are not delivered yet.
    pub(crate) num_pending: u64,
}

/// The numbers that a consumer gives its deliveries. None is used before its reservation is on disk.
#[derive(Debug, Default)]
pub(super) struct DeliveryNumbers {
    /// The number of the next delivery.
    pub(super) next: u64,
    /// Numbers up to this one are reserved, or will be with the next delta.
    pub(super) reserved: u64,
    /// Numbers up to this one may be used.
    pub(super) reserved_durable: u64,
    /// Of a watcher, from its opening to its next delivery: no later message can have got a number without a record.
    pub(super) last_at_opening: Option<u64>,
    /// See [`Consumer::commit_deliveries`].
    pub(super) commits_deliveries: bool,
}

impl DeliveryNumbers {
    /// Whether the next delivery has a number. Asks for more in time.
    #[inline]
    pub(super) fn may_take(&mut self, changes: &mut Changes) -> bool {
        if self.commits_deliveries {
            // Only its creation and a reset reserve any, and their answers come first.
            return changes.recording && self.reserved_durable >= self.reserved;
        }
        if self.next + RESERVED_BLOCK / 2 > self.reserved && changes.recording {
            self.reserved = self.next + RESERVED_BLOCK;
            changes.reserve();
        }
        self.next <= self.reserved_durable
    }
}

/// The length of numbers with dots between them.
fn bytes_of(numbers: [u64; 5]) -> u64 {
    numbers.iter().map(|number| u64::from(number.checked_ilog10().unwrap_or(0)) + 2).sum::<u64>() - 1
}

impl Consumer {
    /// Whoever drives it sends a delivery only when its record is committed, and has done so before. So it needs no reserved
    /// numbers. Returns `false` for one that has no records.
    pub(crate) fn commit_deliveries(&mut self) -> bool {
        if self.changes.recording {
            (self.numbers.commits_deliveries, self.numbers.next) = (true, self.delivered.consumer_seq + 1);
        }
        self.numbers.commits_deliveries
    }

    /// The number of its next delivery, if those [are committed](Consumer::commit_deliveries) before they leave.
    pub(crate) fn next_to_commit(&self) -> Option<u64> {
        self.numbers.commits_deliveries.then_some(self.numbers.next)
    }

    /// What to deliver now.
    pub(crate) fn next(&mut self, now: Tick) -> Want {
        self.expire(now);
        if self.pace.paused_until.is_some() {
            self.end_no_wait_requests();
            return Want::Nothing;
        }
        if self.pace.bucket.as_mut().is_some_and(|bucket| !bucket.allows(now)) {
            return Want::Nothing;
        }
        while let Some(&seq) = self.redelivery.queue.front() {
            let Some(place) = self.ledger.find(seq).filter(|place| self.ledger.get(*place).is_queued()) else {
                self.redelivery.queue.pop_front();
                continue;
            };
            let is_known = self.keys.as_ref().is_none_or(|keys| keys.knows(seq));
            let Some(to) = self.taker_again(place).filter(|_| is_known) else { break };
            if self.config.used_up(self.ledger.get(place).deliveries) {
                self.exhaust(place);
                continue;
            }
            return if self.numbers.may_take(&mut self.changes) { Want::Again { seq, to } } else { Want::Nothing };
        }
        if self.is_ordered() {
            return self.next_by_key();
        }
        if self.num_pending == 0 {
            self.pace.pacing = None;
            // As in nats-server, a full consumer keeps its requests until an acknowledgement comes.
            if self.ledger.queued() == 0 && !self.is_full() {
                self.end_no_wait_requests();
            }
            return Want::Nothing;
        }
        if self.is_full() || self.pace.pacing.as_mut().is_some_and(|pacing| !pacing.allows(now)) {
            return Want::Nothing;
        }
        let Some(to) = self.choose_taker_new() else { return Want::Nothing };
        if !self.numbers.may_take(&mut self.changes) {
            return Want::Nothing;
        }
        match self.each.first() {
            Some(&seq) => Want::This { seq, to },
            None => Want::New { from: self.next_seq, to },
        }
    }

    /// The message that [`Consumer::next`] has just wanted was found. If the answer is [`Step::Send`], it counts as
    /// delivered.
    ///
    /// After a read, `next` is asked again first: what it wants may be another message by then.
    pub(crate) fn deliver(&mut self, now: Tick, to: Target, found: &FoundMessage) -> Step {
        let is_ready = self.keys.as_ref().is_some_and(|keys| keys.is_ready(found.seq));
        let queued = self.ledger.find(found.seq).filter(|place| is_ready || self.ledger.get(*place).is_queued());
        let is_new = match self.each.first() {
            Some(&seq) => found.seq == seq,
            None => found.seq >= self.next_seq,
        };
        if (queued.is_none() && (!is_new || self.num_pending == 0 || self.is_full()))
            || !self.numbers.may_take(&mut self.changes)
        {
            return Step::Again;
        }
        if queued.is_none()
            && let Some(pacing) = &mut self.pace.pacing
            && now < pacing.due(found.time)
        {
            return Step::Again;
        }
        let owner = match to {
            Target::Member(id) => {
                if self.members.get(id).is_none() {
                    return Step::Again;
                }
                self.members.took_turn(id);
                id.index
            }
            Target::Request(id) => {
                let deliveries = queued.map_or(1, |place| self.ledger.get(place).deliveries.saturating_add(1));
                let left = self.undelivered() - u64::from(is_ready || queued.is_none());
                if !self.charge_request(id, found, deliveries, left) {
                    return Step::Again;
                }
                NOBODY
            }
        };
        if let Some(bucket) = &mut self.pace.bucket {
            bucket.take(found.bytes);
        }
        self.delivered_at = Some(now);
        if self.numbers.last_at_opening.take().is_some_and(|last| found.seq > last) {
            // It was idle. At a jump its client would make a new one, and perhaps read the whole stream again.
            self.numbers.next = self.delivered.consumer_seq + 1;
        }
        let consumer_seq = self.take_number();
        self.changes.moved();
        let deliveries = match queued {
            Some(place) => self.deliver_again(now, place, owner),
            None => {
                if self.each.pop_first().is_none() {
                    self.next_seq = found.seq + 1;
                }
                if let Some(pacing) = &mut self.pace.pacing {
                    pacing.sent(found.time, now);
                }
                self.deliver_new(now, found, owner)
            }
        };
        Step::Send(Delivery { consumer_seq, deliveries, num_pending: self.undelivered() })
    }

    /// Right after a delivery to `to`: how many times in a row [`Consumer::next`] would want a new message for it, unless
    /// its bytes run out. Zero where that has to be decided for each one.
    pub(crate) fn credit(&self, now: Tick, to: Target) -> u64 {
        let is_timed = self.pace.bucket.is_some() || self.pace.pacing.is_some() || now >= self.ledger.earliest();
        if is_timed || !self.redelivery.queue.is_empty() || !self.each.is_empty() || self.is_ordered() {
            return 0;
        }
        let of_recipient = match to {
            Target::Member(id) => self.members.sole_credit(id),
            Target::Request(id) => self.requests.as_ref().map_or(0, |requests| requests.sole_credit(id)),
        };
        let limit = self.config.max_ack_pending.filter(|_| self.config.ack != AckPolicy::None);
        let room = limit.map_or(u64::MAX, |most| u64::from(most.get()).saturating_sub(self.ledger.len() as u64));
        self.num_pending.min(room).min(of_recipient.into())
    }

    /// [`Consumer::next`] and [`Consumer::deliver`] in one, for the next matching message, within the
    /// [credit](Consumer::credit) of `to`. `None` ends that.
    #[inline(always)]
    pub(crate) fn deliver_on_credit(&mut self, now: Tick, to: Target, found: &FoundMessage) -> Option<Delivery> {
        if !self.numbers.may_take(&mut self.changes) {
            return None;
        }
        let owner = match to {
            Target::Member(id) => id.index,
            Target::Request(id) => self.charge_request(id, found, 1, self.num_pending - 1).then_some(NOBODY)?,
        };
        self.next_seq = found.seq + 1;
        let (consumer_seq, deliveries) = (self.take_number(), self.deliver_new(now, found, owner));
        Some(Delivery { consumer_seq, deliveries, num_pending: self.num_pending })
    }

    /// Whether a request takes a message, after which so many are `left`.
    #[inline(always)]
    fn charge_request(&mut self, id: RequestId, found: &FoundMessage, deliveries: u32, left: u64) -> bool {
        let Some(requests) = &mut self.requests else { return false };
        let numbers = [deliveries.into(), found.seq, self.numbers.next, found.time.unsigned_abs(), left];
        requests.take(id, self.config.pins, found.bytes.into(), || bytes_of(numbers), &mut self.events)
    }

    #[inline]
    fn take_number(&mut self) -> u64 {
        self.delivered.consumer_seq = self.numbers.next;
        self.numbers.next += 1;
        self.delivered.consumer_seq
    }

    /// There is no matching message that could be delivered, whatever was counted. `next` is asked again.
    pub(crate) fn dry(&mut self) {
        self.num_pending = 0;
    }

    /// No message up to and including `seq` is left to be delivered for the first time: a search goes on behind it.
    /// Recorded with the next delta or snapshot; without, the search is made again after a crash.
    pub(crate) fn passed(&mut self, seq: u64) {
        while self.each.first().is_some_and(|first| *first <= seq) {
            self.each.pop_first();
            self.num_pending = self.num_pending.saturating_sub(1);
        }
        if self.each.is_empty() && seq >= self.next_seq {
            self.next_seq = seq + 1;
            self.changes.moved_along();
        }
    }

    fn deliver_again(&mut self, now: Tick, place: usize, owner: u16) -> u32 {
        let entry = self.ledger.get_mut(place);
        entry.deliveries = entry.deliveries.saturating_add(1);
        entry.assigned = false;
        let (seq, deliveries, before) = (entry.seq, entry.deliveries, entry.owner);
        entry.owner = owner;
        let deadline = now + self.wait_ns(owner, deliveries);
        self.ledger.wait(place, deadline);
        self.keys.iter_mut().for_each(|keys| keys.unparked(seq));
        self.clear_delay(seq);
        self.redelivery.repeated += u64::from(deliveries == 2);
        if self.redelivery.queue.front() == Some(&seq) {
            self.redelivery.queue.pop_front();
        }
        if before != owner {
            self.give_back(before);
            self.hold(owner);
            self.note_owner(seq, before, owner);
        }
        if self.config.counts == super::Counts::Kept {
            self.changes.again(seq, deliveries);
        }
        deliveries
    }

    #[inline(always)]
    fn deliver_new(&mut self, now: Tick, found: &FoundMessage, owner: u16) -> u32 {
        self.num_pending -= 1;
        self.delivered.stream_seq = self.delivered.stream_seq.max(found.seq);
        if self.config.ack == AckPolicy::None {
            self.lift_floor(self.delivered);
            self.tell_acknowledged(found.seq);
        } else {
            let deadline = now + self.wait_ns(owner, 1);
            self.ledger.push(PendingAck::new(found.seq, self.delivered.consumer_seq, deadline, 1, owner));
            self.hold(owner);
            // Redeliveries may exceed it: see `Config::overrun_credit`.
            debug_assert!(
                self.members.owner(owner).is_none_or(|member| member.pending <= member.credit),
                "member {owner} gets no new message beyond its credit"
            );
            self.changes.delivered(found.seq, self.delivered.consumer_seq);
            self.note_owner(found.seq, NOBODY, owner);
        }
        1
    }

    /// Whether it is recorded what that member holds: in groups, as far as members have names.
    pub(super) fn records_owner(&self, owner: u16) -> bool {
        self.config.sharing == Sharing::Group && self.members.is_named(owner)
    }

    fn note_owner(&mut self, seq: u64, before: u16, owner: u16) {
        if self.records_owner(owner) {
            self.changes.owned(seq, owner);
        } else if self.records_owner(before) {
            self.changes.owned(seq, NOBODY);
        }
    }

    /// How long the acknowledgement of that member may take after so many deliveries.
    pub(super) fn wait_ns(&self, owner: u16, deliveries: u32) -> i64 {
        self.members.ack_wait_ns(owner).unwrap_or_else(|| self.config.wait_ns(deliveries))
    }

    pub(super) fn choose_taker_new(&mut self) -> Option<Target> {
        let (undelivered, unacknowledged) = (self.undelivered(), self.ledger.unparked());
        if let Some(requests) = &mut self.requests {
            requests.pass_over(self.config.pins, undelivered, unacknowledged, &mut self.events);
        }
        if self.members.is_empty() {
            return self.taker_request();
        }
        self.members.for_new(self.config.choice).map(Target::Member)
    }

    fn taker_again(&self, place: usize) -> Option<Target> {
        if self.members.is_empty() {
            return self.taker_request();
        }
        let entry = self.ledger.get(place);
        let id = self.members.for_again(entry.owner, entry.assigned, &self.config)?;
        Some(Target::Member(id))
    }

    fn taker_request(&self) -> Option<Target> {
        let requests = self.requests.as_ref()?;
        requests.choose(self.config.pins, self.undelivered(), self.ledger.unparked()).map(Target::Request)
    }

    /// Its number may stay in the queue, which passes over such.
    pub(super) fn give_up(&mut self, place: usize) {
        let entry = self.ledger.remove(place);
        self.account_removed(&entry);
        self.redelivery.exhausted.insert(entry.seq);
        self.changes.exhausted(entry.seq);
        let PendingAck { seq, consumer_seq, deliveries, .. } = entry;
        self.events.push(Event::MaxDeliveries { seq, consumer_seq, deliveries });
    }

    pub(super) fn hold(&mut self, owner: u16) {
        if let Some(member) = self.members.owner(owner) {
            member.pending += 1;
        }
    }

    /// The message of [`Want::Again`] or [`Want::This`] cannot be read. It is given up, and so not acknowledged.
    pub(crate) fn unreadable(&mut self, seq: u64) {
        match self.ledger.find(seq) {
            Some(place) => {
                self.give_up(place);
                self.raise_floor();
            }
            None => self.passed_each(seq),
        }
    }

    /// A single message that is still to be delivered is not there any more.
    pub(crate) fn passed_each(&mut self, seq: u64) {
        if self.each.first() == Some(&seq) {
            self.each.pop_first();
            self.num_pending = self.num_pending.saturating_sub(1);
        }
    }
}
