//! How a server comes into a cluster, or finds that it is the only one with JetStream.
//!
//! Servers tell each other their [`Standing`] whenever it changes, and each acts on the latest that it has heard.
//!
//! - A server that meets a member of a cluster joins that cluster.
//! - Otherwise the server with the lowest id proposes one, once all its routes and gateways have answered. Each of the
//!   others promises to it, if its own have answered too and it sees the same servers. With all promises the
//!   founder creates the meta group. Nobody does either while a route has met a cluster: its members may be slow to dial.
//! - A promise is flushed before it is told, and holds until the founder has given up. So no server helps to found two
//!   clusters.
//! - A server serves alone if its routes lead to no other JetStream and it expects none, or if its store is from such a
//!   time. The setting `standalone` says whether it does; without that, the roster. It goes on
//!   until the cluster is founded, unless it meets another one that does. If it has never met its routes it first
//!   [waits](super::confirmation) for them: its store may be an old copy of a member's.

use serde::{Deserialize, Serialize};

use super::peers::Peers;
use super::{META, Mode};
use crate::base::clock::{Clock, Tick};
use crate::base::server_id::ServerId;
use crate::config::jetstream::Options;
use crate::shard::service::Roster;
use crate::storage::log::Pending;
use crate::storage::replication::{Birth, GroupId};
use crate::storage::shared::{LocalValue, MetaReplica, SharedLog};
use crate::storage::store::Store;

/// The [`Record`], in log 0.
const RECORD: LocalValue = LocalValue(b"jetstream founding");

/// How long the roster must be unchanged before anything is concluded from it: a route that has answered tells of
/// further servers, and those take a moment to connect.
const SETTLE_NS: i64 = 100_000_000;

/// Where a server stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Standing {
    Outside {
        /// It serves unless it meets a member, or another one like it.
        may_serve_alone: bool,
        promise: Option<Promise>,
    },
    Member {
        cluster: u32,
        /// The first members with their boot ids, the founder first. Empty unless the sender was one of them, and has
        /// run since.
        founders: Vec<(ServerId, u64)>,
    },
}

/// A cluster that is being founded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Promise {
    cluster: u32,
    /// In the order of their ids, so the founder is the first.
    servers: Vec<ServerId>,
}

/// What outlasts a restart. The id of the cluster is in that of the meta group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    has_served_alone: bool,
    promise: Option<Promise>,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Founding {
    record: Record,
    /// Of the record: the standing is not told before.
    unflushed: Pending,
    standing: Standing,
    /// The other servers of the roster.
    others: Vec<ServerId>,
    have_all_answered: bool,
    /// It does not serve alone yet, although it may.
    awaits_routes: bool,
    has_met_others: bool,
    /// The setting.
    is_standalone: Option<bool>,
    expects_others: bool,
    /// A route has met a cluster, and the setting does not overrule that.
    expects_cluster: bool,
    /// The log says why it waits although all routes have answered.
    has_explained: bool,
    /// When the roster will have been unchanged for long enough.
    settles: Option<Tick>,
}

impl Founding {
    /// `cluster` is that of the store's meta group. `has_streams` if the store has some from outside of a cluster.
    pub(super) fn open(store: &Store, cluster: Option<u32>, has_streams: bool, options: &Options) -> Self {
        let is_standalone = options.is_standalone;
        let awaits_servers = Self::awaits_servers(options);
        let record: Record = RECORD.get(store).and_then(|it| serde_json::from_slice(it).ok()).unwrap_or_default();
        let standing = match cluster {
            Some(cluster) => Standing::Member { cluster, founders: Vec::new() },
            None => Standing::Outside {
                may_serve_alone: !awaits_servers || has_streams || record.has_served_alone,
                promise: record.promise.clone(),
            },
        };
        Self {
            awaits_routes: awaits_servers && !record.has_served_alone,
            record,
            unflushed: Pending::NONE,
            standing,
            others: Vec::new(),
            have_all_answered: false,
            has_met_others: false,
            is_standalone,
            expects_others: false,
            expects_cluster: false,
            has_explained: false,
            settles: None,
        }
    }

