//! The packets of MQTT 3.1.1 that a client writes and reads. This shares no code with the server that it measures.

use crate::failure::{Failure, Outcome};

/// The first bytes of packets.
const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const PUBLISH: u8 = 0x30;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;
const PINGREQ: u8 = 0xC0;
const PINGRESP: u8 = 0xD0;
const DISCONNECT: u8 = 0xE0;

const READ_BYTES_MAX: usize = 256 << 10;

/// What the server keeps when a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Session {
    Clean,
    Persistent,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Publish<'a> {
    pub(crate) topic: &'a [u8],
    pub(crate) payload: &'a [u8],
    pub(crate) qos: u8,
    /// Unused at QoS 0.
    pub(crate) id: u16,
    pub(crate) retain: bool,
    pub(crate) is_duplicate: bool,
}

/// The steps that follow a PUBLISH, by their first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Ack {
    Puback = 0x40,
    Pubrec = 0x50,
    Pubrel = 0x62,
    Pubcomp = 0x70,
}

/// A packet from the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Packet<'a> {
    Connack {
        is_present: bool,
        code: u8,
    },
    Publish(Publish<'a>),
    Ack(Ack, u16),
    /// The QoS that each filter has been granted, or 0x80.
    Suback(&'a [u8]),
    Pingresp,
}

/// Packets that wait to be written.
#[derive(Default)]
pub(crate) struct Output(pub(super) Vec<u8>);

/// Bytes that have been read.
#[derive(Default)]
pub(crate) struct Input {
    bytes: Vec<u8>,
    taken_bytes: usize,
}

impl Output {
    /// Without keep-alive, so that idle clients cost nothing.
    pub(super) fn connect(&mut self, id: &str, session: Session, login: Option<&(String, Option<String>)>) {
        let (user, password) = (login.map(|it| it.0.as_str()), login.and_then(|it| it.1.as_deref()));
        let flags = u8::from(user.is_some()) << 7 | u8::from(password.is_some()) << 6;
        let mut body = b"\0\x04MQTT\x04".to_vec();
        body.extend([flags | u8::from(session == Session::Clean) << 1, 0, 0]);
        [Some(id), user, password].into_iter().flatten().for_each(|text| put_text(&mut body, text.as_bytes()));
        self.packet(CONNECT, &body);
    }

    pub(crate) fn subscribe(&mut self, filters: &[String], qos: u8) {
        // Clients subscribe while nothing else of theirs has an id.
        let mut body = vec![0, 1];
        for filter in filters {
            put_text(&mut body, filter.as_bytes());
            body.push(qos);
        }
        self.packet(SUBSCRIBE, &body);
    }

    pub(crate) fn publish(&mut self, Publish { topic, payload, qos, id, retain, is_duplicate }: Publish<'_>) {
        let first = PUBLISH | u8::from(is_duplicate) << 3 | qos << 1 | u8::from(retain);
        self.header(first, 2 + topic.len() + if qos > 0 { 2 } else { 0 } + payload.len());
        put_text(&mut self.0, topic);
        if qos > 0 {
            self.0.extend_from_slice(&id.to_be_bytes());
        }
        self.0.extend_from_slice(payload);
    }

    pub(crate) fn ack(&mut self, ack: Ack, id: u16) {
        self.packet(ack as u8, &id.to_be_bytes());
    }

    pub(super) fn ping(&mut self) {
        self.packet(PINGREQ, &[]);
    }

    pub(super) fn disconnect(&mut self) {
        self.packet(DISCONNECT, &[]);
    }

    fn packet(&mut self, first: u8, body: &[u8]) {
        self.header(first, body.len());
        self.0.extend_from_slice(body);
    }

    fn header(&mut self, first: u8, mut length: usize) {
        self.0.push(first);
        while length >= 0x80 {
            self.0.push(length as u8 | 0x80);
            length >>= 7;
        }
        self.0.push(length as u8);
    }
}

impl Input {
    /// The next packet, if it is complete.
    pub(crate) fn take(&mut self) -> Outcome<Option<Packet<'_>>> {
        let Some((first, body, bytes)) = frame(&self.bytes[self.taken_bytes..])? else { return Ok(None) };
        self.taken_bytes += bytes;
        let packet = Packet::parse(first, body);
        packet.map(Some).ok_or_else(|| Failure::new(format!("the server sends a malformed packet {first:#04x}")))
    }

    /// Whether [`Input::take`] has anything to say.
    pub(super) fn has_packet(&self) -> bool {
        !matches!(frame(&self.bytes[self.taken_bytes..]), Ok(None))
    }

    /// The buffer, with room to read into. It grows only while reads fill it, since most clients of a fleet are quiet.
    pub(super) fn room(&mut self) -> &mut Vec<u8> {
        let was_filled = self.bytes.len() == self.bytes.capacity();
        self.bytes.drain(..std::mem::take(&mut self.taken_bytes));
        if was_filled {
            self.bytes.reserve((2 * self.bytes.capacity()).clamp(512, READ_BYTES_MAX));
        }
        &mut self.bytes
    }
}

