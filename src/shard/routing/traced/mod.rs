//! Message tracing: each server that handles a message which asks for it ([`headers`]) publishes one [`event`] with
//! the way that the message has taken there.
//!
//! A traced message is routed by the same code as any other, so that a trace cannot differ from what happens. While
//! that runs, the shard is in the trace's [`Scope`], and deliveries take the slow way that the protocol log takes too
//! (`Tracer::observes`). Other messages pay for nothing but the search in their headers, if they have any.
//!
//! Nothing leaves a shard within a scope. At its end, what the batches for other shards have gained is put between two
//! marks, between which those shards are in the scope too. The shard that finishes last publishes the event.
//!
//! A trace enters another account only where that has `allow_trace`. Elsewhere the message goes on outside of the
//! scope and without its destination, or not at all if it is only traced. So does the copy that a stream stores.

mod event;
pub(crate) mod headers;

use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use self::event::{Egress, Ingress, Party, Record, Trace, text};
use self::headers::{DESTINATION, HOP, ONLY, TraceOptions};
use super::crossing::{ANSWER_PREFIX, Owned};
use super::deliver::{Obstacle, Publisher, Spread, Transit};
use crate::auth::AccountNo;
use crate::auth::accounts::crossings::{ServiceCrossing, StreamImport};
use crate::base::clock::timestamp;
use crate::base::subject;
use crate::shard::connection::conn::Conn;
use crate::shard::io::Io;
use crate::shard::service::{Purpose, ServiceMessage, ShownSubject, Source};
use crate::shard::slots::{ConnSlot, SubSlot};
use crate::shard::{Local, Router, Shard};
use crate::wire::errors::Violation;
use crate::wire::message::Message;
use crate::wire::parser::head_of_oversized;

const NO_ECHO: &str = "Not delivered because of no echo";
const DENIED: &str = "Not delivered because subscription denies this subject";
const CLOSED: &str = "Not delivered because client is closed";
const EXHAUSTED: &str = "Not delivered because auto-unsubscribe exceeded";
const SLOW: &str = "Not delivered because fast producer not stalled and consumer is slow";
const UNSUPPORTED_ONLY: &str = "Not delivered because remote does not support message tracing";
const UNSUPPORTED: &str =
    "Message delivered but remote does not support message tracing so no trace event generated from there";
const TOO_LARGE: &str = "maximum payload exceeded";
const IMPORTED: &str = "Not traced further because the link belongs to the importing account";

/// A trace, and where the message is.
#[derive(Clone, Debug)]
pub(crate) struct Scope {
    trace: Arc<Trace>,
    /// The name of the account, if it is not the sender's.
    account: Option<Arc<str>>,
    /// A stream export has led there.
    is_exported: bool,
    /// The import of that stream. Records name subscriptions by the subjects of the exporter.
    import: Option<Arc<StreamImport>>,
    /// Where other servers publish their events in that account.
    destination: Arc<[u8]>,
}

/// The trace that a shard is working on.
#[derive(Debug, Default)]
pub(crate) struct Tracer {
    /// Deliveries are observed: the log shows the protocol, or the message at hand is traced.
    pub(crate) observes: bool,
    scope: Option<Scope>,
    /// The ends of the open batches when the scope began.
    marks: Vec<usize>,
    /// What `Tracer::observes` and `Router::withholds` were before the trace.
    before: (bool, bool),
    visits: Vec<Visit>,
}

/// A delivery to the service. It waits for the end of the scope: what the service sends is no part of the trace.
#[derive(Debug)]
struct Visit {
    scope: Scope,
    account: AccountNo,
    tag: u64,
    publisher: Publisher,
    subject: Vec<u8>,
    shown: Option<Vec<u8>>,
    reply: Vec<u8>,
    body: Vec<u8>,
    header_bytes: usize,
}

/// A message that asks for a trace, as a client or another server has sent it.
#[derive(Clone, Copy)]
pub(crate) struct TraceRequest<'a> {
    pub(crate) account: AccountNo,
    pub(crate) options: TraceOptions<'a>,
    pub(crate) subject: &'a [u8],
    pub(crate) body: &'a [u8],
    pub(crate) header_bytes: usize,
    /// As announced. Of a message above `max_payload`, `body` has only the headers.
    pub(crate) size: usize,
}

/// What becomes of a message that asks for a trace.
pub(crate) enum Verdict {
    /// The shard is in its scope now, until [`Shard::end_trace`].
    Traced,
    /// It goes on with this body, which has so many bytes of headers, and which no other server traces.
    Untraced(Vec<u8>, usize),
    Dropped,
}

