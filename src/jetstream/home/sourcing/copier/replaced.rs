//! The durable consumers that a copier may have at its origin, and the deletion of those that it needs no more.
//!
//! An interest stream drops what no consumer holds, so a consumer goes only when others hold its messages:
//!
//! | Consumer | Is deleted |
//! |---|---|
//! | an earlier one of this copier | once the copier has a session with another |
//! | one that earlier software has left, perhaps for several sources | besides, once all sources of that origin have joined |
//! | one of a retired copier, whose messages any other source may want | once all sources of that origin have joined |
//!
//! A work queue keeps its jobs without consumers, and at nats-server an old one does harm: 2.12 admits no other beside it,
//! and 2.15 keeps the jobs that another acknowledges. So whoever has to wait for other sources asks for the retention, and at
//! a work queue waits no longer.
//!
//! A deletion is repeated until it is answered.

use super::answer::Answer;
use super::requests::{HEARTBEAT_NS, Kind};
use super::{Action, Copier, RETRY_NS, Stage, doubled};
use crate::base::clock::Tick;
use crate::jetstream::api::config::stream::RetentionPolicy;
use crate::jetstream::api::errors;
use crate::jetstream::cluster::COPY_DELETED;
use crate::storage::log::Pending;

/// Names of consumers that are remembered. They add up where an origin does not export the deletion.
const CONSUMERS_MAX: usize = 16;
/// An origin need not export the deletion of consumers, so the tries become rare.
const DELETION_NS_MAX: i64 = 3600 * HEARTBEAT_NS;

/// The deletion of one consumer.
#[derive(Debug)]
pub(super) struct Deletion {
    /// The consumer, and where the answer comes.
    asked: Option<(String, String)>,
    due: Tick,
    tries: u32,
}

impl Deletion {
    pub(super) fn new(due: Tick) -> Self {
        Self { asked: None, due, tries: 0 }
    }

    /// The origin may be in reach again, so the pauses that earlier tries have run up count no longer.
    fn hurry(&mut self, now: Tick) {
        (self.due, self.tries) = (now, 0);
    }
}

/// The question whether the origin is a work queue. The origin need not export it.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Inquiry {
    Open,
    Asked { inbox: String, at: Tick },
    WorkQueue,
    OtherRetention,
}

impl Copier {
    /// Says whether all sources of its origin have joined, so that it may delete what holds messages for any of them.
    pub(crate) fn allow_deletions(&mut self, now: Tick, are_allowed: bool) {
        if are_allowed && !self.may_delete {
            self.deletion.hurry(now);
        }
        self.may_delete = are_allowed;
        if are_allowed && self.replaced().is_some() || self.is_finished() {
            self.due = self.due.min(now);
        }
    }

    /// Asks whether the origin is a work queue, if consumers wait for other sources. The request goes out with that of a
    /// copier that joins, so that the deletions are ahead of its first acknowledgement.
    pub(crate) fn ask_retention(&mut self, now: Tick, out: &mut Vec<Action>) {
        let is_retired = matches!(self.stage, Stage::Retired { .. });
        if self.may_delete || !self.consumers.iter().any(|name| is_retired || !self.requests.has_named(name)) {
            return;
        }
        let inbox = match &self.inquiry {
            Inquiry::Open => self.new_inbox(out),
            // Many sources may join at once.
            Inquiry::Asked { inbox, at } if now - *at >= RETRY_NS => inbox.clone(),
            Inquiry::WorkQueue => return self.clear_work_queue(now),
            Inquiry::Asked { .. } | Inquiry::OtherRetention => return,
        };
        out.push(Action::Ask { request: self.requests.describe(), reply: inbox.clone() });
        self.inquiry = Inquiry::Asked { inbox, at: now };
    }

    pub(super) fn take_retention(&mut self, now: Tick, answer: &Answer, out: &mut Vec<Action>) {
        let inquiry = match answer.config.retention {
            _ if answer.error.is_some() => Inquiry::Open,
            RetentionPolicy::WorkQueue => Inquiry::WorkQueue,
            RetentionPolicy::Limits | RetentionPolicy::Interest => Inquiry::OtherRetention,
        };
        self.end_inquiry(inquiry, out);
        if self.inquiry == Inquiry::WorkQueue {
            self.clear_work_queue(now);
        }
    }

    /// Has the next deletion go out at once: a copier that joins may depend on it.
    fn clear_work_queue(&mut self, now: Tick) {
        self.deletion.hurry(now);
        if self.replaced().is_some() {
            self.due = self.due.min(now);
        }
    }

    pub(super) fn end_inquiry(&mut self, outcome: Inquiry, out: &mut Vec<Action>) {
        if let Inquiry::Asked { inbox, .. } = std::mem::replace(&mut self.inquiry, outcome) {
            out.push(Action::Unsubscribe(inbox));
        }
    }

