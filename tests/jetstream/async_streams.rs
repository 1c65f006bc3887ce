//! A stream with `persist_mode: async` acknowledges publishes early, yet delivers nothing that a client knows to be gone.
//!
//! The requests of each test are sent in one write, so that they all come before the flush.

use serde_json::{Value, json};

use crate::jetstream::worker::{Worker, request};
use crate::support::shard_suite;

shard_suite!(one_shard = 1, two_shards = 2 => { nothing_is_pushed_after_the_answer_to_its_removal });

const PULL: &str = "$JS.API.CONSUMER.MSG.NEXT.A.c";

/// The stream `A` with one message, `x`, and the consumer `c`, which has delivered nothing.
fn start(shards: usize, consumer: &Value) -> Worker {
    let mut worker = Worker::start(shards, "limits");
    worker.api.create_stream("A", &json!({"persist_mode": "async", "allow_rollup_hdrs": true}));
    worker.api.store("A", 1);
    assert_eq!(worker.api.create_consumer("A", "c", consumer)["num_pending"], 1);
    worker
}

fn nothing_is_pushed_after_the_answer_to_its_removal(shards: usize) {
    for (call, body) in [("PURGE", ""), ("MSG.DELETE", r#"{"seq":1,"no_erase":true}"#)] {
        let Worker { api, .. } = &mut start(shards, &json!({"deliver_subject": "push"}));
        api.0.send(request(&format!("$JS.API.STREAM.{call}.A"), body) + "SUB push push\r\n");
        while !api.0.next_msg().text().contains("success") {}
        api.0.send("PUB A 3\r\nnew\r\n");
        assert_eq!(api.0.next_msg().text(), "new", "{call}");
    }
}

#[test]
fn a_pull_gets_nothing_that_was_removed_before_it() {
    let purge = request("$JS.API.STREAM.PURGE.A", "") + &request("A", "new");
    let rollup = "HPUB A _JS 30 33\r\nNATS/1.0\r\nNats-Rollup: all\r\n\r\nnew\r\n".to_owned();
    for removal in [purge, rollup] {
        let Worker { api, .. } = &mut start(1, &Value::Null);
        api.0.send(removal.clone() + &request(PULL, "1"));
        let delivery = std::iter::repeat_with(|| api.0.next_msg()).find(|message| message.reply.is_some());
        assert_eq!(delivery.expect("the search ends with one").text(), "new", "{removal}");
    }
}
