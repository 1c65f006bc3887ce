//! What nats-server knew of a stream's blocks when it stopped: `index.db`.
//!
//! Messages that fall out of a stream by its limits leave no trace in the blocks. So only this file tells them from
//! those that are there, if it was written after them.
//!
//! ```text
//! 0   2    11 and the version, 1 to 4
//! 2        messages, bytes, first number and time, last number and time
//!          count of subjects; each: length, subject, messages, first and last block
//!          count of blocks; each: number, bytes, first number and time, last number and time, count of deleted messages,
//!            of those with a lifetime (from version 2), of schedules (from version 3), and the set of deleted ones
//!          number of the last block, and its last eight bytes
//! end 8    checksum
//! ```
//!
//! Numbers are LEB128, times zigzag.

use std::collections::BTreeMap;

use roaring::RoaringTreemap;

use super::records::{checksum, key_of};
use crate::base::clock::Time;
use crate::storage::log::format::varint::{ReadError, Reader};

const MAGIC: u8 = 11;
const VERSION_MAX: u8 = 4;
const SET_MAGIC: u8 = 22;
/// Terabytes of messages. A block takes ten times as much memory as it needs bytes in the file.
const BLOCKS_MAX: u64 = 1 << 20;
/// What a block takes in memory, in a tree whose nodes are half full.
const BLOCK_HELD_BYTES: usize = 2 * size_of::<(u32, Extent)>();

/// What there is in a block.
#[derive(Debug)]
pub(crate) struct Extent {
    first: u64,
    last: u64,
    /// Bits for 64 numbers each, behind the first of them, in ascending order: as large as in the file, at most twice.
    deleted: Vec<(u64, u64)>,
}

impl Extent {
    fn has(&self, seq: u64) -> bool {
        let word = self.deleted[..self.deleted.partition_point(|(base, _)| *base <= seq)].last();
        let is_deleted = word.is_some_and(|(base, bits)| seq - base < 64 && (bits >> (seq - base)) & 1 == 1);
        (self.first..=self.last).contains(&seq) && !is_deleted
    }

    /// How many messages it has after `seq`, without those that were `deleted_since`.
    pub(crate) fn count_after(&self, seq: u64, deleted_since: &RoaringTreemap) -> u64 {
        let seq = seq.max(self.first.saturating_sub(1));
        if seq >= self.last {
            return 0;
        }
        let numbers = |&(base, bits): &(u64, u64)| {
            (0..64).filter(move |bit| (bits >> bit) & 1 == 1).map(move |bit| base.saturating_add(bit))
        };
        let deleted = self.deleted.iter().flat_map(numbers).filter(|gone| (seq + 1..=self.last).contains(gone));
        let earlier = deleted.filter(|gone| !deleted_since.contains(*gone)).count() as u64;
        let since = deleted_since.rank(self.last) - deleted_since.rank(seq);
        (self.last - seq - since).saturating_sub(earlier)
    }

    /// First and last number, if there are messages.
    pub(crate) fn ends(&self) -> Option<(u64, u64)> {
        let numbers = (self.last + 1).saturating_sub(self.first);
        let deleted: u64 = self.deleted.iter().map(|(_, bits)| u64::from(bits.count_ones())).sum();
        (numbers > deleted).then_some((self.first, self.last))
    }
}

#[derive(Debug)]
pub(crate) struct Index {
    pub(crate) last: (u64, Time),
    pub(crate) blocks: BTreeMap<u32, Extent>,
    /// The number of the last block, and how it ended.
    end: (u32, [u8; 8]),
    /// The memory that it takes.
    pub(crate) held_bytes: usize,
}

impl Index {
    /// Whether it was written when `block` was the last one and ended with `tail`, so that nothing was stored or deleted
    /// since.
    pub(crate) fn is_current(&self, block: u32, tail: &[u8]) -> bool {
        self.end == (block, tail.last_chunk().copied().unwrap_or_default())
    }

    /// The block that was being written.
    pub(crate) fn last_block(&self) -> u32 {
        self.end.0
    }

