//! What a shard waits for: readiness of its descriptors, and the ends of what it has asked of its files.
//!
//! The poller is an io_uring of the shard's own in which every socket is polled once and for all (`uring`), and which
//! also carries out `operations` on files. `perf/core.md` says what that saves beside the reactor of glommio, which
//! runs the shards' threads.
//!
//! Containers forbid io_uring by default. There, and where `--io epoll` asks for it, the poller is an `epoll` with the
//! same events, files are read and written by `file_threads` beside the shard, and the shards' threads are plain ones.
//! Nothing above this module knows which of the two it is. Every descriptor is watched once, until it is forgotten. A
//! [`doorbell`] is how another thread wakes a shard.
//!
//! Readiness is edge-triggered: it is told when something has changed, and whoever does not read or write until the
//! kernel says "nothing there" or "no room" has to remember that by itself.

pub(crate) mod doorbell;
mod epoll;
mod file_threads;
pub(crate) mod operations;
mod uring;

use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Duration;

use self::epoll::Epoll;
use self::operations::Finished;
use self::uring::Uring;
use crate::config::IoMethod;
use crate::storage::log::aligned::AlignedBuf;

/// Names a watched descriptor in its events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Token(pub(crate) u64);

impl Token {
    /// No descriptor's: the pollers use it for themselves.
    pub(crate) const NOBODY: Self = Self(u64::MAX);
}

/// Something happened to a watched descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Event {
    pub(crate) token: Token,
    /// The peer has closed at least its sending side or has sent urgent data, or the descriptor is broken: reads have
    /// to go on until they find nothing.
    pub(crate) read_on: bool,
    /// The kernel has ended the watch; [`Poller::watch`] begins a new one.
    pub(crate) ended: bool,
}

/// What is waited for. Room to write is told only after a write found none: the kernel wakes no earlier.
pub(crate) const EVENTS: i32 = (libc::POLLIN | libc::POLLPRI | libc::POLLOUT | libc::POLLRDHUP) as i32;
/// After these the end of the stream may follow what a short read has taken.
pub(crate) const HANGUP: i32 = (libc::POLLRDHUP | libc::POLLHUP | libc::POLLERR) as i32;

/// Waits on behalf of one thread, that which has made it.
#[expect(clippy::large_enum_variant, reason = "there is one for each shard, and a step less on its way")]
pub(crate) enum Poller {
    Uring(Uring),
    Epoll(Epoll),
}

impl Poller {
    /// A poller for the calling thread.
    ///
    /// # Errors
    /// When the kernel allows no further one.
    pub(crate) fn new(method: IoMethod) -> io::Result<Self> {
        Ok(match method {
            IoMethod::Uring => Self::Uring(Uring::new()?),
            IoMethod::Epoll => Self::Epoll(Epoll::new()?),
        })
    }

    /// Watches `fd` until it is forgotten. What is there already is told as an event.
    pub(crate) fn watch(&mut self, fd: RawFd, token: Token) -> io::Result<()> {
        debug_assert!(token != Token::NOBODY, "the answer to a cancellation is nobody's token");
        match self {
            Self::Uring(uring) => uring.watch(fd, token),
            Self::Epoll(epoll) => epoll.watch(fd, token),
        }
    }

    /// Ends the watch of `fd`, which has this token, at once, so that closing the descriptor closes what it stands for.
    pub(crate) fn forget(&mut self, fd: RawFd, token: Token) -> io::Result<()> {
        match self {
            Self::Uring(uring) => uring.forget(token),
            Self::Epoll(epoll) => epoll.forget(fd),
        }
    }

    /// What has happened since the last call, without waiting.
    pub(crate) fn poll(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        match self {
            Self::Uring(uring) => uring.poll(events),
            Self::Epoll(epoll) => epoll.poll(events),
        }
    }

    /// Waits for the next event or the end of an operation, at most for `time`; without one, as long as it takes.
    pub(crate) fn wait(&mut self, time: Option<Duration>, events: &mut Vec<Event>) -> io::Result<()> {
        match self {
            Self::Uring(uring) => uring.wait(time, events),
            Self::Epoll(epoll) => epoll.wait(time, events),
        }
    }

    /// Writes `data` one behind the other from `offset` of `file` on, then flushes the file. [`Poller::finished`] tells
    /// the outcome under `tag`.
    pub(crate) fn commit(
        &mut self,
        file: &Arc<File>,
        offset: u64,
        data: Vec<Arc<AlignedBuf>>,
        tag: u64,
    ) -> io::Result<()> {
        match self {
            Self::Uring(uring) => uring.commit(file, offset, data, tag)?,
            Self::Epoll(epoll) => epoll.files.commit(file, offset, data, tag),
        }
        Ok(())
    }

    /// Reads up to `bytes` from `offset` of `file` on; as [`Poller::commit`].
    pub(crate) fn read(&mut self, file: &Arc<File>, offset: u64, bytes: usize, tag: u64) -> io::Result<()> {
        match self {
            Self::Uring(uring) => uring.read(file, offset, bytes, tag)?,
            Self::Epoll(epoll) => epoll.files.read(file, offset, bytes, tag),
        }
        Ok(())
    }

