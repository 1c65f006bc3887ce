//! Signals as values.
//!
//! Owns the one thread that receives signals. It decides nothing: it turns each signal into a [`ControlEvent`] on the
//! control thread's channel.

use std::io;
use std::thread;

use crossbeam_channel::Sender;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::{Handle, Signals};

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

/// Starts to receive signals; from here on none of them ends the process by itself.
///
/// When the channel is full the signal thread waits, and further signals of a kind merge into one, as signals do.
/// `announce` gets each event before the channel does, for a control thread that is busy. Closing the handle ends the
/// thread; signals are caught and forgotten then.
pub(crate) fn watch(
    events: Sender<ControlEvent>,
    announce: impl Fn(ControlEvent) + Send + 'static,
) -> io::Result<Handle> {
    let mut signals = Signals::new(EVENTS.iter().map(|(signal, _, _)| *signal))?;
    let handle = signals.handle();
    thread::Builder::new().name("leat-signals".to_owned()).spawn(move || {
        for signal in signals.forever() {
            let event = EVENTS.iter().find(|(known, _, _)| *known == signal);
            if let Some((_, event, _)) = event {
                announce(*event);
                if events.send(*event).is_err() {
                    return;
                }
            }
        }
    })?;
    Ok(handle)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crossbeam_channel::bounded;
    use signal_hook::low_level::raise;
    use std::time::Duration;

    /// Every signal of the table arrives as its event, and none of them ends the process.
    #[test]
    fn signals_become_events() {
        let (sender, receiver) = bounded(8);
        let (announced, announcements) = bounded(8);
        let watch = watch(sender, move |event| announced.send(event).unwrap()).unwrap();
        for (signal, event, name) in EVENTS {
            raise(*signal).unwrap();
            assert_eq!(receiver.recv_timeout(Duration::from_secs(10)), Ok(*event));
            assert_eq!(announcements.try_recv(), Ok(*event));
            assert_eq!(event.signal_name(), *name);
        }
        watch.close();
        assert!(receiver.recv_timeout(Duration::from_secs(10)).is_err());
    }
}
