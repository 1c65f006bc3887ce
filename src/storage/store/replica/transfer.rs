//! Transfers: how a follower reaches the state of its leader without the entries in between.
//!
//! A committed number never changes its message, so the follower keeps what it has applied. The leader sends these
//! *items*, each with its kind and four bytes of length:
//!
//! | item | content |
//! |---|---|
//! | 1 beginning | the applied entry, the number after which messages are sent, the last entry that has erased any, and which have gone |
//! | 2 messages | as the data of an entry |
//! | 4 window | the number after which ids are sent, the duplicate window, and when those ids came |
//! | 5 ids | each with the number of its message |
//! | 3 end | configuration, the stream's last number and remembered ids, consumers and values, and its summary; if it has had archived messages, its [`Whole`] |
//!
//! Archived messages are not sent.
//!
//! The follower removes and stores as a stream without a group does. In between it is in no state of its group, which it
//! records first. One last record switches it over. A transfer that breaks off leaves less to do for the next one.
//!
//! Items 4 and 5 bring the ids that the follower lacks, so a transfer that follows another one is short however many ids the
//! stream remembers. Where a server may not know these items, the end has all ids instead. Messages come without their ids, so a
//! follower whose last transfer broke off refuses a window that leaves some out, and asks for all with its next start.
//!
//! The items are cut into *chunks*. Each begins with the count of the bytes before it.

use bytes::{Buf as _, Bytes, BytesMut};

use super::applying::{UNREACHABLE_INDEX, configure};
use super::entry::{Body, BodyBuilder, EntryId, Summary};
use super::{Committed, Replica, Replicator, Role, Unapplied, records};
use crate::base::clock::Clock;
use crate::storage::log::format::varint::{Reader, put, put_bytes};
use crate::storage::log::{Kind, Message, Pending, SpaceClass, StreamId, Urgency};
use crate::storage::rules::{Rule, broken};
use crate::storage::store::streams::Streams;
use crate::storage::store::{Got, Hold, NotFound, Store, StreamSlot, decode_meta, encode_meta, reads};
use crate::storage::stream::{
    Draft, Ending, EndingIds, Gone, IdWindow, IdsToSend, Inbound, Numbering, Observer, RefusalReason, Stamp, Stream,
    Whole,
};

const BEGINNING: u8 = 1;
const MESSAGES: u8 = 2;
const END: u8 = 3;
const WINDOW: u8 = 4;
const IDS: u8 = 5;
const ITEM_HEAD_BYTES: usize = 5;
/// No item is larger: an end with 50 million ids, and its consumers.
const ITEM_BYTES_MAX: usize = 1 << 30;
/// Most bytes of items in a chunk.
const CHUNK_BYTES: usize = 256 << 10;
/// Bytes of memory that are searched for ids in one turn.
const SEARCH_BYTES: usize = 8 << 20;
/// Accounts that are read for in one turn.
const TURN_ACCOUNTS: usize = 4096;
/// The bit of a start that asks for all ids. No sequence number has it.
const ALL_IDS: u64 = 1 << 63;

/// A transfer on the leader's side. Cleaning spares the messages that it is going to send.
#[derive(Debug)]
pub struct Outgoing {
    of: StreamId,
    at: EntryId,
    /// Bytes that were sent, and those that are next.
    sent: u64,
    ready: BytesMut,
    /// What is not in `ready` yet, in its order.
    hold: Option<Hold>,
    /// The messages whose accounts the end is still to get.
    owed: Option<Hold>,
    window: Option<Vec<u8>>,
    ids_to_send: Option<IdsToSend>,
    end: Option<Vec<u8>>,
    /// The item that is being filled.
    messages: BodyBuilder,
    ids: Vec<u8>,
}

/// What a transfer has next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Chunk {
    /// To be sent.
    Bytes(Bytes),
    /// Something is being read, searched or repaired: ask again in the next turn.
    Later,
    /// All was given out.
    End,
    /// The stream cannot be read here. Another replica may do better.
    Failed,
}

/// What has become of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received {
    /// The next one may come.
    Taken,
    /// The disk has to catch up: offer it again in the next turn.
    Later,
    /// It was the last. The replica has applied this entry and has no others, for good when the log has flushed that.
    Complete(EntryId, Pending),
    /// It does not fit what has come before, or what the replica has, or the disk is full. Another transfer has to begin.
    Invalid,
}

