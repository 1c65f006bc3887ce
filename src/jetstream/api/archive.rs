//! The data of snapshots: entries one behind the other, in frames of S2.
//!
//! An entry is the length of its name, a time, a sequence number, the lengths of headers and payload, and then name,
//! headers and payload. Numbers are LEB128, the time is zigzag. First comes the state of the stream, then its consumers,
//! then its messages, whose names are their subjects; an entry without a name is the last one.
//!
//! What is made of the files of nats-server ([`super::filestore`]) has further entries, such as [`SOURCE`]. A backup
//! that Leat sends has none of them. Only that of a store of MQTT has entries that nats-server does not know (`home/mqtt/archive.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::config::stream::is_default;
use super::filestore::backup::{BEGINNINGS, Backup};
use super::time::WireTime;
use crate::base::clock::Time;
use crate::config::queues::Cause;
use crate::storage::log::format::varint::{ReadError, Reader, put, put_signed};
use crate::wire::s2;

const MAGIC: &[u8] = b"NATSARC1";
/// The entry with the state of the stream.
pub(crate) const STATE: &[u8] = b"state.json";
/// Begins the names of entries with consumers.
pub(crate) const CONSUMERS: &[u8] = b"consumers/";
/// How far a source was copied; it follows the messages. The headers are its index name, and the payload is the last
/// number in the origin, a blank, and the identity of the origin. With the number 0, the entry's time is an estimate.
pub(crate) const SOURCE: &[u8] = b"source";
/// The schedule on the subject in the payload is due at the entry's time; it follows that message.
pub(crate) const SCHEDULE: &[u8] = b"schedule";
/// Among the messages that follow are some that are gone, so the limits of the stream apply only at the end.
pub(crate) const HISTORY: &[u8] = b"history";
/// The message with the number in the payload (8 bytes, little-endian) is gone.
pub(crate) const REMOVAL: &[u8] = b"removal";

/// Bytes that are packed together: more would hold up the shard.
const BLOCK_BYTES: usize = 256 << 10;
/// The longest parts of an entry that is believed.
const NAME_BYTES_MAX: u64 = 64 << 10;
pub(crate) const BODY_BYTES_MAX: u64 = 128 << 20;
/// Packed bytes that may wait to be looked at.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// An entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ArchiveEntry<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) time: Time,
    /// 0 for what is no message.
    pub(crate) seq: u64,
    pub(crate) headers: &'a [u8],
    pub(crate) payload: &'a [u8],
}

impl ArchiveEntry<'_> {
    pub(super) fn write(&self, plain: &mut Vec<u8>) {
        put(plain, self.name.len() as u64);
        put_signed(plain, self.time);
        for number in [self.seq, self.headers.len() as u64, self.payload.len() as u64] {
            put(plain, number);
        }
        for part in [self.name, self.headers, self.payload] {
            plain.extend_from_slice(part);
        }
    }
}

/// A consumer as its entry has it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ArchivedConsumer<C> {
    pub(crate) config: C,
    pub(crate) state: ConsumerState,
    /// The archives of nats-server lack it.
    #[serde(default)]
    pub(crate) created: WireTime,
    /// In a migration: for how long its inactive threshold waits for a first client.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) keep_ns: i64,
}

/// How far a consumer is.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConsumerState {
    pub(crate) delivered: Place,
    pub(crate) ack_floor: Place,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) pending: BTreeMap<u64, Held>,
    /// How often messages came again. Those that are not pending have reached `max_deliver`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) redelivered: BTreeMap<u64, u64>,
    /// Only in Leat: those of `pending` that were never delivered, and those that are dead letters.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) unsent: BTreeSet<u64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) dead_letters: BTreeMap<u64, Cause>,
    /// What Leat reads in the place of all this, if nats-server has to be told otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) exact: Option<Box<Self>>,
}

impl ConsumerState {
    /// Whether it has passed a message, and waits for no acknowledgement of that.
    pub(crate) fn is_done_with(&self, seq: u64) -> bool {
        seq <= self.delivered.stream_seq && !self.pending.contains_key(&seq) && !self.redelivered.contains_key(&seq)
    }
}

/// The numbers of a delivery and of a message.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Place {
    pub(crate) consumer_seq: u64,
    pub(crate) stream_seq: u64,
}

/// A message that waits for its acknowledgement.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Held {
    /// The number of the delivery.
    pub(crate) sequence: u64,
    /// When its wait begins. The delay of a NAK moves that, also into the future.
    pub(crate) timestamp: Time,
}

