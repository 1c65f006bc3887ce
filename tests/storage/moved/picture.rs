//! What clients see of a server that has the streams of the workload.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::workload::{CONSUMERS, COPIES, IDS, ORIGINS};
use crate::support::js_api::JsApi;
use crate::support::{TIMEOUT, wait_until};

/// Answers by what they are about.
pub(super) type Picture = BTreeMap<String, Value>;

/// A message that a consumer has delivered.
pub(super) struct Delivery {
    reply: String,
    seq: u64,
    /// How often it was delivered.
    count: u64,
}

pub(super) fn fetch(api: &mut JsApi, stream: &str, consumer: &str) -> Option<Delivery> {
    // Without the expiry 2.10 never answers if the message that it has counted on is gone.
    let request = r#"{"batch":1,"no_wait":true,"expires":2000000}"#;
    api.0.send(format!("PUB $JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer} _JS {}\r\n{request}\r\n", request.len()));
    let reply = api.0.next_msg().reply?;
    let mut numbers =
        reply.split('.').skip_while(|token| *token != consumer).skip(1).map(|token| token.parse().unwrap());
    let (count, seq) = (numbers.next().unwrap(), numbers.next().unwrap());
    Some(Delivery { reply, seq, count })
}

pub(super) fn acknowledge(api: &mut JsApi, message: &Delivery, how: &str) {
    api.0.send(format!("PUB {} _JS {}\r\n{how}\r\n", message.reply, how.len()));
    api.0.next_msg();
}

fn messages(api: &mut JsApi, stream: &str) -> BTreeMap<u64, Value> {
    let mut messages = BTreeMap::new();
    loop {
        let next = messages.last_key_value().map_or(1, |(seq, _)| seq + 1);
        let mut answer = api.request(&format!("STREAM.MSG.GET.{stream}"), &json!({ "seq": next, "next_by_subj": ">" }));
        let Some(seq) = answer["message"]["seq"].as_u64() else { return messages };
        messages.insert(seq, answer["message"].take());
    }
}

/// Stream and number of all messages.
pub(super) fn stored(api: &mut JsApi) -> BTreeSet<(&'static str, u64)> {
    let streams = ORIGINS.into_iter().chain(COPIES);
    streams.flat_map(|stream| messages(api, stream).into_keys().map(move |seq| (stream, seq))).collect()
}

pub(super) fn of_streams(api: &mut JsApi) -> Picture {
    let mut picture = Picture::new();
    for stream in ORIGINS.into_iter().chain(COPIES) {
        let info = api.expect(&format!("STREAM.INFO.{stream}"), &Value::Null);
        for member in ["messages", "last_seq", "consumer_count"] {
            picture.insert(format!("{stream} {member}"), info["state"][member].clone());
        }
        for member in ["retention", "max_msgs", "max_bytes", "max_msgs_per_subject", "discard", "compression"] {
            picture.insert(format!("{stream} {member}"), info["config"][member].clone());
        }
        picture.insert(format!("{stream} created"), info["created"].clone());
        for (seq, message) in messages(api, stream) {
            let data = crc32fast::hash(message["data"].to_string().as_bytes());
            // The mark of `catch_up` is published to each server by itself.
            let is_new = message["subject"].as_str().unwrap().ends_with(".after");
            let rest = (!is_new).then(|| json!([message["time"], message["hdrs"]]));
            picture.insert(format!("{stream} message {seq}"), json!([message["subject"], data, rest]));
        }
    }
    picture
}

/// Not among it is `num_ack_pending`: nats-server counts messages that are gone until it would deliver them again.
pub(super) fn of_consumers(api: &mut JsApi) -> Picture {
    const MEMBERS: [&str; 4] = ["/created", "/config/filter_subject", "/delivered/consumer_seq", "/num_pending"];
    let mut picture = Picture::new();
    for (stream, name) in CONSUMERS {
        let info = api.request(&format!("CONSUMER.INFO.{stream}.{name}"), &Value::Null);
        picture.extend(MEMBERS.map(|member| (format!("{stream} {name} {member}"), json!(info.pointer(member)))));
    }
    picture
}

/// Takes and acknowledges all that the consumers have. A kill may have lost a NAK, and then time decides whether a message
/// of `putting` comes again before the end.
///
/// Version 2.10 waits for ever for the acknowledgement of a message that is gone. So it is done when it has delivered as
/// many as there are in `enough`.
pub(super) fn of_deliveries(api: &mut JsApi, was_killed: bool, enough: Option<&Picture>) -> Picture {
    let mut picture = Picture::new();
    for (stream, name) in CONSUMERS {
        let (subject, mut counts) = (format!("CONSUMER.INFO.{stream}.{name}"), BTreeMap::new());
        if api.request(&subject, &Value::Null).get("error").is_some() {
            continue;
        }
        wait_until(&format!("{stream} > {name} has delivered all"), TIMEOUT, || {
            while let Some(message) = fetch(api, stream, name) {
                counts.entry(message.seq).or_insert(message.count);
                let is_unsure = was_killed && name == "putting";
                if name != "none" {
                    acknowledge(api, &message, if is_unsure { "-NAK 1h" } else { "+ACK" });
                }
            }
            let info = api.expect(&subject, &Value::Null);
            let is_its = |key: &&String| key.starts_with(&format!("{stream} {name} "));
            let has_enough = enough.is_some_and(|enough| counts.len() >= enough.keys().filter(is_its).count());
            info["num_pending"] == 0 && (name != "quick" || info["num_ack_pending"] == 0 || has_enough)
        });
        counts.retain(|_, count| *count == 1 || !was_killed || name != "putting");
        picture
            .extend(counts.into_iter().map(|(seq, count)| (format!("{stream} {name} delivers {seq}"), count.into())));
    }
    picture
}

/// Which message ids are known. This stores a message for each of the others.
pub(super) fn of_ids(api: &mut JsApi) -> Picture {
    let mut ask = |id| api.ask_with("LOG.id", &[&format!("Nats-Msg-Id: {id}")], "");
    (0..IDS).map(|id| (format!("id {id}"), ask(id))).collect()
}

/// A line for each answer that is not the same.
pub(super) fn differences(reference: &Picture, leat: &Picture) -> Vec<String> {
    let all: BTreeSet<&String> = reference.keys().chain(leat.keys()).collect();
    let different = all.into_iter().filter(|key| reference.get(*key) != leat.get(*key));
    different
        .map(|key| format!("{key}: nats-server {}, Leat {}", json!(reference.get(key)), json!(leat.get(key))))
        .collect()
}
