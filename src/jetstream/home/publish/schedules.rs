//! Schedules: messages that say when others are to be published to the same stream.
//!
//! A schedule replaces the messages of its subject, and ends with the next one that is not of another schedule.
//! When it is due next is also among the stream's notes, so that nothing
//! has to be looked for at a start. The note is part of the entry that stores, fires or ends the schedule. If a limit
//! or a request removes the message, the note goes when its time has come, or when such notes outweigh the stream.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use foldhash::fast::RandomState;

use super::append::{Origin, Rejection};
use super::{Objection, Publish, Undecided, Writer};
use crate::base::clock::{Clock, Tick, Time};
use crate::base::subject::{has_wildcard, is_valid_literal, is_valid_subscription};
use crate::jetstream::api::config::stream::RetentionPolicy;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::headers::{self, BEGIN, PublishHeaders};
use crate::jetstream::api::schedules::{Pattern, Schedule};
use crate::jetstream::api::time::WireTime;
use crate::jetstream::home::{Context, StreamEntry, Timer, Timers};
use crate::storage::log::StreamId;
use crate::storage::store::{Got, Messages, ReadError, Search};
use crate::storage::stream::{Inbound, RefusalReason, Rollup};
use crate::wire::headers::header_value;

/// The key by which the notes are found.
pub(in crate::jetstream::home) const IDENTITY: &[u8] = b"jetstream schedules";
/// Schedules of one stream that fire in one turn.
const SLICE: usize = 1024;
/// Time until the next try when something has to be read or written first, and when there is no room.
const RETRY_NS: i64 = 1_000_000;
const ROOM_RETRY_NS: i64 = 250_000_000;
/// What a schedule weighs beside its subject: less than any message does.
const NOTE_BYTES: u64 = 16;
/// Schedules without a message that are not worth looking for.
const STALE_BYTES: u64 = 64 << 10;

/// The schedules of a stream, and when each is due.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct Schedules {
    by_subject: HashMap<Arc<[u8]>, Time, RandomState>,
    by_time: BTreeSet<(Time, Arc<[u8]>)>,
    /// The weight of all, and of those for which the last sweep could not tell whether they have a message.
    bytes: u64,
    doubtful_bytes: u64,
    /// The stream's only [`Timer::Schedules`].
    timer: Option<Tick>,
    /// The subject whose first message was last looked for, and how far it has none.
    search: (Box<[u8]>, u64),
}

/// Why a schedule that is due has not fired.
enum Delay {
    Undecided,
    NoRoom,
}

impl From<Undecided> for Delay {
    fn from(_: Undecided) -> Self {
        Self::Undecided
    }
}

impl Schedules {
    pub(in crate::jetstream::home) fn from_notes<'a>(notes: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        let mut schedules = Self::default();
        for (subject, due) in notes {
            schedules.set(subject, due.try_into().ok().map(Time::from_le_bytes));
        }
        schedules
    }

    /// The reverse of [`Schedules::from_notes`].
    pub(in crate::jetstream::home) fn notes(&self) -> impl Iterator<Item = (&[u8], [u8; 8])> {
        self.by_time.iter().map(|(due, subject)| (&subject[..], due.to_le_bytes()))
    }

    fn has(&self, subject: &[u8]) -> bool {
        self.by_subject.contains_key(subject)
    }

    /// What storing these messages would change, in order: a subject, and when its schedule is due if it has one.
    pub(super) fn changes_by<'a>(&self, now: Time, messages: &[Inbound<'a>]) -> Vec<(&'a [u8], Option<Time>)> {
        let mut changes = Vec::new();
        for message in messages {
            let schedule = Schedule::read(message.headers).ok().flatten().filter(|_| !message.unwanted);
            let due = schedule.map(|schedule| match schedule.pattern {
                Pattern::Once(time) => time,
                pattern => pattern.next(now).unwrap_or(Time::MAX),
            });
            let own = if due.is_none() && is_of_schedule(message.headers) { b"" } else { message.subject };
            for (subject, due) in [(own, due), (message.ends, None)] {
                // An earlier message of the batch may be a schedule on the same subject.
                if !subject.is_empty() && (due.is_some() || self.has(subject) || !changes.is_empty()) {
                    changes.push((subject, due));
                }
            }
        }
        changes
    }

    /// Sets when the schedule of a subject is due, or that it has none.
    pub(super) fn set(&mut self, subject: &[u8], due: Option<Time>) {
        if let Some((subject, before)) = self.by_subject.remove_entry(subject) {
            self.bytes -= weight(&subject);
            self.by_time.remove(&(before, subject));
        }
        if let Some(due) = due {
            self.bytes += weight(subject);
            let subject = Arc::<[u8]>::from(subject);
            self.by_time.insert((due, Arc::clone(&subject)));
            self.by_subject.insert(subject, due);
        }
    }

    /// The subject of the schedule that has been due for the longest time.
    fn first_due(&self, now: Time) -> Option<Arc<[u8]>> {
        self.by_time.first().filter(|(due, _)| *due <= now).map(|(_, subject)| Arc::clone(subject))
    }

    /// The message that may be the schedule of a subject.
    fn find(&mut self, context: &mut Context<'_>, of: StreamId, subject: &[u8]) -> Result<Option<Content>, Undecided> {
        let last = last_message(context, of, subject)?;
        if !last
            .as_ref()
            .is_some_and(|it| is_of_schedule(&it.headers) && matches!(Schedule::read(&it.headers), Ok(None)))
        {
            return Ok(last);
        }
        if *self.search.0 != *subject {
            self.search = (subject.into(), 0);
        }
        match context.store.first_match(of, subject, &mut self.search.1) {
            Search::Found(seq) => message(context, of, seq),
            Search::Later | Search::Failed(ReadError::Device(_)) => Err(Undecided),
            Search::Nothing | Search::Failed(_) => Ok(None),
        }
    }

    /// Sets the timer for the next one.
    pub(in crate::jetstream::home) fn await_next(&mut self, now: &Clock, timers: &mut Timers, of: StreamId) {
        let next = self.by_time.first().map(|(due, _)| *due).filter(|due| *due < Time::MAX);
        self.set_timer(timers, of, next.map(|next| now.appointment(next).max(now.tick())));
    }

    pub(in crate::jetstream::home) fn set_timer(&mut self, timers: &mut Timers, of: StreamId, at: Option<Tick>) {
        if let Some(before) = std::mem::replace(&mut self.timer, at) {
            timers.remove(&(before, Timer::Schedules(of)));
        }
        timers.extend(at.map(|at| (at, Timer::Schedules(of))));
    }
}

