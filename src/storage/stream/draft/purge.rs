//! Removing many messages on demand: purges, and messages that replace older ones.
//!
//! Everything that a purge or a rollup removes is one entry. Where subjects are not known message by message, the numbers
//! are gathered first, by reading.

use super::removing::Details;
use super::*;
use crate::base::subject::selects;
use crate::storage::stream::change::Cause;
use crate::storage::stream::learning::Reading;

/// Purges that one stream looks up messages for at the same time; others wait.
const GATHERS_MAX: usize = 16;
/// The search for a rollup ends when nobody has asked for it for this long, or for twice as long.
const SWEEP_NS: i64 = 5_000_000_000;
/// Bytes of the accounts that are made with the removal. Those of further messages follow in slices.
const KNOWN_BYTES_MAX: usize = 512 << 10;
/// Subjects that are looked at to find out where a search need begin and end.
const BOUNDING_SUBJECTS_MAX: usize = 4096;
/// Usual bytes of a recorded change, without its subject.
const CHANGE_BYTES: usize = 4;

/// Messages of some subjects, gathered by reading.
#[derive(Debug)]
pub(super) struct Gather {
    filter: Box<[u8]>,
    purpose: Purpose,
    /// Everything below has been looked at.
    pub(super) next: u64,
    upto: u64,
    /// The subjects have no later message that it concerns.
    pub(super) last: u64,
    found: Seqs,
    /// Those of them that an index has told all about, ascending. They need no read after their removal.
    known: Vec<Known>,
    /// What the accounts of all that an index has named would take.
    known_bytes: usize,
    /// It was asked for since the last sweep.
    is_wanted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// A purge.
    Purge,
    /// A message that replaces its subject: the filter is that, wildcards included, as in nats-server.
    Rollup,
}

impl Gather {
    pub(super) fn filter(&self) -> &[u8] {
        &self.filter
    }

    /// Takes all messages that it looks for, from where it was to the end of the reading.
    pub(super) fn take_matches(&mut self, stream: &Stream, reading: &Reading) {
        for known in &reading.found {
            self.found.insert(known.seq);
            self.known_bytes += CHANGE_BYTES + stream.subjects.text(known.subject).len();
            self.known.extend((self.known_bytes <= KNOWN_BYTES_MAX).then_some(*known));
        }
        self.next = reading.block.upto + 1;
    }

    /// A message of a block that is read.
    pub(super) fn look_at(&mut self, seq: u64, subject: &[u8]) {
        if (self.next..=self.upto).contains(&seq) && selects(&self.filter, subject) {
            self.found.insert(seq);
        }
    }

    /// A message is stored. A rollup replaces those too that come while it waits.
    #[inline]
    pub(super) fn follow(&mut self, seq: u64, subject: &[u8]) {
        if self.purpose == Purpose::Rollup && selects(&self.filter, subject) {
            self.found.insert(seq);
        }
    }

    /// A block has been read. `next_live` is the first message that the search has not looked at.
    pub(super) fn advance(&mut self, block: &Block, next_live: u64) {
        if block.from <= next_live {
            self.next = self.next.max(block.upto + 1);
        }
    }
}

/// A message to be removed, and what the stream knows of it.
type Victim = (u64, Option<Known>);

