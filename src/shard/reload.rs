//! Another configuration takes over while clients are connected.
//!
//! A shard takes it between two turns ([`Shard::reload`]), each shard in its own time. Who is still allowed to be here
//! notices nothing, or only what has changed for him: a subscription that he may not have any more is taken from him,
//! and he is told. Limits are those of the new configuration from the next command on.

use std::rc::Rc;
use std::sync::Arc;

use super::connection::conn::Stage;
use super::io::Io;
use super::rules::{Rule, broken};
use super::{Config, Local, Router, Shard};
use crate::auth::rights::permissions::Permissions;
use crate::auth::{AccessTable, Grant, Permits, Receives, Review};
use crate::host::logging;
use crate::shard::slots::ConnSlot;
use crate::wire::errors::{CloseReason, Lapse, Quoted, Violation};

impl Shard {
    /// Works by `config` from now on; gives the number of connections that may stay.
    pub(crate) fn reload<I: Io>(&mut self, io: &mut I, config: &Config) -> usize {
        self.local.now = io.now();
        self.router.neighbours.tell(&mut self.local, &mut self.router.accounts);
        let before = Arc::clone(&self.config.access);
        self.config = Rc::new(config.clone());
        (self.local.config, self.router.config) = (self.config.clone(), self.config.clone());
        let changed = config.access.changed_since(Some(&before));
        self.router.awaited.forget_revoked(&before, &config.access);
        self.local.tracer.observes = logging::trace_enabled();
        self.local.thresholds.drops_at_gate = config.no_fast_producer_stall;
        let retired = config.access.retired_since(&before);
        self.router.neighbours.dissolve_audiences(&mut self.local, &mut self.router.accounts, &retired);
        self.router.accounts.configure(&config.access, &[&retired[..], &changed].concat());
        self.router.reload_neighbours(&mut self.local, &changed);
        self.new_accounts.pause(&mut self.local, &mut self.router, &before, &changed);
        self.router.end_retired_listeners(&mut self.local);
        self.router.accounts.free_retired(&config.access);
        self.router.ledger.free_retired(&config.access);
        self.service.configure();
        for slot in Vec::from_iter(self.local.open_clients()) {
            let conn = &self.local.conns[slot];
            if config.access.is_unchanged_for(&conn.login.basis, conn.account, &before) || !self.enforce_pins(slot) {
                continue;
            }
            let kind = self.local.conns[slot].socket.kind();
            // The next ping comes no later than the interval allows.
            if self.local.conns[slot].pings.due > self.local.now + config.ping_interval(kind) {
                self.local.start_pings(slot);
            }
            let conn = &self.local.conns[slot];
            match conn.login.stage {
                Stage::Unauthenticated if !config.access.is_required(kind) => {
                    self.local.conns[slot].login.stage = Stage::Open;
                    self.local.start_pings(slot);
                }
                // It goes on receiving as who it was while its second CONNECT is judged.
                Stage::Undecided if conn.login.has_entered => self.review(slot, &before),
                // What these say of themselves is judged by the new access table when it is there, or judged again.
                Stage::Unauthenticated | Stage::Undecided => {}
                Stage::Open => self.review(slot, &before),
            }
        }
        self.local.open_clients().count()
    }

    /// The same while the other shards do so too. [`Shard::finish_reload`] follows when all have.
    pub(crate) fn begin_reload<I: Io>(&mut self, io: &mut I, config: &Config) -> usize {
        let before = self.config.access.clone();
        let count = self.reload(io, config);
        if config.shards > 1 {
            self.new_accounts.pause_for_siblings(&mut self.local, &before);
            self.router.commit_interest();
            self.router.siblings.ring(io);
        }
        count
    }

    pub(crate) fn finish_reload<I: Io>(&mut self, io: &mut I, excess: usize) {
        self.close_excess(io, excess);
        self.look(io);
        self.new_accounts.resume_after_siblings(&mut self.local, &mut self.router);
    }

    /// Closes `count` connections, whichever, because the server has more than it may; and of each account as many as
    /// it has too many. To be called when all shards know the limits.
    fn close_excess<I: Io>(&mut self, io: &mut I, count: usize) {
        self.local.now = io.now();
        let mut slots = Vec::from_iter(self.local.open_clients());
        self.router.rng.shuffle(&mut slots);
        let (excess, others) = slots.split_at(count.min(slots.len()));
        for &slot in excess {
            self.close(slot, CloseReason::MaximumConnections);
        }
        let access = self.config.access.clone();
        for &slot in others {
            let conn = &mut self.local.conns[slot];
            if conn.login.has_entered && access.account(conn.account).evict() {
                conn.login.has_entered = false;
                self.close(slot, CloseReason::MaximumAccountConnections);
            }
        }
    }

