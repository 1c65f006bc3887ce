//! JetStream on one shard: takes what has arrived apart, and gives it to whoever it is for.

use std::sync::Arc;

use super::Server;
use super::account_purge::{self, AccountPurges};
use super::api::subjects::{ACCOUNT_INFO, API, AckSubject, Call};
use super::audit::{self, Audits};
use super::catalog::{CATALOG, Catalog, Command, Office, barred, is_too_new, place_key};
use super::cluster::{self, Claims, Cluster, Fingerprint, HomeReport, Membership, Mode, RecentRequests};
use super::home::{COPIES, Context, Home, Kept, Outlet, Request, Requester, StoreView, refuse, status};
use super::listening::{ACKS, BUCKETS, KINDS, OF_LEADER, REQUESTS, Scope};
use super::relay::{Passed, RelayMessage};
use super::report::{JetStreamSnapshot, JetStreamWant};
use super::request_queue::RequestQueue;
use super::start::{Known, Named, known_streams};
use super::uncommitted::{Change, Uncommitted};
use super::update_barriers;
use crate::auth::{AccountMap, AccountNo};
use crate::base::clock::{Clock, Tick, Time};
use crate::base::cluster_version::ClusterVersion;
use crate::shard;
use crate::shard::memory::Figures;
use crate::shard::service::{
    Due, LagState, Letter, Outbox, Purpose, RouteEvent, ServiceMessage, ShardControl, ShardEnv, Source, StreamOutcome,
    Subscription, Surroundings,
};
use crate::storage::consumer::Consumer;
use crate::storage::log::{LogId, Pending, StreamId};
use crate::storage::replication::Event;
use crate::storage::shared::{ChannelChange, Places, SharedLog};
use crate::storage::store::ConsumerKey;

const ACCOUNT_PURGES: u64 = REQUESTS + 1;
/// Behind this: the place of the log among those of the shard, and the stream.
const STREAMS: u64 = 4 << 60;
const LOG_BITS: u32 = 48;

/// The place of the log and the stream that a tag with [`STREAMS`] names.
#[inline]
fn stream_of(tag: u64) -> (usize, Option<StreamId>) {
    let place = ((tag & !STREAMS & !KINDS & !OF_LEADER) >> LOG_BITS) as usize;
    (place, StreamId::new(tag & ((1 << LOG_BITS) - 1)))
}

/// One shard's instance.
#[derive(Debug)]
pub(crate) struct JetStream {
    pub(super) server: Server,
    pub(super) places: Arc<Places>,
    shard: u16,
    /// The streams of the shard's logs, in their order.
    homes: Vec<Home>,
    /// On one shard. It decides while the server is standalone.
    pub(super) catalog: Option<Catalog>,
    /// On the same shard.
    pub(super) cluster: Option<Cluster>,
    /// Begins the subjects of requests that name the server's domain.
    domain_api: Option<Vec<u8>>,
    /// What is listened to in each account; `None` for the system account.
    scopes: AccountMap<Option<Scope>>,
    /// Where the last acknowledgement belonged: the next one often belongs there too.
    last_ack: Option<AckPlace>,
    audits: Audits,
    requests: RequestQueue,
    /// Of other servers.
    claims: Claims,
    recent: RecentRequests,
    purges: AccountPurges,
    /// All chance in what the homes decide.
    random: fastrand::Rng,
    /// On the catalog's shard.
    uncommitted: Uncommitted,
    /// Changes that the catalog is to hear of, each when a flush of the log at that place has come.
    unreported: Vec<(Change, usize, Pending)>,
    /// Pauses of clients that have begun since the last turn. A read that was under way has not heeded them.
    new_pauses: Vec<u64>,
    /// What [waits](JetStream::is_early) for the next configuration.
    early_relays: Vec<(Source, Box<[u8]>)>,
}

/// What acknowledgements of one consumer have in common.
#[derive(Debug)]
struct AckPlace {
    account: AccountNo,
    /// What their subjects begin with.
    head: Box<[u8]>,
    /// The home, by its place.
    home: usize,
    consumer: ConsumerKey,
    /// See `Consumers::renumbered_at`.
    renumbered_at: Option<Time>,
}

/// How far a request or an acknowledgement has come.
///
/// It is relayed to a home at most once: on a second way, later messages of its connection could overtake it. If its stream
/// turns out to be elsewhere, that was [pinned](Places::pin) meanwhile. It is older than the stream then, and finds none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hop {
    First,
    Last,
    /// It has waited in its home for the end of a handover. See [`Kept::is_claimed`].
    Released {
        is_claimed: bool,
    },
}

impl Hop {
    fn is_released(self) -> bool {
        matches!(self, Self::Released { .. })
    }
}

/// Borrows what a home needs, and leaves `homes` free.
macro_rules! context {
    ($self:ident, $env:ident, $log:expr) => {
        &mut Context {
            now: $env.now,
            store: StoreView::new(&mut $log.store),
            groups: &mut $log.groups,
            proof: $log.proof,
            server: &$self.server,
            out: $env.out,
            random: &mut $self.random,
        }
    };
}

/// Borrows what the catalog needs, and leaves that free.
macro_rules! office {
    ($self:ident, $env:ident) => {
        &mut Office {
            now: $env.now.tick(),
            room_to_grow: $env.logs.first().map_or(0, |log| log.store.log().free_space().shared_room_to_grow()),
            server: &$self.server,
            places: &$self.places,
            uncommitted: &mut $self.uncommitted,
            out: $env.out,
        }
    };
}

