//! What protocols remember: values by key, durable like everything else.
//!
//! The leader of a replicated stream has a set with the stream's own number, whose changes go through its group.

use std::collections::BTreeMap;

use super::streams::Streams;
use super::{FrozenValues, NotFound, Set, Store};
use crate::base::clock::Clock;
use crate::storage::log::format::varint;
use crate::storage::log::{Control, Kind, Pending, StreamId, Urgency};

const PUT: u8 = 1;
const DELETE: u8 = 2;
/// Several records of the other forms, each with its length.
const SEVERAL: u8 = 3;
/// Removes all values whose keys begin with the rest of the record.
const DELETE_UNDER: u8 = 4;

/// Changes of a set that belong to an entry of a stream: see [`Store::append`].
#[derive(Debug)]
pub struct Values {
    set: StreamId,
    record: Vec<u8>,
}

impl Values {
    /// No changes yet.
    #[must_use]
    pub fn of(set: StreamId) -> Self {
        Self { set, record: vec![SEVERAL] }
    }

    /// Sets a value, or removes it.
    pub fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        varint::put_bytes(&mut self.record, &record_of(key, value));
    }

    pub(super) fn control(&self) -> Control<'_> {
        Control { of: self.set, kind: Kind::Protocol, content: &self.record }
    }
}

fn record_of(key: &[u8], value: Option<&[u8]>) -> Vec<u8> {
    let Some(value) = value else { return [&[DELETE], key].concat() };
    let mut record = vec![PUT];
    varint::put_bytes(&mut record, key);
    record.extend_from_slice(value);
    record
}

impl Store {
    /// A new set of values by key. The protocol finds it again by what it puts in.
    pub fn create_set(&mut self) -> StreamId {
        let of = self.log.new_stream_id();
        self.key_values.sets.insert(of, Set::default());
        of
    }

    /// All sets.
    pub(crate) fn sets(&self) -> impl Iterator<Item = StreamId> {
        self.key_values.sets()
    }

    /// Sets a value.
    ///
    /// # Errors
    /// There is no such set.
    pub fn put(
        &mut self,
        now: &Clock,
        of: StreamId,
        key: &[u8],
        value: &[u8],
        urgency: Urgency,
    ) -> Result<Pending, NotFound> {
        self.change_set(now, of, &record_of(key, Some(value)), urgency)
    }

    /// Removes a value.
    ///
    /// # Errors
    /// There is no such set.
    pub(crate) fn unset(
        &mut self,
        now: &Clock,
        of: StreamId,
        key: &[u8],
        urgency: Urgency,
    ) -> Result<Pending, NotFound> {
        self.change_set(now, of, &record_of(key, None), urgency)
    }

    /// Removes all values whose keys begin with `prefix`. The record is short, so a full disk has room for it.
    ///
    /// # Errors
    /// There is no such set.
    pub(crate) fn unset_under(&mut self, now: &Clock, of: StreamId, prefix: &[u8]) -> Result<Pending, NotFound> {
        self.change_set(now, of, &[&[DELETE_UNDER], prefix].concat(), Urgency::RideAlong)
    }

    fn change_set(&mut self, now: &Clock, of: StreamId, record: &[u8], urgency: Urgency) -> Result<Pending, NotFound> {
        apply(self.key_values.set_mut(&mut self.streams, of).ok_or(NotFound)?, record, &mut |_| ())
            .expect("the record was made here");
        Ok(self.writer().record_control(now, of, Kind::Protocol, record, urgency))
    }

    /// The value of one key.
    pub(crate) fn value(&self, of: StreamId, key: &[u8]) -> Option<&[u8]> {
        self.key_values.set(&self.streams, of)?.get(key)
    }

    /// The values of a set, in order of their keys.
    pub(crate) fn values(&self, of: StreamId) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.key_values.set(&self.streams, of).into_iter().flat_map(Set::iter)
    }

    /// Those of them whose keys begin with `prefix`, which is left out.
    pub(crate) fn values_under<const N: usize>(
        &self,
        of: StreamId,
        prefix: [u8; N],
    ) -> impl Iterator<Item = (&[u8], &[u8])> {
        let values = self.key_values.set(&self.streams, of).into_iter().flat_map(move |set| set.iter_from(&prefix));
        values.map_while(move |(key, value)| Some((key.strip_prefix(&prefix)?, value)))
    }

    /// The same as they are now, whatever changes later.
    pub(crate) fn freeze_values(&self, of: StreamId, prefix: &[u8]) -> FrozenValues {
        self.key_values.set(&self.streams, of).map(|set| set.freeze(prefix)).unwrap_or_default()
    }

    /// The same for those in which the rest of the key comes after `after`.
    pub(crate) fn values_after<const N: usize>(
        &self,
        of: StreamId,
        prefix: [u8; N],
        after: &[u8],
    ) -> impl Iterator<Item = (&[u8], &[u8])> {
        let values = self.key_values.set(&self.streams, of).map(|set| set.iter_from(&[&prefix, after, &[0]].concat()));
        values.into_iter().flatten().map_while(move |(key, value)| Some((key.strip_prefix(&prefix)?, value)))
    }
}

