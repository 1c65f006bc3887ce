//! What another server says.

use std::sync::Arc;

use bytes::Bytes;

use super::delivery::GROUPS_ONLY;
use super::descriptor::{NeighbourDescriptor, Provenance, Side};
use super::handover::{Event, Role, RouteAccounts, RouteSettings};
use super::replies::{split_prefix, without_prefix};
use crate::auth::AccountNo;
use crate::shard::connection::commands::may_be_reserved;
use crate::shard::connection::conn::Input;
use crate::shard::connection::trace;
use crate::shard::io::Io;
use crate::shard::links::batch::Origin;
use crate::shard::routing::account::Account;
use crate::shard::routing::accounts::Accounts;
use crate::shard::routing::burst::{BurstSender, is_ordinary};
use crate::shard::routing::crossing::{ANSWER_PREFIX, Owned};
use crate::shard::routing::deliver::{Publisher, Transit};
use crate::shard::routing::request_ids::RequestId;
use crate::shard::routing::system_requests::{is_of_system_user, is_system_only};
use crate::shard::routing::traced::headers::{TraceOptions, without_destination};
use crate::shard::routing::traced::{TraceRequest, Verdict};
use crate::shard::service::Purpose;
use crate::shard::service::purpose::{depends_on_cluster, is_for_all_servers};
use crate::shard::service::request_path::{Toward, is_own_request};
use crate::shard::slots::ConnSlot;
use crate::shard::snapshot::Flow;
use crate::shard::{Local, Shard};
use crate::wire::burst::{Burst, Shapes};
use crate::wire::cluster::{ACKS, Command, ModeSwitch, Routed, Step, parse, parse_canonical, split_shown_subject};
use crate::wire::errors::{CloseReason, Quoted, Violation};
use crate::wire::message::{Message, Tail};

impl Shard {
    /// Executes all whole commands of `bytes`; gives how many bytes they took.
    pub(crate) fn run_neighbour<I: Io>(&mut self, io: &mut I, slot: ConnSlot, bytes: &[u8]) -> usize {
        let dialect = self.local.neighbour(slot).dialect;
        let mut at = 0;
        while self.local.conns[slot].closing.is_none() {
            match parse(&bytes[at..], dialect) {
                Ok(Step::Done(Command::Message(_), _)) if self.local.pause_before(slot, &bytes[at..]) => {
                    self.local.conns[slot].inflow.input = Input::Paused(bytes[at..].to_vec());
                    break;
                }
                Ok(Step::Done(command, used)) => {
                    self.obey_neighbour(io, slot, &command, &bytes[at..], None);
                    at += used;
                    if let Command::Message(Routed { tail: Some(_), .. }) = command
                        && at < bytes.len()
                    {
                        at += self.run_canonical(io, slot, &bytes[at..]);
                    }
                }
                Ok(Step::More(_)) => return at,
                Err(error) => self.parse_failed(io, slot, error, &bytes[at..]),
            }
        }
        bytes.len()
    }

    /// The hot path: messages of the same account as the last one, without queue groups. Gives how many bytes they took.
    fn run_canonical<I: Io>(&mut self, io: &mut I, slot: ConnSlot, bytes: &[u8]) -> usize {
        let traces = self.local.tracer.observes;
        let neighbour = self.local.neighbour(slot);
        let Some((account, beginning)) = neighbour.last_account.clone().filter(|_| !traces) else { return 0 };
        let (descriptor, dialect) = (neighbour.descriptor.clone(), neighbour.dialect);
        if descriptor.side == Side::Spoke && self.local.client_pauses.may_concern(&self.router.accounts, account) {
            return 0;
        }
        let provenance = provenance_of(&descriptor);
        let Account { samples, crosses, .. } = self.router.accounts[account];
        let mut at = 0;
        while let Some(canonical) = parse_canonical(&bytes[at..], &beginning, dialect)
            && let message = &canonical.message
            && (message.header_bytes == 0 && !may_be_reserved(message.reply()) || is_only_routed(message, samples))
        {
            at += canonical.command_bytes();
            self.publish_of_neighbour(io, slot, account, message, &provenance);
            self.flush_if_large(io);
            // Each message of a leafnode is checked, and may be mapped.
            if crosses || descriptor.side.is_leaf() || !is_ordinary(message, samples) {
                continue;
            }
            let mut shapes = Shapes::new();
            let burst = Burst::gather(&bytes[at..], b"", &mut shapes, |rest| {
                let canonical = parse_canonical(rest, &beginning, dialect)?;
                is_only_routed(&canonical.message, samples).then_some((canonical.message, canonical.command_bytes()))
            });
            if let Some(burst) = burst {
                at += burst.commands.len();
                let publisher =
                    self.count_of_neighbour(slot, account, &provenance, burst.count(), burst.totals.payload_bytes);
                BurstSender::server(account, publisher, &provenance).route(self, io, &burst);
            }
        }
        at
    }

