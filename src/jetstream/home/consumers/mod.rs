//! Consumers come, change and go, and say how far they are.

mod acks;
pub(super) mod archived;
mod attempts;
mod copiers;
pub(super) mod dead_letters;
pub(super) mod delivery;
pub(super) mod held;
pub(super) mod pause;
pub(super) mod pins;
pub(super) mod pull;
pub(super) mod pull_totals;
pub(super) mod push;
mod queues;
mod reply_template;
pub(super) mod resets;
pub(super) mod shared_pulls;
pub(super) mod start;
pub(super) mod tenures;
mod term_details;
pub(super) mod ties;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use foldhash::fast::RandomState;

use self::archived::await_first_client;
use self::dead_letters::Movers;
use self::held::HeldDeliveries;
use self::pause::remaining;
use self::pins::Pin;
use self::pull::PullInbox;
use self::pull_totals::PullTotals;
use self::push::Push;
use self::queues::Queues;
use self::reply_template::ReplyTemplate;
use self::shared_pulls::SharedPulls;
use self::start::StartSearch;
use self::tenures::Tenures;
use self::ties::Ties;
use super::definitions::Answer;
use super::notes::LastingNotes;
use super::quota::memory_of_record;
use super::requests::{Request, Served, WaitingRequest};
use super::scans::Lane;
use super::table::Streams;
use super::{Agenda, Context, Home, Requester, Task, Timer, Timers};
use crate::auth::AccountNo;
use crate::auth::accounts::load::MemoryCharge;
use crate::base::clock::{Clock, Tick, Time};
use crate::base::{version, work};
use crate::jetstream::accounts::tier_name;
use crate::jetstream::advisories;
use crate::jetstream::advisories::{Advisory, ConsumerAction, ConsumerEvent};
use crate::jetstream::api::answers::{ConsumerInfo, ConsumerList, ConsumerNames, Page, SequencePair};
use crate::jetstream::api::config::consumer::{AckPolicy, ConsumerConfig, DeliverPolicy};
use crate::jetstream::api::config::consumer_rules::{ConsumerCeilings, SERVER_LEVEL, SERVER_VERSION};
use crate::jetstream::api::config::refuse_if;
use crate::jetstream::api::config::stream::{RetentionPolicy, StreamConfig};
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::requests::{Action, ConsumerPageRequest, CreateConsumerRequest};
use crate::jetstream::api::subjects::{CONSUMER_CREATED, Call};
use crate::jetstream::api::time::WireTime;
use crate::jetstream::cluster::Mode;
use crate::jetstream::config_growth::Allowance;
use crate::jetstream::home::pacing::Receivers;
use crate::jetstream::listening::ack_scope;
use crate::jetstream::records::ConsumerRecord;
use crate::jetstream::{API_LEVEL, Server};
use crate::shard::service::{Letter, Surroundings};
use crate::storage::consumer::{self, Origin};
use crate::storage::log::{Pending, StreamId};
use crate::storage::store::{Barrier, ConsumerKey, Store};
use crate::storage::stream::Durability;

const NAMES_PER_PAGE: usize = 1024;
const CONSUMERS_PER_PAGE: usize = 256;
/// Characters of a name that the server gives.
const NAME_CHARS: usize = 8;
/// The largest record of a copier's consumer that may move however full the disk is.
const COPIER_BYTES_MAX: usize = 4 << 10;

/// The open consumers of one home. Each is in `flows`, and each push consumer in `bound`. The lists may name some that are gone.
#[derive(Debug, Default)]
pub(in crate::jetstream) struct Consumers {
    entries: HashMap<ConsumerKey, Box<ConsumerEntry>, RandomState>,
    /// By the flow that their messages are of.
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
    pub(in crate::jetstream) tenures: Tenures,
    pub(super) held: HeldDeliveries,
    pub(super) queues: Queues,
    pub(super) ties: Ties,
    pulls: SharedPulls,
    pull_totals: PullTotals,
    updates_without_room: Allowance,
    /// Counts turns: whether a client is still there is asked once in each.
    turn: u64,
    reply: ReplyTemplate,
}

/// Serves the requests about consumers, and makes the changes that concern both a consumer and the entry of its stream.
pub(in crate::jetstream) struct ConsumerHandler<'a> {
    pub(super) consumers: &'a mut Consumers,
    pub(super) streams: &'a mut Streams,
    pub(super) agenda: &'a mut Agenda,
}

/// The open consumers of one stream. Only the [`ConsumerHandler`] changes it, together with [`Consumers`].
#[derive(Debug, Default)]
pub(super) struct ConsumerIndex {
    numbers: HashMap<Box<[u8]>, u32, RandomState>,
    /// How many of them make copies: no limit counts them.
    copiers: usize,
    listed: usize,
}

impl ConsumerIndex {
    #[inline]
    pub(super) fn find(&self, name: &[u8]) -> Option<u32> {
        self.numbers.get(name).copied()
    }

