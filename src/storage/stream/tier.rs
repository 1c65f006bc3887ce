//! The oldest messages of a stream, when they lie in *objects* of an archive and no longer in its log.
//!
//! The list of objects is committed state, and changes like any other: the leader uploads an object, and then decides
//! [`Change::Archive`](super::change::Change). Only applying that frees the places in the log. An object never changes. To merge small
//! ones, or to get rid of messages, the leader uploads a successor for their numbers.
//!
//! Each such change has the next *revision*, which is part of the object's name. So an object whose revision is committed, and
//! which is not in the list, will never be needed again.
//!
//! Nothing else about a stream depends on where a message lies: it counts, is found by its subject, and is removed as any other.

use prost::Message as _;

use super::*;
use crate::storage::log::format::varint::{Reader, put, put_bytes};
use crate::storage::log::{Message, PlacedRun};

/// About so much of an object is looked at in one step.
const BLOCK_BYTES: u64 = if cfg!(test) { 2 << 10 } else { 256 << 10 };

/// Where the objects of a stream are, and what they are encrypted with.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub(crate) struct TierFolder {
    #[prost(string, tag = 1)]
    pub(crate) path: String,
    #[prost(bytes = "vec", tag = 2)]
    pub(crate) key: Vec<u8>,
    /// The path that the stream had first, if it has another now. All its objects are authenticated with that.
    #[prost(string, optional, tag = 3)]
    pub(crate) first_path: Option<String>,
}

/// It has the messages of its numbers that lived when it was written.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Object {
    /// These two are its name.
    #[prost(uint64, tag = 1)]
    pub(crate) revision: u64,
    #[prost(fixed64, tag = 2)]
    pub(crate) random: u64,
    #[prost(uint64, tag = 3)]
    pub(crate) first_seq: u64,
    #[prost(uint64, tag = 4)]
    pub(crate) last_seq: u64,
    #[prost(sfixed64, tag = 5)]
    first_time: Time,
    #[prost(sfixed64, tag = 6)]
    pub(crate) last_time: Time,
    /// Of its subjects, as in the index of the log.
    #[prost(fixed64, tag = 7)]
    mask: u64,
    /// Its messages, and their size without compression.
    #[prost(uint64, tag = 8)]
    pub(crate) count: u64,
    #[prost(uint64, tag = 9)]
    pub(crate) plain_bytes: u64,
    /// Those that are still needed, and about their bytes as the stream counts them.
    #[prost(uint64, tag = 10)]
    pub(crate) left: u64,
    #[prost(uint64, tag = 11)]
    pub(crate) bytes: u64,
    /// Where its index begins and ends.
    #[prost(uint64, tag = 12)]
    pub(crate) index_at: u64,
    #[prost(uint64, tag = 13)]
    pub(crate) end: u64,
    /// It may have a message that was erased.
    #[prost(bool, tag = 14)]
    pub(crate) is_tainted: bool,
    /// Between these segments, this replica may still have dead copies of its messages. Zero for none.
    #[prost(uint32, tag = 15)]
    first_segment: u32,
    #[prost(uint32, tag = 16)]
    last_segment: u32,
    /// When it has replaced a tainted one, in seconds since 1970. Zero if it has not.
    #[prost(fixed32, tag = 17)]
    pub(crate) erased_at: u32,
}

/// An object has been uploaded. One without numbers is only a revision: all the others have been copied to that folder.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Archived {
    #[prost(message, required, tag = 1)]
    pub(crate) folder: TierFolder,
    #[prost(message, required, tag = 2)]
    pub(crate) object: Object,
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tier {
    pub(crate) folder: TierFolder,
    pub(crate) revision: u64,
    /// Ascending. No message between two of them is needed.
    pub(crate) objects: VecDeque<Object>,
    /// The sum of theirs.
    pub(crate) bytes: u64,
}

impl fmt::Debug for TierFolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

impl Object {
    pub(crate) fn seqs(&self) -> RangeInclusive<u64> {
        self.first_seq..=self.last_seq
    }

