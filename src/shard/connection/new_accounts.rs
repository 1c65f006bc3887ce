//! Logins to an account that has just got JetStream here wait until the other servers with JetStream have it too.
//!
//! A resolver brings an account to each server by itself, often because of this very login. The client's first request
//! may be for a leader elsewhere, and would be lost if that did not listen in the account yet.

use std::collections::HashMap;

use crate::auth::{AccessTable, AccountNo, Grant};
use crate::shard::Shard;

/// An account is new for so long, nanoseconds: less than clients wait for their login.
const NEW_FOR: u64 = 1_000_000_000;
/// A login that waits looks again after so long, nanoseconds.
pub(super) const LOOK_GAP: u64 = 5_000_000;
/// Each server with JetStream listens to the first in the system account, and to the second in each account that it has.
const OF_SYSTEM_ACCOUNT: &[u8] = b"$JS.API.ACCOUNT.PURGE._";
pub(crate) const OF_ACCOUNT: &[u8] = b"$JS.API.INFO";

/// Until when each is new.
#[derive(Debug, Default)]
pub(crate) struct NewAccounts(HashMap<AccountNo, u64>);

impl NewAccounts {
    /// The table `after` replaces `before`.
    pub(crate) fn follow(&mut self, now: u64, before: &AccessTable, after: &AccessTable, changed: &[AccountNo]) {
        self.0.retain(|_, until| *until > now);
        let stores =
            |table: &AccessTable, account| table.accounts().get(account).is_some_and(|it| it.storage.is_some());
        let new = changed.iter().filter(|account| stores(after, **account) && !stores(before, **account));
        self.0.extend(new.map(|account| (*account, now + NEW_FOR)));
    }
}

impl Shard {
    /// Whether a login has to wait for other servers.
    pub(super) fn awaits_other_servers(&mut self, grant: &Grant) -> bool {
        let is_new = self.new_accounts.0.get(&grant.account).is_some_and(|until| *until > self.now);
        let system = self.config.access.system_account().filter(|_| is_new && grant.basis.token_user().is_some());
        system
            .is_some_and(|system| self.listeners(grant.account, OF_ACCOUNT) < self.listeners(system, OF_SYSTEM_ACCOUNT))
    }

    /// The routes and gateways that want a subject.
    fn listeners(&mut self, account: AccountNo, subject: &[u8]) -> usize {
        let destinations = self.accounts[account].destinations(subject);
        let holders = destinations.abroad.iter().flat_map(|abroad| &abroad.plain);
        holders.filter(|holder| !holder.card.side.is_leaf()).count()
    }
}
