//! Messages on their way into a store.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use prost::Message;

use super::Work;
use super::links::Link;
use super::operations::Later;
use super::records::{Key, Unreleased};
use super::retained::RETAINED_PREFIX;
use crate::base::subject::is_valid_literal;
use crate::jetstream::api::answers::publish_failure;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::home::publish::append::{Origin, Rejection};
use crate::shard::service::purpose::is_closed_to_mqtt;
use crate::shard::service::{Letter, ServiceMessage};
use crate::storage::store::{Messages, Values};
use crate::storage::stream::{Inbound, Rollup};
use crate::wire::headers::header_value;
use crate::wire::mqtt::link::{Answer, Operation, Outcome, PUBLISH_PREFIX, Publication, QUEUED_PREFIX, STREAM};
use crate::wire::mqtt::properties::{self, Marks};

/// So many packet ids are recorded without a look at the limits.
const UNRELEASED_ASSURED: usize = 1024;
const WARNING_INTERVAL_NS: i64 = 10_000_000_000;

impl Work<'_, '_> {
    pub(super) fn link(&mut self, link: u64) -> &mut Link {
        self.store.links.get_mut(link).expect("it has sent an operation")
    }

    /// How an operation has ended that is repeated; `None` if it had its effect.
    pub(super) fn former_outcome(&mut self, link: u64, operation: u64) -> Option<Outcome> {
        self.link(link)
            .record
            .exceptions
            .get(&operation)
            .map(|known| Outcome::try_from(*known).unwrap_or(Outcome::Unknown))
    }

    /// An operation had no effect. The record of the next one that has must not say otherwise.
    pub(super) fn note_exception(&mut self, link: u64, operation: u64, outcome: Outcome) -> Answer {
        self.link(link).record.exceptions.insert(operation, outcome.into());
        outcome.into()
    }

    pub(super) fn note_done(&mut self, link: u64, operation: u64) {
        let record = &mut self.link(link).record;
        record.exceptions.remove(&operation);
        record.done = operation;
        let record = record.clone();
        self.write(Key::Link(link), Some(&record));
    }

    /// Takes a publish of a client of MQTT, which `is_owner` of the session that it names, or not.
    pub(super) fn publish_for_link(
        &mut self,
        link: u64,
        operation: &Operation,
        is_owner: bool,
        publication: &Publication,
    ) -> Result<Answer, Later> {
        let (number, qos) = (operation.number, Marks::of(&publication.headers).qos);
        let from = if is_owner { operation.session } else { 0 };
        if number <= self.link(link).record.done {
            let audience = self.store.sessions.audience(&publication.subject, qos, from);
            let done = Answer { is_queued: true, groups: audience.groups, ..Answer::default() };
            return Ok(self.former_outcome(link, number).map_or(done, Answer::from));
        }
        let unreleased = Key::Unreleased(operation.session, publication.packet_id as u16);
        let has_id = qos == 2 && operation.session != 0;
        // The next connection of its client sends it again, and perhaps a newer value to be retained.
        if qos > 0 && operation.session != 0 && !is_owner {
            return Ok(self.note_exception(link, number, Outcome::Displaced));
        }
        // This one takes the place of a message that is held, and of another whose release a restore has undone.
        let published = Unreleased { fingerprint: operation.fingerprint, held: None };
        let former = has_id.then(|| self.read::<Unreleased>(unreleased)).flatten();
        if former.as_ref() == Some(&published) {
            return Ok(self.note_exception(link, number, Outcome::Duplicate));
        }
        // A client that releases nothing must not fill memory or disk.
        if has_id && self.store.sessions.unreleased >= UNRELEASED_ASSURED && !self.has_room_to_grow(0, 0) {
            return Ok(self.note_exception(link, number, Outcome::NoRoom));
        }
        let record = &mut self.link(link).record;
        record.exceptions.remove(&number);
        let done = std::mem::replace(&mut record.done, number);
        let records = [(Key::Link(link), record.encode_to_vec()), (unreleased, published.encode_to_vec())];
        record.done = done;
        let records = &records[..1 + usize::from(has_id)];
        let answer = self.store_publication(publication, from, records)?;
        self.store.sessions.unreleased += usize::from(has_id && former.is_none() && answer.outcome() == Outcome::Done);
        match answer.outcome() {
            Outcome::Done if answer.is_queued || has_id => self.link(link).record.done = number,
            Outcome::Done => {}
            outcome => _ = self.note_exception(link, number, outcome),
        }
        Ok(answer)
    }

