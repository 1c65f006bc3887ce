//! Ends circles of streams that republish to each other.
//!
//! Where imports open several ways round such a circle, the copies of a message multiply with each lap, and there is no
//! publisher who could be made to wait. Each hop adds its headers, so they can be counted. A limit of hops
//! alone would still allow the number of ways to that power. So of a message with too many hops, each stream republishes only
//! so many copies, which all name the same original in their first headers.

use std::collections::HashMap;
use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use memchr::memmem;

use super::republish::Stored;
use crate::base::clock::Tick;
use crate::storage::log::StreamId;

/// A message that has been republished so often may still be split into any number.
const HOPS_MAX: usize = 2;
/// Unless overlapping imports may have made more than so many copies of it by the next hop.
const FREE_COPIES_MAX: usize = 256;
/// Copies with the same subject and payload. Once a stream has had more, it is in a circle, and one is enough.
const EQUAL_MAX: usize = 16;
/// Copies of any kind, and their bytes. Subjects can change on the way.
const COPIES_MAX: usize = 4096;
const BYTES_MAX: usize = 16 << 20;
/// Counts are remembered for one or two periods, which end after so long or so many entries.
const PERIOD_NS: i64 = 10_000_000_000;
const ENTRIES_MAX: usize = 200_000;

/// What the streams of one log have republished lately of messages with [too many hops](has_too_many_hops).
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct CircleGuard {
    /// Shares of [`BYTES_MAX`] by hash, of this period and of the last; and the hashes of streams in a circle.
    spent: [HashMap<u64, usize, RandomState>; 2],
    period_end: Tick,
    hasher: RandomState,
    next_warning: Tick,
}

impl CircleGuard {
    /// Whether stream `of` may republish a message. If so, it counts for each of its `ways`.
    pub(super) fn admits(&mut self, now: Tick, of: StreamId, message: &Stored<'_>, ways: usize) -> bool {
        let Stored { subject, headers, payload, .. } = *message;
        if self.period_end <= now || self.spent[0].len() >= ENTRIES_MAX {
            let ended = std::mem::take(&mut self.spent[0]);
            self.spent[1] = if now < self.period_end + PERIOD_NS { ended } else { HashMap::default() };
            self.period_end = now + PERIOD_NS;
        }
        // Each firing of a schedule is an original of its own, though it has the headers of its source.
        let stamp = [&b"Nats-Sequence: "[..], b"Nats-Time-Stamp: ", b"Nats-Schedule-Next: "]
            .map(|name| first_line(headers, name));
        let original = self.hasher.hash_one((of, stamp));
        let equal = self.hasher.hash_one((original, subject, payload));
        let stream = self.hasher.hash_one(of);
        let is_in_circle = self.spent.iter().any(|spent| spent.contains_key(&stream));
        if !self.spend(equal, if is_in_circle { BYTES_MAX } else { BYTES_MAX / EQUAL_MAX }) {
            self.spent[0].insert(stream, 0);
            return false;
        }
        self.spend(original, ways * (headers.len() + payload.len()).max(BYTES_MAX / COPIES_MAX))
    }

    fn spend(&mut self, hash: u64, share: usize) -> bool {
        let [current, last] = &mut self.spent;
        let spent = current.entry(hash).or_default();
        let has_room = *spent + last.get(&hash).unwrap_or(&0) < BYTES_MAX;
        *spent += if has_room { share } else { 0 };
        has_room
    }

    /// Whether it is time to tell the log of a refusal again.
    pub(super) fn may_warn(&mut self, now: Tick) -> bool {
        let is_due = self.next_warning <= now;
        if is_due {
            self.next_warning = now + PERIOD_NS;
        }
        is_due
    }
}

/// How often a message has been republished.
pub(super) fn hops(headers: &[u8]) -> usize {
    if headers.is_empty() { 0 } else { memmem::find_iter(headers, "Nats-Last-Sequence: ").count() }
}

/// Whether a message is subject to the [`CircleGuard`], if imports take it into one account on so many ways.
pub(super) fn has_too_many_hops(hops: usize, ways: usize) -> bool {
    hops > HOPS_MAX || ways.saturating_pow(hops as u32 + 1) > FREE_COPIES_MAX
}

/// Not by the parser of headers: republishing appends its lines also to a block that cannot be parsed.
fn first_line<'a>(headers: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    headers[memmem::find(headers, name)?..].split(|byte| *byte == b'\r').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_guarded_after_three_hops_or_earlier_where_they_multiply() {
        assert_eq!(hops(b"Nats-Sequence: 1\r\n"), 0);
        assert_eq!(hops(&b"Nats-Sequence: 1\r\nNats-Last-Sequence: 0\r\n".repeat(2)), 2);
        let first_guarded = |ways| (1..4).find(|hops| has_too_many_hops(*hops, ways));
        assert_eq!([1, 6, 7, 17].map(first_guarded), [3, 3, 2, 1].map(Some));
    }

    #[test]
    fn copies_of_one_original_are_counted_for_a_while() {
        let mut guard = CircleGuard::default();
        let mut admitted = |second: i64, of: u64, headers: &str, subjects: usize, bytes: usize| {
            let (now, payload) = (Tick::new(second * 1_000_000_000), vec![0; bytes]);
            let copy =
                Stored { subject: b"", headers: headers.as_bytes(), payload: &payload, seq: 1, time: 0, before: 0 };
            let admits = |n: &usize| {
                guard.admits(
                    now,
                    StreamId::new(of).unwrap(),
                    &Stored { subject: &(n % subjects).to_le_bytes(), ..copy },
                    1,
                )
            };
            (0..if bytes == 0 { 5000 } else { 20 }).filter(admits).count()
        };
        let [first, second] = [1, 2].map(|seq| format!("Nats-Sequence: {seq}\r\nNats-Last-Sequence: 0\r\n"));
        assert_eq!(admitted(0, 1, &first, 1, 0), EQUAL_MAX);
        assert_eq!(admitted(0, 1, &second, 1, 0), 1);
        assert_eq!(admitted(0, 1, &format!("{second}Nats-Schedule-Next: 1\r\n"), 1, 0), 1);
        assert_eq!(admitted(0, 2, &first, 5000, 0), COPIES_MAX);
        assert_eq!(admitted(0, 2, &second, 20, 1 << 20), 16);
        assert_eq!([10, 30].map(|second| admitted(second, 1, &first, 1, 0)), [0, EQUAL_MAX]);
    }
}
