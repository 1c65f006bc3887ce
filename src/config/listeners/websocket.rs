//! The `websocket` block.

use std::time::Duration;

use crate::config::access::accounts::Access;
use crate::config::keys::read;
use crate::config::keys::{Key, rows};
use crate::config::listeners::tls::{self, TlsPeers};
use crate::config::values::non_empty;
use crate::config::{PortSpec, Secret};
use crate::wire::tls::TlsOptions;

/// A listener for NATS over WebSocket.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WebsocketOptions {
    /// Address to listen on; all addresses if absent.
    pub(crate) host: Option<String>,
    /// Port to listen on; the listener is off if absent.
    pub(crate) port: Option<PortSpec>,
    /// `host[:port]` to state instead of the address listened on.
    pub(crate) advertise: Option<String>,
    /// TLS of this listener.
    pub(crate) tls: Option<TlsOptions>,
    /// Connections without TLS are meant.
    pub(crate) no_tls: bool,
    /// Browsers must have loaded their page from this host.
    pub(crate) same_origin: bool,
    /// Browsers must have loaded their page from one of these origins; any if empty.
    pub(crate) allowed_origins: Vec<String>,
    /// Handshake timeout; 2 s if absent.
    pub(crate) handshake_timeout: Option<Duration>,
    /// Compress messages for clients that can take it.
    pub(crate) compression: bool,
    /// Cookie that holds a user token.
    pub(crate) jwt_cookie: Option<String>,
    /// Cookie that holds a user name.
    pub(crate) user_cookie: Option<String>,
    /// Cookie that holds a password.
    pub(crate) pass_cookie: Option<String>,
    /// Cookie that holds a token.
    pub(crate) token_cookie: Option<String>,
    /// More headers of the answer to the handshake.
    pub(crate) headers: Vec<(String, String)>,
    /// Time between pings, if it differs from other clients'.
    pub(crate) ping_interval: Option<Duration>,
    /// The user that connections without credentials become.
    pub(crate) no_auth_user: Option<String>,
    /// Credentials required of clients of this listener, instead of the general ones.
    pub(crate) authorization: ListenerAuthorization,
}

impl WebsocketOptions {
    /// True if there is to be a listener: one without a port is off.
    #[must_use]
    pub(crate) fn is_on(&self) -> bool {
        self.port.is_some_and(|port| port != PortSpec::Fixed(0))
    }

    /// Address to listen on.
    pub(crate) fn host(&self) -> &str {
        self.host.as_deref().unwrap_or("0.0.0.0")
    }

    /// The rules that these options break, themselves or together with `access`.
    pub fn check(&self, access: &Access) -> Vec<String> {
        let mut errors = Vec::new();
        if !self.is_on() {
            return errors;
        }
        if self.tls.is_none() && !self.no_tls {
            errors.push("websocket requires TLS configuration".to_owned());
        }
        let strange = self.allowed_origins.iter().filter(|text| crate::wire::websocket::origin(text).is_none());
        errors.extend(strange.map(|text| format!("websocket: not an origin: \"{}\"", text.escape_debug())));
        let broken = |text: &String| text.contains(['\r', '\n']);
        if self.headers.iter().any(|(name, value)| name.contains([':', ' ']) || broken(name) || broken(value)) {
            errors.push("websocket: a name or value of 'headers' cannot be used".to_owned());
        }
        errors.extend(self.authorization.check("websocket", access));
        if let Some(name) = self.jwt_cookie.as_ref().filter(|_| !access.operators.are_asked()) {
            errors.push(format!(
                "trusted operators or trusted keys configuration is required for JWT authentication via cookie \"{}\"",
                name.escape_debug()
            ));
        }
        errors.extend(self.no_auth_user.as_deref().and_then(|name| access.check_no_auth_user(name).err()));
        errors
    }
}

/// Credentials required by one listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ListenerAuthorization {
    /// User name.
    pub(crate) user: Option<String>,
    /// Password.
    pub(crate) pass: Option<Secret>,
    /// Token.
    pub(crate) token: Option<Secret>,
    /// Login timeout.
    pub(crate) timeout: Option<Duration>,
}

impl ListenerAuthorization {
    /// The rules that those of the block of this `name` break.
    pub(super) fn check(&self, name: &str, access: &Access) -> Vec<String> {
        let (Self { user, pass, token, .. }, mut errors) = (self, Vec::new());
        if pass.is_some() && user.is_none() {
            errors
                .push(format!("{name}: a password without a user name would let everybody in; give the user name too"));
        }
        if user.as_deref() == Some("") || token.as_ref().is_some_and(|token| token.expose().is_empty()) {
            errors.push(format!("{name}: an empty user name or token would let everybody in"));
        }
        for (is_there, what) in [(user.is_some(), "username"), (token.is_some(), "token")] {
            if is_there && access.has_users() {
                errors.push(format!("{name} authentication {what} not compatible with presence of users/nkeys"));
            }
        }
        errors
    }
}

