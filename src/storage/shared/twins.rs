//! Which stream is served when a store has several of one name at the start: *twins*.
//!
//! A server or a client creates a stream again while a missing file or directory hides it, perhaps in another log. Then the
//! file is put back. Or damage takes the record of a deletion. Requests reach only one twin; the others keep their messages
//! for `leat store dump`.
//!
//! **The later twin is served, unless the earlier has a higher [`rank`] and cannot be outdated.**
//!
//! | Twins | The later has | The earlier may be outdated | The other is |
//! |---|---|---|---|
//! | of a cluster, in one log | the higher id | if the later [may have votes](may_have_votes) | set aside for good |
//! | of a cluster, in two logs | the higher number, or else log | likewise, or if their numbers differ | set aside for good |
//! | of no cluster, in one log | the higher id | always | skipped; each start chooses anew |
//! | of no cluster, in two logs | the later time, or else the higher log | if its log was damaged | skipped likewise |

use std::collections::{BTreeMap, BTreeSet};

use super::SharedLog;
use super::places::may_choose;
use crate::base::clock::{Clock, Time};
use crate::storage::log::StreamId;
use crate::storage::replication::GroupId;

/// A stream or channel that no cluster has.
pub(crate) struct LocalStream {
    /// The place of its log among all.
    pub(crate) log: usize,
    pub(crate) of: StreamId,
    /// Names that differ only in the case of letters have one hash, and so one log.
    pub(crate) hash: u64,
    /// When it was created or restored. `None` where the hash chooses the log: the later one is in the higher log then.
    pub(crate) made: Option<Time>,
    pub(crate) name: String,
}

/// A stream, and the log that has it.
type Twin<'a> = (&'a SharedLog, StreamId);

/// The place of a log among all, and its streams of one name by their numbers.
type InLog = (usize, BTreeMap<u64, StreamId>);

/// Leaves each stream of a cluster one twin, and has `warn` tell of the others. `streams_of` lists those of a log by id,
/// each with a key that twins share.
pub(crate) fn set_twins_aside<K: Ord>(
    now: &Clock,
    logs: &mut [SharedLog],
    streams_of: impl Fn(&SharedLog) -> Vec<(K, StreamId, GroupId)>,
    warn: impl Fn(&SharedLog, StreamId),
) {
    let (mut others, mut by_name) = (Vec::new(), BTreeMap::<_, BTreeMap<_, _>>::new());
    for (place, log) in logs.iter_mut().enumerate() {
        // By their groups first: damage may have taken the name of a replica.
        let replicas = log.replicas().map(|(of, group)| (group, of));
        let (_, replicas) = choose(replicas, |&earlier, &later| prevails((log, earlier), (log, later)));
        log.groups.set_aside_at_start(now, &mut log.store, &replicas);
        // No two that are left have votes in one group.
        let streams = streams_of(log);
        let by_key = streams.iter().map(|(key, of, _)| (key, *of));
        // But a replica whose Raft state cannot be decoded may have the later votes of any.
        let is_unreadable = |of| log.store.replica(of).is_some() && log.groups.group_of(of).is_none();
        let (mut served, rest) =
            choose(by_key, |&earlier, &later| rank((log, earlier)) > rank((log, later)) && !is_unreadable(later));
        for (of, group) in streams.iter().filter_map(|(key, _, group)| Some((served.remove(key)?, group))) {
            by_name.entry((group.place, place)).or_default().insert(group.number, of);
        }
        others.extend(replicas.into_iter().chain(rest).map(|of| (place, of)));
    }
    // A stream is created again in the log of its hash, so the later is in the highest log that this may have chosen.
    let by_name = by_name.into_iter().map(|((hash, log), streams)| {
        let recency = (streams.keys().max().copied(), may_choose(hash, log as u16), log);
        (hash, (recency, (log, streams)))
    });
    let (_, elsewhere) =
        choose(
            by_name,
            |(of_held, held), (of_next, next)| {
                if of_held < of_next { all_prevail(logs, held, next) } else { !all_prevail(logs, next, held) }
            },
        );
    for (_, (log, streams)) in elsewhere {
        let SharedLog { store, groups, .. } = &mut logs[log];
        for of in streams.into_values() {
            others.push((log, of));
            if store.replica(of).is_some() {
                groups.set_aside(now, store, of);
            }
        }
    }
    for (log, of) in others {
        let log = &mut logs[log];
        warn(log, of);
        if !log.store.streams.is_set_aside(of) {
            log.groups.set_aside(now, &mut log.store, of);
        }
    }
}

/// Skips the `streams` whose twin in another log has become a replica when the cluster was founded. Returns the rest.
pub(crate) fn skip_twins_of_replicas(
    logs: &mut [SharedLog],
    mut streams: Vec<LocalStream>,
    warn: impl Fn(&SharedLog, StreamId),
) -> Vec<LocalStream> {
    let replicas =
        logs.iter().enumerate().flat_map(|(log, it)| it.replicas().map(move |(_, group)| (group.place, log)));
    let replicas = BTreeSet::from_iter(replicas);
    let is_outranked = |&mut LocalStream { hash, log, .. }: &mut LocalStream| {
        replicas.range((hash, 0)..=(hash, usize::MAX)).next().is_some() && !replicas.contains(&(hash, log))
    };
    for LocalStream { log, of, .. } in streams.extract_if(.., is_outranked) {
        warn(&logs[log], of);
        logs[log].passed_over.insert(of);
    }
    streams
}

