//! What the service answers: a JWT for this server and this login, with an error or the JWT of a user in it.

use std::sync::Arc;
use std::time::SystemTime;

use nkeys::XKey;

use super::Callout;
use super::request::ServerKeys;
use crate::auth::accounts::trust::Trust;
use crate::auth::user_token::{self, TokenUser};
use crate::auth::{AccessTable, Grant, UserLimits};
use crate::config::access::authorization::AuthCallout;
use crate::wire::jwt::claims::{AuthorizationResponse, User, UserRules};
use crate::wire::jwt::{Token, unix_seconds};

/// Why an answer lets nobody in.
#[derive(Debug)]
pub(crate) enum Objection {
    /// For the log and the callout account, not for the client.
    Refused(String),
    /// It names an account that the resolver may yet find.
    UnknownAccount(String),
}

impl<T: Into<String>> From<T> for Objection {
    fn from(reason: T) -> Self {
        Self::Refused(reason.into())
    }
}

impl Callout {
    /// What an answer to the request for `user_nkey` lets the client be.
    ///
    /// # Errors
    /// Why it lets the client be nothing.
    pub(crate) fn judge(
        &self,
        access: &AccessTable,
        keys: &ServerKeys,
        user_nkey: &str,
        answer: &[u8],
    ) -> Result<Grant, Objection> {
        let service = access.callouts.services.get(&self.account).ok_or("Auth callout is no longer configured")?;
        let now = SystemTime::now();
        let token = user_in(access, service, keys, user_nkey, answer, unix_seconds(now))?;
        if token.subject != user_nkey {
            return Err("Auth callout violation: the user JWT is not for the expected user".into());
        }
        if !token.is_in_force(unix_seconds(now)) {
            return Err("Error validating user JWT: it has expired or is not yet valid".into());
        }
        match &access.trust {
            Some(trust) => self.place_by_issuer(access, trust, token, now),
            None if token.issuer != service.issuer => Err(format!(
                "Wrong issuer for auth callout response, expected {:?} got {:?}",
                service.issuer, token.issuer
            )
            .into()),
            None if !token.claims.issuer_account.is_empty() => {
                Err("Auth callout violation: issuer_account needs an operator".into())
            }
            None => {
                let (account, rules) = (token.audience.clone(), token.claims.rules.clone());
                let user = self.user(token, account, &rules, now)?;
                let unknown = format!("No valid account {:?} for auth callout response", user.account);
                Ok(access.grant_of_configured_service(&Arc::new(user)).ok_or(unknown)?)
            }
        }
    }

    /// With an operator, the user belongs to the account that has signed it.
    fn place_by_issuer(
        &self,
        access: &AccessTable,
        trust: &Trust,
        token: Token<User>,
        now: SystemTime,
    ) -> Result<Grant, Objection> {
        let key = user_token::account_of(&token).to_owned();
        if !access.may_place(self.account, &key) {
            return Err(format!("Account {key:?} not permitted as valid account option for auth callout").into());
        }
        let Some(account) = trust.account(&key) else { return Err(Objection::UnknownAccount(key)) };
        let (rules, scope) = user_token::rules_in(account, &token, unix_seconds(now)).map_err(invalid)?;
        let user = TokenUser { scope, ..self.user(token, key, &rules, now)? };
        Ok(Grant::to_token_user(Arc::new(user), account.number, account.default_permissions.as_ref()))
    }

    fn user(
        &self,
        token: Token<User>,
        account: String,
        rules: &UserRules,
        now: SystemTime,
    ) -> Result<TokenUser, String> {
        let user = TokenUser::new(token, account, rules, (self.kind, self.ip), now).map_err(invalid)?;
        // nats-server does not apply these limits, so services leave them out, which reads as zero.
        let [max_subscriptions, max_payload] =
            [user.limits.max_subscriptions, user.limits.max_payload].map(|limit| limit.filter(|limit| *limit > 0));
        let limits = UserLimits { max_subscriptions, max_payload };
        let (admitted_by, presented) = (Some(self.account), self.user.clone());
        let expires = user.expires.into_iter().chain(presented.as_ref().and_then(|it| it.expires)).min();
        let (announced, proxy_required) = (self.announced(), self.proxy_required || user.proxy_required);
        Ok(TokenUser { admitted_by, announced, presented, is_bearer: false, proxy_required, limits, expires, ..user })
    }
}

fn invalid(reason: impl std::fmt::Display) -> String {
    format!("Error validating user JWT: {reason}")
}

/// The JWT of a user that an answer holds.
fn user_in(
    access: &AccessTable,
    service: &AuthCallout,
    keys: &ServerKeys,
    user_nkey: &str,
    answer: &[u8],
    now: i64,
) -> Result<Token<User>, String> {
    if answer.is_empty() {
        return Err("Auth callout violation: no reason supplied".to_owned());
    }
    let sealer = service.xkey.as_deref().filter(|_| !answer.starts_with(b"eyJ"));
    let open = |sealer| XKey::from_public_key(sealer).and_then(|sealer| keys.sealing.open(answer, &sealer));
    let opened = sealer.map(open).transpose();
    let opened = opened.map_err(|error| format!("Error decrypting auth callout response: {error}"))?;
    let response =
        Token::<AuthorizationResponse>::decode(&String::from_utf8_lossy(opened.as_deref().unwrap_or(answer)));
    let response = response.map_err(|error| format!("Auth callout response cannot be used: {error}"))?;
    // Without an operator only the signer of the user counts, as on nats-server. A seal proves the service as well.
    let is_signed = |trust: &Arc<Trust>| {
        trust.account(&service.issuer).is_some_and(|own| own.is_in_force(now) && own.has_signed(&response))
    };
    for (holds, what) in [
        (response.subject == user_nkey, "auth callout response is not for expected user"),
        (response.audience == keys.signing.public_key(), "auth callout response is not for server"),
        (response.is_in_force(now), "auth callout response has expired or is not yet valid"),
        (opened.is_some() || access.trust.as_ref().is_none_or(is_signed), "auth callout signing key is unknown"),
    ] {
        if !holds {
            return Err(format!("Auth callout violation: {what}"));
        }
    }
    match response.claims {
        AuthorizationResponse { error, .. } if !error.is_empty() => {
            Err(format!("Auth callout service returned an error: {error}"))
        }
        AuthorizationResponse { jwt, .. } => Token::decode(&jwt).map_err(invalid),
    }
}
