//! The way of requests through the [queue](crate::jetstream::request_queue).

use super::{JetStream, TakenRequest};
use crate::base::clock::Clock;
use crate::base::work::WorkMeter;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::subjects::Call;
use crate::jetstream::cluster::Mode;
use crate::jetstream::home::{Asker, Context, Kept, StoreView, refuse};
use crate::jetstream::request_queue::{Target, Verdict, work_of};
use crate::shard::service::Outbox;
use crate::storage::shared::SharedLog;

impl JetStream {
    /// Serves a request at once, or when its account has its next share.
    pub(super) fn serve_in_turn(
        &mut self,
        now: &Clock,
        logs: &mut [SharedLog],
        request: TakenRequest<'_>,
        out: &mut Outbox,
    ) {
        let TakenRequest { place, source, call, passed } = request;
        let Some(home) = self.homes.get(place) else { return };
        let of = || home.find(passed.account, call.at_home_of()?.as_bytes());
        let config = || match call {
            Call::ConsumerInfo { name, .. } => {
                logs[place].store.consumer_meta(home.find_consumer(of()?, name.as_bytes())?)
            }
            _ => logs[place].store.stream_meta(of()?),
        };
        let Some(work) = work_of(&call, || passed.payload.len() + config().map_or(0, <[u8]>::len)) else {
            return self.serve(now, logs, request, out);
        };
        let target = if call.at_home_of().is_some() { Target::Home(place, of()) } else { Target::Catalog };
        match self.requests.admit(&self.server, source, passed, work, target, out) {
            Verdict::Serve => {
                let meter = WorkMeter::start();
                self.serve(now, logs, request, out);
                self.requests.charge(passed.account, work + meter.spent());
            }
            Verdict::Queued => {}
            Verdict::Refuse => self.refuse(now, logs, request, &errors::TOO_MANY_REQUESTS, out),
        }
    }

    pub(super) fn serve_queued(&mut self, now: &Clock, logs: &mut [SharedLog], out: &mut Outbox) {
        self.forward_queued(out);
        self.requests.begin_turn();
        while let Some(queued) = self.requests.pop(out) {
            let (source, passed) = (queued.source, queued.passed());
            let call = Call::parse(passed.subject).expect("it was parsed before it was queued");
            let (place, of) = if let Target::Home(place, of) = queued.target { (place, of) } else { (0, None) };
            let request = TakenRequest { place, source, call, passed };
            let is_led = |stream| self.homes[place].leads(passed.account, stream);
            if of.is_some_and(|of| logs[place].store.stream(of).is_none()) {
                self.refuse(now, logs, request, &errors::STREAM_NOT_FOUND, out);
            } else if self.server.membership.mode == Mode::Standalone || call.at_home_of().is_none_or(is_led) {
                self.serve(now, logs, request, out);
            } else {
                self.refuse(now, logs, request, &errors::UNAVAILABLE, out);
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
                home.keep(&self.server, of, queued.source, || Kept::of_request(queued.source, queued.passed()));
            }
        }
    }

    fn refuse(
        &mut self,
        now: &Clock,
        logs: &mut [SharedLog],
        request: TakenRequest<'_>,
        error: &ApiError,
        out: &mut Outbox,
    ) {
        let TakenRequest { place, call, passed, .. } = request;
        self.server.accounts.count_request(passed.account);
        refuse(context!(self, now, logs[place], out), &Asker::of(passed.account, passed.reply, &call), error);
    }
}
