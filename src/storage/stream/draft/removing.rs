//! Removing messages, whatever the reason: with their accounts where the details are known, else as owed.

use super::queue::Subject;
use super::*;
use crate::storage::stream::change::Cause;

/// What accounting for a message needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Details<'a> {
    pub(super) time: Time,
    pub(super) subject: Subject<'a>,
    pub(super) size: u32,
    pub(super) record: u32,
}

impl<'a> Details<'a> {
    /// Of a message that its subject lists; the time is not known there.
    pub(super) fn listed(subject: &'a [u8], kept: Kept) -> Self {
        Self { time: 0, subject: Subject::Given(subject), size: kept.size, record: kept.record }
    }

    pub(super) fn of(stream: &'a Stream, known: &Known) -> Self {
        let Known { time, subject, size, record, .. } = *known;
        Self { time, subject: Subject::Given(stream.subjects.text(subject)), size, record }
    }
}

impl<'a> Decider<'a> {
    /// Deletes one message. Returns what the answer waits for.
    ///
    /// # Errors
    /// There is no such message.
    pub(crate) fn remove(&mut self, seq: u64, recorder: &mut impl Recorder) -> Result<Pending, Refused> {
        if !self.is_live(seq) {
            return Err(self.draft.refused(RefusalReason::NotFound));
        }
        self.evict(seq, None, Cause::Other);
        Ok(self.record_request(recorder))
    }

    /// Interest and work-queue retention: no consumer needs these messages any more.
    pub(crate) fn consumed(&mut self, seqs: impl IntoIterator<Item = u64>, recorder: &mut impl Recorder) {
        let before = self.draft.messages;
        for seq in seqs {
            if self.is_live(seq) {
                self.evict(seq, None, Cause::Consumed);
            }
        }
        if self.draft.messages < before {
            self.record_lazily(recorder);
            self.draft.awaited.consumed = self.draft.awaited.latest;
        }
    }

    /// Removes the messages that a later state of the stream lacks. Archived ones are left to the [`Whole`] of that state, so that
    /// nothing waits for the archive.
    pub(crate) fn remove_gone(&mut self, gone: &Gone, recorder: &mut impl Recorder) {
        let (archived, last) = (self.stream.archived_upto(), self.draft.last);
        if archived > 0 {
            self.lose(1..=archived, false, recorder);
        }
        for range in gone.ranges().take_while(|range| *range.start() <= last) {
            let range = self.draft.first.max(archived + 1).max(*range.start())..=last.min(*range.end());
            if self.live_in(range.clone()) > 0 {
                self.evict_range(range, Cause::Other);
            }
        }
        self.record_request(recorder);
    }

    /// Does without the accounts of the owed messages of a range, which no replica has supplied. If it `removes`, the
    /// living ones go too. Returns whether there was any such message.
    pub(crate) fn lose(&mut self, seqs: RangeInclusive<u64>, removes: bool, recorder: &mut impl Recorder) -> bool {
        let lost = if removes && self.live_in(seqs.clone()) > 0 {
            vec![seqs]
        } else {
            self.draft.owed.ranges_in(seqs).collect()
        };
        if lost.is_empty() {
            return false;
        }
        lost.into_iter().for_each(|range| self.evict_range(range, Cause::Lost));
        self.draft.missed_upto = self.draft.queue.end();
        self.record_request(recorder);
        true
    }

