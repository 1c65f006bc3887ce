//! Calls that only make the server faster, and that a sandbox may forbid.
//!
//! A forbidden call returns an error in most containers, and ends the process by SIGSYS in a systemd unit that has no
//! `SystemCallErrorNumber=`. So where there is a filter, a child process tries the call first; the server goes without
//! what the child did not get.

use std::io;
use std::sync::OnceLock;

use super::Problem;
use crate::base::sys;

/// Whether a thread may choose its processor (`sched_setaffinity`).
pub(super) fn may_pin() -> bool {
    static ANSWER: OnceLock<bool> = OnceLock::new();
    *ANSWER.get_or_init(|| attempt(sys::keep_affinity).is_ok())
}

/// Whether a wait for epoll may end between two milliseconds (`epoll_pwait2`, Linux 5.11).
pub(crate) fn may_wait_precisely() -> bool {
    static ANSWER: OnceLock<bool> = OnceLock::new();
    *ANSWER.get_or_init(|| attempt(sys::probe_precise_wait).is_ok())
}

/// Lets other threads go before the calling one, by this niceness, unless that is forbidden (`setpriority`).
pub(crate) fn lower_priority(niceness: i32) {
    // Failures change nothing but the order of service. Under a real-time policy, which threads inherit, niceness counts for nothing.
    if may_leave_real_time() {
        let _ = sys::leave_real_time();
    }
    if may_lower_priority() {
        let _ = sys::lower_priority(niceness);
    }
}

/// The warning for what this process has to go without. Asks what the functions above need to know, which is fast while
/// the process is small.
pub(super) fn check(wants_pins: bool) -> Option<Problem> {
    may_leave_real_time();
    warning(!wants_pins || may_pin(), may_lower_priority())
}

fn may_leave_real_time() -> bool {
    static ANSWER: OnceLock<bool> = OnceLock::new();
    *ANSWER.get_or_init(|| !sys::is_filtered() || sys::try_in_child(sys::leave_real_time).is_ok())
}

fn may_lower_priority() -> bool {
    static ANSWER: OnceLock<bool> = OnceLock::new();
    *ANSWER.get_or_init(|| !sys::is_filtered() || sys::try_in_child(|| sys::lower_priority(LEAST_PRIORITY)).is_ok())
}

/// The niceness that everybody may take.
const LEAST_PRIORITY: i32 = 19;

/// What comes of a call that changes nothing, without being killed for it. It makes system calls and nothing else.
pub(super) fn attempt(call: fn() -> io::Result<()>) -> io::Result<()> {
    if sys::is_filtered() { sys::try_in_child(call) } else { call() }
}

fn warning(may_pin: bool, may_lower_priority: bool) -> Option<Problem> {
    let forbidden: Vec<&str> = [(may_pin, "sched_setaffinity"), (may_lower_priority, "setpriority")]
        .into_iter()
        .filter_map(|(allowed, call)| (!allowed).then_some(call))
        .collect();
    let calls = forbidden.join(" and ");
    (!forbidden.is_empty()).then(|| {
        Problem::new(
            format!("a sandbox forbids {calls}, threads run where and when the kernel likes"),
            format!("for the best latency allow {calls} (SystemCallFilter= in the systemd unit, seccomp profile)"),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The child's error is told, also if it is killed, and this process lives on.
    #[test]
    fn a_child_tries() {
        let code = |call| sys::try_in_child(call).map_err(|error| error.raw_os_error());
        assert_eq!(code(|| Ok(())), Ok(()));
        assert_eq!(code(|| Err(io::Error::from_raw_os_error(libc::ENOSYS))), Err(Some(libc::ENOSYS)));
        assert_eq!(code(|| sys::kill(std::process::id() as i32, libc::SIGSYS)), Err(Some(libc::EPERM)));
        assert_eq!(code(sys::keep_affinity), Ok(()));
        assert_eq!(code(sys::ask_for_membarrier), Ok(()));
    }

    #[test]
    fn what_is_missing_is_named() {
        let warning = |pin, priority| warning(pin, priority).map(|problem| problem.to_string());
        assert_eq!(warning(true, true), None);
        let both = warning(false, false).unwrap();
        assert!(both.starts_with("a sandbox forbids sched_setaffinity and setpriority, "), "{both}");
        assert!(warning(true, false).unwrap().contains("allow setpriority (SystemCallFilter= "));
    }

    #[test]
    fn a_thread_with_a_lower_priority_is_no_real_time_thread() {
        let thread = std::fs::read_link("/proc/thread-self").unwrap();
        let chrt =
            |options: &[&str]| std::process::Command::new("chrt").args(options).args(thread.file_name()).output();
        if !chrt(&["--rr", "--pid", "1"]).is_ok_and(|output| output.status.success()) {
            crate::harness::skip("it needs chrt, and the right to a real-time policy");
        }
        lower_priority(1);
        let shown = String::from_utf8(chrt(&["--pid"]).unwrap().stdout).unwrap();
        assert!(shown.contains("SCHED_OTHER"), "{shown}");
    }
}