/// A transfer on the follower's side.
#[derive(Debug, Default)]
pub struct Incoming {
    received: u64,
    items: BytesMut,
    /// The entry that it leads to, and what flushes the record of its beginning.
    begun: Option<(EntryId, Pending)>,
    /// The replica was complete when it began, and so had all ids up to this message.
    has_ids_upto: Option<u64>,
    /// Once the window has come: bytes of the replica's own ids whose place the new ones may take.
    replaced_id_bytes: Option<usize>,
    /// The size of what its end takes the place of, once that was needed.
    former_bytes: Option<usize>,
}

/// Why an item is not done with.
enum Unfinished {
    Later,
    Invalid,
}

/// Why the end of a transfer is not taken.
pub(super) enum Misfit {
    Senseless,
    /// The replica has other messages than the leader.
    Diverged,
}

impl Outgoing {
    /// The entry that it brings the follower to.
    #[must_use]
    pub fn at(&self) -> EntryId {
        self.at
    }

    fn push(&mut self, kind: u8, content: &[u8]) {
        self.ready.extend_from_slice(&[kind]);
        self.ready.extend_from_slice(&(content.len() as u32).to_le_bytes());
        self.ready.extend_from_slice(content);
    }

    /// The next chunk of a transfer: a little more than 256 KiB at most.
    pub(crate) fn next_chunk(&mut self, reader: &mut reads::Reader<'_>) -> Chunk {
        while self.ready.len() < CHUNK_BYTES
            && let Some(hold) = &mut self.hold
        {
            let got = reader.next_held(hold, |message| _ = self.messages.message(message));
            let is_over = got == Ok(Got::Nothing);
            match got {
                Ok(Got::Message | Got::Nothing) => {}
                Ok(Got::Later) if self.ready.is_empty() => return Chunk::Later,
                Ok(Got::Later) => break,
                Ok(Got::Unreadable(_)) | Err(_) => return Chunk::Failed,
            }
            if is_over || self.messages.bytes() >= CHUNK_BYTES {
                let messages = self.messages.finish();
                self.push(MESSAGES, &messages);
            }
            self.hold.take_if(|_| is_over);
        }
        if self.hold.is_none() && self.add_accounts(reader).is_err() {
            return Chunk::Failed;
        }
        if self.hold.is_none() && self.owed.is_none() && self.ready.len() < CHUNK_BYTES {
            self.push_ids_and_end(reader.streams);
        }
        if self.ready.is_empty() {
            reader.agenda.needs_turn |= self.end.is_some() && self.owed.is_none();
            return if self.end.is_some() { Chunk::Later } else { Chunk::End };
        }
        let (mut chunk, bytes) = (Vec::new(), self.ready.len().min(CHUNK_BYTES));
        put(&mut chunk, self.sent);
        chunk.extend_from_slice(&self.ready[..bytes]);
        self.ready.advance(bytes);
        self.sent += bytes as u64;
        Chunk::Bytes(chunk.into())
    }

    /// Reads a turn's share of the messages that are owed.
    fn add_accounts(&mut self, reader: &mut reads::Reader<'_>) -> Result<(), NotFound> {
        let Some((hold, end)) = self.owed.as_mut().zip(self.end.as_mut()) else { return Ok(()) };
        let accounting = reader.streams.existing(self.of).stream.config().accounting;
        for _ in 0..TURN_ACCOUNTS {
            match reader.next_held(hold, |message| Whole::encode_account(accounting, message, end))? {
                Got::Message => {}
                Got::Later => return Ok(()),
                Got::Unreadable(_) => return Err(NotFound),
                Got::Nothing => {
                    self.owed = None;
                    return Ok(());
                }
            }
        }
        reader.agenda.needs_turn = true;
        Ok(())
    }

    /// Goes on behind the messages, until an item of ids is full or a turn's share of them is searched.
    fn push_ids_and_end(&mut self, streams: &Streams) {
        if let Some(window) = self.window.take() {
            self.push(WINDOW, &window);
        }
        let (stream, mut searched) = (streams.stream(self.of).expect("a group has its replica"), 0);
        while self.ids.len() < CHUNK_BYTES
            && let Some(ids) = &mut self.ids_to_send
        {
            if searched >= SEARCH_BYTES {
                return;
            }
            match stream.encode_ids(ids, &mut self.ids) {
                Some(bytes) => searched += bytes,
                None => self.ids_to_send = None,
            }
        }
        if !self.ids.is_empty() {
            let ids = std::mem::take(&mut self.ids);
            self.push(IDS, &ids);
        }
        if let Some(end) = self.end.take_if(|_| self.ids_to_send.is_none()) {
            self.push(END, &end);
        }
    }
}

