//! The changes that a stream goes through, and their record in the log.
//!
//! Messages lie in runs of their own, and a configuration in a record of its own. All other changes of an entry are one
//! record of kind `Removal`. All numbers in it are varints.
//!
//! | part | content |
//! |---|---|
//! | version | 2 |
//! | at | the stream's last number when the first change was decided: replay applies it there |
//! | changes | up to the end, each a tag and its fields |
//!
//! | tag | change | fields |
//! |---|---|---|
//! | 0 | the following ones come after more messages | distance from the `at` before |
//! | 1 | [`Change::Account`] | number, size, subject with its length; length zero repeats the subject before |
//! | 2 | [`Change::Remove`] | first number, count less one |
//! | 3 | [`Change::Skip`] | number, time |
//! | 4 | the same with an id | number, time, 16 bytes |
//! | 5 | [`Change::Remove`] for [`Cause::Lost`], only of replicas | as 2 |
//! | 6 | [`Change::Archive`] | the last number of the object or else 1, and [`Archived`] as protobuf with its length |
//! | 7 | [`Change::Taint`] | number |
//!
//! A number is its signed distance from the number before it, or from `at`.
//!
//! Version 1 is only read. It has `at`, the time of that number (zero for none), a count and the accounts (as above, the
//! first number counted from zero), a count and the ranges (distance from the end of the one before, length less one).
//! A range that reaches beyond the stream's last number skips those numbers.

use std::sync::Arc;

use super::config::SEQ_MAX;
use super::{Archived, Config, Flaw};
use crate::storage::log::Time;
use crate::storage::log::format::varint::{Reader, put, put_bytes, put_signed};

/// One step from a state of a stream to the next. `T` holds a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change<T> {
    /// A message is stored. Numbers between the last one and its own belong to no message.
    Store(Stored<T>),
    /// Numbers up to `seq` are given to no message; `id` is remembered for the last of them.
    Skip { seq: u64, time: Time, id: Option<u128> },
    /// The messages of a range go. They are *owed*: they count in bytes and subjects until each has its account. If the
    /// range holds all messages, nothing is left to account for.
    Remove { first: u64, last: u64, cause: Cause },
    /// A message goes if it has not yet, and is taken off the bytes and its subject. `record` is its size in the log.
    Account { seq: u64, size: u32, record: u32, subject: T, cause: Cause },
    /// So many bytes are taken off for messages that damage has taken. Not recorded, like their removal.
    WriteOff { bytes: u64 },
    /// The configuration is replaced.
    Configure(Arc<Config>),
    /// The messages of an object are read from there from now on.
    Archive(Arc<Archived>),
    /// The message is being erased, so an object that has it is to be written again.
    Taint { seq: u64 },
}

/// What a stream keeps track of for a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stored<T> {
    pub(crate) seq: u64,
    pub(crate) time: Time,
    pub(crate) subject: T,
    /// Bytes as the stream counts them.
    pub(crate) size: u32,
    /// Bytes of its record in the log.
    pub(crate) record: u32,
    pub(crate) expires: Option<Time>,
    pub(crate) id: Option<u128>,
    /// It leaves no marker when it expires.
    pub(crate) is_unmarked: bool,
}

/// Why a message goes. The log records that only of a range that is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// No consumer needs it any more, so none has to hear of it.
    Consumed,
    /// A read has not found it. Only an account of it is recorded: the message may be readable after a restart.
    Damage,
    /// The same on all replicas. This is recorded, as they have to agree.
    Lost,
    /// A limit, an expiry or a request.
    Other,
}

impl Cause {
    /// Whether no read is going to bring the details of the message.
    pub(crate) fn is_damage(self) -> bool {
        matches!(self, Self::Damage | Self::Lost)
    }
}

const VERSION: u64 = 2;
const AT: u64 = 0;
const ACCOUNT: u64 = 1;
const REMOVE: u64 = 2;
const SKIP: u64 = 3;
const SKIP_WITH_ID: u64 = 4;
const LOSE: u64 = 5;
const ARCHIVE: u64 = 6;
const TAINT: u64 = 7;

impl<T> Stored<T> {
    #[inline]
    pub(crate) fn with_subject<U>(&self, subject: U) -> Stored<U> {
        let Self { seq, time, size, record, expires, id, is_unmarked, .. } = *self;
        Stored { seq, time, subject, size, record, expires, id, is_unmarked }
    }
}

