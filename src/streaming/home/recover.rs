//! A log's part of the service as it was when the store was closed, or cut off.

use std::collections::BTreeMap;

use hashbrown::HashMap;
use prost::Message as _;
use slab::Slab;

use super::subscribe::terms;
use super::{Group, Home, HomeContext, Member, Quiet, Recipient, stream_config};
use crate::base::clock::{Clock, Time};
use crate::base::compact::Interner;
use crate::config::streaming::Options;
use crate::storage::log::{Incarnation, LogId, Waiting};
use crate::storage::shared::is_jetstream_consumer;
use crate::storage::store::{ConsumerKey, Store};
use crate::streaming::OtherCluster;
use crate::streaming::records::{
    CHANNEL, CLIENT, ChannelRecord, ClientRecord, GroupRecord, IDENTITY, MEMBER, MemberRecord, ServiceIdentity,
    group_of, member_key,
};

/// The meta of a channel's stream.
pub(super) fn channel_meta(name: &str, created: Time, is_unfinished: bool) -> Vec<u8> {
    [CHANNEL, &ChannelRecord { name: name.to_owned(), created, is_unfinished }.encode_to_vec()].concat()
}

/// The channel whose stream has this meta; `None` if it is no channel's, or not all of it has come.
#[must_use]
pub(crate) fn channel_of(meta: &[u8]) -> Option<String> {
    let record = ChannelRecord::decode(meta.strip_prefix(CHANNEL)?).ok()?;
    Some(record.name).filter(|_| !record.is_unfinished)
}

/// Whether a stream is a channel that was being imported.
fn is_unfinished(meta: &[u8]) -> bool {
    let record = meta.strip_prefix(CHANNEL).and_then(|record| ChannelRecord::decode(record).ok());
    record.is_some_and(|record| record.is_unfinished)
}

/// When a channel was made, by the meta of its stream; zero if that was not noted.
#[must_use]
pub(crate) fn created_at(meta: &[u8]) -> Time {
    let record = meta.strip_prefix(CHANNEL).and_then(|record| ChannelRecord::decode(record).ok());
    record.map_or(0, |record| record.created)
}

impl Home {
    /// Takes over a store, perhaps an empty one. Members join with [`Home::resume`].
    ///
    /// # Errors
    /// It belongs to a service of another name.
    pub(in crate::streaming) fn open(
        now: &Clock,
        log: LogId,
        store: &mut Store,
        options: &Options,
        is_memory: bool,
    ) -> Result<Self, OtherCluster> {
        let own = store.sets().find_map(|set| {
            let (_, value) = store.values(set).find(|(key, _)| *key == IDENTITY)?;
            Some((set, ServiceIdentity::decode(value).ok()?))
        });
        let (set, ack_tag) = match own {
            // It has come from a server whose name was lost.
            Some((set, identity)) if identity.cluster_id.is_empty() => {
                let identity = ServiceIdentity { cluster_id: options.cluster_id.clone(), ..identity };
                let _ = store.put(now, set, IDENTITY, &identity.encode_to_vec(), crate::storage::log::Urgency::Now);
                (set, identity.ack_tag)
            }
            Some((_, identity)) if identity.cluster_id != options.cluster_id => {
                return Err(OtherCluster { wanted: options.cluster_id.clone(), found: identity.cluster_id });
            }
            Some((set, identity)) => (set, identity.ack_tag),
            None => {
                let set = store.create_set();
                let ack_tag = new_tag();
                let identity = ServiceIdentity { cluster_id: options.cluster_id.clone(), ack_tag: ack_tag.clone() };
                if !is_memory {
                    let _ = store.put(now, set, IDENTITY, &identity.encode_to_vec(), crate::storage::log::Urgency::Now);
                }
                (set, ack_tag)
            }
        };
        let mut home = Self {
            log,
            set,
            is_memory,
            ack_prefix: format!("_INBOX.{ack_tag}"),
            // An acknowledgement of an earlier life must not count for a member of this one: the time goes on.
            next_number: now.time().unsigned_abs() >> 10,
            has_other_servers: false,
            foreign_acks: HashMap::default(),
            channels: Slab::new(),
            by_name: HashMap::default(),
            by_exact_name: HashMap::default(),
            limits: Interner::default(),
            groups: HashMap::default(),
            members: HashMap::default(),
            recipients: HashMap::default(),
            of_client: HashMap::default(),
            answers: Waiting::default(),
            acks: Default::default(),
            backpressure: Default::default(),
            searches: Vec::new(),
            newcomers: Vec::new(),
            idle: std::collections::BTreeSet::new(),
            changes: Vec::new(),
        };
        home.recover_channels(store, now, options);
        home.recover_members(store);
        Ok(home)
    }

    /// The clients that the set knows: of the first log only.
    pub(in crate::streaming) fn clients(&self, store: &Store) -> Vec<ClientRecord> {
        let values = store.values(self.set).filter(|(key, _)| key.first() == Some(&CLIENT));
        values.filter_map(|(_, value)| ClientRecord::decode(value).ok()).collect()
    }

