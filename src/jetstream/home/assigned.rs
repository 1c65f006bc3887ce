//! The streams that the meta group has assigned to this server.
//!
//! An assignment may come any number of times, and before or after an election. The home keeps the latest, and whoever
//! leads brings the stream's record up to it. That record is replicated, so each revision is announced by one leader.
//! A stream that has never had more than one server is a plain stream of the store, and is always led here.

use super::assignments::Assigned;
use super::consumers::tenures::Tenures;
use super::forwarding::Forwarding;
use super::relocation::has_stored_since;
use super::restore::{Owner, while_restoring};
use super::sourcing::Occasion;
use super::table::Streams;
use super::{Context, Home, Requester, StreamEntry, Task, Timer, Widenings};
use crate::auth::AccountNo;
use crate::base::clock::Time;
use crate::base::server_id::ServerId;
use crate::jetstream::advisories::StreamEvent;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::errors;
use crate::jetstream::cluster::{Assignment, Fence, HomeReport, Origin};
use crate::jetstream::records::{KnownStream, Recorded, StreamRecord};
use crate::storage::log::{Pending, StreamId};
use crate::storage::replication::Birth;

/// How long a stream that is to be restored waits for whoever has asked for that.
const UNCLAIMED_NS: i64 = 5_000_000_000;

impl Streams {
    /// Tells the cluster that a stream is led here, unless it cannot answer yet. In a handover the news would pass for
    /// that of the successor.
    pub(super) fn tell_lead(
        &self,
        context: &mut Context<'_>,
        tenures: &Tenures,
        forwarding: &Forwarding,
        of: StreamId,
    ) {
        let is_opening = tenures.opening_in(of).is_some() || forwarding.is_taking_over(of);
        if !self[of].is_restoring_consumers() && !is_opening && !context.groups.has_handover(of) {
            context.report(HomeReport::Leads { number: self.assignments[of].number, is_leading: true });
        }
    }

    fn newer_config(&self, of: StreamId) -> Option<(&StreamConfig, u64)> {
        let (entry, assignment) = (&self[of], self.assignments.get(of)?.assignment.as_ref()?);
        let is_newer = entry.account.is_some() && Some(assignment.config_revision()) > entry.recorded.revision;
        is_newer.then_some((&assignment.config, assignment.config_revision()))
    }
}

impl Home {
    /// Has a stream as the cluster wants it, and answers `requester` if it is led here. Returns the place in the log that
    /// commits its creation.
    pub(super) fn assign(
        &mut self,
        context: &mut Context<'_>,
        assignment: Box<Assignment>,
        birth: Birth,
        requester: Option<Requester>,
    ) -> Pending {
        let number = assignment.number;
        if !self.inherit(context, &assignment) {
            return Pending::NONE;
        }
        self.set_aside_if_outgrown(context, &assignment);
        let (of, pending) = match self.streams.assignments.find(number) {
            Some(of) => (of, Pending::NONE),
            None => {
                let adopted = self.adopt_own(context, &assignment);
                let (of, pending) = adopted.unwrap_or_else(|| self.create_assigned(context, &assignment, birth));
                self.streams.assignments.insert(of, Assigned::new(number));
                (of, pending)
            }
        };
        let known = &mut self.streams.assignments.get_mut(of).expect("a number stands for a stream").assignment;
        let is_revised = known.as_ref().is_some_and(|known| known.revision < assignment.revision);
        if known.as_ref().is_none_or(|known| known.version() <= assignment.version()) {
            context.store.set_compression(of, assignment.config.is_compressed());
            *known = Some(assignment);
        }
        // Otherwise that waits until the stream is served, and has the update that its store has missed.
        let latest = known.as_ref().map(|known| (known.config.max_age, known.config.sealed));
        if context.store.stream(of).map(|it| (it.config().max_age.unwrap_or(0), it.config().sealed)) == latest {
            context.store.release_aging(of);
        }
        // A follower knows only now whom to charge.
        self.streams.note_growth(of);
        self.follow_relocation(context, of);
        self.streams.assignments.check_members(context, &mut self.agenda.timers, of);
        if !self.streams.contains(of) {
            return pending;
        }
        self.take_up(context, of);
        // It is asked again when it leads as a replica.
        if self.streams.awaits_conversion(of) {
            return pending;
        }
        if is_revised {
            self.streams.assignments.report_lag(context, of);
        }
        match requester {
            Some(requester) => self.answer_assigned(context, requester, of, number),
            None => self.streams.tell_lead(context, &self.consumers.tenures, &self.forwarding, of),
        }
        pending
    }

