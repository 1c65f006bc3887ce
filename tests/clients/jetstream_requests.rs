//! Requests to JetStream as the `nats` command and the Go client send them, with the answers that they rely on.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::{JsApi, error_of};
use crate::support::replicated::replicas;
use crate::support::{Server, TIMEOUT, shard_suite, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    flow_control_acknowledges,
    batches_have_the_limits_of_the_configuration,
    events_name_the_domain,
    a_push_consumer_begins_by_itself,
    a_purge_by_subject_is_answered_by_itself,
    a_message_is_deleted_once,
    an_unnamed_consumer_is_shown_without_a_name,
    the_first_fixed_setting_of_a_consumer_is_named,
    a_paused_consumer_rests_until_it_is_resumed,
    a_pause_ends_by_itself,
    a_push_consumer_ends_soon_after_its_receiver,
    an_account_can_use_the_streams_of_another_one,
});

fn server(shards: usize) -> Server {
    Server::builder().shards(shards).args(&["-js", "-sd", "store"]).start()
}

/// What a receiver says of the flow acknowledges all up to a message, and nothing else does.
fn flow_control_acknowledges(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.requester());
    api.expect("STREAM.CREATE.Q", &json!({ "name": "Q", "retention": "workqueue" }));
    api.store("Q", 5);
    let mut receiver = server.requester();
    receiver.subscribe("d", "1");
    receiver.fence();
    let config =
        json!({ "durable_name": "C", "deliver_subject": "d", "ack_policy": "flow_control", "max_ack_pending": 3 });
    api.expect("CONSUMER.CREATE.Q.C", &json!({ "stream_name": "Q", "config": config }));
    let mut last = 0;
    while last < 5 {
        let message = receiver.next_msg();
        let reply = message.reply.clone().unwrap_or_default();
        if reply.starts_with("$JS.ACK.") {
            last += 1;
            // No acknowledgement of its own.
            receiver.publish(&reply, "+ACK");
        } else if reply.starts_with("$JS.FC.") {
            let headers = format!("NATS/1.0\r\nNats-Last-Consumer: {last}\r\nNats-Last-Stream: {last}\r\n\r\n");
            let size = headers.len();
            assert_eq!(last, 3, "as many as may wait");
            assert_eq!(api.expect("STREAM.INFO.Q", &Value::Null)["state"]["messages"], 5);
            receiver.send(format!("HPUB {reply} {size} {size}\r\n{headers}\r\n"));
        }
    }
    wait_until("three messages have gone", TIMEOUT, || {
        api.expect("STREAM.INFO.Q", &Value::Null)["state"]["messages"] == 2
    });
    let info = api.expect("CONSUMER.INFO.Q.C", &Value::Null);
    assert_eq!((&info["ack_floor"]["stream_seq"], &info["num_ack_pending"]), (&json!(3), &json!(2)));
    // When nothing more comes the receiver is asked too.
    let asked = std::iter::repeat_with(|| receiver.next_msg().reply.unwrap_or_default());
    assert!(asked.take(3).any(|reply| reply.starts_with("$JS.FC.")));
}

/// Of the server, not of one core.
fn batches_have_the_limits_of_the_configuration(shards: usize) {
    let limits = "max_inflight_per_stream: 2, max_inflight_total: 3, max_msgs: 2, timeout: 10s";
    let config = Config::new(&format!("jetstream {{ store_dir: store, limits {{ batch {{ {limits} }} }} }}"));
    let server = config.server().shards(shards).start();
    let mut requester = JsApi::new(server.requester());
    for name in ["A", "B", "C"] {
        requester.expect(&format!("STREAM.CREATE.{name}"), &json!({ "name": name, "allow_atomic": true }));
    }
    let mut part = |stream: &str, id: &str, number: u32| {
        let headers = format!("NATS/1.0\r\nNats-Batch-Id: {id}\r\nNats-Batch-Sequence: {number}\r\n\r\n");
        let bytes = headers.len();
        requester.0.send(format!("HPUB {stream} _JS {bytes} {}\r\n{headers}x\r\n", bytes + 1));
        let answer = requester.0.next_msg();
        serde_json::from_str::<Value>(answer.text()).map_or(0, |answer| error_of(&answer))
    };
    assert_eq!([part("A", "1", 1), part("A", "2", 1), part("A", "3", 1)], [0, 0, 10210], "two of a stream");
    assert_eq!([part("B", "1", 1), part("C", "1", 1)], [0, 10210], "three of all");
    assert_eq!([part("B", "1", 2), part("B", "1", 3)], [0, 10199], "two messages");
    assert_eq!(part("C", "1", 1), 0, "the one before has ended");
}

