//! Settling: what limits demand without a publish, and the reads that decisions need.

use super::purge::SLICE_MESSAGES;
use super::removing::Details;
use super::*;
use crate::storage::branches::{Branch, reach};
use crate::storage::log::Detail;
use crate::storage::stream::change::Cause;
use crate::storage::stream::learning::Reading;

/// Messages that one call removes at most, so that it does not last.
pub(super) const SLICE: usize = 4096;
/// A message counts once more for each so many bytes of its subject, so that the record of a slice is small too.
const SLICE_SUBJECT_BYTES: usize = 64;

/// A subject is rare if it has no more than one of so many messages.
const RARE_STEP: u64 = 16;

/// A block that is to be read, and why.
#[derive(Debug)]
pub(super) struct BlockSearch {
    block: Block,
    target: Target,
}

/// What a block is read for. Owed messages, gathers, a recount and the oldest messages gain from every read.
#[derive(Debug, PartialEq, Eq)]
enum Target {
    Owed,
    /// Messages that leave markers.
    Overdue,
    /// The oldest messages of a subject that has too many.
    Crowd(Box<[u8]>),
    /// Those of a full subject, which a publish is to replace.
    Front(Box<[u8]>),
    /// The oldest messages of all subjects.
    Fronts,
    /// Messages to purge, for the search at this place.
    Gather(usize),
    /// The last message of a subject.
    Last(SubjectId),
    /// The messages after the known oldest ones.
    Head,
    /// The sizes of all messages, after a loss.
    Recount,
}

/// A block is wanted only for the messages of some subjects.
#[derive(Debug)]
pub(crate) struct SubjectSearch {
    pub(crate) filters: Vec<Box<[u8]>>,
    /// Where they may be: from the block on, or up to its end if the search goes backward.
    pub(crate) seqs: RangeInclusive<u64>,
    pub(crate) is_backward: bool,
}

impl Draft {
    /// Decides what limits demand and asks for what is missing to do so. To be called once per turn with entries or
    /// commits, and at [`Decider::next_deadline`]. The stream only lets go of what it need not know.
    pub fn settle(&mut self, stream: &mut Stream, now: &Clock, recorder: &mut impl Recorder) -> Settled {
        stream.forget_ids(now);
        if self.queue.shrink(now.tick()) {
            self.overlay.shrink();
            self.ids.shrink_to(1);
            stream.head.rest();
        }
        let vague = stream.first_vague();
        let settled = self.on(stream).settle(now, vague, recorder);
        self.review_catch_up(stream, now.tick(), &settled);
        settled
    }

