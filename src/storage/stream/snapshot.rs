//! A stream as bytes, and back: what a checkpoint holds of it.
//!
//! The snapshot is that of the committed state. Entries that were not committed when it was taken are found by replay,
//! which begins early enough (see [`Stream::frame_snapshot`]). Released versions took it of all that was decided, which replay
//! handles alike.
//!
//! Layout: version, configuration (JSON, with its length), then varints and the parts in the order of
//! [`Stream::frame_snapshot`]. It lies in runs that have their own checksums. The last parts are there only after damage:
//! the numbers of damaged messages, and whether the bytes of lost ones still count. Without the latter they do. A stream that has had
//! archived messages has those parts too, and then its [`Tier`].
//!
//! Ids and subjects may be millions, so they are encoded in steps (`dedup.rs`, `index/subjects/capture.rs`), and come in
//! any order.

use super::dedup::{Capture, decode_id, skip_ids};
use super::index::subjects::{Restoring, Subject};
use super::*;
use crate::storage::log::format::varint::{Reader, put, put_bytes, put_signed};

const VERSION: u64 = 1;

/// The part of a snapshot that is encoded in steps.
pub(crate) struct Remainder {
    pub(crate) bytes: usize,
    ids: Option<Box<CapturedIds>>,
}

pub(super) struct CapturedIds {
    capture: Capture,
    /// What lies between them and the subjects.
    behind: Vec<u8>,
}

impl Stream {
    /// Appends what a snapshot has before its ids to `out`, and what it has behind its subjects to `behind`. Returns the
    /// rest, which [`Stream::begin_snapshot`] and [`Stream::continue_snapshot`] yield.
    ///
    /// Replay must begin with the batch of the oldest entry that is not committed yet, or earlier: what the snapshot
    /// knows already is recognised.
    pub(crate) fn frame_snapshot(&self, out: &mut Vec<u8>, behind: &mut Vec<u8>) -> Remainder {
        put(out, VERSION);
        put_bytes(out, &serde_json::to_vec(&*self.config).expect("a configuration is plain data"));
        for number in [self.first, self.last, self.messages, self.bytes, self.places.placed, self.losses.lost] {
            put(out, number);
        }
        for time in [self.first_time, self.last_time] {
            put(out, u64::from(time.is_some()));
            put_signed(out, time.unwrap_or(0));
        }
        put(out, u64::from(self.last_id.is_some()));
        out.extend_from_slice(&self.last_id.unwrap_or(0).to_le_bytes());
        for seqs in [&self.deleted, &self.owed, &self.lifetimes.unmarked, &self.lifetimes.exempt] {
            seqs.encode(out);
        }
        let capture = self.dedup.as_deref().unwrap_or(&Dedup::new()).begin_encoding(out);
        let mut ids = (capture.bytes() > 0).then(|| Box::new(CapturedIds { capture, behind: Vec::new() }));
        let out = ids.as_mut().map_or(out, |ids| &mut ids.behind);
        self.lifetimes.expiry.encode(out);
        self.places.index.encode(out);
        self.places.space.encode(out);
        put(out, self.places.pieces.len() as u64);
        for (seq, pieces) in &self.places.pieces {
            put(out, *seq);
            put(out, pieces.len() as u64);
            for piece in pieces {
                put(out, piece.number.into());
                put(out, u64::from(piece.segment.0));
                put(out, u64::from(piece.bytes));
            }
        }
        put(out, self.subjects.len());
        self.encode_head(behind);
        if !self.losses.damaged.is_empty()
            || self.losses.lost > 0
            || self.losses.counts_lost_bytes
            || self.places.tier.is_some()
        {
            self.losses.damaged.encode(behind);
            put(behind, self.losses.counts_lost_bytes.into());
            self.places.tier.iter().for_each(|tier| tier.encode(behind));
        }
        let id_bytes = ids.as_ref().map_or(0, |ids| ids.capture.bytes() + ids.behind.len());
        Remainder { bytes: id_bytes + self.subjects.encoded_bytes(), ids }
    }

    /// Fixes what the frame has just left for [`Stream::continue_snapshot`], whatever happens to the stream afterwards.
    pub(crate) fn begin_snapshot(&mut self, remainder: Remainder) {
        self.captured_ids = remainder.ids;
        self.subjects.begin_capture();
    }

