//! Logs, and sets of servers.

/// Most servers, and most entries of a log.
pub const SERVERS_MAX: usize = 5;
pub const ENTRIES_MAX: usize = 6;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Set(u8);

impl Set {
    pub fn first(count: usize) -> Self {
        Self((1 << count) - 1)
    }

    pub fn has(self, server: usize) -> bool {
        self.0 >> server & 1 == 1
    }

    pub fn with(self, server: usize) -> Self {
        Self(self.0 | 1 << server)
    }

    pub fn without(self, server: usize) -> Self {
        Self(self.0 & !(1 << server))
    }

    pub fn iter(self) -> impl Iterator<Item = usize> {
        (0..SERVERS_MAX).filter(move |server| self.has(*server))
    }

    pub fn is_majority(self, counts: impl Fn(usize) -> bool) -> bool {
        2 * self.iter().filter(|server| counts(*server)).count() > self.iter().count()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Members {
    /// 0 where a replica knows none.
    pub version: u8,
    pub voters: Set,
    /// With the learners.
    pub all: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Entry {
    pub term: u8,
    /// Which of the run's leaders has made it. Servers do not look at this: it shows when a term was led twice.
    pub election: u8,
    pub members: Option<Members>,
}

/// Term and index of the last entry of a log. The greater is the better log.
pub type End = (u8, u8);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Log {
    entries: [Entry; ENTRIES_MAX],
    len: u8,
}

impl Log {
    pub fn push(&mut self, entry: Entry) {
        self.entries[usize::from(self.len)] = entry;
        self.len += 1;
    }

    pub fn prefix(mut self, len: usize) -> Self {
        self.entries[len..].fill(Entry::default());
        Self { len: len as u8, ..self }
    }

    pub fn end(&self) -> End {
        (self.last().map_or(0, |entry| entry.term), self.len)
    }

    /// Those of its entries, the latest first.
    pub fn members(&self) -> impl Iterator<Item = Members> {
        self.iter().rev().filter_map(|entry| entry.members)
    }

    /// How many entries Raft takes for the same in both logs.
    pub fn shared_with(&self, other: &Self) -> usize {
        self.iter().zip(other.iter()).rposition(|(own, other)| own.term == other.term).map_or(0, |at| at + 1)
    }
}

impl std::ops::Deref for Log {
    type Target = [Entry];

    fn deref(&self) -> &[Entry] {
        &self.entries[..self.len.into()]
    }
}
