//! Where streams and channels are at home.
//!
//! A name belongs to the log that its hash chooses among those that the store has now, unless a log had that name at the
//! start. The latter holds until the server ends, also for a stream that is deleted and created again: so one log orders
//! all that happens to a name, however many logs were added. Only damage, by hiding a stream from a start or bringing
//! one back, can put a name into two logs. What was created later is in the higher one then, see [`jump`].

use std::borrow::Cow;
use std::hash::{BuildHasher as _, Hasher as _};

use foldhash::fast::{FixedState, RandomState};
use hashbrown::HashMap;

use crate::storage::log::LogId;

/// The log of each channel, and the shard of each log. The same on all shards, and as long as the server runs.
#[derive(Debug)]
pub(crate) struct Places {
    logs: u16,
    shards: u16,
    /// The names of before whose log is another one than the hash says, by their hashes.
    elsewhere: HashMap<u64, LogId, RandomState>,
}

impl Places {
    /// `known` are the [hashes](Places::hash) of the names that logs have already. Of two equal ones the later counts.
    pub(crate) fn new(logs: u16, shards: u16, known: impl Iterator<Item = (u64, LogId)>) -> Self {
        let mut elsewhere = HashMap::default();
        for (hash, log) in known {
            if jump(hash, logs) == log.0 {
                elsewhere.remove(&hash)
            } else {
                elsewhere.insert(hash, log)
            };
        }
        Self { logs, shards, elsewhere }
    }

    pub(crate) fn shards(&self) -> u16 {
        self.shards
    }

    /// The shard that has a log.
    pub(crate) fn shard_of(&self, log: LogId) -> u16 {
        log.0 % self.shards
    }

    /// The shard and the log where a channel is at home. Names that differ in the case of letters are at home together,
    /// so that there is one who notices.
    #[inline]
    pub(crate) fn of(&self, channel: &[u8]) -> (u16, LogId) {
        if self.logs == 1 { (0, LogId(0)) } else { self.of_hash(Self::hash(channel)) }
    }

    /// What [`Places::of_hash`] needs of a name. It does not depend on the number of logs, so other servers can use it.
    pub(crate) fn hash(channel: &[u8]) -> u64 {
        let mut hasher = FixedState::with_seed(SEED).build_hasher();
        hasher.write(in_small_letters(channel).as_bytes());
        hasher.finish()
    }

    /// As [`Places::of`], by the hash of the name. Hash 0 is at home in log 0.
    #[inline]
    pub(crate) fn of_hash(&self, hash: u64) -> (u16, LogId) {
        let log = self.elsewhere.get(&hash).copied().unwrap_or_else(|| LogId(jump(hash, self.logs)));
        (self.shard_of(log), log)
    }
}

fn in_small_letters(channel: &[u8]) -> Cow<'_, str> {
    let is_small = channel.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase());
    match std::str::from_utf8(channel) {
        Ok(name) if is_small => Cow::Borrowed(name),
        _ => Cow::Owned(String::from_utf8_lossy(channel).to_lowercase()),
    }
}

/// Part of where channels are: another one would move those that are not yet there, and no others.
const SEED: u64 = 0x6c65_6174;

/// Jump consistent hash (Lamping and Veach, 2014): with one bucket more, a key goes to that one or stays where it is.
fn jump(mut key: u64, buckets: u16) -> u16 {
    let (mut bucket, mut next) = (0_i64, 0_i64);
    while next < i64::from(buckets) {
        bucket = next;
        key = key.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        next = ((bucket + 1) as f64 * ((1_u64 << 31) as f64 / ((key >> 33) + 1) as f64)) as i64;
    }
    bucket as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channels_are_spread_and_stay() {
        let none = std::iter::empty;
        let (three, four) = (Places::new(3, 3, none()), Places::new(4, 4, none()));
        let names = (0..4000).map(|number| format!("Channel.{number}")).collect::<Vec<_>>();
        let mut counts = [0; 4];
        for name in &names {
            let (shard, log) = four.of(name.as_bytes());
            assert_eq!(shard, log.0);
            counts[usize::from(log.0)] += 1;
            let before = three.of(name.as_bytes()).1;
            assert!(before == log || log == LogId(3), "{name} goes to the new log or nowhere");
            assert_eq!(four.of(name.to_uppercase().as_bytes()), (shard, log));
        }
        assert!(counts.iter().all(|count| *count > 800), "{counts:?}");
        let known = names.iter().map(|name| (Places::hash(name.as_bytes()), three.of(name.as_bytes()).1));
        let later = Places::new(4, 2, known);
        for name in &names {
            let (shard, log) = later.of(name.as_bytes());
            assert_eq!((shard, log), (log.0 % 2, three.of(name.as_bytes()).1), "{name}");
            assert_eq!(later.of_hash(Places::hash(name.as_bytes())), (shard, log), "{name}");
        }
        assert_eq!(later.of_hash(0), (0, LogId(0)));
    }

    /// One of the two is the log that the hash chooses.
    #[test]
    fn of_two_logs_with_a_name_the_later_known_counts() {
        for logs in [[0, 1], [1, 0]] {
            let places = Places::new(2, 2, logs.into_iter().map(|log| (Places::hash(b"name"), LogId(log))));
            assert_eq!(places.of(b"name").1, LogId(logs[1]));
        }
    }
}
