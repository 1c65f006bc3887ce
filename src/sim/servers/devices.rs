//! Clients of MQTT with persistent sessions, which publish to each other through any server and reconnect at random.
//!
//! Each numbers its messages, and sends all at one QoS. Every device gets all of them: for the first time in order, and at QoS 2
//! only once. No session is lost, each topic ends with its last retained message, and the stream keeps nothing else.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::client::APP;
use super::network::{Event, Network, Owner, Socket};
use super::server::Server;
use super::world::{TIME_LIMIT, World};
use super::{MS, SECOND};
use crate::shard::io::Recv;
use crate::wire::mqtt::link::STREAM;
use crate::wire::mqtt::publish::{Ack, AckKind, Head};
use crate::wire::mqtt::{Version, extent, kind};

const DEVICES: usize = 4;
/// Most publishes of a device that are not finished.
const WINDOW: usize = 8;
/// Every so manyth message is retained.
const RETAIN_INTERVAL: u16 = 5;
const SUBSCRIBE: &[u8] = b"\x82\x06\x00\x01\x00\x01+\x02";
const CLEAN_SESSION: u8 = 2;
const CONNACK: u8 = 2;
const SUBACK: u8 = 9;

#[derive(Debug, Default)]
pub(super) struct Device {
    index: usize,
    socket: Option<Socket>,
    input: Vec<u8>,
    is_connected: bool,
    is_subscribed: bool,
    is_publishing: bool,
    /// The number of its last message, which is also its packet id.
    published: u16,
    /// Those that are not finished, and whether each has had its PUBREC.
    open: BTreeMap<u16, bool>,
    /// The packet ids of messages at QoS 2 that the server has not released.
    unreleased: BTreeSet<u16>,
    /// By publisher: the number of its newest message, and of the one that came as retained.
    received: [u16; DEVICES],
    retained: [u16; DEVICES],
    due: u64,
}

fn qos_of(device: usize) -> u8 {
    1 + device as u8 % 2
}

fn connect_packet(client_id: u8, flags: u8) -> Vec<u8> {
    [&b"\x10\x15\x00\x04MQTT\x04"[..], &[0xC0 | flags, 0, 0, 0, 1, client_id], b"\x00\x03app\x00\x01x"].concat()
}

impl Device {
    /// Takes what has arrived, and does what is due.
    pub(super) fn act(&mut self, network: &mut Network, servers: &mut [Server]) {
        self.read(network);
        if network.now() < self.due {
            return;
        }
        let time_max = if network.rng.bool() { MS } else { 300 * MS };
        self.due = network.now() + network.rng.u64(1..time_max);
        network.plan(self.due, Event::Device(self.index));
        if self.socket.is_none() {
            self.connect(network, servers);
        } else if self.is_publishing && network.rng.u8(..60) == 0 {
            self.hang_up(network);
        } else if self.is_publishing && self.is_connected && self.open.len() < WINDOW {
            self.published += 1;
            self.open.insert(self.published, false);
            self.publish(network, self.published, false);
        }
    }

    fn send(&self, network: &mut Network, packet: &[u8]) {
        network.send(self.socket.expect("it is connected"), packet.to_vec());
    }

    fn send_ack(&self, network: &mut Network, kind: AckKind, packet_id: u16) {
        let (packet, bytes) = Ack::new(kind, packet_id, None).encode(Version::V3);
        self.send(network, &packet[..bytes]);
    }

    fn connect(&mut self, network: &mut Network, servers: &mut [Server]) {
        let listening = Vec::from_iter(servers.iter_mut().filter(|it| it.is_listening(network.now())));
        let Some(server) = network.rng.choice(listening) else { return };
        let socket = *self.socket.insert(network.connect([None, None]));
        network.set_owner(socket, Owner::Device(self.index));
        server.accept_mqtt(network, socket.other());
        self.send(network, &connect_packet(b'0' + self.index as u8, 0));
    }

    fn hang_up(&mut self, network: &mut Network) {
        // The server may learn of it after the next connection has begun.
        let delay = if network.rng.bool() { 0 } else { network.rng.u64(..SECOND) };
        self.socket.take().into_iter().for_each(|socket| network.close(socket, delay));
        (self.input, self.is_connected) = (Vec::new(), false);
    }

    fn publish(&self, network: &mut Network, packet_id: u16, is_duplicate: bool) {
        let (qos, retain, topic) =
            (qos_of(self.index), packet_id.is_multiple_of(RETAIN_INTERVAL), &[b'0' + self.index as u8]);
        let mut packet = Vec::new();
        Head { qos, retain, is_duplicate, topic, packet_id, properties: b"" }.write(&mut packet, Version::V3, 2);
        self.send(network, &[&packet[..], &packet_id.to_be_bytes()].concat());
    }

    fn read(&mut self, network: &mut Network) {
        let mut buf = [0; 1024];
        while let Some(socket) = self.socket {
            match network.recv(socket, &mut buf) {
                Recv::Data { bytes, .. } => self.input.extend_from_slice(&buf[..bytes]),
                Recv::Nothing => return,
                Recv::End | Recv::Failed => self.hang_up(network),
            }
            while let Some(it) = extent(&self.input).expect("it is MQTT").filter(|it| it.bytes <= self.input.len()) {
                let packet = Vec::from_iter(self.input.drain(..it.bytes));
                tracing::debug!("device {} gets {packet:02x?}", self.index);
                self.take(network, packet[0], &packet[it.header_bytes..]);
            }
        }
    }

