//! The one way in which the messages of a stream change: [`Writer::decide`] has a decision made and recorded, and
//! [`Streams::commit`] applies it.

use smallvec::SmallVec;

use super::commits::Writer;
use super::delivery::audience::Named;
use super::key_values::Values;
use super::recording::{Destination, StreamRecorder};
use super::streams::Streams;
use super::{NO_STREAM, NotFound, Store, StreamSlot, encode_meta};
use crate::base::clock::Clock;
use crate::base::work::WorkMeter;
use crate::storage::consumer::Ended;
use crate::storage::log::{Durable, Kind, Log, Message, Pending, StreamId, Urgency};
use crate::storage::stream::{
    self, Admitted, BatchRefused, Full, Inbound, Purge, Purged, RefusalReason, Refused, Stream,
};

/// Most messages of a run, and most of their [bytes](Message::body_bytes): a batch of the log has that to spare when it is full.
pub(crate) const RUN_MESSAGES_MAX: usize = 128;
pub(crate) const RUN_BODY_BYTES_MAX: usize = 32 << 10;

const FULL: Refused = Refused { why: RefusalReason::Full, after: Pending::NONE };

impl Store {
    /// Creates a stream. `meta` is the protocol's own: names, options; it comes back when the store is opened.
    pub fn create_stream(&mut self, now: &Clock, config: stream::Config, meta: &[u8]) -> (StreamId, Pending) {
        let of = self.log.new_stream_id();
        let pending = self.writer().append_meta(now, of, &config, meta);
        let mut slot = StreamSlot::new(Stream::new(config, of), meta);
        // Whoever hears of it before must not hear of it in vain.
        slot.draft.note_pending(pending);
        self.streams.insert(of, slot);
        self.writer().decided(of, &[]);
        (of, pending)
    }

    /// Changes a stream's configuration, which must be [valid](stream::Config::validate_update) as its successor.
    ///
    /// # Errors
    /// There is no such stream.
    pub(crate) fn update_stream(
        &mut self,
        now: &Clock,
        of: StreamId,
        config: stream::Config,
        meta: &[u8],
    ) -> Result<Pending, NotFound> {
        let slot = self.streams.slot(of).filter(|slot| !slot.is_follower()).ok_or(NotFound)?;
        let durability = if slot.replica.is_some() { slot.stream.config().durability } else { config.durability };
        let config = stream::Config { durability, ..config };
        let has_other_retention = config.retention != slot.draft.config().retention;
        if has_other_retention && config.retention == stream::Retention::Interest {
            self.replicas.plan_recording_all(now.tick(), of, slot);
            self.writer().sweep(now, of, 0..u64::MAX);
        }
        let pending = self.writer().append_meta(now, of, &config, meta);
        let slot = self.streams.slot_mut(of).ok_or(NotFound)?;
        slot.meta = meta.into();
        slot.draft.on(&slot.stream).configure(config, pending);
        self.writer().decided(of, &[]);
        if has_other_retention {
            self.streams.retention_changed(of);
        }
        // What the new limits remove is committed with them, as far as it is known.
        self.settle(now, of);
        Ok(pending)
    }

    /// Ends a stream and its consumers.
    ///
    /// # Errors
    /// There is no such stream.
    pub fn delete_stream(
        &mut self,
        now: &Clock,
        of: StreamId,
        outlet: &mut impl super::Outlet,
    ) -> Result<Pending, NotFound> {
        let mut slot = self.streams.remove(of).ok_or(NotFound)?;
        self.watermarking().forget(of);
        for (number, consumer) in &mut slot.consumers {
            consumer.consumer.end_requests(Ended::Deleted);
            let key = super::ConsumerKey { stream: of, number: *number };
            consumer.consumer.drain_events().for_each(|event| outlet.event(key, event));
        }
        if slot.is_unrecorded() {
            return Ok(Pending::NONE);
        }
        self.replicas.unapplied_bytes -= slot.unapplied_bytes();
        if let Some(replica) = slot.replica.take() {
            self.replicas.deleted(&mut self.log, *replica);
            self.repairs.stranded.forget_all(of);
        }
        // The log uses their files again only when what was appended before is flushed.
        slot.stream.occupied().for_each(|(segment, bytes)| self.log.dead(segment, bytes));
        self.checkpoints.keep_for_snapshot(slot.stream);
        self.log.expect_shrinking();
        Ok(self.log.control(now, Some(of), Kind::StreamEnd, &[], Urgency::Now))
    }

    /// Stores a message, if its checks and the stream's limits allow it.
    ///
    /// # Errors
    /// The refusal and what it waits for. [`RefusalReason::NotFound`] if there is no such stream.
    #[inline]
    pub fn publish(&mut self, now: &Clock, of: StreamId, message: &Inbound<'_>) -> Result<Admitted, Refused> {
        self.append(now, of, Messages::One(message), None).map_err(|refusal| refusal.refused)
    }

