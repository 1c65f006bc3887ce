//! The thread, and the handle by which the server steers it and monitoring reads it.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::task::LocalSet;

use super::archive::{Archive, Traffic};
use super::export::Shards;
use super::scheduler::{RETRY_INTERVAL, Scheduler};
use super::writer::Context;
use crate::config::backup::Options;
use crate::config::values::duration;
use crate::io::disk::encryption::Keys;

/// Between two lines about failures.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// What a backup runs by.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Settings {
    pub(crate) options: Options,
    pub(crate) keys: Keys,
}

/// The backup of a server, which may be off.
pub(crate) struct Backup {
    shards: Arc<dyn Shards>,
    /// While it is on. The thread ends when its sender is dropped.
    running: Mutex<Option<(watch::Sender<Settings>, Arc<Shared>)>>,
}

/// What monitoring and `leat backup now` are told. Its times are nanoseconds since the backup was switched on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) now: u64,
    /// The archive has all from before, of the streams that this server leads.
    pub(crate) covered: u64,
    pub(crate) interval: u64,
    pub(crate) pending_streams: usize,
    pub(crate) requests: u64,
    pub(crate) uploaded_bytes: u64,
    pub(crate) failures: u64,
    /// One that has not been made good, and when the last of all was.
    pub(crate) failure: Option<String>,
    pub(crate) failed_at: u64,
}

/// What the thread shares with the handle.
pub(super) struct Shared {
    begun: Instant,
    state: Mutex<State>,
    traffic: Arc<Traffic>,
    /// Somebody wants a listing now.
    pub(super) requested: Notify,
}

struct State {
    covered: Instant,
    pending_streams: usize,
    failure: Option<String>,
    failures: u64,
    failed_at: Instant,
    warned_at: Option<Instant>,
    /// For all messages to be written again.
    full_requests: u64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Backup {
    pub(crate) fn new(shards: Arc<dyn Shards>) -> Self {
        Self { shards, running: Mutex::default() }
    }

    /// Does not wait for the thread.
    pub(crate) fn stop(&self) {
        *lock(&self.running) = None;
    }

    /// Switches it on, if it is not. Other settings end the uploads that are under way.
    pub(crate) fn run_by(&self, new: Settings) -> io::Result<()> {
        let mut running = lock(&self.running);
        match &*running {
            Some((settings, _)) => _ = settings.send_if_modified(|old| std::mem::replace(old, new.clone()) != new),
            None => {
                let runtime =
                    tokio::runtime::Builder::new_current_thread().enable_all().thread_name("leat-backup").build()?;
                let ((sender, settings), shared) = (watch::channel(new), Arc::new(Shared::new()));
                let (shards, of_thread) = (self.shards.clone(), shared.clone());
                let work = move || LocalSet::new().block_on(&runtime, run(shards, of_thread, settings));
                std::thread::Builder::new().name("leat-backup".to_owned()).spawn(work)?;
                *running = Some((sender, shared));
            }
        }
        Ok(())
    }

    /// Has all changes written now, or with `is_full` all messages. That is done when [`Report::covered`] has reached the
    /// [`Report::now`] of this answer.
    pub(crate) fn request(&self, is_full: bool) -> Option<Report> {
        let shared = lock(&self.running).as_ref()?.1.clone();
        lock(&shared.state).full_requests += u64::from(is_full);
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
            covered: since_begun(state.covered),
            interval: settings.borrow().options.interval.as_nanos() as u64,
            pending_streams: state.pending_streams,
            requests: shared.traffic.requests.load(Relaxed),
            uploaded_bytes: shared.traffic.uploaded_bytes.load(Relaxed),
            failures: state.failures,
            failure: state.failure.clone(),
            failed_at: since_begun(state.failed_at),
        })
    }
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backup").finish_non_exhaustive()
    }
}

async fn run(shards: Arc<dyn Shards>, shared: Arc<Shared>, mut settings: watch::Receiver<Settings>) {
    loop {
        let Settings { options, keys } = settings.borrow_and_update().clone();
        let (interval, retention) = (options.interval, options.retention);
        tracing::info!(
            "Backup: to {} every {}, kept for {}",
            options.location,
            duration::format(interval),
            duration::format(retention)
        );
        let work = async {
            let archive = loop {
                match Archive::open(&options.location, &keys) {
                    Ok(archive) => break archive.counted_in(shared.traffic.clone()),
                    Err(error) => shared.report(shared.covered(), 0, Some(shared.note_failure(error.to_string()))),
                }
                let _ = tokio::time::timeout(RETRY_INTERVAL.min(interval), shared.requested.notified()).await;
            };
            Scheduler::new(Context::new(archive, shards.clone(), retention.as_nanos() as i64), &shared)
                .run(interval)
                .await;
        };
        tokio::select! {
            () = work => {}
            changed = settings.changed() => if changed.is_err() {
                return;
            }
        }
    }
}

impl Shared {
    fn new() -> Self {
        let begun = Instant::now();
        let state = State {
            covered: begun,
            pending_streams: 0,
            failure: None,
            failures: 0,
            failed_at: begun,
            warned_at: None,
            full_requests: 0,
        };
        Self { begun, state: Mutex::new(state), traffic: Arc::default(), requested: Notify::new() }
    }

    pub(super) fn covered(&self) -> Instant {
        lock(&self.state).covered
    }

    pub(super) fn full_requests(&self) -> u64 {
        lock(&self.state).full_requests
    }

    pub(super) fn take_full_requests(&self, count: u64) {
        lock(&self.state).full_requests -= count;
    }

    /// Counts and logs a failure, and hands its text back.
    pub(super) fn note_failure(&self, text: String) -> String {
        let mut state = lock(&self.state);
        (state.failures, state.failed_at, state.failure) = (state.failures + 1, Instant::now(), Some(text.clone()));
        if state.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            state.warned_at = Some(state.failed_at);
            tracing::warn!("Backup fails, and is tried again: {text}");
        }
        text
    }

    pub(super) fn report(&self, covered: Instant, pending_streams: usize, failure: Option<String>) {
        let mut state = lock(&self.state);
        if failure.is_none() && state.warned_at.take().is_some() {
            tracing::info!("Backup works again");
        }
        (state.covered, state.pending_streams, state.failure) = (covered, pending_streams, failure);
    }
}
