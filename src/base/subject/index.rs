//! The subscription index: which targets a published subject reaches.
//!
//! It holds the subscriptions of one account on one shard. A subscription is a pattern, an optional queue group and a
//! target; the index is a set of these. The same target under two patterns is two subscriptions, and both match.
//!
//! Patterns without wildcards, inboxes above all, are entries of a flat hash table: SUB, UNSUB and the match of such a
//! subject are one look-up each, whatever the number of tokens. Patterns with wildcards form a trie (`trie.rs`), which
//! is walked only if there are any.
//!
//! Invariants: a pattern is in the table or the trie only while it has a subscription; a queue name is interned only
//! while some pattern has that group; an empty index owns no memory.
//!
//! Cost per subscription in a large set, with targets of 8 bytes, the allocator's overhead included (checked in
//! `tests/allocations.rs`); the spread is the fill of the tables:
//!
//! | subscription | bytes |
//! |---|---|
//! | literal subject of 35 bytes | 95 to 140 |
//! | the same in a queue group | 145 more; 235 more if no other subject has a group of that name |
//! | `tenants.<name>.*` | 180 to 200 |
//! | further subscriber of a subject | 8 to 60, once per subject 110 |

use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

use foldhash::fast::RandomState;

use super::matched::Matches;
use super::table::{Hashed, Table, hash_of};
use super::targets::{Left, Subs};
use super::trie::Trie;
use super::{has_wildcard, is_valid_subscription};

/// The subscriptions of one account on one shard, by subject.
///
/// Patterns must be valid (see [`is_valid_subscription`]): the caller has refused others to its client.
pub struct Index<T> {
    /// The subscribed subjects without wildcards.
    literals: Table<Keyed<Box<[u8]>, Subs<T>>>,
    /// The [`length_bit`] of each of those since the table was last empty, which spares most other subjects their hash.
    literal_lengths: u64,
    wildcards: Trie<T>,
    names: Table<Name>,
    len: usize,
    hasher: RandomState,
}

/// A queue name, shared by the groups of all patterns, and how many those are.
type Name = Keyed<Arc<[u8]>, u32>;

/// An entry of a table whose keys are bytes.
struct Keyed<K, V> {
    hash: u64,
    key: K,
    value: V,
}

impl<T: Copy + Eq + Hash> Index<T> {
    /// An empty index.
    pub fn new() -> Self {
        Self {
            literals: Table::new(),
            literal_lengths: 0,
            wildcards: Trie::new(),
            names: Table::new(),
            len: 0,
            hasher: RandomState::default(),
        }
    }

    /// Adds a subscription, if it is not there yet.
    pub fn insert(&mut self, pattern: &[u8], queue: Option<&[u8]>, target: T) {
        debug_assert!(is_valid_subscription(pattern), "validated where it was parsed");
        let Self { literals, literal_lengths, wildcards, names, hasher, .. } = self;
        let subs = if has_wildcard(pattern) {
            let place = wildcards.find_or_insert(pattern, hasher);
            wildcards.subs_mut(place)
        } else {
            *literal_lengths |= length_bit(pattern);
            let hash = hash_of(pattern, hasher);
            let new = || Keyed { hash, key: pattern.into(), value: Subs::None };
            &mut literals.find_or_insert(hash, |literal| literal.is(hash, pattern), new).value
        };
        let is_new = match queue {
            None => subs.insert_plain(target),
            Some(name) => subs.insert_queue(name, target, || intern(names, name, hasher)),
        };
        self.len += usize::from(is_new);
    }

    /// Removes a subscription. True if it was there.
    pub fn remove(&mut self, pattern: &[u8], queue: Option<&[u8]>, target: T) -> bool {
        let left = if has_wildcard(pattern) {
            self.remove_wildcard(pattern, queue, target)
        } else {
            self.remove_literal(pattern, queue, target)
        };
        if let Some(name) = queue
            && left == Left::LastOfGroup
        {
            self.release_name(name);
        }
        let was_there = left != Left::Nothing;
        self.len -= usize::from(was_there);
        debug_assert!(self.len > 0 || self.literals.is_empty() && self.wildcards.is_empty() && self.names.is_empty());
        was_there
    }

    /// Appends all matches of a published subject to `out`: plain targets, and by queue name the members. Groups of
    /// the same name on several matching patterns are one group, also across calls.
    pub fn matches(&self, subject: &[u8], out: &mut Matches<T>) {
        out.deciding_tokens = self.walk(subject, |subs| subs.collect(out)).max(out.deciding_tokens);
    }

