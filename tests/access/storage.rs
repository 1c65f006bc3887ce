//! What accounts may store, as the configuration file or their tokens say: the answers are those of nats-server.

use nkeys::KeyPair;
use serde_json::{Value, json};

use super::operators::log_in_as;
use crate::support::config::Config;
use crate::support::js_api::{JsApi, error_of};
use crate::support::jwt::{World, limits};
use crate::support::{Server, shard_suite, skip_on_peer};

shard_suite!(one_shard = 1, three_shards = 3 => {
    limits_of_the_file_are_enforced,
    the_server_has_limits_of_its_own,
    consumers_are_limited_for_each_stream,
    a_reload_changes_limits_and_loses_nothing,
    tokens_limit_accounts_too,
    tokens_limit_by_replicas,
});

const RESOURCES_EXCEEDED: u64 = 10002;
const INSUFFICIENT: u64 = 10023;
const MAX_CONSUMERS: u64 = 10026;
const MAX_STREAMS: u64 = 10027;
const NO_MEMORY: u64 = 10028;
const NOT_ENABLED: u64 = 10039;
const NO_STORAGE: u64 = 10047;
const MAX_BYTES_REQUIRED: u64 = 10113;
const NO_TIER: u64 = 10120;
const MAX_ACK_PENDING: u64 = 10121;
const MAX_STREAM_BYTES: u64 = 10122;

fn config(account: &str) -> String {
    format!(
        "jetstream {{ store_dir: js }}
         accounts {{
            L {{ jetstream {account}, users: [ {{user: l, password: x}} ] }}
            N {{ jetstream: disabled, users: [ {{user: n, password: x}} ] }}
         }}
         no_auth_user: l\n"
    )
}

const LIMITS: &str = "{ max_mem: 30000, max_file: 80000, max_streams: 3, max_consumers: 3, max_ack_pending: 100
    max_bytes_required: true, mem_max_stream_bytes: 25000, disk_max_stream_bytes: 52000 }";

fn api(server: &Server, user: &str) -> JsApi {
    JsApi::new(server.connect().login(&json!({"verbose": false, "user": user, "pass": "x"})))
}

/// What an account has of these, as the account information tells it.
fn info(api: &mut JsApi, names: &[&str]) -> Vec<i64> {
    let info = api.request("INFO", &Value::Null);
    names.iter().map(|name| info[name].as_i64().unwrap_or_else(|| panic!("no {name} in {info}"))).collect()
}

/// Creates streams of these sizes in this order, each on disk unless it says otherwise, and expects these errors.
fn expect_errors(api: &mut JsApi, streams: &[(&str, Value, u64)]) {
    for (name, more, error) in streams {
        assert_eq!(error_of(&api.create_stream(name, more)), *error, "{name} {more}");
    }
}

fn limits_of_the_file_are_enforced(shards: usize) {
    let server = Config::new(&config(LIMITS)).server().shards(shards).monitor().start();
    let mut api = JsApi::new(server.connect().login(&json!({"verbose": false})));
    expect_errors(
        &mut api,
        &[
            ("a", json!({}), MAX_BYTES_REQUIRED),
            ("a", json!({"max_bytes": 60_000}), MAX_STREAM_BYTES),
            ("a", json!({"max_bytes": 50_000}), 0),
            ("b", json!({"max_bytes": 30_000, "storage": "memory"}), MAX_STREAM_BYTES),
            ("b", json!({"max_bytes": 20_000, "storage": "memory"}), 0),
            ("c", json!({"max_bytes": 20_000, "storage": "memory"}), NO_MEMORY),
            ("c", json!({"max_bytes": 31_000}), NO_STORAGE),
            ("c", json!({"max_bytes": 1000, "max_consumers": 9}), MAX_CONSUMERS),
            ("c", json!({"max_bytes": 1000}), 0),
            ("d", json!({"max_bytes": 1000, "max_consumers": 9}), MAX_STREAMS),
        ],
    );
    assert_eq!(error_of(&api.update_stream("a", &json!({"max_bytes": 55_000}))), MAX_STREAM_BYTES);
    assert_eq!(error_of(&api.update_stream("a", &json!({"max_bytes": 40_000}))), 0);
    for (max, error) in [(101, MAX_ACK_PENDING), (100, 0)] {
        let answer = api.create_consumer("a", &format!("c{max}"), &json!({"max_ack_pending": max}));
        assert_eq!(error_of(&answer), error, "{answer}");
    }
    assert_eq!(api.create_consumer("a", "default", &Value::Null)["config"]["max_ack_pending"], 100);
    let names = ["reserved_memory", "reserved_storage", "streams", "consumers"];
    assert_eq!(info(&mut api, &names), [20_000, 41_000, 3, 2]);
    let shown = &api.request("INFO", &Value::Null)["limits"];
    let expected = json!({"max_memory": 30_000, "max_storage": 80_000, "max_streams": 3, "max_consumers": 3,
                          "max_ack_pending": 100, "memory_max_stream_bytes": 25_000, "storage_max_stream_bytes": 52_000,
                          "max_bytes_required": true});
    assert_eq!(shown, &expected);
    assert_eq!(server.get_json("/jsz?acc=L")["account_details"][0]["reserved_storage"], 80_000);
    assert_eq!(error_of(&self::api(&server, "n").request("INFO", &Value::Null)), NOT_ENABLED);
}

