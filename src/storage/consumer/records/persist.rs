//! A consumer's records in the log: deltas and snapshots, one format.
//!
//! A record is a version (1), a set of parts as a number with a bit for each, and those parts in the order of their
//! bits. Numbers are LEB128, signed ones zigzag. Lists begin with their length and hold differences to the element
//! before.
//!
//! | bit | part | content |
//! |---|---|---|
//! | 0 | configuration | length, JSON |
//! | 1 | whole | nothing: what was known before does not count |
//! | 2 | reset | sequence number to begin again at |
//! | 3 | cut | last sequence number of the stream |
//! | 4 | each | single messages to come first: list of sequence numbers |
//! | 5 | delivered | consumer and stream sequence number of the last delivery, next sequence number |
//! | 6 | floor | consumer and stream sequence number |
//! | 7 | reserved | highest reserved consumer sequence number |
//! | 8 | entries | runs: difference of the stream's number, length, difference of the consumer's number (signed) |
//! | 9 | repeated | list of sequence number, number of deliveries; 0 if it is parked or the first was taken back, which earlier versions read as 1 |
//! | 10 | exhausted | list of sequence numbers |
//! | 11 | acknowledged | list of ranges: difference, length |
//! | 12 | members | of a group: list of place (difference), key; those before are not there any more |
//! | 13 | owners | of a group: runs: difference of the stream's number (signed), length, place of the member |
//! | 14 | delays | list of sequence number, time of the NAK and its delay in ns (both signed); a delay of 0 clears it, and so does a negative one, which is a [wait](super::waits) |
//! | 15 | filtered from | in a snapshot that holds messages of earlier filters: the sequence number at which the present ones began |
//!
//! A delta may be applied to a state that contains it: what it says is absolute, and what it both delivers and
//! acknowledges leaves no trace.

use std::sync::Arc;

use super::changes::{
    ACKNOWLEDGED, ALL, CONFIG, CUT, DELAYS, DELIVERED, EACH, ENTRIES, EXHAUSTED, FILTERED_FROM, FLOOR, MEMBERS, OWNERS,
    Owned, REPEATED, RESERVED, RESET, RUN_MAX, Run, WHOLE, push_owned, push_run,
};
use super::waits::{Dating, recorded_beginning};
use crate::base::clock::{Clock, Tick, Time};
use crate::storage::consumer::config::{Config, Counts, RestartDeadline, Sharing};
use crate::storage::consumer::ledger::{NEVER, NOBODY, PendingAck};
use crate::storage::consumer::redelivery::Delay;
use crate::storage::consumer::state::{Consumer, Pair};
use crate::storage::log::Urgency;
use crate::storage::log::format::varint::{ReadError, Reader, put, put_bytes, put_signed};

/// How many numbers of deliveries are reserved at a time.
pub const RESERVED_BLOCK: u64 = if cfg!(test) { 16 } else { 4096 };

const VERSION: u8 = 1;
/// The highest number of a delivery or of a stored message. A position, which clients choose, may be any number.
pub(crate) const NUMBER_MAX: u64 = 1 << 63;

/// What a record reserves: handed to [`Consumer::flushed`] when the record is on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    pub(crate) epoch: u32,
    pub(crate) reserved: u64,
}

/// Why a record cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// It ends early.
    Short,
    /// It does not end where it should.
    Long,
    /// It is of a version, or has parts, that this program does not know.
    Unknown,
    /// A number is too large.
    Number,
    /// The configuration is not valid.
    Config,
    /// It delivers messages in a wrong order.
    Order,
    /// A snapshot is expected and this is none.
    NotWhole,
}

impl From<ReadError> for Flaw {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Short => Self::Short,
            ReadError::TooLarge => Self::Number,
            ReadError::Long => Self::Long,
        }
    }
}

impl Consumer {
    /// Whether there is something to be recorded, and when: [`Urgency::Now`] if deliveries wait for it. Somebody who
    /// waits for an acknowledgement to be final makes it urgent, too.
    #[must_use]
    pub(crate) fn changed(&self) -> Option<Urgency> {
        self.changes.urgency()
    }

