//! Changing the binary is enough for a whole cluster too, although one of its nodes has lagged. `tools/cluster-move.py` tries
//! random workloads, and kills.

use serde_json::{Value, json};
use tempfile::TempDir;

use super::files;
use crate::cluster::nodes::reference;
use crate::support::cluster::{ATTEMPT, Caller, Cluster, ELECTION, Snapshot, number_of};
use crate::support::{wait_for, wait_until};

/// The same three servers as nats-server, which runs, and as Leat.
fn both(dirs: &[TempDir; 3]) -> (Cluster, Cluster) {
    let former = Cluster::start_with(&[1; 3], |number, settings| {
        settings.builder = settings.builder.clone().reference(&reference()).working_dir(dirs[number].path());
    });
    let mut leat = Cluster::stopped(&[2; 3]);
    for (number, dir) in dirs.iter().enumerate() {
        leat.settings(number).builder = leat.settings(number).builder.clone().working_dir(dir.path());
    }
    (former, leat)
}

fn create(caller: &mut Caller, name: &str, messages: u64) {
    // A new meta leader of nats-server takes running servers for offline until it has heard of them.
    wait_until("the stream is placed", ELECTION, || {
        caller.request(&format!("STREAM.CREATE.{name}"), &json!({ "name": name, "num_replicas": 3 }))["error"].is_null()
    });
    (0..messages).for_each(|number| _ = caller.store(name, &format!("{messages}-{number}")));
}

/// Its replicas, and the numbers of its first and last message.
fn shape(cluster: &Cluster, name: &str) -> Value {
    let mut caller = cluster.caller(0);
    wait_for("the stream has all its replicas", ELECTION, || {
        let info = caller.expect(&format!("STREAM.INFO.{name}"), &Value::Null);
        let current = info["cluster"]["replicas"].as_array()?.iter().filter(|it| it["current"] == true).count();
        let shape = json!([info["config"]["num_replicas"], info["state"]["first_seq"], info["state"]["last_seq"]]);
        (current + 1 == cluster.up().len()).then_some(shape)
    })
}

fn await_wait_for(cluster: &Cluster, name: &str) -> String {
    let text = format!("waits for server \"{name}\"");
    cluster[0].await_stderr(&text);
    wait_for("health names the server", ELECTION, || {
        let health: Value = serde_json::from_str(&cluster[0].get("/healthz").body).ok()?;
        health["error"].as_str().filter(|error| error.contains(&text)).map(str::to_owned)
    })
}

