//! Streams that copy others: a mirror keeps numbers and times, a stream with sources gives its own.
//!
//! Whoever copies is a client of the origin, which may be at home on any shard. It looks what the origin is like, makes
//! a push consumer there, and takes what comes. If nothing has come for long, not even a heartbeat, or a number is
//! missing, it begins again behind the last message that it has.
//!
//! Where it was is told by what it has stored: a mirror has the origin's numbers, and the messages of a source say in a
//! header which one they were there, and in which life of the origin: one that was made anew counts from the beginning.
//!
//! From an origin that keeps messages only until they are taken, each is acknowledged when its copy is flushed. The
//! consumer there lasts, and whenever the copy begins again it is reset to the message behind the last copied one. So
//! messages are copied in order, and none that comes again is taken for one that was copied.
//!
//! Another account shares the subjects of flow control, and not those of acknowledgements. There, and where the
//! configuration names a consumer that is there already, the answers of flow control say which messages were copied: each
//! waits until the last of them is flushed.

use std::collections::HashSet;

use serde::Deserialize;
use serde_json::{Value, json};

use super::answers::Answers;
use super::backup::ACKS;
use super::positions::Position;
use super::publish::append::{Origin, Rejection};
use super::publish::{Objection, Publish, Undecided, refusal_of, rollup_of};
use super::{Context, Home, Timer};
use crate::auth::AccountNo;
use crate::auth::accounts::mapping::Mappings;
use crate::base::clock::Tick;
use crate::jetstream::api::config::consumer_rules::COPIER;
use crate::jetstream::api::config::origins::{StreamSource, StreamSourceInfo};
use crate::jetstream::api::config::stream::{RetentionPolicy, StreamConfig};
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::headers::{self, PublishHeaders};
use crate::jetstream::api::limits::SEQ_MAX;
use crate::jetstream::api::subjects::{AckNumbers, AckSubject, FLOW_CONTROL};
use crate::shard::routing::crossing::ANSWER_PREFIX;
use crate::shard::service::{Letter, ServiceMessage, Subscription};
use crate::storage::log::{Incarnation, Message, Pending};
use crate::storage::store::{Got, Messages, ReadError};
use crate::storage::stream::{Inbound, Lookup, Numbering, RefusalReason, Rollup, SUBJECT_BYTES_MAX, Stamp};
use crate::wire::headers::header_value;

/// Longest silence of an origin.
const PATIENCE_NS: i64 = 10_000_000_000;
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

/// How an origin learns that it need not keep a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Acknowledges {
    /// It does not: it keeps them anyway, or not for this copy.
    Nothing,
    Each,
    /// With the answers to questions about the flow.
    ByFlow,
}

/// The copy of one stream.
#[derive(Debug)]
pub(super) struct Sourcer {
    origin: StreamSource,
    mappings: Mappings,
    /// Where answers come.
    inbox: Vec<u8>,
    /// Where messages come: the same, unless they come from another account.
    delivery: Vec<u8>,
    /// The name of the consumer there.
    consumer: String,
    /// There may be such a consumer.
    has_joined: bool,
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
    /// What the origin hears of messages that were copied.
    acknowledges: Acknowledges,
    /// What the last copy waits for.
    after: Pending,
    /// A question about the flow that is answered when there is room.
    asked: Option<Vec<u8>>,
    /// Where it was when it began.
    noted: Position,
}

/// What an answer of the API tells.
#[derive(Default, Deserialize)]
struct Told {
    error: Option<ToldError>,
    config: Option<Value>,
    created: Option<String>,
    state: Option<ToldState>,
    name: Option<String>,
}

impl Told {
    fn acknowledges_by_flow(&self) -> bool {
        self.config.as_ref().is_some_and(|config| config["ack_policy"] == "flow_control")
    }
}

#[derive(Clone, Copy, Deserialize)]
struct ToldState {
    first_seq: u64,
    last_seq: u64,
}

#[derive(Deserialize)]
struct ToldError {
    code: u16,
    err_code: u16,
    description: String,
}

