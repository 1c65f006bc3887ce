//! One server: a disk, a clock, and while it runs a store with its groups.

use std::collections::BTreeMap;

use super::archive::Mover;
use super::history::{History, serials_in};
use super::load::{Ask, Leader, Tenure};
use super::network::{Network, Port, Signal};
use super::roster::ids;
use super::world::Shared;
use super::{MS, SECOND, server_id};
use crate::base::clock::{Clock, Tick, Time};
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::sim::storage::disk::Disk;
use crate::storage::consumer::{self, Delivery, Target};
use crate::storage::log::segments::Sizes;
use crate::storage::log::{self, Durable, LogId, Message, Outcome, Request, RequestId, StoreId};
use crate::storage::replication::{Birth, Event, Groups, Role};
use crate::storage::rules::{Rule, broken};
use crate::storage::store::{ConsumerKey, EntryId, Indexing, Notice, Options, Outlet, Scrubbing, Store};

const LOG: LogId = LogId(0);
/// From a turn that has left work to the next.
const TURN_NS: i64 = 20_000;
/// What a write counts as that has failed or was broken off. The next opening may find it, or leave it behind.
const UNKNOWN_COPIES: usize = 3;

pub(super) struct Server {
    index: usize,
    pub(super) disk: Disk,
    options: Options,
    /// Its monotonic clock goes so many thousandths as fast as time, and its calendar is off by so much.
    pace: i64,
    skew: i64,
    pub(super) process: Option<Process>,
    /// The process is started, or goes on, no earlier.
    pub(super) runs_from: Time,
    /// When the disk ends a request next.
    pub(super) disk_at: Option<Time>,
    pub(super) stalled_until: Time,
    pub(super) latency_max: i64,
    /// The serial numbers in commits that are under way.
    writing: BTreeMap<RequestId, Vec<u64>>,
    /// Its disk has been damaged.
    pub(super) is_damaged: bool,
    /// A request has failed, which may be taken for a bad sector.
    has_failed: bool,
    /// It may have had replicas that it has no more.
    has_run: bool,
}

pub(super) struct Process {
    pub(super) store: Store,
    pub(super) groups: Groups,
    pub(super) clock: Clock,
    started_at: Time,
    /// When it wants its next turn.
    pub(super) due: Option<Time>,
    pub(super) outcomes: Vec<(RequestId, Outcome)>,
    /// By the index of the group.
    pub(super) asks: Vec<(usize, Ask)>,
    pub(super) tenures: BTreeMap<usize, Tenure>,
    /// Of each roster: the revision that it has heard of, and the goal in that.
    pub(super) revisions: BTreeMap<usize, u64>,
    goals: BTreeMap<usize, Vec<ServerId>>,
    /// The entry at which each replica was last compared.
    compared: BTreeMap<usize, EntryId>,
    last_entries: BTreeMap<usize, EntryId>,
    protocol: Protocol,
    pub(super) mover: Mover,
    pub(super) phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Serving,
    /// It hands over, until then at most.
    LameDuck(Time),
    Stopping,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Delivered {
    pub(super) key: ConsumerKey,
    pub(super) seq: u64,
    pub(super) consumer_seq: u64,
}

/// Takes note of what the store tells.
#[derive(Default)]
pub(super) struct Protocol {
    /// Each with subject and payload.
    delivered: Vec<(Delivered, Vec<u8>, Vec<u8>)>,
    notices: Vec<Notice>,
}

impl Outlet for Protocol {
    fn deliver(&mut self, key: ConsumerKey, _: Target, message: &Message<'_>, delivery: &Delivery) {
        let delivered = Delivered { key, seq: message.seq, consumer_seq: delivery.consumer_seq };
        self.delivered.push((delivered, message.subject.to_vec(), message.payload.to_vec()));
    }

    fn event(&mut self, _: ConsumerKey, _: consumer::Event) {}

    fn flushed(&mut self, _: &Durable) {}