    /// Stores messages in one entry with `values` of the protocol, which are set only if the messages are stored.
    ///
    /// # Errors
    /// The first refusal, and the message it is for.
    #[inline]
    pub fn append(
        &mut self,
        now: &Clock,
        of: StreamId,
        messages: Messages<'_>,
        values: Option<&Values>,
    ) -> Result<Admitted, BatchRefused> {
        let refusal = |refused| BatchRefused { index: 0, refused };
        let (stream, draft, mut recorder) = self.writer().decide(now, of).ok_or(refusal(NO_STREAM))?;
        let is_in_memory = matches!(recorder.destination, Destination::Memory(..));
        assert!(values.is_none() || !is_in_memory, "values would outlast a stream in memory");
        recorder.values = values.map(Values::control);
        let (outcome, messages) = match messages {
            Messages::One(one) => {
                (draft.on(stream).admit(now, one, &mut recorder).map_err(refusal), std::slice::from_ref(one))
            }
            Messages::Batch(all) => (draft.on(stream).admit_batch(now, all, &mut recorder), all),
        };
        match &outcome {
            Ok(Admitted { duplicate: false, seq: last, .. }) => {
                if let Some(values) = values {
                    self.key_values.apply_values(&mut self.streams, values);
                }
                let wanted = (last + 1 - messages.len() as u64..).zip(messages).filter(|(_, it)| !it.unwanted);
                let stored = SmallVec::<[_; 1]>::from_iter(wanted.map(|(seq, it)| (seq, it.subject)));
                self.writer().decided(of, &stored);
            }
            Err(BatchRefused { refused: Refused { why: RefusalReason::Unsettled, .. }, .. }) => {
                if self.commits.is_stalled(&self.log, of) {
                    return Err(refusal(FULL));
                }
                self.wake_stream(of);
            }
            // The answer may wait for an entry that would ride along with a later commit.
            Ok(Admitted { after, .. }) | Err(BatchRefused { refused: Refused { after, .. }, .. }) => {
                self.writer().expedite_commit(of, *after)
            }
        }
        outcome
    }

    /// Stores the first messages of a run: see [`Decider::admit_run`](stream::Decider::admit_run).
    pub(crate) fn append_run(
        &mut self,
        now: &Clock,
        of: StreamId,
        messages: &mut [Message<'_>],
    ) -> Option<(usize, Pending)> {
        let bytes = messages.iter().map(Message::body_bytes).sum::<usize>();
        assert!(messages.len() <= RUN_MESSAGES_MAX && bytes <= RUN_BODY_BYTES_MAX, "a run of {bytes} bytes");
        let (stream, draft, recorder) = self.writer().decide(now, of)?;
        let (count, after) =
            draft.on(stream).admit_run(now, messages, &mut StreamRecorder { is_run: true, ..recorder })?;
        let is_counted_now = draft.pending().is_none() && self.consumer_count(of) > 0;
        let stored = if is_counted_now { &messages[..count] } else { &[] };
        self.writer().decided(of, &Vec::from_iter(stored.iter().map(|it| (it.seq, it.subject))));
        Some((count, after))
    }

    /// Removes one message.
    ///
    /// # Errors
    /// The refusal and what it waits for.
    pub fn remove(&mut self, now: &Clock, of: StreamId, seq: u64) -> Result<Pending, Refused> {
        let (stream, draft, mut recorder) = self.writer().decide(now, of).ok_or(NO_STREAM)?;
        let outcome = draft.on(stream).remove(seq, &mut recorder);
        self.writer().decided(of, &[]);
        outcome.inspect_err(|refused| self.writer().expedite_commit(of, refused.after))
    }

    /// Removes one message and sees to it that it is overwritten on disk: in the background, when what else is needed
    /// of its segments has been moved, after a crash too. `Ok(None)` while the message or a copy of it is on its way to
    /// the disk: ask again after the next turn.
    ///
    /// # Errors
    /// As [`Store::remove`].
    pub fn erase(&mut self, now: &Clock, of: StreamId, seq: u64) -> Result<Option<Pending>, Refused> {
        let slot = self.streams.slot(of).ok_or(NO_STREAM)?;
        if (slot.stream.last_seq() + 1..=slot.draft.last_seq()).contains(&seq) {
            return Ok(None);
        }
        if slot.replica.is_some() {
            self.tiering().note_erasure(of, seq);
            let after = self.remove(now, of, seq)?;
            self.streams.record_erasure(of, seq);
            return Ok(Some(after));
        }
        let segments = Vec::from_iter(slot.stream.segments_to_erase(seq));
        if let Some(copy) = self.cleaner.moving(of, seq) {
            // The stream forgets the old place when it learns the new one.
            if !segments.iter().all(|segment| self.log.is_to_be_erased(*segment)) {
                self.log.erase(now, &segments);
            }
            self.log.expedite(copy);
            return Ok(None);
        }
        self.tiering().note_erasure(of, seq);
        let after = self.remove(now, of, seq)?;
        if segments.is_empty() {
            return Ok(Some(after));
        }
        Ok(Some(after.max(self.log.erase(now, &segments))))
    }

    /// Removes messages. `Ok(None)` if something has to be read first, or only a slice has gone: ask again after the next turn.
    ///
    /// # Errors
    /// There is no such stream, or the disk is too full for the record of all that a filter has chosen.
    pub fn purge(&mut self, now: &Clock, of: StreamId, purge: &Purge<'_>) -> Result<Option<Purged>, Refused> {
        let (stream, draft, mut recorder) = self.writer().decide(now, of).ok_or(NO_STREAM)?;
        let purged = draft.on(stream).purge(purge, &mut recorder);
        if let (Ok(Some(_)), Some(slot)) = (&purged, self.streams.slot_mut(of)) {
            slot.purge.purged_below = slot.draft.first_seq();
        }
        self.writer().await_commit(of, &[]);
        if matches!(purged, Ok(Some(_))) {
            self.streams.wake(of);
        }
        self.wake_stream(of);
        match purged {
            Ok(None) if self.commits.is_stalled(&self.log, of) => Err(FULL),
            purged => purged.map_err(|Full| FULL),
        }
    }

    /// Takes a step of what waiting publishes have a stream search for. Returns whether they can be tried again.
    pub(crate) fn advance_searches(&mut self, of: StreamId) -> bool {
        let meter = WorkMeter::start();
        let is_done = self.streams.slot_mut(of).is_none_or(|slot| slot.draft.on(&slot.stream).advance_searches());
        if !is_done {
            self.writer().expedite(of);
            self.agenda.has_found |= meter.spent() > 0;
        }
        is_done
    }

    /// The bytes at which a stream discards its oldest messages, if it does.
    pub(crate) fn ring_bytes(&self, of: StreamId) -> Option<u64> {
        let config = self.streams.slot(of)?.draft.config();
        config.max_bytes.filter(|_| config.discard == stream::Discard::Old)
    }

    /// The number of the last message of a subject, committed or not; 0 if there is none. `None` if something has to be
    /// read first: ask again after the next turn.
    pub(crate) fn last_on(&mut self, of: StreamId, subject: &[u8]) -> Option<u64> {
        let Some(slot) = self.streams.slot_mut(of) else { return Some(0) };
        let last = slot.draft.on(&slot.stream).last_on(subject);
        if last.is_none() {
            self.wake_stream(of);
        }
        last
    }
}

impl Writer<'_> {
    fn append_meta(&mut self, now: &Clock, of: StreamId, config: &stream::Config, meta: &[u8]) -> Pending {
        if config.is_memory() && self.streams.replica(of).is_none() {
            return Pending::NONE;
        }
        self.record_control(now, of, Kind::StreamMeta, &encode_meta(config, meta), Urgency::Now)
    }
}