impl Decider<'_> {
    /// Removes messages. All go at once, and the count is exact. `None` if something has to be read first: settle, then
    /// ask again with the same request.
    ///
    /// # Errors
    /// The log has no room for the list of what a filter has chosen.
    pub fn purge(&mut self, purge: &Purge<'_>, recorder: &mut impl Recorder) -> Result<Option<Purged>, Full> {
        let upto = purge.below.map_or(self.draft.last, |below| below.saturating_sub(1).min(self.draft.last));
        let before = self.draft.messages;
        match purge.filter.filter(|filter| *filter != b">") {
            None => self.purge_upto(upto, purge.keep),
            Some(filter) => {
                let Some(mut victims) = self.victims(filter, Purpose::Purge, upto) else { return Ok(None) };
                victims.retain(|(seq, _)| self.is_live(*seq));
                victims.truncate((victims.len() as u64).saturating_sub(purge.keep) as usize);
                self.reserve_for(&victims, recorder)?;
                self.evict_all(victims);
            }
        }
        Ok(Some(Purged { count: before - self.draft.messages, after: self.record_request(recorder) }))
    }

    /// Removes everything up to a number but the newest `keep`.
    fn purge_upto(&mut self, upto: u64, keep: u64) {
        let first = self.draft.first;
        let live = self.live_in(first..=upto);
        let count = live.saturating_sub(keep);
        if count > 0 || keep == 0 {
            self.remove_missing(upto);
        }
        if count == 0 {
            return;
        }
        // The greatest number up to which `count` live.
        let (mut low, mut high) = (first, upto);
        while low < high && count < live {
            let middle = low + (high - low).div_ceil(2);
            if self.live_in(first..=middle) > count { high = middle - 1 } else { low = middle }
        }
        self.evict_range(first..=high, Cause::Other);
    }

    /// Records the removal of the messages up to a number that damage has taken from the front. That they are missing is
    /// not recorded, so that they are back when their file is: but not after a purge.
    pub(super) fn remove_missing(&mut self, upto: u64) {
        let is_damaged = !self.stream.damaged.is_empty() || self.draft.missed_upto > self.draft.queue.applied();
        let last = upto.min(self.draft.first - 1);
        if is_damaged && last > 0 {
            self.draft.queue.push(&Change::Remove { first: 1, last, cause: Cause::Other });
        }
    }

    /// What messages are going to replace, subject by subject. Nothing is changed yet, but searches may have been begun.
    #[inline]
    pub(super) fn replaced_by(&mut self, messages: &[Inbound<'_>]) -> Result<Vec<Victim>, RefusalReason> {
        let filters = || messages.iter().flat_map(Inbound::replaced_subjects);
        if filters().next().is_none() {
            return Ok(Vec::new());
        }
        let (upto, mut filters) = (self.draft.last, filters().collect::<Vec<_>>());
        filters.sort_unstable();
        filters.dedup();
        // All are looked for together, and no search is used up before all have ended.
        let mut is_found = true;
        for filter in &filters {
            is_found &= self.listed(filter, upto).is_some() || self.search_for(filter, Purpose::Rollup, upto).is_some();
        }
        if !is_found {
            return Err(RefusalReason::Unsettled);
        }
        Ok(filters
            .iter()
            .flat_map(|filter| self.victims(filter, Purpose::Rollup, upto).expect("it is found"))
            .collect())
    }

    /// Whether the log has room for the record that removes these messages.
    #[inline]
    pub(super) fn reserve_for(&self, victims: &[Victim], recorder: &impl Recorder) -> Result<(), Full> {
        let mut before = (0, None);
        let bytes = victims.iter().map(|(seq, known)| {
            let subject = known.map(|known| known.subject);
            let (seq_before, subject_before) = std::mem::replace(&mut before, (*seq, subject));
            match subject {
                None if *seq == seq_before + 1 => 0,
                Some(id) if subject != subject_before => CHANGE_BYTES + self.stream.subjects.text(id).len(),
                _ => CHANGE_BYTES,
            }
        });
        if victims.is_empty() || recorder.has_room_for_removals(bytes.sum()) { Ok(()) } else { Err(Full) }
    }

    #[inline]
    pub(super) fn evict_all(&mut self, victims: Vec<Victim>) {
        for (seq, known) in victims {
            if self.is_live(seq) {
                self.evict(seq, known.map(|known| Details::of(self.stream, &known)), Cause::Other);
            }
        }
    }

    /// Whether no message is left to be looked at.
    pub(super) fn is_gathered(&self, gather: &Gather) -> bool {
        self.live_in(gather.next..=gather.last) == 0
    }

    /// The messages up to a number that `filter` matches, ascending; `None` while they are being looked for.
    fn victims(&mut self, filter: &[u8], purpose: Purpose, upto: u64) -> Option<Vec<Victim>> {
        self.listed(filter, upto).or_else(|| {
            let place = self.search_for(filter, purpose, upto)?;
            let Gather { found, known, .. } = self.draft.gathers.swap_remove(place);
            // The subject of a message that has gone meanwhile may have gone too.
            let mut known = known.into_iter().filter(|known| self.is_live(known.seq)).peekable();
            Some(found.ranges().flatten().map(|seq| (seq, known.next_if(|known| known.seq == seq))).collect())
        })
    }

    /// The place of a search that has looked at everything up to a number; begins it if need be.
    fn search_for(&mut self, filter: &[u8], purpose: Purpose, upto: u64) -> Option<usize> {
        let is_this = |gather: &Gather| {
            (gather.purpose, &*gather.filter) == (purpose, filter)
                && (purpose == Purpose::Rollup || gather.upto == upto)
        };
        if let Some(place) = self.draft.gathers.iter().position(is_this) {
            self.draft.gathers[place].is_wanted = true;
            return self.is_gathered(&self.draft.gathers[place]).then_some(place);
        }
        if purpose == Purpose::Purge && self.draft.gathers.len() >= GATHERS_MAX {
            // Whoever has wanted the first one that has ended may have given up.
            let ended = self.draft.gathers.iter().position(|gather| self.is_gathered(gather));
            self.draft.gathers.remove(ended?);
        }
        let ((first, last), found, known) = (self.bounds_of(filter), Seqs::default(), Vec::new());
        let (filter, next, last) = (filter.into(), first.max(self.draft.first), last.min(upto));
        self.draft.gathers.push(Gather {
            filter,
            purpose,
            next,
            upto,
            last,
            found,
            known,
            known_bytes: 0,
            is_wanted: true,
        });
        None
    }

    /// No message that `filter` matches lies outside these numbers.
    fn bounds_of(&mut self, filter: &[u8]) -> (u64, u64) {
        self.follow_subjects();
        let (mut first, mut last, mut seen) = (u64::MAX, 0, 0);
        self.draft.overlay.visit(&self.stream.subjects, filter, |_, _, view| {
            (first, last, seen) = (first.min(view.subject.first), last.max(view.subject.last), seen + 1);
            seen < BOUNDING_SUBJECTS_MAX
        });
        if (1..BOUNDING_SUBJECTS_MAX).contains(&seen) { (first, last) } else { (0, u64::MAX) }
    }

    /// Ends the searches for rollups that were given up: each costs every publish a look.
    pub(super) fn sweep_gathers(&mut self, now: &Clock) {
        let Draft { gathers, next_sweep, .. } = self.draft;
        if !gathers.is_empty() && now.tick() >= *next_sweep {
            gathers.retain_mut(|gather| gather.purpose == Purpose::Purge || std::mem::take(&mut gather.is_wanted));
            *next_sweep = now.tick() + SWEEP_NS;
        }
    }

    /// Messages whose subject `filter` matches, ascending, if each of them is known.
    fn listed(&mut self, filter: &[u8], upto: u64) -> Option<Vec<Victim>> {
        self.follow_subjects();
        let (mut victims, mut is_known) = (Vec::new(), true);
        self.draft.overlay.visit(&self.stream.subjects, filter, |_, id, view| {
            is_known = view.is_listed();
            victims.extend(view.known().filter(|kept| kept.seq <= upto).map(|Kept { seq, size, record }| {
                (seq, id.map(|subject| Known { seq, time: 0, subject, size, record }))
            }));
            is_known
        });
        victims.sort_unstable_by_key(|(seq, _)| *seq);
        is_known.then_some(victims)
    }
}
