//! What the cache holds, and which of it goes first.
//!
//! There are two queues, as in 2Q. What was written, and what a reader passes for the first time, is *on probation*: it
//! leaves in the order of its coming, and never takes more than [`PROBATION_BYTES`]. So a replay pushes out nothing that is
//! wanted again, and its buffers are used again while they are warm. What is read a second time, or was asked for by
//! itself, is *kept*: it may fill the cache, and leaves when it was not used during one round through its queue.
//!
//! Nothing leaves in the turn that brings it or in the next. So whoever has waited for a read finds it, in any cache.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::{BatchIndex, DecodedRun, IndexItem};
use crate::storage::log::{Position, SegmentNo, StreamId};
use crate::storage::store::reads::indexed::Selection;

const PROBATION_BYTES: usize = 64 << 20;
/// What an entry or a run takes in maps and queues.
const OVERHEAD_BYTES: usize = 256;
/// Entries that are looked at for eviction at the end of a turn, and with each new one. Neither a limit that is lowered nor
/// a queue in which all were used holds up a turn.
const TURN_EVICTIONS: usize = 2048;
const INSERT_EVICTIONS: usize = 16;
/// Runs that one look-up tries.
const RUNS_LOOKED_AT: usize = 8;
/// What has left probation is remembered in stretches of the log of 2 to the power of this.
const GHOST_BITS: u32 = 20;
const GHOSTS_MAX: usize = 1 << 16;

/// Names an entry. Those of one segment and kind lie side by side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) segment: SegmentNo,
    pub(super) kind: Kind,
    pub(super) at: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A whole batch, by its offset.
    Batch,
    /// A stretch as it was read, by its offset.
    Extent,
    /// A run with bytes of its own, by a serial number.
    Run,
    /// A run of a slice's messages, by the offset of that.
    Slice,
    /// A part of an index, by its offset and checksum.
    Part,
    /// By a hash of what it is of.
    Selection,
}

#[derive(Debug)]
pub(super) enum Content {
    Chunk(Chunk),
    /// Nothing but its runs.
    Runs,
    Slice(Arc<DecodedRun>),
    Part(IndexItem),
    Selection(Arc<Selection>),
}

/// Bytes of a segment.
#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) bytes: Bytes,
    /// Whoever comes here first will want what follows.
    pub(super) leads_on: bool,
    /// Of the batches in it that were verified, by their offsets.
    pub(super) indexes: HashMap<u32, Arc<BatchIndex>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::storage::store) enum Queue {
    Probation,
    Kept,
}

#[derive(Debug)]
struct Entry {
    content: Content,
    /// The runs that go with it: those of a chunk share its memory.
    runs: Vec<(StreamId, u64)>,
    bytes: usize,
    queue: Queue,
    /// Tells it from an earlier entry with its key, which a queue may still name.
    serial: u64,
    turn: u64,
    is_used: bool,
}

#[derive(Debug)]
struct CachedRun {
    run: Arc<DecodedRun>,
    /// The serial number of its entry.
    owner: u64,
    is_used: bool,
}

#[derive(Debug, Default)]
pub(super) struct Entries {
    entries: BTreeMap<Key, Entry>,
    /// By stream and last number.
    runs: BTreeMap<(StreamId, u64), CachedRun>,
    /// By [`Queue`], with serial numbers.
    queues: [VecDeque<(Key, u64)>; 2],
    bytes: [usize; 2],
    pub(super) limit: usize,
    /// Where something was read that has left probation.
    ghosts: HashSet<(SegmentNo, u32)>,
    serial: u64,
    turn: u64,
}

impl Key {
    pub(super) fn new(kind: Kind, position: Position) -> Self {
        Self { segment: position.segment(), kind, at: position.offset().into() }
    }
}

