//! Lengths, numbers and times at the ends of their ranges work or are refused by name, also after a restart.

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::{JsApi, error_of};
use crate::support::{TIMEOUT, shard_suite, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    subjects_in_bodies_are_bounded, a_mirror_follows_any_jump, far_times_keep_their_meaning,
    numbers_of_fast_batches_are_bounded, limits_of_the_stream_are_filled_in_unless_pedantic
});

const CONFIG: &str = "jetstream { store_dir: jetstream }";

fn subjects_in_bodies_are_bounded(shards: usize) {
    let config = Config::new(CONFIG);
    let mut server = config.server().shards(shards).start();
    let mut api = JsApi::new(server.requester());
    let longest = "a.".repeat(7679) + "xx";
    let long = format!("{longest}x");
    let check = |answer: Value, field: &str| {
        assert_eq!(answer["error"]["description"], format!("{field} is too long, maximum allowed is 15360"));
    };
    for (field, more) in [
        ("stream subject", json!({"subjects": [long]})),
        ("republish destination", json!({"republish": {"src": "A", "dest": long}})),
        ("transform destination", json!({"subject_transform": {"src": "A", "dest": long}})),
        ("source name", json!({"sources": [{"name": long}]})),
        ("filter subject", json!({"sources": [{"name": "B", "filter_subject": long}]})),
        ("transform source", json!({"sources": [{"name": "B", "subject_transforms": [{"src": long}]}]})),
        ("api prefix", json!({"mirror": {"name": "B", "external": {"api": long}}})),
        ("deliver subject", json!({"mirror": {"name": "B", "consumer": {"name": "c", "deliver_subject": long}}})),
    ] {
        check(api.create_stream("A", &more), field);
    }
    assert_eq!(error_of(&api.create_stream("A", &json!({"subjects": [longest]}))), 0);
    for member in ["deliver_subject", "deliver_group", "filter_subject"] {
        check(api.create_consumer("A", "c", &json!({member: long})), &member.replace('_', " "));
    }
    check(api.request("STREAM.SNAPSHOT.A", &json!({"deliver_subject": long})), "snapshot failed: deliver subject");
    server.restart_same_port();
    let mut api = JsApi::new(server.requester());
    assert_eq!(error_of(&api.create_stream("B", &json!({"subjects": [longest]}))), 10065);
    api.expect("STREAM.DELETE.A", &Value::Null);
}

fn a_mirror_follows_any_jump(shards: usize) {
    const FAR: u64 = 1_700_000_000_000_000;
    let config = Config::new(CONFIG);
    let mut server = config.server().shards(shards).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("M", &json!({"subjects": [], "mirror": {"name": "A"}}));
    for first in [FAR, 2 * FAR] {
        api.request("STREAM.DELETE.A", &Value::Null);
        api.create_stream("A", &json!({"first_seq": first}));
        api.store("A", 2);
        // Otherwise the mirror would wait for the heartbeats of the deleted stream.
        server.restart_same_port();
        api = JsApi::new(server.requester());
        wait_until("both are copied", TIMEOUT, || api.stream_state("M")["last_seq"] == first + 1);
    }
    let state = api.stream_state("M");
    assert_eq!([&state["messages"], &state["first_seq"], &state["num_deleted"]], [4, FAR, FAR - 2]);
    // Read back from the log, and then from a checkpoint.
    for signal in [libc::SIGKILL, libc::SIGTERM] {
        server.signal(signal);
        server.wait_exit(TIMEOUT).expect("the server should end");
        server.restart_same_port();
        assert_eq!(JsApi::new(server.requester()).stream_state("M"), state);
    }
}

fn far_times_keep_their_meaning(shards: usize) {
    const NEVER: &str = "9999-12-31T23:59:59Z";
    let config = Config::new(CONFIG);
    let mut server = config.server().shards(shards).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("A", &json!({"subjects": ["a.*"], "allow_msg_schedules": true}));
    for (subject, when) in [("a.every", "@every 2400000h"), ("a.at", &format!("@at {NEVER}"))] {
        let answer = api.ask_with(subject, &[&format!("Nats-Schedule: {when}"), "Nats-Schedule-Target: a.t"], "");
        assert_eq!(error_of(&answer), 0, "{when}");
    }
    let starts = [("0001-01-01T00:00:00Z", 2), ("1600-01-01T00:00:00Z", 2), (NEVER, 0)];
    for _ in 0..2 {
        for (time, pending) in starts {
            let start = json!({"deliver_policy": "by_start_time", "opt_start_time": time});
            assert_eq!(api.create_consumer("A", &time[..4], &start)["num_pending"], pending, "{time}");
        }
        server.restart_same_port();
        api = JsApi::new(server.requester());
    }
    assert_eq!(api.expect("CONSUMER.PAUSE.A.1600", &json!({"pause_until": NEVER}))["paused"], true);
    assert_eq!(api.stream_state("A")["last_seq"], 2, "no schedule was due");
}

fn numbers_of_fast_batches_are_bounded(shards: usize) {
    let server = Config::new(CONFIG).server().shards(shards).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("A", &json!({"allow_batched": true}));
    api.0.subscribe("r.>", "r");
    api.0.send("PUB A r.id.10.ok.1.0.$FI 0\r\n\r\n");
    api.0.next_msg();
    api.0.send(format!("PUB A r.id.10.ok.{}.4.$FI 0\r\n\r\n", u64::MAX));
    assert!(api.0.next_msg().text().contains("batch publish pattern is invalid"));
}

fn limits_of_the_stream_are_filled_in_unless_pedantic(shards: usize) {
    let server = Config::new(CONFIG).server().shards(shards).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("A", &json!({"consumer_limits": {"max_ack_pending": 20, "inactive_threshold": 2_000_000_000}}));
    assert_eq!(api.create_consumer("A", "c", &json!({"ack_policy": "none"}))["config"]["max_ack_pending"], 20);
    for (config, member) in [(json!({}), "max_ack_pending"), (json!({"max_ack_pending": 1}), "inactive_threshold")] {
        let request = json!({"stream_name": "A", "config": config, "pedantic": true});
        let text = format!("pedantic mode: {member} must be set if it's configured in stream limits");
        assert_eq!(api.refusal("CONSUMER.CREATE.A.p", &request), (10157, text));
    }
}
