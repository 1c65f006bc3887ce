//! The state of the meta group: which servers there are, and which streams they hold.
//!
//! It is stored as the values of the group's replica, one for each server and each stream, so a change costs the same
//! however many streams there are.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};

use super::Assignment;
use super::definitions::Usage;
use super::succession::Phase;
use crate::base::clock::Time;
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::base::subject::OverlapSet;
use crate::jetstream::service::backups::Inventory;
use crate::storage::shared::{Identity, meta};

/// Tombstones that wait for servers which are offline.
const TOMBSTONES_MAX: usize = 50_000;

/// What a value is about. Keys sort as their bytes do, so an older stream comes before its successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    /// The number of the newest stream, which may be gone.
    LastNumber,
    Server(ServerId),
    Stream(u64),
    /// That of the cluster.
    Version,
    /// How far the cluster has taken over from one of nats-server.
    Succession,
    /// Of those of a stream.
    DefinitionsSize(u64),
}

impl Key {
    pub(super) fn encode(self) -> [u8; 9] {
        let (kind, number) = match self {
            Self::LastNumber => (0, 0),
            Self::Server(id) => (1, id.get()),
            Self::Stream(number) => (2, number),
            Self::Version => (3, 0),
            Self::Succession => (4, 0),
            Self::DefinitionsSize(number) => (6, number),
        };
        meta::key(kind, number)
    }

    pub(super) fn decode(key: &[u8]) -> Option<Self> {
        let (kind, number) = meta::split_key(key)?;
        match kind {
            0 => Some(Self::LastNumber),
            1 => ServerId::new(number).map(Self::Server),
            2 => Some(Self::Stream(number)),
            3 => Some(Self::Version),
            4 => Some(Self::Succession),
            6 => Some(Self::DefinitionsSize(number)),
            _ => None,
        }
    }
}

/// What placement needs to know of a server, also while it is offline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ServerRecord {
    pub(super) name: String,
    /// The name of its cluster, if the JetStream may span several.
    pub(super) cluster: String,
    /// In lower case.
    pub(super) tags: Vec<String>,
    /// On disk, and in memory.
    pub(super) limits: [Limit; 2],
    pub(super) max_ha_assets: Option<i64>,
    /// It is behind a leafnode, and follows the meta group without a vote: edges come and go, and may outnumber their hub.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_observer: bool,
    /// It was removed from the cluster, and stays out while it has this boot id; 0 if it was offline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) removed_boot: Option<u64>,
}

/// The bytes that streams may reserve on a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Limit {
    /// All of them together, if that is configured.
    pub(super) total: Option<i64>,
    /// Otherwise each one alone.
    pub(super) single: Option<i64>,
}

/// What is known under the number of a stream.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum StreamRecord {
    Assigned {
        assignment: Box<Assignment>,
        /// The boot ids of the servers that were online when it was placed.
        boots: Vec<u64>,
    },
    /// Kept until all its servers have confirmed the deletion, or there are [too many](Directory::spare_tombstone).
    Tombstone {
        account: String,
        name: String,
        servers: Vec<ServerId>,
        /// Those that were offline at the deletion. They may have gone on serving the stream.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        absent: Vec<ServerId>,
        /// Leat 0.1.0 does not tell.
        deleted_at: Option<Time>,
    },
}

impl StreamRecord {
    fn deletion(&self) -> Option<(String, Time)> {
        let Self::Tombstone { account, deleted_at, .. } = self else { return None };
        Some((account.clone(), (*deleted_at)?))
    }

    pub(super) fn assignment(&self) -> Option<&Assignment> {
        match self {
            Self::Assigned { assignment, .. } => Some(assignment),
            Self::Tombstone { .. } => None,
        }
    }

    pub(super) fn servers(&self) -> &[ServerId] {
        match self {
            Self::Assigned { assignment, .. } => &assignment.servers,
            Self::Tombstone { servers, .. } => servers,
        }
    }

    pub(super) fn name(&self) -> StreamName {
        match self {
            Self::Assigned { assignment, .. } => assignment.name(),
            Self::Tombstone { account, name, .. } => (account.clone(), name.clone()),
        }
    }
}

/// The names of an account and of a stream.
pub(super) type StreamName = (String, String);

/// What is assigned to a server.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    pub(super) streams: i64,
    pub(super) replicated: i64,
    /// Streams of which it was the first leader.
    pub(super) first: i64,
    /// Bytes on disk, and in memory.
    pub(super) reserved: [i128; 2],
}

