//! The flags and properties of a PUBLISH as the headers of a message, and back.
//!
//! A user property is a header if it comes back as it was, and cannot pass for one of the server's. If one is not, or the content type
//! is not, [`VERBATIM`] has all of them for receivers of MQTT.

use data_encoding::BASE64;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::link::Publication;
use super::{Cursor, Reason, is_text, put_binary, put_length, topic};
use crate::wire::headers::header_fields;

/// What the headers of every message from MQTT begin with, as on nats-server. Its QoS follows.
const BEGIN: &[u8] = b"NATS/1.0\r\nNmqtt-Pub:";
const RETAIN: &[u8] = b"Mqtt-Retain";
const UTF8: &[u8] = b"Mqtt-Utf8";
const EXPIRY: &[u8] = b"Mqtt-Expiry";
const CONTENT_TYPE: &[u8] = b"Content-Type";
const CORRELATION: &[u8] = b"Mqtt-Correlation-Data";
const VERBATIM: &[u8] = b"Mqtt-Properties";
/// See [`mark_queued`].
const QUEUED: &[u8] = b"Mqtt-Queued";
/// Headers with these prefixes are the server's. Other servers would act on those of traces without asking for a permission.
const RESERVED: [&[u8]; 4] = [b"Mqtt-", b"Nmqtt-", b"Nats-Trace", b"Nats-Request-Info"];

/// The identifiers of properties.
mod id {
    pub(super) const UTF8: u8 = 0x01;
    pub(super) const EXPIRY: u8 = 0x02;
    pub(super) const CONTENT_TYPE: u8 = 0x03;
    pub(super) const RESPONSE_TOPIC: u8 = 0x08;
    pub(super) const CORRELATION: u8 = 0x09;
    pub(super) const SUBSCRIPTION: u8 = 0x0B;
    pub(super) const REASON: u8 = 0x1F;
    pub(super) const ALIAS: u8 = 0x23;
    pub(super) const USER: u8 = 0x26;
}

/// Those that a client may send with a message.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Properties<'a> {
    pub(crate) is_utf8: Option<bool>,
    pub(crate) expiry_s: Option<u32>,
    pub(crate) content_type: Option<&'a [u8]>,
    pub(crate) response_topic: Option<&'a [u8]>,
    pub(crate) correlation: Option<&'a [u8]>,
    pub(crate) alias: Option<u16>,
    pub(crate) user: Vec<(&'a [u8], &'a [u8])>,
}

impl<'a> Properties<'a> {
    #[inline]
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, Reason> {
        let (mut cursor, mut all) = (Cursor(bytes), Self::default());
        while let Ok([identifier]) = cursor.array() {
            let is_repeated = match identifier {
                id::UTF8 => match cursor.array()? {
                    [flag @ (0 | 1)] => all.is_utf8.replace(flag == 1).is_some(),
                    _ => return Err(Reason::ProtocolError),
                },
                id::EXPIRY => all.expiry_s.replace(u32::from_be_bytes(cursor.array()?)).is_some(),
                id::CONTENT_TYPE => all.content_type.replace(cursor.text()?).is_some(),
                id::RESPONSE_TOPIC => all.response_topic.replace(cursor.text()?).is_some(),
                id::CORRELATION => all.correlation.replace(cursor.binary()?).is_some(),
                id::ALIAS => all.alias.replace(u16::from_be_bytes(cursor.array()?)).is_some(),
                id::USER => {
                    all.user.push((cursor.text()?, cursor.text()?));
                    false
                }
                id::SUBSCRIPTION => return Err(Reason::ProtocolError),
                _ => return Err(Reason::MalformedPacket),
            };
            if is_repeated {
                return Err(Reason::ProtocolError);
            }
        }
        Ok(all)
    }

    /// Appends the block of headers. The response topic is not among them: it is the reply subject.
    #[inline]
    pub(crate) fn put_headers(&self, out: &mut Vec<u8>, qos: u8, retain: bool) {
        put_begin(out, qos);
        if retain {
            put_field(out, RETAIN, b"1");
        }
        if let Some(is_utf8) = self.is_utf8 {
            put_field(out, UTF8, if is_utf8 { b"1" } else { b"0" });
        }
        if let Some(seconds) = self.expiry_s {
            put_field(out, EXPIRY, itoa::Buffer::new().format(seconds).as_bytes());
        }
        if let Some(data) = self.correlation {
            put_field(out, CORRELATION, BASE64.encode(data).as_bytes());
        }
        if self.content_type.is_some() || !self.user.is_empty() {
            self.put_texts(out);
        }
        out.extend_from_slice(b"\r\n");
    }

