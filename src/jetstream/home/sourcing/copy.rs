//! What is stored for a message that an origin has delivered.

use std::borrow::Cow;

use super::sourcer::Sourcer;
use crate::base::clock::Time;
use crate::jetstream::api::config::origins::{StreamSource, is_identity};
use crate::jetstream::api::config::stream::RetentionPolicy;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::headers::{self, PublishHeaders};
use crate::jetstream::api::limits::SEQ_MAX;
use crate::jetstream::api::subjects::{AckNumbers, AckSubject};
use crate::jetstream::home::positions::Position;
use crate::jetstream::home::publish::counters::Counter;
use crate::jetstream::home::publish::{Objection, hash, rollup_of};
use crate::jetstream::home::{Context, StreamEntry};
use crate::shard::service::ServiceMessage;
use crate::storage::log::StreamId;
use crate::storage::stream::{Inbound, Numbering, Rollup, SUBJECT_BYTES_MAX, Stamp};
use crate::wire::headers::header_value;

/// A message from a consumer at an origin.
pub(super) struct Delivery<'a> {
    /// Its subject is the one that the message has in its origin.
    pub(super) mail: ServiceMessage<'a>,
    pub(super) ack: AckSubject<'a>,
    pub(super) numbers: AckNumbers,
}

/// The header in which a copy says which message it was in its source:
/// `Nats-Stream-Source: <stream>[:C=<consumer>] <number> <filters> <destinations> <subject> [<identity>]`.
#[derive(Debug)]
pub(super) struct SourceHeader {
    /// The stream, with the configured consumer if there is one.
    source: String,
    /// The stream alone, if that tells the source from the others: an earlier Leat did not name the consumer.
    stream: Option<String>,
    filters: String,
    destinations: String,
}

/// A message that is ready to be stored.
pub(super) struct MessageCopy<'a> {
    subject: Cow<'a, [u8]>,
    headers: Vec<u8>,
    payload: Cow<'a, [u8]>,
    expires: Option<Time>,
    rollup: Rollup,
    id: Option<u128>,
    unwanted: bool,
    numbering: Numbering,
    /// Where its source is with this copy; `None` in a mirror.
    pub(super) position: Option<Position>,
    /// The value that it brings about.
    pub(super) counter: Option<Counter>,
}

impl<'a> Delivery<'a> {
    /// `subject` is that of the message in its origin. `None` for a status or an answer.
    pub(super) fn parse(mail: &ServiceMessage<'a>, subject: &'a [u8]) -> Option<Self> {
        let ack = AckSubject::parse(mail.reply)?;
        let numbers = AckNumbers::parse(mail.reply, &ack)?;
        Some(Self { mail: ServiceMessage { subject, ..*mail }, ack, numbers })
    }
}

impl<'a> MessageCopy<'a> {
    /// The copy of a delivery, if it is the next message of the stream `of`.
    pub(super) fn new(
        context: &mut Context<'_>,
        of: StreamId,
        entry: &StreamEntry,
        from: &Sourcer,
        delivery: &Delivery<'a>,
    ) -> Result<Self, Objection> {
        let Delivery { mail, numbers: AckNumbers { seq, time, .. }, .. } = *delivery;
        if seq > SEQ_MAX {
            return Err(ApiError::store("its sequence number is too large").into());
        }
        let config = &*entry.config;
        let is_mirror = config.mirror.is_some();
        let renamed = from.mappings.map(mail.subject, &mut |below| context.random.u32(..below));
        let subject = renamed.map_or(Cow::Borrowed(mail.subject), Cow::Owned);
        // A second transform would multiply the length again. The stream refuses the subject as it is.
        let is_too_long = subject.len() > SUBJECT_BYTES_MAX;
        let mapped = if is_mirror || is_too_long { None } else { entry.mapped(&subject, context.random) };
        let subject = mapped.map_or(subject, Cow::Owned);

        let identity = &from.copier.position().identity;
        let source_line =
            from.header.as_ref().map(|header| header.line(mail.subject, seq, identity)).unwrap_or_default();
        let (mut block, mut payload) = (headers::copied(mail.headers, &source_line), Cow::Borrowed(mail.payload));
        let mut counter = None;
        if config.allow_msg_counter {
            let mut value = entry.intake.counters.current(context, of, &subject)?;
            let added =
                value.add_from(&from.copier.origin().name, &String::from_utf8_lossy(mail.subject), mail.payload);
            let increment = added.ok_or(errors::COUNTER_BROKEN)?.to_string();
            let changed = headers::with_field(mail.headers, "Nats-Incr", &increment);
            let written = value.written(&headers::copied(&changed, &source_line));
            (block, payload, counter) = (written.0, Cow::Owned(written.1), Some(value));
        }
        if let Some(longer) = entry.with_longer_ttl(&block, &PublishHeaders::parse(&block)).filter(|_| !is_mirror) {
            block = longer;
        }

        let said = PublishHeaders::parse(&block);
        let may_replace = config.allow_rollup_hdrs && !config.deny_purge;
        let needs_interest = !is_mirror && config.retention == RetentionPolicy::Interest;
        let mut position = (!is_mirror).then(|| from.copier.position().clone());
        position.iter_mut().for_each(|position| position.advance(&delivery.numbers));
        // A time to live counts from the time that the copy has.
        let stored = if is_mirror { time } else { context.now.time() };
        Ok(Self {
            expires: said.expiry_of_copy(stored, config.allow_msg_ttl),
            rollup: if may_replace { rollup_of(&said) } else { Rollup::Nothing },
            id: said.id.filter(|_| !is_mirror).map(hash),
            unwanted: needs_interest && context.store.is_unwanted(of, &subject),
            numbering: if is_mirror { Numbering::Copied(Stamp { seq, time }) } else { Numbering::default() },
            position,
            subject,
            headers: block,
            payload,
            counter,
        })
    }

