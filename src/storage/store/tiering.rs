//! Moving the oldest messages of a stream to [objects of an archive](crate::storage::stream::Tier). The store plans an object and commits it. In between,
//! somebody else reads its messages and uploads them, and may fail or come too late: nothing has changed then.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::task::Poll;

use super::reads::archive::ArchiveRead;
use super::{Barrier, Hold, Store, StreamSlot};
use crate::base::clock::{Clock, Tick, Time};
use crate::config::queues::Keep;
use crate::storage::log::{Format, Message, StreamId};
use crate::storage::stream::{Accounting, Archived, Full, Object, Stream, Tier, TierFolder};

/// Entries of the index whose messages are held for one.
const ENTRIES_MAX: usize = 2048;
/// A stream exceeds what it keeps by one of so many parts before messages move, so that objects are not tiny. These bound that.
const SLACK_PARTS: u64 = 4;
const SLACK_NS_MAX: i64 = 600_000_000_000;
/// An object is written again when less than one of so many of its messages is left.
const SPARSE_PARTS: u64 = 4;
/// So many objects are merged, or more.
const MERGE_COUNT: usize = if cfg!(test) { 3 } else { 8 };
/// What a change takes in the log, and an object in a checkpoint.
const RECORD_BYTES: usize = 256;
/// After a full object, a stream counts as behind until the next one, and no longer than this.
const BEHIND_NS: i64 = 30_000_000_000;

/// What whoever writes the objects allows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObjectBounds {
    /// One takes no further message then.
    pub(crate) bytes: u64,
    /// One that was written for an erasure is not for another within this time, since each copy stays in the archive for long.
    pub(crate) pause_ns: i64,
}

/// The last object that was planned for a stream.
#[derive(Debug, Default)]
pub(super) struct Upload {
    /// As in its name. `None` once it is decided.
    random: Option<u64>,
    /// Another leader may erase what this one has read.
    term: Option<u64>,
    barrier: Barrier,
    /// The numbers that it may get, and those of them that were erased since it was asked for.
    seqs: Option<RangeInclusive<u64>>,
    erased: BTreeSet<u64>,
    behind_until: Option<Tick>,
    /// From its decision until that is [repeated](Tiering::repeat).
    decided: Option<Arc<Archived>>,
}

/// An object that is to be written. It [takes](Plan::take) the messages of its [`Hold`].
#[derive(Debug)]
pub(crate) struct Plan {
    /// `None` for the first object of a stream.
    pub(crate) folder: Option<TierFolder>,
    pub(crate) object: Object,
    accounting: Accounting,
    full_bytes: u64,
    /// `None` if it succeeds other objects.
    excess: Option<Excess>,
}

/// The oldest messages move until they have so many bytes, and are newer than that time.
#[derive(Clone, Copy, Debug)]
struct Excess {
    bytes: u64,
    time: Time,
}

/// See the module.
pub(crate) struct Tiering<'a>(&'a mut Store);

impl Plan {
    /// Returns `false` if the object ends before this message.
    pub(crate) fn take(&mut self, message: &Message<'_>) -> bool {
        let Self { object, accounting, full_bytes, excess, .. } = self;
        if let Some(Excess { bytes, time }) = *excess {
            if object.plain_bytes >= *full_bytes || object.bytes >= bytes && message.time > time {
                return false;
            }
            object.last_seq = message.seq;
        }
        object.add(message, *accounting);
        true
    }

    /// Whether it has found so little to move that the stream is not behind.
    pub(crate) fn is_small(&self) -> bool {
        self.excess.is_some()
            && self.object.plain_bytes < self.full_bytes / 32
            && self.object.count < ENTRIES_MAX as u64
    }

    /// Whether it has found nothing to move.
    pub(crate) fn is_void(&self) -> bool {
        self.excess.is_some() && self.object.count == 0
    }
}

