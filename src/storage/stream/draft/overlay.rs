//! The subjects of a stream as they will be when all decided changes are applied.
//!
//! A subject that a queued change touches is copied from the stream and changed here, until that change is applied. The
//! overlay follows the queue only when it is asked, so a stream whose decisions do not depend on subjects pays nothing.

use std::hash::BuildHasher as _;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use smallvec::SmallVec;

use super::queue::Queue;
use crate::base::subject::{has_wildcard, is_same, matches};
use crate::base::work;
use crate::storage::stream::Scanned;
use crate::storage::stream::change::Change;
use crate::storage::stream::index::subjects::{Kept, Subject, SubjectId, SubjectView, Subjects};

/// An idle overlay keeps the memory of so many subjects.
const KEPT: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Overlay {
    touched: HashTable<Touched>,
    hasher: RandomState,
    /// The number of the first change that is not followed here.
    followed: u64,
    /// The number after the latest change that removes all messages.
    cleared: u64,
    /// That change is not applied, so the stream's own subjects do not count.
    hides_stream: bool,
}

#[derive(Debug)]
struct Touched {
    text: SmallVec<[u8; 32]>,
    /// Without messages if the subject will be gone.
    subject: Subject,
    older: SmallVec<[Kept; 1]>,
    /// The number of the latest change that touches it.
    change: u64,
}

impl Overlay {
    /// Follows the changes that were decided since the last call. `lists` says whether older messages stay known.
    #[inline]
    pub(super) fn follow(&mut self, queue: &Queue, subjects: &Subjects, lists: bool) {
        let from = self.followed.max(queue.applied());
        for (number, change) in (from..).zip(queue.since(from)) {
            match change {
                Change::Store(stored) => {
                    let kept = Kept { seq: stored.seq, size: stored.size, record: stored.size };
                    self.touch(subjects, stored.subject, number).push(kept, lists);
                }
                Change::Account { seq, subject, .. } => self.touch(subjects, subject, number).remove(seq),
                Change::Skip { .. }
                | Change::Remove { .. }
                | Change::WriteOff { .. }
                | Change::Configure(_)
                | Change::Archive(_)
                | Change::Taint { .. } => {}
            }
        }
        self.followed = queue.end();
    }

    fn touch(&mut self, subjects: &Subjects, text: &[u8], change: u64) -> &mut Touched {
        let Self { touched, hasher, hides_stream, .. } = self;
        let copy = || {
            let view = subjects.find(text).filter(|_| !*hides_stream).map(|id| subjects.view(id));
            let subject = view.map_or_else(Subject::default, |view| view.subject);
            Touched {
                text: SmallVec::from_slice(text),
                subject,
                older: view.iter().flat_map(SubjectView::older).collect(),
                change,
            }
        };
        let entry = touched.entry(
            hasher.hash_one(text),
            |known| is_same(&known.text, text),
            |known| hasher.hash_one(&known.text[..]),
        );
        let touched = entry.or_insert_with(copy).into_mut();
        touched.change = change;
        touched
    }

    /// The newest change of the queue removes all messages.
    pub(super) fn clear(&mut self, queue: &Queue) {
        self.touched.clear();
        (self.followed, self.cleared, self.hides_stream) = (queue.end(), queue.end(), true);
    }

    /// Forgets what the stream knows by now.
    #[inline]
    pub(super) fn committed(&mut self, queue: &Queue) {
        self.hides_stream = self.cleared > queue.applied();
        if !self.touched.is_empty() {
            self.touched.retain(|touched| touched.change >= queue.applied());
        }
    }

    pub(super) fn shrink(&mut self) {
        if self.touched.is_empty() && self.touched.capacity() > KEPT {
            self.touched = HashTable::new();
        }
    }

    fn touched(&self, text: &[u8]) -> Option<&Touched> {
        if self.touched.is_empty() {
            return None;
        }
        self.touched.find(self.hasher.hash_one(text), |known| is_same(&known.text, text))
    }

    /// A subject, if it will have messages.
    #[inline]
    pub(super) fn get<'a>(&'a self, subjects: &'a Subjects, text: &[u8]) -> Option<SubjectView<'a>> {
        match self.touched(text) {
            Some(touched) => touched.view(),
            None if self.hides_stream => None,
            None => subjects.find(text).map(|id| subjects.view(id)),
        }
    }

    /// Visits the subjects that will have more than `max` messages. Those of the stream have `counted` together.
    pub(super) fn visit_crowded(&self, subjects: &Subjects, counted: u64, max: u64, mut each: impl FnMut(&[u8])) {
        self.touched.iter().filter(|touched| touched.subject.count > max).for_each(|touched| each(&touched.text));
        // Each subject has a message, so a bucket without history needs no look at its keys.
        if !self.hides_stream && counted >= subjects.len().saturating_add(max) {
            subjects.with_more_than(max).filter(|text| self.touched(text).is_none()).for_each(each);
        }
    }

    /// Visits the subjects that `filter` matches, in no order, until `each` says `false`. Those that the stream has come
    /// with their id there. With `most` it is a [probe](Subjects::probe); without, it stops after a step.
    pub(super) fn visit(
        &self,
        subjects: &Subjects,
        filter: &[u8],
        most: Option<u64>,
        mut each: impl FnMut(&[u8], Option<SubjectId>, SubjectView<'_>) -> bool,
    ) -> Scanned {
        if !has_wildcard(filter) {
            if let Some(view) = self.get(subjects, filter) {
                each(filter, subjects.find(filter), view);
            }
            return Scanned::All;
        }
        work::count((self.touched.len() as u64).min(work::STEP));
        for touched in self.touched.iter().filter(|touched| matches(filter, &touched.text)) {
            if touched.view().is_some_and(|view| !each(&touched.text, subjects.find(&touched.text), view)) {
                return Scanned::Stopped;
            }
        }
        let untouched = |id, _| {
            let text = subjects.text(id);
            self.touched(text).is_some() || each(text, Some(id), subjects.view(id))
        };
        match most {
            _ if self.hides_stream => {}
            Some(most) => return subjects.probe(filter, most, untouched),
            None if subjects.visit(filter, work::STEP, untouched) => {}
            None => return Scanned::Stopped,
        }
        Scanned::All
    }
}

impl Touched {
    fn view(&self) -> Option<SubjectView<'_>> {
        (self.subject.count > 0).then_some(SubjectView { subject: self.subject, older: (&self.older, &[]) })
    }

    fn push(&mut self, message: Kept, lists: bool) {
        match self.view() {
            None => self.subject.first = message.seq,
            Some(view) if lists && view.is_listed() => self.older.extend(view.last()),
            Some(_) => self.older.clear(),
        }
        let Subject { count, first, .. } = self.subject;
        self.subject = Subject { count: count + 1, first, last: message.seq, is_exact: true, size: message.size };
    }

    fn remove(&mut self, seq: u64) {
        let subject = &mut self.subject;
        assert!(subject.count > 0, "message {seq} is accounted for on a subject without messages");
        subject.count -= 1;
        if subject.last == seq {
            match self.older.pop() {
                Some(before) => (subject.last, subject.size) = (before.seq, before.size),
                None => (subject.last, subject.is_exact) = (seq - 1, false),
            }
        } else if let Ok(place) = self.older.binary_search_by_key(&seq, |kept| kept.seq) {
            self.older.remove(place);
        }
    }
}