impl Entries {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, ..Self::default() }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.iter().sum()
    }

    /// The queue for what a reader in order has read at `position`.
    pub(super) fn queue_for(&self, position: Position) -> Queue {
        if self.ghosts.contains(&ghost(position)) { Queue::Kept } else { Queue::Probation }
    }

    pub(super) fn insert(&mut self, key: Key, content: Content, bytes: usize, queue: Queue) {
        self.remove(key);
        self.serial += 1;
        let (serial, turn, bytes) = (self.serial, self.turn, bytes + OVERHEAD_BYTES);
        self.entries.insert(key, Entry { content, runs: Vec::new(), bytes, queue, serial, turn, is_used: false });
        self.queues[queue as usize].push_back((key, serial));
        self.bytes[queue as usize] += bytes;
        self.evict(INSERT_EVICTIONS);
    }

    /// Adds a run whose bytes belong to no other entry.
    pub(super) fn insert_run(&mut self, stream: StreamId, run: DecodedRun, queue: Queue) -> Arc<DecodedRun> {
        let key = Key { segment: run.position.segment(), kind: Kind::Run, at: self.serial };
        self.insert(key, Content::Runs, 0, queue);
        self.attach_run(key, stream, Arc::new(run))
    }

    /// The same for one that has all messages of its numbers. Runs that end among those could hide it from [`Entries::run`].
    pub(super) fn insert_whole_run(&mut self, stream: StreamId, run: DecodedRun, queue: Queue) {
        let within = self.runs.range((stream, run.first_seq)..(stream, run.last_seq)).map(|(name, _)| *name);
        Vec::from_iter(within).iter().for_each(|name| _ = self.runs.remove(name));
        self.insert_run(stream, run, queue);
    }

    /// Adds a run to the entry that it was decoded from.
    pub(super) fn attach_run(&mut self, to: Key, stream: StreamId, run: Arc<DecodedRun>) -> Arc<DecodedRun> {
        let name = (stream, run.last_seq);
        let entry = self.entries.get_mut(&to).expect("the run has just been decoded from it");
        let (owner, cached) = (entry.serial, Arc::clone(&run));
        if self.runs.insert(name, CachedRun { run: cached, owner, is_used: false }).is_none_or(|old| old.owner != owner)
        {
            entry.runs.push(name);
            self.grow(to, run.memory() + OVERHEAD_BYTES);
        }
        run
    }

    /// An entry takes more memory.
    pub(super) fn grow(&mut self, key: Key, bytes: usize) {
        let entry = self.entries.get_mut(&key).expect("the caller has found it");
        entry.bytes += bytes;
        self.bytes[entry.queue as usize] += bytes;
    }

    /// The decoded run that holds a number of a stream.
    pub(super) fn run(&mut self, stream: StreamId, seq: u64) -> Option<&Arc<DecodedRun>> {
        // Ranges of runs that were moved overlap others; one that holds the number is usually the first.
        let mut behind = self.runs.range_mut((stream, seq)..=(stream, u64::MAX)).take(RUNS_LOOKED_AT);
        let (_, cached) = behind.find(|(_, cached)| cached.run.first_seq <= seq && cached.run.find(seq).is_some())?;
        cached.is_used = true;
        Some(&cached.run)
    }

    /// The chunk of a kind that holds the byte at `position`.
    pub(super) fn chunk(&mut self, kind: Kind, position: Position) -> Option<(Key, &mut Chunk)> {
        let wanted = Key::new(kind, position);
        let (key, entry) = self.entries.range_mut(Key { at: 0, ..wanted }..=wanted).next_back()?;
        let Content::Chunk(chunk) = &mut entry.content else { unreachable!("{kind:?} is no kind of chunk") };
        let holds = wanted.at - key.at < chunk.bytes.len() as u64;
        entry.is_used |= holds;
        holds.then_some((*key, chunk))
    }

    pub(super) fn get(&mut self, key: Key) -> Option<&Content> {
        let entry = self.entries.get_mut(&key)?;
        entry.is_used = true;
        Some(&entry.content)
    }

    /// The whole batches of a segment, with their offsets.
    pub(super) fn batches(&self, segment: SegmentNo) -> impl Iterator<Item = (u32, &Bytes)> {
        let key = |at| Key { segment, kind: Kind::Batch, at };
        self.entries.range(key(0)..=key(u64::MAX)).map(|(key, entry)| match &entry.content {
            Content::Chunk(chunk) => (key.at as u32, &chunk.bytes),
            _ => unreachable!("a batch is a chunk"),
        })
    }

    /// The first key of the same segment and kind from this one on.
    pub(super) fn key_from(&self, key: Key) -> Option<Key> {
        self.entries.range(key..=Key { at: u64::MAX, ..key }).next().map(|(key, _)| *key)
    }

    /// Removes all entries of a segment.
    pub(super) fn forget(&mut self, segment: SegmentNo) {
        let all = self.entries.range(Key { segment, kind: Kind::Batch, at: 0 }..).map(|(key, _)| *key);
        for key in all.take_while(|key| key.segment == segment).collect::<Vec<_>>() {
            self.remove(key);
        }
        // A cache that is never full would name them in its queues for ever.
        if self.queues.iter().map(VecDeque::len).sum::<usize>() > 2 * self.entries.len() {
            let is_there = |(key, serial): &(Key, u64)| self.entries.get(key).is_some_and(|it| it.serial == *serial);
            self.queues.iter_mut().for_each(|queue| queue.retain(is_there));
        }
    }

    /// Returns whether the next turn has more to let go of.
    pub(super) fn end_turn(&mut self) -> bool {
        self.turn += 1;
        self.evict(TURN_EVICTIONS)
    }

    /// Lets go of what is too much, up to what is too new for that. Returns whether there is more to look at.
    fn evict(&mut self, most: usize) -> bool {
        for _ in 0..most {
            let [probation, _] = self.bytes;
            let is_over = self.bytes() > self.limit;
            let queue = match is_over {
                _ if probation > PROBATION_BYTES => Queue::Probation,
                true if probation > self.limit / 2 => Queue::Probation,
                true => Queue::Kept,
                false => return false,
            };
            let (key, serial) = self.queues[queue as usize].pop_front().expect("each entry is in its queue");
            let Some(entry) = self.entries.get_mut(&key).filter(|entry| entry.serial == serial) else { continue };
            if entry.turn + 2 > self.turn {
                self.queues[queue as usize].push_front((key, serial));
                return false;
            }
            if queue == Queue::Kept {
                let mut is_used = std::mem::take(&mut entry.is_used);
                for name in &entry.runs {
                    let own = self.runs.get_mut(name).filter(|cached| cached.owner == serial);
                    is_used |= own.is_some_and(|cached| std::mem::take(&mut cached.is_used));
                }
                if is_used {
                    self.queues[queue as usize].push_back((key, serial));
                    continue;
                }
            } else if matches!(key.kind, Kind::Extent | Kind::Slice) {
                if self.ghosts.len() >= GHOSTS_MAX {
                    self.ghosts.clear();
                }
                self.ghosts.insert(ghost(Position::new(key.segment, key.at as u32)));
            }
            self.remove(key);
        }
        true
    }

    fn remove(&mut self, key: Key) {
        let Some(entry) = self.entries.remove(&key) else { return };
        self.bytes[entry.queue as usize] -= entry.bytes;
        for name in entry.runs {
            if self.runs.get(&name).is_some_and(|cached| cached.owner == entry.serial) {
                self.runs.remove(&name);
            }
        }
    }
}

