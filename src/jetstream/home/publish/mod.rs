//! Publishes to streams.

pub(super) mod append;
pub(super) mod atomic;
pub(super) mod circles;
mod complete;
pub(super) mod counters;
mod decimal;
pub(super) mod fast;
mod outrun;
pub(super) mod republish;
mod runs;
pub(super) mod schedules;
pub(super) mod throttle;

use std::borrow::Cow;
use std::collections::BTreeSet;

use self::append::{Origin, Rejection};
use self::circles::CircleGuard;
use self::counters::{Counter, Counters};
use self::decimal::Decimal;
use self::outrun::OutrunStreams;
use super::answers::Answers;
use super::backlog::Waiting;
use super::notes::Notes;
use super::positions::Positions;
use super::table::Streams;
use super::{Agenda, COPIES, Context, Home, StreamEntry};
use crate::auth::AccountNo;
use crate::base::subject::has_wildcard;
use crate::base::work::WorkMeter;
use crate::jetstream::api::answers::publish_failure;
use crate::jetstream::api::config::stream::RetentionPolicy;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::headers::{self, PublishHeaders, RollupHeader, Ttl};
use crate::shard::routing::crossing::fast_batch_reply;
use crate::shard::service::{Backpressure, Letter, Offer, ServiceMessage, Source, StreamOutcome};
use crate::storage::log::{Pending, StreamId};
use crate::storage::store::Messages;
use crate::storage::stream::{Admitted, Checks, Inbound, RefusalReason, Rollup, SubjectSeq};
use crate::wire::headers::header_value;

/// What a trace says of a message whose id is known.
const DUPLICATE: &str = "msgid is duplicate";

/// What nobody awaits is [excess](Offer::is_excess) behind a queue of this age, as every other stream of the log waits for it too.
const QUEUE_AGE_NS_MAX: i64 = 1_000_000_000;

/// What one home keeps from one publish to the next, beside the intakes of its streams.
#[derive(Debug, Default)]
pub(in crate::jetstream) struct Publishing {
    /// Publishers that wait for room in the log.
    log_pressure: Backpressure,
    outrun: OutrunStreams,
    /// Streams that may have atomic batches which are not complete.
    batching: BTreeSet<StreamId>,
    circles: CircleGuard,
    /// Why the last publish that was not stored was not, for traces.
    refusal: Option<Cow<'static, str>>,
    /// For the text of an acknowledgement.
    scratch: Vec<u8>,
}

/// Stores and purges messages, with the notes, republishes and answers that follow. It opens and closes no stream.
pub(super) struct Writer<'a> {
    pub(super) publishing: &'a mut Publishing,
    pub(super) streams: &'a mut Streams,
    pub(super) agenda: &'a mut Agenda,
    pub(super) positions: &'a mut Positions,
    pub(super) schedule_notes: &'a mut Notes,
}

/// A publish that cannot be decided yet.
#[derive(Debug)]
pub(super) struct WaitingPublish {
    account: AccountNo,
    source: Source,
    /// Subject, reply, headers and payload.
    text: Box<[u8]>,
    subject_bytes: usize,
    reply_bytes: usize,
    header_bytes: usize,
    pub(super) is_dead_letter: bool,
}

/// A publish.
#[derive(Clone, Copy)]
pub(super) struct Publish<'a> {
    account: AccountNo,
    source: Source,
    subject: &'a [u8],
    reply: &'a [u8],
    headers: &'a [u8],
    payload: &'a [u8],
    /// It has come to the stream's subscription for those, and not to one of its subjects.
    is_dead_letter: bool,
}

/// It depends on what has to be read first.
#[derive(Debug)]
pub(super) struct Undecided;

/// Why a message is not stored, or not yet.
pub(super) enum Objection {
    /// Something has to be read first.
    Later,
    /// The publisher is told this when what it depends on is flushed.
    Refused(ApiError, Pending),
    /// The publisher has been told already.
    Answered,
}

