//! Messages with a time of their own, by when they are due.
//!
//! Deadlines are gathered in steps of 4.2 ms and met at the end of their step. A message costs 8 to 16 bytes while it
//! waits, and about 60 more if it is alone in its step. A message that has gone earlier leaves its number behind;
//! [`Expiry::sweep`] gets rid of those when they are most. Empty, it costs nothing.
//!
//! Snapshots list the numbers by *periods* of 32 steps. Within a list, the complement of a step's place in its period,
//! which is no sequence number, precedes the numbers of that step. Lists without such tags are due when their period
//! ends.

use std::collections::BTreeMap;

use crate::storage::log::Time;
use crate::storage::log::format::varint::{Reader, put, put_signed};
use crate::storage::stream::Flaw;

/// log₂ of the nanoseconds of a step.
const STEP_BITS: u32 = 22;
/// Steps of a period. Part of the format of snapshots: a period has 2²⁷ nanoseconds.
const PERIOD: i64 = 1 << (27 - STEP_BITS);
/// Numbers that may wait before a sweep is thought of.
const SWEEP_MIN: usize = 1024;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Expiry {
    /// By step, ascending.
    due: BTreeMap<i64, Vec<u64>>,
    len: usize,
}

impl Expiry {
    pub(crate) fn insert(&mut self, seq: u64, deadline: Time) {
        self.due.entry(deadline >> STEP_BITS).or_default().push(seq);
        self.len += 1;
    }

    /// For a message that is not the latest, and may be listed already.
    pub(crate) fn insert_earlier(&mut self, seq: u64, deadline: Time) {
        let seqs = self.due.entry(deadline >> STEP_BITS).or_default();
        if let Err(place) = seqs.binary_search(&seq) {
            seqs.insert(place, seq);
            self.len += 1;
        }
    }

    /// An estimate.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<u64>() * self.len + 3 * size_of::<(i64, Vec<u64>)>() * self.due.len()
    }

    /// When the next message is due.
    pub(crate) fn next(&self) -> Option<Time> {
        let (step, _) = self.due.first_key_value()?;
        Some(end_of(*step))
    }

    /// The messages that are due, some of which may have gone.
    pub(crate) fn due(&self, now: Time) -> impl Iterator<Item = u64> + '_ {
        let steps = self.due.iter().take_while(move |(step, _)| end_of(**step) <= now);
        steps.flat_map(|(_, seqs)| seqs.iter().rev().copied())
    }

    /// Forgets messages that do not live, up to the first that [`Expiry::due`] would name and that does.
    #[inline]
    pub(crate) fn prune(&mut self, is_live: impl Fn(u64) -> bool) {
        while let Some(mut step) = self.due.first_entry() {
            match step.get().last() {
                Some(seq) if is_live(*seq) => return,
                Some(_) => self.len -= usize::from(step.get_mut().pop().is_some()),
                None => drop(step.remove()),
            }
        }
    }

    /// Forgets messages that do not live, if they may be more than those that do.
    pub(crate) fn sweep(&mut self, living: u64, is_live: impl Fn(u64) -> bool) {
        if self.len > SWEEP_MIN && self.len as u64 / 2 > living {
            self.due.retain(|_, seqs| {
                seqs.retain(|seq| is_live(*seq));
                seqs.shrink_to_fit();
                !seqs.is_empty()
            });
            self.len = self.due.values().map(Vec::len).sum();
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let steps: Vec<_> = self.due.iter().collect();
        let periods = || steps.chunk_by(|(one, _), (next, _)| one.div_euclid(PERIOD) == next.div_euclid(PERIOD));
        put(out, periods().count() as u64);
        for steps in periods() {
            put_signed(out, steps[0].0.div_euclid(PERIOD));
            put(out, steps.iter().map(|(_, seqs)| 1 + seqs.len() as u64).sum());
            let mut behind = 0;
            for (step, seqs) in steps {
                let tag = !step.rem_euclid(PERIOD);
                for number in std::iter::once(tag).chain(seqs.iter().map(|seq| *seq as i64)) {
                    put_signed(out, number.wrapping_sub(behind));
                    behind = number;
                }
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, Flaw> {
        let mut expiry = Self::default();
        for _ in 0..reader.count()? {
            let first_step = reader.signed()?.checked_mul(PERIOD).ok_or(Flaw("time of expiry"))?;
            let (mut place, mut number) = (PERIOD - 1, 0_i64);
            for _ in 0..reader.count()? {
                number = number.wrapping_add(reader.signed()?);
                if let Ok(seq) = u64::try_from(number) {
                    expiry.due.entry(first_step + place).or_default().push(seq);
                    expiry.len += 1;
                } else {
                    place = !number % PERIOD;
                }
            }
        }
        Ok(expiry)
    }
}

fn end_of(step: i64) -> Time {
    step.saturating_add(1).saturating_mul(1 << STEP_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_without_tags_are_due_at_the_end_of_their_period() {
        // One period, number 3, with the messages 5 and 6.
        let expiry = Expiry::decode(&mut Reader::new(&[1, 6, 2, 10, 2])).unwrap();
        assert_eq!(expiry.next(), Some(4 << 27));
        assert_eq!(expiry.due(4 << 27).collect::<Vec<_>>(), [6, 5]);
    }

    #[test]
    fn deadlines_are_met_within_5_ms_also_after_a_snapshot() {
        let deadlines = || (1..).zip((0..100).map(|nth| nth * 7_000_000).chain([Time::MAX - 1]));
        let (mut expiry, mut bytes) = (Expiry::default(), Vec::new());
        deadlines().for_each(|(seq, deadline)| expiry.insert(seq, deadline));
        expiry.encode(&mut bytes);
        let mut expiry = Expiry::decode(&mut Reader::new(&bytes)).unwrap();
        for (seq, deadline) in deadlines() {
            assert_eq!(expiry.due(deadline - 1).next(), None);
            assert_eq!(expiry.due(deadline.saturating_add(5_000_000)).next(), Some(seq));
            expiry.prune(|other| other > seq);
        }
    }

    #[test]
    fn nothing_is_due_early_and_the_gone_leave() {
        let mut expiry = Expiry::default();
        assert_eq!(expiry.next(), None);
        for seq in 1..=10_000 {
            expiry.insert(seq, 1_000_000_000 + seq as i64);
        }
        let next = expiry.next().unwrap();
        assert!((1_000_010_000..1_000_000_000 + (1 << STEP_BITS)).contains(&next), "{next}");
        assert_eq!(expiry.due(next - 1).next(), None);
        expiry.sweep(10, |seq| seq > 9_990);
        assert_eq!(expiry.len, 10);
        let mut bytes = Vec::new();
        expiry.encode(&mut bytes);
        assert_eq!(Expiry::decode(&mut Reader::new(&bytes)).as_ref(), Ok(&expiry));
        let mut due: Vec<u64> = expiry.due(next).collect();
        due.sort_unstable();
        assert_eq!(due, (9_991..=10_000).collect::<Vec<_>>());
        expiry.prune(|_| false);
        assert_eq!(expiry, Expiry::default());
    }
}
