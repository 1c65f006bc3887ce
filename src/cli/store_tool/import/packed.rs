//! Compressed blocks of nats-server.
//!
//! ```text
//! 0   4    `cmp`, and 1 for S2
//! 4        the length that the block had (LEB128)
//!          frames of S2, each with up to 1 MiB of the block; the first one only names the format
//! end 8    the last checksum of the block, as it is
//! ```

use std::ops::Range;

use crate::jetstream::api::filestore::records::CHECKSUM_BYTES;
use crate::storage::log::format::varint::Reader;
use crate::wire::s2;

const PACKED: &[u8] = b"cmp\x01";
/// The first frame is within so many bytes.
pub(super) const HEAD_BYTES_MAX: usize = 20;

/// The largest block that is believed. The server begins another one at 8 MiB, and messages have 64 MiB at most.
pub(super) const BLOCK_BYTES_MAX: usize = 256 << 20;
/// Places of a block that are unpacked in vain to find frames behind damage.
const TRIES_MAX: usize = 1024;

/// The content of a block.
#[derive(Debug, Default)]
pub(super) struct Content {
    pub(super) bytes: Vec<u8>,
    /// It is other than that of the file.
    pub(super) is_packed: bool,
    /// Where the file is damaged. What was packed there is wrong in part, or missing.
    pub(super) damaged: Vec<Range<usize>>,
}

impl Content {
    pub(super) fn of(file: Vec<u8>) -> Self {
        let Some(begin) = first_data(&file) else { return Self { bytes: file, ..Self::default() } };
        let mut content = Self { is_packed: true, ..Self::default() };
        match file.split_last_chunk::<CHECKSUM_BYTES>().filter(|(packed, _)| packed.len() >= begin) {
            Some((packed, checksum)) => {
                content.unpack(packed, begin);
                content.bytes.extend_from_slice(checksum);
            }
            None => content.damaged.push(0..file.len()),
        }
        content
    }

    /// Unpacks the frames from `at` on. Of a damaged one it keeps what can be had: each record has a checksum too.
    fn unpack(&mut self, packed: &[u8], mut at: usize) {
        let mut tries = TRIES_MAX;
        while at < packed.len() && self.bytes.len() < BLOCK_BYTES_MAX {
            if let Some(frame) = data_frame(&packed[at..]).filter(|frame| s2::unpack(frame, &mut self.bytes).is_ok()) {
                at += frame.len();
                continue;
            }
            let next = (at + 1..packed.len()).find(|at| is_sound(&packed[*at..], &mut tries)).unwrap_or(packed.len());
            s2::salvage(&packed[at..next], &mut self.bytes);
            self.damaged.push(at..next);
            at = next;
        }
        if at < packed.len() {
            self.damaged.push(at..packed.len());
        }
    }
}

/// Where the frames with data begin, if the block is packed. Either of its two marks will do.
fn first_data(file: &[u8]) -> Option<usize> {
    let head = &file[..file.len().min(HEAD_BYTES_MAX)];
    let first_frame = memchr::memmem::find(head, s2::IDENTIFIER).or_else(|| Some(read_head(head)?.1));
    Some(first_frame? + s2::IDENTIFIER.len())
}

/// The length that a block with this beginning had, if it is packed and that is believed.
pub(super) fn unpacked_bytes(head: &[u8]) -> Option<u64> {
    Some(read_head(head)?.0).filter(|bytes| *bytes <= BLOCK_BYTES_MAX as u64)
}

/// The length in the head of a packed block, and where the head ends.
fn read_head(head: &[u8]) -> Option<(u64, usize)> {
    let mut reader = Reader::new(head.strip_prefix(PACKED)?);
    Some((reader.number().ok()?, head.len() - reader.rest().len()))
}

/// The frame that begins here, if it is whole and claims to have data.
fn data_frame(rest: &[u8]) -> Option<&[u8]> {
    rest.get(..s2::frame_bytes(rest)?).filter(|frame| s2::has_data(frame))
}

/// Whether a sound frame begins here. It is unpacked only if the end or another frame follows.
fn is_sound(rest: &[u8], tries: &mut usize) -> bool {
    let Some(frame) = data_frame(rest).filter(|_| *tries > 0) else { return false };
    if frame.len() < rest.len() && data_frame(&rest[frame.len()..]).is_none() {
        return false;
    }
    let is_sound = s2::unpack(frame, &mut Vec::new()).is_ok();
    *tries -= usize::from(!is_sound);
    is_sound
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_byte_costs_no_other_frame() {
        let parts = ["first ", "second ", "third "].map(|word| word.repeat(50).into_bytes());
        let mut file = [PACKED, b"\xc4\x07", s2::IDENTIFIER].concat();
        let bodies = parts.each_ref().map(|part| {
            let begin = file.len();
            s2::pack(part, &mut file);
            begin + 8..file.len()
        });
        file.extend(b"checksum");
        assert_eq!(Content::of(file.clone()).bytes, [&parts.concat()[..], b"checksum"].concat());
        for (at, bit) in (0..file.len()).flat_map(|at| [(at, 1), (at, 0x80)]) {
            let mut damaged = file.clone();
            damaged[at] ^= bit;
            let content = Content::of(damaged);
            for (part, body) in parts.iter().zip(&bodies) {
                assert!(body.contains(&at) || memchr::memmem::find(&content.bytes, part).is_some(), "byte {at}");
            }
        }
    }
}
