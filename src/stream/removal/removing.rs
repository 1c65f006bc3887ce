//! Removing messages, whatever the reason: at once from look-ups, with all accounts when the details are known.

use crate::stream::*;

/// Why a message goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// No consumer needs it any more.
    Done,
    /// Anything else.
    Other,
}

impl Stream {
    /// Deletes one message.
    ///
    /// # Errors
    /// There is no such message, or the log takes no more. Nothing has changed.
    pub(crate) fn remove(&mut self, seq: u64, sink: &mut impl Sink) -> Result<Pending, Refused> {
        if !self.is_visible(seq) {
            return Err(self.refused(RefusalReason::NotFound));
        }
        self.unrecorded.insert(seq);
        match self.record_removals(Urgency::Now, sink) {
            Ok(after) => {
                self.vanish(seq, None, Cause::Other, sink);
                Ok(after)
            }
            Err(Full) => {
                self.unrecorded.remove(seq);
                Err(self.refused(RefusalReason::Full))
            }
        }
    }

    /// Interest and work-queue retention: nobody wants the message any more. It goes at once; its removal is recorded
    /// by the next settle and may be forgotten in a crash before that is flushed.
    pub(crate) fn acknowledged(&mut self, seq: u64, sink: &mut impl Sink) {
        if self.is_live(seq) {
            self.evict(seq, None, Cause::Done, sink);
        }
    }

    /// The stream ends: everything it occupies is dead.
    pub(crate) fn end(self, sink: &mut impl Sink) {
        for (segment, bytes) in self.space.iter() {
            sink.dead(segment, bytes);
        }
        if self.config.is_memory() && self.needed_from() <= self.last {
            sink.gone(self.needed_from()..=self.last);
        }
    }

    /// Tells the log what it does not know yet of removed messages.
    pub(crate) fn record_removals(&mut self, urgency: Urgency, sink: &mut impl Sink) -> Result<Pending, Full> {
        let time = self.last_time.unwrap_or(0);
        if (!self.unrecorded.is_empty() || !self.accounts.is_empty()) && !self.config.is_memory() {
            let after = sink.removal(&self.accounts.record(self.last, time, &self.unrecorded), urgency)?;
            self.note_pending(after);
        }
        self.unrecorded = Seqs::default();
        self.accounts.clear();
        Ok(self.latest)
    }

    /// As [`Stream::vanish`], and sees to it that the log learns of it: by the account or, where that has to wait, by
    /// the number.
    pub(crate) fn evict(&mut self, seq: u64, known: Option<Known>, cause: Cause, sink: &mut impl Sink) {
        self.vanish(seq, known, cause, sink);
        if self.owed.contains(seq) {
            self.unrecorded.insert(seq);
        }
    }

    /// Makes a living message one that does not live. `known` are its details, if they are at hand.
    pub(crate) fn vanish(&mut self, seq: u64, known: Option<Known>, cause: Cause, sink: &mut impl Sink) {
        debug_assert!(self.is_live(seq), "{seq} does not live");
        self.count_down(1);
        for seqs in [&mut self.exempt, &mut self.unmarked, &mut self.overdue] {
            seqs.remove(seq);
        }
        let known = self.head.remove(seq).or(known);
        match known {
            _ if cause == Cause::Done => {}
            Some(known) => sink.removed_one(seq, self.subjects.text(known.subject)),
            None => sink.removed(seq..=seq),
        }
        // The accounts first: the index forgets what is needed no longer.
        match known {
            Some(known) => self.account(&known, sink),
            None => drop(self.owed.insert(seq)),
        }
        if seq == self.first {
            self.first = if self.messages == 0 { self.last + 1 } else { self.deleted.next_absent(seq + 1) };
            self.first_moved();
        } else {
            self.deleted.insert(seq);
        }
    }

    /// So many messages fewer live. With a wrong count the stream would take itself for over full, and remove the
    /// others.
    fn count_down(&mut self, count: u64) {
        assert!(count <= self.messages, "{count} messages go, and {} live", self.messages);
        self.messages -= count;
    }

