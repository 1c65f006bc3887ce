//! Who has sent the requests that are [audited](crate::jetstream::audit).
//!
//! A route does not tell, so the server of the client describes it to those that may answer. That travels on a link, and may come before or after
//! the answer. A server outside the JetStream cluster describes nobody: the audit then names the connection to that server.

use super::expiring::Expiring;
use super::messages::Message;
use super::{Cluster, Fingerprint, MetaContext};
use crate::base::clock::Tick;
use crate::jetstream::audit::Described;

/// How long an audit waits for its client, and a client for its audit.
const AUDIT_NS: i64 = 250_000_000;
const CLIENT_NS: i64 = 15_000_000_000;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Requesters {
    clients: Expiring<String>,
    audits: Expiring<Described>,
}

impl Requesters {
    pub(super) fn learn(&mut self, context: &mut MetaContext<'_>, request: Fingerprint, client: String) {
        match self.audits.take_latest(request) {
            Some(audit) => Described { client, ..audit }.publish(context.server, context.out),
            None => self.clients.insert(context.now.tick() + CLIENT_NS, request, client.len(), client),
        }
    }

    /// Returns when the next turn is due.
    pub(super) fn turn(&mut self, context: &mut MetaContext<'_>) -> Option<Tick> {
        let audit = self.audits.expire(context.now.tick(), |audit| audit.publish(context.server, context.out));
        audit.into_iter().chain(self.clients.expire(context.now.tick(), drop)).min()
    }
}

impl Cluster {
    /// Takes the sender of a request here, or the audit of one that has come from another server.
    pub(in crate::jetstream) fn described(
        &mut self,
        context: &mut MetaContext<'_>,
        request: Fingerprint,
        described: Described,
    ) {
        let Requesters { clients, audits } = &mut self.requests.requesters;
        if described.audit.is_empty() {
            let account = context.server.accounts.get(described.account);
            let stream = account.and_then(|account| self.directory.find(&account.name, &described.stream));
            let mut servers = Vec::from_iter(stream.into_iter().flat_map(|stream| self.peers.leaders(stream)));
            if servers.is_empty() {
                servers.extend(self.peers.meta_leaders());
            }
            servers.retain(|server| *server != self.peers.me);
            Message::Requester { request, client: described.client }.send(self.peers.me, servers, context.out);
        } else if let Some(client) = clients.take_latest(request) {
            Described { client, ..described }.publish(context.server, context.out);
        } else {
            let bytes = described.audit.len() + described.client.len();
            audits.insert(context.now.tick() + AUDIT_NS, request, bytes, described);
        }
    }
}
