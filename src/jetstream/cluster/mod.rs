//! JetStream among several servers: which streams there are, and where.
//!
//! ```text
//!   request ──> every server ──> meta leader: catalog ──> meta group (Raft) ──> every server: directory
//!                                     │                                              │ Assign, Withdraw
//!                                     └── asks ──> the stream's leader: answers <── homes
//! ```
//!
//! Each server has one [`Cluster`], on the catalog's shard, beside its replica of the *meta group* in log 0. The state
//! of that group is the *directory*: the servers, and an [`Assignment`] or a tombstone for each stream. Every server
//! follows what is committed, and tells its homes, again after each start. Streams need the meta group only to be
//! created, updated and deleted. `storage/shared/meta.rs` says what is shared with NATS Streaming.
//!
//! Who is online, who leads a stream and what accounts use is not in the directory. Servers tell each other directly,
//! when it changes.
//!
//! | File | Has |
//! |---|---|
//! | `founding.rs` | how a server comes into a cluster |
//! | `confirmation.rs`, `calendar.rs` | how far it believes its own store, and its own clock |
//! | `membership.rs`, `alternates.rs`, `deleted_copies.rs` | what all shards know of the cluster |
//! | `directory.rs`, `assignment.rs` | the state of the meta group |
//! | `assignment_checks.rs` | how the backup makes sure that a stream is still on this server |
//! | `definitions.rs` | what that keeps of the consumers of streams in memory |
//! | `leader.rs`, `placement.rs`, `pending_requests.rs` | the meta leader: it records, places, and waits for streams' leaders |
//! | `reservations.rs` | when the name and the subjects that a stream has given up are free |
//! | `relocation.rs`, `servers.rs` | the meta leader changes the servers of a stream, and of the cluster |
//! | `recovery.rs`, `rescue.rs` | going on without a majority, when an operator says so |
//! | `succession/` | taking over from a cluster of nats-server |
//! | `replicas.rs` | this server's share of the directory |
//! | `balance.rs` | the streams that this server must not, or need not, go on leading |
//! | `handovers.rs`, `pulls.rs`, `failovers.rs` | clients and their pull requests wait while a leader changes |
//! | `messages.rs`, `peers.rs`, `usage.rs`, `oversized.rs` | what servers tell each other |
//! | `requests.rs`, `system.rs`, `mirrors.rs`, `held_deletions.rs` | who answers a request that no home here does |
//! | `session_stores.rs` | whether an account may have a store of MQTT |
//! | `bridge.rs`, `bridge_queues.rs`, `duplicates.rs` | requests that may not reach all servers in their own account |
//! | `fences.rs`, `claims.rs` | which requests and publishes another leader may have had |
//! | `requesters.rs`, `update_barriers.rs`, `expiring.rs` | what is matched with a request: the client for its audit, the barrier of an update |

mod alternates;
mod assignment;
mod assignment_checks;
mod balance;
mod bridge;
mod bridge_queues;
mod calendar;
mod claims;
mod confirmation;
pub(super) mod definitions;
mod deleted_copies;
mod directory;
mod duplicates;
mod expiring;
mod failovers;
mod fences;
mod founding;
mod handovers;
mod held_deletions;
mod leader;
mod membership;
mod messages;
mod mirrors;
mod oversized;
mod peers;
mod pending_requests;
mod placement;
mod pulls;
mod recovery;
mod relocation;
mod replicas;
mod requesters;
mod requests;
mod rescue;
mod reservations;
mod servers;
mod session_stores;
mod snapshot;
mod succession;
mod system;
mod update_barriers;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

pub(super) use self::alternates::{Alternates, Mirror};
pub(super) use self::assignment::{Assignment, Origin};
use self::balance::Balance;
use self::bridge::BridgedAnswer;
pub(super) use self::bridge::bridge_answer;
pub(super) use self::claims::{Claim, Claims, Fingerprint};
use self::confirmation::Confirmation;
pub(super) use self::confirmation::TIMEOUT_NS as CONFIRMATION_TIMEOUT_NS;
pub(crate) use self::confirmation::store_owner;
pub(super) use self::deleted_copies::{NumberChange, StreamNumbers};
use self::directory::{Directory, Key, Limit, ServerRecord, StreamName, StreamRecord};
pub(super) use self::duplicates::RecentRequests;
use self::failovers::Failovers;
pub(super) use self::fences::{Fence, FenceCount, Fences, Overdue, RouteProgress};
use self::founding::{Founding, Standing};
use self::handovers::{Handovers, META_GROUP, Round};
pub(super) use self::held_deletions::COPY_DELETED;
use self::held_deletions::HeldDeletions;
use self::leader::{Leader, Session};
pub(crate) use self::membership::{Membership, Mode, group_name};
pub(super) use self::messages::{Arrival, Lag, LostUpdate, Overtaking, pass_on};
use self::messages::{Hello, Message, Offer};
use self::mirrors::Mirrors;
use self::oversized::OversizedAccounts;
use self::peers::Peers;
use self::pending_requests::{Part, PendingRequests};
use self::pulls::WaitingPulls;
pub(super) use self::pulls::{PullChange, PullChanges, WaitingPull};
pub(super) use self::replicas::is_question;
use self::replicas::{Asked, Replicas, Topic, Trust};
use self::requesters::Requesters;
use self::requests::Delayed;
pub(super) use self::session_stores::listen_for_lookups;
pub(crate) use self::snapshot::ClusterSnapshot;
use self::snapshot::Health;
use self::succession::Succession;
pub(super) use self::succession::{Inheritance, InheritedConsumer};
use self::update_barriers::UpdateCopies;
use self::usage::Reporter;
use super::api::answers;
use super::api::errors::ApiError;
use super::catalog::{Catalog, Command, ReplicaCommand};
use super::home::{Requester, post};
use super::records::KnownStream;
use super::relay::{HandoverNews, Passed, RelayMessage};
use super::service::backups::Inventory;
use super::uncommitted::Change;
use super::{Server, TAGS};
use crate::base::clock::{Clock, Tick};
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::config::jetstream::Options;
use crate::shard;
use crate::shard::service::{Admission, Interest, Outbox, RequestPath, Roster, ShardControl, Source};
use crate::storage::log::StreamId;
use crate::storage::replication::{Birth, Event, GroupId, Seat};
use crate::storage::shared::{AssignmentVerdict, ClusterView, Identity, MetaReplica, Places, SharedLog};
use crate::wire::mqtt;

/// Of the cluster's subscriptions.
pub(super) const TAG: u64 = TAGS + (1 << 59);

/// The meta of the meta group's replica, by which no protocol takes it for a stream of its own.
pub(super) const META: &[u8] = b"jetstream meta group";

