//! Channels as streams: clients of NATS Streaming and of JetStream use the same messages, each with positions of its own,
//! which survive a kill, and the end of NATS Streaming.

use serde_json::{Value, json};

use crate::streaming::node::run;
use crate::streaming::stan::{Stan, channels, sequences, streaming_on_files, texts};
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Server, ServerBuilder, TIMEOUT, shard_suite, skip_on_peer, wait_for};

shard_suite!(one_shard = 1, three_shards = 3 => {
    both_sides_keep_their_positions,
    streams_outlive_nats_streaming,
    a_subject_is_taken_by_one,
    the_client_libraries_of_both_share_channels,
});

const CONFIG: &str = "jetstream { channels: true }\n";

pub(crate) fn bridged(config: &Config, shards: usize) -> ServerBuilder {
    streaming_on_files(shards).args(&["-c", config.path()])
}

fn stream_of(channel: &str) -> String {
    format!("STAN:{}", channel.replace('.', ":"))
}

fn state(api: &mut JsApi, channel: &str) -> Value {
    let name = stream_of(channel);
    // A new channel is a stream as soon as the directory knows it.
    wait_for("the channel is a stream", TIMEOUT, || {
        let info = api.request(&format!("STREAM.INFO.{name}"), &Value::Null);
        info["error"].is_null().then(|| info["state"].clone())
    })
}

/// The next messages of a consumer, acknowledged: subjects and payloads.
fn pull(api: &mut JsApi, channel: &str, consumer: &str, count: usize) -> Vec<(String, String)> {
    let next = format!("$JS.API.CONSUMER.MSG.NEXT.{}.{consumer}", stream_of(channel));
    (0..count)
        .map(|_| {
            api.0.send(format!("PUB {next} _JS 0\r\n\r\n"));
            let message = api.0.next_msg();
            let reply = message.reply.clone().unwrap_or_else(|| panic!("{message:?}"));
            // With an answer, which comes when it is on disk.
            api.0.send(format!("PUB {reply} _JS 4\r\n+ACK\r\n"));
            assert_eq!(api.0.next_msg().text(), "");
            (message.subject.clone(), message.text().to_owned())
        })
        .collect()
}

fn numbered(channel: &str, numbers: impl Iterator<Item = u64>) -> Vec<(String, String)> {
    numbers.map(|number| (channel.to_owned(), format!("m{number}"))).collect()
}

fn both_sides_keep_their_positions(shards: usize) {
    skip_on_peer("both_sides_keep_their_positions");
    let config = Config::new(CONFIG);
    let mut server = bridged(&config, shards).start();
    let mut stan = Stan::connect(&server, "c1");
    let mut api = JsApi::new(server.requester());
    for channel in channels(shards) {
        stan.publish_numbers(&channel, 1..=10);
        assert_eq!(state(&mut api, &channel)["messages"], 10);
        let stream = stream_of(&channel);
        let made = api.create_consumer(&stream, "worker", &json!({ "filter_subject": channel }));
        assert_eq!(made["num_pending"], 10, "{made}");
        assert_eq!(pull(&mut api, &channel, "worker", 4), numbered(&channel, 1..=4));
        let wanted = stan.wants(&channel).durable("d");
        let subscription = stan.subscribe(&wanted);
        let messages = stan.take_messages(&subscription, 10);
        assert_eq!(sequences(&messages), (1..=10).collect::<Vec<_>>());
        (1..=7).for_each(|seq| stan.ack(&subscription, seq));
        // A message from the other side, which is stored once however often it is sent.
        for is_duplicate in [false, true] {
            let headers = "NATS/1.0\r\nNats-Msg-Id: eleven\r\n\r\n";
            let (head, all) = (headers.len(), headers.len() + 3);
            api.0.send(format!("HPUB {channel} _JS {head} {all}\r\n{headers}m11\r\n"));
            let answer: Value = serde_json::from_str(api.0.next_msg().text()).expect("JSON");
            assert_eq!((&answer["stream"], &answer["seq"]), (&json!(stream), &json!(11)));
            assert_eq!(answer["duplicate"].as_bool().unwrap_or(false), is_duplicate);
        }
        assert_eq!(texts(&[stan.next(&subscription)]), ["m11"]);
        stan.ack(&subscription, 11);
        stan.close_subscription(&subscription);
    }
    server.restart_same_port();
    stan.reconnect(&server);
    let mut api = JsApi::new(server.requester());
    for channel in channels(shards) {
        assert_eq!(pull(&mut api, &channel, "worker", 7), numbered(&channel, 5..=11));
        let wanted = stan.wants(&channel).durable("d");
        let subscription = stan.subscribe(&wanted);
        assert_eq!(sequences(&stan.take_messages(&subscription, 3)), [8, 9, 10]);
        stan.publish(&channel, "m12");
        assert_eq!(stan.next(&subscription).sequence, 12);
        assert_eq!(pull(&mut api, &channel, "worker", 1), numbered(&channel, 12..=12));
    }
}

