//! How much garbage makes a segment worth cleaning.
//!
//! The less garbage a segment has, the more is copied for each byte that comes back. So it depends on the need:
//!
//! | The log | cleans a segment with |
//! |---|---|
//! | usually | a half of garbage |
//! | tidies up (`idle.rs`) | a tenth of removed messages, until little is left; a large file that is half empty |
//! | exceeds the quota, with the other logs | a fifth |
//! | is about to be full, or is | a twentieth |
//!
//! A store may stay beyond its quota or nearly full for ever. So until it is full, eager cleaning writes no more than a
//! multiple of what users write, and ends when they do.
//!
//! Publishers can outrun cleaning at any pace. So while the files exceed the quota by a half, and cleaning has a segment
//! to work on, they write less than it gains, and wait for it. One wait lasts for a bounded amount of cleaning: senders
//! that cannot be suspended may use up all that is gained, and erasing may gain nothing.
//!
//! A busy log leaves a segment alone whose messages are being removed one after the other, as by the limit of a stream.
//! It is about to be empty, and copies of its messages would be garbage among new ones for as long as those live.

use super::idle::{GAIN_BYTES, Idleness};
use super::{Log, Options};
use crate::base::clock::Clock;
use crate::storage::log::clean::Candidate;
use crate::storage::log::format::run::{Kind, Urgency};
use crate::storage::log::free_space::FreeSpace;
use crate::storage::log::ids::SegmentNo;
use crate::storage::log::retired::RetiredSegments;
use crate::storage::log::segments::{Segment, Segments};

/// One part in so many of what is written in a segment has to be garbage.
const PARTS: u64 = 2;
const PARTS_WHEN_IDLE: u64 = 10;
const PARTS_BEYOND_QUOTA: u64 = 5;
const PARTS_WHEN_FULL: u64 = 20;

/// Less garbage than this is lost again at the end of the segment that takes the copies, and to checkpoints.
const EAGER_GAIN_BYTES: u64 = 192 << 10;

/// Removed messages that an idle log leaves where they lie among many others. As much of one file may stay unused.
const TOLERATED_BYTES: u64 = 12 << 20;

/// A log is about to be full when messages have room in less than one part in so many of the volume.
const PARTS_OF_VOLUME: u64 = 16;
/// So many of the largest files fit into the volume, and half as many into the quota. Several are not filled with live
/// messages in each log: the spare ones, the open one, and those that are being emptied.
const FILES_PER_VOLUME: u64 = 64;

/// Bytes that eager cleaning may write for each that users do, and the most that it saves up.
const CREDIT_PER_BYTE: u64 = 8;
const CREDIT_MAX: u64 = 64 << 20;

/// Most bytes that publishers may be ahead of cleaning or behind it.
const ALLOWANCE_MAX: i64 = 16 << 20;
/// A wait ends when so many bytes of segments are cleaned. With a third of garbage, as files have that exceed their
/// messages by a half, those make up for [`ALLOWANCE_MAX`].
const WAIT_BYTES_MAX: u64 = 64 << 20;
/// The allowance after such a wait: it lasts for some commits, so that those who have waited are let in.
const ALLOWANCE_AFTER_WAIT: i64 = 4 << 20;

/// What the files of the logs take, as of the last turn.
#[derive(Debug, Default)]
pub(super) struct Usage {
    own: u64,
    all: u64,
    /// The most that they could take.
    volume: u64,
    /// Bytes that eager cleaning may still write.
    credit: u64,
    /// Bytes that users may still write while the files are far beyond the quota. Negative when they are ahead of cleaning.
    allowance: i64,
    /// Publishers wait for cleaning.
    awaits_cleaning: bool,
    /// Bytes of the segments that were cleaned during this wait.
    waited: u64,
}

impl Usage {
    /// A commit had so many bytes of users, and so many in all.
    pub(super) fn wrote(&mut self, of_users: u64, all: u64) {
        self.credit = (self.credit + (CREDIT_PER_BYTE + 1) * of_users).saturating_sub(all).min(CREDIT_MAX);
        self.allowance = (self.allowance - of_users as i64).max(-ALLOWANCE_MAX);
    }