    /// Ceases to copy, and deletes its consumers when that is allowed and `after` is committed.
    pub(crate) fn retire(&mut self, now: Tick, after: Pending, out: &mut Vec<Action>) {
        self.suspend(out);
        (self.stage, self.deletion) = (Stage::Retired { since: now }, Deletion::new(now));
        (self.after, self.may_delete) = (self.after.max(after), false);
        out.push(Action::SaveConsumers);
    }

    /// Whether it is retired and has no consumer left. At a work queue its position stays until the others have joined: if
    /// it comes back instead, that tells which of the jobs are copied.
    pub(crate) fn is_finished(&self) -> bool {
        let keeps_position = self.inquiry == Inquiry::WorkQueue && !self.may_delete;
        matches!(self.stage, Stage::Retired { .. }) && self.consumers.is_empty() && !keeps_position
    }

    /// Ends with its stream. Only the origin's cluster can repeat the deletions, which are sent when `after` is committed.
    pub(crate) fn end(&mut self, after: Pending, out: &mut Vec<Action>) {
        for name in self.suspend(out).consumers {
            let mut request = self.requests.delete(&name);
            request.headers = format!("NATS/1.0\r\n{COPY_DELETED}: 1\r\n\r\n");
            // What a replica tells waits for its group, which confirms nothing more.
            out.push(if after.is_none() {
                Action::Ask { request, reply: String::new() }
            } else {
                Action::Tell { subject: request.subject.into_bytes(), headers: request.headers, after }
            });
        }
    }

    /// Remembers a durable consumer, so that it is deleted when another takes its place. The origin is in reach, so the
    /// name goes to the front of the list, where no guess pushes it out.
    pub(super) fn note_consumer(&mut self, name: &str, out: &mut Vec<Action>) {
        if !self.consumers.iter().take(CONSUMERS_MAX / 2).any(|known| known == name) {
            self.consumers.retain(|known| known != name);
            self.remember(name);
            self.consumers.rotate_right(1);
            out.push(Action::SaveConsumers);
        }
    }

    /// Adds the consumers that it may have without knowing.
    pub(super) fn guess_consumers(&mut self) {
        if self.origin().consumer.is_some() {
            return;
        }
        // The answer that would have put this one on the list may be under way.
        self.remember(&self.requests.sourcing_name());
        // A crash may have taken the name of one at an older origin off the list, and only a join puts it back.
        if self.is_recovered && !self.has_joined && self.origin().external.is_some() {
            self.remember(&self.requests.sourcing_name_at(&self.position.identity));
            for kind in [Kind::FlowAcks, Kind::ExplicitAcks, Kind::Holder] {
                let name = self.requests.name(kind, &mut self.random);
                self.remember(&name);
            }
        }
    }

    /// Deletes a consumer without asking for an answer.
    pub(super) fn delete_consumer(&self, name: &str, out: &mut Vec<Action>) {
        let subject = self.requests.delete(name).subject.into_bytes();
        out.push(Action::Tell { subject, headers: String::new(), after: Pending::NONE });
    }

    pub(super) fn delete_ephemeral(&mut self, out: &mut Vec<Action>) {
        if let Some(name) = self.ephemeral.take() {
            self.delete_consumer(&name, out);
        }
    }

    /// Asks for the deletion of a consumer whose messages others hold now. Returns when to ask again.
    pub(super) fn delete_replaced(&mut self, now: Tick, out: &mut Vec<Action>) -> Tick {
        // During an outage the tries would only be used up. The timer of the probes brings the next look.
        let Some(name) = self.replaced().filter(|_| self.probe.is_none()).cloned() else { return Tick::MAX };
        if self.deletion.asked.as_ref().is_some_and(|(asked, _)| *asked != name) {
            self.end_deletion(now, out);
        }
        if self.deletion.due <= now {
            let inbox = self.deletion.asked.take().map_or_else(|| self.new_inbox(out), |(_, inbox)| inbox);
            out.push(Action::Ask { request: self.requests.delete(&name), reply: inbox.clone() });
            let due = now + doubled(HEARTBEAT_NS, self.deletion.tries, DELETION_NS_MAX);
            self.deletion = Deletion { asked: Some((name, inbox)), due, tries: self.deletion.tries.saturating_add(1) };
        }
        self.deletion.due
    }

