//! The server keeps to `memory_limit`: it slows down first, then refuses, and shows what it uses.

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::{JsApi, error_of};
use crate::support::replicated::lead_here;
use crate::support::{Server, TIMEOUT, free_port, wait_until};

const CONFIG: &str = "write_deadline: 60s, jetstream { store_dir: jetstream }, leat { memory_limit: 64MB }";
const MIB: u64 = 1 << 20;
const LIMIT: u64 = 64 * MIB;
const INSUFFICIENT_RESOURCES: u64 = 10023;
const NO_MEMORY: u64 = 10028;
const NO_STORAGE: u64 = 10047;

fn start(more: &[&str]) -> (Server, JsApi, Config) {
    let config = Config::new(CONFIG);
    let server = config.server().shards(2).monitor().args(more).start();
    let api = JsApi::new(server.requester());
    (server, api, config)
}

/// The highest figure of any process: in a cluster, any of them may lead.
fn figure(server: &Server, pointer: &str) -> u64 {
    let of = |process: &Server| process.get_json("/varz").pointer(pointer).and_then(Value::as_u64).expect("a figure");
    server.processes().map(of).max().expect("there is a process")
}

fn used(server: &Server, used_for: &str) -> u64 {
    figure(server, &format!("/leat/memory/{used_for}"))
}

/// Commits are delayed so that the disk is slower than the publishers, which are on both shards.
#[test]
fn publishers_that_do_not_wait_are_suspended_and_lose_nothing() {
    const EACH: u64 = 80;
    let (server, mut api, _config) = start(&["--commit_delay_us", "50000"]);
    api.expect("STREAM.CREATE.S", &json!({"name": "S", "subjects": ["s"]}));
    // A route is not suspended.
    lead_here(server.requester(), "S");
    let publishers: Vec<_> = (0..4).map(|number| server.client_on(number % 2)).collect();
    let all = EACH * publishers.len() as u64;
    std::thread::scope(|scope| {
        for mut publisher in publishers {
            scope.spawn(move || {
                (0..EACH).for_each(|_| publisher.publish("s", vec![b'x'; 100_000]));
                publisher.fence();
            });
        }
        wait_until("all is stored", TIMEOUT, || {
            assert!(used(&server, "unflushed") < LIMIT / 8);
            api.messages("S") == all
        });
    });
    assert!(figure(&server, "/stalled_clients") > 0);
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
    wait_until("the memory is free", TIMEOUT, || used(&server, "streams") == 0);
}

/// The log with the cache may be on a shard that is idle.
#[test]
fn caches_make_room_for_memory_streams() {
    // The code of a debug build is resident too, and would leave the caches too little of the least limit.
    let config = Config::new(&CONFIG.replace("64MB", "96MB"));
    let server = config.server().shards(2).monitor().start();
    let mut api = JsApi::new(server.requester());
    let payload = "x".repeat(MIB as usize / 4);
    for name in ["A", "B"] {
        api.expect(&format!("STREAM.CREATE.{name}"), &json!({"name": name}));
        (0..32).for_each(|_| assert_eq!(api.ask(name, &payload)["error"], Value::Null));
    }
    assert!(used(&server, "caches") > 12 * MIB);
    api.expect("STREAM.CREATE.M", &json!({"name": "M", "storage": "memory"}));
    lead_here(server.requester(), "M");
    while api.ask("M", &payload)["error"] == Value::Null {}
    wait_until("caches shrink", TIMEOUT, || used(&server, "caches") < 9 * MIB);
    for name in ["A", "B"] {
        assert_eq!(api.expect(&format!("STREAM.MSG.GET.{name}"), &json!({"seq": 1}))["message"]["seq"], 1);
    }
    assert!(figure(&server, "/leat/store/cache_hits") > 0 && figure(&server, "/leat/store/cache_misses") > 0);
}

