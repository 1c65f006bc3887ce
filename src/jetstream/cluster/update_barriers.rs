//! The way of an [update's barrier](crate::jetstream::update_barriers) from the meta leader to the server that leads its stream.
//!
//! Each request reaches all servers, so the barrier waits there for that server's own copy of the update. The creations of the same
//! client are ahead of the copy, however slow its route is. If the route is cut, neither comes.

use super::directory::successor;
use super::expiring::Expiring;
use super::messages::Question;
use super::pending_requests::{PendingRequest, Purpose, unreachable};
use super::replicas::Asked;
use super::{Assignment, Cluster, Fingerprint, MetaContext};
use crate::base::clock::Tick;
use crate::base::cluster_version::ClusterVersion;
use crate::jetstream::catalog::Catalog;
use crate::jetstream::relay::Passed;
use crate::jetstream::update_barriers::{BarrierId, TIMEOUT_NS};
use crate::jetstream::{Server, reply_address};
use crate::shard::neighbours::replies::without_prefix;

/// The latest updates that have come here, and the barriers that have overtaken theirs.
#[derive(Debug, Default)]
pub(super) struct UpdateCopies {
    seen: Expiring<()>,
    awaited: Expiring<Asked>,
}

impl UpdateCopies {
    /// Returns when that is due again.
    pub(super) fn expire(&mut self, now: Tick) -> Option<Tick> {
        self.seen.expire(now, drop).into_iter().chain(self.awaited.expire(now, drop)).min()
    }
}

/// Two copies of one attempt share one of these, and a retry has others. An import replaces the reply subject, before the copies part or on
/// each server, and a gateway puts a prefix before it.
fn fingerprints(server: &Server, update: Passed<'_>) -> Vec<Fingerprint> {
    let path = update.return_path();
    let replies = [reply_address::inbox(update.reply)].into_iter().chain(path.as_ref().map(|path| &*path.inbox));
    replies
        .filter_map(|it| Fingerprint::of_content(server, Passed { reply: without_prefix(it), path: b"", ..update }))
        .collect()
}

impl Cluster {
    /// That of the meta leader, if a stream takes barriers. A new one has nothing to lose, and one that is offline takes no update.
    pub(in crate::jetstream) fn catalog_for_barrier(
        &self,
        server: &Server,
        account: &str,
        name: &str,
    ) -> Option<&Catalog> {
        let leader = self.leader.as_ref().filter(|_| server.membership.version >= ClusterVersion::UPDATE_BARRIERS)?;
        let stream = leader.draft.directory.find(account, name)?;
        let is_needless = leader.draft.unborn.contains(&stream.number) || unreachable(&self.peers, stream).is_some();
        (!is_needless).then_some(&leader.catalog)
    }

    /// To the leader of a stream that the catalog has.
    pub(in crate::jetstream) fn send_barrier(
        &mut self,
        context: &mut MetaContext<'_>,
        id: BarrierId,
        name: &str,
        update: Passed<'_>,
    ) {
        let draft = &mut self.leader.as_mut().expect("it has a catalog").draft;
        let stream =
            context.server.accounts.get(id.account).and_then(|account| draft.directory.find(&account.name, name));
        let number = stream.expect("the directory has the streams of the catalog").number;
        let record = draft.directory.record(number).expect("it was just found").clone();
        let update = fingerprints(context.server, update);
        let last = record.assignment().and_then(|it| it.barrier_token).max(draft.barrier_tokens.get(&number).copied());
        let token = successor(last.unwrap_or(0), context.now.time().unsigned_abs());
        draft.barrier_tokens.insert(number, token);
        let purpose = Purpose::Barrier { id, update, token, is_older: false };
        self.pending_requests.begin(context, &self.peers, draft, PendingRequest { number, record, purpose });
    }

    pub(in crate::jetstream) fn saw_update(&mut self, context: &mut MetaContext<'_>, update: Passed<'_>) {
        for update in fingerprints(context.server, update) {
            // It may wait for its turn at the meta leader first.
            self.requests.update_copies.seen.insert(context.now.tick() + 3 * TIMEOUT_NS, update, 0, ());
            while let Some(ask) = self.requests.update_copies.awaited.take_latest(update) {
                self.asked(context, ask);
            }
        }
    }

    /// Takes any question of the meta leader.
    pub(super) fn asked(&mut self, context: &mut MetaContext<'_>, asked: Asked) {
        match &asked.question {
            Question::Barrier { update, .. } if !update.iter().any(|it| self.requests.update_copies.seen.has(*it)) => {
                let (deadline, bytes) = (context.now.tick() + TIMEOUT_NS, size_of::<Assignment>());
                for update in update {
                    self.requests.update_copies.awaited.insert(deadline, *update, bytes, asked.clone());
                }
            }
            _ => self.replicas.asked(context, asked),
        }
    }
}
