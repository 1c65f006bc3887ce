//! Work queues and interest streams remove a message for a recorded reason and for no other. A restart changes nothing.

use serde_json::{Value, json};

use crate::jetstream::worker::{Worker, request};
use crate::support::{TIMEOUT, shard_suite, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    skipped_jobs_stay,
    acknowledged_jobs_go_whatever_follows,
    a_copier_holds_acknowledged_jobs_until_it_is_deleted,
    copied_jobs_outlast_their_worker,
    interest_follows_retention_filters_and_resets,
    many_consumers_keep_their_messages,
    a_lost_memory_consumer_takes_no_messages_along,
    exhausted_messages_stay_through_a_backup,
});

fn skipped_jobs_stay(shards: usize) {
    let mut worker = Worker::start(shards, "workqueue");
    worker.api.store("s.b", 3);
    worker.api.store("s.a", 1);
    worker.api.store("s.c", 2);
    worker.consumer("widened", &json!({"filter_subject": "s.a"}));
    worker.consume("widened", 1);
    worker.consumer("widened", &json!({"filter_subjects": ["s.a", "s.b"]}));
    worker.consumer("reset", &json!({"filter_subject": "s.c"}));
    worker.api.expect("CONSUMER.RESET.S.reset", &json!({"seq": 7}));
    worker.across_restarts(|worker| assert_eq!(worker.messages(), 5));
}

/// The configuration of a consumer that ends with the process.
fn in_memory(mut config: Value) -> Value {
    (config["durable_name"], config["mem_storage"]) = ("".into(), true.into());
    config["inactive_threshold"] = 600_000_000_000_u64.into();
    config
}

fn acknowledged_jobs_go_whatever_follows(shards: usize) {
    let mut worker = Worker::start(shards, "workqueue");
    let update = r#"{"stream_name":"S","config":{"durable_name":"C","ack_policy":"explicit","filter_subject":"s.b"}}"#;
    for (call, body, is_memory) in
        [("RESET", r#"{"seq":1}"#, false), ("CREATE", update, false), ("DELETE", "", false), ("INFO", "", true)]
    {
        worker.api.store("s.a", 1);
        worker.consumer("C", &if is_memory { in_memory(json!({})) } else { Value::Null });
        let ack = request(&worker.fetch("C"), "+ACK");
        worker.api.0.send(ack + &request(&format!("$JS.API.CONSUMER.{call}.S.C"), body));
        assert!(worker.api.0.next_msgs(2).iter().all(|answer| !answer.text().contains("error")), "{call}");
        worker.restart(libc::SIGKILL);
        assert_eq!(worker.messages(), 0, "{call}");
    }
}

fn a_copier_holds_acknowledged_jobs_until_it_is_deleted(shards: usize) {
    let mut worker = Worker::start(shards, "workqueue");
    worker.consumer("JS_COPY_away", &json!({"direct": true, "deliver_subject": "nobody"}));
    worker.consumer("C", &Value::Null);
    worker.api.store("s.a", 5);
    worker.consume("C", 2);
    worker.api.expect("CONSUMER.RESET.S.C", &json!({"seq": 6}));
    worker.across_restarts(|worker| assert_eq!(worker.messages(), 5));
    worker.api.expect("CONSUMER.DELETE.S.JS_COPY_away", &Value::Null);
    assert_eq!(worker.messages(), 3);
}

fn copied_jobs_outlast_their_worker(shards: usize) {
    let mut worker = Worker::start(shards, "workqueue");
    worker.consumer("C", &json!({"filter_subject": "s.a"}));
    worker.api.store("s.a", 3);
    worker.api.store("s.b", 1);
    worker.api.expect("STREAM.CREATE.M", &json!({"name": "M", "mirror": {"name": "S"}}));
    wait_until("the mirror has taken the job that no worker wants", TIMEOUT, || worker.messages() == 3);
    worker.api.expect("CONSUMER.DELETE.S.C", &Value::Null);
    worker.across_restarts(|worker| assert_eq!(worker.messages(), 3));
    worker.consumer("C", &Value::Null);
    worker.consume("C", 3);
    assert_eq!(worker.messages(), 0);
}

fn interest_follows_retention_filters_and_resets(shards: usize) {
    let mut worker = Worker::start(shards, "limits");
    worker.consumer("C", &Value::Null);
    worker.api.store("s.a", 5);
    // Several slices of a review.
    worker.api.0.send("PUB s.b 0\r\n\r\n".repeat(4999));
    worker.api.store("s.b", 1);
    worker.consume("C", 2);
    worker.api.expect("STREAM.UPDATE.S", &json!({"name": "S", "subjects": ["s.*"], "retention": "interest"}));
    assert_eq!(worker.messages(), 5003);
    worker.consumer("C", &json!({"filter_subject": "s.a"}));
    worker.restart(libc::SIGKILL);
    assert_eq!(worker.messages(), 3);
    worker.api.expect("CONSUMER.RESET.S.C", &json!({"seq": 5}));
    assert_eq!(worker.messages(), 1);
}

fn many_consumers_keep_their_messages(shards: usize) {
    let mut worker = Worker::start(shards, "limits");
    (0..20).for_each(|number| worker.consumer(&format!("C{number}"), &Value::Null));
    worker.api.store("s.a", 3);
    worker.api.expect("STREAM.UPDATE.S", &json!({"name": "S", "subjects": ["s.*"], "retention": "interest"}));
    worker.consume("C0", 3);
    worker.across_restarts(|worker| assert_eq!(worker.messages(), 3));
}

fn a_lost_memory_consumer_takes_no_messages_along(shards: usize) {
    let mut worker = Worker::start(shards, "interest");
    worker.consumer("memory", &in_memory(json!({"filter_subject": "s.a"})));
    worker.consumer("C", &json!({"filter_subject": "s.b"}));
    worker.consumer("deleted", &Value::Null);
    worker.api.store("s.a", 3);
    worker.api.expect("CONSUMER.DELETE.S.deleted", &Value::Null);
    worker.api.store("s.b", 1);
    worker.consume("C", 1);
    worker.across_restarts(|worker| assert_eq!(worker.messages(), 3));
}

fn exhausted_messages_stay_through_a_backup(shards: usize) {
    let mut worker = Worker::start(shards, "interest");
    worker.consumer("C", &json!({"max_deliver": 1}));
    worker.consumer("deleted", &Value::Null);
    worker.api.store("s.a", 2);
    let first = worker.fetch("C");
    worker.reply(&first, "-NAK");
    worker.consume("C", 1);
    assert_eq!(worker.info("C")["num_ack_pending"], 0);

    let mut receiver = worker.server.requester();
    receiver.send("SUB archive 1\r\n");
    let backup = worker.api.expect("STREAM.SNAPSHOT.S", &json!({"deliver_subject": "archive"}));
    let archive = receiver.next_msg().payload;
    worker.api.expect("STREAM.DELETE.S", &Value::Null);
    let begun = worker.api.expect("STREAM.RESTORE.S", &json!({"config": backup["config"]}));
    let subject = begun["deliver_subject"].as_str().expect("a subject");
    worker.api.0.send([format!("PUB {subject} _JS {}\r\n", archive.len()).as_bytes(), &archive, b"\r\n"].concat());
    assert_eq!(worker.api.0.next_msg().text(), "");
    assert_eq!(worker.api.ask(subject, "")["state"]["messages"], 2);

    worker.api.expect("CONSUMER.DELETE.S.deleted", &Value::Null);
    worker.across_restarts(|worker| assert_eq!(worker.messages(), 1));
}
