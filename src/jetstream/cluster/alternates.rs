//! The mirrors of each stream, which its info names. Every shard has a copy of this part of the directory.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::directory::StreamRecord;
use crate::base::server_id::ServerId;
use crate::jetstream::Server;
use crate::jetstream::api::answers::Alternate;
use crate::jetstream::relay::RelayMessage;
use crate::shard::service::Outbox;

/// A mirror of a stream of the same account.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::jetstream) struct Mirror {
    account: String,
    origin: String,
    name: String,
    /// One of its servers, which tells its cluster.
    server: Option<ServerId>,
}

/// All of them.
#[derive(Debug, Default)]
pub(in crate::jetstream) struct Alternates(BTreeSet<Mirror>);

impl Mirror {
    fn of(record: &StreamRecord) -> Option<Self> {
        let assignment = record.assignment()?;
        let origin = assignment.config.mirror.as_ref().filter(|origin| origin.external.is_none())?;
        Some(Self {
            account: assignment.account.clone(),
            origin: origin.name.clone(),
            name: assignment.config.name.clone(),
            server: assignment.voters().first().copied(),
        })
    }
}

/// Tells all shards if a change of the directory makes, moves or ends a mirror.
pub(super) fn follow(old: Option<&StreamRecord>, new: Option<&StreamRecord>, out: &mut Outbox) {
    let change = [old, new].map(|record| record.and_then(Mirror::of));
    if change[0] != change[1] {
        RelayMessage::Mirror(Box::new(change)).broadcast(out);
    }
}

impl Alternates {
    pub(in crate::jetstream) fn replace(&mut self, [old, new]: [Option<Mirror>; 2]) {
        old.iter().for_each(|old| _ = self.0.remove(old));
        self.0.extend(new);
    }
}

impl Server {
    /// A stream and its mirrors, those in the cluster of the client first; nothing if it has none.
    pub(in crate::jetstream) fn alternates_of<'a>(
        &'a self,
        account: &str,
        stream: &'a str,
        client_cluster: &[u8],
    ) -> Vec<Alternate<'a>> {
        let first =
            Mirror { account: account.to_owned(), origin: stream.to_owned(), name: String::new(), server: None };
        let mirrors = self.alternates.0.range(first..).take_while(|it| it.account == account && it.origin == stream);
        let mut names = mirrors.map(|mirror| (&*mirror.name, mirror.server)).peekable();
        let own = names.peek().map(|_| (stream, None));
        let (domain, membership) = (self.options.domain.as_deref(), &self.membership);
        let cluster = |server: Option<_>| server.map_or(&*membership.cluster_name, |it| membership.cluster_of(it));
        let all =
            own.into_iter().chain(names).map(|(name, server)| Alternate { name, domain, cluster: cluster(server) });
        let (mut near, far): (Vec<_>, Vec<_>) = all.partition(|it| it.cluster.as_bytes() == client_cluster);
        near.extend(far);
        near
    }
}