impl Sourcer {
    fn new(config: &StreamConfig, origin: &StreamSource, last: u64) -> Self {
        let kind = if config.mirror.is_some() { 'M' } else { 'S' };
        // The same after a restart, so that a consumer that is kept is found again.
        let parts = format!("{}\0{}\0{:?}", config.name, origin.full_name(), origin.filters());
        let hash = format!("{:016x}", xxhash_rust::xxh3::xxh3_64(parts.as_bytes()));
        let is_mirror = config.mirror.is_some();
        let inbox = format!("$JS.{kind}.{}", &hash[..8]);
        let prefix = origin.external.as_ref().map(|external| &external.deliver).filter(|prefix| !prefix.is_empty());
        let delivery = match (&origin.consumer, prefix) {
            (Some(consumer), _) => consumer.deliver_subject.clone(),
            (None, Some(prefix)) => format!("{prefix}.{kind}.{}", &hash[..8]),
            (None, None) => inbox.clone(),
        };
        let consumer = origin.consumer.as_ref().map(|consumer| consumer.name.clone());
        Self {
            origin: origin.clone(),
            mappings: origin.mappings(),
            inbox: inbox.into_bytes(),
            delivery: delivery.into_bytes(),
            consumer: consumer.unwrap_or_else(|| format!("{COPIER}{kind}_{}", &hash[8..])),
            has_joined: false,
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
            acknowledges: if origin.consumer.is_some() { Acknowledges::ByFlow } else { Acknowledges::Nothing },
            after: Pending::NONE,
            asked: None,
            noted: Position::default(),
        }
    }

    /// What it listens to.
    fn subjects(&self) -> impl Iterator<Item = &[u8]> {
        let delivery = Some(&*self.delivery).filter(|delivery| *delivery != self.inbox);
        std::iter::once(&*self.inbox).chain(delivery)
    }

    /// Tries again later.
    fn fail(&mut self, context: &mut Context<'_>, account: AccountNo, error: Option<ApiError>) {
        let now = context.now.tick();
        if self.acknowledges == Acknowledges::Nothing {
            self.leave(context, account);
        }
        self.due = now + (RETRY_NS << self.failures.min(RETRIES_DOUBLED));
        self.failures += 1;
        self.stage = Stage::Resting;
        self.error = error;
    }

    /// Ends the consumer at the origin.
    fn leave(&mut self, context: &mut Context<'_>, account: AccountNo) {
        if std::mem::take(&mut self.has_joined) {
            let subject = format!("{}.CONSUMER.DELETE.{}.{}", self.origin.api(), self.origin.name, self.consumer);
            context.out.post(&Letter::request(account, subject.as_bytes()), |_| ());
        }
    }

    /// Asks for a consumer that begins behind the last message.
    fn join(&mut self, context: &mut Context<'_>, account: AccountNo, told: &Told, is_mirror: bool) {
        self.look_at(told, is_mirror, context.random);
        if self.origin.consumer.is_some() {
            return self.reset(context, account);
        }
        let request = self.consumer_request().to_string();
        let subject = format!("CONSUMER.CREATE.{}.{}", self.origin.name, self.consumer);
        (self.stage, self.delivered, self.has_joined) = (Stage::Joining, 0, true);
        self.due = context.now.tick() + PATIENCE_NS;
        ask(context, account, self, &subject, request.as_bytes());
    }

    /// Has a consumer that lasts begin behind the last message.
    fn reset(&mut self, context: &mut Context<'_>, account: AccountNo) {
        (self.stage, self.delivered) = (Stage::Resetting, 0);
        self.due = context.now.tick() + PATIENCE_NS;
        let subject = format!("CONSUMER.RESET.{}.{}", self.origin.name, self.consumer);
        // One of others has its own place: what was copied before is passed over.
        let request = match self.origin.consumer {
            Some(_) => String::new(),
            None => json!({ "seq": self.last.saturating_add(1) }).to_string(),
        };
        ask(context, account, self, &subject, request.as_bytes());
    }

