//! The ids of recent messages.
//!
//! An id is 128 bits, the hash of what the publisher gave. With each goes the low end of its sequence number: 20 bytes
//! in all. They lie in up to 256 arrays ordered by hash (Robin Hood hashing with linear probing), which are between 67
//! and 83 % full and grow by a quarter: 24 to 31 bytes per id. Fuller ones take twice as long for each id.
//!
//! Ids enter in the order of sequence numbers, so that all of the same age lie below some number. What is forgotten is
//! decided by such a number alone: *buckets* of ids note when they came, and when the last of the oldest bucket has
//! left the window, the bound moves up. Forgotten ids are dropped when their array is next full. An id is so remembered
//! for the window and up to 1/32 longer, and the clock is never looked at for a single id.
//!
//! Their count has no limit here, so that all replicas remember the same: a leader refuses publishes when its memory is
//! short. There may be many millions, so snapshots and transfers [walk](Walk) through them one array at a time.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::ops::RangeInclusive;

use foldhash::fast::RandomState;
use hashbrown::HashSet;
use smallvec::SmallVec;

use super::Flaw;
use super::config::SEQ_MAX;
use crate::base::clock::{Clock, Tick, Time};
use crate::storage::log::format::varint::{Reader, encoded_bytes, put, put_signed};

/// Parts of a window that are forgotten one by one.
const BUCKETS: i64 = 32;
/// Ids beyond which there are [`PARTS`] arrays instead of one.
const SPREAD_AT: usize = 4096;
const PARTS: usize = 256;
/// Fewer ids stay in the processor's cache.
const CACHED_IDS: u64 = if cfg!(test) { 4 } else { 16 << 10 };
/// So many are [prefetched](Dedup::prefetch) at once.
pub(crate) const PREFETCHED_IDS: usize = if cfg!(test) { 4 } else { 128 };
/// Ids that are further behind a new one may be forgotten for it. So that is refused while any of them is in the window.
pub(super) const DISTANCE_MAX: u64 = u32::MAX as u64 / 2;
/// What a snapshot has in place of ids that it has announced, and that were forgotten before it came to them.
const FILLER: u128 = u128::from_le_bytes(*b"no id, only room");
/// So many ids of a snapshot are restored before their bytes are given back.
const PIECE_IDS: usize = 1 << 16;

#[derive(Clone, Copy)]
struct IdEntry {
    /// The id, [scrambled](scramble). In `u32`s, because that makes the entry 20 bytes instead of 32.
    id: [u32; 4],
    /// Its sequence number less [`Dedup::base`]; zero in a free place.
    offset: u32,
}

const _: () = assert!(size_of::<IdEntry>() == 20);
const FREE: IdEntry = IdEntry { id: [0; 4], offset: 0 };

/// Ids that came within a part of the window.
#[derive(Clone, Copy, Debug)]
struct Bucket {
    first_seq: u64,
    start: Time,
    last: Time,
    /// No fewer than it has.
    count: u64,
}

#[derive(Default)]
struct IdArray {
    /// Ordered by hash; the places beyond `homes` catch those that are displaced over its end.
    entries: Vec<IdEntry>,
    homes: usize,
    used: usize,
}

pub(super) struct Dedup {
    parts: Vec<IdArray>,
    buckets: VecDeque<Bucket>,
    /// Below all sequence numbers that are remembered.
    base: u64,
    /// Ids remembered.
    len: u64,
    /// The most that `parts` have held.
    peak: u64,
    /// The greatest sequence number that has had an id.
    newest: u64,
    keys: [u64; 2],
}

/// A way through the ids of some messages, while ids come and go. It meets each that stays.
#[derive(Debug)]
pub(super) struct Walk {
    seqs: RangeInclusive<u64>,
    /// The next array.
    part: usize,
}

