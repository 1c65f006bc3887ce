//! The state machine that copies one origin: how far it is, what it waits for, and when it begins again.

use super::PATIENCE_NS;
use super::client::{Acknowledges, OriginClient};
use super::copy::{Delivery, Provenance};
use super::search::{Searched, search};
use super::told::Told;
use crate::auth::accounts::mapping::Mappings;
use crate::base::clock::Tick;
use crate::jetstream::api::config::origins::StreamSourceInfo;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::limits::SEQ_MAX;
use crate::jetstream::api::subjects::{AckNumbers, FLOW_CONTROL};
use crate::jetstream::home::answers::Answers;
use crate::jetstream::home::positions::Position;
use crate::jetstream::home::publish::{Objection, Undecided};
use crate::jetstream::home::{Context, Timer, Timers};
use crate::shard::routing::crossing::ANSWER_PREFIX;
use crate::shard::service::{Letter, Outbox, ServiceMessage};
use crate::storage::log::{Incarnation, Pending};
use crate::wire::headers::header_value;

/// How long another account may take to say what its stream is like: it may offer no more than its consumers.
const PATIENCE_ABROAD_NS: i64 = 500_000_000;
/// Time before another try, which doubles with each failure.
const RETRY_NS: i64 = 250_000_000;
const RETRIES_DOUBLED: u32 = 7;
/// Messages that one turn looks through for the last ones of a stream's sources, at least one for each.
const SEARCHED: usize = 2000;
/// Turns come no sooner while the store has no room.
const ROOM_NS: i64 = 5_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Looks which message was copied last; up to this number.
    Searching(u64),
    /// Waits for the next try.
    Resting,
    /// Has asked what the origin is like.
    Asking,
    /// Has asked for a consumer.
    Joining,
    /// Has asked a consumer that lasts to begin behind the last message.
    Resetting,
    Copying,
}

/// The copy of one stream.
#[derive(Debug)]
pub(super) struct Sourcer {
    /// The stream that copies, and the place of this among its sourcers.
    of: Incarnation,
    place: usize,
    client: OriginClient,
    mappings: Mappings,
    stage: Stage,
    /// When it is looked after again.
    due: Tick,
    /// The last message of the origin that was taken.
    last: u64,
    /// Its number here.
    stored: u64,
    /// The life of the origin that it belongs to; empty if that is not known.
    life: String,
    /// The number of the last delivery.
    delivered: u64,
    lag: u64,
    heard: Option<Tick>,
    failures: u32,
    error: Option<ApiError>,
    /// What the last copy waits for.
    after: Pending,
    /// A question about the flow that is answered when there is room.
    asked: Option<Vec<u8>>,
    /// Where it was when it began.
    noted: Position,
}

impl Sourcer {
    /// `last` is the last number of the stream `of`, which has this configuration.
    pub(super) fn new(
        of: Incarnation,
        place: usize,
        config: &StreamConfig,
        client: OriginClient,
        last: u64,
        noted: Position,
    ) -> Self {
        let is_mirror = config.mirror.is_some();
        Self {
            of,
            place,
            mappings: client.origin().mappings(),
            client,
            stage: if is_mirror { Stage::Resting } else { Stage::Searching(last) },
            due: Tick::MIN,
            last: if is_mirror { last } else { 0 },
            stored: last,
            life: String::new(),
            delivered: 0,
            lag: 0,
            heard: None,
            failures: 0,
            error: None,
            after: Pending::NONE,
            asked: None,
            noted,
        }
    }

    pub(super) fn client(&self) -> &OriginClient {
        &self.client
    }

