//! The changes that are decided and not applied yet, in order.
//!
//! Changes are numbered from the beginning of the draft. Each takes about 100 bytes and its subject. The log bounds
//! them: publishers wait when too much is not flushed.

use std::collections::VecDeque;

use crate::base::clock::Tick;
use crate::base::subject::is_same;
use crate::storage::log::{Durable, Pending};
use crate::storage::stream::change::{self, Change, Stored};
use crate::storage::stream::{PREFETCHED_IDS, Stream};

/// An idle queue keeps the memory of so many changes, and of so many bytes of subjects.
const KEPT_CHANGES: usize = 4;
const KEPT_TEXT: usize = 128;

/// How long a draft keeps the memory of a large commit for the next ones: to grow anew for each costs page faults.
const MEMORY_KEPT_NS: i64 = 100_000_000;

/// A subject in a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Text {
    /// Counted from the beginning of the draft.
    start: usize,
    len: usize,
}

/// A subject, wherever it is.
#[derive(Clone, Copy, Debug)]
pub(super) enum Subject<'a> {
    Given(&'a [u8]),
    Queued(Text),
}

/// Entries that are committed together.
#[derive(Clone, Copy, Debug)]
struct Commit {
    after: Pending,
    /// The number after that of their last change.
    end: u64,
    /// The stream's last number afterwards.
    last_seq: u64,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    changes: VecDeque<Change<Text>>,
    /// The number of the first of `changes`.
    applied: u64,
    /// The numbers of the changes that store a message.
    stores: VecDeque<u64>,
    commits: VecDeque<Commit>,
    texts: Vec<u8>,
    /// Bytes that have gone from the front of `texts`.
    texts_gone: usize,
    /// Publishes often come in rows, and an account follows its successor on the same subject.
    last_text: Text,
    /// The stream's last number before the entry that is being decided.
    entry_at: u64,
    /// When the memory that it has grown by is given back.
    shrinks_at: Option<Tick>,
}

/// The changes of one entry.
#[derive(Clone, Copy, Debug)]
pub struct Changes<'a> {
    pub(super) queue: &'a Queue,
}

impl Changes<'_> {
    /// How many there are, those that store the messages included. Never zero.
    #[inline]
    #[must_use]
    pub fn count(&self) -> usize {
        (self.queue.end() - self.queue.open()) as usize
    }

    /// Appends the record of all but the messages; nothing if there is nothing else.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        change::encode(self.queue.entry_at, self.queue.since(self.queue.open()), out);
    }
}

