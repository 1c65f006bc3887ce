//! How far a consumer of nats-server is: `o.dat`.
//!
//! ```text
//! 0   2    22, and the version, 2
//! 2        acknowledged without gaps: number of the delivery, number of the message; delivered: the same two
//!          count of messages that are not acknowledged, and if there are any, a time
//!            each: its number, and that of its delivery, both behind what is acknowledged; seconds before that time
//!          count of messages that were delivered again
//!            each: its number behind what is acknowledged; how often
//! ```
//!
//! Numbers are LEB128, times zigzag.

use crate::jetstream::api::archive::{ConsumerState, Held, Place};
use crate::storage::log::format::varint::{ReadError, Reader};

const MAGIC_AND_VERSION: [u8; 2] = [22, 2];
const SECOND: i64 = 1_000_000_000;

/// Reads the file. Messages behind `last_seq` are lost and their numbers will be given again, so the consumer has not
/// seen them.
///
/// # Errors
/// It makes no sense.
pub(crate) fn read(file: &[u8], last_seq: u64) -> Result<ConsumerState, ReadError> {
    let mut reader = Reader::new(file);
    if reader.array()? != MAGIC_AND_VERSION {
        return Err(ReadError::TooLarge);
    }
    let (floor_delivery, floor) = (reader.number()?, reader.number()?);
    let mut state = ConsumerState {
        ack_floor: Place { consumer_seq: floor_delivery, stream_seq: floor.min(last_seq) },
        delivered: Place { consumer_seq: reader.number()?, stream_seq: reader.number()?.min(last_seq) },
        ..ConsumerState::default()
    };
    let count = reader.count()?;
    let time = if count > 0 { reader.signed()? } else { 0 };
    // A number below the floor is written as a difference that has wrapped around.
    for _ in 0..count {
        let seq = reader.number()?.wrapping_add(floor);
        let sequence = reader.number()?.wrapping_add(floor_delivery);
        let timestamp = time.saturating_sub(reader.signed()?).saturating_mul(SECOND);
        state.pending.insert(seq, Held { sequence, timestamp });
    }
    for _ in 0..reader.count()? {
        let seq = reader.number()?.wrapping_add(floor);
        state.redelivered.insert(seq, reader.number()?);
    }
    Ok(state)
}
