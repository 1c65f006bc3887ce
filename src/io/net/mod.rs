//! Connections: from a port to the bytes of the protocol.
//!
//! [`listen`] binds ports and `acceptor` takes new connections. Then come, where the listener asks for them, a PROXY
//! protocol header (`proxy`) and a TLS handshake, on threads of [`tls::handshakes`], of which `rate` lets only so many
//! begin in a second, and the HTTP request of a WebSocket ([`upgrades`]). `sockets` implements [`crate::shard::io::Io`]
//! over what they have become: plain TCP, TLS (`session`), or `websocket`, and between servers `compressed` with any of
//! them. [`logins`] decides the logins that take too long for a shard, and [`http_client`] asks web servers.
//!
//! # WebSocket
//!
//! What comes to the WebSocket listener goes to a thread of its own first ([`crate::io::net::upgrades`]), which makes
//! the TLS handshake and answers the HTTP request ([`crate::wire::websocket`]). A connection that has become a
//! WebSocket gets its id and its shard then, and `io/net/websocket.rs` takes frames off and puts them on, below
//! everything that a shard knows. Compression, where it has been agreed on, happens there too. The connections of a
//! shard share its buffers and codecs, since no window is kept from one message to the next, and what may be compressed
//! in a turn is bounded.

pub(crate) mod acceptor;
pub(crate) mod admission;
pub(crate) mod compressed;
pub(crate) mod http_client;
pub(crate) mod listen;
pub(crate) mod logins;
pub(crate) mod proxy;
pub(crate) mod sockets;
pub(crate) mod tls;
pub(crate) mod upgrades;
pub(crate) mod websocket;
