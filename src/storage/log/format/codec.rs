//! Compressed runs: the records of a run of messages as one block of S2.

use std::borrow::Cow;
use std::fmt;

use minlz::s2;

use super::builder::{RECORD_BYTES_MAX, RUN_BYTES};
use super::flaw::{Defect, Flaw};
use super::record::RECORD_HEAD_BYTES_MAX;
use super::run::{Kind, RunEntry};

/// The codecs of an index entry.
pub(crate) const PLAIN: u8 = 0;
pub(crate) const S2: u8 = 1;

/// No run has more bytes of records, so no more is allocated for one, whatever it claims.
const PLAIN_BYTES_MAX: usize = RUN_BYTES + RECORD_HEAD_BYTES_MAX + RECORD_BYTES_MAX;

/// Fewer bytes are not worth a try.
const COMPRESSED_BYTES_MIN: usize = 256;
/// A run stays plain unless it shrinks by one part in so many: readers of a compressed one have to take all of it.
const GAIN_PARTS: usize = 16;

/// Compresses runs, and keeps its tables from one to the next.
#[derive(Default)]
pub(crate) struct Compressor(s2::Encoder);

impl Compressor {
    /// The block for these records, if that is enough of a gain.
    pub(crate) fn compress(&mut self, plain: &[u8]) -> Option<Vec<u8>> {
        // The fast level misses many of the matches between records, and nobody waits for this.
        let compressed = (plain.len() >= COMPRESSED_BYTES_MIN).then(|| self.0.encode_better(plain));
        compressed.filter(|compressed| compressed.len() <= plain.len() - plain.len() / GAIN_PARTS)
    }
}

impl fmt::Debug for Compressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Compressor").finish_non_exhaustive()
    }
}

/// The records of a run, from its verified bytes on disk.
///
/// # Errors
/// A [`Flaw`] if the codec is not known for the run's kind, or the bytes do not give what the entry announces.
pub(crate) fn decompress<'a>(entry: &RunEntry, stored: &'a [u8]) -> Result<Cow<'a, [u8]>, Flaw> {
    match (entry.codec, entry.kind) {
        (PLAIN, _) => Ok(Cow::Borrowed(stored)),
        (S2, Kind::Messages) => decompress_s2(stored, entry.plain_bytes, entry.offset).map(Cow::Owned),
        (codec, _) => Err(Flaw::new(entry.offset, Defect::Codec(codec))),
    }
}

/// The same for a run at `offset` that is known to be compressed.
pub(crate) fn decompress_s2(stored: &[u8], plain_bytes: u32, offset: u32) -> Result<Vec<u8>, Flaw> {
    let bytes = plain_bytes as usize;
    let is_announced = bytes <= PLAIN_BYTES_MAX && s2::decode_len(stored).is_ok_and(|(len, _)| len == bytes);
    let mut plain = is_announced.then(|| vec![0; bytes]);
    let plain = plain.take_if(|plain| s2::decode_into(plain, stored).is_ok());
    plain.ok_or(Flaw::new(offset, Defect::Field("compressed content")))
}
