//! Raft groups on real stores, in scripted situations: each test pins one rule of replication, with its times.
//!
//! A step is a millisecond, which a frame and a request for a file take. A server gets a turn only when it has asked for
//! one or something has arrived, so a lost wake-up shows.

mod ids;
mod repair;
mod restores;

use std::collections::BTreeMap;

use super::consumers::Protocol;
use super::disk::Disk;
use super::world::{ID, STORE};
use crate::base::clock::{Clock, Tick};
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::storage::consumer;
use crate::storage::log::segments::Sizes;
use crate::storage::log::{self, Pending, StreamId};
use crate::storage::replication::{Birth, Event, GroupId, Groups, Limits, Members, Status, Transport};
use crate::storage::rules::{Rule, break_rule};
use crate::storage::store::{Options, Store};
use crate::storage::stream::{self, Durability, Inbound};

const MS: i64 = 1_000_000;
const GROUP: GroupId = GroupId { place: 7, number: 1 };

struct Server {
    disk: Disk,
    store: Store,
    groups: Groups,
    events: Vec<Event>,
    inbox: Vec<(usize, Vec<u8>)>,
    due: Tick,
    is_alive: bool,
    is_frozen: bool,
    is_disk_stalled: bool,
    /// Its links are closed.
    is_cut_off: bool,
    /// The frames of this server stay in the inbox.
    delays: Option<usize>,
}

struct Cluster {
    servers: Vec<Server>,
    limits: Limits,
    now: i64,
    sent_bytes: usize,
}

#[derive(Default)]
struct Sent(Vec<(ServerId, Vec<u8>)>);

impl Transport for Sent {
    fn send(&mut self, to: ServerId, write: impl FnOnce(&mut Vec<u8>)) {
        let mut frame = Vec::new();
        write(&mut frame);
        assert!(frame.len() <= crate::shard::service::FRAME_BYTES_MAX);
        self.0.push((to, frame));
    }

    fn backlog(&self, _: ServerId) -> usize {
        0
    }
}

fn id(server: usize) -> ServerId {
    ServerId::new(server as u64 + 1).expect("is not zero")
}

fn options() -> Options {
    Options {
        log: log::Options { sizes: Sizes { min: 4 << 20, max: 8 << 20 }, ..Default::default() },
        ..Default::default()
    }
}

impl Cluster {
    fn new(count: usize, limits: Limits) -> Self {
        let mut cluster = Self { servers: Vec::new(), limits, now: MS, sent_bytes: 0 };
        cluster.servers = (0..count).map(|server| cluster.boot(server, None)).collect();
        (0..count).for_each(|server| cluster.set_links(server, true));
        cluster
    }

    /// Three servers with a group that the first leads.
    fn with_group(limits: Limits, durability: Durability) -> Self {
        let mut cluster = Self::new(3, limits);
        (0..3).for_each(|server| cluster.create(server, GROUP, Birth::Fresh, durability));
        cluster.await_leader(50);
        cluster
    }

    fn plain() -> Self {
        Self::with_group(Limits::default(), Durability::Flushed)
    }

    fn clock(&self) -> Clock {
        Clock::at(self.now)
    }

    fn boot(&self, server: usize, disk: Option<Disk>) -> Server {
        let (disk, mut store) = match disk {
            None => (Disk::new(server as u64), Store::create(ID, STORE, options())),
            Some(mut disk) => {
                let opened = Store::open(&mut disk, &self.clock(), ID, STORE, options()).expect("opens");
                (disk, opened.store)
            }
        };
        let mut groups =
            Groups::open(ID, &store, self.limits, fastrand::Rng::with_seed(self.now as u64 + server as u64));
        groups.start(&self.clock(), &mut store, id(server));
        groups.raise_version(&self.clock(), &mut store, ClusterVersion::LATEST);
        let (events, inbox) = Default::default();
        let (is_frozen, is_disk_stalled, is_cut_off) = (false, false, true);
        Server {
            disk,
            store,
            groups,
            events,
            inbox,
            due: Tick::MIN,
            is_alive: true,
            is_frozen,
            is_disk_stalled,
            is_cut_off,
            delays: None,
        }
    }

    /// For a change from outside, which brings a turn.
    fn touch(&mut self, server: usize) -> (Clock, &mut Server) {
        self.servers[server].due = Tick::MIN;
        (self.clock(), &mut self.servers[server])
    }

