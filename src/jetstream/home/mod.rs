//! The streams of one log, with their consumers: what the engines do not know of them, and who waits for what.
//!
//! **Changes.** Handlers read the store through a view and change it by operations (`operations.rs`). Every message
//! enters a stream through [`publish::Writer::append`].
//!
//! **What waits.** A publish is acknowledged, and a request answered, when what it has brought about or has seen is
//! committed ([`Answers`]). A request that needs a read, or a count, is tried again in each turn until it has what it
//! needs ([`Task`]). A publish that the engine cannot decide yet, or a change beyond the turn's budget, keeps
//! what is behind it on the same stream waiting too ([`Backlog`]).
//!
//! **What lasts.** [`Streams`] and the notes hold what follows from the store, so every replica would have it. Work
//! under way is in the other parts, and in each [`Intake`]. It begins empty, and clients repeat what is lost with it.
//!
//! **In a cluster** the meta group assigns streams to servers (`assigned.rs`). Only the replica that leads has a
//! [`StreamEntry`], so no handler meets a follower. An election opens the stream as a start does, and the end of the
//! leadership drops all its work under way (`leadership.rs`).
//!
//! **Parts.** [`Home`] finds the part that a request, a message or a timer is for, and orders the steps that concern many parts:
//! a turn, and the opening and closing of streams. No part calls it back. The methods of a part take what else they need.
//!
//! | Part of [`Home`] | Has |
//! |---|---|
//! | [`Streams`] | the [`StreamEntry`] of each stream that is led here, and the [`assignments`] of the cluster |
//! | [`Consumers`] | consumers with their receivers, pull requests, deliveries that wait for a commit, and dead letters |
//! | [`Positions`], [`Notes`] | how far sources are copied and when schedules are due, in the store |
//! | [`Agenda`] | the [`Answers`], tasks and [`Timers`] that the other parts leave for later |
//! | [`Publishing`] | publishers that wait for the log; the guard against circles of republishing |
//! | [`Backlogs`] | the streams on which publishes and requests wait in their order, and the budget for those |
//! | [`Throttles`] | publishers that wait for the group of one stream |
//! | [`FencedBarriers`] | updates that wait for what is on the routes |
//! | [`Forwarding`] | messages that come while their stream is between two leaders |
//! | [`Scans`] | requests that wait for their share of work |
//! | [`Pacing`] | batch gets and pull requests that wait until their clients have read more |
//! | [`SessionStores`] | the sessions of MQTT, of the streams that keep some |
//! | [`Backups`], [`Restores`] | snapshots on their way to and from clients |
//!
//! A job that needs the same few parts throughout borrows them, and can reach no others:
//!
//! | Type | Borrows, beside [`Streams`] | Job |
//! |---|---|---|
//! | [`publish::Writer`] | [`Publishing`], [`Agenda`], the notes | stores and purges messages |
//! | [`consumers::ConsumerHandler`] | [`Consumers`], [`Agenda`] | creates, changes and deletes consumers; answers for them |
//! | [`sourcing::Sourcing`] | [`Positions`], [`Agenda`] | starts and stops mirrors, sources and feeds |
//! | [`report::Inspector`] | [`Consumers`] | reads what monitoring asks for |

mod answers;
mod assigned;
mod assignments;
mod backlog;
mod backup;
mod batches;
mod channels;
mod consumers;
mod dead_letters;
mod definitions;
mod description;
mod earlier_ttls;
mod forwarding;
mod inheritance;
mod leadership;
mod messages;
pub(super) mod mqtt;
mod multi_last;
mod notes;
mod operations;
mod pacing;
mod positions;
mod publish;
mod purge_queues;
mod quota;
mod recover;
mod relocation;
mod report;
mod requests;
mod restore;
mod scans;
pub(super) mod sourcing;
mod streams;
mod summaries;
mod table;
mod update_barriers;
mod widenings;

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use foldhash::fast::RandomState;
use serde::{Deserialize, Serialize};

