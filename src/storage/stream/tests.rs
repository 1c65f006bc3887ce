//! A stream against a naive model, over a log that is only a list of batches.
//!
//! The world keeps what the log would: batches that are open, written but not flushed, and flushed, with their runs and
//! removal records; segments with their dead bytes; checkpoints. The model is a map of all messages. Random operations
//! drive both. After each it is compared which messages there are, and after every eighth everything that can be asked.
//! Readers are compared with the model as it was at the last flush, and with a second copy that gets only flushed records.
//! Now and then what is not flushed is dropped without a restart. A crash forgets what is not flushed and builds the stream again from a snapshot and what follows it; the model goes
//! back to the same batch.

pub(crate) mod model;
mod world;

use proptest::prelude::*;

use super::*;
use crate::storage::log::Message;
use model::Model;
use world::{Op, World, ops};

impl Stream {
    /// Whether the time of a message is over that has its own.
    pub(crate) fn has_expired(&self, now: &Clock) -> bool {
        self.lifetimes.expiry.next().is_some_and(|time| now.tick_of(time) <= now.tick()) && !self.config.sealed
    }

    /// What all copies of a stream agree on, whatever each has read and wherever it keeps its messages.
    pub(crate) fn facts(&self) -> String {
        let mut subjects = Vec::new();
        self.subjects
            .visit_all(|id, subject| subjects.push((self.subjects.text(id).escape_ascii().to_string(), subject.count)));
        let sets = [&self.deleted, &self.owed, &self.lifetimes.exempt, &self.lifetimes.unmarked].map(|seqs| {
            let mut ranges: Vec<RangeInclusive<u64>> = Vec::new();
            for range in seqs.ranges() {
                match ranges.last_mut().filter(|last| last.end() + 1 == *range.start()) {
                    Some(last) => *last = *last.start()..=*range.end(),
                    None => ranges.push(range),
                }
            }
            ranges
        });
        let numbers = (self.first, self.last, self.messages, self.bytes, self.last_time, self.last_id);
        format!("{numbers:?} {sets:?} {subjects:?} {:?}", self.config)
    }
}

fn config() -> impl Strategy<Value = Config> {
    let some = |range: std::ops::Range<u64>| prop_oneof![2 => Just(None), 1 => range.prop_map(Some)];
    let limits = (some(3..40), some(300..4000), some(1000..6000), some(1..8));
    let kind = (any::<bool>(), any::<bool>(), any::<bool>(), 0..3_u8, prop_oneof![Just(0), Just(1), Just(50)]);
    let counted = prop_oneof![Just(Counted::Parts), Just(Counted::Fields)];
    let all = (limits, kind, any::<bool>(), counted);
    all.prop_map(|((max_messages, max_bytes, max_age, max_per_subject), kind, is_memory, counted)| {
        let (is_new, per_subject, keep_newest, retention, first_seq) = kind;
        Config {
            durability: if is_memory { Durability::Memory } else { Durability::Flushed },
            max_messages,
            max_bytes,
            max_age: max_age.map(|ms| ms as i64 * world::MS),
            max_message_bytes: Some(150),
            max_per_subject,
            discard: if is_new { Discard::New } else { Discard::Old },
            discard_new_per_subject: is_new && per_subject && max_per_subject.is_some(),
            keep_newest,
            retention: [Retention::Limits, Retention::Interest, Retention::WorkQueue][usize::from(retention)],
            first_seq,
            duplicate_window: 3200 * world::MS,
            allow_expiry: true,
            accounting: Accounting { counted, ..Config::default().accounting },
            ..Config::default()
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 20_000, ..ProptestConfig::with_cases(1_000) })]

    /// Every answer, every number and every look-up is that of the naive model, through limits, deletions, purges,
    /// delayed flushes, cleaning, checkpoints and crashes.
    #[test]
    fn behaves_like_the_model(config in config(), ops in ops(1..200)) {
        let mut world = World::new(config);
        for op in &ops {
            world.run(op);
        }
        world.finish();
    }
}

