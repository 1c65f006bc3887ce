//! Opening a store: its streams, consumers and sets from what the log holds.
//!
//! No message goes because a configuration cannot be read. Records of a stream that nothing has created make an
//! *orphan*: a stream without limits and without a protocol, which cleaning and checkpoints keep like any other.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::checkpoint::{OF_REPLICA, OF_REPLICA_IN_MEMORY, OF_SET, OF_STREAM};
use super::consumer_replay::ConsumerReplay;
use super::delivery::candidates::Candidates;
use super::key_values::KeyValues;
use super::replica;
use super::replica::repair::Repairs;
use super::streams::Streams;
use super::watermarks::Damage;
use super::{Access, ConsumerSlot, Options, Store, StreamSlot, decode_meta};
use crate::base::clock::{Clock, Time};
use crate::storage::consumer::Consumer;
use crate::storage::log::format::varint;
use crate::storage::log::recovery::{Effect, Files, Recovered, Refusal, Repair, Visitor, recover};
use crate::storage::log::{Flaw, Kind, Log, LogId, Message, PlacedRun, SegmentNo, StoreId, StreamId};
use crate::storage::stream::{Config, Draft, Observer, Sizes, Stream};

/// A store that was opened.
#[derive(Debug)]
pub struct Opened {
    /// The store.
    pub store: Store,
    /// What was found.
    pub(crate) report: Report,
}

/// What opening a store has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// What had to be repaired in the log.
    pub repairs: Vec<Repair>,
    /// Records that make no sense; they were passed over.
    pub senseless: u64,
    /// Batches that were read, beside snapshots.
    pub(crate) batches: u64,
    /// Of a store that is only read: the streams that are replicas. It has their committed state as ordinary streams.
    pub(crate) replicas: BTreeMap<StreamId, replica::Progress>,
    /// Of the same replicas.
    pub(crate) replica_records: Vec<(StreamId, crate::storage::store::replica::ReplicaRecords)>,
}

impl Store {
    /// Opens a log with everything in it.
    ///
    /// # Errors
    /// When the log cannot be opened at all.
    pub fn open(
        files: &mut impl Files,
        now: &Clock,
        id: LogId,
        store: StoreId,
        options: Options,
    ) -> Result<Opened, Refusal> {
        Self::open_for(Access::ReadWrite, files, now, id, store, options)
    }

    /// As [`Store::open`].
    pub(crate) fn open_for(
        access: Access,
        files: &mut impl Files,
        now: &Clock,
        id: LogId,
        store: StoreId,
        options: Options,
    ) -> Result<Opened, Refusal> {
        let (opening, recovered) = Opening::replay_log(files, now, id, store, options)?;
        Ok(Self::from_replay(access, opening, recovered, now, options))
    }

    /// What an election does to the groups of this store, whose `files` hold exactly what is committed. A second copy is
    /// made from those. Each stream is compared with it, and goes on with its own committed state and a new draft.
    /// Consumers and values run ahead of their records, so they come from the second copy.
    #[cfg(test)]
    pub(crate) fn drop_uncommitted(
        mut self,
        files: &mut impl Files,
        now: &Clock,
        store: StoreId,
        options: Options,
    ) -> Opened {
        let (mut opening, recovered) = Opening::replay_log(files, now, self.log.id(), store, options).expect("opens");
        for (of, second) in &mut opening.streams {
            let Some(own) = self.streams.remove(*of) else { continue };
            assert_eq!(own.stream.facts(), second.stream.facts(), "{of:?} and a copy that has got only its entries");
            second.stream = own.stream;
            second.stream.abandon_snapshot();
        }
        for (of, own) in self.streams.iter().filter(|(_, own)| !own.stream.config().is_memory()) {
            assert!(
                own.stream.messages() == 0 && !own.draft.pending().is_none(),
                "the creation of {of:?} is committed"
            );
        }
        Self::from_replay(Access::ReadWrite, opening, recovered, now, options)
    }

