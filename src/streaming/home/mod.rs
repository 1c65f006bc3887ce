//! What one log holds of the service: channels, subscriptions, and who waits for a flush.
//!
//! A channel is a stream; a subscription or a queue group is a consumer, whose members are the subscriptions of
//! clients. What the engines do not know (inboxes, names, who is whose) is kept here, and in the store's set for the
//! next start.
//!
//! **What waits.** A publish is acknowledged, and a request answered, when what it has brought about is flushed. A
//! member joins its consumer at the moment of that answer, so that no message can come before it.

mod fullness;
mod imported;
mod log_lines;
mod members;
mod named;
mod newcomers;
mod outlet;
mod publish;
mod recover;
mod replicated;
mod snapshot;
mod subscribe;

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::fast::RandomState;
use hashbrown::HashMap;
use prost::Message as _;
use slab::Slab;

use super::protocol::errors;
use super::protocol::wire::text_bytes;
use super::records::{GroupRecord, MemberRecord, member_key, replicated_member_key};
use super::registry::Registry;
use super::snapshot::Traffic;
use crate::base::clock::{Clock, Tick};
use crate::base::compact::Interner;
use crate::base::subject;
use crate::base::subject::channel::channel_name_is_valid;
use crate::config::streaming::{ChannelLimits, Options, StoreType};
use crate::shard::memory::Budget;
use crate::shard::service::Backpressure;
use crate::shard::service::{Joined, Outbox};
use crate::storage::consumer::MemberId;
use crate::storage::log::{Durable, LogId, Pending, StreamId, Urgency};
use crate::storage::shared::{ChannelChange, Deletion, Identity, Quiet};
use crate::storage::store::{ConsumerKey, Store, WaitingAnswers};
use crate::storage::stream;

use fullness::Fullness;
pub(crate) use imported::{ImportedGroup, ImportedMember, Importer, stored_at};
pub(super) use log_lines::Text;
use members::MemberTable;
use named::Named;
pub(crate) use outlet::Outlet;
pub(super) use publish::acknowledge;
pub(super) use recover::client_records;
pub(crate) use recover::{channel_of, created_at};
use replicated::Replicated;
pub(super) use replicated::cluster_ack_prefix;
use subscribe::StartSearch;
pub(super) use subscribe::{check, refuse as refuse_subscription};

/// Counters that all instances of the service share. They are touched when a channel is created or deleted.
#[derive(Debug, Default)]
pub(super) struct SharedCounters {
    channels: AtomicU64,
}

impl SharedCounters {
    /// Counts a channel, if there may be one more.
    fn add_channel(&self, options: &Options) -> bool {
        let added = |channels: u64| options.limits.has_room(channels).then_some(channels + 1);
        self.channels.fetch_update(Ordering::Relaxed, Ordering::Relaxed, added).is_ok()
    }
}

/// What a home needs to carry out a request: the time, the store of its log and how far that is flushed, the options,
/// the known clients, and the way out.
pub(super) struct HomeContext<'a> {
    pub(super) now: &'a Clock,
    pub(super) store: &'a mut Store,
    pub(super) proof: Option<Durable>,
    pub(super) options: &'a Options,
    pub(super) shared: &'a SharedCounters,
    pub(super) registry: &'a Registry,
    pub(super) budget: &'a Budget,
    pub(super) out: &'a mut Outbox,
}

/// A channel.
#[derive(Debug)]
struct Channel {
    name: Arc<str>,
    stream: StreamId,
    /// What its messages are stored under.
    subject: Box<[u8]>,
    limits: Arc<ChannelLimits>,
    /// Durable subscriptions and groups by what they are.
    named: Named,
    /// Subscriptions that clients have now.
    online: u64,
    /// Durable subscriptions and groups without anybody.
    offline: u64,
    /// The last message, or the end of a subscription.
    active_at: Tick,
    /// Its time in [`Home::idle`], if it stands there.
    watched: Option<Tick>,
    fullness: Fullness,
    /// The last message when it was looked whether the channel is idle.
    seen: u64,
}

/// Gives back the memory of a table that is nearly empty.
fn shrink<K: Eq + Hash, V>(table: &mut HashMap<K, V, RandomState>) {
    if table.len() < table.capacity() / 4 {
        table.shrink_to_fit();
    }
}

