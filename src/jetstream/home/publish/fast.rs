//! Fast batches: messages that come in order, of which the publisher hears now and then how far they are flushed.
//!
//! What a message is in its batch stands in its reply subject: `<prefix>.<id>.<flow>.<gap>.<number>.<operation>.$FI`.

use std::borrow::Cow;
use std::collections::HashMap;

use foldhash::fast::RandomState;

use super::atomic::needs_other_level;
use super::{Objection, Publish, Undecided, Writer};
use crate::base::clock::Tick;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::headers;
use crate::jetstream::api::limits::SEQ_MAX;
use crate::jetstream::api::subjects::number;
use crate::jetstream::home::{Context, Timer};
use crate::storage::log::{Pending, StreamId};
use crate::wire::headers::header_value;

const ID_BYTES_MAX: usize = 64;
/// Batches of one stream.
const BATCHES_MAX: usize = 1000;
/// So many messages are told of together, if the publisher does not say, and at most.
const FLOW: u64 = 10;
const FLOW_MAX: u64 = 500;
/// How long the next message may take.
pub(super) const TIMEOUT_NS: i64 = 10_000_000_000;

/// The fast batches of a stream that have not ended.
pub(in crate::jetstream::home) type FastBatches = HashMap<Box<[u8]>, FastBatch, RandomState>;

#[derive(Clone, Debug)]
pub(in crate::jetstream::home) struct FastBatch {
    /// The number of the last message that was looked at.
    last: u64,
    acknowledged: u64,
    flow: u64,
    /// The number that the stream has given last.
    stored: u64,
    pub(super) active_at: Tick,
}

