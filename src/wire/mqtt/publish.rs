//! PUBLISH and its four answers.

use super::properties::check_ack_properties;
use super::{Cursor, LENGTH_MAX, Reason, Version, kind, put_binary, put_length};

/// A PUBLISH, up to its payload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Head<'a> {
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) is_duplicate: bool,
    /// Not validated; empty where an alias stands for it.
    pub(crate) topic: &'a [u8],
    /// 0 at QoS 0.
    pub(crate) packet_id: u16,
    /// Of MQTT 5, without their length; not validated.
    pub(crate) properties: &'a [u8],
}

impl<'a> Head<'a> {
    /// From the first byte of a packet and what follows its fixed header. Returns the payload too.
    #[inline]
    pub(crate) fn parse(version: Version, first: u8, body: &'a [u8]) -> Result<(Self, &'a [u8]), Reason> {
        let (qos, retain, is_duplicate) = (first >> 1 & 3, first & 1 != 0, first & 8 != 0);
        if qos == 3 || qos == 0 && is_duplicate {
            return Err(Reason::MalformedPacket);
        }
        let mut cursor = Cursor(body);
        let topic = cursor.binary()?;
        let packet_id = if qos > 0 { cursor.packet_id()? } else { 0 };
        let properties =
            if version == Version::V5 { cursor.length().and_then(|bytes| cursor.take(bytes))? } else { &[] };
        Ok((Self { qos, retain, is_duplicate, topic, packet_id, properties }, cursor.0))
    }

    /// Appends it, for a payload of so many bytes. Returns where the packet id is; `None` if no packet is that large.
    #[inline]
    pub(crate) fn write(&self, out: &mut Vec<u8>, version: Version, payload_bytes: usize) -> Option<usize> {
        let of_properties = match version {
            Version::V3 => 0,
            Version::V5 => self.properties.len() + 1 + self.properties.len().max(1).ilog2() as usize / 7,
        };
        let length = 2 + self.topic.len() + if self.qos > 0 { 2 } else { 0 } + of_properties + payload_bytes;
        if length > LENGTH_MAX {
            return None;
        }
        out.push(kind::PUBLISH << 4 | u8::from(self.is_duplicate) << 3 | self.qos << 1 | u8::from(self.retain));
        put_length(out, length);
        put_binary(out, self.topic);
        let id_offset = out.len();
        if self.qos > 0 {
            out.extend_from_slice(&self.packet_id.to_be_bytes());
        }
        if version == Version::V5 {
            put_length(out, self.properties.len());
            out.extend_from_slice(self.properties);
        }
        Some(id_offset)
    }
}

/// The answers, by their first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum AckKind {
    Puback = 0x40,
    Pubrec = 0x50,
    Pubrel = 0x62,
    Pubcomp = 0x70,
}

/// An answer to a PUBLISH, or to such an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ack {
    pub(crate) kind: AckKind,
    pub(crate) packet_id: u16,
    /// The reason code of MQTT 5.
    pub(crate) code: u8,
}

impl Ack {
    pub(crate) fn new(kind: AckKind, packet_id: u16, refusal: Option<Reason>) -> Self {
        Self { kind, packet_id, code: refusal.map_or(0, |reason| reason as u8) }
    }

    /// The first answer to a PUBLISH; `None` at QoS 0.
    pub(crate) fn of_publish(qos: u8, packet_id: u16, refusal: Option<Reason>) -> Option<Self> {
        (qos > 0).then(|| Self::new(if qos == 1 { AckKind::Puback } else { AckKind::Pubrec }, packet_id, refusal))
    }

    pub(crate) fn is_refusal(self) -> bool {
        self.code >= Reason::UnspecifiedError as u8
    }

    #[inline]
    pub(crate) fn parse(version: Version, first: u8, body: &[u8]) -> Result<Self, Reason> {
        let kinds = [AckKind::Puback, AckKind::Pubrec, AckKind::Pubrel, AckKind::Pubcomp];
        // MQTT 3.1 sets the flag DUP on a PUBREL that is sent again.
        let first = if version == Version::V3 && first == 0x6A { AckKind::Pubrel as u8 } else { first };
        let kind = kinds.into_iter().find(|kind| *kind as u8 == first).ok_or(Reason::MalformedPacket)?;
        let mut cursor = Cursor(body);
        let (packet_id, mut code) = (cursor.packet_id()?, 0);
        if version == Version::V5 && !cursor.0.is_empty() {
            [code] = cursor.array()?;
            if !cursor.0.is_empty() {
                check_ack_properties(cursor.length().and_then(|bytes| cursor.take(bytes))?)?;
            }
            let codes: &[u8] = match kind {
                AckKind::Puback | AckKind::Pubrec => &[0x10, 0x80, 0x83, 0x87, 0x90, 0x91, 0x97, 0x99],
                AckKind::Pubrel | AckKind::Pubcomp => &[0x92],
            };
            if code != 0 && !codes.contains(&code) {
                return Err(Reason::ProtocolError);
            }
        }
        cursor.0.is_empty().then_some(Self { kind, packet_id, code }).ok_or(Reason::MalformedPacket)
    }

    /// The packet is the returned number of bytes from the front.
    #[inline]
    pub(crate) fn encode(self, version: Version) -> ([u8; 5], usize) {
        let length = if version == Version::V5 && self.code != 0 { 3 } else { 2 };
        let [high, low] = self.packet_id.to_be_bytes();
        ([self.kind as u8, length, high, low, self.code], 2 + usize::from(length))
    }
}
