//! What the blocks `cluster`, `gateway` and `leafnodes` have in common: a listener, TLS, the URLs of other servers.

use std::collections::HashSet;
use std::time::Duration;

use super::access::authorization::{self, AuthorizationBlock};
use super::grammar::{Map, ValueNode};
use super::keys::{Item, Key, KeyReader, read};
use super::listeners::address;
use super::listeners::tls::{self, TlsPeers};
use super::values::non_empty;
use super::{PortSpec, Secret, host_and_port, options};
use crate::wire::tls::TlsOptions;

/// Settings of connections to other servers.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct LinkOptions {
    /// Where other servers connect; nowhere without a port.
    pub(crate) host: Option<String>,
    pub(crate) port: Option<PortSpec>,
    /// The address that others are told.
    pub(crate) advertise: Option<String>,
    /// What others have to present.
    pub(crate) credentials: Option<Credentials>,
    /// A key of `authorization` that cannot be enforced.
    pub(super) unenforced: Option<&'static str>,
    pub(super) auth_timeout: Option<Duration>,
    pub(crate) tls: Option<TlsOptions>,
    /// Attempts to connect to a server that was learnt of, after the first one.
    pub(crate) connect_retries: u32,
    pub(crate) connect_backoff: bool,
    /// That of clients if absent.
    pub(crate) write_deadline: Option<Duration>,
    /// A write that has passed its deadline goes on if any of it was taken; so it is if absent.
    pub(crate) retries_writes: Option<bool>,
}

/// Name and password that servers present to each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Credentials {
    pub(crate) user: String,
    pub(crate) password: Secret,
}

/// Where another server is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerUrl {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) credentials: Option<Credentials>,
}

/// For an `authorization` block that has given nobody to let in. Its credentials may be variables that were not set.
pub(super) fn warn_of_empty_credentials(item: &Item<'_>, map: &Map, reader: &mut KeyReader) {
    let is_credential =
        |key: &str| ["user", "username", "users", "nkey", "pass", "password"].contains(&&*key.to_ascii_lowercase());
    if map.entries().any(|(key, _)| is_credential(key)) {
        reader.warn(item.at, "authorization has no effect: its credentials are empty");
    }
}

impl LinkOptions {
    /// The host to listen on.
    pub(crate) fn host(&self) -> &str {
        self.host.as_deref().unwrap_or("0.0.0.0")
    }

    /// Time for CONNECT to come.
    pub(crate) fn auth_timeout(&self) -> Duration {
        options::auth_timeout(self.auth_timeout, self.tls.as_ref())
    }

    /// Port 0 switches the listener off.
    pub(super) fn set_port(&mut self, port: PortSpec) {
        self.port = Some(port).filter(|port| *port != PortSpec::Fixed(0));
    }

    /// Reads an `authorization` block, and gives what is left of it.
    pub(super) fn authorize(
        &mut self,
        item: &Item<'_>,
        map: &Map,
        owner: &str,
        reader: &mut KeyReader,
    ) -> AuthorizationBlock {
        let mut block = authorization::single_user(item, map, owner, reader);
        self.unenforced = match (&block.user, &block.pass) {
            (None, Some(password)) if !password.expose().is_empty() => Some("a password without a user name"),
            _ => block.proxy_required.then_some("proxy_required"),
        };
        if block.user.as_ref().is_none_or(String::is_empty)
            && block.pass.as_ref().is_none_or(|it| it.expose().is_empty())
        {
            warn_of_empty_credentials(item, map, reader);
        }
        let password = block.pass.take().unwrap_or_else(|| Secret::new(""));
        self.credentials = block.user.take().map(|user| Credentials { user, password });
        self.auth_timeout = block.timeout.filter(|time| !time.is_zero());
        block
    }

    /// What is wrong with these settings of the block `owner`.
    pub(super) fn check(&self, owner: &str) -> Vec<String> {
        let wrong = self.advertise.as_deref().filter(|text| address::advertised(text).is_none());
        let wrong =
            wrong.map(|text| format!("invalid advertise value {text:?}: write host, host:port or [address]:port"));
        let missing = self.port.and(self.tls.as_ref()).and_then(TlsOptions::missing_certificate);
        let unenforced = self.port.and(self.unenforced).map(|what| format!("cannot enforce {what} in authorization"));
        wrong
            .as_deref()
            .into_iter()
            .chain(missing)
            .chain(unenforced.as_deref())
            .map(|what| format!("{owner}: {what}"))
            .collect()
    }
}

impl ServerUrl {
    /// The user, and the password unless it is empty.
    pub(crate) fn login(&self) -> Option<(&str, Option<&str>)> {
        let Credentials { user, password } = self.credentials.as_ref()?;
        Some((user, Some(password.expose()).filter(|password| !password.is_empty())))
    }

    /// `[scheme://][user:password@]host[:port][/]`. The scheme decides nothing.
    pub(crate) fn parse(text: &str, default_port: u16) -> Result<Self, String> {
        // The URL itself may hold a password.
        let wrong = || "error parsing url, expected scheme://host:port".to_owned();
        let is_scheme = |scheme: &str| {
            scheme.starts_with(|c: char| c.is_ascii_alphabetic())
                && scheme.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.'))
        };
        let rest = match text.trim().split_once("://") {
            Some((scheme, rest)) if is_scheme(scheme) => rest,
            Some(_) => return Err(wrong()),
            None => text.trim(),
        };
        let rest = rest.trim_end_matches('/');
        let (login, address) = rest.rsplit_once('@').map_or((None, rest), |(login, address)| (Some(login), address));
        let decoded = |text: &str| percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned();
        let credentials = login.map(|login| {
            let (user, password) = login.split_once(':').unwrap_or((login, ""));
            Credentials { user: decoded(user), password: Secret::new(decoded(password)) }
        });
        let (host, port) = address::advertised(address).ok_or_else(wrong)?;
        if host.is_empty() || host.contains(char::is_control) {
            return Err(wrong());
        }
        Ok(Self { host, port: port.unwrap_or(default_port), credentials })
    }