    /// Adds to `out` what has happened since the last call. What it returns goes to [`Consumer::flushed`] when those
    /// bytes are on disk.
    pub(crate) fn take_delta(&mut self, out: &mut Vec<u8>) -> Mark {
        self.take_delta_with(&[], out)
    }

    fn take_delta_with(&mut self, more_waits: &[(u64, Delay)], out: &mut Vec<u8>) -> Mark {
        self.check_accounts();
        let mut parts = self.changes.parts();
        let has_new_waits = parts & ENTRIES != 0 && self.records_waits();
        parts |= if has_new_waits || !more_waits.is_empty() { DELAYS } else { 0 };
        self.begin(parts, out);
        if parts & RESET != 0 {
            put(out, self.changes.reset);
        }
        if parts & CUT != 0 {
            put(out, self.changes.cut);
        }
        self.put_numbers(parts, out);
        if parts & ENTRIES != 0 {
            put_runs(&self.changes.lists().delivered, out);
        }
        if parts & REPEATED != 0 {
            // The last of several for one message counts.
            let repeated = &mut self.changes.lists().repeated;
            repeated.sort_unstable();
            repeated.dedup_by(|later, kept| {
                later.0 == kept.0 && {
                    kept.1 = later.1;
                    true
                }
            });
            put_pairs(repeated.iter().map(|(seq, count)| (*seq, u64::from(*count))), out);
        }
        if parts & EXHAUSTED != 0 {
            let exhausted = &mut self.changes.lists().exhausted;
            exhausted.sort_unstable();
            put_list(exhausted.iter().copied(), exhausted.len(), out);
        }
        if parts & ACKNOWLEDGED != 0 {
            let ranges = &mut self.changes.lists().acknowledged;
            ranges.sort_unstable();
            ranges.dedup_by(|later, kept| {
                later.0 <= kept.1 + 1 && {
                    kept.1 = kept.1.max(later.1);
                    true
                }
            });
            put_pairs(ranges.iter().map(|(first, last)| (*first, last - first)), out);
        }
        if parts & MEMBERS != 0 {
            self.put_members(out);
        }
        if parts & OWNERS != 0 {
            put_owned(&self.changes.lists().owned, out);
        }
        if parts & DELAYS != 0 {
            let lists = self.changes.lists();
            let first_new = lists.delivered.first().filter(|_| has_new_waits).map_or(u64::MAX, |run| run.seq);
            let mut delayed = std::mem::take(&mut lists.delayed);
            delayed.sort_unstable();
            delayed.dedup();
            let wait_of = |seq| self.ledger.find(seq).and_then(|place| self.wait_of(self.ledger.get(place)));
            let mut waits = self.waits_from(first_new);
            waits.extend(delayed.iter().map(|seq| (*seq, wait_of(*seq).unwrap_or_default())));
            waits.extend_from_slice(more_waits);
            waits.sort_by_key(|(seq, _)| *seq);
            put_delays(waits.into_iter(), out);
        }
        self.changes.taken();
        self.mark()
    }

    /// Adds the first record of a new consumer to `out`. What it returns goes to [`Consumer::flushed`] when those
    /// bytes are on disk.
    pub(crate) fn first_record(&mut self, out: &mut Vec<u8>) -> Mark {
        self.snapshot(out);
        self.skip_first_record()
    }

    /// The same for a consumer that is not recorded. The record of a watcher has a number for each key.
    pub(crate) fn skip_first_record(&mut self) -> Mark {
        self.changes.taken();
        self.mark()
    }

    /// Adds the first record of a consumer that has lived in memory so far. Deliveries do not wait for it: if it is lost, so is
    /// the consumer, and no number is used again.
    pub(crate) fn begin_recording(&mut self, out: &mut Vec<u8>) {
        self.config = Config { memory: false, ..Config::clone(&self.config) }.shared();
        self.numbers.reserved = self.numbers.next + RESERVED_BLOCK;
        (self.numbers.reserved_durable, self.changes.recording) = (self.numbers.reserved, true);
        self.first_record(out);
    }

