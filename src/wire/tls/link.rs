//! One certificate of a chain.

use std::time::Duration;

use rustls::CertificateError;
use rustls_pki_types::UnixTime;
use x509_parser::prelude::{FromDer, GeneralName, ParsedExtension, X509Certificate, X509Extension, X509Version};

use super::algorithms::provider;
use super::der;

/// A well-formed certificate.
#[derive(Debug)]
pub(super) struct Link<'a> {
    pub(super) der: &'a [u8],
    pub(super) certificate: X509Certificate<'a>,
    /// Algorithm of its key: the contents of that sequence.
    pub(super) key_algorithm: &'a [u8],
}

impl<'a> Link<'a> {
    /// Reads a certificate. Like nats-server, and unlike webpki, it refuses negative serial numbers and any extension
    /// that is damaged or repeated.
    pub(super) fn read(der: &'a [u8]) -> Result<Self, CertificateError> {
        Self::parse(der).ok_or(CertificateError::BadEncoding)
    }

    fn parse(der: &'a [u8]) -> Option<Self> {
        let (rest, certificate) = X509Certificate::from_der(der).ok()?;
        let key_algorithm = der::contents(der::contents(certificate.tbs_certificate.subject_pki.raw)?)?;
        let version = certificate.version();
        let is_sound = rest.is_empty()
            && certificate.signature_algorithm == certificate.tbs_certificate.signature
            && certificate.signature_value.unused_bits == 0
            && certificate.public_key().subject_public_key.unused_bits == 0
            && certificate.raw_serial().first().is_some_and(|byte| byte & 0x80 == 0)
            && (version == X509Version::V3 || certificate.extensions().is_empty())
            && [X509Version::V1, X509Version::V2, X509Version::V3].contains(&version)
            && certificate.extensions_map().is_ok();
        let link = Self { der, certificate, key_algorithm };
        let is_damaged = link.extensions().any(|says| matches!(says, ParsedExtension::ParseError { .. }))
            || link.names().iter().any(|name| matches!(name, GeneralName::Invalid(..)))
            || link.certificate.extensions().iter().any(has_unread_constraint);
        (is_sound && !is_damaged).then_some(link)
    }

    pub(super) fn extensions(&self) -> impl Iterator<Item = &ParsedExtension<'a>> {
        self.certificate.extensions().iter().map(|extension| extension.parsed_extension())
    }

    /// Its subject alternative names.
    pub(super) fn names(&self) -> &[GeneralName<'a>] {
        let names = self.extensions().find_map(|says| match says {
            ParsedExtension::SubjectAlternativeName(says) => Some(&says.general_names[..]),
            _ => None,
        });
        names.unwrap_or_default()
    }

    /// Whether it is an authority whose key may sign certificates. Before version 3 a certificate could not say so.
    pub(super) fn may_sign(&self) -> bool {
        let usage = self.certificate.key_usage().ok().flatten();
        (self.certificate.is_ca() || self.certificate.version() != X509Version::V3)
            && usage.is_none_or(|usage| usage.value.flags == 0 || usage.value.key_cert_sign())
    }

    /// Whether it is the authority that has signed `other`.
    pub(super) fn has_issued(&self, other: &Link<'_>) -> bool {
        let Some(&[signed, algorithm, signature]) = der::elements(other.der).as_deref() else { return false };
        self.certificate.subject().as_raw() == other.certificate.issuer().as_raw()
            && self.may_sign()
            && self.has_signed(signed, algorithm, signature)
    }

    /// Whether its key has made a signature. The three are DER values, as they follow each other in X.509.
    pub(super) fn has_signed(&self, signed: &[u8], algorithm: &[u8], signature: &[u8]) -> bool {
        let (Some(algorithm), Some([0, signature @ ..])) = (der::contents(algorithm), der::contents(signature)) else {
            return false;
        };
        let key = &self.certificate.public_key().subject_public_key.data;
        provider().signature_verification_algorithms.all.iter().any(|one| {
            *one.signature_alg_id() == *algorithm
                && *one.public_key_alg_id() == *self.key_algorithm
                && one.verify_signature(key, signed, signature).is_ok()
        })
    }

    /// Whether it is in force.
    pub(super) fn check_time(&self, time: UnixTime) -> Result<(), CertificateError> {
        let validity = self.certificate.validity();
        let [not_before, not_after] = [validity.not_before, validity.not_after]
            .map(|time| UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or(0))));
        if time < not_before {
            return Err(CertificateError::NotValidYetContext { time, not_before });
        }
        if time > not_after {
            return Err(CertificateError::ExpiredContext { time, not_after });
        }
        Ok(())
    }
}

/// Whether the parser has passed over a name constraint, which would then allow more than it says.
fn has_unread_constraint(extension: &X509Extension<'_>) -> bool {
    let ParsedExtension::NameConstraints(says) = extension.parsed_extension() else { return false };
    let read = says.permitted_subtrees.iter().chain(&says.excluded_subtrees).flatten();
    let read = read.filter(|subtree| !matches!(subtree.base, GeneralName::Invalid(..))).count();
    let lists = der::elements(extension.value).unwrap_or_default();
    lists.iter().map(|list| der::elements(list).map(|subtrees| subtrees.len())).sum::<Option<usize>>() != Some(read)
}
