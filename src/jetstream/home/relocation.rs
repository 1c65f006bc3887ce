//! Streams of a cluster that get other servers: a plain stream becomes a replica, a leader changes the members of its
//! group, and a server that is needed no longer deletes its replica.

use super::positions::Positions;
use super::{Context, Home, Task, Timer};
use crate::base::clock::Time;
use crate::base::server_id::ServerId;
use crate::jetstream::api::config::stream::StorageType;
use crate::jetstream::catalog::{Departure, place_key};
use crate::jetstream::cluster::{Assignment, HomeReport};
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
    /// Sets a plain stream aside whose group has other voters: damage has taken the record by which it became a replica, or
    /// the volume is from before that. Likewise a replica in the copy of another server's store.
    pub(super) fn set_aside_if_outgrown(&mut self, context: &mut Context<'_>, assignment: &Assignment) {
        let is_of_other_server = |of: &StreamId| context.is_replica(*of) && context.groups.seat(*of).is_none();
        if let Some(of) = self.streams.assignments.find(assignment.number).filter(is_of_other_server) {
            return self.supersede(context, of);
        }
        let plain = self.streams.assignments.find(assignment.number).filter(|of| !context.is_replica(*of));
        // Forced members may be learners of a group that was never made.
        let is_certain = assignment.members_version < Members::LEAP || context.store.was_damaged();
        if let Some(of) = plain.filter(|_| is_certain && assignment.voters() != [ServerId::of(&context.server.name)]) {
            self.supersede(context, of);
        }
    }

    /// Gives a stream the group that its latest assignment wants, and tells that of its members.
    pub(super) fn follow_relocation(&mut self, context: &mut Context<'_>, of: StreamId) {
        let Some(assignment) = self.streams.assignments.latest(of).filter(|assignment| assignment.has_group()) else {
            return;
        };
        if context.is_replica(of) {
            let members = Members::new(assignment.members_version, assignment.voters(), &assignment.servers);
            context.learn_members(of, members);
            // New members end a lead, and the event comes only after this command.
            if self.streams.contains(of) && context.store.replica(of).is_some_and(|it| !it.is_leading()) {
                self.close(context, of);
            }
            return;
        }
        if self.streams.get(of).is_some_and(|entry| entry.account.is_none()) {
            self.begin_conversion(context, of);
        } else if self.streams.awaits_conversion(of) && !self.consumers.held.is_draining(of) {
            // To its clients this is a handover.
            self.plan_handover(context, of);
            self.agenda.timers.insert((context.now.tick() + DRAIN_TIMEOUT_NS, Timer::Convert(of)));
            self.agenda.converted.insert(of);
            self.agenda.timers.insert((context.now.tick() + NEW_GROUP_NS, Timer::Converted(of)));
        }
    }

    /// From now on, what comes for such a stream is for the replica.
    pub(super) fn forward_to_replica(&mut self, context: &mut Context<'_>, of: StreamId) {
        let group = group_of(context, self.streams.assignments.latest(of).expect("it awaits its conversion"));
        self.forwarding.begin(context, &mut self.streams, of, group);
    }

    /// Whether a stream is served here whose clients were just paused for its conversion. They would go on at a server that
    /// has stopped, and in a moment it can hand over.
    pub(in crate::jetstream) fn has_new_groups(&self) -> bool {
        self.agenda.converted.iter().any(|of| self.streams.get(*of).is_some_and(|entry| entry.account.is_some()))
    }

    /// Closes such a stream, whatever it has not finished.
    pub(super) fn begin_conversion(&mut self, context: &mut Context<'_>, of: StreamId) {
        if !self.streams.awaits_conversion(of) {
            return;
        }
        self.forward_to_replica(context, of);
        let entry = &self.streams[of];
        let schedules = entry.schedules.notes().map(|(name, due)| self.schedule_notes.for_replica(name, &due));
        let notes = self.positions.notes();
        let positions = notes.of_stream(&context.store, of).map(|(name, value)| notes.for_replica(name, value));
        // A stream in memory has had no notes.
        let unnoted = entry.intake.sourcers.all_positions().filter(|_| entry.config.storage == StorageType::Memory);
        let positions = positions.chain(unnoted.map(|(key, position)| self.positions.for_replica(key, position)));
        let sessions =
            self.mqtt.notes.of_stream(&context.store, of).map(|(name, value)| self.mqtt.notes.for_replica(name, value));
        let of_consumers = self.consumers.notes_mut().map(|notes| notes.take_for_replica(&context.store, of));
        let notes = schedules.chain(positions).chain(sessions).chain(of_consumers.into_iter().flatten());
        let conversion = Some(notes.chain(entry.restoration_note()).collect());
        self.streams.assignments.get_mut(of).expect("it has an assignment").conversion = conversion;
        self.close(context, of);
        context.report(HomeReport::Leads { number: self.streams.assignments[of].number, is_leading: false });
        self.go_on_converting(context, of);
    }

    pub(super) fn go_on_converting(&mut self, context: &mut Context<'_>, of: StreamId) {
        let notes = self.streams.assignments.get(of).and_then(|assigned| assigned.conversion.as_ref());
        let Some((assignment, notes)) = self.streams.assignments.latest(of).zip(notes) else { return };
        if !context.convert(of, assignment, notes) {
            return self.agenda.tasks.push(Task::Convert(of));
        }
        self.streams.assignments.get_mut(of).expect("it has an assignment").conversion = None;
        self.drop_unreplicated_notes(context, of);
        self.follow_relocation(context, of);
    }

    fn drop_unreplicated_notes(&self, context: &mut Context<'_>, of: StreamId) {
        [&self.schedule_notes, self.positions.notes(), &self.mqtt.notes]
            .into_iter()
            .chain(self.consumers.notes().map(|notes| &notes.stored))
            .for_each(|notes| notes.drop_unreplicated(context, of));
    }

    /// Deletes a replica that has given all it has to its group, and sets any other copy aside. A crash may have set the
    /// directory back, so a replica that knows later members stays until that is current.
    pub(super) fn release(&mut self, context: &mut Context<'_>, number: u64, departure: Departure) -> Pending {
        let Departure { members_version, history, is_current, absent_since } = departure;
        let Some(of) = self.streams.assignments.find(number) else { return Pending::NONE };
        let own_version = context.groups.seat(of).map(|seat| seat.members_version);
        let is_ahead = own_version > Some(members_version);
        let is_of_epoch = own_version.is_some_and(|own| own / Members::LEAP == members_version / Members::LEAP);
        // This volume or those of the others may have been set back.
        let has_gone_on = history.as_ref().is_some_and(|history| !context.groups.is_part_of(of, history));
        // No move can have ended without the only voter.
        let me = ServerId::of(&context.server.name);
        let is_only_voter = context.groups.members(of).is_some_and(|members| members.voters[..] == [me]);
        let has_given_all = is_of_epoch
            && !is_ahead
            && !has_gone_on
            && !is_only_voter
            && !self.streams.assignments.is_suspect(context, of);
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
        context.set_aside(of);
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
        let is_led = self.streams.contains(of);
        if is_led {
            self.close(context, of);
        }
        let number = self.streams.assignments.remove(context, of);
        if is_led {
            context.report(HomeReport::Leads { number, is_leading: false });
        }
    }

    fn delete_quietly(&self, context: &mut Context<'_>, of: StreamId) -> Pending {
        context.groups.remove(of);
        let pending = context.delete_stream(of);
        self.drop_unreplicated_notes(context, of);
        pending
    }
}
