//! A session: the deliveries of one consumer on one subject, its heartbeats, and what is acknowledged to it.

use std::collections::HashSet;

use super::answer::Answer;
use super::requests::HEARTBEAT_NS;
use super::{Action, Copier, LogState, Mail, POLL_NS, PROBE_NS, Position, Stage, doubled};
use crate::base::clock::Tick;
use crate::base::subject::is_valid_literal;
use crate::jetstream::api::config::origins::reference_hash;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::subjects::{AckNumbers, AckSubject, FLOW_CONTROL, number};
use crate::shard::neighbours::replies::without_prefix;
use crate::shard::routing::crossing::ANSWER_PREFIX;
use crate::storage::log::Pending;
use crate::wire::headers::header_value;

/// Probes begin when the consumer has been silent for so long.
const SILENCE_NS: i64 = HEARTBEAT_NS + PROBE_NS;
/// So many heartbeats in a row say that an answer to flow control is missing before that is reported.
const STALLS_MAX: u32 = 3;
/// An origin need not export the deletion of consumers, so the tries become rare.
const DELETION_NS_MAX: i64 = 3600 * HEARTBEAT_NS;

/// How an origin learns that it need not keep a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Acks {
    /// It does not: its limits decide.
    None,
    /// From the answers to flow control.
    ByFlow,
    Each,
}

#[derive(Debug)]
pub(super) struct Session {
    subject: String,
    consumer: String,
    acks: Acks,
    /// The number of the last delivery that was taken, and that of its message.
    delivered: u64,
    seq: u64,
    heard: Tick,
    /// Where the answer to flow control goes when the log has room.
    question: Option<Vec<u8>>,
    stalls: u32,
    /// The deletion of the consumers that this one has replaced.
    deletion: Deletion,
    /// Where the origin tells its last number, if it was asked.
    pub(super) end_inbox: Option<String>,
}

#[derive(Debug)]
struct Deletion {
    /// Where the answer about the first of them comes.
    inbox: Option<String>,
    due: Tick,
    tries: u32,
}

impl Session {
    pub(super) fn new(now: Tick, subject: String, consumer: String, acks: Acks) -> Self {
        let deletion = Deletion { inbox: None, due: now, tries: 0 };
        let (question, end_inbox) = (None, None);
        Self { subject, consumer, acks, delivered: 0, seq: 0, heard: now, question, stalls: 0, deletion, end_inbox }
    }

    pub(super) fn delivers_to(&self, subject: &[u8]) -> bool {
        self.subject.as_bytes() == subject
    }

    pub(super) fn error(&self) -> Option<ApiError> {
        (self.stalls >= STALLS_MAX).then_some(errors::STALLED)
    }
}

impl Position {
    /// Moves past a message. The origin's clock may have gone back.
    #[inline]
    pub(crate) fn advance(&mut self, message: &AckNumbers) {
        (self.last, self.time) = (message.seq, self.time.max(message.time));
    }

    /// Whether a message has been copied. Its time tells it from another that has got the same number.
    #[inline]
    fn covers(&self, message: &AckNumbers) -> bool {
        match (self.last, self.time) {
            (last, ..=0) => message.seq <= last,
            (0, time) => message.time <= time,
            (last, time) => message.seq <= last && message.time <= time,
        }
    }
}

impl Copier {
    /// Takes a delivery, whose reply subject is `reply`. Returns whether it is to be copied; then [`Copier::copied`] or
    /// [`Copier::refused`] follows, or the same delivery is offered again before any other mail.
    #[inline]
    pub(crate) fn offer(
        &mut self,
        now: Tick,
        reply: &[u8],
        ack: &AckSubject<'_>,
        message: &AckNumbers,
        out: &mut Vec<Action>,
    ) -> bool {
        let Stage::Copying(session) = &mut self.stage else { return false };
        (session.heard, session.stalls) = (now, 0);
        let is_own =
            session.consumer.as_bytes() == ack.consumer && self.requests.origin().name.as_bytes() == ack.stream;
        let is_next = is_own && message.delivery == session.delivered + 1 && message.seq > session.seq;
        let is_acknowledged = session.acks != Acks::None;
        (self.heard, self.lag) = (Some(now), message.pending.saturating_add(1));
        self.end_probes(out);
        if !is_next {
            self.fail(now, None, out);
        } else if self.position.covers(message) {
            self.pass(reply, message, out);
        } else if !self.requests.is_mirror() || message.seq > self.position.last {
            return true;
        } else if is_acknowledged {
            self.obstacle = Some(self.renumbered());
            self.fail(now, None, out);
        } else {
            self.complaint = Some(self.renumbered());
            self.pass(reply, message, out);
        }
        false
    }

