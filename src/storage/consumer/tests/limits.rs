//! Pause, bytes per second, original pace, inactivity, configuration.

use std::num::{NonZeroU32, NonZeroU64};

use super::rig::{MS, Rig, SECOND, clock, label};
use crate::storage::consumer::{AckPolicy, Config, Event, Invalid, Origin, Pace, PullRequest, Rate, Sharing};

#[test]
fn nothing_is_delivered_before_the_pause_is_over() {
    let mut rig = Rig::new(Config { pause_until: Some(1010 * SECOND), ..Config::default() });
    rig.join(10);
    assert_eq!(rig.pass(SECOND), []);
    rig.store(1);
    assert_eq!(rig.pass(20 * SECOND), [(9 * SECOND, 1)]);
    let config = Config { pause_until: Some(label(rig.now) + 40 * SECOND), ..rig.consumer.config().clone() };
    rig.consumer.update(&clock(rig.now), config).unwrap();
    assert_eq!(rig.pass(60 * SECOND), [(40 * SECOND, 1)], "redeliveries are paused, too");
}

#[test]
fn bytes_per_second_are_limited_after_a_burst() {
    let rate = Rate { bytes_per_second: NonZeroU64::new(1000).unwrap(), burst_bytes: NonZeroU64::new(200).unwrap() };
    let mut rig = Rig::new(Config { rate: Some(rate), ..Config::default() });
    rig.store(5);
    rig.join(10);
    let times: Vec<_> = rig.pass(SECOND).iter().map(|(time, _)| time / MS).collect();
    assert_eq!(times, [0, 0, 1, 101, 201], "two from the burst; then one when there is a byte, 100 ms for each");
    rig.pass(10 * SECOND);
    rig.store(3);
    let times: Vec<_> = rig.pass(SECOND).iter().map(|(time, _)| time / MS).collect();
    assert_eq!(times, [0, 0, 1], "no more is saved than a burst");
}

#[test]
fn old_messages_come_as_they_were_stored_and_new_ones_at_once() {
    let mut rig = Rig::with(Config { pace: Pace::Original, ..Config::default() }, Origin::at(1), 3);
    rig.join(10);
    assert_eq!(rig.pass(10 * SECOND), [(0, 1), (SECOND, 2), (2 * SECOND, 3)]);
    rig.store(1);
    rig.now += 5 * SECOND;
    rig.store(1);
    assert_eq!(rig.seqs(), [4, 5]);
}

#[test]
fn inactivity_is_told_once_and_only_when_nobody_is_there() {
    let config = Config { inactive_threshold_ns: Some(5 * SECOND), ack_wait_ns: 20 * SECOND, ..Config::default() };
    let mut rig = Rig::new(config);
    assert_eq!(rig.consumer.next_deadline(), Some(rig.now + 5 * SECOND));
    let id = rig.join(10);
    rig.pass(60 * SECOND);
    assert_eq!(rig.events(), []);
    rig.consumer.leave(rig.now, id);
    rig.pass(4 * SECOND);
    assert_eq!(rig.events(), []);
    rig.pass(2 * SECOND);
    assert_eq!(rig.events(), [Event::Inactive]);
    assert_eq!(rig.consumer.next_deadline(), None);
    rig.store(1);
    rig.pull(1);
    assert_eq!(rig.seqs(), [1]);
    rig.events();
    rig.pass(24 * SECOND);
    assert_eq!(rig.events(), [], "a message may still be acknowledged");
    rig.pass(2 * SECOND);
    assert_eq!(rig.events(), [Event::Inactive]);
}

#[test]
fn polls_and_acknowledgements_restart_the_inactive_threshold() {
    let signs_of_life: [fn(&mut Rig, u64); 5] = [
        |rig, seq| _ = rig.consumer.ack(rig.now, seq),
        |rig, seq| _ = rig.nak(seq, 0),
        |rig, seq| _ = rig.consumer.progress(rig.now, seq),
        |rig, seq| _ = rig.consumer.terminate(rig.now, seq),
        |rig, _| _ = rig.consumer.request(rig.now, PullRequest { no_wait: true, ..PullRequest::of(NonZeroU32::MIN) }),
    ];
    for (index, sign_of_life) in signs_of_life.into_iter().enumerate() {
        let mut rig = Rig::new(Config { inactive_threshold_ns: Some(5 * SECOND), ..Config::default() });
        rig.consumer.mark_as_push();
        rig.store(4);
        rig.pull(4);
        for seq in rig.seqs().into_iter().take(3) {
            sign_of_life(&mut rig, seq);
            rig.pass(4 * SECOND);
            assert!(!rig.events().contains(&Event::Inactive), "{index}");
        }
        rig.pass(2 * SECOND);
        assert!(rig.consumer.is_inactive(), "{index}");
        sign_of_life(&mut rig, 4);
        assert!(!rig.consumer.is_inactive(), "{index}: the client came before the deletion");
    }
}

#[test]
fn a_delayed_message_keeps_a_pull_consumer_until_it_is_acknowledged() {
    let mut rig = Rig::new(Config { inactive_threshold_ns: Some(5 * SECOND), ..Config::default() });
    rig.store(1);
    rig.pull(1);
    rig.pump();
    rig.nak(1, 1000 * SECOND);
    rig.pass(500 * SECOND);
    assert!(!rig.consumer.is_inactive());
    rig.consumer.ack(rig.now, 1);
    rig.pass(6 * SECOND);
    assert!(rig.consumer.is_inactive());
}

#[test]
fn configurations_are_checked() {
    let valid = Config::default();
    let cases = [
        (Config { ack_wait_ns: 0, ..valid.clone() }, Invalid::Duration("ack_wait")),
        (Config { backoff_ns: vec![1, -1], ..valid.clone() }, Invalid::Duration("backoff")),
        (Config { handover_delay_ns: -1, ..valid.clone() }, Invalid::Duration("handover_delay")),
        (Config { filters: vec![String::new()], ..valid.clone() }, Invalid::EmptyFilter),
        (Config { filters: vec!["a".into(); 1025], ..valid.clone() }, Invalid::TooLong("filters")),
        (
            Config { backoff_ns: vec![1, 2], max_deliver: NonZeroU32::new(1), ..valid.clone() },
            Invalid::BackoffBeyondMaxDeliver,
        ),
        (Config { ack: AckPolicy::All, ..valid.clone() }, Invalid::Fixed("ack")),
        (Config { sharing: Sharing::Group, ..valid.clone() }, Invalid::Fixed("sharing")),
        (Config { memory: true, ..valid.clone() }, Invalid::Fixed("memory")),
    ];
    for (config, flaw) in cases {
        let mut rig = Rig::new(valid.clone());
        assert_eq!(rig.consumer.update(&clock(rig.now), config), Err(flaw));
        assert_eq!(rig.consumer.config(), &valid);
        assert!(rig.consumer.changed().is_none());
    }
    assert_eq!(valid.validate(), Ok(()));
    assert_eq!(Config { ack: AckPolicy::None, ack_wait_ns: 0, ..valid }.validate(), Ok(()));
}

#[test]
fn a_changed_limit_takes_effect_at_once() {
    let mut rig = Rig::new(Config { max_ack_pending: NonZeroU32::new(1), ..Config::default() });
    rig.store(3);
    rig.join(10);
    assert_eq!(rig.seqs(), [1]);
    let config = Config { max_ack_pending: NonZeroU32::new(2), ..rig.consumer.config().clone() };
    rig.consumer.update(&clock(rig.now), config).unwrap();
    assert_eq!(rig.seqs(), [2]);
}
