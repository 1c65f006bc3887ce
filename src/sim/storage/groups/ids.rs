//! A transfer brings the ids that its follower lacks, and a follower has all ids however its transfers have ended.

use super::*;
use crate::sim::seeds::seeds;
use crate::storage::store::{Chunk, Incoming, Received};

const HOUR: i64 = 3_600_000 * MS;

impl Cluster {
    /// Its followers get a transfer whenever they have been away. Only the newest messages stay, so ids outlive theirs.
    fn remembering(durability: Durability, duplicate_window: i64) -> Self {
        let mut cluster = Self::with_group(Limits { cache_bytes: 0, ..Limits::default() }, durability);
        cluster.set_window(duplicate_window);
        cluster
    }

    fn set_window(&mut self, duplicate_window: i64) {
        let (of, (now, Server { store, .. })) = (self.of(0), self.touch(0));
        let before = store.stream(of).expect("is there").config().clone();
        let config = stream::Config { duplicate_window, max_messages: Some(10), ..before };
        let pending = store.update_stream(&now, of, config, b"meta").expect("it leads");
        self.until(200, "an update", |cluster| cluster.is_committed(0, pending));
    }

    /// The number that a leader answers with.
    fn publish_id(&mut self, leader: usize, id: u64) -> u64 {
        let inbound = Inbound { subject: b"s", id: Some(id.into()), ..Inbound::default() };
        for _ in 0..1000 {
            let (of, (now, server)) = (self.of(leader), self.touch(leader));
            match server.store.publish(&now, of, &inbound) {
                Ok(admitted) => return admitted.seq,
                Err(_) => self.step(),
            }
        }
        panic!("id {id} is refused");
    }

    /// Each message has its number for an id.
    fn store_ids(&mut self, count: u64) {
        let last = self.last_seq(0) + count;
        (last + 1 - count..=last).for_each(|id| assert_eq!(self.publish_id(0, id), id));
        self.until(500, "a commit", |cluster| cluster.last_seq(0) == last);
    }

    /// Has the third server catch up and lead.
    #[track_caller]
    fn assert_third_knows_all_ids(&mut self) {
        let (of, last) = (self.of(0), self.last_seq(0));
        self.await_rest(5000, last);
        let (now, leader) = self.touch(0);
        leader.groups.step_down(&now, of, Some(id(2))).expect("has a successor");
        self.until(100, "the successor", |cluster| cluster.leader_of(GROUP) == Some(2));
        (1..=last).for_each(|id| assert_eq!(self.publish_id(2, id), id));
    }

    fn third_is_incomplete(&self) -> bool {
        self.servers[2].store.replica(self.of(2)).expect("is there").is_incomplete()
    }
}

#[test]
fn a_transfer_costs_the_ids_that_are_lacking() {
    for durability in [Durability::Flushed, Durability::Memory] {
        let mut cluster = Cluster::remembering(durability, HOUR);
        cluster.store_ids(20_000);
        cluster.await_rest(500, 20_000);
        cluster.set_links(2, false);
        cluster.store_ids(100);
        cluster.await_rest(500, 20_100);
        let before = cluster.sent_bytes;
        cluster.set_links(2, true);
        cluster.await_rest(500, 20_100);
        assert!((1900..10_000).contains(&(cluster.sent_bytes - before)), "{} bytes", cluster.sent_bytes - before);
        cluster.kill(2);
        cluster.restart(2);
        cluster.assert_third_knows_all_ids();
    }
}

#[test]
fn ids_outlast_transfers_that_break_off_and_their_checkpoints() {
    for seed in seeds(4) {
        let (mut rng, mut cluster) = (fastrand::Rng::with_seed(seed), Cluster::remembering(Durability::Flushed, HOUR));
        cluster.store_ids(5000);
        for _ in 0..2 {
            cluster.set_links(2, false);
            cluster.store_ids(rng.u64(1..40_000));
            cluster.set_links(2, true);
            cluster.until(2000, "a transfer", Cluster::third_is_incomplete);
            for _ in 0..rng.u32(..16) {
                let (now, third) = cluster.touch(2);
                if rng.u8(..4) == 0 {
                    third.store.clean_all(&now);
                }
                cluster.step();
            }
            if rng.bool() {
                cluster.servers[2].disk.cut_power();
                cluster.kill(2);
                cluster.restart(2);
            }
        }
        cluster.await_rest(5000, cluster.last_seq(0));
        cluster.kill(2);
        cluster.restart(2);
        cluster.assert_third_knows_all_ids();
    }
}

#[test]
fn a_later_transfer_hides_no_damage_to_the_ids_of_an_earlier_one() {
    let mut cluster = Cluster::remembering(Durability::Flushed, HOUR);
    for last in [100, 200] {
        cluster.set_links(2, false);
        cluster.store_ids(100);
        cluster.set_links(2, true);
        cluster.await_rest(500, last);
    }
    cluster.kill(2);
    cluster.servers[2].disk.flip(&[&50_u128.to_le_bytes()[..], &[50]].concat(), false);
    cluster.restart(2);
    assert!(cluster.third_is_incomplete());
    cluster.assert_third_knows_all_ids();
}

#[test]
fn a_window_that_has_grown_brings_back_forgotten_ids() {
    let mut cluster = Cluster::remembering(Durability::Flushed, 1000 * MS);
    cluster.store_ids(10);
    cluster.await_rest(300, 10);
    cluster.set_links(2, false);
    cluster.set_window(HOUR);
    cluster.store_ids(10);
    cluster.run(1500);
    cluster.set_links(2, true);
    cluster.assert_third_knows_all_ids();
}

#[test]
fn the_end_has_all_ids_for_servers_that_know_nothing_else() {
    let mut cluster = Cluster::remembering(Durability::Memory, HOUR);
    cluster.store_ids(1000);
    let (now, [leaders, own]) = (cluster.clock(), [0, 2].map(|server| cluster.of(server)));
    let [leader, _, third] = &mut cluster.servers[..] else { unreachable!() };
    third.store.streams.empty_replica(own);
    let mut outgoing = leader.store.begin_transfer(leaders, 0, false);
    let Chunk::Bytes(chunk) = outgoing.next_chunk(&mut leader.store.reader()) else { panic!("nothing has to be read") };
    let (mut kinds, mut items) = (Vec::new(), &chunk[1..]);
    while let Some((&[kind, length @ ..], rest)) = items.split_first_chunk::<5>() {
        kinds.push(kind);
        items = &rest[u32::from_le_bytes(length) as usize..];
    }
    assert_eq!(kinds, [1, 2, 3]);
    let received = third.store.receive_chunk(&now, own, &mut Incoming::default(), &chunk);
    assert!(matches!(received, Received::Complete(..)), "{received:?}");
    cluster.assert_third_knows_all_ids();
}