    /// What the origin is like: where to go on, and with which kind of consumer.
    fn look_at(&mut self, told: &Told, is_mirror: bool, random: &mut fastrand::Rng) {
        let retention = told.config.as_ref().map(|config| config["retention"].clone());
        let retention: Option<RetentionPolicy> = retention.and_then(|text| serde_json::from_value(text).ok());
        if self.origin.consumer.is_none() {
            self.acknowledges = match retention {
                Some(RetentionPolicy::Interest | RetentionPolicy::WorkQueue) if self.origin.external.is_some() => {
                    Acknowledges::ByFlow
                }
                Some(RetentionPolicy::Interest | RetentionPolicy::WorkQueue) => Acknowledges::Each,
                Some(RetentionPolicy::Limits) => Acknowledges::Nothing,
                // What has been found out stays.
                None => self.acknowledges,
            };
        }
        let life = told.created.as_deref().map(|created| {
            let hash = xxhash_rust::xxh3::xxh3_64(created.as_bytes()) as u32;
            format!("{hash:08x}")
        });
        // Another account may not say it, or not in time: then nothing speaks for another life.
        let life = life.unwrap_or_else(|| self.life.clone());
        let is_new = !self.life.is_empty() && self.life != life;
        if !is_mirror && (is_new || told.state.is_some_and(|state| state.last_seq < self.last)) {
            self.last = 0;
        }
        self.life = life;
        if self.acknowledges == Acknowledges::Nothing {
            // Another one each time: the last may live on for a while.
            let tail: String = std::iter::repeat_with(|| random.alphanumeric()).take(8).collect();
            let name = self.consumer.split('-').next().unwrap_or_default();
            self.consumer = format!("{name}-{tail}");
        }
    }

    /// The consumer that is asked for.
    fn consumer_request(&self) -> Value {
        let mut config = json!({
            "deliver_subject": String::from_utf8_lossy(&self.delivery), "replay_policy": "instant", "flow_control": true,
            "idle_heartbeat": 1_000_000_000, "num_replicas": 1, "max_deliver": -1, "direct": true,
        });
        let filters = self.origin.filters();
        match &filters[..] {
            [] => {}
            [one] => config["filter_subject"] = json!(one),
            several => config["filter_subjects"] = json!(several),
        }
        let start = &self.origin;
        if self.acknowledges == Acknowledges::ByFlow {
            config["durable_name"] = json!(self.consumer);
            config["ack_policy"] = json!("flow_control");
            config["deliver_policy"] = json!("all");
        } else if self.acknowledges == Acknowledges::Each {
            config["durable_name"] = json!(self.consumer);
            config["ack_policy"] = json!("explicit");
            config["ack_wait"] = json!(PATIENCE_NS);
            config["max_ack_pending"] = json!(-1);
            config["deliver_policy"] = json!("all");
        } else {
            config["ack_policy"] = json!("none");
            config["mem_storage"] = json!(true);
            config["inactive_threshold"] = json!(PATIENCE_NS);
            if self.last > 0 || start.opt_start_seq > 0 {
                config["deliver_policy"] = json!("by_start_sequence");
                config["opt_start_seq"] =
                    json!(if self.last > 0 { self.last.saturating_add(1) } else { start.opt_start_seq });
            } else if !start.opt_start_time.is_none() {
                config["deliver_policy"] = json!("by_start_time");
                config["opt_start_time"] = json!(start.opt_start_time);
            } else {
                config["deliver_policy"] = json!("all");
            }
        }
        json!({ "stream_name": self.origin.name, "config": config })
    }
}

impl Home {
    /// Begins to copy what the configuration of a stream names.
    pub(super) fn start_sourcing(&mut self, context: &mut Context<'_>, of: Incarnation) {
        let Some(entry) = self.streams.get_mut(&of) else { return };
        // What is sealed does not change any more.
        let Some(account) = entry.account.filter(|_| !entry.config.sealed) else { return };
        let last = context.draft(of).last_seq();
        let config = entry.config.clone();
        let mut sourcers = config.origins().map(|origin| Sourcer::new(&config, origin, last)).collect::<Vec<_>>();
        for sourcer in &mut sourcers {
            sourcer.noted = self.positions.get(&context.store, of, &sourcer.inbox).unwrap_or_default();
        }
        let Some(entry) = self.streams.get_mut(&of) else { return };
        for sourcer in sourcers {
            for subject in sourcer.subjects() {
                let (pattern, tag) = (subject.to_vec(), self.tag | super::COPIES | of.get());
                context.out.subscribe(&Subscription { account, pattern, tag, of_own_shard: false });
            }
            self.leader.timers.insert((context.now.tick(), Timer::Sourcer(of, entry.intake.sourcers.len())));
            entry.intake.sourcers.push(sourcer);
        }
        let names: HashSet<&[u8]> = entry.intake.sourcers.iter().map(|sourcer| &*sourcer.inbox).collect();
        self.positions.retain(context, of, |source| names.contains(source));
    }

