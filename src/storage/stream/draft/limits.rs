//! The limits on messages per subject, on messages and on bytes: which messages they remove.

use super::removing::Details;
use super::*;
use crate::storage::stream::change::Cause;

/// Messages that a publish removes at most for the stream's limits: what is more waits for the settle of the turn.
pub(super) const PUBLISH_SLICE: usize = 64;

/// How long crowded subjects may hold up readers and expiry while publishes go on, and owed messages a publish.
pub(super) const LAG_NS: i64 = 1_000_000_000;

/// How long there have been crowded subjects without a break.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Lag {
    #[default]
    None,
    Since(Tick),
    Long,
    /// Publishes still come, and may crowd subjects as fast as those are read for: nothing waits for the end of that.
    Endless,
}

/// The subjects that are above their limit, and whether anything waits for the end of that.
#[derive(Debug, Default)]
pub(super) struct Crowding {
    /// Subjects that may have too many messages, each with the number from which its oldest are to be looked for.
    pub(super) subjects: BTreeMap<Box<[u8]>, u64>,
    lag: Lag,
}

impl Crowding {
    pub(super) fn note_lag(&mut self, now: Tick) {
        self.lag = match self.lag {
            _ if self.subjects.is_empty() => Lag::None,
            Lag::None => Lag::Since(now),
            Lag::Since(since) if now >= since + LAG_NS => Lag::Long,
            lag => lag,
        };
    }

    #[inline]
    pub(super) fn note_publish(&mut self) {
        if self.lag == Lag::Long {
            self.lag = Lag::Endless;
        }
    }

    pub(super) fn is_endless(&self) -> bool {
        self.lag == Lag::Endless
    }

    /// Whether there are crowded subjects that come before other work.
    pub(super) fn is_awaited(&self) -> bool {
        !self.subjects.is_empty() && !self.is_endless()
    }
}

impl Decider<'_> {
    /// Removes the oldest messages of a subject that has too many, or notes that they must be looked for.
    #[inline]
    pub(super) fn enforce_subject(&mut self, subject: &[u8]) {
        let Some(max) = self.draft.config.max_per_subject else { return };
        self.follow_subjects();
        let Some(view) = self.subject(subject).filter(|view| view.subject.count > max) else {
            if !self.draft.crowding.subjects.is_empty() {
                self.draft.crowding.subjects.remove(subject);
            }
            return;
        };
        if !view.is_listed() {
            let (last, excess) = (view.subject.last, view.subject.count - max);
            if self.remove_front(subject, last, excess) {
                self.draft.crowding.subjects.remove(subject);
            } else if !self.draft.crowding.subjects.contains_key(subject) {
                self.draft.crowding.subjects.insert(subject.into(), 0);
            }
            return;
        }
        // Owed messages still count on their subject, and go first.
        let is_owed = |kept: &Kept| self.draft.owed.contains(kept.seq);
        let mut victims: SmallVec<[Kept; 2]> = SmallVec::new();
        if !self.draft.owed.is_empty() {
            victims.extend(view.known().filter(is_owed));
        }
        let excess = ((view.subject.count - max) as usize).saturating_sub(victims.len());
        victims.extend(view.known().filter(|kept| !is_owed(kept)).take(excess));
        for kept in victims {
            let details = Details::listed(subject, kept);
            if self.is_live(kept.seq) {
                self.evict(kept.seq, Some(details), Cause::Other);
            } else if self.draft.owed.contains(kept.seq) {
                self.account(kept.seq, details, Cause::Other);
            } else {
                // One that a read could not find gives way too, so that no other must.
                self.account_lost(kept.seq, details);
            }
        }
        if !self.draft.crowding.subjects.is_empty() {
            self.draft.crowding.subjects.remove(subject);
        }
    }

    /// Goes through the subjects that may have too many messages, up to the first one that has to be read for.
    pub(super) fn enforce_subjects(&mut self, budget: &mut usize) {
        while *budget > 0
            && let Some((subject, from)) =
                self.draft.crowding.subjects.first_key_value().map(|(subject, from)| (subject.clone(), *from))
        {
            *budget -= 1;
            self.enforce_subject(&subject);
            if !self.draft.crowding.subjects.contains_key(&subject) {
                continue;
            }
            // After a loss, the messages that are too many may not be there.
            let may_be_found =
                |view: SubjectView<'_>| self.live_in(from.max(view.subject.first)..=view.subject.last) > 0;
            if !self.draft.owed.is_empty() || self.subject(&subject).is_some_and(may_be_found) {
                return;
            }
            self.draft.crowding.subjects.remove(&subject);
        }
    }

    /// Notes every subject that has too many messages.
    pub(super) fn find_crowded(&mut self) {
        self.draft.crowding.subjects.clear();
        self.draft.fronts = None;
        let Some(max) = self.draft.config.max_per_subject else { return };
        self.follow_subjects();
        let Draft { overlay, crowding, .. } = self.draft;
        let Stream { subjects, messages, owed, losses, .. } = self.stream;
        overlay.visit_crowded(subjects, messages + owed.len() + losses.lost, max, |subject| {
            crowding.subjects.insert(subject.into(), 0);
        });
    }

    /// Removes the oldest messages while there are too many, or too many bytes of them.
    #[inline]
    pub(super) fn enforce_size(&mut self, budget: &mut usize) {
        // A subject that has too many goes first: then fewer of the oldest must.
        if !self.draft.crowding.subjects.is_empty() {
            return;
        }
        while *budget > 0 && self.draft.has_too_many() {
            let details = self.details(self.draft.first);
            self.spend(budget, details);
            self.evict(self.draft.first, details, Cause::Other);
        }
        while *budget > 0
            && self.draft.has_too_many_bytes()
            && let Some(details) = self.details(self.draft.first)
        {
            self.spend(budget, Some(details));
            self.evict(self.draft.first, Some(details), Cause::Other);
        }
    }
}

impl Draft {
    /// Whether publishes have to wait: the limits on size rest while subjects are read for, and are exceeded by an eighth.
    #[inline]
    pub(super) fn is_overrun(&self) -> bool {
        let is_far_above = |amount: u64, max: Option<u64>| max.is_some_and(|max| amount.saturating_sub(max) > max / 8);
        !self.crowding.subjects.is_empty()
            && (is_far_above(self.messages, self.config.max_messages)
                || is_far_above(self.bytes, self.config.max_bytes))
    }

    #[inline]
    pub(super) fn has_too_many(&self) -> bool {
        self.config.max_messages.is_some_and(|max| self.messages > max) && self.config.discard == Discard::Old
    }

    /// About how many messages must go for their bytes.
    pub(super) fn excess_messages(&self) -> u64 {
        let max = self.config.max_bytes.filter(|_| self.has_too_many_bytes());
        max.map_or(0, |max| (self.bytes - max) / (self.bytes / self.messages).max(1))
    }

    /// Whether the oldest message must go for its bytes. Not known while any are owed; those that may belong to lost
    /// messages do not count.
    #[inline]
    pub(super) fn has_too_many_bytes(&self) -> bool {
        let unexplained = || self.recount.as_ref().map_or(0, |recount| recount.unexplained);
        self.config.max_bytes.is_some_and(|max| self.bytes - unexplained() > max)
            && self.config.discard == Discard::Old
            && self.owed.is_empty()
            && self.messages > u64::from(self.config.keep_newest)
    }
}
