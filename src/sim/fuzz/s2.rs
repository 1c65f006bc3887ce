//! S2 frames are unpacked exactly as a naive decoder unpacks them, and packing loses nothing.
//!
//! | Line | Meaning |
//! |---|---|
//! | `data BYTES` | packed at each level |
//! | `block BYTES` | the elements of a packed block; its length and checksum are made to fit |
//! | `frames BYTES` | frames as they are |

use super::notation::{bytes, words};
use crate::storage::log::format::varint::{self, Reader};
use crate::wire::s2::{self, Level, Packer};

const DATA_BYTES_MAX: usize = 4 << 20;

#[test]
fn s2_frames() {
    super::fuzz("s2_frames", Vec::new(), |script| {
        let mut packer = Packer::default();
        for [verb, rest] in script.lines().map(words) {
            let input = bytes(rest);
            match verb {
                "data" => round_trip(&mut packer, &input),
                "block" => drop(unpack(&frame_of(&input))),
                "frames" => drop(unpack(&input)),
                _ => {}
            }
        }
    });
}

fn round_trip(packer: &mut Packer, data: &[u8]) {
    for level in [Level::Uncompressed, Level::Fast, Level::Better, Level::Best] {
        let mut frames = Vec::new();
        packer.frame(data.chunks(100), level, &mut frames);
        assert!(unpack(&frames) == data, "{level:?} changes the data");
    }
    assert!(unpack(&s2::snappy(data)) == data, "Snappy changes the data");
}

fn frame_of(elements: &[u8]) -> Vec<u8> {
    // Invalid elements get the length and checksum of their valid beginning, which a lax decoder would accept.
    let mut data = Vec::new();
    let _ = decode_elements(elements, &mut data);
    let mut body = checksum(&data).to_vec();
    varint::put(&mut body, data.len() as u64);
    body.extend_from_slice(elements);
    [&((body.len() as u32) << 8).to_le_bytes()[..], &body].concat()
}

/// The data of the sound frames.
fn unpack(mut frames: &[u8]) -> Vec<u8> {
    let mut data = Vec::new();
    while let Some(length) = s2::frame_bytes(frames) {
        let frame = frames.split_off(..length.min(frames.len())).unwrap();
        let (expected, before) = (decode_frame(frame), data.len());
        assert_eq!(s2::unpack(frame, &mut data).is_ok(), expected.is_some(), "the verdict on a frame");
        assert!(s2::plain_data(frame) == expected.as_deref().filter(|_| frame[0] == 1), "the short cut differs");
        assert!(data[before..] == expected.unwrap_or_default(), "a frame is unpacked to other data");
    }
    data
}

fn checksum(data: &[u8]) -> [u8; 4] {
    crc32c::crc32c(data).rotate_left(17).wrapping_add(0xa282_ead8).to_le_bytes()
}

fn decode_frame(frame: &[u8]) -> Option<Vec<u8>> {
    let mut data = Vec::new();
    match frame[0] {
        0 => {
            let mut elements = frame.get(8..)?;
            let length = varint::take(&mut elements)?;
            decode_elements(elements, &mut data).filter(|()| data.len() as u64 == length)?;
        }
        1 => data.extend_from_slice(frame.get(8..)?),
        2..0x80 => return None,
        0x80.. => return Some(data),
    }
    (frame[4..8] == checksum(&data)).then_some(data)
}

/// Snappy's literals and copies, and the copies of S2 that repeat the last offset.
fn decode_elements(elements: &[u8], data: &mut Vec<u8>) -> Option<()> {
    let integer = |reader: &mut Reader<'_>, bytes: usize| {
        Some(reader.slice(bytes as u64).ok()?.iter().rfold(0, |sum, byte| sum << 8 | usize::from(*byte)))
    };
    let (reader, mut offset) = (&mut Reader::new(elements), 0);
    while let Some(tag) = integer(reader, 1) {
        let upper = tag >> 2;
        let mut length;
        (offset, length) = match tag & 3 {
            0 => {
                let length = if upper < 60 { upper } else { integer(reader, upper - 59)? };
                data.extend_from_slice(reader.slice(length as u64 + 1).ok()?);
                continue;
            }
            1 => match (upper >> 3 << 8 | integer(reader, 1)?, upper & 7) {
                (0, code @ 5..) => (offset, integer(reader, code - 4)? + [8, 260, 65_540][code - 5]),
                (0, code) => (offset, code + 4),
                (offset, code) => (offset, code + 4),
            },
            2 => (integer(reader, 2)?, upper + 1),
            _ => (integer(reader, 4)?, upper + 1),
        };
        let start = data.len().checked_sub(offset).filter(|_| offset > 0 && data.len() + length <= DATA_BYTES_MAX)?;
        while length > 0 {
            let part = length.min(data.len() - start);
            data.extend_from_within(start..start + part);
            length -= part;
        }
    }
    (data.len() <= DATA_BYTES_MAX).then_some(())
}
