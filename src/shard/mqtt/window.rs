//! The messages with a QoS above 0 that a client has not finished with, and those that wait until it has.

use std::collections::{HashMap, VecDeque};

use foldhash::fast::RandomState;

use crate::wire::mqtt::link::QUEUE_IDS;
use crate::wire::mqtt::publish::{Ack, AckKind};

/// Of one connection.
#[derive(Debug, Default)]
pub(super) struct Window {
    size: u16,
    /// By packet id: the packet that is to come next. A PUBREL is the server's.
    in_flight: HashMap<u16, AckKind, RandomState>,
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
    /// Packet ids up to this are given by the store.
    queue_ids: u16,
    last_id: u16,
}

/// A whole PUBLISH.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) packet: Vec<u8>,
    pub(super) id_offset: usize,
    pub(super) qos: u8,
    /// Zero if it has none yet.
    pub(super) packet_id: u16,
}

impl Window {
    pub(super) fn new(size: u16) -> Self {
        Self { size, ..Self::default() }
    }

    pub(super) fn leave_ids_to_queue(&mut self) {
        (self.queue_ids, self.last_id) = (QUEUE_IDS, QUEUE_IDS);
    }

    pub(super) fn is_of_queue(&self, packet_id: u16) -> bool {
        packet_id <= self.queue_ids
    }

    /// The messages of the session's queue that are in flight or wait.
    pub(super) fn open_of_queue(&self) -> usize {
        let ids = self.in_flight.keys().chain(self.waiting.iter().map(|it| &it.packet_id));
        ids.filter(|id| (1..=self.queue_ids).contains(id)).count()
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Whether a message can be sent at once.
    pub(super) fn has_room(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.len() < self.size.into()
    }

    /// Notes that a message is sent. Returns its packet id: `packet_id`, or a free one if that is zero.
    pub(super) fn open(&mut self, qos: u8, mut packet_id: u16) -> u16 {
        while packet_id == 0 {
            self.last_id = self.last_id.checked_add(1).unwrap_or(self.queue_ids + 1);
            packet_id = if self.in_flight.contains_key(&self.last_id) { 0 } else { self.last_id };
        }
        self.expect(packet_id, if qos == 1 { AckKind::Puback } else { AckKind::Pubrec });
        packet_id
    }

    pub(super) fn expect(&mut self, packet_id: u16, answer: AckKind) {
        self.in_flight.insert(packet_id, answer);
    }

    /// Takes an answer of the client. Returns whether it has one of the messages in flight go on.
    pub(super) fn take(&mut self, ack: Ack) -> bool {
        let Some(expected) = self.in_flight.get_mut(&ack.packet_id) else { return false };
        match (ack.kind, *expected) {
            (AckKind::Pubrec, AckKind::Pubrec | AckKind::Pubrel | AckKind::Pubcomp) if !ack.is_refusal() => {
                *expected = if ack.packet_id <= self.queue_ids { AckKind::Pubrel } else { AckKind::Pubcomp };
            }
            (kind, expected) if kind == expected => _ = self.in_flight.remove(&ack.packet_id),
            _ => return false,
        }
        true
    }

    /// Whether the client has sent a PUBREC that waits for the store.
    pub(super) fn awaits_release(&self, packet_id: u16) -> bool {
        self.in_flight.get(&packet_id) == Some(&AckKind::Pubrel)
    }

    pub(super) fn push(&mut self, waiting: Waiting) {
        self.waiting_bytes += waiting.packet.len() + size_of::<Waiting>();
        self.waiting.push_back(waiting);
    }

    /// The next packet for which there is room now.
    pub(super) fn pop(&mut self) -> Option<Vec<u8>> {
        if self.in_flight.len() >= self.size.into() {
            return None;
        }
        let Waiting { mut packet, id_offset, qos, packet_id } = self.waiting.pop_front()?;
        self.waiting_bytes -= packet.len() + size_of::<Waiting>();
        if self.waiting.is_empty() {
            self.waiting = VecDeque::new();
        }
        packet[id_offset..][..2].copy_from_slice(&self.open(qos, packet_id).to_be_bytes());
        Some(packet)
    }
}
