//! A consumer keeps the position that a client has given it, however far beyond the end of the stream.

use serde_json::{Value, json};

use crate::jetstream::worker::{Worker, seq_of};
use crate::support::shard_suite;

shard_suite!(one_shard = 1, two_shards = 2 => { positions_survive_restarts });

fn positions_survive_restarts(shards: usize) {
    const RESETS: [u64; 4] = [4, (1 << 62) + 2, 1 << 63, u64::MAX];
    let mut worker = Worker::start(shards, "interest");
    worker.consumer("start", &json!({"deliver_policy": "by_start_sequence", "opt_start_seq": 3}));
    for seq in RESETS {
        worker.consumer(&seq.to_string(), &Value::Null);
        worker.api.expect(&format!("CONSUMER.RESET.S.{seq}"), &json!({"seq": seq}));
    }
    worker.across_restarts(|worker| {
        for seq in RESETS {
            assert_eq!(worker.info(&seq.to_string())["delivered"]["stream_seq"], seq - 1);
        }
    });
    worker.api.store("s.a", 5);
    assert_eq!(["start", "4"].map(|consumer| seq_of(&worker.fetch(consumer))), [3, 4]);
}
