//! Which requests to JetStream take the remote of their account, between an edge and its hub.
//!
//! That way keeps a request in order with the publishes of its client, so a request takes it whenever the rules pass both the request and its
//! answer. JetStream bridges the others. Both ask [`RequestPath::carries`], so that there is one copy: a second could be held up, and run long
//! after the answer to the first.

use serde::{Deserialize, Serialize};

use super::purpose::is_for_all_servers;
use crate::config::access::permissions::SubjectRules;
use crate::config::leafnodes::domains::without_domain;
use crate::shard::neighbours::replies::without_prefix;
use crate::wire::message::Message;

/// The rules of a remote, as its edge sees them. Without any, it carries all requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestPath {
    /// That of the JetStream.
    domain: String,
    imports: Vec<SubjectRules>,
    exports: Vec<SubjectRules>,
}

/// Where a request goes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Toward {
    Hub,
    Edge,
}

impl RequestPath {
    /// A subject passes in a direction if all sets of rules allow it.
    pub(crate) fn new(domain: &str, imports: &[SubjectRules], exports: &[SubjectRules]) -> Self {
        let strict = |sets: &[SubjectRules]| sets.iter().filter(|rules| !rules.allow_all()).cloned().collect();
        Self { domain: domain.to_owned(), imports: strict(imports), exports: strict(exports) }
    }

    pub(crate) fn is_restricted(&self) -> bool {
        !self.imports.is_empty() || !self.exports.is_empty()
    }

    pub(crate) fn carries(&self, toward: Toward, subject: &[u8], reply: &[u8]) -> bool {
        let (there, back) = match toward {
            Toward::Hub => (&self.exports, &self.imports),
            Toward::Edge => (&self.imports, &self.exports),
        };
        there.iter().all(|rules| rules.allows(subject))
            && (reply.is_empty() || back.iter().all(|rules| rules.allows(without_prefix(reply))))
    }

    /// Whether a message is a request to all servers of this JetStream.
    pub(crate) fn concerns(&self, message: &Message<'_>) -> bool {
        is_own_request(message.destination(), Some(&self.domain))
    }

    /// Whether a message with an id has to stay off the remote.
    pub(crate) fn leaves_to_bridge(&self, toward: Toward, message: &Message<'_>) -> bool {
        self.concerns(message) && !self.carries(toward, message.destination(), message.reply())
    }
}

/// Whether each server of the JetStream with this domain takes a subject as a request.
pub(crate) fn is_own_request(subject: &[u8], domain: Option<&str>) -> bool {
    let names_domain = domain.is_some_and(|domain| without_domain(subject, domain).is_some());
    is_for_all_servers(subject) && (subject.starts_with(b"$JS.API.") || names_domain)
}
