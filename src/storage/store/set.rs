//! Values by key, in order.
//!
//! They lie in pages as a snapshot has them, each key and each value behind its length. So millions of small values take little more than
//! their bytes, a snapshot is a copy of the pages, and a clone shares each page until one side changes it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Included, Unbounded};
use std::ops::Range;
use std::sync::Arc;

use crate::storage::log::format::varint::{Reader, put_bytes};

/// A page with more is split, unless it has only one value.
const PAGE_BYTES: usize = if cfg!(test) { 64 } else { 1024 };

/// See the module.
#[derive(Clone, Debug, Default)]
pub(crate) struct Set {
    /// By the least key that each is for. None is empty.
    pages: BTreeMap<Box<[u8]>, Arc<Vec<u8>>>,
    len: usize,
}

/// The values whose keys begin with a prefix, as they were at one moment.
#[derive(Debug, Default)]
pub(crate) struct FrozenValues {
    pages: VecDeque<Arc<Vec<u8>>>,
    /// Of the next one, in the first page.
    offset: usize,
    prefix: Vec<u8>,
}

/// A key and its value, and where they are in their page.
struct Entry<'a> {
    key: &'a [u8],
    value: &'a [u8],
    place: Range<usize>,
}

fn entries(page: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    let mut reader = Reader::new(page);
    std::iter::from_fn(move || {
        let start = page.len() - reader.rest().len();
        let (key, value) = (reader.bytes().ok()?, reader.bytes().expect("a page has whole entries"));
        Some(Entry { key, value, place: start..page.len() - reader.rest().len() })
    })
}

/// Where a page has a key; or, empty, where that belongs.
fn place_of(page: &[u8], key: &[u8]) -> Range<usize> {
    match entries(page).find(|entry| entry.key >= key) {
        Some(entry) if entry.key == key => entry.place,
        Some(entry) => entry.place.start..entry.place.start,
        None => page.len()..page.len(),
    }
}

impl Set {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The page that is for a key, with its least one.
    fn page(&self, key: &[u8]) -> Option<(&[u8], &[u8])> {
        self.pages.range::<[u8], _>((Unbounded, Included(key))).next_back().map(|(least, page)| (&**least, &page[..]))
    }

    fn page_mut(&mut self, key: &[u8]) -> Option<&mut Vec<u8>> {
        self.pages.range_mut::<[u8], _>((Unbounded, Included(key))).next_back().map(|(_, page)| Arc::make_mut(page))
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let entry = entries(self.page(key)?.1).find(|entry| entry.key >= key)?;
        (entry.key == key).then_some(entry.value)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.iter_from(&[])
    }

    /// Those whose keys are not less than `first`.
    pub(crate) fn iter_from(&self, first: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> + use<'_> {
        let (least, mut skipped) = self.start_of(first);
        let pages = self.pages.range::<[u8], _>((Included(least), Unbounded));
        pages.flat_map(move |(_, page)| entries(&page[std::mem::take(&mut skipped)..])).map(|it| (it.key, it.value))
    }

    pub(crate) fn freeze(&self, prefix: &[u8]) -> FrozenValues {
        let (first, offset) = self.start_of(prefix);
        let pages = self.pages.range::<[u8], _>((Included(first), Unbounded));
        let pages = pages.take_while(|(least, _)| ***least == *first || least.starts_with(prefix));
        FrozenValues { pages: pages.map(|(_, page)| Arc::clone(page)).collect(), offset, prefix: prefix.to_vec() }
    }

