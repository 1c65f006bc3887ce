//! The subjects of a stream: how many messages each has, and which is the last.
//!
//! Cost per subject in a large set: 32 bytes of slot, 12 of order (`order.rs`), 15 to 30 of hash table, 6 and the text
//! itself in pages (`texts.rs`); so 65 to 80 bytes and the text. Where the stream limits its
//! messages per subject to at most 64, older messages of a subject are known one by one: 16 bytes each, and
//! about 70 for a subject that has any (`subjects/older.rs`). Snapshots are written by `subjects/capture.rs` and read by
//! `subjects/restoring.rs`.
//!
//! `first` is a lower bound and `last` may be one from above: the last message of a subject can go, and the one before
//! it is only known where messages are known one by one. Such a subject is *vague* until a read or a new message
//! tells.

mod capture;
mod older;
mod restoring;
mod scan;
mod selections;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};

use foldhash::fast::RandomState;

use self::capture::{Capture, fixed_bytes};
use self::older::Older;
pub(crate) use self::restoring::Restoring;
pub(crate) use self::scan::{Scanned, SubjectScan};
use self::selections::Selections;
use super::order::Order;
use super::texts::{Address, Texts};
use crate::base::subject::arena::Arena;
use crate::base::subject::is_same;
use crate::base::subject::table::{Hashed, Table, hash_of};

/// A bit of `Slot::last`: the last message is not known, it is at most this one.
const VAGUE: u64 = 1 << 63;
const FREE: u32 = u32::MAX;

/// A subject, in order of its appearance; used again when the subject has no messages any more.
pub(crate) type SubjectId = u32;

#[derive(Clone, Copy)]
struct Slot {
    /// No message of the subject is older.
    first: u64,
    /// The last message, or with [`VAGUE`] a bound.
    last: u64,
    /// Messages; zero in a free slot.
    count: u64,
    text: Address,
    /// Size of the last message as the stream counts it; in a free slot the next free one.
    size: u32,
}

/// A message whose size is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Kept {
    pub(crate) seq: u64,
    /// Bytes as the stream counts them.
    pub(crate) size: u32,
    /// Bytes of its record in the log.
    pub(crate) record: u32,
}

/// What is known of one subject.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Subject {
    pub(crate) count: u64,
    /// No message is older.
    pub(crate) first: u64,
    /// No message is newer.
    pub(crate) last: u64,
    /// `last` is a message, not only a bound.
    pub(crate) is_exact: bool,
    /// Size of `last`, if exact.
    pub(crate) size: u32,
}

/// A subject with those of its messages that are known one by one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SubjectView<'a> {
    pub(crate) subject: Subject,
    /// Messages before the last, ascending, in two parts.
    pub(crate) older: (&'a [Kept], &'a [Kept]),
}

impl<'a> SubjectView<'a> {
    /// Whether each message of the subject is known.
    pub(crate) fn is_listed(&self) -> bool {
        self.subject.is_exact && (self.older.0.len() + self.older.1.len()) as u64 == self.subject.count - 1
    }

    /// Known messages but the last, ascending.
    pub(crate) fn older(&self) -> impl Iterator<Item = Kept> + Clone + use<'a> {
        self.older.0.iter().chain(self.older.1).copied()
    }

    /// The last message, if it is known.
    pub(crate) fn last(&self) -> Option<Kept> {
        let Subject { last: seq, size, is_exact, .. } = self.subject;
        is_exact.then(|| Kept { seq, size, record: record_bytes(size) })
    }

    /// All known messages, ascending.
    pub(crate) fn known(&self) -> impl Iterator<Item = Kept> + use<'a> {
        self.older().chain(self.last())
    }
}

#[derive(Clone, Copy)]
struct Key {
    hash: u32,
    id: SubjectId,
    /// As in the slot: so that text and slot are fetched side by side.
    text: Address,
}

impl Hashed for Key {
    fn hash(&self) -> u64 {
        spread(self.hash)
    }
}

