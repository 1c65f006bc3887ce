//! A log's part of the service as it was when the store was closed, or cut off.

use std::collections::HashSet;

use hashbrown::HashMap;
use prost::Message as _;
use slab::Slab;

use super::replicated::Replicated;
use super::subscribe::terms;
use super::{Home, HomeContext, Quiet, Recipient, stream_config};
use crate::base::clock::{Clock, Time};
use crate::base::compact::Interner;
use crate::config::streaming::Options;
use crate::storage::log::{LogId, StreamId};
use crate::storage::shared::is_jetstream_consumer;
use crate::storage::store::{ConsumerKey, Store};
use crate::streaming::WrongStore;
use crate::streaming::records::{
    CHANNEL, CLIENT, ChannelRecord, ClientRecord, GroupRecord, IDENTITY, MEMBER, MemberRecord, ServiceIdentity,
    group_of,
};

/// The meta of a channel's stream.
pub(super) fn channel_meta(name: &str, created: Time, is_unfinished: bool) -> Vec<u8> {
    [CHANNEL, &ChannelRecord { name: name.to_owned(), created, is_unfinished }.encode_to_vec()].concat()
}

/// The channel whose stream has this meta; `None` if it is no channel's, or not all of it has come.
#[must_use]
pub(crate) fn channel_of(meta: &[u8]) -> Option<String> {
    channel_record(meta).filter(|record| !record.is_unfinished).map(|record| record.name)
}

fn channel_record(meta: &[u8]) -> Option<ChannelRecord> {
    ChannelRecord::decode(meta.strip_prefix(CHANNEL)?).ok()
}

/// When a channel was made, by the meta of its stream; zero if that was not noted.
#[must_use]
pub(crate) fn created_at(meta: &[u8]) -> Time {
    channel_record(meta).map_or(0, |record| record.created)
}

/// The clients among the values of a set.
pub(in crate::streaming) fn client_records<'a>(
    values: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) -> Vec<ClientRecord> {
    let values = values.filter(|(key, _)| key.first() == Some(&CLIENT));
    values.filter_map(|(_, value)| ClientRecord::decode(value).ok()).collect()
}

/// The subscriptions among them, each with the group in its key.
pub(super) fn member_records<'a>(
    values: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) -> impl Iterator<Item = (ConsumerKey, MemberRecord)> {
    values.filter_map(|(key, value)| Some((group_of(key)?, MemberRecord::decode(value).ok()?)))
}

impl Home {
    /// Takes over a store, perhaps an empty one, but for the channels that are `passed_over`. Members join with
    /// [`Home::resume`].
    ///
    /// # Errors
    /// It belongs to a service of another name.
    pub(in crate::streaming) fn open(
        now: &Clock,
        log: LogId,
        store: &mut Store,
        passed_over: &HashSet<StreamId>,
        options: &Options,
        is_memory: bool,
    ) -> Result<Self, WrongStore> {
        let own = store.sets().find_map(|set| {
            let (_, value) = store.values(set).find(|(key, _)| *key == IDENTITY)?;
            Some((set, ServiceIdentity::decode(value).ok()?))
        });
        let wanted = options.cluster_id.clone();
        let (set, ack_tag, must_record) = match own {
            // It has come from a server whose name was lost.
            Some((set, identity)) if identity.cluster_id.is_empty() => (set, identity.ack_tag, true),
            Some((set, identity)) if identity.cluster_id == wanted => (set, identity.ack_tag, false),
            Some((_, identity)) => return Err(WrongStore::OtherCluster { wanted, found: identity.cluster_id }),
            None => (store.create_set(), new_tag(), !is_memory),
        };
        if must_record {
            let identity = ServiceIdentity { cluster_id: wanted, ack_tag: ack_tag.clone() };
            let _ = store.put(now, set, IDENTITY, &identity.encode_to_vec(), crate::storage::log::Urgency::Now);
        }
        let mut home = Self {
            log,
            set,
            is_memory,
            ack_prefix: format!("_INBOX.{ack_tag}"),
            // An acknowledgement of an earlier life must not count for a member of this one: the time goes on.
            next_number: now.time().unsigned_abs() >> 10,
            has_other_servers: false,
            channels: Slab::new(),
            names: Default::default(),
            limits: Interner::default(),
            groups: HashMap::default(),
            members: Default::default(),
            answers: Default::default(),
            acks: Default::default(),
            backpressure: Default::default(),
            searches: Vec::new(),
            newcomers: Vec::new(),
            idle: std::collections::BTreeSet::new(),
            changes: Vec::new(),
            replicated: options.clustering.as_ref().map(|_| Replicated::new(options)),
        };
        for stream in store.streams().collect::<Vec<StreamId>>() {
            if store.stream_meta(stream).and_then(channel_record).is_some_and(|record| record.is_unfinished) {
                // The record that is lost may be the one that has completed the import.
                if store.stream(stream).is_some_and(|stream| !stream.config().is_fallback) {
                    let _ = store.delete_stream(now, stream, &mut Quiet);
                }
            } else if home.replicated.is_none() && !passed_over.contains(&stream) {
                home.recover_channel(store, now, options, stream);
            }
        }
        if home.replicated.is_none() {
            home.recover_members(store, set);
        }
        Ok(home)
    }

