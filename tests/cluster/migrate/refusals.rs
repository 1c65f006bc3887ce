//! What is in the way is named, and the origin goes on serving.

use serde_json::{Value, json};

use super::{PATIENT, Run, Sides, consume, create, create_consumer, fetch, fill, info};
use crate::cluster::nodes::reference_version;
use crate::harness::skip;
use crate::support::TIMEOUT;

#[test]
fn a_plan_names_obstacles_and_changes_nothing() {
    let sides = Sides::start();
    let [mut old, mut new] = sides.callers();
    for stream in ["FREE", "TAKEN", "OVERLAPS"] {
        create(&mut old, stream, &json!({}));
    }
    create(&mut new, "TAKEN", &json!({}));
    create(&mut new, "OTHER", &json!({"subjects": ["OVERLAPS.a"]}));
    let output = sides.spawn(&["switch"]).ends_with(1);
    for line in [
        "TAKEN: 0 messages (0 B), 0 consumers\n  cannot be moved: Leat has a stream of this name",
        "cannot be moved: its subject OVERLAPS.> overlaps with the stream OTHER in Leat",
        "leat: cannot move OVERLAPS, TAKEN",
    ] {
        assert!(output.contains(line), "{output}");
    }
    let output = sides.spawn(&["plan", "--except=TAKEN", "--except=OVERLAPS"]).ends_with(0);
    assert_eq!(output, "Plan for 1 stream:\nFREE: 0 messages (0 B), 0 consumers\n");
    assert_eq!(new.expect("STREAM.NAMES", &Value::Null)["total"], 2);

    assert!(sides.spawn(&["plan", "NONE"]).ends_with(1).contains("the origin has no stream \"NONE\""));
    let reversed = Run::spawn(&sides.target.url(), &sides.origin.url(), &["plan"]);
    assert!(reversed.ends_with(1).contains("is no Leat"));
    assert!(sides.spawn(&["move"]).ends_with(2).contains("possible values: plan, copy, switch, cancel"));
}

#[test]
fn a_copy_that_differs_is_not_switched() {
    let sides = Sides::start();
    let [mut old, mut new] = sides.callers();
    create(&mut old, "S", &json!({}));
    fill(&mut old, "S.a", 1..=3);
    sides.spawn(&["copy"]).ends_with(0);
    new.expect("STREAM.MSG.DELETE.S", &json!({"seq": 2}));
    let output = sides.spawn(&["switch"]).ends_with(1);
    assert!(output.contains("S: the copy differs: it lacks message 2"), "{output}");
    assert_eq!(old.store("S.a", "more"), 4);

    // Nothing but archives gets into a copy.
    let token = info(&mut new, "S")["config"]["metadata"]["leat.migrate.copy"].take();
    let feed = format!("$JS.SNAPSHOT.MIGRATE.S.{}", token.as_str().expect("a token"));
    assert_eq!(new.attempt(&format!("{feed}.7"), &[], "x", TIMEOUT), Some(json!("lost")));
    let refusal = new.attempt(&format!("{feed}.0"), &[], "\u{1}\u{1}\0\0junk", TIMEOUT);
    assert_eq!(refusal, Some(json!({"refused": "the data is damaged"})));

    new.expect("STREAM.DELETE.S", &Value::Null);
    sides.switch();
    assert_eq!(new.store("S.a", "most"), 5);
}

#[test]
fn a_stream_that_denies_removals_takes_no_archives() {
    let sides = Sides::start();
    let [_, mut new] = sides.callers();
    for (name, flag, answer) in
        [("A", "deny_delete", Some(json!("lost"))), ("B", "deny_delete", None), ("C", "deny_purge", None)]
    {
        create(&mut new, name, &json!({flag: answer.is_none(), "metadata": {"leat.migrate.copy": "t"}}));
        assert_eq!(new.attempt(&format!("$JS.SNAPSHOT.MIGRATE.{name}.t.7"), &[], "x", TIMEOUT), answer, "{name}");
    }
}

#[test]
fn a_promotion_that_leat_refuses_gives_the_stream_back() {
    if reference_version() < (2, 11) {
        skip("needs nats-server 2.11");
    }
    let sides = Sides::start();
    let [mut old, mut new] = sides.callers();
    create(&mut old, "S", &json!({}));
    fill(&mut old, "S.a", 1..=3);
    create_consumer(&mut old, "S", "c", &json!({}));
    // The switch waits for this acknowledgement, after it has made its plan.
    let (_, ack) = fetch(&mut old, "S", "c");
    let mut run = sides.spawn(&["switch", "--ack-timeout=60s", PATIENT]);
    run.await_output("copied and compared");
    create(&mut new, "OTHER", &json!({"subjects": ["S.a"]}));
    old.reply_to(&ack, &[], "+ACK", TIMEOUT);
    let output = run.ends_with(1);
    assert!(output.contains("subjects overlap") && output.contains("It stays with the origin"), "{output}");
    assert_eq!((old.store("S.a", "more"), consume(&mut old, "S", "c")), (4, 2));
}
