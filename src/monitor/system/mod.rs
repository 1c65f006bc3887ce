//! The system account: the events that a server publishes under `$SYS`, and the requests that it answers there.
//!
//! One thread does all of it, so that no shard makes JSON and the messages of a server leave in the order of their
//! numbers. Shards leave requests and events in its [`Mailbox`]; it asks them for values as monitoring does, and has
//! a shard publish what it has to say. It waits until that is done, which bounds what is on its way. It sets
//! no timer while the system account has neither clients nor other servers, and exports no stream.
//!
//! The [`Resolver`] lives on this thread too (`claims`).

mod claims;
mod documents;
mod options;
mod reports;
mod requests;
mod servers;
mod subjects;
mod subscribers;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Select, Sender, TryRecvError, bounded};
use serde::Serialize;

use self::claims::HeldAnswers;
use self::documents::{Advisory, ConnDocument, OcspDocument, Origin};
use self::reports::Schedule;
use self::servers::Servers;
use self::subjects::Topic;
use self::subscribers::Polls;
use crate::auth::AccountNo;
use crate::auth::accounts::trust::AccountTokens;
use crate::monitor::live::peer_lists;
use crate::monitor::sampler::Sampler;
use crate::monitor::{Facts, Reporter};
use crate::resolver::Resolver;
use crate::shard::fair_queue::FairQueue;
use crate::shard::service::{Letter, Outbox, Purpose};
use crate::shard::system::{Mailbox, QUEUE_BYTES_MAX, Queue, Task};
use crate::wire::tls::ocsp::PeerRefusal;

/// Longest wait for a shard's answer, and of the control thread for an announcement.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// Events, and reports of other servers, that are handled between two requests.
const BATCH_MAX: usize = 256;
/// Requests of the system account that go ahead of one of another account, which may take far longer than they do.
const PRECEDENCE_MAX: usize = 256;
/// Announcements that wait for the thread; more are dropped.
const ANNOUNCEMENTS_MAX: usize = 64;
/// Least time between two warnings of what was dropped.
const WARNING_GAP: Duration = Duration::from_secs(10);

/// What the thread needs of the server beside the values of monitoring.
pub(crate) trait Broker: Send + 'static {
    /// Gives a task to a shard.
    fn give(&self, shard: usize, task: Task);
    /// Has a shard take a turn.
    fn wake(&self, shard: usize);
    /// Has the configuration read again, and waits for the outcome.
    fn reload(&self) -> Result<(), String>;
    /// Puts the accounts of the resolver in force, and waits for that; `false` if the server is shutting down.
    fn set_accounts(&self, tokens: Arc<AccountTokens>) -> bool;
}

/// What the control thread has to say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Announcement {
    /// Another configuration is in force.
    Reloaded,
    /// The JWT of an account has begun or ceased to be in force.
    AccountsChanged,
    /// Clients are being sent away: other servers shall not count them any more.
    LameDuck,
    /// The last one.
    Shutdown,
}

/// The running thread. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct SystemThread {
    announcements: Sender<(Announcement, Sender<()>)>,
}

impl SystemThread {
    /// Starts the thread. When this returns, every shard has its subscriptions.
    pub(crate) fn start(reporter: Arc<Reporter>, broker: impl Broker, resolver: Option<Resolver>) -> io::Result<Self> {
        let facts = Arc::new(reporter.source.facts());
        let (patterns, topics) = subjects::subscriptions(&facts, resolver.as_ref());
        let [(counts_changed, counts), (audience_changed, audience)] = [bounded(1), bounded(1)];
        let mailbox = Arc::new(Mailbox {
            account: facts.access.system_account(),
            patterns,
            requests: Queue::default(),
            imported: FairQueue::new(2 * QUEUE_BYTES_MAX),
            reports: Queue::default(),
            jwts: Queue::default(),
            events: Queue::default(),
            counts_changed,
            audience_changed,
        });
        reporter.mailbox.get_or_init(|| mailbox.clone());
        let system = System {
            sampler: Sampler::new(reporter.source.clone()),
            reporter,
            broker: Box::new(broker),
            facts,
            mailbox,
            topics,
            outbox: Outbox::default(),
            seq: 0,
            servers: Servers::default(),
            schedule: Schedule::default(),
            polls: Polls::default(),
            resolver,
            held: HeldAnswers::default(),
            warned_at: None,
        };
        system.ask_shards(|_: Sender<()>| Task::Attach(system.mailbox.clone()));
        system.await_turns();
        let (announcements, announced) = bounded(ANNOUNCEMENTS_MAX);
        let signals = Signals { announced, counts, audience };
        std::thread::Builder::new().name("leat-system".to_owned()).spawn(move || system.run(signals))?;
        Ok(Self { announcements })
    }

