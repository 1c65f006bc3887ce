//! A connection to another server during its handshake.
//!
//! It reads and writes through the same [`Carrier`] that a shard gets afterwards, so whatever TLS, WebSocket or
//! compression have buffered goes to the shard with them. Only waiting for the socket is added here.

use std::io::{self, IoSlice};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use rustls::{ClientConnection, ServerConnection};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::TcpStream as AsyncStream;
use tokio::task::yield_now;
use tokio::time::timeout;

use crate::config::compression::Agreement;
use crate::io::net::compressed::Compressed;
use crate::io::net::sockets::Carrier;
use crate::io::net::tls::handshakes::{describe, not_pinned};
use crate::io::net::tls::ocsp::check_peer;
use crate::io::net::websocket::{Scratch, WebSocket};
use crate::shard::io::{Recv, Sent};
use crate::wire::tls::ocsp::PeerCheck;
use crate::wire::tls::{ClientContext, Context, TlsFacts};
use crate::wire::websocket::client::{Extensions, Request};

/// Protocol text read at once.
const READ_BYTES: usize = 4 << 10;
/// Longest head of an HTTP response.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// Time for the other server to read why it is refused.
const FAREWELL: Duration = Duration::from_millis(500);
const HAS_LINK: &str = "the link is put back as soon as a layer has been added";

/// A connection whose handshake is under way. Only TLS handshakes and farewells have time limits of their own.
#[derive(Debug)]
pub(crate) struct Connection {
    /// A second descriptor of the link's socket, to wait on.
    socket: AsyncStream,
    link: Option<Carrier>,
    scratch: Box<Scratch>,
    pub(super) unread: Vec<u8>,
    /// Something has been written or read.
    is_used: bool,
    tls: Option<Arc<TlsFacts>>,
    peer: SocketAddr,
}

/// A connection as a shard takes it.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) link: Carrier,
    /// Protocol text behind the last line that was read.
    pub(crate) unread: Vec<u8>,
}

impl Connection {
    pub(crate) fn new(stream: AsyncStream) -> io::Result<Self> {
        Self::over(Carrier::Plain(stream.into_std()?), None)
    }

    /// Goes on with a link that was made elsewhere, whose socket does not block.
    pub(crate) fn over(link: Carrier, tls: Option<Arc<TlsFacts>>) -> io::Result<Self> {
        let socket = link.stream().ok_or(io::ErrorKind::NotConnected)?.try_clone()?;
        socket.set_nodelay(true)?;
        let peer = socket.peer_addr()?;
        Ok(Self {
            peer: SocketAddr::new(peer.ip().to_canonical(), peer.port()),
            socket: AsyncStream::from_std(socket)?,
            link: Some(link),
            scratch: Box::default(),
            unread: Vec::new(),
            is_used: false,
            tls,
        })
    }

    pub(crate) fn peer(&self) -> SocketAddr {
        self.peer
    }

    pub(crate) fn tls(&self) -> Option<&Arc<TlsFacts>> {
        self.tls.as_ref()
    }

