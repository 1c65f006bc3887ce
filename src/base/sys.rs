//! The system calls of the start-up checks: the one island of `unsafe` on the control plane.
//!
//! Each function is a safe wrapper around one call, keeps no state and touches no memory after it returns.
#![expect(unsafe_code, reason = "system calls without a safe wrapper")]

use std::ffi::CStr;
use std::io;
use std::mem;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::ptr;
use std::time::Duration;

use io_uring::IoUring;

/// The process resource limits that matter to a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum Resource {
    /// Memory that may be locked or registered with io_uring.
    LockedMemory = libc::RLIMIT_MEMLOCK,
    /// Open files, sockets included.
    OpenFiles = libc::RLIMIT_NOFILE,
    /// Bytes that a file may have when it is written to.
    FileSize = libc::RLIMIT_FSIZE,
}

/// A soft and a hard limit; [`UNLIMITED`] stands for none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limit {
    pub(crate) soft: u64,
    pub(crate) hard: u64,
}

/// No limit.
pub(crate) const UNLIMITED: u64 = libc::RLIM_INFINITY;

/// The limits in force.
pub(crate) fn limit(resource: Resource) -> io::Result<Limit> {
    let mut raw = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `raw` is a live, writable rlimit, which is all that getrlimit writes to.
    let code = unsafe { libc::getrlimit(resource as u32, &mut raw) };
    outcome(code.into())?;
    Ok(Limit { soft: raw.rlim_cur, hard: raw.rlim_max })
}

/// Changes the limits of this process.
pub(crate) fn set_limit(resource: Resource, limit: Limit) -> io::Result<()> {
    let raw = libc::rlimit { rlim_cur: limit.soft, rlim_max: limit.hard };
    // SAFETY: `raw` is a live, initialised rlimit, which setrlimit only reads.
    let code = unsafe { libc::setrlimit(resource as u32, &raw) };
    outcome(code.into()).map(drop)
}

/// Has a write beyond the limit for the size of files fail with `EFBIG`, instead of a signal that ends the process.
pub(crate) fn survive_large_files() {
    // SAFETY: signal takes no pointers, and no handler is installed.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
}

/// Finds out how much memory may be locked: what other processes of this user have locked counts as well, except for
/// those with `CAP_IPC_LOCK`, and the kernel tells neither.
pub(crate) struct LockTrial {
    ring: IoUring,
    memory: *mut libc::c_void,
}

impl LockTrial {
    /// Registered again and again, since each time counts.
    const MEMORY_BYTES: u64 = 1 << 20;
    /// The kernel takes so many buffers.
    const BUFFERS_MAX: u64 = 1 << 14;

    pub(crate) fn new() -> io::Result<Self> {
        let ring = IoUring::new(1)?;
        let bytes = Self::MEMORY_BYTES as usize;
        let (access, kind) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
        // SAFETY: a new mapping at an address of the kernel's choice touches no memory that is in use.
        let memory = unsafe { libc::mmap(ptr::null_mut(), bytes, access, kind, -1, 0) };
        if memory == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // Large pages would be counted once only. Where there are none, the call fails.
        // SAFETY: the range is the mapping made above; this advice does not change its content.
        unsafe { libc::madvise(memory, bytes, libc::MADV_NOHUGEPAGE) };
        Ok(Self { ring, memory })
    }

    /// Whether so much can be locked now; more than 16 GiB are not tried.
    pub(crate) fn fits(&self, bytes: u64) -> bool {
        let bytes = bytes.min(Self::MEMORY_BYTES * Self::BUFFERS_MAX);
        let starts = (0..bytes).step_by(Self::MEMORY_BYTES as usize);
        let buffers: Vec<_> = starts
            .map(|start| libc::iovec { iov_base: self.memory, iov_len: Self::MEMORY_BYTES.min(bytes - start) as usize })
            .collect();
        // SAFETY: all buffers lie in the mapping, which lives as long as this trial, and no operation uses them.
        let outcome = unsafe { self.ring.submitter().register_buffers(&buffers) };
        if outcome.is_ok() {
            // Only what is registered can be refused here.
            let _ = self.ring.submitter().unregister_buffers();
        }
        !outcome.is_err_and(|error| error.raw_os_error() == Some(libc::ENOMEM))
    }
}

impl Drop for LockTrial {
    fn drop(&mut self) {
        // SAFETY: the mapping was made by `new`, and nothing is registered any more.
        unsafe { libc::munmap(self.memory, Self::MEMORY_BYTES as usize) };
    }
}

