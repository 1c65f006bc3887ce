//! A client that asks for more than may be queued for it gets all of it as it reads, and holds up nobody else.
//!
//! Each test has such a client on every shard, so that one is beside the stream and one is not.

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Client, PATIENCE, Server, wait_until};
use crate::worker::status;

const MAX_PENDING: u64 = 8 << 20;
/// Three times that, and more than it and the buffers of a socket.
const MESSAGES: usize = 240;
const PAYLOAD_BYTES: usize = 100_000;

fn start() -> (Server, JsApi, Config) {
    let config = Config::new("max_pending: 8MB, write_deadline: 60s, jetstream { store_dir: jetstream }");
    let server = config.server().shards(2).monitor().start();
    let mut api = JsApi::new(server.requester());
    let stream = json!({"name": "S", "subjects": ["s"], "allow_direct": true, "storage": "memory"});
    api.expect("STREAM.CREATE.S", &stream);
    (0..MESSAGES).for_each(|_| api.0.publish("s", vec![b'x'; PAYLOAD_BYTES]));
    assert_eq!(api.messages("S"), MESSAGES as u64);
    (server, api, config)
}

/// A client that has sent requests, and has not read until its socket is full.
fn lagging(server: &Server, shard: usize, subject: &str, bodies: impl Iterator<Item = Value>) -> Client {
    let mut client = server.requester_on(shard);
    let inbox = format!("in.{}", client.cid());
    client.subscribe(&inbox, "1");
    let request = |body: Value| format!("PUB $JS.API.{subject} {inbox} {}\r\n{body}\r\n", body.to_string().len());
    client.send(bodies.map(request).collect::<String>());
    wait_until("it falls behind", PATIENCE, || {
        let connz = server.get_json(&format!("/connz?cid={}", client.cid()));
        let pending = connz["connections"][0]["pending_bytes"].as_u64().expect("it is still connected");
        assert!(pending < MAX_PENDING);
        pending > MAX_PENDING / 16
    });
    client
}

#[test]
fn a_large_fetch_is_paced_and_others_are_served_meanwhile() {
    let (server, mut api, _config) = start();
    for shard in 0..2 {
        let name = format!("C{shard}");
        assert_eq!(api.create_consumer("S", &name, &Value::Null)["error"], Value::Null);
        let next = format!("CONSUMER.MSG.NEXT.S.{name}");
        let mut slow = lagging(&server, shard, &next, [json!({"batch": MESSAGES - 5})].into_iter());
        api.0.send(format!("PUB $JS.API.{next} _JS 1\r\n5\r\n"));
        let mut got = api.0.next_msgs(5);
        got.extend(slow.next_msgs(MESSAGES - 5));
        let mut seqs: Vec<_> = got.iter().map(|one| crate::worker::seq_of(one.reply.as_ref().unwrap())).collect();
        seqs.sort_unstable();
        assert!(seqs.into_iter().eq(1..=MESSAGES as u64));
    }
    assert_eq!(server.get_json("/varz")["slow_consumers"], 0);
}

#[test]
fn gets_are_paced_and_others_are_served_meanwhile() {
    let (server, mut api, _config) = start();
    for shard in 0..2 {
        let batches = (0..4).map(|_| json!({"seq": 1, "batch": 40}));
        let singles = (1..=100).map(|seq| json!({"seq": seq}));
        let mut slow = lagging(&server, shard, "DIRECT.GET.S", batches.chain(singles));
        assert_eq!(api.expect("STREAM.MSG.GET.S", &json!({"seq": 7}))["message"]["seq"], 7);
        for _ in 0..4 {
            assert!(slow.next_msgs(40).iter().all(|one| one.payload.len() == PAYLOAD_BYTES));
            assert_eq!(status(&slow.next_msg()), "204 EOB");
        }
        for (one, seq) in slow.next_msgs(100).into_iter().zip(1..) {
            let headers = String::from_utf8(one.headers.unwrap()).unwrap();
            assert!(headers.contains(&format!("Nats-Sequence: {seq}\r\n")), "{headers}");
        }
    }
    assert_eq!(server.get_json("/varz")["slow_consumers"], 0);
}
