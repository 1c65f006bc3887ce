//! Plain values that shards hand to the control thread when monitoring asks.
//!
//! A shard never formats JSON and never waits: it copies these values out between two turns.

mod closed;
mod copy;
mod traffic;

use std::any::Any;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::Serialize;

pub(super) use closed::ClosedRecords;
pub(crate) use traffic::{AccountSnapshot, Closed, ConnKind, Flow, PerKind};

use crate::auth::rights::permissions::Permissions;
use crate::auth::{AccountNo, Proxy, TokenUser};
use crate::base::clock::Moment;
use crate::config::access::authorization::ConnectionType;
use crate::shard::memory::Figures;
use crate::shard::neighbours::handover::LinkSettings;
use crate::wire::tls::TlsFacts;

/// What a monitoring request needs from every shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Want {
    /// Include live connections of clients and leafnodes.
    pub(crate) open: bool,
    /// Include the records of closed connections.
    pub(crate) closed: bool,
    /// Include each connection's subscriptions (`subs=1|detail`).
    pub(crate) subscriptions: bool,
    /// Include the connections to other servers.
    pub(crate) neighbours: bool,
    /// Include what other servers have subscribed to.
    pub(crate) neighbour_subscriptions: bool,
    /// Only the connection with this id.
    pub(crate) cid: Option<u64>,
    /// Only the connections of the account with this name.
    pub(crate) account: Option<Arc<str>>,
    /// Include the sums of connections by account.
    pub(crate) accounts: bool,
    /// Include the numbers of the subscription indexes.
    pub(crate) indexes: bool,
    /// Include the subscriptions in [`PLACES_AT_ONCE`] places of the shard's list from this one on.
    pub(crate) places_from: Option<usize>,
    /// Include the live connections of all kinds in [`CONNECTIONS_AT_ONCE`] places of the shard's list from this one on.
    pub(crate) connections_from: Option<usize>,
    /// Include the records of so many connections that were last cut off as slow consumers.
    pub(crate) cut_off: usize,
    /// What to tell of the services inside the shard.
    pub(crate) service: Opaque,
}

/// Places of a shard's list of subscriptions that one snapshot shows: copying them out holds up messages for well under
/// a millisecond.
pub const PLACES_AT_ONCE: usize = 1024;

/// The same for its list of connections.
pub(crate) const CONNECTIONS_AT_ONCE: usize = 512;

/// Counters of one shard since start. Sums over shards give `/varz`, which also shows these fields under their names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counters {
    /// Live client connections.
    pub(crate) connections: u64,
    /// Live subscriptions.
    pub(crate) subscriptions: u64,
    /// Messages received from clients and other servers.
    pub(crate) in_msgs: u64,
    /// Payload bytes (headers included) received from clients and other servers.
    pub(crate) in_bytes: u64,
    /// Messages written towards them.
    pub(crate) out_msgs: u64,
    /// Payload bytes (headers included) written towards them.
    pub(crate) out_bytes: u64,
    /// Connections cut off because they did not read fast enough.
    pub(crate) slow_consumers: u64,
    /// Connections cut off because they did not answer pings.
    pub(crate) stale_connections: u64,
    /// How often a publisher was slowed down by a stall gate.
    pub(crate) stalled_clients: u64,
}

impl Counters {
    pub(crate) fn flow(&self) -> Flow {
        Flow { in_msgs: self.in_msgs, out_msgs: self.out_msgs, in_bytes: self.in_bytes, out_bytes: self.out_bytes }
    }
}

/// One shard's answer.
#[derive(Clone, Debug, Default)]
pub struct ShardSnapshot {
    /// Index of the shard, from 0.
    pub(crate) shard: u16,
    /// The processor the shard is pinned to.
    pub(crate) cpu: usize,
    /// What its thread has used since start.
    pub(crate) cpu_time: std::time::Duration,
    /// The part of that which this answer has taken.
    pub(crate) cost: std::time::Duration,
    /// Counters since start.
    pub(crate) counters: Counters,
    /// What it takes of the memory budget.
    pub(crate) memory: Figures,
    /// What closed connections have left behind.
    pub(crate) closed: Closed,
    /// The accounts that have had a connection or traffic here, if wanted.
    pub(crate) accounts: BTreeMap<AccountNo, AccountSnapshot>,
    /// Connections, if wanted, in no order.
    pub(crate) connections: Vec<ConnSnapshot>,
    /// Subscription indexes by account, if wanted; none for accounts that were never used.
    pub(crate) indexes: Vec<IndexSnapshot>,
    /// Subscriptions from some places of the list, if wanted.
    pub(crate) listed: Vec<ListedSubscription>,
    /// Places that the list has, those without a subscription included.
    pub(crate) places: usize,
    /// Likewise of the list of connections.
    pub(crate) connection_places: usize,
    /// The services inside it; `None` if it has none.
    pub(crate) service: Option<ServiceSnapshot>,
    /// Connections to other servers, if wanted.
    pub(crate) neighbours: Vec<NeighbourSnapshot>,
}

