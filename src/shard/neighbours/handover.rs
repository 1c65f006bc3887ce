//! What passes between a shard and whoever has made a connection to another server.
//!
//! The handshake is over before a shard sees the connection. Its outcome are the [`LinkSettings`]. From then on the
//! shard handles interest, messages and pings, reports everything else as an [`Event`], and takes [`Instruction`]s.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::auth::accounts::mapping::fnv1a;
use crate::auth::{AccountNo, UserInfo};
use crate::config::access::permissions::SubjectRules;
use crate::shard::service::RequestPath;
use crate::wire::errors::CloseReason;
use crate::wire::tls::TlsFacts;

/// A connection to another server whose handshake is over.
#[derive(Debug)]
pub(crate) struct Established {
    /// From [`ServerState::next_id`](crate::shard::ServerState::next_id).
    pub(crate) id: u64,
    pub(crate) peer: SocketAddr,
    pub(crate) tls: Option<Arc<TlsFacts>>,
    pub(crate) settings: LinkSettings,
    /// Protocol text that was received behind the handshake.
    pub(crate) unread: Vec<u8>,
    /// The handshake's PING is yet to be answered.
    pub(crate) awaits_pong: bool,
    /// Closes when the connection has ended and its interest is withdrawn. If it is full the connection is closed.
    pub(crate) events: mpsc::Sender<Event>,
}

/// What two servers have agreed on.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LinkSettings {
    /// Id of the other server.
    pub(crate) server_id: String,
    pub(crate) server_name: String,
    pub(crate) role: Role,
    /// This server has made the connection.
    pub(crate) has_dialled: bool,
    /// The configuration names the other end.
    pub(crate) is_configured: bool,
    /// The other server takes messages with headers.
    pub(crate) headers: bool,
    /// It traces messages, and does not deliver those that are only traced.
    pub(crate) traces: bool,
    /// The other server knows [`request_ids`](crate::shard::routing::request_ids).
    pub(crate) takes_request_ids: bool,
    /// Subjects whose messages may come from there: those that all of the rules allow.
    pub(crate) imports: Vec<SubjectRules>,
    /// Subjects whose messages may go there, likewise.
    pub(crate) exports: Vec<SubjectRules>,
    /// The mode that was agreed on, as monitoring shows it; empty for gateways.
    pub(crate) compression: &'static str,
    pub(crate) ping_interval: Duration,
    pub(crate) ping_max: u32,
    pub(crate) write_deadline: Duration,
    /// A write that has passed its deadline goes on if any of it was taken.
    pub(crate) retries_writes: bool,
}

/// What a connection is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// To a server of the same cluster.
    Route(RouteSettings),
    /// To another cluster: messages go there, interest comes from there.
    OutboundGateway {
        cluster: String,
        /// It tells all of its interest unasked (`gateway_iom`).
        is_interest_only: bool,
        /// As [of a route](RouteSettings::has_purposes).
        has_purposes: bool,
    },
    /// From another cluster: messages come from there, interest goes there.
    InboundGateway { cluster: String },
    /// Between a leafnode and its hub.
    Leafnode(LeafSettings),
}

/// Of a connection to a server of the same cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RouteSettings {
    pub(crate) accounts: RouteAccounts,
    /// It understands `LS+` and `LMSG`, which name the cluster of a leafnode (`lnoc`).
    pub(crate) has_origins: bool,
    /// `LS-` names that too (`lnocu`).
    pub(crate) has_origins_in_unsub: bool,
    /// The other server is a Leat, and is told [why](crate::shard::service::purpose) a message is sent.
    pub(crate) has_purposes: bool,
    /// It is a Leat with JetStream.
    pub(crate) has_streams: bool,
    /// For monitoring. What is enforced is in [`LinkSettings`].
    pub(crate) announced: RoutePermissions,
}

/// What the other server says it takes and gives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoutePermissions {
    pub(crate) import: SubjectRules,
    pub(crate) export: SubjectRules,
}

/// The accounts whose interest this server tells over a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RouteAccounts {
    /// It is the only connection to that server.
    All,
    /// Those whose names hash to `index` of this server's pool `size`, but for those with `dedicated` routes.
    Pooled { index: u32, size: u32, dedicated: Arc<[String]> },
    /// This one, whose name is left out of all lines.
    Dedicated(String),
}

/// The member of a pool of `size` routes over which a server tells the interest of an account.
pub(crate) fn pool_index(account: &str, size: u32) -> u32 {
    fnv1a(account.as_bytes().iter()) % size.max(1)
}

/// Of a connection between a leafnode and its hub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeafSettings {
    /// The account here.
    pub(crate) account: AccountNo,
    /// Cluster of the other server; empty if it names none.
    pub(crate) cluster: String,
    /// This server is the spoke, the other one the hub.
    pub(crate) is_spoke: bool,
    /// It is not told what other leafnodes want.
    pub(crate) is_isolated: bool,
    /// Both servers belong to one JetStream, whose requests cross here.
    pub(crate) shares_jetstream: bool,
    /// At an edge that has to bridge some of them.
    pub(crate) request_path: Option<RequestPath>,
    /// Who it has logged in as.
    pub(crate) user: Arc<UserInfo>,
    /// What its CONNECT has said; empty for one that was dialled.
    pub(crate) version: String,
    /// Limits of its account and its user.
    pub(crate) max_payload: Option<usize>,
    pub(crate) max_subscriptions: Option<usize>,
}

/// What a shard reports of a connection.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The document of an INFO. Those that switch a gateway's interest mode stay with the shard.
    Info(Vec<u8>),
    /// The text of an `-ERR`, which has been logged. Routes and gateways are closed after it.
    Error(String),
    /// The last one.
    Closed(CloseReason),
}

/// What a shard is to do with a connection.
#[derive(Debug)]
pub(crate) enum Instruction {
    /// Send these whole lines.
    Say(Vec<u8>),
    /// Work by other settings, of the same kind of role: interest is told and taken back accordingly.
    Renew(Box<LinkSettings>),
    Close(CloseReason),
}

/// What clients are told of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterNotice {
    pub(crate) name: Option<String>,
    /// Where clients find its servers.
    pub(crate) connect_urls: Vec<String>,
    /// The same for those that use WebSocket.
    pub(crate) ws_connect_urls: Vec<String>,
}