    /// Details of the messages of the block that the last settle has asked for: of all that [`Stream::is_needed`],
    /// ascending. Messages that are not among them are [lost](Stream::lost).
    pub(crate) fn supply<'a>(
        &mut self,
        stream: &mut Stream,
        now: &Clock,
        details: impl IntoIterator<Item = Detail<'a>>,
        recorder: &mut impl Recorder,
    ) {
        let BlockSearch { block, target } = self.take_search();
        let reading = stream.reading(block, details);
        self.catch_up.note_reading(&reading);
        let head_max = match target {
            Target::Head => stream.head.len() + stream.grain.head,
            _ => stream.head.count_below(self.first) + stream.head_max(),
        };
        stream.learn_oldest(&reading, head_max);
        match &target {
            Target::Last(id) => stream.learn_last(&reading, *id),
            Target::Crowd(subject) | Target::Front(subject) => stream.learn_first(&reading, subject),
            Target::Owed | Target::Overdue | Target::Fronts | Target::Gather(_) | Target::Head | Target::Recount => {}
        }
        self.on(stream).use_reading(now, &reading, &target, recorder);
    }

    /// If the block that the last settle has asked for is at the front of a stream whose limits remove there: the numbers from
    /// its beginning on that are worth knowing, which include all that have gone unknown or are about to go.
    pub(crate) fn oldest_wanted(&self, stream: &Stream) -> Option<RangeInclusive<u64>> {
        let BlockSearch { block, target } = self.search.as_deref()?;
        let is_at_front = *target == Target::Head || *target == Target::Owed && block.from < self.first;
        let first_to_stay = self.first + self.excess_messages();
        let upto = stream.last.min((block.from + stream.grain.head as u64).max(first_to_stay) - 1);
        (is_at_front && self.config.evicts_oldest()).then_some(block.from..=upto)
    }

    /// As [`Draft::supply`], for a block that ends elsewhere among the [numbers that are wanted](Draft::oldest_wanted).
    pub(crate) fn supply_upto<'a>(
        &mut self,
        stream: &mut Stream,
        now: &Clock,
        upto: u64,
        details: impl IntoIterator<Item = Detail<'a>>,
        recorder: &mut impl Recorder,
    ) {
        self.search.as_mut().expect("a settle has asked for the block").block.upto = upto;
        self.supply(stream, now, details, recorder);
    }

    fn take_search(&mut self) -> BlockSearch {
        let search = *self.search.take().expect("a settle has asked for the block");
        self.fronts.iter_mut().for_each(|fronts| fronts.has_searched = matches!(search.target, Target::Front(_)));
        search
    }

    /// When a settle would give back the memory of changes that are committed.
    pub(crate) fn shrinks_at(&self) -> Option<Tick> {
        self.queue.shrinks_at()
    }

    /// Whether a purge or a rollup is under way, which may want more to be read after a settle is done.
    pub(crate) fn is_gathering(&self) -> bool {
        !self.gathers.is_empty()
    }

    /// Says if [`Draft::supply_matches`] would do for the block that the last settle has asked for.
    pub(crate) fn subject_search(&self, stream: &Stream) -> Option<SubjectSearch> {
        let BlockSearch { block, target } = self.search.as_deref()?;
        // The next message of a frequent subject is near, and a list of all of them is long.
        let if_rare = |id| {
            let subject = stream.subjects.get(id);
            (subject.last.saturating_sub(subject.first) / subject.count >= RARE_STEP).then_some(subject)
        };
        let (filter, seqs, is_backward) = match target {
            Target::Gather(place) => (&*self.gathers[*place].filter, block.from..=self.gathers[*place].last, false),
            Target::Crowd(text) | Target::Front(text) => {
                (&**text, block.from..=if_rare(stream.subjects.find(text)?)?.last.max(block.upto), false)
            }
            Target::Last(id) => (stream.subjects.text(*id), if_rare(*id)?.first.min(block.from)..=block.upto, true),
            Target::Owed => return self.owed_filters.search(&self.owed, block),
            Target::Overdue | Target::Fronts | Target::Head | Target::Recount => return None,
        };
        Some(SubjectSearch { filters: vec![filter.into()], seqs, is_backward })
    }

    /// Details, without times, of all messages in `seqs` that the filters of the [`SubjectSearch`] select, ascending. The
    /// range begins, or ends, where that of the search does.
    pub(crate) fn supply_matches<'a>(
        &mut self,
        stream: &mut Stream,
        now: &Clock,
        seqs: RangeInclusive<u64>,
        details: impl IntoIterator<Item = Detail<'a>>,
        recorder: &mut impl Recorder,
    ) {
        let BlockSearch { target, .. } = self.take_search();
        let block = Block { from: *seqs.start(), upto: *seqs.end(), position: None };
        let reading = Reading { missing: Vec::new(), ..stream.reading(block, details) };
        self.catch_up.note_reading(&reading);
        match &target {
            Target::Gather(place) => self.on(stream).take_matches(*place, &reading),
            Target::Last(id) => stream.learn_last(&reading, *id),
            Target::Crowd(subject) => {
                stream.learn_first(&reading, subject);
                let mut decider = self.on(stream);
                decider.remove_found(now, &reading, &target, recorder);
                decider.record(&[], Urgency::Now, recorder);
            }
            Target::Front(subject) => {
                stream.learn_first(&reading, subject);
                self.on(stream).extend_front(&reading);
            }
            Target::Owed => self.on(stream).account_matches(&reading, recorder),
            Target::Overdue | Target::Fronts | Target::Head | Target::Recount => unreachable!("it has no filter"),
        }
    }

    /// The numbers of the committed stream, perhaps without the time of its first message. Under steady traffic it always
    /// owes accounts, so those are taken from the entries that wait. `None` if some are still to be read for.
    #[must_use]
    pub(crate) fn committed_state(&self, stream: &Stream) -> Option<State> {
        let mut state = stream.rough_state();
        if stream.owed.is_empty() {
            return Some(state);
        }
        let mut gone = HashMap::<&[u8], u64, RandomState>::default();
        for change in self.queue.since(self.queue.applied()) {
            if let Change::Account { seq, size, subject, .. } = change
                && stream.owed.contains(seq)
            {
                state.bytes = state.bytes.saturating_sub(size.into());
                let count = gone.entry(subject).or_default();
                *count += 1;
                let counted = stream.subjects.find(subject).map(|id| stream.subjects.get(id).count);
                state.subjects -= u64::from(counted == Some(*count));
            }
        }
        (gone.values().sum::<u64>() == stream.owed.len()).then_some(state)
    }

    /// Whether all is decided that the limits demand, as far as that can be waited for, and every removed message has its
    /// account.
    #[must_use]
    pub(crate) fn is_settled(&self) -> bool {
        let keeps_limits = self.crowding.subjects.is_empty() && !self.has_too_many() && !self.has_too_many_bytes();
        (keeps_limits || self.crowding.is_endless())
            && !self.catch_up.has_work_left
            && self.owed.is_empty()
            && self.aging.overdue.is_empty()
    }
}