/// What all accounts store together is bounded too, also by streams without a size limit.
fn the_server_has_limits_of_its_own(shards: usize) {
    let text = config(": enabled").replace("store_dir: js", "store_dir: js, max_file: 20000, max_mem: 10000");
    let server = Config::new(&text).server().shards(shards).start();
    let mut api = api(&server, "l");
    for (storage, expected) in [("file", [0, 0, 0, INSUFFICIENT]), ("memory", [0, 0, INSUFFICIENT, INSUFFICIENT])] {
        api.create_stream(storage, &json!({"storage": storage}));
        let message = "x".repeat(9000);
        assert_eq!([1, 2, 3, 4].map(|_| error_of(&api.ask(storage, &message))), expected, "{storage}");
    }
    assert_eq!(error_of(&api.create_stream("a", &json!({"max_bytes": 20_001}))), NO_STORAGE);
    api.request("STREAM.PURGE.file", &Value::Null);
    assert_eq!(error_of(&api.ask("file", "x")), 0);
}

/// A stream has the limit of its own, else that of its account, else that of the server.
fn consumers_are_limited_for_each_stream(shards: usize) {
    for (of_account, of_server, of_stream, expected) in [
        ("max_consumers: 2", 1, -1, 2),
        ("max_consumers: 3", 1, 1, 1),
        ("max_streams: 9", 2, -1, 2),
        ("max_streams: 9", 1, 3, 3),
    ] {
        let text = config(&format!("{{ {of_account} }}"));
        let text =
            text.replace("store_dir: js", &format!("store_dir: js, limits {{ default_max_consumers: {of_server} }}"));
        let server = Config::new(&text).server().shards(shards).start();
        let mut api = api(&server, "l");
        for stream in ["s", "t"] {
            api.create_stream(stream, &json!({"max_consumers": of_stream}));
            let errors = (0..=expected).map(|n| error_of(&api.create_consumer(stream, &format!("c{n}"), &Value::Null)));
            let allowed = errors.take_while(|error| *error != MAX_CONSUMERS).count();
            assert_eq!(allowed, expected, "{of_account}, {of_server}, {of_stream}");
        }
    }
}

fn a_reload_changes_limits_and_loses_nothing(shards: usize) {
    let file = Config::new(&config("{ max_file: 20000 }"));
    let server = file.server().shards(shards).start();
    let mut api = api(&server, "l");
    api.create_stream("r", &Value::Null);
    api.create_consumer("r", "c", &Value::Null);
    let message = "x".repeat(9000);
    let publish = |api: &mut JsApi| {
        let answer = api.ask("r", &message);
        answer["seq"].as_u64().filter(|seq| *seq > 0).unwrap_or_else(|| error_of(&answer))
    };
    assert_eq!([1, 2, 3].map(|_| publish(&mut api)), [1, 2, RESOURCES_EXCEEDED]);
    file.reload(&server, &config("{ max_file: 40000 }"));
    assert_eq!(publish(&mut api), 3);
    file.reload(&server, &config("{ max_file: 5000 }"));
    assert_eq!(publish(&mut api), RESOURCES_EXCEEDED);
    let names = ["storage", "streams", "consumers"];
    let before = info(&mut api, &names);
    assert_eq!(before, [27_093, 1, 1]);

    for (off, text) in [(NOT_ENABLED, config(": disabled")), (0, config("{ max_file: 5000 }"))] {
        file.reload(&server, &text);
        assert_eq!(error_of(&api.request("INFO", &Value::Null)), off);
    }
    assert_eq!(info(&mut api, &names), before);
    assert_eq!(api.request("CONSUMER.INFO.r.c", &Value::Null)["num_pending"], 3);
    file.reload(&server, &config(": enabled"));
    assert_eq!(publish(&mut api), 4);
    api.request("STREAM.DELETE.r", &Value::Null);
    assert_eq!(info(&mut api, &names), [0, 0, 0]);
}

