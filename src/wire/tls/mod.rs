//! TLS of connections: from options to what a handshake needs, and what the rest of the broker learns of a handshake.
//!
//! rustls does the handshakes, with *ring* for the arithmetic. webpki checks the chains of peers (`chain`). Its rules
//! are narrower than those of nats-server in some places (`exceptions`) and wider in others (`constraints`,
//! `policies`); and a few algorithms are added to those of *ring* (`algorithms`).
//!
//! Nothing here meets a socket. [`Context`] is made of files when a server starts or reads its certificates anew;
//! [`TlsFacts`] is the outcome of a handshake as authentication and monitoring see it. Handshakes and the records of
//! the data phase are the business of `io`.

mod algorithms;
mod certificate;
mod chain;
mod client;
mod constraints;
mod context;
mod der;
mod exceptions;
mod facts;
mod link;
mod names;
pub(crate) mod ocsp;
mod options;
mod pem;
mod policies;

pub(crate) use certificate::{load_authorities, load_certificate};
pub(crate) use chain::refusal_reason;
pub(crate) use client::ClientContext;
pub(crate) use context::{Context, Current, LoadError};
pub(crate) use facts::{PeerCertificate, PeerNames, TlsFacts};
pub(crate) use names::{Subject, SubjectKey};
pub(crate) use options::{Certificate, HandshakeFirst, TlsOptions, TlsVersion};

/// The first byte of every TLS handshake, and of no command or request.
pub(crate) const HANDSHAKE_BYTE: u8 = 0x16;
