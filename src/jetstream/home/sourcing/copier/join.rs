//! The steps from nothing to a session. Only answers decide which are taken.
//!
//! | Origin | Steps |
//! |---|---|
//! | this Leat, nats-server 2.15 | create a sourcing consumer, naming the identity of the stream |
//! | nats-server 2.14 | describe the stream, create a sourcing consumer, verify |
//! | older, limits | describe, create an ephemeral consumer, verify |
//! | earlier Leat, other retentions | describe, create or move a durable consumer, reset it, verify |
//! | nats-server up to 2.12, other retentions | describe, hold (interest), delete the durable consumer, create it, verify |
//! | with a configured `consumer` | reset it |
//!
//! To verify is to describe again: the stream may have been replaced since the first time. An account that exports only
//! its consumers describes nothing, and there both steps are left out.
//!
//! A sourcing consumer that replaces a durable one begins at [`Position::floor`], so that it acknowledges what the other
//! has left in a work queue.

use super::answer::Answer;
use super::requests::{Kind, Request, Start};
use super::session::{Acks, Session};
use super::{Action, Copier, PROBE_NS, Position, RETRY_NS_MAX, Stage, doubled};
use crate::base::clock::Tick;
use crate::jetstream::api::config::origins::reference_hash;
use crate::jetstream::api::config::stream::RetentionPolicy;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::limits::SEQ_MAX;

/// An origin that has answered probes and none of the requests beside them, so many times, does not describe its stream.
const LOST_DESCRIPTIONS_MAX: u32 = 3;
const INVALID_JSON: u16 = 10025;
const IDENTITY_MISMATCH: u16 = 10225;

/// What an origin understands. Each refusal leads to a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    /// Level 5 of the API: it checks and tells the identity of the stream.
    Identity,
    /// Level 4: sourcing consumers.
    Sourcing,
    /// Acknowledgements by flow control, and resets.
    FlowAcks,
    Basic,
}

/// A request that is not answered yet.
#[derive(Debug)]
pub(super) struct Asking {
    pub(super) inbox: String,
    step: Step,
}

#[derive(Debug)]
enum Step {
    Describe,
    Hold,
    /// Deletes a consumer that cannot be reset.
    Clear,
    /// With the subject of the deliveries.
    Create(Kind, String),
    Reset(String),
    Verify(Offer),
}

/// A consumer that waits for its subscriber.
#[derive(Debug)]
struct Offer {
    subject: String,
    /// What the origin has said of it.
    answer: Answer,
}

impl Copier {
    pub(super) fn join(&mut self, now: Tick, out: &mut Vec<Action>) {
        self.ask_retention(now, out);
        out.push(Action::Joining);
        if let Some(consumer) = self.origin().consumer.clone() {
            self.settle_estimate(false);
            let request = self.requests.reset(&consumer.name).expecting(None, "");
            return self.ask(now, Step::Reset(consumer.deliver_subject), request, out);
        }
        let needs_description = self.profile.dialect != Dialect::Identity
            || is_earlier_identity(&self.position.identity)
            || self.position.is_estimate;
        if needs_description && self.is_described() {
            self.ask(now, Step::Describe, self.requests.describe(), out);
        } else {
            self.choose_consumer(now, out);
        }
    }

    /// A description goes out again before each probe, so that no outage takes the one and spares the other.
    pub(super) fn repeat_description(&self, out: &mut Vec<Action>) {
        if let Stage::Asking(asking) = &self.stage
            && matches!(asking.step, Step::Describe)
        {
            out.push(Action::Ask { request: self.requests.describe(), reply: asking.inbox.clone() });
        }
    }

    /// A probe has been answered, and the request before it has not.
    pub(super) fn request_lost(&mut self, now: Tick, refusal: &Answer, out: &mut Vec<Action>) {
        let step = self.end_step(now, out);
        let is_invalid = refusal.error.as_ref().is_some_and(|error| error.err_code == INVALID_JSON);
        if is_invalid && self.origin().consumer.is_none() {
            self.profile.dialect = Dialect::Basic;
        }
        if matches!(step, Step::Describe) {
            self.profile.lost_descriptions += 1;
        } else {
            self.health.error =
                (self.losses > 0).then(|| self.requests.failure("the origin does not answer for the stream"));
        }
        self.losses = if matches!(step, Step::Describe) && !self.is_described() { 0 } else { self.losses + 1 };
    }

