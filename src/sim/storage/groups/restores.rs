//! Replicas whose disks, or records, are set back.

use super::*;
use crate::storage::branches::{Branch, times_reached};
use crate::storage::log::Urgency;

impl Cluster {
    /// So many servers with a group of all that has a leader.
    fn with_voters(count: usize) -> Self {
        let (mut cluster, voters) = (Self::new(count, Limits::default()), Vec::from_iter((0..count).map(id)));
        for server in 0..count {
            let (now, Server { store, groups, .. }) = cluster.touch(server);
            groups.create(&now, store, GROUP, &voters, Birth::Fresh, stream::Config::default(), b"meta");
        }
        cluster.await_leader(50);
        cluster
    }

    fn is_superseded(&self, server: usize) -> bool {
        self.servers[server].events.contains(&Event::Superseded(self.of(server)))
    }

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

/// Two sets of disks with different histories. The second has fewer messages, and later ones.
fn two_histories(cluster: &mut Cluster) -> [Vec<Disk>; 2] {
    cluster.await_rest(500, 0);
    let empty = cluster.snapshots();
    [9, 3].map(|count| {
        cluster.restore(&Vec::from_iter(&empty));
        cluster.await_leader(1000);
        cluster.store(count, 100);
        cluster.await_rest(500, count as u64);
        // The commits are recorded with a later write.
        cluster.store(1, 100);
        cluster.await_rest(500, count as u64 + 1);
        cluster.snapshots()
    })
}

#[test]
fn of_two_voters_with_two_histories_the_one_with_the_older_messages_gives_way() {
    let mut cluster = Cluster::plain();
    let [older, newer] = two_histories(&mut cluster);
    for (disks, superseded) in [([&older[0], &newer[1]], [true, false]), ([&newer[0], &older[1]], [false, true])] {
        cluster.restore(&disks);
        for server in 0..2 {
            let of = cluster.of(server);
            let (now, Server { store, groups, .. }) = cluster.touch(server);
            groups.learn_members(&now, store, of, Members::new(Members::LEAP, &[id(0), id(1)], &[]));
        }
        cluster.run(5000);
        assert_eq!([0, 1].map(|at| cluster.is_superseded(at)), superseded);
        (0..2).for_each(|server| cluster.kill(server));
    }
}

#[test]
fn two_halves_compare_their_histories_without_a_sign_of_loss_whichever_starts_first() {
    for half in [1, 2] {
        let mut cluster = Cluster::with_voters(2 * half);
        let [older, newer] = two_histories(&mut cluster);
        for (disks, loser) in [([&older, &newer], 0), ([&newer, &older], 1)] {
            for server in 0..2 * half {
                cluster.run(if server == half { 4000 } else { 0 });
                cluster.servers[server].disk = disks[server / half][server].clone();
                cluster.restart(server);
            }
            cluster.run(10_000);
            assert!((0..2 * half).all(|at| cluster.is_superseded(at) == (at / half == loser)), "{half}, {loser}");
            (0..2 * half).for_each(|server| cluster.kill(server));
        }
    }
}

#[test]
fn a_voter_with_only_an_uncommitted_entry_of_another_history_does_not_block_the_other_one() {
    let mut stalemates = 0;
    for delay_ms in 0..8 {
        let mut cluster = Cluster::with_voters(2);
        cluster.store(2, 100);
        cluster.await_rest(500, 2);
        let common = cluster.snapshots();
        cluster.restore(&Vec::from_iter(&common));
        cluster.await_leader(1000);
        cluster.store(3, 100);
        let committed = cluster.snapshots();
        // The terms are a matter of chance.
        cluster.run(delay_ms);
        cluster.restore(&Vec::from_iter(&common));
        cluster.await_leader(1000);
        let elected = cluster.snapshots();
        cluster.restore(&[&committed[0], &elected[1]]);
        cluster.until(15_000, "a decision", |cluster| cluster.leader_of(GROUP) == Some(0) || cluster.is_superseded(1));
        cluster.run(5000);
        assert!(!cluster.is_superseded(0), "{delay_ms} ms later");
        stalemates += usize::from(cluster.is_superseded(1));
    }
    assert!(stalemates > 0);
}

#[test]
fn two_leaders_that_were_paused_give_way_to_a_restored_majority() {
    for delay_ms in 0..12 {
        let mut cluster = Cluster::with_voters(5);
        cluster.await_rest(500, 0);
        let empty = cluster.snapshots();
        // Their terms are later than that of the majority will be.
        for _ in 0..3 {
            (0..5).for_each(|server| cluster.restart(server));
            cluster.await_leader(1000);
            cluster.run(100);
            (0..5).for_each(|server| cluster.kill(server));
        }
        (0..5).for_each(|server| cluster.restart(server));
        let lead = |cluster: &mut Cluster| {
            let leader = cluster.await_leader(6000);
            cluster.store(2, 100);
            cluster.run(2000);
            leader
        };
        let paused = [(); 2].map(|()| {
            let leader = lead(&mut cluster);
            cluster.servers[leader].is_frozen = true;
            leader
        });
        let majority = Vec::from_iter(cluster.running());
        majority.iter().for_each(|server| cluster.kill(*server));
        for server in majority {
            cluster.servers[server].disk = empty[server].clone();
            cluster.restart(server);
        }
        lead(&mut cluster);
        for server in paused {
            cluster.servers[server].is_frozen = false;
            cluster.run(delay_ms);
        }
        cluster.run(5000);
        assert!((0..5).all(|at| cluster.is_superseded(at) == paused.contains(&at)), "{delay_ms} ms apart");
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