fn with_token(shards: usize, of_account: &Value) -> (World, Server) {
    let world = World::new();
    let account = world.account(&json!({"limits": limits(of_account)}));
    let system = KeyPair::new_account();
    let more = format!("jetstream {{ store_dir: js }}\nsystem_account: {}\n", system.public_key());
    let of_system = world.account_of(&system, &json!({}), &json!({}));
    let config = Config::new(&world.text(&[(&world.account, account), (&system, of_system)], &more));
    let server = config.server().shards(shards).start();
    (world, server)
}

fn tokens_limit_accounts_too(shards: usize) {
    let all = json!({"mem_storage": 20_000, "disk_storage": 50_000, "streams": 2, "consumer": 3, "max_ack_pending": 50,
                     "mem_max_stream_bytes": 9000, "disk_max_stream_bytes": 30_000, "max_bytes_required": true});
    let (world, server) = with_token(shards, &all);
    let mut api = JsApi::new(log_in_as(&server, &world.account, &world.user, &json!({})));
    expect_errors(
        &mut api,
        &[
            ("a", json!({}), MAX_BYTES_REQUIRED),
            ("a", json!({"max_bytes": 30_001}), MAX_STREAM_BYTES),
            ("a", json!({"max_bytes": 9001, "storage": "memory"}), MAX_STREAM_BYTES),
            ("a", json!({"max_bytes": 30_000}), 0),
            ("b", json!({"max_bytes": 20_001}), NO_STORAGE),
            ("b", json!({"max_bytes": 9000, "storage": "memory"}), 0),
            ("c", json!({"max_bytes": 1}), MAX_STREAMS),
        ],
    );
    assert_eq!(error_of(&api.create_consumer("a", "c", &json!({"max_ack_pending": 51}))), MAX_ACK_PENDING);
    let errors = [0, 1, 2, 3].map(|n| error_of(&api.create_consumer("a", &format!("c{n}"), &Value::Null)));
    assert_eq!(errors, [0, 0, 0, MAX_CONSUMERS]);
    let expected = json!({"max_memory": 20_000, "max_storage": 50_000, "max_streams": 2, "max_consumers": 3,
                          "max_ack_pending": 50, "memory_max_stream_bytes": 9000, "storage_max_stream_bytes": 30_000,
                          "max_bytes_required": true});
    assert_eq!(api.request("INFO", &Value::Null)["limits"], expected);

    // Without a word about storage there is none.
    let (world, server) = with_token(shards, &json!({}));
    let mut api = JsApi::new(log_in_as(&server, &world.account, &world.user, &json!({})));
    assert_eq!(error_of(&api.create_stream("a", &json!({}))), NOT_ENABLED);
    // What is said of memory is not said of disks.
    let (world, server) = with_token(shards, &json!({"mem_storage": -1}));
    let mut api = JsApi::new(log_in_as(&server, &world.account, &world.user, &json!({})));
    expect_errors(&mut api, &[("a", json!({}), NO_STORAGE), ("b", json!({"storage": "memory"}), 0)]);
}

/// Limits by the number of replicas take the place of the others.
fn tokens_limit_by_replicas(shards: usize) {
    let tiers =
        |name: &str| json!({"disk_storage": 7, "tiered_limits": {name: {"disk_storage": 50_000, "streams": 2}}});
    let (world, server) = with_token(shards, &tiers("R1"));
    let mut api = JsApi::new(log_in_as(&server, &world.account, &world.user, &json!({})));
    let sized = |bytes: u64| json!({"max_bytes": bytes});
    expect_errors(
        &mut api,
        &[("a", sized(50_001), NO_STORAGE), ("a", sized(40_000), 0), ("b", sized(1), 0), ("c", sized(1), MAX_STREAMS)],
    );
    let info = api.request("INFO", &Value::Null);
    assert_eq!((&info["limits"]["max_storage"], &info["reserved_storage"]), (&json!(0), &json!(40_001)));
    let tier = &info["tiers"]["R1"];
    assert_eq!((&tier["limits"]["max_storage"], &tier["streams"]), (&json!(50_000), &json!(2)));

    let (world, server) = with_token(shards, &tiers("R3"));
    let mut api = JsApi::new(log_in_as(&server, &world.account, &world.user, &json!({})));
    assert_eq!(error_of(&api.create_stream("a", &sized(1))), NO_TIER);
}

#[test]
fn the_system_account_has_no_streams() {
    skip_on_peer("the_system_account_has_no_streams");
    let text = config(": enabled") + "system_account: L\n";
    const REFUSED: &str = "Not allowed to enable JetStream on the system account";
    assert!(Config::new(&text).test().stderr.contains(REFUSED));
    let other = text.replace("system_account: L", "system_account: N");
    assert!(!Config::new(&other).test().stderr.contains(REFUSED));
}
