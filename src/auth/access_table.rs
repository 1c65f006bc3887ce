//! Everybody who may connect, and the accounts they belong to.
//!
//! An [`AccessTable`] is made of the configuration and never changes; all shards share it. Accounts are numbered: the
//! number is what connections, interest and messages between shards carry. When the configuration is read again a new
//! table [follows](AccessTable::successor), in which accounts keep their numbers. An account that has not changed keeps its
//! [`AccountFacts`] too, so that shards and services attend only to [the others](AccessTable::changed_since).
//!
//! An account that is gone stays in the tables, without users and rights, while anything [holds](AccountHold) it. The next
//! table after that *retires* it, and all free what they had for it. No number is ever given again, since messages may still
//! carry it: a retired one means an account in which nobody is, and the same name comes back under a new one.

mod changes;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use self::changes::{Description, Environment};
use super::accounts::crossings::{Crossings, ServiceCrossing};
use super::accounts::load::AccountLoad;
use super::accounts::map::AccountMap;
use super::accounts::mapping::Mappings;
use super::accounts::trust::{AccountTokens, Resolved, Trust};
use super::accounts::wanted::WantedAccounts;
use super::callout::Callouts;
use super::grant::{Grant, Reason};
use super::leafnodes::LeafnodeAccess;
use super::pins::Pins;
use super::proxies::Proxies;
use super::rights::permissions::Permissions;
use crate::config::access::accounts::{Account, AccountLimits};
use crate::config::access::authorization::{ConnectionType, Identity, User as ConfiguredUser};
use crate::config::access::operators::AccountToken;
use crate::config::access::permissions as config;
use crate::config::jetstream::{StorageLimits, Tiers};
use crate::config::listeners::websocket::ListenerAuthorization;
use crate::config::{DEFAULT_ACCOUNT, Options, Secret};
use crate::wire::connect::Connect;
use crate::wire::jwt::{moment, unix_seconds};
use crate::wire::tls::{Subject, SubjectKey, TlsOptions};

/// An account, by its number in the [`AccessTable`]: what connections, interest and messages between shards carry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AccountNo(pub(crate) u32);

impl AccountNo {
    /// [`DEFAULT_ACCOUNT`] in every table.
    pub const DEFAULT: Self = Self(0);
}

/// While this lives, an account that is gone is not retired, and so comes back under the same number. The memory that is
/// charged for its streams has the same effect, and so has each table in which it is present: nobody misses that it has gone.
#[derive(Debug, Default)]
pub(crate) struct AccountHold {
    _load: Option<Arc<AccountLoad>>,
}

/// Users, accounts, and how clients identify themselves.
#[derive(Debug, Default)]
pub struct AccessTable {
    /// How many came before this one.
    version: u64,
    /// The version of the last table that was made for other options, or another time.
    reloaded_at: u64,
    accounts: AccountMap<Arc<AccountFacts>>,
    /// Above all that were ever given.
    next_number: u32,
    numbers: Arc<HashMap<Arc<[u8]>, AccountNo>>,
    environment: Environment,
    system: Option<AccountNo>,
    pub(super) users: HashMap<String, Arc<User>>,
    pub(super) nkeys: HashMap<String, Arc<User>>,
    /// Credentials for the listener for clients.
    clients: LoginPolicy,
    /// Credentials for the listener for WebSocket.
    websocket: LoginPolicy,
    mqtt: LoginPolicy,
    pub(super) leafnodes: LeafnodeAccess,
    pub(super) pins: Pins,
    pub(super) proxies: Proxies,
    /// The kinds of connections on which a certificate can select one of `users`.
    mapping_kinds: Vec<ConnectionType>,
    /// Accounts whose users have tokens. If there is this, nobody else may log in.
    pub(super) trust: Option<Arc<Trust>>,
    resolved: Resolved,
    pub(super) callouts: Callouts,
}

/// The credentials that one listener accepts.
#[derive(Clone, Debug, Default)]
pub(super) struct LoginPolicy {
    /// Credentials that all clients share, where there are no users.
    pub(super) shared: Option<Arc<SharedSecret>>,
    /// Where certificates say who a client is.
    pub(super) by_subject: Option<NamedBySubject>,
    /// The user of clients without credentials.
    pub(super) no_auth_user: Option<Arc<User>>,
}

