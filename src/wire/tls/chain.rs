//! Whether a peer's certificate is good: the path from it to a certificate that is trusted.
//!
//! webpki finds and checks the path; `exceptions` names what is taken although it would refuse it. Added here are the
//! rules of Go's `crypto/x509`, which nats-server follows, that webpki does not have:
//!
//! - A certificate that is trusted itself is good; nobody has to have signed it.
//! - Of a trusted certificate webpki knows name, key and constraints only. It also has to be in force, allow the
//!   purpose and the authorities below it, and have no unknown critical extension.
//! - Who signs is an authority, and may sign certificates if its key usage says anything.
//! - Policies, and the kinds of name constraints that webpki cannot judge.

use std::cell::{Cell, RefCell};
use std::{fmt, ptr};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved, SignatureScheme};
use rustls_pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, TrustAnchor, UnixTime,
};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::prelude::ParsedExtension;

use super::exceptions::{OverOriginals, Role, Shown};
use super::link::Link;
use super::{constraints, policies};

/// Certificates of a peer among which a path is looked for. The search takes a thread that serves other peers too.
const CANDIDATES_MAX: usize = 16;

const WRONG_USAGE: &str = "certificate specifies an incompatible key usage";
const TOO_LONG: &str = "too many intermediates for path length constraint";

/// The side of a handshake that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Client,
    Server,
}

/// Checks certificates against those that are trusted.
pub(super) struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    /// Those that may sign, and the place of each in `trusted`.
    anchors: Vec<TrustAnchor<'static>>,
    places: Vec<usize>,
    /// Subjects of those that are trusted, for clients to choose a certificate by.
    subjects: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Trusts `trusted`.
    pub(super) fn new(trusted: Vec<CertificateDer<'static>>, algorithms: WebPkiSupportedAlgorithms) -> Self {
        let (mut anchors, mut places, mut subjects) = (Vec::new(), Vec::new(), indexmap::IndexSet::new());
        for (place, der) in trusted.iter().enumerate() {
            let Ok(shown) = Link::read(der).and_then(|link| Shown::new(link, Role::Authority)) else { continue };
            subjects.insert(shown.original.certificate.subject().as_raw().to_vec());
            if let Ok(anchor) = webpki::anchor_from_trusted_cert(&shown.der)
                && shown.original.may_sign()
            {
                anchors.push(anchor.to_owned());
                places.push(place);
            }
        }
        Self { trusted, anchors, places, subjects: subjects.into_iter().map(Into::into).collect(), algorithms }
    }

    /// The path from a peer's `own` certificate to a trusted one, with both.
    pub(super) fn check<'a>(
        &'a self,
        own: &'a [u8],
        intermediates: &'a [CertificateDer<'a>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<Vec<&'a [u8]>, CertificateError> {
        self.paths(own, intermediates, purpose, now, 1).map(|mut paths| paths.swap_remove(0))
    }

    /// At least one such path, and at most `count_max`.
    pub(super) fn paths<'a>(
        &'a self,
        own: &'a [u8],
        intermediates: &'a [CertificateDer<'a>],
        purpose: Purpose,
        now: UnixTime,
        count_max: usize,
    ) -> Result<Vec<Vec<&'a [u8]>>, CertificateError> {
        if self.trusted.iter().any(|trusted| **trusted == *own) {
            return check_trusted(own, 0, purpose, now).map(|_| vec![vec![own]]);
        }
        let chain = candidates(own, intermediates)?;
        let shown: Vec<CertificateDer<'_>> = chain.iter().map(|one| (*one.der).into()).collect();
        let algorithms: Vec<_> =
            self.algorithms.all.iter().map(|&algorithm| OverOriginals { algorithm, chain: &chain }).collect();
        let algorithms: Vec<_> = algorithms.iter().map(|one| one as &dyn SignatureVerificationAlgorithm).collect();
        let usage = if purpose == Purpose::Client { KeyUsage::client_auth() } else { KeyUsage::server_auth() };
        // Of the paths that webpki finds good. It looks for another one as long as it gets an error.
        let (paths, last_flaw) = (RefCell::new(indexmap::IndexSet::new()), Cell::new(None));
        let judge = |path: &VerifiedPath<'_>| {
            match self.check_path(&chain, path, purpose, now) {
                Ok(path) => _ = paths.borrow_mut().insert(path),
                Err(flaw) => last_flaw.set(Some(flaw)),
            }
            if paths.borrow().len() < count_max { Err(webpki::Error::UnknownIssuer) } else { Ok(()) }
        };
        let own = EndEntityCert::try_from(&shown[0]).map_err(refused_by_webpki)?;
        let found = own.verify_for_usage(&algorithms, &self.anchors, &shown[1..], now, usage, None, Some(&judge));
        match found {
            Err(error) if paths.borrow().is_empty() => {
                Err(last_flaw.take().unwrap_or_else(|| refused_by_webpki(error)))
            }
            _ => Ok(Vec::from_iter(paths.take())),
        }
    }

    /// Applies the rules that webpki does not have to a path that it has found among `chain`.
    fn check_path<'a>(
        &'a self,
        chain: &[Shown<'a>],
        path: &VerifiedPath<'_>,
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<Vec<&'a [u8]>, CertificateError> {
        let mut links = vec![&chain[0].original];
        for between in path.intermediate_certificates() {
            let shown = chain.iter().find(|shown| *shown.der == *between.der());
            links.push(&shown.ok_or(CertificateError::UnknownIssuer)?.original);
        }
        let anchor = self.anchors.iter().position(|anchor| ptr::eq(anchor, path.anchor()));
        let trusted = &self.trusted[self.places[anchor.ok_or(CertificateError::UnknownIssuer)?]];
        let trusted = check_trusted(trusted, links.len() - 1, purpose, now)?;
        if !policies::are_valid(links[1..].iter().rev().map(|link| &link.certificate), &links[0].certificate) {
            return Err(refusal("no valid chains built: all candidate chains have invalid policies"));
        }
        links.push(&trusted);
        if !constraints::are_kept(&links) {
            return Err(CertificateError::NotValidForName);
        }
        Ok(links.iter().map(|link| link.der).collect())
    }
}

