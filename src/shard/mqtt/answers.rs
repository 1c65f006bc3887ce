//! What follows when the store has answered, or will not.

use prost::Message;

use super::MqttHandler;
use super::link::{Entry, Presence, Then};
use super::publish::Parts;
use crate::auth::AccountNo;
use crate::shard::io::Io;
use crate::shard::service::Source;
use crate::shard::slots::ConnSlot;
use crate::wire::errors::CloseReason;
use crate::wire::mqtt::control::Fault;
use crate::wire::mqtt::link::{Action, Answer, Disconnect, FromStore, Outcome, Publication, QUEUED_PREFIX};
use crate::wire::mqtt::pieces::{Joined, Piece};
use crate::wire::mqtt::properties::{Marks, mark_queued};
use crate::wire::mqtt::publish::{Ack, AckKind};
use crate::wire::mqtt::{Reason, Version};

impl MqttHandler<'_> {
    /// Takes a piece of a frame of the store.
    pub(super) fn take_piece<I: Io>(&mut self, io: &mut I, account: AccountNo, bytes: bytes::Bytes) {
        let (link, piece_bytes) = (self.shard.local.mqtt.link(account), bytes.len() as u64);
        let Some(piece) = Piece::parse(bytes).filter(|piece| piece.round == link.round.number) else { return };
        link.presence = Presence::Present;
        link.round.heard_bytes += piece_bytes;
        match link.round.pieces.join(piece) {
            // On a slow way, the whole may take longer than a link waits.
            Joined::Part => link.clock.waits_since = link.clock.waits_since.and(Some(self.shard.local.now)),
            Joined::Frame(frame) => match FromStore::decode(frame) {
                Ok(frame) => self.take_frame(io, account, frame),
                Err(_) => self.shard.local.begin_round(account),
            },
            Joined::Gap => self.shard.local.begin_round(account),
        }
    }

    fn take_frame<I: Io>(&mut self, io: &mut I, account: AccountNo, frame: FromStore) {
        self.shard.local.mqtt.link(account).store = frame.store;
        for answer in frame.answers {
            self.finish_local_entries(io, account);
            let Some(entry) = self.shard.local.mqtt.link(account).pop_sent() else {
                return self.shard.local.begin_round(account);
            };
            self.finish_entry(io, account, entry, Some(answer));
        }
        self.finish_local_entries(io, account);
        let link = self.shard.local.mqtt.link(account);
        link.clock.waits_since = link.has_sent().then_some(self.shard.local.now);
        for delivery in &frame.deliveries {
            let message = delivery.message.map(|index| frame.messages.get(index as usize));
            if let Some(slot) = self.find_client(account, delivery.cid).filter(|_| message != Some(None)) {
                self.shard.local.deliver_queued(slot, delivery, message.flatten());
                self.shard.flush_if_large(io);
            }
        }
        for retained in frame.retained {
            if let Some(slot) = self.find_client(account, retained.cid) {
                self.shard.local.deliver_retained(slot, retained);
                self.shard.flush_if_large(io);
            }
        }
        for cid in frame.displaced {
            if let Some(slot) = self.find_client(account, cid) {
                self.shard.close(slot, CloseReason::Mqtt(Reason::SessionTakenOver));
            }
        }
    }

    fn find_client(&mut self, account: AccountNo, cid: u64) -> Option<ConnSlot> {
        self.shard.local.mqtt.link(account).by_cid.get(&cid).copied()
    }

    pub(super) fn finish_local_entries<I: Io>(&mut self, io: &mut I, account: AccountNo) {
        while let Some(entry) = self.shard.local.mqtt.link(account).pop_local() {
            self.finish_entry(io, account, entry, None);
        }
    }

    /// Does what follows from an entry. It has no answer if it is local, or if there is no store.
    pub(super) fn finish_entry<I: Io>(&mut self, io: &mut I, account: AccountNo, entry: Entry, answer: Option<Answer>) {
        let is_there = self.shard.local.dequeued(&entry);
        let (slot, cid) = (entry.slot, entry.operation.cid);
        let outcome = answer.as_ref().map_or(Outcome::Done, Answer::outcome);
        let has_changed = matches!(entry.operation.action, Some(Action::Change(_))) && outcome == Outcome::Done;
        if has_changed
            && is_there
            && answer.is_some()
            && let Some(session) = &mut self.shard.local.mqtt.client(slot).session
        {
            session.last_change = entry.operation.number;
        }
        match (entry.operation.action, entry.then) {
            (Some(Action::Publish(publication)), then) => {
                let origin = Source { shard: self.shard.id(), conn: slot, cid };
                let outcome = self.route_publish(io, account, origin, &publication, answer);
                match then {
                    // Routing may have closed it.
                    _ if publication.packet_id == 0 || self.find_client(account, cid).is_none() => {}
                    Then::Release if matches!(outcome, Outcome::Done | Outcome::Duplicate) => {
                        self.shard.local.end_claim(slot, publication.packet_id as u16);
                    }
                    Then::Release => self.shard.close(slot, CloseReason::Mqtt(Reason::ServerUnavailable)),
                    _ => self.answer_publish(slot, &publication, outcome),
                }
            }
            (Some(Action::Connect(_)), _) if !is_there => {
                if let Some(Answer { session, .. }) = answer.filter(|_| outcome == Outcome::Done) {
                    let mut entry = Entry::new(Action::Disconnect(Disconnect::default()), Then::Nothing);
                    (entry.operation.cid, entry.operation.session) = (cid, session);
                    self.shard.local.mqtt.link(account).push(entry);
                }
            }
            _ if !is_there => {}
            (Some(Action::Connect(_)), _) => self.resume_session(slot, answer),
            _ if outcome == Outcome::Displaced => self.shard.close(slot, CloseReason::Mqtt(Reason::SessionTakenOver)),
            (Some(Action::Fetch(_)), _) if answer.is_none() => self.shard.local.end_fetches(slot),
            (Some(Action::Claim(packet_id)), _) => {
                self.publish_held(slot, packet_id as u16, answer.and_then(|answer| answer.held).as_deref());
            }
            (Some(Action::Release(packet_id)), _) => {
                let refusal = (outcome != Outcome::Done).then_some(Reason::PacketIdentifierNotFound);
                self.shard.local.write_ack(slot, Ack::new(AckKind::Pubcomp, packet_id as u16, refusal));
            }
            (_, Then::Connack) => self.shard.local.accept_mqtt_client(slot, false),
            (_, Then::Suback(suback)) => self.send_suback(slot, *suback, outcome == Outcome::Done),
            (_, Then::Ack(ack)) => self.shard.local.write_ack(slot, ack),
            (_, Then::Write(packet)) => self.shard.local.write_packet(slot, &packet),
            (_, Then::Nothing | Then::Owed | Then::Release) => {}
        }
    }

    /// Routes a message, if the store has taken it.
    fn route_publish<I: Io>(
        &mut self,
        io: &mut I,
        account: AccountNo,
        origin: Source,
        publication: &Publication,
        answer: Option<Answer>,
    ) -> Outcome {
        let (link, Marks { qos, retain, .. }) = (self.shard.local.mqtt.link(account), Marks::of(&publication.headers));
        let unstored = if retain && link.lacks_store() { Outcome::NoRoom } else { Outcome::Done };
        let outcome = answer.as_ref().map_or(unstored, Answer::outcome);
        let store = link.store;
        // Nobody sends again what has no packet id, so those who can have it get it.
        if outcome == Outcome::Done || publication.packet_id == 0 {
            let queued = answer.filter(|answer| answer.is_queued);
            let marked = queued.map(|answer| {
                mark_queued(
                    &self.shard.config.access.account(account).name,
                    publication,
                    store,
                    &answer.groups,
                    self.shard.config.max_payload,
                )
            });
            let parts = Parts::of(publication);
            self.route_parts(
                io,
                account,
                origin,
                Parts { headers: marked.as_deref().unwrap_or(parts.headers), ..parts },
            );
            // The subscribers of a nats-server pass over the routed copy too, and get theirs from its stream.
            if qos > 0 && self.shard.router.accounts[account].services.has_mqtt_store() {
                let subject = &[QUEUED_PREFIX, parts.subject].concat();
                self.route_parts(io, account, origin, Parts { subject, reply: b"", ..parts });
            }
        }
        outcome
    }

    fn answer_publish(&mut self, slot: ConnSlot, publication: &Publication, outcome: Outcome) {
        let (qos, packet_id) = (Marks::of(&publication.headers).qos, publication.packet_id as u16);
        let client = self.shard.local.mqtt.client(slot);
        let refusal = match outcome {
            Outcome::Done | Outcome::Duplicate => None,
            Outcome::Displaced => return self.shard.close(slot, CloseReason::Mqtt(Reason::SessionTakenOver)),
            _ if client.version == Version::V5 => Some(Reason::QuotaExceeded),
            _ => {
                return self
                    .fail_client(slot, &Fault(Reason::QuotaExceeded, "the stream $MQTT refuses a message".into()));
            }
        };
        if refusal.is_some() {
            client.unreleased.remove(&packet_id);
        }
        Ack::of_publish(qos, packet_id, refusal).into_iter().for_each(|ack| self.shard.local.write_ack(slot, ack));
    }
}
