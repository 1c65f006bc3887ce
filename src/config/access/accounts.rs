//! Accounts: the `accounts` block, and the whole of who may do what ([`Access`]).

use std::collections::HashSet;

use nkeys::KeyPairType;

use crate::base::subject;
use crate::config::access::authorization::{self, AuthCallout, Identity, User};
use crate::config::access::exports::{self, Export, Import};
use crate::config::access::mappings::{self, Mapping};
use crate::config::access::operators::Operators;
use crate::config::access::permissions::{self, Permissions};
use crate::config::grammar::Value;
use crate::config::jetstream::{self, StorageLimits, Tiers};
use crate::config::keys::read;
use crate::config::keys::{Item, Key, KeyReader, rows};

/// Users and accounts with their permissions, beyond one user or token for everybody.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Access {
    /// The file has an `authorization` block, whatever it says.
    pub(crate) has_authorization: bool,
    /// Users of the default account.
    pub(crate) users: Vec<User>,
    /// Permissions of users of the default account that have none of their own.
    pub(crate) default_permissions: Option<Permissions>,
    /// Logins are decided by a service.
    pub(crate) callout: Option<AuthCallout>,
    /// Connections must come through a trusted proxy.
    pub(crate) proxy_required: bool,
    /// Public nkeys of those proxies.
    pub(crate) trusted_proxies: Vec<String>,
    /// The user that connections without credentials become.
    pub(crate) no_auth_user: Option<String>,
    /// Accounts beside the default one.
    pub(crate) accounts: Vec<Account>,
    /// Name of the system account, if it is given.
    pub(crate) system_account: Option<String>,
    /// There is no system account.
    pub(crate) no_system_account: bool,
    /// Subject mappings of the default account.
    pub(crate) mappings: Vec<Mapping>,
    /// Whoever vouches for accounts and their users, instead of this configuration.
    pub(crate) operators: Operators,
}

/// An account: a subject space of its own.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Account {
    /// Its name.
    pub(crate) name: String,
    /// Its users.
    pub(crate) users: Vec<User>,
    /// Permissions of its users that have none of their own.
    pub(crate) default_permissions: Option<Permissions>,
    /// Exports to other accounts.
    pub(crate) exports: Vec<Export>,
    /// Imports from other accounts.
    pub(crate) imports: Vec<Import>,
    /// Subject mappings.
    pub(crate) mappings: Vec<Mapping>,
    /// Limits.
    pub(crate) limits: AccountLimits,
    /// What it may store; `None` if it may have no streams.
    pub(crate) storage: Option<StorageLimits>,
    /// The same by the number of replicas, where it depends on that; `storage` is what applies here.
    pub(crate) tiers: Tiers,
    /// Public account nkey.
    pub(crate) nkey: Option<String>,
    /// Tracing of messages with `traceparent`.
    pub(crate) trace: Option<TraceSettings>,
}

/// Which messages with a sampled `traceparent` are traced, and where to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TraceSettings {
    /// Subject of the events.
    pub(crate) destination: String,
    /// Share of the messages, in percent.
    pub(crate) sampling: u8,
}

/// Limits of an account; no limit where absent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AccountLimits {
    /// Client connections.
    pub(crate) max_connections: Option<usize>,
    /// Subscriptions of one connection.
    pub(crate) max_subscriptions: Option<usize>,
    /// Largest message.
    pub(crate) max_payload: Option<usize>,
    /// Leafnode connections.
    pub(crate) max_leafnodes: Option<usize>,
}

/// The account that belongs to whoever names no other.
pub(crate) const DEFAULT_ACCOUNT: &str = "$G";
/// The system account, if no other one is named.
const SYSTEM_ACCOUNT: &str = "$SYS";

