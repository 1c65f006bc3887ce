//! What all kinds of connections share on the thread, and their way to the shards.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::spawn_local;
use tokio::time::timeout;

use super::dial::redial_time;
use super::greeting::Greeting;
use super::overview::Overview;
use super::settings::Settings;
use super::transport::Finished;
use crate::auth::Refusal;
use crate::base::server_id::ServerId;
use crate::io::driver::{Order, Orders};
use crate::shard::ServerState;
use crate::shard::neighbours::handover::{ClusterNotice, Established, Event, Instruction, LinkSettings};
use crate::shard::peers::EstablishedLink;
use crate::shard::service::{Letter, Outbox, Roster};
use crate::shard::snapshot::ConnSnapshot;
use crate::shard::system::Task;

/// Events of one connection that wait for this thread. The shard closes a connection that has more.
const EVENTS_QUEUED: usize = 4096;
/// Messages of tunnels that wait for this thread. Further ones are dropped, which ends their tunnels.
const PAYLOADS_QUEUED: usize = 4096;
/// Logins that are computed at a time. Others wait, as long as their handshakes may take.
const COMPUTATIONS_MAX: usize = 2;

/// The shards, as far as this thread needs them.
#[derive(Clone, Debug)]
pub(crate) struct Shards {
    pub(crate) state: Arc<ServerState>,
    pub(crate) orders: Orders,
}

/// This server, as the tasks of the thread see it.
#[derive(Debug)]
pub(super) struct Node {
    shards: Shards,
    settings: watch::Receiver<Arc<Settings>>,
    overview: watch::Sender<Overview>,
    next_shard: Cell<usize>,
    computations: Arc<Semaphore>,
}

/// A connection that a shard has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Adopted {
    pub(super) id: u64,
    shard: usize,
}

impl Node {
    pub(super) fn new(
        shards: Shards,
        settings: watch::Receiver<Arc<Settings>>,
        overview: watch::Sender<Overview>,
    ) -> Self {
        let computations = Arc::new(Semaphore::new(COMPUTATIONS_MAX));
        Self { shards, settings, overview, next_shard: Cell::new(0), computations }
    }

    /// The settings in force.
    pub(super) fn settings(&self) -> Arc<Settings> {
        self.settings.borrow().clone()
    }

    /// Tells of each reload from now on.
    pub(super) fn reloads(&self) -> watch::Receiver<Arc<Settings>> {
        let mut reloads = self.settings.clone();
        reloads.mark_unchanged();
        reloads
    }

    /// What is known now.
    pub(super) fn overview(&self) -> Overview {
        self.overview.borrow().clone()
    }

    /// Tells of each change of the overview from now on.
    pub(super) fn changes(&self) -> watch::Receiver<Overview> {
        self.overview.subscribe()
    }

    /// Changes the overview. If that makes a difference, those who follow it hear of it, and so do clients.
    pub(super) fn update(&self, change: impl FnOnce(&mut Overview)) {
        update(&self.overview, &self.shards, change);
    }

    /// Keeps what JetStream tells of its meta group in the overview, from now on.
    pub(super) fn follow_meta_group(self: &Rc<Self>) {
        self.follow(self.shards.state.meta_group.subscribe(), |overview| &mut overview.meta_group);
        self.follow(self.shards.state.admission.subscribe(), |overview| &mut overview.admission);
    }

    /// Tells the shards whether the other servers are without streams. Those that this one does not dial get the time to dial it.
    pub(super) async fn watch_for_streams(self: Rc<Self>) {
        let (mut changes, verdict) = (self.changes(), &self.shards.state.is_cluster_without_streams);
        let is_in_doubt = |overview: &Overview| !overview.knows_of_no_streams();
        while changes.wait_for(Overview::knows_of_no_streams).await.is_ok() {
            let backs_off = self.settings().options.routing().is_some_and(|cluster| cluster.link.connect_backoff);
            if timeout(redial_time(backs_off), changes.wait_for(is_in_doubt)).await.is_err() {
                verdict.store(true, Relaxed);
                drop(changes.wait_for(is_in_doubt).await);
                verdict.store(false, Relaxed);
            }
        }
    }

    pub(super) fn set_hubs_foreign(&self, are_foreign: bool) {
        self.shards.state.are_hubs_foreign.store(are_foreign, Relaxed);
    }

