//! Tells the links of MQTT whether an account may have a store of sessions.
//!
//! A link acknowledges without storing when it hears that there is none. So the configuration of this server does not settle that:
//! in a rolling change, or on an edge, the servers that have the stream may give the account the JetStream that this one denies it.

use prost::Message as _;

use super::confirmation::Confirmation;
use super::{Assignment, Cluster, MetaContext, Mode, TAG};
use crate::auth::AccountNo;
use crate::jetstream::Server;
use crate::jetstream::relay::Passed;
use crate::shard::service::{Letter, Outbox, Subscription};
use crate::wire::mqtt::link::{STREAM, Verdict, lookup_subject};

/// Of a new store, unless its creator's configuration names a number.
const REPLICAS_MAX: usize = 3;

/// Begins to take lookups, in the system account.
pub(in crate::jetstream) fn listen_for_lookups(server: &Server, account: AccountNo, out: &mut Outbox) {
    for pattern in [Some(&*server.id), None].map(lookup_subject) {
        out.subscribe(&Subscription { account, pattern, tag: TAG, of_own_shard: false });
    }
}

impl Cluster {
    /// Stays silent where it cannot tell. The link then waits, and asks again.
    pub(super) fn answer_lookup(&self, context: &mut MetaContext<'_>, passed: Passed<'_>) {
        let Ok(account) = str::from_utf8(passed.payload) else { return };
        let is_asked = passed.subject != lookup_subject(None) || self.answers_for_all(context);
        let is_alone = self.membership.mode == Mode::Standalone;
        let knows = is_alone || matches!(self.replicas.confirmation, Confirmation::Received | Confirmation::TimedOut);
        let has_jetstream = context.server.accounts.with_streams(account).is_some();
        let is_kept = self.directory.find(account, STREAM).is_some_and(|stream| self.may_be_served(stream));
        if !is_asked || !knows || !has_jetstream && is_kept || passed.reply.is_empty() {
            return;
        }
        let is_near = |id: &_| self.membership.cluster_of(*id) == self.membership.cluster_name;
        let replicas = self.directory.voters().into_iter().filter(is_near).count().clamp(1, REPLICAS_MAX) as u32;
        let verdict = Verdict { has_jetstream, replicas }.encode_to_vec();
        let letter = Letter { payload_bytes: verdict.len(), ..Letter::to(passed.account, passed.reply) };
        context.out.post(&letter, |bytes| bytes.extend_from_slice(&verdict));
    }

    /// It is not if a majority of its servers can be reached, and none of them has JetStream for its account.
    fn may_be_served(&self, stream: &Assignment) -> bool {
        2 * self.peers.online(stream.voters()) <= stream.voters().len()
            || stream.servers.iter().any(|id| self.peers.serves(*id, stream))
    }
}
