//! What there is in a store.

use serde::Serialize;

use super::describe::{self, Bytes, JetStreamFacts, Place};
use super::directory::{StoreDirectory, Unusable};
use super::reading::Reading;
use crate::io::disk::layout::{directory_of, file_of};
use crate::storage::consumer;
use crate::storage::log::recovery::survey::{FoundCheckpoint, FoundSegment, Survey, survey};
use crate::storage::log::recovery::{Files, Repair};
use crate::storage::log::{Depth, Kind, LogId, SegmentNo, Slot, Step, StreamId, Time};
use crate::storage::store::{ConsumerKey, Store};
use crate::storage::stream;

/// A store. Times are RFC 3339.
#[derive(Debug, Serialize)]
pub(crate) struct Inspection {
    /// Its directory.
    pub(crate) directory: String,
    /// Its name, in hexadecimal digits.
    pub(crate) store: String,
    /// What is not as it should be around the segments.
    pub(crate) oddities: Vec<String>,
    /// Its logs.
    pub(crate) logs: Vec<LogFacts>,
}

/// A log.
#[derive(Debug, Default, Serialize)]
pub(crate) struct LogFacts {
    /// Its number.
    pub(crate) log: u16,
    /// Its directory, in the store's.
    pub(crate) directory: String,
    /// Bytes of all its files.
    pub(crate) file_bytes: u64,
    /// Batches in its segments.
    pub(crate) batches: u64,
    /// The last one.
    pub(crate) last_batch: Option<u64>,
    /// When that was written.
    pub(crate) last_batch_time: Option<String>,
    /// Where the log ends.
    pub(crate) end: Option<Place>,
    /// Its segments in the order of their use.
    pub(crate) segments: Vec<SegmentFacts>,
    /// The latest checkpoint and the one before it.
    pub(crate) checkpoints: Vec<CheckpointFacts>,
    /// Its streams.
    pub(crate) streams: Vec<StreamFacts>,
    /// Sets of values that protocols remember.
    pub(crate) sets: Vec<SetFacts>,
    /// Files without batches.
    pub(crate) spare: Vec<SpareFacts>,
    /// Files that are no segments of this log, or copies of segments.
    pub(crate) foreign: Vec<String>,
    /// What opening the log would repair or report.
    pub(crate) repairs: Vec<String>,
    /// Records that make no sense; opening the log passes over them.
    pub(crate) senseless_records: u64,
}

/// A segment.
#[derive(Debug, Default, Serialize)]
pub(crate) struct SegmentFacts {
    /// Its number.
    pub(crate) segment: u32,
    /// Its file.
    pub(crate) file: String,
    /// Bytes of that.
    pub(crate) file_bytes: u32,
    /// Where its batches end, in bytes.
    pub(crate) end: u32,
    /// When it was begun.
    pub(crate) created: String,
    /// Its first batch.
    pub(crate) first_batch: u64,
    /// Batches in it.
    pub(crate) batches: u64,
    /// Batches that cannot be read.
    pub(crate) lost_batches: u64,
    /// Records in it, of whatever kind.
    pub(crate) records: u64,
    /// Those of messages. A message in several parts has as many.
    pub(crate) message_records: u64,
    /// Bytes of those.
    pub(crate) message_bytes: u64,
    /// Bytes of those that live, as the streams count: single records that were removed may have been guessed.
    pub(crate) live_bytes: u64,
    /// Whether it ends with a footer: nothing more is written to it.
    pub(crate) sealed: bool,
}

/// A checkpoint.
#[derive(Debug, Serialize)]
pub(crate) struct CheckpointFacts {
    /// Where its end is.
    #[serde(flatten)]
    pub(crate) place: Place,
    /// From where on the log is replayed behind it.
    pub(crate) replay_from: Option<Place>,
    /// Streams and sets in it.
    pub(crate) snapshots: u64,
    /// Why it cannot be used.
    pub(crate) problem: Option<&'static str>,
}

/// A stream.
#[derive(Debug, Serialize)]
pub(crate) struct StreamFacts {
    /// Its number, unique in its log.
    pub(crate) incarnation: u64,
    /// Its name, if what its protocol has stored with it tells one.
    pub(crate) name: Option<String>,
    /// It is kept and not served.
    pub(crate) set_aside: bool,
    /// What its protocol has stored with it.
    pub(crate) meta: Bytes,
    /// What clients see of it, if it is one of JetStream.
    pub(crate) jetstream: Option<JetStreamFacts>,
    /// Its configuration.
    pub(crate) config: stream::Config,
    /// The first sequence number.
    pub(crate) first_seq: u64,
    /// The last sequence number given.
    pub(crate) last_seq: u64,
    /// When the first message was stored.
    pub(crate) first_time: Option<String>,
    /// When the last number was given.
    pub(crate) last_time: Option<String>,
    /// Messages.
    pub(crate) messages: u64,
    /// Bytes of them as the stream counts; absent if something that has to be read for it cannot be read.
    pub(crate) bytes: Option<u64>,
    /// Subjects; absent as `bytes`.
    pub(crate) subjects: Option<u64>,
    /// Numbers between the first and the last whose messages are gone; absent as `bytes`.
    pub(crate) deleted: Option<u64>,
    /// How far it has come in its group, if it is replicated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) replica: Option<crate::storage::store::ReplicaProgress>,
    /// Its consumers.
    pub(crate) consumers: Vec<ConsumerFacts>,
}

