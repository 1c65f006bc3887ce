//! A session: the deliveries of one consumer on one subject, its heartbeats, and what is acknowledged to it.

use super::answer::Answer;
use super::requests::HEARTBEAT_NS;
use super::{Action, Copier, LogState, Mail, POLL_NS, PROBE_NS, Position, Stage};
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
    /// Where the origin tells its last number, if it was asked.
    pub(super) end_inbox: Option<String>,
}

impl Session {
    pub(super) fn new(now: Tick, subject: String, consumer: String, acks: Acks) -> Self {
        let (question, end_inbox) = (None, None);
        Self { subject, consumer, acks, delivered: 0, seq: 0, heard: now, question, stalls: 0, end_inbox }
    }

    pub(super) fn is_with(&self, consumer: &str) -> bool {
        self.consumer == consumer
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
        (self.health.heard, self.health.lag) = (Some(now), message.pending.saturating_add(1));
        self.end_probes(out);
        if !is_next {
            self.fail(now, None, out);
        } else if self.position.covers(message) {
            self.pass(reply, message, out);
        } else if !self.requests.is_mirror() || message.seq > self.position.last {
            return true;
        } else if is_acknowledged {
            self.health.obstacle = Some(self.renumbered());
            self.fail(now, None, out);
        } else {
            self.health.complaint = Some(self.renumbered());
            self.pass(reply, message, out);
        }
        false
    }

    /// The delivery that was offered is stored when `after` is committed.
    #[inline]
    pub(crate) fn copied(&mut self, reply: &[u8], message: &AckNumbers, after: Pending, out: &mut Vec<Action>) {
        self.position.advance(message);
        (self.after, self.failures, self.health.obstacle, self.health.complaint) =
            (self.after.max(after), 0, None, None);
        self.pass(reply, message, out);
    }

    /// The delivery that was offered is not stored. It is tried again, unless the refusal is final and the origin keeps
    /// the message anyway.
    pub(crate) fn refused(&mut self, now: Tick, message: &AckNumbers, why: &ApiError, out: &mut Vec<Action>) {
        let text = format!("message {} cannot be stored: {}", message.seq, why.description);
        let error = Some(ApiError::stream_config(text));
        let is_final = [errors::MESSAGE_TOO_LARGE, errors::COUNTER_BROKEN].contains(why);
        if is_final && self.session().acks == Acks::None {
            self.health.complaint = error;
            self.position.advance(message);
            self.pass(b"", message, out);
        } else {
            self.health.obstacle = error;
            self.fail(now, None, out);
        }
    }

    pub(super) fn begin_session(&mut self, now: Tick, session: Session, out: &mut Vec<Action>) {
        out.push(Action::Subscribe(session.subject.clone()));
        self.delete_ephemeral(out);
        if !std::mem::replace(&mut self.has_joined, true) {
            out.push(Action::Joined);
        }
        (self.stage, self.health.heard, self.due) = (Stage::Copying(Box::new(session)), Some(now), now);
    }

    pub(super) fn end_session(&mut self, session: Session, out: &mut Vec<Action>) {
        out.push(Action::Unsubscribe(session.subject));
        out.extend(session.end_inbox.map(Action::Unsubscribe));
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
        self.health.heard = Some(now);
        self.end_probes(out);
        let session = self.session();
        session.heard = now;
        let mut question = mail.reply;
        if let Some(delivered) = header_value(mail.headers, "Nats-Last-Consumer").and_then(number) {
            if delivered != session.delivered {
                let missing = delivered.saturating_sub(session.delivered);
                self.health.lag = self.health.lag.max(missing);
                return self.fail(now, None, out);
            }
            question = header_value(mail.headers, "Nats-Consumer-Stalled").unwrap_or_default();
            session.stalls = if question.is_empty() || session.question.is_some() { 0 } else { session.stalls + 1 };
            if question.is_empty() {
                (self.health.lag, self.health.obstacle) = (0, None);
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
            let Session { delivered, seq, acks, .. } = *session;
            let moved = if acks == Acks::ByFlow { self.requests.moved_to(log.last_seq) } else { String::new() };
            let headers =
                format!("NATS/1.0\r\nNats-Last-Consumer: {delivered}\r\nNats-Last-Stream: {seq}\r\n{moved}\r\n");
            out.push(Action::Tell { subject, headers, after });
        }
        let session = self.session();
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

    /// Goes past a delivery that needs nothing more than its acknowledgement.
    #[inline]
    fn pass(&mut self, reply: &[u8], message: &AckNumbers, out: &mut Vec<Action>) {
        self.health.lag = message.pending;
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
            _ => unreachable!("the caller has found a session"),
        }
    }
}
