//! From when each message may be gone, and by when it must be.
//!
//! A message may be gone as soon as a request that could remove it has been sent, and must be gone once a request that
//! does remove it has been answered. Between the two, a reader may find it or not.

use std::ops::Range;

use super::Level;
use super::consumers::Consumers;
use super::history::{Filter, NEVER, Op, OpId, Proof, Request, Restart, Retention, Rollup, Time};
use super::ledger::{Ledger, Message};

/// The bounds of the end of one message.
#[derive(Clone, Copy)]
pub(super) struct Lifetime {
    /// From this time on it may be gone.
    pub(super) may_be_gone: Time,
    /// From this time on it may be gone with no later message of its subject in its place.
    pub(super) may_be_vacant: Time,
    /// By this time it is gone.
    pub(super) gone_by: Option<Proof>,
}

/// The lifetime of each message of the ledger, by its index.
pub(super) fn of(ledger: &Ledger<'_>, consumers: &Consumers<'_>) -> Vec<Lifetime> {
    let removals = ledger.history.ops().filter_map(|(id, op)| match &op.request {
        Request::Remove { filter, seqs } if !op.is_refused() => Some(Removal { id, op, filter, seqs: seqs.clone() }),
        _ => None,
    });
    let removals: Vec<Removal<'_>> = removals.collect();
    let endless = Lifetime { may_be_gone: NEVER, may_be_vacant: NEVER, gone_by: None };
    let mut causes = Causes {
        ledger,
        lifetimes: vec![endless; ledger.messages.len()],
        successors_kept_until: successors_kept_until(ledger, &removals),
    };
    causes.removals(&removals);
    causes.rollups();
    causes.subject_limit();
    causes.stream_limits(&removals);
    let stops = purging_stops(ledger);
    for (message, lifetime) in ledger.messages.iter().zip(&mut causes.lifetimes) {
        let purges = stops.iter().filter(|stop| stop.end >= message.sent).map(|stop| stop.begin);
        lifetime.may_be_removed(purges.fold(consumers.released_from(message), Time::min));
    }
    causes.lifetimes
}

/// The stops at which the standard level allows an interest stream to lose its messages.
///
/// nats-server forgets the consumers of a stream before it closes the store. A consumer that is deleted or given other
/// filters in between finds that nobody needs the messages, and purges the stream.
fn purging_stops<'a>(ledger: &Ledger<'a>) -> Vec<&'a Op> {
    let history = ledger.history;
    if ledger.level == Level::Strict || history.config.retention != Retention::Interest {
        return Vec::new();
    }
    let changes =
        history.ops().filter(|(_, op)| matches!(op.request, Request::Configure(..) | Request::DeleteConsumer(_)));
    let restarts = changes.flat_map(|(_, change)| history.restarts(change.begin, history.settled(change)));
    restarts.map(|id| history.op(id)).filter(|op| matches!(op.request, Request::Restart(Restart::Stop))).collect()
}

/// A purge or a deletion that was not refused.
struct Removal<'a> {
    id: OpId,
    op: &'a Op,
    filter: &'a Filter,
    seqs: Range<u64>,
}

/// Narrows the lifetimes by one cause of removal after the other.
struct Causes<'a> {
    ledger: &'a Ledger<'a>,
    lifetimes: Vec<Lifetime>,
    /// For each message, the time until which no later one of its subject can go before it does.
    successors_kept_until: Vec<Time>,
}

impl Lifetime {
    fn may_be_removed(&mut self, from: Time) {
        self.may_be_gone = self.may_be_gone.min(from);
        self.may_be_vacant = self.may_be_vacant.min(from);
    }

    fn may_be_replaced(&mut self, from: Time, successors_kept_until: Time) {
        self.may_be_gone = self.may_be_gone.min(from);
        self.may_be_vacant = self.may_be_vacant.min(from.max(successors_kept_until));
    }

    fn is_gone_by(&mut self, proof: Proof) {
        self.gone_by = Some(self.gone_by.map_or(proof, |known| known.min(proof)));
    }
}

