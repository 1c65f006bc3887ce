//! The process on its machine: start-up checks, the files that announce it, and its log output.
//!
//! Owns the questions put to the kernel and the one-line remedies. [`prepare`] runs once, on the main thread, before
//! any other thread exists (the log's included); it may raise this process's own limits and reduce the number of
//! shards, and changes nothing else. [`survey`] asks the same questions for `leat check`.
//!
//! [`predecessor`] waits for what a predecessor still holds, [`ports`] writes the ports file, and [`logging`] writes log
//! lines in the reference's format.

mod cpus;
mod kernel;
mod limits;
pub(crate) mod logging;
mod pid_file;
pub(crate) mod ports;
pub(crate) mod predecessor;
mod process_list;
mod quota;
mod sandbox;

pub use kernel::explain_shard;
pub use kernel::{check_io_uring, usable_io};
pub(crate) use limits::FILES_KEPT_BACK;
pub(crate) use limits::{check_open_files, fit_locked_memory, largest_file};
pub(crate) use pid_file::write_pid_file;
pub(crate) use process_list::hide_values_of;
pub(crate) use sandbox::lower_priority;
pub(crate) use sandbox::may_wait_precisely;

use crate::base::sys;
use crate::config::{IoMethod, Options};
use cpus::Reason;

/// Something about the machine that prevents or harms a run, and how to mend it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what}: {remedy}")]
pub struct Problem {
    /// What is wrong.
    pub(crate) what: String,
    /// What the operator can do about it.
    pub(crate) remedy: String,
}

impl Problem {
    pub(crate) fn new(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { what: what.into(), remedy: remedy.into() }
    }
}

/// The answer to one question about the machine.
#[derive(Debug)]
pub(crate) struct Finding {
    /// What was looked at.
    pub(crate) topic: &'static str,
    pub(crate) verdict: Verdict,
}

/// What a finding means for a server.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Nothing is wrong; what was seen.
    Fine(String),
    /// It runs, but not as well as it could.
    Warning(Problem),
    /// It does not start, or cannot store.
    Failure(Problem),
}

impl Finding {
    pub(crate) fn new(topic: &'static str, verdict: Verdict) -> Self {
        Self { topic, verdict }
    }

    /// Fine, unless there is a warning.
    pub(crate) fn unless(topic: &'static str, warning: Option<Problem>, seen: impl Into<String>) -> Self {
        Self::new(topic, warning.map_or_else(|| Verdict::Fine(seen.into()), Verdict::Warning))
    }
}

/// What [`prepare`] has found.
#[derive(Debug, Default)]
pub(crate) struct Prepared {
    /// Worth a warning.
    pub(crate) problems: Vec<Problem>,
    /// How many shards there will be, where and why.
    pub(crate) cores: String,
}

/// Runs all checks and prepares the process for its shards. Shards that the machine has no processor time or no room
/// for are left out of `options` if their number was not given, and the way of doing I/O and the size of
/// the memory are noted there. What is found
/// is for the caller to log: the log itself has a thread and must therefore be installed later than this.
pub(crate) fn prepare(options: &mut Options) -> Result<Prepared, Problem> {
    let (cores, findings) = examine(options);
    let mut problems = Vec::new();
    for finding in findings {
        match finding.verdict {
            Verdict::Fine(_) => {}
            Verdict::Warning(problem) => problems.push(problem),
            Verdict::Failure(problem) => return Err(problem),
        }
    }
    Ok(Prepared { problems, cores })
}

/// Does what [`prepare`] does, and tells all that it has found, also behind a failure. Adds what a start does not judge.
pub(crate) fn survey(options: &mut Options) -> Vec<Finding> {
    let mut findings = vec![Finding::new("Kernel", kernel::judge(options.io))];
    findings.extend(examine(options).1);
    findings.push(Finding::new("CPU quota", cpus::judge_quota(quota::processors(), options.cores.len())));
    findings.extend(judge_memory(options).map(|verdict| Finding::new("Memory", verdict)));
    findings
}