/// The processors this process may run on, ascending; processor 0 if the kernel does not say.
pub(crate) fn allowed_processors() -> Vec<usize> {
    affinity().ok().filter(|cpus| !cpus.is_empty()).unwrap_or_else(|| vec![0])
}

fn affinity() -> io::Result<Vec<usize>> {
    let set = affinity_mask()?;
    // SAFETY: CPU_ISSET reads one bit of `set`; every index is below CPU_SETSIZE, the number of bits.
    let listed = |cpu: &usize| unsafe { libc::CPU_ISSET(*cpu, &set) };
    Ok((0..libc::CPU_SETSIZE as usize).filter(listed).collect())
}

fn affinity_mask() -> io::Result<libc::cpu_set_t> {
    // SAFETY: a cpu_set_t is a bit array; all bits clear is a valid value.
    let mut set: libc::cpu_set_t = unsafe { mem::zeroed() };
    // SAFETY: `set` is live and writable and its true size is passed along.
    let code = unsafe { libc::sched_getaffinity(0, mem::size_of::<libc::cpu_set_t>(), &mut set) };
    outcome(code.into()).map(|_| set)
}

/// Binds the calling thread to the processors that it has already.
pub(crate) fn keep_affinity() -> io::Result<()> {
    set_affinity(&affinity_mask()?)
}

fn set_affinity(set: &libc::cpu_set_t) -> io::Result<()> {
    // SAFETY: `set` is live and its true size is passed along; the call only reads it.
    let code = unsafe { libc::sched_setaffinity(0, mem::size_of::<libc::cpu_set_t>(), set) };
    outcome(code.into()).map(drop)
}

/// Lets other threads go before the calling one, by this much; fails only where it is forbidden.
pub(crate) fn lower_priority(niceness: i32) -> io::Result<()> {
    // SAFETY: setpriority takes no pointers; 0 names the calling thread.
    let code = unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, niceness) };
    outcome(code.into()).map(drop)
}

/// Gives the calling thread the ordinary scheduling policy, if it has a real-time one.
pub(crate) fn leave_real_time() -> io::Result<()> {
    // SAFETY: sched_getscheduler takes no pointers; 0 names the calling thread.
    if !matches!(unsafe { libc::sched_getscheduler(0) }, libc::SCHED_FIFO | libc::SCHED_RR) {
        return Ok(());
    }
    // SAFETY: the parameters outlive the call.
    let code = unsafe { libc::sched_setscheduler(0, libc::SCHED_OTHER, &libc::sched_param { sched_priority: 0 }) };
    outcome(code.into()).map(drop)
}

/// Whether a seccomp filter judges the calls of this process. Also true if the kernel does not say.
pub(crate) fn is_filtered() -> bool {
    // SAFETY: this command of prctl takes no pointers.
    unsafe { libc::prctl(libc::PR_GET_SECCOMP) != 0 }
}

/// What comes of `attempt` in a child process; `EPERM` if the child is killed for it. `attempt` makes system calls and
/// nothing else: it runs in a copy of this process in which locks may be held by threads that the copy does not have.
pub(crate) fn try_in_child(attempt: fn() -> io::Result<()>) -> io::Result<()> {
    // SAFETY: the child makes system calls only, as `attempt` promises, and ends without running any exit handler.
    let child = outcome(unsafe { libc::fork() }.into())? as libc::pid_t;
    if child == 0 {
        // SAFETY: this command of prctl takes no pointers. A process that is not dumpable leaves no core when it is
        // killed.
        unsafe { libc::prctl(libc::PR_SET_DUMPABLE, 0) };
        let code = attempt().map_or_else(|error| error.raw_os_error().unwrap_or(libc::EPERM), |()| 0);
        // SAFETY: ends the child and takes no pointers.
        unsafe { libc::_exit(code) };
    }
    let mut status = 0;
    loop {
        // SAFETY: `status` is live and writable, and `child` is a child of this process that nobody else waits for.
        match outcome(unsafe { libc::waitpid(child, &mut status, 0) }.into()) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
            Ok(_) if !libc::WIFEXITED(status) => return Err(io::Error::from_raw_os_error(libc::EPERM)),
            Ok(_) if libc::WEXITSTATUS(status) == 0 => return Ok(()),
            Ok(_) => return Err(io::Error::from_raw_os_error(libc::WEXITSTATUS(status))),
        }
    }
}

