//! Deciding: the changes of a stream that are not committed yet, and the state that they will bring about.
//!
//! A [`Draft`] lies over a [`Stream`] and never changes which messages that has. Each decision looks at both, may use
//! the clock, and either refuses with no effect or yields one [`Entry`]: messages with all that they cause. A
//! [`Recorder`] appends the entry to the log, where it counts whole or not at all. When it is committed,
//! [`Draft::commit`] applies it. Dropping the draft takes back everything that is not committed.
//!
//! The draft holds numbers and differences only: the queued changes (`queue.rs`), the subjects that they touch
//! (`overlay.rs`), and their ids. It is no second index.
//!
//! | File | Decides |
//! |---|---|
//! | `admit.rs` | whether a message is stored |
//! | `purge.rs` | what a purge or a rollup removes |
//! | `owed.rs` | the accounts that these leave for later |
//! | `limits.rs` | what the limits on counts and bytes remove |
//! | `fronts.rs` | the oldest messages of each subject, for a high limit |
//! | `aging.rs` | what has expired, and the markers that it leaves |
//! | `recount.rs` | how many bytes damage has taken |
//! | `settle.rs` | what has to be read for all that |
//! | `catch_up.rs` | whether publishes outrun those reads |

mod admit;
mod aging;
mod catch_up;
mod expectations;
mod fronts;
mod limits;
mod overlay;
mod owed;
mod purge;
mod queue;
mod recount;
mod removing;
mod settle;

use foldhash::fast::RandomState;
use hashbrown::HashMap;
use smallvec::SmallVec;

use self::aging::Aging;
use self::catch_up::CatchUp;
use self::expectations::Expectations;
use self::fronts::Fronts;
pub(crate) use self::fronts::MemorySupply;
use self::limits::Crowding;
use self::overlay::Overlay;
use self::owed::OwedFilters;
use self::purge::Gather;
pub use self::queue::Changes;
use self::queue::Queue;
use self::recount::Recount;
use self::settle::BlockSearch;
pub(crate) use self::settle::SubjectSearch;
use super::change::Change;
use super::index::subjects::SubjectView;
use super::*;
use crate::storage::log::{Durable, Message};

/// Entries that nobody waits for ride along with a later commit, unless so many changes are queued.
const RIDING_MAX: usize = 4096;

/// See the module. Its numbers are those that the stream will have.
#[derive(Debug, Default)]
pub struct Draft {
    config: Arc<Config>,
    first: u64,
    last: u64,
    messages: u64,
    /// Bytes of the living messages and of those that are owed.
    bytes: u64,
    last_time: Option<Time>,
    last_id: Option<u128>,
    owed: Seqs,
    /// Numbers after `first` that will have no message, and that the stream does not know to be deleted.
    doomed: Seqs,
    queue: Queue,
    overlay: Overlay,
    /// The ids in the queue, with the numbers and times of their messages.
    ids: HashMap<u128, (u64, Time), RandomState>,
    awaited: AwaitedCommits,

    crowding: Crowding,
    fronts: Option<Box<Fronts>>,
    aging: Aging,
    catch_up: CatchUp,
    /// Nothing more is read before the changes up to this number are applied: a read has missed messages.
    missed_upto: u64,
    /// What the block that was asked for is read for.
    search: Option<Box<BlockSearch>>,
    gathers: Vec<Gather>,
    expectations: Expectations,
    owed_filters: OwedFilters,
    recount: Option<Box<Recount>>,
    next_sweep: Tick,
}

/// Commits that answers depend on. Each is [`Pending::NONE`] once it has come.
#[derive(Debug, Default)]
struct AwaitedCommits {
    /// What the newest entry waits for.
    latest: Pending,
    /// The same of the newest entry whose effect a client may expect before it is committed.
    expected: Pending,
    /// The same of the newest entry that removes messages without a word to consumers.
    consumed: Pending,
}

/// A draft on its stream.
#[derive(Debug)]
pub struct Decider<'a> {
    draft: &'a mut Draft,
    stream: &'a Stream,
}

impl Draft {
    /// A draft without changes. Limits apply with the next settle.
    #[must_use]
    pub fn new(stream: &Stream) -> Self {
        let mut draft = Self::with_config(stream, Arc::clone(&stream.config));
        draft.on(stream).find_crowded();
        if stream.losses.counts_lost_bytes {
            draft.on(stream).recount_for(&(1..=stream.last));
        }
        draft
    }

    /// A draft that removes nothing by itself: for a copy of a stream whose limits are enforced elsewhere.
    #[must_use]
    pub(crate) fn without_limits(stream: &Stream) -> Self {
        let config = Config { sealed: true, retention: Retention::Limits, ..stream.config.fallback() };
        Self::with_config(stream, config.shared())
    }

