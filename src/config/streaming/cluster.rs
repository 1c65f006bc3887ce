//! The `cluster` block inside `streaming`.

use super::{Clustering, Key, idle, time};
use crate::config::keys::read;
use crate::config::values::non_empty;

const ONE_LOG: &str = "the store is the replicated log, and an acknowledgement always means flushed on a majority";
const OWN_RAFT: &str = "replication in this server has no such setting";

/// A duration that changes nothing.
const fn idle_time(names: &'static [&'static str], default: &'static str, help: &'static str) -> Key<Clustering> {
    Key::other(names, "duration", default, help, |_, item, _| time(item).map(drop)).without_effect_because(OWN_RAFT)
}

/// A boolean that changes nothing.
const fn idle_switch(names: &'static [&'static str], help: &'static str) -> Key<Clustering> {
    Key::boolean(names, "false", help, |_, _| ()).without_effect_because(OWN_RAFT)
}

pub(crate) const KEYS: &[Key<Clustering>] = &[
    Key::<Clustering>::any_text(
        &["node_id"],
        "a",
        "Name of this server; a random one if it is absent",
        |cluster, text| cluster.node_id = non_empty(text),
    )
    .flag(&[], "name")
    .example(),
    Key::<Clustering>::boolean(&["bootstrap"], "false", "Begin a cluster if there is none", |cluster, on| {
        cluster.bootstrap = on
    })
    .switch(&[]),
    Key::<Clustering>::other(
        &["peers"],
        "array of strings",
        "[ b, c ]",
        "Other servers that begin the cluster",
        |cluster, item, _| {
            cluster.peers = read::array_of_texts(item.node)?;
            Ok(())
        },
    )
    .flag(&[], "names")
    .example()
    .flag_set_by(|cluster, text| {
        cluster.peers = text.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect();
        Ok(())
    }),
    Key::<Clustering>::boolean(
        &["allow_add_remove_node"],
        "false",
        "Let requests add and remove servers",
        |cluster, on| cluster.allow_add_remove_node = on,
    )
    .switch(&[]),
    idle!(text, &["log_path"], "\"\"", "Directory of the replicated log", ONE_LOG).flag(&[], "dir"),
    Key::boolean(&["sync"], "false", "Flush each entry of the replicated log", |_, _| ())
        .without_effect_because(ONE_LOG)
        .switch(&[]),
    idle!(integer, &["log_cache_size"], "512", "Entries kept in memory", OWN_RAFT).flag(&[], "number"),
    idle!(integer, &["log_snapshots"], "2", "Snapshots kept", OWN_RAFT).flag(&[], "number"),
    idle!(integer, &["trailing_logs"], "10240", "Entries kept behind a snapshot", OWN_RAFT).flag(&[], "number"),
    idle_switch(&["raft_logging"], "Write lines about the replication").switch(&[]),
    idle_switch(&["proceed_on_restore_failure"], "Go on where a snapshot cannot be used").switch(&[]),
    idle_time(&["raft_heartbeat_timeout"], "\"2s\"", "Time without the leader before an election"),
    idle_time(&["raft_election_timeout"], "\"2s\"", "Time for an election"),
    idle_time(&["raft_lease_timeout"], "\"1s\"", "Time that a leader leads without a majority"),
    idle_time(&["raft_commit_timeout"], "\"100ms\"", "Time after which a leader tells what is committed"),
    idle_switch(&["bolt_free_list_sync"], "How the replicated log keeps its free space"),
    idle_switch(&["bolt_free_list_map"], "How the replicated log finds its free space"),
    idle_switch(&["nodes_connections"], "Connections between the servers for each of them"),
];
