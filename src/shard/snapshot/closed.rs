//! The records of a shard's closed connections.

use std::collections::VecDeque;

use super::{ConnSnapshot, SubSnapshot};

/// Memory for their subscriptions. Beyond it the oldest records keep only the number.
const LISTS_BYTES_MAX: usize = 1 << 20;

/// Oldest first.
#[derive(Debug, Default)]
pub(in crate::shard) struct ClosedRecords {
    records: VecDeque<ConnSnapshot>,
    /// The subscriptions of as many of the newest records. Apart, since few requests want them copied.
    lists: VecDeque<Vec<SubSnapshot>>,
    lists_bytes: usize,
}

impl ClosedRecords {
    pub(in crate::shard) fn push(&mut self, mut record: ConnSnapshot, count_max: usize) {
        if self.records.len() >= count_max {
            self.records.pop_front();
        }
        let list = std::mem::take(&mut record.subscriptions);
        self.records.push_back(record);
        self.lists_bytes += bytes_of(&list);
        self.lists.push_back(list);
        while (self.lists.len() > self.records.len() || self.lists_bytes > LISTS_BYTES_MAX)
            && let Some(oldest) = self.lists.pop_front()
        {
            self.lists_bytes -= bytes_of(&oldest);
        }
    }

    /// Each record with the subscriptions that are kept of it.
    pub(super) fn newest_first(&self) -> impl Iterator<Item = (&ConnSnapshot, &[SubSnapshot])> {
        let lists = self.lists.iter().rev().map(Vec::as_slice).chain(std::iter::repeat(&[][..]));
        self.records.iter().rev().zip(lists)
    }
}

fn bytes_of(list: &[SubSnapshot]) -> usize {
    let texts = list.iter().map(|sub| sub.subject.len() + sub.sid.len() + sub.queue.as_ref().map_or(0, String::len));
    size_of_val(list) + texts.sum::<usize>()
}
