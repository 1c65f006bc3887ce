//! How many shards there are, and on which processors.

use super::{Problem, Verdict};
use crate::config::{Options, values};

/// Refuses processors that shards could not be pinned to.
pub(crate) fn check(wanted: &[usize], allowed: &[usize]) -> Result<(), Problem> {
    let mut missing: Vec<usize> = wanted.iter().copied().filter(|cpu| !allowed.contains(cpu)).collect();
    missing.sort_unstable();
    missing.dedup();
    if missing.is_empty() {
        return Ok(());
    }
    Err(Problem::new(
        format!("this process may not run on processor {}", values::format_processors(&missing)),
        format!(
            "choose --cores from {} or change the affinity it is started with (taskset, CPUAffinity=, cpuset)",
            values::format_processors(allowed)
        ),
    ))
}

/// What decided how many shards there are.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Reason {
    /// Flags or the configuration file.
    Configured,
    /// The processors this process may run on.
    Allowed,
    /// Its control groups allow this many processors' time.
    Quota(f64),
    /// Memory that shards need to lock.
    LockedMemory,
}

/// How many shards a quota is enough for, at least one. It is rounded down: with 2.5, two busy shards leave half a
/// processor to all other threads, while three would use up the quota, and then everything stands still until the next
/// period.
pub(super) fn shards_within(quota: f64) -> usize {
    (quota as usize).max(1)
}

/// Whether busy shards would use up the quota of processor time.
pub(super) fn judge_quota(quota: Option<f64>, shards: usize) -> Verdict {
    let Some(quota) = quota else { return Verdict::Fine("none".to_owned()) };
    let what = format!("the time of {quota:.2} processors, and shards can use {shards}");
    if shards as f64 <= quota {
        return Verdict::Fine(what);
    }
    let fewer = if shards > 1 { ", or name fewer --cores" } else { "" };
    Verdict::Warning(Problem::new(
        format!("{what}: under load all threads stand still for a part of each period"),
        format!("raise the limit to {shards} or more (docker run --cpus, the pod's CPU limit, CPUQuota=){fewer}"),
    ))
}

/// How many shards run where and why, for the log.
pub(super) fn describe(options: &Options, allowed: usize, reason: Reason) -> String {
    let count = |count, what| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
    let place = if options.cores_are_pinned { format!("{:?}", options.cores) } else { "any".to_owned() };
    let (shards, processors) = (count(options.cores.len(), "shard"), count(allowed, "processor"));
    let reason = match reason {
        Reason::Configured => return format!("{place} ({shards}, as configured)"),
        Reason::Allowed => return format!("{place} ({shards} for {processors})"),
        Reason::Quota(quota) => format!("the CPU quota is {}", (quota * 100.0).round() / 100.0),
        Reason::LockedMemory => "more would need more locked memory".to_owned(),
    };
    format!("{place} ({shards} for {processors}: {reason})")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The error names what is missing and what could be used instead.
    #[test]
    fn missing_processors_are_named() {
        assert_eq!(check(&[0, 1, 1], &[0, 1]), Ok(()));
        let problem = check(&[0, 9, 8, 9], &[0, 1, 2]).unwrap_err();
        assert_eq!(problem.what, "this process may not run on processor 8-9");
        assert!(problem.remedy.starts_with("choose --cores from 0-2 "));
        assert!(!crate::base::sys::allowed_processors().is_empty());
    }

    /// Half a processor gets one shard, and a part beside whole ones gets none.
    #[test]
    fn quotas_are_rounded_down() {
        let cases = [(0.01, 1), (0.5, 1), (1.0, 1), (1.99, 1), (2.0, 2), (2.5, 2), (32.0, 32), (1e30, usize::MAX)];
        assert_eq!(cases.map(|(quota, _)| shards_within(quota)), cases.map(|(_, shards)| shards));
    }

    #[test]
    fn each_shard_needs_a_whole_processor() {
        let is_fine = |(quota, shards)| matches!(judge_quota(quota, shards), Verdict::Fine(_));
        let cases = [(None, 64), (Some(2.0), 2), (Some(2.5), 3), (Some(0.5), 1)];
        assert_eq!(cases.map(is_fine), [true, true, false, false]);
    }

    #[test]
    fn descriptions() {
        let pinned = |cores, cores_are_pinned| Options { cores, cores_are_pinned, ..Options::default() };
        let cases = [
            (pinned(vec![0, 0, 4], true), Reason::Configured, "[0, 0, 4] (3 shards, as configured)"),
            (pinned(vec![0, 1], true), Reason::Allowed, "[0, 1] (2 shards for 32 processors)"),
            (pinned(vec![0], false), Reason::Quota(0.5), "any (1 shard for 32 processors: the CPU quota is 0.5)"),
            (
                pinned(vec![0, 1], false),
                Reason::LockedMemory,
                "any (2 shards for 32 processors: more would need more locked memory)",
            ),
        ];
        for (options, reason, text) in cases {
            assert_eq!(describe(&options, 32, reason), text);
        }
    }
}
