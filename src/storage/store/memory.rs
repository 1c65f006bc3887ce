//! The messages of a stream that lives in memory.
//!
//! Small neighbours share a *chunk*, which readers get as a run. A message that goes is overwritten and leaves a hole, so
//! readers ask the stream which ones live, as with a run from the disk. A chunk is compacted when holes take a third of it,
//! the oldest one later. One that a reader holds never changes: a copy takes its place. From then on it counts as
//! memory of the readers, until the last of them is done with it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Range, RangeInclusive};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use super::reads::cache::DecodedRun;
use crate::storage::log::Message;

const CHUNK_MESSAGES_MAX: usize = u64::BITS as usize;
const CHUNK_BYTES_MAX: usize = 16 << 10;
/// A larger message has a chunk to itself: compacting would cost more than sharing saves.
const SMALL_BYTES_MAX: usize = 2 << 10;
/// What a chunk takes beside the memory of its run, about: the run itself, allocations, and its place in the tree.
const OVERHEAD_BYTES: usize = 216;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct MemoryMessages {
    /// By the number of the message that each began with. None is empty.
    chunks: BTreeMap<u64, Chunk>,
    bytes: usize,
}

#[derive(Debug)]
struct Chunk {
    run: Arc<DecodedRun>,
    /// A bit for each message of the run that has not gone.
    present: u64,
    /// The memory of all messages of the run, and of those that have gone.
    used_bytes: usize,
    hole_bytes: usize,
    /// Shared by the readers that hold the run.
    loan: Weak<Loan>,
}

/// The memory that only readers keep from being freed, over all streams of a store.
#[derive(Clone, Debug, Default)]
pub(super) struct LentBytes(Arc<AtomicUsize>);

/// A run that readers hold.
#[derive(Debug)]
pub(super) struct Loan {
    pub(super) run: Arc<DecodedRun>,
    total: LentBytes,
    /// Its part of `total`: nothing while its stream has the run too.
    charged: AtomicUsize,
}

impl LentBytes {
    pub(super) fn get(&self) -> usize {
        self.0.load(Relaxed)
    }

    fn lend(&self, run: Arc<DecodedRun>) -> Arc<Loan> {
        Arc::new(Loan { run, total: self.clone(), charged: AtomicUsize::new(0) })
    }
}

impl Loan {
    pub(super) fn bytes(&self) -> usize {
        self.run.memory() + OVERHEAD_BYTES
    }

    fn charge(&self) {
        self.total.0.fetch_add(self.bytes() - self.charged.swap(self.bytes(), Relaxed), Relaxed);
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.total.0.fetch_sub(*self.charged.get_mut(), Relaxed);
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        if let Some(loan) = self.loan.upgrade() {
            loan.charge();
        }
    }
}

