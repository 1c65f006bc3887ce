//! The server that copies: the real copier, those that updates have retired, and a log that loses in a crash what is not flushed.

use std::collections::BTreeMap;

use super::link::{Message, Upward};
use crate::base::clock::Tick;
use crate::jetstream::api::config::origins::StreamSourceInfo;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::errors::ApiError;
use crate::jetstream::api::subjects::{AckNumbers, AckSubject};
use crate::jetstream::copier::{Action, Copier, LogState, Mail, Owner, Position, Requests, Saved};
use crate::storage::log::Pending;

/// A message in the copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Copied {
    pub(super) id: u64,
    /// The last number of the origin before it was taken.
    pub(super) behind: u64,
}

/// What the store has of the copiers.
#[derive(Clone, Debug)]
struct Notes {
    position: Position,
    /// By the keys of the copiers.
    consumers: BTreeMap<u64, Vec<String>>,
}

#[derive(Debug)]
pub(super) struct Copy {
    /// It refuses all messages until then, and has no room in its log.
    pub(super) full_until: Tick,
    pub(super) flush_time: i64,
    /// With the keys of their copiers.
    pub(super) subscriptions: BTreeMap<String, u64>,
    pub(super) sent: Vec<Upward>,
    /// What the last flushes have committed.
    pub(super) committed: Vec<Copied>,
    /// A crash has taken the name of a consumer off its list.
    pub(super) has_forgotten: bool,
    /// Where the answer to the latest request for a description goes, until it has come.
    description_inbox: Option<String>,
    config: StreamConfig,
    /// That of the copier which is not retired.
    key: u64,
    copiers: BTreeMap<u64, Copier>,
    /// The notes with all that is written, and as they are on disk.
    written: Notes,
    flushed: Notes,
    unflushed: Vec<Copied>,
    /// Messages that wait for the flush.
    held: Vec<Message>,
    flushes: u64,
    flush_at: Option<Tick>,
}

impl Copy {
    pub(super) fn new(config: StreamConfig, saved: Saved, flush_time: i64, seed: u64) -> Self {
        let notes = Notes { position: saved.position, consumers: BTreeMap::from([(0, saved.consumers)]) };
        let mut copy = Self {
            full_until: Tick::MIN,
            flush_time,
            subscriptions: BTreeMap::new(),
            sent: Vec::new(),
            committed: Vec::new(),
            has_forgotten: false,
            description_inbox: None,
            copiers: BTreeMap::new(),
            config,
            key: 0,
            written: notes.clone(),
            flushed: notes,
            unflushed: Vec::new(),
            held: Vec::new(),
            flushes: 0,
            flush_at: None,
        };
        copy.recall(Tick::new(0), 0, true, seed);
        copy
    }

    pub(super) fn is_mirror(&self) -> bool {
        self.config.mirror.is_some()
    }

    /// The last number of the origin that it has taken.
    pub(super) fn last(&self) -> u64 {
        self.copiers[&self.key].position().last
    }

    pub(super) fn info(&self, now: Tick) -> StreamSourceInfo {
        self.copiers[&self.key].info(now)
    }

    /// Whether it listens for a description that has not come.
    pub(super) fn awaits_description(&self) -> bool {
        self.description_inbox.as_ref().is_some_and(|inbox| self.subscriptions.contains_key(inbox))
    }

    pub(super) fn crash(&mut self, now: Tick, seed: u64) {
        let names = |notes: &Notes| notes.consumers.values().flatten().cloned().collect::<Vec<_>>();
        self.has_forgotten |= names(&self.written).iter().any(|name| !names(&self.flushed).contains(name));
        (self.written, self.flush_at) = (self.flushed.clone(), None);
        self.unflushed.clear();
        self.held.clear();
        self.subscriptions.clear();
        self.copiers.clear();
        for key in self.written.consumers.keys().copied().collect::<Vec<_>>() {
            self.recall(now, key, true, seed.wrapping_add(key));
            if key != self.key {
                self.act(now, key, |copier, out| copier.retire(now, Pending::NONE, out));
            }
        }
    }

    /// Gives the source another key, and so other consumers. It may have had that before. The update is flushed at once.
    pub(super) fn reconfigure(&mut self, now: Tick, key: u64, seed: u64) {
        self.act(now, self.key, |copier, out| copier.retire(now, Pending::NONE, out));
        self.copiers.values_mut().for_each(|copier| copier.allow_deletions(now, false));
        if self.copiers.contains_key(&key) {
            self.act(now, key, |copier, out| drop(copier.suspend(out)));
        }
        self.key = key;
        self.recall(now, key, false, seed);
        self.flush();
    }

