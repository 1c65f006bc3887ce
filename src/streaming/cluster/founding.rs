//! How a node comes into a cluster.
//!
//! - A node that hears a member of a cluster joins that cluster, whatever its settings say. So does one that was wiped.
//! - Otherwise a node with `peers` founds one when it hears all of them, and one with `bootstrap` after it has listened
//!   for a while. Of several that could, the one with the lowest id does.
//! - Each founding has an id of its own, so two clusters never merge. When they meet, the one of lower [rank](Hello::rank)
//!   ceases to serve if the other has a leader.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::links::Hello;
use super::to_json;
use crate::base::clock::{Clock, Time};
use crate::base::server_id::ServerId;
use crate::config::streaming::{Clustering, Options};
use crate::storage::log::{StreamId, Urgency};
use crate::storage::replication::GroupId;
use crate::storage::shared::SharedLog;
use crate::storage::store::{Replica, Store};
use crate::streaming::WrongStore;
use crate::streaming::home::channel_of;
use crate::streaming::records::{CHANNEL, ERA, NODE_NAME};

/// What the meta of the service group's replica begins with. The [`Founding`] follows.
const META: &[u8] = b"stan cluster\0";

/// A cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Founding {
    time: Time,
    id: u32,
    /// The first members, the founder first.
    pub(super) nodes: Vec<String>,
}

/// Where a node stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Standing {
    Outside {
        may_found: bool,
    },
    Member {
        founding: Founding,
        /// Those of the first members. Empty unless the sender was one of them, and has run since.
        boots: Vec<u64>,
    },
}

impl Founding {
    pub(super) fn group(&self) -> GroupId {
        GroupId::meta(self.id)
    }

    pub(super) fn meta(&self) -> Vec<u8> {
        [META, &to_json(self)].concat()
    }

    fn of(store: &Store, of: StreamId) -> Option<Self> {
        serde_json::from_slice(store.stream_meta(of)?.strip_prefix(META)?).ok()
    }
}

impl Standing {
    pub(super) fn founding(&self) -> Option<&Founding> {
        if let Self::Member { founding, .. } = self { Some(founding) } else { None }
    }
}

/// What the logs of a node hold at its start.
#[derive(Debug, Default)]
pub(in crate::streaming) struct Found {
    /// The replica of the service group.
    pub(super) replica: Option<(StreamId, Founding)>,
    /// The channels that have groups, with their numbers.
    pub(super) replicated: BTreeSet<(u64, String)>,
    /// Those from before the cluster.
    pub(super) own: Vec<String>,
}

impl Found {
    pub(in crate::streaming) fn in_logs(logs: &[SharedLog]) -> Self {
        let mut found = Self::default();
        for log in logs {
            let name_of = |of| log.store.stream_meta(of).and_then(channel_of);
            for (of, group) in log.replicas() {
                match name_of(of) {
                    Some(name) => _ = found.replicated.insert((group.number, name)),
                    None => found.replica = Founding::of(&log.store, of).map(|it| (of, it)).or(found.replica),
                }
            }
            found.own.extend(log.unreplicated().filter_map(name_of));
        }
        found
    }
}

/// What the log calls the stream with this meta; `None` if it is not of NATS Streaming.
pub(crate) fn name_in_meta(meta: &[u8]) -> Option<String> {
    let name = channel_of(meta).map(|name| format!("channel {name:?}"));
    name.or_else(|| meta.starts_with(META).then(|| "the list of channels and clients".to_owned()))
}

/// Refuses a store that a server with these options would serve in part, or apart from its cluster.
pub(crate) fn check_store(options: Option<&Options>, logs: &[SharedLog]) -> Result<(), WrongStore> {
    let found = Found::in_logs(logs);
    let Some(clustering) = options.and_then(|options| options.clustering.as_ref()) else {
        return if found.replica.is_some() || !found.replicated.is_empty() { Err(WrongStore::OfNode) } else { Ok(()) };
    };
    let metas = logs.iter().flat_map(|log| log.store.streams().filter_map(|of| log.store.stream_meta(of)));
    if metas.into_iter().any(|meta| !meta.is_empty() && !meta.starts_with(CHANNEL) && !meta.starts_with(META)) {
        Err(WrongStore::OfJetStream)
    } else if !found.own.is_empty() && found.replica.is_none() && !(clustering.bootstrap && clustering.peers.is_empty())
    {
        Err(WrongStore::OfSingleServer)
    } else {
        Ok(())
    }
}

