//! A value for each of some accounts. Numbers are never given twice, so a list with a place for each would only grow.

use std::ops::{Index, IndexMut};

use crate::auth::AccountNo;

/// At least so many hints for each entry.
const HINTS_PER_ENTRY: usize = 4;
const NO_HINT: u32 = u32::MAX;

/// A sorted list, with a direct-mapped cache of its places: a look-up on the path of a message neither hashes nor searches.
#[derive(Clone, Debug)]
pub(crate) struct AccountMap<T> {
    entries: Vec<(AccountNo, T)>,
    /// Places in `entries`, by the low bits of the number. The length is a power of two.
    hints: Vec<u32>,
}

impl<T> Default for AccountMap<T> {
    fn default() -> Self {
        Self { entries: Vec::new(), hints: vec![NO_HINT] }
    }
}

impl<T> AccountMap<T> {
    #[inline(always)]
    fn hint_index(&self, number: AccountNo) -> usize {
        number.0 as usize & (self.hints.len() - 1)
    }

    /// Where an entry is, or else where it belongs.
    #[inline(always)]
    fn place(&self, number: AccountNo) -> Result<usize, usize> {
        let place = self.hints[self.hint_index(number)] as usize;
        if self.entries.get(place).is_some_and(|entry| entry.0 == number) { Ok(place) } else { self.search(number) }
    }

    #[cold]
    #[inline(never)]
    fn search(&self, number: AccountNo) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&number, |entry| entry.0)
    }

    /// Whether a new entry of this number would leave all others their hints.
    pub(in crate::auth) fn has_hint_for(&self, number: AccountNo) -> bool {
        self.hints[self.hint_index(number)] == NO_HINT
    }

    #[inline(always)]
    pub(crate) fn get(&self, number: AccountNo) -> Option<&T> {
        self.place(number).ok().map(|place| &self.entries[place].1)
    }

    #[inline(always)]
    pub(crate) fn get_or_insert_with(&mut self, number: AccountNo, new: impl FnOnce() -> T) -> &mut T {
        match self.place(number) {
            Ok(place) => &mut self.entries[place].1,
            Err(place) => self.insert_at(place, number, new),
        }
    }

    pub(crate) fn insert(&mut self, number: AccountNo, value: T) {
        match self.place(number) {
            Ok(place) => self.entries[place].1 = value,
            Err(place) => _ = self.insert_at(place, number, || value),
        }
    }

    #[cold]
    #[inline(never)]
    fn insert_at(&mut self, place: usize, number: AccountNo, new: impl FnOnce() -> T) -> &mut T {
        self.entries.insert(place, (number, new()));
        let hints_min = self.entries.len() * HINTS_PER_ENTRY;
        if self.hints.len() < hints_min {
            self.hints = vec![NO_HINT; hints_min.next_power_of_two()];
            self.set_hints(0);
        } else {
            self.set_hints(place);
        }
        &mut self.entries[place].1
    }

    fn set_hints(&mut self, from: usize) {
        for (place, (number, _)) in self.entries.iter().enumerate().skip(from) {
            let index = self.hint_index(*number);
            self.hints[index] = place as u32;
        }
    }

    pub(crate) fn retain(&mut self, mut stays: impl FnMut(AccountNo, &T) -> bool) {
        let count = self.entries.len();
        self.entries.retain(|(number, value)| stays(*number, value));
        if self.entries.len() < count {
            self.hints.fill(NO_HINT);
            self.set_hints(0);
        }
    }

    /// Another map of the same accounts.
    pub(in crate::auth) fn with_defaults<U: Default>(&self) -> AccountMap<U> {
        AccountMap { entries: self.keys().map(|number| (number, U::default())).collect(), hints: self.hints.clone() }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// In the order of the numbers, as are the other iterators.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (AccountNo, &T)> {
        self.entries.iter().map(|(number, value)| (*number, value))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = AccountNo> {
        self.entries.iter().map(|entry| entry.0)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> + Clone {
        self.entries.iter().map(|entry| &entry.1)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.entries.iter_mut().map(|entry| &mut entry.1)
    }
}

impl<T> Index<AccountNo> for AccountMap<T> {
    type Output = T;

    fn index(&self, number: AccountNo) -> &T {
        self.get(number).expect("the account has an entry")
    }
}

impl<T> IndexMut<AccountNo> for AccountMap<T> {
    fn index_mut(&mut self, number: AccountNo) -> &mut T {
        let place = self.place(number).expect("the account has an entry");
        &mut self.entries[place].1
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn numbers_that_share_a_hint_are_kept_apart() {
        let (mut map, mut model, mut rng) = (AccountMap::default(), BTreeMap::new(), fastrand::Rng::with_seed(0));
        for step in 0..5000 {
            let number = AccountNo(rng.u32(..8) << 20 | rng.u32(..8));
            assert_eq!(map.get(number), model.get(&number));
            if rng.bool() {
                map.insert(number, step);
                model.insert(number, step);
            } else {
                map.retain(|known, _| known != number);
                model.remove(&number);
            }
            assert!(map.values().eq(model.values()));
        }
    }
}
