//! Differences between two configurations, and whether they can be applied without a restart.
//!
//! Driven by the tables of keys: a key that is marked live gives a line for the log, any other one refuses the whole.

use std::path::PathBuf;
use std::time::Duration;

use crate::config::access::authorization::{Identity, User};
use crate::config::gateway::GatewayOptions;
use crate::config::keys::{KeyChange, Reload};
use crate::config::listeners::websocket::WebsocketOptions;
use crate::config::server;
use crate::config::values::duration;
use crate::config::{ListenAddress, Options, PortSpec, host_and_port, jetstream, streaming};
use crate::wire::tls::{HandshakeFirst, TlsOptions};

/// A change that needs a restart.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("config reload not supported for {field}: old={old}, new={new}")]
pub(crate) struct NotReloadable {
    field: String,
    old: String,
    new: String,
}

/// Changes from `old` to `new`, as lines for the log.
///
/// # Errors
/// The first change that needs a restart; then nothing is to be applied.
pub(crate) fn diff(old: &Options, new: &Options) -> Result<Vec<String>, NotReloadable> {
    let refusals = [switched_tls, switched_map, changed_streaming, moved_cluster, changed_gateway, moved_leafnodes];
    if let Some(refusal) = refusals.iter().find_map(|refusal| refusal(old, new)) {
        return Err(refusal);
    }
    let mut lines = changed_jetstream(old, new)?;
    if let Some(refusal) = raised_budget(old, new) {
        return Err(refusal);
    }
    for change in server::changes(old, new) {
        let KeyChange { field, old: old_value, new: new_value, .. } = change;
        let is_live = match change.key {
            "no_auth_user" => closes_to_strangers(old, new),
            "resolver" => {
                let [old, new] = [old, new].map(|options| options.access.operators.resolver());
                old.zip(new).is_some_and(|(old, new)| old.can_become(&new))
            }
            "store_dir" => old.jetstream.is_none() || new.jetstream.is_none(),
            _ => change.reload == Reload::Live,
        };
        if !is_live {
            return Err(NotReloadable { field: field.to_owned(), old: old_value, new: new_value });
        }
        lines.extend(applied(change.key, &new_value, old, new));
    }
    Ok(lines)
}

/// True if the user of clients without credentials is gone, and nobody takes his place: this can be applied.
fn closes_to_strangers(old: &Options, new: &Options) -> bool {
    let before = old.access.no_auth_user.as_deref();
    new.access.no_auth_user.is_none() && before.is_some_and(|name| !new.access.has_user(name))
}

/// TLS for clients can begin and end with a reload, as in the reference; that of the listener for WebSocket cannot.
fn switched_tls(old: &Options, new: &Options) -> Option<NotReloadable> {
    let [old, new] = [old, new].map(|options| on_or_off(websocket_tls(options)));
    (old != new).then(|| NotReloadable { field: "Websocket TLS".to_owned(), old, new })
}

/// NATS Streaming is what it was at the start.
fn changed_streaming(old: &Options, new: &Options) -> Option<NotReloadable> {
    let (Some(before), Some(after)) = (&old.streaming, &new.streaming) else {
        let [old, new] = [old, new].map(|options| on_or_off(options.streaming.as_ref()));
        return (old != new).then(|| NotReloadable { field: "streaming".to_owned(), old, new });
    };
    let KeyChange { field, old, new, .. } = streaming::changes(before, after).next()?;
    Some(NotReloadable { field: format!("streaming.{field}"), old, new })
}

/// JetStream can be switched off and on, and limits that are given as numbers can rise, as in the reference.
fn changed_jetstream(old: &Options, new: &Options) -> Result<Vec<String>, NotReloadable> {
    let (Some(before), Some(after)) = (&old.jetstream, &new.jetstream) else {
        let has_streaming = old.streaming.is_some();
        let [old, new] = [old, new].map(|options| on_or_off(options.jetstream.as_ref()));
        return if old == new {
            Ok(Vec::new())
        } else if has_streaming {
            Err(NotReloadable { field: "jetstream, which shares its store with NATS Streaming".to_owned(), old, new })
        } else {
            Ok(vec!["Reloaded: JetStream".to_owned()])
        };
    };
    let mut lines = Vec::new();
    for KeyChange { key, old, new, .. } in jetstream::changes(before, after) {
        let name = match key {
            "max_memory_store" if before.max_memory.is_some() && before.max_memory < after.max_memory => {
                "max_mem_store"
            }
            "max_file_store" if before.max_storage.is_some() && before.max_storage < after.max_storage => key,
            _ => return Err(NotReloadable { field: format!("jetstream.{key}"), old, new }),
        };
        lines.push(format!("Reloaded: JetStream {name} = {new}"));
    }
    Ok(lines)
}

