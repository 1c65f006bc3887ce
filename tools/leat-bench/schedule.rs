//! The times at which operations are due.
//!
//! The timers of Tokio are up to two milliseconds late, which is many times the latency of a get. So this has its own.

use std::fs::File;
use std::io::{self, Read};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::sys;

pub(crate) struct Schedule {
    timer: AsyncFd<File>,
    next_ns: u64,
    interval_ns: u64,
}

impl Schedule {
    /// So many operations per second, from now on.
    pub(crate) fn new(rate: u64) -> io::Result<Schedule> {
        let interval_ns = 1_000_000_000 / rate;
        let next_ns = sys::now_ns() + interval_ns;
        let timer = sys::periodic_timer(next_ns, interval_ns)?;
        Ok(Schedule { timer, next_ns, interval_ns })
    }

    /// Waits until the next operation is due, and returns when that was. Nothing is lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> io::Result<u64> {
        while sys::now_ns() < self.next_ns {
            self.timer.async_io(Interest::READABLE, |mut timer| timer.read(&mut [0; 8])).await?;
        }
        let due_ns = self.next_ns;
        self.next_ns += self.interval_ns;
        Ok(due_ns)
    }
}
