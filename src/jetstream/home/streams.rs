//! Streams come, change and go, and say what they hold. Whether they may is for the catalog to decide.

use std::sync::Arc;

use super::publish::Writer;
use super::publish::republish::Republisher;
use super::purge_queues::RunningPurge;
use super::quota::Charge;
use super::requests::{Request, Served};
use super::sourcing::Occasion;
use super::table::Streams;
use super::update_barriers::Waiter;
use super::{Context, Home, Recorded, Requester, StreamEntry, Task};
use crate::auth::AccountNo;
use crate::base::clock::Time;
use crate::base::subject::has_wildcard;
use crate::base::version;
use crate::base::work::{self, WorkMeter};
use crate::jetstream::advisories::StreamEvent;
use crate::jetstream::api::answers::SubjectCounts;
use crate::jetstream::api::answers::{ClusterInfo, Done, Page, PurgeAnswer, StreamInfo, StreamState};
use crate::jetstream::api::config::stream::{StorageType, StreamConfig};
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::requests::{PurgeRequest, StreamInfoRequest};
use crate::jetstream::api::time::WireTime;
use crate::jetstream::catalog::{self, Command, ReplicaCommand, is_channel};
use crate::jetstream::records::{KnownStream, StreamRecord};
use crate::jetstream::reply_address;
use crate::storage::log::{Pending, StreamId};
use crate::storage::store::StateQuery;
use crate::storage::stream::{
    Purge, Purged, RefusalReason, Refused, Retention, Scanned, Stamp, State, Stream, SubjectScan,
};

/// Subjects that one answer tells the numbers of.
const SUBJECTS_PER_PAGE: usize = 100_000;
/// Deleted sequence numbers that one answer lists: a gap in a stream may be of any length.
const DELETED_MAX: usize = 1_000_000;
/// A purge makes a stream go on with no higher number than it could have begun with.
const NEXT_SEQ_MAX: u64 = (1 << 62) - 1;

/// What is to be told of a stream.
#[derive(Debug, Default)]
pub(super) struct InfoOptions {
    request: StreamInfoRequest,
    /// Empty for that of this server.
    client_cluster: Box<[u8]>,
    /// It has just been made.
    did_create: bool,
    /// The configuration that the request has met or made: a later one may not be committed when the answer leaves.
    config: Option<Arc<StreamConfig>>,
    query: StateQuery,
    /// What the answer waits for beside the stream itself.
    after: Pending,
    /// The state at the moment when the subjects began to be listed.
    state: Option<State>,
    scan: SubjectScan,
    matching: usize,
    subjects: SubjectCounts,
}

impl InfoOptions {
    pub(super) fn is_listing(&self) -> bool {
        self.lists_subjects() || self.request.deleted_details
    }

    fn lists_subjects(&self) -> bool {
        !self.request.subjects_filter.is_empty()
    }

    fn page(&self) -> Page {
        Page {
            total: self.matching,
            offset: usize::try_from(self.request.offset).unwrap_or(0),
            limit: SUBJECTS_PER_PAGE,
        }
    }

    /// Takes a step.
    fn list_subjects(&mut self, stream: &Stream) -> Scanned {
        let Page { offset, limit, .. } = self.page();
        stream.scan_subjects(&mut self.scan, &[&self.request.subjects_filter], |subject, count| {
            if (offset..offset + limit).contains(&self.matching) {
                self.subjects.push(subject, count);
            }
            self.matching += 1;
            true
        })
    }
}

/// What is to be purged: messages that come later stay.
#[derive(Debug)]
pub(super) struct PurgeOptions {
    filter: Vec<u8>,
    below: u64,
    keep: u64,
    /// The number with which the stream is to go on, if that is a later one.
    next_seq: Option<u64>,
    /// Of one with a filter or `keep`.
    pub(super) running: Option<RunningPurge>,
}

impl PurgeOptions {
    pub(super) fn is_scanning(&self) -> bool {
        has_wildcard(&self.filter) && self.running.as_ref().is_some_and(|running| !running.awaits_disk())
    }
}