    fn put_texts(&self, out: &mut Vec<u8>) {
        let is_value = |value: &[u8]| value.trim_ascii() == value && !value.iter().any(u8::is_ascii_control);
        let is_name = |name: &[u8]| {
            let is_token = !name.is_empty() && name.iter().all(|byte| byte.is_ascii_graphic() && *byte != b':');
            is_token && !is_reserved(name) && name != CONTENT_TYPE
        };
        let content_type = self.content_type.map(|value| (CONTENT_TYPE, value, is_value(value)));
        let user = self.user.iter().map(|&(name, value)| (name, value, is_name(name) && is_value(value)));
        let fields = content_type.into_iter().chain(user);
        fields.clone().filter(|(.., is_safe)| *is_safe).for_each(|(name, value, _)| put_field(out, name, value));
        if fields.clone().any(|(.., is_safe)| !is_safe) {
            let mut verbatim = Vec::new();
            self.write_texts(&mut verbatim);
            put_field(out, VERBATIM, BASE64.encode(&verbatim).as_bytes());
        }
    }

    fn write_texts(&self, out: &mut Vec<u8>) {
        if let Some(text) = self.content_type {
            out.push(id::CONTENT_TYPE);
            put_binary(out, text);
        }
        for (name, value) in &self.user {
            out.push(id::USER);
            put_binary(out, name);
            put_binary(out, value);
        }
    }
}

/// Those of an answer to a PUBLISH, which mean nothing to the server.
pub(super) fn check_ack_properties(bytes: &[u8]) -> Result<(), Reason> {
    let (mut cursor, mut has_reason) = (Cursor(bytes), false);
    while let Ok([identifier]) = cursor.array() {
        match identifier {
            id::REASON if std::mem::replace(&mut has_reason, true) => return Err(Reason::ProtocolError),
            id::REASON => cursor.text()?,
            id::USER => cursor.text().and_then(|_| cursor.text())?,
            _ => return Err(Reason::MalformedPacket),
        };
    }
    Ok(())
}

fn is_reserved(name: &[u8]) -> bool {
    RESERVED.iter().any(|prefix| name.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix)))
}

#[inline]
fn put_begin(out: &mut Vec<u8>, qos: u8) {
    out.extend_from_slice(BEGIN);
    out.extend_from_slice(&[b'0' + qos, b'\r', b'\n']);
}

fn put_field(out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    [name, b": ", value, b"\r\n"].iter().for_each(|part| out.extend_from_slice(part));
}

/// The headers of a NATS client's message, which is to count as one from MQTT.
pub(crate) fn adopted(headers: &[u8], qos: u8) -> Vec<u8> {
    let mut out = Vec::new();
    put_begin(&mut out, qos);
    let fields = header_fields(headers).filter(|(name, _)| !is_reserved(name) || name.starts_with(b"Mqtt-"));
    fields.filter(|(name, _)| *name != QUEUED).for_each(|(name, value)| put_field(&mut out, name, value));
    out.extend_from_slice(b"\r\n");
    out
}

/// The headers of an answer, with the correlation data of its request.
pub(crate) fn with_correlation(headers: &[u8], data: &[u8]) -> Vec<u8> {
    let mut out = headers.strip_suffix(b"\r\n").unwrap_or(b"NATS/1.0\r\n").to_vec();
    put_field(&mut out, CORRELATION, BASE64.encode(data).as_bytes());
    out.extend_from_slice(b"\r\n");
    out
}

/// A message has to leave so much of `max_payload` for [`mark_queued`].
pub(crate) const MARK_BYTES: usize = QUEUED.len() + 3 + 2 * HASH_BYTES;
const HASH_BYTES: usize = 17;

