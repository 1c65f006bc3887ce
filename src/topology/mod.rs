//! Connections to other servers, until their handshakes are over.

mod transport;