pub(crate) struct Subjects {
    table: Table<Key>,
    slots: Arena<Slot>,
    free: u32,
    texts: Texts,
    order: Order,
    len: u64,
    /// The subject asked for last: publishes often come in rows.
    recent: Cell<SubjectId>,
    hasher: RandomState,
    /// Messages before the last, ascending, for the subjects where they are known. Complete if there are `count` - 1.
    older: Older,
    vague: BTreeSet<SubjectId>,
    /// What the subjects take in a snapshot, without what `older` adds.
    encoded_bytes: usize,
    /// The snapshot that is being encoded.
    capture: Option<Box<Capture>>,
    selections: RefCell<Selections>,
    /// Of the scans that follow new subjects.
    journals: RefCell<Vec<std::sync::Weak<scan::Journal>>>,
}

impl Subjects {
    pub(crate) fn new() -> Self {
        Self {
            table: Table::new(),
            slots: Arena::new(),
            free: FREE,
            texts: Texts::default(),
            order: Order::new(),
            len: 0,
            recent: Cell::new(FREE),
            hasher: RandomState::default(),
            older: Older::new(),
            vague: BTreeSet::new(),
            encoded_bytes: 0,
            capture: None,
            selections: RefCell::default(),
            journals: RefCell::default(),
        }
    }

    /// Subjects with messages.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// What they take, about.
    pub(crate) fn memory_bytes(&self) -> usize {
        64 * self.slots.len() + self.encoded_bytes + 4 * self.older.encoded_bytes()
    }

    /// Whether one more subject can be taken.
    pub(crate) fn has_room(&self) -> bool {
        self.texts.has_room() && self.len < u64::from(u32::MAX >> 1)
    }

    /// Whether one more subject takes the slot of one that has gone, or is one of the first few.
    pub(crate) fn has_spare_room(&self) -> bool {
        self.free != FREE || self.len < 16
    }

    pub(crate) fn get(&self, id: SubjectId) -> Subject {
        let slot = &self.slots[id as usize];
        Subject {
            count: slot.count,
            first: slot.first,
            last: slot.last & !VAGUE,
            is_exact: slot.last & VAGUE == 0,
            size: slot.size,
        }
    }

    #[inline(always)]
    pub(crate) fn text(&self, id: SubjectId) -> &[u8] {
        self.texts.get(self.slots[id as usize].text)
    }

    pub(crate) fn find(&self, text: &[u8]) -> Option<SubjectId> {
        if self.is_recent(text) {
            return Some(self.recent.get());
        }
        let hash = self.hash(text);
        let key = self.table.find(spread(hash), |key| key.hash == hash && is_same(self.texts.get(key.text), text))?;
        self.recent.set(key.id);
        Some(key.id)
    }

    /// The subject of a message, if that is the last one of the subject that was used last.
    pub(crate) fn of_recent(&self, seq: u64) -> Option<&[u8]> {
        let id = self.recent.get();
        (id != FREE && self.slots[id as usize].last == seq).then(|| self.text(id))
    }

    /// Counts a message newer than all of its subject. The one that was last is known from now on too if `keep`.
    #[inline(always)]
    pub(crate) fn push(&mut self, text: &[u8], message: Kept, keep: bool) -> SubjectId {
        let id = self.find_or_insert(text, message.seq);
        self.change(id, |slot, older, vague| {
            debug_assert!(slot.count == 0 || slot.last & !VAGUE < message.seq, "newer than {}", slot.last & !VAGUE);
            if keep && slot.count > 0 && slot.last & VAGUE == 0 {
                let (seq, size, count) = (slot.last, slot.size, slot.count);
                // Not known one by one so far, and so never: see `SubjectView::is_listed`.
                if count == 1 || older.get(id).is_some_and(|older| older.len() as u64 == count - 1) {
                    older.push(id, Kept { seq, size, record: record_bytes(size) });
                }
            }
            if slot.last & VAGUE != 0 {
                vague.remove(&id);
            }
            slot.count += 1;
            slot.last = message.seq;
            slot.size = message.size;
        });
        id
    }

