//! Backups keep one earlier state of a stream in memory at most, since no limit counts what they hold.

use serde_json::json;

use crate::support::js_api::error_of;
use crate::support::{PATIENCE, wait_until};
use crate::worker::{Worker, request};

/// Nobody listens for these backups, so they stay under way until the server gives up on them.
#[test]
fn backups_of_a_stream_in_memory_overlap_only_without_a_publish_between() {
    let Worker { api, .. } = &mut Worker::start(1, "limits");
    let body = json!({"deliver_subject": "nobody"});
    for (name, refusals) in [("file", 0), ("memory", 1)] {
        api.create_stream(name, &json!({"storage": name}));
        let call = format!("STREAM.SNAPSHOT.{name}");
        let backup = request(&format!("$JS.API.{call}"), &body.to_string());
        api.0.send(format!("{backup}{backup}PUB {name} 0\r\n\r\n{backup}"));
        let answers = api.0.next_msgs(3);
        let refused = answers.iter().filter(|answer| answer.text().contains("too many are under way"));
        assert_eq!(refused.count(), refusals, "{name}");
        wait_until("another backup may begin", PATIENCE, || error_of(&api.request(&call, &body)) == 0);
    }
}
