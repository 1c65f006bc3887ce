//! Both servers and their link, the faults that happen to them, and the checks.

use std::collections::BTreeMap;

use serde_json::json;

use super::copy::{Copied, Copy};
use super::link::{Link, Upward};
use super::origin::{API, Generation, Origin};
use super::{MILLISECOND, SECOND};
use crate::base::clock::Tick;
use crate::jetstream::api::config::stream::RetentionPolicy;
use crate::jetstream::copier::Saved;

const RETENTIONS: [RetentionPolicy; 3] =
    [RetentionPolicy::Limits, RetentionPolicy::Interest, RetentionPolicy::WorkQueue];
const GENERATIONS: [Generation; 7] = {
    use Generation::{EarlierLeat, Nats210, Nats212, Nats214, Nats215};
    [Nats210, Nats212, EarlierLeat, Nats214, Nats215, Nats215, Nats215]
};

pub(super) struct World {
    now: Tick,
    random: fastrand::Rng,
    link: Link,
    origin: Origin,
    copy: Copy,
    /// The configuration of the copy names a consumer.
    is_named: bool,
    /// The origin has been created again.
    is_replaced: bool,
    /// The generation that the copier may take the origin for.
    oldest: Generation,
    published: u64,
    /// The messages that have to be committed yet, with their numbers in the origin.
    owed: BTreeMap<u64, u64>,
    last_committed: u64,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let generation = GENERATIONS[random.usize(..GENERATIONS.len())];
        let is_named = generation >= Generation::EarlierLeat && random.u8(..8) == 0;
        let is_narrow = !is_named && random.u8(..4) == 0;
        // Those servers can hear no acknowledgement through such exports.
        let kinds = if is_narrow && generation < Generation::EarlierLeat { 1 } else { RETENTIONS.len() };
        let retention = RETENTIONS[random.usize(..kinds)];
        let mut among = |times: &[i64]| times[random.usize(..times.len())] * MILLISECOND;
        let (delay, flush_time, creation_time) =
            (among(&[1, 1, 20, 350, 900]), among(&[1, 30, 700]), among(&[0, 0, 5, 800]));
        let mut origin = Origin::new(generation, retention, is_narrow, creation_time);

