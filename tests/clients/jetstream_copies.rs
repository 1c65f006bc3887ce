//! Mirrors and sources: streams that copy others of their account.

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Server, TIMEOUT, shard_suite, skip_on_peer, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    a_mirror_keeps_the_numbers_of_its_origin,
    sources_bring_what_their_filters_match,
    a_copy_takes_messages_off_a_work_queue,
    a_mirror_goes_on_where_the_server_was_killed,
    a_mirror_can_become_a_stream_of_its_own,
    a_mirror_that_becomes_a_source_goes_on,
    a_changed_source_takes_over_what_was_held_for_it,
    a_queue_serves_a_worker_and_its_copies,
    a_full_copy_goes_on_when_it_has_room,
    an_origin_that_is_made_anew_is_copied_from_the_beginning,
    a_mirror_gives_no_number_that_its_origin_gave,
    a_mirror_keeps_times_behind_a_gap,
    a_sealed_copy_rests,
    copied_ttls_count_once_they_are_allowed,
    a_copy_without_ttls_keeps_what_never_expires,
    who_copies_what_cannot_be_copied_is_told_why,
    a_stream_of_another_account_is_copied,
    a_work_queue_of_another_account_is_emptied,
    a_consumer_that_is_there_brings_the_copy,
    another_consumer_brings_older_jobs_too,
    two_consumers_of_one_origin_are_two_sources,
    a_source_goes_on_when_one_with_a_consumer_comes_or_leaves,
    sources_that_are_merged_keep_what_was_held_for_them,
    consumers_with_one_deliver_subject_copy_nothing,
    a_mirror_answers_for_an_origin_that_has_gone,
});

/// One account offers its consumers, and what they deliver, to the other.
const ACCOUNTS: &str = r#"
jetstream { store_dir: store }
accounts {
  A {
    jetstream: enabled, users: [{ user: a, password: x }]
    exports: [{ service: "$JS.API.CONSUMER.>" }, { service: "$JS.FC.>" }, { stream: "copies.>" }]
  }
  B {
    jetstream: enabled, users: [{ user: b, password: x }]
    imports: [
      { service: { account: A, subject: "$JS.API.CONSUMER.>" }, to: "a.API.CONSUMER.>" }
      { service: { account: A, subject: "$JS.FC.>" } }
      { stream: { account: A, subject: "copies.>" } }
    ]
  }
}
"#;

fn server(shards: usize) -> Server {
    Server::builder().shards(shards).args(&["-js", "-sd", "store"]).start()
}

/// A client of one of the [`ACCOUNTS`].
fn login(server: &Server, user: &str) -> JsApi {
    let options = json!({ "verbose": false, "headers": true, "no_responders": true, "user": user, "pass": "x" });
    JsApi::new(server.connect().login(&options))
}

fn state(api: &mut JsApi, stream: &str) -> Value {
    api.expect(&format!("STREAM.INFO.{stream}"), &Value::Null)["state"].take()
}

fn await_messages(api: &mut JsApi, stream: &str, count: u64) {
    let what = format!("{count} messages in {stream}");
    wait_until(&what, TIMEOUT, || state(api, stream)["messages"] == count);
}

fn message(api: &mut JsApi, stream: &str, seq: u64) -> Value {
    api.expect(&format!("STREAM.MSG.GET.{stream}"), &json!({ "seq": seq }))["message"].take()
}

/// Also where messages are missing, and for those that come later.
fn a_mirror_keeps_the_numbers_of_its_origin(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.O", &json!({ "name": "O", "subjects": ["o.*"] }));
    api.store("o.1", 4);
    api.store("o.2", 2);
    api.expect("STREAM.MSG.DELETE.O", &json!({ "seq": 3 }));
    api.expect("STREAM.CREATE.M", &json!({ "name": "M", "mirror": { "name": "O" } }));
    await_messages(&mut api, "M", 5);
    api.store("o.3", 1);
    await_messages(&mut api, "M", 6);
    for seq in [1, 2, 4, 5, 6, 7] {
        assert_eq!(message(&mut api, "M", seq), message(&mut api, "O", seq));
    }
    assert_eq!(api.refusal("STREAM.MSG.GET.M", &json!({ "seq": 3 })).0, 10037);
    let info = api.expect("STREAM.INFO.M", &Value::Null);
    assert_eq!((&info["mirror"]["name"], &info["mirror"]["lag"]), (&json!("O"), &json!(0)));
}

