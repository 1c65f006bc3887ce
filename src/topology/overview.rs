//! What this server knows of the others, as a plain value.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::documents::Info;
use super::listen::{Listener, Listeners, reachable};
use super::settings::Settings;
use crate::base::cluster_version::ClusterVersion;
use crate::config::Options;
use crate::shard::neighbours::handover::ClusterNotice;
use crate::shard::service::{Admission, Roster};

/// This server's place among the others. URLs are `host:port`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Overview {
    /// Name of the cluster, if the server is in one.
    pub(crate) cluster_name: Option<String>,
    /// The name is a generated one, and gives way to that of another server.
    pub(crate) is_name_dynamic: bool,
    /// The ports that listeners have got.
    pub(crate) route_port: Option<u16>,
    pub(crate) gateway_port: Option<u16>,
    pub(crate) leafnode_port: Option<u16>,
    /// Where this server is reached, as far as it advertises that.
    pub(crate) own: Urls,
    /// The same of the other servers of the cluster, by their ids.
    pub(crate) members: BTreeMap<String, Urls>,
    pub(super) member_names: BTreeSet<String>,
    /// Subjects of the services that they have, or have had: requests for those stay in this cluster.
    pub(super) served: BTreeSet<String>,
    /// Those of them that have JetStream, as [other clusters are told](Info::summary).
    pub(super) jetstream_members: Vec<Info>,
    /// One of those, from when there were any last.
    pub(super) last_jetstream_member: Option<Info>,
    /// This server has JetStream, by the settings that routes have followed.
    pub(super) has_jetstream: bool,
    /// A configured route has not answered yet.
    pub(super) awaits_routes: bool,
    /// A Leat with JetStream has been among the members, or in another cluster, since the start.
    pub(super) has_met_streams: bool,
    /// The id of the meta group of which this server has a replica, and its version.
    pub(super) meta_group: Option<(u32, ClusterVersion)>,
    /// `None` until JetStream has read its store.
    pub(super) admission: Option<Admission>,
    /// The ids of the servers that [extend](super::extension) the JetStream of this cluster.
    pub(super) edges: Arc<BTreeSet<String>>,
    /// The other clusters by name, configured or learnt of.
    pub(crate) gateways: BTreeMap<String, RemoteGateway>,
    /// Why configured routes and gateways are refused for a service that this server has too, by what is dialled. The
    /// server is not ready while there are any.
    pub(crate) conflicts: BTreeMap<String, String>,
    /// Why the last attempt to connect has failed, and the remedy, by the address of a configured route.
    pub(crate) route_failures: BTreeMap<String, String>,
    /// What services are told of those that replicate with this server.
    pub(super) roster: Roster,
    pub(crate) is_lame_duck: bool,
    /// Clients may know of other servers. They keep those if they are told an empty list.
    pub(super) has_had_members: bool,
    /// The domains of the JetStream clusters that routes have led to since the start, or that servers there knew of.
    pub(super) clustered_domains: BTreeSet<String>,
}

/// Where one server is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Urls {
    pub(crate) clients: Vec<String>,
    pub(crate) websocket: Vec<String>,
    pub(crate) gateway: Option<String>,
    pub(crate) leafnode: Option<String>,
}

/// Another cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RemoteGateway {
    /// Its servers: the configured ones, and those that were learnt of.
    pub(crate) urls: Vec<String>,
    /// This server has its outbound connection there.
    pub(crate) is_connected: bool,
    /// It has told which of its servers have JetStream, now or earlier.
    pub(super) has_ever_answered: bool,
}