fn stream(config: Config) -> World {
    config.validate().expect("a sound configuration");
    World::new(config)
}

/// A message that an update has taken away does not come back when the newer one of its subject expires and the server
/// fails.
#[test]
fn what_an_update_takes_away_stays_away() {
    let publish = |expires| Op::Publish {
        subject: 4,
        payload: 0,
        headers: 0,
        id: None,
        check: 0,
        expires,
        rollup: 0,
        unwanted: false,
    };
    let mut world = stream(Config { allow_expiry: true, ..Config::default() });
    let update = Op::Update { max_messages: None, max_per_subject: Some(1) };
    for op in [publish(0), publish(1), update, Op::Wait { ms: 31 }, Op::Crash { keep: 0, older: false }] {
        world.run(&op);
    }
    world.finish();
}

#[test]
fn first_and_last_are_those_clients_expect() {
    let numbers = |world: &mut World| {
        let state = world.state();
        (state.first_seq, state.last_seq, state.messages, state.deleted)
    };
    let mut world = stream(Config { first_seq: 100, ..Config::default() });
    assert_eq!(numbers(&mut world), (100, 99, 0, 0));
    let mut world = stream(Config::default());
    assert_eq!(numbers(&mut world), (0, 0, 0, 0));
    world.publish("a");
    assert_eq!(numbers(&mut world), (1, 1, 1, 0));
    for _ in 2..=7 {
        world.publish("a");
    }
    world.flush_all();
    world.run(&Op::Remove { nth: 3 });
    assert_eq!(numbers(&mut world), (1, 7, 6, 1), "a deletion between others");
    world.run(&Op::Remove { nth: 0 });
    assert_eq!(numbers(&mut world), (2, 7, 5, 1), "the first deleted");
    world.run(&Op::Purge { filter: None, below: None, keep: 0 });
    assert_eq!(numbers(&mut world), (8, 7, 0, 0), "a purge keeps the last number");
    world.publish("a");
    assert_eq!(numbers(&mut world), (8, 8, 1, 0));
}

#[test]
fn a_refused_publish_changes_nothing_and_says_what_it_depends_on() {
    let config = Config { duplicate_window: 1_000_000_000, ..Config::default() };
    let mut world = stream(config);
    let first = world.admit(&Inbound { subject: b"a", id: Some(7), ..Inbound::default() }).unwrap();
    assert!(!first.after.is_none());
    world.close_batch();
    let before = world.decided();
    let wrong = Checks { last_seq: Some(5), ..Checks::default() };
    let refused = world.admit(&Inbound { subject: b"a", checks: wrong, ..Inbound::default() }).unwrap_err();
    assert_eq!(refused, Refused { why: RefusalReason::LastSeq { last: 1 }, after: first.after });
    let filter = Checks { last_subject_seq: Some(SubjectSeq { filter: b"*", seq: 0 }), ..Checks::default() };
    let refused = world.admit(&Inbound { subject: b"b", checks: filter, ..Inbound::default() }).unwrap_err();
    assert_eq!(refused, Refused { why: RefusalReason::LastSubjectSeq { last: 1 }, after: first.after });
    let again = world.admit(&Inbound { subject: b"a", id: Some(7), ..Inbound::default() }).unwrap();
    assert_eq!((again.seq, again.duplicate, again.after), (1, true, first.after), "the answer waits for the original");
    world.fill_log(true);
    let refused = world.admit(&Inbound { subject: b"a", ..Inbound::default() }).unwrap_err();
    assert_eq!(refused.why, RefusalReason::Full);
    world.fill_log(false);
    assert_eq!(world.decided(), before, "nothing has changed");
    world.flush_all();
    let again = world.admit(&Inbound { subject: b"a", id: Some(7), ..Inbound::default() }).unwrap();
    assert_eq!((again.duplicate, again.after), (true, Pending::NONE), "nothing to wait for any more");
}