/// The ids that a snapshot has announced, and not encoded yet.
pub(super) struct Capture {
    walk: Walk,
    left: u64,
    /// Ids that a transfer has added since. They would take the places of others, and replay brings them.
    pub(super) later: HashSet<u128, RandomState>,
}

impl Dedup {
    pub(super) fn new() -> Self {
        let random = RandomState::default();
        let keys = [random.hash_one(1_u8), random.hash_one(2_u8)];
        Self { parts: Vec::new(), buckets: VecDeque::new(), base: 0, len: 0, peak: 0, newest: 0, keys }
    }

    /// What it takes, about.
    pub(super) fn memory_bytes(&self) -> usize {
        28 * self.peak.max(self.len) as usize
    }

    /// Whether nothing is remembered.
    pub(super) fn is_empty(&self) -> bool {
        self.buckets.is_empty()
    }

    /// The message that came with this id, if it is remembered.
    pub(super) fn find(&self, id: u128) -> Option<u64> {
        let oldest = self.buckets.front()?.first_seq;
        let id = scramble(id, self.keys);
        let offset = self.parts.get(part_of(id, self.parts.len()))?.find(id)?;
        let seq = self.base + u64::from(offset);
        (seq >= oldest).then_some(seq)
    }

    /// The same, unless [`Dedup::expire`] would forget it now.
    #[inline]
    pub(super) fn find_within(&self, id: u128, now: &Clock, window: i64) -> Option<u64> {
        let seq = self.find(id)?;
        (seq >= self.oldest_within(now, window)?).then_some(seq)
    }

    /// Brings the places of ids into the processor's cache, with the entries that an insertion there usually shifts. Nothing depends on
    /// these loads, so their misses overlap.
    pub(super) fn prefetch(&self, ids: impl Iterator<Item = u128>) {
        if self.len < CACHED_IDS {
            return;
        }
        // A loop of its own for the loads: the shorter it is, the more of them are in flight.
        let places: SmallVec<[&[IdEntry; 7]; PREFETCHED_IDS]> = ids
            .filter_map(|id| {
                let id = scramble(id, self.keys);
                let part = self.parts.get(part_of(id, self.parts.len()))?;
                part.entries.get(home(id, part.homes)..)?.first_chunk()
            })
            .collect();
        std::hint::black_box(places.iter().fold(0, |all, it| all | it[0].id[0] | it[3].id[1] | it[6].id[2]));
    }

    /// The ids of messages before this one have left the window.
    pub(super) fn oldest_within(&self, now: &Clock, window: i64) -> Option<u64> {
        let oldest = self.buckets.iter().find(|bucket| now.tick_of(bucket.last) + window > now.tick())?;
        Some(oldest.first_seq)
    }

    /// Whether one more id takes the place of one that has left the window, or is one of the first few.
    pub(super) fn has_spare_room(&self, now: &Clock, window: i64) -> bool {
        let gone = self.buckets.iter().take_while(|bucket| now.tick_of(bucket.last) + window <= now.tick());
        self.len - gone.map(|bucket| bucket.count).sum::<u64>() < self.peak.max(SPREAD_AT as u64)
    }

    /// Remembers the id of a message, which is newer than all others.
    pub(super) fn insert(&mut self, id: u128, seq: u64, time: Time, window: i64) {
        match self.buckets.back_mut() {
            Some(last)
                if time < last.start.saturating_add(window / BUCKETS)
                    && seq.saturating_sub(last.first_seq) <= DISTANCE_MAX =>
            {
                last.last = last.last.max(time);
                last.count += 1;
            }
            _ => self.buckets.push_back(Bucket { first_seq: seq, start: time, last: time, count: 1 }),
        }
        self.len += 1;
        self.store(id, seq);
    }

    /// Forgets what has left the window.
    pub(super) fn expire(&mut self, now: &Clock, window: i64) {
        while self.buckets.front().is_some_and(|bucket| now.tick_of(bucket.last) + window <= now.tick()) {
            self.forget_bucket();
        }
    }

