//! The head of a segment, and the records that tell where segments end.

use std::collections::BTreeMap;

use super::batch::{FORMAT_VERSION, Next, check_header};
use super::field::{get, i64_at, put, u16_at, u32_at, u64_at};
use super::flaw::{Defect, Flaw};
use super::run::{Kind, PlacedRun};
use super::varint::{self, Reader};
use crate::storage::log::aligned::AlignedBuf;
use crate::storage::log::ids::{BLOCK_BYTES, BatchNo, LogId, SegmentNo, StreamId, Time};

const MAGIC: [u8; 8] = *b"LEATSEG1";
const CHECKSUM_AT: usize = BLOCK_BYTES - 4;

/// The random name of a store.
///
/// It is no secret, but nothing shows it to clients: whoever does not know it cannot put bytes into a message that a
/// search for batches in a damaged segment would take for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StoreId(pub [u8; 16]);

impl StoreId {
    /// What batches bear of it: its two halves, combined.
    #[must_use]
    pub(crate) fn tag(&self) -> u64 {
        u64_at(&self.0, 0) ^ u64_at(&self.0, 8)
    }
}

/// The head of a segment: its first block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHead {
    /// The log.
    pub(crate) log: LogId,
    /// The store.
    pub(crate) store: StoreId,
    /// The segment.
    pub segment: SegmentNo,
    /// Bytes of the file, this block included.
    pub(crate) bytes: u64,
    /// What its first batch must be.
    pub(crate) first: Next,
    /// The segment before it and the byte at which that one ends; `None` for the first of a log.
    pub(crate) previous: Option<(SegmentNo, u32)>,
    /// When it was begun.
    pub(crate) created: Time,
}

impl SegmentHead {
    /// Appends the block to `out`.
    pub(crate) fn encode(&self, out: &mut AlignedBuf) {
        let start = out.len();
        out.pad_to(start + BLOCK_BYTES);
        let block = &mut out[start..];
        put(block, 0, MAGIC);
        put(block, 8, FORMAT_VERSION.to_le_bytes());
        put(block, 12, self.log.0.to_le_bytes());
        put(block, 16, self.store.0);
        put(block, 32, self.segment.0.to_le_bytes());
        put(block, 40, self.bytes.to_le_bytes());
        put(block, 48, self.first.batch.0.to_le_bytes());
        let (previous, end) = self.previous.map_or((0, 0), |(segment, end)| (segment.0, end));
        put(block, 56, previous.to_le_bytes());
        put(block, 60, end.to_le_bytes());
        put(block, 64, self.created.to_le_bytes());
        put(block, 72, self.first.chain.to_le_bytes());
        put(block, 76, self.first.epoch.to_le_bytes());
        let crc = crc32fast::hash(&block[..CHECKSUM_AT]);
        put(block, CHECKSUM_AT, crc.to_le_bytes());
    }

    /// Reads the first block of a file.
    ///
    /// # Errors
    /// A [`Flaw`] if it is no head of a segment, is damaged, or of an unknown version. Whose it is, the caller judges.
    pub fn parse(bytes: &[u8]) -> Result<Self, Flaw> {
        let flaw = |defect| Err(Flaw::new(0, defect));
        let Some(block) = bytes.get(..BLOCK_BYTES) else {
            return flaw(Defect::Short { needed: BLOCK_BYTES as u32, there: bytes.len() as u32 });
        };
        if block.iter().all(|&byte| byte == 0) {
            return flaw(Defect::Blank);
        }
        if !block.starts_with(&MAGIC) {
            return flaw(Defect::Magic(get(block, 0)));
        }
        let (computed, stored) = (crc32fast::hash(&block[..CHECKSUM_AT]), u32_at(block, CHECKSUM_AT));
        check_header(computed, stored, u16_at(block, 8), u16_at(block, 10)).map_err(|defect| Flaw::new(0, defect))?;
        let (segment, previous) = (SegmentNo(u32_at(block, 32)), SegmentNo(u32_at(block, 56)));
        let bytes = u64_at(block, 40);
        if !bytes.is_multiple_of(BLOCK_BYTES as u64) || bytes < 2 * BLOCK_BYTES as u64 || bytes > u64::from(u32::MAX) {
            return flaw(Defect::Field("size of a segment"));
        }
        if segment.0 == 0 || previous >= segment {
            return flaw(Defect::Field("number of a segment"));
        }
        let first = Next { batch: BatchNo(u64_at(block, 48)), chain: u32_at(block, 72), epoch: u32_at(block, 76) };
        if first.batch == BatchNo(0) {
            return flaw(Defect::Field("batch number"));
        }
        Ok(Self {
            log: LogId(u16_at(block, 12)),
            store: StoreId(get(block, 16)),
            segment,
            bytes,
            first,
            previous: (previous.0 != 0).then(|| (previous, u32_at(block, 60))),
            created: i64_at(block, 64),
        })
    }
}

