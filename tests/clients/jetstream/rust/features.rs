//! What streams and consumers can do since version 2.11 of the reference.

use std::time::{Duration, SystemTime};

use async_nats::jetstream::consumer::{PriorityPolicy, pull};
use async_nats::jetstream::kv::{self, Operation};
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::stream::{self, PersistenceMode, Republish, SubjectTransform};
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt};

use super::{consumer, eventually, filled, messages_of, number, numbers, played, publish, some, taken};
use crate::support::{TIMEOUT, shard_suite};

shard_suite!(one_shard = 1, two_shards = 2 => {
    key_value_watchers_hear_what_has_expired,
    messages_are_published_again,
    counters_add_up,
    batches_are_stored_together,
    schedules_publish_in_time,
    others_take_the_overflow,
    one_client_is_pinned_until_it_is_let_go,
});

const SECOND: Duration = Duration::from_secs(1);

/// Markers say so, and go in their turn.
fn key_value_watchers_hear_what_has_expired(shards: usize) {
    played(shards, async |js, own| {
        let config = kv::Config { bucket: own.to_owned(), limit_markers: Some(SECOND), ..Default::default() };
        let bucket = js.create_key_value(config).await.expect("a bucket is made");
        let mut changes = bucket.watch_all().await.expect("a bucket can be watched");
        bucket.create_with_ttl("brief", "1".into(), SECOND).await.expect("a key can be made");
        let seen = some(&mut changes, 2).await.into_iter().map(|entry| (entry.key, entry.revision, entry.operation));
        let expected = [("brief".to_owned(), 1, Operation::Put), ("brief".to_owned(), 2, Operation::Purge)];
        assert_eq!(seen.collect::<Vec<_>>(), expected);
        assert_eq!(bucket.get("brief").await.expect("a key can be read"), None);
        bucket.put("purged", "2".into()).await.expect("a value can be put");
        bucket.purge_with_ttl("purged", SECOND).await.expect("a key can be purged");
        let stream = js.get_stream(format!("KV_{own}")).await.expect("a bucket has a stream");
        eventually("nothing is left", async || messages_of(&stream).await == 0).await;
        assert_eq!(stream.get_info().await.expect("a stream is described").state.last_sequence, 4);
    });
}

/// Under a subject of their own, after the stream has changed the first one.
fn messages_are_published_again(shards: usize) {
    played(shards, async |js, own| {
        let listener = js.client();
        let mut heard = listener.subscribe(format!("{own}-heard.*")).await.expect("a subscription is made");
        let kept = format!("{own}-kept.*");
        let transform = SubjectTransform { source: format!("{own}.*"), destination: format!("{own}-kept.$1") };
        let republish = Republish { source: kept, destination: format!("{own}-heard.$1"), headers_only: false };
        let config = stream::Config {
            subject_transform: Some(transform.clone()),
            republish: Some(republish.clone()),
            persist_mode: Some(PersistenceMode::Async),
            ..Default::default()
        };
        let stream = filled(&js, own, 3, config).await;
        for expected in 1..=3_u64 {
            let message = tokio::time::timeout(TIMEOUT, heard.next()).await.expect("more should come in time");
            let message = message.expect("the subscription goes on");
            assert_eq!(
                (&*message.subject, &*message.payload),
                (&*format!("{own}-heard.new"), expected.to_string().as_bytes())
            );
            let headers = message.headers.expect("headers");
            assert_eq!(headers.get("Nats-Sequence").map(|value| value.as_str()), Some(&*expected.to_string()));
            assert_eq!(headers.get("Nats-Subject").map(|value| value.as_str()), Some(&*format!("{own}-kept.new")));
        }
        let config = stream.get_info().await.expect("a stream is described").config;
        assert_eq!((config.subject_transform, config.republish), (Some(transform), Some(republish)));
        assert_eq!(config.persist_mode, Some(PersistenceMode::Async));
    });
}