    /// Forgets what came no later than that.
    pub(super) fn forget_upto(&mut self, time: Time) {
        while self.buckets.front().is_some_and(|bucket| bucket.last <= time) {
            self.forget_bucket();
        }
    }

    /// When nothing will be remembered any more: memory can be given back then.
    pub(super) fn end(&self, now: &Clock, window: i64) -> Option<Tick> {
        self.buckets.back().map(|bucket| now.tick_of(bucket.last) + window)
    }

    fn forget_bucket(&mut self) {
        if let Some(bucket) = self.buckets.pop_front() {
            self.len -= bucket.count;
        }
        if self.buckets.is_empty() {
            self.parts = Vec::new();
            (self.len, self.peak) = (0, 0);
        }
    }

    /// The id has its bucket.
    fn store(&mut self, id: u128, seq: u64) {
        (self.peak, self.newest) = (self.peak.max(self.len), self.newest.max(seq));
        if self.parts.is_empty() {
            self.parts = vec![IdArray::default()];
            self.base = self.oldest().min(seq) - 1;
        }
        if seq <= self.base || seq - self.base > u64::from(u32::MAX) {
            self.rebase(seq);
        }
        if self.len > SPREAD_AT as u64 && self.parts.len() == 1 {
            self.spread();
        }
        let oldest = self.oldest_offset();
        let entry = IdEntry { id: scramble(id, self.keys), offset: (seq - self.base) as u32 };
        let part = part_of(entry.id, self.parts.len());
        self.parts[part].insert(entry, oldest);
    }

    /// Makes room for a number that is too far from the others. The buckets of replicas may differ, so the one that reaches
    /// across [`DISTANCE_MAX`] is cut there.
    fn rebase(&mut self, seq: u64) {
        let floor = seq.saturating_sub(DISTANCE_MAX);
        while self.buckets.get(1).is_some_and(|next| next.first_seq <= floor) {
            self.forget_bucket();
        }
        self.buckets[0].first_seq = self.oldest().max(floor);
        let (base, oldest) = (self.oldest().min(seq) - 1, self.oldest_offset());
        for part in &mut self.parts {
            part.grow(oldest, 0);
            for entry in part.entries.iter_mut().filter(|entry| entry.offset != 0) {
                entry.offset = (self.base + u64::from(entry.offset) - base) as u32;
            }
        }
        self.base = base;
    }

    fn spread(&mut self) {
        let (old, oldest) = (std::mem::take(&mut self.parts), self.oldest_offset());
        self.parts.resize_with(PARTS, IdArray::default);
        for entry in old.iter().flat_map(|part| part.since(oldest)) {
            self.parts[part_of(entry.id, PARTS)].insert(*entry, oldest);
        }
    }

    /// The ids of messages before this one are forgotten.
    pub(super) fn oldest(&self) -> u64 {
        self.buckets.front().map_or(u64::MAX, |bucket| bucket.first_seq)
    }

    /// Least offset of what is remembered; never that of a free place.
    fn oldest_offset(&self) -> u64 {
        self.oldest().saturating_sub(self.base).max(1)
    }

    /// Bytes that the ids take in a snapshot, about.
    pub(super) fn encoded_bytes(&self) -> usize {
        self.len as usize * (size_of::<u128>() + encoded_bytes(self.newest))
    }

    /// Appends the buckets of the messages after a number.
    pub(super) fn encode_buckets(&self, after: u64, out: &mut Vec<u8>) {
        let begun = self.buckets.partition_point(|bucket| bucket.first_seq <= after + 1);
        let skipped = if after > 0 && self.newest <= after { self.buckets.len() } else { begun.saturating_sub(1) };
        put(out, (self.buckets.len() - skipped) as u64);
        for bucket in self.buckets.range(skipped..) {
            put(out, bucket.first_seq.max(after + 1));
            put_signed(out, bucket.start);
            put(out, (bucket.last - bucket.start) as u64);
            put(out, bucket.count);
        }
    }

