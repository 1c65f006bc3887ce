//! Finding the next message of a consumer.

use std::sync::Arc;

use crate::base::work::WorkMeter;
use crate::storage::store::reads::cache::DecodedRun;
use crate::storage::store::reads::indexed::{Indexed, Selected};
use crate::storage::store::reads::{Fetched, Pattern, Reader, UPCOMING};
use crate::storage::store::{ConsumerKey, Wake};
use crate::storage::stream::{Block, Lookup};

/// The next messages that a consumer is going to get.
type Upcoming = smallvec::SmallVec<[u64; UPCOMING]>;

/// What a look for the next message has found.
pub(super) enum NextMessage {
    Found(Arc<DecodedRun>, u64),
    /// Nothing matches from the number on.
    Dry,
    /// It has to be read. Nothing matches up to the number: what was read for that need not stay in memory.
    Wait(u64),
    /// So far nothing was found; the slice is used up.
    Later(u64),
}

impl Reader<'_> {
    /// One message by its number.
    pub(super) fn find(&mut self, key: ConsumerKey, seq: u64) -> NextMessage {
        let Some(slot) = self.streams.slot_mut(key.stream) else { return NextMessage::Dry };
        if seq > slot.stream.last_seq()
            && seq <= slot.draft.last_seq()
            && let Some(entry) = slot.consumers.get_mut(&key.number)
            && let Some(&(pending, _)) = entry.marks.front()
        {
            // It was delivered ahead of its commit, and is due again already. It must not pass for removed.
            entry.begins_after = pending;
            return NextMessage::Wait(0);
        }
        let current = slot.consumers.get(&key.number).and_then(|entry| entry.current.clone());
        let Lookup::Found { block, .. } = slot.stream.locate(seq) else { return NextMessage::Dry };
        if let Some(run) = current.as_ref().filter(|run| run.find(seq).is_some()) {
            return NextMessage::Found(run.clone(), seq);
        }
        let listed = slot.consumers.get(&key.number).map(|entry| entry.consumer.each().take(UPCOMING));
        let upcoming: Upcoming = listed.into_iter().flatten().collect();
        let fetched = match upcoming.first() == Some(&seq) {
            true => self.fetch_first(key.stream, &upcoming, current.as_ref(), Wake::Consumer(key)),
            false => self.fetch(key.stream, seq, block.position, current.as_ref(), Wake::Consumer(key)),
        };
        match fetched {
            Fetched::Run(run) if run.find(seq).is_some() => NextMessage::Found(run, seq),
            Fetched::Run(_) | Fetched::Lost(_) => NextMessage::Dry,
            Fetched::Wait(_) => NextMessage::Wait(0),
        }
    }

    /// The first message from `from` on that a consumer wants.
    ///
    /// The stream knows subjects only in part. It names a message that matches, or a block of messages in which one may.
    /// From there on the index of the segment says which do. Without one, the block is read run by run.
    pub(super) fn search(&mut self, key: ConsumerKey, from: u64, budget: &mut u32) -> NextMessage {
        let (mut seq, meter) = (from, WorkMeter::start());
        // The end of the block that the subjects have named last, and the work since then.
        let (mut named_upto, mut in_block) = (0, meter);
        loop {
            match self.next_selected(key, &mut seq, budget) {
                Some(next) => return next,
                None if *budget == 0 || meter.is_step_done() && seq > from.max(named_upto) => {
                    return NextMessage::Later(seq - 1);
                }
                None => {}
            }
            let Some(slot) = self.streams.slot(key.stream) else { return NextMessage::Dry };
            let Some(entry) = slot.consumers.get(&key.number) else { return NextMessage::Dry };
            let filters = &entry.consumer.config().filters;
            let lookup = if filters.is_empty() {
                slot.stream.next(seq)
            } else if seq <= named_upto {
                slot.stream.next_block(seq)
            } else {
                let lookups = filters.iter().map(|filter| match meter.is_step_done() {
                    true => slot.stream.next_block(seq),
                    false => slot.stream.next_match(filter.as_bytes(), seq),
                });
                let lookup = lookups.min_by_key(first_of).unwrap_or(Lookup::None);
                if let Lookup::Read(block) = lookup {
                    (named_upto, in_block) = (block.upto, WorkMeter::start());
                }
                lookup
            };
            let (block, any) = match lookup {
                Lookup::None => return NextMessage::Dry,
                Lookup::Found { block, .. } => (block, true),
                // From its first message that is there.
                Lookup::Read(Block { from, upto, .. }) => match slot.stream.next(from) {
                    Lookup::Found { seq: first, block } if first <= upto => (Block { upto, ..block }, false),
                    // All of the block was removed.
                    _ => {
                        seq = upto + 1;
                        continue;
                    }
                },
            };
            // The run of the last message usually holds the next one too: then nothing is looked up.
            let current = entry.current.clone().filter(|run| run.first_seq <= block.from && run.last_seq >= block.from);
            let run = match current {
                Some(run) => run,
                None => {
                    let near = entry.current.clone();
                    let is_chosen = any && !filters.is_empty();
                    let pattern = if is_chosen { Pattern::of_step(block.from - seq) } else { Pattern::InOrder };
                    match if any { Indexed::Unknown } else { self.select_for(key, &block) } {
                        Indexed::Known(selected) => {
                            self.streams.keep_selected(key, Some(selected));
                            seq = block.from;
                            continue;
                        }
                        Indexed::Wait => return NextMessage::Wait(seq - 1),
                        Indexed::Unknown => {}
                    }
                    let waiter = Wake::Consumer(key);
                    match self.fetch_as(pattern, key.stream, block.from, block.position, near.as_ref(), waiter) {
                        Fetched::Run(run) => run,
                        Fetched::Wait(_) => return NextMessage::Wait(seq - 1),
                        // Damaged messages are passed by, as if they had been removed.
                        Fetched::Lost(upto) => {
                            seq = upto.unwrap_or(block.upto.max(block.from)).max(seq) + 1;
                            continue;
                        }
                    }
                }
            };
            let Some(slot) = self.streams.slot(key.stream) else { return NextMessage::Dry };
            let Some(entry) = slot.consumers.get(&key.number) else { return NextMessage::Dry };
            let wanted = |subject: &[u8]| any && entry.consumer.config().filters.is_empty() || entry.wants(subject);
            // The run may reach beyond the block. What cleaning has moved of the stream lies elsewhere, and the index
            // says where: only numbers within the block count.
            let upto = block.upto.min(run.last_seq);
            for index in run.index_of(block.from).. {
                let Some((message, _)) = run.get(index).filter(|(message, _)| message.seq <= upto) else { break };
                if slot.stream.is_live(message.seq) && wanted(message.subject) {
                    let seq = message.seq;
                    return NextMessage::Found(run, seq);
                }
                entry.count_look(message.subject);
                if in_block.is_step_done() {
                    return NextMessage::Later(message.seq);
                }
            }
            // A run without any match costs as much as a delivery.
            seq = upto.max(block.from) + 1;
            *budget = budget.saturating_sub(1);
            if *budget == 0 {
                return NextMessage::Later(seq - 1);
            }
        }
    }

    /// The first message from `seq` on among those that an index has named for a consumer. Without one, `seq` moves past
    /// all that the index has spoken of.
    fn next_selected(&mut self, key: ConsumerKey, seq: &mut u64, budget: &mut u32) -> Option<NextMessage> {
        loop {
            let slot = self.streams.slot_mut(key.stream)?;
            let entry = slot.consumers.get_mut(&key.number)?;
            entry.selected.take_if(|selected| !selected.span.contains(seq));
            let selected = entry.selected.as_ref()?;
            let mut wanted = selected.live(&slot.stream, *seq..=u64::MAX);
            let Some(next) = wanted.next() else {
                (*seq, *budget) = (selected.span.end() + 1, budget.saturating_sub(1));
                continue;
            };
            let near = entry.current.clone();
            if let Some(run) = near.as_ref().filter(|run| run.find(next).is_some()) {
                return Some(NextMessage::Found(run.clone(), next));
            }
            let upcoming: Upcoming = [next].into_iter().chain(wanted).take(UPCOMING).collect();
            match self.fetch_first(key.stream, &upcoming, near.as_ref(), Wake::Consumer(key)) {
                Fetched::Run(run) if run.find(next).is_some() => return Some(NextMessage::Found(run, next)),
                Fetched::Wait(_) => return Some(NextMessage::Wait(next - 1)),
                // Damaged messages are passed by, as if they had been removed.
                Fetched::Lost(Some(upto)) => *seq = upto.max(next) + 1,
                Fetched::Run(_) | Fetched::Lost(None) => *seq = next + 1,
            }
        }
    }

    /// What the filters of a consumer select from the first message of a block on, which lives.
    pub(super) fn select_for(&mut self, key: ConsumerKey, block: &Block) -> Indexed<Selected> {
        if !self.by_index().may_select(block) {
            return Indexed::Unknown;
        }
        let filters = self.streams.consumer(key).into_iter().flat_map(|consumer| &consumer.config().filters);
        let filters = filters.map(|filter| filter.as_bytes().into()).collect();
        self.by_index().select(key.stream, filters, block.from, Wake::Consumer(key))
    }
}

fn first_of(lookup: &Lookup) -> u64 {
    match lookup {
        Lookup::None => u64::MAX,
        Lookup::Found { seq, .. } => *seq,
        Lookup::Read(block) => block.from,
    }
}
