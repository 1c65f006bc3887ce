//! The messages before the last one, for the subjects where they are known one by one.

use std::collections::VecDeque;

use super::{Kept, SubjectId, spread};
use crate::base::subject::table::{Hashed, Table};
use crate::storage::log::format::varint::{encoded_bytes, put};

struct List {
    id: SubjectId,
    /// Ascending, and never empty.
    kept: VecDeque<Kept>,
}

impl Hashed for List {
    fn hash(&self) -> u64 {
        spread(self.id)
    }
}

pub(super) struct Older {
    lists: Table<List>,
    encoded_bytes: usize,
}

impl Older {
    pub(super) fn new() -> Self {
        Self { lists: Table::new(), encoded_bytes: 0 }
    }

    /// Bytes that [`Older::encode`] writes for all subjects together, beyond one for each.
    pub(super) fn encoded_bytes(&self) -> usize {
        self.encoded_bytes
    }

    #[inline]
    pub(super) fn get(&self, id: SubjectId) -> Option<&VecDeque<Kept>> {
        self.lists.find(spread(id), |list| list.id == id).map(|list| &list.kept)
    }

    /// Adds a message behind the others of its subject.
    pub(super) fn push(&mut self, id: SubjectId, message: Kept) {
        let new = || List { id, kept: VecDeque::new() };
        let kept = &mut self.lists.find_or_insert(spread(id), |list| list.id == id, new).kept;
        kept.push_back(message);
        self.encoded_bytes += bytes_added_by(kept, kept.len() - 1);
    }

    /// Enters the messages of a subject that has none here.
    pub(super) fn insert(&mut self, id: SubjectId, kept: VecDeque<Kept>) {
        if !kept.is_empty() {
            self.encoded_bytes += bytes_of(&kept);
            self.lists.find_or_insert(spread(id), |_| false, || List { id, kept });
        }
    }

    /// Takes out the message at the place that `choose` names. Returns it, and the oldest one that is left.
    #[inline]
    pub(super) fn take(
        &mut self,
        id: SubjectId,
        choose: impl FnOnce(&VecDeque<Kept>) -> Option<usize>,
    ) -> (Option<Kept>, Option<Kept>) {
        let Some(List { kept, .. }) = self.lists.find_mut(spread(id), |list| list.id == id) else {
            return (None, None);
        };
        let taken = choose(kept).and_then(|at| {
            self.encoded_bytes -= bytes_added_by(kept, at);
            kept.remove(at)
        });
        let oldest = kept.front().copied();
        if oldest.is_none() {
            self.lists.remove(spread(id), |list| list.id == id);
        }
        (taken, oldest)
    }

    pub(super) fn remove(&mut self, id: SubjectId) {
        if let Some(list) = self.lists.remove(spread(id), |list| list.id == id) {
            self.encoded_bytes -= bytes_of(&list.kept);
        }
    }

    /// The count, and for each message the distance to the one before and its sizes.
    pub(super) fn encode(kept: Option<&VecDeque<Kept>>, out: &mut Vec<u8>) {
        put(out, kept.map_or(0, VecDeque::len) as u64);
        let mut before = 0;
        for message in kept.into_iter().flatten() {
            put(out, message.seq - before);
            put(out, message.size.into());
            put(out, message.record.into());
            before = message.seq;
        }
    }
}

/// By how much the encoding of a list is longer than that of an empty one.
fn bytes_of(kept: &VecDeque<Kept>) -> usize {
    let before = std::iter::once(0).chain(kept.iter().map(|message| message.seq));
    let messages = kept.iter().zip(before).map(|(message, before)| message_bytes(message, before));
    encoded_bytes(kept.len() as u64) - 1 + messages.sum::<usize>()
}

/// By how much the encoding of a list is longer than it would be without the message at `at`.
fn bytes_added_by(kept: &VecDeque<Kept>, at: usize) -> usize {
    let before = at.checked_sub(1).map_or(0, |before| kept[before].seq);
    let count = kept.len() as u64;
    let own = message_bytes(&kept[at], before) + encoded_bytes(count) - encoded_bytes(count - 1);
    match kept.get(at + 1) {
        Some(next) => own + encoded_bytes(next.seq - kept[at].seq) - encoded_bytes(next.seq - before),
        None => own,
    }
}

fn message_bytes(message: &Kept, before: u64) -> usize {
    encoded_bytes(message.seq - before) + encoded_bytes(message.size.into()) + encoded_bytes(message.record.into())
}