/// A connection to another server.
#[derive(Clone, Debug)]
pub struct NeighbourSnapshot {
    pub(crate) settings: Arc<LinkSettings>,
    /// What it wants, by account.
    pub(crate) interest: Vec<InterestSnapshot>,
    pub(crate) connection: ConnSnapshot,
}

/// What another server wants in one account.
#[derive(Clone, Debug)]
pub(crate) struct InterestSnapshot {
    pub(crate) account: String,
    pub(crate) mode: InterestMode,
    /// Subjects that it has refused in optimistic mode.
    pub(crate) refused_count: u64,
    pub(crate) subscription_count: u64,
    /// Subjects, each with its queue group, if wanted.
    pub(crate) subscriptions: Vec<SubSnapshot>,
}

/// Which messages of an account another cluster gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum InterestMode {
    /// All that it has not refused.
    Optimistic,
    /// The same, while it tells what it wants.
    Transitioning,
    /// Those that it has asked for.
    #[default]
    InterestOnly,
}

/// The subscription index of an account on one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexSnapshot {
    /// Account name.
    pub(crate) account: String,
    /// Live subscriptions.
    pub(crate) subscriptions: u64,
    /// Subscriptions that have come since start.
    pub(crate) inserts: u64,
    /// Those that have gone.
    pub(crate) removes: u64,
    /// Look-ups that the memo has answered.
    pub(crate) hits: u64,
    /// Look-ups that went through the index.
    pub(crate) misses: u64,
    /// Subjects whose destinations are memoised.
    pub(crate) memo_entries: u64,
    /// Those of which the receivers were counted: all, or as many as a snapshot looks at.
    pub(crate) fanout_entries: u64,
    /// Receivers on those.
    pub(crate) fanout_sum: u64,
    /// Most receivers on one of them.
    pub(crate) fanout_max: u64,
}

/// A subscription, and whose it is.
#[derive(Clone, Debug)]
pub struct ListedSubscription {
    /// Account name.
    pub(crate) account: Arc<str>,
    /// The account's name for people.
    pub(crate) account_tag: Arc<str>,
    /// The connection.
    pub(crate) cid: u64,
    /// The subscription.
    pub(crate) subscription: SubSnapshot,
}

/// Something that is wrong with a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// For people.
    pub text: String,
    /// A disk fails or hangs, so clients are better off with another server. A full one needs them, to purge.
    pub is_disk_failure: bool,
}

/// The service inside a shard.
#[derive(Clone, Debug, Default)]
pub struct ServiceSnapshot {
    /// What is wrong with the shard's logs at the moment. While there is anything, health is red.
    pub faults: Vec<Fault>,
    /// What the operator should look at, although health is green.
    pub warnings: Vec<String>,
    /// What else was asked of it.
    pub details: Opaque,
}

/// A question of monitoring to a service, or the answer. The shard between them passes it on unread, and so need not
/// know the protocols that it hosts. Empty by default.
#[derive(Clone, Debug, Default)]
pub struct Opaque(Option<Arc<dyn Any + Send + Sync>>);

impl Opaque {
    pub(crate) fn new(value: impl Any + Send + Sync) -> Self {
        Self(Some(Arc::new(value)))
    }

    /// # Panics
    /// If it holds another type.
    pub(crate) fn get<T: Any>(&self) -> Option<&T> {
        self.0.as_deref().map(|value| value.downcast_ref().expect("both ends use the same type"))
    }

    /// Copies the value only if a clone still shares it.
    ///
    /// # Panics
    /// If it holds another type.
    pub(crate) fn into_inner<T: Any + Clone + Send + Sync>(self) -> Option<T> {
        self.0.map(|value| Arc::unwrap_or_clone(value.downcast().expect("both ends use the same type")))
    }
}

