//! The envelope of every object that has a content.
//!
//! ```text
//! without a key   "LEATBAK1"   8 zeros                                 the content as a block of S2   the CRC-32 of all before
//! with one        "LEATBAK1"   4 bytes: which, and the CRC-32 of all   a nonce of 12 bytes            that block in AES-256-GCM
//!                              the rest
//! ```
//!
//! The key is made of the store's and the name of the source, by PBKDF2. The path of an object is authenticated with it, so none can
//! stand in for another. The checksum of an encrypted object is for a reader without its key, which has to tell that from damage.

use std::num::NonZeroU32;

use minlz::s2;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::pbkdf2;
use sha2::{Digest, Sha256};

use super::names::Source;
use super::{Error, Result};
use crate::config::Secret;

const MAGIC: &[u8; 8] = b"LEATBAK1";
const NO_KEY: [u8; 8] = [0; 8];
/// Part of the format.
const ROUNDS: NonZeroU32 = NonZeroU32::new(210_000).expect("not zero");

/// That of one source, or of the tier of one stream.
pub(super) struct Key {
    id: [u8; 4],
    cipher: LessSafeKey,
}

impl Key {
    /// Takes some tenths of a second.
    pub(super) fn derive(secret: &Secret, source: &Source) -> Self {
        let (mut key, salt) = ([0; 32], format!("leat backup {source}"));
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA512, ROUNDS, salt.as_bytes(), secret.expose().as_bytes(), &mut key);
        Self::new(key)
    }

    pub(super) fn new(key: [u8; 32]) -> Self {
        let cipher = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key).expect("a key of that size"));
        Self { id: *Sha256::digest(key).first_chunk().expect("a digest is longer"), cipher }
    }
}

/// Returns the object in parts, so that its block need not be copied.
pub(super) fn seal(path: &str, content: &[u8], key: Option<&Key>) -> Result<[Vec<u8>; 3]> {
    let mut block = s2::encode(content);
    let Some(key) = key else {
        let sum = checksum(&[MAGIC, &NO_KEY, &block]);
        return Ok([[&MAGIC[..], &NO_KEY].concat(), block, sum.to_vec()]);
    };
    let mut nonce = [0; NONCE_LEN];
    getrandom::fill(&mut nonce).map_err(|error| Error::Failed(format!("no randomness: {error}")))?;
    let tag = key.cipher.seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::from(path), &mut block);
    let tag = tag.expect("no object has gigabytes").as_ref().to_vec();
    let sum = checksum(&[MAGIC, &key.id, &nonce, &block, &tag]);
    Ok([[&MAGIC[..], &key.id, &sum, &nonce].concat(), block, tag])
}

fn checksum(parts: &[&[u8]]) -> [u8; 4] {
    let mut sum = crc32fast::Hasher::new();
    parts.iter().for_each(|part| sum.update(part));
    sum.finalize().to_le_bytes()
}

/// Whether an object is sealed as [`seal`] would with this key.
pub(super) fn has_key(object: &[u8], key: Option<&Key>) -> bool {
    object.get(MAGIC.len()..).is_some_and(|rest| rest.starts_with(key.map_or(&NO_KEY[..], |key| &key.id)))
}

/// Decrypts `object` in place. One that is [`Error::Locked`] is undamaged.
pub(super) fn open(path: &str, object: &mut [u8], keys: &[Key]) -> Result<Vec<u8>> {
    let damaged = || Error::Damaged(path.to_owned());
    let (field, rest) = object.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk).ok_or_else(damaged)?;
    if *field == NO_KEY {
        let (block, sum) = rest.split_last_chunk().ok_or_else(damaged)?;
        let is_sound = checksum(&[MAGIC, field, block]) == *sum;
        return is_sound.then(|| s2::decode(block).ok()).flatten().ok_or_else(damaged);
    }
    let (id, sum) = field.split_at(field.len() / 2);
    let Some(key) = keys.iter().find(|key| key.id == id) else {
        return Err(if checksum(&[MAGIC, id, rest]) == sum { Error::Locked(path.to_owned()) } else { damaged() });
    };
    let (nonce, sealed) = object[MAGIC.len() + NO_KEY.len()..].split_first_chunk_mut().ok_or_else(damaged)?;
    let block = key.cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(path), sealed);
    block.ok().and_then(|block| s2::decode(block).ok()).ok_or_else(damaged)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::names::Protocol;

    #[test]
    fn any_change_is_noticed_and_only_the_key_opens() {
        let keys = [Key::derive(&Secret::new("word"), &Source::new(Protocol::JetStream, b"id"))];
        let open = |path, object: &[u8], keys| open(path, &mut object.to_vec(), keys);
        for key in [None, keys.first()] {
            let object = seal("a/b", b"the content", key).unwrap().concat();
            assert_eq!(open("a/b", &object, &keys).unwrap(), b"the content");
            assert!(has_key(&object, key) && has_key(&object, None) == key.is_none());
            for bit in 0..8 * object.len() {
                let mut changed = object.clone();
                changed[bit / 8] ^= 1 << (bit % 8);
                let is_unread = key.is_some() && (12..16).contains(&(bit / 8));
                assert_eq!(open("a/b", &changed, &keys).ok(), is_unread.then(|| b"the content".to_vec()));
                assert!(open("a/b", &object[..bit / 8], &keys).is_err());
                assert_eq!(open("a/b", &changed, &[]), Err(Error::Damaged("a/b".to_owned())));
            }
        }
        let object = seal("a/b", b"the content", keys.first()).unwrap().concat();
        assert_eq!(open("a/b", &object, &[]), Err(Error::Locked("a/b".to_owned())));
        assert_eq!(open("a/c", &object, &keys), Err(Error::Damaged("a/c".to_owned())));
    }
}
