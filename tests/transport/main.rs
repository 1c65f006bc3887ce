//! How clients reach a server: listeners, TLS and WebSocket.

mod certificates;
mod listeners;
mod ocsp;
#[path = "../support/mod.rs"]
mod support;
mod tls;
mod websocket;
mod websocket_access;
mod websocket_compression;
mod ws;