pub(crate) const ACCOUNT: &[Key<Account>] = &[
    Key::<Account>::other(
        &["users"],
        "array of users",
        "[ { user: app, password: secret } ]",
        "Users of the account",
        |account, item, reader| {
            account.users = authorization::users(item, reader)?;
            Ok(())
        },
    )
    .entries(|| rows(authorization::USER))
    .live(),
    Key::<Account>::other(
        &["default_permissions"],
        "permissions",
        "{ publish: \">\", subscribe: \">\" }",
        "Permissions of users that have none of their own",
        |account, item, reader| {
            account.default_permissions = Some(permissions::permissions(item, reader)?);
            Ok(())
        },
    )
    .live(),
    Key::<Account>::other(
        &["exports"],
        "array of exports",
        "[ { stream: \"events.>\" }, { service: \"help\", accounts: [ B ], response: single } ]",
        "What other accounts may import",
        |account, item, reader| {
            account.exports = exports::exports(item, reader)?;
            Ok(())
        },
    )
    .entries(|| rows(exports::EXPORT))
    .live(),
    Key::<Account>::other(
        &["imports"],
        "array of imports",
        "[ { stream: { account: B, subject: \"events.>\" }, prefix: b } ]",
        "What this account takes from others; also service, to, share",
        |account, item, reader| {
            account.imports = exports::imports(item, reader)?;
            Ok(())
        },
    )
    .entries(|| rows(exports::IMPORT))
    .live(),
    Key::<Account>::other(
        &["mappings", "maps"],
        "map",
        "{ \"a.*\": \"b.$1\" }",
        "Subject mappings",
        |account, item, reader| {
            account.mappings = mappings::mappings(item, reader)?;
            Ok(())
        },
    )
    .live(),
    Key::<Account>::block(
        &["limits"],
        "Limits; -1 means none",
        |account, _, map, reader| reader.keys(map, LIMITS, &mut account.limits),
        || rows(LIMITS),
    )
    .live(),
    Key::<Account>::other(
        &["jetstream"],
        "boolean, enabled, or map",
        "enabled",
        "Streams of the account and their limits",
        jetstream::account,
    )
    .entries(|| rows(jetstream::ACCOUNT))
    .live(),
    Key::<Account>::text(&["nkey"], "\"A…\"", "Public nkey of the account", |account, text| {
        account.nkey = Some(read::public_nkey(text, &KeyPairType::Account, "an account")?);
        Ok(())
    })
    .live(),
    Key::<Account>::other(
        &["msg_trace", "trace_dest"],
        "subject or { dest, sampling }",
        "trace.dest",
        "Where traces of messages with a sampled traceparent go",
        |account, item, reader| {
            account.trace = trace_settings(item, reader)?;
            Ok(())
        },
    )
    .live(),
];

/// Sets a limit; a negative number means none.
macro_rules! limit {
    ($names:expr, $help:expr, $field:ident) => {
        Key::integer($names, "-1", $help, |limits: &mut AccountLimits, number| {
            limits.$field = usize::try_from(number).ok();
            Ok(())
        })
    };
}

const LIMITS: &[Key<AccountLimits>] = &[
    limit!(&["max_connections", "max_conn"], "Client connections", max_connections),
    limit!(&["max_subscriptions", "max_subs"], "Subscriptions of one connection", max_subscriptions),
    limit!(&["max_payload", "max_pay"], "Largest message", max_payload),
    limit!(&["max_leafnodes", "max_leafs"], "Leafnode connections", max_leafnodes),
];

#[derive(Default)]
struct RawTrace {
    destination: Option<String>,
    sampling: Option<u8>,
}

const TRACE: &[Key<RawTrace>] = &[
    Key::text(&["dest", "destination"], "trace.dest", "Subject", |raw, text| {
        raw.destination = Some(text.to_owned());
        trace_subject(text).map(drop)
    }),
    Key::other(&["sampling"], "integer or \"n%\"", "100", "Share of messages", |raw, item, _| {
        raw.sampling = Some(exports::percentage(item.node)?);
        Ok(())
    }),
];

fn trace_subject(text: &str) -> Result<String, String> {
    let is_valid = subject::is_valid_literal(text.as_bytes());
    if is_valid { Ok(text.to_owned()) } else { Err(format!("Trace destination \"{text}\" is not valid")) }
}

fn trace_settings(item: &Item<'_>, reader: &mut KeyReader) -> Result<Option<TraceSettings>, String> {
    let mut raw = RawTrace::default();
    match &item.node.value {
        Value::Text(text) => raw.destination = Some(trace_subject(text)?),
        Value::Map(map) => reader.keys(map, TRACE, &mut raw),
        other => return Err(format!("Expected {} to be a subject or a map, got {}", item.key, other.kind())),
    }
    if raw.sampling.is_some() && raw.destination.is_none() {
        return Err("Trace destination sampling ignored since no destination was set".to_owned());
    }
    Ok(raw.destination.map(|destination| TraceSettings { destination, sampling: raw.sampling.unwrap_or(100) }))
}

