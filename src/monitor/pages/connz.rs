//! `/connz`: selects, orders and describes connections.

use std::cmp::Ordering;

use serde::Serialize;

use super::connz_params::{ConnzParams, SortBy, State, Subs};
use crate::auth::Proxy;
use crate::base::clock::{Moment, timestamp};
use crate::base::subject::overlaps;
use crate::config::DEFAULT_ACCOUNT;
use crate::monitor::Facts;
use crate::monitor::go_json::is_default;
use crate::monitor::text::{elapsed, rtt};
use crate::shard::snapshot::{ConnSnapshot, Flow, ShardSnapshot, SubSnapshot};
use crate::wire::tls;

#[derive(Serialize)]
pub(crate) struct Connz<'a> {
    server_id: &'a str,
    now: String,
    num_connections: usize,
    total: usize,
    offset: usize,
    limit: usize,
    connections: Vec<Connection<'a>>,
}

#[derive(Serialize)]
pub(super) struct Connection<'a> {
    cid: u64,
    kind: &'static str,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    protocol: Option<&'static str>,
    ip: String,
    port: u16,
    start: String,
    last_activity: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    stop: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    rtt: String,
    uptime: String,
    idle: String,
    pending_bytes: u64,
    #[serde(flatten)]
    flow: Flow,
    #[serde(skip_serializing_if = "is_default")]
    stalls: u64,
    subscriptions: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    lang: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    version: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    tls_version: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tls_cipher_suite: Option<&'a str>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    tls_peer_certs: &'a [tls::PeerCertificate],
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    tls_first: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    authorized_user: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    account: Option<&'a str>,
    #[serde(flatten)]
    lists: Lists<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    jwt: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    issuer_key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mqtt_client: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    proxy: Option<&'a Proxy>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name_tag: Option<&'a str>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    tags: &'a [String],
    shard: u16,
}

/// Subscriptions, in the form that is asked for.
#[derive(Default, Serialize)]
pub(super) struct Lists<'a> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subscriptions_list: Vec<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subscriptions_list_detail: Vec<Subscription<'a>>,
}

impl<'a> Lists<'a> {
    pub(super) fn new(all: impl IntoIterator<Item = &'a SubSnapshot>, cid: u64, form: Subs) -> Self {
        let (all, mut lists) = (all.into_iter(), Self::default());
        match form {
            Subs::None => {}
            Subs::Subjects => lists.subscriptions_list.extend(all.map(|sub| sub.subject.as_str())),
            Subs::Detail => lists.subscriptions_list_detail.extend(all.map(|sub| Subscription { sub, cid })),
        }
        lists
    }
}

#[derive(Serialize)]
struct Subscription<'a> {
    #[serde(flatten)]
    sub: &'a SubSnapshot,
    cid: u64,
}

/// Answers a request from what the shards delivered for [`ConnzParams::want`].
pub(crate) fn connz<'a>(facts: &'a Facts, shards: &'a [ShardSnapshot], params: &ConnzParams, now: Moment) -> Connz<'a> {
    let in_state = || {
        shards.iter().flat_map(|shard| &shard.connections).filter(|conn| match params.state {
            State::Open => conn.stop.is_none(),
            State::Closed => conn.stop.is_some(),
            State::Any => true,
        })
    };
    let in_account = |conn: &&ConnSnapshot| params.account.as_ref().is_none_or(|account| conn.account == *account);
    let mut page: Vec<&ConnSnapshot> = in_state().filter(in_account).filter(|conn| selected(conn, params)).collect();
    let total = match params.cid {
        // Shards have delivered the one connection only; the counters know how many are open.
        Some(_) if params.account.is_none() && params.state != State::Closed => {
            let open: u64 = shards.iter().map(|shard| shard.counters.connections).sum();
            open as usize + page.iter().filter(|conn| conn.stop.is_some()).count()
        }
        _ => in_state().filter(in_account).count(),
    };
    order(&mut page, params.sort, now);
    let connections: Vec<Connection<'_>> = page
        .into_iter()
        .skip(params.offset)
        .take(params.limit)
        .map(|conn| describe(conn, params.subs, params.auth, now))
        .collect();
    Connz {
        server_id: &facts.server_id,
        now: timestamp(now.label),
        num_connections: connections.len(),
        total,
        offset: params.offset,
        limit: params.limit,
        connections,
    }
}

