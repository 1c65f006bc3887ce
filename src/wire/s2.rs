//! Frames of S2, which snapshots, compressed files of nats-server and compressed connections between servers
//! consist of.
//!
//! A frame is a kind, the length of the rest in three bytes, and then the checksum and the data, packed or not. The
//! crate that packs the data has frames, too, but computes checksums byte by byte, which takes longer than all else.

use minlz::s2;

const PACKED: u8 = 0;
const PLAIN: u8 = 1;
/// Frames of this kind and above say nothing about the data.
const FIRST_TO_SKIP: u8 = 0x80;
const HEAD_BYTES: usize = 4;
const CHECKSUM_BYTES: usize = 4;
/// The first frame of all.
pub(crate) const IDENTIFIER: &[u8] = b"\xff\x06\0\0S2sTwO";
/// Data in a frame: what is put into one, and the most that any may have.
const DATA_BYTES: usize = 1 << 20;
const DATA_BYTES_MAX: usize = 4 << 20;
const SNAPPY_DATA_BYTES: usize = 64 << 10;

/// The longest frame that holds no more than that.
pub(crate) const FRAME_BYTES_MAX: usize = DATA_BYTES_MAX + 64;
/// Less data is not worth packing.
const PACKED_BYTES_MIN: usize = 32;
/// Less data does not repay clearing the tables of the best level, which have megabytes.
const BEST_BYTES_MIN: usize = 4 << 10;

/// How hard data is packed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Level {
    Uncompressed,
    Fast,
    Better,
    Best,
}

impl Level {
    /// Roughly the work of packing `bytes`, as the bytes that deflate gets through in the same time.
    pub(crate) fn effort(self, bytes: usize) -> usize {
        match self {
            Self::Uncompressed => 0,
            Self::Fast => bytes / 4,
            Self::Better => bytes,
            Self::Best => bytes * 16,
        }
    }
}

/// Makes frames, and keeps its tables from one to the next.
#[derive(Default)]
pub(crate) struct Packer(s2::Encoder);

impl Packer {
    /// Appends one frame with the data of all `parts`.
    pub(crate) fn frame<'a>(&mut self, parts: impl Iterator<Item = &'a [u8]>, level: Level, frames: &mut Vec<u8>) {
        let (start, body) = (frames.len(), frames.len() + HEAD_BYTES + CHECKSUM_BYTES);
        frames.resize(body, 0);
        parts.for_each(|part| frames.extend_from_slice(part));
        let data = &frames[body..];
        let (mut kind, sum) = (PLAIN, checksum(data));
        let packed = match level {
            _ if data.len() < PACKED_BYTES_MIN => None,
            Level::Uncompressed => None,
            Level::Fast => Some(self.0.encode(data)),
            Level::Best if data.len() >= BEST_BYTES_MIN => Some(self.0.encode_best(data)),
            Level::Better | Level::Best => Some(self.0.encode_better(data)),
        };
        if let Some(packed) = packed.filter(|packed| packed.len() < data.len()) {
            kind = PACKED;
            frames.truncate(body);
            frames.extend_from_slice(&packed);
        }
        let [low, middle, high, _] = ((frames.len() - start - HEAD_BYTES) as u32).to_le_bytes();
        frames[start..body].copy_from_slice([[kind, low, middle, high], sum.to_le_bytes()].as_flattened());
    }
}

impl std::fmt::Debug for Packer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Packer").finish_non_exhaustive()
    }
}

/// The content of a frame is not what it was.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Damaged;

/// Appends what data in frames begins with.
pub(crate) fn begin(frames: &mut Vec<u8>) {
    frames.extend_from_slice(IDENTIFIER);
}

/// Appends `data` in frames.
pub(crate) fn pack(data: &[u8], frames: &mut Vec<u8>) {
    pack_by(s2::encode, data.chunks(DATA_BYTES), frames);
}

/// Appends `data` in frames, as it is.
pub(crate) fn wrap(data: &[u8], frames: &mut Vec<u8>) {
    data.chunks(DATA_BYTES).for_each(|data| put_frame(PLAIN, data, data, frames));
}

/// All of `data` in frames that readers of Snappy understand as well.
pub(crate) fn snappy(data: &[u8]) -> Vec<u8> {
    let mut frames = b"\xff\x06\0\0sNaPpY".to_vec();
    pack_by(s2::encode_snappy, data.chunks(SNAPPY_DATA_BYTES), &mut frames);
    frames
}

fn pack_by(encode: fn(&[u8]) -> Vec<u8>, parts: std::slice::Chunks<'_, u8>, frames: &mut Vec<u8>) {
    for data in parts {
        let packed = encode(data);
        let (kind, body) = if packed.len() < data.len() { (PACKED, &*packed) } else { (PLAIN, data) };
        put_frame(kind, data, body, frames);
    }
}

fn put_frame(kind: u8, data: &[u8], body: &[u8], frames: &mut Vec<u8>) {
    let [low, middle, high, _] = ((CHECKSUM_BYTES + body.len()) as u32).to_le_bytes();
    frames.extend_from_slice(&[kind, low, middle, high]);
    frames.extend_from_slice(&checksum(data).to_le_bytes());
    frames.extend_from_slice(body);
}

/// Bytes of the frame that begins here, if its length is there.
pub(crate) fn frame_bytes(frames: &[u8]) -> Option<usize> {
    let &[_, low, middle, high] = frames.first_chunk::<HEAD_BYTES>()?;
    Some(HEAD_BYTES + u32::from_le_bytes([low, middle, high, 0]) as usize)
}

