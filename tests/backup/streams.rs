//! What is restored is what there was, and no more is written or kept than that takes.

use serde_json::{Value, json};

use super::{Archive, Origin, back_up};
use crate::operation::metrics::Metrics;
use crate::support::js_api::JsApi;
use crate::support::{TIMEOUT, wait_until};

fn metric(origin: &Origin, name: &str) -> u64 {
    Metrics::of(&origin.server, "").sum(name, "")
}

/// The number of the next message for a consumer.
pub(super) fn fetch(api: &mut JsApi, stream: &str, consumer: &str, acks: bool) -> u64 {
    api.0.send(format!("PUB $JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer} _JS 1\r\n1\r\n"));
    let reply = api.0.next_msg().reply.expect("a delivery");
    if acks {
        api.0.send(format!("PUB {reply} _JS 0\r\n\r\n"));
        api.0.next_msg();
    }
    reply.rsplit('.').nth(3).and_then(|seq| seq.parse().ok()).expect("a number")
}

#[test]
fn a_consumer_that_has_its_former_counts_for_other_messages_after_a_reset_gets_a_point() {
    let (archive, mut origin) = Origin::backed_up(3, 10);
    origin.api.create_consumer("S", "c", &json!({"ack_wait": 3_600_000_000_000_u64}));
    for acknowledged in [2, 3] {
        origin.api.expect("CONSUMER.RESET.S.c", &json!({"seq": 1}));
        (1..=3).for_each(|seq| assert_eq!(fetch(&mut origin.api, "S", "c", seq == acknowledged), seq));
        back_up(&origin.server);
    }
    let mut restored = archive.restored("");
    for seq in [1, 2] {
        restored.api.0.send(format!("PUB $JS.ACK.S.c.1.{seq}.{seq}.0.0 _JS 0\r\n\r\n"));
        restored.api.0.next_msg();
    }
    assert_eq!(restored.api.expect("CONSUMER.INFO.S.c", &Value::Null)["num_ack_pending"], 0);
}

#[test]
fn streams_of_each_kind_come_back_as_they_were_at_each_point() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "");
    let kinds = [
        ("PLAIN", json!({})),
        ("KEYS", json!({"max_msgs_per_subject": 2})),
        ("RING", json!({"max_msgs": 25, "compression": "s2"})),
        ("MEMORY", json!({"storage": "memory"})),
        ("PURGED", json!({})),
    ];
    kinds.iter().for_each(|(name, more)| origin.create(name, more));
    let mut points = Vec::new();
    for round in 0..3 {
        for (name, _) in &kinds {
            for nth in 0..20 {
                origin.api.ask_with(&format!("{name}.{}", nth % (9 - 3 * round)), &["Round: some"], &nth.to_string());
            }
        }
        origin.api.expect("STREAM.MSG.DELETE.PLAIN", &json!({"seq": ([20, 1, 30][round])}));
        origin.api.expect("STREAM.PURGE.PURGED", &json!({}));
        back_up(&origin.server);
        points.push((jiff::Timestamp::now(), Vec::from_iter(kinds.iter().map(|(name, _)| origin.contents(name)))));
        // The next point builds on what the archive has.
        origin.api.expect(
            "STREAM.UPDATE.RING",
            &json!({"name": "RING", "subjects": ["RING.>"], "max_msgs": 30 + round, "compression": "s2"}),
        );
    }
    assert_eq!(archive.run("backup verify", 0).matches("sound").count(), kinds.len());
    let offline = format!("restore --store_dir {}/store", origin.config.dir.path().display());
    assert!(archive.run(&offline, 1).contains("MEMORY: a stream in memory can only be restored"));
    for (time, expected) in points {
        let mut target = Origin::start_with("jetstream { store_dir: store }");
        archive.run(&format!("restore --server {} --at {time}", target.server.url()), 0);
        assert_eq!(Vec::from_iter(kinds.iter().map(|(name, _)| target.contents(name))), expected);
    }
}

#[test]
fn consumers_go_on_and_a_second_restore_changes_nothing() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "");
    origin.create("JOBS", &json!({"retention": "workqueue"}));
    origin.api.create_consumer("JOBS", "worker", &json!({}));
    origin.api.store("JOBS", 5);
    back_up(&origin.server);
    assert_eq!([true, false, true].map(|acks| fetch(&mut origin.api, "JOBS", "worker", acks)), [1, 2, 3]);
    back_up(&origin.server);

    let mut target = archive.restored("");
    assert_eq!(target.contents("JOBS"), origin.contents("JOBS"));
    assert_eq!(target.api.expect("CONSUMER.INFO.JOBS.worker", &Value::Null)["num_ack_pending"], 1);
    assert_eq!(fetch(&mut target.api, "JOBS", "worker", true), 4);
    let line = format!("restore --server {}", target.server.url());
    assert!(archive.run(&line, 0).contains("there already"));
    assert_eq!(target.api.messages("JOBS"), 2);
    target.api.expect("STREAM.DELETE.JOBS", &Value::Null);
    target.create("JOBS", &json!({}));
    assert!(archive.run(&line, 1).contains("another stream has that name"));
}

#[test]
fn only_changes_are_written_also_after_a_kill() {
    let (archive, mut origin) = Origin::backed_up(100, 200_000);
    // The restart then has to look up an earlier message in the archive.
    origin.api.expect("STREAM.MSG.DELETE.S", &json!({"seq": 100}));
    back_up(&origin.server);
    back_up(&origin.server);
    let requests = metric(&origin, "leat_backup_requests_total");
    back_up(&origin.server);
    // In each of two rounds four see whether the archive has its streams, and three look at the one with a new point. One may still be
    // due for those that were deleted.
    assert!(metric(&origin, "leat_backup_requests_total") <= requests + 15);
    origin.fill("S", 1, 1000);
    origin.restart();
    back_up(&origin.server);
    assert!(metric(&origin, "leat_backup_uploaded_bytes_total") < 3000);
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
}

