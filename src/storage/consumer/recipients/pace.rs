//! How fast: bytes per second, and old messages with the pauses between them as when they were stored.

use crate::base::clock::{Clock, Tick, Time};
use crate::storage::consumer::config::{Config, Pace, Rate};
use crate::storage::consumer::ledger::NEVER;

const SECOND_NS: i128 = 1_000_000_000;

/// What keeps a message back although somebody would take it.
#[derive(Debug, Default)]
pub(crate) struct DeliveryPace {
    pub(crate) bucket: Option<Box<Bucket>>,
    /// Present while old messages come at their original pace.
    pub(crate) pacing: Option<Box<Replay>>,
    /// Nothing is delivered before.
    pub(crate) paused_until: Option<Tick>,
}

impl DeliveryPace {
    pub(crate) fn new(config: &Config, now: &Clock) -> Self {
        Self {
            bucket: config.rate.map(|rate| Box::new(Bucket::new(rate, now.tick()))),
            pacing: (config.pace == Pace::Original).then(Box::default),
            paused_until: config.pause_until.map(|until| now.appointment(until)),
        }
    }
}

/// A bucket of bytes that may be sent. A message may overdraw it, the next one waits until there is something again.
#[derive(Debug)]
pub(crate) struct Bucket {
    rate: Rate,
    bytes: i128,
    /// When `bytes` was right.
    at: Tick,
}

impl Bucket {
    pub(crate) fn new(rate: Rate, now: Tick) -> Self {
        Self { rate, bytes: i128::from(rate.burst_bytes.get()), at: now }
    }

    /// When the next message may go, if it has to wait.
    pub(crate) fn ready_at(&self) -> Option<Tick> {
        if self.bytes > 0 {
            return None;
        }
        let rate = i128::from(self.rate.bytes_per_second.get());
        let missing_ns = ((1 - self.bytes) * SECOND_NS + rate - 1) / rate;
        Some(i64::try_from(missing_ns).map_or(NEVER, |missing| self.at + missing))
    }

    pub(crate) fn allows(&mut self, now: Tick) -> bool {
        let rate = i128::from(self.rate.bytes_per_second.get());
        let gained = i128::from((now - self.at).max(0)) * rate / SECOND_NS;
        if gained > 0 {
            let full = i128::from(self.rate.burst_bytes.get());
            self.bytes += gained;
            // What is less than a byte is kept as time.
            self.at += (gained * SECOND_NS / rate) as i64;
            if self.bytes >= full {
                (self.bytes, self.at) = (full, now);
            }
        }
        self.bytes > 0
    }

    pub(crate) fn take(&mut self, bytes: u32) {
        self.bytes -= i128::from(bytes);
    }
}

/// Replay at the original pace.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    /// When the last message was stored, and when it was sent.
    last: Option<(Time, Tick)>,
    /// When the next one is due, if that is known.
    due: Option<Tick>,
}

impl Replay {
    /// When the next message stored at `stored` is due.
    pub(crate) fn due(&mut self, stored: Time) -> Tick {
        let due = match self.last {
            Some((before, sent)) => sent + stored.saturating_sub(before).max(0),
            None => Tick::MIN,
        };
        self.due = Some(due);
        due
    }

    pub(crate) fn sent(&mut self, stored: Time, now: Tick) {
        self.last = Some((stored, now));
        self.due = None;
    }

    /// Whether it is worth looking again.
    pub(crate) fn allows(&mut self, now: Tick) -> bool {
        self.due = self.due.filter(|due| now < *due);
        self.due.is_none()
    }

    /// When it is worth looking again, if not at once.
    pub(crate) fn ready_at(&self) -> Option<Tick> {
        self.due
    }
}