/// The name of a channel, which is looked for by its bytes.
#[derive(Debug, PartialEq, Eq)]
struct ExactName(Arc<str>);

impl Borrow<[u8]> for ExactName {
    fn borrow(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl Hash for ExactName {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.as_bytes().hash(state);
    }
}

/// Finds channels by their names.
#[derive(Debug, Default)]
struct ChannelNames {
    /// By name in small letters.
    lower: HashMap<Arc<str>, usize, RandomState>,
    /// By the exact name: what each publish asks.
    exact: HashMap<ExactName, usize, RandomState>,
}

impl ChannelNames {
    fn insert(&mut self, name: Arc<str>, channel: usize) {
        let lower = name.to_lowercase();
        self.lower.insert(if lower == *name { Arc::clone(&name) } else { lower.into() }, channel);
        self.exact.insert(ExactName(name), channel);
    }

    fn remove(&mut self, name: &str) {
        self.lower.remove(&*name.to_lowercase());
        self.exact.remove(name.as_bytes());
    }
}

/// A subscription, or a queue group.
#[derive(Debug)]
struct Group {
    channel: usize,
    what: Arc<GroupRecord>,
    /// Numbers of the members.
    members: Vec<u64>,
    /// The last member, if there is none now.
    offline: Option<Box<MemberRecord>>,
}

/// What a client has subscribed.
#[derive(Debug)]
struct Member {
    group: ConsumerKey,
    record: Box<MemberRecord>,
    /// `None` until its request is answered.
    joined: Option<MemberId>,
}

/// Who a delivery is for.
#[derive(Debug)]
struct Recipient {
    inbox: Box<[u8]>,
    channel: Arc<str>,
}

impl Recipient {
    /// `None` if the inbox is no subject: then deliveries go nowhere, as to a subject on which nobody listens.
    fn new(inbox: &str, channel: Arc<str>) -> Option<Self> {
        is_inbox(inbox).then(|| Self { inbox: inbox.as_bytes().into(), channel })
    }
}

/// An answer that waits for a flush.
#[derive(Debug)]
enum PendingAnswer {
    /// These bytes, to this subject.
    Send { reply: Box<[u8]>, payload: Vec<u8> },
    /// To a subscription; then the member joins.
    Subscribed { reply: Box<[u8]>, number: u64 },
    /// To the cluster: this channel may be deleted.
    Closed(StreamId),
}

/// One log's part of the service.
#[derive(Debug)]
pub(super) struct Home {
    log: LogId,
    /// The store's set for the service.
    set: StreamId,
    is_memory: bool,
    /// What the subjects for acknowledgements begin with: `_INBOX.<tag>`.
    ack_prefix: String,
    /// Clients may be those of other servers, which pass on only what matches [`Home::ack_pattern`] as it stands.
    has_other_servers: bool,
    next_number: u64,
    channels: Slab<Box<Channel>>,
    names: ChannelNames,
    limits: Interner<ChannelLimits>,
    groups: HashMap<ConsumerKey, Group, RandomState>,
    members: MemberTable,
    /// By the [set](Home::set_of) that has their records.
    answers: WaitingAnswers<PendingAnswer>,
    /// Acknowledgements of publishes: a reply subject of that length, then the guid.
    acks: WaitingAnswers<u32>,
    /// Publishers that wait for room in the log.
    backpressure: Backpressure,
    /// Subscriptions whose first message is being looked for.
    searches: Vec<StartSearch>,
    /// Oldest first.
    newcomers: Vec<newcomers::Newcomer>,
    /// Channels that may have been idle for long: when to look.
    idle: BTreeSet<(Tick, usize)>,
    /// Channels that have come and gone, for JetStream or the cluster.
    changes: Vec<ChannelChange>,
    replicated: Option<Box<Replicated>>,
}

impl Home {
    pub(super) fn log(&self) -> LogId {
        self.log
    }

    /// The subjects for acknowledgements of its subscriptions.
    pub(super) fn ack_pattern(&self) -> Vec<u8> {
        format!("{}.*", self.ack_prefix).into_bytes()
    }

    fn ack_inbox(&self, number: u64, is_apart: bool) -> String {
        format!("{}{}{number:x}", self.member_prefix(), if is_apart { "." } else { "" })
    }