/// Each copy says where it comes from, and may get another subject.
fn sources_bring_what_their_filters_match(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.A", &json!({ "name": "A", "subjects": ["a.*"] }));
    api.expect("STREAM.CREATE.B", &json!({ "name": "B", "subjects": ["b.*"] }));
    api.store("a.1", 3);
    api.store("a.2", 5);
    let moved = json!({ "name": "B", "subject_transforms": [{ "src": "b.*", "dest": "from.$1.b" }] });
    let sources = json!([{ "name": "A", "filter_subject": "a.1" }, moved]);
    api.expect("STREAM.CREATE.S", &json!({ "name": "S", "subjects": ["own"], "sources": sources }));
    await_messages(&mut api, "S", 3);
    api.store("b.9", 1);
    await_messages(&mut api, "S", 4);
    api.store("own", 1);
    assert_eq!(state(&mut api, "S")["messages"], 5);
    let copy = message(&mut api, "S", 4);
    assert_eq!(copy["subject"], "from.9.b");
    assert_ne!(copy["hdrs"], Value::Null, "the copy should say where it comes from");
    let subjects = api.expect("STREAM.INFO.S", &json!({ "subjects_filter": ">" }))["state"]["subjects"].take();
    assert_eq!(subjects, json!({ "a.1": 3, "from.9.b": 1, "own": 1 }));
}

fn a_copy_takes_messages_off_a_work_queue(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.Q", &json!({ "name": "Q", "retention": "workqueue" }));
    api.store("Q", 30);
    api.expect("STREAM.CREATE.S", &json!({ "name": "S", "sources": [{ "name": "Q" }] }));
    await_messages(&mut api, "S", 30);
    await_messages(&mut api, "Q", 0);
}

/// Nothing is missing afterwards, and nothing is there twice.
fn a_mirror_goes_on_where_the_server_was_killed(shards: usize) {
    let mut server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.O", &json!({ "name": "O" }));
    api.expect("STREAM.CREATE.M", &json!({ "name": "M", "mirror": { "name": "O" } }));
    api.expect("STREAM.CREATE.S", &json!({ "name": "S", "sources": [{ "name": "O" }] }));
    api.store("O", 200);
    wait_until("a message in S", TIMEOUT, || state(&mut api, "S")["messages"] != 0);
    server.kill();
    server.restart_same_port();
    let mut api = JsApi::new(server.client());
    api.store("O", 100);
    for copy in ["M", "S"] {
        await_messages(&mut api, copy, 300);
        assert_eq!(state(&mut api, copy)["last_seq"], 300, "{copy}");
    }
}

/// The mirror takes over when its origin is to go.
fn a_mirror_can_become_a_stream_of_its_own(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.O", &json!({ "name": "O" }));
    api.store("O", 3);
    api.expect("STREAM.CREATE.M", &json!({ "name": "M", "mirror": { "name": "O" } }));
    await_messages(&mut api, "M", 3);
    api.expect("STREAM.DELETE.O", &Value::Null);
    api.expect("STREAM.UPDATE.M", &json!({ "name": "M", "subjects": ["O"] }));
    api.store("O", 1);
    assert_eq!(state(&mut api, "M")["last_seq"], 4);
}

/// Nothing is copied again, and later messages get the stream's own numbers.
fn a_mirror_that_becomes_a_source_goes_on(shards: usize) {
    let mut server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.O", &json!({ "name": "O" }));
    api.store("O", 3);
    api.expect("STREAM.CREATE.M", &json!({ "name": "M", "mirror": { "name": "O" } }));
    await_messages(&mut api, "M", 3);
    api.expect("STREAM.UPDATE.M", &json!({ "name": "M", "subjects": ["own"], "sources": [{ "name": "O" }] }));
    api.store("own", 2);
    for copied in [4, 5] {
        api.store("O", 1);
        wait_until("the source has come to the end", TIMEOUT, || {
            api.expect("STREAM.INFO.M", &Value::Null)["sources"][0]["seq"] == copied
        });
        await_messages(&mut api, "M", copied + 2);
        server.kill();
        server.restart_same_port();
        api = JsApi::new(server.client());
    }
}

