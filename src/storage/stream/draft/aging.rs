//! Messages whose time is over, by the stream's greatest age or by their own, and the markers that take their place.

use super::removing::Details;
use super::*;
use crate::storage::stream::change::Cause;

/// How far the removal of messages whose time is over has got.
#[derive(Debug, Default)]
pub(super) struct Aging {
    /// Messages whose time is over, and whose subjects have to be read for the markers that they leave.
    pub(super) overdue: Seqs,
    /// The age limit has seen the messages up to here: those that live are exempt.
    pub(super) aged_upto: u64,
    /// See [`Draft::hold_aging`].
    pub(super) is_held: bool,
    /// Nothing more expires before the changes up to this number are applied.
    expired_upto: u64,
}

impl Draft {
    /// Keeps messages from expiring, or lets them again. Returns whether that is a change.
    pub(crate) fn hold_aging(&mut self, is_held: bool) -> bool {
        std::mem::replace(&mut self.aging.is_held, is_held) != is_held
    }

    /// Becomes the draft of another role. A hold outlasts that.
    pub(crate) fn replace(&mut self, next: Self) {
        *self = Self { aging: Aging { is_held: self.aging.is_held, ..next.aging }, ..next };
    }

    /// Whether the age limit has something to remove, or has to read before it knows.
    pub(crate) fn may_have_aged(&mut self, stream: &Stream, now: &Clock) -> bool {
        let decider = self.on(stream);
        let (config, oldest) = (&decider.draft.config, decider.next_live(decider.draft.aging.aged_upto + 1));
        let is_due = |details: Details<'_>| config.aged_at(now, details.time).is_some_and(|due| due <= now.tick());
        config.max_age.is_some() && oldest <= decider.draft.last && decider.details(oldest).is_none_or(is_due)
    }

    /// Whether the stream still has a message whose own time had come by `time`.
    pub(crate) fn has_expired(&self, stream: &Stream, time: Time) -> bool {
        !self.config.sealed && stream.lifetimes.expiry.next().is_some_and(|next| next <= time)
    }

    /// The first changes when messages go because of their age, the second when because of their own time.
    pub(crate) fn aging_progress(&self) -> (u64, u64) {
        (self.aging.aged_upto, self.aging.expired_upto)
    }
}

impl Decider<'_> {
    /// When there is something to settle without a publish or a commit; `None` if never. Good after a settle that was
    /// [`Settled::Done`].
    #[must_use]
    pub(crate) fn next_deadline(&self, now: &Clock) -> Option<Tick> {
        if self.draft.aging.is_held {
            return None;
        }
        let config = &self.draft.config;
        let oldest = config.max_age.and_then(|_| self.details(self.next_live(self.draft.aging.aged_upto + 1)));
        let aged = oldest.and_then(|oldest| config.aged_at(now, oldest.time));
        let expired = self.stream.lifetimes.expiry.next().filter(|_| self.may_expire()).map(|time| now.tick_of(time));
        [aged, expired, self.stream.ids_end(now), self.draft.queue.shrinks_at()].into_iter().flatten().min()
    }

    /// The stream lists a message as due until its removal is applied. So that the same ones are not passed again and
    /// again, each round waits for the commit of the one before.
    fn may_expire(&self) -> bool {
        !self.draft.config.sealed
            && self.draft.aging.overdue.is_empty()
            && self.draft.aging.expired_upto <= self.draft.queue.applied()
    }

    /// Removes committed messages whose own time has come. Returns whether to look again after the next commit.
    pub(super) fn expire(&mut self, now: &Clock, budget: &mut usize, recorder: &mut impl Recorder) -> bool {
        let (stream, time) = (self.stream, now.time_at(now.tick()));
        if self.draft.config.sealed || stream.lifetimes.expiry.next().is_none_or(|next| next > time) {
            return false;
        }
        if !self.may_expire() {
            return true;
        }
        for seq in stream.lifetimes.expiry.due(time) {
            if *budget == 0 {
                break;
            }
            if self.is_live(seq) {
                *budget -= 1;
                self.retire(now, seq, None, recorder);
            }
        }
        self.draft.aging.expired_upto = self.draft.queue.end();
        true
    }

    /// Removes messages that are too old. Returns the one whose time has to be read to go on.
    pub(super) fn age(&mut self, now: &Clock, budget: &mut usize, recorder: &mut impl Recorder) -> Option<u64> {
        self.draft.config.max_age?;
        while *budget > 0 {
            let seq = Some(self.next_live(self.draft.aging.aged_upto + 1)).filter(|seq| *seq <= self.draft.last)?;
            let Some(details) = self.details(seq) else { return Some(seq) };
            let is_exempt = match self.draft.queue.message(seq) {
                Some(queued) => queued.expires == Some(NEVER),
                None => self.stream.lifetimes.exempt.contains(seq),
            };
            if !is_exempt {
                self.draft.config.aged_at(now, details.time).filter(|due| *due <= now.tick())?;
                self.spend(budget, Some(details));
                self.retire(now, seq, Some(details), recorder);
            }
            self.draft.aging.aged_upto = seq;
        }
        None
    }

    /// Removes a message whose time is over. The last one of a subject leaves a marker, for which the subject may have to
    /// be read first.
    pub(super) fn retire(&mut self, now: &Clock, seq: u64, details: Option<Details<'_>>, recorder: &mut impl Recorder) {
        let is_unmarked = || {
            self.draft
                .queue
                .message(seq)
                .map_or_else(|| self.stream.lifetimes.unmarked.contains(seq), |queued| queued.is_unmarked)
        };
        if self.draft.config.marker.is_none() || is_unmarked() {
            return self.evict(seq, details, Cause::Other);
        }
        let Some(details) = details.or_else(|| self.details(seq)) else {
            self.draft.aging.overdue.insert(seq);
            return;
        };
        let subject = self.draft.queue.subject(details.subject).to_vec();
        let config = Arc::clone(&self.draft.config);
        if let Some(marker) = config.marker.as_deref().filter(|_| self.count_on(&subject) == 1) {
            let stamp = Stamp { seq: self.draft.last + 1, time: self.time(now.time()) };
            let (headers, expires) = (marker.headers.as_bytes(), Some(stamp.time.saturating_add(marker.lifetime)));
            let message = Inbound { subject: &subject, headers, expires, ..Inbound::default() };
            // Where there is no room for a marker there is none.
            if stamp.seq < config::SEQ_MAX && self.append(stamp, &[message], Some((seq, details)), recorder).is_ok() {
                return recorder.marked(Marked { subject, seq: stamp.seq, before: seq, time: stamp.time });
            }
        }
        self.evict(seq, Some(details), Cause::Other);
    }
}
