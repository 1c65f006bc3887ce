//! Lame duck mode: no new clients, a word to those who are here, then closing them bit by bit.

use std::time::{Duration, Instant};

use crossbeam_channel::{never, select};

use super::signals::ControlEvent;
use super::system::ReloadRequest;
use super::{HANDOVER_TIME, Running};
use crate::host::logging::Logging;

/// Longest pause between two closes.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Shortest pause: with many clients several are closed at once.
const PAUSE_MIN: Duration = Duration::from_millis(5);

impl Running {
    /// Returns when all clients are gone, the time is up, or SIGINT came.
    pub(super) fn run_as_lame_duck(&mut self, logging: &Logging) {
        tracing::info!("Entering lame duck mode, stop accepting new clients");
        self.server.stop_listening();
        self.server.announce_lame_duck();
        self.server.hand_over(HANDOVER_TIME);
        if self.server.shared.connections() == 0 {
            return;
        }
        let grace_end = Instant::now() + self.options.lame_duck_grace_period;
        if !self.wait_until(grace_end, logging) {
            return;
        }
        tracing::info!("Closing existing clients");
        let time = self.options.lame_duck_duration.saturating_sub(self.options.lame_duck_grace_period);
        let deadline = Instant::now() + time;
        loop {
            let left = self.server.shared.connections();
            let time = deadline.saturating_duration_since(Instant::now());
            if left == 0 || time.is_zero() {
                return;
            }
            let pause = time / u32::try_from(left).unwrap_or(u32::MAX);
            let count = (PAUSE_MIN.as_nanos() / pause.as_nanos().max(1)).max(1);
            self.server.close_some(usize::try_from(count).unwrap_or(left));
            // Between half and all of the pause, so that clients of many servers do not move in step.
            let pause = pause.clamp(PAUSE_MIN, PAUSE_MAX).mul_f64(0.5 + fastrand::f64() / 2.0);
            if !self.wait_until(Instant::now() + pause, logging) {
                return;
            }
        }
    }

    /// `false` if the server shall stop at once: SIGINT, or nobody is left. SIGTERM and reloads are ignored here, but
    /// accounts still change: a client that is revoked must not stay for minutes.
    fn wait_until(&mut self, end: Instant, logging: &Logging) -> bool {
        while self.server.shared.connections() > 0 {
            self.follow_calendar();
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return true;
            }
            select! {
                recv(self.events) -> event => match event {
                    Ok(ControlEvent::Stop) | Err(_) => return false,
                    Ok(ControlEvent::Reopen) => logging.reopen(),
                    Ok(_) => {}
                },
                recv(self.reloads) -> request => match request {
                    Ok(ReloadRequest::Accounts(tokens, done)) => self.set_accounts(tokens, &done),
                    Ok(ReloadRequest::Configuration(_)) => {}
                    Err(_) => self.reloads = never(),
                },
                default(left.min(Duration::from_millis(100))) => {}
            }
        }
        false
    }
}
