//! The frames of a [link](super::link) travel in pieces, since a frame may be larger than what a route or a leafnode takes.
//!
//! | Bytes | Content |
//! |---|---|
//! | any | a part of the frame |
//! | 8, 8, 8 | link, round, and the number of the piece in that round and direction; little-endian |
//! | 1 | 1 if the frame ends here, else 0 |
//!
//! The label comes last, so that a frame that fits in one piece stays where it was encoded.

use bytes::{Buf, Bytes};
use prost::Message;
use smallvec::{SmallVec, smallvec};

/// Servers with one JetStream take messages of this size from each other, whatever their `max_payload`.
pub(crate) const PIECE_BYTES_MAX: usize = 32 << 10;
const LABEL_BYTES: usize = 25;
const PART_BYTES_MAX: usize = PIECE_BYTES_MAX - LABEL_BYTES;
/// Far above the largest message. A frame with more counts as missed.
const FRAME_BYTES_MAX: usize = 1 << 30;

#[derive(Debug)]
pub(crate) struct Piece {
    pub(crate) link: u64,
    pub(crate) round: u64,
    pub(crate) number: u64,
    is_last: bool,
    part: Bytes,
}

/// One side of one round.
#[derive(Debug, Default)]
pub(crate) struct Pieces {
    sent: u64,
    heard: u64,
    /// What has come of a frame that is not whole yet.
    begun: Vec<u8>,
}

/// What a piece has brought.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Joined {
    Frame(Bytes),
    Part,
    /// One is missing, so the round is over.
    Gap,
}

impl Piece {
    pub(crate) fn parse(mut part: Bytes) -> Option<Self> {
        let mut label = part.split_off(part.len().checked_sub(LABEL_BYTES)?);
        let (link, round, number) = (label.get_u64_le(), label.get_u64_le(), label.get_u64_le());
        Some(Self { link, round, number, is_last: label.get_u8() == 1, part })
    }

    /// One that ends a round, since it is never the next.
    pub(crate) fn end_of(link: u64, round: u64) -> Vec<u8> {
        labelled(Vec::new(), [link, round, u64::MAX], true)
    }
}

impl Pieces {
    pub(crate) fn cut(&mut self, link: u64, round: u64, frame: &impl Message) -> SmallVec<[Vec<u8>; 1]> {
        let mut whole = Vec::with_capacity(frame.encoded_len() + LABEL_BYTES);
        frame.encode(&mut whole).expect("a vector grows");
        let (first, count) = (self.sent, whole.len().div_ceil(PART_BYTES_MAX).max(1) as u64);
        self.sent += count;
        if count == 1 {
            return smallvec![labelled(whole, [link, round, first], true)];
        }
        let piece = |(part, number): (&[u8], u64)| {
            let mut bytes = Vec::with_capacity(part.len() + LABEL_BYTES);
            bytes.extend_from_slice(part);
            labelled(bytes, [link, round, number], number + 1 == self.sent)
        };
        whole.chunks(PART_BYTES_MAX).zip(first..).map(piece).collect()
    }

    /// Takes a piece of its round.
    pub(crate) fn join(&mut self, Piece { number, is_last, part, .. }: Piece) -> Joined {
        if number != self.heard || self.begun.len() + part.len() > FRAME_BYTES_MAX {
            return Joined::Gap;
        }
        self.heard += 1;
        if is_last && self.begun.is_empty() {
            return Joined::Frame(part);
        }
        self.begun.extend_from_slice(&part);
        if is_last { Joined::Frame(std::mem::take(&mut self.begun).into()) } else { Joined::Part }
    }
}

fn labelled(mut part: Vec<u8>, numbers: [u64; 3], is_last: bool) -> Vec<u8> {
    part.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
    part.push(is_last.into());
    part
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(bytes: Vec<u8>) -> Piece {
        assert!(bytes.len() <= PIECE_BYTES_MAX);
        Piece::parse(bytes.into()).unwrap()
    }

    #[test]
    fn frames_of_any_size_come_whole() {
        let (mut sender, mut receiver) = <(Pieces, Pieces)>::default();
        for bytes in (PART_BYTES_MAX - 8..PART_BYTES_MAX + 8).chain([0, 1, 100_000]) {
            let frame = Vec::from_iter((0..bytes).map(|it| it as u8));
            let mut joined = Vec::from_iter(sender.cut(1, 2, &frame).into_iter().map(|it| receiver.join(parsed(it))));
            assert_eq!(joined.pop(), Some(Joined::Frame(frame.encode_to_vec().into())));
            assert!(joined.iter().all(|it| *it == Joined::Part));
        }
    }

    #[test]
    fn a_missing_piece_ends_the_round() {
        let (mut pieces, mut receiver) = (Pieces::default().cut(1, 2, &vec![0_u8; 100_000]), Pieces::default());
        assert_eq!(receiver.join(parsed(pieces.remove(0))), Joined::Part);
        assert_eq!(receiver.join(parsed(pieces.remove(1))), Joined::Gap);
        assert_eq!(Pieces::default().join(parsed(Piece::end_of(1, 2))), Joined::Gap);
        assert!(Piece::parse(Bytes::from_static(b"short")).is_none());
    }
}
