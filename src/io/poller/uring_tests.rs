//! An io_uring that is full, and a kernel that is short of memory.
#![expect(unsafe_code, reason = "system calls without a safe wrapper")]

use std::io::Write;
use std::os::fd::{FromRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Instant;

use super::*;
use crate::config::IoMethod;
use crate::io::poller::operations::{Ended, Finished};
use crate::io::poller::require;

/// More events at once than the completion queue holds: none is lost.
#[test]
fn an_overflow_loses_nothing() {
    require(IoMethod::Uring);
    let mut uring = Uring::new().unwrap();
    let (_client, server) = UnixStream::pair().unwrap();
    let count = u64::from(COMPLETIONS) + 1000;
    for token in 0..count {
        uring.watch(server.as_raw_fd(), Token(token)).unwrap();
    }
    let mut seen = vec![false; count as usize];
    let mut events = Vec::new();
    while seen.contains(&false) {
        uring.wait(Some(Duration::from_secs(10)), &mut events).unwrap();
        assert!(!events.is_empty(), "{} are missing", seen.iter().filter(|seen| !**seen).count());
        for event in events.drain(..) {
            seen[event.token.0 as usize] = true;
        }
    }
}

/// What becomes of a call that hands submissions over.
#[derive(Clone, Copy)]
enum Fate {
    /// The kernel has no memory for any.
    Refused,
    /// It has memory for one.
    One,
}

/// Has the next calls of this thread that hand submissions over end so; those that follow are as ever.
fn run_short(ring: RawFd, fates: &'static [Fate]) {
    let (listener, listeners) = std::sync::mpsc::channel::<OwnedFd>();
    std::thread::spawn(move || decide(&listeners.recv().unwrap(), ring, fates));
    let code = |code: u32, jt, jf, k| libc::sock_filter { code: code as u16, jt, jf, k };
    let load = libc::BPF_LD | libc::BPF_W | libc::BPF_ABS;
    let is = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
    // `seccomp_data`: the number of the call, and from 16 on its arguments, of which the second counts submissions.
    let mut program = [
        code(load, 0, 0, 0),
        code(is, 0, 3, libc::SYS_io_uring_enter as u32),
        code(load, 0, 0, 24),
        code(is, 1, 0, 0),
        code(libc::BPF_RET, 0, 0, libc::SECCOMP_RET_USER_NOTIF),
        code(libc::BPF_RET, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let filter = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
    // SAFETY: the filter outlives the calls, which only read it; the descriptor is checked and belongs to nobody else.
    let fd = unsafe {
        assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
        let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
        let fd = libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const filter);
        assert!(fd >= 0, "{}", io::Error::last_os_error());
        OwnedFd::from_raw_fd(fd as RawFd)
    };
    listener.send(fd).unwrap();
}

/// Answers calls in the place of the kernel until the thread that makes them has ended.
fn decide(listener: &OwnedFd, ring: RawFd, fates: &[Fate]) {
    let mut fates = fates.iter();
    loop {
        let mut poll = libc::pollfd { fd: listener.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: one live element; all-zero is what the kernel wants a notification to be before it fills it.
        let mut call: libc::seccomp_notif = unsafe {
            libc::poll(&raw mut poll, 1, -1);
            std::mem::zeroed()
        };
        // SAFETY: there is room for a notification.
        let outcome = unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) };
        if poll.revents & libc::POLLIN == 0 || outcome < 0 {
            return;
        }
        let (val, error, flags) = match fates.next() {
            None => (0, 0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32),
            Some(Fate::Refused) => (0, -libc::EAGAIN, 0),
            // SAFETY: no argument is passed; the memory of the entry is kept by whoever has queued it.
            Some(Fate::One) => unsafe { (libc::syscall(libc::SYS_io_uring_enter, ring, 1, 0, 0, 0, 0), 0, 0) },
        };
        let answer = libc::seccomp_notif_resp { id: call.id, val, error, flags };
        // SAFETY: the answer outlives the call.
        unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw const answer) };
    }
}

/// Submissions are offered again now and then until the kernel takes them, and events come meanwhile.
#[test]
fn a_kernel_short_of_memory_is_asked_again() {
    require(IoMethod::Uring);
    const REFUSALS: usize = 6;
    let [(mut early, watched), (_late, queued)] = [(); 2].map(|()| UnixStream::pair().unwrap());
    let mut uring = Uring::new().unwrap();
    let mut events = Vec::new();
    uring.watch(watched.as_raw_fd(), Token(1)).unwrap();
    uring.wait(None, &mut events).unwrap();
    events.clear();
    run_short(uring.ring.as_raw_fd(), &[Fate::Refused; REFUSALS]);
    uring.watch(queued.as_raw_fd(), Token(2)).unwrap();
    early.write_all(b"x").unwrap();
    uring.wait(None, &mut events).unwrap();
    assert_eq!(events.drain(..).map(|event| event.token).collect::<Vec<_>>(), [Token(1)], "while the other one waits");
    let (begin, mut rounds) = (Instant::now(), 0);
    while events.is_empty() {
        uring.wait(None, &mut events).unwrap();
        rounds += 1;
    }
    assert_eq!(events[0].token, Token(2));
    assert!(rounds <= REFUSALS && begin.elapsed() >= SHORTAGE_PAUSE, "{rounds} rounds in {:?}", begin.elapsed());
}

/// A commit and a read wait until they can be begun. A flush that has lost its write does not count.
#[test]
fn files_wait_for_memory() {
    require(IoMethod::Uring);
    let path = tempfile::NamedTempFile::new().unwrap();
    let file = File::options().read(true).write(true).open(path.path()).unwrap();
    // Not the most frugal one: the first entry is submitted by another thread.
    let mut uring = Uring::with(IoUring::new(8).unwrap());
    run_short(uring.ring.as_raw_fd(), &[Fate::Refused, Fate::One, Fate::Refused]);
    let mut block = AlignedBuf::zeroed(4096);
    block.fill(7);
    uring.commit(&file, 0, vec![Arc::new(block)], 1).unwrap();
    let next = |uring: &mut Uring| loop {
        uring.wait(Some(Duration::from_secs(10)), &mut Vec::new()).unwrap();
        if let Some(Finished { tag, ended }) = uring.operations.finished() {
            return (tag, ended);
        }
    };
    assert!(matches!(next(&mut uring), (1, Ended::Committed)));
    assert!(uring.operations.finished().is_none() && !uring.operations.in_flight());
    uring.read(&file, 0, 4096, 2).unwrap();
    let (2, Ended::Read(read)) = next(&mut uring) else { panic!("the read fails") };
    let bytes = read.freeze();
    assert!(bytes.iter().all(|byte| *byte == 7));
}