impl<'a> Packet<'a> {
    /// The failure of a client that has waited for something else.
    pub(crate) fn unexpected(self) -> Failure {
        Failure::new(match self {
            Packet::Publish(it) => format!("unexpected message on {}", String::from_utf8_lossy(it.topic)),
            other => format!("unexpected packet from the server: {other:?}"),
        })
    }

    fn parse(first: u8, body: &'a [u8]) -> Option<Packet<'a>> {
        if first & 0xF0 == PUBLISH {
            let (length, rest) = take_number(body)?;
            let (topic, rest) = rest.split_at_checked(length.into())?;
            let (qos, retain, is_duplicate) = (first >> 1 & 3, first & 1 != 0, first & 8 != 0);
            let (id, payload) = if qos > 0 { take_number(rest)? } else { (0, rest) };
            return Some(Packet::Publish(Publish { topic, payload, qos, id, retain, is_duplicate }));
        }
        let ack = [Ack::Puback, Ack::Pubrec, Ack::Pubrel, Ack::Pubcomp].into_iter().find(|ack| *ack as u8 == first);
        match (first, body) {
            (CONNACK, &[flags, code]) => Some(Packet::Connack { is_present: flags & 1 != 0, code }),
            (SUBACK, [_, _, granted @ ..]) => Some(Packet::Suback(granted)),
            (PINGRESP, []) => Some(Packet::Pingresp),
            (_, &[high, low]) => Some(Packet::Ack(ack?, u16::from_be_bytes([high, low]))),
            _ => None,
        }
    }
}

/// The packet id of a client's message with this index. Ids begin at 1.
pub(crate) fn id_of(index: u64) -> u16 {
    (index % u64::from(u16::MAX)) as u16 + 1
}

/// The first byte, the body and the whole length of the packet that `bytes` begin with, if it is complete.
fn frame(bytes: &[u8]) -> Outcome<Option<(u8, &[u8], usize)>> {
    let mut length = 0;
    for place in 0..4 {
        let Some(digit) = bytes.get(1 + place) else { return Ok(None) };
        length |= usize::from(digit & 0x7F) << (7 * place);
        if digit & 0x80 == 0 {
            let end = 2 + place + length;
            return Ok(bytes.get(2 + place..end).map(|body| (bytes[0], body, end)));
        }
    }
    Err(Failure::new("the server sends a packet with a malformed length"))
}

fn take_number(bytes: &[u8]) -> Option<(u16, &[u8])> {
    bytes.split_first_chunk().map(|(number, rest)| (u16::from_be_bytes(*number), rest))
}

fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    out.extend_from_slice(&(text.len() as u16).to_be_bytes());
    out.extend_from_slice(text);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packet_is_taken_when_its_last_byte_has_come() {
        let publish = Publish { topic: b"a/b", payload: &[7; 300], qos: 2, id: 513, retain: true, is_duplicate: true };
        let (mut output, mut input) = (Output::default(), Input::default());
        output.publish(publish);
        assert_eq!(output.0[..10], *b"\x3D\xB3\x02\0\x03a/b\x02\x01");
        for byte in output.0 {
            assert_eq!(input.take().ok(), Some(None));
            input.room().push(byte);
        }
        assert_eq!(input.take().ok(), Some(Some(Packet::Publish(publish))));
    }

    #[test]
    fn malformed_packets_are_failures() {
        for bytes in
            [&b"\x30\x02\0\x05"[..], b"\x30\xFF\xFF\xFF\xFF", b"\x40\x01\0", b"INFO {}\r\n".repeat(9).as_slice()]
        {
            assert!(Input { bytes: bytes.into(), taken_bytes: 0 }.take().is_err(), "{bytes:?}");
        }
    }
}
