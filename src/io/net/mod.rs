//! Connections: from a port to the bytes of the protocol.
//!
//! [`listen`] binds ports and `acceptor` takes new connections. Then come, where the listener asks for them, a PROXY
//! protocol header (`proxy`) and a TLS handshake, on threads of [`tls::handshakes`], of which `rate` lets only so many
//! begin in a second, and the HTTP request of a WebSocket ([`upgrades`]). `sockets` implements [`crate::shard::io::Io`]
//! over what they have become: plain TCP, TLS (`session`), or `websocket`, and between servers `compressed` with any of
//! them. [`logins`] decides the logins that take too long for a shard.

pub(crate) mod acceptor;
pub(crate) mod compressed;
pub(crate) mod listen;
pub(crate) mod logins;
pub(crate) mod proxy;
pub(crate) mod sockets;
pub(crate) mod tls;
pub(crate) mod upgrades;
pub(crate) mod websocket;
