//! Clients that are there when another table takes over.

use std::sync::Arc;
use std::time::SystemTime;

use super::access_table::{AccessTable, AccountNo, SharedSecret, User};
use super::grant::{Basis, Grant, Reason, Unasked};
use super::user_token::TokenUser;
use super::verify::{Decision, Refusal, equal};
use crate::config::Secret;
use crate::config::access::authorization::{ConnectionType, Identity};
use crate::wire::errors::{Lapse, ProxyFault};
use crate::wire::jwt::unix_seconds;

/// The outcome of a reload for a client that is connected.
#[derive(Debug)]
pub enum Review {
    /// The client stays, with these rights.
    Stays(Grant),
    /// The credentials of the client do not fit any more.
    Denied,
    /// The user is gone, or belongs to another account.
    Gone,
    /// The token is no longer valid.
    Lapsed(Lapse),
    /// Its proxy is no longer trusted, or it now needs one.
    ByProxy(ProxyFault),
}

impl AccessTable {
    /// What becomes of a client that another table has let in. Nobody has to prove anything again: who was somebody
    /// stays that as long as the configuration says the same of him.
    #[must_use]
    pub(crate) fn review(&self, basis: &Basis, account: AccountNo, kind: ConnectionType) -> Review {
        self.review_proxy(self.review_credentials(basis, account, kind), basis)
    }

    pub(super) fn review_credentials(&self, basis: &Basis, account: AccountNo, kind: ConnectionType) -> Review {
        match self.review_basis(basis, account, kind) {
            Review::Stays(grant) if self.needs_callout(&grant, kind) => Review::Denied,
            review => review,
        }
    }

    /// Whether [`AccessTable::review`] is sure to say what the table `before` has said of a client.
    pub(crate) fn is_unchanged_for(&self, basis: &Basis, account: AccountNo, before: &Self) -> bool {
        // The user of a callout depends on the account of that service too.
        let stands_alone = |user: &Arc<TokenUser>| user.admitted_by.is_none() && user.presented.is_none();
        self.has_options_of(before)
            && !self.has_changed(account, before)
            && basis.token_user().is_some_and(stands_alone)
    }

    /// What is left of a decision that began under the table of `version`; `None` if the login has to be judged again.
    ///
    /// A user with a token is reviewed as if it had come a moment earlier: a resolver may bring new tables faster than a
    /// service answers.
    pub(crate) fn confirm(&self, decision: Decision, version: u64, kind: ConnectionType) -> Option<Decision> {
        match decision {
            _ if version == self.version() => Some(decision.and_then(|grant| self.require_proxy(grant))),
            Ok(grant) if grant.basis.token_user().is_some() => match self.review(&grant.basis, grant.account, kind) {
                Review::Stays(grant) => Some(Ok(grant)),
                _ => None,
            },
            Ok(_) | Err(Refusal::ByTable | Refusal::ByProxy(..)) => None,
            Err(Refusal::UnknownAccount | Refusal::ByCallout { .. }) => Some(decision),
        }
    }

    fn review_basis(&self, basis: &Basis, account: AccountNo, kind: ConnectionType) -> Review {
        let stays = |grant: Grant| if grant.account == account { Review::Stays(grant) } else { Review::Gone };
        match &basis.reason {
            Reason::Token(user) => self.review_token(user, SystemTime::now()),
            Reason::Open(unasked) if self.is_required(kind) => match unasked.as_deref() {
                Some(unasked) => self.review_unasked(unasked, account, kind),
                None => self.without_connect(kind).map_or(Review::Denied, stays),
            },
            Reason::Open(_) => stays(Grant::open(basis.reason.clone())),
            Reason::NoCredentials if self.login_policy(kind).no_auth_user.is_none() => Review::Gone,
            Reason::NoCredentials => self.without_connect(kind).map_or(Review::Gone, stays),
            Reason::Shared(known) if self.login_policy(kind).shared.as_ref() == Some(known) => {
                stays(Grant::open(basis.reason.clone()))
            }
            Reason::Shared(known) => match &**known {
                SharedSecret::User(user, password) => {
                    self.review_user(self.users.get(user), account, kind, |user| user.secret() == *password)
                }
                SharedSecret::Token(_) if self.is_required(kind) => Review::Denied,
                SharedSecret::Token(_) => stays(Grant::open(Reason::Open(None))),
            },
            // An identity includes its password.
            Reason::User(known) => {
                self.review_user(self.successor_of(known), account, kind, |user| user.identity == known.identity)
            }
            Reason::Certificate(known) => match self.successor_of(known).filter(|user| user.account == account) {
                Some(user) if user.identity == known.identity && user.may_use(kind) => {
                    Review::Stays(Grant::by_certificate(user))
                }
                Some(_) => Review::Denied,
                None => Review::Gone,
            },
        }
    }

