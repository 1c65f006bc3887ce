//! Requests whose cost grows with the product of their parts are answered soon, or refused with the limit.

use serde_json::{Value, json};

use crate::jetstream::worker::Worker;
use crate::support::config::Config;
use crate::support::js_api::{JsApi, error_of};
use crate::support::{TIMEOUT, wait_until};

const CONFIG: &str = "jetstream { store_dir: jetstream }";

#[track_caller]
fn assert_refused(answer: &Value, text: &str) {
    assert!(answer["error"]["description"].as_str().is_some_and(|told| told.contains(text)), "{}", answer["error"]);
}

/// Publishes an atomic batch whose messages all have the `more` headers.
fn batch(api: &mut JsApi, subjects: &[String], more: &[&str]) -> Value {
    let (last, others) = subjects.split_last().expect("a message");
    for (number, subject) in (1..).zip(others) {
        let number = format!("Nats-Batch-Sequence: {number}");
        api.send_with(subject, "", &[&["Nats-Batch-Id: b", &number], more].concat(), "");
    }
    let number = format!("Nats-Batch-Sequence: {}", subjects.len());
    api.ask_with(last, &[&["Nats-Batch-Id: b", &number, "Nats-Batch-Commit: 1"], more].concat(), "")
}

#[test]
fn long_filters_count_in_the_search_for_cycles() {
    let server = Config::new(CONFIG).server().start();
    let mut api = JsApi::new(server.requester());
    let subjects: Vec<_> = (0..1000).map(|nth| format!("a{nth}.*.*")).collect();
    let filters: Vec<_> = (0..5).map(|nth| json!({"src": format!("*.b{nth}.{}", "x".repeat(15_000))})).collect();
    api.create_stream("B", &json!({"sources": [{"name": "A", "subject_transforms": filters}]}));
    let config = json!({"subjects": subjects, "sources": [{"name": "Z", "filter_subject": "z"}]});
    assert_refused(&api.create_stream("A", &config), "comparisons");
}

#[test]
fn lists_of_consumers_are_bounded() {
    let server = Config::new(CONFIG).server().start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("A", &json!({"subjects": ["a.>"], "retention": "workqueue"}));
    let prefix = "a.".repeat(100);
    let mut create = |name: &str, ending: &dyn Fn(usize) -> String| {
        let filters: Vec<_> = (0..1024).map(|nth| format!("{prefix}{}", ending(nth))).collect();
        let config = json!({"durable_name": name, "ack_policy": "explicit", "filter_subjects": filters});
        let request = json!({"stream_name": "A", "config": config}).to_string();
        api.0.send(format!("PUB $JS.API.CONSUMER.CREATE.A.{name} _JS {}\r\n{request}\r\n", request.len()));
        // A debug build compares for seconds until it reaches the limit, and shares its core with other tests.
        let answer = api.0.next_msg_within(4 * TIMEOUT).expect("the request is answered");
        serde_json::from_str::<Value>(answer.text()).expect("a document")
    };
    let crossing = |nth: usize| if nth.is_multiple_of(2) { format!("*.{nth}") } else { format!("{nth}.*") };
    assert_refused(&create("crossing", &crossing), "comparisons");
    for name in ["c", "d"] {
        assert_eq!(error_of(&create(name, &|nth| format!("{name}.{nth}"))), 0);
    }
    assert_refused(&create("e", &|nth| format!("*.{}", nth + 1023)), "not unique");
    let groups = json!({"priority_policy": "overflow", "priority_groups": vec!["a"; 1025], "ack_policy": "explicit"});
    assert_refused(&api.create_consumer("A", "groups", &groups), "priority groups");
}

#[test]
fn wildcards_in_a_batch_are_bounded() {
    let server = Config::new(CONFIG).server().start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("A", &json!({"subjects": ["a.>"], "allow_atomic": true, "allow_rollup_hdrs": true}));
    let wide: Vec<_> = (0..17).map(|nth| format!("a.*.{nth}")).collect();
    assert_refused(&batch(&mut api, &wide, &["Nats-Rollup: sub"]), "too many rollups with wildcards");
    assert_eq!(batch(&mut api, &wide[..16], &["Nats-Rollup: sub"])["count"], 16);
    let long: Vec<_> = (0..1000).map(|nth| format!("{}{nth}", "a.".repeat(200))).collect();
    let expects = ["Nats-Expected-Last-Subject-Sequence: 0", "Nats-Expected-Last-Subject-Sequence-Subject: b.*"];
    assert_eq!(batch(&mut api, &long, &expects[..1])["count"], 1000);
    let long: Vec<_> = (0..200).map(|nth| format!("a.{}{nth}", "x".repeat(3000))).collect();
    assert_eq!(batch(&mut api, &long, &expects)["count"], 200);
    let long: Vec<_> = (0..200).map(|nth| format!("{}{nth}", "a.".repeat(1500))).collect();
    assert_refused(&batch(&mut api, &long, &expects), "comparisons");
}

