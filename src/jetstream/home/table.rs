//! The table of one log's streams: which are led here, which are served under a name, and which are yet to be charged for.

use std::collections::{HashMap, hash_map};
use std::ops::{Index, IndexMut};

use foldhash::fast::RandomState;

use super::assignments::Assignments;
use super::quota::memory_of_record;
use super::requests::Request;
use super::{COPIES, Context, Intake, StreamEntry};
use crate::auth::AccountNo;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::cluster::{Assignment, Fence, Mode};
use crate::jetstream::listening::{OF_LEADER, Pattern};
use crate::jetstream::{Server, listening};
use crate::shard::service::{Purpose, ServiceMessage, Subscription};
use crate::storage::log::StreamId;
use crate::storage::store::ConsumerKey;
use crate::storage::stream::Purge;

/// A stream has an entry while it is led here, and a name while it is served. Indexing one without an entry panics.
#[derive(Debug)]
pub(in crate::jetstream) struct Streams {
    /// What the tags of subscriptions to streams of this log begin with.
    tag: u64,
    led: HashMap<StreamId, Box<StreamEntry>, RandomState>,
    names: HashMap<AccountNo, HashMap<Box<[u8]>, StreamId, RandomState>, RandomState>,
    /// Streams that have changed in size.
    grown: Vec<StreamId>,
    pub(in crate::jetstream) assignments: Assignments,
    /// Those that are served and take dead letters.
    pub(super) dead_letter_targets: HashMap<StreamId, Subscription, RandomState>,
}

impl Index<StreamId> for Streams {
    type Output = StreamEntry;

    #[inline]
    fn index(&self, of: StreamId) -> &StreamEntry {
        self.get(of).expect("the caller has found the stream")
    }
}

impl IndexMut<StreamId> for Streams {
    #[inline]
    fn index_mut(&mut self, of: StreamId) -> &mut StreamEntry {
        self.get_mut(of).expect("the caller has found the stream")
    }
}

impl Streams {
    pub(super) fn new(
        tag: u64,
        led: impl Iterator<Item = (StreamId, Box<StreamEntry>)>,
        assignments: Assignments,
        grown: Vec<StreamId>,
    ) -> Self {
        let (names, dead_letter_targets) = Default::default();
        Self { tag, led: led.collect(), names, grown, assignments, dead_letter_targets }
    }

    pub(super) fn tag(&self) -> u64 {
        self.tag
    }

    #[inline]
    pub(super) fn contains(&self, of: StreamId) -> bool {
        self.led.contains_key(&of)
    }

    #[inline]
    pub(super) fn get(&self, of: StreamId) -> Option<&StreamEntry> {
        self.led.get(&of).map(Box::as_ref)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, of: StreamId) -> Option<&mut StreamEntry> {
        self.led.get_mut(&of).map(Box::as_mut)
    }

