//! Applying a committed change: the only code that changes which messages a stream has.
//!
//! It has neither clock nor chance, decides nothing, and is the same at run time and in recovery. So streams that get
//! the same changes stay the same.

use super::change::{Cause, Change, Stored};
use super::*;

impl Stream {
    /// # Panics
    /// If the change was not decided for this state.
    #[inline(always)]
    pub(super) fn apply(&mut self, change: Change<&[u8]>, observer: &mut impl Observer) {
        match change {
            Change::Store(message) => self.store(&message),
            Change::Skip { seq, time, id } => {
                assert!(seq > self.last, "{seq} is skipped after {}", self.last);
                self.take_numbers(seq);
                self.note_last(seq, time, id);
            }
            Change::Remove { first, last, cause } => self.remove(first..=last, cause, observer),
            Change::Account { seq, size, record, subject, cause } => {
                let subject = self.subjects.find(subject).expect("a message that is accounted for has its subject");
                self.remove_known(Known { seq, time: 0, subject, size, record }, cause, observer);
            }
            Change::WriteOff { bytes } => (self.bytes, self.losses.counts_lost_bytes) = (self.bytes - bytes, false),
            Change::Archive(archived) => self.apply_archived(&archived, observer),
            Change::Taint { seq } => self.places.tier.iter_mut().for_each(|tier| tier.taint(seq)),
            Change::Configure(config) => {
                self.config = config;
                if !self.config.lists_subjects(self.grain) {
                    self.subjects.forget_older();
                }
            }
        }
    }

    /// These ids are about to be looked up or stored.
    #[inline]
    pub(crate) fn prefetch_ids(&self, ids: impl Iterator<Item = u128>) {
        if let Some(dedup) = &self.dedup {
            dedup.prefetch(ids);
        }
    }

    /// Lets go of what only removed messages have needed. Comes after the changes of a commit.
    pub(super) fn tidy(&mut self) {
        self.lifetimes.expiry.prune(|seq| seq >= self.first && !self.deleted.contains(seq));
        let needed_from = self.needed_from();
        self.places.tier.iter_mut().for_each(|tier| tier.forget_below(needed_from));
        self.places.index.forget_below(needed_from.max(self.archived_upto() + 1));
        self.head.shrink();
    }

    fn store(&mut self, message: &Stored<&[u8]>) {
        let Stored { seq, time, subject: text, size, record, expires, id, is_unmarked } = *message;
        assert!(seq > self.last, "message {seq} is stored after {}", self.last);
        assert!(seq < config::SEQ_MAX, "out of numbers");
        self.take_numbers(seq - 1);
        let covers_all = self.head.upto() == self.last;
        let subject = self.subjects.push(text, Kept { seq, size, record }, self.config.lists_subjects(self.grain));
        if self.places.index.is_masked() {
            self.places.push_bit(Subjects::mask_bit(text));
        } else if self.subjects.len() > 1 && !self.config.is_memory() {
            self.places.index.start_masks();
            self.places.restart_bits(seq);
        }
        self.last = seq;
        if self.messages == 0 {
            self.first = seq;
            self.first_time = Some(time);
            self.deleted.remove_below(seq);
        }
        self.messages += 1;
        self.bytes += u64::from(size);
        if covers_all && self.head.len() < self.head_max() {
            self.head.push(Known { seq, time, subject, size, record });
        }
        if is_unmarked {
            self.lifetimes.unmarked.insert(seq);
        }
        match expires {
            None => {}
            Some(NEVER) => drop(self.lifetimes.exempt.insert(seq)),
            Some(expires) => {
                self.lifetimes.expiry.insert(seq, expires);
                self.lifetimes.expiry.sweep(self.messages, |seq| seq >= self.first && !self.deleted.contains(seq));
            }
        }
        self.note_last(seq, time, id);
    }

    #[inline(always)]
    fn note_last(&mut self, seq: u64, time: Time, id: Option<u128>) {
        self.last_time = self.last_time.max(Some(time));
        self.last_id = id;
        let Some(id) = id.filter(|_| self.config.duplicate_window > 0) else { return };
        let dedup = self.dedup.get_or_insert_with(|| Box::new(Dedup::new()));
        dedup.insert(id, seq, time, self.config.duplicate_window);
    }

    /// Gives numbers to no message.
    #[inline]
    pub(super) fn take_numbers(&mut self, upto: u64) {
        if upto <= self.last {
            return;
        }
        let covers_all = self.head.upto() == self.last;
        if self.messages == 0 {
            self.first = upto + 1;
        } else {
            self.deleted.insert_range(self.last + 1..=upto);
        }
        if self.places.index.is_masked() && upto == self.last + 1 {
            self.places.push_bit(0);
        } else {
            // Whatever the bits were for cannot be excluded from its block.
            self.places.restart_bits(upto);
        }
        self.last = upto;
        if covers_all {
            self.head.extend(upto);
        }
    }