impl Replica {
    /// A transfer to `at` has begun. A log without that entry will apply none of those that it has, and needs their ids
    /// only, for its votes. Their messages would be part of each checkpoint, for which a full disk has no space.
    /// Returns by how many bytes the entries have shrunk.
    fn forget_overtaken_messages(&mut self, at: EntryId) -> u64 {
        if self.id_at(at.index) == Some(at) {
            return 0;
        }
        let bodies = self.unapplied.iter_mut().map(|unapplied| &mut unapplied.entry.data);
        bodies.filter(|data| Body::of(data).count > 0).map(|data| std::mem::take(data).len() as u64).sum()
    }
}

impl StreamSlot {
    /// The last item of a transfer from this replica.
    pub(super) fn end_of_transfer(&mut self, ids: EndingIds) -> Vec<u8> {
        let (stream, replica) = (&self.stream, self.replica.as_mut().expect("a group has its replica"));
        let mut end = Vec::new();
        put_bytes(&mut end, &encode_meta(stream.config(), &[]));
        stream.encode_ending(ids, &mut end);
        replica.committed.encode(stream, &mut end);
        Summary::of(stream).encode(&mut end);
        end
    }

    /// Switches a replica that has all messages of a transfer over. Returns the entries that it had.
    pub(super) fn end_transfer(
        &mut self,
        at: EntryId,
        end: &[u8],
        observer: &mut impl Observer,
    ) -> Result<std::collections::VecDeque<Unapplied>, Misfit> {
        let reader = &mut Reader::new(end);
        let mut decode = || {
            let (config, _) = decode_meta(reader.bytes().ok()?).filter(|(config, _)| config.validate().is_ok())?;
            let ending = Ending::decode(reader).ok().filter(|ending| ending.last_seq() >= self.stream.last_seq())?;
            Some((config, ending, Committed::decode(reader)?))
        };
        let (config, ending, committed) = decode().ok_or(Misfit::Senseless)?;
        self.stream.end_entry(observer);
        // Numbers without a message at the end come with the ending.
        let own = Summary::of(&self.stream);
        let differs = |other: Summary| own.messages != other.messages || own.messages > 0 && own.first != other.first;
        let summary = Summary::read(reader);
        let whole = (!reader.rest().is_empty()).then(|| Whole::decode(reader, &self.stream)).transpose();
        let whole = whole.map_err(|_| Misfit::Senseless)?;
        if whole.as_ref().map_or(summary.is_some_and(differs), |whole| !whole.fits(&self.stream)) {
            return Err(Misfit::Diverged);
        }
        let replica = self.replica.as_mut().ok_or(Misfit::Senseless)?;
        configure(&mut self.stream, config, observer);
        self.stream.adopt(ending, observer);
        whole.into_iter().for_each(|whole| whole.replace(&mut self.stream, replica.unapplied_runs(), observer));
        self.meta.clone_from(&committed.meta);
        replica.committed.replace(committed);
        (replica.applied, replica.commit, replica.awaits_transfer) = (at, at.index, None);
        (replica.role, replica.is_divergence_reported) = (Role::Follower, false);
        Ok(std::mem::take(&mut replica.unapplied))
    }
}

