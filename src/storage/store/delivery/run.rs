//! Delivers from the run at hand: the messages that follow a found one need no search.

use super::{COST_BYTES, Outlet, Takes};
use crate::base::clock::Tick;
use crate::base::work::{self, WorkMeter};
use crate::storage::consumer::{Delivery, FoundMessage, Step, Target, Want};
use crate::storage::log::Message;
use crate::storage::store::reads::cache::DecodedRun;
use crate::storage::store::{ConsumerKey, ConsumerSlot};
use crate::storage::stream::Stream;

/// The place of a consumer in a run. As an iterator, the deliveries that one recipient gets on credit.
pub(super) struct RunCursor<'a> {
    now: Tick,
    stream: &'a Stream,
    entry: &'a mut ConsumerSlot,
    run: &'a DecodedRun,
    /// The next message to look at, and the lowest number that has not been looked at.
    index: usize,
    from: u64,
    to: Target,
    credit: u64,
    /// What is left of the consumer's slice.
    budget: &'a mut u32,
    meter: WorkMeter,
}

impl<'a> RunCursor<'a> {
    pub(super) fn new(
        now: Tick,
        stream: &'a Stream,
        entry: &'a mut ConsumerSlot,
        run: &'a DecodedRun,
        to: Target,
        budget: &'a mut u32,
    ) -> Self {
        Self { now, stream, entry, run, index: 0, from: 0, to, credit: 0, budget, meter: WorkMeter::start() }
    }

    /// Delivers the message that the consumer has just wanted, and then new ones.
    pub(super) fn deliver(mut self, key: ConsumerKey, mut message: Message<'a>, outlet: &mut impl Outlet) {
        loop {
            let found = self.charge(&message);
            let consumer = &mut self.entry.consumer;
            let Step::Send(delivery) = consumer.deliver(self.now, self.to, &found) else { return };
            (self.from, self.credit) = (consumer.next_seq(), consumer.credit(self.now, self.to));
            self.index = self.run.index_of(self.from);
            outlet.deliver_run(key, self.to, (message, delivery), &mut self);
            if *self.budget > 0
                && !self.meter.is_step_done()
                && self.index < self.run.count()
                && let Want::New { to, .. } = self.entry.consumer.next(self.now)
                && outlet.takes(key, to) == Takes::Now
                && let Some(next) = self.seek()
            {
                (message, self.to) = (next, to);
            } else {
                return;
            }
        }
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

impl<'a> Iterator for RunCursor<'a> {
    type Item = (Message<'a>, Delivery);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        self.credit = self.credit.checked_sub(1).filter(|_| *self.budget > 0)?;
        let message = self.seek()?;
        let found = self.charge(&message);
        let delivery = self.entry.consumer.deliver_on_credit(self.now, self.to, &found)?;
        self.pass(&message);
        Some((message, delivery))
    }
}
