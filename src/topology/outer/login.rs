//! Becoming a client of the outer server. Files with keys and certificates are read for each connection.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use prost::Message as _;
use rustls_pki_types::ServerName;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::translate::{Commands, refusal, unexpected};
use crate::base::version;
use crate::config::links::ServerUrl;
use crate::config::options::DEFAULT_PORT;
use crate::config::streaming::outer::{OuterOptions, OuterUrl};
use crate::config::{Options, Secret, streaming};
use crate::io::net::tls::handshakes::describe;
use crate::streaming::partition;
use crate::streaming::protocol::pb::ConnectResponse;
use crate::topology::credentials::Signer;
use crate::topology::dial;
use crate::wire::cluster::line;
use crate::wire::tls::{Certificate, ClientContext, TlsOptions};

/// From the look-up of the name to the answer to CONNECT.
const LOGIN_TIME: Duration = Duration::from_secs(5);
/// How long another service of the same name may take to answer, beside its way and that of the question.
const DISCOVERY_TIME: Duration = Duration::from_millis(250);
/// Servers of the outer cluster that are remembered.
const LEARNT_MAX: usize = 64;

/// A socket, or TLS on one.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// Where and as who the service connects.
pub(super) struct Login {
    service: streaming::Options,
    /// The other servers of the cluster, as the last one has told them, and the name in its certificate.
    learnt: Vec<(OuterUrl, String)>,
}

/// A connection whose login has been accepted.
pub(super) struct Session {
    pub(super) stream: Commands<Box<dyn Stream>>,
    pub(super) url: OuterUrl,
    pub(super) peer: SocketAddr,
    pub(super) info: Info,
}

