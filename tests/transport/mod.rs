//! How clients reach a server: listeners, TLS and WebSocket.

mod certificates;
mod listeners;
mod ocsp;
mod tls;
mod websocket;
mod websocket_access;
mod websocket_compression;
mod ws;
