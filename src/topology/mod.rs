//! Which other servers this one is connected to: routes, gateways, leafnodes and replication links, until they
//! carry messages.
//!
//! One thread listens, dials, shakes hands and gossips. It hands each connection to a shard together with the
//! [link settings](crate::shard::neighbours::handover) that were agreed on, and hears from there what else the other
//! server says and when the connection has ended. Only the [tunnels](extension) pass through it, and a server without such
//! connections does not have it.
//!
//! The control thread steers it by a [`Topology`]. Each kind of connection is a task that follows two values of the
//! [`Node`]: the [`Settings`], which a reload replaces, and the [`Overview`], in which the kinds tell each other and
//! monitoring what they have learnt.

pub mod client;
mod credentials;
mod dial;
mod documents;
mod extension;
mod gateways;
mod greeting;
mod leafnodes;
mod links;
mod listen;
mod login;
mod node;
mod outer;
mod overview;
mod port;
mod routes;
mod services;
mod settings;
mod transport;

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tokio::sync::{oneshot, watch};
use tokio::task::{LocalSet, spawn_local};

pub(crate) use credentials::Signer;
pub(crate) use listen::Listeners;
pub(crate) use node::Shards;
pub(crate) use outer::Outer;
pub(crate) use overview::Overview;
pub(crate) use settings::{Certificates, Settings};

use extension::Extension;
use gateways::Gateways;
use links::Links;
use node::Node;
use routes::Routes;

/// Threads for what would block the others: names to resolve and password hashes. More of that waits its turn.
const HELPERS_MAX: usize = 16;
/// Longest wait for the thread to follow a switch of JetStream.
const SWITCH_TIME: Duration = Duration::from_secs(2);

/// The handle by which the control thread steers connections to other servers.
#[derive(Debug)]
pub(crate) struct Topology {
    shards: Shards,
    settings: watch::Sender<Arc<Settings>>,
    overview: watch::Sender<Overview>,
    /// Until the thread has them.
    listeners: Listeners,
    /// Before that, the server cannot serve others.
    is_open: bool,
    /// The thread ends when the sender is dropped.
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Topology {
    /// Connects nobody yet.
    pub(crate) fn new(settings: Settings, listeners: Listeners, shards: Shards) -> Self {
        let overview = Overview::at_start(&settings, &listeners);
        routes::announce(&settings, &overview);
        gateways::announce(&settings, &overview);
        services::announce(&settings);
        shards.tell_clients(overview.notice());
        if overview.roster.is_clustered {
            shards.tell_services(&overview.roster);
        }
        let (settings, overview) = (watch::Sender::new(Arc::new(settings)), watch::Sender::new(overview));
        Self { shards, settings, overview, listeners, is_open: false, running: None }
    }

    /// Begins to accept and to dial, if the settings ask for it and it has not begun.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub(crate) fn start(&mut self) -> io::Result<()> {
        self.is_open = true;
        if self.running.is_some() || !self.settings.borrow().options.has_links() {
            return Ok(());
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(HELPERS_MAX)
            .thread_name("leat-lookup")
            .build()?;
        let (shards, settings, overview) = (self.shards.clone(), self.settings.subscribe(), self.overview.clone());
        let listeners = std::mem::take(&mut self.listeners);
        let (stop, stopped) = oneshot::channel();
        let thread = thread::Builder::new().name("leat-topology".into()).spawn(move || {
            LocalSet::new().block_on(&runtime, async {
                spawn_kinds(&Rc::new(Node::new(shards, settings, overview)), listeners);
                // Nothing is ever sent.
                let _ = stopped.await;
            });
            // A name server that does not answer must not hold up the end.
            runtime.shutdown_background();
        })?;
        self.running = Some((stop, thread));
        Ok(())
    }

    /// Works by other settings from now on.
    pub(crate) fn reload(&mut self, settings: Settings) {
        let settings = Arc::new(settings);
        let before = self.settings.send_replace(settings.clone());
        if self.is_open
            && let Err(error) = self.start()
        {
            tracing::error!("Error starting the thread that connects to other servers: {error}");
        }
        if settings.info.jetstream != before.info.jetstream {
            services::announce(&settings);
            self.await_switch(&settings);
        }
    }

    /// JetStream must not subscribe before routes keep the requests of other domains from it.
    fn await_switch(&self, Settings { options, info, .. }: &Settings) {
        if self.running.is_none() {
            return self.overview.send_modify(|overview| {
                (overview.has_jetstream, overview.roster) = (info.jetstream, overview.first_roster(options))
            });
        }
        let deadline = Instant::now() + SWITCH_TIME;
        while self.overview.borrow().has_jetstream != info.jetstream && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// For services that have come since the roster was told. The overview's lock keeps a newer one behind it.
    pub(crate) fn repeat_roster(&self) {
        let overview = self.overview.borrow();
        if overview.roster.is_clustered {
            self.shards.tell_services(&overview.roster);
        }
    }

    /// What is known of the other servers, for any thread.
    pub(crate) fn overview(&self) -> watch::Receiver<Overview> {
        self.overview.subscribe()
    }

    /// Has clients sent elsewhere, here at once and soon at the other servers.
    pub(crate) fn announce_lame_duck(&self) {
        node::update(&self.overview, &self.shards, |overview| overview.is_lame_duck = true);
    }

    /// Accepts and dials no more. Connections that shards have stay until those end.
    pub(crate) fn stop(&mut self) {
        let Some((stop, thread)) = self.running.take() else { return };
        drop(stop);
        if thread.join().is_err() {
            tracing::error!("the thread that connects to other servers panicked");
        }
    }
}

fn spawn_kinds(node: &Rc<Node>, listeners: Listeners) {
    let links = Links::new(node.clone());
    node.follow_meta_group();
    let extension = Extension::start(node.clone(), links.clone());
    let gateways = node.settings().options.gateway.clone().zip(listeners.gateways);
    let gateways = gateways.map(|(options, listener)| Gateways::start(node.clone(), links.clone(), options, listener));
    leafnodes::spawn(node, extension, listeners.leafnodes);
    spawn_local(node.clone().watch_for_streams());
    spawn_local(Routes::run(node.clone(), links, listeners.routes, gateways));
}
