//! Comparisons of the stream with the model.

use super::*;

impl World {
    /// Settles, and compares the numbers that are decided.
    pub(super) fn check_state(&mut self) {
        self.settle();
        let (draft, model) = (&self.draft, &self.model);
        assert!(draft.is_settled());
        let numbers = (draft.first_seq(), draft.last_seq(), draft.messages(), draft.bytes(), draft.last_time());
        assert_eq!(numbers, (model.first(), model.last, model.messages.len() as u64, model.bytes(), model.last_time));
    }

    /// Whatever has been decided since, the stream has the messages of the last commit, and so has the second copy.
    pub(super) fn check_committed(&self) {
        let stream = &self.stream;
        if stream.config.is_memory() {
            return;
        }
        if let Some(model) = &self.committed {
            let live = (stream.first..=stream.last).filter(|seq| stream.is_live(*seq));
            assert_eq!(live.collect::<Vec<_>>(), model.messages.keys().copied().collect::<Vec<_>>());
        }
        if self.unreadable.is_none() {
            assert_eq!(self.follower.facts(), stream.facts());
        }
    }

    /// Compares everything that can be asked with what is committed.
    pub(in crate::storage::stream::tests) fn check(&mut self) {
        self.check_state();
        self.check_committed();
        let stream = &self.stream;
        let Some(model) = (if stream.config.is_memory() { Some(&self.model) } else { self.committed.as_ref() }) else {
            return;
        };
        // The time of a first message that is about to go is not read.
        let first_time = stream.first_time.or(model.state().first_time.filter(|_| !self.draft.pending().is_none()));
        let State { messages, bytes, last_seq, last_time, subjects, .. } = model.state();
        assert_eq!(
            (stream.messages, stream.bytes, stream.last, stream.last_time),
            (messages, bytes, last_seq, last_time)
        );
        assert_eq!((stream.subjects.len(), first_time), (subjects, model.state().first_time));
        assert!(stream.state().is_none_or(|state| state == model.state()));
        assert_eq!(self.draft.committed_state(stream).map(|state| State { first_time, ..state }), Some(model.state()));
        let visible = stream.last_seq();
        for seq in model.first().saturating_sub(2)..=model.last + 2 {
            let is_live = model.messages.contains_key(&seq);
            assert_eq!(stream.is_live(seq), is_live, "{seq}");
            let (next, prev) = (
                model.messages.range(seq..=visible.max(seq)).next(),
                model.messages.range(..=seq.min(visible)).next_back(),
            );
            let next = next.filter(|(seq, _)| **seq <= visible);
            assert_eq!(self.resolve(stream.next(seq)), next.map(|(seq, _)| *seq), "after {seq}");
            assert_eq!(self.resolve(stream.prev(seq)), prev.map(|(seq, _)| *seq), "before {seq}");
            assert_eq!(self.resolve(stream.locate(seq)), is_live.then_some(seq));
        }
        let times: BTreeSet<Time> = model.messages.values().flat_map(|stored| [stored.time, stored.time + 1]).collect();
        for time in times.into_iter().chain([0, self.now + 1]) {
            let expected =
                model.messages.range(..=visible).find(|(_, stored)| stored.time >= time).map(|(seq, _)| *seq);
            assert_eq!(self.find_time(time), expected, "at {time}");
        }
        for filter in FILTERS.map(str::as_bytes) {
            let all: Vec<u64> = model.matching(filter).filter(|seq| *seq <= visible).collect();
            assert_eq!(stream.count_matching(filter, 0), stream.owed.is_empty().then_some(all.len() as u64));
            if let Some((middle, count)) =
                all.get(all.len() / 2).and_then(|seq| Some((seq, stream.count_matching(filter, *seq)?)))
            {
                assert_eq!(count as usize, all.len() - all.len() / 2, "from {middle}");
            }
            let mut from = 0;
            for expected in all.iter().copied().map(Some).chain([None]) {
                let found = self.find_next(filter, from);
                assert_eq!(found, expected, "{} from {from}", String::from_utf8_lossy(filter));
                from = found.map_or(from, |seq| seq + 1);
            }
            let mut upto = u64::MAX;
            for expected in all.iter().rev().copied().map(Some).chain([None]) {
                let found = self.find_prev(filter, upto);
                assert_eq!(found, expected, "{} up to {upto}", String::from_utf8_lossy(filter));
                upto = found.map_or(upto, |seq| seq - 1);
            }
            let mut seen = BTreeMap::new();
            let is_known = stream.subjects(filter, |subject, count, last| {
                seen.insert(subject.to_vec(), (count, last));
                true
            });
            let mut expected: BTreeMap<Vec<u8>, (u64, u64)> = BTreeMap::new();
            for seq in model.matching(filter) {
                let entry = expected.entry(model.messages[&seq].subject.clone()).or_default();
                *entry = (entry.0 + 1, seq);
            }
            assert!(is_known.is_some() && seen == expected || !stream.is_settled(), "{seen:?}, not {expected:?}");
        }
        assert!(self.log.removed.iter().all(|seq| !model.messages.contains_key(seq)), "consumers were told the truth");
        if model.config.is_memory() {
            assert_eq!(self.log.memory.keys().collect::<Vec<_>>(), model.messages.keys().collect::<Vec<_>>());
        }
        for (segment, (bytes, dead)) in &self.log.segments {
            let occupied: u64 = stream.occupied().filter(|(at, _)| at == segment).map(|(_, bytes)| bytes).sum();
            assert_eq!(bytes - dead, occupied, "{segment:?}");
        }
    }

