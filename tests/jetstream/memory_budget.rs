//! The server keeps to `memory_limit`: it slows down first, then refuses, and shows what it uses.

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::{JsApi, error_of};
use crate::support::{PATIENCE, Server, wait_until};

const MIB: u64 = 1 << 20;
const LIMIT: u64 = 64 * MIB;
const INSUFFICIENT_RESOURCES: u64 = 10023;
const NO_MEMORY: u64 = 10028;
const NO_STORAGE: u64 = 10047;

fn start(more: &[&str]) -> (Server, JsApi, Config) {
    let config = Config::new("write_deadline: 60s, jetstream { store_dir: jetstream }, leat { memory_limit: 64MB }");
    let server = config.server().shards(2).monitor().args(more).start();
    let api = JsApi::new(server.requester());
    (server, api, config)
}

fn used(server: &Server, used_for: &str) -> u64 {
    server.get_json("/varz")["leat"]["memory"][used_for].as_u64().expect("a figure")
}

/// Commits are delayed so that the disk is slower than the publishers, which are on both shards.
#[test]
fn publishers_that_do_not_wait_are_suspended_and_lose_nothing() {
    const EACH: u64 = 80;
    let (server, mut api, _config) = start(&["--commit_delay_us", "50000"]);
    api.expect("STREAM.CREATE.S", &json!({"name": "S", "subjects": ["s"]}));
    let publishers: Vec<_> = (0..4).map(|number| server.client_on(number % 2)).collect();
    let all = EACH * publishers.len() as u64;
    std::thread::scope(|scope| {
        for mut publisher in publishers {
            scope.spawn(move || {
                (0..EACH).for_each(|_| publisher.publish("s", vec![b'x'; 100_000]));
                publisher.fence();
            });
        }
        wait_until("all is stored", PATIENCE, || {
            assert!(used(&server, "unflushed") < LIMIT / 8);
            api.messages("S") == all
        });
    });
    assert!(server.get_json("/varz")["stalled_clients"].as_u64() > Some(0));
}

#[test]
fn memory_streams_are_refused_at_their_share_and_file_streams_go_on() {
    let (server, mut api, _config) = start(&[]);
    api.expect("STREAM.CREATE.M", &json!({"name": "M", "subjects": ["m"], "storage": "memory"}));
    api.expect("STREAM.CREATE.F", &json!({"name": "F", "subjects": ["f"]}));
    let payload = "x".repeat(MIB as usize / 2);
    let refusal = (0..200).map(|_| api.ask("m", &payload)).find(|answer| answer["error"] != Value::Null);
    assert_eq!(error_of(&refusal.expect("a publish is refused")), INSUFFICIENT_RESOURCES);
    assert!((LIMIT / 4..LIMIT / 4 * 3 + MIB).contains(&used(&server, "streams")));
    assert_eq!(api.ask("f", &payload)["seq"], 1);
    api.expect("STREAM.PURGE.M", &Value::Null);
    assert_eq!(api.ask("m", &payload)["error"], Value::Null);
    api.expect("STREAM.DELETE.M", &Value::Null);
    assert_eq!(used(&server, "streams"), 0);
}

#[test]
fn open_batches_are_refused_at_their_share() {
    let (server, mut api, _config) = start(&[]);
    api.expect("STREAM.CREATE.S", &json!({"name": "S", "subjects": ["s"], "allow_atomic": true}));
    let payload = "x".repeat(MIB as usize / 2);
    let refusal = (1..100).find_map(|number| {
        api.send_with("s", "_JS", &["Nats-Batch-Id: b", &format!("Nats-Batch-Sequence: {number}")], &payload);
        let answer = api.0.next_msg();
        if number == 10 {
            assert!(used(&server, "batches") >= 5 * MIB);
        }
        (!answer.payload.is_empty()).then_some((number, answer))
    });
    let (number, answer) = refusal.expect("a part is refused");
    assert!((32..=34).contains(&number) && answer.text().contains("429"), "{number}: {}", answer.text());
    assert_eq!(used(&server, "batches"), 0);
}

/// Each of them alone stays below `max_pending`.
#[test]
fn readers_that_do_not_read_are_cut_off_together() {
    let (server, _, _config) = start(&["--no_fast_producer_stall"]);
    let mut readers: Vec<_> = (0..32).map(|_| server.client()).collect();
    // Each gets its own copy of messages this small, as its sid differs from those of the others.
    for (number, reader) in readers.iter_mut().enumerate() {
        reader.subscribe("a", &number.to_string());
        reader.fence();
    }
    let mut publisher = server.client();
    (0..1500).for_each(|_| publisher.publish("a", [b'x'; 8000]));
    publisher.fence();
    server.await_stderr(&format!("Slow Consumer Detected: memory_limit of {LIMIT} reached"));
    assert!(used(&server, "connections") < 2 * LIMIT);
}

#[test]
fn default_limits_refuse_only_a_stream_that_cannot_fit() {
    let (server, mut api, _config) = start(&[]);
    let config = server.get_json("/jsz")["config"].take();
    assert_eq!(config["max_memory"], LIMIT / 4 * 3);
    for (storage, key, error) in [("memory", "max_memory", NO_MEMORY), ("file", "max_storage", NO_STORAGE)] {
        let max = config[key].as_u64().expect("there is a limit");
        let mut create = |name: &str, bytes: u64| {
            let name = format!("{storage}{name}");
            api.request(
                &format!("STREAM.CREATE.{name}"),
                &json!({"name": name, "storage": storage, "max_bytes": bytes}),
            )
        };
        assert_eq!(error_of(&create("A", max + 1)), error);
        assert_eq!(create("B", max)["error"], Value::Null);
        assert_eq!(create("C", max)["error"], Value::Null);
    }
}
