//! Whether the server is running whose files are to be read.
//!
//! nats-server locks nothing, and nats-streaming-server only in a group for fault tolerance. So the processes of this
//! machine are looked at too. Those of other users and other containers cannot be seen; what they write during an
//! import is noticed by its [survey](super::survey).
#![expect(unsafe_code, reason = "a system call without a safe wrapper")]

use std::fs;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::channel_files::SERVER;
use super::found::{DEFAULT_DIRECTORY, FOLDER, RAFT_GROUPS, STREAMS};
use crate::config;
use crate::config::grammar::{Sources, System};
use crate::io::disk::regular_file;

/// The file that the active server of a group for fault tolerance locks.
const LOCK: &str = ".rootdir.lck";

/// Looks whether nats-server or nats-streaming-server uses a directory.
///
/// # Errors
/// One does.
pub(super) fn check(directory: &Path) -> Result<(), String> {
    match lock_holder(directory).or_else(|| process_using(directory)) {
        Some(process) => Err(format!("{} is in use by process {process}; stop it first", directory.display())),
        None => Ok(()),
    }
}

/// Whether two paths lead to one directory.
pub(super) fn is_same(one: &Path, other: &Path) -> bool {
    let inode = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    inode(one).is_some_and(|one| inode(other) == Some(one))
}

fn lock_holder(directory: &Path) -> Option<u32> {
    // Where there is no such file, or it cannot be opened, nobody has it locked as far as anybody can tell.
    let file = regular_file::open_to_read(&directory.join(LOCK)).ok()?;
    // SAFETY: `flock` is plain data, for which zeros are a value: here the whole file.
    let mut asked: libc::flock = unsafe { std::mem::zeroed() };
    asked.l_type = libc::F_RDLCK as libc::c_short;
    // SAFETY: the descriptor is that of an open file, and the place for the answer outlives the call.
    let outcome = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GETLK, &raw mut asked) };
    (outcome == 0 && asked.l_type != libc::F_UNLCK as libc::c_short).then_some(asked.l_pid.unsigned_abs())
}

fn process_using(directory: &Path) -> Option<u32> {
    let directory = directory.canonicalize().ok()?;
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let processes = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    // This program may have been installed under the name of the other.
    processes.filter(|id| *id != std::process::id()).find(|id| {
        let process = PathBuf::from(format!("/proc/{id}"));
        has_open(&process, &directory)
            || store_dir_of(&process)
                .is_some_and(|used| is_same(&used, &directory) || is_same(&used.join(FOLDER), &directory))
    })
}

/// Whether a process has a file of streams or channels open. Other files in the directory may be anybody's.
fn has_open(process: &Path, directory: &Path) -> bool {
    let is_of_server =
        |file: &Path| file == Path::new(SERVER) || file.iter().any(|name| name == STREAMS || name == RAFT_GROUPS);
    let descriptors = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
    let mut files = descriptors.filter_map(|descriptor| fs::read_link(descriptor.path()).ok());
    files.any(|file| file.strip_prefix(directory).is_ok_and(is_of_server))
}

/// The `store_dir` of a process, if it is a nats-server. One that is idle has closed all its files.
fn store_dir_of(process: &Path) -> Option<PathBuf> {
    let line = fs::read_to_string(process.join("cmdline")).ok()?;
    let words: Vec<&str> = line.split('\0').collect();
    let (program, arguments) = words.split_first()?;
    if !program.rsplit('/').next()?.starts_with("nats-server") {
        return None;
    }
    let as_it_sees = |path: &Path| match path.strip_prefix("/") {
        Ok(below_root) => process.join("root").join(below_root),
        Err(_) => process.join("cwd").join(path),
    };
    let sources = SourcesOf(process);
    let loaded =
        flag(arguments, ["c", "config"]).and_then(|file| config::load(&as_it_sees(Path::new(file)), &sources).ok());
    let (beside, jetstream) =
        loaded.map(|loaded| (loaded.options.store_dir, loaded.options.jetstream)).unwrap_or_default();
    let is_flag = |word: &&str| {
        word.strip_prefix('-').is_some_and(|name| matches!(name.trim_start_matches('-'), "js" | "jetstream"))
    };
    let default = (jetstream.is_some() || arguments.iter().any(is_flag)).then(|| {
        let temporary = sources.environment("TMPDIR").filter(|path| !path.is_empty());
        Path::new(temporary.as_deref().unwrap_or("/tmp")).join(DEFAULT_DIRECTORY)
    });
    let given = flag(arguments, ["sd", "store_dir"]).map(PathBuf::from);
    given.or(beside).or(jetstream.and_then(|jetstream| jetstream.store_dir)).or(default).map(|path| as_it_sees(&path))
}

/// Files, and the variables of the process with this folder in `/proc`.
struct SourcesOf<'a>(&'a Path);

impl Sources for SourcesOf<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        // Reading a pipe would take what is meant for that process.
        if path.is_file() { System.read(path) } else { Err(io::ErrorKind::InvalidInput.into()) }
    }

    fn environment(&self, name: &str) -> Option<String> {
        let all = fs::read(self.0.join("environ")).ok()?;
        String::from_utf8_lossy(&all)
            .split('\0')
            .find_map(|variable| variable.strip_prefix(name)?.strip_prefix('='))
            .map(str::to_owned)
    }
}

/// The last value of a flag in Go's style. The other server has flags that this one refuses, so all else is skipped.
fn flag<'a>(arguments: &[&'a str], names: [&str; 2]) -> Option<&'a str> {
    arguments.iter().enumerate().rev().find_map(|(at, argument)| {
        let flag = argument.strip_prefix('-')?.trim_start_matches('-');
        let (name, value) = flag.split_once('=').or_else(|| Some((flag, *arguments.get(at + 1)?)))?;
        names.contains(&name).then_some(value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_found_in_each_spelling() {
        for (line, expected) in [
            ("-js -sd /data", Some("/data")),
            ("--store_dir=/a=b -js", Some("/a=b")),
            ("-sd first --sd second -p 1", Some("second")),
            ("--name sd /data", None),
            ("-js -sd", None),
        ] {
            assert_eq!(flag(&line.split(' ').collect::<Vec<_>>(), ["sd", "store_dir"]), expected, "{line}");
        }
    }
}
