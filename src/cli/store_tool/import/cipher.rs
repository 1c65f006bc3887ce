//! How nats-server encrypts its files.
//!
//! A stream, each of its blocks and each consumer has a random seed in a key file. The seed is sealed with
//! HMAC-SHA-256 of the account and a name, under the operator's key.
//!
//! | Key file | Name | Its seed is for |
//! |---|---|---|
//! | `meta.key` of a stream | `ORDERS` | `meta.inf` and `index.db`, which are sealed |
//! | `msgs/7.key` | `ORDERS:7` | `msgs/7.blk`, a stream cipher over the compressed block with the key file's nonce |
//! | `meta.key` of a consumer | `ORDERS.shipping` | `meta.inf` and `o.dat`, which are sealed |
//!
//! What is sealed consists of a nonce, the text and a tag. The nonce has 24 bytes with XChaCha20-Poly1305 and 16 with
//! AES-256-GCM, so the length of a key file tells the cipher. A server that gets another key or cipher converts file by
//! file, and each may have its own.

use std::path::Path;

use aes::Aes256;
use aes::cipher::consts::U16;
use aes::cipher::{KeyIvInit as _, StreamCipher as _};
use aes_gcm::AesGcm;
use chacha20::XChaCha20;
use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{Aead as _, KeyInit as _};
use ctr::Ctr128BE;
use ring::hmac;

use super::found::Found;
use crate::config::Secret;
use crate::io::disk::regular_file;

const SEED_BYTES: usize = 32;
const TAG_BYTES: usize = 16;
const KEY_FILE_BYTES_MAX: usize = 1 << 10;

/// The operator's keys, for the files of one account.
#[derive(Clone, Debug)]
pub(super) struct Keyring {
    account: String,
    keys: Vec<Secret>,
}

/// What a key file holds.
pub(super) struct FileKey {
    cipher: Cipher,
    seed: [u8; SEED_BYTES],
}

/// A cipher, with the nonce of a key file.
#[derive(Clone, Copy)]
enum Cipher {
    ChaCha([u8; 24]),
    Aes([u8; 16]),
}

impl Keyring {
    pub(super) fn of(found: &Found) -> Self {
        Self::new(&found.account, &found.keys)
    }

    /// The log of a Raft group has the name of that in the place of an account's.
    pub(super) fn new(account: &str, keys: &[Secret]) -> Self {
        Self { account: account.to_owned(), keys: keys.to_vec() }
    }

    /// Opens the key file of what has this name; `None` if there is none, and so nothing is encrypted.
    ///
    /// # Errors
    /// It cannot be read, or no key opens it.
    pub(super) fn unlock(&self, path: &Path, name: &str) -> Result<Option<FileKey>, String> {
        let file = regular_file::read(path, KEY_FILE_BYTES_MAX);
        let Some(file) = file.map_err(|error| format!("{}: {error}", path.display()))? else { return Ok(None) };
        if self.keys.is_empty() {
            return Err("it is encrypted, and no key is given".to_owned());
        }
        let open = |operators: &Secret| {
            let nonce = &file[..file.len().checked_sub(SEED_BYTES + TAG_BYTES)?];
            let cipher = nonce.try_into().map(Cipher::ChaCha).or_else(|_| nonce.try_into().map(Cipher::Aes)).ok()?;
            let operators = hmac::Key::new(hmac::HMAC_SHA256, operators.expose().as_bytes());
            let seed = hmac::sign(&operators, [&*self.account, name].concat().as_bytes()).as_ref().try_into().ok()?;
            let seed = FileKey { cipher, seed }.open(&file)?.try_into().ok()?;
            Some(FileKey { cipher, seed })
        };
        let key = self.keys.iter().find_map(open);
        key.map(Some).ok_or_else(|| format!("it is encrypted with another key, or {} is damaged", path.display()))
    }
}

impl FileKey {
    /// The text of what is sealed; `None` if it is damaged or has another key.
    pub(super) fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        match self.cipher {
            Cipher::ChaCha(_) => {
                let (nonce, text) = sealed.split_first_chunk::<24>()?;
                XChaCha20Poly1305::new(&self.seed.into()).decrypt(&(*nonce).into(), text).ok()
            }
            Cipher::Aes(_) => {
                let (nonce, text) = sealed.split_first_chunk::<16>()?;
                AesGcm::<Aes256, U16>::new(&self.seed.into()).decrypt(&(*nonce).into(), text).ok()
            }
        }
    }

    /// Decrypts a block of messages. Its records have their own checksums.
    pub(super) fn decrypt(&self, block: &mut [u8]) {
        match self.cipher {
            Cipher::ChaCha(nonce) => XChaCha20::new(&self.seed.into(), &nonce.into()).apply_keystream(block),
            Cipher::Aes(nonce) => Ctr128BE::<Aes256>::new(&self.seed.into(), &nonce.into()).apply_keystream(block),
        }
    }
}

/// The text of a file that is sealed if there is a key.
pub(super) fn opened(key: Option<&FileKey>, file: Vec<u8>) -> Option<Vec<u8>> {
    match key {
        Some(key) => key.open(&file),
        None => Some(file),
    }
}
