//! What servers tell each other unasked: that they are alive, with their statistics, and the connections of accounts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::documents::{Advisory, Origin, text};
use super::subjects::counts_inbox;
use super::{Signals, System};
use crate::auth::AccountNo;
use crate::auth::access_table::Attendance;
use crate::monitor::pages::accstatz::{self, AccountStat};
use crate::monitor::pages::statsz::Statsz;
use crate::shard::snapshot::{AccountSnapshot, ConnKind, Want};
use crate::shard::system::counts_subjects;
use crate::wire::errors::CloseReason;

/// Of the event that counts the connections of an account.
const COUNTS_SCHEMA: &str = "account_connections";
/// Statistics follow news of another server after this time, and then at intervals that double up to the longest.
const STATISTICS_GAP_MIN: Duration = Duration::from_millis(250);
const STATISTICS_GAP_MAX: Duration = Duration::from_secs(10);
/// Connections that have not changed are told again this often.
const COUNTS_GAP: Duration = Duration::from_secs(30);
/// Changes are gathered for this long after one was told, and a little longer for each connection: counting makes
/// shards go through all of them.
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_PER_CONNECTION: Duration = Duration::from_micros(10);

/// When what is told next, and what was told last.
#[derive(Default)]
pub(super) struct Schedule {
    /// `None` while nobody can hear this server.
    due: Option<Due>,
    paused_until: Option<Instant>,
    /// The server is going, and must not come back into the counts of others.
    has_ended: bool,
    /// Others may know of connections that this server has not heard of.
    has_to_ask: bool,
    /// Whether other servers or other accounts may hear the system account.
    has_audience: bool,
    /// Ids of the connections to other servers that carry the system account, with kind and id of the server.
    links: BTreeMap<u64, (ConnKind, String)>,
    told: BTreeMap<AccountNo, AccountSnapshot>,
}

struct Due {
    statistics: Instant,
    gap: Duration,
    counts: Instant,
}

/// What matters of another server's event.
#[derive(Deserialize)]
struct Report {
    server: Reporting,
    acc: Option<String>,
    #[serde(default)]
    conns: u32,
    #[serde(default)]
    leafnodes: u32,
}

#[derive(Deserialize)]
struct Reporting {
    id: String,
}

#[derive(Serialize)]
struct Statistics {
    server: Origin,
    statsz: Statsz,
}

/// Which accounts have their connections told.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Accounts {
    Changed,
    AllInUse,
}

impl Schedule {
    pub(super) fn takes_changes(&self) -> bool {
        self.paused_until.is_none() && !self.has_ended
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.due.iter().map(|due| due.statistics.min(due.counts)).chain(self.paused_until).min()
    }

    /// Whether the server of this id is one of this cluster.
    pub(super) fn has_route_to(&self, id: &str) -> bool {
        self.links.values().any(|(kind, other)| *kind == ConnKind::Route && other == id)
    }

    pub(super) fn end(&mut self) {
        (self.has_ended, self.due) = (true, None);
    }

    /// Somebody new may be listening: statistics are told soon, and to other servers the counts too.
    fn hurry(&mut self) {
        let soon = Instant::now() + STATISTICS_GAP_MIN;
        let recount = if self.has_audience { soon } else { soon + COUNTS_GAP };
        let (statistics, counts) = self.due.take().map_or((soon, recount), |due| (due.statistics, due.counts));
        let due = Due { statistics: statistics.min(soon), gap: STATISTICS_GAP_MIN, counts: counts.min(recount) };
        self.due = (!self.has_ended).then_some(due);
    }
}

impl System {
    /// Acts on connections that have come or gone.
    pub(super) fn report_changes(&mut self, signals: &Signals) {
        let [audience, counts] = [&signals.audience, &signals.counts].map(|signal| signal.try_recv().is_ok());
        if audience {
            self.review_audience();
        }
        if counts {
            self.report_counts(Accounts::Changed);
        }
        if audience || counts {
            let connections: u64 = self.schedule.told.values().map(AccountSnapshot::connections).sum();
            let pause = PAUSE + PAUSE_PER_CONNECTION * u32::try_from(connections).unwrap_or(u32::MAX);
            self.schedule.paused_until = Some(Instant::now() + pause);
        }
    }

