//! Carries out the reads of the stores.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use indexmap::IndexMap;
use tokio::sync::OnceCell;
use tokio::sync::mpsc::UnboundedSender;

use super::TierTask;
use super::anchor;
use super::objects::{Index, Vault};
use super::window::Window;
use crate::backup::archive::Archive;
use crate::backup::context::Context;
use crate::backup::export::{Place, Shards, Task};
use crate::backup::{Error, Result};
use crate::storage::store::{ArchiveFault, ArchiveRead, ArchivedRun, Demand};
use crate::storage::stream::Object;

/// It is reported if a reader waits longer. The read of an index fails then, for all who wait for it.
const LATE: Duration = Duration::from_secs(30);
/// Each takes about 8 KiB.
const INDEXES_MAX: usize = 1024;

type SharedIndex = Rc<OnceCell<Index>>;

/// What all reads share.
#[derive(Default)]
pub(super) struct Reads {
    indexes: Indexes,
    window: Window<(usize, Place)>,
}

/// The indexes that were used last, by the names of their objects, the latest at the back.
#[derive(Default)]
struct Indexes(RefCell<IndexMap<(u64, u64), SharedIndex>>);

/// Where one shard sends its reads. The stores bound their number.
pub(crate) struct ReadSender {
    shards: Arc<dyn Shards>,
    shard: usize,
    sender: UnboundedSender<Reading>,
}

/// A read that is answered when this is dropped, also if the thread has ended.
pub(super) struct Reading {
    shards: Arc<dyn Shards>,
    shard: usize,
    place: Place,
    read: ArchiveRead,
    outcome: Result<Vec<ArchivedRun>, ArchiveFault>,
}

impl ReadSender {
    pub(super) fn new(shards: &Arc<dyn Shards>, shard: usize, sender: &UnboundedSender<Reading>) -> Self {
        Self { shards: shards.clone(), shard, sender: sender.clone() }
    }

    pub(crate) fn send(&self, place: Place, read: ArchiveRead) {
        let (shards, outcome) = (self.shards.clone(), Err(ArchiveFault::Unavailable));
        let _ = self.sender.send(Reading { shards, shard: self.shard, place, read, outcome });
    }
}

impl std::fmt::Debug for ReadSender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReadSender").field("shard", &self.shard).finish_non_exhaustive()
    }
}

impl Indexes {
    fn of(&self, object: &Object) -> SharedIndex {
        let (mut all, name) = (self.0.borrow_mut(), (object.revision, object.random));
        let index = all.shift_remove(&name).unwrap_or_default();
        if all.len() >= INDEXES_MAX {
            all.shift_remove_index(0);
        }
        all.entry(name).or_insert(index).clone()
    }
}

impl Reading {
    pub(super) fn stream(&self) -> (usize, Place) {
        (self.shard, self.place)
    }

    /// Returns where the stream is, and what has gone wrong.
    pub(super) async fn carry_out(mut self, context: Rc<Context>, reads: Rc<Reads>) -> ((usize, Place), Result<()>) {
        let mut gone_upto = self.read.object.last_seq;
        let (stream, demand, begun) = (self.stream(), self.read.demand, Instant::now());
        let ticket = if demand == Demand::Single { None } else { Some(reads.window.enter(stream).await) };
        let outcome = match self.runs(&context.archive, &reads.indexes, &mut gone_upto).await {
            Ok((runs, transfer)) => {
                ticket.into_iter().for_each(|ticket| reads.window.leave(ticket, transfer));
                self.outcome = Ok(runs);
                (demand == Demand::Ahead || begun.elapsed() <= LATE).then_some(()).ok_or_else(late)
            }
            Err(error @ Error::Failed(_)) => Err(error),
            Err(error) => {
                self.outcome = Err(ArchiveFault::Gone(gone_upto));
                Err(Error::Failed(format!(
                    "messages {} to {gone_upto} cannot be read: {error}",
                    self.read.seqs.start()
                )))
            }
        };
        (stream, outcome)
    }

    /// The runs up to the first damaged one, and how long their transfer has taken. Lowers `gone_upto` if only a part of the object is at fault.
    async fn runs(
        &self,
        archive: &Archive,
        indexes: &Indexes,
        gone_upto: &mut u64,
    ) -> Result<(Vec<ArchivedRun>, Duration)> {
        let ArchiveRead { folder, object, seqs, .. } = &self.read;
        let vault = Vault::of(folder)?;
        let (path, label, index) = (vault.path_of(object), vault.label(object), indexes.of(object));
        let damaged = || Error::Damaged(path.clone());
        let part = async |range| match archive.part(&path, range).await {
            Err(error @ Error::Missing(_)) => anchor::require(archive, &vault.folder).await.and(Err(error)),
            outcome => outcome,
        };
        let read_index = async || {
            vault.index(&label, object.index_at, &mut part(object.index_at..object.end).await?.0).ok_or_else(damaged)
        };
        let index = tokio::time::timeout(LATE, index.get_or_try_init(read_index)).await.map_err(|_| late())?;
        let runs = index?.runs(seqs);
        let ((last, first), (_, end)) = runs.first().zip(runs.last()).ok_or_else(damaged)?;
        let (mut bytes, transfer) = part(first.start..end.end).await?;
        let open = |(_, at): &(u64, std::ops::Range<u64>)| {
            vault.run(
                &label,
                at.start,
                bytes.get_mut((at.start - first.start) as usize..(at.end - first.start) as usize)?,
            )
        };
        *gone_upto = *last;
        let sound = Vec::from_iter(runs.iter().map_while(open));
        (!sound.is_empty()).then_some((sound, transfer)).ok_or_else(damaged)
    }
}

fn late() -> Error {
    Error::Failed(format!("readers wait more than {} seconds for the archive", LATE.as_secs()))
}

impl Drop for Reading {
    fn drop(&mut self) {
        let outcome = std::mem::replace(&mut self.outcome, Err(ArchiveFault::Unavailable));
        self.shards.give(self.shard, Task::Tier(TierTask::ReadEnded(self.place, self.read.id, outcome)));
    }
}