    fn from_replay(
        access: Access,
        mut opening: Opening,
        recovered: Recovered,
        now: &Clock,
        options: Options,
    ) -> Opened {
        let to_read = opening.streams.iter_mut().filter(|_| access == Access::Read);
        let (replicas, replica_records) = to_read
            .filter_map(|(of, slot)| slot.leave_group().map(|(progress, records)| ((*of, progress), (*of, records))))
            .unzip();
        let Recovered { repairs, batches, .. } = recovered;
        let mut report = Report { repairs, senseless: opening.senseless, batches, replicas, replica_records };
        let latest = opening.streams.values().filter_map(|slot| slot.stream.last_time()).max();
        // Mirrors and restored streams have the times of other clocks, which must not put this one forward.
        let latest = latest.min(recovered.written_at);
        let now = &now.clone().go_on_from(latest);
        let mut opened = Self { latest_time: latest, ..Self::with_log(recovered.log, access, options) };
        opening.streams.values_mut().filter(|slot| slot.replica.is_none()).for_each(|slot| slot.resume(now));
        opening.streams.retain(|_, slot| !slot.is_orphan() || slot.stream.messages() > 0);
        for slot in opening.streams.values() {
            slot.stream.occupied().for_each(|(segment, bytes)| opened.log.occupied(segment, bytes));
            for run in slot.replica.iter().flat_map(|replica| replica.unapplied_runs()) {
                opened.log.occupied(run.position.segment(), run.content_bytes.into());
            }
        }
        opened.log.discount_recovered_checkpoint(opening.unapplied_bytes);
        opened.key_values = opening.key_values;
        opened.streams = Streams::recovered(opening.streams);
        opened.repairs.stranded = opening.replicas.stranded;
        opened.watermarking().review(&opening.damage);
        // A full log may have been writing over the file.
        let is_given_up =
            |no| !opened.log.is_replayed(no) && opened.log.segments().any(|it| it.segment == no && it.live == 0);
        report.repairs.retain(|repair| !matches!(repair, Repair::DamagedHead { segment, .. } if is_given_up(*segment)));
        report.repairs.extend(recovered.unfinished.into_iter().filter(|(no, _)| !is_given_up(*no)).map(|(_, it)| it));
        report.repairs.extend(opened.missing_segments(&report.repairs));
        if report.repairs.iter().any(|repair| matches!(repair, Repair::MissingSegments { .. })) {
            opened.log.expect_files_back(&recovered.empty);
            report.repairs.extend(recovered.empty.into_iter().map(|slot| Repair::EmptyFile { slot }));
        }
        // What is known of the streams' ends where that of the log is lost.
        if report.repairs.iter().any(|it| matches!(it, Repair::NewestMissing { .. } | Repair::NewestShort { .. })) {
            for (of, slot) in opened.streams.iter().filter(|(_, slot)| !slot.stream.config().is_memory()) {
                report.repairs.push(Repair::EndUnknown { stream: *of, last_seq: slot.stream.last_seq() });
            }
        }
        // Nothing goes on the word of a damaged log.
        let is_damaged = report.senseless > 0 || report.repairs.iter().any(Repair::is_damage);
        opened.repairs.was_damaged = is_damaged;
        if !is_damaged {
            opened.log.tidy_up_soon();
        }
        for (of, slot) in opened.streams.iter_mut() {
            slot.admit_consumers(is_damaged);
            slot.replica_opened(is_damaged || recovered.suspects.contains(*of));
            slot.replica.iter().for_each(|_| opened.scrub.start(now.tick()));
            opened.replicas.unapplied_bytes += slot.unapplied_bytes();
            slot.replica.iter().flat_map(|replica| replica.unapplied_runs()).for_each(|run| opened.replicas.pin(run));
        }
        if is_damaged && opened.scrub.is_started() {
            opened.repairs.suspect_damaged(&opened.log, &report.repairs);
        }
        for (of, slot) in opened.streams.iter() {
            if slot.is_orphan() {
                report.repairs.push(Repair::OrphanedStream { stream: *of, messages: slot.stream.messages() });
            } else if slot.stream.config().is_fallback {
                report.repairs.push(Repair::LimitsSuspended { stream: *of });
            }
            opened.cache.found(*of, slot.stream.config().accounting);
        }
        for of in Vec::from_iter(opened.streams.ids()) {
            for key in Vec::from_iter(opened.streams.consumers(of)) {
                opened.writer().recount(key);
            }
            // Time has passed, and limits that need reads may not have been reached.
            if access == Access::ReadWrite {
                // Not before the first turn: a protocol may have higher limits for the stream by now.
                opened.wake_stream(of);
            } else {
                opened.settle(now, of);
            }
        }
        Opened { store: opened, report }
    }

