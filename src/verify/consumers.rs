//! What consumers had to deliver, what they must not deliver, and which messages they keep in the stream.

use std::collections::{BTreeMap, HashMap};

use super::Level;
use super::history::{ConsumerId, Filter, History, NEVER, Op, OpId, Request, Retention, Time};
use super::ledger::{Ledger, Message};
use super::lifetimes::Lifetime;
use super::violation::{Findings, Promise};

/// The consumers of a history.
pub(super) struct Consumers<'a> {
    history: &'a History,
    all: BTreeMap<ConsumerId, Consumer<'a>>,
    /// The acknowledgements of each sequence number, confirmed or not.
    acks: HashMap<u64, Vec<(ConsumerId, OpId)>>,
}

struct Consumer<'a> {
    /// It existed for certain from this time on.
    created: Time,
    /// It may be gone from this time on.
    deleted: Time,
    settings: Vec<Setting<'a>>,
}

/// A filter, and the time in which it may have applied.
struct Setting<'a> {
    id: OpId,
    filter: &'a Filter,
    from: Time,
    until: Time,
}

impl<'a> Consumers<'a> {
    pub(super) fn new(history: &'a History) -> Self {
        let mut consumers = Self { history, all: BTreeMap::new(), acks: HashMap::new() };
        for (id, op) in history.ops() {
            match &op.request {
                Request::Configure(consumer, filter) if !op.is_refused() => {
                    let consumer = consumers.all.entry(*consumer).or_insert_with(Consumer::new);
                    consumer.created = consumer.created.min(op.end);
                    consumer.settings.push(Setting { id, filter, from: op.begin, until: NEVER });
                }
                Request::DeleteConsumer(consumer) => {
                    let consumer = consumers.all.entry(*consumer).or_insert_with(Consumer::new);
                    consumer.deleted = consumer.deleted.min(op.begin);
                }
                Request::Ack(consumer, seq) | Request::Term(consumer, seq) => {
                    consumers.acks.entry(*seq).or_default().push((*consumer, id));
                }
                _ => {}
            }
        }
        for consumer in consumers.all.values_mut() {
            let ids: Vec<OpId> = consumer.settings.iter().map(|setting| setting.id).collect();
            for setting in &mut consumer.settings {
                setting.until = history.superseded(history.op(setting.id), ids.iter().copied());
            }
        }
        consumers
    }

    /// The time from which the stream's retention policy allows a message to be gone.
    pub(super) fn released_from(&self, message: &Message) -> Time {
        match self.history.config.retention {
            Retention::Limits => NEVER,
            // It may be exhausted without a word from any worker; `jobs` checks what has become of it.
            Retention::WorkQueue if self.history.config.jobs.is_some() => message.sent,
            Retention::WorkQueue => self.acks_of(message).map(|(_, _, ack)| ack.begin).min().unwrap_or(NEVER),
            Retention::Interest => {
                let earlier = self.all.iter().filter(|(_, consumer)| consumer.created < message.sent);
                let needed = earlier.map(|(id, consumer)| consumer.wants_until(message).min(self.acked(*id, message)));
                needed.fold(message.sent, Time::max)
            }
        }
    }

    pub(super) fn check(&self, ledger: &Ledger<'_>, lifetimes: &[Lifetime], findings: &mut Findings<'_>) {
        let excused = self.excused_until(ledger.level);
        for (id, op) in self.history.ops() {
            match op.request {
                Request::Fetch(consumer) => {
                    for index in op.seen().iter().filter_map(|seen| ledger.find(seen.seq)) {
                        self.check_filter(id, consumer, &ledger.messages[index], findings);
                        self.check_not_acked(id, consumer, &ledger.messages[index], ledger.level, findings);
                    }
                }
                Request::Drain(consumer) if op.is_done() => {
                    let is_due = |(message, lifetime): &(&Message, &Lifetime)| {
                        message.stored_by.at < op.begin && lifetime.may_be_gone > op.end && message.sent >= excused
                    };
                    for (message, _) in ledger.messages.iter().zip(lifetimes).filter(is_due) {
                        self.check_acked(id, consumer, message, findings);
                    }
                }
                _ => {}
            }
        }
    }

