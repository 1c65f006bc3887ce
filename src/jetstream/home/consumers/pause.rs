//! Pauses: until a time that a client sets, a consumer delivers nothing. The engine keeps to it; here it is set and
//! told.

use std::sync::Arc;

use super::{ConsumerEntry, ConsumerHandler, Consumers, admit_update, await_first_client};
use crate::base::clock::{Tick, Time};
use crate::jetstream::advisories::ConsumerEvent;
use crate::jetstream::api::answers::PauseAnswer;
use crate::jetstream::api::errors;
use crate::jetstream::api::requests::PauseRequest;
use crate::jetstream::api::time::WireTime;
use crate::jetstream::home::definitions::Answer;
use crate::jetstream::home::requests::{Request, Served};
use crate::jetstream::home::{Agenda, Context, Timer, Timers};
use crate::storage::store::ConsumerKey;

/// How long a pause still lasts, nanoseconds; zero if there is none.
pub(in crate::jetstream::home) fn remaining(until: WireTime, now: Time) -> i64 {
    until.0.map_or(0, |until| until.saturating_sub(now).max(0))
}

impl ConsumerEntry {
    /// Replaces or removes its [`Timer::EndOfPause`], which may be years away.
    pub(super) fn set_end_of_pause(&mut self, timers: &mut Timers, key: ConsumerKey, new: Option<(Tick, Time)>) {
        let timer = |(due, until)| (due, Timer::EndOfPause(key, until));
        if let Some(old) = std::mem::replace(&mut self.end_of_pause, new) {
            timers.remove(&timer(old));
        }
        timers.extend(new.map(timer));
    }
}

impl Consumers {
    /// Tells whoever listens to advisories that a pause has begun or ended.
    pub(super) fn tell_pause(&mut self, context: &mut Context<'_>, agenda: &mut Agenda, key: ConsumerKey) {
        let Some(entry) = self.entries.get(&key) else { return };
        let until = entry.config.pause_until;
        let is_paused = remaining(until, context.now.time()) > 0;
        let event = ConsumerEvent::Pause { paused: is_paused, pause_until: until };
        let advisory = entry.advisory(context.now, context.server, event);
        let pending =
            agenda.answers.consumer_changed(entry.account, &entry.stream, key.stream, context.store.consumer_made(key));
        agenda.answers.announce(context, key.stream, pending, &advisory);
        self.await_end_of_pause(context, &mut agenda.timers, key);
    }

    /// If a consumer is paused, the end of that is to be told, too.
    pub(super) fn await_end_of_pause(&mut self, context: &mut Context<'_>, timers: &mut Timers, key: ConsumerKey) {
        let Some(entry) = self.entries.get_mut(&key) else { return };
        let until = entry.config.pause_until.0.filter(|until| *until > context.now.time());
        let timer = until.map(|until| (context.now.appointment(until), until));
        entry.set_end_of_pause(timers, key, timer);
    }

    /// A pause until that time has run out, unless it was changed.
    pub(in crate::jetstream::home) fn pause_ended(
        &mut self,
        context: &mut Context<'_>,
        agenda: &mut Agenda,
        key: ConsumerKey,
        until: Time,
    ) {
        if self.entries.get(&key).is_some_and(|entry| entry.config.pause_until.0 == Some(until)) {
            self.tell_pause(context, agenda, key);
        }
    }
}

impl ConsumerHandler<'_> {
    /// A request to let a consumer rest, or to end that.
    pub(in crate::jetstream::home) fn asked_to_pause(&mut self, context: &mut Context<'_>, raw: Request<'_>) -> Served {
        let PauseRequest { pause_until } = raw.read_optional(context.server)?;
        let (key, name) = (raw.consumer(self.streams)?, raw.consumer_name());
        let entry = self.consumers.entries.get_mut(&key).ok_or(errors::CONSUMER_NOT_FOUND)?;
        let mut config = (*entry.config).clone();
        config.set_pause(pause_until);
        let record = entry.record(context, key, &config);
        // The time adds its few bytes only once, so it does not count as growth.
        let bytes = context.store.consumer_meta(key).map_or(0, <[u8]>::len);
        if !admit_update(context, &mut self.consumers.updates_without_room, key, &config, bytes) {
            return Err(errors::INSUFFICIENT_RESOURCES);
        }
        let pending = context.update_consumer(key, config.engine(), &record)?;
        let changes = entry.config.pause_until != pause_until;
        entry.config = Arc::new(config);
        await_first_client(context, key);
        if changes {
            self.consumers.tell_pause(context, self.agenda, key);
        }
        let pause_remaining = remaining(pause_until, context.now.time());
        let answer = PauseAnswer { paused: pause_remaining > 0, pause_until, pause_remaining };
        self.note_definition(context, key, true);
        self.answer_change(context, (key.stream, name), raw.requester(), pending, Answer::Paused(answer));
        Ok(())
    }
}