    pub(super) fn iter(&self) -> hash_map::Iter<'_, StreamId, Box<StreamEntry>> {
        self.led.iter()
    }

    pub(super) fn insert(&mut self, of: StreamId, entry: Box<StreamEntry>) {
        self.led.insert(of, entry);
    }

    pub(super) fn remove(&mut self, of: StreamId) -> Option<Box<StreamEntry>> {
        self.led.remove(&of)
    }

    pub(super) fn add_name(&mut self, account: AccountNo, name: &str, of: StreamId) {
        self.names.entry(account).or_default().insert(name.as_bytes().into(), of);
    }

    pub(super) fn remove_name(&mut self, account: AccountNo, name: &str) {
        if let Some(names) = self.names.get_mut(&account) {
            names.remove(name.as_bytes());
        }
    }

    pub(super) fn has_uncharged(&self) -> bool {
        !self.grown.is_empty()
    }

    /// [`Streams::note_growth`] without its look-up, for a caller that has outdated the charge itself.
    #[inline]
    pub(super) fn queue_charge(&mut self, of: StreamId) {
        self.grown.push(of);
    }

    /// Makes sure that all streams but this one are charged for.
    pub(super) fn charge_others(&mut self, context: &Context<'_>, of: StreamId) {
        if self.grown.iter().any(|other| *other != of) {
            self.charge(context);
        }
    }

    /// The stream of that name.
    #[inline]
    pub(in crate::jetstream) fn find(&self, account: AccountNo, name: &[u8]) -> Option<StreamId> {
        self.names.get(&account)?.get(name).copied()
    }

    /// The consumer of that name.
    #[inline]
    pub(in crate::jetstream) fn find_consumer(&self, of: StreamId, name: &[u8]) -> Option<ConsumerKey> {
        let number = self.get(of)?.consumers.find(name)?;
        Some(ConsumerKey { stream: of, number })
    }

    /// What was sent before this must not change the stream.
    pub(in crate::jetstream) fn fence(&self, account: AccountNo, stream: &str) -> Fence {
        self.find(account, stream.as_bytes()).map(|of| self.led[&of].fence).unwrap_or_default()
    }

    /// The same for what comes by one of its subscriptions, which may be newer.
    pub(in crate::jetstream) fn fence_of_subject(&self, of: StreamId, subject: &[u8]) -> Fence {
        let Some(entry) = self.led.get(&of) else { return Fence::default() };
        entry.widenings.fence_of(subject).unwrap_or(entry.fence)
    }

    /// Whether a stream stores a message that a server has sent to one of its subjects. Whoever may read one stream
    /// must not be able to write into another by naming its subject as an inbox.
    pub(in crate::jetstream) fn stores_from_server(
        &self,
        of: StreamId,
        purpose: Purpose,
        mail: &ServiceMessage<'_>,
    ) -> bool {
        let Some(config) = self.led.get(&of).map(|entry| &entry.config) else { return false };
        let is_literal = || config.subjects.iter().any(|subject| subject.as_bytes() == mail.subject);
        // A stream without acknowledgements records traffic, replies included.
        config.no_ack || purpose == Purpose::Publication && (mail.shown.is_none() || is_literal())
    }

    /// The tag of a stream's subscriptions for copies and snapshots.
    pub(super) fn copies_tag(&self, of: StreamId) -> u64 {
        self.tag | COPIES | of.get()
    }

    /// The intakes of those streams that are still there.
    pub(super) fn intakes<'a>(
        &'a self,
        streams: impl IntoIterator<Item = &'a StreamId>,
    ) -> impl Iterator<Item = &'a Intake> {
        streams.into_iter().filter_map(|of| Some(&self.led.get(of)?.intake))
    }

    /// Whether the stream of a consumer is neither being opened nor closed.
    pub(super) fn is_served(&self, key: ConsumerKey) -> bool {
        self.led.get(&key.stream).is_some_and(|entry| entry.account.is_some())
    }

    /// The one of that name, and its salt.
    pub(super) fn candidate(&self, account: &str, name: &str) -> Option<(StreamId, u64)> {
        let mut candidates = self.led.iter().filter(|(_, entry)| entry.recorded.is_candidate);
        let (of, entry) = candidates.find(|(_, entry)| *entry.account_name == *account && entry.config.name == name)?;
        Some((*of, entry.recorded.salt?))
    }

    /// The stream of that name, if it gives messages out as they are: its own, or as a mirror those of its origin.
    pub(in crate::jetstream) fn direct_stream(
        &self,
        account: AccountNo,
        name: &str,
        of_origin: bool,
    ) -> Option<StreamId> {
        let allows = |config: &StreamConfig| if of_origin { config.mirror_direct } else { config.allow_direct };
        self.find(account, name.as_bytes()).filter(|of| self.led.get(of).is_some_and(|entry| allows(&entry.config)))
    }

    /// A stream may have changed in size.
    pub(super) fn note_growth(&mut self, of: StreamId) {
        let is_new = match self.led.get_mut(&of) {
            Some(entry) => entry.charge.outdate(),
            None => self.assignments.get_mut(of).is_some_and(|assigned| assigned.held.outdate()),
        };
        if is_new {
            self.grown.push(of);
        }
    }

    /// Charges accounts for what their streams have grown by.
    pub(super) fn charge(&mut self, context: &Context<'_>) {
        for of in self.grown.drain(..) {
            // It may have been deleted since.
            let Some(stream) = context.store.stream(of) else { continue };
            let archived = stream.tier().map_or(0, |tier| tier.bytes);
            let memory_bytes = memory_of_record(context.store.stream_meta(of))
                + stream.index_bytes()
                + context.store.draft(of).map_or(0, |draft| draft.index_bytes());
            if let Some((entry, draft)) = self.led.get_mut(&of).zip(context.store.draft(of)) {
                entry.charge.set(context.server, draft.bytes());
                entry.charge.set_archived(context.server, archived);
                entry.charge.set_memory(context.server, memory_bytes);
            } else if let Some(assigned) = self.assignments.get_mut(of) {
                assigned.held.set(context.server, stream.config().is_memory(), stream.bytes().saturating_sub(archived));
                let account = assigned.assignment.as_ref().map(|assignment| &*assignment.account);
                let consumer_bytes = context.store.committed_consumer_bytes(of);
                assigned.held.set_memory(context.server, account, memory_bytes + consumer_bytes);
            }
        }
    }

    /// An account is retired, so none of its streams is served.
    pub(in crate::jetstream) fn forget_account(&mut self, account: AccountNo) {
        self.names.remove(&account);
    }

    /// Whether a plain stream is to become a replica, and is not closed for that yet.
    pub(super) fn awaits_conversion(&self, of: StreamId) -> bool {
        self.led.get(&of).is_some_and(|it| !it.is_replica)
            && self.assignments.latest(of).is_some_and(Assignment::has_group)
    }

    /// The stream that a request is about.
    pub(in crate::jetstream) fn stream_of(&self, request: &Request<'_>) -> Option<StreamId> {
        self.find(request.passed.account, request.call.at_home_of()?.as_bytes())
    }

    /// What a stream listens to.
    pub(super) fn patterns(
        &self,
        server: &Server,
        account: AccountNo,
        of: StreamId,
        config: &StreamConfig,
    ) -> Vec<Pattern> {
        let tag = self.tag | of.get();
        let in_cluster = server.accounts.get(account).filter(|_| server.membership.mode == Mode::Clustered);
        let of_leader = in_cluster.into_iter().flat_map(|known| listening::of_leader(server, &known.name, config));
        let subjects = config.subjects.iter().map(|subject| (tag, subject.clone().into_bytes()));
        subjects.chain(of_leader.map(|(kind, pattern)| (tag | OF_LEADER | kind, pattern))).collect()
    }

    /// The consumers of a stream that are served.
    pub(super) fn consumers_of(&self, of: StreamId) -> Vec<ConsumerKey> {
        self.get(of).into_iter().flat_map(|entry| entry.consumers.keys(of)).collect()
    }

    /// Removes all messages that a stream has, without a word to anybody.
    pub(super) fn clear(&mut self, context: &mut Context<'_>, of: StreamId) {
        let purged = context.store.purge(context.now, of, &Purge::default());
        assert!(matches!(purged, Ok(Some(_))), "it depends on no limit and no read: {purged:?}");
        self.note_growth(of);
    }
}