    pub(super) fn receive(&mut self, now: Tick, message: &Message) {
        let Some(key) = self.subscriptions.get(&message.subject).copied() else { return };
        self.description_inbox.take_if(|inbox| *inbox == message.subject);
        let [subject, reply, headers, payload] =
            [&message.subject, &message.reply, &message.headers, &message.payload].map(String::as_bytes);
        let Some(ack) = AckSubject::parse(reply) else {
            return self.act(now, key, |copier, out| copier.hear(now, &Mail { subject, reply, headers, payload }, out));
        };
        let numbers = AckNumbers::parse(reply, &ack).expect("the origin writes them all");
        let is_wanted = self.act(now, key, |copier, out| copier.offer(now, reply, &ack, &numbers, out));
        if is_wanted && now < self.full_until {
            let why = ApiError::store("maximum messages exceeded");
            self.act(now, key, |copier, out| copier.refused(now, &numbers, &why, out));
        } else if is_wanted {
            self.unflushed.push(Copied { id: message.payload.parse().expect("an id"), behind: self.last() });
            let after = self.write(now);
            self.act(now, key, |copier, out| copier.copied(reply, &numbers, after, out));
            self.written.position = self.copiers[&key].position().clone();
        }
    }

    /// Flushes, and lets the copiers do what is due. Returns when there is more to do.
    pub(super) fn work(&mut self, now: Tick) -> Tick {
        if self.flush_at.is_some_and(|at| at <= now) {
            self.flush();
        }
        while let Some((key, copier)) = self.copiers.iter().find(|(_, copier)| copier.due() <= now) {
            // Looking for room every few milliseconds would take most of the time of a run.
            let has_room = self.full_until - now > 50 * super::MILLISECOND || self.full_until <= now;
            let log = LogState { is_committed: self.is_committed(copier.after()), has_room, last_seq: 0 };
            self.act(now, *key, |copier, out| copier.tick(now, log, out));
        }
        self.copiers.values().map(Copier::due).fold(self.flush_at.unwrap_or(Tick::MAX), Tick::min)
    }

    /// Makes a copier of what is written.
    fn recall(&mut self, now: Tick, key: u64, is_recovered: bool, seed: u64) {
        let owner =
            Owner { config: &self.config, account: "A", domain: Some("edge"), created: 1, shown_created: 1, salt: 0 };
        let requests = Requests::new(&owner, self.config.origins().next().expect("it copies one stream"), key);
        let consumers = self.written.consumers.entry(key).or_default().clone();
        let saved = Saved { position: self.written.position.clone(), consumers, is_recovered };
        self.copiers.insert(key, Copier::new(now, requests, saved, Pending::NONE, seed));
    }

    /// Gives a copier an input, and carries out what it wants.
    fn act<T>(&mut self, now: Tick, key: u64, input: impl FnOnce(&mut Copier, &mut Vec<Action>) -> T) -> T {
        let mut actions = Vec::new();
        let result = input(self.copiers.get_mut(&key).expect("subscriptions end with their copiers"), &mut actions);
        self.carry_out(now, key, actions);
        if self.copiers[&key].is_finished() {
            self.copiers.remove(&key);
            self.written.consumers.remove(&key);
        }
        result
    }

    fn is_committed(&self, pending: Pending) -> bool {
        pending <= Pending::nth(self.flushes)
    }

    /// Returns what commits a write.
    fn write(&mut self, now: Tick) -> Pending {
        self.flush_at.get_or_insert(now + self.flush_time);
        Pending::nth(self.flushes + 1)
    }

    fn flush(&mut self) {
        (self.flushes, self.flush_at, self.flushed) = (self.flushes + 1, None, self.written.clone());
        self.committed.append(&mut self.unflushed);
        self.sent.extend(self.held.drain(..).map(Upward::Message));
    }

    fn carry_out(&mut self, now: Tick, key: u64, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Subscribe(subject) => {
                    assert!(self.subscriptions.insert(subject.clone(), key).is_none(), "{subject} has a subscription");
                    self.sent.push(Upward::Subscribe(subject));
                }
                Action::Unsubscribe(subject) => {
                    assert!(self.subscriptions.remove(&subject).is_some(), "{subject} has no subscription");
                    self.sent.push(Upward::Unsubscribe(subject));
                }
                Action::Ask { request, reply } => {
                    if request.subject.contains(".STREAM.INFO.") {
                        self.description_inbox = Some(reply.clone());
                    }
                    let message =
                        Message { subject: request.subject, reply, headers: request.headers, payload: request.body };
                    self.sent.push(Upward::Message(message));
                }
                Action::Tell { subject, headers, after } => {
                    let message =
                        Message { subject: String::from_utf8(subject).expect("text"), headers, ..Message::default() };
                    if self.is_committed(after) {
                        self.sent.push(Upward::Message(message))
                    } else {
                        self.held.push(message)
                    }
                }
                Action::SavePosition | Action::SkipTo(_) => {
                    self.write(now);
                    self.written.position = self.copiers[&key].position().clone();
                }
                Action::SaveConsumers => {
                    self.write(now);
                    self.written.consumers.insert(key, self.copiers[&key].consumers().to_vec());
                }
                Action::Joining => {
                    for retired in self.copiers.keys().copied().filter(|other| *other != key).collect::<Vec<_>>() {
                        self.act(now, retired, |copier, out| copier.ask_retention(now, out));
                    }
                }
                Action::Joined => {
                    self.copiers.values_mut().for_each(|copier| copier.allow_deletions(now, true));
                }
            }
        }
    }
}
