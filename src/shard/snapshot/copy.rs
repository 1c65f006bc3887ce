//! Copies out what monitoring asks for.

use crate::base::clock::{Moment, Tick};
use crate::base::sys::thread_cpu_time;
use crate::shard::connection::conn::{Conn, Sub};
use crate::shard::io::Io;
use crate::shard::slots::{ConnSlot, SlotKey, SubSlot};
use crate::shard::snapshot::{
    CONNECTIONS_AT_ONCE, ClosedRecords, ConnSnapshot, ListedSubscription, PLACES_AT_ONCE, ShardSnapshot, SubSnapshot,
    Want,
};
use crate::shard::{Local, Router, Shard};
use crate::wire::errors::CloseReason;

/// Memoised subjects whose receivers are counted for one snapshot.
const MEMO_SAMPLE_MAX: usize = 4096;

impl Shard {
    /// Answers a monitoring request with plain values.
    #[must_use]
    pub(crate) fn snapshot<I: Io>(&mut self, io: &mut I, want: &Want) -> ShardSnapshot {
        let began = thread_cpu_time();
        let wanted = |cid: u64| want.cid.is_none_or(|only| only == cid);
        let is_of_account = |name: &str| want.account.as_deref().is_none_or(|only| only == name);
        let open = || {
            self.local.conns.iter().filter(|(_, conn)| {
                let is_open = wanted(conn.cid) && conn.closing.is_none() && conn.role().has_account();
                is_open && is_of_account(&self.router.accounts[conn.account].name)
            })
        };
        let accounts = want.accounts.then(|| self.router.ledger.accounts(open().map(|(_, conn)| conn)));
        let mut connections = Vec::new();
        if want.open {
            connections.extend(open().map(|(slot, _)| self.router.conn_snapshot(&self.local, slot, want)));
        }
        if want.closed {
            let chosen = self.closed.newest_first().filter(|(it, _)| wanted(it.cid) && is_of_account(&it.account));
            connections.extend(chosen.map(|(record, list)| ConnSnapshot {
                subscriptions: if want.subscriptions { list.to_vec() } else { Vec::new() },
                ..record.clone()
            }));
        }
        if let Some(from) = want.connections_from {
            let slots = (from..from.saturating_add(CONNECTIONS_AT_ONCE)).map(ConnSlot::at);
            let live = slots.filter(|slot| self.local.conns.get(*slot).is_some_and(|conn| conn.closing.is_none()));
            connections.extend(live.map(|slot| self.router.named_conn_snapshot(&self.local, slot, want)));
        }
        connections.extend(self.closed.cut_off(&self.local, want.cut_off).cloned());
        let mut entries_max = MEMO_SAMPLE_MAX;
        let used = self.router.accounts.iter().filter(|account| want.indexes && account.is_used());
        let indexes = used.map(|account| account.index_snapshot(&mut entries_max)).collect();
        let listed = want.places_from.map(|from| self.local.listed(from)).unwrap_or_default();
        let service = self.service.snapshot(io, &want.service);
        let neighbours = if want.neighbours { self.neighbour_snapshots(want) } else { Vec::new() };
        let cpu_time = thread_cpu_time();
        ShardSnapshot {
            shard: self.id(),
            cpu: self.cpu,
            cpu_time,
            cost: cpu_time.saturating_sub(began),
            counters: self.local.counters,
            memory: self.local.meter.figures(),
            closed: self.router.ledger.closed,
            accounts: accounts.unwrap_or_default(),
            connections,
            indexes,
            listed,
            places: self.local.subs.capacity(),
            connection_places: self.local.conns.capacity(),
            neighbours,
            service,
        }
    }
}

impl Router {
    /// Calls another server by its name, where `/routez` and `/gatewayz` want its id.
    fn named_conn_snapshot(&self, local: &Local, slot: ConnSlot, want: &Want) -> ConnSnapshot {
        let mut snapshot = self.conn_snapshot(local, slot, want);
        if let Some(neighbour) = &local.conns[slot].neighbour {
            snapshot.name.clone_from(&neighbour.descriptor.settings.server_name);
        }
        snapshot
    }

