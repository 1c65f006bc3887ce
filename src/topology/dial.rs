//! Connecting to another server, and the pauses between attempts.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

use crate::config::Options;
use crate::config::links::LinkOptions;

/// How long connecting to one address may take.
const CONNECT_TIME: Duration = Duration::from_secs(1);
/// Pause after a failed attempt, and the longest one where pauses grow.
pub(super) const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Added at random, so that two servers do not dial each other at the same time again and again.
const JITTER_MS: u64 = 100;
/// Attempts beyond `connect_retries` to reach a server that has fallen silent: those of about a day.
const PARTITION_ATTEMPTS: u32 = 2880;

/// Within this time a server that keeps dialling has tried again, and that attempt has ended.
pub(super) fn redial_time(backs_off: bool) -> Duration {
    3 * CONNECT_TIME + if backs_off { PAUSE_MAX } else { PAUSE }
}

/// The addresses that a host has now, in random order.
pub(super) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let failed = |error: io::Error| io::Error::new(error.kind(), format!("lookup for host {host:?}: {error}"));
    let mut addresses: Vec<_> = lookup_host((host, port)).await.map_err(failed)?.collect();
    fastrand::shuffle(&mut addresses);
    Ok(addresses)
}

/// A connection to the first of these addresses that takes one. The error names the last address.
pub(super) async fn connect(addresses: &[SocketAddr]) -> io::Result<(TcpStream, SocketAddr)> {
    connect_within(addresses, CONNECT_TIME).await
}

/// The same, where each address may take `time`.
pub(super) async fn connect_within(addresses: &[SocketAddr], time: Duration) -> io::Result<(TcpStream, SocketAddr)> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    for address in addresses {
        let error = match timeout(time, TcpStream::connect(address)).await {
            // The kernel may choose the very port that is dialled, while nobody listens there.
            Ok(Ok(stream)) if stream.local_addr().is_ok_and(|own| own == *address) => {
                io::ErrorKind::ConnectionRefused.into()
            }
            Ok(Ok(stream)) => return Ok((stream, *address)),
            Ok(Err(error)) => error,
            Err(elapsed) => elapsed.into(),
        };
        last = io::Error::new(error.kind(), format!("dial tcp {address}: {error}"));
    }
    Err(last)
}

/// Waits for `pause` and a little more.
pub(super) async fn rest(pause: Duration) {
    sleep(pause + Duration::from_millis(fastrand::u64(..=JITTER_MS))).await;
}

/// The attempts to reach one server since the last that has succeeded.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Attempts {
    count: u32,
    has_succeeded: bool,
}

impl Attempts {
    /// Counts one more, and gives its number.
    pub(super) fn count(&mut self) -> u32 {
        self.count = self.count.saturating_add(1);
        self.count
    }

    pub(super) fn succeed(&mut self) {
        *self = Self { count: 0, has_succeeded: true };
    }

    /// Whether the last one is worth more than a debug line.
    pub(super) fn is_reported(self, options: &Options) -> bool {
        let every = if self.has_succeeded { options.error_reports.reconnect } else { options.error_reports.connect };
        self.count == 1 || self.count.is_multiple_of(every)
    }

    /// Logs why the last one has failed.
    pub(super) fn report(self, options: &Options, line: &str) {
        if self.is_reported(options) {
            tracing::error!("{line}");
        } else {
            tracing::debug!("{line}");
        }
    }

    /// The pause before the next one.
    pub(super) fn pause(self, backs_off: bool) -> Duration {
        let doublings = if backs_off { self.count.saturating_sub(1) } else { 0 };
        PAUSE.saturating_mul(2_u32.saturating_pow(doublings)).min(PAUSE_MAX)
    }

    /// The same for a server that was learnt of; `None` when it is given up. One that was connected may be behind a
    /// partition, and nobody would tell of it again: it is sought beyond `connect_retries`, unless it `is_gone`.
    pub(super) fn implicit_pause(self, link: &LinkOptions, is_gone: bool) -> Option<Duration> {
        match self.count.saturating_sub(link.connect_retries) {
            0 => Some(self.pause(link.connect_backoff)),
            beyond => (self.has_succeeded && !is_gone && beyond <= PARTITION_ATTEMPTS).then(|| self.pause(true)),
        }
    }

    /// Whether the next one is beyond `connect_retries`.
    pub(super) fn is_beyond(self, link: &LinkOptions) -> bool {
        self.count > link.connect_retries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_a_limit_and_begin_anew_after_a_success() {
        let mut attempts = Attempts::default();
        let pauses = [(); 40].map(|()| {
            attempts.count();
            attempts.pause(true).as_secs()
        });
        assert_eq!((&pauses[..7], pauses[39]), (&[1, 2, 4, 8, 16, 30, 30][..], 30));
        assert_eq!(attempts.pause(false), PAUSE);
        attempts.succeed();
        assert_eq!(attempts.pause(true), PAUSE);
    }

    #[test]
    fn only_a_silent_server_that_was_connected_is_sought_beyond_its_retries() {
        let mut link = LinkOptions::default();
        link.connect_retries = 2;
        let retries = |has_succeeded, is_gone| {
            let goes_on =
                |count: &u32| Attempts { count: *count, has_succeeded }.implicit_pause(&link, is_gone).is_some();
            (1..).take_while(goes_on).last()
        };
        assert_eq!([retries(false, false), retries(true, true)], [Some(2); 2]);
        assert_eq!(retries(true, false), Some(2 + PARTITION_ATTEMPTS));
    }

    #[test]
    fn first_and_later_connections_are_reported_at_their_own_intervals() {
        let options = Options {
            error_reports: crate::config::options::ErrorReports { connect: 3, reconnect: 2 },
            ..Options::default()
        };
        let reported = |mut attempts: Attempts| -> Vec<u32> {
            (0..6).filter_map(|_| Some(attempts.count()).filter(|_| attempts.is_reported(&options))).collect()
        };
        let mut attempts = Attempts::default();
        assert_eq!(reported(attempts), [1, 3, 6]);
        attempts.succeed();
        assert_eq!(reported(attempts), [1, 2, 4, 6]);
    }
}