    pub(super) fn keys(&self, stream: StreamId) -> impl Iterator<Item = ConsumerKey> {
        self.numbers.values().map(move |&number| ConsumerKey { stream, number })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    /// How many of them clients see.
    pub(super) fn listed(&self) -> usize {
        self.listed
    }
}

/// A consumer.
#[derive(Debug)]
pub(in crate::jetstream) struct ConsumerEntry {
    pub(super) account: AccountNo,
    pub(super) stream: Arc<str>,
    /// The tier that it is counted in.
    replicas: usize,
    pub(super) name: Arc<str>,
    pub(super) config: Arc<ConsumerConfig>,
    pub(super) created: Time,
    /// The number at which it has begun; 0 if it was restored or is from before a restart.
    first_seq: u64,
    /// What the subjects for acknowledgements begin with.
    pub(super) ack_head: Box<[u8]>,
    /// Its messages are of this flow.
    pub(super) flow: u64,
    /// Its receiver has much waiting: nothing is sent before.
    pub(super) held_until: Option<Tick>,
    pub(super) receivers: Receivers,
    /// Its deliveries are [held], and the number of the batch that has the last one.
    commits_deliveries: bool,
    last_batch: u64,
    /// Where messages go that nobody asks for.
    pub(super) push: Option<Box<Push>>,
    /// Who has asked for messages, by the engine's number.
    pub(super) requests: BTreeMap<u64, PullInbox>,
    /// The client that gets all messages.
    pub(super) pin: Option<Pin>,
    /// When the timer for the end of its pause is due, and that end.
    end_of_pause: Option<(Tick, Time)>,
    memory: MemoryCharge,
    /// For its unacknowledged messages.
    ledger_memory: MemoryCharge,
    /// The request that has made it, while the answer waits for its count and a repetition would change nothing.
    creation: Option<Box<WaitingRequest>>,
}

/// A request to create or update a consumer, which may have to wait.
#[derive(Debug)]
pub(super) struct Creation {
    pub(super) requester: Requester,
    pub(super) of: StreamId,
    name: String,
    config: ConsumerConfig,
    action: Action,
    start: StartSearch,
    /// If it has to scan for that.
    scanning: Option<Arc<()>>,
    /// For the next leader, if a handover comes in between.
    pub(super) request: WaitingRequest,
}

impl Creation {
    pub(super) fn lane(&self) -> Option<Lane> {
        self.scanning.is_some().then_some(Lane::Listings(self.requester.account))
    }
}

impl ConsumerEntry {
    /// `scope` stands before the stream in the subjects of acknowledgements and flow control.
    pub(super) fn new(
        account: AccountNo,
        scope: &str,
        stream: &StreamConfig,
        name: &str,
        config: ConsumerConfig,
        created: Time,
        flow: u64,
    ) -> Box<Self> {
        let push = config.is_push().then(|| Box::new(Push::new(&config)));
        Box::new(Self {
            account,
            stream: stream.name.as_str().into(),
            replicas: config.replicas(stream.replicas()),
            name: name.into(),
            config: Arc::new(config),
            created,
            first_seq: 0,
            ack_head: format!("$JS.ACK.{scope}{}.{name}.", stream.name).into_bytes().into(),
            flow,
            held_until: None,
            receivers: Receivers::default(),
            commits_deliveries: false,
            last_batch: 0,
            push,
            requests: BTreeMap::new(),
            pin: None,
            end_of_pause: None,
            memory: MemoryCharge::default(),
            ledger_memory: MemoryCharge::default(),
            creation: None,
        })
    }

    fn advisory(&self, now: &Clock, server: &Server, event: ConsumerEvent<'_>) -> Advisory {
        advisories::consumer(now, server, (self.account, &self.stream, &self.name), event)
    }

    fn charge(&mut self, context: &Context<'_>, key: ConsumerKey) {
        let bytes = memory_of_record(context.store.consumer_meta(key));
        self.memory.set(bytes, || context.server.accounts.load(self.account));
    }

    /// Whether `config` delivers to other subscribers.
    fn is_moved_by(&self, config: &ConsumerConfig) -> bool {
        self.config.deliver_subject != config.deliver_subject || self.config.deliver_group != config.deliver_group
    }

    /// Whether it tells of some acknowledgements how long they took.
    fn measures(&self) -> bool {
        !self.config.sample_freq.is_empty() && self.config.ack_policy == AckPolicy::Explicit
    }

    /// Whether it does so for the next one: of a hundred for as many as its configuration says.
    pub(super) fn measures_next(&self, random: &mut fastrand::Rng) -> bool {
        let percent = || self.config.sample_freq.trim_end_matches('%').parse::<u32>().unwrap_or(0);
        self.measures() && random.u32(0..100) < percent()
    }
}

fn ceilings(server: &Server, account: AccountNo, stream: &StreamConfig) -> ConsumerCeilings {
    let of_account = server.accounts.limits_for(account, stream.replicas()).map(|limits| limits.max_ack_pending);
    let limits = [server.options.max_ack_pending, of_account.filter(|max| *max > 0)];
    ConsumerCeilings {
        max_ack_pending: limits.into_iter().flatten().min(),
        max_request_batch: server.options.max_request_batch,
    }
}

/// Whether a stream that has `count` consumers with the configurations `others` may get a `new` one. The limit of the account is one
/// for each stream and tier. That of the server counts where neither it nor the stream has one.
fn admits_consumer<'a>(
    server: &Server,
    account: AccountNo,
    stream: &StreamConfig,
    new: &ConsumerConfig,
    (count, others): (i64, impl Iterator<Item = &'a ConsumerConfig>),
) -> bool {
    let Some(account) = server.accounts.get(account) else { return false };
    let tier_of = |config: &ConsumerConfig| {
        let own = config.replicas(stream.replicas());
        if account.tiers.contains_key(tier_name(own)) { own } else { stream.replicas() }
    };
    let of_tier = account.limits_for(tier_of(new)).map(|limits| limits.max_consumers).filter(|max| *max > 0);
    let by_default = Some(server.options.default_max_consumers()).filter(|max| *max >= 0 && of_tier.is_none());
    let in_tier = others.filter(|other| !other.copies() && tier_of(other) == tier_of(new));
    Some(stream.max_consumers).filter(|max| *max > 0).or(by_default).is_none_or(|max| count < max)
        && of_tier.is_none_or(|max| count < max || (in_tier.count() as i64) < max)
}

/// The lower of the limits that a stream and its account have set.
pub(super) fn stated_max_consumers(server: &Server, account: AccountNo, stream: &StreamConfig) -> Option<i64> {
    let of_account = server.accounts.limits_for(account, stream.replicas()).map(|limits| limits.max_consumers);
    [Some(stream.max_consumers), of_account].into_iter().flatten().filter(|max| *max > 0).min()
}

fn random_name(random: &mut fastrand::Rng) -> String {
    std::iter::repeat_with(|| random.alphanumeric()).take(NAME_CHARS).collect()
}

/// Sets the name that a request is about, as its subject and its body say it. It stays empty if they say none.
fn take_name(call: &Call<'_>, config: &mut ConsumerConfig) -> Result<(), ApiError> {
    let (name, filter): (_, &[u8]) = match *call {
        Call::CreateDurable { name, .. } => (name, b""),
        Call::CreateConsumer { name: Some(name), filter, .. } => (name, filter),
        _ if config.is_durable() => return Err(errors::EPHEMERAL_WITH_NAME),
        _ if config.name.contains(['/', '\\']) => return Err(errors::CONSUMER_PATH),
        _ => return Ok(()),
    };
    refuse_if(name.contains(['/', '\\']), errors::CONSUMER_PATH)?;
    refuse_if(matches!(call, Call::CreateDurable { .. }) && !config.is_durable(), errors::DURABLE_NAME_NOT_SET)?;
    refuse_if(config.is_durable() && config.durable_name != name, errors::DURABLE_NAME_DIFFERS)?;
    if !filter.is_empty() {
        refuse_if(!config.filter_subjects.is_empty(), errors::FILTERS_BY_SUBJECT)?;
        refuse_if(config.filter_subject.as_bytes() != filter, errors::FILTER_DIFFERS)?;
    }
    config.name = name.to_owned();
    Ok(())
}

impl Consumers {
    pub(super) fn open(store: &Store) -> Self {
        let queues = Queues { movers: Movers::open(store), ..Queues::default() };
        Self { queues, ties: Ties::open(store), ..Self::default() }
    }

