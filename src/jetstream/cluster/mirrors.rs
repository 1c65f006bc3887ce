//! Direct gets for a stream that is deleted or has no leader: a mirror of it answers them.
//!
//! Nobody subscribes to the subjects of those then. So the server that leads the oldest such mirror does.

use std::collections::{HashMap, HashSet};

use super::directory::{Directory, StreamName, StreamRecord, direct_origin};
use super::peers::Peers;
use super::{Desk, TAG};
use crate::auth::AccountNo;
use crate::jetstream::api::subjects::Call;
use crate::jetstream::catalog::place_key;
use crate::jetstream::listening::direct_gets;
use crate::jetstream::relay::{Passed, RelayMessage};
use crate::shard::service::{Source, Subscription};

#[derive(Debug, Default)]
pub(super) struct Mirrors {
    /// By origin: the account in which this server listens, and the name of the mirror.
    answering: HashMap<StreamName, (AccountNo, String)>,
    /// Origins for which that may have to change.
    touched: HashSet<StreamName>,
}

impl Mirrors {
    /// A stream has come or gone, or its leader has.
    pub(super) fn touch(&mut self, directory: &Directory, record: &StreamRecord) {
        let name = record.name();
        if directory.direct_mirrors(&name).next().is_some() {
            self.touched.insert(name);
        }
        self.touched.extend(record.assignment().and_then(direct_origin));
    }

    pub(super) fn review(&mut self, desk: &mut Desk<'_>, directory: &Directory, peers: &Peers) {
        for origin in self.touched.drain() {
            let leader = |assignment| peers.leaders(assignment).next();
            let is_absent = directory.find(&origin.0, &origin.1).and_then(leader).is_none();
            let mirror = directory.direct_mirrors(&origin).find_map(|mirror| Some((leader(mirror)?, mirror)));
            let mirror = mirror.filter(|(leader, _)| is_absent && *leader == peers.me);
            let new =
                mirror.and_then(|(_, it)| Some((desk.server.accounts.number_of(&it.account)?, it.config.name.clone())));
            let patterns = direct_gets(desk.server, &origin.1);
            let listens = new.as_ref().map(|(account, _)| *account);
            let old = match new {
                Some(new) => self.answering.insert(origin, new),
                None => self.answering.remove(&origin),
            };
            for pattern in patterns {
                match (&old, listens) {
                    (None, Some(account)) => {
                        desk.out.subscribe(&Subscription { account, pattern, tag: TAG, of_own_shard: false });
                    }
                    (Some((account, _)), None) => desk.out.unsubscribe(*account, TAG, &pattern),
                    _ => {}
                }
            }
        }
    }

    /// Passes a direct get on to the home of the mirror.
    pub(super) fn asked(&self, desk: &mut Desk<'_>, source: Source, passed: Passed<'_>) {
        let Some(Call::DirectGet { stream, .. }) = Call::parse(passed.subject) else { return };
        let Some(account) = desk.server.accounts.get(passed.account) else { return };
        let Some((_, mirror)) = self.answering.get(&(account.name.to_string(), stream.to_owned())) else { return };
        let (shard, _) = desk.places.of_key(place_key(&desk.server.options, &account.name, mirror.as_bytes()));
        desk.out.relay(Some(shard), source, |bytes| RelayMessage::ForOrigin { mirror, passed }.encode(bytes));
    }
}
