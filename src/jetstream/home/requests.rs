//! Gives a request about a stream to its handler: at once, or when its turn in the [backlog](super::backlog) has come.

use super::backlog::Waiting;
use super::consumers::pull::{Asked, status};
use super::leadership::LEADERSHIP_CHANGE;
use super::table::Streams;
use super::{Context, Home, Requester, refuse};
use crate::base::work::{self, WorkMeter};
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::subjects::Call;
use crate::jetstream::catalog::CATALOG;
use crate::jetstream::relay::{Passed, RelayMessage};
use crate::jetstream::request_queue::{REQUEST_BYTES, work_of};
use crate::shard::service::Source;
use crate::storage::log::StreamId;
use crate::storage::store::{Barrier, Store};

/// A request of the API, with what its subject says.
#[derive(Clone, Copy, Debug)]
pub(in crate::jetstream) struct Request<'a> {
    pub(in crate::jetstream) source: Source,
    pub(in crate::jetstream) call: Call<'a>,
    pub(in crate::jetstream) passed: Passed<'a>,
}

#[derive(Debug)]
pub(in crate::jetstream) struct WaitingRequest {
    pub(super) source: Source,
    pub(super) is_about_consumer: bool,
    /// As it is relayed.
    encoded: Vec<u8>,
}

impl WaitingRequest {
    pub(in crate::jetstream) fn new(request: Request<'_>) -> Self {
        let mut encoded = Vec::new();
        RelayMessage::Request(request.passed).encode(&mut encoded);
        let is_about_consumer =
            request.call.consumer().is_some() || matches!(request.call, Call::CreateConsumer { .. });
        Self { source: request.source, is_about_consumer, encoded }
    }

    pub(in crate::jetstream) fn request(&self) -> Request<'_> {
        let Some(RelayMessage::Request(passed)) = RelayMessage::decode(&self.encoded) else {
            unreachable!("a request was encoded")
        };
        Request { source: self.source, call: Call::parse(passed.subject).expect("it was parsed before"), passed }
    }

    pub(in crate::jetstream) fn bytes(&self) -> usize {
        REQUEST_BYTES + self.encoded.len()
    }

    pub(super) fn refuse(&self, context: &mut Context<'_>, error: &ApiError) {
        let Request { source, call, passed: Passed { account, subject, reply, .. } } = self.request();
        if !call.is_for_messages() {
            refuse(context, &Requester::of(account, reply, &call), error);
        } else if *error == errors::STREAM_NOT_FOUND {
            context.out.refuse(account, source, subject, reply);
        } else {
            let line = if *error == errors::UNAVAILABLE { LEADERSHIP_CHANGE } else { "429 Too Many Requests" };
            status(context.out, account, reply, line, "");
        }
    }
}

impl Streams {
    /// An estimate of what a request takes beyond the work that its handler counts.
    pub(in crate::jetstream) fn work_of(&self, store: &Store, request: &Request<'_>) -> u64 {
        let config = self.stream_of(request).and_then(|of| match request.call {
            Call::StreamInfo(_) => store.stream_meta(of),
            Call::Next { .. } => None,
            call => store.consumer_meta(self.find_consumer(of, call.consumer()?.as_bytes())?),
        });
        work_of(&request.call, request.passed.payload.len() + config.map_or(0, <[u8]>::len))
    }
}

impl Home {
    /// Takes a request that [names a stream](Call::at_home_of).
    pub(in crate::jetstream) fn request(&mut self, context: &mut Context<'_>, request: Request<'_>) {
        let is_change = request.call.is_change();
        let may_wait = (is_change || !self.backlogs.is_empty()) && !matches!(request.call, Call::StepDown { .. });
        let Some(of) = may_wait.then(|| self.streams.stream_of(&request)).flatten() else {
            return self.serve_request(context, request);
        };
        // A read need not show publishes that are not acknowledged, nor the changes of others.
        let backlog = &self.streams[of].intake.backlog;
        if backlog.has_request_of(request.source)
            || is_change && (!backlog.is_empty() || self.backlogs.budget.is_spent())
        {
            self.keep_waiting(context, of, request.source, Waiting::Request(WaitingRequest::new(request)));
        } else if is_change {
            self.serve_metered(context, of, request);
        } else {
            self.serve_request(context, request);
        }
    }

    pub(super) fn serve_metered(&mut self, context: &mut Context<'_>, of: StreamId, request: Request<'_>) {
        let meter = WorkMeter::start();
        work::count(self.streams.work_of(&context.store, &request));
        self.serve_request(context, request);
        self.backlogs.budget.charge(of, meter);
    }

    fn serve_request(&mut self, context: &mut Context<'_>, request: Request<'_>) {
        if self.scans.keep_behind_creation(&self.streams, request) {
            return;
        }
        let Request { source, call, passed } = request;
        let Passed { account, subject, reply, headers, payload, .. } = passed;
        let requester = Requester::of(account, reply, &call);
        match call {
            Call::StreamInfo(stream) => {
                self.asked_for_info(context, source, requester, stream, passed.cluster, payload)
            }
            Call::PurgeStream(stream) => self.asked_to_purge(context, source, requester, stream, payload),
            Call::SnapshotStream(stream) => self.asked_for_snapshot(context, requester, stream, payload),
            Call::GetMessage(stream) => self.asked_for_message(context, source, requester, stream, payload),
            Call::DeleteMessage(stream) => self.asked_to_delete(context, &requester, stream, payload),
            Call::DirectGet { stream, subject: of } => match self.streams.direct_stream(account, stream, false) {
                Some(stream) => self.asked_directly(context, source, requester, stream, of, payload),
                None if self.streams.find(account, stream.as_bytes()).is_some() => {
                    context.out.refuse(account, source, subject, reply);
                }
                None => context.out.relay(Some(CATALOG), source, |bytes| RelayMessage::Orphan(passed).encode(bytes)),
            },
            Call::CreateConsumer { .. } | Call::CreateDurable { .. } => {
                self.asked_for_consumer(context, &requester, request)
            }
            Call::ConsumerNames(stream) => {
                self.consumer_handler().asked_for_consumers(context, requester, stream, payload, true)
            }
            Call::ConsumerList(stream) => {
                self.consumer_handler().asked_for_consumers(context, requester, stream, payload, false)
            }
            Call::ConsumerInfo { stream, name } => {
                self.consumer_handler().asked_for_consumer_info(context, requester, stream, name, payload);
            }
            Call::DeleteConsumer { stream, name } => {
                self.consumer_handler().asked_to_delete_consumer(context, &requester, stream, name, payload);
            }
            Call::ResetConsumer { stream, name } => {
                self.consumer_handler().asked_to_reset(context, requester, stream, name, headers, payload)
            }
            Call::PauseConsumer { stream, name } => {
                self.consumer_handler().asked_to_pause(context, &requester, stream, name, payload)
            }
            Call::UnpinConsumer { stream, name } => {
                self.consumer_handler().asked_to_unpin(context, &requester, stream, name, payload)
            }
            Call::StepDown { stream, consumer } => {
                self.asked_to_step_down(context, &requester, stream, consumer, payload)
            }
            Call::Next { stream, name } => {
                let (subject, reply, body) = (subject.into(), requester.reply, payload.into());
                let (stream, consumer, path) = (stream.into(), name.into(), passed.return_path());
                self.consumer_handler().pull(
                    context,
                    Asked {
                        account,
                        source,
                        subject,
                        reply,
                        path,
                        stream,
                        consumer,
                        body,
                        has_room: false,
                        barrier: Barrier::default(),
                    },
                );
            }
            other => unreachable!("{other:?} is for the catalog"),
        }
    }
}
