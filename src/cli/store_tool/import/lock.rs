//! Whether the server is running whose files are to be read.
#![expect(unsafe_code, reason = "a system call without a safe wrapper")]

use std::fmt::Display;
use std::fs;
use std::os::fd::AsRawFd as _;
use std::path::Path;

use crate::io::disk::regular_file;

/// nats-streaming-server has a lock on this file.
const LOCK: &str = ".rootdir.lck";

/// Looks whether nats-streaming-server uses a directory.
///
/// # Errors
/// It does.
pub(super) fn check_streaming(directory: &Path) -> Result<(), String> {
    // Where there is no such file, or it cannot be opened, nobody has it locked as far as anybody can tell.
    let Ok(file) = regular_file::open_to_read(&directory.join(LOCK)) else { return Ok(()) };
    // SAFETY: `flock` is plain data, for which zeros are a value: here the whole file.
    let mut asked: libc::flock = unsafe { std::mem::zeroed() };
    asked.l_type = libc::F_RDLCK as libc::c_short;
    // SAFETY: the descriptor is that of an open file, and the place for the answer outlives the call.
    let outcome = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GETLK, &raw mut asked) };
    if outcome == 0 && asked.l_type != libc::F_UNLCK as libc::c_short {
        return Err(in_use(directory, asked.l_pid));
    }
    Ok(())
}

/// Looks whether nats-server uses a directory. It locks nothing, but has files of its streams open.
///
/// # Errors
/// A process has a file of this directory open. Those of other users do not tell.
pub(super) fn check_jetstream(directory: &Path) -> Result<(), String> {
    let (Ok(real), Ok(processes)) = (directory.canonicalize(), fs::read_dir("/proc")) else { return Ok(()) };
    for process in processes.flatten() {
        let Ok(open) = fs::read_dir(process.path().join("fd")) else { continue };
        if open.flatten().any(|file| fs::read_link(file.path()).is_ok_and(|file| file.starts_with(&real))) {
            return Err(in_use(directory, process.file_name().display()));
        }
    }
    Ok(())
}

fn in_use(directory: &Path, process: impl Display) -> String {
    format!("{} is in use by process {process}; stop it first", directory.display())
}
