//! The ports where other servers connect, and the addresses under which they are advertised.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_local};

use super::leafnodes::Entrances;
use crate::config::links::LinkOptions;
use crate::config::listeners::address;
use crate::config::{Options, PortSpec, host_and_port};
use crate::host::ports;
use crate::host::predecessor::UNTIL_DRAINED;
use crate::io::net::admission::{ConnectionLimit, Permit};
use crate::io::net::listen;
use crate::io::net::upgrades::Upgraded;

/// Handshakes that one listener has under way. A further connection evicts one of them.
pub(super) const HANDSHAKES_MAX: usize = 512;
/// Pause where no connection can be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(250);

/// The listeners of a server, bound before it starts.
#[derive(Debug, Default)]
pub(crate) struct Listeners {
    pub(super) routes: Option<Listener>,
    pub(super) gateways: Option<Listener>,
    pub(super) leafnodes: Option<Entrances>,
}

/// One port, on each address that its host means.
#[derive(Debug)]
pub(super) struct Listener {
    sockets: Vec<std::net::TcpListener>,
    port: u16,
}

/// A connection that has been accepted.
#[derive(Debug)]
pub(super) struct Accepted {
    pub(super) stream: TcpStream,
    pub(super) peer: SocketAddr,
    /// Its place among the handshakes under way.
    pub(super) pending: Permit,
}

impl Listeners {
    /// Binds the ports that the options name.
    ///
    /// # Errors
    /// An address, and why it cannot be had.
    pub(crate) fn bind(options: &Options) -> Result<Self, (String, io::Error)> {
        let bind = |link: &LinkOptions| link.port.map(|port| Listener::bind(link.host(), port));
        Ok(Self {
            routes: options.cluster.as_ref().and_then(|cluster| bind(&cluster.link)).transpose()?,
            gateways: options.gateway.as_ref().and_then(|gateway| bind(&gateway.link)).transpose()?,
            leafnodes: bind(&options.leafnodes.link).transpose()?.map(Entrances::new),
        })
    }

    /// Where leafnodes go that come over WebSocket, if the server takes any.
    pub(crate) fn websocket_leafnodes(&self) -> Option<mpsc::Sender<Upgraded>> {
        self.leafnodes.as_ref().map(|entrances| entrances.upgrades.clone())
    }
}

impl Listener {
    fn bind(host: &str, port: PortSpec) -> Result<Self, (String, io::Error)> {
        let bound = listen::resolve(host, port.bind_number()).and_then(|addresses| {
            let sockets = listen::bind_with_retries(&addresses, 1, UNTIL_DRAINED)?.pop().unwrap_or_default();
            let port = sockets.first().ok_or(io::ErrorKind::NotFound)?.local_addr()?.port();
            Ok(Self { sockets, port })
        });
        bound.map_err(|error| (host_and_port(host, port.bind_number()), error))
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    /// Gives each connection a task of its own. The port closes when this future is dropped; those tasks go on.
    pub(super) async fn serve<F>(self, kind: &'static str, task: impl Fn(Accepted) -> F + Clone + 'static)
    where
        F: Future<Output = ()> + 'static,
    {
        let limit = ConnectionLimit::new(kind, HANDSHAKES_MAX);
        let mut accepting = JoinSet::new();
        for socket in self.sockets {
            match TcpListener::from_std(socket) {
                Ok(socket) => drop(accepting.spawn_local(accept(socket, kind, limit.clone(), task.clone()))),
                Err(error) => tracing::error!(
                    "Error listening for {kind} connections: {error}; none is accepted there; restart the server"
                ),
            }
        }
        accepting.join_all().await;
    }
}

async fn accept<F>(socket: TcpListener, kind: &str, limit: ConnectionLimit, task: impl Fn(Accepted) -> F)
where
    F: Future<Output = ()> + 'static,
{
    loop {
        match socket.accept().await {
            Ok((stream, peer)) => {
                let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                let pending = limit.admit(peer.ip()).await;
                spawn_local(task(Accepted { stream, peer, pending }));
            }
            Err(error) => {
                tracing::error!(
                    "Error accepting a {kind} connection: {error}; trying again; check the limit of open files"
                );
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Host and port that `advertise` names; where it is silent, those listened on.
pub(super) fn advertised(advertise: Option<&str>, host: &str, port: u16) -> (String, u16) {
    match advertise.and_then(address::advertised) {
        Some((host, own)) => (host, own.unwrap_or(port)),
        None => (host.to_owned(), port),
    }
}

/// Each `host:port` under which others reach a listener; at least one. A host that means all addresses stands for those
/// that other machines can reach.
pub(super) fn reachable(advertise: Option<&str>, host: &str, port: u16) -> Vec<String> {
    let (host, port) = advertised(advertise, host, port);
    if !host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        return vec![host_and_port(&host, port)];
    }
    let mut ips = ports::machine_addresses();
    ips.retain(|ip| match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    });
    if ips.is_empty() {
        ips.push(Ipv4Addr::LOCALHOST.into());
    }
    ips.into_iter().map(|ip| SocketAddr::new(ip, port).to_string()).collect()
}
