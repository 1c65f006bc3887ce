//! The cipher of the blocks of a store: AES-256 in XTS mode, where a block of the store is a data unit.
//!
//! The mode is written out here because the crate for it encrypts one unit after the other, which takes a processor
//! several times as long as many at once.

use std::fmt;
use std::sync::Arc;

use aes::cipher::{Array, BlockCipherDecrypt as _, BlockCipherEncrypt as _, KeyInit as _};
use aes::{Aes256, Block};

use crate::storage::log::aligned::AlignedBuf;
use crate::storage::log::{BLOCK_BYTES, LogId, Slot};

/// Bytes of the key: one half encrypts blocks, the other one their places.
pub(crate) const KEY_BYTES: usize = 64;
/// Units of 16 bytes that are handed to the cipher together.
const RUN: usize = 32;
/// What remains of x^128 in the field whose elements are the masks.
const REMAINDER: u128 = 0x87;

/// Encrypts the blocks of one log.
#[derive(Clone)]
pub(crate) struct LogCipher {
    keys: Arc<Keys>,
    log: LogId,
}

struct Keys {
    of_blocks: Aes256,
    of_places: Aes256,
}

impl fmt::Debug for LogCipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LogCipher({})", self.log.0)
    }
}

impl LogCipher {
    pub(super) fn new(key: &[u8; KEY_BYTES], log: LogId) -> Self {
        let (of_blocks, of_places) = key.split_at(KEY_BYTES / 2);
        let cipher = |key| Aes256::new_from_slice(key).expect("half a key");
        Self { keys: Arc::new(Keys { of_blocks: cipher(of_blocks), of_places: cipher(of_places) }), log }
    }

    /// Encrypts whole blocks for their place: the first lies at byte `offset` of the slot's file.
    pub(crate) fn encrypt(&self, slot: Slot, offset: u64, blocks: &mut [u8]) {
        debug_assert!(blocks.len().is_multiple_of(BLOCK_BYTES), "a part of a block");
        for (block, place) in blocks.chunks_mut(BLOCK_BYTES).zip(self.places(slot, offset)) {
            self.masked(place, block, |units| self.keys.of_blocks.encrypt_blocks(units));
        }
    }

    /// Appends `blocks` to `to`, encrypted as by [`LogCipher::encrypt`]. Each is copied and then encrypted before the
    /// processor's caches have lost it.
    pub(crate) fn append(&self, slot: Slot, offset: u64, blocks: &[u8], to: &mut AlignedBuf) {
        to.reserve(blocks.len());
        for (block, at) in blocks.chunks(BLOCK_BYTES).zip((offset..).step_by(BLOCK_BYTES)) {
            let begin = to.len();
            to.extend_from_slice(block);
            self.encrypt(slot, at, &mut to[begin..]);
        }
    }

    /// The reverse. Blocks of zeros were never written, and stay as they are. The last block may be cut off.
    pub(crate) fn decrypt(&self, slot: Slot, offset: u64, blocks: &mut [u8]) {
        for (block, place) in blocks.chunks_mut(BLOCK_BYTES).zip(self.places(slot, offset)) {
            if block.iter().any(|byte| *byte != 0) {
                self.masked(place, block, |units| self.keys.of_blocks.decrypt_blocks(units));
            }
        }
    }

    /// Changes the whole units of `block` by `change`, each under its mask. The first mask comes from the place of the
    /// block, and each further one is the one before, times x.
    fn masked(&self, place: u128, block: &mut [u8], change: impl Fn(&mut [Block])) {
        let mut first: Block = Array(place.to_le_bytes());
        self.keys.of_places.encrypt_block(&mut first);
        let mut mask = u128::from_le_bytes(first.0);
        let (units, _cut_off) = Block::slice_as_chunks_mut(block);
        for run in units.chunks_mut(RUN) {
            let mut masks = [0; RUN];
            for of_unit in &mut masks {
                *of_unit = mask;
                mask = (mask << 1) ^ ((mask >> 127) * REMAINDER);
            }
            let cover = |run: &mut [Block]| {
                for (unit, mask) in run.iter_mut().zip(&masks) {
                    unit.0 = (u128::from_le_bytes(unit.0) ^ mask).to_le_bytes();
                }
            };
            cover(run);
            change(run);
            cover(run);
        }
    }

    /// A number for each block of the store.
    fn places(&self, slot: Slot, offset: u64) -> impl Iterator<Item = u128> + use<> {
        debug_assert!(offset.is_multiple_of(BLOCK_BYTES as u64), "blocks begin on blocks");
        let file = u128::from(self.log.0) << 64 | u128::from(slot.0) << 32;
        (u128::from(offset) / BLOCK_BYTES as u128..).map(move |block| file | block)
    }
}

#[cfg(test)]
mod tests {
    use xts_mode::{Xts128, get_tweak_default};

    use super::*;

    #[test]
    fn blocks_are_those_of_the_standard() {
        let key: [u8; KEY_BYTES] = std::array::from_fn(|byte| byte as u8 * 3);
        let half = |half: &[u8]| Aes256::new_from_slice(half).unwrap();
        let standard = Xts128::new(half(&key[..32]), half(&key[32..]));
        let text: Vec<u8> = (0..3 * BLOCK_BYTES).map(|byte| (byte % 251) as u8).collect();
        let mut ours = text.clone();
        LogCipher::new(&key, LogId(0)).encrypt(Slot(0), 5 * BLOCK_BYTES as u64, &mut ours);
        let mut expected = text;
        standard.encrypt_area(&mut expected, BLOCK_BYTES, 5, get_tweak_default);
        assert_eq!(ours, expected);
    }

    /// The same text is another one in each place, and comes back from none but its own.
    #[test]
    fn a_block_belongs_to_its_place() {
        let of_log = |log| LogCipher::new(&std::array::from_fn(|byte| byte as u8), LogId(log));
        let text = [7; 2 * BLOCK_BYTES];
        let places = [(0, 0, 0), (0, 0, 8192), (0, 1, 0), (1, 0, 0)];
        let mut seen = Vec::new();
        for (log, slot, offset) in places {
            let mut blocks = text;
            of_log(log).encrypt(Slot(slot), offset, &mut blocks);
            seen.extend(blocks.chunks(size_of::<Block>()).map(<[u8]>::to_vec));
            for (other_log, other_slot, other_offset) in places {
                let mut read = blocks;
                of_log(other_log).decrypt(Slot(other_slot), other_offset, &mut read);
                assert_eq!(read == text, (other_log, other_slot, other_offset) == (log, slot, offset));
            }
            // From the middle, and with an end that is cut off.
            let mut rest = blocks[BLOCK_BYTES..BLOCK_BYTES + 1000].to_vec();
            of_log(log).decrypt(Slot(slot), offset + BLOCK_BYTES as u64, &mut rest);
            assert_eq!(rest[..992], text[..992]);
        }
        let count = seen.len();
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen.len(), count, "no two are the same");
        let mut blank = [0; BLOCK_BYTES];
        of_log(0).decrypt(Slot(0), 0, &mut blank);
        assert_eq!(blank, [0; BLOCK_BYTES]);
    }
}
