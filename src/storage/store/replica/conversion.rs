//! How a stream without a group becomes the first replica of one.
//!
//! Its messages stay where they are. One record holds all else, as the end of a transfer does, and the stream counts as
//! having applied a first entry that no log has. So each further replica begins with a transfer.

use super::{EntryId, Replica, records};
use crate::base::clock::Clock;
use crate::storage::log::{Format, Kind, Pending, StreamId, Urgency};
use crate::storage::store::opening::Unobserved;
use crate::storage::store::{Set, Store, StreamSlot, watermarks};
use crate::storage::stream::{Config, Draft, Durability, EndingIds};

const FIRST: EntryId = EntryId { term: 1, index: 1 };

impl Store {
    /// Whether opening has found damage, which may have taken the record of a conversion.
    #[must_use]
    pub(crate) fn was_damaged(&self) -> bool {
        self.repairs.was_damaged
    }

    /// Makes a follower of a stream without a group, with its consumers and these `values`. Returns the flush that records
    /// it; or `None` while something is under way for the stream: leave it alone, and ask again after the next turn.
    pub(crate) fn convert_to_replica(
        &mut self,
        now: &Clock,
        of: StreamId,
        state: &[u8],
        values: &Set,
    ) -> Option<Pending> {
        let slot = self.streams.existing(of);
        assert!(slot.replica.is_none(), "{of:?} is converted once");
        if slot.draft.config().durability == Durability::Interval {
            let (config, meta) = (slot.draft.config().clone(), slot.meta.clone());
            self.update_stream(now, of, Config { durability: Durability::Flushed, ..config }, &meta).ok()?;
        }
        self.writer().apply_all_acks(now, of);
        let draft = &self.streams.existing(of).draft;
        if !draft.pending().is_none() || !draft.is_accounted_for() {
            self.wake_stream(of);
            return None;
        }
        let mut values = values.clone();
        self.watermarking().encoded(of).into_iter().for_each(|all| values.insert(watermarks::KEY, all));
        self.watermarking().forget(of);
        let slot = self.streams.slot_mut(of).expect("it was there a moment ago");
        let mut replica = Replica::new(slot.stream.config(), &slot.meta, state);
        let committed = &mut replica.committed;
        (committed.consumers, committed.doubtful) =
            (std::mem::take(&mut slot.consumers), std::mem::take(&mut slot.doubtful));
        (committed.next_consumer, committed.values) = (slot.next_consumer, values);
        committed.consumers.values_mut().for_each(|entry| entry.consumer.stop_for_replica());
        committed.count_consumers();
        slot.replica = Some(replica);
        let ending = slot.end_of_transfer(EndingIds::All);
        assert!(slot.end_transfer(FIRST, &ending, &mut Unobserved).is_ok(), "{of:?} has its own messages");
        slot.draft.replace(Draft::without_limits(&slot.stream));
        (slot.audience, slot.gathering, slot.matches, slot.purge) = Default::default();
        let record = match &slot.replica {
            Some(replica) if slot.stream.config().is_memory() => records::creation(state, &replica.base),
            _ => records::conversion(state, &ending),
        };
        self.replicas.need_format(now, Format::Replicated);
        self.scrub.start(now.tick());
        self.streams.note_resized(of);
        // Replay drops a damaged message of a stream without a group, and no transfer could put it back between others.
        self.log.request_checkpoint();
        Some(self.log.control(now, Some(of), Kind::RaftMark, &record, Urgency::Now))
    }
}

impl StreamSlot {
    /// A stream that damage has left with other messages than it had then needs a transfer.
    pub(super) fn replay_conversion(&mut self, state: &[u8], ending: &[u8]) {
        let mut replica = Replica::new(self.stream.config(), &self.meta, state);
        (replica.applied, replica.awaits_transfer) = (FIRST, Some(FIRST.index));
        (self.consumers, self.doubtful) = Default::default();
        self.replica = Some(replica);
        _ = self.end_transfer(FIRST, ending, &mut Unobserved);
    }
}
