//! What has to hold when all faults have ended.

use super::history::{SUBJECTS, tag};
use super::load::Ask;
use super::server::{Phase, Process};
use super::world::World;
use super::{MS, SECOND};
use crate::storage::log::StreamId;
use crate::storage::store::{Got, Search, Store};

/// What the files of a log without messages may take.
const EMPTY_BYTES_MAX: u64 = 10 << 20;

impl World {
    pub(super) fn recover(&mut self) {
        self.heal();
        if self.shared.archive.is_some() {
            // A read that has failed is tried again after a second.
            self.run_for(1_200 * MS);
        }
        self.write_to_all();
        self.check_replicas();
        self.check_erasures();
        for _ in 0..self.shared.rng.usize(..3) {
            if self.shared.rng.bool() {
                self.clean_all();
            }
            self.restart_all();
        }
        self.empty_all();
    }

    fn groups(&self) -> Vec<usize> {
        (0..self.histories.len()).filter(|group| !self.histories[*group].is_deleted).collect()
    }

    fn process(&self, index: usize) -> Option<&Process> {
        self.servers[index].process.as_ref().filter(|process| process.phase == Phase::Serving)
    }

    /// The stores of the servers that have no damage.
    fn sound_stores(&self) -> impl Iterator<Item = (usize, &Store)> {
        let sound = (0..self.servers.len()).filter(|index| !self.servers[*index].is_damaged);
        sound.map(|index| (index, &self.process(index).expect("all servers run").store))
    }

    pub(super) fn await_that(&mut self, seconds: i64, what: &str, mut holds: impl FnMut(&mut Self) -> bool) {
        let end = self.shared.now + seconds * SECOND;
        while !holds(self) {
            assert!(self.shared.now < end, "not within {seconds} s: {what}{}", self.describe());
            self.run_for(100 * MS);
        }
    }

    fn write_to_all(&mut self) {
        let since = self.shared.now;
        self.await_that(10, "a write succeeds", |world| {
            let mut groups = world.groups();
            groups.retain(|group| world.histories[*group].written_at < since);
            groups.iter().for_each(|group| world.ask(*group, Ask::Write));
            groups.is_empty()
        });
    }

    pub(super) fn await_sleep(&mut self) {
        self.await_that(40, "all replicas are current, owe no accounts, and sleep", |world| {
            let is_current = |group: usize| {
                let (history, mut applied) = (&world.histories[group], None);
                history.roster.goal.is_none()
                    && history.roster.members.iter().all(|index| {
                        let status = world.process(*index).and_then(|Process { groups, clock, store, .. }| {
                            let is_settled = |of: &_| store.stream(*of).is_some_and(|it| it.owed() == 0);
                            let of = groups.find(history.id).filter(is_settled);
                            groups.status(clock, store, of?)
                        });
                        status.is_some_and(|status| {
                            let voters = status.members.iter().filter(|member| member.is_voter).count();
                            (status.is_asleep
                                && status.leader.is_some()
                                && !status.is_in_doubt
                                && !status.is_catching_up)
                                && voters == history.roster.members.len()
                                && status.applied == *applied.get_or_insert(status.last)
                        })
                    })
            };
            (0..world.servers.len()).all(|index| world.process(index).is_some())
                && world.groups().into_iter().all(is_current)
        });
    }

    fn restart_all(&mut self) {
        (0..self.servers.len()).for_each(|index| self.cut_power(index));
        self.write_to_all();
        self.check_replicas();
    }

    fn check_replicas(&mut self) {
        self.await_sleep();
        let mut replicas = Vec::new();
        for (group, history) in self.groups().into_iter().map(|group| (group, &self.histories[group])) {
            for index in history.roster.members.iter().copied() {
                let Process { groups, store, .. } = self.process(index).expect("all servers run");
                let of = groups.find(history.id).expect("each member has a replica");
                history.check_promises(index, store, of);
                replicas.push((group, index, of));
            }
        }
        for (group, index, of) in replicas {
            self.read_replica(group, index, of);
        }
    }

    /// Asks a store until it has read what it needs for the answer.
    fn insist<T>(&mut self, index: usize, mut ask: impl FnMut(&mut Self, &mut Store) -> Option<T>) -> T {
        let end = self.shared.now + 10 * SECOND;
        loop {
            let mut process = self.servers[index].process.take().expect("all servers run");
            // A small cache keeps what was read only until the end of the turn.
            process.take_outcomes();
            self.shared
                .archive
                .iter()
                .for_each(|it| process.mover.answer_reads(&process.clock, &mut process.store, it));
            let answer = ask(self, &mut process.store);
            self.servers[index].process = Some(process);
            if let Some(answer) = answer {
                return answer;
            }
            self.servers[index].enter(self.shared.now);
            assert!(self.shared.now < end, "server {index} does not end a read");
            let until = self.shared.now + MS;
            while self.step(until) && self.process(index).is_some_and(|process| process.outcomes.is_empty()) {}
        }
    }