    /// Segments in which streams have messages, and which are not there: recovery misses only those behind the
    /// checkpoint.
    fn missing_segments(&self, told: &[Repair]) -> Vec<Repair> {
        let is_told = |segment: SegmentNo| {
            told.iter().any(|repair| match repair {
                Repair::MissingSegments { first, last } => (*first..=*last).contains(&segment),
                _ => false,
            })
        };
        let missing = self.log.missing().filter(|no| !is_told(*no));
        missing.map(|no| Repair::MissingSegments { first: no, last: no }).collect()
    }
}

impl Repairs {
    /// Has the segments examined that are missing, or that recovery has found fault with.
    fn suspect_damaged(&mut self, log: &Log, repairs: &[Repair]) {
        let slots = BTreeSet::from_iter(repairs.iter().filter_map(|repair| match repair {
            Repair::ShortFile { slot, .. }
            | Repair::LostBatches { slot, .. }
            | Repair::DamagedRun { slot, .. }
            | Repair::DamagedHead { slot, .. } => Some(*slot),
            _ => None,
        }));
        let damaged = log.segments().filter(|it| slots.contains(&it.slot)).map(|it| it.segment);
        log.missing().chain(damaged).for_each(|segment| self.suspect(segment, true));
    }
}

impl StreamSlot {
    /// Begins to decide, and tells consumers what has gone.
    fn resume(&mut self, now: &Clock) {
        let Self { stream, draft, consumers, .. } = self;
        *draft = Draft::new(stream);
        consumers.values_mut().for_each(|entry| entry.open(now, stream));
    }

    /// Fits the consumers that were just opened to the stream, and has its audience know them.
    fn admit_consumers(&mut self, is_damaged: bool) {
        for (number, entry) in &mut self.consumers {
            entry.consumer.fit_to_stream(self.stream.last_seq(), is_damaged);
            self.audience.join(*number, &entry.consumer.config().filters, entry.consumer.config().copies);
        }
        if is_damaged {
            // Acknowledgements too: a checkpoint would hand them to a start that no longer sees the damage.
            self.doubtful = Candidates::default();
        } else {
            self.doubtful.review_acknowledged();
        }
    }

    fn is_orphan(&self) -> bool {
        self.stream.config().is_fallback && self.meta.is_empty()
    }
}

impl ConsumerSlot {
    /// All its records are replayed.
    pub(super) fn open(&mut self, now: &Clock, stream: &Stream) {
        self.consumer.removed_below(stream.first_seq());
        // A message can be delivered after its removal was recorded, until that is committed.
        self.consumer.forget_gone(|seq| seq <= stream.last_seq() && !stream.is_live(seq));
        // When a message was stored is not in memory: the last one is no earlier.
        self.consumer.opened(now, |_| stream.last_time());
    }
}

/// Collects the state of a store while its log is read.
#[derive(Default)]
struct Opening {
    now: Time,
    streams: BTreeMap<StreamId, Box<StreamSlot>>,
    /// Streams that began as orphans in this replay: how their records count sizes is not known.
    orphans: BTreeSet<StreamId>,
    /// Streams that have had no new message since batches were lost.
    behind_gap: BTreeSet<StreamId>,
    damage: Damage,
    key_values: KeyValues,
    replicas: replica::Recovery,
    /// Of the entries in the snapshots of replicas.
    unapplied_bytes: u64,
    senseless: u64,
}

impl Opening {
    fn replay_log(
        files: &mut impl Files,
        now: &Clock,
        id: LogId,
        store: StoreId,
        options: Options,
    ) -> Result<(Self, Recovered), Refusal> {
        let mut opening = Self { now: now.time(), ..Self::default() };
        let recovered = recover(files, id, store, options.log, &mut opening)?;
        opening.replicas.end_entry(&mut opening.streams);
        opening.streams.values_mut().for_each(|slot| slot.stream.replayed(&mut Unobserved));
        Ok((opening, recovered))
    }