    /// What the subjects begin with on which subscribers acknowledge.
    fn member_prefix(&self) -> &str {
        self.replicated.as_ref().map_or(&self.ack_prefix, |replicated| &replicated.ack_prefix)
    }

    /// Whether a new subscription's number is a token of its own there.
    fn is_number_apart(&self) -> bool {
        self.has_other_servers || self.replicated.is_some()
    }

    /// There are other servers from now on. Returns the subjects for acknowledgements that clients were told while
    /// there were none: each needs a subscription of its own.
    pub(super) fn meet_other_servers(&mut self) -> Vec<String> {
        if std::mem::replace(&mut self.has_other_servers, true) {
            return Vec::new();
        }
        let records = self.members.by_number.values().map(|member| &member.record);
        let joined = records.filter(|record| !record.is_number_apart && record.ack_inbox.is_empty());
        joined.map(|record| self.ack_inbox(record.number, false)).collect()
    }

    /// The number in a subject for acknowledgements, or of the subscription that has it from another server.
    fn acked_number(&self, inbox: &str) -> Option<u64> {
        match inbox.strip_prefix(self.member_prefix()) {
            Some(token) => u64::from_str_radix(token.strip_prefix('.').unwrap_or(token), 16).ok(),
            None => self.members.foreign_acks.get(inbox).copied(),
        }
    }

    /// The subjects for acknowledgements that another server has told to clients.
    pub(super) fn foreign_acks(&self) -> impl Iterator<Item = &str> {
        self.members.foreign_acks.keys().map(|inbox| &**inbox)
    }

    /// The names of the channels.
    fn channels(&self) -> impl Iterator<Item = &str> {
        self.channels.iter().map(|(_, channel)| &*channel.name)
    }

    /// Where answers to heartbeats go, up to a number.
    pub(super) fn beat_prefix(&self) -> String {
        format!("{}{}h", self.ack_prefix, if self.has_other_servers { "." } else { "" })
    }

    /// Where the markers of [`Reach`](super::reach::Reach) go.
    pub(super) fn marker_subject(&self) -> String {
        format!("{}.m", self.ack_prefix)
    }

    /// Takes what the store gives out for the service.
    pub(super) fn outlet<'a>(&'a self, traffic: &'a mut Traffic) -> Outlet<'a> {
        Outlet { groups: &self.groups, members: &self.members, traffic }
    }

    /// Channels that have come and gone since the last call.
    pub(super) fn take_changes(&mut self) -> Vec<ChannelChange> {
        std::mem::take(&mut self.changes)
    }

    /// Everything that is due in this turn, but for deliveries. Returns when there is more.
    pub(super) fn turn(&mut self, context: &mut HomeContext<'_>) -> Option<Tick> {
        let crowded = self.replicated.as_mut().map(|replicated| &mut replicated.crowded);
        if crowded.is_none_or(|crowded| {
            crowded.retain(|of| !context.store.has_room_in(*of));
            crowded.is_empty()
        }) {
            self.backpressure.follow(context.store, context.out);
        }
        self.look_for_idle(context);
        self.search_on(context);
        let mut ready = Vec::new();
        self.answers.release_each(|of| context.store.proof_of(of), |answer, _| ready.push(answer));
        ready.into_iter().for_each(|answer| self.answer(context, answer));
        let (store, out) = (&*context.store, &mut *context.out);
        let acknowledge = |reply_bytes, text: &[u8]| {
            let (reply, guid) = text.split_at(reply_bytes as usize);
            publish::acknowledge(out, reply, guid, b"");
        };
        // A publisher has a window, so late acknowledgements slow it down, on whichever server it is.
        let is_held = |of| store.throttles_publishers(context.now, of);
        match &context.proof {
            _ if self.replicated.is_some() => {
                self.acks.release_each(|of| store.proof_of(of).filter(|_| !is_held(of)), acknowledge)
            }
            Some(proof) => self.acks.release_unless(proof, is_held, acknowledge),
            None => {}
        }
        self.idle.first().map(|(at, _)| *at)
    }

