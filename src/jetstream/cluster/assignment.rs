//! What the meta group has decided about one stream.

use std::cmp::Ordering;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Inheritance;
use super::directory::StreamName;
use crate::base::clock::Time;
use crate::base::server_id::ServerId;
use crate::jetstream::api::config::stream::{Placement, StreamConfig};
use crate::storage::replication::{History, Members};

/// A stream of the cluster, and the servers that hold it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::jetstream) struct Assignment {
    /// By name: a server holds its replica even if its configuration lacks the account.
    pub(in crate::jetstream) account: String,
    pub(in crate::jetstream) config: StreamConfig,
    pub(in crate::jetstream) created: Time,
    /// Tells the stream from all others that the cluster has ever had, and is the number of its group. Never 0.
    pub(in crate::jetstream) number: u64,
    /// Begins at 0, and rises with each update.
    pub(in crate::jetstream) revision: u64,
    /// Subjects that its leader may still store, each with the revision that has removed it. See [`super::reservations`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) former_subjects: BTreeMap<String, u64>,
    /// The revision that has set `config`, if later ones have only changed the servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) configured_at: Option<u64>,
    /// All that are to hold a replica. The first is the first to lead, and leads again when leaders are spread.
    pub(in crate::jetstream) servers: Vec<ServerId>,
    pub(in crate::jetstream) origin: Origin,
    /// That of the members of its group when the last relocation ended.
    #[serde(default)]
    pub(in crate::jetstream) members_version: u64,
    /// What its group had committed by then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::jetstream) history: Option<History>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::jetstream) relocation: Option<Box<Relocation>>,
    /// Until its heir has flushed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::jetstream) inheritance: Option<Box<Inheritance>>,
    /// That of the [barrier](super::update_barriers) behind which it has last got interest retention. They rise, so a store with a lower
    /// one is older than that update.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::jetstream) barrier_token: Option<u64>,
}

/// A change of the servers of a stream that is under way. Its group's goal has the number of the assignment's revision.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct Relocation {
    pub(in crate::jetstream) from: Vec<ServerId>,
    /// May be replaced before it is reached. Each server that it has named holds a replica until the end, as it may vote.
    pub(in crate::jetstream) to: Vec<ServerId>,
    pub(in crate::jetstream) began: Time,
    /// The number of its first goal, or 0 if that is not known.
    #[serde(default)]
    pub(in crate::jetstream) first_revision: u64,
    /// What the configuration had before.
    pub(in crate::jetstream) num_replicas: i64,
    pub(in crate::jetstream) placement: Option<Placement>,
    /// The stream only shrinks, and nobody has asked for certain servers.
    #[serde(default)]
    pub(in crate::jetstream) may_keep_any: bool,
}

impl Assignment {
    /// Those that an update to this configuration takes away.
    pub(super) fn removed_subjects<'a>(&'a self, update: &'a StreamConfig) -> impl Iterator<Item = &'a String> {
        let kept = BTreeSet::from_iter(&update.subjects);
        self.config.subjects.iter().filter(move |it| !kept.contains(it))
    }

    pub(super) fn name(&self) -> StreamName {
        (self.account.clone(), self.config.name.clone())
    }

    /// # Panics
    /// If it names a server twice, or one that is to vote and holds no replica.
    pub(super) fn assert_sound(&self) {
        let is_first = |(place, server)| !self.servers[..place].contains(server);
        assert!(self.servers.iter().enumerate().all(is_first), "{:?} are not distinct", self.servers);
        for voters in [self.voters(), self.destination()] {
            assert!(
                !voters.is_empty() && voters.iter().all(|it| self.servers.contains(it)),
                "{voters:?} of {:?}",
                self.servers
            );
        }
    }

    /// Tells the later of two configurations of one stream.
    pub(in crate::jetstream) fn config_revision(&self) -> u64 {
        self.configured_at.unwrap_or(self.revision)
    }

    /// Tells the later of two assignments of one stream.
    pub(in crate::jetstream) fn version(&self) -> (u64, bool, u64) {
        (self.revision, self.origin == Origin::Restored, self.members_version)
    }

    /// A stream that has had a group keeps it, also with one replica.
    pub(in crate::jetstream) fn has_group(&self) -> bool {
        self.servers.len() > 1 || self.members_version > 0 || self.relocation.is_some()
    }

    /// The voters of [`Assignment::members_version`].
    pub(in crate::jetstream) fn voters(&self) -> &[ServerId] {
        self.relocation.as_ref().map_or(&self.servers, |relocation| &relocation.from)
    }

    pub(in crate::jetstream) fn has_voters_of(&self, members: &Members) -> bool {
        members.voters == Members::new(members.version, self.voters(), &[]).voters
    }

    /// Whether a replica can have come to these members by this assignment or an earlier one. Any others are of a later
    /// assignment, which may be of a directory that was lost when volumes were set back.
    pub(in crate::jetstream) fn accounts_for(&self, members: &Members) -> bool {
        let are_all_named = members.all().all(|member| self.servers.contains(&member));
        match members.version.cmp(&self.members_version) {
            Ordering::Less => true,
            // A plain stream gets its learners as it becomes a replica, with no new version.
            Ordering::Equal => self.has_voters_of(members) && (are_all_named || members.voters.len() > 1),
            Ordering::Greater => self.relocation.as_ref().is_some_and(|relocation| {
                (relocation.first_revision..=self.revision).contains(&members.goal) && are_all_named
            }),
        }
    }

    /// The servers that it has in the end.
    pub(super) fn destination(&self) -> &[ServerId] {
        self.relocation.as_ref().map_or(&self.servers, |relocation| &relocation.to)
    }
}

/// Where the first messages of a stream come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::jetstream) enum Origin {
    /// It begins empty.
    #[default]
    Created,
    /// A client sends a backup. The stream is deleted if that fails.
    Restoring,
    /// The backup is stored, and only now the client is told so. The stream stays, also if its replicas lose everything.
    Restored,
    /// Its one server had the stream before it joined the cluster.
    Adopted,
}
