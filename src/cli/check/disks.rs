//! The disks of a store: whether they can be written, how, and how long a flush takes.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::scratch::{FILE_BYTES, Scratch};
use crate::config::Options;
use crate::host::{self, Finding, Problem, Verdict};
use crate::io::disk::in_place::Overwrites;
use crate::io::disk::layout::{LOCK, log_named};
use crate::io::disk::log_directory::{Access, free_bytes, may_write};
use crate::server::store_directory;

/// With less free space nothing is written: a server that runs may need it.
const FREE_BYTES_MIN: u64 = 16 << 20;

/// A longer flush is that of a spinning disk, or of a volume that is throttled or busy.
const SLOW_FLUSH: Duration = Duration::from_millis(5);

/// The findings about each file system that the store is on, or would be.
pub(super) fn examine(options: &Options) -> Vec<Finding> {
    let about_store = |verdict| vec![Finding::new("Store", verdict)];
    let Some(store) = store_directory(options) else {
        return about_store(match options.jetstream {
            None => Verdict::Fine("none in files; name a directory with -sd to measure its disk".to_owned()),
            Some(_) => Verdict::Failure(Problem::new(
                "NATS Streaming and JetStream share one store, and are told two directories",
                "name one of them",
            )),
        });
    };
    if let Err(problem) = host::largest_file(FILE_BYTES as u64) {
        return vec![Finding::new("File size", Verdict::Failure(problem))];
    }
    let (mut findings, mut devices) = (Vec::new(), BTreeSet::new());
    for (shown, directory) in directories(&store, options) {
        let examined = directory.metadata().and_then(|about| match about.is_dir() {
            false => Err(io::ErrorKind::NotADirectory.into()),
            true if devices.insert(about.dev()) => examine_disk(&shown, &directory, options),
            true => may_write(&directory).map(|()| Vec::new()),
        });
        findings.extend(examined.unwrap_or_else(|error| about_store(Verdict::Failure(unusable(&directory, &error)))));
    }
    let lock = store.join(LOCK);
    if let Some(error) = may_write(&lock).err().filter(|_| lock.exists()) {
        findings.extend(about_store(Verdict::Failure(unusable(&store, &error))));
    }
    findings
}

/// The store, its logs, which may lie on other disks, and the data directories; each with the directory to write in.
fn directories(store: &Path, options: &Options) -> Vec<(PathBuf, PathBuf)> {
    let store = std::path::absolute(store).unwrap_or_else(|_| store.to_owned());
    // A start makes the directory of the store, and no other.
    let nearest = store.ancestors().find(|path| path.symlink_metadata().is_ok()).unwrap_or(&store).to_owned();
    let entries = store.read_dir().into_iter().flatten().flatten();
    let logs = entries.filter(|entry| entry.file_name().to_str().and_then(log_named).is_some());
    let logs: BTreeSet<PathBuf> = logs.map(|entry| entry.path()).collect();
    let others = options.data_dirs.iter().cloned().chain(logs).map(|path| (path.clone(), path));
    std::iter::once((store, nearest)).chain(others).collect()
}

fn unusable(directory: &Path, error: &io::Error) -> Problem {
    let remedy = match error.kind() {
        io::ErrorKind::PermissionDenied => "give the directory to the server's user (chown -R), or run as that user",
        io::ErrorKind::ReadOnlyFilesystem => "mount it for writing, or allow that in the unit (ReadWritePaths=)",
        io::ErrorKind::NotFound => "mount its disk, or make the directory",
        _ => "mend that, or choose another directory",
    };
    Problem::new(format!("cannot write in {directory:?}: {error}"), remedy)
}

fn examine_disk(shown: &Path, directory: &Path, options: &Options) -> io::Result<Vec<Finding>> {
    let free = free_bytes(directory);
    let space = free.map_or_else(|| format!("{shown:?}"), |free| format!("{shown:?} has {} MiB free", free >> 20));
    let short = |why: &str| Problem::new(format!("{space}, {why}"), "make room, or choose another disk");
    if free.is_some_and(|free| free < FREE_BYTES_MIN) {
        return Ok(vec![Finding::new("Store", Verdict::Failure(short("too little to store or to measure")))]);
    }
    let segments = (options.segment_size as u64).saturating_mul(options.cores.len() as u64);
    let warning = free.filter(|free| *free < segments).map(|_| short("less than a whole segment for each core"));
    let scratch = Scratch::create(directory)?;
    let times = scratch.time_commits()?;
    let buffered = (scratch.access == Access::Buffered).then(|| {
        Problem::new("refused, so files are cached twice", "choose a file system that has it, such as ext4 or XFS")
    });
    Ok(vec![
        Finding::unless("Store", warning, space.as_str()),
        Finding::unless("File system", judge_file_system(&scratch), "writes in place"),
        Finding::unless("Direct I/O", buffered, "works"),
        Finding::new("Flush", judge_flushes(&times)),
        Finding::new("Publishes", Verdict::Fine(rate(&times, Duration::from_micros(options.commit_delay_us)))),
    ])
}

fn judge_file_system(scratch: &Scratch) -> Option<Problem> {
    const TMPFS: u64 = 0x0102_1994;
    const OVERLAY: u64 = 0x794C_7630;
    match (scratch.file_system, scratch.overwrites) {
        (Some(TMPFS), _) => {
            Some(Problem::new("tmpfs: messages are lost when the machine restarts", "choose a directory on a disk"))
        }
        (Some(OVERLAY), _) => Some(Problem::new(
            "overlay: in a container, messages are removed with it",
            "mount a volume on the directory of the store",
        )),
        (_, Overwrites::Elsewhere(name)) => Some(Problem::new(
            format!("{name}, where an overwrite needs new space: when the disk is full, nothing is acknowledged"),
            "keep room with max_file_store, or choose ext4 or XFS",
        )),
        _ => None,
    }
}

/// `times` ascend, and there is at least one.
fn judge_flushes(times: &[Duration]) -> Verdict {
    let percentile = |percent: usize| times[(times.len() * percent).div_ceil(100) - 1];
    let [median, high, longest] = [50, 99, 100].map(|percent| percentile(percent).as_secs_f64() * 1e3);
    let what = format!("median {median:.3} ms, 99 % {high:.3} ms, longest {longest:.3} ms, of {}", times.len());
    if percentile(50) <= SLOW_FLUSH {
        return Verdict::Fine(what);
    }
    Verdict::Warning(Problem::new(
        format!("{what}: each acknowledgement waits that long"),
        "use an SSD or a volume with more IOPS that nothing else keeps busy, or have many publishes under way",
    ))
}

/// What the disk allows a client that waits for each acknowledgement.
fn rate(times: &[Duration], commit_delay: Duration) -> String {
    let mean = times.iter().sum::<Duration>().as_secs_f64() / times.len() as f64;
    let rate = 1.0 / (mean + commit_delay.as_secs_f64());
    format!("up to {rate:.0} a second for a client that waits for each; those under way together share a flush")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_of_flushes() {
        let times: Vec<_> = (1..=200).map(|n| Duration::from_micros(10 * n)).collect();
        let seen = "median 1.000 ms, 99 % 1.980 ms, longest 2.000 ms, of 200";
        assert_eq!(judge_flushes(&times), Verdict::Fine(seen.to_owned()));
        assert!(rate(&times, Duration::from_micros(995)).starts_with("up to 500 a second"));
        assert!(matches!(judge_flushes(&[Duration::from_millis(12)]), Verdict::Warning(_)));
    }
}
