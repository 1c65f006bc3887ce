//! What a crash or damage has left costs no other message, also after cleaning and another restart; and a loss is
//! reported. Each test prepares one such log on the simulated disk.

use super::disk::Faults;
use super::world::{Shape, World};
use crate::base::clock::Clock;
use crate::storage::consumer::{self, AckPolicy, Origin};
use crate::storage::log::recovery::Repair;
use crate::storage::log::{BLOCK_BYTES, Slot, StreamId};
use crate::storage::store::{Got, Messages};
use crate::storage::stream::{Accounting, Config, Counted, Inbound, Retention};

/// A store with one stream of interest.
struct Case {
    world: World,
    of: StreamId,
}

impl Case {
    fn new(config: Config) -> Self {
        let mut world = World::new(3, Faults::default(), Shape::Bare);
        world.settle();
        let of = world.store.create_stream(&Clock::at(world.now), config, b"CREATED").0;
        world.settle();
        Self { world, of }
    }

    fn now(&self) -> Clock {
        Clock::at(self.world.now)
    }

    fn publish(&mut self, payload: &[u8]) -> u64 {
        let message = Inbound { subject: b"s", payload, ..Default::default() };
        let seq = self.world.store.publish(&self.now(), self.of, &message).unwrap().seq;
        self.world.settle();
        seq
    }

    /// Appends a group whose payloads begin with `PART-1.`, `PART-2.` and so on.
    fn group(&mut self, count: usize, bytes: usize) {
        let payloads = (1..=count).map(|nth| format!("PART-{nth}{}", ".".repeat(bytes))).collect::<Vec<_>>();
        let messages =
            payloads.iter().map(|text| Inbound { subject: b"s", payload: text.as_bytes(), ..Default::default() });
        self.world.store.append(&self.now(), self.of, Messages::Batch(&messages.collect::<Vec<_>>()), None).unwrap();
    }

    fn update(&mut self, config: Config, meta: &[u8]) {
        self.world.store.update_stream(&self.now(), self.of, config, meta).unwrap();
        self.world.settle();
    }

    fn crash(&mut self) -> Vec<Repair> {
        self.world.disk.crash();
        self.world.protocol = Default::default();
        self.world.open().repairs
    }

    fn clean_and_crash(&mut self) -> Vec<Repair> {
        assert!(self.world.clean_all(), "{}", self.world.describe());
        self.crash()
    }

    fn cut(&mut self, slot: Slot, bytes: usize) {
        let mut file = self.world.disk.exchange(slot, None).unwrap();
        file.cut(bytes);
        self.world.disk.exchange(slot, Some(file));
    }

    /// The numbers up to 30 whose payloads begin like that.
    fn holding(&mut self, prefix: &[u8]) -> Vec<u64> {
        let holds = |seq: &u64| self.world.get(self.of, *seq).is_some_and(|(_, payload)| payload.starts_with(prefix));
        (1..=30).filter(holds).collect()
    }
}

#[test]
fn a_torn_group_never_replaces_later_messages() {
    for (count, bytes, is_damaged) in [(20, 40_000, false), (20, 40_000, true), (3, 280_000, false)] {
        let mut case = Case::new(Config::default());
        case.publish(b"GOOD");
        case.group(count, bytes);
        case.world.turn();
        case.world.disk.tear();
        assert_eq!(case.crash(), [Repair::OpenTransaction { stream: case.of, first_seq: 2 }]);
        assert_eq!([case.publish(b"GOOD"), case.publish(b"GOOD")], [2, 3]);
        if is_damaged {
            case.world.disk.flip(b"PART-1.", false);
            // The snapshot has this too. Without a checkpoint, replay meets the torn group.
            case.world.disk.flip(b"CREATED", false);
            case.crash();
        }
        case.clean_and_crash();
        assert_eq!(case.holding(b"GOOD"), [1, 2, 3], "{count} messages");
        assert_eq!(case.holding(b"PART"), [0; 0]);
    }
}

