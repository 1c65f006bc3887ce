//! Which streams there are: one shard decides for all.
//!
//! Names, subjects that must not overlap, and what accounts may reserve concern all streams of an account, wherever they
//! are at home. So requests that create, change, delete or list streams come here. What is allowed is a [`Command`] to
//! the stream's home, which carries it out and answers. What the catalog knows is what it has decided, and the homes
//! follow in the same order. They report each commit, which the catalog's own answers wait for ([`Uncommitted`]).

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::accounts::Account;
use super::api::answers::{self, AccountInfo, ApiUsage, Page, StreamNames, TierInfo};
use super::api::config::origins::shared_deliver_subjects;
use super::api::config::stream::{STREAM, StreamConfig};
use super::api::document;
use super::api::errors::{self, ApiError};
use super::api::limits::{COMPARISONS_MAX, TOO_MANY_COMPARISONS};
use super::api::requests::{self, PageRequest, RestoreRequest};
use super::api::subjects::Call;
use super::channels::channel_of;
use super::cluster::Assignment;
use super::home::{Asker, post};
use super::records::KnownStream;
use super::relay::RelayMessage;
use super::uncommitted::{Uncommitted, tells_of_streams};
use super::{API_LEVEL, Server};
use crate::auth::AccountNo;
use crate::base::clock::Time;
use crate::base::subject::{OverlapSet, is_valid_subscription, overlaps};
use crate::config::DEFAULT_ACCOUNT;
use crate::config::jetstream::{Options, StorageLimits, TIER};
use crate::shard::service::{Outbox, Source};
use crate::storage::shared::Places;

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
    asker: Asker,
    name: String,
    creation: Creation,
}

/// What a stream's home has to do.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Command {
    /// There is a new stream.
    Create {
        asker: Asker,
        config: StreamConfig,
        creation: Creation,
    },
    /// There will be a new stream when its data has come.
    Restore {
        asker: Asker,
        config: StreamConfig,
        creation: Creation,
    },
    Update {
        asker: Asker,
        config: StreamConfig,
    },
    Delete {
        asker: Asker,
        name: String,
    },
    /// A channel of NATS Streaming is a stream from now on.
    Adopt {
        of: u64,
        created: Time,
        config: StreamConfig,
    },
    /// No other stream has these deliver subjects any more.
    Unshare {
        account: AccountNo,
        name: String,
        subjects: Vec<String>,
    },
    /// Somebody wants to create what there is already.
    Show {
        asker: Asker,
        name: String,
    },
    /// Part of a list is wanted.
    Describe {
        account: AccountNo,
        gather: u64,
        index: u32,
        name: String,
    },
    /// In a cluster: this server is to have a replica like that. May come any number of times.
    Assign {
        assignment: Box<Assignment>,
        /// The stream was placed while this process ran, so the server cannot have lost a replica of it.
        is_fresh: bool,
        /// Only for the stream's leader: who has created, updated or wants to restore the stream.
        asker: Option<Asker>,
    },
    /// In a cluster: the stream with this number was deleted.
    Withdraw {
        account: String,
        name: String,
        number: u64,
    },
}

impl Command {
    /// The account and the name of the stream that it is about. `None` for those that name the account otherwise.
    pub(super) fn stream(&self) -> Option<(AccountNo, &str)> {
        Some(match self {
            Self::Create { asker, config, .. }
            | Self::Restore { asker, config, .. }
            | Self::Update { asker, config } => (asker.account, &config.name),
            Self::Adopt { config, .. } => (AccountNo::DEFAULT, &config.name),
            Self::Delete { asker, name } | Self::Show { asker, name } => (asker.account, name),
            Self::Describe { account, name, .. } | Self::Unshare { account, name, .. } => (*account, name),
            Self::Assign { .. } | Self::Withdraw { .. } => return None,
        })
    }

    /// By what the log of its stream is found.
    pub(super) fn place_key(&self, server: &Server) -> Vec<u8> {
        let (account, name) = match self {
            Self::Assign { assignment, .. } => (&*assignment.account, &*assignment.config.name),
            Self::Withdraw { account, name, .. } => (&**account, &**name),
            _ => {
                let (account, name) = self.stream().expect("all others have the number of an account");
                (server.accounts.get(account).map(|account| &*account.name).unwrap_or_default(), name)
            }
        };
        place_key(&server.options, account, name.as_bytes())
    }
}