use self::answers::Answers;
pub(super) use self::answers::{post, refuse};
use self::backlog::{Backlog, Backlogs};
use self::backup::{ACKS, Backups};
pub(super) use self::channels::channel_config;
pub(crate) use self::consumers::delivery::Outlet;
use self::consumers::pull::Asked;
pub(super) use self::consumers::pull::status;
use self::consumers::{ConsumerIndex, Consumers};
use self::definitions::{Definitions, HeldAnswer};
use self::forwarding::Forwarding;
pub(super) use self::forwarding::{HandoverFrame, Kept, Released};
use self::inheritance::Preparation;
use self::messages::Get;
use self::mqtt::SessionStores;
use self::notes::Notes;
pub(super) use self::operations::StoreView;
use self::pacing::Pacing;
use self::positions::Positions;
use self::publish::Publishing;
use self::publish::atomic::Batches;
use self::publish::counters::Counters;
use self::publish::fast::FastBatches;
use self::publish::republish::Republisher;
use self::publish::schedules::Schedules;
use self::publish::throttle::Throttles;
use self::quota::Charge;
pub(super) use self::requests::{Request, WaitingRequest};
use self::restore::Restores;
use self::scans::Scans;
use self::sourcing::Sourcers;
pub(super) use self::streams::shown as shown_config;
use self::table::Streams;
use self::update_barriers::FencedBarriers;
use self::widenings::Widenings;
use super::Server;
use super::api::config::stream::StreamConfig;
use super::api::subjects::Call;
use super::cluster::{self, Fence, HomeReport};
use super::records::Recorded;
use crate::auth::AccountNo;
use crate::auth::accounts::mapping::Mappings;
use crate::base::clock::{Clock, Tick, Time};
use crate::shard::memory::{Figures, Use};
use crate::shard::service::{Backpressure, Outbox, ServiceMessage, Surroundings};
use crate::storage::log::{Durable, LogId, Pending, StreamId};
use crate::storage::replication::Groups;
use crate::storage::store::{Barrier, ConsumerKey, StateQuery, Store};
use crate::storage::stream::{Draft, Marked};

/// What a home needs to carry out a request.
pub(super) struct Context<'a> {
    pub(super) now: &'a Clock,
    pub(super) store: StoreView<'a>,
    pub(super) groups: &'a mut Groups,
    /// How far the log is flushed.
    pub(super) proof: Option<Durable>,
    pub(super) server: &'a Server,
    pub(super) out: &'a mut Outbox,
    /// For names, samples and weighted transforms.
    pub(super) random: &'a mut fastrand::Rng,
}

impl Context<'_> {
    /// Whether what depends on this may be told.
    #[inline]
    fn is_flushed(&self, pending: Pending) -> bool {
        pending.is_none() || self.proof.is_some_and(|proof| proof.covers(pending))
    }

    /// The same for what a stream has given out, which is the number of an entry if the stream is replicated.
    fn is_committed(&self, of: StreamId, pending: Pending) -> bool {
        if self.is_replica(of) { self.store.is_committed(of, pending) } else { self.is_flushed(pending) }
    }

    #[inline]
    fn is_replica(&self, of: StreamId) -> bool {
        self.store.replica(of).is_some()
    }

    /// Whether a stream, its log and its group take more.
    fn has_room_in(&self, of: StreamId) -> bool {
        self.store.has_room() && self.store.has_room_in(of) && !self.store.throttles_publishers(self.now, of)
    }

    /// Tells the cluster.
    fn report(&mut self, report: HomeReport) {
        cluster::report(self.out, report);
    }

    /// What a stream of the home will be when all that is decided is committed.
    #[inline]
    fn draft(&self, of: StreamId) -> &Draft {
        self.store.draft(of).expect("the store has each stream of the home")
    }
}

/// Who wants an answer, and of which type.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Requester {
    pub(super) account: AccountNo,
    pub(super) reply: Box<[u8]>,
    pub(super) answer_type: Cow<'static, str>,
    /// The stream that the request names; empty if it names none.
    stream: Box<str>,
}

impl Requester {
    pub(super) fn of(account: AccountNo, reply: &[u8], call: &Call<'_>) -> Self {
        let stream = call.stream().unwrap_or_default().into();
        Self { account, reply: reply.into(), answer_type: Cow::Borrowed(call.answer_type()), stream }
    }

    /// Of a request that names no stream.
    pub(super) fn of_type(account: AccountNo, reply: &[u8], answer_type: &'static str) -> Self {
        Self { account, reply: reply.into(), answer_type: Cow::Borrowed(answer_type), stream: Box::default() }
    }

    /// Whether it has asked for an info, and not for a change that is answered with one.
    fn wants_info(&self) -> bool {
        self.answer_type.ends_with("_info_response")
    }
}

