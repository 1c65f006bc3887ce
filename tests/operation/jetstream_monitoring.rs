//! What monitoring tells of JetStream: the members of nats-server with their types, and the numbers of the moment.

use serde_json::{Value, json};

use super::monitoring::{assert_fields, is_utc_time};
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Server, shard_suite, skip_on_peer, wait_until};

shard_suite!(one_shard = 1, three_shards = 3 => {
    jsz_tells_everything,
    jsz_describes_what_is_asked_for,
    jsz_without_jetstream,
    varz_has_a_part_about_jetstream,
    healthz_looks_for_streams,
    clients_are_told_of_jetstream,
    many_streams_are_listed_whole,
});

const CONFIG: &str = "server_name: srv
    jetstream { store_dir: js, max_mem: 1000000000, max_file: 2000000000, domain: hub
        limits { max_ack_pending: 5000, max_request_batch: 100, duplicate_window: \"5m\" } }
    accounts {
        A { jetstream { max_mem: 1000000, max_file: 5000000 }, users: [ {user: a, password: x} ] }
        B { jetstream: enabled, users: [ {user: b, password: x} ] }
        C { users: [ {user: c, password: x} ] }
    }
    no_auth_user: c\n";

fn api(server: &Server, user: &str) -> JsApi {
    JsApi::new(server.connect().login(&json!({"verbose": false, "user": user, "pass": "x"})))
}

/// A server with two streams and two consumers in account A, and one stream in B.
fn filled(shards: usize) -> (Config, Server) {
    let config = Config::new(CONFIG);
    let server = config.server().shards(shards).monitor().start();
    let mut a = api(&server, "a");
    a.create_stream("S1", &json!({"max_bytes": 100_000}));
    a.create_stream("M1", &json!({"max_bytes": 50_000, "storage": "memory"}));
    a.create_consumer("S1", "one", &Value::Null);
    a.create_consumer("S1", "two", &json!({"filter_subject": "S1"}));
    for stream in ["S1", "S1", "M1"] {
        assert!(a.ask(stream, "hello")["seq"].is_u64());
    }
    api(&server, "b").create_stream("S1", &Value::Null);
    (config, server)
}

fn names(list: &Value) -> Vec<&str> {
    let mut names: Vec<&str> = list.as_array().into_iter().flatten().filter_map(|one| one["name"].as_str()).collect();
    names.sort_unstable();
    names
}

fn by_name<'a>(list: &'a Value, name: &str) -> &'a Value {
    let found = list.as_array().into_iter().flatten().find(|one| one["name"] == name);
    found.unwrap_or_else(|| panic!("no {name} in {list}"))
}

fn jsz_tells_everything(shards: usize) {
    let (_config, server) = filled(shards);
    let jsz = server.get_json("/jsz?consumers=1&config=1");
    assert_fields(
        &jsz,
        &[
            ("u", "memory storage reserved_memory reserved_storage accounts ha_assets"),
            ("u", "streams consumers messages bytes total"),
            ("m", "api config limits"),
            ("s", "server_id"),
            ("t", "now"),
            ("a", "account_details"),
        ],
    );
    // "S1" and "hello" in a file take 37 bytes, and "M1" and "hello" in memory 23.
    let numbers = ["memory", "storage", "reserved_memory", "reserved_storage", "accounts", "streams", "consumers"];
    assert_eq!(numbers.map(|name| jsz[name].as_u64()), [23, 74, 50_000, 100_000, 2, 3, 2].map(Some));
    assert_eq!((&jsz["messages"], &jsz["bytes"], &jsz["total"]), (&json!(3), &json!(97), &json!(2)));
    assert_eq!(jsz["api"], json!({"level": 5, "total": 5, "errors": 0}));
    assert_fields(
        &jsz["config"],
        &[("i", "max_memory max_storage sync_interval"), ("s", "store_dir domain"), ("b", "compress_ok strict")],
    );
    assert_eq!((&jsz["config"]["max_memory"], &jsz["config"]["domain"]), (&json!(1_000_000_000), &json!("hub")));
    let limits = json!({"max_request_batch": 100, "max_ack_pending": 5000, "max_duplicate_window": 300_000_000_000_u64,
                        "default_max_consumers": 1000});
    assert_eq!(jsz["limits"], limits);

    let a = by_name(&jsz["account_details"], "A");
    let expected = json!({"name": "A", "id": "A", "memory": 23, "storage": 74, "reserved_memory": 1_000_000,
                          "reserved_storage": 5_000_000, "accounts": 0, "ha_assets": 0,
                          "api": {"level": 0, "total": 4, "errors": 0}, "stream_detail": a["stream_detail"]});
    assert_eq!(a, &expected);
    let b = by_name(&jsz["account_details"], "B");
    assert_eq!(b["reserved_memory"], u64::MAX, "no limit");

    let stream = by_name(&a["stream_detail"], "S1");
    assert_fields(stream, &[("s", "name"), ("t", "created"), ("m", "cluster config state"), ("a", "consumer_detail")]);
    assert_eq!((&stream["cluster"], &stream["config"]["max_bytes"]), (&json!({"leader": "srv"}), &json!(100_000)));
    let state = &stream["state"];
    assert_fields(state, &[("t", "first_ts last_ts")]);
    let numbers = ["messages", "bytes", "first_seq", "last_seq", "num_subjects", "consumer_count"];
    assert_eq!(numbers.map(|name| state[name].as_u64()), [2, 74, 1, 2, 1, 2].map(Some));
    assert_eq!(names(&stream["consumer_detail"]), ["one", "two"]);
    let consumer = by_name(&stream["consumer_detail"], "two");
    assert_fields(
        consumer,
        &[
            ("s", "stream_name name"),
            ("t", "created ts"),
            ("m", "config delivered ack_floor"),
            ("u", "num_ack_pending num_redelivered num_waiting num_pending"),
        ],
    );
    assert_eq!((&consumer["num_pending"], &consumer["config"]["filter_subject"]), (&json!(2), &json!("S1")));
}

