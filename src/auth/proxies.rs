//! Trusted proxies. Such a proxy signs the nonce of INFO, and adds the signature to the CONNECT that it passes on.
//!
//! That proves the way of a connection, and replaces no credentials. The signature is checked before those, off the shard.
//! Whether a proxy is required is known only with the user, so each grant is held against that at the end.

use std::sync::Arc;

use serde::Serialize;

use super::access_table::{AccessTable, AccountNo};
use super::grant::{Basis, Grant, Reason};
use super::judge::{Client, LoginVerdict};
use super::review::Review;
use super::verify::{Check, Decision, Refusal, Task, holds_signature};
use crate::config::access::accounts::Access;
use crate::wire::connect::Connect;
use crate::wire::errors::ProxyFault;

/// What an [`AccessTable`] knows of proxies.
#[derive(Debug, Default)]
pub(super) struct Proxies {
    /// Public nkeys.
    pub(super) trusted: Arc<[String]>,
    /// For logins that name no user of a list: those with the shared credentials, and those that are left to a callout.
    is_required: bool,
}

/// The trusted proxy that a connection has come through. Monitoring shows it.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Proxy {
    /// Its public nkey.
    pub(crate) key: String,
    /// It holds for a further CONNECT too.
    #[serde(skip)]
    pub(crate) signature: String,
}

/// A signature that is yet to be checked.
#[derive(Debug)]
pub(super) struct ProxyProof {
    trusted: Arc<[String]>,
    nonce: String,
    signature: String,
}

impl Proxies {
    pub(super) fn new(access: &Access) -> Self {
        Self { trusted: access.trusted_proxies.as_slice().into(), is_required: access.proxy_required }
    }
}

impl ProxyProof {
    /// The trusted proxy that has signed, if any has.
    pub(super) fn signer(self) -> Option<Arc<Proxy>> {
        let key = self.trusted.iter().find(|key| holds_signature(key, &self.nonce, &self.signature))?;
        Some(Arc::new(Proxy { key: key.clone(), signature: self.signature }))
    }
}

impl AccessTable {
    /// Adds the check of the proxy to the verdict about the credentials. Where none is trusted, a signature means nothing.
    pub(super) fn check_proxy(&self, verdict: LoginVerdict, connect: &Connect, client: &Client<'_>) -> LoginVerdict {
        let trusted = &self.proxies.trusted;
        let signature = connect.proxy_sig.clone().filter(|_| !trusted.is_empty());
        let proof = signature.map(|signature| {
            Box::new(ProxyProof { trusted: trusted.clone(), nonce: client.nonce.to_owned(), signature })
        });
        let check = match verdict {
            LoginVerdict::Undecided(check) => check,
            LoginVerdict::Granted(grant) if proof.is_some() || self.lacks_proxy(&grant) => {
                Check::new(Task::Decided(Ok(grant)))
            }
            LoginVerdict::Denied if proof.is_some() => Check::new(Task::Decided(Err(Refusal::ByTable))),
            decided => return decided,
        };
        LoginVerdict::Undecided(check.through(proof))
    }

    /// Refuses a grant that lacks the proxy which it requires.
    pub(super) fn require_proxy(&self, grant: Grant) -> Decision {
        if !self.lacks_proxy(&grant) {
            return Ok(grant);
        }
        let account = grant.basis.token_user().and_then(|user| user.admitted_by).unwrap_or(AccountNo::DEFAULT);
        Err(Refusal::ByProxy(account, ProxyFault::Required))
    }

    /// Adds the proxy of a connection to the review of its credentials.
    pub(super) fn review_proxy(&self, review: Review, before: &Basis) -> Review {
        let Review::Stays(mut grant) = review else { return review };
        if before.proxy.as_ref().is_some_and(|proxy| !self.proxies.trusted.contains(&proxy.key)) {
            return Review::ByProxy(ProxyFault::NotTrusted);
        }
        grant.basis.proxy.clone_from(&before.proxy);
        if self.lacks_proxy(&grant) { Review::ByProxy(ProxyFault::Required) } else { Review::Stays(grant) }
    }

    /// Whether the file requires a proxy of the user that a CONNECT names, be its password right or not.
    pub(super) fn requires_proxy_of(&self, connect: &Connect) -> bool {
        let named = || [&connect.nkey, &connect.user].into_iter().flatten().filter_map(|name| self.user_or_nkey(name));
        named().any(|user| user.proxy_required) || self.proxies.is_required && named().next().is_none()
    }

    fn lacks_proxy(&self, grant: &Grant) -> bool {
        let is_shared = matches!(grant.basis.reason, Reason::Shared(_));
        (grant.proxy_required || is_shared && self.proxies.is_required) && grant.basis.proxy.is_none()
    }
}