    /// Tells the thread. Where the server is leaving, waits a moment until the event has been written to the
    /// connections that want it.
    pub(crate) fn announce(&self, announcement: Announcement) {
        let (done, published) = bounded(1);
        // The thread may be the one that waits for a reload.
        let is_leaving = matches!(announcement, Announcement::LameDuck | Announcement::Shutdown);
        if self.announcements.try_send((announcement, done)).is_ok() && is_leaving {
            let _ = published.recv_timeout(ANSWER_TIME);
        }
    }
}

/// What wakes the thread beside the queues of its mailbox.
struct Signals {
    announced: Receiver<(Announcement, Sender<()>)>,
    counts: Receiver<()>,
    audience: Receiver<()>,
}

/// The state of the thread.
struct System {
    reporter: Arc<Reporter>,
    /// For the live pages of other servers.
    sampler: Sampler,
    broker: Box<dyn Broker>,
    /// As they were when the thread woke.
    facts: Arc<Facts>,
    mailbox: Arc<Mailbox>,
    /// What each of the mailbox's patterns is for.
    topics: Vec<Topic>,
    outbox: Outbox,
    /// Number of the last message that named this server.
    seq: u64,
    servers: Servers,
    schedule: Schedule,
    polls: Polls,
    resolver: Option<Resolver>,
    held: HeldAnswers,
    warned_at: Option<Instant>,
}

impl System {
    fn run(mut self, signals: Signals) {
        let mailbox = self.mailbox.clone();
        self.review_audience();
        let mut preferred = 0;
        loop {
            self.wait(&signals);
            self.facts = Arc::new(self.reporter.source.facts());
            for event in std::iter::from_fn(|| mailbox.events.pop()).take(BATCH_MAX) {
                let document = documents::text(&ConnDocument::advisory(self.origin(), &event));
                self.post(Letter::publication(event.account, &event.subject), b"", &document);
            }
            self.advise_ocsp_refusal();
            self.request_lists();
            match signals.announced.try_recv() {
                Ok((Announcement::Reloaded, _)) => self.follow_reload(),
                Ok((Announcement::AccountsChanged, _)) => self.review_audience(),
                Ok((Announcement::LameDuck, _done)) => self.take_leave("LAMEDUCK"),
                Ok((Announcement::Shutdown, _done)) => {
                    // Said once, however often it is announced.
                    drop(signals);
                    return self.take_leave("SHUTDOWN");
                }
                Err(TryRecvError::Disconnected) => return,
                Err(TryRecvError::Empty) => {}
            }
            let reports = std::iter::from_fn(|| mailbox.reports.pop()).take(BATCH_MAX);
            let own = (preferred < PRECEDENCE_MAX).then(|| mailbox.requests.pop()).flatten();
            preferred = if own.is_some() { preferred + 1 } else { 0 };
            let request = own.or_else(|| mailbox.imported.pop());
            // A request arrives here before its shard has told the others of the subscription to the answer.
            let shard = request.as_ref().map_or(0, |request| usize::from(request.shard));
            for mail in reports.chain(request) {
                self.handle(&mail);
            }
            self.resolve();
            if self.schedule.takes_changes() {
                self.report_changes(&signals);
            }
            self.report_if_due();
            self.finish_polls();
            self.flush(shard);
            self.warn_of_dropped();
        }
    }

    fn request_lists(&mut self) {
        if let Some(request) = self.reporter.peer_lists.request(&self.facts) {
            let inbox = subjects::lists_inbox(&self.facts.server_id);
            self.send(peer_lists::SUBJECT.as_bytes(), inbox.as_bytes(), b"", &documents::text(&request));
        }
    }

    fn advise_ocsp_refusal(&mut self) {
        let Ok(refusal) = self.facts.ocsp_cache.refusals.receiver.try_recv() else { return };
        let prefix = format!("$SYS.SERVER.{}.OCSP.PEER", self.facts.server_id);
        if let Some((link, reason)) = &refusal.link {
            let body = OcspDocument { kind: "", link: Some(link), peer: &refusal.peer, reason };
            let document = Advisory::new("ocsp_peer_link_invalid", self.origin(), body);
            self.publish(format!("{prefix}.LINK.INVALID"), &document);
        }
        let PeerRefusal { kind, peer, reason, .. } = &*refusal;
        let document =
            Advisory::new("ocsp_peer_reject", self.origin(), OcspDocument { kind, link: None, peer, reason });
        self.publish(format!("{prefix}.CONN.REJECT"), &document);
    }

    fn follow_reload(&mut self) {
        // Those of this round may have been read before the announcement was made.
        self.facts = Arc::new(self.reporter.source.facts());
        if let Some(Err(error)) = self.resolver.as_mut().map(|resolver| resolver.reload(&self.facts.options)) {
            tracing::error!("Failed to reload the resolver: {error}");
        }
        self.review_audience();
    }

