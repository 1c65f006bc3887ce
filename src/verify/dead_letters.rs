//! The stream that takes the dead letters of a work queue: what they look like, and when it can have stored one.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use data_encoding::BASE64;
use serde_json::{Value, json};

use super::history::{Answer, History, NEVER, Proof, Request, Seen, Time};
use super::message::header;
use super::violation::{Findings, Promise};
use crate::config::queues::Cause;

/// What a worker says to terminate a job.
pub const TERM: &str = "+TERM it cannot be done";

/// Longer than any run, so that the target drops each copy that is sent again. In nanoseconds.
const DUPLICATE_WINDOW: u64 = 3600 * 1_000_000_000;

/// A message of the target; see [`History::recognise_dead_letter`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// With the number that it had in the queue.
    pub original: Seen,
    /// Why it says it is there, and after how many deliveries; or its headers, if any of them is wrong.
    pub cause: Result<(Cause, u64), Box<str>>,
}

/// What reads and updates tell about the target.
pub(super) struct Target {
    /// By the numbers of the originals.
    letters: HashMap<u64, Letter>,
    /// The beginning of each read, with the numbers that it has brought in ascending order.
    reads: Vec<(Proof, Vec<u64>)>,
    /// The times in which it may have taken dead letters.
    open: Vec<RangeInclusive<Time>>,
}

/// A dead letter, as it was first read.
pub(super) struct Letter {
    pub(super) cause: Cause,
    /// Among the messages of the target.
    pub(super) place: usize,
    /// The end of that read.
    pub(super) read: Proof,
}

impl History {
    /// The name of the stream for dead letters.
    #[must_use]
    pub fn target(&self) -> String {
        format!("{}_dead", self.stream)
    }

    /// Its configuration while it takes dead letters.
    #[must_use]
    pub fn target_config(&self, replicas: usize) -> Value {
        json!({
            "name": self.target(), "num_replicas": replicas, "discard": "new", "duplicate_window": DUPLICATE_WINDOW,
            "metadata": {"leat.dead_letters": "true"},
        })
    }

    /// Finds the publish of which the answer to a `STREAM.MSG.GET` has the dead letter. `None` if it has no message.
    #[must_use]
    pub fn recognise_dead_letter(&self, consumer: &str, answer: &Value) -> Option<DeadLetter> {
        let message = &answer["message"];
        let bytes = |name| BASE64.decode(message[name].as_str().unwrap_or_default().as_bytes()).ok();
        let (subject, headers, payload) = (message["subject"].as_str()?, bytes("hdrs")?, bytes("data")?);
        let field = |name: &str| header(&headers, &format!("Leat-Dead-Letter-{name}"));
        let number = |name| field(name).and_then(|text| text.parse::<u64>().ok());
        let original = self.recognise(number("Sequence").unwrap_or(0), subject, &headers, &payload);
        let has_id = |id: &_| self.publish(*id).is_some_and(|publish| publish.has_id);
        let id = original.publish.clone().ok().filter(has_id).map(|id| id.0.to_string());
        let is_right = ["Stream", "Consumer", "Subject", "Hops"].map(field)
            == [&self.stream, consumer, subject, "1"].map(Some)
            && field("Time").is_some()
            && header(&headers, "Leat-Original-Nats-Msg-Id") == id.as_deref();
        let cause = match (field("Reason"), field("Detail")) {
            (Some("term"), detail) if detail == TERM.strip_prefix("+TERM ") => Some(Cause::Term),
            (Some("max_deliver"), None) => Some(Cause::MaxDeliver),
            _ => None,
        };
        let cause = cause.zip(number("Deliveries")).filter(|_| is_right);
        Some(DeadLetter { original, cause: cause.ok_or_else(|| headers.escape_ascii().to_string().into()) })
    }
}

impl Target {
    /// Reports the dead letters that are wrong whatever the workers have done.
    pub(super) fn new(history: &History, max_deliver: u64, findings: &mut Findings<'_>) -> Self {
        let mut target = Self { letters: HashMap::new(), reads: Vec::new(), open: Vec::new() };
        let closings = history.ops().filter(|(_, op)| matches!(op.request, Request::CloseTarget));
        let closings = Vec::from_iter(closings.map(|(id, _)| id));
        for (id, op) in history.ops() {
            if matches!(op.request, Request::OpenTarget) {
                target.open.push(op.begin..=history.superseded(op, closings.iter().copied()));
            }
            let Some(Answer::DeadLetters(letters)) = &op.answer else { continue };
            for (place, DeadLetter { original: Seen { seq, .. }, cause }) in letters.iter().enumerate() {
                match *cause {
                    Ok((cause, count)) if count == max_deliver || cause == Cause::Term && count < max_deliver => {
                        target.letters.entry(*seq).or_insert(Letter {
                            cause,
                            place,
                            read: Proof { at: op.end, op: id },
                        });
                    }
                    Ok((cause, count)) => {
                        let cause = cause.name();
                        let summary = format_args!("seq {seq} is a dead letter by {cause} after {count} deliveries");
                        findings.report(Promise::Failed, &[id], summary);
                    }
                    Err(ref headers) => {
                        let summary = format_args!("the dead letter of seq {seq} has the headers {headers}");
                        findings.report(Promise::Origin, &[id], summary);
                    }
                }
            }
            let mut seqs = Vec::from_iter(letters.iter().map(|letter| letter.original.seq));
            seqs.sort_unstable();
            for pair in seqs.windows(2).filter(|pair| pair[0] == pair[1]) {
                findings.report(Promise::Origin, &[id], format_args!("seq {} has two dead letters", pair[0]));
            }
            target.reads.push((Proof { at: op.begin, op: id }, seqs));
        }
        target
    }

    pub(super) fn letter(&self, seq: u64) -> Option<&Letter> {
        self.letters.get(&seq)
    }

    /// The beginning of the last read that has not brought a dead letter of this message.
    pub(super) fn lacked(&self, seq: u64) -> Option<Proof> {
        self.reads.iter().filter(|(_, seqs)| seqs.binary_search(&seq).is_err()).map(|(read, _)| *read).max()
    }

    /// The earliest time at which it has the dead letter of a message that has not failed before `failed`.
    pub(super) fn stored_from(&self, seq: u64, failed: Time) -> Time {
        let from = self.lacked(seq).map_or(failed, |read| read.at.max(failed));
        self.open.iter().filter(|open| *open.end() >= from).map(|open| from.max(*open.start())).fold(NEVER, Time::min)
    }
}
