//! The one way in which a home changes its store.
//!
//! Handlers have a [`StoreView`], through which they read. What they decide is an [`Operation`], with all names, times
//! and chance already in it, and only [`StoreView::apply`] hands that to the store. On the leader of a replicated stream
//! the store makes entries of it, which replication proposes.
//!
//! Consumers at work are no operations. Deliveries and acknowledgements run ahead of their records, which the store
//! writes by itself.

use std::collections::BTreeMap;
use std::ops::Deref;

use crate::base::clock::{Clock, Time};
use crate::base::server_id::ServerId;
use crate::storage::consumer::progress::Progress;
use crate::storage::consumer::{
    self, Consumer, Delivery, Event, MemberId, NotAccepted, Occupied, PullRequest, RequestId, Target,
};
use crate::storage::log::{Durable, Message, Pending, StreamId, Urgency};
use crate::storage::replication::{Birth, GroupId, Groups, Members};
use crate::storage::store::{
    self, Backwards, Barrier, ConsumerKey, Got, Hold, Messages, NotFound, Notice, ReadError, Search, Store, Values,
};
use crate::storage::stream::{self, Admitted, BatchRefused, Inbound, Purge, Purged, RefusalReason, Refused, State};

/// A change of the store. The streams, consumers and sets that it names exist.
#[derive(Debug)]
pub(super) enum Operation<'a> {
    CreateStream {
        config: stream::Config,
        meta: &'a [u8],
    },
    UpdateStream {
        of: StreamId,
        config: stream::Config,
        meta: &'a [u8],
    },
    DeleteStream(StreamId),
    /// Stores messages, in one entry with the notes that they change.
    Append {
        of: StreamId,
        messages: Messages<'a>,
        notes: Option<&'a Values>,
    },
    Remove {
        of: StreamId,
        seq: u64,
    },
    /// Removes a message and overwrites it on disk.
    Erase {
        of: StreamId,
        seq: u64,
    },
    Purge {
        of: StreamId,
        purge: Purge<'a>,
    },
    CreateConsumer {
        of: StreamId,
        config: consumer::Config,
        origin: consumer::Origin,
        meta: &'a [u8],
    },
    /// Creates a consumer that goes on where another one was.
    ResumeConsumer {
        of: StreamId,
        config: consumer::Config,
        progress: &'a Progress,
        meta: &'a [u8],
    },
    UpdateConsumer {
        key: ConsumerKey,
        config: consumer::Config,
        meta: &'a [u8],
    },
    ResetConsumer {
        key: ConsumerKey,
        seq: u64,
    },
    DeleteConsumer(ConsumerKey),
    /// Creates a set for notes.
    CreateSet,
    /// Sets or removes a note. Nobody waits for that.
    Note {
        set: StreamId,
        key: &'a [u8],
        value: Option<&'a [u8]>,
    },
    /// Removes the notes whose keys begin so. Nobody waits for that.
    DeleteNotes {
        set: StreamId,
        prefix: &'a [u8],
    },
}

/// What an operation has done.
#[derive(Debug)]
pub(super) struct Applied {
    /// What commits it.
    pub(super) after: Pending,
    pub(super) result: Outcome,
}

/// What there is to know of an operation beside that it was carried out.
#[derive(Debug)]
pub(super) enum Outcome {
    Nothing,
    /// The new stream or set.
    Created(StreamId),
    Stored(Admitted),
    /// So many messages were removed.
    Purged(u64),
    ConsumerCreated(ConsumerKey),
    /// These pull requests have ended with their consumer.
    ConsumerDeleted(Vec<RequestId>),
}

/// Why an operation was not carried out. Nothing has changed, except that a large purge may have removed some slices.
#[derive(Debug)]
pub(super) enum Denied {
    /// Something has to be read or committed first: try again in a later turn.
    Later,
    /// The stream or the disk refuses the message at `index`. That holds if `after` is committed.
    Refused { index: usize, why: RefusalReason, after: Pending },
    /// There can be no consumer with that configuration.
    Invalid(consumer::Invalid),
}

/// A store as handlers have it. All that takes `&Store` is there through [`Deref`].
pub(in crate::jetstream) struct StoreView<'a>(&'a mut Store);

const EXISTS: &str = "the store has the streams, consumers and sets of its home";

impl<'a> StoreView<'a> {
    #[inline]
    pub(in crate::jetstream) fn new(store: &'a mut Store) -> Self {
        Self(store)
    }