    fn notice(&mut self, notice: &Notice) {
        self.notices.push(notice.clone());
    }
}

impl Server {
    pub(super) fn new(rng: &mut fastrand::Rng, index: usize) -> Self {
        let options = Options {
            log: log::Options { sizes: Sizes { min: 1 << 20, max: 1 << 20 }, ..log::Options::default() },
            cache_bytes: [100_000, 100_000, 64 << 20][rng.usize(..3)],
            cleaning_bytes_per_second: [16 << 20, 1 << 30][rng.usize(..2)],
            indexing: if rng.u8(..4) == 0 {
                Indexing::default()
            } else {
                Indexing { interval_ns: 5 * MS, bytes_min: 1 }
            },
            scrubbing: Scrubbing { bytes_per_second: 16 << 20, pause_ns: [2, 5, 20][index % 3] * SECOND },
            snapshot_step_bytes: [1, 60, 256 << 10][rng.usize(..3)],
        };
        Self {
            index,
            disk: Disk::new(rng.u64(..)),
            options,
            pace: rng.i64(900..=1100),
            skew: rng.i64(-2_000..2_000) * MS,
            process: None,
            runs_from: 0,
            disk_at: None,
            stalled_until: 0,
            latency_max: [MS / 5, 2 * MS, 2 * MS, 20 * MS][rng.usize(..4)],
            writing: BTreeMap::new(),
            is_damaged: false,
            has_failed: false,
            has_run: false,
        }
    }

    fn calendar(&self, now: Time) -> Time {
        1_000_000 * SECOND + now + self.skew
    }

    pub(super) fn start(&mut self, shared: &mut Shared, histories: &[History]) {
        let (index, clock) = (self.index, Clock::new(Tick::new(0), self.calendar(shared.now)));
        let opened = Store::open(&mut self.disk, &clock, LOG, StoreId([index as u8 + 1; 16]), self.options);
        let Ok(opened) = opened.inspect_err(|refusal| assert!(self.is_damaged, "server {index}: {refusal:?}")) else {
            // As its operator would.
            self.wipe(shared);
            return self.start(shared, histories);
        };
        let (mut store, report) = (opened.store, opened.report);
        shared.note(format_args!("server {index} starts: {report:?}"));
        let is_sound = report.senseless == 0 && !report.repairs.iter().any(|repair| repair.is_damage());
        assert!(is_sound || self.is_damaged, "server {index}: {report:?}");
        let clock = clock.go_on_from(store.latest_time());
        let mut groups = Groups::open(LOG, &store, shared.limits, shared.rng.fork());
        groups.start(&clock, &mut store, server_id(index));
        // Servers learn of the version at different times, some of them from each other.
        if index % 2 == 0 {
            groups.raise_version(&clock, &mut store, ClusterVersion::LATEST);
        }
        let mut process = Process {
            store,
            groups,
            clock,
            started_at: shared.now,
            due: Some(shared.now),
            outcomes: Vec::new(),
            asks: Vec::new(),
            tenures: BTreeMap::new(),
            revisions: BTreeMap::new(),
            goals: BTreeMap::new(),
            compared: BTreeMap::new(),
            last_entries: BTreeMap::new(),
            protocol: Protocol::default(),
            mover: Mover::default(),
            phase: Phase::Serving,
        };
        let birth = if std::mem::replace(&mut self.has_run, true) { Birth::Late } else { Birth::Fresh };
        for (group, history) in histories.iter().enumerate() {
            process.reconcile(index, group, history, birth);
        }
        self.process = Some(process);
    }

    /// Ends the process. What its disk does with the requests that are under way is up to the caller.
    pub(super) fn end(&mut self, shared: &mut Shared, histories: &mut [History]) {
        (self.process, self.disk_at) = (None, None);
        for serials in std::mem::take(&mut self.writing).into_values() {
            shared.note_flushed(self.index, &serials.repeat(UNKNOWN_COPIES));
        }
        histories.iter_mut().filter(|it| it.config.is_memory()).for_each(|history| history.note_loss(self.index));
    }

