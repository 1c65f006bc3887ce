//! The thread that asks the services of auth callouts about logins, and waits for their answers.
//!
//! It waits for all of them at once, so a service that is slow or silent holds up only the logins that need it. A request
//! is sent once, as soon as somebody listens: after a restart clients may be back before the service is.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use crossbeam_channel::{Receiver, Select, Sender, TryRecvError, bounded, unbounded};
use nkeys::KeyPair;

use super::system::Steering;
use crate::auth::callout::answer::Objection;
use crate::auth::callout::request::{self, ServerKeys};
use crate::auth::callout::{PendingLogin, SUBJECT};
use crate::auth::{AccountNo, Grant};
use crate::base::server_id::name_hash;
use crate::monitor::system::Broker as _;
use crate::monitor::{Facts, Source};
use crate::shard::fair_queue::FairQueue;
use crate::shard::service::{Letter, Outbox};
use crate::shard::system::{Mail, QUEUE_BYTES_MAX, Task};

/// Logins that wait at a time. Further ones are refused at once.
const PENDING_MAX: usize = 1 << 16;
/// Requests that are signed before answers are looked at again.
const BATCH_MAX: usize = 64;
/// For so long answers are judged before requests are looked at again. A service can make each take milliseconds.
const HEAR_TIME: Duration = Duration::from_millis(5);
/// How often it is looked whether a service has come, while logins wait for one.
const LOOK_GAP: Duration = Duration::from_millis(50);
/// Longest wait for a service, whatever the configuration allows.
const TIMEOUT_MAX: Duration = Duration::from_secs(86_400);
/// Longest wait for a shard.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// Characters of a reason that go into the log and the event; a service may say more.
const REASON_CHARS_MAX: usize = 512;

/// The running thread. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct CalloutThread {
    tables: Sender<()>,
}

impl CalloutThread {
    pub(super) fn start(source: Arc<dyn Source>, shards: Steering, keys: Arc<ServerKeys>) -> io::Result<Self> {
        let facts = source.facts();
        let hash = name_hash::<8>(&facts.server_id);
        let callouts = Callouts {
            inbox: format!("$SYS._INBOX.{}.", String::from_utf8_lossy(&hash)),
            source,
            facts,
            shards,
            keys,
            answers: Arc::new(FairQueue::new(2 * QUEUE_BYTES_MAX)),
            resolved: unbounded(),
            listening: HashSet::new(),
            pending: HashMap::new(),
            deadlines: BTreeSet::new(),
            unsent: BTreeMap::new(),
            next_look: None,
        };
        let (tables, new_tables) = bounded(1);
        std::thread::Builder::new().name("leat-callout".to_owned()).spawn(move || callouts.run(&new_tables))?;
        Ok(Self { tables })
    }

    /// Another access table is in force, which may have other callout accounts.
    pub(super) fn follow_table(&self) {
        // If it is full the thread has yet to look.
        let _ = self.tables.try_send(());
    }
}

struct Pending {
    login: PendingLogin,
    deadline: Instant,
    /// It has had its answer, which waits for the resolver.
    is_answered: bool,
}

/// The key of a login, and the answer that has waited for an account.
type Resolved = (String, Vec<u8>);

struct Callouts {
    source: Arc<dyn Source>,
    /// As they were when the thread woke.
    facts: Facts,
    shards: Steering,
    keys: Arc<ServerKeys>,
    /// Begins the reply subjects. They end with the key of the login, which those who do not see requests cannot guess.
    inbox: String,
    /// Shared fairly, so that the service of one account cannot crowd out that of another.
    answers: Arc<FairQueue<Mail>>,
    resolved: (Sender<Resolved>, Receiver<Resolved>),
    /// Accounts in which the shards take answers.
    listening: HashSet<AccountNo>,
    /// By the public user key that is made for each.
    pending: HashMap<String, Pending>,
    deadlines: BTreeSet<(Instant, String)>,
    /// Those whose request is yet to be sent, by account, the oldest first.
    unsent: BTreeMap<AccountNo, BTreeSet<(Instant, String)>>,
    next_look: Option<Instant>,
}

