//! A consumer that gets other filters still holds what it has delivered, until that is acknowledged or removed.

use serde_json::json;

use crate::jetstream::worker::Worker;

/// The consumer `c` waits for the acknowledgements of messages that its filter does not match. Returns their subjects.
fn deliver_and_change_filter(worker: &mut Worker, count: usize) -> Vec<String> {
    worker.consumer("c", &json!({"filter_subject": "s.a"}));
    worker.api.store("s.a", count);
    let subjects = (0..count).map(|_| worker.fetch("c")).collect();
    worker.consumer("c", &json!({"filter_subject": "s.b"}));
    subjects
}

#[test]
fn a_removed_message_is_not_waited_for() {
    let mut worker = Worker::start(1, "limits");
    deliver_and_change_filter(&mut worker, 3);
    worker.across_restarts(|worker| {
        let before = worker.info("c")["num_ack_pending"].as_u64().expect("a number");
        worker.api.expect("STREAM.MSG.DELETE.S", &json!({"seq": before, "no_erase": true}));
        assert_eq!(worker.info("c")["num_ack_pending"], before - 1);
    });
}

/// So many consumers are not asked one by one whether they need a message.
#[test]
fn an_interest_stream_keeps_the_messages_among_many_consumers() {
    let mut worker = Worker::start(1, "interest");
    (0..20).for_each(|number| worker.consumer(&format!("other{number}"), &json!({"filter_subject": "s.c"})));
    let subjects = deliver_and_change_filter(&mut worker, 2);
    worker.across_restarts(|worker| {
        // Each change of filters has all messages reviewed.
        for filter in ["s.d", "s.c"] {
            worker.consumer("other0", &json!({"filter_subject": filter}));
        }
        assert_eq!(worker.messages(), 2);
    });
    worker.reply(&subjects[0], "+ACK");
    assert_eq!(worker.messages(), 1);
}