    /// The delivery that was offered is stored when `after` is committed.
    #[inline]
    pub(crate) fn copied(&mut self, reply: &[u8], message: &AckNumbers, after: Pending, out: &mut Vec<Action>) {
        self.position.advance(message);
        (self.after, self.failures, self.obstacle, self.complaint) = (self.after.max(after), 0, None, None);
        self.pass(reply, message, out);
    }

    /// The delivery that was offered is not stored. It is tried again, unless the refusal is final and the origin keeps
    /// the message anyway.
    pub(crate) fn refused(&mut self, now: Tick, message: &AckNumbers, why: &ApiError, out: &mut Vec<Action>) {
        let text = format!("message {} cannot be stored: {}", message.seq, why.description);
        let error = Some(ApiError::stream_config(text));
        let is_final = [errors::MESSAGE_TOO_LARGE, errors::COUNTER_BROKEN].contains(why);
        if is_final && self.session().acks == Acks::None {
            self.complaint = error;
            self.position.advance(message);
            self.pass(b"", message, out);
        } else {
            self.obstacle = error;
            self.fail(now, None, out);
        }
    }

    pub(super) fn begin_session(&mut self, now: Tick, session: Session, out: &mut Vec<Action>) {
        out.push(Action::Subscribe(session.subject.clone()));
        self.delete_ephemeral(out);
        (self.has_joined, self.joining) = (true, None);
        (self.stage, self.heard, self.due) = (Stage::Copying(Box::new(session)), Some(now), now);
    }

    pub(super) fn end_session(&mut self, session: Session, out: &mut Vec<Action>) {
        out.push(Action::Unsubscribe(session.subject));
        out.extend(session.deletion.inbox.into_iter().chain(session.end_inbox).map(Action::Unsubscribe));
        if session.acks == Acks::None {
            self.ephemeral = Some(session.consumer);
        }
    }

    /// Takes a heartbeat, a request of flow control, or the notice that the consumer has ended.
    pub(super) fn take_status(&mut self, now: Tick, mail: &Mail<'_>, out: &mut Vec<Action>) {
        let Some(status) = mail.headers.strip_prefix(b"NATS/1.0 ") else { return };
        if !status.starts_with(b"100") {
            return self.fail(now, None, out);
        }
        self.heard = Some(now);
        self.end_probes(out);
        let session = self.session();
        session.heard = now;
        let mut question = mail.reply;
        if let Some(delivered) = header_value(mail.headers, "Nats-Last-Consumer").and_then(number) {
            if delivered != session.delivered {
                let missing = delivered.saturating_sub(session.delivered);
                self.lag = self.lag.max(missing);
                return self.fail(now, None, out);
            }
            question = header_value(mail.headers, "Nats-Consumer-Stalled").unwrap_or_default();
            session.stalls = if question.is_empty() || session.question.is_some() { 0 } else { session.stalls + 1 };
            if question.is_empty() {
                (self.lag, self.obstacle) = (0, None);
            }
            self.failures = 0;
        }
        // The answer counts as a request, so it goes to no other API than flow control, directly or by an import.
        // It also acknowledges, so another consumer that delivers to the same subject gets none.
        let mut names = question.rsplit(|byte| *byte == b'.').skip(1);
        let is_own = names.next() == Some(self.session().consumer.as_bytes())
            && names.next() == Some(self.origin().name.as_bytes());
        let is_flow_control =
            without_prefix(question).starts_with(FLOW_CONTROL) && is_own || question.starts_with(ANSWER_PREFIX);
        if is_flow_control && is_valid_literal(question) {
            self.session().question = Some(question.to_vec());
            self.due = now;
        }
    }

