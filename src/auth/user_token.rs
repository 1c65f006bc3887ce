//! Logins with the JWT of a user.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use super::access_table::AccountNo;
use super::accounts::trust::{Scope, Trust, TrustedAccount};
use super::accounts::wanted::WantedAccounts;
use super::grant::Grant;
use super::rights::permissions::Permissions;
use super::rights::schedule;
use super::verify::holds_signature;
use crate::config::access::authorization::ConnectionType;
use crate::config::access::claims;
use crate::wire::jwt::claims::{Permissions as PermissionClaims, User, UserRules};
use crate::wire::jwt::{self, Token, Values, moment, unix_seconds};

/// A token that a client has presented, and what it is judged by.
#[derive(Debug)]
pub(super) struct Presented {
    pub(super) trust: Arc<Trust>,
    /// The sentinel stands in for whatever is not the JWT of a user.
    pub(super) jwt: String,
    pub(super) nonce: String,
    /// Signature of the nonce, base64 in either of its alphabets.
    pub(super) signature: String,
    pub(super) kind: ConnectionType,
    /// Where the connection comes from.
    pub(super) ip: IpAddr,
}

/// Why a token does not let its client in, or not yet.
pub(super) enum Objection {
    /// Not for the client.
    Refused(String),
    /// The resolver may find the account of this key.
    UnknownAccount(String, Arc<WantedAccounts>),
    /// The token is good, and its account has a service that decides.
    NeedsCallout(Grant),
}

impl<T: Into<String>> From<T> for Objection {
    fn from(reason: T) -> Self {
        Self::Refused(reason.into())
    }
}

/// A user that a token has proved.
#[derive(Debug)]
pub struct TokenUser {
    /// The token, unless a service has made it.
    pub(super) jwt: String,
    /// The token is not the client's: everybody without one gets it.
    pub(super) is_sentinel: bool,
    /// Public key of the user.
    pub(crate) subject: String,
    /// Name of the user for people.
    pub(crate) name: String,
    /// Tags of the user.
    pub(crate) tags: Vec<String>,
    /// Public key of whoever has signed the token.
    pub(crate) issuer: String,
    /// Public key of the account; its name where there is no operator.
    pub(crate) account: String,
    /// The callout account whose service has made the token.
    pub(super) admitted_by: Option<AccountNo>,
    /// Who that service was told that the client is. It counts if the token has no name.
    pub(super) announced: Option<String>,
    /// The user of that account as whom the client has come, with an operator.
    pub(super) presented: Option<Arc<Self>>,
    /// Seconds since 1970.
    pub(super) issued_at: i64,
    pub(super) is_bearer: bool,
    pub(super) proxy_required: bool,
    /// What the issuer gives to all its users, if that is fixed.
    pub(super) scope: Option<Arc<Scope>>,
    /// Permissions that are not the account's defaults.
    pub(super) permissions: Option<Arc<Permissions>>,
    /// Limits of the connection.
    pub(crate) limits: UserLimits,
    /// When the connection has to end.
    pub(crate) expires: Option<SystemTime>,
}

/// Limits of one connection beside those of its account; no limit where absent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UserLimits {
    /// Subscriptions.
    pub(crate) max_subscriptions: Option<usize>,
    /// Largest message.
    pub(crate) max_payload: Option<usize>,
}

impl TokenUser {
    /// The user of a token whose signer is trusted, if its `rules` allow this connection now.
    ///
    /// # Errors
    /// Why they do not.
    pub(super) fn new(
        token: Token<User>,
        account: String,
        rules: &UserRules,
        (kind, ip): (ConnectionType, IpAddr),
        now: SystemTime,
    ) -> Result<Self, String> {
        let kinds = claims::connection_types(&rules.allowed_connection_types)?;
        if !kinds.is_empty() && !kinds.contains(&kind) {
            return Err("the user may not use this kind of connection".to_owned());
        }
        if !schedule::is_among(ip, &rules.src)? {
            return Err("the user may not come from this address".to_owned());
        }
        let until = schedule::allowed_until(&rules.times, &rules.times_location, now)?;
        let limit = |number: i64| usize::try_from(number).ok();
        Ok(Self {
            jwt: String::new(),
            is_sentinel: false,
            account,
            admitted_by: None,
            announced: None,
            presented: None,
            issued_at: token.issued_at,
            is_bearer: rules.bearer_token,
            proxy_required: rules.proxy_required,
            scope: None,
            permissions: claims::permissions(&rules.permissions)?.as_ref().map(Permissions::new).map(Arc::new),
            limits: UserLimits { max_subscriptions: limit(rules.subs), max_payload: limit(rules.payload) },
            expires: token.expires.and_then(moment).into_iter().chain(until).min(),
            subject: token.subject,
            name: token.name,
            tags: token.tags,
            issuer: token.issuer,
        })
    }