    /// The reverse. They count their ids when those are [added](Dedup::add).
    pub(super) fn decode_buckets(reader: &mut Reader<'_>) -> Result<Self, Flaw> {
        let mut dedup = Self::new();
        for _ in 0..reader.count()? {
            let (first_seq, start) = (reader.number()?, reader.signed()?);
            let last = start.checked_add_unsigned(reader.number()?).ok_or(Flaw("time of ids"))?;
            let _count = reader.number()?;
            if first_seq == 0 || dedup.buckets.back().is_some_and(|before| before.first_seq >= first_seq) {
                return Err(Flaw("order of ids"));
            }
            dedup.buckets.push_back(Bucket { first_seq, start, last, count: 0 });
        }
        Ok(dedup)
    }

    /// Takes over the buckets of later messages than it has ids of.
    pub(super) fn append_buckets(&mut self, later: Self) {
        let last = self.buckets.back().map_or(0, |bucket| bucket.first_seq);
        self.buckets.extend(later.buckets.into_iter().filter(|bucket| bucket.first_seq > last));
    }

    /// Remembers an id out of order, unless its bucket has gone.
    pub(super) fn add(&mut self, id: u128, seq: u64) {
        let begun = self.buckets.partition_point(|bucket| bucket.first_seq <= seq);
        if begun > 0 && id != FILLER {
            self.buckets[begun - 1].count += 1;
            self.len += 1;
            self.store(id, seq);
        }
    }

    /// Appends the buckets, the count of ids, and the ids.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.encode_buckets(0, out);
        let oldest = self.oldest_offset();
        let live = || self.parts.iter().flat_map(|part| part.since(oldest));
        put(out, live().count() as u64);
        out.reserve(self.encoded_bytes());
        live()
            .for_each(|entry| encode_id(unscramble(entry.id, self.keys), self.base + u64::from(entry.offset), 0, out));
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, Flaw> {
        let mut dedup = Self::decode_buckets(reader)?;
        for _ in 0..reader.count()? {
            let (id, seq) = decode_id(reader)?;
            dedup.add(id, seq);
        }
        Ok(dedup)
    }

    /// As [`Dedup::encode`], but the ids are left to the capture.
    pub(super) fn begin_encoding(&self, out: &mut Vec<u8>) -> Capture {
        self.encode_buckets(0, out);
        put(out, self.len);
        let walk = Walk { seqs: self.oldest()..=self.newest, part: 0 };
        Capture { walk, left: self.len, later: HashSet::default() }
    }

    /// A walk through the ids of the messages after a number.
    pub(super) fn walk_after(&self, after: u64) -> Walk {
        Walk { seqs: after + 1..=self.newest, part: 0 }
    }

    /// Tells `each` the ids of the next array. Returns the bytes that it has looked at, or `None` at the end.
    pub(super) fn step(&self, walk: &mut Walk, mut each: impl FnMut(u128, u64)) -> Option<usize> {
        let part = self.parts.get(walk.part).filter(|_| !walk.seqs.is_empty())?;
        // One array may become many before the next step.
        walk.part += PARTS / self.parts.len();
        for entry in part.since(self.oldest_offset()) {
            let seq = self.base + u64::from(entry.offset);
            if walk.seqs.contains(&seq) {
                each(unscramble(entry.id, self.keys), seq);
            }
        }
        Some(size_of_val(&part.entries[..]))
    }

    #[cfg(test)]
    fn heap_bytes(&self) -> usize {
        let entries: usize = self.parts.iter().map(|part| part.entries.capacity()).sum();
        entries * size_of::<IdEntry>()
            + self.parts.capacity() * size_of::<IdArray>()
            + self.buckets.capacity() * size_of::<Bucket>()
    }
}

