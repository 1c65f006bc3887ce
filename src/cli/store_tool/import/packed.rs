//! Compressed blocks of nats-server.
//!
//! A packed block begins with `cmp`, the number of the method and the length that it had (LEB128), and ends with the last
//! checksum, which is not packed.

use std::ops::Range;

use crate::jetstream::api::filestore::records::CHECKSUM_BYTES;
use crate::storage::log::format::varint::Reader;
use crate::wire::s2;

const PACKED: &[u8] = b"cmp";
const PACKED_BY_S2: u8 = 1;

/// The largest block that is believed. The server begins another one at 8 MiB, and messages have 64 MiB at most.
pub(super) const BLOCK_BYTES_MAX: usize = 256 << 20;

/// The content of a block.
#[derive(Debug, Default)]
pub(super) struct Content {
    pub(super) bytes: Vec<u8>,
    /// It is other than that of the file.
    pub(super) is_packed: bool,
    /// Where the file cannot be unpacked. What was there is missing.
    pub(super) damaged: Vec<Range<usize>>,
}

impl Content {
    pub(super) fn of(file: Vec<u8>) -> Self {
        let Some((&[method], rest)) = file.strip_prefix(PACKED).and_then(|rest| rest.split_first_chunk()) else {
            return Self { bytes: file, ..Self::default() };
        };
        let mut content = Self { is_packed: true, ..Self::default() };
        let mut reader = Reader::new(rest);
        let length = reader.number().unwrap_or(0);
        let Some((packed, checksum)) = reader.rest().split_last_chunk::<CHECKSUM_BYTES>() else {
            content.damaged.push(0..file.len());
            return content;
        };
        content.bytes.reserve((length as usize).min(BLOCK_BYTES_MAX));
        if method == PACKED_BY_S2 {
            content.unpack(packed, file.len() - CHECKSUM_BYTES - packed.len());
        } else {
            content.bytes.extend_from_slice(packed);
        }
        content.bytes.extend_from_slice(checksum);
        content
    }

    /// Each frame by itself, so that damage costs no more than that. The first one begins at `at` of the file.
    fn unpack(&mut self, mut packed: &[u8], mut at: usize) {
        while let Some(bytes) = s2::frame_bytes(packed)
            && self.bytes.len() < BLOCK_BYTES_MAX
        {
            let bytes = bytes.min(packed.len());
            let (frame, rest) = packed.split_at(bytes);
            if s2::unpack(frame, &mut self.bytes).is_err() {
                self.damaged.push(at..at + bytes);
            }
            (packed, at) = (rest, at + bytes);
        }
        if !packed.is_empty() {
            self.damaged.push(at..at + packed.len());
        }
    }
}
