//! Which message has which number, and by when it was stored for certain.
//!
//! An acknowledgement or a read reveals the number of a message. It also proves that all messages with lower numbers
//! were stored by then.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;

use super::Level;
use super::history::{Answer, History, NEVER, Op, OpId, Proof, Publish, Request, Subject, Time};
use super::violation::{Findings, Promise};

/// The messages of a history. Other modules refer to one by its index in `messages`.
pub(super) struct Ledger<'a> {
    pub(super) history: &'a History,
    pub(super) level: Level,
    /// Those whose number is known, in that order.
    pub(super) messages: Vec<Message>,
    /// Indexes of `messages`, ascending.
    pub(super) by_subject: BTreeMap<Subject, Vec<usize>>,
    /// Those that were neither answered nor seen. Each may have been stored, and removed before anybody looked.
    pub(super) doubtful: Vec<Doubtful>,
}

pub(super) struct Message {
    pub(super) seq: u64,
    pub(super) id: OpId,
    pub(super) publish: Publish,
    pub(super) sent: Time,
    /// It was not stored before this time, when the last of the messages up to it was sent.
    pub(super) stored_from: Time,
    /// It was stored by this time.
    pub(super) stored_by: Proof,
    /// The removals that it causes were done by this time.
    pub(super) applied_by: Proof,
}

pub(super) struct Doubtful {
    pub(super) publish: Publish,
    pub(super) sent: Time,
    /// It was not stored after this time.
    pub(super) settled: Time,
}

/// The numbers that answers have given to messages, each with its earliest proof.
#[derive(Default)]
struct Numbers {
    by_seq: BTreeMap<u64, (OpId, Proof)>,
    by_message: HashMap<OpId, u64>,
}

impl<'a> Ledger<'a> {
    pub(super) fn new(history: &'a History, level: Level, findings: &mut Findings<'_>) -> Self {
        let mut numbers = Numbers::collect(history, findings);
        numbers.complete_batches(history, level, findings);
        let resent = history.ops().filter_map(|(_, op)| match op.request {
            Request::Resend(publish) => Some(publish),
            _ => None,
        });
        let resent: HashSet<OpId> = resent.collect();
        let mut ledger =
            Self { history, level, messages: Vec::new(), by_subject: BTreeMap::new(), doubtful: Vec::new() };
        ledger.add_numbered(&numbers);
        ledger.add_doubtful(&numbers, &resent);
        ledger.check_refusals(&resent, findings);
        ledger.check_order(&resent, findings);
        ledger
    }

    /// The index of the message with this number.
    pub(super) fn find(&self, seq: u64) -> Option<usize> {
        self.messages.binary_search_by_key(&seq, |message| message.seq).ok()
    }

    /// The indexes of the messages with these numbers.
    pub(super) fn within(&self, seqs: Range<u64>) -> Range<usize> {
        let below = |seq| self.messages.partition_point(|message| message.seq < seq);
        below(seqs.start)..below(seqs.end)
    }

    /// The indexes of the messages of a subject with these numbers.
    pub(super) fn of_subject(&self, subject: Subject, seqs: Range<u64>) -> &[usize] {
        let all = self.by_subject.get(&subject).map_or(&[][..], Vec::as_slice);
        let below = |seq| all.partition_point(|index| self.messages[*index].seq < seq);
        all.get(below(seqs.start)..below(seqs.end)).unwrap_or_default()
    }

    /// The last message that was stored for certain before this time.
    pub(super) fn last_before(&self, time: Time) -> Option<&Message> {
        self.messages[..self.messages.partition_point(|message| message.stored_by.at < time)].last()
    }

    /// The subjects on which a message may have been stored while an operation was under way.
    pub(super) fn written_during(&self, op: &Op) -> HashSet<Subject> {
        let later = &self.messages[self.messages.partition_point(|message| message.stored_by.at < op.begin)..];
        let numbered = later.iter().take_while(|message| message.stored_from <= op.end).map(|one| one.publish.subject);
        let doubtful = self.doubtful.iter().filter(|message| message.sent <= op.end && message.settled >= op.begin);
        numbered.chain(doubtful.map(|message| message.publish.subject)).collect()
    }

    /// The earliest time at which the stream can have reached this number.
    pub(super) fn reached_from(&self, seq: u64) -> Time {
        let highest = self.messages.last().map_or(0, |message| message.seq);
        if seq > highest.saturating_add(self.doubtful.len() as u64) {
            return NEVER;
        }
        let up_to = self.messages.partition_point(|message| message.seq <= seq);
        self.messages[..up_to].last().map_or(0, |message| message.stored_from)
    }

    fn add_numbered(&mut self, numbers: &Numbers) {
        let mut stored_from = 0;
        for (&seq, &(id, stored_by)) in &numbers.by_seq {
            let op = self.history.op(id);
            let publish = *self.history.publish(id).expect("only publishes get numbers");
            stored_from = stored_from.max(op.begin);
            let applied_by = Proof { at: if op.is_refused() { NEVER } else { op.end }, op: id };
            self.by_subject.entry(publish.subject).or_default().push(self.messages.len());
            self.messages.push(Message { seq, id, publish, sent: op.begin, stored_from, stored_by, applied_by });
        }
        let mut earliest: Option<Proof> = None;
        for message in self.messages.iter_mut().rev() {
            message.stored_by = earliest.map_or(message.stored_by, |later| later.min(message.stored_by));
            earliest = Some(message.stored_by);
            if self.level == Level::Strict {
                message.applied_by = message.stored_by;
            }
        }
    }