    /// Adds the whole state to `out`: for a checkpoint. What is to be recorded stays so, as the checkpoint may not be
    /// completed. Gives back memory that is not needed.
    pub(crate) fn snapshot(&mut self, out: &mut Vec<u8>) {
        self.put_state(CONFIG | WHOLE, out);
    }

    /// What [`Consumer::restore`] would make of its snapshot. The configuration, which costs most, is shared.
    pub(crate) fn copy(&mut self, scratch: &mut Vec<u8>) -> Self {
        scratch.clear();
        self.put_state(0, scratch);
        let mut copy = Self::blank(Arc::clone(&self.config));
        copy.replay(scratch).expect("it was encoded here");
        copy.take_times_of(self);
        copy
    }

    /// Those of the last delivery and acknowledgement, which no snapshot has.
    pub(crate) fn take_times_of(&mut self, other: &Self) {
        (self.delivered_at, self.acknowledged_at) = (other.delivered_at, other.acknowledged_at);
    }

    /// [`Consumer::replay`] of a delta whose deliveries and acknowledgements count as made `now`.
    pub(crate) fn replay_at(&mut self, bytes: &[u8], now: Option<Tick>) -> Result<Vec<(u64, u64)>, Flaw> {
        let before = self.delivered.consumer_seq;
        let acknowledged = self.replay(bytes)?;
        self.delivered_at = now.filter(|_| self.delivered.consumer_seq > before).or(self.delivered_at);
        self.acknowledged_at = now.filter(|_| !acknowledged.is_empty()).or(self.acknowledged_at);
        Ok(acknowledged)
    }

    fn put_state(&mut self, head: u64, out: &mut Vec<u8>) {
        let each = if self.each.is_empty() { 0 } else { EACH };
        let of_group = if self.config.sharing == Sharing::Group { MEMBERS | OWNERS } else { 0 };
        let parts = head | DELIVERED | FLOOR | RESERVED | ENTRIES | REPEATED | EXHAUSTED | each | of_group;
        let waits = self.waits_from(0);
        let delays = if waits.is_empty() { 0 } else { DELAYS };
        let filtered_from = self.lowest_of_earlier_filters().map_or(0, |_| FILTERED_FROM);
        self.begin(parts | delays | filtered_from, out);
        if each != 0 {
            put_list(self.each.iter(), self.each.len(), out);
        }
        self.put_numbers(parts, out);
        let mut runs = Vec::new();
        self.ledger.iter().for_each(|entry| push_run(&mut runs, entry.seq, entry.consumer_seq));
        put_runs(&runs, out);
        let keeps = self.config.counts == Counts::Kept;
        let repeated = self.ledger.iter().filter(|entry| keeps && entry.deliveries != 1);
        put_pairs(repeated.map(|entry| (entry.seq, u64::from(entry.deliveries))), out);
        put_list(self.redelivery.exhausted.iter(), self.redelivery.exhausted.len() as usize, out);
        if of_group != 0 {
            self.put_members(out);
            let mut owned = Vec::new();
            for entry in self.ledger.iter().filter(|entry| self.members.is_named(entry.owner)) {
                push_owned(&mut owned, entry.seq, entry.owner);
            }
            put_owned(&owned, out);
        }
        if delays != 0 {
            put_delays(waits.into_iter(), out);
        }
        if filtered_from != 0 {
            put(out, self.filtered_from);
        }
        self.shrink();
    }

    /// Whether the record of [`Consumer::stop`] would say anything new.
    pub(crate) fn has_last_record(&self) -> bool {
        self.changes.parts() != 0 || !self.numbers.commits_deliveries && self.numbers.reserved >= self.numbers.next
    }

    /// Adds the last record of a clean stop to `out`: numbers that were reserved and not used are free again. Nothing
    /// is delivered any more.
    pub(crate) fn stop(&mut self, out: &mut Vec<u8>) {
        self.numbers.reserved = self.numbers.next - 1;
        self.changes.reserve();
        self.take_delta_with(&self.ended_waits(), out);
        self.changes.recording = false;
        // Records that are still on their way reserve nothing any more: what they reserved is free again on disk.
        self.changes.epoch += 1;
        self.numbers.reserved_durable = 0;
    }

