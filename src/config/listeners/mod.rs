//! Addresses to listen on, TLS, WebSocket and MQTT.

pub(crate) mod address;
pub(crate) mod mqtt;
pub(crate) mod ocsp;
pub(crate) mod tls;
pub(crate) mod websocket;