    pub(super) fn notes(&self) -> [&LastingNotes; 2] {
        [&self.queues.movers.details.notes, &self.ties.0]
    }

    pub(super) fn notes_mut(&mut self) -> [&mut LastingNotes; 2] {
        [&mut self.queues.movers.details.notes, &mut self.ties.0]
    }

    pub(super) fn contains(&self, key: ConsumerKey) -> bool {
        self.entries.contains_key(&key)
    }

    pub(super) fn get(&self, key: ConsumerKey) -> Option<&ConsumerEntry> {
        self.entries.get(&key).map(Box::as_ref)
    }

    pub(super) fn get_mut(&mut self, key: ConsumerKey) -> Option<&mut ConsumerEntry> {
        self.entries.get_mut(&key).map(Box::as_mut)
    }

    pub(super) fn of_flow_mut(&mut self, flow: u64) -> Option<&mut ConsumerEntry> {
        self.get_mut(*self.flows.get(&flow)?)
    }

    pub(super) fn begin_turn(&mut self, context: &mut Context<'_>, around: &mut Surroundings<'_>) {
        debug_assert_eq!(self.flows.len(), self.entries.len(), "each consumer has one flow");
        self.turn += 1;
        self.held.turn(context, around);
        self.pull_totals.expire(context.now.tick());
    }

    /// Those that have had nobody for too long. None while a push consumer may have a receiver and not know it.
    pub(super) fn take_inactive(&mut self) -> Vec<ConsumerKey> {
        if self.touched.is_empty() { std::mem::take(&mut self.inactive) } else { Vec::new() }
    }

    /// A [`Timer::PullCheck`] is due.
    pub(super) fn check_pulls(&mut self, timers: &mut Timers, now: Tick, key: ConsumerKey) {
        self.crowded.push(key);
        self.plan_pull_check(timers, now, key);
    }

    /// Whether a turn is due at once.
    pub(super) fn goes_on(&self) -> bool {
        !self.inactive.is_empty() || !self.touched.is_empty() || self.tenures.goes_on()
    }

    pub(super) fn rest(&mut self) {
        self.held.rest();
        self.reply = ReplyTemplate::default();
    }

    /// Whether acknowledgements of a consumer that want no answer can go straight to the store.
    #[inline]
    pub(in crate::jetstream) fn is_acknowledged_plainly(&self, key: ConsumerKey) -> bool {
        self.entries
            .get(&key)
            .is_some_and(|entry| !entry.measures() && entry.config.ack_policy != AckPolicy::FlowControl)
    }

    fn read_creation(
        &self,
        context: &mut Context<'_>,
        streams: &Streams,
        raw: Request<'_>,
    ) -> Result<Creation, ApiError> {
        let requester = raw.requester();
        let request: CreateConsumerRequest = raw.read(context.server)?;
        if request.stream_name != raw.call.at_home_of().unwrap_or_default() {
            return Err(errors::STREAM_MISMATCH);
        }
        let mut config = request.config;
        take_name(&raw.call, &mut config)?;
        if config.num_replicas > 1 && context.server.membership.mode == Mode::Standalone {
            return Err(errors::REPLICAS_NOT_SUPPORTED);
        }
        let of = raw.stream(streams)?;
        let entry = streams.get(of).ok_or(errors::STREAM_NOT_FOUND)?;
        if config.num_replicas > entry.config.num_replicas.max(1) {
            return Err(errors::REPLICAS_EXCEED_STREAM);
        }
        context.server.accounts.limits_for(requester.account, entry.config.replicas()).ok_or(errors::NO_TIER)?;
        if config.copies() {
            copiers::adapt(&mut config, entry, raw.passed.headers, context.random)?;
        }
        let ceilings = ceilings(context.server, requester.account, &streams[of].config);
        let known = streams.find_consumer(of, config.name.as_bytes());
        let before = known.and_then(|key| self.entries.get(&key)).map(|known| &*known.config);
        let config = config.checked(&entry.config, before, &ceilings, request.pedantic)?;
        let name = if config.name.is_empty() { random_name(context.random) } else { config.name.clone() };
        let (server, names) = (context.server, [&*entry.account_name, &entry.config.name, &name]);
        config
            .check_queue_settings(before, (&server.policies, server.knows_queues()), names)
            .map_err(ApiError::consumer)?;
        Ok(Creation {
            requester,
            of,
            name,
            config,
            action: request.action,
            start: StartSearch::default(),
            scanning: None,
            request: WaitingRequest::new(raw),
        })
    }

