//! Waits with epoll, for where io_uring is forbidden or missing. Files are read and written by threads
//! (`file_threads`).
//!
//! Differences in cost: the look between two turns is a system call also when nothing has happened, and an operation on
//! a file wakes a thread, which wakes the shard.
#![expect(unsafe_code, reason = "system calls without a safe wrapper")]

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::ptr;
use std::sync::Arc;
use std::time::Duration;

use super::doorbell::Doorbell;
use super::file_threads::FileThreads;
use super::{EVENTS, Event, HANGUP, Token};
use crate::base::sys;
use crate::host;

/// Events taken at once. The kernel keeps the others for the next call.
const BATCH: usize = 256;

/// An edge-triggered epoll. Belongs to the thread that made it.
pub(crate) struct Epoll {
    epoll: OwnedFd,
    batch: Box<[libc::epoll_event; BATCH]>,
    /// The kernel waits to the nanosecond, and nobody has forbidden it.
    is_precise: bool,
    pub(super) files: FileThreads,
}

impl Epoll {
    /// For the calling thread.
    ///
    /// # Errors
    /// When the process has no descriptors left.
    pub(crate) fn new() -> io::Result<Self> {
        let epoll = sys::epoll()?;
        let bell = Arc::new(Doorbell::new()?);
        let batch = Box::new([libc::epoll_event { events: 0, u64: 0 }; BATCH]);
        let mut this =
            Self { epoll, batch, is_precise: host::may_wait_precisely(), files: FileThreads::new(Arc::clone(&bell)) };
        this.watch(bell.descriptor(), Token::NOBODY)?;
        Ok(this)
    }

    pub(crate) fn watch(&mut self, fd: RawFd, token: Token) -> io::Result<()> {
        let mut event = libc::epoll_event { events: (EVENTS | libc::EPOLLET) as u32, u64: token.0 };
        self.control(libc::EPOLL_CTL_ADD, fd, &mut event)
    }

    pub(crate) fn forget(&mut self, fd: RawFd) -> io::Result<()> {
        self.control(libc::EPOLL_CTL_DEL, fd, ptr::null_mut())
    }

    fn control(&self, what: libc::c_int, fd: RawFd, event: *mut libc::epoll_event) -> io::Result<()> {
        // SAFETY: `event` is null where none is needed, or a live one of the caller's; descriptors are checked by the
        // kernel.
        let outcome = unsafe { libc::epoll_ctl(self.epoll.as_raw_fd(), what, fd, event) };
        if outcome < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    pub(crate) fn poll(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        let outcome = self.wait_millis(0);
        self.tell(outcome, events)
    }

    pub(crate) fn wait(&mut self, time: Option<Duration>, events: &mut Vec<Event>) -> io::Result<()> {
        if self.files.has_finished() {
            return self.poll(events);
        }
        let outcome = match time {
            None => self.wait_millis(-1),
            Some(time) => self.wait_precisely(time),
        };
        self.tell(outcome, events)
    }

    fn wait_precisely(&mut self, time: Duration) -> io::Result<usize> {
        if self.is_precise {
            return sys::epoll_pwait2(&self.epoll, &mut self.batch[..], time);
        }
        // Rounded up: a wait that is too short would be repeated until the time has come.
        let millis = time.as_nanos().div_ceil(1_000_000);
        self.wait_millis(libc::c_int::try_from(millis).unwrap_or(libc::c_int::MAX))
    }

    fn wait_millis(&mut self, millis: libc::c_int) -> io::Result<usize> {
        let (epoll, room) = (self.epoll.as_raw_fd(), self.batch.len() as libc::c_int);
        // SAFETY: there is room for as many events as are asked for.
        let count = unsafe { libc::epoll_wait(epoll, self.batch.as_mut_ptr(), room, millis) };
        usize::try_from(count).map_err(|_| io::Error::last_os_error())
    }

    fn tell(&self, outcome: io::Result<usize>, events: &mut Vec<Event>) -> io::Result<()> {
        let count = match outcome {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
            outcome => outcome?,
        };
        for event in &self.batch[..count] {
            let token = Token(event.u64);
            if token != Token::NOBODY {
                // What is told has been looked at: urgent data are there if there is a word of them.
                let read_on = event.events as i32 & (HANGUP | libc::EPOLLPRI) != 0;
                events.push(Event { token, read_on, ended: false });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    /// More events at once than are taken in one call: none is lost.
    #[test]
    fn events_that_do_not_fit_come_next() {
        let (_client, server) = UnixStream::pair().unwrap();
        let all: Vec<_> = (0..BATCH + 100).map(|_| server.try_clone().unwrap()).collect();
        let mut epoll = Epoll::new().unwrap();
        for (token, stream) in all.iter().enumerate() {
            epoll.watch(stream.as_raw_fd(), Token(token as u64)).unwrap();
        }
        let (mut tokens, mut events) = (Vec::new(), Vec::new());
        while tokens.len() < all.len() {
            epoll.wait(Some(Duration::from_secs(10)), &mut events).unwrap();
            assert!(!events.is_empty(), "{} of {} have come", tokens.len(), all.len());
            tokens.extend(events.drain(..).map(|event| event.token.0));
        }
        tokens.sort_unstable();
        assert!(tokens.into_iter().eq(0..all.len() as u64));
    }

    /// Where the precise wait is refused the coarse one is not too short, and takes events all the same.
    #[test]
    fn waits_without_the_precise_call() {
        let mut epoll = Epoll { is_precise: false, ..Epoll::new().unwrap() };
        let mut events = Vec::new();
        // There is room in the bell.
        epoll.poll(&mut events).unwrap();
        let begin = std::time::Instant::now();
        epoll.wait(Some(Duration::from_micros(1_500)), &mut events).unwrap();
        assert!(begin.elapsed() >= Duration::from_micros(1_500) && events.is_empty());
        let (_client, server) = UnixStream::pair().unwrap();
        epoll.watch(server.as_raw_fd(), Token(1)).unwrap();
        epoll.wait(Some(Duration::from_secs(10)), &mut events).unwrap();
        assert_eq!(events, [Event { token: Token(1), read_on: false, ended: false }]);
    }
}
