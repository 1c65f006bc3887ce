//! The accounts, as far as they have streams: what they may store, and what they have.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use serde::{Deserialize, Serialize};

use crate::auth::accounts::load::AccountLoad;
use crate::auth::{AccessTable, AccountHold, AccountMap, AccountNo};
use crate::base::clock::Tick;
use crate::config::jetstream::{REPLICAS_MAX, StorageLimits, TIER, Tiers};
use crate::shard::service::interest::imports_service;

/// The name of the limits for streams with so many replicas.
pub(crate) fn tier_name(replicas: usize) -> &'static str {
    const NAMES: [&str; REPLICAS_MAX] = [TIER, "R2", "R3", "R4", "R5"];
    NAMES[replicas - 1]
}

/// What an account has on one server, or on several. A stream counts once, where it is led.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Figures<T = i64> {
    /// By the number of replicas from 1 on: bytes on disk and in memory, and consumers.
    stored: [[T; 2]; REPLICAS_MAX],
    consumers: [T; REPLICAS_MAX],
    requests: T,
    /// Requests that were refused.
    refusals: T,
}

impl<T> Figures<T> {
    fn all(&self) -> impl Iterator<Item = &T> {
        self.stored.iter().flatten().chain(&self.consumers).chain([&self.requests, &self.refusals])
    }
}

impl Figures {
    pub(crate) fn is_zero(&self) -> bool {
        self.all().all(|figure| *figure == 0)
    }
}

fn read(figure: &AtomicI64) -> i64 {
    figure.load(Ordering::SeqCst)
}

/// What concerns all accounts of the server.
#[derive(Debug, Default)]
struct Totals {
    /// Bytes on disk, and in memory.
    stored: [AtomicI64; 2],
    /// Requests and refusals of the accounts that are retired.
    of_retired: [AtomicI64; 2],
    /// The accounts whose figures other servers have not been told yet.
    changed: Mutex<Vec<Arc<str>>>,
    /// Something has changed since the last report.
    is_changed: AtomicBool,
    /// No shard has asked for the next report yet.
    has_news: AtomicBool,
}

/// Sets a flag that is nearly always set, and returns whether it was not.
#[inline]
fn raise(flag: &AtomicBool) -> bool {
    !flag.load(Ordering::SeqCst) && !flag.swap(true, Ordering::SeqCst)
}

impl Totals {
    fn add_stored(&self, is_memory: bool, bytes: i64) {
        self.stored[usize::from(is_memory)].fetch_add(bytes, Ordering::SeqCst);
        self.note_change();
    }

    fn note_change(&self) {
        if raise(&self.is_changed) {
            self.has_news.store(true, Ordering::SeqCst);
        }
    }
}

/// What an account has on all shards. Touched once a turn, and at requests.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    name: Arc<str>,
    here: Figures<AtomicI64>,
    /// The sum of what the other servers of the cluster have reported.
    elsewhere: Figures<AtomicI64>,
    of_server: Arc<Totals>,
    /// It is among [`Totals::changed`].
    is_changed: AtomicBool,
    /// Bytes of consumers' definitions that this server has taken, and the meta group does not have yet.
    pub(super) unwritten_definitions: AtomicUsize,
    /// Of the publishes and requests that wait on its streams.
    pub(super) backlog_bytes: AtomicUsize,
}

impl Usage {
    /// Bytes in memory or on disk, of the streams that this server leads.
    pub(crate) fn stored(&self, is_memory: bool) -> i64 {
        self.here.stored.iter().map(|tier| read(&tier[usize::from(is_memory)])).sum()
    }

    /// Those of all accounts and all replicas on this server.
    pub(crate) fn stored_by_all(&self, is_memory: bool) -> i64 {
        read(&self.of_server.stored[usize::from(is_memory)])
    }

    /// Those of all replicas on all servers: of the streams with `tier` replicas, or of all.
    pub(crate) fn stored_in_cluster(&self, tier: Option<usize>, is_memory: bool) -> i64 {
        let kind = usize::from(is_memory);
        self.sum(tier, |figures, replicas| read(&figures.stored[replicas - 1][kind]).saturating_mul(replicas as i64))
    }

    pub(crate) fn consumers_in_cluster(&self, tier: Option<usize>) -> i64 {
        self.sum(tier, |figures, replicas| read(&figures.consumers[replicas - 1]))
    }

    fn sum(&self, tier: Option<usize>, figure: impl Fn(&Figures<AtomicI64>, usize) -> i64) -> i64 {
        let tiers = tier.map_or(1..=REPLICAS_MAX, |replicas| replicas..=replicas);
        tiers.flat_map(|it| [figure(&self.here, it), figure(&self.elsewhere, it)]).fold(0, i64::saturating_add)
    }