// Behind the macros, which they use.
pub(super) mod backups;
mod handovers;
mod queued_requests;

impl JetStream {
    /// The instance of a shard with these logs. It serves the streams that are `named`, and the channels.
    pub(super) fn new(
        server: Server,
        places: Arc<Places>,
        shard: u16,
        logs: &[SharedLog],
        central: Option<(Catalog, Cluster)>,
        named: &Named,
        channels: &[Known],
    ) -> Self {
        let domain = server.options.domain.as_deref();
        let home = |(place, log): (usize, &SharedLog)| {
            let channels = channels.iter().filter(|channel| channel.log == log.id);
            let tag = STREAMS | (place as u64) << LOG_BITS;
            Home::open(log.id, tag, &log.store, domain, |of| named.get(&(log.id, of)).cloned(), channels)
        };
        let homes = logs.iter().enumerate().map(home).collect();
        let domain_api = domain.map(|domain| format!("$JS.{domain}.API.").into_bytes());
        let (catalog, cluster) = central.unzip();
        Self {
            server,
            places,
            shard,
            homes,
            catalog,
            cluster,
            domain_api,
            scopes: AccountMap::default(),
            last_ack: None,
            audits: Audits::default(),
            requests: RequestQueue::default(),
            claims: Claims::default(),
            recent: RecentRequests::default(),
            purges: AccountPurges::default(),
            // Forked from the thread's, so that `fastrand::seed` decides it.
            random: fastrand::Rng::new(),
            uncommitted: Uncommitted::default(),
            unreported: Vec::new(),
            new_pauses: Vec::new(),
            early_relays: Vec::new(),
        }
    }

    /// Takes over what the configuration says of accounts.
    pub(crate) fn configured(&mut self, env: &mut ShardEnv<'_>, config: &shard::Config) {
        self.server.id.clone_from(&config.info.server_id);
        self.server.name.clone_from(&config.info.server_name);
        self.server.max_payload = config.max_payload;
        self.server.has_scoped_acks = config.has_scoped_acks;
        self.server.system_account = config.access.system_account();
        self.server.budget = config.budget.clone();
        if std::mem::replace(&mut self.server.policies, config.policies.clone()) != config.policies {
            for (home, log) in self.homes.iter_mut().zip(&mut *env.logs) {
                home.apply_policies(context!(self, env, log));
            }
        }
        self.raise_limits(env.logs, config);
        env.logs.iter_mut().for_each(|log| log.groups.announce_handovers());
        let changes =
            self.server.accounts.learn(env.now.tick(), &config.access, self.server.membership.mode == Mode::Clustered);
        if let Some(cluster) =
            self.cluster.as_mut().filter(|_| changes.has_other_options || !changes.switched.is_empty())
        {
            cluster.configured(&self.server, config, changes.switched);
        }
        for &account in &changes.retired {
            env.out.unwatch(account, audit::SUBJECT);
            self.audits.forget(account);
            self.homes.iter_mut().for_each(|home| home.streams.forget_account(account));
        }
        self.scopes.retain(|account, _| !config.access.is_retired(account));
        for &account in &changes.accounts {
            if self.scopes.get(account).is_some() {
                continue;
            }
            let facts = config.access.account(account);
            self.scopes.insert(account, (!facts.is_system).then(Scope::default));
            if facts.is_system {
                for prefix in [API].into_iter().chain(self.domain_api.as_deref()) {
                    let pattern = [prefix, account_purge::PATTERN].concat();
                    env.out.subscribe(&Subscription { account, pattern, tag: ACCOUNT_PURGES, of_own_shard: true });
                }
                if self.cluster.is_some() {
                    cluster::listen_for_lookups(&self.server, account, env.out);
                }
                continue;
            }
            env.out.watch(account, audit::SUBJECT);
            self.audits.interest_changed(account, audit::SUBJECT);
        }
        self.serve_accounts(env, &changes.accounts);
        self.homes.iter_mut().for_each(|home| home.consumers.close_revoked_pulls(&config.access));
        for (source, said) in std::mem::take(&mut self.early_relays) {
            self.relayed(env, source, &said);
        }
    }

    /// Takes the server's limits where a reload has raised them.
    fn raise_limits(&mut self, logs: &mut [SharedLog], config: &shard::Config) {
        if self.server.options.max_memory < config.max_memory_store {
            Arc::make_mut(&mut self.server.options).max_memory = config.max_memory_store;
        }
        if let Some(bytes) = config.max_file_store.filter(|bytes| self.server.options.max_storage < Some(*bytes)) {
            Arc::make_mut(&mut self.server.options).max_storage = Some(bytes);
            logs.iter_mut().for_each(|log| log.store.set_quota(bytes.unsigned_abs()));
        }
    }

    /// Takes the requests and serves the streams that the `changed` accounts and the server's mode call for.
    fn serve_accounts(&mut self, env: &mut ShardEnv<'_>, changed: &[AccountNo]) {
        for &account in changed {
            let Some(scope) = &mut self.scopes[account] else { continue };
            scope.change_to(Scope::of(&self.server, account), &self.server, account, env.out);
        }
        for (home, log) in self.homes.iter_mut().zip(&mut *env.logs) {
            home.learn_accounts(context!(self, env, log), changed);
        }
    }