impl Streams {
    /// Whether storing a message would remove about as much as it adds.
    pub(crate) fn frees_as_much(&mut self, of: StreamId, message: &Inbound<'_>) -> bool {
        self.slot_mut(of).is_some_and(|slot| slot.draft.on(&slot.stream).frees_as_much(message))
    }

    /// Whether a message would be a duplicate, or why its stream would refuse it whatever room there is.
    pub(crate) fn foresee(&mut self, now: &Clock, of: StreamId, message: &Inbound<'_>) -> Result<bool, RefusalReason> {
        self.slot_mut(of).map_or(Ok(false), |slot| slot.draft.on(&slot.stream).foresee(now, message))
    }

    /// Whether storing a message would make the indexes of its stream take more memory.
    pub(crate) fn grows_indexes(&mut self, now: &Clock, of: StreamId, message: &Inbound<'_>) -> bool {
        self.slot_mut(of).is_some_and(|slot| slot.draft.on(&slot.stream).grows_indexes(now, message))
    }

    /// A publish that has waited for a [search](Store::advance_searches) has been decided.
    pub(crate) fn forget_old_searches(&mut self, of: StreamId) {
        self.slot_mut(of).into_iter().for_each(|slot| slot.draft.on(&slot.stream).forget_old_searches());
    }

    /// Whether a message is there when all that is decided is committed.
    #[cfg(test)]
    pub(crate) fn will_live(&mut self, of: StreamId, seq: u64) -> bool {
        self.slot_mut(of).is_some_and(|slot| slot.draft.on(&slot.stream).is_live(seq))
    }

    /// Applies the entries of a stream that are committed, and tells its consumers. They hear of the messages of a log
    /// when those are placed; `stored` are the new ones of a stream in memory.
    pub(super) fn commit(&mut self, log: &mut Log, of: StreamId, proof: Option<&Durable>, stored: &[Named<'_>]) {
        let Some((stream, draft, mut observer)) = self.observe(log, of) else { return };
        let (before, archived) = (stream.last_seq(), stream.archived_upto());
        draft.commit(stream, proof, &mut observer);
        let counted_upto = if stream.config().is_memory() { stream.last_seq() } else { before };
        if stream.archived_upto() != archived {
            self.note_resized(of);
        }
        self.appeared(of, stored);
        self.heed_removals(of, counted_upto);
        self.pass_purged(of);
    }
}

/// What is to be stored.
#[derive(Clone, Copy, Debug)]
pub enum Messages<'a> {
    /// One message. If its id is known it is acknowledged as a duplicate.
    One(&'a Inbound<'a>),
    /// Messages that count together or not at all. A duplicate among them refuses all.
    Batch(&'a [Inbound<'a>]),
}
