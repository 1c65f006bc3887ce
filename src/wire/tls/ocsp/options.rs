//! What an operator can set for OCSP, as plain values.

use std::path::PathBuf;
use std::time::Duration;

/// The key `ocsp`: responses about this server's own certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StaplingOptions {
    pub(crate) mode: StaplingMode,
    /// Responders, instead of those that a certificate names.
    pub(crate) urls: Vec<String>,
}

/// Which certificates get a staple, and whether the server stops when one is not good.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum StaplingMode {
    /// Those with Must-Staple; it goes on.
    #[default]
    Auto,
    /// The same; it stops.
    Must,
    /// All; it stops.
    Always,
    /// None.
    Never,
}

/// The key `ocsp_peer`: how the certificates of peers are checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeerOptions {
    /// How long one responder may take.
    pub(crate) timeout: Duration,
    /// How wrong its clock may be.
    pub(crate) clock_skew: Duration,
    /// How long a response holds that does not say.
    pub(crate) default_lifetime: Duration,
    /// Nobody is refused.
    pub(crate) warn_only: bool,
    pub(crate) unknown_is_good: bool,
    /// Without a response a certificate is good, unless it is known to be revoked.
    pub(crate) allow_when_unreachable: bool,
}

impl Default for PeerOptions {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(2),
            clock_skew: Duration::from_secs(30),
            default_lifetime: Duration::from_secs(3600),
            warn_only: false,
            unknown_is_good: false,
            allow_when_unreachable: false,
        }
    }
}

/// The key `ocsp_cache`: whether responses about peers are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheOptions {
    pub(crate) is_on: bool,
    /// Where revocations outlive the process.
    pub(crate) directory: PathBuf,
}

impl CacheOptions {
    /// The reference's default.
    pub(crate) const DIRECTORY: &str = "_rc_";
}

impl Default for CacheOptions {
    fn default() -> Self {
        Self { is_on: true, directory: Self::DIRECTORY.into() }
    }
}
