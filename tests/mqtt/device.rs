//! A client of MQTT that sends exactly what a test says.

use std::io::{BufReader, Read, Write};
use std::net::TcpStream;

use crate::support::{Server, TIMEOUT};

pub(super) const PUBACK: u8 = 0x40;
pub(super) const PUBREC: u8 = 0x50;
pub(super) const PUBREL: u8 = 0x62;
pub(super) const PUBCOMP: u8 = 0x70;
/// The flags of a PUBLISH.
pub(super) const RETAIN: u8 = 1;
pub(super) const QOS1: u8 = 2;
pub(super) const QOS2: u8 = 4;
pub(super) const DUP: u8 = 8;

/// A CONNECT.
#[derive(Clone, Copy, Default)]
pub(super) struct Hello<'a> {
    pub(super) id: &'a str,
    pub(super) is_persistent: bool,
    /// With these it is one of MQTT 5.
    pub(super) properties: Option<&'a [u8]>,
    pub(super) keep_alive_s: u16,
    /// Its properties, topic and payload. It is sent at QoS 1.
    pub(super) will: Option<(&'a [u8], &'a str, &'a str)>,
    pub(super) login: Option<(&'a str, &'a str)>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Publish {
    pub(super) flags: u8,
    pub(super) topic: String,
    pub(super) id: u16,
    pub(super) properties: Vec<u8>,
    pub(super) payload: String,
}

pub(super) struct Device {
    socket: BufReader<TcpStream>,
    is_v5: bool,
    /// What follows its fixed header.
    pub(super) connack: Vec<u8>,
    last_id: u16,
}

/// A string of a packet.
pub(super) fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

/// `body` behind its length.
fn with_length(body: &[u8]) -> Vec<u8> {
    let digits = (0..=body.len().max(1).ilog2() / 7).map(|place| (body.len() >> (7 * place)) as u8 | 0x80);
    let mut bytes = Vec::from_iter(digits);
    bytes.last_mut().into_iter().for_each(|last| *last &= 0x7F);
    [&bytes, body].concat()
}

fn read_length(from: &mut impl Read) -> usize {
    let (mut length, mut shift, mut byte) = (0, 0, [0x80]);
    while byte[0] & 0x80 != 0 {
        from.read_exact(&mut byte).expect("the length should be whole");
        (length, shift) = (length | usize::from(byte[0] & 0x7F) << shift, shift + 7);
    }
    length
}

impl<'a> Hello<'a> {
    pub(super) fn clean(id: &'a str) -> Self {
        Self { id, ..Self::default() }
    }

    pub(super) fn persistent(id: &'a str) -> Self {
        Self { is_persistent: true, ..Self::clean(id) }
    }

    pub(super) fn v5(self, properties: &'a [u8]) -> Self {
        Self { properties: Some(properties), ..self }
    }

    pub(super) fn of(self, user: &'a str) -> Self {
        Self { login: Some((user, "x")), ..self }
    }

    /// Sends it, and waits for a CONNACK that accepts it.
    pub(super) fn connect(self, server: &Server) -> Device {
        let device = self.attempt(server);
        assert_eq!(device.connack[1], 0, "{} is refused:\n{}", self.id, server.stderr());
        device
    }

    /// The same at a port, since nats-server does not tell its own.
    pub(super) fn connect_to(self, port: u16) -> Device {
        let device = self.attempt_at(port);
        assert_eq!(device.connack[1], 0, "{} is refused", self.id);
        device
    }

    /// Sends it, and waits for any CONNACK.
    pub(super) fn attempt(self, server: &Server) -> Device {
        self.attempt_at(server.mqtt_addr().port())
    }

    fn attempt_at(self, port: u16) -> Device {
        let mut device = Device::open(port, self.properties.is_some());
        let flags = u8::from(!self.is_persistent) << 1 | self.will.map_or(0, |_| 0x0C) | self.login.map_or(0, |_| 0xC0);
        let mut body =
            [&text("MQTT")[..], &[4 + u8::from(device.is_v5), flags], &self.keep_alive_s.to_be_bytes()].concat();
        body.extend([device.properties(self.properties.unwrap_or_default()), text(self.id)].concat());
        self.will.iter().for_each(|(properties, topic, payload)| {
            body.extend([device.properties(properties), text(topic), text(payload)].concat())
        });
        self.login.iter().for_each(|(user, password)| body.extend([text(user), text(password)].concat()));
        device.send(0x10, &body);
        device.connack = device.expect(0x20);
        device
    }
}

impl Device {
    pub(super) fn open(port: u16, is_v5: bool) -> Self {
        let socket = TcpStream::connect(("127.0.0.1", port)).expect("the listener should accept");
        socket.set_read_timeout(Some(TIMEOUT)).and(socket.set_nodelay(true)).expect("a socket has options");
        Self { socket: BufReader::new(socket), is_v5, connack: Vec::new(), last_id: 0 }
    }

    pub(super) fn is_resumed(&self) -> bool {
        self.connack[0] == 1
    }

    fn properties(&self, properties: &[u8]) -> Vec<u8> {
        if self.is_v5 { with_length(properties) } else { Vec::new() }
    }

    pub(super) fn send_bytes(&mut self, bytes: &[u8]) {
        self.socket.get_mut().write_all(bytes).expect("the connection should be open");
    }

    pub(super) fn send(&mut self, first: u8, body: &[u8]) {
        self.send_bytes(&[vec![first], with_length(body)].concat());
    }

    /// Its first byte, and what follows its length; `None` if the connection has been closed.
    pub(super) fn next_packet(&mut self) -> Option<(u8, Vec<u8>)> {
        let mut first = [0];
        match self.socket.read(&mut first) {
            Ok(1) => {}
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => panic!("no packet comes"),
            _ => return None,
        }
        let mut body = vec![0; read_length(&mut self.socket)];
        self.socket.read_exact(&mut body).expect("the packet should be whole");
        Some((first[0], body))
    }

    #[track_caller]
    pub(super) fn expect(&mut self, first: u8) -> Vec<u8> {
        let (found, body) = self.next_packet().expect("the connection should stay open");
        assert_eq!(found, first, "{}", body.escape_ascii());
        body
    }

    /// The reason code of the DISCONNECT that comes before the end, if one does.
    pub(super) fn farewell(&mut self) -> Option<u8> {
        let (first, body) = self.next_packet()?;
        assert_eq!((first, self.next_packet()), (0xE0, None));
        Some(body[0])
    }

    pub(super) fn disconnect(mut self) {
        self.send(0xE0, b"");
        assert_eq!(self.next_packet(), None);
    }

    /// Returns the code of the SUBACK.
    pub(super) fn subscribe_with(&mut self, filter: &str, options: u8, properties: &[u8]) -> u8 {
        self.send(0x82, &[vec![0, 1], self.properties(properties), text(filter), vec![options]].concat());
        *self.expect(0x90).last().expect("it has a code")
    }

    pub(super) fn subscribe(&mut self, filter: &str, qos: u8) {
        assert_eq!(self.subscribe_with(filter, qos, b""), qos);
    }

    pub(super) fn unsubscribe(&mut self, filter: &str) {
        self.send(0xA2, &[vec![0, 1], self.properties(b""), text(filter)].concat());
        self.expect(0xB0);
    }

    pub(super) fn send_publish(&mut self, flags: u8, topic: &str, id: u16, properties: &[u8], payload: &str) {
        let id = if flags & (QOS1 | QOS2) == 0 { Vec::new() } else { id.to_be_bytes().to_vec() };
        self.send(0x30 | flags, &[text(topic), id, self.properties(properties), payload.into()].concat());
    }

    /// Publishes, and goes through all that its QoS demands.
    pub(super) fn publish_with(&mut self, flags: u8, topic: &str, properties: &[u8], payload: &str) {
        self.last_id += 1;
        let id = self.last_id;
        self.send_publish(flags, topic, id, properties, payload);
        if flags & QOS1 != 0 {
            self.expect_ack(PUBACK, id);
        } else if flags & QOS2 != 0 {
            self.expect_ack(PUBREC, id);
            self.ack(PUBREL, id);
            self.expect_ack(PUBCOMP, id);
        }
    }

    pub(super) fn publish(&mut self, flags: u8, topic: &str, payload: &str) {
        self.publish_with(flags, topic, b"", payload);
    }

    pub(super) fn ack(&mut self, kind: u8, id: u16) {
        self.send(kind, &id.to_be_bytes());
    }

    #[track_caller]
    pub(super) fn expect_ack(&mut self, kind: u8, id: u16) {
        assert_eq!(self.expect(kind), id.to_be_bytes());
    }

    pub(super) fn parse_publish(&self, first: u8, body: &[u8]) -> Publish {
        assert_eq!(first >> 4, 3, "{first:#x} {}", body.escape_ascii());
        let number = |bytes: &[u8]| u16::from_be_bytes([bytes[0], bytes[1]]);
        let (topic, rest) = body[2..].split_at(number(body).into());
        let (id, mut rest) = if first & (QOS1 | QOS2) == 0 { (0, rest) } else { (number(rest), &rest[2..]) };
        let length = if self.is_v5 { read_length(&mut rest) } else { 0 };
        let [topic, payload] = [topic, &rest[length..]].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        Publish { flags: first & 0x0F, topic, id, properties: rest[..length].to_vec(), payload }
    }

    /// It is not answered.
    pub(super) fn next_publish(&mut self) -> Publish {
        let (first, body) = self.next_packet().expect("the connection should stay open");
        self.parse_publish(first, &body)
    }

    /// Flags, topic and payload of the next message, which is acknowledged if its QoS is 1.
    pub(super) fn receive(&mut self) -> String {
        let Publish { flags, topic, id, payload, .. } = self.next_publish();
        if flags & QOS1 != 0 {
            self.ack(PUBACK, id);
        }
        format!("{flags} {topic} {payload}")
    }
}