    /// As [`Consumer::stop`], before a snapshot from which it goes on in a replica. It is recorded there.
    pub(crate) fn stop_for_replica(&mut self) {
        self.stop(&mut Vec::new());
        if self.config.memory {
            self.config = Config { memory: false, ..Config::clone(&self.config) }.shared();
        }
    }

    /// A consumer from its snapshot. [`Consumer::replay`] of all that was recorded after it and [`Consumer::opened`]
    /// follow.
    ///
    /// # Errors
    /// The bytes are not what [`Consumer::snapshot`] has written.
    pub(crate) fn restore(bytes: &[u8]) -> Result<Self, Flaw> {
        let (parts, _) = parts(bytes)?;
        if parts & (WHOLE | CONFIG) != WHOLE | CONFIG {
            return Err(Flaw::NotWhole);
        }
        let mut consumer = Self::blank(Arc::default());
        consumer.replay(bytes)?;
        Ok(consumer)
    }

    /// Applies a delta, or a snapshot, in the order in which they were written.
    ///
    /// The state may contain what a record says: after a crash, records are applied that are older than the snapshot.
    /// So numbers are replaced, not added to, and a message that a record both delivers and acknowledges is not
    /// entered. Returns what the record acknowledges, as ranges of first and last.
    ///
    /// # Errors
    /// The bytes are not what a consumer has written. Its state is not to be used then.
    pub(crate) fn replay(&mut self, bytes: &[u8]) -> Result<Vec<(u64, u64)>, Flaw> {
        let (parts, mut reader) = parts(bytes)?;
        if parts & CONFIG != 0 {
            let config: Config = serde_json::from_slice(reader.bytes()?).map_err(|_| Flaw::Config)?;
            config.validate().map_err(|_| Flaw::Config)?;
            if parts & WHOLE != 0 {
                *self = Self::blank(config.shared());
            } else {
                self.config = config.shared();
            }
        }
        if parts & RESET != 0 {
            self.reset(reader.number()?);
        }
        // A reset clears what was to be recorded before it, so a cut in the same record came later.
        if parts & CUT != 0 {
            self.cut(reader.number()?);
        }
        if parts & EACH != 0 {
            self.each = get_seqs(&mut reader)?.into_iter().collect();
        }
        if parts & DELIVERED != 0 {
            self.delivered = get_pair(&mut reader)?;
            self.next_seq = reader.number()?.max(1);
            // Single messages are delivered in order, so the last delivery tells which are left.
            while self.each.first().is_some_and(|seq| *seq <= self.delivered.stream_seq) {
                self.each.pop_first();
            }
        }
        if parts & FLOOR != 0 {
            self.floor = get_pair(&mut reader)?;
        }
        if parts & RESERVED != 0 {
            self.numbers.reserved = number(&mut reader)?;
        }
        // All lists are read before the first is applied: which deliveries are entered depends on the later lists.
        let runs = if parts & ENTRIES != 0 { get_runs(&mut reader)? } else { Vec::new() };
        let repeated = if parts & REPEATED != 0 { get_pairs(&mut reader)? } else { Vec::new() };
        let exhausted = if parts & EXHAUSTED != 0 { get_seqs(&mut reader)? } else { Vec::new() };
        let acknowledged = if parts & ACKNOWLEDGED != 0 { get_ranges(&mut reader)? } else { Vec::new() };
        let named = if parts & MEMBERS != 0 { Some(get_members(&mut reader)?) } else { None };
        let owned = if parts & OWNERS != 0 { get_owned(&mut reader)? } else { Vec::new() };
        let delays = if parts & DELAYS != 0 { get_delays(&mut reader)? } else { Vec::new() };
        if parts & FILTERED_FROM != 0 {
            self.filtered_from = reader.number()?;
        }
        reader.end()?;
        self.replay_entries(&runs, &exhausted, &acknowledged)?;
        for (seq, count) in repeated {
            if let Some(place) = self.ledger.find(seq) {
                // An earlier version does not tell when the new wait has begun.
                self.ledger.wait(place, NEVER);
                let entry = self.ledger.get_mut(place);
                self.redelivery.repeated -= u64::from(entry.deliveries > 1);
                entry.deliveries = u32::try_from(count).unwrap_or(u32::MAX);
                self.redelivery.repeated += u64::from(entry.deliveries > 1);
            }
        }
        // Before the acknowledgements: a message that was given up may be acknowledged after all, in the same record.
        for seq in exhausted {
            if let Some(place) = self.ledger.find(seq) {
                let entry = self.ledger.remove(place);
                self.account_removed(&entry);
            }
            self.redelivery.exhausted.insert(seq);
        }
        for &(first, last) in &acknowledged {
            self.remove_pending(first, last, Self::account_removed);
            self.redelivery.exhausted.remove_range(first..=last);
        }
        delays.into_iter().for_each(|(seq, wait)| self.replay_wait(seq, wait));
        // A place in the group may have passed to another member. What its predecessor held is nobody's until the
        // owners below tell: without this, a crash would give the messages of A to B, who joined when A had left.
        let changed = named.map(|named| self.members.remember(&named)).unwrap_or_default();
        if !changed.is_empty() {
            self.ledger.rewrite(|entry| {
                if changed.binary_search(&entry.owner).is_ok() {
                    entry.owner = NOBODY;
                }
                None
            });
        }
        // Runs of owners reach over messages that were acknowledged since. Only those in the ledger are looked at,
        // however long a run is.
        let (first, last) = (self.ledger.first().map_or(1, |entry| entry.seq), self.ledger.last_seq().unwrap_or(0));
        for Owned { seq, len, owner } in owned {
            for seq in seq.max(first)..(seq + len).min(last + 1) {
                if let Some(place) = self.ledger.find(seq) {
                    self.ledger.get_mut(place).owner = if self.members.is_named(owner) { owner } else { NOBODY };
                }
            }
        }
        Ok(acknowledged)
    }

