//! The `leafnodes` block: servers that connect to this one or that this one connects to, account by account.

pub(crate) mod domains;
pub(crate) mod remote;

use std::collections::HashSet;
use std::fmt;
use std::time::Duration;

use nkeys::KeyPairType;

use self::remote::Remote;
use super::Secret;
use super::access::accounts::Access;
use super::access::authorization::{self, Identity, User};
use super::compression::{self, Compression, Mode};
use super::grammar::{Map, Value};
use super::keys::{Item, Key, KeyReader, read, rows};
use super::links::{self, LinkOptions};
use super::listeners::tls::{self, TlsPeers};
use super::values::non_empty;
use crate::wire::tls::TlsOptions;

/// The default of each pause and timeout of dialling.
const DEFAULT_TIME: Duration = Duration::from_secs(1);
/// A longer one counts as this.
const TIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// How this server takes leafnodes, and whose leafnode it is.
#[derive(Clone, Debug, PartialEq)]
pub struct LeafnodeOptions {
    pub(crate) link: LinkOptions,
    pub(crate) authorization: Authorization,
    pub(crate) remotes: Vec<Remote>,
    /// Leafnodes of the other servers of the cluster are not told of this one.
    pub(crate) no_advertise: bool,
    /// Pause before dialling again.
    pub(crate) reconnect: Duration,
    pub(crate) dial_timeout: Duration,
    pub(crate) min_version: Option<Version>,
    /// Of the connections that are accepted.
    pub(crate) compression: Compression,
    /// No leafnode is told what other leafnodes want.
    pub(crate) isolates: bool,
}

/// Who may connect as a leafnode.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Authorization {
    /// Each with its account, unless that is the default one. Without any, leafnodes log in as clients do.
    pub(crate) users: Vec<(User, Option<String>)>,
    /// The account of leafnodes where nobody has to log in.
    pub(crate) account: Option<String>,
    has_password_without_user: bool,
    /// A user is named beside an nkey, which then does not count.
    pub(crate) has_unused_nkey: bool,
    /// Of the block itself. Its users have it already.
    pub(super) proxy_required: bool,
}

impl Authorization {
    /// Those that it names.
    pub(crate) fn accounts(&self) -> impl Iterator<Item = &str> {
        self.users.iter().map(|(_, account)| account).chain([&self.account]).flatten().map(String::as_str)
    }
}

/// `major.minor.patch` of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version([u32; 3]);

impl Version {
    /// What follows the three numbers, as in `2.11.0-RC.1`, does not count.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let numbers = text.strip_prefix('v').unwrap_or(text).split(['-', '+']).next()?.split('.');
        let numbers: Vec<u32> = numbers.map(|number| number.parse().ok()).collect::<Option<_>>()?;
        numbers.try_into().ok().map(Self)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}

impl Default for LeafnodeOptions {
    fn default() -> Self {
        Self {
            link: LinkOptions::default(),
            authorization: Authorization::default(),
            remotes: Vec::new(),
            no_advertise: false,
            reconnect: DEFAULT_TIME,
            dial_timeout: DEFAULT_TIME,
            min_version: None,
            compression: Compression::new(Mode::Auto),
            isolates: false,
        }
    }
}

impl AsMut<LinkOptions> for LeafnodeOptions {
    fn as_mut(&mut self) -> &mut LinkOptions {
        &mut self.link
    }
}

impl LeafnodeOptions {
    /// Whether there is anybody to accept or to dial.
    pub(crate) fn is_on(&self) -> bool {
        self.link.port.is_some() || !self.remotes.is_empty()
    }

    /// TLS for dialling a remote. Keys that the listener pins hold for a remote that pins none, as in the reference.
    pub(crate) fn tls_of(&self, remote: &Remote) -> TlsOptions {
        let mut tls = remote.tls.clone().unwrap_or_default();
        if let Some(common) = self.link.tls.as_ref().filter(|_| tls.pinned_certs.is_empty()) {
            tls.pinned_certs.clone_from(&common.pinned_certs);
        }
        tls
    }

    /// What keeps a server with these settings from starting.
    pub(super) fn check(&self, access: &Access) -> Vec<String> {
        let mut errors = self.link.check("leafnodes");
        if self.authorization.has_password_without_user {
            errors.push("leafnodes: a password without a user name would let everybody in".to_owned());
        }
        for name in self.authorization.accounts() {
            errors.extend(check_account(name, "leafnode authorization", access));
        }
        for (at, remote) in self.remotes.iter().enumerate() {
            errors.extend(remote.check().map(|what| format!("leafnode remote {} ({remote}) {what}", at + 1)));
            errors.extend(check_account(&remote.account, "leafnode remote", access));
            if self.remotes[..at].iter().any(|earlier| earlier.joins_as(remote)) {
                errors.push(format!("duplicate remote {remote}"));
            }
        }
        errors.dedup();
        errors
    }

