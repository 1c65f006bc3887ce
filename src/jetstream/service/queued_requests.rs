//! The way of requests through the [queue](crate::jetstream::request_queue).

use super::JetStream;
use crate::base::clock::Clock;
use crate::base::work::WorkMeter;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::subjects::Call;
use crate::jetstream::catalog::Command;
use crate::jetstream::cluster::Mode;
use crate::jetstream::home::{Asker, Context, Kept, Request, StoreView, refuse};
use crate::jetstream::request_queue::{Target, Verdict, is_queued};
use crate::jetstream::update_barriers::{self, BarrierId};
use crate::shard::service::Outbox;
use crate::storage::shared::SharedLog;

impl JetStream {
    /// Serves a request at once, or when its account has its next share.
    pub(super) fn serve_in_turn(
        &mut self,
        now: &Clock,
        logs: &mut [SharedLog],
        place: usize,
        request: Request<'_>,
        out: &mut Outbox,
    ) {
        let Request { call, passed, .. } = request;
        let Some(home) = self.homes.get(place).filter(|_| is_queued(&call)) else {
            return self.serve(now, logs, place, request, out);
        };
        let work = home.work_of(&logs[place].store, &request);
        let target = call.at_home_of().map_or(Target::Catalog, |_| Target::Home(place, home.stream_of(&request)));
        let updated = self.irreversibly_updated(&request, self.requests.has_any_of(passed.account));
        let barrier_deadline = updated.map(|_| now.tick() + update_barriers::TIMEOUT_NS);
        match self.requests.admit(&self.server, request, work, target, barrier_deadline, out) {
            Verdict::Serve => {
                let meter = WorkMeter::start();
                self.serve(now, logs, place, request, out);
                self.requests.charge(passed.account, work + meter.spent());
            }
            Verdict::Queued => {}
            Verdict::Barrier(id) => self.send_barrier(now, logs, id, updated.expect("it has asked for one"), out),
            Verdict::Refuse => self.refuse(now, logs, place, request, &errors::TOO_MANY_REQUESTS, out),
        }
    }

    /// The stream of an update that needs a [barrier](update_barriers). Other updates `may_intervene`.
    fn irreversibly_updated<'a>(&self, request: &Request<'a>, may_intervene: bool) -> Option<&'a str> {
        let Call::UpdateStream(name) = request.call else { return None };
        let account = &self.server.accounts.get(request.passed.account)?.name;
        let catalog = match self.server.membership.mode {
            Mode::Standalone => self.catalog.as_ref()?,
            _ => self.cluster.as_ref()?.catalog()?,
        };
        catalog.is_irreversible(account, name, request.passed.payload, may_intervene).then_some(name)
    }

    fn send_barrier(&mut self, now: &Clock, logs: &mut [SharedLog], id: BarrierId, name: &str, out: &mut Outbox) {
        if self.server.membership.mode == Mode::Standalone {
            let command = Command::Barrier { id, name: name.to_owned(), is_older: false };
            command.send(now.tick(), &self.server, &self.places, None, out);
        } else {
            self.with_cluster(now, logs, out, |cluster, desk| cluster.send_barrier(desk, id, name));
        }
    }

    pub(super) fn serve_queued(&mut self, now: &Clock, logs: &mut [SharedLog], out: &mut Outbox) {
        self.forward_queued(out);
        self.requests.begin_turn(now.tick());
        while let Some(queued) = self.requests.pop(out) {
            let request @ Request { call, passed, .. } = queued.waiting.request();
            let (place, of) = if let Target::Home(place, of) = queued.target { (place, of) } else { (0, None) };
            let is_led = |stream| self.homes[place].leads(passed.account, stream);
            let is_answered_here =
                self.server.membership.mode == Mode::Standalone || call.at_home_of().is_none_or(is_led);
            let is_unsafe = queued.has_failed_barrier && self.irreversibly_updated(&request, false).is_some();
            if of.is_some_and(|of| logs[place].store.stream(of).is_none()) {
                self.refuse(now, logs, place, request, &errors::STREAM_NOT_FOUND, out);
            } else if is_answered_here && !is_unsafe {
                self.serve(now, logs, place, request, out);
            } else {
                self.refuse(now, logs, place, request, &errors::UNAVAILABLE, out);
            }
        }
    }

    /// Leaves the requests about streams that have just yielded to their next leaders, so that no handover waits for them.
    fn forward_queued(&mut self, out: &mut Outbox) {
        for (place, home) in self.homes.iter_mut().enumerate() {
            let yielded = home.take_yielded();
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
                home.keep(&self.server, of, source, || Kept::of_request(source, passed));
            }
        }
    }

    fn refuse(
        &mut self,
        now: &Clock,
        logs: &mut [SharedLog],
        place: usize,
        request: Request<'_>,
        error: &ApiError,
        out: &mut Outbox,
    ) {
        let Request { call, passed, .. } = request;
        self.server.accounts.count_request(passed.account);
        refuse(context!(self, now, logs[place], out), &Asker::of(passed.account, passed.reply, &call), error);
    }
}
