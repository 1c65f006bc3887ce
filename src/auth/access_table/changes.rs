//! Which accounts differ from one table to the next. Only those are made anew.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use super::{AccessTable, AccountFacts, AccountMap, AccountNo};
use crate::auth::accounts::crossings::Crossings;
use crate::config::Options;
use crate::config::access::accounts::Account;
use crate::config::access::exports::Import;
use crate::config::access::operators::AccountToken;
use crate::config::leafnodes::domains;

/// What the configuration or an operator says of an account.
#[derive(Clone, Copy, Default)]
pub(super) struct Description<'a> {
    pub(super) settings: Option<&'a Arc<Account>>,
    pub(super) token: Option<&'a AccountToken>,
}

/// All else on which the facts of an account depend.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Environment {
    system: Option<AccountNo>,
    cluster: Option<String>,
    has_jetstream: bool,
    default_js_domains: HashMap<String, String>,
}

impl Description<'_> {
    fn fits(self, facts: &AccountFacts) -> bool {
        is_same(self.settings, facts.settings.as_ref(), Account::eq)
            && is_same(self.token, facts.token.as_ref(), |one, other| one.text() == other.text())
    }
}

fn is_same<T>(one: Option<&Arc<T>>, other: Option<&Arc<T>>, is_equal: impl Fn(&T, &T) -> bool) -> bool {
    one.map(Arc::as_ptr) == other.map(Arc::as_ptr) || one.zip(other).is_some_and(|(one, other)| is_equal(one, other))
}

fn imports(settings: Option<&Arc<Account>>) -> &[Import] {
    settings.map_or(&[], |account| &account.imports)
}

impl AccessTable {
    /// Whether an account is new, or not what it was in an earlier table.
    pub(crate) fn has_changed(&self, account: AccountNo, before: &Self) -> bool {
        let [now, before] = [self, before].map(|table| table.accounts.get(account).map(Arc::as_ptr));
        now != before
    }

    /// Those accounts, in ascending order and without the retired ones; all if there was no table before.
    pub(crate) fn changed_since(&self, before: Option<&Self>) -> Vec<AccountNo> {
        let all = self.accounts.keys();
        all.filter(|account| before.is_none_or(|before| self.has_changed(*account, before))).collect()
    }

    /// The accounts of an earlier table that are retired now.
    pub(crate) fn retired_since(&self, before: &Self) -> Vec<AccountNo> {
        before.accounts.keys().filter(|account| self.is_retired(*account)).collect()
    }

    /// Whether only the resolver has changed anything since an earlier table.
    pub(crate) fn has_options_of(&self, before: &Self) -> bool {
        (self.reloaded_at..self.version).contains(&before.version)
    }

    /// Makes the accounts what is `described` under their numbers.
    pub(super) fn renew_accounts(&mut self, options: &Options, described: &AccountMap<Description<'_>>) {
        let environment = Environment {
            system: self.system,
            cluster: options.cluster_name().map(str::to_owned),
            has_jetstream: options.jetstream.is_some(),
            default_js_domains: options.default_js_domains.clone().into_iter().collect(),
        };
        let outdated =
            if environment == self.environment { self.outdated(described) } else { described.keys().collect() };
        self.environment = environment;
        let mut crossings = self.crossings_of(&outdated, options, described);
        let services = crossings.values().flat_map(|crossings| crossings.services.values());
        let serving: HashSet<AccountNo> = services.map(|service| service.to).collect();
        for number in outdated {
            let (former, Description { settings, token }) = (self.account(number), described[number]);
            let (is_system, tag) = (self.system == Some(number), token.filter(|token| !token.name.is_empty()));
            self.accounts[number] = Arc::new(AccountFacts {
                name: former.name.clone(),
                name_tag: tag.map_or_else(|| former.name.clone(), |token| token.name.as_str().into()),
                is_system,
                limits: settings.map(|it| it.limits).unwrap_or_default(),
                // Whatever the token of the system account allows.
                storage: settings.and_then(|it| it.storage).filter(|_| !is_system),
                tiers: settings.map(|it| Arc::new(it.tiers.clone())).unwrap_or_default(),
                crossings: crossings.remove(&number),
                serves_others: former.serves_others || is_system || serving.contains(&number),
                connections: former.connections.clone(),
                elsewhere: former.elsewhere.clone(),
                is_count_heard: former.is_count_heard.clone(),
                load: former.load.clone(),
                settings: settings.cloned(),
                token: token.cloned(),
            });
        }
    }

