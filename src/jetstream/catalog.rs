//! Which streams there are: one shard decides for all.
//!
//! Names, subjects that must not overlap, and what accounts may reserve concern all streams of an account, wherever they
//! are at home. So requests that create, change, delete or list streams come here. What is allowed is a [`Command`] to
//! the stream's home, which carries it out and answers. What the catalog knows is what it has decided, and the homes
//! follow in the same order. They report each commit, which the catalog's own answers wait for ([`Uncommitted`]).
//!
//! In a cluster only the meta leader has a catalog, and another [`Executive`] carries out its decisions.

use std::collections::{BTreeMap, HashMap, HashSet};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::accounts::{Account, tier_name};
use super::api::answers::{self, AccountInfo, ApiUsage, Page, StreamNames, TierInfo};
use super::api::config::origins::shared_deliver_subjects;
use super::api::config::stream::StreamConfig;
use super::api::document::{self, Document};
use super::api::errors::{self, ApiError};
use super::api::limits::{COMPARISONS_MAX, TOO_MANY_COMPARISONS};
use super::api::requests::{PageRequest, RestoreRequest};
use super::api::subjects::{Call, number};
use super::channels::channel_of;
use super::cluster::{Assignment, Mode};
use super::config_growth::ConfigGrowth;
use super::home::{Requester, post};
use super::relay::RelayMessage;
use super::uncommitted::{Change, Uncommitted, tells_of_streams};
use super::update_barriers::BarrierId;
use super::{API_LEVEL, Server};
use crate::auth::AccountNo;
use crate::base::clock::{Tick, Time};
use crate::base::server_id::ServerId;
use crate::base::subject::{OverlapSet, is_valid_subscription, overlaps};
use crate::base::work;
use crate::config::DEFAULT_ACCOUNT;
use crate::config::jetstream::{Options, REPLICAS_MAX, StorageLimits};
use crate::shard::service::{Outbox, Source};
use crate::storage::replication::{Birth, History};
use crate::storage::shared::{PlaceKey, Places};
use crate::wire::headers::header_value;

/// The shard of the catalog.
pub(super) const CATALOG: u16 = 0;

/// Names and descriptions in one answer.
const NAMES_PER_PAGE: usize = 1024;
const STREAMS_PER_PAGE: usize = 256;

/// What a home tells of a channel of NATS Streaming.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ChannelNews {
    /// There is a new one: the stream that it is, and what clients see of it.
    Made { of: u64, created: Time, config: Box<StreamConfig> },
    /// The stream of that name has gone.
    Deleted { name: String },
}

/// Tells a stream from earlier and later ones of its name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Creation(u64);

/// A home has not made a stream that the catalog has allowed, or has given up its restore.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Abandoned {
    /// Without a reply subject.
    requester: Requester,
    name: String,
    creation: Creation,
}

/// What a stream's home has to do.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Command {
    /// There is a new stream.
    Create { requester: Requester, config: StreamConfig, creation: Creation },
    /// There will be a new stream when its data has come.
    Restore { requester: Requester, config: StreamConfig, creation: Creation },
    /// A stream has another configuration.
    Update { requester: Requester, config: StreamConfig },
    /// An [update](super::update_barriers) waits for the consumers that were asked for before it.
    Barrier {
        id: BarrierId,
        name: String,
        /// See [`Assignment::barrier_token`].
        token: Option<u64>,
        /// It came before the stream got its present leader.
        is_older: bool,
    },
    /// The catalog has forgotten a stream.
    Delete { requester: Requester, name: String },
    /// A channel of NATS Streaming is a stream from now on.
    Adopt { of: u64, created: Time, config: StreamConfig },
    /// No other stream has these deliver subjects any more.
    Unshare { account: AccountNo, name: String, subjects: Vec<String> },
    /// Somebody wants to create what there is already.
    Show { requester: Requester, name: String },
    /// Part of a list is wanted.
    Describe { account: AccountNo, gather: u64, index: u32, name: String },
    /// In a cluster: this server is to have a replica like that. May come any number of times.
    Assign {
        assignment: Box<Assignment>,
        /// Of its replica, if the server has none.
        birth: Birth,
        /// Only for the stream's leader: who has created, updated or wants to restore the stream.
        requester: Option<Requester>,
    },
    /// In a cluster. It names the account, which may have no number on this server.
    Replica { account: String, name: String, command: ReplicaCommand },
}

/// What a home has to do with its copy of a cluster's stream.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ReplicaCommand {
    /// The stream with this number was deleted.
    Withdraw {
        number: u64,
        /// From when on this server may have served it after its deletion.
        absent_since: Option<Time>,
    },
    /// The stream with this number goes on without this server.
    Release { number: u64, departure: Departure },
    /// The directory knows nothing of the stream with this number.
    Unlist { number: u64 },
    /// The candidate with this salt is not chosen.
    Disown {
        salt: u64,
        /// The cluster has a stream of its name.
        is_listed: bool,
    },
    /// What the meta leader says of the consumers of a stream in memory.
    Definitions { reply: super::cluster::definitions::Reply },
    /// Another server is to lead the stream with this number.
    HandOver { number: u64, successor: ServerId },
    /// These requests have waited at the leader of that stream in an earlier term.
    AdoptPulls { number: u64, term: u64, is_late: bool, pulls: Vec<super::cluster::WaitingPull> },
    /// The clients of that stream are paused, and all that they had sent has come.
    Yield { number: u64 },
}

