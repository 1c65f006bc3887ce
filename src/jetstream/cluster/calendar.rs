//! The calendar that this server's streams go by: its own, unless a majority of the servers agrees on another.
//!
//! Replicas judge the age of each other's messages and ids, so a clock that is set on one machine must have no effect. Servers
//! ask each other for the time when a link comes up, and when one says that its calendar was set. The answers are kept as
//! offsets from the monotonic clock here, so nothing is sent while nothing changes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Desk;
use super::messages::Message;
use super::peers::Peers;
use crate::base::clock::{Clock, Steering, Tick, Time};
use crate::base::server_id::ServerId;
use crate::storage::rules::{Rule, broken};

/// Calendars agree that differ by no more.
pub(in crate::jetstream) const TOLERANCE_NS: u64 = 2_000_000_000;
/// An answer that takes longer says too little, and is asked for again.
const ROUND_TRIP_NS_MAX: i64 = 1_000_000_000;
/// The own calendar counts as set when it has moved by more. A thread may be held up between its two readings.
const STEP_NS: u64 = 100_000_000;

/// `asked_at` is on the monotonic clock of the server that asks.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum TimeMessage {
    Ask { asked_at: u64 },
    Answer { asked_at: u64, calendar: Time },
    WasSet,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Calendar {
    /// The offset of the machine's calendar when the others were last told, and those of theirs.
    own: Option<i64>,
    others: BTreeMap<ServerId, i64>,
    steering: Option<Steering>,
    /// Whether the last majority was against the machine's calendar; `None` before the first.
    is_overruled: Option<bool>,
}

impl Calendar {
    pub(super) fn ask(&mut self, desk: &mut Desk<'_>, peers: &Peers, server: ServerId) {
        self.forget(server);
        peers.send(server, &Message::Time(TimeMessage::Ask { asked_at: desk.now.tick().nanos() }), desk.out);
    }

    pub(super) fn forget(&mut self, server: ServerId) {
        self.others.remove(&server);
    }

    pub(super) fn receive(&mut self, desk: &mut Desk<'_>, peers: &Peers, from: ServerId, message: TimeMessage) {
        let now = desk.now.tick();
        match message {
            _ if from == peers.me => {}
            TimeMessage::Ask { asked_at } => {
                let calendar = desk.now.local_offset().saturating_add(now - Tick::default());
                peers.send(from, &Message::Time(TimeMessage::Answer { asked_at, calendar }), desk.out);
            }
            TimeMessage::Answer { asked_at, calendar } if now - Tick::from_nanos(asked_at) <= ROUND_TRIP_NS_MAX => {
                self.others.insert(from, calendar.saturating_sub(now.nanos().midpoint(asked_at) as i64));
            }
            TimeMessage::Answer { .. } | TimeMessage::WasSet => self.ask(desk, peers, from),
        }
    }

    pub(super) fn was_set(&self, now: &Clock) -> bool {
        self.own.is_some_and(|own| own.abs_diff(now.local_offset()) > STEP_NS)
    }

    /// What the shards are to go by, in a cluster of so many servers. Without a majority that stays as it is.
    pub(super) fn review(&mut self, desk: &mut Desk<'_>, peers: &Peers, servers: usize) -> Steering {
        if self.was_set(desk.now) {
            self.own = None;
            peers.broadcast(&Message::Time(TimeMessage::WasSet), desk.out);
            // It may be the monotonic clock that has stood still or drifted, and their offsets with it.
            Vec::from_iter(self.others.keys().copied()).into_iter().for_each(|server| self.ask(desk, peers, server));
        }
        let own = *self.own.get_or_insert(desk.now.local_offset());
        let present = *self.steering.get_or_insert(Steering { offset: own, begins_anew: false });
        let others = self.others.iter().filter(|(server, _)| !peers.is_foreign(**server)).map(|(_, offset)| *offset);
        let agreed =
            broken(Rule::OwnClockTrusted).then_some(own).or_else(|| agreed(own, &Vec::from_iter(others), servers));
        let Some(offset) = agreed else { return present };
        let is_overruled = offset != own;
        let was_overruled = self.is_overruled.replace(is_overruled);
        if is_overruled && was_overruled != Some(true) {
            let seconds = own.saturating_sub(offset) as f64 / 1e9;
            tracing::warn!("{}", Self::complaint(seconds));
        } else if !is_overruled && was_overruled == Some(true) {
            tracing::info!("JetStream goes by the clock of this server again");
        }
        let begins_anew = is_overruled && was_overruled.is_none() && present.offset.abs_diff(own) <= TOLERANCE_NS;
        if offset == present.offset { present } else { *self.steering.insert(Steering { offset, begins_anew }) }
    }

    /// For `/healthz`.
    pub(super) fn warning(&self) -> Option<String> {
        let (own, steering) = self.own.zip(self.steering).filter(|_| self.is_overruled == Some(true))?;
        Some(Self::complaint(own.saturating_sub(steering.offset) as f64 / 1e9))
    }

    fn complaint(seconds: f64) -> String {
        format!(
            "JetStream goes by the clocks of the other servers: the one here differs by {seconds:+.1} s; set it right"
        )
    }
}

/// An offset that a majority of so many servers agrees with: the own one if it can be.
fn agreed(own: i64, others: &[i64], servers: usize) -> Option<i64> {
    let all = || [own].into_iter().chain(others.iter().copied());
    all().find(|offset| {
        2 * all().filter(|other| other.abs_diff(*offset) <= TOLERANCE_NS).count() > servers.max(all().count())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_decides() {
        let agreed = |own: i64, others: &[i64], servers| {
            let in_nanos = Vec::from_iter(others.iter().map(|seconds| seconds * 1_000_000_000));
            agreed(own * 1_000_000_000, &in_nanos, servers).map(|nanos| nanos / 1_000_000_000)
        };
        assert_eq!(agreed(1, &[0, 3600], 3), Some(1));
        assert_eq!(agreed(3600, &[0, 1], 3), Some(0));
        assert_eq!(agreed(3600, &[0], 3), None);
        assert_eq!(agreed(3600, &[0, 1], 5), None);
        assert_eq!(agreed(3600, &[], 1), Some(3600));
    }
}