/// The sets of a store.
#[derive(Debug, Default)]
pub(super) struct KeyValues {
    sets: BTreeMap<StreamId, Set>,
}

impl KeyValues {
    pub(super) fn sets(&self) -> impl Iterator<Item = StreamId> {
        self.sets.keys().copied()
    }

    pub(super) fn contains(&self, of: StreamId) -> bool {
        self.sets.contains_key(&of)
    }

    /// Applies a record again.
    pub(super) fn replay(&mut self, of: StreamId, record: &[u8]) -> Option<()> {
        apply(self.sets.entry(of).or_default(), record, &mut |_| ())
    }

    /// Sets or removes a value without a record.
    pub(super) fn change_unrecorded(&mut self, of: StreamId, key: &[u8], value: Option<&[u8]>) {
        self.replay(of, &record_of(key, value)).expect("the record was made here");
    }

    pub(super) fn snapshot(&self, of: StreamId, out: &mut Vec<u8>) {
        self.sets.get(&of).into_iter().for_each(|set| set.encode(out));
    }

    pub(super) fn restore(&mut self, of: StreamId, snapshot: &[u8]) -> Option<()> {
        let set = self.sets.entry(of).or_default();
        let mut reader = varint::Reader::new(snapshot);
        while let Ok(key) = reader.bytes() {
            set.insert(key, reader.bytes().ok()?);
        }
        Some(())
    }

    /// Sets values that were recorded with an entry of a stream.
    pub(super) fn apply_values(&mut self, streams: &mut Streams, values: &Values) {
        let set = self.set_mut(streams, values.set).expect("values are of a set of this store");
        apply(set, &values.record, &mut |_| ()).expect("the record was made here");
    }

    fn set<'a>(&'a self, streams: &'a Streams, of: StreamId) -> Option<&'a Set> {
        self.sets.get(&of).or_else(|| Some(&streams.slot(of)?.leader()?.values))
    }

    fn set_mut<'a>(&'a mut self, streams: &'a mut Streams, of: StreamId) -> Option<&'a mut Set> {
        self.sets.get_mut(&of).or_else(|| Some(&mut streams.slot_mut(of)?.leader_mut()?.values))
    }
}

/// Tells `changed` each key that a record concerns. `None` for a record that makes no sense.
pub(super) fn apply(set: &mut Set, record: &[u8], changed: &mut dyn FnMut(&[u8])) -> Option<()> {
    let (&form, rest) = record.split_first()?;
    let mut reader = varint::Reader::new(rest);
    match form {
        PUT => {
            let key = reader.bytes().ok()?;
            set.insert(key, reader.rest());
            changed(key);
        }
        DELETE => {
            set.remove(rest);
            changed(rest);
        }
        DELETE_UNDER => {
            let keys = set.iter_from(rest).map(|(key, _)| key).take_while(|key| key.starts_with(rest));
            for key in keys.map(<[u8]>::to_vec).collect::<Vec<_>>() {
                set.remove(&key);
                changed(&key);
            }
        }
        SEVERAL => {
            while !reader.rest().is_empty() {
                apply(set, reader.bytes().ok().filter(|record| record.first() != Some(&SEVERAL))?, changed)?;
            }
        }
        _ => return None,
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_record_removes_all_under_a_prefix() {
        let mut set = Set::default();
        for key in ["a", "b", "b1", "b2", "c"] {
            apply(&mut set, &record_of(key.as_bytes(), Some(b"")), &mut |_| ()).unwrap();
        }
        apply(&mut set, &[DELETE_UNDER, b'b'], &mut |_| ()).unwrap();
        assert_eq!(set.iter().map(|(key, _)| key).collect::<Vec<_>>(), [b"a", b"c"]);
    }
}
