//! TLS on connections: handshakes on threads of their own, and the data phase on the shard.
//!
//! A handshake is a millisecond of arithmetic, so it never runs on a shard. A connection that begins with one gets its
//! id and its place in a shard as any other, and its INFO without TLS if the options want that first; then its socket
//! goes to a thread for handshakes ([`crate::io::net::tls::handshakes`]) and comes back as an order, with the session
//! and what the handshake found out ([`crate::wire::tls::TlsFacts`]). From then on the shard makes records of its bytes
//! and bytes of its records (`io/net/tls/session.rs`); what is in a record but not yet in the socket counts as not
//! sent, so that limits and deadlines mean what they mean without TLS. A reload replaces certificates as a whole, and
//! tells each shard together with its other options whether connections begin with a handshake, and how: for those that
//! come later. A PROXY protocol header, which comes before the handshake, is read by the same threads.

pub(crate) mod handshakes;
pub(crate) mod ocsp;
pub(crate) mod rate;
pub(crate) mod session;