    fn create(&mut self, server: usize, group: GroupId, birth: Birth, durability: Durability) {
        let (now, Server { store, groups, .. }) = self.touch(server);
        let config = stream::Config { durability, ..Default::default() };
        groups.create(&now, store, group, &[id(0), id(1), id(2)], birth, config, b"meta");
    }

    /// A later goal has a higher number.
    fn set_goal(&mut self, leader: usize, voters: &[usize]) {
        let (of, number) = (self.of(leader), self.now as u64);
        self.touch(leader).1.groups.set_goal(of, number, &Vec::from_iter(voters.iter().copied().map(id)));
    }

    fn set_links(&mut self, server: usize, is_up: bool) {
        self.servers[server].is_cut_off = !is_up;
        for other in 0..self.servers.len() {
            if other == server || self.servers[other].is_cut_off {
                continue;
            }
            for (at, peer) in [(server, other), (other, server)] {
                let (now, Server { store, groups, inbox, .. }) = self.touch(at);
                inbox.retain(|(from, _)| *from != peer);
                groups.link_changed(&now, store, id(peer), is_up);
            }
        }
    }

    fn kill(&mut self, server: usize) {
        self.set_links(server, false);
        self.servers[server].is_alive = false;
        self.servers[server].disk.drop_requests();
    }

    fn restart(&mut self, server: usize) {
        self.servers[server] = self.boot(server, Some(self.servers[server].disk.clone()));
        self.set_links(server, true);
    }

    fn restart_wiped(&mut self, server: usize) {
        self.servers[server] = self.boot(server, None);
        self.set_links(server, true);
    }

    fn step(&mut self) {
        self.now += MS;
        let (now, mut sent) = (self.clock(), Vec::new());
        for (number, server) in self.servers.iter_mut().enumerate().filter(|(_, it)| it.is_alive && !it.is_frozen) {
            let Server { disk, store, groups, events, inbox, due, delays, .. } = server;
            let (protocol, mut frames) = (&mut Protocol::default(), Sent::default());
            while let Some((request, outcome)) = (!server.is_disk_stalled).then(|| disk.step()).flatten() {
                store.completed(&now, request, outcome, protocol);
                *due = Tick::MIN;
            }
            for (from, frame) in inbox.extract_if(.., |(from, _)| Some(*from) != *delays) {
                groups.receive(&now, store, id(from), &frame);
                *due = Tick::MIN;
            }
            for turn in 0.. {
                if *due > now.tick() {
                    break;
                }
                assert!(turn < 1000, "server {number} spins");
                let mut requests = Vec::new();
                groups.begin_turn(&now, store);
                let nexts = [groups.end_turn(&now, store, &mut frames), store.turn(&now, protocol, &mut requests)];
                events.extend(std::iter::from_fn(|| groups.take_event()));
                disk.submit(&mut requests);
                let dues = nexts.map(|next| if next.again { Tick::MIN } else { next.deadline.unwrap_or(Tick::MAX) });
                *due = dues[0].min(dues[1]);
            }
            sent.extend(frames.0.into_iter().map(|(to, frame)| (number, to.get() as usize - 1, frame)));
        }
        for (from, to, frame) in sent {
            self.sent_bytes += frame.len();
            self.servers[to].inbox.push((from, frame));
        }
    }

    fn run(&mut self, ms: u32) {
        (0..ms).for_each(|_| self.step());
    }

    #[track_caller]
    fn until(&mut self, ms_max: u32, what: &str, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..ms_max {
            self.step();
            if is_done(self) {
                return;
            }
        }
        let all = (0..self.servers.len()).map(|server| self.status_of(server, GROUP));
        panic!("not within {ms_max} ms: {what}\n{}", all.map(|status| format!("{status:?}\n")).collect::<String>());
    }

    fn of(&self, server: usize) -> StreamId {
        self.servers[server].groups.find(GROUP).expect("has a replica")
    }

    fn status_of(&self, server: usize, group: GroupId) -> Option<Status> {
        let Server { groups, store, .. } = &self.servers[server];
        groups.status(&self.clock(), store, groups.find(group)?)
    }

    fn status(&self, server: usize) -> Status {
        self.status_of(server, GROUP).expect("has a replica")
    }

    /// How many voters a server knows of.
    fn voters(&self, server: usize) -> usize {
        self.status(server).members.iter().filter(|member| member.is_voter).count()
    }

    fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.servers.len()).filter(|at| !self.servers[*at].is_cut_off && !self.servers[*at].is_frozen)
    }

    fn leader_of(&self, group: GroupId) -> Option<usize> {
        self.running()
            .find(|at| self.servers[*at].groups.find(group).is_some_and(|of| self.servers[*at].groups.leads(of)))
    }

    #[track_caller]
    fn await_leader(&mut self, ms_max: u32) -> usize {
        self.until(ms_max, "a leader", |cluster| cluster.leader_of(GROUP).is_some());
        self.leader_of(GROUP).expect("there is one")
    }

    fn publish(&mut self, server: usize, bytes: usize) -> Pending {
        let of = self.of(server);
        let (now, server) = self.touch(server);
        let inbound = Inbound { subject: b"s", payload: &vec![7; bytes], ..Inbound::default() };
        server.store.publish(&now, of, &inbound).expect("is taken").after
    }

    fn is_committed(&self, server: usize, pending: Pending) -> bool {
        self.servers[server].store.is_committed(self.of(server), pending)
    }

    #[track_caller]
    fn store(&mut self, count: usize, bytes: usize) {
        let leader = self.leader_of(GROUP).expect("there is a leader");
        for _ in 0..count {
            let pending = self.publish(leader, bytes);
            self.until(200, "a commit", |cluster| cluster.is_committed(leader, pending));
        }
    }

    fn last_seq(&self, server: usize) -> u64 {
        self.servers[server].store.stream(self.of(server)).expect("is there").last_seq()
    }

    /// Until all that run have so many messages, and sleep.
    #[track_caller]
    fn await_rest(&mut self, ms_max: u32, count: u64) {
        let rests = |status: Status| status.is_asleep && !status.is_in_doubt && !status.is_catching_up;
        self.until(ms_max, "rest", |all| all.running().all(|at| all.last_seq(at) == count && rests(all.status(at))));
    }
}

#[test]
fn a_group_commits_sleeps_and_wakes() {
    let mut cluster = Cluster::plain();
    cluster.store(5, 100);
    cluster.store(1, 3 << 20);
    cluster.await_rest(250, 6);
    assert!(cluster.servers.iter().all(|server| server.groups.cached_bytes() == 0));
    let (term, bytes) = (cluster.status(0).term, cluster.sent_bytes);
    cluster.run(10_000);
    assert!(cluster.sent_bytes - bytes <= 6 * 40 * 25, "only pulses are sent");
    let of = cluster.of(0);
    let (now, leader) = cluster.touch(0);
    let read = leader.store.confirmation(&now, of, Pending::NONE);
    cluster.until(4, "a read", |cluster| cluster.is_committed(0, read));
    cluster.store(1, 100);
    cluster.await_rest(250, 7);
    assert_eq!(cluster.status(0).term, term);
    assert_eq!(cluster.servers[0].events, [Event::LeaderChanged(of), Event::Leads(of)]);
}

#[test]
fn founders_that_appear_later_cost_no_timeout() {
    let mut cluster = Cluster::new(3, Limits::default());
    cluster.create(0, GROUP, Birth::Fresh, Durability::Flushed);
    cluster.run(700);
    cluster.create(1, GROUP, Birth::Fresh, Durability::Flushed);
    assert_eq!(cluster.await_leader(20), 0);
    cluster.store(3, 100);
    cluster.run(5000);
    assert!(cluster.status(0).is_asleep, "a member without a replica keeps nobody awake");
    cluster.create(2, GROUP, Birth::Late, Durability::Flushed);
    cluster.await_rest(300, 3);
}

#[test]
fn a_lost_leader_is_replaced_in_time() {
    for (is_frozen, sleeps, ms_max) in [(false, false, 20), (false, true, 20), (true, false, 1500), (true, true, 1500)]
    {
        let mut cluster = Cluster::plain();
        cluster.store(3, 100);
        cluster.run(if sleeps { 2000 } else { 0 });
        match is_frozen {
            true => cluster.servers[0].is_frozen = true,
            false => cluster.kill(0),
        }
        let leader = cluster.await_leader(ms_max);
        cluster.store(3, 100);
        match is_frozen {
            true => cluster.servers[0].is_frozen = false,
            false => cluster.restart(0),
        }
        cluster.await_rest(600, 6);
        assert_eq!(cluster.leader_of(GROUP), Some(leader), "the one that returns disturbs nobody");
    }
}

