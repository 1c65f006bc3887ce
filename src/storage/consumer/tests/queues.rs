//! Order per key and dead letters: a key never has two messages out, nothing is lost, and records alone bring the state back.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use super::rig::{Rig, SECOND, clock};
use crate::config::queues::{Cause, Causes, OrderBy, QueueSettings};
use crate::storage::consumer::keys::PARKED_MAX;
use crate::storage::consumer::{Config, Consumer, Event, Reply};

fn configure(consumer: &mut Consumer, causes: Causes) {
    let (order_by, dead_letter) = (Some(OrderBy::Subject), Some("D".to_owned()));
    consumer.set_queue_settings(&QueueSettings { order_by, dead_letter, dead_letter_on: Some(causes) });
    assert!(consumer.commit_deliveries());
}

fn ordered(config: Config, causes: Causes) -> Rig {
    let mut rig = Rig::new(config);
    configure(&mut rig.consumer, causes);
    rig.join(u32::MAX);
    rig
}

/// Goes on from a snapshot and the deltas behind it, as after a crash.
fn reopen(rig: &mut Rig, snapshot: &[u8]) {
    rig.flush();
    let mut consumer = Consumer::restore(snapshot).unwrap();
    rig.written.iter().for_each(|delta| _ = consumer.replay(delta).unwrap());
    consumer.opened(&clock(rig.now), |_| None);
    consumer.set_num_pending(rig.messages.range(consumer.next_seq()..).count() as u64);
    rig.consumer = consumer;
    rig.join(u32::MAX);
}

fn snapshot(rig: &mut Rig) -> Vec<u8> {
    let mut bytes = Vec::new();
    rig.consumer.snapshot(&mut bytes);
    rig.written.clear();
    bytes
}

#[test]
fn a_stuck_key_delays_no_other_below_the_limit_and_is_named() {
    let mut rig = ordered(Config::default(), Causes::default());
    rig.store_keys(b"aabab");
    assert_eq!(rig.seqs(), [1, 3]);
    let info = rig.consumer.info();
    assert_eq!((info.num_ack_pending, info.num_pending, info.num_parked), (2, 3, 3));
    assert_eq!(rig.consumer.ack(rig.now, 2), Reply::Ignored, "nobody has had it");
    rig.consumer.ack(rig.now, 3);
    assert_eq!(rig.seqs(), [5]);

    rig.store_keys(&[b'b'; PARKED_MAX]);
    rig.store_keys(b"c");
    assert!(rig.seqs().is_empty() && rig.consumer.info().num_parked == PARKED_MAX as u64);
    let blocked = rig.consumer.blocked_key().unwrap();
    assert_eq!((blocked.name, blocked.head, blocked.waiting), (&b"b"[..], 5, PARKED_MAX - 2));
    (6..9).for_each(|seq| rig.remove(seq));
    assert_eq!(rig.seqs(), [rig.last]);
    assert_eq!(rig.consumer.blocked_key().map(|it| (it.name, it.head, it.waiting)), Some((&b"a"[..], 1, 2)));
}

#[test]
fn what_the_stream_removes_behind_a_stuck_key_takes_no_memory() {
    let mut rig = ordered(Config::default(), Causes::default());
    for _ in 0..20_000 {
        rig.store_keys(b"a");
        rig.pump();
        rig.remove(rig.last * u64::from(rig.last > 1));
    }
    assert!(rig.consumer.ledger_bytes() < 8 << 10, "{}", rig.consumer.ledger_bytes());
}

#[test]
fn an_order_may_begin_and_end_while_messages_are_under_way() {
    let mut rig = Rig::new(Config::default());
    rig.join(u32::MAX);
    rig.store_keys(b"aa");
    assert_eq!(rig.seqs(), [1, 2]);
    rig.flush();
    configure(&mut rig.consumer, Causes::default());
    rig.store_keys(b"aa");
    assert_eq!(rig.pass(31 * SECOND), [(30 * SECOND, 1)]);
    rig.consumer.ack(rig.now, 1);
    assert_eq!(rig.seqs(), [2]);
    rig.consumer.set_queue_settings(&QueueSettings::default());
    assert_eq!(rig.seqs(), [3, 4]);
}

#[test]
fn parked_messages_come_at_once_if_the_order_is_not_set_again() {
    let mut rig = ordered(Config::default(), Causes::default());
    let base = snapshot(&mut rig);
    rig.store_keys(b"aaa");
    assert_eq!(rig.seqs(), [1]);
    reopen(&mut rig, &base);
    assert_eq!(rig.seqs(), [2, 3]);
}