    fn membership_changed(&mut self, env: &mut ShardEnv<'_>, membership: Membership) {
        let former = std::mem::replace(&mut self.server.membership, membership);
        let Membership { mode, version, steering, is_unconfirmed, .. } = self.server.membership;
        env.logs.iter_mut().for_each(|log| log.groups.raise_version(env.now, &mut log.store, version));
        if let Some(steering) = steering.filter(|_| steering != former.steering) {
            env.out.control(ShardControl::SteerClock(steering));
        }
        if let Some(until) = self.server.membership.confirmation_deadline
            && Some(until) != former.confirmation_deadline
        {
            for (home, log) in self.homes.iter().zip(&mut *env.logs) {
                home.streams.assignments.await_members(&mut log.groups, until);
            }
        }
        if (mode, is_unconfirmed) != (former.mode, former.is_unconfirmed) {
            self.last_ack = None;
            self.serve_accounts(env, &Vec::from_iter(self.scopes.keys()));
        }
        if former.version < ClusterVersion::DEFINITIONS && version >= ClusterVersion::DEFINITIONS {
            for (home, log) in self.homes.iter_mut().zip(&mut *env.logs) {
                home.streams.read_all_definitions(context!(self, env, log));
            }
        }
        if mode == Mode::Clustered && former.mode != mode {
            cluster::offer(env.out, known_streams(&self.server.options, env.logs).iter().map(|known| &known.stream));
        }
    }

    /// Something has happened to the replica of a stream in the log at `place`.
    pub(super) fn stream_event(&mut self, env: &mut ShardEnv<'_>, place: usize, event: Event) {
        self.last_ack = None;
        self.homes[place].group_event(context!(self, env, env.logs[place]), event);
    }

    /// Where a stream is at home.
    #[inline]
    fn place_of(&self, account: AccountNo, stream: &[u8]) -> (u16, LogId) {
        let name = self.server.accounts.get(account).map(|account| &*account.name).unwrap_or_default();
        self.places.of_key(place_key(&self.server.options, name, stream))
    }

    fn home(&self, log: LogId) -> Option<usize> {
        self.homes.iter().position(|home| home.log() == log)
    }

    /// Takes a message.
    #[inline]
    pub(crate) fn message(&mut self, env: &mut ShardEnv<'_>, mail: &ServiceMessage<'_>) {
        self.take(env, mail, Hop::First);
    }

