//! Every way into a stream stops at the limits of account and disk, and what had to wait comes when there is room.

use serde_json::{Value, json};

use crate::harness::require_right_to_mount;
use crate::jetstream::archives::{entry, restore};
use crate::support::cluster::Caller;
use crate::support::config::Config;
use crate::support::js_api::{JsApi, error_of};
use crate::support::replicated::{copies, replicas};
use crate::support::small_disk::{SmallDisk, long_subjects};
use crate::support::{Server, TIMEOUT, shard_suite, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    copies_wait_for_room_and_skip_nothing, a_schedule_waits_for_room, pipelined_publishes_stop_at_the_limit,
    large_configurations_leave_a_full_disk_the_room_for_a_purge
});

/// The account has memory for 100,000 bytes of messages.
fn start(shards: usize) -> Server {
    let config = format!(
        "jetstream {{ store_dir: jetstream }}
        accounts {{ A {{ jetstream {{ max_mem: {} }}, users: [{{ user: a, password: x }}] }} }}
        no_auth_user: a",
        100_000 * copies()
    );
    Config::new(&config).server().shards(shards).start()
}

fn copies_wait_for_room_and_skip_nothing(shards: usize) {
    let server = start(shards);
    let mut api = JsApi::new(server.requester());
    api.create_stream("O", &json!({}));
    (0..15).for_each(|_| drop(api.ask("O", &"x".repeat(10_000))));
    // A replica that learns of the deletion before it reads a request answers that too, so each gets its own inbox.
    let mut caller = Caller::new(server.requester());
    let mut info = || caller.expect("STREAM.INFO.C", &Value::Null);
    for (kind, origin, error) in
        [("sources", json!([{"name": "O"}]), "/sources/0/error"), ("mirror", json!({"name": "O"}), "/mirror/error")]
    {
        api.expect("STREAM.CREATE.C", &json!({"name": "C", "storage": "memory", kind: origin}));
        // In a cluster it may stop earlier too, until its server has heard that the former copy takes no room any more.
        wait_until("the copy stops", TIMEOUT, || {
            let info = info();
            info.pointer(error).is_some() && (replicas().is_none() || info["state"]["messages"].as_u64() >= Some(9))
        });
        assert_eq!(info()["state"]["messages"], 9, "{kind}");
        api.expect("STREAM.PURGE.C", &Value::Null);
        wait_until("the copy goes on", TIMEOUT, || info()["state"]["messages"] == 6);
        assert_eq!(info()["state"]["last_seq"], 15, "{kind}");
        api.expect("STREAM.DELETE.C", &Value::Null);
    }
}

fn a_schedule_waits_for_room(shards: usize) {
    let server = start(shards);
    let mut api = JsApi::new(server.requester());
    let config =
        json!({"subjects": ["s.*"], "storage": "memory", "allow_msg_schedules": true, "allow_rollup_hdrs": true});
    api.create_stream("S", &config);
    api.ask("s.ballast", &"x".repeat(40_000));
    api.ask_with(
        "s.plan",
        &["Nats-Schedule: @at 2001-01-01T00:00:00Z", "Nats-Schedule-Target: s.fired"],
        &"x".repeat(40_000),
    );
    // The answer comes from a later turn than the one in which the schedule was due.
    api.stream_state("S");
    assert_eq!(api.stream_state("S")["last_seq"], 2);
    api.expect("STREAM.PURGE.S", &json!({"filter": "s.ballast"}));
    wait_until("the schedule fires", TIMEOUT, || api.stream_state("S")["last_seq"] == 3);
    assert_eq!(api.messages("S"), 1);
}

fn pipelined_publishes_stop_at_the_limit(shards: usize) {
    let server = start(shards);
    let mut api = JsApi::new(server.requester());
    api.create_stream("A", &json!({"storage": "memory"}));
    api.0.send(format!("PUB A 1000\r\n{}\r\n", "x".repeat(1000)).repeat(200));
    assert_eq!(error_of(&api.ask("A", &"x".repeat(1000))), 10002);
    assert_eq!(api.messages("A"), 98);
}

