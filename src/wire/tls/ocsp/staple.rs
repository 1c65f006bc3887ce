//! Responses that go along with certificates in handshakes.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::SystemTime;

use rustls::sign::CertifiedKey;
use rustls_pki_types::CertificateDer;

use super::{PeerOptions, Query, Response, Status};
use crate::wire::tls::link::Link;
use crate::wire::tls::{TlsOptions, certificate, der};

/// `id-pe-tlsfeature` (RFC 7633), and the feature `status_request` in it.
const TLS_FEATURE: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 24];
const STATUS_REQUEST: &[u8] = &[der::INTEGER, 1, 5];

/// A certificate of this server, with its key.
#[derive(Debug)]
pub(crate) struct OwnCertificate {
    /// Where it has been read.
    pub(crate) file: PathBuf,
    /// Set before the first handshake, if there is to be one.
    pub(crate) staple: OnceLock<Arc<Staple>>,
    pub(in crate::wire::tls) key: Arc<CertifiedKey>,
    pub(in crate::wire::tls) dns_names: Vec<String>,
}

impl OwnCertificate {
    /// The certificate itself, without those that vouch for it.
    pub(crate) fn der(&self) -> &[u8] {
        self.key.cert.first().map_or(&[], |der| der)
    }

    /// Whether it tells clients to insist on a staple.
    pub(crate) fn must_staple(&self) -> bool {
        Link::read(self.der()).is_ok_and(|link| {
            let features = link.certificate.extensions().iter().find(|one| one.oid.as_bytes() == TLS_FEATURE);
            features.and_then(|one| der::elements(one.value)).is_some_and(|all| all.contains(&STATUS_REQUEST))
        })
    }

    /// The question about it. Its issuer is in its own file, or among the authorities of `options`.
    ///
    /// # Errors
    /// There is no such issuer.
    pub(crate) fn query(&self, options: &TlsOptions, urls: &[String]) -> Result<Query, String> {
        let own = Link::read(self.der()).map_err(|error| error.to_string())?;
        let find = |among: &[CertificateDer<'_>]| {
            let issuer = among.iter().find(|der| Link::read(der).is_ok_and(|issuer| issuer.has_issued(&own)));
            issuer.map(|issuer| Query::new(own.der, issuer, urls))
        };
        if let Some(query) = find(&self.key.cert) {
            return query;
        }
        let trusted = match &options.ca_file {
            Some(file) => certificate::load_authorities(file, &mut Vec::new())?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        find(&trusted).ok_or("no issuers found; add the issuer's certificate to this file or to ca_file")?
    }

    /// What a handshake sends. Nothing if the staple has expired: clients must not take that for a server without one.
    pub(in crate::wire::tls) fn for_handshake(&self) -> Option<Arc<CertifiedKey>> {
        let Some(staple) = self.staple.get() else { return Some(self.key.clone()) };
        let (der, response) = staple.get();
        let holds = response.next_update.is_none_or(|next_update| SystemTime::now() <= next_update);
        holds.then(|| Arc::new(CertifiedKey { ocsp: Some(der), ..(*self.key).clone() }))
    }
}

/// The newest response about an own certificate, as it came and as it has been read.
#[derive(Debug)]
pub(crate) struct Staple(RwLock<(Vec<u8>, Response)>);

impl Staple {
    pub(crate) fn new(first: (Vec<u8>, Response)) -> Self {
        Self(RwLock::new(first))
    }

    pub(crate) fn get(&self) -> (Vec<u8>, Response) {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn replace(&self, newer: (Vec<u8>, Response)) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = newer;
    }
}

/// Whether a server, whose certificates are `path`, has sent a staple that says it is good. `kind` names the server.
pub(in crate::wire::tls) fn check_staple(path: &[&[u8]], staple: &[u8], kind: &str) -> Result<(), String> {
    if staple.is_empty() {
        return Err(format!("{kind} peer missing OCSP Staple"));
    }
    let [own, issuer, ..] = path else { return Err(format!("failed to get issuer certificate for {kind} peer")) };
    let now = SystemTime::now();
    let response = Query::new(own, issuer, &[]).and_then(|query| query.read(staple, now));
    let response = response.map_err(|error| format!("failed to parse OCSP response from {kind} peer: {error}"))?;
    match response.status {
        _ if !response.is_current(now, &PeerOptions::default()) => {
            Err(format!("OCSP staple from {kind} peer not current"))
        }
        Status::Good => Ok(()),
        status => Err(format!("bad status for OCSP Staple from {kind} peer: {status}")),
    }
}
