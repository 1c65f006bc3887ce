//! Users, what they may do, and the `authorization` block.
//!
//! The types here say what the file says, validated; they decide nothing about a connection.

use std::collections::HashSet;
use std::time::Duration;

use nkeys::KeyPairType;

use crate::config::access::accounts::Access;
use crate::config::access::permissions::{self, Permissions};
use crate::config::grammar::{Map, Position, Value, ValueNode};
use crate::config::keys::read;
use crate::config::keys::{Item, Key, KeyReader, rows};
use crate::config::values::duration;
use crate::config::{Options, Secret};

/// A longer time to log in is probably a mistake.
const TIMEOUT_USUAL: Duration = Duration::from_secs(60);

/// One user.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct User {
    /// Credentials.
    pub(crate) identity: Identity,
    /// Permissions; the defaults of the block or account if absent.
    pub(crate) permissions: Option<Permissions>,
    /// Kinds of connections the user may use; all if empty.
    pub(crate) connection_types: Vec<ConnectionType>,
    /// The connection must come through a trusted proxy.
    pub(crate) proxy_required: bool,
}

/// Credentials of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    /// A name and a password, which may be a bcrypt hash. Without a password the empty one is meant.
    Password {
        /// User name.
        user: String,
        /// Password.
        password: Option<Secret>,
    },
    /// A public nkey, `U…`.
    Nkey(String),
}

/// A kind of connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionType {
    /// NATS over TCP or TLS.
    Standard,
    /// NATS over WebSocket.
    Websocket,
    /// A leafnode.
    Leafnode,
    /// A leafnode over WebSocket.
    LeafnodeWs,
    /// MQTT.
    Mqtt,
    /// MQTT over WebSocket.
    MqttWs,
    /// A client inside the server's process.
    InProcess,
}

impl ConnectionType {
    /// What monitoring and events call a client of this kind.
    pub(crate) fn protocol(self) -> &'static str {
        match self {
            Self::Websocket => "websocket",
            Self::Mqtt | Self::MqttWs => "mqtt",
            _ => "nats",
        }
    }
}

/// Delegation of logins to a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AuthCallout {
    /// Public account nkey that signs the answers.
    pub(crate) issuer: String,
    /// Account in which the service runs; `$G` if absent.
    pub(crate) account: Option<String>,
    /// Users that log in without the service.
    pub(crate) users: Vec<String>,
    /// Public curve key for encryption.
    pub(crate) xkey: Option<String>,
    /// In the file: the accounts whose configured users the service decides about; all if empty. In a JWT: other
    /// accounts that it may put users into.
    pub(crate) allowed_accounts: Vec<String>,
}

impl AuthCallout {
    /// Errors about accounts that the file does not have.
    pub(crate) fn errors(&self, access: &Access) -> impl Iterator<Item = String> {
        let named = self.account.iter().map(|name| ("account", name));
        let named = named.chain(self.allowed_accounts.iter().map(|name| ("allowed account", name)));
        let missing = named.filter(|(_, name)| !access.may_have_account(name));
        missing.map(|(what, name)| format!("auth_callout {what} {name:?} not found in configured accounts"))
    }
}

/// The `authorization` block before its parts are distributed over the options.
#[derive(Debug, Default)]
pub(crate) struct AuthorizationBlock {
    pub(crate) user: Option<String>,
    pub(crate) pass: Option<Secret>,
    pub(crate) token: Option<Secret>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) users: Vec<User>,
    pub(crate) has_users: bool,
    pub(crate) default_permissions: Option<Permissions>,
    pub(crate) callout: Option<AuthCallout>,
    pub(crate) proxy_required: bool,
}

