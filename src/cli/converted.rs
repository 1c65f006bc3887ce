//! What an import and a migration say of the MQTT that they have converted.

use super::store_tool::describe::count;
use crate::jetstream::conversion::Summary;

pub(super) fn contents(summary: &Summary) -> String {
    let Summary { sessions, filters, queued, retained, exchanges, .. } = *summary;
    let counts = [
        count(sessions, "session"),
        count(filters, "filter"),
        count(queued, "queued message"),
        count(retained, "retained message"),
        count(exchanges, "open exchange"),
    ];
    format!("{} of QoS 2, converted from the streams $MQTT_*", counts.join(", "))
}

pub(super) fn left_out(summary: &Summary) -> Option<String> {
    let number = summary.left_out;
    (number > 0).then(|| {
        format!("left out {number} of its sessions, filters and messages: damaged, invalid, or with a client id in use")
    })
}

pub(super) fn broken_exchanges(summary: &Summary) -> Option<String> {
    (summary.broken_exchanges > 0).then(|| {
        let messages = count(summary.broken_exchanges, "message");
        format!("subscribers get no PUBREL for {messages} that they have received: Leat does not use those packet ids")
    })
}