    /// Tells the other logs what its files take, and keeps new ones in proportion to volume and quota.
    pub(super) fn measure(&mut self, segments: &mut Segments, free_space: &FreeSpace, options: &Options) {
        let own = segments.total_bytes();
        self.all = free_space.set_used(std::mem::replace(&mut self.own, own), own);
        self.volume = free_space.volume().min(options.bytes_max);
        segments.set_largest(self.volume.min(options.quota.saturating_mul(2)) / FILES_PER_VOLUME);
    }

    /// Whether the files of all logs are within their quota, and within half of the volume.
    pub(super) fn is_space_ample(&self, quota: u64) -> bool {
        self.all <= quota.min(self.volume / 2)
    }

    /// Users may write three quarters of the gain, so that the files shrink.
    fn cleaned(&mut self, bytes: u64, gain: u64) {
        self.allowance = (self.allowance + (gain / 4 * 3) as i64).min(ALLOWANCE_MAX);
        self.waited += if self.awaits_cleaning { bytes } else { 0 };
        if self.waited >= WAIT_BYTES_MAX {
            self.allowance = ALLOWANCE_AFTER_WAIT.max(self.allowance);
        }
    }

    /// Decides whether publishers wait, and returns whether a wait has ended.
    fn pace(&mut self, quota: u64, may_wait: bool) -> bool {
        if self.all / 3 <= quota / 2 {
            self.allowance = 0;
        }
        let waits = may_wait && self.allowance < 0;
        let has_ended = std::mem::replace(&mut self.awaits_cleaning, waits) && !waits;
        if has_ended {
            self.waited = 0;
        }
        has_ended
    }
}

/// Judges the segments of a log as it is at one moment.
pub(in crate::storage::log) struct Garbage<'a> {
    segments: &'a Segments,
    retired: &'a RetiredSegments,
    usage: &'a Usage,
    idleness: &'a Idleness,
    quota: u64,
}

impl Garbage<'_> {
    /// One part in how many of a segment has to be garbage, if `coming` bytes of files are about to be recycled.
    fn parts(&self, coming: u64) -> u64 {
        let Usage { all, volume, credit, .. } = *self.usage;
        let is_eager = credit > 0;
        if self.segments.is_full() || is_eager && self.segments.room().saturating_add(coming) < volume / PARTS_OF_VOLUME
        {
            PARTS_WHEN_FULL
        } else if is_eager && all.saturating_sub(coming) > self.quota {
            PARTS_BEYOND_QUOTA
        } else {
            PARTS
        }
    }

    /// Whether so many bytes of retired files are worth hurrying checkpoints for. Those are garbage among the messages
    /// afterwards: two for each segment would take more of a small volume than they give back.
    pub(in crate::storage::log) fn needs_back(&self, retired: u64) -> bool {
        self.parts(0) > PARTS && retired >= self.segments.room().min(self.quota / PARTS_OF_VOLUME)
    }

    /// Tells whether a segment is about to be empty: it has had a quarter of the latest removals.
    fn emptying(&self) -> impl Fn(&Segment) -> bool {
        // A few messages that outlive the others are moved. But any segment has few shortly before it is empty, and moving them
        // would read all of it.
        let may_empty = |segment: &Segment| {
            let (live, end) = (segment.live(), u64::from(segment.end));
            live * 64 > end || live > 0 && (self.segments.written - segment.died_at) * 16 < end
        };
        let dying = self.segments.in_use.values().filter(|segment| may_empty(segment)).map(|segment| segment.dying);
        let all = (!self.segments.is_full()).then(|| dying.sum::<u64>());
        move |segment| {
            may_empty(segment)
                && all.is_some_and(|all| segment.dying * 4 >= all && segment.dying * 32 >= segment.live())
        }
    }

    /// Tells whether a sealed segment is worth cleaning for its space, as things are now.
    pub(in crate::storage::log) fn worth_cleaning(&self) -> impl Fn(SegmentNo, &Segment) -> bool {
        let (parts, is_emptying) = (self.parts(self.retired.bytes(self.segments)), self.emptying());
        // Later segments hold what tidying up has written: it would not end if it took those too.
        let scattered_upto = self.idleness.tidies_upto().filter(|_| self.dead_bytes() > TOLERATED_BYTES);
        move |no, segment| {
            let end = u64::from(segment.end);
            let (garbage, is_emptying) = (segment.reclaimable(), is_emptying(segment));
            garbage * PARTS >= end && !(is_emptying && self.idleness.is_busy())
                || garbage * parts >= end && garbage >= EAGER_GAIN_BYTES && !is_emptying
                || scattered_upto.is_some_and(|upto| no <= upto) && segment.dead * PARTS_WHEN_IDLE >= end
                || self.is_oversized(segment)
        }
    }

    /// Whether an idle log seals its open segment, so that cleaning takes it.
    pub(super) fn is_worth_sealing(&self, no: SegmentNo, segment: &Segment) -> bool {
        segment.reclaimable() >= GAIN_BYTES && self.worth_cleaning()(no, segment) || self.is_oversized(segment)
    }

    /// Whether the messages of a segment would take much less space in the small files of a log that tidies up.
    fn is_oversized(&self, segment: &Segment) -> bool {
        let small = self.segments.small_bytes.filter(|_| self.idleness.tidies_upto().is_some());
        let gain = segment.reclaimable() + u64::from(segment.bytes.saturating_sub(segment.end));
        small.is_some_and(|small| segment.bytes / 4 >= small && gain >= 2 * u64::from(small).max(GAIN_BYTES))
            && gain >= TOLERATED_BYTES.min(u64::from(segment.bytes) / 2)
            && self.segments.spare_sizes().all(|bytes| Some(bytes) <= small)
    }

    /// Bytes of removed messages in segments that are not retired.
    fn dead_bytes(&self) -> u64 {
        let segments = self.segments.in_use.iter().filter(|(no, _)| !self.retired.contains(**no));
        segments.map(|(_, segment)| segment.dead.min(segment.records)).sum()
    }
}