/// How a stream has come to go on without this server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Departure {
    /// Of the members that lack it; the greatest one if the stream is deleted.
    pub(super) members_version: u64,
    /// What those had of it.
    pub(super) history: Option<History>,
    /// The directory has been current, so it is not just behind the store.
    pub(super) is_current: bool,
    /// As in [`ReplicaCommand::Withdraw`].
    pub(super) absent_since: Option<Time>,
}

impl Command {
    /// The account and the name of the stream that it is about. `None` for those that name the account otherwise.
    pub(super) fn stream(&self) -> Option<(AccountNo, &str)> {
        Some(match self {
            Self::Create { requester, config, .. }
            | Self::Restore { requester, config, .. }
            | Self::Update { requester, config } => (requester.account, &config.name),
            Self::Barrier { id, name, .. } => (id.account, name),
            Self::Adopt { config, .. } => (AccountNo::DEFAULT, &config.name),
            Self::Delete { requester, name } | Self::Show { requester, name } => (requester.account, name),
            Self::Describe { account, name, .. } | Self::Unshare { account, name, .. } => (*account, name),
            Self::Assign { .. } | Self::Replica { .. } => return None,
        })
    }

    /// By what the log of its stream is found.
    pub(super) fn place_key(&self, server: &Server) -> PlaceKey {
        let (account, name) = match self {
            Self::Assign { assignment, .. } => (&*assignment.account, &*assignment.config.name),
            Self::Replica { account, name, .. } => (&**account, &**name),
            _ => {
                let (account, name) = self.stream().expect("all others have the number of an account");
                (server.accounts.get(account).map(|account| &*account.name).unwrap_or_default(), name)
            }
        };
        place_key(&server.options, account, name.as_bytes())
    }

    /// Whether its stream may go to any log. A replica that this server may have had before goes by its hash, which tells
    /// it from a twin that comes back.
    pub(super) fn is_for_new_stream(&self) -> bool {
        match self {
            Self::Create { .. } | Self::Restore { .. } => true,
            Self::Assign { assignment: it, birth, .. } => {
                *birth == Birth::Fresh && it.members_version == 0 && it.relocation.is_none()
            }
            _ => false,
        }
    }

    /// Sends it to the home of its stream, which reports the commit of `change`. For the catalog's shard only.
    pub(super) fn send(self, now: Tick, server: &Server, places: &Places, change: Option<Change>, out: &mut Outbox) {
        let (shard, _) = places.pin(now, self.place_key(server), self.is_for_new_stream());
        let source = Source::of_service(CATALOG);
        out.relay(Some(shard), source, |bytes| RelayMessage::Command(change, Box::new(self)).encode(bytes));
    }
}

/// A request for the catalog.
#[derive(Clone, Copy)]
struct Request<'a> {
    account: &'a Account,
    requester: &'a Requester,
    body: &'a [u8],
}

/// A list whose parts are on their way.
#[derive(Debug)]
struct Gather {
    requester: Requester,
    page: Page,
    parts: Vec<Option<Vec<u8>>>,
    awaited: usize,
    /// Streams whose leaders have not answered.
    missing: Vec<String>,
}

#[derive(Serialize)]
struct StreamList<'a> {
    #[serde(flatten)]
    page: Page,
    streams: Vec<&'a RawValue>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String>,
}

/// The streams of an account.
#[derive(Debug, Default)]
struct AccountStreams {
    by_name: BTreeMap<String, StreamConfig>,
    /// Of those that were made since the start.
    creations: HashMap<String, Creation>,
    /// Those of all of them.
    subjects: OverlapSet,
    /// By the number of replicas, from 1 on.
    tiers: [Reserved; REPLICAS_MAX],
}

/// What some streams take of the limits of their account.
#[derive(Clone, Copy, Debug, Default)]
struct Reserved {
    streams: usize,
    /// On disk, and in memory.
    bytes: [i128; 2],
}

impl Reserved {
    fn shown(&self, is_memory: bool) -> i64 {
        i64::try_from(self.bytes[usize::from(is_memory)]).unwrap_or(i64::MAX)
    }
}

impl AccountStreams {
    fn insert(&mut self, config: StreamConfig) {
        self.remove(&config.name);
        config.subjects.iter().for_each(|subject| self.subjects.insert(subject.as_bytes()));
        let (bytes, is_memory) = config.reservation();
        let tier = &mut self.tiers[config.replicas() - 1];
        tier.streams += 1;
        tier.bytes[usize::from(is_memory)] += i128::from(bytes);
        self.by_name.insert(config.name.clone(), config);
    }