/// The copy is full, so the interest stream still has the messages when their consumer is replaced.
fn a_changed_source_takes_over_what_was_held_for_it(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.O", &json!({ "name": "O", "subjects": ["o.*"], "retention": "interest" }));
    let copy = |dest: &str, max: i64| {
        let source = json!({ "name": "O", "subject_transforms": [{ "src": "o.*", "dest": dest }] });
        json!({ "name": "S", "sources": [source], "max_msgs": max, "discard": "new" })
    };
    api.expect("STREAM.CREATE.S", &copy("old.$1", 2));
    wait_until("the source has its consumer", TIMEOUT, || state(&mut api, "O")["consumer_count"] == 1);
    api.store("o.a", 5);
    await_messages(&mut api, "S", 2);
    api.expect("STREAM.UPDATE.S", &copy("new.$1", -1));
    await_messages(&mut api, "O", 0);
    let subjects = api.expect("STREAM.INFO.S", &json!({ "subjects_filter": ">" }))["state"]["subjects"].take();
    assert_eq!(subjects, json!({ "old.a": 2, "new.a": 3 }));
    assert_eq!(state(&mut api, "O")["consumer_count"], 1);
    api.expect("STREAM.DELETE.S", &Value::Null);
    wait_until("the consumer has gone with the copy", TIMEOUT, || state(&mut api, "O")["consumer_count"] == 0);
}

/// Whoever comes first, each gets every job, and the queue is empty afterwards.
fn a_queue_serves_a_worker_and_its_copies(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.Q", &json!({ "name": "Q", "retention": "workqueue" }));
    api.expect("STREAM.CREATE.M", &json!({ "name": "M", "mirror": { "name": "Q" } }));
    wait_until("the mirror is at work", TIMEOUT, || {
        api.expect("STREAM.INFO.M", &Value::Null)["mirror"]["active"].as_i64() > Some(-1)
    });
    let config = json!({ "durable_name": "W", "ack_policy": "explicit", "deliver_subject": "work" });
    let mut worker = server.client();
    worker.subscribe("work", "1");
    api.expect("CONSUMER.CREATE.Q.W", &json!({ "stream_name": "Q", "config": config }));
    api.expect("STREAM.CREATE.S", &json!({ "name": "S", "sources": [{ "name": "Q" }] }));
    wait_until("the source is at work", TIMEOUT, || {
        api.expect("STREAM.INFO.S", &Value::Null)["sources"][0]["active"].as_i64() > Some(-1)
    });
    api.store("Q", 20);
    await_messages(&mut api, "M", 20);
    await_messages(&mut api, "S", 20);
    assert_eq!(state(&mut api, "Q")["messages"], 20, "the worker has not done its work");
    for _ in 0..20 {
        let job = worker.next_msg();
        worker.send(format!("PUB {} 4\r\n+ACK\r\n", job.reply.expect("a job is acknowledged")));
    }
    await_messages(&mut api, "Q", 0);
}

/// Meanwhile nothing piles up at the origin.
fn a_full_copy_goes_on_when_it_has_room(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.O", &json!({ "name": "O" }));
    api.store("O", 5);
    let limits = json!({ "name": "S", "sources": [{ "name": "O" }], "max_msgs": 2, "discard": "new" });
    api.expect("STREAM.CREATE.S", &limits);
    await_messages(&mut api, "S", 2);
    let says_why = || {
        let info = api.expect("STREAM.INFO.S", &Value::Null);
        let error = info["sources"][0]["error"]["description"].as_str().unwrap_or_default().to_owned();
        error.contains("message 3") && error.contains("maximum messages exceeded")
    };
    if server.is_leat() {
        wait_until("the copy says why it waits", TIMEOUT, says_why);
    }
    api.expect("STREAM.PURGE.S", &Value::Null);
    wait_until("the copy goes on", TIMEOUT, || state(&mut api, "S")["last_seq"] == 4);
    assert_eq!(message(&mut api, "S", 4)["subject"], "O");
    assert_eq!(state(&mut api, "O")["consumer_count"], 0);
}