    pub(super) fn wipe(&mut self, shared: &mut Shared) {
        (self.disk, self.is_damaged) = (Disk::new(shared.rng.u64(..)), false);
    }

    /// Lets the disk end a request.
    pub(super) fn step_disk(&mut self, shared: &mut Shared) {
        self.disk_at = None;
        if let Some((process, (id, outcome))) = self.process.as_mut().zip(self.disk.step()) {
            let copies = if matches!(outcome, Outcome::Done) { 1 } else { UNKNOWN_COPIES };
            shared.note_flushed(self.index, &self.writing.remove(&id).unwrap_or_default().repeat(copies));
            self.has_failed |= matches!(outcome, Outcome::Failed(_));
            process.outcomes.push((id, outcome));
            process.due = Some(shared.now);
        }
        self.plan_disk(shared);
    }

    fn plan_disk(&mut self, shared: &mut Shared) {
        if self.disk_at.is_none() && !self.disk.is_idle() {
            self.disk_at = Some(shared.now + shared.rng.i64(1..=self.latency_max));
        }
    }

    /// The process, with its clock read.
    pub(super) fn enter(&mut self, now: Time) -> Option<&mut Process> {
        let calendar = self.calendar(now);
        let process = self.process.as_mut()?;
        process.clock.set(Tick::new((now - process.started_at) * self.pace / 1000), calendar);
        process.due = Some(now);
        Some(process)
    }

    pub(super) fn turn(&mut self, shared: &mut Shared, histories: &mut [History], network: &mut Network) {
        let (index, now, is_damaged, has_failed) = (self.index, shared.now, self.is_damaged, self.has_failed);
        let free = (self.disk.capacity < u64::MAX).then(|| self.disk.free());
        let process = self.enter(now).expect("only a process takes turns");
        process.take_events(index, shared, histories);
        process.store.set_free_space(free.unwrap_or(1 << 40));
        // The others tell no server that it may write objects.
        if shared.is_calm && shared.archive.is_some() {
            process.groups.raise_version(&process.clock, &mut process.store, ClusterVersion::LATEST);
        }
        // After a pause, clients may be heard before the other servers.
        if shared.rng.bool() {
            process.serve(shared, histories);
        }
        process.take_outcomes();
        let takes_part = process.phase != Phase::Stopping;
        for from in 0..shared.servers {
            while let Some(signal) = network.receive(now, from, index) {
                let Process { groups, clock, store, .. } = process;
                match signal {
                    _ if !takes_part => {}
                    Signal::Up(_) => groups.link_changed(clock, store, server_id(from), true),
                    Signal::Down => groups.link_changed(clock, store, server_id(from), false),
                    Signal::Frame(frame) => groups.receive(clock, store, server_id(from), &frame),
                }
                process.take_events(index, shared, histories);
            }
        }
        let (mut again, mut deadline) = (false, None);
        if takes_part {
            process.groups.begin_turn(&process.clock, &mut process.store);
            process.take_events(index, shared, histories);
            process.serve(shared, histories);
            let mut waits = false;
            for group in Vec::from_iter(process.tenures.keys().copied()) {
                waits |= process.leader(group, shared, histories).is_some_and(|mut leader| leader.go_on());
            }
            let led = Vec::from_iter(process.tenures.iter().map(|(group, tenure)| (*group, tenure.of)));
            process.mover.go_on(&process.clock, &mut process.store, shared, &led);
            let port = &mut Port { network, from: index, now };
            let next = process.groups.end_turn(&process.clock, &mut process.store, port);
            process.take_events(index, shared, histories);
            (again, deadline) = (next.again, next.deadline);
            deadline = deadline.into_iter().chain(waits.then(|| process.clock.tick() + 20 * MS)).min();
        }
        let mut requests = Vec::new();
        let next = process.store.turn(&process.clock, &mut process.protocol, &mut requests);
        again |= next.again | process.take_deliveries(shared, histories);
        for notice in std::mem::take(&mut process.protocol.notices) {
            shared.note(format_args!("server {index}: {notice}"));
            let is_damage = matches!(notice, Notice::Damaged { .. } | Notice::CutShort { .. })
                || matches!(notice, Notice::Replacing { .. }) && !has_failed;
            assert!(!matches!(notice, Notice::Lost { .. }), "server {index}: {notice}");
            assert!(is_damaged || !is_damage, "server {index}: {notice}");
            if matches!(notice, Notice::Diverged { .. }) {
                shared.divergences += 1;
                assert!(broken(Rule::RemovalsNotReplayed), "server {index}: {notice}");
            }
        }
        process.observe(index, shared, histories);
        if matches!(process.phase, Phase::LameDuck(until) if until <= now || !process.groups.is_handing_over()) {
            process.store.stop(&process.clock);
            (process.phase, again) = (Phase::Stopping, true);
        }
        let process = self.process.as_mut().expect("only a process takes turns");
        let due = deadline.into_iter().chain(next.deadline).min();
        let due = due
            .map(|tick| process.started_at.saturating_add((tick.nanos() as i64).saturating_mul(1000) / self.pace + 1));
        let moves_at = takes_part.then(|| process.mover.take_reads(&process.clock, &mut process.store, shared));
        let due = due.into_iter().chain(moves_at.flatten()).min();
        process.due = if again { Some(now) } else { due }.map(|due| due.max(now + TURN_NS));
        for request in &requests {
            if let Request::Commit { id, data, .. } = request {
                self.writing.insert(*id, data.iter().flat_map(|part| serials_in(part)).collect());
            }
        }
        self.disk.submit(&mut requests);
        self.plan_disk(shared);
    }
}

impl Process {
    pub(super) fn take_outcomes(&mut self) {
        for (id, outcome) in std::mem::take(&mut self.outcomes) {
            self.store.completed(&self.clock, id, outcome, &mut self.protocol);
        }
    }