/// Who a node is. Each log has a copy, so that the loss of one is noticed, and takes no name along.
#[derive(Debug)]
pub(in crate::streaming) struct Identity {
    pub(in crate::streaming) name: String,
    /// A random number that a store keeps for as long as it shows no sign of having lost anything.
    pub(super) era: u64,
}

impl Identity {
    /// `sets` are those of the logs. A store with replicas keeps its name, since their votes are of that node.
    pub(in crate::streaming) fn open(
        now: &Clock,
        clustering: &Clustering,
        logs: &mut [SharedLog],
        sets: &[StreamId],
        added: usize,
    ) -> Self {
        let copies = |key| logs.iter().zip(sets).map(move |(log, set)| log.store.value(*set, key));
        let replicas = logs.iter().flat_map(|log| log.store.streams().filter_map(|of| log.store.replica(of)));
        let signs_of_loss = Vec::from_iter(replicas.map(Replica::may_have_lost));
        let stored = copies(NODE_NAME).flatten().next().map(|name| String::from_utf8_lossy(name).into_owned());
        let name = match (stored, clustering.node_id.clone()) {
            (Some(stored), Some(given)) if stored != given && !signs_of_loss.is_empty() => {
                tracing::warn!(
                    "STREAM: The store is that of node {stored:?}, so the node id {given:?} has no effect; \
                     remove the setting, or start with an empty store"
                );
                stored
            }
            (_, Some(name)) | (Some(name), None) => name,
            (None, None) => std::iter::repeat_with(fastrand::alphanumeric).take(22).collect(),
        };
        // A store without replicas may be an image from before the node has joined.
        let is_sound = !signs_of_loss.is_empty()
            && !signs_of_loss.contains(&true)
            && logs.iter().all(|log| !log.store.was_damaged());
        // The logs that this start has added have had nothing to lose.
        let eras = copies(ERA).take(logs.len() - added);
        let era = eras.reduce(|one, other| one.filter(|_| one == other)).flatten().filter(|_| is_sound);
        let era = era.and_then(|era| era.try_into().ok()).map_or_else(|| fastrand::u64(..), u64::from_le_bytes);
        for (SharedLog { store, .. }, set) in logs.iter_mut().zip(sets) {
            for (key, value) in [(NODE_NAME, name.as_bytes()), (ERA, &era.to_le_bytes())] {
                if store.value(*set, key) != Some(value) {
                    store.put(now, *set, key, value, Urgency::Now).expect("a home has its set");
                }
            }
        }
        Self { name, era }
    }
}

/// The configured peers that have not been heard.
pub(super) fn missing_peers<'a>(
    clustering: &'a Clustering,
    own: &'a str,
    heard: impl Iterator<Item = &'a Hello> + Clone,
) -> impl Iterator<Item = &'a String> {
    clustering.peers.iter().filter(move |peer| *peer != own && heard.clone().all(|hello| hello.name != **peer))
}

/// The standing that a node which is outside takes next, if it becomes a member.
pub(super) fn enter<'a>(
    now: &Clock,
    clustering: &'a Clustering,
    (own, has_listened): (&'a Hello, bool),
    heard: impl Iterator<Item = &'a Hello> + Clone,
) -> Option<(Founding, Vec<u64>)> {
    let best = heard.clone().max_by_key(|hello| (hello.has_leader, hello.rank()));
    if let Some(founding) = best.and_then(|hello| hello.standing.founding()) {
        let is_only = heard.clone().filter_map(|hello| hello.standing.founding()).all(|other| other == founding);
        let boots = heard.filter_map(|hello| match &hello.standing {
            Standing::Member { founding: of, boots } if of == founding && boots.contains(&own.boot) => Some(boots),
            _ => None,
        });
        let boots = boots.last().cloned().unwrap_or_default();
        // One without a leader may be what is left of an earlier cluster.
        let is_certain = has_listened && is_only || !boots.is_empty() || best.is_some_and(|hello| hello.has_leader);
        return is_certain.then(|| (founding.clone(), boots));
    }
    let may_found = |hello: &&Hello| hello.standing == Standing::Outside { may_found: true };
    let founder = heard.clone().chain([own]).filter(may_found).min_by_key(|hello| ServerId::of(&hello.name))?;
    let peers = heard.clone().filter(|hello| clustering.peers.contains(&hello.name));
    let (nodes, boots): (Vec<_>, _) = [own].into_iter().chain(peers).map(|it| (it.name.clone(), it.boot)).unzip();
    let is_ready = missing_peers(clustering, &own.name, heard).next().is_none() && (nodes.len() > 1 || has_listened);
    (founder == own && is_ready).then(|| (Founding { time: now.time(), id: fastrand::u32(1..), nodes }, boots))
}