    /// For a store with streams that others may have a better copy of.
    pub(super) fn never_serve_alone(&mut self) {
        if let Standing::Outside { may_serve_alone, .. } = &mut self.standing {
            *may_serve_alone = false;
        }
        (self.is_standalone, self.has_explained) = (Some(false), true);
    }

    /// Whether the configuration names other servers that may have JetStream.
    pub(super) fn awaits_servers(options: &Options) -> bool {
        options.awaits_servers || options.is_clustered && options.is_standalone == Some(false)
    }

    pub(super) fn cease_to_await_routes(&mut self) {
        self.awaits_routes = false;
    }

    pub(super) fn roster_changed(&mut self, now: &Clock, roster: &Roster) {
        self.others = roster.peers.iter().map(|peer| peer.id).collect();
        self.have_all_answered = roster.have_all_answered;
        self.expects_others =
            self.is_standalone.map_or(roster.expects_peers || roster.may_be_seed, |is_standalone| !is_standalone);
        self.expects_cluster = roster.expects_peers && self.expects_others;
        self.has_met_others |= !self.others.is_empty();
        self.settles = Some(now.tick() + SETTLE_NS);
    }

    /// The other servers with JetStream to which there is a route or a gateway.
    pub(super) fn others(&self) -> &[ServerId] {
        &self.others
    }

    /// Whether the server is outside, and may have or get streams of its own.
    pub(super) fn may_serve_alone(&self) -> bool {
        matches!(self.standing, Standing::Outside { may_serve_alone: true, .. })
    }

    /// When [`Founding::review`] is due although nothing happens.
    pub(super) fn deadline(&self) -> Option<Tick> {
        self.settles
    }

    /// What may be told to others; `None` while it is being flushed.
    pub(super) fn standing(&self, store: &Store) -> Option<&Standing> {
        store.commits.is_flushed(self.unflushed).then_some(&self.standing)
    }

