//! Logins wait until the other servers with JetStream have their account too.
//!
//! A resolver brings an account to each server by itself, often because of this very login. The client's first request
//! may be for a leader elsewhere, and would be lost if that did not listen in the account yet.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use crate::auth::{AccessTable, AccountNo};
use crate::shard::Shard;
use crate::shard::io::Io;
use crate::shard::neighbours::card::{Card, Side};
use crate::shard::neighbours::handover::Role;
use crate::shard::service::interest::imports_service;

/// The longest wait, nanoseconds: less than clients wait for their login.
const WAIT_MAX: u64 = 1_000_000_000;
/// A login that waits looks again after so long, nanoseconds.
pub(crate) const LOOK_GAP: u64 = 5_000_000;
/// Each server with JetStream listens to the first in the system account, and to the second in each account that it has.
const OF_SYSTEM_ACCOUNT: &[u8] = b"$JS.API.ACCOUNT.PURGE._";
pub(crate) const OF_ACCOUNT: &[u8] = b"$JS.API.INFO";

/// The accounts that some server lacks. It may never get them, so it is waited for once, and again when it has reconnected.
#[derive(Debug, Default)]
pub(crate) struct NewAccounts(HashMap<AccountNo, Wait>);

#[derive(Debug, Default)]
struct Wait {
    /// The id of the latest connection to such a server.
    link: Option<u64>,
    until: u64,
}

impl NewAccounts {
    pub(crate) fn forget_gone(&mut self, access: &AccessTable) {
        self.0.retain(|account, _| access.account(*account).is_configured());
    }
}

impl Shard {
    /// Whether the login of a leafnode has to wait for other servers.
    pub(crate) fn leafnode_awaits_other_servers<I: Io>(&mut self, io: &mut I, account: AccountNo) -> bool {
        self.now = io.now();
        self.look(io);
        self.config.access.accounts().get(account).is_some() && self.awaits_other_servers(account)
    }

    /// The same of a client.
    pub(super) fn awaits_other_servers(&mut self, account: AccountNo) -> bool {
        let link = self.latest_link_without(account);
        if link.is_none() {
            self.new_accounts.0.remove(&account);
            return false;
        }
        let wait = self.new_accounts.0.entry(account).or_default();
        if wait.link < link {
            *wait = Wait { link, until: self.now + WAIT_MAX };
        }
        self.now < wait.until
    }

    /// The latest connection to a server that does not take the requests of an account yet. Those may go through imports.
    fn latest_link_without(&mut self, account: AccountNo) -> Option<u64> {
        let access = Arc::clone(&self.config.access);
        access.token(&access.account(account).name)?;
        let system = access.system_account().filter(|system| *system != account)?;
        let servers = Some(self.listeners(system, OF_SYSTEM_ACCOUNT)).filter(|servers| !servers.is_empty())?;
        let (mut seen, mut open, mut latest) = (BTreeSet::from([system, account]), vec![account], None);
        while let Some(next) = open.pop() {
            let facts = access.account(next);
            let exporters = facts.crossings.iter().flat_map(|it| it.services.values()).map(|service| service.to);
            open.extend(exporters.filter(|exporter| seen.insert(*exporter)));
            // That an account has no JetStream is an answer of the meta leader too.
            let stores = facts.storage.is_some();
            if stores || next == account && !imports_service(&access, account, OF_ACCOUNT) {
                let ready = self.listeners(next, OF_ACCOUNT);
                let lacks = |card: &&Arc<Card>| ready.iter().all(|it| it.settings.server_id != card.settings.server_id);
                // Behind a gateway, what looks like JetStream may be any subscriber in the system account.
                let awaited = servers.iter().filter(|card| stores || card.side == Side::Route);
                latest = latest.max(awaited.filter(lacks).map(|card| card.address.id()).max());
            }
        }
        latest
    }

    /// The routes and gateways that want a subject, and may lead to Leat's JetStream.
    fn listeners(&mut self, account: AccountNo, subject: &[u8]) -> Vec<Arc<Card>> {
        let destinations = self.accounts[account].destinations(subject);
        let cards = destinations.abroad.iter().flat_map(|abroad| &abroad.plain).map(|holder| &holder.card);
        let may_have_streams = |card: &&Arc<Card>| match &card.settings.role {
            Role::Route(route) => route.has_streams,
            Role::OutboundGateway { has_purposes, .. } => *has_purposes,
            Role::InboundGateway { .. } | Role::Leafnode(_) => false,
        };
        cards.filter(may_have_streams).cloned().collect()
    }
}
