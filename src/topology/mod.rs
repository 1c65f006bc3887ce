//! Connections to other servers, until their handshakes are over.

mod credentials;
mod transport;
