//! Applying the records of consumers: in recovery, and on the replicas of a stream.

use std::collections::BTreeMap;

use super::delivery::candidates::{CANDIDATES, Candidates};
use super::{CREATE, ConsumerSlot, DELTA, END};
use crate::base::clock::Tick;
use crate::storage::consumer::Consumer;
use crate::storage::log::format::varint::Reader;
use crate::storage::stream::Stream;

/// A configuration may vary by less than this on any disk, as that of a copier does with its subject.
const SLACK_BYTES: usize = 64;

/// The consumers of a stream, which are not open.
pub(super) struct ConsumerReplay<'a> {
    pub(super) stream: &'a Stream,
    pub(super) consumers: &'a mut BTreeMap<u32, Box<ConsumerSlot>>,
    pub(super) next_consumer: &'a mut u32,
    pub(super) doubtful: &'a mut Candidates,
}

/// By how many bytes a record makes these consumers larger, if it creates or updates one.
pub(super) fn growth_by(consumers: &BTreeMap<u32, Box<ConsumerSlot>>, record: &[u8]) -> usize {
    let mut reader = Reader::new(record);
    let (Ok(number), Ok([CREATE])) = (reader.small(), reader.array()) else { return 0 };
    let Some(slot) = consumers.get(&number) else { return record.len() };
    let growth = reader.bytes().map_or(0, |meta| meta.len().saturating_sub(slot.meta.len()));
    if growth > SLACK_BYTES { growth } else { 0 }
}

impl ConsumerReplay<'_> {
    /// `None` for a record that makes no sense. Records have no times, so a replica that runs goes by `now` for the last
    /// delivery and acknowledgement.
    pub(super) fn replay(&mut self, record: &[u8], now: Option<Tick>) -> Option<()> {
        let mut reader = Reader::new(record);
        let (number, [form]) = (reader.small().ok()?, reader.array().ok()?);
        *self.next_consumer = (*self.next_consumer).max(number.checked_add(1)?);
        match form {
            CREATE => {
                let meta = reader.bytes().ok()?;
                let mut consumer = Consumer::restore(reader.rest()).ok()?;
                self.consumers.get(&number).into_iter().for_each(|former| consumer.take_times_of(&former.consumer));
                self.consumers.insert(number, ConsumerSlot::new(consumer, meta));
            }
            DELTA if number == CANDIDATES => self.doubtful.replay(reader.rest())?,
            DELTA => {
                let Some(entry) = self.consumers.get_mut(&number) else { return Some(()) };
                let acknowledged = entry.consumer.replay_at(reader.rest(), now).ok()?;
                entry.consumer.drain_events().for_each(drop);
                self.replay_acks(number, &acknowledged);
            }
            END => {
                self.consumers.remove(&number);
                self.replay_consumer_end();
            }
            _ => return None,
        }
        Some(())
    }
}