    fn recover_channels(&mut self, store: &mut Store, now: &Clock, options: &Options) {
        for stream in store.streams().collect::<Vec<Incarnation>>() {
            if store.stream_meta(stream).is_some_and(is_unfinished) {
                // The record that is lost may be the one that has completed the import.
                if store.stream(stream).is_some_and(|stream| !stream.config().is_fallback) {
                    let _ = store.delete_stream(now, stream, &mut Quiet);
                }
                continue;
            }
            let Some(name) = store.stream_meta(stream).and_then(channel_of) else { continue };
            let limits = options.limits_of(&name);
            let channel = self.add_channel(now.tick(), &name, stream, limits);
            self.watch(channel, now.tick());
            let Some(current) = store.stream(stream).map(crate::storage::stream::Stream::config) else { continue };
            // How a channel counts its bytes cannot change: what it has was counted so.
            let config = crate::storage::stream::Config {
                accounting: current.accounting,
                ..stream_config(&name, &limits, options)
            };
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
        }
    }

    fn recover_members(&mut self, store: &Store) {
        let values = store.values(self.set).filter(|(key, _)| key.first() == Some(&MEMBER));
        let members = values.filter_map(|(key, value)| Some((group_of(key)?, MemberRecord::decode(value).ok()?)));
        for (key, record) in members.collect::<Vec<_>>() {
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
            self.of_client.entry(record.client_id.as_str().into()).or_default().push(record.number);
            if !record.ack_inbox.is_empty() {
                self.foreign_acks.insert(record.ack_inbox.as_str().into(), record.number);
            }
            self.members.insert(record.number, Member { group: key, record: Box::new(record), joined: None });
        }
    }

    /// Subscriptions of clients that are still known go on; what belongs to nobody goes.
    pub(in crate::streaming) fn resume(&mut self, context: &mut HomeContext<'_>) {
        self.drop_what_belongs_to_nobody(context);
        let mut of_groups: BTreeMap<ConsumerKey, Vec<u64>> = BTreeMap::new();
        for (number, member) in &self.members {
            of_groups.entry(member.group).or_default().push(*number);
        }
        for (key, mut numbers) in of_groups {
            numbers.sort_unstable();
            let members = numbers.iter().map(|number| terms(&self.members[number].record)).collect::<Vec<_>>();
            let rejoined = context.store.with_consumer(key, |consumer| consumer.rejoin(context.now.tick(), &members));
            let Some(Ok(ids)) = rejoined else { continue };
            let Some(group) = self.groups.get_mut(&key) else { continue };
            // A crash between the record of a new member and the removal of that of an offline one.
            if group.offline.take().is_some() {
                self.channels[group.channel].offline -= 1;
            }
            let channel = self.channels[group.channel].name.clone();
            for (number, id) in numbers.into_iter().zip(ids) {
                let Some(member) = self.members.get_mut(&number) else { continue };
                member.joined = Some(id);
                if let Some(recipient) = Recipient::new(&member.record.inbox, channel.clone()) {
                    self.recipients.insert((key, id), recipient);
                }
            }
        }
        let channels = self.channels.iter().map(|(index, _)| index).collect::<Vec<_>>();
        channels.into_iter().for_each(|channel| self.watch(channel, context.now.tick()));
        context.shared.channels.fetch_add(self.channels.len() as u64, std::sync::atomic::Ordering::Relaxed);
    }

    fn drop_what_belongs_to_nobody(&mut self, context: &mut HomeContext<'_>) {
        let strangers = self.members.iter().filter(|(_, member)| !context.registry.is_known(&member.record.client_id));
        for number in strangers.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.leave(context, number, true);
        }
        // A crash between the records of a group and of its first member, or of their ends.
        let empty = |group: &Group| group.members.is_empty() && group.offline.is_none();
        let empty = self.groups.iter().filter(|(_, group)| empty(group)).map(|(key, _)| *key).collect::<Vec<_>>();
        for key in empty {
            if let Some(group) = self.groups.remove(&key) {
                self.channels[group.channel].named.remove(&group.what);
            }
            let _ = context.store.delete_consumer(context.now, key, &mut Quiet);
        }
        let orphans = context.store.values(self.set).filter_map(|(key, value)| {
            let group = group_of(key)?;
            let number = MemberRecord::decode(value).ok()?.number;
            let offline = self.groups.get(&group).and_then(|group| group.offline.as_ref());
            let is_wanted =
                self.members.contains_key(&number) || offline.is_some_and(|offline| offline.number == number);
            (!is_wanted).then(|| member_key(group, number))
        });
        for key in orphans.collect::<Vec<_>>() {
            self.unset(context, &key);
        }
    }
}

/// Letters and digits, as inboxes have them.
fn new_tag() -> String {
    std::iter::repeat_with(fastrand::alphanumeric).take(super::TAG_BYTES).collect()
}