    /// `host:port`
    pub(crate) fn address(&self) -> String {
        host_and_port(&self.host, self.port)
    }
}

pub(super) const fn listen<T: AsMut<LinkOptions>>(example: &'static str) -> Key<T> {
    Key::<T>::other(&["listen"], "port or \"host:port\"", example, "Address to listen on", |block, item, _| {
        let (host, port) = read::address(item.node)?;
        block.as_mut().host = host;
        block.as_mut().set_port(port);
        Ok(())
    })
    .example()
}

pub(super) const fn host<T: AsMut<LinkOptions>>() -> Key<T> {
    Key::<T>::any_text(&["host", "net"], "\"0.0.0.0\"", "Host to listen on", |block, text| {
        block.as_mut().host = non_empty(text)
    })
}

pub(super) const fn port<T: AsMut<LinkOptions>>(example: &'static str) -> Key<T> {
    let help = "Port to listen on, -1 for a random one";
    Key::<T>::port(&["port"], example, help, |block, port| block.as_mut().set_port(port)).example()
}

pub(super) const fn advertise<T: AsMut<LinkOptions>>(names: &'static [&'static str], example: &'static str) -> Key<T> {
    Key::<T>::any_text(names, example, "Address to state to other servers", |block, text| {
        block.as_mut().advertise = non_empty(text)
    })
    .example()
}

pub(super) const fn tls<T: AsMut<LinkOptions>>() -> Key<T> {
    Key::<T>::block(
        &["tls"],
        "TLS, as the top level tls; both sides present a certificate",
        |block, item, map, reader| {
            block.as_mut().tls =
                Some(TlsOptions { verify: true, ..tls::options(item, map, TlsPeers::Servers, reader) });
        },
        Vec::new,
    )
    .live()
}

pub(super) const fn connect_retries<T: AsMut<LinkOptions>>() -> Key<T> {
    let help = "Further attempts to connect to a server that was learnt of";
    Key::<T>::any_integer(&["connect_retries"], "0", help, |block, number| {
        block.as_mut().connect_retries = u32::try_from(number.max(0)).unwrap_or(u32::MAX)
    })
}

pub(super) const fn connect_backoff<T: AsMut<LinkOptions>>() -> Key<T> {
    let help = "Double the pause after each attempt, up to 30s";
    Key::<T>::boolean(&["connect_backoff"], "false", help, |block, on| block.as_mut().connect_backoff = on)
}

pub(super) const fn write_deadline<T: AsMut<LinkOptions>>() -> Key<T> {
    let help = "How long a write may take; as for clients if absent";
    Key::<T>::duration(&["write_deadline"], "\"10s\"", help, |block, time| {
        block.as_mut().write_deadline = Some(time).filter(|time| !time.is_zero());
    })
    .example()
}

pub(super) const fn write_timeout<T: AsMut<LinkOptions>>() -> Key<T> {
    let help = "What follows a write that took too long: close, or retry (the default) if any of it was taken";
    Key::<T>::text(&["write_timeout"], "default", help, |block, text| {
        block.as_mut().retries_writes = retries_writes(text)?;
        Ok(())
    })
}

/// The word for a policy of `write_timeout`.
pub(crate) fn write_policy(retries: bool) -> &'static str {
    if retries { "retry" } else { "close" }
}

/// A policy of `write_timeout`; `None` for the default.
pub(super) fn retries_writes(text: &str) -> Result<Option<bool>, String> {
    match text {
        "default" => Ok(None),
        "close" | "retry" => Ok(Some(text == "retry")),
        _ => Err("write_timeout must be 'default', 'close' or 'retry'".to_owned()),
    }
}

/// The name of a cluster.
pub(super) fn name(text: &str) -> Result<String, String> {
    if text.contains(' ') { Err("name cannot contain spaces".to_owned()) } else { Ok(text.to_owned()) }
}

/// An array of URLs, each as `parse` has it; one that occurs twice is worth a warning.
pub(super) fn urls<T>(
    node: &ValueNode,
    reader: &mut KeyReader,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let mut seen = HashSet::new();
    let mut urls = Vec::new();
    for (i, text) in read::array_of_texts(node)?.into_iter().enumerate() {
        let url = parse(&text)?;
        if seen.insert(text) {
            urls.push(url);
        } else {
            reader.warn(&node.at, format!("duplicate entry detected: number {} has come before", i + 1));
        }
    }
    Ok(urls)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_of_servers() {
        let login = Credentials { user: "u".to_owned(), password: Secret::new("p@q") };
        for (text, address, credentials) in [
            ("nats-route://a:1", "a:1", None),
            ("nats://127.0.0.1:7/", "127.0.0.1:7", None),
            ("b", "b:6222", None),
            ("tls://u:p%40q@[::1]:5", "[::1]:5", Some(login)),
        ] {
            let url = ServerUrl::parse(text, 6222).unwrap();
            assert_eq!((url.address(), url.credentials), (address.to_owned(), credentials), "{text}");
        }
        for wrong in ["://a:1", "nats://", "nats://:1", "a\nb:1", "a:b"] {
            assert!(ServerUrl::parse(wrong, 6222).is_err(), "{wrong}");
        }
    }
}