/// Whether a connection passes the filters that do not count for `total`.
fn selected(conn: &ConnSnapshot, params: &ConnzParams) -> bool {
    let by_user = || params.user.is_none() || params.user == conn.authorized_user;
    let by_subject =
        |filter: &String| conn.subscriptions.iter().any(|sub| overlaps(filter.as_bytes(), sub.subject.as_bytes()));
    params.cid.is_none_or(|cid| conn.cid == cid)
        && by_user()
        && params.filter_subject.as_ref().is_none_or(by_subject)
        && params.mqtt_client.as_deref().is_none_or(|id| conn.mqtt_client() == Some(id))
}

/// The reference's directions: busiest, latest or longest idle first, but shortest uptime first. Equals by id.
fn order(page: &mut [&ConnSnapshot], sort: SortBy, now: Moment) {
    let lifetime = |conn: &ConnSnapshot| conn.stop.unwrap_or(now).since(conn.start);
    let compare = |one: &ConnSnapshot, other: &ConnSnapshot| match sort {
        SortBy::Cid => Ordering::Equal,
        SortBy::Subscriptions => other.subscription_count.cmp(&one.subscription_count),
        SortBy::Pending => other.pending_bytes.cmp(&one.pending_bytes),
        SortBy::MsgsTo => other.flow.out_msgs.cmp(&one.flow.out_msgs),
        SortBy::MsgsFrom => other.flow.in_msgs.cmp(&one.flow.in_msgs),
        SortBy::BytesTo => other.flow.out_bytes.cmp(&one.flow.out_bytes),
        SortBy::BytesFrom => other.flow.in_bytes.cmp(&one.flow.in_bytes),
        SortBy::Last => other.last_activity.tick.cmp(&one.last_activity.tick),
        SortBy::Idle => one.last_activity.tick.cmp(&other.last_activity.tick),
        SortBy::Uptime => lifetime(one).cmp(&lifetime(other)),
        SortBy::Stop => other.stop.map(|stop| stop.tick).cmp(&one.stop.map(|stop| stop.tick)),
        SortBy::Reason => one.reason.cmp(&other.reason),
        SortBy::Rtt => other.rtt_ns.cmp(&one.rtt_ns),
    };
    page.sort_unstable_by(|one, other| compare(one, other).then(one.cid.cmp(&other.cid)));
}

/// With `auth`, also who has logged in.
pub(super) fn describe(conn: &ConnSnapshot, subs: Subs, auth: bool, now: Moment) -> Connection<'_> {
    let until = conn.stop.unwrap_or(now);
    // That account is not named in answers.
    let is_global = conn.account == DEFAULT_ACCOUNT;
    let token_user = conn.token_user.as_deref().filter(|_| auth);
    let tls = conn.tls.as_deref();
    Connection {
        cid: conn.cid,
        kind: conn.kind.name(),
        protocol: conn.client_type(),
        ip: conn.ip(),
        port: conn.peer.port(),
        start: timestamp(conn.start.label),
        last_activity: timestamp(conn.last_activity.label),
        stop: conn.stop.map(|stop| timestamp(stop.label)),
        reason: conn.reason,
        rtt: rtt(conn.rtt_ns),
        uptime: elapsed(until, conn.start),
        idle: elapsed(until, conn.last_activity),
        pending_bytes: conn.pending_bytes,
        flow: conn.flow,
        stalls: conn.stalls,
        subscriptions: conn.subscription_count,
        name: &conn.name,
        lang: &conn.lang,
        version: &conn.version,
        tls_version: tls.map(|tls| tls.version),
        tls_cipher_suite: tls.map(|tls| tls.cipher_suite.as_str()),
        tls_peer_certs: tls.filter(|_| auth).map_or(&[], |tls| &tls.peer_certificates),
        tls_first: tls.is_some_and(|tls| tls.first),
        authorized_user: conn.authorized_user.as_deref().filter(|user| auth && !user.is_empty()),
        account: Some(conn.account.as_str()).filter(|_| auth && !is_global),
        lists: Lists::new(&conn.subscriptions, conn.cid, subs),
        jwt: token_user.and_then(|user| user.shown_jwt()),
        issuer_key: token_user.map(|user| user.issuer.as_str()),
        mqtt_client: conn.mqtt_client(),
        proxy: conn.proxy.as_deref(),
        tags: token_user.map_or(&[], |user| &user.tags),
        name_tag: Some(&*conn.name_tag).filter(|_| auth && (!is_global || conn.stop.is_none())),
        shard: conn.shard,
    }
}

#[cfg(test)]
#[path = "connz_tests.rs"]
mod tests;
