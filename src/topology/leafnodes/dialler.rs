//! The way to a hub, up to its first INFO: which of its servers, through a proxy perhaps, then TLS and WebSocket.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use data_encoding::BASE64;
use tokio::time::{Instant, timeout, timeout_at};

use super::KIND;
use crate::config::leafnodes::remote::{DEFAULT_PORT, Proxy, Remote, RemoteUrl};
use crate::config::links::ServerUrl;
use crate::topology::dial;
use crate::topology::documents::Info;
use crate::topology::greeting::{Failure, Greeting, HANDSHAKE_TIME};
use crate::topology::node::Node;
use crate::topology::settings::Settings;
use crate::topology::transport::Connection;
use crate::wire::tls::{ClientContext, HandshakeFirst};
use crate::wire::websocket::LEAFNODE_PATH;

/// Servers of a hub that are remembered beside the configured ones.
const DISCOVERED_MAX: usize = 256;

/// What is known of the servers of one remote.
pub(super) struct Dialler {
    /// The next one to try is in front. Never empty.
    urls: VecDeque<RemoteUrl>,
    /// Credentials go only inside TLS: the configuration says so, or a connection has had it.
    needs_tls: bool,
    /// Hubs advertise numbers where certificates have names: so a number is checked as the first configured name.
    checks_by_name: bool,
}

/// One attempt, by the settings that were in force when it began.
pub(super) struct Attempt<'a> {
    pub(super) node: &'a Node,
    pub(super) settings: &'a Settings,
    pub(super) remote: &'a Remote,
    /// Of the remote's `tls` block.
    pub(super) tls: Option<&'a ClientContext>,
    pub(super) url: RemoteUrl,
}

/// A hub that has said who it is.
pub(super) struct Greeted {
    pub(super) info: Info,
    pub(super) rtt: Duration,
    /// WebSocket compresses, so S2 does not.
    pub(super) deflates: bool,
}

impl Dialler {
    pub(super) fn new(remote: &Remote) -> Self {
        let mut urls = remote.urls.clone();
        if !remote.no_randomize {
            fastrand::shuffle(&mut urls);
        }
        let needs_tls = remote.tls.is_some() || urls.iter().any(|url| url.needs_tls);
        Self { urls: urls.into(), needs_tls, checks_by_name: true }
    }

    /// Servers take turns.
    pub(super) fn next_url(&mut self) -> RemoteUrl {
        let url = self.urls[0].clone();
        self.urls.rotate_left(1);
        url
    }

    /// Replaces the discovered servers by those that the hub names now.
    pub(super) fn learn(&mut self, remote: &Remote, info: &Info) {
        let model = &remote.urls[0];
        let named = if model.is_websocket { &info.ws_connect_urls } else { &info.leafnode_urls };
        if remote.ignores_discovered || named.is_empty() {
            return;
        }
        let mut named: Vec<ServerUrl> =
            named.iter().take(DISCOVERED_MAX).filter_map(|text| ServerUrl::parse(text, DEFAULT_PORT).ok()).collect();
        self.urls.retain(|url| remote.urls.contains(url) || named.contains(&url.server));
        if !remote.no_randomize {
            fastrand::shuffle(&mut named);
        }
        for server in named {
            if !self.urls.iter().any(|url| (&url.server.host, url.server.port) == (&server.host, server.port)) {
                // The last one is connected, and is tried last when that ends.
                self.urls.insert(self.urls.len() - 1, RemoteUrl { server, path: String::new(), ..*model });
            }
        }
    }

