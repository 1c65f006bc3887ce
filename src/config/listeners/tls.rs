//! The `tls` block.
//!
//! Files are opened and looked into, so that a wrong path, a swapped certificate and key, or a key of another
//! certificate show before a start.

use std::path::PathBuf;
use std::time::Duration;

use super::ocsp;
use crate::config::Options;
use crate::config::grammar::{Map, Value, ValueNode};
use crate::config::keys::read;
use crate::config::keys::{Item, Key, KeyReader, rows};
use crate::wire::tls::{Certificate, HandshakeFirst, TlsOptions, TlsVersion, load_authorities, load_certificate};

/// Time that `handshake_first: auto` waits for the client.
const AUTO_FALLBACK: Duration = Duration::from_millis(50);

const CIPHER_SUITES: &[&str] = &[
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

const INSECURE_CIPHER_SUITES: &[&str] = &[
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];

const CURVES: &[&str] = &["X25519", "CurveP256", "CurveP384", "CurveP521", "X25519MLKEM768"];

/// `tls` block as the file has it, not yet checked.
#[derive(Default)]
pub(crate) struct TlsBlock {
    options: TlsOptions,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    insecure_suites: Vec<String>,
    allow_insecure_suites: bool,
}

pub(crate) const KEYS: &[Key<TlsBlock>] = &[
    Key::<TlsBlock>::any_text(&["cert_file"], "\"server-cert.pem\"", "Certificate, PEM", |raw, text| {
        raw.cert_file = Some(PathBuf::from(text))
    })
    .live()
    .flag_named(&["--tlscert"], "file")
    .example(),
    Key::<TlsBlock>::any_text(&["key_file"], "\"server-key.pem\"", "Private key, PEM", |raw, text| {
        raw.key_file = Some(PathBuf::from(text))
    })
    .live()
    .flag_named(&["--tlskey"], "file")
    .example(),
    Key::<TlsBlock>::any_text(
        &["ca_file"],
        "\"ca.pem\"",
        "Authorities that certificates are checked against",
        |raw, text| raw.options.ca_file = Some(PathBuf::from(text)),
    )
    .live()
    .flag_named(&["--tlscacert"], "file")
    .example(),
    Key::<TlsBlock>::other(
        &["certs", "certificates"],
        "array of { cert_file, key_file }",
        "[ { cert_file: \"a.pem\", key_file: \"a-key.pem\" } ]",
        "Several certificates, instead of cert_file",
        |raw, item, reader| {
            raw.options.certificates = certificates(item, reader)?;
            Ok(())
        },
    )
    .live(),
    Key::<TlsBlock>::boolean(&["verify"], "false", "Require certificates of clients", |raw, on| {
        raw.options.verify = on
    })
    .live()
    .switch_named(&["--tlsverify"]),
    Key::<TlsBlock>::boolean(
        &["verify_and_map"],
        "false",
        "Require certificates of clients; they name the user",
        |raw, on| {
            raw.options.verify_and_map = on;
        },
    )
    .live(),
    Key::<TlsBlock>::boolean(
        &["verify_cert_and_check_known_urls"],
        "false",
        "Certificates of servers must name a configured address (cluster and gateway only)",
        |raw, on| raw.options.verify_known_urls = on,
    )
    .live(),
    Key::<TlsBlock>::boolean(&["insecure"], "false", "Do not check certificates of servers connected to", |raw, on| {
        raw.options.insecure = on;
    })
    .live(),
    Key::<TlsBlock>::seconds(&["timeout"], "2", "How long a handshake may take", |raw, time| {
        raw.options.timeout = Some(time)
    })
    .live(),
    Key::<TlsBlock>::other(
        &["handshake_first", "first", "immediate"],
        "boolean, auto, or duration",
        "false",
        "Begin with the handshake; auto or a duration: wait that long, then send INFO without TLS",
        |raw, item, _| {
            raw.options.handshake_first = handshake_first(item)?;
            Ok(())
        },
    )
    .live(),
    Key::<TlsBlock>::other(
        &["min_version"],
        "string",
        "\"1.2\"",
        "Oldest TLS version, \"1.2\" or \"1.3\"",
        |raw, item, _| {
            raw.options.min_version = min_version(item.node)?;
            Ok(())
        },
    )
    .live(),
    Key::<TlsBlock>::other(
        &["cipher_suites"],
        "array of strings",
        "[ \"TLS_AES_128_GCM_SHA256\" ]",
        "Cipher suites, best first",
        |raw, item, _| {
            let names = read::array_of_texts(item.node)?;
            if names.is_empty() {
                return Err("error parsing tls config, 'cipher_suites' cannot be empty".to_owned());
            }
            for name in names {
                if INSECURE_CIPHER_SUITES.contains(&name.as_str()) {
                    raw.insecure_suites.push(name.clone());
                } else if !CIPHER_SUITES.contains(&name.as_str()) {
                    return Err(format!("unrecognized cipher {}", name.escape_debug()));
                }
                raw.options.cipher_suites.push(name);
            }
            Ok(())
        },
    )
    .live(),
    Key::<TlsBlock>::boolean(
        &["allow_insecure_cipher_suites"],
        "false",
        "Allow suites that are known to be weak",
        |raw, on| {
            raw.allow_insecure_suites = on;
        },
    )
    .live(),
    Key::<TlsBlock>::other(
        &["curve_preferences"],
        "array of strings",
        "[ X25519, CurveP256 ]",
        "Curves, best first",
        |raw, item, _| {
            let names = read::array_of_texts(item.node)?;
            if names.is_empty() {
                return Err("error parsing tls config, 'curve_preferences' cannot be empty".to_owned());
            }
            if let Some(name) = names.iter().find(|name| !CURVES.contains(&name.as_str())) {
                return Err(format!("unrecognized curve preference {}", name.escape_debug()));
            }
            raw.options.curve_preferences = names;
            Ok(())
        },
    )
    .live(),
    Key::<TlsBlock>::other(
        &["pinned_certs"],
        "array of strings",
        "[ \"…64 hexadecimal digits…\" ]",
        "SHA-256 of the public keys that are accepted",
        |raw, item, _| {
            let keys = read::array_of_texts(item.node)?;
            let is_hash = |key: &String| key.len() == 64 && key.bytes().all(|byte| byte.is_ascii_hexdigit());
            if let Some(key) = keys.iter().find(|key| !is_hash(key)) {
                return Err(format!(
                    "error parsing tls config, 'pinned_certs' key {} does not look like hex-encoded sha256 of DER \
                     encoded SubjectPublicKeyInfo",
                    key.escape_debug()
                ));
            }
            raw.options.pinned_certs = keys.iter().map(|key| key.to_ascii_lowercase()).collect();
            Ok(())
        },
    )
    .live(),
    Key::<TlsBlock>::integer(
        &["connection_rate_limit"],
        "0",
        "Handshakes per second; 0 means unlimited",
        |raw, number| {
            let limit = u32::try_from(number).map_err(|_| format!("{number} is not a number of handshakes"))?;
            raw.options.connection_rate_limit = (limit > 0).then_some(limit);
            Ok(())
        },
    )
    .live(),
    Key::<TlsBlock>::other(
        &["ocsp_peer"],
        "boolean or map",
        "false",
        "Ask OCSP responders whether the other side's certificates are revoked",
        |raw, item, reader| {
            raw.options.ocsp_peer = ocsp::peer(item, reader)?;
            Ok(())
        },
    )
    .entries(|| rows(ocsp::PEER))
    .live(),
    Key::<TlsBlock>::text(&["cert_store"], "\"\"", "Certificate store of Windows", |_, _| {
        Err("cert store type not implemented: cert_store is for Windows".to_owned())
    }),
    Key::<TlsBlock>::any_text(
        &["cert_match"],
        "\"\"",
        "Certificate store of Windows; refuses the start",
        |raw, text| raw.options.store_key = raw.options.store_key.or((!text.is_empty()).then_some("cert_match")),
    ),
    Key::<TlsBlock>::text(&["cert_match_by"], "\"\"", "Certificate store of Windows", |_, _| Ok(())).without_effect(),
    Key::<TlsBlock>::other(
        &["ca_certs_match"],
        "array of strings",
        "[]",
        "Certificate store of Windows; refuses the start",
        |raw, item, _| {
            let is_given = !read::array_of_texts(item.node)?.is_empty();
            raw.options.store_key = raw.options.store_key.or(is_given.then_some("ca_certs_match"));
            Ok(())
        },
    ),
    Key::<TlsBlock>::boolean(&["cert_match_skip_invalid"], "false", "Certificate store of Windows", |_, _| ())
        .without_effect(),
];

/// Peers of the connections that a `tls` block is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsPeers {
    /// A listener for clients.
    Clients,
    /// A listener or connections between servers of a cluster or super-cluster.
    Servers,
}