    pub(super) fn mode<'a>(&self, mut others: impl Iterator<Item = &'a Standing>) -> Mode {
        let is_waiting = |standing: &Standing| matches!(standing, Standing::Outside { may_serve_alone: false, .. });
        match self.standing {
            Standing::Member { .. } => Mode::Clustered,
            Standing::Outside { may_serve_alone: true, .. } if !self.awaits_routes && others.all(is_waiting) => {
                Mode::Standalone
            }
            Standing::Outside { .. } => Mode::Undecided,
        }
    }

    /// Takes the next step. If that is into a cluster, it creates the replica and returns the id of the cluster.
    pub(super) fn review(
        &mut self,
        now: &Clock,
        log: &mut SharedLog,
        replica: &mut MetaReplica,
        peers: &Peers,
    ) -> Option<u32> {
        self.settles.take_if(|settles| *settles <= now.tick());
        let Standing::Outside { may_serve_alone, .. } = self.standing else { return None };
        let is_ready = self.have_all_answered && self.settles.is_none();
        let are_all_heard = is_ready && self.others.iter().all(|id| peers.hello(*id).is_some());
        self.awaits_routes &= !are_all_heard;
        if let Some((cluster, founders)) = self.join(peers).or_else(|| self.found(peers)) {
            let (servers, birth): (Vec<_>, _) = if founders.is_empty() {
                (members(peers).filter(|(_, of, _)| *of == cluster).map(|(id, ..)| id).collect(), Birth::Late)
            } else {
                (founders.iter().map(|(id, _)| *id).collect(), Birth::Fresh)
            };
            self.standing = Standing::Member { cluster, founders };
            replica.join(now, log, (GroupId::meta(cluster), META), &servers, birth);
            // Behind the replica in the log, so the membership is not told before that is flushed.
            self.save(now, &mut log.store, Record::default());
            return Some(cluster);
        }
        let is_first = is_ready && !self.has_met_others && self.record.promise.is_none();
        let is_lone = is_first && !self.expects_others;
        let is_waiting = is_first && !is_lone || are_all_heard && self.expects_cluster;
        if is_waiting && !may_serve_alone && !std::mem::replace(&mut self.has_explained, true) {
            tracing::warn!(
                "JetStream waits for the other servers of its cluster; if this is the only one, set jetstream {{ standalone: true }}. \
                 That also founds a new cluster in place of one that is gone"
            );
        }
        let promise = self.next_promise(peers, is_ready && !self.expects_cluster);
        let record = Record { has_served_alone: self.record.has_served_alone || is_lone, promise };
        self.standing =
            Standing::Outside { may_serve_alone: may_serve_alone || is_lone, promise: record.promise.clone() };
        if record != self.record {
            self.save(now, &mut log.store, record);
        }
        None
    }

    /// The cluster that another server is a member of, and its founders if this process is one.
    fn join(&self, peers: &Peers) -> Option<(u32, Vec<(ServerId, u64)>)> {
        let promised = self.record.promise.as_ref().map(|promise| promise.cluster);
        let (_, cluster, _) = members(peers).min_by_key(|(_, cluster, _)| Some(*cluster) != promised)?;
        let own = (peers.me, peers.boot);
        let founded = members(peers).find(|(_, of, founders)| *of == cluster && founders.contains(&own));
        Some((cluster, founded.map(|(.., founders)| founders.to_vec()).unwrap_or_default()))
    }

    /// The cluster that this server has proposed, if all have promised.
    fn found(&self, peers: &Peers) -> Option<(u32, Vec<(ServerId, u64)>)> {
        let own = self.record.promise.as_ref().filter(|promise| promise.servers.first() == Some(&peers.me))?;
        let promised = |id: &ServerId| {
            let hello = peers.hello(*id)?;
            let has_promised = matches!(&hello.standing, Standing::Outside { promise: Some(it), .. } if it == own);
            has_promised.then_some((*id, if *id == peers.me { peers.boot } else { hello.boot }))
        };
        Some((own.cluster, own.servers.iter().map(promised).collect::<Option<_>>()?))
    }

    fn next_promise(&self, peers: &Peers, is_ready: bool) -> Option<Promise> {
        // `None` for a server that is not heard, or is a member.
        let promise_of = |id: ServerId| match &peers.hello(id)?.standing {
            Standing::Outside { promise, .. } => Some(promise.as_ref()),
            Standing::Member { .. } => None,
        };
        let given = self.record.promise.as_ref();
        if let Some(founder) = given.and_then(|given| given.servers.first()).filter(|id| **id != peers.me)
            && promise_of(*founder).is_none_or(|proposed| proposed == given)
        {
            return given.cloned();
        }
        if !is_ready || self.others.is_empty() || self.others.iter().any(|id| promise_of(*id).is_none()) {
            return None;
        }
        let mut servers = [&self.others[..], &[peers.me]].concat();
        servers.sort();
        let is_founder = servers[0] == peers.me;
        let proposed = if is_founder { given } else { promise_of(servers[0]).flatten() };
        let proposed = proposed.filter(|proposed| proposed.servers == servers).cloned();
        proposed.or_else(|| is_founder.then(|| Promise { cluster: fastrand::u32(1..), servers }))
    }

    fn save(&mut self, now: &Clock, store: &mut Store, record: Record) {
        let value = serde_json::to_vec(&record).expect("plain strings and numbers always serialise");
        self.unflushed = RECORD.put(now, store, &value);
        self.record = record;
    }
}

/// The servers that are members, each with its cluster and the founders that it names.
fn members(peers: &Peers) -> impl Iterator<Item = (ServerId, u32, &[(ServerId, u64)])> {
    peers.hellos().filter_map(|(id, hello)| match &hello.standing {
        Standing::Member { cluster, founders } => Some((id, *cluster, &founders[..])),
        Standing::Outside { .. } => None,
    })
}