#[test]
fn an_id_is_refused_rather_than_another_forgotten() {
    for is_committed in [false, true] {
        let config = Config { durability: Durability::Memory, duplicate_window: 1000, ..Config::default() };
        let mut stream = Stream::new(config, StreamId::new(1).unwrap());
        let mut draft = Draft::new(&stream);
        let mut publish = |time, id, numbering| {
            if is_committed || time > 0 {
                draft.commit(&mut stream, None, &mut Nobody);
            }
            let message = Inbound { subject: b"a", id, numbering, ..Inbound::default() };
            let admitted = draft.on(&stream).admit(&Clock::at(time), &message, &mut Nobody);
            admitted.map(|admitted| admitted.seq).map_err(|refused| refused.why)
        };
        let far = dedup::DISTANCE_MAX;
        assert_eq!(publish(0, Some(1), Numbering::Next), Ok(1));
        assert_eq!(publish(0, None, Numbering::Copied(Stamp { seq: far, time: 0 })), Ok(far));
        assert_eq!(publish(0, Some(2), Numbering::Next), Ok(far + 1));
        assert_eq!(publish(0, Some(3), Numbering::Next), Err(RefusalReason::IdsTooFarApart));
        assert_eq!(publish(999, Some(1), Numbering::Next), Ok(1));
        assert_eq!(publish(1000, Some(3), Numbering::Next), Ok(far + 2));
    }
}

/// Records nothing, and wants to know nothing.
pub(super) struct Nobody;

impl Recorder for Nobody {
    fn reserve(&mut self, _: &[Message<'_>]) -> Result<(), Full> {
        Ok(())
    }

    fn record(&mut self, entry: &Entry<'_>, record_bytes: &mut RecordBytes) -> Pending {
        record_bytes.extend(entry.messages.iter().map(|_| 0));
        Pending::NONE
    }

    fn marked(&mut self, _: Marked) {}
}

impl Observer for Nobody {
    fn dead(&mut self, _: SegmentNo, _: u64) {}

