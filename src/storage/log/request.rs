//! What a log asks of its files, and what it is told about them.
//!
//! A driver (`io::files`) or the simulator carries requests out, in any order and any number at a time, and answers
//! each with one [`Outcome`]. The log asks for nothing that depends on an answer that it has not seen.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::aligned::AlignedBuf;
use super::ids::{LogId, Slot};
use super::index::Source;

/// What the logs of a store may hold. A store gets a later format just before the first such thing is written, so that
/// earlier versions open all others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    /// Plain runs.
    #[default]
    Plain,
    /// Compressed runs too.
    Compressed,
    /// Replicas too.
    Replicated,
    /// Their states have lineages.
    Lineages,
    /// Streams whose oldest messages are in an archive too.
    Tiered,
}

/// Names a request in its answer; never used twice while a log is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RequestId(pub(crate) u64);

/// Counts the requests of a log.
#[derive(Debug, Default)]
pub(super) struct RequestIds(u64);

impl RequestIds {
    pub(super) fn issue(&mut self) -> RequestId {
        self.0 += 1;
        RequestId(self.0)
    }
}

/// Work for whoever has the files.
#[derive(Clone, Debug)]
pub enum Request {
    /// Bring the file of a slot into being, or make an old one new: all zeros, flushed, and its name flushed with its
    /// directory. Done in the background; nothing waits for it if it was asked for in time.
    Prepare {
        /// Comes back with the outcome.
        id: RequestId,
        /// The file.
        slot: Slot,
        /// Its size.
        bytes: u32,
        /// Zeros are to be written. Otherwise the space is only allocated, which reads as zeros too: the first write to
        /// each place then costs some 60 µs more, and the disk is written once instead of twice.
        fill: bool,
    },
    /// Write the buffers one behind the other, then flush the file. [`Outcome::Done`] only if both have succeeded. No
    /// segment is begun in a file that has lost its name.
    Commit {
        /// Comes back with the outcome.
        id: RequestId,
        /// The file.
        slot: Slot,
        /// Where the first one goes: bytes from the beginning of the file, a multiple of
        /// [`BLOCK_BYTES`](super::BLOCK_BYTES).
        offset: u32,
        /// Whole blocks each; at most 1024 of them, as the kernel takes no more at once.
        data: Vec<Arc<AlignedBuf>>,
    },
    /// Read a range. The head of a file is [missing](DiskFault::Missing) once it has lost its name, as it would be for a
    /// start, although the rest may still be read.
    Read {
        /// Comes back with the outcome.
        id: RequestId,
        /// The file.
        slot: Slot,
        /// A multiple of [`BLOCK_BYTES`](super::BLOCK_BYTES).
        offset: u32,
        /// A multiple of [`BLOCK_BYTES`](super::BLOCK_BYTES).
        bytes: u32,
    },
    /// Remove the file of a slot.
    Remove {
        /// Comes back with the outcome.
        id: RequestId,
        /// The file.
        slot: Slot,
    },
    /// Put this in the place of the note of the newest segment ([`super::format::note`]): whatever happens meanwhile,
    /// the old one or the new one is there as a whole. [`Outcome::Done`] only if the new one is on disk. Done in the
    /// background.
    Note {
        /// Comes back with the outcome.
        id: RequestId,
        /// The file's new content.
        content: Vec<u8>,
    },
    /// Give the store a format, unless it has that or a later one. [`Outcome::Done`] only if it is on disk. Done in the
    /// background.
    RaiseFormat {
        /// Comes back with the outcome.
        id: RequestId,
        /// Which.
        to: Format,
    },
    /// Do something about the [index](super::index) of the segment in a slot.
    Index {
        /// Comes back with the outcome.
        id: RequestId,
        /// The segment's file.
        slot: Slot,
        /// What.
        task: IndexTask,
    },
}

/// Work on an index. The subjects in it may have to be erased, so a file is overwritten before it is replaced or removed.
/// That is done too when its slot is prepared or removed.
#[derive(Clone, Debug)]
pub enum IndexTask {
    /// [Build](super::index::build) one in the background; the outcome is as if it had been read. No file is changed.
    Build(Source),
    /// Make these whole blocks the content of the file. They need not be flushed.
    Write(Bytes),
    /// As [`Request::Read`].
    Read {
        /// A multiple of [`BLOCK_BYTES`](super::BLOCK_BYTES).
        offset: u32,
        /// Likewise.
        bytes: u32,
    },
    /// Remove the file, if there is one.
    Remove,
}

impl Request {
    /// What comes back with its outcome.
    #[must_use]
    pub(crate) fn id(&self) -> RequestId {
        match self {
            Self::Prepare { id, .. }
            | Self::Commit { id, .. }
            | Self::Read { id, .. }
            | Self::Remove { id, .. }
            | Self::RaiseFormat { id, .. }
            | Self::Index { id, .. }
            | Self::Note { id, .. } => *id,
        }
    }
}

/// How a request ended.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// As asked.
    Done,
    /// What was read, in whole blocks. Fewer than asked for if the file ends there, or if reading on would fail; none
    /// if it ends before.
    Read(Bytes),
    /// Not as asked. Nothing is known about what was to be written.
    Failed(DiskFault),
}

/// How a request has ended.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The log that asked.
    pub(crate) log: LogId,
    /// What it asked for.
    pub(crate) id: RequestId,
    /// How that went.
    pub(crate) outcome: Outcome,
    /// Bytes free on the file system of the log, if that has changed.
    pub(crate) free: Option<u64>,
}

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// There is no space left, or no quota.
    Full,
    /// The system's error number.
    Io(i32),
    /// Fewer bytes were written than asked for.
    Short,
    /// The file is not there.
    Missing,
    /// In the place of the file there is something else: a directory, a FIFO, a socket, a device.
    NoFile(&'static str),
    /// The message is in an archive, which does not give it.
    Archive,
}

impl DiskFault {
    /// The fault that an error of the system stands for.
    #[must_use]
    pub(crate) fn from_errno(errno: i32) -> Self {
        match errno {
            libc::ENOSPC | libc::EDQUOT => Self::Full,
            libc::ENOENT => Self::Missing,
            _ => Self::Io(errno),
        }
    }

    /// Whether too many files are open, in this process or all of them together.
    #[must_use]
    pub(crate) fn is_lack_of_files(&self) -> bool {
        matches!(self, Self::Io(libc::EMFILE | libc::ENFILE))
    }

    /// Whether it may be the fault of one file, or of a place in it. All else is one of the system, or of rights, and
    /// may pass.
    #[must_use]
    pub(crate) fn is_of_the_file(&self) -> bool {
        match self {
            Self::Io(errno) => {
                matches!(*errno, libc::EIO | libc::ENODATA | libc::EILSEQ | libc::EBADMSG | libc::EUCLEAN)
            }
            Self::Missing | Self::NoFile(_) => true,
            Self::Full | Self::Short | Self::Archive => false,
        }
    }
}

impl fmt::Display for DiskFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full => f.write_str("no space left on the device"),
            Self::Io(libc::EFBIG) => f.write_str(
                "the limit for the size of files is reached: LimitFSIZE=infinity in the systemd unit, or ulimit -f unlimited",
            ),
            Self::Io(errno) => write!(f, "{}", std::io::Error::from_raw_os_error(*errno)),
            Self::Archive => f.write_str("the archive does not give the message"),
            Self::Short => f.write_str("fewer bytes than asked for"),
            Self::Missing => f.write_str("the file is not there"),
            Self::NoFile(what) => write!(f, "{what} where a file belongs"),
        }
    }
}
