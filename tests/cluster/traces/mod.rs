//! Traces of messages and the latency of services: Leat publishes the events that the reference does, alone and beside
//! it, and shows no account what another has not shared.
//!
//! A scenario runs on both, and its events are compared without what differs from run to run. The clients of a Leat are
//! spread over its shards.

mod latency;
mod links;
mod one_server;

use serde_json::{Value, json};

use crate::support::{Client, Msg, Server};

/// A client of a user whose password is `x`, with a name for events, that has these subscriptions: each a subject,
/// perhaps with a queue group.
fn client(server: &Server, shard: usize, user: &str, name: &str, subscriptions: &[&str]) -> Client {
    let options = json!({"verbose": false, "headers": true, "user": user, "pass": "x", "name": name});
    let mut client = server.connect_on(shard).login(&options);
    for (sid, subscription) in subscriptions.iter().enumerate() {
        client.subscribe(subscription, &sid.to_string());
    }
    client
}

/// Publishes with header fields. `subject` may be followed by a reply subject.
fn send(client: &mut Client, subject: &str, fields: &[&str]) {
    let block = format!("NATS/1.0\r\n{}\r\n", fields.iter().map(|field| format!("{field}\r\n")).collect::<String>());
    client.send(format!("HPUB {subject} {} {}\r\n{block}hi\r\n", block.len(), block.len() + 2));
}

fn document(message: &Msg) -> Value {
    serde_json::from_slice(&message.payload).unwrap_or_else(|error| panic!("{error}: {message:?}"))
}

fn field(message: &Msg, name: &str) -> Option<String> {
    let block = String::from_utf8_lossy(message.headers.as_deref()?);
    block.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(": ")?.to_owned()))
}

const TRACED: &[&str] = &["Nats-Trace-Dest: trace"];
const ONLY: &[&str] = &["Nats-Trace-Dest: trace", "Nats-Trace-Only: true"];
const PARENT: &str = "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/// Sends a message as a client that listens to nothing but its events, and gives those of all servers, in the order of
/// their names. As tools do, it awaits one for each hop, and finds each behind the link that names it.
fn trace(sender: &mut Client, subject: &str, fields: &[&str]) -> Vec<Value> {
    send(sender, subject, fields);
    let mut events: Vec<Value> = Vec::new();
    let hop_of = |event: &Value| event["request"]["header"]["Nats-Trace-Hop"][0].as_str().unwrap_or("").to_owned();
    loop {
        events.push(document(&sender.next_msg()));
        let links = events.iter().flat_map(records).filter_map(|record| record["hop"].as_str());
        let mut awaited: Vec<_> = links.chain([""]).collect();
        let mut there: Vec<_> = events.iter().map(hop_of).collect();
        awaited.sort_unstable();
        there.sort_unstable();
        if awaited == there {
            let mut outlines: Vec<_> = events.iter().map(outline).collect();
            outlines.sort_by_key(|event| (event["server"].to_string(), event.to_string()));
            return outlines;
        }
    }
}

fn records(event: &Value) -> &[Value] {
    event["events"].as_array().expect("an event has records")
}

/// An event without times, ids, the order of receivers, and what an import adds to the headers.
fn outline(event: &Value) -> Value {
    let mut steps = records(event).to_vec();
    for step in &mut steps {
        let step = step.as_object_mut().expect("a record is an object");
        assert!(step.remove("ts").is_some(), "{event}");
        step.remove("cid");
        if let Some(hop) = step.get_mut("hop") {
            *hop = json!(hop.as_str().map(|hop| hop.split('.').count()));
        }
    }
    steps[1..].sort_by_key(Value::to_string);
    let mut request = event["request"].clone();
    if request["header"]["Nats-Request-Info"].is_array() {
        request = json!("imported");
    } else if let Some(hop) = request["header"].get_mut("Nats-Trace-Hop") {
        *hop = json!(true);
    }
    json!({"server": event["server"]["name"], "request": request, "hops": event["hops"], "events": steps})
}

/// Each outcome is that of the reference.
fn assert_same(outcomes: &[Value], expected: &[Value]) {
    assert_eq!(outcomes.len(), expected.len());
    let different = outcomes.iter().zip(expected).filter(|(outcome, expected)| outcome != expected);
    let shown: Vec<_> =
        different.map(|(outcome, expected)| format!("     got {outcome}\nexpected {expected}")).collect();
    assert!(shown.is_empty(), "\n{}", shown.join("\n"));
}
