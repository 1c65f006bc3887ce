//! A stream is made from a snapshot that a client sends.
//!
//! While its messages come in nobody is served it, and nobody else gets its name. What is not complete is gone after a
//! crash. In a cluster the client hears of the end when the meta group has recorded it: a replica that has lost everything
//! could not tell a restore that is complete from one that is not.
//!
//! [`Restores`] speaks with the clients, and an [`Unpacker`](unpacker::Unpacker) checks each archive. The home creates
//! the stream, stores what they hand over, and serves it in the end.

mod transfer;
mod unpacker;

pub(super) use self::transfer::{Owner, Restores};
use self::transfer::{Progress, Restore};
use self::unpacker::{Change, Contents};
use super::answers::refuse;
use super::description::standalone_id;
use super::notes::Notes;
use super::publish::Writer;
use super::publish::append::{Origin, Rejection};
use super::sourcing::Occasion;
use super::{Agenda, Context, Home, Requester, StreamEntry, Task, Timer};
use crate::auth::AccountNo;
use crate::jetstream::advisories::StreamEvent;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::errors;
use crate::jetstream::catalog::Creation;
use crate::shard::service::ServiceMessage;
use crate::storage::log::{Pending, StreamId};
use crate::storage::store::Messages;
use crate::storage::stream;

impl Writer<'_> {
    #[inline]
    fn restore_change(
        &mut self,
        context: &mut Context<'_>,
        records: &mut Notes,
        of: StreamId,
        change: Change<'_>,
    ) -> Result<(), Rejection> {
        match change {
            Change::Append(message) => _ = self.append(context, of, Messages::One(message), Origin::Archive)?,
            Change::LiftLimits => {
                let (config, meta) = (&self.streams[of].config, &self.streams[of].record().encode());
                let config = stream::Config {
                    max_messages: None,
                    max_bytes: None,
                    max_per_subject: None,
                    ..while_restoring(config)
                };
                context.update_stream(of, config, meta);
            }
            Change::Remove(seq) => {
                if context.store.remove(context.now, of, seq).is_ok() {
                    self.streams.note_growth(of);
                }
            }
            Change::Positions(positions) => self.adopt_positions(context, of, positions),
            Change::Schedule { subject, due } => self.reschedule(context, of, subject, due),
            Change::Record { key, value, so_far } => {
                self.streams
                    .check_room_for_sessions(context, of, so_far.sessions(), so_far.bytes())
                    .map_err(Rejection::Quota)?;
                records.write(context, of, key, Some(value));
            }
        }
        Ok(())
    }
}

impl Home {
    /// Makes room for a stream whose data will come.
    pub(super) fn begin_restore(
        &mut self,
        context: &mut Context<'_>,
        requester: Requester,
        config: StreamConfig,
        creation: Creation,
    ) {
        let Some(account) = context.server.accounts.get(requester.account) else { return };
        let (name, created) = (account.name.clone(), context.now.time());
        let mut entry = StreamEntry::new(None, name, config, created, context.server.options.domain.as_deref());
        (entry.recorded.is_restoring, entry.recorded.salt) = (true, Some(context.random.u64(..)));
        let (of, pending) = context.create_stream(while_restoring(&entry.config), &entry.record());
        self.streams.insert(of, entry);
        self.receive_archive(context, requester, of, Owner::Catalog(creation), pending);
    }

    /// Tells a client where to send the data of an empty stream, when `pending` has committed that.
    pub(super) fn receive_archive(
        &mut self,
        context: &mut Context<'_>,
        requester: Requester,
        of: StreamId,
        owner: Owner,
        pending: Pending,
    ) {
        let (account, tag) = (requester.account, self.streams.copies_tag(of));
        let entry = &mut self.streams[of];
        entry.charge.assign_to(account);
        let restore = Restore::new(context, requester, of, &entry.config, owner, tag);
        let Agenda { answers, timers, .. } = &mut self.agenda;
        if entry.is_replica {
            answers.open_replica(account, &entry.config.name, of);
        }
        let pending = answers.stream_changed(account, &entry.config.name, of, pending);
        self.restores.begin(context, answers, timers, restore, pending);
    }

    /// Takes a chunk for a stream that is being restored.
    pub(super) fn chunk_came(&mut self, context: &mut Context<'_>, of: StreamId, mail: &ServiceMessage<'_>) {
        if mail.reply.is_empty() {
            return self.restores.cancel(context, &mut self.agenda.answers, of);
        }
        self.restores.take_chunk(context.now.tick(), of, mail);
        self.go_on_restoring(context, of);
    }

