//! OCSP (RFC 6960): whether an authority has revoked a certificate.
//!
//! A [`Query`] makes the request about one certificate and judges responses. A [`Staple`] is the response that
//! handshakes send along with an own certificate; a [`PeerCheck`] says what has to be asked about a peer, and a
//! [`Cache`] keeps the answers. Asking is the business of `io`.

pub(super) mod client_staple;
mod inherited;
mod options;
mod peers;
mod query;
mod refusals;
mod staple;

pub(crate) use inherited::Inherited;
pub(crate) use options::{CacheOptions, PeerOptions, StaplingMode, StaplingOptions};
pub(crate) use peers::{Cache, Entry, Failure, PeerCheck};
pub(crate) use query::{Query, Response, Status};
pub(crate) use refusals::{CertificateInfo, PeerRefusal, PeerRefusals};
pub(super) use staple::check_staple;
pub(crate) use staple::{OwnCertificate, Staple};