/// Packs entries.
#[derive(Debug)]
pub(crate) struct ArchiveWriter {
    plain: Vec<u8>,
    /// What is to be sent.
    packed: Vec<u8>,
    frame: fn(&[u8], &mut Vec<u8>),
}

impl ArchiveWriter {
    pub(crate) fn new() -> Self {
        let mut packed = Vec::new();
        s2::begin(&mut packed);
        Self { plain: MAGIC.to_vec(), packed, frame: s2::pack }
    }

    /// For an archive that stays on this machine.
    pub(crate) fn uncompressed() -> Self {
        Self { frame: s2::wrap, ..Self::new() }
    }

    pub(crate) fn add(&mut self, entry: &ArchiveEntry<'_>) {
        entry.write(&mut self.plain);
        if self.plain.len() >= BLOCK_BYTES {
            self.pack();
        }
    }

    /// Adds the last entry.
    pub(crate) fn finish(&mut self) {
        self.add(&ArchiveEntry::default());
        self.pack();
    }

    fn pack(&mut self) {
        (self.frame)(&self.plain, &mut self.packed);
        self.plain.clear();
    }

    /// Bytes that can be taken.
    pub(crate) fn ready(&self) -> usize {
        self.packed.len()
    }

    /// Takes the next bytes of those that are ready.
    pub(crate) fn take(&mut self, count: usize) -> Vec<u8> {
        let rest = self.packed.split_off(count.min(self.packed.len()));
        std::mem::replace(&mut self.packed, rest)
    }
}

/// Unpacks entries as their bytes come in.
#[derive(Debug, Default)]
pub(crate) struct ArchiveReader {
    packed: Vec<u8>,
    /// Bytes of `packed` that are unpacked.
    unpacked: usize,
    plain: Vec<u8>,
    /// Bytes of `plain` that are done with, and the end of the entry that was looked at last.
    used: usize,
    next: usize,
    has_begun: bool,
    /// What makes the entries if the data is a backup from before 2.15, and the bytes that it has yet to take.
    files: Option<Box<(Backup, Vec<u8>)>>,
    is_complete: bool,
}

/// Where the parts of an entry are.
struct Parts {
    time: Time,
    seq: u64,
    name: Range<usize>,
    headers: Range<usize>,
    payload: Range<usize>,
}

/// Why an archive cannot be read.
pub(crate) type Damage = &'static str;

pub(super) const DAMAGED: Damage = "the data is damaged";
const TOO_MUCH: Damage = "more data came than was asked for";
const OF_OTHERS: Damage = "the data is no backup of a stream";

