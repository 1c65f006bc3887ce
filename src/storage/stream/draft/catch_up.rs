//! How far publishes have outrun the reads for the messages that they push out.
//!
//! Removing a message takes its size and subject, which may have to be read. On a saturated volume that can be slower than the
//! publishes that cause it. So the bytes that come are held against the bytes of old messages that the stream gets through. Those
//! include what a read passes over, so that a purge of a few scattered messages does not look like slow progress.

use super::*;
use crate::storage::stream::index::places::ENTRY_LOG_BYTES;
use crate::storage::stream::learning::Reading;

/// Publishers are throttled beyond this lag. An index covers a segment at a time, so a stream that keeps up may lag by about one.
const LAG_BYTES_MAX: u64 = if cfg!(test) { 8 << 20 } else { 128 << 20 };
/// They wait no longer at a time, so that their requests do not time out.
const THROTTLE_NS: i64 = 1_000_000_000;
/// What may be published then before they wait again, unless the lag is half-way to its bound.
const RESPITE_BYTES: u64 = LAG_BYTES_MAX / 32;
/// Beyond this lag they wait for as long as the stream gets on, since it takes the space of others. If it does not, a block may be
/// unreadable.
const BOUND_BYTES: u64 = 4 * LAG_BYTES_MAX;
/// Less than this is no reason to doubt that the numbers will be exact soon.
const OUTRUN_BYTES_MIN: u64 = 1 << 20;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The last settle has left work that limits demand.
    pub(super) has_work_left: bool,
    /// Bytes published beyond those got through, since the stream was last settled.
    lag: u64,
    /// The same since its numbers were last exact, with half of what was got through: merely keeping pace never makes them so.
    outrun: u64,
    throttled_until: Option<Tick>,
    /// When that had last run out, and the lag that is allowed until it begins anew.
    respite: Option<(Tick, u64)>,
    /// It has got on since the throttle was last reviewed.
    has_advanced: bool,
    /// Since it last had nothing to read for.
    blocks_read: u64,
}

impl CatchUp {
    #[inline]
    pub(super) fn note_publish(&mut self, bytes: u32) {
        self.lag += u64::from(bytes);
        self.outrun += u64::from(bytes);
    }

    pub(super) fn note_reading(&mut self, Reading { block, found, .. }: &Reading) {
        let mean = found.iter().map(|known| u64::from(known.size)).sum::<u64>() / found.len().max(1) as u64;
        // One message is read by itself when the rest of its block is not needed.
        let least = if block.from == block.upto { ENTRY_LOG_BYTES.into() } else { 0 };
        self.advance(mean.saturating_mul(block.upto + 1 - block.from).max(least));
        self.blocks_read += 1;
    }

    fn advance(&mut self, bytes: u64) {
        (self.lag, self.outrun) = (self.lag.saturating_sub(bytes), self.outrun.saturating_sub(bytes / 2));
        self.respite.iter_mut().for_each(|(_, allowed)| *allowed = allowed.saturating_sub(bytes));
        self.has_advanced = true;
    }

    fn review_throttle(&mut self, now: Tick) {
        if std::mem::take(&mut self.has_advanced) && self.lag > BOUND_BYTES {
            (self.throttled_until, self.respite) = (Some(now + THROTTLE_NS), None);
        }
        if self.throttled_until.take_if(|until| *until <= now).is_some() {
            self.respite = Some((now, self.lag + if self.lag < BOUND_BYTES / 2 { RESPITE_BYTES } else { 0 }));
        }
        // It outlasts its turn, so that all who wait hear of it.
        let is_used_up = |(began, allowed): &(Tick, u64)| *began < now && self.lag > *allowed;
        self.respite = self.respite.filter(|respite| self.lag > 0 && !is_used_up(respite));
        let throttles = self.lag > LAG_BYTES_MAX && self.respite.is_none();
        self.throttled_until = throttles.then(|| self.throttled_until.unwrap_or(now + THROTTLE_NS));
    }
}

impl Draft {
    /// If publishers are to wait now: until when at the latest.
    #[inline]
    pub(crate) fn throttles_publishers_until(&self, now: Tick) -> Option<Tick> {
        self.catch_up.throttled_until.filter(|until| now < *until)
    }

    /// Whether throttling has not kept the lag within its bound.
    #[inline]
    pub(crate) fn is_far_behind(&self) -> bool {
        self.catch_up.lag > BOUND_BYTES
    }

    /// Whether publishes may put off exact numbers for as long as they go on, or have left much to do.
    pub(crate) fn is_outrun(&self) -> bool {
        self.catch_up.outrun > OUTRUN_BYTES_MIN
    }

    /// The blocks that it has read without a break, and about how many its publishers are ahead by.
    pub(crate) fn read_load(&self) -> u64 {
        self.catch_up.blocks_read + self.catch_up.lag / u64::from(ENTRY_LOG_BYTES)
    }

    /// Follows each settle.
    pub(super) fn review_catch_up(&mut self, stream: &Stream, now: Tick, settled: &Settled) {
        match settled {
            Settled::Again => {
                self.catch_up.advance(settle::SLICE as u64 * (self.bytes / (self.messages + self.owed.len()).max(1)))
            }
            Settled::Done => self.catch_up.blocks_read = 0,
            Settled::AfterCommit | Settled::Needs(_) => {}
        }
        // Without such limits, publishes add nothing to what is left to do.
        let is_harmless = !self.config.evicts_oldest() && !self.config.allow_expiry;
        if is_harmless || self.is_settled() {
            self.catch_up.lag = 0;
            // Readers see the committed stream.
            if is_harmless || stream.owed.is_empty() && (stream.first_time.is_some() || stream.messages == 0) {
                self.catch_up.outrun = 0;
            }
        }
        // No publisher waits for the archive, and what is left to do there takes no space here.
        if stream.needed_from() <= stream.archived_upto() {
            self.catch_up.lag = 0;
        }
        self.catch_up.review_throttle(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beyond_the_bound_publishers_wait_while_the_stream_gets_on() {
        let (mut catch_up, mut now) = (CatchUp { lag: 2 * BOUND_BYTES, ..CatchUp::default() }, Tick::new(0));
        let mut throttles_after = |catch_up: &mut CatchUp, bytes| {
            now += THROTTLE_NS * 6 / 10;
            if bytes > 0 {
                catch_up.advance(bytes);
            }
            catch_up.review_throttle(now);
            catch_up.throttled_until.is_some()
        };
        assert_eq!(
            [1, 1, 1, 0, 0, 1].map(|bytes| throttles_after(&mut catch_up, bytes)),
            [true, true, true, true, false, true]
        );
        assert_eq!([BOUND_BYTES, 1].map(|bytes| throttles_after(&mut catch_up, bytes)), [true, false]);
    }
}