    /// Reads each message from the disk by its number, and finds each by its subject.
    fn read_replica(&mut self, group: usize, index: usize, of: StreamId) {
        let store = &mut self.servers[index].process.as_mut().expect("all servers run").store;
        store.cache.clear();
        let stream = store.stream(of).expect("a group has its replica");
        let mut live = Vec::from_iter((stream.first_seq()..=stream.last_seq()).filter(|seq| stream.is_live(*seq)));
        if self.shared.rng.bool() {
            self.shared.rng.shuffle(&mut live);
        }
        let mut subjects = Vec::new();
        for seq in live {
            let got = self.insist(index, |world, store| {
                let got = store.get(of, seq, |message| {
                    world.histories[group].note_message(message);
                    subjects.push((seq, message.subject.to_vec()));
                });
                got.ok().filter(|got| *got != Got::Later)
            });
            let is_readable = !matches!(got, Got::Unreadable(_));
            assert!(is_readable, "group {group}: server {index} cannot read {seq}: {got:?}");
        }
        subjects.sort_unstable();
        for subject in SUBJECTS {
            let mut from = 0;
            for seq in subjects.iter().filter(|(_, other)| other == subject).map(|(seq, _)| *seq).chain([u64::MAX]) {
                let mut cursor = from;
                let (found, is_live) = self.insist(index, |_, store| {
                    let found = store.reader().first_match(of, subject, &mut cursor);
                    (found != Search::Later).then(|| (found, store.stream(of).is_some_and(|it| it.is_live(seq))))
                });
                // Meanwhile messages may expire, and leave markers.
                let is_new = |found| subjects.last().is_none_or(|(last, _)| found > *last);
                let is_right = match found {
                    Search::Found(found) => found == seq || !is_live && (found > seq || is_new(found)),
                    Search::Nothing => !is_live,
                    Search::Later | Search::Failed(_) => false,
                };
                assert!(is_right, "group {group}: server {index} finds {found:?} for {seq} by its subject");
                from = seq.saturating_add(1);
            }
        }
    }

    fn clean_all(&mut self) {
        let now = self.shared.now;
        let processes = self.servers.iter_mut().map(|server| server.enter(now).expect("all servers run"));
        let newest = Vec::from_iter(processes.map(|process| process.store.clean_all(&process.clock)));
        self.await_that(30, "all segments are cleaned", |world| {
            world.sound_stores().all(|(index, store)| store.log().segments().all(|it| Some(it.segment) > newest[index]))
        });
        self.check_replicas();
    }

    /// An erasure overwrites the place that the stream knows, so messages that were written again are left out. A
    /// compressed copy cannot be seen.
    fn check_erasures(&mut self) {
        // One that is not flushed yet may hold a copy of an entry that was not applied when it began.
        self.await_that(30, "checkpoints end", |world| {
            world.sound_stores().all(|(_, store)| !store.log().is_checkpointing())
        });
        self.await_that(30, "erased messages leave the archive", |world| {
            let Some(archive) = &world.shared.archive else { return true };
            world.histories.iter().all(|history| {
                let processes = world.servers.iter().flat_map(|server| &server.process);
                let mut tiers = processes.filter_map(|it| it.store.stream(it.groups.find(history.id)?)?.tier());
                tiers.all(|tier| archive.serials(tier).all(|serial| !history.erased.contains(&serial)))
            })
        });
        let mut left = Vec::new();
        for history in self.histories.iter().filter(|it| !it.is_deleted && !it.compresses) {
            // A replica that is deleted overwrites nothing.
            let holders =
                self.sound_stores().map(|(index, _)| index).filter(|it| !history.roster.released.contains(it));
            for index in holders {
                let is_single = |serial: &&u64| self.shared.written.get(serial).is_some_and(|tags| tags[index] == 2);
                left.extend(history.erased.iter().filter(is_single).map(|serial| (index, *serial)));
            }
        }
        for _ in 0..6 {
            left.retain(|(index, serial)| self.servers[*index].disk.contains(&tag(*serial)));
            if left.is_empty() {
                return;
            }
            self.run_for(5 * SECOND);
        }
        panic!("servers with erased messages: {left:?}{}", self.describe());
    }

    fn empty_all(&mut self) {
        self.await_that(30, "the space of all messages is given back", |world| {
            world.groups().into_iter().for_each(|group| world.ask(group, Ask::PurgeAll));
            let mut logs = world.sound_stores().map(|(_, store)| store.log());
            logs.all(|log| log.total_bytes() <= EMPTY_BYTES_MAX && log.segments().all(|segment| segment.live == 0))
        });
    }
}
