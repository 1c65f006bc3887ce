//! What the Raft log of a stream adds to its blocks: further messages, and removals.

use std::collections::VecDeque;

use roaring::RoaringTreemap;

use crate::base::clock::Time;
use crate::base::subject::{PatternMap, has_wildcard, is_valid_subscription, matches};

/// See the module. That of a stream without a group is empty.
#[derive(Debug, Default)]
pub(super) struct Tail {
    pub(super) messages: Vec<Message>,
    /// The last number with them, and its time.
    pub(super) last: (u64, Time),
    pub(super) deleted: RoaringTreemap,
    /// Below which numbers the messages of subjects are purged, and all messages.
    purged: PatternMap<u64>,
    purged_below: u64,
    /// The same by roll-ups, which count only if their messages do.
    rollups: Vec<(Vec<u8>, u64)>,
    /// Purges that spare the newest messages, until those are known.
    sparing: Vec<Sparing>,
}

#[derive(Debug)]
pub(super) struct Message {
    pub(super) seq: u64,
    pub(super) time: Time,
    pub(super) subject: Vec<u8>,
    pub(super) headers: Vec<u8>,
    pub(super) payload: Vec<u8>,
}

#[derive(Debug)]
struct Sparing {
    filter: String,
    below: u64,
    keep: u64,
    newest: VecDeque<u64>,
}

impl Tail {
    /// For blocks that end with `last`.
    pub(super) fn behind(last: (u64, Time)) -> Self {
        Self { last, ..Self::default() }
    }

    /// Takes back the messages so far: the blocks have them.
    pub(super) fn end_with(&mut self, last: (u64, Time)) {
        (self.messages, self.rollups, self.last) = (Vec::new(), Vec::new(), last);
    }

    pub(super) fn push(&mut self, message: Message) {
        self.last = (message.seq, message.time);
        self.messages.push(message);
    }

    /// The message `seq` removes the earlier ones of these subjects, or all if one is empty.
    pub(super) fn roll_up(&mut self, seq: u64, subjects: Vec<&[u8]>) {
        self.rollups.extend(subjects.into_iter().map(|subject| (subject.to_vec(), seq)));
    }

    /// An empty filter is for all subjects.
    pub(super) fn purge(&mut self, filter: &str, below: u64, keep: u64) {
        let filter = if filter.is_empty() { ">" } else { filter };
        if keep > 0 {
            self.sparing.push(Sparing { filter: filter.to_owned(), below, keep, newest: VecDeque::new() });
        } else {
            self.purge_all(filter.as_bytes(), below);
        }
    }

    fn purge_all(&mut self, filter: &[u8], below: u64) {
        if filter == b">" {
            self.purged_below = self.purged_below.max(below);
        } else if is_valid_subscription(filter) {
            self.purged.push(filter, below);
        }
    }

    /// Works out the removals that depend on messages. `stored` tells those of the blocks, in their order.
    pub(super) fn complete(&mut self, stored: impl FnOnce(&mut dyn FnMut(u64, &[u8]))) {
        for (subject, below) in std::mem::take(&mut self.rollups) {
            // A wildcard in the subject of a message stands for itself.
            if !has_wildcard(&subject) {
                self.purge_all(if subject.is_empty() { b">" } else { &subject }, below);
            }
        }
        let mut sparing = std::mem::take(&mut self.sparing);
        if sparing.is_empty() {
            return;
        }
        let mut note = |seq: u64, subject: &[u8]| {
            let concerns = |purge: &&mut Sparing| seq < purge.below && matches(purge.filter.as_bytes(), subject);
            for purge in sparing.iter_mut().filter(concerns).filter(|_| !self.removes(seq, subject)) {
                purge.newest.push_back(seq);
                if purge.newest.len() as u64 > purge.keep {
                    purge.newest.pop_front();
                }
            }
        };
        stored(&mut note);
        self.messages.iter().for_each(|message| note(message.seq, &message.subject));
        for Sparing { filter, newest, .. } in sparing {
            self.purge_all(filter.as_bytes(), newest.front().copied().unwrap_or(0));
        }
    }

    pub(super) fn removes(&self, seq: u64, subject: &[u8]) -> bool {
        seq < self.purged_below
            || self.deleted.contains(seq)
            || self.purged.matching(subject).iter().any(|below| seq < **below)
    }
}
