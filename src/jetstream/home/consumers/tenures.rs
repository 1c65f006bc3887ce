//! What the beginning and the end of a leadership do for each consumer, a slice in each turn: a stream may have 100,000.
//!
//! A stream is served only when all its consumers are open, so no request meets a part of them.

use std::collections::{BTreeMap, hash_map};
use std::ops::Bound;

use super::ConsumerHandler;
use super::pull::status;
use crate::auth::AccountNo;
use crate::jetstream::advisories::{self, Leadership};
use crate::jetstream::api::config::consumer::AckPolicy;
use crate::jetstream::cluster;
use crate::jetstream::cluster::HomeReport;
use crate::jetstream::home::leadership::LEADERSHIP_CHANGE;
use crate::jetstream::home::{Context, Home, StreamEntry};
use crate::jetstream::records::{KnownConsumer, KnownStream};
use crate::storage::log::StreamId;
use crate::storage::store::{CONSUMERS_PER_TURN, ConsumerKey};

/// Each is a line of the log and two advisories.
const ANNOUNCEMENTS_PER_TURN: usize = 64;

/// What is left to do for the streams of one home.
#[derive(Debug, Default)]
pub(in crate::jetstream) struct Tenures {
    openings: BTreeMap<StreamId, Opening>,
    /// The numbers of the consumers that have yet to be forgotten.
    closings: BTreeMap<StreamId, hash_map::IntoValues<Box<[u8]>, u32>>,
    announcements: BTreeMap<StreamId, Announcement>,
}

#[derive(Debug)]
struct Opening {
    account: AccountNo,
    /// The number of the next consumer.
    from: u32,
    /// Push consumers, which deliver only when their acknowledgements are listened to.
    unbound: Vec<ConsumerKey>,
}

#[derive(Clone, Copy, Debug)]
struct Announcement {
    is_elected: bool,
    /// The number of the next consumer; 0 for the stream itself.
    from: u32,
}

impl Tenures {
    /// The account of a stream whose consumers are being opened.
    pub(in crate::jetstream::home) fn opening_in(&self, of: StreamId) -> Option<AccountNo> {
        self.openings.get(&of).map(|opening| opening.account)
    }

    pub(in crate::jetstream::home) fn goes_on(&self) -> bool {
        !self.openings.is_empty() || !self.closings.is_empty() || !self.announcements.is_empty()
    }

    /// Begins to tell that this server was elected for a stream, or that nobody can be.
    pub(in crate::jetstream::home) fn announce(&mut self, context: &mut Context<'_>, of: StreamId, is_elected: bool) {
        self.announcements.remove(&of);
        let rest = announce_slice(context, of, Announcement { is_elected, from: 0 });
        self.announcements.extend(rest.map(|rest| (of, rest)));
    }

    fn unopened(&self, context: &Context<'_>, stream: StreamId, count: usize) -> Vec<ConsumerKey> {
        let from = Bound::Included(self.openings.get(&stream).map_or(0, |opening| opening.from));
        context.store.consumers_from(stream, from).take(count).map(|number| ConsumerKey { stream, number }).collect()
    }
}

impl ConsumerHandler<'_> {
    /// Opens a slice of the consumers of a replica, if more than that are left. Returns whether it has.
    pub(in crate::jetstream::home) fn open_some_consumers(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        account: AccountNo,
    ) -> bool {
        let mut keys = self.consumers.tenures.unopened(context, of, CONSUMERS_PER_TURN + 1);
        let Some(next) = keys.pop().filter(|_| keys.len() == CONSUMERS_PER_TURN && context.is_replica(of)) else {
            return false;
        };
        if self.consumers.tenures.opening_in(of).is_none() {
            // A table that grew on the way would move all its entries in one turn.
            let count = context.store.consumer_count(of);
            self.consumers.entries.reserve(count);
            self.consumers.flows.reserve(count);
            self.streams.get_mut(of).expect("a consumer has its stream").consumers.numbers.reserve(count);
        }
        let opening = Opening { account, from: 0, unbound: Vec::new() };
        self.consumers.tenures.openings.entry(of).or_insert(opening).from = next.number;
        context.report(HomeReport::Opening(self.streams.assignments[of].number));
        let touched = self.consumers.touched.len();
        keys.into_iter().for_each(|key| self.open_consumer(context, key));
        let opening = self.consumers.tenures.openings.get_mut(&of).expect("it was entered above");
        opening.unbound.extend(self.consumers.touched.drain(touched..));
        true
    }

    /// The stream is served now.
    pub(in crate::jetstream::home) fn open_remaining_consumers(&mut self, context: &mut Context<'_>, of: StreamId) {
        for key in self.consumers.tenures.unopened(context, of, usize::MAX) {
            self.open_consumer(context, key);
        }
        if let Some(opening) = self.consumers.tenures.openings.remove(&of) {
            self.consumers.touched.extend(opening.unbound);
        }
        if context.store.consumer_count(of) > 0 && context.server.membership.mode != cluster::Mode::Standalone {
            self.consumers.pull_totals.begin(context.now.tick(), of);
        }
    }

    pub(in crate::jetstream::home) fn abandon_opening(&mut self, context: &mut Context<'_>, of: StreamId) {
        if self.consumers.tenures.openings.remove(&of).is_some() {
            self.streams.consumers_of(of).into_iter().for_each(|key| _ = self.forget_consumer(context, key));
        }
    }

    fn open_consumer(&mut self, context: &mut Context<'_>, key: ConsumerKey) {
        let known = context.store.consumer_meta(key).and_then(KnownConsumer::decode);
        let Some(KnownConsumer { name, created, config: of_consumer }) = known else { return };
        if let Some(older) = self.streams.find_consumer(key.stream, name.as_bytes()) {
            // Damage has taken the record of its deletion.
            self.remove_consumer(context, older);
        }
        let acks_by_flow = of_consumer.ack_policy == AckPolicy::FlowControl;
        if of_consumer.ack_policy == AckPolicy::All && !of_consumer.copies() {
            context.store.with_consumer(key, |consumer| consumer.redeliver_after_crash());
        }
        self.add_consumer(context, key, &name, of_consumer, created);
        let awaits_reset = acks_by_flow
            && self.consumers.renumbered_at(self.streams, key).is_some()
            && context.store.consumer(key).is_some_and(|consumer| consumer.info().delivered.consumer_seq == 0);
        if context.store.consumer(key).is_some_and(|consumer| consumer.is_inactive()) {
            // No client could come while it was withheld, and the engine tells only once.
            context.store.with_consumer(key, |consumer| consumer.note_activity(context.now.tick()));
        }
        if let Some(push) = self.consumers.entries.get_mut(&key).and_then(|entry| entry.push.as_mut()) {
            (push.is_told, push.awaits_reset) = (true, awaits_reset);
        }
    }

    /// Begins to forget the consumers of a stream that has lost its entry. Those of a plain stream could still deliver.
    pub(in crate::jetstream::home) fn begin_closing(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        entry: StreamEntry,
    ) {
        self.consumers.tenures.openings.remove(&of);
        self.consumers.tenures.closings.insert(of, entry.consumers.numbers.into_values());
        self.close_consumers(context, of, if entry.is_replica { CONSUMERS_PER_TURN } else { usize::MAX });
    }

    /// Forgets so many more, and ends their pull requests.
    pub(in crate::jetstream::home) fn close_consumers(
        &mut self,
        context: &mut Context<'_>,
        stream: StreamId,
        count: usize,
    ) {
        let Some(mut numbers) = self.consumers.tenures.closings.remove(&stream) else { return };
        for number in numbers.by_ref().take(count) {
            let consumer =
                self.forget_consumer(context, ConsumerKey { stream, number }).expect("the stream has named it");
            for inbox in consumer.requests.values() {
                status(context.out, consumer.account, &inbox.reply, LEADERSHIP_CHANGE, "");
            }
        }
        if numbers.len() > 0 {
            self.consumers.tenures.closings.insert(stream, numbers);
        }
    }
}

