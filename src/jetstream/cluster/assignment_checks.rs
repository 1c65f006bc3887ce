//! A server asks the meta leader whether a stream belongs on it, before it writes a point of the backup.
//!
//! Its own directory would not do: it may lag, or be that of a leader who has been replaced. The meta leader answers behind a read
//! barrier, so the answer holds at some time after the question.

use std::collections::BTreeMap;

use tokio::sync::oneshot;

use super::MetaContext;
use super::leader::Session;
use super::messages::Message;
use super::peers::Peers;
use crate::base::clock::Tick;
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::storage::log::StreamId;
use crate::storage::shared::{AssignmentVerdict, Identity};

/// A link that is replaced loses messages.
const TIMEOUT_NS: i64 = 5_000_000_000;

/// Those of this server. The backup has a bounded number of steps, with one each.
#[derive(Debug, Default)]
pub(super) struct AssignmentChecks {
    unsent: Vec<(Identity, oneshot::Sender<AssignmentVerdict>)>,
    /// By ticket, each with its deadline.
    open: BTreeMap<u64, (Tick, oneshot::Sender<AssignmentVerdict>)>,
    /// Who has been asked those.
    leader: Option<ServerId>,
    count: u64,
}

impl AssignmentChecks {
    pub(super) fn add(&mut self, stream: Identity, answer: oneshot::Sender<AssignmentVerdict>) {
        self.unsent.push((stream, answer));
    }

    /// `meta` is the replica of the meta group. Returns when there is more to do.
    pub(super) fn turn(
        &mut self,
        context: &mut MetaContext<'_>,
        peers: &Peers,
        meta: Option<StreamId>,
    ) -> Option<Tick> {
        if self.unsent.is_empty() && self.open.is_empty() {
            return None;
        }
        let answers = |id: &ServerId| {
            let hello = peers.hello(*id).filter(|_| peers.is_online(*id));
            hello.is_some_and(|hello| hello.is_meta_leader && hello.version >= ClusterVersion::ASSIGNMENT_CHECKS)
        };
        let (now, leader) = (context.now.tick(), meta.and_then(|of| context.log.groups.leader(of)).filter(answers));
        let has_changed = std::mem::replace(&mut self.leader, leader) != leader;
        while let Some(oldest) = self.open.first_entry().filter(|oldest| has_changed || oldest.get().0 <= now) {
            let _ = oldest.remove().1.send(AssignmentVerdict::Unknown);
        }
        for (stream, answer) in std::mem::take(&mut self.unsent) {
            let Some(leader) = leader else {
                let _ = answer.send(AssignmentVerdict::Unknown);
                continue;
            };
            self.count += 1;
            // An answer to an earlier process must not fit.
            let ticket = peers.boot / 2 + self.count;
            self.open.insert(ticket, (now + TIMEOUT_NS, answer));
            peers.send(leader, &Message::CheckAssignment { ticket, stream }, context.out);
        }
        self.open.first_key_value().map(|(_, (due, _))| *due)
    }

    pub(super) fn answered(&mut self, ticket: u64, verdict: AssignmentVerdict) {
        if let Some((_, answer)) = self.open.remove(&ticket) {
            let _ = answer.send(verdict);
        }
    }
}

impl Session<'_, '_> {
    pub(super) fn check_assignment(&mut self, from: ServerId, ticket: u64, stream: &Identity) {
        let assignment = self.draft.directory.find(&stream.account, &stream.name);
        let is_assigned = assignment.is_some_and(|it| it.number == stream.id && it.servers.contains(&from));
        let verdict = if is_assigned {
            AssignmentVerdict::Assigned { at: self.context.now.calendar() }
        } else {
            AssignmentVerdict::NotAssigned
        };
        self.reply(from, Message::AssignmentChecked { ticket, verdict });
    }
}