    /// The time before which the standard level allows consumers to have dropped a message.
    ///
    /// When a purge by subject takes a message that waits for its acknowledgement, nats-server moves the consumer's floor
    /// past earlier ones that wait too. The next acknowledgement then ends those.
    fn excused_until(&self, level: Level) -> Time {
        let is_by_subject = |op: &&Op| matches!(&op.request, Request::Remove { filter, .. } if *filter != Filter::All);
        let purges = self.history.ops().map(|(_, op)| op).filter(is_by_subject).filter(|op| !op.is_refused());
        purges.filter(|_| level == Level::Standard).map(|op| self.history.settled(op)).max().unwrap_or(0)
    }

    /// A delivered message matches a filter that the consumer may have had since the message was sent.
    fn check_filter(&self, fetch: OpId, consumer: ConsumerId, message: &Message, findings: &mut Findings<'_>) {
        let end = self.history.op(fetch).end;
        let settings = self.all.get(&consumer).into_iter().flat_map(|consumer| &consumer.settings);
        let mut possible = settings.filter(|setting| setting.from <= end && setting.until >= message.sent);
        let setting = possible.clone().next_back().map_or(fetch, |setting| setting.id);
        if !possible.any(|setting| setting.filter.matches(message.publish.subject)) {
            let summary = format_args!("consumer {consumer} delivers seq {}, which its filter excludes", message.seq);
            findings.report(Promise::Selection, &[setting, message.id, fetch], summary);
        }
    }

    /// No acknowledgement of a delivered message was confirmed before the fetch began.
    fn check_not_acked(
        &self,
        fetch: OpId,
        consumer: ConsumerId,
        message: &Message,
        level: Level,
        findings: &mut Findings<'_>,
    ) {
        let op = self.history.op(fetch);
        let is_queue = self.history.config.retention == Retention::WorkQueue;
        let is_final = |(to, _, ack): &(ConsumerId, OpId, &Op)| {
            (*to == consumer || is_queue)
                && ack.is_done()
                && ack.end < op.begin
                && (level == Level::Strict || !self.history.has_kill(ack.begin, op.end))
        };
        if let Some((_, ack, _)) = self.acks_of(message).find(is_final) {
            let summary = format_args!("seq {} is delivered again after {ack}", message.seq);
            findings.report(Promise::FinalAck, &[message.id, ack, fetch], summary);
        }
    }

    /// A consumer with nothing left has had an acknowledgement of this message, if it has wanted it all the time.
    fn check_acked(&self, drain: OpId, id: ConsumerId, message: &Message, findings: &mut Findings<'_>) {
        let end = self.history.op(drain).end;
        let Some(consumer) = self.all.get(&id) else { return };
        if consumer.wants_until(message) > end && self.acked(id, message) > end {
            let setting = consumer.settings.iter().rfind(|setting| setting.from < end).map_or(drain, |one| one.id);
            let summary = format_args!("consumer {id} is done, but seq {} was never acknowledged", message.seq);
            findings.report(Promise::Delivered, &[setting, message.id, drain], summary);
        }
    }

    /// When a message was first acknowledged to a consumer.
    fn acked(&self, consumer: ConsumerId, message: &Message) -> Time {
        self.acks_of(message).filter(|(to, ..)| *to == consumer).map(|(_, _, ack)| ack.begin).min().unwrap_or(NEVER)
    }

    fn acks_of(&self, message: &Message) -> impl Iterator<Item = (ConsumerId, OpId, &Op)> {
        let acks = self.acks.get(&message.seq).into_iter().flatten();
        acks.map(|(consumer, id)| (*consumer, *id, self.history.op(*id)))
    }
}

impl Consumer<'_> {
    fn new() -> Self {
        Self { created: NEVER, deleted: NEVER, settings: Vec::new() }
    }

    /// The time until which every filter since the message was sent has matched it. A filter that is widened later
    /// does not bring back what the consumer has skipped.
    fn wants_until(&self, message: &Message) -> Time {
        let excludes = |one: &&Setting<'_>| one.until >= message.sent && !one.filter.matches(message.publish.subject);
        self.settings.iter().filter(excludes).map(|setting| setting.from).fold(self.deleted, Time::min)
    }
}
