//! JetStream requests of an account that is new here are [paused](super::client_pauses) until the other servers have it too.
//!
//! A resolver brings an account to each server by itself, often because of a login. The client's first request may be for a
//! leader elsewhere, and would be lost if that did not listen in the account yet. For a moment all its publishes wait:
//! what other servers want in it is known only once the shards of their connections have it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::client_pauses::PausedSubjects;
use crate::auth::{AccessTable, AccountNo};
use crate::shard::neighbours::descriptor::{NeighbourDescriptor, Side};
use crate::shard::neighbours::handover::Role;
use crate::shard::service::interest::imports_service;
use crate::shard::{Local, Router};

/// The longest wait while no new account reaches all servers: one may hang.
const STALL_TIMEOUT_NS: u64 = 2_000_000_000;
/// The longest wait while others do. Most clients wait five seconds for an answer.
const TIMEOUT_NS: u64 = 4_000_000_000;
/// The time between two checks, and what each waiting account adds to it.
const CHECK_INTERVAL_NS: u64 = 2_000_000;
const CHECK_NS: u64 = 20_000;
/// Each server with JetStream listens to the first in the system account, and to the second in each account that it has.
const OF_SYSTEM_ACCOUNT: &[u8] = b"$JS.API.ACCOUNT.PURGE._";
pub(crate) const OF_ACCOUNT: &[u8] = b"$JS.API.INFO";
/// A server without JetStream takes back interest in this, to say that it has an account.
pub(crate) const MENTION: &[u8] = b"$JS.LEAT.ACCOUNT";

#[derive(Debug, Default)]
pub(crate) struct NewAccounts {
    paused_since: BTreeMap<AccountNo, u64>,
    /// When one has last reached all servers.
    progress_at: u64,
    checked_at: u64,
    /// The pauses that last until all shards have the present accounts.
    local_pauses: Vec<u64>,
}

impl NewAccounts {
    /// Of the next check.
    pub(crate) fn deadline(&self) -> Option<u64> {
        let count = self.paused_since.len() as u64;
        (count > 0).then(|| self.checked_at + CHECK_INTERVAL_NS + count * CHECK_NS)
    }

    /// Pauses the accounts that were not there `before`, until [`NewAccounts::resume_after_siblings`].
    pub(crate) fn pause_for_siblings(&mut self, local: &mut Local, before: &AccessTable) {
        let changed = local.config.access.changed_since(Some(before));
        let is_new = |account: &AccountNo| before.accounts().get(*account).is_none_or(|it| !it.is_configured());
        for account in changed.iter().copied().filter(is_new) {
            let number = pause_of(account) - (1 << u32::BITS);
            local.client_pauses.begin(number, PausedSubjects::of(Some(account), ">"));
            self.local_pauses.push(number);
        }
    }

    pub(crate) fn resume_after_siblings(&mut self, local: &mut Local, router: &mut Router) {
        std::mem::take(&mut self.local_pauses).into_iter().for_each(|number| router.resume_clients(local, number));
    }

    /// Pauses those of the `changed` accounts that were not there `before`, or had no JetStream.
    pub(crate) fn pause(
        &mut self,
        local: &mut Local,
        router: &mut Router,
        before: &AccessTable,
        changed: &[AccountNo],
    ) {
        let servers = router.servers_with_jetstream();
        for &account in changed {
            let stores = |table: &AccessTable| {
                table
                    .accounts()
                    .get(account)
                    .filter(|it| table.token(&it.name).is_some())
                    .map(|it| it.storage.is_some())
            };
            if stores(&local.config.access) > stores(before)
                && router.is_missing_on_any(account, &servers)
                && self.paused_since.insert(account, local.now).is_none()
            {
                let subjects = PausedSubjects::of(Some(account), "$JS.>");
                local.client_pauses.begin(pause_of(account), subjects);
            }
        }
    }

    /// Resumes the accounts that have no reason to wait any longer.
    pub(crate) fn check(&mut self, local: &mut Local, router: &mut Router) {
        let (servers, mut paused) = (router.servers_with_jetstream(), std::mem::take(&mut self.paused_since));
        paused.retain(|&account, &mut since| {
            let is_missing = router.is_missing_on_any(account, &servers);
            if !is_missing {
                self.progress_at = local.now;
            }
            let deadline = (since.max(self.progress_at) + STALL_TIMEOUT_NS).min(since + TIMEOUT_NS);
            let waits = is_missing && local.now < deadline;
            if !waits {
                router.resume_clients(local, pause_of(account));
            }
            waits
        });
        (self.paused_since, self.checked_at) = (paused, local.now);
    }
}

/// The service numbers its pauses from the other end.
fn pause_of(account: AccountNo) -> u64 {
    u64::MAX - u64::from(account.0)
}

impl Router {
    fn servers_with_jetstream(&mut self) -> Vec<Arc<NeighbourDescriptor>> {
        let system = self.config.access.system_account();
        system.map(|system| self.listeners(system, OF_SYSTEM_ACCOUNT)).unwrap_or_default()
    }

    /// Whether one of these does not take the requests of an account yet.
    fn is_missing_on_any(&mut self, account: AccountNo, servers: &[Arc<NeighbourDescriptor>]) -> bool {
        let access = &self.config.access;
        let facts = access.accounts().get(account).filter(|it| it.is_configured() && !it.is_system);
        let Some(stores) = facts.filter(|_| !servers.is_empty()).map(|it| it.storage.is_some()) else { return false };
        // That an account has no JetStream is an answer of the meta leader too.
        if !stores && imports_service(access, account, OF_ACCOUNT) {
            return false;
        }
        let ready = self.listeners(account, OF_ACCOUNT);
        // Behind a gateway, what looks like JetStream may be any subscriber in the system account.
        let mut awaited = servers.iter().filter(|descriptor| stores || descriptor.side == Side::Route);
        awaited.any(|descriptor| ready.iter().all(|it| it.settings.server_id != descriptor.settings.server_id))
    }

    /// The routes and gateways that want a subject, and may lead to Leat's JetStream.
    fn listeners(&mut self, account: AccountNo, subject: &[u8]) -> Vec<Arc<NeighbourDescriptor>> {
        let destinations = self.accounts[account].destinations(subject);
        let descriptors = destinations.remote.iter().flat_map(|remote| &remote.plain).map(|holder| &holder.descriptor);
        let may_have_streams = |descriptor: &&Arc<NeighbourDescriptor>| match &descriptor.settings.role {
            Role::Route(route) => route.has_streams,
            Role::OutboundGateway { has_purposes, .. } => *has_purposes,
            Role::InboundGateway { .. } | Role::Leafnode(_) => false,
        };
        descriptors.filter(may_have_streams).cloned().collect()
    }
}