/// Reads a `tls` block.
pub(crate) fn options(item: &Item<'_>, map: &Map, place: TlsPeers, reader: &mut KeyReader) -> TlsOptions {
    let errors = reader.errors.len();
    let mut raw = TlsBlock::default();
    reader.keys_of("error parsing tls config, ", map, &[KEYS], &mut raw);
    if reader.errors.len() == errors
        && let Err(what) = finish(&mut raw, place)
    {
        reader.error(item.at, what);
    }
    raw.options
}

/// Applies a flag that stands for a key of the block for clients. Flags can give one certificate.
pub(crate) fn set_by_flag(
    options: &mut Options,
    set: &mut dyn FnMut(&mut TlsBlock) -> Result<(), String>,
) -> Result<(), String> {
    let mut raw = TlsBlock { options: options.tls.clone().unwrap_or_default(), ..TlsBlock::default() };
    set(&mut raw)?;
    let TlsBlock { options: mut tls, cert_file, key_file, .. } = raw;
    if [&cert_file, &key_file, &tls.ca_file].into_iter().flatten().any(|path| path.as_os_str().is_empty()) {
        return Err("an empty path".to_owned());
    }
    if cert_file.is_some() || key_file.is_some() {
        let before = tls.certificates.drain(..).next().unwrap_or_default();
        tls.certificates.push(Certificate {
            cert_file: cert_file.unwrap_or(before.cert_file),
            key_file: key_file.unwrap_or(before.key_file),
        });
    }
    if options.tls.is_some() || tls != TlsOptions::default() {
        options.tls = Some(tls);
    }
    Ok(())
}

