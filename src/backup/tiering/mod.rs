//! Tiering: the oldest messages of streams are moved to an archive, and read from there. The stores decide what moves, and keep the
//! [list of objects](crate::storage::stream::Tier). A thread of its own makes all requests.
//!
//! ```text
//! tiers-jetstream-ID/  tiers-streaming-ID/   a source, as in a backup. Both may share an archive, and share no object
//!   NAME-ID/                                 one stream. If it comes to another source, its objects are copied: see `relocation`
//!     data/REVISION-RANDOM                   messages: see `objects`
//!     points/TIME-0                          names the objects that were garbage at that time: see `garbage`
//!     points/TIME-0-RANK.deleted             this and the other marks of the `sweeper` are as in a backup
//!   NAME-ID.gone
//! ```

mod anchor;
mod garbage;
mod mover;
mod objects;
mod reads;
mod relocation;
mod window;

use std::collections::HashSet;
use std::sync::Arc;

pub(super) use self::mover::run;
pub(crate) use self::reads::ReadSender;
use super::export::{Answer, Place};
use super::names::Protocol;
use crate::config::queues::{Keep, Policies};
use crate::storage::shared::Identity;
use crate::storage::store::{ArchiveFault, ArchivedRun, Hold, ObjectBounds, Plan};
use crate::storage::stream::TierFolder;

/// What the thread asks of a shard, beside [`Task::Read`](super::export::Task::Read).
#[derive(Debug)]
pub(crate) enum TierTask {
    /// Where reads go from now on. Without that they fail. They wait for the first of these tasks.
    Attach(Option<ReadSender>),
    /// The next page of the streams that have a policy or objects, behind that place.
    Survey {
        after: Option<Place>,
        policies: Arc<Policies>,
        bounds: ObjectBounds,
        answer: Answer<(Vec<Surveyed>, Option<Place>)>,
    },
    /// Answered when the stream has committed what it had decided; with `None` if it has no object to write.
    Plan {
        place: Place,
        keep: Keep,
        bounds: ObjectBounds,
        random: u64,
        prefers_successor: bool,
        answer: Answer<Option<(Plan, Hold)>>,
    },
    /// Answered with whether the stream has taken the object, when it has recorded that twice.
    Commit(Place, TierFolder, Box<Plan>, Answer<bool>),
    /// Of a stream that is led here.
    Objects(Place, Answer<Objects>),
    /// That folder has all objects of that revision. [`TierTask::Objects`] shows whether the stream has taken it.
    Relocate(Place, TierFolder, u64, Answer<()>),
    /// The place is that of the log.
    ReadEnded(Place, u64, Result<Vec<ArchivedRun>, ArchiveFault>),
}

#[derive(Clone, Debug)]
pub(crate) struct Surveyed {
    pub(crate) place: Place,
    /// `None` for a stream that no protocol knows.
    pub(crate) identity: Option<(Protocol, Identity)>,
    /// Its server is in a cluster, which has not given it a number yet.
    pub(crate) awaits_adoption: bool,
    /// That of its objects, if it has had any.
    pub(crate) folder: Option<String>,
    /// `None` unless it is led here.
    pub(crate) led: Option<Led>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Led {
    pub(crate) keep: Keep,
    /// A policy names it, and its configuration does not allow that.
    pub(crate) is_left_out: bool,
    pub(crate) is_due: bool,
    pub(crate) archived_bytes: u64,
}

/// What a stream has committed.
#[derive(Debug)]
pub(crate) struct Objects {
    pub(crate) folder: TierFolder,
    pub(crate) revision: u64,
    /// That of its group, if it has one.
    pub(crate) term: Option<u64>,
    /// By revision and random number.
    pub(crate) names: HashSet<(u64, u64)>,
}
