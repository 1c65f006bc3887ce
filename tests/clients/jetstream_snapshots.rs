//! Snapshots: a stream leaves a server and comes back, here or on another one, with its consumers where they were.

use serde_json::{Value, json};

use crate::support::js_api::{JsApi, error_of};
use crate::support::replicated::assert_settles;
use crate::support::{Client, Server, TIMEOUT, shard_suite, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    a_stream_comes_back_as_it_was,
    a_snapshot_of_the_reference_comes_in,
    what_is_not_complete_leaves_nothing,
    what_was_coming_in_when_the_server_was_killed_is_gone,
});

/// Of nats-server 2.15.1: 38 messages, and a consumer that has had ten of them.
const OF_REFERENCE: &[u8] = include_bytes!("snapshots/nats-server-2.15.1.s2");

fn server(shards: usize) -> Server {
    Server::builder().shards(shards).args(&["-js", "-sd", "store"]).start()
}

fn numbers(api: &mut JsApi, stream: &str, consumer: &str) -> Value {
    let state = api.expect(&format!("STREAM.INFO.{stream}"), &Value::Null)["state"].take();
    let mut info = api.expect(&format!("CONSUMER.INFO.{stream}.{consumer}"), &Value::Null);
    let place = |pair: &Value| json!([pair["consumer_seq"], pair["stream_seq"]]);
    json!({
        "state": state,
        "delivered": place(&info["delivered"]),
        "ack_floor": place(&info["ack_floor"]),
        "held": [info["num_ack_pending"].take(), info["num_redelivered"].take(), info["num_pending"].take()],
    })
}

/// Takes a snapshot as clients do: each chunk is acknowledged, and an empty message ends the data.
fn snapshot(server: &Server, stream: &str) -> Vec<u8> {
    let mut client = server.client();
    // As clients wait for all their answers.
    client.subscribe("answers.*", "2");
    let request = json!({ "deliver_subject": "answers.data", "chunk_size": 1024, "window_size": 4096 }).to_string();
    client.send(format!("PUB $JS.API.STREAM.SNAPSHOT.{stream} answers.1 {}\r\n{request}\r\n", request.len()));
    let mut data = Vec::new();
    loop {
        let message = client.next_msg();
        if message.sid == "2" && message.subject == "answers.1" {
            assert!(message.text().contains("\"state\":"), "{}", message.text());
            // As the `nats` command does.
            client.subscribe("answers.data", "1");
            continue;
        }
        if message.sid == "2" {
            continue;
        }
        if message.payload.is_empty() {
            return data;
        }
        data.extend_from_slice(&message.payload);
        if let Some(reply) = &message.reply {
            client.publish(reply, b"");
        }
    }
}

/// Sends chunks of a snapshot, each when the one before was taken. Returns where they go.
fn send(api: &mut JsApi, config: &Value, data: &[u8]) -> String {
    let name = config["name"].as_str().expect("a name");
    let begun = api.expect(&format!("STREAM.RESTORE.{name}"), &json!({ "config": config }));
    let to = begun["deliver_subject"].as_str().expect("a subject").to_owned();
    for chunk in data.chunks(700) {
        let answer = send_chunk(&mut api.0, &to, chunk);
        assert_eq!(answer, "", "a chunk is taken without a word");
    }
    to
}

fn send_chunk(client: &mut Client, to: &str, chunk: &[u8]) -> String {
    client.send(format!("PUB {to} _JS {}\r\n", chunk.len()));
    client.send([chunk, b"\r\n"].concat());
    client.next_msg().text().to_owned()
}

fn restore(api: &mut JsApi, config: &Value, data: &[u8]) -> Value {
    let to = send(api, config, data);
    let answer = send_chunk(&mut api.0, &to, b"");
    serde_json::from_str(&answer).expect("the last answer should be JSON")
}