fn events_name_the_domain(shards: usize) {
    let config = Config::new("jetstream { store_dir: store, domain: hub }");
    let server = config.server().shards(shards).start();
    let mut listener = server.client();
    // A cluster tells of its elections first.
    listener.subscribe(
        if replicas().is_some() { "$JS.EVENT.ADVISORY.STREAM.CREATED.>" } else { "$JS.EVENT.ADVISORY.>" },
        "1",
    );
    listener.fence();
    JsApi::new(server.client()).expect("STREAM.CREATE.A", &json!({ "name": "A" }));
    let event = listener.next_msg();
    let told: Value = serde_json::from_str(event.text()).expect("events should be JSON");
    assert_eq!((&*event.subject, &told["domain"]), ("$JS.EVENT.ADVISORY.STREAM.CREATED.A", &json!("hub")));
}

/// Nothing else has to happen on the server before the first message comes. With a filter, the messages have to be
/// counted before the consumer can be told of.
fn a_push_consumer_begins_by_itself(shards: usize) {
    let server = server(shards);
    let mut requester = JsApi::new(server.client());
    requester.expect("STREAM.CREATE.A", &json!({ "name": "A", "subjects": ["a.*"], "storage": "memory" }));
    requester.store("a.b", 1);
    let mut receiver = server.client();
    receiver.subscribe("to", "1");
    let config = json!({ "deliver_subject": "to", "ack_policy": "none", "filter_subject": "a.b" });
    requester.expect("CONSUMER.CREATE.A", &json!({ "stream_name": "A", "config": config }));
    assert_eq!(receiver.next_msg().subject, "a.b");
}

/// Nor before a purge is answered that has to look for its messages.
fn a_purge_by_subject_is_answered_by_itself(shards: usize) {
    let server = server(shards);
    let mut requester = JsApi::new(server.client());
    requester.expect("STREAM.CREATE.A", &json!({ "name": "A", "subjects": ["a.*"], "storage": "memory" }));
    requester.store("a.b", 5);
    requester.store("a.c", 1);
    assert_eq!(requester.expect("STREAM.PURGE.A", &json!({ "filter": "a.b" }))["purged"], 5);
    assert_eq!(requester.expect("STREAM.INFO.A", &json!({}))["state"]["messages"], 1);
}

/// Whoever deletes a message again hears that it is gone, in the words for its place in the stream.
fn a_message_is_deleted_once(shards: usize) {
    let server = server(shards);
    let mut requester = JsApi::new(server.client());
    for storage in ["file", "memory"] {
        requester.expect(&format!("STREAM.CREATE.{storage}"), &json!({ "name": storage, "storage": storage }));
        requester.store(storage, 3);
        let call = format!("STREAM.MSG.DELETE.{storage}");
        for seq in [1, 3] {
            requester.expect(&call, &json!({ "seq": seq }));
        }
        let refusals = [1, 3, 4].map(|seq| requester.refusal(&call, &json!({ "seq": seq })));
        let between = |seq| (10043, format!("sequence {seq} not found"));
        let expected = match storage {
            "file" => [(10057, "no message found".into()), between(3), (10057, "stream store EOF".into())],
            _ => [1, 3, 4].map(between),
        };
        assert_eq!(refusals, expected, "{storage}");
    }
}

/// The name that the server gives stands beside the configuration, not in it.
fn an_unnamed_consumer_is_shown_without_a_name(shards: usize) {
    let server = server(shards);
    let mut requester = JsApi::new(server.client());
    requester.expect("STREAM.CREATE.A", &json!({ "name": "A" }));
    let mut create = |config| requester.expect("CONSUMER.CREATE.A", &json!({ "stream_name": "A", "config": config }));
    let unnamed = create(json!({ "ack_policy": "explicit" }));
    assert_eq!(unnamed["name"].as_str().map(str::len), Some(8));
    assert_eq!(unnamed["config"]["name"], Value::Null);
    let named = create(json!({ "ack_policy": "explicit", "name": "C" }));
    assert_eq!((&named["name"], &named["config"]["name"]), (&json!("C"), &json!("C")));
}