impl From<ApiError> for Objection {
    fn from(error: ApiError) -> Self {
        Self::Refused(error, Pending::NONE)
    }
}

/// What is stored in the place of what was sent.
struct Altered {
    headers: Vec<u8>,
    payload: Vec<u8>,
    /// The value that this brings about.
    counter: Option<Counter>,
}

impl Altered {
    fn apply<'a>(publish: Publish<'a>, altered: &'a Option<Self>) -> Publish<'a> {
        let Some(Self { headers, payload, .. }) = altered else { return publish };
        Publish { headers, payload, ..publish }
    }
}

impl<'a> From<&ServiceMessage<'a>> for Publish<'a> {
    fn from(mail: &ServiceMessage<'a>) -> Self {
        let ServiceMessage { account, source, subject, reply, headers, payload, .. } = *mail;
        Self { account, source, subject, reply, headers, payload, is_dead_letter: mail.tag & COPIES != 0 }
    }
}

impl Publish<'_> {
    /// Whether it may have a wildcard to look for, or complete a batch that has.
    pub(super) fn may_scan(&self) -> bool {
        let names = ["Nats-Expected-Last-Subject-Sequence-Subject", "Nats-Batch-Commit"];
        has_wildcard(self.subject) || names.iter().any(|name| header_value(self.headers, name).is_some())
    }
}

impl WaitingPublish {
    pub(super) fn new(publish: &Publish<'_>) -> Self {
        let Publish { account, source, subject, reply, headers, payload, is_dead_letter } = *publish;
        let text = [subject, reply, headers, payload].concat().into();
        let (subject_bytes, reply_bytes, header_bytes) = (subject.len(), reply.len(), headers.len());
        Self { account, source, text, subject_bytes, reply_bytes, header_bytes, is_dead_letter }
    }

    pub(super) fn bytes(&self) -> usize {
        self.text.len()
    }

    fn with_headers(&self, headers: &[u8]) -> Self {
        Self::new(&Publish { headers, ..self.publish() })
    }

    /// The same as it came to the service.
    pub(super) fn mail(&self) -> ServiceMessage<'_> {
        let Publish { account, source, subject, reply, headers, payload, .. } = self.publish();
        ServiceMessage {
            account,
            tag: 0,
            source,
            subject,
            shown: None,
            reply,
            headers,
            payload,
            request: None,
            awaited: None,
            replies: None,
        }
    }

    pub(super) fn publish(&self) -> Publish<'_> {
        let (subject, rest) = self.text.split_at(self.subject_bytes);
        let (reply, rest) = rest.split_at(self.reply_bytes);
        let (headers, payload) = rest.split_at(self.header_bytes);
        let Self { account, source, is_dead_letter, .. } = *self;
        Publish { account, source, subject, reply, headers, payload, is_dead_letter }
    }
}

impl Publishing {
    pub(super) fn turn(&mut self, context: &mut Context<'_>, streams: &Streams, answers: &mut Answers) {
        self.log_pressure.follow(&context.store, context.out);
        self.outrun.review(context, answers);
        self.batching.retain(|of| streams.get(*of).is_some_and(|entry| entry.intake.batches.bytes() > 0));
    }

    pub(super) fn batch_bytes(&self, streams: &Streams) -> usize {
        streams.intakes(&self.batching).map(|intake| intake.batches.bytes()).sum()
    }

    pub(super) fn rest(&mut self) {
        self.scratch = Vec::new();
    }

    /// Why a publish was not stored, if one was not since the last call.
    pub(in crate::jetstream) fn take_refusal(&mut self) -> Option<String> {
        self.refusal.take().map(Into::into)
    }
}