/// A stream.
#[derive(Debug, Default)]
pub(super) struct StreamEntry {
    /// `None` while the configuration does not have the account, or lets it have no streams.
    account: Option<AccountNo>,
    account_name: Arc<str>,
    config: Arc<StreamConfig>,
    created: Time,
    /// A change of it or of `created` lasts once the [record](super::records::StreamRecord) is stored.
    recorded: Recorded,
    /// It is a channel of NATS Streaming.
    is_channel: bool,
    /// It is the leading replica of a group.
    is_replica: bool,
    /// Raised when this server of a cluster began to serve it.
    fence: Fence,
    /// No client could come before.
    served_since: Tick,
    /// In a cluster: until when requests may have been lost or refused, unless it is new or was handed over whole.
    interrupted_until: Option<Tick>,
    widenings: Widenings,
    /// What acknowledgements of publishes begin with.
    ack_head: Box<[u8]>,
    consumers: ConsumerIndex,
    charge: Charge,
    /// What becomes of the subjects of messages; `None` if they stay.
    mappings: Option<Box<Mappings>>,
    republisher: Option<Box<Republisher>>,
    schedules: Schedules,
    definitions: Option<Box<Definitions>>,
    intake: Intake,
}

/// What is on its way into a stream, and what is remembered of that to save reads.
#[derive(Debug, Default)]
struct Intake {
    /// The stream has left its subscriptions to the [`Forwarding`].
    has_yielded: bool,
    backlog: Backlog,
    ttl_scan: Option<Box<earlier_ttls::TtlScan>>,
    /// Batches that are not complete.
    batches: Batches,
    fast_batches: FastBatches,
    /// Copies of other streams.
    sourcers: Sourcers,
    counters: Counters,
    /// The id of the last message, if it had one and came since the start.
    last_id: Option<Vec<u8>>,
    /// The client that has sent all of a backup, until the cluster has recorded that.
    restorer: Option<Requester>,
}

/// What the tags of subscriptions for copies and snapshots have, and those to subjects of streams do not.
pub(super) const COPIES: u64 = 1 << 60;

/// A request that could not be answered at once.
#[derive(Debug)]
enum Task {
    StreamInfo(Requester, StreamId, Box<streams::InfoOptions>),
    Purge(Requester, StreamId, Box<streams::PurgeOptions>),
    Get(Get),
    /// Its messages are still being looked for.
    Batch(Box<batches::Batch>),
    /// The oldest batch get of this client needs a read to go on.
    SendBatch(u64),
    /// The message is not committed yet, and so has no place to be erased from.
    Erase(Requester, StreamId, u64),
    CreateConsumer(Box<consumers::Creation>),
    /// The answer also waits for a flush.
    ConsumerInfo(Requester, ConsumerKey, Pending, Barrier),
    ConsumerList(Requester, StreamId, i64),
    /// The meta group has yet to commit the change of a consumer.
    Answer(Box<HeldAnswer>),
    /// A push consumer of a replicated stream delivers when the answer that waits for this has left.
    LetDeliver(ConsumerKey, Pending),
    /// Part of an answer that the catalog puts together.
    Describe {
        gather: u64,
        index: u32,
        of: StreamId,
        query: StateQuery,
    },
    Pull(Box<Asked>),
    Reset(Box<consumers::resets::Reset>),
    Snapshot(Requester, StreamId, Box<backup::BackupOptions>),
    /// More of a stream that comes in can be stored.
    Restore(StreamId),
    /// The end of a restore waits for this commit. It outlasts a reload that takes the account away.
    ReportRestore(StreamId, Pending),
    /// A stream becomes a replica when it is at rest.
    Convert(StreamId),
    /// A candidate that is chosen has to be read.
    Prepare(StreamId),
    /// See [`earlier_ttls`]. No handover waits for it.
    ScanTtls(AccountNo, StreamId),
}

