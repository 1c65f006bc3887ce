//! Many consumers of one stream, with and without filters: each knows exactly how many messages wait for it, whatever
//! has gone meanwhile, and a stream that keeps messages for their sake keeps those and no others.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use super::disk::Faults;
use super::world::{Shape, World, subject_of};
use crate::base::clock::{Clock, Tick};
use crate::base::subject::matches;
use crate::sim::seeds::seeds;
use crate::storage::consumer::{self, Origin, PullRequest};
use crate::storage::log::StreamId;
use crate::storage::store::ConsumerKey;
use crate::storage::store::Messages;
use crate::storage::stream::{self, Durability, Inbound, Numbering, Purge, RefusalReason, Retention, Rollup, Stamp};

/// Subjects of the stream; of a work queue each has one consumer.
const SUBJECTS: u8 = 30;

struct Crowd {
    world: World,
    of: StreamId,
    config: stream::Config,
    /// With their filters.
    consumers: Vec<(ConsumerKey, Vec<String>)>,
    /// Subjects of the messages that were there when they were looked at last, and of later ones.
    subjects: BTreeMap<u64, Vec<u8>>,
}

fn wants(filters: &[String], subject: &[u8]) -> bool {
    filters.is_empty() || filters.iter().any(|filter| matches(filter.as_bytes(), subject))
}

impl Crowd {
    fn new(seed: u64) -> Self {
        let mut world = World::new(seed, Faults::default(), Shape::Bare);
        let rng = &mut world.rng;
        let retention = [Retention::Limits, Retention::Interest, Retention::WorkQueue][rng.usize(..3)];
        let mut limit = |range| (retention == Retention::Limits && rng.bool()).then(|| rng.u64(range));
        let config = stream::Config {
            max_messages: limit(1..200),
            max_bytes: limit(1_000..500_000),
            max_per_subject: limit(1..10),
            retention,
            durability: if rng.u8(..3) == 0 { Durability::Memory } else { Durability::Flushed },
            ..Default::default()
        };
        let of = world.store.create_stream(&Clock::at(world.now), config.clone(), b"").0;
        Self { world, of, config, consumers: Vec::new(), subjects: BTreeMap::new() }
    }

    fn clock(&self) -> Clock {
        Clock::at(self.world.now)
    }

    fn is_there(&self, seq: u64) -> bool {
        self.world.store.stream(self.of).is_some_and(|stream| stream.is_live(seq))
    }

    fn act(&mut self) {
        match self.world.rng.u8(..100) {
            0..=39 => self.publish(),
            40..=43 => self.publish_group(),
            44..=59 => self.world.step(),
            60..=84 => self.consume(),
            85..=89 => self.create_consumer(),
            90..=91 => self.delete_consumer(),
            92..=93 => self.change_filters(),
            94..=96 => self.remove(),
            97 => self.purge(),
            _ => self.check(),
        }
    }

    fn payload(&mut self) -> Vec<u8> {
        let rng = &mut self.world.rng;
        let size = if rng.u8(..30) == 0 { rng.usize(..300_000) } else { rng.usize(..300) };
        vec![rng.u8(..); size]
    }

    fn publish(&mut self) {
        let (subject, payload) = (subject_of(self.world.rng.u8(..SUBJECTS)), self.payload());
        let unwanted =
            self.config.retention == Retention::Interest && !self.world.store.streams.has_interest(self.of, &subject);
        let rollup = match self.world.rng.u8(..100) {
            0..=2 if !unwanted => Rollup::Subject,
            3 if !unwanted => Rollup::Stream,
            _ => Rollup::Nothing,
        };
        if rollup != Rollup::Nothing {
            self.check();
        }
        let message = Inbound { subject: &subject, payload: &payload, unwanted, rollup, ..Default::default() };
        let admitted = loop {
            let now = self.clock();
            // Some are copies, which have got their numbers and times elsewhere.
            let last = self.world.store.draft(self.of).expect("is there").last_seq();
            let gap = if self.world.rng.u8(..8) == 0 { self.world.rng.u64(1..5) } else { 0 };
            let stamp = Stamp { seq: last + 1 + gap, time: self.world.now - gap as i64 };
            let admitted = match gap {
                0 => self.world.store.publish(&now, self.of, &message),
                _ => {
                    self.world.store.publish(&now, self.of, &Inbound { numbering: Numbering::Copied(stamp), ..message })
                }
            };
            match admitted {
                Ok(admitted) => break admitted,
                Err(refused) => assert_eq!(refused.why, RefusalReason::Unsettled, "{}", self.world.context),
            }
            self.world.step();
        };
        if rollup != Rollup::Nothing {
            self.forget_what_has_gone();
        }
        if !unwanted {
            self.subjects.insert(admitted.seq, subject);
        }
    }

