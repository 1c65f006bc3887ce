//! Accounts that a trusted operator vouches for, and what is known of them beside that they are accounts.
//!
//! A [`Trust`] is made of the configuration at a moment: what is not in force then, or contradicts itself, is left out,
//! with a warning for the log. It names the moment at which another one has to be made ([`Trust::next_change`]).

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use sha2::{Digest as _, Sha256};

use super::wanted::WantedAccounts;
use crate::auth::AccountNo;
use crate::auth::rights::permissions::Permissions;
use crate::config::Secret;
use crate::config::access::accounts::{Access, Account};
use crate::config::access::authorization::AuthCallout;
use crate::config::access::claims::{self, DecodedAccount};
use crate::config::access::exporters;
use crate::config::access::exports::{self, AcceptedImports, Export};
use crate::config::access::operators::AccountToken;
use crate::wire::jwt::claims::{Account as AccountClaims, Activation, SigningKey, UserRules};
use crate::wire::jwt::{self, Token};

/// Stands for all users or accounts in a list of revocations.
const EVERYBODY: &str = "*";

/// Pairs of an import and an export that covers it, for one account. There is one for each import, unless wildcards of
/// exports overlap; then there can be millions, and each access table looks at them all.
const COVERS_MAX: usize = 50_000;

/// The JWTs of accounts, by public key.
pub(crate) type AccountTokens = BTreeMap<String, AccountToken>;

/// The accounts of a resolver that finds them while the server runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resolved {
    pub(crate) tokens: Arc<AccountTokens>,
    /// The same for all tables of a server.
    pub(crate) wanted: Arc<WantedAccounts>,
}

/// Whose users may log in.
#[derive(Debug, Default)]
pub(crate) struct Trust {
    accounts: HashMap<String, TrustedAccount>,
    /// The only accounts whose users may log in, the system account among them; all if empty.
    pinned: HashSet<String>,
    /// The user JWT of clients that have none.
    pub(crate) sentinel: Option<Secret>,
    next_change: Option<i64>,
    /// Where other accounts can be asked for.
    wanted: Option<Arc<WantedAccounts>>,
    /// What was left out, and why.
    pub(crate) warnings: BTreeSet<String>,
}

/// What the users of an account are judged by.
#[derive(Debug)]
pub(crate) struct TrustedAccount {
    /// The account's number in the table.
    pub(crate) number: AccountNo,
    /// Its JWT.
    pub(crate) token: AccountToken,
    /// Kept for the next table: decoding checks the signature of each activation.
    decoded: Arc<DecodedAccount>,
    /// Keys that may sign users, with what they give to them. The account's own is one, unless its operator is strict.
    signers: HashMap<String, Option<Arc<Scope>>>,
    /// Permissions of users that have none of their own.
    pub(crate) default_permissions: Option<Arc<Permissions>>,
    /// Users have to sign the nonce.
    pub(crate) refuses_bearers: bool,
    /// A service decides about its users.
    pub(crate) callout: Option<AuthCallout>,
}

impl Trust {
    /// The trust of a configuration at `now`, seconds since 1970, and the accounts that it speaks of. `number` gives
    /// the number of an account by its name.
    pub(crate) fn new(
        access: &Access,
        resolved: &Resolved,
        before: Option<&Self>,
        now: i64,
        mut number: impl FnMut(&str) -> AccountNo,
    ) -> (Self, Vec<Account>) {
        let operators = &access.operators;
        let mut pinned: HashSet<String> = operators.pinned_accounts.iter().cloned().collect();
        if !pinned.is_empty() {
            pinned.extend(access.system_account().map(str::to_owned));
        }
        let mut trust = Self { pinned, sentinel: operators.default_sentinel.clone(), ..Self::default() };
        let issuers: HashSet<&str> = operators.keys().collect();
        let mut usable: Vec<(&Token<AccountClaims>, Arc<DecodedAccount>)> = Vec::new();
        let tokens: Vec<_> = if operators.resolves_later() {
            trust.wanted = Some(resolved.wanted.clone());
            resolved.tokens.iter().collect()
        } else {
            operators.preload.iter().map(|(key, token)| (key, token)).collect()
        };
        for (key, token) in tokens {
            trust.note_change(token.next_change(now));
            let claimed = if token.subject != *key {
                Err("it is listed under another key".to_owned())
            } else if !issuers.contains(token.issuer.as_str()) {
                Err("no trusted operator has signed it".to_owned())
            } else {
                let known = before.and_then(|before| before.known(key)).filter(|it| it.token.text() == token.text());
                known.map_or_else(|| claims::account(token).map(Arc::new), |known| Ok(known.decoded.clone()))
            };
            match claimed {
                Err(what) => _ = trust.warnings.insert(format!("Account [{key}] cannot be used: {what}")),
                Ok(claimed) => {
                    if !token.is_in_force(now) {
                        let warning =
                            format!("Account [{key}] is not in force: its JWT has expired or is not yet valid");
                        trust.warnings.insert(warning);
                    }
                    let ignored = claims::without_effect(&token.claims);
                    trust.warnings.extend(ignored.map(|field| format!("Account [{key}]: {field} has no effect")));
                    let is_strict = operators.requires_signing_keys(&token.issuer);
                    trust.accounts.insert(key.clone(), TrustedAccount::new(token, &claimed, number(key), is_strict));
                    // Once it has expired, others cannot import from it either.
                    if token.is_in_force(now) {
                        usable.push((token, claimed));
                    }
                }
            }
        }
        let accounts = trust.with_imports(&usable, now);
        (trust, accounts)
    }

