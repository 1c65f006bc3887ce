//! API audit: whoever listens to `$JS.EVENT.ADVISORY.API` sees each request, who has sent it, and the answer.
//!
//! While somebody listens, the shard that a request comes to notes it, and puts its own address before the reply subject.
//! Whoever answers finds the address there, and sends a copy of the answer to it; the answer itself goes to the client as
//! ever.

use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Serialize};

use super::Server;
use super::advisories;
use super::api::subjects::Call;
use super::catalog::CATALOG;
use super::cluster::{Fingerprint, Mode};
use super::home::Request;
use super::relay::{Passed, RelayMessage};
use super::reply_address;
use crate::auth::AccountNo;
use crate::base::clock::Clock;
use crate::base::cluster_version::ClusterVersion;
use crate::shard::service::{Interest, Letter, Outbox, Source};

/// Where audits are published.
pub(super) const SUBJECT: &[u8] = b"$JS.EVENT.ADVISORY.API";

/// Requests whose answers are waited for, and their bytes. Those of older ones are not audited: some never get an answer.
const AWAITED_MAX: usize = 10_000;
const AWAITED_BYTES_MAX: usize = 64 << 20;

/// A request whose answer is to be seen.
#[derive(Debug)]
struct AuditedRequest {
    account: AccountNo,
    source: Source,
    subject: Box<[u8]>,
    body: Box<[u8]>,
    /// Only a refusal is told of.
    refusal_only: bool,
    /// If another server may describe its client.
    fingerprint: Option<Fingerprint>,
}

impl AuditedRequest {
    fn bytes(&self) -> usize {
        self.subject.len() + self.body.len()
    }
}

/// What a shard has completed with the description of one of its connections.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Described {
    pub(super) account: AccountNo,
    /// If the request concerns another server.
    pub(super) request: Option<Fingerprint>,
    /// Before the answer: the stream whose leader is to give that, if any.
    pub(super) stream: String,
    /// A JSON object; empty before the answer.
    pub(super) audit: String,
    /// Another one, which follows the rest in a relay.
    #[serde(skip)]
    pub(super) client: String,
}

impl Described {
    fn new(account: AccountNo, request: Option<Fingerprint>) -> Self {
        let (stream, audit, client) = Default::default();
        Self { account, request, stream, audit, client }
    }

    /// Has the shard add the client, and relay it.
    fn complete(self, out: &mut Outbox, source: Source) {
        let (to, account) = (if self.request.is_some() { CATALOG } else { source.shard }, self.account);
        let mut said = Vec::new();
        RelayMessage::Audit(self).encode(&mut said);
        out.relay_about(to, account, source, &said);
    }

    pub(super) fn publish(self, server: &Server, out: &mut Outbox) {
        if server.accounts.get(self.account).is_some() {
            let fields = self.audit.strip_suffix('}').expect("it is an object");
            let payload = format!("{fields},\"client\":{}}}", self.client);
            let letter = Letter { payload_bytes: payload.len(), ..Letter::publication(self.account, SUBJECT) };
            out.post(&letter, |bytes| bytes.extend_from_slice(payload.as_bytes()));
        }
    }
}

/// What one shard notes.
#[derive(Debug, Default)]
pub(super) struct Audits {
    /// Accounts in which somebody listens.
    listened: HashSet<AccountNo>,
    /// Accounts in which that may have changed.
    touched: Vec<AccountNo>,
    awaited: BTreeMap<u64, AuditedRequest>,
    awaited_bytes: usize,
    last: u64,
}

/// The description of the client follows it.
#[derive(Serialize)]
struct Audit<'a> {
    server: &'a str,
    subject: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    request: &'a str,
    response: &'a str,
}

impl Audits {
    pub(super) fn interest_changed(&mut self, account: AccountNo, subject: &[u8]) {
        if subject == SUBJECT {
            self.touched.push(account);
        }
    }

    pub(super) fn forget(&mut self, account: AccountNo) {
        self.listened.remove(&account);
    }

    /// Looks whether somebody listens.
    pub(super) fn look(&mut self, interest: &mut dyn Interest) {
        for account in self.touched.drain(..) {
            if interest.is_wanted(account, SUBJECT) {
                self.listened.insert(account);
            } else {
                self.listened.remove(&account);
            }
        }
    }

    /// Notes a request if somebody wants to know of it. Returns the reply subject that it has from now on.
    pub(super) fn note(&mut self, server: &Server, request: Request<'_>, out: &mut Outbox) -> Option<Vec<u8>> {
        let Request { source, call, passed: passed @ Passed { account, subject, reply, payload, .. } } = request;
        // A request that has waited for the server's mode comes a second time.
        if !self.listened.contains(&account) || reply_address::inbox(reply) != reply {
            return None;
        }
        let is_shared =
            server.membership.mode == Mode::Clustered && server.membership.version >= ClusterVersion::REQUESTERS;
        let mut fingerprint = is_shared.then(|| Fingerprint::of_content(server, passed)).flatten();
        if fingerprint.is_some() && !server.fences.is_route(source) {
            let stream = call.at_home_of().unwrap_or_default().to_owned();
            Described { stream, ..Described::new(account, fingerprint.take()) }.complete(out, source);
        }
        self.insert(AuditedRequest {
            account,
            source,
            subject: subject.into(),
            body: payload.into(),
            refusal_only: matches!(call, Call::GetMessage(_)),
            fingerprint,
        });
        Some(reply_address::copied_to(source.shard, self.last, reply))
    }

    fn insert(&mut self, request: AuditedRequest) {
        while (self.awaited.len() >= AWAITED_MAX || self.awaited_bytes > AWAITED_BYTES_MAX)
            && let Some((_, oldest)) = self.awaited.pop_first()
        {
            self.awaited_bytes -= oldest.bytes();
        }
        self.last += 1;
        self.awaited_bytes += request.bytes();
        self.awaited.insert(self.last, request);
    }

    /// A request has been answered so.
    pub(super) fn answered(&mut self, now: &Clock, server: &Server, number: u64, answer: &[u8], out: &mut Outbox) {
        let Some(request) = self.awaited.remove(&number) else { return };
        self.awaited_bytes -= request.bytes();
        let answer = String::from_utf8_lossy(answer);
        if request.refusal_only && !answer.contains("\"error\":") {
            return;
        }
        let [subject, body] = [&request.subject, &request.body].map(|text| String::from_utf8_lossy(text));
        let audit = Audit { server: &server.name, subject: &subject, request: &body, response: &answer };
        let audit = advisories::document(now, server, "advisory.v1.api_audit", audit);
        Described { audit, ..Described::new(request.account, request.fingerprint) }.complete(out, request.source);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unanswered_requests_do_not_pile_up() {
        let (mut audits, account, source) = (Audits::default(), AccountNo::DEFAULT, Source::of_service(0));
        for _ in 0..100 {
            let (subject, body) = ([b'a'].into(), vec![0; 1 << 20].into());
            audits.insert(AuditedRequest { account, source, subject, body, refusal_only: false, fingerprint: None });
        }
        assert_eq!(audits.awaited.len(), 64);
    }
}
