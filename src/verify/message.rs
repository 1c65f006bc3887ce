//! The bytes of a recorded publish, and the way back from bytes to the record.
//!
//! A payload is `<operation>@<stream> `, repeated to its length. So no two messages are alike, a history need not keep
//! them, and bytes of another message show wherever they turn up.

use std::fmt::{Display, Write as _};

use serde_json::Value;

use super::history::{Answer, History, OpId, Publish, Rollup, Seen, Subject};

/// An application's own header, which every third message has.
const OWN_HEADER: &str = "Verify-Message";
pub(super) const KEY_HEADER: &str = "Verify-Key";

const WRONG_LAST_SEQUENCE: u64 = 10071;
/// JetStream is unavailable for now, which does not say what became of the request.
const UNAVAILABLE: u64 = 10008;

impl History {
    /// The full name of a subject.
    #[must_use]
    pub fn subject(&self, subject: Subject) -> String {
        format!("{}.{subject}", self.stream)
    }

    /// Subject, header block (which may be empty) and payload of a publish.
    ///
    /// # Panics
    /// If the operation is not a publish.
    #[must_use]
    pub fn message(&self, id: OpId) -> (String, String, Vec<u8>) {
        let publish = self.publish(id).expect("only a publish has a message");
        (self.subject(publish.subject), headers(id, publish), self.payload(id, publish))
    }

    /// Finds the publish that a message from the server equals.
    #[must_use]
    pub fn recognise(&self, seq: u64, subject: &str, headers: &[u8], payload: &[u8]) -> Seen {
        let start = String::from_utf8_lossy(&payload[..payload.len().min(48)]);
        let id = start.split_once('@').and_then(|(number, _)| number.parse().ok()).map(OpId);
        let is_equal = |id: &OpId| {
            self.publish(*id).is_some_and(|publish| {
                subject == self.subject(publish.subject)
                    && header(headers, OWN_HEADER) == own_header(*id).as_deref()
                    && header(headers, KEY_HEADER) == publish.key.map(|key| key.to_string()).as_deref()
                    && header(headers, "KV-Operation") == publish.marker
                    && payload == self.payload(*id, publish)
            })
        };
        let looks = || format!("{} bytes on {subject} that begin {start:?}", payload.len()).into();
        Seen { seq, publish: id.filter(is_equal).ok_or_else(looks) }
    }

    fn payload(&self, id: OpId, publish: &Publish) -> Vec<u8> {
        let unit = format!("{}@{} ", id.0, self.stream).into_bytes();
        let mut payload = unit.repeat(2 + publish.padding_bytes / unit.len());
        payload.truncate(unit.len() + publish.padding_bytes);
        payload
    }
}

impl Answer {
    /// What the JSON answer to a publish or to a change says; `None` if it leaves the outcome open.
    #[must_use]
    pub fn of_json(answer: &Value) -> Option<Self> {
        let error = &answer["error"];
        match error["err_code"].as_u64() {
            Some(WRONG_LAST_SEQUENCE) => Some(Self::Conflict),
            Some(UNAVAILABLE) => None,
            _ if !error.is_null() => Some(Self::Refused(error["description"].as_str().unwrap_or_default().to_owned())),
            _ => Some(answer["seq"].as_u64().map_or(Self::Done, Self::Stored)),
        }
    }
}

/// The value of a field in a header block.
#[must_use]
pub fn header<'a>(headers: &'a [u8], name: &str) -> Option<&'a str> {
    let mut lines = std::str::from_utf8(headers).ok()?.lines();
    lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
}

fn own_header(id: OpId) -> Option<String> {
    id.0.is_multiple_of(3).then(|| id.0.to_string())
}

fn headers(id: OpId, publish: &Publish) -> String {
    let mut fields = String::new();
    let mut add = |name: &str, value: &dyn Display| {
        // Writing to a String cannot fail.
        let _ = write!(fields, "{name}: {value}\r\n");
    };
    if let Some(value) = own_header(id) {
        add(OWN_HEADER, &value);
    }
    if let Some(key) = publish.key {
        add(KEY_HEADER, &key);
    }
    if publish.has_id {
        add("Nats-Msg-Id", &id.0);
    }
    if let Some(seq) = publish.expected {
        add("Nats-Expected-Last-Subject-Sequence", &seq);
    }
    match publish.rollup {
        Some(Rollup::Subject) => add("Nats-Rollup", &"sub"),
        Some(Rollup::All) => add("Nats-Rollup", &"all"),
        None => {}
    }
    if let Some(part) = publish.batch {
        add("Nats-Batch-Id", &(id.0 - part.index));
        add("Nats-Batch-Sequence", &(part.index + 1));
        if part.index + 1 == part.count {
            add("Nats-Batch-Commit", &1);
        }
    }
    if let Some(marker) = publish.marker {
        add("KV-Operation", &marker);
    }
    if fields.is_empty() { fields } else { format!("NATS/1.0\r\n{fields}\r\n") }
}