    /// Ceases to copy. Consumers that would keep messages for it go.
    pub(super) fn stop_sourcing(&mut self, context: &mut Context<'_>, of: Incarnation) {
        let Some(entry) = self.streams.get_mut(&of) else { return };
        let Some(account) = entry.account else { return };
        for mut sourcer in std::mem::take(&mut entry.intake.sourcers) {
            for subject in sourcer.subjects() {
                context.out.unsubscribe(account, self.tag | super::COPIES | of.get(), subject);
            }
            sourcer.leave(context, account);
        }
    }

    /// How far the copies are.
    pub(super) fn sourced(&self, now: Tick, of: Incarnation) -> Vec<StreamSourceInfo> {
        let Some(entry) = self.streams.get(&of) else { return Vec::new() };
        let info = |sourcer: &Sourcer| StreamSourceInfo {
            name: sourcer.origin.name.clone(),
            external: sourcer.origin.external.clone(),
            lag: sourcer.lag,
            seq: (entry.config.mirror.is_none() && sourcer.last > 0).then_some(sourcer.last),
            active: sourcer.heard.map_or(-1, |heard| now - heard),
            error: sourcer.error.clone(),
            filter_subject: sourcer.origin.filter_subject.clone(),
            subject_transforms: sourcer.origin.subject_transforms.clone(),
        };
        entry.intake.sourcers.iter().map(info).collect()
    }

    /// Goes on with what waits, or begins again if an origin has been silent for too long.
    pub(super) fn look_after_sourcer(&mut self, context: &mut Context<'_>, of: Incarnation, place: usize) {
        let now = context.now.tick();
        let Some(entry) = self.streams.get_mut(&of) else { return };
        let Some(account) = entry.account else { return };
        let sources = entry.intake.sourcers.len();
        let Some(sourcer) = entry.intake.sourcers.get_mut(place) else { return };
        let is_flushed = context.store.stream(of).is_none_or(|stream| stream.last_seq() >= sourcer.stored);
        if sourcer.due <= now {
            match sourcer.stage {
                // The last copy would not be found yet, and could still get lost while its origin takes it for safe.
                Stage::Searching(_) | Stage::Resting if !is_flushed => sourcer.due = now + RETRY_NS,
                Stage::Searching(upto) => {
                    sourcer.due = now;
                    search(context, of, sourcer, upto, SEARCHED.div_ceil(sources));
                }
                Stage::Resting => {
                    sourcer.stage = Stage::Asking;
                    let is_external = sourcer.origin.external.is_some();
                    sourcer.due = now + if is_external { PATIENCE_ABROAD_NS } else { PATIENCE_NS };
                    ask(context, account, sourcer, &format!("STREAM.INFO.{}", sourcer.origin.name), b"");
                }
                Stage::Asking if sourcer.origin.external.is_some() => {
                    sourcer.join(context, account, &Told::default(), entry.config.mirror.is_some());
                }
                Stage::Copying if sourcer.asked.is_some() => {
                    sourcer.due = answer_flow(&mut self.leader.answers, context, of, account, sourcer);
                }
                Stage::Copying if sourcer.heard.is_some_and(|heard| heard + PATIENCE_NS > now) => {
                    sourcer.due = now + PATIENCE_NS;
                }
                Stage::Asking | Stage::Joining | Stage::Resetting | Stage::Copying => {
                    sourcer.fail(context, account, None);
                }
            }
        }
        // What waits for a read or for room is looked at in a later turn.
        let due = sourcer.due.max(now + 1);
        self.leader.timers.insert((due, Timer::Sourcer(of, place)));
    }

