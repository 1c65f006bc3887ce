//! A replica in the log and in checkpoints, and its recovery from both.
//!
//! Its records are of kind `RaftMark`. Each begins with its form; numbers are varints, and an id is term and index.
//!
//! | form | content |
//! |---|---|
//! | 1 creation | Raft state with its length; configuration and the protocol's record, as in a `StreamMeta` |
//! | 2 state | Raft state; empty if the replica is set aside |
//! | 3 entry | id, term of the entry before, the data up to its messages, which are the rest of the transaction |
//! | 4 commit | id: the entries up to this one are applied |
//! | 5 transfer | index, the last message so far: from here on messages and removals come as for a stream without a group |
//! | 6 transferred | id; configuration, the stream's ending, what is [committed](Committed) beside it, and its summary |
//! | 7 conversion | Raft state with its length; the rest as in form 6, without the id |
//! | 8 window, 9 ids | those items of a transfer (`transfer.rs`) |
//!
//! An entry counts only if it follows the one before, and a commit only for entries of its term. So behind
//! damage a replica stays in an earlier state of its group, from which it catches up.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::applying::replay_changes;
use super::entry::{Body, BodyBuilder, EntryId, RaftEntry};
use super::stranded::Stranded;
use super::{Committed, Replica, Unapplied};
use crate::storage::branches::{Branch, reach};
use crate::storage::log::format::varint::{Reader, put, put_bytes, put_signed};
use crate::storage::log::recovery::Effect;
use crate::storage::log::{Kind, Message, PlacedRun, Position, StreamId};
use crate::storage::rules::{Rule, broken};
use crate::storage::store::checkpoint::{OF_REPLICA, OF_REPLICA_IN_MEMORY};
use crate::storage::store::opening::Unobserved;
use crate::storage::store::{StreamSlot, decode_meta};
use crate::storage::stream::{IdWindow, Stream};

const CREATION: u8 = 1;
const STATE: u8 = 2;
const ENTRY: u8 = 3;
const COMMIT: u8 = 4;
const TRANSFER: u8 = 5;
const TRANSFERRED: u8 = 6;
const CONVERSION: u8 = 7;
const WINDOW: u8 = 8;
const IDS: u8 = 9;

pub(super) fn creation(state: &[u8], base: &[u8]) -> Vec<u8> {
    let mut record = vec![CREATION];
    put_bytes(&mut record, state);
    record.extend_from_slice(base);
    record
}

pub(super) fn state(state: &[u8]) -> Vec<u8> {
    [&[STATE], state].concat()
}

pub(super) fn entry(id: EntryId, term_before: u64, body: &Body<'_>) -> Vec<u8> {
    let mut record = vec![ENTRY];
    id.encode(&mut record);
    put(&mut record, term_before);
    record.extend_from_slice(body.head);
    record
}

pub(super) fn commit(id: EntryId) -> Vec<u8> {
    let mut record = vec![COMMIT];
    id.encode(&mut record);
    record
}

pub(super) fn transfer(index: u64, start: u64) -> Vec<u8> {
    let mut record = vec![TRANSFER];
    put(&mut record, index);
    put(&mut record, start);
    record
}

pub(super) fn window(item: &[u8]) -> Vec<u8> {
    [&[WINDOW], item].concat()
}

pub(super) fn ids(item: &[u8]) -> Vec<u8> {
    [&[IDS], item].concat()
}

pub(super) fn transferred(id: EntryId, ending: &[u8]) -> Vec<u8> {
    let mut record = vec![TRANSFERRED];
    id.encode(&mut record);
    record.extend_from_slice(ending);
    record
}

pub(super) fn conversion(state: &[u8], ending: &[u8]) -> Vec<u8> {
    let mut record = vec![CONVERSION];
    put_bytes(&mut record, state);
    record.extend_from_slice(ending);
    record
}

impl Replica {
    /// The beginning of its snapshot, which that of the stream follows. For one in memory it is the whole.
    pub(in crate::storage::store) fn snapshot(&mut self, stream: &Stream) -> Vec<u8> {
        if stream.config().is_memory() {
            return [&[OF_REPLICA_IN_MEMORY], &creation(&self.state, &self.base)[..]].concat();
        }
        let mut snapshot = vec![OF_REPLICA];
        let out = &mut snapshot;
        put_bytes(out, &self.state);
        self.applied.encode(out);
        put(out, self.awaits_transfer.map_or(0, |index| index + 1));
        self.committed.encode(stream, out);
        put(out, self.unapplied.len() as u64);
        for Unapplied { entry, runs, replaces, .. } in &self.unapplied {
            put(out, entry.id.term);
            put_bytes(out, &entry.data);
            put(out, u64::from(*replaces));
            put(out, runs.as_ref().map_or(0, |runs| runs.len() as u64 + 1));
            runs.iter().flatten().for_each(|run| encode_run(run, out));
        }
        snapshot
    }
}