    /// Stores what has come, unless the restore has ended meanwhile.
    pub(super) fn go_on_restoring(&mut self, context: &mut Context<'_>, of: StreamId) {
        if !self.restores.has(of) {
            return;
        }
        if context.server.accounts.with_streams(&self.streams[of].account_name).is_none() {
            return self.restores.give_up(context, &mut self.agenda.answers, of, "the account has no JetStream");
        }
        let keep =
            context.server.policies.keep_of_stream(&self.streams[of].account_name, &self.streams[of].config.name);
        let is_tiered = !keep.is_all() && self.suits_tiering(of);
        let Self { restores, publishing, streams, agenda, positions, schedule_notes, mqtt, .. } = self;
        let mut writer = Writer { publishing, streams, agenda, positions, schedule_notes };
        let progress = restores.store(context, of, is_tiered, &mut |context, change| {
            writer.restore_change(context, &mut mqtt.notes, of, change)
        });
        match progress {
            Progress::Interrupted => {
                context.store.wake_stream(of);
                return self.agenda.tasks.push(Task::Restore(of));
            }
            Progress::Full(retry) => {
                self.agenda.timers.insert((retry, Timer::Room(of)));
                return;
            }
            // Others need the room before the client has come to the end.
            Progress::Failed if context.draft(of).messages() > 0 => self.streams.clear(context, of),
            Progress::Failed | Progress::Stored => {}
        }
        if let Some(contents) = self.restores.answer(context, &mut self.agenda.answers, of) {
            self.finish_restore(context, of, contents);
        }
    }

    /// Tells whoever restores a stream that it is deleted, or led here no longer. Returns the account of a restore whose
    /// data was still coming.
    pub(super) fn end_restore(&mut self, context: &mut Context<'_>, of: StreamId) -> Option<AccountNo> {
        if let Some(restorer) = self.streams.get_mut(of).and_then(|entry| entry.intake.restorer.take()) {
            // The next leader may still commit the end of the restore.
            refuse(context, &restorer, &errors::UNAVAILABLE);
        }
        self.restores.end(context, of)
    }

    /// Adds the rest of the archive to a stream that has all its messages, and serves it.
    fn finish_restore(&mut self, context: &mut Context<'_>, of: StreamId, contents: Contents) {
        let Contents { account, created, last, consumers, .. } = contents;
        // Numbers of messages that are gone are not given again.
        self.writer().skip_to(context, of, last);
        let pending = match self.consumer_handler().restore_consumers(context, of, account, consumers) {
            Ok(pending) => pending,
            Err(why) => return self.restores.give_up(context, &mut self.agenda.answers, of, &why),
        };
        let entry = self.streams.get_mut(of).expect("a restore ends with its stream");
        // Its tier may have objects already, in a folder that is named by the id.
        let id = standalone_id(entry.created, entry.recorded.salt.or_else(|| Some(context.random.u64(..))));
        (entry.created, entry.recorded.restored) = (created, Some(context.now.time()));
        (entry.recorded.salt, entry.recorded.is_candidate) =
            (Some(id ^ created as u64), context.server.options.imports_candidates);
        (entry.recorded.is_restoring, entry.recorded.revision) = (false, entry.recorded.number.map(|_| 0));
        let (config, record) = (entry.config.clone(), entry.record());
        let first_seq = Some(context.draft(of).config().first_seq);
        let updated = context.update_stream(of, config.engine(first_seq), &record.encode());
        self.serve(context, of, account, Occasion::Found(updated));
        let pending = pending.max(updated);
        let pending =
            self.agenda.answers.announce_stream(context, of, pending, account, &config.name, StreamEvent::Created);
        let requester = self.restores.finish(context, &mut self.agenda.answers, of, pending);
        match self.streams.get_mut(of).filter(|entry| entry.recorded.number.is_some()) {
            Some(entry) => {
                entry.intake.restorer = Some(requester);
                self.streams.read_definitions(context, of);
                for key in self.streams.consumers_of(of) {
                    self.consumer_handler().note_definition(context, key, true);
                }
                self.report_restore(context, of, pending);
            }
            None => self.stream_info_after(context, requester, of, pending),
        }
        self.reconcile(context, of);
    }
}

/// Nothing expires while a stream comes in: a marker would take the number of the next message in the archive.
pub(super) fn while_restoring(config: &StreamConfig) -> stream::Config {
    stream::Config { max_age: None, sealed: true, ..config.engine(None) }
}