    /// The message as the engine takes it.
    pub(super) fn inbound(&self) -> Inbound<'_> {
        let Self { ref subject, ref headers, ref payload, expires, rollup, id, unwanted, numbering, .. } = *self;
        Inbound { subject, headers, payload, expires, rollup, id, unwanted, numbering, ..Inbound::default() }
    }
}

impl SourceHeader {
    /// `has_twin` if another source of the stream differs from `origin` only in its consumer.
    pub(super) fn new(origin: &StreamSource, has_twin: bool) -> Self {
        let (filters, destinations) = origin.way();
        let stream = (!has_twin).then(|| origin.full_name().into_owned());
        Self { source: origin.name_with_consumer(), stream, filters, destinations }
    }

    /// The position that a message with these headers stands for; `None` if it has come from elsewhere.
    /// Copies with the `inherited` destinations count too.
    pub(super) fn read(&self, headers: &[u8], inherited: Option<&str>) -> Option<Position> {
        let mut words = std::str::from_utf8(header_value(headers, "Nats-Stream-Source")?).ok()?.split(' ');
        // nats-server before 2.10 wrote two words.
        let (name, last) = (words.next()?, words.next()?.parse().ok()?);
        let way = (words.next().unwrap_or(&self.filters), words.next().unwrap_or(&self.destinations));
        let identity = words.nth(1).filter(|word| is_identity(word.as_bytes())).unwrap_or_default().to_owned();
        let is_its = (name == self.source || Some(name) == self.stream.as_deref())
            && way.0 == self.filters
            && (way.1 == self.destinations || Some(way.1) == inherited);
        is_its.then_some(Position { last, identity, ..Position::default() })
    }

    fn line(&self, subject: &[u8], seq: u64, identity: &str) -> String {
        let Self { source, filters, destinations, .. } = self;
        let (subject, space) = (String::from_utf8_lossy(subject), if identity.is_empty() { "" } else { " " });
        format!("Nats-Stream-Source: {source} {seq} {filters} {destinations} {subject}{space}{identity}\r\n")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_copy_tells_the_position_of_no_other_consumer() {
        let headers = [(Some("a"), false), (Some("b"), true), (None, true)].map(|(name, has_twin)| {
            let consumer = name.map(|name| json!({ "name": name }));
            SourceHeader::new(&serde_json::from_value(json!({ "name": "O", "consumer": consumer })).unwrap(), has_twin)
        });
        let readers = |writer: &SourceHeader| {
            let block = format!("NATS/1.0\r\n{}\r\n", writer.line(b"s", 7, ""));
            headers.each_ref().map(|reader| reader.read(block.as_bytes(), None).is_some())
        };
        assert_eq!(readers(&headers[0]), [true, false, false]);
        assert_eq!(readers(&headers[2]), [true, false, true]);
    }
}