/// How a traced message goes to another server.
pub(crate) enum Departure {
    Unchanged,
    Changed(Owned),
    Withheld,
}

impl Tracer {
    pub(crate) fn new() -> Self {
        Self { observes: crate::host::logging::trace_enabled(), ..Self::default() }
    }

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.scope.is_some()
    }

    /// Whether the message at hand is traced and not delivered.
    #[inline]
    pub(crate) fn is_only(&self) -> bool {
        self.scope.as_ref().is_some_and(|scope| scope.trace.is_only)
    }

    /// Notes what a mapping has made of the subject.
    #[inline]
    pub(crate) fn note_mapping(&self, to: &[u8]) {
        if let Some(scope) = &self.scope {
            scope.trace.note(&Record::Mapping { to: text(to) });
        }
    }

    /// Notes that the sender may not publish the message.
    pub(crate) fn note_violation(&self, violation: &impl ToString) {
        if let Some(scope) = &self.scope {
            scope.trace.refuse(violation.to_string());
        }
    }

    /// The message without its destination, if it has one although it is not being traced: a version that knew no
    /// traces has stored it. It may have come from another account, and the next server would believe it.
    #[inline]
    pub(crate) fn drop_unchecked(&self, message: &Message<'_>) -> Option<Owned> {
        headers::options(&message.body()[..message.header_bytes], false).filter(|_| !self.is_on())?;
        let (body, header_bytes) = headers::without_destination(message.body(), message.header_bytes);
        Some(Owned::with_body(body, header_bytes, message.reply()))
    }

    /// Notes that a message is about to be written to another server.
    #[cold]
    pub(crate) fn depart(&self, conn: &Conn, message: &Message<'_>) -> Departure {
        let (Some(scope), Some(neighbour)) = (&self.scope, &conn.neighbour) else { return Departure::Unchanged };
        let (trace, descriptor) = (&scope.trace, &neighbour.descriptor);
        let acc = scope.account.as_deref().filter(|_| descriptor.side.is_leaf());
        let note = |hop: Option<&str>, error: Option<&str>| {
            trace.note(&Record::Egress(Egress { to: Party::of(conn), hop, acc, error, ..Egress::default() }));
        };
        if scope.is_exported || !descriptor.settings.traces {
            // The events of a leafnode would be published in the importing account, on a subject of the sender's choice.
            let unsupported = if trace.is_only { UNSUPPORTED_ONLY } else { UNSUPPORTED };
            scope.note_export(message.destination());
            note(None, Some(if scope.is_exported { IMPORTED } else { unsupported }));
            return if trace.is_only { Departure::Withheld } else { Departure::Changed(trace.disabled(message)) };
        }
        let hop = trace.next_hop();
        note(Some(&hop), None);
        let (body, header_bytes) = headers::with_field(message.body(), message.header_bytes, HOP, hop.as_bytes());
        // A leafnode on the way would close its connection for a message above the limit.
        let is_too_large = body.len() - 2 > trace.max_payload;
        let (body, header_bytes) =
            if is_too_large { headers::with_field(&body, header_bytes, HOP, b"") } else { (body, header_bytes) };
        Departure::Changed(Owned::with_body(body, header_bytes, message.reply()))
    }
}

impl Scope {
    /// Comes before each receiver that a stream export leads to.
    fn note_export(&self, to: &[u8]) {
        if let Some(acc) = self.account.as_deref().filter(|_| self.is_exported) {
            self.trace.note(&Record::StreamExport { acc, to: text(to) });
        }
    }
}

impl Trace {
    fn disabled(&self, message: &Message<'_>) -> Owned {
        let (body, header_bytes) = headers::disabled(message.body(), message.header_bytes, self.max_payload);
        Owned::with_body(body, header_bytes, message.reply())
    }
}