/// The values, decoded and indexed.
#[derive(Clone, Debug, Default)]
pub(super) struct Directory {
    pub(super) version: ClusterVersion,
    pub(super) last_number: u64,
    pub(super) has_had_streams: bool,
    pub(super) succession: Phase,
    pub(super) definitions: Usage,
    pub(super) servers: BTreeMap<ServerId, ServerRecord>,
    streams: BTreeMap<u64, Arc<StreamRecord>>,
    numbers: HashMap<StreamName, u64>,
    tombstones: BTreeSet<u64>,
    /// The same by account and time.
    deletions: BTreeSet<((String, Time), u64)>,
    /// The streams that have former subjects, by account. Those are indexed when they are first asked for.
    narrowed: BTreeMap<(String, u64), Arc<OnceLock<OverlapSet>>>,
    loads: HashMap<ServerId, Load>,
    /// How many streams with several replicas each account has, if any.
    replicating: HashMap<String, i64>,
    /// Mirrors that may answer direct gets for their origin, by origin.
    mirrors: HashMap<StreamName, BTreeSet<u64>>,
}

impl Directory {
    pub(super) fn inventory(&self) -> Inventory<'_> {
        let identity = |((account, name), id): (&StreamName, &u64)| Identity {
            account: account.clone(),
            name: name.clone(),
            id: *id,
        };
        ((self.last_number, self.numbers.len()), Box::new(self.numbers.iter().map(identity)))
    }

    /// Replaces or removes the record of a stream, and returns the old one.
    pub(super) fn set_stream(&mut self, number: u64, record: Option<Arc<StreamRecord>>) -> Option<Arc<StreamRecord>> {
        let old = self.streams.remove(&number);
        self.tombstones.remove(&number);
        if let Some(deletion) = old.as_deref().and_then(StreamRecord::deletion) {
            self.deletions.remove(&(deletion, number));
        }
        if let Some(assignment) = old.as_deref().and_then(StreamRecord::assignment) {
            self.count(assignment, -1);
            let name = assignment.name();
            if self.numbers.get(&name) == Some(&number) {
                self.numbers.remove(&name);
            }
            if let Some(origin) = direct_origin(assignment)
                && let Some(mirrors) = self.mirrors.get_mut(&origin)
                && mirrors.remove(&number)
                && mirrors.is_empty()
            {
                self.mirrors.remove(&origin);
            }
        }
        if let Some(record) = record {
            if let Some(assignment) = record.assignment() {
                self.count(assignment, 1);
                self.numbers.insert(record.name(), number);
                if let Some(origin) = direct_origin(assignment) {
                    self.mirrors.entry(origin).or_default().insert(number);
                }
            } else {
                self.tombstones.insert(number);
                self.deletions.extend(record.deletion().map(|deletion| (deletion, number)));
            }
            self.streams.insert(number, record);
        }
        old
    }

    fn count(&mut self, assignment: &Assignment, sign: i64) {
        if !assignment.former_subjects.is_empty() {
            let key = (assignment.account.clone(), assignment.number);
            _ = if sign > 0 { self.narrowed.insert(key, Arc::default()) } else { self.narrowed.remove(&key) };
        }
        if assignment.servers.len() > 1 {
            let count = self.replicating.entry(assignment.account.clone()).or_default();
            *count += sign;
            if *count == 0 {
                self.replicating.remove(&assignment.account);
            }
        }
        let (bytes, is_memory) = assignment.config.reservation();
        for (place, server) in assignment.servers.iter().enumerate() {
            let load = self.loads.entry(*server).or_default();
            load.streams += sign;
            load.replicated += sign * i64::from(assignment.servers.len() > 1);
            load.first += sign * i64::from(place == 0);
            load.reserved[usize::from(is_memory)] += i128::from(sign) * i128::from(bytes);
        }
    }

    /// The tombstone that makes room for another, if they are too many: that of the oldest stream, unless it `is_awaited`.
    /// A server that returns deletes the stream all the same, since its assignment is gone. If it crashes just then, it
    /// keeps the stream and reports it.
    pub(super) fn spare_tombstone(&self, is_awaited: impl Fn(u64) -> bool) -> Option<u64> {
        let oldest = self.tombstones.first().copied();
        oldest.filter(|oldest| self.tombstones.len() >= TOMBSTONES_MAX && !is_awaited(*oldest))
    }

    /// The tombstones of an account, the latest first.
    pub(super) fn deleted_between(
        &self,
        account: &str,
        from: Time,
        to: Time,
    ) -> impl Iterator<Item = (u64, &StreamRecord)> {
        let [from, to] = [from, to].map(|time| ((account.to_owned(), time), 0));
        self.deletions.range(from..to).rev().map(|(_, number)| (*number, &*self.streams[number]))
    }

    /// The streams of an account that have former subjects, with those.
    pub(super) fn narrowed(&self, account: &str) -> impl Iterator<Item = (&Assignment, &OverlapSet)> {
        let streams = self.narrowed.range((account.to_owned(), 0)..=(account.to_owned(), u64::MAX));
        streams.filter_map(|((_, number), former)| {
            let stream = self.assignment(*number)?;
            Some((stream, former.get_or_init(|| stream.former_subjects.keys().collect())))
        })
    }

    /// The numbers of those of all accounts.
    pub(super) fn all_narrowed(&self) -> impl Iterator<Item = u64> {
        self.narrowed.keys().map(|(_, number)| *number)
    }

    pub(super) fn record(&self, number: u64) -> Option<&Arc<StreamRecord>> {
        self.streams.get(&number)
    }

    pub(super) fn records(&self) -> impl Iterator<Item = (u64, &StreamRecord)> {
        self.streams.iter().map(|(number, record)| (*number, &**record))
    }

    pub(super) fn assignment(&self, number: u64) -> Option<&Assignment> {
        self.streams.get(&number)?.assignment()
    }

    pub(super) fn assignments(&self) -> impl Iterator<Item = &Assignment> {
        self.streams.values().filter_map(|record| record.assignment())
    }

    pub(super) fn stream_count(&self) -> usize {
        self.numbers.len()
    }

    pub(super) fn find(&self, account: &str, name: &str) -> Option<&Assignment> {
        self.assignment(*self.numbers.get(&(account.to_owned(), name.to_owned()))?)
    }

    /// The accounts that have streams with several replicas.
    pub(super) fn replicating(&self) -> impl Iterator<Item = &str> {
        self.replicating.keys().map(String::as_str)
    }

    /// The servers that were not removed.
    pub(super) fn members(&self) -> impl Iterator<Item = (&ServerId, &ServerRecord)> {
        self.servers.iter().filter(|(_, record)| record.removed_boot.is_none())
    }

    /// Those of them that elect the meta leader.
    pub(super) fn voters(&self) -> Vec<ServerId> {
        self.members().filter(|(_, record)| !record.is_observer).map(|(id, _)| *id).collect()
    }

    pub(super) fn is_observer(&self, server: ServerId) -> bool {
        self.servers.get(&server).is_some_and(|record| record.is_observer)
    }

    pub(super) fn is_removed(&self, server: ServerId) -> bool {
        self.servers.get(&server).is_some_and(|record| record.removed_boot.is_some())
    }

    pub(super) fn is_any_removed(&self, servers: &[ServerId]) -> bool {
        servers.iter().any(|server| self.is_removed(*server))
    }

    pub(super) fn load(&self, server: ServerId) -> Load {
        self.loads.get(&server).copied().unwrap_or_default()
    }

    /// The mirrors that may answer direct gets for a stream, oldest first.
    pub(super) fn direct_mirrors(&self, origin: &StreamName) -> impl Iterator<Item = &Assignment> {
        self.mirrors.get(origin).into_iter().flatten().filter_map(|number| self.assignment(*number))
    }
}