    /// Takes a message off its subject. Returns whether it was the last one there.
    pub(crate) fn removed(&mut self, id: SubjectId, seq: u64) -> bool {
        let count = self.slots[id as usize].count;
        assert!(count > 0, "subject {id} has no message {seq}");
        if count == 1 {
            self.free_slot(id);
            return true;
        }
        self.change(id, |slot, older, vague| {
            slot.count -= 1;
            let is_last = slot.last == seq;
            // Complete up to now: it holds the one before the last.
            let (taken, oldest) = older.take(id, |older| {
                if is_last {
                    return Some(older.len() - 1);
                }
                // A message that was lost stands first, without its number. The list never outgrows the subject.
                let lost = (older.len() as u64 >= slot.count).then_some(0);
                older.binary_search_by_key(&seq, |kept| kept.seq).ok().or(lost)
            });
            match taken {
                Some(before) if is_last => (slot.last, slot.size) = (before.seq, before.size),
                None if is_last => {
                    slot.last = (seq - 1) | VAGUE;
                    vague.insert(id);
                }
                _ => {}
            }
            match oldest {
                Some(oldest) => slot.first = oldest.seq,
                None if taken.is_none() && slot.first == seq => slot.first = seq + 1,
                None => {}
            }
        });
        false
    }

    /// A read has found the last message of a vague subject.
    pub(crate) fn set_last(&mut self, id: SubjectId, seq: u64, size: u32) {
        self.change(id, |slot, _, vague| {
            (slot.last, slot.size) = (seq, size);
            vague.remove(&id);
        });
    }

    /// A read has found no message of the subject from `seq` on, up to what was the bound.
    pub(crate) fn lower_last(&mut self, id: SubjectId, seq: u64) {
        self.change(id, |slot, _, _| {
            debug_assert!(slot.last & VAGUE != 0);
            slot.last = seq.saturating_sub(1) | VAGUE;
        });
    }

    /// A read has found no message of the subject below `seq`.
    pub(crate) fn raise_first(&mut self, id: SubjectId, seq: u64) {
        self.change(id, |slot, _, _| slot.first = slot.first.max(seq));
    }

    /// The only way to change a subject that stays: a snapshot has to hear of it before, and its size follows.
    #[inline]
    fn change(&mut self, id: SubjectId, change: impl FnOnce(&mut Slot, &mut Older, &mut BTreeSet<SubjectId>)) {
        self.preserve(id);
        let slot = &mut self.slots[id as usize];
        let before = slot.encoded_bytes();
        change(slot, &mut self.older, &mut self.vague);
        self.encoded_bytes = self.encoded_bytes + slot.encoded_bytes() - before;
    }

    /// A subject whose last message is not known.
    pub(crate) fn first_vague(&self) -> Option<SubjectId> {
        self.vague.first().copied()
    }

