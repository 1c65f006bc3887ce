//! A source whose start, destinations or prefix are changed neither loses nor repeats a message.

use super::*;
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{TIMEOUT, wait_until};

/// A source of `O` under a prefix that nobody answers. It never joins, so removed sources stay retired.
fn unreachable() -> Value {
    json!({"name": "O", "external": {"api": "$JS.off.API"}})
}

/// A source that copies `O.1` as `<prefix>.1`.
fn renaming(prefix: &str) -> Value {
    external("O", &json!({"subject_transforms": [{"src": "O.>", "dest": format!("{prefix}.>")}]}))
}

fn update(copier: &mut Site, sources: &[Value]) {
    copier.api.expect("STREAM.UPDATE.C", &json!({"name": "C", "sources": sources}));
}

/// Waits until the first source has heard from its origin.
fn await_first_joined(copier: &mut Site) {
    copier.await_that("C", "has joined", |copier| copier.origins("C")[0]["active"].as_i64() >= Some(0));
}

#[test]
fn a_new_start_counts_until_the_first_copy() {
    where_leat_copies(|way| {
        let mut pair = Pair::start(way);
        let retentions = if way.knows_copiers() { &RETENTIONS[..] } else { &["limits", "interest"] };
        let configure = |copier: &mut Site, verb: &str, start: Value| {
            for name in retentions {
                let config = json!({"name": name, "sources": [external(name, &start)]});
                copier.api.expect(&format!("STREAM.{verb}.{name}"), &config);
            }
            retentions.iter().for_each(|name| copier.await_joined(name));
        };
        let publish = |origin: &mut Site, numbers: [u64; 2]| {
            retentions.iter().for_each(|name| origin.publish(&numbered(name, numbers)));
        };
        retentions.iter().for_each(|name| pair.origin.create(name, name));
        configure(&mut pair.copier, "CREATE", json!({"opt_start_seq": 100}));
        configure(&mut pair.copier, "UPDATE", Value::Null);
        publish(&mut pair.origin, [1, 2]);
        retentions.iter().for_each(|name| pair.copier.await_subjects(name, &numbered(name, 1..=2)));
        configure(&mut pair.copier, "UPDATE", json!({"opt_start_seq": 100}));
        publish(&mut pair.origin, [3, 4]);
        for name in retentions {
            pair.copier.await_subjects(name, &numbered(name, 1..=4));
            let count = usize::from(*name != "limits");
            pair.origin.await_that(name, &format!("lists {count}"), |origin| origin.consumers(name).len() == count);
        }
    });
}

/// The link is down and the copy is killed between the update and the next join.
#[test]
fn a_source_with_a_new_start_gets_what_its_old_consumer_holds() {
    let cases = [("workqueue", json!({"opt_start_time": "2099-01-01T00:00:00Z"}), 1), ("interest", Value::Null, 2)];
    side_by_side(cases, |(retention, start, first)| {
        let mut pair = Pair::start(LEAT_FROM_LEAT);
        pair.origin.create("O", retention);
        if retention == "workqueue" {
            pair.origin.publish(&numbered("O", [1]));
        }
        pair.copier.copy("C", json!({"sources": [external("O", &start)]}));
        pair.copier.await_joined("C");
        pair.disconnect();
        let published = pair.origin.api.messages("O");
        pair.origin.publish(&numbered("O", published + 1..=3));
        update(&mut pair.copier, &[external("O", &json!({"opt_start_seq": first}))]);
        pair.copier.restart(libc::SIGKILL);
        pair.reconnect();
        pair.copier.await_subjects("C", &numbered("O", first..=3));
        pair.origin.await_that("O", "has one consumer", |origin| origin.consumers("O").len() == 1);
    });
}

/// The updates come in one piece, and a search waits for the commit of its update, so each finds one unfinished.
#[test]
fn destinations_are_changed_while_the_last_copy_is_sought() {
    let mut pair = Pair::start(LEAT_FROM_LEAT);
    pair.origin.create("O", "limits");
    pair.origin.publish(&numbered("O", 1..=2));
    // Only the headers of its copies tell where the source was.
    pair.copier.copy("C", json!({"sources": [renaming("a")]}));
    pair.copier.await_subjects("C", &numbered("a", 1..=2));
    update(&mut pair.copier, &[]);
    pair.origin.create("P", "limits");
    // The first source has asked for its deletions before this one joins.
    update(&mut pair.copier, &[external("P", &Value::Null)]);
    pair.copier.await_joined("C");
    pair.origin.publish(&numbered("P", 1..=1));
    pair.copier.await_subject("C", "P.1");
    pair.disconnect();

    let updates = ["a", "b", "c"].map(|prefix| {
        let body = json!({"name": "C", "sources": [renaming(prefix)]}).to_string();
        format!("PUB $JS.API.STREAM.UPDATE.C _JS {}\r\n{body}\r\n", body.len())
    });
    pair.copier.api.0.send(updates.concat());
    assert!(pair.copier.api.0.next_msgs(3).iter().all(|answer| !answer.text().contains("err_code")));
    pair.copier.restart(libc::SIGKILL);
    pair.reconnect();
    pair.origin.publish(&numbered("O", [3]));
    pair.copier.await_subjects("C", &["a.1", "a.2", "P.1", "c.3"].map(str::to_owned));
}

