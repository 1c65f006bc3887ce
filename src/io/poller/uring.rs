//! Waits with an io_uring of the shard's own.
//!
//! Every descriptor is watched by a multishot poll that stays armed until it is forgotten: a wake-up costs one
//! `io_uring_enter`, and nothing is armed anew.
//!
//! A kernel that is short of memory takes no submissions. They stay queued and are offered again, at most every
//! [`SHORTAGE_PAUSE`]; events that are there are told meanwhile.
#![expect(unsafe_code, reason = "system calls without a safe wrapper")]

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use io_uring::types::{Fd, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue};

use super::operations::Operations;
use super::{EVENTS, Event, HANGUP, Token};
use crate::storage::log::aligned::AlignedBuf;

/// There is urgent data, at whose mark reads end short. The kernel wakes for any data with `POLLPRI` but without
/// `POLLOUT`; both together come from a look at the socket. (A socket without room to write is looked at again when
/// there is some.)
const URGENT: i32 = (libc::POLLPRI | libc::POLLOUT) as i32;
/// Completions that fit; more are kept by the kernel until there is room (`IORING_FEAT_NODROP`).
const COMPLETIONS: u32 = 4096;
const SUBMISSIONS: u32 = 256;
/// Longest pause before submissions are offered again to a kernel that is short of memory.
const SHORTAGE_PAUSE: Duration = Duration::from_millis(10);

/// An io_uring that polls descriptors. Belongs to the thread that made it.
pub(crate) struct Uring {
    ring: IoUring,
    /// Events that had to make room before they were asked for.
    early: Vec<Event>,
    /// Reads and writes of files.
    pub(super) operations: Operations,
    /// The kernel had no memory for the last submissions.
    is_short: bool,
}