impl Streams {
    /// What a stream would make of a message, as far as it can tell at once.
    pub(in crate::jetstream) fn foresee(
        &self,
        context: &mut Context<'_>,
        of: StreamId,
        mail: &ServiceMessage<'_>,
    ) -> Option<StreamOutcome> {
        let entry = self.get(of).filter(|_| context.store.draft(of).is_some())?;
        let mapped = entry.mapped(mail.subject, context.random);
        let publish = Publish { subject: mapped.as_deref().unwrap_or(mail.subject), ..Publish::from(mail) };
        let said = PublishHeaders::parse(publish.headers);
        let inbound =
            entry.early_error(&publish, &said).map_or_else(|| entry.inbound(context, of, &publish, &said), Err);
        let (nointerest, error) = match inbound {
            Err(error) => (false, Some(error.description)),
            Ok((message, objection)) => match context.store.foresee(context.now, of, &message) {
                Ok(true) => (false, Some(DUPLICATE.into())),
                Ok(false) | Err(RefusalReason::Unsettled | RefusalReason::BadSubject) => {
                    (message.unwanted, objection.map(|error| error.description))
                }
                Err(why) => (false, Some(self.refusal(context, of, why).description)),
            },
        };
        Some(StreamOutcome {
            stream: entry.config.name.to_string(),
            subject: Some(String::from_utf8_lossy(publish.subject).into_owned()),
            nointerest,
            error: error.map(Into::into),
        })
    }

    /// Remembers what a message has made of the counter of its subject.
    pub(super) fn note_counter(
        &mut self,
        context: &Context<'_>,
        of: StreamId,
        subject: &[u8],
        seq: u64,
        counter: Option<Counter>,
    ) {
        let Some(counter) = counter else { return };
        let committed = context.store.stream(of).expect("the store has each stream of the home").last_seq();
        self[of].intake.counters.remember(subject, seq, counter, committed);
    }

    /// What a publisher is told.
    fn refusal(&self, context: &mut Context<'_>, of: StreamId, why: RefusalReason) -> ApiError {
        if why != RefusalReason::LastId {
            return refusal_of(why);
        }
        let known = self.get(of).and_then(|entry| entry.intake.last_id.clone());
        let id = known.or_else(|| last_id(context, of)).unwrap_or_default();
        ApiError::wrong_last_id(&String::from_utf8_lossy(&id))
    }
}

