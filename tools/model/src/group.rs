//! A Raft group whose replicas lose what they have flushed.
//!
//! A request and its answer are one step. What a late answer does is a step of its own: a leader commits, and a candidate
//! wins, by what they were told at any time before. Pre-votes and timeouts only leave runs out, so they are not here.

use stateright::{Model, Property};

use crate::doubt::{Doubt, Members, Report};
use crate::log::{Entry, Log, SERVERS_MAX, Set};
use crate::{Bounds, Broken};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Role {
    #[default]
    Follower,
    Candidate {
        votes: Set,
    },
    Leader {
        election: u8,
        matched: [u8; SERVERS_MAX],
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Replica {
    term: u8,
    /// A candidate asks each server once, so it does not matter for whom.
    has_voted: bool,
    log: Log,
    role: Role,
    doubt: Option<Doubt>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    replicas: [Replica; SERVERS_MAX],
    /// The longest log that a leader has committed, and the term in which that was done.
    committed: (Log, u8),
    /// A leader has committed something else in its place.
    is_contradicted: bool,
    campaigns: u8,
    elections: u8,
    losses: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Campaign(usize),
    Vote {
        candidate: usize,
        voter: usize,
    },
    Win(usize),
    Propose {
        leader: usize,
        promotes: bool,
    },
    Append {
        leader: usize,
        follower: usize,
    },
    Commit(usize),
    Inquire {
        asker: usize,
        other: usize,
    },
    /// A restart after which a server has so many entries, and neither a later term nor a vote.
    Lose {
        server: usize,
        kept: usize,
    },
}

impl Replica {
    fn is_waiting(&self) -> bool {
        self.doubt.is_some_and(|doubt| doubt.goal.is_none())
    }

    fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader { .. })
    }

    fn raise_term(&mut self, term: u8) {
        if term > self.term {
            (self.term, self.has_voted, self.role) = (term, false, Role::Follower);
        }
    }

    fn review_doubt(&mut self, me: usize, broken: Option<Broken>) {
        let (was_waiting, Some(doubt)) = (self.is_waiting(), &mut self.doubt) else { return };
        doubt.review(me, broken);
        let Doubt { goal: Some(goal), term, .. } = *doubt else { return };
        if was_waiting {
            self.raise_term(term);
            self.has_voted |= broken != Some(Broken::VoteNotSpent);
        }
        self.doubt.take_if(|_| self.log.end() >= goal);
    }
}

impl Bounds {
    fn servers(&self) -> usize {
        self.voters + usize::from(self.learner)
    }

    /// Members take effect when their entry is appended.
    fn voters_by(&self, log: &Log) -> Set {
        match log.iter().any(|entry| entry.promotes) {
            true => Set::first(self.servers()),
            // A replica of the meta group learns even the founders from others.
            false if log.is_empty() && self.learner => Set::default(),
            false => Set::first(self.voters),
        }
    }

    /// The first entry adds the learner.
    fn members_by(&self, log: &Log) -> Members {
        let voters = self.voters_by(log);
        Members { voters, all: if log.is_empty() { voters } else { Set::first(self.servers()) } }
    }

    fn steps_of(&self, state: &State, me: usize, steps: &mut Vec<Step>) {
        let (replica, others) = (&state.replicas[me], Set::first(self.servers()).without(me));
        let has_room = replica.log.len() < self.entries;
        match replica.role {
            Role::Follower => {}
            Role::Candidate { votes } if self.voters_by(&replica.log).is_majority(|voter| votes.has(voter)) => {
                steps.extend(has_room.then_some(Step::Win(me)));
            }
            Role::Candidate { votes } => {
                let voters = self.voters_by(&replica.log).iter().filter(|voter| !votes.has(*voter));
                steps.extend(voters.map(|voter| Step::Vote { candidate: me, voter }));
            }
            Role::Leader { .. } => {
                steps.extend(others.iter().map(|follower| Step::Append { leader: me, follower }));
                steps.push(Step::Commit(me));
                steps.extend(has_room.then_some(Step::Propose { leader: me, promotes: false }));
                let has_learner = self.learner && !self.voters_by(&replica.log).has(self.voters);
                let has_committed = state.committed.0.iter().any(|entry| entry.term == replica.term);
                let is_settled = state.committed.0.starts_with(&replica.log)
                    || self.broken == Some(Broken::PromotionBehindOpenEntries);
                let may_promote = has_room && has_learner && has_committed && is_settled;
                steps.extend(may_promote.then_some(Step::Propose { leader: me, promotes: true }));
            }
        }
        if replica.doubt.is_some() {
            steps.extend(others.iter().map(|other| Step::Inquire { asker: me, other }));
        } else if !replica.is_leader() && state.campaigns < self.campaigns && self.voters_by(&replica.log).has(me) {
            steps.push(Step::Campaign(me));
        }
        // The promise covers any single loss, and further ones while another voter has all that is committed.
        let (committed, _) = &state.committed;
        let has_all =
            |server: usize| self.voters_by(committed).has(server) && state.replicas[server].log.starts_with(committed);
        let is_covered = state.losses == 0 || others.iter().any(has_all);
        if state.losses < self.losses && is_covered && (!self.only_learner_loses || me == self.voters) {
            steps.extend((0..=replica.log.len()).map(|kept| Step::Lose { server: me, kept }));
        }
    }