impl Uring {
    /// For the calling thread.
    ///
    /// # Errors
    /// When the kernel allows no further io_uring.
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self::with(build()?))
    }

    fn with(ring: IoUring) -> Self {
        let operations = Operations::new(ring.params().is_feature_skip_cqe_on_success());
        Self { ring, early: Vec::new(), operations, is_short: false }
    }

    pub(crate) fn watch(&mut self, fd: RawFd, token: Token) -> io::Result<()> {
        self.push(&opcode::PollAdd::new(Fd(fd), EVENTS as u32).multi(true).build().user_data(token.0))
    }

    pub(crate) fn forget(&mut self, token: Token) -> io::Result<()> {
        // PollRemove would leave a poll alone that has an event in the making.
        self.push(&opcode::AsyncCancel::new(token.0).build().user_data(Token::NOBODY.0))?;
        self.enter_now().map(drop)
    }

    /// Usually no system call if nothing has happened.
    pub(crate) fn poll(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        let submissions = self.ring.submission();
        let calls = !submissions.is_empty() || submissions.taskrun() || submissions.cq_overflow();
        drop(submissions);
        if calls {
            self.enter_now()?;
        }
        self.drain(events);
        Ok(())
    }

    /// May end early, without an event.
    pub(crate) fn wait(&mut self, time: Option<Duration>, events: &mut Vec<Event>) -> io::Result<()> {
        if self.operations.has_finished() || !self.early.is_empty() {
            return self.poll(events);
        }
        let submitter = self.ring.submitter();
        let outcome = match time {
            None => submitter.submit_and_wait(1),
            Some(time) => submitter.submit_with_args(1, &SubmitArgs::new().timespec(&Timespec::from(time))),
        };
        if !taken(outcome)? {
            self.pause(time.unwrap_or(SHORTAGE_PAUSE).min(SHORTAGE_PAUSE));
            self.enter_now()?;
        }
        self.drain(events);
        Ok(())
    }

    /// The kernel has its own hold on the file when this returns.
    pub(crate) fn commit(&mut self, file: &File, offset: u64, data: Vec<Arc<AlignedBuf>>, tag: u64) -> io::Result<()> {
        let (fd, mut data) = (file.as_raw_fd(), data);
        loop {
            let [write, flush] = self.operations.commit(fd, offset, data, tag);
            // Both of a pair have to be in the queue when the kernel takes it.
            let queued = self.make_room(2).and_then(|()| self.push(&write)).and_then(|()| self.push(&flush));
            if let Err(error) = queued {
                self.operations.withdraw(&write);
                return Err(error);
            }
            match self.hand_over_commit(&write)? {
                None => return Ok(()),
                // Writing the same once more does no harm.
                Some(torn) => data = torn,
            }
        }
    }

    /// As [`Uring::commit`].
    pub(crate) fn read(&mut self, file: &File, offset: u64, bytes: usize, tag: u64) -> io::Result<()> {
        let read = self.operations.read(file.as_raw_fd(), offset, bytes, tag);
        if let Err(error) = self.push(&read) {
            self.operations.withdraw(&read);
            return Err(error);
        }
        self.make_room(self.ring.params().sq_entries() as usize)
    }

    fn drain(&mut self, events: &mut Vec<Event>) {
        events.append(&mut self.early);
        for entry in self.ring.completion() {
            if entry.user_data() == Token::NOBODY.0 {
                continue;
            }
            if Operations::is_operation(entry.user_data()) {
                self.operations.complete(entry.user_data(), entry.result());
                continue;
            }
            if entry.result() == -libc::ECANCELED {
                continue;
            }
            // A poll that failed counts as a change: the next read finds out what is wrong.
            let result = entry.result();
            let read_on = result < 0 || result & HANGUP != 0 || result & URGENT == URGENT;
            let ended = !cqueue::more(entry.flags());
            events.push(Event { token: Token(entry.user_data()), read_on, ended });
        }
    }

    fn push(&mut self, entry: &squeue::Entry) -> io::Result<()> {
        self.make_room(1)?;
        // SAFETY: descriptors are checked by the kernel; memory that an entry refers to stays in `operations` until the
        // kernel is done with it, also when the poller is dropped.
        unsafe { self.ring.submission().push(entry) }.map_err(io::Error::other)
    }

    /// Makes room for so many entries in the submission queue, by handing over what is queued.
    fn make_room(&mut self, entries: usize) -> io::Result<()> {
        loop {
            let queue = self.ring.submission();
            if queue.capacity() - queue.len() >= entries {
                return Ok(());
            }
            drop(queue);
            let is_taken = self.enter_now()?;
            self.go_on(is_taken);
        }
    }

    /// Hands over all that is queued, of which a commit that begins with `write` is the last. Its data come back if the
    /// kernel has taken its write without its flush, for which it had no memory: the flush does not wait for the write
    /// then, and proves nothing.
    fn hand_over_commit(&mut self, write: &squeue::Entry) -> io::Result<Option<Vec<Arc<AlignedBuf>>>> {
        let mut torn = None;
        loop {
            let is_taken = self.enter_now()?;
            match self.ring.submission().len() {
                0 => return Ok(torn),
                1 if torn.is_none() => torn = Some(self.operations.tear(write)),
                _ => {}
            }
            self.go_on(is_taken);
        }
    }

    /// Before the rest of the queue is handed over: makes room for completions, since a kernel that keeps them back
    /// takes no submissions either, and gives one without memory time.
    fn go_on(&mut self, is_taken: bool) {
        if !is_taken {
            self.pause(SHORTAGE_PAUSE);
        }
        let mut early = std::mem::take(&mut self.early);
        self.drain(&mut early);
        self.early = early;
    }

    /// Hands over what is queued and lets the kernel finish what it has put off. `false` if it had no memory for the
    /// submissions; they stay queued then.
    fn enter_now(&mut self) -> io::Result<bool> {
        let queued = self.ring.submission().len() as u32;
        let is_taken = taken(self.enter(queued))?;
        if !is_taken {
            // That call has finished nothing.
            taken(self.enter(0))?;
        }
        if !is_taken && !self.is_short {
            tracing::warn!(
                "The kernel has no memory for io_uring, trying again; \
                 clients wait meanwhile; free memory on this host"
            );
        }
        self.is_short = !is_taken;
        Ok(is_taken)
    }

    fn enter(&self, submissions: u32) -> io::Result<usize> {
        let flags = EnterFlags::GETEVENTS.bits();
        // SAFETY: no argument is passed; for the memory of entries see `push`.
        unsafe { self.ring.submitter().enter::<libc::sigset_t>(submissions, 0, flags, None) }
    }

    /// Waits for a completion without submitting anything.
    fn pause(&self, time: Duration) {
        let mut poll = libc::pollfd { fd: self.ring.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        let millis = time.as_nanos().div_ceil(1_000_000) as i32;
        // SAFETY: one live, exclusively borrowed element. A wait that ends early does no harm.
        unsafe { libc::poll(&raw mut poll, 1, millis) };
    }
}

impl Drop for Uring {
    /// Waits for operations in flight: the kernel uses their buffers.
    fn drop(&mut self) {
        let mut ignored = Vec::new();
        while self.operations.in_flight() {
            if self.wait(None, &mut ignored).is_err() {
                self.operations.leak();
            }
            ignored.clear();
        }
    }
}

/// The most frugal ring that this kernel offers: completions are made when the shard asks for them (Linux 6.1), or at
/// least without interrupting it (5.19).
fn build() -> io::Result<IoUring> {
    let builder = || {
        let mut builder = IoUring::builder();
        builder.setup_clamp().setup_cqsize(COMPLETIONS);
        builder
    };
    let mut deferred = builder();
    deferred.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag();
    let mut cooperative = builder();
    cooperative.setup_coop_taskrun().setup_taskrun_flag();
    for frugal in [deferred, cooperative] {
        match frugal.build(SUBMISSIONS) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {}
            outcome => return outcome,
        }
    }
    builder().build(SUBMISSIONS)
}

/// Whether the kernel has taken submissions, as far as there were any. The time running out and signals are no errors.
fn taken(outcome: io::Result<usize>) -> io::Result<bool> {
    match outcome {
        Err(error) => match error.raw_os_error() {
            Some(libc::ETIME | libc::EINTR | libc::EBUSY) => Ok(true),
            Some(libc::EAGAIN | libc::ENOMEM) => Ok(false),
            _ => Err(error),
        },
        Ok(_) => Ok(true),
    }
}

#[cfg(test)]
#[path = "uring_tests.rs"]
mod tests;