    /// What the log says when a reload brings `new`.
    pub(super) fn changes(&self, new: &Self) -> Vec<String> {
        let removed = self.remotes.iter().filter(|old| !new.remotes.iter().any(|remote| remote.joins_as(old)));
        let others =
            new.remotes.iter().filter_map(|remote| match self.remotes.iter().find(|old| old.joins_as(remote)) {
                None => Some(format!("{remote} added")),
                Some(old) if old.is_disabled != remote.is_disabled => {
                    Some(format!("{remote} Disabled value is: {}", remote.is_disabled))
                }
                Some(old) => (old != remote).then(|| format!("{remote} changed")),
            });
        let remotes = removed.map(|old| format!("{old} removed")).chain(others);
        let remotes = remotes.map(|what| format!("Reloaded: LeafNode Remote {what}"));
        remotes.chain(["Reloaded: leafnodes".to_owned()]).collect()
    }
}

/// What is wrong with the name of an account at `place`.
fn check_account(name: &str, place: &str, access: &Access) -> Option<String> {
    if access.operators.are_asked() {
        let is_key = crate::wire::jwt::is_key(name, &KeyPairType::Account);
        return (!is_key)
            .then(|| format!("operator mode requires the public nkey of an account in {place}, got {name:?}"));
    }
    let is_system = !access.no_system_account && name == access.system_account_name();
    let is_there = is_system || access.may_have_account(name);
    (!is_there).then(|| format!("cannot find local account {name:?} specified in {place}"))
}

type BlockKey = Key<LeafnodeOptions>;

/// The keys of the block.
pub(super) const KEYS: &[BlockKey] = &[
    links::listen("\"0.0.0.0:7422\""),
    links::host(),
    links::port("7422"),
    BlockKey::block(&["authorization"], "Credentials of leafnodes; those of clients if absent", authorize, || {
        rows(USER).into_iter().chain(rows(AUTHORIZATION)).collect()
    })
    .live(),
    BlockKey::other(
        &["remotes"],
        "array of maps",
        "[ { url: \"nats-leaf://hub:7422\" } ]",
        "Hubs to connect to",
        |block, item, reader| {
            block.remotes = maps(item, remote::KEYS, "remote leafnode", reader)?;
            Ok(())
        },
    )
    .entries(|| rows(remote::KEYS))
    .live()
    .example(),
    BlockKey::block(
        &["tls"],
        "TLS, as the top level tls",
        |block, item, map, reader| block.link.tls = Some(tls::options(item, map, TlsPeers::Clients, reader)),
        Vec::new,
    )
    .live(),
    links::advertise(&["advertise", "leafnode_advertise"], "\"host:7422\""),
    BlockKey::boolean(
        &["no_advertise"],
        "false",
        "Do not let the other servers tell their leafnodes of this one",
        |block, on| block.no_advertise = on,
    ),
    BlockKey::duration(
        &["reconnect", "reconnect_delay", "reconnect_interval"],
        "\"1s\"",
        "Pause before connecting again",
        |block, time| {
            block.reconnect = given(time).unwrap_or(DEFAULT_TIME);
        },
    )
    .live(),
    BlockKey::duration(&["dial_timeout"], "\"1s\"", "How long connecting may take", |block, time| {
        block.dial_timeout = given(time).unwrap_or(DEFAULT_TIME);
    })
    .live(),
    BlockKey::text(&["min_version", "minimum_version"], "\"2.8.0\"", "Oldest version of a leafnode", |block, text| {
        let version = Version::parse(text).ok_or_else(|| format!("invalid leafnode's minimum version {text:?}"))?;
        if version < Version([2, 8, 0]) {
            return Err("the minimum version should be at least 2.8.0".to_owned());
        }
        block.min_version = Some(version);
        Ok(())
    })
    .live()
    .example(),
    BlockKey::other(
        &["compression"],
        compression::FORMS,
        "s2_auto",
        "Compression of accepted connections",
        |block, item, reader| {
            compression::read(item, reader, Mode::Auto).map(|compression| block.compression = compression)
        },
    )
    .live(),
    BlockKey::boolean(
        &["isolate_leafnode_interest", "isolate"],
        "false",
        "Do not tell leafnodes of each other's interest",
        |block, on| block.isolates = on,
    )
    .live(),
    links::write_deadline().live(),
    links::write_timeout().live(),
];