    fn publish_group(&mut self) {
        let mut texts = Vec::new();
        for _ in 0..self.world.rng.usize(1..10) {
            let subject = subject_of(self.world.rng.u8(..SUBJECTS));
            if self.config.retention != Retention::Interest || self.world.store.streams.has_interest(self.of, &subject)
            {
                texts.push((subject, self.payload()));
            }
        }
        let inbound = |(subject, payload)| Inbound { subject, payload, ..Default::default() };
        let messages = texts.iter().map(|(subject, payload)| inbound((subject, payload))).collect::<Vec<_>>();
        if messages.is_empty() {
            return;
        }
        let last =
            self.world.store.append(&self.clock(), self.of, Messages::Batch(&messages), None).expect("is taken").seq;
        let first = last + 1 - messages.len() as u64;
        self.subjects.extend((first..=last).zip(texts.into_iter().map(|(subject, _)| subject)));
    }

    /// A consumer asks for messages, and acknowledges some of those that it has.
    fn consume(&mut self) {
        if self.consumers.is_empty() {
            return;
        }
        let (key, _) = self.consumers[self.world.rng.usize(..self.consumers.len())];
        let ask = PullRequest::of(NonZeroU32::new(self.world.rng.u32(1..50)).expect("not zero"));
        self.world.store.pull(&self.clock(), key, ask).expect("is accepted").expect("is there");
        (0..3).for_each(|_| self.world.step());
        let open = self.world.store.consumer(key).expect("is there").ack_pending().map(|(seq, ..)| seq);
        for seq in open.collect::<Vec<_>>() {
            let (now, choice) = (Tick::new(self.world.now), self.world.rng.u8(..8));
            let clock = self.clock();
            self.world.store.with_consumer(key, |consumer| match choice {
                0 => consumer.nak(&clock, seq, 0),
                1 => consumer.terminate(now, seq),
                2 => consumer.progress(now, seq),
                _ => consumer.ack(now, seq),
            });
        }
    }

    fn filters(&mut self) -> Vec<String> {
        let rng = &mut self.world.rng;
        let mut one = || String::from_utf8(subject_of(rng.u8(..SUBJECTS))).expect("text");
        let (first, second) = (one(), one());
        match rng.u8(..8) {
            0 => Vec::new(),
            1 => vec!["s.*".to_owned()],
            2 => vec![first, "s.*".to_owned()],
            3 | 4 if first != second => vec![first, second],
            _ => vec![first],
        }
    }

    fn create_consumer(&mut self) {
        // What has gone by now does not come back for it.
        self.check();
        let filters = match self.config.retention {
            Retention::WorkQueue => {
                let is_free = |filter: &String| self.consumers.iter().all(|(_, filters)| !filters.contains(filter));
                let all = (0..SUBJECTS).map(|number| String::from_utf8(subject_of(number)).expect("text"));
                let Some(filter) = all.rev().find(is_free) else { return };
                vec![filter]
            }
            _ => self.filters(),
        };
        let config = consumer::Config { filters: filters.clone(), ..Default::default() };
        let made = self.world.store.create_consumer(&self.clock(), self.of, config, Origin::at(1), b"");
        self.consumers.push((made.expect("a valid consumer").expect("the stream is there").0, filters));
    }

    fn delete_consumer(&mut self) {
        if !self.consumers.is_empty() {
            self.check();
            let (key, _) = self.consumers.swap_remove(self.world.rng.usize(..self.consumers.len()));
            let now = self.clock();
            self.world.store.delete_consumer(&now, key, &mut self.world.protocol).expect("is there");
        }
    }

