//! Streams of a cluster that get other servers: a plain stream becomes a replica, a leader changes the members of its
//! group, and a server that is needed no longer deletes its replica.

use super::operations::Operation;
use super::{Context, Home, Task};
use crate::base::server_id::ServerId;
use crate::jetstream::api::answers::ClusterInfo;
use crate::jetstream::catalog::place_key;
use crate::jetstream::cluster::{self, Assignment};
use crate::storage::log::{Incarnation, Pending};
use crate::storage::replication::{GroupId, Members};

pub(super) fn group_of(context: &Context<'_>, assignment: &Assignment) -> GroupId {
    let key = place_key(&context.server.options, &assignment.account, assignment.config.name.as_bytes());
    GroupId { place: key.hash, number: assignment.number }
}

impl Home {
    fn assignment(&self, of: Incarnation) -> Option<&Assignment> {
        self.assigned.get(&of)?.assignment.as_deref()
    }

    /// Deletes a plain stream whose group has other voters: damage has taken the record by which it became a replica.
    pub(super) fn discard_if_outgrown(&mut self, context: &mut Context<'_>, assignment: &Assignment) {
        let plain = self.numbers.get(&assignment.number).copied().filter(|of| !context.is_replica(*of));
        // Forced members may be learners of a group that was never made.
        let is_certain = assignment.members_version < Members::LEAP || context.store.was_damaged();
        if let Some(of) = plain.filter(|_| is_certain && assignment.voters() != [ServerId::of(&context.server.name)]) {
            self.discard(context, of);
        }
    }

    /// Gives a stream the group that its latest assignment wants, and tells that of its members.
    pub(super) fn follow_relocation(&mut self, context: &mut Context<'_>, of: Incarnation) {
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
        let (number, Some(entry)) = (assignment.number, self.streams.get(&of)) else { return };
        let schedules = entry.schedules.notes().map(|(name, due)| self.schedule_notes.for_replica(name, &due));
        let notes = self.positions.notes();
        let positions = notes.of_stream(&context.store, of).map(|(name, value)| notes.for_replica(name, value));
        let conversion = Some(schedules.chain(positions).collect());
        self.assigned.get_mut(&of).expect("it has an assignment").conversion = conversion;
        // To its clients this is an election.
        self.close(context, of);
        cluster::leads(context.out, number, false);
        self.go_on_converting(context, of);
    }

    pub(super) fn go_on_converting(&mut self, context: &mut Context<'_>, of: Incarnation) {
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

    fn drop_unreplicated_notes(&self, context: &mut Context<'_>, of: Incarnation) {
        [&self.schedule_notes, self.positions.notes()].iter().for_each(|notes| notes.drop_unreplicated(context, of));
    }

    /// Has a group that is led here change its members, if its stream is to move.
    pub(super) fn pursue_relocation(&self, context: &mut Context<'_>, of: Incarnation) {
        if let Some(Assignment { revision, relocation: Some(relocation), .. }) = self.assignment(of) {
            context.groups.set_goal(of, *revision, &relocation.to);
        }
    }

    /// Deletes a replica that its group lacks as of that version of the members. A crash may have set the directory back,
    /// so the replica stays if it knows later ones.
    pub(super) fn release(&mut self, context: &mut Context<'_>, number: u64, members_version: u64) -> Pending {
        let Some(of) = self.numbers.get(&number).copied() else { return Pending::NONE };
        let is_left_out = match context.groups.status(context.now, &context.store, of) {
            Some(status) => status.members_version <= members_version,
            // The store is of a server with another name, which the assignment may well have.
            None => !context.is_replica(of) && members_version > 0,
        };
        if is_left_out { self.discard(context, of) } else { Pending::NONE }
    }

    /// Deletes what this server has of a stream, and tells nobody that the stream has ended.
    pub(super) fn discard(&mut self, context: &mut Context<'_>, of: Incarnation) -> Pending {
        let is_led = self.streams.contains_key(&of);
        if is_led {
            self.close(context, of);
        }
        let number = self.unassign(context, of);
        if is_led {
            cluster::leads(context.out, number, false);
        }
        context.groups.remove(of);
        let pending = context.store.force(context.now, Operation::DeleteStream(of)).after;
        self.drop_unreplicated_notes(context, of);
        pending
    }

    /// What the info of a stream says of its servers.
    pub(super) fn stream_cluster_info<'a>(&self, context: &Context<'a>, of: Incarnation) -> Option<ClusterInfo<'a>> {
        let relocation = self.assignment(of).and_then(|assignment| assignment.relocation.as_deref());
        let desired = relocation.map(|relocation| Box::new(context.server.membership.desired(relocation)));
        Some(ClusterInfo { desired, ..context.cluster_info(of)? })
    }
}
