//! Peers that have failed their check, on the way from their handshakes to the system account.

use crossbeam_channel::{Receiver, Sender, bounded};
use data_encoding::BASE64;
use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::wire::tls::Subject;
use crate::wire::tls::link::Link;

/// So many wait for their events. The log has all of them.
const WAITING_MAX: usize = 256;

/// A peer that is refused.
#[derive(Debug)]
pub(crate) struct PeerRefusal {
    pub(crate) kind: &'static str,
    pub(crate) peer: CertificateInfo,
    pub(crate) reason: String,
    /// The certificate of its chain that is not good, and why.
    pub(crate) link: Option<(CertificateInfo, String)>,
}

/// A certificate as events show it.
#[derive(Debug, Serialize)]
pub(crate) struct CertificateInfo {
    subject: String,
    issuer: String,
    fingerprint: String,
    raw: String,
}

impl CertificateInfo {
    pub(crate) fn of(der: &[u8]) -> Option<Self> {
        let link = Link::read(der).ok()?;
        let [subject, issuer] =
            [link.certificate.subject(), link.certificate.issuer()].map(|name| Subject::of(name).to_string());
        Some(Self { subject, issuer, fingerprint: BASE64.encode(&Sha256::digest(der)), raw: BASE64.encode(der) })
    }
}

/// A queue that clones share.
#[derive(Clone, Debug)]
pub(crate) struct PeerRefusals {
    sender: Sender<Box<PeerRefusal>>,
    pub(crate) receiver: Receiver<Box<PeerRefusal>>,
}

impl Default for PeerRefusals {
    fn default() -> Self {
        let (sender, receiver) = bounded(WAITING_MAX);
        Self { sender, receiver }
    }
}

impl PeerRefusals {
    pub(crate) fn push(&self, refusal: PeerRefusal) {
        let _ = self.sender.try_send(Box::new(refusal));
    }
}
