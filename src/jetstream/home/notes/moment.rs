//! The notes of a stream as they were at one moment, read one by one while they go on changing.
//!
//! Nothing is copied in advance: a note is put aside when it changes before it is read. So a moment holds no more than the notes
//! that there were, and the names of those that there are.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use super::{Notes, key_of};
use crate::storage::log::StreamId;
use crate::storage::store::Store;

/// It is kept for as long as this exists, unless its stream is deleted.
#[derive(Debug)]
pub(in crate::jetstream::home) struct Moment(Arc<()>);

/// What a step through a [`Moment`] has come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::jetstream::home) enum Step {
    Onward,
    End,
    /// The stream has got a group, and its notes another place.
    Lost,
}

#[derive(Debug)]
pub(super) struct Kept {
    handle: Weak<()>,
    of: StreamId,
    is_replica: bool,
    /// The last name that was read.
    cursor: Vec<u8>,
    /// The notes behind it that have changed; `None` for a new one.
    former: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl Notes {
    pub(in crate::jetstream::home) fn keep_moment(&mut self, store: &Store, of: StreamId) -> Moment {
        let (moment, is_replica) = (Moment(Arc::default()), store.replica(of).is_some());
        let handle = Arc::downgrade(&moment.0);
        self.drop_ended_moments();
        self.moments.push(Kept { handle, of, is_replica, cursor: Vec::new(), former: BTreeMap::new() });
        moment
    }

    /// Goes to the next name. Hands it to `take` with its value, if there was such a note.
    pub(in crate::jetstream::home) fn step(
        &mut self,
        store: &Store,
        moment: &Moment,
        take: impl FnOnce(&[u8], &[u8]),
    ) -> Step {
        let index = self.moments.iter().position(|kept| kept.handle.as_ptr() == Arc::as_ptr(&moment.0));
        let index = index.expect("a moment is kept while it has a handle");
        let place = self.place(store, self.moments[index].of);
        let kept = &mut self.moments[index];
        if kept.is_replica != store.replica(kept.of).is_some() {
            return Step::Lost;
        }
        let present = place.and_then(|(set, prefix)| store.values_after(set, prefix, &kept.cursor).next());
        let changed = kept.former.first_entry().filter(|it| present.is_none_or(|(name, _)| it.key()[..] <= *name));
        if let Some((name, value)) = changed.map(|entry| entry.remove_entry()) {
            if let Some(value) = value {
                take(&name, &value);
            }
            kept.cursor = name;
        } else if let Some((name, value)) = present {
            take(name, value);
            kept.cursor = name.to_vec();
        } else {
            return Step::End;
        }
        Step::Onward
    }

    /// Comes before each change of a note, which `is_removal` for certain or not.
    #[inline]
    pub(super) fn put_aside(&mut self, store: &Store, of: StreamId, name: &[u8], is_removal: bool) {
        if self.moments.is_empty() {
            return;
        }
        self.drop_ended_moments();
        let present = self.place(store, of).and_then(|(set, prefix)| store.value(set, &key_of(prefix, name)));
        for kept in self.moments.iter_mut().filter(|kept| kept.of == of && kept.cursor[..] < *name) {
            let former = kept.former.entry(name.to_vec()).or_insert_with(|| present.map(<[u8]>::to_vec));
            if is_removal && former.is_none() {
                kept.former.remove(name);
            }
        }
    }

    /// Comes before the removal of the notes whose names begin so.
    pub(super) fn put_aside_under(&mut self, store: &Store, of: StreamId, start: &[u8]) {
        if !self.moments.is_empty() {
            for rest in std::iter::once(&[][..]).chain(self.under(store, of, start).map(|(rest, _)| rest)) {
                self.put_aside(store, of, &[start, rest].concat(), true);
            }
        }
    }

    fn drop_ended_moments(&mut self) {
        self.moments.retain(|kept| kept.handle.strong_count() > 0);
    }
}