    /// Takes note of its next message.
    pub(crate) fn add(&mut self, message: &Message<'_>, accounting: Accounting) {
        const OVERHEAD_BYTES: u64 = 16;
        if self.count == 0 {
            (self.first_time, self.last_time) = (message.time, message.time);
        }
        self.last_time = self.last_time.max(message.time);
        self.mask |= 1 << Subjects::mask_bit(message.subject);
        self.count += 1;
        self.plain_bytes += OVERHEAD_BYTES + message.body_bytes() as u64;
        self.bytes += u64::from(accounting.size(&Parts::of(message)));
    }

    /// How many of its numbers have about so many bytes. At least one.
    pub(crate) fn numbers_in(&self, bytes: u64) -> u64 {
        let all = self.last_seq - self.first_seq + 1;
        (u128::from(all) * u128::from(bytes) / u128::from(self.plain_bytes.max(1))).clamp(1, SEQS_MAX) as u64
    }

    /// The last number of about so many bytes from `seq` on.
    pub(crate) fn end_of(&self, seq: u64, bytes: u64) -> u64 {
        self.last_seq.min(seq.max(self.first_seq) + self.numbers_in(bytes) - 1)
    }

    fn segments(&self) -> impl Iterator<Item = SegmentNo> + use<> {
        (self.first_segment.max(1)..=self.last_segment).map(SegmentNo)
    }

    fn note_segment(&mut self, SegmentNo(segment): SegmentNo) {
        self.first_segment = if self.first_segment == 0 { segment } else { self.first_segment.min(segment) };
        self.last_segment = self.last_segment.max(segment);
    }
}

/// Added to any number, it does not overflow.
const SEQS_MAX: u128 = 1 << 62;

impl Tier {
    /// No needed message up to this number is in the log.
    pub(super) fn upto(&self) -> u64 {
        self.objects.back().map_or(0, |object| object.last_seq)
    }

    fn place_of(&self, seq: u64) -> usize {
        self.objects.partition_point(|object| object.last_seq < seq)
    }

    /// The one that has the message with this number, if that is needed.
    pub(crate) fn object_of(&self, seq: u64) -> Option<&Object> {
        self.objects.get(self.place_of(seq))
    }

    pub(crate) fn objects_in(&self, seqs: RangeInclusive<u64>) -> impl Iterator<Item = &Object> {
        self.objects.range(self.place_of(*seqs.start())..).take_while(move |object| object.first_seq <= *seqs.end())
    }

    /// The segments that may still have messages of a range which are archived.
    pub(super) fn segments_in(&self, seqs: RangeInclusive<u64>) -> impl Iterator<Item = SegmentNo> {
        self.objects_in(seqs).flat_map(Object::segments)
    }

    /// The first part of a range that can be read at once, if the range begins here.
    pub(super) fn block_from(&self, from: u64, upto: u64) -> Option<Block> {
        Some(Block { from, upto: upto.min(self.object_of(from)?.end_of(from, BLOCK_BYTES)), position: None })
    }

    /// The same among the objects that may have a subject of the mask.
    pub(super) fn first_block(&self, low: u64, high: u64, mask: u64) -> Option<Block> {
        let object = self.objects_in(low..=high).find(|object| object.mask & mask != 0)?;
        self.block_from(low.max(object.first_seq), high)
    }

    /// The last part of a range that can be read at once, if the range ends here.
    pub(super) fn block_back(&self, from: u64, upto: u64) -> Option<Block> {
        let object = self.object_of(upto)?;
        let first = object.first_seq.max((upto + 1).saturating_sub(object.numbers_in(BLOCK_BYTES)));
        // The numbers between two objects are one block.
        let before = self.place_of(upto).checked_sub(1).map_or(0, |place| self.objects[place].last_seq);
        Some(Block { from: from.max(if first > upto { before + 1 } else { first }).min(upto), upto, position: None })
    }

    /// The same among the objects that may have a subject of the mask.
    pub(super) fn last_block(&self, low: u64, high: u64, mask: u64) -> Option<Block> {
        let earlier = self.objects.range(..self.objects.partition_point(|object| object.first_seq <= high));
        let object =
            earlier.rev().take_while(|object| object.last_seq >= low).find(|object| object.mask & mask != 0)?;
        self.block_back(low, high.min(object.last_seq))
    }

