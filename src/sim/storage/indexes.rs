//! Questions about subjects and reads of single messages, in streams that are large enough for indexes to answer them.
//!
//! The answers are held against the model while indexes are built, damaged by crashes and built again, and while cleaning
//! moves messages. Further cases count the bytes that a question reads.

use super::disk::Faults;
use super::stream::Sent;
use super::world::{Shape, World};
use crate::base::clock::Clock;
use crate::sim::seeds::seeds;
use crate::storage::consumer::{self, AckPolicy, Delivery, Origin, Target};
use crate::storage::log::{Durable, Message};
use crate::storage::store::{ConsumerKey, Notice, Outlet, ReadError, Search};
use crate::storage::stream::Config;

const GROUPS: u32 = 20;
const SUBJECTS: u32 = 120;

/// Notes the numbers that are delivered.
#[derive(Default)]
struct Reader(Vec<u64>);

impl Outlet for Reader {
    fn deliver(&mut self, _: ConsumerKey, _: Target, message: &Message<'_>, _: &Delivery) {
        self.0.push(message.seq);
    }

    fn event(&mut self, _: ConsumerKey, _: consumer::Event) {}

    fn flushed(&mut self, _: &Durable) {}

    fn notice(&mut self, _: &Notice) {}
}

fn subject(number: u32) -> String {
    format!("e.{}.{number}", number % GROUPS)
}

impl World {
    /// With these streams and no others.
    fn with_streams(seed: u64, faults: Faults, configs: impl IntoIterator<Item = Config>) -> Self {
        let mut world = Self::new(seed, faults, Shape::Bare);
        world.streams.clear();
        configs.into_iter().for_each(|config| world.create_with(config));
        world
    }

    fn put(&mut self, index: usize, subject: String, bytes: usize) {
        let mut payload = vec![7; bytes];
        payload.extend_from_slice(&self.rng.u64(..).to_le_bytes());
        self.publish(index, &Sent { subject: subject.into(), payload: payload.len(), ..Sent::default() }, payload);
    }

    fn some_filter(&mut self) -> String {
        let number = self.rng.u32(..SUBJECTS);
        match self.rng.u8(..6) {
            0 => format!("e.{}.>", number % GROUPS),
            1 => format!("e.*.{number}"),
            _ => subject(number),
        }
    }

    /// Lets the store build what it wants to.
    fn idle(&mut self) {
        for _ in 0..3 {
            self.now += self.options.indexing.interval_ns;
            self.settle();
        }
    }

    fn search(&mut self, index: usize, filter: &str, mut cursor: u64, is_forward: bool) -> Option<u64> {
        let (of, filter) = (self.streams[index].of, filter.as_bytes());
        for _ in 0..20_000 {
            let found = match is_forward {
                true => self.store.reader().first_match(of, filter, &mut cursor),
                false => self.store.reader().last_match(of, filter, &mut cursor),
            };
            match found {
                Search::Found(seq) => return Some(seq),
                Search::Nothing => return None,
                Search::Later | Search::Failed(ReadError::Device(_)) => self.step(),
                Search::Failed(error) => panic!("{}: {error}", self.context),
            }
        }
        panic!("{}: the search does not end", self.context);
    }

    /// What a consumer gets, which has counted as many before. The store is at rest.
    fn consume(&mut self, index: usize, filters: &[String], from: u64) -> Vec<u64> {
        let config =
            consumer::Config { filters: filters.to_vec(), ack: AckPolicy::None, memory: true, ..Default::default() };
        let made =
            self.store.create_consumer(&Clock::at(self.now), self.streams[index].of, config, Origin::at(from), b"");
        let (key, mut reader) = (made.unwrap().unwrap().0, Reader::default());
        self.serve(&mut reader, |world| world.store.is_counted(key));
        let counted = self.store.streams.consumer_info(key).unwrap().num_pending;
        self.store.join(&Clock::at(self.now), key, u32::MAX).unwrap().unwrap();
        self.serve(&mut reader, |world| world.store.consumer(key).unwrap().info().num_pending == 0);
        self.store.delete_consumer(&Clock::at(self.now), key, &mut reader).unwrap();
        assert_eq!(counted, reader.0.len() as u64, "{}: {filters:?} from {from}", self.context);
        reader.0
    }

    fn serve(&mut self, reader: &mut Reader, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..200_000 {
            let mut requests = Vec::new();
            let next = self.store.turn(&Clock::at(self.now), reader, &mut requests);
            self.disk.submit(&mut requests);
            match self.disk.step() {
                Some((id, outcome)) => self.store.completed(&Clock::at(self.now), id, outcome, &mut self.protocol),
                None if is_done(self) => return,
                None if !next.again => self.now += 100_000_000,
                None => {}
            }
        }
        panic!("{}: the consumer stands still", self.context);
    }

