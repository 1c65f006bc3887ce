//! Lets a store work, and hands what comes of it to the protocol that it concerns.

use crate::auth::AccountNo;
use crate::base::clock::Clock;
use crate::jetstream;
use crate::shard::service::{Interest, Outbox, OutboxPosition, Surroundings};
use crate::storage::consumer::{Delivery, Event, Target};
use crate::storage::log::{Durable, Message, Outcome, Pending, RequestId, StreamId};
use crate::storage::shared::SharedLog;
use crate::storage::store::{self, ConsumerKey, Next, Notice, Store, Takes};
use crate::storage::stream::Marked;
use crate::streaming;

/// Where the results of a store go: to the protocol that a consumer belongs to.
struct Outlet<'a> {
    streaming: Option<streaming::Outlet<'a>>,
    jetstream: Option<jetstream::Outlet<'a>>,
    interest: &'a mut dyn Interest,
    proof: &'a mut Option<Durable>,
    notices: Vec<Notice>,
    out: &'a mut Outbox,
    /// Deliveries end for this turn when `out` has so many bytes.
    out_max: usize,
    /// Where the output of the consumer at work begins.
    from: OutboxPosition,
    /// The consumer that had more to deliver then.
    interrupted: Option<ConsumerKey>,
}

/// Lets consumers deliver, and asks for what the log needs.
pub(super) fn turn(
    log: &mut SharedLog,
    now: &Clock,
    around: &mut Surroundings<'_>,
    streaming: Option<streaming::Outlet<'_>>,
    jetstream: Option<jetstream::Outlet<'_>>,
    out: &mut Outbox,
) -> Next {
    log.store.set_delivering(around.may_deliver);
    let SharedLog { store, proof, faults, requests, .. } = log;
    let interest = &mut *around.interest;
    let (out_max, from) = (out.bytes() + around.turn_bytes, out.position());
    let mut outlet =
        Outlet { streaming, jetstream, interest, proof, notices: Vec::new(), out, out_max, from, interrupted: None };
    let mut next = store.turn(now, &mut outlet, requests);
    let label = if outlet.streaming.is_some() { "STREAM" } else { "JetStream" };
    outlet.notices.iter().for_each(|notice| report(store, label, faults, notice));
    if let Some(consumer) = outlet.interrupted {
        store.wake_consumer(consumer);
        next.again = true;
    }
    next
}

/// Tells the store how a request for a file has ended.
pub(super) fn completed(log: &mut SharedLog, now: &Clock, id: RequestId, outcome: Outcome, free: Option<u64>) {
    if let Some(free) = free {
        log.store.set_free_space(free);
    }
    let SharedLog { store, proof, faults, .. } = log;
    // Deliveries are of the turn.
    let out = &mut Outbox::default();
    let (streaming, jetstream, interest, from) = (None, None, &mut Nobody, out.position());
    let mut outlet =
        Outlet { streaming, jetstream, interest, proof, notices: Vec::new(), out, out_max: 0, from, interrupted: None };
    store.completed(now, id, outcome, &mut outlet);
    outlet.notices.iter().for_each(|notice| report(store, "JetStream", faults, notice));
    debug_assert!(out.is_empty(), "nothing is delivered here");
}

/// Nobody is asked while a request for a file ends.
struct Nobody;

impl Interest for Nobody {
    fn is_wanted(&mut self, _: AccountNo, _: &[u8]) -> bool {
        false
    }
}

impl<'a> Outlet<'a> {
    /// The protocol of a stream, if it is JetStream.
    fn jetstream_of(&mut self, stream: StreamId) -> Option<&mut jetstream::Outlet<'a>> {
        let is_only = self.streaming.is_none();
        self.jetstream.as_mut().filter(|jetstream| is_only || jetstream.has(stream))
    }
}

