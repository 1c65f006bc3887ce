//! Forced recovery: an operator declares servers lost, and groups that have no leader without them go on with the rest.
//!
//! No group commits that. Its remaining replicas are told that members without the lost servers are committed, in a version
//! far above any that the group has reached. That puts each in doubt, so the best one is elected. The server that takes the request does this for the meta group, and the meta leader
//! then for each stream, in its assignment.

use serde::{Deserialize, Serialize};

use super::directory::{StreamRecord, successor};
use super::leader::Session;
use super::messages::Message;
use super::peers::Peers;
use super::{Assignment, Cluster, LostUpdate, MetaContext, Overtaking};
use crate::base::server_id::ServerId;
use crate::jetstream::api::answers;
use crate::jetstream::api::document;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::requests::RecoverRequest;
use crate::jetstream::catalog::{Catalog, Executive as _};
use crate::jetstream::home::Requester;
use crate::storage::branches::{Branch, reach};
use crate::storage::replication::Members;

/// Most streams that an answer names.
const STREAMS_MAX: usize = 1000;
const WARNING: &str = "a lost server that returns with its old store may serve an old history until it meets the others, and then sets that aside";

/// What the remaining servers are told if the meta group has no leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Verdict {
    pub(super) lost: Vec<ServerId>,
    /// The new members of the meta group.
    pub(super) voters: Vec<ServerId>,
    pub(super) members_version: u64,
}

/// What may be lost.
#[derive(Serialize)]
struct Plan<'a> {
    forced: bool,
    warning: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_may_lose: Option<&'static str>,
    total: usize,
    streams: Vec<StreamAtRisk<'a>>,
}

#[derive(Serialize)]
struct StreamAtRisk<'a> {
    account: &'a str,
    stream: &'a str,
    replicas_left: Vec<&'a str>,
    may_lose: &'static str,
}

fn remaining(servers: &[ServerId], lost: &[ServerId]) -> Vec<ServerId> {
    servers.iter().copied().filter(|server| !lost.contains(server)).collect()
}

fn are_online(peers: &Peers, servers: &[ServerId]) -> bool {
    peers.online(servers) == servers.len()
}

/// A leader does not resign the moment that it loses its majority, so having one is not enough to go on.
fn is_stranded(assignment: &Assignment, peers: &Peers, lost: &[ServerId]) -> bool {
    let keeps_majority = |voters: &[ServerId]| 2 * remaining(voters, lost).len() > voters.len();
    let goes_on = peers.leaders(assignment).next().is_some()
        && (keeps_majority(assignment.voters()) || keeps_majority(assignment.destination()));
    assignment.servers.iter().any(|server| lost.contains(server)) && !goes_on
}

impl Cluster {
    /// Answers a request to recover, and carries it out if it says so. Without a meta leader each server does that has a
    /// directory.
    pub(super) fn asked_to_recover(
        &mut self,
        context: &mut MetaContext<'_>,
        requester: &Requester,
        body: &[u8],
    ) -> Result<(), ApiError> {
        let has_leader = self.leader.is_some() || self.peers.meta_leaders().next().is_some();
        let status = self.meta.status(context.now, context.log);
        let answers = self.leader.is_some() || !has_leader && self.directory.servers.contains_key(&self.peers.me);
        let request = document::read(body, true);
        // A leader that is lost still counts as online for a moment, and the others have to say so.
        let is_leader = |name: &String| self.peers.meta_leaders().any(|leader| leader == ServerId::of(name));
        let names_leader = request.as_ref().is_ok_and(|request: &RecoverRequest| request.lost.iter().any(is_leader));
        let Some(status) = status.filter(|_| answers || names_leader) else { return Ok(()) };
        let request = request.map_err(ApiError::json)?;
        let members = Vec::from_iter(status.members.iter().map(|member| member.id));
        let lost = self.check_lost(&request.lost, &members)?;
        let mut voters = remaining(&members, &lost);
        voters.retain(|id| !self.peers.hello(*id).map_or(self.directory.is_observer(*id), |it| it.record.is_observer));
        if voters.is_empty() {
            return Err(ApiError::recovery("only leafnodes are left: restart them without their remotes".to_owned()));
        }
        if self.profile.is_observer && self.peers.online(&voters) > 0 {
            return Ok(());
        }
        let name_of = |id: &ServerId| self.membership.name_of(*id).unwrap_or_default();
        if let Some(away) = voters.iter().find(|id| !has_leader && !self.peers.is_online(**id)) {
            return Err(ApiError::recovery(format!("server {:?} is neither online nor named as lost", name_of(away))));
        }
        let stranded = Vec::from_iter(self.directory.assignments().filter(|it| is_stranded(it, &self.peers, &lost)));
        let streams = stranded.iter().take(STREAMS_MAX).map(|Assignment { account, config, servers, .. }| {
            let replicas_left = Vec::from_iter(remaining(servers, &lost).iter().map(name_of));
            let may_lose = match replicas_left[..] {
                [] => "everything: it stays offline until it is deleted",
                _ if !are_online(&self.peers, &remaining(servers, &lost)) => {
                    "nothing yet: a replica that is left is offline"
                }
                _ => "the latest acknowledged messages, removals and changes of consumers",
            };
            StreamAtRisk { account, stream: &config.name, replicas_left, may_lose }
        });
        let plan = Plan {
            forced: request.force,
            warning: WARNING,
            cluster_may_lose: (!has_leader).then_some("the latest creations, updates and deletions of streams"),
            total: stranded.len(),
            streams: streams.collect(),
        };
        let answer = answers::success(&requester.answer_type, &plan);
        if let Some(leader) = &mut self.leader {
            // It may have lost its majority a moment ago, so the answer waits for a commit.
            let (_, mut session) = leader.split(context, &self.peers);
            if request.force {
                session.give_up(&lost);
            }
            session.post(requester, &answer);
        } else {
            context.post(requester, &answer);
            if request.force {
                let verdict = Verdict { lost, voters, members_version: status.members_version + Members::LEAP };
                self.peers.broadcast(&Message::Recover(verdict), context.out);
            }
        }
        Ok(())
    }

