//! Making, changing and asking consumers of a store's streams.

use std::collections::BTreeMap;

use super::commits::Writer;
use super::streams::Streams;
use super::{CREATE, ConsumerKey, ConsumerSlot, END, NotFound, Outlet, Store, StreamSlot, head};
use crate::base::clock::Clock;
use crate::base::work;
use crate::storage::consumer::progress::Progress;
use crate::storage::consumer::{self, Consumer, MemberId, Occupied, Origin, PullRequest, Terms};
use crate::storage::log::format::varint;
use crate::storage::log::{Kind, Log, Pending, SpaceClass, StreamId, Urgency};
use crate::storage::stream;

impl Store {
    /// Creates a consumer that begins at `origin` (see [`consumer::Start`]). `meta` is the protocol's own.
    ///
    /// # Errors
    /// The configuration is not valid; `Ok(None)` if there is no such stream.
    pub fn create_consumer(
        &mut self,
        now: &Clock,
        of: StreamId,
        config: consumer::Config,
        origin: Origin,
        meta: &[u8],
    ) -> Result<Option<(ConsumerKey, Pending)>, consumer::Invalid> {
        let consumer = Consumer::new(now, self.streams.fitted(of, config), origin)?;
        Ok(self.writer().add_consumer(now, of, consumer, meta))
    }

    /// The same for a push consumer in memory, of which a leader tells its group only if it lasts: see `replica/provisional.rs`.
    ///
    /// # Errors
    /// As [`Store::create_consumer`].
    pub(crate) fn create_provisional_consumer(
        &mut self,
        now: &Clock,
        of: StreamId,
        config: consumer::Config,
        origin: Origin,
        meta: &[u8],
    ) -> Result<Option<(ConsumerKey, Pending)>, consumer::Invalid> {
        let made = self.writer().add_consumer(now, of, Consumer::new(now, config, origin)?, meta);
        if let Some((key, _)) = made
            && self.streams.entry(key).is_some_and(|entry| entry.begins_after.is_none())
        {
            // An answer of this turn shares the confirmation that the advisory needs.
            self.reader().counted(key);
        }
        Ok(made)
    }

    /// Creates a consumer that goes on where another one was.
    ///
    /// # Errors
    /// As [`Store::create_consumer`].
    pub(crate) fn resume_consumer(
        &mut self,
        now: &Clock,
        of: StreamId,
        config: consumer::Config,
        progress: &Progress,
        meta: &[u8],
    ) -> Result<Option<(ConsumerKey, Pending)>, consumer::Invalid> {
        let mut consumer = Consumer::resumed(now, self.streams.fitted(of, config), progress)?;
        let Some(slot) = self.streams.slot_mut(of) else { return Ok(None) };
        // The progress may be older than the messages.
        let (last, decider) = (slot.draft.last_seq(), slot.draft.on(&slot.stream));
        consumer.forget_gone(|seq| seq <= last && !decider.is_live(seq));
        Ok(self.writer().add_consumer(now, of, consumer, meta))
    }

    /// How far the consumers of a stream are, by their numbers. Each state that [`Store::reported_state`] tells from now on
    /// lacks the messages that have gone for their acknowledgements.
    pub(crate) fn progress_of_consumers(&mut self, now: &Clock, of: StreamId) -> BTreeMap<u32, Progress> {
        self.writer().apply_all_acks(now, of);
        self.consumers(of).filter_map(|key| Some((key.number, self.consumer(key)?.how_far()))).collect()
    }