impl Callouts {
    fn run(mut self, new_tables: &Receiver<()>) {
        let logins = self.facts.access.pending_logins().clone();
        while new_tables.try_recv() != Err(TryRecvError::Disconnected) {
            // Before the facts are read, which must have the account that was waited for.
            let resolved = Vec::from_iter(self.resolved.1.try_iter());
            self.facts = self.source.facts();
            self.listen();
            resolved.iter().for_each(|(key, answer)| self.judge(key, answer));
            let (answers, until) = (self.answers.clone(), Instant::now() + HEAR_TIME);
            while let Some(mail) = answers.pop() {
                self.hear(&mail);
                if Instant::now() > until {
                    break;
                }
            }
            logins.try_iter().take(BATCH_MAX).for_each(|login| self.add(login));
            let now = Instant::now();
            while let Some((_, key)) = self.deadlines.first().filter(|(deadline, _)| *deadline <= now).cloned() {
                self.conclude(&key, Err("Authorization callout response not received in time".to_owned()));
            }
            if self.next_look.take_if(|at| *at <= now).is_some() {
                self.send_requests();
            }
            let mut select = Select::new();
            select.recv(new_tables);
            select.recv(&logins);
            select.recv(answers.ready());
            select.recv(&self.resolved.1);
            match self.deadlines.first().map(|(at, _)| *at).into_iter().chain(self.next_look).min() {
                Some(deadline) => _ = select.ready_deadline(deadline),
                None => _ = select.ready(),
            }
        }
    }

    /// Subscribes to answers in new callout accounts, and waits until the shards have told other servers.
    fn listen(&mut self) {
        self.listening.retain(|account| !self.facts.access.is_retired(*account));
        let new =
            Vec::from_iter(self.facts.access.callout_accounts().filter(|account| self.listening.insert(*account)));
        if new.is_empty() {
            return;
        }
        let shards = self.facts.options.cores.len();
        let (done, turns) = bounded(shards);
        for shard in 0..shards {
            for account in &new {
                self.shards.give(shard, Task::Listen(*account, format!("{}*", self.inbox), self.answers.clone()));
            }
            self.shards.give(shard, Task::Publish(Outbox::default(), done.clone()));
        }
        drop(done);
        let deadline = Instant::now() + ANSWER_TIME;
        while turns.recv_deadline(deadline).is_ok() {}
    }

    fn add(&mut self, login: PendingLogin) {
        if self.pending.len() >= PENDING_MAX {
            let reason = "Too many logins wait for an auth callout".to_owned();
            return (login.conclude)(Err(login.callout.refusal(reason)));
        }
        let (key, now) = (KeyPair::new_user().public_key(), Instant::now());
        let deadline = now + self.facts.options.auth_timeout().min(TIMEOUT_MAX);
        self.deadlines.insert((deadline, key.clone()));
        self.unsent.entry(login.callout.account).or_default().insert((deadline, key.clone()));
        self.pending.insert(key, Pending { login, deadline, is_answered: false });
        self.next_look = Some(now);
    }

    fn send_requests(&mut self) {
        let (shard, mut outbox) = (fastrand::usize(..self.facts.options.cores.len()), Outbox::default());
        let mut has_more = false;
        for account in Vec::from_iter(self.unsent.keys().copied()) {
            if self.is_heard(shard, account) {
                let keys = Vec::from_iter(self.unsent[&account].iter().take(BATCH_MAX).map(|(_, key)| key.clone()));
                has_more |= keys.len() == BATCH_MAX;
                keys.iter().for_each(|key| self.write_request(key, &mut outbox));
            }
        }
        if !outbox.is_empty() {
            self.shards.give(shard, Task::Publish(outbox, bounded(1).0));
        }
        let gap = if has_more { Duration::ZERO } else { LOOK_GAP };
        self.next_look = (!self.unsent.is_empty()).then(|| Instant::now() + gap);
    }