#[test]
fn a_leader_in_a_minority_confirms_nothing_and_resigns() {
    let mut cluster = Cluster::plain();
    cluster.store(2, 100);
    cluster.set_links(0, false);
    let (lost, of) = (cluster.publish(0, 100), cluster.of(0));
    cluster.run(500);
    assert!(!cluster.is_committed(0, lost));
    cluster.store(3, 10);
    cluster.run(6000);
    assert_eq!(cluster.servers[0].events[2..], [Event::Follows(of), Event::LeaderChanged(of), Event::QuorumLost(of)]);
    cluster.set_links(0, true);
    cluster.await_rest(300, 5);
}

#[test]
fn a_leader_that_steps_down_commits_what_it_has_decided() {
    let mut cluster = Cluster::plain();
    let (pending, of) = (cluster.publish(0, 100), cluster.of(0));
    let (now, leader) = cluster.touch(0);
    leader.groups.step_down(&now, of, Some(id(2))).expect("has a successor");
    cluster.until(20, "the successor", |cluster| cluster.leader_of(GROUP) == Some(2));
    assert_eq!(cluster.servers[0].events[2..4], [Event::Yields(of), Event::Follows(of)]);
    assert!(pending.is_of_group() && cluster.last_seq(0) == 1);
    cluster.touch(2).1.groups.hand_over_all();
    assert!(cluster.servers[2].groups.is_handing_over());
    cluster.until(20, "another", |cluster| cluster.leader_of(GROUP).is_some_and(|leader| leader != 2));
    assert!(!cluster.servers[2].groups.is_handing_over());
    cluster.await_rest(300, 1);
}

#[test]
fn a_leader_whose_disk_stalls_hands_over() {
    let mut cluster = Cluster::plain();
    cluster.servers[0].is_disk_stalled = true;
    cluster.publish(0, 100);
    cluster.until(2050, "another leader", |cluster| cluster.leader_of(GROUP).is_some_and(|leader| leader != 0));
    cluster.store(2, 100);
    cluster.servers[0].is_disk_stalled = false;
    cluster.await_rest(300, 3);
}

/// The write that hangs follows the last commit, and no group waits for it.
#[test]
fn a_leader_whose_disk_stalls_while_it_is_idle_hands_over() {
    let mut cluster = Cluster::plain();
    cluster.store(0, 100);
    cluster.run(10);
    cluster.servers[0].is_disk_stalled = true;
    cluster.until(1000, "a write", |cluster| cluster.servers[0].store.log().is_writing());
    cluster.publish(0, 100);
    cluster.until(2050, "another leader", |cluster| cluster.leader_of(GROUP).is_some_and(|leader| leader != 0));
    cluster.store(2, 100);
}

#[test]
fn a_transfer_converges_under_load() {
    for durability in [Durability::Flushed, Durability::Memory] {
        let limits = Limits { cache_bytes: 20_000, window_bytes: 1000, piece_bytes: 50_000 };
        let mut cluster = Cluster::with_group(limits, durability);
        cluster.store(3, 100);
        cluster.kill(2);
        cluster.store(100, 10_000);
        assert!(cluster.servers.iter().all(|server| server.groups.cached_bytes() <= 20_000));
        cluster.restart(2);
        cluster.store(100, 2000);
        assert!(cluster.last_seq(2) >= 200, "it has {}", cluster.last_seq(2));
        cluster.await_rest(300, 203);
    }
}

#[test]
fn a_new_leader_transfers_to_the_follower_that_it_needs() {
    let mut cluster = Cluster::with_group(Limits { cache_bytes: 0, ..Limits::default() }, Durability::Flushed);
    cluster.set_links(2, false);
    cluster.store(5, 100);
    cluster.kill(0);
    cluster.set_links(2, true);
    assert_eq!(cluster.await_leader(500), 1);
    cluster.await_rest(300, 5);
}

#[test]
fn a_wiped_replica_waits_for_the_one_that_remembers() {
    let mut cluster = Cluster::plain();
    cluster.set_links(2, false);
    cluster.store(4, 100);
    cluster.kill(0);
    cluster.kill(1);
    cluster.restart_wiped(1);
    cluster.create(1, GROUP, Birth::Late, Durability::Flushed);
    cluster.set_links(2, true);
    cluster.run(100);
    cluster.kill(1);
    cluster.restart(1);
    cluster.run(10_000);
    assert!(cluster.leader_of(GROUP).is_none() && cluster.status(1).is_in_doubt);
    cluster.restart(0);
    assert_eq!(cluster.await_leader(1000), 0);
    cluster.await_rest(300, 4);
}

