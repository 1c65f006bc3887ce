//! What the store remembers of schedules does not outgrow their stream, as no quota counts it.

use serde_json::{Value, json};

use super::world::{SECOND, Served, World};
use crate::base::clock::Clock;
use crate::storage::store::Opened;

/// Values of all sets, as a restart finds them.
fn notes(world: &mut World) -> usize {
    world.pass(SECOND);
    let count = std::cell::Cell::new(0);
    let tally = |opened: &mut Opened, _: &Clock| {
        count.set(count.get() + opened.store.sets().flat_map(|set| opened.store.values(set)).count());
    };
    world.kill_with(1, tally).unwrap();
    count.get()
}

#[test]
fn schedules_that_a_limit_or_a_purge_has_removed_are_forgotten() {
    let mut world = World::of_jetstream(Served::JetStream, 1);
    let config = json!({"name": "S", "subjects": ["S.*"], "allow_msg_schedules": true, "allow_rollup_hdrs": true,
        "max_msgs": 50});
    world.done(0, "STREAM.CREATE.S", &config);
    let without = notes(&mut world);
    let headers = b"NATS/1.0\r\nNats-Schedule: @at 2200-01-01T00:00:00Z\r\nNats-Schedule-Target: S.fired\r\n\r\n";
    for number in 0..400 {
        world.publish_with(0, &format!("S.{number:03000}"), "", headers, b"");
        world.settle();
    }
    assert!((50..150).contains(&(notes(&mut world) - without)));
    world.done(0, "STREAM.PURGE.S", &Value::Null);
    // One value tells what the set is for.
    assert!(notes(&mut world) <= without + 1);
}