    /// Appends more of that to `out`, until `budget` is used up. Returns whether that was the rest.
    pub(crate) fn continue_snapshot(&mut self, out: &mut Vec<u8>, budget: &mut usize) -> bool {
        if let Some(ids) = &mut self.captured_ids {
            if !ids.capture.encode(self.dedup.as_deref(), out, budget) || *budget == 0 {
                return false;
            }
            out.append(&mut ids.behind);
            self.captured_ids = None;
        }
        self.subjects.encode_captured(out, budget)
    }

    /// The rest is not wanted.
    pub(crate) fn abandon_snapshot(&mut self) {
        self.captured_ids = None;
        self.subjects.abandon_capture();
    }

    /// Appends a whole snapshot to `out`.
    #[cfg(test)]
    pub(crate) fn snapshot(&mut self, out: &mut Vec<u8>) {
        let (mut behind, mut budget) = (Vec::new(), usize::MAX);
        let remainder = self.frame_snapshot(out, &mut behind);
        let end = out.len() + remainder.bytes;
        self.begin_snapshot(remainder);
        assert!(self.continue_snapshot(out, &mut budget));
        assert_eq!(out.len(), end);
        out.append(&mut behind);
    }

    /// The stream of a snapshot, with its ids.
    #[cfg(test)]
    pub(crate) fn restore_whole(bytes: &[u8], stream_id: StreamId) -> Result<Self, Flaw> {
        let (mut stream, ids) = Self::restore(bytes, stream_id)?;
        ids.into_iter().try_for_each(|ids| stream.add_ids(ids))?;
        Ok(stream)
    }

    /// Takes ids of a snapshot or of a transfer, in any order.
    ///
    /// # Errors
    /// What is wrong with the bytes.
    pub(crate) fn add_ids(&mut self, ids: &[u8]) -> Result<(), Flaw> {
        let Some(dedup) = &mut self.dedup else { return Ok(()) };
        let reader = &mut Reader::new(ids);
        while !reader.rest().is_empty() {
            let (id, seq) = decode_id(reader)?;
            dedup.add(id, seq);
            self.captured_ids.iter_mut().for_each(|ids| _ = ids.capture.later.insert(id));
        }
        Ok(())
    }

    /// The stream of a snapshot, and the pieces of `bytes` that [`Stream::add_ids`] is still to be given. Those may be
    /// too large to be in memory beside all that is made of them.
    ///
    /// # Errors
    /// What is wrong with the bytes.
    pub(crate) fn restore(bytes: &[u8], stream_id: StreamId) -> Result<(Self, Vec<&[u8]>), Flaw> {
        let reader = &mut Reader::new(bytes);
        if reader.number()? != VERSION {
            return Err(Flaw("version of the snapshot"));
        }
        let config: Config = serde_json::from_slice(reader.bytes()?).map_err(|_| Flaw("configuration"))?;
        config.validate().map_err(|_| Flaw("configuration"))?;
        let mut stream = Self::new(config, stream_id);
        stream.first = reader.number()?;
        stream.last = reader.number()?;
        stream.messages = reader.number()?;
        stream.bytes = reader.number()?;
        stream.places.placed = reader.number()?;
        stream.losses.lost = reader.number()?;
        if stream.first == 0 || stream.last >= config::SEQ_MAX || stream.first > stream.last + 1 {
            return Err(Flaw("numbers"));
        }
        for time in [&mut stream.first_time, &mut stream.last_time] {
            let is_some = reader.number()? != 0;
            let value = reader.signed()?;
            *time = is_some.then_some(value);
        }
        let has_id = reader.number()? != 0;
        let id = u128::from_le_bytes(reader.array()?);
        stream.last_id = has_id.then_some(id);
        stream.deleted = Seqs::decode(reader)?;
        stream.owed = Seqs::decode(reader)?;
        // Before there were markers, those of the owed messages stood here that had become too old.
        stream.lifetimes.unmarked = Seqs::decode(reader)?;
        stream.owed.ranges().for_each(|range| stream.lifetimes.unmarked.remove_range(range));
        stream.lifetimes.exempt = Seqs::decode(reader)?;
        stream.dedup = Some(Dedup::decode_buckets(reader)?).filter(|dedup| !dedup.is_empty()).map(Box::new);
        let ids = skip_ids(reader)?;
        stream.lifetimes.expiry = Expiry::decode(reader)?;
        stream.places.index = Index::decode(reader)?;
        stream.places.space = Space::decode(reader)?;
        for _ in 0..reader.count()? {
            let seq = reader.number()?;
            let mut pieces = Vec::new();
            for _ in 0..reader.count()? {
                let number = reader.small()?;
                pieces.push(Piece { number, segment: SegmentNo(reader.small()?), bytes: reader.small()? });
            }
            stream.places.pieces.insert(seq, pieces);
        }
        stream.decode_subjects(reader)?;
        stream.decode_head(reader)?;
        if reader.end().is_err() {
            stream.losses.damaged = Seqs::decode(reader)?;
        }
        stream.losses.counts_lost_bytes =
            if reader.end().is_err() { reader.number()? != 0 } else { stream.losses.lost > 0 };
        if reader.end().is_err() {
            stream.places.tier = Some(Box::new(Tier::decode(reader)?));
        }
        reader.end()?;
        if stream.live_in(stream.first..=stream.last) != stream.messages {
            return Err(Flaw("number of messages"));
        }
        stream.places.restart_bits(stream.last);
        Ok((stream, ids))
    }

