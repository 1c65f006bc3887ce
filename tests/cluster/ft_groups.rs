//! NATS Streaming as a fault-tolerance group: of the servers that share a directory one serves, and another takes over
//! when it ends.

use std::fs;
use std::path::Path;

use tempfile::TempDir;

use crate::cluster::nodes::{Kind, Node, await_mesh};
use crate::cluster::streaming::{assert_refused, await_service, in_node, takeover};
use crate::support::config::Config;
use crate::support::scripts::run_case_with;
use crate::support::{Server, ServerBuilder, TIMEOUT, free_port, side_by_side, wait_for, wait_until};

fn store() -> TempDir {
    TempDir::new().expect("a temporary directory should be creatable")
}

fn member(shards: usize, store: &Path) -> ServerBuilder {
    let store = store.to_str().expect("temporary paths are text");
    Node::builder(Kind::Leat(shards)).args(&["--ft_group", "g", "-dir", store])
}

fn is_active(server: &Server) -> bool {
    server.get("/streaming/isFTActive").status == 200
}

fn await_takeover(server: &Server) {
    wait_until("the standby takes over", TIMEOUT, || is_active(server));
}

/// An active server and a standby, with a route between them.
fn routed_group(store: &Path, shards: [usize; 2]) -> [Node; 2] {
    let active = Node::start_with(member(shards[0], store), "", None);
    let standby = Node::start_with(member(shards[1], store), "", Some(&active));
    let group = [active, standby];
    await_mesh(&group);
    group
}

#[test]
fn clients_of_the_active_server_go_on_at_the_standby() {
    let cases =
        [("outage", libc::SIGKILL, [2, 2]), ("outage", libc::SIGTERM, [1, 2]), ("failover", libc::SIGKILL, [2, 1])];
    side_by_side(cases, |(case, signal, shards)| {
        let store = store();
        let [active, standby] = routed_group(store.path(), shards).map(|node| node.server);
        run_case_with(&mut in_node(case, &active.url(), &standby), |_| {
            assert!(is_active(&active) && !is_active(&standby));
            active.signal(signal);
            await_takeover(&standby);
        });
    });
}

#[test]
fn clients_keep_their_durables_and_groups() {
    side_by_side(["node", "python", "c"], |client| {
        let store = store();
        let [mut active, standby] = routed_group(store.path(), [1, 2]).map(|node| node.server);
        run_case_with(&mut takeover(client, &format!("{},{}", active.url(), standby.url())), |_| {
            active.kill();
            await_takeover(&standby);
        });
    });
}

/// Their connection stays, and the store goes there and back.
#[test]
fn clients_of_another_server_are_served_through_two_failovers() {
    let (store, outer) = (store(), Node::builder(Kind::Reference).start());
    let start = || member(2, store.path()).args(&["-ns", &outer.url(), "-m", &free_port().to_string()]).start();
    let (mut first, mut second) = (start(), start());
    run_case_with(&mut in_node("failover", &outer.url(), &first), |_| {
        first.kill();
        await_takeover(&second);
        first.restart_same_port();
        assert!(!is_active(&first));
        second.kill();
        await_takeover(&first);
    });
}

#[test]
fn one_of_several_standbys_takes_over() {
    let store = store();
    let [mut active, first, second] = [1, 2, 1].map(|shards| member(shards, store.path()).start());
    assert_eq!(active.get_json("/streaming/serverz")["state"], "FT_ACTIVE");
    active.kill();
    let (winner, loser) = wait_for("a standby takes over", TIMEOUT, || {
        [(&first, &second), (&second, &first)].into_iter().find(|(server, _)| is_active(server))
    });
    await_service(winner);
    let state = loser.get_json("/streaming/serverz");
    assert!(state["state"] == "FT_STANDBY" && state["channels"] == 0, "{state}");
    assert!(loser.get("/healthz").status == 200 && !loser.stderr().contains("Streaming Server is ready"));
    winner.signal(libc::SIGTERM);
    await_takeover(loser);
    assert!(!loser.stderr().contains("is not part of the store"), "{}", loser.stderr());
}