/// The budget of the process is set at the start.
fn raised_budget(old: &Options, new: &Options) -> Option<NotReloadable> {
    let [budget, needed] = [old, new].map(Options::memory_limit);
    (old.memory_limit == new.memory_limit && budget < needed).then(|| NotReloadable {
        field: "memory_limit, whose default follows max_memory_store".to_owned(),
        old: budget.log_value(),
        new: needed.log_value(),
    })
}

/// The listener for routes stays where it is.
fn moved_cluster(old: &Options, new: &Options) -> Option<NotReloadable> {
    let [old, new] = [old, new].map(|options| options.cluster.clone().unwrap_or_default().link);
    let (field, old, new) = if old.port == new.port {
        ("cluster host", old.host().to_owned(), new.host().to_owned())
    } else {
        ("cluster port", old.port.log_value(), new.port.log_value())
    };
    (old != new).then(|| NotReloadable { field: field.to_owned(), old, new })
}

/// So does that for leafnodes, and what others are told of it.
fn moved_leafnodes(old: &Options, new: &Options) -> Option<NotReloadable> {
    let [old, new] = [&old.leafnodes, &new.leafnodes].map(|block| {
        let link = &block.link;
        [link.host().to_owned(), link.port.log_value(), link.advertise.log_value(), block.no_advertise.log_value()]
    });
    let mut fields = ["host", "port", "advertise", "no_advertise"].into_iter().zip(old.into_iter().zip(new));
    let (field, (old, new)) = fields.find(|(_, (old, new))| old != new)?;
    Some(NotReloadable { field: format!("LeafNode {field}"), old, new })
}

/// Of gateways only TLS can change.
fn changed_gateway(old: &Options, new: &Options) -> Option<NotReloadable> {
    let both = [old, new].map(|options| options.gateway.as_ref().map(GatewayOptions::without_tls));
    let [old, new] =
        both.each_ref().map(|gateway| gateway.as_ref().map_or("disabled".to_owned(), |it| format!("{it:?}")));
    (both[0] != both[1]).then(|| NotReloadable { field: "Gateway".to_owned(), old, new })
}

/// The lines about another `cluster` block.
fn cluster(old: &Options, new: &Options) -> Vec<String> {
    let [mut old, mut new] = [old, new].map(|options| options.cluster.clone().unwrap_or_default());
    let routes = (std::mem::take(&mut old.routes) != std::mem::take(&mut new.routes)).then_some("cluster routes");
    (old != new).then_some("cluster").into_iter().chain(routes).map(|what| format!("Reloaded: {what}")).collect()
}

fn on_or_off<T>(feature: Option<&T>) -> String {
    if feature.is_some() { "enabled" } else { "disabled" }.to_owned()
}

/// True if certificates name users is decided at the start, as in the reference.
fn switched_map(old: &Options, new: &Options) -> Option<NotReloadable> {
    let maps = |options: &Options| {
        [options.tls.as_ref(), websocket_tls(options)].map(|tls| tls.is_some_and(|tls| tls.verify_and_map))
    };
    let fields = ["TLSMap", "Websocket TLSMap"].into_iter().zip(maps(old).into_iter().zip(maps(new)));
    let (field, (old, new)) = fields.into_iter().find(|(_, (old, new))| old != new)?;
    Some(NotReloadable { field: field.to_owned(), old: old.log_value(), new: new.log_value() })
}

/// The lines about other trusted proxies.
fn proxies(old: &[String], new: &[String]) -> Vec<String> {
    let line = |these: &[String], others: &[String], how: &str| {
        let keys = Vec::from_iter(these.iter().filter(|key| !others.contains(key)).map(|key| format!("{key:?}")));
        (!keys.is_empty()).then(|| format!("Reloaded: proxies trusted keys [{}] were {how}", keys.join(" ")))
    };
    line(old, new, "removed").into_iter().chain(line(new, old, "added")).collect()
}