    /// Its life in memory begins, after [`Consumer::restore`] and [`Consumer::replay`] and before anything else.
    ///
    /// `stored` tells when a message that waits for its acknowledgement was stored, or an earlier time; it is asked
    /// with [`RestartDeadline::FromStored`] only. What it does not know is due at once.
    pub(crate) fn opened(&mut self, now: &Clock, mut stored: impl FnMut(u64) -> Option<Time>) {
        debug_assert_eq!(self.dating, Dating::Unopened, "a consumer is opened once");
        // Numbers up to `reserved` may have been used without a record: the next one lies behind them.
        self.numbers.reserved = self.numbers.reserved.max(self.delivered.consumer_seq);
        self.numbers.reserved_durable = self.numbers.reserved;
        self.numbers.next = self.numbers.reserved + 1;
        // Where records are lost to damage, the floor of a later one covers messages that seem to wait: they are
        // acknowledged.
        self.delivered = self.delivered.highest(self.floor);
        self.ledger.remove_range(0, self.floor.stream_seq, |entry| _ = self.redelivery.delays.remove(&entry.seq));
        let config = &self.config;
        let mut repeated = 0;
        self.ledger.rewrite(|entry| {
            if config.counts == Counts::Forgotten {
                entry.deliveries = 1;
            }
            repeated += u64::from(entry.deliveries > 1);
            if let Some(delay) = self.redelivery.delays.get(&entry.seq) {
                return Some(delay.deadline(now));
            }
            if entry.deliveries == 0 {
                return Some(now.tick());
            }
            let from = match config.restart_deadline {
                RestartDeadline::FromDelivery => recorded_beginning(entry).map_or(now.tick(), |time| now.tick_of(time)),
                RestartDeadline::FromStored => stored(entry.seq).map_or(Tick::MIN, |time| now.tick_of(time)),
            };
            // A calendar that has been set back says that it is still to come.
            Some(from.min(now.tick()) + config.wait_ns(entry.deliveries))
        });
        self.redelivery.repeated = repeated;
        self.redelivery.dead.open(&mut self.ledger);
        self.delay_giving_up(now.tick());
        self.start(now);
    }

