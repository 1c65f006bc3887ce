//! Log lines in the reference's format or as JSON, without ever blocking the thread that logs.
//!
//! An event is formatted on the thread it happens on and queued for the logger thread, the only one that writes. The
//! queue holds at most [`queue::QUEUE_LINES`] lines and about [`queue::QUEUE_BYTES`] bytes. **When it is full the line
//! is dropped**; nobody waits, and a later line states how many are missing. Only the control thread's
//! [`Logging::flush`], [`Logging::reopen`] and [`Logging::change`] wait, and not longer than [`CONTROL_TIMEOUT`].
//!
//! Levels: INF, WRN, ERR and FTL are always written, DBG and TRC on demand. A fatal event is an error with target
//! [`FATAL`]: `tracing::error!(target: logging::FATAL, "…")`. Code on a hot path asks [`trace_enabled`]
//! before it prepares a line.

mod format;
mod json;
mod layer;
mod output;
mod queue;
mod syslog;
mod thread;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use jiff::tz::TimeZone;
use tracing_subscriber::layer::SubscriberExt as _;

use crate::config::{LogFormat, Options};
use format::{Level, Style};
use layer::{LineLayer, Settings};
use output::Output;
use thread::LogThread;

/// Target of an error event after which the server cannot go on; it is written as FTL.
pub(crate) const FATAL: &str = "fatal";

/// How long the control thread waits for the logger thread before it goes on without it.
pub(crate) const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);

static TRACE: AtomicBool = AtomicBool::new(false);
static TRACES_HEADERS_ONLY: AtomicBool = AtomicBool::new(false);
static TRACED_BYTES_MAX: AtomicUsize = AtomicUsize::new(usize::MAX);

/// Whether TRC lines are written.
#[inline]
pub(crate) fn trace_enabled() -> bool {
    TRACE.load(Ordering::Relaxed)
}

/// Whether TRC lines show of messages only the headers.
pub(crate) fn traces_headers_only() -> bool {
    TRACES_HEADERS_ONLY.load(Ordering::Relaxed)
}

/// Bytes of a payload that a TRC line shows at most.
pub(crate) fn traced_bytes_max() -> usize {
    TRACED_BYTES_MAX.load(Ordering::Relaxed)
}

/// Where the log goes and what it contains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogConfig {
    /// File to append to.
    pub(crate) file: Option<PathBuf>,
    /// Counts without a file. Without either, lines go to standard error.
    pub(crate) syslog: Option<syslog::Destination>,
    /// Text or JSON.
    pub(crate) format: LogFormat,
    /// Write DBG lines.
    pub(crate) debug: bool,
    /// Write TRC lines.
    pub(crate) trace: bool,
    /// They show of messages only the headers.
    pub(crate) trace_headers: bool,
    /// Write the DBG lines of the streaming service, which has a switch of its own.
    pub(crate) streaming_debug: bool,
    /// Write its TRC lines.
    pub(crate) streaming_trace: bool,
    /// Bytes of a payload shown in a TRC line; 0 = all.
    pub(crate) traced_bytes_max: usize,
    /// Begin lines with the time.
    pub(crate) time: bool,
    /// Times in UTC instead of local time.
    pub(crate) utc: bool,
    /// Rotate the file when it exceeds this many bytes; 0 = never.
    pub(crate) size_limit: u64,
    /// Files to keep, the present one included; 0 = all.
    pub(crate) files_max: usize,
}

impl From<&Options> for LogConfig {
    fn from(options: &Options) -> Self {
        Self {
            file: options.log_file.clone(),
            syslog: syslog::Destination::of(options),
            format: options.log_format,
            debug: options.debug,
            trace: options.trace || options.trace_headers,
            trace_headers: options.trace_headers,
            streaming_debug: options.streaming.as_ref().is_some_and(|streaming| streaming.debug),
            streaming_trace: options.streaming.as_ref().is_some_and(|streaming| streaming.trace),
            traced_bytes_max: options.max_traced_msg_len,
            time: options.logtime,
            utc: options.logtime_utc,
            size_limit: options.log_size_limit,
            files_max: options.logfile_max_num,
        }
    }
}

/// The log could not be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogError {
    /// The log file.
    #[error("error opening file: open {0}: {1}")]
    File(PathBuf, io::Error),
    /// The logger thread could not be started.
    #[error("cannot start the logger thread: {0}")]
    Thread(io::Error),
    /// The process has a log already.
    #[error("logging is set up already")]
    AlreadyInstalled,
}