    /// Retains a message if it asks for that, and queues it for the sessions that want it. If it is queued, or there is more than one
    /// of the `records`, they are set in the same entry.
    pub(super) fn store_publication(
        &mut self,
        publication: &Publication,
        from: u32,
        records: &[(Key<'_>, Vec<u8>)],
    ) -> Result<Answer, Later> {
        let Marks { qos, retain, .. } = Marks::of(&publication.headers);
        let mut audience = self.store.sessions.audience(&publication.subject, qos, from);
        if audience.overflowing.iter().filter(|number| self.make_room(**number)).count() > 0 {
            audience = self.store.sessions.audience(&publication.subject, qos, from);
        }
        let is_stored = audience.receivers.each().next().is_some();
        if (retain || is_stored) && !self.context.has_room_in(self.of) {
            return Err(Later);
        }
        if is_stored && !self.store.charge.has_room_to_grow(self.context.server)
            || retain && !self.retain(publication)?
        {
            return Ok(Outcome::NoRoom.into());
        }
        let is_queued = is_stored || !audience.overflowing.is_empty();
        let records =
            records.iter().filter(|_| is_queued || records.len() > 1).map(|(key, value)| (key.encode(), value.clone()));
        if is_stored {
            let seq = self.context.draft(self.of).last_seq() + 1;
            audience.receivers.stamp = self.context.now.time() as u32;
            let records =
                Vec::from_iter(records.chain([(Key::Receivers(seq).encode(), audience.receivers.encode_to_vec())]));
            let values =
                self.notes.for_entry(self.context, self.of, records.iter().map(|(key, value)| (&key[..], Some(value))));
            if !self.append(QUEUED_PREFIX, publication, Rollup::Nothing, values.as_ref())? {
                return Ok(Outcome::NoRoom.into());
            }
            self.store.sessions.enqueue(seq, &audience.receivers);
            audience.receivers.each().for_each(|(session, _)| self.store.wake(session));
            self.store.fresh.insert(seq, Publication { packet_id: 0, ..publication.clone() });
        } else {
            // The packet id comes first: without it, a client that repeats the message would have it routed twice.
            for (key, value) in Vec::from_iter(records).iter().rev() {
                self.store.pending = self.store.pending.max(self.notes.commit(self.context, self.of, key, Some(value)));
            }
        }
        self.note_overflow(&audience.overflowing);
        Ok(Answer { is_queued, groups: audience.groups, ..Answer::default() })
    }

    /// Drops the oldest message of a full queue if it has expired, or a limit has removed it. Returns whether it has.
    fn make_room(&mut self, number: u32) -> bool {
        let stream = self.context.store.stream(self.of).expect("it is served");
        let is_gone = |seq| seq <= stream.last_seq() && !stream.is_live(seq);
        let has_room = self.store.sessions.get_mut(number).is_some_and(|session| session.queue.skip_first(is_gone));
        if has_room {
            self.store.sessions.advance(number);
        }
        has_room
    }

    /// Replaces the retained message of a subject, or removes it. Returns `false` if there is no room.
    fn retain(&mut self, publication: &Publication) -> Result<bool, Later> {
        if !publication.payload.is_empty() {
            return self.append(RETAINED_PREFIX, publication, Rollup::Subject, None);
        }
        let subject = [RETAINED_PREFIX, &publication.subject].concat();
        let seq = self.context.store.last_on(self.of, &subject).ok_or(Later)?;
        self.remove(seq);
        Ok(true)
    }

    /// Removes a message, if the stream still has it.
    pub(super) fn remove(&mut self, seq: u64) {
        let pending = self.context.store.remove(self.context.now, self.of, seq).unwrap_or_else(|refused| refused.after);
        self.store.pending = self.store.pending.max(pending);
        self.writer.streams.note_growth(self.of);
    }

    /// Returns `false` if the stream refuses the message.
    fn append(
        &mut self,
        prefix: &[u8],
        publication: &Publication,
        rollup: Rollup,
        values: Option<&Values>,
    ) -> Result<bool, Later> {
        let Publication { subject, reply, headers, payload, .. } = publication;
        let lifetime_ns = Marks::of(headers).expiry_s.map(|seconds| i64::from(seconds) * 1_000_000_000);
        let expires = lifetime_ns.map(|lifetime_ns| self.context.now.time().saturating_add(lifetime_ns));
        let subject = &[prefix, subject].concat();
        let message = Inbound { subject, reply, headers, payload, expires, rollup, ..Inbound::default() };
        match self.writer.append(self.context, self.of, Messages::One(&message), Origin::Sessions(values)) {
            Ok(admitted) => {
                self.store.pending = self.store.pending.max(admitted.after);
                Ok(true)
            }
            Err(Rejection::Later) => {
                self.context.store.advance_searches(self.of);
                Err(Later)
            }
            Err(Rejection::Quota(_) | Rejection::Refused { .. }) => Ok(false),
        }
    }

    fn note_overflow(&mut self, sessions: &[u32]) {
        let Some(first) = sessions.first().and_then(|number| self.store.sessions.get(*number)) else { return };
        let load = self.context.server.accounts.load(self.store.account);
        load.iter().for_each(|load| _ = load.mqtt.missed_messages.fetch_add(sessions.len() as u64, Relaxed));
        if self.store.next_warning <= self.context.now.tick() {
            self.store.next_warning = self.context.now.tick() + WARNING_INTERVAL_NS;
            let (account, id) = (&self.writer.streams[self.of].account_name, first.client_id());
            tracing::warn!(
                "MQTT: session {id:?} of account '{account}' misses new messages: it has max_queued in its queue"
            );
        }
    }

    /// Routes a message that has no connection to do that, when it is committed.
    pub(super) fn route(&mut self, publication: &Publication, answer: &Answer) {
        let Publication { subject, headers, payload, .. } = publication;
        let (name, max_payload) = (&self.writer.streams[self.of].account_name, self.context.server.max_payload);
        let marked = answer
            .is_queued
            .then(|| properties::mark_queued(name, publication, self.store.id, &answer.groups, max_payload));
        // A nats-server with sessions of its own takes it there.
        let for_stream = (Marks::of(headers).qos > 0).then(|| [QUEUED_PREFIX, subject].concat());
        let copies = std::iter::once((&subject[..], marked.as_deref().unwrap_or(headers)));
        for (subject, headers) in copies.chain(for_stream.as_deref().zip(Some(&headers[..]))) {
            let letter = Letter::publication(self.store.account, subject);
            self.writer.agenda.answers.push_message(
                self.context,
                self.of,
                self.store.pending,
                &letter,
                headers,
                payload,
            );
        }
    }

    /// Takes a publish to [`PUBLISH_PREFIX`], and acknowledges it as a stream does.
    pub(super) fn take_from_nats(&mut self, mail: &ServiceMessage<'_>) {
        let answer = match self.store_from_nats(mail) {
            Ok(()) => {
                format!("{{\"stream\":\"{STREAM}\",\"seq\":{}}}", self.context.draft(self.of).last_seq()).into_bytes()
            }
            Err(error) => publish_failure(STREAM, &error),
        };
        self.store.goes_on = true;
        self.writer.agenda.answers.push_ack(
            self.context,
            self.of,
            self.store.pending,
            mail.account,
            mail.reply,
            &answer,
        );
    }

    fn store_from_nats(&mut self, mail: &ServiceMessage<'_>) -> Result<(), ApiError> {
        let subject = mail.subject.strip_prefix(PUBLISH_PREFIX.as_bytes());
        let subject = subject.filter(|subject| is_valid_literal(subject) && !is_closed_to_mqtt(subject));
        let subject = subject.ok_or_else(|| ApiError::store("the subject is not one for MQTT"))?;
        if self.store.loading.is_some() {
            return Err(errors::TOO_MANY_REQUESTS);
        }
        let qos = if header_value(mail.headers, "Mqtt-Qos") == Some(b"2") { 2 } else { 1 };
        let publication = Publication {
            subject: Bytes::copy_from_slice(subject),
            headers: properties::adopted(mail.headers, qos).into(),
            payload: Bytes::copy_from_slice(mail.payload),
            ..Publication::default()
        };
        if publication.headers.len() + mail.payload.len() + properties::MARK_BYTES > self.context.server.max_payload {
            return Err(ApiError::store("the message exceeds max_payload with the headers of MQTT"));
        }
        let answer = self.store_publication(&publication, 0, &[]).map_err(|Later| errors::TOO_MANY_REQUESTS)?;
        if answer.outcome() != Outcome::Done {
            return Err(errors::INSUFFICIENT_RESOURCES);
        }
        self.route(&publication, &answer);
        Ok(())
    }
}