    #[inline]
    pub(crate) fn view(&self, id: SubjectId) -> SubjectView<'_> {
        let subject = self.get(id);
        let older = if subject.count > 1 { self.older.get(id) } else { None };
        SubjectView { subject, older: older.map_or((&[], &[]), VecDeque::as_slices) }
    }

    /// The subjects with more than so many messages, in the order in which they lie in memory, which is the quickest.
    pub(crate) fn with_more_than(&self, count: u64) -> impl Iterator<Item = &[u8]> {
        self.slots.iter().filter(move |slot| slot.count > count).map(|slot| self.texts.get(slot.text))
    }

    /// Every subject, in the order of the texts.
    #[cfg(test)]
    pub(crate) fn visit_all(&self, mut each: impl FnMut(SubjectId, Subject)) {
        self.order.visit(
            b"",
            |id| self.text(id),
            |id| {
                each(id, self.get(id));
                true
            },
        );
    }

    /// Which bit of a block's mask stands for the subject.
    pub(crate) fn mask_bit(text: &[u8]) -> u8 {
        // Written to disk with snapshots, so not a hash that changes from run to run.
        let mut mixed = text.len() as u64;
        for part in text.chunks(8) {
            let word = match part.first_chunk() {
                Some(word) => u64::from_le_bytes(*word),
                None => part.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)),
            };
            mixed = (mixed ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15);
            mixed ^= mixed >> 32;
        }
        (mixed >> 26 & 63) as u8
    }

    #[inline(always)]
    fn find_or_insert(&mut self, text: &[u8], seq: u64) -> SubjectId {
        if self.is_recent(text) {
            return self.recent.get();
        }
        let hash = self.hash(text);
        let Self { table, texts, .. } = self;
        let found = table.find(spread(hash), |key| key.hash == hash && is_same(texts.get(key.text), text));
        let id = match found {
            Some(key) => key.id,
            None => self.insert(hash, text, Slot { first: seq, last: seq, count: 0, text: 0, size: 0 }),
        };
        self.recent.set(id);
        id
    }

    fn insert(&mut self, hash: u32, text: &[u8], slot: Slot) -> SubjectId {
        let id = match self.free {
            FREE => self.slots.push(slot) as SubjectId,
            id => {
                self.free = self.slots[id as usize].size;
                self.slots[id as usize] = slot;
                id
            }
        };
        let address = self.texts.insert(id, text);
        self.slots[id as usize].text = address;
        let Self { order, texts, slots, table, .. } = self;
        order.insert(id, text, |other| texts.get(slots[other as usize].text));
        table.find_or_insert(spread(hash), |_| false, || Key { hash, id, text: address });
        self.len += 1;
        self.encoded_bytes += fixed_bytes(text) + slot.encoded_bytes();
        self.exclude(id);
        self.journal(text);
        self.selections.get_mut().add(id, text);
        id
    }

    fn free_slot(&mut self, id: SubjectId) {
        self.preserve(id);
        self.older.remove(id);
        self.selections.get_mut().remove(id);
        self.vague.remove(&id);
        self.len -= 1;
        if self.len == 0 {
            return self.clear();
        }
        let text = self.text(id).to_vec();
        self.encoded_bytes -= fixed_bytes(&text) + self.slots[id as usize].encoded_bytes();
        let hash = self.hash(&text);
        self.table.remove(spread(hash), |key| key.id == id);
        self.order.remove(&text);
        let mut moved = Vec::new();
        self.texts.remove(self.slots[id as usize].text, |owner, at| moved.push((owner, at)));
        for (owner, at) in moved {
            let Self { texts, slots, table, hasher, .. } = self;
            slots[owner as usize].text = at;
            let hash = hash_of(texts.get(at), hasher) as u32;
            if let Some(key) = table.find_mut(spread(hash), |key| key.id == owner) {
                key.text = at;
            }
        }
        let slots = &mut self.slots;
        slots[id as usize] = Slot { first: 0, last: 0, count: 0, text: 0, size: self.free };
        self.free = id;
        if self.recent.get() == id {
            self.recent.set(FREE);
        }
    }

    #[inline(always)]
    fn is_recent(&self, text: &[u8]) -> bool {
        self.recent.get() != FREE && is_same(self.text(self.recent.get()), text)
    }

    fn hash(&self, text: &[u8]) -> u32 {
        hash_of(text, &self.hasher) as u32
    }
}

/// What a record takes in the log, guessed from the size that the stream counts. What a stream has in a segment is
/// corrected when its last message there goes.
fn record_bytes(size: u32) -> u32 {
    size
}

/// 32 bits of hash, spread over the 64 of which the table uses both ends.
fn spread(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::subject::literal_prefix;

    fn kept(seq: u64) -> Kept {
        Kept { seq, size: seq as u32, record: seq as u32 }
    }

    #[test]
    fn a_pattern_begins_with_its_literal_tokens() {
        for (filter, prefix) in [("a.b.*", "a.b."), ("a.b.>", "a.b."), (">", ""), ("*.a", ""), ("a*.*.b", "a*.")] {
            assert_eq!(literal_prefix(filter.as_bytes()), prefix.as_bytes(), "{filter}");
        }
    }

    #[test]
    fn the_last_of_a_subject_is_vague_only_where_the_one_before_is_not_known() {
        let mut subjects = Subjects::new();
        for seq in 1..=3 {
            subjects.push(b"known", kept(seq), true);
        }
        for seq in 4..=6 {
            subjects.push(b"other", kept(seq), false);
        }
        let (known, other) = (subjects.find(b"known").unwrap(), subjects.find(b"other").unwrap());
        assert!(subjects.view(known).is_listed() && !subjects.view(other).is_listed());
        subjects.removed(known, 3);
        subjects.removed(other, 6);
        assert_eq!(subjects.view(known).last().map(|last| last.seq), Some(2));
        assert_eq!(subjects.view(other).last(), None);
        assert_eq!(subjects.first_vague(), Some(other));
        subjects.set_last(other, 5, 5);
        assert_eq!(subjects.first_vague(), None);
        assert!(
            !subjects.removed(known, 1) && subjects.removed(known, 2),
            "the subject has gone with its last message"
        );
        assert_eq!((subjects.find(b"known"), subjects.len()), (None, 1));
    }
}
