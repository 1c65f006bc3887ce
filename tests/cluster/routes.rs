//! What clients of different servers see of each other.

mod links;
mod mesh;
mod reload;
mod security;
mod services;
mod silence;

use serde_json::json;

use crate::cluster::nodes::{Kind, Node, await_mesh, cluster};
use crate::support::js_api::JsApi;
use crate::support::{Client, TIMEOUT, shard_suite, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    alone,
    beside_the_reference,
    behind_the_reference,
    a_server_that_ends_is_missed_and_comes_back,
    strangers_are_refused,
    one_server_has_the_streams,
});

fn alone(shards: usize) {
    talk(&[Kind::Leat(shards), Kind::Leat(shards), Kind::Leat(1)]);
}

fn beside_the_reference(shards: usize) {
    talk(&[Kind::Leat(shards), Kind::Reference, Kind::Leat(1)]);
}

fn behind_the_reference(shards: usize) {
    talk(&[Kind::Reference, Kind::Leat(shards), Kind::Reference]);
}

/// Subscribes a client that others may still send messages to, with the subject as the id.
fn listen(client: &mut Client, subject: &str) {
    client.send(format!("SUB {subject} {subject}\r\n"));
    client.messages_to_fence();
}

/// Waits until messages of each client reach all of them: then whatever they have subscribed to before is known, too.
fn connect_all(clients: &mut [Client]) {
    clients.iter_mut().for_each(|client| listen(client, "ready.*"));
    for from in 0..clients.len() {
        for to in (0..clients.len()).filter(|to| *to != from) {
            wait_until("interest has arrived", TIMEOUT, || {
                clients[from].publish(&format!("ready.{from}"), "");
                clients[from].messages_to_fence();
                clients[to].messages_to_fence().iter().any(|message| message.subject == format!("ready.{from}"))
            });
        }
    }
}

/// Messages of all clients reach everybody once and in order, one member of a queue group, and who is asked.
fn talk(kinds: &[Kind]) {
    const MESSAGES: usize = 200;
    let nodes = cluster(kinds);
    let mut clients: Vec<Client> = nodes.iter().map(Node::client).collect();
    for client in &mut clients {
        client.subscribe("all.>", "all");
        client.subscribe("over.*", "over");
        client.send("SUB work group work\r\n");
        client.messages_to_fence();
    }
    connect_all(&mut clients);
    let large = "x".repeat(300_000);
    for (from, client) in clients.iter_mut().enumerate() {
        for number in 0..MESSAGES {
            client.publish(&format!("all.{from}"), number.to_string());
            client.publish("work", format!("{from} {number}"));
        }
        client.send(format!("HPUB all.{from} 18 {}\r\nNATS/1.0\r\nA: b\r\n\r\n{large}\r\n", 18 + large.len()));
        client.publish(&format!("over.{from}"), "");
    }
    let mut worked = Vec::new();
    for client in &mut clients {
        let mut seen = vec![Vec::new(); kinds.len()];
        let mut over = 0;
        while over < kinds.len() {
            let message = client.next_msg();
            match (message.sid.as_str(), message.subject.rsplit('.').next()) {
                ("work", _) => worked.push(message.text().to_owned()),
                ("over", _) => over += 1,
                ("all", Some(from)) => {
                    let has_headers = message.headers.is_some();
                    assert_eq!(message.payload == large.as_bytes(), has_headers);
                    let number = if has_headers { MESSAGES } else { message.text().parse().expect("a number") };
                    seen[from.parse::<usize>().expect("a number")].push(number);
                }
                _ => {}
            }
        }
        assert!(seen.iter().all(|numbers| numbers.iter().copied().eq(0..=MESSAGES)), "{seen:?}");
    }
    worked.sort_unstable();
    let count = worked.len();
    worked.dedup();
    assert_eq!((count, worked.len()), (MESSAGES * kinds.len(), count));

    for asked in 0..clients.len() {
        let subject = format!("ask.{asked}");
        listen(&mut clients[asked], &subject);
        for asking in (0..clients.len()).filter(|asking| *asking != asked) {
            let inbox = format!("inbox.{asking}.{asked}");
            listen(&mut clients[asking], &inbox);
            // Until the subscription is known there, nobody is.
            wait_until("a question arrives", TIMEOUT, || {
                clients[asking].send(format!("PUB {subject} {inbox} 0\r\n\r\n"));
                clients[asking].messages_to_fence();
                clients[asked].messages_to_fence().iter().any(|message| message.reply.as_ref() == Some(&inbox))
            });
            clients[asked].publish(&inbox, "here");
            let answer = std::iter::repeat_with(|| clients[asking].next_msg())
                .find(|message| message.sid == inbox && message.headers.is_none());
            assert_eq!(answer.expect("an answer").text(), "here");
        }
    }
    let urls: Vec<_> = nodes.iter().map(|node| node.server.addr().to_string()).collect();
    for node in nodes.iter().filter(|node| node.server.is_leat()) {
        let told = node.server.connect().info()["connect_urls"].clone();
        let told: Vec<String> = serde_json::from_value(told).unwrap_or_default();
        assert!(urls.iter().all(|url| told.contains(url)), "{told:?}");
    }
}

