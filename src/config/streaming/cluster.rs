//! The `cluster` block inside `streaming`.

use std::path::PathBuf;

use super::{Clustering, Key, NO_REPLICATION, idle, time};
use crate::config::keys::read;

/// A duration that changes nothing.
const fn idle_time(names: &'static [&'static str], default: &'static str, help: &'static str) -> Key<Clustering> {
    Key::other(names, "duration", default, help, |_, item, _| time(item).map(drop))
        .without_effect_because(NO_REPLICATION)
}

/// A boolean that changes nothing.
const fn idle_switch(names: &'static [&'static str], help: &'static str) -> Key<Clustering> {
    Key::boolean(names, "false", help, |_, _| ()).without_effect_because(NO_REPLICATION)
}

pub(crate) const KEYS: &[Key<Clustering>] = &[
    Key::<Clustering>::text(&["node_id"], "a", "Name of this server; a random one if it is absent", |cluster, text| {
        cluster.node_id = (!text.is_empty()).then(|| text.to_owned());
        Ok(())
    })
    .flag(&[], "name")
    .example()
    .without_effect_because(NO_REPLICATION),
    Key::<Clustering>::boolean(&["bootstrap"], "false", "Begin a cluster if there is none", |cluster, on| {
        cluster.bootstrap = on
    })
    .switch(&[])
    .without_effect_because(NO_REPLICATION),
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
        cluster.peers = text.split(',').map(|name| name.trim().to_owned()).collect();
        Ok(())
    })
    .without_effect_because(NO_REPLICATION),
    Key::<Clustering>::text(&["log_path"], "\"\"", "Directory of the replicated log", |cluster, text| {
        cluster.log_path = (!text.is_empty()).then(|| PathBuf::from(text));
        Ok(())
    })
    .flag(&[], "dir")
    .without_effect_because(NO_REPLICATION),
    Key::<Clustering>::boolean(&["sync"], "false", "Flush each entry of the replicated log", |cluster, on| {
        cluster.sync = on
    })
    .switch(&[])
    .without_effect_because(NO_REPLICATION),
    idle!(integer, &["log_cache_size"], "512", "Entries kept in memory", NO_REPLICATION).flag(&[], "number"),
    idle!(integer, &["log_snapshots"], "2", "Snapshots kept", NO_REPLICATION).flag(&[], "number"),
    idle!(integer, &["trailing_logs"], "10240", "Entries kept behind a snapshot", NO_REPLICATION).flag(&[], "number"),
    idle_switch(&["raft_logging"], "Write lines about the replication").switch(&[]),
    idle_switch(&["allow_add_remove_node"], "Let requests add and remove servers").switch(&[]),
    idle_switch(&["proceed_on_restore_failure"], "Go on where a snapshot cannot be used").switch(&[]),
    idle_time(&["raft_heartbeat_timeout"], "\"2s\"", "Time without the leader before an election"),
    idle_time(&["raft_election_timeout"], "\"2s\"", "Time for an election"),
    idle_time(&["raft_lease_timeout"], "\"1s\"", "Time that a leader leads without a majority"),
    idle_time(&["raft_commit_timeout"], "\"100ms\"", "Time after which a leader tells what is committed"),
    idle_switch(&["bolt_free_list_sync"], "How the replicated log keeps its free space"),
    idle_switch(&["bolt_free_list_map"], "How the replicated log finds its free space"),
    idle_switch(&["nodes_connections"], "Connections between the servers for each of them"),
];
