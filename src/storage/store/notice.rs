//! What an operator should know of a store.

use std::fmt;

use crate::storage::log::recovery::Fileless;
use crate::storage::log::{DiskFault, Flaw, SegmentNo, Slot, StreamId};

/// What an operator should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Writing to the log has failed: nothing is acknowledged for now.
    Faulted(DiskFault),
    /// What was appended before the fault is flushed now.
    Healed,
    /// Messages are refused for want of space, or no longer.
    Space {
        /// Whether there is none.
        full: bool,
    },
    /// Messages of a stream are damaged on disk; consumers skip them, and whoever asks for one gets an error. Those of a
    /// replica are repaired instead.
    Damaged {
        /// The stream.
        stream: StreamId,
        /// The file.
        file: FileOf,
        /// Where and how.
        flaw: Flaw,
    },
    /// All that was known to be damaged of a replica can be read again.
    Repaired {
        /// The stream.
        stream: StreamId,
        /// How many were written again.
        messages: u64,
    },
    /// No replica that a leader can reach has supplied a damaged message.
    Unrepaired {
        /// The stream.
        stream: StreamId,
        /// The first such message.
        seq: u64,
    },
    /// A leader removes messages that no replica can read.
    Lost {
        /// The stream.
        stream: StreamId,
        /// How many.
        messages: u64,
        /// None has a lower number.
        first: u64,
        /// Nor a higher one.
        last: u64,
    },
    /// A damaged file with messages of replicas is going to be cleaned and overwritten.
    Replacing {
        /// The file.
        file: FileOf,
    },
    /// A replica has other messages than its leader, and serves nothing until a transfer has mended that.
    Diverged {
        /// The stream.
        stream: StreamId,
        /// The entry after which they were compared.
        index: u64,
    },
    /// A replica in memory has dropped its messages, since its group has gone on with another history.
    Emptied {
        /// The stream.
        stream: StreamId,
    },
    /// A replica drops messages whose commit it has not heard of. It cannot tell whether a majority has lost them.
    TailDropped {
        /// The stream.
        stream: StreamId,
        /// The number of the first one.
        first: u64,
        /// That of the last one.
        last: u64,
    },
    /// A replica stays before an entry that it does not understand.
    UnknownEntry {
        /// The stream.
        stream: StreamId,
        /// The entry.
        index: u64,
    },
    /// No replica has an entry that was committed, so none is elected.
    CommitLost {
        /// The stream.
        stream: StreamId,
        /// The entry.
        index: u64,
        /// The last one that any replica has.
        best: u64,
    },
    /// A file could not be read.
    ReadFailed {
        /// The file.
        file: FileOf,
        /// Why.
        fault: DiskFault,
    },
    /// A file has become shorter than what was written to it: what is missing is lost.
    CutShort {
        /// The file.
        file: FileOf,
        /// Nothing can be read from there on.
        end: u32,
    },
}

/// The file of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileOf {
    /// The segment.
    pub(crate) segment: SegmentNo,
    /// Its file; `None` if it is not there.
    pub(crate) slot: Option<Slot>,
}

impl fmt::Display for FileOf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.slot {
            Some(slot) => write!(f, "{:08}.segment", slot.0),
            None => write!(f, "{}, which is missing,", Fileless(self.segment)),
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Faulted(fault) => write!(f, "writing to the log failed, nothing is acknowledged: {fault}"),
            Self::Healed => f.write_str("the log is flushed again, in a new segment"),
            Self::Space { full: true } => f.write_str("no space left for messages, publishes are refused"),
            Self::Space { full: false } => f.write_str("there is space for messages again"),
            Self::Damaged { stream, file, flaw } => {
                write!(f, "{file}: messages of stream {} are damaged: {flaw}", stream.get())
            }
            Self::Repaired { stream, messages } => {
                write!(f, "{messages} damaged messages of stream {} are repaired from other replicas", stream.get())
            }
            Self::Unrepaired { stream, seq } => write!(
                f,
                "message {seq} of stream {} is not repaired yet: its readers wait, and the stream gives no server up",
                stream.get()
            ),
            Self::Lost { stream, messages, first, last } => write!(
                f,
                "{messages} messages of stream {}, from {first} to {last}, are damaged on all replicas and are removed",
                stream.get()
            ),
            Self::Replacing { file } => write!(f, "{file} has damage: what is needed of it is moved to other files"),
            Self::Diverged { stream, index } => write!(
                f,
                "the replica of stream {} differs from its leader at entry {index}; unless it becomes current again, \
                 start this server with an empty store",
                stream.get()
            ),
            Self::Emptied { stream } => {
                write!(f, "stream {} in memory is emptied here: its group has another history", stream.get())
            }
            Self::TailDropped { stream, first, last } => write!(
                f,
                "a former leader's messages {first} to {last} of stream {} are dropped here, as the other replicas have \
                 gone on without them. None was acknowledged, unless volumes were restored or a majority was lost: then \
                 publish them again",
                stream.get()
            ),
            Self::UnknownEntry { stream, index } => write!(
                f,
                "the replica of stream {} stops: this version does not understand entry {index}; upgrade this server",
                stream.get()
            ),
            Self::CommitLost { stream, index, best } => write!(
                f,
                "stream {} stops: entry {index} was committed, and the best replica ends at entry {best}",
                stream.get()
            ),
            Self::ReadFailed { file, fault } => write!(f, "{file} cannot be read: {fault}"),
            Self::CutShort { file, end } => write!(f, "{file} ends at byte {end}, what was behind it is lost"),
        }
    }
}