/// The last step of a move: NATS Streaming is switched off, and its channels go on as streams. Should it come back, it
/// finds its subscriptions where they were.
fn streams_outlive_nats_streaming(shards: usize) {
    skip_on_peer("streams_outlive_nats_streaming");
    let config = Config::new(CONFIG);
    let store = config.dir.path().join("store");
    let on_both = || bridged(&config, shards).args(&["-dir", store.to_str().expect("text")]);
    let server = on_both().start();
    let mut stan = Stan::connect(&server, "c1");
    let mut api = JsApi::new(server.requester());
    for channel in channels(shards) {
        stan.publish_numbers(&channel, 1..=3);
        let wanted = stan.wants(&channel).durable("d");
        let subscription = stan.subscribe(&wanted);
        stan.take_messages(&subscription, 3);
        stan.ack(&subscription, 1);
        stan.close_subscription(&subscription);
        state(&mut api, &channel);
        api.create_consumer(&stream_of(&channel), "worker", &json!({}));
        let refused = api.refusal(&format!("STREAM.DELETE.{}", stream_of(&channel)), &Value::Null);
        assert_eq!(refused, (10052, "channels are deleted by NATS Streaming".to_owned()));
    }
    end(server);

    let alone = Config::new(&format!("jetstream {{ channels: true, store_dir: {store:?} }}\n"));
    let server = alone.server().shards(shards).start();
    let mut api = JsApi::new(server.requester());
    for channel in channels(shards) {
        assert_eq!(api.ask(&channel, "m4")["seq"], 4);
        assert_eq!(pull(&mut api, &channel, "worker", 4), numbered(&channel, 1..=4));
    }
    api.expect(&format!("STREAM.DELETE.{}", stream_of(&channels(shards)[0])), &Value::Null);
    end(server);

    let server = on_both().start();
    let mut stan = Stan::connect(&server, "c1");
    for (place, channel) in channels(shards).iter().enumerate() {
        let wanted = stan.wants(channel).durable("d");
        let subscription = stan.subscribe(&wanted);
        if place == 0 {
            stan.publish(channel, "anew");
            assert_eq!(stan.next(&subscription).sequence, 1, "it was deleted");
        } else {
            assert_eq!(texts(&stan.take_messages(&subscription, 3)), ["m2", "m3", "m4"]);
        }
    }
}

/// The cases are in `tests/node/streaming.mjs`.
fn the_client_libraries_of_both_share_channels(shards: usize) {
    skip_on_peer("the_client_libraries_of_both_share_channels");
    let config = Config::new(CONFIG);
    run("both_protocols", shards, bridged(&config, shards));
}

fn end(mut server: Server) {
    server.signal(libc::SIGTERM);
    assert!(server.wait_exit(TIMEOUT).is_some_and(|status| status.success()));
}

/// Where a stream has the subject already, the channel keeps its messages to itself, and the other way round.
fn a_subject_is_taken_by_one(shards: usize) {
    skip_on_peer("a_subject_is_taken_by_one");
    let config = Config::new(CONFIG);
    let mut server = bridged(&config, shards).start();
    let mut api = JsApi::new(server.requester());
    let body = json!({ "name": "NEWS", "subjects": ["news.>"] });
    api.expect("STREAM.CREATE.NEWS", &body);
    let mut stan = Stan::connect(&server, "c1");
    for _ in 0..2 {
        stan.publish("news.today", "to the channel");
        stan.publish("orders", "x");
        let before = state(&mut api, "news.today")["messages"].clone();
        assert_eq!(api.ask("news.today", "to the stream")["stream"], "NEWS");
        assert_eq!(state(&mut api, "news.today")["messages"], before);
        let body = json!({ "name": "ORDERS", "subjects": ["orders"] });
        assert_eq!(api.refusal("STREAM.CREATE.ORDERS", &body).0, 10065);
        let body = json!({ "name": "STAN:other", "subjects": ["other"] });
        let refused = api.refusal("STREAM.CREATE.STAN:other", &body);
        assert_eq!(refused, (10052, "channels are made and configured by NATS Streaming".to_owned()));
        let names = api.expect("STREAM.NAMES", &Value::Null)["streams"].clone();
        assert_eq!(names, json!(["NEWS", "STAN:news:today", "STAN:orders"]));
        // It is the same after a start.
        server.restart_same_port();
        stan.reconnect(&server);
        api = JsApi::new(server.requester());
    }
}
