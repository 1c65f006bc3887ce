//! Streams and channels without replicas whose name is in several logs.
//!
//! Clients create again what an empty log directory hides from them, and that may go to another log. Requests reach only
//! one log, so those of the others are *passed over*. Nothing records that: each start chooses anew.

use std::collections::{BTreeSet, HashMap};

use super::SharedLog;
use crate::base::clock::Time;
use crate::storage::log::StreamId;

/// A stream or channel that no cluster has.
pub(crate) struct Namesake {
    /// The place of its log among all.
    pub(crate) log: usize,
    pub(crate) of: StreamId,
    /// Names that differ only in the case of letters have one hash, and so one log.
    pub(crate) hash: u64,
    /// When it was created or restored. `None` where the hash chooses the log: the later one is in the higher log then.
    pub(crate) made: Option<Time>,
    pub(crate) name: String,
}

/// Chooses one log for each name: that of the later stream, unless only the earlier has had messages.
/// `label` begins the warnings.
pub(crate) fn pass_over_namesakes(label: &str, logs: &mut [SharedLog], streams: Vec<Namesake>) {
    let mut has_stored = HashMap::<_, bool>::new();
    let mut latest = HashMap::new();
    for Namesake { log, of, hash, made, .. } in &streams {
        latest.entry((*hash, *log)).and_modify(|latest| *latest = Option::max(*latest, *made)).or_insert(*made);
        *has_stored.entry((*hash, *log)).or_default() |= logs[*log].store.has_stored(*of);
    }
    let mut chosen = HashMap::new();
    for (_, log, hash) in BTreeSet::from_iter(latest.into_iter().map(|((hash, log), made)| (made, log, hash))) {
        let earlier = chosen.entry(hash).or_insert(log);
        // Damage may have taken the record of the earlier one's deletion.
        if has_stored[&(hash, log)] || !has_stored[&(hash, *earlier)] || logs[*earlier].store.was_damaged() {
            *earlier = log;
        }
    }
    for Namesake { log, of, hash, name, .. } in streams.into_iter().filter(|it| chosen[&it.hash] != it.log) {
        let (served, number) = (chosen[&hash], of.get());
        let dump = format!("to read it, stop the server and run: leat store dump DIR {number} --log {log}");
        let why = match (logs[log].store.has_stored(of), has_stored[&(hash, served)]) {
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