    /// Takes messages of one subscription.
    pub(crate) fn messages(&mut self, env: &mut ShardEnv<'_>, tag: u64, mails: &[ServiceMessage<'_>]) {
        if tag & (STREAMS | OF_LEADER | COPIES) == STREAMS
            && let (place, Some(of)) = stream_of(tag)
            && let Some(home) = self.homes.get_mut(place).filter(|home| !home.forwarding.has_handovers())
            && mails.iter().all(|&ServiceMessage { source, subject, .. }| {
                source.purpose_in_cluster().is_none()
                    && !self.server.fences.may_predate(source, || home.streams.fence_of_subject(of, subject))
            })
        {
            return home.publish_all(context!(self, env, env.logs[place]), of, mails);
        }
        mails.iter().for_each(|mail| self.message(env, mail));
    }

    #[inline]
    fn take(&mut self, env: &mut ShardEnv<'_>, mail: &ServiceMessage<'_>, hop: Hop) {
        let ServiceMessage { account, tag, source, subject, reply, headers, payload, .. } = *mail;
        if tag & STREAMS != 0 {
            let (place, of) = stream_of(tag);
            let (Some(home), Some(of)) = (self.homes.get_mut(place), of) else { return };
            let context = context!(self, env, env.logs[place]);
            if tag & (OF_LEADER | COPIES) == COPIES {
                return home.copied(context, of, mail);
            }
            let kept = || Kept::of_message(tag & (OF_LEADER | KINDS), mail);
            if home.forwarding.has_handovers()
                && !hop.is_released()
                && home.forwarding.keep(&home.streams, &self.server, of, source, kept)
            {
                return;
            }
            if !hop.is_released()
                && self.server.fences.may_predate(source, || home.streams.fence_of_subject(of, subject))
            {
                return context.out.refuse(account, source, subject, reply);
            }
            if tag & OF_LEADER == 0 {
                if source.purpose_in_cluster().is_none_or(|purpose| home.streams.stores_from_server(of, purpose, mail))
                {
                    home.publish(context, of, mail);
                }
                return;
            }
        }
        let tag = if tag & OF_LEADER == 0 { tag } else { tag & KINDS };
        if !source.may_request() || tag == ACKS && self.acknowledge_usual(env, account, [subject, reply, payload]) {
            return;
        }
        let path = mail
            .return_path()
            .map(|path| serde_json::to_vec(&path).expect("plain strings and numbers always serialise"));
        let edge = mail.leaf_cluster().filter(|cluster| self.server.membership.edges.contains(*cluster));
        let cluster = edge.or_else(|| mail.client_cluster()).unwrap_or_default().as_bytes();
        let path = path.as_deref().unwrap_or_default();
        let passed =
            Passed { account, subject, reply, path, cluster, headers, payload, id: mail.request, names_domain: false };
        if tag == REQUESTS || tag == cluster::TAG {
            let of_domain = self.domain_api.as_deref().and_then(|prefix| subject.strip_prefix(prefix));
            if let Some(call) = of_domain.filter(|call| BUCKETS.iter().any(|bucket| call.starts_with(bucket))) {
                // A value for a bucket is a publish and no request, whatever a mirror's API prefix says.
                let purpose = source.purpose_in_cluster().unwrap_or(Purpose::Publication);
                let [header_bytes, payload_bytes] = [headers, payload].map(<[u8]>::len);
                let letter = Letter { reply, header_bytes, payload_bytes, purpose, ..Letter::to(account, call) };
                return env.out.post(&letter, |bytes| bytes.extend([headers, payload].concat()));
            }
            let renamed = of_domain.map(|call| [API, call].concat());
            let passed =
                Passed { subject: renamed.as_deref().unwrap_or(subject), names_domain: renamed.is_some(), ..passed };
            if tag == cluster::TAG {
                self.with_cluster(env, |cluster, context| cluster.message(context, source, passed));
                return;
            }
            if renamed.as_deref().is_some_and(|call| Call::parse(call).is_none()) {
                // Nothing else is there under the name of a domain.
                return env.out.refuse(account, source, subject, reply);
            }
            self.request(env, source, passed, Hop::First);
        } else if tag == ACCOUNT_PURGES {
            env.out.relay(Some(CATALOG), source, |bytes| RelayMessage::PurgeRequest(passed).encode(bytes));
        } else {
            self.acknowledge(env, source, passed, Hop::First);
        }
    }

    /// Takes a traced publish to a stream, or only says what would become of it. `None` for all other messages, with
    /// which nothing is done.
    pub(crate) fn traced(
        &mut self,
        env: &mut ShardEnv<'_>,
        mail: &ServiceMessage<'_>,
        is_only: bool,
    ) -> Option<StreamOutcome> {
        let is_publish = mail.tag & (STREAMS | OF_LEADER | COPIES) == STREAMS;
        let (place, of) = is_publish.then(|| stream_of(mail.tag))?;
        let home = self.homes.get_mut(place)?;
        let mut outcome = home.streams.foresee(context!(self, env, env.logs[place]), of?, mail)?;
        if !is_only {
            self.homes[place].publishing.take_refusal();
            self.message(env, mail);
            outcome.error = self.homes[place].publishing.take_refusal();
        }
        outcome.subject.take_if(|_| outcome.error.is_some());
        Some(outcome)
    }

    /// Takes what another shard's instance has said, or this one's to itself.
    pub(crate) fn relayed(&mut self, env: &mut ShardEnv<'_>, source: Source, said: &[u8]) {
        match RelayMessage::decode(said) {
            None => {}
            Some(message) if self.is_early(&message) => self.early_relays.push((source, said.into())),
            Some(RelayMessage::Request(passed)) => self.request(env, source, passed, Hop::Last),
            Some(RelayMessage::Ack(it))
                if self.acknowledge_usual(env, it.account, [it.subject, it.reply, it.payload]) => {}
            Some(RelayMessage::Ack(passed)) => self.acknowledge(env, source, passed, Hop::Last),
            Some(RelayMessage::Orphan(passed)) => self.find_mirror(env, source, passed),
            Some(RelayMessage::ForOrigin { mirror, passed }) => {
                self.answer_for_origin(env, source, mirror, passed);
            }
            Some(RelayMessage::ForFollower { number, passed }) => self.answer_as_follower(env, source, number, passed),
            Some(RelayMessage::Command(change, command)) => self.command(env, change, *command),
            Some(RelayMessage::Committed(change @ Change::Decision { .. })) => {
                self.uncommitted.committed(env.out, change)
            }
            Some(RelayMessage::Committed(change)) => self.cluster.iter_mut().for_each(|it| it.committed(change)),
            Some(RelayMessage::Abandoned(abandoned)) => {
                if let Some(catalog) = &mut self.catalog {
                    catalog.abandoned(office!(self, env), *abandoned);
                }
            }
            Some(RelayMessage::Channel(news)) => {
                if let Some(catalog) = &mut self.catalog {
                    catalog.channel_changed(office!(self, env), *news);
                }
            }
            Some(RelayMessage::PurgeRequest(passed)) if self.server.membership.mode != Mode::Standalone => {
                self.with_cluster(env, |cluster, context| cluster.purge_account(context, source, passed));
            }
            Some(RelayMessage::PurgeRequest(passed)) => {
                if let Some(catalog) = &mut self.catalog {
                    self.purges.begin(office!(self, env), catalog, passed);
                }
            }
            Some(RelayMessage::Purge { number, account }) => {
                let homes = self.homes.iter_mut().zip(&mut *env.logs);
                let by_log = homes.map(|(home, log)| home.purge_account(context!(self, env, log), account));
                self.purges.await_flush(number, by_log.collect());
            }
            Some(RelayMessage::Unled(passed)) if self.server.membership.mode == Mode::Standalone => {
                self.request(env, source, passed, Hop::First);
            }
            Some(RelayMessage::Unled(passed)) => self.unled(env, source, passed),
            Some(RelayMessage::ForOtherParts(passed)) => {
                self.with_cluster(env, |cluster, context| cluster.send_to_other_parts(context, source, passed));
            }
            Some(RelayMessage::Home(report)) => {
                self.with_cluster(env, |cluster, context| cluster.reported(context, report));
            }
            Some(RelayMessage::Frame { from, frame }) => self.frame(env, from, frame),
            Some(
                RelayMessage::Answered { number, answer }
                | RelayMessage::Described { gather: number, info: answer, .. },
            ) if cluster::is_question(number) => {
                self.cluster.iter_mut().for_each(|cluster| cluster.answered(number, answer, env.out));
            }
            Some(RelayMessage::Answered { number, answer }) if update_barriers::is_barrier(number) => {
                self.requests.end_barrier(number, answer == update_barriers::PASSED);
            }
            Some(RelayMessage::Audit(described)) => match described.request {
                Some(request) => _ = self.with_cluster(env, |it, context| it.described(context, request, described)),
                None => described.publish(&self.server, env.out),
            },
            Some(RelayMessage::Membership(membership)) => self.membership_changed(env, *membership),
            Some(RelayMessage::FenceRaised) => self.server.fences.ping_routes(env.out),
            Some(RelayMessage::Route(progress)) => self.server.fences.learn(progress),
            Some(RelayMessage::Claims(claims)) => _ = self.claims.add(env.now.tick(), claims),
            Some(RelayMessage::Handover(number, news)) => self.handover_news(env, number, news),
            Some(RelayMessage::ResumePulls(changes)) => env.out.control(ShardControl::ResumePulls(changes)),
            Some(RelayMessage::Mirror(change)) => self.server.alternates.replace(*change),
            Some(RelayMessage::Number(change)) => self.server.stream_numbers.apply(change),
            Some(RelayMessage::Purged { number }) => self.purges.shard_done(office!(self, env), number),
            Some(RelayMessage::Answered { number, answer }) => {
                self.audits.answered(env.now, &self.server, number, answer, env.out);
            }
            Some(RelayMessage::Described { gather, index, info }) => {
                if let Some(catalog) = &mut self.catalog {
                    catalog.described(office!(self, env), gather, index, info);
                }
            }
        }
    }

    /// Whether a relay has to wait for a reload, which its sender has had and this shard is about to have. What the
    /// catalog orders stays in its order.
    fn is_early(&self, message: &RelayMessage<'_>) -> bool {
        let is_of_catalog = matches!(message, RelayMessage::Command(..) | RelayMessage::Purge { .. });
        message.account().is_some_and(|account| self.server.accounts.is_to_come(account))
            || is_of_catalog && !self.early_relays.is_empty()
    }

    /// A message is wanted of a stream that is not there: of the catalog's shard.
    fn find_mirror(&mut self, env: &mut ShardEnv<'_>, source: Source, passed: Passed<'_>) {
        let Passed { account, subject, reply, .. } = passed;
        let origin = match Call::parse(subject) {
            Some(Call::DirectGet { stream, .. }) => stream,
            _ => return,
        };
        let name = self.server.accounts.get(account).map(|account| account.name.clone()).unwrap_or_default();
        let mirror = self.catalog.as_ref().and_then(|catalog| catalog.mirror_of(&name, origin));
        let Some(mirror) = mirror.map(str::to_owned) else { return env.out.refuse(account, source, subject, reply) };
        let (shard, _) = self.place_of(account, mirror.as_bytes());
        if shard == self.shard {
            return self.answer_for_origin(env, source, &mirror, passed);
        }
        env.out.relay(Some(shard), source, |bytes| RelayMessage::ForOrigin { mirror: &mirror, passed }.encode(bytes));
    }

    /// A mirror gives messages out in the place of its origin.
    fn answer_for_origin(&mut self, env: &mut ShardEnv<'_>, source: Source, mirror: &str, passed: Passed<'_>) {
        let Passed { account, subject, reply, payload, .. } = passed;
        let (_, log) = self.place_of(account, mirror.as_bytes());
        let Some(call @ Call::DirectGet { subject: of, .. }) = Call::parse(subject) else { return };
        let Some(place) = self.home(log) else { return env.out.refuse(account, source, subject, reply) };
        let requester = Requester::of(account, reply, &call);
        let mirror = self.homes[place].streams.direct_stream(account, mirror, true);
        let context = context!(self, env, env.logs[place]);
        match mirror {
            Some(mirror) => self.homes[place].asked_directly(context, source, requester, mirror, of, payload),
            None => context.out.refuse(account, source, subject, reply),
        }
    }

    /// A replica without a leader gives out what it has.
    fn answer_as_follower(&mut self, env: &mut ShardEnv<'_>, source: Source, number: u64, passed: Passed<'_>) {
        let Passed { account, subject, reply, payload, .. } = passed;
        let Some(call @ Call::DirectGet { subject: wanted, .. }) = Call::parse(subject) else { return };
        for (home, log) in self.homes.iter_mut().zip(&mut *env.logs) {
            let context = context!(self, env, log);
            if let Some(of) = home.streams.assignments.leaderless_replica(context, number) {
                return home.asked_directly(context, source, Requester::of(account, reply, &call), of, wanted, payload);
            }
        }
        env.out.refuse(account, source, subject, reply);
    }

    /// Channels of NATS Streaming have come or gone in the log at that place.
    pub(crate) fn channels_changed(&mut self, env: &mut ShardEnv<'_>, place: usize, changes: Vec<ChannelChange>) {
        if self.server.options.serves_channels {
            let context = context!(self, env, env.logs[place]);
            changes.into_iter().for_each(|change| self.homes[place].channel_changed(context, change));
        }
    }

    fn command(&mut self, env: &mut ShardEnv<'_>, change: Option<Change>, command: Command) {
        let (_, log) = self.places.of_key(command.place_key(&self.server));
        let place = self.home(log).expect("the catalog sends commands to the shard of the log");
        let is_new = command.is_for_new_stream();
        let pending = self.homes[place].hear(context!(self, env, env.logs[place]), command);
        if is_new {
            self.places.arrived(env.now.tick(), &env.logs[place]);
        }
        self.unreported.extend(change.map(|change| (change, place, pending)));
    }

    /// Tells the catalog which of its changes are committed.
    fn report_commits(&mut self, logs: &[SharedLog], out: &mut Outbox) {
        let is_committed = |(_, place, pending): &mut (Change, usize, Pending)| {
            pending.is_none() || logs[*place].proof.is_some_and(|proof| proof.covers(*pending))
        };
        for (change, ..) in self.unreported.extract_if(.., is_committed) {
            let report = RelayMessage::Committed(change);
            out.relay(Some(CATALOG), Source::of_service(CATALOG), |bytes| report.encode(bytes));
        }
    }

    /// Takes the usual acknowledgement, which expects no answer and is for the same consumer as the last one. Returns whether
    /// it was one.
    #[inline]
    fn acknowledge_usual(
        &self,
        env: &mut ShardEnv<'_>,
        account: AccountNo,
        [subject, reply, payload]: [&[u8]; 3],
    ) -> bool {
        if matches!(payload, b"" | b"+ACK")
            && reply.is_empty()
            && let Some(last) = self.last_ack.as_ref().filter(|last| last.account == account)
            && let Some(numbers) = subject.strip_prefix(&*last.head)
            && let Some(seq) = AckSubject::seq_behind_consumer(numbers)
            && last.renumbered_at.is_none_or(|at| AckSubject::time_behind_consumer(numbers) >= Some(at))
        {
            let acknowledge = |consumer: &mut Consumer| consumer.ack(env.now.tick(), seq);
            return env.logs[last.home].store.with_consumer(last.consumer, acknowledge).is_some();
        }
        false
    }

    /// Any acknowledgement, or an answer to flow control.
    fn acknowledge(&mut self, env: &mut ShardEnv<'_>, source: Source, passed: Passed<'_>, hop: Hop) {
        let Passed { account, subject, reply, headers, .. } = passed;
        let flow = AckSubject::parse_flow_control(subject);
        let Some(ack) = flow.or_else(|| AckSubject::parse(subject)) else { return };
        if self.server.is_from_deleted_copy(headers) {
            return;
        }
        let domain = self.server.options.domain.as_deref();
        if !self.server.accounts.get(account).is_some_and(|known| ack.is_addressed_to(domain, &known.name)) {
            return env.out.refuse(account, source, subject, reply);
        }
        let (shard, log) = self.place_of(account, ack.stream);
        if shard != self.shard && hop == Hop::First {
            return env.out.relay(Some(shard), source, |bytes| RelayMessage::Ack(passed).encode(bytes));
        }
        let Some(place) = self.home(log) else { return env.out.refuse(account, source, subject, reply) };
        let (home, context) = (&mut self.homes[place], context!(self, env, env.logs[place]));
        let key = home.streams.find(account, ack.stream).and_then(|of| home.streams.find_consumer(of, ack.consumer));
        let is_wanted = |key: &ConsumerKey| flow.is_some() || home.consumers.takes_acks(*key);
        let Some(consumer) = key.filter(is_wanted) else { return context.out.refuse(account, source, subject, reply) };
        if flow.is_some() {
            return home.consumers.flow_answered(context, consumer, subject, headers);
        }
        home.consumer_handler().acknowledged(context, consumer, source, &ack, passed);
        // An empty mirror may be about to number its messages anew.
        let is_usual = home.consumers.is_acknowledged_plainly(consumer) && context.store.has_stored(consumer.stream);
        let (head, renumbered_at) =
            (subject[..ack.head_bytes].into(), home.consumers.renumbered_at(&home.streams, consumer));
        self.last_ack = is_usual.then_some(AckPlace { account, head, home: place, consumer, renumbered_at });
    }

    /// A request.
    fn request(&mut self, env: &mut ShardEnv<'_>, source: Source, passed: Passed<'_>, hop: Hop) {
        let Passed { account, subject, reply, .. } = passed;
        let Some(call) = Call::parse(subject) else { return };
        if self.server.accounts.is_answered_elsewhere(account, subject) {
            return;
        }
        if self.server.accounts.is_answered_elsewhere(account, ACCOUNT_INFO) {
            // All that the account has of JetStream is what it imports.
            return env.out.refuse(account, source, subject, reply);
        }
        if !matches!(call, Call::DeleteConsumer { .. }) && self.server.is_from_deleted_copy(passed.headers) {
            return;
        }
        let place = call.at_home_of().map(|stream| self.place_of(account, stream.as_bytes()));
        let shard = if hop != Hop::First { self.shard } else { place.map_or(CATALOG, |(shard, _)| shard) };
        let is_for_messages = call.is_for_messages();
        // It comes here first, if it has come from a client of this shard or from the former leader.
        let is_first = hop != Hop::Last && source.shard == self.shard && !is_for_messages;
        let note = || self.audits.note(&self.server, Request { source, call, passed }, env.out);
        let noted = is_first.then(note).flatten();
        let passed = Passed { reply: noted.as_deref().unwrap_or(reply), ..passed };
        let reply = passed.reply;
        if shard != self.shard {
            return env.out.relay(Some(shard), source, |bytes| RelayMessage::Request(passed).encode(bytes));
        }
        let has_edges = !self.server.membership.edges.is_empty();
        if has_edges
            && !is_for_messages
            && !hop.is_released()
            && self.recent.is_duplicate(env.now.tick(), &self.server, &call, passed)
        {
            return;
        }
        if matches!(call, Call::UpdateStream(_)) && self.server.membership.mode != Mode::Standalone {
            self.with_cluster(env, |cluster, context| cluster.saw_update(context, passed));
        }
        let fingerprint =
            Fingerprint::of(&self.server, source, &call, passed).filter(|_| hop != Hop::Released { is_claimed: true });
        // A hub cannot tell the connections of its edges from those of clients.
        let may_be_copy = || self.server.fences.is_route(source) || has_edges;
        if fingerprint.is_some_and(|it| may_be_copy() && self.claims.take(env.now.tick(), it)) {
            // It may only be equal to the claimed one. Other parts judge that by their own claims.
            if shard == CATALOG {
                self.with_cluster(env, |cluster, context| cluster.send_to_other_parts(context, source, passed));
            } else if has_edges {
                env.out.relay(Some(CATALOG), source, |bytes| RelayMessage::ForOtherParts(passed).encode(bytes));
            }
            return;
        }
        // Any home can say that it does not have a stream.
        let place = place.and_then(|(_, log)| self.home(log)).unwrap_or(0);
        if let Some(home) = self.homes.get_mut(place).filter(|home| home.forwarding.has_handovers())
            && !is_for_messages
            && !hop.is_released()
            && let Some(of) =
                call.at_home_of().and_then(|stream| home.forwarding.find_in_handover(&home.streams, account, stream))
            && home.forwarding.keep(&home.streams, &self.server, of, source, || Kept::of_request(source, passed))
        {
            return;
        }
        let is_led = |stream: &str| {
            let home = &self.homes[place];
            let fence = || home.streams.fence(account, stream);
            home.leads(account, stream) && !(call.is_change() && self.server.fences.may_predate(source, fence))
        };
        if self.server.membership.mode != Mode::Standalone && !call.at_home_of().is_some_and(is_led) {
            if is_for_messages {
                return env.out.refuse(account, source, subject, reply);
            }
            if let Call::CreateConsumer { stream, .. } | Call::CreateDurable { stream, .. } = call {
                self.homes[place].streams.creation_refused(env.now.tick(), account, stream);
            }
            if shard == CATALOG {
                // In a relay it could be overtaken by later requests, or by the news that its route has passed a fence.
                return self.unled(env, source, passed);
            }
            return env.out.relay(Some(CATALOG), source, |bytes| RelayMessage::Unled(passed).encode(bytes));
        }
        fingerprint.into_iter().for_each(|request| request.claim(env.out));
        self.serve_in_turn(env, place, Request { source, call, passed });
    }

    /// Takes a request of a cluster that no home of this server answers.
    fn unled(&mut self, env: &mut ShardEnv<'_>, source: Source, passed: Passed<'_>) {
        let Some(call) = Call::parse(passed.subject) else { return };
        if self.with_cluster(env, |cluster, context| cluster.unled(context, source, call, passed)) != Some(true) {
            return;
        }
        if call.at_home_of().is_none() {
            return self.serve_in_turn(env, 0, Request { source, call, passed });
        }
        self.server.accounts.count_request(passed.account);
        self.with_cluster(env, |cluster, context| cluster.decide(context, call, passed));
    }

    /// Answers a request. `place` is that of its stream's home; any for the catalog.
    fn serve(&mut self, env: &mut ShardEnv<'_>, place: usize, request: Request<'_>) {
        let Request { call, passed: passed @ Passed { account, reply, headers, payload, .. }, .. } = request;
        let Some(log) = env.logs.get_mut(place) else { return };
        let context = context!(self, env, log);
        if call.is_for_messages() {
            if is_too_new(headers) {
                return status(context.out, account, reply, "412 Required Api Level", "");
            }
            return self.homes[place].request(context, request);
        }
        self.server.accounts.count_request(account);
        let requester = Requester::of(account, reply, &call);
        if let Some(error) = barred(&self.server, &requester, headers) {
            refuse(context, &requester, &error);
        } else if call.at_home_of().is_some() {
            // A consumer may be about to measure its acknowledgements.
            self.last_ack.take_if(|_| call.is_change());
            self.homes[place].request(context, request);
        } else if self.server.membership.mode != Mode::Standalone {
            self.with_cluster(env, |cluster, context| cluster.decide(context, call, passed));
        } else if let Some(catalog) = &mut self.catalog {
            catalog.request(office!(self, env), call, requester, payload);
        }
    }

    /// Whoever gets the messages of a flow has much waiting.
    pub(crate) fn stalled(&mut self, now: &Clock, flow: u64) {
        let place = (flow & !STREAMS) >> LOG_BITS;
        if let Some(home) = self.homes.get_mut(place as usize) {
            home.consumer_handler().stalled(now, flow);
        }
    }

    /// A client has fallen behind with what it has asked for, has caught up, or has gone.
    pub(crate) fn set_lag(&mut self, client: u64, lag: LagState) {
        self.homes.iter_mut().for_each(|home| home.pacing.set_lag(&mut home.consumers, client, lag));
    }

    /// Something has happened to a route of this shard.
    pub(crate) fn route_changed(&self, cid: u64, event: RouteEvent, out: &mut Outbox) {
        self.server.fences.tell(self.shard, cid, event, out);
    }

    /// Somebody has begun or ceased to listen where a push consumer delivers to.
    pub(crate) fn interest_changed(&mut self, account: AccountNo, subject: &[u8]) {
        self.audits.interest_changed(account, subject);
        self.homes.iter_mut().for_each(|home| home.consumers.interest_changed(account, subject));
    }

    /// Everything that is due but for deliveries.
    pub(crate) fn turn(&mut self, env: &mut ShardEnv<'_>, around: &mut Surroundings<'_>) -> Option<Tick> {
        self.audits.look(around.interest);
        self.serve_queued(env);
        self.purges.report_flushed(env.logs, env.out);
        self.report_commits(env.logs, env.out);
        self.new_pauses.drain(..).for_each(|number| cluster::report(env.out, HomeReport::Paused(number)));
        let has_requests = self.requests.has_any_for_catalog();
        let mut deadline =
            self.with_cluster(env, |cluster, context| cluster.turn(context, around.interest, has_requests)).flatten();
        self.forward(env, around);
        for (home, log) in self.homes.iter_mut().zip(&mut *env.logs) {
            let next = home.turn(context!(self, env, log), around);
            self.last_ack.take_if(|_| home.backlogs.has_served());
            deadline = [deadline, next].into_iter().flatten().min();
        }
        cluster::report_usage(&self.server, env.out);
        deadline
    }

    /// Whether there is something to do at once, after what the stores have given out.
    pub(crate) fn goes_on(&self, now: Tick, logs: &mut [SharedLog], due: Due) -> Due {
        let forwarding = self.homes.iter().filter_map(|home| home.forwarding.due(now)).min();
        let again = due.again
            || !self.requests.is_empty()
            || forwarding.is_some_and(|due| due <= now)
            || self.cluster.as_ref().is_some_and(|cluster| cluster.goes_on(&logs[0]));
        let deadlines = [due.deadline, forwarding, self.requests.deadline()];
        let deadline = self.homes.iter().map(|home| home.consumers.pulls_due()).chain(deadlines).flatten().min();
        let mut homes = self.homes.iter().zip(logs);
        Due { again: again || homes.any(|(home, log)| home.goes_on(&mut log.store)), deadline }
    }

    /// Takes what the store of the log at that place gives out.
    pub(crate) fn outlet<'a>(&'a mut self, log: usize, now: &'a Clock) -> Outlet<'a> {
        Outlet { home: &mut self.homes[log], now, server: &self.server, random: &mut self.random }
    }

    pub(crate) fn is_clustered(&self) -> bool {
        self.server.membership.mode == Mode::Clustered
    }

    /// What makes the server unhealthy until its configuration changes.
    pub(crate) fn fault(&self) -> Option<&str> {
        self.cluster.as_ref()?.fault()
    }

    /// What the operator should mend, although the server is healthy.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.cluster.iter().flat_map(|cluster| cluster.warnings())
    }

    /// Tells what monitoring asks for.
    pub(crate) fn snapshot(&mut self, now: &Clock, logs: &mut [SharedLog], want: &JetStreamWant) -> JetStreamSnapshot {
        let cluster = self.cluster.as_ref().filter(|_| self.server.membership.mode != Mode::Standalone);
        let mut snapshot = JetStreamSnapshot {
            accounts: self.server.accounts.all().clone(),
            reserved: cluster.map(Cluster::reserved).or_else(|| self.catalog.as_ref().map(Catalog::reserved)),
            cluster: cluster.map(|cluster| cluster.snapshot(now, &self.server, &logs[0])),
            ..JetStreamSnapshot::default()
        };
        if let Some(cluster) = cluster.filter(|_| *want == JetStreamWant::Summaries(None)) {
            snapshot.summaries.leaderless = cluster.leaderless();
        }
        // Nothing is answered here.
        let env = ShardEnv { now, logs, out: &mut Outbox::default() };
        for (home, log) in self.homes.iter().zip(env.logs) {
            let context = context!(self, env, log);
            match want {
                JetStreamWant::Accounts => {}
                JetStreamWant::Find(sought) => home.inspector().look_for(context, sought, &mut snapshot),
                JetStreamWant::List(want) => home.inspector().list(context, want, &mut snapshot),
                JetStreamWant::Summaries(after) => {
                    home.inspector().summarize(context, after.as_deref(), &mut snapshot.summaries)
                }
            }
        }
        snapshot
    }

    /// Adds what waits outside of the stores.
    pub(crate) fn add_memory(&self, figures: &mut Figures) {
        self.homes.iter().for_each(|home| home.add_memory(figures));
    }

    /// The clients are about to be closed.
    pub(crate) fn announce_shutdown(&mut self) {
        self.homes.iter_mut().for_each(|home| home.consumers.hold_no_more());
        self.homes.iter_mut().for_each(|home| home.backlogs.defer_no_more());
    }

    pub(crate) fn rest(&mut self) {
        self.homes.iter_mut().for_each(Home::rest);
    }
}
