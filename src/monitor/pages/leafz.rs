//! `/leafz`: the connections to leafnodes and to hubs.

use std::time::SystemTime;

use serde::Serialize;

use super::connz_params::Subs;
use super::routez::{Link, links};
use crate::auth::Proxy;
use crate::base::clock::timestamp;
use crate::monitor::go_json::is_default;
use crate::monitor::{Facts, Query};
use crate::shard::neighbours::handover::Role;
use crate::shard::snapshot::{ConnKind, NeighbourSnapshot, ShardSnapshot};

pub(crate) struct LeafzParams {
    pub(crate) subs: Subs,
    /// Empty for all.
    account: String,
}

#[derive(Serialize)]
pub(crate) struct Leafz<'a> {
    server_id: &'a str,
    now: String,
    leafnodes: usize,
    leafs: Vec<Leaf<'a>>,
}

#[derive(Serialize)]
struct Leaf<'a> {
    id: u64,
    name: &'a str,
    is_spoke: bool,
    #[serde(skip_serializing_if = "is_default")]
    is_isolated: bool,
    account: &'a str,
    #[serde(flatten)]
    link: Link<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    proxy: Option<&'a Proxy>,
}

impl LeafzParams {
    /// Decodes a query; the error is the text of the 400 answer.
    pub(crate) fn parse(query: &Query) -> Result<Self, String> {
        let subs = if query.boolean("subs")? { Subs::Subjects } else { Subs::None };
        Ok(Self { subs, account: query.get("acc").to_owned() })
    }
}

pub(crate) fn leafz<'a>(facts: &'a Facts, shards: &'a [ShardSnapshot], params: &LeafzParams) -> Leafz<'a> {
    let leafs: Vec<_> = (links(shards, ConnKind::Leafnode).into_iter())
        .filter(|link| params.account.is_empty() || link.connection.account == params.account)
        .filter_map(|link| leaf(link, params.subs))
        .collect();
    Leafz { server_id: &facts.server_id, now: timestamp(SystemTime::now()), leafnodes: leafs.len(), leafs }
}

fn leaf(link: &NeighbourSnapshot, subs: Subs) -> Option<Leaf<'_>> {
    let Role::Leafnode(settings) = &link.settings.role else { return None };
    Some(Leaf {
        id: link.connection.cid,
        name: &link.settings.server_name,
        is_spoke: settings.is_spoke,
        is_isolated: settings.is_isolated,
        account: &link.connection.account,
        link: Link::new(link, subs),
        proxy: settings.user.proxy.as_deref(),
    })
}
