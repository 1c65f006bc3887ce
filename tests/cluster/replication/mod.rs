//! Replicated streams on real processes: what was acknowledged is on every replica in the end, whichever minority of the
//! servers fails meanwhile.
//!
//! `LEAT_TEST_PEER` runs these tests on nats-servers, but for the promises that only Leat makes.

mod added_cores;
mod catalog;
mod clients;
mod definitions;
mod edges;
mod entries;
mod extension;
mod features;
mod founding;
mod full_disks;
mod handovers;
mod histories;
mod late_routes;
mod manual;
mod memory;
mod monitoring;
mod placement;
mod purposes;
mod queue_clients;
mod quorum;
mod recovery;
mod relocation;
mod repair;
mod request_paths;
mod superclusters;
mod switches;
mod workers;

use std::ops::RangeInclusive;
use std::time::Duration;

use data_encoding::BASE64;
use serde_json::{Value, json};

use crate::support::cluster::{Caller, Cluster, ELECTION, number_of};
use crate::support::js_api::error_of;
use crate::support::{Msg, wait_for};

/// How long a test listens for an answer that must not come, or before it asks again.
const MOMENT: Duration = Duration::from_millis(300);

/// A stream with three replicas whose subjects are its name and all below that, with these members instead or beside.
fn config(name: &str, more: &Value) -> Value {
    let mut config = json!({"name": name, "subjects": [name, format!("{name}.>")], "num_replicas": 3});
    for (key, value) in more.as_object().into_iter().flatten() {
        config[key] = value.clone();
    }
    config
}

/// Creates a stream and returns its information.
fn create(caller: &mut Caller, name: &str, more: &Value) -> Value {
    caller.expect(&format!("STREAM.CREATE.{name}"), &config(name, more))
}

fn info(caller: &mut Caller, stream: &str) -> Value {
    caller.expect(&format!("STREAM.INFO.{stream}"), &Value::Null)
}

/// The servers of a stream by its information, in ascending order.
fn servers_of(info: &Value) -> Vec<usize> {
    let followers = info["cluster"]["replicas"].as_array().into_iter().flatten().map(|replica| &replica["name"]);
    let mut servers: Vec<_> = followers.chain([&info["cluster"]["leader"]]).filter_map(number_of).collect();
    servers.sort_unstable();
    servers
}

/// Creates a durable pull consumer.
fn create_consumer(caller: &mut Caller, stream: &str, name: &str) -> Value {
    let config = json!({"durable_name": name, "ack_policy": "explicit", "ack_wait": 1_000_000_000});
    caller.expect(&format!("CONSUMER.CREATE.{stream}.{name}"), &json!({"stream_name": stream, "config": config}))
}

/// Stores messages whose texts are these numbers, and which must get them as sequence numbers.
fn fill(caller: &mut Caller, subject: &str, seqs: RangeInclusive<u64>) {
    for seq in seqs {
        assert_eq!(caller.store(subject, &seq.to_string()), seq, "{subject}");
    }
}

/// The texts that [`fill`] stores.
fn texts(seqs: impl IntoIterator<Item = u64>) -> Vec<String> {
    seqs.into_iter().map(|seq| seq.to_string()).collect()
}

/// The texts of all messages, as the leader has them.
fn contents(caller: &mut Caller, stream: &str) -> Vec<String> {
    let (mut found, mut seq) = (Vec::new(), 1);
    loop {
        let answer = caller.request(&format!("STREAM.MSG.GET.{stream}"), &json!({"seq": seq, "next_by_subj": ">"}));
        let Some(at) = answer["message"]["seq"].as_u64() else {
            assert_eq!(error_of(&answer), 10037, "{answer}");
            return found;
        };
        let data = BASE64.decode(answer["message"]["data"].as_str().unwrap_or_default().as_bytes());
        found.push(String::from_utf8(data.expect("Base64")).expect("text"));
        seq = at + 1;
    }
}

/// Makes each server of a stream its leader, and reads the stream there.
fn assert_each_replica_has(cluster: &Cluster, stream: &str, expected: &[String]) {
    let mut caller = cluster.caller(cluster.await_current(stream));
    for server in servers_of(&info(&mut caller, stream)) {
        cluster.make_leader(stream, server);
        assert_eq!(contents(&mut cluster.caller(server), stream), expected, "{stream} on n{server}");
    }
}

/// The next message of a pull consumer.
fn fetch(caller: &mut Caller, stream: &str, consumer: &str) -> Msg {
    let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}");
    wait_for("the consumer delivers", ELECTION, || {
        caller.send(&subject, &[], r#"{"batch":1,"expires":200000000}"#);
        caller.client.next_msg_within(2 * MOMENT).filter(|message| message.reply.is_some())
    })
}

/// Fetches a message, acknowledges it with a confirmation, and returns its text.
fn consume(caller: &mut Caller, stream: &str, consumer: &str) -> String {
    let message = fetch(caller, stream, consumer);
    let subject = message.reply.as_deref().expect("a delivery has a reply subject");
    wait_for("the acknowledgement is confirmed", ELECTION, || {
        caller.reply_to(subject, &[], "+ACK", 3 * MOMENT).filter(|reply| reply.headers.is_none())
    });
    message.text().to_owned()
}
