//! Servers, links and clients in simulated time, and the faults that hit them.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash as _};

use super::archive::Archive;
use super::history::{History, tag};
use super::load::Ask;
use super::network::Network;
use super::server::{Phase, Server};
use super::{MS, SECOND, server_id};
use crate::base::clock::Time;
use crate::sim::storage::disk::Faults;
use crate::storage::replication::{Birth, Limits};

/// Links are opened and closed, and stopped servers started, at this interval.
const TENDING_NS: i64 = 50 * MS;
/// A server that takes more turns within one interval of tending does so for nothing.
const TURNS_MAX: u32 = 2_400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Pause,
    Kill,
    PowerCut,
    PowerCutOfAll,
    Stop,
    /// Nothing leaves a server, nothing reaches it, or both.
    Isolation,
    /// One direction of one link is held.
    HeldLink,
    BrokenLink,
    FullDisk,
    StalledDisk,
    FailingWrites,
    StepDown,
    ChangedMembers,
    DeletedGroup,
    /// All segments are cleaned, which brings checkpoints too.
    Cleaning,
    Wipe,
    /// The newest segment is cut short.
    CutLog,
    /// While the server runs, or while it is off.
    FlippedBits,
    ArchiveAway,
}

/// What all servers and clients use.
pub(super) struct Shared {
    pub(super) rng: fastrand::Rng,
    pub(super) now: Time,
    pub(super) servers: usize,
    pub(super) limits: Limits,
    pub(super) archive: Option<Archive>,
    /// One message in so many has several hundred KiB.
    pub(super) large_one_in: u32,
    /// Messages are erased only while a member is away, so that no other erasure makes up for a missed one.
    pub(super) erases_seldom: bool,
    /// Clients acknowledge all that they get.
    pub(super) is_calm: bool,
    /// By serial number: how often its tag was written to the disk of each server.
    pub(super) written: BTreeMap<u64, [u32; 5]>,
    /// Counts elections, beginnings of transfers, and replacements of entries.
    pub(super) delicate_moments: u64,
    /// How often a replica has noticed that it differs from its leader.
    pub(super) divergences: u64,
    /// Of everything that was noted.
    pub(super) trace: DefaultHasher,
    prints_trace: bool,
    serial: u64,
}

pub(super) struct World {
    pub(super) shared: Shared,
    pub(super) servers: Vec<Server>,
    pub(super) histories: Vec<History>,
    pub(super) network: Network,
    tending_at: Time,
    turns: Vec<u32>,
    /// When the disk of each server is sound and roomy again.
    mended_at: Vec<Time>,
    /// The kinds that strike, and how many more may strike at a delicate moment.
    faults: Vec<Fault>,
    ambushes: u8,
    /// The server that is hit after so many more of its turns.
    ambush: Option<(usize, u32)>,
}

impl Shared {
    pub(super) fn serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub(super) fn note(&mut self, what: fmt::Arguments<'_>) {
        (self.now, self.rng.get_seed()).hash(&mut self.trace);
        if self.prints_trace {
            println!("{:>12.6} {what}", self.now as f64 / SECOND as f64);
        }
    }

