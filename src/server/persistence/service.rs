//! The service in one shard: gives what has arrived to the protocol that it is for, and lets the stores work.

use std::any::Any;
use std::sync::Arc;

use super::cache_size::CacheSize;
use super::exports::{Exports, Services};
use super::losses::Losses;
use super::outlet;
use super::replicating::{RELAYED_FRAME, Replicating};
use crate::auth::AccountNo;
use crate::base::clock::Clock;
use crate::base::server_id::ServerId;
use crate::jetstream::{self, JetStream};
use crate::monitor::{LogReport, ServiceReport, ServiceWant};
use crate::shard::Config;
use crate::shard::memory::{Budget, Figures, Use};
use crate::shard::service::{
    Due, Joined, LagState, Outbox, Roster, RouteEvent, Service, ServiceMessage, ShardEnv, Source, StreamOutcome,
    Subscription, Surroundings,
};
use crate::shard::snapshot::{Fault, Opaque, ServiceSnapshot};
use crate::storage::log::{LogId, Outcome, Request, RequestId};
use crate::storage::shared::{Places, SharedLog};
use crate::streaming::{self, Streaming};

/// One shard's instance.
#[derive(Debug)]
pub(super) struct Persistence {
    /// The logs of this shard.
    logs: Vec<SharedLog>,
    places: Arc<Places>,
    /// Theirs, and the sizes of their caches, in the same order.
    losses: Vec<Losses>,
    cache_sizes: Vec<CacheSize>,
    caches_grow: bool,
    budget: Arc<Budget>,
    streaming: Option<Streaming>,
    jetstream: Option<JetStream>,
    exports: Exports,
    stops: bool,
}

impl Service for Persistence {
    fn subscriptions(&self) -> Vec<Subscription> {
        self.streaming.iter().flat_map(Streaming::subscriptions).collect()
    }

    fn joined(&self) -> Option<Joined> {
        self.streaming.as_ref().map(Streaming::joined)
    }

    fn configured(&mut self, now: &Clock, config: &Config, out: &mut Outbox) {
        (self.budget, self.caches_grow) = (config.budget.clone(), config.caches_grow);
        let node = self.streaming.as_ref().and_then(Streaming::node_id);
        let me = node.unwrap_or_else(|| ServerId::of(&config.info.server_name));
        self.logs.iter_mut().for_each(|log| log.groups.start(now, &mut log.store, me));
        if let Some(streaming) = &mut self.streaming {
            streaming.configured(config, out);
        }
        if let Some(jetstream) = &mut self.jetstream {
            jetstream.configured(&mut ShardEnv { now, logs: &mut self.logs, out }, config);
        }
    }

    fn message(&mut self, now: &Clock, mail: &ServiceMessage<'_>, out: &mut Outbox) {
        if self.stops {
            return;
        }
        if mail.tag >= jetstream::TAGS {
            if let Some(jetstream) = &mut self.jetstream {
                jetstream.message(&mut ShardEnv { now, logs: &mut self.logs, out }, mail);
            }
        } else if let Some(streaming) = &mut self.streaming {
            streaming.message(&mut ShardEnv { now, logs: &mut self.logs, out }, mail);
        }
    }

