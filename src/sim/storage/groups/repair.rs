//! Damaged messages of replicas: they are repaired from other replicas, and removed only if all lack them.

use super::*;
use crate::sim::seeds::seeds;
use crate::storage::store::{Got, ReadError};

/// Large enough for each to have an entry of the index, and for 120 of them to fill several segments.
const BYTES: usize = 70_000;

fn payload(seq: u64, bytes: usize) -> Vec<u8> {
    [mark(seq), vec![7; bytes]].concat()
}

fn mark(seq: u64) -> Vec<u8> {
    format!("<message {seq}>").into_bytes()
}

impl Cluster {
    /// Three replicas with so many messages that can be told apart on the disk.
    fn filled(count: u64, bytes: usize) -> Self {
        let mut cluster = Self::plain();
        for seq in 1..=count {
            let of = cluster.of(0);
            let (now, server) = cluster.touch(0);
            let inbound = Inbound { subject: b"s", payload: &payload(seq, bytes), ..Inbound::default() };
            let pending = server.store.publish(&now, of, &inbound).expect("is taken").after;
            cluster.until(200, "a commit", |cluster| cluster.is_committed(0, pending));
        }
        cluster.await_rest(300, count);
        cluster
    }

    fn flip(&mut self, server: usize, seq: u64, in_head: bool) {
        self.servers[server].disk.flip(&mark(seq), in_head);
        self.servers[server].store.cache.clear();
    }

    /// With a checkpoint, so that the next start reads no messages.
    fn stop(&mut self, server: usize) {
        let (now, Server { store, .. }) = self.touch(server);
        store.stop(&now);
        self.until(200, "a stop", |cluster| cluster.servers[server].store.is_stopped());
        self.kill(server);
    }

    /// The outcome of a get within so many milliseconds. A message has to be the one that was published.
    fn get(&mut self, server: usize, seq: u64, ms_max: u32) -> Got {
        for _ in 0..ms_max {
            let of = self.of(server);
            let check = |message: &log::Message<'_>| {
                assert!(message.payload == payload(seq, message.payload.len() - mark(seq).len()), "{seq} is another");
            };
            match self.touch(server).1.store.get(of, seq, check).expect("is there") {
                Got::Later => self.step(),
                got => return got,
            }
        }
        Got::Later
    }

    /// Each replica reads these messages from its own disk, and has no others.
    #[track_caller]
    fn assert_sound(&mut self, seqs: &[u64]) {
        for server in 0..3 {
            let before = self.figures(server);
            self.servers[server].store.cache.clear();
            for seq in seqs {
                assert_eq!(self.get(server, *seq, 50), Got::Message, "{seq} on server {server}");
            }
            let stream = self.servers[server].store.stream(self.of(server)).expect("is there");
            assert_eq!((stream.messages(), self.figures(server)), (seqs.len() as u64, before), "server {server}");
        }
    }

    /// Damaged, repaired and lost messages.
    fn figures(&self, server: usize) -> (u64, u64, u64) {
        let figures = self.servers[server].store.repair_figures();
        (figures.damaged, figures.repaired, figures.lost)
    }

    fn restart_all(&mut self) {
        (0..3).for_each(|server| self.kill(server));
        (0..3).for_each(|server| self.restart(server));
        self.await_leader(500);
    }

    /// Until the segments with damage are overwritten.
    fn await_replacement(&mut self, server: usize, slot: log::Slot) {
        let is_used = |cluster: &Self| cluster.servers[server].store.log().segments().any(|it| it.slot == slot);
        self.until(15_000, "the file is given up", |cluster| !is_used(cluster));
    }

    fn oldest_file(&self, server: usize) -> log::Slot {
        self.servers[server].store.log().segments().next().expect("has a segment").slot
    }
}

fn all(count: u64) -> Vec<u64> {
    (1..=count).collect()
}

