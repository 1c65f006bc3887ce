//! What is stored for a message that an origin has delivered.

use std::borrow::Cow;

use crate::auth::accounts::mapping::Mappings;
use crate::base::clock::Time;
use crate::jetstream::api::config::origins::StreamSource;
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
use crate::storage::log::Incarnation;
use crate::storage::stream::{Inbound, Numbering, Rollup, SUBJECT_BYTES_MAX, Stamp};

/// A message from a consumer at an origin.
pub(super) struct Delivery<'a> {
    /// Its subject is the one that the message has in its origin.
    pub(super) mail: ServiceMessage<'a>,
    pub(super) ack: AckSubject<'a>,
    pub(super) numbers: AckNumbers,
}

/// What a copy takes from its sourcer.
pub(super) struct Provenance<'a> {
    pub(super) origin: &'a StreamSource,
    pub(super) mappings: &'a Mappings,
    /// The name of the source among the positions.
    pub(super) name: &'a [u8],
    pub(super) life: &'a str,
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
    /// The name of its source, and where that is with this copy; `None` in a mirror.
    pub(super) source: Option<(Vec<u8>, Position)>,
    /// The value that it brings about.
    pub(super) counter: Option<Counter>,
}

impl<'a> Delivery<'a> {
    /// `None` for a status or an answer.
    pub(super) fn parse(mail: &ServiceMessage<'a>) -> Option<Self> {
        let ack = AckSubject::parse(mail.reply)?;
        let numbers = AckNumbers::parse(mail.reply, &ack)?;
        let mail = ServiceMessage { subject: mail.shown.map_or(mail.subject, |shown| shown.0), ..*mail };
        Some(Self { mail, ack, numbers })
    }
}

impl<'a> MessageCopy<'a> {
    /// The copy of a delivery, if it is the next message of the stream `of`.
    pub(super) fn new(
        context: &mut Context<'_>,
        of: Incarnation,
        entry: &StreamEntry,
        from: &Provenance<'_>,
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

        let source_line = if is_mirror { String::new() } else { from.header_line(mail.subject, seq) };
        let (mut block, mut payload) = (headers::copied(mail.headers, &source_line), Cow::Borrowed(mail.payload));
        let mut counter = None;
        if config.allow_msg_counter {
            let mut value = entry.intake.counters.current(context, of, &subject)?;
            let added = value.add_from(&from.origin.name, &String::from_utf8_lossy(mail.subject), mail.payload);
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
        let position = || Position { last: seq, life: from.life.to_owned(), stored: context.draft(of).last_seq() + 1 };
        Ok(Self {
            expires: said.ttl().ok().flatten().filter(|_| config.allow_msg_ttl).map(|ttl| ttl.after(time)),
            rollup: if may_replace { rollup_of(&said) } else { Rollup::Nothing },
            id: said.id.filter(|_| !is_mirror).map(hash),
            unwanted: needs_interest && !context.store.has_interest(of, &subject),
            numbering: if is_mirror { Numbering::Copied(Stamp { seq, time }) } else { Numbering::default() },
            source: (!is_mirror).then(|| (from.name.to_vec(), position())),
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

impl Provenance<'_> {
    /// The header that says which message a copy was in its origin. `search.rs` reads it.
    fn header_line(&self, subject: &[u8], seq: u64) -> String {
        let (name, (filter, dest)) = (self.origin.full_name(), self.origin.way());
        let words = format!("{name} {seq} {filter} {dest} {} {}", String::from_utf8_lossy(subject), self.life);
        format!("Nats-Stream-Source: {}\r\n", words.trim_end())
    }
}