fn an_origin_that_is_made_anew_is_copied_from_the_beginning(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.O", &json!({ "name": "O" }));
    api.store("O", 3);
    api.expect("STREAM.CREATE.S", &json!({ "name": "S", "sources": [{ "name": "O" }] }));
    await_messages(&mut api, "S", 3);
    api.expect("STREAM.DELETE.O", &Value::Null);
    api.expect("STREAM.CREATE.O", &json!({ "name": "O" }));
    api.store("O", 5);
    wait_until("8 messages in S", 2 * TIMEOUT, || state(&mut api, "S")["messages"] == 8);
}

fn a_mirror_gives_no_number_that_its_origin_gave(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.O", &json!({ "name": "O", "allow_direct": true }));
    api.store("O", 5);
    api.expect("STREAM.PURGE.O", &Value::Null);
    let made = api.expect("STREAM.CREATE.M", &json!({ "name": "M", "mirror": { "name": "O" } }));
    assert_eq!(made["config"]["mirror_direct"], true, "as its origin can be read");
    wait_until("the mirror has come to the origin's end", TIMEOUT, || state(&mut api, "M")["last_seq"] == 5);
    assert_eq!(state(&mut api, "M")["first_seq"], 6);
}

/// With a filter, a restart does not move its end either.
fn a_mirror_keeps_times_behind_a_gap(shards: usize) {
    let mut server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.O", &json!({ "name": "O", "subjects": ["o.*"], "max_msgs": 2 }));
    api.store("o.a", 5);
    api.expect("STREAM.CREATE.M", &json!({ "name": "M", "mirror": { "name": "O", "filter_subject": "o.a" } }));
    await_messages(&mut api, "M", 2);
    assert_eq!(message(&mut api, "M", 4), message(&mut api, "O", 4));
    api.store("o.b", 5);
    server.restart_same_port();
    let mut api = JsApi::new(server.client());
    wait_until("the mirror is at work", TIMEOUT, || {
        api.expect("STREAM.INFO.M", &Value::Null)["mirror"]["active"].as_i64() > Some(-1)
    });
    let state = state(&mut api, "M");
    assert_eq!([&state["first_seq"], &state["last_seq"]], [4, 5]);
}

fn a_sealed_copy_rests(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.O", &json!({ "name": "O" }));
    let mut copies = ["S", "T"].map(|name| json!({ "name": name, "sources": [{ "name": "O" }] }));
    for copy in &copies {
        api.expect(&format!("STREAM.CREATE.{}", copy["name"].as_str().expect("a name")), copy);
    }
    api.store("O", 1);
    await_messages(&mut api, "S", 1);
    copies[0]["sealed"] = json!(true);
    api.expect("STREAM.UPDATE.S", &copies[0]);
    api.store("O", 1);
    await_messages(&mut api, "T", 2);
    assert_eq!(state(&mut api, "S")["messages"], 1);
}

/// Makes the stream `S`, which allows no TTLs, with copies of messages that have these. Returns its configuration.
fn copy_ttls(api: &mut JsApi, ttls: &[&str]) -> Value {
    let copy = json!({ "name": "S", "sources": [{ "name": "O" }] });
    api.expect("STREAM.CREATE.O", &json!({ "name": "O", "allow_msg_ttl": true }));
    api.expect("STREAM.CREATE.S", &copy);
    api.store("O", 2000);
    await_messages(api, "S", 2000);
    ttls.iter().for_each(|ttl| _ = api.ask_with("O", &[&format!("Nats-TTL: {ttl}")], ""));
    wait_until("they are copied", TIMEOUT, || state(api, "S")["messages"] == 2000 + ttls.len());
    copy
}