impl StreamEntry {
    pub(super) fn new(
        account: Option<AccountNo>,
        account_name: Arc<str>,
        config: StreamConfig,
        created: Time,
        domain: Option<&str>,
    ) -> Box<Self> {
        let name = serde_json::to_string(&config.name).expect("a string always serialises");
        let domain = domain.map(|domain| format!(",\"domain\":{domain:?}")).unwrap_or_default();
        let mut entry = Box::new(Self {
            account,
            account_name,
            charge: Charge::new(account, &config),
            config: Arc::new(config),
            created,
            ack_head: format!("{{\"stream\":{name}{domain},\"seq\":").into_bytes().into(),
            ..Self::default()
        });
        entry.learn_config();
        entry
    }

    /// A stream that the store has. It is not served yet.
    pub(super) fn found(known: KnownStream, domain: Option<&str>) -> Box<Self> {
        let mut entry = Self::new(None, known.account.into(), known.config, known.created, domain);
        entry.recorded = Recorded {
            salt: known.salt,
            restored: known.restored,
            began: known.began,
            is_restoring: known.is_restoring,
            is_candidate: known.is_candidate,
            number: known.number,
            revision: known.revision,
            barrier_token: known.barrier_token,
            remade: known.remade,
            earlier_ttls: known.earlier_ttls,
        };
        entry
    }

    /// The time of its creation, for clients and copiers.
    pub(super) fn shown_created(&self) -> Time {
        self.recorded.began.unwrap_or(self.created)
    }

    /// The numbers of the stream as answers show them.
    pub(super) fn state(&self, state: State) -> StreamState {
        shown_state(state, self.consumers.listed())
    }

    /// What the store is to keep of it.
    pub(super) fn record(&self) -> StreamRecord<'_> {
        let recorded = self.recorded.clone();
        StreamRecord { account: &self.account_name, created: self.created, config: &self.config, recorded }
    }

    /// Makes ready what the configuration says of messages that come.
    fn learn_config(&mut self) {
        let mappings = self.config.subject_mappings();
        self.mappings = (!mappings.is_empty()).then(|| Box::new(mappings));
        self.republisher = Republisher::new(&self.config);
    }
}

/// The configuration as answers show it: with the versions of this server.
pub(in crate::jetstream) fn shown(config: &StreamConfig) -> StreamConfig {
    let mut config = config.clone();
    config.metadata.insert("_nats.ver".to_owned(), version::COMPATIBLE_WITH.to_owned());
    config.metadata.insert("_nats.level".to_owned(), super::super::API_LEVEL.to_string());
    config
}

impl Streams {
    /// What every answer tells of a stream.
    fn info<'a>(&self, context: &Context<'a>, of: StreamId, config: &'a StreamConfig, state: State) -> StreamInfo<'a> {
        let entry = &self[of];
        let (mirror, sources) = entry.intake.sourcers.infos(context.now.tick(), &entry.config);
        StreamInfo {
            page: None,
            config,
            created: WireTime(Some(entry.shown_created())),
            state: entry.state(state),
            domain: context.server.options.domain.as_deref(),
            cluster: self.assignments.cluster_info(context, of),
            mirror,
            sources,
            ts: WireTime(Some(context.now.time())),
            alternates: Vec::new(),
            did_create: false,
        }
    }

    fn check_purge(&self, of: StreamId) -> Result<(), ApiError> {
        match &self.get(of).ok_or(errors::STREAM_NOT_FOUND)?.config {
            config if config.sealed => Err(errors::SEALED),
            config if config.deny_purge => Err(errors::PURGE_DENIED),
            _ => Ok(()),
        }
    }
}

impl Context<'_> {
    /// A purge makes the next number the first one, also where no number was given yet and the first shows as 0.
    pub(super) fn begin_at_one(&mut self, of: StreamId) {
        let config = crate::storage::stream::Config { first_seq: 1, ..self.draft(of).config().clone() };
        let meta = self.store.stream_meta(of).expect("the store has each stream of the home").to_vec();
        self.update_stream(of, config, &meta);
    }
}

