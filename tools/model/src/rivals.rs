//! Voters of which each has another history, and who gives way: `src/storage/replication/group/history.rs`.
//!
//! A server with a greater number has the later messages. Any of them may be in doubt at the start, or begin to ask later,
//! in doubt or not.

use stateright::{Model, Property};

use crate::log::{SERVERS_MAX, Set};
use crate::{Bounds, Broken};

pub struct Rivals(pub Bounds);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Report {
    Empty,
    Claim { is_sure: bool, server: usize },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Replica {
    /// It has given way, or is no member.
    #[default]
    Empty,
    Sure,
    Asking {
        is_sure: bool,
        is_first_round: bool,
        has_met_start: bool,
        reports: [Option<Report>; SERVERS_MAX],
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    replicas: [Replica; SERVERS_MAX],
    doubts: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Ask { me: usize, is_sure: bool },
    Inquire { asker: usize, other: usize },
    EndRound(usize),
}

impl Replica {
    /// The first round meets each server for the first time.
    fn asking(is_sure: bool, is_first_round: bool) -> Self {
        Self::Asking { is_sure, is_first_round, has_met_start: is_first_round, reports: [None; SERVERS_MAX] }
    }

    fn is_sure(self) -> bool {
        matches!(self, Self::Sure | Self::Asking { is_sure: true, .. })
    }
}

impl State {
    /// The promise that this state breaks.
    pub fn flaw(&self) -> Option<&'static str> {
        self.replicas.iter().all(|replica| *replica == Replica::Empty).then_some("no history is left")
    }
}

impl Model for Rivals {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let with_sure = |bits: u8| {
            let mut state = State::default();
            for (server, replica) in state.replicas[..self.0.voters].iter_mut().enumerate() {
                *replica = if bits >> server & 1 == 1 { Replica::Sure } else { Replica::asking(false, true) };
            }
            state
        };
        (0..1 << self.0.voters).map(with_sure).collect()
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        for (me, replica) in state.replicas.iter().enumerate().filter(|(_, replica)| **replica != Replica::Empty) {
            if state.doubts < self.0.doubts {
                steps.push(Step::Ask { me, is_sure: false });
                steps.extend(replica.is_sure().then_some(Step::Ask { me, is_sure: true }));
            }
            let Replica::Asking { reports, .. } = replica else { continue };
            let silent = || Set::first(self.0.voters).without(me).iter().filter(|other| reports[*other].is_none());
            steps.extend(silent().map(|other| Step::Inquire { asker: me, other }));
            steps.extend(silent().next().is_none().then_some(Step::EndRound(me)));
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Ask { me, is_sure } => {
                (state.replicas[me], state.doubts) = (Replica::asking(is_sure, true), state.doubts + 1)
            }
            Step::Inquire { asker: me, other: server } => {
                let [asker, other] = state.replicas.get_disjoint_mut([me, server]).ok()?;
                let Replica::Asking { is_first_round, reports, .. } = asker else { return None };
                let claim = Report::Claim { is_sure: other.is_sure(), server };
                reports[server] = Some(if *other == Replica::Empty { Report::Empty } else { claim });
                if let Replica::Asking { has_met_start, reports, .. } = other {
                    let is_noticed = *is_first_round && self.0.broken != Some(Broken::FirstRoundUnnoticed);
                    *has_met_start |= is_noticed && reports[me].is_some();
                }
            }
            Step::EndRound(me) => {
                let Replica::Asking { is_sure, has_met_start, reports, .. } = state.replicas[me] else { return None };
                let has_majority = Set::first(self.0.voters).is_majority(|it| reports[it] <= Some(Report::Empty));
                let is_outranked = reports.iter().any(|it| *it > Some(Report::Claim { is_sure, server: me }));
                state.replicas[me] = match has_met_start {
                    true => Replica::asking(is_sure, false),
                    false if is_outranked && !has_majority => Replica::Empty,
                    false => Replica::Sure,
                };
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("a history stays", |_, state: &State| state.flaw().is_none())]
    }
}