    fn exporter_of(&self, import: &Import) -> Option<AccountNo> {
        self.account_named(import.account.as_bytes())
    }

    /// The accounts that are described otherwise, and those at the other end of their imports and exports that have to follow.
    fn outdated(&self, described: &AccountMap<Description<'_>>) -> BTreeSet<AccountNo> {
        let (mut outdated, mut other_exports) = (BTreeSet::new(), HashSet::new());
        let all = self.accounts.iter().zip(described.values());
        for ((number, facts), now) in all.filter(|((_, facts), now)| !now.fits(facts)) {
            outdated.insert(number);
            let both = [facts.settings.as_ref(), now.settings];
            let [old, new] = both.map(imports);
            for import in (old != new).then(|| old.iter().chain(new)).into_iter().flatten() {
                // An exporter lists who imports its streams. Of services it knows only that somebody does.
                outdated.extend(
                    self.exporter_of(import).filter(|it| import.is_stream() || !self.account(*it).serves_others),
                );
            }
            let [old, new] = both.map(|settings| settings.map_or(&[][..], |account| &account.exports));
            other_exports.extend((old != new).then_some(&*facts.name));
        }
        if !other_exports.is_empty() {
            let follows = |number: &AccountNo| {
                imports(described[*number].settings).iter().any(|it| other_exports.contains(&*it.account))
            };
            outdated.extend(described.keys().filter(follows));
        }
        outdated
    }

    /// The crossings of some accounts. Those of others in the result are incomplete.
    fn crossings_of(
        &self,
        wanted: &BTreeSet<AccountNo>,
        options: &Options,
        described: &AccountMap<Description<'_>>,
    ) -> HashMap<AccountNo, Crossings> {
        let mut involved = wanted.clone();
        for number in wanted {
            involved.extend(imports(described[*number].settings).iter().filter_map(|it| self.exporter_of(it)));
            let exported = self.account(*number).crossings.iter().flat_map(|crossings| crossings.streams.values());
            involved.extend(exported.map(|stream| stream.to));
        }
        let mapped = |number: AccountNo| Some((number, domains::with_mappings(options, described[number].settings?)));
        let involved = Vec::from_iter(involved.into_iter().filter_map(mapped));
        Crossings::of_all(&involved, options.cluster_name())
    }
}

#[cfg(test)]
mod tests {
    use nkeys::KeyPair;
    use serde_json::{Value, json};

    use super::*;
    use crate::auth::accounts::trust::AccountTokens;
    use crate::config::access::resolver::{Directory, Kind, Resolver, TIMEOUT};
    use crate::wire::jwt::Token;

    /// Under an operator, with some keys of accounts.
    fn setting() -> (Options, [String; 5]) {
        let mut options = Options::default();
        let directory = Directory { path: "jwts".into(), kind: Kind::Cache { ttl: None }, limit: 1, timeout: TIMEOUT };
        options.access.operators.resolver = Some(Resolver::Directory(directory));
        options.access.operators.trusted_keys = vec!["O".to_owned()];
        (options, [(); 5].map(|()| KeyPair::new_account().public_key()))
    }

    fn token(key: &str, mut claims: Value, connections: u8) -> Token<crate::wire::jwt::claims::Account> {
        claims["limits"] = json!({"imports": -1, "exports": -1, "wildcards": true, "conn": connections});
        let text = crate::wire::jwt::encode(&KeyPair::new_operator(), json!({"sub": key, "nats": claims}));
        let mut token = Token::decode(&text).unwrap();
        token.issuer = "O".to_owned();
        token
    }

