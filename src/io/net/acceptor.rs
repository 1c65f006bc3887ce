//! Takes new connections from a shard's listening sockets, as long as they leave descriptors for the rest of the
//! server.
#![expect(unsafe_code, reason = "system calls without a safe wrapper")]

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

use crate::base::sys::{self, Resource};
use crate::host::FILES_KEPT_BACK;

/// Pause after a failed accept: 10 ms doubling to 1 s, as the reference server has it.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Connections that others accept between two of this shard.
const MARGIN: u64 = 64;

/// The listening sockets of one host and port, one for each address that the host means, bound with SO_REUSEPORT; and
/// whether they may have more connections.
#[derive(Debug)]
pub(crate) struct Acceptor {
    /// The next to be asked comes first.
    listeners: VecDeque<TcpListener>,
    /// An epoll with the listeners in it. An io_uring keeps open what it polls, for milliseconds after the end of the
    /// process too; an epoll does not keep open what is in it. So the port is free as soon as they are closed,
    /// however the process has ended.
    watch: OwnedFd,
    /// The poller has told of connections, and accepting has not run dry since.
    ready: bool,
    backoff: Duration,
    /// Not before this time, after a failure.
    retry_at: Option<Instant>,
    /// The last descriptor that a connection has got.
    last: u64,
}

impl Acceptor {
    /// `listeners` must be non-blocking.
    ///
    /// # Errors
    /// When the process has no descriptors left.
    pub(crate) fn new(listeners: Vec<TcpListener>) -> io::Result<Self> {
        let watch = watch(&listeners)?;
        Ok(Self { listeners: listeners.into(), watch, ready: false, backoff: BACKOFF_MIN, retry_at: None, last: 0 })
    }

    /// What the shard's poller watches.
    pub(crate) fn descriptor(&self) -> RawFd {
        self.watch.as_raw_fd()
    }

    /// There may be connections.
    pub(crate) fn wake(&mut self) {
        self.ready = true;
    }

    /// Whether [`Acceptor::next`] is worth a call now.
    pub(crate) fn is_ready(&self) -> bool {
        self.ready && self.retry_at.is_none_or(|at| Instant::now() >= at)
    }

    /// When to call again although nothing has been told.
    pub(crate) fn retry_at(&self) -> Option<Instant> {
        self.retry_at.filter(|_| self.ready)
    }

    /// Whether another connection leaves enough descriptors. The kernel gives the lowest one that is free.
    fn check_descriptors(&mut self) -> io::Result<()> {
        let most = sys::limit(Resource::OpenFiles)?.soft;
        let end = most - FILES_KEPT_BACK.min(most / 8);
        if self.last.saturating_add(MARGIN) >= end {
            self.last = self.listeners[0].try_clone()?.as_raw_fd() as u64;
        }
        if self.last < end { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::EMFILE)) }
    }

    /// The next connection, in non-blocking mode; `None` if there is none at the moment, or if accepting has failed
    /// and has to wait.
    pub(crate) fn next(&mut self) -> Option<(TcpStream, SocketAddr)> {
        for _ in 0..self.listeners.len() {
            match self.check_descriptors().and_then(|()| accept(&self.listeners[0])) {
                Ok(Some(accepted)) => {
                    self.last = accepted.0.as_raw_fd() as u64;
                    (self.backoff, self.retry_at) = (BACKOFF_MIN, None);
                    self.listeners.rotate_left(1);
                    return Some(accepted);
                }
                Ok(None) => self.listeners.rotate_left(1),
                Err(error) => {
                    let pause = self.backoff;
                    tracing::error!("Temporary Client Accept Error ({error}), sleeping {}ms", pause.as_millis());
                    self.retry_at = Some(Instant::now() + pause);
                    self.backoff = (pause * 2).min(BACKOFF_MAX);
                    return None;
                }
            }
        }
        (self.ready, self.retry_at) = (false, None);
        None
    }
}

/// The next connection of this socket, in non-blocking mode, if there is one.
fn accept(listener: &TcpListener) -> io::Result<Option<(TcpStream, SocketAddr)>> {
    loop {
        let accepted = listener.accept().and_then(|(stream, peer)| {
            stream.set_nonblocking(true)?;
            // A client of IPv4 that has come through a socket of IPv6 is one of IPv4.
            Ok((stream, SocketAddr::new(peer.ip().to_canonical(), peer.port())))
        });
        match accepted {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            // The client has given up while it waited.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            accepted => return accepted.map(Some),
        }
    }
}

/// An epoll that is readable while there are connections to accept.
fn watch(listeners: &[TcpListener]) -> io::Result<OwnedFd> {
    let epoll = sys::epoll()?;
    for listener in listeners {
        let mut event = libc::epoll_event { events: libc::EPOLLIN as u32, u64: 0 };
        // SAFETY: both descriptors are open, and the kernel only reads the event during the call.
        let outcome =
            unsafe { libc::epoll_ctl(epoll.as_raw_fd(), libc::EPOLL_CTL_ADD, listener.as_raw_fd(), &raw mut event) };
        if outcome < 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(epoll)
}

#[cfg(test)]
mod tests {
    use super::super::listen;
    use super::*;

    /// Connections to each address are accepted in turn, until none is left.
    #[test]
    fn all_addresses_are_served() {
        let addresses = ["127.0.0.1:0", "[::1]:0"].map(|text| text.parse().unwrap());
        let listeners = listen::bind_with_retries(&addresses, 1, Duration::from_secs(1)).unwrap().remove(0);
        let addresses = listen::addresses(&listeners).unwrap();
        let mut acceptor = Acceptor::new(listeners).unwrap();
        let clients: Vec<_> = (0..4).map(|n| TcpStream::connect(addresses[n / 2]).unwrap()).collect();
        acceptor.wake();
        let accepted: Vec<_> = std::iter::from_fn(|| acceptor.next()).map(|(_, peer)| peer).collect();
        let peers: Vec<_> = [0, 2, 1, 3].map(|n| clients[n].local_addr().unwrap()).to_vec();
        assert_eq!(accepted, peers);
        assert!(!acceptor.is_ready());
    }
}
