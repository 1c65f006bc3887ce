//! When the schedules of a stream were due as nats-server stopped: `sched.db`.
//!
//! ```text
//! 0   1    1
//! 1   8    count of schedules
//! 9   8    the first number of the stream that the file does not cover
//! 17       each: length of the subject (2 bytes), subject, when it is due (zigzag), number of its message (LEB128)
//! ```

use std::collections::BTreeMap;

use crate::base::clock::Time;
use crate::storage::log::format::varint::{ReadError, Reader};

const VERSION: u8 = 1;

/// The times, by the numbers of the messages.
///
/// # Errors
/// The file makes no sense.
pub(super) fn read(file: &[u8]) -> Result<BTreeMap<u64, Time>, ReadError> {
    let mut reader = Reader::new(file);
    if reader.array()? != [VERSION] {
        return Err(ReadError::TooLarge);
    }
    let (count, _covered_below) = (u64::from_le_bytes(reader.array()?), reader.array::<8>()?);
    let mut times = BTreeMap::new();
    for _ in 0..count {
        let subject_bytes = u16::from_le_bytes(reader.array()?);
        reader.slice(subject_bytes.into())?;
        let due = reader.signed()?;
        times.insert(reader.number()?, due);
    }
    Ok(times)
}