/// The messages that a stream has too many of in its log.
fn excess(
    stream: &Stream,
    keep: Keep,
    bounds: ObjectBounds,
    now: Time,
) -> Option<(RangeInclusive<u64>, Option<Excess>)> {
    let logged = stream.bytes().saturating_sub(stream.tier().map_or(0, |tier| tier.bytes));
    let bytes = keep.bytes.map_or(0, |kept| logged.saturating_sub(kept));
    let time = keep.age_ns.map_or(Time::MIN, |age| now.saturating_sub(age));
    let (_, oldest) = stream.oldest_logged(1)?;
    let is_large = keep.bytes.is_some_and(|kept| bytes > bounds.bytes.min(kept / SLACK_PARTS));
    let is_old =
        keep.age_ns.is_some_and(|age| oldest <= time.saturating_sub(SLACK_NS_MAX.min(age / SLACK_PARTS as i64)));
    let (seqs, _) = (is_large || is_old).then(|| stream.oldest_logged(ENTRIES_MAX))??;
    Some((seqs, Some(Excess { bytes, time })))
}

fn seconds(time: Time) -> u32 {
    u32::try_from(time / 1_000_000_000).unwrap_or(u32::MAX)
}

/// The numbers of objects that one should succeed.
fn outdated(stream: &Stream, bounds: ObjectBounds, now: Time) -> Option<(RangeInclusive<u64>, Option<Excess>)> {
    let Tier { objects, .. } = stream.tier()?;
    // Limits are going to take the rest of the first.
    let is_sparse =
        |object: &Object| object.left * SPARSE_PARTS < object.count && object.first_seq > stream.first_seq();
    let pauses =
        |object: &Object| object.erased_at != 0 && object.erased_at.abs_diff(seconds(now)) < seconds(bounds.pause_ns);
    let singles = objects.iter().filter(|it| it.is_tainted && !pauses(it) || is_sparse(it)).map(Object::seqs);
    // Each merge doubles the size of what a message is in, so it takes part in few.
    let (mut merged, mut sum, mut largest) = (None, 0, 0);
    for (object, count) in objects.iter().rev().zip(1..) {
        (sum, largest) = (sum + object.bytes, object.bytes.max(largest));
        if sum > bounds.bytes {
            break;
        }
        if count >= MERGE_COUNT && 2 * largest <= sum {
            merged = Some(object.first_seq..=stream.archived_upto());
        }
    }
    let owes_nothing = |seqs: &RangeInclusive<u64>| stream.needed_in(seqs.clone()) == stream.live_in(seqs.clone());
    singles.chain(merged).find(owes_nothing).map(|seqs| (seqs, None))
}

impl Upload {
    fn note_erasure(&mut self, seq: u64) {
        self.erased.extend(self.seqs.as_ref().is_some_and(|seqs| seqs.contains(&seq)).then_some(seq));
    }
}

impl StreamSlot {
    fn term(&self) -> Option<u64> {
        self.replica.as_ref().map(|replica| replica.applied().term)
    }
}

impl Store {
    pub(crate) fn tiering(&mut self) -> Tiering<'_> {
        Tiering(self)
    }

    /// Whether a read of a stream's archive is slow, or has failed.
    pub(crate) fn awaits_archive(&self, of: StreamId) -> bool {
        self.reads.archive.holds_up(of)
    }

    /// Whether objects are being written as fast as they can be. Whoever brings old messages should wait then.
    pub(crate) fn is_archive_behind(&self, now: &Clock, of: StreamId) -> bool {
        self.streams.uploads.get(&of).is_some_and(|upload| upload.behind_until > Some(now.tick()))
    }
}

