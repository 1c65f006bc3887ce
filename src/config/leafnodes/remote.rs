//! An entry of `remotes`: the hub of one account.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use nkeys::{KeyPair, KeyPairType};

use super::{DEFAULT_TIME, given};
use crate::config::compression::{self, Compression, Mode};
use crate::config::grammar::Value;
use crate::config::keys::{Item, Key, read, rows};
use crate::config::links::{self, ServerUrl};
use crate::config::listeners::tls::{self, TlsPeers};
use crate::config::values::non_empty;
use crate::config::{DEFAULT_ACCOUNT, Secret};
use crate::wire::tls::TlsOptions;
use crate::wire::websocket::client::Extensions;

/// Port of a hub whose URL has none, whatever its scheme.
pub(crate) const DEFAULT_PORT: u16 = 7422;

/// A hub to connect to. It is shown without its secrets.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Remote {
    /// Servers of the hub's cluster; one of them is connected at a time.
    pub(crate) urls: Vec<RemoteUrl>,
    /// The account here.
    pub(crate) account: String,
    pub(crate) credentials_file: Option<PathBuf>,
    pub(crate) seed: Option<Secret>,
    pub(crate) tls: Option<TlsOptions>,
    /// This server dials, but has the role of the hub.
    pub(crate) is_hub: bool,
    pub(crate) deny_imports: Vec<String>,
    pub(crate) deny_exports: Vec<String>,
    pub(crate) no_randomize: bool,
    pub(crate) websocket: Extensions,
    /// The other side is not told what other leafnodes want.
    pub(crate) isolates: bool,
    /// This side asks not to be told that.
    pub(crate) requests_isolation: bool,
    pub(crate) compression: Compression,
    pub(crate) first_info_timeout: Duration,
    /// That of the block if absent.
    pub(crate) dial_timeout: Option<Duration>,
    pub(crate) is_disabled: bool,
    pub(crate) ignores_discovered: bool,
    pub(crate) proxy: Proxy,
}

/// Where a server of the hub is, and how it is spoken to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RemoteUrl {
    pub(crate) server: ServerUrl,
    pub(crate) is_websocket: bool,
    pub(crate) needs_tls: bool,
    /// Stands before `/leafnode` in the request for a WebSocket; empty, or with a slash in front.
    pub(crate) path: String,
}

/// An HTTP proxy that makes the connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Proxy {
    /// There is no proxy without it.
    pub(crate) url: Option<ServerUrl>,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<Secret>,
    /// The timeout for dialling if absent.
    pub(crate) timeout: Option<Duration>,
}

impl Default for Remote {
    fn default() -> Self {
        Self {
            urls: Vec::new(),
            account: DEFAULT_ACCOUNT.to_owned(),
            credentials_file: None,
            seed: None,
            tls: None,
            is_hub: false,
            deny_imports: Vec::new(),
            deny_exports: Vec::new(),
            no_randomize: false,
            websocket: Extensions::default(),
            isolates: false,
            requests_isolation: false,
            compression: Compression::new(Mode::Auto),
            first_info_timeout: DEFAULT_TIME,
            dial_timeout: None,
            is_disabled: false,
            ignores_discovered: false,
            proxy: Proxy::default(),
        }
    }
}

impl Remote {
    /// Whether both join the same account to the same hub, as the same user.
    pub(super) fn joins_as(&self, other: &Self) -> bool {
        (&self.account, &self.urls, &self.credentials_file, &self.seed)
            == (&other.account, &other.urls, &other.credentials_file, &other.seed)
    }

    /// Whether a connection that was made for one serves the other: they differ at most inside their `tls` blocks.
    pub(crate) fn connects_as(&self, other: &Self) -> bool {
        self.joins_as(other)
            && self.tls.is_some() == other.tls.is_some()
            && Self { tls: other.tls.clone(), ..self.clone() } == *other
    }

