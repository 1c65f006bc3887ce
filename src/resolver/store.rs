//! The JWTs that a resolver has, in memory and, unless it has a URL, in its directory.
//!
//! The directory is nats-server's: `<public key>.jwt` holds a JWT, and `<public key>.jwt.deleted` one that was deleted.
//!
//! A full resolver may have very many accounts. No access table has those that are not in use. Of these it keeps the text if
//! that has come while it runs, and else only a hash of the file.

use std::cmp::Ordering;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use nkeys::KeyPairType;
use sha2::{Digest as _, Sha256};

use crate::auth::accounts::trust::{AccountTokens, CLOCK_SKEW};
use crate::config::Options;
use crate::config::access::claims;
use crate::config::access::operators::AccountToken;
use crate::config::access::resolver::{Deletion, Directory, INTERVAL, Kind};
use crate::io::disk::regular_file;
use crate::wire::jwt::{self, TOKEN_BYTES_MAX, Token, is_key, unix_seconds};

const SUFFIX: &str = ".jwt";
const DELETED: &str = ".jwt.deleted";
/// JWTs of an account that are remembered as superseded, and as overruled.
const SUPERSEDED_MAX: usize = 64;
/// So many accounts that are missing can be wanted.
const MISSING_MAX: usize = 1 << 16;

/// SHA-256 of a JWT, or the exclusive or of those of several.
pub(crate) type Hash = [u8; 32];

/// How a JWT has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// Somebody has sent it in order to change the account.
    Push,
    /// Another server or the configuration has it, and may be behind.
    Copy,
    /// It was read from the directory.
    File,
}

/// Why a JWT is not taken, or not kept.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    /// Its claims contradict themselves.
    #[error("validation errors: [{0}]")]
    Invalid(String),
    #[error("no trusted operator has signed it")]
    Untrusted,
    /// The account is here, with a later JWT.
    #[error("a JWT that was issued later is in force")]
    Outdated,
    /// It is from the future, and lacks a revocation that is in force.
    #[error("its iat is in the future, and it would undo a revocation")]
    Ahead,
    /// The account was deleted with a later JWT.
    #[error("the account was deleted with a JWT that was issued later")]
    Superseded,
    #[error("the account was deleted here; push it to bring it back")]
    Deleted,
    #[error("jwt store is full")]
    Full,
    /// It is in force, and will be forgotten at a restart.
    #[error("it is in force, but could not be stored: {0}")]
    Unsaved(String),
}

/// Whether a JWT is earlier than one with that `iat`. What was signed by a clock that is ahead must not keep a revocation out.
fn is_earlier(token: &AccountToken, origin: Origin, issued_at: i64, now: i64) -> bool {
    // The margin keeps two pushes of one wrong clock in their order.
    let may_overrule = origin == Origin::Push && token.issued_at <= now + CLOCK_SKEW;
    token.issued_at < issued_at && !(may_overrule && issued_at > now + 2 * CLOCK_SKEW)
}

/// Judges a push to the resolver `MEMORY`, which has no store.
pub(crate) fn check_push(options: &Options, token: &AccountToken, in_force: &AccountToken) -> Result<(), Rejection> {
    if !options.access.operators.keys().any(|key| key == token.issuer) {
        return Err(Rejection::Untrusted);
    }
    if is_earlier(token, Origin::Push, in_force.issued_at, unix_seconds(SystemTime::now())) {
        return Err(Rejection::Outdated);
    }
    check_claims(token, Origin::Push)
}

/// Who pushes a JWT can be told of a part that would be left out.
fn check_claims(token: &AccountToken, origin: Origin) -> Result<(), Rejection> {
    let omission = claims::account(token).map_err(Rejection::Invalid)?.omissions.into_iter().next();
    omission.filter(|_| origin == Origin::Push).map_or(Ok(()), |what| Err(Rejection::Invalid(what)))
}

/// A JWT whose signature has been checked.
enum Jwt {
    Loaded(AccountToken),
    /// Other servers may not have it yet, so it must outlast damage to its file.
    Idle(Box<str>),
    InFile,
}

