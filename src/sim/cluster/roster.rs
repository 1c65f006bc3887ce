//! Which servers are to have a replica of a group: what the meta group decides in a real cluster.

use std::collections::BTreeSet;

use super::server_id;
use crate::base::server_id::ServerId;
use crate::storage::replication::Members;

pub(super) struct Roster {
    /// The voters, and all that a goal has named since those were committed.
    pub(super) members: Vec<usize>,
    voters: Vec<usize>,
    /// Those that have been members, and then were none.
    pub(super) released: BTreeSet<usize>,
    pub(super) version: u64,
    /// Its number is that of the revision which has set it.
    pub(super) goal: Option<Vec<usize>>,
    /// Counts changes of all this. Servers hear of them at different times.
    pub(super) revision: u64,
    /// The least count of voters that may be in effect, and the least that there has ever been.
    pub(super) fewest: usize,
    pub(super) fewest_ever: usize,
}

pub(super) fn ids(servers: &[usize]) -> Vec<ServerId> {
    servers.iter().copied().map(server_id).collect()
}

impl Roster {
    pub(super) fn new(members: Vec<usize>) -> Self {
        let fewest = members.len();
        Self {
            voters: members.clone(),
            members,
            released: BTreeSet::new(),
            version: 0,
            goal: None,
            revision: 0,
            fewest,
            fewest_ever: fewest,
        }
    }

    pub(super) fn certain(&self) -> Members {
        Members::new(self.version, &ids(&self.voters), &ids(&self.members))
    }

    /// Sets any goal, also in place of one that is not reached.
    pub(super) fn change(&mut self, rng: &mut fastrand::Rng, servers: usize) {
        let mut goal = Vec::from_iter(0..servers);
        rng.shuffle(&mut goal);
        goal.truncate([1, 2, 3, 3, 3, 4, 5][rng.usize(..7)]);
        self.set_goal(goal);
    }

    /// Keeps one or two of the members, and not all.
    pub(super) fn shrink(&mut self, rng: &mut fastrand::Rng) {
        let count = rng.usize(1..=2).min(self.members.len() - 1);
        self.set_goal(rng.choose_multiple(self.members.iter().copied(), count));
    }

    fn set_goal(&mut self, goal: Vec<usize>) {
        let new = Vec::from_iter(goal.iter().copied().filter(|server| !self.members.contains(server)));
        self.members.extend(new);
        self.fewest = self.fewest.min(goal.len());
        self.fewest_ever = self.fewest_ever.min(self.fewest);
        (self.goal, self.revision) = (Some(goal), self.revision + 1);
    }

    pub(super) fn reached(&mut self, number: u64, version: u64) {
        if let Some(goal) = self.goal.take_if(|_| number == self.revision) {
            self.released.extend(self.members.iter().filter(|server| !goal.contains(server)));
            (self.fewest, self.members, self.voters) = (goal.len(), goal.clone(), goal);
            (self.version, self.revision) = (version, self.revision + 1);
        }
    }
}
