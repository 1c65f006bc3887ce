//! Consumers in the archive of a stream.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;

use super::{ConsumerEntry, ConsumerHandler, Consumers, ceilings, recorded_bytes, stated_max_consumers};
use crate::auth::AccountNo;
use crate::base::clock::Time;
use crate::jetstream::api::archive::{ArchivedConsumer, ConsumerState, Held, Place};
use crate::jetstream::api::config::consumer::ConsumerConfig;
use crate::jetstream::api::config::stream::{ConsumerLimits, RetentionPolicy, StreamConfig};
use crate::jetstream::api::errors;
use crate::jetstream::api::time::WireTime;
use crate::jetstream::home::Context;
use crate::jetstream::records::ConsumerRecord;
use crate::storage::consumer::progress::{Progress, Unacknowledged};
use crate::storage::consumer::{self, Pair};
use crate::storage::log::{Pending, StreamId};
use crate::storage::store::ConsumerKey;

/// Longest configuration, unless `max_payload` is larger. Parsed, it may take many times as much.
const CONFIG_BYTES_MAX: usize = 2 << 20;
/// Longest wait for a first client: a year.
const KEEP_NS_MAX: i64 = 365 * 24 * 3600 * 1_000_000_000;

/// A consumer of an archive, checked and ready for the store.
struct Restored {
    name: String,
    config: ConsumerConfig,
    progress: Progress,
    record: Vec<u8>,
}

impl From<Pair> for Place {
    fn from(Pair { consumer_seq, stream_seq }: Pair) -> Self {
        Self { consumer_seq, stream_seq }
    }
}

impl Place {
    fn pair(self) -> Pair {
        Pair { consumer_seq: self.consumer_seq, stream_seq: self.stream_seq }
    }
}

impl ConsumerState {
    fn of(progress: &Progress, config: &ConsumerConfig, now: Time) -> Self {
        let (pending, engine) = (progress.pending.iter(), config.engine());
        let again = pending.clone().filter(|held| held.deliveries > 1);
        let exhausted = progress.exhausted.iter().map(|seq| (*seq, config.max_deliver.max(1).unsigned_abs()));
        let pending = pending.map(|held| {
            let timestamp = held.due.map_or(now, |due| due.saturating_sub(engine.wait_ns(held.deliveries)));
            (held.seq, Held { sequence: held.consumer_seq, timestamp })
        });
        Self {
            delivered: progress.delivered.into(),
            ack_floor: progress.ack_floor.into(),
            pending: pending.collect(),
            redelivered: again.map(|held| (held.seq, u64::from(held.deliveries) - 1)).chain(exhausted).collect(),
            unsent: progress.pending.iter().filter(|held| held.deliveries == 0).map(|held| held.seq).collect(),
            dead_letters: progress.dead_letters.clone(),
            exact: None,
        }
    }

    /// nats-server would count a delivery for each parked message, so it is told to go on with the first of them.
    fn before_parked(self) -> Self {
        let Some(&first) = self.unsent.first() else { return self };
        Self {
            delivered: Place { stream_seq: first - 1, ..self.delivered },
            ack_floor: self.ack_floor,
            pending: self.pending.range(..first).map(|(seq, held)| (*seq, *held)).collect(),
            redelivered: self.redelivered.range(..first).map(|(seq, count)| (*seq, *count)).collect(),
            exact: Some(Box::new(self)),
            ..Self::default()
        }
    }

    pub(in crate::jetstream::home) fn progress(&self, engine: &consumer::Config) -> Progress {
        if let Some(exact) = &self.exact {
            return exact.progress(engine);
        }
        let pending = self.pending.iter().map(|(seq, held)| {
            if self.unsent.contains(seq) {
                return Unacknowledged { seq: *seq, consumer_seq: held.sequence, deliveries: 0, due: None };
            }
            let again = self.redelivered.get(seq).copied().unwrap_or(0);
            let deliveries = u32::try_from(again).unwrap_or(u32::MAX).saturating_add(1);
            let due = Some(held.timestamp.saturating_add(engine.wait_ns(deliveries)));
            Unacknowledged { seq: *seq, consumer_seq: held.sequence, deliveries, due }
        });
        Progress {
            delivered: self.delivered.pair(),
            ack_floor: self.ack_floor.pair(),
            pending: pending.collect(),
            exhausted: self.redelivered.keys().copied().filter(|seq| !self.pending.contains_key(seq)).collect(),
            dead_letters: self.dead_letters.clone(),
        }
    }
}

