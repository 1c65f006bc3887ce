//! What travels on a replication link after its handshake: frames, each behind its length as four bytes, little endian.
//!
//! A frame of length zero is a keep-alive. What other frames hold is the business of the services at both ends.

/// The longest frame.
pub const FRAME_BYTES_MAX: usize = 1 << 20;
const PREFIX_BYTES: usize = 4;
/// The buffer of a reader begins with the first size and doubles while reads fill it, up to the second. Only a longer
/// frame makes it larger.
const READ_BYTES_MIN: usize = 4 << 10;
const READ_BYTES_MAX: usize = 256 << 10;

/// What stands before `frame`.
pub(crate) fn prefix(frame: &[u8]) -> [u8; PREFIX_BYTES] {
    debug_assert!(frame.len() <= FRAME_BYTES_MAX);
    (frame.len() as u32).to_le_bytes()
}

/// A length above [`FRAME_BYTES_MAX`]. Nothing behind it can be read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TooLong;

/// Cuts received bytes into frames, which are handed out where they were received.
#[derive(Debug)]
pub(crate) struct FrameReader {
    buffer: Vec<u8>,
    /// What has been received and not handed out.
    start: usize,
    end: usize,
    /// The greatest `end` since the last trim.
    peak: usize,
}

impl FrameReader {
    /// A reader that has `received` these bytes already.
    pub(crate) fn new(received: Vec<u8>) -> Self {
        Self { start: 0, end: received.len(), peak: 0, buffer: received }
    }

    /// Where to receive into; never empty. To be called when [`FrameReader::next`] has no more frames.
    pub(crate) fn space(&mut self) -> &mut [u8] {
        let size = self.buffer.len();
        let wanted = if self.end == size { (2 * size).clamp(READ_BYTES_MIN, READ_BYTES_MAX) } else { size };
        if self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        let needed = PREFIX_BYTES + self.announced().unwrap_or(0).min(FRAME_BYTES_MAX);
        self.buffer.resize(wanted.max(needed).max(self.end + 1).max(size), 0);
        &mut self.buffer[self.end..]
    }

    /// So many bytes have been received into the [space](FrameReader::space).
    pub(crate) fn received(&mut self, bytes: usize) {
        self.end += bytes;
        self.peak = self.peak.max(self.end);
    }

    /// The next complete frame that is no keep-alive.
    pub(crate) fn next(&mut self) -> Result<Option<&[u8]>, TooLong> {
        while let Some(length) = self.announced() {
            if length > FRAME_BYTES_MAX {
                return Err(TooLong);
            }
            let begin = self.start + PREFIX_BYTES;
            if begin + length > self.end {
                break;
            }
            self.start = begin + length;
            if length > 0 {
                return Ok(Some(&self.buffer[begin..self.start]));
            }
        }
        Ok(None)
    }

    /// Frees most of the buffer if little of it has been used since the last call.
    pub(crate) fn trim(&mut self) {
        let kept = std::mem::take(&mut self.peak).max(self.end).max(READ_BYTES_MIN);
        if self.buffer.len() > 4 * kept {
            self.buffer.truncate(kept);
            self.buffer.shrink_to_fit();
        }
    }

    fn announced(&self) -> Option<usize> {
        self.buffer[self.start..self.end].first_chunk().map(|prefix| u32::from_le_bytes(*prefix) as usize)
    }
}
