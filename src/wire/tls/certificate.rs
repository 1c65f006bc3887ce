//! The server's certificates with their keys, and the choice among several; those that clients' are checked against.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::algorithms::{self, check_key, provider};
use super::chain::Verifier;
use super::link::Link;
use super::names::Subject;
use super::ocsp::OwnCertificate;
use super::ocsp::client_staple::with_placeholder;
use super::{Certificate, LoadError, pem};
use crate::wire::jwt::unix_seconds;

/// Makes a pair that every version and client can use.
const GOOD_PAIR: &str = "'openssl req -x509 -newkey rsa:2048 -nodes -days 365 -subj /CN=NAME -addext \
                         subjectAltName=DNS:NAME -keyout key.pem -out cert.pem' makes a good pair";
/// Bits of RSA keys that the server can sign with.
const OWN_RSA_BITS: std::ops::RangeInclusive<u32> = 2048..=4096;

/// Reads a certificate, those that vouch for it, and its key.
///
/// # Errors
/// When a file cannot be read or used, or the key is not that of the certificate.
pub(crate) fn load_certificate(files: &Certificate) -> Result<CertifiedKey, String> {
    let Certificate { cert_file, key_file } = files;
    let chain = pem::certificates(cert_file)?;
    let key = pem::private_key(key_file)?;
    let unusable = |reason: &str| {
        let (cert_file, key_file) = (cert_file.display(), key_file.display());
        format!("error parsing X509 certificate/key pair: tls: {reason} ({cert_file}, {key_file})")
    };
    let own = chain.first().and_then(|der| X509Certificate::from_der(der).ok());
    let (_, own) = own.ok_or_else(|| unusable("the certificate cannot be read"))?;
    let key = provider().key_provider.load_private_key(key).map_err(|error| {
        match algorithms::rsa_bits(own.public_key()) {
            Some(bits) if !OWN_RSA_BITS.contains(&bits) => unusable(&format!(
                "the RSA key has {bits} bits, and a server's must have {} to {}; {GOOD_PAIR}",
                OWN_RSA_BITS.start(),
                OWN_RSA_BITS.end()
            )),
            _ => unusable(&format!("{error}; {GOOD_PAIR}")),
        }
    })?;
    if key.public_key().is_some_and(|public| *public != *own.public_key().raw) {
        return Err(unusable("private key does not match public key"));
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Certificates with keys, in the order of the configuration.
#[derive(Debug)]
pub(super) struct Chain {
    pub(super) keys: Vec<OwnCertificate>,
    /// When the first of them expires.
    pub(super) not_after: Option<SystemTime>,
}

impl Chain {
    pub(super) fn load(files: &[Certificate]) -> Result<Self, LoadError> {
        let mut chain = Self { keys: Vec::with_capacity(files.len()), not_after: None };
        for certificate in files {
            let key = load_certificate(certificate).map_err(LoadError)?;
            let (dns_names, not_after) = {
                let leaf = key.end_entity_cert().ok().and_then(|leaf| X509Certificate::from_der(leaf).ok());
                let unreadable =
                    || LoadError(pem::damaged("certificate", &certificate.cert_file, &"it cannot be read"));
                let (_, leaf) = leaf.ok_or_else(unreadable)?;
                let seconds = u64::try_from(leaf.validity().not_after.timestamp()).unwrap_or(0);
                (dns_names(&leaf), SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))
            };
            chain.not_after = Some(chain.not_after.map_or(not_after, |earliest| earliest.min(not_after)));
            let file = certificate.cert_file.clone();
            chain.keys.push(OwnCertificate { file, staple: OnceLock::new(), key: Arc::new(key), dns_names });
        }
        Ok(chain)
    }
}

impl ResolvesServerCert for Chain {
    /// The first certificate for the name that the client asks for and with a signature it can check, or else the first
    /// that it can check.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let usable = || {
            let schemes = hello.signature_schemes();
            self.keys.iter().filter(move |own| own.key.key.choose_scheme(schemes).is_some())
        };
        let named = hello.server_name().and_then(|name| usable().find(|own| covers(&own.dns_names, name)));
        named.or_else(|| usable().next())?.for_handshake()
    }
}

