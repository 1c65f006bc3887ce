//! Limits of this process: raised where the system lets us, judged where not.

use std::thread;
use std::time::{Duration, Instant};

use super::Problem;
use crate::base::sys::{self, Limit, LockTrial, Resource, UNLIMITED};
use crate::config::Options;
use crate::config::options::IO_MEMORY_MIN;

/// The executor of a shard has this many rings, and registers its io_memory with each.
const EXECUTOR_RINGS: u64 = 3;

/// The executor refuses lower limits, whatever it needs.
const EXECUTOR_LIMIT_MIN: u64 = 512 << 10;

/// Submissions and completions of the ring with which a shard waits, in `io`.
const POLLER_RING: (u64, u64) = (256, 4096);

/// Locked beside the shards' memory: the rings with which this module and [`super::kernel`] try what is allowed. The
/// kernel takes its time to give it back.
const TRIAL_BYTES: u64 = 64 << 10;

/// Part of that which must be free beside the shards' memory in a trial. The trial's own rings take the rest.
const MARGIN_BYTES: u64 = TRIAL_BYTES / 2;

/// How long the kernel may take to free what a process that has just ended had locked.
const RELEASE_TIME: Duration = Duration::from_millis(500);

/// Descriptors that connections leave for segments of the store, for monitoring, log files and reloads. Where few files
/// may be open at all it is an eighth of them.
pub(crate) const FILES_KEPT_BACK: u64 = 64;

/// Descriptors that are not client connections: those, and rings, eventfds and listeners.
const OTHER_FILES: u64 = 64 + FILES_KEPT_BACK;

/// Makes room for the memory that shards lock with their io_urings. Where not all of it can be had, shards are given up
/// from the end of `cores`, which is worth the warning returned, or, if `cores` was asked for as it is or not one shard
/// fits, this is an error. Without this check a shard would fall back to slower memory in silence, or fail with a
/// misleading message.
pub(crate) fn fit_locked_memory(options: &mut Options) -> Result<Option<Problem>, Problem> {
    let wanted = options.cores.len();
    let per_shard = bytes_per_shard(options);
    let soft = raise(Resource::LockedMemory, UNLIMITED);
    let fitting = shards_that_fit(wanted, per_shard, soft);
    let least = per_shard - EXECUTOR_RINGS * options.io_memory.saturating_sub(IO_MEMORY_MIN) as u64;
    let problem = judge_locked_memory(soft, (per_shard, least), fitting, wanted, options.cores_are_given)?;
    options.cores.truncate(fitting);
    Ok(problem)
}

/// What a shard locks: its rings, which count since Linux 6.14, and the memory registered with them.
fn bytes_per_shard(options: &Options) -> u64 {
    let depth = (options.ring_depth as u64).next_power_of_two();
    EXECUTOR_RINGS * (options.io_memory as u64 + ring_bytes(depth, 2 * depth))
        + ring_bytes(POLLER_RING.0, POLLER_RING.1)
}

/// Memory of a ring with so many submissions and completions.
fn ring_bytes(submissions: u64, completions: u64) -> u64 {
    const HEAD: u64 = 64;
    let page = sys::page_bytes();
    let queues = HEAD + 16 * completions + 4 * submissions;
    queues.next_multiple_of(page) + (64 * submissions).next_multiple_of(page)
}

/// How many of the wanted shards can lock their memory now.
fn shards_that_fit(wanted: usize, per_shard: u64, soft: u64) -> usize {
    if soft < EXECUTOR_LIMIT_MIN {
        return 0;
    }
    let within_limit = wanted.min(usize::try_from(soft.saturating_sub(TRIAL_BYTES) / per_shard).unwrap_or(usize::MAX));
    let Ok(trial) = LockTrial::new() else { return within_limit };
    let fits = |shards: usize| trial.fits(per_shard * shards as u64 + MARGIN_BYTES);
    // The limit is not for everybody.
    if fits(wanted) {
        return wanted;
    }
    let deadline = Instant::now() + RELEASE_TIME;
    while !fits(within_limit) && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(10));
    }
    (1..=within_limit).rev().find(|shards| fits(*shards)).unwrap_or(0)
}

/// Raises the limit of open files; the result is a warning when not all connections will fit.
pub(crate) fn check_open_files(max_connections: usize) -> Option<Problem> {
    let needed = max_connections as u64 + OTHER_FILES;
    judge_open_files(raise(Resource::OpenFiles, needed), max_connections)
}

