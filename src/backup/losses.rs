//! Keeps the changes that a stream has lost, as by a new disk or a restored volume.
//!
//! The next points lack them too, and would let those that have them expire. So its leader records a [`Loss`] before it writes the first.
//! That keeps all earlier points, since the last may turn out to be damaged, until the stream is deleted or the operator has the loss
//! [forgotten](super::forget_lost).
//!
//! Such a stream lacks the [`Watermark`](crate::storage::store::Watermark) of its last point. It gets the next one only behind that record,
//! so neither new messages nor a restart can hide the loss until then.
//!
//! A machine that is restored with its memory knows nothing of its last point, and compares nothing with it. The next listing shows that
//! it has [`bypassed`] that. One comes when its clock is set, and in any case before a point expires.

use std::collections::{BTreeMap, HashSet};

use super::archive::{Archive, History};
use super::confirmation::SKEW_NS;
use super::names::{Folder, Loss, PointName, bypassed};
use super::writer::{Stream, describe};
use super::{Error, Result};
use crate::base::clock::{Time, calendar};
use crate::jetstream::api::time::WireTime;

/// Those of one stream.
#[derive(Default)]
pub(super) struct Losses {
    /// Those that are not forgotten.
    recorded: Vec<Loss>,
    /// That of the last one which the log has named.
    logged: Option<Time>,
    /// When forgotten ones were noticed, where the archive has refused to record that.
    noticed: BTreeMap<Loss, Time>,
}

impl Losses {
    pub(super) fn is_empty(&self) -> bool {
        self.recorded.is_empty()
    }

    pub(super) fn recorded(&self) -> &[Loss] {
        &self.recorded
    }

    pub(super) fn take_listed(&mut self, stream: &Stream, History { points, losses }: &History) {
        self.recorded = unforgotten(losses).copied().collect();
        if let Some(point) = self.recorded.last().and_then(|latest| latest.last_point(points)) {
            self.log(stream, point, true);
        }
    }

    /// The stream lacks changes that this complete point has. Its writer has to be confirmed: a former leader lacks changes
    /// too. A stream in memory is meant to lose its messages at a restart, so nothing is kept of it.
    pub(super) async fn record(
        &mut self,
        archive: &Archive,
        stream: &Stream,
        point: PointName,
        is_memory: bool,
    ) -> Result<()> {
        let loss = Loss::new(point.time);
        if !is_memory && !self.recorded.contains(&loss) {
            archive.put_sealed(&stream.folder.loss(loss), []).await.map_err(|error| {
                let time = WireTime(Some(point.date)).text();
                Error::Failed(format!("it has lost changes that --at {time} has, and that cannot be recorded: {error}"))
            })?;
            self.recorded.push(loss);
        }
        self.log(stream, point, !is_memory);
        Ok(())
    }

    /// The operator forgets all at once, so the oldest tells of the others.
    pub(super) async fn is_any_forgotten(&self, archive: &Archive, folder: &Folder) -> Result<bool> {
        let Some(oldest) = self.recorded.first() else { return Ok(false) };
        Ok(!archive.has(&folder.loss(*oldest)).await?)
    }

    /// Begins the retention of those `listed` that have just been forgotten, also if it fails: the archive may be full, and need the room.
    pub(super) async fn notice(
        &mut self,
        archive: &Archive,
        folder: &Folder,
        listed: &mut [Loss],
        now: Time,
    ) -> Result<()> {
        let (former, mut outcome) = (std::mem::take(&mut self.noticed), Ok(()));
        for loss in listed.iter_mut().filter(|loss| loss.awaits_notice()) {
            let (from, noticed_at) = (*loss, former.get(loss).copied().unwrap_or(now));
            loss.noticed_at = Some(noticed_at);
            if let Err(error) = rename(archive, folder, from, *loss).await {
                self.noticed.insert(from, noticed_at);
                outcome = Err(error);
            }
        }
        outcome
    }

    fn log(&mut self, Stream { identity, folder, .. }: &Stream, point: PointName, is_kept: bool) {
        if self.logged >= Some(point.time) {
            return;
        }
        self.logged = Some(point.time);
        let (name, time, source) = (describe(identity), WireTime(Some(point.date)).text(), &folder.source);
        let until = if is_kept {
            format!("a retention after you delete the stream or run `leat backup forget ARCHIVE --source {source}`")
        } else {
            "they expire".to_owned()
        };
        tracing::warn!(
            "Backup: {name} has lost changes that its backup has; `leat restore --at {time}` has them until {until}"
        );
    }
}

/// Returns whether any was not forgotten yet, or only by a clock that was ahead.
pub(super) async fn forget(archive: &Archive, folder: &Folder, history: &History) -> Result<bool> {
    let is_kept = |loss: &Loss| loss.forgotten_at.max(loss.noticed_at).is_none_or(|at| at > calendar() + SKEW_NS);
    let all = Vec::from_iter(history.losses.iter().copied().filter(is_kept).chain(unrecorded(history)));
    for &loss in &all {
        rename(archive, folder, loss, Loss { forgotten_at: Some(calendar()), ..Loss::new(loss.point_time) }).await?;
    }
    Ok(!all.is_empty())
}

async fn rename(archive: &Archive, folder: &Folder, from: Loss, to: Loss) -> Result<()> {
    archive.put_sealed(&folder.loss(to), []).await?;
    archive.delete(&[folder.loss(from)]).await
}

/// Those that only the names of points show so far.
pub(super) fn unrecorded(History { points, losses }: &History) -> impl Iterator<Item = Loss> {
    let known = HashSet::<Time>::from_iter(losses.iter().filter_map(|loss| Some(loss.last_point(points)?.time)));
    let times = bypassed(points).into_iter().filter(move |time| !known.contains(time));
    times.map(Loss::new)
}

fn unforgotten(all: &[Loss]) -> impl Iterator<Item = &Loss> {
    all.iter().filter(|loss| loss.forgotten_at.is_none())
}