    /// The details of a living message, if they are known without its subject or a read.
    #[inline]
    pub(super) fn details(&self, seq: u64) -> Option<Details<'a>> {
        if seq <= self.stream.last {
            return self.stream.head.get(seq).map(|known| Details::of(self.stream, known));
        }
        let change::Stored { time, subject, size, record, .. } = *self.draft.queue.message(seq)?;
        Some(Details { time, subject: Subject::Queued(subject), size, record })
    }

    /// Removes a living message. `details` are given if they are at hand.
    #[inline]
    pub(super) fn evict(&mut self, seq: u64, details: Option<Details<'_>>, cause: Cause) {
        debug_assert!(self.is_live(seq), "{seq} does not live");
        match details.or_else(|| self.details(seq)) {
            Some(details) => self.account(seq, details, cause),
            None if self.draft.messages == 1 => return self.clear(cause),
            None => {
                self.draft.owed.insert(seq);
                self.draft.queue.push(&Change::Remove { first: seq, last: seq, cause });
            }
        }
        self.draft.messages -= 1;
        self.draft.aging.overdue.remove(seq);
        if seq == self.draft.first {
            self.move_first(seq + 1);
        } else {
            self.draft.doomed.insert(seq);
        }
    }

    /// Takes a message off the bytes and its subject.
    #[inline]
    pub(super) fn account(&mut self, seq: u64, details: Details<'_>, cause: Cause) {
        let Details { subject, size, record, .. } = details;
        self.draft.bytes = self.draft.bytes.saturating_sub(size.into());
        if let Some(recount) = &mut self.draft.recount {
            recount.explain(seq, size);
        }
        self.draft.owed.remove(seq);
        self.draft.queue.push(&Change::Account { seq, size, record, subject, cause });
    }

    /// Takes a lost message off its subject. Its bytes are left to the recount.
    pub(super) fn account_lost(&mut self, seq: u64, details: Details<'_>) {
        let Details { subject, size, record, .. } = details;
        self.draft.queue.push(&Change::Account { seq, size, record, subject, cause: Cause::Damage });
    }

    /// Removes all messages. Nothing has to be known of them for that.
    pub(super) fn clear(&mut self, cause: Cause) {
        let draft = &mut *self.draft;
        if draft.messages == 0 {
            return;
        }
        draft.queue.push(&Change::Remove { first: draft.first, last: draft.last, cause });
        draft.overlay.clear(&draft.queue);
        (draft.first, draft.messages, draft.bytes) = (draft.last + 1, 0, 0);
        (draft.owed, draft.aging.overdue, draft.recount) = Default::default();
        draft.crowding.subjects.clear();
    }

    /// Removes the messages of a range: those whose details are known one by one, the others together. Those
    /// that damage has taken are lost and not owed.
    pub(super) fn evict_range(&mut self, range: RangeInclusive<u64>, cause: Cause) {
        let (first, last) = (*range.start(), *range.end());
        if !cause.is_damage() && self.live_in(range.clone()) == self.draft.messages {
            return self.clear(cause);
        }
        let known = [first..=last.min(self.stream.head.upto()), first.max(self.stream.last + 1)..=last];
        for known in known {
            let mut seq = self.next_live(*known.start());
            while seq <= self.draft.last.min(*known.end()) {
                self.evict(seq, None, cause);
                seq = self.next_live(seq + 1);
            }
        }
        if cause.is_damage() && self.live_in(range.clone()) + self.draft.owed.count(range.clone()) > 0 {
            self.recount_for(&range);
        }
        let (mut start, is_front) = (self.next_live(first), first <= self.draft.first);
        let draft_last = self.draft.last;
        while start <= last.min(draft_last) {
            let dead = [&self.stream.deleted, &self.draft.doomed].map(|dead| dead.next_present(start));
            let end = dead.into_iter().flatten().fold(last.min(draft_last), |end, dead| end.min(dead - 1));
            self.draft.messages -= end - start + 1;
            self.draft.owed.insert_range(start..=end);
            if !is_front {
                self.draft.doomed.insert_range(start..=end);
            }
            start = self.next_live(end + 1);
        }
        if is_front {
            self.move_first(start);
        }
        self.draft.aging.overdue.remove_range(range.clone());
        if cause.is_damage() {
            self.draft.owed.remove_range(range);
        }
        self.draft.queue.push(&Change::Remove { first, last, cause });
    }

    /// No message below `from` will live.
    #[inline]
    fn move_first(&mut self, from: u64) {
        self.draft.first = if self.draft.messages == 0 { self.draft.last + 1 } else { self.next_live(from) };
    }
}