/// Whoever counts at the same time.
fn counters_add_up(shards: usize) {
    played(shards, async |js, own| {
        let config = stream::Config { allow_message_counter: true, allow_direct: true, ..Default::default() };
        let stream = filled(&js, own, 0, config).await;
        let add = async |step: &str| {
            let message = PublishMessage::build().header("Nats-Incr", step);
            let ack = js.send_publish(format!("{own}.tea"), message).await.expect("a publish is sent");
            ack.await.expect("a publish is acknowledged").value
        };
        for (step, expected) in [("5", "5"), ("+2", "7"), ("-10", "-3")] {
            assert_eq!(add(step).await.as_deref(), Some(expected));
        }
        join_all((0..60).map(|_| add("1"))).await;
        let last = stream.direct_get_last_for_subject(format!("{own}.tea")).await.expect("there is a last one");
        assert_eq!(&last.payload[..], br#"{"val":"57"}"#);
    });
}

/// Nothing is there before the last one.
fn batches_are_stored_together(shards: usize) {
    played(shards, async |js, own| {
        let stream = filled(&js, own, 0, stream::Config { allow_atomic_publish: true, ..Default::default() }).await;
        let part = |number: u64| {
            let message = PublishMessage::build().header("Nats-Batch-Id", own).payload(number.to_string().into());
            message.header("Nats-Batch-Sequence", number.to_string())
        };
        for number in 1..10 {
            js.send_publish(format!("{own}.new"), part(number)).await.expect("a publish is sent");
        }
        assert_eq!(messages_of(&stream).await, 0);
        let last = part(10).header("Nats-Batch-Commit", "1");
        let ack = js.send_publish(format!("{own}.new"), last).await.expect("a publish is sent");
        let ack = ack.await.expect("a batch is acknowledged");
        assert_eq!((ack.sequence, ack.batch_id.as_deref(), ack.batch_size), (10, Some(own), Some(10)));
        let reader = consumer(&stream, "reader", Default::default()).await;
        assert_eq!(numbers(&taken(&reader, 10).await), (1..=10).collect::<Vec<_>>());
    });
}

/// Not before it has come; the schedule goes then.
fn schedules_publish_in_time(shards: usize) {
    played(shards, async |js, own| {
        let stream = filled(&js, own, 0, stream::Config { allow_message_schedules: true, ..Default::default() }).await;
        let due = SystemTime::now() + SECOND;
        let at = jiff::Timestamp::try_from(due).expect("the clock should be right");
        let plan = PublishMessage::build().payload("1".into()).header("Nats-Schedule", format!("@at {at}"));
        let plan = plan.header("Nats-Schedule-Target", format!("{own}.due"));
        let ack = js.send_publish(format!("{own}.plan"), plan).await.expect("a publish is sent");
        assert_eq!(ack.await.expect("a publish is acknowledged").sequence, 1);
        let config = pull::Config { filter_subject: format!("{own}.due"), ..Default::default() };
        let reader = consumer(&stream, "reader", config).await;
        assert_eq!(numbers(&taken(&reader, 1).await), [1]);
        assert!(SystemTime::now() >= due);
        eventually("the schedule is gone", async || messages_of(&stream).await == 1).await;
    });
}

fn grouped(priority_policy: PriorityPolicy) -> pull::Config {
    pull::Config { priority_policy, priority_groups: vec!["all".to_owned()], ..Default::default() }
}

/// Only while there is as much as they say.
fn others_take_the_overflow(shards: usize) {
    played(shards, async |js, own| {
        let stream = filled(&js, own, 6, Default::default()).await;
        let shared = consumer(&stream, "shared", grouped(PriorityPolicy::Overflow)).await;
        let helper = shared.fetch().group("all").min_pending(5).max_messages(2).expires(TIMEOUT);
        let helped = helper.messages().await.expect("a request is sent").try_collect::<Vec<_>>().await;
        assert_eq!(numbers(&helped.expect("messages come")), [1, 2]);
        let worker = shared.fetch().group("all").max_messages(4).expires(TIMEOUT);
        let rest = worker.messages().await.expect("a request is sent").try_collect::<Vec<_>>().await;
        assert_eq!(numbers(&rest.expect("messages come")), [3, 4, 5, 6]);
    });
}

/// The next one goes on from there.
fn one_client_is_pinned_until_it_is_let_go(shards: usize) {
    played(shards, async |js, own| {
        let stream = filled(&js, own, 3, Default::default()).await;
        let single = consumer(&stream, "single", grouped(PriorityPolicy::PinnedClient)).await;
        let pulling = async || {
            let messages = single.stream().group("all").expires(2 * SECOND).heartbeat(SECOND / 2).messages().await;
            messages.expect("a request is sent")
        };
        let mut first = pulling().await;
        assert_eq!(numbers(&some(&mut first, 3).await), [1, 2, 3]);
        let mut second = pulling().await;
        publish(&js, &format!("{own}.new"), [4]).await;
        assert_eq!(numbers(&some(&mut first, 1).await), [4]);
        drop(first);
        stream.unpin_consumer("single", "all").await.expect("a client can be let go");
        publish(&js, &format!("{own}.new"), [5]).await;
        assert_eq!(number(&some(&mut second, 1).await[0]), 5);
    });
}