    fn remove_known(&mut self, known: Known, cause: Cause, observer: &mut impl Observer) {
        let seq = known.seq;
        if !self.is_live(seq) {
            if !self.owed.remove(seq) {
                assert!(cause == Cause::Damage, "message {seq} is accounted for twice");
                // The bytes of lost messages are written off together.
                self.account(&Known { size: 0, ..known }, observer);
                self.losses.lost = self.losses.lost.saturating_sub(1);
                return;
            }
            return self.account(&known, observer);
        }
        self.count_down(1);
        self.lifetimes.exempt.remove(seq);
        self.lifetimes.unmarked.remove(seq);
        // The head knows the size in the log, too.
        let known = self.head.remove(seq).unwrap_or(known);
        if cause.is_damage() {
            self.losses.damaged.insert(seq);
        }
        if cause != Cause::Consumed {
            observer.removed_one(seq, self.subjects.text(known.subject));
        }
        self.account(&known, observer);
        if seq == self.first {
            self.move_first(seq + 1);
        } else {
            self.deleted.insert(seq);
        }
    }

    fn remove(&mut self, range: RangeInclusive<u64>, cause: Cause, observer: &mut impl Observer) {
        let (from, upto) = ((*range.start()).max(self.first), (*range.end()).min(self.last));
        if cause == Cause::Lost {
            self.vacate(range.clone(), observer);
        }
        if cause.is_damage() {
            let lost = self.needed_in(range.clone());
            self.losses.lost += lost;
            self.losses.counts_lost_bytes |= lost > 0;
            self.owed.remove_range(range);
        } else if from == self.first && upto == self.last && from <= upto {
            return self.remove_all(cause, observer);
        }
        if from > upto {
            return;
        }
        let mut start = self.deleted.next_absent(from);
        while start <= upto {
            let end = self.deleted.next_present(start).map_or(upto, |next| upto.min(next - 1));
            self.count_down(end - start + 1);
            self.lifetimes.exempt.remove_range(start..=end);
            self.lifetimes.unmarked.remove_range(start..=end);
            let unaccounted = if cause.is_damage() { &mut self.losses.damaged } else { &mut self.owed };
            unaccounted.insert_range(start..=end);
            if from > self.first {
                self.deleted.insert_range(start..=end);
            }
            start = self.deleted.next_absent(end + 1);
        }
        self.head.remove_range(from..=upto);
        if from == self.first {
            self.move_first(upto + 1);
        }
        if cause != Cause::Consumed {
            observer.removed(from..=upto);
        }
    }

    /// No message lives any more, and none is owed: what is not known needs no looking up.
    fn remove_all(&mut self, cause: Cause, observer: &mut impl Observer) {
        let removed = self.first..=self.last;
        for (segment, bytes) in std::mem::take(&mut self.places.space).iter() {
            observer.dead(segment, bytes);
        }
        if self.config.is_memory() {
            observer.gone(self.needed_from()..=self.last);
        }
        (self.messages, self.bytes, self.owed, self.losses, self.lifetimes) = Default::default();
        self.subjects.clear();
        self.places.index.clear();
        self.places.pieces.clear();
        self.places.tier.iter_mut().for_each(|tier| tier.forget_below(u64::MAX));
        self.move_first(self.last + 1);
        if cause != Cause::Consumed {
            observer.removed(removed);
        }
    }

    /// With a wrong count the stream would take itself for over full, and remove the other messages.
    fn count_down(&mut self, count: u64) {
        assert!(count <= self.messages, "{count} messages go, and {} live", self.messages);
        self.messages -= count;
    }

    /// No message below `from` lives any more.
    fn move_first(&mut self, from: u64) {
        self.first = if self.messages == 0 { self.last + 1 } else { self.deleted.next_absent(from) };
        self.deleted.remove_below(self.first);
        if self.messages == 0 {
            self.head.clear(self.last);
        }
        self.first_time = self.head.front().filter(|known| known.seq == self.first).map(|known| known.time);
    }

    /// Takes a message that does not live off all accounts.
    fn account(&mut self, known: &Known, observer: &mut impl Observer) {
        let size = u64::from(known.size);
        debug_assert!(size <= self.bytes, "message {} has {size} of {} bytes", known.seq, self.bytes);
        self.bytes = self.bytes.saturating_sub(size);
        if self.config.is_memory() {
            observer.gone(known.seq..=known.seq);
        } else if let Some(tier) = self.places.tier.as_mut().filter(|tier| known.seq <= tier.upto()) {
            tier.release(known.seq, known.size);
        } else {
            self.places.release(known.seq, known.record, observer);
        }
        self.subjects.removed(known.subject, known.seq);
    }
}
