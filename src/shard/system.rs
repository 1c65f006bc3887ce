//! A shard's side of the system account: what it hands to the thread of [`crate::monitor::system`], and what it does
//! for it.
//!
//! The subscriptions of that thread stand in the system account's index of every shard. Each shard takes what its own
//! connections bring, so other shards are not told of them, and whatever else is among the destinations is somebody who
//! listens. An event is handed over only if there is such a one.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crossbeam_channel::{Receiver, Sender, unbounded};
use serde::Deserialize;
use smallvec::SmallVec;
use tokio::sync::mpsc;

use super::connection::conn::Sub;
use super::fair_queue::FairQueue;
use super::io::Io;
use super::service::interest::{carried, imports_service};
use super::service::{Outbox, ServiceAction, Source};
use super::slots::{ConnSlot, SubSlot};
use super::snapshot::{ConnKind, ConnSnapshot, Want};
use super::{Config, Local, Router, Shard};
use crate::auth::{AccountNo, Refusal, UserInfo};
use crate::base::clock::Moment;
use crate::wire::errors::CloseReason;
use crate::wire::message::Message;

/// Where the accounts hear of their own clients that are refused for their credentials.
const REFUSED: &str = "$SYS.ACCOUNT.CLIENT.AUTH.ERR";
/// Where servers are asked how many subscriptions they have to a subject.
pub(crate) const COUNT_SUBSCRIBERS: &str = "$SYS.REQ.ACCOUNT.NSUBS";
/// Begins the subjects of replication links over leafnodes. Permissions that are written for nats-server's cover them.
pub(crate) const TUNNEL_PREFIX: &str = "$NRG.LEAT.TO.";
/// The largest message there.
pub(crate) const PACKET_BYTES_MAX: usize = 32 << 10;
/// Memory of what waits in one [`Queue`].
pub(crate) const QUEUE_BYTES_MAX: usize = 8 << 20;

/// Where shards leave things for the thread of the system account.
#[derive(Debug)]
pub(crate) struct Mailbox {
    /// The system account, if there is one.
    pub(crate) account: Option<AccountNo>,
    /// What the thread subscribes to there.
    pub(crate) patterns: Vec<(String, Senders)>,
    /// What users of the system account ask. A request that finds no room has no responder here.
    pub(crate) requests: Queue<Mail>,
    /// What other accounts ask, on any server; apart, so that they cannot starve the operator.
    pub(crate) imported: FairQueue<Mail>,
    /// What other servers say of themselves; apart, so that a flood of requests does not make them seem gone.
    pub(crate) reports: Queue<Mail>,
    /// What other servers answer the resolver; apart, since a pack may fill a queue.
    pub(crate) jwts: Queue<Mail>,
    pub(crate) events: Queue<ConnEvent>,
    /// Some account has gained or lost a connection. Holds one signal, with which later ones merge.
    pub(crate) counts_changed: Sender<()>,
    /// A connection that may carry the system account has come or gone. Likewise.
    pub(crate) audience_changed: Sender<()>,
}

/// Whose messages a subscription is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Senders {
    /// Clients of this server: other servers are not told of it.
    Clients,
    /// Other servers, reporting on themselves.
    Servers,
    /// The resolvers of other servers.
    Resolvers,
    Anybody,
    /// Anybody; of the servers in this queue group one gets the message.
    AnybodyInGroup(&'static str),
}

/// A queue that is bounded in bytes. Nobody waits for room: what does not fit is dropped and counted.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    sender: Sender<(T, usize)>,
    receiver: Receiver<(T, usize)>,
    bytes: AtomicUsize,
    dropped: AtomicU64,
}

/// A message for one of the thread's subscriptions.
#[derive(Debug)]
pub(crate) struct Mail {
    /// Place of the subscription in [`Mailbox::patterns`].
    pub(crate) pattern: usize,
    /// The connection that has brought it, and its shard.
    pub(crate) cid: u64,
    pub(crate) shard: u16,
    pub(crate) subject: Vec<u8>,
    pub(crate) reply: Vec<u8>,
    pub(crate) headers: Vec<u8>,
    pub(crate) payload: Vec<u8>,
}

