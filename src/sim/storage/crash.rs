//! Stops, crashes and openings, and what must be there afterwards.

use std::collections::BTreeMap;

use super::consumers::Protocol;
use super::disk::Faults;
use super::stream::Op;
use super::world::{EXPIRY_STEP_BITS, ID, STORE, Shape, World};
use crate::base::clock::Clock;
use crate::storage::log::Pending;
use crate::storage::store::{Opened, Report, Store};
use crate::storage::stream::tests::model::{Model, Stored};

impl World {
    /// Stops, if there is nothing in the way.
    pub(super) fn stop(&mut self) {
        self.settle();
        self.store.stop(&Clock::at(self.now));
        for _ in 0..20_000 {
            if self.store.is_stopped() {
                break;
            }
            self.step();
        }
        assert!(self.store.is_stopped() || self.store.log().fault().is_some(), "{}: stops", self.context);
    }

    /// Opens the store, which finds the same if it is done again.
    pub(super) fn open(&mut self) -> Report {
        let opened = Store::open(&mut self.disk, &Clock::at(self.now), ID, STORE, self.options);
        let Opened { store, report } = opened.unwrap_or_else(|error| panic!("{}: {error}", self.context));
        self.store = store;
        let found = self.describe();
        let Opened { store, report: again } =
            Store::open(&mut self.disk, &Clock::at(self.now), ID, STORE, self.options).expect("opens a second time");
        self.store = store;
        assert_eq!(report, again, "{}: opening twice", self.context);
        assert_eq!(found, self.describe(), "{}: opening twice", self.context);
        self.compress_again();
        report
    }

    /// Drops what is not committed, and compares the rest with a second copy.
    fn elect(&mut self) -> Report {
        self.disk.drop_requests();
        let store = std::mem::replace(&mut self.store, Store::create(ID, STORE, self.options));
        let Opened { store, report } =
            store.drop_uncommitted(&mut self.disk, &Clock::at(self.now), STORE, self.options);
        self.store = store;
        self.compress_again();
        report
    }

    /// As a protocol does after an opening.
    fn compress_again(&mut self) {
        self.streams.iter().for_each(|stream| self.store.set_compression(stream.of, self.compresses));
    }

    /// Cleans all segments. Returns whether they have all gone: one with damaged messages stays.
    pub(super) fn clean_all(&mut self) -> bool {
        let newest = self.store.clean_all(&Clock::at(self.now));
        (0..40).any(|_| {
            self.now += 100_000_000;
            self.settle();
            self.store.log().segments().all(|open| Some(open.segment) > newest)
        })
    }

    /// Restarts, or has an election. After a crash it goes on for a little, so that numbers are given again, then cleans and crashes once
    /// more: whatever the first crash has left in the log must not come back.
    pub(super) fn restart_and_clean(&mut self, clean: bool) {
        // A torn write is on the disk without being committed.
        let may_elect = !clean && self.disk.faults == Faults::default() && !std::mem::take(&mut self.is_torn);
        if may_elect && self.rng.bool() {
            self.go_on_after(Self::elect);
        } else {
            self.restart(clean);
        }
        if clean {
            return;
        }
        for _ in 0..10 {
            self.act();
        }
        self.settle();
        let (faults, capacity) = (std::mem::take(&mut self.disk.faults), self.disk.capacity);
        let is_cleaned = self.clean_all();
        assert!(is_cleaned || capacity < u64::MAX, "{}: not cleaned: {}", self.context, self.describe());
        self.disk.faults = faults;
        self.restart(false);
    }

    /// Stops, perhaps in the middle of everything, opens again, and compares.
    pub(super) fn restart(&mut self, clean: bool) {
        if clean {
            self.stop();
        }
        self.disk.crash();
        self.go_on_after(Self::open);
    }

    /// Compares the store that `open` makes with what may be expected of it.
    fn go_on_after(&mut self, open: fn(&mut Self) -> Report) {
        let faults = std::mem::take(&mut self.disk.faults);
        let report = open(self);
        let damage = report.repairs.iter().filter(|repair| repair.is_damage()).collect::<Vec<_>>();
        assert!(damage.is_empty() && report.senseless == 0, "{}: {report:?}", self.context);
        let protocol = std::mem::take(&mut self.protocol);
        self.streams.retain(|stream| {
            let there = self.store.stream(stream.of).is_some();
            assert!(there || !protocol.is_proven(stream.created), "{}: a stream is gone", self.context);
            there
        });
        for index in 0..self.streams.len() {
            self.streams[index].created = Pending::NONE;
            self.streams[index].acknowledged.clear();
            self.restart_consumers(index, &protocol);
        }
        for index in 0..self.streams.len() {
            if self.shape == Shape::Plain {
                self.join_consumers(index);
            }
            self.compare(index, &protocol);
            self.check_consumers(index);
            if self.shape == Shape::Rich {
                self.join_consumers(index);
            }
        }
        self.disk.faults = faults;
    }

    /// The state is that after some operation at or behind the last proven one.
    fn compare(&mut self, index: usize, protocol: &Protocol) {
        let stream = &mut self.streams[index];
        let ops = std::mem::take(&mut stream.ops);
        let proven = ops.iter().rposition(|(_, after)| after.is_some_and(|after| protocol.is_proven(after)));
        let proven = proven.map_or(0, |last| last + 1);
        // What nobody needs goes only now, perhaps.
        while !self.catch_up(index) {}
        let mut model = self.streams[index].base.clone();
        ops[..proven].iter().for_each(|(op, _)| op.apply(&mut model));
        for count in proven..=ops.len() {
            if count > proven {
                ops[count - 1].0.apply(&mut model);
            }
            let mut candidate = model.clone();
            let forgotten = self.add_forgotten(index, &ops[..count], &mut candidate);
            candidate.expire(self.now, EXPIRY_STEP_BITS);
            let there = self.store.stream(self.streams[index].of).map(|of| of.last_seq());
            if there == Some(candidate.last) {
                self.streams[index].now = candidate;
                if self.check(index) {
                    let stream = &mut self.streams[index];
                    let leaked = forgotten.iter().find(|(seq, stored)| !stream.needs(**seq, stored));
                    assert!(leaked.is_none(), "{}: nobody needs {leaked:?}", self.context);
                    stream.payloads.retain(|seq, _| *seq <= stream.now.last);
                    stream.base = stream.now.clone();
                    return;
                }
            }
        }
        let stream = &self.streams[index];
        panic!(
            "{}: stream {} is in no state that it may be in: {} ({:?}), {proven} of {} operations proven, {:?}, {:?}",
            self.context,
            stream.of.get(),
            self.difference,
            self.store.stream(stream.of),
            ops.len(),
            stream.now.config,
            &ops[proven.saturating_sub(1)..],
        );
    }

    /// That a message was acknowledged by all may be forgotten: then it is there again, to be delivered again.
    fn add_forgotten(&self, index: usize, ops: &[(Op, Option<Pending>)], model: &mut Model) -> BTreeMap<u64, Stored> {
        let Some(stream) = self.store.stream(self.streams[index].of) else { return BTreeMap::new() };
        let acknowledged = ops.iter().filter_map(|(op, _)| match op {
            Op::Acknowledged { seq, stored } if stream.is_live(*seq) => Some((*seq, stored.clone())),
            _ => None,
        });
        let forgotten = acknowledged.collect::<BTreeMap<_, _>>();
        model.messages.extend(forgotten.clone());
        forgotten
    }
}