fn copied_ttls_count_once_they_are_allowed(shards: usize) {
    let mut server = server(shards);
    let mut api = JsApi::new(server.requester());
    let mut copy = copy_ttls(&mut api, &["2s", "never", "1h", "4s"]);
    copy["allow_msg_ttl"] = json!(true);
    api.expect("STREAM.UPDATE.S", &copy);
    wait_until("the first has expired", TIMEOUT, || api.messages("S") < 2004);
    server.kill();
    server.restart_same_port();
    let mut api = JsApi::new(server.client());
    await_messages(&mut api, "S", 2002);
    assert_eq!(api.expect("STREAM.INFO.S", &json!({"deleted_details": true}))["state"]["deleted"], json!([2001, 2004]));
}

fn a_copy_without_ttls_keeps_what_never_expires(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.requester());
    let mut copy = copy_ttls(&mut api, &["never", "1h"]);
    copy["max_age"] = json!(100_000_000);
    api.expect("STREAM.UPDATE.S", &copy);
    await_messages(&mut api, "S", 1);
    assert_eq!(state(&mut api, "S")["first_seq"], 2001);
}

fn who_copies_what_cannot_be_copied_is_told_why(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.O", &json!({ "name": "O" }));
    let mirror = json!({ "name": "O" });
    let mut refused = |config: Value| {
        let name = config["name"].as_str().expect("a name").to_owned();
        api.refusal(&format!("STREAM.CREATE.{name}"), &config).0
    };
    assert_eq!(refused(json!({ "name": "M", "subjects": ["m"], "mirror": mirror })), 10034);
    assert_eq!(refused(json!({ "name": "M", "sources": [mirror], "mirror": mirror })), 10031);
    assert_eq!(refused(json!({ "name": "M", "sources": [mirror, mirror] })), 10140);
}

fn a_stream_of_another_account_is_copied(shards: usize) {
    let config = Config::new(ACCOUNTS);
    let mut server = config.server().shards(shards).start();
    let (mut a, mut b) = (login(&server, "a"), login(&server, "b"));
    a.expect("STREAM.CREATE.O", &json!({ "name": "O", "subjects": ["o.*"] }));
    a.store("o.1", 3);
    a.store("o.2", 2);
    let external = json!({ "api": "a.API", "deliver": "copies" });
    b.expect("STREAM.CREATE.M", &json!({ "name": "M", "mirror": { "name": "O", "external": external } }));
    let source = json!({ "name": "O", "filter_subject": "o.2", "external": external });
    b.expect("STREAM.CREATE.S", &json!({ "name": "S", "sources": [source] }));
    await_messages(&mut b, "M", 5);
    await_messages(&mut b, "S", 2);
    assert_eq!(message(&mut b, "M", 4), message(&mut a, "O", 4));
    server.restart_same_port();
    let (mut a, mut b) = (login(&server, "a"), login(&server, "b"));
    a.store("o.2", 1);
    await_messages(&mut b, "M", 6);
    await_messages(&mut b, "S", 3);
    let told = b.expect("STREAM.INFO.S", &Value::Null);
    assert_eq!(told["sources"][0]["external"], external);
}

/// That account need not say what its stream is like.
fn a_work_queue_of_another_account_is_emptied(shards: usize) {
    let config = Config::new(ACCOUNTS);
    let mut server = config.server().shards(shards).start();
    let (mut a, mut b) = (login(&server, "a"), login(&server, "b"));
    a.expect("STREAM.CREATE.Q", &json!({ "name": "Q", "retention": "workqueue" }));
    a.store("Q", 2500);
    let external = json!({ "api": "a.API", "deliver": "copies" });
    b.expect("STREAM.CREATE.C", &json!({ "name": "C", "sources": [{ "name": "Q", "external": external }] }));
    await_messages(&mut b, "C", 2500);
    await_messages(&mut a, "Q", 0);
    server.restart_same_port();
    (a, b) = (login(&server, "a"), login(&server, "b"));
    a.store("Q", 3);
    await_messages(&mut b, "C", 2503);
    await_messages(&mut a, "Q", 0);
}

