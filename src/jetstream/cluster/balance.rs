//! Leaders spread again after servers have returned, or streams have moved.
//!
//! Placement gives each stream a first leader, evenly. A server hands a stream back to that one if it leads at least two
//! replicated streams more. It looks for those only after such an event, so it leaves an operator's step-downs alone otherwise.
//!
//! An account is *unserved* if it has replicated streams, and no JetStream in this server's configuration.
//! Its replicas here go on following and voting, and may be elected. Such a leader serves nothing, so it hands over to
//! a server that has the account. If there is none it stays, and the group sleeps.

use std::collections::{BTreeSet, HashMap};

use super::directory::Directory;
use super::peers::Peers;
use super::replicas::Replicas;
use super::{Assignment, MetaContext};
use crate::base::clock::{Clock, Tick};
use crate::base::server_id::ServerId;

/// From the event to the handovers, and to the next look if there were any: a successor must have caught up.
const DELAY_NS: i64 = 10_000_000_000;
/// So many streams are handed over at a time, at this interval.
const BATCH: usize = 50;
const INTERVAL_NS: i64 = 100_000_000;
/// The time between a change and a handover, and between two tries: a new leader has no successor at once.
const UNSERVED_DELAY_NS: i64 = 250_000_000;

#[derive(Debug, Default)]
pub(super) struct Balance {
    due: Option<Tick>,
    /// The streams that are yet to be handed over.
    planned: Vec<u64>,
    unserved: BTreeSet<String>,
    /// When the streams that this server leads are looked through for those accounts.
    unserved_due: Option<Tick>,
}

impl Balance {
    /// Leaders may be spread unevenly.
    pub(super) fn plan(&mut self, now: &Clock) {
        self.due.get_or_insert(now.tick() + DELAY_NS);
    }

    /// The configuration, the directory or what other servers say may have changed.
    pub(super) fn review_accounts(&mut self, now: &Clock, served: &BTreeSet<String>, directory: &Directory) {
        self.unserved = directory.replicating().filter(|name| !served.contains(*name)).map(str::to_owned).collect();
        self.plan_unserved(now);
    }

    /// This server may lead a stream that another one can serve.
    pub(super) fn plan_unserved(&mut self, now: &Clock) {
        if !self.unserved.is_empty() {
            self.unserved_due.get_or_insert(now.tick() + UNSERVED_DELAY_NS);
        }
    }

    /// Hands over what is due, and returns when there is more.
    pub(super) fn turn(
        &mut self,
        context: &mut MetaContext<'_>,
        directory: &Directory,
        peers: &Peers,
        replicas: &Replicas,
    ) -> Option<Tick> {
        let now = context.now.tick();
        if self.unserved_due.take_if(|due| *due <= now).is_some() {
            let led = replicas.led().filter_map(|number| directory.assignment(number));
            for assignment in led.filter(|assignment| self.unserved.contains(&assignment.account)) {
                let mut others = assignment.destination().iter().copied().filter(|id| *id != peers.me);
                if let Some(successor) = others.find(|id| peers.may_lead(*id, assignment)) {
                    context.hand_over(assignment, successor);
                    self.unserved_due = Some(now + UNSERVED_DELAY_NS);
                }
            }
        }
        if self.due.take_if(|due| *due <= now).is_some() {
            if self.planned.is_empty() {
                self.planned = surplus(directory, peers, replicas);
            }
            for number in self.planned.split_off(self.planned.len().saturating_sub(BATCH)) {
                if let Some((assignment, first)) = directory.assignment(number).and_then(|it| Some((it, first_of(it)?)))
                {
                    context.hand_over(assignment, first);
                }
                self.due = Some(now + if self.planned.is_empty() { DELAY_NS } else { INTERVAL_NS });
            }
        }
        self.due.into_iter().chain(self.unserved_due).min()
    }
}

fn first_of(assignment: &Assignment) -> Option<ServerId> {
    assignment.servers.first().copied().filter(|_| assignment.relocation.is_none())
}

/// The streams that this server is to hand over.
fn surplus(directory: &Directory, peers: &Peers, replicas: &Replicas) -> Vec<u64> {
    let replicated = |number: &u64| directory.assignment(*number).filter(|assignment| assignment.servers.len() > 1);
    let count = |id| peers.member(id).map_or(0, |peer| peer.leads.iter().filter_map(replicated).count());
    let (mut own, mut counts, mut surplus) = (count(peers.me), HashMap::new(), Vec::new());
    for assignment in replicas.led().filter_map(|number| replicated(&number)) {
        let Some(first) = first_of(assignment).filter(|id| *id != peers.me && peers.may_lead(*id, assignment)) else {
            continue;
        };
        let theirs = counts.entry(first).or_insert_with(|| count(first));
        if own >= *theirs + 2 {
            (own, *theirs) = (own - 1, *theirs + 1);
            surplus.push(assignment.number);
        }
    }
    surplus
}