impl Queue {
    pub(super) fn behind(last_seq: u64) -> Self {
        Self { entry_at: last_seq, ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.changes.len()
    }

    /// The number of the first change that is not applied.
    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    /// The number of the next change.
    pub(super) fn end(&self) -> u64 {
        self.applied + self.changes.len() as u64
    }

    /// The number of the first change of the entry that is being decided.
    pub(super) fn open(&self) -> u64 {
        self.commits.back().map_or(self.applied, |commit| commit.end)
    }

    #[inline]
    pub(super) fn push(&mut self, change: &Change<Subject<'_>>) {
        let open = self.open() < self.end();
        match (self.changes.back_mut(), change) {
            (Some(Change::Remove { last, cause, .. }), Change::Remove { first, last: next, cause: same })
                if open && *last + 1 == *first && cause == same && !cause.is_damage() =>
            {
                return *last = *next;
            }
            (_, Change::Store(_)) => unreachable!("messages are pushed as such"),
            _ => {}
        }
        let change = change.map(|subject| self.keep(*subject));
        self.changes.push_back(change);
    }

    #[inline(always)]
    pub(super) fn push_message(&mut self, message: Stored<&[u8]>) {
        self.stores.push_back(self.end());
        let subject = self.keep(Subject::Given(message.subject));
        self.changes.push_back(Change::Store(message.with_subject(subject)));
    }

    #[inline(always)]
    fn keep(&mut self, subject: Subject<'_>) -> Text {
        if !is_same(self.subject(subject), self.text(self.last_text)) {
            let start = self.texts_gone + self.texts.len();
            match subject {
                Subject::Given(bytes) => self.texts.extend_from_slice(bytes),
                Subject::Queued(text) => self.texts.extend_from_within(self.place(text)),
            }
            self.last_text = Text { start, len: self.texts_gone + self.texts.len() - start };
        }
        self.last_text
    }

    fn place(&self, text: Text) -> std::ops::Range<usize> {
        let start = text.start - self.texts_gone;
        start..start + text.len
    }

    fn text(&self, text: Text) -> &[u8] {
        &self.texts[self.place(text)]
    }

    pub(super) fn subject<'a>(&'a self, subject: Subject<'a>) -> &'a [u8] {
        match subject {
            Subject::Given(bytes) => bytes,
            Subject::Queued(text) => self.text(text),
        }
    }

    /// The changes from that number on.
    #[inline]
    pub(super) fn since(&self, number: u64) -> impl Iterator<Item = Change<&[u8]>> {
        let changes = self.changes.range((number - self.applied) as usize..);
        changes.map(|change| change.map(|text| self.text(*text)))
    }

    /// The message with that number, if it is stored by a change here.
    pub(super) fn message(&self, seq: u64) -> Option<&Stored<Text>> {
        let stored = |number: &u64| match &self.changes[(number - self.applied) as usize] {
            Change::Store(stored) => stored,
            _ => unreachable!("change {number} stores no message"),
        };
        let place = self.stores.partition_point(|number| stored(number).seq < seq);
        self.stores.get(place).map(stored).filter(|stored| stored.seq == seq)
    }

    /// The newest messages have got records of these sizes.
    #[inline]
    pub(super) fn set_record_bytes(&mut self, bytes: &[u32]) {
        for (number, bytes) in self.stores.iter().rev().zip(bytes.iter().rev()) {
            if let Change::Store(stored) = &mut self.changes[(number - self.applied) as usize] {
                stored.record = *bytes;
            }
        }
    }

    /// Ends the entry that is being decided. It is committed with `after`.
    #[inline]
    pub(super) fn close(&mut self, after: Pending, last_seq: u64) {
        self.entry_at = last_seq;
        let commit = Commit { after, end: self.end(), last_seq };
        match self.commits.back_mut() {
            Some(newest) if newest.after == after => *newest = commit,
            newest => {
                assert!(newest.is_none_or(|newest| newest.after < after), "entries are committed in order");
                self.commits.push_back(commit);
            }
        }
    }

    /// What the entry of that number waits for.
    pub(super) fn pending_of(&self, seq: u64) -> Pending {
        let at = self.commits.partition_point(|commit| commit.last_seq < seq);
        self.commits.get(at).map_or(Pending::NONE, |commit| commit.after)
    }

    /// What the entries wait for that are committed later than `before`, ascending.
    pub(super) fn pending_after(&self, before: Pending) -> impl Iterator<Item = Pending> {
        self.commits.range(self.commits.partition_point(|commit| commit.after <= before)..).map(|commit| commit.after)
    }

    /// When [`Queue::shrink`] is due. A commit that empties the queue is followed by a settle.
    pub(super) fn shrinks_at(&self) -> Option<Tick> {
        self.shrinks_at.filter(|_| self.changes.is_empty())
    }

    /// Gives back memory when that is due: the stream may rest from now on, with many others. Returns whether it has.
    pub(super) fn shrink(&mut self, now: Tick) -> bool {
        let has_grown = self.changes.capacity() > KEPT_CHANGES || self.texts.capacity() > KEPT_TEXT;
        if !self.changes.is_empty() || !has_grown || now < *self.shrinks_at.get_or_insert(now + MEMORY_KEPT_NS) {
            return false;
        }
        self.shrinks_at = None;
        self.changes.shrink_to(KEPT_CHANGES);
        self.stores.shrink_to(KEPT_CHANGES);
        self.commits.shrink_to(KEPT_CHANGES);
        self.texts.shrink_to(KEPT_TEXT);
        true
    }

    /// Takes out the changes of the entries that wait for nothing, or for what `proof` covers.
    #[inline]
    pub(super) fn commit(
        &mut self,
        stream: &mut Stream,
        proof: Option<&Durable>,
        mut apply: impl FnMut(&mut Stream, Change<&[u8]>),
    ) {
        let is_committed =
            |commit: &Commit| commit.after.is_none() || proof.is_some_and(|proof| proof.covers(commit.after));
        let count = self.commits.partition_point(is_committed);
        let Some(Commit { end, .. }) = self.commits.drain(..count).next_back() else { return };
        let (count, mut needed_from) = ((end - self.applied) as usize, self.texts_gone);
        for start in (0..count).step_by(PREFETCHED_IDS) {
            let changes = self.changes.range(start..count.min(start + PREFETCHED_IDS));
            stream.prefetch_ids(
                changes.clone().filter_map(|it| if let Change::Store(stored) = it { stored.id } else { None }),
            );
            for change in changes {
                let change = change.map(|text| {
                    needed_from = text.start;
                    self.text(*text)
                });
                apply(stream, change);
            }
        }
        self.changes.drain(..count);
        self.stores.drain(..self.stores.partition_point(|number| *number < end));
        self.applied = end;
        if self.changes.is_empty() {
            self.texts.clear();
            (self.texts_gone, self.last_text) = (0, Text::default());
        } else if needed_from - self.texts_gone > self.texts.len() / 2 {
            self.texts.drain(..needed_from - self.texts_gone);
            self.texts_gone = needed_from;
        }
    }
}