#[test]
fn arrangements_of_wildcards_in_a_multi_get_are_bounded() {
    let server = Config::new(CONFIG).server().start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("A", &json!({"allow_direct": true}));
    for (count, status) in [(64, "404"), (65, "413")] {
        let filters: Vec<_> = (0..count).map(|nth| "a.".repeat(nth) + "*").collect();
        let request = json!({"multi_last": filters}).to_string();
        api.0.send(format!("PUB $JS.API.DIRECT.GET.A _JS {}\r\n{request}\r\n", request.len()));
        let answer = api.0.next_msg().headers.expect("a status");
        assert!(answer.starts_with(format!("NATS/1.0 {status}").as_bytes()), "{}", answer.escape_ascii());
    }
}

#[test]
fn transforms_of_a_copy_do_not_multiply() {
    let server = Config::new(CONFIG).server().start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("A", &json!({"subjects": ["a.*"]}));
    api.store(&format!("a.{}", "x".repeat(4000)), 1);
    let source =
        |count| json!({"name": "A", "subject_transforms": [{"src": "a.*", "dest": vec!["$1"; count].join(".")}]});
    let refused = api.ask("$JS.API.STREAM.CREATE.B", &json!({"name": "B", "sources": [source(65)]}).to_string());
    let why = "transform destination has too many mapping functions, maximum allowed is 64";
    assert_eq!(refused["error"]["description"], why);
    let hashing = json!({"src": ">", "dest": "{{partition(9)}}.".repeat(64) + ">"});
    api.create_stream("B", &json!({"sources": [source(64)], "subject_transform": hashing}));
    wait_until("the copy is refused", TIMEOUT, || {
        api.expect("STREAM.INFO.B", &Value::Null)["sources"][0]["error"].is_object()
    });
}

#[test]
fn new_sources_share_the_search_for_their_last_messages() {
    let server = Config::new(CONFIG).server().shards(1).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("A", &json!({}));
    api.store("A", 2000);
    let sources: Vec<_> = (0..10_000).map(|nth| json!({"name": format!("Z{nth}")})).collect();
    api.expect("STREAM.UPDATE.A", &json!({"name": "A", "subjects": ["A"], "sources": sources}));
    assert_eq!(api.ask("A", "")["seq"], 2001);
}

#[test]
fn an_increment_costs_about_as_much_as_storing_its_result() {
    let mut worker = Worker::start(1, "limits");
    let digits = "1".repeat(65_000);
    worker.api.create_stream("counter", &json!({"allow_msg_counter": true}));
    worker.api.ask_with("counter", &[&format!("Nats-Incr: {digits}")], "");
    let [plain, counted] =
        [("s.a", "Other: 1", &*digits), ("counter", "Nats-Incr: 1", "")].map(|(subject, header, payload)| {
            let before = worker.cpu_ticks();
            (0..200).for_each(|_| worker.api.send_with(subject, "", &[header], payload));
            worker.api.ask_with(subject, &[header], payload);
            worker.cpu_ticks() - before
        });
    assert!(counted < 5 * plain + 20, "{counted} ticks against {plain}");
}

/// One read brings all the requests, and the get behind them.
#[test]
fn pipelined_lists_and_infos_do_not_hold_up_other_work() {
    const COUNT: usize = 500;
    let server = Config::new(CONFIG).server().shards(1).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("S", &json!({"allow_direct": true}));
    for call in ["STREAM.NAMES", "STREAM.LIST", "STREAM.INFO.S", "CONSUMER.NAMES.S", "CONSUMER.LIST.S"] {
        let requests = format!("PUB $JS.API.{call} _JS 0\r\n\r\n").repeat(COUNT);
        api.0.send(format!("{requests}PUB $JS.API.DIRECT.GET.S.S _JS 0\r\n\r\n"));
        let answers = api.0.next_msgs(COUNT + 1);
        answers.iter().for_each(|answer| assert!(!answer.text().contains("error"), "{}", answer.text()));
        assert!(answers[..COUNT / 2].iter().any(|answer| answer.payload.is_empty()), "the get waits for {call}");
    }
}

