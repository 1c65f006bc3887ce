//! Chains with policies, policy mappings and policy constraints are taken or refused as by the reference.

use std::fs;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DnType, IsCa, KeyPair};
use rustls::ClientConfig;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::cluster::sites::{Site, tls};
use crate::support::tls::{Authority, TlsStream, certificates};

/// Certificates from the root down to the client. A letter is a policy and `*` is `anyPolicy`; `a>b` maps; `E`, `M` and
/// `A` with a number are `requireExplicitPolicy`, `inhibitPolicyMapping` and `inhibitAnyPolicy`; `=` is self-issued.
const CHAINS: &[(&str, bool)] = &[
    ("E0 M0 A0 / ", true),
    (" / a M0 A0 / b", true),
    (" / a E0 / a", true),
    (" / a E0 / b", false),
    (" / a E0 / ", false),
    (" / E0 / a", false),
    (" / a b E0 / b c / b", true),
    (" / a b E0 / b c / c", false),
    (" / a E1 / b", false),
    (" / a E2 / b", true),
    (" / a E2 / a / b", false),
    (" / a E2 / = a / b", true),
    (" / a / b E0", false),
    (" / a / b E1", true),
    (" / * E0 / b", true),
    (" / a E0 / *", true),
    (" / a E0 / * / b", false),
    (" / a E0 A0 / *", false),
    (" / a E0 A1 / * / a", true),
    (" / a E0 A1 / * / *", false),
    (" / a E0 A0 / = * / a", true),
    (" / a a>b E0 / b", true),
    (" / a a>b E0 / a", false),
    (" / a a>b b>c E0 / c", false),
    (" / * a>b E0 / b", true),
    (" / a a>b E0 M0 / b", true),
    (" / a E0 M0 / a a>b / b", false),
    (" / a E0 M0 / a a>b / a", false),
    (" / a E0 M1 / a a>b / b", true),
    (" / a a>* / a", false),
];

fn sequence(content: &[u8]) -> Vec<u8> {
    [&[0x30, content.len() as u8], content].concat()
}

fn extensions(words: &str) -> Vec<CustomExtension> {
    let policy = |letter| if letter == b'*' { vec![6, 4, 0x55, 0x1d, 0x20, 0] } else { vec![6, 3, 0x88, 0x37, letter] };
    let [mut policies, mut mappings, mut constraints, mut inhibit_any] = [const { Vec::new() }; 4];
    for word in words.split_whitespace().filter(|word| *word != "=") {
        match *word.as_bytes() {
            [letter] => policies.extend(sequence(&policy(letter))),
            [from, b'>', to] => mappings.extend(sequence(&[policy(from), policy(to)].concat())),
            [b'E', digit] => constraints.extend([0x80, 1, digit - b'0']),
            [b'M', digit] => constraints.extend([0x81, 1, digit - b'0']),
            [b'A', digit] => inhibit_any.extend([2, 1, digit - b'0']),
            _ => panic!("unknown word {word}"),
        }
    }
    let all = [(32, sequence(&policies)), (33, sequence(&mappings)), (36, sequence(&constraints)), (54, inhibit_any)];
    let critical = |(id, der)| {
        let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, id], der);
        extension.set_criticality(true);
        extension
    };
    all.into_iter().filter(|(_, der)| der.len() > 2).map(critical).collect()
}

/// Writes the client's chain and key under `name`, and gives the root.
fn write_chain(authority: &Authority, name: usize, text: &str) -> String {
    let (mut chain, mut depth) = (Vec::<CertifiedIssuer<'_, KeyPair>>::new(), 0);
    for words in text.split('/') {
        depth += usize::from(!words.contains('='));
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, format!("{name}.{depth}"));
        (params.is_ca, params.custom_extensions) = (IsCa::Ca(BasicConstraints::Unconstrained), extensions(words));
        let key = KeyPair::generate().expect("a key should be made");
        fs::write(authority.path(&format!("{name}-key.pem")), key.serialize_pem()).expect("a key should be written");
        let signed = match chain.last() {
            Some(issuer) => CertifiedIssuer::signed_by(params, key, issuer),
            None => CertifiedIssuer::self_signed(params, key),
        };
        chain.push(signed.expect("a certificate should be signed"));
    }
    let presented: String = chain[1..].iter().rev().map(CertifiedIssuer::pem).collect();
    fs::write(authority.path(&format!("{name}.pem")), presented).expect("a chain should be written");
    chain[0].pem()
}

/// rustls refuses critical policies in its own certificate, unless it is given that unchecked.
fn client(authority: &Authority, name: usize) -> Arc<ClientConfig> {
    let mut config = Arc::unwrap_or_clone(authority.client_config(None));
    let key = PrivateKeyDer::from_pem_file(authority.path(&format!("{name}-key.pem"))).expect("the key is readable");
    let key = config.crypto_provider().key_provider.load_private_key(key).expect("the key is usable");
    let certified = CertifiedKey::new(certificates(&authority.path(&format!("{name}.pem"))), key);
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
    Arc::new(config)
}

#[test]
fn chains_are_judged_as_by_the_reference() {
    let authority = Authority::new();
    let roots: String =
        CHAINS.iter().enumerate().map(|(name, (text, _))| write_chain(&authority, name, text)).collect();
    fs::write(authority.path("roots.pem"), roots).expect("the roots should be written");
    for kind in [Reference, Leat(1)] {
        let site = Site::start(kind, &tls(&authority, "server", "verify: true").replace("ca.pem", "roots.pem"));
        for (name, (text, is_valid)) in CHAINS.iter().enumerate() {
            let stream = TlsStream::after_info(site.server.addr(), &client(&authority, name));
            assert_eq!(stream.and_then(|(_, stream)| stream.login()).is_ok(), *is_valid, "{kind:?}: {text}");
        }
    }
}