/// A peer's own certificate, and then those of the others that might stand above it.
fn candidates<'a>(own: &'a [u8], others: &'a [CertificateDer<'a>]) -> Result<Vec<Shown<'a>>, CertificateError> {
    let mut chain = vec![Shown::new(Link::read(own)?, Role::Peer)?];
    let mut others = others.iter().map(|der| Link::read(der)).collect::<Result<Vec<_>, _>>()?;
    let mut next = 0;
    while let Some(below) = chain.get(next) {
        let issuer = below.original.certificate.issuer().as_raw().to_vec();
        for link in others.extract_if(.., |link| link.certificate.subject().as_raw() == issuer && link.may_sign()) {
            let shown = Shown::new(link, Role::Authority)?;
            if chain.iter().all(|other| other.signed() != shown.signed()) {
                chain.push(shown);
            }
            if chain.len() > CANDIDATES_MAX {
                return Err(refusal("too many certificates in the chain"));
            }
        }
        next += 1;
    }
    Ok(chain)
}

/// Checks a trusted certificate that has so many authorities `between` it and the peer.
fn check_trusted(der: &[u8], between: usize, purpose: Purpose, now: UnixTime) -> Result<Link<'_>, CertificateError> {
    let Shown { original, der } = Shown::new(Link::read(der)?, Role::Authority)?;
    // It is here that webpki looks at critical extensions.
    EndEntityCert::try_from(&der).map_err(refused_by_webpki)?;
    original.check_time(now)?;
    let shown = Link::read(&der)?;
    for says in shown.extensions() {
        match says {
            ParsedExtension::ExtendedKeyUsage(says)
                if !(if purpose == Purpose::Client { says.client_auth } else { says.server_auth }) =>
            {
                return Err(refusal(WRONG_USAGE));
            }
            ParsedExtension::BasicConstraints(says)
                if says.path_len_constraint.is_some_and(|max| between > max as usize) =>
            {
                return Err(refusal(TOO_LONG));
            }
            _ => {}
        }
    }
    Ok(original)
}

/// The error for which the peer gets the alert, and the log the words, of nats-server.
fn refused_by_webpki(error: webpki::Error) -> CertificateError {
    use webpki::Error as E;
    match error {
        E::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        E::CertNotValidYet { time, not_before } => CertificateError::NotValidYetContext { time, not_before },
        E::InvalidCertValidity => CertificateError::Expired,
        E::UnknownIssuer
        | E::EndEntityUsedAsCa
        | E::InvalidSignatureForPublicKey
        | E::UnsupportedSignatureAlgorithmContext(_)
        | E::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => CertificateError::UnknownIssuer,
        E::UnsupportedCriticalExtension => CertificateError::UnhandledCriticalExtension,
        E::NameConstraintViolation => CertificateError::NotValidForName,
        E::RequiredEkuNotFoundContext(_) => refusal(WRONG_USAGE),
        E::PathLenConstraintViolated | E::MaximumPathDepthExceeded => refusal(TOO_LONG),
        other => refusal(&other.to_string()),
    }
}

/// An error of which the client learns `bad_certificate`, as from the reference, and the log `reason`. rustls derives
/// the alert from the kind of error; of the kinds that lead to this one, only that for a wrong name has room for a
/// text.
pub(super) fn refusal(reason: &str) -> CertificateError {
    let expected = ServerName::IpAddress(std::net::IpAddr::from([0; 4]).into());
    CertificateError::NotValidForNameContext { expected, presented: vec![reason.to_owned()] }
}

/// The reason that [`refusal`] was given.
pub(crate) fn refusal_reason(error: &CertificateError) -> Option<&str> {
    match error {
        CertificateError::NotValidForNameContext { presented, .. } => presented.first().map(String::as_str),
        _ => None,
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").field("subjects", &self.subjects.len()).finish_non_exhaustive()
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(end_entity, intermediates, Purpose::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let own = Link::read(certificate)?;
        let mapped = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let (_, possible) = mapped.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
        // The curve of a key is not fixed by the scheme in this version of the protocol.
        let algorithm = possible.iter().find(|algorithm| *algorithm.public_key_alg_id() == *own.key_algorithm);
        let algorithm = algorithm.ok_or(CertificateError::BadSignature)?;
        let key = &own.certificate.public_key().subject_public_key.data;
        algorithm.verify_signature(key, message, signed.signature()).map_err(|_| CertificateError::BadSignature)?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let own = Link::read(certificate)?;
        let key = SubjectPublicKeyInfoDer::from(own.certificate.public_key().raw);
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
#[path = "chain_tests.rs"]
mod tests;