    pub(super) fn note_flushed(&mut self, server: usize, serials: &[u64]) {
        serials.iter().for_each(|serial| self.written.entry(*serial).or_default()[server] += 1);
    }
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let count = if rng.u8(..3) == 0 { 5 } else { 3 };
        let limits = Limits {
            cache_bytes: [0, 2_000, 50_000, 64 << 20][rng.usize(..4)],
            window_bytes: [1, 4 << 20][rng.usize(..2)],
            piece_bytes: [5_000, Limits::default().piece_bytes][rng.usize(..2)],
        };
        Self {
            servers: (0..count).map(|index| Server::new(&mut rng, index)).collect(),
            histories: (0..rng.u64(1..4)).map(|number| History::new(&mut rng, number, count)).collect(),
            network: Network::new(rng.fork(), count),
            tending_at: 0,
            turns: vec![0; count],
            mended_at: vec![0; count],
            faults: Vec::new(),
            ambushes: 0,
            ambush: None,
            shared: Shared {
                now: 0,
                servers: count,
                limits,
                archive: None,
                large_one_in: [30, 150, 1_000][rng.usize(..3)],
                erases_seldom: matches!(seed % 8, 0 | 2 | 6),
                is_calm: false,
                written: BTreeMap::new(),
                delicate_moments: 0,
                divergences: 0,
                trace: DefaultHasher::new(),
                prints_trace: std::env::var_os("LEAT_SIM_TRACE").is_some(),
                serial: 0,
                rng,
            },
        }
    }

    /// Load with some of these faults in between. Each seed has only a few kinds, so that those meet each other.
    pub(super) fn suffer(&mut self, faults: &[Fault]) {
        let rng = &mut self.shared.rng;
        (self.ambush, self.ambushes) = (None, rng.u8(..12));
        self.faults = Vec::from_iter((0..rng.usize(2..8)).filter_map(|_| rng.choice(faults).copied()));
        for _ in 0..rng.usize(8..24) {
            self.load();
            for _ in 0..self.shared.rng.usize(..3) {
                let victim = self.victim();
                self.strike(victim);
                if self.shared.rng.u8(..4) > 0 {
                    self.load();
                }
            }
            let most = [5 * MS, 200 * MS, 1_500 * MS, 3 * SECOND][self.shared.rng.usize(..4)];
            for _ in 0..3 {
                let pause = self.shared.rng.i64(0..most / 3);
                self.run_for(pause);
                self.ask_some();
            }
        }
        self.faults.clear();
    }

    fn ask_some(&mut self) {
        let group = self.shared.rng.usize(..self.histories.len());
        for _ in 0..self.shared.rng.usize(1..8) {
            self.ask(group, Ask::Anything);
        }
    }

    fn load(&mut self) {
        for _ in 0..self.shared.rng.usize(1..4) {
            self.ask_some();
            let most = [MS / 10, 3 * MS, 30 * MS][self.shared.rng.usize(..3)];
            let pause = self.shared.rng.i64(0..most);
            self.run_for(pause);
        }
    }

    /// Asks each server that takes itself for the leader.
    pub(super) fn ask(&mut self, group: usize, ask: Ask) {
        let processes = self.servers.iter_mut().filter_map(|server| server.process.as_mut());
        for process in processes.filter(|process| process.tenures.contains_key(&group)) {
            process.asks.push((group, ask));
            process.due = Some(self.shared.now);
        }
    }

    pub(super) fn run_for(&mut self, nanos: i64) {
        let end = self.shared.now + nanos;
        while self.step(end) {}
    }

    /// Lets the next thing happen, unless that is after `end`.
    pub(super) fn step(&mut self, end: Time) -> bool {
        let (mut at, mut next) = (self.tending_at, None);
        for (index, server) in self.servers.iter().enumerate() {
            let Some(process) = &server.process else { continue };
            let turn = process.due.into_iter().chain(self.network.next_arrival(index)).min();
            let times =
                [turn.map(|at| at.max(server.runs_from)), server.disk_at.map(|at| at.max(server.stalled_until))];
            for (time, is_turn) in [(times[0], true), (times[1], false)] {
                if let Some(time) = time.filter(|time| *time < at) {
                    (at, next) = (time, Some((index, is_turn)));
                }
            }
        }
        self.shared.now = self.shared.now.max(at.min(end));
        match next {
            _ if at > end => return false,
            Some((index, true)) => self.turn(index),
            Some((index, false)) => self.servers[index].step_disk(&mut self.shared),
            None => self.tend(),
        }
        true
    }

    fn turn(&mut self, index: usize) {
        self.turns[index] += 1;
        assert!(self.turns[index] < TURNS_MAX, "server {index} takes turns for nothing: {}", self.describe());
        let before = self.shared.delicate_moments;
        self.servers[index].turn(&mut self.shared, &mut self.histories, &mut self.network);
        let process = self.servers[index].process.as_ref().filter(|process| process.phase == Phase::Stopping);
        if process.is_some_and(|process| process.store.is_stopped() || process.store.log().fault().is_some()) {
            self.kill(index);
        }
        let rng = &mut self.shared.rng;
        if self.shared.delicate_moments > before && self.ambushes > 0 && rng.u8(..3) == 0 {
            self.ambush = Some((index, rng.u32(..12)));
        }
        if let Some((_, turns)) = self.ambush.as_mut().filter(|(victim, _)| *victim == index && !self.faults.is_empty())
        {
            if *turns > 0 {
                *turns -= 1;
                return;
            }
            (self.ambush, self.ambushes) = (None, self.ambushes - 1);
            let victim = if rng.u8(..4) == 0 { self.victim() } else { index };
            self.ask_some();
            self.strike(victim);
        }
    }

    fn tend(&mut self) {
        let now = self.shared.now;
        self.tending_at = now + TENDING_NS;
        self.turns.fill(0);
        for group in 0..self.histories.len() {
            let processes = self.servers.iter().filter_map(|server| server.process.as_ref());
            // One of them has been replaced.
            if processes.filter(|process| process.tenures.contains_key(&group)).count() > 1 && self.shared.rng.bool() {
                self.ask(group, Ask::Read);
            }
            for index in 0..self.servers.len() {
                let process = self.servers[index].process.as_ref();
                let is_outdated =
                    process.is_some_and(|it| it.revisions[&group] < self.histories[group].roster.revision);
                if is_outdated && self.shared.rng.u8(..4) == 0 {
                    self.reconcile(group, index);
                }
            }
        }
        for (server, mended_at) in self.servers.iter_mut().zip(&self.mended_at) {
            if *mended_at <= now && (server.disk.capacity < u64::MAX || server.disk.faults != Faults::default()) {
                (server.disk.capacity, server.disk.faults) = (u64::MAX, Faults::default());
                server.enter(now);
            }
            if server.process.is_none() && server.runs_from <= now {
                server.start(&mut self.shared, &self.histories);
            }
        }
        self.network.tend(now, |index| self.servers[index].process.is_some() && self.servers[index].runs_from <= now);
    }

    /// A leader, mostly.
    fn victim(&mut self) -> usize {
        let leads = |server: &Server| server.process.as_ref().is_some_and(|process| !process.tenures.is_empty());
        let leaders = Vec::from_iter((0..self.servers.len()).filter(|index| leads(&self.servers[*index])));
        let rng = &mut self.shared.rng;
        rng.choice(leaders).filter(|_| rng.bool()).unwrap_or_else(|| rng.usize(..self.servers.len()))
    }

    fn strike(&mut self, index: usize) {
        let Some(&fault) = self.shared.rng.choice(&self.faults) else { return };
        let (now, count) = (self.shared.now, self.servers.len());
        let rng = &mut self.shared.rng;
        let most = [100 * MS, 2 * SECOND, 6 * SECOND][rng.usize(..3)];
        let (until, other) = (now + rng.i64(0..most), (index + rng.usize(1..count)) % count);
        let (choice, group) = (rng.u8(..3), rng.usize(..self.histories.len()));
        self.shared.note(format_args!("{fault:?}: server {index}, other {other}, group {group}, until {until}"));
        let server = &mut self.servers[index];
        let is_running =
            server.runs_from <= now && server.process.as_ref().is_some_and(|it| it.phase == Phase::Serving);
        match fault {
            Fault::Pause => server.runs_from = server.runs_from.max(until),
            Fault::Kill | Fault::PowerCut => {
                server.runs_from = until;
                if fault == Fault::Kill { self.kill(index) } else { self.cut_power(index) }
            }
            Fault::PowerCutOfAll => {
                for index in 0..count {
                    self.servers[index].runs_from = self.shared.rng.i64(now..=until);
                    self.cut_power(index);
                }
            }
            Fault::Stop if is_running => {
                let process = server.enter(now).expect("it runs");
                process.groups.hand_over_all();
                process.phase = Phase::LameDuck(now + 2 * SECOND);
            }
            Fault::Isolation => {
                for other in (0..count).filter(|other| *other != index) {
                    let directions = [(choice != 0, index, other), (choice != 1, other, index)];
                    for (_, from, to) in directions.into_iter().filter(|(is_held, ..)| *is_held) {
                        self.network.hold(now, from, to, until);
                    }
                }
            }
            Fault::HeldLink => self.network.hold(now, index, other, until),
            Fault::BrokenLink => self.network.close(now, index, other, 100 * MS),
            Fault::FullDisk => {
                server.disk.capacity -= server.disk.free();
                self.mended_at[index] = until + 2 * SECOND;
            }
            Fault::StalledDisk => server.stalled_until = until,
            Fault::FailingWrites => {
                server.disk.faults = Faults {
                    commits: [50, 300, 1000][usize::from(choice)],
                    prepares: 100,
                    reads: 30,
                    ..Faults::default()
                };
                self.mended_at[index] = until;
            }
            Fault::StepDown if is_running => {
                let process = server.enter(now).expect("it runs");
                for tenure in process.tenures.values() {
                    let _ = process.groups.step_down(&process.clock, tenure.of, (choice > 0).then(|| server_id(other)));
                }
            }
            Fault::ChangedMembers => self.histories[group].roster.change(&mut self.shared.rng, count),
            Fault::DeletedGroup if group > 0 => {
                self.histories[group].is_deleted = true;
                (0..count).for_each(|index| self.reconcile(group, index));
            }
            Fault::Cleaning if is_running => {
                let process = server.enter(now).expect("it runs");
                process.store.clean_all(&process.clock);
            }
            Fault::ArchiveAway => self.shared.archive.iter_mut().for_each(|archive| archive.away_until = until),
            Fault::Wipe | Fault::CutLog | Fault::FlippedBits => self.damage(fault, index, until),
            Fault::Stop | Fault::StepDown | Fault::DeletedGroup | Fault::Cleaning => {}
        }
    }

    fn reconcile(&mut self, group: usize, index: usize) {
        let process = self.servers[index].enter(self.shared.now).filter(|process| process.phase != Phase::Stopping);
        if let Some(process) = process {
            process.reconcile(index, group, &self.histories[group], Birth::Late);
        }
    }

    fn damage(&mut self, fault: Fault, index: usize, until: Time) {
        let is_spared = |other: usize| other != index && self.servers[other].is_damaged;
        if (0..self.servers.len()).any(is_spared) || !self.histories.iter().all(|history| history.can_spare(index)) {
            return;
        }
        let newest = self.servers[index].process.as_ref().and_then(|process| process.store.log().segments().last());
        if fault == Fault::FlippedBits && self.shared.rng.bool() {
            // It goes on, and reads from its disk next.
            self.servers[index].process.iter_mut().for_each(|process| process.store.cache.clear());
        } else {
            self.cut_power(index);
            self.servers[index].runs_from = until;
        }
        self.histories.iter_mut().for_each(|history| history.note_loss(index));
        let (server, rng) = (&mut self.servers[index], &mut self.shared.rng);
        server.is_damaged = true;
        match (fault, newest) {
            (Fault::CutLog, Some(newest)) => {
                let Some(mut file) = server.disk.exchange(newest.slot, None) else { return };
                file.cut(newest.end.saturating_sub(rng.u32(..60_000)) as usize);
                server.disk.exchange(newest.slot, Some(file));
            }
            (Fault::FlippedBits, _) if rng.u8(..3) == 0 => server.disk.rot(rng.u32(1..6)),
            (Fault::FlippedBits, _) => self.flip_messages(index),
            _ => server.wipe(&mut self.shared),
        }
    }

    fn flip_messages(&mut self, index: usize) {
        let (disk, rng) = (&mut self.servers[index].disk, &mut self.shared.rng);
        let serials = Vec::from_iter(self.histories.iter().flat_map(|history| history.messages.values()));
        for tag in Vec::from_iter((0..4).filter_map(|_| rng.choice(&serials)).map(|serial| tag(**serial))) {
            if disk.contains(&tag) {
                disk.flip(&tag, rng.u8(..4) == 0);
            }
        }
    }

    /// Flips bits on as many servers as leaves each group one sound replica. All must be current.
    pub(super) fn damage_most(&mut self) {
        let mut sound = Vec::from_iter(0..self.servers.len());
        self.shared.rng.shuffle(&mut sound);
        for index in sound.clone() {
            let has_other = |it: &History| it.roster.members.iter().any(|at| *at != index && sound.contains(at));
            if !self.histories.iter().all(has_other) {
                continue;
            }
            sound.retain(|other| *other != index);
            match self.servers[index].process.as_mut().filter(|_| self.shared.rng.bool()) {
                Some(process) => process.store.cache.clear(),
                None => self.cut_power(index),
            }
            self.servers[index].is_damaged = true;
            self.flip_messages(index);
        }
    }

    fn kill(&mut self, index: usize) {
        self.shared.note(format_args!("server {index} ends"));
        let server = &mut self.servers[index];
        server.end(&mut self.shared, &mut self.histories);
        match self.shared.rng.u8(..3) {
            0 => server.disk.drop_requests(),
            1 => server.disk.tear(),
            _ => while server.disk.step().is_some() {},
        }
        self.network.unplug(self.shared.now, index, MS);
    }

    pub(super) fn cut_power(&mut self, index: usize) {
        self.servers[index].end(&mut self.shared, &mut self.histories);
        self.servers[index].disk.crash();
        self.network.unplug(self.shared.now, index, 4 * SECOND);
    }

    /// Until all faults end.
    pub(super) fn limit_disk(&mut self, index: usize, bytes: u64) {
        (self.servers[index].disk.capacity, self.mended_at[index]) = (bytes, Time::MAX);
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        self.shared.note(format_args!("all is healed"));
        self.shared.is_calm = true;
        self.network.heal();
        self.mended_at.fill(0);
        self.servers.iter_mut().for_each(|server| (server.runs_from, server.stalled_until) = (0, 0));
    }

    /// What each replica knows of its group.
    pub(super) fn describe(&self) -> String {
        let mut lines = String::new();
        for (group, history) in self.histories.iter().enumerate().filter(|(_, history)| !history.is_deleted) {
            lines += &format!("\ngroup {group}: {:?}, {:?}", history.roster.members, history.config);
            for index in &history.roster.members {
                let status = self.servers[*index].process.as_ref().and_then(|process| {
                    process.groups.status(&process.clock, &process.store, process.groups.find(history.id)?)
                });
                let Some(mut status) = status else { continue };
                let members = Vec::from_iter(status.members.drain(..).map(|it| (it.id, it.is_voter, it.matched)));
                lines += &format!("\n  server {index}: {status:?}, each with vote and index: {members:?}");
            }
        }
        for (index, process) in self.servers.iter().enumerate().filter_map(|(at, it)| Some((at, it.process.as_ref()?)))
        {
            let log = process.store.log();
            lines += &format!("\nlog {index}: {} bytes, {:?}", log.total_bytes(), Vec::from_iter(log.segments()));
        }
        lines
    }
}
