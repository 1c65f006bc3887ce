//! Finding out how many bytes damage has taken.
//!
//! The size of a lost message is not known, and as long as it counts, the limit on bytes would remove sound messages in
//! its place. So the stream is read once: what the remaining messages do not explain of its bytes is written off.

use super::*;
use crate::storage::stream::learning::Reading;

/// A pass over the messages that the stream had when the loss was met.
#[derive(Debug)]
pub(super) struct Recount {
    /// The numbers that are still to be read.
    unread: RangeInclusive<u64>,
    /// Bytes of the lost messages, and of those in `unread`.
    pub(super) unexplained: u64,
}

impl Recount {
    /// A message has been read, or has left the stream with its size known.
    #[inline]
    pub(super) fn explain(&mut self, seq: u64, size: u32) {
        if self.unread.contains(&seq) {
            self.unexplained = self.unexplained.saturating_sub(size.into());
        }
    }
}

impl Decider<'_> {
    /// Sees to it that the bytes of the lost messages of a range are written off.
    pub(super) fn recount_for(&mut self, lost: &RangeInclusive<u64>) {
        let Draft { recount, last, bytes, .. } = self.draft;
        let is_unread =
            |recount: &Recount| recount.unread.contains(lost.start()) && recount.unread.contains(lost.end());
        if !recount.as_deref().is_some_and(is_unread) {
            *recount = Some(Box::new(Recount { unread: 1..=*last, unexplained: *bytes }));
        }
    }

    /// The part of the stream that the recount has to read, from its first message on.
    pub(super) fn uncounted(&self) -> Option<RangeInclusive<u64>> {
        let unread = &self.draft.recount.as_ref()?.unread;
        let live = self.next_live(*unread.start());
        let first = self.draft.owed.next_present(*unread.start()).map_or(live, |owed| owed.min(live));
        Some(first..=*unread.end()).filter(|rest| !rest.is_empty())
    }

    /// Counts the messages of a block, if it is the next one.
    pub(super) fn count(&mut self, reading: &Reading) {
        let Block { from, upto, .. } = reading.block;
        if !self.uncounted().is_some_and(|rest| (from..=upto).contains(rest.start())) {
            return;
        }
        let mut recount = self.draft.recount.take().expect("it has something to read");
        for known in reading.found.iter().filter(|known| self.is_live(known.seq) || self.draft.owed.contains(known.seq))
        {
            recount.explain(known.seq, known.size);
        }
        recount.unread = upto + 1..=*recount.unread.end();
        self.draft.recount = Some(recount);
    }

    /// Ends a recount that has read everything.
    pub(super) fn write_off(&mut self) {
        if self.draft.recount.is_some()
            && self.uncounted().is_none()
            && let Some(recount) = self.draft.recount.take()
        {
            self.draft.bytes -= recount.unexplained;
            self.draft.queue.push(&Change::WriteOff { bytes: recount.unexplained });
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::storage::log::Detail;
    use crate::storage::log::index::Sizes as RecordSizes;
    use crate::storage::stream::tests::Nobody;

    /// Enough for several blocks beyond the oldest messages, whose sizes the stream knows.
    const MESSAGES: u64 = 5000;
    const BYTES_MAX: u64 = 2 << 20;

    /// A stream whose reads do not find the messages in `lost`.
    struct Damaged {
        stream: Stream,
        draft: Draft,
        /// Subject, bytes of payload and counted size of each message.
        messages: BTreeMap<u64, (String, u32, u64)>,
        lost: Vec<RangeInclusive<u64>>,
    }

    impl Damaged {
        fn is_lost(&self, seq: u64) -> bool {
            self.lost.iter().any(|range| range.contains(&seq))
        }

        fn publish(&mut self, subject: String, bytes: usize) {
            let message = Inbound { subject: subject.as_bytes(), payload: &vec![0; bytes], ..Inbound::default() };
            let seq = self.draft.on(&self.stream).admit(&Clock::at(1), &message, &mut Nobody).unwrap().seq;
            let size = self.stream.config.accounting.size(&Parts::of(&message.record(seq, 1)));
            self.draft.commit(&mut self.stream, None, &mut Nobody);
            self.messages.insert(seq, (subject, bytes as u32, size.into()));
        }

        /// Settles with one read at most. Returns whether nothing is left to do.
        fn step(&mut self) -> bool {
            let settled = self.draft.settle(&mut self.stream, &Clock::at(1), &mut Nobody);
            if let Settled::Needs(block) = settled {
                let readable = self.messages.range(block.from..=block.upto).filter(|(seq, _)| !self.is_lost(**seq));
                let details = readable.map(|(seq, (subject, payload_bytes, _))| Detail {
                    seq: *seq,
                    time: 1,
                    subject: subject.as_bytes(),
                    sizes: RecordSizes { reply: 0, headers: 0, payload: *payload_bytes, record: 0 },
                });
                let details = details.collect::<Vec<_>>();
                self.draft.supply(&mut self.stream, &Clock::at(1), details, &mut Nobody);
            }
            self.draft.commit(&mut self.stream, None, &mut Nobody);
            matches!(settled, Settled::Done)
        }

        fn restart(&mut self) {
            let mut bytes = Vec::new();
            self.stream.snapshot(&mut bytes);
            self.stream = Stream::restore_whole(&bytes, self.stream.stream_id).unwrap();
            self.draft = Draft::new(&self.stream);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn lost_messages_cost_no_sound_one_its_place(
            lost in prop::collection::vec((1100..4800_u64, 0..100_u64), 1..4),
            max_per_subject in prop::option::of(Just(1)),
            steps in prop::collection::vec((0..600_u64, any::<bool>()), 8),
        ) {
            let (durability, max_bytes) = (Durability::Memory, Some(BYTES_MAX));
            let config = Config { durability, max_bytes, max_per_subject, ..Config::default() };
            let stream = Stream::new(config, StreamId::new(1).unwrap());
            let lost = Vec::from_iter(lost.into_iter().map(|(first, more)| first..=first + more));
            let mut world = Damaged { draft: Draft::new(&stream), stream, messages: BTreeMap::new(), lost };
            for seq in 1..=MESSAGES {
                world.publish(seq.to_string(), if world.is_lost(seq) { 5000 } else { 20 });
            }
            // Its size has to be read, and that meets the damage.
            world.draft.on(&world.stream).remove(*world.lost[0].start(), &mut Nobody).unwrap();
            world.draft.commit(&mut world.stream, None, &mut Nobody);
            world.step();
            prop_assert!(world.stream.lost() > 0);

            let mut subjects = (1..=MESSAGES).rev();
            for (publishes, restarts) in steps {
                subjects.by_ref().take(publishes as usize).for_each(|seq| world.publish(seq.to_string(), 700));
                if restarts {
                    world.restart();
                }
                world.step();
            }
            while !world.step() {}

            let (first, bytes) = (world.stream.first, world.stream.bytes);
            let living = world.messages.iter().filter(|(seq, _)| world.stream.is_live(**seq));
            prop_assert_eq!(bytes, living.map(|(_, (.., size))| size).sum::<u64>());
            prop_assert!(bytes <= BYTES_MAX);
            prop_assert!(first == 1 || max_per_subject.is_some() || bytes > BYTES_MAX - 5100, "{bytes} from {first}");
            world.restart();
            prop_assert!(world.step(), "a stream is read only once");
        }
    }
}