    /// The next line, without its end. Nothing is lost if the future is dropped.
    pub(crate) async fn read_line(&mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let mut searched = 0;
        loop {
            let end = memchr::memchr(b'\n', &self.unread[searched..]).map(|at| searched + at);
            searched = end.unwrap_or(self.unread.len());
            if searched > bytes_max {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "maximum control line exceeded"));
            }
            if let Some(end) = end {
                let mut line: Vec<u8> = self.unread.drain(..=end).take(end).collect();
                line.pop_if(|last| *last == b'\r');
                return Ok(line);
            }
            self.receive(READ_BYTES).await?;
        }
    }

    /// Adds to what is unread, or waits until that may be possible.
    async fn receive(&mut self, bytes_max: usize) -> io::Result<()> {
        // A peer that never pauses leaves time for other connections, and for deadlines.
        yield_now().await;
        self.is_used = true;
        let mut buf = vec![0; bytes_max];
        match self.link.as_mut().expect(HAS_LINK).recv(true, &mut buf, &mut self.scratch) {
            Recv::Data { bytes, .. } => self.unread.extend_from_slice(&buf[..bytes]),
            Recv::Nothing => changed(&self.socket, Interest::READABLE).await?,
            Recv::End => {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the other side has closed the connection"));
            }
            Recv::Failed => return Err(self.broken()),
        }
        Ok(())
    }

    /// Returns when all of `bytes` is in the socket.
    pub(crate) async fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        self.is_used = true;
        while !bytes.is_empty() {
            self.scratch.begin_turn();
            let link = self.link.as_mut().expect(HAS_LINK);
            let Sent::Bytes(taken) = link.send(&[IoSlice::new(bytes)], &mut self.scratch) else {
                return Err(self.broken());
            };
            bytes = &bytes[taken..];
            if !bytes.is_empty() && !link.yields() {
                changed(&self.socket, Interest::WRITABLE).await?;
            }
        }
        Ok(())
    }

    /// With TLS 1.3 a client learns only after its handshake that its certificate is refused.
    fn broken(&mut self) -> io::Error {
        if let Some(Carrier::Tls(_, session)) = &mut self.link
            && let Some(error) = session.failure()
        {
            return io::Error::other(describe(&io::Error::other(error)).text);
        }
        io::Error::new(io::ErrorKind::ConnectionReset, "the connection is broken")
    }

    /// Makes a TLS handshake as the server.
    pub(crate) async fn accept_tls(&mut self, context: &Context) -> io::Result<()> {
        let session = ServerConnection::new(context.config.clone()).map_err(io::Error::other)?;
        let facts_of = |session: &rustls::CommonState, first| context.facts(session, first);
        self.secure(Box::new(session.into()), context.timeout, &context.pinned, &context.peer_checks, facts_of).await
    }

    /// Makes a TLS handshake as the client of `host`, a name or an address.
    pub(crate) async fn connect_tls(&mut self, context: &ClientContext, host: &str) -> io::Result<()> {
        let name =
            ServerName::try_from(host.to_owned()).map_err(|error| io::Error::other(format!("{error} {host:?}")))?;
        let session = ClientConnection::new(context.config.clone(), name).map_err(io::Error::other)?;
        self.secure(Box::new(session.into()), context.timeout, &context.pinned, &context.peer_checks, TlsFacts::of)
            .await
    }

    async fn secure(
        &mut self,
        mut session: Box<rustls::Connection>,
        time: Duration,
        pinned: &[String],
        checks: &[PeerCheck],
        facts_of: impl FnOnce(&rustls::CommonState, bool) -> TlsFacts,
    ) -> io::Result<()> {
        // Such bytes would pass for ones that TLS has protected.
        let (Some(Carrier::Plain(stream)), []) = (&self.link, &self.unread[..]) else {
            return Err(io::Error::other("tls: unexpected data before the handshake"));
        };
        let stream = stream.try_clone()?;
        let outcome = timeout(time, shake_hands(&self.socket, &stream, &mut session))
            .await
            .unwrap_or_else(|late| Err(late.into()));
        outcome.map_err(|error| io::Error::new(error.kind(), describe(&error).text))?;
        let facts = facts_of(&session, !self.is_used);
        if let Some(failure) = not_pinned(&facts, pinned) {
            tracing::debug!("{} - {}", self.peer, failure.detail.unwrap_or_default());
            return Err(io::Error::other(failure.text));
        }
        check_peer(checks, session.peer_certificates()).await?;
        self.link = Some(Carrier::tls(stream, *session));
        self.tls = Some(Arc::new(facts));
        Ok(())
    }

    /// Whether the peer sends something within `time`. Nothing is read.
    pub(crate) async fn speaks_within(&self, time: Duration) -> bool {
        timeout(time, self.socket.peek(&mut [0])).await.is_ok()
    }

    /// Sends an HTTP request and gives the head of the response, which has to have `status`. It is read byte by byte,
    /// since what follows belongs to the next layer.
    pub(crate) async fn ask_http(&mut self, request: &str, status: &str) -> io::Result<Vec<u8>> {
        self.write(request.as_bytes()).await?;
        while !self.unread.ends_with(b"\r\n\r\n") {
            if self.unread.len() > HEAD_BYTES_MAX || self.unread.iter().zip(b"HTTP/").any(|(byte, due)| byte != due) {
                return Err(io::Error::other("the answer is no HTTP response; is this the right port?"));
            }
            self.receive(1).await?;
        }
        let head = std::mem::take(&mut self.unread);
        let text = String::from_utf8_lossy(&head);
        let line = text.lines().next().unwrap_or_default();
        if line.split(' ').nth(1) != Some(status) {
            return Err(io::Error::other(format!("the answer is {line:?}")));
        }
        self.is_used = false;
        Ok(head)
    }

    /// Makes the connection a WebSocket, as its client. A compressed message may inflate to `inflated_bytes_max`.
    pub(crate) async fn upgrade(
        &mut self,
        host: &str,
        path: &str,
        wanted: Extensions,
        inflated_bytes_max: u64,
    ) -> io::Result<Extensions> {
        let request = Request::new(wanted);
        let head = self.ask_http(&request.head(host, path), "101").await?;
        let granted = request.granted(&head).map_err(io::Error::other)?;
        let (stream, session) = match self.link.take().expect(HAS_LINK) {
            Carrier::Plain(stream) => (stream, None),
            Carrier::Tls(stream, session) => (stream, Some(session)),
            _ => unreachable!("only TLS comes before the upgrade"),
        };
        let socket = WebSocket::of_client(self.peer, session, granted, inflated_bytes_max);
        self.link = Some(Carrier::WebSocket(stream, Box::new(socket)));
        Ok(granted)
    }

    /// Compresses both directions from here on, if that is the agreement.
    pub(crate) fn compress(&mut self, agreement: &Agreement) {
        if agreement.compresses() {
            let (below, received) = (self.link.take().expect(HAS_LINK), std::mem::take(&mut self.unread));
            self.link = Some(Carrier::Compressed(Box::new(Compressed::new(below, agreement.clone(), received))));
        }
    }

    /// Says why the connection ends, and ends it.
    pub(crate) async fn refuse(mut self, text: &str) {
        let line = format!("-ERR '{}'\r\n", text.replace(char::is_control, " "));
        let farewell = async {
            self.write(line.as_bytes()).await?;
            self.link.as_mut().expect(HAS_LINK).close();
            self.socket.shutdown().await?;
            // A socket closed with unread bytes would take the line away from the peer.
            while self.receive(READ_BYTES).await.is_ok() {
                self.unread.clear();
            }
            io::Result::Ok(())
        };
        // A peer that is gone needs no reason.
        let _ = timeout(FAREWELL, farewell).await;
    }

    pub(crate) fn finish(self) -> Finished {
        Finished { link: self.link.expect(HAS_LINK), unread: self.unread }
    }
}

/// Waits until the socket is worth trying again, which the caller has to do before it waits once more.
async fn changed(socket: &AsyncStream, interest: Interest) -> io::Result<()> {
    socket.ready(interest).await?;
    // This is how tokio is told to forget what it knows of the socket.
    let _: io::Result<()> = socket.try_io(interest, || Err(io::ErrorKind::WouldBlock.into()));
    Ok(())
}

async fn shake_hands(socket: &AsyncStream, mut stream: &TcpStream, session: &mut rustls::Connection) -> io::Result<()> {
    while session.is_handshaking() || session.wants_write() {
        if session.wants_write() {
            socket.async_io(Interest::WRITABLE, || session.write_tls(&mut stream)).await?;
        } else if socket.async_io(Interest::READABLE, || session.read_tls(&mut stream)).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        } else if let Err(error) = session.process_new_packets() {
            // The alert, if the socket takes it.
            let _ = session.write_tls(&mut stream);
            return Err(io::Error::new(io::ErrorKind::InvalidData, error));
        }
    }
    Ok(())
}