    /// Ends a consumer. Its pull requests are told.
    ///
    /// # Errors
    /// There is no such consumer.
    pub(crate) fn delete_consumer(
        &mut self,
        now: &Clock,
        key: ConsumerKey,
        outlet: &mut impl Outlet,
    ) -> Result<Pending, NotFound> {
        self.writer().commit_acks(now, key);
        let slot = self.streams.slot_mut(key.stream).ok_or(NotFound)?;
        let mut entry = slot.consumers.remove(&key.number).ok_or(NotFound)?;
        slot.audience.leave(key.number, &entry.consumer.config().filters, entry.holds);
        entry.consumer.end_requests(consumer::Ended::Deleted);
        entry.consumer.drain_events().for_each(|event| outlet.event(key, event));
        let in_memory = entry.consumer.config().memory || slot.is_unrecorded();
        self.writer().interest_reduced(now, key.stream);
        if in_memory {
            return Ok(Pending::NONE);
        }
        self.log.expect_shrinking();
        Ok(self.writer().record_control(now, key.stream, Kind::Consumer, &head(key.number, END), Urgency::Now))
    }

    /// What an answer that a consumer is there, as it is configured, waits for.
    #[must_use]
    pub(crate) fn consumer_made(&self, key: ConsumerKey) -> Pending {
        self.streams.entry(key).map_or(Pending::NONE, |entry| entry.made)
    }

    /// What the protocol has stored with the consumer.
    #[must_use]
    pub(crate) fn consumer_meta(&self, key: ConsumerKey) -> Option<&[u8]> {
        self.streams.entry(key).map(|slot| &slot.meta[..])
    }

    /// Changes a consumer: members, acknowledgements, pull requests. What follows from it happens in the next turn.
    pub fn with_consumer<R>(&mut self, key: ConsumerKey, change: impl FnOnce(&mut Consumer) -> R) -> Option<R> {
        let slot = self.streams.entry_mut(key)?;
        let outcome = change(&mut slot.consumer);
        if !slot.dirty {
            self.streams.wake_consumer(key);
        }
        Some(outcome)
    }

    /// Somebody waits for a stream: it settles in the next turn, and what it has decided is committed without delay.
    pub(crate) fn wake_stream(&mut self, of: StreamId) {
        self.writer().expedite(of);
        // Whoever waits asks again in each turn, so waking a stream that the disk is going to wake would keep the core busy.
        if !self.streams.slot(of).is_some_and(|slot| slot.draft.waits_for_disk()) {
            self.streams.wake(of);
        }
    }

    /// Whether the number of messages that a consumer has not delivered yet is known. Until then it delivers nothing.
    #[must_use]
    pub(crate) fn is_counted(&self, key: ConsumerKey) -> bool {
        let Some(slot) = self.streams.slot(key.stream) else { return true };
        let entry = slot.consumers.get(&key.number);
        entry.is_none_or(|entry| entry.count.is_none() && entry.begins_after.is_none() && !slot.awaits_expiry())
    }

    /// Whether interest retention applies to a stream, and would drop a new message of this subject.
    pub(crate) fn is_unwanted(&self, of: StreamId, subject: &[u8]) -> bool {
        !self.streams.has_interest(of, subject) && self.streams.retention(of) == stream::Retention::Interest
    }

    /// Changes a consumer's configuration and what the protocol has stored with it.
    ///
    /// # Errors
    /// The configuration is not valid, or changes what cannot change; `Ok(None)` if there is no such consumer.
    pub(crate) fn update_consumer(
        &mut self,
        now: &Clock,
        key: ConsumerKey,
        config: consumer::Config,
        meta: &[u8],
    ) -> Result<Option<Pending>, consumer::Invalid> {
        self.replicator().record_if_provisional(now, key);
        let Some(known) = self.streams.consumer(key).map(Consumer::config) else { return Ok(None) };
        // It stays where it was made: no record has the past of one in memory.
        let config = consumer::Config { memory: known.memory, ..config };
        known.validate_change(&config)?;
        let filters_differ = known.filters != config.filters;
        self.writer().commit_acks(now, key);
        if filters_differ {
            self.writer().interest_reduced(now, key.stream);
        }
        let Some(slot) = self.streams.slot_mut(key.stream) else { return Ok(None) };
        let in_memory = slot.is_unrecorded() || config.memory;
        let Some(entry) = slot.consumers.get_mut(&key.number) else { return Ok(None) };
        let filters = entry.consumer.config().filters.clone();
        entry.consumer.update(now, config)?;
        work::count_undivided(entry.consumer.held().take(work::STEP as usize).count());
        if filters_differ {
            slot.audience.leave(key.number, &filters, entry.holds.take());
            slot.audience.join(key.number, &entry.consumer.config().filters, entry.consumer.config().copies);
            entry.waits = false;
        }
        let growth = meta.len().saturating_sub(entry.meta.len());
        entry.meta = meta.into();
        let pending = if in_memory {
            Pending::NONE
        } else {
            // The same record as that of a new consumer: what it had done is in it.
            let mut content = head(key.number, CREATE);
            varint::put_bytes(&mut content, meta);
            let mark = entry.consumer.first_record(&mut content);
            self.log.expect_growth(growth);
            self.writer().record_with_mark(now, key, &content, mark, Urgency::Now)
        };
        if let Some(entry) = self.streams.entry_mut(key) {
            entry.made = pending;
        }
        if filters_differ {
            self.writer().recount(key);
        }
        self.streams.wake_consumer(key);
        Ok(Some(pending))
    }

