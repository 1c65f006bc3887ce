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
use crate::config::access::exporters::{self, Exporters};
use crate::config::access::exports::{self, AcceptedImports, Export};
use crate::config::access::operators::AccountToken;
use crate::wire::jwt::claims::{Activation, SigningKey, UserRules};
use crate::wire::jwt::{self, Token};

/// Stands for all users or accounts in a list of revocations.
const EVERYBODY: &str = "*";

/// Pairs of an import and an export that covers it, for one account. There is one for each import, unless wildcards of
/// exports overlap; then there can be millions, and each change of the account or its exporters looks at them all.
const COVERS_MAX: usize = 50_000;
/// Seconds by which clocks may differ. An `iat` that is further in the future says nothing of the order of two JWTs.
pub(crate) const CLOCK_SKEW: i64 = 60;

/// The JWTs of accounts, by public key.
pub(crate) type AccountTokens = BTreeMap<Arc<str>, AccountToken>;

/// The accounts of a resolver that finds them while the server runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resolved {
    /// With the resolver `MEMORY`, only what has just been pushed.
    pub(crate) tokens: Arc<AccountTokens>,
    /// What that resolver was last configured with.
    preload: Arc<AccountTokens>,
    /// The same for all tables of a server.
    pub(crate) wanted: Arc<WantedAccounts>,
}

impl Resolved {
    /// The accounts of the resolver `MEMORY`. A push holds until `resolver_preload` gets a later JWT for its account, so that
    /// a reload undoes no revocation.
    pub(crate) fn in_memory(&mut self, access: &Access, before: Option<&Trust>, now: i64) -> AccountTokens {
        let preload = access.operators.preload.iter().map(|(key, token)| (key.as_str().into(), token.clone()));
        let former = std::mem::replace(&mut self.preload, Arc::new(preload.collect()));
        let (pushed, mut tokens) = (std::mem::take(&mut self.tokens), AccountTokens::clone(&self.preload));
        for (key, token) in &mut tokens {
            let latest = pushed.get(key).or_else(|| Some(&before?.known(key)?.token));
            let Some((push, former)) = latest.zip(former.get(key)) else { continue };
            if push.text() == former.text() || push.text() == token.text() {
                continue;
            }
            // A push from a clock that is far ahead must not keep the configuration out.
            let is_outdated = token.issued_at < push.issued_at && push.issued_at <= now + CLOCK_SKEW;
            if token.text() == former.text() {
                token.clone_from(push);
            } else if is_outdated {
                tracing::warn!(
                    "Account [{key}] of resolver_preload: a pushed JWT that was issued later stays in force; \
                     update or remove that entry"
                );
                token.clone_from(push);
            } else if token.issued_at <= push.issued_at {
                tracing::warn!(
                    "Account [{key}] of resolver_preload replaces a pushed JWT that was issued no earlier; \
                     remove that entry to keep what is pushed"
                );
            }
        }
        tokens
    }
}

