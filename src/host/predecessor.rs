//! Waiting for what a process before this one still holds.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// For what a process gives back as soon as it is told to end.
pub(crate) const UNTIL_GONE: Duration = Duration::from_secs(1);
/// For what a process holds until it has drained its connections.
pub(crate) const UNTIL_DRAINED: Duration = Duration::from_secs(3);

const PAUSE: Duration = Duration::from_millis(10);

/// Set when this process is to end. A signal is for the whole process, and so is this.
static IS_LOST: AtomicBool = AtomicBool::new(false);

/// Ends all waiting in this process, now and later.
pub(crate) fn cancel() {
    IS_LOST.store(true, Ordering::Relaxed);
}

/// Whether [`cancel`] has been called.
pub(crate) fn is_cancelled() -> bool {
    IS_LOST.load(Ordering::Relaxed)
}

/// Tries again while something `is_in_use`, for as long as `timeout` lasts and the wait is not [cancelled](cancel).
///
/// # Errors
/// Those of the last attempt.
pub(crate) fn tried_while<T, E>(
    timeout: Duration,
    is_in_use: impl Fn(&E) -> bool,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let deadline = Instant::now() + timeout;
    loop {
        match attempt() {
            Err(error) if is_in_use(&error) && !is_cancelled() && Instant::now() < deadline => {
                std::thread::sleep(PAUSE)
            }
            outcome => return outcome,
        }
    }
}