#[test]
fn the_best_copies_win_and_what_was_deleted_stays_so() {
    let dirs = [(); 3].map(|()| TempDir::new().expect("a temporary directory"));
    let (mut former, mut leat) = both(&dirs);
    let mut caller = former.caller(0);
    ["ORDERS", "GONE", "AGAIN"].into_iter().for_each(|name| create(&mut caller, name, 5));
    let consumers = [("single", 1), ("triple", 3), ("ended", 3)];
    for (name, replicas) in consumers {
        let config = json!({ "durable_name": name, "ack_policy": "explicit", "num_replicas": replicas });
        caller.expect(&format!("CONSUMER.CREATE.ORDERS.{name}"), &json!({ "stream_name": "ORDERS", "config": config }));
    }
    let work = |caller: &mut Caller, name: &str| {
        let job = wait_for("a message is delivered", ELECTION, || {
            caller.send(&format!("$JS.API.CONSUMER.MSG.NEXT.ORDERS.{name}"), &[], r#"{"batch":1,"no_wait":true}"#);
            std::iter::from_fn(|| caller.client.next_msg_within(ATTEMPT)).find_map(|message| message.reply)
        });
        wait_until("it is acknowledged", ELECTION, || caller.reply_to(&job, &[], "+ACK", ATTEMPT).is_some());
    };
    (0..3).for_each(|_| work(&mut caller, "single"));
    ["ORDERS", "GONE", "AGAIN"].into_iter().for_each(|name| _ = former.await_current(name));
    // The only state of that consumer is on the node that lags.
    let holder = &caller.expect("CONSUMER.INFO.ORDERS.single", &Value::Null)["cluster"]["leader"];
    let lagging = number_of(holder).expect("it has a server");
    former.stop(lagging, libc::SIGINT);
    let others = former.up();
    let mut caller = former.caller(others[0]);
    former.await_meta_leader();
    ["STREAM.DELETE.GONE", "STREAM.DELETE.AGAIN", "CONSUMER.DELETE.ORDERS.ended"]
        .into_iter()
        .for_each(|call| drop(caller.request(call, &Value::Null)));
    create(&mut caller, "AGAIN", 2);
    (0..4).for_each(|_| work(&mut caller, "triple"));
    caller.expect("STREAM.PURGE.ORDERS", &json!({ "seq": 2 }));
    assert_eq!(caller.store("ORDERS", "last"), 6);
    others.iter().for_each(|number| former.kill(*number));
    let old_files = || dirs.each_ref().map(|dir| files(&dir.path().join("store/jetstream")));
    let before = old_files();

    (0..2).for_each(|number| leat.restart(number));
    await_wait_for(&leat, "n2");
    let early = leat.caller(0).attempt("$JS.API.STREAM.CREATE.ORDERS", &[], r#"{"name":"ORDERS"}"#, ELECTION);
    assert_eq!(early.expect("it is refused")["error"]["err_code"], 10008);
    leat.restart(2);
    leat.await_healthy();
    let mut caller = leat.caller(0);
    assert_eq!(caller.expect("STREAM.NAMES", &Value::Null)["streams"], json!(["AGAIN", "ORDERS"]));
    assert_eq!([shape(&leat, "ORDERS"), shape(&leat, "AGAIN")], [json!([3, 2, 6]), json!([3, 1, 2])]);
    assert_eq!(caller.expect("CONSUMER.NAMES.ORDERS", &Value::Null)["consumers"], json!(["single", "triple"]));
    for (name, floor) in [("single", 3), ("triple", 4)] {
        let info = caller.expect(&format!("CONSUMER.INFO.ORDERS.{name}"), &Value::Null);
        assert_eq!(info["ack_floor"]["stream_seq"], floor, "{name}");
    }
    assert_eq!(caller.store("ORDERS", "next"), 7);
    leat[lagging].await_stderr("'A > GONE': the copy that was imported here is dropped");
    assert!(old_files() == before, "the old files have changed");
}

#[test]
fn a_node_that_is_given_up_brings_nothing_back() {
    let dirs = [(); 3].map(|()| TempDir::new().expect("a temporary directory"));
    let (mut former, mut leat) = both(&dirs);
    for name in ["ORDERS", "GONE"] {
        create(&mut former.caller(0), name, 5);
        former.await_current(name);
    }
    (0..3).for_each(|number| former.kill(number));

    for number in 0..2 {
        leat.settings(number).routes.truncate(2);
        leat.restart(number);
    }
    let obstacle = await_wait_for(&leat, "n2");
    let (_, id) = obstacle.split_once("(peer_id ").expect("the way out is named");
    leat.system_caller(0).expect("SERVER.REMOVE", &json!({ "peer_id": id[..8] }));
    let mut caller = leat.caller(0);
    assert_eq!(shape(&leat, "ORDERS"), json!([3, 1, 5]));
    assert_eq!(caller.store("ORDERS", "next"), 6);
    caller.expect("STREAM.DELETE.GONE", &Value::Null);

    leat.restart(2);
    leat[2].await_stderr("'A > GONE': the copy that was imported here is dropped");
    assert_eq!(shape(&leat, "ORDERS"), json!([3, 1, 6]));
    assert_eq!(caller.expect("STREAM.NAMES", &Value::Null)["streams"], json!(["ORDERS"]));
}

/// Starts Leat while the volume with the only copy of a stream is not mounted, and lets `mend` go on from there.
fn without_a_volume(mend: impl Fn(&mut Cluster, usize, &dyn Fn())) -> u64 {
    let dirs = [(); 3].map(|()| TempDir::new().expect("a temporary directory"));
    let (mut former, mut leat) = both(&dirs);
    former.caller(0).expect("STREAM.CREATE.ONE", &json!({ "name": "ONE" }));
    former.caller(0).store("ONE", "first");
    let holder = former.await_leader("ONE");
    (0..3).for_each(|number| former.stop(number, libc::SIGINT));
    let store = dirs[holder].path().join("store");
    let volume = Snapshot::of(&store);
    std::fs::remove_dir_all(&store).expect("the store should be removable");

    (0..3).for_each(|number| leat.restart(number));
    wait_until("health says why it waits", ELECTION, || {
        (0..3).any(|number| leat[number].get("/healthz").body.contains("has come without its files"))
    });
    mend(&mut leat, holder, &|| volume.restore(&store));
    leat.restart(holder);
    leat.await_healthy();
    leat.caller(0).store("ONE", "next")
}

#[test]
fn a_volume_with_the_only_copy_is_waited_for() {
    let bring_back = |leat: &mut Cluster, holder: usize, mount: &dyn Fn()| {
        leat.kill(holder);
        mount();
    };
    assert_eq!(without_a_volume(bring_back), 2);
}

#[test]
fn a_volume_with_the_only_copy_can_be_given_up() {
    let give_up = |leat: &mut Cluster, holder: usize, _: &dyn Fn()| {
        let other = leat.others(holder)[0];
        leat.system_caller(other).expect("SERVER.REMOVE", &json!({ "peer": format!("n{holder}") }));
        wait_until("the others go on", ELECTION, || leat[other].get("/healthz").status == 200);
    };
    assert_eq!(without_a_volume(give_up), 1);
}

#[test]
fn a_stream_that_has_removed_all_its_copies_does_not_make_them_again() {
    let dirs = [(); 3].map(|()| TempDir::new().expect("a temporary directory"));
    let (mut former, mut leat) = both(&dirs);
    let mut caller = former.caller(0);
    create(&mut caller, "ORIGIN", 0);
    caller.expect("STREAM.CREATE.COPY", &json!({ "name": "COPY", "sources": [{ "name": "ORIGIN" }] }));
    let copy = |caller: &mut Caller, text: &str, seq: u64| {
        caller.insist("ORIGIN", &[], text);
        wait_for("it is copied", ELECTION, || {
            let answer = caller.request("STREAM.MSG.GET.COPY", &json!({ "seq": seq }));
            data_encoding::BASE64.decode(answer["message"]["data"].as_str()?.as_bytes()).ok()
        })
    };
    copy(&mut caller, "done", 1);
    caller.expect("STREAM.PURGE.COPY", &Value::Null);
    (0..3).for_each(|number| former.kill(number));

    (0..3).for_each(|number| leat.restart(number));
    leat.await_healthy();
    assert_eq!(copy(&mut leat.caller(0), "next", 2), b"next");
}