    /// The clients that the set knows: of the first log only.
    pub(in crate::streaming) fn clients(&self, store: &Store) -> Vec<ClientRecord> {
        client_records(store.values(self.clients_set()))
    }

    /// `None` if the stream is no channel.
    pub(super) fn recover_channel(
        &mut self,
        store: &mut Store,
        now: &Clock,
        options: &Options,
        stream: StreamId,
    ) -> Option<usize> {
        let name = store.stream_meta(stream).and_then(channel_of)?;
        let (limits, current) = (options.limits_of(&name), store.draft(stream)?.config());
        let channel = self.add_channel(now.tick(), &name, stream, limits);
        self.watch(channel, now.tick());
        // How a channel counts its bytes cannot change: what it has was counted so.
        let config =
            crate::storage::stream::Config { accounting: current.accounting, ..stream_config(&name, &limits, options) };
        if *current != config && current.validate_update(&config).is_ok() {
            let meta = store.stream_meta(stream).unwrap_or_default().to_vec();
            let _ = store.update_stream(now, stream, config, &meta);
        }
        for key in store.consumers(stream).collect::<Vec<ConsumerKey>>() {
            let meta = store.consumer_meta(key);
            if meta.is_some_and(is_jetstream_consumer) {
                continue;
            }
            let what = meta.and_then(|meta| GroupRecord::decode(meta).ok());
            self.add_group(channel, what.unwrap_or_default(), key);
        }
        Some(channel)
    }

    /// The subscriptions of a [set](Home::set_of).
    fn members_in(&self, store: &Store, set: StreamId) -> Vec<(ConsumerKey, MemberRecord)> {
        let in_set = |key: ConsumerKey| if set == self.set { key } else { ConsumerKey { stream: set, ..key } };
        member_records(store.values(set)).map(|(key, record)| (in_set(key), record)).collect()
    }

    /// Those of one channel in the set of this log.
    pub(super) fn local_members_of(&self, store: &Store, stream: StreamId) -> Vec<(ConsumerKey, MemberRecord)> {
        let mut prefix = [MEMBER; 9];
        prefix[1..].copy_from_slice(&stream.get().to_be_bytes());
        let members = store.values_under(self.set, prefix).filter_map(|(rest, value)| {
            Some((group_of(&[&prefix, rest].concat())?, MemberRecord::decode(value).ok()?))
        });
        members.collect()
    }