/// A connection has begun, or has ended if it has a reason.
#[derive(Debug)]
pub(crate) struct ConnEvent {
    /// Where this is to be published.
    pub(crate) account: AccountNo,
    pub(crate) subject: Vec<u8>,
    pub(crate) conn: ConnSnapshot,
    pub(crate) user: UserInfo,
    /// Why it has ended, where there is more to say than the snapshot does.
    pub(crate) reason: Option<String>,
}

/// What the thread, or the one for auth callouts or for other servers, asks of a shard.
#[derive(Debug)]
pub(crate) enum Task {
    /// Subscribe, and use this mailbox from now on.
    Attach(Arc<Mailbox>),
    /// Subscribe to this pattern for good, and leave the messages in this queue.
    Listen(AccountNo, String, Arc<FairQueue<Mail>>),
    /// Subscribe to this subject of the system account for good, and send the payloads of other servers there.
    Tunnel(String, mpsc::Sender<Vec<u8>>),
    /// Say whether anybody listens to this subject.
    IsHeard(AccountNo, &'static str, Sender<bool>),
    /// Publish these messages; answered after a turn that has left nothing waiting for other shards.
    Publish(Outbox, Sender<()>),
    /// Close the clients and leafnodes with these ids, which are sorted; answered if any is here.
    Close(Arc<[u64]>, CloseReason, Sender<()>),
    /// Tell a client that the server is about to go; answered, if it is here, with whether it understands that.
    LameDuck(u64, Sender<bool>),
    /// Publish the events of a leafnode whose login was refused, and which no shard has had.
    AdviseRefusal(Box<ConnSnapshot>, Refusal),
}

/// What a shard keeps for the thread.
#[derive(Debug)]
pub(super) struct Attached {
    mailbox: Arc<Mailbox>,
    shard: u16,
    /// The subscriptions, in the order of [`Mailbox::patterns`].
    slots: Vec<SubSlot>,
    /// Those of [`Task::Listen`], with their accounts.
    listeners: HashMap<SubSlot, (AccountNo, Arc<FairQueue<Mail>>)>,
    /// Those of [`Task::Tunnel`].
    tunnels: HashMap<SubSlot, mpsc::Sender<Vec<u8>>>,
    unconfirmed: Vec<Sender<()>>,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        let (sender, receiver) = unbounded();
        Self { sender, receiver, bytes: AtomicUsize::new(0), dropped: AtomicU64::new(0) }
    }
}

impl<T> Queue<T> {
    /// Adds an item that owns so many bytes, if there is room.
    fn push(&self, owned_bytes: usize, item: impl FnOnce() -> T) -> bool {
        let bytes = size_of::<T>() + owned_bytes;
        let more = |used| Some(used + bytes).filter(|sum| *sum <= QUEUE_BYTES_MAX);
        if self.bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return false;
        }
        self.sender.send((item(), bytes)).is_ok()
    }

    pub(crate) fn pop(&self) -> Option<T> {
        let (item, bytes) = self.receiver.try_recv().ok()?;
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        Some(item)
    }

    /// To wait for items and to count them.
    pub(crate) fn waiting(&self) -> &Receiver<(T, usize)> {
        &self.receiver
    }

    /// Items that found no room since the last call.
    pub(crate) fn take_dropped(&self) -> u64 {
        self.dropped.swap(0, Ordering::Relaxed)
    }
}