    /// What is wrong with it, as the end of a sentence.
    pub(super) fn check(&self) -> impl Iterator<Item = &'static str> {
        let is_mixed = self.urls.windows(2).any(|pair| pair[0].is_websocket != pair[1].is_websocket);
        [
            (self.urls.is_empty(), "has no url"),
            (is_mixed, "cannot have a mix of websocket and non-websocket urls"),
            (self.credentials_file.is_some() && self.seed.is_some(), "cannot have both credentials and an nkey"),
            (
                self.proxy.user.is_some() != self.proxy.password.is_some(),
                "needs both username and password of its proxy",
            ),
        ]
        .into_iter()
        .filter_map(|(is_wrong, what)| is_wrong.then_some(what))
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let urls: Vec<String> = self.urls.iter().map(|url| url.server.address()).collect();
        write!(f, "urls={urls:?}, account={:?}", self.account)
    }
}

impl RemoteUrl {
    fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let behind_login = rest.rsplit('@').next().unwrap_or_default();
        let path = behind_login.find('/').map_or("", |at| &behind_login[at..]);
        if !path.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("error parsing url, its path has a character that must be written as %XX".to_owned());
        }
        let scheme = scheme.to_ascii_lowercase();
        Ok(Self {
            server: ServerUrl::parse(&text[..text.len() - path.len()], DEFAULT_PORT)?,
            is_websocket: matches!(&*scheme, "ws" | "wss"),
            needs_tls: matches!(&*scheme, "tls" | "wss"),
            path: path.trim_end_matches('/').to_owned(),
        })
    }
}

const SUBJECTS: &str = "subject or array of subjects";

