//! The Raft log of a consumer, whose deliveries and acknowledgements come into `o.dat` a while after they are confirmed.
//!
//! The log may begin before that file was written. Whatever it repeats changes nothing.

use super::raft_log::Entry;
use crate::jetstream::api::archive::{ConsumerState, Held, Place};
use crate::jetstream::api::config::consumer::{AckPolicy, ConsumerConfig};
use crate::jetstream::api::filestore;
use crate::storage::log::format::varint::{ReadError, Reader};

/// The numbers of the delivery and of the message, how often it has come, and when.
const DELIVERED: u8 = 7;
/// The first two of those.
const ACKNOWLEDGED: u8 = 8;
/// The next message, in eight bytes.
const SKIPPED: u8 = 10;
const RESET: u8 = 18;

/// Brings the state of a consumer forward by an entry.
///
/// # Errors
/// That makes no sense.
pub(super) fn apply(
    state: &mut Option<ConsumerState>,
    config: &ConsumerConfig,
    entry: Entry<'_>,
) -> Result<(), ReadError> {
    match entry {
        Entry::Snapshot(snapshot) => {
            let snapshot = filestore::consumer::read(snapshot, u64::MAX)?;
            let is_behind = |state: &ConsumerState| {
                snapshot.delivered.consumer_seq < state.delivered.consumer_seq
                    || snapshot.delivered.stream_seq < state.delivered.stream_seq
                    || snapshot.ack_floor.stream_seq < state.ack_floor.stream_seq
            };
            if !state.as_ref().is_some_and(is_behind) {
                *state = Some(snapshot);
            }
        }
        Entry::Operation(DELIVERED, content) => {
            deliver(state.get_or_insert_default(), config, &mut Reader::new(content))?
        }
        Entry::Operation(ACKNOWLEDGED, content) => {
            let seq = place(&mut Reader::new(content))?.stream_seq;
            state.iter_mut().for_each(|state| acknowledge(state, config, seq));
        }
        Entry::Operation(operation @ (SKIPPED | RESET), content) => {
            let passed = u64::from_le_bytes(Reader::new(content).array()?).saturating_sub(1);
            if operation == RESET {
                let start = Place { consumer_seq: 0, stream_seq: passed };
                *state = Some(ConsumerState { ack_floor: start, ..ConsumerState::default() });
            }
            let delivered = &mut state.get_or_insert_default().delivered;
            delivered.stream_seq = delivered.stream_seq.max(passed);
        }
        // The others are about pull requests.
        Entry::Operation(..) | Entry::Other => {}
    }
    Ok(())
}

fn place(reader: &mut Reader<'_>) -> Result<Place, ReadError> {
    Ok(Place { consumer_seq: reader.number()?, stream_seq: reader.number()? })
}

fn highest(one: Place, other: Place) -> Place {
    Place { consumer_seq: one.consumer_seq.max(other.consumer_seq), stream_seq: one.stream_seq.max(other.stream_seq) }
}

fn deliver(state: &mut ConsumerState, config: &ConsumerConfig, reader: &mut Reader<'_>) -> Result<(), ReadError> {
    let (delivery, count, timestamp) = (place(reader)?, reader.number()?, reader.signed()?);
    let (seq, is_new) = (delivery.stream_seq, delivery.stream_seq > state.delivered.stream_seq);
    state.delivered = highest(state.delivered, delivery);
    if config.ack_policy == AckPolicy::None {
        state.ack_floor = state.delivered;
        return Ok(());
    }
    if is_new {
        state.pending.insert(seq, Held { sequence: delivery.consumer_seq, timestamp });
    }
    let Some(held) = state.pending.get_mut(&seq) else { return Ok(()) };
    held.timestamp = timestamp;
    if count > 1 {
        let again = state.redelivered.entry(seq).or_default();
        *again = (count - 1).max(*again);
    }
    if config.max_deliver > 0 && count > config.max_deliver.unsigned_abs() {
        state.pending.remove(&seq);
    }
    Ok(())
}

fn acknowledge(state: &mut ConsumerState, config: &ConsumerConfig, seq: u64) {
    if matches!(config.ack_policy, AckPolicy::All | AckPolicy::FlowControl) {
        while let Some(first) = state.pending.first_entry().filter(|first| *first.key() <= seq) {
            state.redelivered.remove(&first.remove_entry().0);
        }
    }
    state.pending.remove(&seq);
    state.redelivered.remove(&seq);
    let floor = state.pending.first_key_value().map_or(state.delivered, |(seq, held)| Place {
        consumer_seq: held.sequence.saturating_sub(1),
        stream_seq: seq.saturating_sub(1),
    });
    state.ack_floor = highest(state.ack_floor, floor);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_is_applied_twice_repeats_nothing_that_is_acknowledged() {
        let config = ConsumerConfig { ack_policy: AckPolicy::Explicit, ..ConsumerConfig::default() };
        let log: [(u8, &[u8]); 7] = [
            (DELIVERED, &[1, 5, 1, 0]),
            (DELIVERED, &[2, 6, 1, 0]),
            (DELIVERED, &[3, 7, 1, 0]),
            (DELIVERED, &[4, 5, 2, 0]),
            (DELIVERED, &[5, 6, 2, 0]),
            (ACKNOWLEDGED, &[4, 5]),
            (ACKNOWLEDGED, &[3, 7]),
        ];
        let mut state = None;
        for _ in 0..2 {
            log.iter()
                .for_each(|(kind, content)| apply(&mut state, &config, Entry::Operation(*kind, content)).unwrap());
            let ConsumerState { delivered, ack_floor, pending, redelivered, .. } = state.clone().unwrap();
            assert_eq!((delivered.consumer_seq, delivered.stream_seq, ack_floor.stream_seq), (5, 7, 5));
            assert_eq!((Vec::from_iter(pending.into_keys()), Vec::from_iter(redelivered)), (vec![6], vec![(6, 1)]));
        }
    }
}
