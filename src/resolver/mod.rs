//! The resolver: finds and keeps the JWTs of accounts while the server runs.
//!
//! | Resolver | Has | Learns of changes by |
//! |---|---|---|
//! | full | all accounts, in a directory | pushes; *packs*, in which another server lists what it has |
//! | cache | those in use, in a directory | pushes; lookups at the full resolvers of other servers |
//! | URL | those in use, in memory | pushes; lookups at a web server |
//!
//! An account is *in use* if a client logs in to it, it has streams, another server has subscriptions in it, or such an
//! account imports from it. Those who notice that leave the key in [`crate::auth::accounts::wanted`].
//!
//! A [`Resolver`] lives on the thread of the system account, which brings it requests and answers and publishes its
//! questions ([`crate::monitor::system`]). What is in use takes effect as a new access table, as after a reload; so the
//! streams of an account that is missing rest, and are served again when it is found.

mod lookups;
mod store;
mod url;

use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use crossbeam_channel::Select;
use nkeys::KeyPairType;

use self::lookups::{Due, Login, Lookups, Reason};
use self::store::{Origin, Store};
use self::url::Fetcher;
use crate::auth::accounts::trust::AccountTokens;
use crate::auth::accounts::wanted::WantedAccounts;
use crate::config::Options;
use crate::config::access::operators::AccountToken;
use crate::config::access::resolver::{self as config, Deletion, Kind};
use crate::wire::jwt::claims::{Account, AccountLimits};
use crate::wire::jwt::{self, Token, is_key, unix_seconds};

pub(crate) use store::{Hash, Rejection, check_push};

/// A full resolver asks for a pack this soon after news, and then at gaps that double up to its interval.
const SYNC_GAP_MIN: Duration = Duration::from_millis(250);
/// A pack that has not ended after so long a silence never will.
const PACK_SILENCE: Duration = Duration::from_secs(5);
/// Changes for which nobody waits take effect no sooner than so many times the time that the last ones took. Each access
/// table copies a pointer for every account, so thousands of new ones must not get one each.
const REST_FACTOR: u32 = 9;
/// Idle accounts are loaded in slices, since thousands at once would hold every core for a second. Each slice costs a look at all
/// that are loaded, so there are few.
const SLICE_MIN: usize = 32;
const SLICES_MAX: usize = 32;
/// The time until a web server is asked again for an account that is not in force, and at most for one that will expire.
const EXPIRED_PAUSE: Duration = Duration::from_secs(10);
const UNEXPIRED_PAUSE_MAX: Duration = Duration::from_secs(86_400);
/// For so long after a deletion a cache believes no answer about the account: one may have been on its way. After that the
/// full resolvers decide again, which may have refused the deletion.
const QUARANTINE: Duration = Duration::from_secs(30);

/// What other servers are to be asked.
#[derive(Debug)]
pub(crate) enum Question {
    /// For the JWT of this account.
    Lookup(String),
    /// For all that they have, unless that has this hash.
    Pack(Hash),
}

/// A resolver that is not `MEMORY`.
pub(crate) struct Resolver {
    store: Store,
    /// Without it, other servers are asked.
    fetcher: Option<Fetcher>,
    /// The last request to the web server has failed, and the log has said so.
    is_unreachable: bool,
    timeout: Duration,
    /// Stands in for the JWT of the system account in a new directory, so that its users can push the first ones.
    bootstrap: Option<AccountToken>,
    wanted: Arc<WantedAccounts>,
    /// Of what was last taken from there.
    wanted_mark: u64,
    /// Idle accounts that other servers need, oldest first.
    to_load: VecDeque<String>,
    lookups: Lookups,
    /// Logins whose accounts are here, and not yet in force.
    found: Vec<Login>,
    /// When other servers are next asked about all accounts, and the gap before that.
    next_sync: Option<(Instant, Duration)>,
    /// No pack is asked for before this. While one is on its way, another would only queue behind it on the link.
    next_pack: Instant,
    /// Until then, changes for which nobody waits are gathered.
    rests_until: Instant,
    /// Accounts of packs that were rejected, of which the log has told.
    rejected: HashSet<String>,
    /// When a cache has heard of the last deletions.
    quarantined: HashMap<String, Instant>,
}