    pub(super) fn decode_subjects(&mut self, reader: &mut Reader<'_>) -> Result<(), Flaw> {
        let (subjects, mut counted) = (reader.count()?, 0_u64);
        let mut restoring = Restoring::new(subjects);
        for _ in 0..subjects {
            let text = self.config.accounting.subject_of(reader.bytes()?);
            let (count, last) = (reader.number()?, reader.number()?);
            let first = last.checked_sub(reader.number()?).ok_or(Flaw("subject's first message"))?;
            let is_exact = reader.number()? != 0;
            let size = reader.small()?;
            let mut older = VecDeque::new();
            let mut before = 0_u64;
            for _ in 0..reader.count()? {
                let seq = before.checked_add(reader.number()?).ok_or(Flaw("subject's messages"))?;
                older.push_back(Kept { seq, size: reader.small()?, record: reader.small()? });
                before = seq;
            }
            let is_sound = count > 0
                && last <= self.last
                && older.back().is_none_or(|kept| kept.seq < last)
                && (older.len() as u64) < count
                && text.len() <= SUBJECT_BYTES_MAX;
            if !is_sound || !restoring.add(text, Subject { count, first, last, is_exact, size }, older) {
                return Err(Flaw("subject"));
            }
            counted = counted.checked_add(count).ok_or(Flaw("number of messages"))?;
        }
        self.subjects = restoring.finish();
        if counted != self.messages + self.owed.len() + self.losses.lost {
            return Err(Flaw("messages of the subjects"));
        }
        Ok(())
    }

    fn encode_head(&self, out: &mut Vec<u8>) {
        put(out, self.head.upto());
        put(out, self.head.len() as u64);
        let mut before = 0;
        for known in self.head.iter() {
            put(out, known.seq - before);
            put_signed(out, known.time);
            put_bytes(out, self.subjects.text(known.subject));
            put(out, u64::from(known.size));
            put(out, u64::from(known.record));
            before = known.seq;
        }
    }

    fn decode_head(&mut self, reader: &mut Reader<'_>) -> Result<(), Flaw> {
        let upto = reader.number()?;
        let mut head = Head::default();
        let mut before = 0_u64;
        for _ in 0..reader.count()? {
            let seq =
                before.checked_add(reader.number()?).filter(|seq| *seq > before).ok_or(Flaw("oldest messages"))?;
            let time = reader.signed()?;
            let subject = reader.bytes()?;
            let subject = self.config.accounting.subject_of(subject);
            let subject = self.subjects.find(subject).ok_or(Flaw("subject of the oldest messages"))?;
            let (size, record) = (reader.small()?, reader.small()?);
            if !self.is_live(seq) || seq > upto {
                return Err(Flaw("oldest messages"));
            }
            head.push(Known { seq, time, subject, size, record });
            before = seq;
        }
        head.extend(upto);
        if self.messages > 0 && upto >= self.first && self.live_in(self.first..=upto) != head.len() as u64 {
            return Err(Flaw("oldest messages"));
        }
        self.head = head;
        Ok(())
    }
}
