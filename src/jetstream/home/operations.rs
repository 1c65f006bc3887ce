//! The one way in which a home changes its store.
//!
//! Handlers have a [`StoreView`], through which they read. Only the operations here change the store, and they are given
//! all names, times and chance. On the leader of a replicated stream the store makes entries of them, which replication
//! proposes.
//!
//! Consumers at work are no operations. Deliveries and acknowledgements run ahead of their records, which the store
//! writes by itself.

use std::collections::BTreeMap;
use std::ops::Deref;

use super::Context;
use super::description::standalone_id;
use super::relocation::group_of;
use crate::base::clock::{Clock, Time};
use crate::jetstream::api::errors::ApiError;
use crate::jetstream::cluster::Assignment;
use crate::jetstream::records::{KnownStream, StreamRecord};
use crate::storage::consumer::progress::Progress;
use crate::storage::consumer::{
    self, Consumer, Delivery, Event, Invalid, MemberId, NotAccepted, Occupied, PullRequest, RequestId, Target,
};
use crate::storage::log::{Durable, Message, Pending, StreamId, Urgency};
use crate::storage::replication::{Birth, Members};
use crate::storage::shared::{Deletion, Identity};
use crate::storage::store::{
    self, Backwards, Barrier, Bisection, ConsumerKey, Got, Hold, Messages, NotFound, Notice, ReadError, Search,
    StateQuery, Store, Values,
};
use crate::storage::stream::{self, Admitted, BatchRefused, Inbound, Purge, Purged, RefusalReason, Refused, State};

/// A store as handlers have it. All that takes `&Store` is there through [`Deref`].
pub(in crate::jetstream) struct StoreView<'a>(&'a mut Store);

const EXISTS: &str = "the store has the streams, consumers and sets of its home";