/// Binds the calling thread to a processor.
pub(crate) fn pin(cpu: usize) -> io::Result<()> {
    // SAFETY: a cpu_set_t is a bit array; all bits clear is a valid value.
    let mut set: libc::cpu_set_t = unsafe { mem::zeroed() };
    if cpu >= libc::CPU_SETSIZE as usize {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    // SAFETY: CPU_SET writes one bit of `set`, whose number of bits is CPU_SETSIZE.
    unsafe { libc::CPU_SET(cpu, &mut set) };
    set_affinity(&set)
}

/// The kernel's release, such as `6.1.0-13-amd64`.
pub(crate) fn kernel_release() -> io::Result<String> {
    uname(|names| &names.release)
}

/// The name of this machine.
pub(crate) fn host_name() -> io::Result<String> {
    uname(|names| &names.nodename)
}

fn uname(field: fn(&libc::utsname) -> &[libc::c_char]) -> io::Result<String> {
    // SAFETY: a utsname consists of character arrays; all zero is a valid value.
    let mut names: libc::utsname = unsafe { mem::zeroed() };
    // SAFETY: `names` is a live, writable utsname, which is all that uname writes to.
    let code = unsafe { libc::uname(&mut names) };
    outcome(code.into())?;
    // SAFETY: uname ends each of its strings with NUL inside the array, and `names` outlives the borrow.
    let text = unsafe { CStr::from_ptr(field(&names).as_ptr()) };
    Ok(text.to_string_lossy().into_owned())
}

/// Makes each of the three calls of io_uring, on a small one that is closed again.
pub(crate) fn probe_io_uring() -> io::Result<()> {
    const PARAMS_BYTES: usize = 120;
    /// Asks which operations there are.
    const REGISTER_PROBE: libc::c_uint = 8;
    const PROBE_BYTES: usize = 16;
    let mut params = [0_u64; PARAMS_BYTES / 8];
    // SAFETY: io_uring_setup reads and writes one io_uring_params, 120 bytes; the array is that large, aligned to 8
    // and lives until the call returns. Zero asks for no features.
    let fd = unsafe { libc::syscall(libc::SYS_io_uring_setup, 8_u32, params.as_mut_ptr()) };
    let fd = outcome(fd)?;
    // SAFETY: the descriptor was made just above and nobody else knows it.
    let ring = unsafe { OwnedFd::from_raw_fd(fd as libc::c_int) };
    let mut probe = [0_u64; PROBE_BYTES / 8];
    // SAFETY: the kernel reads and writes the head of one io_uring_probe, 16 bytes, and no operations behind it; the
    // array is that large, aligned to 8 and lives until the call returns.
    let code = unsafe {
        libc::syscall(libc::SYS_io_uring_register, ring.as_raw_fd(), REGISTER_PROBE, probe.as_mut_ptr(), 0_u32)
    };
    outcome(code)?;
    let no_mask = ptr::null::<libc::sigset_t>();
    // SAFETY: nothing is submitted or waited for, and no memory is passed.
    let code =
        unsafe { libc::syscall(libc::SYS_io_uring_enter, ring.as_raw_fd(), 0_u32, 0_u32, 0_u32, no_mask, 0_usize) };
    outcome(code).map(drop)
}

/// A new epoll.
pub(crate) fn epoll() -> io::Result<OwnedFd> {
    // SAFETY: no pointers are passed.
    let fd = outcome(unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) }.into())?;
    // SAFETY: the descriptor was made just above and nobody else knows it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as libc::c_int) })
}

/// Looks for events of a new epoll with the call that can wait to the nanosecond.
pub(crate) fn probe_precise_wait() -> io::Result<()> {
    epoll_pwait2(&epoll()?, &mut [libc::epoll_event { events: 0, u64: 0 }], Duration::ZERO).map(drop)
}

/// Waits for events, to the nanosecond, and gives their number. glibc has a wrapper only from 2.35 on.
pub(crate) fn epoll_pwait2(epoll: &OwnedFd, events: &mut [libc::epoll_event], time: Duration) -> io::Result<usize> {
    // The kernel's timespec has two 64-bit fields on every architecture.
    let time = [i64::try_from(time.as_secs()).unwrap_or(i64::MAX), time.subsec_nanos().into()];
    let (epoll, room, no_mask) = (epoll.as_raw_fd(), events.len(), ptr::null::<libc::sigset_t>());
    // SAFETY: there is room for as many events as are asked for, `time` outlives the call, and there is no mask.
    let count =
        unsafe { libc::syscall(libc::SYS_epoll_pwait2, epoll, events.as_mut_ptr(), room, time.as_ptr(), no_mask, 0) };
    outcome(count).map(|count| count as usize)
}