impl ArchiveReader {
    /// Takes the next bytes.
    ///
    /// # Errors
    /// Too many wait already.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<(), Damage> {
        let waiting = self.packed.len() - self.unpacked;
        // A sender that is far ahead must not make each chunk move all that waits.
        if self.unpacked >= waiting {
            self.packed.drain(..std::mem::take(&mut self.unpacked));
        }
        if waiting + bytes.len() > WAITING_BYTES_MAX {
            return Err(TOO_MUCH);
        }
        self.packed.extend_from_slice(bytes);
        Ok(())
    }

    /// The memory that its buffers take.
    pub(crate) fn held_bytes(&self) -> usize {
        let of_files = self.files.as_deref().map_or(0, |(backup, input)| backup.held_bytes() + input.capacity());
        self.packed.capacity() + self.plain.capacity() + of_files
    }

    /// Whether the last entry has come.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// The next entry, the same until [`ArchiveReader::pass`]; `None` if more bytes have to come first.
    ///
    /// # Errors
    /// What is wrong with the bytes.
    pub(crate) fn peek(&mut self) -> Result<Option<ArchiveEntry<'_>>, Damage> {
        let place = loop {
            if self.is_complete {
                return Ok(None);
            }
            match self.locate()? {
                Some(place) if place.name.is_empty() => self.is_complete = true,
                Some(place) => break place,
                None if !self.unpack()? => return Ok(None),
                None => {}
            }
        };
        let part = |range: Range<usize>| &self.plain[range];
        Ok(Some(ArchiveEntry {
            name: part(place.name),
            time: place.time,
            seq: place.seq,
            headers: part(place.headers),
            payload: part(place.payload),
        }))
    }

    /// Goes on behind the entry that was looked at.
    pub(crate) fn pass(&mut self) {
        self.used = self.next;
    }

    fn locate(&mut self) -> Result<Option<Parts>, Damage> {
        if !self.has_begun {
            if self.plain.len() < MAGIC.len() {
                return Ok(None);
            }
            if self.plain.starts_with(MAGIC) {
                self.used = MAGIC.len();
            } else if BEGINNINGS.iter().any(|beginning| self.plain.starts_with(beginning)) {
                self.files = Some(Box::new((Backup::default(), std::mem::take(&mut self.plain))));
            } else {
                return Err(OF_OTHERS);
            }
            self.has_begun = true;
        }
        let mut reader = Reader::new(&self.plain[self.used..]);
        let mut numbers = || {
            let (name, time) = (reader.number()?, reader.signed()?);
            Ok((name, time, reader.number()?, reader.number()?, reader.number()?))
        };
        let (name, time, seq, headers, payload) = match numbers() {
            Ok(numbers) => numbers,
            Err(ReadError::Short) => return Ok(None),
            Err(_) => return Err(DAMAGED),
        };
        if name > NAME_BYTES_MAX || headers > BODY_BYTES_MAX || payload > BODY_BYTES_MAX {
            return Err(DAMAGED);
        }
        let begin = self.plain.len() - reader.rest().len();
        let name = begin..begin + name as usize;
        let headers = name.end..name.end + headers as usize;
        let payload = headers.end..headers.end + payload as usize;
        if payload.end > self.plain.len() {
            return Ok(None);
        }
        self.next = payload.end;
        Ok(Some(Parts { time, seq, name, headers, payload }))
    }

    /// Makes more entries, or unpacks one frame. `false` if that is not there as a whole.
    fn unpack(&mut self) -> Result<bool, Damage> {
        self.plain.drain(..std::mem::take(&mut self.used));
        let mut data = &mut self.plain;
        if let Some((backup, input)) = self.files.as_deref_mut() {
            if backup.translate(input, data)? {
                return Ok(true);
            }
            data = input;
        }
        let waiting = &self.packed[self.unpacked..];
        let Some(frame) = s2::frame_bytes(waiting).and_then(|bytes| waiting.get(..bytes)) else { return Ok(false) };
        s2::unpack(frame, data).map_err(|_| DAMAGED)?;
        self.unpacked += frame.len();
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Name, number and payload of entries.
    type Entries = Vec<(Vec<u8>, u64, Vec<u8>)>;

    fn entries() -> Entries {
        let text = |seq: u64| format!("{seq} ").repeat(seq as usize % 5000).into_bytes();
        (1..400).map(|seq| (format!("a.{}", seq % 7).into_bytes(), seq, text(seq * 31))).collect()
    }

    fn packed() -> Vec<u8> {
        let mut writer = ArchiveWriter::new();
        for (name, seq, payload) in &entries() {
            writer.add(&ArchiveEntry { name, time: -5, seq: *seq, headers: b"NATS/1.0\r\n\r\n", payload });
        }
        writer.finish();
        let ready = writer.ready();
        [writer.take(100), writer.take(ready)].concat()
    }

    fn read(packed: &[u8], chunk: usize) -> Result<(Entries, bool), Damage> {
        let (mut reader, mut found) = (ArchiveReader::default(), Vec::new());
        for chunk in packed.chunks(chunk) {
            reader.push(chunk)?;
            while let Some(entry) = reader.peek()? {
                found.push((entry.name.to_vec(), entry.seq, entry.payload.to_vec()));
                assert_eq!((entry.time, entry.headers), (-5, &b"NATS/1.0\r\n\r\n"[..]));
                reader.pass();
            }
        }
        Ok((found, reader.is_complete()))
    }

    #[test]
    fn what_is_packed_is_unpacked() {
        let packed = packed();
        for chunk in [999, packed.len()] {
            assert_eq!(read(&packed, chunk), Ok((entries(), true)));
        }
        let (some, is_complete) = read(&packed[..packed.len() - 1], 70_000).unwrap();
        assert!(!is_complete && entries().starts_with(&some));
    }

    #[test]
    fn damage_is_noticed() {
        let mut damaged = packed();
        let middle = damaged.len() / 2;
        damaged[middle] ^= 1;
        assert_eq!(read(&damaged, 1 << 20), Err(DAMAGED));
        let mut other = Vec::new();
        s2::pack(b"something else", &mut other);
        assert_eq!(read(&other, 1 << 20), Err(OF_OTHERS));
    }
}