/// Where a change touches several settings that are fixed, clients show the error for the first of them.
fn the_first_fixed_setting_of_a_consumer_is_named(shards: usize) {
    let server = server(shards);
    let mut requester = JsApi::new(server.client());
    requester.expect("STREAM.CREATE.A", &json!({ "name": "A" }));
    let mut config = json!({ "durable_name": "C", "ack_policy": "explicit" });
    requester.expect("CONSUMER.CREATE.A.C", &json!({ "stream_name": "A", "config": config }));
    let changes = [
        ("replay_policy", json!("original"), "replay policy can not be updated"),
        ("ack_policy", json!("all"), "ack policy can not be updated"),
        ("mem_storage", json!(true), "storage type can not be updated"),
        ("deliver_policy", json!("new"), "deliver policy can not be updated"),
    ];
    for (key, value, text) in changes {
        config[key] = value;
        let refusal = requester.refusal("CONSUMER.CREATE.A.C", &json!({ "stream_name": "A", "config": config }));
        assert_eq!(refusal, (10012, text.to_owned()));
    }
}

/// `nats consumer pause` and `nats consumer resume`.
fn a_paused_consumer_rests_until_it_is_resumed(shards: usize) {
    const NO_TIME: &str = "0001-01-01T00:00:00Z";
    const LATER: &str = "2200-01-01T00:00:00Z";
    let server = server(shards);
    let mut requester = JsApi::new(server.client());
    requester.expect("STREAM.CREATE.A", &json!({ "name": "A" }));
    let config = json!({ "durable_name": "C", "ack_policy": "explicit" });
    requester.expect("CONSUMER.CREATE.A.C", &json!({ "stream_name": "A", "config": config }));
    let mut advisories = server.client();
    advisories.subscribe("$JS.EVENT.ADVISORY.CONSUMER.PAUSE.>", "1");

    let paused = requester.expect("CONSUMER.PAUSE.A.C", &json!({ "pause_until": LATER }));
    assert_eq!((&paused["paused"], &paused["pause_until"]), (&json!(true), &json!(LATER)));
    let info = requester.expect("CONSUMER.INFO.A.C", &json!({}));
    assert_eq!((&info["paused"], &info["config"]["pause_until"]), (&json!(true), &json!(LATER)));
    assert_eq!(info["config"]["metadata"]["_nats.req.level"], "1");

    requester.store("A", 1);
    let mut receiver = server.client();
    receiver.subscribe("messages", "1");
    receiver.send("PUB $JS.API.CONSUMER.MSG.NEXT.A.C messages 1\r\n1\r\n");
    receiver.expect_nothing();
    // A change of the consumer leaves the pause as it is.
    let changed = json!({ "durable_name": "C", "ack_policy": "explicit", "description": "changed" });
    let info = requester.expect("CONSUMER.CREATE.A.C", &json!({ "stream_name": "A", "config": changed }));
    assert_eq!((&info["paused"], &info["config"]["pause_until"]), (&json!(true), &json!(LATER)));
    receiver.expect_nothing();

    let resumed = requester.expect("CONSUMER.PAUSE.A.C", &json!({}));
    assert_eq!((&resumed["paused"], &resumed["pause_until"]), (&json!(false), &json!(NO_TIME)));
    if !server.is_leat() {
        // The reference only goes on when another message arrives.
        requester.store("A", 1);
    }
    assert_eq!(receiver.next_msg().subject, "A");
    assert_eq!(requester.refusal("CONSUMER.PAUSE.A.D", &json!({})).0, 10014);
    let told = std::iter::repeat_with(|| {
        let advisory = serde_json::from_slice::<Value>(&advisories.next_msg().payload).expect("it should be JSON");
        (advisory["paused"].as_bool(), advisory["pause_until"].as_str().map(str::to_owned))
    });
    // The reference also tells of the pause when the consumer changes.
    let resumed = told.take(3).find(|(is_paused, _)| *is_paused == Some(false));
    assert_eq!(resumed, Some((Some(false), Some(NO_TIME.to_owned()))));
}

/// Whoever waits for messages gets them when the time has come, and whoever listens is told.
fn a_pause_ends_by_itself(shards: usize) {
    let server = server(shards);
    let mut requester = JsApi::new(server.client());
    requester.expect("STREAM.CREATE.A", &json!({ "name": "A" }));
    requester.store("A", 1);
    let mut advisories = server.client();
    advisories.subscribe("$JS.EVENT.ADVISORY.CONSUMER.PAUSE.>", "1");
    let until = SystemTime::now() + Duration::from_millis(300);
    let text = jiff::Timestamp::try_from(until).expect("the clock should be right").to_string();
    let config = json!({ "durable_name": "C", "ack_policy": "explicit", "pause_until": text });
    requester.expect("CONSUMER.CREATE.A.C", &json!({ "stream_name": "A", "config": config }));
    let mut receiver = server.client();
    receiver.subscribe("messages", "1");
    receiver.send("PUB $JS.API.CONSUMER.MSG.NEXT.A.C messages 1\r\n1\r\n");
    assert_eq!(receiver.next_msg().subject, "A");
    assert!(SystemTime::now() >= until, "nothing comes before the pause is over");
    for is_paused in [true, false] {
        let advisory: Value = serde_json::from_slice(&advisories.next_msg().payload).expect("it should be JSON");
        assert_eq!((&advisory["paused"], &advisory["pause_until"]), (&json!(is_paused), &json!(text)));
    }
}