impl Attached {
    /// Takes a message for the subscription in `slot`, if a connection of this shard has brought it.
    #[cold]
    pub(super) fn take(&self, slot: SubSlot, source: Source, message: &Message<'_>) -> bool {
        let (headers, payload) = message.body()[..message.size()].split_at(message.header_bytes);
        let parts = [message.destination(), message.reply(), headers, payload];
        let bytes = parts.iter().map(|part| part.len()).sum();
        let mail = |pattern| {
            let [subject, reply, headers, payload] = parts.map(<[u8]>::to_vec);
            Mail { pattern, cid: source.cid, shard: self.shard, subject, reply, headers, payload }
        };
        // An answer that comes through an import is published by another shard than the one that it was brought to.
        if let Some((account, queue)) = self.listeners.get(&slot) {
            return queue.push(account.0.to_string(), bytes, || mail(0));
        }
        let is_brought = source.shard == self.shard && source.purpose().is_none();
        if let Some(sender) = self.tunnels.get(&slot) {
            return is_brought && payload.len() <= PACKET_BYTES_MAX && sender.try_send(payload.to_vec()).is_ok();
        }
        let Some(pattern) = self.slots.iter().position(|known| *known == slot).filter(|_| is_brought) else {
            return false;
        };
        let Mailbox { patterns, reports, jwts, requests, imported, .. } = &*self.mailbox;
        let mail = || mail(pattern);
        // Another server passes on the poll of an account as a request of its own.
        let polled = || (message.destination() == COUNT_SUBSCRIBERS.as_bytes()).then(|| named_account(payload));
        match importer(headers).or_else(polled) {
            Some(account) => imported.push(account, bytes, mail),
            None if patterns[pattern].1 == Senders::Servers => reports.push(bytes, mail),
            None if patterns[pattern].1 == Senders::Resolvers => jwts.push(bytes, mail),
            None => requests.push(bytes, mail),
        }
    }
}

/// The account that a request has come from through an import, by the header that the importing server has added.
fn importer(headers: &[u8]) -> Option<String> {
    const FIELD: &[u8] = b"Nats-Request-Info:";
    // Not by lines: the field is appended to the client's header block, which may be malformed.
    Some(named_account(&headers[memchr::memmem::rfind(headers, FIELD)? + FIELD.len()..]))
}

/// The field `acc` of the JSON object that `text` begins with; empty if there is none.
fn named_account(text: &[u8]) -> String {
    #[derive(Deserialize)]
    struct Named {
        acc: String,
    }
    Named::deserialize(&mut serde_json::Deserializer::from_slice(text)).map(|named| named.acc).unwrap_or_default()
}

impl Shard {
    /// Does what the thread of the system account asks for. An answer that nobody waits for changes nothing.
    pub(crate) fn do_for_system<I: Io>(&mut self, io: &mut I, task: Task) {
        self.local.now = io.now();
        match task {
            Task::Attach(mailbox) => self.router.attach(&mut self.local, mailbox),
            Task::Listen(account, pattern, queue) => {
                if let Some(system) = &mut self.local.system {
                    let slot = self.local.subs.insert(Sub::of_server(ConnSlot::SYSTEM, pattern.as_bytes()));
                    self.router.accounts[account].subscribe_here(pattern.as_bytes(), None, slot);
                    system.listeners.insert(slot, (account, queue));
                }
            }
            Task::Tunnel(subject, sender) => {
                if let Some((system, account)) = self.local.system.as_mut().zip(self.config.access.system_account()) {
                    let slot = self.local.subs.insert(Sub::of_server(ConnSlot::SYSTEM, subject.as_bytes()));
                    self.router.accounts[account].subscribe_here(subject.as_bytes(), None, slot);
                    system.tunnels.insert(slot, sender);
                }
            }
            Task::IsHeard(account, subject, answer) => {
                self.look(io);
                let _ = answer.send(self.router.is_heard(&self.local, account, subject.as_bytes()));
            }
            Task::Publish(outbox, done) => {
                // Whoever has asked may have subscribed to the answer before, on a connection of another shard.
                self.look(io);
                for action in outbox.actions() {
                    if let ServiceAction::Publish(letter) = action
                        && self.config.access.accounts().get(letter.account).is_some()
                    {
                        self.post(io, &letter);
                    }
                }
                if let Some(system) = &mut self.local.system {
                    system.unconfirmed.push(done);
                }
            }
            Task::Close(cids, reason, found) => {
                for slot in self.local.slots_of(&cids) {
                    self.close(slot, reason);
                    let _ = found.try_send(());
                }
            }
            Task::AdviseRefusal(conn, refusal) => {
                self.look(io);
                self.router.advise_refused_leafnode(&self.local, &conn, &refusal);
            }
            Task::LameDuck(cid, found) => {
                for slot in self.local.slots_of(&[cid]) {
                    let _ = found.send(self.local.send_away(slot));
                }
            }
        }
    }