    /// The servers of these names, which must be of the cluster and offline.
    fn check_lost(&self, names: &[String], members: &[ServerId]) -> Result<Vec<ServerId>, ApiError> {
        let check = |name: &String| match ServerId::of(name) {
            id if !members.contains(&id) && !self.directory.servers.contains_key(&id) => Err(errors::SERVER_NOT_MEMBER),
            id if self.peers.is_online(id) => Err(ApiError::recovery(format!("server {name:?} is online"))),
            id => Ok(id),
        };
        let mut lost = names.iter().map(check).collect::<Result<Vec<_>, _>>()?;
        lost.sort_unstable();
        lost.dedup();
        if lost.is_empty() { Err(ApiError::recovery("no server is named as lost".to_owned())) } else { Ok(lost) }
    }

    /// Another server, or this one, has taken a request with force.
    pub(super) fn recover(
        &mut self,
        context: &mut MetaContext<'_>,
        Verdict { lost, voters, members_version }: Verdict,
    ) {
        tracing::warn!(
            "JetStream cluster metadata is forced to go on with {} of its servers; \
             changes that only the others had are lost; see `leat manual recovery`",
            voters.len()
        );
        if let Some(of) = self.meta.id() {
            let members = Members::new(members_version, &voters, &[]);
            context.log.groups.learn_members(context.now, &mut context.log.store, of, members);
            if context.log.store.replica(of).is_some_and(|replica| !replica.is_leading()) {
                self.cease_to_lead(context);
            }
        }
        (self.lost, self.needs_review) = (lost, true);
    }
}

impl Session<'_, '_> {
    /// Forces its servers on a stream of which a replica is ahead of the latest assignment. Its members are then of a
    /// directory which is lost, and these servers may have gone on without it.
    pub(super) fn overtaken(&mut self, Overtaking { number, assignment_version, members_version }: Overtaking) {
        let latest = self.draft.directory.assignment(number).filter(|it| it.version() == assignment_version);
        let Some(Assignment { account, config, .. }) = latest else { return };
        reach(Branch::AssignmentOvertaken);
        let name = &config.name;
        tracing::warn!(
            "JetStream stream '{account} > {name}' has moved in another history, and that move is undone; \
             check its replicas, and move it again"
        );
        self.force(number, &[], members_version);
    }

    /// Records an update again that a stream has carried out, and that is lost here. The older limits would remove messages.
    /// The servers of the stream stay those of this directory.
    pub(super) fn recover_update(
        &mut self,
        catalog: &mut Catalog,
        LostUpdate { number, revision, mut config }: LostUpdate,
    ) {
        let is_older = |it: &&Assignment| it.config_revision() < revision && it.config != config;
        let Some(known) = self.draft.directory.assignment(number).filter(is_older) else { return };
        (config.num_replicas, config.placement) = (known.config.num_replicas, known.config.placement.clone());
        let (account, name) = (&known.account, &known.config.name);
        // It has these subjects already. A stream that they overlap here may be about to tell that it has given them up.
        catalog.add(account, config.clone());
        tracing::info!(
            "JetStream stream '{account} > {name}' has a later configuration than the cluster's metadata, which takes it over"
        );
        self.amend(number, |assignment| {
            // Above the stream's own, whatever the clock says.
            assignment.revision = successor(assignment.revision, revision);
            (assignment.config, assignment.configured_at) = (config, None);
        });
    }

    /// Removes servers that are lost, and forces the streams that have no leader without them.
    pub(super) fn give_up(&mut self, lost: &[ServerId]) {
        let lost = Vec::from_iter(lost.iter().copied().filter(|id| !self.peers.is_online(*id)));
        lost.iter().for_each(|id| self.record_removal(*id));
        let assignments = self.draft.directory.assignments();
        let stranded = Vec::from_iter(assignments.filter(|it| is_stranded(it, self.peers, &lost)).cloned());
        for Assignment { account, config, number, servers, members_version, .. } in stranded {
            let left = remaining(&servers, &lost);
            if !left.is_empty() && are_online(self.peers, &left) {
                let (name, count) = (config.name, left.len());
                tracing::warn!(
                    "JetStream stream '{account} > {name}' is forced to go on with {count} of its replicas; \
                     messages that only the others had are lost; see `leat manual recovery`"
                );
                self.force(number, &lost, members_version);
            }
        }
    }

    /// Begins the epoch after that of `members_version`. All servers of the stream that are not `lost` vote in it, since
    /// during a relocation any of them may have the best replica. That relocation begins again from there.
    fn force(&mut self, number: u64, lost: &[ServerId], members_version: u64) {
        let mut assignment =
            Box::new(self.draft.directory.assignment(number).expect("the caller has found it").clone());
        let (voters, destination) = (remaining(&assignment.servers, lost), remaining(assignment.destination(), lost));
        (assignment.servers, assignment.relocation, assignment.history) = (voters.clone(), None, None);
        assignment.members_version = assignment.members_version.max(members_version).saturating_add(Members::LEAP);
        self.record(number, Some(StreamRecord::Assigned { assignment, boots: Vec::new() }));
        self.revise(number, None, if destination.is_empty() { voters } else { destination });
    }
}
