//! Time, on two clocks that must not be mixed.
//!
//! Whatever waits counts on the monotonic clock, which nobody sets: its times are [`Tick`]s. The calendar labels: its
//! times are [`Time`]s. It may be set at any moment, by hours or by years, while the server runs.
//!
//! A [`Clock`] reads both, and makes two promises about the labels that it gives:
//!
//! * **They never go back.** They are those of the calendar. Where that has been set back, labels go on at half the
//!   speed until it has caught up, so that each moment still has one of its own.
//! * **It knows when a label was given** ([`Clock::tick_of`]). So the age of a message is the time for which the server
//!   has had it, however the calendar was set meanwhile: a jump neither makes messages old nor keeps them young. Of
//!   labels from before the start it knows what the calendar said at the start: a calendar that is wrong then makes
//!   them older or younger by as much.
//!
//! Among replicas the calendar is [steered](Clock::steer): it is set only when a majority of the servers agrees.

use std::collections::VecDeque;
use std::ops::{Add, AddAssign, Sub};
use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Nanoseconds since 1970-01-01 UTC: a label.
pub type Time = i64;

/// A moment on the monotonic clock, which begins with the process. Sums and differences stop at the ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct Tick(i64);

/// The calendar differs from the monotonic clock by more than this if it has been set.
const STEP_NS: i64 = 10_000_000;
/// While the calendar is behind, labels go slower by this.
const SLOWER: i64 = 2;
/// Labels from before the start that are further ahead than a day tell of a calendar that was wrong, not of this one.
const AHEAD_MAX_NS: i64 = 86_400_000_000_000;
/// Times that the calendar has been set that are remembered.
const SPANS_MAX: usize = 64;

static BEGINNING: LazyLock<Instant> = LazyLock::new(Instant::now);

impl Tick {
    /// Before all others.
    pub(crate) const MIN: Self = Self(i64::MIN);
    /// After all others.
    pub(crate) const MAX: Self = Self(i64::MAX);

    /// Nanoseconds from the beginning of the clock on.
    #[must_use]
    pub const fn new(nanos: i64) -> Self {
        Self(nanos)
    }

    /// What the monotonic clock says.
    #[must_use]
    pub(crate) fn now() -> Self {
        Self::from_nanos(beginning().elapsed().as_nanos() as u64)
    }

    /// As the clock of a shard counts.
    #[must_use]
    pub(crate) fn from_nanos(nanos: u64) -> Self {
        Self(i64::try_from(nanos).unwrap_or(i64::MAX))
    }

    /// Nanoseconds since the beginning of the clock; zero for what was before.
    #[must_use]
    pub fn nanos(self) -> u64 {
        u64::try_from(self.0).unwrap_or(0)
    }
}

impl Add<i64> for Tick {
    type Output = Self;

    fn add(self, nanos: i64) -> Self {
        Self(self.0.saturating_add(nanos))
    }
}

impl AddAssign<i64> for Tick {
    fn add_assign(&mut self, nanos: i64) {
        *self = *self + nanos;
    }
}

impl Sub for Tick {
    type Output = i64;

    fn sub(self, earlier: Self) -> i64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// A moment on both clocks: time is measured from it on the monotonic one, and the calendar labels it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Moment {
    /// For what is measured.
    pub(crate) tick: Tick,
    /// For people.
    pub(crate) label: SystemTime,
}

impl Moment {
    /// What both clocks say.
    #[must_use]
    pub(crate) fn now() -> Self {
        Self { tick: Tick::now(), label: SystemTime::now() }
    }

    /// The time between an `earlier` moment and this one; zero if that was not earlier.
    #[must_use]
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(u64::try_from(self.tick - earlier.tick).unwrap_or(0))
    }

    /// The moment at a later `tick`, with the label that it has if nobody has set the calendar since this one.
    #[must_use]
    pub(crate) fn until(self, tick: Tick) -> Self {
        let later = Self { tick, ..self };
        Self { label: self.label + later.since(self), ..later }
    }
}

/// The zero of the monotonic clock.
#[must_use]
pub(crate) fn beginning() -> Instant {
    *BEGINNING
}

/// What the calendar says. It may say something earlier the next time.
#[must_use]
pub(crate) fn calendar() -> Time {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time::try_from(since.as_nanos()).unwrap_or(Time::MAX)
}

/// RFC 3339 in UTC with as many fractional digits as are needed, like Go's `RFC3339Nano`.
pub(crate) fn timestamp(time: SystemTime) -> String {
    jiff::Timestamp::try_from(time).unwrap_or(jiff::Timestamp::MAX).to_string()
}

/// The calendar that a [`Clock`] is to go by, whatever that of its machine says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Steering {
    /// By so much it is ahead of the monotonic clock.
    pub(crate) offset: i64,
    /// The machine's has been wrong since the start, so the labels begin anew, even if they go back.
    pub(crate) begins_anew: bool,
    /// By so much it may be behind the true time, while the servers disagree.
    pub(crate) uncertainty_ns: i64,
}

/// Both clocks, as they were read last.
#[derive(Clone, Debug)]
pub struct Clock {
    now: Tick,
    /// The label of `now`.
    time: Time,
    /// What the calendar said.
    calendar: Time,
    /// The offset of the machine's calendar, and that of the one which counts instead.
    local_offset: i64,
    steered_offset: Option<i64>,
    uncertainty_ns: i64,
    /// Which labels were given when: from each of these on in a straight line. In order, and never empty.
    spans: VecDeque<Span>,
}

#[derive(Clone, Copy, Debug)]
struct Span {
    tick: Tick,
    time: Time,
    /// Ticks for each step of the label.
    pace: i64,
}