    /// Makes an orphan of a stream that is not known. If it was deleted before its snapshot was due, its end follows.
    fn ensure_stream(&mut self, of: StreamId) {
        self.streams.entry(of).or_insert_with(|| {
            self.orphans.insert(of);
            StreamSlot::new(Stream::new(Config::default().fallback(), of), &[])
        });
    }

    fn config_lost(&mut self, of: StreamId) {
        if let Some(slot) = self.streams.get_mut(&of) {
            slot.stream.replay_update(slot.stream.config().fallback(), &mut Unobserved);
        }
    }

    /// Ids may fill most of the memory, so the snapshot shrinks while they are taken from it.
    fn restore(&mut self, of: StreamId, mut snapshot: Vec<u8>) -> Option<()> {
        let place = |ids: &&[u8]| ids.as_ptr().addr() - snapshot.as_ptr().addr();
        let pieces = Vec::from_iter(self.restore_but_ids(of, &snapshot)?.iter().map(|ids| (place(ids), ids.len())));
        for (start, bytes) in pieces.into_iter().rev() {
            snapshot.truncate(start + bytes);
            snapshot.shrink_to_fit();
            self.streams.get_mut(&of)?.stream.add_ids(&snapshot[start..]).ok()?;
        }
        Some(())
    }

    /// Returns the pieces of the snapshot that are ids.
    fn restore_but_ids<'a>(&mut self, of: StreamId, snapshot: &'a [u8]) -> Option<Vec<&'a [u8]>> {
        let (&what, rest) = snapshot.split_first()?;
        match what {
            OF_SET => return self.key_values.restore(of, rest).map(|()| Vec::new()),
            OF_REPLICA | OF_REPLICA_IN_MEMORY => {
                let (slot, ids) = replica::restore(of, what, rest)?;
                self.unapplied_bytes += slot.unapplied_bytes();
                self.streams.insert(of, slot);
                return Some(ids);
            }
            OF_STREAM => {}
            _ => return None,
        }
        let mut reader = varint::Reader::new(rest);
        let (_, meta) = decode_meta(reader.bytes().ok()?)?;
        let (stream, ids) = Stream::restore(reader.bytes().ok()?, of).ok()?;
        let mut slot = StreamSlot::new(stream, meta);
        slot.next_consumer = reader.small().ok()?;
        while !reader.rest().is_empty() {
            let number = reader.small().ok()?;
            let meta = reader.bytes().ok()?;
            let consumer = Consumer::restore(reader.bytes().ok()?).ok()?;
            slot.consumers.insert(number, ConsumerSlot::new(consumer, meta));
        }
        self.streams.insert(of, slot);
        Some(ids)
    }

    /// `None` for a record that makes no sense. What was appended when the disk failed is appended again, and may lie
    /// behind a checkpoint of what came later: by then its stream, or its consumer, may have ended.
    fn replay(&mut self, run: &PlacedRun, record: &[u8]) -> Option<()> {
        let of = run.stream;
        match run.kind {
            // They are from before the stream had a group, and its snapshot from after that.
            Kind::StreamMeta | Kind::Consumer if self.streams.get(&of).is_some_and(|slot| slot.replica.is_some()) => {}
            Kind::StreamMeta => {
                let Some((config, meta)) = decode_meta(record) else {
                    self.config_lost(of);
                    return None;
                };
                match self.streams.get_mut(&of) {
                    Some(slot) => {
                        slot.meta = meta.into();
                        // An orphan gets its name back, and goes on counting as it has begun.
                        let accounting = slot.stream.config().accounting;
                        slot.stream.replay_update(Config { accounting, ..config }, &mut Unobserved);
                    }
                    None => drop(self.streams.insert(of, StreamSlot::new(Stream::new(config, of), meta))),
                }
            }
            Kind::StreamEnd => {
                self.streams.remove(&of);
                self.replicas.stranded.forget_all(of);
            }
            Kind::Removal => {
                self.ensure_stream(of);
                let slot = self.streams.get_mut(&of)?;
                if !self.replicas.takes_removal(slot) {
                    return Some(());
                }
                let sizes = if self.orphans.contains(&of) { Sizes::Unknown } else { Sizes::Recorded };
                slot.stream.replay_changes(record, sizes, &mut Unobserved).ok()?;
            }
            Kind::Consumer => {
                let Some(slot) = self.streams.get_mut(&of) else { return Some(()) };
                let StreamSlot { stream, consumers, next_consumer, doubtful, .. } = slot.as_mut();
                ConsumerReplay { stream, consumers, next_consumer, doubtful }.replay(record, None)?;
            }
            Kind::Protocol => self.key_values.replay(of, record)?,
            _ => {}
        }
        Some(())
    }
}

