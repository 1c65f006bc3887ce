//! New connections of the WebSocket listener, until they are WebSockets: TLS if the listener has it, then the HTTP
//! request.
//!
//! This runs on a thread of its own. A connection gets to a shard, and gets its id, when it is a WebSocket; one that
//! does not become one is answered, logged and forgotten. At most `WAITING_MAX` are under way, each for at most the
//! time of the handshake; a further one evicts one of them.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConnection;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream as AsyncStream;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::admission::ConnectionLimit;
use super::sockets::Carrier;
use super::tls::handshakes;
use super::tls::ocsp::check_peer;
use super::tls::session::Session;
use super::websocket::WebSocket;
use crate::io::driver::{Order, Orders};
use crate::shard::ServerState;
use crate::wire::tls::{Context, Current, TlsFacts};
use crate::wire::websocket::{self, Accepted, Facts, FrameLimits, Refusal, Rules};

/// Connections that are no WebSockets yet.
const WAITING_MAX: usize = 4096;
/// Longest head of a request, bytes.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Time for the last bytes of a refusal to be read.
const FAREWELL: Duration = Duration::from_millis(100);

/// A connection that has become a WebSocket.
#[derive(Debug)]
pub(crate) struct Upgraded {
    pub(crate) stream: TcpStream,
    pub(crate) peer: SocketAddr,
    pub(crate) session: Option<Box<ServerConnection>>,
    pub(crate) tls: Option<Box<TlsFacts>>,
    pub(crate) facts: Box<Facts>,
    is_leafnode: bool,
    pub(crate) unmasked: bool,
    pub(crate) deflates: bool,
    pub(crate) frame_limits: FrameLimits,
}

impl Upgraded {
    /// A compressed message may inflate to `inflated_bytes_max`.
    pub(crate) fn into_link(self, inflated_bytes_max: usize) -> Carrier {
        let session = self.session.map(|session| Box::new(Session::new(*session)));
        let inflated_bytes_max = self.deflates.then_some(inflated_bytes_max as u64);
        let socket = WebSocket::new(self.peer, session, self.unmasked, inflated_bytes_max, self.frame_limits);
        Carrier::WebSocket(self.stream, Box::new(socket))
    }
}

/// What the listener is like.
#[derive(Debug)]
pub(crate) struct Listener {
    /// Its TLS.
    pub(crate) tls: Option<Context>,
    /// What it asks of requests.
    pub(crate) rules: Rules,
    /// How long a handshake may take.
    pub(crate) timeout: Duration,
}

struct Job {
    stream: TcpStream,
    peer: SocketAddr,
    shard: u16,
}

/// The way to the thread. It ends with the last clone.
#[derive(Clone, Debug)]
pub(crate) struct Upgrades {
    jobs: mpsc::UnboundedSender<Job>,
    tls: Option<Current>,
}

struct Thread {
    tls: Option<Current>,
    leafnodes: Option<mpsc::Sender<Upgraded>>,
    rules: Rules,
    timeout: Duration,
    shared: Arc<ServerState>,
    orders: Orders,
}

impl Upgrades {
    /// Starts the thread. Clients go to shards, and leafnodes to `leafnodes`, if the server takes any.
    ///
    /// # Errors
    /// When it cannot be started.
    pub(crate) fn start(
        listener: Listener,
        leafnodes: Option<mpsc::Sender<Upgraded>>,
        shared: Arc<ServerState>,
        orders: Orders,
    ) -> io::Result<Self> {
        let Listener { tls, rules, timeout } = listener;
        let rules = Rules { takes_leafnodes: leafnodes.is_some(), ..rules };
        let tls = tls.map(Current::new);
        let (sender, jobs) = mpsc::unbounded_channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = Arc::new(Thread { tls: tls.clone(), leafnodes, rules, timeout, shared, orders });
        std::thread::Builder::new()
            .name("leat-websocket".to_owned())
            .spawn(move || runtime.block_on(work(jobs, thread)))?;
        Ok(Self { jobs: sender, tls })
    }

    /// Takes a connection that shard `shard` has accepted.
    pub(crate) fn begin(&self, stream: TcpStream, peer: SocketAddr, shard: u16) {
        // The thread outlives its senders.
        let _ = self.jobs.send(Job { stream, peer, shard });
    }

    /// What TLS handshakes begin with, if the listener has TLS.
    #[must_use]
    pub(crate) fn context(&self) -> Option<&Current> {
        self.tls.as_ref()
    }
}