/// Reads the `accounts` block: a map of accounts, or an array of their names.
pub(crate) fn accounts(item: &Item<'_>, reader: &mut KeyReader) -> Result<Vec<Account>, String> {
    let mut accounts = Vec::new();
    let mut names = HashSet::new();
    match &item.node.value {
        Value::Array(_) => {
            for name in read::array_of_texts(item.node)? {
                if !names.insert(name.clone()) {
                    return Err(format!("Duplicate Account Entry: {name}"));
                }
                check_name(&name)?;
                accounts.push(Account { name, ..Account::default() });
            }
        }
        Value::Map(map) => {
            for (name, entry) in map.entries() {
                match (&entry.node.value, check_name(name)) {
                    (_, Err(what)) => reader.error(&entry.key_at, what),
                    (Value::Map(keys), Ok(())) => {
                        accounts.push(Account { name: name.to_owned(), ..reader.block(keys, ACCOUNT) })
                    }
                    _ if entry.is_variable => {}
                    (other, Ok(())) => {
                        let what = format!("Expected map entries for accounts, got {}", other.kind());
                        reader.error(&entry.key_at, what);
                    }
                }
            }
            exports::check(item, &accounts, reader);
        }
        other => return Err(format!("Expected accounts to be a map or an array of names, got {}", other.kind())),
    }
    Ok(accounts)
}

fn check_name(name: &str) -> Result<(), String> {
    match name {
        DEFAULT_ACCOUNT => Err(format!("\"{name}\" is a Reserved Account")),
        _ => Ok(()),
    }
}

impl Access {
    /// True if there are users, in any account.
    pub(crate) fn has_users(&self) -> bool {
        !self.users.is_empty() || self.accounts.iter().any(|account| !account.users.is_empty())
    }

    /// True if a user has this name or nkey, in any account.
    pub(crate) fn has_user(&self, name: &str) -> bool {
        let mut users = self.accounts.iter().flat_map(|account| &account.users).chain(&self.users);
        users.any(
            |user| matches!(&user.identity, Identity::Password { user, .. } | Identity::Nkey(user) if user == name),
        )
    }

    /// Checks that `name` can be the user of connections without credentials.
    pub(crate) fn check_no_auth_user(&self, name: &str) -> Result<(), String> {
        let problem = if !self.has_users() {
            "present, but users/nkeys are not defined"
        } else if !self.has_user(name) {
            "not present as user in authorization block or account configuration"
        } else {
            return Ok(());
        };
        Err(format!("no_auth_user: \"{}\" {problem}", name.escape_debug()))
    }

    /// Name of the system account, if it is not `$SYS`.
    #[must_use]
    pub(crate) fn system_account(&self) -> Option<&str> {
        self.system_account.as_deref().or_else(|| self.operators.system_account())
    }

    /// Name of the system account.
    #[must_use]
    pub(crate) fn system_account_name(&self) -> &str {
        self.system_account().unwrap_or(SYSTEM_ACCOUNT)
    }

    /// True if the file says no more of who may connect than that there is a system account, with or without users.
    /// Clients without credentials then come into the default account, as they do without any accounts; whoever has
    /// credentials has to be a user.
    #[must_use]
    pub(crate) fn has_only_system_account(&self) -> bool {
        let names_others = self.has_authorization || self.no_auth_user.is_some() || self.operators.are_asked();
        match &self.accounts[..] {
            [only] => !names_others && only.name == self.system_account_name(),
            _ => false,
        }
    }

    /// Whether an account is configured, or operators may vouch for it.
    pub(crate) fn may_have_account(&self, name: &str) -> bool {
        self.operators.are_asked()
            || name == DEFAULT_ACCOUNT
            || self.accounts.iter().any(|account| account.name == name)
    }

    /// Checks that the system account that is named is one of those that are configured. Where operators vouch for
    /// accounts, they do for this one too.
    pub(crate) fn check_system_account(&self) -> Result<(), String> {
        match self.system_account.as_deref() {
            Some(name) if !self.may_have_account(name) => {
                Err("error resolving system account: account missing".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Whether the system account is to have streams.
    pub(crate) fn stores_in_system_account(&self) -> bool {
        let name = self.system_account_name();
        !self.no_system_account && self.accounts.iter().any(|account| account.name == name && account.storage.is_some())
    }
}