/// Each parameter adds its part, and nothing else is told.
fn jsz_describes_what_is_asked_for(shards: usize) {
    let (_config, server) = filled(shards);
    let details = |query: &str| server.get_json(&format!("/jsz?{query}"))["account_details"].clone();
    for query in ["", "config=1", "acc=C", "acc=nobody", "accounts=1&offset=2", "raft=1"] {
        assert!(details(query).is_null(), "{query}");
    }
    for (query, expected) in [
        ("accounts=1", vec!["A", "B"]),
        ("accounts=1&limit=1", vec!["A"]),
        ("accounts=1&offset=1", vec!["B"]),
        ("accounts=1&offset=1&limit=-1", vec!["A", "B"]),
        ("acc=B", vec!["B"]),
        ("acc=A&streams=1", vec!["A"]),
    ] {
        assert_eq!(names(&details(query)), expected, "{query}");
    }
    assert!(details("accounts=1")[0]["stream_detail"].is_null());
    let account = &details("acc=A&streams=1")[0];
    let streams = &account["stream_detail"];
    assert_eq!(names(streams), ["M1", "S1"]);
    let stream = by_name(streams, "S1");
    assert!(stream["config"].is_null() && stream["consumer_detail"].is_null() && stream["state"]["messages"] == 2);
    let account = &details("acc=A&consumers=1")[0];
    let consumers = &by_name(&account["stream_detail"], "S1")["consumer_detail"];
    assert!(names(consumers) == ["one", "two"] && consumers[0]["config"].is_null());
    let raft = server.get_json("/jsz?raft=1");
    assert_eq!((&raft["streams_leader"], &raft["consumers_leader"]), (&json!(3), &json!(2)));
    let reply = server.get("/jsz?streams=zz");
    let text = "Error decoding boolean for 'streams': strconv.ParseBool: parsing \"zz\": invalid syntax";
    assert_eq!((reply.status, reply.body.as_str()), (400, text));
}

fn jsz_without_jetstream(shards: usize) {
    let server = Server::start(shards);
    for query in ["", "?accounts=1", "?acc=A&consumers=1&raft=1"] {
        let mut jsz = server.get_json(&format!("/jsz{query}"));
        assert!(jsz["now"].as_str().is_some_and(is_utc_time));
        let members = jsz.as_object_mut().expect("the document is an object");
        members.retain(|name, _| !["now", "server_id"].contains(&name.as_str()));
        let expected = json!({
            "memory": 0, "storage": 0, "reserved_memory": 0, "reserved_storage": 0, "accounts": 0, "ha_assets": 0,
            "api": {"level": 0, "total": 0, "errors": 0}, "disabled": true, "config": {"max_memory": 0, "max_storage": 0},
            "streams": 0, "consumers": 0, "messages": 0, "bytes": 0, "total": 0
        });
        assert_eq!(jsz, expected, "{query}");
    }
}

