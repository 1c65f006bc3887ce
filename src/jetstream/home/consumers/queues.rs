//! The consumers that have an order per key or a target for dead letters: what is in force, and what is told of it.

use std::borrow::Cow;
use std::collections::HashMap;

use foldhash::fast::RandomState;

use super::dead_letters::Movers;
use super::{ConsumerHandler, Consumers};
use crate::config::queues::QueueSettings;
use crate::jetstream::api::config::consumer::ConsumerConfig;
use crate::jetstream::api::config::queues::SHOWN_PREFIX;
use crate::jetstream::home::{Context, Home};
use crate::jetstream::report::QueueSummary;
use crate::storage::consumer::{Consumer, PARKED_MAX};
use crate::storage::store::ConsumerKey;

/// Those of one home.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct Queues {
    /// None is the default.
    pub(super) settings: HashMap<ConsumerKey, QueueSettings, RandomState>,
    pub(in crate::jetstream::home) movers: Movers,
}

impl ConsumerHandler<'_> {
    /// Puts into force what the metadata and the policies say of a consumer that is open.
    pub(super) fn apply_queue_settings(&mut self, context: &mut Context<'_>, key: ConsumerKey) {
        let Consumers { entries, queues, .. } = &mut *self.consumers;
        let (Some(entry), Some(stream)) = (entries.get_mut(&key), self.streams.get(key.stream)) else { return };
        let names @ [account, stream, name] = [&*stream.account_name, &entry.stream, &entry.name];
        let settings = entry.config.queue_settings(&context.server.policies, names);
        if let Some(fault) = entry.config.queue_warning(&context.server.policies, names) {
            tracing::warn!("JetStream consumer '{account} > {stream} > {name}' has a setting without effect: {fault}");
        }
        let former = queues.settings.remove(&key).unwrap_or_default();
        if former.dead_letter != settings.dead_letter {
            queues.movers.close(context, &mut self.agenda.timers, key);
        }
        let is_plain = settings == QueueSettings::default();
        // The engine may have been opened with dead letters, or have had settings before its stream was withheld.
        let has_traces = |consumer: &Consumer| consumer.is_ordered() || consumer.dead_letters().is_in_use();
        if is_plain && !context.store.consumer(key).is_some_and(has_traces) {
            return;
        }
        context.store.with_consumer(key, |consumer| {
            consumer.set_queue_settings(&settings);
            if consumer.is_ordered() && !entry.commits_deliveries {
                entry.commits_deliveries = consumer.commit_deliveries();
            }
        });
        if !is_plain {
            if settings.dead_letter.is_some() {
                queues.movers.wake(key);
            }
            queues.settings.insert(key, settings);
        }
    }
}

impl Home {
    /// A reload has changed the policies.
    pub(in crate::jetstream) fn apply_policies(&mut self, context: &mut Context<'_>) {
        let mut streams = Vec::from_iter(self.streams.iter().map(|(of, _)| *of));
        streams.sort_unstable();
        for of in streams {
            self.streams.listen_for_dead_letters(context, of);
            self.streams.warn_of_queue_settings(context.server, of);
        }
        let mut keys = Vec::from_iter(self.consumers.entries.keys().copied());
        keys.sort_unstable();
        keys.into_iter().for_each(|key| self.consumer_handler().apply_queue_settings(context, key));
    }
}

impl Queues {
    /// A message has failed for good, and may be a dead letter now.
    pub(super) fn failed(&mut self, key: ConsumerKey, seq: u64) {
        if self.settings.get(&key).is_some_and(|settings| settings.dead_letter.is_some()) {
            self.movers.add_letter(key, seq);
        }
    }

    pub(in crate::jetstream::home) fn summary(&self, context: &Context<'_>, key: ConsumerKey) -> Option<QueueSummary> {
        let (settings, consumer) = (self.settings.get(&key)?, context.store.consumer(key)?);
        Some(QueueSummary {
            settings: settings.clone(),
            parked: consumer.info().num_parked,
            is_at_parked_limit: consumer.info().num_parked >= PARKED_MAX as u64,
            blocked_key: consumer.blocked_key().map(|key| String::from_utf8_lossy(key.name).into_owned()),
            dead_letters_pending: consumer.dead_letters().count(),
            dead_letters_stored: self.movers.stored(key),
            dead_letter_error: self.movers.error(key).map(str::to_owned),
        })
    }

    /// A consumer's configuration with what is in force, where unchanged clients see that: in the metadata.
    pub(super) fn shown<'a>(
        &self,
        context: &Context<'_>,
        key: ConsumerKey,
        config: &'a ConsumerConfig,
    ) -> Cow<'a, ConsumerConfig> {
        let (Some(settings), Some(consumer)) = (self.settings.get(&key), context.store.consumer(key)) else {
            return Cow::Borrowed(config);
        };
        let mut config = config.clone();
        let mut show = |name: &str, value: &dyn ToString| {
            config.metadata.insert(format!("{SHOWN_PREFIX}{name}"), value.to_string());
        };
        if let Some(order_by) = &settings.order_by {
            show("order_by", order_by);
            show("parked", &consumer.info().num_parked);
        }
        if let Some(blocked) = consumer.blocked_key() {
            show("blocked_key", &String::from_utf8_lossy(blocked.name));
            show("blocked_seq", &blocked.head);
            show("blocked_messages", &blocked.waiting);
        }
        if let Some(target) = &settings.dead_letter {
            show("dead_letter", target);
            show("dead_letter_on", &settings.causes());
            show("dead_letters_pending", &consumer.dead_letters().count());
        }
        if let Some(error) = self.movers.error(key) {
            show("dead_letter_error", &error);
        }
        Cow::Owned(config)
    }
}
