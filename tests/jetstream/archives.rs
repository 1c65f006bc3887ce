//! An archive that no server has written is refused with its flaw and leaves nothing, or gives a stream that works.

use prost::encoding::encode_varint;
use serde_json::{Value, json};

use crate::jetstream::worker::{HOUR, Worker, request};
use crate::support::config::Config;
use crate::support::js_api::{JsApi, error_of};
use crate::support::replicated::copies;
use crate::support::{TIMEOUT, shard_suite, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    flaws_are_named_and_leave_nothing,
    gaps_of_any_length_are_passed,
    a_migration_keeps_the_consumers_whose_replacements_are_refused,
    future_times_expire_nothing_in_other_streams,
    a_schedule_without_a_valid_target_publishes_nothing,
});

const CONFIG: &str = "
    jetstream { store_dir: jetstream }
    max_payload: 200KB
    accounts { A { jetstream { max_file: 500KB, max_consumers: 2 }, users: [{ user: a, password: x }] } }
    no_auth_user: a
";

pub(crate) fn entry(name: &str, seq: u64, time: i64, payload: &str) -> Vec<u8> {
    entry_with_headers(name, seq, time, "", payload)
}

pub(crate) fn entry_with_headers(name: &str, seq: u64, time: i64, headers: &str, payload: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for number in
        [name.len() as u64, ((time << 1) ^ (time >> 63)) as u64, seq, headers.len() as u64, payload.len() as u64]
    {
        encode_varint(number, &mut bytes);
    }
    [&bytes, name.as_bytes(), headers.as_bytes(), payload.as_bytes()].concat()
}

fn consumer(name: &str, durable: &str) -> Vec<u8> {
    entry(&format!("consumers/{name}"), 0, 0, &json!({"config": {"durable_name": durable}, "state": {}}).to_string())
}

/// An archive in uncompressed frames of S2.
pub(crate) fn chunks(entries: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let framed = |data: &[u8]| {
        let head = ((data.len() as u32 + 4) << 8) | 1;
        let checksum = crc32c::crc32c(data).rotate_right(15).wrapping_add(0xa282_ead8);
        [&b"\xff\x06\0\0S2sTwO"[..], &head.to_le_bytes(), &checksum.to_le_bytes(), data].concat()
    };
    [b"NATSARC1".to_vec(), entries.concat(), entry("", 0, 0, "")].concat().chunks(60_000).map(framed).collect()
}