    fn remove(&mut self, name: &str) -> Option<StreamConfig> {
        let config = self.by_name.remove(name)?;
        config.subjects.iter().for_each(|subject| self.subjects.remove(subject.as_bytes()));
        let (bytes, is_memory) = config.reservation();
        let tier = &mut self.tiers[config.replicas() - 1];
        tier.streams -= 1;
        tier.bytes[usize::from(is_memory)] -= i128::from(bytes);
        Some(config)
    }

    fn delete(&mut self, office: &mut dyn Executive<'_>, requester: Requester, name: String) -> Result<(), ApiError> {
        let old = self.remove(&name).ok_or(errors::STREAM_NOT_FOUND)?;
        self.creations.remove(&name);
        let account = requester.account;
        office.command(Command::Delete { requester, name });
        self.unshare(office, account, &old);
        Ok(())
    }

    /// Tells the streams that are alone with a deliver subject now that `old` is replaced or deleted.
    fn unshare(&self, office: &mut dyn Executive<'_>, account: AccountNo, old: &StreamConfig) {
        let mut left: HashSet<&str> = old.deliver_subjects().collect();
        if left.is_empty() {
            return;
        }
        let shared = shared_deliver_subjects(self.by_name.values());
        left.retain(|subject| !shared.contains(subject));
        for other in self.by_name.values().filter(|other| other.name != old.name) {
            let subjects: Vec<_> = other.deliver_subjects().filter(|it| left.contains(it)).map(str::to_owned).collect();
            if !subjects.is_empty() {
                office.command(Command::Unshare { account, name: other.name.clone(), subjects });
            }
        }
    }

    /// What all of them have reserved, each times `weight` of its number of replicas.
    fn reserved(&self, weight: impl Fn(usize) -> usize) -> Reserved {
        let bytes = |kind: usize| self.tiers.iter().zip(1..).map(|(it, n)| it.bytes[kind] * weight(n) as i128).sum();
        Reserved { streams: self.by_name.len(), bytes: [0, 1].map(bytes) }
    }

    /// Whether a stream would take a message of a subject that another one takes too.
    fn overlaps(&mut self, config: &StreamConfig) -> Result<bool, ApiError> {
        let Self { by_name, subjects, .. } = self;
        let own = by_name.get(&config.name).map(|own| &own.subjects[..]).unwrap_or_default();
        own.iter().for_each(|subject| subjects.remove(subject.as_bytes()));
        let mut steps = COMPARISONS_MAX;
        let overlaps = config
            .subjects
            .iter()
            .try_fold(false, |found, subject| Some(found || subjects.overlaps_within(subject.as_bytes(), &mut steps)?));
        own.iter().for_each(|subject| subjects.insert(subject.as_bytes()));
        // They are not divided, and a step is enough to let the next request wait.
        work::count_undivided(COMPARISONS_MAX - steps);
        overlaps.ok_or(TOO_MANY_COMPARISONS)
    }
}

/// All streams of the server.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    accounts: HashMap<String, AccountStreams>,
    gathers: HashMap<u64, Gather>,
    next_gather: u64,
    last_creation: Creation,
    growth: ConfigGrowth,
}

/// Who carries out what the catalog decides, and sends its answers.
pub(super) trait Executive<'a> {
    fn server(&self) -> &'a Server;

    fn out(&mut self) -> &mut Outbox;

    fn now(&self) -> Tick;

    /// Carries out a creation, a restore or an update, unless the servers cannot take it. Their logs must have the room to
    /// grow by so many bytes.
    fn admit(&mut self, command: Command, room: u64) -> Result<(), ApiError>;

    /// Carries out any other command.
    fn command(&mut self, command: Command);

    /// Answers when what the catalog knows now is committed.
    fn post(&mut self, requester: &Requester, payload: &[u8]);

    fn refuse(&mut self, requester: &Requester, error: &ApiError) {
        self.server().accounts.count_refusal(requester.account);
        let answer = answers::failure(&requester.answer_type, error);
        if tells_of_streams(error) {
            self.post(requester, &answer);
        } else {
            post(self.out(), requester.account, &requester.reply, 0, &answer);
        }
    }
}

/// The executive of a standalone server: it commands the homes.
pub(super) struct Office<'a> {
    pub(super) now: Tick,
    /// Of the log that has the least.
    pub(super) room_to_grow: u64,
    pub(super) server: &'a Server,
    pub(super) places: &'a Places,
    pub(super) uncommitted: &'a mut Uncommitted,
    pub(super) out: &'a mut Outbox,
}