impl Store {
    /// Begins a transfer of what a leader has applied, to a follower with this [start](Streams::transfer_start).
    /// `may_split_ids` says that all servers know the items for ids, and the records that are made of them.
    pub fn begin_transfer(&mut self, of: StreamId, start: u64, may_split_ids: bool) -> Outgoing {
        let (start, ids_after) = (start & !ALL_IDS, if start & ALL_IDS == 0 { start } else { 0 });
        let stream = &self.streams.existing(of).stream;
        let (after, is_tiered) = (start.max(stream.archived_upto()), stream.tier().is_some());
        let hold = self.reader().hold_after(of, after).expect("a group has its replica");
        let owed = is_tiered.then(|| self.reader().hold_owed(of)).flatten();
        let slot = self.streams.slot_mut(of).expect("a group has its replica");
        let (window, ids_to_send) = may_split_ids.then(|| slot.stream.offer_ids(ids_after)).flatten().unzip();
        let mut end = slot.end_of_transfer(if may_split_ids { EndingIds::None } else { EndingIds::All });
        Whole::encode(&slot.stream, &mut end);
        let (stream, replica) = (&slot.stream, slot.replica.as_ref().expect("a group has its replica"));
        let mut beginning = Vec::new();
        replica.applied.encode(&mut beginning);
        put(&mut beginning, start);
        put(&mut beginning, stream.last_seq());
        put(&mut beginning, replica.committed.last_erasure);
        stream.encode_gone(&mut beginning);
        let mut outgoing = Outgoing {
            of,
            at: replica.applied,
            sent: 0,
            ready: BytesMut::new(),
            hold: Some(hold),
            owed,
            window,
            ids_to_send,
            end: Some(end),
            messages: BodyBuilder::default(),
            ids: Vec::new(),
        };
        outgoing.push(BEGINNING, &beginning);
        outgoing
    }

    /// Takes the next chunk of a transfer.
    pub fn receive_chunk(&mut self, now: &Clock, of: StreamId, incoming: &mut Incoming, chunk: &[u8]) -> Received {
        let reader = &mut Reader::new(chunk);
        let Ok(offset) = reader.number() else { return Received::Invalid };
        if offset > incoming.received || self.streams.replica_mut(of).is_leading() {
            return Received::Invalid;
        }
        if offset == incoming.received {
            incoming.items.extend_from_slice(reader.rest());
            incoming.received += reader.rest().len() as u64;
        }
        match self.take_items(now, of, incoming) {
            Ok(received) => received,
            Err(Unfinished::Later) => Received::Later,
            Err(Unfinished::Invalid) => Received::Invalid,
        }
    }

    /// Carries out the items that are there in whole. Returns what the last one has brought about, if it was among them.
    fn take_items(&mut self, now: &Clock, of: StreamId, incoming: &mut Incoming) -> Result<Received, Unfinished> {
        while let Some((&[kind, length @ ..], rest)) = incoming.items.split_first_chunk::<ITEM_HEAD_BYTES>() {
            let length = u32::from_le_bytes(length) as usize;
            require(length <= ITEM_BYTES_MAX, Unfinished::Invalid)?;
            let Some(item) = rest.get(..length) else { break };
            let is_first = incoming.received == incoming.items.len() as u64;
            match (kind, incoming.begun) {
                (BEGINNING, _) if is_first => {
                    if incoming.begun.is_none() {
                        let is_complete = !self.streams.replica_mut(of).is_incomplete();
                        incoming.has_ids_upto = is_complete.then(|| self.streams.existing(of).stream.last_seq());
                    }
                    self.take_beginning(now, of, item, &mut incoming.begun)?;
                }
                (MESSAGES, Some(_)) => self.take_messages(now, of, item)?,
                (WINDOW, Some(_)) => {
                    incoming.replaced_id_bytes =
                        Some(self.replicator().take_window(now, of, item, incoming.has_ids_upto)?);
                }
                (IDS, Some(_)) => {
                    let replaced = incoming.replaced_id_bytes.as_mut().ok_or(Unfinished::Invalid)?;
                    self.replicator().take_ids(now, of, item, replaced)?;
                }
                (END, Some((at, _))) => {
                    let ids = if incoming.replaced_id_bytes.is_some() { EndingIds::None } else { EndingIds::All };
                    let pending = self.take_end(now, of, at, (item, ids), &mut incoming.former_bytes)?;
                    return Ok(Received::Complete(at, pending));
                }
                _ => return Err(Unfinished::Invalid),
            }
            incoming.items.advance(ITEM_HEAD_BYTES + length);
        }
        Ok(Received::Taken)
    }