/// The next number of a stream, or revision of one. A directory that was set back must not give one twice, and should give
/// greater ones than those that it has lost. So they rise at random, and keep up with a `floor` that the calendar gives.
pub(super) fn successor(last: u64, floor: u64) -> u64 {
    last.max(floor).checked_add(fastrand::u64(1..=1 << 16)).unwrap_or(last + 1)
}

/// The stream for which a mirror may answer direct gets.
pub(super) fn direct_origin(assignment: &Assignment) -> Option<StreamName> {
    Some((assignment.account.clone(), assignment.config.direct_origin()?.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_tombstone_is_spared_only_at_the_limit() {
        let tombstone = StreamRecord::Tombstone {
            account: "A".into(),
            name: "S".into(),
            servers: Vec::new(),
            absent: Vec::new(),
            deleted_at: None,
        };
        let (mut directory, tombstone) = (Directory::default(), Arc::new(tombstone));
        (1..=TOMBSTONES_MAX as u64).for_each(|number| _ = directory.set_stream(number, Some(tombstone.clone())));
        assert_eq!(directory.spare_tombstone(|_| false), Some(1));
        assert_eq!(directory.spare_tombstone(|number| number == 1), None);
        directory.set_stream(7, None);
        assert_eq!(directory.spare_tombstone(|_| false), None);
    }
}