impl Resolver {
    /// The resolver of these options with what its directory has; `None` if accounts are only those of the options.
    ///
    /// # Errors
    /// Why the server cannot start.
    pub(crate) fn open(options: &Options, wanted: Arc<WantedAccounts>) -> Result<Option<Self>, String> {
        let (directory, fetcher) = match options.access.operators.resolver() {
            None | Some(config::Resolver::Memory) => return Ok(None),
            Some(config::Resolver::Directory(directory)) => (Some(directory), None),
            Some(config::Resolver::Url(url)) => (None, Some(Fetcher::start(url).map_err(|error| error.to_string())?)),
        };
        if let Some(directory) = &directory {
            let which = if matches!(directory.kind, Kind::Full { .. }) { "all" } else { "some" };
            tracing::info!("Managing {which} jwt in exclusive directory {}", directory.path.display());
        }
        let system = options.access.system_account();
        let mut resolver = Self {
            timeout: directory.as_ref().map_or(config::TIMEOUT, |directory| directory.timeout),
            store: Store::new(
                directory,
                options.access.operators.keys().map(str::to_owned).collect(),
                system.map(str::to_owned),
            ),
            fetcher,
            is_unreachable: false,
            bootstrap: None,
            wanted,
            wanted_mark: 0,
            to_load: VecDeque::new(),
            lookups: Lookups::default(),
            found: Vec::new(),
            next_sync: None,
            next_pack: Instant::now(),
            rests_until: Instant::now(),
            rejected: HashSet::new(),
            quarantined: HashMap::new(),
        };
        resolver.reload(options)?;
        // A cache that has other servers to ask must not let in a user whom those know to be revoked.
        let needs_push = resolver.is_full() || resolver.kind().is_some() && !options.has_links();
        let system = system.filter(|key| needs_push && !resolver.store.has(key) && !resolver.store.has_file(key));
        if let Some((key, operator)) = system.zip(options.access.operators.keys().next()) {
            tracing::info!("Using bootstrapping system account");
            if options.access.operators.requires_signing_keys(operator) {
                tracing::warn!(
                    "Nobody can log in to push accounts: with strict_signing_key_usage the system account's JWT has to be \
                     in resolver_preload or in the resolver's directory"
                );
            }
            let limits = AccountLimits { subs: -1, payload: -1, conn: -1, leaf: -1, ..AccountLimits::default() };
            resolver.bootstrap =
                Some(Arc::new(Token::provisional(operator, key, Account { limits, ..Account::default() })));
        }
        // These have streams here, and no client is served yet.
        resolver.load(usize::MAX, Instant::now());
        Ok(Some(resolver))
    }

    /// Reads settings, directory, `resolver_preload` and certificates again, and has other servers or the web server asked anew.
    ///
    /// # Errors
    /// The directory or the certificates cannot be read. What the resolver had stays.
    pub(crate) fn reload(&mut self, options: &Options) -> Result<(), String> {
        let (operators, now) = (&options.access.operators, Instant::now());
        match (operators.resolver(), &mut self.fetcher) {
            (Some(config::Resolver::Url(url)), Some(fetcher)) => {
                fetcher
                    .configure(url, operators.resolver_tls.as_ref())
                    .map_err(|error| format!("resolver_tls: {error}"))?;
            }
            (Some(config::Resolver::Directory(directory)), None) => {
                self.timeout = directory.timeout;
                self.store.configure(directory);
            }
            // The JWT of the operator has ceased to name a URL.
            _ => return Err("the resolver is gone from the configuration".to_owned()),
        }
        // Another cluster sees that some server here listens in an account, and cannot wait until the leader does.
        if options.jetstream.is_some() && options.gateway.is_some() {
            self.to_load.extend(self.store.want_all_with_jetstream());
        }
        self.store.read_directory().map_err(|error| format!("the directory of the JWTs cannot be used: {error}"))?;
        // A JWT says itself whose it is, and some tools list it under a placeholder.
        for (_, token) in &operators.preload {
            if self.store.get(&token.subject).is_some_and(|own| own.issued_at == token.issued_at) {
                // It is this one, or one that a push has replaced it with.
                continue;
            }
            let is_deleted = self.store.has_deleted(token);
            match if is_deleted { Err(Rejection::Deleted) } else { self.store.put(token.clone(), Origin::Copy) } {
                Ok(_) | Err(Rejection::Outdated) => {}
                Err(rejection) => tracing::warn!("Account [{}] of resolver_preload: {rejection}", token.subject),
            }
        }
        let of_remotes = options.leafnodes.remotes.iter().map(|remote| remote.account.as_str());
        let of_users = options.leafnodes.authorization.accounts();
        for key in of_remotes.chain(of_users).chain(self.store.system_account()) {
            self.wanted.add(key, None);
        }
        self.take_wants(now);
        for token in Vec::from_iter(self.store.all_in_use()) {
            self.keep(&token, now);
        }
        self.catch_up(now);
        Ok(())
    }

