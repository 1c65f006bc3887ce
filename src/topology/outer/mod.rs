//! NATS Streaming for the clients of another server, the *outer* one (`nats_server`), whose client this server is.
//!
//! A thread of its own logs in there ([`login`]). For as long as that connection lasts it is also a route of the first
//! shard, over a pair of sockets, and [translates](translate) between the two. So the service works as in a cluster,
//! and pings, write deadlines, the bound on output and the flush at the end are those of any route. The thread keeps
//! nothing from one connection to the next: each new route is told all interest.

mod login;
mod translate;

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use tokio::net::UnixStream;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::{Shards, dial};
use crate::config::{DEFAULT_ACCOUNT, Options};
use crate::io::driver::Order;
use crate::io::net::sockets::Carrier;
use crate::shard::neighbours::handover::{Established, Event, LinkSettings, Role, RouteAccounts, RouteSettings};
use login::{Login, Session};
use translate::News;

/// Pause when all servers have been tried, or a connection has ended.
const PAUSE: Duration = Duration::from_millis(250);

/// Longest delay of a takeover by [`Outer::ensure_alone`].
const TAKEOVER_CHECK_TIME: Duration = Duration::from_secs(10);

/// The handle of the thread.
#[derive(Debug)]
pub(crate) struct Outer {
    /// `None` once no more connections are to be made.
    options: Option<watch::Sender<Arc<Options>>>,
    is_connected: Arc<AtomicBool>,
}

impl Outer {
    /// Returns when the outer server has the subscriptions of the service; `None` if the options name no such server.
    ///
    /// # Errors
    /// No server takes the login, or the service is there already.
    pub(crate) fn start(options: &Options, shards: Shards, is_standby: bool) -> io::Result<Option<Self>> {
        let Some(service) = options.streaming_elsewhere() else { return Ok(None) };
        let (started, outcome) = crossbeam_channel::bounded(1);
        let login = Login::new(service, options);
        let (sender, options) = watch::channel(Arc::new(options.clone()));
        let is_connected = Arc::new(AtomicBool::new(false));
        let bridge =
            Bridge { login, options, shards, is_connected: is_connected.clone(), is_standby, started: Some(started) };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        // Nobody waits for its end: it holds nothing, and may be waiting for a name server.
        thread::Builder::new().name("leat-outer".into()).spawn(move || runtime.block_on(bridge.run()))?;
        outcome.recv().map_err(io::Error::other)??;
        Ok(Some(Self { options: Some(sender), is_connected }))
    }

    /// Asks, over a connection of its own, whether a standby may take over. It may if nobody can be asked.
    ///
    /// # Errors
    /// Another service answers for its channels.
    pub(crate) fn ensure_alone(&self, options: &Options) -> io::Result<()> {
        let service = options.streaming_elsewhere().filter(|_| self.is_connected.load(Ordering::Relaxed));
        let Some(login) = service.map(|service| Login::new(service, options)) else { return Ok(()) };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let asked = async { login.ensure_alone(&mut login.connect().await?.client).await };
        let outcome = runtime.block_on(async { timeout(TAKEOVER_CHECK_TIME, asked).await });
        // A look-up of a name may still be under way.
        runtime.shutdown_background();
        match outcome.unwrap_or_else(|late| Err(late.into())) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                tracing::warn!(
                    "STREAM: Taking over without checking for another active service: {error}; \
                     make sure that only one is active"
                );
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Tells any thread whether clients can reach the service.
    pub(crate) fn is_connected(&self) -> Arc<AtomicBool> {
        self.is_connected.clone()
    }

    /// The next connection has the pings and deadlines of these options.
    pub(crate) fn reload(&self, options: &Options) {
        if let Some(sender) = &self.options {
            sender.send_replace(Arc::new(options.clone()));
        }
    }

    /// Connects no more. The connection that there is ends when the shard closes its route.
    pub(crate) fn stop(&mut self) {
        self.options = None;
    }
}

struct Bridge {
    login: Login,
    options: watch::Receiver<Arc<Options>>,
    shards: Shards,
    is_connected: Arc<AtomicBool>,
    /// At the start, another member of its fault-tolerance group served.
    is_standby: bool,
    /// Waits for the outcome of the first connection.
    started: Option<crossbeam_channel::Sender<io::Result<()>>>,
}

impl Bridge {
    async fn run(mut self) {
        let mut reported = String::new();
        while !self.is_stopped() {
            let Err(error) = self.serve().await;
            if let Some(started) = self.started.take() {
                // Only the end of the process keeps the start from hearing it.
                let _ = started.send(Err(error));
                return;
            }
            let was_connected = self.is_connected.swap(false, Ordering::Relaxed);
            let what = if was_connected { "has been disconnected" } else { "cannot be made" };
            let line = format!("STREAM: Connection {:?} {what}: {error}", self.login.name());
            if (was_connected || line != reported) && !self.is_stopped() {
                tracing::error!("{line}");
            }
            reported = line;
            dial::rest(PAUSE).await;
        }
    }