    pub(super) fn provenance(&self) -> Provenance<'_> {
        let Self { client, mappings, life, .. } = self;
        Provenance { origin: client.origin(), mappings, name: client.inbox(), life }
    }

    /// How far it is.
    pub(super) fn info(&self, now: Tick, config: &StreamConfig) -> StreamSourceInfo {
        let origin = self.client.origin();
        StreamSourceInfo {
            name: origin.name.clone(),
            external: origin.external.clone(),
            lag: self.lag,
            seq: (config.mirror.is_none() && self.last > 0).then_some(self.last),
            active: self.heard.map_or(-1, |heard| now - heard),
            error: self.error.clone(),
            filter_subject: origin.filter_subject.clone(),
            subject_transforms: origin.subject_transforms.clone(),
        }
    }

    /// Ends it, and its consumer at the origin.
    pub(super) fn stop(mut self, out: &mut Outbox) {
        self.client.delete_consumer(out);
    }

    /// Goes on with what waits, or begins again if the origin has been silent for too long.
    pub(super) fn look_after(
        &mut self,
        context: &mut Context<'_>,
        answers: &mut Answers,
        timers: &mut Timers,
        config: &StreamConfig,
    ) {
        let now = context.now.tick();
        let is_flushed = context.store.stream(self.of).is_none_or(|stream| stream.last_seq() >= self.stored);
        let is_external = self.client.origin().external.is_some();
        match self.stage {
            _ if self.due > now => {}
            // The last copy would not be found yet, and could still get lost while its origin takes it for safe.
            Stage::Searching(_) | Stage::Resting if !is_flushed => self.due = now + RETRY_NS,
            Stage::Searching(upto) => self.search(context, upto, SEARCHED.div_ceil(config.origins().count())),
            Stage::Resting => {
                self.stage = Stage::Asking;
                self.due = now + if is_external { PATIENCE_ABROAD_NS } else { PATIENCE_NS };
                self.client.ask_for_info(context.out);
            }
            Stage::Asking if is_external => self.join(context, &Told::default(), config),
            Stage::Copying if self.asked.is_some() => self.answer_flow(context, answers),
            Stage::Copying if self.heard.is_some_and(|heard| heard + PATIENCE_NS > now) => self.due = now + PATIENCE_NS,
            Stage::Asking | Stage::Joining | Stage::Resetting | Stage::Copying => self.fail(context, None),
        }
        // What waits for a read or for room is looked at in a later turn.
        self.wake_at(timers, self.due.max(now + 1));
    }

    /// Takes a heartbeat, or a question about the flow.
    pub(super) fn take_status(
        &mut self,
        context: &mut Context<'_>,
        answers: &mut Answers,
        timers: &mut Timers,
        mail: &ServiceMessage<'_>,
    ) {
        (self.heard, self.failures) = (Some(context.now.tick()), 0);
        if self.asked.is_none() && header_value(mail.headers, "Nats-Consumer-Stalled").is_some() {
            // Where accounts do not share the subjects of flow control, the answers do not arrive.
            self.error = Some(errors::STALLED);
        }
        // The answer counts as a request, so it goes to no other API than flow control, directly or by an import.
        if mail.reply.starts_with(FLOW_CONTROL) || mail.reply.starts_with(ANSWER_PREFIX) {
            self.asked = Some(mail.reply.to_vec());
            self.answer_flow(context, answers);
            self.wake_at(timers, self.due);
        }
    }

    /// Takes an answer of the origin's API. For a mirror it may return a number up to which the origin has no messages
    /// any more.
    pub(super) fn take_answer(
        &mut self,
        context: &mut Context<'_>,
        timers: &mut Timers,
        config: &StreamConfig,
        json: &[u8],
    ) -> Option<u64> {
        let told: Told = serde_json::from_slice(json).ok()?;
        let (now, is_mirror, origin) = (context.now.tick(), config.mirror.is_some(), self.client.origin());
        let mut gone = None;
        if let Some(error) = told.error() {
            if error == errors::WORKQUEUE_REQUIRES_ACK && origin.external.is_some() {
                // Another account need not say what its stream is like.
                self.client.switch_to_flow_acks();
                self.join(context, &Told::default(), config);
            } else {
                self.fail(context, Some(error));
            }
        } else if self.stage == Stage::Asking {
            self.join(context, &told, config);
            gone = told.state.filter(|_| is_mirror).map(|state| state.first_seq.saturating_sub(1));
        } else if told.name.as_deref() != Some(self.client.consumer()) {
            return None;
        } else if self.stage == Stage::Joining && self.acknowledges() {
            self.reset(context);
        } else if origin.consumer.is_some() && !told.acknowledges_by_flow() {
            let error = if is_mirror { errors::MIRROR_NEEDS_FLOW_CONTROL } else { errors::SOURCE_NEEDS_FLOW_CONTROL };
            self.fail(context, Some(error));
        } else if matches!(self.stage, Stage::Joining | Stage::Resetting) {
            (self.stage, self.heard, self.due) = (Stage::Copying, Some(now), now + PATIENCE_NS);
        }
        self.wake_at(timers, self.due);
        gone.filter(|seq| *seq <= SEQ_MAX)
    }

    /// Whether a delivery is the next one. If one is missing before it, the copy begins again.
    pub(super) fn accept(&mut self, context: &mut Context<'_>, timers: &mut Timers, numbers: &AckNumbers) -> bool {
        let joins = if self.acknowledges() { Stage::Resetting } else { Stage::Joining };
        if self.stage != joins && self.stage != Stage::Copying {
            return false;
        }
        (self.heard, self.lag) = (Some(context.now.tick()), numbers.pending);
        // After a reset; what was under way before it may have been taken meanwhile.
        let begins_anew = self.acknowledges() && numbers.delivery == 1;
        let is_next = numbers.delivery == self.delivered + 1 || begins_anew;
        // In another stage it was sent before the reset.
        if !is_next && self.stage == Stage::Copying {
            self.fail(context, None);
            self.wake_at(timers, self.due);
        }
        is_next
    }

    /// What commits the copy of message `seq`, if that came before and its acknowledgement was lost.
    pub(super) fn earlier_copy(&self, context: &Context<'_>, seq: u64) -> Option<Pending> {
        (seq <= self.last).then(|| context.store.pending_of(self.of, self.stored))
    }

    /// Learns what has become of a delivery that it has accepted, and acknowledges it when its copy is committed.
    pub(super) fn settle(
        &mut self,
        context: &mut Context<'_>,
        answers: &mut Answers,
        timers: &mut Timers,
        delivery: &Delivery<'_>,
        copied: Result<Pending, Objection>,
    ) -> Result<(), Undecided> {
        let seq = delivery.numbers.seq;
        match copied {
            Err(Objection::Later) => return Err(Undecided),
            Err(Objection::Answered) => {}
            Ok(after) => {
                (self.last, self.stored) = (self.last.max(seq), context.draft(self.of).last_seq());
                (self.failures, self.error) = (0, None);
                match self.client.acknowledges() {
                    Acknowledges::Nothing => {}
                    Acknowledges::Each => {
                        let letter = Letter::request(self.client.account(), delivery.mail.reply);
                        answers.push_message(context, self.of, after, &letter, b"", b"+ACK");
                    }
                    Acknowledges::ByFlow => self.after = self.after.max(after),
                }
            }
            Err(Objection::Refused(reason, _)) => {
                let is_never = [errors::MESSAGE_TOO_LARGE, errors::COUNTER_BROKEN].contains(&reason);
                let error = ApiError::stream_config(format!("message {seq} cannot be stored: {}", reason.description));
                if is_never && !self.acknowledges() {
                    // It never will be, and the origin keeps it.
                    (self.last, self.error) = (seq, Some(error));
                } else {
                    self.fail(context, Some(error));
                    self.wake_at(timers, self.due);
                }
            }
        }
        self.delivered = delivery.numbers.delivery;
        Ok(())
    }

    /// Has it looked after at that time.
    pub(super) fn wake_at(&self, timers: &mut Timers, at: Tick) {
        timers.insert((at, Timer::Sourcer(self.of, self.place)));
    }

    /// Whether the origin hears of what was copied. Its consumer lasts then.
    fn acknowledges(&self) -> bool {
        self.client.acknowledges() != Acknowledges::Nothing
    }

    fn search(&mut self, context: &mut Context<'_>, upto: u64, count: usize) {
        self.due = context.now.tick();
        match search(context, self.of, self.client.origin(), &self.noted, upto, count) {
            Searched::Found { last, life } => (self.stage, self.last, self.life) = (Stage::Resting, last, life),
            Searched::Interrupted(seq) => self.stage = Stage::Searching(seq),
            Searched::Unreadable(seq) => (self.stage, self.due) = (Stage::Searching(seq), self.due + RETRY_NS),
        }
    }

    /// Asks for a consumer that begins behind the last message, and suits what is told of the origin.
    fn join(&mut self, context: &mut Context<'_>, told: &Told, config: &StreamConfig) {
        self.learn_life(told, config);
        self.client.choose_consumer(told.retention(), context.random);
        if self.client.origin().consumer.is_some() {
            return self.reset(context);
        }
        (self.stage, self.delivered, self.due) = (Stage::Joining, 0, context.now.tick() + PATIENCE_NS);
        self.client.create_consumer(context.out, self.last);
    }

    /// Begins a source from the start if its origin has been deleted and created again.
    fn learn_life(&mut self, told: &Told, config: &StreamConfig) {
        // Another account may not say it, or not in time: then nothing speaks for another life.
        let life = told.life().unwrap_or_else(|| self.life.clone());
        let is_new = !self.life.is_empty() && self.life != life;
        if config.mirror.is_none() && (is_new || told.state.is_some_and(|state| state.last_seq < self.last)) {
            self.last = 0;
        }
        self.life = life;
    }

    /// Has a consumer that lasts begin behind the last message.
    fn reset(&mut self, context: &mut Context<'_>) {
        (self.stage, self.delivered, self.due) = (Stage::Resetting, 0, context.now.tick() + PATIENCE_NS);
        self.client.reset_consumer(context.out, self.last);
    }

    /// Tells the origin to go on, unless the log has as much to write as it takes.
    fn answer_flow(&mut self, context: &mut Context<'_>, answers: &mut Answers) {
        let now = context.now.tick();
        if !context.store.has_room() {
            self.due = now + ROOM_NS;
            return;
        }
        self.due = now + PATIENCE_NS;
        if let Some(subject) = self.asked.take() {
            let Self { of, delivered, last, after, .. } = *self;
            let headers = format!("NATS/1.0\r\nNats-Last-Consumer: {delivered}\r\nNats-Last-Stream: {last}\r\n\r\n");
            let letter = Letter::request(self.client.account(), &subject);
            answers.push_message(context, of, after, &letter, headers.as_bytes(), b"");
        }
    }

    /// Tries again later.
    fn fail(&mut self, context: &mut Context<'_>, error: Option<ApiError>) {
        if !self.acknowledges() {
            self.client.delete_consumer(context.out);
        }
        self.due = context.now.tick() + (RETRY_NS << self.failures.min(RETRIES_DOUBLED));
        self.failures += 1;
        self.stage = Stage::Resting;
        self.error = error;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::auth::AccountNo;

    #[test]
    fn only_an_origin_that_says_so_was_made_anew() {
        let config: StreamConfig = serde_json::from_str(r#"{"name":"S","sources":[{"name":"O"}]}"#).unwrap();
        let client = OriginClient::new(AccountNo::DEFAULT, &config, &config.sources[0]);
        let mut sourcer = Sourcer::new(Incarnation::new(1).unwrap(), 0, &config, client, 0, Position::default());
        let mut last_after = |created: Option<&str>| {
            sourcer.last = 7;
            sourcer.learn_life(&serde_json::from_value(json!({ "created": created })).unwrap(), &config);
            sourcer.last
        };
        let created = [Some("one time"), None, Some("one time"), Some("another time")];
        assert_eq!(created.map(&mut last_after), [7, 7, 7, 0]);
    }
}