impl Capture {
    /// Bytes of the ids that are left. All numbers take as many as the greatest, so that this is known in advance.
    pub(super) fn bytes(&self) -> usize {
        self.left as usize * (size_of::<u128>() + self.seq_bytes())
    }

    fn seq_bytes(&self) -> usize {
        encoded_bytes(*self.walk.seqs.end().max(self.walk.seqs.start()))
    }

    /// Appends more of the ids, until `budget` is used up. Returns whether that was the rest.
    pub(super) fn encode(&mut self, dedup: Option<&Dedup>, out: &mut Vec<u8>, budget: &mut usize) -> bool {
        let (oldest, seq_bytes) = (*self.walk.seqs.start(), self.seq_bytes());
        while self.left > 0 && *budget > 0 {
            let each = |id, seq| {
                // There can be more only if a transfer has replaced them all, and replay does that again.
                if self.left > 0 && !self.later.contains(&id) {
                    self.left -= 1;
                    encode_id(id, seq, seq_bytes, out);
                }
            };
            let looked_at = dedup.and_then(|dedup| dedup.step(&mut self.walk, each));
            if looked_at.is_none() {
                (self.left, self.walk.part) = (self.left - 1, PARTS);
                encode_id(FILLER, oldest, seq_bytes, out);
            }
            *budget = budget.saturating_sub(looked_at.unwrap_or(size_of::<IdEntry>()));
        }
        self.left == 0
    }
}

/// Appends an id, and the number of its message as a varint of at least so many bytes.
#[inline]
pub(super) fn encode_id(id: u128, mut seq: u64, seq_bytes: usize, out: &mut Vec<u8>) {
    out.extend_from_slice(&id.to_le_bytes());
    for _ in 1..seq_bytes.max(encoded_bytes(seq)) {
        out.push(seq as u8 | 0x80);
        seq >>= 7;
    }
    out.push(seq as u8);
}

pub(super) fn decode_id(reader: &mut Reader<'_>) -> Result<(u128, u64), Flaw> {
    let (id, seq) = (u128::from_le_bytes(reader.array()?), reader.number()?);
    if seq < SEQ_MAX { Ok((id, seq)) } else { Err(Flaw("number of an id")) }
}

/// Passes over the count and the ids of a snapshot. Returns the latter, in pieces.
pub(super) fn skip_ids<'a>(reader: &mut Reader<'a>) -> Result<Vec<&'a [u8]>, Flaw> {
    let count = reader.count()?;
    let piece = |done: usize| {
        let rest = reader.rest();
        (0..PIECE_IDS.min(count - done)).try_for_each(|_| decode_id(reader).map(drop))?;
        Ok(&rest[..rest.len() - reader.rest().len()])
    };
    (0..count).step_by(PIECE_IDS).map(piece).collect()
}

impl IdArray {
    /// The entries from an offset on that is not zero.
    fn since(&self, oldest: u64) -> impl Iterator<Item = &IdEntry> {
        self.entries.iter().filter(move |entry| u64::from(entry.offset) >= oldest)
    }

    /// The place of an id, or else where it belongs.
    #[inline]
    fn search(&self, id: [u32; 4]) -> Result<usize, usize> {
        let mut at = home(id, self.homes);
        while let Some(entry) = self.entries.get(at).filter(|it| it.offset != 0 && hash_of(it.id) <= hash_of(id)) {
            if entry.id == id {
                return Ok(at);
            }
            at += 1;
        }
        Err(at)
    }

    fn find(&self, id: [u32; 4]) -> Option<u32> {
        self.search(id).ok().map(|at| self.entries[at].offset)
    }

    /// Stores an entry, or makes a later message the one of its id. Entries below `oldest` may be dropped.
    fn insert(&mut self, new: IdEntry, oldest: u64) {
        if (self.used + 1) * 6 > self.homes * 5 {
            self.grow(oldest, 0);
        }
        while !self.try_insert(new) {
            // Too many at the end, by chance: other homes are another chance.
            self.grow(oldest, self.homes + self.homes / 32 + 1);
        }
    }

