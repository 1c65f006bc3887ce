//! Buffers that direct I/O accepts: memory that begins on a block.
#![expect(unsafe_code, reason = "memory with an alignment of its own")]

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::Mutex;

use super::ids::BLOCK_BYTES;

/// One block of memory, aligned as the kernel wants it.
#[derive(Clone)]
#[repr(C, align(4096))]
struct Block([u8; BLOCK_BYTES]);

const _: () = assert!(size_of::<Block>() == BLOCK_BYTES && align_of::<Block>() == BLOCK_BYTES);

/// Bytes that begin at an address divisible by [`BLOCK_BYTES`].
///
/// Grows like a `Vec` and keeps its memory when it is cleared, so that a buffer which goes round between the log and
/// the disk allocates nothing once it has its size. All memory is initialised; what lies beyond the length is old
/// content.
#[derive(Clone, Default)]
pub struct AlignedBuf {
    blocks: Vec<Block>,
    len: usize,
}

impl AlignedBuf {
    /// An empty buffer without memory.
    #[must_use]
    pub const fn new() -> Self {
        Self { blocks: Vec::new(), len: 0 }
    }

    /// An empty buffer that takes `bytes` without growing.
    #[must_use]
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        let mut buffer = Self::new();
        buffer.reserve(bytes);
        buffer
    }

    /// A buffer of `bytes` zeros.
    #[must_use]
    pub fn zeroed(bytes: usize) -> Self {
        let mut buffer = Self::with_capacity(bytes);
        buffer.len = bytes;
        buffer
    }

    /// `content`, and then zeros up to a length of `bytes`. Each byte is written once: simulations read a lot.
    #[cfg(test)]
    pub(crate) fn padded(content: &[u8], bytes: usize) -> Self {
        assert!(content.len() <= bytes, "{} bytes are padded to {bytes}", content.len());
        let count = bytes.div_ceil(BLOCK_BYTES);
        let mut blocks = Vec::<Block>::with_capacity(count);
        let memory = blocks.as_mut_ptr().cast::<u8>();
        // SAFETY: the new allocation has `count` blocks, which hold `content`; the two writes initialise all of them.
        unsafe {
            memory.copy_from_nonoverlapping(content.as_ptr(), content.len());
            memory.add(content.len()).write_bytes(0, count * BLOCK_BYTES - content.len());
            blocks.set_len(count);
        }
        Self { blocks, len: bytes }
    }

    /// Makes it `bytes` long. Beyond its former length there is old content, or zeros: for whoever overwrites it.
    pub(crate) fn set_len(&mut self, bytes: usize) {
        self.reserve(bytes.saturating_sub(self.len));
        self.len = bytes;
    }

    /// Bytes in it.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Bytes it holds without growing.
    #[must_use]
    pub(crate) fn capacity(&self) -> usize {
        self.blocks.len() * BLOCK_BYTES
    }

    /// Empties it and keeps its memory.
    pub fn clear(&mut self) {
        self.len = 0;
    }

    /// Shortens it to `bytes`; nothing happens if it is not longer.
    pub(crate) fn truncate(&mut self, bytes: usize) {
        self.len = self.len.min(bytes);
    }

    /// Makes room for `more` bytes beyond the length.
    #[inline]
    pub(crate) fn reserve(&mut self, more: usize) {
        if self.len + more > self.capacity() {
            self.grow((self.len + more).div_ceil(BLOCK_BYTES));
        }
    }

    #[cold]
    fn grow(&mut self, blocks: usize) {
        self.blocks.resize(blocks.max(self.blocks.len() * 2), Block([0; BLOCK_BYTES]));
    }

    /// Appends a copy of `bytes`.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.spare(bytes.len()).copy_from_slice(bytes);
        self.len += bytes.len();
    }

    /// Appends zeros up to a length of `bytes`; nothing happens if it is that long already.
    pub fn pad_to(&mut self, bytes: usize) {
        let more = bytes.saturating_sub(self.len);
        self.spare(more).fill(0);
        self.len += more;
    }

    /// The `bytes` behind the length, made if need be: to be written to and then added with [`AlignedBuf::advance`].
    #[inline]
    pub(super) fn spare(&mut self, bytes: usize) -> &mut [u8] {
        self.reserve(bytes);
        let start = self.len;
        &mut self.memory_mut()[start..start + bytes]
    }

    /// Adds `bytes` that were written to [`AlignedBuf::spare`].
    #[inline]
    pub(super) fn advance(&mut self, bytes: usize) {
        assert!(self.len + bytes <= self.capacity(), "{bytes} more than the buffer holds");
        self.len += bytes;
    }

    fn memory(&self) -> &[u8] {
        // SAFETY: a `Block` is 4096 initialised bytes without padding (checked above), so the vector's elements are
        // that many bytes in one allocation; the lifetime and the shared access are those of `self`.
        unsafe { std::slice::from_raw_parts(self.blocks.as_ptr().cast::<u8>(), self.blocks.len() * BLOCK_BYTES) }
    }

    fn memory_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `memory`; any bytes make a valid `Block`, and the exclusive access is that of `self`.
        unsafe {
            std::slice::from_raw_parts_mut(self.blocks.as_mut_ptr().cast::<u8>(), self.blocks.len() * BLOCK_BYTES)
        }
    }
}

