//! Traffic by account and by kind of connection. That of clients and leafnodes costs nothing per message: what closed
//! connections have left behind is kept here, and the open ones are added when somebody asks. Routes and gateways carry
//! many accounts, so each of their messages is entered.

use std::collections::BTreeMap;

use super::connection::conn::Conn;
use super::neighbours::descriptor::Side;
use super::snapshot::{AccountSnapshot, Closed, ConnKind, Flow};
use crate::auth::{AccessTable, AccountMap, AccountNo};
use crate::wire::errors::CloseReason;

/// The sums of a shard's closed connections, routes and gateways.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) closed: Closed,
    accounts: BTreeMap<AccountNo, AccountSnapshot>,
    /// Over routes and over gateways.
    carried: AccountMap<[Flow; 2]>,
}

impl Ledger {
    /// Enters traffic with another server, unless its connection belongs to the account.
    #[inline]
    pub(super) fn carry(&mut self, side: Side, account: AccountNo, flow: Flow) {
        if side.is_leaf() {
            return;
        }
        self.carried.get_or_insert_with(account, Default::default)[usize::from(side == Side::Gateway)] += flow;
    }

    pub(super) fn free_retired(&mut self, access: &AccessTable) {
        self.accounts.retain(|account, _| !access.is_retired(*account));
        self.carried.retain(|account, _| !access.is_retired(account));
    }

    /// Enters a slow consumer that stays open.
    pub(super) fn retry_write(&mut self, conn: &Conn) {
        self.closed.retried.count(conn.role());
        if conn.role().has_account() {
            self.accounts.entry(conn.account).or_default().slow_consumers += 1;
        }
    }

    /// Enters a connection that is being closed.
    pub(super) fn close(&mut self, conn: &Conn, reason: CloseReason) {
        let kind = conn.role();
        let is_slow = matches!(reason, CloseReason::SlowConsumerPending | CloseReason::SlowConsumerDeadline);
        if is_slow {
            self.closed.slow.count(kind);
        } else if reason == CloseReason::StaleConnection {
            self.closed.stale.count(kind);
        }
        if kind != ConnKind::Client {
            self.closed.of_links += conn.traffic.flow;
        }
        if kind.has_account() {
            let account = self.accounts.entry(conn.account).or_default();
            account.closed += 1;
            account.slow_consumers += u64::from(is_slow);
            account.add_flow(kind, conn.traffic.flow);
        }
    }

    /// The accounts with these open clients and leafnodes added.
    pub(super) fn accounts<'a>(&self, open: impl Iterator<Item = &'a Conn>) -> BTreeMap<AccountNo, AccountSnapshot> {
        let mut accounts = self.accounts.clone();
        let used = self.carried.iter().filter(|(_, flows)| **flows != [Flow::default(); 2]);
        for (number, [of_routes, of_gateways]) in used {
            let account = accounts.entry(number).or_default();
            account.add_flow(ConnKind::Route, *of_routes);
            account.add_flow(ConnKind::Gateway, *of_gateways);
        }
        for conn in open {
            let (account, kind) = (accounts.entry(conn.account).or_default(), conn.role());
            *if kind == ConnKind::Client { &mut account.clients } else { &mut account.leafnodes } += 1;
            account.subscriptions += conn.subs.len() as u64;
            account.add_flow(kind, conn.traffic.flow);
        }
        accounts
    }
}
