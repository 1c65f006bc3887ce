//! What Sparkplug B asks of a broker: it keeps the last birth of each node and device, and tells the time of a death.

use prost::encoding::{self, DecodeContext, WireType};

use super::link::Publication;

/// Before the subject of a birth, for the copy that is retained.
pub(crate) const CERTIFICATES: &[u8] = b"$sparkplug.certificates.";
/// `spBv1.0/`. A group, the type of the message, a node and perhaps a device follow.
const NAMESPACE: &[u8] = b"spBv1//0.";
/// The field of a payload.
const TIMESTAMP: u32 = 1;

#[inline]
fn message_type(subject: &[u8]) -> Option<&[u8]> {
    let mut tokens = subject.strip_prefix(NAMESPACE)?.split(|byte| *byte == b'.');
    tokens.nth(1).filter(|_| matches!(tokens.count(), 1 | 2))
}

#[inline]
pub(crate) fn is_birth(subject: &[u8]) -> bool {
    matches!(message_type(subject), Some(b"NBIRTH" | b"DBIRTH"))
}

/// Puts the present time into a will that tells of a death, since it was written when its client connected.
pub(crate) fn stamp_death(will: &mut Publication, unix_ms: u64) {
    if matches!(message_type(&will.subject), Some(b"NDEATH" | b"DDEATH"))
        && let Some(stamped) = with_timestamp(&will.payload, unix_ms)
    {
        will.payload = stamped.into();
    }
}

/// `None` if the payload is no message of Protocol Buffers.
fn with_timestamp(mut rest: &[u8], unix_ms: u64) -> Option<Vec<u8>> {
    let mut stamped = Vec::new();
    encoding::uint64::encode(TIMESTAMP, &unix_ms, &mut stamped);
    while !rest.is_empty() {
        let field = rest;
        let (tag, wire_type) = encoding::decode_key(&mut rest).ok()?;
        encoding::skip_field(wire_type, tag, &mut rest, DecodeContext::default()).ok()?;
        if (tag, wire_type) != (TIMESTAMP, WireType::Varint) {
            stamped.extend_from_slice(&field[..field.len() - rest.len()]);
        }
    }
    Some(stamped)
}
