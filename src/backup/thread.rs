//! The thread of the backup or of tiering, and the handle by which the server steers it and monitoring reads it.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::task::LocalSet;

use super::archive::{Archive, Traffic};
use super::calendar::Calendar;
use super::context::Context;
use super::export::{Shards, Task};
use super::scheduler::{RETRY_INTERVAL, Scheduler};
use super::tiering::{self, TierTask};
use crate::config::backup::Options;
use crate::config::queues::Policies;
use crate::config::values::duration;
use crate::io::disk::encryption::Keys;
use crate::storage::shared::ClusterView;

/// Between two lines about failures.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Duty {
    Backup,
    Tiering,
}

/// What a thread runs by.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Settings {
    pub(crate) options: Options,
    /// Only for the backup.
    pub(crate) keys: Keys,
    /// Only for tiering.
    pub(crate) policies: Arc<Policies>,
    /// About so much of what is uploaded may be in memory.
    pub(crate) upload_bytes: usize,
}

/// The backup or the tiering of a server, which may be off.
pub(crate) struct Archiver {
    duty: Duty,
    shards: Arc<dyn Shards>,
    /// While it is on. The thread ends when its sender is dropped.
    running: Mutex<Option<(watch::Sender<Settings>, Arc<Shared>)>>,
}

/// Both of a server.
#[derive(Debug)]
pub(crate) struct Archivers {
    pub(crate) backup: Archiver,
    pub(crate) tiering: Archiver,
}

/// What monitoring and `leat backup now` are told. Its times are nanoseconds since the backup was switched on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) now: u64,
    /// The archive has all from before, of the streams that this server leads.
    pub(crate) covered: u64,
    pub(crate) interval: u64,
    pub(crate) pending_streams: usize,
    /// Those that it keeps and does not serve, or has lost. They have no part in `covered`.
    pub(crate) left_out_streams: usize,
    /// Those that it leads, and that have [lost changes](super::losses) which the archive keeps.
    pub(crate) streams_with_losses: usize,
    /// Of tiering: what those streams have in the archive.
    #[serde(skip)]
    pub(crate) archived_bytes: u64,
    pub(crate) requests: u64,
    pub(crate) uploaded_bytes: u64,
    pub(crate) failures: u64,
    /// One that has not been made good, and when the last of all was.
    pub(crate) failure: Option<String>,
    pub(crate) failed_at: u64,
    /// As of the last listing.
    pub(crate) clusters: Vec<ClusterView>,
    /// Rises when a replica here loses its leader. A stream that changes servers during a round may elude all of them.
    pub(crate) leader_losses: u64,
}

/// What a server answers to `leat backup now`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Status {
    /// A standby has none.
    #[serde(flatten)]
    pub(crate) report: Option<Report>,
    /// Its fault-tolerance group, with the cluster id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ft_group: Option<String>,
}

/// What the thread shares with the handle.
pub(super) struct Shared {
    pub(super) duty: Duty,
    begun: Instant,
    state: Mutex<State>,
    traffic: Arc<Traffic>,
    /// Somebody wants a listing now, or there has been a reload.
    pub(super) requested: Notify,
}

/// As in the [`Report`].
#[derive(Clone, Copy)]
pub(super) struct Progress {
    pub(super) covered: Instant,
    pub(super) pending_streams: usize,
    pub(super) left_out_streams: usize,
    pub(super) streams_with_losses: usize,
    pub(super) archived_bytes: u64,
}

struct State {
    progress: Progress,
    failure: Option<String>,
    failures: u64,
    failed_at: Instant,
    warned_at: Option<Instant>,
    /// For all messages to be written again.
    full_requests: u64,
    clusters: Vec<ClusterView>,
    leader_losses: u64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Duty {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Backup => "Backup",
            Self::Tiering => "Tiering",
        }
    }

    /// Tells the shards that no archive is open.
    fn rest(self, shards: &dyn Shards) {
        if self == Self::Tiering {
            (0..shards.count()).for_each(|shard| shards.give(shard, Task::Tier(TierTask::Attach(None))));
        }
    }
}

impl Archivers {
    pub(crate) fn new(shards: Arc<dyn Shards>) -> Self {
        let new = |duty| Archiver { duty, shards: shards.clone(), running: Mutex::default() };
        Self { backup: new(Duty::Backup), tiering: new(Duty::Tiering) }
    }
}

impl Archiver {
    /// Does not wait for the thread.
    pub(crate) fn stop(&self) {
        *lock(&self.running) = None;
        self.duty.rest(&*self.shards);
    }

    /// Switches it on, if it is not. Other settings end the uploads that are under way.
    pub(crate) fn run_by(&self, new: Settings) -> io::Result<()> {
        let mut running = lock(&self.running);
        match &*running {
            Some((settings, shared)) => {
                settings.send_if_modified(|old| std::mem::replace(old, new.clone()) != new);
                shared.requested.notify_one();
            }
            None => {
                let name = format!("leat-{}", self.duty.name().to_lowercase());
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().thread_name(&name).build()?;
                let ((sender, settings), shared) = (watch::channel(new), Arc::new(Shared::new(self.duty)));
                let (shards, of_thread) = (self.shards.clone(), shared.clone());
                let work = move || LocalSet::new().block_on(&runtime, run(shards, of_thread, settings));
                std::thread::Builder::new().name(name).spawn(work)?;
                *running = Some((sender, shared));
            }
        }
        Ok(())
    }