    /// What is found must be where the stream says.
    fn resolve(&self, lookup: Lookup) -> Option<u64> {
        match lookup {
            Lookup::Found { seq, block } => {
                let found = self.read(&block);
                assert_eq!(found.len(), 1, "{seq} at {block:?}");
                let model = self.committed.as_ref().filter(|_| block.position.is_some()).unwrap_or(&self.model);
                assert_eq!(found[0].stored, model.messages[&seq]);
                Some(seq)
            }
            Lookup::None => None,
            Lookup::Read(block) => panic!("nothing to read for: {block:?}"),
        }
    }

    fn find_time(&self, time: Time) -> Option<u64> {
        match self.stream.locate_time(time) {
            Lookup::Read(block) => {
                let mut found = self.read(&block).into_iter().filter(|record| self.stream.is_live(record.seq));
                match found.find(|record| record.stored.time >= time) {
                    Some(record) => Some(record.seq),
                    None => self.resolve(self.stream.next(block.upto + 1)),
                }
            }
            lookup => self.resolve(lookup),
        }
    }

    fn find_next(&self, filter: &[u8], mut from: u64) -> Option<u64> {
        loop {
            match self.stream.next_match(filter, from) {
                Lookup::Read(block) => {
                    assert!(block.from >= from && block.upto <= self.stream.last_seq());
                    if let Some(seq) = self.matching_in(filter, &block).next() {
                        return Some(seq);
                    }
                    from = block.upto + 1;
                }
                lookup => return self.resolve(lookup),
            }
        }
    }

    fn find_prev(&self, filter: &[u8], mut upto: u64) -> Option<u64> {
        loop {
            match self.stream.prev_match(filter, upto) {
                Lookup::Read(block) => {
                    assert!(block.upto <= upto);
                    if let Some(seq) = self.matching_in(filter, &block).last() {
                        return Some(seq);
                    }
                    upto = block.from - 1;
                }
                lookup => return self.resolve(lookup),
            }
        }
    }

    fn matching_in<'a>(&'a self, filter: &'a [u8], block: &Block) -> impl Iterator<Item = u64> + 'a {
        let visible = self.read(block).into_iter().filter(|record| self.stream.is_live(record.seq));
        visible.filter(|record| crate::base::subject::matches(filter, &record.stored.subject)).map(|record| record.seq)
    }
}