    pub(super) fn take_answer(&mut self, now: Tick, answer: Answer, out: &mut Vec<Action>) {
        let step = self.end_step(now, out);
        let is_cleared = |error: &ApiError| error.err_code == errors::CONSUMER_NOT_FOUND.err_code;
        if let Some(error) = answer.error.clone().filter(|error| !(matches!(step, Step::Clear) && is_cleared(error))) {
            return self.take_refusal(now, &step, error, out);
        }
        match step {
            Step::Describe => self.take_description(now, &answer, out),
            Step::Hold => self.clear(now, out),
            Step::Clear => self.create(now, Kind::ExplicitAcks, out),
            Step::Create(Kind::Sourcing, _) if !answer.config.sourcing => {
                // The origin has ignored what it does not know.
                self.delete_consumer(&answer.name, out);
                self.profile.dialect = Dialect::FlowAcks;
            }
            Step::Create(Kind::FlowAcks, subject) => {
                self.ask(now, Step::Reset(subject), self.requests.reset(&answer.name), out);
            }
            Step::Create(_, subject) | Step::Reset(subject) => {
                let offer = Offer { subject, answer };
                if self.profile.dialect != Dialect::Identity && self.is_described() {
                    self.ask(now, Step::Verify(offer), self.requests.describe(), out);
                } else {
                    self.accept(now, offer, out);
                }
            }
            Step::Verify(offer) if reference_hash(&answer.created) == self.position.identity => {
                self.accept(now, offer, out);
            }
            Step::Verify(offer) => self.delete_consumer(&offer.answer.name, out),
        }
    }

    fn is_described(&self) -> bool {
        self.profile.lost_descriptions < LOST_DESCRIPTIONS_MAX
    }

    fn ask(&mut self, now: Tick, step: Step, request: Request, out: &mut Vec<Action>) {
        let inbox = self.new_inbox(out);
        out.push(Action::Ask { request, reply: inbox.clone() });
        self.stage = Stage::Asking(Box::new(Asking { inbox, step }));
        self.due = now + doubled(PROBE_NS, self.losses, RETRY_NS_MAX);
    }

    /// Ends the wait for an answer. Unless another step follows, the copier joins again at once.
    fn end_step(&mut self, now: Tick, out: &mut Vec<Action>) -> Step {
        let Stage::Asking(asking) = std::mem::replace(&mut self.stage, Stage::Resting { since: now }) else {
            unreachable!("only a request is answered or lost")
        };
        out.push(Action::Unsubscribe(asking.inbox));
        self.leave(now, out);
        asking.step
    }

    fn take_refusal(&mut self, now: Tick, step: &Step, error: ApiError, out: &mut Vec<Action>) {
        self.losses = 0;
        let is_too_new = error.err_code == errors::API_LEVEL.err_code;
        let is_unknown =
            is_too_new || [INVALID_JSON, errors::WORKQUEUE_REQUIRES_ACK.err_code].contains(&error.err_code);
        match step {
            Step::Create(Kind::Sourcing, _) if error.err_code == IDENTITY_MISMATCH && self.expects_identity() => {
                self.is_estranged = self.requests.is_mirror();
                if !self.is_estranged {
                    self.move_to(Position::default(), out);
                }
            }
            Step::Create(Kind::Sourcing, _) if is_too_new && self.profile.dialect == Dialect::Identity => {
                self.profile.dialect = Dialect::Sourcing;
            }
            Step::Create(Kind::Sourcing, _) if is_unknown => self.profile.dialect = Dialect::FlowAcks,
            Step::Create(Kind::FlowAcks, _) if error.err_code == INVALID_JSON => self.profile.dialect = Dialect::Basic,
            _ => self.fail(now, Some(error), out),
        }
    }

    fn take_description(&mut self, now: Tick, answer: &Answer, out: &mut Vec<Action>) {
        let retention = answer.config.retention;
        (self.profile.retention, self.profile.lost_descriptions) = (Some(retention), 0);
        let identity = reference_hash(&answer.created);
        if self.position.identity == earlier_identity(&answer.created) {
            self.position.identity.clear();
            // An earlier Leat has copied a work queue from its beginning.
            self.position.floor = (retention == RetentionPolicy::WorkQueue).then_some(0);
        }
        let floor = answer.state.first_seq.saturating_sub(1);
        if let Err(error) = self.follow(&identity, floor, retention != RetentionPolicy::Limits, out) {
            return self.fail(now, Some(error), out);
        }
        self.notice_end(answer.state.last_seq, out);
        self.choose_consumer(now, out);
    }

    /// See [`Position::is_estimate`].
    fn settle_estimate(&mut self, holds: bool) {
        if std::mem::take(&mut self.position.is_estimate) && !holds {
            self.position.time = 0;
        }
    }