impl Causes<'_> {
    fn removals(&mut self, removals: &[Removal<'_>]) {
        for Removal { id, op, filter, seqs } in removals {
            let settled = self.ledger.history.settled(op);
            for index in self.ledger.within(seqs.clone()) {
                let message = &self.ledger.messages[index];
                if filter.matches(message.publish.subject) && message.sent <= settled {
                    self.lifetimes[index].may_be_removed(op.begin);
                    if op.is_done() && message.stored_by.at < op.begin {
                        self.lifetimes[index].is_gone_by(Proof { at: op.end, op: *id });
                    }
                }
            }
        }
    }

    fn rollups(&mut self) {
        let everything: Vec<usize> = (0..self.ledger.messages.len()).collect();
        self.rollups_among(&everything, Rollup::All);
        for indexes in self.ledger.by_subject.values() {
            self.rollups_among(indexes, Rollup::Subject);
        }
    }

    /// Applies the rollups of one kind to the messages in their scope.
    fn rollups_among(&mut self, indexes: &[usize], kind: Rollup) {
        let ledger = self.ledger;
        let doubtful: Vec<_> = ledger.doubtful.iter().filter(|other| other.publish.rollup == Some(kind)).collect();
        let (mut next_sent, mut applied_by) = (NEVER, None::<Proof>);
        for &index in indexes.iter().rev() {
            let (message, lifetime) = (&ledger.messages[index], &mut self.lifetimes[index]);
            let in_scope = |subject| kind == Rollup::All || subject == message.publish.subject;
            let may_follow = doubtful.iter().filter(|one| in_scope(one.publish.subject) && one.settled >= message.sent);
            let from = may_follow.map(|other| other.sent).fold(next_sent, Time::min);
            match kind {
                Rollup::All => lifetime.may_be_removed(from),
                Rollup::Subject => lifetime.may_be_replaced(from, self.successors_kept_until[index]),
            }
            if let Some(proof) = applied_by {
                lifetime.is_gone_by(proof);
            }
            if message.publish.rollup == Some(kind) {
                next_sent = message.stored_from;
                applied_by = Some(applied_by.map_or(message.applied_by, |later| later.min(message.applied_by)));
            }
        }
    }

    /// `max_msgs_per_subject`: a message goes when so many later ones of its subject are stored.
    fn subject_limit(&mut self) {
        let ledger = self.ledger;
        let Some(limit) = ledger.history.config.max_msgs_per_subject else { return };
        for (subject, indexes) in &ledger.by_subject {
            let doubtful: Vec<_> = ledger.doubtful.iter().filter(|other| other.publish.subject == *subject).collect();
            for (place, &index) in indexes.iter().enumerate() {
                let (message, kept_until) = (&ledger.messages[index], self.successors_kept_until[index]);
                let successors = indexes[place + 1..].iter().take(limit).map(|later| &ledger.messages[*later]);
                let may_follow = doubtful.iter().filter(|other| other.settled >= message.sent).map(|other| other.sent);
                let mut times: Vec<Time> = successors.map(|later| later.stored_from).chain(may_follow).collect();
                times.sort_unstable();
                self.lifetimes[index].may_be_replaced(times.get(limit - 1).copied().unwrap_or(NEVER), kept_until);
                let pushed_out = indexes.get(place + limit).map(|later| ledger.messages[*later].applied_by);
                if let Some(proof) = pushed_out.filter(|proof| proof.at < kept_until) {
                    self.lifetimes[index].is_gone_by(proof);
                }
            }
        }
    }

    /// `max_msgs`: a message goes when so many later ones are in the stream while that limit applies.
    fn stream_limits(&mut self, removals: &[Removal<'_>]) {
        let (ledger, history) = (self.ledger, self.ledger.history);
        let limits = history.ops().filter_map(|(id, op)| match op.request {
            Request::Limit(count) if !op.is_refused() => Some((id, op, count)),
            _ => None,
        });
        let limits: Vec<_> = limits.collect();
        let gapless_until = gapless_until(ledger, removals);
        for &(id, op, count) in &limits {
            let superseded = history.superseded(op, limits.iter().map(|(id, ..)| *id));
            let rivals = limits.iter().filter(|(other, rival, _)| *other != id && history.settled(rival) > op.begin);
            let applies_until = rivals.map(|(_, rival, _)| rival.begin).fold(gapless_until, Time::min);
            for (index, Message { seq, .. }) in ledger.messages.iter().enumerate() {
                let overflow = seq.saturating_add(count);
                let from = ledger.reached_from(overflow).max(op.begin);
                if from > superseded {
                    break;
                }
                self.lifetimes[index].may_be_removed(from);
                let Some(later) = ledger.find(overflow) else { continue };
                let proof = ledger.messages[later].applied_by.max(Proof { at: op.end, op: id });
                if proof.at < applies_until.min(self.successors_kept_until[index]) {
                    self.lifetimes[index].is_gone_by(proof);
                }
            }
        }
    }
}

/// Only deletions and acknowledgements take a message and leave an earlier one of the same subject.
fn successors_kept_until(ledger: &Ledger<'_>, removals: &[Removal<'_>]) -> Vec<Time> {
    let mut deletions: Vec<(u64, Time)> = removals.iter().map(|one| (one.seqs.start, one.op.begin)).collect();
    deletions.sort_unstable();
    let mut until = if ledger.history.config.retention == Retention::Limits { NEVER } else { 0 };
    let mut times = vec![NEVER; ledger.messages.len()];
    for (message, time) in ledger.messages.iter().zip(&mut times).rev() {
        while let Some((_, begin)) = deletions.pop_if(|(seq, _)| *seq > message.seq) {
            until = until.min(begin);
        }
        *time = until;
    }
    times
}

/// The time until which nothing removes the messages of one subject from between those of others.
fn gapless_until(ledger: &Ledger<'_>, removals: &[Removal<'_>]) -> Time {
    if ledger.history.config.max_msgs_per_subject.is_some() {
        return 0;
    }
    let is_rollup = |op: &&Op| matches!(op.request, Request::Publish(publish) if publish.rollup.is_some());
    let rollups = ledger.history.ops().map(|(_, op)| op).filter(is_rollup);
    let purges = removals.iter().filter(|removal| *removal.filter != Filter::All).map(|removal| removal.op);
    rollups.chain(purges).map(|op| op.begin).min().unwrap_or(NEVER)
}
