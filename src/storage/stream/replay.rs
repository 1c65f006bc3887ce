//! Replay: what the log holds after a snapshot, batch by batch, as changes to [apply].
//!
//! The record of an entry tells at which number its changes were decided, and they are applied there: so the stream goes
//! through the states it had. What the snapshot knows already is left out. What an observer hears of dead bytes
//! meanwhile may be old news: [`Stream::occupied`] tells how it is in the end.

use super::change::{self, Cause, Change, Stored};
use super::*;
use crate::storage::log::{Message, PlacedRun};

/// Changes that came before the messages which they follow, each after the last number at which it applies.
pub(super) type Early = VecDeque<(u64, Change<Box<[u8]>>)>;

/// Whether the sizes in a record can be relied on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sizes {
    /// They are counted as this stream counts.
    Recorded,
    /// The configuration that counted them is lost: they are taken from the messages.
    Unknown,
}

impl Stream {
    /// Whether [`Stream::replay`] needs the messages of this run, and not only its place.
    #[must_use]
    pub fn wants(&self, run: &PlacedRun) -> bool {
        run.moved_from.is_none() && run.last_seq > self.last
    }

    /// A run of messages, with the bytes of each record. They may be left out if the stream does not
    /// [want](Stream::wants) them. Messages of the run that are missing, because it is damaged, are gone; whoever reads
    /// the log reports them.
    pub(crate) fn replay<'a>(
        &mut self,
        run: &PlacedRun,
        messages: impl IntoIterator<Item = (Message<'a>, u32)>,
        observer: &mut impl Observer,
    ) {
        for (message, record) in messages {
            self.replay_message(&message, record, observer);
        }
        if run.moved_from.is_none() {
            self.take_numbers(run.last_seq);
        }
        self.apply_early(self.last, observer);
        // Released versions recorded what limits had taken from the front in a later batch, which a crash may have lost.
        if run.first_live > self.first && run.first_live <= self.last + 1 {
            self.apply(Change::Remove { first: self.first, last: run.first_live - 1, cause: Cause::Other }, observer);
        }
        // A copy whose original was lost has no earlier place to leave.
        let is_only_copy = run.first_seq > self.places.placed && run.last_seq <= self.last;
        self.placed(&PlacedRun { moved_from: run.moved_from.filter(|_| !is_only_copy), ..*run }, observer);
        self.tidy();
    }

    /// One message with the bytes of its record. It is [placed](Stream::placed) later.
    #[inline]
    pub(crate) fn replay_message(&mut self, message: &Message<'_>, record: u32, observer: &mut impl Observer) {
        if self.early.is_some() {
            self.apply_early(message.seq.saturating_sub(1), observer);
        }
        if message.seq > self.last {
            let subject = self.config.accounting.subject_of(message.subject);
            let stored = self.config.stored(&Message { subject, ..*message });
            self.apply(Change::Store(Stored { record, ..stored }), observer);
        }
    }

    /// Accounts for a message that is owed, without a record of that. One that comes later has no effect.
    pub(crate) fn settle_account(&mut self, message: &Message<'_>, observer: &mut impl Observer) {
        let subject = self.config.accounting.subject_of(message.subject);
        let Stored { seq, size, record, .. } = self.config.stored(&Message { subject, ..*message });
        self.apply_recorded(Change::Account { seq, size, record, subject, cause: Cause::Other }, observer);
    }

    /// All messages and changes of a replica's entry have been told.
    pub(crate) fn end_entry(&mut self, observer: &mut impl Observer) {
        self.apply_early(u64::MAX, observer);
        self.tidy();
    }

    /// A run of messages whose content is damaged. No number is given twice, whatever became of its message.
    pub(crate) fn replay_damaged(&mut self, run: &PlacedRun, observer: &mut impl Observer) {
        if self.wants(run) {
            self.losses.damaged.insert_range(run.first_seq.max(self.last + 1)..=run.last_seq);
        }
        self.replay(run, std::iter::empty(), observer);
    }

    /// Batches before this run are lost, and with them the messages whose numbers it skips.
    pub(crate) fn replay_gap(&mut self, run: &PlacedRun) {
        let from = run.first_live.max(self.last + 1);
        if from < run.first_seq {
            self.losses.damaged.insert_range(from..=run.first_seq - 1);
        }
    }

    /// A configuration.
    pub(crate) fn replay_update(&mut self, config: Config, observer: &mut impl Observer) {
        self.apply(Change::Configure(config.shared()), observer);
    }

    /// The record of an entry's other changes. Those of a batch come before its messages.
    ///
    /// # Errors
    /// What is wrong with the bytes; nothing has changed.
    pub(crate) fn replay_changes(
        &mut self,
        record: &[u8],
        sizes: Sizes,
        observer: &mut impl Observer,
    ) -> Result<(), Flaw> {
        let mut is_in_order = true;
        for (at, mut change) in change::decode(record)? {
            if let Change::Account { seq, cause, .. } = change
                && sizes == Sizes::Unknown
            {
                change = Change::Remove { first: seq, last: seq, cause };
            }
            if at <= self.last && self.early.is_none() {
                self.apply_recorded(change, observer);
                continue;
            }
            let early = self.early.get_or_insert_default();
            is_in_order &= early.back().is_none_or(|(before, _)| *before <= at);
            early.push_back((at, change.map(|subject| Box::from(*subject))));
        }
        // The record of a transaction is complete only with its messages, after later records of the same batch.
        if let Some(early) = self.early.as_mut().filter(|_| !is_in_order) {
            early.make_contiguous().sort_by_key(|(at, _)| *at);
        }
        self.apply_early(self.last, observer);
        Ok(())
    }

    /// The end of replay.
    pub(crate) fn replayed(&mut self, observer: &mut impl Observer) {
        self.apply_early(u64::MAX, observer);
        self.places.placed = self.last;
        self.places.restart_bits(self.last);
        self.tidy();
    }

    /// Applies the changes that were decided when the last number was at most `last`.
    fn apply_early(&mut self, last: u64, observer: &mut impl Observer) {
        while let Some(early) = &mut self.early
            && early.front().is_some_and(|(at, _)| *at <= last.max(self.last))
            && let Some((_, change)) = early.pop_front()
        {
            if early.is_empty() {
                self.early = None;
            }
            self.apply_recorded(change.map(|subject| &subject[..]), observer);
        }
    }

    /// Applies a change unless the snapshot knows it, or damage has taken what it is about.
    fn apply_recorded(&mut self, mut change: Change<&[u8]>, observer: &mut impl Observer) {
        let is_due = match &mut change {
            Change::Skip { seq, .. } => *seq > self.last,
            Change::Account { seq, subject, .. } => {
                *subject = self.config.accounting.subject_of(subject);
                self.is_needed(*seq) && self.subjects.find(subject).is_some()
            }
            Change::Remove { first, last, cause } if self.config.is_fallback => {
                // No account may follow that can be relied on, and the messages may be cleaned away.
                let known = self.head.iter().filter(|known| (*first..=*last).contains(&known.seq));
                for Known { seq, subject, size, record, .. } in known.copied().collect::<Vec<_>>() {
                    let subject = &self.subjects.text(subject).to_vec()[..];
                    self.apply(Change::Account { seq, size, record, subject, cause: *cause }, observer);
                }
                true
            }
            Change::Remove { .. }
            | Change::Store(_)
            | Change::WriteOff { .. }
            | Change::Configure(_)
            | Change::Archive(_)
            | Change::Taint { .. } => true,
        };
        if is_due {
            self.apply(change, observer);
        }
    }
}
