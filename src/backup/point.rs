//! A *point*: one stream at one moment, and the objects that have its messages and consumers. It is stored as protobuf.
//!
//! A point names all that it needs, and shares most of that with its parent. Messages that are gone stay in their chunk until so few
//! are left that it is written again.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use prost::Message;

use super::names::Folder;
use crate::base::clock::Time;
use crate::storage::shared::Tie;
use crate::storage::stream::Live;

/// A chunk is written again when no more than one of so many of its messages is left.
const SPARSE_PARTS: u64 = 4;
/// So many chunks of one size class are merged, if no larger one lies between them. A class ends at one of these sizes.
const MERGE_COUNT: usize = 16;
const CLASS_BYTES: [u64; 3] = [16 << 10, 256 << 10, 4 << 20];
/// About the most that is written again for one point.
const REWRITE_BYTES_MAX: u64 = 128 << 20;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Point {
    /// For a channel, the cluster id of NATS Streaming.
    #[prost(string, tag = 1)]
    pub(crate) account: String,
    #[prost(string, tag = 2)]
    pub(crate) name: String,
    #[prost(int64, tag = 3)]
    pub(crate) created: Time,
    /// Of a stream of JetStream, as JSON: its configuration, and how far it has copied its origins.
    #[prost(bytes = "vec", tag = 4)]
    pub(crate) config: Vec<u8>,
    #[prost(bytes = "vec", tag = 5)]
    pub(crate) positions: Vec<u8>,
    /// A [`Live`].
    #[prost(bytes = "vec", tag = 6)]
    pub(super) live: Vec<u8>,
    #[prost(int64, optional, tag = 7)]
    pub(crate) last_time: Option<Time>,
    /// Of its messages, as the stream counts them.
    #[prost(uint64, tag = 8)]
    pub(crate) bytes: u64,
    /// See [`Listed::fingerprint`](super::export::Listed::fingerprint).
    #[prost(fixed64, tag = 9)]
    pub(super) fingerprint: u64,
    /// Ascending. Each has the messages of its range that were there when it was written, and perhaps earlier ones.
    #[prost(message, repeated, tag = 10)]
    pub(super) chunks: Vec<Chunk>,
    /// They have its [items](crate::storage::shared::Item), in order.
    #[prost(message, repeated, tag = 11)]
    pub(super) parts: Vec<Object>,
    #[prost(message, repeated, tag = 12)]
    pub(crate) ties: Vec<Tie>,
    /// The time of the last point with changes that the stream has lost since, as by a new disk or a restored volume.
    #[prost(int64, optional, tag = 13)]
    pub(super) before_loss: Option<Time>,
    /// See [`Description::since`](crate::storage::shared::Description::since).
    #[prost(int64, optional, tag = 14)]
    pub(super) since: Option<Time>,
    /// Of a partial point of a full backup: the chunks from this number on are still to be written again.
    #[prost(uint64, optional, tag = 16)]
    pub(super) rewrite_from: Option<u64>,
    /// See [`Metadata::holder`](super::export::Metadata::holder).
    #[prost(uint64, optional, tag = 17)]
    pub(super) holder: Option<u64>,
    /// See [`super::confirmation`].
    #[prost(bool, tag = 18)]
    pub(super) is_unconfirmed: bool,
    /// Without a cluster, such a stream ends with its server's process.
    #[prost(bool, tag = 19)]
    pub(super) is_memory: bool,
    /// See [`Listed::items_fingerprint`](super::export::Listed::items_fingerprint).
    #[prost(fixed64, tag = 22)]
    pub(super) items_fingerprint: u64,
    /// Its last message was dated ahead, so any new one would get the same time.
    #[prost(bool, tag = 23)]
    pub(super) is_dated_ahead: bool,
}

/// One in the folder `data`.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Object {
    #[prost(sfixed64, tag = 1)]
    time: Time,
    #[prost(fixed64, tag = 2)]
    random: u64,
    /// Of its content; the hash is XXH3 with 128 bits.
    #[prost(uint64, tag = 3)]
    pub(super) bytes: u64,
    #[prost(fixed64, tag = 4)]
    hash_high: u64,
    #[prost(fixed64, tag = 5)]
    hash_low: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Chunk {
    #[prost(message, required, tag = 1)]
    pub(super) object: Object,
    #[prost(uint64, tag = 2)]
    pub(super) first: u64,
    #[prost(uint64, tag = 3)]
    pub(super) last: u64,
    #[prost(uint64, tag = 4)]
    pub(super) count: u64,
    /// The store has lost the message `first`. While its stream counts that, it is not merged.
    #[prost(bool, tag = 5)]
    pub(super) is_pinned: bool,
}

impl Object {
    /// A new one, for the point of that time.
    pub(super) fn new(time: Time, content: &[u8]) -> Self {
        let hash = xxhash_rust::xxh3::xxh3_128(content);
        let (hash_high, hash_low) = ((hash >> 64) as u64, hash as u64);
        Self { time, random: fastrand::u64(..), bytes: content.len() as u64, hash_high, hash_low }
    }

    pub(super) fn name(&self) -> (Time, u64) {
        (self.time, self.random)
    }

    /// The same for objects with the same content.
    pub(super) fn digest(&self) -> [u64; 3] {
        [self.bytes, self.hash_high, self.hash_low]
    }

    pub(super) fn has(&self, content: &[u8]) -> bool {
        Self::new(0, content).digest() == self.digest()
    }
}

