//! Streams of a cluster whose name is at home in another log.
//!
//! A server creates a stream again that damage hides from it, in the log of its hash, which need not be the one that it had.
//! When the damage is mended, two logs have the name. Commands and frames reach only one of them, so the streams of the
//! other are *strays*. The choice is that between twins in one log: see
//! [`Groups::set_twins_aside`](crate::storage::replication::Groups::set_twins_aside).

use std::collections::BTreeMap;

use super::SharedLog;
use super::places::may_choose;
use crate::base::clock::Clock;
use crate::storage::log::StreamId;
use crate::storage::replication::GroupId;

/// The place of a log among all, and a stream in it.
type Located = (usize, StreamId);

/// A log's streams of one name, by their numbers.
type Namesakes = (usize, BTreeMap<u64, StreamId>);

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
            // Of twins, the later is in the highest log that their hash may have chosen.
            let age =
                |(log, streams): &Namesakes| (streams.keys().max().copied(), may_choose(place, *log as u16), *log);
            if age(&home) < age(&other) {
                std::mem::swap(&mut home, &mut other);
            }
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

/// Whether all of the later streams are poorer twins of earlier ones.
fn gives_way(logs: &[SharedLog], (new, later): &Namesakes, (old, earlier): &Namesakes) -> bool {
    let (new, old) = (&logs[*new], &logs[*old]);
    let rank = |log: &SharedLog, of| (log.store.replica(of).is_some(), log.store.has_stored(of));
    later.iter().all(|(number, &of)| {
        earlier.get(number).is_some_and(|&twin| {
            rank(new, of) < rank(old, twin)
                && (new.store.replica(of).is_none() || new.groups.is_alone_since(of, (&old.groups, twin)))
        })
    })
}
