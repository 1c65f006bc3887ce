//! The stream loses messages, or the consumer is set to another place.

use super::config::{AckPolicy, Start};
use super::event::TerminatedBy;
use super::records::persist::RESERVED_BLOCK;
use super::state::{Consumer, Pair};

impl Consumer {
    /// Messages `first..=last` are gone from the stream: those that wait for acknowledgement are terminated.
    ///
    /// How many of those from [`Consumer::next_seq`] on match is told with [`Consumer::unstored`].
    pub(crate) fn removed(&mut self, first: u64, last: u64) {
        self.forget_each(first, last);
        if self.redelivery.exhausted.remove_range(first..=last) > 0 {
            self.changes.acknowledged_range(first, last.min(self.delivered.stream_seq));
        }
        if self.ledger.is_empty() {
            return;
        }
        let lowest = self.ledger.first().map(|entry| entry.seq);
        self.remove_pending(first, last, |consumer, entry| {
            consumer.account_acknowledged(entry);
            if !entry.is_unsent() {
                consumer.tell_terminated(entry, TerminatedBy::Removal);
            }
        });
        if lowest != self.ledger.first().map(|entry| entry.seq) {
            self.raise_floor();
        }
    }

    /// Lets go of the messages that it holds and that went while it did not exist. Nobody is told.
    pub(crate) fn forget_gone(&mut self, is_gone: impl Fn(u64) -> bool) {
        let gone = self.held().filter(|seq| is_gone(*seq)).collect::<Vec<_>>();
        gone.into_iter().for_each(|seq| self.removed(seq, seq));
        self.drain_events().for_each(drop);
    }

    /// The stream begins at `first` now. Nothing is told of single messages.
    ///
    /// Not recorded for a consumer with nothing outstanding: it is said again when the store is opened. Those from
    /// [`Consumer::next_seq`] on that match are told with [`Consumer::unstored`].
    pub(crate) fn removed_below(&mut self, first: u64) {
        let Some(last) = first.checked_sub(1) else { return };
        self.forget_each(0, last);
        if self.next_seq < first || self.delivered.stream_seq < last {
            // A record of the floor must not come without it: `first` goes back when a missing file is put back.
            self.changes.moved_along();
        }
        self.next_seq = self.next_seq.max(first);
        self.delivered.stream_seq = self.delivered.stream_seq.max(last);
        if !self.redelivery.exhausted.is_empty() {
            self.redelivery.exhausted.remove_range(..=last);
        }
        if self.floor.stream_seq >= last && self.ledger.first().is_none_or(|entry| entry.seq > last) {
            return;
        }
        let before = self.floor.consumer_seq;
        self.remove_pending(0, last, |consumer, entry| {
            consumer.account_removed(entry);
            consumer.changes.acknowledged(entry.seq);
            // The number of a parked message may not have been used.
            let consumer_seq = entry.consumer_seq.min(consumer.delivered.consumer_seq);
            consumer.floor.consumer_seq = consumer.floor.consumer_seq.max(consumer_seq);
        });
        self.floor.stream_seq = self.floor.stream_seq.max(last);
        if self.ledger.is_empty() {
            self.floor = self.floor.highest(self.delivered);
        }
        if self.floor.consumer_seq != before || self.floor != self.delivered {
            self.changes.floor();
        } else {
            self.changes.floor_along();
        }
    }

    /// The store was opened and the stream ends at `last`. A position beyond that stays if a client chose it, by a start
    /// sequence or a reset. In a damaged log a reset cannot be told from a lost end, and no message may be skipped.
    pub(crate) fn fit_to_stream(&mut self, last: u64, is_damaged: bool) {
        let is_watcher = self.config.ack == AckPolicy::None && self.config.inactive_threshold_ns.is_some();
        self.numbers.last_at_opening = (is_watcher && !self.config.copies && !is_damaged).then_some(last);
        let is_unmoved = self.delivered == Pair { consumer_seq: 0, stream_seq: self.next_seq - 1 };
        match self.config.start {
            Start::All | Start::Sequence(_) | Start::Time(_) if is_unmoved && !is_damaged => {}
            Start::Sequence(start) if is_unmoved => self.cut(last.max(start.saturating_sub(1))),
            _ => self.cut(last),
        }
    }

    /// The stream ends at `last` although more was delivered: it has lost messages. New ones with those numbers are
    /// delivered.
    pub(crate) fn cut(&mut self, last: u64) {
        if self.next_seq <= last.saturating_add(1) {
            return;
        }
        self.changes.cut(last);
        self.forget_each(last + 1, u64::MAX);
        self.next_seq = last + 1;
        self.redelivery.exhausted.remove_range(last + 1..);
        self.remove_pending(last + 1, u64::MAX, Self::account_removed);
        self.ledger.pack();
        self.forget_keys();
        self.delivered.stream_seq = self.delivered.stream_seq.min(last);
        self.floor.stream_seq = self.floor.stream_seq.min(last);
    }

    /// Begins again at `seq`, as if nothing had been delivered. Members and pull requests stay.
    ///
    /// The caller counts what is pending now: [`Consumer::set_num_pending`].
    pub(crate) fn reset(&mut self, seq: u64) {
        let seq = seq.max(1);
        for id in self.members.ids().collect::<Vec<_>>() {
            if let Some(member) = self.members.get_mut(id) {
                member.pending = 0;
            }
        }
        self.ledger.clear();
        self.forget_keys();
        self.redelivery.dead.clear();
        self.redelivery.queue.clear();
        self.redelivery.delays.clear();
        self.each = Default::default();
        self.redelivery.exhausted.clear();
        self.redelivery.repeated = 0;
        (self.next_seq, self.filtered_from) = (seq, 0);
        self.numbers.next = 1;
        self.delivered = Pair { consumer_seq: 0, stream_seq: seq - 1 };
        self.floor = self.delivered;
        (self.delivered_at, self.acknowledged_at) = (None, None);
        self.changes.reset(seq);
        if self.changes.recording {
            (self.numbers.reserved, self.numbers.reserved_durable) = (RESERVED_BLOCK, 0);
            self.changes.reserve();
        }
    }

    fn forget_each(&mut self, first: u64, last: u64) {
        self.num_pending = self.num_pending.saturating_sub(self.each.remove_range(first..=last));
    }
}
