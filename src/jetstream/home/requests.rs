//! Gives a request about a stream to its handler: at once, or when its turn in the [backlog](super::backlog) has come.

use super::backlog::Waiting;
use super::consumers::pull::{Asked, status};
use super::leadership::LEADERSHIP_CHANGE;
use super::table::Streams;
use super::{Context, Home, Requester, refuse};
use crate::base::work::{self, WorkMeter};
use crate::jetstream::Server;
use crate::jetstream::api::document::{self, Document};
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::subjects::Call;
use crate::jetstream::catalog::CATALOG;
use crate::jetstream::relay::{Passed, RelayMessage};
use crate::jetstream::request_queue::{REQUEST_BYTES, work_of};
use crate::shard::service::Source;
use crate::storage::log::StreamId;
use crate::storage::store::{ConsumerKey, Store};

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

/// A handler has answered or will, unless it returns the error that its request is to be refused with.
pub(super) type Served = Result<(), ApiError>;

impl Request<'_> {
    pub(super) fn requester(&self) -> Requester {
        Requester::of(self.passed.account, self.passed.reply, &self.call)
    }

    /// Its body, read as strictly as the server does.
    pub(super) fn read<T: Document>(&self, server: &Server) -> Result<T, ApiError> {
        document::read(self.passed.payload, !server.options.is_lenient).map_err(ApiError::json)
    }

    /// The same for a body that may be left out.
    pub(super) fn read_optional<T: Document>(&self, server: &Server) -> Result<T, ApiError> {
        document::read(document::optional(self.passed.payload), !server.options.is_lenient).map_err(ApiError::json)
    }

    pub(super) fn has_body(&self) -> bool {
        !document::is_empty(self.passed.payload)
    }

    pub(super) fn stream(&self, streams: &Streams) -> Result<StreamId, ApiError> {
        streams.stream_of(self).ok_or(errors::STREAM_NOT_FOUND)
    }

    pub(super) fn consumer_name(&self) -> &str {
        self.call.consumer().expect("the handler is for requests that name a consumer")
    }

    pub(super) fn consumer(&self, streams: &Streams) -> Result<ConsumerKey, ApiError> {
        streams.find_consumer(self.stream(streams)?, self.consumer_name().as_bytes()).ok_or(errors::CONSUMER_NOT_FOUND)
    }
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
        let Passed { account, subject, reply, payload, .. } = passed;
        let served = match call {
            Call::StreamInfo(_) => self.asked_for_info(context, request),
            Call::PurgeStream(_) => self.asked_to_purge(context, request),
            Call::SnapshotStream(_) => self.asked_for_snapshot(context, request),
            Call::GetMessage(_) => self.asked_for_message(context, request),
            Call::DeleteMessage(_) => self.asked_to_delete(context, request),
            Call::StepDown { consumer, .. } => self.streams.step_down(context, request, consumer),
            Call::CreateConsumer { .. } | Call::CreateDurable { .. } => self.asked_for_consumer(context, request),
            Call::ConsumerNames(_) | Call::ConsumerList(_) => {
                self.consumer_handler().asked_for_consumers(context, request)
            }
            Call::ConsumerInfo { .. } => self.consumer_handler().asked_for_consumer_info(context, request),
            Call::DeleteConsumer { .. } => self.consumer_handler().asked_to_delete_consumer(context, request),
            Call::ResetConsumer { .. } => self.consumer_handler().asked_to_reset(context, request),
            Call::PauseConsumer { .. } => self.consumer_handler().asked_to_pause(context, request),
            Call::UnpinConsumer { .. } => self.consumer_handler().asked_to_unpin(context, request),
            Call::DirectGet { stream, subject: of } => {
                return match self.streams.direct_stream(account, stream, false) {
                    Some(stream) => self.asked_directly(context, source, request.requester(), stream, of, payload),
                    None if self.streams.stream_of(&request).is_some() => {
                        context.out.refuse(account, source, subject, reply)
                    }
                    None => {
                        context.out.relay(Some(CATALOG), source, |bytes| RelayMessage::Orphan(passed).encode(bytes))
                    }
                };
            }
            Call::Next { stream, name } => {
                return self.consumer_handler().pull(context, Asked::new(source, passed, stream, name));
            }
            other => unreachable!("{other:?} is for the catalog"),
        };
        if let Err(error) = served {
            self.agenda.answers.refuse(context, &request.requester(), &error);
        }
    }
}