#[test]
fn a_reader_waits_for_the_repair_and_the_leader_stays() {
    // Many in one entry of the index, one in each, and messages in pieces.
    for (bytes, in_head) in [(10, false), (10, true), (BYTES, true), (700_000, false)] {
        let mut cluster = Cluster::filled(5, bytes);
        let (term, file) = (cluster.status(0).term, cluster.oldest_file(0));
        cluster.flip(0, 3, in_head);
        assert_eq!(cluster.get(0, 3, 30), Got::Message);
        assert_eq!((cluster.figures(0), cluster.status(0).term), ((0, 1, 0), term));
        cluster.assert_sound(&all(5));
        cluster.await_replacement(0, file);
        cluster.restart_all();
        assert!(!cluster.servers[0].store.replica(cluster.of(0)).expect("is there").may_have_lost());
        cluster.assert_sound(&all(5));
    }
}

#[test]
fn a_repair_outlasts_a_kill() {
    let mut cluster = Cluster::filled(5, 100);
    cluster.stop(1);
    cluster.flip(1, 2, false);
    cluster.restart(1);
    cluster.until(100, "a repair", |cluster| cluster.figures(1) == (0, 1, 0));
    (0..3).for_each(|server| cluster.kill(server));
    cluster.restart(1);
    assert_eq!(cluster.get(1, 2, 30), Got::Message, "there is nobody to ask");
}

#[test]
fn the_scrub_finds_damage_that_nobody_reads() {
    let mut cluster = Cluster::filled(5, 100);
    cluster.flip(2, 4, false);
    cluster.run(590_000);
    assert_eq!(cluster.figures(2), (0, 0, 0));
    cluster.until(20_000, "a repair", |cluster| cluster.figures(2) == (0, 1, 0));
    assert!(cluster.status(0).is_asleep);
    cluster.assert_sound(&all(5));
}

#[test]
fn the_scrub_keeps_its_pace() {
    let mut cluster = Cluster::filled(120, BYTES);
    cluster.stop(1);
    cluster.restart(1);
    let before = cluster.servers[1].disk.bytes_read;
    let reads = [1000, 2000, 60_000].map(|ms| {
        cluster.run(ms);
        (cluster.servers[1].disk.bytes_read - before) >> 20
    });
    assert!((3..=6).contains(&reads[0]) && reads[1] >= 8 && reads[2] == reads[1], "{reads:?} MiB");
}

#[test]
fn missing_cut_and_stale_files_are_refilled() {
    for (kind, is_running) in (0..3).flat_map(|kind| [(kind, false), (kind, true)]) {
        let stale = Cluster::filled(20, BYTES);
        let mut cluster = Cluster::filled(120, BYTES);
        let slot = cluster.oldest_file(0);
        if !is_running {
            cluster.stop(0);
        }
        let mut file = cluster.servers[0].disk.exchange(slot, None).expect("is there");
        file.cut(1 << 20);
        let file = [None, Some(file), stale.servers[0].disk.clone().exchange(slot, None)].into_iter().nth(kind);
        cluster.servers[0].disk.exchange(slot, file.flatten());
        if is_running {
            cluster.servers[0].store.cache.clear();
            assert_eq!(cluster.get(0, 40, 100), Got::Message);
        } else {
            cluster.restart(0);
        }
        cluster.until(3000, "a repair", |cluster| matches!(cluster.figures(0), (0, 30.., 0)));
        cluster.await_replacement(0, slot);
        cluster.assert_sound(&all(120));
        cluster.restart_all();
        cluster.assert_sound(&all(120));
    }
}

#[test]
fn all_replicas_are_repaired_if_they_lack_different_messages() {
    let mut cluster = Cluster::filled(6, 100);
    for (server, seqs) in [[1, 2], [2, 3], [3, 1]].into_iter().enumerate() {
        cluster.stop(server);
        seqs.into_iter().for_each(|seq| cluster.flip(server, seq, false));
    }
    (0..3).for_each(|server| cluster.restart(server));
    cluster.until(3000, "repairs", |cluster| (0..3).all(|server| cluster.figures(server) == (0, 2, 0)));
    cluster.assert_sound(&all(6));
}