impl Writer<'_> {
    /// Stores a message, and answers when it is flushed.
    fn store_message(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        publish: &Publish<'_>,
    ) -> Result<(), Undecided> {
        if let Some(reply) = fast_batch_reply(publish.reply, publish.headers) {
            return self.take_fast(context, of, publish, &reply);
        }
        match self.store_one(context, of, publish) {
            Ok((Admitted { seq, after, duplicate: true, .. }, _)) => {
                self.publishing.refusal = Some(DUPLICATE.into());
                self.acknowledge(context, of, publish, seq, after, b",\"duplicate\": true");
            }
            Ok((Admitted { seq, after, .. }, None)) => self.acknowledge(context, of, publish, seq, after, b""),
            Ok((Admitted { seq, after, .. }, Some(counter))) => {
                let more = format!(",\"val\":\"{counter}\"");
                self.acknowledge(context, of, publish, seq, after, more.as_bytes());
            }
            Err(Objection::Later) => return Err(Undecided),
            Err(Objection::Refused(error, after)) => self.refuse_publish(context, of, publish, after, &error),
            Err(Objection::Answered) => {}
        }
        Ok(())
    }

    /// Stores a message that is none of a fast batch. Returns the value of its counter, too.
    #[inline]
    fn store_one(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        publish: &Publish<'_>,
    ) -> Result<(Admitted, Option<Decimal>), Objection> {
        let entry = &self.streams[of];
        let mapped = entry.mapped(publish.subject, context.random);
        let cleaned;
        let mut publish = Publish { subject: mapped.as_deref().unwrap_or(publish.subject), ..*publish };
        let mut said = PublishHeaders::default();
        if !publish.headers.is_empty() {
            said = PublishHeaders::parse(publish.headers);
            if said.is_to_be_cleaned {
                cleaned = headers::cleaned(publish.headers);
                publish.headers = &cleaned;
                said = PublishHeaders::parse(publish.headers);
            }
            if said.batch_id.is_some() {
                self.take_part(context, of, &publish, &said)?;
                return Err(Objection::Answered);
            }
        }
        if let Some(error) = entry.early_error(&publish, &said) {
            return Err(error.into());
        }
        let mut altered = None;
        if entry.alters(&said) {
            altered = entry.alter(context, of, &publish, &said, &Counters::default())?;
        }
        let publish = Altered::apply(publish, &altered);
        if altered.is_some() {
            said = PublishHeaders::parse(publish.headers);
        }
        let (mut message, objection) = entry.inbound(context, of, &publish, &said)?;
        // Who repeats a compare-and-set after a failover has outdated its expectation.
        message.checks.is_replicated = entry.config.replicas() > 1;
        let mut origin = Origin::Client;
        if publish.is_dead_letter {
            (message.id, origin) = (said.id.map(hash_of_letter), Origin::DeadLetter);
        }
        let admitted = match self.append(context, of, Messages::One(&message), origin) {
            Ok(admitted) if admitted.duplicate => return Ok((admitted, None)),
            Ok(admitted) => admitted,
            Err(Rejection::Later) => return Err(Objection::Later),
            Err(Rejection::Quota(error)) => return Err(error.into()),
            Err(Rejection::Refused { why, after, .. }) => {
                let objection = objection.filter(|_| why == RefusalReason::BadSubject);
                let error = objection.unwrap_or_else(|| self.streams.refusal(context, of, why));
                return Err(Objection::Refused(error, after));
            }
        };
        let counter = altered.as_ref().and_then(|altered| altered.counter.clone());
        let value = counter.as_ref().map(|counter| counter.value.clone());
        self.streams.note_counter(context, of, publish.subject, admitted.seq, counter);
        Ok((admitted, value))
    }

    /// Tells a publisher the number of its message when that is flushed. `more` has further members of the answer.
    #[inline]
    fn acknowledge(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        publish: &Publish<'_>,
        seq: u64,
        after: Pending,
        more: &[u8],
    ) {
        if publish.reply.is_empty() {
            return;
        }
        let entry = &self.streams[of];
        if entry.config.no_ack {
            return;
        }
        let answer = &mut self.publishing.scratch;
        answer.clear();
        answer.extend_from_slice(&entry.ack_head);
        answer.extend_from_slice(itoa::Buffer::new().format(seq).as_bytes());
        answer.extend_from_slice(more);
        if publish.is_dead_letter {
            // For the backup, which has to tell the stream from others of its name.
            answer.extend_from_slice(format!(",\"created\":{}}}", entry.created).as_bytes());
            // No client can bring about a message with this purpose, whatever reply subject it names.
            let letter = Letter::request(publish.account, publish.reply);
            return self.agenda.answers.push_message(context, of, after, &letter, b"", answer);
        }
        answer.push(b'}');
        self.agenda.answers.push_ack(context, of, after, publish.account, publish.reply, answer);
    }

    pub(super) fn refuse_publish(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        publish: &Publish<'_>,
        after: Pending,
        error: &ApiError,
    ) {
        self.publishing.refusal = Some(error.description.clone());
        let entry = &self.streams[of];
        if entry.config.no_ack {
            return;
        }
        let answer = publish_failure(&entry.config.name, error);
        self.agenda.answers.push_ack(context, of, after, publish.account, publish.reply, &answer);
    }
}