struct Entry {
    jwt: Jwt,
    issued_at: i64,
    expires: Option<i64>,
    hash: Hash,
    /// Earlier JWTs with the same `iat`, which counts seconds.
    superseded: Vec<Hash>,
    /// JWTs with a later `iat`, of a clock that was ahead, which a push has replaced.
    overruled: Vec<Hash>,
    /// Since when another server offers one that is superseded.
    disputed_since: Option<Instant>,
    /// When it has last come from elsewhere.
    confirmed_at: Instant,
    is_saved: bool,
    has_jetstream: bool,
}

impl Entry {
    /// Whether another server's JWT of the same second replaces this one.
    ///
    /// Pushes count in the order in which they come, and a server that has missed the last must not undo it. But two that
    /// race may come in different orders: so more revocations always win, and if the other server sticks to its JWT for
    /// longer than it needs to fetch this one, the hashes decide.
    fn yields_to(&mut self, own: &AccountToken, other: &AccountToken, hash: &Hash, kind: Option<Kind>) -> bool {
        match revokes_all_of(other, own).cmp(&revokes_all_of(own, other)) {
            Ordering::Equal if self.superseded.contains(hash) => {
                let disputed_for = self.disputed_since.get_or_insert_with(Instant::now).elapsed();
                match kind {
                    Some(Kind::Full { interval, .. }) => disputed_for > 3 * interval && *hash > self.hash,
                    _ => disputed_for > 3 * INTERVAL,
                }
            }
            order => order.is_ge(),
        }
    }
}

/// Whether each user whom `other` revokes is revoked by `token` too.
fn revokes_all_of(token: &AccountToken, other: &AccountToken) -> bool {
    let own = &token.claims.revocations;
    other.claims.revocations.iter().all(|(user, until)| own.get(user).max(own.get("*")) >= Some(until))
}

/// All JWTs here are signed by a trusted operator.
#[derive(Default)]
pub(super) struct Store {
    directory: Option<Directory>,
    issuers: HashSet<String>,
    /// A cache keeps its file: without that account it could ask no other server after a restart.
    system_account: Option<String>,
    entries: BTreeMap<String, Entry>,
    /// Of all entries.
    hash: Hash,
    /// `iat` of the JWTs that were deleted. Earlier ones cannot be pushed, and a full resolver takes none from servers that have missed that.
    deleted: HashMap<String, i64>,
    /// The other files of a cache, in the order in which they were made.
    files: VecDeque<String>,
    /// The accounts in use, also those that are missing. An exporter that is missing counts only while it is imported from.
    wanted: HashSet<String>,
    missing_exporters: HashSet<String>,
    /// The accounts in use as they were last taken, and those that have changed since.
    tokens: AccountTokens,
    changed: HashSet<String>,
    wants_all_with_jetstream: bool,
}

impl Store {
    /// One without accounts; see [`Store::read_directory`].
    pub(super) fn new(directory: Option<Directory>, issuers: HashSet<String>, system_account: Option<String>) -> Self {
        Self {
            directory,
            issuers,
            // A stand-in for it may have to be put in force.
            changed: system_account.iter().cloned().collect(),
            system_account,
            ..Self::default()
        }
    }

    /// Takes other settings for the same directory.
    pub(super) fn configure(&mut self, directory: Directory) {
        self.directory = Some(directory);
    }

    pub(super) fn kind(&self) -> Option<Kind> {
        Some(self.directory.as_ref()?.kind)
    }

    /// The age at which a JWT is looked up again.
    pub(super) fn ttl(&self) -> Option<Duration> {
        if let Some(Kind::Cache { ttl }) = self.kind() { ttl } else { None }
    }

    pub(super) fn system_account(&self) -> Option<&str> {
        self.system_account.as_deref()
    }

    pub(super) fn trusts(&self, issuer: &str) -> bool {
        self.issuers.contains(issuer)
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.entries.contains_key(key)
    }

    /// `None` also if only its file has it, and that is unreadable or has changed.
    fn text(&self, key: &str) -> Option<String> {
        let entry = self.entries.get(key)?;
        match &entry.jwt {
            Jwt::Loaded(token) => Some(token.text().to_owned()),
            Jwt::Idle(text) => Some(text.to_string()),
            Jwt::InFile => read_text(&self.file_of(key)?).ok().filter(|text| hash_of(text) == entry.hash),
        }
    }