    fn is_stopped(&self) -> bool {
        self.options.has_changed().is_err()
    }

    /// One connection, from the dial to the reason of its end.
    async fn serve(&mut self) -> io::Result<std::convert::Infallible> {
        let mut session = self.login.connect().await?;
        if self.started.is_some() && !self.is_standby {
            self.login.ensure_alone(&mut session.client).await?;
        }
        self.login.learn(&session.url, &session.client.info);
        let (route, mut events) = self.route(&session)?;
        let url = session.url;
        let translating = translate::both_ways(session.client, route, |news| {
            match news {
                News::Info(info) => self.login.learn(&url, &info),
                News::Refusal(error) if self.started.is_some() => return Err(error),
                News::Refusal(error) => tracing::error!("STREAM: Connection {:?}: {error}", self.login.name()),
                News::Pong if self.is_connected.swap(true, Ordering::Relaxed) => {}
                News::Pong => {
                    let what = if self.started.is_some() { "connected" } else { "reconnected" };
                    let (name, address) = (self.login.name(), url.server.address());
                    tracing::info!("STREAM: Connection {name:?} {what} to NATS Server at {address:?}");
                    self.started.take().map_or(Ok(()), |started| started.send(Ok(()))).map_err(io::Error::other)?;
                }
            }
            Ok(())
        });
        tokio::select! {
            ended = translating => ended,
            // A write to a server that takes nothing would never end.
            Some(Event::Closed(reason)) = events.recv() => Err(io::Error::other(reason.monitor_text())),
        }
    }

    /// Gives the first shard a route, and returns the other end of it.
    fn route(&self, session: &Session) -> io::Result<(UnixStream, mpsc::Receiver<Event>)> {
        let options = self.options.borrow();
        let accounts = RouteAccounts::Dedicated(DEFAULT_ACCOUNT.to_owned());
        let settings = LinkSettings {
            server_id: session.client.info.server_id.clone(),
            server_name: session.client.info.server_name.clone(),
            role: Role::Route(RouteSettings {
                accounts,
                has_origins: false,
                has_origins_in_unsub: false,
                has_streams: false,
                has_purposes: false,
                announced: Default::default(),
            }),
            has_dialled: true,
            is_configured: true,
            headers: false,
            traces: false,
            takes_request_ids: false,
            imports: Vec::new(),
            exports: Vec::new(),
            compression: "off",
            ping_interval: options.ping_interval,
            ping_max: options.ping_max,
            write_deadline: options.write_deadline,
            retries_writes: true,
        };
        let (ours, theirs) = UnixStream::pair()?;
        // A shard only reads and writes the descriptor.
        let link = Carrier::Plain(OwnedFd::from(theirs.into_std()?).into());
        // The only event is the end.
        let (events, heard) = mpsc::channel(1);
        let (id, unread) = (self.shards.state.next_id(), translate::OPENING.to_vec());
        let established =
            Established { id, peer: session.peer, tls: None, settings, unread, awaits_pong: false, events };
        self.shards.orders.give(0, Order::AdoptNeighbour(link, Box::new(established)));
        Ok((ours, heard))
    }
}