    /// Reads the first INFO, with TLS and WebSocket where they belong.
    pub(super) async fn open(&mut self, attempt: &Attempt<'_>, greeting: &mut Greeting) -> Result<Greeted, Failure> {
        let Attempt { remote, url, .. } = attempt;
        let wants_first = remote.tls.as_ref().is_some_and(|tls| tls.handshake_first != HandshakeFirst::No);
        let is_first = url.is_websocket || wants_first;
        if is_first && self.needs_tls {
            self.secure(attempt, greeting).await?;
        }
        greeting.deadline = Instant::now() + remote.first_info_timeout + HANDSHAKE_TIME;
        let deadline = Instant::now() + remote.first_info_timeout;
        let silent = |_| {
            Failure::logged(
                "Read Error",
                "No INFO within first_info_timeout; the hub is slow, or waits for TLS (handshake_first) \
                 or for WebSocket",
            )
        };
        let deflates = url.is_websocket && timeout_at(deadline, attempt.upgrade(greeting)).await.map_err(silent)??;
        let info = timeout_at(deadline, greeting.read_info()).await.map_err(silent)??;
        let rtt = greeting.elapsed();
        // A hub with `no_advertise` names no URLs, and an old one does not know `info_on_connect`.
        if info.client_id == 0 || (info.leafnode_urls.is_empty() && !info.info_on_connect) {
            return Err(Failure::logged("Incorrect Port", "attempted to connect to wrong port"));
        }
        if !is_first && info.tls_required {
            self.secure(attempt, greeting).await?;
        } else if !is_first && self.needs_tls {
            return Err(Failure::of_tls("TLS leafnode handshake error: the hub does not offer TLS"));
        }
        Ok(Greeted { info, rtt, deflates })
    }

    async fn secure(&mut self, attempt: &Attempt<'_>, greeting: &mut Greeting) -> Result<(), Failure> {
        let Attempt { node, settings, remote, tls, url } = attempt;
        let context = match tls {
            Some(context) => *context,
            None => {
                let options = settings.options.leafnodes.tls_of(remote);
                let loaded = node.compute(move || ClientContext::load(&options)).await;
                &loaded.ok_or(Failure::silent("Server Shutdown"))?.map_err(Failure::of_tls)?
            }
        };
        let is_number = |host: &str| host.parse::<IpAddr>().is_ok();
        let name = remote.urls.iter().map(|url| &url.server.host).find(|host| !is_number(host));
        let name = name.filter(|_| self.checks_by_name && is_number(&url.server.host));
        let outcome = greeting.connection.connect_tls(context, name.unwrap_or(&url.server.host)).await;
        match outcome {
            Ok(()) => self.needs_tls = true,
            // By chance, so that it does not fall into step with the turns of the servers.
            Err(_) => self.checks_by_name = fastrand::bool(),
        }
        greeting.secured(outcome).map_err(Failure::of_tls)
    }
}

impl Attempt<'_> {
    /// Makes the TCP connection.
    pub(super) async fn connect(&self) -> io::Result<Greeting> {
        let time = self.remote.dial_timeout.unwrap_or(self.settings.options.leafnodes.dial_timeout);
        let connection = match &self.remote.proxy {
            proxy @ Proxy { url: Some(via), .. } => {
                let tunnel = tunnel(proxy, via, &self.url.server.address(), proxy.timeout.unwrap_or(time)).await;
                tunnel.map_err(|error| io::Error::other(format!("proxy CONNECT failed: {error}")))?
            }
            _ => connect(&self.url.server, time).await?,
        };
        Ok(Greeting::over(self.node, KIND, connection))
    }

    /// Makes the connection a WebSocket; gives whether that compresses.
    async fn upgrade(&self, greeting: &mut Greeting) -> Result<bool, Failure> {
        let (host, path) = (self.url.server.address(), format!("{}{LEAFNODE_PATH}", self.url.path));
        let bytes_max = self.settings.options.max_pending as u64;
        match greeting.connection.upgrade(&host, &path, self.remote.websocket, bytes_max).await {
            Ok(granted) => Ok(granted.deflates),
            Err(error) => Err(Failure::logged("Read Error", format!("Error soliciting websocket connection: {error}"))),
        }
    }
}

async fn connect(server: &ServerUrl, time: Duration) -> io::Result<Connection> {
    let addresses = dial::resolve(&server.host, server.port).await?;
    Connection::new(dial::connect_within(&addresses, time).await?.0)
}

/// The proxy resolves the name in `target`.
async fn tunnel(proxy: &Proxy, via: &ServerUrl, target: &str, time: Duration) -> io::Result<Connection> {
    let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
    let in_url = via.credentials.as_ref().map(|login| (&login.user, &login.password));
    if let Some((user, password)) = proxy.user.as_ref().zip(proxy.password.as_ref()).or(in_url) {
        let login = BASE64.encode(format!("{user}:{}", password.expose()).as_bytes());
        request += &format!("Proxy-Authorization: Basic {login}\r\n");
    }
    let mut connection = connect(via, time).await?;
    timeout(time, connection.ask_http(&(request + "\r\n"), "200")).await??;
    Ok(connection)
}
