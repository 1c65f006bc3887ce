//! What becomes of batches: flushes, checkpoints, cleaning, and crashes.

use super::*;
use crate::storage::log::{Durable, Kind, PlacedRun};

impl World {
    /// The end of a turn: the batch goes to the disk.
    pub(in crate::storage::stream::tests) fn close_batch(&mut self) {
        self.settle();
        if self.log.open.is_empty() {
            return;
        }
        let batch = std::mem::take(&mut self.log.open);
        let messages = batch.messages.len() + batch.moved.iter().map(|run| run.records.len()).sum::<usize>();
        let blocks = 1 + messages as u32 / 20;
        if self.position.offset() + blocks * 4096 > SEGMENT_BYTES {
            self.position = Position::new(SegmentNo(self.position.segment().0 + 1), 4096);
        }
        let written = Written {
            no: self.log.open_no,
            position: self.position,
            batch,
            model: self.model.clone(),
            ends_turn: true,
        };
        self.position = Position::new(self.position.segment(), self.position.offset() + blocks * 4096);
        self.in_flight.push(written);
        self.log.open_no += 1;
    }

    pub(super) fn flush(&mut self) {
        if self.in_flight.is_empty() {
            self.close_batch();
        }
        if !self.in_flight.is_empty() {
            self.flush_one();
        }
    }

    pub(super) fn flush_one(&mut self) {
        if self.in_flight.is_empty() {
            // What is waited for may lie in the open batch. Closing it settles, so do without.
            assert!(!self.log.open.is_empty(), "waits for a flush, and there is nothing to flush");
            let batch = std::mem::take(&mut self.log.open);
            if self.position.offset() + 2 * 4096 > SEGMENT_BYTES {
                self.position = Position::new(SegmentNo(self.position.segment().0 + 1), 4096);
            }
            self.in_flight.push(Written {
                no: self.log.open_no,
                position: self.position,
                batch,
                model: self.model.clone(),
                ends_turn: false,
            });
            self.position = Position::new(self.position.segment(), self.position.offset() + 2 * 4096);
            self.log.open_no += 1;
        }
        let written = self.in_flight.remove(0);
        self.flushed = written.no;
        self.draft.commit(&mut self.stream, Some(&Durable::of_nth(written.no)), &mut self.log);
        replay(&mut self.follower, &written);
        self.committed = written.ends_turn.then(|| written.model.clone());
        for run in runs(&written) {
            let segment = self.log.segments.entry(written.position.segment()).or_default();
            segment.0 += u64::from(run.content_bytes);
            self.stream.placed(&run, &mut self.log);
        }
        if let Some((_, floor)) = &written.batch.snapshot {
            self.checkpoints.push((written.no, *floor));
        }
        self.disk.push(written);
        self.recycle();
    }

    pub(in crate::storage::stream::tests) fn flush_all(&mut self) {
        self.close_batch();
        while !self.in_flight.is_empty() {
            self.flush_one();
        }
    }

    pub(super) fn checkpoint(&mut self) {
        if self.log.open.snapshot.is_some() || self.model.config.is_memory() {
            return;
        }
        let mut bytes = Vec::new();
        self.stream.snapshot(&mut bytes);
        let floor = self.in_flight.first().map_or(self.log.open_no, |written| written.no);
        self.log.open.snapshot = Some((bytes, floor));
    }

    /// The first batch that nothing needs to be kept from: that of the older checkpoint, with what was in flight then.
    fn kept_from(&self) -> u64 {
        match self.checkpoints.len() {
            0 | 1 => 0,
            count => self.checkpoints[count - 2].1,
        }
    }

