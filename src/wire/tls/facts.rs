//! What the rest of the broker learns of a handshake.

use std::sync::Arc;

use data_encoding::HEXLOWER;
use rustls::{CommonState, ProtocolVersion};
use rustls_pki_types::{CertificateDer, UnixTime};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::chain::{Purpose, Verifier};
use super::context::suite_name;
use super::names::Subject;

/// Facts of a connection with TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsFacts {
    /// As `/connz` shows it: `1.3`.
    pub(crate) version: &'static str,
    /// As `/connz` shows it: `TLS_AES_128_GCM_SHA256`.
    pub(crate) cipher_suite: String,
    /// The handshake came before INFO.
    pub(crate) first: bool,
    /// Certificates that the client has presented, its own first.
    pub(crate) peer_certificates: Vec<PeerCertificate>,
    /// Names in the client's own certificate, if it has presented one.
    pub(crate) peer_names: Option<PeerNames>,
    /// The certificates themselves, where this server has accepted the connection.
    pub(crate) peer_chain: Option<Arc<PeerChain>>,
}

/// What a client has presented, and what that was checked against. rustls does not keep the path that was found, and only
/// an auth callout needs it, so it is looked for again on demand.
#[derive(Debug)]
pub(crate) struct PeerChain {
    pub(super) presented: Vec<CertificateDer<'static>>,
    pub(super) verifier: Arc<Verifier>,
    pub(super) checked_at: UnixTime,
}

impl PeerChain {
    /// Each path from the client's certificate to a trusted one, with both, and without whatever else the client has sent.
    pub(crate) fn verified(&self) -> Option<Vec<Vec<&[u8]>>> {
        const PATHS_MAX: usize = 8;
        let (own, others) = self.presented.split_first()?;
        self.verifier.paths(own, others, Purpose::Client, self.checked_at, PATHS_MAX).ok()
    }
}

impl PartialEq for PeerChain {
    fn eq(&self, other: &Self) -> bool {
        self.presented == other.presented
    }
}

impl Eq for PeerChain {}

/// A certificate that a client has presented, as `/connz` shows it.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub(crate) struct PeerCertificate {
    /// Whom it names.
    pub(crate) subject: String,
    /// SHA-256 of its public key, in lower-case hexadecimal digits.
    pub(crate) spki_sha256: String,
    /// SHA-256 of all of it.
    pub(crate) cert_sha256: String,
}

/// Names in a client's certificate, by which it can be mapped to a user, in the order of the certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerNames {
    /// E-mail addresses of the subject alternative names.
    pub(crate) emails: Vec<String>,
    /// DNS names of the subject alternative names.
    pub(crate) dns: Vec<String>,
    /// URIs of the subject alternative names.
    pub(crate) uris: Vec<String>,
    /// The subject.
    pub(crate) subject: Subject,
}

impl TlsFacts {
    /// Whether the peer's key is among the `pinned` ones, or none is pinned. `facts` is `None` without TLS.
    pub(crate) fn satisfy_pins(facts: Option<&Self>, pinned: &[String]) -> bool {
        let own = facts.and_then(|facts| facts.peer_certificates.first());
        pinned.is_empty() || own.is_some_and(|own| pinned.contains(&own.spki_sha256))
    }

    /// Whether a DNS name in the peer's certificate stands for `host`.
    pub(crate) fn names_host(&self, host: &str) -> bool {
        let names = self.peer_names.iter().flat_map(|names| &names.dns);
        super::certificate::covers(&names.map(|name| name.to_ascii_lowercase()).collect::<Vec<_>>(), host)
    }

    /// Of a session whose handshake is complete.
    pub(crate) fn of(session: &CommonState, first: bool) -> Self {
        let suite = session.negotiated_cipher_suite().map(|suite| suite_name(suite.suite()));
        let parsed = |der| X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate);
        let presented = session.peer_certificates().unwrap_or_default();
        let certificates: Vec<X509Certificate<'_>> = presented.iter().map_while(|der| parsed(der.as_ref())).collect();
        Self {
            version: match session.protocol_version() {
                Some(ProtocolVersion::TLSv1_3) => "1.3",
                Some(ProtocolVersion::TLSv1_2) => "1.2",
                _ => "unknown",
            },
            cipher_suite: suite.unwrap_or_default(),
            first,
            peer_certificates: certificates.iter().map(describe).collect(),
            peer_names: certificates.first().map(names),
            peer_chain: None,
        }
    }
}

fn describe(certificate: &X509Certificate<'_>) -> PeerCertificate {
    PeerCertificate {
        subject: Subject::of(certificate.subject()).to_string(),
        spki_sha256: sha256(certificate.public_key().raw),
        cert_sha256: sha256(certificate.as_raw()),
    }
}

fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes))
}

fn names(certificate: &X509Certificate<'_>) -> PeerNames {
    let mut names = PeerNames { subject: Subject::of(certificate.subject()), ..PeerNames::default() };
    let extension = certificate.subject_alternative_name().ok().flatten();
    for name in extension.into_iter().flat_map(|extension| &extension.value.general_names) {
        match name {
            GeneralName::RFC822Name(name) => names.emails.push((*name).to_owned()),
            GeneralName::DNSName(name) => names.dns.push((*name).to_owned()),
            GeneralName::URI(name) => names.uris.push((*name).to_owned()),
            _ => {}
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, KeyPair, SanType, string::Ia5String};

    /// All kinds of names come out of a certificate, and the subject is written as nats-server has it.
    #[test]
    fn names_of_a_certificate() {
        let ia5 = |text: &str| Ia5String::try_from(text).unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::OrganizationName, "Acme, Inc");
        params.distinguished_name.push(DnType::CustomDnType(vec![0, 9, 2342, 19_200_300, 100, 1, 25]), "org");
        params.distinguished_name.push(DnType::CommonName, "#1 <joe> ");
        params.subject_alt_names = vec![
            SanType::Rfc822Name(ia5("joe@acme.org")),
            SanType::DnsName(ia5("joe.acme.org")),
            SanType::Rfc822Name(ia5("j@acme.org")),
            SanType::URI(ia5("spiffe://acme/joe")),
        ];
        let der = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let (_, certificate) = X509Certificate::from_der(der.der()).unwrap();
        let names = names(&certificate);
        assert_eq!(names.emails, ["joe@acme.org", "j@acme.org"]);
        assert_eq!(names.dns, ["joe.acme.org"]);
        assert_eq!(names.uris, ["spiffe://acme/joe"]);
        assert_eq!(
            names.subject.to_string(),
            "CN=\\#1 \\<joe\\>\\ ,O=Acme\\, Inc,0.9.2342.19200300.100.1.25=#13036f7267"
        );
        let shown = describe(&certificate);
        assert_eq!((shown.spki_sha256.len(), shown.cert_sha256.len()), (64, 64));
        assert_ne!(shown.spki_sha256, shown.cert_sha256);
    }
}