    /// Has all changes written now, or with `is_full` all messages. That is done when [`Report::covered`] has reached the
    /// [`Report::now`] of this answer.
    pub(crate) fn request(&self, is_full: bool) -> Option<Report> {
        let shared = lock(&self.running).as_ref()?.1.clone();
        if is_full {
            shared.request_full();
        }
        let report = self.report();
        shared.requested.notify_one();
        report
    }

    /// `None` while it is off.
    pub(crate) fn report(&self) -> Option<Report> {
        let running = lock(&self.running);
        let (settings, shared) = running.as_ref()?;
        let (state, since_begun) = (lock(&shared.state), |time: Instant| (time - shared.begun).as_nanos() as u64);
        Some(Report {
            now: since_begun(Instant::now()),
            covered: since_begun(state.progress.covered),
            interval: settings.borrow().options.interval.as_nanos() as u64,
            pending_streams: state.progress.pending_streams,
            left_out_streams: state.progress.left_out_streams,
            streams_with_losses: state.progress.streams_with_losses,
            archived_bytes: state.progress.archived_bytes,
            requests: shared.traffic.requests.load(Relaxed),
            uploaded_bytes: shared.traffic.uploaded_bytes.load(Relaxed),
            failures: state.failures,
            failure: state.failure.clone(),
            failed_at: since_begun(state.failed_at),
            clusters: state.clusters.clone(),
            leader_losses: state.leader_losses,
        })
    }
}

impl std::fmt::Debug for Archiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Archiver").field("duty", &self.duty).finish_non_exhaustive()
    }
}

async fn run(shards: Arc<dyn Shards>, shared: Arc<Shared>, mut settings: watch::Receiver<Settings>) {
    let calendar = Calendar::default();
    loop {
        let Settings { options, keys, policies, upload_bytes } = settings.borrow_and_update().clone();
        let (interval, retention) = (options.interval, options.retention);
        tracing::info!(
            "{}: to {} every {}, kept for {}",
            shared.duty.name(),
            options.location,
            duration::format(interval),
            duration::format(retention)
        );
        let work = async {
            let archive = loop {
                match Archive::open(&options.location, &keys) {
                    Ok(archive) => break archive.counted_in(shared.traffic.clone()),
                    Err(error) => shared.report(shared.progress(), Some(shared.note_failure(error.to_string()))),
                }
                shared.duty.rest(&*shards);
                let _ = tokio::time::timeout(RETRY_INTERVAL.min(interval), shared.requested.notified()).await;
            };
            let calendar = calendar.with_retention(retention.as_nanos() as i64);
            let context = Context::new(archive, shards.clone(), calendar, upload_bytes);
            match shared.duty {
                Duty::Backup => Scheduler::new(context, &shared).run(interval).await,
                Duty::Tiering => tiering::run(context, &shared, policies, interval).await,
            }
        };
        tokio::select! {
            // Work that fails because the server ends is no failure of the archive.
            biased;
            changed = settings.changed() => if changed.is_err() {
                return;
            },
            () = work => {}
        }
    }
}

impl Shared {
    fn new(duty: Duty) -> Self {
        let begun = Instant::now();
        let state = State {
            progress: Progress {
                covered: begun,
                pending_streams: 0,
                left_out_streams: 0,
                streams_with_losses: 0,
                archived_bytes: 0,
            },
            failure: None,
            failures: 0,
            failed_at: begun,
            warned_at: None,
            full_requests: 0,
            clusters: Vec::new(),
            leader_losses: 0,
        };
        Self { duty, begun, state: Mutex::new(state), traffic: Arc::default(), requested: Notify::new() }
    }

    pub(super) fn progress(&self) -> Progress {
        lock(&self.state).progress
    }

    pub(super) fn request_full(&self) {
        lock(&self.state).full_requests += 1;
    }

    pub(super) fn full_requests(&self) -> u64 {
        lock(&self.state).full_requests
    }

    pub(super) fn take_full_requests(&self, count: u64) {
        lock(&self.state).full_requests -= count;
    }

    pub(super) fn set_clusters(&self, clusters: Vec<ClusterView>) {
        lock(&self.state).clusters = clusters;
    }

    pub(super) fn count_leader_loss(&self) {
        lock(&self.state).leader_losses += 1;
    }

    /// Counts and logs a failure, and hands its text back.
    pub(super) fn note_failure(&self, text: String) -> String {
        let mut state = lock(&self.state);
        (state.failures, state.failed_at, state.failure) = (state.failures + 1, Instant::now(), Some(text.clone()));
        if state.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            state.warned_at = Some(state.failed_at);
            tracing::warn!("{} fails, and is tried again: {text}", self.duty.name());
        }
        text
    }

    pub(super) fn report(&self, progress: Progress, failure: Option<String>) {
        let mut state = lock(&self.state);
        if failure.is_none() && state.warned_at.take().is_some() {
            tracing::info!("{} works again", self.duty.name());
        }
        (state.progress, state.failure) = (progress, failure);
    }
}
