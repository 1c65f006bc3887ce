//! What carries an HTTP connection: bytes as they are, or TLS.
//!
//! The handshake is made by the first read, so that it costs its own connection's time and nobody else's.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{Accept, TlsAcceptor};

use crate::topology::client::Socket;
use crate::wire::tls::{Current, HANDSHAKE_BYTE};

/// The answer to a request without TLS where TLS is expected, as the reference gives it.
const IN_CLEAR: &[u8] = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

/// A connection.
pub(crate) enum Transport {
    Clear(TcpStream),
    /// Nothing has come yet.
    Fresh(TcpStream, TlsAcceptor, SocketAddr),
    Handshake(Box<Accept<TcpStream>>, SocketAddr),
    Secured(Box<TlsStream<TcpStream>>),
    /// There will be no TLS.
    Ended,
}

impl Transport {
    /// With TLS if there is a context for it.
    pub(crate) fn new(stream: TcpStream, peer: SocketAddr, tls: Option<&Current>) -> Self {
        let Some(tls) = tls else { return Self::Clear(stream) };
        Self::Fresh(stream, TlsAcceptor::from(tls.get().config.clone()), peer)
    }

    /// `None` before the end of the handshake, and after its failure.
    fn socket(&mut self) -> Option<Pin<&mut dyn Socket>> {
        match self {
            Self::Clear(stream) => Some(Pin::new(stream)),
            Self::Secured(stream) => Some(Pin::new(stream)),
            Self::Fresh(..) | Self::Handshake(..) | Self::Ended => None,
        }
    }

    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Self::Fresh(stream, ..) = self {
            let mut first = [0];
            let bytes = ready!(stream.poll_peek(cx, &mut ReadBuf::new(&mut first)))?;
            let Self::Fresh(stream, acceptor, peer) = std::mem::replace(self, Self::Ended) else { return ended() };
            if bytes == 1 && first[0] != HANDSHAKE_BYTE {
                tracing::debug!("monitoring: {peer} has sent a request without TLS where TLS is expected");
                // Whoever does not take the answer now does without.
                let _ = stream.try_write(IN_CLEAR);
                return ended();
            }
            *self = Self::Handshake(Box::new(acceptor.accept(stream)), peer);
        }
        let Self::Handshake(accept, peer) = self else { return Poll::Ready(Ok(())) };
        let (opened, result) = match ready!(Pin::new(accept).poll(cx)) {
            Ok(stream) => (Self::Secured(Box::new(stream)), Ok(())),
            Err(error) => {
                tracing::debug!("monitoring: TLS handshake error from {peer}: {error}");
                (Self::Ended, Err(error))
            }
        };
        *self = opened;
        Poll::Ready(result)
    }
}

fn ended<T>() -> Poll<io::Result<T>> {
    Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
}

impl AsyncRead for Transport {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?;
        self.socket().map_or_else(ended, |socket| socket.poll_read(cx, buf))
    }
}

impl AsyncWrite for Transport {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx))?;
        self.socket().map_or_else(ended, |socket| socket.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx))?;
        self.socket().map_or_else(ended, |socket| socket.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket().map_or(Poll::Ready(Ok(())), |socket| socket.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket().map_or(Poll::Ready(Ok(())), |socket| socket.poll_shutdown(cx))
    }
}
