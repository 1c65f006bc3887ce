//! What accounts use on the other servers. Limits count it, a moment late.
//!
//! A server reports the streams that it leads, for all their replicas. So what it has reported goes with its link: the
//! next leaders report it anew.

use super::MetaContext;
use super::messages::Message;
use super::peers::{Peer, Peers};
use crate::base::clock::{Clock, Tick};
use crate::base::server_id::ServerId;
use crate::jetstream::accounts::{Accounts, Figures};

/// The time between a change and its report, and so the least between two reports.
const DELAY_NS: i64 = 100_000_000;

/// When this server reports next; never while nothing changes.
#[derive(Debug, Default)]
pub(super) struct Reporter {
    due: Option<Tick>,
}

impl Reporter {
    pub(super) fn changed(&mut self, now: &Clock) {
        self.due.get_or_insert(now.tick() + DELAY_NS);
    }

    pub(super) fn turn(&mut self, context: &mut MetaContext<'_>, peers: &Peers) -> Option<Tick> {
        if self.due.take_if(|due| *due <= context.now.tick()).is_some() {
            let accounts = &context.server.accounts;
            let changed = accounts.take_changed();
            peers.broadcast(&Message::Usage { held: accounts.held(), accounts: changed }, context.out);
        }
        self.due
    }
}

pub(super) fn reported(
    accounts: &Accounts,
    peers: &mut Peers,
    from: ServerId,
    held: [i64; 2],
    changed: Vec<(String, Figures)>,
) {
    let is_own = from == peers.me;
    let peer = peers.entry(from);
    peer.held = held;
    for (name, figures) in changed.into_iter().filter(|_| !is_own) {
        accounts.replace_elsewhere(&name, &peer.accounts.remove(&name).unwrap_or_default(), &figures);
        peer.accounts.extend((!figures.is_zero()).then_some((name, figures)));
    }
}

pub(super) fn forget(accounts: &Accounts, peer: &Peer) {
    peer.accounts.iter().for_each(|(name, figures)| accounts.replace_elsewhere(name, figures, &Figures::default()));
}
