//! The streams of one log, with their consumers: what the engines do not know of them, and who waits for what.
//!
//! **Changes.** Handlers read the store through a view and change it by operations (`operations.rs`). Every message
//! enters a stream through [`Home::append`].
//!
//! **What waits.** A publish is acknowledged, and a request answered, when what it has brought about or has seen is
//! committed ([`Answers`]). A request that needs a read, or a count, is tried again in each turn until it has what it
//! needs ([`Task`]). A publish that the engine cannot decide yet, or a change beyond the turn's budget, keeps
//! what is behind it on the same stream waiting too ([`Backlog`]).
//!
//! **What lasts.** [`Home`] and [`StreamEntry`] hold what follows from the store, so every replica would have it. Work
//! under way is in their [`Leader`] and [`Intake`]. It begins empty, and clients repeat what is lost with it.
//!
//! **In a cluster** the meta group assigns streams to servers (`assigned.rs`). Only the replica that leads has a
//! [`StreamEntry`], so no handler meets a follower. An election opens the stream as a start does, and the end of the
//! leadership drops all its work under way (`leadership.rs`).
//!
//! **Parts.** These types keep their fields to themselves. Their methods take what they need: the [`Context`], the
//! [`Answers`], the [`Timers`], a stream's configuration. [`Home`] finds the one that a request, a message or a timer is
//! for, and appends the messages that they make.
//!
//! | Type | Held by | Has |
//! |---|---|---|
//! | [`Positions`], [`Notes`] | [`Home`] | how far sources are copied and when schedules are due, in the store |
//! | [`Assigned`] | [`Home`] | a stream of the cluster, whether or not this server leads it |
//! | [`Forwarding`] | [`Home`] | messages that come while their stream is between two leaders |
//! | [`Schedules`] | [`StreamEntry`] | the schedules of a stream, by time |
//! | [`Definitions`] | [`StreamEntry`] | what the meta group has of the consumers of a stream in memory |
//! | [`Charge`] | [`StreamEntry`] | what its account is charged for it |
//! | [`Backlog`] | [`Intake`] | publishes and requests that wait in their order |
//! | [`Throttle`] | [`Leader`] | publishers that wait for the group of one stream |
//! | [`Sourcers`] | [`Intake`] | its mirror or its sources at work |
//! | [`Answers`] | [`Leader`] | answers and advisories that wait for a commit |
//! | [`HeldDeliveries`] | [`Leader`] | deliveries that do |
//! | [`SharedPulls`] | [`Leader`] | what other replicas know of the pull requests that wait |
//! | [`PullTotals`] | [`Leader`] | what each inbox has asked for since an election |
//! | [`Scans`] | [`Leader`] | requests that wait for their share of work |
//! | [`Tenures`] | [`Leader`] | consumers that are being opened, announced or closed after an election |
//! | [`Pacing`] | [`Leader`] | batch gets and pull requests that wait until their clients have read more |
//! | [`Backups`], [`Restores`] | [`Leader`] | snapshots on their way to and from clients |
//! | [`Batch`](batches::Batch) | a [`Task`], then [`Pacing`] | one request for several messages |

mod answers;
mod assigned;
mod backlog;
mod backup;
mod batches;
mod channels;
mod consumers;
mod definitions;
mod earlier_ttls;
mod forwarding;
mod inheritance;
mod leadership;
mod messages;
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
mod update_barriers;
mod widenings;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::Arc;

use foldhash::fast::RandomState;
use serde::{Deserialize, Serialize};

