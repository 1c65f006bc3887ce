//! The configuration is read again and applied to the running server (SIGHUP, or a request in the system account).
//!
//! All or nothing: whatever can fail comes first, and then nothing that has to be undone.

use std::sync::{Arc, PoisonError};
use std::thread;
use std::time::{Duration, SystemTime};

use crossbeam_channel::{bounded, never, select};

use super::{DRAIN_TIME, HANDOVER_TIME, InForce, Launcher, PlanImport, ReloadRequest, Running};
use crate::config::{self, Options};
use crate::host;
use crate::host::logging::LogConfig;
use crate::io::driver::ServicePlan;
use crate::monitor::system::Announcement;
use crate::server::start::start_services;

impl Running {
    /// Reads the configuration again and applies what has changed. The error says why nothing has.
    pub(super) fn reload(&mut self, launcher: Launcher<'_>) -> Result<(), String> {
        let outcome = self.read_and_apply(launcher);
        match &outcome {
            Ok(()) => tracing::info!("Reloaded server configuration ({})", self.options.config_digest),
            Err(reason) => tracing::error!("Failed to reload server configuration: {reason}"),
        }
        outcome
    }

    fn read_and_apply(&mut self, Launcher { logging, read_again, plan_import }: Launcher<'_>) -> Result<(), String> {
        if self.options.config_file.is_none() {
            return Err("can only reload config when a file is provided using -c or --config".to_owned());
        }
        let (mut options, warnings) = read_again()?;
        if !options.cores_are_given && !self.options.cores_are_given {
            // What was found to be usable at the start.
            options.cores.clone_from(&self.options.cores);
        }
        if !options.io_is_given && !self.options.io_is_given {
            options.io = self.options.io;
        }
        // An edge that is switched off stays one.
        let extended = self.options.jetstream.as_ref().filter(|_| self.options.may_extend());
        let domain = extended.map(|it| it.domain.as_deref().unwrap_or_default()).or(self.options.borrowed_domain());
        options.disabled_js_domain = options.disabled_js_domain.or(domain.map(str::to_owned));
        options.machine = self.options.machine;
        options.machine.budget = self.options.memory_limit();
        let changes = config::diff(&self.options, &options).map_err(|error| error.to_string())?;
        config::cluster::check_added_accounts(&self.options, &options)?;
        let log = logging.prepare(&LogConfig::from(&*self.options), &LogConfig::from(&options));
        let log = log.map_err(|error| error.to_string())?;

        let monitoring = super::monitoring_context(&options)?;
        let [had_jetstream, has_jetstream] = [&*self.options, &options].map(|options| options.jetstream.is_some());
        let services =
            (has_jetstream && !had_jetstream).then(|| self.open_store(&mut options, plan_import)).transpose()?;
        self.server.reload_tls(&options).map_err(|error| error.to_string())?;
        if let Some((current, context)) = self.monitoring_tls.as_ref().zip(monitoring) {
            self.server.ocsp.share_staples(&context);
            current.replace(context);
        }
        logging.change(log);
        for warning in warnings {
            tracing::warn!("{warning}");
        }
        self.write_files(&options);
        if had_jetstream && !has_jetstream {
            tracing::info!("Initiating JetStream Shutdown...");
            self.archivers.backup.stop();
            self.server.hand_over(HANDOVER_TIME);
            self.server.remove_services(DRAIN_TIME);
            tracing::info!("JetStream Shutdown");
        }
        let closed = self.server.reload(&options);
        if let Some(services) = services {
            self.server.host(services);
        }
        if closed > 0 {
            tracing::info!("Closed {closed} connections to fall within max_connections");
        }
        for change in changes {
            tracing::info!("{change}");
        }
        self.options = Arc::new(options);
        let now = InForce::now(&self.options, &self.server, SystemTime::now());
        *self.in_force.lock().unwrap_or_else(PoisonError::into_inner) = now;
        self.callouts.follow_table();
        self.configure_archivers();
        self.system.announce(Announcement::Reloaded);
        Ok(())
    }

    /// As a start with JetStream does. That may take long, and logins need their accounts meanwhile.
    fn open_store(&mut self, options: &mut Options, plan_import: PlanImport) -> Result<Vec<ServicePlan>, String> {
        tracing::info!("Restarting JetStream");
        if !self.server.await_closed_store(Duration::ZERO) {
            return Err("JetStream: Failed to start: the store is still being closed".to_owned());
        }
        let mut open = || {
            plan_import(options)?.map_or(Ok(()), |import| import())?;
            super::measure_disk(options);
            // These flags were given for what the start has found.
            let mut options = options.clone();
            (options.recovery.drops_set_aside, options.recovery.accepts_loss) = (false, false);
            start_services(&options).map_err(|error| error.to_string())
        };
        thread::scope(|scope| {
            let (done, opened) = bounded(1);
            let opener = thread::Builder::new().name("leat-open".into()).spawn_scoped(scope, move || done.send(open()));
            opener.map_err(|error| format!("Error starting a thread: {error}"))?;
            loop {
                select! {
                    recv(opened) -> outcome => return outcome.expect("it sends before it ends"),
                    recv(self.reloads) -> request => match request {
                        Ok(ReloadRequest::Configuration(outcome)) => _ = outcome.send(Err("a reload is under way".into())),
                        Ok(ReloadRequest::Accounts(tokens, done)) => self.set_accounts(tokens, &done),
                        Err(_) => self.reloads = never(),
                    },
                }
            }
        })
    }

    /// Writes the files that tell other programs of this one, where they are wanted now. Failure is logged: clients do
    /// not depend on them.
    fn write_files(&mut self, options: &Options) {
        if let Some(path) = options.pid_file.as_ref().filter(|path| self.options.pid_file.as_ref() != Some(path))
            && let Err(error) = host::write_pid_file(path)
        {
            tracing::error!("could not write pid file {}: {error}", path.display());
        }
        let depends_on = |options: &Options| (options.ports_file_dir.clone(), options.requires_tls());
        if depends_on(options) != depends_on(&self.options) {
            drop(self.ports_file.take());
            match self.urls.write(options) {
                Ok(file) => self.ports_file = file,
                Err(error) => tracing::error!("{error}"),
            }
        }
    }
}
