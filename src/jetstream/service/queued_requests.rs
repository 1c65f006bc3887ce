//! The way of requests through the [queue](crate::jetstream::request_queue).

use super::JetStream;
use crate::base::clock::Clock;
use crate::base::work::WorkMeter;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::cluster::Mode;
use crate::jetstream::home::{Asker, Context, Kept, Request, StoreView, refuse};
use crate::jetstream::request_queue::{Target, Verdict, is_queued};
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
        match self.requests.admit(&self.server, request, work, target, out) {
            Verdict::Serve => {
                let meter = WorkMeter::start();
                self.serve(now, logs, place, request, out);
                self.requests.charge(passed.account, work + meter.spent());
            }
            Verdict::Queued => {}
            Verdict::Refuse => self.refuse(now, logs, place, request, &errors::TOO_MANY_REQUESTS, out),
        }
    }

    pub(super) fn serve_queued(&mut self, now: &Clock, logs: &mut [SharedLog], out: &mut Outbox) {
        self.forward_queued(out);
        self.requests.begin_turn();
        while let Some(queued) = self.requests.pop(out) {
            let request @ Request { call, passed, .. } = queued.waiting.request();
            let (place, of) = if let Target::Home(place, of) = queued.target { (place, of) } else { (0, None) };
            let is_led = |stream| self.homes[place].leads(passed.account, stream);
            if of.is_some_and(|of| logs[place].store.stream(of).is_none()) {
                self.refuse(now, logs, place, request, &errors::STREAM_NOT_FOUND, out);
            } else if self.server.membership.mode == Mode::Standalone || call.at_home_of().is_none_or(is_led) {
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
