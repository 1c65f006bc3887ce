//! Accounts that somebody needs and that the access table lacks: what the resolver has to look up.
//!
//! Shards and the threads for logins leave keys here; the thread of the system account takes them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use crossbeam_channel::{Receiver, Sender, bounded};

/// Keys that wait to be taken. Further ones are asked for again with the next access table, or the next login.
const KEYS_MAX: usize = 1 << 16;

/// Is told whether the account is in the access table now. Shards have got that table before.
pub(crate) type Waiter = Box<dyn FnOnce(bool) + Send>;

/// Why an account is wanted.
#[derive(Default)]
pub(crate) struct Want {
    /// Streams or other servers depend on it, so it is looked up until it is found.
    pub(crate) is_needed: bool,
    /// Logins, which get one lookup.
    pub(crate) waiters: Vec<Waiter>,
}

/// By public key.
pub(crate) struct WantedAccounts {
    wants: Mutex<HashMap<String, Want>>,
    has_all_with_jetstream: AtomicBool,
    /// How often accounts were needed, and how many of those times the resolver has dealt with.
    needs: AtomicU64,
    needs_met: AtomicU64,
    /// Holds one signal, with which later ones merge.
    news: (Sender<()>, Receiver<()>),
}

impl Default for WantedAccounts {
    fn default() -> Self {
        let (wants, has_all_with_jetstream, needs, needs_met) = Default::default();
        Self { wants, has_all_with_jetstream, needs, needs_met, news: bounded(1) }
    }
}

impl std::fmt::Debug for WantedAccounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WantedAccounts")
    }
}

impl WantedAccounts {
    /// Asks for an account: for one login, or without a waiter until it is found.
    pub(crate) fn add(&self, key: &str, waiter: Option<Waiter>) {
        let mut wants = self.wants.lock().unwrap_or_else(PoisonError::into_inner);
        // The key becomes part of a subject, a URL and the name of a file.
        let is_key = key.starts_with('A') && nkeys::from_public_key(key).is_ok();
        if !is_key || (wants.len() >= KEYS_MAX && !wants.contains_key(key)) {
            drop(wants);
            return waiter.into_iter().for_each(|waiter| waiter(false));
        }
        let want = wants.entry(key.to_owned()).or_default();
        want.is_needed |= waiter.is_none();
        self.needs.fetch_add(u64::from(waiter.is_none()), Ordering::SeqCst);
        want.waiters.extend(waiter);
        let _ = self.news.0.try_send(());
    }

    /// Asks for all accounts with JetStream, for good: requests may come from a server that does not wait for them to be loaded.
    pub(crate) fn add_all_with_jetstream(&self) {
        self.has_all_with_jetstream.store(true, Ordering::SeqCst);
        self.needs.fetch_add(1, Ordering::SeqCst);
        let _ = self.news.0.try_send(());
    }

    pub(crate) fn has_all_with_jetstream(&self) -> bool {
        self.has_all_with_jetstream.load(Ordering::SeqCst)
    }

    /// Whether accounts are needed that the resolver may have at hand, and has not put in force yet.
    pub(crate) fn is_loading(&self) -> bool {
        self.needs_met.load(Ordering::SeqCst) < self.needs.load(Ordering::SeqCst)
    }

    /// What was taken with this mark is in force, or is being looked up elsewhere.
    pub(crate) fn confirm(&self, mark: u64) {
        self.needs_met.store(mark, Ordering::SeqCst);
    }

    /// Ready while there is something to take.
    pub(crate) fn news(&self) -> &Receiver<()> {
        &self.news.1
    }

    /// All that was asked for since the last call, and the mark for [`WantedAccounts::confirm`].
    pub(crate) fn take(&self) -> (HashMap<String, Want>, u64) {
        let _ = self.news.1.try_recv();
        let mut wants = self.wants.lock().unwrap_or_else(PoisonError::into_inner);
        (std::mem::take(&mut wants), self.needs.load(Ordering::SeqCst))
    }
}
