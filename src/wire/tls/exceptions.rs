//! What webpki refuses in a certificate, although nats-server takes it and `openssl` or company authorities make it.
//!
//! | A certificate that | Is shown to webpki | And judged by |
//! |---|---|---|
//! | is of version 1 or 2, or has unique identifiers | as version 3, without them | |
//! | is the peer's own, and an authority too | as no authority | |
//! | begins before 1970, or allows more than 255 authorities below it | without these limits | |
//! | has an extended key usage that is empty or allows any | without it | |
//! | has critical extensions about policies | without them | `policies` |
//! | constrains DNS names, e-mail addresses, URIs or directory names, but for critical exclusions of those | without these constraints | `constraints` |
//!
//! webpki gives up at the first thing that it does not take, so its refusal says nothing of the rest of a chain. It is
//! shown a copy without that thing instead, and so applies all its other rules to every chain. Signatures are checked
//! over the original. Any other certificate is shown as it is.

use std::borrow::Cow;

use rustls::CertificateError;
use rustls_pki_types::{AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm};
use x509_parser::prelude::{ParsedExtension, X509Extension, X509Version};

use super::der::{self, SEQUENCE, encode};
use super::link::Link;

/// The place of a certificate in a chain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Peer,
    Authority,
}

/// A certificate, and what webpki sees of it.
#[derive(Debug)]
pub(super) struct Shown<'a> {
    pub(super) original: Link<'a>,
    pub(super) der: CertificateDer<'a>,
}

impl<'a> Shown<'a> {
    pub(super) fn new(original: Link<'a>, role: Role) -> Result<Self, CertificateError> {
        let der = without_exceptions(&original, role).ok_or(CertificateError::BadEncoding)?;
        Ok(Self { original, der })
    }

    /// The part of which webpki checks the signature.
    pub(super) fn signed(&self) -> Option<&[u8]> {
        der::elements(&self.der)?.first().copied()
    }
}

/// Checks signatures over the originals of what webpki is shown. No two of `chain` may be shown with the same signed
/// part: one of them would pass with the signature of the other.
#[derive(Debug)]
pub(super) struct OverOriginals<'a> {
    pub(super) algorithm: &'static dyn SignatureVerificationAlgorithm,
    pub(super) chain: &'a [Shown<'a>],
}

impl SignatureVerificationAlgorithm for OverOriginals<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let shown = self.chain.iter().find(|shown| shown.signed() == Some(message)).ok_or(InvalidSignature)?;
        self.algorithm.verify_signature(key, shown.original.certificate.tbs_certificate.as_ref(), signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

fn without_exceptions<'a>(link: &Link<'a>, role: Role) -> Option<CertificateDer<'a>> {
    let certificate = &link.certificate;
    let is_early = certificate.validity().not_before.timestamp() < 0;
    let mut is_exception = is_early
        || certificate.version() != X509Version::V3
        || certificate.issuer_uid.is_some()
        || certificate.subject_uid.is_some();
    let mut extensions = Vec::new();
    for extension in certificate.extensions() {
        let value = shown_value(extension, role);
        is_exception |= value.as_deref() != Some(extension.value);
        if let Some(value) = value {
            let (id, value) = (encode(OID, &[extension.oid.as_bytes()]), encode(OCTET_STRING, &[&value]));
            extensions.extend(encode(SEQUENCE, &[&id, if extension.critical { TRUE } else { &[] }, &value]));
        }
    }
    if !is_exception {
        return Some(link.der.into());
    }
    let [signed, algorithm, signature] = der::elements(link.der)?[..] else { return None };
    let mut fields = der::elements(signed)?;
    fields.retain(|field| field.first() != VERSION_3.first());
    let [serial, inner_algorithm, issuer, validity, subject, key, ..] = fields[..] else { return None };
    let [not_before, not_after] = der::elements(validity)?[..] else { return None };
    let validity = encode(SEQUENCE, &[if is_early { EPOCH } else { not_before }, not_after]);
    let extensions = encode(EXTENSIONS, &[&encode(SEQUENCE, &[&extensions])]);
    let signed = encode(SEQUENCE, &[VERSION_3, serial, inner_algorithm, issuer, &validity, subject, key, &extensions]);
    Some(encode(SEQUENCE, &[&signed, algorithm, signature]).into())
}

/// What webpki sees of an extension, if it is not left out.
fn shown_value<'a>(extension: &X509Extension<'a>, role: Role) -> Option<Cow<'a, [u8]>> {
    let changed = match extension.parsed_extension() {
        ParsedExtension::BasicConstraints(says) if says.ca && role == Role::Peer => return None,
        ParsedExtension::BasicConstraints(says) if says.ca && says.path_len_constraint > Some(255) => {
            Some(encode(SEQUENCE, &[TRUE]))
        }
        ParsedExtension::ExtendedKeyUsage(says) if says.any || extension.value == [SEQUENCE, 0] => return None,
        ParsedExtension::CertificatePolicies(_)
        | ParsedExtension::PolicyConstraints(_)
        | ParsedExtension::PolicyMappings(_)
        | ParsedExtension::InhibitAnyPolicy(_)
            if extension.critical =>
        {
            return None;
        }
        ParsedExtension::NameConstraints(_) => shown_constraints(extension.value, extension.critical),
        _ => None,
    };
    Some(changed.map_or(extension.value.into(), Cow::Owned))
}

/// Name constraints without those that `constraints` judges.
fn shown_constraints(value: &[u8], is_critical: bool) -> Option<Vec<u8>> {
    let mut lists = Vec::new();
    for list in der::elements(value)? {
        let mut subtrees = der::elements(list)?;
        subtrees.retain(|subtree| {
            let kind = der::contents(subtree).and_then(<[u8]>::first);
            let is_directory = kind == Some(&DIRECTORY_NAME) && (list[0] == PERMITTED || !is_critical);
            !is_directory && !matches!(kind, Some(&(DNS_NAME | EMAIL | URI)))
        });
        lists.extend(encode(list[0], &subtrees));
    }
    Some(encode(SEQUENCE, &[&lists]))
}

// Tags and values of RFC 5280, appendix A.
const OCTET_STRING: u8 = 0x04;
const OID: u8 = 0x06;
const EXTENSIONS: u8 = 0xa3;
const PERMITTED: u8 = 0xa0;
const EMAIL: u8 = 0x81;
const DNS_NAME: u8 = 0x82;
const DIRECTORY_NAME: u8 = 0xa4;
const URI: u8 = 0x86;
const TRUE: &[u8] = &[0x01, 1, 0xff];
const VERSION_3: &[u8] = &[0xa0, 3, 0x02, 1, 2];
const EPOCH: &[u8] = b"\x17\x0d700101000000Z";
