//! `/gatewayz`: the connections to and from other clusters.

use std::collections::BTreeMap;

use serde::Serialize;

use super::connz::{Connection, Lists, describe};
use super::connz_params::{Subs, subs};
use super::routez::links;
use crate::base::clock::{Moment, timestamp};
use crate::monitor::go_json::is_default;
use crate::monitor::{Facts, Query};
use crate::shard::neighbours::handover::Role;
use crate::shard::snapshot::{ConnKind, InterestMode, InterestSnapshot, ShardSnapshot};

/// Refused subjects after which the reference switches an account to interest-only mode.
const INTEREST_ONLY_THRESHOLD: u32 = 1000;

/// Empty names stand for all.
pub(crate) struct GatewayzParams {
    subs: Subs,
    pub(crate) with_accounts: bool,
    cluster: String,
    account: String,
}

#[derive(Serialize)]
pub(crate) struct Gatewayz<'a> {
    server_id: &'a str,
    now: String,
    #[serde(flatten)]
    own: Option<Own<'a>>,
    outbound_gateways: BTreeMap<&'a str, Gateway<'a>>,
    inbound_gateways: BTreeMap<&'a str, Vec<Gateway<'a>>>,
}

#[derive(Serialize)]
struct Own<'a> {
    name: &'a str,
    host: &'a str,
    port: u16,
}

#[derive(Serialize)]
struct Gateway<'a> {
    configured: bool,
    connection: Connection<'a>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    accounts: Vec<Account<'a>>,
}

#[derive(Default, Serialize)]
struct Account<'a> {
    name: &'a str,
    interest_mode: &'static str,
    #[serde(skip_serializing_if = "is_default")]
    no_interest_count: u64,
    interest_only_threshold: u32,
    #[serde(skip_serializing_if = "is_default")]
    num_subs: u64,
    #[serde(skip_serializing_if = "is_default")]
    num_queue_subs: usize,
    #[serde(flatten)]
    lists: Lists<'a>,
}

impl GatewayzParams {
    /// Decodes a query; the error is the text of the 400 answer.
    pub(crate) fn parse(query: &Query) -> Result<Self, String> {
        let [cluster, account] = ["gw_name", "acc_name"].map(|name| query.get(name).to_owned());
        Ok(Self { subs: subs(query)?, with_accounts: query.boolean("accs")? || !account.is_empty(), cluster, account })
    }
}

impl<'a> Account<'a> {
    fn new(name: &'a str, mode: InterestMode) -> Self {
        let interest_mode = match mode {
            InterestMode::Optimistic => "Optimistic",
            InterestMode::Transitioning => "Transitioning",
            InterestMode::InterestOnly => "Interest-Only",
        };
        Self { name, interest_mode, interest_only_threshold: INTEREST_ONLY_THRESHOLD, ..Self::default() }
    }

    fn heard(interest: &'a InterestSnapshot, cid: u64, subs: Subs) -> Self {
        Self {
            no_interest_count: interest.refused_count,
            num_subs: interest.subscription_count,
            num_queue_subs: interest.subscriptions.iter().filter(|sub| sub.queue.is_some()).count(),
            lists: Lists::new(&interest.subscriptions, cid, subs),
            ..Self::new(&interest.account, interest.mode)
        }
    }
}

pub(crate) fn gatewayz<'a>(
    facts: &'a Facts,
    shards: &'a [ShardSnapshot],
    params: &GatewayzParams,
    now: Moment,
) -> Gatewayz<'a> {
    let own = facts.options.gateway.as_ref().zip(facts.overview.gateway_port);
    let mut page = Gatewayz {
        server_id: &facts.server_id,
        now: timestamp(now.label),
        own: own.map(|(gateway, port)| Own { name: &gateway.name, host: gateway.link.host(), port }),
        outbound_gateways: BTreeMap::new(),
        inbound_gateways: BTreeMap::new(),
    };
    let is_chosen = |wanted: &str, name: &str| wanted.is_empty() || wanted == name;
    let is_listed = |account: &Account<'_>| params.with_accounts && is_chosen(&params.account, account.name);
    for link in links(shards, ConnKind::Gateway) {
        let connection = describe(&link.connection, Subs::None, false, now);
        match &link.settings.role {
            Role::OutboundGateway { cluster, .. } if is_chosen(&params.cluster, cluster) => {
                let heard =
                    link.interest.iter().map(|account| Account::heard(account, link.connection.cid, params.subs));
                let (configured, accounts) = (link.settings.is_configured, heard.filter(is_listed).collect());
                page.outbound_gateways.insert(cluster, Gateway { configured, connection, accounts });
            }
            Role::InboundGateway { cluster } if is_chosen(&params.cluster, cluster) => {
                // This server tells all interest of all accounts.
                let told =
                    facts.access.present().map(|(_, account)| Account::new(&account.name, InterestMode::InterestOnly));
                let gateway = Gateway { configured: false, connection, accounts: told.filter(is_listed).collect() };
                page.inbound_gateways.entry(cluster).or_default().push(gateway);
            }
            _ => {}
        }
    }
    page
}