impl ResolvesClientCert for Chain {
    /// The first certificate from an authority that the server names, or else the first that it can check.
    fn resolve(&self, authorities: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let usable = || self.keys.iter().filter(|own| own.key.key.choose_scheme(schemes).is_some());
        let is_wanted = |der: &CertificateDer<'_>| {
            Link::read(der).is_ok_and(|link| authorities.contains(&link.certificate.issuer().as_raw()))
        };
        with_placeholder(usable().find(|own| own.key.cert.iter().any(is_wanted)).or_else(|| usable().next()))
    }

    fn has_certs(&self) -> bool {
        !self.keys.is_empty()
    }
}

pub(super) fn dns_names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let extension = certificate.subject_alternative_name().ok().flatten();
    let names = extension.into_iter().flat_map(|extension| &extension.value.general_names);
    names
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        })
        .collect()
}

/// Whether one of `names`, of which the first label may be `*`, is `wanted`.
pub(super) fn covers(names: &[String], wanted: &str) -> bool {
    let wanted = wanted.to_ascii_lowercase();
    let below_wildcard = |name: &str| match (name.strip_prefix("*."), wanted.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain == rest,
        _ => false,
    };
    names.iter().any(|name| *name == wanted || below_wildcard(name))
}

/// Reads the certificates of authorities. As in the reference, those that cannot be read are left out, with a warning
/// each.
///
/// # Errors
/// When the file cannot be read, or none of its certificates.
pub(crate) fn load_authorities(
    file: &Path,
    warnings: &mut Vec<String>,
) -> Result<Vec<CertificateDer<'static>>, String> {
    let (mut readable, mut damaged) = (Vec::new(), Vec::new());
    for (i, section) in pem::certificate_sections(file)?.into_iter().enumerate() {
        let certificate = section.and_then(|der| match Link::read(&der) {
            Ok(_) => Ok(der),
            Err(_) => Err("it is no well-formed X.509 certificate".to_owned()),
        });
        match certificate {
            Ok(der) => readable.push(der),
            Err(reason) => damaged.push(format!("Certificate {} in {} is left out: {reason}", i + 1, file.display())),
        }
    }
    if readable.is_empty() {
        return Err(format!("failed to parse root ca certificate: none is left. {}", damaged.join(". ")));
    }
    warnings.append(&mut damaged);
    Ok(readable)
}

/// Checks certificates against those of `file`, or else those that the system trusts.
pub(super) fn authorities(file: Option<&Path>, warnings: &mut Vec<String>) -> Result<Verifier, LoadError> {
    let algorithms = provider().signature_verification_algorithms;
    let Some(file) = file else {
        return Ok(Verifier::new(rustls_native_certs::load_native_certs().certs, algorithms));
    };
    let trusted = load_authorities(file, warnings).map_err(LoadError)?;
    let now = SystemTime::now();
    let mut unusable = Vec::new();
    for link in trusted.iter().filter_map(|der| Link::read(der).ok()) {
        let subject = Subject::of(link.certificate.subject());
        if let Err(kind) = check_key(link.certificate.public_key(), link.key_algorithm) {
            unusable
                .push(format!("\"{subject}\" has {kind}, by which this version cannot check signatures; {GOOD_PAIR}"));
        }
        let not_after = link.certificate.validity().not_after;
        if not_after.timestamp() < unix_seconds(now) {
            let file = file.display();
            warnings.push(format!(
                "The certificate of \"{subject}\" in {file} has expired: clients that need it are refused"
            ));
        }
    }
    if unusable.len() == trusted.len() {
        return Err(LoadError(pem::damaged("root CA certificate", file, &unusable.join(", "))));
    }
    warnings.extend(unusable.iter().map(|what| format!("A certificate in {} is of no use: {what}", file.display())));
    Ok(Verifier::new(trusted, algorithms))
}

#[cfg(test)]
mod tests {
    use super::covers;

    #[test]
    fn names_and_wildcards() {
        let names = ["a.example".to_owned(), "*.b.example".to_owned()];
        for (name, expected) in [
            ("a.example", true),
            ("A.Example", true),
            ("x.b.example", true),
            ("b.example", false),
            ("x.y.b.example", false),
            ("x.a.example", false),
        ] {
            assert_eq!(covers(&names, name), expected, "{name}");
        }
    }
}