impl Writer<'_> {
    pub(super) fn purge(
        &mut self,
        context: &mut Context<'_>,
        requester: Requester,
        of: StreamId,
        options: Box<PurgeOptions>,
    ) {
        let filter = Some(&*options.filter).filter(|filter| !filter.is_empty());
        let purge = Purge { filter, below: Some(options.below), keep: options.keep };
        // The stream may have been sealed or deleted while the purge has waited for a read.
        if let Err(error) = self.streams.check_purge(of) {
            return self.agenda.answers.refuse(context, &requester, &error);
        }
        let meter = WorkMeter::start();
        // A slice may go whatever the answer is.
        self.streams.note_growth(of);
        match context.store.purge(context.now, of, &purge) {
            Ok(Some(Purged { count: purged, mut after })) => {
                if let Some(next) = options.next_seq.filter(|_| context.draft(of).messages() == 0) {
                    let last = Stamp { seq: next - 1, time: context.now.time() };
                    after = self.skip_to(context, of, last).unwrap_or(after);
                }
                self.sweep_schedules(context, of);
                self.agenda.answers.answer(context, of, after, &requester, &PurgeAnswer { success: true, purged });
            }
            Ok(None) => {
                // From then on it is tried in each turn, or its search would be given up.
                options.running.iter().filter(|_| !meter.is_step_done()).for_each(RunningPurge::await_disk);
                self.agenda.tasks.push(Task::Purge(requester, of, options));
            }
            Err(Refused { why: RefusalReason::Full, .. }) => {
                self.agenda.answers.refuse(context, &requester, &errors::INSUFFICIENT_RESOURCES);
            }
            other => unreachable!("a purge has ended with {other:?}"),
        }
    }
}

impl Home {
    /// Carries out what the catalog has decided. Returns what commits that.
    pub(in crate::jetstream) fn hear(&mut self, context: &mut Context<'_>, command: Command) -> Pending {
        let stream = command.stream().map(|(account, name)| (account, name.to_owned()));
        let Some((account, name)) = stream else {
            match command {
                Command::Assign { assignment, birth, requester } => {
                    return self.assign(context, assignment, birth, requester);
                }
                Command::Replica { account, name, command } => match command {
                    ReplicaCommand::Withdraw { number, absent_since } => {
                        return self.withdraw(context, number, absent_since);
                    }
                    ReplicaCommand::Release { number, departure } => return self.release(context, number, departure),
                    ReplicaCommand::Unlist { number } => self.unlist(context, number),
                    ReplicaCommand::Disown { salt, is_listed } => {
                        self.disown(context, (&account, &name), salt, is_listed)
                    }
                    ReplicaCommand::Definitions { reply } => self.take_definitions(context, reply),
                    ReplicaCommand::HandOver { number, successor } => {
                        self.streams.assignments.hand_over(context, number, successor)
                    }
                    ReplicaCommand::AdoptPulls { number, term, is_late, pulls } => {
                        self.consumer_handler().adopt_pulls(context, &account, (number, term), is_late, pulls)
                    }
                    ReplicaCommand::Yield { number } => self.clients_paused(context, number),
                },
                other => unreachable!("{other:?} names the number of an account"),
            }
            return Pending::NONE;
        };
        let lacks_jetstream = self.serve_for_catalog(context, account, &name);
        match command {
            Command::Create { requester, config, creation } | Command::Restore { requester, config, creation }
                if config.storage != StorageType::Memory && !context.store.has_room_to_grow()
                    || !context.server.has_room_to_grow(requester.account) =>
            {
                self.agenda.answers.refuse(context, &requester, &errors::INSUFFICIENT_RESOURCES);
                catalog::abandon(context.out, &requester, &name, creation);
            }
            Command::Create { requester, config, .. } => self.create_stream(context, requester, config),
            Command::Update { requester, config } => self.update_stream(context, requester, config),
            Command::Barrier { id, token, is_older, .. } => self.asked_for_barrier(context, id, &name, token, is_older),
            Command::Delete { requester, name } => self.delete_stream(context, &requester, &name),
            Command::Unshare { subjects, .. } => self.sourcing().unshare(context, account, &name, &subjects),
            Command::Show { requester, name } => match self.streams.find(requester.account, name.as_bytes()) {
                Some(of) => self.show(context, requester, of),
                // It is being restored.
                None => self.agenda.answers.refuse(context, &requester, &errors::STREAM_NAME_IN_USE),
            },
            Command::Restore { requester, config, creation } => {
                self.begin_restore(context, requester, config, creation)
            }
            Command::Assign { .. } | Command::Replica { .. } => {
                unreachable!("they name no number of an account")
            }
            Command::Adopt { of, created, config } => self.adopt(context, of, created, config),
            Command::Describe { account, gather, index, name } => match self.streams.find(account, name.as_bytes()) {
                Some(of) => self.describe(context, gather, index, of, StateQuery::default()),
                // It is coming in.
                None => catalog::described(context.out, gather, index, b""),
            },
        }
        if let Some(of) = self.streams.find(account, name.as_bytes()).filter(|_| lacks_jetstream) {
            self.review(context, of);
        }
        self.agenda.answers.stream_pending(account, &name)
    }

