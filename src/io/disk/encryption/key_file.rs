//! The file with the key of a store's blocks, which only the operator's key opens.
//!
//! The key of the blocks is encrypted with AES-256-GCM. The key for that is made of the operator's with PBKDF2, so that a
//! word that people can remember takes long to be found by trying. There is a copy of the file for each log: without
//! one of them the store is lost.

use std::fmt;
use std::io;
use std::num::NonZeroU32;
use std::path::Path;

use data_encoding::HEXLOWER;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::pbkdf2;
use serde::{Deserialize, Serialize};

use super::cipher::{KEY_BYTES, LogCipher};
use crate::config::Secret;
use crate::io::disk::layout::KEY;
use crate::io::disk::regular_file;
use crate::storage::log::LogId;

/// Rounds of PBKDF2: some tenths of a second for each try.
const ROUNDS: NonZeroU32 = NonZeroU32::new(210_000).expect("not zero");
/// No such file is longer.
const FILE_BYTES_MAX: usize = 4096;

/// The key of a store's blocks.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct StoreKey([u8; KEY_BYTES]);

/// What the file says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KeyFile {
    /// Random; makes another key of the same word.
    salt: String,
    /// The encrypted key of the blocks.
    key: String,
    /// Segments may be there that are not encrypted yet.
    pub(crate) has_plain: bool,
    /// CRC-32 of the fields above as text, with a space between each two.
    checksum: u32,
}

impl fmt::Debug for StoreKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[REDACTED]")
    }
}

fn random<const BYTES: usize>() -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

/// The key that encrypts the one of the blocks. Its salt is never used again, so that there is one nonce.
fn outer_key(operators: &Secret, salt: &[u8]) -> (LessSafeKey, Nonce) {
    let mut key = [0; 32];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA512, ROUNDS, salt, operators.expose().as_bytes(), &mut key);
    let key = UnboundKey::new(&AES_256_GCM, &key).expect("a key of that size");
    (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
}

impl StoreKey {
    /// A new one.
    ///
    /// # Errors
    /// When there is no randomness.
    pub(crate) fn random() -> io::Result<Self> {
        random().map(Self)
    }

    /// The cipher of a log.
    pub(crate) fn cipher(&self, log: LogId) -> LogCipher {
        LogCipher::new(&self.0, log)
    }

    /// The file from which the operator's key brings it back.
    ///
    /// # Errors
    /// When there is no randomness.
    pub(crate) fn locked_with(&self, operators: &Secret, has_plain: bool) -> io::Result<KeyFile> {
        let salt: [u8; 16] = random()?;
        let (outer, nonce) = outer_key(operators, &salt);
        let mut key = self.0.to_vec();
        outer.seal_in_place_append_tag(nonce, Aad::empty(), &mut key).expect("so little can be encrypted");
        let [salt, key] = [&salt[..], &key].map(|bytes| HEXLOWER.encode(bytes));
        Ok(KeyFile { salt, key, has_plain, checksum: 0 }.with_checksum())
    }
}

impl KeyFile {
    fn with_checksum(mut self) -> Self {
        self.checksum = crc32fast::hash(format!("{} {} {}", self.salt, self.key, self.has_plain).as_bytes());
        self
    }

    /// Everything is encrypted now.
    pub(crate) fn without_plain(self) -> Self {
        Self { has_plain: false, ..self }.with_checksum()
    }

    /// The key of the blocks, if this is the operator's key for it.
    pub(crate) fn open(&self, operators: &Secret) -> Option<StoreKey> {
        let [salt, mut key] = [&self.salt, &self.key].map(|text| HEXLOWER.decode(text.as_bytes()).ok());
        let (outer, nonce) = outer_key(operators, &salt?);
        let key = outer.open_in_place(nonce, Aad::empty(), key.as_mut()?).ok()?;
        (&*key).try_into().ok().map(StoreKey)
    }

    /// Writes it to a directory.
    ///
    /// # Errors
    /// When that fails.
    pub(crate) fn write(&self, directory: &Path) -> io::Result<()> {
        let mut text = serde_json::to_vec(self)?;
        text.push(b'\n');
        regular_file::replace(directory, KEY, &text)
    }

    /// Reads that of a directory; `None` if it is damaged or not there.
    ///
    /// # Errors
    /// When it cannot be read.
    pub(crate) fn read(directory: &Path) -> io::Result<Option<Self>> {
        let text = regular_file::read(&directory.join(KEY), FILE_BYTES_MAX)?;
        let file: Option<Self> = text.and_then(|text| serde_json::from_slice(&text).ok());
        Ok(file.filter(|file| file.clone().with_checksum() == *file))
    }
}

/// The key of the blocks from the first file that an operator's key opens, and that file.
pub(crate) fn open_any<'a>(
    files: impl IntoIterator<Item = &'a KeyFile>,
    operators: &Secret,
) -> Option<(StoreKey, &'a KeyFile)> {
    let mut tried: Vec<&KeyFile> = Vec::new();
    files.into_iter().find_map(|file| {
        // Copies are the same, and each try takes long.
        let is_new = tried.iter().all(|tried| (&tried.salt, &tried.key) != (&file.salt, &file.key));
        tried.push(file);
        Some((is_new.then(|| file.open(operators))??, file))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_right_key_opens_a_sound_file() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(KeyFile::read(dir.path()).unwrap(), None);
        let (right, wrong) = (Secret::new("right"), Secret::new("wrong"));
        let key = StoreKey::random().unwrap();
        let file = key.locked_with(&right, true).unwrap();
        file.write(dir.path()).unwrap();
        assert_eq!(KeyFile::read(dir.path()).unwrap().as_ref(), Some(&file));
        assert!(file.open(&right) == Some(key.clone()) && file.open(&wrong).is_none());
        let again = key.locked_with(&right, true).unwrap();
        assert_ne!(again.key, file.key, "the same key looks different each time");
        let files = [key.locked_with(&wrong, true).unwrap(), again];
        assert!(open_any(&files, &right) == Some((key, &files[1])));
        let sound = std::fs::read(dir.path().join(KEY)).unwrap();
        for bit in (0..(sound.len() - 1) * 8).step_by(7) {
            let mut flipped = sound.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(dir.path().join(KEY), &flipped).unwrap();
            assert_eq!(KeyFile::read(dir.path()).unwrap(), None, "bit {bit}");
        }
    }
}