    fn replay_entries(&mut self, runs: &[Run], exhausted: &[u64], acknowledged: &[(u64, u64)]) -> Result<(), Flaw> {
        let is_gone = |seq: u64| {
            let place = acknowledged.partition_point(|(_, last)| *last < seq);
            acknowledged.get(place).is_some_and(|(first, _)| *first <= seq) || exhausted.binary_search(&seq).is_ok()
        };
        for run in runs {
            for step in 0..run.len {
                let seq = run.seq + step;
                if is_gone(seq) || self.ledger.find(seq).is_some() {
                    continue;
                }
                if self.ledger.last_seq().is_some_and(|last| last >= seq) {
                    return Err(Flaw::Order);
                }
                // Released versions recorded delivery number 0 if an archive had it.
                self.ledger.push(PendingAck::new(seq, (run.consumer_seq + step).max(1), NEVER, 1, NOBODY));
            }
        }
        Ok(())
    }

    fn begin(&self, parts: u64, out: &mut Vec<u8>) {
        out.push(VERSION);
        put(out, parts);
        if parts & CONFIG != 0 {
            let json = serde_json::to_vec(&*self.config).expect("numbers, lists and text have a form in JSON");
            put_bytes(out, &json);
        }
    }

    fn put_numbers(&self, parts: u64, out: &mut Vec<u8>) {
        if parts & DELIVERED != 0 {
            put_pair(self.delivered, out);
            put(out, self.next_seq);
        }
        if parts & FLOOR != 0 {
            put_pair(self.floor, out);
        }
        if parts & RESERVED != 0 {
            put(out, self.numbers.reserved);
        }
    }

    fn put_members(&self, out: &mut Vec<u8>) {
        put_pairs(self.members.named().map(|(index, key)| (index.into(), key)), out);
    }

    fn mark(&self) -> Mark {
        Mark { epoch: self.changes.epoch, reserved: self.numbers.reserved }
    }

    fn shrink(&mut self) {
        self.ledger.shrink();
        if let Some(requests) = &mut self.requests {
            requests.shrink();
        }
        self.keys.iter_mut().for_each(|keys| keys.shrink());
        self.changes.shrink();
        self.redelivery.queue.shrink_to_fit();
        self.events.shrink_to_fit();
    }
}

fn parts(bytes: &[u8]) -> Result<(u64, Reader<'_>), Flaw> {
    let mut reader = Reader::new(bytes);
    let [version] = reader.array()?;
    let parts = reader.number()?;
    if version != VERSION || parts & !ALL != 0 { Err(Flaw::Unknown) } else { Ok((parts, reader)) }
}

fn put_pair(pair: Pair, out: &mut Vec<u8>) {
    put(out, pair.consumer_seq);
    put(out, pair.stream_seq);
}

fn get_pair(reader: &mut Reader<'_>) -> Result<Pair, Flaw> {
    Ok(Pair { consumer_seq: number(reader)?, stream_seq: reader.number()?.min(u64::MAX - 1) })
}

fn number(reader: &mut Reader<'_>) -> Result<u64, Flaw> {
    let number = reader.number()?;
    if number > NUMBER_MAX { Err(Flaw::Number) } else { Ok(number) }
}

fn put_list(list: impl Iterator<Item = u64>, len: usize, out: &mut Vec<u8>) {
    put(out, len as u64);
    // A bitmap folds much faster than it gives its numbers one by one.
    list.fold(0, |before, seq| {
        put(out, seq - before);
        seq
    });
}

fn put_pairs(pairs: impl Iterator<Item = (u64, u64)>, out: &mut Vec<u8>) {
    let pairs: Vec<_> = pairs.collect();
    put(out, pairs.len() as u64);
    let mut before = 0;
    for (seq, value) in pairs {
        put(out, seq - before);
        put(out, value);
        before = seq;
    }
}