pub(crate) const KEYS: &[Key<WebsocketOptions>] = &[
    Key::<WebsocketOptions>::other(
        &["listen"],
        "port or \"host:port\"",
        "\"0.0.0.0:8080\"",
        "Address to listen on",
        |ws, item, _| {
            let (host, port) = read::address(item.node)?;
            (ws.host, ws.port) = (host.or(ws.host.take()), Some(port));
            Ok(())
        },
    ),
    Key::any_text(&["host", "net"], "\"0.0.0.0\"", "Host to listen on", |ws, text| ws.host = Some(text.to_owned())),
    Key::port(&["port"], "8080", "Port to listen on, -1 for a random one", |ws, port| ws.port = Some(port)),
    Key::any_text(&["advertise"], "\"example.org:443\"", "Address to state to clients", |ws, text| {
        ws.advertise = Some(text.to_owned())
    }),
    Key::<WebsocketOptions>::block(
        &["tls"],
        "TLS of this listener, as the top level tls",
        |ws, item, map, reader| ws.tls = Some(tls::options(item, map, TlsPeers::Clients, reader)),
        Vec::new,
    )
    .live(),
    Key::<WebsocketOptions>::boolean(&["no_tls"], "false", "Serve without TLS", |ws, on| ws.no_tls = on),
    Key::<WebsocketOptions>::boolean(&["same_origin"], "false", "Browsers must come from this host", |ws, on| {
        ws.same_origin = on
    }),
    Key::<WebsocketOptions>::other(
        &["allowed_origins", "allowed_origin", "allow_origins", "allow_origin", "origins", "origin"],
        "array of strings",
        "[ \"https://example.org\" ]",
        "Browsers must come from one of these",
        |ws, item, _| {
            ws.allowed_origins = read::texts(item.node)?;
            Ok(())
        },
    ),
    Key::<WebsocketOptions>::seconds(
        &["handshake_timeout"],
        "\"2s\"",
        "How long the handshake may take",
        |ws, time| {
            ws.handshake_timeout = Some(time).filter(|time| !time.is_zero());
        },
    ),
    Key::<WebsocketOptions>::boolean(&["compression", "compress"], "false", "Compress messages", |ws, on| {
        ws.compression = on
    }),
    Key::any_text(&["jwt_cookie"], "jwt", "Cookie with a user JWT", |ws, text| ws.jwt_cookie = non_empty(text)),
    Key::any_text(&["user_cookie"], "user", "Cookie with a user name", |ws, text| ws.user_cookie = non_empty(text)),
    Key::any_text(&["pass_cookie"], "pass", "Cookie with a password", |ws, text| ws.pass_cookie = non_empty(text)),
    Key::any_text(&["token_cookie"], "token", "Cookie with a token", |ws, text| ws.token_cookie = non_empty(text)),
    Key::<WebsocketOptions>::other(
        &["headers"],
        "map of strings",
        "{ X-Header: value }",
        "More response headers",
        |ws, item, _| {
            ws.headers = read::map_of_texts(item.node)?;
            Ok(())
        },
    ),
    Key::<WebsocketOptions>::duration(
        &["ping_interval"],
        "\"2m\"",
        "Time between pings of a quiet client",
        |ws, time| {
            ws.ping_interval = Some(time).filter(|time| !time.is_zero());
        },
    ),
    Key::any_text(&["no_auth_user"], "guest", "User of connections without credentials", |ws, text| {
        ws.no_auth_user = non_empty(text)
    }),
    Key::<WebsocketOptions>::block(
        &["authorization", "authentication"],
        "Credentials required by this listener",
        |ws, _, map, reader| reader.keys(map, AUTHORIZATION, &mut ws.authorization),
        || rows(AUTHORIZATION),
    ),
];

pub(crate) const AUTHORIZATION: &[Key<ListenerAuthorization>] = &[
    Key::any_text(&["user", "username"], "app", "User name", |target, text| target.user = Some(text.to_owned())),
    Key::any_text(&["pass", "password"], "secret", "Password", |target, text| target.pass = Some(Secret::new(text))),
    Key::any_text(&["token"], "secret", "Token", |target, text| target.token = Some(Secret::new(text))),
    Key::seconds(&["timeout"], "2", "How long a client may take to log in", |target, time| {
        target.timeout = Some(time).filter(|time| !time.is_zero());
    }),
];