    /// Answers a request to create or update a stream that is as it was asked for.
    pub(super) fn show(&mut self, context: &mut Context<'_>, requester: Requester, of: StreamId) {
        let did_create = requester.answer_type == "stream_create_response";
        self.stream_info(context, requester, of, Box::new(InfoOptions { did_create, ..Default::default() }));
    }

    fn create_stream(&mut self, context: &mut Context<'_>, requester: Requester, config: StreamConfig) {
        let Some(account) = context.server.accounts.get(requester.account) else { return };
        let (name, created) = (account.name.clone(), context.now.time());
        let record = StreamRecord { account: &name, created, config: &config, recorded: Recorded::default() };
        let (of, pending) = context.create_stream(config.engine(None), &record);
        context.store.set_compression(of, config.is_compressed());
        let domain = context.server.options.domain.as_deref();
        let entry = StreamEntry::new(Some(requester.account), name, config, created, domain);
        let (account, name) = (requester.account, &entry.config.name);
        self.streams.add_name(account, name, of);
        self.forwarding.resubscribe(context, &self.streams, account, of, None, Some(&entry.config));
        let pending = self.agenda.answers.announce_stream(context, of, pending, account, name, StreamEvent::Created);
        self.streams.insert(of, entry);
        self.streams.note_growth(of);
        self.open_session_store(context, of);
        self.streams.listen_for_dead_letters(context, of);
        self.streams.warn_of_queue_settings(context.server, of);
        self.sourcing().configure(context, of, Occasion::Configured(pending));
        let state = context.store.stream(of).and_then(|stream| stream.state()).expect("an empty stream is settled");
        let options = InfoOptions { did_create: true, after: pending, ..InfoOptions::default() };
        self.answer_info(context, &requester, of, options, state);
    }

    fn update_stream(&mut self, context: &mut Context<'_>, requester: Requester, config: StreamConfig) {
        let Some(of) = self.streams.find(requester.account, config.name.as_bytes()) else {
            return self.agenda.answers.refuse(context, &requester, &errors::STREAM_NOT_FOUND);
        };
        self.reconfigure(context, requester.account, of, config, None);
        self.show(context, requester, of);
    }