impl FastBatch {
    /// The answer that lets its publisher send more.
    fn acknowledge(&mut self) -> String {
        self.acknowledged = self.last - self.last % self.flow;
        format!(r#"{{"type":"ack","seq":{},"msgs":{}}}"#, self.acknowledged, self.flow)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Start,
    Append,
    /// This is the last one.
    Commit,
    /// The one before was the last.
    End,
    /// How far is it?
    Ping,
}

struct Part<'a> {
    id: &'a [u8],
    flow: u64,
    /// The batch ends where something is missing.
    is_strict: bool,
    number: u64,
    operation: Operation,
}

impl<'a> Part<'a> {
    fn read(reply: &'a [u8]) -> Option<Self> {
        let mut tokens = reply.rsplitn(6, |byte| *byte == b'.');
        let operation = match tokens.next()? {
            b"0" => Operation::Start,
            b"1" => Operation::Append,
            b"2" => Operation::Commit,
            b"3" => Operation::End,
            b"4" => Operation::Ping,
            _ => return None,
        };
        let place = number(tokens.next()?).filter(|place| (1..=SEQ_MAX).contains(place))?;
        let is_strict = match tokens.next()? {
            b"ok" => false,
            b"fail" => true,
            _ => return None,
        };
        let flow = number(tokens.next()?).filter(|flow| *flow > 0).map_or(FLOW, |flow| flow.min(FLOW_MAX));
        let id = tokens.next().filter(|id| !id.is_empty())?;
        tokens.next()?;
        if operation == Operation::Start && place != 1 {
            return None;
        }
        Some(Self { id, flow, is_strict, number: place, operation })
    }
}

impl Writer<'_> {
    /// Takes a message of a fast batch, with the `reply` subject that its publisher has given it.
    pub(super) fn take_fast(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        publish: &Publish<'_>,
        reply: &[u8],
    ) -> Result<(), Undecided> {
        let entry = self.streams.get_mut(of).expect("the message has found its stream");
        let part = Part::read(reply);
        let known = part.as_ref().and_then(|part| entry.intake.fast_batches.get(part.id).cloned());
        let begins = |part: &Part<'_>| part.number == 1 && part.operation != Operation::Ping;
        let refused = match &part {
            _ if entry.config.sealed => Some(errors::SEALED),
            _ if !entry.config.allow_batched => Some(errors::FAST_BATCHES_DISABLED),
            None => Some(errors::BAD_FAST_BATCH),
            _ if needs_other_level(publish.headers) => Some(errors::API_LEVEL),
            Some(part) if part.id.len() > ID_BYTES_MAX => Some(errors::BAD_FAST_BATCH_ID),
            Some(part) if known.is_none() && !begins(part) => Some(errors::UNKNOWN_FAST_BATCH),
            Some(_) if known.is_none() && entry.intake.fast_batches.len() >= BATCHES_MAX => {
                Some(errors::TOO_MANY_FAST_BATCHES)
            }
            Some(_) => None,
        };
        let Some(part) = part.filter(|_| refused.is_none()) else {
            // What is sent behind the end of a batch is answered behind that, which may wait for its messages.
            let after = latest(context, of);
            self.refuse_publish(context, of, publish, after, &refused.unwrap_or(errors::BAD_FAST_BATCH));
            return Ok(());
        };
        let is_new = known.is_none();
        let mut batch =
            known.unwrap_or(FastBatch { last: 0, acknowledged: 0, flow: part.flow, stored: 0, active_at: Tick::MIN });
        let expected = batch.last + 1;
        let is_ping = part.operation == Operation::Ping;
        let begins_again = !is_new && part.operation == Operation::Start;
        let has_gap = begins_again || part.number > if is_ping { batch.last } else { expected };
        // It has come before, and counts once.
        let is_known = !is_ping && part.operation != Operation::End && part.number < expected;
        let mut said: Vec<(Pending, String)> = Vec::new();
        if is_new && part.operation == Operation::Start && !entry.config.no_ack {
            said.push((Pending::NONE, batch.acknowledge()));
        }
        if has_gap {
            let behind = part.number + u64::from(is_ping);
            said.push((latest(context, of), format!(r#"{{"type":"gap","last_seq":{expected},"seq":{behind}}}"#)));
        }
        let mut is_over = begins_again || has_gap && part.is_strict;
        if is_over {
            // What came before counts.
        } else if is_ping {
            batch.last = batch.last.max(part.number);
            said.push((latest(context, of), batch.acknowledge()));
        } else if is_known {
            is_over = part.operation == Operation::Commit;
        } else if part.operation == Operation::End {
            (batch.last, is_over) = (part.number - 1, true);
        } else {
            let block = match header_value(publish.headers, "Nats-Batch-Id") {
                Some(_) => Cow::Owned(headers::without_field(publish.headers, "Nats-Batch-Id")),
                None => Cow::Borrowed(publish.headers),
            };
            let single = Publish { reply: b"", headers: &block, ..*publish };
            match self.store_one(context, of, &single) {
                Ok((admitted, _)) => {
                    (batch.last, batch.stored) = (part.number, admitted.seq);
                    is_over = part.operation == Operation::Commit;
                    // The message that was due an acknowledgement may have been lost or refused.
                    if !is_over && batch.last >= batch.acknowledged + batch.flow {
                        said.push((latest(context, of), batch.acknowledge()));
                    }
                }
                Err(Objection::Later) => return Err(Undecided),
                Err(Objection::Answered) => return Ok(()),
                Err(Objection::Refused(error, waits)) if is_new && part.is_strict => {
                    // It has not begun.
                    self.tell(context, of, publish, &said);
                    self.refuse_publish(context, of, publish, waits, &error);
                    return Ok(());
                }
                Err(Objection::Refused(error, waits)) => {
                    said.push((waits.max(latest(context, of)), refusal(part.number, &error)));
                    is_over = part.is_strict || part.operation == Operation::Commit;
                    if !is_over {
                        batch.last = part.number;
                    }
                }
            }
        }
        self.tell(context, of, publish, &said);
        if is_over {
            self.end_fast(context, of, publish, part.id, &batch);
        } else if let Some(entry) = self.streams.get_mut(of) {
            batch.active_at = context.now.tick();
            self.agenda.timers.insert((batch.active_at + TIMEOUT_NS, Timer::Batches(of)));
            entry.intake.fast_batches.insert(part.id.into(), batch);
        }
        Ok(())
    }

    fn tell(&mut self, context: &mut Context<'_>, of: StreamId, publish: &Publish<'_>, said: &[(Pending, String)]) {
        for (pending, text) in said {
            self.agenda.answers.push_ack(context, of, *pending, publish.account, publish.reply, text.as_bytes());
        }
    }

    /// Tells a publisher that its batch is over, and how much of it was stored. It waits for that, also where others
    /// hear nothing.
    fn end_fast(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        publish: &Publish<'_>,
        id: &[u8],
        batch: &FastBatch,
    ) {
        let entry = self.streams.get_mut(of).expect("the message has found its stream");
        entry.intake.fast_batches.remove(id);
        let head = String::from_utf8_lossy(&entry.ack_head);
        let id = serde_json::to_string(&String::from_utf8_lossy(id)).expect("a string always serialises");
        let answer = format!("{head}{},\"batch\":{id},\"count\":{}}}", batch.stored, batch.last);
        let after = latest(context, of);
        self.agenda.answers.push_ack(context, of, after, publish.account, publish.reply, answer.as_bytes());
    }
}

/// What an answer about a batch waits for. It speaks of all earlier messages, also where the last one was a duplicate.
fn latest(context: &Context<'_>, of: StreamId) -> Pending {
    context.store.pending_of(of, context.draft(of).last_seq())
}

fn refusal(number: u64, error: &ApiError) -> String {
    let error = serde_json::to_string(error).expect("plain strings and numbers always serialise");
    format!(r#"{{"type":"err","seq":{number},"error":{error}}}"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_subjects() {
        let part = Part::read(b"_INBOX.x.y.id.0.fail.7.1").unwrap();
        assert_eq!((part.id, part.flow, part.is_strict, part.number), (&b"id"[..], FLOW, true, 7));
        assert_eq!(part.operation, Operation::Append);
        for (flow, expected) in [("3", 3), ("9999", FLOW_MAX), ("-1", FLOW), ("x", FLOW)] {
            let reply = format!("p.id.{flow}.ok.1.0");
            assert_eq!(Part::read(reply.as_bytes()).unwrap().flow, expected, "{flow}");
        }
        for bad in ["x", "p.id.1.zz.1.0", "p.id.1.ok.0.0", "p.id.1.ok.1.9", "id.1.ok.1.0", "a.b"] {
            assert!(Part::read(bad.as_bytes()).is_none(), "{bad}");
        }
    }
}