/// The checks of a start: the line about the cores, and the findings.
fn examine(options: &mut Options) -> (String, Vec<Finding>) {
    let mut findings = Vec::new();
    let memory = sys::physical_memory().into_iter().chain(quota::memory()).min();
    options.machine.memory = memory.and_then(|bytes| usize::try_from(bytes).ok());
    let allowed = sys::allowed_processors();
    let processors = cpus::check(&options.cores, &allowed);
    let mut reason = if options.cores_are_given { Reason::Configured } else { Reason::Allowed };
    if !options.cores_are_given
        && let Some(quota) = quota::processors()
        && cpus::shards_within(quota) < options.cores.len()
    {
        options.cores.truncate(cpus::shards_within(quota));
        reason = Reason::Quota(quota);
    }
    if options.io == Some(IoMethod::Epoll) {
        findings.push(Finding::new("io_uring", Verdict::Fine("not used: epoll is configured".to_owned())));
    } else {
        match check_io_uring().and_then(|()| fit_locked_memory(options)) {
            Ok(problem) => {
                options.io = Some(IoMethod::Uring);
                reason = if problem.is_some() { Reason::LockedMemory } else { reason };
                findings.push(Finding::new("io_uring", Verdict::Fine("allowed".to_owned())));
                findings.push(Finding::unless("Locked memory", problem, limits::describe_locked_memory(options)));
            }
            Err(problem) if options.io_is_given => findings.push(Finding::new("io_uring", Verdict::Failure(problem))),
            Err(problem) => {
                options.io = Some(IoMethod::Epoll);
                findings.push(Finding::new("io_uring", Verdict::Warning(kernel::without_io_uring(&problem))));
            }
        }
    }
    // Processors that are left over may be less busy than the first ones, which other processes would choose too.
    let wants_pins = matches!(reason, Reason::Configured | Reason::Allowed);
    options.cores_are_pinned = wants_pins && sandbox::may_pin();
    findings.push(Finding::unless("Sandbox", sandbox::check(wants_pins), "threads may be placed and prioritised"));
    let files = check_open_files(options.max_connections);
    findings.push(Finding::unless("Open files", files, limits::describe_open_files(options.max_connections)));
    if options.io == Some(IoMethod::Uring) {
        findings.push(Finding::unless("membarrier", register_membarrier(), "allowed"));
    } else {
        // Asked here, while the process is small.
        may_wait_precisely();
    }
    let cores = cpus::describe(options, allowed.len(), reason);
    findings
        .insert(0, Finding::new("Cores", processors.map_or_else(Verdict::Failure, |()| Verdict::Fine(cores.clone()))));
    (cores, findings)
}

/// Whether the budget of the process fits into the machine; `None` if the size of that is not known.
fn judge_memory(options: &Options) -> Option<Verdict> {
    let (budget, memory) = (options.memory_limit()?, options.machine.memory?);
    let what = format!("a budget of {} MiB, where the process can have {} MiB", budget >> 20, memory >> 20);
    if budget < memory {
        return Some(Verdict::Fine(what));
    }
    let remedy = "lower --memory_limit, or give the machine, the container or the unit (MemoryMax=) more";
    Some(Verdict::Warning(Problem::new(what, remedy)))
}

/// Registers for expedited memory barriers, which shards with io_uring use to go to sleep. Must happen while there is
/// one thread; later the first sleep of each shard would stall for tens of milliseconds.
pub(crate) fn register_membarrier() -> Option<Problem> {
    let error = sys::register_membarrier().err()?;
    Some(Problem::new(
        format!("the kernel refused to register memory barriers ({error})"),
        "sleeping shards wake more slowly; allow the membarrier system call (seccomp profile, CONFIG_MEMBARRIER)",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// On a machine that can run the server at all, the default options pass, and a processor that does not exist is
    /// refused before anything else is changed.
    #[test]
    fn checks_run_in_order() {
        let mut missing = Options { cores: vec![100_000], ..Options::default() };
        let problem = prepare(&mut missing).unwrap_err();
        assert!(problem.to_string().contains("processor 100000: choose --cores from "), "{problem}");
    }
}