    fn messages(&mut self, now: &Clock, mails: &[ServiceMessage<'_>], out: &mut Outbox) {
        match (&mut self.jetstream, mails) {
            (Some(jetstream), [first, _, ..]) if first.tag >= jetstream::TAGS && !self.stops => {
                jetstream.messages(&mut ShardEnv { now, logs: &mut self.logs, out }, first.tag, mails);
            }
            _ => mails.iter().for_each(|mail| self.message(now, mail, out)),
        }
    }

    fn traced(
        &mut self,
        now: &Clock,
        mail: &ServiceMessage<'_>,
        is_only: bool,
        out: &mut Outbox,
    ) -> Option<StreamOutcome> {
        let jetstream = self.jetstream.as_mut().filter(|_| mail.tag >= jetstream::TAGS && !self.stops);
        let outcome = jetstream
            .and_then(|jetstream| jetstream.traced(&mut ShardEnv { now, logs: &mut self.logs, out }, mail, is_only));
        if outcome.is_none() && !is_only {
            self.message(now, mail, out);
        }
        outcome
    }

    fn relayed(&mut self, now: &Clock, _: u16, source: Source, said: &[u8], out: &mut Outbox) {
        if self.stops {
            return;
        }
        if said.first() == Some(&RELAYED_FRAME) {
            if let Some(mut replicating) = self.replicating(now, out) {
                replicating.relayed(said);
            }
        } else if said.first().is_some_and(|kind| *kind >= jetstream::relay::KINDS) {
            if let Some(jetstream) = &mut self.jetstream {
                jetstream.relayed(&mut ShardEnv { now, logs: &mut self.logs, out }, source, said);
            }
        } else if let Some(streaming) = &mut self.streaming {
            streaming.relayed(&mut ShardEnv { now, logs: &mut self.logs, out }, source, said);
        }
    }

    fn stalled(&mut self, now: &Clock, flow: u64) {
        if let Some(jetstream) = self.jetstream.as_mut().filter(|_| flow >= jetstream::TAGS) {
            jetstream.stalled(now, flow);
        } else if let Some(streaming) = &mut self.streaming {
            streaming.stalled(now);
        }
    }

    fn set_lag(&mut self, cid: u64, lag: LagState) {
        if let Some(jetstream) = &mut self.jetstream {
            jetstream.set_lag(cid, lag);
        }
    }

    fn route_changed(&mut self, cid: u64, event: RouteEvent, out: &mut Outbox) {
        if let Some(jetstream) = &mut self.jetstream {
            jetstream.route_changed(cid, event, out);
        }
    }

    fn interest_changed(&mut self, account: AccountNo, subject: &[u8]) {
        if let Some(jetstream) = &mut self.jetstream {
            jetstream.interest_changed(account, subject);
        }
    }

    fn unheard(&mut self, now: &Clock, number: u64, out: &mut Outbox) {
        if let Some(streaming) = &mut self.streaming {
            streaming.unheard(&mut ShardEnv { now, logs: &mut self.logs, out }, number);
        }
    }

    fn roster_changed(&mut self, now: &Clock, roster: &Roster, out: &mut Outbox) {
        if let Some(jetstream) = self.jetstream.as_mut().filter(|_| !self.stops) {
            jetstream.roster_changed(&mut ShardEnv { now, logs: &mut self.logs, out }, roster);
        }
    }

    fn link_changed(&mut self, now: &Clock, peer: ServerId, is_up: bool, out: &mut Outbox) {
        if let Some(mut replicating) = self.replicating(now, out) {
            replicating.link_changed(peer, is_up);
        }
    }

    fn frame(&mut self, now: &Clock, from: ServerId, frame: &[u8], out: &mut Outbox) {
        if let Some(mut replicating) = self.replicating(now, out) {
            replicating.frame(from, frame);
        }
    }

    fn hand_over(&mut self, _: &Clock, _: &mut Outbox) {
        self.logs.iter_mut().for_each(|log| log.groups.hand_over_all());
    }

    fn export(&mut self, now: &Clock, task: Box<dyn Any + Send>) {
        let (jetstream, streaming) = (self.jetstream.as_mut(), self.streaming.as_ref());
        let task = task.downcast().expect("only the backup sends these");
        if !self.stops {
            self.exports.take(
                &mut Services { now, instance: self.exports.instance, logs: &mut self.logs, jetstream, streaming },
                *task,
            );
        }
    }

    fn is_handing_over(&self) -> bool {
        self.logs.iter().any(|log| log.groups.is_handing_over())
            || self.jetstream.as_ref().is_some_and(JetStream::holds_up_stop)
    }

    fn turn(&mut self, now: &Clock, around: &mut Surroundings<'_>, out: &mut Outbox) -> Due {
        if let Some(mut replicating) = self.replicating(now, out) {
            replicating.begin_turn();
        }
        let (env, stops) = (&mut ShardEnv { now, logs: &mut self.logs, out }, self.stops);
        let streaming = self.streaming.as_mut().and_then(|streaming| streaming.turn(env, around.interest, stops));
        let paused_until = self.streaming.as_ref().and_then(Streaming::paused_until);
        around.may_deliver &= paused_until.is_none();
        if let Some(streaming) = self.streaming.as_mut().filter(|streaming| streaming.node_id().is_none()) {
            for place in 0..env.logs.len() {
                let changes = streaming.take_changes(place);
                if let Some(jetstream) = self.jetstream.as_mut().filter(|_| !changes.is_empty()) {
                    jetstream.channels_changed(env, place, changes);
                }
            }
        }
        let jetstream = self.jetstream.as_mut().and_then(|jetstream| jetstream.turn(env, around));
        let mut due = Due { again: false, deadline: [streaming, paused_until, jetstream].into_iter().flatten().min() };
        if let Some(mut replicating) = self.replicating(now, out) {
            replicating.end_turn(around, &mut due);
        }
        if let Some(streaming) = self.streaming.as_mut().filter(|_| !stops) {
            streaming.end_cluster_turn(&mut ShardEnv { now, logs: &mut self.logs, out }, &mut due);
        }
        self.exports.turn(now, &mut self.logs, &mut due);
        for (index, (log, size)) in self.logs.iter_mut().zip(&mut self.cache_sizes).enumerate() {
            let streaming = self.streaming.as_mut().map(|streaming| streaming.outlet(index));
            let jetstream = self.jetstream.as_mut().map(|jetstream| jetstream.outlet(index, now));
            log.store.set_memory_supply(self.budget.supply());
            let next = outlet::turn(log, now, around, streaming, jetstream, out);
            due.again |= self.exports.tiers.pass_reads(now, self.exports.instance, index, log);
            self.places.report_load(now.tick(), log);
            let cache = log.store.cache.figures();
            let limit = size.review(now.tick(), cache, &self.budget, self.caches_grow);
            log.store.cache.set_limit(limit);
            due.again |= next.again || limit < cache.limit.min(cache.bytes);
            due.deadline = [due.deadline, next.deadline, size.kept_until()].into_iter().flatten().min();
        }
        self.jetstream.as_ref().map_or(due, |jetstream| jetstream.goes_on(now.tick(), &mut self.logs, due))
    }

    fn take_requests(&mut self, requests: &mut Vec<(LogId, Request)>) {
        self.logs.iter_mut().for_each(|log| log.take_requests(requests));
    }

    fn completed(&mut self, now: &Clock, log: LogId, id: RequestId, outcome: Outcome, free: Option<u64>) {
        if let Some(log) = self.logs.iter_mut().find(|known| known.id == log) {
            outlet::completed(log, now, id, outcome, free);
        }
    }

    fn memory(&self) -> Figures {
        let mut figures = Figures::default();
        for SharedLog { store, groups, .. } in &self.logs {
            figures[Use::Unflushed] += store.log().unflushed();
            figures[Use::Caches] += store.cache.figures().bytes + groups.cached_bytes();
            figures[Use::Streams] += store.streams.memory_bytes();
            figures[Use::Held] += store.reads.held_bytes();
        }
        if let Some(jetstream) = &self.jetstream {
            jetstream.add_memory(&mut figures);
        }
        figures
    }

    fn rest(&mut self) {
        for (log, size) in self.logs.iter_mut().zip(&self.cache_sizes) {
            log.store.rest();
            log.groups.rest();
            if size.kept_until().is_none() {
                log.store.cache.clear();
            }
        }
        if let Some(streaming) = &mut self.streaming {
            streaming.rest();
        }
        if let Some(jetstream) = &mut self.jetstream {
            jetstream.rest();
        }
    }

    fn announce_shutdown(&mut self) {
        self.logs.iter_mut().for_each(|log| log.store.end_pull_requests());
        self.logs.iter_mut().for_each(|log| log.store.throttle_publishers_no_more());
        self.jetstream.iter_mut().for_each(JetStream::announce_shutdown);
    }

    fn stop(&mut self, now: &Clock) {
        (self.stops, self.exports) = (true, Exports::new());
        self.logs.iter_mut().for_each(|log| log.store.stop(now));
    }

    fn is_stopped(&self) -> bool {
        self.logs.iter().all(SharedLog::is_stopped)
    }

    #[cfg(test)]
    fn take_stores(&mut self) -> Vec<(LogId, crate::storage::store::Store)> {
        self.logs.drain(..).map(|log| (log.id, log.store)).collect()
    }

    fn snapshot(&mut self, now: &Clock, want: &Opaque) -> ServiceSnapshot {
        let details = want.get().map(|want| self.report(now, want).into()).unwrap_or_default();
        let name_of = |meta: &[u8]| jetstream::name_in_meta(meta).or_else(|| streaming::name_in_meta(meta));
        let aside = self.logs.iter().flat_map(|log| log.describe_aside(name_of));
        let is_clustered = self.jetstream.as_ref().is_none_or(JetStream::is_clustered)
            && self.streaming.as_ref().is_none_or(|streaming| streaming.node_id().is_some());
        let losses = self.losses.iter_mut().zip(&self.logs).filter_map(|(it, log)| it.fault(&log.store, is_clustered));
        let of_jetstream = self.jetstream.as_ref().and_then(JetStream::fault).map(str::to_owned);
        let others = losses.chain(of_jetstream).map(|text| Fault { text, is_disk_failure: false });
        let of_logs = self
            .logs
            .iter()
            .flat_map(|log| log.faults(now).map(|text| Fault { text, is_disk_failure: !log.lacks_only_space() }));
        ServiceSnapshot {
            faults: of_logs.chain(others).collect(),
            warnings: aside
                .chain(self.jetstream.iter().flat_map(JetStream::warnings))
                .chain(self.streaming.as_ref().and_then(|it| it.warning()))
                .chain(self.exports.tiers.warning(&self.logs))
                .collect(),
            details,
        }
    }
}

impl Persistence {
    pub(super) fn new(
        logs: Vec<SharedLog>,
        losses: Vec<Losses>,
        places: Arc<Places>,
        streaming: Option<Streaming>,
        jetstream: Option<JetStream>,
    ) -> Self {
        let cache_sizes = logs.iter().map(|log| CacheSize::new(log.store.cache.figures())).collect();
        Self {
            logs,
            losses,
            places,
            cache_sizes,
            caches_grow: false,
            budget: Arc::default(),
            streaming,
            jetstream,
            exports: Exports::new(),
            stops: false,
        }
    }

    /// `None` without JetStream, and once the stores have been told to stop.
    fn replicating<'a>(&'a mut self, now: &'a Clock, out: &'a mut Outbox) -> Option<Replicating<'a>> {
        let jetstream = self.jetstream.as_mut().filter(|_| !self.stops)?;
        Some(Replicating { env: ShardEnv { now, logs: &mut self.logs, out }, places: &self.places, jetstream })
    }

    fn report(&mut self, now: &Clock, want: &ServiceWant) -> ServiceReport {
        let streaming = self.streaming.as_ref().filter(|_| want.streaming);
        let jetstream = self.jetstream.as_mut().zip(want.jetstream.as_ref());
        let jetstream = jetstream.map(|(jetstream, want)| jetstream.snapshot(now, &mut self.logs, want));
        ServiceReport {
            logs: self.logs.iter().map(LogReport::new).collect(),
            node_fault: self.streaming.as_ref().filter(|_| want.node_fault).and_then(|it| it.fault(&self.logs)),
            streaming: streaming.map(|streaming| streaming.snapshot(now, &self.logs)),
            jetstream,
        }
    }
}
