//! The retained messages for new subscriptions, which are fetched from the store in slices, as fast as the client reads.

use std::collections::{HashSet, VecDeque};

use foldhash::fast::RandomState;

use super::deliver::Outgoing;
use super::link::{Entry, Then};
use super::publish::Parts;
use crate::shard::Local;
use crate::shard::connection::timers::Timer;
use crate::shard::slots::ConnSlot;
use crate::wire::mqtt::link::{self, Action, FRAME_BYTES, Fetch, Retained};
use crate::wire::mqtt::properties::Marks;
use crate::wire::mqtt::publish::Head;
use crate::wire::mqtt::topic::hides_dollar;

/// Time between two looks whether a client has read enough for the next slice.
const RETRY_NS: u64 = 10_000_000;
/// Beyond so many newer values during a fetch, an older one may follow.
const SUPERSEDED_MAX: usize = 1 << 16;

/// Those of one connection, which go on one at a time.
#[derive(Debug, Default)]
pub(super) struct Fetches {
    /// Each with the sid of its subscription.
    waiting: VecDeque<(Vec<u8>, Fetch)>,
    state: State,
    /// Hashes of the subjects on which the client has got a newer retained message since they began.
    superseded: HashSet<u64, RandomState>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Idle,
    /// With the operation of this number.
    Asked(u64),
    AwaitsClient,
}

impl Fetches {
    pub(super) fn supersede(&mut self, subject: &[u8]) {
        if !self.waiting.is_empty() && self.superseded.len() < SUPERSEDED_MAX {
            self.superseded.insert(link::hash(subject));
        }
    }
}

impl Local {
    /// Has a subscription get its retained messages, unless it is a shared one.
    pub(super) fn fetch_retained(&mut self, slot: ConnSlot, sid: Vec<u8>) {
        let Some(sub) = self.find_sub(slot, &sid).map(|sub| &self.subs[sub]).filter(|sub| sub.queue.is_none()) else {
            return;
        };
        let (fetch, fetches) =
            (Fetch { pattern: sub.subject.to_vec(), from: 0, upto: 0 }, &mut self.mqtt.client(slot).fetches);
        // A client that subscribes to the same filter again and again must not make the list grow.
        if fetches.waiting.len() > 2 * self.conns[slot].subs.len() + 16 {
            let (mut seen, rest) = (HashSet::new(), fetches.waiting.split_off(1));
            let rest = Vec::from_iter(
                rest.into_iter().filter(|(sid, _)| self.find_sub(slot, sid).is_some() && seen.insert(sid.clone())),
            );
            self.mqtt.client(slot).fetches.waiting.extend(rest);
        }
        let fetches = &mut self.mqtt.client(slot).fetches;
        fetches.waiting.push_back((sid, fetch));
        if fetches.state == State::Idle {
            self.go_on_fetching(slot);
        }
    }

    /// The answer to a fetch may have been lost with its round.
    pub(super) fn fetch_again(&mut self, slot: ConnSlot) {
        if matches!(self.mqtt.client(slot).fetches.state, State::Asked(_)) {
            self.go_on_fetching(slot);
        }
    }

    /// There is no store to ask.
    pub(super) fn end_fetches(&mut self, slot: ConnSlot) {
        self.mqtt.client(slot).fetches = Fetches::default();
        self.mqtt.link(self.conns[slot].account).fetchers.remove(&slot);
    }

    /// A client may have read enough.
    pub(crate) fn retry_fetch(&mut self, slot: ConnSlot) {
        if self.mqtt.client(slot).fetches.state == State::AwaitsClient {
            self.go_on_fetching(slot);
        }
    }

    fn go_on_fetching(&mut self, slot: ConnSlot) {
        let (conn, client) = (&self.conns[slot], self.mqtt.client(slot));
        let Some((_, fetch)) = client.fetches.waiting.front() else { return self.end_fetches(slot) };
        if conn.out.pending() + client.window.waiting_bytes() > self.thresholds.pace_bytes.min(4 * FRAME_BYTES) {
            client.fetches.state = State::AwaitsClient;
            self.mqtt.link(conn.account).fetchers.remove(&slot);
            return self.due.timers.set(self.now + RETRY_NS, (slot, conn.cid, Timer::Fetch));
        }
        let entry = Entry::new(Action::Fetch(fetch.clone()), Then::Nothing);
        let link = self.mqtt.link(conn.account);
        let number = link.next_number();
        link.fetchers.insert(slot);
        self.mqtt.client(slot).fetches.state = State::Asked(number);
        self.enqueue(slot, entry);
    }

    /// Delivers what a fetch has found, as far as its subscription is still there and may have it.
    pub(super) fn deliver_retained(&mut self, slot: ConnSlot, Retained { operation, messages, rest, .. }: Retained) {
        let client = self.mqtt.client(slot);
        if client.fetches.state != State::Asked(operation) {
            return;
        }
        let qos_max = if client.session.is_some() { 1 } else { 2 };
        let (sid, _) = client.fetches.waiting.pop_front().expect("it has asked for the first");
        let Some(sub_slot) = self.find_sub(slot, &sid) else { return self.go_on_fetching(slot) };
        let options = self.sub_options(sub_slot);
        for message in &messages {
            let (sub, subject) = (&self.subs[sub_slot], &message.subject[..]);
            let permits = self.conns[slot].permits.as_mut().filter(|_| sub.is_filtered);
            if subject.starts_with(b"$") && hides_dollar(&sub.subject)
                || permits.is_some_and(|permits| !permits.may_receive(subject, None, &mut self.looks))
                || self.mqtt.client(slot).fetches.superseded.contains(&link::hash(subject))
            {
                continue;
            }
            let outgoing = Outgoing {
                parts: Parts::of(message),
                head: Head {
                    qos: Marks::of(&message.headers).qos.min(options.qos).min(qos_max),
                    retain: true,
                    ..Head::default()
                },
                age_s: message.age_s,
                subscription_ids: if options.id == 0 { &[] } else { std::slice::from_ref(&options.id) },
            };
            self.send_publish(slot, &outgoing, None);
        }
        rest.into_iter().for_each(|rest| self.mqtt.client(slot).fetches.waiting.push_front((sid.clone(), rest)));
        self.go_on_fetching(slot);
    }
}
