//! Stores that released versions have written open whole: messages, limits, durable subscriptions.
//!
//! `stores/format-N-HOW.tar.xz` holds one for each format of the log, stopped cleanly and killed. 53 channels were
//! written by two shards: `orders` with 5,000 messages, two durable subscriptions and their acknowledgements; `many.N`
//! with N messages; `limited`, which keeps ten; and `big` with three messages of many parts.

use std::path::Path;

use serde_json::json;

use crate::streaming::stan::{Stan, channel_state, sequences, streaming_on_files, texts};
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{ServerBuilder, shard_suite, skip_on_peer, unpack_store};

shard_suite!(one_shard = 1, three_shards = 3 => {
    format_1_after_a_clean_stop,
    format_1_after_a_kill,
});

fn format_1_after_a_clean_stop(shards: usize) {
    opens_whole(shards, "format-1-clean");
}

fn format_1_after_a_kill(shards: usize) {
    opens_whole(shards, "format-1-kill");
}

pub(crate) fn unpack(name: &str, into: &Path) {
    unpack_store(&format!("streaming/stores/{name}"), into);
}

fn opens_whole(shards: usize, name: &str) {
    skip_on_peer(name);
    let dir = tempfile::tempdir().expect("a temporary directory should be creatable");
    unpack(name, dir.path());
    let store = dir.path().join("store");
    let config = Config::new("jetstream { channels: true }\n");
    let server = on(shards, &store).args(&["-c", config.path()]).start();
    let mut stan = Stan::connect(&server, "reader");
    for count in 1..=50_u64 {
        let channel = format!("many.{count}");
        assert_eq!(read(&mut stan, &channel, 1, count), numbered(&channel, 1, count));
    }
    assert_eq!(read(&mut stan, "limited", 16, 25), numbered("limited", 16, 25));
    assert_eq!(read(&mut stan, "orders", 1, 5000), numbered("orders", 1, 5000));
    for text in read(&mut stan, "big", 1, 3) {
        assert!(text.len() > 500_000);
        assert_eq!(text, text[..64].repeat(text.len() / 64 + 1)[..text.len()], "it repeats its beginning");
    }
    // What was acknowledged does not come again, the rest does.
    let mut writer = Stan::connect(&server, "writer");
    let request = writer.wants("orders").durable("d1");
    let alone = writer.subscribe(&request);
    assert_eq!(writer.next(&alone).sequence, 1235);
    let request = writer.wants("orders").durable("dq").queue("g");
    let member = writer.subscribe(&request);
    assert_eq!(writer.next(&member).sequence, 778);
    // The same messages are a stream of JetStream, with subjects as they would be stored now.
    let mut api = JsApi::new(server.requester());
    let wanted = json!({ "subjects_filter": "orders" });
    let info = api.expect("STREAM.INFO.STAN:orders", &wanted);
    assert_eq!(info["state"]["subjects"], json!({ "orders": 5000 }));
    let last = api.expect("STREAM.MSG.GET.STAN:orders", &json!({ "last_by_subj": "orders" }));
    assert_eq!((&last["message"]["subject"], &last["message"]["seq"]), (&json!("orders"), &json!(5000)));
    let made = api.create_consumer("STAN:big", "c", &json!({ "filter_subject": "big" }));
    assert_eq!(made["num_pending"], 3);
    api.0.send("PUB $JS.API.CONSUMER.MSG.NEXT.STAN:big.c _JS 0\r\n\r\n");
    assert_eq!(api.0.next_msg().subject, "big");
    // It goes on where it ended.
    stan.publish("limited", "limited-26");
    assert_eq!(channel_state(&server, "limited").expect("there is the channel")["last_seq"], 26);
}

fn on(shards: usize, store: &Path) -> ServerBuilder {
    let store = store.to_str().expect("a temporary path is text");
    streaming_on_files(shards).args(&["-dir", store])
}

/// All messages of a channel, which has those of these numbers.
fn read(stan: &mut Stan, channel: &str, first: u64, last: u64) -> Vec<String> {
    let request = stan.wants(channel);
    let subscription = stan.subscribe(&request);
    let mut all = Vec::new();
    for number in first..=last {
        all.push(stan.next(&subscription));
        stan.ack(&subscription, number);
    }
    assert_eq!(sequences(&all), (first..=last).collect::<Vec<_>>(), "{channel}");
    assert_eq!(stan.unsubscribe(&subscription), "");
    texts(&all)
}

fn numbered(channel: &str, first: u64, last: u64) -> Vec<String> {
    (first..=last).map(|number| format!("{channel}-{number}")).collect()
}
