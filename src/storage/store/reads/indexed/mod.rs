//! Reading with the [indexes of segments](crate::storage::log::index).
//!
//! An index only saves work. Where there is none, or it fails in any way, the answer is [`Indexed::Unknown`], and the caller
//! goes through the batches, which also finds and reports damage of the segment.
//!
//! | File | Job |
//! |---|---|
//! | here | the parts of indexes: from the cache, or by a read |
//! | `upkeep.rs` | which indexes there are; checking, building and removing them |
//! | `slices.rs` | reading messages by their exact addresses |
//! | `selection.rs` | which messages match a filter, and what limits need of the oldest ones |

mod selection;
mod slices;
mod upkeep;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

pub(in crate::storage::store) use self::selection::{Matches, Selected, Selection};
use self::slices::SliceRead;
pub use self::upkeep::Indexing;
use self::upkeep::{Chore, Origin, Upkeep};
use super::Reader;
use super::cache::{Cache, IndexItem};
use crate::storage::log::index::{Bloom, Directory, Part, Slice};
use crate::storage::log::{IndexTask, Log, OpenSegment, Outcome, RequestId, SegmentNo};
use crate::storage::store::agenda::Agenda;
use crate::storage::store::streams::Streams;
use crate::storage::store::{Access, Wake};

/// Parts of an index that are so near each other are read together.
const GAP_BYTES: u32 = 8 << 10;

/// What an index says.
#[derive(Debug)]
pub(in crate::storage::store) enum Indexed<T> {
    Known(T),
    /// Whoever has asked is woken when it is worth asking again.
    Wait,
    Unknown,
}

/// Gives what is known, and otherwise returns.
macro_rules! known {
    ($indexed:expr) => {
        match $indexed {
            Indexed::Known(known) => known,
            Indexed::Wait => return Indexed::Wait,
            Indexed::Unknown => return Indexed::Unknown,
        }
    };
}
pub(super) use known;

/// The indexes of a store, and the reads that go by them.
#[derive(Debug)]
pub(crate) struct Indexes {
    access: Access,
    upkeep: Upkeep,
    jobs: HashMap<RequestId, Job>,
    /// What is being read, and who waits for it.
    waiters: HashMap<(SegmentNo, Awaited), Vec<Wake>>,
    /// Bytes of slices that are being read.
    slice_bytes: u32,
    /// Bytes of parts that this turn has gone through.
    scanned_bytes: usize,
    /// The last answer: a batch get asks for the same with each message.
    recent: Option<Selected>,
}

/// Reads by the indexes, and keeps them up to date.
pub(in crate::storage::store) struct IndexReader<'a> {
    indexes: &'a mut Indexes,
    cache: &'a mut Cache,
    log: &'a mut Log,
    streams: &'a mut Streams,
    agenda: &'a mut Agenda,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Awaited {
    /// Whether there is an index.
    Check,
    Part(Part),
    Slice(Part),
}

#[derive(Debug)]
enum Job {
    Chore(Chore),
    Build(Origin),
    Parts { index: Index, offset: u32, parts: Vec<Part>, kind: PartKind },
    Slices(SliceRead),
}

#[derive(Clone, Debug)]
enum PartKind {
    Directory,
    Bloom,
    /// The directory is kept meanwhile, so that who has waited finds both in the cache.
    Subjects(Arc<Directory>),
    Slices(Arc<Directory>),
}

/// One index of a segment. Another build is another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Index {
    segment: SegmentNo,
    directory: Part,
    /// See [`Header::covered`](crate::storage::log::index::Header::covered).
    covered: u32,
    bloom: Bloom,
    has_times: bool,
}

impl Indexes {
    /// `found` are the segments that may have one.
    pub(in crate::storage::store) fn new(
        indexing: Indexing,
        access: Access,
        found: impl Iterator<Item = OpenSegment>,
    ) -> Self {
        let (upkeep, jobs, waiters) = (Upkeep::new(indexing, found), HashMap::new(), HashMap::new());
        Self { access, upkeep, jobs, waiters, slice_bytes: 0, scanned_bytes: 0, recent: None }
    }

    /// Whether a request is one of its own.
    pub(in crate::storage::store) fn awaits(&self, id: RequestId) -> bool {
        self.jobs.contains_key(&id)
    }

    /// Notes who waits for something. Returns whether it is still to be asked for.
    fn wait_for(&mut self, segment: SegmentNo, what: Awaited, waiter: Option<Wake>) -> bool {
        let is_new = !self.waiters.contains_key(&(segment, what));
        let waiters = self.waiters.entry((segment, what)).or_default();
        let waiter = waiter.filter(|waiter| waiters.last() != Some(waiter));
        waiters.extend(waiter);
        is_new
    }
}

impl Reader<'_> {
    #[inline]
    pub(in crate::storage::store) fn by_index(&mut self) -> IndexReader<'_> {
        let Self { reads, cache, log, streams, agenda, .. } = self;
        IndexReader { indexes: &mut reads.indexes, cache, log, streams, agenda }
    }
}

