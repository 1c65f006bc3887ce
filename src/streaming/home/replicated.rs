//! A home in a cluster. Its channels are replicas, and it knows them only while they lead.
//!
//! The records of subscriptions are values of their channel's group. To those an election is a restart.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;

use super::newcomers::Newcomer;
use super::recover::channel_meta;
use super::{Home, HomeContext, PendingAnswer, Quiet, stream_config};
use crate::base::clock::{Clock, Time};
use crate::base::server_id::name_hash;
use crate::config::streaming::Options;
use crate::storage::consumer::Presence;
use crate::storage::log::{Pending, StreamId, Urgency};
use crate::storage::store::{ConsumerKey, Set, Store};
use crate::storage::stream;
use crate::streaming::records::{CLOSED, MemberRecord, member_key, replicated_member_key};

/// What only a home in a cluster has.
#[derive(Debug, Default)]
pub(super) struct Replicated {
    /// What the subjects for acknowledgements begin with, on all nodes and shards.
    pub(super) ack_prefix: String,
    /// The replica of the service group, whose values are the clients.
    pub(super) clients: Option<StreamId>,
    pub(super) channels: BTreeMap<StreamId, usize>,
    pub(super) groups: BTreeSet<ConsumerKey>,
    /// Channels with so much uncommitted that their publishers wait.
    pub(super) crowded: BTreeSet<StreamId>,
}

impl Replicated {
    pub(super) fn new(options: &Options) -> Box<Self> {
        Box::new(Self { ack_prefix: cluster_ack_prefix(options), ..Self::default() })
    }
}

/// See [`Replicated::ack_prefix`].
pub(in crate::streaming) fn cluster_ack_prefix(options: &Options) -> String {
    format!("_INBOX.{}", String::from_utf8_lossy(&name_hash::<{ super::TAG_BYTES }>(&options.cluster_id)))
}

/// The number of a subscription. Any two channels may share a home on some node, so no home can count them.
pub(super) fn random_number() -> u64 {
    fastrand::u64(1 << 32..1 << 63)
}

impl Home {
    fn replicated(&mut self) -> &mut Replicated {
        self.replicated.as_mut().expect("the home is in a cluster")
    }

    /// The configuration and the meta that all replicas of a channel begin with. Its limits are those of each leader.
    pub(in crate::streaming) fn new_replica(name: &str, created: Time, options: &Options) -> (stream::Config, Vec<u8>) {
        let config = stream_config(name, &options.limits_of(name), options);
        let config = stream::Config { max_messages: None, max_bytes: None, max_age: None, ..config };
        (config, channel_meta(name, created, false))
    }

    /// Has a channel from before the cluster become a replica with the values of its subscriptions, and returns whether it
    /// has. The cluster does not know their clients, so only what is durable stays.
    pub(in crate::streaming) fn convert(
        &self,
        now: &Clock,
        store: &mut Store,
        of: StreamId,
        convert: impl FnOnce(&mut Store, &Set) -> bool,
    ) -> bool {
        let members = self.local_members_of(store, of);
        let values = members.iter().map(|(key, record)| {
            let (number, ack_inbox) = (random_number(), String::new());
            let record = MemberRecord { number, ack_inbox, session: u64::MAX, ..record.clone() };
            (replicated_member_key(*key, number), record.encode_to_vec())
        });
        let is_converted = convert(store, &values.collect());
        for (key, record) in members.iter().filter(|_| is_converted) {
            _ = store.unset(now, self.set, &member_key(*key, record.number), Urgency::RideAlong);
        }
        is_converted
    }

    /// From now on the records of clients are values of this replica.
    pub(in crate::streaming) fn keep_clients_in(&mut self, of: StreamId) {
        self.replicated().clients = Some(of);
    }

    /// Whether requests for a channel can be carried out.
    pub(in crate::streaming) fn has_channel(&self, name: &[u8]) -> bool {
        self.names.exact.contains_key(name)
    }

    /// Takes over a channel that is led here, unless it has it. `presence` says what a client can take.
    pub(in crate::streaming) fn take_over(
        &mut self,
        context: &mut HomeContext<'_>,
        of: StreamId,
        presence: impl Fn(&str) -> Presence,
    ) {
        if self.replicated().channels.contains_key(&of) {
            return;
        }
        if context.store.value(of, CLOSED).is_some() {
            return self.answer_after(context, of, Pending::NONE, PendingAnswer::Closed(of));
        }
        let Some(channel) = self.recover_channel(context.store, context.now, context.options, of) else { return };
        self.replicated().channels.insert(of, channel);
        self.recover_members(context.store, of);
        self.groups_of(of).into_iter().for_each(|key| self.resume_group(context, key));
        self.drop_orphans(context, of);
        for key in self.groups_of(of) {
            for member in self.groups[&key].members.iter().map(|number| &self.members.by_number[number]) {
                let (record, presence) = (&member.record, presence(&member.record.client_id));
                let Some(id) = member.joined else { continue };
                context.store.with_consumer(key, |consumer| consumer.set_presence(id, presence));
                // The client may have been one of the last leader's server, and be on its way to another.
                if presence == Presence::Ready && context.options.outer.urls.is_empty() {
                    self.newcomers.push(Newcomer::new(context, record.number, &record.inbox));
                }
            }
        }
    }

    fn groups_of(&mut self, stream: StreamId) -> Vec<ConsumerKey> {
        let keys = ConsumerKey { stream, number: 0 }..=ConsumerKey { stream, number: u32::MAX };
        self.replicated().groups.range(keys).copied().collect()
    }

    /// Forgets a channel and its subscriptions, but for the answers that wait.
    pub(in crate::streaming) fn give_up(&mut self, store: &mut Store, of: StreamId) {
        let Some(channel) = self.replicated().channels.remove(&of) else { return };
        for key in self.groups_of(of) {
            for number in self.remove_group(key).into_iter().flat_map(|group| group.members) {
                if let Some(id) = self.members.remove(number).and_then(|member| member.joined) {
                    store.with_consumer(key, |consumer| consumer.set_presence(id, Presence::Held));
                }
            }
        }
        self.searches.retain(|search| !search.is_for(channel));
        self.remove_channel(channel);
    }

    /// Drops the answers that wait for a group which is no longer led here. Their outcome is unknown.
    pub(in crate::streaming) fn abandon(&mut self, of: StreamId) {
        self.answers.abandon(of);
        self.acks.abandon(of);
    }

    /// Deletes a replica that has left its group.
    pub(in crate::streaming) fn delete_replica(&mut self, now: &Clock, store: &mut Store, of: StreamId) {
        self.give_up(store, of);
        self.abandon(of);
        _ = store.delete_stream(now, of, &mut Quiet);
    }

    /// Ends an idle channel. Its own group records that first, so that no later leader of it takes a message which the
    /// deletion would take along.
    pub(super) fn close_channel(&mut self, context: &mut HomeContext<'_>, of: StreamId) {
        let pending = self.put(context, of, CLOSED, b"");
        self.give_up(context.store, of);
        self.answer_after(context, of, pending, PendingAnswer::Closed(of));
    }

    /// Ends the subscriptions of clients that have gone while another node served.
    pub(in crate::streaming) fn drop_strangers(&mut self, context: &mut HomeContext<'_>) {
        let strangers = self.members.by_number.iter().filter(|(_, member)| !context.registry.holds(&member.record));
        for number in strangers.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.leave(context, number, true);
        }
    }
}
