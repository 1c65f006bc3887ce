//! The messages of a stream that lives in memory.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::reads::cache::DecodedRun;

/// Numbers of a group: few, as a group stays until its last message goes.
const GROUP: u64 = 32;
/// What a message takes beside its run and its texts, about: two allocations, and its places here and in the index.
const OVERHEAD_BYTES: usize = 80;

/// Messages by number, in groups of neighbours, so that appending one seldom touches the tree.
#[derive(Debug, Default)]
pub(super) struct MemoryMessages {
    groups: BTreeMap<u64, Box<Group>>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Group {
    messages: [Option<Arc<DecodedRun>>; GROUP as usize],
    count: u32,
}

impl MemoryMessages {
    /// Returns the bytes that the message takes.
    pub(super) fn insert(&mut self, seq: u64, message: DecodedRun) -> usize {
        let bytes = footprint(&message);
        self.bytes += bytes;
        let message = Some(Arc::new(message));
        let number = seq / GROUP;
        let group = match self.groups.last_entry() {
            Some(last) if *last.key() == number => last.into_mut(),
            _ => self.groups.entry(number).or_default(),
        };
        let before = std::mem::replace(&mut group.messages[(seq % GROUP) as usize], message);
        debug_assert!(before.is_none(), "a number is given once");
        group.count += 1;
        bytes
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The first message from `seq` on.
    pub(super) fn first_from(&self, seq: u64) -> Option<&Arc<DecodedRun>> {
        let place = |number: u64| if number == seq / GROUP { (seq % GROUP) as usize } else { 0 };
        let mut groups = self.groups.range(seq / GROUP..);
        groups.find_map(|(number, group)| group.messages[place(*number)..].iter().flatten().next())
    }

    /// Returns the bytes that are freed.
    pub(super) fn remove(&mut self, seqs: RangeInclusive<u64>) -> usize {
        let before = self.bytes;
        let (first, last) = seqs.into_inner();
        let mut from = first;
        while let Some((&number, group)) = self.groups.range_mut(from / GROUP..=last / GROUP).next() {
            let (begin, end) = (first.max(number * GROUP), last.min(number * GROUP + GROUP - 1));
            for seq in begin..=end {
                if let Some(message) = group.messages[(seq % GROUP) as usize].take() {
                    group.count -= 1;
                    self.bytes -= footprint(&message);
                }
            }
            if group.count == 0 {
                self.groups.remove(&number);
            }
            from = (number + 1) * GROUP;
            if from > last {
                break;
            }
        }
        before - self.bytes
    }
}

fn footprint(message: &DecodedRun) -> usize {
    let texts =
        message.get(0).map(|(one, _)| one.subject.len() + one.reply.len() + one.headers.len() + one.payload.len());
    texts.unwrap_or(0) + size_of::<DecodedRun>() + OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::log::Message;

    #[test]
    fn messages_are_found_until_they_go() {
        let mut memory = MemoryMessages::default();
        let numbers = [1, 2, 31, 32, 33, 64, 200, 1000];
        for seq in numbers {
            memory.insert(seq, DecodedRun::in_memory(&Message { seq, ..Message::default() }));
        }
        let all = |memory: &MemoryMessages| {
            let mut found = Vec::new();
            while let Some(next) = memory.first_from(found.last().map_or(0, |last| last + 1)) {
                found.push(next.first_seq);
            }
            found
        };
        assert_eq!(all(&memory), numbers);
        memory.remove(2..=2);
        memory.remove(32..=64);
        assert_eq!(all(&memory), [1, 31, 200, 1000]);
        memory.remove(0..=u64::MAX - GROUP);
        assert!(all(&memory).is_empty() && memory.groups.is_empty() && memory.bytes() == 0);
    }
}