    /// A member joins.
    ///
    /// # Errors
    /// There is no place for it; `Ok(None)` if there is no such consumer.
    pub fn join(
        &mut self,
        now: &Clock,
        key: ConsumerKey,
        terms: impl Into<Terms>,
    ) -> Result<Option<MemberId>, Occupied> {
        if self.streams.replica(key.stream).is_some() && self.streams.consumer(key).is_some_and(|it| it.config().memory)
        {
            self.replicas.plan_recording(now.tick(), key);
        }
        self.with_consumer(key, |consumer| consumer.join(now.tick(), terms)).transpose()
    }

    /// A pull request comes.
    ///
    /// # Errors
    /// Why it is not taken; `Ok(None)` if there is no such consumer.
    pub fn pull(
        &mut self,
        now: &Clock,
        key: ConsumerKey,
        request: PullRequest,
    ) -> Result<Option<consumer::RequestId>, consumer::NotAccepted> {
        self.streams.count_left(key);
        self.with_consumer(key, |consumer| consumer.request(now.tick(), request)).transpose()
    }

    /// The server is shutting down: waiting pull requests end in the next turn.
    pub(crate) fn end_pull_requests(&mut self) {
        let is_pulled =
            |key: &ConsumerKey| self.streams.consumer(*key).is_some_and(|consumer| consumer.info().num_waiting > 0);
        for key in self.streams.ids().flat_map(|of| self.streams.consumers(of)).filter(is_pulled).collect::<Vec<_>>() {
            self.with_consumer(key, |consumer| consumer.end_requests(consumer::Ended::Shutdown));
        }
    }

    /// Lets a consumer begin again at `seq`, as if it had delivered nothing. One that copies the stream thereby
    /// acknowledges what it may have been sent before `seq`.
    pub(crate) fn reset_consumer(&mut self, now: &Clock, key: ConsumerKey, seq: u64) -> Option<Pending> {
        self.writer().commit_acks(now, key);
        let slot = self.streams.slot_mut(key.stream)?;
        let consumer = &mut slot.consumers.get_mut(&key.number)?.consumer;
        let skipped = consumer.info().ack_floor.stream_seq + 1..seq;
        let has_copied = consumer.config().copies && consumer.may_have_delivered();
        consumer.reset(seq);
        if has_copied && slot.draft.config().retention == stream::Retention::WorkQueue {
            self.writer().sweep(now, key.stream, skipped);
        }
        self.writer().interest_reduced(now, key.stream);
        self.writer().recount(key);
        self.writer().record_now(now, key)
    }

    /// Appends what has happened to a consumer at once; when that is flushed, its acknowledgements are final.
    /// [`Pending::NONE`] if they are already. `None` if there is no such consumer, or no room for its records.
    pub fn sync_consumer(&mut self, now: &Clock, key: ConsumerKey) -> Option<Pending> {
        self.streams.has_room_for_records(&self.log, key).then(|| self.writer().record_now(now, key))?
    }
}