impl Log {
    pub(in crate::storage::log) fn garbage(&self) -> Garbage<'_> {
        let Self { segments, retired, usage, idleness, .. } = self;
        Garbage { segments, retired, usage, idleness, quota: self.options.quota }
    }

    /// Takes effect with the next turn.
    pub(crate) fn set_quota(&mut self, bytes: u64) {
        self.options.quota = bytes;
    }

    /// Whether the log is full or about to be, or beyond the quota: cleaning is in a hurry.
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.garbage().parts(0) > PARTS
    }

    /// Whether nobody needs a segment cleaned soon: nothing in it is to be erased, and space is ample.
    pub(crate) fn can_cleaning_wait(&self, segment: SegmentNo) -> bool {
        !self.is_to_be_erased(segment) && self.usage.is_space_ample(self.options.quota)
    }

    /// Cleaning has emptied a segment.
    pub(crate) fn note_cleaned(&mut self, Candidate { segment, live }: Candidate) {
        let bytes = u64::from(self.segment_end(segment).unwrap_or(0));
        self.statistics.count_cleaned(bytes.saturating_sub(live));
        self.usage.cleaned(bytes, bytes.saturating_sub(live));
    }

    /// Decides whether publishers wait for cleaning. They do only while it `is_reclaiming`: nothing else ends their wait.
    pub(crate) fn pace_publishers(&mut self, now: &Clock, is_reclaiming: bool) {
        // A full log refuses them instead.
        if self.usage.pace(self.options.quota, is_reclaiming && !self.is_full()) {
            // Whoever waits for room looks again after a flush.
            self.control(now, None, Kind::Mark, &[], Urgency::Now);
        }
    }

    /// Whether publishers wait for cleaning.
    pub(crate) fn awaits_cleaning(&self) -> bool {
        self.usage.awaits_cleaning
    }

    /// Most unflushed bytes that are in proportion to the quota.
    pub(super) fn unflushed_within_quota(&self) -> usize {
        usize::try_from(self.options.quota / PARTS_OF_VOLUME).unwrap_or(usize::MAX)
    }
}