#[test]
fn a_publish_behind_many_requests_does_not_overtake_its_consumer() {
    let server = Config::new(CONFIG).server().shards(1).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("Q", &json!({"subjects": ["q.*"], "retention": "workqueue"}));
    api.create_stream("S", &json!({"retention": "interest"}));
    let list_and_create = |stream: &str, name: usize, filter: &str| {
        let config = json!({"durable_name": name.to_string(), "ack_policy": "explicit", "filter_subject": filter});
        let body = json!({"stream_name": stream, "config": config}).to_string();
        let create = format!("PUB $JS.API.CONSUMER.CREATE.{stream}.{name} _JS {}\r\n{body}\r\n", body.len());
        format!("PUB $JS.API.STREAM.NAMES _JS 0\r\n\r\n{create}")
    };
    let others = String::from_iter((0..150).map(|name| list_and_create("Q", name, &format!("q.{name}"))));
    api.0.send(others + &list_and_create("S", 0, "S") + "PUB S _JS 0\r\n\r\n");
    api.0.next_msgs(2 * 151 + 1);
    assert_eq!(api.messages("S"), 1);
}

#[test]
fn pipelined_changes_keep_their_order_and_do_not_hold_up_another_stream() {
    const ROUNDS: usize = 200;
    let server = Config::new(CONFIG).server().shards(1).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("S", &json!({"retention": "interest", "storage": "memory"}));
    api.create_stream("OTHER", &json!({"storage": "memory"}));
    let body = json!({"stream_name": "S", "config": {"durable_name": "c", "ack_policy": "explicit"}}).to_string();
    let round = [
        &format!("PUB $JS.API.CONSUMER.CREATE.S.c _JS {}\r\n{body}\r\n", body.len()),
        "PUB S 0\r\n\r\n",
        "PUB $JS.API.STREAM.PURGE.S _JS 0\r\n\r\n",
        "PUB $JS.API.CONSUMER.DELETE.S.c _JS 0\r\n\r\n",
    ];
    api.0.send(round.concat().repeat(ROUNDS) + "PUB OTHER _JS 0\r\n\r\n");
    let answers = api.0.next_msgs(3 * ROUNDS + 1);
    answers.iter().for_each(|answer| assert!(!answer.text().contains("error"), "{}", answer.text()));
    assert_eq!(answers.iter().filter(|answer| answer.text().contains(r#""purged":1}"#)).count(), ROUNDS);
    assert!(answers[..2 * ROUNDS].iter().any(|answer| answer.text().contains("OTHER")));
}

/// Requests for the consumers of `S` with these numbers, each with a subject of its own.
fn declarations(names: impl Iterator<Item = usize>) -> String {
    String::from_iter(names.map(|name| {
        let config =
            json!({"durable_name": name.to_string(), "ack_policy": "explicit", "filter_subject": format!("s.{name}")});
        let body = json!({"stream_name": "S", "config": config}).to_string();
        format!("PUB $JS.API.CONSUMER.CREATE.S.{name} _JS {}\r\n{body}\r\n", body.len())
    }))
}

#[test]
fn interest_retention_does_not_overtake_the_consumers_before_it() {
    const COUNT: usize = 300;
    let server = Config::new(CONFIG).server().shards(1).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("S", &json!({"subjects": ["s.*"]}));
    api.0.send(String::from_iter((0..COUNT).map(|name| format!("PUB s.{name} _JS 0\r\n\r\n"))));
    api.0.next_msgs(COUNT);
    let body = json!({"name": "S", "subjects": ["s.*"], "retention": "interest"}).to_string();
    api.0.send(declarations(0..COUNT) + &format!("PUB $JS.API.STREAM.UPDATE.S _JS {}\r\n{body}\r\n", body.len()));
    api.0.next_msgs(COUNT + 1).iter().for_each(|it| assert!(!it.text().contains("error"), "{}", it.text()));
    assert_eq!(api.messages("S"), COUNT as u64);
}

#[test]
fn interest_retention_does_not_overtake_a_consumer_that_scans() {
    const KEYS: u64 = 20_000;
    let server = Config::new(CONFIG).server().shards(1).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("S", &json!({"subjects": ["s.>"]}));
    api.0.send(String::from_iter((1..KEYS).map(|key| format!("PUB s.{key}.x 0\r\n\r\n"))) + "PUB s.0.x _JS 0\r\n\r\n");
    api.0.next_msg();
    let config = json!({"durable_name": "c", "ack_policy": "explicit", "deliver_policy": "last_per_subject", "filter_subject": "s.*.x"});
    let requests = [
        ("CONSUMER.CREATE.S.c", json!({"stream_name": "S", "config": config}).to_string()),
        ("STREAM.UPDATE.S", json!({"name": "S", "subjects": ["s.>", "t"], "retention": "interest"}).to_string()),
    ];
    api.0.send(requests.map(|(call, body)| format!("PUB $JS.API.{call} _JS {}\r\n{body}\r\n", body.len())).concat());
    assert!(api.0.next_msgs(2).iter().any(|it| it.text().contains(r#""retention":"interest""#)));
    assert_eq!(api.messages("S"), KEYS);
}

#[test]
fn a_stop_stores_the_publishes_behind_requests_that_wait() {
    let server = Config::new(CONFIG).server().shards(1).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("S", &json!({"subjects": ["s.*"], "retention": "workqueue"}));
    let mut publisher = server.requester();
    publisher.subscribe("ack", "ack");
    api.0.send(declarations((0..900).cycle().take(2700)) + "PUB s.0 ack 0\r\n\r\n");
    api.0.fence();
    server.signal(libc::SIGTERM);
    assert_eq!(publisher.next_msg().text(), r#"{"stream":"S","seq":1}"#);
}

/// Many with one filter are told of a commit's messages together, and the few that also want other subjects of those one by one.
#[test]
fn a_crowd_of_consumers_counts_what_comes_and_goes() {
    let server = Config::new(CONFIG).server().shards(1).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("S", &json!({"subjects": ["s.>"], "max_msgs_per_subject": 1}));
    let mut ask = |subject: &str, body: String| {
        api.0.send(format!("PUB {subject} _JS {}\r\n{body}\r\n", body.len()));
        serde_json::from_str::<Value>(api.0.next_msg().text()).expect("a document")
    };
    ask("s.0", "0".to_owned());
    for name in 0..12 {
        let filter = if name == 0 { "s.>" } else { "s.*" };
        let config = json!({"durable_name": name.to_string(), "ack_policy": "explicit", "filter_subject": filter});
        ask(&format!("$JS.API.CONSUMER.CREATE.S.{name}"), json!({"stream_name": "S", "config": config}).to_string());
        assert_eq!(ask(&format!("$JS.API.CONSUMER.MSG.NEXT.S.{name}"), "1".to_owned()), 0);
    }
    let mut publisher = server.requester();
    publisher.subscribe("ack", "ack");
    for keys in [[0, 1, 2, 1], [2, 3, 0, 4]] {
        publisher.send(keys.map(|key| format!("PUB s.{key} 0\r\n\r\nPUB s.{key}.x ack 0\r\n\r\n")).concat());
        publisher.next_msgs(keys.len());
    }
    for name in 0..12 {
        let info = ask(&format!("$JS.API.CONSUMER.INFO.S.{name}"), String::new());
        assert_eq!([&info["num_pending"], &info["num_ack_pending"]], [if name == 0 { 10 } else { 5 }, 0], "{name}");
    }
}

#[test]
fn a_purge_keeps_what_is_published_behind_it_on_any_shard() {
    let server = Config::new(CONFIG).server().shards(2).start();
    let mut api = JsApi::new(server.requester());
    for name in (0..16).map(|nth| format!("S{nth}")) {
        api.create_stream(&name, &json!({"subjects": [name]}));
        let publish = format!("PUB {name} _JS 0\r\n\r\n");
        api.0.send(format!("{publish}PUB $JS.API.STREAM.PURGE.{name} _JS 0\r\n\r\n{}", publish.repeat(3)));
        api.0.next_msgs(5);
        assert_eq!(api.expect(&format!("STREAM.INFO.{name}"), &Value::Null)["state"]["messages"], 3, "{name}");
    }
}