#[test]
fn a_message_is_kept_while_a_replica_that_may_have_it_is_away() {
    let mut cluster = Cluster::filled(5, 100);
    cluster.kill(2);
    (0..2).for_each(|server| cluster.flip(server, 3, false));
    assert_eq!(cluster.get(0, 3, 20_000), Got::Later);
    assert_eq!((cluster.figures(0), cluster.get(0, 4, 30)), ((1, 0, 0), Got::Message));
    cluster.store(1, 100);
    cluster.restart(2);
    assert_eq!(cluster.get(0, 3, 1100), Got::Message);
}

#[test]
fn a_message_that_all_lack_is_removed_on_all() {
    // The leader knows the sizes of the first few.
    for (lost, bytes) in [(3, 100), (20, 100), (20, 300_000)] {
        let mut cluster = Cluster::filled(22, bytes);
        let files = [0, 1, 2].map(|server| cluster.oldest_file(server));
        (0..3).for_each(|server| cluster.flip(server, lost, false));
        assert_eq!(
            cluster.get(1, lost, 1100),
            if lost == 3 { Got::Nothing } else { Got::Unreadable(ReadError::Damaged(20)) }
        );
        cluster.await_rest(500, 22);
        assert_eq!(cluster.figures(0), (0, 0, 1));
        let left = Vec::from_iter((1..=22).filter(|seq| *seq != lost));
        cluster.assert_sound(&left);
        if bytes == 100 {
            (0..3).for_each(|server| cluster.await_replacement(server, files[server]));
        }
        cluster.run(15_000);
        cluster.restart_all();
        cluster.await_rest(500, 22);
        cluster.assert_sound(&left);
    }
}

#[test]
fn a_transfer_waits_for_a_repair_or_a_removal() {
    for damaged in [1, 2] {
        let mut cluster = Cluster::filled(20, 100);
        cluster.kill(2);
        (0..damaged).for_each(|server| cluster.flip(server, 18, false));
        cluster.restart_wiped(2);
        cluster.create(2, GROUP, Birth::Late, Durability::Flushed);
        cluster.await_rest(5000, 20);
        cluster.assert_sound(&Vec::from_iter((1..=20).filter(|seq| *seq != 18 || damaged == 1)));
    }
}

#[test]
fn the_account_of_a_removed_message_is_fetched_too() {
    let mut cluster = Cluster::filled(30, 100);
    cluster.flip(0, 25, false);
    let of = cluster.of(0);
    let (now, leader) = cluster.touch(0);
    leader.store.remove(&now, of, 25).expect("is there");
    cluster.run(1000);
    let states = [0, 1, 2]
        .map(|at| cluster.servers[at].store.stream(cluster.of(at)).map(|it| (it.owed(), it.lost(), it.bytes())));
    assert!(matches!(states[0], Some((0, 0, _))) && states.iter().all(|state| *state == states[0]), "{states:?}");
}

/// No checkpoint has these messages, so each log ends at its damage.
#[test]
fn logs_that_are_damaged_at_different_entries_are_put_together_after_a_crash_of_all() {
    for seed in seeds(10) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut cluster = Cluster::filled(12, [10, BYTES, 200_000][rng.usize(..3)]);
        cluster.run(rng.u32(..1500));
        let is_repaired_before = rng.bool();
        for seq in rng.choose_multiple(1..=11, 5) {
            let spared = rng.usize(..3);
            let in_head = rng.bool();
            (0..3).filter(|server| *server != spared).for_each(|server| cluster.flip(server, seq, in_head));
        }
        for (server, seq) in (0..3).flat_map(|server| (1..=12).map(move |seq| (server, seq))) {
            assert!(!is_repaired_before || cluster.get(server, seq, 100) == Got::Message);
        }
        (0..3).for_each(|server| cluster.kill(server));
        for server in 0..3 {
            cluster.restart(server);
            cluster.run(rng.u32(..3000));
        }
        cluster.await_rest(5000, 12);
        cluster.run(3000);
        cluster.assert_sound(&all(12));
        cluster.restart_all();
        cluster.await_rest(5000, 12);
        cluster.assert_sound(&all(12));
    }
}