impl ConsumerEntry {
    /// Its record with a change that shows no client, and so does not end the wait for one.
    pub(super) fn record(&self, context: &Context<'_>, key: ConsumerKey, config: &ConsumerConfig) -> Vec<u8> {
        ConsumerRecord { name: &self.name, created: self.created, config, kept_until: kept_until(context, key) }
            .encode()
    }
}

impl Consumers {
    /// The names of a stream's consumers, and what their entries hold. Direct ones are not among them.
    /// `progress` lacks the consumers that were made since it was taken.
    pub(in crate::jetstream::home) fn archive(
        &self,
        context: &Context<'_>,
        of: StreamId,
        mut progress: BTreeMap<u32, Progress>,
    ) -> Vec<(String, Vec<u8>)> {
        let archived = |key: ConsumerKey| {
            let entry = self.entries.get(&key).filter(|entry| !entry.config.direct)?;
            let progress = progress.remove(&key.number).or_else(|| Some(context.store.consumer(key)?.how_far()))?;
            let state = ConsumerState::of(&progress, &entry.config, context.now.time());
            let state = if context.store.consumer(key)?.is_ordered() { state.before_parked() } else { state };
            let created = WireTime(Some(entry.created));
            let archived = ArchivedConsumer { config: &*entry.config, state, created, keep_ns: 0 };
            let json = serde_json::to_vec(&archived).expect("plain strings and numbers always serialise");
            Some((entry.name.to_string(), json))
        };
        context.store.consumers(of).filter_map(archived).collect()
    }
}

