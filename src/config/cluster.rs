//! The `cluster` block: connections to the other servers of a cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use super::access::accounts::Access;
use super::access::permissions::{self, Permissions};
use super::compression::{self, Compression, Mode};
use super::keys::{Key, read};
use super::links::{self, LinkOptions, ServerUrl};
use super::{Options, PortSpec};

/// Port of other servers where an address has none.
const DEFAULT_PORT: u16 = 6222;
/// Longest time between pings of a route.
const PING_INTERVAL_MAX: Duration = Duration::from_secs(30);
const DEFAULT_POOL_SIZE: u32 = 3;
/// Largest pool, of this server or of another one.
pub(crate) const POOL_SIZE_MAX: u32 = 1024;

/// How this server takes part in a cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterOptions {
    pub(crate) name: Option<String>,
    pub(crate) link: LinkOptions,
    /// Clients are not told of the other servers, nor theirs of this one.
    pub(crate) no_advertise: bool,
    pub(crate) routes: Vec<ServerUrl>,
    /// `publish` is what is imported, `subscribe` what is exported.
    pub(crate) permissions: Permissions,
    /// Connections that accounts are spread over; `None` for a single one that carries everything.
    pub(crate) pool_size: Option<u32>,
    /// Accounts with a connection of their own, beside the system account.
    accounts: Vec<String>,
    pub(crate) compression: Compression,
    /// Those of clients if absent.
    pub(crate) ping_interval: Option<Duration>,
    pub(crate) ping_max: Option<u32>,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            name: None,
            link: LinkOptions::default(),
            no_advertise: false,
            routes: Vec::new(),
            permissions: Permissions::default(),
            pool_size: Some(DEFAULT_POOL_SIZE),
            accounts: Vec::new(),
            compression: Compression::new(Mode::Accept),
            ping_interval: None,
            ping_max: None,
        }
    }
}

impl AsMut<LinkOptions> for ClusterOptions {
    fn as_mut(&mut self) -> &mut LinkOptions {
        &mut self.link
    }
}

impl ClusterOptions {
    pub(crate) fn ping_interval(&self, server: &Options) -> Duration {
        self.ping_interval.unwrap_or(server.ping_interval).min(PING_INTERVAL_MAX)
    }

    pub(crate) fn ping_max(&self, server: &Options) -> u32 {
        self.ping_max.unwrap_or(server.ping_max)
    }

    /// The time in which pings would end a silent route. None are sent during a handshake.
    pub(crate) fn stale_after(&self, server: &Options) -> Duration {
        self.ping_interval(server) * self.ping_max(server).saturating_add(1)
    }

    /// Whether it has routes, and all are to its own listener.
    pub(crate) fn names_only_itself(&self) -> bool {
        !self.routes.is_empty() && self.routes.iter().all(|url| self.is_own_address(url))
    }

    /// Whether a route can never lead to another server, as a name or a load balancer may later.
    fn is_own_address(&self, url: &ServerUrl) -> bool {
        let address = url.host.parse::<std::net::IpAddr>();
        let is_here = url.host == "localhost"
            || address.is_ok_and(|it| it.is_loopback() || it.is_unspecified())
            || self.link.host.as_ref() == Some(&url.host);
        is_here && self.link.port == Some(PortSpec::Fixed(url.port))
    }

    /// All accounts with a connection of their own.
    pub(crate) fn dedicated(&self, access: &Access) -> BTreeSet<String> {
        let has_system = access.system_account().is_some() || !access.no_system_account;
        let system = (has_system && self.pool_size.is_some()).then(|| access.system_account_name().to_owned());
        self.accounts.iter().cloned().chain(system).collect()
    }

    /// The rules that these options break.
    pub(super) fn check(&self) -> Vec<String> {
        let mut errors = self.link.check("cluster");
        if self.pool_size.is_none() && !self.accounts.is_empty() {
            errors.push("pool_size cannot be negative if pinned accounts are specified".to_owned());
        }
        let mut seen = BTreeSet::new();
        if let Some(name) = self.accounts.iter().find(|name| !seen.insert(*name)) {
            errors.push(format!("found duplicate account name {name:?} in pinned accounts list"));
        }
        errors
    }
}

/// Refuses a reload that gives a connection of its own to an account that is not there.
pub(crate) fn check_added_accounts(old: &Options, new: &Options) -> Result<(), String> {
    let [before, after] = [old, new].map(|options| options.cluster.as_ref().map_or(&[][..], |it| &it.accounts));
    let is_there = |name: &str| new.access.may_have_account(name) || name == new.access.system_account_name();
    match after.iter().find(|name| !before.contains(name) && !is_there(name)) {
        Some(name) => Err(format!("unable to add account {name:?} to the list of dedicated routes: account missing")),
        None => Ok(()),
    }
}

/// The URL of another server of the cluster.
pub(crate) fn route_url(text: &str) -> Result<ServerUrl, String> {
    ServerUrl::parse(text, DEFAULT_PORT)
}

