//! The defaults that follow the size of the machine.

use super::Options;

/// The program itself and its buffers need half of this.
pub(super) const MEMORY_LIMIT_MIN: usize = 64 << 20;

/// Bytes that the machine offers. Where they are not known, the defaults that depend on them are unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    /// Its memory, or the limit of the control group if that is lower.
    pub(crate) memory: Option<usize>,
    /// What is free on the file systems of the store, and what the store has there already.
    pub(crate) disk: Option<u64>,
    /// The budget of a process that is running. It stays when a reload takes `max_memory_store` away.
    pub(crate) budget: Option<usize>,
}

impl Options {
    /// The budget of the process. By default that is 3/4 of the machine's memory, and up to 7/8 where
    /// `max_memory_store` needs it.
    pub(crate) fn memory_limit(&self) -> Option<usize> {
        self.memory_limit.or_else(|| {
            let memory = self.machine.memory?;
            let streams = self.jetstream.as_ref().and_then(|jetstream| usize::try_from(jetstream.max_memory?).ok());
            let needed = (streams.unwrap_or(0) / 3).saturating_mul(4);
            Some(needed.clamp(memory / 4 * 3, memory / 8 * 7)).max(self.machine.budget)
        })
    }

    /// 3/4 of the budget, as nats-server takes 3/4 of `GOMEMLIMIT`.
    pub(crate) fn default_max_memory_store(&self) -> Option<i64> {
        let is_unlimited = self.jetstream.as_ref().is_some_and(|jetstream| jetstream.is_memory_unlimited);
        i64::try_from(self.memory_limit()? / 4 * 3).ok().filter(|_| !is_unlimited)
    }

    /// 3/4 of the disk, as with nats-server; but that counts only free space, and so has less after each restart.
    pub(crate) fn default_max_file_store(&self) -> Option<i64> {
        let is_unlimited = self.jetstream.as_ref().is_some_and(|jetstream| jetstream.is_storage_unlimited);
        i64::try_from(self.machine.disk? / 4 * 3).ok().filter(|_| !is_unlimited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::jetstream;

    #[test]
    fn the_default_limit_makes_room_for_memory_streams() {
        let limit = |memory_limit, max_memory| {
            let jetstream = Some(jetstream::Options { max_memory, ..jetstream::Options::default() });
            let machine = Machine { memory: Some(8000), ..Machine::default() };
            Options { memory_limit, jetstream, machine, ..Options::default() }.memory_limit()
        };
        let streams = [None, Some(10), Some(4800), Some(i64::MAX)];
        assert_eq!(streams.map(|max| limit(None, max)), [6000, 6000, 6400, 7000].map(Some));
        assert_eq!(limit(Some(100), Some(4800)), Some(100));
        assert_eq!(Options::default().memory_limit(), None);
    }
}
