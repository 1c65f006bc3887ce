//! A client library that stays connected to the origin works through the switch: each publish is stored once and in
//! order, each revision check holds, and each job is done once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use async_nats::jetstream::consumer::pull;
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::{self, Context, kv, object_store, stream};
use futures_util::StreamExt as _;
use serde_json::json;
use tokio::io::AsyncReadExt as _;
use tokio::task::block_in_place;

use super::{PATIENT, Run, Sides, consumer_info, create, create_consumer, info, messages};
use crate::cluster::nodes::{Kind, Node, reference_version};
use crate::support::cluster::{Caller, Cluster, ELECTION, Settings};
use crate::support::config::Config;
use crate::support::{free_port, wait_until};

type Outcome<T = ()> = Result<T, async_nats::Error>;

const PAUSE: Duration = Duration::from_millis(20);

async fn connect(url: &str) -> Outcome<Context> {
    let mut context = jetstream::new(async_nats::connect(url).await?);
    context.set_timeout(Duration::from_secs(2));
    Ok(context)
}

/// Publishes 1, 2, 3 and so on until it is stopped, each until it is acknowledged with that number.
async fn publish(context: Context, published: Arc<AtomicU64>, is_stopped: Arc<AtomicBool>) {
    while !is_stopped.load(SeqCst) {
        let number = published.load(SeqCst) + 1;
        let message = PublishMessage::build().message_id(number.to_string()).payload(number.to_string().into());
        if let Ok(sent) = context.send_publish("orders", message).await
            && let Ok(ack) = sent.await
        {
            assert_eq!(ack.sequence, number);
            published.store(number, SeqCst);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Runs `switch` beside a publisher at the origin; returns how many messages that has published in all.
async fn publish_through(from: &str, to: &str, meanwhile: impl FnOnce()) -> Outcome<(u64, Run)> {
    let (published, is_stopped) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let publisher = tokio::spawn(publish(connect(from).await?, published.clone(), is_stopped.clone()));
    let await_more = || {
        let count = published.load(SeqCst) + 5;
        wait_until("the publisher gets on", ELECTION, || published.load(SeqCst) >= count || publisher.is_finished());
    };
    let run = block_in_place(|| {
        await_more();
        Run::spawn(from, to, &["copy"]).ends_with(0);
        meanwhile();
        let mut run = Run::spawn(from, to, &["switch", "--ack-timeout=30s", PATIENT]);
        run.await_output("Forwarding publishes");
        await_more();
        run
    });
    is_stopped.store(true, SeqCst);
    publisher.await?;
    Ok((published.load(SeqCst), run))
}

#[test]
#[tokio::main(worker_threads = 2)]
async fn a_publisher_and_a_worker_lose_and_repeat_nothing() -> Outcome {
    let sides = Sides::start();
    let (from, to) = (sides.origin.url(), sides.target.url());
    let queue =
        stream::Config { retention: stream::RetentionPolicy::WorkQueue, name: "orders".into(), ..Default::default() };
    let durable = pull::Config { durable_name: Some("c".into()), ..Default::default() };
    let consumer = connect(&from).await?.create_stream(queue).await?.create_consumer(durable.clone()).await?;
    let done = Arc::new(AtomicU64::new(0));
    let work = |consumer: jetstream::consumer::PullConsumer, done: Arc<AtomicU64>| async move {
        let mut jobs = consumer.messages().await.expect("a subscription");
        while let Some(job) = jobs.next().await {
            let Ok(job) = job else { continue };
            assert_eq!(job.payload, (done.fetch_add(1, SeqCst) + 1).to_string());
            job.ack().await.expect("a connection");
        }
    };
    // An origin that cannot pause its consumers leaves stopping them to the operator.
    let old_worker = (reference_version() >= (2, 11)).then(|| tokio::spawn(work(consumer, done.clone())));
    let (published, run) = publish_through(&from, &to, || {}).await?;

    let consumer = connect(&to).await?.get_stream("orders").await?.create_consumer(durable).await?;
    let worker = tokio::spawn(work(consumer, done.clone()));
    block_in_place(|| {
        wait_until("all jobs are done", ELECTION, || done.load(SeqCst) >= published || worker.is_finished());
        let [_, mut new] = sides.callers();
        wait_until("the queue is empty", ELECTION, || info(&mut new, "orders")["state"]["messages"] == 0);
        run.interrupt();
    });
    assert!(!worker.is_finished() && old_worker.is_none_or(|worker| !worker.is_finished()), "a job was out of order");
    Ok(())
}

#[test]
#[tokio::main(worker_threads = 2)]
async fn buckets_keep_their_revisions_for_clients_on_both_sides() -> Outcome {
    let sides = Sides::start();
    let (old, new) = (connect(&sides.origin.url()).await?, connect(&sides.target.url()).await?);
    let bucket = old.create_key_value(kv::Config { bucket: "b".into(), history: 2, ..Default::default() }).await?;
    let files = old.create_object_store(object_store::Config { bucket: "o".into(), ..Default::default() }).await?;
    for key in ["kept", "purged", "changed"] {
        bucket.put(key, "first".into()).await?;
    }
    files.put("file", &mut &[1_u8; 300_000][..]).await?;
    block_in_place(|| sides.spawn(&["copy"]).ends_with(0));
    bucket.purge("purged").await?;
    bucket.put("changed", "second".into()).await?;
    let revision = bucket.put("changed", "third".into()).await?;
    let content: Vec<u8> = (0..300_000).map(|nth| (nth % 251) as u8).collect();
    files.put("file", &mut &content[..]).await?;
    let mut run = sides.spawn(&["switch", PATIENT]);
    block_in_place(|| {
        run.await_output("Forwarding publishes");
        let [mut old, mut new] = sides.callers();
        for stream in ["KV_b", "OBJ_o"] {
            assert_eq!(messages(&mut new, stream), messages(&mut old, stream), "{stream}");
        }
    });

    let moved = new.get_key_value("b").await?;
    assert_eq!(moved.update("changed", "fourth".into(), revision).await?, revision + 1);
    assert!(bucket.update("changed", "stale".into(), revision).await.is_err());
    assert_eq!(bucket.get("changed").await?, Some("fourth".into()), "a get at the origin is answered by Leat");
    assert_eq!(bucket.update("kept", "second".into(), 1).await?, revision + 2);
    assert_eq!((moved.get("kept").await?, moved.get("purged").await?), (Some("second".into()), None));
    let mut read = Vec::new();
    new.get_object_store("o").await?.get("file").await?.read_to_end(&mut read).await?;
    assert!(read == content);
    Ok(())
}

#[test]
#[tokio::main(worker_threads = 2)]
async fn a_cluster_moves_into_a_cluster_whose_leader_changes() -> Outcome {
    let (origin, target) = block_in_place(|| {
        let reference = |_, settings: &mut Settings| {
            settings.builder = Node::builder(Kind::Reference);
        };
        (Cluster::start_with(&[1; 3], reference), Cluster::start(&[1; 3]))
    });
    block_in_place(|| {
        let mut old = origin.caller(0);
        create(&mut old, "orders", &json!({"subjects": ["orders"], "num_replicas": 3}));
        create_consumer(&mut old, "orders", "c", &json!({}));
    });
    let change_leader = || target.make_leader("orders", (target.await_current("orders") + 1) % 3);
    let (published, run) = publish_through(&origin[0].url(), &target.urls(), change_leader).await?;
    block_in_place(|| {
        run.interrupt();
        change_leader();
        let (mut old, mut new) = (origin.caller(0), target.caller(0));
        let (before, after) = (info(&mut old, "orders"), info(&mut new, "orders"));
        assert_eq!((&after["config"]["num_replicas"], &after["created"]), (&json!(3), &before["created"]));
        let [fenced, stored] = [before, after].map(|info| info["state"]["messages"].as_u64().expect("a count"));
        assert!(fenced < published && published <= stored, "{fenced}, {published}, {stored}");
        for seq in [1, fenced / 2, fenced] {
            let get = |side: &mut Caller| side.expect("STREAM.MSG.GET.orders", &json!({"seq": seq}))["message"].take();
            assert_eq!(get(&mut new), get(&mut old));
        }
        assert_eq!(consumer_info(&mut new, "orders", "c")["num_pending"], stored);
    });
    Ok(())
}

#[test]
fn the_consumers_of_a_stream_in_memory_outlast_a_restart_of_the_new_cluster() {
    let store = tempfile::TempDir::new().expect("a temporary directory");
    let origin = Node::builder(Kind::Reference).args(&["-js", "-sd", &store.path().to_string_lossy()]).start();
    let mut target = Cluster::start(&[1; 3]);
    let mut old = Caller::new(origin.requester());
    create(&mut old, "S", &json!({"storage": "memory"}));
    create_consumer(&mut old, "S", "c", &json!({}));
    Run::spawn(&origin.url(), &target.urls(), &["switch", "--no-forward", PATIENT]).ends_with(0);
    (0..3).for_each(|server| target.kill(server));
    (0..3).for_each(|server| target.restart(server));
    target.await_healthy();
    consumer_info(&mut target.caller(0), "S", "c");
}

/// Leat would check the destination against the permissions of the command, and drop the message.
#[test]
fn a_traced_publish_is_forwarded_without_its_destination() {
    let sides = Sides::start();
    let [mut old, mut new] = sides.callers();
    create(&mut old, "S", &json!({}));
    let _run = sides.spawn(&["switch", PATIENT]);
    wait_until("it is forwarded", ELECTION, || {
        old.insist("S.a", &["Nats-Trace-Dest: events"], "traced");
        let last = new.insist("$JS.API.STREAM.MSG.GET.S", &[], r#"{"last_by_subj": "S.a"}"#);
        last["message"]["hdrs"] == data_encoding::BASE64.encode(b"NATS/1.0\r\n\r\n")
    });
}

/// Forwarding would send each publish round in a circle.
#[test]
fn a_leafnode_connection_carries_publishes_instead_of_the_command() {
    let address = format!("127.0.0.1:{}", free_port());
    let hub = Config::new(&format!("leafnodes {{ listen: \"{address}\" }}"));
    let leaf = Config::new(&format!("leafnodes {{ remotes: [{{ url: \"nats://{address}\" }}], reconnect: 1 }}"));
    let sides =
        Sides::start_with(|origin| origin.args(&["-c", hub.path()]), |target| target.args(&["-c", leaf.path()]));
    let [mut old, mut new] = sides.callers();
    let mut listener = sides.target.client();
    listener.subscribe("linked", "1");
    wait_until("the link carries messages", ELECTION, || {
        old.send("linked", &[], "");
        listener.next_msg_within(PAUSE).is_some()
    });
    create(&mut old, "S", &json!({}));
    old.store("S.a", "before");
    let output = sides.spawn(&["switch", PATIENT]).ends_with(0);
    assert!(output.contains("The two sides are linked"), "{output}");
    assert_eq!((old.store("S.a", "after"), messages(&mut new, "S").len()), (2, 2));
}