impl store::Outlet for Outlet<'_> {
    fn is_full(&self) -> bool {
        self.out.bytes() >= self.out_max
    }

    fn can_hold(&mut self, consumer: ConsumerKey) -> bool {
        self.jetstream.as_mut().is_none_or(|jetstream| jetstream.can_hold(consumer))
    }

    fn may_grow(&self, consumer: ConsumerKey) -> bool {
        self.jetstream.as_ref().is_some_and(|jetstream| jetstream.may_grow(consumer))
    }

    fn takes(&mut self, consumer: ConsumerKey, to: Target) -> Takes {
        if self.is_full() {
            debug_assert!(self.interrupted.is_none_or(|other| other == consumer), "the store stops at a full outlet");
            self.interrupted = Some(consumer);
            return Takes::Later;
        }
        let is_only = self.streaming.is_none();
        match self.jetstream.as_mut().filter(|jetstream| is_only || jetstream.has_consumer(consumer)) {
            Some(jetstream) => jetstream.takes(self.interest, consumer, to),
            None => Takes::Now,
        }
    }

    fn deliver(&mut self, consumer: ConsumerKey, to: Target, message: &Message<'_>, delivery: &Delivery) {
        let is_only = self.streaming.is_none();
        if let Some(jetstream) = self.jetstream.as_mut().filter(|jetstream| is_only || jetstream.has_consumer(consumer))
        {
            jetstream.deliver(self.out, consumer, to, message, delivery);
        } else if let Some(streaming) = &mut self.streaming {
            streaming.deliver(self.out, consumer, to, message, delivery);
        }
    }

    fn event(&mut self, consumer: ConsumerKey, event: Event) {
        let is_only = self.streaming.is_none();
        if let Some(jetstream) = self.jetstream.as_mut().filter(|jetstream| is_only || jetstream.has_consumer(consumer))
        {
            jetstream.event(self.out, consumer, event);
        }
    }

    fn served(&mut self, consumer: ConsumerKey, pending: Pending, ledger_bytes: usize) {
        if let Some(jetstream) = &mut self.jetstream {
            let before = self.out.bytes();
            jetstream.served(self.out, self.from, consumer, pending, ledger_bytes);
            // What is held counts for this turn too.
            self.out_max = self.out_max.saturating_sub(before - self.out.bytes());
            self.from = self.out.position();
        }
    }

    fn flushed(&mut self, proof: &Durable) {
        *self.proof = Some(*proof);
    }

    fn marked(&mut self, stream: StreamId, marked: &Marked) {
        if let Some(jetstream) = self.jetstream_of(stream) {
            jetstream.marked(stream, marked);
        }
    }

    fn shrunk(&mut self, stream: StreamId) {
        if let Some(jetstream) = self.jetstream_of(stream) {
            jetstream.shrunk(stream);
        }
    }

    fn notice(&mut self, notice: &Notice) {
        self.notices.push(notice.clone());
    }
}

/// Logs a notice. Names come from the store, since a protocol may not know the streams that it does not lead.
fn report(store: &Store, label: &str, faults: &mut Vec<String>, notice: &Notice) {
    let about = |stream| {
        let meta = store.meta_before_aside(stream).unwrap_or_default();
        match (jetstream::KnownStream::decode(meta), streaming::channel_of(meta)) {
            (Some(known), _) => format!("JetStream: {notice} (stream {} > {})", known.account, known.config.name),
            (None, Some(channel)) => format!("STREAM: {notice} (channel {channel})"),
            (None, None) => format!("{label}: {notice}"),
        }
    };
    match notice {
        Notice::Faulted(_) => {
            tracing::error!("{label}: {notice}");
            faults.push(notice.to_string());
        }
        Notice::Healed => {
            tracing::warn!("{label}: {notice}");
            faults.clear();
        }
        Notice::Space { .. } | Notice::Replacing { .. } => tracing::warn!("{label}: {notice}"),
        Notice::Repaired { stream, .. }
        | Notice::Unrepaired { stream, .. }
        | Notice::Emptied { stream }
        | Notice::TailDropped { stream, .. } => {
            tracing::warn!("{}", about(*stream))
        }
        Notice::Damaged { stream, .. }
        | Notice::Lost { stream, .. }
        | Notice::Diverged { stream, .. }
        | Notice::UnknownEntry { stream, .. }
        | Notice::CommitLost { stream, .. } => {
            tracing::error!("{}", about(*stream));
        }
        Notice::ReadFailed { .. } | Notice::CutShort { .. } => {
            tracing::error!("{label}: {notice}")
        }
    }
}
