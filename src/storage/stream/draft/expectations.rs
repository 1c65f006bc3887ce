//! Publishes that expect the last message of a wildcard, within the [budget of work](crate::base::work).
//!
//! If finding the subjects of the filter takes more than a step, the publish waits while they are scanned. The result then follows
//! what is stored, so the next such publish finds it at once.

use super::*;
use crate::base::subject::{has_wildcard, matches};
use crate::base::work::{STEP, WorkMeter};
use crate::storage::stream::index::subjects::SubjectScan;

/// Results that are kept, and for how many messages after their last use: each costs every publish a look.
const KEPT_MAX: usize = 16;
const AGE_MAX: u32 = 1 << 16;

/// Those of one stream.
#[derive(Debug, Default)]
pub(super) struct Expectations {
    searches: Vec<Search>,
}

#[derive(Debug)]
struct Search {
    filter: Box<[u8]>,
    scan: SubjectScan,
    /// The scan is for the messages up to this one. Later ones are followed.
    upto: u64,
    /// The last match so far, or zero, and its subject.
    last: u64,
    subject: Vec<u8>,
    age: u32,
}

impl Expectations {
    #[inline]
    pub(super) fn has(&self, filter: &[u8]) -> bool {
        self.searches.iter().any(|search| *search.filter == *filter)
    }

    /// A message is stored.
    #[inline]
    pub(super) fn follow(&mut self, seq: u64, subject: &[u8]) {
        if !self.searches.is_empty() {
            self.searches.retain_mut(|search| {
                if matches(&search.filter, subject) {
                    search.last = seq;
                    subject.clone_into(&mut search.subject);
                }
                search.age += 1;
                search.age < AGE_MAX
            });
        }
    }

    /// Not while a batch waits, which needs the results for all its messages at once.
    pub(super) fn trim(&mut self) {
        self.searches.drain(..self.searches.len().saturating_sub(KEPT_MAX));
    }
}

impl Decider<'_> {
    /// Takes a step for the wildcards that a batch expects. Returns whether all can be checked in about one more.
    pub(super) fn search_for_batch(&mut self, messages: &[Inbound<'_>]) -> bool {
        let expected = messages.iter().filter_map(|message| Some(message.checks.last_subject_seq.as_ref()?.filter));
        let meter = WorkMeter::start();
        for filter in expected.filter(|filter| has_wildcard(filter)) {
            self.follow_subjects();
            let Draft { expectations, overlay, .. } = &*self.draft;
            // The usual few subjects are not worth remembering, and need not be committed.
            let is_cheap = meter.spent() < STEP
                && !expectations.has(filter)
                && overlay.visit(&self.stream.subjects, filter, None, |_, _, _| true) == Scanned::All;
            let spent = meter.spent();
            if !is_cheap && (self.search_last(filter).is_none() || meter.spent() > spent.max(4 * STEP)) {
                return false;
            }
        }
        true
    }

    /// Takes a step of the search for the last message that `filter` matches. Returns its number, or zero, once that is known.
    #[cold]
    pub(super) fn search_last(&mut self, filter: &[u8]) -> Option<u64> {
        let Draft { expectations: Expectations { searches }, overlay, owed, last: upto, .. } = self.draft;
        let place = searches.iter().position(|search| *search.filter == *filter).unwrap_or_else(|| {
            let (scan, subject) = Default::default();
            searches.push(Search { filter: filter.into(), scan, upto: *upto, last: 0, subject, age: 0 });
            searches.len() - 1
        });
        let (subjects, Search { scan, upto, last, subject, age, .. }) = (&self.stream.subjects, &mut searches[place]);
        *age = 0;
        // Only committed messages have their subjects there.
        if self.stream.last < *upto {
            return None;
        }
        let scanned = subjects.scan(scan, &[filter], STEP, |id, found| {
            if found.last > *last {
                *last = found.last;
                subjects.text(id).clone_into(subject);
            }
            true
        });
        if scanned != Scanned::All {
            return None;
        }
        let is_there = |view: SubjectView<'_>| view.last().is_some_and(|it| it.seq == *last && !owed.contains(it.seq));
        if *last == 0 || overlay.get(subjects, subject).is_some_and(is_there) {
            return Some(*last);
        }
        searches.remove(place);
        None
    }
}
