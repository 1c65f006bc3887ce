//! Where a stream's records go: to the log, or to memory; and what it tells of messages that go.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::ConsumerSlot;
use super::delivery::audience::{Audience, Removed};
use super::delivery::candidates::Candidates;
use super::memory::MemoryMessages;
use super::reads::cache::DecodedRun;
use crate::clock::Clock;
use crate::log::{Incarnation, Kind, Log, Message, Pending, SegmentNo, Urgency};
use crate::stream::{Appended, Durability, Full, Marked, Sink, Stream};

/// The parts of a stream that are free while its records are appended.
pub(super) struct Body<'a> {
    pub(super) stream: &'a mut Stream,
    pub(super) meta: &'a mut Box<[u8]>,
    pub(super) consumers: &'a BTreeMap<u32, Box<ConsumerSlot>>,
    pub(super) audience: &'a Audience,
    pub(super) doubtful: &'a mut Candidates,
}

/// Takes the records of one stream.
pub(super) struct LogSink<'a> {
    log: &'a mut Log,
    now: &'a Clock,
    of: Incarnation,
    durability: Durability,
    memory: &'a mut MemoryMessages,
    told: Option<Told<'a>>,
}

/// What others are to hear of.
pub(super) struct Told<'a> {
    /// Messages that have gone. `None` if there are no consumers.
    pub(super) removed: Option<&'a mut Removed>,
    /// Some consumers want some subjects only.
    pub(super) with_subjects: bool,
    /// Markers that were stored.
    pub(super) marked: &'a mut Vec<(Incarnation, Marked)>,
}

impl<'a> LogSink<'a> {
    pub(super) fn new(
        log: &'a mut Log,
        now: &'a Clock,
        of: Incarnation,
        durability: Durability,
        memory: &'a mut MemoryMessages,
    ) -> Self {
        Self { log, now, of, durability, memory, told: None }
    }

    /// Notes what others are to hear of.
    pub(super) fn telling(self, told: Told<'a>) -> Self {
        Self { told: Some(told), ..self }
    }

    /// What an acknowledgement of something appended waits for.
    fn promise(&self, pending: Pending) -> Pending {
        if self.durability == Durability::Flushed { pending } else { Pending::NONE }
    }

    fn keep(&mut self, message: &Message<'_>) -> u32 {
        self.memory.insert(message.seq, DecodedRun::in_memory(message));
        0
    }
}

impl Sink for LogSink<'_> {
    #[inline]
    fn message(&mut self, first_live: u64, message: &Message<'_>) -> Result<Appended, Full> {
        if self.durability == Durability::Memory {
            return Ok(Appended { after: Pending::NONE, record_bytes: self.keep(message) });
        }
        let (pending, record_bytes) = self.log.message(self.now, self.of, first_live, message).map_err(|_| Full)?;
        assert!(!pending.is_none(), "message {} would be acknowledged before it is flushed", message.seq);
        Ok(Appended { after: self.promise(pending), record_bytes })
    }

    fn batch(
        &mut self,
        first_live: u64,
        messages: &[Message<'_>],
        record_bytes: &mut Vec<u32>,
    ) -> Result<Pending, Full> {
        if self.durability == Durability::Memory {
            for message in messages {
                record_bytes.push(self.keep(message));
            }
            return Ok(Pending::NONE);
        }
        let pending = self.log.group(self.now, self.of, first_live, messages, record_bytes).map_err(|_| Full)?;
        Ok(self.promise(pending))
    }

    fn removal(&mut self, content: &[u8], urgency: Urgency) -> Result<Pending, Full> {
        let pending = self.log.control(self.now, Some(self.of), Kind::Removal, content, urgency);
        Ok(self.promise(pending))
    }

    fn dead(&mut self, segment: SegmentNo, bytes: u64) {
        self.log.dead(segment, bytes);
    }

    fn removed(&mut self, seqs: RangeInclusive<u64>) {
        if let Some(removed) = self.told.as_mut().and_then(|told| told.removed.as_mut()) {
            removed.ranges.push(seqs);
        }
    }

    fn removed_one(&mut self, seq: u64, subject: &[u8]) {
        let Some(told) = &mut self.told else { return };
        if let Some(removed) = &mut told.removed {
            removed.push(seq, if told.with_subjects { subject } else { b"" });
        }
    }

    fn gone(&mut self, seqs: RangeInclusive<u64>) {
        self.memory.remove(seqs);
    }

    fn marked(&mut self, marked: &Marked) {
        if let Some(told) = &mut self.told {
            told.marked.push((self.of, marked.clone()));
        }
    }
}