/// When something is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// A push consumer may have been silent for long.
    PushBeat(ConsumerKey),
    /// A pull request may have got nothing for long.
    PullBeat(ConsumerKey, u64),
    /// The clients whose pull requests keep a consumer active may have gone.
    PullCheck(ConsumerKey),
    /// A consumer whose receiver had much waiting goes on.
    Resume(ConsumerKey),
    /// The target of a consumer's dead letters has not answered, or is to be tried again.
    DeadLetters(ConsumerKey),
    /// The copy of another stream, by its key, is looked after.
    Sourcer(StreamId, u64),
    /// A consumer that was paused until then goes on.
    EndOfPause(ConsumerKey, Time),
    /// The next message of a batch may have taken too long.
    Batches(StreamId),
    /// A schedule is due.
    Schedules(StreamId),
    ScanTtls(StreamId),
    /// The client that gets all messages may have been silent for too long.
    Pin(ConsumerKey),
    /// It is looked whether somebody listens who wants a snapshot.
    Listener(u32),
    /// Whoever gets a snapshot may have been silent for too long.
    Backup(u32),
    /// Whoever sends one may have been.
    Restore(StreamId),
    /// The disk may have room again for a stream that is being restored.
    Room(StreamId),
    /// Nobody may have come to send the backup that a stream of the cluster waits for.
    Unclaimed(StreamId),
    /// A replica may still have other members than its assignment.
    Members(StreamId),
    /// The group of a stream whose publishers wait may have committed nothing for long.
    Throttle(StreamId),
    /// An answer may have waited too long for the meta group.
    Definition,
    /// A plain stream that is to become a replica has waited long enough for its requests.
    Convert(StreamId),
    /// Its group is [new](Home::has_new_groups) no longer.
    Converted(StreamId),
}

impl Task {
    fn is_about(&self, of: StreamId, entry: &StreamEntry) -> bool {
        match self {
            Self::Pull(asked) => Some(asked.account) == entry.account && *asked.stream == *entry.config.name,
            task => task.stream() == Some(of),
        }
    }

    /// The stream that it is about, if it has found one.
    fn stream(&self) -> Option<StreamId> {
        Some(match self {
            Self::StreamInfo(_, of, _)
            | Self::Purge(_, of, _)
            | Self::Erase(_, of, _)
            | Self::ConsumerList(_, of, _)
            | Self::Describe { of, .. }
            | Self::Snapshot(_, of, _)
            | Self::Restore(of) => *of,
            Self::Get(get) => get.of,
            Self::Answer(held) => held.of,
            Self::Batch(batch) => batch.of,
            Self::CreateConsumer(creation) => creation.of,
            Self::ConsumerInfo(_, key, ..) | Self::LetDeliver(key, _) => key.stream,
            Self::Reset(reset) => reset.key.stream,
            Self::SendBatch(_)
            | Self::Pull(_)
            | Self::ReportRestore(..)
            | Self::Convert(_)
            | Self::Prepare(_)
            | Self::ScanTtls(..) => {
                return None;
            }
        })
    }
}

type Timers = BTreeSet<(Tick, Timer)>;

/// One log's streams.
#[derive(Debug)]
pub(crate) struct Home {
    log: LogId,
    pub(super) streams: Streams,
    pub(super) consumers: Consumers,
    /// When schedules are due, for the next start.
    schedule_notes: Notes,
    positions: Positions,
    agenda: Agenda,
    pub(super) publishing: Publishing,
    pub(super) backlogs: Backlogs,
    throttles: Throttles,
    barriers: FencedBarriers,
    pub(super) forwarding: Forwarding,
    scans: Scans,
    pub(super) pacing: Pacing,
    /// Clients that wait until few gets do.
    get_pressure: Backpressure,
    backups: Backups,
    restores: Restores,
    mqtt: SessionStores,
    preparations: HashMap<StreamId, Preparation, RandomState>,
    /// Streams that had not come in completely when the server ended.
    unfinished: Vec<StreamId>,
    /// It has learnt the accounts once.
    has_started: bool,
}

/// What the parts leave for [`Home::turn`] to do. None of it is in the store.
#[derive(Debug, Default)]
struct Agenda {
    answers: Answers,
    tasks: Vec<Task>,
    timers: Timers,
    /// Streams that are handed over when their backlog and their tasks are done.
    yielding: Vec<StreamId>,
    /// See [`Home::has_new_groups`].
    converted: BTreeSet<StreamId>,
    /// Streams with [`Definitions`] that may have something to write.
    redefined: BTreeSet<StreamId>,
    /// Markers that streams have stored, and that may have to be published again.
    marked: Vec<(StreamId, Marked)>,
}

impl Home {
    pub(super) fn log(&self) -> LogId {
        self.log
    }

    /// Whether requests about the stream of that name are answered here.
    pub(super) fn leads(&self, account: AccountNo, name: &str) -> bool {
        self.find_led(account, name).is_some()
    }

    fn find_led(&self, account: AccountNo, name: &str) -> Option<StreamId> {
        self.streams.find(account, name.as_bytes()).or_else(|| self.restores.find(account, name))
    }