    /// Segments before the older checkpoint in which nothing is needed any more go.
    fn recycle(&mut self) {
        let (kept_from, current) = (self.kept_from(), self.position.segment());
        let all_flushed = self.in_flight.is_empty() && self.log.open.is_empty();
        let segments: BTreeSet<SegmentNo> = self.disk.iter().map(|written| written.position.segment()).collect();
        for segment in segments.into_iter().filter(|segment| *segment != current) {
            let batches = || self.disk.iter().filter(|written| written.position.segment() == segment);
            let (bytes, dead) = self.log.segments.get(&segment).copied().unwrap_or((0, 0));
            if bytes == dead && all_flushed && batches().all(|written| written.no < kept_from) {
                self.disk.retain(|written| written.position.segment() != segment);
                self.log.segments.remove(&segment);
            }
        }
    }

    /// Writes what is needed of a segment again.
    pub(super) fn clean(&mut self, nth: usize, cut: usize) {
        let current = self.position.segment();
        let segments: Vec<SegmentNo> =
            self.log.segments.keys().copied().filter(|segment| *segment != current).collect();
        let Some(segment) = segments.get(nth % segments.len().max(1)).copied() else { return };
        let is_moving = |batch: &Batch| !batch.moved.is_empty();
        if is_moving(&self.log.open) || self.in_flight.iter().any(|written| is_moving(&written.batch)) {
            return;
        }
        let mut live: BTreeMap<u64, (Position, Record)> = BTreeMap::new();
        for written in self.disk.iter().filter(|written| written.position.segment() == segment) {
            let original = written.batch.messages.iter().map(|record| (written.position, record));
            let moved = written.batch.moved.iter();
            let moved = moved.flat_map(|run| run.records.iter().map(|record| (run.moved_from.unwrap(), record)));
            for (birth, record) in original.chain(moved) {
                // Only if this is where the stream has it.
                let place =
                    self.stream.places.index.stretch(record.seq).map(|stretch| stretch.entry.position.segment());
                if self.stream.is_needed(record.seq) && place == Some(segment) {
                    live.insert(record.seq, (birth, record.clone()));
                }
            }
        }
        let mut runs: Vec<Run> = Vec::new();
        for (birth, record) in live.into_values() {
            match runs.last_mut() {
                Some(run) if run.moved_from == Some(birth) && run.records.len() < cut * 3 => run.records.push(record),
                _ => runs.push(Run {
                    first_live: self.stream.first_seq(),
                    records: vec![record],
                    moved_from: Some(birth),
                }),
            }
        }

        self.log.open.moved = runs;
    }

    /// What is not flushed is lost, but for `keep` batches that have reached the disk all the same.
    pub(in crate::storage::stream::tests) fn crash(&mut self, keep: usize, older: bool) {
        if self.model.config.is_memory() {
            return;
        }
        self.log.is_full = false;
        let kept: Vec<Written> = self.in_flight.drain(..).take(keep).collect();
        for written in &kept {
            replay(&mut self.follower, written);
            let bytes: u64 = runs(written).iter().map(|run| u64::from(run.content_bytes)).sum();
            self.log.segments.entry(written.position.segment()).or_default().0 += bytes;
            if let Some((_, floor)) = &written.batch.snapshot {
                self.checkpoints.push((written.no, *floor));
            }
        }
        self.disk.extend(kept);
        if older && self.checkpoints.len() > 1 {
            // The latest is damaged. Then there is only one until the next.
            self.checkpoints.pop();
            self.checkpoints.drain(..self.checkpoints.len() - 1);
        }
        let checkpoint = self.checkpoints.last().copied();
        let snapshot = checkpoint.and_then(|(no, _)| self.disk.iter().find(|written| written.no == no));
        let (mut stream, from) = match snapshot.and_then(|written| written.batch.snapshot.clone()) {
            Some((bytes, floor)) => (Stream::restore_whole(&bytes, self.stream.stream_id()).unwrap(), floor),
            None => (Stream::new(self.first.clone(), self.stream.stream_id()), 0),
        };
        stream.grain = &GRAIN;
        self.disk.iter().filter(|written| written.no >= from).for_each(|written| replay(&mut stream, written));
        stream.replayed(&mut Log { is_replaying: true, ..Log::default() });
        self.stream = stream;
        // What a log counts when it is opened.
        for (bytes, dead) in self.log.segments.values_mut() {
            *dead = *bytes;
        }
        for (segment, bytes) in self.stream.occupied() {
            let (all, dead) = self.log.segments.get_mut(&segment).expect("a segment in use");
            *dead = all.checked_sub(bytes).expect("not more than there is");
        }
        self.log.removed.clear();
        self.abandon();
    }