/// Names of users that are distinguished names, by what those with the same parts have in common.
pub(super) type NamedBySubject = HashMap<SubjectKey, Vec<(Subject, String)>>;

/// Settings and counts of an account.
#[derive(Debug, Default)]
pub(crate) struct AccountFacts {
    /// Its name; the public nkey of one that an operator vouches for.
    pub(crate) name: Arc<str>,
    /// Its name for people.
    pub(crate) name_tag: Arc<str>,
    /// Events of the server belong here.
    pub(crate) is_system: bool,
    /// Limits of its clients.
    pub(crate) limits: AccountLimits,
    /// What it may store; `None` if it may have no streams.
    pub(crate) storage: Option<StorageLimits>,
    /// The same by the number of replicas, where it depends on that.
    pub(crate) tiers: Arc<Tiers>,
    /// Where messages of its clients go beside the account itself.
    pub(crate) crossings: Option<Crossings>,
    /// Other accounts import a service of it, or have done so: answers may still be owed to them.
    serves_others: bool,
    /// Clients that have logged in, on all shards, whichever table those have.
    connections: Arc<AtomicUsize>,
    /// Its clients and its leafnodes on other servers, as those have told.
    elsewhere: Arc<[AtomicUsize; 2]>,
    /// Somebody listened to its counts when its last connection came or went.
    pub(crate) is_count_heard: Arc<AtomicBool>,
    pub(crate) load: Arc<AccountLoad>,
    /// What all that was made of; `None` if nothing in force describes it.
    pub(crate) settings: Option<Arc<Account>>,
    token: Option<AccountToken>,
}

/// Connections of an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attendance {
    pub(crate) clients: usize,
    pub(crate) leafnodes: usize,
}

/// A user of the configuration.
#[derive(Debug)]
pub(super) struct User {
    pub(super) identity: Identity,
    pub(super) account: AccountNo,
    pub(super) permissions: Option<Arc<Permissions>>,
    pub(super) proxy_required: bool,
    /// All if empty.
    kinds: Vec<ConnectionType>,
}

/// Credentials that all clients share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SharedSecret {
    User(String, Secret),
    Token(Secret),
}

impl SharedSecret {
    /// The token, if there is one, else the user.
    fn of(token: &Option<Secret>, user: &Option<String>, password: &Option<Secret>) -> Option<Arc<Self>> {
        let password = || password.clone().unwrap_or_else(|| Secret::new(""));
        let of_user = || user.clone().map(|user| Self::User(user, password()));
        token.clone().map(Self::Token).or_else(of_user).map(Arc::new)
    }
}

impl AccessTable {
    /// The table of a configuration.
    #[must_use]
    pub fn new(options: &Options) -> Self {
        Self::after(&Self::empty(0), 0, options, None)
    }

    /// The table that follows this one when the configuration has been read again.
    #[must_use]
    pub(crate) fn successor(&self, options: &Options) -> Self {
        Self::after(self, self.version + 1, options, None)
    }

    /// The table that follows this one under the same options, when the resolver has these accounts.
    #[must_use]
    pub(crate) fn with_accounts(&self, options: &Options, tokens: Arc<AccountTokens>) -> Self {
        Self::after(self, self.version + 1, options, Some(tokens))
    }

    /// A table without accounts and users.
    pub(super) fn empty(version: u64) -> Self {
        Self { version, reloaded_at: version, ..Self::default() }
    }

