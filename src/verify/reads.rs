//! Whether reads and conditional publishes fit the lifetimes of messages.
//!
//! Together with the order of writes, which the ledger checks, this is linearizability of each key: a get returns a
//! revision no older than any that was acknowledged or read before it began, and a compare-and-set follows exactly the
//! revision that it names.

use std::collections::BTreeMap;
use std::ops::Range;

use super::Level;
use super::history::{Answer, Filter, Op, OpId, Proof, Publish, Query, Request, Subject, Time};
use super::ledger::{Ledger, Message};
use super::lifetimes::Lifetime;
use super::violation::{Findings, Promise};

pub(super) fn check(ledger: &Ledger<'_>, lifetimes: &[Lifetime], findings: &mut Findings<'_>) {
    let mut reads = Reads { ledger, lifetimes, findings, missed: vec![None; lifetimes.len()] };
    for (id, op) in ledger.history.ops() {
        match (&op.request, &op.answer) {
            (Request::Read(query), Some(answer)) => reads.check_read(id, op, query, answer),
            (Request::Publish(Publish { subject, expected: Some(expected), .. }), Some(Answer::Conflict)) => {
                reads.check_conflict(id, op, *subject, *expected);
            }
            _ => {}
        }
    }
    ledger.history.ops().for_each(|(id, op)| reads.check_not_gone(id, op));
    ledger.messages.iter().for_each(|message| reads.check_condition(message));
}

struct Reads<'a, 'f> {
    ledger: &'a Ledger<'a>,
    lifetimes: &'a [Lifetime],
    findings: &'a mut Findings<'f>,
    /// For each message, the first read that found it gone.
    missed: Vec<Option<Proof>>,
}

