//! Streams with `compression: s2`, as `async-nats` uses them: they shrink on disk, and nothing else changes.

use std::fs;

use async_nats::jetstream::consumer::pull::OrderedConfig;
use async_nats::jetstream::{self, Context, stream};
use futures_util::{StreamExt, TryStreamExt};
use serde_json::Value;

use crate::support::config::Config;
use crate::support::{Server, TIMEOUT, run_with, skip_on_peer, wait_until};

const MESSAGES: u64 = 500;

fn payload(seq: u64) -> Vec<u8> {
    // One is so large that it comes in parts.
    format!("order {seq} accepted for delivery,").repeat(if seq == 7 { 20_000 } else { 300 }).into_bytes()
}

fn with_client(server: &Server, body: impl AsyncFnOnce(Context)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let body = async { body(jetstream::new(async_nats::connect(server.url()).await.unwrap())).await };
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, body).await.expect("the test should end in time") });
}

/// Compression is there from the beginning, or comes by an update. The server is killed before the first message.
fn shrinks(key: Option<&str>, by_update: bool, formats: [u64; 2]) {
    let config = Config::new("");
    let store = config.dir.path().join("store");
    let setting = key.map(|key| format!(", key: {key:?}")).unwrap_or_default();
    config.rewrite(&format!("jetstream {{ store_dir: {store:?}{setting} }}\n"));
    let format =
        || serde_json::from_slice::<Value>(&fs::read(store.join("store.json")).unwrap()).unwrap()["format"].clone();
    let mut server = config.server().shards(1).monitor().start();
    let plain = stream::Config { name: "LOG".into(), ..Default::default() };
    let compressed = stream::Config { compression: Some(stream::Compression::S2), ..plain.clone() };
    with_client(&server, async |js| {
        js.create_stream(if by_update { plain } else { compressed.clone() }).await.unwrap();
    });
    server.restart_same_port();
    with_client(&server, async |js| {
        assert_eq!(format(), formats[0]);
        let mut acks = Vec::new();
        for seq in 1..=MESSAGES {
            acks.push(js.publish("LOG", payload(seq).into()).await.unwrap());
        }
        for ack in acks {
            ack.await.unwrap();
        }
        if by_update {
            assert_eq!(format(), formats[0]);
            js.update_stream(compressed).await.unwrap();
        }
    });
    let saved = || server.get_json("/varz")["leat"]["store"]["compression_saved_bytes"].as_u64();
    wait_until("half of the stream is compressed", TIMEOUT, || saved() > Some(2 << 20));
    assert_eq!(format(), formats[1]);
    let varz = server.get_json("/varz");
    let shards = varz["leat"]["shards"].as_array().unwrap();
    assert!(shards.iter().all(|shard| shard["cpu_seconds"].as_f64() > Some(0.0)), "{varz}");
    let mut logs = shards.iter().flat_map(|shard| shard["logs"].as_array().unwrap());
    let load = ["written_bytes", "commits", "commit_seconds"];
    assert!(logs.any(|log| load.iter().all(|field| log[field].as_f64() > Some(0.0))), "{varz}");
    server.restart_same_port();
    with_client(&server, async |js| {
        let consumer = js.create_consumer_on_stream(OrderedConfig::default(), "LOG").await.unwrap();
        let messages = consumer.messages().await.unwrap().take(MESSAGES as usize);
        let read: Vec<_> = messages.map_ok(|message| message.payload.to_vec()).try_collect().await.unwrap();
        assert!(read.into_iter().eq((1..=MESSAGES).map(payload)));
    });
    server.kill();
    let key = key.map(|key| ("LEAT_STORE_KEY", key));
    let verified = run_with(&["store", "verify", store.to_str().unwrap()], key.as_slice());
    assert_eq!(verified.code, Some(0), "{}", verified.stdout);
}

#[test]
fn a_stream_is_compressed_in_an_encrypted_store_after_a_kill() {
    skip_on_peer("a_stream_is_compressed_in_an_encrypted_store_after_a_kill");
    shrinks(Some("the key"), false, [4, 6]);
}

#[test]
fn an_update_compresses_what_is_there() {
    skip_on_peer("an_update_compresses_what_is_there");
    shrinks(None, true, [3, 5]);
}
