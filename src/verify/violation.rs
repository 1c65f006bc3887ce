//! The promises that are checked, and the report of a broken one.

use std::collections::BTreeMap;
use std::fmt;

use super::history::{History, NEVER, OpId};

/// Restarts that a violation lists at most: the last ones.
const RESTARTS_MAX: usize = 3;

/// What a server promises; [`Promise::text`] spells each out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "`text` documents each promise")]
pub enum Promise {
    Content,
    Numbering,
    Refusal,
    Order,
    Batch,
    Kept,
    Removed,
    Selection,
    Latest,
    Listed,
    CompareAndSet,
    Delivered,
    FinalAck,
    Copied,
    OneAtATime,
    KeyOrder,
    Settled,
    Failed,
    Origin,
    Emptied,
}

impl Promise {
    /// The promise in words.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::Content => "a message is read as it was published",
            Self::Numbering => "a message has one number, and a number one message",
            Self::Refusal => "a refused message is not stored",
            Self::Order => "messages are stored in the order of their publishing",
            Self::Batch => "an atomic batch is stored whole or not at all",
            Self::Kept => "a stored message stays until something removes it",
            Self::Removed => "a removed message stays away",
            Self::Selection => "a read or a consumer brings only what was asked for",
            Self::Latest => "a get finds the latest value",
            Self::Listed => "a list has every key that exists all the while",
            Self::CompareAndSet => "a conditional publish is stored exactly if its condition holds",
            Self::Delivered => "a consumer delivers every message",
            Self::FinalAck => "a confirmed acknowledgement is final",
            Self::Copied => "a copy has every message, once and in order",
            Self::OneAtATime => "a job waits until those before it of its key are settled",
            Self::KeyOrder => "the jobs of a key keep their order",
            Self::Settled => "a job is acknowledged or becomes a dead letter",
            Self::Failed => "a dead letter was terminated or exhausted",
            Self::Origin => "a dead letter is stored once, and tells its origin",
            Self::Emptied => "a settled job leaves its queue",
        }
    }
}

/// A broken promise, with the operations that contradict each other.
#[derive(Clone, Debug)]
pub struct Violation {
    /// What was promised.
    pub promise: Promise,
    /// What happened instead.
    pub summary: String,
    /// One line for each operation involved and for restarts between them, in the order of their beginning.
    pub operations: Vec<String>,
    /// How often the history breaks this promise.
    pub count: u64,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "broken promise: {}", self.promise.text())?;
        if self.count > 1 {
            write!(f, " ({} times)", self.count)?;
        }
        write!(f, "\n  {}", self.summary)?;
        self.operations.iter().try_for_each(|line| write!(f, "\n  {line}"))
    }
}

/// Collects the first violation of each promise, and counts the others.
pub(super) struct Findings<'a> {
    history: &'a History,
    found: BTreeMap<Promise, Violation>,
}

impl<'a> Findings<'a> {
    pub(super) fn new(history: &'a History) -> Self {
        Self { history, found: BTreeMap::new() }
    }

    pub(super) fn report(&mut self, promise: Promise, ops: &[OpId], summary: fmt::Arguments<'_>) {
        let history = self.history;
        let first = || Violation { promise, summary: summary.to_string(), operations: lines(history, ops), count: 0 };
        self.found.entry(promise).or_insert_with(first).count += 1;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.found.is_empty()
    }

    pub(super) fn into_violations(self) -> Vec<Violation> {
        self.found.into_values().collect()
    }
}

fn lines(history: &History, ops: &[OpId]) -> Vec<String> {
    let begins = || ops.iter().map(|id| history.op(*id).begin);
    let restarts = history.restarts(begins().min().unwrap_or(NEVER), begins().max().unwrap_or(0));
    let mut all: Vec<OpId> = ops.iter().copied().chain(restarts.rev().take(RESTARTS_MAX)).collect();
    all.sort_by_key(|id| (history.op(*id).begin, *id));
    all.dedup();
    all.into_iter().map(|id| history.describe(id)).collect()
}