    fn with_config(stream: &Stream, config: Arc<Config>) -> Self {
        Self {
            config,
            first: stream.first,
            last: stream.last,
            messages: stream.messages,
            bytes: stream.bytes,
            last_time: stream.last_time,
            last_id: stream.last_id,
            owed: stream.owed.clone(),
            queue: Queue::behind(stream.last),
            next_sweep: Tick::MIN,
            ..Self::default()
        }
    }

    /// For decisions. `stream` is the one that the draft was made for.
    #[inline]
    pub fn on<'a>(&'a mut self, stream: &'a Stream) -> Decider<'a> {
        Decider { draft: self, stream }
    }

    /// Applies the entries that `proof` covers, and those that wait for nothing. The runs of their messages are
    /// [placed](Stream::placed) afterwards.
    #[inline]
    pub fn commit(&mut self, stream: &mut Stream, proof: Option<&Durable>, observer: &mut impl Observer) {
        let Self { queue, doomed, .. } = self;
        queue.commit(stream, proof, |stream, change| {
            match change {
                _ if doomed.is_empty() => {}
                Change::Store(change::Stored { seq, .. }) if seq > stream.last + 1 => {
                    doomed.remove_range(stream.last + 1..=seq - 1);
                }
                Change::Skip { seq, .. } => doomed.remove_range(stream.last + 1..=seq),
                Change::Remove { first, last, .. } => doomed.remove_range(first..=last),
                Change::Account { seq, .. } => drop(doomed.remove(seq)),
                Change::Store(_)
                | Change::WriteOff { .. }
                | Change::Configure(_)
                | Change::Archive(_)
                | Change::Taint { .. } => {}
            }
            stream.apply(change, observer);
        });
        stream.tidy();
        self.overlay.committed(&self.queue);
        if !self.ids.is_empty() {
            self.ids.retain(|_, (seq, _)| *seq > stream.last);
        }
        let AwaitedCommits { latest, expected, consumed } = &mut self.awaited;
        for pending in [latest, expected, consumed] {
            if proof.is_some_and(|proof| proof.covers(*pending)) {
                *pending = Pending::NONE;
            }
        }
        if self.queue.len() == 0 {
            let decided = (self.first, self.last, self.messages, self.bytes);
            assert_eq!((stream.first, stream.last, stream.messages, stream.bytes), decided, "applied as decided");
            debug_assert!(self.doomed.is_empty() && self.owed.len() == stream.owed.len(), "applied as decided");
        }
    }

    /// The configuration.
    #[must_use]
    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// The number of the first message; the next number to be given if there is none.
    #[must_use]
    pub fn first_seq(&self) -> u64 {
        self.first
    }

    /// The greatest number given so far.
    #[must_use]
    pub fn last_seq(&self) -> u64 {
        self.last
    }

    /// When the last number was given.
    #[must_use]
    pub(crate) fn last_time(&self) -> Option<Time> {
        self.last_time
    }

    /// Messages.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.messages
    }

    /// Bytes of the messages. Those that were removed count until that is [settled](Draft::settle).
    #[must_use]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// What is committed when all that was decided so far is.
    #[must_use]
    pub(crate) fn pending(&self) -> Pending {
        self.awaited.latest
    }

    /// Whether each message that was removed has its account.
    #[must_use]
    pub(crate) fn is_accounted_for(&self) -> bool {
        self.owed.is_empty()
    }

    /// Whether a read or a commit is under way, after which the stream settles.
    #[must_use]
    pub(crate) fn waits_for_disk(&self) -> bool {
        self.search.is_some() || !self.awaited.latest.is_none()
    }

    /// Each commit after `before` that something is waiting for, ascending.
    pub(crate) fn pending_after(&self, before: Pending) -> impl Iterator<Item = Pending> {
        let earlier = self.queue.pending_after(before).filter(|pending| *pending < self.awaited.latest);
        earlier.chain(Some(self.awaited.latest).filter(|latest| *latest > before))
    }

    /// What a reader has to wait for, because a client may know of it already: publishes that were acknowledged early,
    /// and the removal of what is too old or consumed.
    #[must_use]
    pub(crate) fn expected(&self) -> Pending {
        self.awaited.expected
    }

    /// What a consumer with a new position or new filters has to wait for. Consumers do not hear of the removal of what
    /// none of them needed when it was decided.
    #[must_use]
    pub(crate) fn consumed(&self) -> Pending {
        self.awaited.consumed
    }

    /// What an answer about one message waits for.
    #[must_use]
    pub(crate) fn pending_of(&self, stream: &Stream, seq: u64) -> Pending {
        if seq <= stream.last { Pending::NONE } else { self.promise(self.queue.pending_of(seq)) }
    }

    /// Answers about the stream wait for this, too.
    pub(crate) fn note_pending(&mut self, after: Pending) {
        self.awaited.latest = self.awaited.latest.max(after);
    }

    /// What an answer waits for that depends on `pending`.
    fn promise(&self, pending: Pending) -> Pending {
        if self.config.durability == Durability::Interval { Pending::NONE } else { pending }
    }

    fn refused(&self, why: RefusalReason) -> Refused {
        Refused { why, after: self.promise(self.awaited.latest) }
    }
}