    fn follow<T: Clone + 'static>(self: &Rc<Self>, mut values: watch::Receiver<T>, field: fn(&mut Overview) -> &mut T) {
        let node = self.clone();
        let take = move |value| node.update(|overview| *field(overview) = value);
        take(values.borrow_and_update().clone());
        spawn_local(async move {
            while values.changed().await.is_ok() {
                take(values.borrow_and_update().clone());
            }
        });
    }

    /// The id of a new connection.
    pub(super) fn next_id(&self) -> u64 {
        self.shards.state.next_id()
    }

    /// Shards take turns.
    pub(super) fn next_shard(&self) -> usize {
        self.next_shard.replace((self.next_shard.get() + 1) % self.shards.orders.shards())
    }

    /// Hands a connection to `shard`, modulo their number. The events end when the connection has.
    pub(super) fn adopt(
        &self,
        Greeting { id, connection, awaits_pong, .. }: Greeting,
        settings: LinkSettings,
        shard: usize,
    ) -> (Adopted, mpsc::Receiver<Event>) {
        let shard = shard % self.shards.orders.shards();
        let (events, heard) = mpsc::channel(EVENTS_QUEUED);
        let (peer, tls) = (connection.peer(), connection.tls().cloned());
        let Finished { link, unread } = connection.finish();
        let established = Established { id, peer, tls, settings, unread, awaits_pong, events };
        self.shards.orders.give(shard, Order::AdoptNeighbour(link, Box::new(established)));
        (Adopted { id, shard }, heard)
    }

    /// Has no effect on a connection that has ended.
    pub(super) fn instruct(&self, connection: Adopted, instruction: Instruction) {
        self.shards.orders.give(connection.shard, Order::Instruct(connection.id, instruction));
    }

    /// Gives a connection other link settings, if they differ from those `in_force`.
    pub(super) fn renew(&self, connection: Adopted, in_force: &mut LinkSettings, new: LinkSettings) {
        if new != *in_force {
            self.instruct(connection, Instruction::Renew(Box::new(new.clone())));
            *in_force = new;
        }
    }

    /// Hands connection `n` of a replication link to shard `n`, modulo their number. Gives the way by which the first
    /// shard on which the link ends says why.
    pub(super) fn adopt_link(
        &self,
        id: u64,
        peer: ServerId,
        connections: Vec<Finished>,
    ) -> mpsc::Receiver<&'static str> {
        let mut shares: Vec<_> = (0..self.shards.orders.shards()).map(|_| (Vec::new(), Vec::new())).collect();
        for (number, Finished { link, unread }) in connections.into_iter().enumerate() {
            shares[number % self.shards.orders.shards()].extend([(link, unread)]);
        }
        let (ended, reasons) = mpsc::channel(1);
        for (shard, (sockets, unread)) in shares.into_iter().enumerate() {
            let established = EstablishedLink { id, peer, unread, ended: ended.clone() };
            self.shards.orders.give(shard, Order::AdoptLink(sockets, Box::new(established)));
        }
        reasons
    }

    /// Has all shards close a replication link.
    pub(super) fn close_link(&self, id: u64) {
        self.shards.orders.give_all(|| Order::CloseLink(id));
    }

    /// The payloads of what other servers publish on these subjects of the system account.
    pub(super) fn subscribe(&self, subjects: [String; 2]) -> mpsc::Receiver<Vec<u8>> {
        let (sender, payloads) = mpsc::channel(PAYLOADS_QUEUED);
        for (shard, subjects) in std::iter::repeat_n(subjects, self.shards.orders.shards()).enumerate() {
            subjects
                .into_iter()
                .for_each(|it| self.shards.orders.give(shard, Order::System(Task::Tunnel(it, sender.clone()))));
        }
        payloads
    }

    /// Publishes in the system account, by one shard so that the order holds.
    pub(super) fn publish(&self, subject: &str, payload: &[u8]) {
        let Some(account) = self.settings().access.system_account() else { return };
        let letter = Letter { payload_bytes: payload.len(), ..Letter::publication(account, subject.as_bytes()) };
        let mut outbox = Outbox::default();
        outbox.post(&letter, |bytes| bytes.extend_from_slice(payload));
        self.shards.orders.give(0, Order::System(Task::Publish(outbox, crossbeam_channel::bounded(1).0)));
    }

    pub(super) fn advise_refusal(&self, conn: ConnSnapshot, refusal: Refusal) {
        self.shards.orders.give(0, Order::System(Task::AdviseRefusal(Box::new(conn), refusal)));
    }

    /// Decides a login that takes long, such as one with a password hash, on another thread. `None` if that is ending.
    pub(super) async fn compute<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let turn = self.computations.clone().acquire_owned().await.ok()?;
        let work = move || {
            let _turn = turn;
            work()
        };
        tokio::task::spawn_blocking(work).await.ok()
    }
}

impl Shards {
    pub(super) fn tell_clients(&self, notice: ClusterNotice) {
        let notice = Arc::new(notice);
        self.orders.give_all(|| Order::SetCluster(notice.clone()));
    }

    pub(super) fn tell_services(&self, roster: &Roster) {
        let roster = Arc::new(roster.clone());
        self.orders.give_all(|| Order::SetRoster(roster.clone()));
    }
}

/// Shards are told under the overview's lock, so that they hear of changes by two threads in the right order.
pub(super) fn update(overview: &watch::Sender<Overview>, shards: &Shards, change: impl FnOnce(&mut Overview)) {
    overview.send_if_modified(|overview| {
        let before = overview.clone();
        change(overview);
        let notice = overview.notice();
        if notice != before.notice() {
            shards.tell_clients(notice);
        }
        if overview.roster != before.roster {
            shards.tell_services(&overview.roster);
        }
        *overview != before
    });
}
