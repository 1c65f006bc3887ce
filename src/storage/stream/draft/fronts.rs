//! The oldest messages of each subject, under a limit per subject that is too high for the stream to list them.
//!
//! When the first subject is full, the draft reads the stream once from its beginning, for all subjects together. Having reached
//! the end it follows the publishes, so that each removes what it replaces in its own entry, whatever the limit. Publishes wait
//! only for the beginning of a large stream. The rest is read beside them once a subject has needed it, if memory is plentiful, and
//! else as old messages go. A publish to a subject that begins after what is known waits for a search of that subject alone. Its new
//! messages are noted from then on, so that a busy subject needs no search once its older ones have gone.
//!
//! None of this is in checkpoints or on followers, and a stream whose subjects stay below the limit pays nothing.

use super::limits::{LAG_NS, PUBLISH_SLICE};
use super::removing::Details;
use super::*;
use crate::storage::stream::change::Cause;
use crate::storage::stream::learning::Reading;

/// The memory that one stream may always have. Its subjects never take more, since their table grows in one turn.
const MEMORY_MAX: usize = if cfg!(test) { 4 << 10 } else { 32 << 20 };
/// What a subject takes beside its text and its messages.
const SUBJECT_BYTES: usize = 128;
/// No publish waits for a read while the known messages have so many bytes.
const READ_BYTES_MAX: u64 = 256 << 20;
/// Removed messages that may stay listed beside as many as live.
const STALE_MAX: u64 = if cfg!(test) { 4 } else { 1024 };
/// More listed messages are too many to look at in one turn. Those that live are read again when they are needed.
const SIFTED_MAX: u64 = 32 * STALE_MAX;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Fronts {
    /// Ascending, and none is empty. Messages that have gone for another reason are passed over when they are met.
    lists: HashMap<Box<[u8]>, VecDeque<Kept>, RandomState>,
    /// They have all living messages up to this number.
    upto: u64,
    /// The last number that a search has added.
    searched_upto: u64,
    search: Option<FrontSearch>,
    tails: HashMap<Box<[u8]>, Tail, RandomState>,
    /// What those may come to take. Beyond [`MEMORY_MAX`] all are dropped.
    tail_bytes: usize,
    /// Another read goes before the next search, or publishes could keep all others waiting.
    pub(super) has_searched: bool,
    /// A search was in vain: lost messages still count on their subjects.
    has_losses: bool,
    /// Since when publishes wait for the subjects of removed messages.
    owed_since: Option<Tick>,
    messages: u64,
    message_bytes: u64,
    subject_bytes: usize,
    /// A full subject has had no known message.
    has_missed: bool,
    memory: MemorySupply,
}

/// For the oldest messages of a subject that a publish waits for.
#[derive(Debug)]
struct FrontSearch {
    subject: Box<[u8]>,
    /// How many living messages its list is to have.
    count: usize,
    /// The list has all before this number.
    from: u64,
}

/// The messages that a subject has got since it was first searched.
#[derive(Debug)]
struct Tail {
    /// The number from which it has them. `None` once the subject's list has reached that, and takes them itself.
    from: Option<u64>,
    messages: Vec<Kept>,
    /// With more than these, the subject is not full any more.
    most: usize,
}

/// How much memory the server has left for indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum MemorySupply {
    #[default]
    Plentiful,
    Low,
    Exhausted,
}

impl Fronts {
    fn memory_bytes(&self) -> usize {
        // A list grows by doubling.
        self.subject_bytes + self.messages as usize * size_of::<Kept>() * 3 / 2
    }

    fn is_short(&self) -> bool {
        self.memory_bytes() < MEMORY_MAX && self.message_bytes < READ_BYTES_MAX
    }

    fn has_room(&self) -> bool {
        self.memory_bytes() < MEMORY_MAX || self.memory == MemorySupply::Plentiful && self.subject_bytes < MEMORY_MAX
    }

