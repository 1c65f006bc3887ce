//! Which member of a fault-tolerance group uses the store that all of them can reach.
//!
//! The lock on one file decides, and the kernel passes it on when its holder ends. The holder also writes a heartbeat
//! into that file. It shows what the lock cannot: a file system that grants the lock twice, because its locks are local
//! to each host, and a lock that a file server has taken away.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::identity::{self, Lock, Use};
use super::layout::LEASE;
use super::regular_file::{self, is_disk_full};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// How long the last heartbeat of a holder that has crashed must stay the last.
const SILENCE: Duration = Duration::from_millis(1250);
/// Of two that were both granted the lock, the one whose heartbeat is overwritten within this time gives up.
const SETTLE_TIME: Duration = Duration::from_millis(50);
/// Longest wait for the disk when the lease is given back.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// No heartbeat is longer.
const HEARTBEAT_BYTES_MAX: usize = 64;

/// Called when the lease is gone, with the cause. It must end all writing at once.
pub(crate) type OnLoss = fn(&str) -> !;

/// The right to open a store, until this is dropped.
#[derive(Debug)]
pub(crate) struct Lease {
    release: Sender<()>,
    /// Disconnected when the lock is free.
    released: Receiver<()>,
}

impl Lease {
    /// Takes the lease of a directory, unless another process has it.
    ///
    /// # Errors
    /// The file cannot be used, or its file system does not share locks.
    pub(crate) fn try_take(directory: &Path, on_loss: OnLoss) -> io::Result<Option<Self>> {
        let path = directory.join(LEASE);
        let lock = identity::lock(open(&path)?, Use::Alone)?.ok();
        lock.map(|lock| Holder::begin(lock, path, on_loss)).transpose()
    }

    /// Takes it when it is free, however long that takes.
    ///
    /// # Errors
    /// As [`Lease::try_take`].
    pub(crate) fn take(directory: &Path, on_loss: OnLoss) -> io::Result<Self> {
        let path = directory.join(LEASE);
        loop {
            let lock = identity::lock_when_free(open(&path)?)?;
            let locked = lock.file().metadata()?;
            // The lock on a file that has been removed keeps nobody out.
            if fs::metadata(&path).is_ok_and(|found| (found.dev(), found.ino()) == (locked.dev(), locked.ino())) {
                return Holder::begin(lock, path, on_loss);
            }
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.release.send(()).is_ok() {
            // Otherwise the end of the process frees the lock.
            let _ = self.released.recv_timeout(RELEASE_TIMEOUT);
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    regular_file::open(OpenOptions::new().read(true).write(true).create(true).truncate(false), 0, path)
}

struct Holder {
    lock: Lock,
    path: PathBuf,
    /// Begins each of its heartbeats.
    token: String,
    heartbeats: u64,
}

impl Holder {
    /// Opens the file anew, which makes a network file system ask its server.
    fn last_heartbeat(&self) -> io::Result<Vec<u8>> {
        regular_file::read(&self.path, HEARTBEAT_BYTES_MAX).map(Option::unwrap_or_default)
    }

    fn begin(lock: Lock, path: PathBuf, on_loss: OnLoss) -> io::Result<Lease> {
        let token = format!("{:016x}", getrandom::u64().map_err(io::Error::other)?);
        let mut holder = Self { lock, path, token, heartbeats: 0 };
        let found = holder.last_heartbeat()?;
        if !found.is_empty() {
            thread::sleep(SILENCE);
            if holder.last_heartbeat()? != found {
                return Err(held_by_another());
            }
        }
        holder.write_heartbeat()?;
        thread::sleep(SETTLE_TIME);
        holder.renew()?;
        let ((release, releases), (done, released)) = (bounded(1), bounded(0));
        thread::Builder::new().name("leat-lease".into()).spawn(move || {
            holder.keep(&releases, on_loss);
            drop::<Sender<()>>(done);
        })?;
        Ok(Lease { release, released })
    }

    fn keep(mut self, releases: &Receiver<()>, on_loss: OnLoss) {
        while releases.recv_timeout(HEARTBEAT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            if let Err(error) = self.renew() {
                on_loss(&format!("{}: {error}", self.path.display()));
            }
        }
        // If this fails, the next holder waits for the silence.
        let _ = self.lock.file().set_len(0);
    }

    fn renew(&mut self) -> io::Result<()> {
        let found = match self.last_heartbeat() {
            // A process that is short of descriptors still has its lock.
            Err(error) if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) => Vec::new(),
            found => found?,
        };
        if self.heartbeats > 0 && !found.is_empty() && !found.starts_with(self.token.as_bytes()) {
            return Err(held_by_another());
        }
        self.write_heartbeat()
    }

    /// A full disk is no error: the store has to open to be emptied.
    fn write_heartbeat(&mut self) -> io::Result<()> {
        let (file, heartbeat) = (self.lock.file(), format!("{} {:020}\n", self.token, self.heartbeats));
        match file.write_all_at(heartbeat.as_bytes(), 0).and_then(|()| file.sync_data()) {
            Ok(()) => self.heartbeats += 1,
            Err(error) if is_disk_full(&error) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

fn held_by_another() -> io::Error {
    io::Error::other("another server is active although this one has the lock: the file system must share locks")
}