fn large_configurations_leave_a_full_disk_the_room_for_a_purge(shards: usize) {
    require_right_to_mount();
    let disk = SmallDisk::mount();
    let server = Server::builder().shards(shards).args(&["-js", "-sd", disk.path(), "--segment_size", "1MiB"]).start();
    let mut api = JsApi::new(server.requester());
    let others = Vec::from_iter((0..20).map(|nth| format!("U{nth}")));
    others.iter().for_each(|name| drop(api.create_stream(name, &json!({}))));
    api.create_stream("S", &json!({}));
    let payload = "x".repeat(100_000);
    let mut refusals = 0;
    wait_until("the disk is full", TIMEOUT, || {
        refusals = if error_of(&api.ask("S", &payload)) == 10023 { refusals + 1 } else { 0 };
        refusals == 20
    });
    let consumer = api.create_consumer("U0", "C", &json!({"filter_subjects": long_subjects("U0")}));
    assert_eq!(error_of(&consumer), 10023, "a consumer");
    let stream = api.request("STREAM.CREATE.N", &json!({"name": "N", "subjects": long_subjects("N")}));
    assert_eq!(error_of(&stream), 10023, "a stream");
    for name in &others {
        let config = json!({"name": name, "metadata": {"text": "x".repeat(120_000)}}).to_string();
        api.0.send(format!("PUB $JS.API.STREAM.UPDATE.{name} _JS {}\r\n{config}\r\n", config.len()));
    }
    let errors = api
        .0
        .next_msgs(others.len())
        .into_iter()
        .map(|answer| error_of(&serde_json::from_str(answer.text()).expect("a document")));
    assert!(errors.filter(|error| *error == 10023).count() >= 10, "updates that come at once");
    let is_refused =
        |length| error_of(&api.update_stream("S", &json!({"metadata": {"a": "x".repeat(length)}}))) == 10023;
    assert!((0..60_000).step_by(200).any(is_refused), "small steps");
    api.expect("STREAM.UPDATE.S", &json!({"name": "S", "max_msgs": 1000}));
    api.expect("STREAM.PURGE.S", &Value::Null);
    for _ in 0..50 {
        wait_until("there is room", TIMEOUT, || error_of(&api.ask("S", &payload)) == 0);
    }
    let large = json!({"name": "U19", "metadata": {"text": "x".repeat(120_001)}});
    wait_until("an update finds room", TIMEOUT, || error_of(&api.request("STREAM.UPDATE.U19", &large)) == 0);
}

#[test]
fn a_restore_that_fills_the_disk_fails_and_gives_its_space_back() {
    require_right_to_mount();
    let disk = SmallDisk::mount();
    let server = Server::builder().shards(1).args(&["-js", "-sd", disk.path(), "--segment_size", "1MiB"]).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("B", &json!({}));
    let payload = "x".repeat(100_000);
    let entries: Vec<_> = (1..=550).map(|seq| entry("a", seq, 1, &payload)).collect();
    let answer = restore(&mut api, &json!({"name": "A", "subjects": ["a"]}), &entries);
    assert!(answer["error"]["description"].as_str().unwrap().contains("insufficient resources"), "{answer}");
    for _ in 0..50 {
        wait_until("there is room", TIMEOUT, || error_of(&api.ask("B", &payload)) == 0);
    }
}

