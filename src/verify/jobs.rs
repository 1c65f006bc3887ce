//! A work queue whose consumer has order per key and dead letters: its settings, and what its workers may see.
//!
//! A delivery was handed out some time between the beginning of its fetch and its arrival, and others may have been lost
//! on their way. So each check takes the times that are most in favour of the server.

use std::collections::{BTreeMap, HashMap};

use serde_json::{Value, json};

use super::dead_letters::Target;
use super::history::{History, NEVER, OpId, Proof, Request, Time};
use super::ledger::{Ledger, Message};
use super::message::KEY_HEADER;
use super::violation::{Findings, Promise};
use crate::config::queues::Cause;

/// The settings of the only consumer of a work queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Jobs {
    /// Where a message has its key.
    pub order: OrderBy,
    /// After so many deliveries a job is exhausted.
    pub max_deliver: u64,
    /// In nanoseconds. The clock of the history has to keep real time for this.
    pub ack_wait: Time,
}

/// Where a message has its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrderBy {
    /// It is the subject.
    Subject,
    /// It is the last token of the subject.
    Token,
    /// In a header: [`super::Publish::key`].
    Header,
}

/// What workers have seen of one message, and said to it.
#[derive(Default)]
struct Job {
    /// The end of the first fetch that brought it.
    arrived: Option<Proof>,
    /// The beginning of the last one.
    fetched: Option<Proof>,
    /// When the first of each was sent.
    acked: Option<Proof>,
    terminated: Option<Proof>,
    /// The first confirmation of an acknowledgement.
    confirmed: Option<Proof>,
    naks: Vec<Time>,
}

/// What the earlier messages of a key leave to the next one.
#[derive(Default)]
struct Key<'a> {
    /// The one that is settled last, and from when it can be.
    holder: Option<(Time, &'a Message, &'a Job)>,
    /// The one that was fetched last.
    fetched: Option<(Proof, &'a Message)>,
    /// The place of the last of them in the target.
    last_place: Option<usize>,
}

impl History {
    /// Adds the settings of [`Jobs`], if the stream has any, to the configuration of its consumer.
    pub fn add_job_settings(&self, config: &mut Value) {
        let Some(Jobs { order, max_deliver, ack_wait }) = self.config.jobs else { return };
        let order = match order {
            OrderBy::Subject => "subject".to_owned(),
            OrderBy::Token => "token:2".to_owned(),
            OrderBy::Header => format!("header:{KEY_HEADER}"),
        };
        (config["ack_wait"], config["max_deliver"]) = (ack_wait.into(), max_deliver.into());
        config["metadata"] = json!({"leat.order_by": order, "leat.dead_letter": self.target()});
    }
}

impl Jobs {
    fn key_of(&self, message: &Message) -> Option<u32> {
        if self.order == OrderBy::Header { message.publish.key } else { Some(message.publish.subject) }
    }

    /// The earliest time at which a job that was not delivered before `start` is exhausted: each delivery ends with a NAK
    /// or a timeout.
    fn exhausted_from(&self, job: &Job, start: Time) -> Time {
        // A new leader takes over a timeout by its own clock.
        let timeout = self.ack_wait / 10 * 9;
        let with_naks = (0..=self.max_deliver).rev().zip([start].into_iter().chain(job.naks.iter().copied()));
        with_naks.map(|(timeouts, nak)| start.saturating_add(timeouts * timeout).max(nak)).fold(NEVER, Time::min)
    }
}

pub(super) fn check(ledger: &Ledger<'_>, findings: &mut Findings<'_>) {
    let history = ledger.history;
    let Some(settings) = history.config.jobs else { return };
    let (jobs, untouched) = (collect(history), Job::default());
    let target = Target::new(history, settings.max_deliver, findings);
    let mut keys: BTreeMap<Option<u32>, Key<'_>> = BTreeMap::new();
    for message in &ledger.messages {
        let (job, key) =
            (jobs.get(&message.seq).unwrap_or(&untouched), keys.entry(settings.key_of(message)).or_default());
        key.check_turn(message, job, findings);
        let start = key.holder.map_or(0, |(free, ..)| free).max(message.sent).min(time_of(job.arrived));
        let (exhausted, terminated) = (settings.exhausted_from(job, start), time_of(job.terminated));
        if let Some(letter) = target.letter(message.seq) {
            let from = if letter.cause == Cause::Term { terminated } else { exhausted };
            let bound = job.confirmed.map_or(letter.read, |confirmed| confirmed.min(letter.read));
            if from > bound.at {
                let (seq, cause) = (message.seq, letter.cause.name());
                let summary = format_args!("seq {seq} is a dead letter by {cause}, which it was not by {}", bound.op);
                findings.report(Promise::Failed, &[message.id, bound.op, letter.read.op], summary);
            }
            if key.last_place > Some(letter.place) {
                let summary =
                    format_args!("the dead letter of seq {} is ahead of an earlier one of its key", message.seq);
                findings.report(Promise::KeyOrder, &[message.id, letter.read.op], summary);
            }
            // A late acknowledgement may free the key while the copy is on its way.
            if job.acked.is_none() {
                key.last_place = Some(letter.place);
            }
        }
        let settled = time_of(job.acked).min(target.stored_from(message.seq, exhausted.min(terminated)));
        key.add(message, job, settled);
    }
    check_end(ledger, &jobs, &target, findings);
}

