//! What every shard knows of the cluster, and how groups are shown with it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::assignment::Relocation;
use crate::base::clock::{Steering, Tick};
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::jetstream::api::answers::{ClusterInfo, Desired, DesiredOrigin, DesiredPeer, PeerInfo};
use crate::jetstream::api::time::WireTime;
use crate::storage::replication::{MemberStatus, Role, Status};

/// Whether a server's JetStream is part of a larger one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Mode {
    /// It is the only one that its clients can reach, and decides everything itself.
    #[default]
    Standalone,
    /// Other servers may have JetStream too, and no cluster is founded yet. Nothing is served.
    Undecided,
    /// It has a replica of the meta group. It never leaves this mode.
    Clustered,
}

/// The mode of this server, and the names of the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Membership {
    pub(crate) mode: Mode,
    pub(crate) cluster_name: String,
    pub(in crate::jetstream) version: ClusterVersion,
    /// See [`super::calendar`].
    pub(in crate::jetstream) steering: Option<Steering>,
    /// While this server waits for its [confirmation](super::confirmation).
    pub(in crate::jetstream) confirmation_deadline: Option<Tick>,
    /// The cluster has not [confirmed](super::confirmation) in time which streams this server has.
    pub(in crate::jetstream) is_unconfirmed: bool,
    /// This server has had a directory of another history, so its replicas may be of that history too.
    pub(in crate::jetstream) has_replaced_directory: bool,
    /// Bytes by which the meta group can grow, if that is known.
    pub(in crate::jetstream) room_to_grow: Option<u64>,
    /// How much of that the accounts may have for definitions.
    pub(in crate::jetstream) shares: super::definitions::Shares,
    /// This server too.
    pub(crate) names: Vec<(ServerId, String)>,
    /// The servers of other clusters, each with the name of that.
    pub(super) elsewhere: Vec<(ServerId, String)>,
    /// The clusters behind leafnodes.
    pub(crate) edges: BTreeSet<String>,
    pub(super) tags: Vec<(ServerId, Vec<String>)>,
}

impl Membership {
    /// The name of a server that is or was a member.
    pub(crate) fn name_of(&self, server: ServerId) -> Option<&str> {
        self.names.iter().find(|(id, _)| *id == server).map(|(_, name)| &**name)
    }

    /// Whom a replica in doubt waits for, and the way out; `None` if it does not wait.
    pub(crate) fn describe_wait(&self, status: &Status) -> Option<String> {
        let name = |id: &ServerId| self.name_of(*id).map_or_else(|| id.to_string(), |name| format!("{name:?}"));
        let names = Vec::from_iter(status.awaited.iter().map(name)).join(", ");
        (!names.is_empty()).then(|| format!("the replica here may have lost something, and waits for {names}; start what is down, or name what is lost to $JS.API.META.RECOVER"))
    }

    pub(in crate::jetstream) fn has_tags(&self, server: ServerId, wanted: &[String]) -> bool {
        self.tags.iter().any(|(id, tags)| *id == server && wanted.iter().all(|tag| tags.contains(&tag.to_lowercase())))
    }

    /// The name of the cluster that a server is in.
    pub(super) fn cluster_of(&self, server: ServerId) -> &str {
        self.elsewhere.iter().find(|(id, _)| *id == server).map_or(&self.cluster_name, |(_, cluster)| cluster)
    }

    /// Whether some servers are behind gateways or leafnodes.
    pub(super) fn spans_clusters(&self) -> bool {
        !self.elsewhere.is_empty()
    }

    /// The leader and the other members of a group, as its replica here knows them.
    pub(crate) fn cluster_info(&self, status: &Status, raft_group: Option<String>) -> ClusterInfo<'_> {
        let mut replicas: Vec<_> = status.others().map(|member| self.peer_info(status, member)).collect();
        replicas.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        ClusterInfo {
            name: Some(&self.cluster_name),
            raft_group,
            leader: status.leader.and_then(|leader| self.name_of(leader)).unwrap_or_default(),
            leader_since: WireTime(status.since.filter(|_| status.role == Role::Leader)),
            replicas,
            ..ClusterInfo::default()
        }
    }

    pub(in crate::jetstream) fn desired(&self, relocation: &Relocation) -> Desired<'_> {
        let peer = |id: &ServerId| DesiredPeer { name: self.name_of(*id).unwrap_or_default(), peer: id.to_string() };
        let mut replicas: Vec<_> = relocation.to.iter().map(peer).collect();
        replicas.sort_unstable_by_key(|peer| peer.name);
        let origin = DesiredOrigin { replicas: relocation.num_replicas, placement: relocation.placement.clone() };
        let name = relocation.to.first().map_or(&*self.cluster_name, |server| self.cluster_of(*server));
        Desired { created: WireTime(Some(relocation.began)), name, replicas, origin }
    }

    pub(crate) fn peer_info(&self, status: &Status, member: &MemberStatus) -> PeerInfo {
        PeerInfo {
            name: self.name_of(member.id).unwrap_or_default().to_owned(),
            current: member.is_current,
            offline: member.is_offline,
            active: member.last_heard.map_or(0, |heard| status.at - heard),
            lag: if status.role == Role::Leader { status.commit.saturating_sub(member.matched) } else { 0 },
            peer: member.id.to_string(),
        }
    }
}

/// What infos and monitoring call the group of the stream with this number.
pub(crate) fn group_name(number: u64, replicas: usize, is_memory: bool) -> String {
    format!("S-R{replicas}{}-{number:x}", if is_memory { 'M' } else { 'F' })
}