impl Span {
    fn time_at(&self, tick: Tick) -> Time {
        self.time.saturating_add((tick - self.tick) / self.pace)
    }

    fn tick_of(&self, time: Time) -> Tick {
        self.tick + time.saturating_sub(self.time).saturating_mul(self.pace)
    }
}

impl Clock {
    /// Both clocks as they are now.
    #[must_use]
    pub fn start() -> Self {
        Self::new(Tick::now(), calendar())
    }

    /// It is `now`, and the calendar says `calendar`.
    #[must_use]
    pub(crate) fn new(now: Tick, calendar: Time) -> Self {
        let span = Span { tick: now, time: calendar, pace: 1 };
        let local_offset = calendar.saturating_sub(now.0);
        let spans = VecDeque::from([span]);
        Self { now, time: calendar, calendar, local_offset, steered_offset: None, uncertainty_ns: 0, spans }
    }

    /// A clock whose ticks are what its labels say.
    #[must_use]
    pub fn at(time: Time) -> Self {
        Self::new(Tick(time), time)
    }

    /// Labels go on from the latest one that was given before the start, if that is not too far ahead. Those that the
    /// calendar has not come to yet count as given at the start.
    #[must_use]
    pub(crate) fn go_on_from(mut self, latest: Option<Time>) -> Self {
        let is_near = |latest: &Time| latest.saturating_sub(self.time) <= AHEAD_MAX_NS;
        if let Some(latest) = latest.filter(is_near).filter(|latest| *latest > self.time) {
            self.time = self.begin(Span { tick: self.now, time: latest + 1, pace: SLOWER });
        }
        self
    }

    /// Reads both clocks.
    pub(crate) fn read(&mut self) {
        self.set(Tick::now(), calendar());
    }

    /// It is `now`, and the calendar says `calendar`.
    pub(crate) fn set(&mut self, now: Tick, calendar: Time) {
        self.local_offset = calendar.saturating_sub(now.0);
        let calendar = self.steered_offset.map_or(calendar, |offset| now.0.saturating_add(offset));
        let last = self.last();
        let expected = last.time_at(now);
        let ahead = calendar.saturating_sub(expected);
        let goes_slowly = last.pace == SLOWER;
        self.time = if ahead > STEP_NS || goes_slowly && ahead >= 0 {
            self.begin(Span { tick: now, time: calendar.max(self.time), pace: 1 })
        } else if goes_slowly {
            expected
        } else if ahead < -STEP_NS {
            self.begin(Span { tick: now, time: expected.max(self.time), pace: SLOWER })
        } else {
            calendar
        }
        .max(self.time);
        (self.now, self.calendar) = (now, calendar);
    }

    /// From the next reading on.
    pub(crate) fn steer(&mut self, Steering { offset, begins_anew, uncertainty_ns }: Steering) {
        if begins_anew {
            *self = Self { local_offset: self.local_offset, ..Self::new(self.now, self.now.0.saturating_add(offset)) };
        }
        (self.steered_offset, self.uncertainty_ns) = (Some(offset), uncertainty_ns);
    }

    /// See [`Steering::uncertainty_ns`].
    #[must_use]
    pub(crate) fn uncertainty_ns(&self) -> i64 {
        self.uncertainty_ns
    }

    /// By how much the calendar that counts is ahead of the monotonic clock.
    #[must_use]
    pub(crate) fn offset(&self) -> i64 {
        self.steered_offset.unwrap_or(self.local_offset)
    }

    /// By how much the machine's calendar was ahead of the monotonic clock at the last reading.
    #[must_use]
    pub(crate) fn local_offset(&self) -> i64 {
        self.local_offset
    }

    fn begin(&mut self, span: Span) -> Time {
        if self.spans.len() == SPANS_MAX {
            self.spans.pop_front();
        }
        self.spans.push_back(span);
        span.time
    }

    fn last(&self) -> Span {
        *self.spans.back().expect("there is always one")
    }

    /// The moment of the last reading.
    #[must_use]
    pub(crate) fn tick(&self) -> Tick {
        self.now
    }

    /// Its label. Never earlier than one before.
    #[must_use]
    pub(crate) fn time(&self) -> Time {
        self.time
    }

    /// What the calendar said. Unlike the label, that goes back when it is set.
    #[must_use]
    pub(crate) fn calendar(&self) -> Time {
        self.calendar
    }

    /// When that label was given, as far as this clock was there; else by what the calendar said at the start.
    #[must_use]
    pub(crate) fn tick_of(&self, time: Time) -> Tick {
        let next = self.spans.partition_point(|span| span.time <= time);
        let span = self.spans[next.saturating_sub(1)];
        if next == 0 {
            return Span { pace: 1, ..span }.tick_of(time);
        }
        // No label was given between the end of a span and the beginning of the next one.
        span.tick_of(time).min(self.spans.get(next).map_or(Tick::MAX, |next| next.tick))
    }

    /// The label of a moment that is over.
    #[must_use]
    pub(crate) fn time_at(&self, tick: Tick) -> Time {
        let next = self.spans.partition_point(|span| span.tick <= tick);
        match next.checked_sub(1) {
            Some(at) => self.spans[at].time_at(tick),
            None => Span { pace: 1, ..self.spans[0] }.time_at(tick),
        }
    }

    /// When the calendar will say so if nobody sets it: for appointments.
    #[must_use]
    pub(crate) fn appointment(&self, time: Time) -> Tick {
        self.now + time.saturating_sub(self.calendar)
    }
}

#[cfg(test)]
#[path = "clock_tests.rs"]
mod tests;
