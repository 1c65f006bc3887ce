//! What a replica asks after a loss, and when it believes the answers: `src/storage/replication/group/doubt.rs`.

use crate::Broken;
use crate::log::{End, Members, SERVERS_MAX, Set};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Report {
    pub end: End,
    /// The term that its sender leads.
    pub leads: Option<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Doubt {
    /// The latest versions in which each server, this one included, was named as a member and as a voter.
    member_in: [u8; SERVERS_MAX],
    voter_in: [u8; SERVERS_MAX],
    /// The latest version that is known to be committed.
    certain: u8,
    /// Those whose present boot it knows.
    met: Set,
    has_met_start: bool,
    /// Of this round.
    reports: [Option<Report>; SERVERS_MAX],
    /// The highest that was reported.
    pub term: u8,
    /// The term in which it has restarted, if it has lost nothing but entries.
    pub kept_term: Option<u8>,
    /// The best log of the last round that was believed.
    pub goal: Option<End>,
}

impl Doubt {
    /// The first of them are certain.
    pub fn learn_members(&mut self, all: [Members; 2]) {
        self.certain = self.certain.max(all[0].version);
        for Members { version, voters, all } in all {
            all.iter().for_each(|server| self.member_in[server] = self.member_in[server].max(version));
            voters.iter().for_each(|server| self.voter_in[server] = self.voter_in[server].max(version));
        }
    }

    /// A server has shown that it is a member of this version.
    pub fn ask_too(&mut self, server: usize, version: u8) {
        self.member_in[server] = version;
    }

    /// The servers whose versions may be in effect somewhere.
    fn standing(&self, versions: [u8; SERVERS_MAX]) -> Set {
        (0..SERVERS_MAX).filter(|server| versions[*server] >= self.certain.max(1)).fold(Set::default(), Set::with)
    }

    fn voters(&self) -> Set {
        self.standing(self.voter_in)
    }

    pub fn meet(&mut self, server: usize) {
        self.has_met_start |= !self.met.has(server);
        self.met = self.met.with(server);
    }

    /// A server asks in its first round.
    pub fn note_first_round(&mut self, server: usize) {
        self.has_met_start |= self.reports[server].is_some_and(|report| report.end != End::default());
    }

    /// A server has restarted. This replica learns of that when they next speak.
    pub fn forget(&mut self, server: usize) {
        self.met = self.met.without(server);
    }

    pub fn take_report(&mut self, me: usize, from: usize, (term, members): (u8, [Members; 2]), report: Report) {
        self.learn_members(members);
        self.term = self.term.max(term);
        self.meet(from);
        let awaits_leader = !self.voters().has(me) && self.goal.is_none() && !self.has_leaders_report();
        if self.reports[from].is_none() || report.leads.is_some() && awaits_leader {
            self.reports[from] = Some(report);
        }
    }

    fn has_leaders_report(&self) -> bool {
        self.reports.iter().flatten().any(|report| report.leads == Some(self.term))
    }

    fn has_enough_reports(&self, me: usize, broken: Option<Broken>) -> bool {
        let (others, has_reported) = (self.voters().without(me), |server: usize| self.reports[server].is_some());
        let have_all = others.iter().all(has_reported);
        if self.voters().has(me) {
            let kept_term = self.kept_term.map(|term| if broken == Some(Broken::AnyLeaderTrusted) { 0 } else { term });
            let mut led = others.iter().filter_map(|server| self.reports[server]?.leads);
            match broken {
                _ if kept_term.is_some_and(|kept| led.any(|term| term >= kept)) => true,
                Some(Broken::LearnersNotAsked) => have_all,
                Some(Broken::MajorityOfReports) => others.iter().any(has_reported),
                _ => self.standing(self.member_in).without(me).iter().all(has_reported),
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
            let ends = self.voters().iter().filter_map(|voter| self.reports[voter]).map(|report| report.end);
            self.goal = Some(ends.max().unwrap_or_default());
        }
    }
}