/// Whose users may log in.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trust {
    accounts: BTreeMap<Arc<str>, Arc<TrustedAccount>>,
    /// The accounts that others import from, and some that they did. Only their changes concern others.
    exporters: Arc<HashSet<String>>,
    /// The only accounts whose users may log in, the system account among them; all if empty.
    pinned: HashSet<String>,
    /// The user JWT of clients that have none.
    pub(crate) sentinel: Option<Secret>,
    /// For each account that has such a moment: when its JWT or one of its activations begins or ceases to be in force.
    next_changes: BTreeMap<Arc<str>, i64>,
    /// Where other accounts can be asked for.
    wanted: Option<Arc<WantedAccounts>>,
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
    /// With the imports that it may have; `None` while it is not in force.
    pub(crate) settings: Option<Arc<Account>>,
    /// What was left out, and why.
    warnings: BTreeSet<String>,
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
    /// That of a configuration, still without accounts.
    pub(crate) fn new(access: &Access, wanted: &Arc<WantedAccounts>) -> Self {
        let operators = &access.operators;
        let mut pinned: HashSet<String> = operators.pinned_accounts.iter().cloned().collect();
        if !pinned.is_empty() {
            pinned.extend(access.system_account().map(str::to_owned));
        }
        let wanted = operators.resolves_later().then(|| wanted.clone());
        Self { pinned, sentinel: operators.default_sentinel.clone(), wanted, ..Self::default() }
    }

    /// Has these accounts from `now` on, seconds since 1970, and logs what is newly wrong with them. What `before` has decoded
    /// is not decoded again. `number` gives the number of an account by its name.
    pub(crate) fn update(
        &mut self,
        access: &Access,
        tokens: &AccountTokens,
        before: Option<&Self>,
        now: i64,
        mut number: impl FnMut(&str) -> AccountNo,
    ) {
        let operators = &access.operators;
        let issuers: HashSet<&str> = operators.keys().collect();
        let mut renewed = Vec::new();
        let exporter_count = self.exporters.len();
        for key in self.with_importers(self.outdated(tokens, now)) {
            self.next_changes.remove(&key);
            let (former, Some(token)) = (self.accounts.remove(&key), tokens.get(&key)) else { continue };
            let decoded = if *token.subject != *key {
                Err("it is listed under another key".to_owned())
            } else if !issuers.contains(token.issuer.as_str()) {
                Err("no trusted operator has signed it".to_owned())
            } else {
                let known = before.and_then(|before| before.known(&key)).filter(|it| it.token.text() == token.text());
                known.map_or_else(|| decode(access, token), |known| Ok(known.decoded.clone()))
            };
            let decoded = decoded.inspect_err(|what| {
                tracing::warn!(
                    "Account [{key}] cannot be used: {what}; its users cannot log in; give it a corrected JWT"
                )
            });
            let Ok(decoded) = decoded else { continue };
            let of_activations = decoded.activations.iter().flatten().filter_map(|it| it.next_change(now));
            self.next_changes.extend(of_activations.chain(token.next_change(now)).min().map(|at| (key.clone(), at)));
            let account =
                TrustedAccount::new(token, &decoded, number(&key), operators.requires_signing_keys(&token.issuer));
            for exporter in account.exporters() {
                if !self.exporters.contains(exporter) {
                    Arc::make_mut(&mut self.exporters).insert(exporter.to_owned());
                }
            }
            self.accounts.insert(key.clone(), Arc::new(account));
            renewed.push((key, former));
        }
        // Each time that their number has doubled, those go from which nobody imports any more.
        if self.exporters.len().next_power_of_two() > exporter_count.next_power_of_two() {
            self.exporters = Arc::new(self.accounts().flat_map(TrustedAccount::exporters).map(str::to_owned).collect());
        }
        let exporters = self.exporters_behind(renewed.iter().map(|(key, _)| &**key), now);
        let verdicts = Vec::from_iter(renewed.iter().map(|(key, _)| self.judge(&self.accounts[key], &exporters, now)));
        drop(exporters);
        for ((key, former), (settings, warnings)) in renewed.into_iter().zip(verdicts) {
            let is_new = |warning: &&String| former.as_ref().is_none_or(|former| !former.warnings.contains(*warning));
            warnings.iter().filter(is_new).for_each(|warning| tracing::warn!("{warning}"));
            let account = self.accounts.get_mut(&key).and_then(Arc::get_mut).expect("it was just made");
            (account.settings, account.warnings) = (settings, warnings);
        }
    }

    /// The accounts that have come or gone, have another JWT, or whose time has come.
    fn outdated(&self, tokens: &AccountTokens, now: i64) -> Vec<Arc<str>> {
        let due = self.next_changes.iter().filter(|(_, at)| **at <= now);
        let (mut keys, mut known) = (Vec::from_iter(due.map(|(key, _)| key.clone())), self.accounts.iter().peekable());
        for (key, token) in tokens {
            keys.extend(std::iter::from_fn(|| known.next_if(|(gone, _)| *gone < key)).map(|(gone, _)| gone.clone()));
            if known.next_if(|(same, _)| *same == key).is_none_or(|(_, it)| !Arc::ptr_eq(&it.token, token)) {
                keys.push(key.clone());
            }
        }
        keys.extend(known.map(|(gone, _)| gone.clone()));
        keys
    }

    /// Adds all that import from these, also by way of others: a cycle may have closed or opened.
    fn with_importers(&self, mut open: Vec<Arc<str>>) -> BTreeSet<Arc<str>> {
        let (mut importers, mut all) = (HashMap::<&str, Vec<_>>::new(), BTreeSet::new());
        if open.iter().any(|key| self.exporters.contains(&**key)) {
            for (key, account) in &self.accounts {
                account.exporters().for_each(|exporter| importers.entry(exporter).or_default().push(key));
            }
        }
        while let Some(key) = open.pop() {
            open.extend(importers.remove(&*key).into_iter().flatten().cloned());
            all.insert(key);
        }
        all
    }

    /// These accounts and all that their imports lead to. Nobody can import from one that is not in force.
    fn exporters_behind<'a>(&'a self, keys: impl Iterator<Item = &'a str>, now: i64) -> Exporters<'a> {
        let (mut open, mut found) = (Vec::from_iter(keys), HashMap::new());
        while let Some(key) = open.pop() {
            if let Some(account) = self.known(key).filter(|account| account.is_in_force(now))
                && found.insert(key, &*account.decoded.account).is_none()
            {
                open.extend(account.exporters());
            }
        }
        exporters::by_name(found.into_values())
    }

    /// The [settings](TrustedAccount::settings) of an account, and the warnings about it.
    fn judge(
        &self,
        trusted: &TrustedAccount,
        by_name: &Exporters<'_>,
        now: i64,
    ) -> (Option<Arc<Account>>, BTreeSet<String>) {
        let DecodedAccount { account, activations, omissions } = &*trusted.decoded;
        let (name, ignored) = (&account.name, claims::without_effect(&trusted.token.claims));
        let mut warnings = BTreeSet::from_iter(ignored.map(|field| format!("Account [{name}]: {field} has no effect")));
        if let (Some(first), count) = (omissions.first(), omissions.len()) {
            warnings.insert(format!("Account [{name}]: {count} mappings or imports are left out, the first for {first:?}; push a corrected JWT"));
        }
        if !trusted.is_in_force(now) {
            warnings.insert(format!("Account [{name}] is not in force: its JWT has expired or is not yet valid"));
            return (None, warnings);
        }
        let (mut places, mut imports, mut covers) = (AcceptedImports::default(), Vec::new(), 0);
        for (import, activation) in account.imports.iter().zip(activations) {
            let (subject, other) = (&import.subject, import.account.as_str());
            covers += by_name.get(other).map_or(0, |it| it.exports.covering(subject, import.is_stream()).count());
            if covers > COVERS_MAX {
                warnings.insert(format!(
                    "Account [{name}] does not get \"{subject}\" and its later imports: too many exports cover them"
                ));
                break;
            }
            let admits = |index: usize, export: &Export| {
                export.accounts.is_none()
                    || activation.as_ref().is_some_and(|it| self.accounts[other].activates(index, it, now))
            };
            match exports::refusal(by_name, account, import, &mut places, admits) {
                None => imports.push(import.clone()),
                Some(why) => {
                    warnings.insert(format!("Account [{name}] does not get \"{subject}\" of account [{other}]: {why}"));
                }
            }
        }
        let has_all = imports.len() == account.imports.len();
        (
            Some(if has_all { account.clone() } else { Arc::new(Account { imports, ..Account::clone(account) }) }),
            warnings,
        )
    }

    /// When something begins or ceases to be in force next, seconds since 1970.
    pub(crate) fn next_change(&self) -> Option<i64> {
        self.next_changes.values().min().copied()
    }

    /// The account of this key, if its users may log in as far as the configuration is concerned.
    pub(crate) fn account(&self, key: &str) -> Option<&TrustedAccount> {
        self.known(key).filter(|_| self.is_pinned(key))
    }

    fn is_pinned(&self, key: &str) -> bool {
        self.pinned.is_empty() || self.pinned.contains(key)
    }

    /// Where an account can be asked for that is not known, if there is such a place and the account could be used.
    pub(crate) fn resolver_for(&self, key: &str) -> Option<&Arc<WantedAccounts>> {
        self.wanted.as_ref().filter(|_| self.is_pinned(key) && !self.accounts.contains_key(key))
    }

    /// See [`WantedAccounts::is_loading`]. Never without a resolver that runs.
    pub(crate) fn is_loading(&self) -> bool {
        self.wanted.as_ref().is_some_and(|wanted| wanted.is_loading())
    }

    /// The account of this key, whether or not its users may log in.
    pub(crate) fn known(&self, key: &str) -> Option<&TrustedAccount> {
        self.accounts.get(key).map(AsRef::as_ref)
    }

    /// All accounts.
    pub(crate) fn accounts(&self) -> impl Iterator<Item = &TrustedAccount> {
        self.accounts.values().map(AsRef::as_ref)
    }
}

