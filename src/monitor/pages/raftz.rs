//! `/raftz`: the Raft groups of one account that have a replica here. The meta group counts as the system account's.

use std::collections::BTreeMap;

use serde::Serialize;

use super::jsz::{Everything, JszParams};
use crate::jetstream::api::time::WireTime;
use crate::jetstream::cluster::Membership;
use crate::monitor::Facts;
use crate::monitor::go_json::is_default;
use crate::monitor::http::query::Query;
use crate::monitor::text::rtt;
use crate::storage::replication::{MemberStatus, Role, Status};

const META_GROUP: &str = "_meta_";
/// The account of the meta group on a server without a system account.
const DEFAULT_SYSTEM_ACCOUNT: &str = "$SYS";

/// Parameters of `/raftz`; an empty one is not given.
#[derive(Debug)]
pub(crate) struct RaftzParams {
    account: String,
    group: String,
}

/// Groups by account and name.
pub(crate) type Raftz<'a> = BTreeMap<&'a str, BTreeMap<String, Group<'a>>>;

#[derive(Debug, Serialize)]
pub(crate) struct Group<'a> {
    id: String,
    state: &'static str,
    size: usize,
    quorum_needed: usize,
    committed: u64,
    applied: u64,
    #[serde(skip_serializing_if = "is_default")]
    catching_up: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    leader: Option<String>,
    #[serde(skip_serializing_if = "WireTime::is_none")]
    leader_since: WireTime,
    ever_had_leader: bool,
    term: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    voted_for: Option<String>,
    /// Term and index of the last entry.
    pterm: u64,
    pindex: u64,
    /// As nats-server shows them by default.
    system_account: bool,
    traffic_account: &'a str,
    peers: BTreeMap<String, Peer<'a>>,
}

#[derive(Debug, Serialize)]
struct Peer<'a> {
    name: &'a str,
    /// It votes.
    known: bool,
    #[serde(skip_serializing_if = "is_default")]
    last_replicated_index: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_seen: Option<String>,
}

impl RaftzParams {
    pub(crate) fn new(query: &Query) -> Self {
        Self { account: query.get("acc").to_owned(), group: query.get("group").to_owned() }
    }

    /// What has to be gathered, if that is more than the accounts and the meta group.
    pub(crate) fn listing(&self) -> Option<JszParams> {
        (!self.account.is_empty()).then(JszParams::default)
    }
}

impl<'a> Group<'a> {
    fn new(membership: &'a Membership, system: &'a str, status: &Status) -> Self {
        let is_leader = status.role == Role::Leader;
        let peer = |member: &MemberStatus| Peer {
            name: membership.name_of(member.id).unwrap_or_default(),
            known: member.is_voter,
            last_replicated_index: if is_leader { member.matched } else { 0 },
            last_seen: member.last_heard.map(|heard| rtt(u64::try_from(status.at - heard).unwrap_or(0))),
        };
        Self {
            id: status.me.to_string(),
            state: match status.role {
                Role::Follower => "FOLLOWER",
                Role::Candidate => "CANDIDATE",
                Role::Leader => "LEADER",
            },
            size: status.members.len(),
            quorum_needed: status.quorum(),
            committed: status.commit,
            applied: status.applied,
            catching_up: status.is_catching_up,
            leader: status.leader.map(|leader| leader.to_string()),
            leader_since: WireTime(status.since.filter(|_| is_leader)),
            ever_had_leader: status.leader.is_some() || status.last > 0,
            term: status.term,
            voted_for: status.vote.map(|vote| vote.to_string()),
            pterm: status.last_term,
            pindex: status.last,
            system_account: true,
            traffic_account: system,
            peers: status.others().map(|member| (member.id.to_string(), peer(member))).collect(),
        }
    }
}

/// Puts the answer together; `None` on a standalone server.
pub(crate) fn raftz<'a>(facts: &'a Facts, params: &'a RaftzParams, all: &'a Everything) -> Option<Raftz<'a>> {
    let cluster = all.cluster.as_ref()?;
    let system = facts.access.system_account().map_or(DEFAULT_SYSTEM_ACCOUNT, |it| &*facts.access.account(it).name);
    let account = if params.account.is_empty() { system } else { &params.account };
    let meta = cluster.meta.iter().filter(|_| account == system).map(|status| (META_GROUP.to_owned(), status));
    let streams = all.streams().filter(|stream| *stream.account == *account);
    let groups = meta.chain(streams.filter_map(|stream| stream.group_name().zip(stream.status.as_ref())));
    let chosen = groups.filter(|(name, _)| params.group.is_empty() || *name == params.group);
    let groups: BTreeMap<_, _> =
        chosen.map(|(name, status)| (name, Group::new(&cluster.membership, system, status))).collect();
    Some(Raftz::from_iter((!groups.is_empty()).then_some((account, groups))))
}
