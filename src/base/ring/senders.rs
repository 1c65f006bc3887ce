//! Which rings of a consumer are worth a look: one word for all of its producers.
//!
//! A consumer with 63 producers would read 126 rings in each look, however few of them are in use. Instead a producer
//! sets its bit after a push, and the consumer takes the bits and looks at those rings until they are empty.

use super::sync::{AtomicU64, Ordering};

/// The producers that have pushed something since their consumer last asked, a bit for each.
// On cache lines of its own: it is read in each look, and written by others.
#[repr(align(128))]
#[derive(Debug, Default)]
pub struct Senders {
    bits: AtomicU64,
}

impl Senders {
    /// The producer of this number, which is below 64, has pushed something.
    pub(crate) fn add(&self, producer: u8) {
        self.bits.fetch_or(1 << producer, Ordering::Release);
    }

    /// Takes the bits. What those producers had pushed before they set them is in their rings.
    #[inline]
    pub(crate) fn take(&self) -> u64 {
        // The line is written only when there is something to take.
        if self.bits.load(Ordering::Relaxed) == 0 { 0 } else { self.bits.swap(0, Ordering::Acquire) }
    }
}
