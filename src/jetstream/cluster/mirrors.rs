//! Direct gets for a stream that is deleted or has no leader: a mirror of it answers them, or else a replica.
//!
//! Nobody subscribes to the subjects of those then. So the server that leads the oldest such mirror does. Without one, each
//! replica does that has lost its quorum. It may only be cut off, so it answers the clients of other servers only while
//! no majority can be there.

use std::collections::{HashMap, HashSet};

use super::directory::{Directory, StreamName, StreamRecord, direct_origin};
use super::peers::Peers;
use super::{MetaContext, TAG};
use crate::auth::AccountNo;
use crate::base::server_id::ServerId;
use crate::jetstream::api::subjects::Call;
use crate::jetstream::catalog::place_key;
use crate::jetstream::listening::direct_gets;
use crate::jetstream::relay::{Passed, RelayMessage};
use crate::shard::service::{Source, Subscription};

#[derive(Debug, Default)]
pub(super) struct Mirrors {
    /// By origin: the account in which this server listens, and the name of the stream that answers.
    answering: HashMap<StreamName, (AccountNo, String)>,
    /// Origins for which that may have to change.
    touched: HashSet<StreamName>,
    /// Streams whose replicas here have lost their quorum.
    stalled: HashSet<StreamName>,
}

impl Mirrors {
    /// A stream has come or gone, or its leader has.
    pub(super) fn touch(&mut self, directory: &Directory, record: &StreamRecord) {
        let name = record.name();
        if directory.direct_mirrors(&name).next().is_some() || self.stalled.contains(&name) {
            self.touched.insert(name);
        }
        self.touched.extend(record.assignment().and_then(direct_origin));
    }

    pub(super) fn set_stalled(&mut self, record: &StreamRecord, is_stalled: bool) {
        self.stalled.remove(&record.name());
        self.stalled.extend(is_stalled.then(|| record.name()));
        self.touched.insert(record.name());
    }

    pub(super) fn review(&mut self, context: &mut MetaContext<'_>, directory: &Directory, peers: &Peers) {
        for origin in self.touched.drain() {
            let leader = |assignment| peers.leaders(assignment).next();
            let stream = directory.find(&origin.0, &origin.1);
            let is_absent = stream.and_then(leader).is_none();
            if !stream.is_some_and(|it| it.servers.contains(&peers.me)) {
                self.stalled.remove(&origin);
            }
            let replica = stream.filter(|it| it.config.allow_direct && self.stalled.contains(&origin));
            let mirrors = directory.direct_mirrors(&origin);
            let mirror = mirrors
                .filter(|it| stream.is_none() || !it.config.is_external_mirror())
                .find_map(|mirror| Some((leader(mirror)?, mirror)));
            let own = mirror.filter(|_| is_absent).map_or(replica, |(leader, it)| (leader == peers.me).then_some(it));
            let new =
                own.and_then(|it| Some((context.server.accounts.number_of(&it.account)?, it.config.name.clone())));
            let patterns = direct_gets(context.server, &origin.1);
            let listens = new.as_ref().map(|(account, _)| *account);
            let old = match new {
                Some(new) => self.answering.insert(origin, new),
                None => self.answering.remove(&origin),
            };
            for pattern in patterns {
                match (&old, listens) {
                    (None, Some(account)) => {
                        context.out.subscribe(&Subscription { account, pattern, tag: TAG, of_own_shard: false });
                    }
                    (Some((account, _)), None) => context.out.unsubscribe(*account, TAG, &pattern),
                    _ => {}
                }
            }
        }
    }

    /// Passes a direct get on to the home that answers it. `may_run` tells the servers that are not known to be away.
    pub(super) fn asked(
        &self,
        context: &mut MetaContext<'_>,
        directory: &Directory,
        source: Source,
        passed: Passed<'_>,
        may_run: impl Fn(&ServerId) -> bool,
    ) {
        let Some(Call::DirectGet { stream, .. }) = Call::parse(passed.subject) else { return };
        let Some(account) = context.server.accounts.get(passed.account) else { return };
        let Some((_, mirror)) = self.answering.get(&(account.name.to_string(), stream.to_owned())) else { return };
        let (shard, _) = context.places.of_key(place_key(&context.server.options, &account.name, mirror.as_bytes()));
        let may_have_leader = |voters: &[ServerId]| 2 * voters.iter().filter(|id| may_run(id)).count() > voters.len();
        let relay = match directory.find(&account.name, stream).filter(|_| mirror == stream) {
            Some(_) if account.limits.is_none() => {
                return context.out.refuse(passed.account, source, passed.subject, passed.reply);
            }
            Some(it) if context.server.fences.is_route(source) && may_have_leader(it.voters()) => return,
            Some(it) => RelayMessage::ForFollower { number: it.number, passed },
            None => RelayMessage::ForOrigin { mirror, passed },
        };
        context.out.relay(Some(shard), source, |bytes| relay.encode(bytes));
    }
}