    /// Something has come for a stream that copies, a message, a status, or an answer; or for a snapshot.
    pub(in crate::jetstream) fn copied(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        mail: &ServiceMessage<'_>,
    ) {
        let is_for_snapshot = mail.subject.starts_with(ACKS) || self.leader.restores.has(of);
        if is_for_snapshot && mail.source.purpose().is_some() {
            return;
        }
        if mail.subject.starts_with(ACKS) {
            return self.leader.backups.chunk_taken(context, mail.subject);
        }
        if self.leader.restores.has(of) {
            return self.chunk_came(context, of, mail);
        }
        let now = context.now.tick();
        let Some(entry) = self.streams.get_mut(&of) else { return };
        let Some(account) = entry.account else { return };
        if let Some((ack, numbers)) = delivery_of(mail) {
            // A copy keeps the subject that the message has in its origin.
            let mail = &ServiceMessage { subject: mail.shown.map_or(mail.subject, |shown| shown.0), ..*mail };
            if !entry.intake.backlog.is_empty() || self.take_copy(context, of, mail, &ack, &numbers).is_err() {
                self.keep_waiting(context, of, &Publish::from(mail), true);
            }
            return;
        }
        let Some(place) =
            entry.intake.sourcers.iter().position(|sourcer| sourcer.subjects().any(|subject| subject == mail.subject))
        else {
            return;
        };
        let is_mirror = entry.config.mirror.is_some();
        let sourcer = &mut entry.intake.sourcers[place];
        if !mail.headers.is_empty() {
            (sourcer.heard, sourcer.failures) = (Some(now), 0);
            if sourcer.asked.is_none() && header_value(mail.headers, "Nats-Consumer-Stalled").is_some() {
                // Where accounts do not share the subjects of flow control, the answers do not arrive.
                sourcer.error = Some(errors::STALLED);
            }
            // The answer counts as a request, so it goes to no other API than flow control, directly or by an import.
            if mail.reply.starts_with(FLOW_CONTROL) || mail.reply.starts_with(ANSWER_PREFIX) {
                sourcer.asked = Some(mail.reply.to_vec());
                sourcer.due = answer_flow(&mut self.leader.answers, context, of, account, sourcer);
                self.leader.timers.insert((sourcer.due, Timer::Sourcer(of, place)));
            }
            return;
        }
        let Ok(told) = serde_json::from_slice::<Told>(mail.payload) else { return };
        if let Some(ToldError { code, err_code, description }) = told.error {
            let error = ApiError { code, err_code, description: description.into() };
            if error == errors::WORKQUEUE_REQUIRES_ACK && sourcer.origin.external.is_some() {
                // Another account need not say what its stream is like.
                (sourcer.acknowledges, sourcer.has_joined) = (Acknowledges::ByFlow, false);
                sourcer.join(context, account, &Told::default(), is_mirror);
            } else {
                sourcer.fail(context, account, Some(error));
            }
        } else if sourcer.stage == Stage::Asking {
            sourcer.join(context, account, &told, is_mirror);
            // A mirror does not give numbers that its origin had and has no message for any more.
            let gone = told.state.filter(|_| is_mirror).map(|state| state.first_seq.saturating_sub(1));
            if let Some(seq) = gone.filter(|seq| *seq <= SEQ_MAX) {
                self.skip_to(context, of, Stamp { seq, time: context.now.time() });
            }
        } else if told.name.as_deref() != Some(&sourcer.consumer) {
            return;
        } else if sourcer.stage == Stage::Joining && sourcer.acknowledges != Acknowledges::Nothing {
            sourcer.reset(context, account);
        } else if sourcer.origin.consumer.is_some() && !told.acknowledges_by_flow() {
            let error = if is_mirror { errors::MIRROR_NEEDS_FLOW_CONTROL } else { errors::SOURCE_NEEDS_FLOW_CONTROL };
            sourcer.fail(context, account, Some(error));
        } else if matches!(sourcer.stage, Stage::Joining | Stage::Resetting) {
            (sourcer.stage, sourcer.heard) = (Stage::Copying, Some(now));
            sourcer.due = now + PATIENCE_NS;
        }
        self.leader.timers.insert((self.streams[&of].intake.sourcers[place].due, Timer::Sourcer(of, place)));
    }

