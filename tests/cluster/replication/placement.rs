//! Replicas go where tags and room allow, and count against the limits of their account.

use nkeys::KeyPair;
use serde_json::{Value, json};

use super::{assert_each_replica_has, config, contents, create, create_consumer, fill, servers_of, texts};
use crate::support::cluster::{Caller, Cluster, ELECTION};
use crate::support::js_api::error_of;
use crate::support::jwt::{World, limits};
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
fn a_reload_makes_room_on_a_server() {
    let limit = |size| Some(format!("max_file_store: {size}"));
    let mut cluster =
        Cluster::start_with(&[1, 2, 1], |server, settings| settings.jetstream = limit(["1GB", "1MB", "1GB"][server]));
    let (mut caller, large) = (cluster.caller(0), json!({"num_replicas": 3, "max_bytes": 200 << 20}));
    assert_refused(&mut caller, &large, 10005, "insufficient storage");
    cluster.settings(1).jetstream = limit("1GB");
    cluster.reload(1);
    wait_until("the meta leader knows of the room", ELECTION, || {
        error_of(&caller.request("STREAM.CREATE.LARGE", &config("LARGE", &large))) == 0
    });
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
fn replicas_differ_in_the_unique_tag() {
    let cluster = Cluster::start_with(&[1, 1, 1], |server, settings| {
        settings.top += &format!("\nserver_tags: [\"{}\"]", ["az:1", "AZ:1", "az:2"][server]);
        settings.jetstream = Some("unique_tag: \"Az:\"".into());
    });
    let mut caller = cluster.caller(0);
    assert_refused(&mut caller, &json!({}), 10005, "server tag not unique");
    // Three streams, as the load alone would put one of them on the first two servers.
    for name in ["A", "B", "C"] {
        assert!(matches!(servers_of(&create(&mut caller, name, &json!({"num_replicas": 2})))[..], [0 | 1, 2]));
    }
    let in_one_zone = json!({"num_replicas": 2, "placement": {"tags": ["az:1"]}});
    assert_eq!(servers_of(&create(&mut caller, "ZONE", &in_one_zone)), [0, 1]);
    assert_eq!(cluster[0].get_json("/jsz")["config"]["unique_tag"], "az:");
}

#[test]
fn a_server_takes_no_more_replicated_streams_than_max_ha_assets() {
    let cluster =
        Cluster::start_with(&[1, 1, 1], |_, settings| settings.jetstream = Some("limits { max_ha_assets: 2 }".into()));
    let mut caller = cluster.caller(0);
    create(&mut caller, "ALONE", &json!({"num_replicas": 1}));
    create(&mut caller, "A", &json!({}));
    create(&mut caller, "B", &json!({}));
    let is_refused = |caller: &mut Caller| error_of(&caller.request("STREAM.CREATE.C", &config("C", &json!({})))) > 0;
    assert!(is_refused(&mut caller));
    assert_refused(&mut caller, &json!({"num_replicas": 2}), 10005, "miscellaneous issue");
    caller.expect("STREAM.DELETE.A", &Value::Null);
    wait_until("there is room again", ELECTION, || !is_refused(&mut caller));
    assert_eq!(cluster[0].get_json("/jsz")["limits"]["max_ha_assets"], 2);
}

#[test]
fn a_stream_counts_against_the_tier_of_its_replicas() {
    const NO_TIER: u64 = 10120;
    let (world, system) = (World::new(), KeyPair::new_account());
    let with_tiers = |tiers: Value| {
        let account = world.account(&json!({"limits": limits(&json!({"tiered_limits": tiers}))}));
        let accounts = [(&world.account, account), (&system, world.account_of(&system, &json!({}), &json!({})))];
        world.text(&accounts, &format!("system_account: {}", system.public_key()))
    };
    let of_one = json!({"disk_storage": 5_000, "streams": 1});
    let top = with_tiers(json!({"R1": of_one, "R3": {"disk_storage": 50_000, "streams": 2, "consumer": 1}}));
    let mut cluster = Cluster::start_with(&[1, 2, 1], |_, settings| settings.top.clone_from(&top));
    let client = cluster[0].connect();
    let login = world.connect(&client, &world.user_jwt(&json!({})));
    let mut caller = Caller::new(client.login(&login));

    assert_refused(&mut caller, &json!({"num_replicas": 2}), NO_TIER, "tiered limit");
    assert_refused(&mut caller, &json!({"num_replicas": 1, "max_bytes": 5_001}), 10047, "insufficient storage");
    assert_refused(&mut caller, &json!({"max_bytes": 50_001}), 10047, "insufficient storage");
    create(&mut caller, "ONE", &json!({"num_replicas": 1}));
    create(&mut caller, "S", &json!({}));
    create(&mut caller, "T", &json!({"max_bytes": 40_000}));
    assert_refused(&mut caller, &json!({"num_replicas": 1}), 10027, "maximum number of streams");
    assert_refused(&mut caller, &json!({}), 10027, "maximum number of streams");
    create_consumer(&mut caller, "S", "c");
    let error_of_consumer = |caller: &mut Caller, stream: &str| {
        let request = json!({"stream_name": stream, "config": {"durable_name": "d", "ack_policy": "explicit"}});
        error_of(&caller.request(&format!("CONSUMER.CREATE.{stream}.d"), &request))
    };
    assert_eq!(error_of_consumer(&mut caller, "S"), 10026);
    let watcher = json!({"stream_name": "S", "config": {"durable_name": "w", "num_replicas": 1}});
    let shown = caller.expect("CONSUMER.CREATE.S.w", &watcher)["cluster"].take();
    assert_eq!([&shown["replicas"], &shown["traffic_account"]], [&Value::Null, &json!(system.public_key())]);
    let scaled = json!({"stream_name": "S", "config": {"durable_name": "w", "num_replicas": 3}});
    assert_eq!(error_of(&caller.request("CONSUMER.CREATE.S.w", &scaled)), 10026);

    fill(&mut caller, "ONE", 1..=1);
    let payload = "x".repeat(12_000);
    let errors = ["ONE", "S", "S", "S", "S"].map(|subject| error_of(&caller.insist(subject, &[], &payload)));
    assert_eq!(errors, [10002, 0, 0, 0, 0]);
    let bytes = super::info(&mut caller, "S")["state"]["bytes"].as_u64().expect("a size");
    let tiers = wait_for("the tier has all three copies", ELECTION, || {
        Some(caller.expect("INFO", &Value::Null)["tiers"].take()).filter(|tiers| tiers["R3"]["storage"] == 3 * bytes)
    });
    assert_eq!([&tiers["R1"]["streams"], &tiers["R3"]["streams"]], [1, 2]);
    assert_eq!([&tiers["R1"]["consumers"], &tiers["R3"]["consumers"]], [1, 1]);
    assert_eq!(error_of(&caller.insist("S", &[], &payload)), 10002);
    fill(&mut caller, "ONE", 2..=2);

    // Scaling moves a stream and its bytes to another tier, which must have room for it.
    let scale = |caller: &mut Caller, replicas: usize| {
        error_of(&caller.request("STREAM.UPDATE.ONE", &super::config("ONE", &json!({"num_replicas": replicas}))))
    };
    assert_eq!([2, 3].map(|replicas| scale(&mut caller, replicas)), [NO_TIER, 10027]);
    caller.expect("STREAM.DELETE.T", &Value::Null);
    let moved = super::info(&mut caller, "ONE")["state"]["bytes"].as_u64().expect("a size");
    for (replicas, expected) in [(3, [0, 0, 2, 3 * (bytes + moved)]), (1, [1, moved, 1, 3 * bytes])] {
        assert_eq!(scale(&mut caller, replicas), 0);
        super::relocation::await_servers(&mut caller, "ONE", replicas);
        wait_until(&format!("the tiers have {expected:?}"), ELECTION, || {
            let tiers = caller.expect("INFO", &Value::Null)["tiers"].take();
            [&tiers["R1"]["streams"], &tiers["R1"]["storage"], &tiers["R3"]["streams"], &tiers["R3"]["storage"]]
                == expected
        });
    }
    create(&mut caller, "T", &json!({}));

    // A stream that has lost its tier keeps what it has, and is not left without limits.
    let top = with_tiers(json!({"R1": of_one, "R2": {"mem_storage": 1000}}));
    for server in 0..3 {
        cluster.settings(server).top.clone_from(&top);
        let said = cluster.reload(server);
        assert!(said.contains("Reloaded server configuration"), "{said}");
    }
    assert_eq!(error_of(&caller.insist("S", &[], &payload)), NO_TIER);
    assert_eq!(error_of_consumer(&mut caller, "T"), NO_TIER);
    assert_eq!(contents(&mut caller, "S").len(), 4);
    assert_eq!(caller.expect("INFO", &Value::Null)["tiers"]["R3"]["streams"], 2);
    assert_eq!(scale(&mut caller, 2), 10047);
    fill(&mut caller, "ONE", 3..=3);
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
