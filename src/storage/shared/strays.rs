//! Streams of a cluster whose name is at home in another log.
//!
//! A server creates a stream again that damage hides from it, and does so in a higher log if logs were added since the
//! first time. When the damage is mended, two logs have the name. Commands and frames reach only one of them, so the
//! streams of the other are *strays*. The choice is that between twins in one log: see
//! [`Groups::set_twins_aside`](crate::storage::replication::Groups::set_twins_aside).

use std::collections::BTreeMap;

use super::SharedLog;
use crate::base::clock::Clock;
use crate::storage::log::Incarnation;
use crate::storage::replication::GroupId;

/// The place of a log among all, and a stream in it.
type Located = (usize, Incarnation);

/// A log's streams of one name, by their numbers.
type Namesakes = (usize, BTreeMap<u64, Incarnation>);

/// Returns the strays among `streams`, which have no twins in their own logs. Those that are replicas are set aside.
pub(crate) fn set_strays_aside(now: &Clock, logs: &mut [SharedLog], streams: Vec<(Located, GroupId)>) -> Vec<Located> {
    let mut by_name = BTreeMap::<(u64, usize), BTreeMap<_, _>>::new();
    for ((log, of), GroupId { place, number }) in streams {
        by_name.entry((place, log)).or_default().insert(number, of);
    }
    let (mut homes, mut strays) = (BTreeMap::<u64, Namesakes>::new(), Vec::new());
    for ((place, log), streams) in by_name {
        let mut home = (log, streams);
        if let Some(mut other) = homes.remove(&place) {
            if gives_way(logs, &home, &other) {
                std::mem::swap(&mut home, &mut other);
            }
            strays.extend(other.1.values().map(|of| (other.0, *of)));
        }
        homes.insert(place, home);
    }
    for (log, of) in &strays {
        let SharedLog { store, groups, .. } = &mut logs[*log];
        if store.replica(*of).is_some() {
            groups.set_aside(now, store, *of);
        }
    }
    strays
}

/// Whether all that the higher log has are poorer twins of streams in the lower one.
fn gives_way(logs: &[SharedLog], (higher, later): &Namesakes, (lower, earlier): &Namesakes) -> bool {
    let (higher, lower) = (&logs[*higher], &logs[*lower]);
    let rank = |log: &SharedLog, of| (log.store.replica(of).is_some(), log.store.has_stored(of));
    later.iter().all(|(number, &of)| {
        earlier.get(number).is_some_and(|&twin| {
            rank(higher, of) < rank(lower, twin)
                && (higher.store.replica(of).is_none() || higher.groups.is_alone_since(of, (&lower.groups, twin)))
        })
    })
}
