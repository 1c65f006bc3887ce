//! Messages to other servers.
//!
//! A server gets a message once, with the names of the queue groups that are to have it there. Where the connection
//! belongs to another shard, the message goes there in a ring item whose list of names is an *itinerary*: the origin,
//! the prefix of the reply subject, and then each connection's [`Address`] followed by its groups.

use std::cell::OnceCell;
use std::sync::Arc;

use smallvec::SmallVec;

use super::descriptor::{Address, Holder, NeighbourDescriptor, Provenance, Side, Stake};
use super::log_oversized;
use super::received_interest::is_optimistic;
use super::rerouting::is_refuser;
use crate::auth::AccountNo;
use crate::shard::connection::buffers::Buffers;
use crate::shard::connection::outbound::Outbound;
use crate::shard::links::batch::{BurstTarget, MessageFlags, QueueNames};
use crate::shard::links::masks::SiblingPos;
use crate::shard::routing::account::remote::RemoteInterest;
use crate::shard::routing::deliver::{Publisher, Transit, without_headers};
use crate::shard::routing::request_ids::RequestId;
use crate::shard::routing::traced::Departure;
use crate::shard::rules::{Rule, broken};
use crate::shard::service::purpose::{Purpose, is_pull, may_leave};
use crate::shard::service::request_path::Toward;
use crate::shard::slots::ConnSlot;
use crate::shard::snapshot::Flow;
use crate::shard::{Local, Router};
use crate::wire::burst::Burst;
use crate::wire::cluster::{Envelope, LINE_BYTES_MAX};

/// A connection to another server is cut off where so many times `max_pending` wait for it.
pub(crate) const PENDING_FACTOR: usize = 4;
/// With this much queued it is written to before the turn ends. That is more than one publisher brings in a turn: fewer
/// writes leave fewer short segments.
pub(crate) const FLUSH_BYTES: usize = 4 * crate::shard::routing::deliver::FLUSH_BYTES;
/// An itinerary that has so many names takes no further connection, and one connection no further group: a ring item
/// counts its names in 16 bits.
const NAMES_MAX: usize = 1 << 14;

/// Stands among the queue groups of a message that is for them alone. To the reference it is a group without members.
pub(crate) const GROUPS_ONLY: &[u8] = b"_groups_only_";

pub(crate) type Names<'a> = SmallVec<[&'a [u8]; 4]>;

/// A neighbour that gets a message, and a queue group for which it does.
pub(crate) type Recipient<'a> = (&'a NeighbourDescriptor, Option<&'a [u8]>);

