//! From the logs of a store to an instance for each shard.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::accounts::{Accounts, Ledger};
use super::api::config::origins::shared_deliver_subjects;
use super::catalog::{CATALOG, Catalog};
use super::cluster::{Cluster, FenceCount, Fences, Membership};
use super::home::channel_config;
use super::records::KnownStream;
use super::twins::streams_of;
use super::{JetStream, Server};
use crate::base::subject::OverlapSet;
use crate::config::DEFAULT_ACCOUNT;
use crate::config::jetstream::Options;
use crate::storage::log::{LogId, StreamId};
use crate::storage::shared::{PlaceKey, Places, SharedLog, split_twins_within_logs};
use crate::streaming;

/// A stream of before.
#[derive(Clone)]
pub(crate) struct Known {
    pub(crate) key: PlaceKey,
    pub(crate) log: LogId,
    pub(crate) of: StreamId,
    pub(crate) stream: KnownStream,
}

/// The streams that logs hold. A channel has its subject only if no other stream takes that.
pub(crate) fn known_streams(options: &Options, logs: &[SharedLog]) -> Vec<Known> {
    let known = |log, of, stream: KnownStream| Known { key: stream.place_key(options), log, of, stream };
    let all = || logs.iter().flat_map(|log| log.store.streams().map(move |of| (log, of)));
    let own = logs.iter().flat_map(|log| {
        let streams =
            streams_of(&log.store).filter(|(of, stream)| !stream.is_restoring && !log.passed_over.contains(of));
        streams.map(|(of, stream)| known(log.id, of, stream))
    });
    // Those of a cluster are told apart by their numbers.
    let (numbered, own): (Vec<_>, Vec<_>) = own.partition(|known| known.stream.number.is_some());
    let (mut own, older) =
        split_twins_within_logs(own, |it| (it.stream.account.clone(), it.stream.config.name.clone()));
    older.into_iter().for_each(warn_of_older);
    own.extend(numbered);
    if !options.serves_channels {
        return own;
    }
    let mut taken = OverlapSet::default();
    let of_default = own.iter().filter(|known| known.stream.account == DEFAULT_ACCOUNT);
    let subjects = of_default.flat_map(|known| &known.stream.config.subjects);
    subjects.for_each(|subject| taken.insert(subject.as_bytes()));
    let channels = all().filter(|(log, of)| !log.passed_over.contains(of)).filter_map(|(log, of)| {
        let created = streaming::created_at(log.store.stream_meta(of)?);
        let mut config = channel_config(&log.store, of)?;
        config.subjects.retain(|subject| !taken.overlaps(subject.as_bytes()));
        let account = DEFAULT_ACCOUNT.to_owned();
        Some(known(log.id, of, KnownStream { account, created, config, is_channel: true, ..KnownStream::default() }))
    });
    let channels = channels.collect::<Vec<_>>();
    own.extend(channels);
    own
}

/// The hashes and logs of the streams that [`known_streams`] leaves out. A replica among them goes on with its restore.
pub(crate) fn restoring_streams(options: &Options, logs: &[SharedLog]) -> impl Iterator<Item = (u64, LogId)> {
    logs.iter().flat_map(move |log| {
        let restoring = streams_of(&log.store).filter(|(_, stream)| stream.is_restoring);
        restoring.map(move |(_, stream)| (stream.place_key(options).hash, log.id))
    })
}

fn warn_of_older(Known { log, of, stream, .. }: Known) {
    let (of, log, account, name) = (of.get(), log.0, stream.account, stream.config.name);
    tracing::warn!(
        "JetStream: an older stream '{account} > {name}' is kept and not served: a newer one has its name; \
         to read it, stop the server and run: leat store dump DIR {of} --log {log}"
    );
}

/// The streams that have their names, each with the deliver subjects that another stream of its account has too. Those
/// come from an import or an earlier version: the catalog allows no new ones.
pub(super) type Named = HashMap<(LogId, StreamId), HashSet<String>>;

fn named(known: &[Known]) -> Named {
    let mut accounts = HashMap::<&str, Vec<&Known>>::new();
    known.iter().for_each(|known| accounts.entry(&known.stream.account).or_default().push(known));
    let mut named = Named::new();
    for (account, streams) in accounts {
        let shared = shared_deliver_subjects(streams.iter().map(|known| &known.stream.config));
        for Known { log, of, stream: KnownStream { config, .. }, .. } in streams {
            let own: HashSet<_> =
                config.deliver_subjects().filter(|it| shared.contains(it)).map(str::to_owned).collect();
            for subject in &own {
                tracing::warn!(
                    "JetStream: {account} > {} copies nothing through {subject}: another stream has that deliver subject; \
                     give each its own",
                    config.name,
                );
            }
            named.insert((*log, *of), own);
        }
    }
    named
}

/// Makes the instances, one after the other.
pub(crate) struct Instances<'a> {
    options: Arc<Options>,
    ledger: Ledger,
    fence_count: FenceCount,
    places: &'a Arc<Places>,
    known: Vec<Known>,
    named: Named,
    /// Those of NATS Streaming that are served as streams.
    channels: Vec<Known>,
    serves_streaming: bool,
    /// As the catalog's shard has found it, which is the first.
    membership: Membership,
}

impl<'a> Instances<'a> {
    /// `serves_streaming` if there are clients of NATS Streaming too.
    pub(crate) fn new(options: &Options, places: &'a Arc<Places>, known: Vec<Known>, serves_streaming: bool) -> Self {
        let channels = known.iter().filter(|known| known.stream.is_channel).cloned().collect();
        Self {
            options: Arc::new(options.clone()),
            ledger: Ledger::default(),
            fence_count: FenceCount::default(),
            places,
            named: named(&known),
            known,
            channels,
            serves_streaming,
            membership: Membership::default(),
        }
    }

    /// The instance of a shard, with its logs.
    pub(crate) fn next(&mut self, shard: u16, logs: &[SharedLog]) -> JetStream {
        let central = (shard == CATALOG).then(|| {
            let cluster = Cluster::open(&logs[0], self.known.iter().map(|known| &known.stream), &self.options);
            self.membership = cluster.membership().clone();
            let own = self.known.drain(..).map(|known| known.stream).filter(|stream| stream.number.is_none());
            (Catalog::new(own.map(|stream| (stream.account, stream.config))), cluster)
        });
        let server = Server {
            options: self.options.clone(),
            id: String::new(),
            name: String::new(),
            system_account: None,
            max_payload: 0,
            has_scoped_acks: false,
            policies: Arc::default(),
            budget: Arc::default(),
            accounts: Accounts::new(self.ledger.clone()),
            serves_streaming: self.serves_streaming,
            membership: self.membership.clone(),
            alternates: Default::default(),
            stream_numbers: Default::default(),
            fences: Fences::new(self.fence_count.clone()),
        };
        let is_here = |channel: &mut Known| logs.iter().any(|log| log.id == channel.log);
        let channels = self.channels.extract_if(.., is_here).collect::<Vec<_>>();
        JetStream::new(server, self.places.clone(), shard, logs, central, &self.named, &channels)
    }
}