    /// Gives a stream that is served another configuration.
    pub(super) fn reconfigure(
        &mut self,
        context: &mut Context<'_>,
        account: AccountNo,
        of: StreamId,
        config: StreamConfig,
        revision: Option<u64>,
    ) {
        let gets_interest = config.gets_interest_after(&self.streams[of].config);
        let keeps_all = self.defers_interest(context, of, &config);
        // Before the update, so that no crash leaves that without them.
        if gets_interest {
            self.consumer_handler().make_copiers_durable(context, of);
        }
        let mut entry = self.streams.remove(of).expect("a name stands for a stream");
        let first_seq = Some(context.draft(of).config().first_seq);
        entry.recorded.revision = revision;
        let gets_ttls = config.allow_msg_ttl && !entry.config.allow_msg_ttl && context.draft(of).messages() > 0;
        if gets_ttls {
            entry.recorded.earlier_ttls = Some(1..=context.draft(of).last_seq());
        }
        let record = StreamRecord { config: &config, ..entry.record() };
        let mut engine = config.engine(first_seq);
        if keeps_all {
            engine.retention = Retention::Limits;
        }
        assert!(engine.validate().is_ok(), "no replica and no restart could read {engine:?}");
        let pending = context.update_stream(of, engine, &record.encode());
        context.store.set_compression(of, config.is_compressed());
        let old = std::mem::replace(&mut entry.config, Arc::new(config));
        entry.learn_config();
        if !entry.config.allow_atomic {
            entry.intake.batches = Default::default();
        }
        if !entry.config.allow_batched {
            entry.intake.fast_batches.clear();
        }
        if entry.recorded.number.is_some() && entry.config.subjects != old.subjects {
            entry.widenings.add(context, self.streams.patterns(context.server, account, of, &old));
        }
        self.forwarding.resubscribe(context, &self.streams, account, of, Some(&old), Some(&entry.config));
        let pending =
            self.agenda.answers.announce_stream(context, of, pending, account, &old.name, StreamEvent::Updated);
        self.streams.insert(of, entry);
        self.streams.listen_for_dead_letters(context, of);
        if self.streams[of].config.replicas() != old.replicas() {
            self.rescale(context, of);
        } else if gets_interest {
            self.consumer_handler().rescale_consumers(context, of);
        }
        let has_lost_interest = gets_interest && !keeps_all && self.streams[of].consumers.is_empty();
        let config = &self.streams[of].config;
        if config.sealed != old.sealed || config.mirror != old.mirror || config.sources != old.sources {
            self.sourcing().configure(context, of, Occasion::Configured(pending));
        }
        self.streams.note_growth(of);
        if gets_ttls {
            self.streams.begin_ttl_scan(context, &mut self.agenda.timers, of);
        }
        if keeps_all && gets_interest && self.streams.awaits_consumers(context, of) {
            self.raise_barrier(context, of, Waiter::Retention);
        } else {
            self.streams.warn_of_deferred_interest(context, of);
        }
        if has_lost_interest {
            // Nobody wants what there is. Nobody waits for the end of that either.
            self.streams.clear(context, of);
        }
    }

    fn delete_stream(&mut self, context: &mut Context<'_>, requester: &Requester, name: &str) {
        let Some(of) = self.find_led(requester.account, name) else {
            return self.agenda.answers.refuse(context, requester, &errors::STREAM_NOT_FOUND);
        };
        let pending = self.remove_stream(context, of);
        // Nothing is announced of a stream that was being restored.
        let pending = self.agenda.answers.stream_changed(requester.account, name, of, pending);
        self.agenda.answers.answer(context, of, pending, requester, &Done { success: true });
    }

    /// Deletes the streams of an account, but for channels of NATS Streaming.
    pub(in crate::jetstream) fn purge_account(&mut self, context: &mut Context<'_>, account: &str) -> Pending {
        let is_purged = |entry: &StreamEntry| {
            *entry.account_name == *account && !is_channel(&context.server.options, account, &entry.config.name)
        };
        let purged: Vec<_> = self.streams.iter().filter(|(_, entry)| is_purged(entry)).map(|(of, _)| *of).collect();
        purged.into_iter().map(|of| self.remove_stream(context, of)).fold(Pending::NONE, Pending::max)
    }