    fn claims(exports: &[Value], imports: &[Value]) -> Value {
        json!({"type": "account", "version": 2, "exports": exports, "imports": imports})
    }

    /// All that a table says of its accounts, without their numbers.
    fn summary(table: &AccessTable) -> BTreeSet<String> {
        let (mut lines, name) = (BTreeSet::new(), |number| &table.account(number).name);
        for AccountFacts { name: own, limits, settings, crossings, .. } in table.present().map(|(_, facts)| facts) {
            lines.insert(format!("{own} {limits:?} {settings:?}"));
            let Some(Crossings { streams, services, stream_imports, .. }) = crossings else { continue };
            assert!(services.values().all(|it| table.account(it.to).serves_others));
            lines.extend(
                services.values().map(|it| format!("{own} asks {} {} {:?}", name(it.to), it.exported, it.response)),
            );
            lines.extend(
                streams.values().map(|it| format!("{own} gives {} {:?}", name(it.to), it.import.upstream(b">"))),
            );
            lines.extend(
                stream_imports.iter().map(|it| format!("{own} takes {} {:?}", name(it.from), it.upstream(b">"))),
            );
        }
        lines
    }

    #[test]
    fn pushes_and_reloads_lead_to_the_table_that_a_start_makes() {
        let ((options, keys), mut rng) = (setting(), fastrand::Rng::with_seed(1));
        let (mut table, mut tokens, mut lines_max) = (AccessTable::new(&options), AccountTokens::new(), 0);
        for _ in 0..1000 {
            let (mut exports, mut imports) = (Vec::new(), Vec::new());
            for (subject, kind) in [("a", "stream"), ("b", "stream"), ("c", "service")] {
                let response = if kind == "service" { ["Singleton", "Stream"][rng.usize(..2)] } else { "" };
                exports.extend(
                    (rng.u8(..4) > 0).then(|| json!({"subject": subject, "type": kind, "response_type": response})),
                );
                imports.extend(
                    keys.get(rng.usize(..8)).map(|key| json!({"subject": subject, "type": kind, "account": key})),
                );
            }
            let key = &*keys[rng.usize(..keys.len())];
            let mut pushed = token(key, claims(&exports, &imports), rng.u8(..2));
            pushed.expires = (rng.u8(..8) == 0).then_some(1);
            match rng.u8(..8) {
                0 => _ = tokens.remove(key),
                1 => table = table.successor(&options),
                _ => _ = tokens.insert(key.into(), Arc::new(pushed)),
            }
            if rng.bool() {
                table = table.with_accounts(&options, Arc::new(tokens.clone()));
                let expected = summary(&AccessTable::new(&options).with_accounts(&options, Arc::new(tokens.clone())));
                assert_eq!(summary(&table), expected);
                lines_max = expected.len().max(lines_max);
            }
        }
        assert!(lines_max > 15, "the accounts share too little");
    }

    #[test]
    fn other_accounts_stay_as_they_are() {
        let (options, keys) = setting();
        let service = [json!({"subject": "s", "type": "service", "account": keys[0]})];
        let account = |nth: usize, connections| {
            let claims = if nth == 0 { claims(&service, &[]) } else { claims(&[], &service) };
            (keys[nth].as_str().into(), Arc::new(token(&keys[nth], claims, connections)))
        };
        let mut tokens = AccountTokens::from_iter((0..4).map(|nth| account(nth, 1)));
        let mut before = AccessTable::new(&options).with_accounts(&options, Arc::new(tokens.clone()));
        assert_eq!(before.successor(&options).changed_since(Some(&before)), []);
        for nth in [0, 1, 4] {
            tokens.extend([account(nth, 2)]);
            let table = before.with_accounts(&options, Arc::new(tokens.clone()));
            assert_eq!(table.changed_since(Some(&before)), [table.account_named(keys[nth].as_bytes()).unwrap()]);
            before = table;
        }
    }
}
