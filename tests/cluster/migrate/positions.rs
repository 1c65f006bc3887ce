//! A worker in Leat gets what waits for it, however late it moves, and nothing that is done or was never meant for it.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::interruptions::{Before, PROMOTION, kill_switch};
use super::{
    PATIENT, Run, Sides, consume, consumer_info, create, create_consumer, fetch, fill, info, merged, messages,
};
use crate::cluster::nodes::{Kind, Node, reference_version};
use crate::harness::skip;
use crate::support::cluster::{Caller, Cluster, ELECTION, Settings};
use crate::support::config::Config;
use crate::support::wait_until;

const SECOND: u64 = 1_000_000_000;
const SWITCH: [&str; 4] = ["switch", "--no-forward", "--ack-timeout=0s", PATIENT];

fn has_consumer(caller: &mut Caller, stream: &str, name: &str) -> bool {
    caller.request(&format!("CONSUMER.INFO.{stream}.{name}"), &Value::Null)["error"].is_null()
}

/// Takes all that a consumer has, which has to end with this number.
fn consume_upto(caller: &mut Caller, stream: &str, consumer: &str, last: u64) -> Vec<u64> {
    let mut seqs = Vec::new();
    while seqs.last() != Some(&last) {
        seqs.push(consume(caller, stream, consumer));
    }
    seqs
}

/// Waits until a stream ends with a message that has this text, and returns the texts of all.
fn texts_upto(caller: &mut Caller, stream: &str, last: &str) -> Vec<String> {
    let text = |message: &Value| {
        let data = data_encoding::BASE64.decode(message["data"].as_str().expect("a payload").as_bytes());
        String::from_utf8(data.expect("base64")).expect("a text")
    };
    let mut texts = Vec::new();
    wait_until(&format!("{stream} has {last}"), ELECTION, || {
        texts = messages(caller, stream).iter().map(text).collect();
        texts.iter().any(|text| text == last)
    });
    texts
}

fn await_state(caller: &mut Caller, stream: &str, field: &str, value: u64) {
    wait_until(&format!("{field} of {stream} is {value}"), ELECTION, || info(caller, stream)["state"][field] == value);
}

/// A replicated consumer of nats-server shows an ack floor of 0 until its first acknowledgement.
#[test]
fn a_consumer_without_an_acknowledgement_keeps_the_start_of_its_policy() {
    let reference = |_, settings: &mut Settings| settings.builder = Node::builder(Kind::Reference);
    let (origin, sides) = (Cluster::start_with(&[1; 3], reference), Sides::start());
    let (mut old, [_, mut new]) = (origin.caller(0), sides.callers());
    create(&mut old, "S", &json!({"num_replicas": 3}));
    for (number, subject) in (1..).zip(["S.a", "S.b", "S.c", "S.a", "S.c", "S.c"]) {
        fill(&mut old, subject, [number]);
    }
    let time = messages(&mut old, "S")[3]["time"].take();
    let expected: [(&str, Value, &[u64]); 8] = [
        ("new", json!({"deliver_policy": "new"}), &[7, 8, 9]),
        ("new_a", json!({"deliver_policy": "new", "filter_subject": "S.a"}), &[7, 9]),
        ("last", json!({"deliver_policy": "last"}), &[6, 7, 8, 9]),
        ("last_ab", json!({"deliver_policy": "last", "filter_subjects": ["S.a", "S.b"]}), &[4, 7, 8, 9]),
        ("time", json!({"deliver_policy": "by_start_time", "opt_start_time": time}), &[4, 5, 6, 7, 8, 9]),
        ("number", json!({"deliver_policy": "by_start_sequence", "opt_start_seq": 5}), &[5, 6, 7, 8, 9]),
        ("each", json!({"deliver_policy": "last_per_subject", "filter_subject": "S.*"}), &[2, 4, 6, 7, 8, 9]),
        // It repeats nothing, so it cannot be given single messages.
        (
            "once",
            json!({"deliver_policy": "last_per_subject", "filter_subject": "S.*", "max_deliver": 1}),
            &[2, 3, 4, 5, 6, 7, 8, 9],
        ),
    ];
    for (name, config, _) in &expected {
        create_consumer(&mut old, "S", name, &merged(json!({"ack_wait": 3600 * SECOND}), config));
    }
    for name in ["unread", "begun"] {
        create_consumer(&mut old, "S", name, &expected[6].1);
    }
    fill(&mut old, "S.a", [7]);
    fill(&mut old, "S.b", [8]);
    for (name, _, seqs) in &expected {
        assert_eq!(fetch(&mut old, "S", name).0, seqs[0], "{name}");
    }
    // Deliveries that are repeated do not move the start back.
    let (_, reply) = fetch(&mut old, "S", "new");
    old.reply_to(&reply, &[], "-NAK", ELECTION).expect("a confirmation");
    assert_eq!((fetch(&mut old, "S", "new").0, consume(&mut old, "S", "begun")), (8, 2));

    let output = Run::spawn(&origin[0].url(), &sides.target.url(), &SWITCH).ends_with(0);
    assert!(output.contains("S: new had not acknowledged 2 messages, and goes on after 6"), "{output}");
    assert!(output.contains("not kept: consumer once: skipping older messages"), "{output}");
    fill(&mut new, "S.a", [9]);
    for (name, _, seqs) in expected {
        assert_eq!(consume_upto(&mut new, "S", name, 9), seqs, "{name}");
    }
    assert_eq!(consume_upto(&mut new, "S", "unread", 9), [2, 4, 6, 7, 8, 9]);
    assert_eq!(consume_upto(&mut new, "S", "begun", 9), [4, 6, 7, 8, 9]);
}