impl Local {
    /// [`Local::deliver`] while the protocol is logged or a message is traced.
    #[cold]
    pub(super) fn deliver_observed(&mut self, slot: SubSlot, message: &Message<'_>, publisher: &Publisher) -> bool {
        let Some(scope) = self.tracer.scope.clone() else { return self.deliver_logged(slot, message, publisher) };
        let (conn, is_only) = (self.subs[slot].conn, scope.trace.is_only);
        if conn == ConnSlot::SYSTEM {
            return is_only || self.deliver_logged(slot, message, publisher);
        }
        if conn == ConnSlot::SERVICE {
            return self.put_off_visit(scope, slot, message, *publisher);
        }
        let sub = &self.subs[slot];
        let error = match self.conns[conn].obstacle(sub, message, publisher, &mut self.looks) {
            Some(Obstacle::Closed) => Some(CLOSED),
            Some(Obstacle::NoEcho) => Some(NO_ECHO),
            Some(Obstacle::Denied) => Some(DENIED),
            None if sub.delivered >= sub.max => Some(EXHAUSTED),
            None => (!is_only && !self.deliver_logged(slot, message, publisher)).then_some(SLOW),
        };
        let sub = &self.subs[slot];
        let upstream = scope.import.as_ref().and_then(|import| import.upstream(&sub.subject));
        scope.note_export(message.destination());
        scope.trace.note(&Record::Egress(Egress {
            to: Party::of(&self.conns[conn]),
            hop: None,
            acc: scope.account.as_deref(),
            sub: Some(text(upstream.as_deref().unwrap_or(&sub.subject))),
            queue: sub.queue.as_deref().map(text),
            error,
        }));
        error.is_none()
    }

    fn put_off_visit(&mut self, scope: Scope, slot: SubSlot, message: &Message<'_>, publisher: Publisher) -> bool {
        let Some((account, tag)) = self.intake.addressee(slot, publisher.origin) else { return false };
        let (body, header_bytes) = headers::disabled(message.body(), message.header_bytes, scope.trace.max_payload);
        let (subject, reply) = (message.destination().to_vec(), message.reply().to_vec());
        let shown = (!message.to.is_empty()).then(|| message.subject.to_vec());
        self.tracer.visits.push(Visit { scope, account, tag, publisher, subject, shown, reply, body, header_bytes });
        true
    }

    /// Whether a connection could publish to the destination of a trace itself.
    fn may_trace_to(&mut self, slot: ConnSlot, account: AccountNo, destination: &[u8]) -> bool {
        let (conn, looks) = (&mut self.conns[slot], &mut self.looks);
        let is_allowed = match &conn.neighbour {
            Some(neighbour) => neighbour.may_send(destination) || destination.starts_with(ANSWER_PREFIX),
            None => conn.permits.as_mut().is_none_or(|permits| permits.may_publish(destination, looks)),
        };
        is_allowed && !self.config.is_reserved_subject(account, destination)
    }
}

impl Shard {
    /// Publishes the event of a client's message whose `size` is above `max_payload`, if the part of the `command` that has come
    /// asks for one.
    #[cold]
    pub(crate) fn trace_oversized<I: Io>(&mut self, io: &mut I, slot: ConnSlot, command: &[u8], size: usize) {
        let account = self.local.conns[slot].account;
        let Some((subject, block)) = head_of_oversized(command) else { return };
        let Some(options) = self.router.trace_options(account, block) else { return };
        let body = [block, b"\r\n"].concat();
        let request = TraceRequest { account, options, subject, body: &body, header_bytes: block.len(), size };
        if let Verdict::Traced = self.router.begin_trace(&mut self.local, slot, request) {
            self.local.tracer.note_violation(&TOO_LARGE);
            self.end_trace(io);
        }
    }

    /// This shard has routed a traced message.
    #[cold]
    pub(crate) fn end_trace<I: Io>(&mut self, io: &mut I) {
        let Scope { trace, .. } =
            self.router.change_scope(&mut self.local, None).expect("a trace ends where it has begun");
        (self.local.tracer.observes, self.router.withholds) = self.local.tracer.before;
        for visit in std::mem::take(&mut self.local.tracer.visits) {
            self.visit_service(io, &visit);
        }
        if trace.finish() {
            match trace.event(&self.config, self.local.cluster.name.as_deref()) {
                Some((headers, payload)) => {
                    self.publish_event(io, (trace.account, &trace.destination), headers.as_bytes(), &payload);
                }
                None => tracing::debug!("The trace of a message is not published: it exceeds max_payload"),
            }
        }
        self.commit_large(io, self.router.siblings.all());
    }

    /// Gives the service a traced message, behind what waits for it, and notes what a stream makes of it.
    fn visit_service<I: Io>(&mut self, io: &mut I, visit: &Visit) {
        self.attend_service(io);
        let (headers, payload) = visit.body[..visit.body.len() - 2].split_at(visit.header_bytes);
        let mail = ServiceMessage {
            account: visit.account,
            tag: visit.tag,
            source: visit.publisher.origin,
            subject: &visit.subject,
            shown: visit.shown.as_deref().map(ShownSubject),
            reply: &visit.reply,
            headers,
            payload,
            request: visit.publisher.request,
            awaited: Some(&self.router.awaited),
            replies: Some(&self.router.neighbours.replies),
        };
        let scope = &visit.scope;
        self.service.call(|service, now, out| {
            if let Some(outcome) = service.traced(now, &mail, scope.trace.is_only, out) {
                scope.note_export(mail.subject);
                scope.trace.note(&Record::Stream(outcome));
            }
        });
        self.carry_out_calls(io);
    }