/// The streams, consumers and sets that an operation names exist. The [`Pending`] that it returns commits it.
impl Context<'_> {
    pub(super) fn create_stream(&mut self, config: stream::Config, record: &StreamRecord<'_>) -> (StreamId, Pending) {
        self.store.0.create_stream(self.now, config, &record.encode())
    }

    pub(super) fn update_stream(&mut self, of: StreamId, config: stream::Config, meta: &[u8]) -> Pending {
        self.store.0.update_stream(self.now, of, config, meta).expect(EXISTS)
    }

    pub(super) fn delete_stream(&mut self, of: StreamId) -> Pending {
        let known = self.store.stream_meta(of).and_then(KnownStream::decode).filter(|known| known.number.is_none());
        if let Some(KnownStream { account, config, created, salt, .. }) = known {
            let identity = Identity { account, name: config.name, id: standalone_id(created, salt) };
            Deletion::record(self.now, self.store.0, of, &identity);
        }
        self.remove_stream(of)
    }

    /// As [`Context::delete_stream`], but what the archives have of the stream stays.
    pub(super) fn remove_stream(&mut self, of: StreamId) -> Pending {
        self.store.0.delete_stream(self.now, of, &mut EndedRequests::default()).expect(EXISTS)
    }

    pub(super) fn create_consumer(
        &mut self,
        of: StreamId,
        config: consumer::Config,
        origin: consumer::Origin,
        meta: &[u8],
    ) -> Result<(ConsumerKey, Pending), Invalid> {
        Ok(self.store.0.create_consumer(self.now, of, config, origin, meta)?.expect(EXISTS))
    }

    /// Creates one that its stream's group hears of only if it lasts.
    pub(super) fn create_provisional_consumer(
        &mut self,
        of: StreamId,
        config: consumer::Config,
        origin: consumer::Origin,
        meta: &[u8],
    ) -> Result<(ConsumerKey, Pending), Invalid> {
        Ok(self.store.0.create_provisional_consumer(self.now, of, config, origin, meta)?.expect(EXISTS))
    }

    /// Creates a consumer that goes on where another one was.
    pub(super) fn resume_consumer(
        &mut self,
        of: StreamId,
        config: consumer::Config,
        progress: &Progress,
        meta: &[u8],
    ) -> Result<(ConsumerKey, Pending), Invalid> {
        Ok(self.store.0.resume_consumer(self.now, of, config, progress, meta)?.expect(EXISTS))
    }

    pub(super) fn update_consumer(
        &mut self,
        key: ConsumerKey,
        config: consumer::Config,
        meta: &[u8],
    ) -> Result<Pending, Invalid> {
        Ok(self.store.0.update_consumer(self.now, key, config, meta)?.expect(EXISTS))
    }

    pub(super) fn reset_consumer(&mut self, key: ConsumerKey, seq: u64) -> Pending {
        self.store.0.reset_consumer(self.now, key, seq).expect(EXISTS)
    }

    /// Also returns the pull requests that have ended with it.
    pub(super) fn delete_consumer(&mut self, key: ConsumerKey) -> (Pending, Vec<RequestId>) {
        let mut ended = EndedRequests::default();
        (self.store.0.delete_consumer(self.now, key, &mut ended).expect(EXISTS), ended.0)
    }

    /// Sets or removes a note. Nobody waits for that.
    pub(super) fn write_note(&mut self, set: StreamId, key: &[u8], value: Option<&[u8]>) {
        self.change_note(set, key, value, Urgency::RideAlong);
    }

    pub(super) fn change_note(&mut self, set: StreamId, key: &[u8], value: Option<&[u8]>, urgency: Urgency) -> Pending {
        match value {
            Some(value) => self.store.0.put(self.now, set, key, value, urgency).expect(EXISTS),
            None => self.store.0.unset(self.now, set, key, urgency).expect(EXISTS),
        }
    }

    /// Removes the notes whose keys begin so. Nobody waits for that.
    pub(super) fn delete_notes(&mut self, set: StreamId, prefix: &[u8]) {
        self.store.0.unset_under(self.now, set, prefix).expect(EXISTS);
    }

    /// Creates a replica with its group.
    pub(super) fn create_replica(
        &mut self,
        assignment: &Assignment,
        birth: Birth,
        config: stream::Config,
        meta: &[u8],
    ) -> StreamId {
        let group = group_of(self, assignment);
        self.groups.create(self.now, self.store.0, group, &assignment.servers, birth, config, meta)
    }

    /// See [`Groups::convert`](crate::storage::replication::Groups::convert).
    pub(super) fn convert(&mut self, of: StreamId, assignment: &Assignment, notes: &store::Set) -> bool {
        let group = group_of(self, assignment);
        self.groups.convert(self.now, self.store.0, (of, group), &assignment.servers, notes)
    }

    /// See [`Groups::set_aside`](crate::storage::replication::Groups::set_aside).
    pub(super) fn set_aside(&mut self, of: StreamId) {
        self.groups.set_aside(self.now, self.store.0, of);
    }

    /// See [`Groups::learn_members`](crate::storage::replication::Groups::learn_members).
    pub(super) fn learn_members(&mut self, of: StreamId, members: Members) {
        self.groups.learn_members(self.now, self.store.0, of, members);
    }
}

impl From<Invalid> for ApiError {
    fn from(invalid: Invalid) -> Self {
        Self::consumer(invalid.to_string())
    }
}

impl<'a> StoreView<'a> {
    #[inline]
    pub(in crate::jetstream) fn new(store: &'a mut Store) -> Self {
        Self(store)
    }

    pub(super) fn release_aging(&mut self, of: StreamId) {
        self.0.streams.hold_aging(of, false);
    }

    /// See [`Store::with_consumer`].
    #[inline]
    pub(super) fn with_consumer<R>(&mut self, key: ConsumerKey, work: impl FnOnce(&mut Consumer) -> R) -> Option<R> {
        self.0.with_consumer(key, work)
    }
}

/// Offers methods of [`Store`], or of the part after `=>`, as they are.
macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)? $(=> $part:ident $(($($none:tt)*))?)?;)*) => {
        impl StoreView<'_> {
            $(#[inline]
            pub(super) fn $name(&mut self, $($argument: $type),*) $(-> $result)? {
                self.0$(.$part$(($($none)*))?)?.$name($($argument),*)
            })*
        }
    };
}

