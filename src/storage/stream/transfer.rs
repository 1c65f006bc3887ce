//! What a stream tells a copy of itself that has fallen behind, beside its messages.

use super::dedup::{Walk, decode_id, encode_id};
use super::*;
use crate::storage::log::Message;
use crate::storage::log::format::varint::{Reader, put, put_signed};
use crate::storage::rules::{Rule, broken};

/// What a stream knows that its living messages do not tell.
pub(crate) struct Ending {
    last: u64,
    last_time: Option<Time>,
    last_id: Option<u128>,
    unmarked: Seqs,
    dedup: Dedup,
}

/// Which ids an [`Ending`] has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EndingIds {
    All,
    /// They go before it.
    None,
}

impl Ending {
    /// The reverse of [`Stream::encode_ending`].
    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, Flaw> {
        let last = Some(reader.number()?).filter(|last| *last < config::SEQ_MAX).ok_or(Flaw("numbers"))?;
        let last_time = (reader.number()? != 0).then(|| reader.signed()).transpose()?;
        let last_id = (reader.number()? != 0).then(|| reader.array().map(u128::from_le_bytes)).transpose()?;
        Ok(Self { last, last_time, last_id, unmarked: Seqs::decode(reader)?, dedup: Dedup::decode(reader)? })
    }

    pub(crate) fn last_seq(&self) -> u64 {
        self.last
    }
}

/// What a copy has to know before it is given ids: for how long they are remembered, and when they came.
pub(crate) struct IdWindow {
    /// The copy keeps the ids that it has, of the messages up to this one. Zero if it gets all.
    pub(crate) after: u64,
    window: i64,
    buckets: Dedup,
}

impl IdWindow {
    /// The reverse of [`Stream::offer_ids`].
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let reader = &mut Reader::new(bytes);
        let (after, window) = (reader.number().ok()?, i64::try_from(reader.number().ok()?).ok()?);
        Some(Self { after, window, buckets: Dedup::decode_buckets(reader).ok()? })
    }

    /// Whether a stream may have forgotten ids that are still within this window.
    pub(crate) fn is_longer_than_that_of(&self, stream: &Stream) -> bool {
        self.window > stream.config.duplicate_window
    }
}

/// The ids that a copy is still to be given.
#[derive(Debug)]
pub(crate) struct IdsToSend(Walk);

/// The numbers of a stream that have no message.
pub(crate) struct Gone {
    first: u64,
    deleted: Seqs,
}

impl Gone {
    /// The reverse of [`Stream::encode_gone`].
    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, Flaw> {
        Ok(Self { first: reader.number()?, deleted: Seqs::decode(reader)? })
    }

    /// Ascending.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u64>> {
        std::iter::once(1..=self.first.saturating_sub(1)).chain(self.deleted.ranges())
    }
}

impl Stream {
    /// Whether any stream could have stored a message.
    #[inline]
    pub(crate) fn could_store(message: &Message<'_>) -> bool {
        (1..config::SEQ_MAX).contains(&message.seq)
            && (1..=SUBJECT_BYTES_MAX).contains(&message.subject.len())
            && message.reply.len() <= SUBJECT_BYTES_MAX
    }

    /// The segments with the living messages of a range, some more than once; of archived ones, those where they were.
    pub(crate) fn segments_in(&self, seqs: RangeInclusive<u64>) -> impl Iterator<Item = SegmentNo> {
        let (first, last) = (self.first.max(self.archived_upto() + 1).max(*seqs.start()), *seqs.end());
        let stretches = self.places.index.stretches(first).take_while(move |at| at.entry.first_seq <= last);
        let living = stretches.filter(move |at| self.live_in(at.entry.first_seq.max(first)..=at.upto.min(last)) > 0);
        let former = self.tier().map(|tier| tier.segments_in(seqs.clone())).into_iter().flatten();
        let pieces = self.places.pieces.range(seqs).flat_map(|(_, pieces)| pieces);
        living.map(|at| at.entry.position.segment()).chain(pieces.map(|piece| piece.segment)).chain(former)
    }

    /// Appends which numbers have no message.
    pub(crate) fn encode_gone(&self, out: &mut Vec<u8>) {
        put(out, self.first);
        self.deleted.encode(out);
    }