/// The lines about another `tls` block.
fn tls(old: &Options, new: &Options) -> Vec<String> {
    let mut lines = Vec::new();
    let [old_timeout, timeout] = [old, new].map(|options| options.tls.clone().unwrap_or_default().timeout());
    if old_timeout != timeout {
        lines.push(format!("Reloaded: tls timeout = {}", timeout.as_secs_f64()));
    }
    // A block that has not changed here has changed in the listener for WebSocket.
    let has_tls = new.tls.is_some() || old.tls == new.tls;
    lines.push(format!("Reloaded: tls = {}", if has_tls { "enabled" } else { "disabled" }));
    let first = |options: &Options| options.tls.as_ref().map(|tls| tls.handshake_first).unwrap_or_default();
    let is_first = first(new) != HandshakeFirst::No;
    if first(old) != first(new) {
        lines.push(format!("Reloaded: Client TLS handshake first: {is_first}"));
    }
    lines
}

/// The lines about a changed key, in the words of the reference.
fn applied(key: &str, value: &str, old: &Options, new: &Options) -> Vec<String> {
    let reloaded = |what: &str| format!("Reloaded: {what}");
    let line = match key {
        "authorization" => return authorization(old, new).iter().map(|what| reloaded(what)).collect(),
        "leafnodes" => return old.leafnodes.changes(&new.leafnodes),
        "proxies" => return proxies(&old.access.trusted_proxies, &new.access.trusted_proxies),
        "tls" => return tls(old, new),
        "cluster" => return cluster(old, new),
        "gateway" => reloaded("gateway tls"),
        "accounts" | "mappings" | "default_sentinel" | "resolver_tls" | "rates" | "policies" => reloaded(key),
        "resolver_preload" | "resolver_pinned_accounts" => reloaded("accounts"),
        "server_tags" => reloaded("tags"),
        "server_metadata" => reloaded("metadata"),
        "no_auth_user" => reloaded("no_auth_user is removed"),
        "client_advertise" => format!("Reload: client_advertise = {value}"),
        "no_fast_producer_stall" if new.no_fast_producer_stall => reloaded("fast producers will not be stalled"),
        "no_fast_producer_stall" => reloaded("fast producers will be stalled"),
        _ => reloaded(&format!("{key} = {value}")),
    };
    vec![line]
}

/// The parts of the `authorization` block that differ.
pub(super) fn authorization(old: &Options, new: &Options) -> Vec<String> {
    let nkeys = |options: &Options| -> Vec<User> { users(options, |identity| matches!(identity, Identity::Nkey(_))) };
    let named = |options: &Options| -> Vec<User> { users(options, |identity| !matches!(identity, Identity::Nkey(_))) };
    let rest = |options: &Options| {
        let access = &options.access;
        (access.default_permissions.clone(), access.callout.clone(), access.proxy_required)
    };
    let timeout = format!("authorization timeout = {}", new.auth_timeout().as_secs_f64());
    [
        (old.user != new.user, "authorization username"),
        (old.pass != new.pass, "authorization password"),
        (old.auth_token != new.auth_token, "authorization token"),
        (old.auth_timeout() != new.auth_timeout(), &timeout),
        (nkeys(old) != nkeys(new), "authorization nkey users"),
        (named(old) != named(new) || rest(old) != rest(new), "authorization users"),
    ]
    .into_iter()
    .filter(|(differs, _)| *differs)
    .map(|(_, what)| what.to_owned())
    .collect()
}

fn users(options: &Options, is_wanted: fn(&Identity) -> bool) -> Vec<User> {
    options.access.users.iter().filter(|user| is_wanted(&user.identity)).cloned().collect()
}

/// TLS of the listener for WebSocket can be changed, and nothing else of it.
pub(super) fn websocket_tls(options: &Options) -> Option<&TlsOptions> {
    options.websocket.as_ref()?.tls.as_ref()
}

/// The rest of that listener.
pub(super) fn websocket_without_tls(options: &Options) -> Option<WebsocketOptions> {
    options.websocket.clone().map(|websocket| WebsocketOptions { tls: None, ..websocket })
}

/// A value as messages about reloads show it.
pub(super) trait LogValue {
    /// Its text; nothing where a value is absent.
    fn log_value(&self) -> String;
}