    /// `None` for a URL.
    pub(crate) fn kind(&self) -> Option<Kind> {
        self.store.kind()
    }

    fn is_full(&self) -> bool {
        matches!(self.kind(), Some(Kind::Full { .. }))
    }

    /// The JWT of an account.
    pub(crate) fn get(&mut self, key: &str) -> Option<String> {
        self.store.find(key)
    }

    /// Keys of all accounts. Tools are not told of those that have expired; servers are, or they would keep earlier ones.
    pub(crate) fn all(&self, with_expired: bool) -> impl Iterator<Item = &str> {
        let now = unix_seconds(SystemTime::now());
        let listed = self.store.all().filter(move |(.., expires)| with_expired || expires.is_none_or(|end| now < end));
        listed.map(|(key, _)| key)
    }

    /// Of all JWTs.
    pub(crate) fn hash(&self) -> Hash {
        self.store.hash()
    }

    /// Asks for what pushes that were missed have changed: this server has started, or has met another one.
    pub(crate) fn catch_up(&mut self, now: Instant) {
        self.next_sync = Some((now, SYNC_GAP_MIN / 2));
        if !self.is_full() {
            self.refresh(now);
            self.next_sync = self.kind().map(|_| (now + config::INTERVAL, config::INTERVAL));
        }
        self.lookups.restart(now);
    }

    /// Has all accounts looked up again that are here.
    fn refresh(&mut self, now: Instant) {
        self.store.all().for_each(|(key, ..)| self.lookups.refresh(key, now));
    }

    /// Takes a JWT that somebody has sent in order to change an account. Gives `false` if it is not in use here.
    ///
    /// # Errors
    /// See [`Rejection`].
    pub(crate) fn push(&mut self, token: AccountToken) -> Result<bool, Rejection> {
        let key = token.subject.clone();
        let is_in_use = self.is_full() || self.store.has(&key) || self.lookups.has(&key);
        if is_in_use {
            self.put(token, Origin::Push)?;
        }
        self.quarantined.remove(&key);
        Ok(is_in_use)
    }