    /// A table in which the accounts of `before` keep their numbers and counts. With other `tokens`, the options are the same.
    fn after(before: &Self, version: u64, options: &Options, tokens: Option<Arc<AccountTokens>>) -> Self {
        let access = &options.access;
        let mut table = Self {
            accounts: before.accounts.clone(),
            next_number: before.next_number,
            numbers: before.numbers.clone(),
            environment: before.environment.clone(),
            resolved: before.resolved.clone(),
            callouts: before.callouts.successor(),
            ..Self::empty(version)
        };
        if let Some(tokens) = tokens {
            (table.resolved.tokens, table.reloaded_at) = (tokens, before.reloaded_at);
        }
        table.retire_accounts();
        let default = table.number(DEFAULT_ACCOUNT);
        debug_assert_eq!(default, AccountNo::DEFAULT, "it is the first of the first table");
        table.add_users(default, &access.users, access.default_permissions.as_ref());
        let trust = access.operators.are_asked().then(|| table.trust_after(before, options));
        // Where there are no others, the default account is the one with the streams.
        let is_system = |account: &Account| account.name == access.system_account_name();
        let storage = (trust.is_none() && access.accounts.iter().all(is_system)).then(StorageLimits::default);
        let (name, mappings) = (DEFAULT_ACCOUNT.to_owned(), access.mappings.clone());
        let mut configured = vec![(default, Arc::new(Account { name, mappings, storage, ..Account::default() }))];
        for account in access.accounts.iter().filter(|_| trust.is_none()) {
            let number = table.number(&account.name);
            table.add_users(number, &account.users, account.default_permissions.as_ref());
            configured.push((number, Arc::new(Account { users: Vec::new(), ..account.clone() })));
        }
        table.system = (!access.no_system_account).then(|| table.number(access.system_account_name()));
        let mut described = table.accounts.with_defaults::<Description<'_>>();
        configured.iter().for_each(|(number, account)| described[*number].settings = Some(account));
        for it in trust.iter().flat_map(Trust::accounts) {
            described[it.number] = Description { settings: it.settings.as_ref(), token: Some(&it.token) };
        }
        table.renew_accounts(options, &described);
        table.trust = trust.map(Arc::new);
        table.add_callouts(access);
        [table.clients, table.websocket, table.mqtt] = table.login_policies(options);
        table.admit_leafnodes(options);
        table.pins = Pins::new(options);
        table.proxies = Proxies::new(access);
        table.mapping_kinds = mapping_kinds(options);
        table
    }

    /// The login policies for clients, WebSocket and MQTT. Each of the other listeners asks for what all clients are asked for,
    /// unless it has credentials or a user for those without them; certificates name users where its own TLS says so.
    fn login_policies(&self, options: &Options) -> [LoginPolicy; 3] {
        let user = |name: &Option<String>| name.as_ref().and_then(|name| self.user_or_nkey(name)).cloned();
        let shared = SharedSecret::of(&options.auth_token, &options.user, &options.pass);
        let is_open = shared.is_none() && options.access.has_only_system_account();
        let clients = LoginPolicy {
            shared,
            by_subject: self.by_subject(options.tls.as_ref()),
            no_auth_user: if is_open { Some(Arc::new(User::anybody())) } else { user(&options.access.no_auth_user) },
        };
        let of_listener = |asked: &ListenerAuthorization, no_auth_user: &Option<String>, tls: &Option<TlsOptions>| {
            let (shared, by_subject) =
                (SharedSecret::of(&asked.token, &asked.user, &asked.pass), self.by_subject(tls.as_ref()));
            match shared.is_some() || no_auth_user.is_some() {
                true => LoginPolicy { shared, by_subject, no_auth_user: user(no_auth_user) },
                false => LoginPolicy { by_subject, ..clients.clone() },
            }
        };
        let websocket = options.websocket.as_ref().map(|it| of_listener(&it.authorization, &it.no_auth_user, &it.tls));
        let mqtt = options.mqtt.as_ref().map(|it| of_listener(&it.authorization, &it.no_auth_user, &it.tls));
        [None, websocket, mqtt].map(|policy| policy.unwrap_or_else(|| clients.clone()))
    }

    /// A CONNECT of MQTT has only a password, which may be meant as a token or as the JWT of a user.
    pub(crate) fn place_password(&self, kind: ConnectionType, connect: &mut Connect) {
        if self.trust.is_some() {
            connect.jwt = connect.pass.take();
        } else if let Some(SharedSecret::Token(_)) = self.login_policy(kind).shared.as_deref() {
            (connect.auth_token, connect.user) = (connect.pass.take(), None);
        }
    }

