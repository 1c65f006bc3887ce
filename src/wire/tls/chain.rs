//! Whether a peer's certificate is good: the path from it to a certificate that is trusted.
//!
//! The rules are those of Go's `crypto/x509`, which nats-server follows, so that the same clients get in. The library
//! that rustls has for this is made for the certificates of web servers: it refuses client certificates that are
//! authorities too, as `openssl req -x509` makes them, and those of X.509 version 1, as `openssl x509 -req` makes them;
//! and it takes whatever is signed by a trusted certificate, be that expired or no authority at all.
//!
//! - A certificate that is trusted itself is good; nobody has to have signed it.
//! - Who signs for another one is an authority, may sign certificates if its key usage says anything, and has the name
//!   that the other one gives. Trusted certificates of version 1 are authorities.
//! - Every certificate of the path is in force, allows its purpose if it names any, has not more authorities
//!   below it than it allows, and no critical extension that is not looked at here. Names have to fit the constraints
//!   above them, and so do policies.

use std::collections::HashMap;
use std::fmt;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use x509_parser::asn1_rs::Any;
use x509_parser::prelude::{FromDer, GeneralName, ParsedExtension, X509Certificate, X509Version};

use super::constraints::{self, Subtrees};
use super::policies;

/// Signatures that are checked for one client. Nobody has so many authorities of one name.
const CHECKS_MAX: usize = 100;

/// The side of a handshake that presents a certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Client,
    Server,
}

/// Checks certificates against those that are trusted.
pub(super) struct Verifier {
    /// By subject.
    trusted: HashMap<Vec<u8>, Vec<CertificateDer<'static>>>,
    /// Subjects of those that are trusted, for clients to choose a certificate by.
    subjects: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// What counts of a certificate.
pub(super) struct Link<'a> {
    der: &'a [u8],
    pub(super) certificate: X509Certificate<'a>,
    /// Algorithm of its key, and of the signature on it: the contents of their sequences.
    pub(super) key_algorithm: &'a [u8],
    signature_algorithm: &'a [u8],
    /// Whether it is an authority, if it says so or says that it is not.
    is_authority: Option<bool>,
    /// Authorities that may stand between it and a client.
    authorities_max: Option<u32>,
    may_sign: bool,
    is_for_clients: bool,
    is_for_servers: bool,
    pub(super) names: Vec<GeneralName<'a>>,
    names_der: Option<&'a [u8]>,
    constraints: Option<Subtrees<'a>>,
    /// It has a critical extension that nothing here looks at.
    is_beyond_us: bool,
}

impl<'a> Link<'a> {
    /// Reads a certificate.
    pub(super) fn read(der: &'a [u8]) -> Result<Self, CertificateError> {
        Self::parse(der).ok_or(CertificateError::BadEncoding)
    }