    /// The token for monitoring and events, unless it would let whoever reads it log in.
    pub(crate) fn shown_jwt(&self) -> Option<&str> {
        Some(self.jwt.as_str()).filter(|jwt| !jwt.is_empty() && !self.is_bearer)
    }
}

impl Presented {
    /// What the token lets the client be at `now`.
    ///
    /// # Errors
    /// Why it lets the client be nothing.
    pub(super) fn decide(self, now: SystemTime) -> Result<Grant, Objection> {
        let (token, is_sentinel) = match (Token::<User>::decode(&self.jwt), &self.trust.sentinel) {
            (Err(_), Some(sentinel)) => (Token::decode(sentinel.expose()), true),
            (own, _) => (own, false),
        };
        let token = token.map_err(|error| error.to_string())?;
        if !token.is_in_force(unix_seconds(now)) {
            return Err("the JWT has expired or is not yet valid".into());
        }
        let key = account_of(&token).to_owned();
        let Some(account) = self.trust.account(&key) else {
            let wanted = self.trust.resolver_for(&key).cloned().ok_or("the account is not known")?;
            return Err(Objection::UnknownAccount(key, wanted));
        };
        let (rules, scope) = rules_in(account, &token, unix_seconds(now))?;
        if rules.bearer_token && account.refuses_bearers {
            return Err("the account does not take bearer tokens".into());
        }
        if !rules.bearer_token && !holds_signature(&token.subject, &self.nonce, &self.signature) {
            return Err("the nonce is not signed by the user".into());
        }
        let needs_callout = account.callout.as_ref().is_some_and(|service| !service.users.contains(&token.subject));
        let jwt = token.text().to_owned();
        let user =
            TokenUser { jwt, is_sentinel, scope, ..TokenUser::new(token, key, &rules, (self.kind, self.ip), now)? };
        let grant = Grant::to_token_user(Arc::new(user), account.number, account.default_permissions.as_ref());
        if needs_callout { Err(Objection::NeedsCallout(grant)) } else { Ok(grant) }
    }
}

/// Public key of the account that a token claims to be of.
pub(super) fn account_of(token: &Token<User>) -> &str {
    Some(&token.claims.issuer_account).filter(|key| !key.is_empty()).unwrap_or(&token.issuer)
}

/// The rules of a token's user, and the template that they come from, if the account vouches for the user at `now`.
///
/// # Errors
/// Why it does not.
pub(super) fn rules_in(
    account: &TrustedAccount,
    token: &Token<User>,
    now: i64,
) -> Result<(UserRules, Option<Arc<Scope>>), &'static str> {
    let scope = account.signer(&token.issuer).ok_or("the issuer is no signing key of the account")?;
    let rules = match scope {
        None => token.claims.rules.clone(),
        Some(_) if token.claims.rules != UserRules::default() => {
            return Err("the issuer gives permissions and limits to its users, so the JWT must have none");
        }
        Some(scope) => scoped(&scope.template, token, account_of(token), account)?,
    };
    if !account.is_in_force(now) {
        return Err("the account has expired or is not yet valid");
    }
    if account.has_revoked(&token.subject, token.issued_at) {
        return Err("the user was revoked");
    }
    Ok((rules, scope.clone()))
}

/// What a signing key's template gives to the user of a token.
fn scoped(
    template: &UserRules,
    token: &Token<User>,
    account_key: &str,
    account: &TrustedAccount,
) -> Result<UserRules, &'static str> {
    let values = Values {
        name: &token.name,
        subject: &token.subject,
        tags: &token.tags,
        account_name: &account.token.name,
        account_subject: account_key,
        account_tags: &account.token.tags,
    };
    let mut rules = template.clone();
    let PermissionClaims { publish, subscribe, .. } = &mut rules.permissions;
    for subjects in [publish, subscribe] {
        let allowed_some = !subjects.allow.is_empty();
        subjects.allow = jwt::expand(&subjects.allow, &values, false)?;
        subjects.deny = jwt::expand(&subjects.deny, &values, true)?;
        // Without an allowed subject everything would be.
        if allowed_some && subjects.allow.is_empty() {
            subjects.deny.push(">".to_owned());
        }
    }
    Ok(rules)
}