    pub(in crate::shard) fn conn_snapshot(&self, local: &Local, slot: ConnSlot, want: &Want) -> ConnSnapshot {
        let conn: &Conn = &local.conns[slot];
        let identity = conn.login.identity.as_deref().cloned().unwrap_or_default();
        let subscriptions = if want.subscriptions {
            conn.subs.iter().map(|sub| sub_snapshot(&local.subs[*sub])).collect()
        } else {
            Vec::new()
        };
        let mut snapshot = ConnSnapshot {
            cid: conn.cid,
            kind: conn.role(),
            shard: self.siblings.shard(),
            peer: conn.socket.peer,
            start: conn.socket.start,
            last_activity: conn.socket.start.until(Tick::from_nanos(conn.traffic.last_activity)),
            stop: None,
            reason: None,
            rtt_ns: conn.pings.rtt,
            pending_bytes: conn.out.pending() as u64,
            flow: conn.traffic.flow,
            stalls: conn.traffic.stalls,
            subscription_count: conn.subscription_count(),
            name: identity.name,
            lang: identity.lang,
            version: identity.version,
            authorized_user: identity.user,
            account: self.accounts[conn.account].name.to_string(),
            name_tag: self.config.access.account(conn.account).name_tag.clone(),
            token_user: conn.login.basis.token_user().cloned(),
            proxy: conn.login.basis.proxy.clone(),
            permissions: conn.permits.as_ref().map(|permits| permits.rules().clone()),
            connection_type: conn.socket.kind(),
            tls: conn.socket.tls.clone(),
            subscriptions,
        };
        if let Some(neighbour) = &conn.neighbour {
            neighbour.describe(&mut snapshot, want.subscriptions);
        }
        snapshot
    }
}

impl Local {
    /// Subscriptions of clients from some places of the list.
    fn listed(&self, from: usize) -> Vec<ListedSubscription> {
        let subs = (from..from.saturating_add(PLACES_AT_ONCE)).filter_map(|place| self.subs.get(SubSlot::at(place)));
        // A service has no connection.
        let of_clients = subs.filter_map(|sub| Some((sub, self.conns.get(sub.conn)?)));
        let listed = of_clients.map(|(sub, conn)| {
            let account = self.config.access.account(conn.account);
            ListedSubscription {
                account: account.name.clone(),
                account_tag: account.name_tag.clone(),
                cid: conn.cid,
                subscription: sub_snapshot(sub),
            }
        });
        listed.collect()
    }
}

impl ClosedRecords {
    /// Keeps what `/connz` shows of a connection that is about to be closed.
    pub(crate) fn record(&mut self, local: &Local, router: &Router, slot: ConnSlot, reason: CloseReason) {
        let conn = &local.conns[slot];
        if local.config.closed_records == 0 || !conn.role().has_account() {
            return;
        }
        // Copying more would hold up the shard.
        let subscriptions = conn.subscription_count() <= PLACES_AT_ONCE as u64;
        let mut record = router.conn_snapshot(local, slot, &Want { subscriptions, ..Want::default() });
        record.stop = Some(Moment::now());
        record.reason = Some(reason.monitor_text());
        self.push(record, local.config.closed_records);
    }

    /// The records of the last slow consumers, newest first.
    fn cut_off(&self, local: &Local, count_max: usize) -> impl Iterator<Item = &ConnSnapshot> {
        let reasons =
            [CloseReason::SlowConsumerPending, CloseReason::SlowConsumerDeadline].map(|it| Some(it.monitor_text()));
        // Most servers have never had one, and need not look.
        let count = count_max.min(local.counters.slow_consumers as usize);
        let records = self.newest_first().map(|(record, _)| record);
        records.filter(move |record| reasons.contains(&record.reason)).take(count)
    }
}

impl Conn {
    /// With those that a neighbour has told of.
    pub(in crate::shard) fn subscription_count(&self) -> u64 {
        self.subs.len() as u64 + self.neighbour.as_ref().map_or(0, |neighbour| neighbour.subscription_count())
    }
}

fn sub_snapshot(sub: &Sub) -> SubSnapshot {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    SubSnapshot {
        subject: text(&sub.subject),
        queue: sub.queue.as_deref().map(text),
        sid: text(&sub.sid),
        msgs: sub.delivered,
        max: (sub.max != u64::MAX).then_some(sub.max),
    }
}