    /// What a `no_auth_user` names.
    pub(super) fn user_or_nkey(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(name).or(self.nkeys.get(name))
    }

    /// Users named after distinguished names, where TLS lets certificates name users.
    pub(super) fn by_subject(&self, tls: Option<&TlsOptions>) -> Option<NamedBySubject> {
        tls.filter(|tls| tls.verify_and_map)?;
        let mut named = NamedBySubject::new();
        for name in self.users.keys() {
            if let Some(subject) = Subject::parse(name)
                && let Some(key) = subject.key()
            {
                named.entry(key).or_default().push((subject, name.clone()));
            }
        }
        Some(named)
    }

    pub(super) fn login_policy(&self, kind: ConnectionType) -> &LoginPolicy {
        match kind {
            ConnectionType::Websocket => &self.websocket,
            ConnectionType::Mqtt | ConnectionType::MqttWs => &self.mqtt,
            ConnectionType::Leafnode => &self.leafnodes.login_policy,
            ConnectionType::LeafnodeWs => &self.leafnodes.websocket_policy,
            _ => &self.clients,
        }
    }

    /// Whether a connection may select `user` by its CONNECT instead of by a certificate. A user without a password
    /// that any listener maps certificates to has no other proof, so its name counts nowhere, except where it is the
    /// `no_auth_user` anyway.
    pub(super) fn accepts_by_name(&self, user: &Arc<User>, kind: ConnectionType) -> bool {
        let Identity::Password { password, .. } = &user.identity else { return true };
        let login_policy = self.login_policy(kind);
        let needs_certificate = password.as_ref().is_none_or(|password| password.expose().is_empty())
            && self.mapping_kinds.iter().any(|kind| user.may_use(*kind));
        let is_default = login_policy.no_auth_user.as_ref().is_some_and(|default| Arc::ptr_eq(default, user));
        login_policy.by_subject.is_none() && (!needs_certificate || is_default)
    }

    /// The number of an account, a new one if it is not known.
    fn number(&mut self, name: &str) -> AccountNo {
        self.account_named(name.as_bytes()).unwrap_or_else(|| {
            let number = (self.next_number..u32::MAX).map(AccountNo).find(|it| self.accounts.has_hint_for(*it));
            let (number, facts) = (number.expect("no server loads billions of accounts"), AccountFacts::new(name));
            self.next_number = number.0 + 1;
            Arc::make_mut(&mut self.numbers).insert(facts.name.clone().into(), number);
            self.accounts.insert(number, Arc::new(facts));
            number
        })
    }

    /// Leaves out the accounts that were gone in the table before, and that nothing holds.
    fn retire_accounts(&mut self) {
        self.accounts.retain(|_, facts| {
            let stays = facts.is_present() || Arc::strong_count(&facts.load) > 1;
            if !stays {
                Arc::make_mut(&mut self.numbers).remove(facts.name.as_bytes());
            }
            stays
        });
    }

    /// Whether a number is of the past. One that is neither here nor retired comes with a later table.
    pub(crate) fn is_retired(&self, number: AccountNo) -> bool {
        number.0 < self.next_number && self.accounts.get(number).is_none()
    }

    /// Keeps an account from being retired.
    pub(crate) fn hold(&self, number: AccountNo) -> AccountHold {
        AccountHold { _load: self.accounts.get(number).map(|facts| facts.load.clone()) }
    }

    /// The accounts that operators vouch for now.
    fn trust_after(&mut self, before: &Self, options: &Options) -> Trust {
        let (access, former) = (&options.access, before.trust.as_deref());
        let kept = former.filter(|_| self.has_options_of(before)).cloned();
        let mut trust = kept.unwrap_or_else(|| Trust::new(access, &self.resolved.wanted));
        let now = unix_seconds(SystemTime::now());
        let tokens = if access.operators.resolves_later() {
            self.resolved.tokens.clone()
        } else {
            Arc::new(self.resolved.in_memory(access, former, now))
        };
        trust.update(access, &tokens, former, now, |name| self.number(name));
        trust
    }