impl IndexReader<'_> {
    /// A request that [`Indexes::awaits`] has ended.
    pub(in crate::storage::store) fn index_job_ended(&mut self, id: RequestId, outcome: Outcome) {
        let (has_failed, read) = match outcome {
            Outcome::Done => (false, Bytes::new()),
            Outcome::Read(read) => (false, read),
            Outcome::Failed(_) => (true, Bytes::new()),
        };
        match self.indexes.jobs.remove(&id).expect("the caller has asked") {
            Job::Chore(chore) => self.index_chore_ended(chore, has_failed, read),
            Job::Build(origin) => self.index_built(origin, read),
            Job::Parts { index, offset, parts, kind } => self.parts_read(index, offset, &parts, &kind, &read),
            Job::Slices(slices) => self.slices_read(slices, &read),
        }
    }

    fn directory(&mut self, index: Index, waiter: Option<Wake>) -> Indexed<Arc<Directory>> {
        match self.cache.index_item(index.segment, index.directory) {
            Some(IndexItem::Directory(directory)) => Indexed::Known(Arc::clone(directory)),
            _ => self.read_parts(index, &[index.directory], &PartKind::Directory, waiter),
        }
    }

    /// Reads those of these parts, which are ascending, that are not under way.
    fn read_parts<T>(&mut self, index: Index, parts: &[Part], kind: &PartKind, waiter: Option<Wake>) -> Indexed<T> {
        let Some(slot) = self.log.slot_of(index.segment) else { return Indexed::Unknown };
        let unwritten = self.indexes.upkeep.unwritten(index.segment);
        // A small cache would drop those parts before the next turn, again and again until the disk has taken the index.
        if unwritten.is_some() && !self.cache.is_roomy() {
            return Indexed::Unknown;
        }
        let is_new = |part: &Part| self.indexes.wait_for(index.segment, Awaited::Part(*part), waiter);
        let wanted: Vec<Part> = parts.iter().copied().filter(is_new).collect();
        if let Some(content) = unwritten {
            // Also those that are being read of the index before it, or each turn would ask for another until the disk answers.
            self.parts_read(index, 0, parts, kind, &content);
            (self.agenda.has_found, self.agenda.needs_turn) = (true, true);
            return Indexed::Wait;
        }
        // A small cache would not keep one part until another has come.
        let at_once = !self.cache.is_roomy();
        for parts in wanted.chunk_by(|one, next| at_once || is_near(&one.blocks(), &next.blocks())) {
            let (offset, end) = (parts[0].blocks().start, parts[parts.len() - 1].blocks().end);
            let id =
                self.log.ask_index(slot, IndexTask::Read { offset, bytes: end - offset }, &mut self.agenda.requests);
            self.indexes.jobs.insert(id, Job::Parts { index, offset, parts: parts.to_vec(), kind: kind.clone() });
            self.cache.misses += u64::from(waiter.is_some());
        }
        Indexed::Wait
    }

    fn parts_read(&mut self, index: Index, offset: u32, parts: &[Part], kind: &PartKind, read: &[u8]) {
        let is_current = self.indexes.upkeep.is_current(index);
        if let PartKind::Subjects(directory) | PartKind::Slices(directory) = kind
            && is_current
            && self.cache.index_item(index.segment, index.directory).is_none()
        {
            self.cache.insert_index_item(index.segment, index.directory, IndexItem::Directory(Arc::clone(directory)));
        }
        for part in parts {
            // A copy, as the buffer of a read may be far larger.
            let item = part.within(read, offset).map(Bytes::copy_from_slice).and_then(|bytes| match kind {
                PartKind::Directory => {
                    Directory::decode(&bytes, index.has_times).ok().map(|it| IndexItem::Directory(Arc::new(it)))
                }
                PartKind::Bloom => Some(IndexItem::Bloom(bytes)),
                PartKind::Subjects(_) => Some(IndexItem::Subjects(bytes)),
                PartKind::Slices(_) => Slice::decode_all(&bytes).ok().map(|it| IndexItem::Slices(Arc::new(it))),
            });
            match item {
                Some(item) if is_current => self.cache.insert_index_item(index.segment, *part, item),
                _ => self.indexes.distrust(index),
            }
            self.wake_for(index.segment, Awaited::Part(*part));
        }
    }

    fn wake_for(&mut self, segment: SegmentNo, what: Awaited) {
        for waiter in self.indexes.waiters.remove(&(segment, what)).into_iter().flatten() {
            self.agenda.wake(self.streams, waiter);
        }
    }
}

/// Whether one read is to take these blocks and the next ones.
fn is_near(one: &Range<u32>, next: &Range<u32>) -> bool {
    one.start <= next.start && one.end <= next.end && next.start <= one.end.saturating_add(GAP_BYTES)
}
