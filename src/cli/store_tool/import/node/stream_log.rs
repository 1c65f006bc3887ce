//! The Raft log of a stream, which may have what its blocks lack.
//!
//! Any node may have been killed before it has applied a removal. And since 2.12 a message is acknowledged when it is in the
//! logs: the blocks get it later, and after a kill no node may have it there.
//!
//! A message in the log has the count of all that were proposed before it. Those that the stream has refused count too, so
//! its number is lower by these. Up to 2.10 replicas refuse messages for many reasons, and write the others before they
//! are acknowledged. So messages are taken from the logs of later versions only.

use serde::Deserialize;

use super::raft_log::{Entry, Receipt};
use super::room::Room;
use crate::auth::accounts::mapping::Mappings;
use crate::base::clock::Time;
use crate::cli::store_tool::import::tail::{Message, Tail};
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::headers::{PublishHeaders, RollupHeader, without_field};
use crate::storage::log::format::varint::{ReadError, Reader};
use crate::wire::s2;

const MESSAGE: u8 = 4;
const PURGE: u8 = 5;
const DELETE: u8 = 6;
const PACKED_MESSAGE: u8 = 14;
const SKIP: u8 = 15;
const PART_OF_BATCH: u8 = 16;
const END_OF_BATCH: u8 = 17;

/// The first byte of a snapshot, unless that is JSON.
const BINARY: u8 = 42;
const MESSAGE_BYTES_MAX: usize = 256 << 20;
const FLOW_CONTROL: &[u8] = b"NATS/1.0 100 ";

/// Makes the [`Tail`] of a stream from its log.
#[derive(Debug)]
pub(super) struct StreamLog<'a> {
    config: &'a StreamConfig,
    mappings: Mappings,
    /// Where limits may have refused what is in the log, and the first message that does not fit.
    room: Option<Room>,
    pub(super) first_left_out: Option<u64>,
    /// The last message of the blocks, and whether the log has come to it.
    applied: (u64, Time),
    has_met_applied: bool,
    refused: u64,
    /// The last number as of the entry at hand, and the id of that message if it is known.
    last_seq: u64,
    last_id: Option<Vec<u8>>,
    /// The parts of an atomic batch so far.
    batch: Vec<(u8, Vec<u8>)>,
    pub(super) tail: Tail,
}

/// A message as it was proposed.
struct Proposed<'a> {
    before: u64,
    time: Time,
    subject: &'a [u8],
    reply: &'a [u8],
    headers: &'a [u8],
    payload: &'a [u8],
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Snapshot {
    first_seq: u64,
    last_seq: u64,
    #[serde(rename = "clfs")]
    refused: u64,
}

