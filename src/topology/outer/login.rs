//! Becoming a client of the outer server. Files with keys and certificates are read for each connection.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use prost::Message as _;
use serde_json::json;
use tokio::time::timeout;

use crate::base::version;
use crate::config::links::ServerUrl;
use crate::config::options::DEFAULT_PORT;
use crate::config::streaming::outer::{OuterOptions, OuterUrl};
use crate::config::{Options, Secret, streaming};
use crate::streaming::partition;
use crate::streaming::protocol::pb::ConnectResponse;
use crate::topology::client::{ClientTls, NatsClient};
use crate::topology::credentials::Signer;
use crate::topology::dial;
use crate::wire::client::{ServerInfo, connect_line, publish};
use crate::wire::tls::{Certificate, TlsOptions};

/// From the look-up of the name to the answer to CONNECT.
const LOGIN_TIME: Duration = Duration::from_secs(5);
/// How long another service of the same name may take to answer, beside its way and that of the question.
const DISCOVERY_TIME: Duration = Duration::from_millis(250);
/// Servers of the outer cluster that are remembered.
const LEARNT_MAX: usize = 64;

/// Where and as who the service connects.
pub(super) struct Login {
    service: streaming::Options,
    /// The other servers of the cluster, as the last one has told them, and the name in its certificate.
    learnt: Vec<(OuterUrl, String)>,
}

/// A connection whose login has been accepted.
pub(super) struct Session {
    pub(super) client: NatsClient,
    pub(super) url: OuterUrl,
    pub(super) peer: SocketAddr,
}

impl Login {
    /// A service without a user or token of its own has those of the server, which flags can give.
    pub(super) fn new(service: &streaming::Options, server: &Options) -> Self {
        let mut service = service.clone();
        let outer = &mut service.outer;
        if outer.user.is_none() && outer.token.is_none() {
            (outer.user, outer.token) = (server.user.clone(), server.auth_token.clone());
            outer.password = outer.password.take().or_else(|| server.pass.clone());
        }
        Self { service, learnt: Vec::new() }
    }

    /// The name of the connection.
    pub(super) fn name(&self) -> String {
        format!("_NSS-{}-general", self.service.cluster_id)
    }

    /// Notes the servers that the one at `from` tells of. They take the same login.
    pub(super) fn learn(&mut self, from: &OuterUrl, info: &ServerInfo) {
        let known_as = self.certified_name(from).to_owned();
        let told = info.connect_urls.iter().filter_map(|text| ServerUrl::parse(text, DEFAULT_PORT).ok());
        let learnt = told.take(LEARNT_MAX).map(|told| {
            // Servers tell addresses unless they are given names, and certificates seldom hold addresses.
            let name = if told.host.parse::<std::net::IpAddr>().is_ok() { &known_as } else { &told.host }.clone();
            let server = ServerUrl { credentials: from.server.credentials.clone(), ..told };
            (OuterUrl { server, ..*from }, name)
        });
        self.learnt = learnt.filter(|(url, _)| !self.service.outer.urls.contains(url)).collect();
    }

    fn certified_name<'a>(&'a self, url: &'a OuterUrl) -> &'a str {
        let learnt = self.learnt.iter().find(|(known, _)| known == url).map(|(_, name)| name);
        self.service.outer.server_name.as_ref().or(learnt).unwrap_or(&url.server.host)
    }

    /// Tries each server once, the configured ones first.
    pub(super) async fn connect(&self) -> io::Result<Session> {
        let learnt = self.learnt.iter().map(|(url, _)| url);
        let mut causes = Vec::new();
        for url in self.service.outer.urls.iter().chain(learnt) {
            let late = |_| Err(io::Error::other("no answer in time"));
            match timeout(LOGIN_TIME, self.log_in(url)).await.unwrap_or_else(late) {
                Ok(session) => return Ok(session),
                Err(error) => causes.push(format!("{}: {error}", url.server.address())),
            }
        }
        Err(io::Error::other(format!("nats: no servers available for connection ({})", causes.join("; "))))
    }