#[test]
fn a_replica_that_is_set_back_to_being_the_only_one_asks_before_it_votes() {
    for durability in [Durability::Flushed, Durability::Memory] {
        let mut cluster = Cluster::with_group(Limits::default(), durability);
        cluster.set_goal(0, &[0]);
        cluster.run(1000);
        assert_eq!(cluster.status(0).members.len(), 1);
        let snapshot = cluster.servers[0].disk.clone();
        cluster.set_goal(0, &[0, 1, 2]);
        cluster.run(3000);
        cluster.set_links(1, false);
        cluster.store(2, 100);

        cluster.kill(0);
        (cluster.servers[0].disk, cluster.servers[2].is_frozen) = (snapshot, true);
        cluster.restart(0);
        let of = cluster.of(0);
        cluster.servers[0].groups.await_members(of, Tick::MAX);
        cluster.run(100);
        cluster.set_links(1, true);
        cluster.run(5000);
        assert_eq!(cluster.leader_of(GROUP), None);
        cluster.servers[2].is_frozen = false;
        assert_eq!(cluster.await_leader(5000), 2);
        cluster.await_rest(3000, 2);
    }
}

#[test]
fn disks_that_always_take_seconds_come_to_a_leader() {
    let mut cluster = Cluster::plain();
    cluster.store(1, 100);
    cluster.await_rest(300, 1);
    cluster.kill(0);
    let has_leader = (0..20).any(|_| {
        for (is_stalled, ms) in [(true, 3000), (false, 1)] {
            cluster.servers.iter_mut().for_each(|server| server.is_disk_stalled = is_stalled);
            cluster.run(ms);
        }
        cluster.leader_of(GROUP).is_some()
    });
    assert!(has_leader, "{:?}", [1, 2].map(|server| cluster.status(server)));
}

#[test]
fn a_sound_majority_starts_alone() {
    let mut cluster = Cluster::plain();
    cluster.store(4, 100);
    (0..3).for_each(|server| cluster.kill(server));
    (1..3).for_each(|server| cluster.restart(server));
    cluster.await_leader(3300);
    cluster.await_rest(300, 4);
    (1..3).for_each(|server| cluster.kill(server));
    (0..3).for_each(|server| cluster.restart(server));
    cluster.await_leader(300);
    cluster.await_rest(300, 4);
}

#[test]
fn a_majority_starts_alone_behind_a_torn_write() {
    for bytes in [600, 5000, 20_000, 100_000] {
        let mut cluster = Cluster::plain();
        cluster.store(4, 100);
        cluster.run(500);
        cluster.servers.iter_mut().for_each(|server| server.is_disk_stalled = true);
        cluster.publish(0, bytes);
        cluster.until(10, "writes", |cluster| cluster.servers.iter().all(|server| server.store.log().is_writing()));
        for server in 0..3 {
            cluster.servers[server].disk.cut_power();
            cluster.kill(server);
        }
        (0..2).for_each(|server| cluster.restart(server));
        let leader = cluster.await_leader(3300);
        cluster.store(1, 100);
        assert!(cluster.last_seq(leader) >= 5);
    }
}

#[test]
fn replicas_in_memory_go_on_empty_only_when_all_have_restarted() {
    let mut cluster = Cluster::with_group(Limits::default(), Durability::Memory);
    cluster.store(4, 100);
    cluster.await_rest(300, 4);
    (0..2).for_each(|server| cluster.kill(server));
    (0..2).for_each(|server| cluster.restart(server));
    cluster.await_rest(1000, 4);
    for server in 0..3 {
        cluster.kill(server);
        cluster.restart(server);
        cluster.run(3);
    }
    cluster.await_rest(1500, 0);
    cluster.store(1, 100);
    cluster.await_rest(300, 1);
}

#[test]
fn a_report_does_not_outlast_the_restart_of_another_server() {
    let mut trials = 0;
    for ms in 1..20 {
        let mut cluster = Cluster::with_group(Limits::default(), Durability::Memory);
        cluster.store(4, 100);
        (1..3).for_each(|server| cluster.kill(server));
        (1..3).for_each(|server| cluster.restart(server));
        cluster.run(ms);
        cluster.servers[1].is_frozen = true;
        cluster.run(300);
        if [1, 2].map(|server| cluster.last_seq(server)) != [0, 4] {
            continue;
        }
        // Server 2 has reported that it is empty, and now has the only copy.
        trials += 1;
        cluster.kill(0);
        cluster.restart(0);
        (cluster.servers[1].is_frozen, cluster.servers[2].is_frozen) = (false, true);
        cluster.run(300);
        assert!(cluster.status(1).is_in_doubt);
        cluster.servers[2].is_frozen = false;
        cluster.await_rest(2000, 4);
    }
    assert!(trials > 0);
}