    fn take_beginning(
        &mut self,
        now: &Clock,
        of: StreamId,
        item: &[u8],
        begun: &mut Option<(EntryId, Pending)>,
    ) -> Result<(), Unfinished> {
        let reader = &mut Reader::new(item);
        let is_possible =
            |at: &EntryId| [at.term, at.index].iter().all(|number| (1..UNREACHABLE_INDEX).contains(number));
        let at = EntryId::decode(reader).filter(is_possible).ok_or(Unfinished::Invalid)?;
        let [Ok(start), Ok(last), Ok(last_erasure)] = [(); 3].map(|()| reader.number()) else {
            return Err(Unfinished::Invalid);
        };
        let gone = Gone::decode(reader).map_err(|_| Unfinished::Invalid)?;
        let slot = self.streams.slot_mut(of).expect("a group has its replica");
        let replica = slot.replica.as_mut().expect("a group has its replica");
        let is_receiving = matches!(replica.role, Role::Receiver);
        let is_memory = slot.stream.config().is_memory();
        if begun.is_none() {
            let has = if is_receiving { slot.draft.last_seq() } else { slot.stream.last_seq() };
            if replica.awaits_transfer == Some(UNREACHABLE_INDEX) {
                self.replicator().report_divergence(of, at.index);
                return Err(Unfinished::Invalid);
            }
            let is_ahead = replica.awaits_transfer.map_or(at.index > replica.applied.index, |index| at.index >= index);
            require(is_ahead && (start..=last).contains(&has), Unfinished::Invalid)?;
            replica.awaits_transfer = Some(at.index);
            let record = records::transfer(at.index, has);
            let pending = (!is_memory).then(|| self.log.control(now, Some(of), Kind::RaftMark, &record, Urgency::Now));
            *begun = Some((at, pending.unwrap_or(Pending::NONE)));
        }
        // Recovery takes the removals of a batch first, and runs of entries must not pass for those of the transfer.
        let is_recorded = begun.is_some_and(|(_, pending)| self.commits.is_flushed(pending));
        require(is_recorded, Unfinished::Later)?;
        let forgotten = self.streams.replica_mut(of).forget_overtaken_messages(at);
        self.replicas.unapplied_bytes -= if is_memory { 0 } else { forgotten };
        require(is_memory || self.log.has_space_for(SpaceClass::Removals(item.len())), Unfinished::Later)?;
        if !is_receiving {
            self.streams.replica_mut(of).role = Role::Receiver;
            let slot = self.streams.slot_mut(of).expect("a group has its replica");
            slot.stream.end_stretch();
            slot.draft.replace(Draft::without_limits(&slot.stream));
            slot.awaited = Pending::NONE;
        }
        if last_erasure > self.streams.replica_mut(of).applied.index && !broken(Rule::ErasureNotTransferred) {
            self.cleaner.overwrite_gone(&mut self.log, &self.streams, now, of, &gone);
        }
        let (stream, draft, mut recorder) = self.writer().decide(now, of).expect("a receiver decides");
        if !broken(Rule::RemovalsNotTransferred) {
            draft.on(stream).remove_gone(&gone, &mut recorder);
        }
        self.writer().decided(of, &[]);
        Ok(())
    }

    fn take_messages(&mut self, now: &Clock, of: StreamId, item: &[u8]) -> Result<(), Unfinished> {
        require(self.log.has_room(), Unfinished::Later)?;
        let body = Body::parse(item).filter(Body::is_sound).ok_or(Unfinished::Invalid)?;
        let last = self.streams.existing(of).draft.last_seq();
        for message in body.messages().map(|record| record.message).filter(|message| message.seq > last) {
            let Message { seq, time, subject, reply, headers, payload, expires, .. } = message;
            let numbering = Numbering::Restored(Stamp { seq, time });
            let inbound = Inbound { subject, reply, headers, payload, expires, numbering, ..Inbound::default() };
            match self.publish(now, of, &inbound).map_err(|refused| refused.why) {
                Ok(_) => {}
                Err(RefusalReason::Unsettled) => return Err(Unfinished::Later),
                Err(_) => return Err(Unfinished::Invalid),
            }
        }
        Ok(())
    }

