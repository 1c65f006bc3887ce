//! What an operator can set for TLS, as plain values. The `tls` block of the configuration is read into them.

use std::path::PathBuf;
use std::time::Duration;

use super::ocsp::PeerOptions;

/// Settings of one listener or of connections to other servers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TlsOptions {
    /// Certificates with their keys, PEM files. The first that fits the client is used.
    pub(crate) certificates: Vec<Certificate>,
    /// Certificates of authorities that the other side's certificate is checked against.
    pub(crate) ca_file: Option<PathBuf>,
    /// Clients must present a certificate.
    pub(crate) verify: bool,
    /// Clients must present a certificate, and it names the user.
    pub(crate) verify_and_map: bool,
    /// The certificate of a cluster peer must also name one of the configured addresses.
    pub(crate) verify_known_urls: bool,
    /// The other side's certificate is not checked.
    pub(crate) insecure: bool,
    /// Handshake timeout; 2 s if absent.
    pub(crate) timeout: Option<Duration>,
    /// Order of the handshake and INFO.
    pub(crate) handshake_first: HandshakeFirst,
    /// Oldest version of the protocol.
    pub(crate) min_version: TlsVersion,
    /// Cipher suites by name, best first; the library's choice if empty.
    pub(crate) cipher_suites: Vec<String>,
    /// Curves by name, best first; the library's choice if empty.
    pub(crate) curve_preferences: Vec<String>,
    /// SHA-256 of the public keys that are accepted, in lower-case hexadecimal digits; all if empty.
    pub(crate) pinned_certs: Vec<String>,
    /// Handshakes per second; unlimited if absent.
    pub(crate) connection_rate_limit: Option<u32>,
    /// Responders are asked whether the other side's certificates are revoked.
    pub(crate) ocsp_peer: Option<PeerOptions>,
    /// A key that chooses certificates from the store of Windows, which there is not.
    pub(crate) store_key: Option<&'static str>,
}

impl TlsOptions {
    /// Handshake timeout.
    #[must_use]
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.filter(|time| !time.is_zero()).unwrap_or(TIMEOUT)
    }

    /// Error about a missing certificate or key.
    pub(crate) fn missing_certificate(&self) -> Option<&'static str> {
        let given = |file: fn(&Certificate) -> &PathBuf| {
            !self.certificates.is_empty() && self.certificates.iter().all(|one| !file(one).as_os_str().is_empty())
        };
        if !given(|one| &one.cert_file) {
            return Some("TLS Server certificate must be present and valid");
        }
        (!given(|one| &one.key_file)).then_some("TLS Server private key must be present and valid")
    }
}

/// A certificate and its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Certificate {
    /// PEM file with the certificate and those that vouch for it.
    pub(crate) cert_file: PathBuf,
    /// PEM file with the private key.
    pub(crate) key_file: PathBuf,
}

/// Order of the TLS handshake and INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum HandshakeFirst {
    /// INFO comes first, without TLS.
    #[default]
    No,
    /// Nothing is sent before the handshake.
    Yes,
    /// INFO is sent without TLS if the client has not begun the handshake after this time.
    Within(Duration),
}

/// A version of the protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TlsVersion {
    /// TLS 1.2
    #[default]
    V1_2,
    /// TLS 1.3
    V1_3,
}

/// Handshake timeout if the options do not say.
const TIMEOUT: Duration = Duration::from_secs(2);
