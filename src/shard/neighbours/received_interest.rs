//! What a neighbour wants.
//!
//! All that it has said is kept, also of accounts that are not known here and of subjects that may not go there: a
//! reload can change either, and the neighbour would not say it again. The rest is *attached*: it stands in the indexes
//! of all shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::fast::RandomState;
use hashbrown::{HashMap, HashSet};

use super::descriptor::{Holder, NeighbourDescriptor, Stake};
use super::handover::{Role, RouteAccounts, RouteSettings};
use super::sent_interest::{LOOP_PREFIX, is_between_servers};
use super::{Neighbour, sort_if_simulated};
use crate::auth::accounts::load::MemoryCharge;
use crate::auth::{AccessTable, AccountNo};
use crate::base::subject::{self, REST};
use crate::shard::connection::commands::interest_bytes;
use crate::shard::connection::new_accounts::{MENTION, OF_ACCOUNT};
use crate::shard::routing::tally::{join_key, split_key};
use crate::shard::slots::ConnSlot;
use crate::shard::snapshot::{InterestMode, InterestSnapshot, SubSnapshot};
use crate::shard::{Local, Router, Shard};
use crate::wire::cluster::{Interest, ModeSwitch};
use crate::wire::errors::{CloseReason, Quoted, Violation};

/// Subjects that a cluster in optimistic mode may refuse in one account; it gets further ones all the same. Servers
/// leave that mode after a thousand.
const REFUSED_MAX: usize = 10_000;
/// A leafnode may subscribe to this part of `memory_limit` although its account has used up its memory.
const ASSURED_SHARE: usize = 256;

/// The interest of one neighbour, by the name of the account.
#[derive(Debug, Default)]
pub(super) struct Heard {
    accounts: BTreeMap<Box<[u8]>, AccountInterest>,
}

#[derive(Debug, Default)]
struct AccountInterest {
    /// `None` while it is not attached.
    number: Option<AccountNo>,
    /// Its account was deleted here, so what is left of this is no reason to look for that.
    was_retired: bool,
    /// By the cluster of leafnodes that it is from; under the empty name if it is from none.
    origins: BTreeMap<Box<[u8]>, OriginInterest>,
    mode: InterestMode,
    /// Stands in the index for all subjects until the mode is interest-only, unless the whole account is refused.
    assumed: Option<Arc<Holder>>,
    is_refused: bool,
    refused: HashSet<Box<[u8]>, RandomState>,
    /// What `origins` take on all shards, and the account's charge for that while it is attached.
    bytes: usize,
    memory: MemoryCharge,
}

impl AccountInterest {
    fn charge(&mut self, access: &AccessTable) {
        self.memory.set_in_steps(self.bytes, || Some(&access.accounts().get(self.number?)?.load));
    }
}

#[derive(Debug)]
struct OriginInterest {
    holder: Arc<Holder>,
    weights: HashMap<Box<[u8]>, u32, RandomState>,
}

impl Heard {
    fn account(&mut self, name: &[u8], descriptor: &NeighbourDescriptor) -> &mut AccountInterest {
        if !self.accounts.contains_key(name) {
            let mode = first_mode(descriptor);
            self.accounts.insert(name.into(), AccountInterest { mode, ..AccountInterest::default() });
        }
        self.accounts.get_mut(name).expect("inserted above")
    }

    /// Forgets the accounts that leave the pool for a route of their own. nats-server tells their interest there anew,
    /// and takes nothing back here. Nothing may be attached.
    pub(super) fn forget_moved(&mut self, old: &Role, new: &Role) {
        let [old, new] = [old, new].map(|role| match role {
            Role::Route(RouteSettings { accounts: RouteAccounts::Pooled { dedicated, .. }, .. }) => &dedicated[..],
            _ => &[],
        });
        for name in new.iter().filter(|name| !old.contains(name)) {
            self.accounts.remove(name.as_bytes());
        }
    }