    /// Requests that this server has answered since its start.
    pub(crate) fn requests(&self) -> u64 {
        read(&self.here.requests).unsigned_abs()
    }

    /// Those that were refused.
    pub(crate) fn refusals(&self) -> u64 {
        read(&self.here.refusals).unsigned_abs()
    }

    /// These two of all accounts that this server has retired.
    pub(crate) fn requests_of_retired(&self) -> [u64; 2] {
        self.of_server.of_retired.each_ref().map(|it| read(it).unsigned_abs())
    }

    /// Leaves its requests to the server's totals, so that the other servers are told to forget them.
    fn retire(&self) {
        for (own, total) in [&self.here.requests, &self.here.refusals].into_iter().zip(&self.of_server.of_retired) {
            total.fetch_add(own.swap(0, Ordering::SeqCst), Ordering::SeqCst);
        }
        self.note_change();
    }

    /// Its requests and refusals on all servers.
    pub(crate) fn requests_in_cluster(&self) -> (u64, u64) {
        let [requests, refusals] =
            [&self.elsewhere.requests, &self.elsewhere.refusals].map(|it| read(it).unsigned_abs());
        (self.requests() + requests, self.refusals() + refusals)
    }

    pub(crate) fn add_stored(&self, replicas: usize, is_memory: bool, bytes: i64) {
        if bytes != 0 {
            self.add(&self.here.stored[replicas - 1][usize::from(is_memory)], bytes);
            self.of_server.add_stored(is_memory, bytes);
        }
    }

    pub(crate) fn add_consumers(&self, replicas: usize, count: i64) {
        self.add(&self.here.consumers[replicas - 1], count);
    }

    fn add(&self, figure: &AtomicI64, amount: i64) {
        figure.fetch_add(amount, Ordering::SeqCst);
        self.note_change();
    }

    fn note_change(&self) {
        if raise(&self.is_changed) {
            self.of_server.changed.lock().unwrap_or_else(PoisonError::into_inner).push(self.name.clone());
            self.of_server.note_change();
        }
    }

    fn figures(&self) -> (String, Figures) {
        let Figures { stored, consumers, requests, refusals } = &self.here;
        let figures = Figures {
            stored: stored.each_ref().map(|tier| tier.each_ref().map(read)),
            consumers: consumers.each_ref().map(read),
            requests: read(requests),
            refusals: read(refusals),
        };
        (self.name.to_string(), figures)
    }
}

/// The usage of each account by name, the same for all shards.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger {
    accounts: Arc<Mutex<HashMap<Arc<str>, Arc<Usage>>>>,
    of_server: Arc<Totals>,
    /// Atomic batches that are not complete.
    batches: Arc<AtomicUsize>,
}

/// One of the atomic batches that are not complete.
#[derive(Debug)]
pub(crate) struct OpenBatch(Arc<AtomicUsize>);

impl Drop for OpenBatch {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Ledger {
    /// What an account has, made if nobody has asked before.
    fn of(&self, name: &Arc<str>) -> Arc<Usage> {
        let mut known = self.accounts.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || Arc::new(Usage { name: name.clone(), of_server: self.of_server.clone(), ..Usage::default() });
        known.entry(name.clone()).or_insert_with(new).clone()
    }

    /// Forgets the accounts that no shard has, and that have nothing on any server.
    fn sweep(&self, is_reported: bool) {
        let mut known = self.accounts.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|_, it| {
            Arc::strong_count(it) > 1 || it.here.all().chain(it.elsewhere.all()).any(|it| read(it) != 0)
        });
        if !is_reported {
            self.of_server.changed.lock().unwrap_or_else(PoisonError::into_inner).retain(|it| known.contains_key(it));
        }
    }
}

/// An account.
#[derive(Clone, Debug)]
pub(crate) struct Account {
    pub(crate) name: Arc<str>,
    /// Its name for people.
    pub(crate) name_tag: Arc<str>,
    /// What it may store; `None` if it may have no streams.
    pub(crate) limits: Option<StorageLimits>,
    /// The same by the number of replicas, where it depends on that.
    pub(crate) tiers: Arc<Tiers>,
    pub(crate) usage: Arc<Usage>,
    /// When its JWT has given it JetStream on this shard.
    pub(super) loaded_at: Option<Tick>,
    /// When it was last known here to have none, if it ever was.
    pub(super) denied_until: Option<Tick>,
}

impl Account {
    /// Its limits for streams with so many replicas; `None` if it may have none of those.
    #[inline]
    pub(crate) fn limits_for(&self, replicas: usize) -> Option<StorageLimits> {
        if self.tiers.is_empty() { self.limits } else { self.tiers.get(tier_name(replicas)).copied() }
    }

    /// Its limits for streams of all kinds: none of those that depend on the number of replicas.
    pub(crate) fn general_limits(&self) -> Option<StorageLimits> {
        if self.tiers.is_empty() { self.limits } else { Some(StorageLimits::NOTHING) }
    }
}