    /// Finds out who may hear this server, and which servers it has lost.
    pub(super) fn review_audience(&mut self) {
        let Some(number) = self.mailbox.account else { return };
        let Ok(shards) = self.reporter.all_shards(Want { neighbours: true, ..Want::default() }) else {
            let _ = self.mailbox.audience_changed.try_send(());
            return;
        };
        let account = self.facts.access.account(number);
        let links: BTreeMap<_, _> = (shards.iter().flat_map(|shard| &shard.neighbours))
            .filter(|link| !link.connection.kind.has_account() || *link.connection.account == *account.name)
            .map(|link| (link.connection.cid, (link.connection.kind, link.settings.server_id.clone())))
            .collect();
        // The clients of a server that has failed come here, and must not find their own places taken.
        let linked: HashSet<_> = links.values().collect();
        for (_, id) in self.schedule.links.values().filter(|link| !linked.contains(link)) {
            self.servers.forget(id, &self.facts.access);
        }
        let exports = account.crossings.as_ref().is_some_and(|crossings| !crossings.streams.is_empty());
        let schedule = &mut self.schedule;
        schedule.has_audience = exports || !links.is_empty();
        let has_new_link = links.keys().any(|id| !schedule.links.contains_key(id));
        if has_new_link || schedule.due.is_none() && (schedule.has_audience || account.clients() > 0) {
            schedule.hurry();
        }
        schedule.has_to_ask |= has_new_link;
        schedule.links = links;
    }

    pub(super) fn report_if_due(&mut self) {
        let now = Instant::now();
        self.schedule.paused_until.take_if(|until| *until <= now);
        let Some(mut due) = self.schedule.due.take() else { return };
        if due.statistics <= now {
            self.servers.forget_silent(now, &self.facts.access);
            let clients = self.mailbox.account.map_or(0, |account| self.facts.access.account(account).clients());
            if !self.schedule.has_audience && clients == 0 && self.servers.count() == 0 {
                return;
            }
            due.gap = (due.gap * 2).min(STATISTICS_GAP_MAX);
            due.statistics = now + due.gap;
            self.report_statistics(b"");
        }
        if due.counts <= now {
            due.counts = now + COUNTS_GAP;
            self.report_counts(Accounts::AllInUse);
            if std::mem::take(&mut self.schedule.has_to_ask) {
                self.ask_for_counts();
            }
        }
        self.schedule.due = Some(due);
    }

    /// Publishes the statistics of this server as an answer, or as an event if there is no reply subject.
    pub(super) fn report_statistics(&mut self, reply: &[u8]) {
        let statistics = Statistics { statsz: self.reporter.statsz(1 + self.servers.count()), server: self.origin() };
        if !reply.is_empty() {
            self.publish(reply, &statistics);
        } else if !self.schedule.has_ended {
            self.publish(format!("$SYS.SERVER.{}.STATSZ", self.facts.server_id), &statistics);
        }
    }

    fn report_counts(&mut self, which: Accounts) {
        let Ok(shards) = self.reporter.all_shards(accstatz::want()) else {
            let _ = self.mailbox.counts_changed.try_send(());
            return;
        };
        let facts = self.facts.clone();
        self.schedule.told.retain(|number, _| !facts.access.is_retired(*number));
        for (number, now) in accstatz::sums(&shards).into_iter().filter(|(it, _)| !facts.access.is_retired(*it)) {
            // A reload that has brought it is not over yet.
            let Some(account) = facts.access.accounts().get(number) else {
                let _ = self.mailbox.counts_changed.try_send(());
                return;
            };
            let told = self.schedule.told.insert(number, now).unwrap_or_default();
            // Gateways that still send everything have to go by interest where there are leafnodes.
            if now.leafnodes > told.leafnodes && facts.options.gateway.is_some() {
                let event = json!({"server": self.origin(), "acc": *account.name});
                self.publish(format!("$SYS.ACCOUNT.{}.LEAFNODE.CONNECT", account.name), &event);
            }
            let has_changed = (now.clients, now.leafnodes, now.closed) != (told.clients, told.leafnodes, told.closed);
            // What has changed before a client subscribed is no news to it. Other servers have to catch up.
            let is_news = has_changed && (self.schedule.has_audience || account.is_count_heard.load(Ordering::Relaxed));
            if number != AccountNo::DEFAULT && (is_news || which == Accounts::AllInUse && now.connections() > 0) {
                for subject in counts_subjects(&account.name) {
                    let event = Advisory::new(COUNTS_SCHEMA, self.origin(), AccountStat::new(account, &now));
                    self.publish(subject.concat(), &event);
                }
            }
        }
    }

