//! Requests for consumers that arrive together are answered as if they had come one after the other.

use serde_json::json;

use crate::jetstream::worker::{Worker, request};
use crate::support::js_api::error_of;
use crate::support::shard_suite;

shard_suite!(one_shard = 1, two_shards = 2 => { only_one_client_gets_a_push_consumer });

fn only_one_client_gets_a_push_consumer(shards: usize) {
    let mut worker = Worker::start(shards, "limits");
    for (name, filter) in [("all", ""), ("filtered", "s.a")] {
        let requests = [1, 2].map(|client| {
            let inbox = format!("{name}.{client}");
            worker.api.0.subscribe(&inbox, &inbox);
            let config = json!({"durable_name": name, "deliver_subject": inbox, "filter_subject": filter});
            let body = json!({"stream_name": "S", "config": config});
            request(&format!("$JS.API.CONSUMER.CREATE.S.{name}"), &body.to_string())
        });
        worker.api.0.send(requests.concat());
        let mut errors = [(); 2].map(|()| error_of(&worker.api.0.next_msg().text().parse().expect("JSON")));
        errors.sort_unstable();
        assert_eq!(errors, [0, 10013], "{name}");
    }
}
