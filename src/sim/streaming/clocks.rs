//! Somebody sets the calendar, by an hour, forward and back: what waits goes on as if nothing had happened.

use std::time::Duration;

use super::world::{HOUR, SECOND, World};
use crate::config::streaming::{Options, StoreType};
use crate::streaming::protocol::pb;
use crate::streaming::protocol::pb::StartPosition;

const JUMPS: [&[i64]; 4] = [&[-12 * SECOND], &[-HOUR], &[HOUR], &[HOUR, -HOUR]];

fn with_options(change: impl FnOnce(&mut Options)) -> World {
    let mut options = Options { store: StoreType::File, ..Options::default() };
    change(&mut options);
    let mut world = World::with(2, options);
    world.connect(0, "me");
    world
}

/// What is published in one turn with the first message after a jump, and what comes when nothing has happened for a
/// while, is acknowledged at once.
#[test]
fn publishes_are_acknowledged_at_once() {
    for jumps in JUMPS {
        let mut world = with_options(|_| {});
        assert_eq!(world.store(0, "foo", "before"), "");
        for jump in jumps {
            let message = World::pub_msg("foo", "guid", b"in flight");
            let send = |world: &mut World| {
                world.publish(1, "_STAN.pub.test-cluster.foo", "answer", &prost::Message::encode_to_vec(&message));
            };
            send(&mut world);
            world.turn();
            world.set_calendar(*jump);
            (0..10).for_each(|_| send(&mut world));
            world.settle();
            assert_eq!(world.take("answer").len(), 11, "{jumps:?}");
            assert_eq!(world.store(1, "foo", "alone"), "", "{jumps:?}");
            world.pass(5 * SECOND);
            assert_eq!(world.store(0, "bar", "after a rest"), "", "{jumps:?}");
        }
    }
}

/// Messages come again when their wait is over, and heartbeats go on, whether there is anything else to do or not.
#[test]
fn redeliveries_and_heartbeats_go_on() {
    for jumps in JUMPS {
        let mut world = with_options(|options| options.hb_interval = Duration::from_secs(10));
        let request = pb::SubscriptionRequest { ack_wait_in_secs: 3, ..World::sub_request("me", "foo", "_INBOX.in") };
        world.subscribe(1, &request).unwrap();
        world.store(0, "foo", "x");
        assert_eq!(world.numbers("_INBOX.in"), [(1, 0)]);
        world.take("_INBOX.hb.me-me");
        let mut times = 0;
        for jump in jumps {
            world.set_calendar(*jump);
            assert_eq!(world.numbers("_INBOX.in"), [], "{jumps:?}: not before its time");
            world.pass(30 * SECOND);
            let again = world.numbers("_INBOX.in");
            assert_eq!(again.len(), 10, "{jumps:?}: every 3 seconds");
            assert_eq!(again[0], (1, times + 1));
            times += 10;
            assert_eq!(world.take("_INBOX.hb.me-me").len(), 3, "{jumps:?}: every 10 seconds");
            assert_eq!(world.ping(0, "me"), "");
        }
    }
}

/// A message lives as long as the limit says, counted from the moment when it came.
#[test]
fn messages_are_as_old_as_they_are() {
    for jumps in JUMPS {
        let mut world = with_options(|options| options.limits.of_all.max_age = Duration::from_secs(60));
        world.store(0, "foo", "1");
        for jump in jumps {
            world.pass(10 * SECOND);
            world.set_calendar(*jump);
        }
        let first_goes_in = 60 - 10 * jumps.len() as i64;
        world.store(0, "foo", "2");
        world.pass((first_goes_in - 1) * SECOND);
        let channel = |world: &mut World| {
            let channel = world.channel("foo");
            (channel.first_seq, channel.last_seq)
        };
        assert_eq!(channel(&mut world), (1, 2), "{jumps:?}: none is old yet");
        world.pass(2 * SECOND);
        assert_eq!(channel(&mut world), (2, 2), "{jumps:?}: the first one is");
        world.restart(2);
        world.pass((60 - first_goes_in - 2) * SECOND);
        assert_eq!(channel(&mut world), (2, 2), "{jumps:?}: the second one is not");
        // How long the server was off is known from the calendar only: if that was set back, it has not been off.
        world.pass(60 * SECOND);
        assert_eq!(channel(&mut world), (3, 2), "{jumps:?}");
    }
}

#[test]
fn an_age_that_is_raised_during_an_outage_saves_the_messages() {
    let mut world = with_options(|options| options.limits.of_all.max_age = Duration::from_secs(60));
    world.store(0, "foo", "1");
    world.skip(HOUR);
    world.options.limits.of_all.max_age = Duration::from_secs(86_400);
    world.kill(2);
    world.settle();
    let channel = world.channel("foo");
    assert_eq!((channel.first_seq, channel.last_seq), (1, 1));
}

/// The times that subscribers see never go back, over a restart neither, and are those of the calendar when it is right
/// again. Whoever asks for the messages of the last minute gets those.
#[test]
fn labels_never_go_back() {
    let mut world = with_options(|_| {});
    for jump in [0, HOUR, -HOUR, -HOUR, HOUR] {
        world.set_calendar(jump);
        for _ in 0..3 {
            world.store(0, "foo", "x");
            world.pass(SECOND);
        }
        let request = pb::SubscriptionRequest {
            start_position: StartPosition::TimeDeltaStart.into(),
            start_time_delta: 5 * SECOND / 2,
            ..World::sub_request("me", "foo", "_INBOX.last")
        };
        let ack_inbox = world.subscribe(0, &request).unwrap();
        assert_eq!(world.messages("_INBOX.last").len(), 2, "after {jump}");
        assert_eq!(world.unsubscribe(0, "me", "foo", &ack_inbox, false), "");
        if jump < 0 {
            world.kill(2);
        }
    }
    world.pass(3 * HOUR);
    world.store(0, "foo", "x");
    world.subscribe(1, &World::sub_request("me", "foo", "_INBOX.all")).unwrap();
    let times = world.messages("_INBOX.all").iter().map(|message| message.timestamp).collect::<Vec<_>>();
    assert_eq!(times.len(), 16);
    assert!(times.windows(2).all(|two| two[0] < two[1]), "{times:?}");
    assert_eq!(times.last(), Some(&world.calendar()));
}