impl<'a> Executive<'a> for Office<'a> {
    fn server(&self) -> &'a Server {
        self.server
    }

    fn out(&mut self) -> &mut Outbox {
        self.out
    }

    fn now(&self) -> Tick {
        self.now
    }

    fn admit(&mut self, command: Command, room: u64) -> Result<(), ApiError> {
        let (Command::Create { config, .. } | Command::Restore { config, .. } | Command::Update { config, .. }) =
            &command
        else {
            unreachable!("{command:?} cannot be refused")
        };
        let (_, is_memory) = config.reservation();
        if room > self.room_to_grow && !is_memory {
            return Err(errors::INSUFFICIENT_RESOURCES);
        }
        self.command(command);
        Ok(())
    }

    fn command(&mut self, command: Command) {
        let changes = !matches!(command, Command::Show { .. } | Command::Describe { .. } | Command::Unshare { .. });
        let change = command
            .stream()
            .filter(|_| changes)
            .map(|(account, _)| self.uncommitted.begin(&self.server.accounts, account));
        command.send(self.now, self.server, self.places, change, self.out);
    }

    fn post(&mut self, requester: &Requester, payload: &[u8]) {
        self.uncommitted.answer(self.out, requester, payload);
    }
}

/// Whether the name of a stream stands for a channel of NATS Streaming.
pub(super) fn is_channel(options: &Options, account: &str, stream: &str) -> bool {
    options.serves_channels && account == DEFAULT_ACCOUNT && channel_of(stream).is_some()
}

/// By what the log of a stream is found.
pub(super) fn place_key(options: &Options, account: &str, stream: &[u8]) -> PlaceKey {
    if options.serves_channels && account == DEFAULT_ACCOUNT {
        let channel = std::str::from_utf8(stream).ok().and_then(channel_of);
        if let Some(channel) = channel {
            return PlaceKey { hash: Places::hash(channel.as_bytes()), is_channel: true };
        }
    }
    PlaceKey { hash: Places::hash(&[account.as_bytes(), b"\0", stream].concat()), is_channel: false }
}

/// Has the catalog forget a stream and order its deletion, also if the account may no longer ask for that.
pub(super) fn abandon(out: &mut Outbox, requester: &Requester, name: &str, creation: Creation) {
    let mut requester = requester.clone();
    requester.reply = Box::default();
    RelayMessage::Abandoned(Box::new(Abandoned { requester, name: name.to_owned(), creation })).send_to_catalog(out);
}

/// Sends a part of a list to the catalog.
pub(super) fn described(out: &mut Outbox, gather: u64, index: u32, info: &[u8]) {
    RelayMessage::Described { gather, index, info }.send_to_catalog(out);
}

impl Catalog {
    /// With the streams of before, each with the name of its account.
    pub(super) fn new(known: impl Iterator<Item = (String, StreamConfig)>) -> Self {
        let mut catalog = Self::default();
        known.for_each(|(account, config)| catalog.add(&account, config));
        catalog
    }

    /// A channel of NATS Streaming has come or gone.
    pub(super) fn channel_changed(&mut self, office: &mut dyn Executive<'_>, news: ChannelNews) {
        match news {
            ChannelNews::Made { of, created, mut config } => {
                let streams = self.accounts.entry(DEFAULT_ACCOUNT.to_owned()).or_default();
                if streams.overlaps(&config) != Ok(false) {
                    config.subjects.clear();
                }
                streams.insert((*config).clone());
                office.command(Command::Adopt { of, created, config: *config });
            }
            ChannelNews::Deleted { name } => {
                self.accounts.get_mut(DEFAULT_ACCOUNT).and_then(|streams| streams.remove(&name));
            }
        }
    }

    pub(super) fn add(&mut self, account: &str, config: StreamConfig) {
        self.accounts.entry(account.to_owned()).or_default().insert(config);
    }

    /// Takes a stream that exists already, unless its name or its subjects are taken.
    pub(super) fn adopt(&mut self, account: &str, config: StreamConfig) -> Result<(), ApiError> {
        let streams = self.accounts.entry(account.to_owned()).or_default();
        if streams.by_name.contains_key(&config.name) {
            return Err(ApiError::stream_config("the cluster has another stream of that name"));
        }
        if streams.overlaps(&config)? {
            return Err(errors::SUBJECTS_OVERLAP);
        }
        streams.insert(config);
        Ok(())
    }

    pub(super) fn forget(&mut self, account: &str, name: &str) {
        if let Some(streams) = self.accounts.get_mut(account) {
            streams.remove(name);
            streams.creations.remove(name);
        }
        self.forget_if_empty(account);
    }

    fn forget_if_empty(&mut self, account: &str) {
        if self.accounts.get(account).is_some_and(|it| it.by_name.is_empty() && it.creations.is_empty()) {
            self.accounts.remove(account);
        }
    }

    /// Forgets the streams of an account, but for channels of NATS Streaming. Returns their names.
    pub(super) fn forget_account(&mut self, server: &Server, account: &str) -> Vec<String> {
        let names = self.accounts.get(account).into_iter().flat_map(|streams| streams.by_name.keys());
        let names: Vec<_> = names.filter(|name| !is_channel(&server.options, account, name)).cloned().collect();
        names.iter().for_each(|name| self.forget(account, name));
        names
    }

    /// Those who wait for a list.
    pub(super) fn into_requesters(self) -> impl Iterator<Item = Requester> {
        self.gathers.into_values().map(|gather| gather.requester)
    }