#[test]
fn a_deleted_stream_is_restored_by_its_name_and_goes_after_the_retention() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "");
    origin.create("GONE", &json!({}));
    origin.create("RING", &json!({"max_msgs": 1}));
    origin.fill("GONE", 3, 10);
    for _ in 0..3 {
        origin.fill("RING", 1, 10);
        back_up(&origin.server);
    }
    let (expected, before) = (origin.contents("GONE"), jiff::Timestamp::now());
    origin.fill("RING", 1, 10);
    origin.api.expect("STREAM.DELETE.GONE", &Value::Null);
    back_up(&origin.server);
    wait_until("it is marked", TIMEOUT, || archive.list().iter().any(|stream| stream["deleted"] == true));
    let target = Origin::start_with("jetstream { store_dir: store }");
    let said = archive.run(&format!("restore --server {}", target.server.url()), 0);
    assert!(!said.contains("GONE") && said.contains("left out: 1 deleted stream"), "{said}");
    assert_eq!(archive.restored("--stream GONE").contents("GONE"), expected);

    origin.config.reload(&origin.server, &Origin::text(&archive, "interval: 100ms, retention: 100ms"));
    wait_until("one point is left", TIMEOUT, || archive.objects("points").len() + archive.objects("data").len() == 2);
    assert_eq!(archive.restored("").contents("RING"), origin.contents("RING"));
    let said = archive.run(&format!("restore --server {} --at {before}", target.server.url()), 1);
    assert!(said.contains("RING: it has no point before"), "{said}");
}

#[test]
fn accounts_stay_apart_and_two_stores_share_an_archive() {
    const ACCOUNTS: &str = "jetstream { store_dir: store }\nno_auth_user: A\nsystem_account: SYS\naccounts {
        A { jetstream: enabled, users: [{user: A, password: x}] }
        \"B/../b\" { jetstream: enabled, users: [{user: B, password: x}] }
        SYS { users: [{user: SYS, password: x}] } }";
    let archive = Archive::directory();
    let text = format!("{ACCOUNTS}{}", archive.block("interval: 100ms, retention: 100ms"));
    let mut first = Origin::start_with(&text);
    first.create("S", &json!({}));
    first.api.store("S", 1);
    let mut other = JsApi::new(first.server.user("B"));
    other.create_stream("S", &json!({}));
    other.store("S", 2);
    back_up(&first.server);
    let source = archive.list()[0]["source"].take();
    let mut second = Origin::start_with(&text);
    second.create("S", &json!({}));
    back_up(&second.server);

    let mut target = Origin::start_with(ACCOUNTS);
    let line = format!("restore --server A:x@{}", target.server.addr());
    assert!(archive.run(&line, 1).contains("choose a --source"));
    archive.run(&format!("{line} --source {}", source.as_str().unwrap()), 0);
    archive.run(&format!("restore --server B:x@{} --account B/../b", target.server.addr()), 0);
    assert_eq!([target.api.messages("S"), JsApi::new(target.server.user("B")).messages("S")], [1, 2]);
}

#[test]
fn a_consumer_that_is_older_than_the_limits_of_its_stream_comes_back_without_them() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "");
    origin.create("S", &json!({}));
    origin.api.create_consumer("S", "old", &json!({}));
    let limits = json!({"inactive_threshold": 3_600_000_000_000_u64, "max_ack_pending": 1000});
    origin.api.expect("STREAM.UPDATE.S", &json!({"name": "S", "subjects": ["S", "S.>"], "consumer_limits": limits}));
    back_up(&origin.server);
    let config = |of: &mut Origin| of.api.expect("CONSUMER.INFO.S.old", &Value::Null)["config"].take();
    assert_eq!(config(&mut archive.restored("")), config(&mut origin));
}

pub(super) fn terminate_next(api: &mut JsApi) {
    api.0.send("PUB $JS.API.CONSUMER.MSG.NEXT.JOBS.worker _JS 1\r\n1\r\n");
    let reply = api.0.next_msg().reply.expect("a delivery");
    api.0.publish(&reply, "+TERM");
}

#[test]
fn an_account_whose_dead_letters_have_used_up_its_overdraft_comes_back_under_the_same_limit() {
    let archive = Archive::directory();
    let text = "jetstream { store_dir: store }\nsystem_account: SYS\nno_auth_user: a
        accounts { SYS { users: [{user: SYS, password: x}] }, A { jetstream: {max_file: 100000}, users: [{user: a}] } }";
    let mut origin = Origin::start_with(&(text.to_owned() + &archive.block("")));
    origin.create("FAILED", &json!({"metadata": {"leat.dead_letters": "true"}}));
    origin.create("JOBS", &json!({}));
    origin.api.create_consumer("JOBS", "worker", &json!({"metadata": {"leat.dead_letter": "FAILED"}}));
    origin.fill("JOBS", 9, 10_000);
    for count in 1..=2 {
        terminate_next(&mut origin.api);
        wait_until("the letter is stored", TIMEOUT, || origin.api.messages("FAILED") == count);
    }
    back_up(&origin.server);
    let mut target = Origin::start_with(text);
    archive.run(&format!("restore --server {}", target.server.url()), 0);
    assert_eq!(["JOBS", "FAILED"].map(|name| target.api.messages(name)), [9, 2]);
}
