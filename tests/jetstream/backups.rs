//! Backups of streams that change meanwhile.

use serde_json::{Value, json};

use crate::jetstream::worker::{Worker, request};
use crate::support::js_api::error_of;
use crate::support::{TIMEOUT, wait_until};

/// No limit counts what backups hold, so they keep one earlier state of a stream in memory at most.
///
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
        wait_until("another backup may begin", TIMEOUT, || error_of(&api.request(&call, &body)) == 0);
    }
}

/// One acknowledgement comes just before the request and one just behind it.
#[test]
fn a_work_queue_that_is_saved_between_acknowledgements_can_be_worked_off() {
    let mut worker = Worker::start(1, "workqueue");
    worker.consumer("c", &json!({"ack_policy": "explicit"}));
    worker.api.store("s.a", 3);
    let [before, behind, last] = [(); 3].map(|()| worker.fetch("c"));
    let mut receiver = worker.server.client();
    receiver.subscribe("chunks", "1");
    let backup = request("$JS.API.STREAM.SNAPSHOT.S", r#"{"deliver_subject":"chunks"}"#);
    worker.api.0.send(format!("PUB {before} 0\r\n\r\n{backup}PUB {behind} 0\r\n\r\n"));
    let begun = worker.api.0.next_msg().text().parse::<Value>().expect("JSON");
    let archive = receiver.next_msg().payload;

    worker.api.expect("STREAM.DELETE.S", &Value::Null);
    let restore = worker.api.expect("STREAM.RESTORE.S", &json!({"config": begun["config"]}));
    let subject = restore["deliver_subject"].as_str().expect("a subject");
    worker.api.0.send([format!("PUB {subject} _JS {}\r\n", archive.len()).as_bytes(), &archive, b"\r\n"].concat());
    assert_eq!(worker.api.0.next_msg().text(), "");
    assert_eq!(error_of(&worker.api.ask(subject, "")), 0);
    assert_eq!(worker.info("c")["num_ack_pending"], worker.messages());
    worker.reply(&behind, "+ACK");
    worker.reply(&last, "+ACK");
    assert_eq!(worker.messages(), 0);
}