    /// Carries out a request.
    pub(super) fn request(
        &mut self,
        office: &mut dyn Executive<'_>,
        call: Call<'_>,
        requester: Requester,
        body: &[u8],
    ) {
        let Some(account) = office.server().accounts.get(requester.account).cloned() else { return };
        let Some(limits) = account.general_limits() else { return };
        let request = Request { account: &account, requester: &requester, body };
        let outcome = match call {
            Call::AccountInfo => return self.account_info(office, request, limits),
            Call::CreateStream(name) => self.create(office, request, name),
            Call::UpdateStream(name) => self.update(office, request, name),
            Call::RestoreStream(name) => self.restore(office, request, name),
            Call::DeleteStream(name) => self.delete(office, request, name),
            Call::StreamNames => self.names(office, request),
            Call::StreamList => self.list(office, request),
            Call::Peers { .. } => Err(errors::CLUSTER_REQUIRED),
            _ => Ok(()),
        };
        if let Err(error) = outcome {
            office.refuse(&requester, &error);
        }
    }

    fn find(&self, account: &str, name: &str) -> Option<&StreamConfig> {
        self.accounts.get(account)?.by_name.get(name)
    }

    fn of_account(&self, account: &Account) -> impl Iterator<Item = &StreamConfig> + Clone {
        self.accounts.get(&*account.name).into_iter().flat_map(|streams| streams.by_name.values())
    }

    /// Bytes that all streams have reserved in memory and on disk.
    pub(super) fn reserved(&self) -> (i64, i64) {
        let sum = |is_memory| {
            self.accounts.values().map(|streams| streams.reserved(|_| 1).shown(is_memory)).fold(0, i64::saturating_add)
        };
        (sum(true), sum(false))
    }

    fn account_info(&self, office: &mut dyn Executive<'_>, request: Request<'_>, limits: StorageLimits) {
        let Request { account, requester, .. } = request;
        let (usage, none) = (&account.usage, AccountStreams::default());
        let streams = self.accounts.get(&*account.name).unwrap_or(&none);
        let info = |tier: Option<usize>, limits| {
            let reserved = tier.map_or_else(|| streams.reserved(|_| 1), |replicas| streams.tiers[replicas - 1]);
            TierInfo {
                memory: usage.stored_in_cluster(tier, true),
                storage: usage.stored_in_cluster(tier, false),
                reserved_memory: reserved.shown(true),
                reserved_storage: reserved.shown(false),
                streams: reserved.streams,
                consumers: usage.consumers_in_cluster(tier),
                limits,
            }
        };
        let tier = |(name, limits): (&String, &StorageLimits)| {
            let replicas = (1..=REPLICAS_MAX).find(|replicas| tier_name(*replicas) == name);
            let unused = TierInfo { limits: *limits, ..TierInfo::default() };
            (name.clone(), replicas.map_or(unused, |replicas| info(Some(replicas), *limits)))
        };
        // Streams stay when their tier is taken away.
        let used =
            (1..=REPLICAS_MAX).filter(|it| streams.tiers[it - 1].streams > 0 && account.limits_for(*it).is_none());
        let revoked =
            used.map(|replicas| (tier_name(replicas).to_owned(), info(Some(replicas), StorageLimits::NOTHING)));
        let (requests, errors) = usage.requests_in_cluster();
        let info = AccountInfo {
            all: info(None, limits),
            domain: office.server().options.domain.as_deref(),
            // All but this one.
            api: ApiUsage { level: API_LEVEL, total: requests.saturating_sub(1), errors },
            tiers: account.tiers.iter().map(tier).chain(revoked).collect(),
        };
        let answer = answers::success(&requester.answer_type, &info);
        office.post(requester, &answer);
    }

    /// Whether the update with this body would give a stream interest retention.
    pub(super) fn gets_interest(&self, account: &str, name: &str, body: &[u8]) -> bool {
        let config = document::read_only::<StreamConfig>(body, &["retention"]);
        self.find(account, name).zip(config).is_some_and(|(known, config)| config.gets_interest_after(known))
    }

