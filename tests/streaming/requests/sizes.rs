//! Names and numbers far larger than anybody chooses: what is taken survives, the rest is refused, and nothing ends.

use std::collections::BTreeSet;

use crate::streaming::stan::{Stan, Subscription, streaming_on_files};
use crate::streaming::wire::{ConnectRequest, Start, SubscriptionRequest};
use crate::support::shard_suite;

shard_suite!(one_shard = 1, three_shards = 3 => {
    names_may_be_larger_than_a_record_of_the_log,
    reply_subjects_are_bounded,
    numbers_may_be_at_the_ends_of_their_ranges,
    subjects_in_requests_are_bounded,
});

/// Three messages come. What came again just before the server ended waits longer than the others after that.
fn await_all(stan: &mut Stan, subscription: &Subscription) {
    let mut seen = BTreeSet::new();
    while seen.len() < 3 {
        seen.insert(stan.next(subscription).sequence);
    }
    assert_eq!(seen, BTreeSet::from([1, 2, 3]));
}

/// The reference takes names as long as a message may be. A log's record is at most 256 KiB.
fn names_may_be_larger_than_a_record_of_the_log(shards: usize) {
    let mut server = streaming_on_files(shards).start();
    let mut stan = Stan::connect_on(&server, 0, &"c".repeat(300_000));
    assert_eq!(stan.ping(), "");
    let (durable, queue) = ("d".repeat(400_000), "q".repeat(350_000));
    let request = stan.wants("foo").durable(&durable).ack_wait(1);
    let alone = stan.subscribe(&request);
    let request = stan.wants("foo").queue(&queue).durable("d").ack_wait(1);
    let shared = stan.subscribe(&request);
    stan.publish_numbers("foo", 1..=3);
    for _ in 0..2 {
        for subscription in [&alone, &shared] {
            await_all(&mut stan, subscription);
        }
        // Its answers take along to the disk that all three were sent: else one may come as new, before the others.
        let request = stan.wants("foo").at(Start::NewOnly);
        let probe = stan.subscribe(&request);
        assert_eq!(stan.unsubscribe(&probe), "");
        server.restart_same_port();
        stan.reconnect(&server);
        assert_eq!(stan.ping(), "");
    }
    for subscription in [&alone, &shared] {
        await_all(&mut stan, subscription);
        assert_eq!(stan.unsubscribe(subscription), "");
    }
    assert_eq!(stan.close(), "");
}

fn numbers_may_be_at_the_ends_of_their_ranges(shards: usize) {
    let mut server = streaming_on_files(shards).start();
    let mut stan = Stan::connect_on(&server, 0, "c1");
    stan.publish("foo", "m");
    let starts = [(Start::Sequence, 0, 2), (Start::TimeDelta, i64::MAX, 1), (Start::TimeDelta, i64::MIN, 1)];
    let subscriptions = starts.map(|(start, start_time_delta, first)| {
        let request = SubscriptionRequest {
            max_in_flight: i32::MAX,
            ack_wait_in_secs: i32::MAX,
            start_sequence: u64::MAX,
            start_time_delta,
            ..stan.wants("foo").at(start)
        };
        (stan.subscribe(&request), first)
    });
    stan.publish("foo", "m");
    for (subscription, first) in &subscriptions {
        assert_eq!(stan.next(subscription).sequence, *first);
        stan.ack(subscription, 0);
        stan.ack(subscription, u64::MAX);
    }
    stan.publish("bar", "takes the acknowledgements to the disk");
    server.restart_same_port();
    stan.reconnect(&server);
    stan.publish("foo", "m");
    for (subscription, _) in &subscriptions {
        while stan.next(subscription).sequence != 3 {}
    }
}

fn subjects_in_requests_are_bounded(shards: usize) {
    let server = streaming_on_files(shards).start();
    let mut stan = Stan::connect_on(&server, 0, "c1");
    let long = "a.".repeat(40_000) + "x";
    let request = stan.wants(&long);
    assert_eq!(stan.try_subscribe(&request).err().as_deref(), Some("stan: invalid subject"));
    // Nothing is sent to such an inbox.
    let request = SubscriptionRequest { inbox: long.clone(), ..stan.wants("foo") };
    stan.request(&stan.subjects().sub_requests.clone(), &prost::Message::encode_to_vec(&request));
    stan.publish("foo", "m");
    let request = ConnectRequest { heartbeat_inbox: long, ..stan.connect_request() };
    assert_eq!(stan.register_with(&request).error, "stan: invalid connection request");
}

/// A reply subject is stored with its message, in one record.
fn reply_subjects_are_bounded(shards: usize) {
    let server = streaming_on_files(shards).start();
    let mut stan = Stan::connect_on(&server, 0, "c1");
    for (bytes, error) in
        [(30_000, ""), (40_000, "stan: invalid publish request"), (900_000, "stan: invalid publish request")]
    {
        let message = stan.message("foo", "m");
        let message = crate::streaming::wire::PubMsg { reply: "r".repeat(bytes), ..message };
        assert_eq!(stan.publish_message(&message).error, error, "{bytes} bytes");
    }
    assert_eq!(stan.ping(), "");
}
