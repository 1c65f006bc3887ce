//! Readers never meet half a change: a key that is being overwritten has a value for every way of reading.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use serde_json::{Value, json};

use crate::jetstream::worker::{Worker, request, seq_of, status};
use crate::support::js_api::error_of;
use crate::support::{Client, TIMEOUT, shard_suite};

shard_suite!(one_shard = 1, two_shards = 2 => {
    gets_and_new_watchers_find_every_key,
    a_watcher_hears_of_a_key_that_changes_faster_than_the_disk_flushes,
    a_backup_has_the_keys_that_are_overwritten_meanwhile,
    what_an_async_stream_has_acknowledged_can_be_read,
    what_a_rollup_has_replaced_stays_away_after_a_kill,
    an_acknowledgement_does_not_hold_up_the_state,
});

/// With the bucket `K`, whose keys `k.0` to `k.9` have values.
fn bucket(shards: usize, history: u64) -> Worker {
    let mut worker = Worker::start(shards, "limits");
    let config = json!({"subjects": ["k.*"], "max_msgs_per_subject": history, "discard": "new", "allow_direct": true,
        "allow_rollup_hdrs": true});
    worker.api.create_stream("K", &config);
    (0..10).for_each(|key| worker.api.store(&format!("k.{key}"), 1));
    worker
}

/// Runs `read` while another client overwrites `k.0`.
fn while_overwritten(worker: &mut Worker, read: impl FnOnce(&mut Worker) + Send) {
    let (mut writer, is_done) = (worker.server.requester(), AtomicBool::new(false));
    writer.subscribe("written", "1");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                writer.send("PUB k.0 written 1\r\nv\r\n");
                writer.next_msg();
            }
        });
        let outcome = scope.spawn(|| read(worker)).join();
        is_done.store(true, Ordering::Relaxed);
        outcome.expect("the reader finds what it looks for");
    });
}

/// Creates a consumer as key-value clients do. Returns its client, and how many initial values it is promised.
fn watch(worker: &mut Worker, filter: &str) -> (Client, u64) {
    let mut client = worker.server.requester();
    let inbox = format!("watcher.{}", client.cid());
    client.subscribe(&inbox, "1");
    let config = json!({"deliver_subject": inbox, "filter_subject": filter, "deliver_policy": "last_per_subject",
        "ack_policy": "none", "mem_storage": true});
    let info = worker.api.expect("CONSUMER.CREATE.K", &json!({"stream_name": "K", "config": config}));
    (
        client,
        info["num_pending"].as_u64().expect("a number") + info["delivered"]["consumer_seq"].as_u64().expect("a number"),
    )
}

fn gets_and_new_watchers_find_every_key(shards: usize) {
    for history in [1, 5] {
        while_overwritten(&mut bucket(shards, history), |worker| {
            for _ in 0..40 {
                worker.api.0.send(request("$JS.API.DIRECT.GET.K.k.0", ""));
                assert_eq!(status(&worker.api.0.next_msg()), "");
                worker.api.expect("STREAM.MSG.GET.K", &json!({"last_by_subj": "k.0"}));
                assert!(watch(worker, "k.0").1 > 0, "history {history}");
                let (mut watcher, _) = watch(worker, "k.*");
                let mut keys = std::collections::HashSet::new();
                while keys.len() < 10 {
                    let value = watcher.next_msg();
                    keys.insert(value.subject);
                    assert!(keys.len() == 10 || !value.reply.expect("a delivery").ends_with(".0"), "only {keys:?}");
                }
            }
        });
    }
}

fn a_watcher_hears_of_a_key_that_changes_faster_than_the_disk_flushes(shards: usize) {
    let mut worker = bucket(shards, 1);
    let (mut watcher, _) = watch(&mut worker, "k.0");
    let (mut writer, mut values) = (worker.server.requester(), 0);
    writer.subscribe("written", "1");
    // Each acknowledgement brings the next value, so some are always under way, and a slow server is not overrun.
    writer.send("PUB k.0 written 1\r\nv\r\n".repeat(50));
    let begun = Instant::now();
    while values < 20 {
        assert!(begun.elapsed() < TIMEOUT, "only {values} values have come while the key is written");
        writer.next_msg();
        writer.send("PUB k.0 written 1\r\nv\r\n");
        values += watcher.messages_to_fence().len();
    }
}