#[test]
fn a_standby_ends_when_it_is_told_to_or_cannot_open_the_store() {
    let store = store();
    let (mut active, mut told) = (member(1, store.path()).start(), member(1, store.path()).start());
    let mut misfit = member(1, store.path()).args(&["-cid", "another"]).start();
    told.signal(libc::SIGTERM);
    assert_eq!(told.wait_exit(TIMEOUT).and_then(|status| status.code()), Some(0));
    active.signal(libc::SIGTERM);
    active.wait_exit(TIMEOUT).expect("it ends");
    assert_eq!(misfit.wait_exit(TIMEOUT).and_then(|status| status.code()), Some(1));
    misfit.await_stderr("cluster ID \"another\" does not match");
}

#[test]
fn members_with_directories_of_their_own_are_refused() {
    let (shared, own, outer) = (store(), store(), Node::builder(Kind::Reference).start());
    let [mut first, second] = routed_group(shared.path(), [1, 1]);
    first.server.kill();
    await_takeover(&second.server);
    let stray = Node::start_with(member(1, own.path()), "", Some(&second));
    stray.server.await_stderr("the members of a group need one shared directory");
    drop((second, stray));
    let _active = member(1, shared.path()).args(&["-ns", &outer.url()]).start();
    assert_refused(member(1, own.path()).args(&["-ns", &outer.url()]), "discovered another streaming server");
}

#[test]
fn a_standby_that_takes_over_beside_another_service_is_refused() {
    let (shared, own, outer) = (store(), store(), Node::builder(Kind::Reference).start());
    let mut unlinked = member(1, shared.path()).start();
    let routed = Node::start_with(member(1, shared.path()), "", None);
    let stray = Node::start_with(member(1, own.path()), "", Some(&routed));
    wait_until("the two are connected", TIMEOUT, || stray.neighbours() == 1);
    unlinked.kill();
    stray.server.await_stderr("the members of a group need one shared directory");
    drop(stray);

    let mut standby = member(1, shared.path()).args(&["-ns", &outer.url()]).start();
    let _stray = member(1, own.path()).args(&["-ns", &outer.url()]).start();
    drop(routed);
    assert_eq!(standby.wait_exit(TIMEOUT).and_then(|status| status.code()), Some(1));
    standby.await_stderr("discovered another streaming server");
}

/// The test writes the heartbeats of a server on a host whose locks are not seen here.
#[test]
fn a_lock_that_is_granted_twice_is_noticed() {
    let store = store();
    let mut heartbeats = 0;
    let mut beat = || {
        heartbeats += 1;
        fs::write(store.path().join("ft.lock"), format!("elsewhere {heartbeats}")).expect("the file is writable");
    };
    let mut active = member(1, store.path()).start();
    let status = wait_for("the active server gives up", TIMEOUT, || {
        beat();
        active.wait_exit(TIMEOUT / 600)
    });
    assert_eq!(status.code(), Some(1));
    beat();
    std::thread::scope(|scope| {
        let start = scope.spawn(|| assert_refused(member(1, store.path()), "the file system must share locks"));
        wait_until("the start is refused", TIMEOUT, || {
            beat();
            start.is_finished()
        });
    });
}

#[test]
fn each_partition_has_a_group_of_its_own() {
    let partition = |channel: &str| {
        Config::new(&format!("streaming {{ partitioning: true, store_limits {{ channels {{ {channel:?}: {{}} }} }} }}"))
    };
    let (stores, configs) = ([store(), store()], ["orders.*", "audit.>", "*.new"].map(partition));
    let start = |store: &TempDir, config: &Config, group: &str, to: Option<&Node>| {
        Node::start_with(member(1, store.path()).args(&["-c", config.path(), "--ft_group", group]), "", to)
    };
    let mut nodes = vec![start(&stores[0], &configs[0], "orders", None)];
    nodes.push(start(&stores[0], &configs[0], "orders", nodes.first()));
    nodes.push(start(&stores[1], &configs[1], "audit", nodes.first()));
    await_mesh(&nodes);
    let own = store();
    start(&own, &configs[2], "new", nodes.first())
        .server
        .await_stderr("causes conflict with the channels of the other");
}

#[test]
fn a_group_needs_a_store_of_files_for_itself() {
    let store = store();
    assert_refused(member(1, store.path()).args(&["-st", "memory"]), "only FILE or SQL stores supported in FT mode");
    assert_refused(member(1, store.path()).arg("-js"), "ft_group cannot be used with JetStream");
}