/// The headers of a message, with a note that a store has queued it for its sessions, and for these shared subscriptions. They pass over
/// the copy that is routed. It names as many as `max_payload` has room for, since other servers would close their link.
pub(crate) fn mark_queued(
    account: &str,
    message: &Publication,
    store: u64,
    groups: &[u64],
    max_payload: usize,
) -> Vec<u8> {
    let Publication { subject, headers, payload, .. } = message;
    let room = max_payload.saturating_sub(headers.len() + payload.len() + MARK_BYTES);
    let named = std::iter::once(&store).chain(groups.iter().take(1 + room / HASH_BYTES));
    let named = named.map(|number| mark(*number, account, subject));
    let mut out = headers.strip_suffix(b"\r\n").unwrap_or(headers).to_vec();
    put_field(&mut out, QUEUED, Vec::from_iter(named.map(|number| format!("{number:x}"))).join(" ").as_bytes());
    out.extend_from_slice(b"\r\n");
    out
}

/// A copy of the message in another account or on another subject is in no queue, so the mark does not hold there.
fn mark(number: u64, account: &str, subject: &[u8]) -> u64 {
    xxh3_64_with_seed(subject, xxh3_64_with_seed(account.as_bytes(), number))
}

/// What the headers of a message say to those who deliver it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marks<'a> {
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) expiry_s: Option<u32>,
    queued: &'a [u8],
}

impl<'a> Marks<'a> {
    #[inline]
    pub(crate) fn of(headers: &'a [u8]) -> Self {
        let mut marks = Self::default();
        if let Some(&[digit @ b'0'..=b'2', ref rest @ ..]) = headers.strip_prefix(BEGIN) {
            marks.qos = digit - b'0';
            if rest == b"\r\n\r\n" {
                return marks;
            }
        }
        for (name, value) in header_fields(headers) {
            match name {
                RETAIN => marks.retain = value == b"1",
                EXPIRY => marks.expiry_s = str::from_utf8(value).ok().and_then(|text| text.parse().ok()),
                QUEUED => marks.queued = value,
                _ => {}
            }
        }
        marks
    }

    /// Whether [`mark_queued`] has named this store or group.
    #[inline]
    pub(crate) fn is_queued_by(&self, number: u64, account: &str, subject: &[u8]) -> bool {
        let is_meant = |text| {
            str::from_utf8(text).is_ok_and(|text| u64::from_str_radix(text, 16) == Ok(mark(number, account, subject)))
        };
        !self.queued.is_empty() && self.queued.split(|byte| *byte == b' ').any(is_meant)
    }
}

/// Appends the properties of a message that has waited so long. Any client of NATS may have written the headers: what cannot be a
/// property is left out.
pub(crate) fn put_properties(out: &mut Vec<u8>, reply: &[u8], headers: &[u8], age_s: u32, subscription_ids: &[u32]) {
    for subscription in subscription_ids {
        out.push(id::SUBSCRIPTION);
        put_length(out, *subscription as usize);
    }
    let mut response_topic = Vec::new();
    if !reply.is_empty() && topic::put_topic(&mut response_topic, reply) {
        out.push(id::RESPONSE_TOPIC);
        put_binary(out, &response_topic);
    }
    let (mut all, mut correlation, mut verbatim) = (Properties::default(), None, None);
    for (name, value) in header_fields(headers) {
        match name {
            UTF8 => all.is_utf8 = Some(value == b"1"),
            CORRELATION => correlation = BASE64.decode(value).ok().filter(|data| data.len() <= u16::MAX.into()),
            VERBATIM => verbatim = BASE64.decode(value).ok(),
            _ if is_reserved(name) || !is_text(name) || !is_text(value) => {}
            CONTENT_TYPE => all.content_type = Some(value),
            _ => all.user.push((name, value)),
        }
    }
    all.is_utf8.into_iter().for_each(|is_utf8| out.extend_from_slice(&[id::UTF8, is_utf8.into()]));
    if let Some(seconds) = Marks::of(headers).expiry_s {
        out.push(id::EXPIRY);
        out.extend_from_slice(&seconds.saturating_sub(age_s).to_be_bytes());
    }
    if let Some(data) = correlation {
        out.push(id::CORRELATION);
        put_binary(out, &data);
    }
    verbatim.as_deref().and_then(|verbatim| Properties::parse(verbatim).ok()).unwrap_or(all).write_texts(out);
}
