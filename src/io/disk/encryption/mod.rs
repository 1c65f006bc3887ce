//! Encryption of a store, in the way of an encrypted disk.
//!
//! What is written to the file of a segment is encrypted with AES-256 in XTS mode (IEEE 1619), each block of 4096 bytes
//! by itself and for its place ([`cipher`]). A block stays a block, so the format of the log is the same with and
//! without encryption, and nothing above this module knows of it: neither recovery nor the cache, which holds what was
//! written before it was encrypted. As on an encrypted disk, whoever can write to the files can put a block back that
//! was in the same place before; any other change is noticed by the checksums of the log.
//!
//! The key of the blocks is random, and lies beside each `store.json` in a file that only the operator's key opens
//! ([`key_file`]). Another key for the store is another such file; the blocks stay as they are. `store.json` has another
//! format number where a store is encrypted, so that versions that know nothing of it refuse the store by name.
//!
//! A store that was begun without a key is encrypted when it is opened with one ([`conversion`]).

pub(crate) mod cipher;
pub(crate) mod conversion;
pub(crate) mod key_file;

use crate::config::Secret;

/// What an operator gives to open an encrypted store, or to have a store encrypted.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Keys {
    /// The key; without one nothing is encrypted.
    pub(crate) key: Option<Secret>,
    /// The key before that one, which may still be that of the store.
    pub(crate) previous: Option<Secret>,
}