pub(crate) const KEYS: &[Key<AuthorizationBlock>] = &[
    Key::<AuthorizationBlock>::any_text(
        &["user", "username"],
        "\"app\"",
        "The one user name required of clients",
        |block, text| block.user = Some(text.to_owned()),
    )
    .live()
    .flag(&[], "user")
    .example(),
    Key::<AuthorizationBlock>::any_text(&["password", "pass"], "\"secret\"", "Password of the user", |block, text| {
        block.pass = Some(Secret::new(text))
    })
    .live()
    .flag_named(&["--pass"], "password")
    .example(),
    Key::<AuthorizationBlock>::any_text(
        &["token"],
        "\"secret\"",
        "Token required of clients, instead of user and password",
        |block, text| block.token = Some(Secret::new(text)),
    )
    .live()
    .flag_named(&["--auth"], "token")
    .example(),
    Key::<AuthorizationBlock>::other(
        &["timeout"],
        "seconds or duration",
        "2",
        "How long a client may take to log in; 2s if absent, with TLS 1s more than a handshake may take",
        |block, item, reader| {
            block.timeout = Some(login_timeout(item, reader)?);
            Ok(())
        },
    )
    .live()
    .example()
    .flag_named(&["--auth_timeout"], "duration")
    .flag_set_by(|block, text| {
        block.timeout = Some(duration::parse(text)?);
        Ok(())
    }),
    Key::<AuthorizationBlock>::other(
        &["users"],
        "array of users",
        "[ { user: app, password: secret, permissions: { publish: \"orders.>\", subscribe: [\"_INBOX.>\"] } } ]",
        "Users; each has user and password, or nkey; permissions, allowed_connection_types, proxy_required",
        |block, item, reader| {
            block.has_users = true;
            block.users = users(item, reader)?;
            Ok(())
        },
    )
    .entries(|| rows(USER))
    .live(),
    Key::<AuthorizationBlock>::other(
        &["default_permissions", "default_permission", "permissions"],
        "permissions",
        "{ publish: \">\", subscribe: \">\" }",
        "Permissions of users that have none of their own",
        |block, item, reader| {
            block.default_permissions = Some(permissions::permissions(item, reader)?);
            Ok(())
        },
    )
    .live(),
    Key::<AuthorizationBlock>::block(
        &["auth_callout", "auth_hook"],
        "Let a service decide about logins",
        |block, item, map, reader| {
            let callout = reader.block(map, CALLOUT);
            if callout.issuer.is_empty() {
                reader.error(item.at, "Authorization callouts require an issuer to be specified");
            }
            if callout.users.is_empty() {
                reader.error(item.at, "Authorization callouts require authorized users to be specified");
            }
            block.callout = Some(callout);
        },
        || rows(CALLOUT),
    )
    .live(),
    Key::<AuthorizationBlock>::boolean(
        &["proxy_required"],
        "false",
        "Refuse connections that come through no trusted proxy",
        |block, on| {
            block.proxy_required = on;
        },
    )
    .live(),
];

const CALLOUT: &[Key<AuthCallout>] = &[
    Key::text(&["issuer"], "\"A…\"", "Public nkey of the account that signs answers", |callout, text| {
        callout.issuer = read::public_nkey(text, &KeyPairType::Account, "an account")?;
        Ok(())
    }),
    Key::any_text(&["account", "acc"], "AUTH", "Account of the service", |callout, text| {
        callout.account = Some(text.to_owned())
    }),
    Key::other(
        &["auth_users", "users"],
        "array of strings",
        "[ auth ]",
        "Users of the service itself",
        |callout, item, _| {
            callout.users = read::array_of_texts(item.node)?;
            Ok(())
        },
    ),
    Key::text(&["xkey", "key"], "\"X…\"", "Public curve key that encrypts requests", |callout, text| {
        nkeys::XKey::from_public_key(text)
            .map_err(|_| format!("Expected callout xkey to be a valid public xkey, got {text:?}"))?;
        callout.xkey = Some(text.to_owned());
        Ok(())
    }),
    Key::other(
        &["allowed_accounts"],
        "array of strings",
        "[ APP ]",
        "If given, configured users of other accounts log in without the service",
        |callout, item, _| {
            callout.allowed_accounts = read::array_of_texts(item.node)?;
            Ok(())
        },
    ),
];