pub(super) const KEYS: &[Key<Remote>] = &[
    Key::<Remote>::other(
        &["url", "urls"],
        "URL or array of URLs",
        "\"nats-leaf://hub:7422\"",
        "Addresses: nats-leaf, tls, ws or wss",
        |remote, item, reader| {
            match &item.node.value {
                Value::Text(text) => remote.urls.push(RemoteUrl::parse(text)?),
                _ => remote.urls.extend(links::urls(item.node, reader, RemoteUrl::parse)?),
            }
            Ok(())
        },
    )
    .live()
    .example(),
    Key::<Remote>::any_text(&["account", "local"], "\"$G\"", "Account here", |remote, text| {
        remote.account = if text.is_empty() { DEFAULT_ACCOUNT } else { text }.to_owned()
    })
    .live(),
    Key::<Remote>::path(
        &["credentials", "creds"],
        "\"leaf.creds\"",
        "File with a user JWT and seed",
        |remote, path| {
            let at_home = |path: &PathBuf| Some(std::env::home_dir()?.join(path.strip_prefix("~").ok()?));
            remote.credentials_file = path.as_ref().and_then(at_home).or(path);
        },
    )
    .live()
    .example(),
    Key::<Remote>::text(&["nkey", "seed"], "\"SU…\"", "Seed of a user nkey", |remote, text| {
        if !KeyPair::from_seed(text).is_ok_and(|pair| pair.key_pair_type() == KeyPairType::User) {
            return Err("Remote leafnode nkey is not a valid seed".to_owned());
        }
        remote.seed = Some(Secret::new(text));
        Ok(())
    })
    .live()
    .example(),
    Key::<Remote>::block(
        &["tls"],
        "TLS, as the top level tls; a certificate is optional",
        |remote, item, map, reader| remote.tls = Some(tls::options(item, map, TlsPeers::Clients, reader)),
        Vec::new,
    )
    .live(),
    Key::<Remote>::boolean(&["hub"], "false", "This side is the hub", |remote, on| remote.is_hub = on).live(),
    Key::<Remote>::other(
        &["deny_imports", "deny_import"],
        SUBJECTS,
        "[]",
        "Subjects not taken from the other side",
        |remote, item, _| subjects(item).map(|list| remote.deny_imports = list),
    )
    .live(),
    Key::<Remote>::other(
        &["deny_exports", "deny_export"],
        SUBJECTS,
        "[]",
        "Subjects not given to the other side",
        |remote, item, _| subjects(item).map(|list| remote.deny_exports = list),
    )
    .live(),
    Key::<Remote>::boolean(&["no_randomize", "dont_randomize"], "false", "Try the addresses in order", |remote, on| {
        remote.no_randomize = on
    })
    .live(),
    Key::<Remote>::boolean(
        &["ws_compression", "ws_compress", "websocket_compression", "websocket_compress"],
        "false",
        "Compress WebSocket, instead of S2",
        |remote, on| remote.websocket.deflates = on,
    )
    .live(),
    Key::<Remote>::boolean(
        &["ws_no_masking", "websocket_no_masking"],
        "false",
        "Do not mask WebSocket frames",
        |remote, on| remote.websocket.unmasked = on,
    )
    .live(),
    Key::<Remote>::other(
        &["jetstream_cluster_migrate", "js_cluster_migrate"],
        "boolean or map",
        "false",
        "Move leadership away while disconnected",
        |_, item, _| match &item.node.value {
            Value::Boolean(_) | Value::Map(_) => Ok(()),
            other => Err(format!("expected {} to be a boolean or a map, got {}", item.key, other.kind())),
        },
    )
    .without_effect_because("streams are not replicated over leafnodes"),
    Key::<Remote>::boolean(
        &["isolate_leafnode_interest", "isolate"],
        "false",
        "Do not tell of other leafnodes' interest",
        |remote, on| remote.isolates = on,
    )
    .live(),
    Key::<Remote>::boolean(
        &["request_isolation"],
        "false",
        "Ask the hub not to tell of other leafnodes' interest",
        |remote, on| remote.requests_isolation = on,
    )
    .live(),
    Key::<Remote>::other(&["compression"], compression::FORMS, "s2_auto", "Compression", |remote, item, reader| {
        compression::read(item, reader, Mode::Auto).map(|compression| remote.compression = compression)
    })
    .live(),
    Key::<Remote>::duration(&["first_info_timeout"], "\"1s\"", "How long to wait for INFO", |remote, time| {
        remote.first_info_timeout = given(time).unwrap_or(DEFAULT_TIME)
    })
    .live(),
    Key::<Remote>::duration(&["dial_timeout"], "\"1s\"", "How long connecting may take", |remote, time| {
        remote.dial_timeout = given(time)
    })
    .live(),
    Key::<Remote>::boolean(&["disabled"], "false", "Do not connect", |remote, on| remote.is_disabled = on).live(),
    Key::<Remote>::boolean(&["ignore_discovered_servers"], "false", "Use the given addresses only", |remote, on| {
        remote.ignores_discovered = on
    })
    .live(),
    Key::<Remote>::block(
        &["proxy"],
        "HTTP proxy to go through",
        |remote, _, map, reader| reader.keys(map, PROXY, &mut remote.proxy),
        || rows(PROXY),
    )
    .live(),
];

const PROXY: &[Key<Proxy>] = &[
    Key::<Proxy>::text(&["url"], "\"http://proxy:3128\"", "Address", |proxy, text| {
        proxy.url = match text.split_once("://") {
            _ if text.is_empty() => None,
            Some(("http", _)) => Some(ServerUrl::parse(text, 80)?),
            _ => {
                return Err("the url of a proxy must begin with http://; TLS is spoken to the hub behind it".to_owned());
            }
        };
        Ok(())
    })
    .live()
    .example(),
    Key::<Proxy>::any_text(&["username"], "proxy", "User name", |proxy, text| proxy.user = non_empty(text))
        .live()
        .example(),
    Key::<Proxy>::any_text(&["password"], "secret", "Password", |proxy, text| {
        proxy.password = (!text.is_empty()).then(|| Secret::new(text))
    })
    .live()
    .example(),
    Key::<Proxy>::duration(&["timeout"], "\"1s\"", "How long the proxy may take", |proxy, time| {
        proxy.timeout = given(time)
    })
    .live(),
];

fn subjects(item: &Item<'_>) -> Result<Vec<String>, String> {
    read::texts(item.node)?.iter().map(|subject| read::subject(subject)).collect()
}