impl Overview {
    pub(super) fn at_start(settings: &Settings, listeners: &Listeners) -> Self {
        let options = &settings.options;
        let mut overview = Self {
            route_port: listeners.routes.as_ref().map(Listener::port),
            gateway_port: listeners.gateways.as_ref().map(Listener::port),
            leafnode_port: listeners.leafnodes.as_ref().map(|entrances| entrances.listener.port()),
            awaits_routes: options.routing().is_some_and(|cluster| !cluster.routes.is_empty()),
            has_jetstream: settings.info.jetstream,
            ..Self::default()
        };
        if let Some((gateway, port)) = options.gateway.as_ref().zip(overview.gateway_port) {
            let link = &gateway.link;
            overview.own.gateway = reachable(link.advertise.as_deref(), link.host(), port).into_iter().next();
        }
        if let Some(port) = overview.leafnode_port.filter(|_| !options.leafnodes.no_advertise) {
            let link = &options.leafnodes.link;
            overview.own.leafnode = reachable(link.advertise.as_deref(), link.host(), port).into_iter().next();
        }
        overview.follow(settings);
        overview.roster = overview.first_roster(options);
        overview
    }

    /// Before anything is known of other servers.
    pub(super) fn first_roster(&self, options: &Options) -> Roster {
        if !options.may_replicate() {
            return Roster::default();
        }
        let (cluster_name, have_all_answered) = (self.site(options), !options.awaits_servers());
        Roster { cluster_name, is_clustered: true, have_all_answered, ..Roster::default() }
    }

    /// The cluster by which streams are placed here. A leafnode that is in none counts as one of its own.
    pub(super) fn site(&self, options: &Options) -> String {
        self.cluster_name.as_ref().or(options.server_name.as_ref()).cloned().unwrap_or_default()
    }

    /// Takes over what the settings say of the cluster.
    pub(super) fn follow(&mut self, settings: &Settings) {
        let Settings { options, info, .. } = settings;
        if let Some(name) = options.cluster_name() {
            (self.cluster_name, self.is_name_dynamic) = (Some(name.to_owned()), false);
        } else if self.cluster_name.is_none() && options.routing().is_some() {
            let name = std::iter::repeat_with(fastrand::alphanumeric).take(GENERATED_NAME_LENGTH).collect();
            (self.cluster_name, self.is_name_dynamic) = (Some(name), true);
        }
        (self.own.clients, self.own.websocket) = Default::default();
        if options.routing().is_some_and(|cluster| !cluster.no_advertise) {
            self.own.clients = reachable(None, &info.host, info.port);
            if let Some((websocket, port)) = options.websocket.as_ref().zip(settings.websocket_port) {
                self.own.websocket = reachable(websocket.advertise.as_deref(), websocket.host(), port);
            }
        }
    }

    /// Whether there are other servers, all that are known of have answered, and none has told of a Leat with JetStream.
    pub(super) fn knows_of_no_streams(&self) -> bool {
        let have_all_answered = !self.awaits_routes && self.gateways.values().all(|it| it.has_ever_answered);
        let has_company = self.has_had_members || !self.gateways.is_empty();
        have_all_answered && has_company && !self.has_met_streams && self.clustered_domains.is_empty()
    }

    /// What clients are told. A server that is alone names no addresses, and one that is leaving those of the others.
    pub(crate) fn notice(&self) -> ClusterNotice {
        let urls = |of: fn(&Urls) -> &[String]| {
            let others = distinct(self.members.values().flat_map(of));
            if !self.has_had_members || self.is_lame_duck { others } else { self.of_all(of) }
        };
        ClusterNotice {
            name: self.cluster_name.clone(),
            connect_urls: urls(|urls| &urls.clients),
            ws_connect_urls: urls(|urls| &urls.websocket),
        }
    }

    /// One kind of URL of the whole cluster, this server's first.
    pub(crate) fn of_all(&self, of: fn(&Urls) -> &[String]) -> Vec<String> {
        distinct(std::iter::once(&self.own).chain(self.members.values()).flat_map(of))
    }
}

/// Each URL once, in the order of their first occurrence.
pub(super) fn distinct<'a>(urls: impl Iterator<Item = &'a String>) -> Vec<String> {
    urls.collect::<indexmap::IndexSet<_>>().into_iter().cloned().collect()
}

const GENERATED_NAME_LENGTH: usize = 22;