#[test]
fn the_last_nak_makes_a_dead_letter_without_a_worker_and_the_consumer_can_expire() {
    let config = Config { max_deliver: NonZeroU32::new(1), inactive_threshold_ns: Some(SECOND), ..Config::default() };
    let mut rig = Rig::new(config);
    configure(&mut rig.consumer, Causes::ALL);
    rig.store_keys(b"aabb");
    rig.pull(2);
    assert_eq!(rig.seqs(), [1, 3]);
    rig.nak(1, 0);
    rig.nak(3, 100 * SECOND);
    assert_eq!(rig.consumer.dead_letters().count(), 2);
    rig.pass(40 * SECOND);
    assert!(rig.events().contains(&Event::Inactive));
}

#[test]
fn dead_letters_that_lose_their_target_stay_and_go_to_the_next() {
    let mut rig = ordered(Config::default(), Causes::ALL);
    rig.store_keys(b"aa");
    rig.pump();
    rig.consumer.terminate(rig.now, 1);
    assert!(rig.pass(100 * SECOND).is_empty());
    configure(&mut rig.consumer, Causes::default());
    assert_eq!((rig.seqs(), rig.consumer.is_done_with(1), rig.consumer.dead_letters().count()), (vec![2], false, 0));
    configure(&mut rig.consumer, Causes::ALL);
    assert_eq!(rig.consumer.dead_letters().seqs().len(), 1);
    assert!(rig.consumer.dead_letter_stored(1) && rig.consumer.is_done_with(1));
}

#[test]
fn random_workers_and_crashes_keep_the_order_and_lose_nothing() {
    for seed in 0..300 {
        let random = &mut fastrand::Rng::with_seed(seed);
        let limit = |count| NonZeroU32::new(count);
        let config = Config {
            max_deliver: limit(random.u32(0..4)),
            max_ack_pending: limit(random.u32(0..6)),
            ..Config::default()
        };
        let mut rig = ordered(config.clone(), Causes::ALL);
        let mut base = snapshot(&mut rig);
        // By key, the messages that are not settled; and how often each was delivered.
        let (mut open, mut counts) = (BTreeMap::<u8, BTreeSet<u64>>::new(), BTreeMap::<u64, u32>::new());
        let mut terminated = BTreeSet::new();
        for step in 0..5000 {
            let is_ending = step > 300;
            let out = Vec::from_iter(
                open.values().filter_map(|seqs| seqs.first().filter(|it| counts.contains_key(it))).copied(),
            );
            let (held, mut settled) = (random.choice(out.iter().copied()).unwrap_or(0), None);
            match if is_ending { random.u32(3..8) } else { random.u32(0..14) } {
                0..3 => {
                    let key = random.u8(0..5);
                    rig.store_keys(&[key]);
                    open.entry(key).or_default().insert(rig.last);
                }
                3..6 => settled = matches!(rig.consumer.ack(rig.now, held), Reply::Done(_)).then_some(held),
                6..8 => {
                    let all = rig.consumer.dead_letters();
                    if let Some(letter) = all.seqs().min().and_then(|seq| all.get(seq)) {
                        assert_eq!(letter.cause == Cause::Term, terminated.contains(&letter.seq), "seed {seed}");
                        assert_eq!(letter.deliveries, counts[&letter.seq], "seed {seed}");
                        settled = rig.consumer.dead_letter_stored(letter.seq).then_some(letter.seq);
                    }
                }
                8 => _ = rig.nak(held, random.i64(0..2) * SECOND),
                9 => terminated.extend(matches!(rig.consumer.terminate(rig.now, held), Reply::Done(_)).then_some(held)),
                10 => rig.now += random.i64(0..40) * SECOND,
                11 => {
                    settled = Some(random.u64(0..=rig.last));
                    settled.into_iter().for_each(|seq| rig.remove(seq));
                }
                12 => base = snapshot(&mut rig),
                _ => {
                    reopen(&mut rig, &base);
                    configure(&mut rig.consumer, Causes::ALL);
                }
            }
            open.values_mut().for_each(|seqs| seqs.retain(|seq| Some(*seq) != settled));
            for sent in Vec::from_iter((0..random.u32(0..4)).map_while(|_| rig.step())) {
                assert_eq!(open[&rig.messages[&sent.seq].key].first(), Some(&sent.seq), "seed {seed}");
                assert!(!terminated.contains(&sent.seq), "seed {seed}");
                assert_eq!(
                    counts.insert(sent.seq, sent.how.deliveries).unwrap_or(0) + 1,
                    sent.how.deliveries,
                    "seed {seed}"
                );
            }
            let (info, left) = (rig.consumer.info(), open.values().map(|seqs| seqs.len() as u64).sum::<u64>());
            assert_eq!(info.num_pending + info.num_ack_pending, left, "seed {seed}");
            assert!(config.max_ack_pending.is_none_or(|most| info.num_ack_pending <= most.get().into()), "seed {seed}");
            assert!(open.values().flatten().all(|seq| *seq > info.ack_floor.stream_seq), "seed {seed}");
            if random.bool() {
                rig.flush();
            }
            if is_ending && left == 0 {
                break;
            }
        }
        assert!(open.values().all(BTreeSet::is_empty), "seed {seed}: {open:?}");
    }
}
