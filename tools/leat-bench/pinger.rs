//! Another client, which only sends PINGs. It has a thread of its own, so that its waits do not include our work.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::connection::{Connection, runtime};
use crate::failure::Outcome;
use crate::units::ServerUrl;

/// Time from a PONG to the next PING.
const PAUSE: Duration = Duration::from_millis(2);

/// A connection whose protocol has a PING.
pub(crate) trait Pinging: Sized {
    async fn connect(url: &ServerUrl) -> Outcome<Self>;
    /// Returns when the server has answered.
    async fn ping(&mut self) -> Outcome<()>;
}

pub(crate) struct Pinger {
    /// The thread ends when this is dropped.
    stop: Sender<()>,
    thread: JoinHandle<Outcome<Duration>>,
}

impl Pinger {
    /// Returns when the client is connected.
    pub(crate) fn start(url: ServerUrl) -> Pinger {
        Pinger::start_as::<Connection>(url)
    }

    /// The same with a client of any protocol.
    pub(crate) fn start_as<C: Pinging>(url: ServerUrl) -> Pinger {
        let ((stop, stopped), (ready, is_ready)) = (mpsc::channel(), mpsc::channel::<()>());
        let thread = thread::spawn(move || {
            let runtime = runtime()?;
            let mut connection = runtime.block_on(C::connect(&url))?;
            drop(ready);
            let mut longest = Duration::ZERO;
            loop {
                let begin = Instant::now();
                runtime.block_on(connection.ping())?;
                longest = longest.max(begin.elapsed());
                if stopped.recv_timeout(PAUSE) != Err(RecvTimeoutError::Timeout) {
                    return Ok(longest);
                }
            }
        });
        // The channel closes after a failure too, which `finish` reports.
        let _ = is_ready.recv();
        Pinger { stop, thread }
    }

    /// The longest wait for a PONG.
    pub(crate) fn finish(self) -> Outcome<Duration> {
        drop(self.stop);
        self.thread.join().expect("the pinger does not panic")
    }
}

impl Pinging for Connection {
    async fn connect(url: &ServerUrl) -> Outcome<Connection> {
        Connection::open(url).await
    }

    async fn ping(&mut self) -> Outcome<()> {
        self.flush().await
    }
}
