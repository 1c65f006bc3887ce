//! What monitoring wants to know of a log's channels.

use prost::Message as _;

use super::recover::member_records;
use super::{Group, Home, channel_of};
use crate::storage::consumer::Consumer;
use crate::storage::log::StreamId;
use crate::storage::store::{ConsumerKey, Store};
use crate::storage::stream::Stream;
use crate::streaming::records::{GroupRecord, MemberRecord};
use crate::streaming::snapshot::{ChannelSnapshot, SubscriptionSnapshot};

impl Home {
    /// All channels.
    pub(in crate::streaming) fn snapshot(&self, store: &Store) -> Vec<ChannelSnapshot> {
        let mut of_channels: Vec<Vec<ConsumerKey>> = vec![Vec::new(); self.channels.capacity()];
        for (key, group) in &self.groups {
            of_channels[group.channel].push(*key);
        }
        let mut snapshots = Vec::with_capacity(self.channels.len());
        for (index, channel) in &self.channels {
            let Some(stream) = store.stream(channel.stream) else { continue };
            let groups = of_channels[index].iter().filter_map(|key| Some((*key, self.groups.get(key)?)));
            let subscriptions = groups.flat_map(|(key, group)| self.subscriptions(store, key, group)).collect();
            snapshots.push(channel_snapshot(channel.name.to_string(), stream, subscriptions));
        }
        snapshots
    }

    /// What a replica has committed, unless its channel is among those of [`Home::snapshot`]. Which member of a group
    /// holds a message is known only where they are served.
    pub(in crate::streaming) fn snapshot_of_follower(&self, store: &Store, of: StreamId) -> Option<ChannelSnapshot> {
        let name = store.stream_meta(of).and_then(channel_of).filter(|name| !self.has_channel(name.as_bytes()))?;
        let subscriptions = member_records(store.committed_values(of)).filter_map(|(key, record)| {
            let (meta, consumer) = store.committed_consumer(ConsumerKey { stream: of, ..key })?;
            let what = GroupRecord::decode(meta).ok()?;
            let pending = if what.is_queue() && !record.offline { 0 } else { consumer.info().num_ack_pending };
            Some(self.subscription(&what, consumer, &record, pending))
        });
        Some(channel_snapshot(name, store.stream(of)?, subscriptions.collect()))
    }

    fn subscriptions(&self, store: &Store, key: ConsumerKey, group: &Group) -> Vec<SubscriptionSnapshot> {
        let Some(consumer) = store.consumer(key) else { return Vec::new() };
        let members = group.members.iter().filter_map(|number| self.members.by_number.get(number));
        let online = members.map(|member| {
            let held = member.joined.and_then(|id| consumer.member(id)).map_or(0, |(pending, _)| pending);
            (&member.record, held.into())
        });
        let offline = group.offline.iter().map(|record| (record, consumer.info().num_ack_pending));
        online
            .chain(offline)
            .map(|(record, pending)| self.subscription(&group.what, consumer, record, pending))
            .collect()
    }

    fn subscription(
        &self,
        what: &GroupRecord,
        consumer: &Consumer,
        record: &MemberRecord,
        pending_count: u64,
    ) -> SubscriptionSnapshot {
        SubscriptionSnapshot {
            client_id: record.client_id.clone(),
            inbox: record.inbox.clone(),
            ack_inbox: self.ack_inbox(record.number, record.is_number_apart),
            durable_name: if what.is_queue() { String::new() } else { what.durable.clone() },
            queue_name: what.queue_name(),
            is_durable: what.is_durable(),
            is_offline: record.offline,
            max_inflight: record.max_in_flight,
            ack_wait: record.ack_wait_secs,
            last_sent: consumer.info().delivered.stream_seq,
            pending_count,
            is_stalled: pending_count >= u64::from(record.max_in_flight),
        }
    }
}

fn channel_snapshot(name: String, stream: &Stream, subscriptions: Vec<SubscriptionSnapshot>) -> ChannelSnapshot {
    let (msgs, last_seq) = (stream.messages(), stream.last_seq());
    // Exact as soon as the engine has looked; the first number is always.
    let bytes = stream.state().map_or(0, |state| state.bytes);
    let first_seq = if last_seq == 0 { 0 } else { stream.first_seq() };
    ChannelSnapshot { name, msgs, bytes, first_seq, last_seq, subscriptions }
}