    /// Publishes a document of the server. Users choose its subject, so no API takes it for a request.
    pub(super) fn publish_event<I: Io>(
        &mut self,
        io: &mut I,
        (account, subject): (AccountNo, &[u8]),
        headers: &[u8],
        payload: &[u8],
    ) {
        // Another shard may have got the configuration with the account first.
        if self.config.access.accounts().get(account).is_some() {
            let event = Owned::with_body([headers, payload, b"\r\n"].concat(), headers.len(), b"");
            let origin = Source { shard: self.id(), conn: Purpose::Publication.slot(), cid: 0 };
            let publisher = Publisher::new(origin, None);
            self.publish_for(io, Transit::own(account, &publisher, &event.message(subject, b"")));
        }
    }
}

impl Router {
    /// What a block of headers asks for in an account.
    #[inline]
    pub(crate) fn trace_options<'a>(&self, account: AccountNo, headers: &'a [u8]) -> Option<TraceOptions<'a>> {
        headers::options(headers, self.accounts[account].samples)
    }

    /// Decides about the request of the connection in `slot`.
    #[cold]
    pub(crate) fn begin_trace(&mut self, local: &mut Local, slot: ConnSlot, request: TraceRequest<'_>) -> Verdict {
        let TraceRequest { account, options, subject, body, header_bytes, size } = request;
        let access = Arc::clone(&self.config.access);
        let facts = access.account(account);
        let max_payload = self.config.max_payload_of(account);
        let link = local.conns[slot].neighbour.as_ref();
        let is_client = link.is_none();
        let (destination, is_only) = match options {
            // A server that cannot trace has checked no destination, and leaves it on what crosses accounts.
            TraceOptions::To { .. } if link.is_some_and(|link| !link.descriptor.settings.traces) => (None, false),
            TraceOptions::To { destination, is_only } => (destination, is_only),
            TraceOptions::Sampled => {
                let settings = facts.crossings.as_ref().and_then(|crossings| crossings.trace.as_ref());
                // The first server draws for all.
                let drawn = settings.filter(|settings| !is_client || self.rng.u8(..100) < settings.sampling);
                (drawn.map(|settings| settings.destination.as_bytes()), false)
            }
        };
        let destination =
            destination.filter(|to| to.len() <= self.config.max_control_line && subject::is_valid_literal(to));
        let Some(destination) = destination.filter(|to| local.may_trace_to(slot, account, to)) else {
            // A client that has chosen a subject which it may not publish to is told, as if it had published there.
            if let Some(denied) = destination.filter(|_| is_client && options != TraceOptions::Sampled) {
                local.violation(slot, &Violation::Publish(denied));
                return Verdict::Dropped;
            }
            let (body, header_bytes) = headers::disabled(body, header_bytes, max_payload);
            return if is_only { Verdict::Dropped } else { Verdict::Untraced(body, header_bytes) };
        };
        let block = &body[..header_bytes];
        let hop = headers::values(block, HOP).next().filter(|_| !is_client).unwrap_or_default();
        let ingress = Ingress {
            ts: timestamp(SystemTime::now()),
            from: Party::of(&local.conns[slot]),
            acc: facts.name.to_string(),
            subj: text(subject).into_owned(),
        };
        let trace = Arc::new(Trace {
            account,
            destination: destination.into(),
            is_only,
            headers: block.into(),
            size,
            hop: text(hop).into_owned(),
            ingress,
            max_payload,
            progress: Mutex::default(),
        });
        let scope = Scope { trace, account: None, is_exported: false, import: None, destination: destination.into() };
        self.enter_trace(local, scope);
        Verdict::Traced
    }

    /// What is routed from now on is the message of a trace, until [`Shard::end_trace`].
    #[cold]
    pub(super) fn enter_trace(&mut self, local: &mut Local, scope: Scope) {
        let before =
            (std::mem::replace(&mut local.tracer.observes, true), std::mem::replace(&mut self.withholds, true));
        local.tracer.before = before;
        self.change_scope(local, Some(scope));
    }

    /// Hands the scope that ends to the shards that have got something within it, and gives it.
    fn change_scope(&mut self, local: &mut Local, next: Option<Scope>) -> Option<Scope> {
        let Tracer { scope, marks, .. } = &mut local.tracer;
        if let Some(scope) = scope {
            self.siblings.enclose(marks, || {
                scope.trace.hand_on();
                scope.clone()
            });
        }
        self.siblings.mark(marks);
        std::mem::replace(scope, next)
    }

    fn within<R>(
        &mut self,
        local: &mut Local,
        scope: Option<Scope>,
        route: impl FnOnce(&mut Self, &mut Local) -> R,
    ) -> R {
        let outer = self.change_scope(local, scope);
        let outcome = route(self, local);
        self.change_scope(local, outer);
        outcome
    }

    /// Routes a traced message to where its trace may not follow.
    #[cold]
    pub(super) fn leave_trace<R: Default>(
        &mut self,
        local: &mut Local,
        message: &Message<'_>,
        route: impl FnOnce(&mut Self, &mut Local, &Message<'_>) -> R,
    ) -> R {
        let Some(scope) = local.tracer.scope.as_ref().filter(|scope| !scope.trace.is_only) else {
            return R::default();
        };
        let untraced = scope.trace.disabled(message);
        self.within(local, None, |router, local| route(router, local, &untraced.message(message.subject, message.to)))
    }

    /// Routes a traced message in an account that imports it as a stream, and that `allows` traces or not.
    #[cold]
    pub(super) fn trace_export(
        &mut self,
        local: &mut Local,
        (importer, allows): (AccountNo, bool),
        message: &Message<'_>,
        route: impl FnOnce(&mut Self, &mut Local, &Message<'_>) -> Spread,
    ) -> Spread {
        let Some(outer) = local.tracer.scope.clone().filter(|_| allows) else {
            return self.leave_trace(local, message, route);
        };
        let facts = self.config.access.account(importer);
        let mut imports = facts.crossings.iter().flat_map(|crossings| &crossings.stream_imports);
        let import = imports.find(|import| import.from == outer.trace.account && import.brings(message.destination()));
        let (account, import) = (Some(facts.name.clone()), import.cloned().map(Arc::new));
        let scope = Scope { account, is_exported: true, import, ..outer };
        self.within(local, Some(scope), |router, local| route(router, local, message))
    }

    /// Routes a traced `request` in the account of a service, which account `asking` has under the subject `from`.
    #[cold]
    pub(super) fn trace_import(
        &mut self,
        local: &mut Local,
        (asking, from): (AccountNo, &[u8]),
        service: &ServiceCrossing,
        request: &Message<'_>,
        route: impl FnOnce(&mut Self, &mut Local, &Message<'_>) -> Spread,
    ) -> Spread {
        let outer = local.tracer.scope.clone().expect("asked within a scope");
        let name = self.config.access.account(service.to).name.clone();
        // The importer knows the exported subject, but not what the exporter maps it to.
        let to = if service.allows_trace { request.destination().to_vec() } else { service.carry(from) };
        outer.trace.note(&Record::ServiceImport { acc: &name, from: text(from), to: text(&to) });
        if !service.allows_trace {
            return self.leave_trace(local, request, route);
        }
        let destination = self.await_events(local.now, asking, service, &outer.destination);
        let (mut body, mut header_bytes) =
            headers::with_field(request.body(), request.header_bytes, DESTINATION, &destination);
        if !outer.trace.is_only {
            // That field had no effect without a destination, and must not gain one.
            (body, header_bytes) = headers::with_field(&body, header_bytes, ONLY, b"");
        }
        if body.len() - 2 > outer.trace.max_payload {
            return self.leave_trace(local, request, route);
        }
        let redirected = Owned::with_body(body, header_bytes, request.reply());
        let account = Some(name).filter(|_| service.to != outer.trace.account);
        let scope = Scope { account, destination: destination.into(), ..outer };
        self.within(local, Some(scope), |router, local| {
            route(router, local, &redirected.message(request.subject, request.to))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_outside_of_a_trace_is_dropped() {
        let changed = |field: &str| {
            let block = format!("NATS/1.0\r\n{field}\r\n\r\n");
            let stored = Owned::with_body(format!("{block}hi\r\n").into(), block.len(), b"");
            let changed = Tracer::default().drop_unchecked(&stored.message(b"a", b""))?;
            Some(changed.message(b"a", b"").body().to_vec())
        };
        assert_eq!(changed("Nats-Trace-Dest: b").unwrap(), b"NATS/1.0\r\n\r\nhi\r\n");
        assert_eq!([changed("Nats-Trace-Dest: trace disabled"), changed("A: b")], [None, None]);
    }
}
