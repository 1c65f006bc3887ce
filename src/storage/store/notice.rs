//! What an operator should know of a store.

use std::fmt;

use crate::storage::log::recovery::Fileless;
use crate::storage::log::{DiskFault, Flaw, Log, SegmentNo, Slot, StreamId};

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

impl FileOf {
    pub(super) fn new(log: &Log, segment: SegmentNo) -> Self {
        Self { segment, slot: log.slot_of(segment) }
    }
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
        f.write_str(&self.describe(|stream| format!("stream {}", stream.get())))
    }
}

impl Notice {
    /// The stream that it is about, unless it is about a file or the whole log.
    pub(crate) fn stream(&self) -> Option<StreamId> {
        match self {
            Self::Damaged { stream, .. }
            | Self::Repaired { stream, .. }
            | Self::Unrepaired { stream, .. }
            | Self::Lost { stream, .. }
            | Self::Diverged { stream, .. }
            | Self::Emptied { stream }
            | Self::TailDropped { stream, .. }
            | Self::UnknownEntry { stream, .. }
            | Self::CommitLost { stream, .. } => Some(*stream),
            Self::Faulted(_)
            | Self::Healed
            | Self::Space { .. }
            | Self::Replacing { .. }
            | Self::ReadFailed { .. }
            | Self::CutShort { .. } => None,
        }
    }

    /// The text for operators. `name` says what they call a stream, such as `stream '$G > ORDERS'`.
    pub(crate) fn describe(&self, name: impl Fn(StreamId) -> String) -> String {
        match self {
            Self::Faulted(fault) => format!("writing to the log failed, nothing is acknowledged: {fault}"),
            Self::Healed => "the log is flushed again, in a new segment".to_owned(),
            Self::Space { full: true } => "no space left for messages, publishes are refused".to_owned(),
            Self::Space { full: false } => "there is space for messages again".to_owned(),
            Self::Damaged { stream, file, flaw } => {
                format!("{file}: messages of {} are damaged: {flaw}", name(*stream))
            }
            Self::Repaired { stream, messages } => {
                format!("{messages} damaged messages of {} are repaired from other replicas", name(*stream))
            }
            Self::Unrepaired { stream, seq } => format!(
                "message {seq} of {} is not repaired yet: its readers wait, and no replica can be removed until then",
                name(*stream)
            ),
            Self::Lost { stream, messages, first, last } => format!(
                "{messages} messages of {}, from {first} to {last}, are damaged on all replicas and are removed",
                name(*stream)
            ),
            Self::Replacing { file } => format!("{file} has damage: its live data is moved to other files"),
            Self::Diverged { stream, index } => format!(
                "the replica of {} differs from its leader at entry {index}; unless it becomes current again, \
                 start this server with an empty store",
                name(*stream)
            ),
            Self::Emptied { stream } => {
                format!(
                    "{} loses its messages in memory here: the other replicas have continued with another history",
                    name(*stream)
                )
            }
            Self::TailDropped { stream, first, last } => format!(
                "a former leader's messages {first} to {last} of {} are dropped here, as the other replicas have \
                 gone on without them. None was acknowledged, unless volumes were restored or a majority was lost: then \
                 publish them again",
                name(*stream)
            ),
            Self::UnknownEntry { stream, index } => format!(
                "the replica of {} stops: this version does not understand entry {index}; upgrade this server",
                name(*stream)
            ),
            Self::CommitLost { stream, index, best } => format!(
                "{} stops: entry {index} was committed, and the best replica ends at entry {best}",
                name(*stream)
            ),
            Self::ReadFailed { file, fault } => format!("{file} cannot be read: {fault}"),
            Self::CutShort { file, end } => format!("{file} ends at byte {end}, the data after it is lost"),
        }
    }
}
