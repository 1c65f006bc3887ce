//! `pinned_certs` of the listeners, for connections that are past their handshake.
//!
//! A handshake checks the keys that were pinned when it began. A reload may have removed one since.

use super::AccessTable;
use crate::config::Options;
use crate::config::access::authorization::ConnectionType;
use crate::wire::tls::{TlsFacts, TlsOptions};

/// The keys that each listener accepts; all where the list is empty.
#[derive(Debug, Default)]
pub(super) struct Pins {
    clients: Vec<String>,
    websocket: Vec<String>,
    mqtt: Vec<String>,
    leafnodes: Vec<String>,
    allow_non_tls: bool,
}

impl Pins {
    pub(super) fn new(options: &Options) -> Self {
        let keys = |tls: Option<&TlsOptions>| tls.map(|tls| tls.pinned_certs.clone()).unwrap_or_default();
        Self {
            clients: keys(options.tls.as_ref()),
            websocket: keys(options.websocket.as_ref().and_then(|listener| listener.tls.as_ref())),
            mqtt: keys(options.mqtt_tls()),
            leafnodes: keys(options.leafnodes.link.tls.as_ref()),
            allow_non_tls: options.allow_non_tls,
        }
    }
}

impl AccessTable {
    /// Whether the pins of its listener allow a connection, which is in clear without `tls`.
    pub(crate) fn pins_allow(&self, kind: ConnectionType, tls: Option<&TlsFacts>) -> bool {
        let pinned = match kind {
            ConnectionType::Websocket | ConnectionType::LeafnodeWs | ConnectionType::MqttWs => &self.pins.websocket,
            ConnectionType::Mqtt => &self.pins.mqtt,
            ConnectionType::Leafnode => &self.pins.leafnodes,
            _ if tls.is_none() && self.pins.allow_non_tls => return true,
            _ => &self.pins.clients,
        };
        TlsFacts::satisfy_pins(tls, pinned)
    }
}