    /// The same, decoded.
    pub(super) fn get(&self, key: &str) -> Option<AccountToken> {
        match &self.entries.get(key)?.jwt {
            Jwt::Loaded(token) => Some(token.clone()),
            Jwt::Idle(_) | Jwt::InFile => decode(key, &self.text(key)?).ok(),
        }
    }

    fn file_of(&self, key: &str) -> Option<PathBuf> {
        Some(self.directory.as_ref()?.path.join(format!("{key}{SUFFIX}")))
    }

    /// Key and expiry of each account, in the order of the keys.
    pub(super) fn all(&self) -> impl Iterator<Item = (&str, Option<i64>)> {
        self.entries.iter().map(|(key, entry)| (&**key, entry.expires))
    }

    pub(super) fn all_in_use(&self) -> impl Iterator<Item = AccountToken> {
        self.wanted.iter().filter_map(|key| self.get(key))
    }

    /// The JWT of an account. If it is not in memory, the file decides as at a start: somebody may have added, replaced or
    /// removed that.
    pub(super) fn find(&mut self, key: &str) -> Option<String> {
        self.text(key).or_else(|| {
            // The file of a deleted one may have been left.
            let is_deleted = !self.has(key) && self.deleted.contains_key(key);
            if matches!(self.kind()?, Kind::Full { .. }) && is_key(key, &KeyPairType::Account) && !is_deleted {
                self.read_again(&self.file_of(key)?, key);
            }
            self.text(key)
        })
    }

    /// An account whose file cannot be read stays known, so that no earlier JWT of another server takes its place.
    fn read_again(&mut self, file: &Path, key: &str) {
        if !self.has_file(key) {
            return drop(self.remove_entry(key));
        }
        let is_news = self.entries.get_mut(key).is_some_and(|entry| std::mem::take(&mut entry.is_saved));
        let outcome = read_text(file).and_then(|text| decode(key, &text)).and_then(|token| {
            self.remove_entry(key);
            self.put(token, Origin::File).map_err(|rejection| rejection.to_string())
        });
        if let Some(what) = outcome.err().filter(|_| is_news) {
            tracing::warn!("The resolver leaves out {file:?}: {what}; correct or remove that file");
        }
    }