    /// Answers when `pending` is committed, behind all other answers that depend on this set.
    fn answer_after(&mut self, context: &mut HomeContext<'_>, set: StreamId, pending: Pending, answer: PendingAnswer) {
        let pending = context.store.confirmation(context.now, set, pending);
        if context.store.is_committed(set, pending) && self.answers.firsts().next().is_none() {
            self.answer(context, answer);
        } else {
            self.answers.push(set, pending, answer, []);
        }
    }

    fn answer(&mut self, context: &mut HomeContext<'_>, answer: PendingAnswer) {
        match answer {
            PendingAnswer::Send { reply, payload } => respond(context.out, &reply, &payload),
            PendingAnswer::Subscribed { reply, number } => self.join(context, &reply, number),
            PendingAnswer::Closed(stream) => self.changes.push(ChannelChange::Deleted(stream)),
        }
    }

    /// Answers with these bytes when a change of a set is committed.
    pub(super) fn send_after(
        &mut self,
        context: &mut HomeContext<'_>,
        set: StreamId,
        pending: Pending,
        reply: &[u8],
        payload: Vec<u8>,
    ) {
        self.answer_after(context, set, pending, PendingAnswer::Send { reply: reply.into(), payload });
    }

    /// Gives back memory that only work needs.
    pub(super) fn rest(&mut self) {
        shrink(&mut self.members.by_number);
        shrink(&mut self.members.recipients);
        self.acks.rest();
        self.answers.rest();
    }

    /// The set of this log.
    pub(super) fn set(&self) -> StreamId {
        self.set
    }

    /// The set with the records of clients.
    pub(super) fn clients_set(&self) -> StreamId {
        self.replicated.as_ref().and_then(|replicated| replicated.clients).unwrap_or(self.set)
    }

    /// The set with the records of a channel's subscriptions.
    fn set_of(&self, stream: StreamId) -> StreamId {
        if self.replicated.is_some() { stream } else { self.set }
    }

    /// Keeps a value for the next start.
    pub(super) fn put(&self, context: &mut HomeContext<'_>, set: StreamId, key: &[u8], value: &[u8]) -> Pending {
        if self.is_memory {
            return Pending::NONE;
        }
        context.store.put(context.now, set, key, value, Urgency::Now).unwrap_or(Pending::NONE)
    }

    pub(super) fn unset(&self, context: &mut HomeContext<'_>, set: StreamId, key: &[u8]) -> Pending {
        if self.is_memory {
            return Pending::NONE;
        }
        context.store.unset(context.now, set, key, Urgency::Now).unwrap_or(Pending::NONE)
    }

    fn member_key(&self, group: ConsumerKey, number: u64) -> Vec<u8> {
        if self.replicated.is_some() { replicated_member_key(group, number) } else { member_key(group, number) }
    }

    fn put_member(&self, context: &mut HomeContext<'_>, group: ConsumerKey, record: &MemberRecord) -> Pending {
        self.put(context, self.set_of(group.stream), &self.member_key(group, record.number), &record.encode_to_vec())
    }

    fn unset_member(&self, context: &mut HomeContext<'_>, group: ConsumerKey, number: u64) -> Pending {
        self.unset(context, self.set_of(group.stream), &self.member_key(group, number))
    }

    // ---- channels

    /// The channel of that name, which is made if there is none and there may be one more.
    fn channel_of(&mut self, context: &mut HomeContext<'_>, name: &[u8]) -> Result<usize, NoChannel> {
        if let Some(channel) = self.names.exact.get(name) {
            return Ok(*channel);
        }
        let name = std::str::from_utf8(name).map_err(|_| NoChannel::BadName)?;
        if !channel_name_is_valid(name) || name.len() > NAME_BYTES_MAX {
            return Err(NoChannel::BadName);
        }
        if let Some(other) = self.names.lower.get(&*name.to_lowercase()) {
            return Err(NoChannel::Refused(errors::other_case(name, &self.channels[*other].name)));
        }
        if !self.is_memory && !context.store.has_room_to_grow() {
            return Err(NoChannel::Refused(errors::NO_SPACE.to_owned()));
        }
        if !context.budget.has_room_to_grow() {
            return Err(NoChannel::Refused(errors::NO_MEMORY.to_owned()));
        }
        if self.replicated.is_some() {
            return Err(NoChannel::NotLed);
        }
        if !context.shared.add_channel(context.options) {
            tracing::error!("STREAM: Creating channel {name:?} failed: {}", errors::TOO_MANY_CHANNELS);
            return Err(NoChannel::Refused(errors::TOO_MANY_CHANNELS.to_owned()));
        }
        let limits = context.options.limits_of(name);
        let config = stream_config(name, &limits, context.options);
        let created = context.now.time();
        let (stream, _) =
            context.store.create_stream(context.now, config, &recover::channel_meta(name, created, false));
        let channel = self.add_channel(context.now.tick(), name, stream, limits);
        self.changes.push(ChannelChange::Made(stream, created));
        self.watch(channel, context.now.tick());
        tracing::info!("STREAM: Channel {name:?} has been created");
        Ok(channel)
    }