    /// Asks the other servers for the connections of the accounts that have limits.
    fn ask_for_counts(&mut self) {
        let facts = self.facts.clone();
        for account in facts.access.accounts().values() {
            if account.limits.max_connections.or(account.limits.max_leafnodes).is_some() {
                let request = text(&json!({"server": self.origin(), "acc": *account.name}));
                let subject = format!("$SYS.REQ.ACCOUNT.{}.CONNS", account.name);
                self.send(subject.as_bytes(), counts_inbox(&facts.server_id).as_bytes(), b"", &request);
            }
        }
    }

    /// What an account has here, if it has any connection.
    pub(super) fn account_in_use(&self, name: &str) -> Option<(AccountNo, AccountSnapshot)> {
        let number = self.account_named(name)?;
        let shards = self.reporter.all_shards(Want { account: Some(name.into()), ..accstatz::want() }).ok()?;
        accstatz::sums(&shards).remove_entry(&number).filter(|(_, sum)| sum.connections() > 0)
    }

    /// Answers such a question.
    pub(super) fn answer_counts(&mut self, account: &str, reply: &[u8]) {
        let Some((number, sum)) = self.account_in_use(account).filter(|_| !self.schedule.has_ended) else { return };
        let facts = self.facts.clone();
        let answer = Advisory::new(COUNTS_SCHEMA, self.origin(), AccountStat::new(facts.access.account(number), &sum));
        self.publish(reply, &answer);
    }

    /// Takes note of another server's statistics or counts.
    pub(super) fn hear_report(&mut self, payload: &[u8]) {
        let Report { server: Reporting { id }, acc, conns, leafnodes } = match serde_json::from_slice(payload) {
            Ok(report) => report,
            Err(error) => {
                return tracing::debug!("The event of another server cannot be read: {:?}", error.to_string());
            }
        };
        if id == self.facts.server_id || self.schedule.has_ended {
            return;
        }
        if self.servers.hear(&id, Instant::now()) {
            self.schedule.has_to_ask = true;
            if let Some(resolver) = &mut self.resolver {
                resolver.catch_up(Instant::now());
            }
            self.schedule.hurry();
        }
        if let Some(account) = acc.and_then(|name| self.account_named(&name)) {
            let there = Attendance { clients: conns as usize, leafnodes: leafnodes as usize };
            self.servers.set(&id, account, there, &self.facts.access);
            self.close_excess(account);
        }
    }

    /// Closes the newest connections of an account that has too many on all servers together: several servers may have
    /// given its last place away at the same time.
    fn close_excess(&self, number: AccountNo) {
        let account = self.facts.access.account(number);
        let (limits, elsewhere) = (account.limits, account.elsewhere());
        let leafnodes = self.schedule.told.get(&number).map_or(0, |told| told.leafnodes as usize);
        for (kind, max, here, elsewhere) in [
            (ConnKind::Client, limits.max_connections, account.clients(), elsewhere.clients),
            (ConnKind::Leafnode, limits.max_leafnodes, leafnodes, elsewhere.leafnodes),
        ] {
            let Some(room) = max.map(|max| max.saturating_sub(elsewhere)).filter(|room| here > *room) else { continue };
            let want = Want { open: true, account: Some(account.name.clone()), ..Want::default() };
            let open = self.reporter.source.shards(want).into_iter().flat_map(|shard| shard.connections);
            let mut cids: Vec<u64> = open.filter(|conn| conn.kind == kind).map(|conn| conn.cid).collect();
            cids.sort_unstable_by_key(|cid| Reverse(*cid));
            cids.truncate(cids.len().saturating_sub(room));
            self.close(cids, CloseReason::MaximumAccountConnections);
        }
    }
}
