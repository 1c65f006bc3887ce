//! No two segments share a file, and no two logs count on the same space. Copied records equal encoded ones.

use super::*;
use crate::storage::log::format::record::{self, Before};
use crate::storage::log::segments::{Segment, Spare};
use crate::storage::log::{AlignedBuf, Message, RECORD_BYTES_MAX};

#[test]
#[should_panic(expected = "Slot(3) is spare, and a segment in use lies in it")]
fn no_file_holds_two_segments() {
    let mut segments = Segments::new(Sizes::default(), u64::MAX);
    segments.found_spare(Spare { slot: Slot(3), bytes: 1 << 20 }, true);
    segments.found(SegmentNo(1), Segment::empty(Slot(3), 1 << 20));
    segments.begin();
}

/// Appends messages of 100 kB until one is refused, and counts them.
fn fill(log: &mut Log) -> usize {
    let payload = [0; 100_000];
    let (stream, urgency) = (StreamId::new(1).unwrap(), Urgency::Now);
    let append = |seq: &u64| {
        let messages = &[Message { seq: *seq, subject: b"a", payload: &payload, ..Message::default() }];
        let entry = Entry { stream, first_live: 1, messages, controls: &[], urgency };
        log.reserve(messages).map(|()| log.entry(&Clock::at(1), &entry, &mut RecordBytes::new())).is_ok()
    };
    (1..1000).take_while(append).count()
}

#[test]
fn logs_do_not_count_on_the_same_free_space() {
    let free_space = Arc::default();
    let [mut first, mut second, mut idle] = [0, 1, 2].map(|id| {
        let mut log = Log::create(LogId(id), StoreId([7; 16]), Options::default());
        log.share_free_space(Arc::clone(&free_space));
        log.set_free_space(1 << 30);
        log
    });
    first.set_free_space(42 << 20);
    // Half of what the reserve leaves, for all of them together.
    let taken = [&mut first, &mut second, &mut idle].map(fill);
    assert!((200..=210).contains(&taken.iter().sum::<usize>()), "{taken:?}");
    first.set_free_space(62 << 20);
    assert!((80..=110).contains(&fill(&mut second)));
}

#[test]
fn a_log_makes_no_spare_files_of_what_another_has_claimed() {
    let (free_space, clock) = (Arc::default(), Clock::at(1));
    let [mut busy, mut other] = [0, 1].map(|id| {
        let mut log = Log::create(LogId(id), StoreId([7; 16]), Options::default());
        log.share_free_space(Arc::clone(&free_space));
        log
    });
    let mut free = 42 << 20;
    busy.set_free_space(free);
    fill(&mut busy);
    for _ in 0..20 {
        // Each refusal makes it ask for another file.
        fill(&mut other);
        let mut requests = Vec::new();
        other.end_turn(&clock, &mut requests);
        for request in requests {
            if let Request::Prepare { id, bytes, .. } = request {
                free -= u64::from(bytes);
                other.set_free_space(free);
                other.completed(&clock, id, Outcome::Done, &mut Vec::new());
            }
        }
    }
    assert!(free >= 38 << 20, "{free} bytes are left");
}

#[test]
fn an_idle_log_claims_nothing() {
    let mut log = Log::create(LogId(0), StoreId([7; 16]), Options::default());
    let mut other = Claim::default();
    other.join(Arc::clone(log.free_space()));
    log.set_free_space(0);
    assert_eq!((fill(&mut log), other.is_contended()), (0, false));
}

/// The bytes of the commits that bring a log to rest.
fn committed_bytes(mut log: Log, clock: &Clock) -> Vec<u8> {
    let mut bytes = Vec::new();
    while !log.is_at_rest() {
        let mut requests = Vec::new();
        log.end_turn(clock, &mut requests);
        assert!(!requests.is_empty(), "the log asks for files until it can commit");
        for request in requests {
            if let Request::Commit { data, .. } = &request {
                data.iter().for_each(|batch| bytes.extend_from_slice(batch));
            }
            log.completed(clock, request.id(), Outcome::Done, &mut Vec::new());
        }
    }
    bytes
}

#[test]
fn an_entry_of_a_replica_is_written_as_a_transaction_of_its_messages() {
    let (clock, of, filler) = (Clock::at(1), StreamId::new(1).unwrap(), vec![7; 2 * RECORD_BYTES_MAX]);
    for seed in 0..12 {
        let mut random = fastrand::Rng::with_seed(seed);
        let [mut copied, mut encoded] = [(); 2].map(|()| Log::create(LogId(0), StoreId([7; 16]), Options::default()));
        let mut seq = 0;
        for count in [1, 0, 2, 5000, 3, 700] {
            let messages = Vec::from_iter((0..count).map(|_| {
                seq += random.u64(1..3);
                let is_large = random.u32(..=count) == 0;
                let size = if is_large { RECORD_BYTES_MAX - random.usize(..4) } else { random.usize(..300) };
                let (subject, id) = (&b"ab"[random.usize(..2)..], random.bool().then_some(9));
                Message { seq, time: random.i64(..), subject, id, payload: &filler[..size], ..Message::default() }
            }));
            let [first, last] = [messages.first(), messages.last()].map(|message| message.map_or(0, |it| it.seq));
            let (mut bytes, mut earlier) = (AlignedBuf::new(), Message { seq: first, ..Message::default() });
            for message in &messages {
                let Message { seq, time, subject, .. } = mem::replace(&mut earlier, *message);
                record::encode(
                    &mut bytes,
                    Before { seq, time, same_subject: subject == message.subject },
                    message,
                    None,
                );
            }
            // With fewer messages, only a large record makes an ordinary entry a transaction.
            let content = &filler[..if count < 2 { 130_000 } else { 20 }];
            let data = Bytes::from_owner(bytes);
            let records = record::loose_records(&data, count, first..=last);
            let (_, pending) = copied.raft_entry(&clock, of, content, &data, records);
            let controls = &[Control { of, kind: Kind::RaftMark, content }];
            let entry = Entry { stream: of, first_live: 0, messages: &messages, controls, urgency: Urgency::Now };
            assert_eq!(pending, encoded.entry(&clock, &entry, &mut RecordBytes::new()), "seed {seed}");
        }
        assert!(committed_bytes(copied, &clock) == committed_bytes(encoded, &clock), "seed {seed}");
    }
}
