//! A leader that has more work than a handover has time for.

use serde_json::{Value, json};

use super::client::{APP, Client};
use super::network::Owner;
use super::world::World;
use super::{MS, SECOND};

const KEYS: usize = 5000;
const CONSUMERS: usize = 300;

/// Sends creations of consumers, an update to interest retention and perhaps a step-down at once. Only the last consumer wants a message.
pub(super) fn update_behind_creations(world: &mut World, steps_down: bool) {
    world.pause_load();
    let config = |retention| json!({"name": "K", "subjects": ["K.*"], "num_replicas": 3, "retention": retention});
    world.insist("a stream", |world| world.ask(APP, "STREAM.CREATE.K", &config("limits")));
    let info = |world: &mut World| world.insist("its info", |world| world.ask(APP, "STREAM.INFO.K", &Value::Null));
    let name = info(world)["cluster"]["leader"].clone();
    let leader = world.running().into_iter().find(|server| name == world.name_of(*server)).expect("it runs");
    world
        .exchange((leader, APP), &Vec::from_iter((0..KEYS).map(|key| (format!("K.{key}"), String::new(), Vec::new()))));
    world.run_for(SECOND);

    let mut client = Client::connect(&mut world.network, &mut world.servers[leader], APP, Owner::Nobody);
    let mut send = |call: &str, body: Value| {
        client.request(&mut world.network, &format!("$JS.API.{call}"), "", body.to_string().as_bytes());
    };
    for left in (0..CONSUMERS).rev() {
        let consumer = json!({
            "durable_name": format!("c{left}"), "ack_policy": "explicit", "deliver_policy": "last_per_subject",
            "filter_subject": if left == 0 { "*.0" } else { "*.none" },
        });
        send(&format!("CONSUMER.CREATE.K.c{left}"), json!({"stream_name": "K", "config": consumer}));
    }
    send("STREAM.UPDATE.K", config("interest"));
    if steps_down {
        send("STREAM.LEADER.STEPDOWN.K", json!({}));
    }
    // About one turn at a time, and never so long that its followers miss it.
    for _ in 0..100 {
        world.servers[leader].process.as_mut().expect("it runs").frozen_until = world.network.now() + 20 * MS;
        world.run_for(20 * MS + MS / 50);
    }
    world.run_for(2 * SECOND);
    let info = info(world);
    assert_eq!(info["config"]["retention"], "interest");
    assert_eq!(info["state"]["consumer_count"] != CONSUMERS, steps_down, "{info}");
    assert_eq!(info["state"]["messages"], if steps_down { KEYS } else { 1 }, "{info}");
}
