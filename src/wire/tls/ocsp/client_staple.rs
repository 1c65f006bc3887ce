//! The staple of a certificate with which this server dials (RFC 8446, 4.4.2.1). A nats-server that staples insists on it.
//!
//! rustls sends staples only as a server. So the staple is given to it as a [placeholder](with_placeholder) after the first certificate,
//! and the cipher suites of such a connection turn that into the extension, both where the message is hashed and where it is encrypted.
//! All checks and all cryptography stay those of rustls. If the two did not agree, the handshake would fail.

use std::cell::Cell;
use std::sync::{Arc, LazyLock};

use rustls::crypto::cipher::{
    AeadKey, Iv, MessageDecrypter, MessageEncrypter, OutboundOpaqueMessage, OutboundPlainMessage, Tls13AeadAlgorithm,
    UnsupportedOperationError,
};
use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::sign::CertifiedKey;
use rustls::{ConnectionTrafficSecrets, ContentType, SupportedCipherSuite, Tls13CipherSuite};

use super::OwnCertificate;
use crate::wire::tls::algorithms;

const CERTIFICATE: u8 = 11;
const CERTIFICATE_REQUEST: u8 = 13;
const STATUS_REQUEST: [u8; 2] = [0, 5];
const STATUS_TYPE_OCSP: u8 = 1;
/// Begins the placeholder, and no certificate. With three bytes, the message keeps its length.
const MARK: [u8; 3] = [0xff; 3];
/// The message has to be in one record.
const CHAIN_BYTES_MAX: usize = 15 << 10;

thread_local! {
    /// The request for a certificate that was hashed last wants a staple. rustls asks for the certificate in the same call.
    static IS_REQUESTED: Cell<bool> = const { Cell::new(false) };
}

/// What to answer a request for a certificate with. A server that has asked for no staple would refuse one.
pub(in crate::wire::tls) fn with_placeholder(own: Option<&OwnCertificate>) -> Option<Arc<CertifiedKey>> {
    let (is_requested, own) = (IS_REQUESTED.take(), own?);
    let Some((staple, _)) = own.staple.get().filter(|_| is_requested).map(|staple| staple.get()) else {
        return Some(own.key.clone());
    };
    let mut key = (*own.key).clone();
    if key.cert.iter().map(|der| der.len()).sum::<usize>() + staple.len() <= CHAIN_BYTES_MAX {
        key.cert.insert(1, [&MARK, &*staple].concat().into());
    }
    Some(Arc::new(key))
}

/// Replaces the suites of TLS 1.3. Before that version, clients have no staples.
pub(in crate::wire::tls) fn enable(provider: &mut CryptoProvider) {
    static WRAPPERS: LazyLock<Vec<Stapling<&Tls13CipherSuite>>> = LazyLock::new(|| {
        algorithms::provider().cipher_suites.iter().filter_map(|it| it.tls13()).map(Stapling).collect()
    });
    static SUITES: LazyLock<Vec<Tls13CipherSuite>> = LazyLock::new(|| {
        let suite = |it: &'static Stapling<&'static Tls13CipherSuite>| Tls13CipherSuite {
            common: CipherSuiteCommon { hash_provider: it, ..it.0.common },
            aead_alg: it,
            ..*it.0
        };
        WRAPPERS.iter().map(suite).collect()
    });
    for suite in &mut provider.cipher_suites {
        *suite = SUITES.iter().find(|it| it.common.suite == suite.suite()).map_or(*suite, SupportedCipherSuite::Tls13);
    }
}

/// Splits off a field that follows its length of so many bytes.
fn field(bytes: &[u8], length_bytes: usize) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_at_checked(length_bytes)?;
    rest.split_at_checked(length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
}

/// What follows the context in a handshake message of this kind, and the messages after it.
fn body(messages: &[u8], kind: u8) -> Option<&[u8]> {
    Some(field(messages.strip_prefix(&[kind])?.get(3..)?, 1)?.1)
}

fn requests_staple(message: &[u8]) -> bool {
    let first = body(message, CERTIFICATE_REQUEST).and_then(|body| Some(field(body, 2)?.0));
    std::iter::successors(first, |rest| Some(field(rest.get(2..)?, 2)?.1)).any(|rest| rest.starts_with(&STATUS_REQUEST))
}

/// `None` unless the first of the messages has a placeholder.
fn stapled(messages: &[u8]) -> Option<Vec<u8>> {
    const NO_EXTENSIONS: [u8; 2] = [0; 2];
    let (_, after_own) = field(body(messages, CERTIFICATE)?.get(3..)?, 3)?;
    let (placeholder, rest) = field(after_own.strip_prefix(&NO_EXTENSIONS)?, 3)?;
    let (staple, rest) = (placeholder.strip_prefix(&MARK)?, rest.strip_prefix(&NO_EXTENSIONS)?);
    let length = |more| u16::try_from(staple.len() + more).ok().map(u16::to_be_bytes);
    let header = [length(8)?, STATUS_REQUEST, length(4)?, [STATUS_TYPE_OCSP, 0], length(0)?];
    Some([&messages[..messages.len() - after_own.len()], header.as_flattened(), staple, rest].concat())
}

/// A suite of rustls, or a part of one, that sees the staple in its place.
struct Stapling<T>(T);

impl Hash for Stapling<&'static Tls13CipherSuite> {
    fn start(&self) -> Box<dyn Context> {
        Box::new(Stapling(self.0.common.hash_provider.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.common.hash_provider.hash(data)
    }

    fn output_len(&self) -> usize {
        self.0.common.hash_provider.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.common.hash_provider.algorithm()
    }
}

impl Context for Stapling<Box<dyn Context>> {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Stapling(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    fn update(&mut self, message: &[u8]) {
        IS_REQUESTED.set(requests_staple(message));
        self.0.update(stapled(message).as_deref().unwrap_or(message));
    }
}

impl Tls13AeadAlgorithm for Stapling<&'static Tls13CipherSuite> {
    fn encrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageEncrypter> {
        Box::new(Stapling(self.0.aead_alg.encrypter(key, iv)))
    }

    fn decrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageDecrypter> {
        self.0.aead_alg.decrypter(key, iv)
    }

    fn key_len(&self) -> usize {
        self.0.aead_alg.key_len()
    }

    fn extract_keys(&self, key: AeadKey, iv: Iv) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        self.0.aead_alg.extract_keys(key, iv)
    }
}

impl MessageEncrypter for Stapling<Box<dyn MessageEncrypter>> {
    fn encrypt(&mut self, record: OutboundPlainMessage<'_>, seq: u64) -> Result<OutboundOpaqueMessage, rustls::Error> {
        match (record.typ == ContentType::Handshake).then(|| stapled(&record.payload.to_vec())).flatten() {
            Some(messages) => self.0.encrypt(OutboundPlainMessage { payload: messages[..].into(), ..record }, seq),
            None => self.0.encrypt(record, seq),
        }
    }

    fn encrypted_payload_len(&self, payload_len: usize) -> usize {
        self.0.encrypted_payload_len(payload_len)
    }
}