impl Home {
    /// Does one slice, and first of what clients wait for.
    pub(in crate::jetstream::home) fn go_on_with_tenures(&mut self, context: &mut Context<'_>) {
        let Tenures { openings, closings, announcements } = &mut self.consumers.tenures;
        openings.retain(|of, _| self.streams.contains(*of));
        if let Some(&of) = openings.keys().next() {
            self.take_up(context, of);
            self.streams.tell_lead(context, &self.consumers.tenures, &self.forwarding, of);
        } else if let Some(&of) = closings.keys().next() {
            self.consumer_handler().close_consumers(context, of, CONSUMERS_PER_TURN);
        } else if let Some((of, announcement)) = announcements.pop_first() {
            announcements.extend(announce_slice(context, of, announcement).map(|rest| (of, rest)));
        }
    }
}

/// Logs and publishes that this server was elected for a stream and its durable consumers, or that nobody can be. Returns what
/// is left of that.
fn announce_slice(
    context: &mut Context<'_>,
    of: StreamId,
    Announcement { is_elected, from }: Announcement,
) -> Option<Announcement> {
    let (server, known) = (context.server, context.store.stream_meta(of).and_then(KnownStream::decode));
    let (known, status) = known.zip(context.groups.status(context.now, &context.store, of))?;
    if from > 0 && status.leader != is_elected.then_some(status.me) {
        return None;
    }
    let (account, stream) = (&*known.account, &*known.config.name);
    if let Some(wait) = server.membership.describe_wait(&status).filter(|_| from == 0) {
        tracing::warn!("JetStream cluster stream '{account} > {stream}': {wait}");
    }
    let replicas: Vec<_> = status.members.iter().map(|member| server.membership.peer_info(&status, member)).collect();
    let left = || context.store.committed_consumers_from(of, from);
    let rest = left().nth(ANNOUNCEMENTS_PER_TURN).map(|(from, _)| Announcement { is_elected, from });
    let consumers = left().take(ANNOUNCEMENTS_PER_TURN).filter_map(|(_, meta)| KnownConsumer::decode(meta));
    let durables: Vec<_> = consumers.filter(|known| known.config.is_durable()).map(|known| known.name).collect();
    let audiences = [(server.accounts.number_of(account), None), (server.accounts.system(), Some(account))];
    for consumer in (from == 0).then_some(None).into_iter().chain(durables.iter().map(|name| Some(&**name))) {
        match (consumer, is_elected) {
            (None, true) => tracing::info!("JetStream cluster new stream leader for '{account} > {stream}'"),
            (None, false) => tracing::warn!("JetStream cluster stream '{account} > {stream}' has NO quorum, stalled"),
            (Some(name), true) => {
                tracing::info!("JetStream cluster new consumer leader for '{account} > {stream} > {name}'");
            }
            (Some(name), false) => {
                tracing::warn!("JetStream cluster consumer '{account} > {stream} > {name}' has NO quorum, stalled.");
            }
        }
        let leader = is_elected.then_some(&*server.name);
        for (audience, account) in audiences.into_iter().filter_map(|(number, named)| Some((number?, named))) {
            let leadership = Leadership { account, consumer, leader, replicas: &replicas };
            advisories::leadership(context, audience, stream, leadership);
        }
    }
    rest
}