    fn change_filters(&mut self) {
        if self.consumers.is_empty() || self.config.retention != Retention::Limits {
            return;
        }
        let (place, filters) = (self.world.rng.usize(..self.consumers.len()), self.filters());
        let config = consumer::Config { filters: filters.clone(), ..Default::default() };
        let now = self.clock();
        let updated = self.world.store.update_consumer(&now, self.consumers[place].0, config, b"");
        updated.expect("is valid").expect("is there");
        self.consumers[place].1 = filters;
    }

    fn remove(&mut self) {
        self.check();
        let last = self.world.store.draft(self.of).expect("is there").last_seq();
        let seq = self.world.rng.u64(..=last);
        if self.is_there(seq) {
            self.world.store.remove(&self.clock(), self.of, seq).expect("is there");
        }
        self.forget_what_has_gone();
    }

    fn purge(&mut self) {
        self.check();
        let rng = &mut self.world.rng;
        let filter = rng.bool().then(|| subject_of(rng.u8(..SUBJECTS)));
        let last = self.world.store.draft(self.of).expect("is there").last_seq();
        let purge = Purge { filter: filter.as_deref(), below: Some(rng.u64(..=last + 1)), keep: rng.u64(..3) };
        while !matches!(self.world.store.purge(&self.clock(), self.of, &purge), Ok(Some(_))) {
            self.world.step();
        }
        self.forget_what_has_gone();
    }

    /// What was removed on demand is for other tests.
    fn forget_what_has_gone(&mut self) {
        self.subjects.retain(|seq, _| self.world.store.streams.will_live(self.of, *seq));
    }

    /// At rest all numbers are exact.
    fn check(&mut self) {
        self.world.settle();
        for _ in 0..1000 {
            if self.world.store.state(self.of).expect("is there").is_some() {
                break;
            }
            self.world.step();
        }
        let state = self.world.store.state(self.of).expect("is there");
        let context = format!("{}, {state:?} of {:?}", self.world.context, self.config);
        if self.config.retention != Retention::Limits {
            let is_queue = self.config.retention == Retention::WorkQueue;
            for (seq, subject) in &self.subjects {
                let wanting = self.consumers.iter().filter(|(_, filters)| wants(filters, subject));
                let mut done =
                    wanting.map(|(key, _)| self.world.store.consumer(*key).expect("is there").is_done_with(*seq));
                let is_needed = if is_queue { !done.any(|done| done) } else { done.any(|done| !done) };
                assert_eq!(self.is_there(*seq), is_needed, "{context}: {seq} for {} consumers", self.consumers.len());
            }
        }
        self.forget_what_has_gone();
        assert_eq!(state.map(|state| state.messages), Some(self.subjects.len() as u64), "{context}");
        for (key, filters) in &self.consumers {
            assert!(self.world.store.is_counted(*key), "{context}: {key:?} is not counted");
            let info = self.world.store.streams.consumer_info(*key).expect("is there");
            let next = self.world.store.consumer(*key).expect("is there").next_seq();
            let waiting = self.subjects.range(next..).filter(|(_, subject)| wants(filters, subject)).count();
            assert_eq!(info.num_pending, waiting as u64, "{context}: {info:?} from {next} on, of {filters:?}");
        }
    }

    /// The store is closed, or cut off when everything has settled, and opened again.
    fn restart(&mut self) {
        self.check();
        let is_clean = self.world.rng.bool();
        self.world.restart(is_clean);
        if !is_clean {
            // Acknowledgements may be forgotten, and what has gone since does not come back.
            self.forget_what_has_gone();
        }
        self.check();
    }
}

#[test]
fn crowds() {
    for seed in seeds(10) {
        let mut crowd = Crowd::new(seed);
        for life in 0..3 {
            crowd.world.context = format!("seed {seed}, life {life}");
            for _ in 0..crowd.world.rng.usize(1..300) {
                crowd.act();
            }
            match crowd.config.durability {
                Durability::Memory => crowd.check(),
                _ => crowd.restart(),
            }
        }
    }
}
