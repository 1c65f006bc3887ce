//! Traffic by account and by kind of connection, at no cost per message: what closed connections have left behind is
//! kept here, and the open ones are added when somebody asks.

use std::collections::BTreeMap;

use super::connection::conn::{Conn, Traffic};
use super::snapshot::{AccountSnapshot, Closed, ConnKind, Flow};
use crate::auth::AccountNo;
use crate::wire::errors::CloseReason;

/// The sums of a shard's closed connections.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) closed: Closed,
    accounts: BTreeMap<AccountNo, AccountSnapshot>,
}

impl Ledger {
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
            self.closed.of_links += flow(conn);
        }
        if kind.has_account() {
            let account = self.accounts.entry(conn.account).or_default();
            account.closed += 1;
            account.slow_consumers += u64::from(is_slow);
            account.add_flow(kind, flow(conn));
        }
    }

    /// The accounts with these open clients and leafnodes added.
    pub(super) fn accounts<'a>(&self, open: impl Iterator<Item = &'a Conn>) -> BTreeMap<AccountNo, AccountSnapshot> {
        let mut accounts = self.accounts.clone();
        for conn in open {
            let (account, kind) = (accounts.entry(conn.account).or_default(), conn.role());
            *if kind == ConnKind::Client { &mut account.clients } else { &mut account.leafnodes } += 1;
            account.subscriptions += conn.subs.len() as u64;
            account.add_flow(kind, flow(conn));
        }
        accounts
    }
}

fn flow(conn: &Conn) -> Flow {
    let Traffic { in_msgs, out_msgs, in_bytes, out_bytes, .. } = conn.traffic;
    Flow { in_msgs, out_msgs, in_bytes, out_bytes }
}
