//! The identity of a server among those that replicate streams.

use std::fmt;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// A hash of `server_name`, so a server keeps it across restarts and wiped disks. Its eight bytes are the characters of
/// the peer id that nats-server shows for the same name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ServerId(NonZeroU64);

impl ServerId {
    /// The id of the server with this name.
    #[must_use]
    pub fn of(server_name: &str) -> Self {
        Self::new(u64::from_be_bytes(name_hash(server_name))).expect("letters and digits are not zero")
    }

    /// The inverse of [`ServerId::get`]; `None` for 0.
    #[must_use]
    pub fn new(number: u64) -> Option<Self> {
        NonZeroU64::new(number).map(Self)
    }

    /// The id as a number, which is never 0.
    #[must_use]
    pub fn get(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for ServerId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match str::from_utf8(&self.get().to_be_bytes()) {
            Ok(text) if text.bytes().all(|byte| byte.is_ascii_alphanumeric()) => formatter.write_str(text),
            _ => write!(formatter, "{:#x}", self.get()),
        }
    }
}

impl fmt::Debug for ServerId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

/// The hash by which nats-server abbreviates names: `N` letters and digits.
pub(crate) fn name_hash<const N: usize>(name: &str) -> [u8; N] {
    let digest = Sha256::digest(name);
    std::array::from_fn(|at| digit(digest[at].into()))
}

/// A digit to the base of 62.
pub(crate) fn digit(value: u64) -> u8 {
    b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"[value as usize % 62]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_shown_as_the_reference_shows_peers() {
        assert_eq!(ServerId::of("n1").to_string(), "fjFyEjc1");
        assert_eq!(ServerId::new(ServerId::of("n1").get()), Some(ServerId::of("n1")));
        assert_eq!(ServerId::new(7).map(|id| id.to_string()).as_deref(), Some("0x7"));
    }
}