/// One with another ack policy does not, and the copy says so.
fn a_consumer_that_is_there_brings_the_copy(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.Q", &json!({ "name": "Q", "retention": "interest" }));
    for (name, policy) in [("copier", "flow_control"), ("other", "explicit")] {
        let config = json!({ "durable_name": name, "deliver_subject": format!("to.{name}"), "ack_policy": policy });
        api.expect(&format!("CONSUMER.CREATE.Q.{name}"), &json!({ "stream_name": "Q", "config": config }));
    }
    api.store("Q", 7);
    let through =
        |name: &str| json!({ "name": "Q", "consumer": { "name": name, "deliver_subject": format!("to.{name}") } });
    api.expect("STREAM.CREATE.C", &json!({ "name": "C", "sources": [through("copier")] }));
    await_messages(&mut api, "C", 7);
    api.expect("STREAM.CREATE.M", &json!({ "name": "M", "mirror": through("other") }));
    wait_until("the mirror says what is wrong", TIMEOUT, || {
        api.expect("STREAM.INFO.M", &Value::Null)["mirror"]["error"]["err_code"] == 10214
    });
    api.expect("CONSUMER.DELETE.Q.other", &Value::Null);
    await_messages(&mut api, "Q", 0);
}

fn another_consumer_brings_older_jobs_too(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.Q", &json!({ "name": "Q", "subjects": ["Q.*"], "retention": "workqueue" }));
    api.store("Q.oldest", 5);
    for name in ["older", "newer"] {
        let (to, filter) = (format!("to.{name}"), format!("Q.{name}"));
        let config = json!({
            "durable_name": name, "deliver_subject": to, "filter_subject": filter, "ack_policy": "flow_control",
        });
        api.expect(&format!("CONSUMER.CREATE.Q.{name}"), &json!({ "stream_name": "Q", "config": config }));
        api.store(&filter, 5);
    }
    for (call, name, copied) in [("CREATE", Some("newer"), 5), ("UPDATE", Some("older"), 10), ("UPDATE", None, 15)] {
        let consumer = name.map(|name| json!({ "name": name, "deliver_subject": format!("to.{name}") }));
        let source = json!({ "name": "Q", "consumer": consumer });
        api.expect(&format!("STREAM.{call}.C"), &json!({ "name": "C", "sources": [source] }));
        await_messages(&mut api, "C", copied);
        await_messages(&mut api, "Q", 15 - copied);
    }
}

fn two_consumers_of_one_origin_are_two_sources(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.Q", &json!({ "name": "Q", "subjects": ["Q.*"], "retention": "workqueue" }));
    let sources = ["older", "newer"].map(|name| {
        let (to, filter) = (format!("to.{name}"), format!("Q.{name}"));
        let config = json!({ "deliver_subject": to, "filter_subject": filter, "ack_policy": "flow_control" });
        assert_eq!(api.create_consumer("Q", name, &config)["error"], Value::Null);
        api.store(&filter, 5);
        json!({ "name": "Q", "consumer": { "name": name, "deliver_subject": to } })
    });
    api.expect("STREAM.CREATE.C", &json!({ "name": "C", "sources": sources }));
    await_messages(&mut api, "C", 10);
    await_messages(&mut api, "Q", 0);
}

fn a_source_goes_on_when_one_with_a_consumer_comes_or_leaves(shards: usize) {
    skip_on_peer("only Leat promises this");
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.O", &json!({ "name": "O", "subjects": ["O.*"] }));
    api.create_consumer("O", "c", &json!({ "deliver_subject": "to", "ack_policy": "flow_control" }));
    api.store("O.early", 3);
    let plain = |dest: &str| json!({ "name": "O", "subject_transforms": [{ "src": ">", "dest": dest }] });
    let other = json!({ "name": "O", "consumer": { "name": "c", "deliver_subject": "to" } });
    api.expect("STREAM.CREATE.C", &json!({ "name": "C", "sources": [plain("w.>")] }));
    await_messages(&mut api, "C", 3);
    api.expect("STREAM.UPDATE.C", &json!({ "name": "C", "sources": [other, plain("x.>")] }));
    await_messages(&mut api, "C", 6);
    api.expect("STREAM.UPDATE.C", &json!({ "name": "C", "sources": [plain("y.>")] }));
    api.store("O.late", 1);
    await_messages(&mut api, "C", 7);
    assert_eq!(api.expect("STREAM.MSG.GET.C", &json!({ "seq": 7 }))["message"]["subject"], "y.O.late");
}

