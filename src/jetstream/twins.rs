//! The streams of JetStream in a store, as the rule for those of one name (`storage/shared/twins.rs`) needs them.

use super::records::KnownStream;
use crate::base::clock::Clock;
use crate::config::jetstream::Options;
use crate::storage::log::{LogId, StreamId};
use crate::storage::replication::GroupId;
use crate::storage::shared::{LocalStream, SharedLog, set_twins_aside, skip_twins_across_logs};
use crate::storage::store::Store;

/// Leaves each stream of a cluster one twin, and each other name one log. Comes before anything else looks at the streams.
pub(crate) fn choose_among_twins(now: &Clock, options: &Options, logs: &mut [SharedLog]) {
    let numbered = |(of, stream): (StreamId, KnownStream)| {
        stream.number.map(|number| (number, of, GroupId { place: stream.place_key(options).hash, number }))
    };
    set_twins_aside(now, logs, |log| streams_of(&log.store).filter_map(numbered).collect(), warn_of_twin);
    let streams = logs.iter().enumerate().flat_map(|(log, SharedLog { store, .. })| {
        let own = streams_of(store).filter(|(_, stream)| stream.number.is_none() && !stream.is_restoring);
        own.map(move |(of, stream)| {
            let (hash, made) = (stream.place_key(options).hash, stream.restored.unwrap_or(stream.created));
            LocalStream { log, of, hash, made: Some(made), name: stream.config.name }
        })
    });
    let streams = streams.collect();
    skip_twins_across_logs("JetStream", logs, streams);
}

fn warn_of_twin(SharedLog { id: LogId(log), store, .. }: &SharedLog, of: StreamId) {
    let meta = store.stream_meta(of).expect("it was found in this store");
    if let Some(KnownStream { account, config, .. }) = KnownStream::decode(meta) {
        let (of, name) = (of.get(), config.name);
        tracing::warn!(
            "JetStream: '{account} > {name}' is there twice: stream {of} of log {log} is set aside; \
             to read it, stop the server and run: leat store dump DIR {of} --log {log}"
        );
    }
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