    /// Sleeps until there is something to do.
    fn wait(&self, signals: &Signals) {
        let mut select = Select::new();
        select.recv(&signals.announced);
        select.recv(self.mailbox.requests.waiting());
        select.recv(self.mailbox.imported.ready());
        select.recv(self.mailbox.reports.waiting());
        select.recv(self.mailbox.jwts.waiting());
        select.recv(self.mailbox.events.waiting());
        select.recv(&self.reporter.peer_lists.wanted);
        select.recv(&self.facts.ocsp_cache.refusals.receiver);
        self.resolver.iter().for_each(|resolver| resolver.watch(&mut select));
        if self.schedule.takes_changes() {
            select.recv(&signals.counts);
            select.recv(&signals.audience);
        }
        let resolver = self.resolver.as_ref().and_then(Resolver::deadline);
        match [self.schedule.deadline(), self.polls.deadline(), resolver].into_iter().flatten().min() {
            Some(deadline) => _ = select.ready_deadline(deadline),
            None => _ = select.ready(),
        }
    }

    /// Publishes that this server is going, and waits until all shards have written that.
    fn take_leave(&mut self, event: &str) {
        self.schedule.end();
        let origin = self.origin();
        self.publish(format!("$SYS.SERVER.{}.{event}", self.facts.server_id), &origin);
        self.flush(0);
        self.await_turns();
    }

    /// This server, for the next message.
    fn origin(&mut self) -> Origin {
        self.seq += 1;
        Origin::new(&self.facts, self.seq)
    }

    /// Publishes a document in the system account.
    fn publish(&mut self, subject: impl AsRef<[u8]>, document: &impl Serialize) {
        self.send(subject.as_ref(), b"", b"", &documents::text(document));
    }

    /// Publishes in the system account, unless there is no subject: a request need not name one for its answer.
    fn send(&mut self, subject: &[u8], reply: &[u8], headers: &[u8], payload: &[u8]) {
        if let Some(account) = self.mailbox.account {
            let purpose = match reply {
                [] if subject.starts_with(b"$SYS.") => Purpose::Publication,
                [] => Purpose::Reply,
                _ => Purpose::Request,
            };
            self.post(Letter { reply, purpose, ..Letter::to(account, subject) }, headers, payload);
        }
    }

    fn post(&mut self, letter: Letter<'_>, headers: &[u8], payload: &[u8]) {
        // Names of accounts are parts of subjects, and may hold anything.
        if crate::base::subject::is_valid_subscription(letter.to) {
            let letter = Letter { header_bytes: headers.len(), payload_bytes: payload.len(), ..letter };
            self.outbox.post(&letter, |bytes| [headers, payload].iter().for_each(|part| bytes.extend_from_slice(part)));
        }
    }

    /// Has a shard publish the outbox, and waits for that.
    fn flush(&mut self, shard: usize) {
        if self.outbox.is_empty() {
            return;
        }
        let (done, published) = bounded(1);
        self.broker.give(shard, Task::Publish(std::mem::take(&mut self.outbox), done));
        while published.recv_timeout(ANSWER_TIME) == Err(RecvTimeoutError::Timeout) {
            self.broker.wake(shard);
        }
    }

    /// Waits until each shard has done its tasks and taken a turn.
    fn await_turns(&self) {
        self.ask_shards(|done| Task::Publish(Outbox::default(), done));
    }

    /// Gives a task to each shard, and gathers the answers that come in time.
    fn ask_shards<T>(&self, task: impl Fn(Sender<T>) -> Task) -> Vec<T> {
        let shards = self.facts.options.cores.len();
        let (answer, answers) = bounded(shards);
        (0..shards).for_each(|shard| self.broker.give(shard, task(answer.clone())));
        drop(answer);
        let deadline = Instant::now() + ANSWER_TIME;
        std::iter::from_fn(|| answers.recv_deadline(deadline).ok()).collect()
    }

    fn account_named(&self, name: &str) -> Option<AccountNo> {
        self.facts.access.account_named(name.as_bytes())
    }

    fn warn_of_dropped(&mut self) {
        if self.warned_at.is_some_and(|at| at.elapsed() < WARNING_GAP) {
            return;
        }
        let Mailbox { requests, imported, reports, events, .. } = &*self.mailbox;
        let requests = requests.take_dropped() + imported.take_dropped();
        let events = reports.take_dropped() + events.take_dropped();
        if requests + events > 0 {
            tracing::warn!(
                "The system account does not keep up: dropped {requests} requests and {events} events; \
                 send it fewer requests"
            );
            self.warned_at = Some(Instant::now());
        }
    }
}
