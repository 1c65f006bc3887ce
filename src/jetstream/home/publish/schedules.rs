//! Schedules: messages that say when others are to be published to the same stream.
//!
//! A schedule is the last message of its subject. When it is due next is also noted in a set of the store, so that
//! nothing has to be looked for at a start. The note comes before the message: one without the other says nothing, and
//! goes when its time has come.

use std::collections::BTreeMap;

use super::republish::Stored;
use super::{Objection, Publish, Undecided};
use crate::clock::Time;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::headers::{self, BEGIN, PublishHeaders};
use crate::jetstream::api::schedules::{Pattern, Schedule};
use crate::jetstream::api::time::WireTime;
use crate::jetstream::home::{Context, Home, StreamEntry, Timer};
use crate::log::{Incarnation, Pending, Urgency};
use crate::store::{Got, ReadError, Store};
use crate::stream::{Inbound, RefusalReason, Refused, Rollup};
use crate::subject::{has_wildcard, is_valid_literal, is_valid_subscription};

/// The key by which the set is found.
const IDENTITY: &[u8] = b"jetstream schedules";
/// When something has to be read first, it is tried again after so long.
const RETRY_NS: i64 = 1_000_000;

/// The schedules of a stream: when each is due, by subject.
pub(in crate::jetstream::home) type Schedules = BTreeMap<Box<[u8]>, Time>;

/// The set with the schedules of all streams of a store, if there is one.
pub(in crate::jetstream::home) fn set_of(store: &Store) -> Option<Incarnation> {
    store.sets().find(|set| store.values(*set).any(|(key, _)| key == IDENTITY))
}

/// What such a set says of a stream.
pub(in crate::jetstream::home) fn known(store: &Store, set: Option<Incarnation>, of: Incarnation) -> Schedules {
    let values = set.into_iter().flat_map(|set| store.values(set));
    let of_stream = values.filter_map(|(key, value)| {
        let subject = key.strip_prefix(&of.get().to_be_bytes())?;
        Some((subject.into(), Time::from_le_bytes(value.try_into().ok()?)))
    });
    of_stream.collect()
}

impl StreamEntry {
    /// Why a message cannot be stored that says something of schedules.
    pub(super) fn schedule_error(
        &self,
        context: &mut Context<'_>,
        of: Incarnation,
        publish: &Publish<'_>,
        said: &PublishHeaders<'_>,
    ) -> Option<ApiError> {
        if !self.config.allow_msg_schedules {
            return said.unscheduled_error();
        }
        if said.schedule.is_some() {
            let schedule = Schedule::read(publish.headers);
            let checked = schedule.and_then(|schedule| match schedule {
                Some(schedule) if schedule.ttl.is_some() && !self.config.allow_msg_ttl => Err(errors::TTL_DISABLED),
                Some(schedule) => {
                    schedule.check(publish.subject, &self.config.subjects)?;
                    let is_ever = schedule.pattern.next(context.now.time()).is_some();
                    if is_ever || matches!(schedule.pattern, Pattern::Once(_)) {
                        Ok(())
                    } else {
                        Err(errors::BAD_SCHEDULE)
                    }
                }
                None => Ok(()),
            });
            return checked.err();
        }
        if !said.concerns_schedules() {
            return None;
        }
        // It ends another schedule.
        let mut is_schedule =
            |subject: &[u8]| self.schedules.contains_key(subject) || context.store.last_on(of, subject) == Some(0);
        let scheduler = said.scheduler.filter(|subject| is_valid_subscription(subject) && !has_wildcard(subject));
        let is_good = scheduler.is_some_and(|subject| subject != publish.subject && is_schedule(subject));
        (said.schedule_next != Some(b"purge") || !is_good).then_some(errors::BAD_SCHEDULER)
    }
}

impl Home {
    /// Notes when the schedule of a subject is due, or that there is none any more.
    fn note_schedule(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        subject: &[u8],
        due: Option<Time>,
    ) -> Pending {
        let Some(entry) = self.streams.get_mut(&of) else { return Pending::NONE };
        let before = match due {
            Some(due) => entry.schedules.insert(subject.into(), due),
            None => entry.schedules.remove(subject),
        };
        if before == due || context.store.stream(of).is_none_or(|stream| stream.config().is_memory()) {
            return Pending::NONE;
        }
        let (now, store) = (context.now, &mut *context.store);
        let set = *self.schedule_set.get_or_insert_with(|| {
            let set = store.create_set();
            let _ = store.put(now, set, IDENTITY, b"", Urgency::RideAlong);
            set
        });
        let key = [&of.get().to_be_bytes(), subject].concat();
        let noted = match due {
            Some(due) => store.put(now, set, &key, &due.to_le_bytes(), Urgency::RideAlong),
            None => store.unset(now, set, &key, Urgency::RideAlong),
        };
        noted.unwrap_or(Pending::NONE)
    }