    fn has_room_to_read(&self) -> bool {
        self.is_short() || self.has_missed && self.has_room()
    }

    /// Nothing is owed any more. A wait that has timed out must not count against the next removal.
    pub(super) fn forget_timeout(&mut self, now: Tick) {
        self.owed_since.take_if(|since| now >= *since + LAG_NS);
    }

    /// A message is stored, and the stream's last number was `before`.
    pub(super) fn follow(&mut self, before: u64, subject: &[u8], message: Kept) {
        if self.upto == before && self.has_room() {
            self.push(subject, message);
            self.upto = message.seq;
        }
        let Some(tail) = self.tails.get_mut(subject) else { return };
        if tail.messages.len().max(self.lists.get(subject).map_or(0, VecDeque::len)) > tail.most {
            self.tails.remove(subject);
        } else if tail.from.is_some() {
            tail.messages.push(message);
        } else {
            self.push_ahead(subject, message);
        }
    }

    fn begin_tail(&mut self, subject: &[u8], count: usize, from: u64) {
        let bytes = SUBJECT_BYTES + subject.len() + count * size_of::<Kept>() * 3 / 2;
        if bytes > MEMORY_MAX || self.tails.contains_key(subject) {
            return;
        }
        if self.tail_bytes + bytes > MEMORY_MAX {
            (self.tails, self.tail_bytes) = Default::default();
        }
        self.tail_bytes += bytes;
        self.tails.insert(subject.into(), Tail { from: Some(from), messages: Vec::new(), most: 2 * count });
    }

    /// Appends the tail of a subject to its list, if it has all messages from `next` on. Returns whether it does.
    fn join_tail(&mut self, subject: &[u8], next: u64) -> bool {
        let Some(tail) = self.tails.get_mut(subject) else { return false };
        let joins = tail.from.take_if(|from| *from <= next).is_some();
        if joins {
            std::mem::take(&mut tail.messages).into_iter().for_each(|message| self.push_ahead(subject, message));
        }
        joins
    }

    fn push_ahead(&mut self, subject: &[u8], message: Kept) {
        self.push(subject, message);
        self.searched_upto = self.searched_upto.max(message.seq);
    }

    fn push(&mut self, subject: &[u8], message: Kept) {
        match self.lists.get_mut(subject) {
            Some(list) if list.back().is_some_and(|last| last.seq >= message.seq) => return,
            Some(list) => list.push_back(message),
            None => {
                self.subject_bytes += SUBJECT_BYTES + subject.len();
                self.lists.insert(subject.into(), [message].into());
            }
        }
        self.messages += 1;
        self.message_bytes += u64::from(message.size);
    }

    fn pop(&mut self, subject: &[u8]) {
        let list = self.lists.get_mut(subject).expect("its oldest message was just looked at");
        self.messages -= 1;
        self.message_bytes -= u64::from(list.pop_front().expect("no list is empty").size);
        if list.is_empty() {
            self.subject_bytes -= SUBJECT_BYTES + subject.len();
            self.lists.remove(subject);
        } else if list.len() < list.capacity() / 4 {
            list.shrink_to(2 * list.len());
        }
    }
}

impl Draft {
    /// What it has in memory for the limit per subject, about.
    pub(crate) fn index_bytes(&self) -> usize {
        self.fronts.as_deref().map_or(0, |fronts| fronts.memory_bytes() + fronts.tail_bytes)
    }

    /// Lists that have grown on spare memory are dropped when that is needed.
    pub(crate) fn set_memory_supply(&mut self, memory: MemorySupply) {
        self.fronts.take_if(|fronts| memory == MemorySupply::Exhausted && fronts.memory_bytes() > 2 * MEMORY_MAX);
        self.fronts.iter_mut().for_each(|fronts| fronts.memory = memory);
    }