/// The data of one whole frame, if it is neither packed nor damaged.
pub(crate) fn plain_data(frame: &[u8]) -> Option<&[u8]> {
    let (expected, data) = frame.get(HEAD_BYTES..)?.split_first_chunk::<CHECKSUM_BYTES>()?;
    (frame[0] == PLAIN && checksum(data) == u32::from_le_bytes(*expected)).then_some(data)
}

/// Appends the data of one whole frame to `data`, or nothing if it is damaged.
///
/// # Errors
/// It is damaged.
pub(crate) fn unpack(frame: &[u8], data: &mut Vec<u8>) -> Result<(), Damaged> {
    let (&[kind, ..], rest) = frame.split_first_chunk::<HEAD_BYTES>().ok_or(Damaged)?;
    if kind >= FIRST_TO_SKIP {
        return Ok(());
    }
    let (expected, body) = rest.split_first_chunk::<CHECKSUM_BYTES>().ok_or(Damaged)?;
    let before = data.len();
    let is_whole = match kind {
        PACKED => {
            let bytes = s2::decode_len(body).map_or(usize::MAX, |(bytes, _)| bytes);
            if bytes > DATA_BYTES_MAX {
                return Err(Damaged);
            }
            data.resize(before + bytes, 0);
            s2::decode_into(&mut data[before..], body).is_ok()
        }
        PLAIN => {
            data.extend_from_slice(body);
            true
        }
        _ => false,
    };
    if is_whole && checksum(&data[before..]) == u32::from_le_bytes(*expected) {
        return Ok(());
    }
    data.truncate(before);
    Err(Damaged)
}

/// The data of a block, which is what a frame has packed in it.
///
/// # Errors
/// It is damaged, or has more than `bytes_max`.
pub(crate) fn unpack_block(block: &[u8], bytes_max: usize) -> Result<Vec<u8>, Damaged> {
    let (bytes, _) = s2::decode_len(block).ok().filter(|(bytes, _)| *bytes <= bytes_max).ok_or(Damaged)?;
    let mut data = vec![0; bytes];
    s2::decode_into(&mut data, block).map_err(|_| Damaged)?;
    Ok(data)
}

/// Whether a frame is of a kind that has data, and long enough for some.
pub(crate) fn has_data(frame: &[u8]) -> bool {
    frame.len() > HEAD_BYTES + CHECKSUM_BYTES && matches!(frame[0], PACKED | PLAIN)
}

/// Appends what can be made of a damaged frame, for data that has checksums of its own. The length in its head does
/// not count, and a body that fails to unpack gives what is before the failure.
pub(crate) fn salvage(frame: &[u8], data: &mut Vec<u8>) {
    let body = frame.get(HEAD_BYTES + CHECKSUM_BYTES..).unwrap_or_default();
    let bytes = s2::decode_len(body).map_or(0, |(bytes, _)| bytes);
    let mut unpacked = vec![0; if bytes <= DATA_BYTES_MAX { bytes } else { 0 }];
    let is_packed = s2::decode_into(&mut unpacked, body).is_ok() || frame.first() == Some(&PACKED);
    data.extend_from_slice(if is_packed { &unpacked } else { body });
}

fn checksum(data: &[u8]) -> u32 {
    crc32c::crc32c(data).rotate_right(15).wrapping_add(0xa282_ead8)
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    /// One part that gets smaller, and one that does not.
    fn data() -> Vec<u8> {
        let noise = (0..50_000_u64).flat_map(|number| crc32fast::hash(&number.to_le_bytes()).to_le_bytes());
        b"again and again ".iter().copied().cycle().take(2 * DATA_BYTES).chain(noise).collect()
    }

    fn unpacked(mut frames: &[u8]) -> Result<Vec<u8>, Damaged> {
        let mut data = Vec::new();
        while let Some(bytes) = frame_bytes(frames) {
            let (frame, rest) = frames.split_at_checked(bytes).ok_or(Damaged)?;
            unpack(frame, &mut data)?;
            frames = rest;
        }
        Ok(data)
    }

    #[test]
    fn frames_are_those_of_the_format() {
        let (data, mut ours, mut theirs) = (data(), Vec::new(), Vec::new());
        begin(&mut ours);
        pack(&data, &mut ours);
        assert!(ours.len() < data.len() / 2);
        assert_eq!(unpacked(&ours).as_ref(), Ok(&data));
        let mut read = Vec::new();
        s2::Reader::new(&*ours).read_to_end(&mut read).unwrap();
        assert_eq!(read, data);
        let mut writer = s2::Writer::new(&mut theirs);
        writer.write_all(&data).and_then(|()| writer.flush()).unwrap();
        drop(writer);
        assert_eq!(unpacked(&theirs).as_ref(), Ok(&data));
    }

    #[test]
    fn a_damaged_frame_adds_nothing() {
        let mut frame = Vec::new();
        pack(b"again and again and again and again", &mut frame);
        for at in (0..frame.len()).filter(|at| !(1..HEAD_BYTES).contains(at)) {
            let mut damaged = frame.clone();
            damaged[at] ^= 2;
            let mut data = b"before".to_vec();
            assert_eq!((unpack(&damaged, &mut data), &*data), (Err(Damaged), &b"before"[..]), "byte {at}");
        }
        assert_eq!(unpack(&[PACKED, 9, 0, 0, 0, 0, 0, 0, 255, 255, 255, 255, 15], &mut Vec::new()), Err(Damaged));
        assert_eq!(unpack(&[PLAIN, 1, 0, 0, 0], &mut Vec::new()), Err(Damaged));
    }
}