impl Decider<'_> {
    /// Takes a message that goes off what is left of a slice.
    #[inline]
    pub(super) fn spend(&self, budget: &mut usize, details: Option<Details<'_>>) {
        let subject = details.map_or(0, |details| self.draft.queue.subject(details.subject).len());
        *budget = budget.saturating_sub(1 + subject / SLICE_SUBJECT_BYTES);
    }

    fn settle(&mut self, now: &Clock, vague: Option<SubjectId>, recorder: &mut impl Recorder) -> Settled {
        let (mut budget, mut more_expire, mut unknown_age) = (SLICE, false, None);
        self.sweep_gathers(now);
        // What a subject had too many of goes first: what has expired since was still one of them.
        self.enforce_subjects(&mut budget);
        self.draft.crowding.note_lag(now.tick());
        if !self.draft.crowding.is_awaited() && !self.draft.aging.is_held {
            more_expire = self.expire(now, &mut budget, recorder);
            self.record(&[], Urgency::Now, recorder);
            let before = self.draft.messages();
            unknown_age = self.age(now, &mut budget, recorder);
            if self.draft.messages() < before && !self.draft.crowding.subjects.is_empty() {
                reach(Branch::CrowdedSubjectExpired);
            }
            // A steady stream ages all the time, and that must not double its flushes.
            self.record_lazily(recorder);
            // That may have relieved the subject that is to be read for next, or have emptied it.
            self.enforce_subjects(&mut budget);
        }
        self.write_off();
        self.forget_stale_fronts();
        self.enforce_size(&mut budget);
        self.record(&[], Urgency::Now, recorder);
        let Draft { first, last, messages, .. } = *self.draft;
        debug_assert_eq!(messages, self.live_in(first..=last), "as many messages as living numbers");
        self.draft.catch_up.has_work_left = budget == 0 || unknown_age.is_some();
        if budget == 0 {
            return Settled::Again;
        }
        if self.draft.queue.len() > 0 && self.draft.awaited.latest.is_none() {
            // That is applied at once, and the stream must not change between the request for a block and its details.
            return Settled::AfterCommit;
        }
        if self.draft.owed.is_empty() {
            self.draft.owed_filters = OwedFilters::default();
            self.draft.fronts.iter_mut().for_each(|fronts| fronts.forget_timeout(now.tick()));
        }
        let mut wanted = self.wanted(vague, unknown_age);
        let has_searched = self.draft.fronts.as_ref().is_some_and(|fronts| fronts.has_searched);
        if let Some((subject, seqs)) = self.front_search()
            && !(has_searched && matches!(wanted, Some((_, Some(_)))))
        {
            wanted = Some((Target::Front(subject), self.stream.block_from(*seqs.start(), *seqs.end())));
        }
        self.draft.search = None;
        match wanted {
            None if more_expire => Settled::AfterCommit,
            None => Settled::Done,
            Some((target, Some(block))) if self.draft.missed_upto <= self.draft.queue.applied() => {
                self.draft.search = Some(Box::new(BlockSearch { block, target }));
                Settled::Needs(block)
            }
            Some(_) => Settled::AfterCommit,
        }
    }

    /// What must be read next, and where if that is committed.
    fn wanted(&mut self, vague: Option<SubjectId>, unknown_age: Option<u64>) -> Option<(Target, Option<Block>)> {
        let stream = self.stream;
        for (target, seqs) in [(Target::Owed, &self.draft.owed), (Target::Overdue, &self.draft.aging.overdue)] {
            if let Some((from, upto)) = seqs.min().zip(seqs.max()) {
                // One message alone is read by itself.
                let narrowed = |block: Block| match seqs.count(from..=block.upto) {
                    1 => Block { upto: from, ..block },
                    _ => block,
                };
                return Some((target, stream.block_from(from, upto).map(narrowed)));
            }
        }
        if self.draft.crowding.is_awaited() {
            return self.wanted_for_crowd();
        }
        let fronts = self.advance_fronts().map(|from| (Target::Fronts, stream.block_from(from, stream.last)));
        if fronts.is_some() && self.draft.has_short_fronts() {
            return fronts;
        }
        if let Some(place) =
            self.draft.gathers.iter().position(|gather| !self.is_gathered(gather) && !gather.has_slice())
        {
            let gather = &self.draft.gathers[place];
            let block = stream.short_block_from(self.next_live(gather.next), gather.last, SLICE_MESSAGES as u64);
            return Some((Target::Gather(place), block));
        }
        // Owed messages still count on their subjects, so their accounts are applied first. The age limit goes first
        // too: readers wait for it, and each search may read the whole stream.
        if let Some(id) = vague.filter(|_| stream.owed.is_empty() && unknown_age.is_none()) {
            let subject = stream.subjects.get(id);
            return Some((Target::Last(id), stream.block_back(subject.first.max(stream.first), subject.last)));
        }
        let oldest = Some(self.draft.first).filter(|first| *first <= self.draft.last && self.details(*first).is_none());
        if let Some(seq) = oldest.or(unknown_age) {
            // The head has no gaps, and is not worth filling with many messages that are about to go.
            let from = stream.head.upto().max(stream.first - 1) + 1;
            let is_near = stream.live_in(from..=seq - 1) <= self.live_in(from..=seq - 1) + stream.grain.head as u64;
            let block = stream.short_block_from(from, stream.last, stream.grain.head as u64);
            return Some((Target::Head, block.filter(|_| is_near)));
        }
        let recount = self.uncounted().map(|rest| (Target::Recount, stream.block_from(*rest.start(), *rest.end())));
        fronts.or_else(|| self.wanted_for_crowd()).or(vague.map(|id| (Target::Last(id), None))).or(recount)
    }

    fn wanted_for_crowd(&mut self) -> Option<(Target, Option<Block>)> {
        let (text, from) = self.draft.crowding.subjects.first_key_value().map(|(text, from)| (text.clone(), *from))?;
        let seqs = self.seqs_of(&text, from);
        Some((Target::Crowd(text), self.stream.block_from(*seqs.start(), *seqs.end())))
    }

    /// Where the messages of a subject that has some may be, from a number on.
    pub(super) fn seqs_of(&mut self, text: &[u8], from: u64) -> RangeInclusive<u64> {
        let stream = self.stream;
        self.follow_subjects();
        let subject = self.subject(text).expect("the caller has counted its messages").subject;
        // The overlay has not heard what reads have taught the stream since.
        let learnt = stream.subjects.find(text).map_or(0, |id| stream.subjects.get(id).first);
        self.next_live(from.max(subject.first).max(learnt))..=subject.last
    }

    fn use_reading(&mut self, now: &Clock, reading: &Reading, target: &Target, recorder: &mut impl Recorder) {
        for range in &reading.missing {
            self.evict_range(range.clone(), Cause::Damage);
            self.draft.missed_upto = self.draft.queue.end();
        }
        let messages = self.draft.messages;
        self.remove_found(now, reading, target, recorder);
        self.count(reading);
        self.extend_fronts(reading);
        if let Target::Front(_) = target {
            self.extend_front(reading);
        }
        for place in 0..self.draft.gathers.len() {
            self.take_matches(place, reading);
        }
        let urgency = if self.draft.messages < messages { Urgency::Now } else { Urgency::RideAlong };
        self.record(&[], urgency, recorder);
    }

    /// Removes, or accounts for, what a read was to find.
    fn remove_found(&mut self, now: &Clock, reading: &Reading, target: &Target, recorder: &mut impl Recorder) {
        let stream = self.stream;
        for known in &reading.found {
            let (seq, details, subject) = (known.seq, Details::of(stream, known), stream.subjects.text(known.subject));
            if self.draft.owed.contains(seq) {
                self.account(seq, details, Cause::Other);
                continue;
            }
            if !self.is_live(seq) {
                continue;
            }
            match target {
                Target::Overdue if self.draft.aging.overdue.contains(seq) => {
                    self.retire(now, seq, Some(details), recorder)
                }
                Target::Crowd(crowded) if **crowded == *subject && self.is_too_many(subject, seq) => {
                    self.evict(seq, Some(details), Cause::Other);
                }
                _ => {}
            }
        }
        if let Target::Crowd(subject) = target {
            self.enforce_subject(subject);
            if let Some(from) = self.draft.crowding.subjects.get_mut(subject) {
                *from = reading.block.upto + 1;
            }
        }
    }

    /// Whether the oldest message of a subject has to go. Lost ones may still count: the last one is never too many.
    fn is_too_many(&mut self, subject: &[u8], seq: u64) -> bool {
        self.follow_subjects();
        let max = self.draft.config.max_per_subject.unwrap_or(u64::MAX);
        self.subject(subject).is_some_and(|view| view.subject.count > max && seq < view.subject.last)
    }
}
