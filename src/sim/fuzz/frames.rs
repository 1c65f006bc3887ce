//! However the bytes of a replication link are cut into reads, its reader finds the frames that a naive one finds in
//! the whole, stops where that stops, and keeps a bounded buffer.
//!
//! | Line | Meaning |
//! |---|---|
//! | `frame BYTES` | these arrive, behind their length |
//! | `zeros N` | so does a frame of so many zeros, whether or not that is allowed |
//! | `bytes BYTES` | these arrive as they are |
//! | `reads N` | from here on a read gives at most so many bytes |
//! | `trim` | the reader frees what it does not need |

use super::notation::{bytes, number, words};
use crate::wire::frames::{FRAME_BYTES_MAX, FrameReader, TooLong};

/// Further lines of a script are ignored.
const STREAM_BYTES_MAX: usize = 8 << 20;

#[test]
fn link_frames() {
    super::fuzz("link_frames", Vec::new(), |script| {
        let (mut reader, mut read_bytes) = (FrameReader::new(Vec::new()), usize::MAX);
        let (mut stream, mut found, mut outcome) = (Vec::new(), Vec::new(), Ok(()));
        for [verb, rest] in script.lines().map(words) {
            let begin = stream.len();
            let mut push = |frame: Vec<u8>| stream.extend([&(frame.len() as u32).to_le_bytes()[..], &frame].concat());
            match verb {
                _ if begin > STREAM_BYTES_MAX => break,
                "frame" => push(bytes(rest)),
                "zeros" => push(vec![0; number(rest).min(2 * FRAME_BYTES_MAX as u64) as usize]),
                "bytes" => stream.extend(bytes(rest)),
                "reads" => read_bytes = number(rest).max(1) as usize,
                "trim" => reader.trim(),
                _ => {}
            }
            outcome = outcome.and_then(|()| feed(&mut reader, &stream[begin..], read_bytes, &mut found));
        }
        let (expected, verdict) = cut(&stream);
        assert_eq!(outcome, verdict, "the verdict on the stream");
        assert!(found == expected, "other frames are found");
    });
}

fn feed(
    reader: &mut FrameReader,
    mut input: &[u8],
    read_bytes: usize,
    found: &mut Vec<Vec<u8>>,
) -> Result<(), TooLong> {
    while !input.is_empty() {
        let space = reader.space();
        assert!((1..=FRAME_BYTES_MAX + 4).contains(&space.len()), "space for {} bytes", space.len());
        let read = input.split_off(..input.len().min(space.len()).min(read_bytes)).unwrap();
        space[..read.len()].copy_from_slice(read);
        reader.received(read.len());
        while let Some(frame) = reader.next()? {
            found.push(frame.to_vec());
        }
    }
    Ok(())
}

fn cut(mut stream: &[u8]) -> (Vec<&[u8]>, Result<(), TooLong>) {
    let mut frames = Vec::new();
    while let Some((length, rest)) = stream.split_first_chunk() {
        let length = u32::from_le_bytes(*length) as usize;
        if length > FRAME_BYTES_MAX {
            return (frames, Err(TooLong));
        }
        let Some((frame, rest)) = rest.split_at_checked(length) else { break };
        frames.extend((length > 0).then_some(frame));
        stream = rest;
    }
    (frames, Ok(()))
}