impl Home {
    #[inline]
    pub(super) fn writer(&mut self) -> Writer<'_> {
        let Self { publishing, streams, agenda, positions, schedule_notes, .. } = self;
        Writer { publishing, streams, agenda, positions, schedule_notes }
    }

    /// Takes a message that a stream listens to.
    #[inline]
    pub(in crate::jetstream) fn publish(&mut self, context: &mut Context<'_>, of: StreamId, mail: &ServiceMessage<'_>) {
        let publish = Publish::from(mail);
        let Some(entry) = self.streams.get(of) else { return };
        if entry.config.is_session_store() {
            return self.publish_to_sessions(context, of, mail);
        }
        let offer = |context: &Context<'_>| {
            let is_late = context.store.queue_age_ns(context.now, of) >= QUEUE_AGE_NS_MAX;
            Offer { is_excess: is_late && mail.reply.is_empty(), ..Offer::new(mail.source, mail.bytes()) }
        };
        if !context.store.has_room()
            && !entry.charge.is_memory()
            && !self.publishing.log_pressure.admits(&context.store, &context.server.budget, offer(context), context.out)
        {
            return self.writer().refuse_publish(context, of, &publish, Pending::NONE, &errors::TOO_MANY_REQUESTS);
        }
        if !self.publishing.outrun.admits(context, &mut self.agenda.answers, of, mail) {
            return self.overflow(context, of, &Waiting::Publish(WaitingPublish::new(&publish)));
        }
        let is_in_line = !entry.intake.backlog.is_empty() || self.backlogs.budget.defers(of, &publish);
        if entry.is_replica && !context.store.has_room_in(of) && !self.throttles.admits(context, of, offer(context)) {
            return self.writer().refuse_publish(context, of, &publish, Pending::NONE, &errors::TOO_MANY_REQUESTS);
        }
        if is_in_line || self.store_metered(context, of, &publish).is_err() {
            self.keep_waiting(context, of, mail.source, Waiting::Publish(WaitingPublish::new(&publish)));
        }
    }

    /// [`Writer::store_message`], at the expense of the turn's budget.
    #[inline]
    pub(super) fn store_metered(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        publish: &Publish<'_>,
    ) -> Result<(), Undecided> {
        let meter = WorkMeter::start();
        let outcome = self.writer().store_message(context, of, publish);
        self.backlogs.budget.charge(of, meter);
        outcome
    }
}

/// What a publisher is told, but for the id of another message.
pub(super) fn refusal_of(why: RefusalReason) -> ApiError {
    match why {
        RefusalReason::LastSeq { last } | RefusalReason::LastSubjectSeq { last } => ApiError::wrong_last_sequence(last),
        RefusalReason::LastId => ApiError::wrong_last_id(""),
        RefusalReason::MessageTooLarge => errors::MESSAGE_TOO_LARGE,
        RefusalReason::BadSubject => ApiError::store("message too large"),
        RefusalReason::ExpiryNotAllowed => errors::TTL_DISABLED,
        RefusalReason::MaxMessages => ApiError::store("maximum messages exceeded"),
        RefusalReason::MaxBytes => ApiError::store("maximum bytes exceeded"),
        RefusalReason::MaxPerSubject => ApiError::store("maximum messages per subject exceeded"),
        RefusalReason::IdsTooFarApart => errors::IDS_TOO_FAR_APART,
        RefusalReason::TimeUncertain => ApiError::store("the clocks of the servers disagree"),
        RefusalReason::Full => errors::INSUFFICIENT_RESOURCES,
        RefusalReason::NotFound | RefusalReason::DuplicateInBatch { .. } | RefusalReason::Unsettled => {
            errors::STREAM_NOT_FOUND
        }
    }
}

/// The id of the last message, from its headers.
fn last_id(context: &mut Context<'_>, of: StreamId) -> Option<Vec<u8>> {
    let last = context.store.draft(of)?.last_seq();
    let mut id = None;
    let take = |message: &crate::storage::log::Message<'_>| {
        id = header_value(message.headers, "Nats-Msg-Id").map(Into::into);
    };
    context.store.get(of, last, take).ok()?;
    id
}