        let mut source = json!({ "name": "O", "external": { "api": API } });
        let mut saved = Saved::default();
        if is_named {
            source["consumer"] = json!({ "name": "C", "deliver_subject": "to.copy" });
            origin.add_durable(Tick::new(0), "C", "to.copy");
        } else if !is_narrow && retention != RetentionPolicy::Limits && random.u8(..4) == 0 {
            // As an earlier Leat has left it, with copies that are not acknowledged.
            origin.add_durable(Tick::new(0), "JS_COPY_S_0", "$JS.S.0");
            (1..=random.u64(..4)).for_each(|id| saved.position.last = origin.publish(Tick::new(0), id));
            saved.consumers.push("JS_COPY_S_0".to_owned());
            saved.position.identity = format!("{:08x}", xxhash_rust::xxh3::xxh3_64(origin.created().as_bytes()) as u32);
        }
        let config = if random.bool() {
            json!({ "name": "C", "mirror": source })
        } else {
            json!({ "name": "C", "sources": [source] })
        };
        let published = saved.position.last;
        let copy =
            Copy::new(serde_json::from_value(config).expect("a configuration"), saved, flush_time, random.u64(..));
        Self {
            now: Tick::new(0),
            random,
            link: Link::new(delay),
            origin,
            copy,
            is_named,
            is_replaced: false,
            oldest: generation,
            published,
            owed: BTreeMap::new(),
            last_committed: published,
        }
    }

    pub(super) fn storm(&mut self) {
        for _ in 0..60 {
            if self.random.bool() {
                (0..self.random.u8(1..8)).for_each(|_| self.publish());
            } else {
                self.fault();
            }
            let pause = self.some_time();
            self.run(pause);
        }
    }

    /// Without faults everything is copied, and said to be.
    pub(super) fn calm(&mut self) {
        let deadline = self.now + 600 * SECOND;
        // Long enough for abandoned consumers to go, and for a message that nobody has missed yet to be missed.
        self.run(15 * SECOND);
        while let Err(why) = self.check_rest() {
            assert!(self.now < deadline, "{why}\n{:#?}\n{:#?}\nowed: {:?}", self.origin, self.copy, self.owed);
            self.run(5 * SECOND);
        }
    }

    pub(super) fn outage(&mut self) {
        if self.is_cut_off() {
            return;
        }
        let length = self.random.i64(5 * SECOND..20 * SECOND);
        self.link.die(self.now + length);
        if self.random.bool() {
            self.origin.restart();
        }
        self.publish();
        self.excuse_renumbered(self.copy.last());
        self.run(length - 1);
        let info = self.copy.info(self.now);
        assert!(info.error.is_some() && info.active >= length - 1, "{info:?} in an outage");
        let round_trips = if self.oldest == Generation::Nats215 { 4 } else { 8 };
        // A creation that takes longer than the wait for a probe is repeated, with a longer timeout.
        let repeats = if self.origin.creation_time > 5 * MILLISECOND { 3 } else { 1 };
        let work = repeats * round_trips * (2 * self.link.delay + self.origin.creation_time) + self.copy.flush_time;
        self.run(SECOND + work);
        assert!(self.owed.is_empty(), "copying has not resumed\n{:#?}\n{:#?}", self.origin, self.copy);
    }

    fn some_time(&mut self) -> i64 {
        let most = [5 * MILLISECOND, 500 * MILLISECOND, 4 * SECOND][self.random.usize(..3)];
        self.random.i64(1..most)
    }

    fn publish(&mut self) {
        self.published += 1;
        let seq = self.origin.publish(self.now, self.published);
        if self.origin.retention != RetentionPolicy::Interest || self.origin.is_followed {
            self.owed.insert(self.published, seq);
        }
    }

    fn fault(&mut self) {
        let until = self.now + self.some_time();
        let (is_narrow, generation) = (self.origin.is_narrow, self.origin.generation);
        match self.random.u8(..24) {
            0..3 => self.link.die(until),
            3..5 => self.link.up.drops_until = until,
            5..8 => self.link.down.drops_until = until,
            8 => self.link.up.stalled_until = until,
            9 => self.link.down.stalled_until = until,
            10..12 => self.copy.full_until = until,
            12..15 => {
                self.link.die(until);
                self.copy.crash(self.now, self.random.u64(..));
            }
            15..17 => {
                self.link.die(until);
                self.origin.restart();
            }
            17 if !is_narrow && self.random.u8(..4) == 0 => {
                self.link.die(until);
                self.origin.restart();
                self.origin.generation = Generation::Nats215;
            }
            // Where the exports are narrow, nobody can delete the consumer that is left.
            18 if !is_narrow && !self.copy.is_mirror() => {
                self.copy.reconfigure(self.now, self.random.u64(..4), self.random.u64(..));
            }
            19 if self.origin.retention == RetentionPolicy::Limits && !self.is_named => {
                for _ in 0..self.random.u8(..20) {
                    self.origin.messages.pop_first().map(|(_, stored)| self.owed.remove(&stored.id));
                }
            }
            20 if !self.is_named => {
                self.origin.delete_consumers();
                for id in self.origin.released.drain(..) {
                    self.owed.remove(&id);
                }
            }
            // Only an identity or a description tells a stream from the one before.
            21 if !self.is_named && (!is_narrow || generation == Generation::Nats215) && self.random.bool() => {
                self.origin.create_again(self.now, RETENTIONS[self.random.usize(..RETENTIONS.len())]);
                self.owed.clear();
                self.is_replaced = true;
            }
            _ => {}
        }
    }

    fn run(&mut self, time: i64) {
        let end = self.now + time;
        loop {
            let due = self.step();
            if due > end {
                self.now = end;
                return;
            }
            self.now = self.now.max(due);
        }
    }

    /// Does all that is due now. Returns when there is more.
    fn step(&mut self) -> Tick {
        let now = self.now;
        if self.link.returns_at.take_if(|at| *at <= now).is_some() {
            self.link.send_up(now, Upward::Connect(self.copy.subscriptions.keys().cloned().collect()));
        }
        let mut copy_due = self.copy.work(now);
        while let Some(message) = self.link.down.receive(now) {
            self.copy.receive(now, &message);
            copy_due = self.copy.work(now);
        }
        let mut origin_due = self.origin.work(now);
        while let Some(item) = self.link.up.receive(now) {
            self.origin.receive(now, item);
            origin_due = self.origin.work(now);
        }
        self.copy.sent.drain(..).for_each(|item| self.link.send_up(now, item));
        self.origin.sent.drain(..).for_each(|message| self.link.send_down(now, message));
        std::mem::take(&mut self.copy.committed).into_iter().for_each(|copied| self.check_commit(copied));
        for id in std::mem::take(&mut self.origin.released) {
            assert!(!self.owed.contains_key(&id), "{id} is given up too early\n{:#?}\n{:#?}", self.origin, self.copy);
        }
        [origin_due, self.link.due()].into_iter().flatten().fold(copy_due, Tick::min)
    }

    fn check_commit(&mut self, Copied { id, behind }: Copied) {
        assert!(id > self.last_committed, "{id} is copied after {}\n{:#?}", self.last_committed, self.copy);
        self.last_committed = id;
        self.owed.remove(&id);
        self.excuse_renumbered(behind);
        let missed = self.owed.range(..id).next();
        assert!(missed.is_none(), "{id} is copied and {missed:?} is not\n{:#?}\n{:#?}", self.origin, self.copy);
    }

    /// A mirror cannot give the numbers up to `last` again. An origin with limits loses nothing by that.
    fn excuse_renumbered(&mut self, last: u64) {
        if self.copy.is_mirror() && self.is_replaced && self.origin.retention == RetentionPolicy::Limits {
            self.owed.retain(|_, seq| *seq > last);
        }
    }

    /// Whether the copy is a mirror that says that its origin gives numbers again.
    fn is_cut_off(&self) -> bool {
        let error = self.copy.info(self.now).error;
        self.copy.is_mirror()
            && self.is_replaced
            && error.is_some_and(|error| error.description.contains("begun again"))
    }

    fn check_rest(&mut self) -> Result<(), &'static str> {
        let check = |is_so: bool, otherwise| if is_so { Ok(()) } else { Err(otherwise) };
        let (retention, info) = (self.origin.retention, self.copy.info(self.now));
        self.excuse_renumbered(self.copy.last());
        if self.is_cut_off() {
            return check(
                self.owed.is_empty() || retention != RetentionPolicy::Limits,
                "later numbers are not mirrored",
            );
        }
        check(self.owed.is_empty(), "messages are not copied")?;
        check(info.error.is_none() && info.lag == 0, "an error or a lag is reported")?;
        check((0..=SECOND).contains(&info.active), "the origin is said to be silent")?;
        // The copier asks an upgraded origin for another kind of consumer, and knows the earlier ones only from its list.
        if self.copy.has_forgotten && self.origin.generation != self.oldest {
            return Ok(());
        }
        check(self.origin.consumer_count() == 1, "consumers are left at the origin")?;
        // It may go on waiting for the answers to a deletion and a description, which are not exported or are lost.
        let inboxes = usize::from(self.origin.is_narrow) + usize::from(self.copy.awaits_description());
        check(self.copy.subscriptions.len() <= 1 + inboxes, "subscriptions are left")?;
        check(
            retention == RetentionPolicy::Limits || self.origin.messages.is_empty(),
            "the origin holds copied messages",
        )
    }
}
