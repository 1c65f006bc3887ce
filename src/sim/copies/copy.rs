//! The server that copies: the real copier, and a log that loses in a crash what is not flushed.

use std::collections::BTreeSet;

use super::link::{Message, Upward};
use crate::base::clock::Tick;
use crate::jetstream::api::config::origins::StreamSourceInfo;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::errors::ApiError;
use crate::jetstream::api::subjects::{AckNumbers, AckSubject};
use crate::jetstream::copier::{Action, Copier, LogState, Mail, Owner, Requests, Saved};
use crate::storage::log::Pending;

/// A message in the copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Copied {
    pub(super) id: u64,
    /// The last number of the origin before it was taken.
    pub(super) behind: u64,
}

#[derive(Debug)]
pub(super) struct Copy {
    /// It refuses all messages until then, and has no room in its log.
    pub(super) full_until: Tick,
    pub(super) flush_time: i64,
    pub(super) subscriptions: BTreeSet<String>,
    pub(super) sent: Vec<Upward>,
    /// What the last flushes have committed.
    pub(super) committed: Vec<Copied>,
    /// A crash has taken the name of a consumer off its list.
    pub(super) has_forgotten: bool,
    /// Where the answer to the latest request for a description goes, until it has come.
    description_inbox: Option<String>,
    config: StreamConfig,
    /// Changes with the configuration.
    key: u64,
    copier: Copier,
    /// The notes with all that is written, and as they are on disk.
    written: Saved,
    flushed: Saved,
    unflushed: Vec<Copied>,
    /// Messages that wait for the flush.
    held: Vec<Message>,
    flushes: u64,
    flush_at: Option<Tick>,
}

fn new_copier(now: Tick, config: &StreamConfig, key: u64, saved: Saved, after: Pending, seed: u64) -> Copier {
    let owner = Owner { config, account: "A", domain: Some("edge"), created: 1, salt: 0 };
    let origin = config.origins().next().expect("it copies one stream");
    Copier::new(now, Requests::new(&owner, origin, key), saved, after, seed)
}

impl Copy {
    pub(super) fn new(config: StreamConfig, saved: Saved, flush_time: i64, seed: u64) -> Self {
        Self {
            full_until: Tick::MIN,
            flush_time,
            subscriptions: BTreeSet::new(),
            sent: Vec::new(),
            committed: Vec::new(),
            has_forgotten: false,
            description_inbox: None,
            copier: new_copier(Tick::new(0), &config, 0, saved.clone(), Pending::NONE, seed),
            config,
            key: 0,
            written: saved.clone(),
            flushed: saved,
            unflushed: Vec::new(),
            held: Vec::new(),
            flushes: 0,
            flush_at: None,
        }
    }

    pub(super) fn is_mirror(&self) -> bool {
        self.config.mirror.is_some()
    }

    /// The last number of the origin that it has taken.
    pub(super) fn last(&self) -> u64 {
        self.copier.position().last
    }

    pub(super) fn info(&self, now: Tick) -> StreamSourceInfo {
        self.copier.info(now)
    }

    /// Whether it listens for a description that has not come.
    pub(super) fn awaits_description(&self) -> bool {
        self.description_inbox.as_ref().is_some_and(|inbox| self.subscriptions.contains(inbox))
    }

    pub(super) fn crash(&mut self, now: Tick, seed: u64) {
        self.has_forgotten |= self.written.consumers.iter().any(|name| !self.flushed.consumers.contains(name));
        (self.written, self.flush_at) = (self.flushed.clone(), None);
        self.unflushed.clear();
        self.held.clear();
        self.subscriptions.clear();
        self.copier = new_copier(now, &self.config, self.key, self.flushed.clone(), Pending::NONE, seed);
    }

    /// Gives the source other destinations, and so other consumers. The update is flushed at once.
    pub(super) fn reconfigure(&mut self, now: Tick, seed: u64) {
        let mut actions = Vec::new();
        self.written = self.copier.suspend(&mut actions);
        self.carry_out(now, actions);
        self.flush();
        self.key += 1;
        self.copier = new_copier(now, &self.config, self.key, self.written.clone(), Pending::NONE, seed);
    }

    pub(super) fn receive(&mut self, now: Tick, message: &Message) {
        if !self.subscriptions.contains(&message.subject) {
            return;
        }
        self.description_inbox.take_if(|inbox| *inbox == message.subject);
        let [subject, reply, headers, payload] =
            [&message.subject, &message.reply, &message.headers, &message.payload].map(String::as_bytes);
        let mut actions = Vec::new();
        if let Some(ack) = AckSubject::parse(reply) {
            let numbers = AckNumbers::parse(reply, &ack).expect("the origin writes them all");
            let is_wanted = self.copier.offer(now, reply, &ack, &numbers, &mut actions);
            if is_wanted && now < self.full_until {
                self.copier.refused(now, &numbers, &ApiError::store("maximum messages exceeded"), &mut actions);
            } else if is_wanted {
                self.unflushed.push(Copied { id: message.payload.parse().expect("an id"), behind: self.last() });
                let after = self.write(now);
                self.copier.copied(reply, &numbers, after, &mut actions);
                self.written.position = self.copier.position().clone();
            }
        } else {
            self.copier.hear(now, &Mail { subject, reply, headers, payload }, &mut actions);
        }
        self.carry_out(now, actions);
    }

    /// Flushes, and lets the copier do what is due. Returns when there is more to do.
    pub(super) fn work(&mut self, now: Tick) -> Tick {
        if self.flush_at.is_some_and(|at| at <= now) {
            self.flush();
        }
        while self.copier.due() <= now {
            // Looking for room every few milliseconds would take most of the time of a run.
            let has_room = self.full_until - now > 50 * super::MILLISECOND || self.full_until <= now;
            let log = LogState { is_committed: self.is_committed(self.copier.after()), has_room };
            let mut actions = Vec::new();
            self.copier.tick(now, log, &mut actions);
            self.carry_out(now, actions);
        }
        self.copier.due().min(self.flush_at.unwrap_or(Tick::MAX))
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

    fn carry_out(&mut self, now: Tick, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Subscribe(subject) => {
                    assert!(self.subscriptions.insert(subject.clone()), "{subject} has a subscription");
                    self.sent.push(Upward::Subscribe(subject));
                }
                Action::Unsubscribe(subject) => {
                    assert!(self.subscriptions.remove(&subject), "{subject} has no subscription");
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
                    self.written.position = self.copier.position().clone();
                }
                Action::SaveConsumers => {
                    self.write(now);
                    self.written.consumers = self.copier.consumers().to_vec();
                }
            }
        }
    }
}