/// Applies a flag that stands for a key of the block. An empty user name or token, perhaps from an unset variable in a
/// script, would switch authentication off.
pub(crate) fn set_by_flag(
    options: &mut Options,
    set: &mut dyn FnMut(&mut AuthorizationBlock) -> Result<(), String>,
) -> Result<(), String> {
    let mut block = AuthorizationBlock::default();
    set(&mut block)?;
    let is_empty = |secret: &Secret| secret.expose().is_empty();
    if block.user.as_deref() == Some("") || block.token.as_ref().is_some_and(is_empty) {
        return Err("empty, which would let everybody in".to_owned());
    }
    options.user = block.user.or(options.user.take());
    options.pass = block.pass.or(options.pass.take());
    options.auth_token = block.token.or(options.auth_token.take());
    options.auth_timeout = block.timeout.or(options.auth_timeout);
    Ok(())
}

/// Login timeout. A long one gets a warning.
pub(crate) fn login_timeout(item: &Item<'_>, reader: &mut KeyReader) -> Result<Duration, String> {
    let timeout = read::seconds(item.node).map_err(|what| format!("field \"{}\": {what}", item.key))?;
    if timeout > TIMEOUT_USUAL {
        let what = format!(
            "invalid use of field \"{}\": a timeout of {} seconds is high, consider keeping it under {} seconds; an \
             unquoted 1m means a million, write \"1m\" for a minute",
            item.key,
            timeout.as_secs_f64(),
            TIMEOUT_USUAL.as_secs()
        );
        reader.warn(item.at, what);
    }
    Ok(timeout)
}

/// User as the file has it, not yet checked.
#[derive(Default)]
pub(crate) struct RawUser {
    user: Option<String>,
    password: Option<Secret>,
    nkey: Option<String>,
    permissions: Option<Permissions>,
    connection_types: Vec<ConnectionType>,
    proxy_required: bool,
}

pub(crate) const USER: &[Key<RawUser>] = &[
    Key::any_text(&["user", "username"], "app", "User name", |user, text| user.user = Some(text.to_owned())),
    Key::any_text(&["password", "pass"], "secret", "Password, plain or bcrypt", |user, text| {
        user.password = Some(Secret::new(text))
    }),
    Key::text(&["nkey"], "\"U…\"", "Public nkey, instead of user and password", |user, text| {
        user.nkey = Some(read::public_nkey(text, &KeyPairType::User, "a user")?);
        Ok(())
    }),
    Key::other(
        &["permissions", "permission", "authorization"],
        "permissions",
        "{ publish: \">\" }",
        "What the user may do",
        |user, item, reader| {
            user.permissions = Some(permissions::permissions(item, reader)?);
            Ok(())
        },
    ),
    Key::other(
        &["allowed_connection_types", "connection_types", "clients"],
        "array of strings",
        "[ STANDARD ]",
        "Kinds of connections the user may use",
        |user, item, _| {
            user.connection_types = connection_types(item.node)?;
            Ok(())
        },
    ),
    Key::boolean(&["proxy_required"], "false", "Only through a trusted proxy", |user, on| user.proxy_required = on),
];

/// Reads an array of users.
pub(crate) fn users(item: &Item<'_>, reader: &mut KeyReader) -> Result<Vec<User>, String> {
    let Value::Array(entries) = &item.node.value else {
        return Err(format!("Expected users field to be an array, got {}", item.node.value.kind()));
    };
    Ok(reader.entries(entries, user))
}

