//! Streams of a cluster that get other servers: a plain stream becomes a replica, a leader changes the members of its
//! group, and a server that is needed no longer deletes its replica.

use super::operations::Operation;
use super::positions::Positions;
use super::{Context, Home, Task, Timer};
use crate::base::clock::Time;
use crate::base::server_id::ServerId;
use crate::jetstream::api::answers::ClusterInfo;
use crate::jetstream::api::config::stream::StorageType;
use crate::jetstream::catalog::{Departure, place_key};
use crate::jetstream::cluster::{self, Assignment, CONFIRMATION_TIMEOUT_NS, Lag, Overtaking};
use crate::jetstream::records::KnownStream;
use crate::storage::log::{Pending, StreamId};
use crate::storage::replication::{GroupId, History, Members};
use crate::storage::shared::describe_superseded;
use crate::storage::store::Store;

/// The longest wait of a plain stream for its pause and its requests, before it becomes a replica.
const DRAIN_TIMEOUT_NS: i64 = 1_000_000_000;
/// For so long from the beginning of that, a stop waits for a second voter.
const NEW_GROUP_NS: i64 = 5_000_000_000;

pub(super) fn group_of(context: &Context<'_>, assignment: &Assignment) -> GroupId {
    let key = place_key(&context.server.options, &assignment.account, assignment.config.name.as_bytes());
    GroupId { place: key.hash, number: assignment.number }
}

/// Whether a stream may have stored messages after its deletion. Their publishers may have meant a later stream of that name, and a
/// work queue has no other copy of them, so they are set aside.
pub(super) fn has_stored_since(store: &Store, positions: &Positions, of: StreamId, absent_since: Option<Time>) -> bool {
    let Some(since) = absent_since else { return false };
    // The messages of a mirror have the times of its origin.
    let is_mirror = store.stream_meta(of).and_then(KnownStream::decode).is_some_and(|it| it.config.mirror.is_some());
    let applied = store.stream(of).and_then(|stream| stream.last_time());
    let stored = applied.max(store.replica(of).and_then(|replica| replica.last_unapplied_time()));
    stored.filter(|_| !is_mirror).max(positions.copied_by(store, of)) >= Some(since)
}

/// For a replica that is about to be deleted: afterwards a notice of the store would find no name.
fn warn_of_dropped_tail(context: &Context<'_>, of: StreamId, history: &History) {
    let dropped = context.store.replica(of).and_then(|it| it.dropped_tail(of, |id| history.has_passed_by(id)));
    if let Some((notice, name)) = dropped.zip(context.store.stream_meta(of).and_then(crate::jetstream::name_in_meta)) {
        tracing::warn!("JetStream: {}", notice.describe(|_| name.clone()));
    }
}

impl Home {
    fn assignment(&self, of: StreamId) -> Option<&Assignment> {
        self.assigned.get(&of)?.assignment.as_deref()
    }

    /// Sets a plain stream aside whose group has other voters: damage has taken the record by which it became a replica, or
    /// the volume is from before that. Likewise a replica in the copy of another server's store.
    pub(super) fn set_aside_if_outgrown(&mut self, context: &mut Context<'_>, assignment: &Assignment) {
        let is_of_other_server = |of: &StreamId| context.is_replica(*of) && context.groups.seat(*of).is_none();
        if let Some(of) = self.numbers.get(&assignment.number).copied().filter(is_of_other_server) {
            return self.supersede(context, of);
        }
        let plain = self.numbers.get(&assignment.number).copied().filter(|of| !context.is_replica(*of));
        // Forced members may be learners of a group that was never made.
        let is_certain = assignment.members_version < Members::LEAP || context.store.was_damaged();
        if let Some(of) = plain.filter(|_| is_certain && assignment.voters() != [ServerId::of(&context.server.name)]) {
            self.supersede(context, of);
        }
    }

    /// Gives a stream the group that its latest assignment wants, and tells that of its members.
    pub(super) fn follow_relocation(&mut self, context: &mut Context<'_>, of: StreamId) {
        let Some(assignment) = self.assignment(of).filter(|assignment| assignment.has_group()) else { return };
        if context.is_replica(of) {
            let members = Members::new(assignment.members_version, assignment.voters(), &assignment.servers);
            context.store.learn_members(context.now, context.groups, of, members);
            // New members end a lead, and the event comes only after this command.
            if self.streams.contains_key(&of) && context.store.replica(of).is_some_and(|it| !it.is_leading()) {
                self.close(context, of);
            }
            return;
        }
        if self.streams.get(&of).is_some_and(|entry| entry.account.is_none()) {
            self.begin_conversion(context, of);
        } else if self.awaits_conversion(of) && !self.leader.held.is_draining(of) {
            // To its clients this is a handover.
            self.plan_handover(context, of);
            self.leader.timers.insert((context.now.tick() + DRAIN_TIMEOUT_NS, Timer::Convert(of)));
            self.leader.converted.insert(of);
            self.leader.timers.insert((context.now.tick() + NEW_GROUP_NS, Timer::Converted(of)));
        }
    }

