//! OCSP (RFC 6960): whether an authority has revoked a certificate.

mod options;

pub(crate) use options::{CacheOptions, PeerOptions, StaplingMode, StaplingOptions};
