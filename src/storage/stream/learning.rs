//! What a stream learns from a read: details of its oldest messages, and where its subjects begin and end.
//!
//! This is knowledge and not state: copies of a stream may have more or less of it, and have the same messages.

use super::*;
use crate::base::clock::Tick;
use crate::storage::log::Detail;

/// What a read of a block has brought.
pub(super) struct Reading {
    pub(super) block: Block,
    /// The messages that the stream needs, ascending.
    pub(super) found: Vec<Known>,
    /// Ranges with needed messages that were not found, ascending.
    pub(super) missing: Vec<RangeInclusive<u64>>,
}

impl Stream {
    /// A living message that was stored without a time of its own is to expire. That may be known already.
    pub(crate) fn learn_deadline(&mut self, seq: u64, deadline: Time) {
        self.lifetimes.expiry.insert_earlier(seq, deadline);
    }

    /// Holds the details of a block, which are ascending, against what the stream needs of it.
    pub(super) fn reading<'a>(&self, block: Block, details: impl IntoIterator<Item = Detail<'a>>) -> Reading {
        let mut reading = Reading { block, found: Vec::new(), missing: Vec::new() };
        let mut miss = |range: RangeInclusive<u64>| {
            if !range.is_empty() && self.needed_in(range.clone()) > 0 {
                reading.missing.push(range);
            }
        };
        let mut at = block.from;
        for detail in details {
            let Detail { seq, time, sizes, .. } = detail;
            if seq < at || seq > block.upto || !self.is_needed(seq) {
                continue;
            }
            let Some(subject) = self.subjects.find(detail.subject) else { continue };
            miss(at..=seq - 1);
            at = seq + 1;
            let size = self.config.accounting.size(&Parts {
                seq,
                subject: detail.subject.len(),
                reply: sizes.reply as usize,
                headers: sizes.headers as usize,
                payload: sizes.payload as usize,
            });
            reading.found.push(Known { seq, time, subject, size, record: sizes.record });
        }
        miss(at..=block.upto);
        crate::base::work::count(reading.found.len() as u64);
        reading
    }

    /// Lets the known oldest messages grow to at most `head_max`, if nothing lives between them and the block.
    pub(super) fn learn_oldest(&mut self, reading: &Reading, head_max: usize) {
        let Block { from, upto, .. } = reading.block;
        let known_upto = self.head.upto().max(self.first - 1);
        if known_upto >= upto || self.live_in(known_upto + 1..=from - 1) > 0 {
            return;
        }
        // It ends before the first living message that is missing.
        let missing = reading.missing.iter().filter_map(|range| {
            let seq = self.deleted.next_absent((known_upto + 1).max(*range.start()));
            range.contains(&seq).then_some(seq - 1)
        });
        let upto = missing.min().unwrap_or(upto);
        for known in reading.found.iter().filter(|known| known.seq > known_upto && known.seq <= upto) {
            if !self.is_live(known.seq) {
                continue;
            }
            if self.head.len() >= head_max {
                return;
            }
            if known.seq == self.first {
                self.first_time = Some(known.time);
            }
            self.head.push(*known);
        }
        self.head.extend(upto);
    }

    /// The block was read for the last message of a subject.
    pub(super) fn learn_last(&mut self, reading: &Reading, id: SubjectId) {
        match reading.found.iter().rfind(|known| known.subject == id && self.is_live(known.seq)) {
            Some(last) => self.subjects.set_last(id, last.seq, last.size),
            None => self.subjects.lower_last(id, reading.block.from),
        }
    }

    /// The block was read for the oldest messages of a subject.
    pub(super) fn learn_first(&mut self, reading: &Reading, subject: &[u8]) {
        let Some(id) = self.subjects.find(subject) else { return };
        if self.needed_in(self.subjects.get(id).first..=reading.block.from - 1) == 0 {
            let first = reading.found.iter().find(|known| known.subject == id);
            self.subjects.raise_first(id, first.map_or(reading.block.upto + 1, |known| known.seq));
        }
    }

    /// A subject whose last message has to be read for. After a loss there may be none to find.
    pub(super) fn first_vague(&mut self) -> Option<SubjectId> {
        while let Some(id) = self.subjects.first_vague() {
            let subject = self.subjects.get(id);
            if !self.owed.is_empty() || self.live_in(subject.first..=subject.last) > 0 {
                return Some(id);
            }
            self.subjects.set_last(id, 0, 0);
        }
        None
    }

    /// Gives back the memory of ids that have left the window. Decisions ignore those anyway.
    pub(crate) fn forget_ids(&mut self, now: &Clock) {
        if let Some(dedup) = &mut self.dedup {
            dedup.expire(now, self.config.duplicate_window);
        }
    }

    /// The same during replay, which may go through many windows. It goes by the messages too, since a later record may
    /// lengthen the window.
    pub(crate) fn forget_replayed_ids(&mut self, now: Time) {
        if let Some((dedup, last)) = self.dedup.as_mut().zip(self.last_time) {
            dedup.forget_upto(now.min(last).saturating_sub(self.config.duplicate_window));
        }
    }

    /// When the last id leaves the window.
    pub(crate) fn ids_end(&self, now: &Clock) -> Option<Tick> {
        self.dedup.as_ref()?.end(now, self.config.duplicate_window)
    }
}
