//! What the limits of a stream leave, where it refuses messages at them.
//!
//! In 2.11 such messages are in the Raft log all the same, and nothing there says which. Those that fit cannot have been refused.

use std::collections::HashMap;

use crate::jetstream::api::config::stream::{DiscardPolicy, StreamConfig};

/// What nats-server counts for a message beside its parts, and for having headers.
const RECORD_BYTES: i64 = 30;
const HEADERS_BYTES: i64 = 4;

/// See the module. It is below zero where a limit is passed.
#[derive(Debug)]
pub(super) struct Room {
    messages: i64,
    bytes: i64,
    /// The limit of each subject, and what is left of it.
    subjects: Option<(i64, HashMap<Vec<u8>, i64>)>,
}

impl Room {
    /// Of an empty stream; `None` if no limit refuses.
    pub(super) fn of(config: &StreamConfig) -> Option<Self> {
        let has_limit = config.max_msgs > 0 || config.max_bytes > 0 || config.discard_new_per_subject;
        let limit = |number: i64| if number > 0 { number } else { i64::MAX };
        (config.discard == DiscardPolicy::New && has_limit).then(|| Self {
            messages: limit(config.max_msgs),
            bytes: limit(config.max_bytes),
            subjects: config.discard_new_per_subject.then(|| (limit(config.max_msgs_per_subject), HashMap::new())),
        })
    }

    /// Counts a message, and returns whether it fits.
    pub(super) fn take(&mut self, subject: &[u8], headers: &[u8], payload: &[u8]) -> bool {
        self.messages -= 1;
        self.bytes -= RECORD_BYTES + (subject.len() + headers.len() + payload.len()) as i64;
        self.bytes -= if headers.is_empty() { 0 } else { HEADERS_BYTES };
        let of_subject = self.subjects.as_mut().map_or(0, |(limit, left)| {
            let left = left.entry(subject.to_vec()).or_insert(*limit);
            *left -= 1;
            *left
        });
        // The stream refuses a message that would fill it to the last byte.
        self.messages >= 0 && self.bytes > 0 && of_subject >= 0
    }
}
