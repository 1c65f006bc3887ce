//! Lets a store work, and hands what comes of it to the protocol that it concerns.

use crate::auth::AccountNo;
use crate::base::clock::Clock;
use crate::io::disk::layout::directory_of;
use crate::jetstream;
use crate::shard::service::{Interest, Outbox, OutboxPosition, Surroundings};
use crate::storage::consumer::{Delivery, Event, Target};
use crate::storage::log::{Durable, Message, Outcome, Pending, RequestId, StreamId};
use crate::storage::shared::SharedLog;
use crate::storage::store::{self, ConsumerKey, Next, Notice, Store, Takes};
use crate::storage::stream::Marked;
use crate::streaming;

/// The remedy for damage whose extent is not known.
pub(super) const VERIFY: &str = "to list all damage, stop the server and run `leat store verify`";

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
        store.streams.wake_consumer(consumer);
        next.again = true;
    }
    next
}

/// Lets waiting consumers take the messages that are about to be proposed. What they deliver is held until the commit.
pub(super) fn deliver_ahead(
    log: &mut SharedLog,
    now: &Clock,
    around: &mut Surroundings<'_>,
    jetstream: jetstream::Outlet<'_>,
    out: &mut Outbox,
) {
    log.store.set_delivering(around.may_deliver);
    let SharedLog { store, proof, .. } = log;
    let (streaming, jetstream, interest) = (None, Some(jetstream), &mut *around.interest);
    let (out_max, from) = (out.bytes() + around.turn_bytes, out.position());
    let mut outlet =
        Outlet { streaming, jetstream, interest, proof, notices: Vec::new(), out, out_max, from, interrupted: None };
    store.deliver_ahead(now, &mut outlet);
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
        self.deliver_run(consumer, to, (*message, *delivery), std::iter::empty());
    }

    fn deliver_run<'m>(
        &mut self,
        consumer: ConsumerKey,
        to: Target,
        first: (Message<'m>, Delivery),
        mut more: impl Iterator<Item = (Message<'m>, Delivery)>,
    ) {
        let is_only = self.streaming.is_none();
        if let Some(jetstream) = self.jetstream.as_mut().filter(|jetstream| is_only || jetstream.has_consumer(consumer))
        {
            jetstream.deliver(self.out, self.out_max, consumer, to, first, more);
        } else if let Some(streaming) = &mut self.streaming {
            let mut next = Some(first);
            while let Some((message, delivery)) = next {
                streaming.deliver(self.out, consumer, to, &message, &delivery);
                next = if self.out.bytes() < self.out_max { more.next() } else { None };
            }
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

/// What operators call a stream. Names come from the store, since a protocol may not know the streams that it does not lead.
pub(super) fn stream_name(store: &Store, stream: StreamId) -> String {
    let meta = store.meta_before_aside(stream).unwrap_or_default();
    jetstream::name_in_meta(meta)
        .or_else(|| streaming::channel_of(meta).map(|channel| format!("channel {channel:?}")))
        .unwrap_or_else(|| format!("stream {}", stream.get()))
}

/// Logs a notice with the directory of its log.
fn report(store: &Store, label: &str, faults: &mut Vec<String>, notice: &Notice) {
    let label = match notice.stream().and_then(|stream| store.meta_before_aside(stream)) {
        Some(meta) if jetstream::name_in_meta(meta).is_some() => "JetStream",
        Some(meta) if streaming::channel_of(meta).is_some() => "STREAM",
        _ => label,
    };
    let (text, log) = (notice.describe(|stream| stream_name(store, stream)), directory_of(store.log().id()));
    let line = format!("{label}: {text} ({log})");
    match notice {
        Notice::Faulted(_) => {
            tracing::error!("{line}; check the disk and its free space");
            faults.push(notice.to_string());
        }
        Notice::Healed => {
            tracing::warn!("{line}");
            faults.clear();
        }
        Notice::Space { full: true } => tracing::warn!("{line}; free disk space, or purge streams"),
        Notice::Replacing { .. } => tracing::warn!("{line}; check the disk"),
        Notice::Unrepaired { .. } => tracing::warn!("{line}; start its offline replicas, and check free disk space"),
        Notice::Space { full: false }
        | Notice::Repaired { .. }
        | Notice::Emptied { .. }
        | Notice::TailDropped { .. } => tracing::warn!("{line}"),
        Notice::Damaged { stream, .. } if store.replica(*stream).is_some() => {
            tracing::error!("{line}; a repair from other replicas is attempted; check the disk")
        }
        Notice::Damaged { .. } => tracing::error!("{line}; consumers skip them; {VERIFY}"),
        Notice::Lost { .. } => tracing::error!("{line}; publish them again, and check the disks"),
        Notice::CommitLost { .. } => {
            tracing::error!("{line}; delete the stream, or accept the loss as `leat manual replication` describes")
        }
        Notice::Diverged { .. } | Notice::UnknownEntry { .. } => tracing::error!("{line}"),
        Notice::ReadFailed { .. } => tracing::error!("{line}; reads of its messages fail; check the file and the disk"),
        Notice::CutShort { .. } => tracing::error!("{line}; {VERIFY}"),
    }
}
