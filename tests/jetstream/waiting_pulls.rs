//! A pull request that waits is told why it ends, and extreme numbers in it mean what they say.

use serde_json::{Value, json};

use crate::jetstream::worker::{HOUR, MS, Worker, request, status};
use crate::support::{TIMEOUT, shard_suite, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    a_shutdown_is_announced,
    no_wait_ends_at_max_ack_pending,
    no_wait_ends_during_a_pause,
    the_largest_numbers_are_served,
    a_departed_client_keeps_no_consumer_active,
});

fn a_shutdown_is_announced(shards: usize) {
    let mut worker = Worker::start(shards, "limits");
    worker.consumer("C", &Value::Null);
    let mut clients: Vec<_> = (0..shards).map(|shard| worker.server.requester_on(shard)).collect();
    for (index, client) in clients.iter_mut().enumerate() {
        client.send(format!("SUB in.{index} 1\r\nPUB $JS.API.CONSUMER.MSG.NEXT.S.C in.{index} 1\r\n7\r\n"));
    }
    wait_until("all wait", TIMEOUT, || worker.info("C")["num_waiting"] == shards);
    worker.server.signal(libc::SIGTERM);
    for client in &mut clients {
        let headers = String::from_utf8(client.next_msg().headers.expect("a status")).expect("text");
        assert_eq!(
            headers,
            "NATS/1.0 409 Server Shutdown\r\nNats-Pending-Messages: 7\r\nNats-Pending-Bytes: 0\r\n\r\n"
        );
    }
}

fn no_wait_ends_at_max_ack_pending(shards: usize) {
    let mut worker = Worker::start(shards, "limits");
    worker.consumer("C", &json!({"max_ack_pending": 1}));
    worker.api.store("s.a", 2);
    let pull = json!({"batch": 5, "no_wait": true, "expires": HOUR, "idle_heartbeat": 200 * MS});
    assert_eq!(worker.pull("C", &pull).text(), "x");
    assert_eq!(status(&worker.api.0.next_msg()), "404 No Messages");
}

fn no_wait_ends_during_a_pause(shards: usize) {
    let mut worker = Worker::start(shards, "limits");
    worker.consumer("C", &json!({"pause_until": "2200-01-01T00:00:00Z"}));
    worker.api.store("s.a", 1);
    assert_eq!(status(&worker.pull("C", &json!({"no_wait": true}))), "404 No Messages");
}

fn the_largest_numbers_are_served(shards: usize) {
    const MAX: i64 = i64::MAX;
    let mut worker = Worker::start(shards, "limits");
    worker.consumer("C", &Value::Null);
    worker.consumer("small", &json!({"max_batch": 5}));
    worker.api.store("s.a", 3);
    let pull = json!({"batch": MAX, "max_bytes": MAX, "expires": MAX, "idle_heartbeat": MAX / 2});
    assert_eq!(status(&worker.pull("small", &pull)), "409 Exceeded MaxRequestBatch of 5");
    worker.api.0.send(request("$JS.API.CONSUMER.MSG.NEXT.S.C", &pull.to_string()));
    assert!(worker.api.0.next_msgs(3).iter().all(|message| message.text() == "x"));
    assert_eq!(worker.info("C")["num_waiting"], 1);
}

fn a_departed_client_keeps_no_consumer_active(shards: usize) {
    let mut worker = Worker::start(shards, "limits");
    for (name, threshold) in [("stays", 1000 * MS), ("leaves", 1000 * MS), ("updated", 0)] {
        worker.consumer(name, &json!({"inactive_threshold": threshold}));
        let pull = format!("PUB $JS.API.CONSUMER.MSG.NEXT.S.{name} {name} 1\r\n1\r\n");
        worker.api.0.send(format!("SUB {name} {name}\r\n{pull}"));
        assert_eq!(worker.info(name)["num_waiting"], 1);
    }
    worker.consumer("updated", &json!({"inactive_threshold": 1000 * MS}));
    worker.api.0.send("UNSUB leaves\r\nUNSUB updated\r\n");
    // Asking for the consumer's info would drop the request.
    wait_until("two consumers are deleted", TIMEOUT, || {
        worker.api.expect("CONSUMER.NAMES.S", &Value::Null)["consumers"] == json!(["stays"])
    });
}

#[test]
fn a_bare_number_needs_no_priority_group() {
    let mut worker = Worker::start(1, "limits");
    worker.consumer("c", &json!({"priority_policy": "pinned_client", "priority_groups": ["a"]}));
    worker.api.ask("s.a", "job");
    assert_eq!(worker.pull("c", &json!(1)).text(), "job");
}

#[test]
fn max_bytes_does_not_count_a_payload_that_is_not_sent() {
    let mut worker = Worker::start(1, "limits");
    worker.consumer("C", &json!({"headers_only": true}));
    worker.reply("s.a", &"x".repeat(5000));
    let message = worker.pull("C", &json!(1));
    let headers = message.headers.expect("they tell the size");
    let sent = message.subject.len() + message.reply.expect("a delivery").len() + headers.len();
    worker.consumer("D", &json!({"headers_only": true}));
    assert_eq!(
        status(&worker.pull("D", &json!({"batch": 1, "max_bytes": sent - 1}))),
        "409 Message Size Exceeds MaxBytes"
    );
    assert_eq!(worker.pull("D", &json!({"batch": 1, "max_bytes": sent})).headers, Some(headers));
}
