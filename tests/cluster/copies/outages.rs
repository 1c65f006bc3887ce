//! Servers are restarted, and the link is slow, loses what is on it, or is down.

use std::time::{Duration, Instant};

use super::*;
use crate::cluster::network::Flow;
use crate::support::{TIMEOUT, wait_until};

/// The hub collects, and ends while messages are under way and the link is down.
fn the_copier_restarts(way: Way) {
    let mut pair = Pair::collecting(way);
    let streams = Streams::joined(&mut pair, way.safe_retentions());
    // The reference acknowledges what a kill takes from its memory.
    let signal = if way.copier == Reference { libc::SIGTERM } else { libc::SIGKILL };
    streams.publish(&mut pair.origin, 1..=10);
    pair.disconnect();
    pair.copier.restart(signal);
    streams.publish(&mut pair.origin, 11..=20);
    pair.reconnect();
    streams.publish(&mut pair.origin, 21..=30);
    streams.await_copied(&mut pair, 30);
}

#[test]
fn leat_goes_on_after_its_restart() {
    where_leat_copies(the_copier_restarts);
}

#[test]
#[ignore = "waits for timeouts of the reference"]
fn the_reference_goes_on_after_its_restart() {
    the_copier_restarts(REFERENCE_FROM_LEAT);
}

fn the_origin_restarts(way: Way) {
    let mut pair = Pair::start(way);
    let streams = Streams::joined(&mut pair, way.safe_retentions());
    streams.publish(&mut pair.origin, 1..=10);
    pair.origin.restart(if way.origin == Reference { libc::SIGTERM } else { libc::SIGKILL });
    streams.publish(&mut pair.origin, 11..=20);
    streams.await_copied(&mut pair, 20);
}

#[test]
fn leat_goes_on_after_a_restart_of_its_origin() {
    where_leat_copies(the_origin_restarts);
}

#[test]
#[ignore = "waits for timeouts of the reference"]
fn the_reference_goes_on_after_a_restart_of_its_origin() {
    the_origin_restarts(REFERENCE_FROM_LEAT);
}

/// Nothing follows it but heartbeats.
#[test]
fn a_last_message_that_is_lost_on_the_link_is_missed() {
    const BYTES: u64 = 10_000;
    three_ways(|way| {
        let mut pair = Pair::start(way);
        let streams = Streams::joined(&mut pair, way.safe_retentions());
        streams.publish(&mut pair.origin, 1..=1);
        streams.await_copied(&mut pair, 1);
        pair.network.set([Flow::Free, Flow::Lost]);
        for name in streams.names() {
            assert_eq!(pair.origin.api.ask(&format!("{name}.2"), &"x".repeat(BYTES as usize))["seq"], 2);
        }
        let all = BYTES * streams.names().count() as u64;
        wait_until("the messages are lost", TIMEOUT, || pair.network.lost_bytes() >= all);
        pair.disconnect();
        pair.reconnect();
        streams.await_copied(&mut pair, 2);
    });
}

/// A copier that took silence for an answer would not acknowledge, and the origin would not keep messages for it.
#[test]
fn slow_answers_do_not_hide_what_an_origin_is() {
    three_ways(|way| {
        let mut pair = Pair::start(way);
        pair.network.set([Flow::Late; 2]);
        let streams = Streams::joined(&mut pair, way.safe_retentions());
        for name in streams.names().filter(|name| !name.ends_with("limits")) {
            pair.origin.await_that(
                name,
                "has one consumer, which acknowledges",
                |origin| matches!(&origin.consumers(name)[..], [only] if only["config"]["ack_policy"] != "none"),
            );
        }
        streams.publish(&mut pair.origin, 1..=3);
        streams.await_copied(&mut pair, 3);
    });
}

#[test]
#[ignore = "waits until the origin has dropped its ephemeral consumers, and measures time"]
fn leat_resumes_within_a_second_of_the_return_of_the_link() {
    const OUTAGE: Duration = Duration::from_secs(20);
    where_leat_copies(|way| {
        let mut pair = Pair::start(way);
        let streams = Streams::joined(&mut pair, &RETENTIONS);
        pair.disconnect();
        streams.publish(&mut pair.origin, 1..=3);
        for name in streams.names() {
            let is_silent = |origin: &Value| origin["active"].as_u64() > Some(OUTAGE.as_nanos() as u64);
            pair.copier.await_that(name, "has heard nothing for long", |site| site.origins(name).iter().all(is_silent));
        }
        pair.reconnect();
        let back = Instant::now();
        streams.names().for_each(|name| pair.copier.await_messages(name, 3));
        assert!(back.elapsed() < Duration::from_secs(1), "{:?}", back.elapsed());
        streams.await_copied(&mut pair, 3);
    });
}