    /// Takes a message that has waited for something to be read.
    pub(super) fn copy_again(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        mail: &ServiceMessage<'_>,
    ) -> Result<(), Undecided> {
        match delivery_of(mail) {
            Some((ack, numbers)) => self.take_copy(context, of, mail, &ack, &numbers),
            None => Ok(()),
        }
    }

    fn take_copy(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        mail: &ServiceMessage<'_>,
        ack: &AckSubject<'_>,
        numbers: &AckNumbers,
    ) -> Result<(), Undecided> {
        let now = context.now.tick();
        let Some(entry) = self.streams.get_mut(&of) else { return Ok(()) };
        let Some(account) = entry.account else { return Ok(()) };
        let is_its = |sourcer: &Sourcer| {
            sourcer.consumer.as_bytes() == ack.consumer && sourcer.origin.name.as_bytes() == ack.stream
        };
        let Some(place) = entry.intake.sourcers.iter().position(is_its) else { return Ok(()) };
        let sourcer = &mut entry.intake.sourcers[place];
        let joins = if sourcer.acknowledges == Acknowledges::Nothing { Stage::Joining } else { Stage::Resetting };
        if sourcer.stage != joins && sourcer.stage != Stage::Copying {
            return Ok(());
        }
        (sourcer.heard, sourcer.lag) = (Some(now), numbers.pending);
        // After a reset; what was under way before it may have been taken meanwhile.
        let begins_anew = sourcer.acknowledges != Acknowledges::Nothing && numbers.delivery == 1;
        if numbers.delivery != sourcer.delivered + 1 && !begins_anew {
            if sourcer.stage == Stage::Copying {
                sourcer.fail(context, account, None);
                self.leader.timers.insert((entry.intake.sourcers[place].due, Timer::Sourcer(of, place)));
            }
            // Otherwise it was sent before the reset.
            return Ok(());
        }
        let copied = if numbers.seq <= sourcer.last {
            // It came before, and the acknowledgement was lost.
            Ok(context.store.pending_of(of, sourcer.stored))
        } else {
            self.store_copy(context, of, place, mail, numbers)
        };
        let sourcer = &mut self.streams.get_mut(&of).expect("no copy deletes its stream").intake.sourcers[place];
        if !matches!(copied, Err(Objection::Later)) {
            sourcer.delivered = numbers.delivery;
        }
        match copied {
            Err(Objection::Later) => return Err(Undecided),
            Err(Objection::Answered) => {}
            Ok(after) => {
                sourcer.last = sourcer.last.max(numbers.seq);
                sourcer.stored = context.draft(of).last_seq();
                (sourcer.failures, sourcer.error) = (0, None);
                match sourcer.acknowledges {
                    Acknowledges::Nothing => {}
                    Acknowledges::Each => {
                        self.leader.answers.push_message(
                            context,
                            of,
                            after,
                            &Letter::request(account, mail.reply),
                            b"",
                            b"+ACK",
                        );
                    }
                    Acknowledges::ByFlow => sourcer.after = sourcer.after.max(after),
                }
            }
            Err(Objection::Refused(reason, _)) => {
                let is_never = [errors::MESSAGE_TOO_LARGE, errors::COUNTER_BROKEN].contains(&reason);
                let what = format!("message {} cannot be stored: {}", numbers.seq, reason.description);
                let error = ApiError::stream_config(what);
                if is_never && sourcer.acknowledges == Acknowledges::Nothing {
                    // It never will be, and the origin keeps it.
                    (sourcer.last, sourcer.error) = (numbers.seq, Some(error));
                    return Ok(());
                }
                sourcer.fail(context, account, Some(error));
                self.leader.timers.insert((sourcer.due, Timer::Sourcer(of, place)));
            }
        }
        Ok(())
    }
}

/// What the subject for its acknowledgement tells of a message; `None` for what is no delivery.
fn delivery_of<'a>(mail: &ServiceMessage<'a>) -> Option<(AckSubject<'a>, AckNumbers)> {
    let ack = AckSubject::parse(mail.reply)?;
    Some((ack, AckNumbers::parse(mail.reply, &ack)?))
}

