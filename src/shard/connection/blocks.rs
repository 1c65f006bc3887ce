//! Blocks for large messages, which serve again when the last of their receivers is done with them.
//!
//! Fresh memory costs several times as much as copying a message into it: the kernel maps and clears it page by page.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

/// Most blocks that are remembered, and their bytes: about what waits for a subscriber that keeps up.
const BLOCKS_MAX: usize = 64;
const BYTES_MAX: usize = 8 << 20;

/// The blocks that were shared last, with their capacities, oldest first.
#[derive(Debug, Default)]
pub(crate) struct BlockPool {
    shared: VecDeque<(Bytes, usize)>,
    bytes: usize,
}

impl BlockPool {
    /// A block with old content that has room for `bytes`, if one is free. It is at most twice as large, since
    /// whoever holds the message is charged for that alone.
    pub(crate) fn take(&mut self, bytes: usize) -> Option<BytesMut> {
        let fits = |(block, capacity): &(Bytes, usize)| (bytes..=2 * bytes).contains(capacity) && block.is_unique();
        let (block, capacity) = self.shared.remove(self.shared.iter().rposition(fits)?)?;
        self.bytes -= capacity;
        block.try_into_mut().ok()
    }

    /// Makes a block one that receivers can refer to.
    pub(crate) fn share(&mut self, block: BytesMut) -> Bytes {
        let (capacity, block) = (block.capacity(), block.freeze());
        if capacity <= BYTES_MAX {
            self.bytes += capacity;
            self.shared.push_back((block.clone(), capacity));
        }
        while self.shared.len() > BLOCKS_MAX || self.bytes > BYTES_MAX {
            self.bytes -= self.shared.pop_front().map_or(0, |(_, capacity)| capacity);
        }
        block
    }

    /// Bytes that it may keep alive.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_serves_again_when_nobody_refers_to_it() {
        let mut pool = BlockPool::default();
        let block = pool.share(BytesMut::zeroed(1000));
        let (address, body) = (block.as_ptr(), block.slice(10..));
        drop(block);
        assert_eq!(pool.take(1000), None);
        drop(body);
        assert_eq!((pool.take(1001), pool.take(499)), (None, None));
        assert_eq!(pool.take(500).map(|block| block.as_ptr()), Some(address));
        assert_eq!(pool.bytes(), 0);
    }

    #[test]
    fn it_is_bounded() {
        for (bytes, kept) in [(100, 100 * BLOCKS_MAX), (1 << 20, BYTES_MAX), (BYTES_MAX + 1, 0)] {
            let mut pool = BlockPool::default();
            (0..2 * BLOCKS_MAX).for_each(|_| drop(pool.share(BytesMut::with_capacity(bytes))));
            assert_eq!(pool.bytes(), kept);
        }
    }
}