    fn ask(&mut self) {
        let index = self.rng.usize(..self.streams.len());
        self.settle();
        while !self.catch_up(index) {}
        let (filter, at) = (self.some_filter(), self.rng.u64(1..=self.streams[index].now.last + 1));
        let mut all: Vec<u64> = self.streams[index].now.matching(filter.as_bytes()).collect();
        let context = format!("{}: {filter} at {at}", self.context);
        match self.rng.u8(..6) {
            0 => assert_eq!(self.search(index, &filter, at, true), all.into_iter().find(|seq| *seq >= at), "{context}"),
            1 => {
                assert_eq!(self.search(index, &filter, at, false), all.into_iter().rfind(|seq| *seq <= at), "{context}")
            }
            2 => {
                let (below, keep) = (self.rng.bool().then_some(at), self.rng.u64(..3));
                self.purge(index, Some(filter.into()), below, keep);
            }
            // The subject's last message has to be looked for then.
            3 => all.last().into_iter().for_each(|last| self.remove(index, *last)),
            _ => {
                let mut filters = vec![filter];
                if self.rng.bool() {
                    all.extend(self.streams[index].now.matching(b"s.*"));
                    all.sort_unstable();
                    filters.push("s.*".to_owned());
                }
                let from = if self.rng.bool() { at } else { 1 };
                all.retain(|seq| *seq >= from);
                assert_eq!(self.consume(index, &filters, from), all, "{context}");
            }
        }
    }

    /// Bytes that `work` reads of a store that has just been opened.
    fn read_by(&mut self, work: impl FnOnce(&mut Self)) -> u64 {
        self.idle();
        self.stop();
        self.open();
        self.idle();
        self.store.cache.clear();
        let before = self.disk.bytes_read;
        work(self);
        self.disk.bytes_read - before
    }
}

/// Returns how often indexes were read.
fn run(seed: u64, faults: Faults) -> u64 {
    let limited = Config { max_per_subject: Some(65), ..Config::default() };
    let ring = match seed % 3 {
        0 => Config { max_messages: Some(300), ..Config::default() },
        _ => Config { max_bytes: Some(400_000), ..Config::default() },
    };
    let mut world = World::with_streams(seed, faults, [Config::default(), limited, ring]);
    for life in 0..3 {
        world.context = format!("seed {seed}, life {life}");
        for _ in 0..world.rng.usize(500..3000) {
            let index = [0, 0, 1, 2][world.rng.usize(..4)];
            // In the stream with a limit a few subjects are full, and rare among those that are not.
            let is_crowded = index == 1 && world.rng.u8(..12) == 0;
            let number = if is_crowded { 0 } else { world.rng.u32(..SUBJECTS) };
            let bytes = if world.rng.u16(..2000) == 0 { 300_000 } else { world.rng.usize(..1500) };
            world.put(index, subject(number), bytes);
            match world.rng.u16(..600) {
                0 => world.ask(),
                1..30 => world.step(),
                _ => {}
            }
        }
        world.idle();
        world.store.cache.clear();
        (0..12).for_each(|_| world.ask());
        if world.rng.u8(..4) == 0 {
            world.clean_all();
        }
        if world.rng.bool() {
            world.tear_group(0);
        }
        world.restart(false);
        (0..6).for_each(|_| world.ask());
    }
    world.disk.index_reads
}

#[test]
fn indexes_answer_as_the_model_does() {
    let faults = |seed| Faults { reads: if seed % 2 == 1 { 30 } else { 0 }, ..Faults::default() };
    let reads: u64 = seeds(1).map(|seed| run(seed, faults(seed))).sum();
    assert!(reads > 0, "no index has been used");
}

/// About 6 MiB in one stream, in which each of 1000 subjects has 10 messages, and a hundredth of that in another.
fn aged() -> World {
    aged_with(|_| {})
}

fn aged_with(prepare: impl FnOnce(&mut World)) -> World {
    let mut world = World::with_streams(0, Faults::default(), [Config::default(), Config::default()]);
    prepare(&mut world);
    world.options.cache_bytes = 64 << 20;
    for number in 0..10_000 {
        world.put(0, subject(number % 1000), 600);
        if number % 500 == 499 {
            (0..5).for_each(|_| world.put(1, subject(0), 600));
            world.settle();
        }
    }
    world
}

#[test]
fn a_question_reads_little_more_than_it_concerns() {
    const KIB: u64 = 1 << 10;
    // The last batches of the log have no index.
    const END: u64 = 400 * KIB;
    let mut world = aged();
    let of = world.streams[0].of;
    let gets = world.read_by(|world| (1..=200).for_each(|nth| assert!(world.get(of, nth * 47).is_some())));
    assert!(gets <= 200 * 8 * KIB, "{gets}");
    let history = world.read_by(|world| assert_eq!(world.consume(0, &[subject(7)], 100).len(), 9));
    assert!(history <= 200 * KIB + END, "{history}");
    let replay = world.read_by(|world| assert_eq!(world.consume(1, &[], 1).len(), 100));
    assert!(replay <= 300 * KIB + END, "{replay}");
    let purge = world.read_by(|world| {
        world.purge(0, Some(b"e.3.>".to_vec()), Some(9000), 0);
        world.catch_up(0);
    });
    assert!(purge <= 200 * KIB, "{purge}");
    assert_eq!(world.store.state(of), Ok(Some(world.streams[0].now.state())));
}