/// Nothing if the entry had errors of its own, which have been noted.
fn user(entry: &ValueNode, reader: &mut KeyReader) -> Result<Option<User>, String> {
    let Value::Map(map) = &entry.value else {
        return Err(format!("Expected user entry to be a map, got {}", entry.value.kind()));
    };
    let Some(raw) = reader.valid_block(map, USER) else { return Ok(None) };
    let identity = match (raw.nkey, raw.user) {
        (Some(nkey), None) if raw.password.is_none() => Identity::Nkey(nkey),
        (Some(_), _) => return Err("Nkey users do not take usernames or passwords".to_owned()),
        (None, Some(user)) if !user.is_empty() => Identity::Password { user, password: raw.password },
        (None, _) => return Err("User entry requires a user".to_owned()),
    };
    Ok(Some(User {
        identity,
        permissions: raw.permissions,
        connection_types: raw.connection_types,
        proxy_required: raw.proxy_required,
    }))
}

fn connection_types(node: &ValueNode) -> Result<Vec<ConnectionType>, String> {
    let read = |name: &String| {
        connection_type(name).ok_or_else(|| format!("invalid connection types [\"{}\"]", name.escape_debug()))
    };
    read::texts(node)?.iter().map(read).collect()
}

/// The kind of connection that has this name.
pub(crate) fn connection_type(name: &str) -> Option<ConnectionType> {
    CONNECTION_TYPES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, kind)| *kind)
}

const CONNECTION_TYPES: &[(&str, ConnectionType)] = &[
    ("STANDARD", ConnectionType::Standard),
    ("WEBSOCKET", ConnectionType::Websocket),
    ("LEAFNODE", ConnectionType::Leafnode),
    ("LEAFNODE_WS", ConnectionType::LeafnodeWs),
    ("MQTT", ConnectionType::Mqtt),
    ("MQTT_WS", ConnectionType::MqttWs),
    ("IN_PROCESS", ConnectionType::InProcess),
];

/// Reads an `authorization` block and checks what may stand in it together.
pub(crate) fn block(item: &Item<'_>, map: &Map, reader: &mut KeyReader) -> AuthorizationBlock {
    let block = reader.block(map, KEYS);
    let single = block.user.is_some() || block.pass.is_some();
    if single && block.token.is_some() {
        reader.error(item.at, "Cannot have a user/pass and token");
    }
    if single && block.has_users {
        reader.error(item.at, "Can not have a single user/pass and a users array");
    }
    if block.token.is_some() && block.has_users {
        reader.error(item.at, "Can not have a token and a users array");
    }
    if block.has_users && block.users.is_empty() {
        reader.notice(item.at, "there are no users, so that everybody may connect");
    }
    block
}

/// Reads the `authorization` block of a listener for servers: one user with a password.
pub(crate) fn single_user(item: &Item<'_>, map: &Map, owner: &str, reader: &mut KeyReader) -> AuthorizationBlock {
    let block = block(item, map, reader);
    if block.has_users {
        reader.error(item.at, format!("{owner} authorization does not allow multiple users"));
    }
    if block.token.is_some() {
        reader.error(item.at, format!("{owner} authorization does not support tokens"));
    }
    if block.callout.is_some() {
        reader.error(item.at, format!("{owner} authorization does not support callouts"));
    }
    if block.default_permissions.is_some() {
        let what = "invalid use of field \"authorization\": setting \"permissions\" within cluster authorization block \
                    is deprecated";
        reader.warn(item.at, what);
    }
    block
}

/// Refuses names and nkeys that occur twice among all users of the server.
#[derive(Default)]
pub(crate) struct UniqueUsers(HashSet<(bool, String)>);

impl UniqueUsers {
    pub(crate) fn check(&mut self, users: &[User], at: &Position, reader: &mut KeyReader) {
        for user in users {
            let (is_nkey, kind, name) = match &user.identity {
                Identity::Password { user, .. } => (false, "user", user),
                Identity::Nkey(nkey) => (true, "nkey", nkey),
            };
            if !self.0.insert((is_nkey, name.clone())) {
                reader.error(at, format!("Duplicate {kind} \"{}\" detected", name.escape_debug()));
            }
        }
    }
}
