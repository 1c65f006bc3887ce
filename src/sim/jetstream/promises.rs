//! What an answer says has happened for good, also where another request has brought it about.

use serde_json::{Value, json};

use super::world::{API, SECOND, Served, World, consumer_request, error_of};

/// Messages that were delivered to an inbox: numbers, and where to acknowledge them.
fn delivered(world: &mut World, inbox: &str) -> Vec<(u64, String)> {
    let number = |reply: &str| reply.split('.').nth(5).and_then(|seq| seq.parse().ok());
    world.take(inbox).into_iter().filter_map(|got| Some((number(&got.reply)?, got.reply))).collect()
}

/// Asks a consumer for messages, and waits until they have come.
fn fetch(world: &mut World, stream: &str, consumer: &str, batch: u64) -> Vec<(u64, String)> {
    let (subject, body) = (format!("{API}CONSUMER.MSG.NEXT.{stream}.{consumer}"), json!({"batch": batch}).to_string());
    world.publish(0, &subject, "_INBOX.fetch", body.as_bytes());
    world.settle();
    delivered(world, "_INBOX.fetch")
}

fn fill(world: &mut World, stream: &str, messages: u64) {
    for seq in 1..=messages {
        let answer = world.request(0, &format!("{stream}.x"), b"x").expect("an answer");
        assert_eq!(serde_json::from_slice::<Value>(&answer).expect("is JSON")["seq"], seq);
    }
}

/// A message is acknowledged without a question, and then again with one: what is confirmed then is final, too.
#[test]
fn a_second_acknowledgement_is_confirmed_when_the_first_is_final() {
    let mut world = World::of_jetstream(Served::JetStream, 2);
    world.create_stream("S");
    world.create_consumer("S", "c");
    fill(&mut world, "S", 2);
    let messages = fetch(&mut world, "S", "c", 2);
    assert_eq!(messages.len(), 2);
    let (_, ack) = &messages[0];
    world.publish(0, ack, "", b"+ACK");
    world.publish(0, ack, "_INBOX.confirmed", b"+ACK");
    let confirmed = (0..1000).any(|_| {
        world.turn();
        !world.take("_INBOX.confirmed").is_empty()
    });
    assert!(confirmed, "it is never confirmed");
    world.kill(1);
    world.pass(60 * SECOND);
    let again = fetch(&mut world, "S", "c", 2).into_iter().map(|(seq, _)| seq).collect::<Vec<_>>();
    assert_eq!(again, [2], "what was confirmed does not come again");
}

/// Who asks for a stream or a consumer that somebody else is just making is answered when it is there for good.
#[test]
fn what_is_there_already_is_told_when_it_is_there_for_good() {
    let stream = json!({"name": "S", "subjects": ["S.>"]}).to_string();
    let consumer = consumer_request("S", json!({"durable_name": "c", "ack_policy": "explicit"})).to_string();
    let requests =
        [("STREAM.CREATE.S", stream, "STREAM.INFO.S"), ("CONSUMER.CREATE.S.c", consumer, "CONSUMER.INFO.S.c")];
    for (nth, (call, body, info)) in requests.iter().enumerate() {
        let mut world = World::of_jetstream(Served::JetStream, 1);
        if nth > 0 {
            world.create_stream("S");
        }
        for inbox in ["_INBOX.first", "_INBOX.second"] {
            world.publish(0, &format!("{API}{call}"), inbox, body.as_bytes());
        }
        let is_answered = (0..1000).any(|_| {
            world.turn();
            !world.take("_INBOX.second").is_empty()
        });
        assert!(is_answered, "{call}: no answer");
        world.kill(1);
        world.done(0, info, &Value::Null);
    }
}

