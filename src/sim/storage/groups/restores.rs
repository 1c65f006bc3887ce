//! Replicas whose disks, or records, are set back.

use super::*;
use crate::storage::branches::{Branch, times_reached};
use crate::storage::log::Urgency;

impl Cluster {
    /// Kills all servers, and gives their disks.
    fn snapshots(&mut self) -> Vec<Disk> {
        (0..self.servers.len()).for_each(|server| self.kill(server));
        self.servers.iter().map(|server| server.disk.clone()).collect()
    }

    /// Starts the first servers on these disks.
    fn restore(&mut self, disks: &[&Disk]) {
        for (server, disk) in disks.iter().enumerate() {
            self.servers[server].disk = Disk::clone(disk);
            self.restart(server);
        }
    }
}

#[test]
fn of_two_voters_with_two_histories_the_one_with_the_older_messages_gives_way() {
    let mut cluster = Cluster::plain();
    cluster.await_rest(500, 0);
    let empty = cluster.snapshots();
    let [older, newer] = [9, 3].map(|count| {
        cluster.restore(&Vec::from_iter(&empty));
        cluster.await_leader(1000);
        cluster.store(count, 100);
        cluster.await_rest(500, count as u64);
        // The commits are recorded with a later write.
        cluster.store(1, 100);
        cluster.await_rest(500, count as u64 + 1);
        cluster.snapshots()
    });
    for (disks, superseded) in [([&older[0], &newer[1]], [true, false]), ([&newer[0], &older[1]], [false, true])] {
        cluster.restore(&disks);
        for server in 0..2 {
            let of = cluster.of(server);
            let (now, Server { store, groups, .. }) = cluster.touch(server);
            groups.learn_members(&now, store, of, Members::new(Members::LEAP, &[id(0), id(1)], &[]));
        }
        cluster.run(5000);
        assert_eq!(
            [0, 1].map(|at| cluster.servers[at].events.contains(&Event::Superseded(cluster.of(at)))),
            superseded
        );
        (0..2).for_each(|server| cluster.kill(server));
    }
}

#[test]
fn a_replica_without_the_record_of_its_term_takes_that_of_its_entries() {
    let mut cluster = Cluster::new(3, Limits::default());
    (0..3).for_each(|server| cluster.create(server, GROUP, Birth::Fresh, Durability::Flushed));
    let of = cluster.of(1);
    let first_state = cluster.servers[1].store.replica(of).expect("is there").state().to_vec();
    cluster.await_leader(50);
    cluster.store(1, 100);
    cluster.await_rest(500, 1);
    let (now, Server { store, .. }) = cluster.touch(1);
    let pending = store.replicator().save_replica_state(&now, of, &first_state, Urgency::Now);
    cluster.until(100, "a flush", |cluster| cluster.servers[1].store.commits.is_flushed(pending));
    cluster.kill(1);
    cluster.restart(1);
    assert_eq!((cluster.status(1).term, times_reached(Branch::TermLost)), (cluster.status(0).term, 1));
    cluster.await_rest(1000, 1);
}
