//! The log lines of all servers and the steps of the operator, in the order of simulated time.

use std::cell::{Cell, RefCell};
use std::fmt::{self, Write as _};

use tracing::field::Field;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use super::SECOND;

/// So many of the last lines are printed when a check fails, unless `LEAT_SIM_TRACE` asks for all. Its value `debug`
/// adds the requests of the clients.
const TAIL: usize = 60;

thread_local! {
    static LINES: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    /// The time, and the server that is at work.
    static SCENE: Cell<(u64, Option<usize>)> = const { Cell::new((0, None)) };
}

/// Takes the lines of this thread as long as it lives.
pub(super) struct Journal {
    _subscriber: DefaultGuard,
}

struct Recorder;

impl Journal {
    pub(super) fn begin() -> Self {
        LINES.take();
        let is_detailed = std::env::var_os("LEAT_SIM_TRACE").is_some_and(|level| level == "debug");
        let level = if is_detailed { LevelFilter::DEBUG } else { LevelFilter::INFO };
        let subscriber = tracing_subscriber::registry().with(level).with(Recorder);
        Self { _subscriber: tracing::subscriber::set_default(subscriber) }
    }

    /// Whether a line since the last step of the operator has this text.
    pub(super) fn has(&self, text: &str) -> bool {
        LINES.with_borrow(|lines| lines.iter().rev().take_while(|it| !it.contains("== ")).any(|it| it.contains(text)))
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        let lines = LINES.take();
        let is_traced = std::env::var_os("LEAT_SIM_TRACE").is_some();
        if is_traced || std::thread::panicking() {
            let first = if is_traced { 0 } else { lines.len().saturating_sub(TAIL) };
            eprintln!("{}", lines[first..].join("\n"));
        }
    }
}

/// Says whose the next lines are; `None` for the operator.
pub(super) fn set_scene(now: u64, server: Option<usize>) {
    SCENE.set((now, server));
}

impl<S: tracing::Subscriber> Layer<S> for Recorder {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let (now, server) = SCENE.get();
        let who = server.map_or_else(|| "  ".to_owned(), |index| format!("n{index}"));
        let mut line = format!("{:9.4} {who} ", now as f64 / SECOND as f64);
        // Writing to a String cannot fail.
        event.record(&mut |_: &Field, value: &dyn fmt::Debug| _ = write!(line, "{value:?}"));
        LINES.with_borrow_mut(|lines| lines.push(line));
    }
}