#[derive(Deserialize)]
struct Purge {
    last_seq: u64,
    request: Option<Removal>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Removal {
    seq: u64,
    filter: String,
    keep: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Skip {
    first: u64,
    num: u64,
}

impl<'a> StreamLog<'a> {
    /// For a stream whose blocks end with `applied`.
    pub(super) fn new(config: &'a StreamConfig, applied: (u64, Time), room: Option<Room>) -> Self {
        Self {
            config,
            mappings: config.subject_mappings(),
            room,
            first_left_out: None,
            applied,
            has_met_applied: false,
            refused: 0,
            last_seq: 0,
            last_id: None,
            batch: Vec::new(),
            tail: Tail::behind(applied),
        }
    }

    /// # Errors
    /// The entry makes no sense.
    pub(super) fn apply(&mut self, entry: Entry<'_>, receipt: Receipt) -> Result<(), ReadError> {
        if let Entry::Operation(operation @ (PART_OF_BATCH | END_OF_BATCH), content) = entry {
            return self.add_to_batch(content, operation == END_OF_BATCH, receipt);
        }
        self.abandon_batch();
        match entry {
            Entry::Snapshot(snapshot) => {
                let Snapshot { first_seq, last_seq, refused } = Snapshot::read(snapshot)?;
                self.tail.purge("", first_seq, 0);
                (self.last_seq, self.last_id, self.refused) = (last_seq, None, refused);
            }
            Entry::Operation(operation @ (MESSAGE | PACKED_MESSAGE), content) => {
                self.take(operation, content, receipt)?
            }
            Entry::Operation(PURGE, content) => {
                let Purge { last_seq, request } = json(content)?;
                let (Removal { seq, filter, keep }, next) = (request.unwrap_or_default(), last_seq.saturating_add(1));
                self.tail.purge(&filter, if seq == 0 { next } else { seq.min(next) }, keep);
            }
            Entry::Operation(DELETE, content) => {
                // A client may have named a message that came only later.
                let seq = Some(json::<Removal>(content)?.seq).filter(|seq| *seq <= self.last_seq);
                self.tail.deleted.extend(seq);
            }
            Entry::Operation(SKIP, content) => {
                let Skip { first, num } = json(content)?;
                self.last_seq = self.last_seq.max(first.saturating_add(num).saturating_sub(1));
                if first <= self.next_seq() {
                    self.tail.last.0 = self.tail.last.0.max(self.last_seq);
                }
            }
            Entry::Operation(..) | Entry::Other => {}
        }
        Ok(())
    }

    fn add_to_batch(&mut self, content: &[u8], is_last: bool, receipt: Receipt) -> Result<(), ReadError> {
        let mut reader = Reader::new(content);
        short_field(&mut reader)?;
        let (place, [operation]) = (reader.number()?, reader.array()?);
        if place == 1 {
            self.abandon_batch();
        }
        // The snapshot may be from the middle of a batch, which has been applied then.
        if place != self.batch.len() as u64 + 1 {
            self.abandon_batch();
            return Ok(());
        }
        self.batch.push((operation, reader.rest().to_vec()));
        let complete = if is_last { std::mem::take(&mut self.batch) } else { Vec::new() };
        complete.iter().try_for_each(|(operation, content)| self.take(*operation, content, receipt))
    }

    fn abandon_batch(&mut self) {
        self.refused = self.refused.saturating_add(std::mem::take(&mut self.batch).len() as u64);
    }

    fn next_seq(&self) -> u64 {
        self.tail.last.0.saturating_add(1).max(self.config.first_seq)
    }

    fn take(&mut self, operation: u8, content: &[u8], receipt: Receipt) -> Result<(), ReadError> {
        let unpacked = (operation == PACKED_MESSAGE).then(|| s2::unpack_block(content, MESSAGE_BYTES_MAX));
        let unpacked = unpacked.transpose().map_err(|_| ReadError::TooLarge)?;
        let Proposed { before, time, subject, reply, headers, payload } =
            Proposed::read(unpacked.as_deref().unwrap_or(content))?;
        if payload.is_empty() && !reply.is_empty() && headers.starts_with(FLOW_CONTROL) {
            return Ok(());
        }
        let (said, place) = (PublishHeaders::parse(headers), before.saturating_add(1));
        // Its time shows which message the blocks end with, and so how many were refused since the snapshot.
        let is_applied = !self.has_met_applied && time == self.applied.1 && time != 0;
        let is_applied = is_applied && place.saturating_sub(self.refused) >= self.applied.0;
        if is_applied {
            (self.has_met_applied, self.refused, self.first_left_out) = (true, place - self.applied.0, None);
            self.tail.end_with(self.applied);
        }
        let seq = place.saturating_sub(self.refused);
        if seq > self.applied.0 && receipt.is_since_2_11 && self.is_refused(&said) {
            self.refused += 1;
            return Ok(());
        }
        (self.last_seq, self.last_id) = (seq, Some(said.id.unwrap_or_default().to_vec()));
        // Behind a gap the node was still fetching messages from another one.
        let mut is_next = seq == self.next_seq() && receipt.is_since_2_11;
        if is_next && self.room.as_mut().is_some_and(|room| !room.take(subject, headers, payload)) {
            (is_next, self.first_left_out) = (false, Some(seq));
        }
        if is_next && subject.is_empty() {
            self.tail.last.0 = seq;
        } else if is_next || is_applied {
            let mapped = self.mappings.map(subject, &mut |below| fastrand::u32(..below));
            let subject = mapped.unwrap_or_else(|| subject.to_vec());
            self.tail.roll_up(seq, self.rolled_up(&said, &subject));
            if is_next {
                let headers = without_field(headers, "Nats-Request-Info");
                self.tail.push(Message { seq, time, subject, headers, payload: payload.to_vec() });
            }
        }
        Ok(())
    }

    /// Whether replicas refuse a message that their leader has proposed. Copies have the headers of their origin.
    fn is_refused(&self, said: &PublishHeaders<'_>) -> bool {
        let has_other_id = said.expected_last_id.zip(self.last_id.as_deref()).is_some_and(|(one, other)| one != other);
        let has_other_seq = self.last_seq > 0 && said.expected_last_seq.is_some_and(|seq| seq != self.last_seq);
        let is_forbidden = said.rollup.is_some() && !self.config.allow_rollup_hdrs;
        self.config.origins().next().is_none() && (has_other_id || has_other_seq || is_forbidden)
    }

    /// The subjects whose earlier messages a message removes.
    fn rolled_up<'b>(&self, said: &PublishHeaders<'b>, subject: &'b [u8]) -> Vec<&'b [u8]> {
        let own = said.rollup().ok().flatten().map(|options| match options {
            RollupHeader::Subject => subject,
            RollupHeader::All => &[],
        });
        let schedule = said.scheduler.filter(|_| said.schedule_next == Some(b"purge"));
        own.into_iter().chain(schedule).filter(|_| self.config.allow_rollup_hdrs).collect()
    }
}

impl<'a> Proposed<'a> {
    fn read(content: &'a [u8]) -> Result<Self, ReadError> {
        let mut reader = Reader::new(content);
        let (before, time) = (u64::from_le_bytes(reader.array()?), i64::from_le_bytes(reader.array()?));
        let (subject, reply, headers) =
            (short_field(&mut reader)?, short_field(&mut reader)?, short_field(&mut reader)?);
        let bytes = u32::from_le_bytes(reader.array()?);
        Ok(Self { before, time, subject, reply, headers, payload: reader.slice(bytes.into())? })
    }
}

impl Snapshot {
    fn read(snapshot: &[u8]) -> Result<Self, ReadError> {
        let [BINARY, _version, numbers @ ..] = snapshot else { return json(snapshot) };
        let mut reader = Reader::new(numbers);
        let (_messages, _bytes) = (reader.number()?, reader.number()?);
        Ok(Self { first_seq: reader.number()?, last_seq: reader.number()?, refused: reader.number()? })
    }
}

fn short_field<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], ReadError> {
    let bytes = u16::from_le_bytes(reader.array()?);
    reader.slice(bytes.into())
}

fn json<'a, T: Deserialize<'a>>(content: &'a [u8]) -> Result<T, ReadError> {
    serde_json::from_slice(content).map_err(|_| ReadError::TooLarge)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The message that comes at this place among the proposed ones, with ten times that as its time.
    fn message(place: u64, header: &str) -> (u8, Vec<u8>) {
        let headers = if header.is_empty() { String::new() } else { format!("NATS/1.0\r\n{header}\r\n\r\n") };
        let mut content = [(place - 1).to_le_bytes(), (place * 10).to_le_bytes()].concat();
        for field in ["s", "", &headers] {
            content.extend([&(field.len() as u16).to_le_bytes(), field.as_bytes()].concat());
        }
        content.extend([0; 4]);
        (MESSAGE, content)
    }

    fn in_batch(operation: u8, place_in_batch: u8, place: u64) -> (u8, Vec<u8>) {
        (operation, [&[1, 0, b'x', place_in_batch, MESSAGE], &message(place, "").1[..]].concat())
    }

    fn tail(applied: (u64, Time), is_since_2_11: bool, entries: &[(u8, Vec<u8>)]) -> Tail {
        let config = StreamConfig::default();
        let mut log = StreamLog::new(&config, applied, None);
        for (operation, content) in entries {
            log.apply(Entry::Operation(*operation, content), Receipt { time: 0, is_since_2_11 }).unwrap();
        }
        log.tail
    }

    fn messages(tail: &Tail) -> Vec<(u64, Time)> {
        tail.messages.iter().map(|message| (message.seq, message.time)).collect()
    }

    #[test]
    fn messages_behind_the_blocks_get_the_numbers_that_were_acknowledged() {
        let log = [
            message(1, ""),
            // It was refused, which only the time of the next one shows.
            message(2, ""),
            message(3, ""),
            message(4, "Nats-Expected-Last-Sequence: 1"),
            in_batch(PART_OF_BATCH, 1, 5),
            message(6, "Nats-Expected-Last-Sequence: 2"),
            in_batch(PART_OF_BATCH, 1, 7),
            in_batch(END_OF_BATCH, 2, 8),
            in_batch(PART_OF_BATCH, 1, 9),
        ];
        assert_eq!(messages(&tail((2, 30), true, &log)), [(3, 60), (4, 70), (5, 80)]);
        assert_eq!(messages(&tail((2, 30), false, &log[..6])), []);
        assert_eq!(messages(&tail((1, 10), true, &[message(3, "")])), []);
    }

    #[test]
    fn a_stream_that_refuses_at_its_limits_gets_the_messages_that_fit() {
        let discard = crate::jetstream::api::config::stream::DiscardPolicy::New;
        let config = StreamConfig { discard, max_msgs: 2, ..StreamConfig::default() };
        let mut log = StreamLog::new(&config, (0, 0), Room::of(&config));
        for (operation, content) in (1..=4).map(|place| message(place, "")) {
            log.apply(Entry::Operation(operation, &content), Receipt { time: 0, is_since_2_11: true }).unwrap();
        }
        assert_eq!((messages(&log.tail), log.first_left_out), (vec![(1, 10), (2, 20)], Some(3)));
    }

    #[test]
    fn removals_take_nothing_that_came_after_them() {
        let removal = |operation, json: &str| (operation, json.as_bytes().to_vec());
        let log = [
            message(1, ""),
            removal(PURGE, r#"{"last_seq":1,"request":{"filter":"s","seq":9}}"#),
            message(2, ""),
            removal(DELETE, r#"{"seq":2}"#),
            removal(DELETE, r#"{"seq":3}"#),
            message(3, ""),
        ];
        let tail = tail((3, 30), false, &log);
        assert_eq!([1, 2, 3].map(|seq| tail.removes(seq, b"s")), [true, true, false]);
        assert!(!tail.removes(1, b"other"));
    }
}