    /// When this table ceases to be right by itself, because a token begins or ceases to be in force.
    #[must_use]
    pub(crate) fn next_change(&self) -> Option<SystemTime> {
        self.trust.as_ref()?.next_change().and_then(moment)
    }

    /// When the token of an account expires, seconds since 1970, if it ever does.
    #[must_use]
    pub(crate) fn account_expires(&self, account: AccountNo) -> Option<i64> {
        self.token(&self.accounts.get(account)?.name)?.expires
    }

    /// The JWT of the account of this name.
    pub(crate) fn token(&self, name: &str) -> Option<&AccountToken> {
        Some(&self.trust.as_ref()?.known(name)?.token)
    }

    /// What the resolver has to look up, for this table and all that follow it.
    pub(crate) fn wanted(&self) -> &Arc<WantedAccounts> {
        &self.resolved.wanted
    }

    /// See [`WantedAccounts::is_loading`].
    pub(crate) fn is_loading(&self) -> bool {
        self.trust.as_ref().is_some_and(|trust| trust.is_loading())
    }

    /// Where an account can be asked for; `None` if this table has it, or there is no resolver that could find it.
    pub(crate) fn resolver_for(&self, name: &str) -> Option<&Arc<WantedAccounts>> {
        self.trust.as_ref()?.resolver_for(name)
    }

    /// Has the resolver look for an account until it is found, unless this table has it.
    pub(crate) fn need(&self, name: &[u8]) {
        if let Ok(name) = str::from_utf8(name)
            && let Some(wanted) = self.resolver_for(name)
        {
            wanted.add(name, None);
        }
    }

    pub(super) fn add_users(
        &mut self,
        account: AccountNo,
        users: &[ConfiguredUser],
        default: Option<&config::Permissions>,
    ) {
        let compile = |permissions: &config::Permissions| Arc::new(Permissions::new(permissions));
        let default = default.map(compile);
        for user in users {
            let permissions = user.permissions.as_ref().map(compile).or_else(|| default.clone());
            let identity = user.identity.clone();
            let (known, name) = match &user.identity {
                Identity::Password { user, .. } => (&mut self.users, user),
                Identity::Nkey(key) => (&mut self.nkeys, key),
            };
            let (kinds, proxy_required) = (user.connection_types.clone(), user.proxy_required);
            known.insert(name.clone(), Arc::new(User { identity, account, permissions, proxy_required, kinds }));
        }
    }

    /// The number of the account of this name.
    #[must_use]
    pub(crate) fn account_named(&self, name: &[u8]) -> Option<AccountNo> {
        self.numbers.get(name).copied()
    }

    /// The service of the system account that clients of `account` reach under `subject` without importing it.
    #[must_use]
    pub(crate) fn system_service(&self, account: AccountNo, subject: &[u8]) -> Option<ServiceCrossing> {
        // The system account asks about all accounts under the other subjects.
        let system = self.system.filter(|system| *system != account || subject == b"$SYS.REQ.USER.INFO")?;
        ServiceCrossing::of_system(system, self.account(account), subject)
    }

    /// Whether `importer` imports the service that `exporter` exports under this subject.
    pub(crate) fn has_service_import(&self, importer: AccountNo, exporter: AccountNo, exported: &str) -> bool {
        let crossings = self.accounts.get(importer).and_then(|facts| facts.crossings.as_ref());
        let mut services = crossings.into_iter().flat_map(|crossings| crossings.services.values());
        services.any(|service| service.to == exporter && *service.exported == *exported)
    }

    /// Tells tables that follow each other apart.
    #[must_use]
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// The accounts, by number. Those that are gone are among them until they are retired.
    #[must_use]
    pub(crate) fn accounts(&self) -> &AccountMap<Arc<AccountFacts>> {
        &self.accounts
    }

    /// The accounts that are not gone.
    pub(crate) fn present(&self) -> impl Iterator<Item = (AccountNo, &AccountFacts)> {
        self.accounts.iter().map(|(number, facts)| (number, &**facts)).filter(|(_, facts)| facts.is_present())
    }