    fn parse(der: &'a [u8]) -> Option<Self> {
        let (rest, certificate) = X509Certificate::from_der(der).ok()?;
        let whole = sequence(der)?.0;
        let (_, behind) = sequence(whole)?;
        let signature_algorithm = sequence(behind)?.0;
        let key_algorithm = sequence(sequence(certificate.tbs_certificate.subject_pki.raw)?.0)?.0;
        let version = certificate.version();
        let is_sound = rest.is_empty()
            && certificate.signature_algorithm == certificate.tbs_certificate.signature
            && certificate.signature_value.unused_bits == 0
            && certificate.public_key().subject_public_key.unused_bits == 0
            && certificate.raw_serial().first().is_some_and(|byte| byte & 0x80 == 0)
            && (version == X509Version::V3 || certificate.extensions().is_empty())
            && [X509Version::V1, X509Version::V2, X509Version::V3].contains(&version)
            && certificate.extensions_map().is_ok();
        if !is_sound {
            return None;
        }
        let mut link = Self {
            der,
            key_algorithm,
            signature_algorithm,
            is_authority: None,
            authorities_max: None,
            may_sign: true,
            is_for_clients: true,
            is_for_servers: true,
            names: Vec::new(),
            names_der: None,
            constraints: None,
            is_beyond_us: false,
            certificate,
        };
        for extension in link.certificate.tbs_certificate.extensions().to_vec() {
            let is_known = match extension.parsed_extension() {
                ParsedExtension::ParseError { .. } => return None,
                ParsedExtension::BasicConstraints(says) => {
                    link.is_authority = Some(says.ca);
                    link.authorities_max = says.path_len_constraint;
                    true
                }
                ParsedExtension::KeyUsage(says) => {
                    link.may_sign = says.flags == 0 || says.key_cert_sign();
                    true
                }
                ParsedExtension::ExtendedKeyUsage(says) => {
                    let says_nothing = !(says.any
                        || says.server_auth
                        || says.client_auth
                        || says.code_signing
                        || says.email_protection
                        || says.time_stamping
                        || says.ocsp_signing
                        || !says.other.is_empty());
                    link.is_for_clients = says.any || says.client_auth || says_nothing;
                    link.is_for_servers = says.any || says.server_auth || says_nothing;
                    true
                }
                ParsedExtension::SubjectAlternativeName(says) => {
                    link.names_der = Some(extension.value);
                    link.names = says.general_names.clone();
                    if link.names.iter().any(|name| matches!(name, GeneralName::Invalid(..))) {
                        return None;
                    }
                    link.names.iter().any(constraints::is_kind_known)
                }
                ParsedExtension::NameConstraints(says) => {
                    let subtrees = Subtrees::of(says);
                    let is_known = subtrees.are_all_known;
                    link.constraints = Some(subtrees);
                    is_known
                }
                ParsedExtension::CertificatePolicies(_)
                | ParsedExtension::PolicyConstraints(_)
                | ParsedExtension::PolicyMappings(_)
                | ParsedExtension::InhibitAnyPolicy(_)
                | ParsedExtension::CRLDistributionPoints(_) => true,
                _ => false,
            };
            link.is_beyond_us |= extension.critical && !is_known;
        }
        Some(link)
    }

    /// Whether it cannot stand above `below`, and why. `below` begins with the client's certificate.
    fn fault(&self, below: &[&Link<'_>], purpose: Purpose, now: UnixTime) -> Result<(), CertificateError> {
        if self.is_beyond_us {
            return Err(CertificateError::UnhandledCriticalExtension);
        }
        let validity = self.certificate.validity();
        let [not_before, not_after] = [validity.not_before, validity.not_after].map(|time| {
            UnixTime::since_unix_epoch(std::time::Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or(0)))
        });
        if now < not_before {
            return Err(CertificateError::NotValidYetContext { time: now, not_before });
        }
        if now > not_after {
            return Err(CertificateError::ExpiredContext { time: now, not_after });
        }
        let serves_purpose = if purpose == Purpose::Client { self.is_for_clients } else { self.is_for_servers };
        if !serves_purpose {
            return Err(refusal("certificate specifies an incompatible key usage"));
        }
        let between = below.len().saturating_sub(1);
        if self.authorities_max.is_some_and(|max| between > max as usize) {
            return Err(refusal("too many intermediates for path length constraint"));
        }
        Ok(())
    }

    /// Whether `other` is the same authority, perhaps in a certificate by somebody else.
    fn is_same(&self, other: &Link<'_>) -> bool {
        self.certificate.subject().as_raw() == other.certificate.subject().as_raw()
            && self.certificate.public_key().raw == other.certificate.public_key().raw
            && self.names_der == other.names_der
    }

    /// Whether `above` has signed it, and may do so.
    fn is_signed_by(&self, above: &Link<'_>, algorithms: &WebPkiSupportedAlgorithms) -> bool {
        let is_authority = above.is_authority.unwrap_or(above.certificate.version() != X509Version::V3);
        let key = &above.certificate.public_key().subject_public_key.data;
        let fits = algorithms.all.iter().filter(|algorithm| {
            *algorithm.signature_alg_id() == *self.signature_algorithm
                && *algorithm.public_key_alg_id() == *above.key_algorithm
        });
        let (signed, signature) = (self.certificate.tbs_certificate.as_ref(), &self.certificate.signature_value.data);
        is_authority
            && above.may_sign
            && fits.into_iter().any(|algorithm| algorithm.verify_signature(key, signed, signature).is_ok())
    }
}

