//! Streams are updated, deleted and created again while they copy or are copied.

use super::*;

#[test]
fn sources_come_and_go_without_harm_to_the_others() {
    three_ways(|way| {
        let mut pair = Pair::start(way);
        pair.origin.create("O", "interest");
        pair.origin.create("P", "workqueue");
        let config = |names: &[&str]| json!({"name": "C", "sources": names.iter().map(|name| external(name, &Value::Null)).collect::<Vec<_>>()});
        pair.copier.copy("C", config(&["O"]));
        pair.copier.await_joined("C");
        for (round, names) in (0..).zip([&["O", "P"][..], &["O"], &["O", "P"]]) {
            pair.origin.publish(&numbered("O", round * 20 + 1..=round * 20 + 10));
            pair.copier.api.expect("STREAM.UPDATE.C", &config(names));
            pair.origin.publish(&numbered("O", round * 20 + 11..=round * 20 + 20));
        }
        pair.copier.await_subjects("C", &numbered("O", 1..=60));
        pair.origin.await_messages("O", 0);
    });
}

/// The link is down, so no source joins between the updates.
#[test]
fn sources_that_are_merged_or_come_back_lose_nothing() {
    let narrow = ["O.a.1", "O.a.2", "O.b.1", "O.b.2"];
    let config = |filters: &[&str]| {
        let sources = filters.iter().map(|filter| external("O", &json!({"filter_subject": filter})));
        json!({"name": "C", "sources": sources.collect::<Vec<_>>()})
    };
    let mut pair = Pair::start(LEAT_FROM_LEAT);
    pair.origin.create("O", "interest");
    pair.copier.copy("C", config(&narrow));
    for (round, updates) in (1..).zip([[&["O.>"][..], &narrow], [&narrow, &["O.a.*", "O.b.*"]]]) {
        pair.copier.await_joined("C");
        pair.disconnect();
        pair.origin.publish(&narrow.map(str::to_owned));
        for filters in updates {
            pair.copier.api.expect("STREAM.UPDATE.C", &config(filters));
        }
        pair.reconnect();
        pair.copier.await_messages("C", round * 4);
        pair.origin.await_messages("O", 0);
        pair.origin.await_that("O", "has one for each", |origin| origin.consumers("O").len() == updates[1].len());
    }
}

/// No source joins before the last update of each round, and the copy is killed before that.
#[test]
fn removed_sources_hold_messages_until_all_others_have_joined() {
    let source = |name: &&str| match *name {
        "C" => external("O", &json!({"consumer": {"name": "C", "deliver_subject": "to.copy"}})),
        "mistyped" => json!({"name": "O", "external": {"api": "$JS.orign.API"}}),
        filter => external("O", &json!({"filter_subject": filter})),
    };
    let config = |names: &[&str]| json!({"name": "C", "sources": names.iter().map(source).collect::<Vec<_>>()});
    let rounds: [&[&[&str]]; 4] =
        [&[&["mistyped"]], &[&["O.a.1", "O.b.1", "O.*.*"], &["O.*.*"]], &[&["O.>"], &["O.*.1"]], &[&["C"]]];
    side_by_side(rounds, |updates| {
        let mut pair = Pair::start(LEAT_FROM_LEAT);
        pair.origin.create("O", "interest");
        pair.copier.copy("C", config(&["O.a.1", "O.b.1"]));
        pair.copier.await_joined("C");
        pair.disconnect();
        let subjects = ["O.a.1", "O.b.1"].map(str::to_owned);
        pair.origin.publish(&subjects);
        for names in updates {
            pair.copier.api.expect("STREAM.UPDATE.C", &config(names));
        }
        pair.copier.restart(libc::SIGKILL);
        pair.reconnect();
        if let [["C" | "mistyped"]] = updates {
            pair.copier.await_that("C", "cannot join", |copier| !copier.origins("C")[0]["error"].is_null());
        }
        if updates[0] == ["mistyped"] {
            pair.copier.api.expect("STREAM.UPDATE.C", &config(&["O.>"]));
        } else if updates[0] == ["C"] {
            let config = json!({
                "durable_name": "C", "deliver_subject": "to.copy", "ack_policy": "flow_control", "flow_control": true,
                "idle_heartbeat": 1_000_000_000,
            });
            pair.origin.api.expect("CONSUMER.CREATE.O.C", &json!({"stream_name": "O", "config": config}));
        }
        pair.copier.await_subjects("C", &subjects);
        pair.origin.await_that("O", "has one consumer", |origin| origin.consumers("O").len() == 1);
        pair.origin.await_messages("O", 0);
    });
}