    /// Whether a cluster in optimistic mode has said that nobody there wants a subject.
    pub(super) fn refuses(&self, account: &[u8], subject: &[u8]) -> bool {
        self.accounts.get(account).is_some_and(|interest| interest.refused.contains(subject))
    }

    pub(super) fn snapshots(&self, lists_subscriptions: bool) -> Vec<InterestSnapshot> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let snapshots =
            self.accounts.iter().filter(|(_, interest)| interest.number.is_some()).map(|(name, interest)| {
                let origins = interest.origins.values();
                let listed = origins.clone().filter(|_| lists_subscriptions).flat_map(|origin| origin.weights.keys());
                InterestSnapshot {
                    account: text(name),
                    mode: interest.mode,
                    refused_count: interest.refused.len() as u64,
                    subscription_count: origins.map(|origin| origin.weights.len() as u64).sum(),
                    subscriptions: listed
                        .map(|key| split_key(key))
                        .map(|(key, queue)| SubSnapshot {
                            subject: text(key),
                            queue: queue.map(text),
                            ..SubSnapshot::default()
                        })
                        .collect(),
                }
            });
        snapshots.collect()
    }
}

fn first_mode(descriptor: &NeighbourDescriptor) -> InterestMode {
    if is_optimistic(descriptor) { InterestMode::Optimistic } else { InterestMode::InterestOnly }
}

/// Whether a cluster gets all messages of an account until it says otherwise.
#[inline]
pub(super) fn is_optimistic(descriptor: &NeighbourDescriptor) -> bool {
    matches!(descriptor.settings.role, Role::OutboundGateway { is_interest_only: false, .. })
}

impl Local {
    fn account_interest(&mut self, access: &AccessTable, slot: ConnSlot, name: &[u8]) -> &mut AccountInterest {
        let neighbour = self.neighbour(slot);
        let is_new = !neighbour.heard.accounts.contains_key(name);
        let interest = neighbour.heard.account(name, &neighbour.descriptor);
        if is_new {
            access.need(name);
            interest.number = access.account_named(name);
        }
        interest
    }
}

impl Shard {
    /// A neighbour wants something, or no longer does.
    pub(super) fn hear_interest(&mut self, slot: ConnSlot, interest: &Interest<'_>) {
        let Interest { origin, account, subject, queue, weight } = *interest;
        let descriptor = self.local.neighbour(slot).descriptor.clone();
        let leaf_account;
        let (account, origin, keys_max) = match &descriptor.settings.role {
            _ if !subject::is_valid_subscription(subject) => return,
            Role::InboundGateway { .. } => return,
            Role::Leafnode(leaf) => {
                if weight > 0
                    && subject.starts_with(LOOP_PREFIX)
                    && subject == self.config.loop_subject(&self.router.accounts[leaf.account].name)
                {
                    return self.break_loop(slot, leaf.account);
                }
                leaf_account = self.router.accounts[leaf.account].name.clone();
                (leaf_account.as_bytes(), descriptor.leaf_cluster(), leaf.max_subscriptions)
            }
            Role::Route(RouteSettings { accounts, has_origins_in_unsub, .. }) => {
                let account = if let RouteAccounts::Dedicated(name) = accounts { name.as_bytes() } else { account };
                // Interest has to be found again by what takes it back.
                (account, if *has_origins_in_unsub { origin } else { b"" }, None)
            }
            Role::OutboundGateway { .. } => (account, origin, None),
        };
        // The account may have been deleted, and be back on that server.
        if weight > 0 && subject == OF_ACCOUNT || subject == MENTION {
            self.config.access.need(account);
        }
        let config = &self.config;
        let known = self.local.account_interest(&config.access, slot, account);
        // The other connections are the operator's.
        let is_of_tenant = descriptor.side.is_leaf() && !descriptor.settings.has_dialled;
        if let Some(number) = known.number.filter(|_| is_of_tenant && weight > 0)
            && known.bytes > config.budget.limit() / ASSURED_SHARE
            && !config.budget.takes_subscriptions_of(&config.access.account(number).load)
        {
            // Its clients would not hear of a refusal, and it would never repeat the subscription.
            tracing::error!(
                "{} - maximum subscriptions exceeded: its account has used up its part of memory_limit; raise that limit",
                self.local.conns[slot].label()
            );
            return self.close(slot, CloseReason::MaximumSubscriptions);
        }
        if known.mode == InterestMode::Optimistic && queue.is_none() {
            if weight > 0 {
                known.refused.remove(subject);
            } else if known.refused.len() < REFUSED_MAX {
                known.refused.insert(subject.into());
            }
            return;
        }
        let of_origin = known.origins.entry(origin.into()).or_insert_with(|| OriginInterest {
            holder: Holder::new(&descriptor, Stake::Interest { origin: origin.into() }),
            weights: HashMap::default(),
        });
        let (key, weights, holder) = (join_key(subject, queue), &mut of_origin.weights, of_origin.holder.clone());
        if weight > 0 && keys_max.is_some_and(|max| weights.len() >= max) && !weights.contains_key(&key[..]) {
            return self.local.violation(slot, &Violation::MaximumSubscriptions);
        }
        let old = if weight == 0 { weights.remove(&key[..]) } else { weights.insert(key[..].into(), weight) };
        if weights.is_empty() && !origin.is_empty() {
            known.origins.remove(origin);
        }
        let bytes = interest_bytes(subject, queue, config.shards);
        known.bytes = known.bytes + usize::from(weight > 0) * bytes - old.map_or(0, |_| bytes);
        known.charge(&config.access);
        if let Some(number) = known.number {
            self.router.set_interest(number, &holder, &key, old.unwrap_or(0), weight);
            self.router.feed_all(&mut self.local, slot);
        }
    }

