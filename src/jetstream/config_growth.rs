//! What the configurations of streams and consumers take of a disk that is nearly full.
//!
//! A configuration may be as large as a message, is part of every checkpoint, and cannot be refused once the catalog has
//! taken it. Unchecked, a few of them use up the space that a log keeps for deletes.

use serde_json::Value;

use super::api::config::stream::{StorageType, StreamConfig};
use crate::base::clock::Tick;

/// A configuration of up to this size is updated however full the disk is, unless it grows: a lower limit may make room.
const MINOR_UPDATE_BYTES: usize = 64 << 10;

/// Most bytes of such updates while there is no room. Their records are garbage until two checkpoints have passed, and a
/// log without room may not afford those.
const ALLOWANCE_BYTES: usize = 128 << 10;

/// A new stream with no larger a configuration needs only the room that every stream needs.
const SMALL_BYTES: u64 = 4 << 10;

/// That ends when the catalog has lately taken so many bytes: servers tell too late that they have no room.
const BURST_BYTES: u64 = 32 << 10;

/// After so long the logs have counted a configuration themselves, and other servers have told of that.
const COUNTED_AFTER_NS: i64 = 2_000_000_000;

/// Bytes of the updates that were taken without room since one has last found some.
#[derive(Debug, Default)]
pub(super) struct Allowance {
    spent: usize,
}

impl Allowance {
    pub(super) fn covers(&self, bytes: usize) -> bool {
        bytes <= MINOR_UPDATE_BYTES && self.spent + bytes <= ALLOWANCE_BYTES
    }

    /// An update of so many bytes is taken.
    pub(super) fn count(&mut self, bytes: usize, has_room: bool) {
        self.spent = if has_room { 0 } else { self.spent + bytes };
    }
}

/// Bytes of the configurations that the catalog has taken lately.
#[derive(Debug, Default)]
pub(super) struct ConfigGrowth {
    /// In the period that has begun at `since`, and in the one before it.
    bytes: [u64; 2],
    since: Tick,
    allowance: Allowance,
}

impl ConfigGrowth {
    /// Offers a new configuration to `admit`, with the room to grow that it needs.
    pub(super) fn admit_new<E>(
        &mut self,
        now: Tick,
        config: &StreamConfig,
        admit: impl FnOnce(u64) -> Result<(), E>,
    ) -> Result<(), E> {
        let bytes = document_of(config).to_string().len() as u64;
        let room = self.recent_bytes(now) + bytes;
        admit(if bytes <= SMALL_BYTES && room <= BURST_BYTES { 0 } else { room })?;
        self.bytes[0] += bytes;
        Ok(())
    }

    /// The same for an update. A minor one that is refused is offered again, as one that needs no room.
    pub(super) fn admit_update<E>(
        &mut self,
        now: Tick,
        (config, old): (&StreamConfig, &StreamConfig),
        mut admit: impl FnMut(u64) -> Result<(), E>,
    ) -> Result<(), E> {
        let document = document_of(config);
        let bytes = document.to_string().len();
        let with_room = admit(self.recent_bytes(now) + bytes as u64);
        let has_room = with_room.is_ok();
        let is_minor = || self.allowance.covers(bytes) && text_bytes(&document) <= text_bytes(&document_of(old));
        with_room.or_else(|refusal| if is_minor() { admit(0) } else { Err(refusal) })?;
        // That a stream in memory is taken says nothing of the disks.
        if !has_room || config.storage != StorageType::Memory {
            self.allowance.count(bytes, has_room);
        }
        self.bytes[0] += bytes as u64;
        Ok(())
    }

    fn recent_bytes(&mut self, now: Tick) -> u64 {
        match (now - self.since) / COUNTED_AFTER_NS {
            0 => {}
            1 => (self.bytes, self.since) = ([0, self.bytes[0]], now),
            _ => (self.bytes, self.since) = ([0, 0], now),
        }
        self.bytes.iter().sum()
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

    /// Whether an update is taken with so much room.
    fn takes(growth: &mut ConfigGrowth, seconds: i64, configs: (&StreamConfig, &StreamConfig), room: u64) -> bool {
        let admit = |needed| if needed <= room { Ok(()) } else { Err(()) };
        growth.admit_update(Tick::default() + seconds * 1_000_000_000, configs, admit).is_ok()
    }

    #[test]
    fn large_configurations_count_together_until_the_logs_know_of_them() {
        let (mut growth, large) = (ConfigGrowth::default(), config(100_000));
        let mut needed = |seconds: i64, outcome| {
            let mut room = 0;
            let _ = growth.admit_new(Tick::default() + seconds * 1_000_000_000, &large, |needed| {
                room = needed;
                outcome
            });
            room / 100_000
        };
        assert_eq!(needed(10, Ok(())), 1);
        assert_eq!(needed(11, Err(())), 2);
        assert_eq!(needed(12, Ok(())), 2, "what is refused does not count");
        assert_eq!(needed(14, Ok(())), 2);
        assert_eq!(needed(20, Ok(())), 1);
    }

    #[test]
    fn a_burst_of_small_streams_needs_room() {
        let (mut growth, config) = (ConfigGrowth::default(), config(3000));
        let without_room = |needed| if needed == 0 { Ok(()) } else { Err(()) };
        let taken = (0..100).filter(|_| growth.admit_new(Tick::default(), &config, without_room).is_ok());
        assert!((5..12).contains(&taken.count()));
    }

    #[test]
    fn only_room_renews_the_allowance() {
        let (mut growth, config) = (ConfigGrowth::default(), config(60_000));
        let taken = [(10, 0), (20, 0), (30, 0), (1000, 0), (1010, 100_000), (1011, 0)]
            .map(|(seconds, room)| takes(&mut growth, seconds, (&config, &config), room));
        assert_eq!(taken, [true, true, false, false, true, true]);
        let in_memory = StreamConfig { storage: StorageType::Memory, ..config.clone() };
        assert!(takes(&mut growth, 1020, (&in_memory, &in_memory), u64::MAX));
        assert_eq!([1030, 1040].map(|seconds| takes(&mut growth, seconds, (&config, &config), 0)), [true, false]);
    }

    #[test]
    fn small_streams_and_minor_updates_need_no_room() {
        assert_eq!(ConfigGrowth::default().admit_new(Tick::default(), &config(100), Err), Err(0));
        let is_minor = |new: StreamConfig, old| takes(&mut ConfigGrowth::default(), 0, (&new, &config(old)), 0);
        assert!(is_minor(StreamConfig { max_msgs: 1 << 60, ..config(10_000) }, 10_000));
        assert!(is_minor(config(100), 900_000));
        assert!(!is_minor(config(1001), 1000), "small steps add up");
        assert!(!is_minor(StreamConfig { description: "\u{1}".repeat(1000), ..config(0) }, 1000), "escapes");
    }
}