    /// Creates or deletes this server's replica of a group, and tells it of the roster.
    pub(super) fn reconcile(&mut self, index: usize, group: usize, history: &History, birth: Birth) {
        let (Self { groups, store, clock, protocol, .. }, roster) = (&mut *self, &history.roster);
        let known = groups.find(history.id);
        if history.is_deleted || !roster.members.contains(&index) {
            if let Some(of) = known {
                groups.remove(of);
                store.delete_stream(clock, of, protocol).expect("a group has its replica");
            }
            self.tenures.remove(&group);
        } else {
            let (members, config) = (ids(&roster.members), history.config.clone());
            let birth = if roster.revision > 0 { Birth::Late } else { birth };
            let of =
                known.unwrap_or_else(|| groups.create(clock, store, history.id, &members, birth, config, b"first"));
            groups.learn_members(clock, store, of, roster.certain());
            store.set_compression(of, history.compresses);
        }
        self.revisions.insert(group, roster.revision);
        self.goals.insert(group, roster.goal.as_deref().map(ids).unwrap_or_default());
        self.pursue_goal(group);
    }

    fn pursue_goal(&mut self, group: usize) {
        if let Some(tenure) = self.tenures.get(&group) {
            self.groups.set_goal(tenure.of, self.revisions[&group], &self.goals[&group]);
        }
    }