#[test]
fn a_read_that_was_confirmed_too_late_does_not_count_in_a_later_term() {
    let mut cluster = Cluster::plain();
    let of = cluster.of(0);
    let read = |cluster: &mut Cluster| {
        let (now, leader) = cluster.touch(0);
        leader.store.confirmation(&now, of, Pending::NONE)
    };
    cluster.store(1, 100);
    read(&mut cluster);
    cluster.step();
    cluster.servers[0].is_frozen = true;
    let successor = cluster.await_leader(3000);
    cluster.servers[0].is_frozen = false;
    cluster.await_rest(2000, 1);
    let (its, (now, server)) = (cluster.of(successor), cluster.touch(successor));
    server.groups.step_down(&now, its, Some(id(0))).expect("it leads");
    cluster.until(100, "the first leader again", |cluster| cluster.leader_of(GROUP) == Some(0));
    let pending = read(&mut cluster);
    cluster.until(10, "a read", |cluster| cluster.is_committed(0, pending));
}

#[test]
fn members_join_one_at_a_time() {
    let mut cluster = Cluster::new(5, Limits::default());
    (0..3).for_each(|server| cluster.create(server, GROUP, Birth::Fresh, Durability::Flushed));
    cluster.await_leader(50);
    cluster.store(3, 100);
    cluster.set_goal(0, &[0, 1, 2, 3, 4]);
    for server in 3..5 {
        cluster.create(server, GROUP, Birth::Late, Durability::Flushed);
    }
    cluster.await_rest(1000, 3);
    (0..5).for_each(|server| cluster.kill(server));
    (2..5).for_each(|server| cluster.restart(server));
    cluster.await_leader(3500);
    cluster.store(1, 100);
    cluster.await_rest(300, 4);
    assert_eq!(cluster.voters(4), 5);
}

/// Five servers, of which the first four vote and the last is a learner without a replica.
fn awaiting_a_fifth_member() -> Cluster {
    let mut cluster = Cluster::new(5, Limits::default());
    (0..3).for_each(|server| cluster.create(server, GROUP, Birth::Fresh, Durability::Flushed));
    cluster.await_leader(50);
    cluster.create(3, GROUP, Birth::Late, Durability::Flushed);
    cluster.set_goal(0, &[0, 1, 2, 3, 4]);
    cluster.run(600);
    cluster
}

#[test]
fn a_server_joins_while_the_leader_is_replaced() {
    let mut cluster = awaiting_a_fifth_member();
    cluster.kill(0);
    cluster.create(4, GROUP, Birth::Late, Durability::Flushed);
    let leader = cluster.await_leader(2000);
    cluster.set_goal(leader, &[0, 1, 2, 3, 4]);
    cluster.await_rest(1000, 0);
    assert_eq!(cluster.voters(4), 5);
}

#[test]
fn a_replica_that_is_wiped_during_its_promotion_waits_for_the_leader() {
    let mut cluster = awaiting_a_fifth_member();
    (1..4).for_each(|server| cluster.servers[server].delays = Some(0));
    cluster.create(4, GROUP, Birth::Late, Durability::Flushed);
    cluster.until(500, "a promotion", |cluster| cluster.voters(4) == 5);
    cluster.run(10);
    let promotion = std::mem::take(&mut cluster.servers[2].inbox);
    let pending = cluster.publish(0, 100);
    cluster.run(20);
    cluster.kill(4);
    cluster.restart_wiped(4);
    cluster.servers[0].delays = Some(4);
    cluster.create(4, GROUP, Birth::Late, Durability::Flushed);
    cluster.run(20);
    // The leader has not heard of the wipe, and counts that replica. Server 2 gets the promotion alone.
    (cluster.servers[1].delays, cluster.servers[2].delays, cluster.servers[2].inbox) = (None, None, promotion);
    cluster.step();
    cluster.servers[2].delays = Some(0);
    cluster.until(100, "a commit", |cluster| cluster.is_committed(0, pending));
    (0..2).for_each(|server| cluster.kill(server));
    cluster.run(3000);
    assert_eq!(cluster.leader_of(GROUP), None, "none of the three has the message");
    (0..5).for_each(|server| cluster.servers[server].delays = None);
    (0..2).for_each(|server| cluster.restart(server));
    cluster.await_rest(5000, 1);
}

