//! This server as a member of a fault-tolerance group of NATS Streaming: several servers can reach one store, and the
//! one that has its [`Lease`] is *active*. The others are *standbys*: they serve core NATS, and wait for the lease.

use std::io;
use std::path::Path;
use std::sync::PoisonError;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded, never};

use super::{PlanImport, Running};
use crate::config::Options;
use crate::host::logging::FATAL;
use crate::io::disk::layout::LEASE;
use crate::io::disk::lease::Lease;
use crate::io::disk::store_directory::create_directory;

/// How long the thread of the log gets for the last line.
const LAST_LINE_TIME: Duration = Duration::from_millis(20);

/// The role of this server.
pub(super) enum Role {
    /// It is in no group, or has left it.
    Standalone,
    Active {
        _lease: Lease,
    },
    /// The lease will come here.
    Standby(Receiver<Result<Lease, String>>),
}

impl Role {
    /// Takes the lease if it is free, and begins to wait for it otherwise.
    pub(super) fn at_start(options: &Options) -> Result<Self, String> {
        let Some(streaming) = options.streaming.as_ref().filter(|streaming| streaming.ft_group.is_some()) else {
            return Ok(Self::Standalone);
        };
        tracing::info!("STREAM: Starting in standby mode");
        let directory = streaming.directory();
        create_directory(&directory).map_err(|error| format!("STREAM: Failed to start: {error}"))?;
        if let Some(lease) = Lease::try_take(&directory, exit).map_err(failure(&directory))? {
            return Ok(Self::active(lease));
        }
        tracing::info!("STREAM: ft: unable to get store lock at this time, going back to standby");
        let (taken, lease) = bounded(0);
        // Nobody waits for its end: a wait for a lock cannot be cancelled.
        let wait = move || taken.send(Lease::take(&directory, exit).map_err(failure(&directory)));
        let waiting = thread::Builder::new().name("leat-standby".into()).spawn(wait);
        waiting.map_err(|error| format!("Error starting a thread: {error}"))?;
        Ok(Self::Standby(lease))
    }

    fn active(lease: Lease) -> Self {
        tracing::info!("STREAM: Server is active");
        Self::Active { _lease: lease }
    }

    pub(super) fn is_standby(&self) -> bool {
        matches!(self, Self::Standby(_))
    }

    /// Where the lease comes when this server is to take over.
    pub(super) fn takeover(&self) -> Receiver<Result<Lease, String>> {
        if let Self::Standby(lease) = self { lease.clone() } else { never() }
    }

    /// A standby that is ending leaves the lease to the others.
    pub(super) fn stop_waiting(&mut self) {
        if self.is_standby() {
            *self = Self::Standalone;
        }
    }
}

impl Running {
    /// Opens the store, and serves it.
    pub(super) fn take_over(&mut self, lease: Lease, plan_import: PlanImport) -> Result<(), String> {
        self.role = Role::active(lease);
        plan_import(&self.options)?.map_or(Ok(()), |import| import())?;
        self.server.activate(&self.options).map_err(|error| error.to_string())?;
        self.in_force.lock().unwrap_or_else(PoisonError::into_inner).is_standby = false;
        tracing::info!("STREAM: Streaming Server is ready");
        Ok(())
    }
}

fn failure(directory: &Path) -> impl FnOnce(io::Error) -> String {
    move |error| format!("STREAM: Failed to start: ft: {}: {error}", directory.join(LEASE).display())
}

/// An orderly end would write to the store.
fn exit(cause: &str) -> ! {
    tracing::error!(target: FATAL, "STREAM: ft: the store is lost: {cause}");
    thread::sleep(LAST_LINE_TIME);
    std::process::exit(1)
}