    /// Whether a plain stream is to become a replica, and is not closed for that yet.
    pub(super) fn awaits_conversion(&self, of: StreamId) -> bool {
        self.streams.get(&of).is_some_and(|it| !it.is_replica) && self.assignment(of).is_some_and(Assignment::has_group)
    }

    /// From now on, what comes for such a stream is for the replica.
    pub(super) fn forward_to_replica(&mut self, context: &mut Context<'_>, of: StreamId) {
        let group = group_of(context, self.assignment(of).expect("it awaits its conversion"));
        self.begin_forwarding(context, of, group);
    }

    /// Whether a stream is served here whose clients were just paused for its conversion. They would go on at a server that
    /// has stopped, and in a moment it can hand over.
    pub(in crate::jetstream) fn has_new_groups(&self) -> bool {
        self.leader.converted.iter().any(|of| self.streams.get(of).is_some_and(|entry| entry.account.is_some()))
    }

    /// Closes such a stream, whatever it has not finished.
    pub(super) fn begin_conversion(&mut self, context: &mut Context<'_>, of: StreamId) {
        if !self.awaits_conversion(of) {
            return;
        }
        self.forward_to_replica(context, of);
        let entry = &self.streams[&of];
        let schedules = entry.schedules.notes().map(|(name, due)| self.schedule_notes.for_replica(name, &due));
        let notes = self.positions.notes();
        let positions = notes.of_stream(&context.store, of).map(|(name, value)| notes.for_replica(name, value));
        // A stream in memory has had no notes.
        let unnoted = entry.intake.sourcers.all_positions().filter(|_| entry.config.storage == StorageType::Memory);
        let positions = positions.chain(unnoted.map(|(key, position)| self.positions.for_replica(key, position)));
        let conversion = Some(schedules.chain(positions).chain(entry.restoration_note()).collect());
        self.assigned.get_mut(&of).expect("it has an assignment").conversion = conversion;
        self.close(context, of);
        cluster::leads(context.out, self.assigned[&of].number, false);
        self.go_on_converting(context, of);
    }

    pub(super) fn go_on_converting(&mut self, context: &mut Context<'_>, of: StreamId) {
        let notes = self.assigned.get(&of).and_then(|assigned| assigned.conversion.as_ref());
        let Some((assignment, notes)) = self.assignment(of).zip(notes) else { return };
        let stream = (of, group_of(context, assignment));
        if !context.store.convert(context.now, context.groups, stream, &assignment.servers, notes) {
            return self.leader.tasks.push(Task::Convert(of));
        }
        self.assigned.get_mut(&of).expect("it has an assignment").conversion = None;
        self.drop_unreplicated_notes(context, of);
        self.follow_relocation(context, of);
    }

    fn drop_unreplicated_notes(&self, context: &mut Context<'_>, of: StreamId) {
        [&self.schedule_notes, self.positions.notes()].iter().for_each(|notes| notes.drop_unreplicated(context, of));
    }

    /// Has a group that is led here change its members, if its stream is to move.
    pub(super) fn pursue_relocation(&self, context: &mut Context<'_>, of: StreamId) {
        if let Some(Assignment { revision, relocation: Some(relocation), .. }) = self.assignment(of)
            && !self.is_ahead(context, of)
        {
            context.groups.set_goal(of, *revision, &relocation.to);
        }
    }

    /// Tells the meta leader if a stream that is to shrink would keep a replica that lags. Only a leader knows that, and a
    /// new one does not yet.
    pub(super) fn report_lag(&self, context: &mut Context<'_>, of: StreamId) {
        let Some(Assignment { number, revision, relocation: Some(relocation), .. }) = self.assignment(of) else {
            return;
        };
        let members = context.groups.status(context.now, &context.store, of).map(|it| it.members).unwrap_or_default();
        let current = Vec::from_iter(members.iter().filter(|it| it.is_current).map(|it| it.id));
        if relocation.may_keep_any && relocation.to.iter().any(|id| !current.contains(id)) {
            cluster::lagging(context.out, Lag { number: *number, revision: *revision, current });
        }
    }

    /// Deletes a replica that has given all it has to its group, and sets any other copy aside. A crash may have set the
    /// directory back, so a replica that knows later members stays until that is current.
    pub(super) fn release(&mut self, context: &mut Context<'_>, number: u64, departure: Departure) -> Pending {
        let Departure { members_version, history, is_current, absent_since } = departure;
        let Some(of) = self.numbers.get(&number).copied() else { return Pending::NONE };
        let own_version = context.groups.seat(of).map(|seat| seat.members_version);
        let is_ahead = own_version > Some(members_version);
        let is_of_epoch = own_version.is_some_and(|own| own / Members::LEAP == members_version / Members::LEAP);
        // This volume or those of the others may have been set back.
        let has_gone_on = history.as_ref().is_some_and(|history| !context.groups.is_part_of(of, history));
        // No move can have ended without the only voter.
        let me = ServerId::of(&context.server.name);
        let is_only_voter = context.groups.members(of).is_some_and(|members| members.voters[..] == [me]);
        let has_given_all = is_of_epoch && !is_ahead && !has_gone_on && !is_only_voter && !self.is_suspect(context, of);
        if members_version == u64::MAX && !has_stored_since(&context.store, &self.positions, of, absent_since)
            || has_given_all
        {
            history.iter().for_each(|history| warn_of_dropped_tail(context, of, history));
            return self.discard(context, of);
        }
        if is_current || !is_ahead {
            self.supersede(context, of);
        }
        Pending::NONE
    }

