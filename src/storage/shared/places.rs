//! Where streams and channels are at home.
//!
//! A name that a log had at the start stays there. Any other channel is in the log that its hash chooses. Any other stream
//! of JetStream is *pinned* to a log by the shard of the catalog, before the first command for it leaves that shard: a new
//! one to the log with the least load, any other to that of its hash. Whatever follows from that command, such as the answer
//! to a creation or a replica's first frame, comes after the pin, on every shard. What comes earlier goes to the log of the
//! hash, and is answered like any request that is older than its stream.
//!
//! A name keeps its log until the server ends, also when it is deleted and created again: so one log orders all that
//! happens to it. Only damage, by hiding a stream from a start or bringing one back, can put a name into two logs.

use std::borrow::Cow;
use std::hash::{BuildHasher as _, Hasher as _};

use foldhash::fast::{FixedState, RandomState};
use hashbrown::HashMap;

use super::SharedLog;
use super::loads::Loads;
use super::pins::Pins;
use crate::base::clock::Tick;
use crate::storage::log::LogId;

/// The log of each channel and stream, and the shard of each log. The same on all shards.
#[derive(Debug)]
pub(crate) struct Places {
    logs: u16,
    shards: u16,
    /// The channels of before whose log is another one than the hash says, by their hashes.
    elsewhere: HashMap<u64, LogId, RandomState>,
    /// All streams of before, likewise.
    streams: HashMap<u64, LogId, RandomState>,
    pins: Pins,
    loads: Loads,
}

/// By what the log of a stream of JetStream is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PlaceKey {
    pub(crate) hash: u64,
    /// It stands for the channel with that hash.
    pub(crate) is_channel: bool,
}

impl Places {
    /// `known` are the [hashes](Places::hash) of the channels that logs have already. Of two equal ones the later counts.
    pub(crate) fn new(logs: u16, shards: u16, known: impl Iterator<Item = (u64, LogId)>) -> Self {
        let mut elsewhere = HashMap::default();
        for (hash, log) in known {
            if jump(hash, logs) == log.0 {
                elsewhere.remove(&hash)
            } else {
                elsewhere.insert(hash, log)
            };
        }
        Self { logs, shards, elsewhere, streams: HashMap::default(), pins: Pins::default(), loads: Loads::default() }
    }

    /// Adds all logs, and the streams of JetStream that they have.
    pub(crate) fn with_streams(self, logs: &[SharedLog], known: impl Iterator<Item = (u64, LogId)>) -> Self {
        Self { streams: known.collect(), loads: Loads::new(logs), ..self }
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

    /// The shard and the log where a stream of JetStream is at home.
    #[inline]
    pub(crate) fn of_key(&self, PlaceKey { hash, is_channel }: PlaceKey) -> (u16, LogId) {
        if is_channel {
            return self.of_hash(hash);
        }
        let log = self.pinned(hash).unwrap_or_else(|| LogId(jump(hash, self.logs)));
        (self.shard_of(log), log)
    }

    /// As [`Places::of_key`], and that holds from now on. For one shard only. When there is no room for more pins, the hash
    /// decides, which holds as well. A new stream counts as load of its log until it has [arrived](Places::arrived).
    pub(crate) fn pin(&self, now: Tick, key: PlaceKey, is_new: bool) -> (u16, LogId) {
        if self.logs > 1 && !key.is_channel && self.pinned(key.hash).is_none() {
            let by_hash = LogId(jump(key.hash, self.logs));
            let log = if is_new { self.loads.lightest(now, by_hash, |log| self.shard_of(log)) } else { by_hash };
            self.pins.add(key.hash, log);
        }
        let (shard, log) = self.of_key(key);
        if is_new {
            self.loads.expect_stream(log);
        }
        (shard, log)
    }

    /// The home has heard of a stream that was pinned as a new one, and has made or refused it.
    pub(crate) fn arrived(&self, now: Tick, log: &SharedLog) {
        self.report_load(now, log);
        self.loads.stream_arrived(log.id);
    }

    fn pinned(&self, hash: u64) -> Option<LogId> {
        self.streams.get(&hash).copied().or_else(|| self.pins.get(hash))
    }

    /// For the shard of a log, at the end of each turn.
    #[inline]
    pub(crate) fn report_load(&self, now: Tick, log: &SharedLog) {
        self.loads.report(now, log.id, log.store.streams.count() as u64, log.store.log().written().fresh);
        self.loads.report_health(now, log);
    }
}

/// Whether a hash chooses this log with some number of logs. With more logs it never chooses a lower one.
pub(super) fn may_choose(hash: u64, log: u16) -> bool {
    jump(hash, log + 1) == log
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
    use crate::storage::log::StoreId;
    use crate::storage::store::Store;

    /// They are stored and sent as part of the ids of groups. Each length takes another way through the function.
    #[test]
    fn hashes_never_change() {
        let hashes = [1, 4, 8, 17, 129, 300].map(|bytes| Places::hash(&b"$G\0Orders.".repeat(30)[..bytes]));
        assert_eq!(
            hashes,
            [
                11617958625515903903,
                18065807032782532125,
                2187473870611288802,
                6921464145483187445,
                12454887247252993885,
                4246793309553089389
            ]
        );
    }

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

    #[test]
    fn a_stream_keeps_its_first_log_and_moves_no_channel() {
        let store = |log| Store::in_memory(LogId(log), StoreId([7; 16]), Default::default());
        let logs = [0, 1, 2].map(|log| SharedLog::new(LogId(log), store(log)));
        // The hash of each is that of the first log.
        let hashes =
            (1..).map(|number| Places::hash(format!("{number}").as_bytes())).filter(|hash| jump(*hash, 3) == 0);
        let keys = Vec::from_iter(hashes.take(5).map(|hash| PlaceKey { hash, is_channel: false }));
        let places = Places::new(3, 3, std::iter::empty()).with_streams(&logs, [(keys[0].hash, LogId(0))].into_iter());
        let pin = |key, is_new| places.pin(Tick::new(0), key, is_new).1.0;
        let first =
            [(1, true), (0, true), (2, false), (3, true), (4, true)].map(|(nth, is_new)| pin(keys[nth], is_new));
        assert_eq!(first, [0, 0, 0, 1, 2]);
        for (key, log) in keys.iter().zip([0, 0, 0, 1, 2]) {
            assert_eq!((places.of_key(*key).1.0, pin(*key, true)), (log, log));
            assert_eq!(pin(PlaceKey { is_channel: true, ..*key }, true), 0);
        }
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
