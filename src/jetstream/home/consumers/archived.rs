//! Consumers in the archive of a stream.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::ceilings;
use crate::auth::AccountNo;
use crate::jetstream::api::config::consumer::ConsumerConfig;
use crate::jetstream::home::operations::Operation;
use crate::jetstream::home::{Context, Home};
use crate::jetstream::records::ConsumerRecord;
use crate::storage::consumer::Pair;
use crate::storage::consumer::progress::{Progress, Unacknowledged};
use crate::storage::log::{Incarnation, Pending};
use crate::storage::store::ConsumerKey;

/// Longest configuration, unless `max_payload` is larger. Parsed, it may take many times as much.
const CONFIG_BYTES_MAX: usize = 2 << 20;

/// A consumer as its entry has it.
#[derive(Debug, Serialize, Deserialize)]
struct Archived<C> {
    config: C,
    state: State,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct State {
    delivered: Place,
    ack_floor: Place,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pending: BTreeMap<u64, Held>,
    /// How often messages came again. Those that are not pending have reached `max_deliver`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    redelivered: BTreeMap<u64, u64>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Place {
    consumer_seq: u64,
    stream_seq: u64,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Held {
    /// The number of the delivery.
    sequence: u64,
    timestamp: i64,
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

impl State {
    fn of(progress: &Progress, max_deliver: i64, now: i64) -> Self {
        let pending = progress.pending.iter();
        let again = pending.clone().filter(|held| held.deliveries > 1);
        let exhausted = progress.exhausted.iter().map(|seq| (*seq, max_deliver.max(1).unsigned_abs()));
        Self {
            delivered: progress.delivered.into(),
            ack_floor: progress.ack_floor.into(),
            pending: pending.map(|held| (held.seq, Held { sequence: held.consumer_seq, timestamp: now })).collect(),
            redelivered: again.map(|held| (held.seq, u64::from(held.deliveries) - 1)).chain(exhausted).collect(),
        }
    }

    fn progress(&self) -> Progress {
        let pending = self.pending.iter().map(|(seq, held)| {
            let again = self.redelivered.get(seq).copied().unwrap_or(0);
            let deliveries = u32::try_from(again).unwrap_or(u32::MAX).saturating_add(1);
            Unacknowledged { seq: *seq, consumer_seq: held.sequence, deliveries }
        });
        Progress {
            delivered: self.delivered.pair(),
            ack_floor: self.ack_floor.pair(),
            pending: pending.collect(),
            exhausted: self.redelivered.keys().copied().filter(|seq| !self.pending.contains_key(seq)).collect(),
        }
    }
}

impl Home {
    /// The names of a stream's consumers, and what their entries hold. Direct ones are not among them.
    /// `progress` lacks the consumers that were made since it was taken.
    pub(in crate::jetstream::home) fn archived_consumers(
        &self,
        context: &Context<'_>,
        of: Incarnation,
        mut progress: BTreeMap<u32, Progress>,
    ) -> Vec<(String, Vec<u8>)> {
        let archived = |key: ConsumerKey| {
            let entry = self.consumers.get(&key).filter(|entry| !entry.config.direct)?;
            let progress = progress.remove(&key.number).or_else(|| Some(context.store.consumer(key)?.how_far()))?;
            let state = State::of(&progress, entry.config.max_deliver, context.now.time());
            let archived = Archived { config: &*entry.config, state };
            let json = serde_json::to_vec(&archived).expect("plain strings and numbers always serialise");
            Some((entry.name.to_string(), json))
        };
        context.store.consumers(of).filter_map(archived).collect()
    }

    /// Makes a consumer as it was when its stream was archived.
    ///
    /// # Errors
    /// Why there can be no such consumer.
    pub(in crate::jetstream::home) fn restore_consumer(
        &self,
        context: &mut Context<'_>,
        of: Incarnation,
        account: AccountNo,
        name: &str,
        json: &[u8],
    ) -> Result<Pending, String> {
        let failed = |what: String| format!("consumer {name}: {what}");
        let entry = &self.streams[&of];
        let archived: Archived<&RawValue> = serde_json::from_slice(json).map_err(|error| failed(error.to_string()))?;
        if archived.config.get().len() > CONFIG_BYTES_MAX.max(context.server.max_payload) {
            return Err(failed("its configuration is too large".to_owned()));
        }
        let config = serde_json::from_str(archived.config.get()).map_err(|error| failed(error.to_string()))?;
        let config = ConsumerConfig { name: name.to_owned(), ..config };
        let checked = config.checked(&entry.config, None, &ceilings(context.server, account), false);
        let config = checked.map_err(|error| failed(error.description.into_owned()))?;
        let record = ConsumerRecord { name, created: context.now.time(), config: &config }.encode();
        let progress = archived.state.progress();
        let operation = Operation::ResumeConsumer { of, config: config.engine(), progress: &progress, meta: &record };
        Ok(context.store.apply(context.now, operation).map_err(|denied| failed(denied.of_consumer()))?.after)
    }
}
