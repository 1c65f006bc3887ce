//! The promises of JetStream towards `async-nats`, used the way applications use it.

mod features;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::time::Duration;

use async_nats::jetstream::consumer::{AckPolicy, Consumer, DeliverPolicy, pull, push};
use async_nats::jetstream::context::PublishErrorKind;
use async_nats::jetstream::kv::{self, Operation};
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::object_store::{self, ObjectMetadata, UpdateMetadata};
use async_nats::jetstream::stream::{self, DiscardPolicy, RetentionPolicy, StorageType, Stream};
use async_nats::jetstream::{AckKind, Context, Message};
use async_nats::{ConnectOptions, Event};
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt};
use tokio::io::AsyncReadExt;

use super::scripts::ending;
use super::{server, two_accounts};
use crate::clients::async_client::{await_event, watched};
use crate::clients::rust::in_runtime;
use crate::support::{Server, TIMEOUT, shard_suite};

shard_suite!(one_shard = 1, two_shards = 2 => {
    streams_are_managed,
    streams_keep_their_limits,
    messages_go_when_consumers_have_done_with_them,
    publishes_have_ids_and_expectations,
    pull_consumers_give_what_is_asked_for,
    push_consumers_deliver_to_subscribers_and_groups,
    ordered_consumers_survive_the_loss_of_theirs,
    acknowledgements_of_each_kind_count,
    consumers_select_messages,
    consumers_begin_again_where_they_are_told,
    work_resumes_after_a_restart,
    key_value_stores_keep_revisions,
    key_value_watchers_follow,
    object_stores_keep_large_objects,
    accounts_do_not_see_each_other,
});

const SHORT: Duration = Duration::from_millis(200);

