//! A stream as the continuous backup gets it. Its items are the entries that a [snapshot](super::backup) has beside the messages.

use super::mqtt::archive::note_item;
use super::{Context, Home};
use crate::base::clock::Time;
use crate::jetstream::api::archive::CONSUMERS;
use crate::jetstream::api::config::stream::{RetentionPolicy, StreamConfig};
use crate::jetstream::records::KnownStream;
use crate::storage::log::StreamId;
use crate::storage::shared::{Description, Identity, Item, Tie};
use crate::storage::store::Store;

/// [`Identity::id`] outside of a cluster. Streams that were restored from one backup differ in their salt.
pub(super) fn standalone_id(created: Time, salt: Option<u64>) -> u64 {
    created as u64 ^ salt.unwrap_or(0)
}

impl Home {
    /// See [`JetStream::identify`](crate::jetstream::JetStream::identify).
    pub(in crate::jetstream) fn identify(&self, of: StreamId) -> Option<(Identity, Option<u64>)> {
        let entry = self.streams.get(of).filter(|entry| !entry.is_channel)?;
        let id = entry.recorded.number.unwrap_or(standalone_id(entry.created, entry.recorded.salt));
        let identity = Identity { account: entry.account_name.to_string(), name: entry.config.name.clone(), id };
        Some((identity, entry.account.filter(|_| !entry.recorded.is_restoring).map(|_| self.mqtt.revision(of))))
    }

    /// See [`JetStream::identify_replica`](crate::jetstream::JetStream::identify_replica).
    pub(in crate::jetstream) fn identify_replica(&self, store: &Store, of: StreamId) -> Option<Identity> {
        let id = self.streams.assignments.get(of).filter(|assigned| !assigned.is_unlisted)?.number;
        let known = KnownStream::decode(store.stream_meta(of)?)?;
        Some(Identity { account: known.account, name: known.config.name, id })
    }

    /// See [`Description::since`]. Also for a replica that is not served here.
    pub(in crate::jetstream) fn made_at(&self, store: &Store, of: StreamId) -> Option<Time> {
        match self.streams.get(of) {
            Some(entry) => Some(entry.recorded.restored.unwrap_or(entry.created)),
            None => KnownStream::decode(store.stream_meta(of)?).map(|known| known.restored.unwrap_or(known.created)),
        }
    }

    pub(in crate::jetstream) fn is_restoring(&self, of: StreamId) -> bool {
        self.streams.get(of).is_some_and(|entry| entry.recorded.is_restoring)
    }

    pub(in crate::jetstream) fn is_of_cluster(&self, of: StreamId) -> bool {
        self.streams.assignments.contains(of)
    }

    /// Whether no publish would have to read an old message for a feature that the store does not know of.
    pub(in crate::jetstream) fn suits_tiering(&self, of: StreamId) -> bool {
        let config = self.streams.get(of).map(|entry| &entry.config);
        config.is_some_and(|it| !it.allow_rollup_hdrs && !it.allow_msg_counter && it.engine(None).suits_tiering())
    }

    pub(in crate::jetstream) fn describe_for_backup(
        &self,
        context: &mut Context<'_>,
        of: StreamId,
    ) -> Option<Description> {
        let entry = self.streams.get(of)?;
        let progress = context.store.progress_of_consumers(context.now, of);
        let consumers = self.consumers.archive(context, of, progress).into_iter();
        let consumers =
            consumers.map(|(name, value)| Item { name: [CONSUMERS, name.as_bytes()].concat(), key: Vec::new(), value });
        let mut records = entry.config.is_session_store().then(|| self.mqtt.notes.freeze(&context.store, of));
        let records = std::iter::from_fn(move || records.as_mut()?.pop().map(|(key, value)| note_item(key, value)));
        let positions = entry.intake.sourcers.positions(context.draft(of).last_seq());
        const PLAIN: &str = "plain strings and numbers always serialise";
        Some(Description {
            created: entry.shown_created(),
            since: self.made_at(&context.store, of)?,
            config: serde_json::to_vec(&self.archived_config(context, of)).expect(PLAIN),
            positions: serde_json::to_vec(&positions).expect(PLAIN),
            items: Box::new(consumers.chain(records.flatten())),
        })
    }

    pub(in crate::jetstream) fn ties(&self, now: Time, store: &Store, of: StreamId) -> Option<Vec<Tie>> {
        Some(self.streams.get(of)?.intake.sourcers.ties(now).chain(self.consumers.ties.of_stream(store, of)).collect())
    }

    /// A stream that keeps all messages for consumers that it lacks must not drop them when it is restored.
    pub(super) fn archived_config(&self, context: &Context<'_>, of: StreamId) -> StreamConfig {
        let mut config = StreamConfig::clone(&self.streams[of].config);
        if self.streams.has_deferred_interest(context, of) {
            config.retention = RetentionPolicy::Limits;
        }
        config
    }
}
