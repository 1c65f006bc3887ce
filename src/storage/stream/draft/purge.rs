//! Removing many messages on demand: purges, and messages that replace older ones.
//!
//! Where subjects are not known message by message, the numbers are gathered first, by reading. What a rollup removes is
//! one entry, and so is a purge, unless its filter matches more than a slice. Then it removes the oldest slice whenever
//! it has gathered one, so that neither a turn nor its memory grows with the stream.
//!
//! A slice records the account of each message, which a full disk has no room for. There the rest goes in one entry that
//! has only the numbers. The accounts follow as far as the reserve takes them, and only they make space come back.

use super::removing::Details;
use super::*;
use crate::base::subject::selects;
use crate::base::work::{self, STEP};
use crate::storage::stream::Scanned;
use crate::storage::stream::change::Cause;
use crate::storage::stream::learning::Reading;

/// Purges that one stream looks up messages for at the same time; others wait.
const GATHERS_MAX: usize = 16;
/// A search ends when nobody has asked for it for this long, or for twice as long.
const SWEEP_NS: i64 = 5_000_000_000;
/// Bytes of the accounts that are made with the removal. Those of further messages follow in slices.
const KNOWN_BYTES_MAX: usize = if cfg!(test) { 512 } else { 512 << 10 };
/// Messages whose details one search keeps: a slice, and what one answer of an index brings.
const KNOWN_MAX: usize = 1 << 16;
/// Messages that one entry of a purge with a filter removes at most.
const PURGE_SLICE: usize = 8192;
/// Deciding and applying a removal takes at least as long as so many looks at a subject.
const REMOVAL_WORK: u64 = 4;
/// Messages of each entry if there are more, and the bytes of their accounts.
pub(super) const SLICE_MESSAGES: usize = (STEP / REMOVAL_WORK) as usize;
const SLICE_BYTES: usize = 512 << 10;
/// Room that the log must have beside its reserve for a purge to record accounts: a slice, and some to spare.
const ACCOUNTS_ROOM_BYTES: usize = 2 * SLICE_BYTES;
/// Messages that a rollup looks through in the queue. If there are more, it waits for their commit and reads in slices.
const QUEUED_MAX: u64 = if cfg!(test) { 8 } else { 1024 };
/// Usual bytes of a recorded change, without its subject.
const CHANGE_BYTES: usize = 4;

/// Messages of some subjects, gathered by reading.
#[derive(Debug)]
pub(super) struct Gather {
    pub(super) filter: Box<[u8]>,
    purpose: Purpose,
    /// Everything below has been looked at.
    pub(super) next: u64,
    upto: u64,
    /// The subjects have no later message that it concerns.
    pub(super) last: u64,
    found: Seqs,
    /// Details of those, which need no read after their removal.
    known: BTreeMap<u64, Known>,
    /// The log was short of room, so there are no further slices.
    is_at_once: bool,
    /// Messages that slices have removed.
    removed: u64,
    /// The next slice waits until the changes up to this number are applied.
    sliced_upto: u64,
    /// It was asked for since the last sweep.
    is_wanted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// A purge that leaves the newest messages.
    Purge { keep: u64 },
    /// A message that replaces its subject: the filter is that, wildcards included, as in nats-server.
    Rollup,
}

impl Gather {
    /// A living message that was read, or that an index has named.
    fn look_at(&mut self, known: &Known, subject: &[u8]) {
        if (self.next..=self.upto).contains(&known.seq) && selects(&self.filter, subject) {
            self.found.insert(known.seq);
            if self.known.len() < KNOWN_MAX {
                self.known.insert(known.seq, *known);
            }
        }
    }

    /// Whether it has found more to remove than a slice. It reads no further then.
    pub(super) fn has_slice(&self) -> bool {
        let Purpose::Purge { keep } = self.purpose else { return false };
        let at_once = if self.removed == 0 { PURGE_SLICE } else { SLICE_MESSAGES };
        !self.is_at_once && self.found.len().saturating_sub(keep) > at_once as u64
    }

    fn is_for(&self, filter: &[u8], purpose: Purpose, upto: u64) -> bool {
        (self.purpose, &*self.filter) == (purpose, filter) && (purpose == Purpose::Rollup || self.upto == upto)
    }

    /// A message is stored. A rollup replaces those too that come while it waits.
    #[inline]
    pub(super) fn follow(&mut self, seq: u64, subject: &[u8]) {
        if self.purpose == Purpose::Rollup && selects(&self.filter, subject) {
            self.found.insert(seq);
        }
    }
}

/// A message to be removed, and what the stream knows of it.
pub(super) type Victim = (u64, Option<Known>);

