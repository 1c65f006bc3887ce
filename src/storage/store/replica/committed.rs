//! What a replica has beside its messages, as far as that is committed: the protocol's record, consumers and values.

use std::collections::{BTreeMap, BTreeSet};

use super::entry::Control;
use crate::base::clock::Tick;
use crate::storage::consumer::Consumer;
use crate::storage::log::Kind;
use crate::storage::log::format::varint::{Reader, put, put_bytes};
use crate::storage::store::consumer_replay::ConsumerReplay;
use crate::storage::store::delivery::candidates::Candidates;
use crate::storage::store::{ConsumerSlot, decode_meta};
use crate::storage::store::{Set, key_values};
use crate::storage::stream::Stream;

/// See the module. Only replay changes it, also on the leader.
#[derive(Debug, Default)]
pub(in crate::storage::store) struct Committed {
    pub(super) meta: Box<[u8]>,
    /// They are never opened.
    pub(super) consumers: BTreeMap<u32, Box<ConsumerSlot>>,
    /// What those take in memory, each as of its last record.
    pub(super) consumer_bytes: usize,
    pub(super) next_consumer: u32,
    pub(super) doubtful: Candidates,
    pub(super) values: Set,
    /// The index of the last entry that has erased a message.
    pub(super) last_erasure: u64,
    /// Other replicas may owe accounts that this one does not: a transfer brings no message that has gone.
    pub(super) may_owe_less: bool,
    /// This replica owes accounts that a leader has not known of: see [`Streams::settle_by_transfer`].
    ///
    /// [`Streams::settle_by_transfer`]: crate::storage::store::Streams::settle_by_transfer
    pub(super) owes_more: bool,
    /// A transfer has counted on ids that this replica may lack, so it asks the next one for all. Not recorded.
    pub(super) lacks_ids: bool,
    /// The keys of values that have changed, if somebody wants to know.
    pub(super) changed: Option<BTreeSet<Vec<u8>>>,
}

impl Committed {
    pub(super) fn new(meta: &[u8]) -> Self {
        Self { meta: meta.into(), next_consumer: 1, ..Self::default() }
    }

    /// Applies a record of an entry that the stream has gone through. `None` if it makes no sense.
    pub(super) fn replay(
        &mut self,
        stream: &Stream,
        Control { kind, content, .. }: Control<'_>,
        now: Option<Tick>,
    ) -> Option<()> {
        let Self { meta, consumers, next_consumer, doubtful, values, changed, may_owe_less, owes_more, .. } = self;
        match kind {
            Kind::StreamMeta => *meta = decode_meta(content)?.1.into(),
            Kind::Consumer => {
                let number = Reader::new(content).small().ok()?;
                let before = consumers.get(&number).map_or(0, |slot| slot.counted_bytes as usize);
                ConsumerReplay { stream, consumers, next_consumer, doubtful }.replay(content, now)?;
                self.consumer_bytes += consumers.get_mut(&number).map_or(0, |slot| count_bytes(slot));
                self.consumer_bytes -= before;
            }
            Kind::Protocol => key_values::apply(values, content, &mut |key| {
                changed.as_mut().map(|changed| changed.insert(key.to_vec()));
            })?,
            Kind::RaftMark => match stream.owes_less_than(content) {
                Some(owes_less) => (*may_owe_less, *owes_more) = (owes_less, false),
                None => *owes_more = true,
            },
            _ => {}
        }
        Some(())
    }

    /// For consumers that have not come by records.
    pub(super) fn count_consumers(&mut self) {
        self.consumer_bytes = self.consumers.values_mut().map(|slot| count_bytes(slot)).sum();
    }

    /// Appends all of it. Nothing tells it of messages that go, so it forgets those now.
    pub(super) fn encode(&mut self, stream: &Stream, out: &mut Vec<u8>) {
        let is_gone = |seq| seq <= stream.last_seq() && !stream.is_live(seq);
        let mut part = Vec::new();
        put_bytes(out, &self.meta);
        put(out, self.last_erasure);
        put(out, u64::from(self.may_owe_less || stream.owed() > 0) | u64::from(self.owes_more) << 1);
        put(out, self.next_consumer.into());
        put(out, self.consumers.len() as u64);
        for (number, slot) in &mut self.consumers {
            put(out, (*number).into());
            put_bytes(out, &slot.meta);
            slot.consumer.forget_gone(is_gone);
            slot.consumer.drain_events().for_each(drop);
            part.clear();
            slot.consumer.snapshot(&mut part);
            put_bytes(out, &part);
        }
        self.doubtful.forget_gone(is_gone);
        part.clear();
        self.doubtful.encode(&mut part);
        put_bytes(out, &part);
        put(out, self.values.len() as u64);
        self.values.encode(out);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let mut committed = Self::new(reader.bytes().ok()?);
        committed.last_erasure = reader.number().ok()?;
        let flags = reader.number().ok()?;
        (committed.may_owe_less, committed.owes_more) = (flags & 1 != 0, flags & 2 != 0);
        committed.next_consumer = reader.small().ok()?;
        for _ in 0..reader.count().ok()? {
            let (number, meta) = (reader.small().ok()?, reader.bytes().ok()?);
            let consumer = Consumer::restore(reader.bytes().ok()?).ok()?;
            committed.consumers.insert(number, ConsumerSlot::new(consumer, meta));
        }
        committed.count_consumers();
        committed.doubtful.replay(reader.bytes().ok()?)?;
        for _ in 0..reader.count().ok()? {
            committed.values.insert(reader.bytes().ok()?, reader.bytes().ok()?);
        }
        Some(committed)
    }

    /// A copy of all but the consumers, for a leader to run ahead with.
    pub(super) fn copy(&mut self, stream: &Stream) -> Self {
        let (consumers, mut bytes) = (std::mem::take(&mut self.consumers), Vec::new());
        let values = std::mem::take(&mut self.values);
        self.encode(stream, &mut bytes);
        (self.consumers, self.values) = (consumers, values.clone());
        Self { values, ..Self::decode(&mut Reader::new(&bytes)).expect("it was encoded here") }
    }

    /// Gives way to what a transfer has brought.
    pub(super) fn replace(&mut self, new: Self) {
        let old = std::mem::replace(self, Self { owes_more: false, ..new });
        self.changed = old.changed.map(|mut changed| {
            let keys = old.values.iter().chain(self.values.iter()).map(|(key, _)| key);
            changed.extend(keys.filter(|key| old.values.get(key) != self.values.get(key)).map(<[u8]>::to_vec));
            changed
        });
    }
}

fn count_bytes(slot: &mut ConsumerSlot) -> usize {
    let bytes = size_of::<ConsumerSlot>() + slot.meta.len() + slot.consumer.heap_bytes();
    slot.counted_bytes = bytes.try_into().unwrap_or(u32::MAX);
    slot.counted_bytes as usize
}
