//! Whether a JetStream server has kept its promises, judged by what its clients saw.
//!
//! Clients record each request and its answer in the [`History`] of a stream, and [`check`] looks for operations that
//! contradict each other. Nothing here does I/O, reads a clock or shares code with the server: `leat-bench verify`
//! records histories on real connections, the simulator on simulated ones.
//!
//! No search for a linearization is needed, because sequence numbers give the order of all writes and every payload
//! names the request that published it. The check has six steps:
//!
//! | Module | Question |
//! |---|---|
//! | `ledger` | Which message has which number, and by when was it stored for certain? |
//! | `lifetimes` | From when may it be gone, and by when must it be? |
//! | `reads` | Does every read, and every compare-and-set, fit these bounds? |
//! | `consumers` | Did consumers deliver what they had to, and nothing else? |
//! | `copies` | Do mirrors and sources have every message, once and in order? |
//! | `jobs`, `dead_letters` | Has a work queue kept order per key, and is each job acknowledged or a dead letter? |
//!
//! The checks are sound: a violation is reported only if no order of events explains the answers. A request without an
//! answer may take effect at any time until the server's next restart, or never.

#![forbid(unsafe_code)]

mod consumers;
mod copies;
mod dead_letters;
mod describe;
mod history;
mod jobs;
mod ledger;
mod lifetimes;
mod message;
mod reads;
#[cfg(test)]
mod tests;
mod violation;

pub use crate::config::queues::Cause;
pub use dead_letters::{DeadLetter, TERM};
pub use history::{
    Answer, BatchPart, Config, ConsumerId, CopyKind, Filter, History, OpId, Publish, Query, Request, Restart,
    Retention, Rollup, Seen, Subject, Time,
};
pub use jobs::{Jobs, OrderBy};
pub use message::header;
pub use violation::{Promise, Violation};

/// How much is demanded of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// What one nats-server promises with default settings.
    Standard,
    /// What Leat promises beyond that:
    ///
    /// - the initial values of a watcher are complete while keys are overwritten;
    /// - once any part of a change has been seen, all of it counts: the rest of an atomic batch, and the removals that
    ///   a message causes;
    /// - a kill undoes neither a confirmed acknowledgement nor a removal.
    Strict,
}

/// The first violation of each promise that the history shows to be broken.
#[must_use]
pub fn check(history: &History, level: Level) -> Vec<Violation> {
    let mut findings = violation::Findings::new(history);
    let ledger = ledger::Ledger::new(history, level, &mut findings);
    // The other checks rely on the order of messages, and would only report consequences of its violation.
    if findings.is_empty() {
        let consumers = consumers::Consumers::new(history);
        let lifetimes = lifetimes::of(&ledger, &consumers);
        reads::check(&ledger, &lifetimes, &mut findings);
        consumers.check(&ledger, &lifetimes, &mut findings);
        copies::check(&ledger, &mut findings);
        jobs::check(&ledger, &mut findings);
    }
    findings.into_violations()
}