    /// The accounts with the imports that they may have.
    fn with_imports(&mut self, usable: &[(&Token<AccountClaims>, Arc<DecodedAccount>)], now: i64) -> Vec<Account> {
        let by_name = exporters::by_name(usable.iter().map(|(_, claimed)| &claimed.account));
        let tokens: HashMap<&str, &Token<AccountClaims>> =
            usable.iter().map(|(token, _)| (token.subject.as_str(), *token)).collect();
        let mut accounts = Vec::with_capacity(usable.len());
        for DecodedAccount { account, activations } in usable.iter().map(|(_, decoded)| &**decoded) {
            let mut places = AcceptedImports::default();
            let (mut imports, mut covers) = (Vec::new(), 0);
            for (import, activation) in account.imports.iter().zip(activations) {
                let exporter = by_name.get(import.account.as_str());
                covers += exporter.map_or(0, |it| it.exports.covering(&import.subject, import.is_stream()).count());
                if covers > COVERS_MAX {
                    let (name, subject) = (&account.name, &import.subject);
                    self.warnings.insert(format!(
                        "Account [{name}] does not get \"{subject}\" and its later imports: too many exports cover them"
                    ));
                    break;
                }
                self.note_change(activation.as_ref().and_then(|activation| activation.next_change(now)));
                let admits = |index: usize, export: &Export| {
                    export.accounts.is_none()
                        || activation.as_ref().is_some_and(|activation| {
                            self.activates(tokens[import.account.as_str()], index, activation, now)
                        })
                };
                match exports::refusal(&by_name, account, import, &mut places, admits) {
                    None => imports.push(import.clone()),
                    Some(refusal) => {
                        let (name, subject, other) = (&account.name, &import.subject, &import.account);
                        let warning =
                            format!("Account [{name}] does not get \"{subject}\" of account [{other}]: {refusal}");
                        self.warnings.insert(warning);
                    }
                }
            }
            accounts.push(Account { imports, ..account.clone() });
        }
        accounts
    }

    /// Whether an activation lets its subject import the exporter's export of this index.
    fn activates(
        &self,
        exporter: &Token<AccountClaims>,
        export: usize,
        activation: &Token<Activation>,
        now: i64,
    ) -> bool {
        let signs = self.accounts.get(&exporter.subject).is_some_and(|account| account.has_signed(activation));
        let revoked =
            exporter.claims.exports.get(export).is_none_or(|export| is_revoked(&export.revocations, activation));
        signs && !revoked && activation.is_in_force(now)
    }

    fn note_change(&mut self, at: Option<i64>) {
        self.next_change = self.next_change.into_iter().chain(at).min();
    }

    /// When something begins or ceases to be in force next, seconds since 1970.
    pub(crate) fn next_change(&self) -> Option<i64> {
        self.next_change
    }

    /// The account of this key, if its users may log in as far as the configuration is concerned.
    pub(crate) fn account(&self, key: &str) -> Option<&TrustedAccount> {
        self.accounts.get(key).filter(|_| self.is_pinned(key))
    }

    fn is_pinned(&self, key: &str) -> bool {
        self.pinned.is_empty() || self.pinned.contains(key)
    }

