//! A Raft group whose replicas lose what they have flushed.
//!
//! A request and its answer are one step. What a late answer does is a step of its own: a leader commits, and a candidate
//! wins, by what they were told at any time before. Pre-votes and timeouts only leave runs out, so they are not here.

use stateright::{Model, Property};

use crate::doubt::{Doubt, Report};
use crate::log::{Entry, Log, Members, SERVERS_MAX, Set};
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
    /// Members that it knows to be committed, whether or not its log has them.
    learned: Members,
    role: Role,
    doubt: Option<Doubt>,
    /// It has started as the only voter, and does not campaign before the meta group has named the members.
    is_unconfirmed: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    replicas: [Replica; SERVERS_MAX],
    /// The longest log that a leader has committed, and the term in which that was done.
    committed: (Log, u8),
    /// A leader has committed something else in its place.
    is_contradicted: bool,
    campaigns: u8,
    changes: u8,
    doubts: u8,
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
        members: Option<Members>,
    },
    Append {
        leader: usize,
        follower: usize,
    },
    Commit(usize),
    /// A server hears which members are committed: from its leader, or from the meta group.
    Learn(usize),
    /// A server begins to doubt while it keeps running, and those who are in doubt hear it ask.
    Doubt(usize),
    Inquire {
        asker: usize,
        other: usize,
    },
    /// A restart after which a server has so many entries, and neither a later term nor a vote unless it is in memory.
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

    /// Those that are certain, and those in effect. Members take effect when their entry is appended.
    fn members(&self) -> [Members; 2] {
        let mut proposed = self.log.members().filter(|members| members.version > self.learned.version);
        let in_effect = proposed.next().unwrap_or(self.learned);
        [proposed.next().unwrap_or(self.learned), in_effect]
    }

    fn voters(&self) -> Set {
        self.members()[1].voters
    }

    fn learn(&mut self, committed: Members) {
        if committed.version > self.learned.version {
            if !self.is_leader() || self.members()[1] != committed {
                self.role = Role::Follower;
            }
            self.learned = committed;
            let members = self.members();
            self.doubt.iter_mut().for_each(|doubt| doubt.learn_members(members));
        }
    }

    fn begin_doubt(&mut self) -> &mut Doubt {
        let mut doubt = Doubt::default();
        doubt.learn_members(self.members());
        self.role = Role::Follower;
        self.doubt.insert(doubt)
    }

    /// Whether it takes itself for the only voter, although there are members of this later version.
    fn is_set_back(&self, me: usize, version: u8) -> bool {
        self.voters() == Set::default().with(me) && self.members()[1].version < version
    }

    /// Returns whether a message of a server that is a member of this version makes it doubt.
    fn doubt_only_vote(&mut self, me: usize, from: usize, version: u8) -> bool {
        let begins = self.doubt.is_none() && self.role == Role::Follower && self.is_set_back(me, version);
        if begins {
            self.begin_doubt().ask_too(from, version);
        }
        begins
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

    fn first_members(&self) -> Members {
        let (voters, all) = if self.growing { (1, 1) } else { (self.voters, self.servers()) };
        Members { version: 1, voters: Set::first(voters), all: Set::first(all) }
    }

    /// What becomes of members if one server advances, or goes. Two voters stay: a single one can lose nothing.
    fn changes_of(&self, Members { version, voters, all }: Members, leader: usize) -> impl Iterator<Item = Members> {
        // Servers that have yet to join are alike.
        let count = if self.growing { self.servers().min(all.iter().count() + 1) } else { self.servers() };
        let changes = Set::first(count).without(leader).iter().flat_map(move |server| {
            let advanced = if all.has(server) { (voters.with(server), all) } else { (voters, all.with(server)) };
            let removed = (!self.growing).then_some((voters.without(server), all.without(server)));
            std::iter::once(advanced).chain(removed)
        });
        let changes =
            changes.filter(move |next| *next != (voters, all) && (next.0 == voters || next.0.iter().count() > 1));
        changes.map(move |(voters, all)| Members { version: version + 1, voters, all })
    }

    fn steps_of(&self, state: &State, me: usize, steps: &mut Vec<Step>) {
        let (replica, others) = (&state.replicas[me], Set::first(self.servers()).without(me));
        let has_room = replica.log.len() < self.entries;
        match replica.role {
            Role::Follower => {}
            Role::Candidate { votes } if replica.voters().is_majority(|voter| votes.has(voter)) => {
                steps.extend(has_room.then_some(Step::Win(me)));
            }
            Role::Candidate { votes } => {
                let voters = replica.voters().iter().filter(|voter| !votes.has(*voter));
                steps.extend(voters.map(|voter| Step::Vote { candidate: me, voter }));
            }
            Role::Leader { .. } => {
                let members = replica.members()[1];
                steps.extend(members.all.without(me).iter().map(|follower| Step::Append { leader: me, follower }));
                steps.push(Step::Commit(me));
                // A group that grows has entries enough to lose.
                steps.extend((has_room && !self.growing).then_some(Step::Propose { leader: me, members: None }));
                let committed = &state.committed.0;
                let has_committed = committed.iter().any(|entry| entry.term == replica.term)
                    && committed.members().any(|known| known == members);
                let is_settled =
                    committed.starts_with(&replica.log) || self.broken == Some(Broken::ChangeBehindOpenEntries);
                if has_room && state.changes < self.changes && has_committed && is_settled {
                    steps
                        .extend(self.changes_of(members, me).map(|it| Step::Propose { leader: me, members: Some(it) }));
                }
            }
        }
        steps.push(Step::Learn(me));
        steps.extend((state.doubts < self.doubts).then_some(Step::Doubt(me)));
        if replica.doubt.is_some() {
            steps.extend(others.iter().map(|other| Step::Inquire { asker: me, other }));
        } else if !replica.is_leader() && state.campaigns < self.campaigns && replica.voters().has(me) {
            steps.extend((!replica.is_unconfirmed).then_some(Step::Campaign(me)));
        }
        // The promise covers any single loss among several voters, and further ones while another voter has all that is committed.
        let (committed, _) = &state.committed;
        let has_all =
            |server: usize| state.members().voters.has(server) && state.replicas[server].log.starts_with(committed);
        let is_covered = state.losses == 0 && state.members().voters.iter().count() > 1 || others.iter().any(has_all);
        let may_lose = if self.growing { me == 0 } else { !self.only_learner_loses || me == self.voters };
        if state.losses < self.losses && is_covered && may_lose {
            steps.extend(
                (0..=if self.memory { 0 } else { replica.log.len() }).map(|kept| Step::Lose { server: me, kept }),
            );
        }
    }

    /// `None` if nothing comes of the step.
    fn take(&self, state: &mut State, step: Step) -> Option<()> {
        let committed_members = state.members();
        let State { replicas, committed, is_contradicted, campaigns, changes, doubts, elections, losses } = state;
        match step {
            Step::Campaign(me) => {
                *campaigns += 1;
                let replica = &mut replicas[me];
                replica.raise_term(replica.term + 1);
                (replica.has_voted, replica.role) = (true, Role::Candidate { votes: Set::default().with(me) });
            }
            Step::Vote { candidate: from, voter: at } => {
                let [candidate, voter] = replicas.get_disjoint_mut([from, at]).ok()?;
                let (end, version) = (candidate.log.end(), candidate.members()[1].version);
                if self.broken != Some(Broken::OnlyVoterVotes) && voter.doubt_only_vote(at, from, version) {
                    return Some(());
                }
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
                return self.take(state, Step::Propose { leader: me, members: None });
            }
            Step::Propose { leader, members } => {
                let Replica { term, log, role: Role::Leader { election, matched }, .. } = &mut replicas[leader] else {
                    return None;
                };
                log.push(Entry { term: *term, election: *election, members });
                if let Some(members) = members {
                    *changes += 1;
                    (0..SERVERS_MAX).filter(|server| !members.all.has(*server)).for_each(|server| matched[server] = 0);
                }
                matched[leader] = log.len() as u8;
            }
            Step::Append { leader: from, follower: at } => {
                let [leader, follower] = replicas.get_disjoint_mut([from, at]).ok()?;
                let is_heard = leader.term >= follower.term && self.broken != Some(Broken::OnlyVoterFollows);
                if is_heard && follower.doubt_only_vote(at, from, follower.members()[1].version + 1) {
                    return Some(());
                }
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
                let is_held =
                    |len: usize| replicas[me].voters().is_majority(|voter| usize::from(matched[voter]) >= len);
                let len = (1..=log.len()).rfind(|len| log[len - 1].term == term && is_held(*len))?;
                *is_contradicted |= log[..len].iter().zip(committed.0.iter()).any(|(own, other)| own != other);
                if len > committed.0.len() {
                    *committed = (log.prefix(len), term);
                }
            }
            Step::Learn(me) => {
                let is_set_back = replicas[me].is_set_back(me, committed_members.version);
                replicas[me].learn(committed_members);
                replicas[me].is_unconfirmed = false;
                if is_set_back && self.broken != Some(Broken::SetBackUnnoticed) {
                    replicas[me].begin_doubt();
                }
                replicas[me].review_doubt(me, self.broken);
            }
            Step::Doubt(me) => {
                *doubts += 1;
                replicas.iter_mut().flat_map(|replica| &mut replica.doubt).for_each(|it| it.note_first_round(me));
                replicas[me].begin_doubt();
            }
            Step::Inquire { asker: me, other: at } => {
                let [asker, other] = replicas.get_disjoint_mut([me, at]).ok()?;
                if let Role::Leader { matched, .. } = &mut other.role {
                    matched[me] = 0;
                }
                let report = Report { end: other.log.end(), leads: other.is_leader().then_some(other.term) };
                let mut members = other.members();
                if self.broken == Some(Broken::ProposedMembersTrusted) {
                    members[0] = members[1];
                }
                asker.doubt.as_mut()?.take_report(me, at, (other.term, members), report);
                asker.learn(members[0]);
                asker.review_doubt(me, self.broken);
                other.doubt.iter_mut().for_each(|doubt| doubt.meet(me));
                other.review_doubt(at, self.broken);
            }
            Step::Lose { server, kept } => {
                *losses += 1;
                replicas.iter_mut().flat_map(|replica| &mut replica.doubt).for_each(|doubt| doubt.forget(server));
                let log = replicas[server].log.prefix(kept);
                // A replica of the meta group learns even the founders from others.
                let learned = if kept == 0 && self.learner { Members::default() } else { self.first_members() };
                let (mut replica, mut doubt) =
                    (Replica { term: log.end().0, log, learned, ..Replica::default() }, Doubt::default());
                if self.memory {
                    let Replica { term, has_voted, learned, doubt: earlier, .. } = replicas[server];
                    replica = Replica { term, has_voted, learned, ..replica };
                    doubt.kept_term = earlier.is_none().then_some(term);
                }
                doubt.learn_members(replica.members());
                replica.doubt = Some(doubt).filter(|_| kept > 0 || self.broken != Some(Broken::LossTakenForDelay));
                if replica.members()[1].all == Set::default().with(server) {
                    (replica.doubt, replica.has_voted) = (None, true);
                }
                replica.is_unconfirmed = replica.voters() == Set::default().with(server);
                replicas[server] = replica;
            }
        }
        Some(())
    }
}

impl Model for Bounds {
    type State = State;
    type Action = Step;

    /// The first server leads the first term, and all have its first entry but one that is delayed.
    fn init_states(&self) -> Vec<State> {
        let (mut state, mut log) = (State::default(), Log::default());
        let learned = self.first_members();
        log.push(Entry { term: 1, members: Some(learned), ..Entry::default() });
        state.replicas[..self.servers()].fill(Replica { term: 1, has_voted: true, log, learned, ..Replica::default() });
        state.replicas[0].role = Role::Leader { election: 0, matched: [1; SERVERS_MAX] };
        if self.delayed {
            let (mut matched, late) = ([1; SERVERS_MAX], self.voters - 1);
            (matched[late], state.replicas[late]) = (0, Replica { learned, ..Replica::default() });
            state.replicas[0].role = Role::Leader { election: 0, matched };
        }
        if self.growing {
            state.replicas[1..].fill(Replica::default());
        }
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
    /// The latest that are committed.
    fn members(&self) -> Members {
        self.committed.0.members().next().unwrap_or_default()
    }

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
