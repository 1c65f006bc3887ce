//! Continuous backup: the streams and channels that a server leads are copied to an *archive*, a directory or a bucket of S3.
//!
//! ```text
//!   shards  <-- tasks --  thread: scheduler --> writer, for each stream that has changed -->  archive  -->  catalog, contents
//!                                           --> expiry; sweeper, for deleted streams                         (leat backup, restore)
//! ```
//!
//! A shard only captures a stream at one moment and copies messages out ([`export`]). Compression, encryption and all requests are the
//! work of one thread, so no acknowledgement waits for the archive. After a start or an election, the leader reads where the backup of a
//! stream stands. The store records only a watermark for each point, to find [`losses`].
//!
//! [`tiering`] has a second such thread, and shares the way to the shards and to the archive.
//!
//! # The archive
//!
//! ```text
//! jetstream-ID/  streaming-ID/              a source: one cluster, or one store without a cluster. It writes and deletes only here
//!   NAME-ID/                                one stream, by hashes of its name and of what tells it from others of that name
//!     points/TIME-PARENT-RANK_MORE          the stream at that time: see `point`. PARENT is the time of the point that it builds on
//!     points/TIME-PARENT-RANK_MORE.partial  the same while messages are still missing. The next point goes on from there
//!     points/TIME-0-RANK.deleted            empty: the stream was gone at that time
//!     points/TIME-0-RANK.lost               the same without a deletion: see `sweeper`
//!     points/TIME-0-RANK.back               empty: a restored volume has brought it back
//!     points/TIME.loss                      empty: the stream has lost changes that the point of that time has: see `losses`
//!     points/TIME-FORGOTTEN.loss            takes its place when the operator gives them up
//!     data/TIME-RANDOM                      messages, or consumers and sessions; uploaded for the point of that time
//!   NAME-ID.gone                            empty: that folder may end with `.deleted` or `.lost`
//! ```
//!
//! Objects never change, and a point is written after all that it names. No conditional write is needed: if two servers write to one
//! folder, the ranks tell whose points count ([`confirmation`]). A name leaves out a rank that equals its time. MORE is what has to
//! be known of a point that cannot be read, such as its watermark, and its date if that is before TIME, which never goes back
//! ([`names::PointName`]). [`object`] has the envelope of all objects.
//!
//! Segments are not copied, since they mix streams, differ between replicas, and are rewritten by cleaning.

pub(crate) mod archive;
mod base;
mod calendar;
pub(crate) mod catalog;
mod confirmation;
pub(crate) mod contents;
mod context;
mod directory;
mod expiry;
pub(crate) mod export;
mod losses;
mod marks;
pub(crate) mod names;
mod object;
pub(crate) mod point;
mod proof;
pub(crate) mod rewind;
mod scheduler;
mod sweeper;
mod sweeps;
mod thread;
pub(crate) mod tiering;
mod unserved;
mod uploads;
mod writer;

pub(crate) use self::marks::{Forgotten, forget_lost};
pub(crate) use self::thread::{Archivers, Duty, Report, Settings, Status};

type Result<T, E = Error> = std::result::Result<T, E>;

/// Why something could not be written or read. No text has a key in it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0} is missing")]
    Missing(String),
    #[error("{0} is damaged")]
    Damaged(String),
    #[error("{0} is encrypted with a key that was not given")]
    Locked(String),
    /// The stream has another leader by now, has moved, or was deleted.
    #[error("it is no longer served here")]
    Gone,
    /// It may succeed later.
    #[error("{0}")]
    Failed(String),
}

/// For a warning about any number of things.
fn first_and_more(all: impl IntoIterator<Item: std::fmt::Display>) -> Option<String> {
    let mut all = all.into_iter();
    let first = all.next()?;
    Some(match all.count() {
        0 => first.to_string(),
        more => format!("{first} and {more} more"),
    })
}
