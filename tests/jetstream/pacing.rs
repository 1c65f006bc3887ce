//! A client that asks for more than may be queued for it gets all of it as it reads, and holds up nobody else.
//!
//! Each test has such a client on every shard, so that one is beside the stream and one is not.

use serde_json::{Value, json};

use crate::jetstream::worker::status;
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::replicated::lead_here;
use crate::support::{Client, Msg, Server, TIMEOUT, free_port, wait_until};

const MAX_PENDING: u64 = 8 << 20;
/// Three times that, and more than it and the buffers of a socket.
const MESSAGES: usize = 240;
const PAYLOAD_BYTES: usize = 100_000;

const CONFIG: &str = "max_pending: 8MB, write_deadline: 60s, jetstream { store_dir: jetstream }";

fn start() -> (Server, JsApi, Config) {
    let config = Config::new(CONFIG);
    let server = config.server().shards(2).monitor().start();
    let mut api = JsApi::new(server.requester());
    let stream = json!({"name": "S", "subjects": ["s"], "allow_direct": true, "storage": "memory"});
    api.expect("STREAM.CREATE.S", &stream);
    lead_here(server.requester(), "S");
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
    await_lag(server, &client);
    client
}

fn await_lag(server: &Server, client: &Client) {
    wait_until("it falls behind", TIMEOUT, || {
        let connz = server.get_json(&format!("/connz?cid={}", client.cid()));
        let pending = connz["connections"][0]["pending_bytes"].as_u64().expect("it is still connected");
        assert!(pending < MAX_PENDING);
        pending > MAX_PENDING / 16
    });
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
        let mut seqs: Vec<_> =
            got.iter().map(|one| crate::jetstream::worker::seq_of(one.reply.as_ref().unwrap())).collect();
        seqs.sort_unstable();
        assert!(seqs.into_iter().eq(1..=MESSAGES as u64));
    }
    assert_eq!(server.get_json("/varz")["slow_consumers"], 0);
}

#[test]
fn batch_gets_are_paced_in_order_and_do_not_see_later_changes() {
    let (server, mut api, _config) = start();
    let batches = || (0..6).map(|number| json!({"seq": 1 + 40 * number, "batch": 40}));
    let clients = [0, 1].map(|shard| lagging(&server, shard, "DIRECT.GET.S", batches()));
    assert_eq!(api.expect("STREAM.MSG.GET.S", &json!({"seq": 7}))["message"]["seq"], 7);
    api.expect("STREAM.PURGE.S", &Value::Null);
    for mut slow in clients {
        for number in 0..6 {
            for (one, seq) in slow.next_msgs(40).into_iter().zip(1 + 40 * number..) {
                let headers = String::from_utf8(one.headers.unwrap()).unwrap();
                assert!(headers.contains(&format!("Nats-Sequence: {seq}\r\n")), "{headers}");
            }
            assert_eq!(status(&slow.next_msg()), "204 EOB");
        }
    }
    assert_eq!(server.get_json("/varz")["slow_consumers"], 0);
}

#[test]
fn waiting_batch_gets_are_charged_and_go_with_their_connection() {
    let (server, _, _config) = start();
    let charged = || server.get_json("/varz")["leat"]["memory"]["batches"].as_u64().expect("a figure");
    for shard in 0..2 {
        let slow = lagging(&server, shard, "DIRECT.GET.S", (0..500).map(|_| json!({"seq": 1, "batch": 100})));
        wait_until("they are charged", TIMEOUT, || charged() > 0);
        drop(slow);
        wait_until("they are dropped", TIMEOUT, || charged() == 0);
    }
}

/// With one shard: a request that has to be relayed to another can be overtaken by a publish.
#[test]
fn a_get_does_not_see_the_put_behind_it() {
    let config = Config::new("jetstream { store_dir: jetstream }");
    let server = config.server().shards(1).start();
    let mut api = JsApi::new(server.requester());
    let bucket =
        json!({"name": "K", "subjects": ["k.*"], "allow_direct": true, "storage": "memory", "max_msgs_per_subject": 1});
    api.expect("STREAM.CREATE.K", &bucket);
    (0..40).for_each(|key| api.0.publish(&format!("k.{key}"), vec![b'x'; PAYLOAD_BYTES]));
    assert_eq!(api.messages("K"), 40);
    let pair = |key| format!("PUB $JS.API.DIRECT.GET.K.k.{key} _JS 0\r\n\r\nPUB k.{key} 3\r\nnew\r\n");
    api.0.send((0..40).map(pair).collect::<String>());
    assert!(api.0.next_msgs(40).iter().all(|one| one.payload.len() == PAYLOAD_BYTES));
}

fn seqs_of(messages: &[Msg]) -> Vec<usize> {
    messages
        .iter()
        .map(|one| crate::jetstream::worker::seq_of(one.reply.as_ref().expect("a reply subject")) as usize)
        .collect()
}

fn push_to(api: &mut JsApi, name: &str, subject: &str) {
    let config = json!({"deliver_subject": subject, "ack_policy": "none"});
    assert_eq!(api.create_consumer("S", name, &config)["error"], Value::Null);
}