    /// Whether account and server have room for a stream, instead of `old` if that is given.
    fn check_room(
        &mut self,
        office: &dyn Executive<'_>,
        account: &Account,
        config: &StreamConfig,
        old: Option<&StreamConfig>,
    ) -> Result<(), ApiError> {
        let limits = account.limits_for(config.replicas()).ok_or(errors::NO_TIER)?;
        // The limits of a tier are for each replica, and others for all replicas together.
        let weight = |replicas| if account.tiers.is_empty() { replicas } else { 1 };
        let known = self.accounts.get(&*account.name).map_or_else(Reserved::default, |streams| {
            if account.tiers.is_empty() { streams.reserved(weight) } else { streams.tiers[config.replicas() - 1] }
        });
        let counted = old.filter(|old| account.tiers.is_empty() || old.replicas() == config.replicas());
        if counted.is_none() && limits.max_streams > 0 && known.streams as i64 >= limits.max_streams {
            return Err(errors::MAX_STREAMS);
        }
        if limits.max_consumers > 0 && config.max_consumers > limits.max_consumers {
            return Err(errors::MAX_CONSUMERS);
        }
        let (bytes, is_memory) = config.reservation();
        if limits.max_bytes_required && bytes == 0 {
            return Err(errors::MAX_BYTES_REQUIRED);
        }
        let most = if is_memory { limits.memory_max_stream_bytes } else { limits.storage_max_stream_bytes };
        if most > 0 && bytes > most {
            return Err(errors::MAX_STREAM_BYTES);
        }
        let options = &office.server().options;
        let of_account = if is_memory { limits.max_memory } else { limits.max_storage };
        let of_server = if is_memory { options.max_memory } else { options.max_storage };
        let by_default = if is_memory { options.default_max_memory } else { options.default_max_storage };
        let replaced = old.map_or(0, |old| old.reservation().0);
        let reserved = |streams: &AccountStreams| streams.reserved(|_| 1).bytes[usize::from(is_memory)];
        let everything = || self.accounts.values().map(reserved).sum::<i128>();
        let all = known.bytes[usize::from(is_memory)];
        // Where everything is reserved there is no room for a stream without a size either.
        let bytes = if counted.is_none() { bytes.max(1) } else { bytes };
        let more = i128::from(bytes) - i128::from(replaced);
        let share = |bytes, config: &StreamConfig| i128::from(bytes) * weight(config.replicas()) as i128;
        let more_of_account = share(bytes, config) - counted.map_or(0, |old| share(replaced, old));
        let exceeds_account = of_account >= 0 && all + more_of_account > i128::from(of_account);
        // In a cluster, placement looks at the servers.
        let exceeds_server = !is_clustered(office)
            && match of_server {
                Some(max) => everything() + more > i128::from(max),
                None => more > 0 && by_default.is_some_and(|max| bytes > max.max(1)),
            };
        if bytes > 0 && (exceeds_account || exceeds_server) {
            return Err(errors::no_room(is_memory));
        }
        if self.accounts.get_mut(&*account.name).map_or(Ok(false), |streams| streams.overlaps(config))? {
            return Err(errors::SUBJECTS_OVERLAP);
        }
        if config.origins().next().is_some() && config.closes_cycle(self.of_account(account))? {
            return Err(ApiError::stream_config("detected cycle"));
        }
        // nats-server allows streams to share one. They are taken, and copy nothing through it.
        if options.is_importing {
            return Ok(());
        }
        config.check_deliver_subjects(old, self.of_account(account))
    }

    pub(super) fn config_of(&self, account: &str, name: &str) -> Option<&StreamConfig> {
        self.accounts.get(account)?.by_name.get(name)
    }

    /// A mirror that gives out the messages of a stream, which is not there itself.
    pub(super) fn mirror_of(&self, account: &str, origin: &str) -> Option<&str> {
        let streams = &self.accounts.get(account)?.by_name;
        let copies = |it: &&StreamConfig| {
            it.direct_origin() == Some(origin) && !(it.is_external_mirror() && streams.contains_key(origin))
        };
        Some(&streams.values().find(copies)?.name)
    }

    /// A mirror can be read directly if its origin can.
    fn inherit(&self, account: &Account, config: &mut StreamConfig) {
        let origin = config.mirror.as_ref().filter(|mirror| mirror.external.is_none()).map(|mirror| &mirror.name);
        if let Some(origin) = origin.and_then(|name| self.find(&account.name, name)) {
            config.mirror_direct = origin.allow_direct;
        }
    }

    /// Adds a new stream, if the executive takes the command that makes it.
    fn add_new(
        &mut self,
        office: &mut dyn Executive<'_>,
        account: &str,
        config: StreamConfig,
        command: impl FnOnce(StreamConfig, Creation) -> Command,
    ) -> Result<(), ApiError> {
        self.last_creation.0 += 1;
        let command = command(config.clone(), self.last_creation);
        self.growth.admit_new(office.now(), &config, |room| office.admit(command, room))?;
        self.accounts.entry(account.to_owned()).or_default().creations.insert(config.name.clone(), self.last_creation);
        self.add(account, config);
        Ok(())
    }

    fn create(&mut self, office: &mut dyn Executive<'_>, request: Request<'_>, name: &str) -> Result<(), ApiError> {
        let Request { account, requester, body } = request;
        let config = read::<StreamConfig>(office, body)?;
        check_new_name(&config, name)?;
        if config.sealed {
            return Err(ApiError::stream_config("stream configuration for create can not be sealed"));
        }
        if config.mirror_direct && config.mirror.is_none() {
            return Err(ApiError::stream_config("stream has no mirror but does have mirror direct"));
        }
        let mut config = config.checked(office.server().options.duplicate_window)?;
        if config.num_replicas > 1 && !is_clustered(office) {
            return Err(errors::REPLICAS_NOT_SUPPORTED);
        }
        self.inherit(account, &mut config);
        if let Some(known) = self.find(&account.name, name) {
            if !known.says_the_same(&config) {
                return Err(errors::STREAM_NAME_IN_USE);
            }
            office.command(Command::Show { requester: requester.clone(), name: name.to_owned() });
            return Ok(());
        }
        config.check_queue_settings(None, office.server().knows_queues()).map_err(ApiError::stream_config)?;
        refuse_channel(office.server(), account, name, false)?;
        self.check_room(office, account, &config, None)?;
        let requester = requester.clone();
        self.add_new(office, &account.name, config, |config, creation| Command::Create { requester, config, creation })
    }