#[test]
fn a_file_that_is_put_back_after_a_stop_is_used() {
    let mut case = Case::new(Config::default());
    for _ in 0..12 {
        case.publish(&[b'.'; 100_000]);
    }
    case.world.stop();
    case.crash();
    let file = case.world.disk.exchange(Slot(0), None);
    assert!(!case.crash().is_empty());
    case.world.stop();
    case.world.disk.exchange(Slot(0), file);
    assert_eq!(case.crash(), []);
    assert_eq!(case.holding(b".").len(), 12);
}

#[test]
fn a_file_that_is_put_back_after_cleaning_and_checkpoints_is_used() {
    for is_left_empty in [false, true] {
        let mut case = Case::new(Config::default());
        for _ in 0..12 {
            case.publish(&[b'.'; 100_000]);
        }
        case.world.stop();
        case.crash();
        let file = case.world.disk.exchange(Slot(0), None);
        if is_left_empty {
            case.world.disk.exchange(Slot(0), file.clone());
            case.cut(Slot(0), 0);
        }
        assert!(!case.crash().is_empty());
        for _ in 0..2 {
            case.publish(b".");
            assert!(!case.clean_and_crash().is_empty());
        }
        case.world.disk.exchange(Slot(0), file);
        assert_eq!(case.crash(), []);
        assert_eq!(case.clean_and_crash(), []);
        assert_eq!(case.holding(b".").len(), 14);
    }
}

#[test]
fn a_damaged_run_of_a_group_costs_only_its_own_messages() {
    let mut case = Case::new(Config::default());
    case.group(3, 70_000);
    case.world.settle();
    case.publish(b"GOOD");
    case.world.disk.flip(b"PART-2.", false);
    assert!(matches!(case.crash()[..], [Repair::DamagedRun { .. }]));
    case.clean_and_crash();
    assert_eq!(case.holding(b"PART"), [1, 3]);
}

/// What follows a copy in the log may have much greater numbers. Those in between lie elsewhere.
#[test]
fn a_damaged_copy_hides_no_other_messages_from_a_consumer() {
    let mut case = Case::new(Config::default());
    case.publish(b"MOVED");
    let filler = case.publish(&[0; 250_000]);
    let mut others = Vec::new();
    while case.world.store.log().segments().count() < 3 {
        others.push(case.publish(&[1; 250_000]));
    }
    let stream = case.world.store.stream(case.of).unwrap();
    let place = stream.place_of(1).unwrap();
    let (beside, mut elsewhere): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|seq| stream.place_of(*seq).unwrap().segment() == place.segment());
    for seq in beside.into_iter().chain([filler]) {
        case.world.store.remove(&case.now(), case.of, seq).unwrap();
    }
    case.world.settle();
    // Only now has the first message outlived the others.
    elsewhere.push(case.publish(&[1; 250_000]));
    case.world.settle();
    assert_ne!(case.world.store.stream(case.of).unwrap().place_of(1), Some(place));
    case.publish(b"GOOD");
    case.world.stop();
    case.crash();
    case.world.disk.flip(b"MOVED", true);
    let config = consumer::Config { ack: AckPolicy::None, ..Default::default() };
    let (key, _) = case.world.store.create_consumer(&case.now(), case.of, config, Origin::at(1), b"").unwrap().unwrap();
    case.world.store.join(&case.now(), key, 1000).unwrap();
    let delivered = super::store::replay(&mut case.world, elsewhere[elsewhere.len() - 1] + 1).seqs;
    assert_eq!(delivered[..delivered.len() - 1], elsewhere);
}

#[test]
fn a_shortened_newest_segment_is_reported() {
    // Between two batches, within one, and in the blank rest of the file.
    for (blocks, left) in [(0, 1), (1, 1), (100, 2)] {
        let mut case = Case::new(Config::default());
        case.publish(b"GOOD");
        let newest = case.world.store.log().segments().last().unwrap();
        case.publish(&b"GOOD".repeat(3000));
        case.cut(newest.slot, newest.end as usize + blocks * BLOCK_BYTES + 100);
        let repairs = case.crash();
        let is_told = matches!(repairs.first(), Some(Repair::NewestShort { slot, .. }) if *slot == newest.slot)
            && repairs.contains(&Repair::EndUnknown { stream: case.of, last_seq: 1 });
        assert!(if left == 1 { is_told } else { repairs.is_empty() }, "{blocks}: {repairs:?}");
        case.publish(b"GOOD");
        assert_eq!(case.clean_and_crash(), []);
        assert_eq!(case.holding(b"GOOD").len(), left + 1);
    }
}