/// The replica of a snapshot, whose first byte is `what`, and its ids as [`Stream::restore`] leaves them.
pub(in crate::storage::store) fn restore(of: StreamId, what: u8, rest: &[u8]) -> Option<(Box<StreamSlot>, Vec<&[u8]>)> {
    if what == OF_REPLICA_IN_MEMORY {
        return Some((create(of, rest.strip_prefix(&[CREATION])?)?, Vec::new()));
    }
    let reader = &mut Reader::new(rest);
    let (state, applied, awaits_transfer) = (reader.bytes().ok()?, EntryId::decode(reader)?, reader.number().ok()?);
    let committed = Committed::decode(reader)?;
    let unapplied = (1..=reader.count().ok()? as u64).map(|step| {
        let id = EntryId { term: reader.number().ok()?, index: applied.index + step };
        let data = Bytes::copy_from_slice(reader.bytes().ok().filter(|data| Body::parse(data).is_some())?);
        let replaces = reader.number().ok()? != 0;
        let runs = match reader.number().ok()?.checked_sub(1) {
            Some(count) => Some((0..count).map(|_| decode_run(of, reader)).collect::<Option<_>>()?),
            None => None,
        };
        Some(Unapplied { entry: RaftEntry { id, data }, transaction: None, runs, replaces })
    });
    let unapplied = unapplied.collect::<Option<_>>()?;
    let (stream, ids) = Stream::restore(reader.bytes().ok()?, of).ok()?;
    let mut replica = Replica::new(stream.config(), &[], state);
    (replica.applied, replica.commit, replica.unapplied) = (applied, applied.index, unapplied);
    // What lies before the snapshot is not read.
    (replica.awaits_transfer, replica.has_stray_runs) = (awaits_transfer.checked_sub(1), true);
    let mut slot = StreamSlot::new(stream, &committed.meta);
    replica.committed = committed;
    slot.replica = Some(replica);
    Some((slot, ids))
}

fn create(of: StreamId, record: &[u8]) -> Option<Box<StreamSlot>> {
    let mut reader = Reader::new(record);
    let (state, (config, meta)) = (reader.bytes().ok()?, decode_meta(reader.rest())?);
    Some(StreamSlot::of_replica(of, config, meta, state))
}

fn encode_run(run: &PlacedRun, out: &mut Vec<u8>) {
    let sizes = [run.count, run.content_bytes, run.piece].map(u64::from);
    for number in [run.position.to_bits(), run.first_seq, run.last_seq].into_iter().chain(sizes) {
        put(out, number);
    }
    put_signed(out, run.first_time);
    put_signed(out, run.last_time);
}

fn decode_run(stream: StreamId, reader: &mut Reader<'_>) -> Option<PlacedRun> {
    Some(PlacedRun {
        kind: Kind::Messages,
        stream,
        position: Position::from_bits(reader.number().ok()?)?,
        first_seq: reader.number().ok()?,
        last_seq: reader.number().ok()?,
        count: reader.small().ok()?,
        content_bytes: reader.small().ok()?,
        piece: reader.small().ok()?,
        first_time: reader.signed().ok()?,
        last_time: reader.signed().ok()?,
        first_live: 0,
        saved_bytes: 0,
        moved_from: None,
    })
}

/// Takes the records of replicas while a log is opened.
#[derive(Debug, Default)]
pub(in crate::storage::store) struct Recovery {
    /// The entry whose transaction is being told. It is appended when something else comes, since the last pieces of a
    /// large message are told after the message.
    entry: Option<Gathered>,
    messages: BodyBuilder,
    /// Replicas that lack records since their last transfer began. The rest of it would leave a hole that no later
    /// transfer fills, and messages that seem to be of a transfer may be of an entry that was never committed.
    distrusted: BTreeSet<StreamId>,
    /// Replicas that were incomplete when their last transfer began. If that counts on their ids, damage has taken an end.
    resumed: BTreeSet<StreamId>,
    pub(in crate::storage::store) stranded: Stranded,
}

