//! What can be wrong with bytes from a disk.

use super::varint::ReadError;
use crate::storage::log::ids::{BatchNo, LogId, Position};

/// Bytes that are not as they were written, or not of this version: what is wrong, and where.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("offset {offset}: {defect}")]
pub struct Flaw {
    /// Byte of the segment at which the flawed structure begins.
    pub(crate) offset: u32,
    /// What is wrong.
    pub(crate) defect: Defect,
}

/// What is wrong with some bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Defect {
    /// Fewer bytes are there than the structure takes.
    #[error("{there} bytes where {needed} belong")]
    Short {
        /// Bytes it takes.
        needed: u32,
        /// Bytes that are there.
        there: u32,
    },
    /// The device does not give the bytes.
    #[error("cannot be read")]
    Unreadable,
    /// Zeros: nothing was written here since the segment was prepared.
    #[error("nothing was written here")]
    Blank,
    /// Neither a batch nor the head of a segment begins here.
    #[error("no batch and no head of a segment begins here (found {0:02x?})")]
    Magic([u8; 4]),
    /// Written by a version that this one cannot read.
    #[error("format version {0} is not known")]
    Version(u16),
    /// Bits of a `flags` field that this version does not know, and that say it must.
    #[error("flags {0:#x} are not known")]
    Flags(u16),
    /// A run of a kind that this version does not know, and must.
    #[error("kind of run {0} is not known")]
    Kind(u8),
    /// Content packed in a way that this version does not know.
    #[error("codec {0} is not known")]
    Codec(u8),
    /// Content encrypted in a way that this version does not know.
    #[error("cipher {0} is not known")]
    Cipher(u8),
    /// Belongs to another log.
    #[error("belongs to log {}", .0.0)]
    Log(LogId),
    /// Belongs to another store.
    #[error("belongs to another store")]
    Store,
    /// Written for another place: misdirected, or left over from an earlier use of the file.
    #[error("was written for segment {} at {}", .0.segment().0, .0.offset())]
    Place(Position),
    /// Left over from before an earlier recovery, which cut it off.
    #[error("was cut off by a recovery (epoch {found}, not {expected})")]
    Epoch {
        /// Epoch of the batch before it.
        expected: u32,
        /// Its own, which is lower.
        found: u32,
    },
    /// Another batch than the one that follows.
    #[error("batch {} where {} belongs", .found.0, .expected.0)]
    Batch {
        /// The one that follows.
        expected: BatchNo,
        /// The one that is there.
        found: BatchNo,
    },
    /// Follows another batch than the one before it.
    #[error("follows a batch with checksum {found:08x}, not {expected:08x}")]
    Chain {
        /// Checksum of the head of the batch before it.
        expected: u32,
        /// The one it names.
        found: u32,
    },
    /// Checksum of a header, or of a batch's header and index.
    #[error("checksum of the head is {computed:08x}, not {stored:08x}")]
    HeadChecksum {
        /// Computed from the bytes.
        computed: u32,
        /// Written with them.
        stored: u32,
    },
    /// Checksum of the content of a run.
    #[error("checksum of the content is {computed:08x}, not {stored:08x}")]
    ContentChecksum {
        /// Computed from the bytes.
        computed: u32,
        /// Written with them.
        stored: u32,
    },
    /// A field whose value is impossible.
    #[error("impossible {0}")]
    Field(&'static str),
    /// A record that does not end, or ends elsewhere than its run.
    #[error("a record that does not end where it should")]
    Record,
    /// Records that are not in order of their sequence numbers, or not those that their run announces.
    #[error("records out of order")]
    Order,
    /// A part of a message where a whole one or another part belongs.
    #[error("a part of a message that does not belong here")]
    Fragment,
    /// A message, or a part of it, is not where it should be.
    #[error("a message or a part of it is not here")]
    Absent,
}

impl Flaw {
    pub(crate) fn new(offset: u32, defect: Defect) -> Self {
        Self { offset, defect }
    }
}

impl From<ReadError> for Defect {
    fn from(_: ReadError) -> Self {
        Self::Record
    }
}

impl Defect {
    /// Whether the bytes are sound but of a version that this one cannot read: to be refused by name, not to be taken
    /// for damage.
    #[must_use]
    pub(crate) fn is_unknown(&self) -> bool {
        matches!(self, Self::Version(_) | Self::Flags(_) | Self::Kind(_) | Self::Codec(_) | Self::Cipher(_))
    }
}