/// Two voters, of which the second hears nothing more from the leader, and a learner without a replica.
fn awaiting_a_third_member() -> Cluster {
    let mut cluster = Cluster::new(3, Limits::default());
    for server in 0..2 {
        let (now, Server { store, groups, .. }) = cluster.touch(server);
        groups.create(&now, store, GROUP, &[id(0), id(1)], Birth::Fresh, stream::Config::default(), b"meta");
    }
    cluster.await_leader(50);
    cluster.set_goal(0, &[0, 1, 2]);
    cluster.run(300);
    cluster.servers[1].delays = Some(0);
    cluster
}

#[test]
fn a_wiped_leader_waits_for_the_learner_that_it_has_promoted() {
    let mut cluster = awaiting_a_third_member();
    cluster.create(2, GROUP, Birth::Late, Durability::Flushed);
    cluster.until(500, "a promotion", |cluster| cluster.voters(2) == 3);
    cluster.store(1, 100);
    cluster.servers[2].is_frozen = true;
    cluster.kill(0);
    cluster.restart_wiped(0);
    cluster.servers[1].delays = None;
    cluster.create(0, GROUP, Birth::Late, Durability::Flushed);
    cluster.run(4000);
    assert_eq!(cluster.leader_of(GROUP), None, "neither has the message");
    cluster.servers[2].is_frozen = false;
    cluster.await_rest(5000, 1);
}

#[test]
fn a_learner_is_promoted_only_behind_committed_entries() {
    let mut cluster = awaiting_a_third_member();
    let pending = cluster.publish(0, 100);
    cluster.create(2, GROUP, Birth::Late, Durability::Flushed);
    cluster.run(400);
    assert_eq!(cluster.status(2).last, cluster.status(0).last);
    assert!(!cluster.is_committed(0, pending), "one of two voters has it");
    cluster.touch(1).1.delays = None;
    cluster.await_rest(1000, 1);
    assert_eq!(cluster.voters(2), 3);
}

#[test]
fn members_change_while_entries_are_always_open() {
    let mut cluster = Cluster::new(4, Limits::default());
    (0..3).for_each(|server| cluster.create(server, GROUP, Birth::Fresh, Durability::Flushed));
    cluster.await_leader(50);
    cluster.create(3, GROUP, Birth::Late, Durability::Flushed);
    cluster.set_goal(0, &[0, 1, 3]);
    for _ in 0..300 {
        cluster.publish(0, 100);
        cluster.step();
    }
    assert!(matches!(cluster.servers[0].events.last(), Some(Event::GoalReached { members_version: 3, .. })));
    cluster.kill(2);
    cluster.await_rest(300, 300);
}

#[test]
fn a_leader_with_an_earlier_goal_changes_nothing() {
    for (rule, voters) in [(None, 2), (Some(Rule::EarlierGoalPursued), 3)] {
        let mut cluster = Cluster::plain();
        cluster.set_goal(0, &[0, 1]);
        cluster.until(500, "a removal", |cluster| cluster.voters(1) == 2);
        cluster.run(300);
        let of = cluster.of(0);
        break_rule(rule);
        cluster.touch(0).1.groups.set_goal(of, 1, &[id(0), id(1), id(2)]);
        cluster.run(1000);
        break_rule(None);
        assert_eq!(cluster.voters(0), voters);
    }
}

#[test]
fn a_wiped_replica_does_not_wait_for_one_that_was_removed() {
    let mut cluster = Cluster::plain();
    cluster.store(1, 100);
    cluster.kill(1);
    cluster.kill(2);
    cluster.restart(1);
    let leader = cluster.await_leader(5000);
    cluster.set_goal(leader, &[0, 1]);
    cluster.until(4000, "a removal", |cluster| cluster.voters(1 - leader) == 2);
    cluster.await_rest(500, 1);
    cluster.kill(1);
    cluster.restart_wiped(1);
    cluster.create(1, GROUP, Birth::Late, Durability::Flushed);
    let of = cluster.of(1);
    let (now, Server { store, groups, .. }) = cluster.touch(1);
    groups.learn_members(&now, store, of, Members::new(0, &[id(0), id(1), id(2)], &[]));
    cluster.await_rest(3000, 1);
}