/// A list whose parts are on their way.
#[derive(Debug)]
struct Gather {
    asker: Asker,
    page: Page,
    parts: Vec<Option<Vec<u8>>>,
    missing: usize,
}

#[derive(Serialize)]
struct StreamList<'a> {
    #[serde(flatten)]
    page: Page,
    streams: Vec<&'a RawValue>,
}

/// The streams of an account.
#[derive(Debug, Default)]
struct AccountStreams {
    by_name: BTreeMap<String, StreamConfig>,
    /// Of those that were made since the start.
    creations: HashMap<String, Creation>,
    /// Those of all of them.
    subjects: OverlapSet,
    /// Bytes that they have reserved on disk and in memory.
    reserved: [i128; 2],
}

impl AccountStreams {
    fn insert(&mut self, config: StreamConfig) {
        self.remove(&config.name);
        config.subjects.iter().for_each(|subject| self.subjects.insert(subject.as_bytes()));
        let (bytes, is_memory) = config.reservation();
        self.reserved[usize::from(is_memory)] += i128::from(bytes);
        self.by_name.insert(config.name.clone(), config);
    }

    fn remove(&mut self, name: &str) -> Option<StreamConfig> {
        let config = self.by_name.remove(name)?;
        config.subjects.iter().for_each(|subject| self.subjects.remove(subject.as_bytes()));
        let (bytes, is_memory) = config.reservation();
        self.reserved[usize::from(is_memory)] -= i128::from(bytes);
        Some(config)
    }

    fn delete(&mut self, office: &mut Office<'_>, asker: Asker, name: String) -> Result<(), ApiError> {
        let old = self.remove(&name).ok_or(errors::STREAM_NOT_FOUND)?;
        self.creations.remove(&name);
        let account = asker.account;
        office.command(Command::Delete { asker, name });
        self.unshare(office, account, &old);
        Ok(())
    }

    /// Tells the streams that are alone with a deliver subject now that `old` is replaced or deleted.
    fn unshare(&self, office: &mut Office<'_>, account: AccountNo, old: &StreamConfig) {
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

    fn reserved_in(&self, is_memory: bool) -> i64 {
        i64::try_from(self.reserved[usize::from(is_memory)]).unwrap_or(i64::MAX)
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
}

/// What the catalog needs to carry out a request.
pub(super) struct Office<'a> {
    pub(super) server: &'a Server,
    pub(super) places: &'a Places,
    pub(super) uncommitted: &'a mut Uncommitted,
    pub(super) out: &'a mut Outbox,
}

impl Office<'_> {
    fn command(&mut self, command: Command) {
        let changes = !matches!(command, Command::Show { .. } | Command::Describe { .. } | Command::Unshare { .. });
        let change = command.stream().filter(|_| changes).map(|(account, _)| self.uncommitted.begin(account));
        let (shard, _) = self.places.of(&command.place_key(self.server));
        let source = Source::of_service(CATALOG);
        self.out.relay(Some(shard), source, |bytes| RelayMessage::Command(change, Box::new(command)).encode(bytes));
    }

    fn post(&mut self, asker: &Asker, payload: &[u8]) {
        self.uncommitted.answer(self.out, asker, payload);
    }

    fn refuse(&mut self, asker: &Asker, error: &ApiError) {
        if let Some(account) = self.server.accounts.get(asker.account) {
            account.usage.refusals.fetch_add(1, Ordering::Relaxed);
        }
        let answer = answers::failure(&asker.answer_type, error);
        if tells_of_streams(error) {
            self.post(asker, &answer);
        } else {
            post(self.out, asker.account, &asker.reply, 0, &answer);
        }
    }
}

/// Whether the name of a stream stands for a channel of NATS Streaming.
pub(super) fn is_channel(options: &Options, account: &str, stream: &str) -> bool {
    options.serves_channels && account == DEFAULT_ACCOUNT && channel_of(stream).is_some()
}

/// By what the log of a stream is found.
pub(super) fn place_key(options: &Options, account: &str, stream: &[u8]) -> Vec<u8> {
    if options.serves_channels && account == DEFAULT_ACCOUNT {
        let channel = std::str::from_utf8(stream).ok().and_then(channel_of);
        if let Some(channel) = channel {
            return channel.into_bytes();
        }
    }
    [account.as_bytes(), b"\0", stream].concat()
}