impl Streams {
    /// Consumers of a replicated stream are recorded, or they would end with each election.
    fn fitted(&self, of: StreamId, config: consumer::Config) -> consumer::Config {
        consumer::Config { memory: config.memory && self.replica(of).is_none(), ..config }
    }

    /// How far a consumer is.
    pub(crate) fn consumer_info(&mut self, key: ConsumerKey) -> Option<consumer::Info> {
        self.count_left(key);
        self.consumer(key).map(Consumer::info)
    }

    /// Whether some consumer of a stream wants messages of a subject.
    #[must_use]
    pub(crate) fn has_interest(&self, of: StreamId, subject: &[u8]) -> bool {
        self.slot(of).is_some_and(|slot| slot.audience.is_interested(subject))
    }

    /// Whether the disk takes what a consumer records. Its last space is for the deletes that give some back.
    #[inline]
    pub(super) fn has_room_for_records(&self, log: &Log, key: ConsumerKey) -> bool {
        let records = |slot: &StreamSlot| {
            // The acknowledgements of a consumer in memory may still remove messages.
            let removes = slot.draft.config().retention != stream::Retention::Limits;
            let is_on_disk = self.consumer(key).is_some_and(|consumer| !consumer.config().memory);
            !slot.stream.config().is_memory() && (is_on_disk || removes)
        };
        log.has_space_for(SpaceClass::SmallRecords) || !self.slot(key.stream).is_some_and(records)
    }
}

impl Writer<'_> {
    fn add_consumer(
        &mut self,
        now: &Clock,
        of: StreamId,
        consumer: Consumer,
        meta: &[u8],
    ) -> Option<(ConsumerKey, Pending)> {
        let slot = self.streams.slot_mut(of).filter(|slot| !slot.is_follower())?;
        let number = slot.next_consumer;
        slot.next_consumer += 1;
        let key = ConsumerKey { stream: of, number };
        let mut entry = ConsumerSlot::new(consumer, meta);
        let pending = if entry.consumer.config().memory || slot.is_unrecorded() {
            let mark = entry.consumer.skip_first_record();
            entry.consumer.flushed(mark);
            Pending::NONE
        } else {
            let mut content = head(number, CREATE);
            varint::put_bytes(&mut content, meta);
            let mark = entry.consumer.first_record(&mut content);
            self.log.expect_growth(content.len());
            let pending = self.record_control(now, of, Kind::Consumer, &content, Urgency::Now);
            entry.marks.push_back((pending, mark));
            self.await_for_consumer(key, pending);
            pending
        };
        entry.made = pending;
        let slot = self.streams.slot_mut(of)?;
        slot.audience.join(number, &entry.consumer.config().filters, entry.consumer.config().copies);
        slot.consumers.insert(number, entry);
        self.recount(key);
        self.streams.wake_consumer(key);
        Some((key, pending))
    }

    fn record_now(&mut self, now: &Clock, key: ConsumerKey) -> Option<Pending> {
        let entry = self.streams.entry(key)?;
        if entry.consumer.config().memory {
            // The removals are all that the log learns of its acknowledgements.
            return Some(self.commit_acks(now, key));
        }
        if entry.marks.is_empty() && entry.consumer.changed().is_none() {
            return Some(Pending::NONE);
        }
        Some(self.record(now, key, Urgency::Now))
    }

    /// Appends a record of a consumer, which gets its mark back when that is committed.
    pub(super) fn record_with_mark(
        &mut self,
        now: &Clock,
        key: ConsumerKey,
        content: &[u8],
        mark: consumer::Mark,
        urgency: Urgency,
    ) -> Pending {
        let pending = self.record_control(now, key.stream, Kind::Consumer, content, urgency);
        let marks = &mut self.streams.entry_mut(key).expect("the consumer has just made the record").marks;
        debug_assert!(marks.back().is_none_or(|(last, _)| *last <= pending), "records are committed in order");
        marks.push_back((pending, mark));
        self.await_for_consumer(key, pending);
        pending
    }
}