/// Purges of some subjects go on by themselves until they end, also several at once.
#[test]
fn purges_end() {
    for count in [1, 2, 40] {
        let mut world = World::of_jetstream(Served::JetStream, 1);
        world.create_stream("S");
        for number in 0..400 {
            world.publish(0, &format!("S.{}", number % 50), "", b"x");
        }
        world.settle();
        world.kill(1);
        for nth in 0..count {
            let body = json!({"filter": format!("S.{nth}"), "seq": 401}).to_string();
            world.publish(0, &format!("{API}STREAM.PURGE.S"), &format!("_INBOX.{nth}"), body.as_bytes());
        }
        world.settle();
        for nth in 0..count {
            let answers = world.take(&format!("_INBOX.{nth}"));
            let answer = answers.first().unwrap_or_else(|| panic!("purge {nth} of {count} does not end"));
            assert_eq!(serde_json::from_slice::<Value>(&answer.payload).expect("is JSON")["purged"], 8);
        }
    }
}

/// A consumer of a stream in memory waits for no disk: its messages are counted, and whoever has made it is answered.
#[test]
fn a_consumer_in_memory_is_made_at_once() {
    let mut world = World::of_jetstream(Served::JetStream, 1);
    world.done(0, "STREAM.CREATE.S", &json!({"name": "S", "subjects": ["S.>"], "storage": "memory"}));
    for number in 0..400 {
        world.publish(0, &format!("S.{}", number % 50), "", b"x");
    }
    world.settle();
    let config = json!({"durable_name": "c", "ack_policy": "explicit", "filter_subjects": ["S.1", "S.2"]});
    let info = world.done(0, "CONSUMER.CREATE.S.c", &consumer_request("S", config));
    assert_eq!(info["num_pending"], 16);
}

/// Neither the steps of deadlines nor a flush that waits for other records delay the end of a TTL.
#[test]
fn a_ttl_ends_within_10_ms() {
    const MILLISECOND: i64 = SECOND / 1000;
    let mut world = World::of_jetstream(Served::JetStream, 1);
    world.done(0, "STREAM.CREATE.S", &json!({"name": "S", "allow_msg_ttl": true}));
    for _ in 0..5 {
        world.publish_with(0, "S", "", b"NATS/1.0\r\nNats-TTL: 1\r\n\r\n", b"x");
        world.settle();
        for (time, messages) in [(SECOND - MILLISECOND, 1), (10 * MILLISECOND, 0)] {
            world.pass(time);
            assert_eq!(world.done(0, "STREAM.INFO.S", &Value::Null)["state"]["messages"], messages);
        }
    }
}

#[test]
fn new_streams_and_consumers_leave_room_for_a_delete() {
    let mut world = World::of_jetstream(Served::JetStream, 1);
    world.create_stream("S");
    world.create_stream("DATA");
    for disk in world.disks.values_mut() {
        disk.capacity = 16 << 20;
    }
    let is_stored = |world: &mut World, subject| {
        world.request(0, subject, &[0; 100_000]).is_some_and(|answer| !answer.starts_with(br#"{"error""#))
    };
    while is_stored(&mut world, "DATA.a") {}
    let config = json!({"metadata": {"text": "x".repeat(5000)}});
    let refusal = (0..900).find_map(|number| {
        let body = consumer_request("S", config.clone());
        Some(error_of(&world.api(0, &format!("CONSUMER.CREATE.S.c{number}"), &body))).filter(|error| *error != 0)
    });
    assert_eq!(refusal, Some(10023));
    world.done(0, "STREAM.DELETE.DATA", &Value::Null);
    world.pass(3 * SECOND);
    assert!(is_stored(&mut world, "S.a"));
}

#[test]
fn a_stream_that_finds_no_room_leaves_its_name_free() {
    let mut world = World::of_jetstream(Served::JetStream, 1);
    for disk in world.disks.values_mut() {
        disk.capacity = 6 << 20;
    }
    let create = |world: &mut World, number| {
        let body = json!({"name": format!("S{number}"), "metadata": {"text": "x".repeat(50_000)}});
        error_of(&world.api(0, &format!("STREAM.CREATE.S{number}"), &body))
    };
    let refused = (0..200).find(|number| create(&mut world, *number) == 10023).expect("the disk fills up");
    assert_eq!(world.done(0, "STREAM.NAMES", &Value::Null)["total"], refused);
    for disk in world.disks.values_mut() {
        disk.capacity = 1 << 30;
    }
    world.pass(3 * SECOND);
    assert_eq!(create(&mut world, refused), 0);
}