    /// Where an account can be asked for that is not known, if there is such a place and the account could be used.
    pub(crate) fn resolver_for(&self, key: &str) -> Option<&Arc<WantedAccounts>> {
        self.wanted.as_ref().filter(|_| self.is_pinned(key) && !self.accounts.contains_key(key))
    }

    /// The account of this key, whether or not its users may log in.
    pub(crate) fn known(&self, key: &str) -> Option<&TrustedAccount> {
        self.accounts.get(key)
    }

    /// All accounts.
    pub(crate) fn accounts(&self) -> impl Iterator<Item = &TrustedAccount> {
        self.accounts.values()
    }
}

/// What a scoped signing key gives to its users. They are disconnected when it changes.
#[derive(Debug, PartialEq)]
pub(crate) struct Scope {
    pub(crate) template: UserRules,
    /// A digest of the account's name and tags, if the template uses either. There may be thousands of keys and of tags.
    account: Option<[u8; 32]>,
}

impl Scope {
    fn new(template: &UserRules, account: [u8; 32]) -> Self {
        let lists = [&template.permissions.publish, &template.permissions.subscribe];
        let mut subjects = lists.into_iter().flat_map(|list| list.allow.iter().chain(&list.deny));
        let is_used = subjects.any(|subject| jwt::uses_account(subject));
        Self { template: template.clone(), account: is_used.then_some(account) }
    }
}

impl TrustedAccount {
    fn new(token: &AccountToken, decoded: &Arc<DecodedAccount>, number: AccountNo, is_strict: bool) -> Self {
        let mut signers: HashMap<String, Option<Arc<Scope>>> = HashMap::new();
        let texts = std::iter::once(&token.name).chain(&token.tags);
        let digest =
            texts.fold(Sha256::new(), |hash, text| hash.chain_update(text.len().to_le_bytes()).chain_update(text));
        let digest: [u8; 32] = digest.finalize().into();
        for key in &token.claims.signing_keys {
            match key {
                SigningKey::Plain(key) => signers.insert(key.clone(), None),
                SigningKey::Scoped { key, template, .. } => {
                    signers.insert(key.clone(), Some(Arc::new(Scope::new(template, digest))))
                }
            };
        }
        if !is_strict {
            signers.insert(token.subject.clone(), None);
        }
        let authorization = &token.claims.authorization;
        let callout = (!authorization.auth_users.is_empty()).then(|| AuthCallout {
            issuer: token.subject.clone(),
            account: Some(token.subject.clone()),
            users: authorization.auth_users.clone(),
            xkey: Some(authorization.xkey.clone()).filter(|key| !key.is_empty()),
            allowed_accounts: authorization.allowed_accounts.clone(),
        });
        Self {
            number,
            token: token.clone(),
            signers,
            callout,
            decoded: decoded.clone(),
            default_permissions: decoded
                .account
                .default_permissions
                .as_ref()
                .map(|rules| Arc::new(Permissions::new(rules))),
            refuses_bearers: token.claims.limits.disallow_bearer,
        }
    }

    /// Whether its users may log in at `now`, seconds since 1970.
    pub(crate) fn is_in_force(&self, now: i64) -> bool {
        self.token.is_in_force(now)
    }

    /// Whether its users have to go at `now`, seconds since 1970.
    pub(crate) fn has_expired(&self, now: i64) -> bool {
        self.token.expires.is_some_and(|expires| expires <= now)
    }

    /// Whether it has signed an activation or the answer of its callout. Its own key may, also under a strict operator.
    pub(crate) fn has_signed<C>(&self, token: &Token<C>) -> bool {
        token.issuer == self.token.subject || self.signers.contains_key(&token.issuer)
    }

    /// What a key gives to the users that it signs; `None` if it may sign none.
    pub(crate) fn signer(&self, key: &str) -> Option<&Option<Arc<Scope>>> {
        self.signers.get(key)
    }

    /// Whether what the account has said of this user until now was taken back.
    pub(crate) fn has_revoked(&self, user: &str, issued_at: i64) -> bool {
        revokes(&self.token.claims.revocations, user, issued_at)
    }
}

fn is_revoked<C>(revocations: &HashMap<String, i64>, token: &Token<C>) -> bool {
    revokes(revocations, &token.subject, token.issued_at)
}

fn revokes(revocations: &HashMap<String, i64>, subject: &str, issued_at: i64) -> bool {
    [subject, EVERYBODY].iter().filter_map(|key| revocations.get(*key)).any(|until| issued_at <= *until)
}
