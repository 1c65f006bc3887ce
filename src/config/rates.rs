//! `leat { rates }`: how fast accounts and users may publish.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use super::DEFAULT_ACCOUNT;
use super::access::accounts::Access;
use super::access::authorization::Identity;
use super::grammar::Value;
use super::keys::{Item, Key, KeyReader, read};

/// Stands for each account, or each user, that has no entry of its own.
const EACH: &str = "*";

/// Messages and bytes in a second; `None` for any number.
pub(crate) type Rate = [Option<NonZeroU64>; 2];

/// By account and user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rates(BTreeMap<(String, Option<String>), Rate>);

#[derive(Default)]
struct Entry {
    account: Option<String>,
    user: Option<String>,
    rate: Rate,
}

const KEYS: &[Key<Entry>] = &[
    Key::<Entry>::any_text(&["account"], "", "Name or public key", |entry, text| entry.account = Some(text.to_owned())),
    Key::<Entry>::any_text(&["user"], "", "Name or public key", |entry, text| entry.user = Some(text.to_owned())),
    Key::<Entry>::limit(&["messages"], "-1", "In a second", |entry, number| limit(number).map(|it| entry.rate[0] = it)),
    Key::<Entry>::limit(&["bytes"], "-1", "In a second", |entry, number| limit(number).map(|it| entry.rate[1] = it)),
];

fn limit(number: i64) -> Result<Option<NonZeroU64>, String> {
    if number == -1 {
        return Ok(None);
    }
    let limit = NonZeroU64::new(read::count(number)? as u64);
    limit.map(Some).ok_or_else(|| "a rate is at least 1, or -1 for no limit".to_owned())
}

impl Rates {
    pub(super) fn read(item: &Item<'_>, reader: &mut KeyReader) -> Result<Self, String> {
        let wrong = |value: &Value| format!("expected rates as an array of maps, got {}", value.kind());
        let Value::Array(nodes) = &item.node.value else { return Err(wrong(&item.node.value)) };
        let mut rates = Self::default();
        for node in nodes.iter() {
            let Value::Map(map) = &node.value else { return Err(wrong(&node.value)) };
            let entry = reader.block(map, KEYS);
            let whose = (entry.account.unwrap_or_else(|| EACH.to_owned()), entry.user);
            if rates.0.insert(whose.clone(), entry.rate).is_some() {
                return Err(format!("rates has two entries for {}", describe(&whose)));
            }
        }
        Ok(rates)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// That of a user, or without one that of a whole account. The system account has to be named.
    pub(crate) fn find(&self, account: &str, is_system: bool, user: Option<&str>) -> Option<Rate> {
        let each = if is_system { account } else { EACH };
        let mut keys = [user, user.and(Some(EACH))].into_iter().flat_map(|user| [(account, user), (each, user)]);
        let rate = keys.find_map(|(account, user)| self.0.get(&(account.to_owned(), user.map(str::to_owned))));
        rate.copied().filter(|rate| *rate != Rate::default())
    }

    /// Warnings about entries for nobody. `shared_user` is that of all clients.
    pub(super) fn advice(&self, access: &Access, shared_user: Option<&str>) -> Vec<String> {
        let accounts = || {
            let named = access.accounts.iter().map(|account| (&*account.name, &account.users));
            named.chain([(DEFAULT_ACCOUNT, &access.users)])
        };
        let is_known = |(account, user): &(String, Option<String>)| {
            if access.operators.are_asked() {
                return account == EACH || nkeys::from_public_key(account).is_ok();
            }
            let user =
                user.as_deref().filter(|user| *user != EACH && Some(*user) != shared_user && access.callout.is_none());
            accounts().filter(|(name, _)| account == EACH || account == name).any(|(_, users)| {
                let mut identities = users.iter().map(|user| &user.identity);
                user.is_none_or(|user| {
                    identities.any(|(Identity::Password { user: it, .. } | Identity::Nkey(it))| it == user)
                })
            })
        };
        let unknown = self.0.keys().filter(|whose| !is_known(whose));
        unknown
            .map(|whose| format!("The rate for {} has no effect: there is no such name or key", describe(whose)))
            .collect()
    }
}

fn describe((account, user): &(String, Option<String>)) -> String {
    user.as_ref().map(|user| format!("user {user:?} of ")).unwrap_or_default() + &format!("account {account:?}")
}
