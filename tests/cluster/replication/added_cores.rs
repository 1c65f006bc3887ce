//! A server of a cluster that gets more cores keeps each replica once, and its frames find it.

use std::fs;

use serde_json::{Value, json};

use super::{contents, create, fill, texts};
use crate::support::cluster::Cluster;
use crate::support::skip_on_peer;

fn names(prefix: &str) -> Vec<String> {
    (0..4).map(|number| format!("{prefix}{number}")).collect()
}

/// Streams are created before the server stops, while it is away, and when it has more logs.
#[test]
fn replicas_of_before_and_after_are_current() {
    skip_on_peer("it has no logs");
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let grown = cluster.others(cluster.await_meta_leader())[0];
    let mut caller = cluster.caller(cluster.await_meta_leader());
    let mut add = |prefix| {
        for stream in names(prefix) {
            create(&mut caller, &stream, &json!({}));
            fill(&mut caller, &stream, 1..=1);
        }
    };
    add("OLD");
    cluster.stop(grown, libc::SIGINT);
    add("AWAY");
    cluster.restart_with_shards(grown, 3);
    cluster[grown].await_stderr("The store has grown from 1 to 3 logs");
    cluster.await_healthy();
    add("NEW");
    for stream in ["OLD", "AWAY", "NEW"].into_iter().flat_map(names) {
        cluster.make_leader(&stream, grown);
        let mut caller = cluster.caller(grown);
        fill(&mut caller, &stream, 2..=2);
        assert_eq!(contents(&mut caller, &stream), texts(1..=2), "{stream}");
    }
}

/// The second of two logs is emptied for one start with more cores, which creates its streams again, some in new logs.
#[test]
fn a_log_that_is_put_back_leaves_each_stream_once() {
    skip_on_peer("it has no logs");
    let mut cluster = Cluster::start_with(&[2, 1, 1], |number, it| it.top += &format!("\nserver_tags: [n{number}]"));
    let mut caller = cluster.caller(1);
    let [plain, replicated] = ["P", "R"].map(|prefix| Vec::from_iter((0..10).map(|nth| format!("{prefix}{nth}"))));
    for (streams, more) in
        [(&plain, json!({"num_replicas": 1, "placement": {"tags": ["n0"]}})), (&replicated, Value::Null)]
    {
        for stream in streams {
            create(&mut caller, stream, &more);
            fill(&mut caller, stream, 1..=1);
        }
    }
    cluster.await_healthy();
    cluster.stop(0, libc::SIGINT);
    let [log, away] = ["store/log-001", "away"].map(|name| cluster[0].dir().join(name));
    fs::rename(&log, &away).and_then(|()| fs::create_dir(&log)).expect("the log is emptied");
    cluster.settings(0).top += "\nleat { accept_loss: true }";
    cluster.restart_with_shards(0, 6);
    cluster.await_healthy();
    replicated.iter().for_each(|stream| fill(&mut caller, stream, 2..=2));
    cluster.stop(0, libc::SIGINT);
    fs::remove_dir_all(&log).and_then(|()| fs::rename(&away, &log)).expect("the log is put back");
    cluster.restart_with_shards(0, 2);
    cluster.await_healthy();
    let said = cluster[0].stderr();
    let is_set_aside = |prefix: &str, in_old_log: bool| {
        let mut lines = said.lines().filter(|line| line.contains(prefix) && line.contains("is there twice"));
        lines.any(|line| line.contains("of log 1 ") == in_old_log)
    };
    assert!(is_set_aside("> P", false) && !is_set_aside("> P", true), "the empty one gives way: {said}");
    assert!(is_set_aside("> R", true) && !is_set_aside("> R", false), "the one with the later votes counts: {said}");
    plain.iter().for_each(|stream| assert_eq!(contents(&mut caller, stream), texts([1]), "{stream}"));
    for stream in &replicated {
        cluster.make_leader(stream, 0);
        assert_eq!(contents(&mut cluster.caller(0), stream), texts(1..=2), "{stream}");
    }
}
