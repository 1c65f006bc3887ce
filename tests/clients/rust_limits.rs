//! Limits as an application with `async-nats` meets them.

use std::time::{Duration, Instant};

use async_nats::client::PublishErrorKind;
use async_nats::{Event, HeaderMap, RequestErrorKind};
use futures_util::StreamExt;

use super::async_client::{await_event, connect, next, publish, received, round_trip, subscribed, text, watched};
use super::rust::in_runtime;
use crate::support::{Server, require, shard_suite};

shard_suite!(one_shard = 1, three_shards = 3 => {
    oversized_messages_are_refused,
    a_client_past_max_pending_is_cut_off_alone,
    a_client_past_write_deadline_is_cut_off_alone,
    two_thousand_connections_receive_one_publish,
});

/// The client learns the server's limit and refuses what is above it, headers included; the limit itself passes.
fn oversized_messages_are_refused(shards: usize) {
    const LIMIT: usize = 2048;
    in_runtime(async move {
        let server = Server::builder().shards(shards).option("max_payload", &LIMIT.to_string()).start();
        let client = connect(&server).await;
        assert_eq!(client.server_info().max_payload, LIMIT);
        let mut subscription = client.subscribe("limited").await.expect("a subscription is made");
        let refused = client.publish("limited", vec![b'x'; LIMIT + 1].into()).await.expect_err("one byte too many");
        assert_eq!(refused.kind(), PublishErrorKind::MaxPayloadExceeded);
        let mut headers = HeaderMap::new();
        headers.insert("Key", "value");
        let refused = client
            .publish_with_headers("limited", headers, vec![b'x'; LIMIT].into())
            .await
            .expect_err("headers count too");
        assert_eq!(refused.kind(), PublishErrorKind::MaxPayloadExceeded);
        let refused = client.request("limited", vec![b'x'; LIMIT + 1].into()).await.expect_err("one byte too many");
        assert_eq!(refused.kind(), RequestErrorKind::MaxPayloadExceeded);

        client.publish("limited", vec![b'x'; LIMIT].into()).await.expect("the limit itself is allowed");
        round_trip(&client).await;
        let sizes: Vec<usize> = received(&mut subscription).iter().map(|message| message.payload.len()).collect();
        assert_eq!(sizes, [LIMIT]);
    });
}

/// A client that stops reading is disconnected when more than `max_pending` waits for it; everybody else, the
/// publisher included, goes on without a loss.
fn a_client_past_max_pending_is_cut_off_alone(shards: usize) {
    let server = Server::builder().shards(shards).option("max_pending", "2097152").start();
    a_client_that_stops_reading_is_cut_off_alone(&server);
}

/// A client that stops reading is disconnected when a write to it does not end within `write_deadline`; everybody
/// else, the publisher included, goes on without a loss.
fn a_client_past_write_deadline_is_cut_off_alone(shards: usize) {
    let server = Server::builder().shards(shards).option("write_deadline", "400ms").start();
    a_client_that_stops_reading_is_cut_off_alone(&server);
}

fn a_client_that_stops_reading_is_cut_off_alone(server: &Server) {
    // A runtime that nobody drives reads no sockets: that is how the slow client stops.
    let slow = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can be built");
    let (slow_client, _unread, mut slow_events) = slow.block_on(async {
        let (options, mut events) = watched();
        let client = options.connect(server.url()).await.expect("the slow client connects");
        await_event(&mut events, &Event::Connected).await;
        let mut unread = Vec::new();
        for subject in ["flood", "slow.client"] {
            unread.push(client.subscribe(subject).await.expect("the slow client subscribes"));
        }
        round_trip(&client).await;
        (client, unread, events)
    });
    in_runtime(flood_until_cut_off(server.url()));
    slow.block_on(async {
        await_event(&mut slow_events, &Event::Disconnected).await;
        await_event(&mut slow_events, &Event::Connected).await;
        round_trip(&slow_client).await;
    });
}

/// Publishes on `flood` until a request to `slow.client` finds nobody there, at the pace of a healthy subscriber,
/// which must get it all.
async fn flood_until_cut_off(url: String) {
    const PAYLOAD_BYTES: usize = 32 * 1024;
    const BATCH: usize = 16;
    /// 48 MiB: more than socket buffers hold, less than the default of `max_pending`.
    const FLOOD_MAX: usize = 1536;
    /// Less than the default of `write_deadline`.
    const LIMIT: Duration = Duration::from_secs(8);
    let healthy = async_nats::connect(&url).await.expect("the healthy client connects");
    let mut flood = healthy.subscribe("flood").await.expect("the healthy client subscribes");
    round_trip(&healthy).await;
    let publisher = async_nats::connect(&url).await.expect("the publisher connects");
    let inbox = publisher.new_inbox();
    let mut answers = publisher.subscribe(inbox.clone()).await.expect("an inbox can be subscribed");

    let deadline = Instant::now() + LIMIT;
    let mut sent = 0;
    loop {
        publisher.publish_with_reply("slow.client", inbox.clone(), "".into()).await.expect("a request is published");
        round_trip(&publisher).await;
        if !received(&mut answers).is_empty() {
            break;
        }
        assert!(Instant::now() < deadline, "the slow client is still connected after {sent} messages");
        if sent < FLOOD_MAX {
            for _ in 0..BATCH {
                let mut payload = vec![b'.'; PAYLOAD_BYTES];
                payload[..8].copy_from_slice(&sent.to_be_bytes());
                publisher.publish("flood", payload.into()).await.expect("the flood is published");
                sent += 1;
            }
            for index in sent - BATCH..sent {
                assert_eq!(next(&mut flood).await.payload[..8], index.to_be_bytes());
            }
        }
    }
    publish(&publisher, "flood", "after the cut").await;
    assert_eq!(text(&next(&mut flood).await), "after the cut");
}

/// One server serves two thousand connections of one process: a publish reaches every one of them once.
fn two_thousand_connections_receive_one_publish(shards: usize) {
    const CONNECTIONS: usize = 2000;
    const DIALS_AT_ONCE: usize = 64;
    require::open_files(4096);
    in_runtime(async move {
        let server = Server::builder().shards(shards).start();
        let publisher = connect(&server).await;
        let dials = (0..CONNECTIONS).map(|_| subscribed(&server, "news"));
        let mut subscribers: Vec<_> = futures_util::stream::iter(dials).buffer_unordered(DIALS_AT_ONCE).collect().await;
        publish(&publisher, "news", "to all").await;
        for (_, subscription) in &mut subscribers {
            assert_eq!(text(&next(subscription).await), "to all");
        }
        round_trip(&publisher).await;
        for (client, subscription) in &mut subscribers {
            round_trip(client).await;
            assert!(received(subscription).is_empty(), "one publish arrives once");
        }
    });
}