    /// The numbers from `from` on among which the first message lies that is not older than `time`, or else follows.
    pub(super) fn block_of_time(&self, from: u64, time: Time) -> Option<Block> {
        let place = self.objects.partition_point(|object| object.last_time < time).max(self.place_of(from));
        let object = self.objects.get(place)?;
        Some(Block { from: from.max(object.first_seq), upto: object.last_seq, position: None })
    }

    pub(super) fn earliest_time(&self, seq: u64) -> Option<Time> {
        self.object_of(seq).map(|object| object.first_time)
    }

    /// A message is needed no longer.
    pub(super) fn release(&mut self, seq: u64, size: u32) {
        let place = self.place_of(seq);
        let Some(object) = self.objects.get_mut(place) else { return };
        object.left = object.left.saturating_sub(1);
        let bytes = if object.left == 0 { object.bytes } else { object.bytes.min(size.into()) };
        object.bytes -= bytes;
        self.bytes -= bytes;
    }

    pub(super) fn taint(&mut self, seq: u64) {
        let place = self.place_of(seq);
        self.objects.get_mut(place).into_iter().for_each(|object| object.is_tainted = true);
    }

    /// A run may have dead copies of archived messages.
    pub(super) fn note_copies(&mut self, run: &PlacedRun) {
        let later = self.objects.range_mut(self.place_of(run.first_seq)..);
        later.take_while(|it| it.first_seq <= run.last_seq).for_each(|it| it.note_segment(run.position.segment()));
    }

    /// Forgets the objects that have nothing from `seq` on.
    pub(super) fn forget_below(&mut self, seq: u64) {
        if self.objects.front().is_some_and(|object| object.last_seq < seq) {
            self.bytes -= self.objects.drain(..self.place_of(seq)).map(|object| object.bytes).sum::<u64>();
        }
    }

    /// In place of those that have its numbers.
    fn put(&mut self, object: Object) {
        let (place, count) = (self.place_of(object.first_seq), self.objects_in(object.seqs()).count());
        self.bytes -= self.objects.drain(place..place + count).map(|former| former.bytes).sum::<u64>();
        self.bytes += object.bytes;
        self.objects.insert(place, object);
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.folder.encode_to_vec());
        put(out, self.revision);
        put(out, self.objects.len() as u64);
        self.objects.iter().for_each(|object| object.encode_length_delimited(out).expect("a vector grows"));
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, Flaw> {
        let folder = TierFolder::decode(reader.bytes()?).map_err(|_| Flaw("folder of the archive"))?;
        let mut tier = Self { folder, revision: reader.number()?, ..Self::default() };
        for _ in 0..reader.count()? {
            let object = Object::decode(reader.bytes()?).ok().filter(|it| is_sound(it) && it.first_seq > tier.upto());
            let object = object.ok_or(Flaw("object of the archive"))?;
            tier.bytes = tier.bytes.checked_add(object.bytes).ok_or(Flaw("bytes in the archive"))?;
            tier.objects.push_back(object);
        }
        Ok(tier)
    }
}

fn is_sound(object: &Object) -> bool {
    (1..=object.last_seq).contains(&object.first_seq) && object.last_seq < config::SEQ_MAX && object.bytes < 1 << 40
}

impl Archived {
    pub(super) fn read(bytes: &[u8]) -> Result<Self, Flaw> {
        Self::decode(bytes)
            .ok()
            .filter(|it| it.object.last_seq == 0 || is_sound(&it.object))
            .ok_or(Flaw("object of the archive"))
    }
}

impl Stream {
    /// `None` unless a message has ever been archived.
    pub(crate) fn tier(&self) -> Option<&Tier> {
        self.places.tier.as_deref()
    }

    /// The needed messages up to this number are in the archive, and all later ones in the log.
    #[inline]
    pub(crate) fn archived_upto(&self) -> u64 {
        self.places.tier.as_ref().map_or(0, |tier| tier.upto())
    }