    fn add_channel(&mut self, now: Tick, name: &str, stream: StreamId, limits: ChannelLimits) -> usize {
        let name = Arc::<str>::from(name);
        let channel = self.channels.insert(Box::new(Channel {
            name: Arc::clone(&name),
            stream,
            subject: stored_subject(&name).into_bytes().into(),
            limits: self.limits.share(limits),
            named: Named::default(),
            online: 0,
            offline: 0,
            active_at: now,
            watched: None,
            fullness: Fullness::default(),
            seen: 0,
        }));
        self.names.insert(name, channel);
        channel
    }

    /// Sees to it that somebody looks when the channel may have been idle for too long.
    fn watch(&mut self, channel: usize, now: Tick) {
        let watched = &mut self.channels[channel];
        watched.active_at = now;
        let limit = nanos(watched.limits.max_inactivity);
        if limit > 0 && watched.online == 0 && watched.watched.is_none() {
            self.idle.insert((*watched.watched.insert(now + limit), channel));
        }
    }

    fn look_for_idle(&mut self, context: &mut HomeContext<'_>) {
        while let Some((at, channel)) = self.idle.first().copied().filter(|(at, _)| *at <= context.now.tick()) {
            self.idle.remove(&(at, channel));
            let idle = &mut self.channels[channel];
            let watched = idle.watched.take();
            assert_eq!(watched, Some(at), "another channel was watched at the place of {:?}", idle.name);
            // Clients of JetStream publish too, and have consumers of their own.
            let last = context.store.draft(idle.stream).map_or(0, crate::storage::stream::Draft::last_seq);
            let is_others = |key: &ConsumerKey| !self.groups.contains_key(key);
            let has_others = context.store.consumers(idle.stream).any(|key| is_others(&key));
            if std::mem::replace(&mut idle.seen, last) != last || has_others {
                idle.active_at = context.now.tick();
            }
            let due = idle.active_at + nanos(idle.limits.max_inactivity);
            let is_searched = || self.searches.iter().any(|search| search.is_for(channel));
            if idle.online > 0 || is_searched() {
                // The end of the last subscription watches it again.
                continue;
            }
            if due > context.now.tick() {
                idle.watched = Some(due);
                self.idle.insert((due, channel));
                continue;
            }
            match (idle.stream, &self.replicated) {
                (stream, Some(_)) => self.close_channel(context, stream),
                (_, None) => self.delete_channel(context, channel),
            }
        }
    }

    fn remove_channel(&mut self, channel: usize) -> Box<Channel> {
        let gone = self.channels.remove(channel);
        if let Some(at) = gone.watched {
            self.idle.remove(&(at, channel));
        }
        self.names.remove(&gone.name);
        gone
    }

