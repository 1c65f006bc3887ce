//! What the configurations of streams take of a disk that is nearly full.
//!
//! A configuration may be as large as a message, is part of every checkpoint, and cannot be refused once the catalog has
//! taken it. Unchecked, a few of them use up the space that a log keeps for deletes.

use super::api::config::stream::StreamConfig;
use crate::base::clock::Tick;
use crate::storage::store::is_minor_update;

/// A new stream with no larger a configuration needs only the room that every stream needs.
const SMALL_BYTES: usize = 4 << 10;

/// After so long the logs have counted a configuration themselves, and other servers have told of that.
const COUNTED_AFTER_NS: i64 = 2_000_000_000;

/// Bytes of the configurations that the catalog has taken lately.
#[derive(Debug, Default)]
pub(super) struct ConfigGrowth {
    /// In the period that has begun at `since`, and in the one before it.
    bytes: [u64; 2],
    since: Tick,
}

impl ConfigGrowth {
    /// Offers a configuration to `admit`, with the room to grow that it needs: none if it is never to be refused.
    pub(super) fn admit<E>(
        &mut self,
        now: Tick,
        (config, old): (&StreamConfig, Option<&StreamConfig>),
        admit: impl FnOnce(u64) -> Result<(), E>,
    ) -> Result<(), E> {
        let bytes = bytes_of(config);
        if old.map_or(bytes <= SMALL_BYTES, |old| is_minor_update(bytes, bytes_of(old))) {
            return admit(0);
        }
        match (now - self.since) / COUNTED_AFTER_NS {
            0 => {}
            1 => (self.bytes, self.since) = ([0, self.bytes[0]], now),
            _ => (self.bytes, self.since) = ([0, 0], now),
        }
        admit(self.bytes.iter().sum::<u64>() + bytes as u64)?;
        self.bytes[0] += bytes as u64;
        Ok(())
    }
}

fn bytes_of(config: &StreamConfig) -> usize {
    serde_json::to_vec(config).expect("plain strings and numbers always serialise").len()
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
    fn small_streams_and_minor_updates_need_no_room() {
        let needed = |new, old: Option<_>| {
            ConfigGrowth::default().admit(Tick::default(), (&config(new), old.map(config).as_ref()), Err).unwrap_err()
        };
        assert_eq!([needed(100, None), needed(10_020, Some(10_000)), needed(100, Some(900_000))], [0; 3]);
        assert!(needed(2000, Some(1000)) > 2000);
    }
}