    /// Answers flow control, deletes replaced consumers, and probes if the consumer is silent.
    pub(super) fn tend_session(&mut self, now: Tick, log: LogState, out: &mut Vec<Action>) {
        let after = self.after;
        let session = self.session();
        if let Some(subject) = session.question.take_if(|_| log.has_room) {
            let Session { delivered, seq, .. } = *session;
            let headers = format!("NATS/1.0\r\nNats-Last-Consumer: {delivered}\r\nNats-Last-Stream: {seq}\r\n\r\n");
            out.push(Action::Tell { subject, headers, after });
        }
        let room_due = if session.question.is_some() { now + 5 * POLL_NS } else { Tick::MAX };
        let silence_due = session.heard + SILENCE_NS;
        let probe_due = if silence_due <= now { self.send_probe(now, out) } else { silence_due };
        self.due = room_due.min(probe_due).min(self.delete_replaced(now, out));
    }

    /// Takes the answer to the question where the origin ends.
    pub(super) fn take_end(&mut self, now: Tick, answer: &Answer, out: &mut Vec<Action>) {
        let session = self.session();
        out.extend(session.end_inbox.take().map(Action::Unsubscribe));
        // A delivery has moved the position, and may be newer than the answer.
        if session.delivered == 0
            && reference_hash(&answer.created) == self.position.identity
            && self.notice_end(answer.state.last_seq, out)
        {
            self.fail(now, None, out);
        }
    }

    /// Takes the consumers of the copiers with these ids off the list: a source that was replaced has come back to them.
    pub(crate) fn leave_consumers_of(&mut self, ids: &HashSet<u64>, out: &mut Vec<Action>) {
        if self.consumers.extract_if(.., |name| self.requests.is_of_another(name, ids)).count() == 0 {
            return;
        }
        out.push(Action::SaveConsumers);
        if let Stage::Copying(session) = &mut self.stage {
            out.extend(session.deletion.inbox.take().map(Action::Unsubscribe));
        }
    }

    /// Takes what may be the answer to the deletion of a replaced consumer.
    pub(super) fn take_deletion(&mut self, now: Tick, subject: &[u8], answer: &Answer, out: &mut Vec<Action>) {
        let is_gone = answer.error().is_none_or(|error| error.err_code == errors::CONSUMER_NOT_FOUND.err_code);
        let deletion = &mut self.session().deletion;
        let Some(inbox) = deletion.inbox.take_if(|inbox| is_gone && inbox.as_bytes() == subject) else { return };
        (deletion.due, deletion.tries) = (now, 0);
        let place = self.replaced().expect("any other change of the list ends the wait for this answer");
        self.consumers.remove(place);
        out.extend([Action::Unsubscribe(inbox), Action::SaveConsumers]);
        self.due = now;
    }

    /// Asks for the deletion of a consumer whose messages that of the session holds now. Returns when to ask again.
    fn delete_replaced(&mut self, now: Tick, out: &mut Vec<Action>) -> Tick {
        // During an outage the tries would only be used up. The timer of the probes brings the next look.
        let Some(place) = self.replaced().filter(|_| self.probe.is_none()) else { return Tick::MAX };
        if self.waits_for.strong_count() > 0 {
            return now + PROBE_NS;
        }
        if self.session().deletion.due <= now {
            let inbox = self.session().deletion.inbox.take().unwrap_or_else(|| self.new_inbox(out));
            out.push(Action::Ask { request: self.requests.delete(&self.consumers[place]), reply: inbox.clone() });
            let deletion = &mut self.session().deletion;
            let due = now + doubled(HEARTBEAT_NS, deletion.tries, DELETION_NS_MAX);
            *deletion = Deletion { inbox: Some(inbox), due, tries: deletion.tries + 1 };
        }
        self.session().deletion.due
    }

    /// The place of the first consumer on the list that is not that of the session.
    fn replaced(&self) -> Option<usize> {
        let Stage::Copying(session) = &self.stage else { return None };
        self.consumers.iter().position(|name| *name != session.consumer)
    }

    /// Goes past a delivery that needs nothing more than its acknowledgement.
    #[inline]
    fn pass(&mut self, reply: &[u8], message: &AckNumbers, out: &mut Vec<Action>) {
        self.lag = message.pending;
        let after = self.after;
        let session = self.session();
        (session.delivered, session.seq) = (message.delivery, message.seq);
        if session.acks == Acks::Each {
            out.push(Action::Tell { subject: reply.to_vec(), headers: String::new(), after });
        }
    }

    #[inline]
    fn session(&mut self) -> &mut Session {
        match &mut self.stage {
            Stage::Copying(session) => session,
            Stage::Resting { .. } | Stage::Asking(_) => unreachable!("the caller has found a session"),
        }
    }
}
