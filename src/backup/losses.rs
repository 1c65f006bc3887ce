//! Keeps the changes that a stream has lost, as by a new disk or a restored volume.
//!
//! The next points lack them too, and would let the last one that has them expire. So its leader records a [`Loss`] before it writes the
//! first of those. That holds until the stream is deleted, or the operator has it [forgotten](super::forget_lost).

use super::Result;
use super::archive::Archive;
use super::names::{Folder, Loss};
use super::writer::{Stream, describe};
use crate::base::clock::Time;
use crate::jetstream::api::time::WireTime;

/// Those of one stream that are not forgotten.
#[derive(Default)]
pub(super) struct Losses(Vec<Loss>);

impl Losses {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes all that its folder has.
    pub(super) fn take_listed(&mut self, stream: &Stream, mut all: Vec<Loss>) {
        all.retain(|loss| loss.forgotten_at.is_none());
        if let Some(latest) = all.last().filter(|loss| !self.0.contains(loss)) {
            warn(stream, latest.point_time);
        }
        self.0 = all;
    }

    /// For the complete point of that time.
    pub(super) async fn record(&mut self, archive: &Archive, stream: &Stream, point_time: Time) -> Result<()> {
        let loss = Loss { point_time, forgotten_at: None };
        if !self.0.contains(&loss) {
            archive.put_sealed(&stream.folder.loss(loss), []).await?;
            self.0.push(loss);
            warn(stream, point_time);
        }
        Ok(())
    }

    /// The operator forgets all at once, so the oldest tells of the others.
    pub(super) async fn is_any_forgotten(&self, archive: &Archive, folder: &Folder) -> Result<bool> {
        let Some(oldest) = self.0.first() else { return Ok(false) };
        Ok(!archive.has(&folder.loss(*oldest)).await?)
    }
}

/// Takes all that a folder has. Returns whether any was not forgotten yet.
pub(super) async fn forget(archive: &Archive, folder: &Folder, all: &[Loss]) -> Result<bool> {
    let mut has_any = false;
    for &loss in all.iter().filter(|loss| loss.forgotten_at.is_none()) {
        archive.put_sealed(&folder.loss(Loss { forgotten_at: Some(super::now()), ..loss }), []).await?;
        archive.delete(&[folder.loss(loss)]).await?;
        has_any = true;
    }
    Ok(has_any)
}

/// For a stream in memory. It is meant to lose its messages at a restart, so nothing is kept.
pub(super) fn warn_of_expiry(stream: &Stream, point_time: Time) {
    tracing::warn!(
        "Backup: {} has lost changes that its backup has; until they expire, `leat restore --at {}` has them",
        describe(&stream.identity),
        WireTime(Some(point_time)).text()
    );
}

fn warn(stream: &Stream, point_time: Time) {
    tracing::warn!(
        "Backup: {} has lost changes that its backup has; `leat restore --at {}` has them until you delete the stream or run `leat backup forget ARCHIVE --source {}`",
        describe(&stream.identity),
        WireTime(Some(point_time)).text(),
        stream.folder.source
    );
}