    fn choose_consumer(&mut self, now: Tick, out: &mut Vec<Action>) {
        self.settle_estimate(self.profile.retention == Some(RetentionPolicy::Limits));
        if is_earlier_identity(&self.position.identity) && !self.is_described() {
            self.position.identity.clear();
        }
        // An origin that is created again has put the position back to the start.
        self.requests.name_consumers(&mut self.position);
        match (self.profile.dialect, self.profile.retention) {
            (Dialect::Identity | Dialect::Sourcing, _) => self.create(now, Kind::Sourcing, out),
            // An origin that exports nothing but its consumers takes no explicit acknowledgements either.
            (_, Some(RetentionPolicy::Limits)) | (Dialect::Basic, None) => self.create(now, Kind::Ephemeral, out),
            (Dialect::FlowAcks, _) => self.create(now, Kind::FlowAcks, out),
            (Dialect::Basic, Some(RetentionPolicy::Interest)) => {
                let name = self.requests.name(Kind::Holder, &mut self.random);
                self.note_consumer(&name, out);
                let request = self.requests.create(Kind::Holder, &name, "", Start::First, &self.position);
                self.ask(now, Step::Hold, request, out);
            }
            (Dialect::Basic, Some(RetentionPolicy::WorkQueue)) => {
                // Such a queue keeps its messages without consumers, and admits only one for each subject.
                self.consumers.iter().for_each(|name| self.delete_consumer(name, out));
                self.clear(now, out);
            }
        }
    }

    fn clear(&mut self, now: Tick, out: &mut Vec<Action>) {
        let name = self.requests.name(Kind::ExplicitAcks, &mut self.random);
        self.ask(now, Step::Clear, self.requests.delete(&name), out);
    }

    fn create(&mut self, now: Tick, kind: Kind, out: &mut Vec<Action>) {
        let mut name = self.requests.name(kind, &mut self.random);
        // Such an origin checks no identity. If the request reaches a stream that was created again, the consumer has a
        // start that is not meant for that stream, and keeps it: so it must not be the one that serves it.
        let may_hold = self.profile.retention.is_some_and(|retention| retention != RetentionPolicy::Limits);
        if kind == Kind::Sourcing && self.profile.dialect == Dialect::Sourcing && may_hold {
            // A request that was meant for a stream with limits may have made one with the plain name.
            self.note_consumer(&name, out);
            name = self.requests.sourcing_name_at(&self.position.identity);
            self.note_consumer(&name, out);
        }
        let subject = self.requests.deliver_subject(&mut self.random);
        let unacknowledged = self.position.floor.filter(|floor| *floor < self.position.last);
        let start = match kind {
            // Its start cannot be changed later, and older work queues admit no other.
            Kind::FlowAcks => Start::First,
            Kind::ExplicitAcks if self.profile.retention == Some(RetentionPolicy::WorkQueue) => Start::First,
            _ if self.is_estranged => self.requests.start(&Position::default()),
            Kind::Sourcing => unacknowledged.map_or(self.requests.start(&self.position), |floor| Start::Seq(floor + 1)),
            _ => self.requests.start(&self.position),
        };
        let mut request = self.requests.create(kind, &name, &subject, start, &self.position);
        match kind {
            Kind::Sourcing => {
                let level = if self.profile.dialect == Dialect::Identity { 5 } else { 4 };
                let identity = if self.expects_identity() { &*self.position.identity } else { "" };
                request = request.expecting(Some(level), identity);
            }
            Kind::FlowAcks | Kind::ExplicitAcks | Kind::Holder => self.note_consumer(&name, out),
            Kind::Ephemeral => {}
        }
        self.ask(now, Step::Create(kind, subject), request, out);
    }

    fn expects_identity(&self) -> bool {
        !self.is_estranged && !self.position.identity.is_empty()
    }

