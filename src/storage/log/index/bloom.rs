//! The Bloom filter of an index: one block of it says that a subject is not in the segment, or not in one of its sections.
//!
//! Each subject of a section sets bits twice, for the segment and for the section, and all of them in the same block.
//!
//! No part lists the checksums of these blocks, since it would have to be read first. Instead a block ends with its own
//! checksum, XORed with that of the directory and with its offset. The CRC-32 of the whole block then depends on those two
//! alone, so it is known beforehand, and a block of another build or from another place does not pass.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Part, Section};
use crate::storage::log::ids::{BLOCK_BYTES, StreamId};

/// With these, one answer in a hundred is "perhaps" for a subject that is not there.
const BITS_PER_KEY: usize = 10;
const BITS_SET: u64 = 7;
const BLOCK_BITS: usize = (BLOCK_BYTES - 4) * 8;
/// What stands for the whole segment where the first number of a section would.
const SEGMENT: u64 = 0;

/// A subject of a stream, as the Bloom filter knows it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SubjectHash(u64);

/// The blocks behind a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Bloom {
    pub(crate) directory: Part,
    pub(crate) blocks: u32,
}

impl SubjectHash {
    pub(crate) fn new(stream: StreamId, subject: &[u8]) -> Self {
        Self(xxh3_64_with_seed(subject, stream.get()))
    }

    /// Whether its [block](Bloom::block) allows that the segment, or this section of it, has the subject.
    pub(crate) fn may_be_in(self, block: &[u8], section: Option<&Section>) -> bool {
        let first_seq = section.map_or(SEGMENT, |section| section.first_seq);
        self.bits(first_seq).all(|bit| block[bit / 8] & 1 << (bit % 8) != 0)
    }

    fn bits(self, first_seq: u64) -> impl Iterator<Item = usize> {
        let mixed = xxh3_64_with_seed(&self.0.to_le_bytes(), first_seq);
        let (start, step) = (mixed >> 32, mixed & u64::from(u32::MAX));
        (0..BITS_SET).map(move |nth| (start + nth * step) as usize % BLOCK_BITS)
    }
}

impl Bloom {
    /// The filter of these subjects, each with the first number of its section, and its bytes.
    pub(super) fn build(directory: Part, subjects: &[(SubjectHash, u64)]) -> (Self, Vec<u8>) {
        let bloom = Self { directory, blocks: (2 * subjects.len() * BITS_PER_KEY).div_ceil(BLOCK_BITS) as u32 };
        let mut bytes = vec![0; bloom.blocks as usize * BLOCK_BYTES];
        for (hash, first_seq) in subjects {
            let block = &mut bytes[bloom.place_of(*hash) as usize * BLOCK_BYTES..];
            hash.bits(SEGMENT).chain(hash.bits(*first_seq)).for_each(|bit| block[bit / 8] |= 1 << (bit % 8));
        }
        for (place, block) in (0..).zip(bytes.chunks_mut(BLOCK_BYTES)) {
            let (bits, end) = block.split_last_chunk_mut().expect("a block is larger than a checksum");
            *end = (crc32fast::hash(bits) ^ directory.crc ^ bloom.offset_of(place)).to_le_bytes();
        }
        (bloom, bytes)
    }

    /// The block that knows of a subject. There must be some.
    pub(crate) fn block(&self, hash: SubjectHash) -> Part {
        let offset = self.offset_of(self.place_of(hash));
        let crc = crc32fast::hash(&(self.directory.crc ^ offset).to_le_bytes());
        Part { offset, bytes: BLOCK_BYTES as u32, crc }
    }

    /// Where it ends in the file, unless no file is so long.
    pub(super) fn end(&self) -> Option<u32> {
        self.blocks.checked_mul(BLOCK_BYTES as u32)?.checked_add(self.directory.blocks().end)
    }

    fn place_of(&self, hash: SubjectHash) -> u32 {
        (hash.0 % u64::from(self.blocks)) as u32
    }

    fn offset_of(&self, place: u32) -> u32 {
        self.directory.blocks().end + place * BLOCK_BYTES as u32
    }
}
