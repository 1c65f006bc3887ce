//! The subjects of filters that take more than a step to find.
//!
//! A search asks the subjects again after each block that it has read. Each such *probe* takes a step of a scan that the stream
//! keeps for the filter, so the search ends by whichever is quicker: the subjects or the log.

use roaring::RoaringBitmap;

use super::{Scanned, Subject, SubjectId, SubjectScan, Subjects};
use crate::base::subject::matches;
use crate::base::work::{self, STEP};

const SELECTIONS_MAX: usize = 16;
/// One is forgotten when so many subjects have come since its last use: each costs it a look.
const AGE_MAX: u32 = 1 << 20;
/// A filter that finds no place counts as so many, because the searches that hold the places may have ended.
const MISS_AGE: u32 = AGE_MAX / 64;

/// Those of one stream, the least recently used first.
#[derive(Default)]
pub(super) struct Selections(Vec<Selection>);

struct Selection {
    filter: Box<[u8]>,
    scan: SubjectScan,
    found: RoaringBitmap,
    /// Its last probe has had no result yet.
    is_awaited: bool,
    age: u32,
}

impl Selections {
    pub(super) fn add(&mut self, id: SubjectId, text: &[u8]) {
        self.0.iter_mut().filter(|it| matches(&it.filter, text)).for_each(|it| _ = it.found.insert(id));
        self.age(1);
    }

    pub(super) fn remove(&mut self, id: SubjectId) {
        self.0.iter_mut().for_each(|it| _ = it.found.remove(id));
    }

    fn age(&mut self, by: u32) {
        self.0.iter_mut().for_each(|it| it.age += by);
        self.0.retain(|it| it.age < AGE_MAX);
    }

    fn keep(&mut self, selection: Selection) {
        if self.0.len() == SELECTIONS_MAX {
            let Some(unused) = self.0.iter().position(|it| !it.is_awaited) else { return self.age(MISS_AGE) };
            self.0.remove(unused);
        }
        self.0.push(selection);
    }
}

impl Subjects {
    /// Visits the subjects that `filter` matches, in no order and in about a step. It stops if there are more than `most`, and
    /// pauses if they are not all known yet. Then some of them may have been visited.
    pub(crate) fn probe(&self, filter: &[u8], most: u64, mut each: impl FnMut(SubjectId, Subject) -> bool) -> Scanned {
        let mut selections = self.selections.borrow_mut();
        let Some(place) = selections.0.iter().position(|it| *it.filter == *filter) else {
            let (mut count, mut is_taken) = (0, true);
            let is_narrow = self.visit(filter, STEP, |id, subject| {
                count += 1;
                is_taken = count <= most && each(id, subject);
                is_taken
            });
            if is_narrow {
                return if is_taken { Scanned::All } else { Scanned::Stopped };
            }
            let (scan, found) = Default::default();
            selections.keep(Selection { filter: filter.into(), scan, found, is_awaited: true, age: 0 });
            return Scanned::Paused;
        };
        selections.0[place..].rotate_left(1);
        let Selection { scan, found, is_awaited, age, .. } = selections.0.last_mut().expect("it was just moved there");
        let note = |found: &mut RoaringBitmap, id| !found.insert(id) || found.len() <= most;
        let scanned = if found.len() > most {
            Scanned::Stopped
        } else {
            self.scan(scan, &[filter], STEP, |id, _| note(found, id))
        };
        (*is_awaited, *age) = (scanned == Scanned::Paused, 0);
        if scanned == Scanned::All && !found.iter().inspect(|_| work::count(1)).all(|id| each(id, self.get(id))) {
            return Scanned::Stopped;
        }
        scanned
    }
}
