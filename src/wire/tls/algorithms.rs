//! Algorithms for certificates and keys: those of *ring*, and what it leaves out although `openssl` makes it and
//! nats-server takes it.
//!
//! - Keys on the curve P-521, to check signatures and to sign.
//! - Signatures by RSA keys of less than 2048 bits, down to the 1024 that Go's library asks for. The crate `rsa` checks
//!   them. It gets public data only: with such a key of its own the server does not start.
//!
//! Another provider (aws-lc-rs) would have P-521, though not the second, and takes longer to compile than all crates
//! for TLS together.

use std::sync::{Arc, LazyLock};

use ::ring::digest::{self, SHA256, SHA384, SHA512};
use p521::ecdsa::signature::hazmat::{PrehashSigner, PrehashVerifier};
use p521::ecdsa::{Signature, SigningKey as SecretKey, VerifyingKey};
use p521::pkcs8::DecodePrivateKey;
use rsa::{BoxedUint, PublicKey as ShortKey};
use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms, ring};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use rustls_pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
    alg_id,
};
use sha2::digest::Digest;
use sha2::{Sha256, Sha384, Sha512};
use x509_parser::prelude::FromDer;
use x509_parser::public_key::{PublicKey, RSAPublicKey};
use x509_parser::x509::SubjectPublicKeyInfo;

/// RSA keys of fewer bits are not taken.
const RSA_BITS_MIN: u32 = 1024;
/// Nor of more.
const RSA_BITS_MAX: u32 = 8192;
/// From here on *ring* checks signatures.
const RING_BITS_MIN: u32 = 2048;

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// All algorithms that there are.
pub(crate) fn provider() -> CryptoProvider {
    static ALL: LazyLock<Vec<Algorithm>> = LazyLock::new(|| {
        let of_ring = ring::default_provider().signature_verification_algorithms.all;
        of_ring.iter().map(|algorithm| with_short_keys(*algorithm)).chain(P521.map(|own| own as Algorithm)).collect()
    });
    static MAPPING: LazyLock<Vec<(SignatureScheme, &'static [Algorithm])>> = LazyLock::new(|| {
        let of_ring = ring::default_provider().signature_verification_algorithms.mapping;
        let mapped = of_ring.iter().map(|(scheme, algorithms)| {
            let mut algorithms: Vec<Algorithm> = algorithms.iter().map(|one| with_short_keys(*one)).collect();
            // In TLS 1.2 a scheme does not fix the curve.
            algorithms.extend(P521.iter().filter(|own| own.scheme_1_2 == *scheme).map(|own| *own as Algorithm));
            (*scheme, &*algorithms.leak())
        });
        let own: &'static [Algorithm] = &[&P521_SHA512];
        std::iter::once((SignatureScheme::ECDSA_NISTP521_SHA512, own)).chain(mapped).collect()
    });
    CryptoProvider {
        signature_verification_algorithms: WebPkiSupportedAlgorithms { all: &ALL, mapping: &MAPPING },
        key_provider: &Keys,
        ..ring::default_provider()
    }
}

/// Signatures by keys on the curve P-521.
#[derive(Debug)]
struct P521 {
    hash: &'static digest::Algorithm,
    signature: AlgorithmIdentifier,
    /// The scheme of TLS 1.2 for this hash.
    scheme_1_2: SignatureScheme,
}

const P521_SHA256: P521 =
    P521 { hash: &SHA256, signature: alg_id::ECDSA_SHA256, scheme_1_2: SignatureScheme::ECDSA_NISTP256_SHA256 };
const P521_SHA384: P521 =
    P521 { hash: &SHA384, signature: alg_id::ECDSA_SHA384, scheme_1_2: SignatureScheme::ECDSA_NISTP384_SHA384 };
const P521_SHA512: P521 =
    P521 { hash: &SHA512, signature: alg_id::ECDSA_SHA512, scheme_1_2: SignatureScheme::ECDSA_NISTP521_SHA512 };
const P521: [&P521; 3] = [&P521_SHA256, &P521_SHA384, &P521_SHA512];