impl<'a> Key<'a> {
    fn check_turn(&self, message: &Message, job: &Job, findings: &mut Findings<'_>) {
        let (seq, Some(arrived)) = (message.seq, job.arrived) else { return };
        if let Some((_, earlier, its)) = self.holder.filter(|(settled, ..)| *settled > arrived.at) {
            let proofs = [its.arrived, its.terminated, its.acked, Some(arrived)].into_iter().flatten();
            let ops = Vec::from_iter(proofs.map(|proof| proof.op).chain([earlier.id, message.id]));
            let summary = format_args!("seq {seq} is delivered before seq {} of its key is settled", earlier.seq);
            findings.report(Promise::OneAtATime, &ops, summary);
        }
        if let Some((fetched, earlier)) = self.fetched.filter(|(fetched, _)| fetched.at > arrived.at) {
            let summary = format_args!("seq {} is delivered after seq {seq} of its key", earlier.seq);
            findings.report(Promise::KeyOrder, &[earlier.id, message.id, arrived.op, fetched.op], summary);
        }
    }

    fn add(&mut self, message: &'a Message, job: &'a Job, settled: Time) {
        if self.holder.is_none_or(|(other, ..)| other <= settled) {
            self.holder = Some((settled, message, job));
        }
        if let Some(fetched) = job.fetched.filter(|fetched| self.fetched.is_none_or(|(other, _)| other < *fetched)) {
            self.fetched = Some((fetched, message));
        }
    }
}

/// After a drain, what was stored before it is acknowledged or a dead letter, and has left the queue.
fn check_end(ledger: &Ledger<'_>, jobs: &HashMap<u64, Job>, target: &Target, findings: &mut Findings<'_>) {
    let history = ledger.history;
    let drains = history.ops().filter(|(_, op)| matches!(op.request, Request::Drain(_)) && op.is_done());
    let Some((drain, op)) = drains.last() else { return };
    let is_due = |message: &&Message| message.stored_by.at < op.begin;
    for Message { seq, id, .. } in ledger.messages.iter().filter(is_due) {
        let is_acked = jobs.get(seq).is_some_and(|job| time_of(job.acked) < op.end);
        if let Some(read) = target.lacked(*seq).filter(|read| read.at > op.end && !is_acked) {
            let summary = format_args!("seq {seq} was never acknowledged, and is no dead letter");
            findings.report(Promise::Settled, &[*id, drain, read.op], summary);
        }
    }
    for (id, read) in history.ops().filter(|(_, read)| matches!(read.request, Request::Read(_)) && read.begin > op.end)
    {
        let found = read.seen().iter().filter_map(|seen| ledger.find(seen.seq)).map(|index| &ledger.messages[index]);
        for message in found.filter(is_due) {
            let summary = format_args!("seq {} is still in the queue", message.seq);
            findings.report(Promise::Emptied, &[message.id, drain, id], summary);
        }
    }
}

/// The jobs by their numbers.
fn collect(history: &History) -> HashMap<u64, Job> {
    let mut jobs: HashMap<u64, Job> = HashMap::new();
    for (id, op) in history.ops() {
        match op.request {
            Request::Fetch(_) => {
                for seen in op.seen() {
                    let job = jobs.entry(seen.seq).or_default();
                    keep_first(&mut job.arrived, op.end, id);
                    job.fetched = job.fetched.max(Some(Proof { at: op.begin, op: id }));
                }
            }
            Request::Ack(_, seq) => {
                let job = jobs.entry(seq).or_default();
                keep_first(&mut job.acked, op.begin, id);
                if op.is_done() {
                    keep_first(&mut job.confirmed, op.end, id);
                }
            }
            Request::Term(_, seq) => keep_first(&mut jobs.entry(seq).or_default().terminated, op.begin, id),
            Request::Nak(_, seq) => jobs.entry(seq).or_default().naks.push(op.begin),
            _ => {}
        }
    }
    jobs
}

fn keep_first(first: &mut Option<Proof>, at: Time, op: OpId) {
    if at < time_of(*first) {
        *first = Some(Proof { at, op });
    }
}

fn time_of(proof: Option<Proof>) -> Time {
    proof.map_or(NEVER, |proof| proof.at)
}