impl Tiering<'_> {
    /// A stream for which this server decides, and may decide on objects.
    fn slot(&self, of: StreamId) -> Option<&StreamSlot> {
        let slot = self.0.streams.slot(of).filter(|slot| !slot.is_follower() && !slot.stream.config().is_memory())?;
        (slot.leader().is_some() && self.0.replicas.knows_tiers || slot.replica.is_none()).then_some(slot)
    }

    pub(crate) fn decides(&self, of: StreamId) -> bool {
        self.slot(of).is_some()
    }

    /// Whether there may be an object to write.
    pub(crate) fn is_due(&self, now: &Clock, of: StreamId, keep: Keep, bounds: ObjectBounds) -> bool {
        let Some(StreamSlot { stream, .. }) = self.slot(of) else { return false };
        // Only a plan finds out that the stream has caught up.
        self.0.is_archive_behind(now, of)
            || excess(stream, keep, bounds, now.time()).or_else(|| outdated(stream, bounds, now.time())).is_some()
    }

    /// Plans an object with `random` in its name, in place of any other. While that is pending, ask again after the next turn.
    /// Whoever changes `prefers_successor` with each call starves neither kind.
    pub(crate) fn plan(
        &mut self,
        now: &Clock,
        of: StreamId,
        keep: Keep,
        bounds: ObjectBounds,
        random: u64,
        prefers_successor: bool,
    ) -> Poll<Option<(Plan, Hold)>> {
        let Some((term, pending)) = self.slot(of).map(|slot| (slot.term(), slot.draft.pending())) else {
            return Poll::Ready(None);
        };
        if !self.has_format(now, of) {
            return Poll::Pending;
        }
        let store = &mut *self.0;
        let mut upload = store.streams.uploads.remove(&of).unwrap_or_default();
        if (upload.random, upload.term) != (Some(random), term) {
            let (seqs, behind_until) = (Some(0..=u64::MAX), upload.behind_until);
            upload = Upload { random: Some(random), term, seqs, behind_until, ..Upload::default() };
        }
        // The object before may not be committed yet, nor an erasure.
        let has_passed = store.has_passed(of, &mut upload.barrier, pending);
        let stream = &store.streams.existing(of).stream;
        let outdated = || outdated(stream, bounds, now.time());
        let chosen = (has_passed && prefers_successor).then(outdated).flatten();
        let chosen =
            chosen.or_else(|| has_passed.then(|| excess(stream, keep, bounds, now.time()).or_else(outdated))?);
        if has_passed {
            upload.seqs = chosen.as_ref().map(|(seqs, _)| seqs.clone());
        }
        let (revision, folder) = stream.tier().map(|tier| (tier.revision, tier.folder.clone())).unzip();
        let (revision, accounting) = (revision.unwrap_or(0) + 1, stream.config().accounting);
        upload.behind_until.take_if(|_| has_passed && chosen.is_none());
        store.streams.uploads.insert(of, upload);
        let Some((seqs, excess)) = chosen else { return if has_passed { Poll::Ready(None) } else { Poll::Pending } };
        let mut object = Object::default();
        (object.revision, object.random, object.first_seq, object.last_seq) =
            (revision, random, *seqs.start(), *seqs.end());
        Poll::Ready(
            store
                .reader()
                .hold_within(of, seqs)
                .map(|hold| (Plan { folder, object, accounting, full_bytes: bounds.bytes, excess }, hold)),
        )
    }

    /// Asks for the format of stores with objects, unless the stream has had one.
    fn has_format(&mut self, now: &Clock, of: StreamId) -> bool {
        let Store { streams, replicas, log, agenda, .. } = &mut *self.0;
        streams.existing(of).stream.tier().is_some()
            || replicas.tier_format.require(now.tick(), || log.raise_format(Format::Tiered, &mut agenda.requests))
    }

    /// Whether that has just failed. No first object is planned then.
    pub(crate) fn lacks_format(&self, now: &Clock) -> bool {
        self.0.replicas.tier_format.retry_at(now.tick()).is_some()
    }

    /// Decides on an object that is in the archive for good. `Ok(false)` if it is garbage, since the leader has changed.
    ///
    /// # Errors
    /// Why it is garbage otherwise.
    pub(crate) fn commit(
        &mut self,
        now: &Clock,
        of: StreamId,
        folder: TierFolder,
        plan: &Plan,
    ) -> Result<bool, &'static str> {
        let Some(term) = self.slot(of).map(StreamSlot::term) else { return Ok(false) };
        let (mut object, store) = (plan.object, &mut *self.0);
        let tier = store.streams.existing(of).stream.tier();
        let succeeds_tainted = tier.is_some_and(|tier| tier.objects_in(object.seqs()).any(|former| former.is_tainted));
        let upload =
            store.streams.uploads.get_mut(&of).filter(|it| (it.random, it.term) == (Some(object.random), term));
        let Some(upload) = upload else { return Ok(false) };
        object.is_tainted = std::mem::take(&mut upload.erased).iter().any(|seq| object.seqs().contains(seq));
        (upload.random, upload.seqs) = (None, None);
        if plan.excess.is_some() {
            upload.behind_until = (object.plain_bytes >= plan.full_bytes).then(|| now.tick() + BEHIND_NS);
        } else if succeeds_tainted {
            object.erased_at = seconds(now.time());
        }
        let archived = upload.decided.insert(Arc::new(Archived { folder, object })).clone();
        self.record(now, of, archived)
    }

    /// Decides on another folder, which has all objects of that revision. It has no effect if the stream has, or is about to have, a
    /// later one.
    ///
    /// # Errors
    /// The disk is full.
    pub(crate) fn relocate(
        &mut self,
        now: &Clock,
        of: StreamId,
        folder: TierFolder,
        revision: u64,
    ) -> Result<(), &'static str> {
        if self.slot(of).and_then(|slot| slot.stream.tier()).is_none_or(|tier| tier.revision != revision) {
            return Ok(());
        }
        // What is being uploaded goes to the former folder.
        if let Some(upload) = self.0.streams.uploads.get_mut(&of) {
            (upload.random, upload.seqs) = (None, None);
        }
        let mut object = Object::default();
        object.revision = revision + 1;
        self.record(now, of, Arc::new(Archived { folder, object })).map(drop)
    }

    fn record(&mut self, now: &Clock, of: StreamId, archived: Arc<Archived>) -> Result<bool, &'static str> {
        let Some((stream, draft, mut recorder)) = self.0.writer().decide(now, of) else { return Ok(false) };
        draft.on(stream).archive(archived, RECORD_BYTES, &mut recorder).map_err(|Full| "the disk is full")?;
        self.0.log.expect_growth(RECORD_BYTES);
        self.0.writer().decided(of, &[]);
        Ok(true)
    }

    /// Records the last object again in a later commit. Until a checkpoint has it, one damaged byte would otherwise cost all its
    /// messages. While that is pending, ask again after the next turn.
    pub(crate) fn repeat(&mut self, now: &Clock, of: StreamId) -> Poll<()> {
        let known = self.slot(of).map(|slot| (slot.term(), slot.stream.tier().map_or(0, |tier| tier.revision)));
        let Some(((term, revision), upload)) = known.zip(self.0.streams.uploads.get_mut(&of)) else {
            return Poll::Ready(());
        };
        upload.decided.take_if(|_| upload.term != term);
        if let Some(archived) = upload.decided.take_if(|archived| archived.object.revision <= revision) {
            // A full disk does without.
            let _ = self.record(now, of, archived);
        } else if upload.decided.is_some() {
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// What readers want of the archive. Each is answered with [`Reader::archive_read_ended`](super::reads::Reader::archive_read_ended).
    pub(crate) fn take_reads(&mut self, now: &Clock) -> Vec<ArchiveRead> {
        self.0.reads.archive.take(now.tick())
    }

    /// A message is about to be erased: no object that has it may stay.
    pub(super) fn note_erasure(&mut self, of: StreamId, seq: u64) {
        let has_upload = self.0.streams.uploads.get_mut(&of).map(|upload| upload.note_erasure(seq)).is_some();
        if let Some(slot) = self.0.streams.slot_mut(of).filter(|slot| !slot.is_follower())
            && (has_upload || slot.stream.tier().is_some())
        {
            slot.draft.on(&slot.stream).taint(seq);
        }
    }

    /// Does without the accounts of removed messages that the archive has lost, which would hold up all limits.
    pub(super) fn write_off(&mut self, now: &Clock, of: StreamId) {
        for seqs in Vec::from_iter(self.0.reads.archive.gone(of)) {
            if self
                .0
                .writer()
                .decide_unasked(now, of, |stream, draft, recorder| draft.on(stream).lose(seqs, false, recorder))
                == Some(true)
            {
                self.0.streams.wake(of);
            }
        }
    }
}