/// Has the catalog forget a stream and order its deletion, also if the account may no longer ask for that.
pub(super) fn abandon(out: &mut Outbox, asker: &Asker, name: &str, creation: Creation) {
    let mut asker = asker.clone();
    asker.reply = Box::default();
    let abandoned = RelayMessage::Abandoned(Box::new(Abandoned { asker, name: name.to_owned(), creation }));
    out.relay(Some(CATALOG), Source::of_service(CATALOG), |bytes| abandoned.encode(bytes));
}

/// Sends a part of a list to the catalog.
pub(super) fn described(out: &mut Outbox, gather: u64, index: u32, info: &[u8]) {
    let part = RelayMessage::Described { gather, index, info };
    out.relay(Some(CATALOG), Source::of_service(CATALOG), |bytes| part.encode(bytes));
}

impl Catalog {
    /// With the streams of before.
    pub(super) fn new(known: impl Iterator<Item = KnownStream>) -> Self {
        let mut catalog = Self::default();
        known.for_each(|known| catalog.add(&known.account, known.config));
        catalog
    }

    /// A channel of NATS Streaming has come or gone.
    pub(super) fn channel_changed(&mut self, office: &mut Office<'_>, news: ChannelNews) {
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

    /// What becomes of a request to create, change or delete a stream that is a channel, or has the name of one.
    fn refuse_channel(office: &Office<'_>, account: &Account, name: &str, deletes: bool) -> Result<(), ApiError> {
        let Server { options, serves_streaming, .. } = office.server;
        if !is_channel(options, &account.name, name) {
            return Ok(());
        }
        match (deletes, serves_streaming) {
            (true, false) => Ok(()),
            (true, true) => Err(ApiError::stream_config("channels are deleted by NATS Streaming")),
            (false, _) => Err(ApiError::stream_config("channels are made and configured by NATS Streaming")),
        }
    }

    fn add(&mut self, account: &str, config: StreamConfig) {
        self.accounts.entry(account.to_owned()).or_default().insert(config);
    }

    /// Forgets the streams of an account, but for channels of NATS Streaming. Returns how many there were.
    pub(super) fn forget_account(&mut self, server: &Server, account: &str) -> usize {
        let Some(streams) = self.accounts.get_mut(account) else { return 0 };
        let names = streams.by_name.keys().filter(|name| !is_channel(&server.options, account, name));
        let names = names.cloned().collect::<Vec<_>>();
        for name in &names {
            streams.remove(name);
            streams.creations.remove(name);
        }
        names.len()
    }

    /// Carries out a request.
    pub(super) fn request(&mut self, office: &mut Office<'_>, call: Call<'_>, asker: Asker, body: &[u8]) {
        let Some(account) = office.server.accounts.get(asker.account).cloned() else { return };
        let Some(limits) = account.limits else { return };
        let outcome = match call {
            Call::AccountInfo => {
                self.account_info(office, &account, &limits, &asker);
                Ok(())
            }
            Call::CreateStream(name) => self.create(office, &account, &limits, &asker, name, body),
            Call::UpdateStream(name) => self.update(office, &account, &limits, &asker, name, body),
            Call::RestoreStream(name) => self.restore(office, &account, &limits, &asker, name, body),
            Call::DeleteStream(name) => self.delete(office, &account, &asker, name, body),
            Call::StreamNames => self.names(office, &account, &asker, body),
            Call::StreamList => self.list(office, &account, &asker, body),
            Call::OfCluster(_) => Err(errors::CLUSTER_REQUIRED),
            _ => Ok(()),
        };
        if let Err(error) = outcome {
            office.refuse(&asker, &error);
        }
    }

    fn of_account(&self, account: &Account) -> impl Iterator<Item = &StreamConfig> + Clone {
        self.accounts.get(&*account.name).into_iter().flat_map(|streams| streams.by_name.values())
    }

    /// Bytes that all streams have reserved in memory and on disk.
    pub(super) fn reserved(&self) -> (i64, i64) {
        let sum = |is_memory| {
            self.accounts.values().map(|streams| streams.reserved_in(is_memory)).fold(0, i64::saturating_add)
        };
        (sum(true), sum(false))
    }

    fn account_info(&self, office: &mut Office<'_>, account: &Account, limits: &StorageLimits, asker: &Asker) {
        let (usage, streams) = (&account.usage, self.accounts.get(&*account.name));
        let all = TierInfo {
            memory: usage.stored(true),
            storage: usage.stored(false),
            reserved_memory: streams.map_or(0, |streams| streams.reserved_in(true)),
            reserved_storage: streams.map_or(0, |streams| streams.reserved_in(false)),
            streams: streams.map_or(0, |streams| streams.by_name.len()),
            consumers: usage.consumers(),
            limits: account.general_limits().unwrap_or(*limits),
        };
        let tier = |(name, limits): (&String, &StorageLimits)| {
            let used = if name == TIER { all } else { TierInfo::default() };
            (name.clone(), TierInfo { limits: *limits, ..used })
        };
        let info = AccountInfo {
            all,
            domain: office.server.options.domain.as_deref(),
            // All but this one.
            api: ApiUsage { level: API_LEVEL, total: usage.requests().saturating_sub(1), errors: usage.refusals() },
            tiers: account.tiers.iter().map(tier).collect(),
        };
        let answer = answers::success(&asker.answer_type, &info);
        office.post(asker, &answer);
    }

    fn read(office: &Office<'_>, body: &[u8]) -> Result<StreamConfig, ApiError> {
        document::read(body, &STREAM, !office.server.options.is_lenient).map_err(ApiError::json)
    }

    /// Whether account and server have room for a stream, instead of `old` if that is given.
    fn check_room(
        &mut self,
        office: &Office<'_>,
        account: &Account,
        limits: &StorageLimits,
        config: &StreamConfig,
        old: Option<&StreamConfig>,
    ) -> Result<(), ApiError> {
        if account.lacks_tier() {
            return Err(errors::NO_TIER);
        }
        let known = self.accounts.get(&*account.name).map_or(0, |streams| streams.by_name.len());
        if old.is_none() && limits.max_streams > 0 && known as i64 >= limits.max_streams {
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
        let options = &office.server.options;
        let of_account = if is_memory { limits.max_memory } else { limits.max_storage };
        let of_server = if is_memory { options.max_memory } else { options.max_storage };
        let by_default = if is_memory { options.default_max_memory } else { options.default_max_storage };
        let replaced = old.map_or(0, |old| old.reservation().0);
        let reserved = |streams: &AccountStreams| streams.reserved[usize::from(is_memory)];
        let everything: i128 = self.accounts.values().map(reserved).sum();
        let all = self.accounts.get(&*account.name).map_or(0, reserved);
        // Where everything is reserved there is no room for a stream without a size either.
        let bytes = if old.is_none() { bytes.max(1) } else { bytes };
        let more = i128::from(bytes) - i128::from(replaced);
        let exceeds = of_account >= 0 && all + more > i128::from(of_account)
            || of_server.is_some_and(|max| everything + more > i128::from(max))
            || of_server.is_none() && more > 0 && by_default.is_some_and(|max| bytes > max.max(1));
        if bytes > 0 && exceeds {
            return Err(if is_memory { errors::NO_MEMORY } else { errors::NO_STORAGE });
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

    /// A mirror that gives out the messages of a stream, which is not there itself.
    pub(super) fn mirror_of(&self, account: &str, origin: &str) -> Option<&str> {
        let copies = |config: &&StreamConfig| {
            let mirror = config.mirror.as_ref().filter(|mirror| mirror.external.is_none() && mirror.name == origin);
            config.mirror_direct && mirror.is_some()
        };
        Some(&self.accounts.get(account)?.by_name.values().find(copies)?.name)
    }

    /// A mirror can be read directly if its origin can.
    fn inherit(&self, account: &Account, config: &mut StreamConfig) {
        let origin = config.mirror.as_ref().filter(|mirror| mirror.external.is_none()).map(|mirror| &mirror.name);
        let streams = self.accounts.get(&*account.name);
        if let Some(origin) = origin.and_then(|name| streams?.by_name.get(name)) {
            config.mirror_direct = origin.allow_direct;
        }
    }

    fn add_new(&mut self, account: &str, config: StreamConfig) -> Creation {
        self.last_creation.0 += 1;
        self.accounts.entry(account.to_owned()).or_default().creations.insert(config.name.clone(), self.last_creation);
        self.add(account, config);
        self.last_creation
    }

    fn create(
        &mut self,
        office: &mut Office<'_>,
        account: &Account,
        limits: &StorageLimits,
        asker: &Asker,
        name: &str,
        body: &[u8],
    ) -> Result<(), ApiError> {
        let config = Self::read(office, body)?;
        if config.name != name {
            return Err(errors::STREAM_MISMATCH);
        }
        if name.contains(['/', '\\']) {
            return Err(errors::STREAM_PATH);
        }
        if config.sealed {
            return Err(ApiError::stream_config("stream configuration for create can not be sealed"));
        }
        if config.mirror_direct && config.mirror.is_none() {
            return Err(ApiError::stream_config("stream has no mirror but does have mirror direct"));
        }
        let mut config = config.checked(office.server.options.duplicate_window)?;
        if config.num_replicas > 1 {
            return Err(errors::REPLICAS_NOT_SUPPORTED);
        }
        self.inherit(account, &mut config);
        let known = self.accounts.get(&*account.name).and_then(|streams| streams.by_name.get(name));
        if let Some(known) = known {
            if !known.says_the_same(&config) {
                return Err(errors::STREAM_NAME_IN_USE);
            }
            office.command(Command::Show { asker: asker.clone(), name: name.to_owned() });
            return Ok(());
        }
        Self::refuse_channel(office, account, name, false)?;
        self.check_room(office, account, limits, &config, None)?;
        let creation = self.add_new(&account.name, config.clone());
        office.command(Command::Create { asker: asker.clone(), config, creation });
        Ok(())
    }

    /// A stream is to be made from a snapshot.
    fn restore(
        &mut self,
        office: &mut Office<'_>,
        account: &Account,
        limits: &StorageLimits,
        asker: &Asker,
        name: &str,
        body: &[u8],
    ) -> Result<(), ApiError> {
        let is_strict = !office.server.options.is_lenient;
        let request: RestoreRequest = document::read(body, &requests::RESTORE, is_strict).map_err(ApiError::json)?;
        if document::is_empty(body) {
            return Err(errors::BAD_REQUEST);
        }
        let mut config = request.config;
        if config.name.is_empty() {
            name.clone_into(&mut config.name);
        }
        if config.name != name {
            return Err(errors::STREAM_MISMATCH);
        }
        if name.contains(['/', '\\']) {
            return Err(errors::STREAM_PATH);
        }
        let mut config = config.checked(office.server.options.duplicate_window)?;
        if self.accounts.get(&*account.name).is_some_and(|streams| streams.by_name.contains_key(name)) {
            return Err(errors::NAME_IN_USE_FOR_RESTORE);
        }
        Self::refuse_channel(office, account, name, false)?;
        if config.num_replicas > 1 {
            return Err(errors::REPLICAS_NOT_SUPPORTED);
        }
        self.inherit(account, &mut config);
        self.check_room(office, account, limits, &config, None)?;
        let creation = self.add_new(&account.name, config.clone());
        office.command(Command::Restore { asker: asker.clone(), config, creation });
        Ok(())
    }

    fn update(
        &mut self,
        office: &mut Office<'_>,
        account: &Account,
        limits: &StorageLimits,
        asker: &Asker,
        name: &str,
        body: &[u8],
    ) -> Result<(), ApiError> {
        let config = Self::read(office, body)?.checked(office.server.options.duplicate_window)?;
        if config.name != name {
            return Err(errors::STREAM_MISMATCH);
        }
        Self::refuse_channel(office, account, name, false)?;
        let known = self.accounts.get(&*account.name).and_then(|streams| streams.by_name.get(name));
        let known = known.cloned().ok_or(errors::STREAM_NOT_FOUND)?;
        if config.num_replicas > 1 {
            return Err(errors::REPLICAS_NOT_SUPPORTED);
        }
        let mut config = config.replacing(&known)?;
        self.inherit(account, &mut config);
        self.check_room(office, account, limits, &config, Some(&known))?;
        self.add(&account.name, config.clone());
        office.command(Command::Update { asker: asker.clone(), config });
        self.accounts[&*account.name].unshare(office, asker.account, &known);
        Ok(())
    }

    fn delete(
        &mut self,
        office: &mut Office<'_>,
        account: &Account,
        asker: &Asker,
        name: &str,
        body: &[u8],
    ) -> Result<(), ApiError> {
        if !document::is_empty(body) {
            return Err(errors::NOT_EMPTY);
        }
        Self::refuse_channel(office, account, name, true)?;
        let streams = self.accounts.get_mut(&*account.name).ok_or(errors::STREAM_NOT_FOUND)?;
        streams.delete(office, asker.clone(), name.to_owned())
    }

    /// Deletes a stream that its home has given up, unless a client has done that first.
    pub(super) fn abandoned(&mut self, office: &mut Office<'_>, Abandoned { asker, name, creation }: Abandoned) {
        let streams =
            office.server.accounts.get(asker.account).and_then(|account| self.accounts.get_mut(&*account.name));
        if let Some(streams) = streams.filter(|streams| streams.creations.get(&name) == Some(&creation)) {
            // Nobody waits for an answer.
            let _ = streams.delete(office, asker, name);
        }
    }

    /// The names of the streams that a request is for, and its offset.
    fn wanted(&self, office: &Office<'_>, account: &Account, body: &[u8]) -> Result<(Vec<String>, i64), ApiError> {
        let is_strict = !office.server.options.is_lenient;
        let request: PageRequest =
            document::read(document::optional(body), &requests::PAGE, is_strict).map_err(ApiError::json)?;
        let is_wanted = |config: &&StreamConfig| {
            let filter = request.subject.as_bytes();
            let meets = |subject: &String| overlaps(subject.as_bytes(), filter);
            filter.is_empty() || is_valid_subscription(filter) && config.subjects.iter().any(meets)
        };
        let names = self.of_account(account).filter(is_wanted).map(|config| config.name.clone()).collect();
        Ok((names, request.offset))
    }

    fn names(&self, office: &mut Office<'_>, account: &Account, asker: &Asker, body: &[u8]) -> Result<(), ApiError> {
        let (names, offset) = self.wanted(office, account, body)?;
        let page = Page::new(names.len(), offset, NAMES_PER_PAGE);
        let names = names.into_iter().skip(page.offset).take(page.limit).collect::<Vec<_>>();
        let streams = Some(names).filter(|names| !names.is_empty());
        let answer = answers::success(&asker.answer_type, &StreamNames { page, streams });
        office.post(asker, &answer);
        Ok(())
    }

    fn list(&mut self, office: &mut Office<'_>, account: &Account, asker: &Asker, body: &[u8]) -> Result<(), ApiError> {
        let (names, offset) = self.wanted(office, account, body)?;
        let page = Page::new(names.len(), offset, STREAMS_PER_PAGE);
        let names = names.into_iter().skip(page.offset).take(page.limit).collect::<Vec<_>>();
        let gather = self.next_gather;
        self.next_gather += 1;
        let (parts, missing) = (vec![None; names.len()], names.len());
        self.gathers.insert(gather, Gather { asker: asker.clone(), page, parts, missing });
        for (index, name) in (0..).zip(names) {
            office.command(Command::Describe { account: asker.account, gather, index, name });
        }
        self.finish(office, gather);
        Ok(())
    }

    /// A part of a list has come; an empty one if the stream has gone meanwhile.
    pub(super) fn described(&mut self, office: &mut Office<'_>, gather: u64, index: u32, info: &[u8]) {
        let Some(gathered) = self.gathers.get_mut(&gather) else { return };
        let Some(part) = gathered.parts.get_mut(index as usize) else { return };
        gathered.missing -= usize::from(part.is_none());
        *part = Some(info.to_vec());
        self.finish(office, gather);
    }

    /// Answers if nothing is missing.
    fn finish(&mut self, office: &mut Office<'_>, gather: u64) {
        if self.gathers.get(&gather).is_none_or(|gathered| gathered.missing > 0) {
            return;
        }
        let Some(Gather { asker, page, parts, .. }) = self.gathers.remove(&gather) else { return };
        let parts = parts.iter().flatten().filter(|part| !part.is_empty());
        let streams = parts.filter_map(|part| serde_json::from_slice(part).ok()).collect();
        let answer = answers::success(&asker.answer_type, &StreamList { page, streams });
        office.post(&asker, &answer);
    }
}

/// Who may not be served at all, and why.
pub(super) fn closed(server: &Server, asker: &Asker) -> Option<ApiError> {
    let account = server.accounts.get(asker.account)?;
    account.limits.is_none().then_some(errors::NOT_ENABLED_FOR_ACCOUNT)
}
