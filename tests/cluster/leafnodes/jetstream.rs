//! Each side keeps its own streams, and reaches the other's by the name of its domain, with the official client.

use async_nats::jetstream::{self, consumer, kv, stream};
use futures_util::StreamExt as _;
use tempfile::TempDir;

use super::*;

fn streams(store: &TempDir, domain: &str) -> String {
    format!("jetstream {{ domain: {domain}, store_dir: {:?} }}\n", store.path().join(domain))
}

/// A hub with the domain `hub`, and its leafnode.
fn joined(hub: Kind, leaf: Kind, hub_more: &str, leaf_more: &str) -> (Site, Site) {
    let hub = Site::hub(hub, "", hub_more);
    let leaf = Site::leaf(leaf, &hub.url(""), "", leaf_more);
    sync(&mut hub.client(), &mut leaf.client());
    sync(&mut leaf.client(), &mut hub.client());
    (hub, leaf)
}

/// Stores, consumes and watches in the stream `name` and the bucket `B` of a domain, or of the default one.
fn work(site: &Site, domain: Option<&str>, name: &str) {
    let steps = async {
        let client = async_nats::connect(site.server.url()).await?;
        let context = domain
            .map_or_else(|| jetstream::new(client.clone()), |domain| jetstream::with_domain(client.clone(), domain));
        let stream = context.create_stream(stream::Config { name: name.to_owned(), ..Default::default() }).await?;
        let consumer = stream.create_consumer(consumer::pull::Config::default()).await?;
        assert_eq!(context.publish(name.to_owned(), "one".into()).await?.await?.sequence, 1);
        let message = consumer.messages().await?.next().await.ok_or("no message")??;
        assert_eq!((message.subject.as_str(), &message.payload[..]), (name, &b"one"[..]));
        message.double_ack().await?;
        let bucket = context.create_key_value(kv::Config { bucket: "B".to_owned(), ..Default::default() }).await?;
        assert_eq!(bucket.put("key", name.to_owned().into()).await?, 1);
        assert_eq!(bucket.get("key").await?.ok_or("no value")?, name);
        assert_eq!(bucket.watch_with_history("key").await?.next().await.ok_or("no entry")??.value, name);
        Ok::<(), async_nats::Error>(())
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime
        .block_on(async { tokio::time::timeout(TIMEOUT, steps).await })
        .expect("in time")
        .expect("each step succeeds");
}

/// A request that succeeds. Inboxes cross the link, so each has its own.
fn ask(site: &Site, subject: &str, body: &Value) -> Value {
    let (mut client, inbox, body) = (site.client(), unique("inbox."), body.to_string());
    client.send(format!("SUB {inbox} 1\r\nPUB {subject} {inbox} {}\r\n{body}\r\n", body.len()));
    let answer: Value = serde_json::from_str(client.next_msg().text()).expect("an answer of JetStream");
    assert_eq!(answer["error"], Value::Null, "{subject}");
    answer
}

fn stored(site: &Site, stream: &str) -> Value {
    ask(site, &format!("$JS.API.STREAM.INFO.{stream}"), &json!({}))["state"]["last_seq"].take()
}

#[test]
fn domains_are_apart_and_reach_each_other() {
    in_each_role(|hub, leaf| {
        let store = TempDir::new().unwrap();
        let (hub, leaf) = joined(hub, leaf, &streams(&store, "hub"), &streams(&store, "leaf"));
        work(&leaf, Some("hub"), "UP");
        work(&hub, Some("leaf"), "DOWN");
        let of = |domain: &str, name: &str| json!({"name": name, "external": {"api": format!("$JS.{domain}.API")}});
        ask(&leaf, "$JS.API.STREAM.CREATE.MIRROR", &json!({"name": "MIRROR", "mirror": of("hub", "UP")}));
        ask(&hub, "$JS.API.STREAM.CREATE.SUM", &json!({"name": "SUM", "sources": [of("leaf", "DOWN")]}));
        for number in 2..=5 {
            ask(&hub, "UP", &json!(number));
            ask(&leaf, "DOWN", &json!(number));
        }
        wait_until("both have copied all", TIMEOUT, || stored(&leaf, "MIRROR") == 5 && stored(&hub, "SUM") == 5);
        let names = [&hub, &leaf].map(|site| ask(site, "$JS.API.STREAM.NAMES", &json!({}))["streams"].take());
        assert_eq!(names, [json!(["KV_B", "SUM", "UP"]), json!(["DOWN", "KV_B", "MIRROR"])]);
        assert_eq!([stored(&hub, "KV_B"), stored(&leaf, "KV_B")], [1, 1]);
    });
}

#[test]
fn a_leafnode_without_streams_uses_those_of_its_hub() {
    const OPEN: &str = "default_js_domain { \"$G\": \"\" }";
    in_each_role(|hub, leaf| {
        for (hub_more, leaf_more, domain) in
            [("", "", Some("hub")), ("", "default_js_domain { \"$G\": hub }", None), (OPEN, OPEN, None)]
        {
            let store = TempDir::new().unwrap();
            let (hub, leaf) = joined(hub, leaf, &(streams(&store, "hub") + hub_more), leaf_more);
            work(&leaf, domain, "UP");
            assert_eq!(stored(&hub, "UP"), 1);
        }
    });
}

#[test]
fn a_mirror_catches_up_when_the_link_is_back() {
    let store = TempDir::new().unwrap();
    let own = streams(&store, "leaf");
    let (hub, leaf) = joined(Reference, Leat(2), &streams(&store, "hub"), &own);
    ask(&hub, "$JS.API.STREAM.CREATE.UP", &json!({"name": "UP"}));
    let mirror = json!({"name": "UP", "external": {"api": "$JS.hub.API"}});
    ask(&leaf, "$JS.API.STREAM.CREATE.MIRROR", &json!({"name": "MIRROR", "mirror": mirror}));
    ask(&hub, "UP", &json!("before"));
    wait_until("the mirror follows", TIMEOUT, || stored(&leaf, "MIRROR") == 1);
    leaf.reload("", &own);
    hub.await_links(0);
    ask(&hub, "UP", &json!("meanwhile"));
    leaf.reload(&remote(&hub.url(""), ""), &own);
    wait_until("the mirror has caught up", TIMEOUT, || stored(&leaf, "MIRROR") == 2);
}
