//! What a client gets: routed messages, those of its session's queue, and its answers to them.

use smallvec::SmallVec;

use super::Scratch;
use super::link::{Entry, Then};
use super::publish::Parts;
use super::window::Waiting;
use crate::base::subject::matches;
use crate::shard::Local;
use crate::shard::routing::deliver::{Publisher, Rendered, rendered_part};
use crate::shard::slots::{ConnSlot, SubSlot};
use crate::wire::errors::CloseReason;
use crate::wire::message::Message;
use crate::wire::mqtt::link::{self, Action, Delivery, Publication, queue_packet_id};
use crate::wire::mqtt::properties::{Marks, put_properties};
use crate::wire::mqtt::publish::{Ack, AckKind, Head};
use crate::wire::mqtt::reply::response_subject;
use crate::wire::mqtt::sparkplug::CERTIFICATES;
use crate::wire::mqtt::topic::{hides_dollar, put_topic};
use crate::wire::mqtt::{Reason, Version};

/// A message for one client.
pub(super) struct Outgoing<'a> {
    pub(super) parts: Parts<'a>,
    /// Its flags, and its packet id if the store has given one.
    pub(super) head: Head<'a>,
    pub(super) age_s: u32,
    pub(super) subscription_ids: &'a [u32],
}

impl Local {
    /// Delivers a routed message to a subscription that may have it. `false` if it was not taken.
    #[inline(never)]
    pub(crate) fn deliver_to_mqtt(
        &mut self,
        sub_slot: SubSlot,
        message: &Message<'_>,
        publisher: &Publisher,
        rendered: Option<&mut Rendered>,
    ) -> bool {
        let (sub, options) = (&self.subs[sub_slot], self.sub_options(sub_slot));
        let (slot, is_own) = (sub.conn, publisher.here == Some(sub.conn));
        if options.no_local && is_own || message.subject.starts_with(b"$") && hides_dollar(&sub.subject) {
            return false;
        }
        let (headers, payload) = message.body()[..message.size()].split_at(message.header_bytes);
        let (marks, account) = (Marks::of(headers), &self.config.access.account(self.conns[slot].account).name);
        // What a consumer delivers has the subject and the headers with which it was stored.
        let is_queued_by = |number| message.to.is_empty() && marks.is_queued_by(number, account, message.subject);
        let (client, mut qos) = (self.mqtt.client(slot), marks.qos.min(options.qos));
        let is_queued = match (&sub.queue, client.session) {
            (Some(group), _) => marks.qos > 0 && is_queued_by(link::hash(group)),
            (None, Some(session)) => qos > 0 && is_queued_by(session.store),
            (None, None) => false,
        };
        if is_queued {
            return true;
        }
        if client.session.is_some() {
            // The next connection would not know of the packet id, and the client would take its next use for a duplicate.
            qos = qos.min(1);
        }
        if marks.retain {
            client.fetches.supersede(message.subject);
        }
        let pending = self.conns[slot].out.pending() + client.window.waiting_bytes();
        if pending > self.thresholds.gate_bytes && self.thresholds.drops_at_gate {
            return false;
        }
        if !is_own {
            self.gate(slot, pending, publisher);
        }
        let retain = marks.retain && (options.retain_as_published || message.subject.starts_with(CERTIFICATES));
        let outgoing = Outgoing {
            parts: Parts { subject: message.subject, reply: message.reply(), headers, payload },
            head: Head { qos, retain, ..Head::default() },
            age_s: 0,
            subscription_ids: if options.id == 0 { &[] } else { std::slice::from_ref(&options.id) },
        };
        let is_sent = self.send_publish(slot, &outgoing, rendered);
        self.subs[sub_slot].delivered += u64::from(is_sent);
        is_sent
    }

    /// Takes the next step for a message of a session's queue.
    pub(super) fn deliver_queued(&mut self, slot: ConnSlot, delivery: &Delivery, message: Option<&Publication>) {
        let (client, packet_id) = (self.mqtt.client(slot), queue_packet_id(delivery.number));
        let Some(session) = &mut client.session else { return };
        let is_new = delivery.number >= session.next;
        if is_new {
            (session.next, session.stamp) = (delivery.number + 1, delivery.stamp);
        }
        let Some(message) = message else {
            // The store repeats its releases in each round. Some clients take a second PUBREL on one connection for an error.
            if is_new || client.window.awaits_release(packet_id) {
                client.window.expect(packet_id, AckKind::Pubcomp);
                self.write_ack(slot, Ack::new(AckKind::Pubrel, packet_id, None));
            }
            return;
        };
        let (subject, is_retained) = (&message.subject[..], Marks::of(&message.headers).retain);
        if is_retained {
            client.fetches.supersede(subject);
        }
        let (mut ids, mut retain) = (SmallVec::<[u32; 4]>::new(), false);
        if client.has_options {
            let subs = self.conns[slot].subs.iter().filter(|sub| matches(&self.subs[**sub].subject, subject));
            for options in subs.map(|sub| self.sub_options(*sub)) {
                retain |= is_retained && options.retain_as_published;
                ids.extend((options.id != 0).then_some(options.id));
            }
            ids.sort_unstable();
            ids.dedup();
        }
        let (qos, is_duplicate) = (delivery.qos.clamp(1, 2) as u8, delivery.is_duplicate);
        let head = Head { qos, retain, is_duplicate, packet_id, ..Head::default() };
        let outgoing = Outgoing { parts: Parts::of(message), head, age_s: message.age_s, subscription_ids: &ids };
        if !self.may_get(slot, subject) || !self.send_publish(slot, &outgoing, None) {
            self.enqueue(slot, Entry::new(Action::Completed(packet_id.into()), Then::Nothing));
        }
    }

