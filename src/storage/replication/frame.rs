//! Frames: what the groups of one log have for one other server in a turn.
//!
//! ```text
//! frame  KIND | log (2 bytes) | boot (8) | fitness (1) | items
//! item   kind (1) | address (8) | length (4) | content
//!
//! PULSE    to the log with that number   nothing
//! MESSAGE  to the log of that place      a message
//! PIECE    to the log of that place      length of a message (4) | offset (4) | its bytes from there on
//! ```
//!
//! Numbers are written lowest byte first. Each item has its own address, as the groups of one log may be in several
//! logs of a server that has more.

use crate::storage::log::LogId;
use crate::storage::log::format::varint::Reader;

/// The first byte of a frame of replication is below this.
pub(crate) const FRAME_KINDS: u8 = 64;
const KIND: u8 = 1;
const HEAD_BYTES: usize = 12;
const PULSE: u8 = 0;
const MESSAGE: u8 = 1;
const PIECE: u8 = 2;

/// The log that a frame comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sender {
    pub(super) log: LogId,
    /// Another one after each start.
    pub(super) boot: u64,
    pub(super) fitness: Fitness,
}

/// How well a log could lead a group, from the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fitness {
    /// It does not flush, or its server is about to leave.
    Unfit = 0,
    /// It takes no messages, and is about to take no more consumers.
    Exhausted = 1,
    /// It takes no messages.
    Full = 2,
    Fit = 3,
}

impl Fitness {
    pub(super) fn is_full(self) -> bool {
        matches!(self, Self::Exhausted | Self::Full)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Item<'a> {
    Pulse(LogId),
    Message { place: u64, bytes: &'a [u8] },
    Piece { place: u64, total: usize, offset: usize, bytes: &'a [u8] },
}

/// The items of a frame with their bytes, up to the first that is malformed.
#[derive(Clone, Debug)]
pub(super) struct Items<'a>(&'a [u8]);

/// Takes a frame apart by the logs that its items are for; `log_of` finds the log of a [place](super::GroupId::place).
/// A pulse may name a log that does not exist.
pub(crate) fn split(frame: &[u8], log_of: impl Fn(u64) -> LogId, mut deliver: impl FnMut(LogId, &[u8])) {
    let Some((_, items)) = parse(frame) else { return };
    let items = items.map(|(item, bytes)| match item {
        Item::Pulse(log) => (log, bytes),
        Item::Message { place, .. } | Item::Piece { place, .. } => (log_of(place), bytes),
    });
    let mut logs = items.clone().map(|(log, _)| log);
    let Some(first) = logs.next() else { return };
    if logs.all(|log| log == first) {
        return deliver(first, frame);
    }
    let mut parts = std::collections::BTreeMap::new();
    for (log, bytes) in items {
        parts.entry(log.0).or_insert_with(|| frame[..HEAD_BYTES].to_vec()).extend_from_slice(bytes);
    }
    parts.into_iter().for_each(|(log, part)| deliver(LogId(log), &part));
}

pub(super) fn parse(frame: &[u8]) -> Option<(Sender, Items<'_>)> {
    let mut reader = Reader::new(frame.strip_prefix(&[KIND])?);
    let log = LogId(u16::from_le_bytes(reader.array().ok()?));
    let boot = u64::from_le_bytes(reader.array().ok()?);
    let [fitness] = reader.array().ok()?;
    let fitness = *[Fitness::Unfit, Fitness::Exhausted, Fitness::Full, Fitness::Fit].get(usize::from(fitness))?;
    Some((Sender { log, boot, fitness }, Items(reader.rest())))
}

impl<'a> Iterator for Items<'a> {
    type Item = (Item<'a>, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let size = |reader: &mut Reader<'_>| reader.array().ok().map(|bytes| u32::from_le_bytes(bytes) as usize);
        let reader = &mut Reader::new(self.0);
        let [kind] = reader.array().ok()?;
        let (place, length) = (u64::from_le_bytes(reader.array().ok()?), size(reader)?);
        let content = &mut Reader::new(reader.slice(length as u64).ok()?);
        let item = match kind {
            PULSE => Item::Pulse(LogId(place.try_into().ok()?)),
            MESSAGE => Item::Message { place, bytes: content.rest() },
            PIECE => Item::Piece { place, total: size(content)?, offset: size(content)?, bytes: content.rest() },
            _ => return None,
        };
        let (bytes, rest) = self.0.split_at(self.0.len() - reader.rest().len());
        self.0 = rest;
        Some((item, bytes))
    }
}

pub(super) fn put_head(out: &mut Vec<u8>, sender: Sender) {
    out.push(KIND);
    out.extend_from_slice(&sender.log.0.to_le_bytes());
    out.extend_from_slice(&sender.boot.to_le_bytes());
    out.push(sender.fitness as u8);
}

pub(super) fn put_pulse(out: &mut Vec<u8>, to: LogId) {
    put_item(out, PULSE, to.0.into(), |_| {});
}

pub(super) fn put_message(out: &mut Vec<u8>, place: u64, write: impl FnOnce(&mut Vec<u8>)) {
    put_item(out, MESSAGE, place, write);
}

pub(super) fn put_piece(out: &mut Vec<u8>, place: u64, total: usize, offset: usize, write: impl FnOnce(&mut Vec<u8>)) {
    put_item(out, PIECE, place, |out| {
        out.extend([total, offset].into_iter().flat_map(|size| (size as u32).to_le_bytes()));
        write(out);
    });
}

fn put_item(out: &mut Vec<u8>, kind: u8, address: u64, write: impl FnOnce(&mut Vec<u8>)) {
    out.push(kind);
    out.extend_from_slice(&address.to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    let start = out.len();
    write(out);
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_le_bytes());
}