    /// Before a message is stored: takes note of the schedule that it is.
    pub(super) fn plan(&mut self, context: &mut Context<'_>, of: Incarnation, publish: &Publish<'_>) -> Pending {
        let Ok(Some(schedule)) = Schedule::read(publish.headers) else { return Pending::NONE };
        let now = context.now.time();
        let due = match schedule.pattern {
            Pattern::Once(time) => time,
            pattern => pattern.next(now).unwrap_or(Time::MAX),
        };
        let noted = self.note_schedule(context, of, publish.subject, Some(due));
        self.await_schedules(context, of);
        noted
    }

    /// After a message has been stored that was stored elsewhere before.
    pub(super) fn plan_again(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        publish: &Publish<'_>,
        said: &PublishHeaders<'_>,
    ) {
        if said.schedule.is_some() {
            self.plan(context, of, publish);
        } else {
            self.note_schedule(context, of, publish.subject, None);
        }
    }

    /// After a message has been stored that is no schedule: there is none on its subject any more, nor on the one whose
    /// end it says.
    pub(super) fn unplan(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        subject: &[u8],
        said: &PublishHeaders<'_>,
    ) {
        self.note_schedule(context, of, subject, None);
        if let Some(scheduler) = said.scheduler {
            self.note_schedule(context, of, scheduler, None);
            self.purge_subject(context, of, scheduler);
        }
    }

    /// All schedules of a stream that is deleted are forgotten.
    pub(in crate::jetstream::home) fn forget_schedules(&mut self, context: &mut Context<'_>, of: Incarnation) {
        let subjects = self.streams.get(&of).map(|entry| entry.schedules.keys().cloned().collect::<Vec<_>>());
        for subject in subjects.into_iter().flatten() {
            self.note_schedule(context, of, &subject, None);
        }
    }

    /// Sets the timer for the next one.
    pub(in crate::jetstream::home) fn await_schedules(&mut self, context: &Context<'_>, of: Incarnation) {
        let next = self.streams.get(&of).and_then(|entry| entry.schedules.values().min().copied());
        if let Some(next) = next.filter(|next| *next < Time::MAX) {
            self.timers.insert((context.now.appointment(next).max(context.now.tick()), Timer::Schedules(of)));
        }
    }

    /// Publishes what is due.
    pub(in crate::jetstream::home) fn run_schedules(&mut self, context: &mut Context<'_>, of: Incarnation) {
        let now = context.now.time();
        let Some(entry) = self.streams.get(&of).filter(|entry| entry.account.is_some() && !entry.config.sealed) else {
            return;
        };
        let due = entry.schedules.iter().filter(|(_, due)| **due <= now).map(|(subject, due)| (*due, subject.clone()));
        let mut due = due.collect::<Vec<_>>();
        due.sort_unstable();
        for (_, subject) in due {
            if self.run_schedule(context, of, &subject).is_err() {
                self.timers.insert((context.now.tick() + RETRY_NS, Timer::Schedules(of)));
                return;
            }
        }
        self.await_schedules(context, of);
    }