    fn is_heard(&self, shard: usize, account: AccountNo) -> bool {
        let (answer, is_heard) = bounded(1);
        self.listening.contains(&account) && {
            self.shards.give(shard, Task::IsHeard(account, SUBJECT, answer));
            is_heard.recv_timeout(ANSWER_TIME).unwrap_or(false)
        }
    }

    fn write_request(&mut self, key: &str, outbox: &mut Outbox) {
        let (facts, Pending { login, deadline, .. }) = (&self.facts, &self.pending[key]);
        // Shards get a table before this thread does.
        if facts.access.version() < login.callout.table_version {
            return;
        }
        if login.presence.is_gone() {
            return drop(self.remove(key));
        }
        let server = request::Sender {
            keys: &self.keys,
            name: &facts.server_name,
            host: &facts.host,
            cluster: facts.cluster_name(),
            tags: &facts.options.server_tags,
        };
        let expires = SystemTime::now() + deadline.saturating_duration_since(Instant::now());
        let (account, deadline) = (login.callout.account, *deadline);
        let request::Request { headers, payload } = match login.callout.request(&facts.access, &server, key, expires) {
            Ok(request) => request,
            Err(reason) => return self.conclude(key, Err(reason)),
        };
        let (reply, header_bytes, payload_bytes) = (format!("{}{key}", self.inbox), headers.len(), payload.len());
        let letter = Letter::request(account, SUBJECT.as_bytes());
        outbox.post(&Letter { reply: reply.as_bytes(), header_bytes, payload_bytes, ..letter }, |bytes| {
            [headers.as_bytes(), &payload].iter().for_each(|part| bytes.extend_from_slice(part));
        });
        self.forget_unsent(account, deadline, key);
    }

    /// The first answer counts.
    fn hear(&mut self, mail: &Mail) {
        let key = String::from_utf8_lossy(mail.subject.strip_prefix(self.inbox.as_bytes()).unwrap_or_default());
        if self.pending.get(&*key).is_some_and(|pending| !pending.is_answered) {
            self.judge(&key, &mail.payload);
        }
    }

    fn judge(&mut self, key: &str, answer: &[u8]) {
        let Some(pending) = self.pending.get_mut(key) else { return };
        let is_first = !std::mem::replace(&mut pending.is_answered, true);
        let outcome = match pending.login.callout.judge(&self.facts.access, &self.keys, key, answer) {
            Ok(grant) => Ok(grant),
            Err(Objection::Refused(reason)) => Err(reason),
            Err(Objection::UnknownAccount(account)) => match self.facts.access.resolver_for(&account) {
                Some(wanted) if is_first => {
                    let (resolved, again) = (self.resolved.0.clone(), (key.to_owned(), answer.to_vec()));
                    return wanted.add(&account, Some(Box::new(move |_| _ = resolved.send(again))));
                }
                _ => Err(format!("No valid account {account:?} for auth callout response")),
            },
        };
        self.conclude(key, outcome);
    }

    fn conclude(&mut self, key: &str, outcome: Result<Grant, String>) {
        let Some(PendingLogin { callout, presence, conclude }) = self.remove(key) else { return };
        conclude(outcome.map_err(|reason| {
            let reason: String = reason.chars().take(REASON_CHARS_MAX).collect();
            if !presence.is_gone() {
                tracing::warn!("{}", reason.replace(char::is_control, " "));
            }
            callout.refusal(reason)
        }));
    }

    fn remove(&mut self, key: &str) -> Option<PendingLogin> {
        let Pending { login, deadline, .. } = self.pending.remove(key)?;
        self.deadlines.remove(&(deadline, key.to_owned()));
        self.forget_unsent(login.callout.account, deadline, key);
        Some(login)
    }

    fn forget_unsent(&mut self, account: AccountNo, deadline: Instant, key: &str) {
        if let Some(unsent) = self.unsent.get_mut(&account) {
            unsent.remove(&(deadline, key.to_owned()));
            if unsent.is_empty() {
                self.unsent.remove(&account);
            }
        }
    }
}