    /// Counts messages with so many bytes of payload in all; gives their sender as deliveries need it.
    #[inline(always)]
    fn count_of_neighbour(
        &mut self,
        slot: ConnSlot,
        account: AccountNo,
        provenance: &Provenance<'_>,
        count: usize,
        bytes: usize,
    ) -> Publisher {
        self.local.conns[slot].count_publishes(&mut self.local.counters, count, bytes, self.local.now);
        let flow = Flow { in_msgs: count as u64, in_bytes: bytes as u64, ..Flow::default() };
        self.router.ledger.carry(provenance.from, account, flow);
        let neighbour = self.local.neighbour(slot);
        let conn = neighbour.purpose_heard.map_or(slot, Purpose::routed_slot);
        let origin = Origin { shard: self.router.siblings.shard(), conn, cid: provenance.id };
        Publisher { request: neighbour.request_heard, ..Publisher::new(origin, Some(slot)) }
    }

    /// Executes the command that `text` begins with. `block` is what it borrows from, if that can be shared.
    pub(crate) fn obey_neighbour<I: Io>(
        &mut self,
        io: &mut I,
        slot: ConnSlot,
        command: &Command<'_>,
        text: &[u8],
        block: Option<&Bytes>,
    ) {
        if self.local.tracer.observes {
            trace::from_server(&self.local.conns[slot], command, text);
        }
        match command {
            Command::Message(routed) => self.unpack(io, slot, routed, block),
            Command::Purpose(name) => self.local.neighbour(slot).purpose_heard = Purpose::named(name),
            Command::Interest(interest) => self.hear_interest(slot, interest),
            Command::Account { name, is_wanted } => {
                self.router.hear_of_account(&mut self.local, slot, name, *is_wanted)
            }
            Command::Info(json) => match ModeSwitch::read(json) {
                Some(switch) => self.router.hear_switch(&mut self.local, slot, &switch),
                None => self.report(slot, Event::Info(json.to_vec())),
            },
            Command::Ping => self.answer_ping(io, slot),
            Command::Pong => self.take_pong(io, slot),
            Command::Error(text) => self.hear_error(slot, text),
            Command::Oversized(subject) => super::log_oversized("A subscription or message of another server", subject),
            Command::Ignored => {}
        }
        self.flush_if_large(io);
    }

    fn hear_error(&mut self, slot: ConnSlot, text: &[u8]) {
        let neighbour = self.local.neighbour(slot);
        let side = neighbour.descriptor.side;
        let kind = if side == Side::Route { "Route" } else { neighbour.kind().name() };
        let text = String::from_utf8_lossy(text);
        tracing::error!("{} - {kind} Error {text}", self.local.conns[slot].label());
        self.report(slot, Event::Error(text.trim_matches('\'').to_owned()));
        if !side.is_leaf() {
            self.close(slot, CloseReason::ClientError);
        }
    }