    /// Messages of a range that must stay in the log.
    pub(crate) fn logged_in(&self, range: RangeInclusive<u64>) -> u64 {
        let from = (*range.start()).max(self.archived_upto() + 1);
        if from > *range.end() { 0 } else { self.needed_in(from..=*range.end()) }
    }

    /// The first of those from a number on.
    pub(crate) fn next_logged(&self, from: u64) -> Option<u64> {
        self.next_needed(from.max(self.archived_upto() + 1))
    }

    /// The messages that can be archived next, as far as so many entries of the index have them, and a time that none is older than.
    /// They end before the first one that is owed: an object has only living messages.
    pub(crate) fn oldest_logged(&self, entries: usize) -> Option<(RangeInclusive<u64>, Time)> {
        let first = self.next_logged(0).filter(|seq| self.is_live(*seq))?;
        let last = self.places.index.stretches(first).take(entries).last()?.upto.min(self.places.placed);
        let last = self.owed.next_present(first).map_or(last, |owed| last.min(owed - 1));
        let time = self.places.index.stretch(first)?.entry.first_time;
        let archived = self.tier().and_then(|tier| tier.objects.back()).map_or(Time::MIN, |object| object.last_time);
        (first <= last).then_some((first..=last, time.max(archived)))
    }

    /// The segments that have a message, or may have kept it since it was archived.
    pub(crate) fn segments_to_erase(&self, seq: u64) -> impl Iterator<Item = SegmentNo> {
        self.segments_of(seq).chain(self.tier().into_iter().flat_map(move |tier| tier.segments_in(seq..=seq)))
    }

    /// The first numbers between two objects with messages that are needed. Damage has taken both records of their object.
    pub(crate) fn gap_in_tier(&self) -> Option<RangeInclusive<u64>> {
        let objects = &self.tier()?.objects;
        let starts = [1].into_iter().chain(objects.iter().map(|object| object.last_seq + 1));
        let mut gaps = starts.zip(objects).map(|(start, next)| start..=next.first_seq - 1);
        gaps.find(|seqs| self.next_needed(*seqs.start()).is_some_and(|seq| seqs.contains(&seq)))
    }

    /// A snapshot may know it already, and it is recorded twice.
    pub(super) fn apply_archived(&mut self, Archived { folder, object }: &Archived, observer: &mut impl Observer) {
        if object.revision <= self.tier().map_or(0, |tier| tier.revision) || object.last_seq > self.last {
            return;
        }
        if object.last_seq == 0 {
            let tier = self.places.tier.get_or_insert_default();
            return (tier.folder, tier.revision) = (folder.clone(), object.revision);
        }
        let left = self.needed_in(object.seqs()).min(object.count);
        let bytes = (u128::from(object.bytes) * u128::from(left) / u128::from(object.count.max(1))) as u64;
        let object = self.with_segments(Object { left, bytes, ..*object });
        self.leave_log(object.last_seq, observer);
        let tier = self.places.tier.get_or_insert_default();
        (tier.folder, tier.revision) = (folder.clone(), object.revision);
        tier.put(object);
    }

    /// An object that is about to take the place of this replica's copies.
    pub(super) fn with_segments(&self, object: Object) -> Object {
        let mut object = Object { first_segment: 0, last_segment: 0, ..object };
        self.segments_in(object.seqs()).for_each(|segment| object.note_segment(segment));
        object
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terabyte_takes_a_few_megabytes_and_comes_back_from_its_snapshot() {
        let (mut tier, mut bytes) = (Tier::default(), Vec::new());
        for nth in 0..1 << 15 {
            let (first_seq, last_seq) = (nth * 250_000 + 1, (nth + 1) * 250_000);
            tier.put(Object { revision: nth + 1, first_seq, last_seq, bytes: 32 << 20, ..Object::default() });
        }
        tier.encode(&mut bytes);
        let decoded = Tier::decode(&mut Reader::new(&bytes)).unwrap();
        assert!(decoded == tier && tier.bytes == 1 << 40);
        assert!(2 * decoded.objects.capacity() * size_of::<Object>() <= 8_000_000);
        assert_eq!(tier.object_of(250_001).map(|object| object.revision), Some(2));
    }
}
