//! The meta leader takes servers into the cluster, and out of it.
//!
//! A server that is removed first gives its streams to others. It stays a member of the meta group until then, unless it is
//! offline. Streams for which no other server fits go on with fewer replicas, and get one when a server joins.
//!
//! A voter that is in doubt, as after the loss of its disk, needs the reports of all members. While one of those is away, the
//! leader takes it out of the meta group and then in again: a new member needs only those of a majority.

use std::collections::BTreeSet;

use super::Assignment;
use super::directory::{Key, ServerRecord};
use super::leader::Session;
use super::messages::Message;
use super::pending_requests::unreachable;
use crate::base::server_id::ServerId;
use crate::jetstream::api::errors::{self, ApiError};
use crate::storage::replication::MemberStatus;
use crate::storage::rules::{Rule, broken};
use crate::storage::shared::meta;

/// Most streams that a refusal names.
const NAMES_MAX: usize = 100;

impl Session<'_, '_> {
    /// Records what the servers that are online say of themselves, and fits the meta group and the streams to the servers.
    pub(super) fn enrol(&mut self) {
        let peers = self.peers;
        for (id, hello) in peers.hellos().filter(|(id, _)| peers.is_online(*id)) {
            if hello.version < self.draft.directory.version {
                continue;
            }
            let known = self.draft.directory.servers.get(&id);
            let removed_boot = known.and_then(|known| known.removed_boot);
            if removed_boot == Some(0) && peers.member(id).is_some_and(|peer| !peer.has_returned) {
                // It was offline to the leader that has removed it, and its end may only not be noticed here.
                peers.send(id, &Message::Linked, self.context.out);
            } else if known != Some(&hello.record) && removed_boot != Some(hello.boot) {
                self.record_server(id, hello.record.clone());
            }
        }
        let directory = &self.draft.directory;
        let stays = |id: &ServerId| !directory.is_removed(*id) || peers.hello(*id).is_some_and(|hello| !hello.has_left);
        let members = self.meta_group();
        let is_any_away = members.iter().any(|member| !peers.is_online(member.id));
        let must_rejoin = |id: &ServerId| {
            let is_voter = members.iter().any(|member| member.id == *id && member.is_voter);
            is_any_away
                && is_voter
                && !broken(Rule::VoterInDoubtStays)
                && peers.hello(*id).is_some_and(|hello| hello.is_in_doubt)
        };
        let servers = members.iter().map(|member| member.id).chain(directory.servers.keys().copied());
        let servers = Vec::from_iter(BTreeSet::from_iter(servers.filter(|id| stays(id) && !must_rejoin(id))));
        let (observers, voters): (Vec<_>, Vec<_>) = servers.iter().partition(|id| directory.is_observer(**id));
        self.context.log.groups.set_goal(self.draft.meta.of, 0, &voters);
        self.context.log.groups.add_observers(self.draft.meta.of, &observers);
        let all = members.iter().map(|member| member.id).chain(servers);
        let version = meta::common_version(all.map(|id| peers.hello(id).map(|hello| hello.version)));
        if version > self.draft.directory.version {
            self.put(Key::Version, Some(&version));
            self.draft.directory.version = version;
        }
        let directory = &self.draft.directory;
        let count = directory.members().count();
        let is_short = |assignment: &&Assignment| {
            let servers = assignment.destination();
            servers.len() < assignment.config.replicas().min(count) || directory.is_any_removed(servers)
        };
        let short = directory.assignments().filter(is_short);
        self.relocate_each(short.map(|it| it.number).collect(), |session, assignment| {
            session.without(assignment, None)
        });
    }

    /// Gives streams the servers that `choose` finds, one by one, so that each placement sees the load of the earlier ones.
    fn relocate_each(&mut self, numbers: Vec<u64>, choose: impl Fn(&Self, &Assignment) -> Option<Vec<ServerId>>) {
        for number in numbers {
            let assignment = self.draft.directory.assignment(number).filter(|it| self.obstacle(it).is_none());
            let servers = assignment.and_then(|it| choose(self, it).filter(|servers| servers != it.destination()));
            servers.into_iter().for_each(|servers| self.revise(number, None, servers));
        }
    }

    fn record_server(&mut self, id: ServerId, record: ServerRecord) {
        self.put(Key::Server(id), Some(&record));
        self.draft.directory.servers.insert(id, record);
    }

    fn meta_group(&self) -> Vec<MemberStatus> {
        self.draft.meta.status(self.context.now, self.context.log).map(|status| status.members).unwrap_or_default()
    }

    /// The streams that a server has in the end.
    fn streams_of(&self, server: ServerId) -> impl Iterator<Item = &Assignment> {
        let assignments = self.draft.directory.assignments();
        assignments.filter(move |assignment| assignment.destination().contains(&server))
    }

