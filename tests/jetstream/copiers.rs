//! A stream answers the mirrors and sources of other servers as nats-server 2.15 does. A client plays the copier.

use serde_json::{Value, json};

use crate::jetstream::worker::{HOUR, MS, Worker, seq_of, status};
use crate::support::js_api::error_of;
use crate::support::{Client, Msg, TIMEOUT, shard_suite, skip_on_peer, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    the_retention_decides_on_the_kind_of_consumer,
    a_stream_that_is_created_again_has_another_identity,
    a_copier_that_asks_again_gets_what_it_has_not_acknowledged,
    a_copier_that_is_ahead_acknowledges_what_is_sent_again,
    an_ephemeral_consumer_makes_way_when_messages_depend_on_it,
    copiers_of_earlier_versions_are_served,
});

const NAME: &str = "JS_SRC_a";

/// Asks for a consumer as a source does. Returns the answer, and the identity that it names.
fn join(worker: &mut Worker, subject: &str, identity: &str, more: &Value) -> (Value, Option<String>) {
    let mut config = json!({
        "name": NAME, "deliver_subject": subject, "ack_policy": "none", "ack_wait": 22 * HOUR, "max_deliver": 1,
        "idle_heartbeat": 1000 * MS, "flow_control": true, "direct": true, "sourcing": true,
        "inactive_threshold": 10_000 * MS, "metadata": {"_nats.src.stream": "COPY"},
    });
    more.as_object().into_iter().flatten().for_each(|(key, value)| config[key] = value.clone());
    ask(worker, "CONSUMER.CREATE.S", identity, &json!({"stream_name": "S", "config": config}).to_string())
}

fn ask(worker: &mut Worker, call: &str, identity: &str, body: &str) -> (Value, Option<String>) {
    let headers = ["Nats-Required-Api-Level: 5", &format!("Nats-Stream-Identity: {identity}")];
    worker.api.send_with(&format!("$JS.API.{call}"), "_JS", &headers, body);
    let answer = worker.api.0.next_msg();
    let headers = String::from_utf8_lossy(answer.headers.as_deref().unwrap_or_default());
    let identity = headers.lines().find_map(|line| line.strip_prefix("Nats-Stream-Identity: ")).map(str::to_owned);
    (serde_json::from_str(answer.text()).expect("an answer of the API"), identity)
}

fn listen(worker: &Worker, subject: &str) -> Client {
    let mut client = worker.server.requester();
    client.send(format!("SUB {subject} 1\r\n"));
    client
}

/// The numbers of the messages up to the next question about the flow, and the question.
fn until_question(client: &mut Client) -> (Vec<u64>, Msg) {
    let mut seqs = Vec::new();
    loop {
        let message = client.next_msg();
        match status(&message) {
            "" => seqs.push(seq_of(message.reply.as_deref().expect("a delivery"))),
            "100 FlowControl Request" => return (seqs, message),
            _ => {}
        }
    }
}

/// Says that all messages up to `seq` are copied.
fn answer(client: &mut Client, question: &Msg, seq: u64) {
    let headers = format!("NATS/1.0\r\nNats-Last-Consumer: {seq}\r\nNats-Last-Stream: {seq}\r\n\r\n");
    let subject = question.reply.as_deref().expect("a question wants an answer");
    client.send(format!("HPUB {subject} {0} {0}\r\n{headers}\r\n", headers.len()));
}

fn listed(worker: &mut Worker) -> Value {
    let names = worker.api.expect("CONSUMER.NAMES.S", &Value::Null)["consumers"].take();
    assert_eq!(worker.api.stream_state("S")["consumer_count"], names.as_array().expect("a list").len());
    names
}

fn await_messages(worker: &mut Worker, count: u64) {
    wait_until(&format!("the stream has {count} messages"), TIMEOUT, || worker.messages() == count);
}

fn the_retention_decides_on_the_kind_of_consumer(shards: usize) {
    let mut worker = Worker::start(shards, "limits");
    let [first, second] = ["a", "b"].map(|subject| join(&mut worker, subject, "", &Value::Null).0);
    assert!(first["name"].as_str().is_some_and(|name| name.starts_with("JS_SRC_a-")), "{first}");
    assert_ne!(first["name"], second["name"]);
    assert_eq!((&first["config"]["ack_policy"], listed(&mut worker)), (&json!("none"), json!([])));

    for retention in ["workqueue", "interest"] {
        worker.api.expect("STREAM.DELETE.S", &Value::Null);
        worker.api.create_stream("S", &json!({"retention": retention}));
        worker.consumer("C", &Value::Null);
        let start = json!({"deliver_policy": "by_start_sequence", "opt_start_seq": 3});
        let config = join(&mut worker, "a", "", &start).0["config"].take();
        let shown = ["durable_name", "ack_policy", "sourcing", "direct", "inactive_threshold"].map(|key| &config[key]);
        assert_eq!(json!(shown), json!([NAME, "flow_control", true, null, null]), "{retention}");
        assert_eq!(config["metadata"]["_nats.src.stream"], "COPY");
        assert_eq!(listed(&mut worker), json!(["C", NAME]));
    }
}

