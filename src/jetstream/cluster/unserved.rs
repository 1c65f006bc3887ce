//! Accounts that have replicated streams, and no JetStream in this server's configuration.
//!
//! Their replicas here go on following and voting, and may be elected. Such a leader serves nothing, so it hands over to
//! a server that has the account. If there is none it stays, and the group sleeps.

use std::collections::BTreeSet;

use super::MetaContext;
use super::directory::Directory;
use super::peers::Peers;
use super::replicas::Replicas;
use crate::base::clock::{Clock, Tick};

/// The time between a change and a handover, and between two tries: a new leader has no successor at once.
const DELAY_NS: i64 = 250_000_000;

#[derive(Debug, Default)]
pub(super) struct Unserved {
    accounts: BTreeSet<String>,
    /// When the streams that this server leads are looked through.
    due: Option<Tick>,
}

impl Unserved {
    /// The configuration, the directory or what other servers say may have changed.
    pub(super) fn review(&mut self, now: &Clock, served: &BTreeSet<String>, directory: &Directory) {
        self.accounts = directory.replicating().filter(|name| !served.contains(*name)).map(str::to_owned).collect();
        self.plan(now);
    }

    /// This server may lead a stream that another one can serve.
    pub(super) fn plan(&mut self, now: &Clock) {
        if !self.accounts.is_empty() {
            self.due.get_or_insert(now.tick() + DELAY_NS);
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
        if self.due.take_if(|due| *due <= context.now.tick()).is_none() {
            return self.due;
        }
        let led = replicas.led().filter_map(|number| directory.assignment(number));
        for assignment in led.filter(|assignment| self.accounts.contains(&assignment.account)) {
            let mut others = assignment.destination().iter().copied().filter(|id| *id != peers.me);
            if let Some(successor) = others.find(|id| peers.may_lead(*id, assignment)) {
                context.hand_over(assignment, successor);
                self.due = Some(context.now.tick() + DELAY_NS);
            }
        }
        self.due
    }
}