/// The contents of the DER sequence at the beginning, and what follows it.
fn sequence(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (rest, any) = Any::from_der(der).ok()?;
    Some((any.data, rest))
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

impl Verifier {
    /// Trusts `trusted`.
    pub(super) fn new(trusted: Vec<CertificateDer<'static>>, algorithms: WebPkiSupportedAlgorithms) -> Self {
        let mut verifier = Self { trusted: HashMap::new(), subjects: Vec::new(), algorithms };
        for certificate in trusted {
            let Ok(link) = Link::read(&certificate) else { continue };
            let subject = link.certificate.subject().as_raw().to_vec();
            if !verifier.trusted.contains_key(&subject) {
                verifier.subjects.push(subject.clone().into());
            }
            verifier.trusted.entry(subject).or_default().push(certificate);
        }
        verifier
    }

    fn trusted(&self, subject: &[u8]) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.trusted.get(subject).into_iter().flatten()
    }

    pub(super) fn check(
        &self,
        own: &Link<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let others = intermediates.iter().map(|der| Link::read(der)).collect::<Result<Vec<_>, _>>()?;
        own.fault(&[], purpose, now)?;
        if self.trusted(own.certificate.subject().as_raw()).any(|trusted| **trusted == *own.der) {
            return Ok(());
        }
        self.climb(&[own], &others, purpose, now, &mut 0)
    }

    /// Looks for a trusted certificate above the last one of `path`.
    fn climb(
        &self,
        path: &[&Link<'_>],
        others: &[Link<'_>],
        purpose: Purpose,
        now: UnixTime,
        checks: &mut usize,
    ) -> Result<(), CertificateError> {
        let Some(last) = path.last() else { return Err(CertificateError::UnknownIssuer) };
        let issuer = last.certificate.issuer().as_raw();
        let mut fault = CertificateError::UnknownIssuer;
        let trusted: Vec<Link<'_>> = self.trusted(issuer).filter_map(|der| Link::read(der).ok()).collect();
        let above = others.iter().filter(|other| other.certificate.subject().as_raw() == issuer);
        for (candidate, is_trusted) in trusted.iter().map(|link| (link, true)).chain(above.map(|link| (link, false))) {
            if path.iter().any(|link| link.is_same(candidate)) {
                continue;
            }
            *checks += 1;
            if *checks > CHECKS_MAX {
                return Err(refusal("signature check attempts limit reached"));
            }
            if !last.is_signed_by(candidate, &self.algorithms) {
                continue;
            }
            let longer: Vec<&Link<'_>> = path.iter().copied().chain([candidate]).collect();
            let outcome = candidate.fault(path, purpose, now).and_then(|()| match is_trusted {
                true => names_fit(&longer).and_then(|()| policies_fit(path)),
                // Of version 1 it could be anybody's.
                false if candidate.is_authority != Some(true) => {
                    Err(refusal("certificate is not authorized to sign other certificates"))
                }
                false => self.climb(&longer, others, purpose, now, checks),
            });
            match outcome {
                Ok(()) => return Ok(()),
                Err(error) => fault = error,
            }
        }
        Err(fault)
    }
}

/// Whether the names in all certificates of a path are such as those above them allow.
fn names_fit(path: &[&Link<'_>]) -> Result<(), CertificateError> {
    let fit = path.iter().enumerate().all(|(at, link)| {
        let above = path[at + 1..].iter().filter_map(|link| link.constraints.as_ref());
        above.into_iter().all(|constraints| constraints.allow(&link.names))
    });
    if fit { Ok(()) } else { Err(CertificateError::NotValidForName) }
}

/// Checks the policies of a path that begins with the peer's certificate and ends below the trusted one.
fn policies_fit(path: &[&Link<'_>]) -> Result<(), CertificateError> {
    let intermediates = path[1..].iter().rev().map(|link| &link.certificate);
    let fit = policies::are_valid(intermediates, &path[0].certificate);
    if fit { Ok(()) } else { Err(refusal("no valid chains built: all candidate chains have invalid policies")) }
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
        self.check(&Link::read(end_entity)?, intermediates, Purpose::Client, now)?;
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