#[derive(Debug)]
struct Gathered {
    of: StreamId,
    id: EntryId,
    term_before: u64,
    head: Vec<u8>,
    count: u32,
    runs: Vec<PlacedRun>,
    effect: Effect,
}

type Slots = BTreeMap<StreamId, Box<StreamSlot>>;

impl Recovery {
    /// A record of kind `RaftMark`. `None` if it makes no sense.
    pub(in crate::storage::store) fn record(
        &mut self,
        slots: &mut Slots,
        of: StreamId,
        effect: Effect,
        record: &[u8],
    ) -> Option<()> {
        let (&form, rest) = record.split_first()?;
        let reader = &mut Reader::new(rest);
        if form == ENTRY {
            let (id, term_before) = (EntryId::decode(reader)?, reader.number().ok()?);
            let (head, count) = (reader.rest().to_vec(), Body::parse(reader.rest())?.count);
            self.entry = Some(Gathered { of, id, term_before, head, count, runs: Vec::new(), effect });
            return Some(());
        }
        if effect == Effect::PlaceOnly {
            return Some(());
        }
        // What was appended when the disk failed is there twice, and its replica may have ended in between.
        let Some(slot) = slots.get_mut(&of).filter(|slot| slot.replica.is_some()) else {
            if form == CREATION {
                slots.insert(of, create(of, rest)?);
            } else if let Some(slot) = slots.get_mut(&of).filter(|_| form == CONVERSION) {
                slot.replay_conversion(reader.bytes().ok()?, reader.rest());
            }
            return Some(());
        };
        let replica = slot.replica.as_mut()?;
        match form {
            CREATION | CONVERSION => {}
            STATE => replica.state = rest.into(),
            COMMIT => {
                let id = EntryId::decode(reader)?;
                replica.recorded_commit = replica.recorded_commit.max(id);
                // Behind damage: the earlier entries of the same leader are committed too.
                let known =
                    replica.unapplied().map(|entry| entry.id).rfind(|it| it.term == id.term && it.index <= id.index);
                if known != Some(id) {
                    self.stranded.note_commit(of, id);
                }
                known.into_iter().for_each(|known| slot.replay_commit(known));
            }
            TRANSFER => {
                let (index, start) = (reader.number().ok()?, reader.number().ok()?);
                let settles = replica.committed.owes_more && index == replica.applied.index;
                if index > replica.applied.index || replica.is_incomplete() || settles {
                    match replica.awaits_transfer {
                        None => _ = self.resumed.remove(&of),
                        Some(awaited) if awaited != index => _ = self.resumed.insert(of),
                        // The record may be there twice.
                        Some(_) => {}
                    }
                    replica.awaits_transfer = replica.awaits_transfer.max(Some(index));
                    slot.stream.end_stretch();
                    if start <= slot.stream.last_seq() {
                        self.distrusted.remove(&of);
                    } else {
                        self.distrusted.insert(of);
                    }
                }
            }
            WINDOW | IDS if !replica.is_incomplete() || self.distrusted.contains(&of) => {}
            WINDOW => match IdWindow::decode(rest)? {
                window if window.after > 0 && self.resumed.contains(&of) => _ = self.distrusted.insert(of),
                window => _ = slot.stream.expect_ids(window),
            },
            IDS => slot.stream.add_ids(rest).ok()?,
            TRANSFERRED => {
                let id = EntryId::decode(reader)?;
                if replica.awaits_transfer == Some(id.index) && !self.distrusted.contains(&of) {
                    slot.end_transfer(id, reader.rest(), &mut Unobserved).ok()?;
                }
            }
            _ => return None,
        }
        Some(())
    }