impl ConsumerHandler<'_> {
    /// Makes the consumers of an archive as they were, from their names and entries.
    ///
    /// # Errors
    /// Why they cannot all be made.
    pub(in crate::jetstream::home) fn restore_consumers(
        &self,
        context: &mut Context<'_>,
        of: StreamId,
        account: AccountNo,
        entries: impl IntoIterator<Item = (String, Vec<u8>)>,
    ) -> Result<Pending, String> {
        let consumers = self.read_consumers(context, of, account, entries)?;
        resume(context, of, consumers)
    }

    /// The same for a stream that is served, in the place of its consumers with those names. These stay if an entry is refused.
    pub(in crate::jetstream::home) fn replace_consumers(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        account: AccountNo,
        entries: impl IntoIterator<Item = (String, Vec<u8>)>,
    ) -> Result<Pending, String> {
        let consumers = self.read_consumers(context, of, account, entries)?;
        let replaced =
            BTreeSet::from_iter(consumers.iter().filter_map(|it| self.streams.find_consumer(of, it.name.as_bytes())));
        let kept = context.store.consumers(of).filter(|key| !replaced.contains(key));
        let mut others = Vec::from_iter(kept.filter_map(|key| Some(&*self.consumers.entries.get(&key)?.config)));
        let stream = &self.streams[of].config;
        let all = others.iter().copied().chain(consumers.iter().map(|it| &it.config));
        let count = all.filter(|config| !config.copies()).count();
        // The server's default does not count: the origin may have had none.
        if stated_max_consumers(context.server, account, stream).is_some_and(|max| count as i64 > max) {
            return Err(errors::MAX_CONSUMERS.description.into_owned());
        }
        for Restored { name, config, .. } in &consumers {
            if stream.retention == RetentionPolicy::WorkQueue
                && let Err(error) = config.check_work_queue(others.iter().copied())
            {
                return Err(format!("consumer {name}: {}", error.description));
            }
            others.push(config);
        }
        replaced.into_iter().for_each(|key| _ = self.remove_consumer(context, key));
        resume(context, of, consumers)
    }

    fn read_consumers(
        &self,
        context: &Context<'_>,
        of: StreamId,
        account: AccountNo,
        entries: impl IntoIterator<Item = (String, Vec<u8>)>,
    ) -> Result<Vec<Restored>, String> {
        let read = |(name, json): (String, Vec<u8>)| self.read_consumer(context, of, account, name, &json);
        let consumers = entries.into_iter().map(read).collect::<Result<Vec<_>, _>>()?;
        // Followers get them at once. Some that fit only here would hold up the refusal of the next.
        let bytes: usize =
            consumers.iter().map(|it| recorded_bytes(context, of, &it.config.engine(), it.record.len())).sum();
        // A follower needs more than the leader, as its checkpoints also hold the entry until that is applied.
        let margin = if context.is_replica(of) { bytes / 2 } else { 0 };
        let defined = consumers.iter().filter(|it| it.config.is_durable()).map(|it| it.record.len()).sum();
        if bytes > 0 && !context.store.has_room_for_consumer(of, bytes + margin, 0)
            || !self.streams[of].has_room_for_definitions(context, defined)
        {
            return Err(format!("its consumers: {}", errors::INSUFFICIENT_RESOURCES.description));
        }
        Ok(consumers)
    }

    fn read_consumer(
        &self,
        context: &Context<'_>,
        of: StreamId,
        account: AccountNo,
        name: String,
        json: &[u8],
    ) -> Result<Restored, String> {
        let failed = |what: String| format!("consumer {name}: {what}");
        let entry = &self.streams[of];
        let archived: ArchivedConsumer<&RawValue> =
            serde_json::from_slice(json).map_err(|error| failed(error.to_string()))?;
        if archived.config.get().len() > CONFIG_BYTES_MAX.max(context.server.max_payload) {
            return Err(failed("its configuration is too large".to_owned()));
        }
        let config: ConsumerConfig =
            serde_json::from_str(archived.config.get()).map_err(|error| failed(error.to_string()))?;
        let config = ConsumerConfig {
            name: name.clone(),
            num_replicas: config.num_replicas.min(entry.config.num_replicas),
            ..config
        };
        // A stream's limits are for consumers that are made later. They would give an older one an inactive threshold.
        let stream = StreamConfig { consumer_limits: ConsumerLimits::default(), ..StreamConfig::clone(&entry.config) };
        let checked = config.checked(&stream, None, &ceilings(context.server, account, &entry.config), false);
        let config = checked.map_err(|error| failed(error.description.into_owned()))?;
        let created = archived.created.0.unwrap_or(context.now.time());
        let is_kept = archived.keep_ns > 0 && config.inactive_threshold > 0;
        let kept_until = is_kept.then(|| context.now.time().saturating_add(archived.keep_ns.min(KEEP_NS_MAX)));
        let record = ConsumerRecord { name: &name, created, config: &config, kept_until }.encode();
        Ok(Restored { name, progress: archived.state.progress(&config.engine()), config, record })
    }
}

/// Holds off the inactive threshold of a consumer whose clients may still be at another server. The first one ends that.
pub(super) fn await_first_client(context: &mut Context<'_>, key: ConsumerKey) {
    if let Some(until) = kept_until(context, key) {
        context.store.with_consumer(key, |consumer| consumer.note_activity(context.now.appointment(until)));
    }
}

fn kept_until(context: &Context<'_>, key: ConsumerKey) -> Option<Time> {
    context.store.consumer_meta(key).and_then(ConsumerRecord::kept_until).filter(|until| *until > context.now.time())
}

fn resume(context: &mut Context<'_>, of: StreamId, consumers: Vec<Restored>) -> Result<Pending, String> {
    let mut pending = Pending::NONE;
    for Restored { name, config, progress, record } in consumers {
        let resumed = context.resume_consumer(of, config.engine(), &progress, &record);
        let (_, after) = resumed.map_err(|why| format!("consumer {name}: {why}"))?;
        pending = pending.max(after);
    }
    Ok(pending)
}