/// What another access table has brought.
pub(crate) struct AccountChanges {
    /// In ascending order.
    pub(crate) accounts: Vec<AccountNo>,
    pub(crate) retired: Vec<AccountNo>,
    pub(crate) has_other_options: bool,
    /// Those that have got JetStream (`true`) or lost it.
    pub(crate) switched: BTreeMap<String, bool>,
}

/// All accounts, by number.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    list: Arc<AccountMap<Account>>,
    ledger: Ledger,
    access: Option<Arc<AccessTable>>,
    /// When the first were learned.
    pub(super) started_at: Tick,
}

impl Accounts {
    pub(crate) fn new(ledger: Ledger) -> Self {
        Self { list: Arc::default(), ledger, access: None, started_at: Tick::default() }
    }

    /// Takes over what the configuration says. `is_reported`: other servers are told what accounts use.
    pub(crate) fn learn(&mut self, now: Tick, access: &Arc<AccessTable>, is_reported: bool) -> AccountChanges {
        let before = self.access.replace(access.clone());
        if before.is_none() {
            self.started_at = now;
        }
        let (list, accounts) = (Arc::make_mut(&mut self.list), access.changed_since(before.as_deref()));
        let retired = before.as_ref().map(|before| access.retired_since(before)).unwrap_or_default();
        let served = retired.iter().map(|number| &list[*number]).filter(|it| it.limits.is_some());
        let mut switched = BTreeMap::from_iter(served.map(|it| (it.name.to_string(), false)));
        if !retired.is_empty() {
            retired.iter().for_each(|number| list[*number].usage.retire());
            list.retain(|number, _| !access.is_retired(number));
            self.ledger.sweep(is_reported);
        }
        let has_other_options = before.is_none_or(|before| !access.has_options_of(&before));
        for number in &accounts {
            let facts = access.account(*number);
            let loaded_at = list.get(*number).and_then(|known| known.loaded_at).unwrap_or(now);
            let denied_until =
                list.get(*number).and_then(|it| if it.limits.is_none() { Some(now) } else { it.denied_until });
            let account = Account {
                name: facts.name.clone(),
                name_tag: facts.name_tag.clone(),
                limits: facts.storage,
                tiers: facts.tiers.clone(),
                usage: self.ledger.of(&facts.name),
                loaded_at: facts.storage.and(access.token(&facts.name)).map(|_| loaded_at),
                denied_until,
            };
            if list.get(*number).is_some_and(|it| it.limits.is_some()) != account.limits.is_some() {
                switched.insert(account.name.to_string(), account.limits.is_some());
            }
            list.insert(*number, account);
        }
        AccountChanges { accounts, retired, has_other_options, switched }
    }

    /// Counts another atomic batch; `None` if there are as many as may be.
    pub(crate) fn open_batch(&self, max: usize) -> Option<OpenBatch> {
        let batches = &self.ledger.batches;
        let may = |open: usize| (open < max).then_some(open + 1);
        batches.fetch_update(Ordering::Relaxed, Ordering::Relaxed, may).ok()?;
        Some(OpenBatch(batches.clone()))
    }

    /// All of them, by number.
    pub(crate) fn all(&self) -> &Arc<AccountMap<Account>> {
        &self.list
    }

    pub(crate) fn get(&self, number: AccountNo) -> Option<&Account> {
        self.list.get(number)
    }

    /// Whether an account without streams of its own has what answers a request from another one.
    pub(crate) fn is_answered_elsewhere(&self, number: AccountNo, subject: &[u8]) -> bool {
        let has_none = self.get(number).is_some_and(|account| account.limits.is_none());
        has_none && self.access.as_ref().is_some_and(|access| imports_service(access, number, subject))
    }

    /// The most copies of a message that stream imports bring into one other account; at least 1.
    pub(crate) fn most_ways(&self, from: AccountNo, subject: &[u8]) -> usize {
        let crossings = self.access.iter().flat_map(|access| &access.account(from).crossings);
        let mut importers = Vec::from_iter(crossings.flat_map(|it| it.streams.matching(subject)).map(|it| it.to.0));
        importers.sort_unstable();
        importers.chunk_by(u32::eq).map(<[_]>::len).max().unwrap_or(1)
    }

    /// Whether a message of one account can come to another, through any imports.
    pub(crate) fn may_reach(&self, from: AccountNo, to: AccountNo) -> bool {
        let (mut reached, mut open) = (std::collections::BTreeSet::from([from]), vec![from]);
        while let Some(account) = open.pop().filter(|_| !reached.contains(&to)) {
            let facts = self.access.as_ref().and_then(|access| access.accounts().get(account));
            let Some(crossings) = facts.and_then(|facts| facts.crossings.as_ref()) else { continue };
            let next = crossings.streams.values().map(|it| it.to).chain(crossings.services.values().map(|it| it.to));
            open.extend(next.filter(|account| reached.insert(*account)));
        }
        reached.contains(&to)
    }

