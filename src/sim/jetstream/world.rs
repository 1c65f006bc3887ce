//! What clients of JetStream do.

use serde_json::{Value, json};

use crate::config::streaming::{Options, StoreType};
pub(super) use crate::sim::persistence::{HOUR, SECOND, Served, World};

/// What the subjects of requests begin with.
pub(super) const API: &str = "$JS.API.";

impl World {
    /// With a log for each of so many shards.
    pub(super) fn of_jetstream(served: Served, shards: u16) -> Self {
        Self::serving(served, shards, Options { store: StoreType::File, ..Options::default() })
    }

    /// A request that is answered with JSON.
    pub(super) fn api(&mut self, shard: u16, call: &str, body: &Value) -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let answer = self.request(shard, &format!("{API}{call}"), body.as_bytes());
        let answer = answer.unwrap_or_else(|| panic!("{call} is not answered"));
        serde_json::from_slice(&answer).expect("an answer is JSON")
    }

    /// A request that must succeed.
    pub(super) fn done(&mut self, shard: u16, call: &str, body: &Value) -> Value {
        let answer = self.api(shard, call, body);
        assert!(answer["error"].is_null(), "{call} {body}: {answer}");
        answer
    }

    /// Makes a stream of its own subjects.
    pub(super) fn create_stream(&mut self, name: &str) {
        self.done(0, &format!("STREAM.CREATE.{name}"), &json!({"name": name, "subjects": [format!("{name}.>")]}));
    }

    /// Makes a consumer that has to be asked, and acknowledges each message by itself.
    pub(super) fn create_consumer(&mut self, stream: &str, name: &str) {
        let body = consumer_request(stream, json!({"durable_name": name, "ack_policy": "explicit"}));
        self.done(0, &format!("CONSUMER.CREATE.{stream}.{name}"), &body);
    }
}

/// The body of a request for a consumer.
pub(super) fn consumer_request(stream: &str, config: Value) -> Value {
    json!({"stream_name": stream, "config": config})
}

/// The error number of an answer; zero if it is none.
pub(super) fn error_of(answer: &Value) -> u64 {
    answer["error"]["err_code"].as_u64().unwrap_or(0)
}