    /// Calls `visit` for the target of each match of a published subject, in no particular order.
    /// Returns [`Matches::deciding_tokens`].
    pub(crate) fn visit(&self, subject: &[u8], mut visit: impl FnMut(T)) -> usize {
        self.walk(subject, |subs| subs.for_each(|_, target| visit(target)))
    }

    /// As [`Index::matches`], without the subscriptions that have wildcards.
    pub(crate) fn literal_matches(&self, subject: &[u8], out: &mut Matches<T>) {
        if let Some(subs) = self.literal(subject) {
            subs.collect(out);
        }
    }

    /// Whether there are any of those.
    #[inline(always)]
    pub(crate) fn has_literal(&self, subject: &[u8]) -> bool {
        self.literal(subject).is_some()
    }

    /// The number of subscriptions.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no subscriptions.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Calls `f` with pattern, queue name and target of every subscription, in no particular order.
    pub(crate) fn for_each(&self, mut f: impl FnMut(&[u8], Option<&[u8]>, T)) {
        for literal in self.literals.iter() {
            literal.value.for_each(|queue, target| f(&literal.key, queue, target));
        }
        self.wildcards.for_each(f);
    }

    /// A subject with empty tokens equals no valid pattern, so it is not found. Nor is a published `*` or `>`: patterns with
    /// such tokens are not in the table.
    #[inline(always)]
    fn literal(&self, subject: &[u8]) -> Option<&Subs<T>> {
        if self.literal_lengths & length_bit(subject) == 0 {
            return None;
        }
        let hash = hash_of(subject, &self.hasher);
        Some(&self.literals.find(hash, |literal| literal.is(hash, subject))?.value)
    }

    fn walk(&self, subject: &[u8], mut visit: impl FnMut(&Subs<T>)) -> usize {
        let literal = self.literal(subject).inspect(|subs| visit(subs));
        let deciding_tokens = self.wildcards.walk(subject, &self.hasher, visit);
        if literal.is_some() { usize::MAX } else { deciding_tokens }
    }

    fn remove_literal(&mut self, pattern: &[u8], queue: Option<&[u8]>, target: T) -> Left {
        let hash = hash_of(pattern, &self.hasher);
        let Some(literal) = self.literals.find_mut(hash, |literal| literal.is(hash, pattern)) else {
            return Left::Nothing;
        };
        let left = literal.value.remove(queue, target);
        if literal.value.is_empty() {
            self.literals.remove(hash, |literal| literal.is(hash, pattern));
            if self.literals.is_empty() {
                self.literal_lengths = 0;
            }
        }
        left
    }

    fn remove_wildcard(&mut self, pattern: &[u8], queue: Option<&[u8]>, target: T) -> Left {
        let Some(place) = self.wildcards.find(pattern, &self.hasher) else {
            return Left::Nothing;
        };
        let subs = self.wildcards.subs_mut(place);
        let left = subs.remove(queue, target);
        if subs.is_empty() {
            self.wildcards.prune(place, &self.hasher);
        }
        left
    }

    /// Forgets a queue name whose last group has ended.
    fn release_name(&mut self, name: &[u8]) {
        let hash = hash_of(name, &self.hasher);
        let interned = self.names.find_mut(hash, |there| there.is(hash, name));
        let interned = interned.expect("the name of every group is interned");
        interned.value -= 1;
        if interned.value == 0 {
            self.names.remove(hash, |there| there.is(hash, name));
        }
    }
}

impl<T: Copy + Eq + Hash> Default for Index<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> fmt::Debug for Index<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Index").field("len", &self.len).finish_non_exhaustive()
    }
}

#[inline(always)]
fn length_bit(subject: &[u8]) -> u64 {
    1 << (subject.len() % 64)
}

/// The shared copy of a queue name, for one more group.
fn intern(names: &mut Table<Name>, name: &[u8], hasher: &RandomState) -> Arc<[u8]> {
    let hash = hash_of(name, hasher);
    let interned =
        names.find_or_insert(hash, |there| there.is(hash, name), || Name { hash, key: name.into(), value: 0 });
    interned.value += 1;
    Arc::clone(&interned.key)
}

impl<K: AsRef<[u8]>, V> Keyed<K, V> {
    fn is(&self, hash: u64, key: &[u8]) -> bool {
        self.hash == hash && self.key.as_ref() == key
    }
}

impl<K, V> Hashed for Keyed<K, V> {
    fn hash(&self) -> u64 {
        self.hash
    }
}
