//! Connections to other servers: routes, gateways and leafnodes.
//!
//! Another server is a *neighbour* to the shard that has the connection. What it wants stands in the accounts' indexes
//! of all shards, so the publisher's shard decides alone which servers get a message, and for which queue groups.
//!
//! | File | Is about |
//! |---|---|
//! | [`handover`] | what the handshake hands over, and hears back |
//! | [`descriptor`] | what all shards know of a neighbour; who may get what from whom |
//! | `filter` | permissions between servers |
//! | `life` | adoption, instructions, pings, the end |
//! | `pings` | what a service learns of routes by pings of its own |
//! | `commands` | executing what a neighbour says |
//! | `received_interest` | its interest |
//! | `sent_interest` | the interest that it is told |
//! | [`delivery`] | messages to neighbours |
//! | [`forwarded_pulls`] | pull requests that a failing leader may take with it |
//! | [`replies`] | answers that cross a gateway ahead of the interest in them |
//!
//! # Interest and messages
//!
//! What a neighbour wants stands in the accounts' indexes of all shards, together with the connection that it came by.
//! So the publisher's shard decides alone which servers get a message: each once, with the queue groups that are to
//! have it there, and only where it may go from where it came ([`crate::shard::neighbours::descriptor::Side`]). The members
//! of a group in the own cluster have equal chances; then come leafnodes and hubs, and the nearest other cluster.
//! The shard that has the connection only writes.
//!
//! Each shard tells its own neighbours what is wanted here, from a journal of its indexes: at the end of a turn, or
//! before a message goes there, so that an answer finds the subscription that waits for it. Between clusters interest
//! and messages take different connections, and reply subjects carry their way back instead
//! ([`crate::shard::neighbours::replies`]). A server that ends waits for a PONG behind its last message to each
//! neighbour.
//!
//! NATS Streaming beside another server (`-ns`) uses the same: to the shard that server is a neighbour, and a thread
//! between the two turns interest and messages into what a client says (`topology/outer`).

mod commands;
pub(super) mod delivery;
pub(crate) mod descriptor;
mod filter;
pub(crate) mod forwarded_pulls;
pub(crate) mod handover;
mod life;
mod pings;
mod received_interest;
pub(crate) mod replies;
pub(crate) mod rerouting;
mod returns;
mod sent_interest;

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::mpsc;

use self::descriptor::NeighbourDescriptor;
use self::filter::Filter;
use self::forwarded_pulls::ForwardedPulls;
use self::handover::{Event, Role, RouteAccounts};
use self::pings::Unanswered;
use self::received_interest::Heard;
use self::replies::Replies;
use self::sent_interest::Audience;
use super::routing::request_ids::RequestId;
use super::service::Purpose;
use super::slots::ConnSlot;
use super::snapshot::{ConnKind, ConnSnapshot};
use crate::auth::{AccountMap, AccountNo};
use crate::wire::cluster::{Dialect, LINE_BYTES_MAX};
use crate::wire::errors::Quoted;

/// The neighbours of one shard.
#[derive(Debug, Default)]
pub(crate) struct Neighbours {
    /// By id.
    slots: BTreeMap<u64, ConnSlot>,
    /// Who is told what is wanted here, by account.
    audiences: AccountMap<Vec<Audience>>,
    pub(super) replies: Replies,
    pub(super) pulls: ForwardedPulls,
}

impl Neighbours {
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }
}

/// Another server, as the shard sees it that is connected to it.
#[derive(Debug)]
pub(crate) struct Neighbour {
    pub(crate) descriptor: Arc<NeighbourDescriptor>,
    pub(crate) dialect: Dialect,
    imports: Filter,
    /// `None` once the end has been reported.
    events: Option<mpsc::Sender<Event>>,
    heard: Heard,
    unanswered: Unanswered,
    /// The mode of compression since the last pong, which may not be the one of the settings.
    compression: Option<&'static str>,
    /// The account of its last message, and how the next one begins if it is of the same.
    last_account: Option<(AccountNo, Arc<[u8]>)>,
    /// Of the messages that it sends now, and of the last one that it was sent.
    purpose_heard: Option<Purpose>,
    purpose_told: Option<Purpose>,
    /// Of the message that is being routed.
    request_heard: Option<RequestId>,
    /// This server is leaving, and has asked whether so many messages have arrived: their number, and when.
    farewell: Option<(u64, u64)>,
}