/// A list whose elements begin with the difference of their sequence numbers. `rest` reads the rest of one.
fn get_list<T>(
    reader: &mut Reader<'_>,
    rest: impl Fn(u64, &mut Reader<'_>) -> Result<T, Flaw>,
) -> Result<Vec<T>, Flaw> {
    let (mut list, mut seq) = (Vec::new(), 0u64);
    for _ in 0..reader.count()? {
        seq = seq.checked_add(reader.number()?).ok_or(Flaw::Number)?;
        list.push(rest(seq, reader)?);
    }
    Ok(list)
}

fn get_seqs(reader: &mut Reader<'_>) -> Result<Vec<u64>, Flaw> {
    get_list(reader, |seq, _| Ok(seq))
}

fn get_pairs(reader: &mut Reader<'_>) -> Result<Vec<(u64, u64)>, Flaw> {
    get_list(reader, |seq, rest| Ok((seq, rest.number()?)))
}

fn get_ranges(reader: &mut Reader<'_>) -> Result<Vec<(u64, u64)>, Flaw> {
    get_list(reader, |first, rest| Ok((first, first.saturating_add(rest.number()?))))
}

fn get_delays(reader: &mut Reader<'_>) -> Result<Vec<(u64, Delay)>, Flaw> {
    get_list(reader, |seq, rest| Ok((seq, Delay { since: rest.signed()?, duration_ns: rest.signed()? })))
}

fn put_delays(delays: impl ExactSizeIterator<Item = (u64, Delay)>, out: &mut Vec<u8>) {
    put(out, delays.len() as u64);
    let mut before = 0;
    for (seq, delay) in delays {
        put(out, seq - before);
        put_signed(out, delay.since);
        put_signed(out, delay.duration_ns);
        before = seq;
    }
}

fn put_runs(runs: &[Run], out: &mut Vec<u8>) {
    put(out, runs.len() as u64);
    let (mut seq, mut consumer_seq) = (0, 0);
    for run in runs {
        put(out, run.seq - seq);
        put(out, run.len);
        put_signed(out, run.consumer_seq.wrapping_sub(consumer_seq) as i64);
        (seq, consumer_seq) = (run.seq + run.len, run.consumer_seq + run.len);
    }
}

fn get_runs(reader: &mut Reader<'_>) -> Result<Vec<Run>, Flaw> {
    let count = reader.count()?;
    let mut runs = Vec::with_capacity(count);
    let (mut seq, mut consumer_seq) = (0u64, 0u64);
    for _ in 0..count {
        let start = seq.checked_add(reader.number()?).ok_or(Flaw::Number)?;
        let len = reader.number()?;
        let number = consumer_seq.wrapping_add(reader.signed()? as u64);
        if len > RUN_MAX || !(1..=NUMBER_MAX).contains(&start) || number > NUMBER_MAX {
            return Err(Flaw::Number);
        }
        runs.push(Run { seq: start, consumer_seq: number, len });
        (seq, consumer_seq) = (start + len, number + len);
    }
    Ok(runs)
}

fn get_members(reader: &mut Reader<'_>) -> Result<Vec<(u16, u64)>, Flaw> {
    let small = |(index, key): (u64, u64)| {
        let index = u16::try_from(index).ok().filter(|index| *index != NOBODY && key != 0);
        index.map(|index| (index, key)).ok_or(Flaw::Number)
    };
    get_pairs(reader)?.into_iter().map(small).collect()
}

fn put_owned(owned: &[Owned], out: &mut Vec<u8>) {
    put(out, owned.len() as u64);
    let mut before = 0;
    for Owned { seq, len, owner } in owned {
        put_signed(out, seq.wrapping_sub(before) as i64);
        put(out, *len);
        put(out, (*owner).into());
        before = seq + len;
    }
}

fn get_owned(reader: &mut Reader<'_>) -> Result<Vec<Owned>, Flaw> {
    let count = reader.count()?;
    let mut owned = Vec::with_capacity(count);
    let mut before = 0_u64;
    for _ in 0..count {
        let seq = before.wrapping_add(reader.signed()? as u64);
        let len = reader.number()?;
        let owner = u16::try_from(reader.number()?).map_err(|_| Flaw::Number)?;
        if len > RUN_MAX || !(1..=NUMBER_MAX).contains(&seq) {
            return Err(Flaw::Number);
        }
        owned.push(Owned { seq, len, owner });
        before = seq + len;
    }
    Ok(owned)
}