fn finish(raw: &mut TlsBlock, place: TlsPeers) -> Result<(), String> {
    let options = &mut raw.options;
    match (raw.cert_file.take(), raw.key_file.take()) {
        (Some(_), _) if !options.certificates.is_empty() => {
            return Err("error parsing tls config, cannot combine 'cert_file' option with 'certs' option".to_owned());
        }
        (Some(_), None) => return Err("missing 'key_file' in TLS configuration".to_owned()),
        (None, Some(_)) => return Err("missing 'cert_file' in TLS configuration".to_owned()),
        (Some(cert_file), Some(key_file)) => options.certificates.push(Certificate { cert_file, key_file }),
        (None, None) => {}
    }
    if options.verify_known_urls && place == TlsPeers::Clients {
        return Err("verify_cert_and_check_known_urls not supported in this context".to_owned());
    }
    if !raw.insecure_suites.is_empty() && !raw.allow_insecure_suites {
        return Err(format!(
            "insecure cipher suites configured without 'allow_insecure_cipher_suites' option set: {}",
            raw.insecure_suites.join(", ")
        ));
    }
    options.verify |= options.verify_and_map;
    for certificate in &options.certificates {
        load_certificate(certificate)?;
    }
    if let Some(ca_file) = &options.ca_file {
        load_authorities(ca_file, &mut Vec::new())?;
    }
    Ok(())
}

const CERTIFICATE: &[Key<TlsBlock>] = &[
    Key::any_text(&["cert_file"], "\"a.pem\"", "Certificate", |raw, text| raw.cert_file = Some(PathBuf::from(text))),
    Key::any_text(&["key_file"], "\"a-key.pem\"", "Private key", |raw, text| raw.key_file = Some(PathBuf::from(text))),
];

fn certificates(item: &Item<'_>, reader: &mut KeyReader) -> Result<Vec<Certificate>, String> {
    let Value::Array(nodes) = &item.node.value else {
        return Err(format!(
            "error parsing tls config, expected 'certs' to be an array, got {}",
            item.node.value.kind()
        ));
    };
    let mut list = Vec::new();
    for node in nodes {
        let Value::Map(map) = &node.value else {
            return Err(format!("expected a certificate to be a map, got {}", node.value.kind()));
        };
        let mut raw = TlsBlock::default();
        reader.keys_of("error parsing tls certs config, ", map, &[CERTIFICATE], &mut raw);
        match (raw.cert_file, raw.key_file) {
            (Some(cert_file), Some(key_file)) => list.push(Certificate { cert_file, key_file }),
            _ => {
                let what = "error parsing certificates config: both 'cert_file' and 'key_file' options are required";
                reader.error(&node.at, what);
            }
        }
    }
    Ok(list)
}

fn handshake_first(item: &Item<'_>) -> Result<HandshakeFirst, String> {
    let text = match &item.node.value {
        Value::Boolean(true) => return Ok(HandshakeFirst::Yes),
        Value::Boolean(false) => return Ok(HandshakeFirst::No),
        Value::Text(text) => text.to_ascii_lowercase(),
        other => {
            return Err(format!("field \"{}\" should be a boolean or a string, got {}", item.key, other.kind()));
        }
    };
    match text.as_str() {
        "true" | "on" => Ok(HandshakeFirst::Yes),
        "false" | "off" => Ok(HandshakeFirst::No),
        "auto" | "auto_fallback" => Ok(HandshakeFirst::Within(AUTO_FALLBACK)),
        text => read::duration_text(text)
            .map(HandshakeFirst::Within)
            .map_err(|_| format!("field \"{}\"'s value \"{}\" is invalid", item.key, text.escape_debug())),
    }
}

fn min_version(node: &ValueNode) -> Result<TlsVersion, String> {
    match &node.value {
        Value::Text(text) => match text.as_str() {
            "1.2" => Ok(TlsVersion::V1_2),
            "1.3" => Ok(TlsVersion::V1_3),
            "1.0" | "1.1" => Err(format!("error parsing tls config: unsupported TLS version: {text}")),
            _ => Err(format!("error parsing tls config: unknown version: {}", text.escape_debug())),
        },
        other => Err(format!("error parsing tls config: 'min_version' should be a string, got {}", other.kind())),
    }
}
