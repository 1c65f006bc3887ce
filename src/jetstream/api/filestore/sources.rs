//! How far a stream of nats-server has copied its sources.
//!
//! Each copy says in the header `Nats-Stream-Source` which message it was: the source's name, the number, the filters,
//! their destinations, the subject, and from 2.15 on the identity of the origin. A copy that is deleted says so as long
//! as its record is in a block. Version 2.15 also notes the last ones in `sources.db`:
//!
//! ```text
//! 0   1    1
//! 1   8    count of sources
//! 9   8    the first number of the stream that the file does not cover
//! 17       each: index name, last number in the origin, identity
//! ```
//!
//! An index name consists of name, filters and destinations. Texts follow their length; that and the number are LEB128.

use std::collections::BTreeMap;

use crate::base::clock::Time;
use crate::jetstream::api::archive::{ArchiveEntry, SOURCE};
use crate::storage::log::format::varint::{ReadError, Reader};
use crate::wire::headers::header_value;

const VERSION: u8 = 1;
/// What a source takes in memory beside its texts.
const SOURCE_BYTES: usize = 128;

/// The last copy from each source.
#[derive(Debug, Default)]
pub(crate) struct Sources {
    /// By index name: the number in the origin, a blank, and the identity.
    last: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Messages before this one tell nothing new.
    covered_below: u64,
    held_bytes: usize,
}

impl Sources {
    /// Reads `sources.db`.
    ///
    /// # Errors
    /// It makes no sense.
    pub(crate) fn read(file: &[u8]) -> Result<Self, ReadError> {
        let mut reader = Reader::new(file);
        if reader.array()? != [VERSION] {
            return Err(ReadError::TooLarge);
        }
        let count = u64::from_le_bytes(reader.array()?);
        let mut sources = Self { covered_below: u64::from_le_bytes(reader.array()?), ..Self::default() };
        for _ in 0..count {
            let (name, seq, identity) = (reader.bytes()?, reader.number()?, reader.bytes()?);
            sources.set(name.to_vec(), seq.to_string().as_bytes(), identity);
        }
        reader.end().map(|()| sources)
    }

    /// Whether it knows of messages behind `last_seq`. Those are lost then, and have to be copied again.
    pub(crate) fn is_ahead_of(&self, last_seq: u64) -> bool {
        self.covered_below > last_seq.saturating_add(1)
    }

    /// Looks at the next message in the blocks, deleted or not.
    pub(crate) fn note(&mut self, seq: u64, headers: &[u8]) {
        let Some(value) = header_value(headers, "Nats-Stream-Source").filter(|_| seq >= self.covered_below) else {
            return;
        };
        let mut words = value.split(|byte| *byte == b' ');
        if let [Some(name), Some(number), Some(filters), Some(destinations), _, identity] =
            [(); 6].map(|()| words.next())
        {
            self.set([name, filters, destinations].join(&b' '), number, identity.unwrap_or_default());
        }
    }

    fn set(&mut self, name: Vec<u8>, seq: &[u8], identity: &[u8]) {
        let (position, name_bytes) = ([seq, identity].join(&b' '), SOURCE_BYTES + name.len());
        self.held_bytes += name_bytes + position.len();
        self.held_bytes -= self.last.insert(name, position).map_or(0, |before| name_bytes + before.len());
    }

    /// The memory that it takes.
    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// The entry for a source without a known copy, in a stream that has removed messages and got its last one at `time`.
    /// nats-server goes on from there.
    pub(crate) fn estimate<'a>(&self, index_name: &'a [u8], time: Time) -> Option<ArchiveEntry<'a>> {
        let entry = ArchiveEntry { name: SOURCE, time, seq: 0, headers: index_name, payload: b"0 " };
        (!self.last.contains_key(index_name)).then_some(entry)
    }

    /// The entries of an archive that say it.
    pub(crate) fn entries(&self) -> impl Iterator<Item = ArchiveEntry<'_>> {
        self.last.iter().map(|(name, position)| ArchiveEntry {
            name: SOURCE,
            headers: name,
            payload: position,
            ..ArchiveEntry::default()
        })
    }
}