fn varz_has_a_part_about_jetstream(shards: usize) {
    let (_config, server) = filled(shards);
    let (varz, jsz) = (server.get_json("/varz"), server.get_json("/jsz"));
    let part = &varz["jetstream"];
    assert_eq!((&part["config"], &part["limits"]), (&jsz["config"], &jsz["limits"]));
    for name in ["memory", "storage", "reserved_memory", "reserved_storage", "accounts", "ha_assets", "api"] {
        assert_eq!(part["stats"][name], jsz[name], "{name}");
    }
    assert!(server.get("/").body.contains("./jsz"));
}

/// An orchestrator can wait for a stream, or a consumer.
fn healthz_looks_for_streams(shards: usize) {
    let (_config, server) = filled(shards);
    for query in ["account=A", "account=A&stream=S1", "account=A&stream=S1&consumer=one", "account=zz&js-server-only=1"]
    {
        assert_eq!(server.get(&format!("/healthz?{query}")).body, "{\"status\":\"ok\"}", "{query}");
    }
    let no_consumer = "JetStream consumer \"zz\" not found for stream \"S1\" on account \"A\"";
    for (query, kind, error) in [
        ("account=C", "ACCOUNT", "JetStream account \"C\" not found"),
        ("account=zz&js-meta-only=1", "ACCOUNT", "JetStream account \"zz\" not found"),
        ("account=B&stream=M1", "STREAM", "JetStream stream \"M1\" not found on account \"B\""),
        ("account=A&stream=S1&consumer=zz", "CONSUMER", no_consumer),
    ] {
        let reply = server.get(&format!("/healthz?{query}"));
        assert_eq!((reply.status, reply.json()), (404, json!({"status": "unavailable", "error": error})), "{query}");
        let detailed = server.get(&format!("/healthz?{query}&details=1")).json();
        assert_eq!((&detailed["status"], &detailed["errors"][0]["type"]), (&json!("error"), &json!(kind)), "{query}");
        assert_eq!(detailed["errors"][0]["error"], error);
    }
}

fn clients_are_told_of_jetstream(shards: usize) {
    let (_config, server) = filled(shards);
    let client = server.connect();
    assert_eq!((&client.info()["jetstream"], &client.info()["domain"]), (&json!(true), &json!("hub")));
    let mut client = client.login(&json!({"verbose": false, "user": "a", "pass": "x", "protocol": 1}));
    let info = client.next_info();
    let members = ["jetstream", "domain", "remote_account"].map(|name| &info[name]);
    assert_eq!(members, [&json!(true), &json!("hub"), &json!("A")]);
    let plain = Server::start(shards);
    assert!(plain.connect().info()["jetstream"].is_null() && plain.connect().info()["domain"].is_null());
}

/// More streams than a shard shows at once, while others come and go.
fn many_streams_are_listed_whole(shards: usize) {
    const COUNT: usize = 1300;
    skip_on_peer("many_streams_are_listed_whole");
    let (_config, server) = filled(shards);
    let mut b = api(&server, "b");
    for number in 0..COUNT {
        let answer = b.create_stream(&format!("N{number}"), &json!({"storage": "memory"}));
        assert!(answer["error"].is_null(), "{answer}");
    }
    let running = std::sync::atomic::AtomicBool::new(true);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while running.load(std::sync::atomic::Ordering::Relaxed) {
                b.create_stream("passing", &Value::Null);
                b.request("STREAM.DELETE.passing", &Value::Null);
            }
        });
        for _ in 0..5 {
            let jsz = server.get_json("/jsz?streams=1");
            let listed = by_name(&jsz["account_details"], "B")["stream_detail"].clone();
            let mut listed = names(&listed);
            listed.retain(|name| *name != "passing");
            assert_eq!(listed.len(), COUNT + 1);
            listed.dedup();
            assert_eq!(listed.len(), COUNT + 1, "none is told twice");
        }
        running.store(false, std::sync::atomic::Ordering::Relaxed);
    });
    wait_until("all streams are counted", crate::support::TIMEOUT, || {
        server.get_json("/jsz")["streams"].as_u64() == Some(COUNT as u64 + 3)
    });
}