    fn take_end(
        &mut self,
        now: &Clock,
        of: StreamId,
        at: EntryId,
        (item, ids): (&[u8], EndingIds),
        former_bytes: &mut Option<usize>,
    ) -> Result<Pending, Unfinished> {
        let slot = self.streams.existing(of);
        if !slot.draft.pending().is_none() || !slot.draft.is_accounted_for() {
            self.writer().expedite(of);
            return Err(Unfinished::Later);
        }
        let is_memory = slot.stream.config().is_memory();
        let slot = self.streams.slot_mut(of).expect("a group has its replica");
        if !is_memory && !self.log.has_space_for(SpaceClass::State { bytes: item.len(), former: 0 }) {
            let former = *former_bytes.get_or_insert_with(|| slot.end_of_transfer(ids).len());
            require(self.log.has_space_for(SpaceClass::State { bytes: item.len(), former }), Unfinished::Later)?;
        }
        let (unapplied_bytes, occupied) = (slot.unapplied_bytes(), Vec::from_iter(slot.stream.occupied()));
        let dropped = slot.end_transfer(at, item, &mut crate::storage::store::opening::Unobserved);
        if matches!(dropped, Err(Misfit::Diverged)) {
            self.replicator().report_divergence(of, at.index);
        }
        self.replicas.discard(&mut self.log, dropped.map_err(|_| Unfinished::Invalid)?);
        self.agenda.has_found = true;
        self.streams.note_resized(of);
        self.streams.forget_ids_of_follower(now, of);
        if is_memory {
            return Ok(Pending::NONE);
        }
        self.replicas.unapplied_bytes -= unapplied_bytes;
        self.log.expect_growth(item.len().saturating_sub(former_bytes.unwrap_or(0)));
        let stream = &self.streams.existing(of).stream;
        self.replicas.allow_tier_of(now, stream);
        let pending = self.log.control(now, Some(of), Kind::RaftMark, &records::transferred(at, item), Urgency::Now);
        // Some of its messages may be archived by now. The log uses their files again only when that record is flushed.
        for (segment, bytes) in occupied.into_iter().filter(|(segment, bytes)| stream.bytes_in(*segment) < *bytes) {
            self.log.erase_originals(segment);
            self.log.dead(segment, bytes - stream.bytes_in(segment));
        }
        Ok(pending)
    }
}

impl Streams {
    /// The number after which a follower needs the messages of a transfer, perhaps with [`ALL_IDS`]. It has that only after a
    /// leader has sent a window, and all later leaders know it then.
    #[must_use]
    pub(crate) fn transfer_start(&self, of: StreamId) -> u64 {
        let lacks_ids = self.replica(of).is_some_and(|replica| replica.committed.lacks_ids);
        self.stream(of).map_or(0, |stream| stream.last_seq()) | if lacks_ids { ALL_IDS } else { 0 }
    }
}

impl Replicator<'_> {
    /// Returns the bytes of the ids that the replica has given up.
    fn take_window(
        &mut self,
        now: &Clock,
        of: StreamId,
        item: &[u8],
        has_ids_upto: Option<u64>,
    ) -> Result<usize, Unfinished> {
        let window = IdWindow::decode(item).ok_or(Unfinished::Invalid)?;
        let stream = &self.streams.existing(of).stream;
        if window.after > 0 && (has_ids_upto != Some(window.after) || window.is_longer_than_that_of(stream)) {
            self.streams.replica_mut(of).committed.lacks_ids = true;
            return Err(Unfinished::Invalid);
        }
        self.record_item(now, of, &records::window(item), 0)?;
        Ok(self.streams.slot_mut(of).expect("a group has its replica").stream.expect_ids(window))
    }

    fn take_ids(&mut self, now: &Clock, of: StreamId, item: &[u8], replaced: &mut usize) -> Result<(), Unfinished> {
        require(Stream::are_ids(item), Unfinished::Invalid)?;
        let (record, former) = (records::ids(item), item.len().min(*replaced));
        self.record_item(now, of, &record, former)?;
        *replaced -= former;
        let stream = &mut self.streams.slot_mut(of).expect("a group has its replica").stream;
        stream.add_ids(item).map_err(|_| Unfinished::Invalid)
    }

    /// Appends the record of an item that takes the place of `former` bytes in checkpoints.
    fn record_item(&mut self, now: &Clock, of: StreamId, record: &[u8], former: usize) -> Result<(), Unfinished> {
        if !self.streams.existing(of).stream.config().is_memory() {
            let class = SpaceClass::State { bytes: record.len(), former };
            require(self.log.has_room() && self.log.has_space_for(class), Unfinished::Later)?;
            self.log.expect_growth(record.len() - former);
            self.log.control(now, Some(of), Kind::RaftMark, record, Urgency::Now);
        }
        Ok(())
    }
}

fn require(holds: bool, otherwise: Unfinished) -> Result<(), Unfinished> {
    if holds { Ok(()) } else { Err(otherwise) }
}