/// What the shards lock, and the limit in force.
pub(super) fn describe_locked_memory(options: &Options) -> String {
    let needed = (bytes_per_shard(options) * options.cores.len() as u64) >> 10;
    format!("{needed} KiB are needed, {}", in_force(Resource::LockedMemory, |bytes| format!("{} KiB", bytes >> 10)))
}

/// The files that so many connections need, and the limit in force.
pub(super) fn describe_open_files(max_connections: usize) -> String {
    let (needed, limit) =
        (max_connections as u64 + OTHER_FILES, in_force(Resource::OpenFiles, |files| files.to_string()));
    format!("{needed} are needed for {max_connections} connections, {limit}")
}

fn in_force(resource: Resource, show: fn(u64) -> String) -> String {
    match sys::limit(resource).map_or(UNLIMITED, |limit| limit.soft) {
        UNLIMITED => "there is no limit".to_owned(),
        soft => format!("the limit is {}", show(soft)),
    }
}

/// Bytes that a file may have; an error if `needed` are more.
pub(crate) fn largest_file(needed: u64) -> Result<u64, Problem> {
    // It is left as it is: who sets it wants small files.
    judge_file_size(sys::limit(Resource::FileSize).map_or(UNLIMITED, |limit| limit.soft), needed)
}

/// Raises the soft limit to the hard one, and the hard one to `needed` where privilege allows it. Returns the soft
/// limit then in force.
fn raise(resource: Resource, needed: u64) -> u64 {
    let Ok(limit) = sys::limit(resource) else {
        return UNLIMITED;
    };
    for attempt in attempts(limit, needed) {
        if sys::set_limit(resource, attempt).is_ok() {
            return attempt.soft;
        }
    }
    limit.soft
}

/// Limits to try, the most generous first. An unlimited hard limit stays, but the soft one is then set to what is
/// needed: the kernel refuses "unlimited" for open files.
fn attempts(limit: Limit, needed: u64) -> Vec<Limit> {
    let to_hard = Limit { soft: limit.hard, hard: limit.hard };
    if limit.hard == UNLIMITED {
        let to_needed = Limit { soft: limit.soft.max(needed), hard: limit.hard };
        return vec![to_hard, to_needed];
    }
    if limit.hard < needed {
        return vec![Limit { soft: needed, hard: needed }, to_hard];
    }
    vec![to_hard]
}

/// The warning if not all wanted shards fit, or the error if that is not acceptable. A shard locks `least` if its
/// io_memory is as small as it may be.
fn judge_locked_memory(
    soft: u64,
    (per_shard, least): (u64, u64),
    fitting: usize,
    wanted: usize,
    all_or_none: bool,
) -> Result<Option<Problem>, Problem> {
    if fitting >= wanted {
        return Ok(None);
    }
    let needed = (per_shard * wanted as u64).max(EXECUTOR_LIMIT_MIN);
    let what = format!(
        "{} KiB of locked memory are allowed for all processes of a user, {} KiB are needed",
        soft >> 10,
        needed >> 10
    );
    let remedy = "LimitMEMLOCK=infinity in the systemd unit, or ulimit -l unlimited";
    if fitting == 0 || all_or_none {
        let needed_at_least = (least * wanted as u64 + TRIAL_BYTES).max(EXECUTOR_LIMIT_MIN);
        let enough = match (fitting > 0, least < per_shard && needed_at_least <= soft) {
            (true, true) => "; fewer --cores or less --io_memory need less",
            (true, false) => "; fewer --cores need less",
            (false, true) => "; less --io_memory needs less",
            (false, false) => "",
        };
        return Err(Problem::new(what, format!("{remedy}{enough}")));
    }
    let what = format!("{what} for {wanted} cores, only {fitting} of them are used");
    Ok(Some(Problem::new(what, format!("{remedy}; or choose with --cores"))))
}

fn judge_file_size(soft: u64, needed: u64) -> Result<u64, Problem> {
    if soft >= needed {
        return Ok(soft);
    }
    let what = format!("files may have at most {soft} bytes, {needed} are needed for a log");
    Err(Problem::new(what, "LimitFSIZE=infinity in the systemd unit, or ulimit -f unlimited"))
}

