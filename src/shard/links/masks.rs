//! Sets of shards, a bit for each.
//!
//! The other shards of a server are the *siblings* of a shard. It counts them without itself: shard 2 is sibling 1 of
//! shard 0, and sibling 2 of shard 3. What a shard keeps to itself names siblings ([`SiblingMask`]), what it tells
//! others names shards ([`ShardMask`]).

use std::ops::{BitAnd, BitOr, BitOrAssign, Sub, SubAssign};

use crate::config::values::SHARDS_MAX;

/// Position of another shard among the siblings of this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct SiblingPos(pub(crate) u8);

impl SiblingPos {
    #[inline(always)]
    pub(crate) fn at(index: usize) -> Self {
        Self(index as u8)
    }

    #[inline(always)]
    pub(crate) fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// Some of the siblings of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SiblingMask(u64);

impl SiblingMask {
    pub(crate) const NONE: Self = Self(0);

    /// Those whose positions are the numbers of the bits that are set.
    #[inline(always)]
    pub(crate) fn of_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// The first `count` siblings.
    pub(crate) fn first(count: usize) -> Self {
        Self((1u64 << count).wrapping_sub(1))
    }

    #[inline(always)]
    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }

    #[inline(always)]
    pub(crate) fn has(self, pos: SiblingPos) -> bool {
        self.0 & 1 << pos.0 != 0
    }

    pub(crate) fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// The siblings in the order of their positions.
    #[inline(always)]
    pub(crate) fn iter(self) -> impl Iterator<Item = SiblingPos> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let pos = (rest != 0).then(|| SiblingPos(rest.trailing_zeros() as u8))?;
            rest &= rest - 1;
            Some(pos)
        })
    }
}

impl From<SiblingPos> for SiblingMask {
    #[inline(always)]
    fn from(pos: SiblingPos) -> Self {
        Self(1 << pos.0)
    }
}

/// Some of the shards of a server, by number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardMask(pub(crate) u64);

const _: () = assert!(SHARDS_MAX <= u64::BITS as usize, "a mask has a bit for each shard");

impl ShardMask {
    /// These, and `shard`.
    pub(crate) fn with(self, shard: u16) -> Self {
        Self(self.0 | 1 << shard)
    }

    pub(crate) fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = u16> {
        (0..u64::BITS as u16).filter(move |shard| self.0 >> shard & 1 != 0)
    }

    /// Those of them that are siblings of `shard`.
    pub(crate) fn siblings_of(self, shard: u16) -> SiblingMask {
        let below = (1 << shard) - 1;
        SiblingMask(self.0 & below | self.0 >> 1 & !below)
    }
}

/// The siblings of either.
impl<T: Into<SiblingMask>> BitOr<T> for SiblingMask {
    type Output = Self;

    #[inline(always)]
    fn bitor(self, other: T) -> Self {
        Self(self.0 | other.into().0)
    }
}

impl<T: Into<SiblingMask>> BitOrAssign<T> for SiblingMask {
    #[inline(always)]
    fn bitor_assign(&mut self, other: T) {
        *self = *self | other;
    }
}

/// The siblings of both.
impl BitAnd for SiblingMask {
    type Output = Self;

    #[inline(always)]
    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

/// The siblings of the first that are not in the second.
impl<T: Into<SiblingMask>> Sub<T> for SiblingMask {
    type Output = Self;

    #[inline(always)]
    fn sub(self, other: T) -> Self {
        Self(self.0 & !other.into().0)
    }
}

impl<T: Into<SiblingMask>> SubAssign<T> for SiblingMask {
    #[inline(always)]
    fn sub_assign(&mut self, other: T) {
        *self = *self - other;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shards 0, 2, 3 and 63 as each of them sees the others.
    #[test]
    fn a_shard_is_another_sibling_for_each_shard() {
        let shards = [0, 2, 3, 63].into_iter().fold(ShardMask::default(), ShardMask::with);
        assert_eq!(shards.len(), 4);
        for (shard, siblings) in
            [(0, [1, 2, 62].as_slice()), (1, &[0, 1, 2, 62]), (2, &[0, 2, 62]), (3, &[0, 2, 62]), (63, &[0, 2, 3])]
        {
            let seen: Vec<u8> = shards.siblings_of(shard).iter().map(|pos| pos.0).collect();
            assert_eq!(seen, siblings, "shard {shard}");
        }
    }

    #[test]
    fn masks_are_sets() {
        let some = SiblingMask::from(SiblingPos(1)) | SiblingPos(63);
        assert!(some.has(SiblingPos(63)) && !some.has(SiblingPos(0)) && some.len() == 2);
        assert_eq!(some - SiblingPos(63) - SiblingPos(5), SiblingPos(1).into());
        assert_eq!(SiblingMask::first(2) | some, SiblingMask::first(2) | SiblingPos(63));
        assert!(
            (some - (SiblingMask::from(SiblingPos(63)) | SiblingPos(1))).is_empty() && SiblingMask::first(0).is_empty()
        );
    }
}
