//! The state of a stream that has archived messages, for a copy that is given only the others.
//!
//! Such a copy cannot count subjects and bytes by itself. So it gets them at the end of its transfer, with the list of objects, and keeps
//! of its own only where its messages lie in its log. It has no place for a removed message that its leader has yet to account for, so
//! the accounts of those follow the state.

use super::change::{Cause, Change};
use super::*;
use crate::storage::log::format::varint::{Reader, put, put_bytes};
use crate::storage::log::{Message, PlacedRun};

/// A stream without places, ids and head.
pub(crate) struct Whole(Box<Stream>);

/// It has neither places nor consumers.
struct Nobody;

impl Observer for Nobody {
    fn dead(&mut self, _: SegmentNo, _: u64) {}

    fn removed(&mut self, _: RangeInclusive<u64>) {}
}

impl Whole {
    /// Appends nothing for a stream that has never had an archived message.
    pub(crate) fn encode(stream: &Stream, out: &mut Vec<u8>) {
        let Some(tier) = stream.tier() else { return };
        let Stream { first, last, messages, bytes, deleted, owed, losses, lifetimes, subjects, .. } = stream;
        for number in [*first, *last, *messages, *bytes, losses.lost, losses.counts_lost_bytes.into()] {
            put(out, number);
        }
        [deleted, owed, &losses.damaged, &lifetimes.exempt].into_iter().for_each(|seqs| seqs.encode(out));
        lifetimes.expiry.encode(out);
        tier.encode(out);
        subjects.encode_all(out);
    }

    /// Appends the account of a message that is owed and not archived.
    pub(crate) fn encode_account(accounting: Accounting, message: &Message<'_>, out: &mut Vec<u8>) {
        put(out, message.seq);
        put(out, accounting.size(&Parts::of(message)).into());
        put_bytes(out, message.subject);
    }

    /// The reverse of both, for this copy.
    pub(crate) fn decode(reader: &mut Reader<'_>, copy: &Stream) -> Result<Self, Flaw> {
        let mut stream = Box::new(Stream::new(Config { first_seq: 0, ..copy.config().clone() }, copy.stream_id));
        let Stream { first, last, messages, bytes, deleted, owed, losses, lifetimes, .. } = &mut *stream;
        for number in [&mut *first, &mut *last, messages, bytes, &mut losses.lost] {
            *number = reader.number()?;
        }
        if *first == 0 || *last >= config::SEQ_MAX || *first > *last + 1 {
            return Err(Flaw("numbers"));
        }
        losses.counts_lost_bytes = reader.number()? != 0;
        for seqs in [deleted, owed, &mut losses.damaged, &mut lifetimes.exempt] {
            *seqs = Seqs::decode(reader)?;
        }
        lifetimes.expiry = Expiry::decode(reader)?;
        stream.places.tier = Some(Box::new(Tier::decode(reader)?));
        stream.decode_subjects(reader)?;
        while !reader.rest().is_empty() {
            let (seq, size, subject) = (reader.number()?, reader.small()?, reader.bytes()?);
            if !stream.owed.contains(seq) || stream.subjects.find(subject).is_none() {
                return Err(Flaw("account"));
            }
            stream.apply(Change::Account { seq, size, record: size, subject, cause: Cause::Other }, &mut Nobody);
        }
        let is_sound = stream.owed.next_present(stream.archived_upto() + 1).is_none()
            && stream.live_in(stream.first..=stream.last) == stream.messages;
        if is_sound { Ok(Self(stream)) } else { Err(Flaw("number of messages")) }
    }

    /// Whether a copy has all messages that are not archived, and no others in its log.
    pub(crate) fn fits(&self, copy: &Stream) -> bool {
        let logged = self.0.archived_upto() + 1..=u64::MAX;
        copy.logged_in(logged.clone()) == self.0.live_in(logged)
    }

    /// Comes after [`Stream::adopt`]. `dropped` are the runs of entries that the copy has written and is never going to apply.
    pub(crate) fn replace<'a>(
        self,
        copy: &mut Stream,
        dropped: impl Iterator<Item = &'a PlacedRun>,
        observer: &mut impl Observer,
    ) {
        let Stream { first, messages, bytes, deleted, owed, losses, lifetimes, subjects, places, .. } = *self.0;
        let mut tier = places.tier.expect("it was decoded");
        tier.objects.iter_mut().for_each(|object| *object = copy.with_segments(*object));
        dropped.for_each(|run| tier.note_copies(run));
        copy.leave_log(tier.upto(), observer);
        (copy.first, copy.messages, copy.bytes, copy.first_time) = (first, messages, bytes, None);
        (copy.deleted, copy.owed, copy.losses, copy.places.tier) = (deleted, owed, losses, Some(tier));
        (copy.lifetimes.exempt, copy.lifetimes.expiry) = (lifetimes.exempt, lifetimes.expiry);
        copy.subjects.replace(subjects);
        copy.head.clear(first - 1);
        copy.tidy();
    }
}
