//! The table of the cluster's streams in one log, and how the members of their groups compare with their assignments.

use std::collections::HashMap;
use std::ops::Index;

use foldhash::fast::RandomState;

use super::forwarding::Offer;
use super::quota::Held;
use super::{Context, StreamEntry, Timer, Timers};
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::jetstream::api::answers::ClusterInfo;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::cluster::{Assignment, CONFIRMATION_TIMEOUT_NS, HomeReport, Lag, LostUpdate, Overtaking};
use crate::storage::log::{Pending, StreamId};
use crate::storage::replication::Groups;
use crate::storage::store::Set;

/// The streams of the cluster, followers among them. Each is in both maps.
#[derive(Debug)]
pub(in crate::jetstream) struct Assignments {
    by_stream: HashMap<StreamId, Assigned, RandomState>,
    by_number: HashMap<u64, StreamId, RandomState>,
}

/// A stream of the cluster that this log has.
#[derive(Debug, Default)]
pub(in crate::jetstream) struct Assigned {
    pub(super) number: u64,
    /// The latest since the start.
    pub(super) assignment: Option<Box<Assignment>>,
    /// No directory that can be believed has it.
    pub(super) is_unlisted: bool,
    /// The present directory has confirmed its members since the start.
    pub(super) is_confirmed: bool,
    pub(super) held: Held,
    /// While it is about to become a replica: its notes.
    pub(super) conversion: Option<Set>,
    /// What commits its inheritance, if it has got one since the start.
    pub(super) inherited: Pending,
    pub(super) offer: Option<Offer>,
}

impl Assigned {
    pub(super) fn new(number: u64) -> Self {
        Self { number, ..Self::default() }
    }

    /// The configuration of its stream, if that is later than the one of the assignment.
    pub(super) fn lost_update(&self, entry: &StreamEntry) -> Option<LostUpdate> {
        let assignment = self.assignment.as_ref()?;
        let revision = entry
            .recorded
            .revision
            .filter(|it| *it > assignment.config_revision() && *entry.config != assignment.config)?;
        Some(LostUpdate { number: assignment.number, revision, config: StreamConfig::clone(&entry.config) })
    }
}

impl Index<StreamId> for Assignments {
    type Output = Assigned;

    fn index(&self, of: StreamId) -> &Assigned {
        &self.by_stream[&of]
    }
}

impl Assignments {
    /// Of several streams with one number, the last one counts.
    pub(super) fn new(numbers: impl Iterator<Item = (u64, StreamId)>) -> Self {
        let by_number: HashMap<_, _, _> = numbers.collect();
        Self { by_stream: by_number.iter().map(|(number, of)| (*of, Assigned::new(*number))).collect(), by_number }
    }

    /// The stream that has this number in the cluster.
    pub(super) fn find(&self, number: u64) -> Option<StreamId> {
        self.by_number.get(&number).copied()
    }

    pub(super) fn contains(&self, of: StreamId) -> bool {
        self.by_stream.contains_key(&of)
    }

    pub(super) fn get(&self, of: StreamId) -> Option<&Assigned> {
        self.by_stream.get(&of)
    }