    /// Gives its number to a stream that this server had before it joined the cluster.
    fn adopt_own(&mut self, context: &mut Context<'_>, assignment: &Assignment) -> Option<(StreamId, Pending)> {
        if assignment.origin != Origin::Adopted {
            return None;
        }
        let (&of, _) = self.streams.iter().find(|(_, entry)| {
            let is_named = *entry.account_name == *assignment.account && entry.config.name == assignment.config.name;
            is_named
                && entry.created == assignment.created
                && entry.recorded.number.is_none()
                && !entry.is_channel
                && !entry.recorded.is_candidate
        })?;
        if assignment.voters() != [ServerId::of(&context.server.name)] {
            // The volume was set back to a time before the cluster.
            self.close(context, of);
            self.set_aside(context, of);
            return None;
        }
        let entry = &mut self.streams[of];
        (entry.recorded.number, entry.recorded.revision) = (Some(assignment.number), Some(0));
        Some((of, save_record(context, of, entry)))
    }

    fn create_assigned(
        &mut self,
        context: &mut Context<'_>,
        assignment: &Assignment,
        birth: Birth,
    ) -> (StreamId, Pending) {
        let Assignment { ref account, ref config, created, number, ref servers, origin, .. } = *assignment;
        // Replicas all begin alike. A single one must not pass for an interrupted restore at the next start.
        let is_restoring = origin == Origin::Restoring || origin == Origin::Restored && assignment.has_group();
        let engine = if is_restoring { while_restoring(config) } else { config.engine(None) };
        let is_only_server = servers[..] == [ServerId::of(&context.server.name)];
        let is_lost = is_only_server && birth != Birth::Fresh && !engine.is_memory() && !is_restoring;
        let remade = is_lost.then(|| context.now.time());
        let recorded = Recorded { number: Some(number), is_restoring, remade, ..Recorded::default() };
        let record = StreamRecord { account, created, config, recorded };
        if is_lost {
            tracing::warn!(
                "JetStream stream '{account} > {}' has no other replica and is not in this store, so it starts empty; \
                 if it had messages or consumers, restore it from a backup",
                config.name
            );
        }
        if assignment.has_group() {
            // What is damaged or set aside may have been a replica of it.
            let mut aside = context
                .groups
                .aside()
                .iter()
                .filter_map(|of| KnownStream::decode(context.store.meta_before_aside(*of)?));
            let mut may_have_lost = || context.store.was_damaged() || aside.any(|known| known.number == Some(number));
            let birth = if birth == Birth::Delayed && may_have_lost() { Birth::Late } else { birth };
            let of = context.create_replica(assignment, birth, engine, &record.encode());
            return (of, context.store.log().pending());
        }
        let (of, pending) = context.create_stream(engine, &record);
        self.open_assigned(context, of);
        (of, pending)
    }

    /// Makes the entry of a stream that this server is to answer for.
    pub(super) fn open_assigned(&mut self, context: &mut Context<'_>, of: StreamId) {
        let known = context.store.stream_meta(of).and_then(KnownStream::decode);
        let known = known.expect("a stream is assigned with its record");
        let mut entry = StreamEntry::found(known, context.server.options.domain.as_deref());
        entry.is_replica = context.is_replica(of);
        entry.schedules = super::Schedules::from_notes(self.schedule_notes.of_stream(&context.store, of));
        if entry.recorded.is_restoring {
            self.agenda.timers.insert((context.now.tick() + UNCLAIMED_NS, Timer::Unclaimed(of)));
        }
        self.streams.insert(of, entry);
    }

