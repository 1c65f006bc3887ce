//! Streams that a store has twice.
//!
//! A server of a cluster creates the streams again that a missing file has taken. When the file is put back, one of each
//! pair is *set aside* for good: it keeps its messages for `leat store dump`, and nothing takes it for the stream again.

use std::collections::HashMap;

use super::records::KnownStream;
use crate::base::clock::Clock;
use crate::config::jetstream::Options;
use crate::storage::log::StreamId;
use crate::storage::replication::GroupId;
use crate::storage::shared::{Namesake, SharedLog, pass_over_namesakes, set_strays_aside};
use crate::storage::store::Store;

/// Comes before anything else looks at the streams. The later of two counts, unless only the earlier has had messages.
pub(crate) fn set_twins_aside(now: &Clock, options: &Options, logs: &mut [SharedLog]) {
    let (mut twins, mut left) = (Vec::new(), Vec::new());
    for (log, SharedLog { store, groups, .. }) in logs.iter_mut().enumerate() {
        twins.extend(groups.set_twins_aside(now, store).into_iter().map(|of| (log, of)));
        let rank = |of| (store.replica(of).is_some(), store.has_stored(of), of);
        let mut chosen = HashMap::new();
        for (of, stream) in streams_of(store) {
            let Some(number) = stream.number else { continue };
            let (other, _) =
                chosen.entry(number).or_insert((of, GroupId { place: stream.place_key(options).hash, number }));
            if *other != of {
                twins.push((log, if rank(of) > rank(*other) { std::mem::replace(other, of) } else { of }));
            }
        }
        left.extend(chosen.into_values().map(|(of, group)| ((log, of), group)));
    }
    twins.extend(set_strays_aside(now, logs, left));
    for (log, of) in twins {
        let SharedLog { store, groups, .. } = &mut logs[log];
        let meta = store.stream_meta(of).expect("it was found in this store");
        if let Some(KnownStream { account, config, .. }) = KnownStream::decode(meta) {
            let (of, name) = (of.get(), config.name);
            tracing::warn!(
                "JetStream: '{account} > {name}' is there twice: stream {of} of log {log} is set aside; \
                 to read it, stop the server and run: leat store dump DIR {of} --log {log}"
            );
        }
        if store.replica(of).is_none() {
            groups.set_aside(now, store, of);
        }
    }
}

/// Leaves each name that no cluster has to one log.
pub(crate) fn pass_over_twins(options: &Options, logs: &mut [SharedLog]) {
    let streams = logs.iter().enumerate().flat_map(|(log, SharedLog { store, .. })| {
        let own = streams_of(store).filter(|(_, stream)| stream.number.is_none() && !stream.is_restoring);
        own.map(move |(of, stream)| {
            let (hash, made) = (stream.place_key(options).hash, stream.restored.unwrap_or(stream.created));
            Namesake { log, of, hash, made: Some(made), name: stream.config.name }
        })
    });
    let streams = streams.collect();
    pass_over_namesakes("JetStream", logs, streams);
}

/// What the log calls the stream with this meta; `None` if it is not of JetStream.
pub(crate) fn name_in_meta(meta: &[u8]) -> Option<String> {
    let name = KnownStream::decode(meta).map(|known| format!("stream '{} > {}'", known.account, known.config.name));
    name.or_else(|| (meta == super::cluster::META).then(|| "cluster metadata".to_owned()))
}

/// The streams of JetStream in a store, but for those that are set aside.
pub(super) fn streams_of(store: &Store) -> impl Iterator<Item = (StreamId, KnownStream)> {
    store.streams_not_set_aside().filter_map(|of| Some((of, KnownStream::decode(store.stream_meta(of)?)?)))
}
