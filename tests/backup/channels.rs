//! Channels of NATS Streaming.

use serde_json::json;

use super::{Archive, Origin, SYSTEM, back_up, try_back_up};
use crate::cluster::nodes::{Kind, Node, await_mesh};
use crate::streaming::stan::{Stan, await_pending, sequences, streaming, streaming_on_files, texts};
use crate::streaming::wire::Start;
use crate::support::TIMEOUT;
use crate::support::cluster::Snapshot;
use crate::support::config::Config;
use crate::support::js_api::JsApi;

#[test]
fn a_channel_comes_back_with_its_numbers_and_its_durable_subscription() {
    let archive = Archive::directory();
    let config = Config::new(&format!("{SYSTEM}{}", archive.block("")));
    let origin = streaming_on_files(2).args(&["-c", config.path(), "--max_msgs", "4"]).start();
    let mut stan = Stan::connect(&origin, "c");
    stan.publish_numbers("orders", 1..=5);
    let request = stan.wants("orders").durable("d").at(Start::First);
    let subscription = stan.subscribe(&request);
    let former = stan.take_messages(&subscription, 4);
    [2, 4].into_iter().for_each(|seq| stan.ack(&subscription, seq));
    await_pending(&origin, &subscription, 2);
    back_up(&origin);

    let store = config.dir.path().join("restored").display().to_string();
    let restore = format!("restore --store_dir {store}");
    assert!(archive.run(&restore, 0).contains("channel orders: restored: 4 messages"));
    assert!(archive.run(&restore, 0).contains("there already"));
    let target = streaming(2).args(&["-st", "file", "-dir", &store]).start();
    let mut stan = Stan::connect(&target, "c");
    let request = stan.wants("orders").durable("d");
    let subscription = stan.subscribe(&request);
    stan.publish_numbers("orders", [6]);
    let all = stan.take_messages(&subscription, 3);
    assert_eq!(sequences(&all), [3, 5, 6]);
    assert_eq!(texts(&all), ["m3", "m5", "m6"]);
    assert_eq!(all[0].timestamp, former[1].timestamp);
}

#[test]
fn a_channel_that_a_time_or_a_source_leaves_out_is_named() {
    let archive = Archive::directory();
    let config = Config::new(&Origin::text(&archive, ""));
    let origin = streaming_on_files(2).args(&["-c", config.path()]).start();
    JsApi::new(origin.requester()).create_stream("S", &json!({}));
    back_up(&origin);
    Stan::connect(&origin, "c").publish_numbers("orders", [1]);
    let time = jiff::Timestamp::now();
    back_up(&origin);
    let restore = format!("restore --store_dir {}", config.dir.path().join("new").display());
    let said = archive.run(&format!("{restore} --at {time}"), 1);
    assert!(said.contains("S: restored") && said.contains("channel orders: it has no point before"), "{said}");

    let [streams, channels] = [0, 1].map(|nth| archive.list()[nth]["source"].as_str().unwrap().to_owned());
    let said = archive.run(&format!("{restore} --source {streams}"), 0);
    assert!(said.contains(&format!("left out: the channels of {channels}")), "{said}");
    let said = archive.run(&format!("{restore} --source {streams} --source {channels}"), 0);
    assert!(said.contains("channel orders: restored") && !said.contains("left out"), "{said}");
}

#[test]
fn a_restore_names_the_changes_that_a_channel_has_lost() {
    let archive = Archive::directory();
    let config = Config::new(&format!("{SYSTEM}{}", archive.block("")));
    let store = config.dir.path().join("channels");
    let mut origin = streaming(2).args(&["-c", config.path(), "-st", "file", "-dir", store.to_str().unwrap()]).start();
    Stan::connect(&origin, "first").publish_numbers("orders", [1]);
    origin.kill();
    let snapshot = Snapshot::of(&store);
    origin.restart_same_port();
    Stan::connect(&origin, "second").publish_numbers("orders", [2]);
    back_up(&origin);
    origin.kill();
    snapshot.restore(&store);
    origin.restart_same_port();
    back_up(&origin);
    let said = archive.run(&format!("restore --store_dir {}/new", config.dir.path().display()), 0);
    assert!(said.contains("restored: 1 message") && said.contains("it has lost changes, which --at"), "{said}");
}

#[test]
fn a_channel_that_is_deleted_while_no_backup_runs_counts_as_deleted() {
    let archive = Archive::directory();
    let with_backup = format!("{SYSTEM}{}", archive.block(""));
    let config = Config::new(&with_backup);
    let mut origin = streaming_on_files(2).args(&["-c", config.path()]).start();
    Stan::connect(&origin, "c").publish_numbers("orders", [1]);
    back_up(&origin);
    config.rewrite("streaming { store_limits { max_inactivity: 100ms } }");
    origin.restart_same_port();
    origin.await_stderr("has been deleted");
    // That line comes before the flush.
    origin.signal(libc::SIGTERM);
    origin.wait_exit(TIMEOUT).expect("it should end");
    config.rewrite(&with_backup);
    origin.restart_same_port();
    back_up(&origin);
    assert_eq!(archive.list()[0]["deleted"], true);
}

#[test]
fn a_backup_misses_the_active_member_of_a_group_whose_standby_answers() {
    let archive = Archive::directory();
    let config = Config::new(&format!("{SYSTEM}{}", archive.block("")));
    let store = config.dir.path().join("store").display().to_string();
    let member = || Node::builder(Kind::Leat(1)).args(&["-c", config.path(), "--ft_group", "g", "-dir", &store]);
    let active = Node::start_with(member(), "", None);
    let standby = Node::start_with(member(), "", Some(&active));
    let group = [active, standby];
    await_mesh(&group);
    back_up(&group[0].server);
    group[0].server.signal(libc::SIGSTOP);
    let said = try_back_up(&group[1].server, &[]);
    group[0].server.signal(libc::SIGCONT);
    assert!(said.code == Some(1) && said.stderr.contains("no active member of the group g of"), "{}", said.stderr);
}