    /// Serves a stream that is led here, as its latest assignment has it.
    pub(super) fn take_up(&mut self, context: &mut Context<'_>, of: StreamId) {
        let number = self.streams.assignments[of].number;
        let origin = self.streams.assignments.latest(of).map(|assignment| assignment.origin);
        let entry = &mut self.streams[of];
        match origin {
            // A stream begins as it was created on an empty store, and in memory when all its servers have started again.
            // That is no failed restore: deleting it would also take it from a store that was only not mounted.
            Some(Origin::Restored) if entry.recorded.is_restoring && !self.restores.has(of) => {
                entry.recorded.is_restoring = false;
                context.update_stream(of, entry.config.engine(None), &entry.record().encode());
            }
            Some(Origin::Restored) if entry.account.is_some() => {
                if let Some(requester) = entry.intake.restorer.take() {
                    self.stream_info_after(context, requester, of, Pending::NONE);
                }
            }
            // An earlier leader has committed the end of the restore.
            Some(Origin::Restoring) if !entry.recorded.is_restoring && entry.intake.restorer.is_none() => {
                context.report(HomeReport::RestoreEnded { number, is_complete: true });
            }
            _ => {}
        }
        self.review(context, of);
        self.reconcile(context, of);
        self.streams.assignments.pursue_relocation(context, of);
    }

    /// Tells the cluster that a restore is complete, when `pending` has committed that and the consumers would outlast it.
    pub(super) fn report_restore(&mut self, context: &mut Context<'_>, of: StreamId, pending: Pending) {
        let entry = self.streams.get(of).filter(|entry| entry.intake.restorer.is_some());
        let is_written = entry.is_some_and(|entry| entry.has_written_definitions());
        match entry.and_then(|entry| entry.recorded.number) {
            Some(number) if is_written && context.is_committed(of, pending) => {
                context.report(HomeReport::RestoreEnded { number, is_complete: true })
            }
            Some(_) => self.agenda.tasks.push(Task::ReportRestore(of, pending)),
            None => {}
        }
    }

    /// Serves a stream of the cluster, and announces it if no leader has done that.
    pub(super) fn serve_assigned(&mut self, context: &mut Context<'_>, of: StreamId, account: AccountNo) {
        let entry = &mut self.streams[of];
        let is_first = entry.fence == Fence::default();
        (entry.fence, entry.widenings) = (context.server.fences.raise(context.out), Widenings::default());
        if entry.recorded.revision.is_some() {
            entry.interrupted_until = Some(context.now.tick());
            self.serve(context, of, account, Occasion::Found(Pending::NONE));
        } else {
            entry.recorded.revision = Some(0);
            let (config, pending) = (entry.config.clone(), save_record(context, of, entry));
            self.serve(context, of, account, Occasion::Configured(pending));
            self.agenda.answers.announce_stream(context, of, pending, account, &config.name, StreamEvent::Created);
        }
        if is_first {
            self.forwarding.begin_takeover(context, &mut self.streams, of, account);
        }
        self.reconcile(context, of);
    }

    /// Updates a stream that is served to the latest revision of its assignment, or has that updated if it is older.
    pub(super) fn reconcile(&mut self, context: &mut Context<'_>, of: StreamId) {
        if let Some(((config, revision), account)) = self.streams.newer_config(of).zip(self.streams[of].account) {
            self.reconfigure(context, account, of, config.clone(), Some(revision));
        } else if let Some(update) = self.streams.assignments.get(of).and_then(|it| it.lost_update(&self.streams[of])) {
            context.report(HomeReport::LostUpdate(Box::new(update)));
        }
    }