/// The running log. Dropping it leaves the log running; an exit path calls [`Logging::flush`].
#[derive(Debug)]
pub(crate) struct Logging {
    thread: LogThread,
    settings: Arc<Settings>,
}

/// A log that has no thread yet.
pub(crate) struct OpenLog {
    config: LogConfig,
    settings: Arc<Settings>,
    output: Output,
}

impl OpenLog {
    /// Called once: the time zone is read here and kept, with the rules by which its difference to UTC changes.
    pub(crate) fn open(config: LogConfig) -> Result<Self, LogError> {
        let settings = Arc::new(Settings::new(std::process::id(), TimeZone::system()));
        let output = Output::open(&config, settings.zone(config.utc))?;
        settings.set(&config, output.is_terminal());
        Ok(Self { config, settings, output })
    }

    /// Starts its thread, and makes it the process's subscriber.
    pub(crate) fn install(self) -> Result<Logging, LogError> {
        let Self { config, settings, output } = self;
        let thread = LogThread::start(output, settings.style())?;
        let layer = LineLayer { settings: settings.clone(), queue: thread.queue() };
        tracing::subscriber::set_global_default(tracing_subscriber::registry().with(layer))
            .map_err(|_| LogError::AlreadyInstalled)?;
        switch(&config);
        report_panics(settings.clone());
        Ok(Logging { thread, settings })
    }
}

impl Logging {
    /// Opens what [`Logging::change`] needs to write by `new` instead of `old`.
    ///
    /// # Errors
    /// When the new file cannot be opened. Nothing has changed then.
    pub(crate) fn prepare(&self, old: &LogConfig, new: &LogConfig) -> Result<LogChange, LogError> {
        let zone = self.settings.zone(new.utc);
        let output = (old.file != new.file || new.file.is_none() && old.syslog != new.syslog)
            .then(|| Output::open(new, zone))
            .transpose()?;
        Ok(LogChange { config: new.clone(), output })
    }

    /// Logs in another way from now on. Lines from before this call go where they would have gone without it.
    pub(crate) fn change(&self, change: LogChange) {
        let LogChange { config, output } = change;
        let colour = output.as_ref().map_or(self.settings.style().colour, Output::is_terminal);
        self.settings.set(&config, colour);
        self.thread.change(output, self.settings.style());
        switch(&config);
        tracing::callsite::rebuild_interest_cache();
    }

    /// Closes and reopens the log file, so that another program may have moved it away (SIGUSR1).
    pub(crate) fn reopen(&self) {
        self.thread.reopen();
    }

    /// Waits until everything logged before this call has been written. False if that took too long.
    pub(crate) fn flush(&self) -> bool {
        self.thread.flush()
    }
}

/// Another way to log, ready to be used.
#[derive(Debug)]
pub(crate) struct LogChange {
    config: LogConfig,
    /// If it is another one.
    output: Option<Output>,
}

/// A fatal line of JSON, for a start that is refused before there is a log.
pub(crate) fn fatal_json_line(reason: &str) -> String {
    let (pid, zone) = (std::process::id(), TimeZone::system());
    Style { pid, format: LogFormat::Json, time: true, zone, colour: false }.line(
        SystemTime::now(),
        Level::Fatal,
        reason,
    )
}

/// A panic is written to standard error at once, as the process may end before the logger thread runs. Those who read
/// JSON there get it as one object.
fn report_panics(settings: Arc<Settings>) {
    let as_text = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let style = settings.style();
        if style.format == LogFormat::Text {
            return as_text(panic);
        }
        let trace = Some(Backtrace::capture()).filter(|trace| trace.status() == BacktraceStatus::Captured);
        let trace = trace.map(|trace| format!("\n{trace}")).unwrap_or_default();
        let line = style.line(SystemTime::now(), Level::Fatal, format_args!("{panic}{trace}"));
        // There is no other place to say it.
        let _ = io::stderr().write_all(line.as_bytes());
    }));
}

/// Sets what code that logs asks for.
fn switch(config: &LogConfig) {
    TRACES_HEADERS_ONLY.store(config.trace_headers, Ordering::Relaxed);
    TRACE.store(config.trace, Ordering::Relaxed);
    let traced = if config.traced_bytes_max == 0 { usize::MAX } else { config.traced_bytes_max };
    TRACED_BYTES_MAX.store(traced, Ordering::Relaxed);
}