    /// The user of this table that has the name or the nkey of one of an earlier table.
    fn successor_of(&self, known: &User) -> Option<&Arc<User>> {
        match &known.identity {
            Identity::Password { user, .. } => self.users.get(user),
            Identity::Nkey(key) => self.nkeys.get(key),
        }
    }

    /// Looks whether what a client has given unasked is what is asked for now. Hashes and signatures are not computed
    /// here: whoever would need that has to log in again.
    fn review_unasked(&self, unasked: &Unasked, account: AccountNo, kind: ConnectionType) -> Review {
        let is_known = |secret: &Secret, given: &Secret| !secret.is_bcrypt() && equal(secret.expose(), given.expose());
        match (&unasked.nkey, &unasked.user) {
            (Some(nkey), _) => self.review_user(self.nkeys.get(nkey), account, kind, |_| false),
            (None, Some(user)) => {
                self.review_user(self.users.get(user), account, kind, |user| is_known(&user.secret(), &unasked.pass))
            }
            (None, None) => {
                let knows = |shared: &SharedSecret| match (shared, &unasked.token) {
                    (SharedSecret::Token(token), Some(given)) => is_known(token, given),
                    _ => false,
                };
                let shared = self.login_policy(kind).shared.as_ref().filter(|shared| knows(shared));
                shared.map_or(Review::Denied, |shared| Review::Stays(Grant::open(Reason::Shared(shared.clone()))))
            }
        }
    }

    /// Looks at what may have changed since a user was let in: the account and what it says of the user.
    fn review_token(&self, user: &Arc<TokenUser>, now: SystemTime) -> Review {
        let Some(trust) = &self.trust else {
            return self.grant_of_configured_service(user).map_or(Review::Denied, Review::Stays);
        };
        let Some(account) = trust.account(&user.account) else {
            let is_deleted = trust.resolver_for(&user.account).is_some();
            return if is_deleted { Review::Lapsed(Lapse::Account) } else { Review::Denied };
        };
        if user.admitted_by.is_some_and(|callout_account| !self.may_place(callout_account, &user.account)) {
            return Review::Denied;
        }
        if user.is_sentinel && trust.sentinel.as_ref().is_none_or(|jwt| jwt.expose().trim_end() != user.jwt) {
            return Review::Denied;
        }
        match user.presented.as_ref().map(|presented| self.review_token(presented, now)) {
            None | Some(Review::Stays(_)) => {}
            Some(end) => return end,
        }
        let now = unix_seconds(now);
        match account.signer(&user.issuer) {
            _ if account.has_expired(now) => Review::Lapsed(Lapse::Account),
            _ if account.has_revoked(&user.subject, user.issued_at) => Review::Lapsed(Lapse::Revoked),
            Some(scope) if *scope == user.scope => {
                let is_refused = !account.is_in_force(now) || (user.is_bearer && account.refuses_bearers);
                let grant = Grant::to_token_user(user.clone(), account.number, account.default_permissions.as_ref());
                if is_refused { Review::Denied } else { Review::Stays(grant) }
            }
            _ => Review::Lapsed(Lapse::Signer),
        }
    }

    /// What becomes of a client whose CONNECT has named a user whom the new table has `found`; `is_proven`: what is
    /// known of the client proves that it is he.
    fn review_user(
        &self,
        found: Option<&Arc<User>>,
        account: AccountNo,
        kind: ConnectionType,
        is_proven: impl FnOnce(&User) -> bool,
    ) -> Review {
        match found {
            Some(user) if user.account != account => Review::Gone,
            Some(user) if is_proven(user) && user.may_use(kind) && self.accepts_by_name(user, kind) => {
                Review::Stays(Grant::to_user(user))
            }
            Some(_) => Review::Denied,
            None => Review::Gone,
        }
    }
}