    fn try_insert(&mut self, new: IdEntry) -> bool {
        let at = match self.search(new.id) {
            Ok(known) => {
                self.entries[known].offset = new.offset;
                return true;
            }
            Err(at) => at,
        };
        let Some(gap) = self.entries[at..].iter().position(|entry| entry.offset == 0) else { return false };
        if gap > 0 {
            self.entries.copy_within(at..at + gap, at + 1);
        }
        self.entries[at] = new;
        self.used += 1;
        true
    }

    /// Drops what is forgotten and makes room: at most two thirds of the homes are used afterwards.
    fn grow(&mut self, oldest: u64, homes_min: usize) {
        let live = || self.since(oldest);
        let used = live().count();
        let mut homes = ((used + 1) * 3 / 2 + 4).max(homes_min);
        loop {
            let mut entries = vec![FREE; homes + 4 + homes / 32];
            let mut next = 0;
            let all_fit = live().all(|entry| {
                let place = next.max(home(entry.id, homes));
                next = place + 1;
                entries.get_mut(place).map(|free| *free = *entry).is_some()
            });
            if all_fit {
                *self = Self { entries, homes, used };
                return;
            }
            homes += homes / 16 + 1;
        }
    }
}

/// Ids may be chosen by a client, so their places depend on keys that it does not know. After two rounds of a Feistel network
/// the low half is the hash, which searches and growth then need not compute for each entry.
fn scramble(id: u128, keys: [u64; 2]) -> [u32; 4] {
    let high = (id >> 64) as u64 ^ mix(id as u64 ^ keys[0]);
    let low = id as u64 ^ mix(high ^ keys[1]);
    [low as u32, (low >> 32) as u32, high as u32, (high >> 32) as u32]
}

fn unscramble(id: [u32; 4], keys: [u64; 2]) -> u128 {
    let high = u64::from(id[2]) | u64::from(id[3]) << 32;
    let low = hash_of(id) ^ mix(high ^ keys[1]);
    u128::from(high ^ mix(low ^ keys[0])) << 64 | u128::from(low)
}

fn mix(half: u64) -> u64 {
    let product = u128::from(half) * 0x9E37_79B9_7F4A_7C15;
    product as u64 ^ (product >> 64) as u64
}

fn hash_of(id: [u32; 4]) -> u64 {
    u64::from(id[0]) | u64::from(id[1]) << 32
}

/// Where an entry belongs: in the order of the hashes.
fn home(id: [u32; 4], homes: usize) -> usize {
    ((u128::from(hash_of(id)) * homes as u128) >> 64) as usize
}