    /// A stream is to be made from a snapshot.
    fn restore(&mut self, office: &mut dyn Executive<'_>, request: Request<'_>, name: &str) -> Result<(), ApiError> {
        let Request { account, requester, body } = request;
        let request: RestoreRequest = read(office, body)?;
        if document::is_empty(body) {
            return Err(errors::BAD_REQUEST);
        }
        let mut config = request.config;
        if config.name.is_empty() {
            name.clone_into(&mut config.name);
        }
        check_new_name(&config, name)?;
        let mut config = config.checked(office.server().options.duplicate_window)?;
        if self.find(&account.name, name).is_some() {
            return Err(errors::NAME_IN_USE_FOR_RESTORE);
        }
        refuse_channel(office.server(), account, name, false)?;
        if config.num_replicas > 1 && !is_clustered(office) {
            return Err(errors::REPLICAS_NOT_SUPPORTED);
        }
        self.inherit(account, &mut config);
        self.check_room(office, account, &config, None)?;
        let requester = requester.clone();
        self.add_new(office, &account.name, config, |config, creation| Command::Restore { requester, config, creation })
    }

    fn update(&mut self, office: &mut dyn Executive<'_>, request: Request<'_>, name: &str) -> Result<(), ApiError> {
        let Request { account, requester, body } = request;
        let config = read::<StreamConfig>(office, body)?.checked(office.server().options.duplicate_window)?;
        if config.name != name {
            return Err(errors::STREAM_MISMATCH);
        }
        refuse_channel(office.server(), account, name, false)?;
        let known = self.find(&account.name, name).cloned().ok_or(errors::STREAM_NOT_FOUND)?;
        if config.num_replicas > 1 && !is_clustered(office) {
            return Err(errors::REPLICAS_NOT_SUPPORTED);
        }
        let mut config = config.replacing(&known)?;
        config.check_queue_settings(Some(&known), office.server().knows_queues()).map_err(ApiError::stream_config)?;
        self.inherit(account, &mut config);
        self.check_room(office, account, &config, Some(&known))?;
        let command = || Command::Update { requester: requester.clone(), config: config.clone() };
        self.growth.admit_update(office.now(), (&config, &known), |room| office.admit(command(), room))?;
        self.add(&account.name, config);
        self.accounts[&*account.name].unshare(office, requester.account, &known);
        Ok(())
    }

    /// Gives a stream another number of replicas and placement, if its account has room for that.
    pub(super) fn rescale(
        &mut self,
        office: &dyn Executive<'_>,
        account: &str,
        (config, old): (&StreamConfig, &StreamConfig),
    ) -> Result<(), ApiError> {
        let accounts = &office.server().accounts;
        let known = accounts.with_streams(account).and_then(|number| accounts.get(number));
        self.check_room(office, known.ok_or(errors::NOT_ENABLED_FOR_ACCOUNT)?, config, Some(old))?;
        self.add(account, config.clone());
        Ok(())
    }

    fn delete(&mut self, office: &mut dyn Executive<'_>, request: Request<'_>, name: &str) -> Result<(), ApiError> {
        let Request { account, requester, body } = request;
        if !document::is_empty(body) {
            return Err(errors::NOT_EMPTY);
        }
        refuse_channel(office.server(), account, name, true)?;
        let streams = self.accounts.get_mut(&*account.name).ok_or(errors::STREAM_NOT_FOUND)?;
        streams.delete(office, requester.clone(), name.to_owned())?;
        self.forget_if_empty(&account.name);
        Ok(())
    }

    /// Deletes a stream that its home has given up, unless a client has done that first.
    pub(super) fn abandoned(
        &mut self,
        office: &mut dyn Executive<'_>,
        Abandoned { requester, name, creation }: Abandoned,
    ) {
        let streams =
            office.server().accounts.get(requester.account).and_then(|account| self.accounts.get_mut(&*account.name));
        if let Some(streams) = streams.filter(|streams| streams.creations.get(&name) == Some(&creation)) {
            // Nobody waits for an answer.
            let _ = streams.delete(office, requester, name);
        }
    }