/// What a shard tells the catalog's shard. Numbers are those of streams.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum HomeReport {
    /// A home has begun or ceased to answer for a stream: as the leader of its group, or as its only server.
    Leads { number: u64, is_leading: bool },
    /// Has the meta leader record that the restore of a stream is committed, or delete one whose restore has failed.
    RestoreEnded { number: u64, is_complete: bool },
    /// Has all servers pause the clients of a stream. [`ReplicaCommand::Yield`] follows.
    PlanHandover(u64),
    /// Has the home of a stream that is handed over told when it has all that the shards of the cluster have sent so far.
    SyncShards(u64),
    /// A shard has paused the clients of a group.
    Paused(u64),
    /// Has the clients of a stream stay paused while its new leader opens it.
    Opening(u64),
    /// A replica here has been without a leader for longer than elections take, or has one again.
    Stalled { number: u64, is_stalled: bool },
    /// Tells the servers of a stream which pull requests wait here.
    Pulls(PullChanges),
    /// Has the meta leader record that a stream has the servers that it was to move to.
    Relocated(Arrival),
    /// Has the meta leader choose again which replicas a stream keeps.
    Lagging(Lag),
    /// Has the meta leader overrule members that its directory has lost.
    Overtaken(Overtaking),
    /// Has the meta leader record a configuration, if its directory has lost that.
    LostUpdate(Box<LostUpdate>),
    /// Has the meta leader record that a stream has all of its [`Inheritance`].
    Inherited(u64),
    /// The shard has a stream from before the cluster.
    Offer(Box<Offer>),
    /// It has no more of those.
    AllOffered,
    /// What accounts use here has changed.
    UsageChanged,
    /// This server has taken up a request.
    Claim(Fingerprint),
    /// To a request that another server has bridged.
    Answer(BridgedAnswer),
    /// Has the meta leader read or write the definitions of the consumers of a stream, which is named with its account.
    Definitions((String, String), definitions::Request),
}

fn switch_accounts(accounts: &mut BTreeSet<String>, switched: &BTreeMap<String, bool>) {
    for (name, has_jetstream) in switched {
        _ = if *has_jetstream { accounts.insert(name.clone()) } else { accounts.remove(name) };
    }
}

/// Offers the cluster those of a shard's streams that are from before.
pub(super) fn offer<'a>(out: &mut Outbox, streams: impl Iterator<Item = &'a KnownStream>) {
    streams.filter_map(offer_of).for_each(|offer| report(out, HomeReport::Offer(Box::new(offer))));
    report(out, HomeReport::AllOffered);
}

fn offer_of(stream: &KnownStream) -> Option<Offer> {
    let is_own = stream.number.is_none() && !stream.is_channel && !stream.is_candidate;
    is_own.then(|| Offer { account: stream.account.clone(), config: stream.config.clone(), created: stream.created })
}

/// Has the other servers told what accounts use here, if that has changed.
pub(super) fn report_usage(server: &Server, out: &mut Outbox) {
    if server.membership.mode == Mode::Clustered && server.accounts.take_news() {
        report(out, HomeReport::UsageChanged);
    }
}

pub(super) fn report(out: &mut Outbox, report: HomeReport) {
    RelayMessage::Home(report).send_to_catalog(out);
}

/// What the cluster needs to do its work.
pub(super) struct MetaContext<'a> {
    pub(super) now: &'a Clock,
    pub(super) server: &'a Server,
    pub(super) places: &'a Places,
    /// That of the streams without a cluster.
    pub(super) catalog: Option<&'a Catalog>,
    /// Log 0.
    pub(super) log: &'a mut SharedLog,
    pub(super) out: &'a mut Outbox,
}

