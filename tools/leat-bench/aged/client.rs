//! The JetStream requests of the scenarios. Each checks its answer, so that a wrong server yields no figures.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::ops::Range;
use std::time::Duration;

use data_encoding::BASE64;
use serde_json::{Value, json};

use crate::connection::{Connection, Inbox, Message};
use crate::failure::{Failure, Outcome};
use crate::units::ServerUrl;

/// Longest wait for an answer, which may take a scan of the whole store.
const TIMEOUT: Duration = Duration::from_secs(180);

/// The most messages and payload bytes that one pull request asks for.
const PULL_COUNT_MAX: usize = 1000;
const PULL_BYTES_MAX: usize = 8 << 20;

/// Direct gets that are sent together.
const GETS_IN_FLIGHT: usize = 50;

pub(super) struct Client(Connection);

/// A message as it is published and expected back.
pub(super) struct Entry {
    pub(super) subject: String,
    /// The beginning of the payload, which tells it from the others of its stream.
    pub(super) index: usize,
    pub(super) payload_bytes: usize,
}

/// How a publisher paces itself. It asks for an acknowledgement of the last message of each window.
#[derive(Clone, Copy)]
pub(super) struct Windows {
    pub(super) messages: usize,
    /// With 1, no commit is larger than a window.
    pub(super) in_flight: usize,
}

impl Entry {
    /// Its subject and payload. The payload is filled up with copies of `filler`.
    pub(super) fn into_message(self, filler: &[u8]) -> (String, Vec<u8>) {
        let mut payload = filler.repeat(self.payload_bytes / filler.len());
        payload[..8].copy_from_slice(&(self.index as u64).to_le_bytes());
        (self.subject, payload)
    }

    fn check(&self, subject: &str, payload: &[u8]) -> Outcome<()> {
        let index = payload.first_chunk().map(|bytes| u64::from_le_bytes(*bytes) as usize);
        let expected = (self.subject.as_str(), Some(self.index), self.payload_bytes);
        ensure_equal("subject, index and size of a message", (subject, index, payload.len()), expected)
    }
}

impl Client {
    /// Connects, and waits until JetStream answers.
    pub(super) async fn open(url: &ServerUrl) -> Outcome<Client> {
        let mut client = Client(Connection::open(url).await?);
        client.api("INFO", Value::Null).await?;
        Ok(client)
    }

    /// Lets time pass, and answers the server's PINGs meanwhile.
    pub(super) async fn idle(&mut self, time: Duration) -> Outcome<()> {
        self.0.receive_any(time).await?.map_or(Ok(()), |message| Err(message.unexpected()))
    }

    /// Makes a stream in files for the subjects that begin with its name.
    pub(super) async fn create_stream(&mut self, stream: &str, mut config: Value) -> Outcome<()> {
        config["name"] = json!(stream);
        config["subjects"] = json!([format!("{stream}.>")]);
        self.api(&format!("STREAM.CREATE.{stream}"), config).await.map(drop)
    }

    pub(super) async fn delete_stream(&mut self, stream: &str) -> Outcome<()> {
        self.api(&format!("STREAM.DELETE.{stream}"), Value::Null).await.map(drop)
    }

    /// Publishes the subject and payload that `message` makes of each index.
    pub(super) async fn publish(
        &mut self,
        indexes: Range<usize>,
        windows: Windows,
        message: impl Fn(usize) -> (String, Vec<u8>),
    ) -> Outcome<()> {
        let mut unanswered = VecDeque::new();
        for start in indexes.clone().step_by(windows.messages) {
            let end = indexes.end.min(start + windows.messages);
            let is_last = end == indexes.end;
            for index in start..end {
                let (subject, payload) = message(index);
                // An acknowledgement vouches only for its own stream, and the last window may go to several.
                let inbox = (is_last || index + 1 == end).then(|| self.0.reply_inbox());
                self.0.publish(&subject, inbox.as_ref(), "", &payload);
                unanswered.extend(inbox);
            }
            self.0.write().await?;
            let allowed = if is_last { 0 } else { windows.in_flight - 1 };
            for inbox in unanswered.drain(..unanswered.len().saturating_sub(allowed)) {
                let ack = self.receive(&inbox).await?;
                if ack.json()?["seq"].as_u64().unwrap_or(0) == 0 {
                    return Err(ack.unexpected());
                }
            }
        }
        Ok(())
    }

    /// Checks how many messages a stream has.
    pub(super) async fn count(&mut self, stream: &str, expected: usize) -> Outcome<()> {
        let info = self.api(&format!("STREAM.INFO.{stream}"), Value::Null).await?;
        ensure_count(&format!("messages in {stream}"), &info["state"]["messages"], expected)
    }

