//! The accounts of a shard in which interest has changed, so that a turn does not look at the others.

use std::cell::RefCell;
use std::collections::BTreeSet;

use crate::auth::AccountNo;

/// Accounts that somebody has yet to look at.
#[derive(Debug, Default)]
pub(crate) struct AccountSet(RefCell<BTreeSet<AccountNo>>);

impl AccountSet {
    pub(super) fn insert(&self, account: AccountNo) {
        self.0.borrow_mut().insert(account);
    }

    #[inline]
    pub(crate) fn pop(&self) -> Option<AccountNo> {
        self.0.borrow_mut().pop_first()
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }
}

/// By who is to be told. All accounts of a shard share it, and enter themselves.
#[derive(Debug, Default)]
pub(crate) struct ChangedAccounts {
    pub(crate) for_siblings: AccountSet,
    pub(crate) for_neighbours: AccountSet,
    pub(crate) for_service: AccountSet,
}