    /// Checks a request against the stream's other consumers, and returns the one that it updates.
    fn check_against_others(
        &self,
        streams: &Streams,
        server: &Server,
        creation: &Creation,
    ) -> Result<Option<ConsumerKey>, ApiError> {
        let Creation { requester, of, name, config, action, .. } = creation;
        let entry = streams.get(*of).filter(|entry| entry.account.is_some()).ok_or(errors::STREAM_NOT_FOUND)?;
        let known = streams.find_consumer(*of, name.as_bytes());
        let others = || {
            let keys = entry.consumers.keys(*of);
            keys.filter(|key| known != Some(*key)).filter_map(|key| Some(&*self.entries.get(&key)?.config))
        };
        if known.is_none() && *action == Action::Update {
            return Err(errors::CONSUMER_MISSING);
        }
        // What no update may change has an error of its own.
        if !config.copies() && known.is_some_and(|key| self.entries[&key].config.check_update(config).is_err()) {
            return Ok(known);
        }
        if known.is_none_or(|key| self.entries[&key].replicas != config.replicas(entry.config.replicas())) {
            let count = (entry.consumers.numbers.len() - entry.consumers.copiers) as i64 - i64::from(known.is_some());
            if !config.copies() && !admits_consumer(server, requester.account, &entry.config, config, (count, others()))
            {
                return Err(errors::MAX_CONSUMERS);
            }
        }
        if entry.config.retention == RetentionPolicy::WorkQueue {
            work::count_undivided(4 * entry.consumers.numbers.len() * config.filter_subjects.len().max(1));
            config.check_work_queue(others())?;
        }
        Ok(known)
    }

    /// The number of replicas of a consumer or its stream may have changed.
    fn move_to_tier(&mut self, streams: &Streams, server: &Server, key: ConsumerKey) {
        let entry = self.entries.get_mut(&key).expect("the caller has found it");
        let replicas = entry.config.replicas(streams[key.stream].config.replicas());
        if let Some(account) = server.accounts.get(entry.account).filter(|_| entry.config.is_listed()) {
            account.usage.add_consumers(entry.replicas, -1);
            account.usage.add_consumers(replicas, 1);
        }
        entry.replicas = replicas;
    }

    fn set_creation(&mut self, key: ConsumerKey, request: Option<WaitingRequest>) {
        self.entries.get_mut(&key).expect("the caller has found it").creation = request.map(Box::new);
    }

    /// Gives up the answers to creations that wait for a count. The next leader finds those consumers, and answers their requests.
    pub(super) fn take_unanswered_creations(&mut self, tasks: &mut Vec<Task>, of: StreamId) -> Vec<WaitingRequest> {
        let mut requests = Vec::new();
        tasks.retain(|task| match task {
            Task::ConsumerInfo(requester, key, ..) if key.stream == of && requester.answer_type == CONSUMER_CREATED => {
                let request = self.entries.get_mut(key).and_then(|entry| entry.creation.take());
                request.map(|request| requests.push(*request)).is_none()
            }
            _ => true,
        });
        requests
    }

    /// A page of the consumers that clients see, by name. Only that page is sorted.
    fn page<'a>(
        &self,
        streams: &'a Streams,
        of: StreamId,
        offset: i64,
        limit: usize,
    ) -> (Page, Vec<(&'a [u8], ConsumerKey)>) {
        let mut all = Vec::new();
        if let Some(stream) = streams.get(of) {
            all.extend(
                stream.consumers.numbers.iter().map(|(name, &number)| (&**name, ConsumerKey { stream: of, number })),
            );
            if stream.consumers.listed < all.len() {
                all.retain(|(_, key)| self.entries.get(key).is_some_and(|entry| entry.config.is_listed()));
            }
        }
        let page = Page::new(all.len(), offset, limit);
        if page.offset + limit < all.len() {
            all.select_nth_unstable(page.offset + limit);
            all.truncate(page.offset + limit);
        }
        if page.offset < all.len() {
            all.select_nth_unstable(page.offset);
        }
        all.drain(..page.offset);
        all.sort_unstable();
        (page, all)
    }
}

impl ConsumerHandler<'_> {
    /// Whoever gets the messages of a flow has much waiting.
    pub(in crate::jetstream) fn stalled(&mut self, now: &Clock, flow: u64) {
        /// As long as publishers are slowed down for at most.
        const PAUSE_NS: i64 = 5_000_000;
        let Some(key) = self.consumers.flows.get(&flow).copied() else { return };
        let Some(entry) = self.consumers.entries.get_mut(&key) else { return };
        let until = now.tick() + PAUSE_NS;
        if entry.held_until.is_none_or(|held| held < until) {
            entry.held_until = Some(until);
            self.agenda.timers.insert((until, Timer::Resume(key)));
        }
    }

    /// Updates a consumer. A push consumer may move only while nobody listens, so that has to be known first.
    fn go_on_updating(&mut self, context: &mut Context<'_>, key: ConsumerKey, creation: Box<Creation>) {
        let entry = &self.consumers.entries[&key];
        let is_unchecked = |push: &Push| !push.is_told || self.consumers.touched.contains(&key);
        if entry.is_moved_by(&creation.config) && entry.push.as_deref().is_some_and(is_unchecked) {
            return self.agenda.tasks.push(Task::CreateConsumer(creation));
        }
        let Creation { requester, config, action, .. } = *creation;
        if let Err(error) = self.update_consumer(context, &requester, key, config, action) {
            self.agenda.answers.refuse(context, &requester, &error);
        }
    }