#[test]
fn a_shortened_segment_is_reported_when_the_next_one_was_cleaned_away() {
    let mut case = Case::new(Config::default());
    while case.world.store.log().segments().count() < 2 {
        case.publish(&[1; 200_000]);
    }
    let segments = case.world.store.log().segments().collect::<Vec<_>>();
    let erased = case.publish(b"erased");
    case.world.store.erase(&case.now(), case.of, erased).unwrap().unwrap();
    for _ in 0..40 {
        case.world.now += 100_000_000;
        case.world.settle();
    }
    assert_eq!(case.crash(), []);
    assert_eq!(case.world.store.log().segment_end(segments[1].segment), None);
    case.cut(segments[0].slot, 300_000);
    assert!(matches!(case.crash()[..], [Repair::ShortFile { slot, .. }] if slot == segments[0].slot));
}

#[test]
fn messages_outlive_the_record_that_created_their_stream() {
    for in_head in [false, true] {
        // Its removals name sizes that an orphan does not count.
        let accounting = Accounting { fixed: 5000, headers_extra: 0, counted: Counted::Fields };
        let mut case = Case::new(Config { accounting, first_seq: 11, ..Config::default() });
        for _ in 0..4 {
            case.publish(b"GOOD");
        }
        case.world.store.remove(&case.now(), case.of, 12).unwrap();
        case.world.settle();
        case.world.disk.flip(b"CREATED", in_head);
        let orphan = Repair::OrphanedStream { stream: case.of, messages: 3 };
        assert_eq!(case.crash().last(), Some(&orphan));
        // A segment with a batch that cannot be read is left as it is.
        assert_eq!(case.world.clean_all(), !in_head);
        assert_eq!(case.crash().last(), Some(&orphan));
        assert_eq!(case.holding(b"GOOD"), [11, 13, 14]);
    }
}

#[test]
fn a_later_configuration_gives_an_orphan_its_name_back() {
    let mut case = Case::new(Config::default());
    case.publish(b"GOOD");
    case.update(Config::default(), b"UPDATED");
    case.world.disk.flip(b"CREATED", false);
    case.crash();
    assert_eq!(case.clean_and_crash(), []);
    assert_eq!(case.world.store.stream_meta(case.of), Some(&b"UPDATED"[..]));
    assert_eq!(case.holding(b"GOOD"), [1]);
}

#[test]
fn limits_before_a_damaged_update_remove_nothing() {
    for in_head in [false, true] {
        let limited = Config { max_messages: Some(1), ..Config::default() };
        let mut case = Case::new(limited.clone());
        case.update(Config::default(), b"UPDATED");
        for _ in 0..3 {
            case.publish(b"GOOD");
        }
        case.world.disk.flip(b"UPDATED", in_head);
        case.crash();
        // Cleaning cannot pass a damaged head: that segment stays, and is reported at each start.
        assert_eq!(case.world.clean_all(), !in_head);
        // A lost batch may have held an update of the world's other stream too.
        let lasting = 2 * usize::from(in_head);
        assert_eq!(case.crash()[lasting..], [Repair::LimitsSuspended { stream: case.of }]);
        assert_eq!(case.holding(b"GOOD"), [1, 2, 3]);
        case.update(limited, b"AGAIN");
        assert_eq!(case.crash()[lasting..], []);
        assert_eq!(case.holding(b"GOOD"), [3]);
    }
}

/// Protocols delete a stream whose restore or import is incomplete, unless its configuration is uncertain.
#[test]
fn a_stream_without_limits_knows_that_its_update_may_be_lost() {
    let mut case = Case::new(Config::default());
    case.update(Config::default(), b"COMPLETED");
    case.publish(b"GOOD");
    case.publish(b"GOOD");
    case.world.disk.flip(b"COMPLETED", true);
    for _ in 0..2 {
        assert_eq!(case.crash().last(), Some(&Repair::LimitsSuspended { stream: case.of }));
        assert!(case.world.store.stream(case.of).unwrap().config().is_fallback);
        case.world.clean_all();
    }
}

