//! What a client publishes.

use bytes::Bytes;

use super::connect::ALIAS_MAX;
use super::input::Progress;
use super::link::{Entry, Then};
use super::{MqttHandler, Scratch};
use crate::auth::AccountNo;
use crate::shard::Local;
use crate::shard::connection::commands::is_reserved_reply;
use crate::shard::connection::permission::Permission;
use crate::shard::connection::stops::Stop;
use crate::shard::io::Io;
use crate::shard::routing::deliver::{Publisher, Transit};
use crate::shard::service::Source;
use crate::shard::service::purpose::is_closed_to_mqtt;
use crate::shard::slots::ConnSlot;
use crate::wire::errors::Violation;
use crate::wire::message::{Message, Tail, push_size};
use crate::wire::mqtt::control::Will;
use crate::wire::mqtt::link::{Action, Publication, fingerprint};
use crate::wire::mqtt::properties::{MARK_BYTES, Properties};
use crate::wire::mqtt::publish::{Ack, AckKind, Head};
use crate::wire::mqtt::{Reason, Version, sparkplug, topic};

/// A message as subscribers get it.
#[derive(Clone, Copy)]
pub(super) struct Parts<'a> {
    pub(super) subject: &'a [u8],
    pub(super) reply: &'a [u8],
    pub(super) headers: &'a [u8],
    pub(super) payload: &'a [u8],
}

impl<'a> Parts<'a> {
    pub(super) fn of(publication: &'a Publication) -> Self {
        let Publication { subject, reply, headers, payload, .. } = publication;
        Self { subject, reply, headers, payload }
    }

    pub(super) fn size(&self) -> usize {
        self.headers.len() + self.payload.len()
    }

    pub(super) fn to_publication(self, packet_id: u16) -> Box<Publication> {
        let parts = [self.subject, self.reply, self.headers, self.payload];
        let mut whole = Bytes::from(parts.concat());
        let [subject, reply, headers, payload] = parts.map(|part| whole.split_to(part.len()));
        Box::new(Publication { subject, reply, headers, payload, packet_id: packet_id.into(), age_s: 0 })
    }

    /// `buffer` takes all but the subject.
    #[inline]
    pub(super) fn to_message(self, buffer: &'a mut Vec<u8>) -> Message<'a> {
        let Self { subject, reply, headers, payload } = self;
        buffer.clear();
        if !reply.is_empty() {
            buffer.push(b' ');
            buffer.extend_from_slice(reply);
        }
        if !headers.is_empty() {
            push_size(buffer, headers.len());
        }
        push_size(buffer, self.size());
        buffer.extend_from_slice(b"\r\n");
        let argument_bytes = buffer.len();
        [headers, payload, b"\r\n"].iter().for_each(|part| buffer.extend_from_slice(part));
        let (reply_bytes, header_bytes) = (reply.len(), headers.len());
        Message { subject, to: b"", reply_bytes, header_bytes, argument_bytes, tail: Tail::Joined(buffer) }
    }
}

impl MqttHandler<'_> {
    /// Takes a PUBLISH of so many bytes. An error closes the connection.
    #[inline]
    pub(super) fn take_publish<I: Io>(
        &mut self,
        io: &mut I,
        slot: ConnSlot,
        head: Head<'_>,
        payload: &[u8],
        packet_bytes: usize,
    ) -> Result<Progress, Reason> {
        let properties = Properties::parse(head.properties)?;
        let aliased =
            properties.alias.map(|alias| self.shard.local.resolve_alias(slot, alias, head.topic)).transpose()?;
        let head = Head { topic: aliased.as_deref().unwrap_or(head.topic), ..head };
        let mut scratch = std::mem::take(&mut self.shard.local.mqtt.incoming);
        let Scratch { names, metadata, whole } = &mut scratch;
        let outcome =
            self.shard.local.translate(slot, &head, &properties, payload, (names, metadata)).and_then(|parts| {
                if self.shard.local.conns[slot].rate_limit.is_some()
                    && self.shard.local.awaits_tokens_for(slot, parts.subject, packet_bytes)
                {
                    return Ok(Progress::AwaitsTokens);
                }
                self.publish_parts(io, slot, (&head, &properties), parts, whole).map(|()| Progress::Done)
            });
        self.shard.local.mqtt.incoming = scratch;
        outcome
    }

