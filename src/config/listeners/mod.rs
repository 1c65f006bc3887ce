//! Addresses to listen on, TLS, and WebSocket.

pub(crate) mod address;
pub(crate) mod ocsp;
pub(crate) mod tls;
pub(crate) mod websocket;
