//! Start positions, transforms and headers of copies. What is expected here is what nats-server does with nats-server.

use super::*;
use crate::cluster::nodes::reference_version;
use crate::support::{TIMEOUT, wait_until};

fn transforms(pairs: &[(&str, &str)]) -> Value {
    json!({"subject_transforms": pairs.iter().map(|(src, dest)| json!({"src": src, "dest": dest})).collect::<Vec<_>>()})
}

fn sorted(mut subjects: Vec<String>) -> Vec<String> {
    subjects.sort_unstable();
    subjects
}

/// A work queue keeps what lies before the start. The interest streams have another consumer, which keeps everything.
fn copies_begin_at(start: fn(&mut Site) -> Value) {
    three_ways(|way| {
        let mut pair = Pair::start(way);
        let streams =
            Streams::create(&mut pair.origin, if way.knows_copiers() { &RETENTIONS } else { &["limits", "interest"] });
        for name in streams.names().filter(|name| name.ends_with("interest")) {
            assert_eq!(pair.origin.api.create_consumer(name, "reader", &Value::Null)["error"], Value::Null);
        }
        streams.publish(&mut pair.origin, 1..=2);
        streams.publish(&mut pair.origin, 3..=5);
        streams.copy(&mut pair.copier, &start(&mut pair.origin));
        for (name, retention) in &streams.0 {
            pair.copier.await_subjects(name, &numbered(name, 3..=5));
            let left = if *retention == "workqueue" { 2 } else { 5 };
            pair.origin.await_messages(name, left);
            assert_eq!(pair.origin.subjects(name), numbered(name, 1..=left));
        }
    });
}

#[test]
fn copies_begin_at_a_sequence_number() {
    copies_begin_at(|_| json!({"opt_start_seq": 3}));
}

#[test]
fn copies_begin_at_a_time() {
    // That of the first message of the second round.
    copies_begin_at(
        |origin| json!({"opt_start_time": origin.api.expect("STREAM.MSG.GET.M-limits", &json!({"seq": 3}))["message"]["time"]}),
    );
}

fn two_sources_have_one_filter(way: Way) {
    let mut pair = Pair::start(way);
    let retentions = || way.safe_retentions().iter().filter(|kept| way.knows_copiers() || **kept != "workqueue");
    for retention in retentions() {
        pair.origin.create(retention, retention);
        let filter = format!("{retention}.>");
        let sources = ["a.>", "b.>"].map(|dest| external(retention, &transforms(&[(&filter, dest)])));
        pair.copier.copy(retention, json!({"sources": sources}));
        pair.copier.await_joined(retention);
    }
    for (first, last) in [(1, 3), (4, 6)] {
        if first > 1 {
            pair.copier.restart(libc::SIGTERM);
        }
        for name in retentions() {
            pair.origin.publish(&numbered(name, first..=last));
        }
        for name in retentions() {
            ["a", "b"].iter().for_each(|dest| pair.copier.await_subject(name, &format!("{dest}.{last}")));
            assert_eq!(sorted(pair.copier.subjects(name)), [numbered("a", 1..=last), numbered("b", 1..=last)].concat());
        }
    }
}

#[test]
fn leat_keeps_two_sources_with_one_filter_apart() {
    where_leat_copies(two_sources_have_one_filter);
}

#[test]
#[ignore = "waits for timeouts of the reference"]
fn the_reference_keeps_two_sources_with_one_filter_apart() {
    two_sources_have_one_filter(REFERENCE_FROM_LEAT);
}

#[test]
fn transforms_choose_and_rename() {
    three_ways(|way| {
        let mut pair = Pair::start(way);
        pair.origin.create("O", "limits");
        pair.origin.publish(&["O.a.1", "O.b.2", "O.c.3", "O.a.4"].map(String::from));
        let origin = external("O", &transforms(&[("O.a.*", "x.{{wildcard(1)}}"), ("O.c.*", "")]));
        pair.copier.copy("M", json!({"mirror": origin}));
        pair.copier.copy("S", json!({"sources": [origin]}));
        for (name, last_seq) in [("M", 4), ("S", 3)] {
            pair.copier.await_subjects(name, &["x.1", "O.c.3", "x.4"].map(String::from));
            assert_eq!(pair.copier.api.stream_state(name)["last_seq"], last_seq, "{name}");
        }
    });
}

