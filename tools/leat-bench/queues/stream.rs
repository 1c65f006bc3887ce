//! The stream of a run, its messages and its consumers.

use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::connection::{Connection, Inbox, Message};
use crate::failure::{Failure, Outcome};

const STREAM: &str = "jobs";
const KEY_HEADER: &str = "Key";

/// No run lasts so long, so nothing is delivered twice.
const ACK_WAIT: Duration = Duration::from_secs(3600);

/// Where messages have their keys.
#[derive(Clone, Copy)]
pub(super) enum KeyPlace {
    Subject,
    Header,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Consumer {
    /// With order per key.
    Ordered,
    Plain,
    /// With one unacknowledged message, which is how other servers keep order.
    Serial,
}

/// Makes the stream, with a message for each of these keys. Its payload begins with the key and its own index.
pub(super) async fn fill(
    cluster: &Cluster,
    retention: &str,
    place: KeyPlace,
    keys: impl Iterator<Item = u64>,
    payload_bytes: usize,
) -> Outcome<()> {
    cluster.create_stream(json!({"name": STREAM, "subjects": [format!("{STREAM}.*")], "retention": retention})).await?;
    cluster.await_health().await?;
    let message = |(index, key)| {
        let mut payload = format!("{key} {index} ");
        payload.extend(std::iter::repeat_n('x', payload_bytes.saturating_sub(payload.len())));
        match place {
            KeyPlace::Subject => (format!("{STREAM}.{key}"), String::new(), payload),
            KeyPlace::Header => {
                (format!("{STREAM}.all"), format!("NATS/1.0\r\n{KEY_HEADER}: {key:07}\r\n\r\n"), payload)
            }
        }
    };
    cluster.request_all_with_headers(0, keys.enumerate().map(message)).await?;
    cluster.sync_stores()
}

/// The key and the index of a message.
pub(super) fn identify(message: &Message) -> Outcome<(usize, u64)> {
    let mut words = message.payload.split(|byte| *byte == b' ').filter_map(|word| std::str::from_utf8(word).ok());
    let numbers = words.next().zip(words.next()).and_then(|(key, index)| key.parse().ok().zip(index.parse().ok()));
    numbers.ok_or_else(|| message.unexpected())
}

/// Makes a pull consumer.
pub(super) async fn add_consumer(cluster: &Cluster, name: &str, consumer: Consumer, place: KeyPlace) -> Outcome<()> {
    let mut config = json!({"durable_name": name, "ack_policy": "explicit", "ack_wait": ACK_WAIT.as_nanos()});
    match (consumer, place) {
        (Consumer::Ordered, KeyPlace::Subject) => config["metadata"] = json!({"leat.order_by": "subject"}),
        (Consumer::Ordered, KeyPlace::Header) => {
            config["metadata"] = json!({"leat.order_by": format!("header:{KEY_HEADER}")});
        }
        (Consumer::Plain, _) => {}
        (Consumer::Serial, _) => config["max_ack_pending"] = 1.into(),
    }
    let (call, body) = (format!("CONSUMER.CREATE.{STREAM}.{name}"), json!({"stream_name": STREAM, "config": config}));
    let is_ordered = cluster.insist(&call, &body, |info| Some(shown(info, "order_by").is_some())).await?;
    if consumer == Consumer::Ordered && !is_ordered {
        return Err(Failure::new("the server ignores `leat.order_by`"));
    }
    Ok(())
}

/// Queues a request for so many messages, which waits as long as the connection lasts.
pub(super) fn pull(connection: &mut Connection, inbox: &Inbox, consumer: &str, count: u64) {
    let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{STREAM}.{consumer}");
    connection.publish(&subject, Some(inbox), "", count.to_string().as_bytes());
}

pub(super) async fn await_parked(cluster: &Cluster, consumer: &str, count: u64) -> Outcome<()> {
    let has_all = |info: &Value| (shown(info, "parked")?.parse() == Ok(count)).then_some(());
    cluster.insist(&format!("CONSUMER.INFO.{STREAM}.{consumer}"), &json!({}), has_all).await
}

pub(super) async fn await_empty(cluster: &Cluster) -> Outcome<()> {
    let is_empty = |info: &Value| (info["state"]["messages"] == 0).then_some(());
    cluster.insist(&format!("STREAM.INFO.{STREAM}"), &json!({}), is_empty).await
}

/// What Leat adds to the info of a consumer.
fn shown<'a>(info: &'a Value, name: &str) -> Option<&'a str> {
    info["config"]["metadata"][format!("_nats.leat.{name}")].as_str()
}