fn judge_open_files(soft: u64, max_connections: usize) -> Option<Problem> {
    let needed = max_connections as u64 + OTHER_FILES;
    (soft < needed).then(|| {
        Problem::new(
            format!("{soft} open files are allowed, {needed} are needed for {max_connections} connections"),
            "LimitNOFILE= in the systemd unit, or ulimit -n; or lower --max_connections",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A privileged process gets what it needs, an ordinary one whatever its hard limit grants.
    #[test]
    fn what_is_tried() {
        let limit = |soft, hard| Limit { soft, hard };
        assert_eq!(attempts(limit(10, 100), 50), [limit(100, 100)]);
        assert_eq!(attempts(limit(10, 100), 500), [limit(500, 500), limit(100, 100)]);
        assert_eq!(attempts(limit(10, UNLIMITED), 500), [limit(UNLIMITED, UNLIMITED), limit(500, UNLIMITED)]);
        assert_eq!(attempts(limit(900, UNLIMITED), 500)[1], limit(900, UNLIMITED));
    }

    #[test]
    fn verdicts() {
        assert!(judge_open_files(65536 + 128, 65536).is_none());
        let problem = judge_open_files(1024, 65536).unwrap().to_string();
        assert!(problem.starts_with("1024 open files are allowed, 65664 are needed for 65536 connections: "));
    }

    /// Fewer shards are started where the user has left their number to the server, and it says so.
    #[test]
    fn shards_that_fit_are_started() {
        const SHARD: u64 = 1280 << 10;
        let judge_with = |least, soft, fitting, wanted, given| {
            judge_locked_memory(soft, (SHARD, least), fitting, wanted, given)
                .map(|problem| problem.map(|problem| problem.to_string()))
                .map_err(|problem| problem.to_string())
        };
        let judge = |soft, fitting, wanted, given| judge_with(SHARD, soft, fitting, wanted, given);
        assert_eq!(judge(UNLIMITED, 64, 64, false), Ok(None));
        assert_eq!(judge(0, 4, 4, true), Ok(None), "whoever may lock more than the limit");
        let fewer = "8192 KiB of locked memory are allowed for all processes of a user, 20480 KiB are needed for 16 \
            cores, only 6 of them are used: LimitMEMLOCK=infinity in the systemd unit, or ulimit -l unlimited; or choose \
            with --cores";
        assert_eq!(judge(8 << 20, 6, 16, false), Ok(Some(fewer.to_owned())));
        let refused = "8192 KiB of locked memory are allowed for all processes of a user, 20480 KiB are needed: \
            LimitMEMLOCK=infinity in the systemd unit, or ulimit -l unlimited; fewer --cores need less";
        assert_eq!(judge(8 << 20, 6, 16, true), Err(refused.to_owned()));
        // Only what is possible is advised.
        let advice = |least, soft, fitting| {
            let error = judge_with(least, soft, fitting, 16, fitting > 0).expect_err("not all fit");
            error.split_once("ulimit -l unlimited").expect("this always helps").1.to_owned()
        };
        assert_eq!(advice(400 << 10, 8 << 20, 6), "; fewer --cores or less --io_memory need less");
        assert_eq!(advice(400 << 10, 8 << 20, 0), "; less --io_memory needs less");
        assert_eq!(advice(1000 << 10, 8 << 20, 6), "; fewer --cores need less");
        assert_eq!(advice(400 << 10, 64 << 10, 0), "", "not even one shard fits");
    }

    /// What the kernel counts, for the defaults and for deep rings.
    #[test]
    fn memory_of_a_shard() {
        let bytes = |ring_depth, io_memory| bytes_per_shard(&Options { ring_depth, io_memory, ..Options::default() });
        if sys::page_bytes() == 4096 {
            assert_eq!(bytes(512, 64 << 10), 432 << 10);
            assert_eq!(bytes(4096, 64 << 10), 1488 << 10);
            assert_eq!(bytes(4000, 64 << 10), 1488 << 10, "the kernel rounds up");
            assert_eq!(bytes(512, 1 << 20), 3312 << 10);
        }
    }

    /// A trial locks what it is asked for, and gives it back.
    #[test]
    fn trials() {
        let Ok(trial) = LockTrial::new() else { return };
        for _ in 0..100 {
            assert!(trial.fits((300 << 10) + 1), "what a few shards need");
        }
    }
}