/// What a record of kind `Seal` says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seal {
    /// The segment it lies in ends with this batch; what is in it of some streams. All such records of the batch count.
    Footer(Vec<StreamSummary>),
    /// An earlier segment ends at a byte, where a flush failed: whatever follows there is written again elsewhere.
    EndOf {
        /// The segment.
        segment: SegmentNo,
        /// Its end.
        offset: u32,
        /// Its last batch.
        batch: BatchNo,
    },
}

/// What a segment holds of a stream's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamSummary {
    /// The stream.
    pub(crate) stream: StreamId,
    /// Lowest sequence number.
    pub(crate) first_seq: u64,
    /// Highest sequence number.
    pub(crate) last_seq: u64,
    /// Lowest time.
    pub(crate) first_time: Time,
    /// Highest time.
    pub(crate) last_time: Time,
    /// Messages.
    pub(crate) count: u64,
    /// Bytes of their records.
    pub(crate) bytes: u64,
}

const FOOTER: u8 = 1;
const END_OF: u8 = 2;
/// A form from here on may be skipped by those who do not know it.
const SKIPPABLE: u8 = 0x80;

impl Seal {
    /// Most streams of a footer record; a segment with more has several.
    pub(crate) const STREAMS_MAX: usize = 4096;

    /// The content of the record.
    #[must_use]
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Footer(streams) => {
                out.push(FOOTER);
                for stream in streams {
                    varint::put(&mut out, stream.stream.get());
                    varint::put(&mut out, stream.first_seq);
                    varint::put(&mut out, stream.last_seq);
                    varint::put_signed(&mut out, stream.first_time);
                    varint::put_signed(&mut out, stream.last_time);
                    varint::put(&mut out, stream.count);
                    varint::put(&mut out, stream.bytes);
                }
            }
            Self::EndOf { segment, offset, batch } => {
                out.push(END_OF);
                varint::put(&mut out, segment.0.into());
                varint::put(&mut out, (*offset).into());
                varint::put(&mut out, batch.0);
            }
        }
        out
    }

    /// Reads the content of a record that lies at `offset` of its segment. `None` for a form that this version does not
    /// know and may skip.
    ///
    /// # Errors
    /// A [`Flaw`] if it is malformed or of a form that must be known.
    pub(crate) fn decode(record: &[u8], offset: u32) -> Result<Option<Self>, Flaw> {
        Self::read(record).map_err(|defect| Flaw::new(offset, defect))
    }

    fn read(record: &[u8]) -> Result<Option<Self>, Defect> {
        let mut reader = Reader::new(record);
        let [form] = reader.array()?;
        match form {
            FOOTER => {
                let mut streams = Vec::new();
                while !reader.rest().is_empty() {
                    streams.push(StreamSummary {
                        stream: StreamId::new(reader.number()?).ok_or(Defect::Record)?,
                        first_seq: reader.number()?,
                        last_seq: reader.number()?,
                        first_time: reader.signed()?,
                        last_time: reader.signed()?,
                        count: reader.number()?,
                        bytes: reader.number()?,
                    });
                }
                Ok(Some(Self::Footer(streams)))
            }
            END_OF => {
                let seal = Self::EndOf {
                    segment: SegmentNo(reader.small()?),
                    offset: reader.small()?,
                    batch: BatchNo(reader.number()?),
                };
                reader.end()?;
                Ok(Some(seal))
            }
            SKIPPABLE.. => Ok(None),
            _ => Err(Defect::Kind(form)),
        }
    }
}

/// Collects what the footer of a segment says.
#[derive(Clone, Debug, Default)]
pub(crate) struct Footer {
    streams: BTreeMap<StreamId, StreamSummary>,
}

impl Footer {
    pub(crate) fn add(&mut self, run: &PlacedRun) {
        if run.kind != Kind::Messages {
            return;
        }
        let PlacedRun { stream, first_seq, last_seq, first_time, last_time, .. } = *run;
        let empty = StreamSummary { stream, first_seq, last_seq, first_time, last_time, count: 0, bytes: 0 };
        let summary = self.streams.entry(stream).or_insert(empty);
        summary.first_seq = summary.first_seq.min(first_seq);
        summary.last_seq = summary.last_seq.max(last_seq);
        summary.first_time = summary.first_time.min(first_time);
        summary.last_time = summary.last_time.max(last_time);
        summary.count += u64::from(run.count);
        summary.bytes += u64::from(run.content_bytes);
    }

    /// The records of the footer.
    pub(crate) fn records(&self) -> impl Iterator<Item = Vec<u8>> {
        let streams = self.streams.values().copied().collect::<Vec<_>>();
        let empty = streams.is_empty().then(|| Seal::Footer(Vec::new()).encode());
        let full =
            streams.chunks(Seal::STREAMS_MAX).map(|part| Seal::Footer(part.to_vec()).encode()).collect::<Vec<_>>();
        full.into_iter().chain(empty)
    }
}