    fn add_doubtful(&mut self, numbers: &Numbers, resent: &HashSet<OpId>) {
        for (id, op) in self.history.ops() {
            if let Request::Publish(publish) = op.request
                && !numbers.by_message.contains_key(&id)
                && (!op.is_refused() || resent.contains(&id))
            {
                let settled = if resent.contains(&id) { NEVER } else { self.history.settled(op) };
                self.doubtful.push(Doubtful { publish, sent: op.begin, settled });
            }
        }
    }

    fn check_refusals(&self, resent: &HashSet<OpId>, findings: &mut Findings<'_>) {
        for Message { seq, id, stored_by, .. } in &self.messages {
            if self.history.op(*id).is_refused() && !resent.contains(id) {
                let summary = format_args!("{id} was refused, and is stored as seq {seq}");
                findings.report(Promise::Refusal, &[*id, stored_by.op], summary);
            }
        }
    }

    fn check_order(&self, resent: &HashSet<OpId>, findings: &mut Findings<'_>) {
        let mut last_of_client = HashMap::new();
        for Message { seq, id, sent, stored_by, .. } in &self.messages {
            if stored_by.at < *sent {
                let summary = format_args!("{id} got seq {seq}, which the stream had passed before it was sent");
                findings.report(Promise::Order, &[*id, stored_by.op], summary);
            }
            // Which attempt has stored a message that was sent twice is not known.
            if !resent.contains(id)
                && let Some(before) = last_of_client.insert(self.history.op(*id).client, *id)
                && before > *id
            {
                let summary = format_args!("{before} has overtaken {id} of the same connection");
                findings.report(Promise::Order, &[*id, before], summary);
            }
        }
    }
}

impl Numbers {
    fn collect(history: &History, findings: &mut Findings<'_>) -> Self {
        let mut numbers = Self::default();
        for (id, op) in history.ops() {
            let proof = Proof { at: op.end, op: id };
            match (&op.request, &op.answer) {
                (Request::Publish(_), Some(Answer::Stored(seq))) => {
                    numbers.assign(id, *seq, proof, Promise::Numbering, findings);
                }
                (Request::Resend(publish), Some(Answer::Stored(seq))) => {
                    numbers.assign(*publish, *seq, proof, Promise::Numbering, findings);
                }
                _ => {}
            }
            for seen in op.seen().iter().chain(op.dead_letters().iter().map(|letter| &letter.original)) {
                match &seen.publish {
                    Ok(publish) => numbers.assign(*publish, seen.seq, proof, Promise::Numbering, findings),
                    Err(looks) => {
                        let published = numbers.by_seq.get(&seen.seq).map_or(id, |(publish, _)| *publish);
                        let summary = format_args!("nobody has published what seq {} holds: {looks}", seen.seq);
                        findings.report(Promise::Content, &[published, id], summary);
                    }
                }
            }
        }
        numbers
    }

    /// Gives all parts of a batch their numbers if one of them has been seen.
    fn complete_batches(&mut self, history: &History, level: Level, findings: &mut Findings<'_>) {
        for (first, op) in history.ops() {
            let Request::Publish(Publish { batch: Some(batch), .. }) = op.request else { continue };
            if batch.index > 0 {
                continue;
            }
            let parts = (0..batch.count).map(|index| (index as u64, OpId(first.0 + index)));
            let known = parts.clone().filter_map(|(index, part)| {
                let seq = self.by_message.get(&part)?;
                Some((self.by_seq[seq].1, seq.saturating_sub(index)))
            });
            let Some((mut proof, first_seq)) = known.min() else { continue };
            if level == Level::Standard {
                proof.at = proof.at.max(history.settled(op));
            }
            for (index, part) in parts {
                self.assign(part, first_seq.saturating_add(index), proof, Promise::Batch, findings);
            }
        }
    }

    /// Notes that a message has a number. A contradiction breaks `promise`.
    fn assign(&mut self, message: OpId, seq: u64, proof: Proof, promise: Promise, findings: &mut Findings<'_>) {
        if let Some(other_seq) = self.by_message.get(&message).filter(|other| **other != seq) {
            let ops = [message, self.by_seq[other_seq].1.op, proof.op];
            return findings.report(promise, &ops, format_args!("{message} is both seq {other_seq} and seq {seq}"));
        }
        let (owner, earliest) = self.by_seq.entry(seq).or_insert((message, proof));
        if *owner != message {
            let ops = [*owner, earliest.op, message, proof.op];
            return findings.report(promise, &ops, format_args!("seq {seq} is both {owner} and {message}"));
        }
        *earliest = proof.min(*earliest);
        self.by_message.insert(message, seq);
    }
}