impl Chunk {
    pub(super) fn seqs(&self) -> RangeInclusive<u64> {
        self.first..=self.last
    }
}

impl Point {
    /// From when on its folder stands for the stream.
    pub(crate) fn made_at(&self) -> Time {
        self.since.unwrap_or(self.created)
    }

    pub(super) fn objects(&self) -> impl Iterator<Item = &Object> {
        self.parts.iter().chain(self.chunks.iter().map(|chunk| &chunk.object))
    }

    /// The paths of its oldest and its newest object. An archive that was emptied lacks the one, one that was set back the other.
    pub(super) fn samples(&self, folder: &Folder) -> Vec<String> {
        let objects = || self.chunks.iter().map(|chunk| &chunk.object).chain(&self.parts);
        // Of those with one time, each is the first to have been uploaded.
        let ends = [objects().min_by_key(|it| it.time), objects().min_by_key(|it| Reverse(it.time))];
        let mut paths = Vec::from_iter(ends.into_iter().flatten().map(|object| folder.data(object.name())));
        paths.dedup();
        paths
    }
}

/// The chunks that the next point takes over. The messages of the others are written again, into fewer and fuller ones.
pub(super) fn chunks_to_keep(chunks: &[Chunk], live: &Live) -> Vec<Chunk> {
    let counts = Vec::from_iter(chunks.iter().map(|chunk| live.count(chunk.seqs())));
    let is_pinned = |chunk: &Chunk| chunk.is_pinned && live.contains(chunk.first);
    let is_sparse = |(chunk, left): (&Chunk, &u64)| !is_pinned(chunk) && left * SPARSE_PARTS <= chunk.count;
    let mut is_rewritten = Vec::from_iter(chunks.iter().zip(&counts).map(is_sparse));
    for (smaller, limit) in [0].into_iter().chain(CLASS_BYTES).zip(CLASS_BYTES) {
        let mut start = 0;
        for run in chunks.split(|chunk| is_pinned(chunk) || chunk.object.bytes >= limit) {
            if run.iter().filter(|chunk| chunk.object.bytes >= smaller).count() >= MERGE_COUNT {
                is_rewritten[start..][..run.len()].fill(true);
            }
            start += run.len() + 1;
        }
    }
    let mut rewritten_bytes = 0;
    let is_kept = |((chunk, left), is_rewritten): &((&Chunk, u64), bool)| {
        let is_kept = !is_rewritten || rewritten_bytes >= REWRITE_BYTES_MAX;
        rewritten_bytes += if is_kept { 0 } else { chunk.object.bytes * left / chunk.count.max(1) };
        is_kept
    };
    chunks.iter().zip(counts).zip(is_rewritten).filter(is_kept).map(|((chunk, _), _)| *chunk).collect()
}

/// The ranges with messages that none of these chunks has, ascending.
pub(super) fn missing<'a>(chunks: &'a [Chunk], live: &'a Live) -> impl Iterator<Item = RangeInclusive<u64>> + 'a {
    let starts = [1].into_iter().chain(chunks.iter().map(|chunk| chunk.last + 1));
    let ends = chunks.iter().map(|chunk| chunk.first - 1).chain([live.last()]);
    starts.zip(ends).map(|(start, end)| start..=end).filter(|gap| live.count(gap.clone()) > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(seqs: RangeInclusive<u64>, live: &Live, message_bytes: u64) -> Chunk {
        let count = live.count(seqs.clone());
        let object = Object { bytes: count * message_bytes, ..Object::default() };
        Chunk { object, first: *seqs.start(), last: *seqs.end(), count, is_pinned: false }
    }

    #[test]
    fn a_stream_that_grows_for_weeks_has_few_chunks_and_is_written_a_few_times() {
        for message_bytes in [100, 5_000, 300_000] {
            let (mut chunks, mut written) = (Vec::new(), 0);
            for last in 1..=5_000 {
                let live = Live::of(1..=last, &[]);
                chunks = chunks_to_keep(&chunks, &Live::of(1..=last - 1, &[]));
                let new = Vec::from_iter(missing(&chunks, &live).map(|gap| chunk(gap, &live, message_bytes)));
                written += new.iter().map(|chunk| chunk.object.bytes).sum::<u64>();
                chunks.extend(new);
                chunks.sort_by_key(|chunk| chunk.first);
            }
            let bytes = 5_000 * message_bytes;
            assert!(chunks.len() as u64 <= 48 + bytes / CLASS_BYTES[2], "{message_bytes}: {}", chunks.len());
            assert!(written <= 4 * bytes + 5_000 * 1024, "{message_bytes}: {written}");
        }
    }

    #[test]
    fn what_is_left_of_a_sparse_chunk_is_written_again() {
        let chunks = [1..=100, 101..=200, 201..=300].map(|seqs| chunk(seqs, &Live::of(1..=300, &[]), 100));
        let live = Live::of(50..=310, &[101..=190]);
        let kept = chunks_to_keep(&chunks, &live);
        assert_eq!(Vec::from_iter(missing(&kept, &live)), [101..=200, 301..=310]);
    }

    #[test]
    fn a_pinned_chunk_stays_until_its_lost_message_is_removed() {
        let chunks = [Chunk { is_pinned: true, ..chunk(1..=100, &Live::of(1..=100, &[]), 100) }];
        let kept = [2..=99, 1..=99].map(|gone| chunks_to_keep(&chunks, &Live::of(1..=100, &[gone])).len());
        assert_eq!(kept, [1, 0]);
    }
}
