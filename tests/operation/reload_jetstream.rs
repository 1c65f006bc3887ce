//! A reload switches JetStream off and on for the whole server. Clients stay, and the store keeps what was acknowledged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Server, TIMEOUT, shard_suite, skip_on_peer, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    streams_and_clients_outlast_the_switch,
    it_reports_as_if_started_so_and_keeps_no_files,
    racing_publishes_are_acknowledged_or_not_stored,
});

const ON: &str = "jetstream { store_dir: store }";
const OFF: &str = "jetstream: false";

fn switch(config: &Config, server: &Server, text: &str) {
    let said = config.reload(server, text);
    assert!(said.contains("Reloaded: JetStream\n") && !said.contains("[WRN]"), "{said}");
}

fn streams_and_clients_outlast_the_switch(shards: usize) {
    let config = Config::new(ON);
    let mut server = config.server().shards(shards).start();
    let (mut api, mut worker) = (JsApi::new(server.requester()), server.requester());
    api.create_stream("S", &json!({}));
    api.store("S", 2);
    api.create_consumer("S", "pull", &json!({"deliver_policy": "new"}));
    api.create_consumer("S", "push", &json!({"deliver_policy": "new", "deliver_subject": "jobs"}));
    worker.subscribe("jobs", "1");
    worker.send("PUB $JS.API.CONSUMER.MSG.NEXT.S.pull jobs 1\r\n1\r\n");
    wait_until("the pull waits", TIMEOUT, || api.expect("CONSUMER.INFO.S.pull", &Value::Null)["num_waiting"] == 1);

    switch(&config, &server, OFF);
    if server.is_leat() {
        assert!(worker.next_msg().headers.is_some_and(|status| status.starts_with(b"NATS/1.0 409")));
    }
    api.0.send("PUB S _JS 0\r\n\r\n");
    assert!(api.0.next_msg().headers.is_some_and(|status| status.starts_with(b"NATS/1.0 503")));

    switch(&config, &server, ON);
    assert_eq!(api.ask("S", "third")["seq"], 3);
    assert_eq!(worker.next_msg().text(), "third");

    switch(&config, &server, OFF);
    server.restart_same_port();
    switch(&config, &server, ON);
    assert_eq!(JsApi::new(server.requester()).messages("S"), 3);
}

fn it_reports_as_if_started_so_and_keeps_no_files(shards: usize) {
    skip_on_peer("it keeps subscriptions, and cannot get a domain");
    let config = Config::new(OFF);
    let server = config.server().shards(shards).monitor().start();
    let report = || {
        let (info, varz) = (server.connect().info().clone(), server.get_json("/varz"));
        let pages = [server.get_json("/jsz")["disabled"].take(), server.get_json("/healthz")];
        json!([info["jetstream"], info["domain"], varz["jetstream"], varz["subscriptions"], pages])
    };
    let without = report();
    for (domain, messages) in [("a", 1), ("b", 2)] {
        switch(&config, &server, &format!("store_dir: store\njetstream {{ domain: {domain} }}"));
        let mut api = JsApi::new(server.requester());
        assert!(api.0.info()["jetstream"] == true && api.0.info()["domain"] == domain);
        api.create_stream("S", &json!({}));
        api.store("S", 1);
        assert_eq!(api.ask(&format!("$JS.{domain}.API.INFO"), "")["streams"], 1);
        assert_eq!(server.get_json("/jsz")["messages"], messages);
        drop(api);

        switch(&config, &server, OFF);
        wait_until("it reports as before", TIMEOUT, || report() == without);
        wait_until("no file of the store is open", TIMEOUT, || {
            let open = fs::read_dir(format!("/proc/{}/fd", server.pid())).expect("the server runs");
            let mut open = open.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
            !open.any(|path| path.starts_with(server.dir().join("store")))
        });
    }
}

fn racing_publishes_are_acknowledged_or_not_stored(shards: usize) {
    const STREAMS: [&str; 4] = ["A", "B", "C", "D"];
    skip_on_peer("it drops acknowledgements");
    let config = Config::new(ON);
    let server = config.server().shards(shards).start();
    let (mut api, mut publisher) = (JsApi::new(server.requester()), server.client());
    STREAMS.iter().for_each(|name| _ = api.create_stream(name, &json!({})));
    let mut stored = || STREAMS.iter().map(|name| api.messages(name)).sum::<u64>();
    publisher.subscribe("acks", "1");
    let burst = STREAMS.map(|name| format!("PUB {name} acks 1\r\nx\r\n")).concat().repeat(25);
    let is_over = Arc::new(AtomicBool::new(false));
    let publishing = thread::spawn({
        let is_over = is_over.clone();
        move || {
            let mut answers = Vec::new();
            while !is_over.load(Ordering::Relaxed) {
                publisher.send(&burst);
                answers.extend(publisher.messages_to_fence());
            }
            answers.extend(publisher.messages_to_fence());
            answers.iter().filter(|answer| answer.headers.is_none() && !answer.text().contains("error")).count()
        }
    });
    for round in 0..4 {
        if round > 0 {
            switch(&config, &server, ON);
        }
        let before = stored();
        wait_until("more is stored", TIMEOUT, || stored() > before);
        switch(&config, &server, OFF);
    }
    is_over.store(true, Ordering::Relaxed);
    let acknowledged = publishing.join().expect("the publisher stays connected");
    switch(&config, &server, ON);
    assert_eq!(stored(), acknowledged as u64);
}

#[test]
fn a_store_that_cannot_be_opened_refuses_all() {
    skip_on_peer("it applies the rest");
    let config = Config::new(OFF);
    let server = config.server().start();
    let (before, store) = (server.connect().info().clone(), server.dir().join("store"));
    fs::write(&store, "").expect("the folder is writable");
    let said = config.reload(&server, &format!("{ON}\nmax_payload: 100"));
    assert!(said.contains("Failed to reload server configuration: JetStream: Failed to start"), "{said}");
    ["jetstream", "max_payload"].iter().for_each(|key| assert_eq!(server.connect().info()[key], before[key]));
    fs::remove_file(store).expect("it was just written");
    switch(&config, &server, ON);
}

#[test]
fn it_is_refused_beside_streaming() {
    skip_on_peer("it has no NATS Streaming");
    let config = Config::new("streaming { store: memory }");
    let said = config.reload(&config.server().start(), &format!("streaming {{ store: memory }}\n{ON}"));
    assert!(said.contains("not supported for jetstream, which shares its store with NATS Streaming"), "{said}");
}
