//! Publishing: checks, duplicates and limits that refuse; then the entry with all that a message causes.

use super::*;
use crate::base::subject::{SubjectList, has_wildcard};
use crate::storage::stream::change::Cause;
use crate::storage::stream::dedup::DISTANCE_MAX;

/// What the earlier messages of an atomic batch will have done when a later one is looked at.
#[derive(Default)]
struct Ahead<'a> {
    count: u64,
    bytes: u64,
    last_id: Option<u128>,
    ids: hashbrown::HashSet<u128, RandomState>,
    /// Messages by subject.
    subjects: HashMap<&'a [u8], u64, RandomState>,
    written: SubjectList<'a>,
    /// Messages and bytes of them that give way.
    replaced: (u64, u64),
}

impl Ahead<'_> {
    fn count_on(ahead: Option<&Self>, subject: &[u8]) -> u64 {
        ahead.and_then(|ahead| ahead.subjects.get(subject)).copied().unwrap_or(0)
    }
}

/// What passed the checks.
enum Passed {
    Store { size: u32 },
    Duplicate { seq: u64 },
}

impl Decider<'_> {
    /// Stores a message, or refuses it, or recognises it as a duplicate.
    ///
    /// # Errors
    /// The refusal and what it waits for; nothing has changed. After [`RefusalReason::Unsettled`]: settle, then call
    /// again before any other publish.
    #[inline]
    pub fn admit(
        &mut self,
        now: &Clock,
        message: &Inbound<'_>,
        recorder: &mut impl Recorder,
    ) -> Result<Admitted, Refused> {
        let Stamp { seq, time } = match message.numbering {
            Numbering::Next => Stamp { seq: self.draft.last + 1, time: now.time() },
            Numbering::Copied(stamp) | Numbering::Restored(stamp) => stamp,
        };
        let stamp = Stamp { seq, time: self.time(time) };
        if seq <= self.draft.last || seq >= config::SEQ_MAX {
            return Err(self.draft.refused(RefusalReason::LastSeq { last: self.draft.last }));
        }
        if !matches!(message.numbering, Numbering::Restored(_))
            && let Passed::Duplicate { seq } = self.check(now, message, None).map_err(|why| self.draft.refused(why))?
        {
            return Ok(Admitted {
                seq,
                time: stamp.time,
                duplicate: true,
                after: self.draft.pending_of(self.stream, seq),
            });
        }
        self.append(stamp, std::slice::from_ref(message), None, recorder).map_err(|why| self.draft.refused(why))
    }

    /// Stores a run of messages in one entry, with the outcome of [admitting](Self::admit) one after the other, and sets their
    /// numbers and times. It ends before the first that is not stored at once. Returns how many it has stored, and what
    /// their acknowledgements wait for.
    pub fn admit_run(
        &mut self,
        now: &Clock,
        messages: &mut [Message<'_>],
        recorder: &mut impl Recorder,
    ) -> Option<(usize, Pending)> {
        recorder.reserve(messages).ok()?;
        self.stream.prefetch_ids(messages.iter().filter_map(|message| message.id));
        let Config { max_messages, max_bytes, max_per_subject, .. } = *self.draft.config;
        let is_limited = max_messages.or(max_bytes).or(max_per_subject).is_some();
        // Removals have no reserved space, so a run ends early if they outgrow it.
        let mut budget = limits::PUBLISH_SLICE + 2 * messages.len();
        let (time, mut count) = (self.time(now.time()), 0);
        for record in &mut *messages {
            let message = Inbound::plain(record);
            if budget < limits::PUBLISH_SLICE || !matches!(self.check(now, &message, None), Ok(Passed::Store { .. })) {
                break;
            }
            (record.seq, record.time) = (self.draft.last + 1, time);
            self.push(Stamp { seq: record.seq, time }, &message);
            if is_limited {
                self.enforce_limits(std::slice::from_ref(record), &mut budget);
            }
            count += 1;
        }
        (count > 0).then(|| (count, self.record(&messages[..count], Urgency::Now, recorder)))
    }

    /// Stores all messages of an atomic batch, or none. They get the next numbers; the answer is that of the last.
    /// One that replaces the whole stream has to be the first, and one that replaces its subject the first of that.
    ///
    /// # Errors
    /// The first message refused, and why; nothing has changed.
    pub fn admit_batch(
        &mut self,
        now: &Clock,
        messages: &[Inbound<'_>],
        recorder: &mut impl Recorder,
    ) -> Result<Admitted, BatchRefused> {
        if self.begin_searches(messages) {
            return Err(BatchRefused { index: 0, refused: self.draft.refused(RefusalReason::Unsettled) });
        }
        let mut ahead = Ahead { last_id: self.draft.last_id, ..Ahead::default() };
        for (index, message) in messages.iter().enumerate() {
            assert!(message.numbering == Numbering::Next, "a batch gets its numbers here");
            let why = match self.check(now, message, Some(&ahead)) {
                Ok(Passed::Store { size }) => {
                    self.look_ahead(&mut ahead, message, size);
                    continue;
                }
                Ok(Passed::Duplicate { seq }) => RefusalReason::DuplicateInBatch { original: Some(seq) },
                Err(why) => why,
            };
            return Err(BatchRefused { index, refused: self.draft.refused(why) });
        }
        let stamp = Stamp { seq: self.draft.last + 1, time: self.time(now.time()) };
        let outcome = self.append(stamp, messages, None, recorder);
        outcome.map_err(|why| BatchRefused { index: 0, refused: self.draft.refused(why) })
    }

    /// Whether a message would be a duplicate, or what it expects in vain. Nothing is searched for or read.
    pub(crate) fn foresee(&mut self, now: &Clock, message: &Inbound<'_>) -> Result<bool, RefusalReason> {
        let mut probe = Inbound { unwanted: true, ..*message };
        probe.checks.last_subject_seq.take_if(|expected| has_wildcard(expected.filter));
        self.check(now, &probe, None).map(|passed| matches!(passed, Passed::Duplicate { .. }))
    }

    /// Timestamps never go back within a stream.
    pub(super) fn time(&self, time: Time) -> Time {
        self.draft.last_time.map_or(time, |last| last.max(time))
    }

    /// Makes the entry of messages that have passed their checks, numbered from `first` on. `instead` is a message that
    /// goes with that.
    #[inline]
    pub(super) fn append(
        &mut self,
        first: Stamp,
        messages: &[Inbound<'_>],
        instead: Option<(u64, removing::Details<'_>)>,
        recorder: &mut impl Recorder,
    ) -> Result<Admitted, RefusalReason> {
        let replaced = self.replaced_by(messages)?;
        self.reserve_for(&replaced, recorder).map_err(|Full| RefusalReason::Full)?;
        let (one, many);
        let records: &[Message<'_>] = match messages {
            [message] if !message.unwanted => {
                one = [message.record(first.seq, first.time)];
                &one
            }
            _ => {
                let wanted = (first.seq..).zip(messages).filter(|(_, message)| !message.unwanted);
                many = Vec::from_iter(wanted.map(|(seq, message)| message.record(seq, first.time)));
                &many
            }
        };
        if !records.is_empty() {
            recorder.reserve(records).map_err(|Full| RefusalReason::Full)?;
        }

        // Nothing is refused from here on.
        if messages.first().is_some_and(|message| message.rollup == Rollup::Stream) {
            self.remove_missing(self.draft.last);
            self.clear(Cause::Other);
        }
        for (seq, message) in (first.seq..).zip(messages) {
            self.push(Stamp { seq, ..first }, message);
        }
        if let Some((seq, details)) = instead {
            self.evict(seq, Some(details), Cause::Other);
        }
        self.evict_all(replaced);
        self.enforce_limits(records, &mut { limits::PUBLISH_SLICE });
        let after = self.record(records, Urgency::Now, recorder);
        Ok(Admitted { seq: self.draft.last, time: first.time, duplicate: false, after })
    }

    /// Removes what has to give way to these new messages.
    #[inline]
    fn enforce_limits(&mut self, stored: &[Message<'_>], budget: &mut usize) {
        for message in stored {
            self.enforce_subject(message.subject);
        }
        self.draft.crowding.note_publish();
        self.enforce_size(budget);
    }

    /// Every message enters a stream here.
    #[inline(always)]
    fn push(&mut self, Stamp { seq, time }: Stamp, message: &Inbound<'_>) {
        let draft = &mut *self.draft;
        let before = draft.last;
        let skipped = before + 1..=seq - u64::from(!message.unwanted);
        if draft.messages == 0 {
            draft.first = skipped.end() + 1;
        } else if !skipped.is_empty() {
            draft.doomed.insert_range(skipped);
        }
        (draft.last, draft.last_time) = (seq, Some(time));
        // Numbers that no message has come for leave the last id, until a restart, as on nats-server.
        if !message.subject.is_empty() {
            draft.last_id = message.id;
        }
        if let Some(id) = message.id.filter(|_| draft.config.duplicate_window > 0) {
            draft.ids.insert(id, (seq, time));
        }
        if message.unwanted {
            return draft.queue.push(&Change::Skip { seq, time, id: message.id });
        }
        let stored = draft.config.stored(&message.record(seq, time));
        draft.gathers.iter_mut().for_each(|gather| gather.follow(seq, stored.subject));
        draft.expectations.follow(seq, message.subject);
        if let Some(fronts) = &mut draft.fronts {
            fronts.follow(before, stored.subject, Kept { seq, size: stored.size, record: stored.size });
        }
        draft.messages += 1;
        draft.bytes += u64::from(stored.size);
        draft.catch_up.note_publish(stored.size);
        draft.queue.push_message(stored);
    }

    /// Inlined, so that a run pays for no check that its messages cannot ask for. That holds while no call here is given all of `message`.
    #[inline(always)]
    fn check(
        &mut self,
        now: &Clock,
        message: &Inbound<'_>,
        ahead: Option<&Ahead<'_>>,
    ) -> Result<Passed, RefusalReason> {
        let checks = &message.checks;
        let id = message.id.filter(|_| self.draft.config.duplicate_window > 0);
        let original = id.and_then(|id| self.original(now, id));
        if let Some(seq) = original.filter(|_| checks.is_replicated) {
            return Ok(Passed::Duplicate { seq });
        }
        let last = self.draft.last + ahead.map_or(0, |ahead| ahead.count);
        let expects_other_last = checks.last_seq.is_some_and(|expected| expected != last);
        if let Some(expected) =
            checks.last_subject_seq.as_ref().filter(|_| !(expects_other_last && checks.is_replicated))
        {
            let last = self.last_matching(expected.filter, ahead)?;
            if last != expected.seq {
                return Err(RefusalReason::LastSubjectSeq { last });
            }
        }
        if expects_other_last {
            return Err(RefusalReason::LastSeq { last });
        }
        if let Some(id) = id {
            if ahead.is_some_and(|ahead| ahead.ids.contains(&id)) {
                return Err(RefusalReason::DuplicateInBatch { original: None });
            }
            if let Some(seq) = original {
                return Ok(Passed::Duplicate { seq });
            }
            if last >= DISTANCE_MAX && self.has_id_before(now, last + 1 - DISTANCE_MAX) {
                return Err(RefusalReason::IdsTooFarApart);
            }
        }
        let last_id = ahead.map_or(self.draft.last_id, |ahead| ahead.last_id);
        if checks.last_id.is_some() && checks.last_id != last_id {
            return Err(RefusalReason::LastId);
        }
        let config = &*self.draft.config;
        if message.subject.is_empty() || message.subject.len().max(message.reply.len()) > SUBJECT_BYTES_MAX {
            return Err(RefusalReason::BadSubject);
        }
        if config.max_message_bytes.is_some_and(|max| message.headers.len() + message.payload.len() > max as usize) {
            return Err(RefusalReason::MessageTooLarge);
        }
        if message.expires.is_some_and(|time| time != NEVER) && !config.allow_expiry {
            return Err(RefusalReason::ExpiryNotAllowed);
        }
        if last + 1 >= config::SEQ_MAX {
            return Err(RefusalReason::LastSeq { last: self.draft.last });
        }
        let size = config.accounting.size(&Parts::of(&message.record(last + 1, 0)));
        if message.unwanted {
            return Ok(Passed::Store { size });
        }
        if now.uncertainty_ns() > 0
            && message.numbering == Numbering::Next
            && may_expire_early(now, message.expires, config.max_age)
        {
            return Err(RefusalReason::TimeUncertain);
        }
        if !self.stream.subjects.has_room() {
            return Err(RefusalReason::Full);
        }
        if self.draft.is_overrun() {
            return Err(RefusalReason::Unsettled);
        }
        if config.refuses_when_full() {
            self.check_room(message.subject, message.rollup, size, ahead)?;
        }
        if self.draft.config.max_per_subject > Some(self.stream.grain.kept_per_subject)
            && self.is_subject_full(message.subject, ahead)
            && self.awaits_front(now.tick(), message.subject, Ahead::count_on(ahead, message.subject))
        {
            return Err(RefusalReason::Unsettled);
        }
        Ok(Passed::Store { size })
    }

    /// The message that came with this id within the window.
    fn original(&self, now: &Clock, id: u128) -> Option<u64> {
        let window = self.draft.config.duplicate_window;
        match self.draft.ids.get(&id) {
            Some((seq, time)) => (now.tick_of(*time) + window > now.tick()).then_some(*seq),
            None => self.stream.dedup.as_ref()?.find_within(id, now, window),
        }
    }

    /// Whether a message before this one may have an id within the window.
    fn has_id_before(&self, now: &Clock, seq: u64) -> bool {
        let window = self.draft.config.duplicate_window;
        let oldest = self.stream.dedup.as_ref().and_then(|dedup| dedup.oldest_within(now, window));
        oldest.is_some_and(|oldest| oldest < seq)
            || self.stream.last < seq && self.draft.ids.values().any(|(queued, _)| *queued < seq)
    }

    /// The limits of a stream that discards new messages.
    fn check_room(
        &mut self,
        subject: &[u8],
        rollup: Rollup,
        size: u32,
        ahead: Option<&Ahead<'_>>,
    ) -> Result<(), RefusalReason> {
        // One of the same subject gives way to it.
        let replaces = self.is_subject_full(subject, ahead);
        let Draft { config, messages, bytes, owed, .. } = &*self.draft;
        if replaces && !owed.is_empty() && self.subject(subject).is_some_and(|view| !view.is_listed()) {
            return Err(RefusalReason::Unsettled);
        }
        let is_barred = replaces && config.discard_new_per_subject && rollup == Rollup::Nothing;
        // In a batch nats-server names the limits of the whole stream first.
        if is_barred && ahead.is_none() {
            return Err(RefusalReason::MaxPerSubject);
        }
        let replaces = replaces && !is_barred;
        let (count, more, replaced) = ahead.map_or((0, 0, (0, 0)), |ahead| (ahead.count, ahead.bytes, ahead.replaced));
        // A stream above a lowered limit still takes a message that does not let it grow.
        let limit = |max: u64, present: u64| if ahead.is_none() { max.max(present) } else { max };
        if let Some(max) = config.max_messages.map(|max| limit(max, *messages))
            && messages + count + 1 > max.saturating_add(replaced.0 + u64::from(replaces))
        {
            return Err(RefusalReason::MaxMessages);
        }
        if let Some(max) = config.max_bytes.map(|max| limit(max, *bytes)) {
            let gone = replaced.1 + if replaces { self.oldest_size(subject) } else { 0 };
            if bytes + more + u64::from(size) > max.saturating_add(gone) {
                // Owed messages might make this wrong: then it is no answer yet.
                return Err(if owed.is_empty() { RefusalReason::MaxBytes } else { RefusalReason::Unsettled });
            }
        }
        if is_barred { Err(RefusalReason::MaxPerSubject) } else { Ok(()) }
    }

    /// Whether storing a message would remove about as much as it adds.
    pub(crate) fn frees_as_much(&mut self, message: &Inbound<'_>) -> bool {
        /// A message of this size may replace any other, so that a key can be deleted however short its value is.
        const MARKER_BYTES: u64 = 256;

        let size = u64::from(self.draft.config.accounting.size(&Parts::of(&message.record(self.draft.last + 1, 0))));
        let Draft { ref config, messages, bytes, first, .. } = *self.draft;
        let discards = config.discard == config::Discard::Old;
        if message.unwanted || discards && config.max_bytes.is_some_and(|max| bytes + size > max) {
            return true;
        }
        let is_full = discards && config.max_messages.is_some_and(|max| messages >= max);
        let freed = if messages == 0 {
            return false;
        } else if message.rollup == Rollup::Stream {
            bytes
        } else if message.rollup == Rollup::Subject && self.count_on(message.subject) > 0 {
            let live = |view: SubjectView<'_>| {
                view.known().filter(|kept| self.is_live(kept.seq)).map(|kept| u64::from(kept.size)).sum::<u64>()
            };
            self.subject(message.subject).map_or(0, live).max(self.oldest_size(message.subject))
        } else if self.is_subject_full(message.subject, None) {
            self.oldest_size(message.subject)
        } else if is_full {
            self.details(first).map_or(bytes / messages, |oldest| u64::from(oldest.size))
        } else {
            return false;
        };
        size <= freed.max(MARKER_BYTES)
    }

    /// Whether storing a message would make the indexes take more memory: for its id, its subject or its time to live.
    /// What takes the place of one that has gone does not count, nor do the first few.
    pub(crate) fn grows_indexes(&mut self, now: &Clock, message: &Inbound<'_>) -> bool {
        let window = self.draft.config.duplicate_window;
        if let Some(id) = message.id.filter(|_| window > 0) {
            if self.original(now, id).is_some() {
                return false;
            }
            if self.stream.dedup.as_ref().is_some_and(|dedup| !dedup.has_spare_room(now, window)) {
                return true;
            }
        }
        if message.unwanted || message.rollup == Rollup::Stream {
            return false;
        }
        if self.count_on(message.subject) == 0 && !self.stream.subjects.has_spare_room() {
            return true;
        }
        message.expires.is_some() && message.rollup == Rollup::Nothing && !self.is_subject_full(message.subject, None)
    }

    fn is_subject_full(&mut self, subject: &[u8], ahead: Option<&Ahead<'_>>) -> bool {
        let Some(max) = self.draft.config.max_per_subject else { return false };
        self.count_on(subject) + Ahead::count_on(ahead, subject) >= max
    }

    /// Messages of a subject that live, as far as that is known.
    pub(super) fn count_on(&mut self, subject: &[u8]) -> u64 {
        self.follow_subjects();
        let Some(view) = self.subject(subject) else { return 0 };
        let owed = &self.draft.owed;
        let gone = if owed.is_empty() { 0 } else { view.known().filter(|kept| owed.contains(kept.seq)).count() };
        view.subject.count - gone as u64
    }

    /// Size of a subject's oldest message; zero where that is not known (see [`Config::max_per_subject`]).
    fn oldest_size(&self, subject: &[u8]) -> u64 {
        let Some(view) = self.subject(subject) else { return 0 };
        let size = if view.is_listed() {
            view.known().find(|kept| self.is_live(kept.seq)).map(|kept| kept.size)
        } else {
            let (id, mut oldest) = (self.stream.subjects.find(subject), self.stream.head.iter());
            oldest.find(|known| Some(known.subject) == id && self.is_live(known.seq)).map(|known| known.size)
        };
        size.map_or(0, u64::from)
    }

    /// Number of the last message that `filter` matches; zero if there is none.
    fn last_matching(&mut self, filter: &[u8], ahead: Option<&Ahead<'_>>) -> Result<u64, RefusalReason> {
        if let Some(place) = ahead.and_then(|ahead| ahead.written.last_selected(filter, usize::MAX)) {
            return Ok(self.draft.last + 1 + place as u64);
        }
        self.follow_subjects();
        let (mut last, mut bound) = (0, 0);
        let note = |_: &[u8], _, SubjectView { subject, .. }: SubjectView<'_>| {
            let is_known = subject.is_exact && !self.draft.owed.contains(subject.last);
            let highest = if is_known { &mut last } else { &mut bound };
            *highest = subject.last.max(*highest);
            true
        };
        if self.draft.expectations.has(filter)
            || self.draft.overlay.visit(&self.stream.subjects, filter, None, note) != Scanned::All
        {
            return self.searched_last(filter).ok_or(RefusalReason::Unsettled);
        }
        if bound > last { Err(RefusalReason::Unsettled) } else { Ok(last) }
    }

    /// Number of the last message of a subject, or zero; `None` if that has to be looked up.
    pub(crate) fn last_on(&mut self, subject: &[u8]) -> Option<u64> {
        self.last_matching(subject, None).ok()
    }

    fn look_ahead<'m>(&mut self, ahead: &mut Ahead<'m>, message: &Inbound<'m>, size: u32) {
        if self.is_subject_full(message.subject, Some(ahead)) {
            ahead.replaced.0 += 1;
            if !ahead.subjects.contains_key(message.subject) {
                ahead.replaced.1 += self.oldest_size(message.subject);
            }
        }
        ahead.count += 1;
        ahead.bytes += u64::from(size);
        ahead.last_id = message.id;
        ahead.ids.extend(message.id);
        *ahead.subjects.entry(message.subject).or_default() += 1;
        ahead.written.push(message.subject);
    }
}

/// Whether a message that gets its time here would lose more than a tenth of its life if the clock is behind.
#[cold]
fn may_expire_early(now: &Clock, expires: Option<Time>, max_age: Option<i64>) -> bool {
    let mut lifetimes = expires.map(|time| time.saturating_sub(now.time())).into_iter().chain(max_age);
    lifetimes.any(|lifetime| now.uncertainty_ns() > lifetime / 10)
}
