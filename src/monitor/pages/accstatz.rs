//! `/accstatz`: connections and traffic of accounts.

use std::collections::BTreeMap;
use std::time::SystemTime;

use serde::Serialize;

use crate::auth::AccountNo;
use crate::auth::access_table::AccountFacts;
use crate::base::clock::timestamp;
use crate::monitor::Facts;
use crate::shard::snapshot::{AccountSnapshot, Flow, ShardSnapshot, Want};

#[derive(Serialize)]
pub(crate) struct Accstatz<'a> {
    server_id: &'a str,
    now: String,
    account_statz: Vec<AccountStat<'a>>,
}

#[derive(Serialize)]
pub(crate) struct AccountStat<'a> {
    acc: &'a str,
    name: &'a str,
    conns: u64,
    leafnodes: u64,
    total_conns: u64,
    num_subscriptions: u64,
    sent: Amounts,
    received: Amounts,
    slow_consumers: u64,
}

#[derive(Serialize)]
struct Amounts {
    #[serde(flatten)]
    all: Amount,
    gateways: Amount,
    routes: Amount,
    leafs: Amount,
}

/// Traffic in one direction.
#[derive(Serialize)]
pub(crate) struct Amount {
    msgs: u64,
    bytes: u64,
}

impl Amount {
    /// By the server.
    pub(crate) fn sent(flow: Flow) -> Self {
        Self { msgs: flow.out_msgs, bytes: flow.out_bytes }
    }

    pub(crate) fn received(flow: Flow) -> Self {
        Self { msgs: flow.in_msgs, bytes: flow.in_bytes }
    }
}

impl Accstatz<'_> {
    pub(crate) fn is_empty(&self) -> bool {
        self.account_statz.is_empty()
    }
}

impl<'a> AccountStat<'a> {
    pub(crate) fn new(account: &'a AccountFacts, sum: &AccountSnapshot) -> Self {
        let amounts = |of: fn(Flow) -> Amount| Amounts {
            all: of(sum.flow),
            gateways: of(sum.of_gateways),
            routes: of(sum.of_routes),
            leafs: of(sum.of_leafnodes),
        };
        Self {
            acc: &account.name,
            name: &account.name_tag,
            conns: sum.clients,
            leafnodes: sum.leafnodes,
            total_conns: sum.connections(),
            num_subscriptions: sum.subscriptions,
            sent: amounts(Amount::sent),
            received: amounts(Amount::received),
            slow_consumers: sum.slow_consumers,
        }
    }
}

/// What the shards must deliver.
pub(crate) fn want() -> Want {
    Want { accounts: true, ..Want::default() }
}

/// Each account that has ever had a connection or traffic, over all shards.
pub(crate) fn sums(shards: &[ShardSnapshot]) -> BTreeMap<AccountNo, AccountSnapshot> {
    let mut sums = BTreeMap::<_, AccountSnapshot>::new();
    for (number, account) in shards.iter().flat_map(|shard| &shard.accounts) {
        *sums.entry(*number).or_default() += *account;
    }
    sums
}

/// The accounts with these names, or all if there are none.
pub(crate) fn accstatz<'a>(
    facts: &'a Facts,
    shards: &[ShardSnapshot],
    names: &[String],
    with_unused: bool,
) -> Accstatz<'a> {
    let sums = sums(shards);
    let account_statz = (facts.access.present())
        .filter(|(_, account)| names.is_empty() || names.iter().any(|name| **name == *account.name))
        .map(|(number, account)| AccountStat::new(account, &sums.get(&number).copied().unwrap_or_default()))
        .filter(|stat| with_unused || stat.total_conns > 0)
        .collect();
    Accstatz { server_id: &facts.server_id, now: timestamp(SystemTime::now()), account_statz }
}