    /// All accounts with JetStream are in use from now on, also later ones. Gives those that have to be [wanted](Store::want) for that.
    pub(super) fn want_all_with_jetstream(&mut self) -> Vec<String> {
        if std::mem::replace(&mut self.wants_all_with_jetstream, true) {
            return Vec::new();
        }
        self.entries.iter().filter(|(_, entry)| entry.has_jetstream).map(|(key, _)| key.clone()).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether an account is here, and not loaded.
    pub(super) fn is_idle(&self, key: &str) -> bool {
        self.entries.get(key).is_some_and(|entry| !matches!(entry.jwt, Jwt::Loaded(_)))
    }

    /// An account is in use from now on.
    pub(super) fn want(&mut self, key: &str) {
        if self.has(key) || self.wanted.len() < self.entries.len() + MISSING_MAX {
            self.wanted.insert(key.to_owned());
            self.want_if_found(key);
        }
    }

    /// The same, but only if its JWT is [found](Store::find). Gives whether it was.
    pub(super) fn want_if_found(&mut self, key: &str) -> bool {
        if self.is_in_use(key) {
            return true;
        }
        let token = self.find(key).and_then(|text| decode(key, &text).ok());
        let Some((token, entry)) = token.zip(self.entries.get_mut(key)) else { return false };
        self.wanted.insert(key.to_owned());
        entry.jwt = Jwt::Loaded(token.clone());
        self.changed.insert(key.to_owned());
        if let Err(what) = claims::account(&token) {
            tracing::warn!(
                "The resolver leaves out account [{key}]: {}; its users cannot log in; push a corrected JWT",
                Rejection::Invalid(what)
            );
            self.remove_entry(key);
        }
        true
    }

    fn is_in_use(&self, key: &str) -> bool {
        self.wanted.contains(key) && self.entries.get(key).is_some_and(|entry| matches!(entry.jwt, Jwt::Loaded(_)))
    }

    pub(super) fn hash(&self) -> Hash {
        self.hash
    }

    pub(super) fn is_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    /// The accounts in use, which count as unchanged from here on.
    pub(super) fn take_tokens(&mut self) -> AccountTokens {
        let mut may_have_fewer_exporters = false;
        while !self.changed.is_empty() {
            for key in std::mem::take(&mut self.changed) {
                let former = self.tokens.remove(&*key);
                may_have_fewer_exporters |=
                    former.iter().flat_map(exporters).any(|it| self.missing_exporters.contains(it));
                let Some(token) = self.get(&key) else { continue };
                for exporter in exporters(&token) {
                    // Its clients log in without asking from now on, so it has to stay when nobody imports from it any more.
                    if self.has(exporter) || self.find(exporter).is_some() {
                        self.want(exporter)
                    } else {
                        _ = self.missing_exporters.insert(exporter.to_owned())
                    }
                }
                self.tokens.insert(key.into(), token);
            }
        }
        if may_have_fewer_exporters {
            let imported: HashSet<&str> = self.tokens.values().flat_map(exporters).collect();
            self.missing_exporters.retain(|key| imported.contains(&**key));
        }
        self.tokens.clone()
    }

    /// Whether the directory has a file for an account, or may have one.
    pub(super) fn has_file(&self, key: &str) -> bool {
        self.file_of(key).is_some_and(|file| !matches!(file.try_exists(), Ok(false)))
    }

    /// Whether an account is gone, with this JWT or a later one.
    pub(super) fn has_deleted(&self, token: &AccountToken) -> bool {
        !self.has(&token.subject) && self.deleted.get(&token.subject) >= Some(&token.issued_at)
    }

    /// When the JWT of an account reaches its `ttl`.
    pub(super) fn stale_at(&self, key: &str) -> Option<Instant> {
        Some(self.entries.get(key)?.confirmed_at + self.ttl()?)
    }

    /// Takes the JWTs that the directory has, and makes it if it is missing. A file that cannot be used gets a warning.
    ///
    /// # Errors
    /// The directory cannot be made or listed.
    pub(super) fn read_directory(&mut self) -> io::Result<()> {
        let Some(Directory { path, kind, .. }) = self.directory.clone() else { return Ok(()) };
        DirBuilder::new().recursive(true).mode(0o750).create(&path)?;
        let mut names = Vec::new();
        for entry in fs::read_dir(&path)? {
            let entry = entry?;
            let written = entry.metadata().and_then(|file| file.modified()).unwrap_or(SystemTime::UNIX_EPOCH);
            names.extend(entry.file_name().into_string().map(|name| (written, name)));
        }
        names.sort_unstable();
        self.files.clear();
        for (_, name) in names {
            let outcome = match (name.strip_suffix(SUFFIX), name.strip_suffix(DELETED)) {
                (Some(key), _) => self.read_file(&path.join(&name), key),
                (_, Some(key)) if matches!(kind, Kind::Full { .. }) => read_text(&path.join(&name))
                    .and_then(|text| decode(key, &text))
                    .map(|it| self.bury(key, it.issued_at)),
                _ => Ok(()),
            };
            if let Err(what) = outcome {
                tracing::warn!("The resolver leaves out {:?}: {what}; correct or remove that file", path.join(name));
            }
        }
        Ok(())
    }

    fn read_file(&mut self, path: &Path, key: &str) -> Result<(), String> {
        let text = read_text(path)?;
        if !self.has_saved(key, &text) {
            self.put(decode(key, &text)?, Origin::File).map_err(|rejection| rejection.to_string())?;
        }
        self.note_file(key);
        Ok(())
    }

    /// Whether the file of an account has this very text. That spares checking the signatures of a whole pack or directory.
    pub(super) fn has_saved(&self, key: &str, text: &str) -> bool {
        self.entries.get(key).is_some_and(|entry| entry.is_saved && entry.hash == hash_of(text))
    }

    /// Takes a JWT unless a later one is here, and gives whether the account has changed. The file is flushed on return.
    ///
    /// # Errors
    /// See [`Rejection`].
    pub(super) fn put(&mut self, token: AccountToken, origin: Origin) -> Result<bool, Rejection> {
        let (key, hash) = (token.subject.clone(), hash_of(token.text()));
        let is_new = self.entries.get(&key).is_none_or(|entry| entry.hash != hash);
        if is_new {
            self.admit(&token, &hash, origin)?;
            let has_jetstream = claims::storage(&token.claims.limits).is_some();
            let is_in_use = !matches!(self.kind(), Some(Kind::Full { .. }))
                || self.wanted.contains(&key)
                || self.missing_exporters.contains(&key)
                // Whoever needed it before it was deleted may not ask again.
                || self.deleted.contains_key(&key)
                || self.wants_all_with_jetstream && has_jetstream;
            // That checks the signature of each activation, which a start leaves until the account is wanted.
            if is_in_use || origin != Origin::File || self.has(&key) {
                check_claims(&token, origin)?;
            }
            let (mut superseded, mut overruled) = (Vec::new(), Vec::new());
            if let Some(old) = self.remove_entry(&key) {
                let order = old.issued_at.cmp(&token.issued_at);
                if order.is_eq() {
                    superseded.extend([old.hash].into_iter().chain(old.superseded).take(SUPERSEDED_MAX));
                }
                overruled
                    .extend(order.is_gt().then_some(old.hash).into_iter().chain(old.overruled).take(SUPERSEDED_MAX));
            }
            self.wanted.extend(is_in_use.then(|| key.clone()));
            self.toggle(&key, &hash);
            let entry = Entry {
                issued_at: token.issued_at,
                expires: token.expires,
                jwt: Jwt::InFile,
                hash,
                superseded,
                overruled,
                disputed_since: None,
                confirmed_at: Instant::now(),
                is_saved: false,
                has_jetstream,
            };
            self.entries.insert(key.clone(), entry);
        }
        let entry = self.entries.get_mut(&key).expect("it was there, or has just been put there");
        if matches!(entry.jwt, Jwt::InFile) && self.wanted.contains(&key) {
            entry.jwt = Jwt::Loaded(token.clone());
            self.changed.insert(key.clone());
        } else if matches!(entry.jwt, Jwt::InFile) && origin != Origin::File {
            entry.jwt = Jwt::Idle(token.text().into());
        }
        match origin {
            Origin::File => entry.is_saved = true,
            Origin::Copy => entry.confirmed_at = Instant::now(),
            // Somebody may have changed the file.
            Origin::Push => (entry.confirmed_at, entry.is_saved) = (Instant::now(), false),
        }
        self.save(&key, &token).map(|()| is_new).map_err(|error| Rejection::Unsaved(error.to_string()))
    }

    fn admit(&mut self, token: &AccountToken, hash: &Hash, origin: Origin) -> Result<(), Rejection> {
        if !self.trusts(&token.issuer) {
            return Err(Rejection::Untrusted);
        }
        let now = unix_seconds(SystemTime::now());
        let precedes = |issued_at: i64| is_earlier(token, origin, issued_at, now);
        // What was signed by a clock that is ahead must not come back from another server, and undo a revocation.
        let is_ahead = origin == Origin::Copy && token.issued_at > now + CLOCK_SKEW;
        let (kind, count) = (self.kind(), self.entries.len());
        let is_full = matches!(kind, Some(Kind::Full { .. }));
        // Without the JWT that it would replace, a copy cannot show that it undoes no revocation.
        let own = (origin == Origin::Copy).then(|| self.get(&token.subject)).flatten();
        match (self.entries.get_mut(&token.subject), self.deleted.get(&token.subject)) {
            (Some(known), _) if origin == Origin::Copy && known.overruled.contains(hash) => {
                return Err(Rejection::Outdated);
            }
            (Some(_), _) if is_ahead && !own.as_ref().is_some_and(|own| revokes_all_of(token, own)) => {
                return Err(Rejection::Ahead);
            }
            (Some(known), _) => {
                let is_tie = known.issued_at == token.issued_at && origin == Origin::Copy;
                if precedes(known.issued_at)
                    || (is_tie && !own.is_some_and(|own| known.yields_to(&own, token, hash, kind)))
                {
                    return Err(Rejection::Outdated);
                }
            }
            (None, Some(deleted)) if is_full && (is_ahead || origin == Origin::Copy && token.issued_at <= *deleted) => {
                return Err(Rejection::Deleted);
            }
            (None, Some(deleted)) if origin == Origin::Push && precedes(*deleted) => return Err(Rejection::Superseded),
            (None, _) if is_full && self.directory.as_ref().is_some_and(|directory| count >= directory.limit) => {
                return Err(Rejection::Full);
            }
            (None, _) => {}
        }
        Ok(())
    }

    fn save(&mut self, key: &str, token: &AccountToken) -> io::Result<()> {
        let entry = self.entries.get_mut(key).filter(|entry| !entry.is_saved);
        let Some((entry, directory)) = entry.zip(self.directory.as_ref()) else { return Ok(()) };
        regular_file::replace(&directory.path, &format!("{key}{SUFFIX}"), token.text().as_bytes())?;
        entry.is_saved = true;
        self.files.retain(|known| known != key);
        self.note_file(key);
        Ok(())
    }

    /// A cache has written or found a file. Beyond its limit the oldest one goes; the account stays in force.
    fn note_file(&mut self, key: &str) {
        let Some(Directory { path, kind: Kind::Cache { .. }, limit, .. }) = &self.directory else { return };
        if self.system_account.as_deref() != Some(key) {
            self.files.push_back(key.to_owned());
        }
        for oldest in self.files.drain(..self.files.len().saturating_sub(*limit)) {
            let file = path.join(format!("{oldest}{SUFFIX}"));
            if let Err(error) = fs::remove_file(&file) {
                tracing::warn!("The resolver cannot remove {file:?}: {error}; check the permissions of its directory");
            }
        }
    }

    /// Deletes an account, if it is here.
    ///
    /// # Errors
    /// Its file is left, so that it will be back after a restart.
    pub(super) fn delete(&mut self, key: &str) -> io::Result<()> {
        let entry = self.remove_entry(key);
        self.files.retain(|known| known != key);
        let Some(Directory { path, kind, .. }) = self.directory.clone() else { return Ok(()) };
        if let Some(entry) = entry {
            self.bury(key, entry.issued_at);
            self.wanted.remove(key);
        }
        let file = path.join(format!("{key}{SUFFIX}"));
        let outcome = match kind {
            Kind::Full { deletion: Deletion::Rename, .. } => fs::rename(file, path.join(format!("{key}{DELETED}"))),
            _ => fs::remove_file(file),
        };
        match outcome {
            Ok(()) => regular_file::flush_directory(&path),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn bury(&mut self, key: &str, issued_at: i64) {
        let latest = self.deleted.entry(key.to_owned()).or_insert(issued_at);
        *latest = issued_at.max(*latest);
    }

    fn remove_entry(&mut self, key: &str) -> Option<Entry> {
        let entry = self.entries.remove(key)?;
        self.toggle(key, &entry.hash);
        Some(entry)
    }

    /// A JWT has come or gone.
    fn toggle(&mut self, key: &str, hash: &Hash) {
        self.hash.iter_mut().zip(hash).for_each(|(sum, byte)| *sum ^= byte);
        self.changed.extend(self.wanted.get(key).cloned());
    }
}

/// The keys of the accounts from which one imports.
pub(super) fn exporters(token: &AccountToken) -> impl Iterator<Item = &str> {
    token.claims.imports.iter().map(|import| import.account.as_str())
}

/// The JWT of the account `key`, from a text that is said to be one.
///
/// # Errors
/// It is not.
pub(super) fn decode(key: &str, text: &str) -> Result<AccountToken, String> {
    match Token::decode(text.trim()) {
        Ok(token) if token.subject == key => Ok(Arc::new(token)),
        Ok(_) => Err("subject does not match jwt content".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

fn hash_of(text: &str) -> Hash {
    Sha256::digest(text).into()
}

fn read_text(path: &Path) -> Result<String, String> {
    let content = regular_file::read(path, 2 * TOKEN_BYTES_MAX).map_err(|error| error.to_string())?.unwrap_or_default();
    Ok(jwt::in_file(&content)?.ok_or("there is no JWT in it")?.to_owned())
}
