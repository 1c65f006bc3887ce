//! Tells the shards of each new leader of a stream, and whether the former one has failed. They go on with the
//! [pull requests that they have forwarded](crate::shard::neighbours::forwarded_pulls) to that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::directory::Directory;
use super::{Fence, MetaContext};
use crate::base::clock::Tick;
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::jetstream::listening::api_subjects;
use crate::jetstream::relay::RelayMessage;
use crate::shard::service::LeaderChange;

/// The route to a frozen leader passes no fence.
const FENCE_TIMEOUT_NS: i64 = 250_000_000;

#[derive(Debug, Default)]
pub(super) struct Failovers {
    /// By the numbers of streams: who has last begun to lead, and has not taken care of its requests since.
    leaders: BTreeMap<u64, ServerId>,
    /// Behind the fence this server has the last messages of the former leader, and the subscriptions of the next.
    untold: VecDeque<(Fence, Tick, Vec<LeaderChange>)>,
}

impl Failovers {
    /// A server has handed over or ended the requests for a stream.
    pub(super) fn resigned(&mut self, number: u64, leader: ServerId) {
        if self.leaders.get(&number) == Some(&leader) {
            self.leaders.remove(&number);
        }
    }

    pub(super) fn stream_deleted(&mut self, number: u64) {
        self.leaders.remove(&number);
    }

    /// A server has begun to lead these streams.
    pub(super) fn led(
        &mut self,
        context: &mut MetaContext<'_>,
        directory: &Directory,
        leader: ServerId,
        numbers: &[u64],
    ) {
        let (server, mut changes) = (context.server, Vec::new());
        for number in numbers {
            // An earlier version would take a remainder for a request of one message.
            let failed =
                self.leaders.insert(*number, leader).filter(|_| server.membership.version >= ClusterVersion::PAUSES);
            let Some(stream) = directory.assignment(*number) else { continue };
            let Some(account) = server.accounts.number_of(&stream.account) else { continue };
            for subject in api_subjects(server, &format!("CONSUMER.MSG.NEXT.{}", stream.config.name)) {
                let subject = String::from_utf8_lossy(&subject).into_owned();
                changes.push(LeaderChange { account, subject, leader, failed });
            }
        }
        // Only the leader in between knew what it had served of the requests to the one before.
        let subjects: BTreeSet<_> = changes.iter().map(|it| (it.account, &it.subject)).collect();
        for (.., earlier) in &mut self.untold {
            earlier.retain(|it| !subjects.contains(&(it.account, &it.subject)));
        }
        if changes.iter().any(|change| change.failed.is_some()) {
            self.untold.push_back((server.fences.raise(context.out), context.now.tick() + FENCE_TIMEOUT_NS, changes));
        } else if !changes.is_empty() {
            RelayMessage::ResumePulls(changes).broadcast(context.out);
        }
    }

    /// Returns when there may be more to do.
    pub(super) fn turn(&mut self, context: &mut MetaContext<'_>) -> Option<Tick> {
        let (fences, now) = (&context.server.fences, context.now.tick());
        let due = self.untold.partition_point(|(fence, end, _)| *end <= now || fences.is_passed(*fence));
        self.untold.drain(..due).for_each(|(.., changes)| RelayMessage::ResumePulls(changes).broadcast(context.out));
        self.untold.front().map(|(_, end, _)| *end)
    }
}
