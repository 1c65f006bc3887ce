//! The revocations in the `cache.json` that a nats-server has left in the cache's directory. The file is never written.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;
use std::time::SystemTime;

use data_encoding::BASE64;
use serde::Deserialize;

use super::Query;
use crate::wire::s2;

/// Enough for some 100,000 responses.
const FILE_BYTES_MAX: u64 = 256 << 20;
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The entries of the file that say "revoked", by the SHA-256 of their certificates in base64.
#[derive(Debug)]
pub(crate) struct Inherited {
    revoked: HashMap<String, Item>,
    written: SystemTime,
}

#[derive(Debug, Deserialize)]
struct Item {
    resp_status: String,
    /// The response in frames of S2, as base64.
    resp: Option<String>,
}

impl Inherited {
    pub(crate) const FILE: &str = "cache.json";

    /// # Errors
    /// The file is not there, or cannot be read.
    pub(crate) fn load(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let written = file.metadata()?.modified()?;
        let mut revoked: HashMap<String, Item> = serde_json::from_reader(BufReader::new(file.take(FILE_BYTES_MAX)))?;
        revoked.retain(|_, item| item.resp_status == "revoked");
        revoked.shrink_to_fit();
        Ok(Self { revoked, written })
    }

    /// If the certificate is revoked: when the file was written, and the response unless that is damaged.
    pub(crate) fn revocation(&self, query: &Query) -> Option<(SystemTime, Option<Vec<u8>>)> {
        let item = self.revoked.get(&BASE64.encode(&query.fingerprint))?;
        Some((self.written, item.resp.as_deref().and_then(unpack)))
    }
}

fn unpack(text: &str) -> Option<Vec<u8>> {
    let frames = BASE64.decode(text.as_bytes()).ok()?;
    let (mut rest, mut response) = (&frames[..], Vec::new());
    while !rest.is_empty() && response.len() <= RESPONSE_BYTES_MAX {
        let (frame, behind) = rest.split_at_checked(s2::frame_bytes(rest)?)?;
        s2::unpack(frame, &mut response).ok()?;
        rest = behind;
    }
    rest.is_empty().then_some(response)
}
