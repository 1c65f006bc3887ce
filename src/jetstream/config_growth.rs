//! What the configurations of streams and consumers take of a disk that is nearly full.
//!
//! A configuration may be as large as a message, is part of every checkpoint, and cannot be refused once the catalog has
//! taken it. Unchecked, a few of them use up the space that a log keeps for deletes.

use serde_json::Value;

use super::api::config::stream::StreamConfig;
use crate::base::clock::Tick;

/// A configuration of up to this size is updated however full the disk is, unless it grows: a lower limit may make room.
const MINOR_UPDATE_BYTES: usize = 64 << 10;

/// Most bytes of configurations that are taken without room before the logs have counted them. Their records are garbage
/// until two checkpoints have passed.
const ALLOWANCE_BYTES: u64 = 256 << 10;

/// A new stream with no larger a configuration needs only the room that every stream needs.
const SMALL_BYTES: usize = 4 << 10;

/// After so long the logs have counted a configuration themselves, and other servers have told of that.
const COUNTED_AFTER_NS: i64 = 2_000_000_000;

/// Bytes that the logs may not have counted yet.
#[derive(Debug, Default)]
struct Recent {
    /// In the period that has begun at `since`, and in the one before it.
    bytes: [u64; 2],
    since: Tick,
}

impl Recent {
    fn sum(&mut self, now: Tick) -> u64 {
        match (now - self.since) / COUNTED_AFTER_NS {
            0 => {}
            1 => (self.bytes, self.since) = ([0, self.bytes[0]], now),
            _ => (self.bytes, self.since) = ([0, 0], now),
        }
        self.bytes.iter().sum()
    }

    fn add(&mut self, bytes: usize) {
        self.bytes[0] += bytes as u64;
    }
}

/// Limits the rate of configurations that are taken however full the disk is.
#[derive(Debug, Default)]
pub(super) struct Allowance(Recent);

impl Allowance {
    /// Returns whether it covers a configuration of so many bytes.
    pub(super) fn spend(&mut self, now: Tick, bytes: usize) -> bool {
        let is_covered = bytes <= MINOR_UPDATE_BYTES && self.0.sum(now) + bytes as u64 <= ALLOWANCE_BYTES;
        if is_covered {
            self.0.add(bytes);
        }
        is_covered
    }
}

/// The configurations that the catalog has taken lately.
#[derive(Debug, Default)]
pub(super) struct ConfigGrowth {
    with_room: Recent,
    without_room: Allowance,
}

impl ConfigGrowth {
    /// Offers a configuration to `admit`, with the room to grow that it needs: none if it is not to be refused.
    pub(super) fn admit<E>(
        &mut self,
        now: Tick,
        (config, old): (&StreamConfig, Option<&StreamConfig>),
        admit: impl FnOnce(u64) -> Result<(), E>,
    ) -> Result<(), E> {
        let document = document_of(config);
        let bytes = document.to_string().len();
        let is_no_larger = |old| text_bytes(&document) <= text_bytes(&document_of(old));
        if old.map_or(bytes <= SMALL_BYTES, is_no_larger) && self.without_room.spend(now, bytes) {
            return admit(0);
        }
        admit(self.with_room.sum(now) + bytes as u64)?;
        self.with_room.add(bytes);
        Ok(())
    }
}

fn document_of(config: &StreamConfig) -> Value {
    serde_json::to_value(config).expect("plain strings and numbers always serialise")
}

/// The part of a document that can grow without end, with its escapes. Numbers and switches cannot.
fn text_bytes(document: &Value) -> usize {
    match document {
        Value::String(_) => document.to_string().len(),
        Value::Array(items) => items.iter().map(|item| 1 + text_bytes(item)).sum(),
        Value::Object(members) => {
            let key_bytes = |key: &str, value: &Value| if value.is_string() { text_bytes(&key.into()) } else { 0 };
            members.iter().map(|(key, value)| key_bytes(key, value) + text_bytes(value)).sum()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(padding: usize) -> StreamConfig {
        serde_json::from_value(serde_json::json!({"name": "S", "description": "x".repeat(padding)})).unwrap()
    }

    #[test]
    fn large_configurations_count_together_until_the_logs_know_of_them() {
        let (mut growth, large) = (ConfigGrowth::default(), config(100_000));
        let mut needed = |seconds: i64, configs, outcome| {
            let mut room = 0;
            let _ = growth.admit(Tick::default() + seconds * 1_000_000_000, configs, |needed| {
                room = needed;
                outcome
            });
            room / 100_000
        };
        assert_eq!(needed(10, (&large, None), Ok(())), 1);
        assert_eq!(needed(11, (&large, None), Err(())), 2);
        assert_eq!(needed(12, (&large, Some(&large)), Ok(())), 2, "what is refused does not count");
        assert_eq!(needed(14, (&large, None), Ok(())), 2);
        assert_eq!(needed(20, (&large, None), Ok(())), 1);
    }

    #[test]
    fn a_burst_of_minor_updates_needs_room() {
        let (mut growth, config) = (ConfigGrowth::default(), config(60_000));
        let mut is_exempt = |seconds: i64| {
            growth.admit(Tick::default() + seconds * 1_000_000_000, (&config, Some(&config)), Err) == Err(0)
        };
        assert_eq!([10, 10, 10, 11, 11, 13, 15].map(&mut is_exempt), [true, true, true, true, false, false, true]);
    }

    #[test]
    fn small_streams_and_minor_updates_need_no_room() {
        let needed = |new: StreamConfig, old: Option<_>| {
            ConfigGrowth::default().admit(Tick::default(), (&new, old.map(config).as_ref()), Err).unwrap_err()
        };
        assert_eq!(needed(config(100), None), 0);
        assert_eq!(needed(StreamConfig { max_msgs: 1 << 60, ..config(10_000) }, Some(10_000)), 0);
        assert_eq!(needed(config(100), Some(900_000)), 0);
        assert!(needed(config(1001), Some(1000)) > 1000, "small steps add up");
        assert!(needed(StreamConfig { description: "\u{1}".repeat(1000), ..config(0) }, Some(1000)) > 6000, "escapes");
    }
}
