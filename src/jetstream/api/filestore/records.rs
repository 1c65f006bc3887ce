//! Blocks of messages of nats-server: records one behind the other.
//!
//! ```text
//! 0   4     length of the record; the top bit is set if there are headers
//! 4   8     sequence number; the top bit stands for an erased message, the next one for a deletion
//! 12  8     time
//! 20  2     length of the subject
//! 22        subject; length of the headers (4 bytes) and headers, if there are any; payload
//! end 8     checksum of all that but the lengths: HighwayHash with a key of stream and block
//! ```
//!
//! Numbers are little-endian.

use std::ops::Range;

use highway::{HighwayHash as _, HighwayHasher, Key};
use sha2::{Digest as _, Sha256};

use crate::base::clock::Time;
use crate::storage::log::format::varint::Reader;

const HEAD_BYTES: usize = 22;
pub(crate) const CHECKSUM_BYTES: usize = 8;
const HAS_HEADERS: u32 = 1 << 31;
const ERASED: u64 = 1 << 63;
const DELETION: u64 = 1 << 62;

/// How far numbers may jump where a sound record is looked for behind damage.
const JUMP_MAX: u64 = 1 << 24;
/// How much may be read to find one, in lengths of the block.
const SEARCH_LENGTHS: usize = 8;

/// The key for checksums of what has this name.
pub(crate) fn key_of(name: &str) -> Key {
    let digest: [u8; 32] = Sha256::digest(name.as_bytes()).into();
    let (words, _) = digest.as_chunks::<8>();
    Key([0, 1, 2, 3].map(|word| u64::from_le_bytes(words[word])))
}

/// A checksum as it stands in files.
pub(crate) fn checksum(key: Key, parts: &[&[u8]]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = HighwayHasher::new(key);
    parts.iter().for_each(|part| hasher.append(part));
    hasher.finalize64().to_le_bytes()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Record<'a> {
    Message {
        seq: u64,
        time: Time,
        subject: &'a [u8],
        headers: &'a [u8],
        payload: &'a [u8],
    },
    /// The message of that number was here, or never was one.
    Erased {
        seq: u64,
        time: Time,
    },
    /// The message of that number is somewhere before this.
    Deletion {
        seq: u64,
        time: Time,
    },
}

impl Record<'_> {
    pub(crate) fn seq_and_time(&self) -> (u64, Time) {
        match *self {
            Self::Message { seq, time, .. } | Self::Erased { seq, time } | Self::Deletion { seq, time } => (seq, time),
        }
    }
}

/// The records of a block. What is damaged is passed over.
pub(crate) struct Records<'a> {
    key: Key,
    block: &'a [u8],
    at: usize,
    last: u64,
    /// Bytes that may still be read to find sound records.
    budget: usize,
    /// Where there are none.
    pub(crate) damaged: Vec<Range<usize>>,
}

impl<'a> Records<'a> {
    pub(crate) fn new(stream: &str, number: u32, block: &'a [u8]) -> Self {
        let key = key_of(&format!("{stream}-{number}"));
        let budget = block.len().saturating_mul(SEARCH_LENGTHS);
        Self { key, block, at: 0, last: 0, budget, damaged: Vec::new() }
    }

    pub(crate) fn next(&mut self) -> Option<Record<'a>> {
        let begin = self.at;
        while self.at < self.block.len() {
            if let Some((record, bytes)) = self.record(begin != self.at) {
                if begin != self.at {
                    self.damaged.push(begin..self.at);
                }
                self.at += bytes;
                self.last = self.last.max(record.seq_and_time().0);
                return Some(record);
            }
            self.at += 1;
        }
        if begin != self.at {
            self.damaged.push(begin..self.at);
        }
        None
    }

    /// The record that begins here, if a sound one does, and its length.
    fn record(&mut self, is_search: bool) -> Option<(Record<'a>, usize)> {
        let rest = &self.block[self.at..];
        let (head, _) = rest.split_first_chunk::<HEAD_BYTES>()?;
        let mut fields = Reader::new(head);
        let length = u32::from_le_bytes(fields.array().ok()?);
        let seq = u64::from_le_bytes(fields.array().ok()?);
        let time = i64::from_le_bytes(fields.array().ok()?);
        let subject_bytes = usize::from(u16::from_le_bytes(fields.array().ok()?));
        let number = seq & !(ERASED | DELETION);
        let bytes = (length & !HAS_HEADERS) as usize;
        let (body, checksum_there) = rest.get(HEAD_BYTES..bytes)?.split_last_chunk::<CHECKSUM_BYTES>()?;
        if is_search {
            if number == 0 || number > self.last.saturating_add(JUMP_MAX) || self.budget < bytes {
                return None;
            }
            self.budget -= bytes;
        }
        let (subject, mut payload) = body.split_at_checked(subject_bytes)?;
        let mut headers_bytes = 0;
        if length & HAS_HEADERS != 0 {
            let (length, rest) = payload.split_first_chunk()?;
            (headers_bytes, payload) = (u32::from_le_bytes(*length) as usize, rest);
        }
        if checksum(self.key, &[&head[4..20], subject, payload]) != *checksum_there {
            return None;
        }
        let record = if seq & DELETION != 0 {
            Record::Deletion { seq: number, time }
        } else if seq & ERASED != 0 || seq == 0 {
            Record::Erased { seq: number, time }
        } else {
            let (headers, payload) = payload.split_at_checked(headers_bytes)?;
            Record::Message { seq, time, subject, headers, payload }
        };
        Some((record, bytes))
    }
}