/// Values that cannot be read are equal only if one is a clone of the other.
impl PartialEq for Opaque {
    fn eq(&self, other: &Self) -> bool {
        let address = |opaque: &Self| opaque.0.as_ref().map(|value| Arc::as_ptr(value).addr());
        address(self) == address(other)
    }
}

impl Eq for Opaque {}

/// One connection, live or closed.
#[derive(Clone, Debug)]
pub struct ConnSnapshot {
    /// Connection id (`client_id` of INFO).
    pub(crate) cid: u64,
    pub(crate) kind: ConnKind,
    /// The shard that owns (owned) it.
    pub(crate) shard: u16,
    /// Peer address.
    pub(crate) peer: SocketAddr,
    /// When it was accepted.
    pub(crate) start: Moment,
    /// Last traffic in either direction.
    pub(crate) last_activity: Moment,
    /// When it was closed; `None` while live.
    pub(crate) stop: Option<Moment>,
    /// Close reason as in `/connz`; `None` while live.
    pub(crate) reason: Option<&'static str>,
    /// Last measured round trip, nanoseconds; 0 if never measured.
    pub(crate) rtt_ns: u64,
    /// Bytes queued towards the client.
    pub(crate) pending_bytes: u64,
    /// What was received from the client, and written to it.
    pub(crate) flow: Flow,
    /// How often this client was slowed down by a stall gate.
    pub(crate) stalls: u64,
    /// Number of subscriptions.
    pub(crate) subscription_count: u64,
    /// `name` of CONNECT.
    pub(crate) name: String,
    /// `lang` of CONNECT.
    pub(crate) lang: String,
    /// `version` of CONNECT.
    pub(crate) version: String,
    /// User name it logged in with, if any.
    pub(crate) authorized_user: Option<String>,
    /// Account name.
    pub(crate) account: String,
    /// The account's name for people.
    pub(crate) name_tag: Arc<str>,
    /// Whom a token has proved it to be.
    pub(crate) token_user: Option<Arc<TokenUser>>,
    /// The trusted proxy of a client.
    pub(crate) proxy: Option<Arc<Proxy>>,
    /// What it may do; everything if there are none.
    pub(crate) permissions: Option<Arc<Permissions>>,
    /// How a client is connected.
    pub(crate) connection_type: ConnectionType,
    /// What its TLS handshake found out; `None` without TLS.
    pub(crate) tls: Option<Arc<TlsFacts>>,
    /// Subscriptions, if wanted.
    pub(crate) subscriptions: Vec<SubSnapshot>,
}

impl ConnSnapshot {
    /// Of a connection that has no account and has done nothing.
    pub(crate) fn new(cid: u64, kind: ConnKind, peer: SocketAddr, start: Moment) -> Self {
        Self {
            cid,
            kind,
            shard: 0,
            peer,
            start,
            last_activity: start,
            stop: None,
            reason: None,
            rtt_ns: 0,
            pending_bytes: 0,
            flow: Flow::default(),
            stalls: 0,
            subscription_count: 0,
            name: String::new(),
            lang: String::new(),
            version: String::new(),
            authorized_user: None,
            account: String::new(),
            name_tag: Arc::default(),
            token_user: None,
            proxy: None,
            permissions: None,
            connection_type: ConnectionType::Standard,
            tls: None,
            subscriptions: Vec::new(),
        }
    }

    pub(crate) fn ip(&self) -> String {
        self.peer.ip().to_canonical().to_string()
    }

    /// How a client is connected; `None` for servers.
    pub(crate) fn client_type(&self) -> Option<&'static str> {
        (self.kind == ConnKind::Client).then_some(self.connection_type.protocol())
    }

    /// The id of a client of MQTT.
    pub(crate) fn mqtt_client(&self) -> Option<&str> {
        (self.client_type() == Some("mqtt")).then_some(&self.name)
    }
}

/// One subscription, with the member names of `/subsz` and `/connz`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SubSnapshot {
    /// Subject as subscribed.
    pub(crate) subject: String,
    /// Queue group, if any.
    #[serde(rename = "qgroup", skip_serializing_if = "Option::is_none")]
    pub(crate) queue: Option<String>,
    /// Subscription id chosen by the client.
    pub(crate) sid: String,
    /// Messages delivered so far.
    pub(crate) msgs: u64,
    /// Auto-unsubscribe limit, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) max: Option<u64>,
}
