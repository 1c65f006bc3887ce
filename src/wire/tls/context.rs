//! What handshakes of one listener need, made of its options and their files.

use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, SystemTime};

use rustls::crypto::{CryptoProvider, SupportedKxGroup, ring};
use rustls::server::NoServerSessionStorage;
use rustls::version::{TLS12, TLS13};
use rustls::{CipherSuite, CommonState, NamedGroup, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion};
use rustls_pki_types::UnixTime;

use super::certificate::{self, Chain};
use super::chain::{Purpose, Verifier};
use super::facts::{PeerChain, TlsFacts};
use super::ocsp::{OwnCertificate, PeerCheck};
use super::{TlsOptions, TlsVersion, algorithms};

/// Everything that a handshake needs. Replaced as a whole when certificates are read anew; handshakes that have begun
/// go on with what they began with.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) config: Arc<ServerConfig>,
    /// SHA-256 of the public keys that are accepted, in lower-case hexadecimal digits; all if empty.
    pub(crate) pinned: Vec<String>,
    /// How long a handshake may take.
    pub(crate) timeout: Duration,
    /// Handshakes per second; unlimited if absent.
    pub(crate) rate_limit: Option<u32>,
    /// What a client has to pass after its handshake.
    pub(crate) peer_checks: Vec<PeerCheck>,
    chain: Arc<Chain>,
    /// What the certificates of clients are checked against, if they have to have any.
    paths: Option<Arc<Verifier>>,
    warnings: Vec<String>,
}

/// The context of a listener, which a reload replaces.
#[derive(Clone, Debug)]
pub(crate) struct Current(Arc<RwLock<Arc<Context>>>);

impl Current {
    /// Begins with this one.
    #[must_use]
    pub(crate) fn new(context: Context) -> Self {
        Self(Arc::new(RwLock::new(Arc::new(context))))
    }

    /// What handshakes begin with now.
    #[must_use]
    pub(crate) fn get(&self) -> Arc<Context> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Uses `context` for the handshakes that begin from now on.
    pub(crate) fn replace(&self, context: Context) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(context);
    }
}

/// Why options cannot be used. Shown as one line, after the reference's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LoadError(pub(crate) String);

impl From<rustls::Error> for LoadError {
    fn from(error: rustls::Error) -> Self {
        Self(format!("error in TLS configuration: {error}"))
    }
}

impl Context {
    /// Reads the files that `options` name.
    ///
    /// # Errors
    /// When a file cannot be read or used, or nothing is left of the algorithms that are asked for.
    pub(crate) fn load(options: &TlsOptions) -> Result<Self, LoadError> {
        let mut warnings = Vec::new();
        let provider = Arc::new(provider(options, &mut warnings)?);
        let chain = Arc::new(Chain::load(&options.certificates)?);
        let paths = options.verify.then(|| certificate::authorities(options.ca_file.as_deref(), &mut warnings));
        let paths = paths.transpose()?.map(Arc::new);
        let peer_checks = match (&options.ocsp_peer, &paths) {
            (None, _) => Vec::new(),
            (Some(peer), Some(paths)) => vec![PeerCheck::new(peer.clone(), paths.clone(), Purpose::Client)],
            (Some(_), None) => {
                let text = "OCSP peer verification for client connections requires TLS verify (mTLS) to be enabled";
                return Err(LoadError(format!("ocsp_peer: {text}")));
            }
        };
        let builder = ServerConfig::builder_with_provider(provider).with_protocol_versions(versions(options))?;
        let mut config = match &paths {
            Some(paths) => builder.with_client_cert_verifier(paths.clone()),
            None => builder.with_no_client_auth(),
        }
        .with_cert_resolver(chain.clone());
        // Whoever names suites means their order.
        config.ignore_client_order = !options.cipher_suites.is_empty();
        config.session_storage = Arc::new(NoServerSessionStorage {});
        if options.verify {
            // A resumed session would outlive the certificate that was checked for the first one.
            config.send_tls13_tickets = 0;
        } else {
            config.ticketer = ring::Ticketer::new()?;
        }
        Ok(Self {
            config: Arc::new(config),
            pinned: options.pinned_certs.clone(),
            timeout: options.timeout(),
            rate_limit: options.connection_rate_limit,
            peer_checks,
            chain,
            paths,
            warnings,
        })
    }

    /// As [`Context::load`], for a listener that asks nobody for a certificate.
    ///
    /// # Errors
    /// As there.
    pub(crate) fn load_without_clients(options: &TlsOptions) -> Result<Self, LoadError> {
        Self::load(&TlsOptions { verify: false, verify_and_map: false, ocsp_peer: None, ..options.clone() })
    }

    /// As [`TlsFacts::of`], for a session that was accepted with this context.
    pub(crate) fn facts(&self, session: &CommonState, first: bool) -> TlsFacts {
        let peer_chain = session.peer_certificates().zip(self.paths.clone()).map(|(presented, verifier)| {
            Arc::new(PeerChain { presented: presented.to_vec(), verifier, checked_at: UnixTime::now() })
        });
        TlsFacts { peer_chain, ..TlsFacts::of(session, first) }
    }