    /// The account of the server's own events, if there is one.
    pub(crate) fn system_account(&self) -> Option<AccountNo> {
        self.system
    }

    /// One of them. One that is retired has no name and no rights.
    #[inline]
    #[must_use]
    pub(crate) fn account(&self, number: AccountNo) -> &AccountFacts {
        self.accounts.get(number).map_or_else(|| self.retired_account(number), Arc::as_ref)
    }

    #[cold]
    fn retired_account(&self, number: AccountNo) -> &AccountFacts {
        static RETIRED: LazyLock<AccountFacts> = LazyLock::new(|| AccountFacts::new(""));
        assert!(self.is_retired(number), "{number:?} is of a later table");
        &RETIRED
    }

    /// Whether a client has to log in before it may do anything.
    #[must_use]
    pub(crate) fn is_required(&self, kind: ConnectionType) -> bool {
        let is_delegated = self.trust.is_some() || self.callouts.is_configured();
        self.login_policy(kind).shared.is_some() || self.knows_users(kind) || is_delegated
    }

    /// Whether the configuration names a user for clients without credentials.
    #[must_use]
    pub(crate) fn has_no_auth_user(&self, kind: ConnectionType) -> bool {
        self.login_policy(kind).no_auth_user.as_ref().is_some_and(|user| !user.is_anybody())
    }

    /// Who a client is that begins without CONNECT; `None` if it may not.
    #[must_use]
    pub(crate) fn without_connect(&self, kind: ConnectionType) -> Option<Grant> {
        self.default_grant(kind).filter(|grant| !self.needs_callout(grant, kind))
    }

    /// Whether an auth callout decides about such a client.
    pub(crate) fn delegates_without_connect(&self, kind: ConnectionType) -> bool {
        self.default_grant(kind).is_some_and(|grant| self.needs_callout(&grant, kind))
    }

    fn default_grant(&self, kind: ConnectionType) -> Option<Grant> {
        match &self.login_policy(kind).no_auth_user {
            _ if self.trust.is_some() => None,
            // A certificate is judged with CONNECT.
            Some(_) if self.login_policy(kind).by_subject.is_some() => None,
            Some(user) if !user.may_use(kind) => None,
            Some(user) => Some(Grant::without_credentials(user)),
            None if self.is_required(kind) => None,
            None => Some(Grant::open(Reason::Open(None))),
        }
    }

    /// Whether INFO has to carry a nonce.
    #[must_use]
    pub(crate) fn needs_nonce(&self) -> bool {
        !self.nkeys.is_empty() || self.trust.is_some() || !self.proxies.trusted.is_empty()
    }

    /// Whether clients have to be users. Where only the system account is configured, they have to even if it has none.
    pub(super) fn knows_users(&self, kind: ConnectionType) -> bool {
        !self.users.is_empty() || !self.nkeys.is_empty() || self.login_policy(kind).no_auth_user.is_some()
    }
}

/// The kinds of connections whose listener has `verify_and_map` and looks among the users of the accounts.
fn mapping_kinds(options: &Options) -> Vec<ConnectionType> {
    let maps = |tls: Option<&TlsOptions>| tls.is_some_and(|tls| tls.verify_and_map);
    let websocket = options.websocket.as_ref().and_then(|listener| listener.tls.as_ref());
    let websocket_verifies = websocket.is_some_and(|tls| tls.verify);
    let (link, own_users) = (&options.leafnodes.link, &options.leafnodes.authorization.users);
    let maps_leafnodes = link.port.is_some() && maps(link.tls.as_ref()) && own_users.is_empty();
    let maps_mqtt = maps(options.mqtt.as_ref().and_then(|mqtt| mqtt.tls.as_ref()));
    let kinds = [
        (ConnectionType::Standard, maps(options.tls.as_ref())),
        (ConnectionType::Websocket, maps(websocket)),
        (ConnectionType::Leafnode, maps_leafnodes),
        (ConnectionType::LeafnodeWs, maps_leafnodes && websocket_verifies),
        (ConnectionType::Mqtt, maps_mqtt),
        (ConnectionType::MqttWs, maps_mqtt && websocket_verifies),
    ];
    kinds.into_iter().filter_map(|(kind, maps)| maps.then_some(kind)).collect()
}