    #[inline]
    fn publish_parts<I: Io>(
        &mut self,
        io: &mut I,
        slot: ConnSlot,
        (&Head { qos, retain, packet_id, topic, .. }, properties): (&Head<'_>, &Properties<'_>),
        parts: Parts<'_>,
        buffer: &mut Vec<u8>,
    ) -> Result<(), Reason> {
        self.shard.local.conns[slot].rate_limit.iter_mut().for_each(|limit| limit.advance());
        let admitted = self.admit_parts(slot, parts);
        let correlation = properties.correlation.filter(|_| !parts.reply.is_empty());
        let reply = correlation.and_then(|data| self.reply_subject(slot, parts, data));
        let subject = admitted.as_ref().ok().and_then(Option::as_deref).unwrap_or(parts.subject);
        let parts = Parts { subject, reply: reply.as_deref().unwrap_or(parts.reply), ..parts };
        let (client, is_birth) = (self.shard.local.mqtt.client(slot), !retain && sparkplug::is_birth(subject));
        if admitted.is_ok() && (qos, retain, is_birth, client.backlog.publishes) == (0, false, false, 0) {
            self.shard.publish(io, slot, &parts.to_message(buffer), None);
            return Ok(());
        }
        if self.shard.local.mqtt.link(self.shard.local.conns[slot].account).is_choked(self.shard.local.now) {
            return Err(Reason::ServerUnavailable);
        }
        let client = self.shard.local.mqtt.client(slot);
        // The store knows the open ids of a persistent session.
        let is_repeated =
            qos == 2 && admitted.is_ok() && !client.unreleased.insert(packet_id) && client.session.is_none();
        if client.version == Version::V5 && client.unreleased.len() > self.shard.config.mqtt.max_ack_pending().into() {
            return Err(Reason::ReceiveMaximumExceeded);
        }
        self.shard.local.conns[slot].count_publishes(
            &mut self.shard.local.counters,
            1,
            parts.size(),
            self.shard.local.now,
        );
        if admitted.is_ok() && !is_repeated {
            if is_birth {
                self.shard.local.retain_certificate(slot, parts);
            }
            let mut entry = Entry::publish(parts.to_publication(packet_id));
            entry.operation.fingerprint = if qos == 2 { fingerprint(topic, parts.payload) } else { 0 };
            self.shard.local.enqueue(slot, entry);
        } else if let Some(ack) = Ack::of_publish(qos, packet_id, admitted.err()) {
            self.shard.local.enqueue(slot, Entry::local(Then::Ack(ack)));
        }
        Ok(())
    }

    /// Whether a client may publish a message, and what a mapping makes of its subject.
    #[inline]
    pub(super) fn admit_parts(&mut self, slot: ConnSlot, parts: Parts<'_>) -> Result<Option<Vec<u8>>, Reason> {
        let (account, has_rules) =
            (self.shard.local.conns[slot].account, self.shard.local.conns[slot].permits.is_some());
        let violation = match parts {
            Parts { subject: subject @ [b'$' | b'_', ..], .. } if is_closed_to_mqtt(subject) => {
                Some(Violation::Publish(subject))
            }
            Parts { reply: reply @ [b'$' | b'_', ..], .. } if is_closed_to_mqtt(reply) || is_reserved_reply(reply) => {
                Some(Violation::PublishReply(reply))
            }
            _ => None,
        };
        if let Some(violation) = violation {
            self.shard.local.violation(slot, &violation);
            return Err(Reason::NotAuthorized);
        }
        let maps = self.shard.router.accounts[account].maps;
        let mapped = if maps { self.shard.router.map(&self.shard.local, account, parts.subject) } else { None };
        // A mapping may put an API together of what the client has chosen.
        let is_denied = mapped.as_deref().is_some_and(is_closed_to_mqtt)
            || has_rules
                && self.shard.local.permission(slot, mapped.as_deref().unwrap_or(parts.subject)) == Permission::Denied;
        if is_denied { Err(Reason::NotAuthorized) } else { Ok(mapped) }
    }