impl<'a> Decider<'a> {
    /// Replaces the configuration, which is expected to pass [`Config::validate_update`]. The caller has appended its
    /// record, which is committed with `after`. The next settle enforces the new limits.
    pub(crate) fn configure(&mut self, config: Config, after: Pending) {
        self.draft.config = config.shared();
        self.draft.queue.push(&Change::Configure(Arc::clone(&self.draft.config)));
        self.close(after);
        (self.draft.aging.aged_upto, self.draft.catch_up.has_work_left) = (0, true);
        self.find_crowded();
    }

    /// Decides on an object, whose record has about so many bytes.
    ///
    /// # Errors
    /// The log has no room for that.
    pub(crate) fn archive(
        &mut self,
        archived: Arc<Archived>,
        bytes: usize,
        recorder: &mut impl Recorder,
    ) -> Result<(), Full> {
        recorder.has_room_for_removals(bytes).then_some(()).ok_or(Full)?;
        self.draft.queue.push(&Change::Archive(archived));
        self.record_request(recorder);
        Ok(())
    }

    /// Comes right before the removal of a message that is erased, in whose entry it is recorded.
    pub(crate) fn taint(&mut self, seq: u64) {
        if self.is_live(seq) {
            self.draft.queue.push(&Change::Taint { seq });
        }
    }

    /// Whether the message will live.
    #[inline]
    pub(crate) fn is_live(&self, seq: u64) -> bool {
        let Draft { first, last, doomed, .. } = &*self.draft;
        (*first..=*last).contains(&seq) && !doomed.contains(seq) && !self.stream.deleted.contains(seq)
    }

    /// The first number from `from` on that will have a message, or is not given yet.
    fn next_live(&self, from: u64) -> u64 {
        let mut seq = from.max(self.draft.first);
        loop {
            let undeleted = self.stream.deleted.next_absent(seq);
            seq = self.draft.doomed.next_absent(undeleted);
            if seq == undeleted {
                return seq;
            }
        }
    }

    /// Messages of a range that will live.
    fn live_in(&self, range: RangeInclusive<u64>) -> u64 {
        let (from, upto) = ((*range.start()).max(self.draft.first), (*range.end()).min(self.draft.last));
        if from > upto {
            return 0;
        }
        upto - from + 1 - self.stream.deleted.count(from..=upto) - self.draft.doomed.count(from..=upto)
    }

    /// Brings the overlay up to date: questions about subjects come after this.
    #[inline]
    fn follow_subjects(&mut self) {
        let Draft { overlay, queue, config, .. } = self.draft;
        let lists = config.max_per_subject.is_some_and(|max| max <= self.stream.grain.kept_per_subject);
        overlay.follow(queue, &self.stream.subjects, lists);
    }

    #[inline]
    fn subject(&self, text: &[u8]) -> Option<SubjectView<'_>> {
        self.draft.overlay.get(&self.stream.subjects, text)
    }

    /// Has the changes since the last entry recorded, with the messages that they store. Returns what an answer that
    /// depends on them waits for.
    #[inline]
    fn record(&mut self, messages: &[Message<'_>], urgency: Urgency, recorder: &mut impl Recorder) -> Pending {
        let queue = &mut self.draft.queue;
        if queue.open() < queue.end() {
            let urgency = if queue.len() > RIDING_MAX { Urgency::Now } else { urgency };
            let mut record_bytes = SmallVec::with_capacity(messages.len());
            let entry = Entry { first_live: self.stream.first, messages, changes: Changes { queue }, urgency };
            let after = recorder.record(&entry, &mut record_bytes);
            assert_eq!(record_bytes.len(), messages.len(), "the log tells the size of each message");
            queue.set_record_bytes(&record_bytes);
            self.close(after);
        }
        self.draft.promise(self.draft.awaited.latest)
    }

    /// Records removals that were asked for. Their answer waits for the commit also where publishes are acknowledged
    /// early: consumers deliver a message until its removal is committed.
    fn record_request(&mut self, recorder: &mut impl Recorder) -> Pending {
        self.record(&[], Urgency::Now, recorder);
        self.draft.awaited.latest
    }

    /// Records removals that nobody waits for. They ride along with a later commit, unless a reader comes first.
    fn record_lazily(&mut self, recorder: &mut impl Recorder) {
        if self.draft.queue.open() < self.draft.queue.end() {
            self.record(&[], Urgency::RideAlong, recorder);
            self.draft.awaited.expected = self.draft.awaited.latest;
        }
    }

    #[inline]
    fn close(&mut self, after: Pending) {
        let draft = &mut *self.draft;
        draft.note_pending(after);
        draft.queue.close(draft.awaited.latest, draft.last);
        if draft.config.durability == Durability::Interval {
            draft.awaited.expected = draft.awaited.latest;
        }
    }
}