    fn break_loop(&mut self, slot: ConnSlot, account: AccountNo) {
        let account = Quoted(self.router.accounts[account].name.as_bytes());
        let text = format!("Loop detected for leafnode account={account}. Delaying attempt to reconnect for 30s");
        tracing::error!("{} - {text}", self.local.conns[slot].label());
        self.local.say(slot, format!("-ERR '{text}'\r\n").as_bytes());
        self.close(slot, CloseReason::LoopDetected);
    }
}

impl Router {
    /// Another cluster wants nothing of an account, or something again. That matters in optimistic mode only.
    pub(super) fn hear_of_account(&mut self, local: &mut Local, slot: ConnSlot, account: &[u8], is_wanted: bool) {
        self.change_mode(local, slot, account, |interest| {
            interest.is_refused = !is_wanted;
            interest.refused.clear();
        });
    }

    /// Another cluster begins to tell all of its interest in an account, or has done so.
    pub(super) fn hear_switch(&mut self, local: &mut Local, slot: ConnSlot, switch: &ModeSwitch) {
        self.change_mode(local, slot, &switch.account, |interest| {
            if switch.is_complete {
                (interest.mode, interest.refused) = (InterestMode::InterestOnly, HashSet::default());
            } else if interest.mode == InterestMode::Optimistic {
                interest.mode = InterestMode::Transitioning;
            }
        });
    }

    fn change_mode(
        &mut self,
        local: &mut Local,
        slot: ConnSlot,
        account: &[u8],
        change: impl FnOnce(&mut AccountInterest),
    ) {
        let descriptor = local.neighbour(slot).descriptor.clone();
        if matches!(descriptor.settings.role, Role::OutboundGateway { .. }) {
            let interest = local.account_interest(&self.config.access, slot, account);
            change(interest);
            self.assume(&descriptor, interest);
        }
    }