    fn take(&mut self, network: &mut Network, first: u8, body: &[u8]) {
        match first >> 4 {
            CONNACK if body[1] != 0 => assert_eq!(body[1], 3, "only an unavailable server refuses"),
            CONNACK => self.resume(network, body[0] == 1),
            SUBACK => self.is_subscribed = true,
            kind::PUBLISH => {
                let (head, payload) = Head::parse(Version::V3, first, body).expect("it is well-formed");
                self.receive(network, head, u16::from_be_bytes(payload.try_into().expect("it is a number")));
            }
            _ => match Ack::parse(Version::V3, first, body).expect("it is well-formed") {
                Ack { kind: AckKind::Puback | AckKind::Pubcomp, packet_id, .. } => _ = self.open.remove(&packet_id),
                Ack { kind: AckKind::Pubrec, packet_id, .. } => {
                    *self.open.get_mut(&packet_id).expect("it was sent") = true;
                    self.send_ack(network, AckKind::Pubrel, packet_id);
                }
                Ack { kind: AckKind::Pubrel, packet_id, .. } => {
                    self.unreleased.remove(&packet_id);
                    self.send_ack(network, AckKind::Pubcomp, packet_id);
                }
            },
        }
    }

    fn resume(&mut self, network: &mut Network, is_present: bool) {
        assert!(is_present || !self.is_subscribed, "the session of device {} is lost", self.index);
        self.is_connected = true;
        if !self.is_subscribed {
            self.send(network, SUBSCRIBE);
        }
        for (&packet_id, &is_received) in &self.open {
            if is_received {
                self.send_ack(network, AckKind::Pubrel, packet_id)
            } else {
                self.publish(network, packet_id, true)
            }
        }
    }

    fn receive(&mut self, network: &mut Network, head: Head<'_>, number: u16) {
        let from = usize::from(head.topic[0] - b'0');
        self.send_ack(network, if head.qos == 1 { AckKind::Puback } else { AckKind::Pubrec }, head.packet_id);
        if head.retain {
            self.retained[from] = number;
        } else if head.qos == 1 || self.unreleased.insert(head.packet_id) {
            let (next, index) = (self.received[from] + 1, self.index);
            assert_eq!(head.qos, qos_of(from));
            assert!(number == next || number < next && head.qos == 1, "{index} gets {number} of {from}, not {next}");
            self.received[from] = self.received[from].max(number);
        }
    }
}

impl World {
    /// Lets devices subscribe, and then publish.
    pub(super) fn start_devices(&mut self) {
        self.devices = (0..DEVICES).map(|index| Device { index, ..Device::default() }).collect();
        (0..DEVICES).for_each(|index| self.network.plan(self.network.now(), Event::Device(index)));
        self.await_devices("subscriptions", |device| device.is_subscribed);
        self.await_health();
        self.devices.iter_mut().for_each(|device| device.is_publishing = true);
    }

    fn await_devices(&mut self, what: &str, is_done: impl Fn(&Device) -> bool) {
        self.insist(what, |world| {
            world.devices.iter().find(|it| !is_done(it)).map_or(Ok(()), |it| Err(format!("{it:?}")))
        });
    }

    /// Stops the publishing, and waits until all has arrived.
    pub(super) fn check_devices(&mut self) {
        self.devices.iter_mut().for_each(|device| device.is_publishing = false);
        let published: [u16; DEVICES] = std::array::from_fn(|index| self.devices[index].published);
        assert!(published.iter().all(|count| *count >= RETAIN_INTERVAL), "they have had time to publish");
        self.await_devices("all messages", |it| it.is_connected && it.open.is_empty() && it.received == published);
        self.insist("only retained messages are left", |world| {
            let state = world.ask(APP, &format!("STREAM.INFO.{STREAM}"), &Value::Null)?["state"].take();
            if state["messages"] == DEVICES { Ok(()) } else { Err(state.to_string()) }
        });
        self.devices.iter().for_each(|device| device.send(&mut self.network, SUBSCRIBE));
        let retained = published.map(|count| count - count % RETAIN_INTERVAL);
        self.await_devices("the retained messages", |device| device.retained == retained);
    }
}

/// A step: the stream gets another leader.
pub(super) fn step_down(world: &mut World) {
    let call = format!("STREAM.LEADER.STEPDOWN.{STREAM}");
    world.insist(&call, |world| world.ask(APP, &call, &Value::Null));
}

/// A step: a server is cut off for longer than its clients wait for the stream, and than that waits for them.
pub(super) fn isolate_for_long(world: &mut World) {
    let server = world.any(world.running());
    world.network.isolate(&[server]);
    let time = world.rng().u64(15 * SECOND..40 * SECOND);
    world.run_for(time);
}

/// A step: a clean start is held up on its way to the leader. It ends no session which its client has begun since.
pub(super) fn start_clean_behind_a_cut(world: &mut World) {
    let [cut_off, other] = world.some_members(2)[..] else { unreachable!("a cluster has more") };
    let connect = |world: &mut World, server: usize, flags: u8| {
        let socket = world.network.connect([None, None]);
        world.servers[server].accept_mqtt(&mut world.network, socket.other());
        world.network.send(socket, connect_packet(b'x', flags));
        let mut connack = [0; 4];
        let has_answer = |world: &mut World| !matches!(world.network.recv(socket, &mut connack), Recv::Nothing);
        assert!(world.run_until(TIME_LIMIT, has_answer), "no CONNACK comes");
        world.network.close(socket, 0);
        connack
    };
    world.network.isolate(&[cut_off]);
    assert_eq!(connect(world, cut_off, CLEAN_SESSION), [0x20, 2, 0, 0]);
    assert_eq!(connect(world, other, 0)[3], 0);
    world.network.isolate(&[]);
    world.run_for(5 * SECOND);
    assert_eq!(connect(world, other, 0), [0x20, 2, 1, 0]);
}