/// A consumer.
#[derive(Debug, Serialize)]
pub(crate) struct ConsumerFacts {
    /// Its number, unique in its stream.
    pub(crate) number: u32,
    /// Its name, as that of a stream.
    pub(crate) name: Option<String>,
    /// What its protocol has stored with it.
    pub(crate) meta: Bytes,
    /// Its configuration.
    pub(crate) config: consumer::Config,
    /// The next message to be delivered for the first time has this number or a greater one.
    pub(crate) next_seq: u64,
    /// The last delivery.
    pub(crate) delivered: consumer::Pair,
    /// Everything up to here is acknowledged.
    pub(crate) ack_floor: consumer::Pair,
    /// Messages that wait for acknowledgement.
    pub(crate) ack_pending: u64,
    /// Messages delivered more than once and not acknowledged.
    pub(crate) redelivered: u64,
}

/// A set of values.
#[derive(Debug, Serialize)]
pub(crate) struct SetFacts {
    /// Its number, unique in its log.
    pub(crate) incarnation: u64,
    /// Values in it.
    pub(crate) values: u64,
    /// Bytes of keys and values.
    pub(crate) bytes: u64,
}

/// A spare file.
#[derive(Debug, Serialize)]
pub(crate) struct SpareFacts {
    /// Its name.
    pub(crate) file: String,
    /// Bytes of it.
    pub(crate) file_bytes: u32,
}

/// Looks at a store.
///
/// # Errors
/// When one of its logs cannot be opened.
pub(crate) fn inspect(directory: &StoreDirectory) -> Result<Inspection, Unusable> {
    Ok(Inspection {
        directory: directory.path.display().to_string(),
        store: data_encoding::HEXLOWER.encode(&directory.store.0),
        oddities: directory.oddities.iter().map(|oddity| oddity.text.clone()).collect(),
        logs: directory.logs.iter().map(|log| inspect_log(directory, *log)).collect::<Result<_, _>>()?,
    })
}

fn inspect_log(directory: &StoreDirectory, log: LogId) -> Result<LogFacts, Unusable> {
    let refused = |refusal| Unusable::at(&directory.path_of(log), refusal);
    let mut files = directory.files(log, &|_| {});
    let (mut facts, last) = facts_of_log(log, &mut survey(&mut files, log, directory.store).map_err(refused)?);
    let slots = files.slots().map_err(|fault| refused(crate::storage::log::recovery::Refusal::Unlistable(fault)))?;
    facts.file_bytes = slots.iter().map(|(_, bytes)| bytes).sum();
    let mut reading = Reading::open(files, log, directory.store, last).map_err(refused)?;
    let store = &reading.store;
    let occupied = store.streams().filter_map(|of| store.stream(of)).flat_map(|stream| stream.occupied());
    for (no, bytes) in occupied {
        if let Some(segment) = facts.segments.iter_mut().find(|segment| segment.segment == no.0) {
            segment.live_bytes += bytes;
        }
    }
    let report = &reading.report;
    // A file that a missing segment has left, or may have left, is not spare. The repairs name it.
    let is_missed = |spare: &SpareFacts| {
        report.repairs.iter().any(|repair| match repair {
            Repair::EmptyFile { slot } | Repair::NewestMissing { slot, .. } => file_of(*slot) == spare.file,
            _ => false,
        })
    };
    facts.spare.retain(|spare| !is_missed(spare));
    let foreign = |repair: &&Repair| !matches!(repair, Repair::ForeignFile { .. });
    facts.repairs = report.repairs.iter().filter(foreign).map(ToString::to_string).collect();
    facts.senseless_records = report.senseless;
    let streams = reading.store.streams().collect::<Vec<_>>();
    facts.streams = streams.into_iter().filter_map(|of| facts_of_stream(&mut reading, of)).collect();
    facts.sets = reading.store.sets().map(|of| facts_of_set(&reading.store, of)).collect();
    Ok(facts)
}

/// What the files tell by themselves, and when the last batch was written.
fn facts_of_log<F: Files>(log: LogId, survey: &mut Survey<'_, F>) -> (LogFacts, Time) {
    let (mut segments, mut last) = (Vec::new(), None);
    for found in survey.segments() {
        segments.push(facts_of_segment(survey, &found, &mut last));
    }
    let spare = survey.spare().into_iter().map(|(slot, file_bytes)| SpareFacts { file: file_of(slot), file_bytes });
    let foreign = survey.aside().iter().map(|slot| foreign(*slot, survey.repairs()));
    let facts = LogFacts {
        log: log.0,
        directory: directory_of(log),
        batches: segments.iter().map(|segment| segment.batches).sum(),
        last_batch: last.map(|(batch, _)| batch),
        last_batch_time: last.map(|(_, time)| describe::time(time)),
        end: survey.end().map(Place::from),
        spare: spare.collect(),
        foreign: foreign.collect(),
        segments,
        checkpoints: survey.checkpoints().into_iter().map(facts_of_checkpoint).collect(),
        ..LogFacts::default()
    };
    (facts, last.map_or(0, |(_, time)| time))
}