    async fn log_in(&self, url: &OuterUrl) -> io::Result<Session> {
        let (socket, peer) = dial::connect(&dial::resolve(&url.server.host, url.server.port).await?).await?;
        let outer = &self.service.outer;
        let OuterOptions { cert_file, key_file, ca_file, insecure, .. } = outer.clone();
        let own = cert_file.zip(key_file).map(|(cert_file, key_file)| Certificate { cert_file, key_file });
        let options = TlsOptions { certificates: Vec::from_iter(own), ca_file, insecure, ..TlsOptions::default() };
        let is_required = url.requires_tls || outer.requires_tls();
        let tls = ClientTls { options, is_required, is_first: false, warn: |text| tracing::warn!("STREAM: {text}") };
        let mut client = tls.open(socket, self.certified_name(url)).await?;
        let mut options = json!({
            "pedantic": false, "echo": true, "protocol": 1, "tls_required": is_required || client.info.tls_required,
            "name": self.name(), "lang": "leat", "version": version::VERSION,
        });
        if url.server.credentials.is_none() {
            let [password, token] = [&outer.password, &outer.token].map(|it| json!(it.as_ref().map(Secret::expose)));
            (options["user"], options["pass"], options["auth_token"]) = (json!(outer.user), password, token);
        }
        if let Some(file) = outer.credentials.as_ref().or(outer.nkey_seed_file.as_ref()) {
            let mut signer = Signer::from_file(file).map_err(io::Error::other)?;
            signer.jwt.take_if(|_| outer.credentials.is_none());
            signer.sign_options(&mut options, &client.info.nonce).map_err(io::Error::other)?;
        }
        client.execute(&connect_line(options, url.server.login())).await?;
        Ok(Session { client, url: url.clone(), peer })
    }

    /// Fails with `AlreadyExists` if another service answers for the channels of this one.
    pub(super) async fn ensure_alone(&self, client: &mut NatsClient) -> io::Result<()> {
        // The leader of a node's own cluster would answer.
        if self.service.clustering.is_some() {
            return Ok(());
        }
        let asked = Instant::now();
        client.execute(b"").await?;
        let time = DISCOVERY_TIME + 3 * asked.elapsed();
        let inbox = format!("_INBOX.{:x}", fastrand::u128(..));
        client.send(format!("SUB {inbox} 0\r\n").as_bytes()).await?;
        let rival = async {
            if self.service.partitioning {
                self.find_overlap(client, &inbox).await
            } else {
                self.find_twin(client, &inbox).await
            }
        };
        match timeout(time, rival).await {
            Ok(rival) => Err(io::Error::new(io::ErrorKind::AlreadyExists, rival?)),
            Err(_) => Ok(client.send(b"UNSUB 0\r\nUNSUB 1\r\n").await?),
        }
    }

    /// Returns when a service of this name has answered.
    async fn find_twin(&self, client: &mut NatsClient, inbox: &str) -> io::Result<String> {
        let streaming::Options { cluster_id, discover_prefix, .. } = &self.service;
        // An empty request is refused, and so leaves no client behind.
        publish(&mut client.output, format!("{discover_prefix}.{cluster_id}").as_bytes(), inbox.as_bytes(), b"", b"");
        // Whoever subscribes to everything may answer too.
        while !ConnectResponse::decode(&client.message().await?.payload[..])
            .is_ok_and(|it| it.error.starts_with("stan: "))
        {}
        Ok(format!("discovered another streaming server with cluster ID {cluster_id:?}"))
    }

    /// Returns when another partition has one of the channels of this one. One that starts at the same time does not
    /// answer yet, but its list is heard.
    async fn find_overlap(&self, client: &mut NatsClient, inbox: &str) -> io::Result<String> {
        let subject = partition::subject(&self.service);
        client.output.extend(format!("SUB {subject} 1\r\n").bytes());
        for list in partition::requests(&self.service, client.info.max_payload) {
            publish(&mut client.output, subject.as_bytes(), inbox.as_bytes(), b"", &list);
        }
        loop {
            let answer = match client.message().await? {
                answer if answer.subject == inbox.as_bytes() => Some(answer.payload),
                own if own.reply == inbox.as_bytes() => None,
                list => partition::answer(&self.service, &list.payload),
            };
            if let Some(channel) = answer.as_deref().and_then(partition::conflict) {
                return Ok(format!("channel {channel:?} causes conflict with channels on another server"));
            }
        }
    }
}
