//! What a stream occupies, segment by segment: so that its share of a segment is dead to the byte when its last message
//! there is, although sizes of single records may be guessed.

use crate::base::compact::First as _;
use crate::storage::log::format::varint::{Reader, put};
use crate::storage::log::{PlacedRun, SegmentNo};
use crate::storage::stream::Flaw;

/// What a stream needs of one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) segment: SegmentNo,
    messages: u64,
    /// Bytes on disk.
    pub(crate) bytes: u64,
    /// Those of them that are in compressed runs, and what compression has taken off these.
    compressed: u32,
    saved: u64,
}

impl Share {
    /// Bytes of the records, were they all plain.
    pub(crate) fn record_bytes(&self) -> u64 {
        self.bytes.saturating_add(self.saved)
    }

    /// Bytes in runs that are not compressed.
    pub(crate) fn plain_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.compressed.into())
    }
}

/// Needed messages and their bytes by segment, ascending: few, and mostly added at the end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Space {
    shares: Vec<Share>,
}

impl Space {
    fn find(&self, segment: SegmentNo) -> Result<usize, usize> {
        self.shares.binary_search_by_key(&segment, |share| share.segment)
    }

    fn share(&mut self, segment: SegmentNo) -> &mut Share {
        let place = self.find(segment).unwrap_or_else(|place| {
            self.shares.reserve_first();
            self.shares.insert(place, Share { segment, messages: 0, bytes: 0, compressed: 0, saved: 0 });
            place
        });
        &mut self.shares[place]
    }

    /// Adds a run that counts as so many messages.
    pub(crate) fn add(&mut self, run: &PlacedRun, messages: u64) {
        let share = self.share(run.position.segment());
        share.messages += messages;
        share.bytes += u64::from(run.content_bytes);
        if run.saved_bytes > 0 {
            share.compressed = share.compressed.saturating_add(run.content_bytes);
            share.saved += u64::from(run.saved_bytes);
        }
    }

    /// Takes messages whose records have about so many bytes off a segment. Returns the bytes on disk to be reported as
    /// dead: where runs are compressed, all of the share are taken to have shrunk alike.
    pub(crate) fn take(&mut self, segment: SegmentNo, messages: u64, record_bytes: u64) -> u64 {
        let Ok(place) = self.find(segment) else { return 0 };
        let share = &mut self.shares[place];
        if share.messages <= messages {
            return self.shares.remove(place).bytes;
        }
        share.messages -= messages;
        // The others keep at least a byte each, unless they have shrunk to less.
        let spare = share.record_bytes().saturating_sub(share.messages);
        let mut bytes = record_bytes.min(spare);
        if share.saved > 0 {
            let on_disk = bytes.saturating_mul(share.bytes) / share.record_bytes();
            let compressed = on_disk.saturating_mul(share.compressed.into()) / share.bytes.max(1);
            share.compressed = share.compressed.saturating_sub(compressed as u32);
            share.saved = share.saved.saturating_sub(bytes - on_disk);
            if share.saved == 0 {
                share.compressed = 0;
            }
            bytes = on_disk;
        }
        share.bytes -= bytes;
        bytes
    }

    /// The same for messages whose sizes are not known.
    pub(crate) fn take_any(&mut self, segment: SegmentNo, messages: u64) -> u64 {
        let Ok(share) = self.find(segment).map(|place| &self.shares[place]) else { return 0 };
        self.take(segment, messages, share.record_bytes().saturating_mul(messages) / share.messages.max(1))
    }

    pub(crate) fn bytes_in(&self, segment: SegmentNo) -> u64 {
        self.find(segment).map_or(0, |place| self.shares[place].bytes)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (SegmentNo, u64)> + '_ {
        self.shares.iter().map(|share| (share.segment, share.bytes))
    }

    /// The shares from a segment on.
    pub(crate) fn shares_from(&self, segment: SegmentNo) -> &[Share] {
        &self.shares[self.find(segment).unwrap_or_else(|place| place)..]
    }

    /// A share with compressed runs has a second item, without messages. So a stream without those is written as versions
    /// without compression read it.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let compressed = || self.shares.iter().filter(|share| share.saved > 0);
        put(out, (self.shares.len() + compressed().count()) as u64);
        for share in &self.shares {
            [share.segment.0.into(), share.messages, share.bytes].into_iter().for_each(|number| put(out, number));
        }
        for share in compressed() {
            let numbers = [share.segment.0.into(), 0, share.compressed.into(), share.saved];
            numbers.into_iter().for_each(|number| put(out, number));
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, Flaw> {
        let mut space = Self::default();
        for _ in 0..reader.count()? {
            let share = space.share(SegmentNo(reader.small()?));
            match reader.number()? {
                0 => (share.compressed, share.saved) = (reader.small()?, reader.number()?),
                messages => (share.messages, share.bytes) = (messages, reader.number()?),
            }
        }
        Ok(space)
    }
}
