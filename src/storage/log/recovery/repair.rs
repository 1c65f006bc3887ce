//! What opening a log finds to be wrong, and why a log cannot be opened, with the texts for operators.

use std::fmt;

use crate::storage::log::format::flaw::Flaw;
use crate::storage::log::format::run::PlacedRun;
use crate::storage::log::ids::{BatchNo, Position, SegmentNo, Slot, StreamId};
use crate::storage::log::request::DiskFault;

/// Something that is not as it should be, and what was made of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Repair {
    /// The log's last batch did not reach the disk wholly: the log ends before it, as no acknowledgement was given for
    /// it.
    TornTail {
        /// Its file.
        slot: Slot,
        /// Where the log ends now.
        offset: u32,
    },
    /// Batches that had been flushed cannot be read; what they held is lost.
    LostBatches {
        /// Their file.
        slot: Slot,
        /// First damaged byte.
        offset: u32,
        /// Where sound batches go on.
        end: u32,
        /// First and last of them.
        batches: (BatchNo, BatchNo),
    },
    /// A run that had been flushed is damaged; its messages, if it held any, are lost.
    DamagedRun {
        /// Its file.
        slot: Slot,
        /// What it held.
        run: PlacedRun,
        /// What is wrong, and where.
        flaw: Flaw,
    },
    /// The head of a segment is damaged; its batches told what it had said.
    DamagedHead {
        /// The file.
        slot: Slot,
        /// The segment.
        segment: SegmentNo,
        /// What is wrong.
        flaw: Flaw,
    },
    /// A checkpoint could not be used.
    DamagedCheckpoint {
        /// The batch that cannot be used: that of its end, or of one of its snapshots.
        at: Position,
        /// The file of that; `None` if it is not there.
        slot: Option<Slot>,
        /// Why not.
        reason: &'static str,
    },
    /// There is no usable checkpoint where there should be: messages that had been removed may be there again.
    NoCheckpoint,
    /// A file is shorter than what was written to it; what is missing is lost.
    ShortFile {
        /// The file.
        slot: Slot,
        /// Its size.
        bytes: u32,
        /// Where its batches ended.
        end: u32,
    },
    /// Segments are missing.
    MissingSegments {
        /// The first one.
        first: SegmentNo,
        /// The last one.
        last: SegmentNo,
    },
    /// A file that was never made ready, or was emptied: segments are missing, and one of them may have been in it.
    EmptyFile {
        /// The file.
        slot: Slot,
    },
    /// The newest segment is not there, or nothing in it can be read: all that was written after the end of the log as
    /// it is found is lost. What is written from now on gets the numbers of batches, and of messages, again.
    NewestMissing {
        /// Its file.
        slot: Slot,
        /// The segment.
        segment: SegmentNo,
        /// The last batch that is there; zero if there is none at all.
        last: BatchNo,
    },
    /// The file of the newest segment is shorter than its head says, and its batches reach to the cut. Whatever
    /// followed is lost, as with [`Repair::NewestMissing`].
    NewestShort {
        /// The file.
        slot: Slot,
        /// Its size, in whole blocks.
        bytes: u32,
        /// The size that it had.
        expected: u64,
        /// The last batch that is there.
        last: BatchNo,
    },
    /// The end of the log is missing: there may have been messages of this stream in it.
    EndUnknown {
        /// The stream.
        stream: StreamId,
        /// The last sequence number that is known.
        last_seq: u64,
    },
    /// The record that created a stream is lost. No protocol serves the stream, and its messages are kept.
    OrphanedStream {
        /// The stream.
        stream: StreamId,
        /// How many messages it has.
        messages: u64,
    },
    /// The latest configuration of a stream may be lost. The last known one applies, without its limits.
    LimitsSuspended {
        /// The stream.
        stream: StreamId,
    },
    /// A segment that had been lost is there again, after the log has gone on without it. It is left alone.
    LateSegment {
        /// The file.
        slot: Slot,
        /// The segment.
        segment: SegmentNo,
    },
    /// The note of the newest segment is damaged: whether that segment is there is not known. The note is written anew.
    DamagedNote {
        /// What is wrong with it.
        flaw: Flaw,
    },
    /// The same, as the note cannot be read.
    UnreadableNote {
        /// Why.
        fault: DiskFault,
    },
    /// A file that is no segment of this log, or one whose first commit a crash has torn. It is left alone. (If it was
    /// a segment that had been flushed, that one is missed elsewhere.)
    ForeignFile {
        /// The file.
        slot: Slot,
        /// What is wrong with its first block.
        flaw: Flaw,
    },
    /// A file that cannot be read. It is left alone.
    UnreadableFile {
        /// The file.
        slot: Slot,
        /// Why.
        fault: DiskFault,
    },
    /// A transaction that was never completed; it does not count, as no acknowledgement was given for it.
    OpenTransaction {
        /// Whose it was.
        stream: StreamId,
        /// Its lowest sequence number.
        first_seq: u64,
    },
}

