//! Order per key and dead letters: their settings, and what they promise through restarts, reloads and backups.

use data_encoding::BASE64;
use serde_json::{Value, json};

use crate::jetstream::archives;
use crate::jetstream::worker::{MS, Worker, request, seq_of, status};
use crate::operation::metrics::Metrics;
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{TIMEOUT, run_with, shard_suite, skip_on_peer, wait_for, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    a_key_has_one_message_out_across_restarts,
    a_dead_letter_leaves_its_queue_only_for_a_target_that_has_it,
    what_was_given_up_before_goes_to_a_new_target,
    a_backup_has_parked_messages_and_dead_letters,
});

fn start(shards: usize) -> Worker {
    skip_on_peer("the settings of work queues");
    Worker::start(shards, "workqueue")
}

fn target() -> Value {
    json!({"discard": "new", "metadata": {"leat.dead_letters": "true"}})
}

/// The subjects that acknowledge all that the consumer `C` has now.
fn fetch_all(api: &mut JsApi) -> Vec<String> {
    api.0.send(request("$JS.API.CONSUMER.MSG.NEXT.S.C", r#"{"batch": 100, "no_wait": true}"#));
    std::iter::from_fn(|| api.0.next_msg().reply).collect()
}

fn seqs(subjects: &[String]) -> Vec<u64> {
    subjects.iter().map(|subject| seq_of(subject)).collect()
}

/// What the info of `C` shows under this name.
fn shown(api: &mut JsApi, name: &str) -> Value {
    api.expect("CONSUMER.INFO.S.C", &Value::Null)["config"]["metadata"][format!("_nats.leat.{name}")].take()
}

fn await_error(api: &mut JsApi, text: &str) {
    wait_until(text, TIMEOUT, || shown(api, "dead_letter_error").as_str().is_some_and(|error| error.contains(text)));
}

/// Waits for a message of the stream `D`, and returns its subject and headers.
fn dead_letter(api: &mut JsApi, seq: u64) -> (Value, String) {
    let mut message = wait_for("the dead letter is stored", TIMEOUT, || {
        Some(api.request("STREAM.MSG.GET.D", &json!({"seq": seq}))["message"].take()).filter(Value::is_object)
    });
    let headers = BASE64.decode(message["hdrs"].as_str().expect("headers").as_bytes()).expect("base64");
    (message["subject"].take(), String::from_utf8(headers).expect("text"))
}

fn a_key_has_one_message_out_across_restarts(shards: usize) {
    let mut worker = start(shards);
    worker.consumer("C", &json!({"metadata": {"leat.order_by": "header:Key"}}));
    for key in ["ann", "ann", "bob", "ann", "bob"] {
        worker.api.ask_with("s.a", &[&format!("Key: {key}")], "x");
    }
    let first = fetch_all(&mut worker.api);
    assert_eq!(seqs(&first), [1, 3]);
    worker.across_restarts(|worker| {
        assert_eq!(seqs(&fetch_all(&mut worker.api)), [0; 0]);
        let info = worker.info("C");
        assert_eq!([&info["num_ack_pending"], &info["num_pending"], &worker.messages()], [2, 3, 5]);
        let names = ["order_by", "parked", "blocked_key", "blocked_seq", "blocked_messages"];
        assert_eq!(names.map(|name| shown(&mut worker.api, name)), ["header:Key", "3", "ann", "1", "2"]);
    });
    worker.reply(&first[0], "-NAK");
    worker.reply(&first[1], "+ACK");
    assert_eq!(seqs(&fetch_all(&mut worker.api)), [1, 5]);
    worker.reply(&first[0], "+TERM");
    let next = fetch_all(&mut worker.api);
    assert_eq!(seqs(&next), [2]);
    assert!(next[0].starts_with("$JS.ACK.S.C.1.2."), "it comes for the first time: {next:?}");

    // A client that sends back what it was shown changes nothing.
    let config = worker.info("C")["config"].take();
    worker.api.expect("CONSUMER.CREATE.S.C", &json!({"stream_name": "S", "config": config, "action": "create"}));
}

fn a_dead_letter_leaves_its_queue_only_for_a_target_that_has_it(shards: usize) {
    let mut worker = start(shards);
    worker.consumer("C", &json!({"max_deliver": 2, "metadata": {"leat.order_by": "subject", "leat.dead_letter": "D"}}));
    worker.api.ask_with("s.a", &["Nats-Expected-Stream: S", "Nats-Msg-Id: 1", "Trace: 7"], "x");
    worker.api.store("s.a", 1);
    let first = worker.fetch("C");
    worker.reply(&first, "+TERM no such customer");
    worker.api.create_stream("D", &json!({}));
    worker.across_restarts(|worker| {
        await_error(&mut worker.api, "does not take dead letters");
        assert_eq!((seqs(&fetch_all(&mut worker.api)), worker.messages()), (vec![], json!(2)));
    });
    let mut small = target();
    small["max_msgs"] = json!(1);
    assert_eq!(worker.api.update_stream("D", &small)["config"]["metadata"]["_nats.leat.dead_letters"], "true");
    let (subject, headers) = dead_letter(&mut worker.api, 1);
    assert_eq!(subject, "s.a");
    let facts =
        ["Stream: S", "Consumer: C", "Sequence: 1", "Deliveries: 1", "Reason: term", "Detail: no such customer"];
    for line in facts.map(|it| format!("Leat-Dead-Letter-{it}")).iter().map(|it| &**it).chain(["Trace: 7"]) {
        assert!(headers.lines().any(|it| it == line), "{line} in {headers}");
    }

    for _ in 0..2 {
        let second = worker.fetch("C");
        worker.reply(&second, "-NAK");
    }
    await_error(&mut worker.api, "maximum messages exceeded");
    assert_eq!(worker.messages(), 1);
    worker.api.update_stream("D", &target());
    assert!(dead_letter(&mut worker.api, 2).1.contains("Deliveries: 2\r\nLeat-Dead-Letter-Reason: max_deliver\r\n"));
    wait_until("the queue is empty", TIMEOUT, || worker.messages() == 0);
    assert_eq!(
        [shown(&mut worker.api, "dead_letter_error"), shown(&mut worker.api, "dead_letters_pending")],
        [json!(null), json!("0")]
    );
}

fn what_was_given_up_before_goes_to_a_new_target(shards: usize) {
    let mut worker = start(shards);
    worker.api.create_stream("D", &target());
    worker.consumer("C", &json!({"max_deliver": 1}));
    worker.api.store("s.a", 2);
    let first = worker.fetch("C");
    worker.reply(&first, "-NAK");
    worker.fetch("C");
    // Nobody pulls when the second one times out.
    worker.consumer("C", &json!({"max_deliver": 1, "ack_wait": 100 * MS, "metadata": {"leat.dead_letter": "D"}}));
    wait_until("both have moved", TIMEOUT, || worker.messages() == 0);
    assert_eq!(worker.api.messages("D"), 2);
}

fn a_backup_has_parked_messages_and_dead_letters(shards: usize) {
    let mut worker = start(shards);
    worker.consumer("C", &json!({"metadata": {"leat.order_by": "token:2", "leat.dead_letter": "D"}}));
    worker.api.store("s.a", 3);
    let first = fetch_all(&mut worker.api);
    worker.reply(&first[0], "+TERM");
    let (restore, chunks) = worker.api.backup("S");
    worker.api.expect("STREAM.DELETE.S", &Value::Null);
    worker.api.restore("S", &restore, &chunks);
    assert_eq!(seqs(&fetch_all(&mut worker.api)), [0; 0]);
    worker.api.create_stream("D", &target());
    assert!(dead_letter(&mut worker.api, 1).1.contains("Reason: term"));
    assert!(worker.fetch("C").starts_with("$JS.ACK.S.C.1.2."));
    assert_eq!(seqs(&fetch_all(&mut worker.api)), [0; 0]);
}

#[test]
fn unknown_and_contradictory_settings_are_refused_by_name() {
    let mut worker = start(1);
    for (key, value, mut config) in [
        ("leat.order", "subject", json!({})),
        ("leat.order_by", "token:0", json!({})),
        ("leat.order_by", "subject", json!({"ack_policy": "all"})),
        ("leat.order_by", "subject", json!({"replay_policy": "original"})),
        ("leat.dead_letter", "S", json!({})),
        ("leat.dead_letter", "a.b", json!({})),
        ("leat.dead_letter_on", "term", json!({})),
        ("leat.dead_letter_on", "max_deliver", json!({"metadata": {"leat.dead_letter": "D"}})),
        ("leat.dead_letters", "true", json!({})),
    ] {
        config["metadata"][key] = json!(value);
        let error = worker.api.create_consumer("S", "C", &config)["error"].take();
        assert!(
            error["description"].as_str().is_some_and(|text| text.contains(&format!("\"{key}\""))),
            "{config}: {error}"
        );
    }
    for (key, value, mut config) in [
        ("leat.order_by", "subject", json!({})),
        ("leat.dead_letters", "yes", json!({})),
        ("leat.dead_letters", "true", json!({"retention": "interest"})),
    ] {
        config["metadata"][key] = json!(value);
        let error = worker.api.create_stream("D", &config)["error"].take();
        assert!(
            error["description"].as_str().is_some_and(|text| text.contains(&format!("\"{key}\""))),
            "{config}: {error}"
        );
    }
    worker.consumer("C", &json!({"metadata": {"leat.order_by": "subject"}}));
    let error = worker.api.create_consumer("S", "C", &json!({}))["error"].take();
    assert_eq!(error["description"], r#"metadata "leat.order_by" can not be updated"#);

    for (policy, text) in [
        ("{ order_by: key }", "token:2,3"),
        ("{ stream: S, dead_letter: S }", "own stream"),
        ("{ ordered: true }", "ordered"),
    ] {
        let finished = Config::new(&format!("leat {{ policies: [{policy}] }}")).test();
        assert!(finished.stderr.contains(text), "{policy}: {}", finished.stderr);
    }
}

#[test]
fn the_largest_jobs_block_no_key_and_can_be_sent_back() {
    let mut worker = start(1);
    worker.api.create_stream("D", &target());
    worker.consumer("C", &json!({"max_deliver": 1, "metadata": {"leat.order_by": "subject", "leat.dead_letter": "D"}}));
    worker.api.ask_with("s.a", &[&format!("Long: {}", "x".repeat(65_400))], "x");
    worker.api.ask("s.a", &"x".repeat(1 << 20));
    for _ in 0..2 {
        let job = worker.fetch("C");
        worker.reply(&job, "-NAK");
    }
    assert!(dead_letter(&mut worker.api, 1).1.contains("Sequence: 2\r\n"));
    wait_until("only the one without room for headers stays", TIMEOUT, || worker.messages() == 1);
    let finished = run_with(&["redrive", "send", "D", "--all"], &[("NATS_URL", &worker.server.url())]);
    assert_eq!(finished.code, Some(0), "{}", finished.stderr);
    assert_eq!(worker.pull("C", &json!(1)).payload.len(), 1 << 20);
}

#[test]
fn refused_dead_letters_hold_up_no_other() {
    let mut worker = start(1);
    let mut small = target();
    small["max_msg_size"] = json!(10_000);
    worker.api.create_stream("D", &small);
    worker.consumer("C", &json!({"metadata": {"leat.dead_letter": "D"}}));
    for bytes in [20_000; 30].into_iter().chain([1]) {
        worker.api.ask("s.a", &"x".repeat(bytes));
        let job = worker.fetch("C");
        worker.reply(&job, "+TERM");
    }
    assert!(dead_letter(&mut worker.api, 1).1.contains("Sequence: 31\r\n"));
    await_error(&mut worker.api, "message size exceeds");
    worker.api.update_stream("D", &target());
    wait_until("all have moved", TIMEOUT, || worker.messages() == 0);
}

#[test]
fn a_refused_letter_moves_when_it_fits_however_many_never_do() {
    let mut worker = start(1);
    let mut small = target();
    small["max_bytes"] = json!(100);
    worker.api.create_stream("D", &small);
    worker.consumer("C", &json!({"metadata": {"leat.dead_letter": "D"}}));
    for bytes in [20_000; 200].into_iter().chain([1]) {
        worker.api.ask("s.a", &"x".repeat(bytes));
        let job = worker.fetch("C");
        worker.reply(&job, "+TERM");
    }
    await_error(&mut worker.api, "message 201");
    small["max_bytes"] = json!(10_000);
    worker.api.update_stream("D", &small);
    assert!(dead_letter(&mut worker.api, 1).1.contains("Sequence: 201\r\n"));
}

#[test]
fn a_client_that_takes_the_id_of_a_dead_letter_does_not_displace_it() {
    let mut worker = start(1);
    worker.api.create_stream("D", &target());
    worker.consumer("C", &json!({"metadata": {"leat.dead_letter": "D"}}));
    worker.api.ask("s.a", "job");
    let job = worker.fetch("C");
    let time = job.rsplit('.').nth(1).expect("a subject for acknowledgements");
    let id = format!("Nats-Msg-Id: S.C.1.{time}.0");
    worker.api.ask_with("D", &[&id], "first");
    worker.reply(&job, "+TERM");
    assert!(dead_letter(&mut worker.api, 2).1.contains(&id));
}

#[test]
fn a_queue_that_has_filled_its_quota_gets_rid_of_a_job_that_fails() {
    skip_on_peer("dead letters");
    let of_account = "}\naccounts { A { jetstream: {max_file: 1MB}, users: [{user: a}] } }\nno_auth_user: a";
    for limit in [of_account, ", max_file_store: 1MB }"] {
        let config = Config::new(&format!("jetstream {{ store_dir: jetstream {limit}"));
        let server = config.server().shards(2).start();
        let mut api = JsApi::new(server.requester());
        api.create_stream("D", &target());
        api.create_stream("S", &json!({"retention": "workqueue"}));
        api.create_consumer("S", "C", &json!({"max_ack_pending": 1, "metadata": {"leat.dead_letter": "D"}}));
        assert!((0..1000).any(|_| api.ask("S", &"x".repeat(10_000))["error"].is_object()));
        api.0.send(request("$JS.API.CONSUMER.MSG.NEXT.S.C", "1"));
        let first = api.0.next_msg().reply.expect("a delivery");
        api.0.send(format!("PUB {first} 5\r\n+TERM\r\n"));
        assert!(dead_letter(&mut api, 1).1.contains("Sequence: 1\r\n"));
    }
}

#[test]
fn a_dead_letter_is_not_sent_back_to_a_stream_that_would_drop_it() {
    skip_on_peer("dead letters");
    let mut worker = Worker::start(1, "interest");
    worker.api.create_stream("D", &target());
    worker.consumer("C", &json!({"metadata": {"leat.dead_letter": "D"}}));
    worker.api.store("s.a", 1);
    let job = worker.fetch("C");
    worker.reply(&job, "+TERM");
    dead_letter(&mut worker.api, 1);
    for (filter, left) in [("s.b", 1), ("s.*", 0)] {
        worker.consumer("C", &json!({"filter_subject": filter}));
        let finished = run_with(&["redrive", "send", "D", "--all"], &[("NATS_URL", &worker.server.url())]);
        assert_eq!((finished.code, worker.api.messages("D")), (Some(left), left as u64), "{}", finished.stderr);
    }
}

#[test]
fn a_backup_with_an_unknown_key_is_restored_and_can_be_updated() {
    let mut worker = start(1);
    let mut config = json!({"subjects": ["A"], "metadata": {"leat.owner": "ann"}});
    assert_eq!(archives::restore(&mut worker.api, &config, &[])["error"], Value::Null);
    config["max_msgs"] = json!(5);
    assert_eq!(worker.api.update_stream("A", &config)["config"]["max_msgs"], 5);
}

#[test]
fn policies_serve_an_application_without_metadata_and_follow_a_reload() {
    skip_on_peer("policies");
    let plain = "jetstream { store_dir: jetstream }";
    let config = Config::new(plain);
    let server = config.server().shards(2).monitor().start();
    let mut api = JsApi::new(server.requester());
    ["S", "D"].into_iter().for_each(|name| _ = api.create_stream(name, &json!({})));
    api.create_consumer("S", "C", &json!({}));
    api.create_consumer("S", "watcher", &json!({"ack_policy": "none"}));
    api.store("S", 1);
    let first = fetch_all(&mut api);

    let policies =
        r#"{ stream: "S*", order_by: subject }, { consumer: C, dead_letter: D }, { stream: D, dead_letters: true }"#;
    config.reload(&server, &format!("{plain}\nleat {{ policies: [{policies}] }}"));
    api.store("S", 3);
    assert_eq!(api.create_consumer("S", "C", &json!({"description": "again"}))["error"], Value::Null);
    assert_eq!(seqs(&fetch_all(&mut api)), [0; 0]);
    let watcher = api.expect("CONSUMER.INFO.S.watcher", &Value::Null);
    assert_eq!(watcher["config"]["metadata"]["_nats.leat.order_by"], Value::Null);
    api.0.send(request(&first[0], "+TERM"));
    assert_eq!(status(&api.0.next_msg()), "");
    let metrics =
        Metrics::when(&server, "it has moved", |it| it.values("leat_consumer_dead_letters_total", "") == [1.0]);
    assert_eq!(metrics.sum("leat_consumer_parked_messages", "consumer=\"C\""), 3);
    assert_eq!(seqs(&fetch_all(&mut api)), [2]);

    config.reload(&server, plain);
    assert_eq!((seqs(&fetch_all(&mut api)), shown(&mut api, "order_by")), (vec![3, 4], Value::Null));
}

#[test]
fn the_acknowledgement_of_a_publish_does_not_pass_for_that_of_a_letter() {
    skip_on_peer("dead letters");
    let config = Config::new("jetstream { store_dir: jetstream }\nno_system_account: true");
    let server = config.server().shards(1).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("D", &json!({"max_msg_size": 10, "metadata": {"leat.dead_letters": "true"}}));
    api.create_stream("S", &json!({"retention": "workqueue"}));
    api.create_consumer("S", "C", &json!({"metadata": {"leat.dead_letter": "D"}}));
    let mut onlooker = server.requester();
    onlooker.subscribe("$LEAT.dead.to.*", "1");
    api.store("S", 1);
    let first = fetch_all(&mut api);
    api.0.publish(&first[0], "+TERM");
    let reply = onlooker.next_msg().reply.unwrap();
    api.0.send(format!("PUB D {reply} 0\r\n\r\n"));
    api.store("D", 1);
    // The letter is tried again.
    onlooker.messages_to_fence();
    onlooker.next_msg();
    assert_eq!([api.messages("S"), api.messages("D")], [1, 2]);
}

#[test]
fn nobody_writes_into_a_target_by_the_way_of_dead_letters() {
    skip_on_peer("dead letters");
    let config = Config::new("jetstream { store_dir: jetstream }\nno_system_account: true");
    let server = config.server().shards(2).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("D", &target());
    api.create_stream("S", &json!({}));
    api.create_consumer("S", "C", &json!({"metadata": {"leat.dead_letter": "D"}}));
    let mut onlooker = server.requester();
    onlooker.send("SUB $LEAT.dead.to.* 1\r\n");
    onlooker.expect_nothing();
    api.store("S", 1);
    let first = fetch_all(&mut api);
    api.0.send(format!("PUB {} 5\r\n+TERM\r\n", first[0]));
    let way = onlooker.next_msg().subject;
    dead_letter(&mut api, 1);

    let forged = ["Leat-Dead-Letter-Subject: forged"];
    let republish = json!({"republish": {"src": "R", "dest": way}});
    assert_eq!(api.create_stream("R", &republish)["error"], Value::Null);
    api.ask_with("R", &forged, "x");
    assert_eq!(onlooker.next_msg().subject, way);
    let mut forger = JsApi::new(server.requester());
    forger.send_with(&way, "", &forged, "x");
    assert!(String::from_utf8_lossy(&forger.0.fence()).contains("Permissions Violation"));
    assert_eq!(api.messages("D"), 1);
}