fn a_backup_has_the_keys_that_are_overwritten_meanwhile(shards: usize) {
    let mut worker = bucket(shards, 1);
    let mut random = fastrand::Rng::with_seed(1);
    for key in 0..100 {
        worker.api.ask(&format!("k.{key}"), &(0..10_000).map(|_| random.alphanumeric()).collect::<String>());
    }
    let mut receiver = worker.server.requester();
    receiver.subscribe("backup", "1");
    let begun = worker
        .api
        .expect("STREAM.SNAPSHOT.K", &json!({"deliver_subject": "backup", "chunk_size": 65536, "window_size": 65536}));
    (90..100).for_each(|key| worker.api.store(&format!("k.{key}"), 1));
    let mut chunks = Vec::new();
    while let Some(chunk) = Some(receiver.next_msg()).filter(|chunk| !chunk.payload.is_empty()) {
        chunk.reply.iter().for_each(|reply| receiver.publish(reply, ""));
        chunks.push(chunk.payload);
    }
    worker.api.expect("STREAM.DELETE.K", &Value::Null);
    let begun = worker.api.expect("STREAM.RESTORE.K", &json!({"config": begun["config"], "state": begun["state"]}));
    let subject = begun["deliver_subject"].as_str().expect("a subject");
    for chunk in chunks {
        worker.api.0.send([format!("PUB {subject} _JS {}\r\n", chunk.len()).as_bytes(), &chunk, b"\r\n"].concat());
        worker.api.0.next_msg();
    }
    assert_eq!(worker.api.ask(subject, "")["state"]["messages"], 100);
}

fn what_an_async_stream_has_acknowledged_can_be_read(shards: usize) {
    let Worker { api, .. } = &mut Worker::start(shards, "limits");
    api.create_stream("A", &json!({"persist_mode": "async"}));
    api.create_consumer("A", "c", &json!({"ack_policy": "none"}));
    for _ in 0..10 {
        let seq = api.ask("A", "fetched")["seq"].take();
        api.0.send(request("$JS.API.CONSUMER.MSG.NEXT.A.c", r#"{"batch":1,"no_wait":true}"#));
        assert_eq!(json!(seq_of(&api.0.next_msg().reply.expect("a delivery"))), seq);
        let seq = api.ask("A", "read")["seq"].take();
        assert_eq!(error_of(&api.request("STREAM.MSG.GET.A", &json!({"seq": seq}))), 0);
        api.expect("STREAM.MSG.DELETE.A", &json!({"seq": seq, "no_erase": true}));
    }
}

fn what_a_rollup_has_replaced_stays_away_after_a_kill(shards: usize) {
    let mut worker = Worker::start(shards, "limits");
    worker.api.create_stream("A", &json!({"allow_rollup_hdrs": true}));
    for bytes in [1, 260_000, 520_000, 1_040_000] {
        worker.api.store("A", 30);
        worker.api.ask_with("A", &["Nats-Rollup: sub"], &"x".repeat(bytes));
        worker.restart(libc::SIGKILL);
        assert_eq!(worker.api.messages("A"), 1, "{bytes}");
    }
}

fn an_acknowledgement_does_not_hold_up_the_state(shards: usize) {
    let mut worker = Worker::start(shards, "workqueue");
    worker.consumer("c", &json!({}));
    let delays = (0..15).map(|_| {
        worker.api.store("s.a", 1);
        let subject = worker.fetch("c");
        worker.api.0.publish(&subject, "");
        worker.api.0.expect_nothing();
        let begun = Instant::now();
        worker.messages();
        begun.elapsed()
    });
    // A removal that nobody waits for is flushed after 100 ms. The quickest third is safe from a busy machine.
    assert!(delays.filter(|delay| delay.as_millis() < 70).count() >= 5);
}
