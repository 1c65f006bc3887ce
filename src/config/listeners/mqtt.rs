//! The `mqtt` block: a listener for MQTT, which is not there yet.
//!
//! It is checked like all others, so that a file that is wrong is refused by its author's test and not by a later
//! version; nothing of it is kept but what protects other listeners.

use crate::config::grammar::Value;
use crate::config::keys::{Key, read};
use crate::config::listeners::tls::{self, TlsPeers};
use crate::config::listeners::websocket;

/// Target of keys that are checked and not kept.
#[derive(Default)]
pub(crate) struct Discarded {
    /// The exception: users that the block means to be known by certificates must not get in elsewhere without one.
    pub(crate) maps_certificates: bool,
}

pub(crate) const KEYS: &[Key<Discarded>] = &[
    Key::other(&["listen"], "port or \"host:port\"", "\"0.0.0.0:1883\"", "Address to listen on", |_, item, _| {
        read::address(item.node).map(drop)
    }),
    Key::any_text(&["host", "net"], "\"0.0.0.0\"", "Host to listen on", |_, _| ()),
    Key::port(&["port"], "1883", "Port to listen on, -1 for a random one", |_, _| ()),
    Key::block(
        &["tls"],
        "TLS, as the top level tls",
        |block, item, map, reader| {
            block.maps_certificates = tls::options(item, map, TlsPeers::Servers, reader).verify_and_map
        },
        Vec::new,
    ),
    Key::other(
        &["authorization", "authentication"],
        "map",
        "{ user: app, password: secret }",
        "Credentials required by this listener: user, password or token, timeout",
        |_, item, reader| {
            let Value::Map(map) = &item.node.value else {
                return Err(format!("expected {} to be a map, got {}", item.key, item.node.value.kind()));
            };
            reader.block(map, websocket::AUTHORIZATION);
            Ok(())
        },
    ),
    Key::any_text(&["no_auth_user"], "guest", "User of connections without credentials", |_, _| ()),
    Key::duration(&["ack_wait", "ackwait"], "\"30s\"", "Time after which a QoS 1 message is sent again", |_, _| ()),
    Key::duration(&["js_api_timeout", "api_timeout"], "\"5s\"", "Time for answers of JetStream", |_, _| ()),
    Key::integer(
        &["max_ack_pending", "max_pending", "max_inflight"],
        "1024",
        "QoS 1 messages that may wait for an acknowledgement",
        |_, number| match number {
            0..=65_535 => Ok(()),
            _ => Err(format!("invalid value {number}, should in [0..65535] range")),
        },
    ),
    Key::any_text(&["js_domain"], "hub", "JetStream domain", |_, _| ()),
    Key::any_integer(&["stream_replicas"], "1", "Replicas of the streams", |_, _| ()),
    Key::other(&["consumer_replicas"], "integer", "1", "Ignored, as by nats-server", |_, item, reader| {
        reader.warn(item.at, "consumer_replicas is ignored");
        Ok(())
    }),
    Key::boolean(&["consumer_memory_storage"], "false", "Keep consumers in memory", |_, _| ()),
    Key::duration(
        &["consumer_inactive_threshold", "consumer_auto_cleanup"],
        "\"1h\"",
        "Remove consumers that are unused",
        |_, _| (),
    ),
    Key::boolean(&["reject_qos2_publish"], "false", "Refuse QoS 2 messages", |_, _| ()),
    Key::boolean(&["downgrade_qos2_subscribe"], "false", "Serve QoS 2 subscriptions with QoS 1", |_, _| ()),
];