    /// Looks whether a client may stay what it is. `before` is the access table that was in force.
    fn review(&mut self, slot: ConnSlot, before: &AccessTable) {
        let conn = &self.local.conns[slot];
        // Time has not made the account expire if it got a token that had expired before.
        let had_time = |account| before.account_expires(account) == self.config.access.account_expires(account);
        match self.config.access.review(&conn.login.basis, conn.account, conn.socket.kind()) {
            Review::Stays(grant) => {
                self.router.renew(&mut self.local, slot, self.config.access.confined(grant));
                if self.local.has_too_many_subs(slot) {
                    self.close(slot, CloseReason::MaximumSubscriptions);
                }
            }
            Review::Gone if broken(Rule::GoneStay) => {}
            Review::Gone => self.close(slot, CloseReason::UserGone),
            Review::Lapsed(Lapse::Account) if !had_time(conn.account) => {
                self.close_denied(slot, CloseReason::AuthorizationViolation)
            }
            Review::Lapsed(lapse) => self.close(slot, CloseReason::Lapsed(lapse)),
            Review::ByProxy(fault) => self.close_denied(slot, CloseReason::Proxy(fault)),
            Review::Denied => self.close_denied(slot, CloseReason::AuthorizationViolation),
        }
    }

    fn close_denied(&mut self, slot: ConnSlot, end: CloseReason) {
        let conn = &self.local.conns[slot];
        let claim = conn.login.basis.claim().map(|claim| format!(" - {claim}")).unwrap_or_default();
        tracing::error!("{} - authentication error{claim}", conn.label());
        self.router.advise_refusal(&self.local, slot, self.local.conns[slot].account, end, None);
        self.close(slot, end);
    }
}

impl Router {
    fn renew(&mut self, local: &mut Local, slot: ConnSlot, grant: Grant) {
        local.assign_rates(slot, grant.account, grant.proven_user());
        let conn = &mut local.conns[slot];
        if let (Some(identity), Some(user)) = (&mut conn.login.identity, grant.proven_user()) {
            identity.user = Some(user.to_owned());
        }
        conn.login.basis = grant.basis;
        if broken(Rule::RightsNotRenewed) {
            return;
        }
        let former = conn.permits.as_ref().map(|permits| permits.rules().clone());
        let differ = match (&mut conn.permits, grant.permissions) {
            (Some(permits), Some(rules)) => permits.renew(&rules),
            (permits, rules) => {
                let differ = permits.is_some() || rules.is_some();
                *permits = rules.map(|rules| Box::new(Permits::new(rules)));
                differ
            }
        };
        if differ && !broken(Rule::SubsNotReviewed) {
            self.review_subs(local, slot, former.as_ref());
        }
    }

    /// Takes away the subscriptions that a client may not have any more, and filters the others by its new rules.
    fn review_subs(&mut self, local: &mut Local, slot: ConnSlot, former: Option<&Arc<Permissions>>) {
        let conn = &local.conns[slot];
        let rules = conn.permits.as_ref().map(|permits| permits.rules());
        let (mut subs, mut revoked) = (Vec::from_iter(conn.subs.iter().copied()), Vec::new());
        // The order of a hash table differs from run to run.
        subs.sort_unstable();
        for sub_slot in subs {
            let sub = &mut local.subs[sub_slot];
            let verdict = match rules {
                None => Some(Receives::All),
                Some(rules) => rules.may_subscribe(&sub.subject, sub.queue.as_deref(), &mut local.looks),
            };
            self.siblings.push_filter(conn.account, sub, former, false);
            sub.is_filtered = verdict == Some(Receives::Some);
            self.siblings.push_filter(conn.account, sub, rules, true);
            if verdict.is_none() || broken(Rule::SubsLost) {
                revoked.push(sub_slot);
            }
        }
        local.review_shares(slot, &mut revoked);
        for sub_slot in revoked {
            self.feed_all(local, slot);
            let sub = &local.subs[sub_slot];
            let user = local.conns[slot].login.basis.claim();
            let user = user.map(|claim| format!(" for {claim}")).unwrap_or_default();
            let queue = sub.queue.as_deref().map(|queue| format!(" using queue {}", Quoted(queue)));
            let (subject, queue, sid) = (Quoted(&sub.subject), queue.unwrap_or_default(), Quoted(&sub.sid));
            tracing::info!("Removed sub {subject}{queue} (sid {sid}){user} - not authorized");
            let violation = Violation::SubscriptionRevoked(&sub.subject, sub.queue.as_deref(), &sub.sid);
            let text = format!("-ERR '{violation}'\r\n");
            self.remove_sub(local, sub_slot);
            local.say(slot, text.as_bytes());
        }
    }
}

impl Local {
    pub(super) fn open_clients(&self) -> impl Iterator<Item = ConnSlot> {
        let clients = self.conns.iter().filter(|(_, conn)| conn.closing.is_none() && conn.neighbour.is_none());
        clients.map(|(slot, _)| slot)
    }
}

#[cfg(test)]
#[path = "reload_tests.rs"]
mod tests;