impl Neighbour {
    fn new(descriptor: NeighbourDescriptor, awaits_pong: bool, events: mpsc::Sender<Event>) -> Self {
        Self {
            dialect: dialect(&descriptor.settings.role),
            imports: Filter::new(&descriptor.settings.imports),
            descriptor: Arc::new(descriptor),
            events: Some(events),
            heard: Heard::default(),
            unanswered: Unanswered::new(awaits_pong),
            compression: None,
            last_account: None,
            purpose_heard: None,
            purpose_told: None,
            request_heard: None,
            farewell: None,
        }
    }

    pub(super) fn role(&self) -> &Role {
        &self.descriptor.settings.role
    }

    /// Whether its messages on a subject are let in.
    pub(crate) fn may_send(&self, subject: &[u8]) -> bool {
        self.imports.lets_message(subject, None)
    }

    pub(crate) fn kind(&self) -> ConnKind {
        match self.role() {
            Role::Route(_) => ConnKind::Route,
            Role::OutboundGateway { .. } | Role::InboundGateway { .. } => ConnKind::Gateway,
            Role::Leafnode(_) => ConnKind::Leafnode,
        }
    }

    /// Adds to what monitoring shows of any connection.
    pub(crate) fn describe(&self, conn: &mut ConnSnapshot, lists_subscriptions: bool) {
        let settings = &self.descriptor.settings;
        (conn.name, conn.version, conn.authorized_user) = match &settings.role {
            Role::Leafnode(leaf) => (settings.server_name.clone(), leaf.version.clone(), leaf.user.user.clone()),
            _ => (settings.server_id.clone(), String::new(), None),
        };
        if lists_subscriptions {
            conn.subscriptions
                .extend(self.heard.snapshots(true).into_iter().flat_map(|interest| interest.subscriptions));
        }
    }

    pub(crate) fn subscription_count(&self) -> u64 {
        self.heard.snapshots(false).iter().map(|interest| interest.subscription_count).sum()
    }
}

fn dialect(role: &Role) -> Dialect {
    match role {
        Role::Route(route) => Dialect {
            names_accounts: !matches!(route.accounts, RouteAccounts::Dedicated(_)),
            has_origins: route.has_origins,
            has_origins_in_unsub: route.has_origins && route.has_origins_in_unsub,
            has_purposes: route.has_purposes,
            ..Dialect::GATEWAY
        },
        Role::OutboundGateway { has_purposes, .. } => Dialect { has_purposes: *has_purposes, ..Dialect::GATEWAY },
        Role::InboundGateway { .. } => Dialect::GATEWAY,
        Role::Leafnode(leaf) => {
            Dialect { payload_max: leaf.max_payload.unwrap_or(Dialect::LEAF.payload_max), ..Dialect::LEAF }
        }
    }
}

impl super::Local {
    #[inline]
    pub(super) fn neighbour(&mut self, slot: ConnSlot) -> &mut Neighbour {
        self.conns[slot].neighbour.as_deref_mut().expect("asked only of connections to other servers")
    }
}

/// The order of a hash table differs from run to run, and a simulated run must not.
fn sort_if_simulated<T>(entries: &mut [T], key: impl Fn(&T) -> &[u8]) {
    if cfg!(test) {
        entries.sort_unstable_by(|a, b| key(a).cmp(key(b)));
    }
}

/// Logs what is left out because of its length. The connection stays, since it serves other clients and accounts too.
#[cold]
fn log_oversized(what: &str, subject: &[u8]) {
    let subject = Quoted(&subject[..subject.len().min(64)]);
    tracing::error!(
        "{what} is not passed on: its line exceeds the limit of {LINE_BYTES_MAX} bytes between servers; \
         the subject begins with {subject}"
    );
}
