//! What has to be asked about a peer, and what is remembered of the answers.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use data_encoding::HEXLOWER;
use rustls_pki_types::{CertificateDer, UnixTime};
use sha2::{Digest, Sha256};

use super::query::responders;
use super::{CacheOptions, Inherited, PeerOptions, PeerRefusals, Query, Response, Status};
use crate::wire::tls::chain::{Purpose, Verifier};
use crate::wire::tls::link::Link;

/// Certificates that are remembered, at some 250 bytes each. When there are more, all but the revoked are forgotten.
const ENTRIES_MAX: usize = 1 << 16;

/// A check of the other side, after a handshake.
#[derive(Debug)]
pub(crate) struct PeerCheck {
    pub(crate) options: PeerOptions,
    pub(crate) cache: Cache,
    /// What events call such a connection.
    pub(crate) kind: &'static str,
    paths: Arc<Verifier>,
    purpose: Purpose,
    /// Set if it stands in for a staple, with the responders that replace the certificate's. Then the peer's own
    /// certificate is checked, and has to have a responder.
    for_staple: Option<Vec<String>>,
}

impl PeerCheck {
    /// The check of `ocsp_peer`.
    pub(in crate::wire::tls) fn new(options: PeerOptions, paths: Arc<Verifier>, purpose: Purpose) -> Self {
        Self { options, cache: Cache::default(), kind: "", paths, purpose, for_staple: None }
    }

    /// The check of a server that dials this one, and could not staple.
    pub(in crate::wire::tls) fn for_staple(paths: Arc<Verifier>, urls: &[String]) -> Self {
        Self { for_staple: Some(urls.to_vec()), ..Self::new(PeerOptions::default(), paths, Purpose::Client) }
    }

    /// The other side, as log lines call it.
    pub(crate) fn peer(&self) -> &'static str {
        if self.purpose == Purpose::Client { "client" } else { "server" }
    }

    /// The questions about a peer that has presented these certificates. Only those on its path to a trusted
    /// certificate count, so that no stranger chooses whom this server sends requests.
    ///
    /// # Errors
    /// There is no such path, or a question cannot be asked.
    pub(crate) fn queries(&self, presented: &[CertificateDer<'_>]) -> Result<Vec<Query>, String> {
        let (own, others) = presented.split_first().ok_or("there is no certificate")?;
        let path = self.paths.check(own, others, self.purpose, UnixTime::now()).map_err(|error| error.to_string())?;
        if let Some(urls) = &self.for_staple {
            let issuer = path.get(1).ok_or("the certificate has no issuer")?;
            return Ok(vec![Query::new(own, issuer, urls)?]);
        }
        let has_responder = |pair: &&[&[u8]]| Link::read(pair[0]).is_ok_and(|link| !responders(&link).is_empty());
        path.windows(2).filter(has_responder).map(|pair| Query::new(pair[0], pair[1], &[])).collect()
    }
}

/// What is known of the certificates of peers. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cache {
    pub(crate) options: CacheOptions,
    pub(crate) inherited: Option<Arc<Inherited>>,
    pub(crate) refusals: PeerRefusals,
    entries: Arc<Mutex<HashMap<[u8; 32], SharedEntry>>>,
    hits: Arc<AtomicU64>,
    misses: Arc<AtomicU64>,
}

/// Locked while a responder is asked, so that all who come with one certificate wait for one request.
type SharedEntry = Arc<tokio::sync::Mutex<Entry>>;

/// What is known of one certificate.
#[derive(Debug, Default)]
pub(crate) struct Entry {
    /// The last response.
    pub(crate) response: Option<Response>,
    /// When the last request has ended, and how.
    pub(crate) attempt: Option<(Instant, Result<Response, Failure>)>,
}

/// Why a request has brought no status.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    Unreachable(String),
    /// Something has come that is not to be believed.
    Invalid(String),
}

impl Entry {
    /// Whether the last response says so, however old it is.
    pub(crate) fn is_revoked(&self) -> bool {
        self.response.is_some_and(|response| response.status == Status::Revoked)
    }
}

impl Cache {
    pub(crate) fn count_lookup(&self, is_hit: bool) {
        let counter = if is_hit { &self.hits } else { &self.misses };
        counter.fetch_add(1, Relaxed);
    }

    pub(crate) fn hits_and_misses(&self) -> (u64, u64) {
        (self.hits.load(Relaxed), self.misses.load(Relaxed))
    }

    /// What the kept responses say, but for those that are being renewed.
    pub(crate) fn statuses(&self) -> Vec<Status> {
        let entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.values().filter_map(|entry| Some(entry.try_lock().ok()?.response?.status)).collect()
    }

    pub(crate) fn entry(&self, query: &Query) -> SharedEntry {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        if entries.len() >= ENTRIES_MAX {
            entries.retain(|_, entry| entry.try_lock().ok().is_none_or(|entry| entry.is_revoked()));
            if entries.len() >= ENTRIES_MAX / 2 {
                // Their files still tell.
                entries.clear();
            }
        }
        entries.entry(key(query)).or_default().clone()
    }

    /// The file that is there while the certificate is revoked, if the cache is on.
    pub(crate) fn file(&self, query: &Query) -> Option<PathBuf> {
        self.options.is_on.then(|| self.options.directory.join(format!("{}.revoked", HEXLOWER.encode(&key(query)))))
    }
}

/// By issuer and serial number. The owner of a certificate can change its hash, by writing its signature another way.
fn key(query: &Query) -> [u8; 32] {
    Sha256::digest(&query.request).into()
}