macro_rules! shown_by_display {
    ($($type:ty),+) => {
        $(impl LogValue for $type {
            fn log_value(&self) -> String {
                self.to_string()
            }
        })+
    };
}

shown_by_display!(bool, usize, u64, u32, String, streaming::StoreType);

impl LogValue for Duration {
    fn log_value(&self) -> String {
        duration::format(*self)
    }
}

impl LogValue for Option<Duration> {
    fn log_value(&self) -> String {
        self.unwrap_or_default().log_value()
    }
}

impl LogValue for PortSpec {
    fn log_value(&self) -> String {
        match self {
            Self::Fixed(port) => port.to_string(),
            Self::Any => "-1".to_owned(),
        }
    }
}

impl LogValue for Option<PortSpec> {
    fn log_value(&self) -> String {
        self.unwrap_or(PortSpec::Fixed(0)).log_value()
    }
}

impl LogValue for Vec<ListenAddress> {
    fn log_value(&self) -> String {
        let one = |address: &ListenAddress| match address.port {
            PortSpec::Fixed(port) => host_and_port(address.host.as_deref().unwrap_or_default(), port),
            PortSpec::Any => format!("{}:-1", address.host.as_deref().unwrap_or_default()),
        };
        format!("[{}]", self.iter().map(one).collect::<Vec<_>>().join(" "))
    }
}

impl LogValue for Option<usize> {
    fn log_value(&self) -> String {
        self.map_or_else(|| "default".to_owned(), |bytes| bytes.to_string())
    }
}

impl LogValue for Option<String> {
    fn log_value(&self) -> String {
        self.clone().unwrap_or_default()
    }
}

impl LogValue for Option<PathBuf> {
    fn log_value(&self) -> String {
        self.as_ref().map(|path| path.display().to_string()).unwrap_or_default()
    }
}

