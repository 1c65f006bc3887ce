//! Monitoring: the [`pages`] and those of `/streaming`, as the references answer them. A [`Reporter`] makes them, for
//! HTTP and for the system account.
//!
//! Owns the monitoring listener, with or without TLS, and the thread that serves it. It never touches a shard's state:
//! all numbers come through [`Source`] as plain values. The thread runs on its own and slow or hostile HTTP clients can
//! harm only it: connections, their silence and waiting questions to the shards are bounded (see the listener module).
//!
//! [`metrics`] for Prometheus and the [`live`] page are asked for again and again. They get their numbers from the
//! [`sampler`], which bounds what that costs.
//!
//! The [`system`] account has a thread of its own, which answers with the same pages and publishes events.

#[cfg(test)]
mod fake;
mod http;
mod live;
mod metrics;
pub(crate) mod pages;
mod process;
mod reporter;
mod sampler;
mod services;
mod streaming;
pub(crate) mod system;
mod text;

pub(crate) use http::query::Query;
pub(crate) use http::{MonitorServer, go_json, serve, serve_while_importing};
pub(crate) use reporter::{Page, Reporter, Unmade};
pub(crate) use services::{LogReport, ServiceReport, ServiceWant};

use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use crate::auth::AccessTable;
use crate::backup::{Archivers, Report};
use crate::base::clock::Moment;
use crate::config::Options;
use crate::shard::snapshot::{ServiceSnapshot, ShardSnapshot, Want};
use crate::topology::Overview;
use crate::wire::tls::ocsp;

/// Where the numbers come from: the broker, or a test.
pub trait Source: Send + Sync + 'static {
    /// What is known without asking a shard. Does not block.
    fn facts(&self) -> Facts;

    /// Asks every shard. May block for up to two seconds; a shard that does not answer is missing from the result.
    fn shards(&self, want: Want) -> Vec<ShardSnapshot>;

    /// The faults and warnings of storage at the moment. May block for half a second; what a shard does not say in
    /// that time is not known.
    fn services(&self) -> Vec<ServiceSnapshot>;
}

/// What is true of the whole server.
#[derive(Clone, Debug)]
pub struct Facts {
    /// Public id of this server.
    pub(crate) server_id: String,
    /// Configured name or the id.
    pub(crate) server_name: String,
    /// Address stated to clients: `client_advertise` or the one listened on.
    pub(crate) host: String,
    /// Port stated to clients.
    pub(crate) port: u16,
    /// Where clients connect beside `host` and `port`, as `host:port`.
    pub(crate) more_addresses: Vec<String>,
    /// Port of the monitoring listener, which has TLS if the options name a port with TLS; 0 without one.
    pub(crate) monitoring_port: u16,
    /// Port of the WebSocket listener; `None` without one.
    pub(crate) websocket_port: Option<u16>,
    /// The same for MQTT.
    pub(crate) mqtt_port: Option<u16>,
    /// The options in force.
    pub(crate) options: Arc<Options>,
    /// The accounts in force.
    pub(crate) access: Arc<AccessTable>,
    /// Its place among other servers.
    pub(crate) overview: Overview,
    /// When the server was started.
    pub(crate) start: Moment,
    /// When the options were last read.
    pub(crate) config_load_time: SystemTime,
    /// Digest of the configuration file; empty without one.
    pub(crate) config_digest: String,
    /// Client connections accepted since start.
    pub(crate) total_connections: u64,
    /// When the first of the certificates for clients expires; `None` without TLS.
    pub(crate) certificate_not_after: Option<SystemTime>,
    /// Responses about the certificates of peers.
    pub(crate) ocsp_cache: ocsp::Cache,
    /// The continuous backup and tiering, which may be off.
    pub(crate) archivers: Option<Arc<Archivers>>,
    /// Whether clients can connect.
    pub(crate) readiness: Readiness,
    /// Where the files of the store are; `None` if there are none.
    pub(crate) store_dir: Option<PathBuf>,
    /// Whether anything is stored, so that [`Source::services`] may know something.
    pub(crate) stores: bool,
    /// Whether another member of its fault-tolerance group serves NATS Streaming.
    pub(crate) is_standby: bool,
}

impl Facts {
    /// Empty if the server is in no cluster.
    pub(crate) fn cluster_name(&self) -> &str {
        self.overview.cluster_name.as_deref().or(self.options.cluster_name()).unwrap_or_default()
    }

    /// Whether JetStream runs here, and may be part of a cluster.
    pub(crate) fn has_routed_jetstream(&self) -> bool {
        self.options.jetstream.is_some() && (self.options.cluster.is_some() || self.options.may_replicate())
    }

    /// `None` while the backup is off.
    pub(crate) fn backup_report(&self) -> Option<Report> {
        self.archivers.as_ref()?.backup.report()
    }

    pub(crate) fn tiering_report(&self) -> Option<Report> {
        self.archivers.as_ref()?.tiering.report()
    }

    /// The JetStream domain; empty without one.
    pub(crate) fn domain(&self) -> &str {
        self.options.jetstream.as_ref().and_then(|jetstream| jetstream.domain.as_deref()).unwrap_or_default()
    }
}

/// Whether clients can connect now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Readiness {
    /// All listeners accept.
    Accepting,
    /// Lame duck mode: clients are being sent away.
    LameDuck,
    /// NATS Streaming has no connection to the server whose clients it serves.
    Disconnected,
}