    /// When the first of the server's certificates expires.
    #[must_use]
    pub(crate) fn not_after(&self) -> Option<SystemTime> {
        self.chain.not_after
    }

    /// The server's certificates.
    pub(crate) fn certificates(&self) -> &[OwnCertificate] {
        &self.chain.keys
    }

    /// Has the servers that dial this one checked as if by their staples. `urls` replace their responders.
    pub(crate) fn demand_status(&mut self, urls: &[String]) {
        self.peer_checks.extend(self.paths.clone().map(|paths| PeerCheck::for_staple(paths, urls)));
    }

    /// What of the options has no effect, one line each.
    #[must_use]
    pub(crate) fn warnings(&self) -> &[String] {
        &self.warnings
    }
}

/// The versions of the protocol that `options` leave.
pub(super) fn versions(options: &TlsOptions) -> &'static [&'static SupportedProtocolVersion] {
    static ALL: [&SupportedProtocolVersion; 2] = [&TLS13, &TLS12];
    match options.min_version {
        TlsVersion::V1_2 => &ALL,
        TlsVersion::V1_3 => &ALL[..1],
    }
}

/// The algorithms that `options` leave. As in the reference, `cipher_suites` chooses among those of TLS 1.2 only.
pub(super) fn provider(options: &TlsOptions, warnings: &mut Vec<String>) -> Result<CryptoProvider, LoadError> {
    let mut provider = algorithms::provider();
    if !options.cipher_suites.is_empty() {
        let all = std::mem::take(&mut provider.cipher_suites);
        let is_1_3 = |suite: &SupportedCipherSuite| matches!(suite, SupportedCipherSuite::Tls13(_));
        provider.cipher_suites.extend(all.iter().copied().filter(is_1_3));
        for name in &options.cipher_suites {
            match all.iter().find(|suite| suite_name(suite.suite()) == long_name(name)) {
                Some(suite) if is_1_3(suite) => {}
                Some(suite) => provider.cipher_suites.push(*suite),
                None => {
                    warnings.push(format!("TLS cipher suite {name} is not available in this version, and not used"))
                }
            }
        }
    }
    if !options.curve_preferences.is_empty() {
        let all = std::mem::take(&mut provider.kx_groups);
        for name in &options.curve_preferences {
            match all.iter().find(|group| curve_name(**group) == Some(name)) {
                Some(group) => provider.kx_groups.push(*group),
                None => warnings.push(format!("TLS curve {name} is not available in this version, and not used")),
            }
        }
        if provider.kx_groups.is_empty() {
            return Err(LoadError("none of the curves of 'curve_preferences' is available in this version".to_owned()));
        }
    }
    Ok(provider)
}

/// The name of a suite in configurations and in monitoring.
pub(super) fn suite_name(suite: CipherSuite) -> String {
    let name = suite.as_str().unwrap_or("unknown");
    name.replacen("TLS13_", "TLS_", 1)
}

/// Suites with ChaCha20 have a short name too.
fn long_name(name: &str) -> String {
    if name.ends_with("_CHACHA20_POLY1305") { format!("{name}_SHA256") } else { name.to_owned() }
}

fn curve_name(group: &dyn SupportedKxGroup) -> Option<&'static str> {
    match group.name() {
        NamedGroup::X25519 => Some("X25519"),
        NamedGroup::secp256r1 => Some("CurveP256"),
        NamedGroup::secp384r1 => Some("CurveP384"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(options: &TlsOptions) -> (Vec<String>, Vec<&'static str>, usize) {
        let mut warnings = Vec::new();
        let provider = provider(options, &mut warnings).unwrap();
        let suites = provider.cipher_suites.iter().map(|suite| suite_name(suite.suite())).collect();
        let curves = provider.kx_groups.iter().filter_map(|group| curve_name(*group)).collect();
        (suites, curves, warnings.len())
    }

    /// The list chooses and orders suites of TLS 1.2; those of TLS 1.3 stay. What there is not is warned about.
    #[test]
    fn algorithms() {
        let listed = |suites: &[&str], curves: &[&str]| TlsOptions {
            cipher_suites: suites.iter().map(|name| (*name).to_owned()).collect(),
            curve_preferences: curves.iter().map(|name| (*name).to_owned()).collect(),
            ..TlsOptions::default()
        };
        let (suites, curves, warnings) = names(&listed(&[], &[]));
        assert_eq!((suites.len(), curves, warnings), (9, vec!["X25519", "CurveP256", "CurveP384"], 0));
        let (suites, curves, warnings) = names(&listed(
            &[
                "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
                "TLS_AES_128_GCM_SHA256",
                "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
                "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
            ],
            &["CurveP384", "CurveP521", "X25519"],
        ));
        assert_eq!(suites.len(), 5, "{suites:?}");
        assert_eq!(
            suites[3..],
            ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]
        );
        assert_eq!((curves, warnings), (vec!["CurveP384", "X25519"], 2));
        assert!(provider(&listed(&[], &["CurveP521"]), &mut Vec::new()).is_err());
    }
}