fn a_server_that_ends_is_missed_and_comes_back(shards: usize) {
    let mut nodes = cluster(&[Kind::Leat(shards), Kind::Leat(shards)]);
    let (mut here, mut there) = (nodes[0].client(), nodes[1].client());
    there.subscribe("there", "1");
    wait_until("there is known", TIMEOUT, || {
        here.publish("there", "");
        here.messages_to_fence();
        !there.messages_to_fence().is_empty()
    });
    here.subscribe("answer", "1");
    drop(there);
    nodes[1].server.kill();
    wait_until("nobody is there", TIMEOUT, || {
        here.send("PUB there answer 0\r\n\r\n");
        here.messages_to_fence().iter().any(|message| message.headers.is_some())
    });
    wait_until("clients are not sent there any more", TIMEOUT, || {
        nodes[0].server.connect().info()["connect_urls"] == json!([nodes[0].server.addr()])
    });
    nodes.pop();
    let second = Node::start(Kind::Leat(shards), nodes.first());
    let mut there = second.client();
    there.subscribe("there", "1");
    wait_until("there is known again", TIMEOUT, || {
        here.publish("there", "");
        here.messages_to_fence();
        !there.messages_to_fence().is_empty()
    });
}

fn strangers_are_refused(shards: usize) {
    let guarded = |to| Node::start_with(Node::builder(Kind::Leat(shards)), "u:p@", to);
    let first = guarded(None);
    let stranger = Node::start(Kind::Leat(shards), Some(&first));
    first.server.await_stderr("Authorization Violation");
    assert_eq!((first.neighbours(), stranger.neighbours()), (0, 0));
    let friend = guarded(Some(&first));
    await_mesh(&[first, friend]);

    let first = Node::start(Kind::Leat(shards), None);
    let mut client = Client::connect(([127, 0, 0, 1], first.route).into());
    client.send("PING\r\n");
    client.expect_then_close("-ERR 'Authorization Violation'\r\n");
    let mut client = Client::connect(([127, 0, 0, 1], first.route).into());
    client.send("CONNECT {\"lang\":\"go\",\"cluster\":\"C\"}\r\n");
    client.expect_then_close("-ERR 'attempted to connect to route port'\r\n");
    let mut client = Client::connect(([127, 0, 0, 1], first.route).into());
    client.send("CONNECT {\"name\":\"X\",\"cluster\":5}\r\n");
    client.expect_then_close("-ERR 'invalid CONNECT of a server'\r\n");
    let mut client = Client::connect(([127, 0, 0, 1], first.route).into());
    client.send("CONNECT {\"name\":\"X\",\"cluster\":\"D\"}\r\n");
    client.expect_then_close("-ERR 'Rejecting connection, cluster name \"D\" does not match \"C\"'\r\n");
}

fn one_server_has_the_streams(shards: usize) {
    let first = Node::start_with(Node::builder(Kind::Leat(shards)).args(&["-js"]), "", None);
    let others = [Node::start(Kind::Leat(1), Some(&first)), Node::start(Kind::Reference, Some(&first))];
    for (place, node) in others.iter().enumerate() {
        let mut api = JsApi::new(node.client());
        let subject = format!("S{place}");
        wait_until("the streams are reached", TIMEOUT, || {
            api.0.send("PUB $JS.API.INFO _JS 0\r\n\r\n");
            api.0.next_msg().headers.is_none()
        });
        assert_eq!(api.create_stream(&subject, &json!({}))["error"], json!(null));
        api.store(&subject, 3);
        let consumer = json!({"ack_policy": "none", "deliver_subject": "out"});
        api.0.subscribe("out", "out");
        assert_eq!(api.create_consumer(&subject, "C", &consumer)["error"], json!(null));
        let got = api.0.next_msgs(3);
        assert!(got.iter().all(|message| message.subject == subject && message.sid == "out"), "{got:?}");
    }
}
