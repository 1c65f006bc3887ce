//! From the logs of a store to an instance for each shard.

use std::sync::Arc;

use super::accounts::{Accounts, Ledger};
use super::api::config::stream::StreamConfig;
use super::catalog::{Catalog, place_key};
use super::home::channel_config;
use super::records::KnownStream;
use super::{JetStream, Server};
use crate::clock::Time;
use crate::config::DEFAULT_ACCOUNT;
use crate::config::jetstream::Options;
use crate::log::{Incarnation, LogId};
use crate::shared::{Places, SharedLog};
use crate::streaming;
use crate::subject::OverlapSet;

/// A stream of before.
pub(crate) struct Known {
    /// By what its log is found.
    pub(crate) key: String,
    pub(crate) log: LogId,
    of: Incarnation,
    stream: KnownStream,
}

/// The streams that logs hold. A channel has its subject only if no other stream takes that.
pub(crate) fn known_streams(options: &Options, logs: &[SharedLog]) -> Vec<Known> {
    let known = |log: LogId, of: Incarnation, stream: KnownStream| {
        let key = place_key(options, &stream.account, stream.config.name.as_bytes());
        Known { key: String::from_utf8_lossy(&key).into_owned(), log, of, stream }
    };
    let all = || logs.iter().flat_map(|log| log.store.streams().map(move |of| (log, of)));
    let own = all().filter_map(|(log, of)| {
        let stream = KnownStream::decode(log.store.stream_meta(of)?).filter(|stream| !stream.is_restoring)?;
        Some(known(log.id, of, stream))
    });
    let mut own = own.collect::<Vec<_>>();
    if !options.serves_channels {
        return own;
    }
    let mut taken = OverlapSet::default();
    let of_default = own.iter().filter(|known| known.stream.account == DEFAULT_ACCOUNT);
    let subjects = of_default.flat_map(|known| &known.stream.config.subjects);
    subjects.for_each(|subject| taken.insert(subject.as_bytes()));
    let channels = all().filter_map(|(log, of)| {
        let created = streaming::created_at(log.store.stream_meta(of)?);
        let mut config = channel_config(&log.store, of)?;
        config.subjects.retain(|subject| !taken.overlaps(subject.as_bytes()));
        let account = DEFAULT_ACCOUNT.to_owned();
        Some(known(log.id, of, KnownStream { account, created, config, is_restoring: false, is_channel: true }))
    });
    let channels = channels.collect::<Vec<_>>();
    own.extend(channels);
    own
}

/// A channel of NATS Streaming that is served as a stream.
#[derive(Clone, Debug)]
pub(super) struct KnownChannel {
    log: LogId,
    pub(super) of: Incarnation,
    pub(super) created: Time,
    pub(super) config: StreamConfig,
}

/// Makes the instances, one after the other.
pub(crate) struct Instances<'a> {
    options: Arc<Options>,
    ledger: Ledger,
    places: &'a Arc<Places>,
    known: Vec<Known>,
    channels: Vec<KnownChannel>,
    serves_streaming: bool,
}

impl<'a> Instances<'a> {
    /// `serves_streaming` if there are clients of NATS Streaming too.
    pub(crate) fn new(options: &Options, places: &'a Arc<Places>, known: Vec<Known>, serves_streaming: bool) -> Self {
        let channels = known.iter().filter(|known| known.stream.is_channel).map(|known| {
            let KnownStream { created, ref config, .. } = known.stream;
            KnownChannel { log: known.log, of: known.of, created, config: config.clone() }
        });
        let channels = channels.collect();
        Self {
            options: Arc::new(options.clone()),
            ledger: Ledger::default(),
            places,
            known,
            channels,
            serves_streaming,
        }
    }

    /// The instance of a shard, with its logs.
    pub(crate) fn next(&mut self, shard: u16, logs: &[SharedLog]) -> JetStream {
        let server = Server {
            options: self.options.clone(),
            name: String::new(),
            id: String::new(),
            max_payload: 0,
            accounts: Accounts::new(self.ledger.clone()),
            serves_streaming: self.serves_streaming,
        };
        let is_catalog = shard == super::catalog::CATALOG;
        let catalog = is_catalog.then(|| Catalog::new(self.known.drain(..).map(|known| known.stream)));
        let is_here = |channel: &mut KnownChannel| logs.iter().any(|log| log.id == channel.log);
        let channels = self.channels.extract_if(.., is_here).collect::<Vec<_>>();
        JetStream::new(server, self.places.clone(), shard, logs, catalog, &channels)
    }
}

impl KnownChannel {
    /// Whether it lies in this log.
    pub(super) fn is_in(&self, log: LogId) -> bool {
        self.log == log
    }
}