/// The `authorization` block, or one of its `users`.
#[derive(Default)]
struct Login {
    user: Option<String>,
    password: Option<Secret>,
    account: Option<String>,
    proxy_required: bool,
    nkey: Option<String>,
    timeout: Option<Duration>,
    users: Vec<Login>,
}

const USER: &[Key<Login>] = &[
    Key::<Login>::any_text(&["user", "username"], "leaf", "User name", |login, text| login.user = non_empty(text))
        .live()
        .example(),
    Key::<Login>::any_text(&["pass", "password"], "secret", "Password, or its bcrypt hash", |login, text| {
        login.password = Some(Secret::new(text))
    })
    .live()
    .example(),
    Key::<Login>::any_text(&["account"], "A", "Account that the leafnode joins", |login, text| {
        login.account = non_empty(text)
    })
    .live()
    .example(),
    Key::<Login>::boolean(&["proxy_required"], "false", "Only through a trusted proxy", |login, on| {
        login.proxy_required = on
    })
    .live(),
];

const AUTHORIZATION: &[Key<Login>] = &[
    Key::<Login>::text(&["nkey"], "\"U…\"", "Public nkey, instead of user and password", |login, text| {
        read::public_nkey(text, &KeyPairType::User, "leafnode authorization").map(|key| login.nkey = Some(key))
    })
    .live()
    .example(),
    Key::<Login>::other(
        &["timeout"],
        "seconds or duration",
        "2",
        "How long a leafnode may take to log in",
        |login, item, reader| authorization::login_timeout(item, reader).map(|time| login.timeout = given(time)),
    )
    .live(),
    Key::<Login>::other(
        &["users"],
        "array of maps",
        "[ { user: leaf, password: secret, account: A } ]",
        "Several users",
        |login, item, reader| maps(item, USER, "user", reader).map(|users| login.users = users),
    )
    .live()
    .example(),
];

fn authorize(block: &mut LeafnodeOptions, item: &Item<'_>, map: &Map, reader: &mut KeyReader) {
    let mut single = Login::default();
    reader.keys_of("", map, &[USER, AUTHORIZATION], &mut single);
    if let Some(what) = single.user.as_ref().map(|_| "user/pass").or(single.nkey.as_ref().map(|_| "nkey"))
        && !single.users.is_empty()
    {
        reader.error(item.at, format!("can not have a single {what} and a users array"));
    }
    let mut names = HashSet::new();
    for login in &single.users {
        match &login.user {
            Some(name) if names.insert(name) => {}
            Some(name) => reader.error(item.at, format!("duplicate user {name:?} detected in leafnode authorization")),
            None => reader.error(item.at, "a user in leafnode authorization has no name"),
        }
    }
    let logins = || single.users.iter().chain([&single]);
    let user = |login: &Login| {
        let named = login.user.clone().map(|user| Identity::Password { user, password: login.password.clone() });
        let identity = named.or(login.nkey.clone().map(Identity::Nkey))?;
        let proxy_required = login.proxy_required || single.proxy_required;
        Some((
            User { identity, permissions: None, connection_types: Vec::new(), proxy_required },
            login.account.clone(),
        ))
    };
    let lacks_password = |login: &Login| login.password.as_ref().is_none_or(|it| it.expose().is_empty());
    if logins().any(|login| login.user.is_some() && login.nkey.is_some() && lacks_password(login)) {
        reader.error(item.at, "a user beside an nkey in leafnode authorization would get in by its name alone");
    }
    if logins().filter_map(user).next().is_none() {
        links::warn_of_empty_credentials(item, map, reader);
    }
    block.link.auth_timeout = single.timeout;
    block.authorization = Authorization {
        users: logins().filter_map(user).collect(),
        account: single.account.clone(),
        has_password_without_user: single.password.is_some() && single.user.is_none(),
        has_unused_nkey: logins().any(|login| login.user.is_some() && login.nkey.is_some()),
        proxy_required: single.proxy_required,
    };
}

/// Reads an array of maps.
fn maps<T: Default>(item: &Item<'_>, keys: &[Key<T>], what: &str, reader: &mut KeyReader) -> Result<Vec<T>, String> {
    let Value::Array(nodes) = &item.node.value else {
        return Err(format!("Expected {} field to be an array, got {}", item.key, item.node.value.kind()));
    };
    let mut entries = Vec::new();
    for node in nodes {
        let mut entry = T::default();
        match &node.value {
            Value::Map(map) => reader.keys(map, keys, &mut entry),
            other => reader.error(&node.at, format!("Expected {what} entry to be a map, got {}", other.kind())),
        }
        entries.push(entry);
    }
    Ok(entries)
}

/// Zero asks for the default.
fn given(time: Duration) -> Option<Duration> {
    (!time.is_zero()).then_some(time.min(TIME_MAX))
}