impl Decider<'_> {
    /// Removes messages, and counts them exactly. `None` if something has to be read first, or only a slice has gone:
    /// settle, then ask again with the same request.
    ///
    /// # Errors
    /// The log has no room for the list of what a filter has chosen.
    pub fn purge(&mut self, purge: &Purge<'_>, recorder: &mut impl Recorder) -> Result<Option<Purged>, Full> {
        let upto = purge.below.map_or(self.draft.last, |below| below.saturating_sub(1).min(self.draft.last));
        let (before, mut in_slices) = (self.draft.messages, 0);
        match purge.filter.filter(|filter| *filter != b">") {
            None => self.purge_upto(upto, purge.keep),
            Some(filter) => {
                let Some((victims, removed)) = self.choose(filter, upto, purge.keep, recorder) else { return Ok(None) };
                in_slices = removed;
                work::count(victims.len() as u64);
                self.reserve_for(&victims, recorder)?;
                self.evict_all(victims);
            }
        }
        Ok(Some(Purged { count: in_slices + before - self.draft.messages, after: self.record_request(recorder) }))
    }

    /// What is left for a purge with a filter to remove, and how many its slices have removed. `None` until it is the rest.
    fn choose(
        &mut self,
        filter: &[u8],
        upto: u64,
        keep: u64,
        recorder: &mut impl Recorder,
    ) -> Option<(Vec<Victim>, u64)> {
        let purpose = Purpose::Purge { keep };
        let has_begun = self.draft.gathers.iter().any(|gather| gather.is_for(filter, purpose, upto));
        match (!has_begun).then(|| self.listed(filter, upto, Some(PURGE_SLICE as u64))) {
            Some(Ok(mut victims)) => {
                victims.retain(|(seq, _)| self.is_live(*seq));
                victims.truncate((victims.len() as u64).saturating_sub(keep) as usize);
                return Some((victims, 0));
            }
            Some(Err(Scanned::Paused)) => return None,
            Some(Err(_)) | None => {}
        }
        let place = self.search_for(filter, purpose, upto)?;
        let gather = &mut self.draft.gathers[place];
        if !recorder.has_room_beside_reserve(ACCOUNTS_ROOM_BYTES) {
            (gather.is_at_once, gather.known) = (true, BTreeMap::new());
        }
        if gather.has_slice() {
            self.purge_slice(place, recorder);
            return None;
        }
        if !self.is_gathered(&self.draft.gathers[place]) {
            return None;
        }
        let gather = self.draft.gathers.swap_remove(place);
        Some((self.victims_of(&gather, keep), gather.removed))
    }

    /// Removes the oldest slice of what a search has found, once the slice before is committed.
    fn purge_slice(&mut self, place: usize, recorder: &mut impl Recorder) {
        let gather = &self.draft.gathers[place];
        if gather.sliced_upto > self.draft.queue.applied() {
            return;
        }
        let (mut victims, mut bytes, mut next) = (Vec::new(), 0, 0);
        for seq in gather.found.ranges().flatten().take(SLICE_MESSAGES) {
            next = seq + 1;
            if self.is_live(seq) {
                let known = gather.known.get(&seq).copied();
                bytes += known.map_or(0, |known| self.account_bytes(&known));
                victims.push((seq, known));
            }
            if bytes > SLICE_BYTES {
                break;
            }
        }
        self.draft.owed_filters.note(&gather.filter, &victims);
        let count = victims.len() as u64;
        work::count(count * REMOVAL_WORK);
        self.evict_all(victims);
        self.record_request(recorder);
        let gather = &mut self.draft.gathers[place];
        gather.found.remove_below(next);
        gather.known = gather.known.split_off(&next);
        (gather.removed, gather.sliced_upto) = (gather.removed + count, self.draft.queue.end());
    }

    /// The living messages that a search has found, ascending, without the newest `keep`.
    fn victims_of(&mut self, gather: &Gather, keep: u64) -> Vec<Victim> {
        let live: u64 = gather.found.ranges().map(|range| self.live_in(range)).sum();
        let seqs = gather.found.ranges().flatten().filter(|seq| self.is_live(*seq));
        let mut bytes = 0;
        let victim = |seq| {
            let known = gather.known.get(&seq).copied();
            bytes += known.map_or(0, |known| self.account_bytes(&known));
            (seq, known.filter(|_| bytes <= KNOWN_BYTES_MAX))
        };
        let victims: Vec<_> = seqs.take(live.saturating_sub(keep) as usize).map(victim).collect();
        self.draft.owed_filters.note(&gather.filter, &victims);
        victims
    }

    /// What the account of a living message takes at most. The subject of another one may have gone.
    fn account_bytes(&self, known: &Known) -> usize {
        CHANGE_BYTES + self.stream.subjects.text(known.subject).len()
    }

    /// Takes a reading that has all messages of its block that a search looks for. One that begins further on is of no
    /// use: a slice from there would remove newer messages of a subject first, and bring back an older value.
    pub(super) fn take_matches(&mut self, place: usize, reading: &Reading) {
        let next = self.draft.gathers[place].next;
        if reading.block.upto < next || reading.block.from > self.next_live(next) {
            return;
        }
        for known in &reading.found {
            if self.is_live(known.seq) {
                self.draft.gathers[place].look_at(known, self.stream.subjects.text(known.subject));
            }
        }
        self.draft.gathers[place].next = reading.block.upto + 1;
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
        let is_damaged = !self.stream.losses.damaged.is_empty() || self.draft.missed_upto > self.draft.queue.applied();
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
            is_found &=
                self.listed(filter, upto, None).is_ok() || self.search_for(filter, Purpose::Rollup, upto).is_some();
        }
        if !is_found {
            return Err(RefusalReason::Unsettled);
        }
        let victims = filters.iter().flat_map(|filter| {
            self.listed(filter, upto, None).unwrap_or_else(|_| {
                let place = self.search_for(filter, Purpose::Rollup, upto).expect("it has ended");
                let gather = self.draft.gathers.swap_remove(place);
                self.victims_of(&gather, 0)
            })
        });
        Ok(victims.collect())
    }

    /// Whether the log has room for the record that removes these messages.
    #[inline]
    pub(super) fn reserve_for(&self, victims: &[Victim], recorder: &impl Recorder) -> Result<(), Full> {
        let mut before = (0, None);
        let bytes = victims.iter().map(|(seq, known)| {
            let subject = known.map(|known| known.subject);
            let (seq_before, subject_before) = std::mem::replace(&mut before, (*seq, subject));
            match known {
                None if *seq == seq_before + 1 => 0,
                Some(known) if subject != subject_before => self.account_bytes(known),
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

    /// The place of a search that has looked at everything up to a number, or has found a slice; begins it if need be.
    fn search_for(&mut self, filter: &[u8], purpose: Purpose, upto: u64) -> Option<usize> {
        if let Some(place) = self.draft.gathers.iter().position(|gather| gather.is_for(filter, purpose, upto)) {
            self.draft.gathers[place].is_wanted = true;
            let gather = &self.draft.gathers[place];
            return (self.is_gathered(gather) || gather.has_slice()).then_some(place);
        }
        if purpose != Purpose::Rollup && self.draft.gathers.len() >= GATHERS_MAX {
            // Whoever has wanted the first one that has ended may have given up.
            let has_ended = |gather: &Gather| gather.removed == 0 && self.is_gathered(gather);
            let ended = self.draft.gathers.iter().position(has_ended);
            self.draft.gathers.remove(ended?);
        }
        let (first, last) = self.bounds_of(filter);
        let mut gather = Gather {
            filter: filter.into(),
            purpose,
            next: first.max(self.draft.first),
            upto,
            last: last.min(upto),
            found: Seqs::default(),
            known: BTreeMap::new(),
            is_at_once: false,
            removed: 0,
            sliced_upto: 0,
            is_wanted: true,
        };
        let is_complete = purpose == Purpose::Rollup && self.gather_queued(&mut gather);
        self.draft.gathers.push(gather);
        is_complete.then(|| self.draft.gathers.len() - 1)
    }

    /// Takes from the queue what no read would find before its commit. Returns whether that was all.
    fn gather_queued(&self, gather: &mut Gather) -> bool {
        let (queue, first) = (&self.draft.queue, gather.next.max(self.stream.last + 1));
        if gather.last.checked_sub(first).is_none_or(|further| further >= QUEUED_MAX) {
            return false;
        }
        for message in (first..=gather.last).filter_map(|seq| queue.message(seq)) {
            gather.follow(message.seq, queue.subject(queue::Subject::Queued(message.subject)));
        }
        gather.last = self.stream.last;
        self.is_gathered(gather)
    }

    /// No message that `filter` matches lies outside these numbers.
    fn bounds_of(&mut self, filter: &[u8]) -> (u64, u64) {
        self.follow_subjects();
        let (mut first, mut last) = (u64::MAX, 0);
        let probed = self.draft.overlay.visit(&self.stream.subjects, filter, Some(STEP), |_, _, view| {
            (first, last) = (first.min(view.subject.first), last.max(view.subject.last));
            true
        });
        if probed == Scanned::All && first < u64::MAX { (first, last) } else { (0, u64::MAX) }
    }

    /// Ends the searches that were given up: each costs every publish a look.
    pub(super) fn sweep_gathers(&mut self, now: &Clock) {
        let Draft { gathers, next_sweep, .. } = self.draft;
        if !gathers.is_empty() && now.tick() >= *next_sweep {
            gathers.retain_mut(|gather| std::mem::take(&mut gather.is_wanted));
            *next_sweep = now.tick() + SWEEP_NS;
        }
    }

    /// Messages whose subject `filter` matches, ascending, if each of them is known and they are `most` or fewer.
    /// After [`Scanned::Paused`] a later call may tell.
    fn listed(&mut self, filter: &[u8], upto: u64, most: Option<u64>) -> Result<Vec<Victim>, Scanned> {
        self.follow_subjects();
        let (mut victims, mut is_known) = (Vec::new(), true);
        let probed = self.draft.overlay.visit(&self.stream.subjects, filter, most, |_, id, view| {
            victims.extend(view.known().filter(|kept| kept.seq <= upto).map(|Kept { seq, size, record }| {
                (seq, id.map(|subject| Known { seq, time: 0, subject, size, record }))
            }));
            is_known = view.is_listed() && most.is_none_or(|most| victims.len() as u64 <= most);
            is_known
        });
        victims.sort_unstable_by_key(|(seq, _)| *seq);
        if is_known && probed == Scanned::All { Ok(victims) } else { Err(probed) }
    }
}