// Operations on messages and sets. After `Ok(None)` something has to be read or committed first: try again in a later turn.
forward! {
    fn append(now: &Clock, of: StreamId, messages: Messages<'_>, notes: Option<&Values>) -> Result<Admitted, BatchRefused>;
    fn append_run(now: &Clock, of: StreamId, messages: &mut [Message<'_>]) -> Option<(usize, Pending)>;
    fn remove(now: &Clock, of: StreamId, seq: u64) -> Result<Pending, Refused>;
    fn erase(now: &Clock, of: StreamId, seq: u64) -> Result<Option<Pending>, Refused>;
    fn purge(now: &Clock, of: StreamId, purge: &Purge<'_>) -> Result<Option<Purged>, Refused>;
    fn note_damage_removal(now: &Clock, of: StreamId) => watermarking();
    fn create_set() -> StreamId;
    fn record_consumers_of(now: &Clock, of: StreamId) -> Option<bool> => replicator();
}

// Reads, which may have to begin one of the disk, or to ask for a flush.
forward! {
    fn get(of: StreamId, seq: u64, take: impl FnOnce(&Message<'_>)) -> Result<Got, NotFound>;
    fn hold(of: StreamId, seqs: &[u64], bytes_max: u64) -> Option<Hold> => reader();
    fn hold_after(of: StreamId, seq: u64) -> Option<Hold> => reader();
    fn next_held(hold: &mut Hold, take: impl FnOnce(&Message<'_>)) -> Result<Got, NotFound> => reader();
    fn frees_as_much(of: StreamId, message: &Inbound<'_>) -> bool => streams;
    fn foresee(now: &Clock, of: StreamId, message: &Inbound<'_>) -> Result<bool, RefusalReason> => streams;
    fn grows_indexes(now: &Clock, of: StreamId, message: &Inbound<'_>) -> bool => streams;
    fn last_on(of: StreamId, subject: &[u8]) -> Option<u64>;
    fn first_match(of: StreamId, filter: &[u8], from: &mut u64) -> Search => reader();
    fn last_match(of: StreamId, filter: &[u8], upto: &mut u64) -> Search => reader();
    fn newest_match(of: StreamId, filter: &[u8], search: &mut Backwards) -> Search => reader();
    fn first_since(of: StreamId, time: Time, known: &mut Bisection) -> Option<u64> => reader();
    fn search_since(of: StreamId, time: Time, known: &mut Bisection) -> Option<Result<u64, ReadError>> => reader();
    fn reported_state(now: &Clock, of: StreamId, with_subjects: bool, query: &mut StateQuery) -> Result<Option<State>, NotFound>;
    fn is_current(of: StreamId, barrier: &mut Barrier) -> bool;
    fn has_acknowledged(of: StreamId, barrier: &mut Barrier) -> bool;
    fn consumer_info(key: ConsumerKey) -> Option<consumer::Info> => streams;
    fn advance_searches(of: StreamId) -> bool;
    fn forget_old_searches(of: StreamId) => streams;
    fn learn_deadline(of: StreamId, seq: u64, deadline: Time) => streams;
    fn wake_stream(of: StreamId);
    fn confirmation(now: &Clock, of: StreamId, pending: Pending) -> Pending;
}

// How this copy of a stream lies on its disk.
forward! {
    fn set_compression(of: StreamId, compresses: bool);
}

// Consumers at work.
forward! {
    fn join(now: &Clock, key: ConsumerKey, credit: u32) -> Result<Option<MemberId>, Occupied>;
    fn expire_before_reading(now: &Clock, of: StreamId) => streams;
    fn has_delivery_lease(now: &Clock, key: ConsumerKey) -> bool;
    fn pull(now: &Clock, key: ConsumerKey, request: PullRequest) -> Result<Option<RequestId>, NotAccepted>;
    fn sync_consumer(now: &Clock, key: ConsumerKey) -> Option<Pending>;
    fn wake_consumer(key: ConsumerKey) => streams;
    fn set_account(of: StreamId, account: u32) => streams;
    fn progress_of_consumers(now: &Clock, of: StreamId) -> BTreeMap<u32, Progress>;
}

impl Deref for StoreView<'_> {
    type Target = Store;

    #[inline]
    fn deref(&self) -> &Store {
        self.0
    }
}

/// Collects the pull requests that end with their consumer.
#[derive(Default)]
struct EndedRequests(Vec<RequestId>);

impl store::Outlet for EndedRequests {
    fn deliver(&mut self, _: ConsumerKey, _: Target, _: &Message<'_>, _: &Delivery) {}

    fn event(&mut self, _: ConsumerKey, event: Event) {
        if let Event::RequestEnded { request, .. } = event {
            self.0.push(request);
        }
    }

    fn flushed(&mut self, _: &Durable) {}

    fn notice(&mut self, _: &Notice) {}
}
