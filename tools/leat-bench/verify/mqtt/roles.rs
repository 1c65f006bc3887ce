//! The session state of publishers and subscribers, which outlasts their connections (MQTT 3.1.1, 4.1 to 4.4).

use std::collections::{BTreeSet, VecDeque};

use fastrand::Rng;

use super::Fleet;
use super::ledger::{Message, PUBLISHERS, Party};
use crate::failure::Outcome;
use crate::mqtt::packet::{Ack, Output, Packet, Publish};

/// Most messages of a publisher from the oldest unfinished one to the newest.
const WINDOW: usize = 20;

/// Packet ids are few, so that a server which remembers one for too long drops a message.
const IDS: usize = 32;
const _: () = assert!(WINDOW <= IDS);

/// One in so many messages of each publisher is retained: often for races, or seldom, so that a value has to last.
const RETAIN_EVERY: [u8; PUBLISHERS.len()] = [4, 100, 4, 100];

/// A client with a persistent session.
pub(super) trait Role {
    fn party(&self) -> Party;
    /// It has a new connection.
    fn resume(&mut self, _fleet: &Fleet, _output: &mut Output) {}
    /// Called every few milliseconds while it is connected.
    fn act(&mut self, _fleet: &Fleet, _output: &mut Output, _rng: &mut Rng) {}
    /// Makes it send one more message, whether or not the fleet is busy.
    fn probe(&mut self, _fleet: &Fleet) {}
    fn handle(&mut self, fleet: &Fleet, output: &mut Output, packet: Packet<'_>) -> Outcome<()>;
}

pub(super) struct Publisher {
    index: usize,
    /// Oldest first, each with the answer that it waits for; `None` if it has not been sent.
    unfinished: VecDeque<(Message, Option<Ack>)>,
    published: usize,
}

pub(super) struct Subscriber {
    index: usize,
    /// The packet ids of QoS 2 between PUBLISH and PUBREL.
    held: BTreeSet<u16>,
}

impl Publisher {
    pub(super) fn new(index: usize) -> Publisher {
        Publisher { index, unfinished: VecDeque::new(), published: 0 }
    }

    fn add(&mut self, fleet: &Fleet, retain: bool, padding_bytes: usize) {
        let message = fleet.ledger.borrow_mut().publish(fleet.target.now(), self.index, retain, padding_bytes);
        self.unfinished.push_back((message, None));
        self.published += 1;
    }

    /// Sends the unfinished message at this place, or its PUBREL.
    fn send(&mut self, fleet: &Fleet, output: &mut Output, place: usize) {
        let (party, qos) = (self.party(), PUBLISHERS[self.index]);
        let (message, awaited) = &mut self.unfinished[place];
        let (id, is_duplicate) = (id_of(*message), awaited.is_some());
        if *awaited == Some(Ack::Pubcomp) {
            fleet.note(party, format!("sends PUBREL {id}"), Some(*message));
            return output.ack(Ack::Pubrel, id);
        }
        *awaited = Some(if qos == 1 { Ack::Puback } else { Ack::Pubrec });
        fleet.note(party, format!("sends PUBLISH {id}{}", if is_duplicate { " again" } else { "" }), Some(*message));
        let mut ledger = fleet.ledger.borrow_mut();
        ledger.resent += u64::from(is_duplicate);
        let (topic, (payload, retain)) = (fleet.topic(self.index), ledger.content(*message));
        output.publish(Publish { topic: topic.as_bytes(), payload, qos, id, retain, is_duplicate });
    }
}

impl Role for Publisher {
    fn party(&self) -> Party {
        Party::Publisher(self.index)
    }

    fn resume(&mut self, fleet: &Fleet, output: &mut Output) {
        (0..self.unfinished.len()).for_each(|place| self.send(fleet, output, place));
    }

    fn act(&mut self, fleet: &Fleet, output: &mut Output, rng: &mut Rng) {
        if !fleet.is_busy.get() || fleet.target.is_paused() {
            return;
        }
        let oldest = self.unfinished.front().map_or(self.published, |(message, _)| message.index);
        for _ in 0..rng.usize(..4).min(oldest + WINDOW - self.published) {
            let padding_bytes = if rng.u8(..50) == 0 { rng.usize(..20_000) } else { rng.usize(..200) };
            self.add(fleet, rng.u8(..RETAIN_EVERY[self.index]) == 0, padding_bytes);
            self.send(fleet, output, self.unfinished.len() - 1);
        }
    }

    fn probe(&mut self, fleet: &Fleet) {
        self.add(fleet, false, 0);
    }

    fn handle(&mut self, fleet: &Fleet, output: &mut Output, packet: Packet<'_>) -> Outcome<()> {
        let Packet::Ack(ack, id) = packet else { return Err(packet.unexpected()) };
        let place =
            self.unfinished.iter().position(|(message, awaited)| (id_of(*message), *awaited) == (id, Some(ack)));
        let place = place.ok_or_else(|| packet.unexpected())?;
        let message = self.unfinished[place].0;
        fleet.note(self.party(), format!("gets {} {id}", format!("{ack:?}").to_uppercase()), Some(message));
        if ack == Ack::Pubrec {
            self.unfinished[place].1 = Some(Ack::Pubcomp);
            self.send(fleet, output, place);
        } else {
            self.unfinished.remove(place);
            fleet.ledger.borrow_mut().acknowledge(fleet.target.now(), message);
        }
        Ok(())
    }
}

impl Subscriber {
    pub(super) fn new(index: usize) -> Subscriber {
        Subscriber { index, held: BTreeSet::new() }
    }
}

impl Role for Subscriber {
    fn party(&self) -> Party {
        Party::Subscriber(self.index)
    }

    fn handle(&mut self, fleet: &Fleet, output: &mut Output, packet: Packet<'_>) -> Outcome<()> {
        match packet {
            Packet::Publish(publish @ Publish { qos, id, .. }) => {
                let message = fleet.identify(self.party(), publish);
                let is_held = qos == 2 && !self.held.insert(id);
                let remark = if is_held { ", whose id it still holds" } else { "" };
                fleet.note(self.party(), format!("gets PUBLISH {id}{remark}"), message);
                if let Some(message) = message.filter(|_| !is_held) {
                    fleet.ledger.borrow_mut().deliver(fleet.target.now(), self.index, message, qos);
                }
                if qos > 0 {
                    output.ack(if qos == 1 { Ack::Puback } else { Ack::Pubrec }, id);
                }
            }
            Packet::Ack(Ack::Pubrel, id) => {
                fleet.note(self.party(), format!("gets PUBREL {id}"), None);
                self.held.remove(&id);
                output.ack(Ack::Pubcomp, id);
            }
            other => return Err(other.unexpected()),
        }
        Ok(())
    }
}

fn id_of(message: Message) -> u16 {
    (message.index % IDS) as u16 + 1
}
