//! Replicas go where tags and room allow, and count against the limits of their account.

use serde_json::{Value, json};

use super::{assert_each_replica_has, config, contents, create, fill, servers_of, texts};
use crate::support::cluster::{Caller, Cluster, ELECTION};
use crate::support::js_api::error_of;
use crate::support::{wait_for, wait_until};

fn assert_refused(caller: &mut Caller, more: &Value, number: u64, reason: &str) {
    let answer = caller.request("STREAM.CREATE.NO", &config("NO", more));
    let description = answer["error"]["description"].as_str().unwrap_or_default();
    assert!(error_of(&answer) == number && description.contains(reason), "{more}: {answer}");
}

#[test]
fn tags_and_room_choose_the_servers() {
    let cluster = Cluster::start_with(&[1, 1, 1], |server, settings| {
        settings.top += ["\nserver_tags: [ssd, east]", "\nserver_tags: [SSD]", "\nserver_tags: [east]"][server];
        settings.jetstream = Some(format!("max_file_store: {}", ["100MB", "1GB", "1GB"][server]));
    });
    let mut caller = cluster.caller(2);
    let tagged = |replicas: u8, tags: &[&str]| json!({"num_replicas": replicas, "placement": {"tags": tags}});
    let streams = [
        ("SSD", tagged(2, &["ssd"]), vec![0, 1]),
        ("BOTH", tagged(1, &["ssd", "east"]), vec![0]),
        ("NOT", tagged(1, &["!ssd"]), vec![2]),
        ("LARGE", json!({"num_replicas": 2, "max_bytes": 200 << 20}), vec![1, 2]),
    ];
    for (name, more, servers) in streams {
        assert_eq!(servers_of(&create(&mut caller, name, &more)), servers, "{name}");
        (0..3).for_each(|server| fill(&mut cluster.caller(server), name, server as u64 + 1..=server as u64 + 1));
        assert_eq!(contents(&mut caller, name), texts(1..=3), "{name}");
    }
    assert_refused(&mut caller, &tagged(3, &["ssd"]), 10005, "tags not matched ['ssd']");
    assert_refused(&mut caller, &json!({"max_bytes": 200 << 20}), 10005, "insufficient storage");
    assert_refused(&mut caller, &json!({"num_replicas": 4}), 10005, "no suitable peers for placement");
    assert_refused(&mut caller, &json!({"num_replicas": 6}), 10052, "maximum replicas is 5");
    assert_refused(&mut caller, &json!({"subjects": ["SSD.x"]}), 10065, "subjects overlap");
    assert_eq!(caller.expect("STREAM.LIST", &Value::Null)["streams"].as_array().map(Vec::len), Some(4));
}

#[test]
fn each_replica_counts_against_the_account() {
    let cluster = Cluster::start_with(&[1, 2, 1], |_, settings| {
        settings.top = settings.top.replace("jetstream: enabled", "jetstream { max_file: 1000000, max_streams: 2 }");
    });
    let mut caller = cluster.caller(0);
    assert_refused(&mut caller, &json!({"max_bytes": 400_000}), 10047, "insufficient storage");
    create(&mut caller, "S", &json!({"max_bytes": 300_000}));
    fill(&mut caller, "S", 1..=4);
    let bytes = super::info(&mut caller, "S")["state"]["bytes"].as_u64().expect("a size");
    wait_until("the account has all three copies", ELECTION, || {
        caller.expect("INFO", &Value::Null)["storage"] == 3 * bytes
    });
    assert_eq!(caller.expect("INFO", &Value::Null)["reserved_storage"], 300_000);
    create(&mut cluster.caller(1), "T", &json!({"num_replicas": 1}));
    assert_refused(&mut cluster.caller(2), &json!({"num_replicas": 1}), 10027, "maximum number of streams");
}

#[test]
fn tags_from_a_reload_count_and_streams_go_on() {
    let mut cluster = Cluster::start(&[1, 2, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({}));
    let on_ssd = json!({"num_replicas": 2, "placement": {"tags": ["ssd"]}});
    assert_refused(&mut caller, &on_ssd, 10005, "tags not matched ['ssd']");
    for (server, tag) in ["hdd", "ssd", "ssd"].into_iter().enumerate() {
        cluster.settings(server).top += &format!("\nserver_tags: [{tag}]");
        let said = cluster.reload(server);
        assert!(said.contains("Reloaded server configuration"), "{said}");
        fill(&mut caller, "S", server as u64 + 1..=server as u64 + 1);
    }
    let created = wait_for("the meta leader knows the tags", ELECTION, || {
        Some(caller.request("STREAM.CREATE.T", &config("T", &on_ssd))).filter(|answer| error_of(answer) == 0)
    });
    assert_eq!(servers_of(&created), [1, 2]);
    assert_each_replica_has(&cluster, "S", &texts(1..=3));
}