/// Leaves each name that no cluster has to one log. `label` begins the warnings.
pub(crate) fn skip_twins_across_logs(label: &str, logs: &mut [SharedLog], streams: Vec<LocalStream>) {
    let mut in_logs = BTreeMap::<_, (Option<Time>, bool)>::new();
    for &LocalStream { log, of, hash, made, .. } in &streams {
        let (latest, has_stored) = in_logs.entry((hash, log)).or_default();
        *latest = made.max(*latest);
        *has_stored |= logs[log].store.has_stored(of);
    }
    let by_age = BTreeSet::from_iter(
        in_logs.into_iter().map(|((hash, log), (made, has_stored))| (hash, (made, log, has_stored))),
    );
    // Damage may have taken the record of the earlier one's deletion.
    let (chosen, _) =
        choose(by_age, |&(_, log, earlier), &(.., later)| earlier && !later && !logs[log].store.was_damaged());
    for LocalStream { log, of, hash, name, .. } in streams.into_iter().filter(|it| chosen[&it.hash].1 != it.log) {
        let ((_, served, has_stored), number) = (chosen[&hash], of.get());
        let dump = format!("to read it, stop the server and run: leat store dump DIR {number} --log {log}");
        let why = match (logs[log].store.has_stored(of), has_stored) {
            (false, _) => format!("it has never had a message, so the one in log {served} is served"),
            (true, true) => format!("both have had messages, so the later one, in log {served}, is served; {dump}"),
            (true, false) => {
                format!("damage may hide its deletion, so the empty one in log {served} is served; {dump}")
            }
        };
        tracing::warn!(
            "{label}: {name:?} is there twice, and stream {number} of log {log} is kept and not served: {why}"
        );
        logs[log].passed_over.insert(of);
    }
}

/// Splits `streams` of no cluster into those that are served and the others. Those of one name are in one log and in the
/// order of their ids, which is that of their age: the creation time of a restored stream is that of its backup.
pub(crate) fn split_twins_within_logs<T, K: Ord>(mut streams: Vec<T>, name: impl Fn(&T) -> K) -> (Vec<T>, Vec<T>) {
    let (served, _) = choose(streams.iter().map(&name).zip(0..), |_, _| false);
    let mut indexes = 0usize..;
    let others = streams.extract_if(.., |stream| indexes.next() != Some(served[&name(stream)])).collect();
    (streams, others)
}

/// Returns one candidate for each key, and the others. Each replaces the one that has its key, unless that `stays` against it.
fn choose<K: Ord, T>(
    candidates: impl IntoIterator<Item = (K, T)>,
    stays: impl Fn(&T, &T) -> bool,
) -> (BTreeMap<K, T>, Vec<T>) {
    let (mut chosen, mut others) = (BTreeMap::new(), Vec::new());
    for (key, next) in candidates {
        let is_refused = chosen.get(&key).is_some_and(|held| stays(held, &next));
        others.extend(if is_refused { Some(next) } else { chosen.insert(key, next) });
    }
    (chosen, others)
}

/// Whether each of the later streams has an earlier twin that prevails.
fn all_prevail(logs: &[SharedLog], (old, earlier): &InLog, (new, later): &InLog) -> bool {
    later
        .iter()
        .all(|(number, &of)| earlier.get(number).is_some_and(|&twin| prevails((&logs[*old], twin), (&logs[*new], of))))
}

fn prevails(earlier: Twin<'_>, later: Twin<'_>) -> bool {
    rank(earlier) > rank(later) && !may_have_votes(later, earlier)
}

/// A replica ranks above a stream that is none, and then one that has had messages above one that has not.
fn rank((log, of): Twin<'_>) -> (bool, bool) {
    (log.store.replica(of).is_some(), log.store.has_stored(of))
}

/// Whether a replica has had other members since its earlier twin. It has the later votes then, and those refill it.
fn may_have_votes((log, of): Twin<'_>, (old, earlier): Twin<'_>) -> bool {
    log.store.replica(of).is_some() && !log.groups.is_alone_since(of, (&old.groups, earlier))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::base::server_id::ServerId;
    use crate::storage::log::{LogId, StoreId};
    use crate::storage::replication::Birth;
    use crate::storage::store::{Options, Store};
    use crate::storage::stream::Config;

    #[test]
    fn the_earlier_twin_is_set_aside_if_the_state_of_one_cannot_be_decoded() {
        let (now, me, group) = (&Clock::at(1), ServerId::of("a"), GroupId { place: 5, number: 9 });
        let create_undecodable = |store: &mut Store| store.create_replica(now, Config::default(), b"", b"?").0;
        for is_earlier in [true, false] {
            let SharedLog { id, mut store, mut groups, .. } =
                SharedLog::new(LogId(0), Store::create(LogId(0), StoreId([1; 16]), Options::default()));
            groups.start(now, &mut store, me);
            let earlier = is_earlier.then(|| create_undecodable(&mut store));
            let sound = groups.create(now, &mut store, group, &[me], Birth::Fresh, Config::default(), b"");
            let undecodable = earlier.unwrap_or_else(|| create_undecodable(&mut store));

            let (mut logs, warned) = ([SharedLog::new(id, store)], RefCell::new(Vec::new()));
            let streams_of =
                |log: &SharedLog| Vec::from_iter(log.store.streams_not_set_aside().map(|of| (group, of, group)));
            set_twins_aside(now, &mut logs, streams_of, |_, of| warned.borrow_mut().push(of));

            let [log] = logs;
            let (first, second) = if is_earlier { (undecodable, sound) } else { (sound, undecodable) };
            assert_eq!(warned.into_inner(), [first]);
            assert_eq!(*log.groups.aside(), BTreeSet::from([first]));
            assert_eq!(Vec::from_iter(log.store.streams_not_set_aside()), [second]);
        }
    }
}