/// What a scoped signing key gives to its users. They are disconnected when it changes.
#[derive(Debug, PartialEq)]
pub(crate) struct Scope {
    pub(crate) template: UserRules,
    /// Digests of the account's name and tags, as far as the template uses them. There may be thousands of keys and of tags.
    account: Vec<Option<[u8; 32]>>,
}

impl Scope {
    fn new(template: &UserRules, digests: &HashMap<Option<&str>, Sha256>) -> Self {
        let lists = [&template.permissions.publish, &template.permissions.subscribe];
        let subjects = lists.into_iter().flat_map(|list| list.allow.iter().chain(&list.deny));
        let digest = |input: Option<String>| digests.get(&input.as_deref()).map(|hash| hash.clone().finalize().into());
        Self {
            template: template.clone(),
            account: subjects.flat_map(|it| jwt::account_inputs(it)).map(digest).collect(),
        }
    }
}

impl TrustedAccount {
    fn new(token: &AccountToken, decoded: &Arc<DecodedAccount>, number: AccountNo, is_strict: bool) -> Self {
        let mut signers: HashMap<String, Option<Arc<Scope>>> = HashMap::new();
        let mut digests = HashMap::<_, Sha256>::new();
        for (input, text) in token.tags.iter().map(|tag| (tag.split(':').next(), tag)).chain([(None, &token.name)]) {
            digests.entry(input).or_default().update([&text.len().to_le_bytes(), text.as_bytes()].concat());
        }
        for key in &token.claims.signing_keys {
            match key {
                SigningKey::Plain(key) => signers.insert(key.clone(), None),
                SigningKey::Scoped { key, template, .. } => {
                    signers.insert(key.clone(), Some(Arc::new(Scope::new(template, &digests))))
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
            settings: None,
            warnings: BTreeSet::new(),
            default_permissions: decoded.account.default_permissions.as_ref().map(Permissions::new).map(Arc::new),
            refuses_bearers: token.claims.limits.disallow_bearer,
        }
    }

    /// The keys of the accounts from which it would import.
    fn exporters(&self) -> impl Iterator<Item = &str> {
        self.decoded.account.imports.iter().map(|import| import.account.as_str())
    }

    /// Whether an activation lets its subject import the export of this index.
    fn activates(&self, export: usize, activation: &Token<Activation>, now: i64) -> bool {
        let export = self.token.claims.exports.get(export);
        let revoked = export.is_none_or(|it| revokes(&it.revocations, &activation.subject, activation.issued_at));
        self.has_signed(activation) && !revoked && activation.is_in_force(now)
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

fn decode(access: &Access, token: &AccountToken) -> Result<Arc<DecodedAccount>, String> {
    let mut decoded = claims::account(token)?;
    if !access.no_system_account && access.system_account() == Some(&*token.subject) {
        decoded.add_system_exports();
    }
    Ok(Arc::new(decoded))
}

fn revokes(revocations: &HashMap<String, i64>, subject: &str, issued_at: i64) -> bool {
    [subject, EVERYBODY].iter().filter_map(|key| revocations.get(*key)).any(|until| issued_at <= *until)
}
