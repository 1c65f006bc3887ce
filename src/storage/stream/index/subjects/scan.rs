//! Finding the subjects that a filter matches, within the [budget of work](crate::base::work).
//!
//! All subjects with the filter's literal prefix have to be looked at. A [`SubjectScan`] does that in steps, in the order of the
//! texts, while subjects come and go.

use std::sync::{Arc, Mutex, PoisonError};

use super::{Subject, SubjectId, Subjects};
use crate::base::subject::{has_wildcard, literal_prefix, matches, selects};
use crate::base::work::{self, WorkMeter};

/// The subjects that have come since a scan's last step.
pub(super) type Journal = Mutex<Vec<Box<[u8]>>>;

/// How far a scan with some filters has come.
#[derive(Debug, Default)]
pub(crate) struct SubjectScan {
    /// Filters that it has finished.
    done: usize,
    /// The last subject that it has passed with the next one.
    after: Option<Box<[u8]>>,
    journal: Option<Arc<Journal>>,
}

/// How a step has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scanned {
    All,
    /// Its work is used up.
    Paused,
    /// At a subject that the caller did not take. The next step begins with that.
    Stopped,
}

impl SubjectScan {
    /// Whether it has passed a subject that exactly one of its filters matches.
    pub(crate) fn has_passed(&self, filters: &[String], subject: &[u8]) -> bool {
        let passed = self.done + usize::from(self.after.as_deref().is_some_and(|after| subject <= after));
        filters.iter().take(passed).any(|filter| selects(filter.as_bytes(), subject))
    }
}

impl Subjects {
    /// Visits the subjects that `filter` matches, in order, until `each` says `false`. Returns `false` if that takes more than
    /// `work_max`.
    pub(crate) fn visit(&self, filter: &[u8], work_max: u64, each: impl FnMut(SubjectId, Subject) -> bool) -> bool {
        self.walk(filter, None, work_max, each).0 != Scanned::Paused
    }

    /// The next step of a scan, which has the same filters each time.
    pub(crate) fn scan(
        &self,
        scan: &mut SubjectScan,
        filters: &[impl AsRef<[u8]>],
        work_max: u64,
        mut each: impl FnMut(SubjectId, Subject) -> bool,
    ) -> Scanned {
        let meter = WorkMeter::start();
        while let Some(filter) = filters.get(scan.done) {
            let Some(left @ 1..) = work_max.checked_sub(meter.spent()) else { return Scanned::Paused };
            let (end, passed) = self.walk(filter.as_ref(), scan.after.as_deref(), left, &mut each);
            if end != Scanned::All {
                scan.after = passed.map(|id| self.text(id).into()).or(scan.after.take());
                return end;
            }
            work::count(1);
            (scan.done, scan.after) = (scan.done + 1, None);
        }
        Scanned::All
    }

    /// The subjects that have come since the last call for this scan, which may have passed their places.
    pub(crate) fn take_new(&self, scan: &mut SubjectScan) -> Vec<Box<[u8]>> {
        let journal = scan.journal.get_or_insert_with(|| {
            let (journal, mut all) = (Arc::default(), self.journals.borrow_mut());
            all.retain(|other| other.strong_count() > 0);
            all.push(Arc::downgrade(&journal));
            journal
        });
        std::mem::take(&mut journal.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn journal(&mut self, new: &[u8]) {
        let note = |journal: Arc<Journal>| journal.lock().unwrap_or_else(PoisonError::into_inner).push(new.into());
        self.journals.get_mut().retain(|journal| journal.upgrade().map(note).is_some());
    }

    /// Also returns the last subject that it has passed, where a walk can go on.
    #[inline]
    fn walk(
        &self,
        filter: &[u8],
        after: Option<&[u8]>,
        work_max: u64,
        mut each: impl FnMut(SubjectId, Subject) -> bool,
    ) -> (Scanned, Option<SubjectId>) {
        if !has_wildcard(filter) {
            let is_taken = self.find(filter).is_none_or(|id| each(id, self.get(id)));
            return (if is_taken { Scanned::All } else { Scanned::Stopped }, None);
        }
        let (prefix, meter) = (literal_prefix(filter), WorkMeter::start());
        let is_all_below = filter.len() == prefix.len() + 1 && filter.ends_with(b">");
        // That tells most subjects apart sooner than their tokens do.
        let suffix = memchr::memrchr2(b'*', b'>', filter).map_or(filter, |last| &filter[last + 1..]);
        let (mut end, mut passed) = (Scanned::All, None);
        let look = |id| {
            let text = self.text(id);
            if after.is_some() && !text.starts_with(prefix) {
                return false;
            }
            let is_match =
                if is_all_below { text.len() > prefix.len() } else { text.ends_with(suffix) && matches(filter, text) };
            if meter.spent() >= work_max {
                end = Scanned::Paused;
            } else if is_match && !each(id, self.get(id)) {
                end = Scanned::Stopped;
            } else {
                passed = Some(id);
                work::count_subject(text);
            }
            end == Scanned::All
        };
        match after {
            None => self.order.visit(prefix, |id| self.text(id), look),
            Some(_) => self.order.visit_after(after, |id| self.text(id), look),
        }
        (end, passed)
    }
}