    /// Makes a consumer if it is known where it begins. Each attempt checks anew, since other requests may have been
    /// carried out in between.
    pub(super) fn go_on_creating(&mut self, context: &mut Context<'_>, mut creation: Box<Creation>) {
        match self.consumers.check_against_others(self.streams, context.server, &creation) {
            Ok(None) => {}
            Ok(Some(key)) => return self.go_on_updating(context, key, creation),
            Err(error) => return self.agenda.answers.refuse(context, &creation.requester, &error),
        }
        if !context.server.has_room_for_consumers(creation.requester.account)
            || !self.streams[creation.of].charge.has_room_on_followers()
        {
            return self.agenda.answers.refuse(context, &creation.requester, &errors::INSUFFICIENT_RESOURCES);
        }
        let Some(origin) = creation.start.attempt(&mut context.store, creation.of, &creation.config) else {
            return self.agenda.tasks.push(Task::CreateConsumer(creation));
        };
        let Creation { requester, of, name, config, request, .. } = *creation;
        let record = ConsumerRecord::new(&name, context.now.time(), &config).encode();
        let bytes =
            recorded_bytes(context, of, &config.engine(), record.len() + size_of::<u64>() * origin.each.len() as usize);
        let has_room = bytes == 0 || context.store.has_room_for_consumer(of, bytes, 0);
        if !has_room || config.is_durable() && !self.streams[of].has_room_for_definitions(context, record.len()) {
            return self.agenda.answers.refuse(context, &requester, &errors::INSUFFICIENT_RESOURCES);
        }
        match self.create_consumer(context, of, &name, config, origin) {
            // What is told of it waits until its messages are counted, and its record flushed.
            Ok((key, pending)) => {
                let is_kept = !context.store.is_counted(key) && request.request().call.consumer().is_some();
                self.consumers.set_creation(key, is_kept.then_some(request));
                self.answer_change(context, (of, &name), requester, pending, Answer::Info(key));
            }
            Err(error) => self.agenda.answers.refuse(context, &requester, &error),
        }
    }

    /// Makes and announces a consumer. Returns what has to be committed before it is told of.
    fn create_consumer(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        name: &str,
        config: ConsumerConfig,
        origin: Origin,
    ) -> Result<(ConsumerKey, Pending), ApiError> {
        let (created, first_seq) = (context.now.time(), origin.from);
        let record = ConsumerRecord::new(name, created, &config).encode();
        let stream = &self.streams[of];
        // With another retention, the consumer decides which messages stay.
        let (key, pending) =
            if config.is_ordered() && stream.is_replica && stream.config.retention == RetentionPolicy::Limits {
                context.create_provisional_consumer(of, config.engine(), origin, &record)?
            } else {
                context.create_consumer(of, config.engine(), origin, &record)?
            };
        self.add_consumer(context, key, name, config, created);
        self.consumers.entries.get_mut(&key).expect("it has just been added").first_seq = first_seq;
        self.note_definition(context, key, true);
        let ConsumerEntry { account, stream, .. } = &*self.consumers.entries[&key];
        let pending = self.agenda.answers.consumer_changed(*account, stream, of, pending);
        let event = ConsumerEvent::Changed { action: ConsumerAction::Create };
        let advisory = advisories::consumer(context.now, context.server, (*account, stream, name), event);
        self.agenda.answers.announce(context, of, pending, &advisory);
        if remaining(self.consumers.entries[&key].config.pause_until, created) > 0 {
            self.consumers.tell_pause(context, self.agenda, key);
        }
        Ok((key, pending))
    }

    /// Fits the consumers' numbers of replicas to the replicas and the retention of their stream, and moves them to their tiers.
    pub(super) fn rescale_consumers(&mut self, context: &mut Context<'_>, of: StreamId) {
        let stream = self.streams[of].config.clone();
        for key in self.streams.consumers_of(of) {
            let entry = self.consumers.entries.get_mut(&key).expect("the stream has named it");
            let own = entry.config.num_replicas;
            let is_bound = own != 0 && stream.retention != RetentionPolicy::Limits;
            if is_bound && own != stream.num_replicas || own > stream.num_replicas {
                let config =
                    ConsumerConfig { num_replicas: stream.num_replicas, ..ConsumerConfig::clone(&entry.config) };
                let meta = &entry.record(context, key, &config);
                let engine = context.store.consumer(key).expect("the store has each consumer").config().clone();
                context.update_consumer(key, engine, meta).expect("it has this configuration already");
                entry.config = Arc::new(config);
                await_first_client(context, key);
                self.note_definition(context, key, true);
            }
            self.consumers.move_to_tier(self.streams, context.server, key);
        }
    }

    /// Takes note of a consumer that the store has.
    pub(super) fn add_consumer(
        &mut self,
        context: &mut Context<'_>,
        key: ConsumerKey,
        name: &str,
        config: ConsumerConfig,
        created: Time,
    ) {
        self.consumers.next_flow += 1;
        let flow = self.streams.tag() | self.consumers.next_flow;
        let of = self.streams.get_mut(key.stream).expect("a consumer has its stream");
        let account =
            of.account.or(self.consumers.tenures.opening_in(key.stream)).expect("its stream is served, or about to be");
        context.store.set_account(key.stream, account.0);
        of.consumers.numbers.insert(name.as_bytes().into(), key.number);
        of.consumers.copiers += usize::from(config.copies());
        of.consumers.listed += usize::from(config.is_listed());
        if let Some(account) = context.server.accounts.get(account).filter(|_| config.is_listed()) {
            account.usage.add_consumers(config.replicas(of.config.replicas()), 1);
        }
        let scope =
            if context.server.has_scoped_acks { ack_scope(context.server, &of.account_name) } else { String::new() };
        let mut entry = ConsumerEntry::new(account, &scope, &of.config, name, config, created, flow);
        // With the policy `all`, order counts: a delivery that a crash has kept from leaving cannot wait for `ack_wait`.
        let has_jobs = entry.config.ack_policy == AckPolicy::Explicit && !entry.config.copies();
        // Who chooses early acknowledgements wants no wait for the disk.
        let is_committed = of.is_replica || context.draft(key.stream).config().durability == Durability::Flushed;
        if has_jobs && is_committed {
            entry.commits_deliveries =
                context.store.with_consumer(key, consumer::Consumer::commit_deliveries) == Some(true);
        }
        entry.charge(context, key);
        self.consumers.flows.insert(flow, key);
        self.consumers.entries.insert(key, entry);
        self.apply_queue_settings(context, key);
        self.consumers.bind(context, key);
        self.consumers.await_end_of_pause(context, &mut self.agenda.timers, key);
        await_first_client(context, key);
    }