/// The keys of the block.
pub(crate) const KEYS: &[Key<ClusterOptions>] = &[
    Key::<ClusterOptions>::text(&["name"], "\"\"", "Name of the cluster", |cluster, text| {
        cluster.name = Some(links::name(text)?).filter(|name| !name.is_empty());
        Ok(())
    })
    .live()
    .flag_named(&["--cluster_name"], "name"),
    links::listen("\"0.0.0.0:6222\"").flag_named(&["--cluster_listen"], "url").flag_set_by(listen),
    links::host(),
    links::port("6222"),
    Key::<ClusterOptions>::other(
        &["routes"],
        "array of URLs",
        "[ \"nats-route://other:6222\" ]",
        "Servers to connect to",
        |cluster, item, reader| {
            cluster.routes = links::urls(item.node, reader, route_url)?;
            Ok(())
        },
    )
    .live()
    .example()
    .flag(&[], "url, ...")
    .flag_set_by(|cluster, text| {
        let texts = text.split(',').map(str::trim).filter(|text| !text.is_empty());
        cluster.routes = texts.map(route_url).collect::<Result<_, _>>()?;
        Ok(())
    }),
    Key::<ClusterOptions>::block(
        &["authorization"],
        "Credentials of other servers: user, password, timeout",
        |cluster, item, map, reader| {
            let deprecated = cluster.link.authorize(item, map, "Cluster", reader).default_permissions;
            if cluster.permissions == Permissions::default() {
                cluster.permissions = deprecated.unwrap_or_default();
            }
        },
        Vec::new,
    )
    .live(),
    Key::<ClusterOptions>::other(
        &["permissions"],
        "{ import, export }",
        "{ import: \">\", export: \">\" }",
        "Subjects whose messages come from other servers, and go there",
        |cluster, item, reader| {
            cluster.permissions = permissions::permissions(item, reader)?;
            match cluster.permissions.responses {
                Some(_) => Err("Cluster permissions do not support dynamic responses".to_owned()),
                None => Ok(()),
            }
        },
    )
    .live()
    .example(),
    links::tls(),
    links::advertise(&["cluster_advertise", "advertise"], "\"host:6222\"").live().flag(&[], "address"),
    Key::<ClusterOptions>::boolean(
        &["no_advertise"],
        "false",
        "Do not tell clients of the other servers",
        |cluster, on| cluster.no_advertise = on,
    )
    .live()
    .switch(&[]),
    links::connect_retries().live().flag(&[], "number"),
    links::connect_backoff().live(),
    Key::<ClusterOptions>::integer(
        &["pool_size"],
        "3",
        "Connections to each server that accounts are spread over; -1 for a single one",
        |cluster, number| {
            cluster.pool_size = match u32::try_from(number) {
                _ if number < 0 => None,
                Ok(0) => Some(DEFAULT_POOL_SIZE),
                Ok(size @ ..=POOL_SIZE_MAX) => Some(size),
                _ => return Err(format!("{number} is more than {POOL_SIZE_MAX}")),
            };
            Ok(())
        },
    )
    .live(),
    Key::<ClusterOptions>::other(
        &["accounts"],
        "array of strings",
        "[ BUSY ]",
        "Accounts with a connection of their own",
        |cluster, item, _| {
            cluster.accounts = read::texts(item.node)?;
            Ok(())
        },
    )
    .live()
    .example(),
    Key::<ClusterOptions>::other(
        &["compression"],
        compression::FORMS,
        "accept",
        "off, accept (if the other server asks for it), s2_fast, s2_better, s2_best or s2_auto",
        |cluster, item, reader| {
            cluster.compression = compression::read(item, reader, Mode::FAST)?;
            Ok(())
        },
    )
    .live(),
    Key::<ClusterOptions>::other(
        &["ping_interval"],
        "duration",
        "\"30s\"",
        "Time between pings, 30s at most; as for clients if absent",
        |cluster, item, reader| {
            let time = read::seconds(item.node)?;
            if time > PING_INTERVAL_MAX {
                reader.warn(item.at, "Cluster 'ping_interval' will reset to 30s which is the max for routes");
            }
            cluster.ping_interval = Some(time).filter(|time| !time.is_zero());
            Ok(())
        },
    )
    .live()
    .example(),
    Key::<ClusterOptions>::any_integer(
        &["ping_max"],
        "2",
        "Unanswered pings before a server counts as lost; as for clients if absent",
        |cluster, number| cluster.ping_max = (number > 0).then(|| u32::try_from(number).unwrap_or(u32::MAX)),
    )
    .live()
    .example(),
    links::write_deadline().live(),
    links::write_timeout().live(),
];

/// Applies a flag that stands for a key of the block. One that says what is so anyway makes no cluster.
pub(crate) fn set_by_flag(
    options: &mut Options,
    set: &mut dyn FnMut(&mut ClusterOptions) -> Result<(), String>,
) -> Result<(), String> {
    let mut cluster = options.cluster.take().unwrap_or_default();
    let outcome = set(&mut cluster);
    options.cluster = Some(cluster).filter(|cluster| *cluster != ClusterOptions::default());
    outcome
}

/// `nats://host:port`, as a flag gives it.
pub(crate) fn listen(cluster: &mut ClusterOptions, text: &str) -> Result<(), String> {
    // -1 is no port of a URL.
    let without_port = text.strip_suffix(":-1");
    let url = route_url(without_port.unwrap_or(text))?;
    cluster.link.set_port(if without_port.is_some() { PortSpec::Any } else { PortSpec::Fixed(url.port) });
    cluster.link.host = Some(url.host);
    if url.credentials.is_some() {
        cluster.link.credentials = url.credentials;
    }
    Ok(())
}
