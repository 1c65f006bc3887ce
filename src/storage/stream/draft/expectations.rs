//! Publishes that expect the last message of a wildcard, within the [budget of work](crate::base::work).
//!
//! If finding the subjects of the filter takes more than a step, the publish waits while they are scanned. The result then follows
//! what is stored, so the next such publish finds it at once.

use super::*;
use crate::base::subject::{Signature, has_wildcard, matches};
use crate::base::work::{self, STEP, WorkMeter};
use crate::storage::stream::index::subjects::{Subject, SubjectScan};

/// Results that are kept, and for how many messages after their last use: each costs every publish a look.
const KEPT_MAX: usize = 16;
const AGE_MAX: u32 = 1 << 16;

/// Those of one stream.
#[derive(Debug, Default)]
pub(super) struct Expectations {
    searches: Vec<Search>,
}

#[derive(Debug, Default)]
struct Search {
    filter: Box<[u8]>,
    signature: Signature,
    /// Until it has ended.
    scan: Option<SubjectScan>,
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
        !self.searches.is_empty() && self.place_of(filter).is_some()
    }

    fn place_of(&self, filter: &[u8]) -> Option<usize> {
        let signature = Signature::of_filter(filter);
        self.searches.iter().position(|search| search.signature == signature && *search.filter == *filter)
    }

    /// A message is stored.
    #[inline]
    pub(super) fn follow(&mut self, seq: u64, subject: &[u8]) {
        if !self.searches.is_empty() {
            let signature = Signature::of_subject(subject);
            self.searches.retain_mut(|search| {
                if search.signature.may_select(signature) && matches(&search.filter, subject) {
                    search.last = seq;
                    subject.clone_into(&mut search.subject);
                }
                search.age += 1;
                search.age < AGE_MAX
            });
        }
    }

    fn begin(&mut self, filter: &[u8], upto: u64) {
        let (signature, scan) = (Signature::of_filter(filter), Some(SubjectScan::default()));
        self.searches.push(Search { filter: filter.into(), signature, scan, upto, ..Search::default() });
    }
}

impl Decider<'_> {
    /// Begins all searches that a batch needs, so that it is not checked again for each. Returns whether there are any.
    pub(super) fn begin_searches(&mut self, messages: &[Inbound<'_>]) -> bool {
        let expected = messages.iter().filter_map(|message| Some(message.checks.last_subject_seq.as_ref()?.filter));
        let Draft { expectations, last, .. } = self.draft;
        let (before, meter) = (expectations.searches.len(), WorkMeter::start());
        let wildcards = expected.filter(|filter| has_wildcard(filter));
        for filter in wildcards.clone() {
            if !expectations.has(filter)
                && (meter.is_step_done() || !self.stream.subjects.visit(filter, STEP, |_, _| true))
            {
                expectations.begin(filter, *last);
            }
        }
        // Each is compared with the other messages, which cannot be divided, but ends the turn's work.
        work::count(((wildcards.count() * messages.len()) as u64).min(STEP));
        expectations.searches.len() > before
    }

    /// Takes a step of the searches. Returns whether all have ended.
    pub(crate) fn advance_searches(&mut self) -> bool {
        let mut searches = self.draft.expectations.searches.iter_mut().filter(|search| search.scan.is_some());
        let meter = WorkMeter::start();
        searches.all(|search| !meter.is_step_done() && search.advance(self.stream))
    }

    /// Not while a batch waits, which needs the results for all its messages at once.
    pub(crate) fn forget_old_searches(&mut self) {
        let searches = &mut self.draft.expectations.searches;
        searches.drain(..searches.len().saturating_sub(KEPT_MAX));
    }

    /// The last message that `filter` matches, or zero, if its search has ended. Otherwise that begins or takes a step.
    #[cold]
    pub(super) fn searched_last(&mut self, filter: &[u8]) -> Option<u64> {
        let Draft { expectations, overlay, owed, last: upto, .. } = self.draft;
        if let Some(place) = expectations.place_of(filter) {
            let search = &mut expectations.searches[place];
            let last = search.advance(self.stream).then_some(search.last)?;
            let is_there = |view: SubjectView<'_>| view.last().is_some_and(|it| it.seq == last && !owed.contains(last));
            if last == 0 || overlay.get(&self.stream.subjects, &search.subject).is_some_and(is_there) {
                return Some(last);
            }
            expectations.searches.remove(place);
        }
        expectations.begin(filter, *upto);
        None
    }
}

impl Search {
    /// Takes a step. Returns whether it has ended.
    fn advance(&mut self, stream: &Stream) -> bool {
        let Self { filter, scan, upto, last, subject, age, .. } = self;
        *age = 0;
        let note = |id, found: Subject| {
            if found.last > *last {
                *last = found.last;
                stream.subjects.text(id).clone_into(subject);
            }
            true
        };
        // Only committed messages have their subjects there.
        scan.take_if(|scan| stream.last >= *upto && stream.subjects.scan(scan, &[filter], STEP, note) == Scanned::All);
        scan.is_none()
    }
}