fn a_stream_comes_back_as_it_was(shards: usize) {
    let mut server = server(shards);
    let mut api = JsApi::new(server.client());
    let config = json!({ "name": "S", "subjects": ["s.*"] });
    api.expect("STREAM.CREATE.S", &config);
    (0..300).for_each(|key| api.store(&format!("s.{}", key % 7), 1));
    for seq in [1, 2, 150, 300] {
        api.expect("STREAM.MSG.DELETE.S", &json!({ "seq": seq }));
    }
    api.create_consumer("S", "C", &json!({ "ack_wait": 3_600_000_000_000_i64 }));
    api.create_consumer("S", "F", &json!({ "filter_subject": "s.3", "ack_wait": 3_600_000_000_000_i64 }));
    for _ in 0..10 {
        api.0.send("PUB $JS.API.CONSUMER.MSG.NEXT.S.F _JS 0\r\n\r\n");
        assert_eq!(api.0.next_msg().subject, "s.3");
    }
    for ack in [Some("+ACK"), Some("+TERM"), None, None] {
        api.0.send("PUB $JS.API.CONSUMER.MSG.NEXT.S.C _JS 0\r\n\r\n");
        let message = api.0.next_msg();
        if let Some((to, ack)) = message.reply.as_deref().zip(ack) {
            api.0.publish(to, ack);
        }
    }
    wait_until("two messages are held", TIMEOUT, || numbers(&mut api, "S", "C")["held"] == json!([2, 0, 292]));
    let before = ["C", "F"].map(|consumer| numbers(&mut api, "S", consumer));
    assert_eq!(before[1]["held"], json!([10, 0, 33]));
    let data = snapshot(&server, "S");
    api.expect("STREAM.DELETE.S", &Value::Null);
    let made = restore(&mut api, &config, &data);
    assert_eq!(made["state"]["messages"], 296, "{made}");
    assert_eq!(["C", "F"].map(|consumer| numbers(&mut api, "S", consumer)), before);
    server.restart_same_port();
    let mut api = JsApi::new(server.client());
    assert_eq!(numbers(&mut api, "S", "C")["state"], before[0]["state"]);
    assert_eq!(api.ask("s.1", "x")["seq"], 301, "no number is given twice");
}

fn a_snapshot_of_the_reference_comes_in(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    let made = restore(&mut api, &json!({ "name": "ORDERS", "subjects": ["orders.>"] }), OF_REFERENCE);
    assert_eq!(made["state"]["messages"], 38, "{made}");
    let told = numbers(&mut api, "ORDERS", "shipping");
    assert_eq!((&told["state"]["last_seq"], &told["state"]["num_deleted"]), (&json!(40), &json!(2)));
    assert_eq!(told["delivered"], json!([11, 11]));
    assert_eq!(told["ack_floor"], json!([4, 5]));
    assert_eq!(told["held"], json!([5, 1, 28]));
    let message = api.expect("STREAM.MSG.GET.ORDERS", &json!({ "seq": 7 }))["message"].take();
    assert_eq!((&message["subject"], &message["data"]), (&json!("orders.3"), &json!("b3JkZXIgNw==")));
}

fn what_is_not_complete_leaves_nothing(shards: usize) {
    let server = server(shards);
    let mut api = JsApi::new(server.client());
    let config = json!({ "name": "S", "subjects": ["s"] });
    let half = &OF_REFERENCE[..OF_REFERENCE.len() / 2];
    let damaged = [half, &[0; 999], half].concat();
    for data in [half, &damaged] {
        let answer = restore(&mut api, &config, data);
        assert_eq!(error_of(&answer), 10062, "{answer}");
        wait_until("the name is free", TIMEOUT, || api.expect("STREAM.NAMES", &Value::Null)["total"] == 0);
    }
    wait_until("the name is free", TIMEOUT, || {
        api.expect("STREAM.NAMES", &Value::Null)["total"] == 0
            && error_of(&api.request("STREAM.INFO.S", &Value::Null)) == 10059
    });
    api.expect("STREAM.CREATE.S", &config);
    assert_eq!(api.refusal("STREAM.RESTORE.S", &json!({ "config": config })).0, 10130);
    assert_eq!(api.refusal("STREAM.SNAPSHOT.S", &json!({ "deliver_subject": "a.*" })).0, 10015);
}

fn what_was_coming_in_when_the_server_was_killed_is_gone(shards: usize) {
    let mut server = server(shards);
    let mut api = JsApi::new(server.client());
    let config = json!({ "name": "S", "subjects": ["s"] });
    send(&mut api, &config, &OF_REFERENCE[..OF_REFERENCE.len() / 2]);
    server.restart_same_port();
    let mut api = JsApi::new(server.client());
    assert_settles("the name is free", || api.expect("STREAM.NAMES", &Value::Null)["total"] == 0);
    api.expect("STREAM.CREATE.S", &config);
}