impl Repair {
    /// Whether something that had been acknowledged is lost or cannot be reached.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        !matches!(
            self,
            Self::TornTail { .. }
                | Self::OpenTransaction { .. }
                | Self::ForeignFile { .. }
                // That the segment is missing is the damage.
                | Self::EmptyFile { .. }
                | Self::EndUnknown { .. }
        )
    }

    /// The text for operators. `name` says what they call a stream, such as `stream '$G > ORDERS'`.
    pub(crate) fn describe(&self, name: impl Fn(StreamId) -> String) -> String {
        match self {
            Self::TornTail { slot, offset } => format!("{slot}: cut at {offset}, after the last flush"),
            Self::LostBatches { slot, offset, end, batches: (BatchNo(first), BatchNo(last)) } => {
                format!("{slot}: bytes {offset} to {end} are damaged, batches {first} to {last} are lost")
            }
            Self::DamagedRun { slot, run, flaw } => format!(
                "{slot}: {:?} of {} are damaged, sequence numbers {} to {}: {flaw}",
                run.kind,
                name(run.stream),
                run.first_seq,
                run.last_seq
            ),
            Self::DamagedHead { slot, segment: SegmentNo(segment), flaw } => {
                format!("{slot}: the head of segment {segment} is damaged: {flaw}")
            }
            Self::DamagedCheckpoint { at, slot: Some(slot), reason } => {
                format!("{slot} at {}: a checkpoint cannot be used: {reason}", at.offset())
            }
            Self::DamagedCheckpoint { at, slot: None, reason } => {
                format!("{}: a checkpoint cannot be used: {reason}", Fileless(at.segment()))
            }
            Self::NoCheckpoint => "no checkpoint can be used, removed messages may be there again".to_owned(),
            Self::ShortFile { slot, bytes, end } => {
                format!("{slot}: cut at byte {bytes}, everything from there to byte {end} is lost")
            }
            Self::MissingSegments { first: SegmentNo(first), last: SegmentNo(last) } => {
                format!("segments {first} to {last} are missing (these are numbers of segments, not names of files)")
            }
            Self::EmptyFile { slot } => format!("{slot}: empty, a missing segment may have been in it"),
            Self::NewestMissing { slot, segment: SegmentNo(segment), last: BatchNo(0) } => format!(
                "{slot}: segment {segment}, the newest, is missing, and so are all others: everything in this log is lost"
            ),
            Self::NewestMissing { slot, segment: SegmentNo(segment), last: BatchNo(last) } => {
                format!("{slot}: segment {segment}, the newest, is missing: everything after batch {last} is lost")
            }
            Self::NewestShort { slot, bytes, expected, last: BatchNo(last) } => format!(
                "{slot}: the newest segment is cut at byte {bytes} of {expected}: everything after batch {last} is lost"
            ),
            Self::EndUnknown { stream, last_seq } => format!(
                "{}: any messages after sequence {last_seq} are lost; new messages get those numbers again",
                name(*stream)
            ),
            Self::OrphanedStream { stream, messages } => format!(
                "{}: its configuration is lost; its {messages} messages are kept but not served (see leat store dump)",
                name(*stream)
            ),
            Self::LimitsSuspended { stream } => format!(
                "{}: its latest configuration may be lost; its limits are not enforced until it is updated",
                name(*stream)
            ),
            Self::LateSegment { slot, segment: SegmentNo(segment) } => format!(
                "{slot}: segment {segment} was lost and is there again, after the log has gone on without it; it is left alone"
            ),
            Self::DamagedNote { flaw } => {
                format!("newest: damaged, whether the newest segment is there is not known: {}", flaw.defect)
            }
            Self::UnreadableNote { fault } => {
                format!("newest: cannot be read, whether the newest segment is there is not known: {fault}")
            }
            Self::ForeignFile { slot, flaw } => format!("{slot}: not a segment of this log: {flaw}"),
            Self::UnreadableFile { slot, fault } => format!("{slot}: {fault}"),
            Self::OpenTransaction { stream, first_seq } => format!(
                "{}: an incomplete transaction from sequence {first_seq} on is discarded; it was never acknowledged",
                name(*stream)
            ),
        }
    }
}

impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe(|stream| format!("stream {}", stream.get())))
    }
}

/// Names a segment whose file is not known. Files are named after their slots, so that its number alone would be taken
/// for that of another file.
pub(crate) struct Fileless(pub(crate) SegmentNo);

impl fmt::Display for Fileless {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "segment {} (its number, not the name of a file)", self.0.0)
    }
}

/// Why a log cannot be opened at all.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The files cannot be listed.
    #[error("the files of the log cannot be listed: {0}")]
    Unlistable(DiskFault),
    /// The system denies this user a file.
    #[error(
        "{0} is closed to this user; give the whole store to the user of the server (chown -R), or run as its owner"
    )]
    Forbidden(Slot),
    /// A file is of a later version.
    #[error("{slot} was written by a later version: {flaw}")]
    LaterVersion {
        /// The file.
        slot: Slot,
        /// What is not known.
        flaw: Flaw,
    },
    /// The end of the log cannot be flushed.
    #[error("{slot} cannot be flushed: {fault}")]
    Unflushable {
        /// The file.
        slot: Slot,
        /// Why not.
        fault: DiskFault,
    },
    /// A block at the end of the log cannot be read: whether the log goes on there is not known.
    #[error("{slot} cannot be read at {offset}, where the log ends or goes on")]
    UnreadableEnd {
        /// The file.
        slot: Slot,
        /// The block.
        offset: u32,
    },
}