impl StreamEntry {
    /// What the subject of a message becomes; `None` if it stays.
    #[inline]
    pub(super) fn mapped(&self, subject: &[u8], random: &mut fastrand::Rng) -> Option<Vec<u8>> {
        self.mappings.as_ref()?.map(subject, &mut |below| random.u32(..below))
    }

    fn note_last_id(&mut self, id: Option<&[u8]>) {
        match id {
            Some(id) => {
                let last = self.intake.last_id.get_or_insert_default();
                last.clear();
                last.extend_from_slice(id);
            }
            None => self.intake.last_id = None,
        }
    }

    /// What publishers hear before anything that depends on other messages.
    #[inline]
    fn early_error(&self, publish: &Publish<'_>, said: &PublishHeaders<'_>) -> Option<ApiError> {
        if self.config.sealed {
            return Some(errors::SEALED);
        }
        if self.is_too_large(publish) {
            return Some(errors::MESSAGE_TOO_LARGE);
        }
        if said.is_too_long {
            return Some(errors::HEADERS_TOO_LARGE);
        }
        said.increment_error(self.config.allow_msg_counter, !publish.payload.is_empty())
    }

    #[inline]
    pub(super) fn is_too_large(&self, publish: &Publish<'_>) -> bool {
        let max = self.config.max_msg_size;
        max >= 0 && (publish.headers.len() + publish.payload.len()) as i64 > max
    }

    /// Whether something else may be stored than what was sent.
    #[inline]
    fn alters(&self, said: &PublishHeaders<'_>) -> bool {
        self.config.allow_msg_counter
            || said.ttl.is_some() && self.config.subject_delete_marker_ttl > 0
            || said.schedule.is_some() && self.config.allow_msg_schedules
    }

    /// What is stored instead of what was sent; `None` for the same. `ahead` are the counters of earlier messages of the
    /// same batch.
    fn alter(
        &self,
        context: &mut Context<'_>,
        of: StreamId,
        publish: &Publish<'_>,
        said: &PublishHeaders<'_>,
        ahead: &Counters,
    ) -> Result<Option<Altered>, Objection> {
        if let Some(increment) = said.increment.filter(|_| self.config.allow_msg_counter) {
            let mut counter = match ahead.of_batch(publish.subject) {
                Some(counter) => counter,
                None => self.intake.counters.current(context, of, publish.subject)?,
            };
            counter.add(increment);
            let (headers, payload) = counter.written(publish.headers);
            return Ok(Some(Altered { headers, payload, counter: Some(counter) }));
        }
        if let Some(headers) = schedules::as_schedule(publish.headers, said).filter(|_| self.config.allow_msg_schedules)
        {
            return Ok(Some(Altered { headers, payload: publish.payload.to_vec(), counter: None }));
        }
        let headers = self.with_longer_ttl(publish.headers, said);
        Ok(headers.map(|headers| Altered { headers, payload: publish.payload.to_vec(), counter: None }))
    }

    /// The headers of a message that would go before its marker does, so that it does not.
    pub(super) fn with_longer_ttl(&self, headers: &[u8], said: &PublishHeaders<'_>) -> Option<Vec<u8>> {
        let least = self.config.subject_delete_marker_ttl / 1_000_000_000;
        let is_short = matches!(said.ttl(), Ok(Some(Ttl::Seconds(seconds))) if seconds < least);
        let is_longer = is_short && self.config.max_msgs_per_subject != 1;
        is_longer.then(|| headers::with_field(headers, "Nats-TTL", &least.to_string()))
    }

