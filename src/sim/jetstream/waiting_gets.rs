//! Gets and lists that pile up hold nobody else up, and are bounded. Gets wait for a disk that is stopped, or for room in the rings.

use serde_json::json;

use super::world::{API, Served, World};
use crate::shard::memory::Budget;

const SERVER: u64 = 7;
const CLIENT: u64 = 8;

/// The message of stream `COLD` has to be read. That of `NEW` is acknowledged and not committed, and the disk is stopped.
fn stopped() -> World {
    let mut world = World::of_jetstream(Served::JetStream, 1);
    for name in ["COLD", "NEW"] {
        let config = json!({"name": name, "allow_direct": true, "persist_mode": "async"});
        world.done(0, &format!("STREAM.CREATE.{name}"), &config);
    }
    world.request(0, "COLD", b"x").unwrap();
    world.budget = Budget::new(Some(512 << 20)).into();
    world.restart(1);
    world.settle();
    world.delay = u32::MAX;
    world.publish(0, "NEW", "", b"x");
    world
}

/// Sends gets on a connection, and lets the server have a turn.
fn ask(world: &mut World, cid: u64, stream: &str, count: usize) {
    world.cid = cid;
    let (subject, reply) = (format!("{API}DIRECT.GET.{stream}.{stream}"), format!("_INBOX.{cid}"));
    (0..count).for_each(|_| world.publish(0, &subject, &reply, b""));
    world.turn();
}

/// How many messages a connection has got since the last call, and how many refusals.
fn answers(world: &mut World, cid: u64) -> (usize, usize) {
    let all = world.take(&format!("_INBOX.{cid}"));
    let messages = all.iter().filter(|got| got.payload == b"x").count();
    let refusals = all.iter().filter(|got| got.headers.starts_with(b"NATS/1.0 429 ")).count();
    assert_eq!(messages + refusals, all.len());
    (messages, refusals)
}

#[test]
fn waiting_gets_are_answered_when_the_rings_have_room() {
    let mut world = stopped();
    ask(&mut world, CLIENT, "COLD", 1);
    ask(&mut world, CLIENT, "NEW", 1);
    (world.delay, world.may_deliver) = (0, false);
    world.settle();
    assert_eq!(answers(&mut world, CLIENT), (0, 0));
    world.may_deliver = true;
    world.settle();
    assert_eq!(answers(&mut world, CLIENT), (2, 0));
}

/// Lets the disk work until the client has an answer. All the while, many gets of the server wait for another commit.
fn answer_client(world: &mut World) {
    world.delay = 0;
    while world.take(&format!("_INBOX.{CLIENT}")).is_empty() {
        assert_eq!(world.suspended, [SERVER, CLIENT]);
        world.publish(0, "NEW", "", b"x");
        ask(world, SERVER, "NEW", 600);
    }
}

#[test]
fn a_client_is_resumed_with_its_own_answers_while_those_of_a_server_wait() {
    let mut world = stopped();
    ask(&mut world, SERVER, "NEW", 1025);
    ask(&mut world, CLIENT, "COLD", 1);
    answer_client(&mut world);
    assert_eq!(world.suspended, [SERVER]);
    world.settle();
    assert!(world.suspended.is_empty());
}

#[test]
fn a_server_is_refused_while_it_is_far_ahead_and_memory_is_short() {
    const ALLOWED: usize = 1024 + 65_536;
    let mut world = stopped();
    world.budget.set_outgrown(true);
    ask(&mut world, SERVER, "NEW", ALLOWED + 3);
    ask(&mut world, CLIENT, "NEW", 1);
    assert_eq!([SERVER, CLIENT].map(|cid| answers(&mut world, cid)), [(0, 3), (0, 0)]);

    world.budget.set_outgrown(false);
    answer_client(&mut world);
    assert_eq!(answers(&mut world, SERVER).1, 0, "memory is not short");

    world.budget.set_outgrown(true);
    world.publish(0, "NEW", "", b"x");
    ask(&mut world, SERVER, "NEW", 1025);
    assert_eq!(answers(&mut world, SERVER).1, 0, "it has caught up, though it was never resumed");
}

#[test]
fn lists_that_pile_up_suspend_their_sender_and_are_refused_beyond_its_allowance() {
    const LISTS: usize = 40;
    let mut world = World::of_jetstream(Served::JetStream, 1);
    world.settle();
    world.cid = SERVER;
    (0..LISTS).for_each(|_| world.publish(0, &format!("{API}STREAM.NAMES"), "_INBOX.names", &vec![b'x'; 1_000_000]));
    world.turn();
    assert_eq!(world.suspended, [SERVER]);
    world.settle();
    assert!(world.suspended.is_empty());
    let answers = world.take("_INBOX.names");
    let refusals = answers.iter().filter(|got| String::from_utf8_lossy(&got.payload).contains("10167"));
    assert_eq!((answers.len(), refusals.count()), (LISTS, 3));
}