    /// A run of messages. Returns whether it was one of an entry, or for another reason is not to be replayed.
    pub(in crate::storage::store) fn messages<'a>(
        &mut self,
        slots: &mut Slots,
        run: &PlacedRun,
        messages: impl Iterator<Item = Message<'a>>,
    ) -> bool {
        let is_expected = |entry: &&mut Gathered| entry.of == run.stream && self.messages.count() < entry.count;
        if let Some(entry) = self.entry.as_mut().filter(is_expected).filter(|_| run.moved_from.is_none()) {
            entry.runs.push(*run);
            messages.for_each(|message| _ = self.messages.message(&message));
            return true;
        }
        self.end_entry(slots);
        let Some(slot) = slots.get_mut(&run.stream) else { return false };
        let Some(replica) = &mut slot.replica else { return false };
        if run.moved_from.is_some() {
            slot.stream.placed(run, &mut Unobserved);
            return true;
        }
        let is_stray = !replica.is_incomplete() || self.distrusted.contains(&run.stream);
        replica.has_stray_runs |= is_stray;
        is_stray
    }

    /// A further piece of a message. Returns whether that is one of an entry.
    pub(in crate::storage::store) fn piece(&mut self, run: &PlacedRun) -> bool {
        let entry = self.entry.as_mut().filter(|entry| entry.of == run.stream && run.moved_from.is_none());
        entry.map(|entry| entry.runs.push(*run)).is_some()
    }

    /// A run of a replica is damaged. If it was part of an entry, that stays incomplete.
    pub(in crate::storage::store) fn damaged(&mut self, slots: &mut Slots, run: &PlacedRun) {
        self.end_entry(slots);
        if run.moved_from.is_none() {
            self.distrusted.insert(run.stream);
        }
    }

    /// Batches are missing here.
    pub(in crate::storage::store) fn gap(&mut self, slots: &mut Slots) {
        self.end_entry(slots);
        self.distrusted.extend(slots.iter().filter(|(_, slot)| slot.replica.is_some()).map(|(of, _)| *of));
    }

    /// Whether a record of removals counts. A replica has such only in a transfer.
    pub(in crate::storage::store) fn takes_removal(&self, slot: &StreamSlot) -> bool {
        let is_trusted = !self.distrusted.contains(&slot.stream.stream_id());
        slot.replica.as_ref().is_none_or(|replica| replica.is_incomplete() && is_trusted)
    }

    /// Appends the entry that was told last, if all of it is there.
    pub(in crate::storage::store) fn end_entry(&mut self, slots: &mut Slots) {
        let Some(Gathered { of, id, term_before, head, count, runs, effect }) = self.entry.take() else { return };
        let is_whole = self.messages.count() == count;
        let data = self.messages.finish_behind(&head);
        let Some(replica) = slots.get_mut(&of).and_then(|slot| slot.replica.as_mut()) else { return };
        let is_new = is_whole && id.index > replica.applied.index;
        if is_new && replica.id_at(id.index) == Some(id) {
            // The snapshot has it, and may not know where it is.
            replica.unapplied[(id.index - replica.applied.index - 1) as usize].runs = Some(runs);
        } else if is_new
            && effect == Effect::Whole
            && replica.id_at(id.index - 1).is_some_and(|before| before.term == term_before)
        {
            self.stranded.forget(of, id.index);
            let replaced = replica.truncate(id.index);
            let (entry, replaces) = (RaftEntry { id, data }, replica.take_replaces(&replaced));
            replica.unapplied.push_back(Unapplied { entry, transaction: None, runs: Some(runs), replaces });
        } else {
            replica.has_stray_runs = true;
            if is_new && effect == Effect::Whole {
                reach(Branch::EntryStranded);
                self.stranded.insert(of, term_before, RaftEntry { id, data });
            }
        }
    }
}

impl StreamSlot {
    fn replay_commit(&mut self, id: EntryId) {
        let Some(replica) = self.replica.as_mut() else { return };
        replica.commit = replica.commit.max(id.index);
        while let Some(Unapplied { entry, runs, replaces, .. }) =
            self.replica.as_mut().and_then(|it| it.pop_applicable())
        {
            if replaces {
                self.stream.end_stretch();
            }
            let body = Body::of(&entry.data);
            let is_sound = replay_changes(&mut self.stream, &body, &mut Unobserved);
            runs.iter().flatten().for_each(|run| self.stream.placed(run, &mut Unobserved));
            self.finish_entry(&body, is_sound, None);
        }
    }

    /// The log has been read. `has_loss` says whether records of this replica may be missing that were flushed.
    pub(in crate::storage::store) fn replica_opened(&mut self, has_loss: bool) {
        let Some(replica) = &mut self.replica else { return };
        let placed = replica.unapplied.iter().take_while(|unapplied| unapplied.runs.is_some()).count();
        replica.may_have_lost = has_loss || placed < replica.unapplied.len();
        replica.unapplied.truncate(if broken(Rule::UnappliedForgotten) { 0 } else { placed });
        replica.has_stray_runs |= replica.may_have_lost || self.stream.config().is_memory();
        replica.commit = replica.applied.index;
        replica.awaits_transfer.take_if(|_| broken(Rule::PartialTransferTrusted));
    }
}
