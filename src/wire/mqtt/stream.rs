//! The configuration with which the stream of a store is made.

use serde_json::{Value, json};

use super::link::{PUBLISH_PREFIX, STREAM, STREAM_MARK};

pub(crate) fn config(replicas: i64) -> Value {
    json!({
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
    })
}