    /// Answers [`Task::Publish`]; to be called after a turn.
    #[inline]
    pub(crate) fn confirm_to_system(&mut self) {
        if let Some(system) = &mut self.local.system
            && !system.unconfirmed.is_empty()
            && !self.router.siblings.is_spilled()
        {
            for done in system.unconfirmed.drain(..) {
                let _ = done.send(());
            }
        }
    }
}

impl Router {
    /// Takes back each [`Task::Listen`] in an account that is retired.
    pub(super) fn end_retired_listeners(&mut self, local: &mut Local) {
        let Some(system) = &mut local.system else { return };
        let retired = system.listeners.extract_if(|_, (account, _)| self.config.access.is_retired(*account));
        for (slot, (account, _)) in retired {
            self.accounts[account].unsubscribe_here(&local.subs[slot].subject, None, slot);
            local.subs.remove(slot);
        }
    }

    fn attach(&mut self, local: &mut Local, mailbox: Arc<Mailbox>) {
        let mut slots = Vec::new();
        if let Some(account) = mailbox.account {
            let account = &mut self.accounts[account];
            for (pattern, senders) in &mailbox.patterns {
                let slot = local.subs.insert(Sub::of_server(ConnSlot::SYSTEM, pattern.as_bytes()));
                match senders {
                    Senders::Clients => account.subscribe_untold(pattern.as_bytes(), slot),
                    Senders::AnybodyInGroup(group) => {
                        account.subscribe_here(pattern.as_bytes(), Some(group.as_bytes()), slot)
                    }
                    _ => account.subscribe_here(pattern.as_bytes(), None, slot),
                }
                slots.push(slot);
            }
        }
        let (listeners, tunnels, unconfirmed) = Default::default();
        local.system = Some(Attached { mailbox, shard: self.siblings.shard(), slots, listeners, tunnels, unconfirmed });
    }

    /// A client has logged in or a link to another server is established; or, with a reason, either is being closed.
    pub(crate) fn advise_connection(&mut self, local: &Local, slot: ConnSlot, end: Option<CloseReason>) {
        let Some(mailbox @ &Mailbox { account: Some(system), .. }) = local.mailbox() else { return };
        let conn = &local.conns[slot];
        let (account, kind) = (conn.account, conn.role());
        if !kind.has_account() || account == system {
            // If a channel is full the thread has yet to look.
            let _ = mailbox.audience_changed.try_send(());
        }
        if !kind.has_account() {
            return;
        }
        let name = self.accounts[account].name.clone();
        let verb = if end.is_some() { ".DISCONNECT" } else { ".CONNECT" };
        self.advise(local, (system, &["$SYS.ACCOUNT.", &name, verb]), described(slot), account, end, None);
        if matches!(end, Some(CloseReason::AuthorizationViolation | CloseReason::Proxy(_))) {
            self.advise(local, (system, &[&self.config.refusals_subject()]), described(slot), account, end, None);
        }
        let subjects = counts_subjects(&name);
        let is_heard =
            account != AccountNo::DEFAULT && subjects.iter().any(|parts| self.is_heard(local, system, &joined(parts)));
        if let Some(facts) = self.config.access.accounts().get(account) {
            facts.is_count_heard.store(is_heard, Ordering::Relaxed);
        }
        if is_heard || kind == ConnKind::Leafnode {
            let _ = mailbox.counts_changed.try_send(());
        }
    }

    /// Tells `account` that a connection is refused for its credentials, or for a `reason` of an auth callout. Another
    /// CONNECT that is refused belongs to the default account.
    pub(crate) fn advise_refusal(
        &mut self,
        local: &Local,
        slot: ConnSlot,
        account: AccountNo,
        end: CloseReason,
        reason: Option<String>,
    ) {
        self.advise(local, (account, &[REFUSED]), described(slot), account, Some(end), reason);
    }

    fn advise_refused_leafnode(&mut self, local: &Local, conn: &ConnSnapshot, refusal: &Refusal) {
        let describe = |_: &Self, _: &Local| (conn.clone(), UserInfo::new(conn.authorized_user.as_deref(), None));
        let (account, end, reason) = refusal.outcome();
        if self.config.access.accounts().get(account).is_some() {
            self.advise(local, (account, &[REFUSED]), describe, account, Some(end), reason);
        }
        if let Some(system) = local.mailbox().and_then(|mailbox| mailbox.account) {
            let subject = self.config.refusals_subject();
            self.advise(local, (system, &[&subject]), describe, AccountNo::DEFAULT, Some(end), None);
        }
    }