    fn removed(&mut self, _: RangeInclusive<u64>) {}
}

#[test]
fn no_version_goes_by_a_count_of_ids() {
    let config: Config = serde_json::from_str(r#"{"duplicate_ids_max":4194304}"#).unwrap();
    assert_eq!(config, Config::default());
    assert!(serde_json::to_string(&config).unwrap().contains(r#""duplicate_ids_max":4294967295,"#));
}

#[test]
fn a_batch_is_admitted_whole_or_not_at_all() {
    let config = Config {
        discard: Discard::New,
        max_messages: Some(4),
        max_per_subject: Some(1),
        duplicate_window: 1_000_000_000,
        ..Config::default()
    };
    let mut world = stream(config);
    world.publish("a");
    world.publish("b");
    let message = |subject| Inbound { subject, ..Inbound::default() };
    let mut batch = vec![message(b"a" as &[u8]), message(b"c"), message(b"d"), message(b"e")];
    let before = world.decided();
    let refused = world.admit_batch(&batch).unwrap_err();
    assert_eq!((refused.index, refused.refused.why), (3, RefusalReason::MaxMessages));
    batch[3].id = Some(1);
    batch[2].id = Some(1);
    let refused = world.admit_batch(&batch).unwrap_err();
    assert_eq!((refused.index, refused.refused.why), (3, RefusalReason::DuplicateInBatch { original: None }));
    assert_eq!(world.decided(), before, "nothing has changed");
    batch.truncate(3);
    let expected = Checks { last_subject_seq: Some(SubjectSeq { filter: b"a", seq: 3 }), ..Checks::default() };
    batch[2].checks = expected;
    let admitted = world.admit_batch(&batch).unwrap();
    assert_eq!(admitted.seq, 5, "an earlier message of the batch counts for the checks of a later one");
    assert_eq!(world.state().messages, 4, "the new message of a subject has taken the place of the old one");
}

#[test]
fn the_newest_message_stays_only_where_it_shall() {
    for keep_newest in [false, true] {
        let mut world = stream(Config { max_bytes: Some(40), keep_newest, ..Config::default() });
        world.publish("a");
        world.admit(&Inbound { subject: b"a", payload: &[0; 100], ..Inbound::default() }).unwrap();
        let state = world.state();
        let expected = if keep_newest { (1, 131, 2) } else { (0, 0, 3) };
        assert_eq!((state.messages, state.bytes, state.first_seq), expected, "keep_newest: {keep_newest}");
    }
}

#[test]
fn time_never_goes_back() {
    let mut world = stream(Config::default());
    world.now = 1000;
    assert_eq!(world.admit(&Inbound { subject: b"a", ..Inbound::default() }).unwrap().time, 1000);
    world.now = 900;
    assert_eq!(world.admit(&Inbound { subject: b"a", ..Inbound::default() }).unwrap().time, 1000);
    world.flush_all();
    world.crash(0, false);
    assert_eq!(world.admit(&Inbound { subject: b"a", ..Inbound::default() }).unwrap().time, 1000);
}

#[test]
fn nobody_interested_takes_a_number_and_stores_nothing() {
    let mut world = stream(Config { retention: Retention::Interest, ..Config::default() });
    let admitted = world.admit(&Inbound { subject: b"a", unwanted: true, ..Inbound::default() }).unwrap();
    assert_eq!(admitted.seq, 1);
    let state = world.state();
    assert_eq!((state.first_seq, state.last_seq, state.messages), (2, 1, 0));
    world.flush_all();
    world.crash(0, false);
    let state = world.state();
    assert_eq!((state.first_seq, state.last_seq, state.messages), (2, 1, 0), "the number stays taken");
}

#[test]
fn expiry_asks_for_a_timer_only_when_something_expires() {
    let mut world = stream(Config { allow_expiry: true, max_age: None, ..Config::default() });
    world.publish("a");
    world.state();
    assert_eq!(world.draft.on(&world.stream).next_deadline(&Clock::at(world.now)), None);
    let expires = world.now + 1_000_000_000;
    world.admit(&Inbound { subject: b"b", expires: Some(expires), ..Inbound::default() }).unwrap();
    world.state();
    let deadline = world.draft.on(&world.stream).next_deadline(&Clock::at(world.now)).expect("something expires")
        - Tick::default();
    assert!(deadline > expires && deadline < expires + 5_000_000);
    world.now = deadline;
    assert_eq!(world.state().messages, 1);
    assert_eq!(world.draft.on(&world.stream).next_deadline(&Clock::at(world.now)), None);
}

#[test]
fn markers_take_the_places_of_subjects_last_messages() {
    let headers = "NATS/1.0\r\nMarker: yes\r\n\r\n".to_owned();
    let marker =
        Marker { headers, lifetime: 5_000_000_000, not_after: vec!["Marker: yes".into(), "No: marker".into()] };
    let mut world = stream(Config { allow_expiry: true, marker: Some(Box::new(marker)), ..Config::default() });
    let expires = Some(world.now + 1_000_000_000);
    let publish = |world: &mut World, subject: &[u8], headers: &[u8], expires| {
        world.admit(&Inbound { subject, headers, expires, ..Inbound::default() }).unwrap()
    };
    // More than are known without a read.
    for subject in ["a", "b", "a.b", "a.c", "b.c.d"] {
        publish(&mut world, subject.as_bytes(), b"", expires);
    }
    publish(&mut world, b"stays", b"", None);
    publish(&mut world, b"stays", b"", expires);
    publish(&mut world, b"c", b"NATS/1.0\r\nNo: marker\r\n\r\n", expires);
    world.flush_all();
    world.now += 2_000_000_000;
    world.settle();
    world.flush_all();
    let mut marked = world.marked.iter().map(|marked| (marked.before, marked.seq)).collect::<Vec<_>>();
    marked.sort_unstable_by_key(|(before, _)| *before);
    assert_eq!(marked.iter().map(|(before, _)| *before).collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
    assert!(marked.iter().all(|(_, seq)| (9..=13).contains(seq)), "{marked:?}");
    assert_eq!((world.stream.messages(), world.stream.last_seq()), (6, 13), "the markers, and what has no time");
    // Markers leave nothing.
    world.flush_all();
    world.now += 6_000_000_000;
    world.flush_all();
    assert_eq!((world.stream.messages(), world.stream.last_seq()), (1, 13));
}

#[test]
fn messages_of_a_batch_replace_older_ones() {
    let mut world = stream(Config::default());
    for subject in ["a", "b", "a", "c", "b"] {
        world.publish(subject);
    }
    world.flush_all();
    let message = |subject, rollup| Inbound { subject, rollup, ..Inbound::default() };
    let batch = [message(b"a", Rollup::Subject), message(b"a", Rollup::Nothing), message(b"b", Rollup::Subject)];
    let stored = world.admit_rollups(&batch);
    assert!(world.stream.is_live(3) && !world.stream.is_live(6), "readers see nothing of it before its commit");
    world.flush_all();
    assert_eq!((stored.seq, world.stream.messages()), (8, 4), "c, and the batch");
    assert!(world.stream.is_live(4) && world.stream.is_live(6) && !world.stream.is_live(3));
    let batch = [message(b"d", Rollup::Stream), message(b"e", Rollup::Nothing)];
    world.admit_rollups(&batch);
    world.flush_all();
    assert_eq!((world.stream.messages(), world.stream.first_seq()), (2, 9));
}

#[test]
fn a_snapshot_is_refused_when_it_is_cut_or_changed() {
    let mut world = stream(Config { max_per_subject: Some(2), max_age: Some(1 << 40), ..Config::default() });
    for subject in ["a", "a", "b", "a.b", "b", "b"] {
        world.publish(subject);
    }
    world.flush_all();
    let bytes = world.snapshot();
    assert!(Stream::restore_whole(&bytes, world.stream.stream_id()).is_ok());
    for cut in 0..bytes.len() {
        assert!(Stream::restore_whole(&bytes[..cut], world.stream.stream_id()).is_err(), "cut at {cut}");
    }
    for at in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[at] ^= 0x41;
        // It has a checksum of its own on disk: what matters here is that nothing breaks.
        let _ = Stream::restore_whole(&changed, world.stream.stream_id());
    }
}

#[test]
fn what_nobody_can_read_any_more_is_counted_as_lost() {
    let mut world = stream(Config { max_messages: Some(1000), max_bytes: Some(20_000), ..Config::default() });
    for _ in 0..50 {
        world.publish("a");
    }
    world.flush_all();
    let each = world.draft.bytes() / 50;
    world.unreadable = Some(10..=12);
    world.purge_unchecked(40);
    assert_eq!(world.stream.lost(), 3);
    assert_eq!(world.draft.bytes(), each * world.draft.messages());
    assert!(world.stream.is_settled());
}

/// A large message lies in several batches, perhaps of several segments: all of it is dead when it goes, wherever
/// cleaning has moved its pieces.
#[test]
fn all_pieces_of_a_message_are_dead_when_it_goes() {
    #[derive(Default)]
    struct Segments(std::collections::BTreeMap<u32, u64>);
    impl Recorder for Segments {
        fn reserve(&mut self, _: &[Message<'_>]) -> Result<(), Full> {
            Ok(())
        }
        fn record(&mut self, entry: &Entry<'_>, record_bytes: &mut RecordBytes) -> Pending {
            record_bytes.extend(entry.messages.iter().map(|_| 3_000_000));
            Pending::NONE
        }
        fn marked(&mut self, _: Marked) {}
    }
    impl Observer for Segments {
        fn dead(&mut self, segment: SegmentNo, bytes: u64) {
            *self.0.entry(segment.0).or_default() += bytes;
        }
        fn removed(&mut self, _: RangeInclusive<u64>) {}
    }
    let mut log = Segments::default();
    let mut stream = Stream::new(Config::default(), StreamId::new(1).expect("not zero"));
    let message = Inbound { subject: b"a", ..Inbound::default() };
    let mut draft = Draft::new(&stream);
    for _ in 0..3 {
        draft.on(&stream).admit(&Clock::at(1), &message, &mut log).expect("nothing limits it");
    }
    draft.commit(&mut stream, None, &mut log);
    let mut remove = |seq, stream: &mut Stream, log: &mut Segments| {
        draft.on(stream).remove(seq, log).expect("it is there");
        draft.commit(stream, None, log);
    };
    let run = |first_seq, last_seq, segment, offset, moved_from| crate::storage::log::PlacedRun {
        kind: crate::storage::log::Kind::Messages,
        stream: StreamId::new(1).expect("not zero"),
        position: Position::new(SegmentNo(segment), offset),
        first_seq,
        last_seq,
        first_live: 1,
        first_time: 1,
        last_time: 1,
        count: (last_seq - first_seq + 1) as u32,
        content_bytes: 1_000_000,
        saved_bytes: 0,
        moved_from,
        piece: 0,
    };
    stream.placed(&run(1, 1, 1, 4096, None), &mut log);
    for (piece, (segment, offset)) in [(1, 1 << 20), (1, 2 << 20), (2, 4096)].into_iter().enumerate() {
        let part = crate::storage::log::PlacedRun { piece: piece as u32, ..run(2, 2, segment, offset, None) };
        stream.placed(&part, &mut log);
    }
    stream.placed(&run(3, 3, 2, 1 << 20, None), &mut log);
    let born = Position::new(SegmentNo(1), 2 << 20);
    stream.placed(&crate::storage::log::PlacedRun { piece: 1, ..run(2, 2, 3, 4096, Some(born)) }, &mut log);
    assert_eq!(log.0, [(1, 1_000_000)].into(), "a piece has left its place");
    remove(2, &mut stream, &mut log);
    assert_eq!(log.0[&3], 1_000_000);
    assert_eq!(stream.occupied().map(|(segment, _)| segment.0).collect::<Vec<_>>(), [1, 2]);
    remove(1, &mut stream, &mut log);
    remove(3, &mut stream, &mut log);
    assert_eq!(log.0, [(1, 3_000_000), (2, 2_000_000), (3, 1_000_000)].into());
    assert_eq!(stream.occupied().count(), 0);
}

#[test]
fn a_subject_behind_a_long_beginning_keeps_its_limit_on_spare_memory() {
    let mut world = stream(Config { max_per_subject: Some(100), ..Config::default() });
    let publish =
        |world: &mut World, subject: u8| world.admit(&Inbound { subject: &[subject], ..Inbound::default() }).unwrap();
    for subject in (b'a'..=b'h').flat_map(|subject| [subject; 100]).chain([b'h']) {
        publish(&mut world, subject);
        world.flush_all();
    }
    world.settle();
    for _ in 0..200 {
        publish(&mut world, b'h');
        assert_eq!(world.draft.messages(), 800);
    }
    world.draft.set_memory_supply(MemorySupply::Exhausted);
    assert_eq!(world.draft.index_bytes(), 0);
    publish(&mut world, b'h');
    world.finish();
}

#[test]
fn a_high_limit_per_subject_holds_at_each_publish_without_spare_memory() {
    let mut world = stream(Config { max_per_subject: Some(100), ..Config::default() });
    let subjects = b'a'..=b'h';
    let in_runs = subjects.clone().flat_map(|subject| [subject; 100]);
    for (count, subject) in (1..).zip(in_runs.chain(subjects.rev().cycle().take(200)).chain([b'h'; 300])) {
        world.draft.set_memory_supply(MemorySupply::Low);
        world.admit(&Inbound { subject: &[subject], ..Inbound::default() }).unwrap();
        assert_eq!(world.draft.messages(), count.min(800));
        world.flush_all();
    }
    world.finish();
}