    /// How many messages that have gone are still to be accounted for.
    pub(crate) fn owed(&self) -> u64 {
        self.owed.len()
    }

    /// Their numbers.
    pub(crate) fn owed_seqs(&self) -> impl Iterator<Item = u64> {
        self.owed.ranges().flatten()
    }

    /// Appends which those are.
    pub(crate) fn encode_owed(&self, out: &mut Vec<u8>) {
        self.owed.encode(out);
    }

    /// Compares them with what another copy [has written](Stream::encode_owed). `None` if that lacks any of them, else
    /// whether it has more.
    pub(crate) fn owes_less_than(&self, other: &[u8]) -> Option<bool> {
        let other = Seqs::decode(&mut Reader::new(other)).ok()?;
        let shared = self.owed.ranges().map(|range| other.count(range)).sum::<u64>();
        (shared == self.owed.len()).then(|| other.len() > shared)
    }

    /// The [`IdWindow`] and the ids for a copy that has those of the messages up to `after`. `None` if there are no ids.
    pub(crate) fn offer_ids(&self, after: u64) -> Option<(Vec<u8>, IdsToSend)> {
        let dedup = self.dedup.as_deref().filter(|dedup| !dedup.is_empty())?;
        let (mut window, after) = (Vec::new(), if dedup.oldest() > after { 0 } else { after });
        put(&mut window, after);
        put(&mut window, self.config.duplicate_window.unsigned_abs());
        dedup.encode_buckets(after, &mut window);
        Some((window, IdsToSend(dedup.walk_after(after))))
    }

    /// Appends some of those ids, for [`Stream::add_ids`]. Returns the bytes of memory that it has searched for them, or `None`
    /// if none were left.
    pub(crate) fn encode_ids(&self, IdsToSend(walk): &mut IdsToSend, out: &mut Vec<u8>) -> Option<usize> {
        self.dedup.as_ref()?.step(walk, |id, seq| encode_id(id, seq, 0, out))
    }

    /// Whether [`Stream::add_ids`] takes these bytes.
    pub(crate) fn are_ids(bytes: &[u8]) -> bool {
        let reader = &mut Reader::new(bytes);
        std::iter::from_fn(|| (!reader.rest().is_empty()).then(|| decode_id(reader))).all(|id| id.is_ok())
    }

    /// Makes ready for the ids of a transfer. Returns by how many bytes its snapshot has shrunk.
    pub(crate) fn expect_ids(&mut self, IdWindow { after, window, buckets }: IdWindow) -> usize {
        // Its own window would forget them before the ending brings the configuration.
        self.config = Config { duplicate_window: window, ..self.config().clone() }.shared();
        let replaced = self.dedup.take_if(|_| after == 0);
        self.dedup.get_or_insert_with(|| Box::new(Dedup::new())).append_buckets(buckets);
        replaced.map_or(0, |dedup| dedup.encoded_bytes())
    }

    pub(crate) fn encode_ending(&self, ids: EndingIds, out: &mut Vec<u8>) {
        put(out, self.last);
        put(out, self.last_time.is_some().into());
        self.last_time.into_iter().for_each(|time| put_signed(out, time));
        put(out, self.last_id.is_some().into());
        out.extend(self.last_id.into_iter().flat_map(u128::to_le_bytes));
        self.lifetimes.unmarked.encode(out);
        self.dedup.as_deref().filter(|_| ids == EndingIds::All).unwrap_or(&Dedup::new()).encode(out);
    }

    /// Takes over the ending of the stream whose messages it has now, all of them placed. If that has no ids, it keeps its own.
    pub(crate) fn adopt(&mut self, ending: Ending, observer: &mut impl Observer) {
        self.replayed(observer);
        self.take_numbers(ending.last);
        (self.last_time, self.last_id, self.lifetimes.unmarked) = (ending.last_time, ending.last_id, ending.unmarked);
        if !ending.dedup.is_empty() {
            self.dedup = Some(Box::new(ending.dedup));
        }
        self.dedup.take_if(|dedup| dedup.is_empty() || broken(Rule::IdsNotTransferred));
    }
}
