//! The configuration with which the stream of a store is made.

use serde_json::{Value, json};

use super::link::{PUBLISH_PREFIX, STREAM, STREAM_MARK};

/// In the metadata of a store that answers nobody for its first [`DELAY_NS`]. A link that is cut off may have been told that there is
/// no store, and goes on acknowledging without one until that has run out.
pub(crate) const DELAY_MARK: &str = "mqtt.delayed";
/// More than a server takes to notice that it is cut off, and its last word holds after that.
pub(crate) const DELAY_NS: i64 = 6_000_000_000;

pub(crate) fn config(replicas: i64, is_delayed: bool) -> Value {
    let mut config = json!({
        "name": STREAM,
        "description": "Sessions, queues and retained messages of MQTT",
        "subjects": [format!("{PUBLISH_PREFIX}>")],
        "num_replicas": replicas,
        "discard": "new",
        "allow_direct": true,
        "allow_msg_ttl": true,
        "deny_delete": true,
        "deny_purge": true,
        "metadata": {STREAM_MARK.0: STREAM_MARK.1},
    });
    if is_delayed {
        config["metadata"][DELAY_MARK] = "true".into();
    }
    config
}