    pub(super) fn get_mut(&mut self, of: StreamId) -> Option<&mut Assigned> {
        self.by_stream.get_mut(&of)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&StreamId, &Assigned)> + Clone {
        self.by_stream.iter()
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Assigned> {
        self.by_stream.values_mut()
    }

    pub(super) fn insert(&mut self, of: StreamId, assigned: Assigned) {
        let former = self.by_number.insert(assigned.number, of);
        debug_assert_eq!(former, None, "number {} stands for one stream", assigned.number);
        self.by_stream.insert(of, assigned);
    }

    pub(super) fn remove(&mut self, context: &Context<'_>, of: StreamId) -> u64 {
        let mut assigned = self.by_stream.remove(&of).expect("a number stands for a stream");
        self.by_number.remove(&assigned.number);
        assigned.held.release(context.server);
        assigned.number
    }

    /// Has another server lead a stream, if that is possible now. The cluster repeats its request.
    pub(super) fn hand_over(&self, context: &mut Context<'_>, number: u64, successor: ServerId) {
        if let Some(of) = self.by_number.get(&number) {
            context.groups.hand_over(context.now, &context.store, *of, successor);
        }
    }

    /// The replica of the stream with this number, if it has no leader and has lost nothing.
    pub(in crate::jetstream) fn leaderless_replica(&self, context: &Context<'_>, number: u64) -> Option<StreamId> {
        let of = *self.by_number.get(&number)?;
        let is_sound = !context.groups.seat(of)?.is_in_doubt && !context.store.replica(of)?.is_incomplete();
        (is_sound && context.groups.leader(of).is_none() && context.store.has_stored(of)).then_some(of)
    }

    /// Keeps the replicas that are not confirmed from campaigning until then.
    pub(in crate::jetstream) fn await_members(&self, groups: &mut Groups, until: Tick) {
        self.by_stream.keys().for_each(|of| groups.await_members(*of, until));
    }

    pub(super) fn latest(&self, of: StreamId) -> Option<&Assignment> {
        self.by_stream.get(&of)?.assignment.as_deref()
    }

    /// Has a group that is led here change its members, if its stream is to move.
    pub(super) fn pursue_relocation(&self, context: &mut Context<'_>, of: StreamId) {
        if let Some(Assignment { revision, relocation: Some(relocation), .. }) = self.latest(of)
            && !self.is_ahead(context, of)
        {
            context.groups.set_goal(of, *revision, &relocation.to);
        }
    }

    /// Tells the meta leader if a stream that is to shrink would keep a replica that lags. Only a leader knows that, and a
    /// new one does not yet.
    pub(super) fn report_lag(&self, context: &mut Context<'_>, of: StreamId) {
        let Some(Assignment { number, revision, relocation: Some(relocation), .. }) = self.latest(of) else {
            return;
        };
        let members = context.groups.status(context.now, &context.store, of).map(|it| it.members).unwrap_or_default();
        let current = Vec::from_iter(members.iter().filter(|it| it.is_current).map(|it| it.id));
        if relocation.may_keep_any && relocation.to.iter().any(|id| !current.contains(id)) {
            context.report(HomeReport::Lagging(Lag { number: *number, revision: *revision, current }));
        }
    }

    /// Confirms the members of a replica if its voters are those of the assignment. Other voters may be a majority beside
    /// those, on volumes that were restored to a later moment. So they leave a leader that has gone on the time to reach them.
    pub(super) fn check_members(&mut self, context: &mut Context<'_>, timers: &mut Timers, of: StreamId) {
        let Some((assignment, members)) = self.latest(of).zip(context.groups.members(of)) else { return };
        if assignment.accounts_for(members) && assignment.has_voters_of(members) {
            return self.confirm_members(context, of);
        }
        let due = context.now.tick() + CONFIRMATION_TIMEOUT_NS;
        context.groups.await_members(of, due + CONFIRMATION_TIMEOUT_NS);
        timers.insert((due, Timer::Members(of)));
    }

    /// That time is over. Members that are ahead of the assignment go to the meta leader, which alone knows whether a
    /// later one is on its way.
    pub(super) fn settle_members(&mut self, context: &mut Context<'_>, of: StreamId) {
        let Some((assignment, members)) = self.latest(of).zip(context.groups.members(of)) else { return };
        if self.is_ahead(context, of) {
            let (number, assignment_version) = (assignment.number, assignment.version());
            let overtaking = Overtaking { number, assignment_version, members_version: members.version };
            return context.report(HomeReport::Overtaken(overtaking));
        }
        self.confirm_members(context, of);
    }

    fn confirm_members(&mut self, context: &mut Context<'_>, of: StreamId) {
        self.by_stream.get_mut(&of).expect("it has an assignment").is_confirmed = true;
        context.groups.confirm_members(of);
    }

    /// Whether a replica may be of a directory that was set aside. That may have given out the same versions of members.
    pub(super) fn is_suspect(&self, context: &Context<'_>, of: StreamId) -> bool {
        context.server.membership.has_replaced_directory && !self.by_stream[&of].is_confirmed
    }

    /// Whether a replica has members that its assignment does not account for. If it is suspect, only another leader
    /// vouches for voters that have changed.
    pub(super) fn is_ahead(&self, context: &Context<'_>, of: StreamId) -> bool {
        let Some((assignment, members)) = self.latest(of).zip(context.groups.members(of)) else { return false };
        let follows = || context.groups.leader(of).is_some_and(|leader| leader != ServerId::of(&context.server.name));
        !assignment.accounts_for(members)
            || self.is_suspect(context, of) && !assignment.has_voters_of(members) && !follows()
    }

    /// What the info of a stream says of its servers.
    pub(super) fn cluster_info<'a>(&self, context: &Context<'a>, of: StreamId) -> Option<ClusterInfo<'a>> {
        let relocation = self.latest(of).and_then(|assignment| assignment.relocation.as_deref());
        let desired = relocation.map(|relocation| Box::new(context.server.membership.desired(relocation)));
        Some(ClusterInfo { desired, ..context.cluster_info(of)? })
    }
}
