//! The way of requests through the [queue](crate::jetstream::request_queue).

use super::JetStream;
use crate::base::work::WorkMeter;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::subjects::Call;
use crate::jetstream::catalog::Command;
use crate::jetstream::cluster::Mode;
use crate::jetstream::home::{Context, Kept, Request, Requester, StoreView, refuse};
use crate::jetstream::request_queue::{Target, Verdict, is_queued};
use crate::jetstream::update_barriers::Clearance;
use crate::shard::service::{Outbox, ShardEnv};

/// A request that has waited so long waits for no further predecessor. Its client is about to give up.
const PREDECESSORS_NS: i64 = 3_000_000_000;

impl JetStream {
    /// Serves a request at once, or when its account has its next share.
    pub(super) fn serve_in_turn(&mut self, env: &mut ShardEnv<'_>, place: usize, request: Request<'_>) {
        let Request { call, passed, .. } = request;
        let Some(home) = self.homes.get(place).filter(|_| is_queued(&call)) else {
            return self.serve(env, place, request);
        };
        let work = home.streams.work_of(&env.logs[place].store, &request);
        let target =
            call.at_home_of().map_or(Target::Catalog, |_| Target::Home(place, home.streams.stream_of(&request)));
        match self.requests.admit(&self.server, request, work, target, env.out) {
            Verdict::Serve => {
                let meter = WorkMeter::start();
                self.serve_or_hold(env, place, request, Clearance::New);
                self.requests.charge(passed.account, work + meter.spent());
            }
            Verdict::Queued => {}
            Verdict::Refuse => self.refuse(env, place, request, &errors::TOO_MANY_REQUESTS),
        }
    }

    pub(super) fn serve_queued(&mut self, env: &mut ShardEnv<'_>) {
        self.forward_queued(env.out);
        self.requests.begin_turn(env.now.tick());
        while let Some(queued) = self.requests.pop(env.out) {
            let request @ Request { call, passed, .. } = queued.waiting.request();
            let (place, of) = if let Target::Home(place, of) = queued.target { (place, of) } else { (0, None) };
            let is_led = |stream| self.homes[place].leads(passed.account, stream);
            if of.is_some_and(|of| env.logs[place].store.stream(of).is_none()) {
                self.refuse(env, place, request, &errors::STREAM_NOT_FOUND);
            } else if self.server.membership.mode == Mode::Standalone || call.at_home_of().is_none_or(is_led) {
                self.serve_or_hold(env, place, request, queued.clearance);
            } else {
                self.refuse(env, place, request, &errors::UNAVAILABLE);
            }
        }
    }

    /// Serves a request whose turn has come, unless it needs a [barrier](crate::jetstream::update_barriers) first.
    fn serve_or_hold(&mut self, env: &mut ShardEnv<'_>, place: usize, request: Request<'_>, clearance: Clearance) {
        if let Some((cluster, account)) = self.cluster.as_ref().zip(self.server.accounts.get(request.passed.account))
            && let Some(number) = cluster.predecessor(env.now.time(), &account.name, &request)
        {
            if clearance == Clearance::Failed {
                self.refuse(env, place, request, &errors::UNAVAILABLE);
                return self.requests.release_after(&request);
            }
            let now = env.now.tick();
            let since = if let Clearance::Waited(since) = clearance { since } else { now };
            let id = self.requests.begin_barrier(now, &self.server, request, Clearance::Waited(since));
            if now - since >= PREDECESSORS_NS {
                // Those behind it have waited as long, and fail with it.
                return id.answer(env.out, false);
            }
            self.with_cluster(env, |cluster, context| cluster.await_predecessor(context, id, number));
            return;
        }
        match request.call {
            Call::UpdateStream(name) if clearance != Clearance::Passed && self.needs_barrier(name, &request) => {
                if clearance != Clearance::Failed {
                    return self.send_barrier(env, name, request);
                }
                self.refuse(env, place, request, &errors::UNAVAILABLE);
            }
            _ => self.serve(env, place, request),
        }
        if clearance != Clearance::New {
            self.requests.release_after(&request);
        }
    }

    fn needs_barrier(&self, name: &str, update: &Request<'_>) -> bool {
        let account = self.server.accounts.get(update.passed.account).filter(|account| account.limits.is_some());
        let Some(account) = account.map(|account| &*account.name) else { return false };
        let catalog = match self.server.membership.mode {
            Mode::Standalone => self.catalog.as_ref(),
            _ => self.cluster.as_ref().and_then(|cluster| cluster.catalog_for_barrier(&self.server, account, name)),
        };
        catalog.is_some_and(|catalog| catalog.gets_interest(account, name, update.passed.payload))
    }

    fn send_barrier(&mut self, env: &mut ShardEnv<'_>, name: &str, update: Request<'_>) {
        let id = self.requests.begin_barrier(env.now.tick(), &self.server, update, Clearance::Passed);
        if self.server.membership.mode == Mode::Standalone {
            let command = Command::Barrier { id, name: name.to_owned(), token: None, is_older: false };
            command.send(env.now.tick(), &self.server, &self.places, None, env.out);
        } else {
            self.with_cluster(env, |cluster, context| cluster.send_barrier(context, id, name, update.passed));
        }
    }

    /// Leaves the requests about streams that have just yielded to their next leaders, so that no handover waits for them.
    fn forward_queued(&mut self, out: &mut Outbox) {
        for (place, home) in self.homes.iter_mut().enumerate() {
            let yielded = home.forwarding.take_yielded();
            if yielded.is_empty() {
                continue;
            }
            let stream_of = |target| match target {
                Target::Home(at, of) => of.filter(|of| at == place && yielded.contains(of)),
                Target::Catalog => None,
            };
            for queued in self.requests.extract(|target| stream_of(target).is_some(), out) {
                let of = stream_of(queued.target).expect("it was taken out for that");
                let Request { source, passed, .. } = queued.waiting.request();
                home.forwarding.keep(&home.streams, &self.server, of, source, || Kept::of_request(source, passed));
            }
        }
    }

    fn refuse(&mut self, env: &mut ShardEnv<'_>, place: usize, request: Request<'_>, error: &ApiError) {
        let Request { call, passed, .. } = request;
        self.server.accounts.count_request(passed.account);
        refuse(context!(self, env, env.logs[place]), &Requester::of(passed.account, passed.reply, &call), error);
    }
}