    /// Makes a message as clients get it of one that a server has sent, and publishes it.
    fn unpack<I: Io>(&mut self, io: &mut I, slot: ConnSlot, routed: &Routed<'_>, block: Option<&Bytes>) {
        let descriptor = self.local.neighbour(slot).descriptor.clone();
        let Some(account) = self.local.account_of_message(&self.router.accounts, slot, routed.account) else {
            let (label, name) = (self.local.conns[slot].label(), Quoted(routed.account));
            tracing::debug!("{label} - Unknown account {name} for message on subject: {}", Quoted(routed.subject));
            if descriptor.side == Side::Gateway {
                self.local.say(slot, &[b"A- ", routed.account, b"\r\n"].concat());
            }
            return;
        };
        let (mut reply_prefix, reply) = split_prefix(routed.reply);
        let (reply, subject, to) = match split_shown_subject(reply) {
            Some((reply, shown)) => (reply, shown, routed.subject),
            None => (reply, routed.subject, &b""[..]),
        };
        if !reply_prefix.is_empty() {
            if self.local.may_claim_answers(slot, reply) {
                self.router.note_way_back(&mut self.local, slot, account, reply_prefix, reply);
            } else {
                reply_prefix = b"";
            }
        }
        let mut rebuilt = std::mem::take(&mut self.rebuilt);
        let shared = block.map(|block| block.slice_ref(routed.body));
        let (argument_bytes, tail) = match routed.tail.filter(|_| reply.len() == routed.reply.len() && block.is_none())
        {
            Some(tail) => (tail.len() - routed.body.len(), Tail::Joined(tail)),
            None => Tail::rebuilt(&mut rebuilt, reply, routed.size_text, routed.body, shared.as_ref()),
        };
        let message =
            Message { subject, to, reply_bytes: reply.len(), header_bytes: routed.header_bytes, argument_bytes, tail };
        self.router.neighbours.pulls.count(descriptor.address.id(), account, &message);
        let (request, queues) = if descriptor.settings.takes_request_ids {
            RequestId::split(&routed.queues)
        } else {
            (None, &routed.queues[..])
        };
        let path = request.and_then(|_| descriptor.request_path());
        if path.is_some_and(|path| path.leaves_to_bridge(Toward::Edge, &message)) {
            self.rebuilt = rebuilt;
            return;
        }
        self.local.neighbour(slot).request_heard =
            request.map(|id| id.relayed(id.is_relayed() || descriptor.relays_requests()));
        let mut provenance = Provenance {
            queues: Some(queues),
            reply_prefix,
            is_for_groups_only: queues.contains(&GROUPS_ONLY),
            ..provenance_of(&descriptor)
        };
        if !routed.origin.is_empty() {
            provenance.origin = routed.origin;
        }
        if message.header_bytes == 0 {
            self.publish_of_neighbour(io, slot, account, &message, &provenance);
        } else {
            self.publish_with_headers(io, slot, account, &message, &provenance);
        }
        self.local.neighbour(slot).request_heard = None;
        self.rebuilt = rebuilt;
    }

    /// A message that may be traced, or be a measured request: those have come through an import, and say who asks.
    fn publish_with_headers<I: Io>(
        &mut self,
        io: &mut I,
        slot: ConnSlot,
        account: AccountNo,
        message: &Message<'_>,
        provenance: &Provenance<'_>,
    ) {
        self.local.shared.arrivals.note(account, message.reply(), self.local.now);
        // What a consumer delivers is not traced, and not marked: a mirror would skip it if it grew over its limit.
        let is_delivery = message.reply().starts_with(ACKS);
        let options = self.router.trace_options(account, &message.body()[..message.header_bytes]);
        let options = options.filter(|options| !is_delivery || *options != TraceOptions::Sampled);
        // What a server sends itself has the headers of a stored message.
        let Some(options) = options.filter(|_| self.local.neighbour(slot).purpose_heard.is_none()) else {
            return self.publish_of_neighbour(io, slot, account, message, provenance);
        };
        let (subject, body, header_bytes) = (message.destination(), message.body(), message.header_bytes);
        let verdict = if is_delivery {
            let (body, header_bytes) = without_destination(body, header_bytes);
            Verdict::Untraced(body, header_bytes)
        } else {
            let request = TraceRequest { account, options, subject, body, header_bytes, size: message.size() };
            self.router.begin_trace(&mut self.local, slot, request)
        };
        match verdict {
            Verdict::Traced => {
                self.publish_of_neighbour(io, slot, account, message, provenance);
                self.end_trace(io);
            }
            Verdict::Untraced(body, header_bytes) => {
                let untraced = Owned::with_body(body, header_bytes, message.reply());
                let untraced = untraced.message(message.subject, message.to);
                self.publish_of_neighbour(io, slot, account, &untraced, provenance);
            }
            Verdict::Dropped => {}
        }
    }

