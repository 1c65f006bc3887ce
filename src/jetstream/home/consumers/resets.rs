//! Consumers that begin again, at a message or behind what is acknowledged.

use serde::Serialize;

use super::{ConsumerHandler, copiers, info_of, shown};
use crate::jetstream::api::answers::ConsumerInfo;
use crate::jetstream::api::config::consumer::DeliverPolicy;
use crate::jetstream::api::config::origins::IDENTITY_HEADER;
use crate::jetstream::api::document;
use crate::jetstream::api::errors::ApiError;
use crate::jetstream::api::requests::ResetRequest;
use crate::jetstream::home::requests::{Request, Served};
use crate::jetstream::home::{Context, Requester, Task};
use crate::storage::log::Pending;
use crate::storage::store::{Bisection, ConsumerKey};
use crate::wire::headers::header_value;

/// A reset that is asked for, or done and not answered yet.
#[derive(Debug)]
pub(in crate::jetstream::home) struct Reset {
    requester: Requester,
    pub(in crate::jetstream::home) key: ConsumerKey,
    /// Where it begins; 0 for behind what is acknowledged.
    seq: u64,
    /// The answer names the identity of the stream.
    names_identity: bool,
    /// Of the search for its start time.
    bisection: Bisection,
    /// It is done; the answer waits for this.
    done: Option<Pending>,
}

#[derive(Serialize)]
struct ResetAnswer<'a> {
    #[serde(flatten)]
    info: ConsumerInfo<'a>,
    reset_seq: u64,
}

impl ConsumerHandler<'_> {
    /// A request to let a consumer begin again. Nobody answers for one that does not exist.
    pub(in crate::jetstream::home) fn asked_to_reset(&mut self, context: &mut Context<'_>, raw: Request<'_>) -> Served {
        let Ok(key) = raw.consumer(self.streams) else { return Ok(()) };
        let ResetRequest { seq } = document::read(raw.passed.payload, false).map_err(ApiError::json)?;
        let (requester, names_identity) =
            (raw.requester(), header_value(raw.passed.headers, IDENTITY_HEADER).is_some());
        let reset = Reset { requester, key, seq, names_identity, bisection: Bisection::default(), done: None };
        self.go_on_resetting(context, Box::new(reset));
        Ok(())
    }

    /// Resets a consumer if it is known whether it may be, and answers when its messages are counted.
    pub(in crate::jetstream::home) fn go_on_resetting(&mut self, context: &mut Context<'_>, mut reset: Box<Reset>) {
        let key = reset.key;
        let Some(entry) = self.consumers.entries.get(&key) else { return };
        if reset.done.is_none() {
            let config = &entry.config;
            let problem = match config.deliver_policy {
                _ if reset.seq == 0 => None,
                DeliverPolicy::All => None,
                DeliverPolicy::ByStartSequence => (reset.seq < config.opt_start_seq).then_some("below start seq"),
                DeliverPolicy::ByStartTime => {
                    let time = config.opt_start_time.0.unwrap_or(0);
                    match context.store.first_since(key.stream, time, &mut reset.bisection) {
                        Some(first) => (reset.seq < first).then_some("below start time"),
                        None => return self.agenda.tasks.push(Task::Reset(reset)),
                    }
                }
                DeliverPolicy::Last | DeliverPolicy::New | DeliverPolicy::LastPerSubject => Some("not allowed"),
            };
            if let Some(problem) = problem {
                return self.agenda.answers.refuse(context, &reset.requester, &ApiError::reset(problem));
            }
            if reset.seq == 0 {
                let floor = context.store.consumer(key).map_or(0, |consumer| consumer.info().ack_floor.stream_seq);
                reset.seq = floor + 1;
            }
            reset.done = Some(self.consumers.reset(context, key, reset.seq));
        }
        if !context.store.is_counted(key) {
            return self.agenda.tasks.push(Task::Reset(reset));
        }
        let pending = reset.done.unwrap_or(Pending::NONE);
        let entry = &self.consumers.entries[&key];
        let config = shown(self.consumers.queues.shown(context, key, &entry.config));
        let Some(info) = info_of(context, key, entry, &config) else { return };
        let answer = ResetAnswer { info, reset_seq: reset.seq };
        let stream = &self.streams[key.stream];
        let headers = if reset.names_identity { copiers::identity_headers(stream) } else { Vec::new() };
        self.agenda.answers.answer_with(context, key.stream, pending, &reset.requester, &headers, &answer);
        self.consumers.let_deliver_after(context, &mut self.agenda.tasks, key, pending);
    }
}