/// The stream is larger than what a cache begins with, and most of its reads are done ahead.
#[test]
fn a_replay_that_is_repeated_comes_to_be_served_from_memory() {
    const MESSAGES: usize = 160;
    let config = Config::new(&CONFIG.replace("64MB", "1GB"));
    let server = config.server().shards(1).monitor().start();
    let mut api = JsApi::new(server.requester());
    api.expect("STREAM.CREATE.S", &json!({"name": "S"}));
    let payload = vec![b'x'; MIB as usize / 2];
    (0..MESSAGES).for_each(|_| api.0.publish("S", &payload));
    wait_until("all is stored", TIMEOUT, || api.messages("S") == MESSAGES as u64);
    let mut reader = server.client();
    let is_served_from_memory = |pass: usize| {
        let (before, subject) = (figure(&server, "/leat/store/cache_misses"), format!("pass.{pass}"));
        reader.subscribe(&subject, &pass.to_string());
        reader.fence();
        let config = json!({"deliver_subject": subject, "ack_policy": "none"});
        api.expect("CONSUMER.CREATE.S", &json!({"stream_name": "S", "config": config}));
        (0..MESSAGES).for_each(|_| assert!(reader.next_msg().payload == payload));
        figure(&server, "/leat/store/cache_misses") == before
    };
    assert!((0..10).any(is_served_from_memory), "the cache has {} bytes", used(&server, "caches"));
}