fn a_stream_that_is_created_again_has_another_identity(shards: usize) {
    let mut worker = Worker::start(shards, "workqueue");
    let identity = join(&mut worker, "a", "", &Value::Null).1.expect("an identity");
    worker.across_restarts(|worker| {
        assert_eq!(join(worker, "a", &identity, &Value::Null).1.as_ref(), Some(&identity));
        assert_eq!(ask(worker, &format!("CONSUMER.RESET.S.{NAME}"), "", "").1.as_ref(), Some(&identity));
    });
    worker.api.expect("STREAM.DELETE.S", &Value::Null);
    worker.api.create_stream("S", &json!({"retention": "workqueue"}));
    assert_eq!(error_of(&join(&mut worker, "a", &identity, &Value::Null).0), 10225);
    assert_eq!(listed(&mut worker), json!([]));
    assert!(join(&mut worker, "a", "", &Value::Null).1.is_some_and(|other| other != identity));
}

fn a_copier_that_asks_again_gets_what_it_has_not_acknowledged(shards: usize) {
    let mut worker = Worker::start(shards, "workqueue");
    worker.api.store("s.a", 5);
    join(&mut worker, "a", "", &Value::Null);
    let mut copier = listen(&worker, "a");
    let (seqs, question) = until_question(&mut copier);
    assert_eq!(seqs, [1, 2, 3, 4, 5]);
    answer(&mut copier, &question, 2);
    await_messages(&mut worker, 3);
    assert_eq!(error_of(&join(&mut worker, "b", "", &Value::Null).0), 10013, "the first copier still listens");
    copier.send("UNSUB 1\r\n");
    copier.messages_to_fence();

    let start = json!({"deliver_policy": "by_start_sequence", "opt_start_seq": 5});
    let info = join(&mut worker, "b", "", &start).0;
    assert_eq!(info["delivered"], json!({"consumer_seq": 0, "stream_seq": 2}), "{info}");
    let mut copier = listen(&worker, "b");
    let (seqs, question) = until_question(&mut copier);
    assert_eq!(seqs, [3, 4, 5]);
    answer(&mut copier, &question, 5);
    await_messages(&mut worker, 0);
}

fn a_copier_that_is_ahead_acknowledges_what_is_sent_again(shards: usize) {
    skip_on_peer("it takes each number as it comes");
    let mut worker = Worker::start(shards, "workqueue");
    worker.api.store("s.a", 5);
    join(&mut worker, "a", "", &json!({"max_ack_pending": 2}));
    let mut copier = listen(&worker, "a");
    // The second answer is for a stream of that name that had more messages.
    for (expected, last) in [(&[1, 2][..], 5), (&[3, 4], 6), (&[], 5), (&[5], 5)] {
        let (seqs, question) = until_question(&mut copier);
        assert_eq!(seqs, expected);
        answer(&mut copier, &question, last);
    }
    await_messages(&mut worker, 0);
}

fn an_ephemeral_consumer_makes_way_when_messages_depend_on_it(shards: usize) {
    skip_on_peer("it goes on without acknowledgements");
    let mut worker = Worker::start(shards, "limits");
    worker.api.store("s.a", 2);
    // The first message is copied, and the second is only sent.
    let lasting = json!({"deliver_policy": "by_start_sequence", "opt_start_seq": 2, "inactive_threshold": HOUR});
    join(&mut worker, "a", "", &lasting);
    let mut copier = listen(&worker, "a");
    copier.next_msg();
    copier.send("UNSUB 1\r\n");
    copier.messages_to_fence();
    worker.api.expect("STREAM.UPDATE.S", &json!({"name": "S", "subjects": ["s.*"], "retention": "interest"}));
    assert_eq!(listed(&mut worker), json!([NAME]));
    worker.api.store("s.a", 1);
    worker.across_restarts(|worker| await_messages(worker, 2));
    join(&mut worker, "b", "", &Value::Null);
    assert_eq!(until_question(&mut listen(&worker, "b")).0[0], 2);
}

fn copiers_of_earlier_versions_are_served(shards: usize) {
    let mut worker = Worker::start(shards, "workqueue");
    worker.api.store("s.a", 1);
    let of_nats_server = json!({"name": "", "sourcing": false});
    assert_eq!(error_of(&join(&mut worker, "a", "", &of_nats_server).0), 0);
    listen(&worker, "a").next_msg();
    await_messages(&mut worker, 0);
    skip_on_peer("it does not know the copiers of Leat");

    let mut create = |mut config: Value| {
        (config["direct"], config["deliver_subject"]) = (json!(true), json!("b"));
        let body = json!({"stream_name": "S", "config": config}).to_string();
        ask(&mut worker, "CONSUMER.CREATE.S.JS_COPY_S_a", "", &body)
    };
    assert_eq!(error_of(&create(json!({"ack_policy": "none"})).0), 10098);
    let (info, identity) = create(json!({"ack_policy": "flow_control", "durable_name": "JS_COPY_S_a"}));
    assert_eq!((error_of(&info), identity), (0, None));
    assert_eq!(listed(&mut worker), json!(["JS_COPY_S_a"]));
}