    fn delete_channel(&mut self, context: &mut HomeContext<'_>, channel: usize) {
        let gone = self.remove_channel(channel);
        tracing::info!("STREAM: Channel {:?} has been deleted", gone.name);
        for key in gone.named.keys() {
            if let Some(Group { offline: Some(record), .. }) = self.remove_group(key) {
                self.unset_member(context, key, record.number);
            }
        }
        let id = context.store.stream_meta(gone.stream).map_or(0, created_at) as u64;
        let identity = Identity { account: context.options.cluster_id.clone(), name: gone.name.to_string(), id };
        Deletion::record(context.now, context.store, gone.stream, &identity);
        // Nobody waits for it.
        let _ = context.store.delete_stream(context.now, gone.stream, &mut Quiet);
        self.changes.push(ChannelChange::Deleted(gone.stream));
        context.shared.channels.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Why there is no channel.
enum NoChannel {
    BadName,
    Refused(String),
    /// See [`NotLed`].
    NotLed,
}

/// In a cluster: nothing was done or answered, as the channel is not led here, or not created yet.
#[derive(Debug)]
pub(super) struct NotLed;

/// Subjects for acknowledgements are `_INBOX.` and one token, as in the reference, so that permissions for `_INBOX.*`
/// allow them. The service listens to `_INBOX.<tag>.*`. A dot behind the tag is optional: `_INBOX.<tag>7` and
/// `_INBOX.<tag>.7` are the same subscription's.
pub(super) const ACKS: Joined = Joined { prefix: b"_INBOX.", first_bytes: TAG_BYTES };

/// Letters and digits that tell a log's subjects for acknowledgements, as many as in inboxes of clients.
const TAG_BYTES: usize = 22;

/// What follows the tag in a subject for acknowledgements.
pub(super) fn ack_token(subject: &[u8]) -> &[u8] {
    let token = subject.get(ACKS.prefix.len() + TAG_BYTES..).unwrap_or_default();
    token.strip_prefix(b".").unwrap_or(token)
}

/// Longest inbox that gets anything: a longer one fits into no client's protocol line.
const INBOX_BYTES_MAX: usize = 4096;

/// Whether messages can be sent there. What is no subject would be something else to whoever gets it.
pub(super) fn is_inbox(inbox: &str) -> bool {
    inbox.len() <= INBOX_BYTES_MAX && subject::is_valid_literal(inbox.as_bytes())
}

/// Longest name of a channel: what streams take as a subject, with every byte written as three.
const NAME_BYTES_MAX: usize = 1024;

pub(super) fn nanos(duration: std::time::Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// What the messages of a channel are stored under: its name. Blanks and control characters, which no subject may have,
/// and `%` are written as `%` and two digits.
pub(crate) fn stored_subject(name: &str) -> String {
    let mut subject = String::new();
    for letter in name.chars() {
        if letter <= ' ' || letter == '\u{7f}' || letter == '%' {
            subject.push_str(&format!("%{:02X}", u32::from(letter)));
        } else {
            subject.push(letter);
        }
    }
    subject
}

/// How long ids of messages are remembered: two minutes, the default of JetStream.
const DUPLICATE_WINDOW_NS: i64 = 120_000_000_000;

/// The stream of a channel.
fn stream_config(name: &str, limits: &ChannelLimits, options: &Options) -> stream::Config {
    let limit = |limit: u64| (limit > 0).then_some(limit);
    let age = nanos(limits.max_age);
    // What the reference counts: the message as it stores it, without a checksum of the payload, and in files 40 bytes
    // more. The time takes ten bytes until the year 2262.
    let in_files = if options.store == StoreType::File { 40 } else { 0 };
    let fixed = (text_bytes(name.len()) + 10 + in_files) as u32;
    let durability = match (options.store, options.file.sync || options.clustering.is_some()) {
        (StoreType::Memory, _) => stream::Durability::Memory,
        (StoreType::File, true) => stream::Durability::Flushed,
        (StoreType::File, false) => stream::Durability::Interval,
    };
    stream::Config {
        durability,
        max_messages: limit(limits.max_msgs),
        max_bytes: limit(limits.max_bytes),
        max_age: (age > 0).then_some(age),
        keep_newest: true,
        // For clients of JetStream: those of NATS Streaming have no message ids.
        duplicate_window: DUPLICATE_WINDOW_NS,
        accounting: stream::Accounting { fixed, headers_extra: 0, counted: stream::Counted::Fields },
        ..stream::Config::default()
    }
}

/// Answers a request, if it wants an answer.
pub(super) fn respond(out: &mut Outbox, reply: &[u8], payload: &[u8]) {
    if !reply.is_empty() {
        out.send(reply, b"", payload);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_of_channels() {
        assert_eq!(stored_subject("foo.bar"), "foo.bar");
        assert_eq!(stored_subject("a b%\t\u{7f}é"), "a%20b%25%09%7Fé");
        assert_ne!(stored_subject("a b"), stored_subject("a%20b"));
        assert!(crate::base::subject::is_valid_literal(stored_subject("a b\0").as_bytes()));
    }
}