    #[inline]
    fn publish_of_neighbour<I: Io>(
        &mut self,
        io: &mut I,
        slot: ConnSlot,
        account: AccountNo,
        message: &Message<'_>,
        provenance: &Provenance<'_>,
    ) {
        let publisher = self.count_of_neighbour(slot, account, provenance, 1, message.size());
        let subject = without_prefix(message.destination());
        // Like a client, the other end of a leafnode connection is not trusted, and knows no mappings of this server.
        let is_leaf = provenance.from.is_leaf();
        if is_leaf && !self.local.may_come_from(slot, subject, provenance) {
            return;
        }
        if !provenance.origin.is_empty() && depends_on_cluster(subject) && self.local.intake.has_service {
            self.router.neighbours.replies.note_origin(account, message.reply(), provenance.origin, self.local.now);
        }
        let is_answer = subject.len() != message.destination().len();
        let maps = is_leaf && !is_answer && self.router.accounts[account].maps;
        let mapped = if maps { self.router.map(&self.local, account, subject) } else { None };
        if is_system_only(mapped.as_deref().unwrap_or(subject)) && !self.local.may_ask_as_system(slot, account, message)
        {
            return;
        }
        let transit = Transit { account, publisher: &publisher, message, provenance };
        if is_answer {
            self.forward_answer(io, transit);
        } else if let Some(mapped) = mapped {
            let is_of_edge = provenance.from == Side::Spoke && provenance.shares_jetstream;
            let domain = self.config.info.domain.as_deref();
            let provenance = if is_of_edge && is_for_all_servers(&mapped) && !is_own_request(subject, domain) {
                // The request begins here. The edge has not had it, and may have its stream.
                Provenance { reply_prefix: provenance.reply_prefix, ..Provenance::OWN }
            } else {
                Provenance { queues: provenance.queues.filter(|queues| !queues.is_empty()), ..*provenance }
            };
            let message = &message.redirected(&mapped);
            self.publish_from(io, Transit { message, provenance: &provenance, ..transit });
        } else {
            self.publish_from(io, transit);
        }
        self.router.after_deliveries(&mut self.local);
    }
}

impl Local {
    /// The account of a message whose line has this name, which is empty where the connection has only one.
    fn account_of_message(&mut self, accounts: &Accounts, slot: ConnSlot, name: &[u8]) -> Option<AccountNo> {
        let neighbour = self.conns[slot].neighbour.as_deref_mut()?;
        if let Some((last, _)) = neighbour.last_account
            && (name.is_empty() || accounts[last].name.as_bytes() == name)
        {
            return Some(last);
        }
        let account = match neighbour.role() {
            Role::Leafnode(leaf) => leaf.account,
            Role::Route(RouteSettings { accounts: RouteAccounts::Dedicated(name), .. }) => {
                self.config.access.account_named(name.as_bytes())?
            }
            _ => self.config.access.account_named(name)?,
        };
        neighbour.last_account = Some((account, Arc::from(neighbour.dialect.beginning(name))));
        Some(account)
    }

    #[cold]
    fn may_ask_as_system(&mut self, slot: ConnSlot, account: AccountNo, request: &Message<'_>) -> bool {
        // Leat 0.1.0 passes on the requests of other accounts, with the header field that says so.
        let vouches = self.neighbour(slot).dialect.has_purposes && self.conns[slot].options.headers;
        let may = !self.config.access.account(account).is_system || is_of_system_user(request, vouches);
        if !may {
            let (label, subject) = (self.conns[slot].label(), Quoted(request.destination()));
            tracing::debug!(
                "{label} - Request to {subject} is dropped: it is of another account, or has no reply subject"
            );
        }
        may
    }

    fn may_come_from(&mut self, slot: ConnSlot, subject: &[u8], provenance: &Provenance<'_>) -> bool {
        let imports = &self.neighbour(slot).imports;
        let may = imports.lets_message(subject, None)
            || provenance.queues.into_iter().flatten().any(|queue| imports.lets_message(subject, Some(queue)))
            || subject.starts_with(ANSWER_PREFIX);
        if !may {
            self.tracer.note_violation(&Violation::Publish(subject));
            tracing::debug!("{} - Not permitted to publish to {}", self.conns[slot].label(), Quoted(subject));
        }
        may
    }
}

/// Whether a message is ordinary, and no status: that may end a [pull request](super::forwarded_pulls).
#[inline(always)]
fn is_only_routed(message: &Message<'_>, samples: bool) -> bool {
    is_ordinary(message, samples) && (message.header_bytes == 0 || !message.headers().starts_with(b"NATS/1.0 "))
}

/// Of a message for no queue group.
fn provenance_of(descriptor: &NeighbourDescriptor) -> Provenance<'_> {
    Provenance {
        from: descriptor.side,
        id: descriptor.address.id(),
        origin: descriptor.leaf_cluster(),
        queues: Some(&[]),
        is_routed_by_nats_server: descriptor.is_route_to_nats_server(),
        shares_jetstream: descriptor.shares_jetstream(),
        ..Provenance::OWN
    }
}