impl LogValue for Vec<String> {
    fn log_value(&self) -> String {
        format!("{self:?}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{IoMethod, Secret};

    type Set = fn(&mut Options);

    /// Every live key has its line, and secrets are in none.
    #[test]
    fn live_changes() {
        let cases: &[(Set, &[&str])] = &[
            (|_| {}, &[]),
            (|o| o.debug = true, &["Reloaded: debug = true"]),
            (|o| o.log_file = Some("x".into()), &["Reloaded: log_file = x"]),
            (|o| o.ping_interval = Duration::from_millis(1500), &["Reloaded: ping_interval = 1.5s"]),
            (|o| o.client_advertise = Some("h:1".into()), &["Reload: client_advertise = h:1"]),
            (|o| o.no_fast_producer_stall = true, &["Reloaded: fast producers will not be stalled"]),
            (
                |o| (o.user, o.pass) = (Some("u".into()), Some(Secret::new("hidden"))),
                &["Reloaded: authorization username", "Reloaded: authorization password"],
            ),
            (|o| o.auth_token = Some(Secret::new("hidden")), &["Reloaded: authorization token"]),
            (|o| o.auth_timeout = Some(Duration::from_secs(3)), &["Reloaded: authorization timeout = 3"]),
            (
                |o| {
                    let identity = Identity::Nkey("U".into());
                    let rest = (None, Vec::new(), false);
                    let (permissions, connection_types, proxy_required) = rest;
                    o.access.users = vec![User { identity, permissions, connection_types, proxy_required }];
                },
                &["Reloaded: authorization nkey users"],
            ),
            (
                |o| o.access.accounts = vec![crate::config::access::accounts::Account::default()],
                &["Reloaded: accounts"],
            ),
            (
                |o| (o.max_connections, o.debug) = (1, true),
                &["Reloaded: debug = true", "Reloaded: max_connections = 1"],
            ),
        ];
        for (set, expected) in cases {
            let (old, mut new) = (Options::default(), Options::default());
            set(&mut new);
            let lines: Vec<String> = diff(&old, &new).unwrap();
            assert_eq!(lines, *expected);
        }
    }

    /// One change that needs a restart refuses the others.
    #[test]
    fn changes_that_need_a_restart() {
        let cases: &[(Set, &str)] = &[
            (|o| o.port = PortSpec::Any, "Port: old=4222, new=-1"),
            (|o| o.host = "h".into(), "Host: old=0.0.0.0, new=h"),
            (|o| o.http_port = Some(PortSpec::Fixed(1)), "HTTPPort: old=0, new=1"),
            (|o| o.http_host = Some("h".into()), "HTTPHost: old=, new=h"),
            (|o| (o.http_host, o.http_port) = (Some("h".into()), Some(PortSpec::Fixed(1))), "HTTPHost: old=, new=h"),
            (|o| o.max_sub_tokens = Some(3), "MaxSubTokens: old=0, new=3"),
            (|o| o.lame_duck_duration = Duration::from_secs(90), "LameDuckDuration: old=2m0s, new=1m30s"),
            (|o| o.proxy_protocol = true, "ProxyProtocol: old=false, new=true"),
            (
                |o| o.also_listen = vec![ListenAddress { host: Some("::1".into()), port: PortSpec::Fixed(1) }],
                "also_listen: old=[], new=[[::1]:1]",
            ),
            (|o| o.io = Some(IoMethod::Epoll), "io: old=auto, new=epoll"),
            (|o| o.spin_us = 3, "spin_us: old=0, new=3"),
            (|o| (o.ring_slots, o.debug) = (2, true), "ring_slots: old=256, new=2"),
        ];
        for (set, expected) in cases {
            let (old, mut new) = (Options::default(), Options::default());
            set(&mut new);
            let text = diff(&old, &new).unwrap_err().to_string();
            assert_eq!(text, format!("config reload not supported for {expected}"));
        }
    }

    /// TLS of the listeners can be changed, that for clients begun and ended too, and nothing else of the WebSocket
    /// listener.
    #[test]
    fn changes_of_tls() {
        let tls = |verify| TlsOptions { verify, ..TlsOptions::default() };
        let listener = |tls, port| {
            Some(WebsocketOptions { port: Some(PortSpec::Fixed(port)), tls, ..WebsocketOptions::default() })
        };
        let options = |tls, websocket| Options { tls, websocket, ..Options::default() };
        let first = |handshake_first| Some(TlsOptions { handshake_first, ..TlsOptions::default() });
        let enabled = Ok("Reloaded: tls = enabled");
        let cases = [
            (options(Some(tls(false)), None), options(Some(tls(true)), None), enabled),
            (
                options(None, None),
                options(Some(tls(true)), None),
                Ok("Reloaded: authorization timeout = 3\nReloaded: tls = enabled"),
            ),
            (
                options(Some(tls(true)), None),
                options(None, None),
                Ok("Reloaded: authorization timeout = 2\nReloaded: tls = disabled"),
            ),
            (
                options(first(HandshakeFirst::No), None),
                options(first(HandshakeFirst::Yes), None),
                Ok("Reloaded: tls = enabled\nReloaded: Client TLS handshake first: true"),
            ),
            (
                options(Some(tls(true)), listener(Some(tls(false)), 1)),
                options(Some(tls(true)), listener(Some(tls(true)), 1)),
                enabled,
            ),
            (
                options(Some(tls(true)), listener(Some(tls(false)), 1)),
                options(None, listener(Some(tls(false)), 1)),
                Ok("Reloaded: authorization timeout = 2\nReloaded: tls = disabled"),
            ),
            (options(None, listener(Some(tls(false)), 1)), options(None, listener(Some(tls(true)), 1)), enabled),
            (
                options(Some(tls(true)), None),
                options(Some(TlsOptions { verify_and_map: true, ..tls(true) }), None),
                Err("TLSMap: old=false, new=true"),
            ),
            (
                options(None, listener(Some(TlsOptions { verify_and_map: true, ..tls(true) }), 1)),
                options(None, listener(Some(tls(true)), 1)),
                Err("Websocket TLSMap: old=true, new=false"),
            ),
            (
                options(None, listener(Some(tls(false)), 1)),
                options(None, listener(None, 1)),
                Err("Websocket TLS: old=enabled, new=disabled"),
            ),
        ];
        for (old, new, expected) in cases {
            let outcome = diff(&old, &new).map_err(|refusal| refusal.to_string());
            let lines = outcome.map(|changes| changes.join("\n"));
            let refusal = |text| format!("config reload not supported for {text}");
            assert_eq!(lines, expected.map(str::to_owned).map_err(refusal));
        }
        let refusal = diff(&options(None, listener(None, 1)), &options(None, listener(None, 2))).unwrap_err();
        assert_eq!(refusal.field, "Websocket");
    }
}