#[test]
fn a_full_disk_ends_the_updates_of_consumers_but_not_the_moves_of_a_copier() {
    require_right_to_mount();
    let disk = SmallDisk::of_mebibytes(12);
    let server = Server::builder().shards(1).args(&["-js", "-sd", disk.path(), "--segment_size", "1MiB"]).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("U", &json!({}));
    api.create_stream("Q", &json!({"retention": "workqueue"}));
    let copier = |nth: usize| {
        let config = json!({
            "name": "copy", "direct": true, "sourcing": true, "ack_policy": "none", "flow_control": true,
            "idle_heartbeat": 1_000_000_000, "deliver_subject": format!("to.{nth}"),
        });
        json!({"stream_name": "Q", "config": config})
    };
    let large = |nth: usize| json!({"metadata": {"text": format!("{nth:04}").repeat(500)}});
    api.expect("CONSUMER.CREATE.Q.copy", &copier(0));
    assert_eq!(error_of(&api.create_consumer("U", "C", &large(0))), 0);
    // Another program takes the space, and messages find that out.
    let _ = std::fs::write(format!("{}/other", disk.path()), vec![0; 12 << 20]);
    wait_until("the disk is full", TIMEOUT, || error_of(&api.ask("U", &"x".repeat(100_000))) == 10023);
    let mut is_refused = |name: &str, nth| error_of(&api.create_consumer("U", name, &large(nth))) == 10023;
    assert!((1..2000).any(|nth| is_refused(&format!("C{nth}"), nth) && is_refused("C", nth)), "the allowance ends");
    (1..100).for_each(|nth| drop(api.expect("CONSUMER.CREATE.Q.copy", &copier(nth))));
}

/// Cleaning takes the segments that such messages share with garbage, and each of them moves as a whole.
#[test]
fn a_disk_that_is_full_of_messages_larger_than_a_segment_keeps_room_for_a_purge() {
    require_right_to_mount();
    let disk = SmallDisk::mount();
    let server = Config::new("max_payload: 8MB")
        .server()
        .shards(1)
        .args(&["-js", "-sd", disk.path(), "--segment_size", "1MiB"])
        .start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("A", &json!({}));
    api.create_stream("B", &json!({}));
    let small = "x".repeat(200_000);
    for bytes in [4_000_000, 3_500_000, 4_500_000] {
        let large = "x".repeat(bytes);
        wait_until("there is room", TIMEOUT, || error_of(&api.ask("A", &large)) == 0);
        while error_of(&api.ask("B", &small)) == 0 && error_of(&api.ask("A", &large)) == 0 {}
        api.expect("STREAM.PURGE.B", &Value::Null);
        let state = api.stream_state("A");
        for seq in state["first_seq"].as_u64().unwrap()..=state["last_seq"].as_u64().unwrap() {
            api.expect("STREAM.MSG.GET.A", &json!({"seq": seq}));
        }
        api.expect("STREAM.PURGE.A", &Value::Null);
    }
}

/// The checkpoints that free the space have all the keys, and must not take it themselves.
#[test]
fn a_disk_that_is_full_of_keys_takes_more_when_another_stream_is_deleted() {
    require_right_to_mount();
    let disk = SmallDisk::mount();
    let start = || Server::builder().shards(1).args(&["-js", "-sd", disk.path()]).start();
    let mut server = start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("A", &json!({}));
    api.create_stream("K", &json!({"subjects": ["K.*"], "max_msgs_per_subject": 1}));
    (0..14).for_each(|_| assert_eq!(error_of(&api.ask("A", &"x".repeat(800_000))), 0));
    let refused = (0..100_000).find(|key| error_of(&api.ask(&format!("K.{key:03900}"), "")) != 0);
    assert!(refused.is_some(), "the disk does not get full");
    api.expect("STREAM.DELETE.A", &Value::Null);
    wait_until("there is room", TIMEOUT, || error_of(&api.ask("K.last", "")) == 0);

    // A kill wastes the checkpoint that a purge has begun.
    wait_until("there is room", TIMEOUT, || error_of(&api.request("STREAM.CREATE.A", &json!({"name": "A"}))) == 0);
    // Each segment keeps a few keys.
    while let Some(seq @ 1..) = api.ask("A", &"x".repeat(100_000))["seq"].as_u64() {
        api.ask(&format!("K.{seq}"), "");
    }
    api.expect("STREAM.PURGE.A", &Value::Null);
    server.kill();
    let server = start();
    let mut api = JsApi::new(server.requester());
    wait_until("there is room after a kill", TIMEOUT, || error_of(&api.ask("A", "")) == 0);
}