/// Chosen by other bits than the home.
fn part_of(id: [u32; 4], parts: usize) -> usize {
    hash_of(id) as usize & (parts.max(1) - 1)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn an_id_costs_at_most_32_bytes() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut dedup = Dedup::new();
        for seq in 1..=1_000_000 {
            dedup.insert(random.u128(..), seq, seq as i64, 2_000_000);
            if seq % 100_000 == 0 {
                let bytes = dedup.heap_bytes() as f64 / seq as f64;
                assert!(bytes <= 32.0, "{bytes} bytes per id after {seq}");
            }
        }
        // A window that moves on costs what it holds.
        for seq in 1_000_001..=5_000_000 {
            dedup.expire(&Clock::at(seq as i64), 1_000_000);
            dedup.insert(random.u128(..), seq, seq as i64, 1_000_000);
        }
        let bytes = dedup.heap_bytes() as f64 / dedup.len as f64;
        assert!(dedup.len <= 1_040_000 && bytes <= 32.0, "{bytes} bytes per id of {}", dedup.len);
        dedup.expire(&Clock::at(6_000_000), 1_000_000);
        assert_eq!((dedup.len, dedup.heap_bytes() < 4096), (0, true), "an empty window costs nothing");
    }

    #[test]
    fn remembers_for_the_window_and_little_longer() {
        let mut random = fastrand::Rng::with_seed(2);
        let (mut dedup, mut model) = (Dedup::new(), BTreeMap::new());
        let (window, mut seq, mut now) = (3_200, 0, 0);
        for step in 0..60_000_u32 {
            now += random.i64(0..4);
            if step % 20_000 == 19_999 {
                now += 10_000;
            }
            dedup.expire(&Clock::at(now), window);
            let id = u128::from(random.u32(..5_000)) << 40;
            let known = model.get(&id).filter(|(_, time)| time + window > now).map(|(seq, _)| *seq);
            let slack = model.get(&id).filter(|(_, time)| time + window + window / BUCKETS > now).map(|(seq, _)| *seq);
            let found = dedup.find(id);
            assert!(found == known || found == slack, "{found:?}, expected {known:?} or {slack:?}");
            if found.is_none() {
                seq += random.u64(1..1_000_000);
                dedup.insert(id, seq, now, window);
                model.insert(id, (seq, now));
            }
            if step % 10_000 == 0 {
                let mut bytes = Vec::new();
                dedup.encode(&mut bytes);
                dedup = Dedup::decode(&mut Reader::new(&bytes)).unwrap();
            }
        }
        assert!(seq > u64::from(u32::MAX), "the numbers have left 32 bits behind");
    }

    #[test]
    fn only_ids_beyond_the_greatest_distance_give_way() {
        let (mut dedup, far) = (Dedup::new(), 2 * DISTANCE_MAX + 100);
        for seq in [1, 200, DISTANCE_MAX + 99, DISTANCE_MAX + 100, far] {
            dedup.insert(seq.into(), seq, 0, 1_000_000);
        }
        let known = [200, DISTANCE_MAX + 99, DISTANCE_MAX + 100, far].map(|seq| dedup.find(seq.into()) == Some(seq));
        assert_eq!(known, [false, false, true, true]);
    }

    /// Ids expire, come anew, and are added by a transfer between its steps.
    #[test]
    fn a_capture_has_its_announced_size_and_each_id_that_stays() {
        for count in [100, 4000, 20_000] {
            let mut dedup = Dedup::new();
            (1..=count).filter(|seq| seq % 10 != 5).for_each(|seq| dedup.insert(seq.into(), seq, seq as i64, 320));
            let mut bytes = Vec::new();
            let mut capture = dedup.begin_encoding(&mut bytes);
            let (end, mut next, mut steps) = (bytes.len() + capture.bytes(), count, 0);
            dedup.forget_upto(if count == 4000 { 0 } else { 30 });
            let mut transferred = (45..count).step_by(10);
            loop {
                for _ in 0..500.min(30_000 - next) {
                    next += 1;
                    dedup.insert(next.into(), next, next as i64, 320);
                }
                for seq in transferred.by_ref().take(100) {
                    dedup.add(seq.into(), seq);
                    capture.later.insert(seq.into());
                }
                steps += 1;
                if capture.encode(Some(&dedup), &mut bytes, &mut 1000) {
                    break;
                }
            }
            assert!(
                bytes.len() == end && (steps > 100 || count < 20_000),
                "{} of {end} bytes in {steps} steps",
                bytes.len()
            );
            let restored = Dedup::decode(&mut Reader::new(&bytes)).unwrap();
            for seq in 41..=next {
                assert_eq!(restored.find(seq.into()), Some(seq).filter(|seq| *seq <= count && seq % 10 != 5));
            }
        }
    }

    #[test]
    fn the_newest_id_is_found_behind_any_gap() {
        let mut dedup = Dedup::new();
        for seq in [2, 1 << 32, 1 << 62, (1 << 62) + (1 << 40)] {
            dedup.insert(seq.into(), seq, 0, 1_000_000);
            assert_eq!(dedup.find(seq.into()), Some(seq));
        }
    }
}