    fn update_consumer(
        &mut self,
        context: &mut Context<'_>,
        requester: &Requester,
        key: ConsumerKey,
        mut config: ConsumerConfig,
        action: Action,
    ) -> Result<(), ApiError> {
        let entry = self.consumers.entries.get(&key).ok_or(errors::CONSUMER_NOT_FOUND)?;
        // Pauses are changed by requests of their own.
        config.set_pause(entry.config.pause_until);
        copiers::keep_start(&mut config, &entry.config);
        let name = entry.name.clone();
        if *entry.config == config {
            let pending = self.consumers.rewind_if_sourcing(context, key);
            self.answer_change(context, (key.stream, &name), requester.clone(), pending, Answer::Info(key));
            return Ok(());
        }
        if action == Action::Create {
            return Err(errors::CONSUMER_EXISTS);
        }
        entry.config.check_update(&config)?;
        let moves = entry.is_moved_by(&config);
        // A copier moves whenever it asks again, and whoever looks on with a wildcard must not stop it.
        let leaves_onlookers = entry.config.deliver_subject != config.deliver_subject && !config.sourcing;
        let is_in_use = |push: &Push| push.member.is_some() || leaves_onlookers && push.has_subscriber;
        if moves && entry.push.as_deref().is_some_and(is_in_use) {
            return Err(errors::CONSUMER_NAME_IN_USE);
        }
        let record = ConsumerRecord::new(&entry.name, entry.created, &config).encode();
        let allowance = &mut self.consumers.updates_without_room;
        let is_exempt = record.len() <= COPIER_BYTES_MAX && copiers::only_moves(&config, &entry.config);
        let defined = context.store.consumer_meta(key).filter(|_| entry.config.is_durable());
        let growth = record.len().saturating_sub(defined.map_or(0, <[u8]>::len));
        let is_admitted = is_exempt
            || admit_update(context, allowance, key, &config, record.len())
                && (!config.is_durable() || self.streams[key.stream].has_room_for_definitions(context, growth));
        if !is_admitted {
            return Err(errors::INSUFFICIENT_RESOURCES);
        }
        let pending = context.update_consumer(key, config.engine(), &record)?;
        self.agenda.answers.consumer_changed(entry.account, &entry.stream, key.stream, pending);
        if moves {
            self.consumers.unbind(context, key);
        }
        if let Some(entry) = self.consumers.entries.get_mut(&key) {
            if moves {
                entry.push = Some(Box::new(Push::new(&config)));
            }
            entry.config = Arc::new(config);
            entry.charge(context, key);
        }
        self.apply_queue_settings(context, key);
        self.consumers.move_to_tier(self.streams, context.server, key);
        self.consumers.plan_pull_check(&mut self.agenda.timers, context.now.tick(), key);
        if moves {
            self.consumers.bind(context, key);
            context.store.with_consumer(key, |consumer| consumer.redeliver_all());
        }
        if remaining(self.consumers.entries[&key].config.pause_until, context.now.time()) > 0 {
            self.consumers.tell_pause(context, self.agenda, key);
        }
        let pending = pending.max(self.consumers.rewind_if_sourcing(context, key));
        if !is_exempt {
            self.note_definition(context, key, true);
        }
        self.consumers.set_creation(key, None);
        self.answer_change(context, (key.stream, &name), requester.clone(), pending, Answer::Info(key));
        Ok(())
    }

    /// Tells how far a consumer is, when `pending` is flushed.
    pub(super) fn consumer_info(
        &mut self,
        context: &mut Context<'_>,
        requester: Requester,
        key: ConsumerKey,
        pending: Pending,
        mut barrier: Barrier,
    ) {
        if !self.consumers.entries.contains_key(&key) {
            return self.agenda.answers.refuse(context, &requester, &errors::CONSUMER_NOT_FOUND);
        }
        if !context.store.has_acknowledged(key.stream, &mut barrier) || !context.store.is_counted(key) {
            return self.agenda.tasks.push(Task::ConsumerInfo(requester, key, pending, barrier));
        }
        self.consumers.set_creation(key, None);
        // Somebody else may have made it just now.
        let pending = pending.max(context.store.consumer_made(key));
        let entry = &self.consumers.entries[&key];
        let config = shown(self.consumers.queues.shown(context, key, &entry.config));
        let info = info_of(context, key, entry, &config).expect("the store has each consumer of the home");
        // Copiers of earlier versions take whatever has headers for a heartbeat.
        let is_for_copier =
            requester.answer_type == CONSUMER_CREATED && config.copies() && !config.is_of_earlier_copier();
        let headers = if is_for_copier { copiers::identity_headers(&self.streams[key.stream]) } else { Vec::new() };
        self.agenda.answers.answer_with(context, key.stream, pending, &requester, &headers, &info);
        self.consumers.let_deliver_after(context, &mut self.agenda.tasks, key, pending);
    }

    /// Ends a consumer that a client wants to be gone.
    pub(super) fn asked_to_delete_consumer(&mut self, context: &mut Context<'_>, raw: Request<'_>) -> Served {
        if raw.has_body() {
            return Err(errors::NOT_EMPTY);
        }
        let (of, name, requester) = (raw.stream(self.streams)?, raw.consumer_name(), raw.requester());
        let (pending, answer) = match self.streams.find_consumer(of, name.as_bytes()) {
            Some(key) => (self.end_consumer(context, key), Answer::Deleted),
            None => (Pending::NONE, Answer::NotFound),
        };
        self.answer_change(context, (of, name), requester, pending, answer);
        Ok(())
    }