    fn run_schedule(&mut self, context: &mut Context<'_>, of: Incarnation, subject: &[u8]) -> Result<(), Undecided> {
        let now = context.now.time();
        let Some(last) = last_message(context, of, subject)? else {
            self.note_schedule(context, of, subject, None);
            return Ok(());
        };
        // Restored schedules have not been checked, and the target becomes part of protocol lines.
        let schedule = Schedule::read(&last.headers).ok().flatten();
        let Some(schedule) = schedule.filter(|schedule| is_valid_literal(schedule.target)) else {
            self.note_schedule(context, of, subject, None);
            return Ok(());
        };
        let content = match schedule.source {
            Some(source) => last_message(context, of, source)?,
            None => None,
        };
        let content = content.as_ref().unwrap_or(&last);
        let next = schedule.pattern.next(now).filter(|_| !matches!(schedule.pattern, Pattern::Once(_)));
        let headers = headers_of(&content.headers, subject, &schedule, next);
        let Some(entry) = self.streams.get(&of) else { return Ok(()) };
        let expires = schedule.lifetime().filter(|_| entry.config.allow_msg_ttl).map(|ttl| ttl.after(now));
        let is_interest = entry.config.retention == crate::jetstream::api::config::stream::RetentionPolicy::Interest;
        let mapped = entry.mapped(schedule.target);
        let target = mapped.as_deref().unwrap_or(schedule.target);
        let message = Inbound {
            subject: target,
            headers: &headers,
            payload: &content.payload,
            expires,
            rollup: if schedule.rolls_up { Rollup::Subject } else { Rollup::Nothing },
            unwanted: is_interest && !context.store.has_interest(of, target),
            ..Inbound::default()
        };
        let before = context.store.last_on(of, target).ok_or(Undecided)?;
        match context.store.publish(context.now, of, &message) {
            Err(Refused { why: RefusalReason::Unsettled | RefusalReason::Full, .. }) => return Err(Undecided),
            Ok(stored) if !message.unwanted => {
                let (seq, time, payload) = (stored.seq, stored.time, message.payload);
                let told = Stored { subject: target, headers: &headers, payload, seq, time, before };
                self.republish(context, of, stored.after, &told);
            }
            // What the stream's limits refuse does not come.
            Ok(_) | Err(_) => {}
        }
        if next.is_none() {
            // Behind what it has brought about: after a crash between the two that comes twice, and not never.
            let _ = context.store.remove(context.now, of, last.seq);
        }
        self.note_schedule(context, of, subject, next);
        self.note_growth(of);
        Ok(())
    }
}

/// A message that was read.
struct Content {
    seq: u64,
    headers: Vec<u8>,
    payload: Vec<u8>,
}

/// The last message of a subject; `None` if there is none.
fn last_message(context: &mut Context<'_>, of: Incarnation, subject: &[u8]) -> Result<Option<Content>, Undecided> {
    let seq = context.store.last_on(of, subject).ok_or(Undecided)?;
    let mut content = None;
    let got = context.store.get(of, seq, |message| {
        content = Some(Content { seq, headers: message.headers.to_vec(), payload: message.payload.to_vec() });
    });
    match got {
        Ok(Got::Later | Got::Unreadable(ReadError::Device(_))) => Err(Undecided),
        // It is not flushed yet.
        Ok(Got::Nothing) if context.store.stream(of).is_some_and(|stream| stream.last_seq() < seq) => Err(Undecided),
        _ => Ok(content),
    }
}

/// The headers of a message that a schedule brings about.
fn headers_of(content: &[u8], subject: &[u8], schedule: &Schedule<'_>, next: Option<Time>) -> Vec<u8> {
    const LEFT_OUT: [&[u8]; 5] = [b"Nats-Schedule", b"Nats-Expected-", b"Nats-Msg-Id:", b"Nats-TTL:", b"Nats-Rollup:"];
    let lines = content.split_inclusive(|byte| *byte == b'\n').skip(1);
    let kept = lines.filter(|line| *line != b"\r\n" && !LEFT_OUT.iter().any(|name| line.starts_with(name)));
    let mut headers = BEGIN.to_vec();
    kept.for_each(|line| headers.extend_from_slice(line));
    headers.extend_from_slice(b"Nats-Scheduler: ");
    headers.extend_from_slice(subject);
    let next = next.map_or_else(|| "purge".to_owned(), |next| WireTime(Some(next)).text());
    headers.extend_from_slice(format!("\r\nNats-Schedule-Next: {next}\r\n").as_bytes());
    if let Some(ttl) = schedule.ttl {
        headers.extend_from_slice(&[b"Nats-TTL: ", ttl, b"\r\n"].concat());
    }
    if schedule.rolls_up {
        headers.extend_from_slice(b"Nats-Rollup: sub\r\n");
    }
    headers.extend_from_slice(b"\r\n");
    headers
}

/// A message that is a schedule replaces the one before it.
pub(super) fn as_schedule(block: &[u8], said: &PublishHeaders<'_>) -> Option<Vec<u8>> {
    (said.schedule.is_some() && said.rollup.is_none()).then(|| headers::with_field(block, "Nats-Rollup", "sub"))
}

impl From<Undecided> for Objection {
    fn from(_: Undecided) -> Self {
        Self::Later
    }
}