    /// Takes what has come to a subscription with [`COPIES`] in its tag: for a backup, a restore, a sourcer, dead letters or MQTT.
    pub(super) fn copied(&mut self, context: &mut Context<'_>, of: StreamId, mail: &ServiceMessage<'_>) {
        if self.mqtt.has(of) && mail.subject.starts_with(crate::wire::mqtt::link::PREFIX.as_bytes()) {
            return self.mqtt.hear(context, of, mail.payload);
        }
        if mail.subject.starts_with(crate::wire::dead_letters::PREFIX.as_bytes()) {
            return self.dead_letter_mail(context, of, mail);
        }
        let is_for_backup = mail.subject.starts_with(ACKS);
        if !is_for_backup && !self.restores.has(of) {
            return self.hear_origin(context, of, mail);
        }
        // Only clients take part in snapshots: what a server sends can be directed to any subject.
        if mail.source.purpose_in_cluster().is_some() {
            return;
        }
        if is_for_backup {
            self.backups.chunk_taken(context, mail.subject);
        } else {
            self.chunk_came(context, of, mail);
        }
    }

    /// Everything that is due in this turn, but for deliveries. Returns when there is more.
    pub(super) fn turn(&mut self, context: &mut Context<'_>, around: &mut Surroundings<'_>) -> Option<Tick> {
        self.pacing.begin_turn(around);
        self.consumers.begin_turn(context, around);
        self.agenda.answers.deliveries = self.consumers.held.first_flush();
        self.go_on_with_tenures(context);
        self.consumers.bind_receivers(context, &self.streams, &self.pacing, &mut self.agenda.timers, around);
        for key in self.consumers.take_inactive() {
            self.consumer_handler().remove_if_inactive(context, key);
        }
        if self.backups.is_unheard() {
            self.agenda.answers.release(context);
        }
        self.backups.turn(context, &mut self.agenda.timers, around);
        while let Some((due, timer)) = self.agenda.timers.first().copied().filter(|(due, _)| *due <= context.now.tick())
        {
            let timers = &mut self.agenda.timers;
            timers.remove(&(due, timer));
            match timer {
                Timer::PushBeat(key) | Timer::EndOfPause(key, _) | Timer::Pin(key) if !self.streams.is_served(key) => {}
                Timer::PushBeat(key) => {
                    self.consumers.behind_deliveries(context, key, |it, cx| it.beat_push(cx, timers, key))
                }
                Timer::PullBeat(key, request) => {
                    self.consumers.behind_deliveries(context, key, |it, cx| it.beat_pull(cx, timers, key, request))
                }
                Timer::PullCheck(key) => self.consumers.check_pulls(timers, context.now.tick(), key),
                Timer::Resume(key) => context.store.wake_consumer(key),
                Timer::DeadLetters(key) => self.consumers.queues.movers.wake(key),
                Timer::Sourcer(of, key) => self.look_after_sourcer(context, of, key),
                Timer::EndOfPause(key, until) => self.consumers.pause_ended(context, &mut self.agenda, key, until),
                Timer::Batches(of) => self.streams.abandon_batches(context, of),
                Timer::Schedules(of) => self.writer().run_schedules(context, of),
                Timer::ScanTtls(of) => self.streams.queue_ttl_scan(&mut self.agenda.tasks, of),
                Timer::Pin(key) => self.consumer_handler().check_pin(context, key),
                // Looked at in every turn.
                Timer::Listener(_) | Timer::Throttle(_) | Timer::Definition => {}
                Timer::Convert(of) => self.begin_conversion(context, of),
                Timer::Converted(of) => _ = self.agenda.converted.remove(&of),
                Timer::Members(of) => self.streams.assignments.settle_members(context, of),
                Timer::Unclaimed(of) => self.abandon_if_unclaimed(context, of),
                Timer::Backup(number) => self.backups.check(context, timers, number),
                Timer::Restore(of) => self.restores.check(context, &mut self.agenda.answers, timers, of),
                Timer::Room(of) => self.go_on_restoring(context, of),
            }
        }
        self.consumers.drop_deserted_pulls(context, around);
        self.consumers.move_dead_letters(context, &self.streams, &mut self.agenda.timers, around.interest);
        self.consumers.share_changed_pulls(context, &self.streams.assignments);
        for (of, marked) in std::mem::take(&mut self.agenda.marked) {
            self.writer().republish_marker(context, of, &marked);
        }
        self.attempt_tasks(context, around.may_deliver);
        for of in std::mem::take(&mut self.agenda.redefined) {
            self.streams.write_definitions(context, &mut self.agenda, of);
        }
        self.resume_getters(context);
        self.pacing.turn(context, &self.streams, &mut self.consumers, &mut self.agenda.tasks);
        self.decide_backlogs(context);
        let of_sessions = self.serve_sessions(context);
        self.yield_finished(context);
        self.publishing.turn(context, &self.streams, &mut self.agenda.answers);
        self.backlogs.resume_senders(context, &self.streams);
        self.throttles.review(context, &self.streams, &mut self.agenda.timers);
        self.agenda.answers.turn(context);
        self.streams.charge(context);
        self.agenda
            .timers
            .first()
            .map(|(due, _)| *due)
            .into_iter()
            .chain(self.barriers.deadline())
            .chain(of_sessions)
            .min()
    }