    /// Whether an account has been removed, or is not in force.
    pub(crate) fn is_gone(&self, number: AccountNo) -> bool {
        self.access.as_ref().is_some_and(|access| !access.account(number).is_configured())
    }

    /// Whether an account comes with an access table that this shard is yet to get.
    pub(crate) fn is_to_come(&self, number: AccountNo) -> bool {
        self.get(number).is_none() && self.access.as_ref().is_none_or(|access| !access.is_retired(number))
    }

    /// See [`AccessTable::is_loading`].
    pub(crate) fn is_loading(&self) -> bool {
        self.access.as_ref().is_some_and(|access| access.is_loading())
    }

    pub(crate) fn hold(&self, number: AccountNo) -> AccountHold {
        self.access.as_ref().map(|access| access.hold(number)).unwrap_or_default()
    }

    pub(crate) fn load(&self, number: AccountNo) -> Option<&Arc<AccountLoad>> {
        Some(&self.access.as_ref()?.accounts().get(number)?.load)
    }

    /// Counts bytes of replicas that follow: against the limits of the server, and of no account.
    pub(crate) fn add_held(&self, is_memory: bool, bytes: i64) {
        if bytes != 0 {
            self.ledger.of_server.add_stored(is_memory, bytes);
        }
    }

    /// See [`Account::limits_for`].
    pub(crate) fn limits_for(&self, number: AccountNo, replicas: usize) -> Option<StorageLimits> {
        self.get(number)?.limits_for(replicas)
    }

    pub(crate) fn count_request(&self, number: AccountNo) {
        self.get(number).iter().for_each(|account| account.usage.add(&account.usage.here.requests, 1));
    }

    pub(crate) fn count_refusal(&self, number: AccountNo) {
        self.get(number).iter().for_each(|account| account.usage.add(&account.usage.here.refusals, 1));
    }

    /// Bytes of all replicas on this server: on disk, and in memory.
    pub(crate) fn held(&self) -> [i64; 2] {
        self.ledger.of_server.stored.each_ref().map(read)
    }

    /// Whether something has changed since [`Accounts::take_changed`]. One shard is told so, once.
    #[inline]
    pub(crate) fn take_news(&self) -> bool {
        let has_news = &self.ledger.of_server.has_news;
        has_news.load(Ordering::Relaxed) && has_news.swap(false, Ordering::SeqCst)
    }

    /// The figures of the accounts that have changed since the last call.
    pub(crate) fn take_changed(&self) -> Vec<(String, Figures)> {
        let totals = &self.ledger.of_server;
        totals.is_changed.store(false, Ordering::SeqCst);
        let names = std::mem::take(&mut *totals.changed.lock().unwrap_or_else(PoisonError::into_inner));
        let usages = names.iter().map(|name| self.ledger.of(name));
        usages.inspect(|usage| usage.is_changed.store(false, Ordering::SeqCst)).map(|usage| usage.figures()).collect()
    }

    /// The figures of all accounts that have used anything.
    pub(crate) fn figures(&self) -> Vec<(String, Figures)> {
        let all = self.list.values().filter(|account| account.usage.here.all().any(|figure| read(figure) != 0));
        all.map(|account| account.usage.figures()).collect()
    }

    /// Another server has reported `new` of an account, after `old`.
    pub(crate) fn replace_elsewhere(&self, account: &str, old: &Figures, new: &Figures) {
        let usage = self.ledger.of(&account.into());
        for ((sum, old), new) in usage.elsewhere.all().zip(old.all()).zip(new.all()) {
            sum.fetch_add(new.wrapping_sub(*old), Ordering::SeqCst);
        }
    }

    /// The system account.
    pub(crate) fn system(&self) -> Option<AccountNo> {
        self.access.as_ref()?.system_account()
    }

    /// The number of an account, if the configuration has it.
    pub(crate) fn number_of(&self, name: &str) -> Option<AccountNo> {
        self.access.as_ref()?.account_named(name.as_bytes())
    }

    /// The number of an account that may have streams. Whoever asks has one of it, so the resolver is told to find it.
    pub(crate) fn with_streams(&self, name: &str) -> Option<AccountNo> {
        self.access.as_ref()?.need(name.as_bytes());
        self.number_of(name).filter(|number| self.get(*number).is_some_and(|account| account.limits.is_some()))
    }

    /// That of an account, also if a reload has just removed it.
    pub(super) fn usage_of(&self, name: &Arc<str>) -> Arc<Usage> {
        self.ledger.of(name)
    }
}
