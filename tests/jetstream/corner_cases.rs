//! Rare requests get the answers that nats-server gives, which random sessions on both servers have shown.

use serde_json::{Value, json};

use crate::jetstream::worker::Worker;
use crate::support::js_api::error_of;

#[test]
fn a_batch_gets_the_first_error_of_its_first_faulty_message() {
    let Worker { api, .. } = &mut Worker::start(1, "limits");
    api.create_stream("A", &json!({"allow_atomic": true}));
    api.ask_with("A", &["Nats-Msg-Id: known"], "");
    let (duplicate, stream) = ("Nats-Msg-Id: known", "Nats-Expected-Stream: B");
    let (last, of_subject) = ("Nats-Expected-Last-Sequence: 7", "Nats-Expected-Last-Subject-Sequence: 7");
    let cases: [(&[&str], &[&str], u64); 7] = [
        (&[duplicate], &[stream], 10201),
        (&[last], &["Nats-Incr: 1"], 10071),
        (&[stream], &["Nats-Incr: 1"], 10060),
        (&[duplicate, stream], &[], 10060),
        (&[duplicate, last, of_subject], &[], 10201),
        (&[], &[duplicate, last], 10201),
        (&[], &[last, "Nats-Rollup: sub"], 10071),
    ];
    for (first, second, expected) in cases {
        api.send_with("A", "", &[&["Nats-Batch-Id: b", "Nats-Batch-Sequence: 1"], first].concat(), "");
        let commit = [&["Nats-Batch-Id: b", "Nats-Batch-Sequence: 2", "Nats-Batch-Commit: 1"], second].concat();
        assert_eq!(error_of(&api.ask_with("A", &commit, "")), expected, "{first:?} {second:?}");
    }
    assert_eq!(api.messages("A"), 1);
}

#[test]
fn a_purge_lets_an_unused_stream_begin_at_one() {
    let mut worker = Worker::start(1, "limits");
    assert_eq!(worker.api.stream_state("S")["first_seq"], 0);
    worker.api.expect("STREAM.PURGE.S", &Value::Null);
    worker.across_restarts(|worker| assert_eq!(worker.api.stream_state("S")["first_seq"], 1));
}

#[test]
fn a_nak_of_what_came_before_a_reset_is_confirmed() {
    let mut worker = Worker::start(1, "limits");
    worker.consumer("c", &json!({}));
    worker.api.store("s.a", 1);
    let subject = worker.fetch("c");
    worker.api.expect("CONSUMER.RESET.S.c", &json!({"seq": 1}));
    worker.reply(&subject, "-NAK");
    worker.reply(&subject, "+WPI");
}

#[test]
fn progress_does_not_undo_a_nak() {
    let mut worker = Worker::start(1, "limits");
    worker.consumer("c", &json!({}));
    worker.api.store("s.a", 1);
    let subject = worker.fetch("c");
    worker.reply(&subject, "-NAK");
    worker.reply(&subject, "+WPI");
    assert!(worker.pull("c", &json!({"batch": 1, "no_wait": true})).reply.is_some());
}

#[test]
fn progress_keeps_a_message_that_a_crash_has_made_due() {
    let mut worker = Worker::start(1, "limits");
    worker.consumer("c", &json!({"ack_policy": "all"}));
    worker.api.store("s.a", 1);
    let subject = worker.fetch("c");
    // Its confirmation says that the delivery is recorded.
    worker.reply(&subject, "+WPI");
    worker.restart(libc::SIGKILL);
    worker.reply(&subject, "+WPI");
    assert_eq!(worker.pull("c", &json!({"batch": 1, "no_wait": true})).reply, None);
}

#[test]
fn an_acknowledgement_of_a_purged_message_is_confirmed_after_a_reset() {
    let mut worker = Worker::start(1, "limits");
    worker.consumer("c", &json!({}));
    worker.api.store("s.a", 1);
    let subject = worker.fetch("c");
    worker.api.expect("STREAM.PURGE.S", &Value::Null);
    worker.api.expect("CONSUMER.RESET.S.c", &json!({"seq": 1}));
    worker.pull("c", &json!({"batch": 1, "expires": 1_000_000}));
    worker.reply(&subject, "+ACK");
}

#[test]
fn what_no_update_may_change_is_refused_before_the_rules_of_a_work_queue() {
    let mut worker = Worker::start(1, "workqueue");
    worker.consumer("c", &json!({}));
    let request = json!({"stream_name": "S", "config": {"durable_name": "c", "ack_policy": "all"}});
    assert_eq!(worker.api.refusal("CONSUMER.CREATE.S.c", &request).0, 10012);
}