    /// The servers of a stream but for `leaving` and those that were removed, with others in their place if they fit.
    /// `None` if no majority of them would be online.
    fn without(&self, assignment: &Assignment, leaving: Option<ServerId>) -> Option<Vec<ServerId>> {
        let stays = |id: &ServerId| Some(*id) != leaving && !self.draft.directory.is_removed(*id);
        let staying = Vec::from_iter(assignment.destination().iter().copied().filter(stays));
        let mut config = assignment.config.clone();
        let placed = (staying.len() + 1..=config.replicas()).rev().find_map(|count| {
            config.num_replicas = count as i64;
            self.replacing(assignment, &config, leaving).ok()
        });
        placed.or_else(|| (2 * self.peers.online(&staying) > staying.len()).then_some(staying))
    }

    /// The server that a request names, by name or by id.
    fn named_server(&self, body: &[u8]) -> Result<ServerId, ApiError> {
        let request = self.read_peer(body)?;
        let is_named = |id: &ServerId| match &*request.peer_id {
            "" => *id == ServerId::of(&request.peer),
            peer_id => id.to_string() == peer_id,
        };
        let known = self.meta_group().into_iter().map(|member| member.id);
        // After a rescue, the lost ones are taken into the meta group one by one.
        let known = known.chain(self.draft.directory.servers.keys().copied()).find(is_named);
        known.filter(|id| !self.draft.directory.is_removed(*id)).ok_or(errors::SERVER_NOT_MEMBER)
    }

    /// Gives the replicas of a server to others, as far as those fit. It stays in the cluster.
    pub(super) fn evacuate_server(&mut self, body: &[u8]) -> Result<(), ApiError> {
        let server = self.named_server(body)?;
        let numbers = self.streams_of(server).map(|assignment| assignment.number).collect();
        self.relocate_each(numbers, |session, it| session.replacing(it, &it.config, Some(server)).ok());
        Ok(())
    }

    pub(super) fn remove_server(&mut self, body: &[u8]) -> Result<(), ApiError> {
        let (server, directory) = (self.named_server(body)?, &self.draft.directory);
        let counts = |it: &MemberStatus| it.is_voter || self.peers.is_online(it.id) && !directory.is_observer(it.id);
        let others =
            Vec::from_iter(self.meta_group().into_iter().filter(counts).map(|it| it.id).filter(|id| *id != server));
        // One that is online and has yet to leave cannot be counted on. It may be waiting for a dead one to go.
        let is_online = self.peers.is_online(server);
        if is_online && others.iter().any(|id| self.draft.directory.is_removed(*id) && self.peers.is_online(*id)) {
            return Err(errors::MEMBER_CHANGE);
        }
        if 2 * self.peers.online(&others) <= others.len() {
            return Err(errors::MAJORITY_NEEDED);
        }
        self.check_majorities(server)?;
        let is_stuck = |it: &&Assignment| match self.obstacle(it) {
            Some(_) => is_online,
            None => self.without(it, Some(server)).is_none(),
        };
        if let Some(assignment) = self.streams_of(server).find(is_stuck) {
            let (account, name) = (&assignment.account, &assignment.config.name);
            let description =
                format!("{}: '{account} > {name}' cannot do without the server", errors::PEER_REMAP.description);
            return Err(ApiError { description: description.into(), ..errors::PEER_REMAP });
        }
        self.record_removal(server);
        self.enrol();
        Ok(())
    }

    /// Refuses to remove a server while streams with further replicas have no majority: they could not let it go.
    fn check_majorities(&self, server: ServerId) -> Result<(), ApiError> {
        let has_other =
            |it: &Assignment| it.voters().iter().any(|id| *id != server && !self.draft.directory.is_removed(*id));
        let stalled = self.streams_of(server).filter(|it| has_other(it) && unreachable(self.peers, it).is_some());
        let names = Vec::from_iter(stalled.take(NAMES_MAX).map(|it| format!("'{} > {}'", it.account, it.config.name)));
        if names.is_empty() || broken(Rule::RemovalUnchecked) {
            return Ok(());
        }
        let description = format!(
            "{}: without a majority of replicas online, {} cannot let the server go; start their servers, delete these \
             streams, or name the lost servers to $JS.API.META.RECOVER",
            errors::PEER_REMAP.description,
            names.join(", ")
        );
        Err(ApiError { description: description.into(), ..errors::PEER_REMAP })
    }

    pub(super) fn record_removal(&mut self, server: ServerId) {
        let mut record = self.draft.directory.servers.get(&server).cloned().unwrap_or_default();
        record.removed_boot = Some(self.peers.hello(server).map_or(0, |hello| hello.boot));
        self.record_server(server, record);
    }
}