async fn work(mut jobs: mpsc::UnboundedReceiver<Job>, thread: Arc<Thread>) {
    let limit = ConnectionLimit::new("websocket", WAITING_MAX);
    while let Some(Job { stream, peer, shard }) = jobs.recv().await {
        let permit = limit.admit(peer.ip()).await;
        let thread = thread.clone();
        tokio::spawn(permit.run(async move {
            match timeout(thread.timeout, thread.upgrade(stream, peer)).await {
                Ok(Ok(upgraded)) => thread.hand_over(upgraded, shard),
                Ok(Err(Some(text))) => tracing::error!("{text}"),
                // Gone before it has said what it wanted, or silent: daily life on a public port.
                Ok(Err(None)) => tracing::debug!("{peer} - websocket handshake error: EOF"),
                Err(_) => tracing::debug!("{peer} - websocket handshake error: i/o timeout"),
            }
        }));
    }
}

impl Thread {
    fn hand_over(&self, upgraded: Upgraded, accepting: u16) {
        if let Some(leafnodes) = self.leafnodes.as_ref().filter(|_| upgraded.is_leafnode) {
            if let Err(mpsc::error::TrySendError::Full(Upgraded { peer, .. })) = leafnodes.try_send(upgraded) {
                tracing::error!("{peer} - websocket handshake error: too many leafnode handshakes are in flight");
            }
            return;
        }
        self.orders.give(self.shared.place(accepting).into(), Order::AdoptWebSocket(Box::new(upgraded)));
    }

    /// Gives the connection, or what the log says of it.
    async fn upgrade(&self, stream: TcpStream, peer: SocketAddr) -> Result<Upgraded, Option<String>> {
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => None,
            _ => Some(format!("{peer} - websocket handshake error: {error}")),
        };
        let mut stream = AsyncStream::from_std(stream).map_err(failed)?;
        let Some(tls) = self.tls.as_ref().map(Current::get) else {
            let accepted = self.negotiate(&mut stream, peer).await.map_err(failed)??;
            return upgraded(stream, peer, None, accepted).map_err(failed);
        };
        let accepted = TlsAcceptor::from(tls.config.clone()).accept(stream).await;
        let mut stream = accepted.map_err(|error| {
            let text = handshakes::describe(&error).text;
            Some(format!("websocket: TLS handshake error from {peer}: {text}"))
        })?;
        let facts = tls.facts(stream.get_ref().1, false);
        if let Some(failure) = handshakes::not_pinned(&facts, &tls.pinned) {
            tracing::debug!("{peer} - {}", failure.detail.unwrap_or_default());
            return Err(Some(format!("websocket: TLS handshake error from {peer}: {}", failure.text)));
        }
        let checked = check_peer(&tls.peer_checks, stream.get_ref().1.peer_certificates()).await;
        checked.map_err(|error| Some(format!("websocket: TLS handshake error from {peer}: {error}")))?;
        let accepted = self.negotiate(&mut stream, peer).await.map_err(failed)??;
        let (stream, session) = stream.into_inner();
        upgraded(stream, peer, Some((Box::new(session), Box::new(facts))), accepted).map_err(failed)
    }

    /// Reads the request and answers it.
    async fn negotiate<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        peer: SocketAddr,
    ) -> io::Result<Result<Accepted, Option<String>>> {
        let mut head = Vec::new();
        let outcome = loop {
            if stream.read_buf(&mut head).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            match websocket::check(&head, &self.rules) {
                Some((length, Ok(_))) if length < head.len() => break Err(Refusal::too_early()),
                Some((_, outcome)) => break outcome,
                None if head.len() > HEAD_BYTES_MAX => break Err(Refusal::too_long()),
                None => {}
            }
        };
        match outcome {
            Ok(accepted) => {
                stream.write_all(&accepted.response).await?;
                stream.flush().await?;
                Ok(Ok(accepted))
            }
            Err(Refusal { response, detail }) => {
                stream.write_all(&response).await?;
                stream.shutdown().await?;
                // A socket closed with unread bytes would take the answer away from the client.
                let mut rest = [0; 4096];
                let _ = timeout(FAREWELL, async { while stream.read(&mut rest).await.is_ok_and(|bytes| bytes > 0) {} })
                    .await;
                Ok(Err(Some(format!("{peer} - websocket handshake error: {detail}"))))
            }
        }
    }
}

fn upgraded(
    stream: AsyncStream,
    peer: SocketAddr,
    tls: Option<(Box<ServerConnection>, Box<TlsFacts>)>,
    accepted: Accepted,
) -> io::Result<Upgraded> {
    let (session, tls) = tls.unzip();
    let Accepted { facts, is_leafnode, unmasked, deflates, frame_limits, .. } = accepted;
    let stream = stream.into_std()?;
    Ok(Upgraded { stream, peer, session, tls, facts: Box::new(facts), is_leafnode, unmasked, deflates, frame_limits })
}