    /// Whether the present user of a session may get a message, whoever has subscribed.
    fn may_get(&mut self, slot: ConnSlot, subject: &[u8]) -> bool {
        let (conn, looks) = (&self.conns[slot], &mut self.looks);
        let Some(rules) = conn.permits.as_ref().map(|permits| permits.rules()) else { return true };
        let shared = conn.subs.iter().map(|sub| &self.subs[*sub]).filter(|sub| sub.queue.is_some());
        let groups = shared.filter(|sub| matches(&sub.subject, subject)).map(|sub| sub.queue.as_deref());
        std::iter::once(None).chain(groups).any(|group| {
            rules.may_subscribe(subject, group, looks).is_some() && rules.may_receive(subject, group, looks)
        })
    }

    /// Writes a PUBLISH, or has it wait for the window. `false` if the message has no topic, or is too large for the client.
    #[inline]
    pub(super) fn send_publish(
        &mut self,
        slot: ConnSlot,
        outgoing: &Outgoing<'_>,
        rendered: Option<&mut Rendered>,
    ) -> bool {
        let Outgoing { parts: Parts { subject, reply, headers, payload }, head, age_s, subscription_ids } = *outgoing;
        let client = self.mqtt.clients.get_mut(&slot).expect("a connection with subscriptions has sent CONNECT");
        let (conn, version) = (&mut self.conns[slot], client.version);
        let (pending, reply) = (conn.out.pending(), response_subject(reply));
        // No sid of NATS has a blank.
        let form = [b' ', version as u8, head.retain.into()];
        let rendered =
            rendered.filter(|_| head.qos == 0 && subscription_ids.is_empty() && client.packet_bytes_max.is_none());
        if let Some((_, part)) = rendered.iter().flat_map(|known| known.iter()).find(|(known, _)| known[..] == form) {
            conn.out.write_part(&mut self.buffers, *part);
        } else {
            let Scratch { names: topic, metadata: properties, whole: start } = &mut self.mqtt.outgoing;
            [&mut *topic, properties, start].into_iter().for_each(Vec::clear);
            if !put_topic(topic, subject) {
                return false;
            }
            if version == Version::V5 {
                put_properties(properties, reply, headers, age_s, subscription_ids);
            }
            let Some(id_offset) = Head { topic, properties, ..head }.write(start, version, payload.len()) else {
                return false;
            };
            if client.packet_bytes_max.is_some_and(|max| start.len() + payload.len() > max as usize) {
                return false;
            }
            if head.qos == 0 || client.window.has_room() {
                if head.qos > 0 {
                    start[id_offset..][..2]
                        .copy_from_slice(&client.window.open(head.qos, head.packet_id).to_be_bytes());
                }
                let write = |out: &mut Vec<u8>| [start, payload].iter().for_each(|part| out.extend_from_slice(part));
                match rendered.and_then(|rendered| rendered_part(rendered, &mut self.buffers, &form, write)) {
                    Some(part) => conn.out.write_part(&mut self.buffers, part),
                    None => [start, payload].iter().for_each(|part| conn.out.write(&mut self.buffers, part)),
                }
            } else {
                let (packet, Head { qos, packet_id, .. }) = ([start, payload].concat(), head);
                client.window.push(Waiting { packet, id_offset, qos, packet_id });
                if client.window.waiting_bytes() > self.thresholds.pending_max {
                    self.due.cut_off.push((slot, CloseReason::SlowConsumerPending));
                }
            }
        }
        if let Some(permits) = conn.permits.as_mut().filter(|_| !reply.is_empty()) {
            permits.delivered(reply, self.now);
        }
        conn.count_deliveries(&mut self.counters, 1, payload.len());
        self.note_output(slot, pending);
        true
    }

    /// Takes a PUBACK, PUBREC or PUBCOMP.
    pub(super) fn take_ack(&mut self, slot: ConnSlot, ack: Ack) {
        let window = &mut self.mqtt.client(slot).window;
        let (is_expected, is_of_queue) = (window.take(ack), window.is_of_queue(ack.packet_id));
        let goes_on = ack.kind == AckKind::Pubrec && !ack.is_refusal();
        match (is_expected, is_of_queue, goes_on) {
            (true, true, true) => self.enqueue(slot, Entry::new(Action::Received(ack.packet_id.into()), Then::Nothing)),
            (true, true, false) => {
                self.enqueue(slot, Entry::new(Action::Completed(ack.packet_id.into()), Then::Nothing))
            }
            (true, false, true) => self.write_ack(slot, Ack::new(AckKind::Pubrel, ack.packet_id, None)),
            (false, false, true) => {
                self.write_ack(slot, Ack::new(AckKind::Pubrel, ack.packet_id, Some(Reason::PacketIdentifierNotFound)))
            }
            // What is left of an earlier connection is answered when the store has sent it again.
            _ => {}
        }
        while let Some(packet) = self.mqtt.client(slot).window.pop() {
            self.write_packet(slot, &packet);
        }
    }
}
