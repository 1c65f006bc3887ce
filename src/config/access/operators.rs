//! Operators, and the accounts they vouch for.
//!
//! Tokens are read and their signatures checked here; whom they let in is decided by [`crate::auth`].

use std::sync::Arc;

use nkeys::KeyPairType;

use crate::base::version::COMPATIBLE_WITH;
use crate::config::Secret;
use crate::config::access::accounts::Access;
use crate::config::access::resolver::{self, Resolver};
use crate::config::keys::Item;
use crate::config::keys::read;
use crate::wire::jwt::claims::{Account, Operator, User, UserRules};
use crate::wire::jwt::{self, Token, is_key};
use crate::wire::tls::TlsOptions;

/// The JWT of an account.
pub(crate) type AccountToken = Arc<Token<Account>>;

/// Operators and accounts. Without operators and trusted keys, tokens of clients do not count.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Operators {
    /// The operators.
    pub(crate) operators: Vec<Token<Operator>>,
    /// Public operator nkeys, instead of operators.
    pub(crate) trusted_keys: Vec<String>,
    /// Source of accounts, as the file names it; see [`Operators::resolver`].
    pub(crate) resolver: Option<Resolver>,
    /// TLS to a resolver with a URL.
    pub(crate) resolver_tls: Option<TlsOptions>,
    /// Accounts, each with the key under which it is listed.
    pub(crate) preload: Vec<(String, AccountToken)>,
    /// The only accounts whose users may log in, by public nkey; all if empty.
    pub(crate) pinned_accounts: Vec<String>,
    /// The user JWT of clients that have none.
    pub(crate) default_sentinel: Option<Secret>,
}

/// Reads `resolver_preload`: public account nkeys and their JWTs.
pub(crate) fn preload(item: &Item<'_>) -> Result<Vec<(String, AccountToken)>, String> {
    let read = |(key, text): (String, String)| match Token::decode(&text) {
        Ok(token) => Ok((key, Arc::new(token))),
        Err(error) => Err(format!("invalid account JWT for \"{}\": {error}", key.escape_debug())),
    };
    read::map_of_texts(item.node)?.into_iter().map(read).collect()
}

/// Reads `operator`: JWTs, or files that hold one.
pub(crate) fn operators(item: &Item<'_>) -> Result<Vec<Token<Operator>>, String> {
    let read = |text: &String| read_operator(text).map_err(|what| format!("error parsing operator JWT: {what}"));
    read::texts(item.node)?.iter().map(read).collect()
}

fn read_operator(text: &str) -> Result<Token<Operator>, String> {
    let content;
    let jwt = if jwt::looks_like_token(text) {
        text
    } else {
        content = std::fs::read(text).map_err(|error| format!("open {}: {error}", text.escape_debug()))?;
        let found = jwt::in_file(&content).map_err(|what| format!("{}: {what}", text.escape_debug()))?;
        found.ok_or_else(|| format!("there is none in {}", text.escape_debug()))?
    };
    Token::decode(jwt).map_err(|error| error.to_string())
}

/// Reads `trusted_keys`: public operator nkeys.
pub(crate) fn trusted_keys(item: &Item<'_>) -> Result<Vec<String>, String> {
    let texts = read::texts(item.node)?;
    let check = |key: &str| {
        read::public_nkey(key, &KeyPairType::Operator, "an operator")
            .map_err(|_| format!("trust key \"{key}\" required to be a valid public operator nkey"))
    };
    texts.iter().flat_map(|text| text.split_ascii_whitespace()).map(check).collect()
}

impl Operators {
    /// True if clients need the JWT of a user.
    #[must_use]
    pub(crate) fn are_asked(&self) -> bool {
        !self.operators.is_empty() || !self.trusted_keys.is_empty()
    }