fn ghost(position: Position) -> (SegmentNo, u32) {
    (position.segment(), position.offset() >> GHOST_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::log::Message;

    const MIB: u32 = 1 << 20;

    fn at(mib: u32) -> Position {
        Position::new(SegmentNo(1), mib * MIB)
    }

    /// Reads a MiB, of which one byte stands for all.
    fn read(entries: &mut Entries, mib: u32, queue: Queue) {
        let chunk = Chunk { bytes: Bytes::from_static(b"x"), leads_on: false, indexes: HashMap::new() };
        entries.insert(Key::new(Kind::Extent, at(mib)), Content::Chunk(chunk), MIB as usize, queue);
        entries.end_turn();
    }

    fn replay(entries: &mut Entries, mibs: std::ops::Range<u32>) -> usize {
        let mut reads = 0;
        for mib in mibs {
            if entries.chunk(Kind::Extent, at(mib)).is_none() {
                read(entries, mib, entries.queue_for(at(mib)));
                reads += 1;
            }
        }
        reads
    }

    #[test]
    fn a_replay_pushes_out_nothing_that_is_kept() {
        let mut entries = Entries::new(16 << 20);
        (0..4).for_each(|mib| read(&mut entries, mib, Queue::Kept));
        assert_eq!((replay(&mut entries, 100..1000), replay(&mut entries, 0..4)), (900, 0));
        assert!(entries.bytes() <= entries.limit);
    }

    #[test]
    fn short_runs_do_not_hide_a_whole_one() {
        let (mut entries, stream) = (Entries::new(16 << 20), StreamId::new(1).unwrap());
        let (subject, reply, headers, payload) = (&b"s"[..], &[][..], &[][..], &[][..]);
        let message = |seq| Message { seq, time: 0, subject, reply, headers, payload, expires: None, id: None };
        let messages = Vec::from_iter((1..=50).map(message));
        for later in messages[20..].chunks(1) {
            entries.insert_run(stream, DecodedRun::in_memory(later), Queue::Probation);
        }
        entries.insert_whole_run(stream, DecodedRun::in_memory(&messages), Queue::Kept);
        assert!((1..=50).all(|seq| entries.run(stream, seq).is_some()));
    }

    #[test]
    fn the_cache_grows_with_what_is_read_again() {
        let mut entries = Entries::new(1 << 30);
        assert_eq!(replay(&mut entries, 0..300), 300);
        assert!(entries.bytes() <= PROBATION_BYTES);
        assert_eq!([(); 2].map(|()| replay(&mut entries, 0..300) > 0), [true, false]);
    }

    #[test]
    fn a_lower_limit_spares_what_is_used() {
        let mut entries = Entries::new(1 << 30);
        (0..100).for_each(|mib| read(&mut entries, mib, Queue::Kept));
        entries.end_turn();
        replay(&mut entries, 10..15);
        entries.limit = 8 << 20;
        while entries.end_turn() {}
        assert!(entries.bytes() <= entries.limit);
        assert_eq!(replay(&mut entries, 10..15), 0);
    }
}
