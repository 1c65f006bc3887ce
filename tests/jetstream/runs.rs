//! Publishes that come in one write have the outcome of those that come one by one.

use serde_json::{Value, json};

use crate::jetstream::worker::Worker;

const COUNT: usize = 400;

/// Mostly plain ones, with ids that repeat, and now and then one that ends a run. Every seventh has no reply subject.
fn publishes(stream: &str) -> impl Iterator<Item = String> {
    let mut random = fastrand::Rng::with_seed(1);
    (0..COUNT).map(move |nth| {
        let field = match random.u8(..100) {
            0 => format!("Nats-Expected-Last-Sequence: {}", nth / 2),
            1 => "Nats-Expected-Last-Msg-Id: unknown".to_owned(),
            2 => "Nats-Expected-Stream: OTHER".to_owned(),
            3 => "Nats-Rollup: sub".to_owned(),
            4..10 => format!("Nats-Expected-Stream: {stream}\r\nTrace: {nth}"),
            10..60 => format!("Nats-Msg-Id: {}", random.u32(..1500)),
            _ => String::new(),
        };
        let payload = nth.to_string().repeat(if random.u8(..40) == 0 { 4000 } else { 3 });
        let reply = if nth % 7 == 0 { String::new() } else { format!(" ack.{nth}") };
        let (to, headers) = (format!("{stream}.{}{reply}", random.u8(..3)), format!("NATS/1.0\r\n{field}\r\n\r\n"));
        if field.is_empty() {
            return format!("PUB {to} {}\r\n{payload}\r\n", payload.len());
        }
        format!("HPUB {to} {} {}\r\n{headers}{payload}\r\n", headers.len(), headers.len() + payload.len())
    })
}

fn answers(worker: &Worker, stream: &str, writes: impl Iterator<Item = String>) -> Vec<String> {
    let (mut client, mut answers) = (worker.server.requester(), Vec::new());
    client.subscribe("ack.*", "acks");
    for write in writes {
        client.send(write);
        answers.extend(client.messages_to_fence());
    }
    answers.extend(client.next_msgs(COUNT - COUNT.div_ceil(7) - answers.len()));
    let mut answers =
        Vec::from_iter(answers.iter().map(|it| format!("{} {}", it.subject, it.text().replace(stream, ""))));
    answers.sort();
    answers
}

fn contents(worker: &mut Worker, stream: &str) -> Vec<Value> {
    let state = worker.api.stream_state(stream);
    let numbers = ["messages", "bytes", "first_seq", "last_seq", "num_subjects"].map(|name| state[name].clone());
    let samples = (1..COUNT).step_by(9).map(|seq| {
        let message = worker.api.request(&format!("STREAM.MSG.GET.{stream}"), &json!({"seq": seq}))["message"].take();
        json!([message["subject"].as_str().map(|it| it.replace(stream, "")), message["data"]])
    });
    numbers.into_iter().chain(samples).collect()
}

#[test]
fn answers_and_contents_do_not_depend_on_how_publishes_arrive() {
    let mut worker = Worker::start(2, "limits");
    let limits = [
        json!({}),
        json!({"max_msgs": 20, "max_msg_size": 1000}),
        json!({"max_msgs_per_subject": 30}),
        json!({"max_msgs_per_subject": 1, "storage": "memory"}),
        json!({"max_bytes": 40_000, "discard": "new"}),
        json!({"retention": "interest"}),
    ];
    let pairs = Vec::from_iter((0..limits.len()).map(|nth| [format!("ONE{nth}"), format!("ALL{nth}")]));
    let mut stored = Vec::new();
    for (mut config, [one, all]) in limits.into_iter().zip(&pairs) {
        for stream in [one, all] {
            (config["subjects"], config["allow_rollup_hdrs"]) = (json!([format!("{stream}.*")]), json!(true));
            worker.api.create_stream(stream, &config);
            worker.api.create_consumer(
                stream,
                "c",
                &json!({"filter_subjects": [format!("{stream}.0"), format!("{stream}.1")]}),
            );
        }
        let together = answers(&worker, all, std::iter::once(publishes(all).collect()));
        assert_eq!(together, answers(&worker, one, publishes(one)), "{config}");
        let expected = contents(&mut worker, one);
        assert_eq!(contents(&mut worker, all), expected, "{config}");
        let mut pending =
            |stream| worker.api.expect(&format!("CONSUMER.INFO.{stream}.c"), &Value::Null)["num_pending"].take();
        assert_eq!(pending(all), pending(one), "{config}");
        stored.extend(config["storage"].is_null().then_some((all, expected)));
    }
    worker.restart(libc::SIGKILL);
    for (stream, expected) in stored {
        assert_eq!(contents(&mut worker, stream), expected, "{stream}");
    }
}

#[test]
fn a_consumer_that_begins_within_a_run_counts_from_there() {
    let mut worker = Worker::start(1, "limits");
    worker.api.create_stream("M", &json!({"subjects": ["m.*"], "storage": "memory"}));
    let config = json!({"filter_subject": "m.a", "deliver_policy": "by_start_sequence", "opt_start_seq": 10});
    worker.api.create_consumer("M", "c", &config);
    let mut client = worker.server.requester();
    client.subscribe("ack", "acks");
    client.send("PUB m.a ack 0\r\n\r\n".repeat(12));
    client.next_msgs(12);
    assert_eq!(worker.api.expect("CONSUMER.INFO.M.c", &Value::Null)["num_pending"], 3);
}
