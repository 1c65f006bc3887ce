//! What a stream tells a copy of itself that has fallen behind, beside its messages.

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
    pub(crate) fn could_store(message: &Message<'_>) -> bool {
        (1..config::SEQ_MAX).contains(&message.seq)
            && (1..=SUBJECT_BYTES_MAX).contains(&message.subject.len())
            && message.reply.len() <= SUBJECT_BYTES_MAX
    }

    /// The segments with the living messages of a range, some more than once.
    pub(crate) fn segments_in(&self, seqs: RangeInclusive<u64>) -> impl Iterator<Item = SegmentNo> {
        let (first, last) = (self.first.max(*seqs.start()), *seqs.end());
        let stretches = self.index.stretches(first).take_while(move |at| at.entry.first_seq <= last);
        let living = stretches.filter(move |at| self.live_in(at.entry.first_seq.max(first)..=at.upto.min(last)) > 0);
        let pieces = self.pieces.range(seqs).flat_map(|(_, pieces)| pieces);
        living.map(|at| at.entry.position.segment()).chain(pieces.map(|piece| piece.segment))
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

    pub(crate) fn encode_ending(&self, out: &mut Vec<u8>) {
        put(out, self.last);
        put(out, self.last_time.is_some().into());
        self.last_time.into_iter().for_each(|time| put_signed(out, time));
        put(out, self.last_id.is_some().into());
        out.extend(self.last_id.into_iter().flat_map(u128::to_le_bytes));
        self.unmarked.encode(out);
        self.dedup.as_deref().unwrap_or(&Dedup::new()).encode(out);
    }

    /// Takes over the ending of the stream whose messages it has now, all of them placed.
    pub(crate) fn adopt(&mut self, ending: Ending, observer: &mut impl Observer) {
        self.replayed(observer);
        self.take_numbers(ending.last);
        (self.last_time, self.last_id, self.unmarked) = (ending.last_time, ending.last_id, ending.unmarked);
        self.dedup =
            Some(ending.dedup).filter(|dedup| !dedup.is_empty() && !broken(Rule::IdsNotTransferred)).map(Box::new);
    }
}