    /// Makes a consumer with this configuration, pulls all that it has, and deletes it.
    pub(super) async fn consume(
        &mut self,
        stream: &str,
        mut config: Value,
        expected: impl ExactSizeIterator<Item = Entry>,
    ) -> Outcome<()> {
        config["ack_policy"] = json!("none");
        config["inactive_threshold"] = json!(TIMEOUT.as_nanos() as u64);
        let request = json!({"stream_name": stream, "config": config});
        let info = self.api(&format!("CONSUMER.CREATE.{stream}"), request).await?;
        let count = expected.len();
        ensure_count("messages pending for a consumer", &info["num_pending"], count)?;
        let consumer = format!("{stream}.{}", info["name"].as_str().unwrap_or_default());
        let (inbox, mut requested) = (self.0.subscribe(), 0);
        for (received, entry) in expected.enumerate() {
            if received == requested {
                let batch = (count - received).min(PULL_COUNT_MAX).min(PULL_BYTES_MAX / entry.payload_bytes);
                let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{consumer}");
                self.0.publish(&subject, Some(&inbox), "", batch.to_string().as_bytes());
                requested += batch;
            }
            let message = self.receive(&inbox).await?;
            entry.check(&message.subject, &message.payload)?;
        }
        self.0.unsubscribe(&inbox);
        self.api(&format!("CONSUMER.DELETE.{consumer}"), Value::Null).await.map(drop)
    }

    /// Asks the API for the last message of a subject.
    pub(super) async fn get_last(&mut self, stream: &str, expected: &Entry) -> Outcome<()> {
        let answer = self.api(&format!("STREAM.MSG.GET.{stream}"), json!({"last_by_subj": expected.subject})).await?;
        let field = |name: &str| answer["message"][name].as_str().unwrap_or_default();
        expected.check(field("subject"), &BASE64.decode(field("data").as_bytes()).unwrap_or_default())
    }

    /// Gets the last messages of subjects as clients of a bucket do.
    pub(super) async fn get_directly(&mut self, stream: &str, expected: &[Entry]) -> Outcome<()> {
        for entries in expected.chunks(GETS_IN_FLIGHT) {
            let inboxes: Vec<Inbox> = entries.iter().map(|_| self.0.reply_inbox()).collect();
            for (entry, inbox) in entries.iter().zip(&inboxes) {
                self.0.publish(&format!("$JS.API.DIRECT.GET.{stream}.{}", entry.subject), Some(inbox), "", b"");
            }
            for (entry, inbox) in entries.iter().zip(&inboxes) {
                let message = self.receive(inbox).await?;
                let headers = String::from_utf8_lossy(&message.headers);
                let subject = headers.lines().find_map(|line| line.strip_prefix("Nats-Subject: "));
                entry.check(subject.unwrap_or_default(), &message.payload)?;
            }
        }
        Ok(())
    }

    /// Lists the subjects that match a filter, each of which has one message.
    pub(super) async fn list_subjects(&mut self, stream: &str, filter: &str, expected: &[Entry]) -> Outcome<()> {
        let info = self.api(&format!("STREAM.INFO.{stream}"), json!({"subjects_filter": filter})).await?;
        let subjects = &info["state"]["subjects"];
        ensure_equal("subjects listed", subjects.as_object().map_or(0, serde_json::Map::len), expected.len())?;
        expected.iter().try_for_each(|entry| ensure_count(&entry.subject, &subjects[&entry.subject], 1))
    }

    pub(super) async fn purge(&mut self, stream: &str, filter: &str, expected: usize) -> Outcome<()> {
        let answer = self.api(&format!("STREAM.PURGE.{stream}"), json!({"filter": filter})).await?;
        ensure_count("messages purged", &answer["purged"], expected)
    }

    async fn api(&mut self, operation: &str, request: Value) -> Outcome<Value> {
        let payload = if request.is_null() { String::new() } else { request.to_string() };
        let inbox = self.0.reply_inbox();
        self.0.publish(&format!("$JS.API.{operation}"), Some(&inbox), "", payload.as_bytes());
        let answer = self.receive(&inbox).await?.json()?;
        match answer.get("error") {
            Some(error) => Err(Failure::new(format!("{operation} is refused: {error}"))),
            None => Ok(answer),
        }
    }

    async fn receive(&mut self, inbox: &Inbox) -> Outcome<Message> {
        match self.0.receive(inbox, TIMEOUT).await? {
            Some(message) if message.status().is_some() => Err(message.unexpected()),
            Some(message) => Ok(message),
            None => Err(Failure::new("the server does not answer")),
        }
    }
}

fn ensure_count(what: &str, found: &Value, expected: usize) -> Outcome<()> {
    ensure_equal(what, found.as_u64().unwrap_or(0), expected as u64)
}

fn ensure_equal<T: PartialEq + Debug>(what: &str, found: T, expected: T) -> Outcome<()> {
    if found == expected { Ok(()) } else { Err(Failure::new(format!("{what}: {found:?} instead of {expected:?}"))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_message_that_was_published_is_accepted() {
        let entry = |index| Entry { subject: "a.b".to_owned(), index, payload_bytes: 16 };
        let (subject, payload) = entry(7).into_message(b"x");
        assert!(entry(7).check(&subject, &payload).is_ok());
        assert!(entry(8).check(&subject, &payload).is_err());
        assert!(entry(7).check("a.c", &payload).is_err());
        assert!(entry(7).check(&subject, &payload[..15]).is_err());
    }
}