/// What a server tells its clients.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Info {
    pub(super) server_id: String,
    pub(super) server_name: String,
    pub(super) max_payload: usize,
    tls_required: bool,
    tls_available: bool,
    nonce: String,
    connect_urls: Vec<String>,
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
    pub(super) fn learn(&mut self, from: &OuterUrl, info: &Info) {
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
        socket.set_nodelay(true)?;
        let mut plain = Commands::new(socket);
        let greeting = plain.next().await?;
        let info: Info = match greeting.verb {
            b"INFO" => serde_json::from_slice(greeting.arguments)?,
            _ => return Err(unexpected(greeting.verb)),
        };
        let is_secure = info.tls_required || url.requires_tls || self.service.outer.requires_tls();
        let stream = match (is_secure, info.tls_required || info.tls_available) {
            (false, _) => plain.map(|socket| Box::new(socket) as Box<dyn Stream>),
            // Whatever else has come in clear is left behind.
            (true, true) => Commands::new(self.secure(plain.stream, url).await?),
            (true, false) => return Err(io::Error::other("nats: secure connection not available")),
        };
        let document = self.document(url, &info.nonce, is_secure).map_err(io::Error::other)?;
        let mut session = Session { stream, url: url.clone(), peer, info };
        session.send(&[&line("CONNECT", &document)[..], b"PING\r\n"].concat()).await?;
        session.skip_to(b"PONG").await?;
        Ok(session)
    }

    async fn secure(&self, socket: TcpStream, url: &OuterUrl) -> io::Result<Box<dyn Stream>> {
        let OuterOptions { cert_file, key_file, ca_file, insecure, .. } = self.service.outer.clone();
        let own = cert_file.zip(key_file).map(|(cert_file, key_file)| Certificate { cert_file, key_file });
        let options = TlsOptions { certificates: Vec::from_iter(own), ca_file, insecure, ..TlsOptions::default() };
        let context = ClientContext::load(&options).map_err(|error| io::Error::other(error.to_string()))?;
        let name = ServerName::try_from(self.certified_name(url).to_owned()).map_err(io::Error::other)?;
        let secured = TlsConnector::from(context.config).connect(name, socket).await;
        let secured = secured.map_err(|error| io::Error::other(describe(&error).text))?;
        context.warnings.iter().for_each(|warning| tracing::warn!("STREAM: {warning}"));
        Ok(Box::new(secured))
    }

    /// That of CONNECT. What the URL says comes first; a user without a password there is a token.
    fn document(&self, url: &OuterUrl, nonce: &str, is_secure: bool) -> Result<Value, String> {
        let outer = &self.service.outer;
        let [password, token] = [&outer.password, &outer.token].map(|secret| secret.as_ref().map(Secret::expose));
        let (user, password, token) = match &url.server.credentials {
            Some(login) if login.password.expose().is_empty() => (None, None, Some(&*login.user)),
            Some(login) => (Some(&*login.user), Some(login.password.expose()), None),
            None => (outer.user.as_deref(), password, token),
        };
        let mut document = json!({
            "verbose": false, "pedantic": false, "echo": true, "protocol": 1, "tls_required": is_secure,
            "name": self.name(), "lang": "leat", "version": version::VERSION,
            "user": user, "pass": password, "auth_token": token,
        });
        if let Some(file) = outer.credentials.as_ref().or(outer.nkey_seed_file.as_ref()) {
            let signer = Signer::from_file(file)?;
            document["sig"] = signer.sign(nonce)?.into();
            match signer.jwt.as_deref().filter(|_| outer.credentials.is_some()) {
                Some(jwt) => document["jwt"] = jwt.into(),
                None => document["nkey"] = signer.public_key().into(),
            }
        }
        Ok(document)
    }

    /// Fails with `AlreadyExists` if another service answers for the channels of this one.
    pub(super) async fn ensure_alone(&self, session: &mut Session) -> io::Result<()> {
        // The leader of a node's own cluster would answer.
        if self.service.clustering.is_some() {
            return Ok(());
        }
        let asked = Instant::now();
        session.send(b"PING\r\n").await?;
        session.skip_to(b"PONG").await?;
        let time = DISCOVERY_TIME + 3 * asked.elapsed();
        let inbox = format!("_INBOX.{:x}", fastrand::u128(..));
        session.send(format!("SUB {inbox} 0\r\n").as_bytes()).await?;
        let rival = async {
            if self.service.partitioning {
                self.find_overlap(session, &inbox).await
            } else {
                self.find_twin(session, &inbox).await
            }
        };
        match timeout(time, rival).await {
            Ok(rival) => Err(io::Error::new(io::ErrorKind::AlreadyExists, rival?)),
            Err(_) => session.send(b"UNSUB 0\r\nUNSUB 1\r\n").await,
        }
    }

    /// Returns when a service of this name has answered.
    async fn find_twin(&self, session: &mut Session, inbox: &str) -> io::Result<String> {
        let streaming::Options { cluster_id, discover_prefix, .. } = &self.service;
        // An empty request is refused, and so leaves no client behind.
        session.send(format!("PUB {discover_prefix}.{cluster_id} {inbox} 0\r\n\r\n").as_bytes()).await?;
        // Whoever subscribes to everything may answer too.
        while !ConnectResponse::decode(&session.skip_to(b"MSG").await?.1[..])
            .is_ok_and(|it| it.error.starts_with("stan: "))
        {}
        Ok(format!("discovered another streaming server with cluster ID {cluster_id:?}"))
    }

    /// Returns when another partition has one of the channels of this one. One that starts at the same time does not
    /// answer yet, but its list is heard.
    async fn find_overlap(&self, session: &mut Session, inbox: &str) -> io::Result<String> {
        let subject = partition::subject(&self.service);
        let mut commands = format!("SUB {subject} 1\r\n").into_bytes();
        for list in partition::requests(&self.service, session.info.max_payload) {
            commands.extend([format!("PUB {subject} {inbox} {}\r\n", list.len()).as_bytes(), &list, b"\r\n"].concat());
        }
        session.send(&commands).await?;
        loop {
            let (arguments, payload) = session.skip_to(b"MSG").await?;
            let answer = match arguments.find(inbox) {
                Some(0) => Some(payload),
                Some(_) => None,
                None => partition::answer(&self.service, &payload),
            };
            if let Some(channel) = answer.as_deref().and_then(partition::conflict) {
                return Ok(format!("channel {channel:?} causes conflict with channels on another server"));
            }
        }
    }
}

impl Session {
    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.stream.write_all(bytes).await?;
        self.stream.stream.flush().await
    }

    /// Waits for a command with this verb, and gives its arguments and its payload.
    async fn skip_to(&mut self, wanted: &[u8]) -> io::Result<(String, Vec<u8>)> {
        loop {
            let command = self.stream.next().await?;
            match command.verb {
                verb if verb == wanted => {
                    let payload = command.body.strip_suffix(b"\r\n").unwrap_or_default();
                    return Ok((String::from_utf8_lossy(command.arguments).into_owned(), payload.into()));
                }
                b"PING" => self.send(b"PONG\r\n").await?,
                b"INFO" => self.info = serde_json::from_slice(command.arguments)?,
                b"-ERR" => return Err(refusal(command.arguments)),
                verb => return Err(unexpected(verb)),
            }
        }
    }
}