    /// Confirms the members of a replica if its voters are those of the assignment. Other voters may be a majority beside
    /// those, on volumes that were restored to a later moment. So they leave a leader that has gone on the time to reach them.
    pub(super) fn check_members(&mut self, context: &mut Context<'_>, of: StreamId) {
        let Some((assignment, members)) = self.assignment(of).zip(context.groups.members(of)) else { return };
        if assignment.accounts_for(members) && assignment.has_voters_of(members) {
            return self.confirm_members(context, of);
        }
        let due = context.now.tick() + CONFIRMATION_TIMEOUT_NS;
        context.groups.await_members(of, due + CONFIRMATION_TIMEOUT_NS);
        self.leader.timers.insert((due, Timer::Members(of)));
    }

    /// That time is over. Members that are ahead of the assignment go to the meta leader, which alone knows whether a
    /// later one is on its way.
    pub(super) fn settle_members(&mut self, context: &mut Context<'_>, of: StreamId) {
        let Some((assignment, members)) = self.assignment(of).zip(context.groups.members(of)) else { return };
        if self.is_ahead(context, of) {
            let (number, assignment_version) = (assignment.number, assignment.version());
            let overtaking = Overtaking { number, assignment_version, members_version: members.version };
            return cluster::overtaken(context.out, overtaking);
        }
        self.confirm_members(context, of);
    }

    fn confirm_members(&mut self, context: &mut Context<'_>, of: StreamId) {
        self.assigned.get_mut(&of).expect("it has an assignment").is_confirmed = true;
        context.groups.confirm_members(of);
    }

    /// Whether a replica may be of a directory that was set aside. That may have given out the same versions of members.
    fn is_suspect(&self, context: &Context<'_>, of: StreamId) -> bool {
        context.server.membership.has_replaced_directory && !self.assigned[&of].is_confirmed
    }

    /// Whether a replica has members that its assignment does not account for. If it is suspect, only another leader
    /// vouches for voters that have changed.
    pub(super) fn is_ahead(&self, context: &Context<'_>, of: StreamId) -> bool {
        let Some((assignment, members)) = self.assignment(of).zip(context.groups.members(of)) else { return false };
        let follows = || context.groups.leader(of).is_some_and(|leader| leader != ServerId::of(&context.server.name));
        !assignment.accounts_for(members)
            || self.is_suspect(context, of) && !assignment.has_voters_of(members) && !follows()
    }

    /// Sets aside what this server has of a stream that has gone on with another history.
    pub(super) fn supersede(&mut self, context: &mut Context<'_>, of: StreamId) {
        self.resign_from(context, of);
        self.set_aside(context, of);
    }

    /// Keeps the messages of a stream that is not served, if it has any on disk.
    pub(super) fn set_aside(&self, context: &mut Context<'_>, of: StreamId) {
        let is_memory = context.store.stream(of).is_some_and(|stream| stream.config().is_memory());
        if is_memory || !context.store.has_stored(of) {
            self.delete_quietly(context, of);
            return;
        }
        context.store.set_aside(context.now, context.groups, of);
        self.drop_unreplicated_notes(context, of);
        let name = context.store.meta_before_aside(of).and_then(crate::jetstream::name_in_meta).unwrap_or_default();
        tracing::error!("JetStream {}", describe_superseded(&name, self.log, of));
    }

    /// Deletes what this server has of a stream, and tells nobody that the stream has ended.
    pub(super) fn discard(&mut self, context: &mut Context<'_>, of: StreamId) -> Pending {
        self.resign_from(context, of);
        self.delete_quietly(context, of)
    }

    fn resign_from(&mut self, context: &mut Context<'_>, of: StreamId) {
        let is_led = self.streams.contains_key(&of);
        if is_led {
            self.close(context, of);
        }
        let number = self.unassign(context, of);
        if is_led {
            cluster::leads(context.out, number, false);
        }
    }

    fn delete_quietly(&self, context: &mut Context<'_>, of: StreamId) -> Pending {
        context.groups.remove(of);
        let pending = context.store.force(context.now, Operation::DeleteStream(of)).after;
        self.drop_unreplicated_notes(context, of);
        pending
    }

    /// What the info of a stream says of its servers.
    pub(super) fn stream_cluster_info<'a>(&self, context: &Context<'a>, of: StreamId) -> Option<ClusterInfo<'a>> {
        let relocation = self.assignment(of).and_then(|assignment| assignment.relocation.as_deref());
        let desired = relocation.map(|relocation| Box::new(context.server.membership.desired(relocation)));
        Some(ClusterInfo { desired, ..context.cluster_info(of)? })
    }
}
