//! Requests to the API of JetStream, as clients send them.

use serde_json::{Value, json};

use super::Client;

/// A client that asks and waits for the answer, which comes to the subject `_JS`.
pub(crate) struct JsApi(pub(crate) Client);

impl JsApi {
    pub(crate) fn new(mut client: Client) -> Self {
        client.subscribe("_JS", "js");
        Self(client)
    }

    /// Publishes with a reply subject and reads what comes back: an acknowledgement, or an answer of the API.
    pub(crate) fn ask(&mut self, subject: &str, payload: &str) -> Value {
        self.0.send(format!("PUB {subject} _JS {}\r\n{payload}\r\n", payload.len()));
        self.answer(subject)
    }

    /// The same with headers, each given as its line.
    pub(crate) fn ask_with(&mut self, subject: &str, headers: &[&str], payload: &str) -> Value {
        self.send_with(subject, "_JS", headers, payload);
        self.answer(subject)
    }

    /// Publishes with headers and does not wait. `reply` may be empty.
    pub(crate) fn send_with(&mut self, subject: &str, reply: &str, headers: &[&str], payload: &str) {
        let block = format!("NATS/1.0\r\n{}\r\n\r\n", headers.join("\r\n"));
        let sizes = format!("{} {}", block.len(), block.len() + payload.len());
        self.0.send(format!("HPUB {subject} {reply} {sizes}\r\n{block}{payload}\r\n"));
    }

    /// The member `state` of a stream's information.
    pub(crate) fn stream_state(&mut self, name: &str) -> Value {
        self.expect(&format!("STREAM.INFO.{name}"), &Value::Null)["state"].take()
    }

    fn answer(&mut self, subject: &str) -> Value {
        let answer = self.0.next_msg();
        serde_json::from_str(answer.text()).unwrap_or_else(|error| panic!("{subject}: {error}: {answer:?}"))
    }

    /// A request, by what stands behind `$JS.API.`; no body if it is `null`.
    pub(crate) fn request(&mut self, subject: &str, body: &Value) -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.ask(&format!("$JS.API.{subject}"), &body)
    }

    /// The same, for a request that should succeed.
    pub(crate) fn expect(&mut self, subject: &str, body: &Value) -> Value {
        let answer = self.request(subject, body);
        assert_eq!(answer["error"], Value::Null, "{subject}");
        answer
    }

    /// The number and the text of the error that a request gets.
    pub(crate) fn refusal(&mut self, subject: &str, body: &Value) -> (u64, String) {
        let answer = self.request(subject, body);
        let number = error_of(&answer);
        assert!(number > 0, "{subject} should be refused");
        (number, answer["error"]["description"].as_str().unwrap_or_default().to_owned())
    }

    /// How many messages a stream has; it has to exist.
    pub(crate) fn messages(&mut self, stream: &str) -> u64 {
        let info = self.expect(&format!("STREAM.INFO.{stream}"), &Value::Null);
        info["state"]["messages"].as_u64().expect("a stream counts its messages")
    }

    /// Stores messages on a subject of a stream.
    pub(crate) fn store(&mut self, subject: &str, count: usize) {
        for _ in 0..count {
            let answer = self.ask(subject, "x");
            assert_eq!(answer["error"], Value::Null, "{subject}");
        }
    }

    /// Creates a stream whose only subject is its name, with these members beside.
    pub(crate) fn create_stream(&mut self, name: &str, more: &Value) -> Value {
        self.request(&format!("STREAM.CREATE.{name}"), &stream(name, more))
    }

    pub(crate) fn update_stream(&mut self, name: &str, more: &Value) -> Value {
        self.request(&format!("STREAM.UPDATE.{name}"), &stream(name, more))
    }

    /// Creates a consumer that lasts.
    pub(crate) fn create_consumer(&mut self, stream: &str, name: &str, more: &Value) -> Value {
        let config = merged(json!({"durable_name": name, "name": name, "ack_policy": "explicit"}), more);
        self.request(&format!("CONSUMER.CREATE.{stream}.{name}"), &json!({"stream_name": stream, "config": config}))
    }

    /// The request that restores a stream, and the data for it.
    pub(crate) fn backup(&mut self, stream: &str) -> (Value, Vec<Vec<u8>>) {
        let request = json!({ "deliver_subject": "_JS", "chunk_size": 4096 });
        let request = request.to_string();
        self.0.send(format!("PUB $JS.API.STREAM.SNAPSHOT.{stream} _JS {}\r\n{request}\r\n", request.len()));
        // From another server, the answer takes another connection than the data, and may come behind it.
        let (mut answer, mut chunks, mut has_ended) = (Value::Null, Vec::new(), false);
        while answer.is_null() || !has_ended {
            let message = self.0.next_msg();
            if let Some(reply) = &message.reply {
                self.0.publish(reply, "");
            }
            if message.payload.is_empty() {
                has_ended = true;
            } else if message.payload.starts_with(b"{\"type\"") && answer.is_null() {
                answer = serde_json::from_slice(&message.payload).expect("the answer should be JSON");
                assert_eq!(answer["error"], Value::Null, "{stream}");
            } else {
                chunks.push(message.payload);
            }
        }
        (json!({ "config": answer["config"], "state": answer["state"] }), chunks)
    }

    pub(crate) fn restore(&mut self, stream: &str, request: &Value, chunks: &[Vec<u8>]) {
        assert_eq!(self.try_restore(stream, request, chunks)["error"], Value::Null, "{stream}");
    }

    /// Returns the answer to the end of the data.
    pub(crate) fn try_restore(&mut self, stream: &str, request: &Value, chunks: &[Vec<u8>]) -> Value {
        let begun = self.expect(&format!("STREAM.RESTORE.{stream}"), request);
        let subject = begun["deliver_subject"].as_str().expect("a subject for the data");
        for chunk in chunks {
            self.0.send([format!("PUB {subject} _JS {}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
            assert_eq!(self.0.next_msg().text(), "");
        }
        self.ask(subject, "")
    }
}

fn stream(name: &str, more: &Value) -> Value {
    merged(json!({"name": name, "subjects": [name]}), more)
}

fn merged(mut base: Value, more: &Value) -> Value {
    if let (Some(base), Some(more)) = (base.as_object_mut(), more.as_object()) {
        base.extend(more.clone());
    }
    base
}

/// The number of the error in an answer; zero if there is none.
pub(crate) fn error_of(answer: &Value) -> u64 {
    answer["error"]["err_code"].as_u64().unwrap_or(0)
}
