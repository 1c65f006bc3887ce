//! What a replica asks after a loss, and when it believes the answers: `src/storage/replication/group/doubt.rs`.

use crate::Broken;
use crate::log::{End, SERVERS_MAX, Set};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Report {
    pub end: End,
    /// The term that its sender leads.
    pub leads: Option<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Members {
    pub voters: Set,
    /// With the learners.
    pub all: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Doubt {
    /// All that somebody has named, this replica included.
    named: Members,
    /// Those whose present boot it knows.
    met: Set,
    has_met_start: bool,
    /// Of this round.
    reports: [Option<Report>; SERVERS_MAX],
    /// The highest that was reported.
    pub term: u8,
    /// The best log of the last round that was believed.
    pub goal: Option<End>,
}

impl Doubt {
    pub fn new(named: Members) -> Self {
        Self { named, ..Self::default() }
    }

    pub fn meet(&mut self, server: usize) {
        self.has_met_start |= !self.met.has(server);
        self.met = self.met.with(server);
    }

    /// A server has restarted. This replica learns of that when they next speak.
    pub fn forget(&mut self, server: usize) {
        self.met = self.met.without(server);
    }

    pub fn take_report(&mut self, me: usize, from: usize, (term, members): (u8, Members), report: Report) {
        self.named =
            Members { voters: self.named.voters.union(members.voters), all: self.named.all.union(members.all) };
        self.term = self.term.max(term);
        self.meet(from);
        let awaits_leader = !self.named.voters.has(me) && self.goal.is_none() && !self.has_leaders_report();
        if self.reports[from].is_none() || report.leads.is_some() && awaits_leader {
            self.reports[from] = Some(report);
        }
    }

    fn has_leaders_report(&self) -> bool {
        self.reports.iter().flatten().any(|report| report.leads == Some(self.term))
    }

    fn has_enough_reports(&self, me: usize, broken: Option<Broken>) -> bool {
        let (others, has_reported) = (self.named.voters.without(me), |server: usize| self.reports[server].is_some());
        let have_all = others.iter().all(has_reported);
        if self.named.voters.has(me) {
            match broken {
                Some(Broken::LearnersNotAsked) => have_all,
                Some(Broken::MajorityOfReports) => others.iter().any(has_reported),
                _ => self.named.all.without(me).iter().all(has_reported),
            }
        } else {
            let has_leader = self.has_leaders_report() || broken == Some(Broken::NoLeadersReport);
            others.is_majority(has_reported) && (have_all || has_leader)
        }
    }

    /// Believes a round that has enough reports, or begins the next.
    pub fn review(&mut self, me: usize, broken: Option<Broken>) {
        if !self.has_enough_reports(me, broken) {
            return;
        }
        if std::mem::take(&mut self.has_met_start) {
            self.reports = Default::default();
        } else {
            let ends = self.named.voters.iter().filter_map(|voter| self.reports[voter]).map(|report| report.end);
            self.goal = Some(ends.max().unwrap_or_default());
        }
    }
}