impl Visitor for Opening {
    fn snapshot(&mut self, of: StreamId, snapshot: Vec<u8>) -> Result<(), &'static str> {
        self.restore(of, snapshot).ok_or("a snapshot makes no sense")
    }

    fn reset(&mut self) {
        *self = Self { now: self.now, ..Self::default() };
    }

    fn messages<'a>(
        &mut self,
        run: &PlacedRun,
        _: Effect,
        messages: &mut dyn Iterator<Item = Result<(Message<'a>, u32), Flaw>>,
    ) {
        let mut flawed = false;
        let mut sound = messages.map_while(|message| message.inspect_err(|_| flawed = true).ok());
        if !self.replicas.messages(&mut self.streams, run, sound.by_ref().map(|(message, _)| message)) {
            self.ensure_stream(run.stream);
            let Some(slot) = self.streams.get_mut(&run.stream) else { return };
            if slot.stream.wants(run) && self.behind_gap.remove(&run.stream) {
                slot.stream.replay_gap(run);
            }
            // What else than its removals has taken the front of a replica is damage, which must be met again.
            let first_live = if slot.replica.is_some() { 0 } else { run.first_live };
            slot.stream.replay(&PlacedRun { first_live, ..*run }, sound, &mut Unobserved);
            slot.stream.forget_replayed_ids(self.now);
        }
        self.senseless += u64::from(flawed);
    }

    fn piece(&mut self, run: &PlacedRun) {
        if !self.replicas.piece(run)
            && let Some(slot) = self.streams.get_mut(&run.stream)
        {
            slot.stream.placed(run, &mut Unobserved);
        }
    }

    fn control(&mut self, run: &PlacedRun, effect: Effect, record: &[u8]) {
        self.replicas.end_entry(&mut self.streams);
        if run.kind == Kind::RaftMark {
            self.senseless += u64::from(self.replicas.record(&mut self.streams, run.stream, effect, record).is_none());
            if let Some(slot) = self.streams.get_mut(&run.stream) {
                slot.stream.forget_replayed_ids(self.now);
            }
            return;
        }
        // The snapshot of a stream lacks what was not committed, and recognises the rest.
        let is_news = effect == Effect::Whole || matches!(run.kind, Kind::StreamMeta | Kind::Removal);
        if is_news && self.replay(run, record).is_none() {
            self.senseless += 1;
        }
    }

    fn damaged(&mut self, run: &PlacedRun, _: Effect, _: Flaw) {
        if self.streams.get(&run.stream).is_some_and(|slot| slot.replica.is_some()) {
            return self.replicas.damaged(&mut self.streams, run);
        }
        let Damage { streams, sets, .. } = &mut self.damage;
        if run.kind == Kind::Protocol { sets } else { streams }.insert(run.stream);
        if run.kind == Kind::StreamMeta {
            self.config_lost(run.stream);
        }
        if run.kind == Kind::Messages
            && let Some(slot) = self.streams.get_mut(&run.stream)
        {
            slot.stream.replay_damaged(run, &mut Unobserved);
        }
    }

    fn gap(&mut self) {
        self.replicas.gap(&mut self.streams);
        self.behind_gap.extend(self.streams.keys());
        self.damage.has_gap = true;
        // Any stream may have been updated in what is lost. That matters without limits too: an update completes a restore
        // or an import, and protocols delete what is certainly incomplete.
        for slot in self.streams.values_mut().filter(|slot| slot.replica.is_none()) {
            slot.stream.replay_update(slot.stream.config().fallback(), &mut Unobserved);
        }
    }
}

/// What streams need of each segment, and which messages consumers lack, is looked at when all is read.
pub(super) struct Unobserved;

impl Observer for Unobserved {
    fn dead(&mut self, _: SegmentNo, _: u64) {}

    fn removed(&mut self, _: RangeInclusive<u64>) {}
}
