//! What a stream has copied, what a time finds and who waits for messages, when messages, servers or clients have gone.

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{TIMEOUT, shard_suite, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    taken_copies_are_not_copied_again,
    a_time_finds_its_message_between_deleted_ones,
    who_has_gone_holds_no_place,
    buckets_are_reached_by_the_domain,
});

fn taken_copies_are_not_copied_again(shards: usize) {
    let config = Config::new("jetstream { store_dir: jetstream }");
    let mut server = config.server().shards(shards).start();
    let mut api = JsApi::new(server.connect().login(&json!({"verbose": false})));
    let number = |state: Value, member: &str| state["state"][member].as_u64().expect("a number");
    api.create_stream("A", &Value::Null);
    let queue = json!({"subjects": [], "retention": "workqueue", "sources": [{"name": "A"}]});
    assert_eq!(api.create_stream("Q", &queue)["error"], Value::Null);
    api.store("A", 5);
    wait_until("all are copied", TIMEOUT, || number(api.expect("STREAM.INFO.Q", &Value::Null), "messages") == 5);
    api.expect("STREAM.PURGE.Q", &Value::Null);
    server.restart_same_port();
    let mut api = JsApi::new(server.connect().login(&json!({"verbose": false})));
    api.store("A", 1);
    wait_until("the new one is copied", TIMEOUT, || number(api.expect("STREAM.INFO.Q", &Value::Null), "messages") > 0);
    let state = api.expect("STREAM.INFO.Q", &Value::Null);
    assert_eq!((number(state.clone(), "messages"), number(state, "last_seq")), (1, 6));
}

fn a_time_finds_its_message_between_deleted_ones(shards: usize) {
    let server = Config::new("jetstream { store_dir: jetstream }").server().shards(shards).start();
    let mut api = JsApi::new(server.connect().login(&json!({"verbose": false})));
    api.create_stream("S", &Value::Null);
    api.store("S", 60);
    let times = (1..=60).map(|seq| {
        let found = api.expect("STREAM.MSG.GET.S", &json!({ "seq": seq }));
        (seq, found["message"]["time"].clone())
    });
    let times = times.collect::<Vec<_>>();
    for seq in (1..=60).filter(|seq| seq % 3 == 0) {
        api.expect("STREAM.MSG.DELETE.S", &json!({ "seq": seq }));
    }
    for (seq, time) in &times[..59] {
        let found = api.expect("STREAM.MSG.GET.S", &json!({ "start_time": time }));
        assert_eq!(found["message"]["seq"], if seq % 3 == 0 { seq + 1 } else { *seq }, "at the time of {seq}");
    }
}

fn who_has_gone_holds_no_place(shards: usize) {
    let server = Config::new("jetstream { store_dir: jetstream }").server().shards(shards).start();
    let mut api = JsApi::new(server.connect().login(&json!({"verbose": false})));
    api.create_stream("S", &Value::Null);
    api.create_consumer("S", "C", &json!({"max_waiting": 4}));
    let waiting = |api: &mut JsApi| api.expect("CONSUMER.INFO.S.C", &Value::Null)["num_waiting"].clone();
    let ask =
        |inbox: &str| format!("PUB $JS.API.CONSUMER.MSG.NEXT.S.C {inbox} 25\r\n{{\"expires\":3000000000000}}\r\n");
    let mut gone = server.connect().login(&json!({"verbose": false}));
    gone.subscribe("gone", "1");
    gone.send(ask("gone").repeat(4));
    gone.fence();
    wait_until("four wait", TIMEOUT, || waiting(&mut api) == 4);
    drop(gone);
    wait_until("none waits", TIMEOUT, || waiting(&mut api) == 0);
    let mut gone = server.connect().login(&json!({"verbose": false}));
    gone.subscribe("gone", "1");
    gone.send(ask("gone").repeat(4));
    gone.fence();
    wait_until("four wait", TIMEOUT, || waiting(&mut api) == 4);
    gone.send("UNSUB 1\r\n");
    gone.fence();
    let mut here = server.connect().login(&json!({"verbose": false, "headers": true}));
    here.subscribe("here", "1");
    here.send(ask("here"));
    here.fence();
    api.store("S", 1);
    assert_eq!(here.next_msg().text(), "x");
}

fn buckets_are_reached_by_the_domain(shards: usize) {
    let server = Config::new("jetstream { store_dir: jetstream, domain: hub }").server().shards(shards).start();
    let options = json!({"verbose": false, "headers": true, "no_responders": true});
    let mut api = JsApi::new(server.connect().login(&options));
    api.create_stream("KV_b", &json!({"subjects": ["$KV.b.>"], "max_msgs_per_subject": 1}));
    assert_eq!(api.ask("$JS.hub.API.$KV.b.a", "1"), json!({"stream": "KV_b", "domain": "hub", "seq": 1}));
    api.0.send("PUB $JS.hub.API.NOTHING _JS 0\r\n\r\n");
    let refusal = api.0.next_msg().headers.expect("a status");
    assert!(refusal.starts_with(b"NATS/1.0 503"), "{}", refusal.escape_ascii());
}
