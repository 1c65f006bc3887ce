//! The meta leader changes the servers of a stream.
//!
//! It records a [`Relocation`] in the assignment. The new servers create empty replicas, and the stream's leader changes the
//! members of its group. When that reports the [`Arrival`], the assignment names the new servers alone, and the others
//! delete their replicas. A later request may replace the destination at any time.

use super::assignment::Relocation;
use super::directory::{StreamRecord, successor};
use super::leader::Session;
use super::pending_requests::{Purpose, unreachable};
use super::placement::Site;
use super::{Arrival, Assignment, Lag, Origin};
use crate::base::server_id::ServerId;
use crate::jetstream::api::answers::{self, Done};
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::document;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::requests::{MoveRequest, PeerRequest};
use crate::jetstream::api::subjects::PeerAction;
use crate::jetstream::catalog::{Catalog, Executive as _};
use crate::jetstream::home::Requester;

impl Session<'_, '_> {
    /// Records the next revision of an assignment. It is relocated if it does not have these `servers` in the end.
    pub(super) fn revise(&mut self, number: u64, config: Option<StreamConfig>, servers: Vec<ServerId>) {
        let mut record = StreamRecord::clone(self.draft.directory.record(number).expect("the caller has found it"));
        let StreamRecord::Assigned { assignment, boots } = &mut record else { unreachable!("it is assigned") };
        assignment.configured_at = config.is_none().then(|| assignment.config_revision());
        assignment.revision = successor(assignment.revision, self.context.now.time().unsigned_abs());
        let destination = assignment.destination();
        if servers.len() != destination.len() || servers.iter().any(|server| !destination.contains(server)) {
            let is_update = config.is_some();
            let Assignment { account, config, servers: holders, relocation, revision, .. } = &mut **assignment;
            let only_shrinks =
                is_update && relocation.is_none() && servers.iter().all(|server| holders.contains(server));
            let name_of = |id| self.draft.directory.servers.get(id).map(|record| &*record.name).unwrap_or_default();
            let names = Vec::from_iter(servers.iter().map(name_of));
            tracing::info!("JetStream stream '{account} > {}' is moving to {names:?}", config.name);
            let relocation = relocation.get_or_insert_with(|| {
                let (num_replicas, placement) = (config.num_replicas, config.placement.clone());
                let began = self.context.now.time();
                Box::new(Relocation {
                    from: holders.clone(),
                    to: Vec::new(),
                    began,
                    first_revision: *revision,
                    num_replicas,
                    placement,
                    may_keep_any: false,
                })
            });
            holders.extend(Vec::from_iter(servers.iter().filter(|server| !holders.contains(server))));
            (relocation.to, relocation.may_keep_any) = (servers, only_shrinks);
            // A server that comes back to a stream is no founder.
            boots.clear();
        }
        let removed = config.iter().flat_map(|config| assignment.removed_subjects(config));
        let removed = Vec::from_iter(removed.map(|subject| (subject.clone(), assignment.revision)));
        assignment.former_subjects.extend(removed);
        if config.as_ref().is_some_and(|config| config.gets_interest_after(&assignment.config)) {
            assignment.barrier_token = self.draft.barrier_tokens.remove(&number);
        }
        config.into_iter().for_each(|config| assignment.config = config);
        self.record(number, Some(record));
    }

    /// Ends a relocation, unless its assignment has changed meanwhile.
    pub(super) fn arrived(&mut self, Arrival { number, revision, members_version, history }: Arrival) {
        let assignment = self.draft.directory.assignment(number).filter(|it| it.revision == revision);
        let Some(relocation) = assignment.and_then(|it| it.relocation.clone()) else { return };
        self.amend(number, |assignment| {
            (assignment.servers, assignment.relocation) = (relocation.to, None);
            (assignment.members_version, assignment.history) = (members_version, history);
        });
    }

    /// Has a stream whose update has asked for fewer replicas keep current ones, if enough of them fit.
    pub(super) fn keep_current(&mut self, Lag { number, revision, current }: &Lag) {
        let assignment = self.draft.directory.assignment(*number).filter(|it| it.revision == *revision);
        let shrinks = |it: &&Assignment| it.relocation.as_ref().is_some_and(|it| it.may_keep_any);
        let Some(assignment) = assignment.filter(shrinks) else { return };
        let kept = Vec::from_iter(self.peers.leaders(assignment).chain(current.iter().copied()));
        let site = Site::Only(self.home_of(assignment));
        let servers = self.place(&assignment.config, site, &kept, 0, |it| it.is_online && current.contains(&it.id));
        if let Some(servers) =
            servers.ok().filter(|servers| servers.iter().any(|id| !assignment.destination().contains(id)))
        {
            self.revise(*number, None, servers);
        }
    }

    /// The servers of a stream that gets this configuration. It keeps those that fit, and its leader before the others.
    pub(super) fn servers_after_update(
        &self,
        assignment: &Assignment,
        config: &StreamConfig,
        room: u64,
    ) -> Result<Vec<ServerId>, ApiError> {
        match (config.replicas() != assignment.config.replicas(), config.placement != assignment.config.placement) {
            (false, false) => Ok(assignment.destination().to_vec()),
            (true, true) => Err(errors::MOVE_AND_SCALE),
            _ if assignment.origin == Origin::Restoring => Err(errors::STREAM_NOT_FOUND),
            (_, is_moved) => {
                let home = self.home_of(assignment);
                let site = if is_moved { Site::Preferred(home) } else { Site::Only(home) };
                let holders = assignment.destination().iter().chain(&assignment.servers).copied();
                let kept = Vec::from_iter(self.peers.leaders(assignment).chain(holders));
                self.place(config, site, &kept, room, |it| {
                    kept.contains(&it.id) || !it.is_online || self.peers.serves(it.id, assignment)
                })
            }
        }
    }