impl Router {
    /// Sends a message to the neighbours that want it and may have it, and to those that were `chosen` for queue
    /// groups. `false` if there are none. The caller commits batches that have grown large.
    #[inline]
    pub(crate) fn publish_remote(
        &mut self,
        local: &mut Local,
        transit: Transit<'_>,
        remote: &RemoteInterest,
        chosen: &[Recipient<'_>],
    ) -> bool {
        let lacks_bridge = transit.publisher.request.is_some() && !self.config.info.jetstream;
        let noted = lacks_bridge.then(|| self.note_relay(transit, remote));
        let transit = Transit { publisher: noted.as_ref().unwrap_or(transit.publisher), ..transit };
        let reached = remote.plain.iter().filter(|holder| transit.provenance.may_reach(holder));
        let plain = reached.map(|holder| (&*holder.descriptor, None));
        if chosen.is_empty() {
            return self.send_to_neighbours(local, transit, plain);
        }
        let mut all: SmallVec<[Recipient<'_>; 4]> = plain.chain(chosen.iter().copied()).collect();
        all.sort_by_key(|(descriptor, _)| descriptor.address);
        self.send_to_neighbours(local, transit, all.into_iter())
    }

    /// Sends an answer to the cluster that waits for it, where it is published for everybody. `false` if the message is
    /// no such answer.
    #[inline]
    pub(crate) fn send_back(&mut self, local: &mut Local, transit: Transit<'_>, remote: &RemoteInterest) -> bool {
        let Transit { message, provenance, .. } = transit;
        let way = remote.way_back.as_ref().filter(|_| provenance.id == 0 && !provenance.is_imported);
        let Some((descriptor, Stake::Answer { prefix })) = way.map(|way| (&*way.descriptor, &way.stake)) else {
            return false;
        };
        let subject = [prefix, message.destination()].concat();
        let transit = Transit { message: &message.redirected(&subject), ..transit };
        self.send_to_neighbours(local, transit, [(descriptor, None)].into_iter())
    }

    /// Sends a message to `recipients`, among which those of one connection follow each other. `false` if there are
    /// none.
    #[inline]
    pub(crate) fn send_to_neighbours<'a>(
        &mut self,
        local: &mut Local,
        transit: Transit<'a>,
        recipients: impl Iterator<Item = Recipient<'a>>,
    ) -> bool {
        let Transit { account, publisher, message, provenance } = transit;
        if !may_leave(publisher.origin, message) {
            return false;
        }
        let Provenance { origin, reply_prefix, .. } = *provenance;
        let mut recipients = recipients.peekable();
        let has_any = recipients.peek().is_some();
        let request_names = [OnceCell::new(), OnceCell::new()];
        let mut itineraries: SmallVec<[(SiblingPos, Names<'_>); 2]> = SmallVec::new();
        let mut queues = Names::new();
        while let Some((descriptor, queue)) = recipients.next() {
            if let Some(queue) = queue.filter(|_| queues.len() < NAMES_MAX) {
                queues.push(queue);
            }
            if recipients.peek().is_some_and(|(next, _)| next.address == descriptor.address) {
                continue;
            }
            let path = publisher.request.and_then(|_| descriptor.request_path());
            if path.is_some_and(|path| path.leaves_to_bridge(Toward::Hub, message)) {
                queues.clear();
                continue;
            }
            if provenance.is_for_groups_only {
                queues.push(GROUPS_ONLY);
            }
            let names_request = publisher.request.is_some() || RequestId::split(&queues).1.len() < queues.len();
            if names_request && descriptor.settings.takes_request_ids {
                // An edge with a restricted remote bridges for itself. The hub would send the request back to it.
                let is_relayed = self.config.info.jetstream && path.is_some_and(|path| path.concerns(message))
                    || descriptor.side == Side::Route && publisher.request.is_some_and(RequestId::is_relayed);
                let name = || RequestId::name(publisher.request.map(|id| id.relayed(is_relayed)));
                queues.insert(0, request_names[usize::from(is_relayed)].get_or_init(name));
            }
            if let Some(pos) = self.siblings.find(descriptor.shard) {
                let open = itineraries.iter().position(|(of, names)| *of == pos && names.len() < NAMES_MAX);
                let place = open.unwrap_or_else(|| {
                    itineraries.push((pos, Names::from_slice(&[origin, reply_prefix])));
                    itineraries.len() - 1
                });
                itineraries[place].1.push(descriptor.address.bytes());
                itineraries[place].1.extend_from_slice(&queues);
            } else {
                let envelope = Envelope { origin, reply_prefix, queues: &queues };
                self.write_to_neighbour(local, descriptor.address, transit, envelope);
            }
            queues.clear();
        }
        for (pos, names) in &itineraries {
            let flags = MessageFlags { remote: true, ..MessageFlags::default() };
            self.feed(local, publisher, (*pos).into());
            self.siblings.open(*pos).push_message(account, publisher.origin, flags, names.iter().copied(), message);
        }
        has_any
    }

    /// A message that another shard has for neighbours of this one.
    pub(crate) fn follow_itinerary(&mut self, local: &mut Local, transit: Transit<'_>, mut names: QueueNames<'_>) {
        let (origin, reply_prefix) = (names.next().unwrap_or_default(), names.next().unwrap_or_default());
        let mut names = names.peekable();
        while let Some(address) = names.next().and_then(Address::read) {
            let queues: Names<'_> =
                std::iter::from_fn(|| names.next_if(|name| Address::read(name).is_none())).collect();
            let envelope = Envelope { origin, reply_prefix, queues: &queues };
            self.write_to_neighbour(local, address, transit, envelope);
        }
    }

    fn write_to_neighbour(&mut self, local: &mut Local, to: Address, transit: Transit<'_>, envelope: Envelope<'_>) {
        let Transit { account, publisher, message, .. } = transit;
        // An answer must find the subscription that waits for it.
        if !broken(Rule::RequestBeforeInterest) {
            self.neighbours.tell_news(local, &mut self.accounts, account);
        }
        let may_need_prefix = self.config.gateway.is_some() && message.reply_bytes != 0 && message.to.is_empty();
        let prefix =
            if may_need_prefix { self.neighbours.replies.prefix_for(&self.config, account, message) } else { None };
        let (slot, name) = (to.slot(), self.accounts[account].name.as_bytes());
        let conn = local.conns.get_mut(slot).filter(|conn| conn.cid == to.id() && conn.closing.is_none());
        // An account has no name on a shard that is yet to get the configuration with it.
        let Some(conn) = conn.filter(|_| !name.is_empty()) else { return };
        let Some(neighbour) = conn.neighbour.as_deref_mut() else { return };
        let mut envelope = envelope;
        if neighbour.descriptor.side == Side::Gateway {
            let is_refused =
                is_optimistic(&neighbour.descriptor) && neighbour.heard.refuses(name, message.destination());
            if is_refused && envelope.queues.is_empty() {
                return;
            }
            if let Some(prefix) = &prefix {
                envelope.reply_prefix = prefix;
            }
        }
        let line_bytes = envelope.line_bytes_max(name, message);
        if line_bytes > LINE_BYTES_MAX {
            for queues in &split_queues(envelope.queues, line_bytes, message.destination()) {
                self.write_to_neighbour(local, to, transit, Envelope { queues, ..envelope });
            }
            return;
        }
        let dialect = neighbour.dialect;
        let purpose = publisher.origin.purpose_in_cluster().filter(|_| dialect.has_purposes);
        let (departure, changed, cleaned, untraced);
        let mut message = message;
        // The other server does not trace what has a purpose.
        if message.header_bytes != 0 && purpose.is_none() {
            cleaned = local.tracer.drop_unchecked(message);
            if let Some(owned) = &cleaned {
                untraced = owned.message(message.subject, message.to);
                message = &untraced;
            }
        }
        if local.tracer.observes {
            departure = local.tracer.depart(conn, message);
            match &departure {
                Departure::Unchanged => {}
                Departure::Changed(owned) => {
                    changed = owned.message(message.subject, message.to);
                    message = &changed;
                }
                Departure::Withheld => return,
            }
            if crate::host::logging::trace_enabled() {
                crate::shard::connection::trace::to_server(conn, dialect, name, &envelope, message);
            }
        }
        let Some(neighbour) = conn.neighbour.as_deref_mut() else { return };
        if message.reply_bytes != 0
            && is_pull(message.destination())
            && purpose.is_none()
            && local.intake.has_service
            && neighbour.descriptor.side == Side::Route
        {
            self.neighbours.pulls.add(local.now, &neighbour.descriptor, account, message);
        }
        let pending = conn.out.pending();
        tell_purpose(&mut neighbour.purpose_told, purpose, &mut conn.out, &mut local.buffers);
        if message.header_bytes == 0 || conn.options.headers {
            conn.out.write_routed(&mut local.buffers, dialect, name, &envelope, message);
        } else {
            let plain = without_headers(&mut local.scratch, message);
            conn.out.write_routed(&mut local.buffers, dialect, name, &envelope, &plain);
        }
        let flow = Flow { out_msgs: 1, out_bytes: message.size() as u64, ..Flow::default() };
        self.ledger.carry(neighbour.descriptor.side, account, flow);
        conn.count_deliveries(&mut local.counters, 1, message.size());
        local.note_routed(slot, pending);
        local.gate(slot, pending, publisher);
    }

    /// Sends a burst that was published on this server, and may leave it, to the neighbours of `holders`.
    pub(crate) fn send_burst(
        &mut self,
        local: &mut Local,
        holders: &[Arc<Holder>],
        account: AccountNo,
        publisher: &Publisher,
        burst: &Burst<'_>,
    ) {
        let mut last = None;
        for holder in holders.iter().filter(|holder| Provenance::OWN.may_reach(holder)) {
            let to = holder.descriptor.address;
            if last.replace(to) == Some(to) {
                continue;
            }
            if let Some(pos) = self.siblings.find(holder.descriptor.shard) {
                self.feed(local, publisher, pos.into());
                self.siblings.open(pos).push_burst(account, publisher.origin, BurstTarget::Neighbour(to), burst, None);
            } else {
                self.write_burst(local, to, account, publisher, burst);
            }
        }
    }

    /// The same for one neighbour of this shard.
    pub(crate) fn write_burst(
        &mut self,
        local: &mut Local,
        to: Address,
        account: AccountNo,
        publisher: &Publisher,
        burst: &Burst<'_>,
    ) {
        if !broken(Rule::RequestBeforeInterest) {
            self.neighbours.tell_news(local, &mut self.accounts, account);
        }
        if local.tracer.observes || !burst.to.is_empty() || !self.write_whole(local, to, account, publisher, burst) {
            for message in burst.messages() {
                self.write_to_neighbour(local, to, Transit::own(account, publisher, &message), Envelope::default());
            }
        }
    }

    /// `false` if nothing has happened, since [`Router::write_to_neighbour`] has to look at each message.
    fn write_whole(
        &mut self,
        local: &mut Local,
        to: Address,
        account: AccountNo,
        publisher: &Publisher,
        burst: &Burst<'_>,
    ) -> bool {
        let (slot, name, origin) = (to.slot(), self.accounts[account].name.as_bytes(), publisher.origin);
        let conn = local.conns.get_mut(slot).filter(|conn| conn.cid == to.id() && conn.closing.is_none());
        let Some(conn) = conn.filter(|_| !name.is_empty()) else { return false };
        let Some(neighbour) = conn.neighbour.as_deref_mut() else { return false };
        let purpose = origin.purpose_in_cluster().filter(|_| neighbour.dialect.has_purposes);
        let (beginning, side) = (neighbour.dialect.beginning(name), neighbour.descriptor.side);
        let (pending, bytes) = (conn.out.pending(), burst.routed_bytes(&beginning));
        // Those of a client ask for no trace, but stored ones may.
        let passes_headers = conn.options.headers && purpose == origin.purpose();
        if side == Side::Gateway
            || burst.totals.with_headers > 0 && !passes_headers
            || bytes > LINE_BYTES_MAX / 2
            || pending + bytes > local.thresholds.unhindered_bytes(origin)
        {
            return false;
        }
        tell_purpose(&mut neighbour.purpose_told, purpose, &mut conn.out, &mut local.buffers);
        conn.out.write_with(&mut local.buffers, bytes, |out| burst.write_routed(out, &beginning));
        let flow =
            Flow { out_msgs: burst.count() as u64, out_bytes: burst.totals.payload_bytes as u64, ..Flow::default() };
        self.ledger.carry(side, account, flow);
        conn.count_deliveries(&mut local.counters, burst.count(), burst.totals.payload_bytes);
        local.note_routed(slot, pending);
        true
    }
}

impl Local {
    /// Has a neighbour written to, for which `pending` bytes were queued before its last messages.
    #[inline(always)]
    fn note_routed(&mut self, slot: ConnSlot, pending: usize) {
        let (conn, shift) = (&mut self.conns[slot], self.thresholds.neighbour_flush_shift);
        self.due.write(slot, conn);
        if conn.out.pending() >> shift != pending >> shift {
            self.due.large.push(slot);
        }
    }
}

/// Says why the next messages are sent, unless that is what was `told` last.
#[inline(always)]
fn tell_purpose(told: &mut Option<Purpose>, purpose: Option<Purpose>, out: &mut Outbound, buffers: &mut Buffers) {
    if std::mem::replace(told, purpose) != purpose {
        for part in [b"PURPOSE ".as_slice(), purpose.map(Purpose::name).unwrap_or_default(), b"\r\n"] {
            out.write(buffers, part);
        }
    }
}

/// Spreads the queue groups of a message whose line is too long over lines that fit. Only the first of them is for
/// subscribers outside of groups too. There are none if the subjects alone are too long.
#[cold]
fn split_queues<'a>(queues: &[&'a [u8]], line_bytes: usize, subject: &[u8]) -> Vec<Vec<&'a [u8]>> {
    let bytes_of = |queue: &&[u8]| 1 + queue.len();
    let fixed_bytes = line_bytes - queues.iter().map(bytes_of).sum::<usize>() + bytes_of(&GROUPS_ONLY);
    let Some(room) = LINE_BYTES_MAX.checked_sub(fixed_bytes).filter(|_| !queues.iter().any(|name| is_refuser(name)))
    else {
        log_oversized("A message", subject);
        return Vec::new();
    };
    let (mut line, groups): (Vec<_>, Vec<_>) = queues.iter().copied().partition(|queue| *queue == GROUPS_ONLY);
    let (mut lines, mut left) = (Vec::new(), room);
    for group in groups {
        let bytes = bytes_of(&group);
        if bytes > room {
            log_oversized("A message for a queue group", subject);
            continue;
        }
        if bytes > left {
            lines.push(std::mem::replace(&mut line, vec![GROUPS_ONLY]));
            left = room;
        }
        line.push(group);
        left -= bytes;
    }
    lines.push(line);
    lines
}
