//! Publishers that are faster than the reads for the messages that they push out. No read ends here, until the test says so.

use serde_json::{Value, json};

use super::world::{API, SECOND, Served, World};

const OLD: u64 = 20_000;
const MIB: usize = 1 << 20;

/// A stream that has to remove messages which are not in memory.
fn with_stalled_reads() -> World {
    let mut world = World::of_jetstream(Served::JetStream, 1);
    world.done(0, "STREAM.CREATE.S", &json!({"name": "S", "subjects": ["s"]}));
    world.create_stream("QUIET");
    (0..OLD).for_each(|_| world.publish(0, "s", "", &[0; 100]));
    world.settle();
    world.restart(1);
    world.stall_reads(true);
    let config = json!({"name": "S", "subjects": ["s"], "max_msgs": 10}).to_string();
    world.request(0, &format!("{API}STREAM.UPDATE.S"), config.as_bytes());
    world
}

fn publish(world: &mut World, reply: &str) {
    world.publish(0, "s", reply, &vec![0; MIB]);
    world.skip(1000);
    world.settle();
}

fn answers(world: &mut World) -> Vec<Value> {
    world.take("acks").iter().map(|got| serde_json::from_slice(&got.payload).expect("an answer is JSON")).collect()
}

/// Publishes one message at a time, until one is not acknowledged. Returns its number.
fn publish_until_delayed(world: &mut World) -> u64 {
    let is_delayed = |seq: &u64| {
        publish(world, "acks");
        answers(world).first().inspect(|answer| assert_eq!(answer["seq"], *seq, "{answer}")).is_none()
    };
    (OLD + 1..OLD + 20).find(is_delayed).expect("it never waits")
}

#[test]
fn clients_are_suspended_and_acknowledgements_delayed_for_a_second() {
    let mut world = with_stalled_reads();
    let seq = publish_until_delayed(&mut world);
    world.cid += 1;
    world.publish(0, "s", "acks", b"small");
    world.settle();
    world.publish_with(0, "s", "acks", b"NATS/1.0\r\nNats-Expected-Stream: T\r\n\r\n", b"refused");
    assert!(world.request(0, "QUIET.a", b"x").is_some());
    world.pass(SECOND * 9 / 10);
    assert_eq!((answers(&mut world), &world.suspended[..]), (vec![], &[world.cid - 1][..]));
    world.pass(SECOND / 10);
    let numbers = Vec::from_iter(answers(&mut world).iter().map(|answer| answer["seq"].clone()));
    assert_eq!((numbers, &world.suspended[..]), (vec![json!(seq), json!(seq + 1), json!(0)], &[][..]));
}

#[test]
fn delayed_acknowledgements_leave_when_the_stream_has_caught_up_or_is_deleted() {
    for is_deleted in [false, true] {
        let mut world = with_stalled_reads();
        let seq = publish_until_delayed(&mut world);
        if is_deleted {
            world.done(0, "STREAM.DELETE.S", &Value::Null);
        } else {
            world.stall_reads(false);
            world.pass(SECOND / 10);
        }
        assert_eq!(answers(&mut world), [json!({"stream": "S", "seq": seq})]);
        assert!(world.suspended.is_empty());
    }
}

#[test]
fn only_what_nobody_awaits_is_refused_and_only_beyond_an_allowance() {
    let mut world = with_stalled_reads();
    let first = publish_until_delayed(&mut world);
    (0..150).for_each(|_| publish(&mut world, ""));
    publish(&mut world, "acks");
    world.cid += 1;
    publish(&mut world, "");
    world.stall_reads(false);
    world.pass(SECOND);
    publish(&mut world, "acks");
    // With its subject, the 128th exceeds 128 MiB.
    let numbers = Vec::from_iter(answers(&mut world).iter().map(|answer| answer["seq"].as_u64()));
    assert_eq!(numbers, [first, first + 128, first + 130].map(Some));
}