    /// `None` if nothing comes of the step.
    fn take(&self, state: &mut State, step: Step) -> Option<()> {
        let State { replicas, committed, is_contradicted, campaigns, elections, losses } = state;
        match step {
            Step::Campaign(me) => {
                *campaigns += 1;
                let replica = &mut replicas[me];
                replica.raise_term(replica.term + 1);
                (replica.has_voted, replica.role) = (true, Role::Candidate { votes: Set::default().with(me) });
            }
            Step::Vote { candidate, voter: at } => {
                let [candidate, voter] = replicas.get_disjoint_mut([candidate, at]).ok()?;
                let end = candidate.log.end();
                if voter.doubt.is_some_and(|doubt| doubt.goal.is_none_or(|goal| end < goal)) {
                    return None;
                }
                voter.raise_term(candidate.term);
                if let Role::Candidate { votes } = &mut candidate.role
                    && (voter.term == candidate.term && !voter.has_voted && end >= voter.log.end())
                {
                    (*votes, voter.has_voted) = (votes.with(at), true);
                }
            }
            Step::Win(me) => {
                *elections += 1;
                replicas[me].role = Role::Leader { election: *elections, matched: [0; SERVERS_MAX] };
                return self.take(state, Step::Propose { leader: me, promotes: false });
            }
            Step::Propose { leader, promotes } => {
                let Replica { term, log, role: Role::Leader { election, matched }, .. } = &mut replicas[leader] else {
                    return None;
                };
                log.push(Entry { term: *term, election: *election, promotes });
                matched[leader] = log.len() as u8;
            }
            Step::Append { leader, follower: at } => {
                let [leader, follower] = replicas.get_disjoint_mut([leader, at]).ok()?;
                let Role::Leader { matched, .. } = &mut leader.role else { return None };
                if follower.is_waiting() || follower.term > leader.term {
                    return None;
                }
                follower.raise_term(leader.term);
                follower.role = Role::Follower;
                let shared = follower.log.shared_with(&leader.log);
                if let Some(entry) = leader.log.get(shared) {
                    follower.log = follower.log.prefix(shared);
                    follower.log.push(*entry);
                }
                matched[at] = leader.log.len().min(shared + 1) as u8;
                follower.review_doubt(at, self.broken);
            }
            Step::Commit(me) => {
                let Replica { term, log, role: Role::Leader { matched, .. }, .. } = replicas[me] else { return None };
                let is_held = |len: usize| self.voters_by(&log).is_majority(|voter| usize::from(matched[voter]) >= len);
                let len = (1..=log.len()).rfind(|len| log[len - 1].term == term && is_held(*len))?;
                *is_contradicted |= log[..len].iter().zip(committed.0.iter()).any(|(own, other)| own != other);
                if len > committed.0.len() {
                    *committed = (log.prefix(len), term);
                }
            }
            Step::Inquire { asker: me, other: at } => {
                let [asker, other] = replicas.get_disjoint_mut([me, at]).ok()?;
                if let Role::Leader { matched, .. } = &mut other.role {
                    matched[me] = 0;
                }
                let report = Report { end: other.log.end(), leads: other.is_leader().then_some(other.term) };
                asker.doubt.as_mut()?.take_report(me, at, (other.term, self.members_by(&other.log)), report);
                asker.review_doubt(me, self.broken);
                other.doubt.iter_mut().for_each(|doubt| doubt.meet(me));
                other.review_doubt(at, self.broken);
            }
            Step::Lose { server, kept } => {
                *losses += 1;
                replicas.iter_mut().flat_map(|replica| &mut replica.doubt).for_each(|doubt| doubt.forget(server));
                let log = replicas[server].log.prefix(kept);
                let doubt = Some(Doubt::new(self.members_by(&log)));
                replicas[server] = Replica { term: log.end().0, log, doubt, ..Replica::default() };
            }
        }
        Some(())
    }
}

impl Model for Bounds {
    type State = State;
    type Action = Step;

    /// The first server leads the first term, and all have its first entry.
    fn init_states(&self) -> Vec<State> {
        let (mut state, mut log) = (State::default(), Log::default());
        log.push(Entry { term: 1, ..Entry::default() });
        state.replicas[..self.servers()].fill(Replica { term: 1, has_voted: true, log, ..Replica::default() });
        state.replicas[0].role = Role::Leader { election: 0, matched: [1; SERVERS_MAX] };
        state.committed = (log, 1);
        vec![state]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        (0..self.servers()).for_each(|server| self.steps_of(state, server, steps));
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        self.take(&mut state, step)?;
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("the group is safe", |_, state: &State| state.flaw().is_none())]
    }
}

impl State {
    /// The promise that this state breaks.
    pub fn flaw(&self) -> Option<&'static str> {
        let (leaders, (committed, term)) =
            (self.replicas.iter().filter(|replica| replica.is_leader()), &self.committed);
        let agree = |one: &Log, other: &Log| one.starts_with(&other[..one.shared_with(other)]);
        if self.is_contradicted {
            Some("two entries are committed at one index")
        } else if leaders.clone().any(|leader| leader.term >= *term && !leader.log.starts_with(committed)) {
            Some("a leader lacks a committed entry")
        } else if leaders.clone().any(|one| leaders.clone().filter(|other| other.term == one.term).count() > 1) {
            Some("a term has two leaders")
        } else if !self.replicas.iter().all(|one| self.replicas.iter().all(|other| agree(&one.log, &other.log))) {
            Some("logs differ where their terms agree")
        } else {
            None
        }
    }
}