impl User {
    /// Who comes without credentials where only the system account is configured. No user of a configuration has this
    /// name.
    fn anybody() -> Self {
        let identity = Identity::Password { user: String::new(), password: None };
        Self { identity, account: AccountNo::DEFAULT, permissions: None, proxy_required: false, kinds: Vec::new() }
    }

    fn is_anybody(&self) -> bool {
        matches!(&self.identity, Identity::Password { user, .. } if user.is_empty())
    }

    /// Its name or its nkey.
    pub(super) fn name(&self) -> &str {
        let (Identity::Password { user: name, .. } | Identity::Nkey(name)) = &self.identity;
        name
    }

    /// The password, plain or a hash; empty if there is none.
    pub(super) fn secret(&self) -> Secret {
        match &self.identity {
            Identity::Password { password: Some(password), .. } => password.clone(),
            _ => Secret::new(""),
        }
    }

    /// Whether the user may use this kind of connection.
    pub(super) fn may_use(&self, kind: ConnectionType) -> bool {
        self.kinds.is_empty() || self.kinds.contains(&kind)
    }
}

impl AccountFacts {
    fn new(name: &str) -> Self {
        Self { name: name.into(), name_tag: name.into(), ..Self::default() }
    }

    /// Whether it is not gone. Its JWT may have expired.
    pub(crate) fn is_present(&self) -> bool {
        self.is_configured() || self.token.is_some()
    }

    /// Whether something in force describes it.
    pub(crate) fn is_configured(&self) -> bool {
        self.settings.is_some() || self.is_system
    }

    /// Whether messages of its clients may leave it.
    #[must_use]
    pub(crate) fn crosses(&self) -> bool {
        self.awaits_answers() || self.crossings.as_ref().is_some_and(|crossings| !crossings.streams.is_empty())
    }

    /// Whether answers that belong into other accounts may be published in it.
    #[must_use]
    pub(crate) fn awaits_answers(&self) -> bool {
        self.serves_others || self.crossings.as_ref().is_some_and(|crossings| !crossings.services.is_empty())
    }

    /// Its mappings, if it has any.
    #[must_use]
    pub(crate) fn mappings(&self) -> Option<&Mappings> {
        self.crossings.as_ref().map(|crossings| &crossings.mappings).filter(|mappings| !mappings.is_empty())
    }

    /// Takes the place of a client that had entered, if there are more than may be. `true` if it has to go.
    pub(crate) fn evict(&self) -> bool {
        let Some(max) = self.limits.max_connections else { return false };
        let fewer = |count| (count > max).then(|| count - 1);
        self.connections.fetch_update(Ordering::Relaxed, Ordering::Relaxed, fewer).is_ok()
    }

    /// Counts a client that logs in; `false`, and nothing is counted, if the account is full.
    pub(crate) fn enter(&self) -> bool {
        let before = self.connections.fetch_add(1, Ordering::Relaxed);
        let fits = self.limits.max_connections.is_none_or(|max| before + self.elsewhere().clients < max);
        if !fits {
            self.leave();
        }
        fits
    }

    /// Clients that have entered on this server.
    pub(crate) fn clients(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    /// Its connections on all other servers.
    pub(crate) fn elsewhere(&self) -> Attendance {
        let [clients, leafnodes] = self.elsewhere.each_ref().map(|count| count.load(Ordering::Relaxed));
        Attendance { clients, leafnodes }
    }

    /// One of those has told other numbers than before.
    pub(crate) fn change_elsewhere(&self, before: Attendance, now: Attendance) {
        let [clients, leafnodes] = &*self.elsewhere;
        clients.fetch_add(now.clients.wrapping_sub(before.clients), Ordering::Relaxed);
        leafnodes.fetch_add(now.leafnodes.wrapping_sub(before.leafnodes), Ordering::Relaxed);
    }

    /// A client that had entered is gone.
    pub(crate) fn leave(&self) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
#[path = "access_table_tests.rs"]
mod tests;