    /// Whether a message of a block was gone when the index was written. That stays true however old the index is. But an
    /// index that is ahead of the blocks must not be asked: what has replaced the message may be missing there.
    pub(crate) fn has_removed(&self, block: u32, seq: u64) -> bool {
        seq <= self.last.0 && block <= self.end.0 && !self.blocks.get(&block).is_some_and(|extent| extent.has(seq))
    }
}

/// The content of the file, if its checksum is right. That of an encrypted stream is sealed.
pub(crate) fn checked<'a>(stream: &str, file: &'a [u8]) -> Option<&'a [u8]> {
    let (content, sum) = file.split_last_chunk::<8>()?;
    (checksum(key_of(stream), &[content]) == *sum).then_some(content)
}

/// Reads the content of the file; `None` if it makes no sense.
pub(crate) fn read(content: &[u8]) -> Option<Index> {
    match content.split_first_chunk() {
        Some(([MAGIC, version @ 1..=VERSION_MAX], content)) => decode(*version, content).ok(),
        _ => None,
    }
}

fn decode(version: u8, content: &[u8]) -> Result<Index, ReadError> {
    let mut reader = Reader::new(content);
    let (_messages, _bytes, _first) = (reader.number()?, reader.number()?, reader.number()?);
    let _first_time = reader.signed()?;
    let last = (reader.number()?, reader.signed()?);
    for _ in 0..reader.number()? {
        let _subject = reader.bytes()?;
        let (messages, _first_block) = (reader.number()?, reader.number()?);
        if messages > 1 || version >= 4 {
            let _last_block = reader.number()?;
        }
    }
    let mut blocks = BTreeMap::new();
    let count = reader.number()?;
    if count > BLOCKS_MAX {
        return Err(ReadError::TooLarge);
    }
    for _ in 0..count {
        let (block, _bytes) = (reader.small()?, reader.number()?);
        let (first, _time) = (reader.number()?, reader.signed()?);
        let (last, _time) = (reader.number()?, reader.signed()?);
        let deleted = reader.number()?;
        for _ in 2..=version.min(3) {
            let _with_lifetime_or_schedule = reader.number()?;
        }
        let deleted = if deleted > 0 { set(&mut reader)? } else { Vec::new() };
        blocks.insert(block, Extent { first, last: last.min(u64::MAX - 1), deleted });
    }
    let held_bytes =
        blocks.values().map(|extent| BLOCK_HELD_BYTES + extent.deleted.capacity() * size_of::<(u64, u64)>()).sum();
    Ok(Index { last, blocks, end: (reader.small()?, reader.array()?), held_bytes })
}

/// A set of numbers: 22, the version, counts of nodes and of numbers (4 bytes each), and the nodes: the number at which
/// each begins, its bits in words, and its height in a tree (2 bytes). Version 1 has 64 words in a node, version 2 has 32.
fn set(reader: &mut Reader<'_>) -> Result<Vec<(u64, u64)>, ReadError> {
    let words = match reader.array()? {
        [SET_MAGIC, 1] => 64,
        [SET_MAGIC, 2] => 32,
        _ => return Err(ReadError::TooLarge),
    };
    let (nodes, _numbers) = (u32::from_le_bytes(reader.array()?), reader.array::<4>()?);
    let mut set = Vec::new();
    for _ in 0..nodes {
        let base = u64::from_le_bytes(reader.array()?);
        for word in 0..words {
            let bits = u64::from_le_bytes(reader.array()?);
            set.extend((bits != 0).then_some((base.saturating_add(word * 64), bits)));
        }
        let _height = reader.array::<2>()?;
    }
    set.sort_unstable();
    Ok(set)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Any user who may restore a backup can send an index.
    #[test]
    fn blocks_are_bounded_and_their_memory_is_counted() {
        let with_blocks = |count: u64| {
            let mut content = vec![MAGIC, 1, 0, 0, 0, 0, 0, 0, 0];
            crate::storage::log::format::varint::put(&mut content, count);
            content.resize(content.len() + 7 * count as usize + 9, 0);
            read(&content)
        };
        assert_eq!(with_blocks(1).map(|index| index.held_bytes), Some(BLOCK_HELD_BYTES));
        assert!(with_blocks(BLOCKS_MAX + 1).is_none());
    }
}