fn sources_that_are_merged_keep_what_was_held_for_them(shards: usize) {
    skip_on_peer("only Leat promises this");
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    api.expect("STREAM.CREATE.O", &json!({ "name": "O", "subjects": ["O.*"], "retention": "interest" }));
    let source = |filter: &str| json!({ "name": "O", "filter_subject": filter });
    let full = json!({ "name": "C", "sources": [source("O.a"), source("O.b")], "max_msgs": 1, "discard": "new" });
    api.expect("STREAM.CREATE.C", &full);
    wait_until("both have joined", TIMEOUT, || api.stream_state("O")["consumer_count"] == 2);
    api.store("O.a", 1);
    await_messages(&mut api, "C", 1);
    await_messages(&mut api, "O", 0);
    api.store("O.a", 3);
    api.store("O.b", 3);
    api.expect("STREAM.UPDATE.C", &json!({ "name": "C", "sources": [source("O.*")] }));
    await_messages(&mut api, "C", 7);
    await_messages(&mut api, "O", 0);
}

fn consumers_with_one_deliver_subject_copy_nothing(shards: usize) {
    skip_on_peer("only Leat promises this");
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    let [a, b] = ["A", "B"].map(|name| {
        api.create_stream(name, &json!({ "retention": "workqueue" }));
        api.store(name, 3);
        json!({ "name": name, "consumer": { "name": "c", "deliver_subject": "shared" } })
    });
    api.create_consumer("A", "c", &json!({ "deliver_subject": "shared", "ack_policy": "flow_control" }));
    let both = api.expect("STREAM.CREATE.C", &json!({ "name": "C", "sources": [a, b] }));
    for place in 0..2 {
        assert_eq!(both["sources"][place]["error"]["description"], "another source has the same deliver subject");
    }
    api.expect("STREAM.UPDATE.C", &json!({ "name": "C", "sources": [a] }));
    await_messages(&mut api, "C", 3);
    let refusal = api.refusal("STREAM.CREATE.M", &json!({ "name": "M", "mirror": b }));
    assert_eq!(refusal, (10052, "deliver subject shared is in use by stream C".to_owned()));
}

/// Whoever reads directly need not know that another stream has the messages now.
fn a_mirror_answers_for_an_origin_that_has_gone(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.requester());
    for place in 0..4 {
        let [origin, mirror, other] = ["O", "M", "N"].map(|name| format!("{name}{place}"));
        api.expect(&format!("STREAM.CREATE.{origin}"), &json!({ "name": origin, "allow_direct": true }));
        api.store(&origin, 3);
        api.expect(&format!("STREAM.CREATE.{mirror}"), &json!({ "name": mirror, "mirror": { "name": origin } }));
        api.expect(&format!("STREAM.CREATE.{other}"), &json!({ "name": other, "allow_direct": false }));
        await_messages(&mut api, &mirror, 3);
        api.expect(&format!("STREAM.DELETE.{origin}"), &Value::Null);
        let mut get = |call: String, body: &str| {
            api.0.send(format!("PUB $JS.API.DIRECT.GET.{call} _JS {}\r\n{body}\r\n", body.len()));
            let message = api.0.next_msg();
            let headers = String::from_utf8(message.headers.unwrap_or_default()).expect("text");
            (headers.lines().next().unwrap_or_default().to_owned(), message.payload)
        };
        let found = ("NATS/1.0".to_owned(), b"x".to_vec());
        assert_eq!(get(format!("{origin}.{origin}"), ""), found);
        assert_eq!(get(origin.clone(), "{\"seq\":2}"), found);
        assert!(get(origin, "{\"seq\":9}").0.starts_with("NATS/1.0 404"));
        // It does not for itself, and nobody does for others.
        assert!(get(mirror, "{\"seq\":2}").0.starts_with("NATS/1.0 503"));
        assert!(get(other, "{\"seq\":2}").0.starts_with("NATS/1.0 503"));
    }
}