impl<T> Change<T> {
    /// The same change, with its subject held in another way.
    #[inline]
    pub(crate) fn map<'a, U>(&'a self, convert: impl FnOnce(&'a T) -> U) -> Change<U> {
        match *self {
            Self::Store(ref stored) => Change::Store(stored.with_subject(convert(&stored.subject))),
            Self::Skip { seq, time, id } => Change::Skip { seq, time, id },
            Self::Remove { first, last, cause } => Change::Remove { first, last, cause },
            Self::Account { seq, size, record, ref subject, cause } => {
                Change::Account { seq, size, record, subject: convert(subject), cause }
            }
            Self::WriteOff { bytes } => Change::WriteOff { bytes },
            Self::Configure(ref config) => Change::Configure(Arc::clone(config)),
            Self::Archive(ref archived) => Change::Archive(Arc::clone(archived)),
            Self::Taint { seq } => Change::Taint { seq },
        }
    }
}

/// Appends the record of an entry that begins when the stream's last number is `at`. Appends nothing if the entry needs
/// no such record.
pub(super) fn encode<'a>(mut at: u64, changes: impl Iterator<Item = Change<&'a [u8]>>, out: &mut Vec<u8>) {
    let (mut written_at, mut before, mut subject_before) = (None, 0, &b""[..]);
    for change in changes {
        let (tag, seq) = match change {
            Change::Store(stored) => {
                at = stored.seq;
                continue;
            }
            Change::Configure(_) | Change::WriteOff { .. } | Change::Remove { cause: Cause::Damage, .. } => continue,
            // A subject whose messages are all lost has a last one without a number.
            Change::Account { seq: 0, .. } => continue,
            Change::Skip { seq, id, .. } => (if id.is_some() { SKIP_WITH_ID } else { SKIP }, seq),
            Change::Remove { first, cause: Cause::Lost, .. } => (LOSE, first),
            Change::Remove { first, .. } => (REMOVE, first),
            Change::Account { seq, .. } => (ACCOUNT, seq),
            Change::Archive(ref archived) => (ARCHIVE, archived.object.last_seq.max(1)),
            Change::Taint { seq } => (TAINT, seq),
        };
        match written_at.replace(at) {
            None => {
                put(out, VERSION);
                put(out, at);
                before = at;
            }
            Some(written) if written < at => {
                put(out, AT);
                put(out, at - written);
            }
            Some(_) => {}
        }
        put(out, tag);
        put_signed(out, seq.wrapping_sub(before) as i64);
        before = seq;
        match change {
            Change::Skip { time, id, .. } => {
                put_signed(out, time);
                out.extend(id.into_iter().flat_map(u128::to_le_bytes));
            }
            Change::Remove { first, last, .. } => put(out, last - first),
            Change::Account { size, subject, .. } => {
                put(out, size.into());
                put_bytes(out, if subject == subject_before { b"" } else { subject });
                subject_before = subject;
            }
            Change::Archive(archived) => put_bytes(out, &prost::Message::encode_to_vec(&*archived)),
            Change::Taint { .. } => {}
            Change::Store(_) | Change::WriteOff { .. } | Change::Configure(_) => unreachable!("they have no tag"),
        }
    }
}

/// A recorded change, after the stream's last number at which it applies.
pub(super) type Recorded<'a> = (u64, Change<&'a [u8]>);

/// The changes of a record, in order.
///
/// # Errors
/// What is wrong with the bytes.
pub(super) fn decode(record: &[u8]) -> Result<Vec<Recorded<'_>>, Flaw> {
    let reader = &mut Reader::new(record);
    let (version, mut at) = (reader.number()?, reader.number()?);
    match version {
        1 => return decode_first_version(reader, at),
        VERSION => {}
        _ => return Err(Flaw("version of a removal")),
    }
    let (mut changes, mut seq, mut subject) = (Vec::new(), at, &b""[..]);
    while !reader.rest().is_empty() {
        let tag = reader.number()?;
        if tag == AT {
            at = at.checked_add(reader.number()?).ok_or(Flaw("place of a removal"))?;
            continue;
        }
        seq = next_seq(reader, seq)?;
        let change = match tag {
            ACCOUNT => account(reader, seq, &mut subject)?,
            REMOVE => range(reader, seq, Cause::Other)?,
            LOSE => range(reader, seq, Cause::Lost)?,
            ARCHIVE => Change::Archive(Arc::new(Archived::read(reader.bytes()?)?)),
            TAINT => Change::Taint { seq },
            SKIP | SKIP_WITH_ID => {
                let time = reader.signed()?;
                let id = (tag == SKIP_WITH_ID).then(|| reader.array().map(u128::from_le_bytes)).transpose()?;
                Change::Skip { seq, time, id }
            }
            _ => return Err(Flaw("kind of a removal")),
        };
        changes.push((at, change));
    }
    Ok(changes)
}