/// Whether a schedule has published a message, or the message ends one.
fn is_of_schedule(headers: &[u8]) -> bool {
    header_value(headers, "Nats-Scheduler").is_some()
}

fn weight(subject: &[u8]) -> u64 {
    subject.len() as u64 + NOTE_BYTES
}

impl StreamEntry {
    /// Why a message cannot be stored that says something of schedules.
    pub(super) fn schedule_error(
        &self,
        context: &mut Context<'_>,
        of: StreamId,
        publish: &Publish<'_>,
        said: &PublishHeaders<'_>,
    ) -> Option<ApiError> {
        if !self.config.allow_msg_schedules {
            return said.unscheduled_error();
        }
        if said.schedule.is_some() {
            return self.check_schedule(context.now.time(), publish).err();
        }
        // It ends another schedule.
        let mut is_schedule =
            |subject: &[u8]| self.schedules.has(subject) || context.store.last_on(of, subject) == Some(0);
        let scheduler = said.scheduler.filter(|subject| is_valid_subscription(subject) && !has_wildcard(subject));
        let is_good = scheduler.is_some_and(|subject| subject != publish.subject && is_schedule(subject));
        (said.schedule_next != Some(b"purge") || !is_good).then_some(errors::BAD_SCHEDULER)
    }

    fn check_schedule(&self, now: Time, publish: &Publish<'_>) -> Result<(), ApiError> {
        let Some(schedule) = Schedule::read(publish.headers)? else { return Ok(()) };
        if schedule.ttl.is_some() && !self.config.allow_msg_ttl {
            return Err(errors::TTL_DISABLED);
        }
        schedule.check(publish.subject, &self.config.subjects)?;
        let is_ever = schedule.pattern.next(now).is_some() || matches!(schedule.pattern, Pattern::Once(_));
        if is_ever { Ok(()) } else { Err(errors::BAD_SCHEDULE) }
    }
}