#[test]
fn an_inactive_threshold_begins_with_the_first_client_in_leat() {
    let (sides, mut target) = (Sides::start(), Cluster::start(&[1; 3]));
    let ([mut old, _], mut worker) = (sides.callers(), sides.origin.client());
    worker.subscribe("pushed.MAIL", "1");
    worker.subscribe("pushed.BRIEF", "2");
    for stream in ["MAIL", "BRIEF"] {
        create(&mut old, stream, &json!({"retention": "interest"}));
        let config = json!({"deliver_subject": format!("pushed.{stream}"), "inactive_threshold": SECOND});
        create_consumer(&mut old, stream, "push", &config);
        fill(&mut old, &format!("{stream}.a"), 1..=3);
    }
    create_consumer(&mut old, "MAIL", "pull", &json!({"filter_subject": "MAIL.b", "inactive_threshold": SECOND}));
    old.send("$JS.API.CONSUMER.MSG.NEXT.MAIL.pull", &[], r#"{"batch":1}"#);
    for more in [["MAIL", "--replicas=3"], ["BRIEF", "--keep-consumers=0s"]] {
        Run::spawn(&sides.origin.url(), &target.urls(), &[&SWITCH[..], &more].concat()).ends_with(0);
    }
    let outlast_threshold = |new: &mut Caller| {
        create_consumer(new, "MAIL", "clock", &json!({"filter_subject": "MAIL.c", "inactive_threshold": 2 * SECOND}));
        wait_until("a later consumer has expired", ELECTION, || !has_consumer(new, "MAIL", "clock"));
        assert!(has_consumer(new, "MAIL", "push") && has_consumer(new, "MAIL", "pull"));
        assert_eq!(info(new, "MAIL")["state"]["messages"], 3);
    };
    let mut new = target.caller(0);
    new.expect("CONSUMER.PAUSE.MAIL.pull", &json!({}));
    outlast_threshold(&mut new);
    wait_until("a consumer that is not kept has expired", ELECTION, || !has_consumer(&mut new, "BRIEF", "push"));
    let leader = target.await_current("MAIL");
    target.kill(leader);
    target.restart(leader);
    target.make_leader("MAIL", leader);
    let mut new = target.caller(0);
    outlast_threshold(&mut new);

    assert_eq!(consumer_info(&mut new, "MAIL", "pull")["config"]["inactive_threshold"], SECOND);
    fill(&mut new, "MAIL.b", [4]);
    assert_eq!(consume(&mut new, "MAIL", "pull"), 4);
    wait_until("it expires after its client has left", ELECTION, || !has_consumer(&mut new, "MAIL", "pull"));
}

#[test]
fn the_pause_of_an_owner_ends_on_one_side_only() {
    if reference_version() < (2, 11) {
        skip("needs nats-server 2.11");
    }
    let sides = Sides::start();
    let [mut old, mut new] = sides.callers();
    create(&mut old, "S", &json!({}));
    fill(&mut old, "S.a", [1]);
    let after = |seconds| format!("{:.0}", Timestamp::now() + SignedDuration::from_secs(seconds));
    let pauses = [("soon", after(4)), ("later", after(3600)), ("never", "2222-02-22T00:00:00Z".to_owned())];
    for (name, until) in &pauses {
        create_consumer(&mut old, "S", name, &json!({"pause_until": until}));
    }
    let assert_pauses = |side: &mut Caller| {
        for (name, until) in &pauses {
            assert_eq!(consumer_info(side, "S", name)["config"]["pause_until"], **until, "{name}");
        }
    };
    kill_switch(&sides, PROMOTION);
    sides.spawn(&["cancel"]).ends_with(0);
    assert_pauses(&mut old);
    assert_eq!(info(&mut new, "S")["state"]["consumer_count"], 0);

    kill_switch(&sides, PROMOTION);
    create_consumer(&mut old, "S", "meanwhile", &json!({}));
    sides.switch();
    assert_pauses(&mut new);
    for name in ["soon", "meanwhile"] {
        assert_eq!(consume(&mut new, "S", name), 1);
        assert_eq!(consumer_info(&mut old, "S", name)["paused"], true, "{name}");
    }
}

#[test]
fn sources_whose_last_copies_are_gone_repeat_nothing() {
    let mut sides = Sides::start();
    let [mut old, _] = sides.callers();
    create(&mut old, "A", &json!({}));
    create(&mut old, "B", &json!({}));
    let (a, b) = (json!({"name": "A", "filter_subject": "A.job"}), json!({"name": "B"}));
    let copies = [
        ("STUCK", json!({"retention": "workqueue", "sources": [a]})),
        ("EMPTY", json!({"retention": "interest", "sources": [a, b], "subjects": null})),
        ("BUSY", json!({"retention": "workqueue", "sources": [a], "subjects": null, "max_msgs": 3, "discard": "new"})),
        ("AGED", json!({"sources": [a, b], "subjects": null, "max_msgs": 3})),
    ];
    for (name, config) in &copies {
        create(&mut old, name, config);
        create_consumer(&mut old, name, "c", &json!({}));
    }
    fill(&mut old, "B.job", [0]);
    ["EMPTY", "AGED"].iter().for_each(|name| await_state(&mut old, name, "last_seq", 1));
    fill(&mut old, "A.job", 1..=3);
    fill(&mut old, "A.other", [4]);
    assert_eq!((fetch(&mut old, "STUCK", "c").0, consume_upto(&mut old, "STUCK", "c", 3)), (1, vec![2, 3]));
    assert_eq!((consume(&mut old, "BUSY", "c"), consume_upto(&mut old, "EMPTY", "c", 4).len()), (1, 4));
    for (name, count) in [("STUCK", 1), ("EMPTY", 0), ("BUSY", 2)] {
        await_state(&mut old, name, "messages", count);
    }
    await_state(&mut old, "AGED", "last_seq", 4);
    sides.spawn(&[&SWITCH[..], &["--except=STUCK"]].concat()).ends_with(0);
    // The only stream that is left is interrupted once it has its positions.
    kill_switch(&sides, PROMOTION);
    sides.target.restart_same_port();
    sides.switch();

    let [_, mut new] = sides.callers();
    fill(&mut new, "A.job", [5]);
    assert_eq!(texts_upto(&mut new, "STUCK", "A.job5"), ["A.job1", "A.job5"]);
    assert_eq!(texts_upto(&mut new, "BUSY", "A.job5"), ["A.job2", "A.job3", "A.job5"]);
    ["EMPTY", "AGED"].iter().for_each(|name| _ = texts_upto(&mut new, name, "A.job5"));
    fill(&mut new, "B.job", [6]);
    assert_eq!(texts_upto(&mut new, "EMPTY", "B.job6"), ["A.job5", "B.job6"]);
    assert_eq!(texts_upto(&mut new, "AGED", "B.job6"), ["A.job3", "A.job5", "B.job6"]);
    assert_eq!(
        ["STUCK", "EMPTY", "BUSY", "AGED"].map(|name| info(&mut new, name)["state"]["last_seq"].take()),
        [4, 6, 4, 6]
    );
}

#[test]
fn a_queue_goes_on_with_an_external_source_and_with_another_queue() {
    if reference_version() < (2, 14) {
        skip("needs nats-server 2.14");
    }
    let config = Config::new(
        r#"accounts {
          FAR { jetstream: enabled, users: [{ user: far, password: far }]
            exports: [{ service: "$JS.API.>" }, { service: "FAR.>" }, { stream: "copies.>" }] }
          APP { jetstream: enabled, users: [{ user: app, password: app }]
            imports: [{ service: { account: FAR, subject: "$JS.API.>" }, to: "far.API.>" },
              { service: { account: FAR, subject: "FAR.>" } }, { stream: { account: FAR, subject: "copies.>" } }] }
        }
        no_auth_user: app"#,
    );
    let sides =
        Sides::start_with(|origin| origin.args(&["-c", config.path()]), |target| target.args(&["-c", config.path()]));
    let [mut old, mut new] = sides.callers();
    old.insist("far.API.STREAM.CREATE.FAR", &[], r#"{"name": "FAR", "subjects": ["FAR.>"]}"#);
    fill(&mut old, "FAR.a", 1..=2);
    create(&mut old, "QUEUE", &json!({"retention": "workqueue"}));
    let sources = json!([{"name": "FAR", "external": {"api": "far.API", "deliver": "copies"}}, {"name": "QUEUE"}]);
    create(&mut old, "JOBS", &json!({"retention": "workqueue", "sources": sources}));
    create_consumer(&mut old, "JOBS", "c", &json!({}));
    await_state(&mut old, "JOBS", "last_seq", 2);
    fill(&mut old, "QUEUE.a", 1..=2);
    consume_upto(&mut old, "JOBS", "c", 4);
    await_state(&mut old, "JOBS", "messages", 0);
    let [from, to] = [&sides.origin, &sides.target].map(|side| format!("far:far@{}", side.addr()));
    Run::spawn(&from, &to, &SWITCH).ends_with(0);
    sides.switch();

    for subject in ["FAR.a", "QUEUE.a"] {
        fill(&mut new, subject, [3]);
        texts_upto(&mut new, "JOBS", &format!("{subject}3"));
    }
    assert_eq!(texts_upto(&mut new, "JOBS", "QUEUE.a3"), ["FAR.a3", "QUEUE.a3"]);
    await_state(&mut new, "QUEUE", "messages", 0);
}

/// Its last copy is gone, and the next one may be waiting for room, which only the `seq` of newer servers shows.
#[test]
fn a_full_queue_is_switched_only_if_it_shows_the_position_of_its_source() {
    let sides = Sides::start();
    let [mut old, mut new] = sides.callers();
    create(&mut old, "A", &json!({}));
    create(
        &mut old,
        "JOBS",
        &json!({"retention": "workqueue", "sources": [{"name": "A"}], "max_msgs": 2, "discard": "new"}),
    );
    create_consumer(&mut old, "JOBS", "c", &json!({"ack_wait": 3600 * SECOND}));
    fill(&mut old, "A.job", 1..=2);
    let (_, first) = fetch(&mut old, "JOBS", "c");
    assert_eq!(consume(&mut old, "JOBS", "c"), 2);
    await_state(&mut old, "JOBS", "messages", 1);
    fill(&mut old, "JOBS.own", [1]);
    if info(&mut old, "JOBS")["sources"][0]["seq"].is_null() {
        let output = sides.spawn(&SWITCH).ends_with(1);
        assert!(
            output.contains("how far it has copied A, and would repeat jobs: let its workers make room"),
            "{output}"
        );
        old.reply_to(&first, &[], "+ACK", ELECTION).expect("a confirmation");
        assert_eq!(consume(&mut old, "JOBS", "c"), 3);
        await_state(&mut old, "JOBS", "messages", 0);
        sides.switch();
        fill(&mut new, "A.job", [3]);
    } else {
        fill(&mut old, "A.job", [3]);
        sides.switch();
        assert_eq!(consume_upto(&mut new, "JOBS", "c", 3), [1, 3]);
    }
    assert_eq!(texts_upto(&mut new, "JOBS", "A.job3"), ["A.job3"]);
}

#[test]
fn a_switch_that_fails_leaves_the_consumers_of_a_stream_that_is_no_copy_any_more() {
    if reference_version() < (2, 11) {
        skip("needs nats-server 2.11");
    }
    let sides = Sides::start();
    let [mut old, mut new] = sides.callers();
    create(&mut old, "S", &json!({}));
    create_consumer(&mut old, "S", "c", &json!({}));
    fill(&mut old, "S.a", [1]);
    let (_, ack) = fetch(&mut old, "S", "c");
    let run = sides.spawn(&["switch", "--ack-timeout=60s", PATIENT]);
    wait_until("the switch waits", ELECTION, || consumer_info(&mut old, "S", "c")["paused"] == true);
    new.expect("STREAM.UPDATE.S", &json!({"name": "S", "subjects": ["S.>"]}));
    create_consumer(&mut new, "S", "own", &json!({}));
    old.reply_to(&ack, &[], "+ACK", ELECTION).expect("a confirmation");
    assert!(run.ends_with(1).contains("somebody else has changed the copy"));
    assert!(has_consumer(&mut new, "S", "own"));
}

#[test]
fn an_interest_stream_keeps_its_messages_for_copies_that_are_switched_later() {
    let sides = Sides::start();
    let [mut old, mut new] = sides.callers();
    create(&mut old, "NEWS", &json!({"retention": "interest", "max_consumers": 2}));
    create(&mut old, "MIRROR", &json!({"subjects": null, "mirror": {"name": "NEWS"}}));
    create(&mut old, "SOURCED", &json!({"subjects": null, "sources": [{"name": "NEWS"}]}));
    kill_switch(&sides, Before::Target("STREAM.UPDATE.MIRROR"));
    fill(&mut new, "NEWS.a", 1..=2);
    sides.switch();
    for copy in ["MIRROR", "SOURCED"] {
        assert_eq!(texts_upto(&mut new, copy, "NEWS.a2"), ["NEWS.a1", "NEWS.a2"]);
    }
    await_state(&mut new, "NEWS", "messages", 0);
}