    /// Where the keys begin that are not less than this one: the least key of a page, and an offset in that.
    fn start_of<'a>(&'a self, key: &'a [u8]) -> (&'a [u8], usize) {
        self.page(key).map_or((key, 0), |(least, page)| (least, place_of(page, key).start))
    }

    pub(crate) fn insert(&mut self, key: &[u8], value: &[u8]) {
        let mut entry = Vec::with_capacity(key.len() + value.len() + 4);
        [key, value].into_iter().for_each(|bytes| put_bytes(&mut entry, bytes));
        let Some(page) = self.page_mut(key) else {
            self.pages.insert(Box::default(), Arc::new(entry));
            self.len += 1;
            return;
        };
        let place = place_of(page, key);
        let (is_new, is_last) = (place.is_empty(), place.end == page.len());
        page.reserve_exact(entry.len().saturating_sub(place.len()));
        page.splice(place.clone(), entry);
        // Keys that come in order leave full pages behind.
        let mut tails = Vec::new();
        let mut cut = if is_last { place.start } else { 0 };
        while page.len() > PAGE_BYTES {
            if cut == 0 {
                let starts = entries(page).skip(1).map(|entry| entry.place.start);
                let Some(middle) = starts.min_by_key(|start| start.abs_diff(page.len() / 2)) else { break };
                cut = middle;
            }
            tails.push(page.split_off(std::mem::take(&mut cut)));
        }
        trim(page);
        for tail in tails {
            let least = entries(&tail).next().expect("it begins with an entry").key.into();
            self.pages.insert(least, Arc::new(tail));
        }
        self.len += usize::from(is_new);
    }

    pub(crate) fn remove(&mut self, key: &[u8]) {
        let Some((least, page)) = self.page(key) else { return };
        let place = place_of(page, key);
        let is_there = !place.is_empty();
        if place.len() == page.len() {
            self.pages.remove(&*least.to_vec());
        } else if is_there {
            let page = self.page_mut(key).expect("it was found");
            page.drain(place);
            trim(page);
        }
        self.len -= usize::from(is_there);
    }

    /// Appends each key and each value behind its length.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(self.pages.values().map(|page| page.len()).sum());
        self.pages.values().for_each(|page| out.extend_from_slice(page));
    }
}

impl FrozenValues {
    /// The next key without the prefix, and its value.
    pub(crate) fn pop(&mut self) -> Option<(&[u8], &[u8])> {
        if self.pages.front()?.len() == self.offset {
            self.pages.pop_front();
            self.offset = 0;
        }
        let entry = entries(&self.pages.front()?[self.offset..]).next().expect("no page is empty");
        self.offset += entry.place.len();
        Some((entry.key.strip_prefix(&self.prefix[..])?, entry.value))
    }
}

fn trim(page: &mut Vec<u8>) {
    if page.capacity() > page.len() + page.len() / 2 {
        page.shrink_to_fit();
    }
}

impl<K: AsRef<[u8]>, V: AsRef<[u8]>> FromIterator<(K, V)> for Set {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut set = Self::default();
        entries.into_iter().for_each(|(key, value)| set.insert(key.as_ref(), value.as_ref()));
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_a_map_and_a_clone_stays_as_it_was() {
        for seed in 0..30 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut set, mut model) = (Set::default(), BTreeMap::<Vec<u8>, Vec<u8>>::new());
            let mut earlier = (set.clone(), model.clone());
            for step in 0..600 {
                let key = Vec::from_iter((0..rng.usize(..4)).map(|_| rng.u8(..5)));
                if rng.u8(..10) < if step / 150 % 2 == 0 { 8 } else { 1 } {
                    let bytes_max = if rng.u8(..10) == 0 { 200 } else { 8 };
                    let value = vec![step as u8; rng.usize(..bytes_max)];
                    set.insert(&key, &value);
                    model.insert(key, value);
                } else {
                    set.remove(&key);
                    model.remove(&key);
                }
                let probe = Vec::from_iter((0..rng.usize(..4)).map(|_| rng.u8(..5)));
                for (set, model) in [(&set, &model), (&earlier.0, &earlier.1)] {
                    assert_eq!((set.len(), set.get(&probe)), (model.len(), model.get(&probe).map(Vec::as_slice)));
                    assert!(set.iter_from(&probe).eq(model.range(probe.clone()..).map(|(k, v)| (&k[..], &v[..]))));
                    let mut frozen = set.freeze(&probe);
                    for (key, value) in model.iter().filter(|(key, _)| key.starts_with(&probe)) {
                        assert_eq!(frozen.pop(), Some((&key[probe.len()..], &value[..])));
                    }
                    assert_eq!(frozen.pop(), None);
                }
                if step % 50 == 0 {
                    earlier = (set.clone(), model.clone());
                }
            }
            let (mut encoded, mut expected) = (Vec::new(), Vec::new());
            set.encode(&mut encoded);
            model.iter().flat_map(|(key, value)| [key, value]).for_each(|bytes| put_bytes(&mut expected, bytes));
            assert_eq!(encoded, expected);
        }
    }
}