    /// The keys whose signature makes an account trusted.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        let own = |operator: &Token<Operator>| !operator.claims.strict_signing_key_usage;
        let own = self.operators.iter().filter(move |operator| own(operator)).map(|operator| operator.subject.as_str());
        let signing = self.operators.iter().flat_map(|operator| &operator.claims.signing_keys);
        own.chain(signing.chain(&self.trusted_keys).map(String::as_str))
    }

    /// Whether the accounts that this key has signed must sign their users with signing keys.
    pub(crate) fn requires_signing_keys(&self, issuer: &str) -> bool {
        let strict = self.operators.iter().filter(|operator| operator.claims.strict_signing_key_usage);
        strict.flat_map(|operator| &operator.claims.signing_keys).any(|key| key == issuer)
    }

    /// The system account that a single operator names.
    pub(crate) fn system_account(&self) -> Option<&str> {
        let [only] = self.operators.as_slice() else { return None };
        Some(only.claims.system_account.as_str()).filter(|key| !key.is_empty())
    }

    /// Source of accounts: what the file names, or else the account server of a single operator.
    pub(crate) fn resolver(&self) -> Option<Resolver> {
        self.resolver.clone().or_else(|| match self.operators.as_slice() {
            [only] => {
                // nsc pushes to that path below the URL.
                let server = only.claims.account_server_url.trim_end_matches('/');
                resolver::url(&format!("{}/accounts", server.strip_suffix("/accounts").unwrap_or(server))).ok()
            }
            _ => None,
        })
    }

    /// Whether accounts are found while the server runs.
    pub(crate) fn resolves_later(&self) -> bool {
        self.resolver().is_some_and(|resolver| resolver != Resolver::Memory)
    }

    /// Warnings about settings that are allowed but unwise.
    pub(crate) fn advice(&self, access: &Access) -> impl Iterator<Item = String> {
        let has_tls = matches!(self.resolver(), Some(Resolver::Url(url)) if url.expose().starts_with("https"));
        let lacks_system_account = !self.operators.is_empty() && access.system_account().is_none();
        let has_term = self.operators.iter().any(|operator| operator.expires.or(operator.not_before).is_some());
        let all = [
            (has_term, "exp and nbf of an operator have no effect: it is trusted while the configuration names it"),
            (lacks_system_account, "Trusted Operators should utilize a System Account"),
            (
                self.resolver_tls.is_some() && !has_tls,
                "resolver_tls has no effect: the resolver is no https URL (unless it redirects to one)",
            ),
        ];
        all.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned())
    }

    fn resolver_error(&self, access: &Access) -> Option<&'static str> {
        match self.resolver()? {
            Resolver::Memory => None,
            _ if !self.are_asked() => Some("the account resolver requires an operator or trusted keys"),
            Resolver::Url(_) if !self.preload.is_empty() => {
                Some("resolver preloads only available for writeable resolver types MEM/DIR/CACHE_DIR")
            }
            Resolver::Directory(_) if access.system_account().is_none() || access.no_system_account => Some(
                "using nats based account resolver - the system account needs to be specified in configuration or the \
                 operator jwt",
            ),
            Resolver::Url(_) | Resolver::Directory(_) => None,
        }
    }

    /// Errors for which a server must not start. Where the reference has words for them, they are its own.
    pub(crate) fn errors(&self, access: &Access) -> Vec<String> {
        let mut errors = Vec::from_iter(self.resolver_error(access).map(str::to_owned));
        if self.are_asked() && access.callout.is_some() {
            errors.push("operators do not allow authorization callouts to be configured directly".into());
        }
        if self.operators.is_empty() {
            if self.default_sentinel.is_some() {
                errors.push("default sentinel requires operators and accounts".into());
            }
            return errors;
        }
        match self.default_sentinel.as_ref().map(|jwt| Token::<User>::decode(jwt.expose())) {
            Some(Err(_)) => errors.push("default sentinel JWT not valid".into()),
            // The template of a scoped signing key may make it a bearer token.
            Some(Ok(user)) if !user.claims.issuer_account.is_empty() && user.claims.rules == UserRules::default() => {}
            Some(Ok(user)) if !user.claims.rules.bearer_token => {
                errors.push("default sentinel must be a bearer token".into());
            }
            _ => {}
        }
        if self.resolver().is_none() {
            errors.push("operators require an account resolver to be configured".into());
        }
        if !access.accounts.is_empty() {
            errors.push("operators do not allow Accounts to be configured directly".into());
        }
        if !access.users.is_empty() {
            errors.push("operators do not allow users to be configured directly".into());
        }
        if access.no_auth_user.is_some() {
            errors.push("no_auth_user not compatible with Trusted Operator".into());
        }
        if !self.trusted_keys.is_empty() {
            errors.push("conflicting options for 'TrustedKeys' and 'TrustedOperators'".into());
        }
        errors.extend(self.system_account_error(access));
        errors.extend(self.operators.iter().filter_map(version_error));
        let is_operator = |key: &&str| is_key(key, &KeyPairType::Operator);
        errors.extend(self.keys().filter(|key| !is_operator(key)).map(|key| {
            format!("trusted Keys \"{}\" are required to be a valid public operator nkey", key.escape_debug())
        }));
        let pinned = self.pinned_accounts.iter().filter(|key| !is_key(key, &KeyPairType::Account));
        errors
            .extend(pinned.map(|key| {
                format!("pinned account key \"{}\" is not a valid public account nkey", key.escape_debug())
            }));
        errors
    }

    fn system_account_error(&self, access: &Access) -> Option<String> {
        let name = access.system_account()?;
        let mut named = self.operators.iter().map(|operator| operator.claims.system_account.as_str());
        if named.clone().any(|own| !own.is_empty()) && !named.any(|own| own == name) {
            return Some("system_account in config and operator JWT must be identical".into());
        }
        match self.preload.iter().find(|(key, _)| key == name) {
            None if self.resolves_later() && is_key(name, &KeyPairType::Account) => None,
            None => Some("error resolving system account: account missing".into()),
            Some((_, token)) if token.subject != name || !self.keys().any(|key| key == token.issuer) => {
                Some("error resolving system account: account validation failed".into())
            }
            Some(_) => None,
        }
    }
}

/// Error about an operator that wants a later server than this one is as good as.
fn version_error(operator: &Token<Operator>) -> Option<String> {
    let (subject, wanted) = (&operator.subject, operator.claims.assert_server_version.as_str());
    if wanted.is_empty() {
        return None;
    }
    let numbers = |text: &str| -> Option<[u64; 3]> {
        let numbers: Vec<u64> = text.split('.').map(str::parse).collect::<Result<_, _>>().ok()?;
        numbers.try_into().ok()
    };
    let Some((wants, has)) = numbers(wanted).zip(numbers(COMPATIBLE_WITH)) else {
        return Some(format!(
            "operator {subject} expects version {} got error instead: asserted server version must be of the form \
             <major>.<minor>.<update>",
            wanted.escape_debug()
        ));
    };
    let differ = ["major", "minor", "update"].into_iter().zip(wants.into_iter().zip(has)).find(|(_, (a, b))| a != b);
    match differ {
        Some((what, (wants, has))) if wants > has => {
            Some(format!("operator {subject} expected {what} version {wants} > server {what} version {has}"))
        }
        _ => None,
    }
}