fn facts_of_segment<F: Files>(
    survey: &mut Survey<'_, F>,
    found: &FoundSegment,
    last: &mut Option<(u64, Time)>,
) -> SegmentFacts {
    let mut facts = SegmentFacts {
        segment: found.head.segment.0,
        file: file_of(found.slot),
        file_bytes: found.file_bytes,
        end: found.end,
        created: describe::time(found.head.created),
        first_batch: found.head.first.batch.0,
        ..SegmentFacts::default()
    };
    let ended = survey.scan(SegmentNo(facts.segment), Depth::Indexes, |step| match step {
        Step::Batch(batch) => {
            facts.batches += 1;
            *last = Some((batch.head().batch.0, batch.head().time));
            for run in batch.runs() {
                facts.records += u64::from(run.entry.count);
                facts.sealed |= run.entry.kind == Kind::Seal;
                if run.entry.kind == Kind::Messages {
                    facts.message_records += u64::from(run.entry.count);
                    facts.message_bytes += u64::from(run.entry.bytes);
                }
            }
        }
        // Where the end is not known, nothing may ever have been there.
        Step::Damaged(damage) if found.end_is_known || damage.end < found.end => {
            facts.lost_batches += damage.batches.end().0 + 1 - damage.batches.start().0;
        }
        Step::Damaged(_) | Step::Read { .. } | Step::End(_) => {}
    });
    if !found.end_is_known
        && let Some(ended) = ended
    {
        facts.end = facts.end.min(ended.offset);
    }
    facts
}

fn facts_of_checkpoint(found: FoundCheckpoint) -> CheckpointFacts {
    let content = found.content.as_ref().ok();
    CheckpointFacts {
        place: found.position.into(),
        replay_from: content.and_then(|content| content.floor).map(Place::from),
        snapshots: content.map_or(0, |content| content.snapshots.len() as u64),
        problem: found.content.as_ref().err().copied(),
    }
}

/// A file that is left alone, and why.
fn foreign(slot: Slot, repairs: &[Repair]) -> String {
    let told = repairs.iter().find(|repair| match repair {
        Repair::ForeignFile { slot: of, .. }
        | Repair::UnreadableFile { slot: of, .. }
        | Repair::LateSegment { slot: of, .. }
        | Repair::NewestMissing { slot: of, .. } => *of == slot,
        _ => false,
    });
    told.map_or_else(|| format!("{}: a copy of another segment", file_of(slot)), ToString::to_string)
}

fn facts_of_stream(reading: &mut Reading<'_>, of: StreamId) -> Option<StreamFacts> {
    let state = reading.state(of);
    let store = &reading.store;
    let (stream, meta) = (store.stream(of)?, store.meta_before_aside(of)?);
    Some(StreamFacts {
        incarnation: of.get(),
        name: describe::name(meta),
        set_aside: reading.is_set_aside(of),
        meta: Bytes::of(meta),
        jetstream: JetStreamFacts::of(meta),
        config: stream.config().clone(),
        first_seq: state.map_or(stream.first_seq(), |state| state.first_seq),
        last_seq: stream.last_seq(),
        first_time: state.and_then(|state| state.first_time).map(describe::time),
        last_time: stream.last_time().map(describe::time),
        messages: stream.messages(),
        bytes: state.map(|state| state.bytes),
        subjects: state.map(|state| state.subjects),
        deleted: state.map(|state| state.deleted),
        replica: reading.report.replicas.get(&of).copied(),
        consumers: store.consumers(of).filter_map(|key| facts_of_consumer(store, key)).collect(),
    })
}

fn facts_of_consumer(store: &Store, key: ConsumerKey) -> Option<ConsumerFacts> {
    let (consumer, meta) = (store.consumer(key)?, store.consumer_meta(key)?);
    let info = consumer.info();
    Some(ConsumerFacts {
        number: key.number,
        name: describe::name(meta),
        meta: Bytes::of(meta),
        config: consumer.config().clone(),
        next_seq: consumer.next_seq(),
        delivered: info.delivered,
        ack_floor: info.ack_floor,
        ack_pending: info.num_ack_pending,
        redelivered: info.num_redelivered,
    })
}

fn facts_of_set(store: &Store, of: StreamId) -> SetFacts {
    let (mut values, mut bytes) = (0, 0);
    for (key, value) in store.values(of) {
        values += 1;
        bytes += (key.len() + value.len()) as u64;
    }
    SetFacts { incarnation: of.get(), values, bytes }
}