    /// Drops what is not flushed. The stream is left as it is, and gets a new draft.
    pub(super) fn abandon(&mut self) {
        if self.model.config.is_memory() {
            return;
        }
        self.in_flight.clear();
        self.log.open = Batch::default();
        self.log.open_no = self.disk.last().map_or(0, |written| written.no) + 1;
        self.model = self.disk.last().map_or_else(|| Model::new(self.first.clone()), |written| written.model.clone());
        self.committed = Some(self.model.clone());
        if self.disk.last().is_some_and(|written| !written.ends_turn) {
            self.committed = None;
            self.adopt_survivors();
        }
        self.draft = Draft::new(&self.stream);
        // The time limits of the meantime.
        self.settle();
        self.check();
    }

    /// The model has removed at once what a limit had still to read for. Such a message is back, and the limit may not want
    /// it any more.
    fn adopt_survivors(&mut self) {
        for seq in self.model.messages.keys() {
            assert!(self.stream.is_live(*seq), "{seq}");
        }
        let originals = self.disk.iter().flat_map(|written| &written.batch.messages);
        let moved = self.disk.iter().flat_map(|written| &written.batch.moved).flat_map(|run| &run.records);
        let survivors: Vec<Record> =
            originals.chain(moved).filter(|record| self.stream.is_live(record.seq)).cloned().collect();
        for record in survivors {
            self.model.messages.insert(record.seq, record.stored);
        }
        self.model.update(self.model.config.clone());
    }
}

/// Gives a stream the records of a batch, as recovery does.
fn replay(stream: &mut Stream, written: &Written) {
    let observer = &mut Log { is_replaying: true, ..Log::default() };
    for config in &written.batch.configs {
        stream.replay_update(config.clone(), observer);
    }
    for content in &written.batch.removals {
        stream.replay_changes(content, Sizes::Recorded, observer).unwrap();
    }
    let mut runs = runs(written).into_iter();
    if !written.batch.messages.is_empty() {
        let run = runs.next().unwrap();
        let messages = written.batch.messages.iter().map(|record| (message_of(record), record.bytes()));
        let messages: Vec<_> = if stream.wants(&run) { messages.collect() } else { Vec::new() };
        stream.replay(&run, messages, observer);
    }
    for run in runs {
        assert!(!stream.wants(&run));
        stream.replay(&run, [], observer);
    }
}

fn runs(written: &Written) -> Vec<PlacedRun> {
    let original =
        Run { first_live: written.batch.first_live, records: written.batch.messages.clone(), moved_from: None };
    let original = (!written.batch.messages.is_empty()).then_some(original);
    original
        .iter()
        .chain(&written.batch.moved)
        .map(|run| PlacedRun {
            kind: Kind::Messages,
            stream: StreamId::new(1).unwrap(),
            position: written.position,
            first_seq: run.records[0].seq,
            last_seq: run.records[run.records.len() - 1].seq,
            first_live: run.first_live,
            first_time: run.records[0].stored.time,
            last_time: run.records[run.records.len() - 1].stored.time,
            count: run.records.len() as u32,
            content_bytes: run.records.iter().map(Record::bytes).sum(),
            saved_bytes: 0,
            moved_from: run.moved_from,
            piece: 0,
        })
        .collect()
}

fn message_of(record: &Record) -> Message<'_> {
    const ZEROS: [u8; 256] = [0; 256];
    Message {
        seq: record.seq,
        time: record.stored.time,
        subject: &record.stored.subject,
        reply: b"",
        headers: &ZEROS[..record.stored.headers],
        payload: &ZEROS[..record.stored.payload],
        expires: record.stored.expires,
        id: record.stored.id,
    }
}