fn send_chunk(api: &mut JsApi, subject: &str, chunk: &[u8]) -> String {
    api.0.send([format!("PUB {subject} _JS {}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
    api.0.next_msg().text().to_owned()
}

/// Restores the stream `A`, and returns the last answer.
pub(crate) fn restore(api: &mut JsApi, config: &Value, entries: &[Vec<u8>]) -> Value {
    let begun = api.expect("STREAM.RESTORE.A", &json!({"config": config}));
    let subject = begun["deliver_subject"].as_str().expect("a subject");
    for chunk in chunks(entries) {
        assert_eq!(send_chunk(api, subject, &chunk), "");
    }
    api.ask(subject, "")
}

fn a_migration_keeps_the_consumers_whose_replacements_are_refused(shards: usize) {
    let server = Config::new("jetstream { store_dir: jetstream }").server().shards(shards).start();
    let mut api = JsApi::new(server.requester());
    let stream = json!({"name": "A", "subjects": ["a.*"], "retention": "workqueue", "max_consumers": 2,
        "metadata": {"leat.migrate.copy": "t"}});
    api.expect("STREAM.CREATE.A", &stream);
    let on = |name: &str, filter: &str| {
        let config = json!({"durable_name": name, "ack_policy": "explicit", "filter_subject": filter});
        entry(&format!("consumers/{name}"), 0, 0, &json!({"config": config, "state": {}}).to_string())
    };
    for (entries, answer, filter) in [
        (vec![on("c", "a.1"), on("d", "a.2")], "taken", "a.1"),
        (vec![entry("consumers/c", 0, 0, "{")], "consumer c: EOF", "a.1"),
        (vec![on("c", "a.2")], "not unique", "a.1"),
        (vec![on("c", "a.3"), on("d", "a.3")], "not unique", "a.1"),
        (vec![on("c", "a.3"), on("e", "a.4")], "maximum consumers", "a.1"),
        (vec![on("c", "a.2"), on("d", "a.1")], "taken", "a.2"),
    ] {
        let said = send_chunk(&mut api, "$JS.SNAPSHOT.MIGRATE.A.t.0", &chunks(&entries).concat());
        assert!(said.contains(answer), "{said}");
        assert_eq!(api.expect("CONSUMER.INFO.A.c", &Value::Null)["config"]["filter_subject"], filter, "{said}");
    }
}

fn flaws_are_named_and_leave_nothing(shards: usize) {
    let server =
        Config::new(&CONFIG.replace("500KB", &format!("{}KB", 500 * copies()))).server().shards(shards).start();
    let mut api = JsApi::new(server.requester());
    let messages = |count, bytes| (1..=count).map(|seq| entry("a", seq, 1, &"x".repeat(bytes))).collect::<Vec<_>>();
    let with_groups = |count| {
        let config = json!({"priority_policy": "overflow", "priority_groups": vec!["a"; count]});
        entry("consumers/c", 0, 0, &json!({"config": config, "state": {}}).to_string())
    };
    let last = i64::MAX as u64 - 1;
    for (entries, flaw) in [
        (vec![entry("a\r\nb", 1, 1, "")], "message 1 has no valid subject"),
        (vec![entry(&"a".repeat(40_000), 1, 1, "")], "message 1 has a subject that is too long"),
        (vec![entry("a", last, 1, "")], "has a sequence number that is too large"),
        (vec![entry("state.json", 0, 0, &json!({"last_seq": last}).to_string())], "last sequence number is too large"),
        (vec![entry("a", 1, i64::MIN, "")], "message 1 has a time before 1970"),
        (messages(1, 300_000), "message 1 exceeds max_payload"),
        (messages(60, 10_000), "resource limits exceeded for account"),
        (vec![consumer("", "")], "a consumer has no valid name"),
        (vec![consumer("c", "d")], "does not match durable name in request"),
        (vec![with_groups(600_000)], "its configuration is too large"),
        (vec![consumer("c", "c"); 2], "consumer c comes twice"),
        (["c", "d", "e"].map(|name| consumer(name, name)).to_vec(), "maximum consumers limit reached"),
    ] {
        let answer = restore(&mut api, &json!({}), &entries);
        assert!(answer["error"]["description"].as_str().is_some_and(|text| text.ends_with(flaw)), "{flaw}: {answer}");
        wait_until("nothing is left", TIMEOUT, || {
            let info = api.expect("INFO", &Value::Null);
            [&info["streams"], &info["storage"], &info["consumers"]] == [0, 0, 0]
        });
    }
    let bytes = restore(&mut api, &json!({}), &messages(45, 10_000))["state"]["bytes"].as_u64();
    let bytes = bytes.expect("the stream is restored") * copies();
    wait_until("the account is charged once", TIMEOUT, || api.expect("INFO", &Value::Null)["storage"] == bytes);
}

fn gaps_of_any_length_are_passed(shards: usize) {
    const GAP: u64 = 1 << 50;
    const COUNT: u64 = 300;
    let server = Config::new(CONFIG).server().shards(shards).start();
    let mut api = JsApi::new(server.requester());
    let subjects = ["a.x", "a.y", "a.*"];
    let message = |nth: u64| entry(subjects[nth as usize % 3], nth * GAP, nth as i64 * 1_000_000_000, "");
    let entries = (1..=COUNT).map(message).collect::<Vec<_>>();
    for storage in ["file", "memory"] {
        let config = json!({"storage": storage, "subjects": ["a.*"]});
        assert_eq!(error_of(&restore(&mut api, &config, &entries)), 0);
        for (request, nth) in [
            (json!({"seq": 3 * GAP + 1, "next_by_subj": "a.x"}), 6),
            (json!({"start_time": "1970-01-01T00:04:40Z"}), 280),
        ] {
            assert_eq!(api.expect("STREAM.MSG.GET.A", &request)["message"]["seq"], nth * GAP, "{storage}: {request}");
        }
        api.expect("STREAM.MSG.DELETE.A", &json!({"seq": COUNT * GAP, "no_erase": true}));
        assert_eq!(api.expect("STREAM.MSG.GET.A", &json!({"last_by_subj": "a.x"}))["message"]["seq"], 297 * GAP);
        let from = json!({"filter_subject": "a.y", "deliver_policy": "by_start_sequence", "opt_start_seq": GAP + 1});
        assert_eq!(api.create_consumer("A", "c", &from)["num_pending"], 99);
        assert_eq!(api.expect("STREAM.PURGE.A", &json!({"filter": "a.x"}))["purged"], 99);
        assert_eq!(api.expect("STREAM.PURGE.A", &json!({"keep": 10}))["purged"], 190);
        assert_eq!(api.expect("CONSUMER.INFO.A.c", &Value::Null)["num_pending"], 5);
        api.expect("STREAM.DELETE.A", &Value::Null);
    }
}

fn future_times_expire_nothing_in_other_streams(shards: usize) {
    let mut worker = Worker::start(shards, "limits");
    worker.api.expect("STREAM.UPDATE.S", &json!({"name": "S", "subjects": ["s.*"], "allow_msg_ttl": true}));
    worker.api.0.send("HPUB s.a _JS 26 26\r\nNATS/1.0\r\nNats-TTL: 1h\r\n\r\n\r\n");
    worker.api.0.next_msg();
    let ahead = jiff::Timestamp::now().as_nanosecond() as i64 + 2 * HOUR;
    assert_eq!(error_of(&restore(&mut worker.api, &json!({}), &[entry("a", 1, ahead, "")])), 0);
    worker.across_restarts(|worker| assert_eq!(worker.messages(), 1));
}

fn a_schedule_without_a_valid_target_publishes_nothing(shards: usize) {
    let server = Config::new(CONFIG).server().shards(shards).start();
    let mut api = JsApi::new(server.requester());
    let schedule = |seq, year, target| {
        let headers =
            format!("NATS/1.0\r\nNats-Schedule: @at {year}-01-01T00:00:00Z\r\nNats-Schedule-Target: {target}\r\n\r\n");
        entry_with_headers(&format!("a.{seq}"), seq, 1, &headers, "")
    };
    let config = json!({"subjects": ["a.*"], "allow_msg_schedules": true});
    assert_eq!(error_of(&restore(&mut api, &config, &[schedule(1, 2020, "a.x y"), schedule(2, 2021, "a.z")])), 0);
    let mut third = || api.request("STREAM.MSG.GET.A", &json!({"seq": 3}))["message"]["subject"].take();
    wait_until("a schedule has run", TIMEOUT, || third().is_string());
    assert_eq!(third(), "a.z");
}

/// Each restore announces an entry of 256 MiB and stops after half of it.
#[test]
fn restores_share_a_bound_for_memory() {
    let server = Config::new("jetstream { store_dir: jetstream }").server().shards(1).start();
    let mut api = JsApi::new(server.requester());
    let frame = |kind: u32, data: &[u8], body: &[u8]| {
        let checksum = crc32c::crc32c(data).rotate_right(15).wrapping_add(0xa282_ead8);
        [&(((body.len() as u32 + 4) << 8) | kind).to_le_bytes(), &checksum.to_le_bytes(), body].concat()
    };
    let mut head = b"NATSARC1".to_vec();
    [1, 0, 1, 128 << 20, 128 << 20].into_iter().for_each(|number| encode_varint(number, &mut head));
    let zeros = vec![0; 1 << 20];
    let mut chunks = vec![frame(1, &head, &head)];
    chunks.resize(14, frame(0, &zeros, &minlz::s2::encode(&zeros)).repeat(10));
    let mut subjects = Vec::new();
    for nth in 0..5 {
        let begun = api.expect(&format!("STREAM.RESTORE.A{nth}"), &json!({"config": {}}));
        subjects.push(begun["deliver_subject"].as_str().expect("a subject").to_owned());
        for data in &chunks {
            for (place, subject) in subjects.iter().enumerate() {
                // The earlier ones get a frame without data, so that they do not time out.
                let chunk = if place == nth { &data[..] } else { b"\xff\x06\0\0S2sTwO" };
                api.0.send([format!("PUB {subject} _JS {}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
                api.0.next_msg();
            }
        }
    }
    let answer = api.ask(&subjects[4], "").to_string();
    assert!(answer.contains("the restores under way need too much memory"), "{answer}");
}

/// The first message has expired long ago, and the others come in later chunks.
#[test]
fn markers_come_behind_all_messages_of_an_archive() {
    let Worker { api, .. } = &mut Worker::start(1, "limits");
    let mut entries = vec![entry_with_headers("a.brief", 1, 1, "NATS/1.0\r\nNats-TTL: 5s\r\n\r\n", "")];
    entries.extend((2..=40).map(|seq| entry("a.lasting", seq, 1, &"x".repeat(10_000))));
    let config = json!({"subjects": ["a.*"], "allow_msg_ttl": true, "subject_delete_marker_ttl": HOUR, "allow_rollup_hdrs": true});
    assert_eq!(restore(api, &config, &entries)["error"], Value::Null);
    wait_until("the marker is stored", TIMEOUT, || {
        api.request("STREAM.MSG.GET.A", &json!({"last_by_subj": "a.brief"}))["message"]["seq"] == 41
    });
    assert_eq!(api.messages("A"), 40);
}

#[test]
fn a_restore_ends_when_its_account_loses_jetstream() {
    let config = Config::new(CONFIG);
    let server = config.server().start();
    let mut api = JsApi::new(server.requester());
    let begun = api.expect("STREAM.RESTORE.A", &json!({"config": {}}));
    config.reload(&server, &CONFIG.replace("jetstream { max_file: 500KB, max_consumers: 2 },", ""));
    let answer = api.ask(begun["deliver_subject"].as_str().expect("a subject"), "data");
    assert!(answer["error"]["description"].as_str().is_some_and(|text| text.ends_with("has no JetStream")), "{answer}");
    config.reload(&server, CONFIG);
    wait_until("the name is free", TIMEOUT, || error_of(&api.create_stream("A", &json!({}))) == 0);
}

#[test]
fn a_restored_marker_leaves_no_other() {
    let Worker { api, .. } = &mut Worker::start(1, "limits");
    let marker = entry_with_headers("a", 1, 1, "NATS/1.0\r\nNats-Marker-Reason: MaxAge\r\nNats-TTL: 5s\r\n\r\n", "");
    let config = json!({"allow_msg_ttl": true, "subject_delete_marker_ttl": HOUR, "allow_rollup_hdrs": true});
    assert_eq!(restore(api, &config, &[marker])["error"], Value::Null);
    wait_until("the marker has expired", TIMEOUT, || api.stream_state("A")["first_seq"] == 2);
    assert_eq!(api.messages("A"), 0);
}

#[test]
fn a_cancelled_restore_leaves_the_next_stream_of_its_name_alone() {
    let Worker { api, .. } = &mut Worker::start(1, "limits");
    let begun = api.expect("STREAM.RESTORE.A", &json!({"config": {}}));
    let cancel = format!("PUB {} 0\r\n\r\n", begun["deliver_subject"].as_str().expect("a subject"));
    api.0.send(
        cancel + &request("$JS.API.STREAM.DELETE.A", "") + &request("$JS.API.STREAM.CREATE.A", r#"{"name":"A"}"#),
    );
    assert!(api.0.next_msgs(2).iter().any(|answer| answer.text().contains(r#""did_create":true"#)));
    api.store("A", 1);
    assert_eq!(api.messages("A"), 1);
}
