//! Stored messages that are published again under another subject, when they are flushed.

use std::sync::atomic::Ordering::Relaxed;

use super::Writer;
use super::circles::{has_too_many_hops, hops};
use crate::auth::accounts::mapping::Mappings;
use crate::base::clock::Time;
use crate::base::subject::is_valid_subscription;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::headers;
use crate::jetstream::home::Context;
use crate::shard::service::Letter;
use crate::storage::log::{Pending, StreamId};
use crate::storage::stream::{Marked, SUBJECT_BYTES_MAX};

/// How a stream does it.
#[derive(Debug)]
pub(in crate::jetstream::home) struct Republisher {
    mappings: Mappings,
    headers_only: bool,
}

/// A message that was stored.
#[derive(Clone, Copy, Debug)]
pub(in crate::jetstream::home) struct Stored<'a> {
    pub(in crate::jetstream::home) subject: &'a [u8],
    pub(in crate::jetstream::home) headers: &'a [u8],
    pub(in crate::jetstream::home) payload: &'a [u8],
    pub(in crate::jetstream::home) seq: u64,
    pub(in crate::jetstream::home) time: Time,
    /// The message of its subject before it; 0 if there was none.
    pub(in crate::jetstream::home) before: u64,
}

impl Republisher {
    pub(in crate::jetstream::home) fn new(config: &StreamConfig) -> Option<Box<Self>> {
        let headers_only = config.republish.as_ref()?.headers_only;
        let mappings = config.republish_mappings();
        (!mappings.is_empty()).then(|| Box::new(Self { mappings, headers_only }))
    }
}

impl Writer<'_> {
    /// The same for a marker, which the engine has made.
    pub(in crate::jetstream::home) fn republish_marker(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        marked: &Marked,
    ) {
        let Some(stream) = context.store.draft(of) else { return };
        let after = context.store.pending_of(of, marked.seq);
        let headers = stream.config().marker.as_ref().map(|marker| marker.headers.clone()).unwrap_or_default();
        let Marked { ref subject, seq, before, time } = *marked;
        let stored = Stored { subject, headers: headers.as_bytes(), payload: b"", seq, time, before };
        self.republish(context, of, after, &stored);
    }

    /// Publishes a stored message again when `after` is flushed, if the stream does so.
    pub(super) fn republish(&mut self, context: &mut Context<'_>, of: StreamId, after: Pending, stored: &Stored<'_>) {
        let Some(entry) = self.streams.get(of) else { return };
        let Some((republisher, account)) = entry.republisher.as_ref().zip(entry.account) else { return };
        let Stored { subject, headers, payload, seq, time, before } = *stored;
        let Some(to) = republisher.mappings.map(subject, &mut |below| context.random.u32(..below)) else { return };
        let (now, name, circles) = (context.now.tick(), &entry.config.name, &mut self.publishing.circles);
        let is_valid = to.len() <= SUBJECT_BYTES_MAX && is_valid_subscription(&to);
        let hops = hops(headers);
        let ways = if hops > 0 { context.server.accounts.most_ways(account, &to) } else { 1 };
        if !is_valid || has_too_many_hops(hops, ways) && !circles.admits(now, of, stored, ways) {
            if let Some(load) = context.server.accounts.load(account) {
                load.dropped_republishes.fetch_add(1, Relaxed);
            }
            if circles.may_warn(now) {
                let why =
                    if is_valid { "they seem to go in a circle" } else { "their subjects are invalid or too long" };
                tracing::warn!("Stream '{} > {name}' does not republish some messages: {why}", entry.account_name);
            }
            return;
        }
        let mut more = format!("Nats-Last-Sequence: {before}\r\n");
        let mut payload = payload;
        if republisher.headers_only {
            more.push_str(&format!("Nats-Msg-Size: {}\r\n", payload.len()));
            payload = b"";
        }
        let headers = headers::located(headers, &entry.config.name, subject, seq, time, &more);
        self.agenda.answers.push_message(context, of, after, &Letter::publication(account, &to), &headers, payload);
    }
}
