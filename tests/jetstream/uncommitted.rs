//! Nothing tells of a creation or deletion that a crash could take back. A limit on the size of files holds the commit up.

use std::time::Duration;

use serde_json::{Value, json};

use crate::jetstream::worker::Worker;
use crate::support::js_api::error_of;
use crate::support::{TIMEOUT, shard_suite, skip_on_peer, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => { streams_are_told_of_when_committed, consumers_are_told_of_when_committed, a_fast_batch_that_ends_with_a_duplicate_waits_for_its_messages });

/// Makes a change and then further requests while the disk takes no writes. Their answers, of which `errors` are the
/// numbers, and one advisory come only when it does again.
fn assert_all_wait(worker: &mut Worker, change: (&str, Value), requests: &[(&str, Value)], errors: &[u64]) {
    let frame = |(call, body): &(&str, Value)| {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        format!("PUB $JS.API.{call} held {}\r\n{body}\r\n", body.len())
    };
    let mut client = worker.server.requester();
    client.subscribe("held", "answers");
    client.subscribe("$JS.EVENT.ADVISORY.*.*.>", "advisories");
    worker.server.limit_file_size(0);
    client.send(frame(&change));
    client.expect_silence(Duration::from_millis(200));
    client.send(requests.iter().map(frame).collect::<String>());
    client.expect_silence(Duration::from_millis(200));
    assert_eq!(worker.api.messages("M"), 0, "another stream is not held up");
    worker.server.limit_file_size(libc::RLIM_INFINITY);
    let answers = client.next_msgs(requests.len() + 2).into_iter().map(|answer| answer.text().parse().expect("JSON"));
    let mut found: Vec<_> = answers.map(|answer| error_of(&answer)).filter(|error| *error > 0).collect();
    found.sort_unstable();
    assert_eq!(found, errors, "{change:?}");
}

fn start(shards: usize) -> Worker {
    let mut worker = Worker::start(shards, "limits");
    worker.api.create_stream("M", &json!({"storage": "memory"}));
    worker
}

fn streams_are_told_of_when_committed(shards: usize) {
    let worker = &mut start(shards);
    let lists = [("STREAM.NAMES", Value::Null), ("STREAM.LIST", Value::Null), ("STREAM.INFO.A", Value::Null)];
    let clashes = [
        ("STREAM.CREATE.A", json!({"name": "A", "subjects": ["other"]})),
        ("STREAM.CREATE.B", json!({"name": "B", "subjects": ["A"]})),
        ("CONSUMER.NAMES.A", Value::Null),
    ];
    assert_all_wait(
        worker,
        ("STREAM.CREATE.A", json!({"name": "A"})),
        &[&lists[..], &clashes].concat(),
        &[10058, 10065],
    );
    let misses = [("STREAM.DELETE.A", Value::Null), ("STREAM.MSG.GET.A", json!({"seq": 1}))];
    assert_all_wait(worker, ("STREAM.DELETE.A", Value::Null), &[&lists[..], &misses].concat(), &[10059; 3]);
}

fn consumers_are_told_of_when_committed(shards: usize) {
    let worker = &mut start(shards);
    let create = |max_deliver| {
        let config = json!({"durable_name": "c", "ack_policy": "explicit", "max_deliver": max_deliver});
        ("CONSUMER.CREATE.S.c", json!({"stream_name": "S", "action": "create", "config": config}))
    };
    let reads =
        ["CONSUMER.NAMES.S", "CONSUMER.LIST.S", "CONSUMER.INFO.S.c", "STREAM.INFO.S"].map(|call| (call, Value::Null));
    assert_all_wait(worker, create(1), &[&reads[..], &[create(2)]].concat(), &[10148]);
    assert_all_wait(worker, ("CONSUMER.DELETE.S.c", Value::Null), &reads, &[10014]);
}

fn a_fast_batch_that_ends_with_a_duplicate_waits_for_its_messages(shards: usize) {
    let Worker { api, server, .. } = &mut start(shards);
    api.create_stream("A", &json!({"allow_batched": true}));
    api.ask_with("A", &["Nats-Msg-Id: 1"], "");
    api.0.subscribe("fast.b.10.fail.2.2.$FI", "end");
    server.limit_file_size(0);
    api.send_with("A", "fast.b.10.fail.1.0.$FI", &["Nats-Msg-Id: 2"], "");
    api.send_with("A", "fast.b.10.fail.2.2.$FI", &["Nats-Msg-Id: 1"], "");
    api.0.expect_silence(Duration::from_millis(200));
    server.limit_file_size(libc::RLIM_INFINITY);
    assert!(api.0.next_msg().text().contains(r#""count":2"#));
}

#[test]
fn a_server_is_alive_but_not_ready_while_its_disk_fails() {
    skip_on_peer("its probes do not look at the disk");
    let Worker { server, api, .. } = &mut Worker::start(1, "limits");
    let statuses = || {
        ["", "?js-server-only=true", "?js-enabled-only=true"]
            .map(|query| server.get(&format!("/healthz{query}")).status)
    };
    server.limit_file_size(0);
    api.0.send("PUB s.a 0\r\n\r\n");
    wait_until("it is not ready", TIMEOUT, || statuses() == [503, 503, 200]);
    server.limit_file_size(libc::RLIM_INFINITY);
    wait_until("it is ready again", TIMEOUT, || statuses() == [200; 3]);
}