    fn leader<'a>(&'a mut self, group: usize, shared: &'a mut Shared, all: &'a mut [History]) -> Option<Leader<'a>> {
        let Self { clock, store, protocol, tenures, .. } = self;
        Some(Leader { clock, store, protocol, tenure: tenures.get_mut(&group)?, history: &mut all[group], shared })
    }

    fn serve(&mut self, shared: &mut Shared, histories: &mut [History]) {
        for (group, ask) in std::mem::take(&mut self.asks) {
            let serves = self.phase != Phase::Stopping;
            if let Some(mut leader) = self.leader(group, shared, histories).filter(|_| serves) {
                leader.serve(ask);
            }
        }
    }

    fn take_events(&mut self, index: usize, shared: &mut Shared, histories: &mut [History]) {
        while let Some(event) = self.groups.take_event() {
            let id = self.groups.group_of(event.of()).expect("events are of groups");
            let group = histories.iter().position(|history| history.id == id).expect("it was created here");
            let status = self.groups.status(&self.clock, &self.store, event.of()).expect("events are of groups");
            shared.note(format_args!("server {index}, group {group}, term {}: {event:?}", status.term));
            match event {
                Event::Leads(of) => {
                    shared.delicate_moments += 1;
                    assert!(self.tenures.insert(group, Tenure::new(of, status.term)).is_none(), "it leads twice");
                    self.leader(group, shared, histories).expect("it leads").begin();
                    self.asks.push((group, Ask::Write));
                    self.pursue_goal(group);
                }
                Event::Yields(_) => self.tenures.get_mut(&group).expect("only a leader yields").is_yielding = true,
                Event::Follows(_) => drop(self.tenures.remove(&group).expect("it has led")),
                Event::GoalReached { goal, members_version, .. } => {
                    shared.delicate_moments += 1;
                    let History { roster, forgetful, .. } = &mut histories[group];
                    roster.reached(goal, members_version);
                    forgetful.retain(|server, _| roster.members.contains(server));
                }
                Event::Superseded(_) => panic!("server {index}: group {group} has two histories"),
                Event::HandoverPlanned(_)
                | Event::Drained(_)
                | Event::LeaderChanged(_)
                | Event::MembersChanged(_)
                | Event::QuorumLost(_) => {}
            }
        }
    }

    /// Returns whether there were any.
    fn take_deliveries(&mut self, shared: &mut Shared, histories: &mut [History]) -> bool {
        let all = std::mem::take(&mut self.protocol.delivered);
        for (delivered, subject, payload) in &all {
            let group = self.tenures.iter().find(|(_, tenure)| tenure.of == delivered.key.stream);
            let group = *group.expect("only a leader delivers").0;
            histories[group].note_message(&Message { seq: delivered.seq, subject, payload, ..Message::default() });
            self.leader(group, shared, histories).expect("it leads").delivered(*delivered);
        }
        !all.is_empty()
    }

    /// The checks after each turn.
    fn observe(&mut self, index: usize, shared: &mut Shared, histories: &mut [History]) {
        for (group, history) in histories.iter_mut().enumerate() {
            let Some(of) = self.groups.find(history.id) else { continue };
            let status = self.groups.status(&self.clock, &self.store, of).expect("the replica takes part");
            if status.role == Role::Leader {
                history.note_leader(status.term, index);
            }
            if let Some(tenure) = self.tenures.get_mut(&group) {
                tenure.misses_member = status.members.iter().any(|member| member.is_offline);
            }
            let replica = self.store.replica(of).expect("a group has its replica");
            let last = replica.unapplied().next_back().map_or(replica.applied(), |entry| entry.id);
            let before = self.last_entries.insert(group, last).filter(|before| before.index > replica.applied().index);
            let is_replaced = before.is_some_and(|before| replica.unapplied().all(|entry| entry.id != before));
            shared.delicate_moments += u64::from(is_replaced);
            if replica.is_incomplete() {
                // It has confirmed entries, and is no copy of them until its transfer has ended.
                if replica.owes_more() {
                    history.forgetful.entry(index).or_insert(replica.applied().index);
                }
                shared.delicate_moments += u64::from(self.compared.remove(&group).is_some());
                continue;
            }
            let applied = replica.applied();
            if self.compared.insert(group, applied) != Some(applied) {
                shared.note(format_args!("server {index}, group {group}: applied {applied:?}"));
                history.note_state(index, &self.store, of);
            }
            if !status.is_in_doubt && history.forgetful.get(&index).is_some_and(|needed| applied.index >= *needed) {
                history.forgetful.remove(&index);
            }
        }
    }
}
