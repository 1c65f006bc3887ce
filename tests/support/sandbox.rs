//! What containers and systemd units take from a process, applied to the server under test.

use std::ffi::CString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::ptr;
use std::sync::Arc;

use super::seccomp::{self, Answer};

/// The part of an environment that a process can notice.
#[derive(Clone, Default)]
pub(crate) struct Sandbox {
    /// Calls that are forbidden.
    pub(crate) forbidden: Vec<(libc::c_long, Answer)>,
    /// The address families that sockets may have; empty for all.
    pub(crate) address_families: &'static [i32],
    /// Takes all capabilities away, and the ways to get new ones.
    pub(crate) is_unprivileged: bool,
    /// The soft and hard limit of locked memory in bytes.
    pub(crate) locked_memory: Option<u64>,
    /// The soft and hard limit of the size of files in bytes.
    pub(crate) file_size: Option<u64>,
    /// Leaves `/sys` empty; needs the right to mount.
    pub(crate) hides_sys: bool,
    /// The control group that the process enters.
    pub(crate) group: Option<Arc<ControlGroup>>,
}

/// A control group with a limit of processor time, removed when it is dropped.
pub(crate) struct ControlGroup(PathBuf);

impl ControlGroup {
    /// Allows so many microseconds in each tenth of a second. None where groups cannot be made, which needs root and a
    /// hierarchy that is free for it.
    pub(crate) fn with_quota(microseconds: u32) -> Option<Self> {
        let name = format!("leat-test-{}-{microseconds}", std::process::id());
        let versions = [
            ("/sys/fs/cgroup/cpu", "cpu.cfs_quota_us", microseconds.to_string()),
            ("/sys/fs/cgroup", "cpu.max", format!("{microseconds} 100000")),
        ];
        versions.iter().find_map(|(hierarchy, file, limit)| {
            let group = Self(Path::new(hierarchy).join(&name));
            fs::create_dir(&group.0).ok()?;
            // Writing does not make the file where the kernel has not.
            fs::OpenOptions::new().write(true).open(group.0.join(file)).ok()?;
            fs::write(group.0.join(file), limit).ok()?;
            Some(group)
        })
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        // Fails while a process is inside; an empty group costs nothing.
        let _ = fs::remove_dir(&self.0);
    }
}

impl Sandbox {
    /// Forbids these calls too.
    pub(crate) fn forbid(mut self, calls: &[libc::c_long], answer: Answer) -> Self {
        self.forbidden.extend(calls.iter().map(|call| (*call, answer)));
        self
    }

    /// Has the command run within.
    pub(crate) fn apply(&self, command: &mut Command) {
        let filters = [seccomp::calls(&self.forbidden), seccomp::sockets(self.address_families)];
        let Self { is_unprivileged, hides_sys, .. } = *self;
        let limits = [(libc::RLIMIT_MEMLOCK, self.locked_memory), (libc::RLIMIT_FSIZE, self.file_size)];
        let group = self.group.as_ref().map(|group| group.0.join("cgroup.procs"));
        let group = group.map(|path| CString::new(path.as_os_str().as_bytes()).expect("a path has no NUL"));
        let enter = move || {
            if let Some(path) = &group {
                // SAFETY: the path ends with NUL and the one byte that is written is there.
                let written =
                    unsafe { libc::write(libc::open(path.as_ptr(), libc::O_WRONLY), c"0".as_ptr().cast(), 1) };
                check(if written == 1 { 0 } else { -1 })?;
            }
            for (resource, bytes) in limits {
                let Some(bytes) = bytes else { continue };
                let limit = libc::rlimit { rlim_cur: bytes, rlim_max: bytes };
                // SAFETY: `limit` is live and initialised; the call only reads it.
                check(unsafe { libc::setrlimit(resource, &limit) })?;
            }
            if hides_sys {
                // SAFETY: unshare takes no pointers.
                check(unsafe { libc::unshare(libc::CLONE_NEWNS) })?;
                let (private, none) = (libc::MS_REC | libc::MS_PRIVATE, ptr::null());
                // SAFETY: all texts end with NUL; the calls read nothing else.
                check(unsafe { libc::mount(none, c"/".as_ptr(), none, private, none.cast()) })?;
                // SAFETY: as above.
                check(unsafe { libc::mount(none, c"/sys".as_ptr(), c"tmpfs".as_ptr(), libc::MS_RDONLY, none.cast()) })?;
            }
            if is_unprivileged {
                // Whoever may not do this has no capabilities to lose. It ends with the first one that does not exist.
                // SAFETY: this command of prctl takes no pointers.
                (0..64)
                    .take_while(|capability| unsafe { libc::prctl(libc::PR_CAPBSET_DROP, *capability) } == 0)
                    .count();
            }
            filters.iter().filter(|filter| !filter.is_empty()).try_for_each(|filter| seccomp::install(filter))
        };
        // SAFETY: between fork and exec this makes system calls only; the filters were allocated before.
        unsafe { command.pre_exec(enter) };
    }
}

fn check(code: libc::c_int) -> io::Result<()> {
    if code == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