#[test]
fn push_consumers_without_flow_control_are_paced() {
    let (server, mut api, _config) = start();
    for shard in 0..2 {
        let mut slow = server.requester_on(shard);
        for name in ["A", "B"].map(|name| format!("{name}{shard}")) {
            slow.subscribe(&format!("to.{name}"), &name);
            slow.fence();
        }
        for name in ["A", "B"].map(|name| format!("{name}{shard}")) {
            push_to(&mut api, &name, &format!("to.{name}"));
        }
        await_lag(&server, &slow);
        let (a, b): (Vec<_>, Vec<_>) =
            slow.next_msgs(2 * MESSAGES).into_iter().partition(|one| one.sid.starts_with('A'));
        assert!([a, b].iter().all(|got| seqs_of(got).into_iter().eq(1..=MESSAGES)));
    }
    assert_eq!(server.get_json("/varz")["slow_consumers"], 0);
}

#[test]
fn a_push_consumer_waits_neither_for_a_subscriber_that_has_gone_nor_for_a_wildcard() {
    let (server, mut api, _config) = start();
    let [mut gone, mut reader, mut onlooker] = [0, 1, 0].map(|shard| server.requester_on(shard));
    gone.subscribe("to.C", "1");
    gone.fence();
    push_to(&mut api, "C", "to.C");
    await_lag(&server, &gone);
    for (client, subject) in [(&mut onlooker, "to.*"), (&mut reader, "to.C")] {
        client.subscribe(subject, "1");
        client.fence();
    }
    drop(gone);
    while seqs_of(&reader.next_msgs(1)) != [MESSAGES] {}
}

/// The member that has left stays connected, and falls behind with a batch get.
#[test]
fn a_push_consumer_does_not_wait_for_a_member_that_has_left_its_group() {
    let (server, mut api, _config) = start();
    let [mut left, mut reader] = [0, 1].map(|shard| server.requester_on(shard));
    left.send("SUB to g 1\r\n");
    left.fence();
    let config = json!({"deliver_subject": "to", "deliver_group": "g", "ack_policy": "none"});
    assert_eq!(api.create_consumer("S", "C", &config)["error"], Value::Null);
    await_lag(&server, &left);
    left.next_msgs(MESSAGES);
    left.send("UNSUB 1\r\nSUB in 2\r\n");
    left.fence();
    reader.send("SUB to g 1\r\n");
    reader.fence();
    let batch = json!({"seq": 1, "batch": MESSAGES}).to_string();
    left.send(format!("PUB $JS.API.DIRECT.GET.S in {}\r\n{batch}\r\n", batch.len()));
    await_lag(&server, &left);
    api.0.publish("s", "x");
    assert_eq!(seqs_of(&reader.next_msgs(1)), [MESSAGES + 1]);
}

/// Replies leave by another connection than their request has come by. The other server is stopped for a while.
#[test]
fn consumers_wait_for_a_gateway_that_is_behind() {
    let ports = [free_port(), free_port()];
    let gateway = |own: usize| {
        let remote = format!(r#"{{name: G{}, url: "nats://127.0.0.1:{}"}}"#, 1 - own, ports[1 - own]);
        format!(r#"gateway {{ name: G{own}, listen: "127.0.0.1:{}", gateways: [{remote}] }}"#, ports[own])
    };
    let configs = [Config::new(&format!("{CONFIG}, {}", gateway(0))), Config::new(&gateway(1))];
    let [server, far] = configs.each_ref().map(|config| config.server().shards(1).start());
    let (mut api, mut client) = (JsApi::new(server.requester()), far.requester());
    api.expect("STREAM.CREATE.S", &json!({"name": "S", "subjects": ["s"], "storage": "memory"}));
    assert_eq!(api.create_consumer("S", "PULL", &json!({"ack_policy": "none"}))["error"], Value::Null);
    push_to(&mut api, "PUSH", "pushed");
    client.subscribe("pulled", "1");
    client.subscribe("pushed", "2");
    wait_until("the push consumer is bound", TIMEOUT, || {
        api.expect("CONSUMER.INFO.S.PUSH", &Value::Null)["push_bound"] == true
    });
    wait_until("a pull request waits", TIMEOUT, || {
        client.send(format!("PUB $JS.API.CONSUMER.MSG.NEXT.S.PULL pulled 3\r\n{MESSAGES}\r\n"));
        client.messages_to_fence();
        api.expect("CONSUMER.INFO.S.PULL", &Value::Null)["num_waiting"] != 0
    });
    far.signal(libc::SIGSTOP);
    (0..MESSAGES).for_each(|_| api.0.publish("s", vec![b'x'; PAYLOAD_BYTES]));
    assert_eq!(api.messages("S"), MESSAGES as u64);
    for name in ["PULL", "PUSH"] {
        let left = api.expect(&format!("CONSUMER.INFO.S.{name}"), &Value::Null)["num_pending"].as_u64();
        assert!(left > Some(MESSAGES as u64 / 2), "{name}: {left:?}");
    }
    far.signal(libc::SIGCONT);
    let deliveries = std::iter::repeat_with(|| client.next_msg()).filter(|one| !one.payload.is_empty());
    let (pulled, pushed): (Vec<_>, Vec<_>) = deliveries.take(2 * MESSAGES).partition(|one| one.sid == "1");
    assert!([pulled, pushed].iter().all(|got| seqs_of(got).into_iter().eq(1..=MESSAGES)));
}