    /// Has an event about a connection of account `of` published in account `to`, if anybody listens.
    fn advise(
        &mut self,
        local: &Local,
        (to, subject): (AccountNo, &[&str]),
        describe: impl FnOnce(&Self, &Local) -> (ConnSnapshot, UserInfo),
        of: AccountNo,
        end: Option<CloseReason>,
        reason: Option<String>,
    ) {
        let subject = joined(subject);
        if !self.is_heard(local, to, &subject) {
            return;
        }
        let Some(mailbox) = local.mailbox() else { return };
        let (mut conn, mut user) = describe(self, local);
        let of = self.config.access.account(of);
        (conn.account, conn.name_tag) = (of.name.to_string(), of.name_tag.clone());
        (conn.stop, conn.reason) = end.map(|reason| (Moment::now(), reason.monitor_text())).unzip();
        // Events name the account where headers name the user.
        user.name_tag = Some(of.name_tag.to_string());
        let texts = [&conn.name, &conn.lang, &conn.version].into_iter();
        let bytes = subject.len() + user.bytes() + texts.chain(&reason).map(String::len).sum::<usize>();
        mailbox.events.push(bytes, || ConnEvent { account: to, subject: subject.to_vec(), conn, user, reason });
    }

    /// Whether anybody but the thread itself would get a message, in the account or in one that imports it.
    fn is_heard(&mut self, local: &Local, account: AccountNo, subject: &[u8]) -> bool {
        let Some(Attached { slots, .. }) = &local.system else { return false };
        let mut is_wanted =
            |account: AccountNo, subject: &[u8]| self.accounts[account].destinations(subject).is_wanted_beside(slots);
        is_wanted(account, subject)
            || imports_service(&self.config.access, account, subject)
            || carried(&self.config.access, account, subject).any(|(to, subject)| is_wanted(to, &subject))
    }
}

impl Local {
    /// The open clients and leafnodes among these sorted ids.
    fn slots_of(&self, cids: &[u64]) -> Vec<ConnSlot> {
        let open = self.conns.iter().filter(|(_, conn)| conn.closing.is_none() && conn.role().has_account());
        open.filter(|(_, conn)| cids.binary_search(&conn.cid).is_ok()).map(|(slot, _)| slot).collect()
    }

    fn mailbox(&self) -> Option<&Mailbox> {
        self.system.as_ref().map(|system| &*system.mailbox)
    }
}

impl Config {
    /// Where the system account hears of all who are refused for their credentials.
    fn refusals_subject(&self) -> String {
        format!("$SYS.SERVER.{}.CLIENT.AUTH.ERR", self.info.server_id)
    }
}

fn described(slot: ConnSlot) -> impl FnOnce(&Router, &Local) -> (ConnSnapshot, UserInfo) {
    move |router, local| (router.conn_snapshot(local, slot, &Want::default()), local.conns[slot].user_info())
}

/// The parts of the two subjects on which an account's connections are counted. Servers listen to the first.
pub(crate) fn counts_subjects(account: &str) -> [[&str; 3]; 2] {
    [["$SYS.SERVER.ACCOUNT.", account, ".CONNS"], ["$SYS.ACCOUNT.", account, ".SERVER.CONNS"]]
}

fn joined(parts: &[&str]) -> SmallVec<[u8; 96]> {
    parts.iter().flat_map(|part| part.bytes()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_drops_and_counts_until_there_is_room() {
        let queue = Queue::<u8>::default();
        let pushed = [1, 2, 3, 4].map(|item| queue.push(QUEUE_BYTES_MAX / 2 - 1, || item));
        assert_eq!((pushed, queue.take_dropped()), ([true, true, false, false], 2));
        assert_eq!(queue.pop(), Some(1));
        assert!(queue.push(0, || 5));
        assert_eq!([queue.pop(), queue.pop(), queue.pop()], [Some(2), Some(5), None]);
        assert_eq!(queue.take_dropped(), 0);
    }
}