/// Asks which memory barriers there are. That there are none is no error.
pub(crate) fn ask_for_membarrier() -> io::Result<()> {
    const QUERY: libc::c_int = 0;
    // SAFETY: this membarrier command takes no pointers.
    unsafe { libc::syscall(libc::SYS_membarrier, QUERY, 0, 0) };
    Ok(())
}

/// Announces that this process will use private expedited memory barriers. Done once while there is a single thread
/// it is instant; later it waits tens of milliseconds for the scheduler.
pub(crate) fn register_membarrier() -> io::Result<()> {
    const REGISTER_PRIVATE_EXPEDITED: libc::c_int = 1 << 4;
    // SAFETY: this membarrier command takes no pointers.
    let code = unsafe { libc::syscall(libc::SYS_membarrier, REGISTER_PRIVATE_EXPEDITED, 0, 0) };
    outcome(code).map(drop)
}

/// Signals that stay pending until a thread asks for them.
pub(crate) struct BlockedSignals(libc::sigset_t);

impl BlockedSignals {
    /// Blocks them in the calling thread, and in all that it starts from now on.
    pub(crate) fn new(signals: impl Iterator<Item = i32>) -> Self {
        // SAFETY: a sigset_t is a bit array; all bits clear is the empty set.
        let mut set = unsafe { mem::zeroed() };
        for signal in signals {
            // SAFETY: `set` is live and writable.
            assert_eq!(unsafe { libc::sigaddset(&mut set, signal) }, 0, "{signal} is no signal");
        }
        // SAFETY: `set` is live, and the former mask is not asked for.
        assert_eq!(unsafe { libc::pthread_sigmask(libc::SIG_BLOCK, &set, ptr::null_mut()) }, 0);
        Self(set)
    }

    /// Takes the pending one with the lowest number, or else the next one that comes.
    pub(crate) fn wait(&self) -> i32 {
        let mut signal = 0;
        // SAFETY: both are live, and `signal` is writable.
        assert_eq!(unsafe { libc::sigwait(&self.0, &mut signal) }, 0);
        signal
    }
}

/// Sends a signal to a process.
pub(crate) fn kill(pid: i32, signal: i32) -> io::Result<()> {
    // SAFETY: kill takes no pointers.
    let code = unsafe { libc::kill(pid, signal) };
    outcome(code.into()).map(drop)
}

/// Resident size of this process.
pub(crate) fn resident_bytes() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    Some(statm.split_ascii_whitespace().nth(1)?.parse::<u64>().ok()? * page_bytes())
}

/// The same without pages of files, such as the program's code, which the kernel can drop.
pub(crate) fn anonymous_bytes() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages = |field| statm.split_ascii_whitespace().nth(field)?.parse::<u64>().ok();
    Some(pages(1)?.saturating_sub(pages(2)?) * page_bytes())
}

/// Has glibc's allocator give back the free end of an arena once that exceeds `bytes`, and map blocks of half that size
/// by themselves. That ends its own tuning of both thresholds. To be called before threads begin to allocate.
pub(crate) fn set_trim_threshold(bytes: usize) {
    let bytes = libc::c_int::try_from(bytes).unwrap_or(libc::c_int::MAX);
    // SAFETY: mallopt takes no pointers, and any value leaves the allocator sound.
    unsafe { libc::mallopt(libc::M_TRIM_THRESHOLD, bytes) };
    // SAFETY: as above.
    unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, bytes / 2) };
}

/// Processor time that the calling thread has used.
pub(crate) fn thread_cpu_time() -> Duration {
    let mut raw = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `raw` is a live, writable timespec, which is all that clock_gettime writes to.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut raw) };
    Duration::new(raw.tv_sec as u64, raw.tv_nsec as u32)
}

/// Bytes of memory that the machine has.
pub(crate) fn physical_memory() -> Option<u64> {
    Some(sysconf(libc::_SC_PHYS_PAGES)? * page_bytes())
}

/// Bytes of a memory page.
pub(crate) fn page_bytes() -> u64 {
    sysconf(libc::_SC_PAGESIZE).unwrap_or(4096)
}

/// Clock ticks per second in which the kernel states processor time.
pub(crate) fn ticks_per_second() -> u64 {
    sysconf(libc::_SC_CLK_TCK).unwrap_or(100)
}

fn sysconf(name: libc::c_int) -> Option<u64> {
    // SAFETY: sysconf takes no pointers and does not fail in a way that touches memory.
    let value = unsafe { libc::sysconf(name) };
    u64::try_from(value).ok().filter(|value| *value > 0)
}

fn outcome(code: libc::c_long) -> io::Result<libc::c_long> {
    if code < 0 { Err(io::Error::last_os_error()) } else { Ok(code) }
}