impl MetaContext<'_> {
    fn command(&mut self, change: Option<Change>, command: Command) {
        command.send(self.now.tick(), self.server, self.places, change, self.out);
    }

    fn tell_home(&mut self, (account, name): StreamName, command: ReplicaCommand) {
        self.command(None, Command::Replica { account, name, command });
    }

    /// Asks the home of a stream that is led here to give it to another server.
    fn hand_over(&mut self, assignment: &Assignment, successor: ServerId) {
        self.tell_home(assignment.name(), ReplicaCommand::HandOver { number: assignment.number, successor });
    }

    fn post(&mut self, requester: &Requester, answer: &[u8]) {
        post(self.out, requester.account, &requester.reply, 0, answer);
    }

    /// For a request that nobody has counted yet.
    fn count_and_refuse(&mut self, requester: &Requester, error: &ApiError) {
        self.server.accounts.count_request(requester.account);
        self.refuse(requester, error);
    }

    /// Answers at once.
    fn refuse(&mut self, requester: &Requester, error: &ApiError) {
        self.server.accounts.count_refusal(requester.account);
        self.post(requester, &answers::failure(&requester.answer_type, error));
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct Cluster {
    /// Whether the server has routes or gateways, or a replica of the meta group. Otherwise nothing happens here.
    is_active: bool,
    /// Something has happened that [`Cluster::review`] depends on.
    needs_review: bool,
    health: Health,
    /// As the shards were last told.
    membership: Membership,
    announced: Announced,
    founding: Founding,
    peers: Peers,
    profile: Profile,
    meta: MetaReplica,
    /// What is committed, as far as it has been read.
    directory: Directory,
    leader: Option<Leader>,
    /// Servers that were declared lost, until there is a meta leader to give them up.
    lost: Vec<ServerId>,
    pending_requests: PendingRequests,
    replicas: Replicas,
    definitions: definitions::Requests,
    succession: Succession,
    balance: Balance,
    handovers: Handovers,
    pulls: WaitingPulls,
    requests: ClientRequests,
}

/// What this server tells the others about itself.
#[derive(Debug, Default)]
struct Profile {
    /// The last one that was sent.
    hello: Option<Hello>,
    tags: Vec<String>,
    paths: BTreeMap<String, RequestPath>,
    /// It has met the hub that it extends. That holds until a restart, or its last words could get it a vote.
    is_observer: bool,
    /// In the meta group, at the last turn.
    seat: Seat,
    /// Those with JetStream here, and the changes of which the others have yet to hear. `hello` leaves them out.
    accounts: BTreeSet<String>,
    untold_accounts: BTreeMap<String, bool>,
    oversized: OversizedAccounts,
    reporter: Reporter,
    /// Servers that are to be told all about this one.
    owed: Vec<ServerId>,
    /// Meta leaders that know what this server wants of them.
    briefed: Vec<ServerId>,
}

/// What the catalog's shard has been told.
#[derive(Debug, Default)]
struct Announced {
    /// With the id of the cluster.
    version: Option<ClusterVersion>,
    admission: Option<Admission>,
    listens_to_system: bool,
}

/// What a server keeps of the requests of clients, which reach all servers.
#[derive(Debug, Default)]
struct ClientRequests {
    /// Raised when this server was last elected in the meta group.
    fence: Fence,
    /// Of all servers.
    claims: Claims,
    delayed: Delayed,
    failovers: Failovers,
    requesters: Requesters,
    update_copies: UpdateCopies,
    mirrors: Mirrors,
    held_deletions: HeldDeletions,
    lookups: session_stores::Lookups,
}

impl Cluster {
    /// From log 0, and the streams of all logs.
    pub(super) fn open<'a>(
        log: &SharedLog,
        streams: impl Iterator<Item = &'a KnownStream> + Clone,
        options: &Options,
    ) -> Self {
        let meta = log.replicas().find_map(|(of, group)| Some((of, group.cluster_of_meta()?)));
        let (replica, cluster) = meta.unzip();
        let offers: Vec<_> = streams.clone().filter_map(offer_of).collect();
        let mut founding = Founding::open(&log.store, cluster, !offers.is_empty(), options);
        // The server of an import has to serve the candidates that it is making.
        let succession =
            if options.is_importing { Succession::default() } else { Succession::open(&log.store, streams.clone()) };
        if succession.needs_cluster() {
            founding.never_serve_alone();
        }
        let name = |stream: &KnownStream| (stream.account.clone(), stream.config.name.clone());
        let found = streams.filter_map(|stream| Some((stream.number?, name(stream)))).collect();
        let trust = if log.store.was_damaged() { Trust::None } else { Trust::Awaited };
        Self {
            is_active: Founding::awaits_servers(options) || replica.is_some() || succession.needs_cluster(),
            needs_review: true,
            health: Health::default(),
            membership: Membership { mode: founding.mode([].into_iter()), ..Membership::default() },
            announced: Announced::default(),
            founding,
            peers: Peers::new(cluster),
            profile: Profile::default(),
            meta: MetaReplica::new(replica, "JetStream"),
            directory: Directory::default(),
            leader: None,
            lost: Vec::new(),
            pending_requests: PendingRequests::new(),
            // A server that is outside offers what it has when it enters.
            replicas: Replicas::new(if replica.is_some() { offers } else { Vec::new() }, found, trust),
            definitions: definitions::Requests::default(),
            succession,
            balance: Balance::default(),
            handovers: Handovers::default(),
            pulls: WaitingPulls::default(),
            requests: ClientRequests::default(),
        }
    }

    pub(super) fn membership(&self) -> &Membership {
        &self.membership
    }

    /// See [`JetStream::cluster_for_backup`](super::JetStream::cluster_for_backup).
    pub(super) fn inventory(&self) -> Option<(u32, Option<(StreamId, Inventory<'_>)>)> {
        let knows_all = self.leader.is_some() && !self.succession.is_open(&self.directory, &self.peers);
        Some((self.peers.cluster?, self.meta.id().filter(|_| knows_all).map(|of| (of, self.directory.inventory()))))
    }

    pub(super) fn view(&self, server: &Server, log: &SharedLog) -> ClusterView {
        let members = self.directory.members().map(|(_, record)| record.name.clone()).collect();
        ClusterView {
            id: self.peers.cluster,
            me: server.name.clone(),
            members,
            has_meta_leader: self.meta.has_leader(log),
        }
    }

    pub(super) fn check_assignment(&mut self, stream: Identity, answer: oneshot::Sender<AssignmentVerdict>) {
        if self.is_active {
            self.replicas.checks.add(stream, answer);
        } else {
            let _ = answer.send(AssignmentVerdict::Unknown);
        }
    }

    /// At the start, and after each reload.
    pub(super) fn configured(&mut self, server: &Server, config: &shard::Config, switched: BTreeMap<String, bool>) {
        if self.membership.names.is_empty() {
            self.peers.set_name(&server.name);
            self.membership.names.push((self.peers.me, server.name.clone()));
            if self.membership.mode != Mode::Standalone {
                tracing::info!("Starting JetStream cluster");
            }
            if self.membership.mode == Mode::Undecided {
                tracing::info!(
                    "JetStream cluster bootstrapping: nothing is served until all routes and gateways have answered"
                );
            }
        }
        self.profile.tags = config.server_tags.clone();
        switch_accounts(&mut self.profile.accounts, &switched);
        self.profile.untold_accounts.extend(switched.into_iter().filter(|_| self.profile.hello.is_some()));
        self.needs_review = true;
    }

    pub(super) fn roster_changed(&mut self, context: &mut MetaContext<'_>, roster: &Roster) {
        (self.is_active, self.needs_review) = (true, true);
        self.profile.is_observer |= roster.extends_hub;
        self.profile.paths.clone_from(&roster.paths);
        self.founding.roster_changed(context.now, roster);
        let names = roster.peers.iter().map(|peer| (peer.id, peer.name.clone()));
        self.tell_shards(context, self.membership.mode, &roster.cluster_name, names.collect());
    }

    pub(super) fn link_changed(&mut self, context: &mut MetaContext<'_>, id: ServerId, is_up: bool) {
        self.needs_review = true;
        self.profile.briefed.retain(|leader| *leader != id);
        if is_up {
            self.peers.entry(id).is_linked = true;
            self.profile.owed.push(id);
            self.peers.send(id, &Message::Linked, context.out);
            self.ask_time(context, id);
        } else if let Some(peer) = self.peers.remove(id) {
            self.meta.calendar.retain(|server| server != id);
            usage::forget(&context.server.accounts, &peer);
            self.pending_requests.server_lost(context, &self.peers);
            self.handovers.leader_lost(context, &self.directory, &self.peers, &peer);
            peer.leads.iter().for_each(|number| self.pulls.resigned(context.now.tick(), id, *number));
            self.leaders_changed(peer.leads);
        }
    }

    /// Takes what has happened to a replica of log 0. Returns whether it is that of the meta group.
    pub(super) fn group_event(&mut self, context: &mut MetaContext<'_>, event: Event) -> bool {
        let Some((of, cluster)) = self.meta.id().zip(self.peers.cluster).filter(|(of, _)| *of == event.of()) else {
            return false;
        };
        // Each review sets the goal again.
        self.needs_review |= !matches!(event, Event::GoalReached { .. });
        match event {
            Event::Leads(_) => {
                tracing::info!("Self is new JetStream cluster metadata leader");
                self.follow_directory(context);
                let leader = self.leader.insert(Leader::new(of, cluster, &self.directory));
                leader.split(context, &self.peers).1.enrol();
                let status = self.meta.status(context.now, context.log);
                if let Some((account, status)) = context.server.accounts.system().zip(status) {
                    system::announce(context, account, self.peers.me, &status);
                }
                let ahead = self.peers.far_ahead_of(self.profile.accounts.len());
                if let Some(ahead) = ahead.filter(|_| context.server.accounts.is_loading()) {
                    // Requests in the accounts that it lacks do not reach it. Without a successor they wait for the loading.
                    _ = self.meta.step_down(context.now, context.log, Some(ahead));
                }
            }
            Event::HandoverPlanned(_) => self.handovers.plan(META_GROUP, Round::Pause),
            Event::Follows(_) => self.cease_to_lead(context),
            Event::LeaderChanged(_) => match context.log.groups.leader(of) {
                None => tracing::info!("JetStream cluster no metadata leader"),
                Some(leader) if leader == self.peers.me => {
                    self.requests.fence = context.server.fences.raise(context.out)
                }
                Some(leader) => {
                    let name = self.membership.name_of(leader).map_or_else(|| leader.to_string(), str::to_owned);
                    let cluster = self.membership.cluster_of(leader);
                    tracing::info!("JetStream cluster new metadata leader: {name}/{cluster}");
                }
            },
            Event::QuorumLost(_) => {
                tracing::warn!("JetStream cluster metadata has NO quorum, stalled");
                let status = self.meta.status(context.now, context.log);
                if let Some(wait) = status.and_then(|status| self.membership.describe_wait(&status)) {
                    tracing::warn!("JetStream cluster metadata: {wait}");
                }
            }
            Event::Superseded(_) => self.replace_directory(context, cluster),
            Event::Yields(_) | Event::Drained(_) | Event::MembersChanged(_) | Event::GoalReached { .. } => {}
        }
        true
    }

    /// Sets the replica of the meta group aside, and joins the cluster again as a server with a new disk does.
    fn replace_directory(&mut self, context: &mut MetaContext<'_>, cluster: u32) {
        tracing::error!(
            "JetStream cluster metadata of this server is set aside: the cluster has continued with another history, which this server now copies; \
             see `leat manual recovery`"
        );
        self.replicas.distrust(context, self.peers.me, &self.directory);
        let former = std::mem::take(&mut self.directory);
        RelayMessage::Number(NumberChange::DirectoryReplaced).broadcast(context.out);
        for (_, record) in former.records() {
            alternates::follow(Some(record), None, context.out);
            self.requests.mirrors.touch(&former, record);
        }
        let servers = Vec::from_iter(self.peers.hellos().map(|(id, _)| id).filter(|id| self.peers.is_online(*id)));
        self.meta.join(context.now, context.log, (GroupId::meta(cluster), META), &servers, Birth::Late);
        self.directory.version = former.version;
    }

    fn cease_to_lead(&mut self, context: &mut MetaContext<'_>) {
        self.pending_requests.catalog_lost(context);
        self.leader.take().into_iter().for_each(|leader| leader.end(context));
    }

    /// Takes a frame of a server, which may be this one.
    pub(super) fn frame(&mut self, context: &mut MetaContext<'_>, from: ServerId, frame: &[u8]) {
        let Some(message) = self.peers.entry(from).pieces.add(frame) else { return };
        match message {
            Message::Linked => {
                self.profile.briefed.retain(|leader| *leader != from);
                self.profile.owed.retain(|owed| *owed != from);
                self.profile.owed.push(from);
                self.ask_time(context, from);
                self.needs_review = true;
            }
            Message::Time(message) => {
                self.take_time(context, from, message);
                self.needs_review = true;
            }
            Message::Hello(hello) => self.greeted(context, from, *hello),
            Message::Accounts(switched) => {
                let gained = switched.iter().filter(|(_, is_on)| **is_on).map(|(name, _)| name);
                self.load_accounts_of(context, from, gained);
                self.peers.entry(from).hello.iter_mut().for_each(|it| switch_accounts(&mut it.accounts, &switched));
                (self.needs_review, self.requests.delayed.may_go_on) = (true, true);
            }
            Message::Leads { is_complete, gained, mut lost } => {
                let leads = &mut self.peers.entry(from).leads;
                lost.retain(|number| leads.remove(number));
                if is_complete {
                    lost.extend(leads.drain());
                }
                leads.extend(&gained);
                if let Some(leader) = &mut self.leader {
                    gained.iter().for_each(|number| _ = leader.draft.unborn.remove(number));
                }
                if self.peers.is_online(from) {
                    gained.iter().for_each(|number| self.pending_requests.led(context, &self.peers, from, *number));
                }
                lost.iter().for_each(|number| self.requests.failovers.resigned(*number, from));
                // In a handover the successor may be heard first.
                let paused = gained.iter().filter(|number| self.handovers.is_paused(**number));
                for stream in paused.filter_map(|number| self.directory.assignment(*number)) {
                    for leader in self.peers.leaders(stream) {
                        self.requests.failovers.resigned(stream.number, leader);
                    }
                }
                self.requests.failovers.led(context, &self.directory, from, &gained);
                self.handovers.led(context, &gained);
                self.requests.held_deletions.led(context.now.tick(), &gained);
                lost.iter().for_each(|number| self.pulls.resigned(context.now.tick(), from, *number));
                if is_complete && from != self.peers.me {
                    self.pulls.leader_met(&gained);
                }
                if from == self.peers.me {
                    gained.iter().for_each(|number| self.pulls.elected(context.now.tick(), &self.peers, *number));
                }
                self.leaders_changed(gained.into_iter().chain(lost));
            }
            Message::Usage { held, accounts } => {
                if !self.peers.is_foreign(from) {
                    usage::reported(&context.server.accounts, &mut self.peers, from, held, accounts);
                }
            }
            Message::Claim(claim) => {
                self.learn_claims(context, vec![claim]);
                self.peers.broadcast(&Message::Claims(vec![claim]), context.out);
            }
            Message::Claims(claims) => self.learn_claims(context, claims),
            Message::Pulls(changes) => {
                if self.peers.entry(from).leads.contains(&changes.number) && !self.peers.is_foreign(from) {
                    self.pulls.update(context, &self.directory, from, changes);
                }
            }
            Message::Bridge(lane, frame) => self.take_bridged(context, from, &lane, frame),
            _ if !self.peers.is_online(from) => {}
            Message::Requester { request, client } => self.requests.requesters.learn(context, request, client),
            Message::LeftPulls(left) => self.pulls.take_left(context, &self.directory, &self.peers, from, left),
            Message::Ask { ticket, assignment, question } => {
                self.asked(context, Asked { by: (from, ticket), assignment, question });
            }
            Message::Answered { ticket, answer, is_sent } => {
                self.free_subjects(context, ticket);
                self.pending_requests.answered(context, &self.peers, (from, ticket), answer, is_sent);
            }
            Message::Withdrawn(numbers) => {
                for number in numbers {
                    self.pending_requests.withdrawn(context, from, number);
                    self.if_leading(context, |session, _| session.confirm(from, number));
                }
            }
            Message::RestoreEnded { number, is_complete: true } => {
                self.if_leading(context, |session, _| session.complete_restore(number))
            }
            Message::RestoreEnded { number, is_complete: false } => {
                self.if_leading(context, |session, catalog| session.abandon(catalog, from, number))
            }
            Message::Pause(number) => self.handovers.pause(context, &self.directory, number, Some(from)),
            Message::Sync(number) => self.handovers.sync(context, &self.peers, number, from),
            Message::Paused(number) => self.handovers.server_paused(number, from),
            Message::Opening(number) => self.handovers.prolong(context.now.tick(), number),
            Message::Recover(verdict) => self.recover(context, verdict),
            Message::Relocated(arrival) => self.if_leading(context, |session, _| session.arrived(arrival)),
            Message::Lagging(lag) => self.if_leading(context, |session, _| session.keep_current(&lag)),
            Message::Overtaken(overtaking) => self.if_leading(context, |session, _| session.overtaken(overtaking)),
            Message::LostUpdate(update) => {
                self.if_leading(context, |session, catalog| session.recover_update(catalog, *update))
            }
            Message::Offer(offer) => {
                if let Some(leader) = &mut self.leader {
                    leader.offers.push((from, *offer));
                }
                self.adopt_offers(context);
            }
            Message::Legacy(legacy) => self.succession.hear(&self.peers, from, legacy),
            Message::Inherited(number) => {
                self.if_leading(context, |session, _| session.inherited(number));
                // The stream may lack servers, and can get them now.
                self.needs_review = true;
            }
            Message::Definitions(request) => {
                self.if_leading(context, |session, _| session.serve_definitions(from, request))
            }
            Message::DefinitionsReply(reply) => self.definitions.replied(context, reply),
            Message::CheckAssignment { ticket, stream } => {
                self.if_leading(context, |session, _| session.check_assignment(from, ticket, &stream))
            }
            Message::AssignmentChecked { ticket, verdict } => self.replicas.checks.answered(ticket, verdict),
            Message::Declined { account, name, reason } => self.replicas.declined(&(account, name), &reason),
        }
    }

    /// Does the work if this server is the meta leader.
    fn if_leading(&mut self, context: &mut MetaContext<'_>, work: impl FnOnce(&mut Session<'_, '_>, &mut Catalog)) {
        if let Some(leader) = &mut self.leader {
            let (catalog, mut session) = leader.split(context, &self.peers);
            work(&mut session, catalog);
        }
    }

    fn adopt_offers(&mut self, context: &mut MetaContext<'_>) {
        let is_due =
            |it: &&mut Leader| !it.offers.is_empty() && !self.succession.is_open(&it.draft.directory, &self.peers);
        let Some(leader) = self.leader.as_mut().filter(is_due) else { return };
        for (from, offer) in std::mem::take(&mut leader.offers) {
            let (account, name) = (offer.account.clone(), offer.config.name.clone());
            let (catalog, mut session) = leader.split(context, &self.peers);
            if let Err(error) = session.adopt(catalog, from, offer) {
                let reason = error.description.into_owned();
                self.peers.send(from, &Message::Declined { account, name, reason }, context.out);
            }
        }
    }

    /// Tells the shards those that are new. This server's own are not.
    fn learn_claims(&mut self, context: &mut MetaContext<'_>, claims: Vec<Claim>) {
        let new = self.requests.claims.add(context.now.tick(), claims);
        if !new.is_empty() {
            RelayMessage::Claims(new).broadcast(context.out);
        }
    }

    fn greeted(&mut self, context: &mut MetaContext<'_>, from: ServerId, hello: Hello) {
        self.needs_review = true;
        if !hello.is_meta_leader {
            self.profile.briefed.retain(|leader| *leader != from);
        } else if self.peers.hello(from).is_none_or(|former| !former.is_meta_leader) {
            self.handovers.led(context, &[META_GROUP]);
        }
        let (was_foreign, was_online) = (self.peers.is_foreign(from), self.peers.is_online(from));
        let (name, is_meta_leader) = (hello.record.name.clone(), hello.is_meta_leader);
        self.peers.entry(from).has_returned = self.directory.is_removed(from);
        if self.peers.entry(from).hello.replace(hello).is_none() && is_meta_leader {
            self.requests.delayed.leave_to(from);
        }
        self.load_accounts_of(context, from, self.peers.hello(from).into_iter().flat_map(|it| &it.accounts));
        if self.peers.is_foreign(from) && !was_foreign {
            tracing::error!("{}", peers::describe_foreign(&name));
        }
        if self.peers.is_online(from) && !was_online {
            let leads = self.peers.entry(from).leads.clone();
            self.leaders_changed(leads);
            if self.directory.load(from).replicated > 0 {
                self.balance.plan(context.now);
            }
        }
    }

    fn leaders_changed(&mut self, numbers: impl IntoIterator<Item = u64>) {
        let records = numbers.into_iter().filter_map(|number| self.directory.record(number));
        records.for_each(|record| self.requests.mirrors.touch(&self.directory, record));
    }

    /// Takes what a shard of this server tells.
    pub(super) fn reported(&mut self, context: &mut MetaContext<'_>, report: HomeReport) {
        let mut record =
            |topic, number, message| self.replicas.report(&self.peers, topic, number, message, context.out);
        match report {
            HomeReport::Leads { number, is_leading } => {
                self.replicas.set_leading(number, is_leading);
                if !is_leading {
                    self.definitions.cancel(number);
                }
                self.balance.plan_unserved(context.now);
            }
            HomeReport::RestoreEnded { number, is_complete } => {
                if self.directory.assignment(number).is_some_and(|it| it.origin == Origin::Restoring) {
                    record(Topic::Restore, number, Message::RestoreEnded { number, is_complete });
                }
            }
            HomeReport::PlanHandover(number) => self.handovers.plan(number, Round::Pause),
            HomeReport::SyncShards(number) => self.handovers.plan(number, Round::Sync),
            HomeReport::Paused(number) => self.handovers.shard_paused(number),
            HomeReport::Pulls(changes) => {
                // They count only from a server that is known to lead.
                self.replicas.tell(&self.peers, context.out);
                let servers =
                    self.directory.assignment(changes.number).into_iter().flat_map(|it| it.servers.iter().copied());
                Message::Pulls(changes).send(self.peers.me, servers, context.out);
            }
            HomeReport::Stalled { number, is_stalled } => {
                if let Some(stream) = self.directory.record(number) {
                    self.requests.mirrors.set_stalled(stream, is_stalled);
                }
            }
            HomeReport::Opening(number) => self.peers.broadcast(&Message::Opening(number), context.out),
            HomeReport::Relocated(arrival) => record(Topic::Arrival, arrival.number, Message::Relocated(arrival)),
            HomeReport::Lagging(lag) => self.peers.tell_meta_leader(&Message::Lagging(lag), context.out),
            HomeReport::Inherited(number) => self.peers.tell_meta_leader(&Message::Inherited(number), context.out),
            HomeReport::LostUpdate(update) => {
                if self.directory.version >= ClusterVersion::HISTORIES {
                    record(Topic::LostUpdate, update.number, Message::LostUpdate(update));
                }
            }
            HomeReport::Overtaken(ahead) => record(Topic::Overtaking, ahead.number, Message::Overtaken(ahead)),
            HomeReport::Offer(offer) => self.replicas.offer(&self.peers, &self.directory, *offer, context.out),
            HomeReport::AllOffered => self.replicas.shards_to_offer = self.replicas.shards_to_offer.saturating_sub(1),
            HomeReport::Definitions(stream, request) => self.definitions.add(stream, request),
            HomeReport::UsageChanged => self.profile.reporter.changed(context.now),
            HomeReport::Answer(answer) => self.return_answer(context, answer),
            HomeReport::Claim(request) => {
                let claim = self.requests.claims.make(context.now, request);
                self.peers.broadcast(&Message::Claim(claim), context.out);
            }
        }
    }

    /// A home has flushed what it was told.
    pub(super) fn committed(&mut self, change: Change) {
        match change {
            Change::Assignment(number) => drop(self.replicas.missing.remove(&number)),
            Change::Withdrawal(number) => {
                self.definitions.cancel(number);
                self.replicas.withdrawn(&self.directory, number);
            }
            Change::Decision { .. } => unreachable!("only a standalone catalog waits for homes"),
        }
    }

    /// A home has answered what the meta leader has asked under a number that [`is_question`].
    pub(super) fn answered(&mut self, number: u64, answer: &[u8], out: &mut Outbox) {
        self.replicas.answered(&self.peers, number, answer, out);
    }

    /// Takes a message to one of the cluster's subscriptions. Its subject names no domain.
    pub(super) fn message(&mut self, context: &mut MetaContext<'_>, source: Source, passed: Passed<'_>) {
        if context.server.accounts.system() != Some(passed.account) {
            let may_run = |id: &ServerId| self.founding.others().contains(id) || self.peers.is_online(*id);
            self.requests.mirrors.asked(context, &self.directory, source, passed, may_run);
        } else if passed.subject.starts_with(mqtt::link::PREFIX.as_bytes()) {
            self.answer_lookup(context, passed);
        } else {
            self.system_request(context, source, passed);
        }
    }

    /// Does what is due, and returns when there is more. A meta leader hands over when it `has_requests` no longer.
    pub(super) fn turn(
        &mut self,
        context: &mut MetaContext<'_>,
        interest: &mut dyn Interest,
        has_requests: bool,
    ) -> Option<Tick> {
        if !self.is_active {
            return None;
        }
        self.follow_directory(context);
        if !self.replicas.has_been_current() && self.is_current(context.now, context.log) {
            self.replicas.trust_fully(context, &self.peers, &self.directory);
        }
        let confirmation = self.await_confirmation(context);
        let suspicion = self.end_suspicion(context);
        let succession = self.succeed(context);
        self.adopt_offers(context);
        let questions = self.replicas.pass_questions(context, &self.directory, interest);
        let condition =
            (is_full(context), room_to_grow(context), context.log.groups.is_leaving(), self.replicas.has_offers());
        let told = self.profile.hello.as_ref().map(|it| (it.is_full, it.room_to_grow, it.is_leaving, it.has_offers));
        let oversized = self.profile.oversized.review(context.now.tick(), context.server, &self.peers);
        let is_outdated = told.is_some_and(|told| told != condition)
            || self.profile.hello.as_ref().is_some_and(|told| told.oversized != self.profile.oversized.own);
        let seat = self.meta.id().and_then(|of| context.log.groups.seat(of)).unwrap_or_default();
        self.needs_review |=
            std::mem::replace(&mut self.profile.seat, seat) != seat || self.meta.calendar.was_set(context.now);
        let has_settled = self.founding.deadline().is_some_and(|due| due <= context.now.tick());
        if self.needs_review || is_outdated || has_settled {
            self.review(context);
        }
        if let Some(leader) = &mut self.leader {
            leader.draft.release(&context.log.store, &self.peers, context.out);
            for request in std::mem::take(&mut leader.draft.pending_requests) {
                self.pending_requests.begin(context, &self.peers, &leader.draft, request);
            }
        }
        let updates = self.confirm_updates(context);
        let pending_requests = self.pending_requests.expire(context, &self.peers);
        if let Some(leader) = &mut self.leader {
            let (catalog, mut session) = leader.split(context, &self.peers);
            for Part { gather, index, info } in self.pending_requests.parts.drain(..) {
                match info {
                    Ok(info) => catalog.described(&mut session, gather, index, info.as_bytes()),
                    Err(name) => catalog.missed(&mut session, gather, index, name),
                }
            }
        }
        self.replicas.tell(&self.peers, context.out);
        let pulls = self.pulls.turn(context, &self.directory, &self.peers);
        let failovers = self.requests.failovers.turn(context);
        self.handovers.review_pauses(context, &self.directory, &self.peers);
        if let Some(of) = self.meta.id().filter(|_| has_requests && self.handovers.await_requests(context.now.tick())) {
            context.log.groups.postpone_handover(of, context.now.tick());
        }
        let is_busy = has_requests
            || self.pending_requests.has_any_of_clients()
            || self.leader.as_ref().is_some_and(|it| it.draft.awaits_commit());
        for number in self.handovers.take_ready(context, &self.directory, &self.peers, is_busy) {
            self.continue_handover(context, number);
        }
        if self.replicas.has_been_current() {
            self.definitions.send(context, &self.peers, &self.directory);
        }
        self.requests.mirrors.review(context, &self.directory, &self.peers);
        self.report_unknown_streams(context);
        let deadlines = [
            updates,
            pending_requests,
            oversized,
            self.replicas.checks.turn(context, &self.peers, self.meta.id()),
            self.requests.delayed.release(context),
            self.requests.requesters.turn(context),
            self.requests.held_deletions.turn(context, &self.directory, &self.peers),
            self.requests.update_copies.expire(context.now.tick()),
            self.profile.reporter.turn(context, &self.peers),
            self.balance.turn(context, &self.directory, &self.peers, &self.replicas),
            self.founding.deadline(),
            self.meta.calendar.deadline(context.now),
            self.handovers.deadline(),
        ];
        deadlines.into_iter().chain([confirmation, suspicion, succession, questions, pulls, failovers]).flatten().min()
    }

    fn continue_handover(&self, context: &mut MetaContext<'_>, number: u64) {
        if let Some(of) = self.meta.id().filter(|_| number == META_GROUP) {
            context.log.groups.continue_handover(of);
        } else if let Some(stream) = self.directory.record(number).map(|record| record.name()) {
            context.tell_home(stream, ReplicaCommand::Yield { number });
        }
    }

    /// Whether there is something to do at once, after what log 0 has done in this turn.
    pub(super) fn goes_on(&self, log: &SharedLog) -> bool {
        let needs_review = self.needs_review && self.founding.standing(&log.store).is_some();
        let is_released = self.leader.as_ref().is_some_and(|leader| leader.draft.goes_on(&log.store));
        self.is_active && (needs_review || is_released || self.meta.has_changes(log) || self.handovers.goes_on())
    }

    /// Reads what the meta group has committed, and tells the homes.
    fn follow_directory(&mut self, context: &mut MetaContext<'_>) {
        let Some(of) = self.meta.id() else { return };
        let is_first = self.meta.applied().is_none();
        let keys = self.meta.take_changes(context.log).unwrap_or_default();
        for key in keys.iter().filter_map(|key| Key::decode(key)) {
            if let Err(error) = self.follow_value(context, of, key) {
                tracing::error!(
                    "JetStream cluster metadata: skipped {key:?}, which cannot be decoded: {error}; \
                     upgrade this server, or stop it and run `leat store verify`"
                );
            }
        }
        // A replica that is sound and has applied all its values has seen each assignment that the store has acted on.
        let is_whole =
            || context.log.store.replica(of).is_some_and(|it| !it.is_incomplete() && !it.has_unapplied_values());
        let is_sound = || context.log.groups.seat(of).is_some_and(|seat| !seat.is_in_doubt);
        if is_first && self.replicas.confirmation == Confirmation::Unrequested && is_whole() && is_sound() {
            self.replicas.unseen_after = Some(self.directory.last_number);
        }
    }

    fn follow_value(&mut self, context: &mut MetaContext<'_>, of: StreamId, key: Key) -> serde_json::Result<()> {
        let value = context.log.store.committed_value(of, &key.encode()).unwrap_or(b"null");
        match key {
            Key::LastNumber => {
                (self.directory.last_number, self.directory.has_had_streams) = (serde_json::from_slice(value)?, true);
                let last = NumberChange::Last { cluster: self.peers.cluster, number: self.directory.last_number };
                RelayMessage::Number(last).broadcast(context.out);
            }
            Key::Succession => self.directory.succession = serde_json::from_slice(value)?,
            Key::DefinitionsSize(number) => {
                self.directory.definitions.set(number, serde_json::from_slice(value)?);
                self.needs_review |= self.directory.definitions.shares(&self.peers) != self.membership.shares;
            }
            Key::Version => {
                self.directory.version = serde_json::from_slice(value)?;
                tracing::info!("JetStream cluster version is now {}", self.directory.version);
                self.needs_review = true;
            }
            Key::Server(id) => {
                let (was_removed, record) =
                    (self.directory.is_removed(id), serde_json::from_slice::<ServerRecord>(value)?);
                if let Some(account) = context.server.accounts.system().filter(|_| self.leader.is_some())
                    && record.removed_boot.is_some()
                    && !was_removed
                {
                    system::announce_removal(context, account, id, &record.name);
                }
                self.directory.servers.insert(id, record);
                self.needs_review = true;
            }
            Key::Stream(number) => {
                let new = serde_json::from_slice::<Option<_>>(value)?.map(Arc::new);
                let old = self.directory.set_stream(number, new.clone());
                if self.other_owner(context).is_none() {
                    self.replicas.follow(context, &self.peers, number, old.as_deref(), new.as_deref());
                }
                let is_unserved =
                    |record: &Arc<StreamRecord>| context.server.accounts.with_streams(&record.name().0).is_none();
                self.needs_review |= old.iter().chain(&new).any(is_unserved) || self.is_removed();
                let assignment = new.as_deref().and_then(StreamRecord::assignment);
                assignment.into_iter().for_each(|assignment| context.log.groups.date_values(of, assignment.created));
                let former = old.as_deref().and_then(StreamRecord::assignment);
                if former.is_some() != assignment.is_some() {
                    RelayMessage::Number(NumberChange::Stream { number, is_assigned: assignment.is_some() })
                        .broadcast(context.out);
                }
                self.succession.follow(self.peers.me, number, assignment);
                let is_own = |record: &Arc<StreamRecord>| record.servers().contains(&self.peers.me);
                if old.iter().any(is_own) && !new.iter().any(is_own) {
                    self.pulls.forget(number);
                }
                if assignment.is_none() {
                    self.requests.failovers.stream_deleted(number);
                }
                if new.is_none() {
                    self.pending_requests.stream_gone(context, number);
                }
                self.needs_review |= assignment.is_some_and(|it| self.directory.is_any_removed(it.destination()));
                if former.zip(assignment).is_some_and(|(old, new)| old.relocation.is_some() && new.relocation.is_none())
                {
                    self.balance.plan(context.now);
                }
                if let Some((old, new)) = former.zip(assignment)
                    && old.config.subjects != new.config.subjects
                {
                    RelayMessage::Handover(number, HandoverNews::Subjects(new.config.subjects.clone()))
                        .broadcast(context.out);
                }
                alternates::follow(old.as_deref(), new.as_deref(), context.out);
                [old, new].iter().flatten().for_each(|record| self.requests.mirrors.touch(&self.directory, record));
            }
        }
        Ok(())
    }

    /// Whether this server was removed from the cluster since its start.
    fn is_removed(&self) -> bool {
        self.directory.servers.get(&self.peers.me).is_some_and(|record| record.removed_boot == Some(self.peers.boot))
    }

    /// Only a tombstone deletes a stream. One that the cluster has never heard of stays in the store, and is not served.
    fn report_unknown_streams(&mut self, context: &mut MetaContext<'_>) {
        if self.replicas.found.is_empty() || self.other_owner(context).is_some() {
            return;
        }
        self.replicas.found.retain(|number, _| self.directory.record(*number).is_none());
        if self.membership.mode == Mode::Standalone || self.is_current(context.now, context.log) {
            for (number, (account, stream)) in std::mem::take(&mut self.replicas.found) {
                tracing::warn!(
                    "JetStream stream '{account} > {stream}' is not served, as the cluster does not list it; \
                     to read it, stop the server and run `leat store dump`"
                );
                context.tell_home((account, stream), ReplicaCommand::Unlist { number });
            }
        }
    }

    /// Draws the conclusions from what this server and the others are now, and tells them.
    fn review(&mut self, context: &mut MetaContext<'_>) {
        if self.founding.may_serve_alone() {
            self.replicas.shards_to_offer = context.places.shards();
        }
        if let Some(cluster) = self.founding.review(context.now, context.log, &mut self.meta, &self.peers) {
            self.peers.cluster = Some(cluster);
            if self.membership.mode == Mode::Standalone {
                tracing::info!("Starting JetStream cluster");
            }
        }
        let (me, version) = (self.peers.me, self.directory.version);
        if let Some(cluster) = self.peers.cluster.filter(|_| self.announced.version.replace(version) != Some(version)) {
            context.out.control(ShardControl::AnnounceMetaGroup(cluster, version));
        }
        let admission = Admission { serves_alone: self.founding.may_serve_alone(), voters: self.directory.voters() };
        if self.announced.admission.replace(admission.clone()).is_none_or(|told| told != admission) {
            context.out.control(ShardControl::SetAdmission(Box::new(admission)));
        }
        let fault = self.find_fault(context);
        if let Some(fault) = fault.as_ref().filter(|_| fault != self.health.fault) {
            tracing::error!("{fault}");
        }
        self.health.fault = fault;
        let mode = self.founding.mode(self.peers.hellos().filter(|(id, _)| *id != me).map(|(_, it)| &it.standing));
        let names = self.directory.servers.iter().map(|(id, record)| (*id, record.name.clone())).collect();
        self.tell_shards(context, mode, &self.membership.cluster_name.clone(), names);
        if let Some(account) = context.server.accounts.system().filter(|_| mode == Mode::Clustered)
            && !std::mem::replace(&mut self.announced.listens_to_system, true)
        {
            system::subscribe(context, account);
        }
        if let Some(leader) = &mut self.leader {
            let (_, mut session) = leader.split(context, &self.peers);
            if !self.lost.is_empty() {
                session.give_up(&std::mem::take(&mut self.lost));
            }
            session.enrol();
        } else if self.meta.is_current(context.log) {
            self.lost.clear();
        }
        if self.leader.is_some() && self.is_removed() {
            // Without a successor, the next news of a server brings another try.
            _ = self.meta.step_down(context.now, context.log, None);
        }
        self.balance.review_accounts(context.now, &self.profile.accounts, &self.directory);
        let standing = self.founding.standing(&context.log.store).cloned();
        self.needs_review = standing.is_none();
        // Without a greeting the others do not take it for a member.
        if let Some(standing) = standing.filter(|_| self.other_owner(context).is_none()) {
            self.tell_peers(context, standing);
        }
    }

    /// Tells the shards of the mode and of further names, if anything is new.
    fn tell_shards(
        &mut self,
        context: &mut MetaContext<'_>,
        mode: Mode,
        cluster_name: &str,
        names: Vec<(ServerId, String)>,
    ) {
        let servers = self.directory.voters().len().max(self.founding.others().len() + 1);
        let steering = self.review_calendar(context, mode, servers);
        let names: BTreeMap<_, _> = self.membership.names.iter().cloned().chain(names).collect();
        let heard = self.peers.hellos().map(|(id, hello)| (id, &hello.record));
        let records = BTreeMap::from_iter(self.directory.members().map(|(id, record)| (*id, record)).chain(heard));
        let tags = records.iter().map(|(id, record)| (*id, record.tags.clone())).collect();
        let edges = records.values().filter(|it| it.is_observer).map(|it| it.cluster.clone()).collect();
        let elsewhere = records.into_iter().filter(|(_, record)| !["", cluster_name].contains(&&*record.cluster));
        let membership = Membership {
            mode,
            cluster_name: cluster_name.to_owned(),
            version: self.directory.version,
            steering,
            confirmation_deadline: self.replicas.confirmation.deadline(),
            is_unconfirmed: self.replicas.confirmation == Confirmation::TimedOut,
            has_replaced_directory: context.log.has_replaced_directory(),
            room_to_grow: self.peers.room_of_majority(servers),
            shares: self.directory.definitions.shares(&self.peers),
            names: names.into_iter().collect(),
            tags,
            edges,
            elsewhere: elsewhere.map(|(id, record)| (id, record.cluster.clone())).collect(),
        };
        match (self.membership.mode, mode) {
            (Mode::Undecided, Mode::Standalone) => tracing::info!(
                "JetStream serves alone: no other server has it; jetstream {{ standalone: false }} would make it wait"
            ),
            (Mode::Standalone, Mode::Undecided) => {
                tracing::warn!(
                    "JetStream is paused on server {:?}: it ran standalone and has met another JetStream server; \
                     it resumes once they form a cluster",
                    context.server.name
                );
            }
            _ => {}
        }
        if membership != self.membership {
            self.membership = membership.clone();
            RelayMessage::Membership(Box::new(membership)).broadcast(context.out);
        }
    }

    fn tell_peers(&mut self, context: &mut MetaContext<'_>, standing: Standing) {
        let options = &context.server.options;
        let limits = [
            Limit { total: options.max_storage, single: options.default_max_storage },
            Limit { total: options.max_memory, single: options.default_max_memory },
        ];
        let (name, tags) = (context.server.name.clone(), self.profile.tags.clone());
        let is_observer = self.profile.is_observer;
        let spans_clusters =
            options.has_gateways || is_observer || self.directory.members().any(|(_, it)| it.is_observer);
        // Otherwise reloads may be renaming the cluster one server after the other.
        let cluster = if spans_clusters { self.membership.cluster_name.clone() } else { String::new() };
        let max_ha_assets = options.max_ha_assets;
        let record = ServerRecord { name, cluster, tags, limits, max_ha_assets, is_observer, removed_boot: None };
        let is_meta_leader = self.leader.is_some();
        let has_left = self.is_removed() && !is_meta_leader && self.directory.load(self.peers.me).streams == 0;
        if has_left && self.profile.hello.as_ref().is_none_or(|told| !told.has_left) {
            tracing::warn!("JetStream being DISABLED, our server was removed from the cluster");
        }
        let (is_full, is_leaving) = (is_full(context), context.log.groups.is_leaving());
        let hello = Hello {
            boot: self.peers.boot,
            version: ClusterVersion::own(),
            standing,
            record,
            is_meta_leader,
            is_in_doubt: self.profile.seat.is_in_doubt,
            is_full,
            room_to_grow: room_to_grow(context),
            memory_limit: Some(context.server.budget.limit() as u64),
            oversized: self.profile.oversized.own.clone(),
            is_leaving,
            has_left,
            request_paths: self.profile.paths.clone(),
            has_offers: self.replicas.has_offers(),
            has_legacy: self.succession.has_legacy(),
            accounts: BTreeSet::new(),
        };
        let is_new = self.profile.hello.replace(hello.clone()).is_none_or(|last| last != hello);
        let hello = || Message::Hello(Box::new(Hello { accounts: self.profile.accounts.clone(), ..hello.clone() }));
        let switched = std::mem::take(&mut self.profile.untold_accounts);
        if is_new || !switched.is_empty() && self.membership.version < ClusterVersion::PAUSES {
            self.peers.broadcast(&hello(), context.out);
        } else if !switched.is_empty() {
            self.peers.broadcast(&Message::Accounts(switched), context.out);
        }
        for to in std::mem::take(&mut self.profile.owed) {
            self.peers.send(to, &hello(), context.out);
            if self.meta.id().is_some() {
                self.peers.send(to, &Message::Claims(self.requests.claims.all(context.now.tick())), context.out);
                self.peers.send(to, &self.replicas.all_leads(), context.out);
                self.pulls.brief(context.now.tick(), &self.directory, &self.peers, to, context.out);
                let accounts = &context.server.accounts;
                let usage = Message::Usage { held: accounts.held(), accounts: accounts.figures() };
                self.peers.send(to, &usage, context.out);
            }
        }
        for leader in self.peers.meta_leaders() {
            if !self.profile.briefed.contains(&leader) {
                self.profile.briefed.push(leader);
                self.replicas.brief(&self.peers, leader, context.out);
                self.succession.brief(&self.peers, leader, context.out);
                self.definitions.repeat();
            }
        }
    }
}

/// Whether a disk or the memory has no room for another stream of any account.
fn is_full(context: &MetaContext<'_>) -> bool {
    let store = &context.log.store;
    !store.has_room_to_grow()
        || store.log().free_space().is_another_disk_full()
        || !context.server.budget.has_room_for_account(|| 0)
}

/// See [`Hello::room_to_grow`].
fn room_to_grow(context: &MetaContext<'_>) -> u64 {
    context.log.store.log().free_space().shared_room_to_grow().checked_ilog2().map_or(0, |exponent| 1 << exponent)
}
