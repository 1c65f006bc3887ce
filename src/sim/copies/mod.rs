//! The real copier of mirrors and sources, against a model of its origin on a link that fails.
//!
//! A seed chooses the generation of the origin's server, its retention, what it exports, and the kind of copy. In a
//! storm, messages are published while the link delays, stalls, drops and dies without notice; both ends restart; the
//! origin is upgraded, trimmed, created again, and loses its consumers; the copy fills up and is reconfigured.
//!
//! Checked all the time:
//!
//! - messages are committed once and in order, and none is passed over that the origin owes to the copy;
//! - a work queue or an interest stream lets go of a message only when its copy is committed.
//!
//! Checked after the storm, and again after one more outage:
//!
//! - all is copied, and the origin holds neither messages nor consumers that it need not;
//! - `lag`, `active` and `error` are true;
//! - copying resumes within a second of the link's return, apart from the round trips that it takes.
//!
//! `LEAT_SIM_SEEDS=10000 cargo test --lib sim::copies` is the long run.

mod copy;
mod link;
mod origin;
mod world;

use self::world::World;
use super::seeds::seeds;

const MILLISECOND: i64 = 1_000_000;
const SECOND: i64 = 1000 * MILLISECOND;

#[test]
fn every_message_is_copied_once_and_in_order() {
    for seed in seeds(200) {
        let mut world = World::new(seed);
        world.storm();
        world.calm();
        world.outage();
        world.calm();
    }
}