    /// Whether publishes may be waiting for the next read.
    pub(super) fn has_short_fronts(&self) -> bool {
        self.fronts.as_deref().is_some_and(Fronts::is_short)
    }
}

impl Decider<'_> {
    /// Whether a message for a full subject has to wait for a read that tells what it replaces. So many `earlier` ones of its
    /// batch have the same subject.
    pub(super) fn awaits_front(&mut self, now: Tick, subject: &[u8], earlier: u64) -> bool {
        let is_waiting = self.draft.fronts.as_ref().is_some_and(|fronts| fronts.owed_since.is_some());
        let awaits_head = is_waiting && self.draft.first <= self.draft.last && self.details(self.draft.first).is_none();
        let Draft { fronts, owed, crowding, .. } = self.draft;
        let fronts = fronts.get_or_insert_default();
        if crowding.subjects.contains_key(subject) {
            return false;
        }
        // The subject may not be full after all. The end of a large purge is not in sight.
        // With the oldest messages known too, `max_msgs` leaves the next publishes nothing to wait for.
        if !owed.is_empty() || awaits_head {
            return now < *fronts.owed_since.get_or_insert(now) + LAG_NS;
        }
        fronts.owed_since = None;
        // Nor is that of the searches after a lower limit, which go first.
        let may_come =
            self.advance_fronts().is_some() && self.draft.crowding.subjects.is_empty() && self.draft.has_short_fronts();
        if self.knows_front(subject, earlier as usize + 1) {
            return false;
        }
        let stored = self.count_on(subject) as usize;
        let count = stored.min(earlier as usize + 1);
        if may_come || self.knows_front(subject, count) {
            return may_come;
        }
        let fronts = self.draft.fronts.get_or_insert_default();
        fronts.has_missed = true;
        if !fronts.has_losses {
            fronts.begin_tail(subject, stored, self.draft.last + 1);
            fronts.search.get_or_insert_with(|| FrontSearch { subject: subject.into(), count, from: 0 });
        }
        !fronts.has_losses
    }

    fn knows_front(&self, subject: &[u8], count: usize) -> bool {
        self.front_of(subject).filter(|kept| self.is_live(kept.seq)).take(count).count() == count
    }

    /// The subject that a publish waits for, and the numbers that are still to be searched. Ends a search that is complete.
    pub(super) fn front_search(&mut self) -> Option<(Box<[u8]>, RangeInclusive<u64>)> {
        let fronts = self.draft.fronts.as_mut()?;
        let search = fronts.search.take()?;
        let listed = fronts.lists.get(&search.subject).and_then(|list| list.back()).map_or(0, |last| last.seq);
        let from = search.from.max(listed.max(fronts.upto) + 1);
        let count = search.count.min(self.count_on(&search.subject) as usize);
        if self.knows_front(&search.subject, count) {
            return None;
        }
        let (subject, seqs) = (search.subject.clone(), self.seqs_of(&search.subject, from));
        let fronts = self.draft.fronts.as_mut()?;
        if fronts.join_tail(&subject, *seqs.start()) {
            return None;
        }
        if seqs.is_empty() {
            fronts.has_losses |= self.draft.owed.is_empty();
            return None;
        }
        fronts.search = Some(search);
        Some((subject, seqs))
    }

    /// Takes a block that was read for the [search](Self::front_search).
    pub(super) fn extend_front(&mut self, reading: &Reading) {
        let Some(mut fronts) = self.draft.fronts.take() else { return };
        if let Some(mut search) = fronts.search.take() {
            let id = self.stream.subjects.find(&search.subject);
            let most = if fronts.has_room() { usize::MAX } else { PUBLISH_SLICE };
            let mut found = reading.found.iter().filter(|known| Some(known.subject) == id && self.is_live(known.seq));
            for &Known { seq, size, record, .. } in found.by_ref().take(most) {
                fronts.push_ahead(&search.subject, Kept { seq, size, record });
            }
            search.from = found.next().map_or(reading.block.upto + 1, |known| known.seq);
            fronts.search = Some(search);
        }
        self.draft.fronts = Some(fronts);
    }

    fn front_of(&self, subject: &[u8]) -> impl Iterator<Item = Kept> {
        self.draft.fronts.as_ref().and_then(|fronts| fronts.lists.get(subject)).into_iter().flatten().copied()
    }

    /// Takes what no read is needed for. Returns the number from which to read, if there is room for more.
    pub(super) fn advance_fronts(&mut self) -> Option<u64> {
        let is_behind = |fronts: &&Fronts| fronts.upto < self.draft.last && fronts.has_room_to_read();
        let mut seq = self.next_live(self.draft.fronts.as_deref().filter(is_behind)?.upto + 1);
        if seq <= self.stream.last {
            return Some(seq);
        }
        while seq <= self.draft.last {
            let Draft { fronts, queue, .. } = self.draft;
            let message = queue.message(seq).expect("a message that is not committed is queued");
            let subject = queue.subject(queue::Subject::Queued(message.subject));
            fronts.as_mut()?.push(subject, Kept { seq, size: message.size, record: message.size });
            seq = self.next_live(seq + 1);
        }
        self.draft.fronts.as_mut()?.upto = self.draft.last;
        None
    }

    /// Takes the messages of a block that follows those which are known.
    pub(super) fn extend_fronts(&mut self, reading: &Reading) {
        let Some(mut fronts) = self.draft.fronts.take() else { return };
        let next = self.next_live(fronts.upto + 1);
        if fronts.has_room_to_read() && (reading.block.from..=reading.block.upto).contains(&next) {
            for &Known { seq, subject, size, record, .. } in &reading.found {
                if seq >= next && self.is_live(seq) {
                    fronts.push(self.stream.subjects.text(subject), Kept { seq, size, record });
                }
            }
            fronts.upto = reading.block.upto;
        }
        self.draft.fronts = Some(fronts);
    }

    /// Removes the `excess` oldest messages of a subject that come before its `last`, as far as they are known and fit into a slice.
    /// Returns whether all are gone.
    pub(super) fn remove_front(&mut self, subject: &[u8], last: u64, mut excess: u64) -> bool {
        // Owed messages still count on their subjects, and may be those that are too many.
        if !self.draft.owed.is_empty() {
            return false;
        }
        let left = excess.saturating_sub(PUBLISH_SLICE as u64);
        while excess > left {
            let Some(oldest) = self.front_of(subject).next().filter(|oldest| oldest.seq < last) else {
                self.draft.fronts.iter_mut().for_each(|fronts| fronts.has_missed = true);
                return false;
            };
            self.draft.fronts.iter_mut().for_each(|fronts| fronts.pop(subject));
            if self.is_live(oldest.seq) {
                self.evict(oldest.seq, Some(Details::listed(subject, oldest)), Cause::Other);
                excess -= 1;
            }
        }
        left == 0
    }

    /// Forgets the listed messages that have gone for other reasons, when they are most.
    pub(super) fn forget_stale_fronts(&mut self) {
        let is_stale = self
            .draft
            .fronts
            .as_ref()
            .is_some_and(|it| it.messages > 2 * self.live_in(1..=it.upto.max(it.searched_upto)) + STALE_MAX);
        let Some(stale) = self.draft.fronts.take_if(|_| is_stale).filter(|it| it.messages <= SIFTED_MAX) else {
            return;
        };
        let mut fronts = Fronts::default();
        for (subject, list) in &stale.lists {
            list.iter().filter(|kept| self.is_live(kept.seq)).for_each(|kept| fronts.push(subject, *kept));
        }
        let Fronts { lists, messages, message_bytes, subject_bytes, .. } = fronts;
        self.draft.fronts = Some(Box::new(Fronts { lists, messages, message_bytes, subject_bytes, ..*stale }));
    }
}