impl Home {
    /// Stores a message of an origin; gives what its acknowledgement waits for.
    fn store_copy(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        place: usize,
        mail: &ServiceMessage<'_>,
        numbers: &AckNumbers,
    ) -> Result<Pending, Objection> {
        if numbers.seq > SEQ_MAX {
            return Err(ApiError::store("its sequence number is too large").into());
        }
        let entry = &self.streams[&of];
        let (config, sourcer) = (&*entry.config, &entry.intake.sourcers[place]);
        let is_mirror = config.mirror.is_some();
        let renamed = sourcer.mappings.map(mail.subject, &mut |below| context.random.u32(..below));
        let subject = renamed.as_deref().unwrap_or(mail.subject);
        // A second transform would multiply the length again. The stream refuses the subject as it is.
        let is_too_long = subject.len() > SUBJECT_BYTES_MAX;
        let mapped = if is_mirror || is_too_long { None } else { entry.mapped(subject, context.random) };
        let subject = mapped.as_deref().unwrap_or(subject);
        let origin = (!is_mirror).then(|| {
            let (name, (filter, dest)) = (sourcer.origin.full_name(), sourcer.origin.way());
            let before = String::from_utf8_lossy(mail.subject);
            let words = format!("{name} {} {filter} {dest} {before} {}", numbers.seq, sourcer.life);
            format!("Nats-Stream-Source: {}\r\n", words.trim_end())
        });
        let origin = origin.as_deref().unwrap_or_default();
        let (mut block, mut payload) = (headers::copied(mail.headers, origin), mail.payload.to_vec());
        let mut counter = None;
        if config.allow_msg_counter {
            let mut value = entry.intake.counters.current(context, of, subject)?;
            let before = String::from_utf8_lossy(mail.subject);
            let added = value.add_from(&sourcer.origin.name, &before, mail.payload);
            let increment = added.ok_or(errors::COUNTER_BROKEN)?.to_string();
            let changed = headers::with_field(mail.headers, "Nats-Incr", &increment);
            (block, payload) = value.written(&headers::copied(&changed, origin));
            counter = Some(value);
        }
        if let Some(longer) = entry.with_longer_ttl(&block, &PublishHeaders::parse(&block)).filter(|_| !is_mirror) {
            block = longer;
        }
        let said = PublishHeaders::parse(&block);
        let may_replace = config.allow_rollup_hdrs && !config.deny_purge;
        let rollup = if may_replace { rollup_of(&said) } else { Rollup::Nothing };
        let ttl = said.ttl().ok().flatten().filter(|_| config.allow_msg_ttl);
        let expires = ttl.map(|ttl| ttl.after(numbers.time));
        let message = Inbound { subject, headers: &block, payload: &payload, expires, rollup, ..Inbound::default() };
        let outcome = if is_mirror {
            let numbering = Numbering::Copied(Stamp { seq: numbers.seq, time: numbers.time });
            self.append(context, of, Messages::One(&Inbound { numbering, ..message }), Origin::Mirror)
        } else {
            let unwanted = config.retention == RetentionPolicy::Interest && !context.store.has_interest(of, subject);
            let message = Inbound { unwanted, id: said.id.map(super::publish::hash), ..message };
            let (name, last) = (&sourcer.inbox.clone(), context.draft(of).last_seq());
            let position = Position { last: numbers.seq, life: sourcer.life.clone(), stored: last + 1 };
            let outcome =
                self.append(context, of, Messages::One(&message), Origin::Source { name, position: &position });
            if outcome.as_ref().is_ok_and(|admitted| admitted.duplicate) {
                self.positions.advance(context, of, name, &Position { stored: last, ..position });
            }
            outcome
        };
        match outcome {
            Ok(admitted) => {
                self.note_counter(context, of, subject, admitted.seq, counter.filter(|_| !admitted.duplicate));
                Ok(admitted.after)
            }
            Err(Rejection::Later) => Err(Objection::Later),
            Err(Rejection::Quota(error)) => Err(error.into()),
            Err(Rejection::Refused { why: RefusalReason::LastSeq { .. }, after, .. }) if is_mirror => Ok(after),
            Err(Rejection::Refused { why, .. }) => Err(refusal_of(why).into()),
        }
    }
}

