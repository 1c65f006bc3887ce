//! What stands at one pattern: plain targets, and queue groups by name.
//!
//! Most patterns have exactly one plain target, which is stored in place ([`Subs::One`]). The rest own two lists,
//! each a short vector up to [`FEW_MAX`] elements and an indexed set beyond, so that insertion and removal stay O(1)
//! with 100,000 subscribers on one subject. Cost per further target: its size in a vector; 20 to 50 bytes more in
//! a set.

use std::borrow::Borrow;
use std::hash::Hash;
use std::sync::Arc;

use foldhash::fast::RandomState;
use indexmap::IndexMap;

use super::matched::Matches;
use crate::base::compact::First as _;

/// Elements up to which a list is searched instead of hashed.
const FEW_MAX: usize = 16;
/// Elements down to which a set stays a set, so that a list does not change its form back and forth.
const MANY_MIN: usize = FEW_MAX / 2;

/// The subscriptions to one pattern.
pub(super) enum Subs<T> {
    None,
    One(T),
    Many(Box<Lists<T>>),
}

/// At least two plain targets, or a queue group.
pub(super) struct Lists<T> {
    plain: Targets<T>,
    /// The queue groups by name, none of them empty.
    groups: SmallMap<Arc<[u8]>, Targets<T>>,
}

/// A map that is searched while it is small. `Many` has at least [`MANY_MIN`] entries.
enum SmallMap<K, V> {
    Few(Vec<(K, V)>),
    Many(Box<IndexMap<K, V, RandomState>>),
}

/// A set of targets.
type Targets<T> = SmallMap<T, ()>;

/// What a removal changed.
#[derive(PartialEq)]
pub(super) enum Left {
    /// The target was not there.
    Nothing,
    /// The target has gone, and no group with it.
    Target,
    /// The target was the last of its group.
    LastOfGroup,
}

impl<T: Copy + Eq + Hash> Subs<T> {
    pub(super) fn is_empty(&self) -> bool {
        matches!(self, Self::None)
    }

    /// Returns whether the target is new.
    pub(super) fn insert_plain(&mut self, target: T) -> bool {
        match self {
            Self::None => {
                *self = Self::One(target);
                true
            }
            Self::One(there) if *there == target => false,
            Self::One(_) | Self::Many(_) => self.lists_mut().plain.insert(target, ()),
        }
    }

    /// Returns whether the target is new in the group. `intern` is called for the name of a group that is new here.
    pub(super) fn insert_queue(&mut self, name: &[u8], target: T, intern: impl FnOnce() -> Arc<[u8]>) -> bool {
        let groups = &mut self.lists_mut().groups;
        if let Some(members) = groups.get_mut(name) {
            return members.insert(target, ());
        }
        if let SmallMap::Few(list) = groups {
            list.reserve_first();
        }
        groups.insert(intern(), Targets::Few(vec![(target, ())]))
    }

    pub(super) fn remove(&mut self, queue: Option<&[u8]>, target: T) -> Left {
        let left = match self {
            Self::One(there) if queue.is_none() && *there == target => {
                *self = Self::None;
                return Left::Target;
            }
            Self::None | Self::One(_) => return Left::Nothing,
            Self::Many(lists) => lists.remove(queue, target).unwrap_or(Left::Nothing),
        };
        self.simplify();
        left
    }

    /// Appends everything to `out`.
    pub(super) fn collect(&self, out: &mut Matches<T>) {
        match self {
            Self::None => {}
            Self::One(target) => out.plain.push(*target),
            Self::Many(lists) => {
                lists.plain.append_to(&mut out.plain);
                let earlier = out.queues.len();
                lists.groups.for_each(|name, members| members.append_to(out.members_mut(name, earlier)));
            }
        }
    }

    pub(super) fn for_each(&self, mut f: impl FnMut(Option<&[u8]>, T)) {
        match self {
            Self::None => {}
            Self::One(target) => f(None, *target),
            Self::Many(lists) => {
                lists.plain.for_each(|target, ()| f(None, *target));
                lists.groups.for_each(|name, members| members.for_each(|target, ()| f(Some(name), *target)));
            }
        }
    }

    /// Turns whatever is here into lists.
    fn lists_mut(&mut self) -> &mut Lists<T> {
        if !matches!(self, Self::Many(_)) {
            let mut lists = Box::new(Lists { plain: Targets::Few(Vec::new()), groups: SmallMap::Few(Vec::new()) });
            if let Self::One(target) = self {
                lists.plain.insert(*target, ());
            }
            *self = Self::Many(lists);
        }
        match self {
            Self::Many(lists) => lists,
            Self::None | Self::One(_) => unreachable!("set to lists above"),
        }
    }

    /// Drops lists that hold no more than one plain target.
    fn simplify(&mut self) {
        if let Self::Many(lists) = self
            && let Targets::Few(plain) = &lists.plain
            && plain.len() <= 1
            && lists.groups.is_empty()
        {
            *self = plain.first().map_or(Self::None, |(target, ())| Self::One(*target));
        }
    }
}

impl<T: Copy + Eq + Hash> Lists<T> {
    fn remove(&mut self, queue: Option<&[u8]>, target: T) -> Option<Left> {
        let Some(name) = queue else { return self.plain.remove(&target).map(|()| Left::Target) };
        let members = self.groups.get_mut(name)?;
        members.remove(&target)?;
        if members.is_empty() { self.groups.remove(name).map(|_| Left::LastOfGroup) } else { Some(Left::Target) }
    }
}

impl<T: Copy> Targets<T> {
    fn append_to(&self, out: &mut Vec<T>) {
        match self {
            Self::Few(list) => out.extend(list.iter().map(|(target, ())| *target)),
            Self::Many(map) => out.extend(map.keys().copied()),
        }
    }
}

impl<K: Eq + Hash, V> SmallMap<K, V> {
    fn is_empty(&self) -> bool {
        matches!(self, Self::Few(list) if list.is_empty())
    }

    fn get_mut<Q: Eq + Hash + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Few(list) => list.iter_mut().find(|(there, _)| K::borrow(there) == key).map(|(_, value)| value),
            Self::Many(map) => map.get_mut(key),
        }
    }

    /// Returns whether the key is new.
    fn insert(&mut self, key: K, value: V) -> bool {
        match self {
            Self::Few(list) if list.iter().any(|(there, _)| *there == key) => return false,
            Self::Few(list) if list.len() < FEW_MAX => list.push((key, value)),
            Self::Few(list) => *self = Self::Many(Box::new(list.drain(..).chain([(key, value)]).collect())),
            Self::Many(map) => return map.insert(key, value).is_none(),
        }
        true
    }

    fn remove<Q: Eq + Hash + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Few(list) => {
                let index = list.iter().position(|(there, _)| K::borrow(there) == key)?;
                Some(list.swap_remove(index).1)
            }
            Self::Many(map) => {
                let value = map.swap_remove(key);
                if map.len() < MANY_MIN {
                    *self = Self::Few(map.drain(..).collect());
                } else if map.len() < map.capacity() / 4 {
                    map.shrink_to(map.len() * 2);
                }
                value
            }
        }
    }

    fn for_each(&self, mut f: impl FnMut(&K, &V)) {
        match self {
            Self::Few(list) => list.iter().for_each(|(key, value)| f(key, value)),
            Self::Many(map) => map.iter().for_each(|(key, value)| f(key, value)),
        }
    }
}