#[test]
fn a_reload_says_that_the_limit_needs_a_restart() {
    let (server, _, config) = start(&[]);
    let said = config.reload(&server, &CONFIG.replace("64MB", "128MB"));
    assert!(said.contains(&format!("not supported for memory_limit: old={LIMIT}, new={}", 2 * LIMIT)), "{said}");
    assert!(config.reload(&server, CONFIG).contains("Reloaded server configuration"));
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

#[test]
fn negative_limits_switch_the_defaults_off() {
    let config = Config::new("jetstream { store_dir: jetstream, max_file_store: -1, max_memory_store: -1 }");
    let server = config.server().start();
    let mut api = JsApi::new(server.requester());
    for storage in ["memory", "file"] {
        let stream = json!({"name": storage, "storage": storage, "max_bytes": 1u64 << 60});
        assert_eq!(api.request(&format!("STREAM.CREATE.{storage}"), &stream)["error"], Value::Null);
    }
}

#[test]
fn publishes_that_free_as_much_as_they_add_are_taken_beyond_the_share() {
    let (_server, mut api, _config) = start(&[]);
    let value = "x".repeat(1000);
    for (name, limit, max) in
        [("K", "max_msgs_per_subject", 1), ("N", "max_msgs", 2), ("B", "max_bytes", 2500), ("R", "max_msgs", -1)]
    {
        let stream = json!({"name": name, "storage": "memory", "allow_rollup_hdrs": true, limit: max});
        api.expect(&format!("STREAM.CREATE.{name}"), &stream);
        (0..2).for_each(|_| assert_eq!(api.ask(name, &value)["error"], Value::Null));
    }
    // A ring that never gets full leaves no room for other rings either.
    api.expect("STREAM.CREATE.M", &json!({"name": "M", "storage": "memory", "max_bytes": LIMIT / 4 * 3}));
    api.expect("STREAM.CREATE.L", &json!({"name": "L", "storage": "memory", "max_bytes": LIMIT / 4 * 3}));
    let large = "x".repeat(MIB as usize / 2);
    let refusal = ["M", "L"]
        .repeat(80)
        .into_iter()
        .map(|name| api.ask(name, &large))
        .find(|answer| answer["error"] != Value::Null);
    assert_eq!(error_of(&refusal.expect("a publish is refused")), INSUFFICIENT_RESOURCES);
    assert!(api.messages("M") + api.messages("L") > 100, "rings exceed the share of streams");
    for name in ["K", "N", "B"] {
        assert_eq!(api.ask(name, &value)["seq"], 3, "{name}");
    }
    for (name, payload) in [("K", &large), ("N", &large), ("R", &value)] {
        assert_eq!(error_of(&api.ask(name, payload)), INSUFFICIENT_RESOURCES, "{name}");
    }
    assert_eq!(api.ask_with("K", &["Nats-Rollup: sub"], "")["seq"], 4);
    assert_eq!(api.ask_with("R", &["Nats-Rollup: all"], &value)["seq"], 3);
}

#[test]
fn publishers_in_the_middle_of_large_messages_wait_for_each_other() {
    const PUBLISHERS: u64 = 70;
    let (server, _, _config) = start(&[]);
    let most = &format!("PUB a 1000000\r\n{}", "x".repeat(999_999));
    let may_finish = &std::sync::RwLock::new(());
    std::thread::scope(|scope| {
        let _not_yet = may_finish.write();
        for mut publisher in (0..PUBLISHERS).map(|_| server.client()) {
            scope.spawn(move || {
                publisher.send(most);
                drop(may_finish.read());
                publisher.send("x\r\n");
                publisher.fence();
            });
        }
        let waiting = || server.get_json("/varz")["stalled_clients"].as_u64().expect("a figure");
        wait_until("those wait that do not fit", TIMEOUT, || waiting() >= PUBLISHERS - LIMIT / 4 / MIB);
        assert!(used(&server, "connections") < LIMIT / 3);
    });
    let varz = server.get_json("/varz");
    assert_eq!((&varz["in_msgs"], &varz["slow_consumers"]), (&json!(PUBLISHERS), &json!(0)));
}

#[test]
fn a_publisher_that_trickles_a_message_is_closed_when_another_waits_for_it() {
    let config = Config::new("write_deadline: 1s, max_payload: 16MB, leat { memory_limit: 64MB }");
    let server = config.server().shards(1).monitor().start();
    let (mut stuck, mut gone, mut other) = (server.client().ignoring_pings(), server.client(), server.client());
    stuck.send("PUB a 16000000\r\nx");
    wait_until("it has begun", TIMEOUT, || used(&server, "connections") > 0);
    gone.send("PUB a 100000\r\nx");
    drop(gone);
    other.publish("a", vec![b'x'; 100_000]);
    wait_until("it is closed", TIMEOUT, || !stuck.send_if_open(b"x"));
    other.fence();
    assert_eq!(server.get_json("/connz?state=closed&sort=cid")["connections"][0]["reason"], "Stale Connection");
}

#[test]
fn gets_whose_answers_would_not_fit_are_refused() {
    let (server, mut api, _config) = start(&[]);
    api.expect("STREAM.CREATE.S", &json!({"name": "S", "allow_direct": true}));
    api.ask("S", &"x".repeat(1_000_000));
    api.0.send("PUB $JS.API.DIRECT.GET.S.S _JS 0\r\n\r\n".repeat(300));
    let refused: Vec<_> = api.0.next_msgs(300).into_iter().filter(|one| one.payload.is_empty()).collect();
    assert!((200..290).contains(&refused.len()), "{}", refused.len());
    assert!(refused.iter().all(|one| crate::jetstream::worker::status(one) == "429 Too Many Requests"));
    assert_eq!(api.expect("STREAM.MSG.GET.S", &json!({"seq": 1}))["message"]["seq"], 1);
    assert_eq!(server.get_json("/varz")["slow_consumers"], 0);
}

#[test]
fn batch_gets_that_wait_keep_no_more_of_a_stream_in_memory_than_their_share() {
    let (server, mut api, _config) = start(&[]);
    api.expect("STREAM.CREATE.S", &json!({"name": "S", "storage": "memory", "max_msgs": 12, "allow_direct": true}));
    lead_here(server.requester(), "S");
    let (mut reader, request) = (server.requester(), r#"{"seq": 1, "batch": 12}"#);
    reader.subscribe("slow", "1");
    let mut replace_all = || (0..12).for_each(|_| assert_eq!(error_of(&api.ask("S", &"x".repeat(1_000_000))), 0));
    for _ in 0..8 {
        replace_all();
        reader.send(format!("PUB $JS.API.DIRECT.GET.S slow {}\r\n{request}\r\n", request.len()));
    }
    replace_all();
    wait_until("the messages that are left count", TIMEOUT, || used(&server, "batches") > 1_000_000);
    assert!(used(&server, "batches") < LIMIT / 4, "{}", used(&server, "batches"));
    drop(reader);
    wait_until("they have gone with their reader", TIMEOUT, || used(&server, "batches") == 0);
}

#[test]
fn what_a_backup_holds_keeps_out_other_large_backups_and_no_atomic_batch() {
    let (server, mut api, _config) = start(&[]);
    for name in ["S", "T", "U"] {
        api.expect(&format!("STREAM.CREATE.{name}"), &json!({"name": name, "storage": "memory", "allow_atomic": true}));
        lead_here(server.requester(), name);
    }
    // Compression leaves enough of it to fill the window of a backup.
    let text = String::from_iter(std::iter::repeat_with(fastrand::alphanumeric).take(1_000_000));
    for (name, count) in [("S", 22), ("T", 2)] {
        (0..count).for_each(|_| assert_eq!(error_of(&api.ask(name, &text)), 0));
    }
    let mut reader = server.requester();
    reader.subscribe("slow", "1");
    reader.fence();
    let request = json!({"deliver_subject": "slow", "chunk_size": 1024, "window_size": 1024});
    api.expect("STREAM.SNAPSHOT.S", &request);
    api.expect("STREAM.PURGE.S", &Value::Null);
    wait_until("the backup has the messages", TIMEOUT, || used(&server, "batches") > LIMIT / 4);
    let refusal = api.ask("$JS.API.STREAM.SNAPSHOT.T", &request.to_string());
    api.expect("STREAM.SNAPSHOT.U", &request);
    assert!(refusal["error"]["description"].as_str().is_some_and(|it| it.contains("too many")), "{refusal}");
    api.send_with("U", "", &["Nats-Batch-Id: b", "Nats-Batch-Sequence: 1"], "");
    assert_eq!(
        api.ask_with("U", &["Nats-Batch-Id: b", "Nats-Batch-Sequence: 2", "Nats-Batch-Commit: 1"], "")["seq"],
        2
    );
}

/// Long keys, so that few of them fill the memory.
#[test]
fn indexes_stop_growing_at_their_share_until_a_purge() {
    let key = |number: usize| format!("k.{number}.{}", "x".repeat(30_000));
    let config = Config::new(&format!("{CONFIG}, max_control_line: 32768"));
    let start = |limit: &str| {
        let server = config.server().working_dir(config.dir.path()).shards(2).args(&["--memory_limit", limit]).start();
        let api = JsApi::new(server.requester());
        (server, api)
    };
    let (mut server, mut api) = start("64MiB");
    api.expect("STREAM.CREATE.K", &json!({"name": "K", "subjects": ["k.>"], "max_msgs_per_subject": 1}));
    api.expect("STREAM.CREATE.S", &json!({"name": "S"}));
    let with_id = |api: &mut JsApi, id: usize| api.ask_with("S", &[&format!("Nats-Msg-Id: {id}")], "");
    (0..5000).for_each(|id| api.send_with("S", "", &[&format!("Nats-Msg-Id: {id}")], ""));
    assert_eq!(with_id(&mut api, 5000)["seq"], 5001);
    let unlimited = json!({"max_ack_pending": -1, "ack_wait": 3_600_000_000_000u64, "deliver_subject": "to"});
    assert_eq!(api.create_consumer("S", "C", &unlimited)["error"], Value::Null);

    let mut numbers = 0..;
    let mut is_refused = |api: &mut JsApi| {
        numbers.by_ref().take(19).for_each(|number| api.0.publish(&key(number), "v"));
        api.ask(&key(numbers.next().unwrap()), "v")["error"]["err_code"] == INSUFFICIENT_RESOURCES
    };
    wait_until("new keys are refused", TIMEOUT, || is_refused(&mut api));
    server.await_stderr("new subjects, message ids and streams are refused");
    assert!(api.messages("K") * 30_000 < LIMIT);

    // A checkpoint takes memory for a moment, so that refusal may not last. One for a store beyond the share does.
    server.kill();
    (server, api) = start("1GiB");
    while api.messages("K") * 30_000 < LIMIT / 4 * 3 {
        assert!(!is_refused(&mut api));
    }
    server.kill();
    (server, api) = start("64MiB");
    server.await_stderr("new subjects, message ids and streams are refused");
    assert_eq!(api.refusal("STREAM.CREATE.T", &json!({"name": "T"})).0, INSUFFICIENT_RESOURCES);
    assert_eq!(error_of(&with_id(&mut api, 5001)), INSUFFICIENT_RESOURCES);
    assert_eq!(with_id(&mut api, 7)["duplicate"], true);
    assert_eq!(api.ask(&key(0), "w")["error"], Value::Null);
    assert_eq!(api.expect("STREAM.MSG.GET.K", &json!({"last_by_subj": key(0)}))["message"]["data"], "dw==");
    let mut reader = server.requester();
    reader.subscribe("to", "1");
    reader.next_msgs(1000);
    assert!(api.expect("CONSUMER.INFO.S.C", &Value::Null)["num_ack_pending"].as_u64() < Some(2100));

    api.expect("STREAM.PURGE.K", &Value::Null);
    wait_until("ids are taken again", TIMEOUT, || with_id(&mut api, 5001)["error"] == Value::Null);
    reader.next_msgs(4002);
    api.expect("STREAM.CREATE.T", &json!({"name": "T"}));
}

#[test]
fn gets_that_need_more_reads_than_the_cache_holds_take_turns() {
    const MESSAGES: usize = 150;
    let (_server, mut api, _config) = start(&["--cache_size", "2MiB"]);
    api.expect("STREAM.CREATE.S", &json!({"name": "S", "allow_direct": true}));
    (1..=MESSAGES).for_each(|seq| api.0.publish("S", vec![b'x'; 100_000 + seq]));
    assert_eq!(api.messages("S"), MESSAGES as u64);
    let get = |number| format!("PUB $JS.API.DIRECT.GET.S _JS 11\r\n{{\"seq\":{:3}}}\r\n", number * 7 % MESSAGES + 1);
    api.0.send((0..MESSAGES).map(get).collect::<String>());
    let mut sizes: Vec<_> = api.0.next_msgs(MESSAGES).iter().map(|one| one.payload.len()).collect();
    sizes.sort_unstable();
    assert!(sizes.into_iter().eq(100_001..=100_000 + MESSAGES));
}

/// Each message alone takes all the room that there is for input.
#[test]
fn a_large_message_behind_a_slow_login_is_reserved_once() {
    let hash = bcrypt::hash("a", 4).expect("a hash");
    let config = Config::new(&format!(
        r#"max_payload: 16MB, leat {{ memory_limit: 64MB }}, authorization {{ timeout: 60, user: a, password: "{hash}" }}"#
    ));
    let server = config.server().shards(1).start();
    let connect = json!({"user": "a", "pass": "a", "verbose": false});
    let commands = format!("CONNECT {connect}\r\nPUB a 16000000\r\n{}\r\n", "x".repeat(16_000_000));
    for mut client in [server.connect(), server.connect()] {
        client.send(&commands);
        client.fence();
    }
}

/// The gets wait for the commit of the publish before them.
#[test]
fn a_client_with_very_many_waiting_gets_is_suspended_and_gets_all_answers() {
    const GETS: usize = 4000;
    let (server, mut api, _config) = start(&["--commit_delay_us", "100000"]);
    api.expect("STREAM.CREATE.S", &json!({"name": "S", "allow_direct": true, "persist_mode": "async"}));
    let commands = format!("PUB S 1\r\nx\r\n{}", "PUB $JS.API.DIRECT.GET.S.S _JS 0\r\n\r\n".repeat(GETS));
    wait_until("it is suspended", TIMEOUT, || {
        api.0.send(&commands);
        assert!(api.0.next_msgs(GETS).iter().all(|one| one.payload == b"x"));
        figure(&server, "/stalled_clients") > 0
    });
    api.0.fence();
}

#[test]
fn the_tenant_that_has_filled_the_memory_is_refused_and_another_goes_on() {
    let accounts = ["A", "B"].map(|name| format!("{name} {{ jetstream: on, users: [{{user: {name}, password: x}}] }}"));
    let config = Config::new(&format!("{CONFIG}, accounts {{ {} }}", accounts.join(", ")));
    let start = |limit| {
        let builder = config.server().working_dir(config.dir.path()).args(&["--memory_limit", limit]);
        let server = builder.shards(2).monitor().start();
        let clients = ["A", "B"].map(|name| JsApi::new(server.user(name)));
        (server, clients)
    };
    let (padding, mut round) = ("x".repeat(3000), 0);
    let mut add_keys = |large: &mut JsApi| {
        round += 1;
        (0..100).for_each(|key| large.0.publish(&format!("s.{round}-{key}{padding}"), ""));
        error_of(&large.ask(&format!("s.{round}"), ""))
    };
    let (mut server, [mut large, mut small]) = start("64MiB");
    large.create_stream("S", &json!({"subjects": ["s.*"]}));
    assert_eq!((0..1000).map(|_| add_keys(&mut large)).find(|code| *code != 0), Some(INSUFFICIENT_RESOURCES));
    small.create_stream("S", &json!({"subjects": ["s.*"]}));
    (1..=40).for_each(|key| assert_eq!(small.ask(&format!("s.{key}"), "")["seq"], key));

    // A checkpoint can use up the reserve for a moment. A store that exceeds the limit does so for good.
    server.kill();
    (server, [large, _]) = start("1GiB");
    while large.messages("S") * 3000 < LIMIT {
        assert_eq!(add_keys(&mut large), 0);
    }
    server.kill();
    (server, [large, small]) = start("64MiB");
    server.await_stderr("new subjects, message ids and streams are refused");
    assert_eq!(add_keys(&mut large), INSUFFICIENT_RESOURCES);
    (41..=200).for_each(|key| assert_eq!(small.ask(&format!("s.{key}"), "")["seq"], key));
    let is_charged = || server.get("/metrics").body.contains("leat_account_memory_bytes{account=\"A\"}");
    assert!(is_charged());
    large.expect("STREAM.DELETE.S", &Value::Null);
    wait_until("the charge ends", TIMEOUT, || !is_charged());
}

#[test]
fn unacknowledged_messages_and_waiting_pulls_are_charged_and_bounded() {
    let (server, mut api, _config) = start(&[]);
    let charged = || server.charged_bytes("$G");
    let mut worker = server.requester();
    api.create_stream("S", &json!({}));
    lead_here(server.requester(), "S");
    api.create_consumer("S", "c", &json!({"max_ack_pending": -1, "max_waiting": 1_000_000, "ack_wait": 1_i64 << 42}));
    api.store("S", 10_000);
    worker.subscribe("jobs.*", "1");
    worker.send("PUB $JS.API.CONSUMER.MSG.NEXT.S.c jobs.all 5\r\n10000\r\n");
    worker.next_msgs(10_000);
    wait_until("they are charged", TIMEOUT, || charged() > 200_000);

    let pulls = format!("PUB $JS.API.CONSUMER.MSG.NEXT.S.c jobs.{} 0\r\n\r\n", "x".repeat(3000)).repeat(50);
    let refusal = (0..2000).find_map(|_| {
        worker.send(&pulls);
        worker.messages_to_fence().pop()
    });
    assert!(refusal.is_some_and(|it| super::worker::status(&it).contains("409")) && charged() > 4 << 20);
}

#[test]
fn the_subscriptions_of_a_leafnode_are_charged_and_bounded() {
    let address = format!("127.0.0.1:{}", free_port());
    let config = Config::new(&format!("leat {{ memory_limit: 64MB }}, leafnodes {{ listen: \"{address}\" }}"));
    let hub = config.server().shards(2).monitor().start();
    let remotes = Config::new(&format!("leafnodes {{ remotes: [{{ url: \"nats://{address}\" }}] }}"));
    let leafnode = remotes.server().shards(1).start();
    wait_until("it is connected", TIMEOUT, || hub.get_json("/leafz")["leafnodes"] == 1);
    let (mut client, padding, mut sids) = (leafnode.requester(), "x".repeat(3000), 0..100_000);
    wait_until("the hub refuses", TIMEOUT, || {
        sids.by_ref().take(1000).for_each(|sid| client.subscribe(&format!("{sid}{padding}"), &sid.to_string()));
        hub.stderr().contains("maximum subscriptions exceeded")
    });
    let (mut bystander, mut publisher) = (leafnode.requester(), hub.requester());
    bystander.subscribe("news", "1");
    drop(client);
    wait_until("the leafnode is served again", TIMEOUT, || {
        publisher.publish("news", "");
        !bystander.messages_to_fence().is_empty() && hub.charged_bytes("$G") == 0
    });
}
