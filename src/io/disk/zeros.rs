//! Writes zeros, with one request in flight for each file system.
//!
//! Logs tend to need new files at the same time. If all wrote zeros at once, each commit would queue behind a request of every log.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use crate::storage::log::aligned::AlignedBuf;

/// Written at once in the background: short, so that commits get their turn between.
pub(super) const FILL_BYTES: usize = 256 << 10;

/// By device.
static QUEUES: Mutex<BTreeMap<u64, Arc<Queue>>> = Mutex::new(BTreeMap::new());

/// Serves threads in the order in which they have come. Under a plain mutex, a log that erases many files could keep another from
/// getting its next one.
#[derive(Debug, Default)]
struct Queue {
    /// How many have come, and how many of them are done.
    counts: Mutex<(u64, u64)>,
    next: Condvar,
}

impl Queue {
    fn in_turn<T>(&self, work: impl FnOnce() -> T) -> T {
        let lock = || self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let mut counts = lock();
        let ticket = counts.0;
        counts.0 += 1;
        drop(self.next.wait_while(counts, |(_, done)| *done < ticket));
        let outcome = work();
        lock().1 += 1;
        self.next.notify_all();
        outcome
    }
}

/// Overwrites the first `bytes` of a file.
pub(super) fn write_zeros(file: &File, bytes: u64) -> io::Result<()> {
    let (device, zeros) = (file.metadata()?.dev(), AlignedBuf::zeroed(FILL_BYTES));
    let queue = Arc::clone(QUEUES.lock().unwrap_or_else(PoisonError::into_inner).entry(device).or_default());
    let write = |offset: u64| file.write_all_at(&zeros[..FILL_BYTES.min((bytes - offset) as usize)], offset);
    (0..bytes).step_by(FILL_BYTES).try_for_each(|offset| queue.in_turn(|| write(offset)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_that_comes_back_at_once_waits_for_those_that_have_come_meanwhile() {
        let (queue, order) = (&Queue::default(), &Mutex::new(Vec::new()));
        let note = |name| order.lock().unwrap().push(name);
        std::thread::scope(|scope| {
            queue.in_turn(|| {
                scope.spawn(move || queue.in_turn(|| note("other")));
                while queue.counts.lock().unwrap().0 < 2 {
                    std::thread::yield_now();
                }
                note("first");
            });
            queue.in_turn(|| note("again"));
        });
        assert_eq!(*order.lock().unwrap(), ["first", "other", "again"]);
    }
}