#[test]
fn the_consumer_of_a_source_that_is_removed_during_an_outage_is_deleted_after_it() {
    where_leat_copies(|way| {
        let mut pair = Pair::start(way);
        pair.origin.create("O", "interest");
        pair.copier.copy("C", json!({"subjects": ["C"], "sources": [external("O", &Value::Null)]}));
        pair.copier.await_joined("C");
        pair.disconnect();
        pair.copier.api.expect("STREAM.UPDATE.C", &json!({"name": "C", "subjects": ["C"]}));
        pair.copier.restart(libc::SIGKILL);
        pair.reconnect();
        pair.origin.await_that("O", "has no consumer", |origin| origin.consumers("O").is_empty());
    });
}

/// A source begins anew. A mirror has used the numbers of the new jobs, so the queue must keep them.
fn the_queue_is_created_again(way: Way) {
    let mut pair = Pair::start(way);
    let streams = Streams::joined(&mut pair, &["workqueue"]);
    streams.publish(&mut pair.origin, 1..=5);
    streams.await_copied(&mut pair, 5);
    pair.disconnect();
    for name in streams.names() {
        pair.origin.api.expect(&format!("STREAM.DELETE.{name}"), &Value::Null);
        pair.origin.create(name, "workqueue");
    }
    streams.publish(&mut pair.origin, 6..=8);
    pair.reconnect();
    pair.copier.await_subjects("S-workqueue", &numbered("S-workqueue", 1..=8));
    pair.origin.await_messages("S-workqueue", 0);

    let (name, Pair { origin, copier, .. }) = ("M-workqueue", &mut pair);
    copier.await_that(name, "has met the new queue", |copier| {
        let is_done = |consumer: &Value| consumer["num_pending"] == 0 && consumer["num_ack_pending"] == 0;
        let refuses = copier.origins(name)[0]["error"].to_string().contains("again");
        refuses || origin.consumers(name).iter().any(is_done)
    });
    let jobs = [origin.subjects(name), copier.subjects(name)].concat();
    assert!(numbered(name, 6..=8).iter().all(|job| jobs.contains(job)), "{jobs:?}");
}

#[test]
fn leat_loses_no_job_of_a_queue_that_is_created_again() {
    where_leat_copies(the_queue_is_created_again);
}

#[test]
#[ignore = "waits for timeouts of the reference"]
fn the_reference_loses_no_job_of_a_queue_that_is_created_again() {
    // Older sources do not notice it.
    if crate::cluster::nodes::reference_version() >= (2, 15) {
        the_queue_is_created_again(REFERENCE_FROM_LEAT);
    }
}

#[test]
fn the_consumer_of_a_copy_is_listed_and_can_be_removed() {
    three_ways(|way| {
        if !way.acknowledges() {
            return;
        }
        let mut pair = Pair::start(way);
        let streams = Streams::joined(&mut pair, &RETENTIONS);
        for (name, retention) in &streams.0 {
            let count = usize::from(*retention != "limits");
            pair.origin.await_that(name, &format!("lists {count}"), |origin| origin.consumers(name).len() == count);
        }
        // A copy that is deleted takes its consumer along.
        for name in ["M-workqueue", "S-workqueue"] {
            pair.copier.api.expect(&format!("STREAM.DELETE.{name}"), &Value::Null);
            pair.origin.await_that(name, "has no consumer", |origin| origin.consumers(name).is_empty());
        }
        // That of a server that has gone for good holds messages until an operator removes it.
        pair.disconnect();
        for name in ["M-interest", "S-interest"] {
            pair.origin.publish(&numbered(name, 1..=3));
            // The reference counts them for its consumers after it has acknowledged them.
            pair.origin.await_that(name, "has 3 pending", |origin| origin.consumers(name)[0]["num_pending"] == 3);
            assert_eq!(pair.origin.api.messages(name), 3);
            let consumer = pair.origin.consumers(name).remove(0);
            let call = format!("CONSUMER.DELETE.{name}.{}", consumer["name"].as_str().expect("a name"));
            pair.origin.api.expect(&call, &Value::Null);
            pair.origin.await_messages(name, 0);
        }
    });
}