    /// Carries out an operation. Inlined, so that only the arm of the caller's operation remains.
    #[inline(always)]
    pub(super) fn apply(&mut self, now: &Clock, operation: Operation<'_>) -> Result<Applied, Denied> {
        let store = &mut *self.0;
        let (after, result) = match operation {
            Operation::CreateStream { config, meta } => {
                let (of, after) = store.create_stream(now, config, meta);
                (after, Outcome::Created(of))
            }
            Operation::UpdateStream { of, config, meta } => {
                (store.update_stream(now, of, config, meta).expect(EXISTS), Outcome::Nothing)
            }
            Operation::DeleteStream(of) => {
                (store.delete_stream(now, of, &mut EndedRequests::default()).expect(EXISTS), Outcome::Nothing)
            }
            Operation::Append { of, messages, notes } => {
                let admitted = store.append(now, of, messages, notes)?;
                (admitted.after, Outcome::Stored(admitted))
            }
            Operation::Remove { of, seq } => (store.remove(now, of, seq)?, Outcome::Nothing),
            Operation::Erase { of, seq } => (store.erase(now, of, seq)?.ok_or(Denied::Later)?, Outcome::Nothing),
            Operation::Purge { of, purge } => {
                let Purged { count, after } = store.purge(now, of, &purge)?.ok_or(Denied::Later)?;
                (after, Outcome::Purged(count))
            }
            Operation::CreateConsumer { of, config, origin, meta } => {
                let (key, after) = store.create_consumer(now, of, config, origin, meta)?.expect(EXISTS);
                (after, Outcome::ConsumerCreated(key))
            }
            Operation::ResumeConsumer { of, config, progress, meta } => {
                let (key, after) = store.resume_consumer(now, of, config, progress, meta)?.expect(EXISTS);
                (after, Outcome::ConsumerCreated(key))
            }
            Operation::UpdateConsumer { key, config, meta } => {
                (store.update_consumer(now, key, config, meta)?.expect(EXISTS), Outcome::Nothing)
            }
            Operation::ResetConsumer { key, seq } => {
                (store.reset_consumer(now, key, seq).expect(EXISTS), Outcome::Nothing)
            }
            Operation::DeleteConsumer(key) => {
                let mut ended = EndedRequests::default();
                (store.delete_consumer(now, key, &mut ended).expect(EXISTS), Outcome::ConsumerDeleted(ended.0))
            }
            Operation::CreateSet => (Pending::NONE, Outcome::Created(store.create_set())),
            Operation::Note { set, key, value: Some(value) } => {
                (store.put(now, set, key, value, Urgency::RideAlong).expect(EXISTS), Outcome::Nothing)
            }
            Operation::DeleteNotes { set, prefix } => {
                (store.unset_under(now, set, prefix).expect(EXISTS), Outcome::Nothing)
            }
            Operation::Note { set, key, value: None } => {
                (store.unset(now, set, key, Urgency::RideAlong).expect(EXISTS), Outcome::Nothing)
            }
        };
        Ok(Applied { after, result })
    }

    /// Carries out an operation that nothing refuses.
    pub(super) fn force(&mut self, now: &Clock, operation: Operation<'_>) -> Applied {
        self.apply(now, operation).expect("the operation depends on no limit and no read")
    }

    /// Creates a replica with its group; see [`Groups::create`].
    pub(super) fn create_replica(
        &mut self,
        now: &Clock,
        groups: &mut Groups,
        (id, members, birth): (GroupId, &[ServerId], Birth),
        config: stream::Config,
        meta: &[u8],
    ) -> StreamId {
        groups.create(now, self.0, id, members, birth, config, meta)
    }

    /// See [`Groups::convert`].
    pub(super) fn convert(
        &mut self,
        now: &Clock,
        groups: &mut Groups,
        stream: (StreamId, GroupId),
        servers: &[ServerId],
        values: &crate::storage::store::Set,
    ) -> bool {
        groups.convert(now, self.0, stream, servers, values)
    }

    /// See [`Groups::set_aside`].
    pub(super) fn set_aside(&mut self, now: &Clock, groups: &mut Groups, of: StreamId) {
        groups.set_aside(now, self.0, of);
    }

    /// See [`Groups::learn_members`].
    pub(super) fn learn_members(&mut self, now: &Clock, groups: &mut Groups, of: StreamId, members: Members) {
        groups.learn_members(now, self.0, of, members);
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

// Reads, which may have to begin one of the disk, or to ask for a flush.
forward! {
    fn get(of: StreamId, seq: u64, take: impl FnOnce(&Message<'_>)) -> Result<Got, NotFound>;
    fn hold(of: StreamId, seqs: Option<&[u64]>) -> Option<Hold> => reader();
    fn next_held(hold: &mut Hold, take: impl FnOnce(&Message<'_>)) -> Result<Got, NotFound> => reader();
    fn frees_as_much(of: StreamId, message: &Inbound<'_>) -> bool => streams;
    fn foresee(now: &Clock, of: StreamId, message: &Inbound<'_>) -> Result<bool, RefusalReason> => streams;
    fn grows_indexes(now: &Clock, of: StreamId, message: &Inbound<'_>) -> bool => streams;
    fn last_on(of: StreamId, subject: &[u8]) -> Option<u64>;
    fn first_match(of: StreamId, filter: &[u8], from: &mut u64) -> Search => reader();
    fn last_match(of: StreamId, filter: &[u8], upto: &mut u64) -> Search => reader();
    fn newest_match(of: StreamId, filter: &[u8], search: &mut Backwards) -> Search => reader();
    fn first_since(of: StreamId, time: Time) -> Option<u64> => reader();
    fn search_since(of: StreamId, time: Time) -> Option<Result<u64, ReadError>> => reader();
    fn state_after(of: StreamId, barrier: &mut Barrier) -> Result<Option<State>, NotFound>;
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

impl Applied {
    /// The stream or set that the operation has created.
    pub(super) fn created(&self) -> StreamId {
        let Outcome::Created(of) = self.result else { unreachable!("{self:?} has created nothing") };
        of
    }
}

impl Denied {
    /// Why an operation on a consumer was denied.
    pub(super) fn of_consumer(self) -> String {
        let Self::Invalid(invalid) = self else { unreachable!("{self:?} is not about a consumer") };
        invalid.to_string()
    }
}

impl From<BatchRefused> for Denied {
    #[inline]
    fn from(BatchRefused { index, refused: Refused { why, after } }: BatchRefused) -> Self {
        if why == RefusalReason::Unsettled { Self::Later } else { Self::Refused { index, why, after } }
    }
}

impl From<Refused> for Denied {
    fn from(Refused { why, after }: Refused) -> Self {
        Self::Refused { index: 0, why, after }
    }
}

impl From<consumer::Invalid> for Denied {
    fn from(invalid: consumer::Invalid) -> Self {
        Self::Invalid(invalid)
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
