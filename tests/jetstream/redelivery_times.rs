//! The delay of a NAK outlasts restarts and updates; a changed `ack_wait` applies to what is pending.

use serde_json::json;

use crate::jetstream::worker::{HOUR, MS, Worker, seq_of};
use crate::support::shard_suite;

shard_suite!(one_shard = 1, two_shards = 2 => { long_delays_hold, a_short_delay_ends_after_a_restart });

fn long_delays_hold(shards: usize) {
    let mut worker = Worker::start(shards, "workqueue");
    worker.consumer("C", &json!({"ack_wait": HOUR}));
    worker.api.store("s.a", 3);
    for delay in [HOUR, i64::MAX] {
        let subject = worker.fetch("C");
        worker.reply(&subject, &format!("-NAK {}", json!({"delay": delay})));
    }
    worker.fetch("C");
    worker.consumer("C", &json!({"ack_wait": 10 * MS}));
    // Messages that are due together come in order, so the first two would come before the third.
    worker.across_restarts(|worker| assert_eq!(seq_of(&worker.fetch("C")), 3));
}

fn a_short_delay_ends_after_a_restart(shards: usize) {
    let mut worker = Worker::start(shards, "workqueue");
    worker.consumer("C", &json!({"ack_wait": HOUR}));
    worker.api.store("s.a", 1);
    worker.across_restarts(|worker| {
        let subject = worker.fetch("C");
        worker.reply(&subject, "-NAK 100ms");
    });
}