    /// Deletes a stream that is served, is being restored, or belongs to an account without JetStream.
    pub(super) fn remove_stream(&mut self, context: &mut Context<'_>, of: StreamId) -> Pending {
        self.end_restore(context, of);
        self.refuse_backlog(context, of);
        for key in self.streams.consumers_of(of) {
            self.consumer_handler().remove_consumer(context, key);
        }
        let pending = context.delete_stream(of);
        self.forget_stream(context, of, pending);
        pending
    }

    /// Takes note that the store has deleted a stream, which `pending` commits.
    pub(super) fn forget_stream(&mut self, context: &mut Context<'_>, of: StreamId, pending: Pending) {
        self.sourcing().end(context, of, pending);
        let mut entry = self.streams.remove(of).expect("the caller has found the stream");
        entry.charge.set(context.server, 0);
        entry.schedules.set_timer(&mut self.agenda.timers, of, None);
        // After the stream, so that no crash leaves it without them.
        self.schedule_notes.retain(context, of, |_| false);
        self.positions.notes().retain(context, of, |_| false);
        self.mqtt.close(context, self.streams.copies_tag(of), of);
        self.mqtt.notes.retain(context, of, |_| false);
        self.consumers.notes_mut().into_iter().for_each(|notes| notes.forget_stream(context, of));
        self.streams.listen_for_dead_letters(context, of);
        if let Some(account) = entry.account {
            self.forwarding.resubscribe(context, &self.streams, account, of, Some(&entry.config), None);
            let name = &entry.config.name;
            self.streams.remove_name(account, name);
            self.agenda.answers.announce_stream(context, of, pending, account, name, StreamEvent::Deleted);
        }
    }

    /// Answers a request that has changed a stream, when `pending` is flushed.
    pub(super) fn stream_info_after(
        &mut self,
        context: &mut Context<'_>,
        requester: Requester,
        of: StreamId,
        pending: Pending,
    ) {
        self.stream_info(context, requester, of, Box::new(InfoOptions { after: pending, ..InfoOptions::default() }));
    }

    /// Tells what there is to know of a stream, when all that came before the request is committed.
    pub(super) fn stream_info(
        &mut self,
        context: &mut Context<'_>,
        requester: Requester,
        of: StreamId,
        mut options: Box<InfoOptions>,
    ) {
        let (Some(entry), Ok(state)) = (
            self.streams.get(of),
            context.store.reported_state(context.now, of, options.lists_subjects(), &mut options.query),
        ) else {
            // The meta leader answers a creation or an update that a deletion has overtaken.
            if !reply_address::is_question(&requester.reply) {
                self.agenda.answers.refuse(context, &requester, &errors::STREAM_NOT_FOUND);
            }
            return;
        };
        options.config.get_or_insert_with(|| Arc::clone(&entry.config));
        options.after = options.after.max(self.agenda.answers.consumers_pending(requester.account, &requester.stream));
        let stream = context.store.stream(of).expect("it has just told its state");
        options.state = options.state.or(state);
        let Some(state) = options.state else {
            return self.agenda.tasks.push(Task::StreamInfo(requester, of, options));
        };
        if options.lists_subjects() && options.list_subjects(stream) == Scanned::Paused {
            return self.agenda.tasks.push(Task::StreamInfo(requester, of, options));
        }
        self.answer_info(context, &requester, of, *options, state);
    }