impl Writer<'_> {
    /// Sets when the schedule of a subject is due, if it has one. The timer is set when the stream is served.
    pub(in crate::jetstream::home) fn reschedule(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        subject: &[u8],
        due: Time,
    ) {
        let schedules = &mut self.streams[of].schedules;
        if schedules.has(subject) {
            schedules.set(subject, Some(due));
            self.schedule_notes.write(context, of, subject, Some(&due.to_le_bytes()));
        }
    }

    /// Publishes what is due.
    pub(in crate::jetstream::home) fn run_schedules(&mut self, context: &mut Context<'_>, of: StreamId) {
        let entry = &self.streams[of];
        if entry.account.is_none() || entry.config.sealed || context.server.options.is_importing {
            return;
        }
        let mut retry_ns = Some(RETRY_NS);
        for _ in 0..SLICE {
            let Some(subject) = self.streams[of].schedules.first_due(context.now.time()) else {
                retry_ns = None;
                break;
            };
            match self.fire(context, of, &subject) {
                Ok(()) => continue,
                Err(Delay::Undecided) => {}
                Err(Delay::NoRoom) => retry_ns = Some(ROOM_RETRY_NS),
            }
            break;
        }
        let schedules = &mut self.streams.get_mut(of).expect("no schedule deletes its stream").schedules;
        match retry_ns {
            Some(ns) => schedules.set_timer(&mut self.agenda.timers, of, Some(context.now.tick() + ns)),
            None => schedules.await_next(context.now, &mut self.agenda.timers, of),
        }
    }

    /// Forgets the schedules whose messages are gone, once they are at least half of all. No quota counts them.
    pub(in crate::jetstream::home) fn sweep_schedules(&mut self, context: &mut Context<'_>, of: StreamId) {
        let schedules = &mut self.streams[of].schedules;
        if schedules.bytes <= 2 * (context.draft(of).bytes() + schedules.doubtful_bytes) + STALE_BYTES {
            return;
        }
        let mut stale = Vec::new();
        schedules.doubtful_bytes = 0;
        for (_, subject) in &schedules.by_time {
            match context.store.last_on(of, subject) {
                Some(0) => stale.push(Arc::clone(subject)),
                Some(_) => {}
                None => schedules.doubtful_bytes += weight(subject),
            }
        }
        // Removing them one by one takes room.
        if stale.len() == schedules.by_time.len() || !context.store.log().is_full() {
            stale.iter().for_each(|subject| schedules.set(subject, None));
            self.schedule_notes.retain(context, of, |subject| schedules.has(subject));
        }
    }

    /// Moves or ends a schedule that has published nothing.
    fn pass_over(&mut self, context: &mut Context<'_>, of: StreamId, subject: &[u8], next: Option<Time>) {
        self.streams.get_mut(of).expect("the stream has the schedule").schedules.set(subject, next);
        self.schedule_notes.write(context, of, subject, next.map(Time::to_le_bytes).as_ref().map(|due| &due[..]));
    }

    fn fire(&mut self, context: &mut Context<'_>, of: StreamId, subject: &[u8]) -> Result<(), Delay> {
        if !context.has_room_in(of) {
            return Err(Delay::Undecided);
        }
        let now = context.now.time();
        let last = self.streams.get_mut(of).expect("it has the schedule").schedules.find(context, of, subject)?;
        // Restored schedules have not been checked, and the target becomes part of protocol lines.
        let schedule = last.as_ref().and_then(|last| Schedule::read(&last.headers).ok().flatten());
        let Some((last, schedule)) = last.as_ref().zip(schedule.filter(|schedule| is_valid_literal(schedule.target)))
        else {
            self.pass_over(context, of, subject, None);
            return Ok(());
        };
        let content = match schedule.source {
            Some(source) => last_message(context, of, source)?,
            None => None,
        };
        let content = content.as_ref().unwrap_or(last);
        let next = schedule.pattern.next(now).filter(|_| !matches!(schedule.pattern, Pattern::Once(_)));
        let headers = headers_of(&content.headers, subject, &schedule, next);
        let entry = &self.streams[of];
        let expires = schedule.lifetime().filter(|_| entry.config.allow_msg_ttl).map(|ttl| ttl.after(now));
        let is_interest = entry.config.retention == RetentionPolicy::Interest;
        let mapped = entry.mapped(schedule.target, context.random);
        let target = mapped.as_deref().unwrap_or(schedule.target);
        let message = Inbound {
            subject: target,
            headers: &headers,
            payload: &content.payload,
            expires,
            rollup: if schedule.rolls_up { Rollup::Subject } else { Rollup::Nothing },
            unwanted: is_interest && context.store.is_unwanted(of, target),
            ends: if next.is_none() { subject } else { b"" },
            ..Inbound::default()
        };
        match self.append(context, of, Messages::One(&message), Origin::Schedule { subject, next }) {
            Ok(_) => {}
            Err(Rejection::Later) => return Err(Delay::Undecided),
            Err(
                Rejection::Quota(_)
                | Rejection::Refused { why: RefusalReason::Full | RefusalReason::TimeUncertain, .. },
            ) => {
                return Err(Delay::NoRoom);
            }
            // What the stream's own limits refuse does not come.
            Err(Rejection::Refused { .. }) => {
                if next.is_none() {
                    context.store.remove(context.now, of, last.seq).expect("it depends on no limit and no read");
                    self.streams.note_growth(of);
                }
                self.pass_over(context, of, subject, next);
            }
        }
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
fn last_message(context: &mut Context<'_>, of: StreamId, subject: &[u8]) -> Result<Option<Content>, Undecided> {
    let seq = context.store.last_on(of, subject).ok_or(Undecided)?;
    message(context, of, seq)
}

fn message(context: &mut Context<'_>, of: StreamId, seq: u64) -> Result<Option<Content>, Undecided> {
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
