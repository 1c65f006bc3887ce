//! From the engines to clients: deliveries, and what becomes of requests and messages.

use super::Consumers;
use super::pull::ended;
use crate::base::clock::Clock;
use crate::jetstream::Server;
use crate::jetstream::advisories::ConsumerEvent;
use crate::jetstream::api::headers;
use crate::jetstream::home::{Home, Timer};
use crate::shard::service::{Interest, Letter, Outbox, OutboxPosition};
use crate::storage::consumer::{Delivery, Event, Target, TerminatedBy};
use crate::storage::log::{Message, Pending};
use crate::storage::store::{ConsumerKey, Takes};
use crate::storage::stream::Marked;

/// Takes what a store gives out for JetStream.
pub(crate) struct Outlet<'a> {
    pub(in crate::jetstream) home: &'a mut Home,
    pub(in crate::jetstream) now: &'a Clock,
    pub(in crate::jetstream) server: &'a Server,
    pub(in crate::jetstream) random: &'a mut fastrand::Rng,
}

impl Outlet<'_> {
    /// Whether a stream is one of JetStream.
    pub(crate) fn has(&self, stream: crate::storage::log::StreamId) -> bool {
        self.home.streams.contains(stream) || self.home.streams.assignments.contains(stream)
    }

    /// Whether a consumer is one of JetStream: a channel has those of NATS Streaming beside.
    pub(crate) fn has_consumer(&self, consumer: ConsumerKey) -> bool {
        let entry = self.home.streams.get(consumer.stream);
        entry.is_some_and(|entry| !entry.is_channel || self.home.consumers.entries.contains_key(&consumer))
    }

    /// A marker has been stored.
    pub(crate) fn marked(&mut self, stream: crate::storage::log::StreamId, marked: &Marked) {
        self.home.streams.note_growth(stream);
        if self.home.streams.get(stream).is_some_and(|entry| entry.republisher.is_some()) {
            self.home.agenda.marked.push((stream, marked.clone()));
        }
    }

    /// A stream needs less room than before, or a follower has changed.
    pub(crate) fn shrunk(&mut self, stream: crate::storage::log::StreamId) {
        self.home.streams.note_growth(stream);
    }

    /// Whether there is room to hold the deliveries of a consumer.
    pub(crate) fn can_hold(&mut self, consumer: ConsumerKey) -> bool {
        self.home.consumers.held.admits(self.now.tick(), consumer)
    }

    /// Whether the account of a consumer has memory left.
    pub(crate) fn may_grow(&self, consumer: ConsumerKey) -> bool {
        self.home.consumers.entries.get(&consumer).is_some_and(|entry| self.server.has_room_to_grow(entry.account))
    }

    /// Whether a receiver can take a message.
    pub(crate) fn takes(&mut self, interest: &mut dyn Interest, consumer: ConsumerKey, to: Target) -> Takes {
        // A plain stream in a handover hears no acknowledgements, and in memory its deliveries are not held.
        if self.home.consumers.held.is_draining(consumer.stream)
            && self.home.streams.get(consumer.stream).is_some_and(|it| !it.is_replica)
        {
            return Takes::Later;
        }
        let turn = self.home.consumers.turn;
        let Some(entry) = self.home.consumers.entries.get_mut(&consumer) else { return Takes::Later };
        entry.held_until.take_if(|until| *until <= self.now.tick());
        if entry.held_until.is_some() || self.home.pacing.holds(&mut entry.receivers, consumer) {
            return Takes::Later;
        }
        match to {
            Target::Member(_) => {
                let flow = entry.push.as_ref().and_then(|push| push.flow_control.as_ref());
                if flow.is_none_or(|flow| flow.has_room()) { Takes::Now } else { Takes::Later }
            }
            Target::Request(id) => {
                let Some(inbox) = entry.requests.get_mut(&id.0) else { return Takes::Never };
                if inbox.heard_in == turn {
                    return Takes::Now;
                }
                if self.home.pacing.pauses(inbox.client, consumer) {
                    return Takes::Later;
                }
                if inbox.is_reachable(interest, entry.account, self.now.tick()) {
                    inbox.heard_in = turn;
                    return Takes::Now;
                }
                entry.requests.remove(&id.0);
                Takes::Never
            }
        }
    }

    /// Sends a message to whoever it is for, and `more` until `out` has `out_max` bytes or flow control steps in.
    pub(crate) fn deliver<'m>(
        &mut self,
        out: &mut Outbox,
        out_max: usize,
        consumer: ConsumerKey,
        to: Target,
        (mut message, mut delivery): (Message<'m>, Delivery),
        mut more: impl Iterator<Item = (Message<'m>, Delivery)>,
    ) {
        let Consumers { entries, reply, held, .. } = &mut self.home.consumers;
        let Some(entry) = entries.get_mut(&consumer) else { return };
        let now = self.now.tick();
        match (to, &mut entry.push) {
            (Target::Request(id), _) => {
                let Some(inbox) = entry.requests.get_mut(&id.0) else { return };
                inbox.active_at = now;
            }
            (Target::Member(_), Some(push)) => push.active_at = now,
            (Target::Member(_), None) => return,
        }
        let pin = entry.pinned(self.now, self.random).map(|(id, is_new)| (id.to_owned(), is_new));
        if let Some((_, true)) = pin {
            self.home.agenda.timers.insert((now + entry.config.priority_timeout, Timer::Pin(consumer)));
            let account_name = self.home.streams.get(consumer.stream).map_or("", |stream| &*stream.account_name);
            entry.tell_of_pin(self.now, self.server, out, account_name);
        }
        let mut held_seqs = entry.commits_deliveries.then(|| held.seqs_of(entry, consumer, to));
        let config = &*entry.config;
        let letter = match to {
            Target::Request(id) => Letter::to(entry.account, &entry.requests[&id.0].reply),
            Target::Member(_) => Letter {
                group: config.deliver_group.as_bytes(),
                ..Letter::publication(entry.account, config.deliver_subject.as_bytes())
            },
        };
        let mut run = out.deliveries(Letter { flow: entry.flow, ..letter });
        let mut flow = entry.push.as_mut().and_then(|push| push.flow_control.as_mut());
        reply.set_head(&entry.ack_head);
        loop {
            let mut altered = config.headers_only.then(|| with_size(&message));
            let payload = if altered.is_some() { b"" } else { message.payload };
            if let Some((id, _)) = &pin {
                altered = Some(headers::with_field(altered.as_deref().unwrap_or(message.headers), "Nats-Pin-Id", id));
            }
            let headers = altered.as_deref().unwrap_or(message.headers);
            let Delivery { consumer_seq, deliveries, num_pending } = delivery;
            let reply =
                reply.with([deliveries.into(), message.seq, consumer_seq, message.time.unsigned_abs(), num_pending]);
            run.push(message.subject, reply, headers, payload);
            if let Some(seqs) = &mut held_seqs {
                seqs.push(message.seq);
            }
            let sent = (message.subject.len() + reply.len() + headers.len() + payload.len()) as u64;
            if flow.as_mut().is_some_and(|flow| flow.sent(sent, config.sourcing && num_pending == 0)) {
                return entry.ask_for_flow(out, self.random);
            }
            if run.outbox_bytes() >= out_max || flow.as_ref().is_some_and(|flow| !flow.has_room()) {
                return;
            }
            let Some(next) = more.next() else { return };
            (message, delivery) = next;
        }
    }

    /// A consumer has put all that it has in this turn into `out`, from a position on.
    pub(crate) fn served(
        &mut self,
        out: &mut Outbox,
        from: OutboxPosition,
        consumer: ConsumerKey,
        pending: Pending,
        ledger_bytes: usize,
    ) {
        let Consumers { entries, held, pulls, .. } = &mut self.home.consumers;
        let Some(entry) = entries.get_mut(&consumer) else { return };
        entry.ledger_memory.set(ledger_bytes, || self.server.accounts.load(entry.account));
        if !pending.is_none() {
            entry.last_batch = held.open_batch(self.now.tick(), consumer.stream, pending);
            if !pending.is_of_group() {
                self.home.agenda.answers.deliveries.get_or_insert(pending);
            }
        }
        held.hold((consumer.stream, entry.last_batch), out, from);
        pulls.touch(self.now.tick(), consumer);
    }

    /// Something has happened to a consumer.
    pub(crate) fn event(&mut self, out: &mut Outbox, consumer: ConsumerKey, event: Event) {
        let Some(entry) = self.home.consumers.entries.get_mut(&consumer) else { return };
        match event {
            Event::RequestEnded { request, reason, messages_left, bytes_left } => {
                if let Some(inbox) = entry.requests.remove(&request.0) {
                    ended(out, entry.account, &inbox.reply, reason, messages_left, bytes_left);
                }
            }
            Event::MaxDeliveries { seq, deliveries, .. } => {
                let event = ConsumerEvent::MaxDeliveries { stream_seq: seq, deliveries };
                entry.advisory(self.now, self.server, event).post(out);
                self.home.consumers.queues.failed(consumer, seq);
            }
            Event::Terminated { seq, consumer_seq, deliveries, by: TerminatedBy::Removal } => {
                let reason = "Unacknowledged message was deleted";
                let event = ConsumerEvent::Terminated { consumer_seq, stream_seq: seq, deliveries, reason };
                entry.advisory(self.now, self.server, event).post(out);
            }
            Event::Inactive if self.server.options.is_importing => {}
            Event::Inactive => self.home.consumers.inactive.push(consumer),
            // Told where the client says it.
            Event::Terminated { .. } | Event::Acknowledged { .. } => {}
        }
    }
}

/// The headers of a message that comes without its payload: they say how large that is.
fn with_size(message: &Message<'_>) -> Vec<u8> {
    let headers = message.headers.strip_suffix(b"\r\n").unwrap_or(b"NATS/1.0\r\n");
    let size = format!("Nats-Msg-Size: {}\r\n\r\n", message.payload.len());
    [headers, size.as_bytes()].concat()
}