impl SignatureVerificationAlgorithm for P521 {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let key = VerifyingKey::from_sec1_bytes(key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        key.verify_prehash(digest::digest(self.hash, message).as_ref(), &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature
    }
}

/// Checks the signature of a message: key, message, signature.
type Check = fn(&ShortKey, &[u8], &[u8]) -> rsa::Result<()>;

/// An algorithm of *ring* for RSA, with short keys too.
#[derive(Debug)]
struct Rsa {
    of_ring: Algorithm,
    check: Check,
}

/// The algorithm itself, unless it is one for RSA.
fn with_short_keys(of_ring: Algorithm) -> Algorithm {
    // With PSS the salt is as long as the hash.
    const CHECKS: [(AlgorithmIdentifier, Check); 6] = [
        (alg_id::RSA_PKCS1_SHA256, ShortKey::pkcs1v15_verify::<Sha256>),
        (alg_id::RSA_PKCS1_SHA384, ShortKey::pkcs1v15_verify::<Sha384>),
        (alg_id::RSA_PKCS1_SHA512, ShortKey::pkcs1v15_verify::<Sha512>),
        (alg_id::RSA_PSS_SHA256, ShortKey::pss_verify::<Sha256>),
        (alg_id::RSA_PSS_SHA384, ShortKey::pss_verify::<Sha384>),
        (alg_id::RSA_PSS_SHA512, ShortKey::pss_verify::<Sha512>),
    ];
    let known = CHECKS.iter().find(|(signature, _)| *signature == of_ring.signature_alg_id());
    match known.filter(|_| of_ring.public_key_alg_id() == alg_id::RSA_ENCRYPTION) {
        Some(&(_, check)) => Box::leak(Box::new(Rsa { of_ring, check })),
        None => of_ring,
    }
}

impl SignatureVerificationAlgorithm for Rsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let (_, numbers) = RSAPublicKey::from_der(key).map_err(|_| InvalidSignature)?;
        let modulus = BoxedUint::from_be_slice_vartime(numbers.modulus);
        if !(RSA_BITS_MIN..RING_BITS_MIN).contains(&modulus.bit_width_vartime()) {
            return self.of_ring.verify_signature(key, message, signature);
        }
        let is_negative = |number: &[u8]| number.first().is_some_and(|first| first & 0x80 != 0);
        if is_negative(numbers.modulus) || is_negative(numbers.exponent) {
            return Err(InvalidSignature);
        }
        // Takes odd exponents of up to 33 bits, as *ring* does.
        let key = ShortKey::new(modulus, BoxedUint::from_be_slice_vartime(numbers.exponent));
        key.and_then(|key| (self.check)(&key, message, signature)).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.of_ring.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.of_ring.signature_alg_id()
    }
}

/// Private keys: those that *ring* reads, and those on the curve P-521.
#[derive(Debug)]
struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        ring::default_provider().key_provider.load_private_key(key.clone_key()).or_else(|error| {
            let secret = match &key {
                PrivateKeyDer::Pkcs8(key) => p521::SecretKey::from_pkcs8_der(key.secret_pkcs8_der()).ok(),
                PrivateKeyDer::Sec1(key) => p521::SecretKey::from_sec1_der(key.secret_sec1_der()).ok(),
                _ => None,
            };
            let secret = secret.and_then(|secret| SecretKey::from_bytes(&secret.to_bytes()).ok()).ok_or(error)?;
            Ok(Arc::new(P521Key(Arc::new(secret))) as Arc<dyn SigningKey>)
        })
    }
}

/// A private key on the curve P-521. Its `Debug` shows nothing of the key.
#[derive(Clone, Debug)]
struct P521Key(Arc<SecretKey>);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = VerifyingKey::from(&*self.0).to_sec1_point(false);
        Some(public_key_to_spki(&alg_id::ECDSA_P521, point.as_bytes()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Result<Signature, _> = self.0.sign_prehash(&Sha512::digest(message));
        let signature = signature.map_err(|_| Error::General("signing failed".to_owned()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}

/// Bits of an RSA key; `None` if it is of another kind.
pub(super) fn rsa_bits(key: &SubjectPublicKeyInfo<'_>) -> Option<u32> {
    match key.parsed() {
        Ok(PublicKey::RSA(key)) => Some(BoxedUint::from_be_slice_vartime(key.modulus).bit_width_vartime()),
        _ => None,
    }
}

/// Whether signatures by a key of a certificate can be checked; otherwise what kind of key it is.
pub(super) fn check_key(key: &SubjectPublicKeyInfo<'_>, algorithm: &[u8]) -> Result<(), String> {
    let is_known =
        provider().signature_verification_algorithms.all.iter().any(|one| *one.public_key_alg_id() == *algorithm);
    match rsa_bits(key) {
        Some(bits) if !(RSA_BITS_MIN..=RSA_BITS_MAX).contains(&bits) => Err(format!("an RSA key of {bits} bits")),
        _ if is_known => Ok(()),
        _ => {
            let curve = key.algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
            let kind = curve.as_ref().unwrap_or(&key.algorithm.algorithm);
            Err(format!("a key of the kind {kind}"))
        }
    }
}

#[cfg(test)]
#[path = "algorithms_tests.rs"]
mod tests;
