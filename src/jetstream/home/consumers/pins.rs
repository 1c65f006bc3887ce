//! Priority groups in which one client gets all messages, until it has not asked for more for too long, or somebody
//! lets it go. The engine keeps to it; here the client gets its id.

use crate::base::clock::{Clock, Tick, Time};
use crate::jetstream::Server;
use crate::jetstream::advisories::ConsumerEvent;
use crate::jetstream::api::answers::{GroupState, Nothing};
use crate::jetstream::api::config::consumer::PriorityPolicy;
use crate::jetstream::api::document;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::requests::UnpinRequest;
use crate::jetstream::api::time::WireTime;
use crate::jetstream::home::requests::{Request, Served};
use crate::jetstream::home::{Context, Timer};
use crate::shard::service::Outbox;
use crate::storage::log::Pending;
use crate::storage::store::ConsumerKey;

use super::{ConsumerEntry, ConsumerHandler};

/// Characters of an id.
const ID_CHARS: usize = 22;

/// The client that gets all messages.
#[derive(Debug)]
pub(in crate::jetstream::home) struct Pin {
    pub(in crate::jetstream::home) id: String,
    since: Time,
    /// When it has asked for messages last.
    active_at: Tick,
}

impl ConsumerEntry {
    /// What is told of its priority group.
    pub(in crate::jetstream::home) fn group_state(&self) -> Option<[GroupState<'_>; 1]> {
        let group = self.config.priority_groups.first()?;
        let pin = self.pin.as_ref();
        let pinned_ts = WireTime(pin.map(|pin| pin.since));
        Some([GroupState { group, pinned_client_id: pin.map(|pin| pin.id.as_str()), pinned_ts }])
    }

    fn group(&self) -> &str {
        self.config.priority_groups.first().map(String::as_str).unwrap_or_default()
    }

    /// The id of the client that gets all messages, if one does: from now on that of the request that is served.
    /// Returns it, and whether it is new.
    pub(in crate::jetstream::home) fn pinned(
        &mut self,
        now: &Clock,
        random: &mut fastrand::Rng,
    ) -> Option<(&str, bool)> {
        if self.config.priority_policy != PriorityPolicy::PinnedClient {
            return None;
        }
        let is_new = self.pin.is_none();
        if is_new {
            let id: String = std::iter::repeat_with(|| random.alphanumeric()).take(ID_CHARS).collect();
            self.pin = Some(Pin { id, since: now.time(), active_at: now.tick() });
        }
        self.pin.as_ref().map(|pin| (pin.id.as_str(), is_new))
    }

    /// Tells of the client that gets all messages from now on.
    pub(in crate::jetstream::home) fn tell_of_pin(
        &self,
        now: &Clock,
        server: &Server,
        out: &mut Outbox,
        account: &str,
    ) {
        if let Some(pin) = &self.pin {
            let event = ConsumerEvent::Pinned { account, group: self.group(), pinned_id: &pin.id };
            self.advisory(now, server, event).post(out);
        }
    }

    /// Whether a request names the client that gets all messages. That has a longer time then.
    pub(in crate::jetstream::home) fn is_of_pinned(&mut self, id: &str, now: Tick) -> bool {
        let pin = self.pin.as_mut().filter(|pin| !id.is_empty() && pin.id == id);
        pin.map(|pin| pin.active_at = now).is_some()
    }
}

impl ConsumerHandler<'_> {
    /// A request to let a client go.
    pub(in crate::jetstream::home) fn asked_to_unpin(&mut self, context: &mut Context<'_>, raw: Request<'_>) -> Served {
        let UnpinRequest { group } = document::read(raw.passed.payload, false).map_err(ApiError::json)?;
        let key = raw.consumer(self.streams)?;
        let entry = self.consumers.entries.get(&key).ok_or(errors::CONSUMER_NOT_FOUND)?;
        if group.is_empty() {
            return Err(ApiError::json("consumer group not specified"));
        }
        if !entry.config.priority_groups.contains(&group) {
            return Err(errors::NO_PRIORITY_GROUP);
        }
        self.unpin(context, key, "admin");
        self.agenda.answers.answer(context, key.stream, Pending::NONE, &raw.requester(), &Nothing {});
        Ok(())
    }

    fn unpin(&mut self, context: &mut Context<'_>, key: ConsumerKey, reason: &str) {
        let Some(entry) = self.consumers.entries.get_mut(&key) else { return };
        entry.pin = None;
        let account_name = self.streams.get(key.stream).map_or("", |stream| &*stream.account_name);
        let event = ConsumerEvent::Unpinned { account: account_name, group: entry.group(), reason };
        entry.advisory(context.now, context.server, event).post(context.out);
        context.store.with_consumer(key, |consumer| consumer.unpin());
    }

    /// Lets a client go that has not asked for messages for too long.
    pub(in crate::jetstream::home) fn check_pin(&mut self, context: &mut Context<'_>, key: ConsumerKey) {
        let Some(entry) = self.consumers.entries.get(&key) else { return };
        let Some(pin) = &entry.pin else { return };
        let due = pin.active_at + entry.config.priority_timeout;
        if due <= context.now.tick() {
            self.unpin(context, key, "timeout");
        } else {
            self.agenda.timers.insert((due, Timer::Pin(key)));
        }
    }
}
