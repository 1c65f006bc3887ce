//! Streams whose leader has gone without a handover. When the next one can be reached, the shards ask it about the
//! [pull requests that they have forwarded](crate::shard::neighbours::forwarded_pulls).

use std::collections::{BTreeSet, VecDeque};

use super::directory::Directory;
use super::pulls::RESIGNATION_TIMEOUT_NS;
use super::{Desk, Fence};
use crate::base::clock::Tick;
use crate::base::cluster_version::ClusterVersion;
use crate::jetstream::listening::api_subjects;
use crate::jetstream::relay::RelayMessage;
use crate::shard::service::PullSubjects;

/// The route to a frozen leader passes no fence. By this time its successor has taken over the requests that it knows.
const FENCE_TIMEOUT_NS: i64 = RESIGNATION_TIMEOUT_NS + 50_000_000;

/// Streams go by their numbers.
#[derive(Debug, Default)]
pub(super) struct Failovers {
    leaderless: BTreeSet<u64>,
    /// Behind the fence this server knows the subscriptions of their next leader.
    led: VecDeque<(Fence, Tick, Vec<u64>)>,
}

impl Failovers {
    pub(super) fn leader_lost(&mut self, number: u64) {
        self.leaderless.insert(number);
    }

    pub(super) fn stream_deleted(&mut self, number: u64) {
        self.leaderless.remove(&number);
    }

    /// A server has begun to lead these streams.
    pub(super) fn led(&mut self, desk: &mut Desk<'_>, numbers: &[u64]) {
        let numbers = Vec::from_iter(numbers.iter().copied().filter(|number| self.leaderless.remove(number)));
        // An earlier version would take the probe for a request.
        if !numbers.is_empty() && desk.server.membership.version >= ClusterVersion::PAUSES {
            self.led.push_back((desk.server.fences.raise(desk.out), desk.now.tick() + FENCE_TIMEOUT_NS, numbers));
        }
    }

    /// Returns when there may be more to do.
    pub(super) fn turn(&mut self, desk: &mut Desk<'_>, directory: &Directory) -> Option<Tick> {
        let (server, now, mut subjects) = (desk.server, desk.now.tick(), PullSubjects::new());
        let due = self
            .led
            .partition_point(|(fence, end, _)| *end <= now || server.fences.is_passed(*fence, Fence::default()));
        for stream in self.led.drain(..due).flat_map(|(.., numbers)| numbers).filter_map(|it| directory.assignment(it))
        {
            let Some(account) = server.accounts.number_of(&stream.account) else { continue };
            for subject in api_subjects(server, &format!("CONSUMER.MSG.NEXT.{}", stream.config.name)) {
                subjects.insert((account, String::from_utf8_lossy(&subject).into_owned()));
            }
        }
        if !subjects.is_empty() {
            RelayMessage::ProbePulls(subjects).broadcast(desk.out);
        }
        self.led.front().map(|(_, end, _)| *end)
    }
}