fn decode_first_version<'a>(reader: &mut Reader<'a>, at: u64) -> Result<Vec<Recorded<'a>>, Flaw> {
    let time = reader.signed()?;
    let (mut changes, mut seq, mut subject) = (Vec::new(), 0, &b""[..]);
    for _ in 0..reader.count()? {
        seq = next_seq(reader, seq)?;
        changes.push((at, account(reader, seq, &mut subject)?));
    }
    let mut end = 0_u64;
    for _ in 0..reader.count()? {
        let first = end.checked_add(reader.number()?).ok_or(Flaw("removed range"))?;
        let change = range(reader, first, Cause::Other)?;
        if let Change::Remove { last, .. } = change {
            end = last;
        }
        changes.push((at, change));
    }
    reader.end()?;
    if end > 0 {
        changes.push((at, Change::Skip { seq: end, time, id: None }));
    }
    Ok(changes)
}

fn next_seq(reader: &mut Reader<'_>, before: u64) -> Result<u64, Flaw> {
    let seq = before.wrapping_add(reader.signed()? as u64);
    if (1..SEQ_MAX).contains(&seq) { Ok(seq) } else { Err(Flaw("removed number")) }
}

fn account<'a>(reader: &mut Reader<'a>, seq: u64, subject: &mut &'a [u8]) -> Result<Change<&'a [u8]>, Flaw> {
    let size = reader.small()?;
    match reader.bytes()? {
        [] if subject.is_empty() => return Err(Flaw("account without subject")),
        [] => {}
        other => *subject = other,
    }
    // The size in the log is not recorded. It only steers cleaning, for which the counted size is near enough.
    Ok(Change::Account { seq, size, record: size, subject: *subject, cause: Cause::Other })
}

fn range<T>(reader: &mut Reader<'_>, first: u64, cause: Cause) -> Result<Change<T>, Flaw> {
    let last = first.checked_add(reader.number()?).filter(|last| *last < SEQ_MAX).ok_or(Flaw("removed range"))?;
    Ok(Change::Remove { first, last, cause })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn change() -> impl Strategy<Value = Change<String>> {
        let (seq, cause) = (1..1_u64 << 40, Cause::Other);
        prop_oneof![
            (seq.clone(), any::<i64>(), any::<Option<u128>>()).prop_map(|(seq, time, id)| Change::Skip {
                seq,
                time,
                id
            }),
            (seq.clone(), 0..1000_u64).prop_map(move |(first, more)| Change::Remove {
                first,
                last: first + more,
                cause
            }),
            (seq, any::<u32>(), "[ab]{1,3}").prop_map(move |(seq, size, subject)| Change::Account {
                seq,
                size,
                record: size,
                subject,
                cause
            }),
        ]
    }

    proptest! {
        #[test]
        fn changes_come_back_at_their_places(
            begin in 0..1_u64 << 40,
            steps in prop::collection::vec((0..3_u64, change()), 1..20),
            noise: Vec<u8>,
        ) {
            let (mut at, mut entry, mut expected) = (begin, Vec::new(), Vec::new());
            for (messages, change) in &steps {
                for _ in 0..*messages {
                    at += 1;
                    let (subject, expires, id) = (&b"s"[..], None, None);
                    let stored = Stored { seq: at, time: 0, subject, size: 1, record: 1, expires, id, is_unmarked: false };
                    entry.push(Change::Store(stored));
                }
                let subject = match change {
                    Change::Account { subject, .. } => subject.as_bytes(),
                    _ => b"",
                };
                entry.push(change.map(|_| subject));
                expected.push((at, change.map(|_| subject)));
            }
            let mut record = Vec::new();
            encode(begin, entry.into_iter(), &mut record);
            prop_assert_eq!(decode(&record), Ok(expected));
            let _ = decode(&noise);
        }
    }

    #[test]
    fn a_lost_message_without_a_number_is_not_recorded() {
        let account = |seq, cause| Change::Account { seq, size: 9, record: 9, subject: &b"a"[..], cause };
        let mut record = Vec::new();
        encode(5, [account(0, Cause::Damage), account(3, Cause::Other)].into_iter(), &mut record);
        assert_eq!(decode(&record), Ok(vec![(5, account(3, Cause::Other))]));
    }

    #[test]
    fn the_first_version_is_read() {
        // At 7, time 5: message 3 of 40 bytes on "a"; the range 6 to 9.
        let record = [1, 7, 10, 1, 6, 40, 1, b'a', 1, 6, 3];
        let cause = Cause::Other;
        let expected = [
            (7, Change::Account { seq: 3, size: 40, record: 40, subject: &b"a"[..], cause }),
            (7, Change::Remove { first: 6, last: 9, cause }),
            (7, Change::Skip { seq: 9, time: 5, id: None }),
        ];
        assert_eq!(decode(&record).unwrap(), expected);
    }
}
