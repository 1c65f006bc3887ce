//! Streams that a log has twice.
//!
//! A server of a cluster creates the streams again that a missing file has taken. When the file is put back, one of each
//! pair is *set aside* for good: it keeps its messages for `leat store dump`, and nothing takes it for the stream again.

use std::collections::HashMap;

use super::records::KnownStream;
use crate::base::clock::Clock;
use crate::storage::log::Incarnation;
use crate::storage::shared::SharedLog;
use crate::storage::store::Store;
use crate::storage::stream::Config;

/// Before the meta of such a stream, if it is no replica.
const SET_ASIDE: &[u8] = b"jetstream twin\0";

/// Comes before anything else looks at the streams of a log. The later of two counts, unless only the earlier has had messages.
pub(crate) fn set_twins_aside(now: &Clock, SharedLog { id, store, groups, .. }: &mut SharedLog) {
    let mut twins = groups.set_twins_aside(now, store);
    let rank = |of| (store.replica(of).is_some(), store.has_stored(of), of);
    let mut chosen = HashMap::new();
    for (of, number) in streams_of(store).filter_map(|(of, stream)| Some((of, stream.number?))) {
        let other = chosen.entry(number).or_insert(of);
        if *other != of {
            twins.push(if rank(of) > rank(*other) { std::mem::replace(other, of) } else { of });
        }
    }
    for of in twins {
        let (stream, meta) = store.stream(of).zip(store.stream_meta(of)).expect("it was found in this store");
        if let Some(KnownStream { account, config, .. }) = KnownStream::decode(meta) {
            let (of, log, name) = (of.get(), id.0, config.name);
            tracing::warn!("JetStream: '{account} > {name}' is there twice: stream {of} of log {log} is set aside");
        }
        if store.replica(of).is_none() {
            let (config, meta) = (Config { max_age: None, ..stream.config().clone() }, [SET_ASIDE, meta].concat());
            store.update_stream(now, of, config, &meta).expect("a stream without a group can be updated");
        }
    }
}

/// The streams of JetStream in a store, but for those that are set aside.
pub(super) fn streams_of(store: &Store) -> impl Iterator<Item = (Incarnation, KnownStream)> {
    let streams = store.streams().filter(|of| store.replica(*of).is_none_or(|replica| !replica.is_set_aside()));
    streams.filter_map(|of| Some((of, KnownStream::decode(store.stream_meta(of)?)?)))
}
