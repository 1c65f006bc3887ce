//! The accounts, as far as they have streams: what they may store, and what they have.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use crate::auth::access_table::AccountFacts;
use crate::auth::{AccessTable, AccountNo};
use crate::config::jetstream::{StorageLimits, TIER, Tiers};

/// Bytes in memory, and on disk.
#[derive(Debug, Default)]
struct Stored {
    memory: AtomicI64,
    storage: AtomicI64,
}

impl Stored {
    fn bytes(&self, is_memory: bool) -> &AtomicI64 {
        if is_memory { &self.memory } else { &self.storage }
    }
}

/// What an account has on all shards. Touched once a turn, and at requests.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    stored: Stored,
    /// What all accounts have together.
    of_server: Arc<Stored>,
    consumers: AtomicI64,
    /// Requests, and those that were refused.
    pub(crate) requests: AtomicU64,
    pub(crate) refusals: AtomicU64,
}

impl Usage {
    /// Bytes in memory or on disk.
    pub(crate) fn stored(&self, is_memory: bool) -> i64 {
        self.stored.bytes(is_memory).load(Ordering::Relaxed)
    }

    /// The same of all accounts.
    pub(crate) fn stored_by_all(&self, is_memory: bool) -> i64 {
        self.of_server.bytes(is_memory).load(Ordering::Relaxed)
    }

    pub(crate) fn add_stored(&self, is_memory: bool, bytes: i64) {
        self.stored.bytes(is_memory).fetch_add(bytes, Ordering::Relaxed);
        self.of_server.bytes(is_memory).fetch_add(bytes, Ordering::Relaxed);
    }

    /// Requests since the start.
    pub(crate) fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    /// Those that were refused.
    pub(crate) fn refusals(&self) -> u64 {
        self.refusals.load(Ordering::Relaxed)
    }

    pub(crate) fn consumers(&self) -> i64 {
        self.consumers.load(Ordering::Relaxed)
    }

    pub(crate) fn add_consumer(&self) {
        self.consumers.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn remove_consumer(&self) {
        self.consumers.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The usage of each account by name, the same for all shards.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger {
    accounts: Arc<Mutex<HashMap<Arc<str>, Arc<Usage>>>>,
    of_server: Arc<Stored>,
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
        let new = || Arc::new(Usage { of_server: self.of_server.clone(), ..Usage::default() });
        known.entry(name.clone()).or_insert_with(new).clone()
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
}

impl Account {
    /// Whether its limits are for streams with more replicas only.
    pub(crate) fn lacks_tier(&self) -> bool {
        !self.tiers.is_empty() && !self.tiers.contains_key(TIER)
    }

    /// Its limits for streams of all kinds: none of those that depend on the number of replicas.
    pub(crate) fn general_limits(&self) -> Option<StorageLimits> {
        if self.tiers.is_empty() { self.limits } else { Some(StorageLimits::NOTHING) }
    }
}

/// All accounts, by number.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    list: Arc<[Account]>,
    ledger: Ledger,
    access: Option<Arc<AccessTable>>,
}

impl Accounts {
    pub(crate) fn new(ledger: Ledger) -> Self {
        Self { list: Arc::default(), ledger, access: None }
    }

    /// Takes over what the configuration says.
    pub(crate) fn learn(&mut self, access: &Arc<AccessTable>) {
        self.access = Some(access.clone());
        let account = |facts: &AccountFacts| Account {
            name: facts.name.clone(),
            name_tag: facts.name_tag.clone(),
            limits: facts.storage,
            tiers: facts.tiers.clone(),
            usage: self.ledger.of(&facts.name),
        };
        self.list = access.accounts().iter().map(account).collect();
    }

    /// Counts another atomic batch; `None` if there are as many as may be.
    pub(crate) fn open_batch(&self, max: usize) -> Option<OpenBatch> {
        let batches = &self.ledger.batches;
        let may = |open: usize| (open < max).then_some(open + 1);
        batches.fetch_update(Ordering::Relaxed, Ordering::Relaxed, may).ok()?;
        Some(OpenBatch(batches.clone()))
    }

    /// All of them, by number.
    pub(crate) fn all(&self) -> &Arc<[Account]> {
        &self.list
    }

    pub(crate) fn get(&self, number: AccountNo) -> Option<&Account> {
        self.list.get(number.index())
    }

    /// Whether an account without streams of its own has what answers a request from another one.
    pub(crate) fn is_answered_elsewhere(&self, number: AccountNo, subject: &[u8]) -> bool {
        let has_none = self.get(number).is_some_and(|account| account.limits.is_none());
        let facts = self.access.as_ref().filter(|_| has_none).and_then(|access| access.accounts().get(number.index()));
        let crossings = facts.and_then(|facts| facts.crossings.as_ref());
        crossings.is_some_and(|crossings| !crossings.services.matching(subject).is_empty())
    }

    /// Counts bytes of replicas that follow: against the limits of the server, and of no account.
    pub(crate) fn add_held(&self, is_memory: bool, bytes: i64) {
        self.ledger.of_server.bytes(is_memory).fetch_add(bytes, Ordering::Relaxed);
    }

    /// The system account.
    pub(crate) fn system(&self) -> Option<AccountNo> {
        self.access.as_ref()?.accounts().iter().position(|facts| facts.is_system).map(AccountNo::at)
    }

    /// The number of an account, if the configuration has it.
    pub(crate) fn number_of(&self, name: &str) -> Option<AccountNo> {
        self.list.iter().position(|account| *account.name == *name).map(AccountNo::at)
    }

    /// The number of an account that may have streams.
    pub(crate) fn with_streams(&self, name: &str) -> Option<AccountNo> {
        self.number_of(name).filter(|number| self.get(*number).is_some_and(|account| account.limits.is_some()))
    }
}
