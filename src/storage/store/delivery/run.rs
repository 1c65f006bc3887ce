//! Delivers from the run at hand: the messages that follow a found one need no search.

use super::{COST_BYTES, Outlet, Takes};
use crate::base::clock::Tick;
use crate::base::work::{self, WorkMeter};
use crate::storage::consumer::{Delivery, FoundMessage, Step, Target, Want};
use crate::storage::log::Message;
use crate::storage::store::reads::cache::DecodedRun;
use crate::storage::store::{ConsumerKey, ConsumerSlot};
use crate::storage::stream::Stream;

/// The place of a consumer in a run.
pub(super) struct RunCursor<'a> {
    stream: &'a Stream,
    entry: &'a mut ConsumerSlot,
    run: &'a DecodedRun,
    /// The next message to look at, and the lowest number that has not been looked at.
    index: usize,
    from: u64,
    /// What is left of the consumer's slice.
    budget: &'a mut u32,
    meter: WorkMeter,
}

/// The deliveries that one recipient gets on credit.
struct OnCredit<'a, 'c> {
    cursor: &'c mut RunCursor<'a>,
    now: Tick,
    to: Target,
    credit: u64,
}

impl<'a> RunCursor<'a> {
    pub(super) fn new(
        stream: &'a Stream,
        entry: &'a mut ConsumerSlot,
        run: &'a DecodedRun,
        budget: &'a mut u32,
    ) -> Self {
        Self { stream, entry, run, index: 0, from: 0, budget, meter: WorkMeter::start() }
    }

    /// Delivers the message that the consumer has just wanted, and then new ones.
    pub(super) fn deliver(
        mut self,
        now: Tick,
        key: ConsumerKey,
        mut to: Target,
        mut message: Message<'a>,
        outlet: &mut impl Outlet,
    ) {
        loop {
            let found = self.charge(&message);
            let consumer = &mut self.entry.consumer;
            let Step::Send(delivery) = consumer.deliver(now, to, &found) else { return };
            let credit = consumer.credit(now, to);
            self.move_to_new();
            outlet.deliver_run(key, to, (message, delivery), OnCredit { cursor: &mut self, now, to, credit });
            if *self.budget > 0
                && !self.meter.is_step_done()
                && self.index < self.run.count()
                && let Want::New { to: next_to, .. } = self.entry.consumer.next(now)
                && outlet.takes(key, next_to) == Takes::Now
                && let Some(next) = self.seek()
            {
                (message, to) = (next, next_to);
            } else {
                return;
            }
        }
    }

    /// Tells the key that the consumer has just wanted. If the message `is_new`, those of the next ones follow.
    pub(super) fn tell_keys(mut self, message: Message<'a>, is_new: bool) {
        let mut wants_more = self.tell_key(&message) && is_new;
        self.move_to_new();
        while wants_more
            && *self.budget > 0
            && let Some(message) = self.seek()
        {
            wants_more = self.tell_key(&message);
            self.pass(&message);
        }
    }

    fn tell_key(&mut self, message: &Message<'_>) -> bool {
        *self.budget = self.budget.saturating_sub(1 + message.headers.len() as u32 / COST_BYTES);
        self.entry.consumer.learn_key(message)
    }

    #[inline]
    fn move_to_new(&mut self) {
        self.from = self.entry.consumer.next_seq();
        self.index = self.run.index_of(self.from);
    }

    /// Moves on to the next new message that the consumer wants, if the run has it.
    #[inline(always)]
    fn seek(&mut self) -> Option<Message<'a>> {
        loop {
            let (message, _) = self.run.get(self.index)?;
            // What cleaning has left out of the run may live elsewhere.
            if message.seq != self.from && self.stream.next_live(self.from) < message.seq {
                return None;
            }
            if !self.stream.is_live(message.seq) {
                work::count(1);
            } else if self.entry.wants(message.subject) {
                return Some(message);
            } else {
                self.entry.count_look(message.subject);
                self.entry.consumer.passed(message.seq);
            }
            self.pass(&message);
            if self.meter.is_step_done() {
                return None;
            }
        }
    }

    #[inline]
    fn pass(&mut self, message: &Message<'_>) {
        (self.index, self.from) = (self.index + 1, message.seq + 1);
    }

    /// Takes the cost of a delivery off the slice.
    #[inline]
    fn charge(&mut self, message: &Message<'_>) -> FoundMessage {
        *self.budget = self.budget.saturating_sub(1 + message.body_bytes() as u32 / COST_BYTES);
        FoundMessage::of(message, self.entry.consumer.config())
    }
}

impl<'a> Iterator for OnCredit<'a, '_> {
    type Item = (Message<'a>, Delivery);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let cursor = &mut *self.cursor;
        self.credit = self.credit.checked_sub(1).filter(|_| *cursor.budget > 0)?;
        let message = cursor.seek()?;
        let found = cursor.charge(&message);
        let delivery = cursor.entry.consumer.deliver_on_credit(self.now, self.to, &found)?;
        cursor.pass(&message);
        Some((message, delivery))
    }
}