#[test]
fn a_source_that_replaces_one_without_a_position_goes_on_behind_its_last_copy() {
    let mut pair = Pair::start(LEAT_FROM_LEAT);
    pair.origin.create("O", "limits");
    pair.origin.publish(&numbered("O", 1..=2));
    pair.copier.copy("C", json!({"sources": [renaming("a")]}));
    pair.copier.await_subjects("C", &numbered("a", 1..=2));
    update(&mut pair.copier, &[]);
    // The first source has asked for its deletions before this one joins.
    pair.origin.create("P", "limits");
    update(&mut pair.copier, &[external("P", &Value::Null)]);
    pair.copier.await_joined("C");
    pair.disconnect();
    update(&mut pair.copier, &[renaming("b")]);
    // Its search has ended when it asks.
    pair.copier.await_that("C", "misses its origin", |copier| !copier.origins("C")[0]["error"].is_null());
    update(&mut pair.copier, &[renaming("a")]);
    pair.reconnect();
    pair.origin.publish(&numbered("O", [3]));
    pair.copier.await_subjects("C", &numbered("a", 1..=3));
}

/// Its copies are purged, so only the retired source knows where it was.
#[test]
fn a_source_that_comes_back_while_it_is_retired_goes_on_where_it_was() {
    let other_filter = external("O", &json!({"filter_subject": "O.other"}));
    // In the second case only its prefix is changed, and changed back.
    let meanwhile = [vec![other_filter, unreachable()], vec![unreachable()]];
    let cases = RETENTIONS.iter().flat_map(|retention| meanwhile.iter().map(move |sources| (*retention, sources)));
    side_by_side(cases, |(retention, sources)| {
        let mut pair = Pair::start(LEAT_FROM_LEAT);
        pair.origin.create("O", retention);
        pair.copier.copy("C", json!({"sources": [external("O", &Value::Null)]}));
        pair.copier.await_joined("C");
        pair.origin.publish(&numbered("O", 1..=2));
        pair.copier.await_messages("C", 2);
        update(&mut pair.copier, sources);
        if sources.len() > 1 {
            await_first_joined(&mut pair.copier);
        }
        pair.copier.api.expect("STREAM.PURGE.C", &Value::Null);
        pair.origin.publish(&numbered("O", 3..=4));
        pair.disconnect();
        pair.copier.restart(libc::SIGKILL);
        // A source with the same filter that never joins has no position to hand on.
        update(&mut pair.copier, &[renaming("a")]);
        update(&mut pair.copier, &[external("O", &Value::Null)]);
        pair.reconnect();
        pair.copier.await_subjects("C", &numbered("O", 3..=4));
        pair.origin.await_messages("O", if retention == "limits" { 4 } else { 0 });
    });
}

#[test]
fn a_work_queue_gives_up_its_jobs_while_a_source_of_its_name_is_out_of_reach() {
    where_leat_copies(|way| {
        let mut pair = Pair::start(way);
        pair.origin.create("O", "workqueue");
        pair.copier.copy("C", json!({"sources": [renaming("a"), unreachable()]}));
        await_first_joined(&mut pair.copier);
        update(&mut pair.copier, &[renaming("b"), unreachable()]);
        await_first_joined(&mut pair.copier);
        pair.origin.await_that("O", "has one consumer", |origin| origin.consumers("O").len() == 1);
        pair.origin.publish(&numbered("O", 1..=3));
        pair.copier.await_subjects("C", &numbered("b", 1..=3));
        pair.origin.await_messages("O", 0);
        update(&mut pair.copier, &[unreachable()]);
        pair.origin.await_that("O", "has no consumer", |origin| origin.consumers("O").is_empty());
    });
}

#[test]
fn a_copy_in_memory_goes_on_when_its_account_is_served_again() {
    let text = |jetstream: &str| {
        let account = format!("A {{ jetstream: {jetstream}, users: [{{ user: a, password: x }}] }}");
        format!("jetstream {{ store_dir: store }}\nno_auth_user: a\naccounts {{ {account} }}")
    };
    let config = Config::new(&text("enabled"));
    let server = config.server().start();
    let mut api = JsApi::new(server.requester());
    api.expect("STREAM.CREATE.O", &json!({"name": "O", "subjects": ["O"]}));
    api.expect("STREAM.CREATE.C", &json!({"name": "C", "storage": "memory", "sources": [{"name": "O"}]}));
    for seq in 1..=2 {
        assert_eq!(api.ask("O", "")["seq"], seq);
        let has_it = || api.expect("STREAM.INFO.C", &Value::Null)["sources"][0]["seq"] == seq;
        wait_until("the message is copied", TIMEOUT, has_it);
        assert_eq!(api.expect("STREAM.PURGE.C", &Value::Null)["purged"], 1);
        for jetstream in ["disabled", "enabled"] {
            assert!(config.reload(&server, &text(jetstream)).contains("Reloaded"));
        }
    }
}