    /// What is wrong with a message beside what the engine looks at.
    fn objection(
        &self,
        context: &mut Context<'_>,
        of: StreamId,
        publish: &Publish<'_>,
        said: &PublishHeaders<'_>,
    ) -> Option<ApiError> {
        if said.concerns_schedules()
            && let Some(error) = self.schedule_error(context, of, publish, said)
        {
            return Some(error);
        }
        if let Some(error) = said.source_error() {
            return Some(error);
        }
        if self.config.allow_msg_counter && said.increment.is_none() {
            return Some(errors::COUNTER_MISSING);
        }
        if said.rollup.is_some() && (!self.config.allow_rollup_hdrs || self.config.deny_purge) {
            return Some(ApiError::rollup("rollup not permitted"));
        }
        said.rollup().err().or_else(|| said.ttl().err())
    }

    /// The message as the engine takes it, if the stream's rules allow it; and what is told if the engine says that its
    /// subject is bad.
    #[inline(always)]
    fn inbound<'a>(
        &self,
        context: &mut Context<'_>,
        of: StreamId,
        publish: &Publish<'a>,
        said: &PublishHeaders<'a>,
    ) -> Result<(Inbound<'a>, Option<ApiError>), ApiError> {
        let mut objection = None;
        let config = &*self.config;
        let Publish { subject, headers: block, payload, .. } = *publish;
        let mut message = Inbound { subject, headers: block, payload, ..Inbound::default() };
        if !block.is_empty() {
            if said.expected_stream.is_some_and(|expected| expected != config.name.as_bytes()) {
                return Err(errors::WRONG_STREAM);
            }
            let ttl = said.ttl().unwrap_or_default();
            if ttl.is_some() && !config.allow_msg_ttl {
                return Err(errors::TTL_DISABLED);
            }
            if said.expected_subject.is_some() && said.expected_last_subject_seq.is_none() {
                return Err(errors::SEQUENCE_MISSING);
            }
            message.rollup = rollup_of(said);
            message.expires = ttl.map(|ttl| ttl.after(context.now.time()));
            message.id = said.id.map(hash);
            message.checks = checks_of(said, subject);
            if config.allow_msg_schedules && said.schedule.is_none() {
                message.ends = said.scheduler.unwrap_or_default();
            }
            objection = self.objection(context, of, publish, said);
            if objection.is_some() {
                // Publishers hear first what the engine says of sequences and ids. It refuses this message after that.
                message.subject = b"";
                if said.concerns_schedules() || said.source_error().is_some() {
                    (message.id, message.checks.last_id) = (None, None);
                }
            }
        } else if config.allow_msg_counter {
            // As above.
            (message.subject, objection) = (b"", Some(errors::COUNTER_MISSING));
        }
        if config.retention == RetentionPolicy::Interest {
            message.unwanted = context.store.is_unwanted(of, publish.subject);
        }
        Ok((message, objection))
    }
}

/// What a message on `subject` expects of the stream.
#[inline]
fn checks_of<'a>(said: &PublishHeaders<'a>, subject: &'a [u8]) -> Checks<'a> {
    let filter = said.expected_subject.unwrap_or(subject);
    Checks {
        last_subject_seq: said.expected_last_subject_seq.map(|seq| SubjectSeq { filter, seq }),
        last_seq: said.expected_last_seq,
        last_id: said.expected_last_id.map(hash),
        is_replicated: false,
    }
}

/// What a message replaces.
pub(super) fn rollup_of(said: &PublishHeaders<'_>) -> Rollup {
    match said.rollup() {
        Ok(Some(RollupHeader::Subject)) => Rollup::Subject,
        Ok(Some(RollupHeader::All)) => Rollup::Stream,
        Ok(None) | Err(_) => Rollup::Nothing,
    }
}

/// An id as the engine remembers it. Part of what is stored: another function would forget the ids of before.
pub(super) fn hash(id: &[u8]) -> u128 {
    xxhash_rust::xxh3::xxh3_128(id)
}

/// The same for a dead letter, whose id a client could foresee and use first. No value of a header has a line break.
fn hash_of_letter(id: &[u8]) -> u128 {
    hash(&[b"\r\n", id].concat())
}