    /// Ends a consumer of a stream that stays. For nats-server the end of an interest stream's last one is a purge.
    fn end_consumer(&mut self, context: &mut Context<'_>, key: ConsumerKey) -> Pending {
        let pending = self.remove_consumer(context, key);
        let (entry, draft) = (&self.streams[key.stream], context.draft(key.stream));
        let is_purged = entry.config.retention == RetentionPolicy::Interest && entry.consumers.is_empty();
        if is_purged && draft.last_seq() == 0 && draft.config().first_seq == 0 {
            context.begin_at_one(key.stream);
        }
        pending
    }

    /// Takes note that a consumer is served no longer, whether or not the store still has it.
    pub(super) fn forget_consumer(
        &mut self,
        context: &mut Context<'_>,
        key: ConsumerKey,
    ) -> Option<Box<ConsumerEntry>> {
        self.consumers.unbind(context, key);
        let mut entry = self.consumers.entries.remove(&key)?;
        entry.set_end_of_pause(&mut self.agenda.timers, key, None);
        self.consumers.flows.remove(&entry.flow);
        self.consumers.queues.settings.remove(&key);
        self.consumers.queues.movers.close(context, &mut self.agenda.timers, key);
        self.consumers.pulls.touch(context.now.tick(), key);
        if let Some(stream) = self.streams.get_mut(key.stream) {
            stream.consumers.numbers.remove(entry.name.as_bytes());
            stream.consumers.copiers -= usize::from(entry.config.copies());
            stream.consumers.listed -= usize::from(entry.config.is_listed());
        }
        if let Some(account) = context.server.accounts.get(entry.account).filter(|_| entry.config.is_listed()) {
            account.usage.add_consumers(entry.replicas, -1);
        }
        Some(entry)
    }

    /// Ends a consumer.
    pub(super) fn remove_consumer(&mut self, context: &mut Context<'_>, key: ConsumerKey) -> Pending {
        self.note_definition(context, key, false);
        let entry = self.forget_consumer(context, key).expect("the caller has found the consumer");
        let (pending, requests) = context.delete_consumer(key);
        self.consumers.queues.movers.details.remove_stale(context, key);
        self.announce_deletion(context, key, &entry, requests.iter().map(|request| request.0), pending)
    }

    /// Publishes the advisory of a deletion that `pending` commits, and ends these pull requests.
    pub(super) fn announce_deletion(
        &mut self,
        context: &mut Context<'_>,
        key: ConsumerKey,
        entry: &ConsumerEntry,
        requests: impl Iterator<Item = u64>,
        pending: Pending,
    ) -> Pending {
        let pending = self.agenda.answers.consumer_changed(entry.account, &entry.stream, key.stream, pending);
        let event = ConsumerEvent::Changed { action: ConsumerAction::Delete };
        let advisory = entry.advisory(context.now, context.server, event);
        self.agenda.answers.announce(context, key.stream, pending, &advisory);
        for inbox in requests.filter_map(|request| entry.requests.get(&request)) {
            let (letter, status) = (Letter::to(entry.account, &inbox.reply), b"NATS/1.0 409 Consumer Deleted\r\n\r\n");
            self.agenda.answers.push_message(context, key.stream, pending, &letter, status, b"");
        }
        pending
    }

    /// Ends a consumer that the engine has found inactive, unless a client has come since, or waits for the consumer's
    /// messages to be counted. Its dead letters keep it too.
    pub(super) fn remove_if_inactive(&mut self, context: &mut Context<'_>, key: ConsumerKey) {
        let Some(entry) = self.consumers.entries.get(&key) else { return };
        let is_awaited = self.agenda.tasks.iter().any(|task| match task {
            Task::Pull(asked) => {
                asked.account == entry.account && asked.stream == entry.stream && asked.consumer == entry.name
            }
            Task::ConsumerInfo(_, awaited, ..) => *awaited == key,
            _ => false,
        });
        let is_awaited = is_awaited || context.store.consumer(key).is_some_and(|it| it.dead_letters().count() > 0);
        let now = context.now.tick();
        let since =
            if is_awaited || !self.streams.is_served(key) { now } else { self.streams[key.stream].served_since };
        if now - since < entry.config.inactive_threshold {
            context.store.with_consumer(key, |consumer| consumer.note_activity(since));
        } else if context.store.consumer(key).is_some_and(|consumer| consumer.is_inactive()) {
            self.end_consumer(context, key);
        }
    }

    /// A request for what there is to know of a consumer.
    pub(super) fn asked_for_consumer_info(&mut self, context: &mut Context<'_>, raw: Request<'_>) -> Served {
        if raw.has_body() {
            return Err(errors::NOT_EMPTY);
        }
        let (of, name, requester) = (raw.stream(self.streams)?, raw.consumer_name(), raw.requester());
        let is_crowded = |key| self.consumers.entries.get(&key).is_some_and(|entry| !entry.requests.is_empty());
        match self.streams.find_consumer(of, name.as_bytes()) {
            Some(key) if is_crowded(key) && !self.streams[of].is_writing_definition(name) => {
                self.consumers.crowded.push(key);
                self.agenda.tasks.push(Task::ConsumerInfo(requester, key, Pending::NONE, Barrier::default()));
            }
            // The next turn finds out who listens, and libraries refuse to bind to a consumer that shows as bound.
            Some(key) if self.consumers.touched.contains(&key) && !self.streams[of].is_writing_definition(name) => {
                self.agenda.tasks.push(Task::ConsumerInfo(requester, key, Pending::NONE, Barrier::default()));
            }
            _ => self.answer_read(context, (of, name), requester),
        }
        Ok(())
    }

