//! Mirrors and sources across a leafnode connection: every message arrives once and in order, and a work queue or an
//! interest stream gives one up only when it is copied.
//!
//! Two servers of this program would agree even where both are wrong, so each test runs three ways: Leat from Leat, Leat
//! from the reference, and the reference from Leat. Where the reference copies only after one of its long timeouts, that
//! way is a test of its own, which is ignored.

mod backups;
mod changes;
mod exports;
mod fleets;
mod memory;
mod outages;
mod servers;
mod settings;
mod updates;

use serde_json::{Value, json};

use self::servers::{Pair, Site, Way};
use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::support::side_by_side;

const LEAT_FROM_LEAT: Way = Way { copier: Leat(1), origin: Leat(2) };
const LEAT_FROM_REFERENCE: Way = Way { copier: Leat(2), origin: Reference };
const REFERENCE_FROM_LEAT: Way = Way { copier: Reference, origin: Leat(1) };

const RETENTIONS: [&str; 3] = ["limits", "workqueue", "interest"];

fn three_ways(test: impl Fn(Way) + Sync) {
    side_by_side([LEAT_FROM_LEAT, LEAT_FROM_REFERENCE, REFERENCE_FROM_LEAT], test);
}

fn where_leat_copies(test: impl Fn(Way) + Sync) {
    side_by_side([LEAT_FROM_LEAT, LEAT_FROM_REFERENCE], test);
}

/// A stream of the origin as a mirror or a source names it, with these members beside.
fn external(name: &str, more: &Value) -> Value {
    let mut origin = json!({"name": name, "external": {"api": "$JS.origin.API"}});
    more.as_object().into_iter().flatten().for_each(|(key, value)| origin[key] = value.clone());
    origin
}

/// The subjects of messages with these numbers.
fn numbered(prefix: &str, numbers: impl IntoIterator<Item = u64>) -> Vec<String> {
    numbers.into_iter().map(|number| format!("{prefix}.{number}")).collect()
}

/// For each of some retentions two streams, `M-<retention>` and `S-<retention>`, with a mirror and a source of the same
/// names.
struct Streams(Vec<(String, &'static str)>);

impl Streams {
    /// Creates the streams at the origin.
    fn create(origin: &mut Site, retentions: &[&'static str]) -> Self {
        let names = retentions.iter().flat_map(|kept| ["M", "S"].map(|kind| (format!("{kind}-{kept}"), *kept)));
        let streams = Self(names.collect());
        streams.0.iter().for_each(|(name, retention)| origin.create(name, retention));
        streams
    }

    /// Creates their copies, with these members in each mirror or source.
    fn copy(&self, copier: &mut Site, more: &Value) {
        for (name, _) in &self.0 {
            let origin = external(name, more);
            let config = if name.starts_with('M') { json!({"mirror": origin}) } else { json!({"sources": [origin]}) };
            copier.copy(name, config);
        }
    }

    /// Creates streams and copies, and waits until these have their consumers.
    fn joined(pair: &mut Pair, retentions: &[&'static str]) -> Self {
        let streams = Self::create(&mut pair.origin, retentions);
        streams.copy(&mut pair.copier, &Value::Null);
        streams.names().for_each(|name| pair.copier.await_joined(name));
        streams
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    fn publish(&self, origin: &mut Site, numbers: std::ops::RangeInclusive<u64>) {
        self.names().for_each(|name| origin.publish(&numbered(name, numbers.clone())));
    }

    /// Waits until each copy has exactly the messages up to `last`, and the origins have let go of those that they may.
    fn await_copied(&self, pair: &mut Pair, last: u64) {
        for (name, retention) in &self.0 {
            pair.copier.await_subjects(name, &numbered(name, 1..=last));
            pair.origin.await_messages(name, if *retention == "limits" { last } else { 0 });
        }
    }
}

#[test]
fn streams_of_every_retention_are_copied_up_and_down() {
    three_ways(|way| {
        for mut pair in [Pair::start(way), Pair::collecting(way)] {
            let streams = Streams::joined(&mut pair, &RETENTIONS);
            streams.publish(&mut pair.origin, 1..=5);
            streams.await_copied(&mut pair, 5);
        }
    });
}

#[test]
fn a_work_queue_with_more_than_may_be_unacknowledged_is_emptied() {
    const COUNT: u64 = 2500;
    three_ways(|way| {
        let mut pair = Pair::start(way);
        let streams = Streams::create(&mut pair.origin, &["workqueue"]);
        streams.publish(&mut pair.origin, 1..=COUNT);
        streams.copy(&mut pair.copier, &Value::Null);
        for name in streams.names() {
            pair.origin.await_messages(name, 0);
            pair.copier.await_messages(name, COUNT);
        }
    });
}
