//! Blocks for large messages, which serve again when the last of their receivers is done with them.
//!
//! Fresh memory costs several times as much as copying a message into it: the kernel maps and clears it page by page.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::shard::Config;

/// Most blocks that are remembered, and their bytes: about what waits for a subscriber that keeps up.
const BLOCKS_MAX: usize = 64;
const BYTES_MAX: usize = 8 << 20;
/// The pools of one kind of all shards together keep at most this part of the memory budget, which has no figure for them.
const BUDGET_PARTS: usize = 64;

/// The blocks that were shared last, with their capacities, oldest first. The default keeps none.
#[derive(Debug, Default)]
pub(crate) struct BlockPool {
    shared: VecDeque<(Bytes, usize)>,
    bytes: usize,
    bytes_max: usize,
}

impl BlockPool {
    /// For a shard.
    pub(crate) fn new(config: &Config) -> Self {
        Self::keeping(BYTES_MAX.min(config.budget.limit() / BUDGET_PARTS / usize::from(config.shards)))
    }

    fn keeping(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Forgets all blocks.
    pub(crate) fn clear(&mut self) {
        *self = Self::keeping(self.bytes_max);
    }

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
        if capacity <= self.bytes_max {
            self.bytes += capacity;
            self.shared.push_back((block.clone(), capacity));
        }
        while self.shared.len() > BLOCKS_MAX || self.bytes > self.bytes_max {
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
        let mut pool = BlockPool::keeping(BYTES_MAX);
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
    fn a_small_budget_has_small_pools() {
        let options = crate::config::Options { memory_limit: Some(64 << 20), ..Default::default() };
        let mut pool = BlockPool::new(&crate::shard::fake::Rig::new(&options, 4, 2).config);
        (0..8).for_each(|_| drop(pool.share(BytesMut::with_capacity(100 << 10))));
        assert_eq!(pool.bytes(), 200 << 10);
    }

    #[test]
    fn it_is_bounded() {
        for (bytes, kept) in [(100, 100 * BLOCKS_MAX), (1 << 20, BYTES_MAX), (BYTES_MAX + 1, 0)] {
            let mut pool = BlockPool::keeping(BYTES_MAX);
            (0..2 * BLOCKS_MAX).for_each(|_| drop(pool.share(BytesMut::with_capacity(bytes))));
            assert_eq!(pool.bytes(), kept);
        }
    }
}