    /// Makes all messages of a range such that do not live.
    pub(crate) fn vanish_range(&mut self, range: RangeInclusive<u64>, sink: &mut impl Sink) {
        let (from, upto) = ((*range.start()).max(self.first), (*range.end()).min(self.last));
        if from > upto {
            return;
        }
        if from == self.first && upto == self.last {
            return self.vanish_all(sink);
        }
        // Those of which the details are known, first: the others are owed, in stretches.
        while let Some(seq) = self.head.after(from - 1).map(|known| known.seq).filter(|seq| *seq <= upto) {
            self.vanish(seq, None, Cause::Other, sink);
        }
        let mut at = from.max(self.first);
        while at <= upto {
            let start = self.deleted.next_absent(at);
            if start > upto {
                break;
            }
            let end = self.deleted.next_present(start).map_or(upto, |next| upto.min(next - 1));
            self.count_down(end - start + 1);
            for seqs in [&mut self.exempt, &mut self.unmarked, &mut self.overdue] {
                seqs.remove_range(start..=end);
            }
            self.owed.insert_range(start..=end);
            self.deleted.insert_range(start..=end);
            at = end + 1;
        }
        if self.first >= from {
            self.first = if self.messages == 0 { self.last + 1 } else { self.deleted.next_absent(self.first) };
            self.first_moved();
        }
        sink.removed(from..=upto);
    }

    /// No message lives any more, and none is owed: what is not known needs no looking up.
    fn vanish_all(&mut self, sink: &mut impl Sink) {
        let (from, removed) = (self.needed_from(), self.first..=self.last);
        if self.config.is_memory() {
            sink.gone(from..=self.last);
        }
        for (segment, bytes) in std::mem::take(&mut self.space).iter() {
            sink.dead(segment, bytes);
        }
        self.messages = 0;
        self.bytes = 0;
        // The subjects forget them too.
        self.lost = 0;
        self.damaged = Seqs::default();
        self.owed = Seqs::default();
        self.exempt = Seqs::default();
        self.unmarked = Seqs::default();
        self.overdue = Seqs::default();
        self.expired.clear();
        self.subjects = Subjects::new();
        self.crowded.clear();
        self.expiry.clear();
        self.index.clear();
        self.pieces.clear();
        self.first = self.last + 1;
        self.first_moved();
        sink.removed(removed);
    }

    /// Keeps what depends on the first message up to date.
    pub(crate) fn first_moved(&mut self) {
        self.deleted.remove_below(self.first);
        if self.messages == 0 {
            self.head.clear(self.last);
        }
        self.first_time = self.head.front().filter(|known| known.seq == self.first).map(|known| known.time);
        self.index.forget_below(self.needed_from());
    }

    /// Takes a message that does not live off all accounts.
    pub(crate) fn account(&mut self, known: &Known, sink: &mut impl Sink) {
        let size = u64::from(known.size);
        assert!(size <= self.bytes, "message {} has {size} bytes, and the stream {}", known.seq, self.bytes);
        self.bytes -= size;
        if !self.config.is_memory() {
            self.accounts.push(known.seq, known.size, self.subjects.text(known.subject));
            if self.accounts.bytes() > ACCOUNTS_BYTES {
                // If the log is full, the next settle tries again.
                let _ = self.record_removals(Urgency::RideAlong, sink);
            }
        }
        self.release(known.seq, known.record, sink);
        if self.subjects.removed(known.subject, known.seq) {
            self.crowded.remove(&known.subject);
        }
    }

    /// A message needs its place no longer.
    fn release(&mut self, seq: u64, record: u32, sink: &mut impl Sink) {
        if self.config.is_memory() {
            return sink.gone(seq..=seq);
        }
        if seq > self.placed {
            // Its run will find that it is not needed when it is placed.
            return;
        }
        for piece in self.pieces.remove(&seq).unwrap_or_default() {
            let bytes = self.space.take(piece.segment, 1, u64::from(piece.bytes));
            sink.dead(piece.segment, bytes);
        }
        if let Some(stretch) = self.index.stretch(seq) {
            let segment = stretch.entry.position.segment();
            let bytes = self.space.take(segment, 1, u64::from(record));
            sink.dead(segment, bytes);
        }
    }

    /// Settles what is owed of a subject whose messages are known one by one.
    pub(crate) fn reap(&mut self, subject: SubjectId, sink: &mut impl Sink) {
        if self.owed.is_empty() {
            return;
        }
        let all = self.subjects.older(subject).chain(self.subjects.last(subject));
        let owed: Vec<Kept> = all.filter(|kept| self.owed.contains(kept.seq)).collect();
        for kept in owed {
            self.settle_owed(&known_of(subject, kept), sink);
        }
    }

    pub(crate) fn settle_owed(&mut self, known: &Known, sink: &mut impl Sink) {
        let was_owed = self.owed.remove(known.seq);
        debug_assert!(was_owed, "{} is not owed", known.seq);
        self.account(known, sink);
    }
}

/// Accounts that are put into one record.
const ACCOUNTS_BYTES: usize = 64 * 1024;

/// Details for removal; the time is of no use there.
pub(crate) fn known_of(subject: SubjectId, kept: Kept) -> Known {
    Known { seq: kept.seq, time: 0, subject, size: kept.size, record: kept.record }
}