use self::answers::Answers;
pub(super) use self::answers::{post, refuse};
use self::assigned::Assigned;
use self::backlog::{Backlog, BacklogBudget};
use self::backup::{ACKS, Backups};
pub(super) use self::channels::channel_config;
use self::consumers::ConsumerEntry;
pub(crate) use self::consumers::delivery::Outlet;
use self::consumers::held::HeldDeliveries;
use self::consumers::pull::Asked;
pub(super) use self::consumers::pull::status;
use self::consumers::pull_totals::PullTotals;
use self::consumers::shared_pulls::SharedPulls;
use self::consumers::tenures::Tenures;
use self::definitions::{Definitions, HeldAnswer};
use self::forwarding::Forwarding;
pub(super) use self::forwarding::{HandoverFrame, Kept, Released};
use self::inheritance::Preparation;
use self::messages::Get;
use self::notes::Notes;
pub(super) use self::operations::StoreView;
use self::pacing::Pacing;
use self::positions::Positions;
use self::publish::atomic::Batches;
use self::publish::circles::CircleGuard;
use self::publish::counters::Counters;
use self::publish::fast::FastBatches;
use self::publish::republish::Republisher;
use self::publish::schedules::Schedules;
use self::publish::throttle::Throttle;
use self::quota::Charge;
pub(super) use self::requests::{Request, WaitingRequest};
use self::restore::Restores;
use self::scans::Scans;
use self::sourcing::Sourcers;
pub(super) use self::streams::shown as shown_config;
use self::widenings::Widenings;
use super::Server;
use super::api::config::stream::StreamConfig;
use super::api::subjects::Call;
use super::cluster::Fence;
use super::config_growth::Allowance;
use crate::auth::AccountNo;
use crate::auth::accounts::mapping::Mappings;
use crate::base::clock::{Clock, Tick, Time};
use crate::shard::memory::{Figures, Use};
use crate::shard::service::{Backpressure, Outbox, Purpose, ServiceMessage, Surroundings};
use crate::storage::log::{Durable, LogId, Pending, StreamId};
use crate::storage::replication::Groups;
use crate::storage::store::{Barrier, ConsumerKey, Store};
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

    /// Whether the log and the group of a stream take more.
    fn has_room_in(&self, of: StreamId) -> bool {
        self.store.has_room() && self.store.has_room_in(of)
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
#[derive(Debug)]
struct StreamEntry {
    /// `None` while the configuration does not have the account, or lets it have no streams.
    account: Option<AccountNo>,
    account_name: Arc<str>,
    config: Arc<StreamConfig>,
    created: Time,
    /// Tells it from other streams that were restored from the same backup.
    salt: Option<u64>,
    /// When it was restored.
    restored: Option<Time>,
    /// It is a channel of NATS Streaming.
    is_channel: bool,
    /// As in its record.
    began: Option<Time>,
    is_restoring: bool,
    is_candidate: bool,
    number: Option<u64>,
    revision: Option<u64>,
    /// It is the leading replica of a group.
    is_replica: bool,
    /// Raised when this server of a cluster began to serve it.
    fence: Fence,
    /// It has left its subscriptions to the [`Forwarding`].
    has_yielded: bool,
    /// No client could come before.
    served_since: Tick,
    /// In a cluster: until when requests may have been lost or refused, unless it is new or was handed over whole.
    interrupted_until: Option<Tick>,
    barrier_token: Option<u64>,
    widenings: Widenings,
    /// What acknowledgements of publishes begin with.
    ack_head: Box<[u8]>,
    /// Numbers of the consumers, by name.
    consumers: HashMap<Box<[u8]>, u32, RandomState>,
    /// How many of them make copies: no limit counts them.
    copiers: usize,
    /// How many of them clients see.
    listed: usize,
    charge: Charge,
    /// What becomes of the subjects of messages; `None` if they stay.
    mappings: Option<Box<Mappings>>,
    republisher: Option<Box<Republisher>>,
    /// See [`earlier_ttls`].
    earlier_ttls: Option<RangeInclusive<u64>>,
    schedules: Schedules,
    definitions: Option<Box<Definitions>>,
    intake: Intake,
}

/// What is on its way into a stream, and what is remembered of that to save reads.
#[derive(Debug, Default)]
struct Intake {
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
        barrier: Barrier,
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
    /// What the tags of subscriptions to streams of this log begin with.
    tag: u64,
    streams: HashMap<StreamId, Box<StreamEntry>, RandomState>,
    /// The streams that are served, by account and name.
    names: HashMap<AccountNo, HashMap<Box<[u8]>, StreamId, RandomState>, RandomState>,
    consumers: HashMap<ConsumerKey, Box<ConsumerEntry>, RandomState>,
    /// The streams of the cluster, followers among them, and the same by their numbers.
    assigned: HashMap<StreamId, Assigned, RandomState>,
    numbers: HashMap<u64, StreamId, RandomState>,
    preparations: HashMap<StreamId, Preparation, RandomState>,
    /// When schedules are due, for the next start.
    schedule_notes: Notes,
    positions: Positions,
    /// Streams that had not come in completely when the server ended.
    unfinished: Vec<StreamId>,
    /// Streams that have changed in size.
    grown: Vec<StreamId>,
    leader: Leader,
    forwarding: Forwarding,
    /// It has learnt the accounts once.
    has_started: bool,
    /// For texts that are put together.
    scratch: Vec<u8>,
}

/// The work that is under way for the clients of one log's streams. None of it is in the store.
#[derive(Debug, Default)]
struct Leader {
    answers: Answers,
    tenures: Tenures,
    pulls: SharedPulls,
    pull_totals: PullTotals,
    held: HeldDeliveries,
    /// Why the last publish that was not stored was not, for traces.
    refusal: Option<std::borrow::Cow<'static, str>>,
    tasks: Vec<Task>,
    scans: Scans,
    pacing: Pacing,
    timers: Timers,
    backups: Backups,
    restores: Restores,
    /// For consumers.
    updates_without_room: Allowance,
    /// Streams with a backlog.
    undecided: Vec<StreamId>,
    backlog_budget: BacklogBudget,
    fenced_barriers: update_barriers::FencedBarriers,
    /// Streams that are handed over when their backlog and their tasks are done.
    yielding: Vec<StreamId>,
    /// See [`Home::has_new_groups`].
    converted: BTreeSet<StreamId>,
    /// Streams with [`Definitions`] that may have something to write.
    redefined: BTreeSet<StreamId>,
    /// Streams that may have atomic batches which are not complete.
    batching: BTreeSet<StreamId>,
    /// Publishers that wait for room in the log, and those that wait until backlogs are short.
    log_pressure: Backpressure,
    backlog_pressure: BTreeMap<StreamId, Backpressure>,
    /// Those that wait for one replicated stream, for either reason.
    throttles: BTreeMap<StreamId, Throttle>,
    /// Clients that wait until few gets do.
    get_pressure: Backpressure,
    /// Markers that streams have stored, and that may have to be published again.
    marked: Vec<(StreamId, Marked)>,
    circles: CircleGuard,
    /// Consumers by the flow that their messages are of.
    flows: HashMap<u64, ConsumerKey, RandomState>,
    next_flow: u64,
    /// Push consumers by where they deliver to.
    bound: HashMap<(AccountNo, Box<[u8]>), Vec<ConsumerKey>, RandomState>,
    /// Push consumers whose receivers may have come or gone.
    touched: Vec<ConsumerKey>,
    /// Consumers of whose pull requests it is to be known whether somebody still waits.
    crowded: Vec<ConsumerKey>,
    /// Consumers that have had nobody for too long.
    inactive: Vec<ConsumerKey>,
    /// Counts turns: whether a client is still there is asked once in each.
    turn: u64,
}

impl Home {
    pub(super) fn log(&self) -> LogId {
        self.log
    }

    /// The stream of that name.
    #[inline]
    pub(super) fn find(&self, account: AccountNo, name: &[u8]) -> Option<StreamId> {
        self.names.get(&account)?.get(name).copied()
    }

    /// Whether requests about the stream of that name are answered here.
    pub(super) fn leads(&self, account: AccountNo, name: &str) -> bool {
        self.find(account, name.as_bytes()).is_some() || self.leader.restores.find(account, name).is_some()
    }

    /// The consumer of that name.
    #[inline]
    pub(super) fn find_consumer(&self, of: StreamId, name: &[u8]) -> Option<ConsumerKey> {
        let number = *self.streams.get(&of)?.consumers.get(name)?;
        Some(ConsumerKey { stream: of, number })
    }

    /// Whether acknowledgements of a consumer that want no answer can go straight to the store.
    #[inline]
    pub(super) fn is_acknowledged_plainly(&self, key: ConsumerKey) -> bool {
        self.consumers.get(&key).is_some_and(|entry| entry.is_acknowledged_plainly())
    }

    /// What was sent before this must not change the stream.
    pub(super) fn fence(&self, account: AccountNo, stream: &str) -> Fence {
        self.find(account, stream.as_bytes()).map(|of| self.streams[&of].fence).unwrap_or_default()
    }

    /// The same for what comes by one of its subscriptions, which may be newer.
    pub(super) fn fence_of_subject(&self, of: StreamId, subject: &[u8]) -> Fence {
        let Some(entry) = self.streams.get(&of) else { return Fence::default() };
        entry.widenings.fence_of(subject).unwrap_or(entry.fence)
    }

    /// Whether a stream stores a message that a server has sent to one of its subjects. Whoever may read one stream
    /// must not be able to write into another by naming its subject as an inbox.
    pub(super) fn stores_from_server(&self, of: StreamId, purpose: Purpose, mail: &ServiceMessage<'_>) -> bool {
        let Some(config) = self.streams.get(&of).map(|entry| &entry.config) else { return false };
        let is_literal = || config.subjects.iter().any(|subject| subject.as_bytes() == mail.subject);
        // A stream without acknowledgements records traffic, replies included.
        config.no_ack || purpose == Purpose::Publication && (mail.shown.is_none() || is_literal())
    }

    /// Takes what has come to a subscription with [`COPIES`] in its tag: for a backup, a restore or a sourcer.
    pub(super) fn copied(&mut self, context: &mut Context<'_>, of: StreamId, mail: &ServiceMessage<'_>) {
        let is_for_backup = mail.subject.starts_with(ACKS);
        if !is_for_backup && !self.leader.restores.has(of) {
            return self.hear_origin(context, of, mail);
        }
        // Only clients take part in snapshots: what a server sends can be directed to any subject.
        if mail.source.purpose_in_cluster().is_some() {
            return;
        }
        if is_for_backup {
            self.leader.backups.chunk_taken(context, mail.subject);
        } else {
            self.chunk_came(context, of, mail);
        }
    }

    /// The tag of a stream's subscriptions for copies and snapshots.
    fn copies_tag(&self, of: StreamId) -> u64 {
        self.tag | COPIES | of.get()
    }

    /// Everything that is due in this turn, but for deliveries. Returns when there is more.
    pub(super) fn turn(&mut self, context: &mut Context<'_>, around: &mut Surroundings<'_>) -> Option<Tick> {
        self.leader.turn += 1;
        self.leader.pacing.begin_turn(around);
        self.leader.held.turn(context, around);
        self.leader.answers.deliveries = self.leader.held.first_flush();
        self.leader.pull_totals.expire(context.now.tick());
        self.go_on_with_tenures(context);
        self.bind_receivers(context, around);
        // Until then, a push consumer may have a receiver and not know it.
        if self.leader.touched.is_empty() {
            for key in std::mem::take(&mut self.leader.inactive) {
                self.remove_if_inactive(context, key);
            }
        }
        if self.leader.backups.is_unheard() {
            self.leader.answers.release(context);
        }
        self.leader.backups.turn(context, &mut self.leader.timers, around);
        while let Some((due, timer)) = self.leader.timers.first().copied().filter(|(due, _)| *due <= context.now.tick())
        {
            self.leader.timers.remove(&(due, timer));
            match timer {
                Timer::PushBeat(key) | Timer::EndOfPause(key, _) | Timer::Pin(key) if !self.is_served(key) => {}
                Timer::PushBeat(key) => self.behind_deliveries(context, key, |it, cx| it.beat_push(cx, key)),
                Timer::PullBeat(key, request) => {
                    self.behind_deliveries(context, key, |it, cx| it.beat_pull(cx, key, request))
                }
                Timer::PullCheck(key) => {
                    self.leader.crowded.push(key);
                    self.plan_pull_check(context.now.tick(), key);
                }
                Timer::Resume(key) => context.store.wake_consumer(key),
                Timer::Sourcer(of, key) => self.look_after_sourcer(context, of, key),
                Timer::EndOfPause(key, until) => self.pause_ended(context, key, until),
                Timer::Batches(of) => self.abandon_batches(context, of),
                Timer::Schedules(of) => self.run_schedules(context, of),
                Timer::ScanTtls(of) => self.queue_ttl_scan(of),
                Timer::Pin(key) => self.check_pin(context, key),
                // Looked at in every turn.
                Timer::Listener(_) | Timer::Throttle(_) | Timer::Definition => {}
                Timer::Convert(of) => self.begin_conversion(context, of),
                Timer::Converted(of) => _ = self.leader.converted.remove(&of),
                Timer::Members(of) => self.settle_members(context, of),
                Timer::Unclaimed(of) => self.abandon_if_unclaimed(context, of),
                Timer::Backup(number) => self.leader.backups.check(context, &mut self.leader.timers, number),
                Timer::Restore(of) => {
                    self.leader.restores.check(context, &mut self.leader.answers, &mut self.leader.timers, of)
                }
                Timer::Room(of) => self.go_on_restoring(context, of),
            }
        }
        self.drop_deserted_pulls(context, around);
        self.share_changed_pulls(context);
        for (of, marked) in std::mem::take(&mut self.leader.marked) {
            self.republish_marker(context, of, &marked);
        }
        self.attempt_tasks(context, around.may_deliver);
        for of in std::mem::take(&mut self.leader.redefined) {
            self.write_definitions(context, of);
        }
        self.resume_getters(context);
        self.pace(context);
        self.decide_backlogs(context);
        self.yield_finished(context);
        self.leader.log_pressure.follow(&context.store, context.out);
        self.leader.backlog_pressure.retain(|of, suspended| {
            let is_long = self.streams.get(of).is_some_and(|entry| !entry.is_replica && entry.intake.backlog.is_long());
            suspended.resume_if(context.out, |_| !is_long);
            is_long
        });
        self.review_throttles(context);
        self.leader.batching.retain(|of| self.streams.get(of).is_some_and(|entry| entry.intake.batches.bytes() > 0));
        self.leader.answers.turn(context);
        self.charge(context);
        self.leader.timers.first().map(|(due, _)| *due).into_iter().chain(self.leader.fenced_barriers.deadline()).min()
    }

    /// The intakes of those streams that are still there.
    fn intakes<'a>(&'a self, streams: impl IntoIterator<Item = &'a StreamId>) -> impl Iterator<Item = &'a Intake> {
        streams.into_iter().filter_map(|of| Some(&self.streams.get(of)?.intake))
    }

    /// Adds what waits here.
    pub(super) fn add_memory(&self, figures: &mut Figures) {
        figures[Use::Unflushed] +=
            self.intakes(&self.leader.undecided).map(|intake| intake.backlog.bytes()).sum::<usize>();
        figures[Use::Batches] += self.leader.pacing.bytes();
        figures[Use::Unflushed] += self.leader.held.bytes() + self.forwarding.bytes();
        figures[Use::Batches] +=
            self.intakes(&self.leader.batching).map(|intake| intake.batches.bytes()).sum::<usize>();
    }

    /// Whether it has something to do although nothing happens.
    pub(super) fn goes_on(&self, store: &mut Store) -> bool {
        let has_found = store.take_found();
        let waits = !self.leader.tasks.is_empty()
            || !self.leader.undecided.is_empty()
            || !self.leader.redefined.is_empty()
            || self.leader.backups.is_interrupted();
        let has_changed = !self.leader.inactive.is_empty()
            || !self.leader.touched.is_empty()
            || !self.grown.is_empty()
            || self.leader.tenures.goes_on()
            || self.leader.scans.goes_on()
            || self.leader.backlog_budget.goes_on()
            || !self.leader.marked.is_empty();
        let is_committed = || self.leader.answers.are_due(store) || self.leader.held.are_due(store);
        has_changed || waits && has_found || self.leader.pacing.goes_on() || is_committed()
    }

    /// Tries a request that has waited.
    fn attempt(&mut self, context: &mut Context<'_>, task: Task) {
        match task {
            Task::StreamInfo(requester, of, options) => self.stream_info(context, requester, of, options),
            Task::Purge(requester, of, options) => self.purge(context, requester, of, options),
            Task::ScanTtls(_, of) => self.scan_ttls(context, of),
            Task::Get(get) => self.get(context, get),
            Task::Batch(batch) => self.batch(context, batch),
            Task::SendBatch(client) => self.leader.pacing.unblock(client),
            Task::Erase(requester, of, seq) => self.remove_message(context, &requester, of, seq, true),
            Task::CreateConsumer(creation) => self.go_on_creating(context, creation),
            Task::ConsumerInfo(requester, key, pending, barrier) => {
                self.try_consumer_info(context, requester, key, pending, barrier)
            }
            Task::ConsumerList(requester, of, offset) => self.consumer_list(context, requester, of, offset),
            Task::Answer(held) => self.release_answer(context, held),
            Task::Describe { gather, index, of, barrier } => self.describe(context, gather, index, of, barrier),
            Task::LetDeliver(key, pending) if context.is_committed(key.stream, pending) => self.let_deliver(key),
            Task::LetDeliver(key, _) => self.leader.tasks.extend(self.consumers.contains_key(&key).then_some(task)),
            Task::Pull(asked) => self.pull(context, *asked),
            Task::Reset(reset) => self.go_on_resetting(context, reset),
            Task::Snapshot(requester, of, options) => self.begin_backup(context, requester, of, options),
            Task::Restore(of) => self.go_on_restoring(context, of),
            Task::ReportRestore(of, pending) => self.report_restore(context, of, pending),
            Task::Convert(of) => self.go_on_converting(context, of),
            Task::Prepare(of) if self.prepare(context, of) => {}
            Task::Prepare(_) => self.leader.tasks.push(task),
        }
    }

    /// Whoever gets the messages of a flow has much waiting.
    pub(super) fn stalled(&mut self, now: &Clock, flow: u64) {
        /// As long as publishers are slowed down for at most.
        const PAUSE_NS: i64 = 5_000_000;
        let Some(key) = self.leader.flows.get(&flow).copied() else { return };
        let Some(entry) = self.consumers.get_mut(&key) else { return };
        let until = now.tick() + PAUSE_NS;
        if entry.held_until.is_none_or(|held| held < until) {
            entry.held_until = Some(until);
            self.leader.timers.insert((until, Timer::Resume(key)));
        }
    }

    /// Gives back memory that only work needs.
    pub(super) fn rest(&mut self) {
        self.leader.answers.rest();
        self.leader.held.rest();
        self.scratch = Vec::new();
    }
}