impl<'a> Reads<'a, '_> {
    fn check_read(&mut self, id: OpId, op: &Op, query: &Query, answer: &Answer) {
        let last_stored = self.ledger.last_before(op.begin);
        // Every message below this number was stored when the read began.
        let stored = last_stored.map_or(0, |message| message.seq.saturating_add(1));
        let found = op.seen().iter().map(|seen| seen.seq.saturating_add(1)).max();
        match (query, answer) {
            (Query::At(seq), Answer::Messages(_)) => {
                let seqs = *seq..seq.saturating_add(1);
                self.check_selection(id, op, &Filter::All, &seqs);
                self.check_range(id, op, &Filter::All, seqs.start..seqs.end.min(stored));
            }
            (Query::Next(filter, from), Answer::Messages(seen)) => {
                self.check_selection(id, op, filter, &(*from..u64::MAX));
                if seen.is_sorted_by(|one, next| one.seq < next.seq) {
                    self.check_range(id, op, filter, *from..found.unwrap_or(stored));
                } else {
                    self.findings.report(Promise::Order, &[id], format_args!("{id} brings messages out of order"));
                }
            }
            (Query::Last(filter), Answer::Messages(_)) => {
                self.check_selection(id, op, filter, &(0..u64::MAX));
                // The moment of the read is not before the newest message that it has found.
                let below = stored.max(found.unwrap_or(0));
                self.check_latest(id, op, filter, below, Promise::Latest, |lifetime| lifetime.may_be_vacant);
            }
            (Query::List(filter), Answer::Messages(_)) => {
                self.check_selection(id, op, filter, &(0..u64::MAX));
                self.check_list(id, op, filter, stored);
            }
            (Query::Info, Answer::Info { last_seq, subjects }) => {
                if let Some(message) = last_stored.filter(|message| message.seq > *last_seq) {
                    let summary = format_args!("the stream ends at seq {last_seq}, after it had seq {}", message.seq);
                    self.findings.report(Promise::Kept, &[message.id, message.stored_by.op, id], summary);
                }
                for subject in self.ledger.by_subject.keys().filter(|subject| !subjects.contains(subject)) {
                    if let Some(message) = self.survivor(*subject, 0..stored, op.end, |one| one.may_be_vacant) {
                        let summary = format_args!("{id} lacks subject {subject}, which has seq {}", message.seq);
                        self.findings.report(Promise::Listed, &[message.id, message.stored_by.op, id], summary);
                    }
                }
            }
            _ => {}
        }
    }

    /// The read has brought only messages of these subjects and numbers.
    fn check_selection(&mut self, id: OpId, op: &Op, filter: &Filter, seqs: &Range<u64>) {
        for (_, message) in self.found(op) {
            if !filter.matches(message.publish.subject) || !seqs.contains(&message.seq) {
                let summary = format_args!("{id} has not asked for seq {}", message.seq);
                self.findings.report(Promise::Selection, &[message.id, id], summary);
            }
        }
    }

    /// The read has brought all messages of these subjects and numbers, except those that may be gone.
    fn check_range(&mut self, id: OpId, op: &Op, filter: &Filter, seqs: Range<u64>) {
        for index in self.ledger.within(seqs) {
            let message = &self.ledger.messages[index];
            let is_found = || op.seen().binary_search_by_key(&message.seq, |seen| seen.seq).is_ok();
            if !filter.matches(message.publish.subject) || is_found() {
                continue;
            }
            if self.lifetimes[index].may_be_gone <= op.end {
                let proof = Proof { at: op.end, op: id };
                self.missed[index] = Some(self.missed[index].map_or(proof, |known| known.min(proof)));
                continue;
            }
            let is_torn = message.publish.batch.is_some() && self.ledger.history.op(message.id).answer.is_none();
            let promise = if is_torn { Promise::Batch } else { Promise::Kept };
            let summary = format_args!("{id} lacks seq {}, which nothing can have removed", message.seq);
            self.findings.report(promise, &[message.id, message.stored_by.op, id], summary);
        }
    }

    /// For each subject, the read has brought the last message below this number, or a later one.
    fn check_latest(
        &mut self,
        id: OpId,
        op: &Op,
        filter: &Filter,
        below: u64,
        promise: Promise,
        may_lack: fn(&Lifetime) -> Time,
    ) {
        let mut newest = BTreeMap::new();
        for (_, message) in self.found(op) {
            let seq = newest.entry(message.publish.subject).or_insert(0);
            *seq = message.seq.max(*seq);
        }
        for subject in self.ledger.by_subject.keys().filter(|subject| filter.matches(**subject)) {
            let after = newest.get(subject).map_or(0, |seq| seq.saturating_add(1));
            if let Some(message) = self.survivor(*subject, after..below, op.end, may_lack) {
                let summary = format_args!("{id} has neither seq {} of subject {subject} nor a later one", message.seq);
                self.findings.report(promise, &[message.id, message.stored_by.op, id], summary);
            }
        }
    }

    /// A list has the last message below this number of each subject, as far as the level demands that.
    fn check_list(&mut self, id: OpId, op: &Op, filter: &Filter, stored: u64) {
        let written = self.ledger.written_during(op);
        if self.ledger.level == Level::Strict || written.is_empty() {
            return self.check_latest(id, op, filter, stored, Promise::Listed, |lifetime| lifetime.may_be_vacant);
        }
        // Beside writers nats-server may skip a key that is overwritten, and may end the list early.
        let Some(last) = op.seen().last() else {
            return self.check_latest(id, op, filter, stored, Promise::Listed, |lifetime| lifetime.may_be_gone);
        };
        let is_due = |subject: &Subject| {
            let is_cut_off = !self.ledger.of_subject(*subject, last.seq..stored).is_empty();
            filter.matches(*subject) && !written.contains(subject) && !is_cut_off
        };
        let due = Filter::Only(self.ledger.by_subject.keys().copied().filter(is_due).collect());
        self.check_latest(id, op, &due, stored, Promise::Listed, |lifetime| lifetime.may_be_gone);
    }

    /// Nothing that a read or a fetch has brought was gone when it began.
    fn check_not_gone(&mut self, id: OpId, op: &Op) {
        let ledger = self.ledger;
        let is_lasting = |proof: &Proof| {
            ledger.level == Level::Strict || !ledger.history.has_kill(ledger.history.op(proof.op).begin, op.end)
        };
        for (index, message) in self.found(op) {
            let gone = [self.lifetimes[index].gone_by, self.missed[index]];
            if let Some(proof) = gone.into_iter().flatten().find(|proof| proof.at < op.begin && is_lasting(proof)) {
                let summary = format_args!("{id} brings seq {}, which was gone after {}", message.seq, proof.op);
                self.findings.report(Promise::Removed, &[message.id, proof.op, id], summary);
            }
        }
    }

    /// A stored message follows the one that it expected.
    fn check_condition(&mut self, message: &Message) {
        let Message { id, seq, publish: Publish { subject, expected: Some(expected), .. }, .. } = *message else {
            return;
        };
        let between = expected.saturating_add(1)..seq;
        if let Some(other) = self.survivor(subject, between, message.stored_by.at, |one| one.may_be_vacant) {
            let summary = format_args!("{id} expected seq {expected}, and was stored after seq {}", other.seq);
            return self.findings.report(Promise::CompareAndSet, &[other.id, id], summary);
        }
        let is_wrong = |index: usize| {
            self.ledger.messages[index].publish.subject != subject
                || self.lifetimes[index].gone_by.is_some_and(|proof| proof.at < message.sent)
        };
        if expected >= seq || self.ledger.find(expected).is_some_and(is_wrong) {
            let summary = format_args!("{id} was stored, although subject {subject} did not have seq {expected}");
            self.findings.report(Promise::CompareAndSet, &[id, message.stored_by.op], summary);
        }
    }

    /// A publish is refused for its condition only if the expected message may not have been the last one.
    fn check_conflict(&mut self, id: OpId, op: &Op, subject: Subject, expected: u64) {
        let ledger = self.ledger;
        let mut ops = vec![id];
        if expected > 0 {
            let [index] = *ledger.of_subject(subject, expected..expected.saturating_add(1)) else { return };
            let message = &ledger.messages[index];
            if message.stored_by.at >= op.begin || self.lifetimes[index].may_be_gone <= op.end {
                return;
            }
            ops.push(message.id);
        }
        let next = ledger.of_subject(subject, expected.saturating_add(1)..u64::MAX).first();
        let may_be_outrun = next.is_some_and(|next| ledger.messages[*next].sent <= op.end)
            || ledger.doubtful.iter().any(|other| other.publish.subject == subject && other.sent <= op.end);
        if !may_be_outrun {
            let summary = format_args!("{id} was refused, although the last of subject {subject} was seq {expected}");
            self.findings.report(Promise::CompareAndSet, &ops, summary);
        }
    }

    /// The newest message of a subject among these numbers that nothing allows to be missing at this time.
    fn survivor(
        &self,
        subject: Subject,
        seqs: Range<u64>,
        time: Time,
        may_lack: fn(&Lifetime) -> Time,
    ) -> Option<&'a Message> {
        let mut indexes = self.ledger.of_subject(subject, seqs).iter();
        indexes.rfind(|index| may_lack(&self.lifetimes[**index]) > time).map(|index| &self.ledger.messages[*index])
    }

    /// The messages that an operation has brought, with their indexes.
    fn found<'o>(&self, op: &'o Op) -> impl Iterator<Item = (usize, &'a Message)> + use<'a, 'o> {
        let ledger = self.ledger;
        op.seen().iter().filter_map(|seen| ledger.find(seen.seq)).map(|index| (index, &ledger.messages[index]))
    }
}