#[test]
fn transforms_may_overlap_only_in_part_and_only_in_a_source() {
    three_ways(|way| {
        let mut pair = Pair::start(way);
        let cases = [("O.a.*", "O.a.*"), ("O.a.*", "O.>"), ("O.a.*", "O.*.b")];
        let errors = (0..).zip(cases).map(|(number, (one, other))| {
            let origin = external("O", &transforms(&[(one, ""), (other, "")]));
            [("mirror", origin.clone()), ("sources", json!([origin]))].map(|(key, value)| {
                let name = format!("{key}{number}");
                let answer =
                    pair.copier.api.request(&format!("STREAM.CREATE.{name}"), &json!({"name": name, key: value}));
                crate::support::js_api::error_of(&answer)
            })
        });
        let errors: Vec<_> = errors.collect();
        if way.copier != Reference || reference_version() >= (2, 15) {
            assert_eq!(errors, [[10152, 10147], [10152, 10147], [10152, 0]]);
        }
    });
}

#[test]
fn a_source_drops_repeated_ids_and_a_mirror_does_not() {
    three_ways(|way| {
        // Older versions of the reference treat ids in other ways.
        if way.copier == Reference && reference_version() < (2, 15) {
            return;
        }
        let mut pair = Pair::start(way);
        let window = json!({"name": "O", "subjects": ["O.>"], "duplicate_window": 100_000_000});
        pair.origin.api.expect("STREAM.CREATE.O", &window);
        for number in 1..=2 {
            pair.origin.await_that("O", "takes the id", |origin| {
                origin.api.ask_with(&format!("O.{number}"), &["Nats-Msg-Id: a"], "")["seq"] == number
            });
        }
        pair.origin.publish(&numbered("O", 3..=3));
        let (origin, window) = (external("O", &Value::Null), 60_000_000_000_i64);
        pair.copier.copy("M", json!({"mirror": origin, "duplicate_window": window}));
        pair.copier.copy("S", json!({"sources": [origin], "duplicate_window": window}));
        pair.copier.copy("D", json!({"sources": [origin]}));
        pair.copier.await_subjects("S", &numbered("O", [1, 3]));
        pair.copier.await_subjects("M", &numbered("O", 1..=3));
        pair.copier.await_subjects("D", &numbered("O", 1..=3));
        assert!(pair.copier.contents("S")[0].1.contains("Nats-Msg-Id: a\r\n"));
    });
}

#[test]
fn a_copy_expires_by_its_header_only_in_a_stream_that_allows_it() {
    three_ways(|way| {
        if (way.copier == Reference || way.origin == Reference) && reference_version() < (2, 11) {
            return;
        }
        let mut pair = Pair::start(way);
        pair.origin.api.expect("STREAM.CREATE.O", &json!({"name": "O", "subjects": ["O.>"], "allow_msg_ttl": true}));
        let origin = external("O", &Value::Null);
        let copies = [("M", false), ("S", false), ("M-ttl", true), ("S-ttl", true)];
        for (name, allows) in copies {
            let (key, value) =
                if name.starts_with('M') { ("mirror", origin.clone()) } else { ("sources", json!([origin])) };
            pair.copier.copy(name, json!({key: value, "allow_msg_ttl": allows}));
            pair.copier.await_joined(name);
        }
        let has_header =
            |site: &mut Site, name| site.contents(name).iter().any(|(_, it)| it.contains("Nats-TTL: 2s\r\n"));
        // On a slow machine the origin may drop a message before it has sent it.
        let mut number = 0;
        wait_until("a message with the header is copied", TIMEOUT, || {
            number += 1;
            pair.origin.api.ask_with("O.brief", &["Nats-TTL: 2s"], "");
            pair.origin.publish(&numbered("O", [number]));
            copies.iter().for_each(|(name, _)| pair.copier.await_subject(name, &format!("O.{number}")));
            ["M", "S"].into_iter().all(|name| has_header(&mut pair.copier, name))
        });
        ["M-ttl", "S-ttl"].iter().for_each(|name| pair.copier.await_messages(name, number));
        assert!(["M", "S"].into_iter().all(|name| has_header(&mut pair.copier, name)));
    });
}

#[test]
fn a_stream_and_its_mirror_are_two_sources_unless_that_looks_like_a_cycle() {
    three_ways(|way| {
        let mut pair = Pair::start(way);
        pair.origin.create("O", "limits");
        pair.origin.copy("M", json!({"mirror": {"name": "O"}}));
        pair.origin.publish(&numbered("O", 1..=2));
        let stream_first = json!({"name": "BOTH", "sources": [{"name": "O"}, {"name": "M"}]});
        assert_eq!(pair.origin.api.refusal("STREAM.CREATE.BOTH", &stream_first).0, 10052);
        pair.origin.copy("BOTH", json!({"sources": [{"name": "M"}, {"name": "O"}]}));
        pair.copier.copy("BOTH", json!({"sources": [external("O", &Value::Null), external("M", &Value::Null)]}));
        for site in [&mut pair.origin, &mut pair.copier] {
            site.await_messages("BOTH", 4);
            assert_eq!(sorted(site.subjects("BOTH")), numbered("O", [1, 1, 2, 2]));
        }
    });
}