    fn answer_info(
        &mut self,
        context: &mut Context<'_>,
        requester: &Requester,
        of: StreamId,
        options: InfoOptions,
        state: State,
    ) {
        let (entry, answer_type) = (&self.streams[of], &*requester.answer_type);
        let config = shown(&self.streams.with_queue_settings(of, options.config.as_ref().unwrap_or(&entry.config)));
        let mut info = self.streams.info(context, of, &config, state);
        if answer_type == "stream_info_response" {
            let server = context.server;
            info.page = Some(if options.matching > 0 { options.page() } else { Page::default() });
            info.cluster.get_or_insert_with(|| ClusterInfo { leader: &server.name, ..Default::default() });
            info.alternates = server.alternates_of(&entry.account_name, &entry.config.name, &options.client_cluster);
        }
        info.domain.take_if(|_| answer_type == "stream_create_response");
        info.did_create = options.did_create;
        info.state.subjects = options.subjects.finish();
        if options.request.deleted_details {
            let gaps = context.store.stream(of).into_iter().flat_map(Stream::gaps).take(DELETED_MAX);
            info.state.deleted = Some(gaps.collect()).filter(|gaps: &Vec<u64>| !gaps.is_empty());
            // A number is much cheaper than a look.
            work::count(info.state.deleted.as_ref().map_or(0, Vec::len) as u64 / 32);
        }
        self.agenda.answers.answer(context, of, options.after, requester, &info);
    }

    /// Tells the catalog of a stream, as a part of a list.
    pub(super) fn describe(
        &mut self,
        context: &mut Context<'_>,
        gather: u64,
        index: u32,
        of: StreamId,
        mut query: StateQuery,
    ) {
        let Some(entry) = self.streams.get(of) else {
            return catalog::described(context.out, gather, index, b"");
        };
        let Ok(Some(state)) = context.store.reported_state(context.now, of, false, &mut query) else {
            return self.agenda.tasks.push(Task::Describe { gather, index, of, query });
        };
        let config = self.streams.with_queue_settings(of, &entry.config);
        let info = self.streams.info(context, of, &config, state);
        let info = serde_json::to_vec(&info).expect("plain strings and numbers always serialise");
        catalog::described(context.out, gather, index, &info);
    }

    /// A request for what there is to know of a stream.
    pub(super) fn asked_for_info(&mut self, context: &mut Context<'_>, raw: Request<'_>) -> Served {
        let request = raw.read_optional(context.server)?;
        let of = raw.stream(&self.streams)?;
        let options =
            Box::new(InfoOptions { request, client_cluster: raw.passed.cluster.into(), ..Default::default() });
        self.begin_task(context, raw.source, raw.passed.payload.len(), Task::StreamInfo(raw.requester(), of, options));
        Ok(())
    }

    /// A request to remove messages.
    pub(super) fn asked_to_purge(&mut self, context: &mut Context<'_>, raw: Request<'_>) -> Served {
        let request: PurgeRequest = raw.read_optional(context.server)?;
        if request.seq > 0 && request.keep > 0 {
            return Err(errors::BAD_REQUEST);
        }
        let of = raw.stream(&self.streams)?;
        self.streams.check_purge(of)?;
        let last = context.draft(of).last_seq();
        if last == 0 && request.seq == 0 && request.keep == 0 && matches!(&*request.filter, "" | ">") {
            context.begin_at_one(of);
        }
        let below = if (1..=last).contains(&request.seq) { request.seq } else { last + 1 };
        let is_for_all = matches!(&*request.filter, "" | ">");
        let running = (!is_for_all || request.keep > 0).then(RunningPurge::default);
        // The numbers of a mirror are those of its origin.
        let may_skip = is_for_all && self.streams[of].config.mirror.is_none();
        let next_seq = Some(request.seq).filter(|seq| may_skip && (last + 2..=NEXT_SEQ_MAX).contains(seq));
        let options =
            PurgeOptions { filter: request.filter.into_bytes(), below, keep: request.keep, next_seq, running };
        let task = Task::Purge(raw.requester(), of, Box::new(options));
        self.begin_task(context, raw.source, raw.passed.payload.len(), task);
        Ok(())
    }
}

pub(super) fn shown_state(state: State, consumer_count: usize) -> StreamState {
    StreamState {
        messages: state.messages,
        bytes: state.bytes,
        first_seq: state.first_seq,
        first_ts: WireTime(state.first_time),
        last_seq: state.last_seq,
        last_ts: WireTime(state.last_time),
        num_subjects: state.subjects,
        subjects: None,
        num_deleted: state.deleted,
        deleted: None,
        consumer_count,
    }
}