    pub(super) fn recover_members(&mut self, store: &Store, set: StreamId) {
        for (key, record) in self.members_in(store, set) {
            self.next_number = self.next_number.max(record.number + 1);
            let Some(group) = self.groups.get_mut(&key) else { continue };
            let channel = &mut self.channels[group.channel];
            if record.offline {
                channel.offline += u64::from(group.offline.is_none());
                group.offline = Some(Box::new(record));
                continue;
            }
            channel.online += 1;
            group.members.push(record.number);
            if !record.ack_inbox.is_empty() {
                self.members.foreign_acks.insert(record.ack_inbox.as_str().into(), record.number);
            }
            self.members.insert(key, record);
        }
    }

    /// Subscriptions of clients that are still known go on; what belongs to nobody goes.
    pub(in crate::streaming) fn resume(&mut self, context: &mut HomeContext<'_>) {
        let mut keys = self.groups.keys().copied().collect::<Vec<_>>();
        keys.sort_unstable();
        keys.into_iter().for_each(|key| self.resume_group(context, key));
        self.drop_orphans(context, self.set);
        let channels = self.channels.iter().map(|(index, _)| index).collect::<Vec<_>>();
        channels.into_iter().for_each(|channel| self.watch(channel, context.now.tick()));
        context.shared.channels.fetch_add(self.channels.len() as u64, std::sync::atomic::Ordering::Relaxed);
    }

    pub(super) fn resume_group(&mut self, context: &mut HomeContext<'_>, key: ConsumerKey) {
        let group = self.groups.get_mut(&key).expect("it was recovered");
        // A crash between the record of a new member and the removal of that of an offline one.
        if group.offline.take_if(|_| !group.members.is_empty()).is_some() {
            self.channels[group.channel].offline -= 1;
        }
        let strangers =
            group.members.iter().filter(|number| !context.registry.holds(&self.members.by_number[*number].record));
        for number in strangers.copied().collect::<Vec<_>>() {
            self.leave(context, number, true);
        }
        let Some(group) = self.groups.get(&key).filter(|group| group.offline.is_none()) else { return };
        // A crash between the records of a group and of its first member, or of their ends.
        if group.members.is_empty() {
            self.channels[group.channel].named.remove(&group.what);
            self.remove_group(key);
            let _ = context.store.delete_consumer(context.now, key, &mut Quiet);
            return;
        }
        let mut numbers = group.members.clone();
        numbers.sort_unstable();
        let members = numbers.iter().map(|number| terms(&self.members.by_number[number].record)).collect::<Vec<_>>();
        let rejoined = context.store.with_consumer(key, |consumer| consumer.rejoin(context.now.tick(), &members));
        for (number, id) in numbers.into_iter().zip(rejoined.and_then(Result::ok).unwrap_or_default()) {
            let Some(member) = self.members.by_number.get_mut(&number) else { continue };
            member.joined = Some(id);
            if let Some(recipient) = Recipient::new(&member.record.inbox, self.channels[group.channel].name.clone()) {
                self.members.recipients.insert((key, id), recipient);
            }
        }
    }

    /// Removes the records of a set that belong to no subscription.
    pub(super) fn drop_orphans(&mut self, context: &mut HomeContext<'_>, set: StreamId) {
        for (key, MemberRecord { number, .. }) in self.members_in(context.store, set) {
            // A channel that is passed over keeps its subscriptions: a later start may serve it.
            let is_of_channel = || context.store.stream_meta(key.stream).and_then(channel_of).is_some();
            let is_unrecovered = self.replicated.is_none() && !self.groups.contains_key(&key);
            if is_unrecovered && context.store.consumer_meta(key).is_some() && is_of_channel() {
                continue;
            }
            let offline = self.groups.get(&key).and_then(|group| group.offline.as_ref());
            if !self.members.by_number.contains_key(&number) && offline.is_none_or(|offline| offline.number != number) {
                self.unset_member(context, key, number);
            }
        }
    }
}

/// Letters and digits, as inboxes have them.
fn new_tag() -> String {
    std::iter::repeat_with(fastrand::alphanumeric).take(super::TAG_BYTES).collect()
}
