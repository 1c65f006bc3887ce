//! MQTT 3.1, 3.1.1 and 5.
//!
//! [`publish`] reads and writes PUBLISH and its four answers, borrowing from the read buffer. All other packets are left to a
//! library, behind [`control`]. A [`topic`] is a subject to the rest of the server, and [`properties`] are headers. [`link`] is
//! what shards and the store of sessions tell each other, in [`pieces`].

pub(crate) mod control;
pub(crate) mod link;
pub(crate) mod pieces;
pub(crate) mod properties;
pub(crate) mod publish;
pub(crate) mod reply;
pub(crate) mod sparkplug;
pub(crate) mod stream;
#[cfg(test)]
mod tests;
pub(crate) mod topic;

use crate::base::subject::overlaps;

/// The protocol that a client has asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Version {
    /// 3.1 and 3.1.1.
    #[default]
    V3,
    V5,
}

/// Why something is refused, or a connection closed, as the reason codes of MQTT 5.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
#[expect(missing_docs, reason = "the names are those of the specification")]
pub enum Reason {
    UnspecifiedError = 0x80,
    MalformedPacket = 0x81,
    ProtocolError = 0x82,
    UnsupportedProtocolVersion = 0x84,
    ClientIdentifierNotValid = 0x85,
    NotAuthorized = 0x87,
    ServerUnavailable = 0x88,
    ServerShuttingDown = 0x8B,
    BadAuthenticationMethod = 0x8C,
    KeepAliveTimeout = 0x8D,
    SessionTakenOver = 0x8E,
    TopicFilterInvalid = 0x8F,
    TopicNameInvalid = 0x90,
    PacketIdentifierNotFound = 0x92,
    ReceiveMaximumExceeded = 0x93,
    TopicAliasInvalid = 0x94,
    PacketTooLarge = 0x95,
    QuotaExceeded = 0x97,
    AdministrativeAction = 0x98,
    QosNotSupported = 0x9B,
    MaximumConnectTime = 0xA0,
}

/// The types of packets that clients send: the upper half of the first byte.
pub(crate) mod kind {
    pub(crate) const CONNECT: u8 = 1;
    pub(crate) const PUBLISH: u8 = 3;
    pub(crate) const PUBACK: u8 = 4;
    pub(crate) const PUBCOMP: u8 = 7;
}

pub(crate) const PINGRESP: &[u8] = &[0xD0, 0];
/// The largest number of variable length, and so the most bytes of a packet behind its fixed header.
pub(crate) const LENGTH_MAX: usize = (1 << 28) - 1;

/// Behind these prefixes there are copies of messages. Who is denied the original is denied those.
const COPY_PREFIXES: [&[u8]; 3] = [link::QUEUED_PREFIX, link::PUBLISH_PREFIX.as_bytes(), sparkplug::CERTIFICATES];

/// Whether the subject of each message `passes` that one on this subject is a copy of, be it the copy of a copy.
///
/// No server nests more prefixes than there are. A subject that does is refused, since each would cost a look at all the rest.
#[inline]
pub(crate) fn originals_pass(mut subject: &[u8], mut passes: impl FnMut(&[u8]) -> bool) -> bool {
    let mut depth = 0;
    while let Some(original) = COPY_PREFIXES.iter().find_map(|prefix| subject.strip_prefix(*prefix)) {
        (subject, depth) = (original, depth + 1);
        if depth > COPY_PREFIXES.len() || !passes(original) {
            return false;
        }
    }
    true
}

/// Whether a pattern matches the subject of any copy.
pub(crate) fn matches_copies(pattern: &[u8]) -> bool {
    matches!(pattern, [b'$' | b'*' | b'>', ..])
        && COPY_PREFIXES.iter().any(|prefix| overlaps(&[prefix, &b">"[..]].concat(), pattern))
}

/// Where a packet lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) header_bytes: usize,
    /// Those included.
    pub(crate) bytes: usize,
}

/// Of the packet that `bytes` begin with; `None` if its fixed header is not complete.
#[inline]
pub(crate) fn extent(bytes: &[u8]) -> Result<Option<Extent>, Reason> {
    let mut cursor = Cursor(bytes.get(1..).unwrap_or_default());
    match cursor.length() {
        Ok(length) => {
            let header_bytes = bytes.len() - cursor.0.len();
            Ok(Some(Extent { header_bytes, bytes: header_bytes + length }))
        }
        Err(_) if bytes.iter().skip(1).all(|byte| byte & 0x80 != 0) && bytes.len() < 5 => Ok(None),
        Err(reason) => Err(reason),
    }
}

/// The rest of a packet.
#[derive(Clone, Copy, Debug)]
struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    #[inline]
    fn take(&mut self, bytes: usize) -> Result<&'a [u8], Reason> {
        self.0.split_off(..bytes).ok_or(Reason::MalformedPacket)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Reason> {
        let (array, rest) = self.0.split_first_chunk().ok_or(Reason::MalformedPacket)?;
        self.0 = rest;
        Ok(*array)
    }

    #[inline]
    fn packet_id(&mut self) -> Result<u16, Reason> {
        Some(u16::from_be_bytes(self.array()?)).filter(|id| *id != 0).ok_or(Reason::MalformedPacket)
    }

    /// A number of variable length.
    #[inline]
    fn length(&mut self) -> Result<usize, Reason> {
        let mut length = 0;
        for shift in [0, 7, 14, 21] {
            let [byte] = self.array()?;
            length |= usize::from(byte & 0x7F) << shift;
            if byte & 0x80 == 0 {
                return Ok(length);
            }
        }
        Err(Reason::MalformedPacket)
    }

    #[inline]
    fn binary(&mut self) -> Result<&'a [u8], Reason> {
        let length = u16::from_be_bytes(self.array()?);
        self.take(length.into())
    }

    fn text(&mut self) -> Result<&'a [u8], Reason> {
        Some(self.binary()?).filter(|text| is_text(text)).ok_or(Reason::MalformedPacket)
    }
}

/// Whether a packet may have this as a string.
pub(crate) fn is_text(text: &[u8]) -> bool {
    text.len() <= u16::MAX.into() && !text.contains(&0) && str::from_utf8(text).is_ok()
}

#[inline]
fn put_length(out: &mut Vec<u8>, mut length: usize) {
    debug_assert!(length <= LENGTH_MAX, "{length} has no encoding");
    while length >= 0x80 {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
}

#[inline]
fn put_binary(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&u16::try_from(bytes.len()).expect("the caller has looked at the length").to_be_bytes());
    out.extend_from_slice(bytes);
}
