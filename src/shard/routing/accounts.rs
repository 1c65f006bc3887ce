//! All accounts of one shard.

use std::ops::{Index, IndexMut};

use super::account::Account;
use super::changed::ChangedAccounts;
use crate::auth::{AccessTable, AccountMap, AccountNo};

/// Any number may be asked for: a sibling that has reloaded first speaks of accounts that are yet to come, and messages
/// may still name one that is retired. Such an account has no name, so nothing of it goes to another server.
pub(crate) struct Accounts {
    known: AccountMap<Account>,
    /// Stands for all others, and stays empty.
    blank: Account,
}

impl Accounts {
    pub(crate) fn new(access: &AccessTable, has_siblings: bool) -> Self {
        let mut accounts = Self { known: AccountMap::default(), blank: Account::new(has_siblings) };
        accounts.configure(access, &access.changed_since(None));
        accounts
    }

    /// Makes the `changed` accounts those of an access table.
    pub(crate) fn configure(&mut self, access: &AccessTable, changed: &[AccountNo]) {
        changed.iter().for_each(|&number| self[number].configure(access.account(number)));
    }

    /// Frees the accounts that are retired, but for those in which somebody has yet to take back interest.
    pub(crate) fn free_retired(&mut self, access: &AccessTable) {
        self.known.retain(|number, account| !access.is_retired(number) || account.has_interest());
    }

    #[inline]
    pub(crate) fn changed(&self) -> &ChangedAccounts {
        self.blank.changed()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Account> {
        self.known.values()
    }
}

impl Index<AccountNo> for Accounts {
    type Output = Account;

    #[inline(always)]
    fn index(&self, number: AccountNo) -> &Account {
        self.known.get(number).unwrap_or(&self.blank)
    }
}

impl IndexMut<AccountNo> for Accounts {
    #[inline(always)]
    fn index_mut(&mut self, number: AccountNo) -> &mut Account {
        self.known.get_or_insert_with(number, || self.blank.another(number))
    }
}