    /// The names of a stream's consumers, or all that there is to know of them.
    pub(super) fn asked_for_consumers(&mut self, context: &mut Context<'_>, raw: Request<'_>) -> Served {
        let request: ConsumerPageRequest = raw.read_optional(context.server)?;
        let (of, requester) = (raw.stream(self.streams)?, raw.requester());
        if matches!(raw.call, Call::ConsumerList(_)) {
            self.consumer_list(context, requester, of, request.offset);
            return Ok(());
        }
        let (page, listed) = self.consumers.page(self.streams, of, request.offset, NAMES_PER_PAGE);
        let consumers = listed.into_iter().map(|(name, _)| String::from_utf8_lossy(name).into_owned()).collect();
        let pending = self.agenda.answers.consumers_pending(requester.account, &requester.stream);
        self.agenda.answers.answer(context, of, pending, &requester, &ConsumerNames { page, consumers });
        Ok(())
    }

    pub(super) fn consumer_list(&mut self, context: &mut Context<'_>, requester: Requester, of: StreamId, offset: i64) {
        let (page, listed) = self.consumers.page(self.streams, of, offset, CONSUMERS_PER_PAGE);
        let keys = Vec::from_iter(listed.into_iter().map(|(_, key)| key));
        if keys.iter().any(|key| !context.store.is_counted(*key)) && !context.store.awaits_archive(of) {
            return self.agenda.tasks.push(Task::ConsumerList(requester, of, offset));
        }
        let entries = keys.iter().filter_map(|key| Some((*key, self.consumers.entries.get(key)?)));
        let shown =
            Vec::from_iter(entries.map(|(key, it)| (key, it, self.consumers.queues.shown(context, key, &it.config))));
        let consumers = shown.iter().filter_map(|(key, entry, config)| info_of(context, *key, entry, config)).collect();
        let pending = self.agenda.answers.consumers_pending(requester.account, &requester.stream);
        self.agenda.answers.answer(context, of, pending, &requester, &ConsumerList { page, consumers });
    }
}

impl Home {
    pub(in crate::jetstream) fn consumer_handler(&mut self) -> ConsumerHandler<'_> {
        ConsumerHandler { consumers: &mut self.consumers, streams: &mut self.streams, agenda: &mut self.agenda }
    }

    /// A request to make or change a consumer.
    pub(super) fn asked_for_consumer(&mut self, context: &mut Context<'_>, raw: Request<'_>) -> Served {
        let mut creation = self.consumers.read_creation(context, &self.streams, raw)?;
        let scans = matches!(creation.config.deliver_policy, DeliverPolicy::Last | DeliverPolicy::LastPerSubject)
            && self.streams.find_consumer(creation.of, creation.name.as_bytes()).is_none();
        creation.scanning = scans.then(|| self.scans.begin_creation(creation.of, &creation.name));
        self.begin_task(context, raw.source, raw.passed.payload.len(), Task::CreateConsumer(Box::new(creation)));
        Ok(())
    }
}

/// The configuration as answers show it: with the versions of this server.
pub(super) fn shown(config: Cow<'_, ConsumerConfig>) -> ConsumerConfig {
    let mut config = config.into_owned();
    config.metadata.insert(SERVER_VERSION.to_owned(), version::COMPATIBLE_WITH.to_owned());
    config.metadata.insert(SERVER_LEVEL.to_owned(), API_LEVEL.to_string());
    config
}

pub(super) fn info_of<'a, 'c: 'a>(
    context: &mut Context<'c>,
    key: ConsumerKey,
    entry: &'a ConsumerEntry,
    config: &'a ConsumerConfig,
) -> Option<ConsumerInfo<'a>> {
    let info = context.store.consumer_info(key)?;
    let pair = |pair: crate::storage::consumer::Pair, at: Option<Tick>| SequencePair {
        consumer_seq: pair.consumer_seq,
        stream_seq: pair.stream_seq,
        last_active: WireTime(at.map(|at| context.now.time_at(at))),
    };
    let now = context.now.time();
    let pause_remaining = remaining(config.pause_until, now);
    Some(ConsumerInfo {
        stream_name: &entry.stream,
        name: &entry.name,
        created: WireTime(Some(entry.created)),
        config,
        delivered: pair(info.delivered, info.delivered_at),
        ack_floor: pair(info.ack_floor, info.acknowledged_at),
        num_ack_pending: info.num_ack_pending,
        num_redelivered: info.num_redelivered,
        num_waiting: info.num_waiting,
        num_pending: info.num_pending,
        cluster: context.cluster_info(key.stream).map(|cluster| cluster.narrowed(config.num_replicas)),
        push_bound: entry.push.as_ref().is_some_and(|push| push.member.is_some()),
        paused: pause_remaining > 0,
        pause_remaining,
        ts: WireTime(Some(now)),
        priority_groups: entry.group_state(),
    })
}

/// Whether the disks take the update of a consumer whose record then has so many bytes, or need not.
fn admit_update(
    context: &Context<'_>,
    allowance: &mut Allowance,
    key: ConsumerKey,
    config: &ConsumerConfig,
    record_bytes: usize,
) -> bool {
    let (store, of) = (&context.store, key.stream);
    let bytes = recorded_bytes(context, of, &config.engine(), record_bytes);
    let former = store.consumer(key).zip(store.consumer_meta(key));
    let former = former.map_or(0, |(consumer, meta)| recorded_bytes(context, of, consumer.config(), meta.len()));
    if bytes == 0 {
        return true;
    }
    let has_room = store.has_room_for_consumer(of, bytes, former);
    let is_taken = has_room || bytes <= former && allowance.covers(bytes);
    if is_taken {
        allowance.count(bytes, has_room);
    }
    is_taken
}

/// What a consumer of a stream takes of the disks, if its record has so many bytes.
fn recorded_bytes(context: &Context<'_>, of: StreamId, config: &consumer::Config, record_bytes: usize) -> usize {
    // Any consumer of a replicated stream may come to be recorded.
    if context.draft(of).config().is_memory() || config.memory && context.store.replica(of).is_none() {
        return 0;
    }
    // The store records the filters once more for itself.
    record_bytes + config.filters.iter().map(String::len).sum::<usize>()
}