    /// Answers whoever has created or updated a stream that is led here, or wants to restore it.
    fn answer_assigned(&mut self, context: &mut Context<'_>, requester: Requester, of: StreamId, number: u64) {
        let entry = &self.streams[of];
        let is_unclaimed = entry.recorded.is_restoring && !self.restores.has(of) && context.draft(of).messages() == 0;
        let error = match &*requester.answer_type {
            "stream_restore_response" if is_unclaimed => {
                return self.receive_archive(context, requester, of, Owner::Cluster { number }, Pending::NONE);
            }
            "stream_restore_response" => errors::NAME_IN_USE_FOR_RESTORE,
            _ if entry.account.is_some() => return self.show(context, requester, of),
            // This server lacks the account. The change is recorded, so it must not be refused: the next leader is asked.
            _ if !entry.recorded.is_restoring => return,
            "stream_create_response" => errors::STREAM_NAME_IN_USE,
            _ => errors::STREAM_NOT_FOUND,
        };
        self.agenda.answers.refuse(context, &requester, &error);
    }

    /// Has a stream deleted whose restore has not begun, or has ended with an earlier leader.
    pub(super) fn abandon_if_unclaimed(&mut self, context: &mut Context<'_>, of: StreamId) {
        let entry = self.streams.get(of).filter(|entry| entry.recorded.is_restoring);
        let Some(number) = entry.and_then(|entry| entry.recorded.number) else { return };
        if !self.restores.has(of) {
            context.report(HomeReport::RestoreEnded { number, is_complete: false });
        }
        self.agenda.timers.insert((context.now.tick() + UNCLAIMED_NS, Timer::Unclaimed(of)));
    }

    /// Ceases to serve a stream that the cluster does not list: another one may have its name and subjects by now.
    pub(super) fn unlist(&mut self, context: &mut Context<'_>, number: u64) {
        let Some(of) = self.streams.assignments.find(number) else { return };
        let assigned = self.streams.assignments.get_mut(of).expect("a number stands for a stream");
        (assigned.is_unlisted, assigned.is_confirmed, assigned.assignment) = (true, false, None);
        let Some(unlisted) = self.streams.get(of) else { return };
        let hidden =
            self.streams.iter().filter(|(_, it)| it.account.is_none() && it.config.name == unlisted.config.name);
        for of in Vec::from_iter(std::iter::once(of).chain(hidden.map(|(of, _)| *of))) {
            self.review(context, of);
        }
    }

    /// Deletes the stream with this number, if it is here. Returns the place in the log that commits that.
    pub(super) fn withdraw(&mut self, context: &mut Context<'_>, number: u64, absent_since: Option<Time>) -> Pending {
        let Some(of) = self.streams.assignments.find(number) else { return Pending::NONE };
        self.forwarding.end(context, &self.streams, of);
        if has_stored_since(&context.store, &self.positions, of, absent_since) {
            self.sourcing().end(context, of, Pending::NONE);
            self.supersede(context, of);
            return context.store.log().pending();
        }
        if !self.streams.contains(of) {
            return self.discard(context, of);
        }
        self.streams.assignments.remove(context, of);
        if !context.is_replica(of) {
            return self.remove_stream(context, of);
        }
        // Its group commits nothing more, so all that is said of the deletion waits for the log.
        let restored_for = self.end_restore(context, of);
        self.refuse_backlog(context, of);
        if let Some(entry) = self.streams.get(of)
            && let Some(account) = entry.account.or(restored_for)
        {
            self.agenda.answers.refuse_deleted(context.out, &entry.config.name, of);
            self.agenda.answers.close_replica(account, &entry.config.name);
        }
        self.consumers.held.abandon(context, of);
        self.throttles.end(context, of);
        context.groups.remove(of);
        let pending = context.delete_stream(of);
        for key in self.streams.consumers_of(of) {
            let entry = self.consumer_handler().forget_consumer(context, key).expect("the stream has named it");
            self.consumer_handler().announce_deletion(context, key, &entry, entry.requests.keys().copied(), pending);
        }
        self.forget_stream(context, of, pending);
        pending
    }
}

/// Stores the record of a stream whose configuration stays. Returns what commits that.
pub(super) fn save_record(context: &mut Context<'_>, of: StreamId, entry: &StreamEntry) -> Pending {
    let config = context.draft(of).config().clone();
    context.update_stream(of, config, &entry.record().encode())
}