#[test]
fn what_only_a_lost_consumer_needed_stays() {
    let mut case = Case::new(Config { retention: Retention::Interest, ..Config::default() });
    let [fast, _] = [b"FAST", b"SLOW"].map(|name| {
        let config = consumer::Config { ack: AckPolicy::None, ..Default::default() };
        let (key, _) =
            case.world.store.create_consumer(&case.now(), case.of, config, Origin::at(1), name).unwrap().unwrap();
        case.world.settle();
        key
    });
    case.world.store.join(&case.now(), fast, 1000).unwrap();
    for _ in 0..3 {
        case.publish(b"GOOD");
    }
    assert!(case.world.store.consumer(fast).unwrap().is_done_with(3));
    case.world.disk.flip(b"SLOW", false);
    assert!(matches!(case.crash()[..], [Repair::DamagedRun { .. }]));
    case.clean_and_crash();
    assert_eq!(case.holding(b"GOOD"), [1, 2, 3]);
}

#[test]
fn a_pending_job_that_cannot_be_read_stays() {
    for retention in [Retention::WorkQueue, Retention::Interest] {
        let mut case = Case::new(Config { retention, ..Config::default() });
        let config = consumer::Config::default();
        let (key, _) =
            case.world.store.create_consumer(&case.now(), case.of, config, Origin::at(1), b"").unwrap().unwrap();
        case.world.store.join(&case.now(), key, 1).unwrap();
        case.publish(b"GOOD");
        case.world.stop();
        case.crash();
        case.world.disk.flip(b"GOOD", false);
        let pending = |case: &Case| case.world.store.consumer(key).unwrap().ack_pending().count();
        assert_eq!(pending(&case), 1);
        let now = case.now();
        case.world.store.join(&now, key, 1).unwrap();
        case.world.store.with_consumer(key, |consumer| consumer.nak(&now, 1, 0));
        case.world.settle();
        assert_eq!(pending(&case), 0);
        assert_ne!(case.world.store.get(case.of, 1, |_| {}), Ok(Got::Nothing));
        case.world.stop();
        // The same bit once more: it can be read again.
        case.world.disk.flip(b"FOOD", false);
        case.crash();
        assert_eq!(case.holding(b"GOOD"), [1]);
    }
}

#[test]
fn former_subjects_are_understood_after_an_idle_period() {
    let accounting = Accounting { fixed: 30, headers_extra: 0, counted: Counted::FormerParts };
    let mut case = Case::new(Config { accounting, ..Config::default() });
    let message = Inbound { subject: b"$STAN.orders", ..Default::default() };
    case.world.store.publish(&case.now(), case.of, &message).unwrap();
    case.world.settle();
    case.crash();
    case.world.store.cache.clear();
    assert_eq!(case.world.get(case.of, 1).unwrap().0, b"orders");
}

#[test]
fn a_damaged_head_costs_nothing_when_many_streams_share_the_first_batch() {
    let mut case = Case::new(Config::default());
    let now = case.now();
    let others = Vec::from_iter((0..60).map(|_| case.world.store.create_stream(&now, Config::default(), b"OTHER").0));
    let payload = [b'.'; 2_000];
    for _ in 0..30 {
        for of in &others {
            let message = Inbound { subject: b"s", payload: &payload, ..Default::default() };
            case.world.store.publish(&case.now(), *of, &message).unwrap();
        }
        case.publish(b"GOOD");
    }
    assert!(case.world.store.log().segments().count() > 1);
    case.world.disk.flip(b"LEATSEG1", false);
    assert!(case.crash().iter().any(|repair| matches!(repair, Repair::DamagedHead { .. })));
    assert_eq!(case.holding(b"GOOD").len(), 30);
}

#[test]
fn a_reader_with_a_small_cache_gets_past_a_file_that_is_cut_within_a_batch() {
    let mut case = Case::new(Config::default());
    for _ in 0..12 {
        case.publish(&[b'.'; 100_000]);
    }
    case.world.options.cache_bytes = 100_000;
    case.crash();
    case.cut(Slot(0), 64 * BLOCK_BYTES);
    let readable = case.holding(b".");
    assert!(readable.starts_with(&[1, 2]) && !readable.contains(&3) && readable.contains(&12), "{readable:?}");
}