/// Has several play a case at once, each with a connection of its own and a name for its streams.
fn played<F: Future<Output = ()>>(shards: usize, case: impl Fn(Context, &'static str) -> F) {
    in_runtime(async {
        let server = server(shards).start();
        let players = ["red", "green", "blue", "grey"].map(async |own| case(jetstream(&server).await, own).await);
        join_all(players).await;
    });
}

async fn jetstream(server: &Server) -> Context {
    context(async_nats::connect(server.url()).await.expect("a client connects"))
}

fn context(client: async_nats::Client) -> Context {
    let mut context = async_nats::jetstream::new(client);
    context.set_timeout(TIMEOUT);
    context
}

/// Publishes texts, and returns the number of the last.
async fn publish(js: &Context, subject: &str, texts: impl IntoIterator<Item = u64>) -> u64 {
    let mut last = 0;
    for text in texts {
        let ack = js.publish(subject.to_owned(), text.to_string().into()).await.expect("a publish is sent");
        last = ack.await.expect("a publish is acknowledged").sequence;
    }
    last
}

/// Publishes one message, and returns its number and whether it was known, or why it is refused.
async fn sent(js: &Context, subject: &str, message: PublishMessage) -> Result<(u64, bool), PublishErrorKind> {
    let ack = js.send_publish(subject.to_owned(), message).await.expect("a publish is sent");
    ack.await.map(|ack| (ack.sequence, ack.duplicate)).map_err(|error| error.kind())
}

/// A stream that takes `<own>.>`, with the messages `1`, `2` and so on.
async fn filled(js: &Context, own: &str, count: u64, config: stream::Config) -> Stream {
    let config = stream::Config { name: own.to_owned(), subjects: vec![format!("{own}.>")], ..config };
    let stream = js.create_stream(config).await.expect("a stream is made");
    publish(js, &format!("{own}.new"), 1..=count).await;
    stream
}

async fn consumer(stream: &Stream, name: &str, config: pull::Config) -> Consumer<pull::Config> {
    let config = pull::Config { durable_name: Some(name.to_owned()), ..config };
    stream.create_consumer(config).await.expect("a consumer is made")
}

/// Exactly so many messages, in as many requests as it takes.
async fn taken(consumer: &Consumer<pull::Config>, count: usize) -> Vec<Message> {
    let mut messages = Vec::new();
    while messages.len() < count {
        let request = consumer.fetch().max_messages(count - messages.len()).expires(TIMEOUT);
        let batch = request.messages().await.expect("a request is sent");
        messages.extend(batch.try_collect::<Vec<_>>().await.expect("messages come"));
    }
    messages
}

/// The next items of a stream.
async fn some<T, E: std::fmt::Debug>(
    items: &mut (impl StreamExt<Item = Result<T, E>> + Unpin),
    count: usize,
) -> Vec<T> {
    let mut found = Vec::new();
    while found.len() < count {
        let item = tokio::time::timeout(TIMEOUT, items.next()).await.expect("more should come in time");
        found.push(item.expect("the stream goes on").expect("no error comes"));
    }
    found
}

fn number(message: &Message) -> u64 {
    std::str::from_utf8(&message.payload).expect("payloads are text").parse().expect("payloads are numbers")
}

fn numbers(messages: &[Message]) -> Vec<u64> {
    messages.iter().map(number).collect()
}

fn deliveries(message: &Message) -> i64 {
    message.info().expect("a delivery tells its numbers").delivered
}

async fn messages_of(stream: &Stream) -> u64 {
    stream.get_info().await.expect("a stream is described").state.messages
}

async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while !condition().await {
        assert!(tokio::time::Instant::now() < deadline, "waited in vain until {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// They are made, changed, described, listed, purged and deleted, and give and lose single messages.
fn streams_are_managed(shards: usize) {
    played(shards, async |js, own| {
        let limits = stream::Config { max_messages: 6, description: Some("what is sold".into()), ..Default::default() };
        let stream = filled(&js, own, 8, limits).await;
        let info = stream.get_info().await.expect("a stream is described");
        assert_eq!((info.state.messages, info.state.first_sequence, info.state.last_sequence), (6, 3, 8));
        assert_eq!(info.config.description.as_deref(), Some("what is sold"));
        let other = stream::Config { max_messages: 7, ..info.config.clone() };
        assert!(js.create_stream(other).await.is_err(), "the name is taken");
        let changed = stream::Config { max_messages: 5, ..info.config };
        assert_eq!(js.update_stream(&changed).await.expect("a stream can be changed").state.messages, 5);
        assert_eq!(js.stream_by_subject(format!("{own}.new")).await.expect("the subject is taken"), own);
        let names = js.stream_names().try_collect::<Vec<_>>().await.expect("streams are listed");
        assert!(names.contains(&own.to_owned()));
        let listed = js.streams().try_collect::<Vec<_>>().await.expect("streams are described");
        assert!(listed.iter().any(|info| info.config.name == own));
        let subjects = stream.info_with_subjects(">").await.expect("subjects are listed");
        let subjects = subjects.try_collect::<Vec<_>>().await.expect("subjects come");
        assert_eq!(subjects, [(format!("{own}.new"), 5)]);

        let message = stream.get_raw_message(5).await.expect("a message can be read");
        assert_eq!((&message.payload[..], message.sequence), (&b"5"[..], 5));
        let last = stream.get_last_raw_message_by_subject(&format!("{own}.*")).await.expect("there is a last one");
        assert_eq!(last.sequence, 8);
        assert!(stream.delete_message(5).await.expect("a message can be deleted"));
        assert!(stream.get_raw_message(5).await.is_err(), "it is gone");
        assert_eq!(stream.purge().sequence(7).await.expect("a stream can be purged").purged, 2);
        assert_eq!(stream.purge().keep(1).await.expect("a stream can be purged").purged, 1);
        assert_eq!(stream.purge().filter(format!("{own}.new")).await.expect("a subject can be purged").purged, 1);
        assert!(js.delete_stream(own).await.expect("a stream can be deleted").success);
        assert!(js.get_stream(own).await.is_err(), "it is gone");
    });
}

/// On disk and in memory: of numbers, bytes, ages and subjects; what is old goes, or what is new is refused.
fn streams_keep_their_limits(shards: usize) {
    played(shards, async |js, own| {
        for storage in [StorageType::File, StorageType::Memory] {
            let old = stream::Config { storage, max_messages_per_subject: 2, ..Default::default() };
            let stream = filled(&js, own, 5, old.clone()).await;
            assert_eq!(messages_of(&stream).await, 2);
            let aged = stream::Config {
                name: own.to_owned(),
                subjects: vec![format!("{own}.>")],
                max_age: SHORT,
                duplicate_window: SHORT / 2,
                ..old
            };
            js.update_stream(&aged).await.expect("a stream can be changed");
            eventually("all messages are too old", async || messages_of(&stream).await == 0).await;
            js.delete_stream(own).await.expect("a stream can be deleted");

            let new = stream::Config { storage, max_messages: 3, discard: DiscardPolicy::New, ..Default::default() };
            let stream = filled(&js, own, 3, new).await;
            let refused = sent(&js, &format!("{own}.new"), PublishMessage::build()).await;
            assert_eq!(refused, Err(PublishErrorKind::Other));
            assert_eq!(messages_of(&stream).await, 3);
            js.delete_stream(own).await.expect("a stream can be deleted");
        }
    });
}

/// A work queue has a message until it is acknowledged, a stream by interest until every consumer has done that.
fn messages_go_when_consumers_have_done_with_them(shards: usize) {
    played(shards, async |js, own| {
        let queue = stream::Config { retention: RetentionPolicy::WorkQueue, ..Default::default() };
        let stream = filled(&js, own, 10, queue).await;
        let worker = consumer(&stream, "worker", Default::default()).await;
        for message in taken(&worker, 4).await {
            message.double_ack().await.expect("an acknowledgement is confirmed");
        }
        assert_eq!(messages_of(&stream).await, 6);

        let news = format!("{own}-news");
        let interest = stream::Config { retention: RetentionPolicy::Interest, ..Default::default() };
        let stream = filled(&js, &news, 3, interest).await;
        assert_eq!(messages_of(&stream).await, 0, "nobody has wanted them");
        let ann = consumer(&stream, "ann", Default::default()).await;
        let bob = consumer(&stream, "bob", Default::default()).await;
        publish(&js, &format!("{news}.new"), 1..=5).await;
        for (reader, left) in [(ann, 5), (bob, 0)] {
            for message in taken(&reader, 5).await {
                message.double_ack().await.expect("an acknowledgement is confirmed");
            }
            assert_eq!(messages_of(&stream).await, left);
        }
    });
}

/// Ids tell duplicates, publishes that expect another state are refused, and a message may replace others or expire.
fn publishes_have_ids_and_expectations(shards: usize) {
    played(shards, async |js, own| {
        let config = stream::Config { allow_rollup: true, allow_message_ttl: true, ..Default::default() };
        let stream = filled(&js, own, 0, config).await;
        let build = PublishMessage::build;
        let (a, b) = (format!("{own}.a"), format!("{own}.b"));
        assert_eq!(sent(&js, &a, build().message_id("first")).await, Ok((1, false)));
        assert_eq!(sent(&js, &a, build().message_id("first")).await, Ok((1, true)));
        let expecting = build().expected_last_sequence(1).expected_last_message_id("first").expected_stream(own);
        assert_eq!(sent(&js, &b, expecting).await, Ok((2, false)));
        let wrong = PublishErrorKind::WrongLastSequence;
        assert_eq!(sent(&js, &b, build().expected_last_sequence(1)).await, Err(wrong));
        let wrong = PublishErrorKind::WrongLastMessageId;
        assert_eq!(sent(&js, &b, build().expected_last_message_id("first")).await, Err(wrong));
        assert_eq!(sent(&js, &a, build().expected_last_subject_sequence(1)).await, Ok((3, false)));
        assert_eq!(sent(&js, &a, build().expected_stream("another")).await, Err(PublishErrorKind::Other));
        let nowhere = sent(&js, &format!("{own}-nowhere"), build()).await;
        assert_eq!(nowhere, Err(PublishErrorKind::StreamNotFound));

        assert_eq!(sent(&js, &a, build().header("Nats-Rollup", "sub")).await, Ok((4, false)));
        assert_eq!(messages_of(&stream).await, 2);
        assert_eq!(sent(&js, &a, build().ttl(Duration::from_secs(1))).await, Ok((5, false)));
        eventually("the message has expired", async || messages_of(&stream).await == 2).await;
    });
}

/// In batches that wait or do not wait, and as an endless stream while more comes.
fn pull_consumers_give_what_is_asked_for(shards: usize) {
    played(shards, async |js, own| {
        let stream = filled(&js, own, 100, Default::default()).await;
        let reader = consumer(&stream, "reader", Default::default()).await;
        let batch = reader.fetch().max_messages(60).messages().await.expect("a request is sent");
        let batch = batch.try_collect::<Vec<_>>().await.expect("messages come");
        assert_eq!(numbers(&batch), (1..=60).collect::<Vec<_>>());
        let info = batch[0].info().expect("a delivery tells its numbers");
        assert_eq!((info.stream, info.consumer, info.stream_sequence, info.pending), (own, "reader", 1, 99));
        for message in &batch {
            message.ack().await.expect("an acknowledgement is sent");
        }
        let limited = reader.fetch().max_bytes(1000).max_messages(40).messages().await.expect("a request is sent");
        let limited = limited.filter_map(async |message| message.ok()).collect::<Vec<_>>().await;
        assert!((1..30).contains(&limited.len()), "{} messages of 1000 bytes", limited.len());
        let rest = 61 + limited.len() as u64;

        let endless = reader.stream().max_messages_per_batch(20).expires(Duration::from_secs(2));
        let mut endless = endless.heartbeat(Duration::from_millis(500)).messages().await.expect("a request is sent");
        let subject = format!("{own}.new");
        let (messages, _) = tokio::join!(some(&mut endless, (201 - rest) as usize), publish(&js, &subject, 101..=200));
        assert_eq!(numbers(&messages), (rest..=200).collect::<Vec<_>>());
        let nothing = reader.fetch().messages().await.expect("a request is sent").count().await;
        assert_eq!(nothing, 0);
    });
}

/// With heartbeats and flow control, and to one member of a group.
fn push_consumers_deliver_to_subscribers_and_groups(shards: usize) {
    played(shards, async |js, own| {
        let stream = filled(&js, own, 20, Default::default()).await;
        let config = push::Config {
            durable_name: Some("pushed".into()),
            deliver_subject: format!("{own}-deliver"),
            idle_heartbeat: SHORT,
            flow_control: true,
            ..Default::default()
        };
        let pushed = stream.create_consumer(config.clone()).await.expect("a consumer is made");
        let mut messages = pushed.messages().await.expect("a subscription is made");
        let subject = format!("{own}.new");
        let (seen, _) = tokio::join!(some(&mut messages, 25), publish(&js, &subject, 21..=25));
        assert_eq!(numbers(&seen), (1..=25).collect::<Vec<_>>());
        for message in seen {
            message.double_ack().await.expect("an acknowledgement is confirmed");
        }
        let info = pushed.get_info().await.expect("a consumer is described");
        assert_eq!((info.ack_floor.stream_sequence, info.push_bound), (25, true));

        let config = push::Config {
            durable_name: Some("packers".into()),
            deliver_subject: format!("{own}-packers"),
            deliver_group: Some("packers".into()),
            ..config
        };
        let group = stream.create_consumer(config).await.expect("a consumer is made");
        let mut members = Vec::new();
        for _ in 0..3 {
            members.push(group.messages().await.expect("a subscription is made"));
        }
        let mut shares = futures_util::stream::select_all(members);
        let seen = some(&mut shares, 25).await;
        assert_eq!(seen.iter().map(number).collect::<BTreeSet<_>>(), (1..=25).collect());
    });
}

/// Without a gap and in order, although the server's part is deleted on the way.
fn ordered_consumers_survive_the_loss_of_theirs(shards: usize) {
    played(shards, async |js, own| {
        let stream = filled(&js, own, 300, Default::default()).await;
        let pulled = stream.create_consumer(pull::OrderedConfig::default()).await.expect("a consumer is made");
        let mut messages = pulled.messages().await.expect("a request is sent");
        assert_eq!(numbers(&some(&mut messages, 300).await), (1..=300).collect::<Vec<_>>());

        let deliver_subject = js.client().new_inbox();
        let config = push::OrderedConfig { deliver_subject, ..Default::default() };
        let pushed = stream.create_consumer(config).await.expect("a consumer is made");
        let mut messages = pushed.messages().await.expect("a subscription is made");
        assert_eq!(numbers(&some(&mut messages, 300).await), (1..=300).collect::<Vec<_>>());
        for name in stream.consumer_names().try_collect::<Vec<_>>().await.expect("consumers are listed") {
            stream.delete_consumer(&name).await.expect("a consumer can be deleted");
        }
        publish(&js, &format!("{own}.new"), 301..=310).await;
        // The client tells that heartbeats were missing, and goes on.
        let messages = messages.filter_map(async |message| message.ok()).take(10).collect::<Vec<_>>();
        assert_eq!(numbers(&messages.await), (301..=310).collect::<Vec<_>>());
    });
}

/// For one message, for all before it or for none; refusals with a delay and without, progress, and the end of it.
fn acknowledgements_of_each_kind_count(shards: usize) {
    played(shards, async |js, own| {
        let stream = filled(&js, own, 6, Default::default()).await;
        let explicit = pull::Config { max_ack_pending: 4, ..Default::default() };
        let explicit = consumer(&stream, "explicit", explicit).await;
        let open = taken(&explicit, 4).await;
        let more = explicit.fetch().max_messages(1).expires(SHORT).messages().await.expect("a request is sent");
        let more = more.filter_map(async |message| message.ok()).count().await;
        assert_eq!(more, 0, "not more than may be open");
        open[0].double_ack().await.expect("an acknowledgement is confirmed");
        for (message, kind) in [(1, AckKind::Nak(None)), (2, AckKind::Nak(Some(SHORT))), (3, AckKind::Term)] {
            open[message].ack_with(kind).await.expect("an acknowledgement is sent");
        }
        let mut seen = BTreeMap::new();
        for _ in 0..4 {
            let message = taken(&explicit, 1).await.remove(0);
            seen.insert(number(&message), deliveries(&message));
        }
        assert_eq!(seen, BTreeMap::from([(2, 2), (3, 2), (5, 1), (6, 1)]));

        let everything = pull::Config { ack_policy: AckPolicy::All, ..Default::default() };
        let everything = consumer(&stream, "all", everything).await;
        taken(&everything, 5).await[4].double_ack().await.expect("an acknowledgement is confirmed");
        let info = everything.get_info().await.expect("a consumer is described");
        assert_eq!((info.ack_floor.stream_sequence, info.num_ack_pending), (5, 0));

        let backoff = pull::Config { max_deliver: 3, backoff: vec![SHORT / 2, SHORT], ..Default::default() };
        let backoff = consumer(&stream, "backoff", backoff).await;
        let mut seen = BTreeMap::new();
        for message in taken(&backoff, 18).await {
            let before = seen.insert(number(&message), deliveries(&message)).unwrap_or(0);
            assert_eq!(deliveries(&message), before + 1);
        }
        assert_eq!(seen, (1..=6).map(|number| (number, 3)).collect());
    });
}

/// By where they begin, and by one subject or several.
fn consumers_select_messages(shards: usize) {
    played(shards, async |js, own| {
        let stream = filled(&js, own, 5, Default::default()).await;
        publish(&js, &format!("{own}.b"), 6..=10).await;
        let middle = stream.get_raw_message(6).await.expect("a message can be read").time;
        publish(&js, &format!("{own}.c"), 11..=15).await;
        let given = async |config: pull::Config| {
            let mut some = consumer(&stream, "some", config).await;
            let pending = some.info().await.expect("a consumer is described").num_pending;
            let found = numbers(&taken(&some, pending as usize).await);
            stream.delete_consumer("some").await.expect("a consumer can be deleted");
            found
        };
        let from = |deliver_policy| pull::Config { deliver_policy, ..Default::default() };
        assert_eq!(given(from(DeliverPolicy::All)).await, (1..=15).collect::<Vec<_>>());
        assert_eq!(given(from(DeliverPolicy::Last)).await, [15]);
        assert!(given(from(DeliverPolicy::New)).await.is_empty());
        assert_eq!(given(from(DeliverPolicy::ByStartSequence { start_sequence: 14 })).await, [14, 15]);
        let since = given(from(DeliverPolicy::ByStartTime { start_time: middle })).await;
        assert_eq!(since, (6..=15).collect::<Vec<_>>());
        let last = pull::Config { filter_subject: format!("{own}.*"), ..from(DeliverPolicy::LastPerSubject) };
        assert_eq!(given(last).await, [5, 10, 15]);
        let filters = vec![format!("{own}.b"), format!("{own}.c")];
        let several = pull::Config { filter_subjects: filters, ..Default::default() };
        assert_eq!(given(several).await, (6..=15).collect::<Vec<_>>());
    });
}

/// A reset brings back what was acknowledged; an unused consumer without a durable name goes by itself.
fn consumers_begin_again_where_they_are_told(shards: usize) {
    played(shards, async |js, own| {
        let stream = filled(&js, own, 10, Default::default()).await;
        let mut kept = consumer(&stream, "kept", Default::default()).await;
        for message in taken(&kept, 10).await {
            message.double_ack().await.expect("an acknowledgement is confirmed");
        }
        assert_eq!(kept.reset(Some(4)).await.expect("a consumer can be reset").reset_seq, 4);
        assert_eq!(numbers(&taken(&kept, 7).await), (4..=10).collect::<Vec<_>>());
        let brief = pull::Config { inactive_threshold: SHORT, ..Default::default() };
        let brief = stream.create_consumer(brief).await.expect("a consumer is made");
        eventually("the unused one is gone", async || brief.get_info().await.is_err()).await;
        kept.get_info().await.expect("the other one is there");
    });
}

/// After a kill of the server the client goes on: with duplicates, with what was not acknowledged, and with its stream
/// of messages.
fn work_resumes_after_a_restart(shards: usize) {
    in_runtime(async move {
        let mut server = server(shards).start();
        let (options, mut events) = watched();
        let js = context(options.connect(server.url()).await.expect("the client connects"));
        await_event(&mut events, &Event::Connected).await;
        let mut everyone = Vec::new();
        for own in ["red", "green", "blue", "grey"] {
            let stream = filled(&js, own, 9, Default::default()).await;
            let with_id = || PublishMessage::build().message_id("tenth").payload("10".into());
            assert_eq!(sent(&js, &format!("{own}.new"), with_id()).await, Ok((10, false)));
            let kept = consumer(&stream, "kept", pull::Config { ack_wait: SHORT, ..Default::default() }).await;
            let messages = kept.stream().expires(Duration::from_secs(1)).heartbeat(SHORT).messages().await;
            let mut messages = messages.expect("a request is sent");
            while kept.get_info().await.expect("a consumer is described").ack_floor.stream_sequence < 6 {
                let message = some(&mut messages, 1).await.remove(0);
                if number(&message) <= 6 {
                    message.double_ack().await.expect("an acknowledgement is confirmed");
                }
            }
            everyone.push((own, with_id, messages));
        }
        match ending(&server) {
            "kill" => server.kill(),
            _ => {
                server.signal(libc::SIGTERM);
                assert!(server.wait_exit(TIMEOUT).is_some(), "the server should stop at SIGTERM");
            }
        }
        await_event(&mut events, &Event::Disconnected).await;
        server.restart_same_port();
        await_event(&mut events, &Event::Connected).await;
        for (own, with_id, mut messages) in everyone {
            let subject = format!("{own}.new");
            assert_eq!(sent(&js, &subject, with_id()).await, Ok((10, true)));
            assert_eq!(publish(&js, &subject, [11]).await, 11);
            // Others may have come a second time before they were acknowledged.
            let mut seen = BTreeSet::new();
            while !seen.is_superset(&BTreeSet::from([7, 8, 9, 10, 11])) {
                // The client tells that heartbeats were missing, and goes on.
                let next = tokio::time::timeout(TIMEOUT, messages.next()).await.expect("more should come in time");
                let Some(Ok(message)) = next else { continue };
                // What had come before the end of the server is known to neither of them any more.
                if message.double_ack().await.is_ok() {
                    seen.insert(number(&message));
                }
            }
        }
    });
}

/// Values are made, changed where nobody else has, deleted and purged; old ones are kept as far as wanted.
fn key_value_stores_keep_revisions(shards: usize) {
    played(shards, async |js, own| {
        let config = kv::Config { bucket: own.to_owned(), history: 5, max_age: TIMEOUT, ..Default::default() };
        let bucket = js.create_key_value(config).await.expect("a bucket is made");
        assert_eq!(bucket.create("sky", "blue".into()).await.expect("a key can be made"), 1);
        let twice = bucket.create("sky", "grey".into()).await.expect_err("a key is made once");
        assert_eq!(twice.kind(), kv::CreateErrorKind::AlreadyExists);
        assert_eq!(bucket.put("sky", "red".into()).await.expect("a value can be put"), 2);
        assert_eq!(bucket.update("sky", "black".into(), 2).await.expect("a value can be changed"), 3);
        let late = bucket.update("sky", "green".into(), 2).await.expect_err("somebody else was faster");
        assert_eq!(late.kind(), kv::UpdateErrorKind::WrongLastRevision);
        assert_eq!(bucket.get("sky").await.expect("a key can be read").as_deref(), Some(&b"black"[..]));
        let first = bucket.entry_for_revision("sky", 1).await.expect("a revision can be read");
        assert_eq!(first.map(|entry| entry.value).as_deref(), Some(&b"blue"[..]));
        assert_eq!(bucket.get("sea").await.expect("a key can be read"), None);

        bucket.delete("sky").await.expect("a key can be deleted");
        assert_eq!(bucket.get("sky").await.expect("a key can be read"), None);
        assert_eq!(bucket.create("sky", "white".into()).await.expect("a deleted key can be made again"), 5);
        let history = bucket.history("sky").await.expect("a history can be read");
        let history = history.try_collect::<Vec<_>>().await.expect("entries come");
        assert_eq!(history.iter().map(|entry| entry.revision).collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
        bucket.put("sea", "green".into()).await.expect("a value can be put");
        bucket.purge("sky").await.expect("a key can be purged");
        let keys = bucket.keys().await.expect("keys can be listed").try_collect::<Vec<_>>().await;
        assert_eq!(keys.expect("keys come"), ["sea"]);
        let status = bucket.status().await.expect("a bucket is described");
        assert_eq!((status.bucket(), status.history(), status.max_age()), (own, 5, TIMEOUT));
        js.delete_key_value(own).await.expect("a bucket can be deleted");
        assert!(js.get_key_value(own).await.is_err(), "it is gone");
    });
}

/// All keys or some, with history or with updates alone, and from a revision on.
fn key_value_watchers_follow(shards: usize) {
    played(shards, async |js, own| {
        let config = kv::Config { bucket: own.to_owned(), history: 3, ..Default::default() };
        let bucket = js.create_key_value(config).await.expect("a bucket is made");
        let mut updates = bucket.watch_all().await.expect("a bucket can be watched");
        for (key, value) in [("a.x", "1"), ("b", "2"), ("a.x", "3")] {
            bucket.put(key, value.into()).await.expect("a value can be put");
        }
        bucket.delete("b").await.expect("a key can be deleted");
        let texts = |entries: Vec<kv::Entry>| {
            let text = |entry: kv::Entry| (entry.revision, entry.key, entry.operation);
            entries.into_iter().map(text).collect::<Vec<_>>()
        };
        let expected = [(1, "a.x", Operation::Put), (2, "b", Operation::Put), (3, "a.x", Operation::Put)];
        let mut expected = expected.map(|(revision, key, operation)| (revision, key.to_owned(), operation)).to_vec();
        expected.push((4, "b".to_owned(), Operation::Delete));
        assert_eq!(texts(some(&mut updates, 4).await), expected);
        let mut from = bucket.watch_all_from_revision(3).await.expect("a bucket can be watched");
        assert_eq!(texts(some(&mut from, 2).await), expected[2..]);
        let mut history = bucket.watch_with_history(">").await.expect("a bucket can be watched");
        assert_eq!(texts(some(&mut history, 2).await), expected[2..]);
        let mut one = bucket.watch("a.*").await.expect("keys can be watched");
        bucket.put("c", "5".into()).await.expect("a value can be put");
        bucket.put("a.y", "6".into()).await.expect("a value can be put");
        assert_eq!(texts(some(&mut one, 1).await), [(6, "a.y".to_owned(), Operation::Put)]);
    });
}

/// In chunks, with links and descriptions, until the store is sealed.
fn object_stores_keep_large_objects(shards: usize) {
    played(shards, async |js, own| {
        let config = object_store::Config { bucket: own.to_owned(), ..Default::default() };
        let mut store = js.create_object_store(config).await.expect("a store is made");
        let mut changes = store.watch().await.expect("a store can be watched");
        let content = (0..400_000).map(|at: u32| (at % 251) as u8).collect::<Vec<_>>();
        let meta = ObjectMetadata { name: "large".into(), chunk_size: Some(10_000), ..Default::default() };
        let info = store.put(meta, &mut &content[..]).await.expect("an object can be put");
        assert_eq!((info.size, info.chunks), (content.len(), 40));
        let read = async |store: &object_store::ObjectStore, name: &str| {
            let mut object = store.get(name).await.expect("an object can be read");
            let mut content = Vec::new();
            object.read_to_end(&mut content).await.expect("its content comes");
            content
        };
        assert!(read(&store, "large").await == content, "the content is unchanged");
        store.put("small", &mut &b"1"[..]).await.expect("an object can be put");
        let seen = some(&mut changes, 2).await;
        assert_eq!(seen.iter().map(|info| &*info.name).collect::<Vec<_>>(), ["large", "small"]);

        store.put("large", &mut &b"small now"[..]).await.expect("an object can be replaced");
        assert_eq!(read(&store, "large").await, b"small now");
        let left = js.get_stream(format!("OBJ_{own}")).await.expect("a store has a stream");
        assert_eq!(messages_of(&left).await, 4, "nothing is left of the first content");
        let object = store.get("large").await.expect("an object can be read");
        store.add_link("alias", &object).await.expect("a link can be made");
        assert_eq!(read(&store, "alias").await, b"small now");
        let meta = UpdateMetadata { name: "tiny".into(), description: Some("changed".into()), ..Default::default() };
        store.update_metadata("small", meta).await.expect("a description can be changed");
        let names = store.list().await.expect("objects are listed").try_collect::<Vec<_>>().await;
        let names = names.expect("objects come").into_iter().map(|info| info.name).collect::<BTreeSet<_>>();
        assert_eq!(names, ["alias", "large", "tiny"].map(String::from).into());
        store.delete("tiny").await.expect("an object can be deleted");
        assert!(store.get("tiny").await.is_err(), "it is gone");

        store.seal().await.expect("a store can be sealed");
        assert!(store.put("late", &mut &b"x"[..]).await.is_err(), "a sealed store takes nothing");
        assert_eq!(read(&store, "large").await, b"small now");
        js.delete_object_store(own).await.expect("a store can be deleted");
    });
}

/// Two accounts have streams of the same name; who gives no name is in the account of `no_auth_user`.
fn accounts_do_not_see_each_other(shards: usize) {
    in_runtime(async move {
        let config = two_accounts();
        let server = server(shards).args(&["-c", config.path()]).start();
        let login = async |user: &str, password: &str| {
            let options = ConnectOptions::with_user_and_password(user.to_owned(), password.to_owned());
            context(options.connect(server.url()).await.expect("the user enters"))
        };
        let (ann, bob, guest) = (login("ann", "a").await, login("bob", "b").await, jetstream(&server).await);
        let of_ann = filled(&ann, "orders", 3, Default::default()).await;
        let of_bob = filled(&bob, "orders", 0, Default::default()).await;
        assert_eq!((messages_of(&of_ann).await, messages_of(&of_bob).await), (3, 0));
        bob.delete_stream("orders").await.expect("a stream can be deleted");
        assert_eq!(publish(&guest, "orders.new", [4]).await, 4);
        assert_eq!(messages_of(&of_ann).await, 4);
        assert_eq!(bob.query_account().await.expect("an account is described").streams, 0);
    });
}