    /// Begins or ceases to send a cluster everything, as its mode says.
    fn assume(&mut self, descriptor: &Arc<NeighbourDescriptor>, interest: &mut AccountInterest) {
        let Some(number) = interest.number else { return };
        if interest.mode == InterestMode::InterestOnly || interest.is_refused {
            if let Some(holder) = interest.assumed.take() {
                self.set_interest(number, &holder, REST, 1, 0);
            }
        } else if interest.assumed.is_none() {
            self.set_interest(number, interest.assumed.insert(Holder::new(descriptor, Stake::Assumed)), REST, 0, 1);
        }
    }

    /// Attaches the interest of a neighbour in all accounts that are known, as far as it is not attached.
    pub(super) fn attach_interest(&mut self, Neighbour { descriptor, heard, .. }: &mut Neighbour) {
        for facts in self.config.access.accounts().values().filter(|_| is_optimistic(descriptor)) {
            heard.account(facts.name.as_bytes(), descriptor);
        }
        // Each was asked for when it was first heard of, and may still be queued.
        let asks_again = !self.config.access.is_loading();
        for (name, interest) in heard.accounts.iter_mut().filter(|(_, interest)| interest.number.is_none()) {
            if asks_again && !interest.was_retired {
                self.config.access.need(name);
            }
            interest.number = self.config.access.account_named(name);
            let Some(number) = interest.number else { continue };
            interest.was_retired = false;
            interest.charge(&self.config.access);
            for (origin, of_origin) in &mut interest.origins {
                of_origin.holder = Holder::new(descriptor, Stake::Interest { origin: origin.clone() });
                self.set_all(number, of_origin, |weight| (0, weight));
            }
            self.assume(descriptor, interest);
        }
    }

    /// Takes all interest of a neighbour out of the indexes.
    pub(super) fn detach_interest(&mut self, neighbour: &mut Neighbour) {
        neighbour.heard.accounts.values_mut().for_each(|interest| self.detach(interest));
    }

    fn detach(&mut self, interest: &mut AccountInterest) {
        let Some(number) = interest.number.take() else { return };
        interest.memory = MemoryCharge::default();
        for of_origin in interest.origins.values() {
            self.set_all(number, of_origin, |weight| (weight, 0));
        }
        if let Some(holder) = interest.assumed.take() {
            self.set_interest(number, &holder, REST, 1, 0);
        }
    }

    /// Detaches the interest of a neighbour in retired accounts, and forgets those of them in which it has none left.
    pub(super) fn forget_retired(&mut self, neighbour: &mut Neighbour) {
        let access = Arc::clone(&self.config.access);
        neighbour.last_account.take_if(|(account, _)| access.is_retired(*account));
        let first_mode = first_mode(&neighbour.descriptor);
        neighbour.heard.accounts.retain(|_, interest| {
            if interest.number.is_some_and(|number| access.is_retired(number)) {
                self.detach(interest);
                interest.was_retired = true;
            }
            let is_empty = || interest.origins.values().all(|origin| origin.weights.is_empty());
            !(interest.was_retired && interest.mode == first_mode && is_empty())
        });
    }

    fn set_all(&mut self, account: AccountNo, interest: &OriginInterest, old_and_new: fn(u32) -> (u32, u32)) {
        let mut weights: Vec<_> = interest.weights.iter().collect();
        sort_if_simulated(&mut weights, |(key, _)| key);
        for (key, weight) in weights {
            let (old, new) = old_and_new(*weight);
            self.set_interest(account, &interest.holder, key, old, new);
        }
    }

    /// Changes a weight in the indexes of all shards, unless nothing of the subject may go to its holder.
    pub(super) fn set_interest(&mut self, account: AccountNo, holder: &Arc<Holder>, key: &[u8], old: u32, new: u32) {
        let ((pattern, queue), descriptor) = (split_key(key), &holder.descriptor);
        if old != new
            && (descriptor.exports.lets_interest(pattern, queue, descriptor.side.is_leaf())
                || is_between_servers(pattern))
        {
            self.accounts[account].neighbour_interest(holder, key, old, new);
            if !self.siblings.is_empty() {
                self.siblings.push_interest(account, Some(holder), old, new, key);
            }
        }
    }
}