/// Also if that leaves messages behind that it has not acknowledged.
fn a_push_consumer_ends_soon_after_its_receiver(shards: usize) {
    let server = server(shards);
    let mut requester = JsApi::new(server.client());
    assert_eq!(requester.expect("INFO", &json!({}))["api"]["total"], 0, "the first request does not count itself");
    requester.expect("STREAM.CREATE.A", &json!({ "name": "A" }));
    requester.store("A", 1);
    let mut receiver = server.client();
    receiver.subscribe("to", "1");
    let config = json!({ "deliver_subject": "to", "ack_policy": "explicit", "inactive_threshold": 50_000_000 });
    let made = requester.expect("CONSUMER.CREATE.A", &json!({ "stream_name": "A", "config": config }));
    let call = format!("CONSUMER.INFO.A.{}", made["name"].as_str().unwrap_or_default());
    assert_eq!(receiver.next_msg().subject, "A");
    requester.expect(&call, &json!({}));
    drop(receiver);
    wait_until("the consumer is gone", TIMEOUT, || requester.request(&call, &json!({}))["error"]["err_code"] == 10014);
}

/// One that has none: it imports the requests and where messages are delivered to. Only the other account answers.
fn an_account_can_use_the_streams_of_another_one(shards: usize) {
    let config = Config::new(
        "jetstream { store_dir: store }
         accounts {
           OWNER {
             jetstream: enabled
             users: [ { user: owner, password: x } ]
             exports: [ { service: \"$JS.API.>\" }, { stream: \"to.>\" } ]
           }
           VISITOR {
             users: [ { user: visitor, password: x } ]
             imports: [ { service: { account: OWNER, subject: \"$JS.API.INFO\" } } ]
           }
           GUEST {
             users: [ { user: guest, password: x } ]
             imports: [
               { service: { account: OWNER, subject: \"$JS.API.CONSUMER.INFO.A.C0\" } }
               { stream: { account: OWNER, subject: \"to.>\" } }
             ]
           }
         }",
    );
    let server = config.server().shards(shards).start();
    let login = |user| {
        let options = json!({
            "verbose": false, "pedantic": false, "headers": true, "no_responders": true, "user": user, "pass": "x"
        });
        server.connect().login(&options)
    };
    let mut owner = JsApi::new(login("owner"));
    owner.expect("STREAM.CREATE.A", &json!({ "name": "A" }));
    let mut guest = JsApi::new(login("guest"));
    assert_eq!(guest.refusal("STREAM.INFO.A", &json!({})).0, 10039);
    let mut visitor = JsApi::new(login("visitor"));
    assert_eq!(visitor.expect("INFO", &json!({}))["streams"], 1);
    visitor.0.send("PUB $JS.API.STREAM.INFO.A _JS 0\r\n\r\n");
    let nobody = visitor.0.next_msg().headers.expect("a status");
    assert!(nobody.starts_with(b"NATS/1.0 503"), "whoever imports the information has nothing else");
    let mut receiver = login("guest");
    for round in 0..3 {
        let (name, subject) = (format!("C{round}"), format!("to.{round}"));
        let config = json!({ "durable_name": name, "deliver_subject": subject, "ack_policy": "none" });
        owner.expect(&format!("CONSUMER.CREATE.A.{name}"), &json!({ "stream_name": "A", "config": config }));
        // Nobody listens yet; and when somebody does, nothing else tells the server.
        receiver.send(format!("SUB {subject} {subject}\r\n"));
        owner.store("A", 1);
        for _ in 0..=round {
            receiver.next_msg();
        }
        receiver.send(format!("UNSUB {subject}\r\n"));
        receiver.fence();
    }
    if server.is_leat() {
        // The reference answers as if the account had nothing, too, and either may come first.
        assert_eq!(guest.expect("CONSUMER.INFO.A.C0", &json!({}))["name"], "C0");
    }
}