#[test]
fn indexes_are_built_and_used_while_the_disk_has_no_time_for_their_files() {
    let mut world = aged_with(|world| world.disk.stalls_index_writes = true);
    world.idle();
    world.store.cache.clear();
    let (of, before) = (world.streams[0].of, world.disk.bytes_read);
    (1..=200).for_each(|nth| assert!(world.get(of, nth * 47).is_some()));
    assert_eq!(world.consume(0, &[subject(7)], 100).len(), 9);
    let read = world.disk.bytes_read - before;
    assert!(read <= 2 << 20 && !world.disk.an_index_contains(subject(0).as_bytes()), "{read}");

    world.disk.stalls_index_writes = false;
    world.idle();
    world.store.cache.clear();
    assert!(world.get(of, 47).is_some() && world.disk.index_reads > 0, "the files have taken the place of memory");
}

#[test]
fn a_stream_at_its_limit_removes_messages_without_reading_them() {
    const MESSAGES: u32 = 8000;
    const BYTES: usize = 200;
    let by_count = Config { max_messages: Some(MESSAGES.into()), ..Config::default() };
    let by_bytes = Config { max_bytes: Some(u64::from(MESSAGES) * BYTES as u64), ..Config::default() };
    for config in [by_count, by_bytes] {
        let mut world = World::with_streams(0, Faults::default(), [config]);
        // Cleaning would bring the messages into the cache.
        (world.options.cache_bytes, world.options.cleaning_bytes_per_second) = (64 << 20, 1);
        let fill = |world: &mut World, count: u32| {
            for number in 0..count {
                world.put(0, subject(number % 100), BYTES);
                if number % 250 == 249 {
                    world.settle();
                }
            }
        };
        fill(&mut world, MESSAGES);
        // The stream knows its oldest 1,024 messages, also after a restart.
        world.read_by(|world| {
            let (index_reads, runs) = (world.disk.index_reads, world.store.cache.figures().hits);
            fill(world, 1024 + 600);
            assert_eq!((world.disk.index_reads > index_reads, world.store.cache.figures().hits), (true, runs));
        });
        while !world.catch_up(0) {}
        assert_eq!(world.store.state(world.streams[0].of), Ok(Some(world.streams[0].now.state())));
    }
}

#[test]
fn a_consumer_near_the_front_counts_what_it_has_passed() {
    let mut world = aged();
    let of = world.streams[0].of;
    let create = |world: &mut World, filter: &str| {
        let config = consumer::Config { filters: vec![filter.into()], memory: true, ..Default::default() };
        world.store.create_consumer(&Clock::at(world.now), of, config, Origin::at(100), b"").unwrap().unwrap().0
    };
    let check = |world: &mut World, filter: &str, key| {
        world.settle();
        let left = world.streams[0].now.matching(filter.as_bytes()).filter(|seq| *seq >= 100).count();
        assert_eq!(world.store.streams.consumer_info(key).unwrap().num_pending, left as u64);
    };
    let read = world.read_by(|world| {
        let key = create(world, "e.2.>");
        check(world, "e.2.>", key);
    });
    assert!(read <= 50 << 10, "{read}");

    // While it waits for a read, a message goes on either side of it, and one comes.
    world.store.cache.clear();
    let key = create(&mut world, "e.3.>");
    world.turn();
    assert!(!world.store.is_counted(key));
    [84, 104].into_iter().for_each(|seq| world.remove(0, seq));
    world.put(0, subject(3), 10);
    check(&mut world, "e.3.>", key);
}

#[test]
fn a_message_that_two_filters_match_counts_once() {
    let mut world = World::with_streams(0, Faults::default(), [Config::default()]);
    (0..200).for_each(|number| world.put(0, subject(number % 100), 10));
    world.settle();
    for (filters, count) in [(["e.1.>", "e.2.>"], 20), (["e.1.>", "e.*.21"], 10), (["e.1.1", "e.1.21"], 4)] {
        assert_eq!(world.consume(0, &filters.map(String::from), 1).len(), count, "{filters:?}");
    }
}

#[test]
fn indexes_that_are_damaged_are_built_again() {
    let mut world = aged();
    world.options.cache_bytes = 100_000;
    world.idle();
    let count = world.store.reads.indexes.indexed_segments();
    world.stop();
    world.disk.spoil_each_index();
    world.open();
    assert_eq!(world.consume(0, &[subject(7)], 100).len(), 9);
    world.idle();
    assert!(count > 2 && world.store.reads.indexes.indexed_segments() == count, "{count}");
    let history = world.read_by(|world| assert_eq!(world.consume(0, &[subject(8)], 100).len(), 9));
    assert!(history <= 1 << 20, "{history}");
}

#[test]
fn the_subject_of_an_erased_message_leaves_the_index() {
    let mut world = World::with_streams(0, Faults::default(), [Config::default()]);
    world.put(0, "secret-name".to_owned(), 10);
    world.put(0, subject(1), 10);
    world.idle();
    assert!(world.disk.an_index_contains(b"secret-name"));
    world.remove(0, 1);
    assert!(world.clean_all());
    assert!(!world.disk.an_index_contains(b"secret-name"));
}
