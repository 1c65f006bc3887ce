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
use crate::base::subject::is_blank;
use crate::storage::log::format::varint::Reader;
use crate::storage::stream::SUBJECT_BYTES_MAX;

const HEAD_BYTES: usize = 22;
pub(crate) const CHECKSUM_BYTES: usize = 8;
const HAS_HEADERS: u32 = 1 << 31;
const ERASED: u64 = 1 << 63;
const DELETION: u64 = 1 << 62;

/// The times that records are taken to have where one is looked for behind damage: the years 2006 to 2116.
const LIKELY_TIMES: Range<Time> = 1 << 60..1 << 62;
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

/// Whether a stream can have a message with this subject. Wildcards are no flaw: clients may publish them.
pub(crate) fn is_stored_subject(subject: &[u8]) -> bool {
    (1..=SUBJECT_BYTES_MAX).contains(&subject.len()) && !subject.iter().copied().any(is_blank)
}

/// The fields that a record begins with.
struct Head {
    bytes: usize,
    has_headers: bool,
    seq: u64,
    time: Time,
    subject_bytes: usize,
}

impl Head {
    /// `None` unless all of the record is there.
    fn of(rest: &[u8]) -> Option<Self> {
        let bytes = record_bytes(rest).filter(|bytes| (HEAD_BYTES + CHECKSUM_BYTES..=rest.len()).contains(bytes))?;
        let mut fields = Reader::new(rest);
        Some(Self {
            bytes,
            has_headers: u32::from_le_bytes(fields.array().ok()?) & HAS_HEADERS != 0,
            seq: u64::from_le_bytes(fields.array().ok()?),
            time: i64::from_le_bytes(fields.array().ok()?),
            subject_bytes: usize::from(u16::from_le_bytes(fields.array().ok()?)),
        })
    }
}

/// The key for the checksums in a block of a stream.
pub(crate) fn key_of_block(stream: &str, number: u32) -> Key {
    key_of(&format!("{stream}-{number}"))
}

/// The length that the record at the beginning of `rest` claims to have.
pub(crate) fn record_bytes(rest: &[u8]) -> Option<usize> {
    Some((u32::from_le_bytes(*rest.first_chunk()?) & !HAS_HEADERS) as usize)
}

/// The record at the beginning of `rest` and its length, if it is whole and sound.
pub(crate) fn record(key: Key, rest: &[u8]) -> Option<(Record<'_>, usize)> {
    let Head { bytes, has_headers, seq, time, subject_bytes } = Head::of(rest)?;
    let (body, checksum_there) = rest[HEAD_BYTES..bytes].split_last_chunk::<CHECKSUM_BYTES>()?;
    let (subject, mut payload) = body.split_at_checked(subject_bytes)?;
    let mut headers_bytes = 0;
    if has_headers {
        let (length, rest) = payload.split_first_chunk()?;
        (headers_bytes, payload) = (u32::from_le_bytes(*length) as usize, rest);
    }
    if checksum(key, &[&rest[4..20], subject, payload]) != *checksum_there {
        return None;
    }
    let number = seq & !(ERASED | DELETION);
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

/// The records of a block. What is damaged is passed over.
pub(crate) struct Records<'a> {
    key: Key,
    block: &'a [u8],
    at: usize,
    /// Bytes that may still be read to find sound records.
    budget: usize,
    /// Where there are none.
    pub(crate) damaged: Vec<Range<usize>>,
}

impl<'a> Records<'a> {
    pub(crate) fn new(stream: &str, number: u32, block: &'a [u8]) -> Self {
        let budget = block.len().saturating_mul(SEARCH_LENGTHS);
        Self { key: key_of_block(stream, number), block, at: 0, budget, damaged: Vec::new() }
    }

    /// Goes on to the next sound record, or to the end.
    fn pass_damage(&mut self) {
        let (begin, end) = (self.at, self.block.len());
        self.at = (begin + 1..end).find(|at| self.is_sound(*at)).unwrap_or(end);
        self.damaged.push(begin..self.at);
    }

    /// Whether a record begins here. Any four bytes of a payload may look like a length, so the checksum is computed
    /// only where the time is likely and another length follows.
    fn is_sound(&mut self, at: usize) -> bool {
        let rest = &self.block[at..];
        let Some(Head { bytes, seq, time, .. }) = Head::of(rest) else { return false };
        let is_timely = LIKELY_TIMES.contains(&time) || time == 0 && seq & (ERASED | DELETION) != 0;
        if !is_timely || bytes > self.budget || bytes < rest.len() && Head::of(&rest[bytes..]).is_none() {
            return false;
        }
        let is_sound = record(self.key, rest).is_some();
        self.budget -= if is_sound { 0 } else { bytes };
        is_sound
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Record<'a>;

    fn next(&mut self) -> Option<Record<'a>> {
        while self.at < self.block.len() {
            if let Some((record, bytes)) = record(self.key, &self.block[self.at..]) {
                self.at += bytes;
                return Some(record);
            }
            self.pass_damage();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(seq: u64, payload: &[u8]) -> Vec<u8> {
        let numbers = [seq, 1_800_000_000_000_000_000].map(u64::to_le_bytes).concat();
        let length = (HEAD_BYTES + 1 + payload.len() + CHECKSUM_BYTES) as u32;
        let sum = checksum(key_of_block("S", 1), &[&numbers, b"a", payload]);
        [&length.to_le_bytes()[..], &numbers, b"\x01\0a", payload, &sum].concat()
    }

    /// The payload is full of what looks like lengths, and no record before it tells which numbers to expect.
    #[test]
    fn records_are_found_behind_a_damaged_first_one() {
        let mut random = fastrand::Rng::with_seed(1);
        let payload: Vec<u8> = (0..5000).flat_map(|_| random.u32(..20_000).to_le_bytes()).collect();
        let seqs = 1_u64 << 40..(1 << 40) + 3;
        let block: Vec<u8> = seqs.clone().flat_map(|seq| written(seq, &payload)).collect();
        for at in (0..20).chain([1000]) {
            let mut damaged = block.clone();
            damaged[at] ^= 4;
            let mut records = Records::new("S", 1, &damaged);
            assert!(records.by_ref().map(|record| record.seq_and_time().0).eq(seqs.clone().skip(1)), "byte {at}");
            assert_eq!(records.damaged, [Range { start: 0, end: block.len() / 3 }]);
        }
    }
}