    /// Gives back memory that only work needs.
    pub(crate) fn rest(&self) {
        match self {
            Self::Uring(uring) => uring.operations.rest(),
            Self::Epoll(epoll) => epoll.files.rest(),
        }
    }

    /// Operations on files that have ended since the last call.
    pub(crate) fn finished(&mut self) -> Option<Finished> {
        match self {
            Self::Uring(uring) => uring.operations.finished(),
            Self::Epoll(epoll) => epoll.files.finished(),
        }
    }
}

/// Ends a test where the machine does not allow this way.
#[cfg(test)]
pub(crate) fn require(method: IoMethod) {
    if method == IoMethod::Uring {
        crate::host::check_io_uring().unwrap_or_else(|problem| crate::harness::missing(&problem.to_string()));
    }
}

/// Runs each of these test functions with both ways.
#[cfg(test)]
macro_rules! both_ways {
    ($($test:ident),* $(,)?) => {
        both_ways!(@module uring Uring $($test)*);
        both_ways!(@module epoll Epoll $($test)*);
    };
    (@module $module:ident $method:ident $($test:ident)*) => {
        mod $module {
            $(
                #[test]
                fn $test() {
                    crate::io::poller::require(crate::config::IoMethod::$method);
                    super::$test(crate::config::IoMethod::$method);
                }
            )*
        }
    };
}
#[cfg(test)]
pub(crate) use both_ways;

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener, TcpStream};
    use std::os::fd::AsRawFd;

    use super::*;

    both_ways!(a_watch_outlives_its_events, urgent_data_is_told, a_forgotten_socket_closes, waiting_ends_in_time);

    fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (client, listener.accept().unwrap().0)
    }

    fn next(poller: &mut Poller) -> Event {
        let mut events = Vec::new();
        while events.is_empty() {
            poller.wait(Some(Duration::from_secs(10)), &mut events).unwrap();
        }
        assert_eq!(events.len(), 1, "{events:?}");
        events[0]
    }

    /// One watch tells of every change: bytes that were there before, each later arrival, and the end.
    fn a_watch_outlives_its_events(io: IoMethod) {
        let (mut client, mut server) = pair();
        client.write_all(b"early").unwrap();
        let mut poller = Poller::new(io).unwrap();
        poller.watch(server.as_raw_fd(), Token(7)).unwrap();
        let event = Event { token: Token(7), read_on: false, ended: false };
        assert_eq!(next(&mut poller), event);
        let mut buf = [0; 16];
        assert_eq!(server.read(&mut buf).unwrap(), 5);
        for _ in 0..3 {
            client.write_all(b"more").unwrap();
            assert_eq!(next(&mut poller), event);
            assert_eq!(server.read(&mut buf).unwrap(), 4);
        }
        client.shutdown(Shutdown::Write).unwrap();
        assert!(next(&mut poller).read_on);
    }

    /// Reads end at the mark of urgent data, so its arrival is told; that of other data is no reason to read twice.
    fn urgent_data_is_told(io: IoMethod) {
        let (client, server) = pair();
        let mut poller = Poller::new(io).unwrap();
        poller.watch(server.as_raw_fd(), Token(3)).unwrap();
        assert!(!next(&mut poller).read_on);
        (&client).write_all(b"before").unwrap();
        socket2::SockRef::from(&client).send_out_of_band(b"!").unwrap();
        (&client).write_all(b"behind").unwrap();
        assert!(next(&mut poller).read_on);
        let mut buf = [0; 16];
        assert_eq!((&server).read(&mut buf).unwrap(), 6, "reads end at the mark");
        assert_eq!((&server).read(&mut buf).unwrap(), 6);
        (&client).write_all(b"more").unwrap();
        assert!(!next(&mut poller).read_on);
    }

    /// A forgotten descriptor is closed when its owner closes it, and is not heard of again.
    fn a_forgotten_socket_closes(io: IoMethod) {
        let (mut client, server) = pair();
        client.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let mut poller = Poller::new(io).unwrap();
        poller.watch(server.as_raw_fd(), Token(1)).unwrap();
        assert_eq!(next(&mut poller).token, Token(1), "room to write");
        poller.forget(server.as_raw_fd(), Token(1)).unwrap();
        drop(server);
        assert_eq!(client.read(&mut [0; 1]).unwrap(), 0, "the end of the stream");
        let mut events = Vec::new();
        poller.poll(&mut events).unwrap();
        assert_eq!(events, []);

        // Also while an event of it is in the making.
        let (mut client, server) = pair();
        client.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        poller.watch(server.as_raw_fd(), Token(2)).unwrap();
        assert_eq!(next(&mut poller).token, Token(2));
        client.write_all(b"unread").unwrap();
        poller.forget(server.as_raw_fd(), Token(2)).unwrap();
        drop(server);
        let end = client.read(&mut [0; 1]);
        assert!(end.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionReset), "unread bytes reset it");
    }

    fn waiting_ends_in_time(io: IoMethod) {
        let mut events = Vec::new();
        Poller::new(io).unwrap().wait(Some(Duration::from_millis(1)), &mut events).unwrap();
        assert_eq!(events, []);
    }
}
