//! Places of connections and subscriptions in a shard. Each has a type of its own, so that none is taken for the other.

use std::marker::PhantomData;
use std::ops::{Index, IndexMut};

use slab::Slab;

/// Place of a connection in its shard. It is used again when the connection has gone: who remembers it for longer than
/// a turn remembers the connection's id too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnSlot(pub u32);

impl ConnSlot {
    /// Stands for a service, which has no connection. No connection gets it.
    pub(crate) const SERVICE: Self = Self(u32::MAX);
    /// The same for the thread of the system account.
    pub(crate) const SYSTEM: Self = Self(u32::MAX - 1);
    /// A service as the sender of a [publication](super::service::Purpose::Publication).
    pub(crate) const SERVICE_PUBLICATION: Self = Self(u32::MAX - 2);
    /// A service as the sender of a [request](super::service::Purpose::Request).
    pub(crate) const SERVICE_REQUEST: Self = Self(u32::MAX - 3);
    /// This and the two below it: another server as the [sender](super::service::Purpose::routed_slot).
    pub(crate) const ROUTED: Self = Self(u32::MAX - 4);
    /// A client whose message the former leader of a stream has forwarded.
    pub(crate) const FORWARDED: Self = Self(u32::MAX - 7);
    /// Marks the connections of [replication links](super::peers), which are numbered apart from the others.
    const LINK: u32 = 1 << 31;

    pub(crate) fn of_link(number: u32) -> Self {
        Self(Self::LINK | number)
    }

    #[inline]
    pub(crate) fn is_of_link(self) -> bool {
        self.0 & Self::LINK != 0
    }

    /// Its number among the slots of its kind.
    #[inline]
    pub(crate) fn number(self) -> usize {
        (self.0 & !Self::LINK) as usize
    }
}

/// Place of a subscription in its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct SubSlot(pub(crate) u32);

/// A type of keys of [`Slots`].
pub(crate) trait SlotKey: Copy {
    fn at(index: usize) -> Self;
    fn index(self) -> usize;
}

impl SlotKey for ConnSlot {
    #[inline(always)]
    fn at(index: usize) -> Self {
        Self(index as u32)
    }

    #[inline(always)]
    fn index(self) -> usize {
        self.0 as usize
    }
}

impl SlotKey for SubSlot {
    #[inline(always)]
    fn at(index: usize) -> Self {
        Self(index as u32)
    }

    #[inline(always)]
    fn index(self) -> usize {
        self.0 as usize
    }
}

/// A slab whose keys are of type `K`.
#[derive(Debug)]
pub(crate) struct Slots<K, T> {
    slab: Slab<T>,
    keys: PhantomData<K>,
}

impl<K, T> Default for Slots<K, T> {
    fn default() -> Self {
        Self { slab: Slab::new(), keys: PhantomData }
    }
}

impl<K: SlotKey, T> Slots<K, T> {
    #[inline]
    pub(crate) fn get(&self, slot: K) -> Option<&T> {
        self.slab.get(slot.index())
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, slot: K) -> Option<&mut T> {
        self.slab.get_mut(slot.index())
    }

    pub(crate) fn insert(&mut self, value: T) -> K {
        K::at(self.slab.insert(value))
    }

    pub(crate) fn remove(&mut self, slot: K) -> T {
        self.slab.remove(slot.index())
    }

    /// The slot that the next value gets.
    pub(crate) fn next(&self) -> K {
        K::at(self.slab.vacant_key())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (K, &T)> {
        self.slab.iter().map(|(index, value)| (K::at(index), value))
    }

    /// Slots that there is memory for: no value has one above them.
    pub(crate) fn capacity(&self) -> usize {
        self.slab.capacity()
    }
}

impl<K: SlotKey, T> Index<K> for Slots<K, T> {
    type Output = T;

    #[inline]
    fn index(&self, slot: K) -> &T {
        &self.slab[slot.index()]
    }
}

impl<K: SlotKey, T> IndexMut<K> for Slots<K, T> {
    #[inline]
    fn index_mut(&mut self, slot: K) -> &mut T {
        &mut self.slab[slot.index()]
    }
}