impl Deref for AlignedBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory()[..self.len]
    }
}

impl DerefMut for AlignedBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        let len = self.len;
        &mut self.memory_mut()[..len]
    }
}

/// For `bytes::Bytes::from_owner`, which shares a buffer that was read into.
impl AsRef<[u8]> for AlignedBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for AlignedBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AlignedBuf({} of {} bytes)", self.len, self.capacity())
    }
}

/// Buffers that nobody needs any more, for the next reads or writes: clearing memory takes longer than the disk does.
#[derive(Debug, Default)]
pub(crate) struct Pool(Mutex<Vec<AlignedBuf>>);

/// Buffers that are kept.
const POOLED: usize = 16;

impl Pool {
    pub(crate) fn clear(&self) {
        if let Ok(mut buffers) = self.0.lock() {
            *buffers = Vec::new();
        }
    }

    /// One with room for `bytes`, and for no more than twice as many: caches count what a buffer holds, not its size.
    pub(crate) fn take_for(&self, bytes: usize) -> AlignedBuf {
        let fitting = self.0.lock().ok().and_then(|mut buffers| {
            let at = buffers.iter().rposition(|buffer| (bytes..=2 * bytes).contains(&buffer.capacity()))?;
            Some(buffers.remove(at))
        });
        fitting.unwrap_or_else(|| AlignedBuf::with_capacity(bytes))
    }

    /// The oldest buffer gives way if there are too many.
    pub(crate) fn put(&self, buffer: AlignedBuf) {
        let Ok(mut buffers) = self.0.lock() else { return };
        if buffers.len() == POOLED {
            buffers.remove(0);
        }
        buffers.push(buffer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_gives_out_only_what_fits_and_keeps_the_newest() {
        let pool = Pool::default();
        (1..=POOLED + 1).for_each(|blocks| pool.put(AlignedBuf::zeroed(10 * blocks * BLOCK_BYTES)));
        // A new buffer is empty.
        let taken = [4, 5, 10, 10].map(|blocks| pool.take_for(blocks * BLOCK_BYTES).len() / BLOCK_BYTES);
        assert_eq!(taken, [0, 0, 20, 0]);
    }

    #[test]
    fn begins_on_a_block_whatever_its_size_and_keeps_its_memory() {
        let mut buffer = AlignedBuf::new();
        assert!(buffer.is_empty());
        for round in 0..3_u8 {
            buffer.clear();
            for _ in 0..10_000 {
                buffer.extend_from_slice(&[round, 7]);
            }
            assert_eq!(buffer.as_ptr().addr() % BLOCK_BYTES, 0);
            assert!(buffer.chunks(2).all(|pair| pair == [round, 7]));
        }
        assert_eq!(buffer.len(), 20_000);
        assert!(buffer.capacity() <= 2 * 20_480);
        let before = buffer.as_ptr();
        buffer.clear();
        buffer.pad_to(20_000);
        assert_eq!(before, buffer.as_ptr());
        assert!(buffer.iter().all(|&byte| byte == 0), "padding covers old content");
    }
}
