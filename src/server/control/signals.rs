//! Signals as values.
//!
//! Owns the one thread that receives signals. It decides nothing: it turns each signal into a [`ControlEvent`] on the
//! control thread's channel.
//!
//! There are no handlers, since those run on any thread and can overtake each other. The kernel gives out the lowest number first,
//! so a SIGTERM that follows a SIGUSR2 at once, as in Kubernetes, always finds the server in lame duck mode.

use std::io;
use std::thread;

use crossbeam_channel::Sender;
use libc::{SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2};

use crate::base::sys::BlockedSignals;

/// What a signal asks of the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ControlEvent {
    /// Stop, also in lame duck mode (SIGINT).
    Stop,
    /// Stop, unless lame duck mode is doing that (SIGTERM).
    Drain,
    /// Close and reopen the log file (SIGUSR1).
    Reopen,
    /// Stop accepting clients and send them away gently (SIGUSR2).
    LameDuck,
    /// Read the configuration again (SIGHUP).
    Reload,
}

const EVENTS: &[(i32, ControlEvent, &str)] = &[
    (SIGINT, ControlEvent::Stop, "interrupt"),
    (SIGTERM, ControlEvent::Drain, "terminated"),
    (SIGUSR1, ControlEvent::Reopen, "user defined signal 1"),
    (SIGUSR2, ControlEvent::LameDuck, "user defined signal 2"),
    (SIGHUP, ControlEvent::Reload, "hangup"),
];

impl ControlEvent {
    /// Whether the server ends by it, sooner or later.
    pub(crate) fn is_last(self) -> bool {
        matches!(self, Self::Stop | Self::Drain | Self::LameDuck)
    }

    /// The signal's name as the log line `Trapped "…" signal` has it.
    pub(crate) fn signal_name(self) -> &'static str {
        EVENTS.iter().find(|(_, event, _)| *event == self).map_or("unknown", |(_, _, name)| name)
    }
}

/// From here on no signal of the table ends the process by itself. It has to have only one thread.
pub(crate) fn block() -> BlockedSignals {
    BlockedSignals::new(EVENTS.iter().map(|(signal, _, _)| *signal))
}

/// Starts to receive the signals, also those that have come since [`block`].
///
/// When the channel is full the signal thread waits, and further signals of a kind merge into one, as signals do.
/// `announce` gets each event before the channel does, for a control thread that is busy.
pub(crate) fn watch(
    signals: BlockedSignals,
    events: Sender<ControlEvent>,
    announce: impl Fn(ControlEvent) + Send + 'static,
) -> io::Result<()> {
    let receive = move || {
        loop {
            let signal = signals.wait();
            let (_, event, _) = EVENTS.iter().find(|(known, _, _)| *known == signal).expect("no other is awaited");
            announce(*event);
            if events.send(*event).is_err() {
                return;
            }
        }
    };
    thread::Builder::new().name("leat-signals".to_owned()).spawn(receive).map(drop)
}