    /// The cluster that a stream is in, or is moving to.
    fn home_of(&self, assignment: &Assignment) -> &str {
        self.cluster_of(*assignment.destination().first().expect("a stream has a server"))
    }

    /// The servers of a stream with one of its cluster that can serve it in place of `leaving`.
    pub(super) fn replacing(
        &self,
        assignment: &Assignment,
        config: &StreamConfig,
        leaving: Option<ServerId>,
    ) -> Result<Vec<ServerId>, ApiError> {
        self.replacing_at(Site::Only(self.home_of(assignment)), assignment, config, leaving)
    }

    fn replacing_at(
        &self,
        site: Site<'_>,
        assignment: &Assignment,
        config: &StreamConfig,
        leaving: Option<ServerId>,
    ) -> Result<Vec<ServerId>, ApiError> {
        let kept = assignment.destination();
        self.place(config, site, kept, 0, |it| {
            Some(it.id) != leaving && (kept.contains(&it.id) || it.is_online && self.peers.serves(it.id, assignment))
        })
    }

    /// Why the servers of a stream cannot change now.
    pub(super) fn obstacle(&self, assignment: &Assignment) -> Option<ApiError> {
        let is_restoring = assignment.origin == Origin::Restoring;
        is_restoring.then_some(errors::STREAM_NOT_FOUND).or_else(|| unreachable(self.peers, assignment))
    }

    fn movable(&self, (account, stream): (&str, &str)) -> Result<&Assignment, ApiError> {
        let assignment = self.draft.directory.find(account, stream).ok_or(errors::STREAM_NOT_FOUND)?;
        self.obstacle(assignment).map_or(Ok(assignment), Err)
    }

    pub(super) fn read_peer(&self, body: &[u8]) -> Result<PeerRequest, ApiError> {
        if document::is_empty(body) {
            return Err(errors::BAD_REQUEST);
        }
        document::read(body, !self.context.server.options.is_lenient).map_err(ApiError::json)
    }

    /// A request about the servers of a stream, which is named with its account.
    pub(super) fn change_peers(
        &mut self,
        catalog: &mut Catalog,
        action: PeerAction,
        stream: (&str, &str),
        requester: &Requester,
        body: &[u8],
    ) -> Result<(), ApiError> {
        match action {
            PeerAction::Remove | PeerAction::Evacuate => self.replace_peer(stream, requester, body),
            PeerAction::CancelMove => self.cancel_move(catalog, stream, requester),
            PeerAction::RemoveOfConsumer | PeerAction::EvacuateOfConsumer => Err(errors::PEERS_OF_CONSUMER),
        }
    }

    fn replace_peer(&mut self, stream: (&str, &str), requester: &Requester, body: &[u8]) -> Result<(), ApiError> {
        let peer = Some(self.read_peer(body)?.peer).filter(|peer| !peer.is_empty()).ok_or(errors::BAD_REQUEST)?;
        let assignment = self.movable(stream)?;
        let is_named = |id: &&ServerId| **id == ServerId::of(&peer) || id.to_string() == peer;
        let leaving = *assignment.servers.iter().find(is_named).ok_or(errors::PEER_NOT_MEMBER)?;
        if assignment.destination().contains(&leaving) {
            let servers = self.replacing(assignment, &assignment.config, Some(leaving));
            self.revise(assignment.number, None, servers.map_err(|_| errors::PEER_REMAP)?);
        }
        self.post(requester, &answers::success(&requester.answer_type, &Done { success: true }));
        Ok(())
    }

    /// Sends a stream back to the servers that it had, with the number of replicas and the placement that it had.
    fn cancel_move(
        &mut self,
        catalog: &mut Catalog,
        stream: (&str, &str),
        requester: &Requester,
    ) -> Result<(), ApiError> {
        let assignment = self.movable(stream)?;
        let Relocation { from, num_replicas, placement, .. } =
            *assignment.relocation.clone().ok_or(errors::NO_RELOCATION)?;
        let (number, config) =
            (assignment.number, StreamConfig { num_replicas, placement, ..assignment.config.clone() });
        catalog.rescale(self, stream.0, (&config, &assignment.config))?;
        self.revise(number, Some(config), from);
        self.ask(number, Purpose::CancelMove(requester.clone()));
        Ok(())
    }

    /// The system account moves one replica of a stream, or all if only another cluster has a server for it. The tags of its request count for this move only.
    pub(super) fn move_replica(
        &mut self,
        stream: (&str, &str),
        requester: &Requester,
        body: &[u8],
    ) -> Result<(), ApiError> {
        let is_strict = !self.context.server.options.is_lenient;
        let request: MoveRequest = document::read(body, is_strict).map_err(ApiError::json)?;
        let assignment = self.movable(stream)?;
        let leaving = match ServerId::of(&request.server) {
            _ if request.server.is_empty() => assignment.destination().first().copied(),
            id if !self.draft.directory.servers.contains_key(&id) => return Err(errors::SERVER_NOT_MEMBER),
            id if !assignment.destination().contains(&id) => return Err(errors::PEER_NOT_MEMBER),
            id => Some(id),
        };
        let (number, mut config) = (assignment.number, assignment.config.clone());
        config.placement.get_or_insert_default().tags.extend(request.tags);
        let servers = self.replacing_at(Site::Preferred(self.home_of(assignment)), assignment, &config, leaving)?;
        self.revise(number, None, servers);
        self.ask(number, Purpose::Move(requester.clone()));
        Ok(())
    }
}