    /// Adds what waits here.
    pub(super) fn add_memory(&self, figures: &mut Figures) {
        figures[Use::Unflushed] += self.backlogs.bytes(&self.streams);
        figures[Use::Batches] += self.pacing.bytes();
        figures[Use::Unflushed] += self.consumers.held.bytes() + self.forwarding.bytes();
        figures[Use::Batches] += self.publishing.batch_bytes(&self.streams);
    }

    /// Whether it has something to do although nothing happens.
    pub(super) fn goes_on(&self, store: &mut Store) -> bool {
        let has_found = store.take_found();
        let waits = !self.agenda.tasks.is_empty()
            || !self.backlogs.is_empty()
            || !self.agenda.redefined.is_empty()
            || self.backups.is_interrupted();
        let has_changed = self.consumers.goes_on()
            || self.streams.has_uncharged()
            || self.scans.goes_on()
            || self.mqtt.goes_on(has_found)
            || self.consumers.queues.movers.goes_on(store, has_found)
            || self.backlogs.budget.goes_on()
            || !self.agenda.marked.is_empty();
        let is_committed = || self.agenda.answers.are_due(store) || self.consumers.held.are_due(store);
        has_changed || waits && has_found || self.pacing.goes_on() || is_committed()
    }

    /// Tries a request that has waited.
    fn attempt(&mut self, context: &mut Context<'_>, task: Task) {
        match task {
            Task::StreamInfo(requester, of, options) => self.stream_info(context, requester, of, options),
            Task::Purge(requester, of, options) => self.writer().purge(context, requester, of, options),
            Task::ScanTtls(_, of) => self.streams.scan_ttls(context, &mut self.agenda, of),
            Task::Get(get) => get.attempt(context, &self.streams, &self.pacing, &mut self.agenda),
            Task::Batch(batch) => self.batch(context, batch),
            Task::SendBatch(client) => self.pacing.unblock(client),
            Task::Erase(requester, of, seq) => self.remove_message(context, &requester, of, seq, true),
            Task::CreateConsumer(creation) => self.consumer_handler().go_on_creating(context, creation),
            Task::ConsumerInfo(requester, key, pending, barrier) => {
                self.consumer_handler().consumer_info(context, requester, key, pending, barrier)
            }
            Task::ConsumerList(requester, of, offset) => {
                self.consumer_handler().consumer_list(context, requester, of, offset)
            }
            Task::Answer(held) => self.consumer_handler().release_answer(context, held),
            Task::Describe { gather, index, of, query } => self.describe(context, gather, index, of, query),
            Task::LetDeliver(key, pending) if context.is_committed(key.stream, pending) => {
                self.consumers.let_deliver(key)
            }
            Task::LetDeliver(key, _) => self.agenda.tasks.extend(self.consumers.contains(key).then_some(task)),
            Task::Pull(asked) => self.consumer_handler().pull(context, *asked),
            Task::Reset(reset) => self.consumer_handler().go_on_resetting(context, reset),
            Task::Snapshot(requester, of, options) => self.begin_backup(context, requester, of, options),
            Task::Restore(of) => self.go_on_restoring(context, of),
            Task::ReportRestore(of, pending) => self.report_restore(context, of, pending),
            Task::Convert(of) => self.go_on_converting(context, of),
            Task::Prepare(of) if self.prepare(context, of) => {}
            Task::Prepare(_) => self.agenda.tasks.push(task),
        }
    }

    /// Gives back memory that only work needs.
    pub(super) fn rest(&mut self) {
        self.agenda.answers.rest();
        self.consumers.rest();
        self.publishing.rest();
    }
}