/// Looks for the last message that came from a source, backwards, as far as nothing has been noted.
fn search(context: &mut Context<'_>, of: Incarnation, sourcer: &mut Sourcer, upto: u64, count: usize) {
    let first = context.store.stream(of).map_or(1, |stream| stream.first_seq());
    let mut seq = upto;
    for _ in 0..count {
        if seq < first || seq <= sourcer.noted.stored {
            (sourcer.last, sourcer.life) = (sourcer.noted.last, sourcer.noted.life.clone());
            sourcer.stage = Stage::Resting;
            return;
        }
        let mut found = None;
        let take = |message: &Message<'_>| {
            let value = header_value(message.headers, "Nats-Stream-Source");
            let mut words = value.and_then(|value| std::str::from_utf8(value).ok()).unwrap_or_default().split(' ');
            let (name, number, filter) = (words.next(), words.next(), words.next().unwrap_or(">"));
            let is_its = name == Some(&sourcer.origin.full_name()) && sourcer.origin.way().0 == filter;
            // nats-server has other words for lives, and so nothing is known of those that it has written.
            let is_own = |life: &&str| life.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
            let life = words.nth(2).filter(is_own).unwrap_or_default();
            found = number.filter(|_| is_its).and_then(|number| Some((number.parse().ok()?, life.to_owned())));
        };
        match context.store.get(of, seq, take) {
            Ok(Got::Later) => break,
            Ok(Got::Unreadable(ReadError::Device(_))) => {
                sourcer.due = context.now.tick() + RETRY_NS;
                break;
            }
            _ => match found {
                Some((last, life)) => {
                    (sourcer.last, sourcer.life, sourcer.stage) = (last, life, Stage::Resting);
                    return;
                }
                None => match context.store.stream(of).map(|stream| stream.prev(seq - 1)) {
                    Some(Lookup::Found { seq: before, .. }) => seq = before,
                    _ => seq = 0,
                },
            },
        }
    }
    sourcer.stage = Stage::Searching(seq);
}

fn ask(context: &mut Context<'_>, account: AccountNo, sourcer: &Sourcer, call: &str, body: &[u8]) {
    let subject = format!("{}.{call}", sourcer.origin.api());
    let letter =
        Letter { reply: &sourcer.inbox, payload_bytes: body.len(), ..Letter::request(account, subject.as_bytes()) };
    context.out.post(&letter, |bytes| bytes.extend_from_slice(body));
}

/// Tells an origin to go on, unless the log has as much to write as it takes. Returns when to look again.
fn answer_flow(
    answers: &mut Answers,
    context: &mut Context<'_>,
    of: Incarnation,
    account: AccountNo,
    sourcer: &mut Sourcer,
) -> Tick {
    let now = context.now.tick();
    if !context.store.has_room() {
        return now + ROOM_NS;
    }
    if let Some(subject) = sourcer.asked.take() {
        let Sourcer { delivered, last, after, .. } = *sourcer;
        let headers = format!("NATS/1.0\r\nNats-Last-Consumer: {delivered}\r\nNats-Last-Stream: {last}\r\n\r\n");
        answers.push_message(context, of, after, &Letter::request(account, &subject), headers.as_bytes(), b"");
    }
    now + PATIENCE_NS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_origin_that_says_so_was_made_anew() {
        let config: StreamConfig = serde_json::from_str(r#"{"name":"S","sources":[{"name":"O"}]}"#).unwrap();
        let mut sourcer = Sourcer::new(&config, &config.sources[0], 0);
        let mut last_after = |created: Option<&str>| {
            sourcer.last = 7;
            sourcer.look_at(
                &Told { created: created.map(str::to_owned), ..Told::default() },
                false,
                &mut fastrand::Rng::with_seed(1),
            );
            sourcer.last
        };
        let created = [Some("one time"), None, Some("one time"), Some("another time")];
        assert_eq!(created.map(&mut last_after), [7, 7, 7, 0]);
    }
}
