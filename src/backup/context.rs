//! What the work on all streams shares, in a backup or in tiering.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::archive::Archive;
use super::calendar::Calendar;
use super::export::Shards;
use super::names::{Folder, PointName};
use super::uploads::CHUNK_BYTES;
use crate::base::clock::Time;

/// Objects of all streams that are being filled or uploaded, beside those that one slice of messages completes.
const BUFFERS_MIN: usize = 2;
const BUFFERS_MAX: usize = 6;

pub(super) struct Context {
    pub(super) archive: Archive,
    pub(super) shards: Arc<dyn Shards>,
    pub(super) calendar: Calendar,
    /// See [`Settings::upload_bytes`](super::Settings::upload_bytes).
    pub(super) upload_bytes: usize,
    /// A step has missed a point or an object, so those of other streams may be gone too.
    pub(super) is_doubted: Cell<bool>,
    /// When a step has begun to wait for a meta leader, unless one has answered since.
    pub(super) out_of_touch_since: Cell<Option<Instant>>,
    /// The date and the path of the latest complete point of any stream.
    latest: RefCell<Option<(Time, String)>>,
    buffers: Arc<Semaphore>,
}

impl Context {
    pub(super) fn new(archive: Archive, shards: Arc<dyn Shards>, calendar: Calendar, upload_bytes: usize) -> Self {
        Self {
            archive,
            shards,
            calendar,
            upload_bytes,
            is_doubted: false.into(),
            out_of_touch_since: None.into(),
            latest: None.into(),
            buffers: Arc::new(Semaphore::new((upload_bytes / CHUNK_BYTES).clamp(BUFFERS_MIN, BUFFERS_MAX))),
        }
    }

    /// Takes a complete point that is the last of its folder.
    pub(super) fn note_listed(&self, folder: &Folder, name: PointName) {
        if self.calendar.is_recent(name.date) {
            self.latest.replace_with(|latest| latest.take().max(Some((name.date, folder.point(name)))));
        }
    }

    /// Takes a complete point that has just been written. The audit looks only for the latest one, so this must not hide that the
    /// one before it is gone.
    pub(super) async fn note_written(&self, folder: &Folder, name: PointName) {
        let former = self.latest.replace(Some((name.date, folder.point(name))));
        if let Some((_, path)) = former.filter(|(date, _)| self.calendar.is_recent(*date))
            && self.archive.has(&path).await == Ok(false)
        {
            self.is_doubted.set(true);
        }
    }

    pub(super) async fn buffer(&self) -> OwnedSemaphorePermit {
        self.buffers.clone().acquire_owned().await.expect("it is never closed")
    }
}