#[test]
fn forced_members_elect_the_best_replica() {
    let mut cluster = Cluster::new(5, Limits::default());
    let servers = Vec::from_iter((0..5).map(id));
    for server in 0..5 {
        let (now, Server { store, groups, .. }) = cluster.touch(server);
        groups.create(&now, store, GROUP, &servers, Birth::Fresh, stream::Config::default(), b"meta");
    }
    cluster.await_leader(50);
    (3..5).for_each(|server| cluster.set_links(server, false));
    cluster.store(1, 100);
    (0..2).for_each(|server| cluster.kill(server));
    cluster.servers[2].is_frozen = true;
    for server in (2..5).rev() {
        let of = cluster.of(server);
        let (now, Server { store, groups, .. }) = cluster.touch(server);
        groups.learn_members(&now, store, of, Members::new(Members::LEAP, &servers[2..], &[]));
    }
    (3..5).for_each(|server| cluster.set_links(server, true));
    cluster.run(4000);
    assert_eq!(cluster.leader_of(GROUP), None, "neither has the message");
    cluster.servers[2].is_frozen = false;
    cluster.await_rest(5000, 1);
}

/// The first server has a stream with three messages, a consumer and a value, and makes a replica of it.
fn converted(durability: Durability) -> Cluster {
    let mut cluster = Cluster::new(3, Limits::default());
    let (now, Server { store, .. }) = cluster.touch(0);
    let (of, _) = store.create_stream(&now, stream::Config { durability, ..Default::default() }, b"meta");
    let config = consumer::Config { memory: true, ..Default::default() };
    store.create_consumer(&now, of, config, consumer::Origin::default(), b"C").expect("is valid");
    (0..3).for_each(|_| _ = store.publish(&now, of, &Inbound { subject: b"s", ..Inbound::default() }));
    loop {
        let (now, Server { store, groups, .. }) = cluster.touch(0);
        let values = &[("key", "value")].into_iter().collect();
        if groups.convert(&now, store, (of, GROUP), &[id(1), id(2)], values) {
            break;
        }
        cluster.step();
    }
    cluster.await_leader(50);
    (1..3).for_each(|server| cluster.create(server, GROUP, Birth::Late, durability));
    cluster
}

#[test]
fn a_stream_without_a_group_becomes_a_replica() {
    for durability in [Durability::Flushed, Durability::Interval, Durability::Memory] {
        for restarts in [false, true].into_iter().filter(|restarts| !restarts || durability != Durability::Memory) {
            let mut cluster = converted(durability);
            cluster.store(1, 100);
            if restarts {
                cluster.kill(0);
                cluster.restart(0);
                cluster.await_leader(1000);
            }
            cluster.set_goal(0, &[0, 1, 2]);
            cluster.until(2000, "three voters", |cluster| cluster.voters(1) == 3 && cluster.voters(2) == 3);
            cluster.await_rest(500, 4);
            cluster.kill(0);
            let leader = cluster.await_leader(500);
            let (store, of) = (&cluster.servers[leader].store, cluster.of(leader));
            assert_eq!(store.stream(of).map(stream::Stream::messages), Some(4));
            assert_eq!((store.consumers(of).count(), store.value(of, b"key")), (1, Some(&b"value"[..])));
        }
    }
}

#[test]
fn a_learner_in_memory_goes_on_empty_with_its_only_voter() {
    let mut cluster = converted(Durability::Memory);
    cluster.await_rest(2000, 3);
    cluster.kill(0);
    cluster.restart(0);
    cluster.await_leader(2000);
    cluster.store(1, 100);
    cluster.await_rest(2000, 1);
}

#[test]
fn many_groups_get_new_leaders_evenly() {
    let mut cluster = Cluster::new(3, Limits::default());
    let groups = Vec::from_iter((1..=600).map(|number| GroupId { place: number * 0x9e37_79b9, number }));
    for server in 0..3 {
        groups.iter().for_each(|group| cluster.create(server, *group, Birth::Fresh, Durability::Flushed));
    }
    cluster.run(400);
    let bytes = cluster.sent_bytes;
    cluster.run(1000);
    assert!(cluster.sent_bytes - bytes <= 6 * 4 * 25, "only pulses are sent");
    cluster.kill(0);
    cluster.run(50);
    let mut counts = BTreeMap::new();
    groups.iter().for_each(|group| *counts.entry(cluster.leader_of(*group)).or_insert(0) += 1);
    assert!(counts.iter().all(|(leader, count)| leader.is_some() && (250..350).contains(count)), "{counts:?}");
}