    /// Carries out an operator's request to delete accounts. Gives how many it has named, and why files are left.
    ///
    /// # Errors
    /// Why it does not count.
    pub(crate) fn delete(
        &mut self,
        request: &Token<jwt::claims::Deletion>,
    ) -> Result<(usize, Vec<io::Error>), &'static str> {
        let keys = request.claims.accounts.as_array().and_then(|keys| {
            keys.iter().map(|key| key.as_str().filter(|key| is_key(key, &KeyPairType::Account))).collect()
        });
        let keys: Vec<&str> = match keys {
            _ if matches!(self.kind(), Some(Kind::Full { deletion: Deletion::Refused, .. })) => {
                Err("delete must be enabled in server config")
            }
            _ if request.subject != request.issuer => Err("not self signed"),
            _ if !self.store.trusts(&request.issuer) => Err("not trusted"),
            _ if !request.is_in_force(unix_seconds(SystemTime::now())) => Err("expired or not yet valid"),
            keys => keys.ok_or("malformed request"),
        }?;
        if self.store.system_account().is_some_and(|system| keys.contains(&system)) {
            return Err("not allowed to delete system account");
        }
        if !self.is_full() {
            self.quarantined.retain(|_, since| since.elapsed() < QUARANTINE);
            self.quarantined.extend(keys.iter().map(|key| ((*key).to_owned(), Instant::now())));
        }
        Ok((keys.len(), keys.iter().filter_map(|key| self.remove(key).err()).collect()))
    }

    fn remove(&mut self, key: &str) -> io::Result<()> {
        let outcome = self.store.delete(key);
        let logins = self.lookups.end(key);
        self.settle(logins, Instant::now());
        // It stays in use, or a push that brings it back would be passed over.
        if self.store.all_in_use().any(|token| store::exporters(&token).any(|exporter| exporter == key)) {
            self.lookups.need(key, Reason::Import, Instant::now());
        }
        outcome
    }

    /// Another server has answered a lookup; with nothing if it does not have the account. There are `servers` others.
    pub(crate) fn hear_lookup(&mut self, key: &str, answer: &[u8], servers: usize) {
        // A later answer may be newer than the first.
        if !self.lookups.has(key) && !self.store.has(key) {
            return;
        }
        let is_quarantined = self.quarantined.get(key).is_some_and(|since| since.elapsed() < QUARANTINE);
        let has_it = !answer.is_empty() && !is_quarantined && self.take_copy(key, answer).is_some();
        if !has_it && self.lookups.count_misses(key, 1).is_some_and(|misses| misses >= servers) {
            self.fail(key, Instant::now());
        }
    }

    /// Another server has sent a part of a pack: lines of `key|JWT`, or nothing at the end.
    pub(crate) fn hear_pack(&mut self, part: &[u8]) {
        self.next_pack = Instant::now() + if part.is_empty() { SYNC_GAP_MIN } else { PACK_SILENCE };
        for (key, jwt) in String::from_utf8_lossy(part).lines().filter_map(|line| line.split_once('|')) {
            // What did not fit into the queue of the system account comes with the next pack.
            if self.take_copy(key, jwt.as_bytes()) == Some(true) {
                self.next_sync = Some((Instant::now() + SYNC_GAP_MIN, SYNC_GAP_MIN));
            }
        }
    }

    /// Gives whether the account has changed; `None` if the JWT is of no use.
    fn take_copy(&mut self, key: &str, jwt: &[u8]) -> Option<bool> {
        let text = String::from_utf8_lossy(jwt);
        if self.is_full() && self.store.has_saved(key, &text) {
            return Some(false);
        }
        let token = self.store.get(key).filter(|own| own.text() == text).map_or_else(|| store::decode(key, &text), Ok);
        let reason = match token.map(|token| self.put(token, Origin::Copy)) {
            Ok(Ok(is_changed)) => return Some(is_changed),
            Ok(Err(Rejection::Outdated)) => return Some(false),
            Ok(Err(rejection)) => rejection.to_string(),
            Err(what) => what,
        };
        // Each pack brings it again.
        const REJECTED_MAX: usize = 1024;
        if self.rejected.len() < REJECTED_MAX && is_key(key, &KeyPairType::Account) && self.rejected.insert(key.into())
        {
            tracing::warn!(
                "The resolver was given a JWT of account [{key}]: {reason}; it is ignored; push a corrected one"
            );
        }
        None
    }

    fn put(&mut self, token: AccountToken, origin: Origin) -> Result<bool, Rejection> {
        let outcome = self.store.put(token.clone(), origin);
        if matches!(outcome, Ok(_) | Err(Rejection::Outdated | Rejection::Ahead | Rejection::Unsaved(_))) {
            let in_force = if outcome.is_ok() { Some(token.clone()) } else { self.store.get(&token.subject) };
            in_force.into_iter().for_each(|in_force| self.keep(&in_force, Instant::now()));
        }
        if outcome == Err(Rejection::Ahead) && self.fetcher.is_some() {
            // Nothing else would ask the web server again.
            self.lookups.need(&token.subject, Reason::Needed, Instant::now() + config::INTERVAL);
        }
        outcome
    }

    /// An account is here: its lookup ends, and those of the accounts from which it imports begin.
    fn keep(&mut self, token: &AccountToken, now: Instant) {
        let logins = self.lookups.end(&token.subject);
        if let Some(at) = self.store.stale_at(&token.subject) {
            // An answer that is outdated does not renew the JWT, and must not be asked for again at once.
            self.lookups.need(&token.subject, Reason::Needed, at.max(now + self.store.ttl().unwrap_or_default() / 2));
        }
        if let Some(pause) = self.pause_until_renewal(token) {
            self.lookups.need(&token.subject, Reason::Needed, now + pause);
        }
        for exporter in store::exporters(token).filter(|exporter| !self.store.has(exporter)) {
            self.lookups.need(exporter, Reason::Import, now);
        }
        self.settle(logins, now);
    }

    /// When a web server is asked again for a JWT that is not in force, or will not be. It may be renewed without a push.
    fn pause_until_renewal(&self, token: &AccountToken) -> Option<Duration> {
        self.fetcher.as_ref()?;
        let now = unix_seconds(SystemTime::now());
        if !token.is_in_force(now) {
            return Some(EXPIRED_PAUSE);
        }
        Some(Duration::from_secs(token.expires?.abs_diff(now)).min(UNEXPIRED_PAUSE_MAX))
    }

    /// An attempt has found nothing.
    fn fail(&mut self, key: &str, now: Instant) {
        let is_denied = self.lookups.count_misses(key, 0).is_some_and(|misses| misses > 0);
        let is_stale = self.store.stale_at(key).is_some_and(|at| at <= now);
        if is_denied && is_stale && self.store.system_account() != Some(key) {
            tracing::info!("Account [{key}] has reached its ttl, and no other server has it");
            return self.remove(key).unwrap_or_else(|error| {
                tracing::warn!(
                    "The file of account [{key}] cannot be removed: {error}; \
                     check the permissions of the resolver's directory"
                )
            });
        }
        // A full resolver gets what it lacks with a pack, and nobody can tell more of an account that is here.
        let lasts = |token| self.store.ttl().is_none() && self.pause_until_renewal(&token).is_none();
        let is_settled = self.is_full() || (is_denied && self.store.get(key).is_some_and(lasts));
        let logins = self.lookups.fail(key, now, !is_settled);
        self.settle(logins, now);
    }

    /// Refuses the logins whose accounts are not here. The others wait for one attempt at each account that theirs imports
    /// from, lest their first requests find no service, and then until all is in force.
    fn settle(&mut self, logins: Vec<Login>, now: Instant) {
        for login in logins {
            if !self.store.want_if_found(&login.account) {
                (login.waiter)(false);
                continue;
            }
            if let Some(exporter) = self.awaited_exporter(&login.account).filter(|_| now < login.deadline) {
                self.rests_until = self.rests_until.max(now + self.timeout);
                self.found.extend(self.lookups.join(&exporter, login, now).err());
            } else {
                self.found.push(login);
            }
        }
    }

    fn awaited_exporter(&self, account: &str) -> Option<String> {
        let (mut seen, mut open) = (HashSet::from([account.to_owned()]), vec![account.to_owned()]);
        while let Some(key) = open.pop() {
            match self.store.get(&key) {
                Some(token) => {
                    let exporters = store::exporters(&token).map(str::to_owned);
                    open.extend(exporters.filter(|exporter| seen.insert(exporter.clone())));
                }
                None if self.lookups.is_first_attempt(&key) => return Some(key),
                None => {}
            }
        }
        None
    }

    /// Adds what wakes the resolver beside its [`Resolver::deadline`].
    pub(crate) fn watch<'a>(&'a self, select: &mut Select<'a>) {
        select.recv(self.wanted.news());
        if let Some(fetcher) = &self.fetcher {
            select.recv(&fetcher.fetched);
        }
    }

    /// When [`Resolver::turn`] or [`Resolver::apply_changes`] has something to do.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let changes = if self.to_load.is_empty() {
            self.store.is_changed().then_some(self.rests_until)
        } else {
            Some(Instant::now())
        };
        [self.lookups.deadline(), self.next_sync.map(|(at, _)| at.max(self.next_pack)), changes]
            .into_iter()
            .flatten()
            .min()
    }

    /// Does what is due. `has_servers`: others are heard in the system account.
    pub(crate) fn turn(&mut self, has_servers: bool) -> Vec<Question> {
        let now = Instant::now();
        self.take_wants(now);
        // Other servers have as many first logins as this one.
        self.load(SLICE_MIN.max(self.store.len() / SLICES_MAX) + 2 * self.found.len(), now);
        self.take_fetched(now);
        let mut questions = Vec::new();
        while let Some(due) = self.lookups.next_due(now, self.timeout) {
            match (due, &self.fetcher) {
                (Due::Attempt(key), Some(fetcher)) => fetcher.fetch(&key, now + self.timeout),
                (Due::Attempt(key), None) => questions.push(Question::Lookup(key)),
                (Due::Timeout(key), _) => self.fail(&key, now),
            }
        }
        if let Some((_, gap)) = self.next_sync.take_if(|(at, _)| self.next_pack.max(*at) <= now).filter(|_| has_servers)
        {
            let gap = if let Some(Kind::Full { interval, .. }) = self.kind() {
                questions.push(Question::Pack(self.hash()));
                self.next_pack = now + self.timeout.min(PACK_SILENCE);
                (gap * 2).min(interval)
            } else {
                // A link further away may have been down during a push.
                self.refresh(now);
                gap
            };
            self.next_sync = Some((now + gap, gap));
        }
        questions
    }

    fn take_wants(&mut self, now: Instant) {
        let wants;
        (wants, self.wanted_mark) = self.wanted.take();
        if self.wanted.has_all_with_jetstream() {
            self.to_load.extend(self.store.want_all_with_jetstream());
        }
        for (key, want) in wants {
            if want.waiters.is_empty() && self.store.is_idle(&key) {
                self.to_load.push_back(key);
                continue;
            }
            if want.is_needed {
                self.store.want(&key);
            }
            let deadline = now + self.timeout;
            let logins = want.waiters.into_iter().map(|waiter| Login { account: key.clone(), waiter, deadline });
            if self.store.find(&key).is_some() {
                self.settle(logins.collect(), now);
                continue;
            }
            if want.is_needed && self.lookups.has_room() {
                self.lookups.need(&key, Reason::Needed, now);
            }
            logins
                .filter_map(|login| self.lookups.join(&key, login, now).err())
                .for_each(|login| (login.waiter)(false));
        }
    }

    /// Loads so many queued accounts, to be in force at once. They are from both ends: a client of another server may wait for the
    /// newest, behind all that this one has found in use after its start.
    fn load(&mut self, mut count: usize, now: Instant) {
        while count > 0
            && let Some(key) = if count.is_multiple_of(2) { self.to_load.pop_front() } else { self.to_load.pop_back() }
        {
            count -= usize::from(self.store.is_idle(&key));
            self.store.want(&key);
            self.rests_until = now;
            if self.store.get(&key).is_none() && self.lookups.has_room() {
                self.lookups.need(&key, Reason::Needed, now);
            }
        }
    }

    fn take_fetched(&mut self, now: Instant) {
        let Some(fetcher) = &self.fetcher else { return };
        let (url, all) = (fetcher.shown(), Vec::from_iter(fetcher.fetched.try_iter()));
        for (key, outcome) in all {
            let was_unreachable = std::mem::replace(&mut self.is_unreachable, outcome.is_err());
            match outcome {
                Ok(jwt) => self.hear_lookup(&key, &jwt.unwrap_or_default(), 1),
                Err(error) => {
                    if !was_unreachable {
                        tracing::warn!("The resolver could not fetch <\"{url}{key}\">: {error}");
                    }
                    self.fail(&key, now);
                }
            }
        }
    }

    /// Has `install` put the accounts in force if they have changed, and either somebody waits or enough has gathered.
    /// Then lets the logins go on.
    pub(crate) fn apply_changes(&mut self, is_awaited: bool, install: impl FnOnce(Arc<AccountTokens>) -> bool) {
        let (begin, mut is_in_force) = (Instant::now(), true);
        if self.store.is_changed() && (is_awaited || !self.found.is_empty() || begin >= self.rests_until) {
            let mut tokens = self.store.take_tokens();
            self.lookups.retain_imports(|| tokens.values().flat_map(store::exporters).collect());
            if let Some(bootstrap) = &self.bootstrap {
                tokens.entry(bootstrap.subject.as_str().into()).or_insert_with(|| bootstrap.clone());
            }
            is_in_force = install(Arc::new(tokens));
            self.rests_until = Instant::now() + begin.elapsed() * REST_FACTOR;
        }
        if self.to_load.is_empty() {
            self.wanted.confirm(self.wanted_mark);
        }
        for Login { account, waiter, .. } in std::mem::take(&mut self.found) {
            waiter(is_in_force && self.store.has(&account));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_pack_is_asked_for_while_one_comes_in() {
        let (dir, mut options) = (tempfile::tempdir().unwrap(), Options::default());
        let kind = Kind::Full { interval: config::INTERVAL, deletion: Deletion::Refused };
        let directory = config::Directory { path: dir.path().into(), kind, limit: 1, timeout: config::TIMEOUT };
        options.access.operators.resolver = Some(config::Resolver::Directory(directory));
        let mut resolver = Resolver::open(&options, Arc::default()).unwrap().unwrap();
        resolver.apply_changes(true, |_| true);
        let before = Instant::now();
        assert!(matches!(resolver.turn(true)[..], [Question::Pack(_)]));
        assert!(resolver.deadline() >= Some(before + config::TIMEOUT));
        resolver.hear_pack(b"a part");
        assert!(resolver.deadline() >= Some(before + PACK_SILENCE));
        resolver.hear_pack(b"");
        assert!(resolver.deadline().unwrap() <= Instant::now() + SYNC_GAP_MIN);
    }
}