    /// Takes what may be the answer to a deletion.
    pub(super) fn take_deletion(&mut self, now: Tick, subject: &[u8], answer: &Answer, out: &mut Vec<Action>) {
        let absences = [errors::CONSUMER_NOT_FOUND.err_code, errors::STREAM_NOT_FOUND.err_code];
        let is_gone = answer.error.as_ref().is_none_or(|error| absences.contains(&error.err_code));
        let Some((name, _)) = self.deletion.asked.as_ref().filter(|(_, inbox)| is_gone && inbox.as_bytes() == subject)
        else {
            return;
        };
        self.consumers.retain(|known| known != name);
        if matches!(self.inquiry, Inquiry::Asked { .. }) {
            self.end_inquiry(Inquiry::Open, out);
        }
        self.end_deletion(now, out);
        out.push(Action::SaveConsumers);
        self.due = now;
    }

    /// Waits no longer for the answer to a deletion. The next may go out at once.
    pub(super) fn end_deletion(&mut self, now: Tick, out: &mut Vec<Action>) {
        let Deletion { asked, .. } = std::mem::replace(&mut self.deletion, Deletion::new(now));
        out.extend(asked.map(|(_, inbox)| Action::Unsubscribe(inbox)));
    }

    /// The first consumer on the list that may be deleted now.
    fn replaced(&self) -> Option<&String> {
        let may_delete = self.may_delete || self.inquiry == Inquiry::WorkQueue;
        self.consumers.iter().find(|name| match &self.stage {
            Stage::Copying(session) => !session.is_with(name) && (may_delete || self.requests.has_named(name)),
            Stage::Retired { .. } => may_delete,
            Stage::Resting { .. } | Stage::Asking(_) => false,
        })
    }

    /// Puts a consumer on the list.
    fn remember(&mut self, name: &str) {
        if self.consumers.iter().any(|known| known == name) {
            return;
        }
        if self.consumers.len() >= CONSUMERS_MAX {
            // The first were noted, and the last are the latest guesses. Those between are the least likely to exist.
            self.consumers.remove(CONSUMERS_MAX / 2);
        }
        self.consumers.push(name.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::super::{LogState, Mail, Owner, Requests, Saved};
    use super::*;

    /// The copier of an external source with this start.
    fn copier(start: u64, saved: Saved) -> Copier {
        let source = serde_json::json!({ "name": "O", "opt_start_seq": start, "external": { "api": "hub" } });
        let config = serde_json::from_value(serde_json::json!({ "name": "S", "sources": [source] })).unwrap();
        let owner = Owner { config: &config, account: "$G", domain: None, created: 1, shown_created: 1, salt: 0 };
        Copier::new(Tick::new(0), Requests::new(&owner, &config.sources[0], 0), saved, Pending::NONE, 0)
    }

    /// Lets the copier do what is due. Returns whether it has asked for a deletion.
    fn deletes(copier: &mut Copier, now: Tick) -> bool {
        let mut out = Vec::new();
        copier.tick(now, LogState { is_committed: true, has_room: true, last_seq: 0 }, &mut out);
        out.iter().any(|action| matches!(action, Action::Ask { request, .. } if request.subject.contains(".DELETE.")))
    }

    /// Leaves deletions unanswered until their pauses are long. Returns the time of the last.
    fn outage(copier: &mut Copier) -> Tick {
        let mut now = copier.due();
        for _ in 0..10 {
            now = copier.due();
            assert!(deletes(copier, now));
        }
        now
    }

    #[test]
    fn the_names_for_many_starts_push_no_known_consumer_off_the_list() {
        let update = |saved, start| copier(start, saved).suspend(&mut Vec::new());
        let saved = (1..12).fold(Saved::default(), update);
        assert_eq!(saved.consumers.len(), 11);
        let mut joined = copier(12, saved);
        let name = joined.requests.sourcing_name();
        joined.note_consumer(&name, &mut Vec::new());
        let saved = (13..40).fold(joined.suspend(&mut Vec::new()), update);
        assert!(saved.consumers.contains(&name) && saved.consumers.len() == CONSUMERS_MAX);
    }

    #[test]
    fn a_copier_that_joins_a_work_queue_waits_for_no_pause_between_deletions() {
        let (mut retired, mut out) = (copier(0, Saved::default()), Vec::new());
        retired.retire(Tick::new(0), Pending::NONE, &mut out);
        retired.allow_deletions(Tick::new(0), true);
        let now = outage(&mut retired);
        retired.allow_deletions(now, false);
        retired.ask_retention(now, &mut out);
        let Some(Action::Ask { reply, .. }) = out.pop() else { panic!("the retention is not asked for") };
        let payload = br#"{"config":{"retention":"workqueue"}}"#;
        retired.hear(now, &Mail { subject: reply.as_bytes(), reply: b"", headers: b"", payload }, &mut out);
        assert!(deletes(&mut retired, now));

        let now = outage(&mut retired);
        retired.ask_retention(now, &mut out);
        assert!(deletes(&mut retired, now));
    }
}