    /// The page of names that a request is for.
    fn wanted(
        &self,
        office: &dyn Executive<'_>,
        account: &Account,
        body: &[u8],
        limit: usize,
    ) -> Result<(Page, Vec<String>), ApiError> {
        let request: PageRequest = read(office, document::optional(body))?;
        let is_wanted = |config: &&StreamConfig| {
            let filter = request.subject.as_bytes();
            let meets = |subject: &String| overlaps(subject.as_bytes(), filter);
            filter.is_empty() || is_valid_subscription(filter) && config.subjects.iter().any(meets)
        };
        let all = Vec::from_iter(self.of_account(account).filter(is_wanted));
        let page = Page::new(all.len(), request.offset, limit);
        let names = all[page.offset..].iter().take(limit).map(|config| config.name.clone()).collect();
        Ok((page, names))
    }

    fn names(&self, office: &mut dyn Executive<'_>, request: Request<'_>) -> Result<(), ApiError> {
        let Request { account, requester, body } = request;
        let (page, names) = self.wanted(office, account, body, NAMES_PER_PAGE)?;
        let streams = Some(names).filter(|names| !names.is_empty());
        let answer = answers::success(&requester.answer_type, &StreamNames { page, streams });
        office.post(requester, &answer);
        Ok(())
    }

    fn list(&mut self, office: &mut dyn Executive<'_>, request: Request<'_>) -> Result<(), ApiError> {
        let Request { account, requester, body } = request;
        let (page, names) = self.wanted(office, account, body, STREAMS_PER_PAGE)?;
        let gather = self.next_gather;
        self.next_gather += 1;
        let (parts, awaited) = (vec![None; names.len()], names.len());
        self.gathers.insert(gather, Gather { requester: requester.clone(), page, parts, awaited, missing: Vec::new() });
        for (index, name) in (0..).zip(names) {
            office.command(Command::Describe { account: requester.account, gather, index, name });
        }
        self.finish(office, gather);
        Ok(())
    }

    /// A part of a list has come; an empty one if the stream has gone meanwhile.
    pub(super) fn described(&mut self, office: &mut dyn Executive<'_>, gather: u64, index: u32, info: &[u8]) {
        let Some(gathered) = self.gathers.get_mut(&gather) else { return };
        let Some(part) = gathered.parts.get_mut(index as usize) else { return };
        gathered.awaited -= usize::from(part.is_none());
        *part = Some(info.to_vec());
        self.finish(office, gather);
    }

    /// A part of a list will not come, because its stream has no leader.
    pub(super) fn missed(&mut self, office: &mut dyn Executive<'_>, gather: u64, index: u32, name: String) {
        self.gathers.entry(gather).and_modify(|gathered| gathered.missing.push(name));
        self.described(office, gather, index, b"");
    }

    /// Answers if no part is awaited.
    fn finish(&mut self, office: &mut dyn Executive<'_>, gather: u64) {
        if self.gathers.get(&gather).is_none_or(|gathered| gathered.awaited > 0) {
            return;
        }
        let Some(Gather { requester, page, parts, mut missing, .. }) = self.gathers.remove(&gather) else { return };
        missing.sort();
        let parts = parts.iter().flatten().filter(|part| !part.is_empty());
        let streams = parts.filter_map(|part| serde_json::from_slice(part).ok()).collect();
        let answer = answers::success(&requester.answer_type, &StreamList { page, streams, missing });
        office.post(&requester, &answer);
    }
}

/// What becomes of a request to create, change or delete a stream that is a channel, or has the name of one.
fn refuse_channel(server: &Server, account: &Account, name: &str, deletes: bool) -> Result<(), ApiError> {
    let Server { options, serves_streaming, .. } = server;
    if !is_channel(options, &account.name, name) {
        return Ok(());
    }
    match (deletes, serves_streaming) {
        (true, false) => Ok(()),
        (true, true) => Err(ApiError::stream_config("channels are deleted by NATS Streaming")),
        (false, _) => Err(ApiError::stream_config("channels are made and configured by NATS Streaming")),
    }
}

fn read<T: Document>(office: &dyn Executive<'_>, body: &[u8]) -> Result<T, ApiError> {
    document::read(body, !office.server().options.is_lenient).map_err(ApiError::json)
}

fn check_new_name(config: &StreamConfig, name: &str) -> Result<(), ApiError> {
    if config.name != name {
        return Err(errors::STREAM_MISMATCH);
    }
    if name.contains(['/', '\\']) {
        return Err(errors::STREAM_PATH);
    }
    Ok(())
}

fn is_clustered(office: &dyn Executive<'_>) -> bool {
    office.server().membership.mode == Mode::Clustered
}

/// Whether a request needs a later level of the API.
pub(super) fn is_too_new(headers: &[u8]) -> bool {
    let level = header_value(headers, "Nats-Required-Api-Level");
    level.is_some_and(|level| number(level).is_none_or(|level| level > API_LEVEL.into()))
}

/// Why a request is not served at all.
pub(super) fn barred(server: &Server, requester: &Requester, headers: &[u8]) -> Option<ApiError> {
    if is_too_new(headers) {
        return Some(errors::API_LEVEL);
    }
    let account = server.accounts.get(requester.account)?;
    account.limits.is_none().then_some(errors::NOT_ENABLED_FOR_ACCOUNT)
}
