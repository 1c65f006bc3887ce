//! How NATS Streaming connects to the server whose clients it serves, if that is another one than this.

use std::path::PathBuf;

use crate::config::links::ServerUrl;
use crate::config::options::DEFAULT_PORT;
use crate::config::{Options, Secret, streaming};

/// The settings of that connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OuterOptions {
    /// Empty if the service is for the clients of this server.
    pub(crate) urls: Vec<OuterUrl>,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<Secret>,
    pub(crate) token: Option<Secret>,
    /// A `.creds` file.
    pub(crate) credentials: Option<PathBuf>,
    pub(crate) nkey_seed_file: Option<PathBuf>,
    pub(crate) secure: bool,
    pub(crate) cert_file: Option<PathBuf>,
    pub(crate) key_file: Option<PathBuf>,
    pub(crate) ca_file: Option<PathBuf>,
    /// The name in the server's certificate; the host of its URL if absent.
    pub(crate) server_name: Option<String>,
    /// Any certificate is taken.
    pub(crate) insecure: bool,
}

/// One server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OuterUrl {
    pub(crate) server: ServerUrl,
    pub(crate) requires_tls: bool,
}

impl OuterOptions {
    /// Each setting of TLS asks for it.
    pub(crate) fn requires_tls(&self) -> bool {
        self.secure || self.insecure || self.cert_file.is_some() || self.ca_file.is_some() || self.server_name.is_some()
    }
}

/// URLs with commas between them.
pub(super) fn urls(text: &str) -> Result<Vec<OuterUrl>, String> {
    let url = |text: &str| {
        let requires_tls = match text.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase()).as_deref() {
            None | Some("nats") => false,
            Some("tls") => true,
            Some(_) => return Err("the URL of a NATS server begins with nats:// or tls://".to_owned()),
        };
        Ok(OuterUrl { server: ServerUrl::parse(text, DEFAULT_PORT)?, requires_tls })
    };
    text.split(',').map(str::trim).filter(|text| !text.is_empty()).map(url).collect()
}

impl Options {
    /// Whether NATS Streaming is served by whichever of several servers has the store.
    pub(crate) fn is_in_ft_group(&self) -> bool {
        self.streaming.as_ref().is_some_and(|service| service.ft_group.is_some())
    }

    /// NATS Streaming, if it serves the clients of another server. This one has none then.
    pub(crate) fn streaming_elsewhere(&self) -> Option<&streaming::Options> {
        self.streaming.as_ref().filter(|service| !service.outer.urls.is_empty())
    }

    /// What does not go together with that.
    pub(in crate::config) fn check_streaming_elsewhere(&self) -> Vec<String> {
        let Some(streaming::Options { outer, .. }) = self.streaming_elsewhere() else { return Vec::new() };
        let wrong = [
            (self.jetstream.is_some(), "JetStream"),
            (self.has_links(), "routes, gateways or leafnodes"),
            (self.websocket.as_ref().is_some_and(|websocket| websocket.is_on()), "a listener for WebSocket"),
            (self.mqtt_listener().is_some(), "a listener for MQTT"),
            (outer.credentials.is_some() && outer.nkey_seed_file.is_some(), "both credentials and nkey_seed_file"),
            (outer.cert_file.is_some() != outer.key_file.is_some(), "only one of client_cert and client_key"),
        ];
        let wrong = wrong.into_iter().filter(|(is_so, _)| *is_so);
        wrong.map(|(_, what)| format!("streaming: nats_server cannot be used with {what}")).collect()
    }

    /// A warning if there are settings for a connection that is not made.
    pub(in crate::config) fn advise_on_streaming_elsewhere(&self) -> Option<String> {
        let outer = &self.streaming.as_ref()?.outer;
        let is_idle = outer.urls.is_empty() && *outer != OuterOptions::default();
        is_idle.then(|| "streaming: credentials and TLS of the service have no effect without nats_server".to_owned())
    }
}