    /// A will is judged when its client connects.
    pub(super) fn admit_will(&mut self, slot: ConnSlot, will: &Will) -> Result<Publication, Reason> {
        let head = Head { qos: will.qos(), retain: will.retain(), topic: will.topic(), ..Head::default() };
        let (mut names, mut headers) = (Vec::new(), Vec::new());
        let parts =
            self.shard.local.translate(slot, &head, &will.properties(), will.payload(), (&mut names, &mut headers))?;
        let mapped = self.admit_parts(slot, parts)?;
        Ok(*Parts { subject: mapped.as_deref().unwrap_or(parts.subject), ..parts }.to_publication(0))
    }

    /// Routes a message that was counted and admitted when it came, from a connection that may be gone.
    pub(super) fn route_parts<I: Io>(&mut self, io: &mut I, account: AccountNo, origin: Source, parts: Parts<'_>) {
        let here = self.shard.local.has(origin.conn, origin.cid).then_some(origin.conn);
        let mut buffer = std::mem::take(&mut self.shard.local.mqtt.incoming.whole);
        let (publisher, message) = (Publisher::new(origin, here), parts.to_message(&mut buffer));
        self.shard.publish_for(io, Transit::own(account, &publisher, &message));
        self.shard.local.mqtt.incoming.whole = buffer;
    }
}

impl Local {
    /// Makes a message of a PUBLISH, with its subjects in one buffer and its headers in the other.
    #[inline]
    fn translate<'a>(
        &self,
        slot: ConnSlot,
        head: &Head<'_>,
        properties: &Properties<'_>,
        payload: &'a [u8],
        (names, headers): (&'a mut Vec<u8>, &'a mut Vec<u8>),
    ) -> Result<Parts<'a>, Reason> {
        if head.qos == 2 && self.config.mqtt.rejects_qos2 {
            return Err(Reason::QosNotSupported);
        }
        if head.topic.is_empty() {
            return Err(Reason::ProtocolError);
        }
        names.clear();
        topic::put_subject(names, head.topic)?;
        let subject_bytes = names.len();
        if let Some(response_topic) = properties.response_topic {
            topic::put_subject(names, response_topic).map_err(|_| Reason::ProtocolError)?;
        }
        if !self.config.fits_control_line(names.len()) {
            return Err(Reason::TopicNameInvalid);
        }
        headers.clear();
        properties.put_headers(headers, head.qos, head.retain);
        let (subject, reply) = names.split_at(subject_bytes);
        let parts = Parts { subject, reply, headers, payload };
        if parts.size() + MARK_BYTES > self.max_payload(slot) { Err(Reason::PacketTooLarge) } else { Ok(parts) }
    }

    /// Keeps a copy of a birth of Sparkplug.
    fn retain_certificate(&mut self, slot: ConnSlot, birth: Parts<'_>) {
        let (subject, mut headers) = ([sparkplug::CERTIFICATES, birth.subject].concat(), Vec::new());
        Properties::default().put_headers(&mut headers, 0, true);
        let certificate = Parts { subject: &subject, reply: b"", headers: &headers, payload: birth.payload };
        self.enqueue(slot, Entry::publish(certificate.to_publication(0)));
    }

    /// The topic of a PUBLISH with an alias, which it sets if it has one of its own.
    fn resolve_alias(&mut self, slot: ConnSlot, alias: u16, topic: &[u8]) -> Result<Box<[u8]>, Reason> {
        if !(1..=ALIAS_MAX).contains(&alias) {
            return Err(Reason::TopicAliasInvalid);
        }
        let aliases = &mut self.mqtt.client(slot).aliases;
        if !topic.is_empty() {
            aliases.insert(alias, topic.into());
        }
        aliases.get(&alias).cloned().ok_or(Reason::ProtocolError)
    }

    /// Takes a PUBREL.
    pub(super) fn take_release(&mut self, slot: ConnSlot, packet_id: u16) {
        let client = self.mqtt.client(slot);
        if client.held.begin_claim(packet_id) {
            self.conns[slot].stops.add(Stop::Service);
            return self.enqueue(slot, Entry::new(Action::Claim(packet_id.into()), Then::Nothing));
        }
        let is_known = client.unreleased.remove(&packet_id);
        if client.session.is_some() {
            return self.enqueue(slot, Entry::new(Action::Release(packet_id.into()), Then::Nothing));
        }
        let refusal = (!is_known).then_some(Reason::PacketIdentifierNotFound);
        self.write_ack(slot, Ack::new(AckKind::Pubcomp, packet_id, refusal));
    }
}