    /// Begins a session with a consumer, if that suits the position.
    fn accept(&mut self, now: Tick, Offer { subject, answer }: Offer, out: &mut Vec<Action>) {
        let (is_mirror, is_own) = (self.requests.is_mirror(), self.origin().consumer.is_none());
        let acks = match &*answer.config.ack_policy {
            "flow_control" => Acks::ByFlow,
            _ if !is_own && is_mirror => return self.fail(now, Some(errors::MIRROR_NEEDS_FLOW_CONTROL), out),
            _ if !is_own => return self.fail(now, Some(errors::SOURCE_NEEDS_FLOW_CONTROL), out),
            "explicit" => Acks::Each,
            _ => Acks::None,
        };
        if !is_own && is_earlier_identity(&self.position.identity) {
            self.position.identity.clear();
        }
        let (floor, is_durable) = (answer.floor(), acks != Acks::None);
        let has_asked_for_more = self.is_estranged || self.position.floor.is_some();
        if let Err(error) = self.follow(&answer.identity, floor.unwrap_or(0), is_durable, out) {
            // A consumer that has outlasted the messages of a stream in memory may be all that keeps the new ones.
            if is_own && answer.created_at().is_none_or(|created| Some(created) > self.position.consumer_created) {
                self.delete_consumer(&answer.name, out);
            }
            return self.fail(now, Some(error), out);
        }
        // A configured consumer may have filters that its successor lacks.
        let durable_floor = floor.or(self.position.floor).filter(|_| is_durable && is_own);
        let consumer_created = answer.created_at().filter(|_| is_durable && is_own && is_mirror);
        if (durable_floor, consumer_created) != (self.position.floor, self.position.consumer_created) {
            self.move_to(Position { floor: durable_floor, consumer_created, ..self.position.clone() }, out);
        }
        // An ephemeral consumer begins before the position only if it was asked to, or the stream ends there.
        if let Some(floor) = floor.filter(|floor| !is_durable && *floor < self.position.last)
            && (has_asked_for_more || self.notice_end(floor, out))
        {
            return self.delete_consumer(&answer.name, out);
        }
        // Behind a filter the floor says nothing about the numbers that the origin has given.
        let may_skip =
            is_mirror && answer.num_pending == 0 && (self.position.last == 0 || self.origin().filters().is_empty());
        if let Some(floor) = floor.filter(|floor| may_skip && (self.position.last + 1..=SEQ_MAX).contains(floor)) {
            self.position.last = floor;
            out.push(Action::SkipTo(floor));
        }
        if is_durable && is_own {
            self.note_consumer(&answer.name, out);
        }
        (self.health.lag, self.losses, self.health.error) = (answer.num_pending, 0, None);
        let mut session = Session::new(now, subject, answer.name, acks);
        // A sourcing consumer also begins behind the end of a stream that has lost its last messages. Nothing waits for
        // this answer, as the origin need not export it.
        if self.profile.dialect == Dialect::Identity && is_own && self.position.last > 0 && answer.num_pending == 0 {
            let inbox = self.new_inbox(out);
            out.push(Action::Ask { request: self.requests.describe(), reply: inbox.clone() });
            session.end_inbox = Some(inbox);
        }
        self.begin_session(now, session, out);
    }

    /// Takes note of the identity of the origin, whose messages begin behind `floor`. A source copies a stream that was
    /// created again from its beginning. A mirror has given those numbers already.
    ///
    /// # Errors
    /// The mirror would have to pass over messages that the origin `holds` until they are copied.
    fn follow(&mut self, identity: &str, floor: u64, holds: bool, out: &mut Vec<Action>) -> Result<(), ApiError> {
        if identity.is_empty() || identity == self.position.identity {
            self.is_estranged = false;
            return Ok(());
        }
        let mut position = Position { identity: identity.to_owned(), ..self.position.clone() };
        let is_replaced = !self.position.identity.is_empty();
        position.floor.take_if(|_| is_replaced);
        if is_replaced && !self.requests.is_mirror() {
            (position.last, position.time) = (0, 0);
        } else if is_replaced && floor < position.last {
            if holds {
                return Err(self.renumbered());
            }
            self.health.complaint = Some(self.renumbered());
        }
        self.is_estranged = false;
        self.move_to(position, out);
        Ok(())
    }

    /// Takes note of the origin's last number. If that is before the position, the origin has lost its end or is another
    /// stream. A source then goes on by the time of its last copy; returns whether it does.
    pub(super) fn notice_end(&mut self, last: u64, out: &mut Vec<Action>) -> bool {
        if last >= self.position.last {
            return false;
        }
        if self.requests.is_mirror() {
            self.health.complaint = Some(self.renumbered());
            return false;
        }
        // The floor takes a durable consumer back, which would keep its start.
        self.move_to(Position { last: 0, floor: self.position.floor.map(|_| 0), ..self.position.clone() }, out);
        true
    }

    /// The error of a mirror whose origin gives numbers a second time.
    pub(super) fn renumbered(&self) -> ApiError {
        let last = self.position.last;
        self.requests.failure(format!("the origin has begun again: its messages up to {last} cannot be mirrored"))
    }

    fn move_to(&mut self, position: Position, out: &mut Vec<Action>) {
        self.position = position;
        out.push(Action::SavePosition);
    }
}

/// The identity that an earlier Leat has given to a stream that was created at this time.
fn earlier_identity(created: &str) -> String {
    format!("{:08x}", xxhash_rust::xxh3::xxh3_64(created.as_bytes()) as u32)
}

/// Whether an identity looks like one of those. No origin can check it.
fn is_earlier_identity(identity: &str) -> bool {
    identity.len() == 8 && identity.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}