impl MemoryMessages {
    /// Adds messages in the order of their numbers. `total` is a sum that includes [`MemoryMessages::bytes`].
    pub(super) fn append(&mut self, mut messages: &[Message<'_>], total: &mut usize) {
        let Some(&Message { seq, .. }) = messages.first() else { return };
        *total -= self.bytes;
        // A follower may have those of an entry that it could not apply.
        if self.chunks.last_key_value().is_some_and(|(_, last)| last.run.last_seq >= seq) {
            self.remove(seq..=u64::MAX);
        }
        if let Some(last) = self.chunks.last_entry().map(|last| last.into_mut()) {
            self.bytes -= last.footprint();
            messages = last.fill(messages);
            self.bytes += last.footprint();
        }
        while !messages.is_empty() {
            let (first, rest) = messages.split_at(fitting(messages, 0, 0).max(1));
            let chunk = Chunk::new(first);
            self.bytes += chunk.footprint();
            self.chunks.insert(first[0].seq, chunk);
            messages = rest;
        }
        *total += self.bytes;
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The run with the message `seq`, or else the first one that goes on behind it.
    pub(super) fn first_from(&self, seq: u64) -> Option<&Arc<DecodedRun>> {
        self.chunk_from(seq).map(|(_, chunk)| &chunk.run)
    }

    fn chunk_from(&self, seq: u64) -> Option<(&u64, &Chunk)> {
        let around = self.chunks.range(..=seq).next_back().filter(|(_, chunk)| chunk.run.last_seq >= seq);
        around.or_else(|| self.chunks.range(seq..).next())
    }

    /// Runs for a reader to hold, with these ascending messages up to the one that reaches `bytes_max`. A few messages of a chunk
    /// are copied, as the reader would keep all their neighbours once one of those changes.
    pub(super) fn hold(
        &mut self,
        seqs: impl Iterator<Item = u64>,
        mut bytes_max: u64,
        lent: &LentBytes,
    ) -> VecDeque<Arc<Loan>> {
        let (mut seqs, mut loans) = (seqs.peekable(), VecDeque::new());
        while let Some((&key, _)) = seqs.peek().and_then(|seq| self.chunk_from(*seq)).filter(|_| bytes_max > 0) {
            let Chunk { run, loan: shared, .. } = self.chunks.get_mut(&key).expect("it was just found");
            let in_run = std::iter::from_fn(|| seqs.next_if(|seq| *seq <= run.last_seq));
            let wanted = Vec::from_iter(in_run.filter_map(|seq| Some(run.find(seq)?.0)));
            let bytes = wanted.iter().map(|it| it.body_bytes() - it.reply.len()).sum::<usize>();
            bytes_max = bytes_max.saturating_sub(bytes as u64);
            let is_sparse = (1..run.memory() / 2).contains(&wanted.iter().map(DecodedRun::memory_of).sum::<usize>());
            let loan = if is_sparse {
                let copy = lent.lend(Arc::new(DecodedRun::in_memory(&wanted)));
                copy.charge();
                copy
            } else {
                let loan = shared.upgrade().unwrap_or_else(|| lent.lend(Arc::clone(run)));
                *shared = Arc::downgrade(&loan);
                loan
            };
            loans.push_back(loan);
        }
        loans
    }

    /// Returns the bytes that are freed.
    pub(super) fn remove(&mut self, seqs: RangeInclusive<u64>) -> usize {
        let (before, oldest) = (self.bytes, self.chunks.first_key_value().map(|(key, _)| *key));
        let (first, mut last) = seqs.into_inner();
        while let Some((&key, chunk)) = self.chunks.range_mut(..=last).next_back() {
            self.bytes -= chunk.footprint();
            let indexes = chunk.run.index_of(first)..chunk.run.index_of(last.saturating_add(1));
            let gone = chunk.present & mask(indexes);
            if gone == chunk.present {
                self.chunks.remove(&key);
            } else {
                chunk.remove(gone, Some(key) == oldest);
                self.bytes += chunk.footprint();
            }
            if key <= first {
                break;
            }
            last = key - 1;
        }
        before - self.bytes
    }
}

impl Chunk {
    fn new(messages: &[Message<'_>]) -> Self {
        let (run, present) = (Arc::new(DecodedRun::in_memory(messages)), mask(0..messages.len()));
        let used_bytes = messages.iter().map(DecodedRun::memory_of).sum();
        Self { run, present, used_bytes, hole_bytes: 0, loan: Weak::new() }
    }

    fn footprint(&self) -> usize {
        self.run.memory() + OVERHEAD_BYTES
    }

    /// Appends what fits, and returns the rest.
    fn fill<'a, 'b>(&mut self, messages: &'a [Message<'b>]) -> &'a [Message<'b>] {
        let count = self.run.count();
        if count == 1 && self.used_bytes > SMALL_BYTES_MAX {
            return messages;
        }
        let (taken, rest) = messages.split_at(fitting(messages, count, self.used_bytes));
        let Some(run) = Arc::get_mut(&mut self.run).filter(|run| run.last_seq < messages[0].seq) else {
            self.compact();
            return self.fill(messages);
        };
        run.append(taken);
        self.present |= mask(count..run.count());
        self.used_bytes += taken.iter().map(DecodedRun::memory_of).sum::<usize>();
        if !rest.is_empty() {
            run.shrink_to_fit();
        }
        rest
    }

    /// Removes the messages of these bits, which are not all.
    fn remove(&mut self, gone: u64, is_oldest: bool) {
        if gone == 0 {
            return;
        }
        self.present &= !gone;
        let Some(run) = Arc::get_mut(&mut self.run) else { return self.compact() };
        self.hole_bytes += indexes(gone).map(|index| run.erase(index)).sum::<usize>();
        // A queue or a stream at its limit is about to drop the rest of its oldest chunk too.
        let tolerated = if is_oldest { SMALL_BYTES_MAX.max(self.used_bytes / 8 * 7) } else { self.used_bytes / 3 };
        if self.hole_bytes > tolerated {
            self.compact();
        }
    }

    fn compact(&mut self) {
        let message = |index| self.run.get(index).expect("each bit is of a message").0;
        *self = Self::new(&Vec::from_iter(indexes(self.present).map(message)));
    }
}

/// How many of `messages` may join a chunk that has so many, and uses so much memory.
fn fitting(messages: &[Message<'_>], count: usize, mut used_bytes: usize) -> usize {
    let fits = |bytes: &usize| {
        used_bytes += bytes;
        *bytes <= SMALL_BYTES_MAX && used_bytes <= CHUNK_BYTES_MAX
    };
    messages.iter().take(CHUNK_MESSAGES_MAX - count).map(DecodedRun::memory_of).take_while(fits).count()
}

fn mask(indexes: Range<usize>) -> u64 {
    u64::MAX.unbounded_shl(indexes.start as u32) & !u64::MAX.unbounded_shl(indexes.end as u32)
}

/// The bits that are set, ascending.
fn indexes(mut mask: u64) -> impl Iterator<Item = usize> {
    (0..mask.count_ones()).map(move |_| {
        let lowest = mask.trailing_zeros();
        mask &= mask - 1;
        lowest as usize
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(seq: u64, text: &[u8]) -> Message<'_> {
        let (headers, payload) = text.split_at(text.len() / 4);
        Message { seq, time: seq as i64, subject: b"a.b", headers, payload, ..Message::default() }
    }

    /// Messages are as they were stored until they go, and after that only for a reader that has held them.
    #[test]
    fn chunks_behave_as_a_map() {
        for seed in 0..20 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut memory, mut total, mut last) = (MemoryMessages::default(), 0, 0);
            let (mut model, mut held) = (BTreeMap::new(), Vec::new());
            for _ in 0..30 {
                let from = last + 1;
                for _ in 0..[0, 1, 5, 128][rng.usize(..4)] {
                    last += if rng.u8(..9) == 0 { 3 } else { 1 };
                    model.insert(last, vec![last as u8; if rng.u8(..99) == 0 { 5000 } else { rng.usize(..300) }]);
                }
                memory.append(&Vec::from_iter(model.range(from..).map(|(seq, it)| message(*seq, it))), &mut total);
                if let Some((&seq, text)) = model.range(rng.u64(..=last)..).next() {
                    held.push((seq, text.clone(), Arc::clone(memory.first_from(seq).unwrap())));
                }
                for _ in 0..rng.u8(..20) {
                    let first = rng.u64(..=last);
                    let gone = first..=first + if rng.u8(..30) == 0 { 100 } else { 0 };
                    model.retain(|seq, _| !gone.contains(seq));
                    total -= memory.remove(gone);
                }
                for seq in 0..=last {
                    let found = memory.first_from(seq).and_then(|run| run.find(seq)).map(|(message, _)| message);
                    match model.get(&seq) {
                        Some(text) => assert_eq!(found, Some(message(seq, text)), "seed {seed}"),
                        None => assert!(found.is_none_or(|hole| hole.payload.is_empty()), "seed {seed}"),
                    }
                }
                assert_eq!(total, memory.chunks.values().map(Chunk::footprint).sum::<usize>());
            }
            assert_eq!((memory.remove(0..=u64::MAX), memory.chunks.len()), (total, 0));
            assert!(held.iter().all(|(seq, text, run)| run.find(*seq).unwrap().0 == message(*seq, text)));
        }
    }

    #[test]
    fn a_reader_holds_little_more_than_it_reads() {
        let (mut memory, mut total) = (MemoryMessages::default(), 0);
        (1..=10_000).for_each(|seq| memory.append(&[message(seq, &[1; 125])], &mut total));
        let kib = |loans: VecDeque<Arc<Loan>>| loans.iter().map(|loan| loan.run.memory()).sum::<usize>() >> 10;
        let scattered = memory.hold((1..=10_000).step_by(100), u64::MAX, &LentBytes::default());
        assert!(scattered.iter().map(|loan| loan.run.first_seq).eq((1..=10_000).step_by(100)));
        assert!(kib(scattered) < 25);
        assert!(kib(memory.hold(1..=10_000, 10 << 10, &LentBytes::default())) < 30);
    }

    #[test]
    fn what_readers_hold_counts_once_from_when_the_stream_lets_go_of_it() {
        let (mut memory, mut total, lent) = (MemoryMessages::default(), 0, LentBytes::default());
        (1..=3).for_each(|seq| memory.append(&[message(seq, &[1; 5_000])], &mut total));
        let [first, second] = [(); 2].map(|()| memory.hold(1..=3, u64::MAX, &lent));
        assert_eq!(lent.get(), 0);
        let freed = memory.remove(1..=1);
        assert_eq!(lent.get(), freed);
        drop((memory, first));
        assert_eq!(lent.get(), total);
        drop(second);
        assert_eq!(lent.get(), 0);
    }

    #[test]
    fn a_number_that_comes_again_replaces_all_from_there_on() {
        let (mut memory, mut total) = (MemoryMessages::default(), 0);
        (1..=100).for_each(|seq| memory.append(&[message(seq, b"old")], &mut total));
        memory.append(&[message(60, b"new")], &mut total);
        let payload = |seq| Some(memory.first_from(seq)?.find(seq)?.0.payload);
        assert_eq!([59, 60, 61].map(payload), [Some(&b"old"[..]), Some(b"new"), None]);
        assert_eq!(memory.remove(1..=60), total);
    }

    #[test]
    fn a_few_old_messages_keep_little_memory() {
        let (mut memory, mut total) = (MemoryMessages::default(), 0);
        (1..=10_000).for_each(|seq| memory.append(&[message(seq, &[1; 125])], &mut total));
        assert!(total < 10_000 * (128 + 80), "{total}");
        (1..=10_000).filter(|seq| seq % 50 != 0).for_each(|seq| total -= memory.remove(seq..=seq));
        assert!(total < 200 * (128 + 350), "{total}");
    }
}
