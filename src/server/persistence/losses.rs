//! What a log has lost with its files. That keeps the server unhealthy until it is repaired or accepted.
//!
//! A later checkpoint or segment hides that files are missing, so the findings are kept in a file of their own. A record in the log
//! would not do: once that has been written to, its newest segment cannot be put back. The file names streams by their numbers, since
//! it is not encrypted.

use std::collections::BTreeSet;
use std::ops::{Bound, RangeInclusive};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::outlet::stream_name;
use crate::base::clock::Time;
use crate::io::disk::layout::LOSSES;
use crate::io::disk::regular_file;
use crate::jetstream::KnownStream;
use crate::storage::log::recovery::Repair;
use crate::storage::log::{LogId, SegmentNo, Slot, StreamId};
use crate::storage::store::Store;

/// Enough for the numbers of some million streams.
const FILE_BYTES_MAX: usize = 64 << 20;
/// So many streams are named in a health check. The log has all.
const NAMED_MAX: usize = 16;
/// A cluster may set the clock back between a start and the making of a stream.
const CLOCK_MARGIN_NS: i64 = 600_000_000_000;

/// Those of one log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Losses {
    open: Vec<Loss>,
    /// What later starts may go on missing.
    accepted: Vec<Extent>,
    #[serde(skip)]
    remade: Remade,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Loss {
    /// For the operator.
    finding: String,
    /// `None` for the whole log.
    extent: Option<Extent>,
    /// A start that finds those segments whole proves that the files are back.
    can_be_undone: bool,
    /// When it was found, if records are lost that no checkpoint covers. Those may be of any stream, also of one that is unknown now.
    unknown_since: Option<Time>,
    /// The streams that may lack something: those without other replicas, and those with.
    single: BTreeSet<u64>,
    replicated: BTreeSet<u64>,
}

/// What is missing: all of these segments from this byte on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Extent {
    segments: RangeInclusive<u32>,
    from: u32,
}

/// The streams that a cluster has begun empty here, since any log of this store has lost unknown records.
#[derive(Clone, Debug, Default)]
struct Remade {
    since: Option<Time>,
    /// The last stream that was looked at.
    reviewed: Option<StreamId>,
    streams: BTreeSet<StreamId>,
}

/// What a start knows of a log.
pub(super) struct Findings<'a> {
    pub(super) directory: &'a Path,
    pub(super) store: &'a Store,
    pub(super) repairs: &'a [Repair],
    pub(super) now: Time,
}

impl Extent {
    fn covers(&self, other: &Self) -> bool {
        self.segments.contains(other.segments.start())
            && self.segments.contains(other.segments.end())
            && self.from <= other.from
    }
}

impl Loss {
    /// `None` for what has cost no file, and no part of one.
    fn of(repair: &Repair, found: &Findings<'_>) -> Option<Self> {
        let log = found.store.log();
        let one = |SegmentNo(segment)| segment..=segment;
        let in_file = |slot: Slot| log.segments().find(|it| it.slot == slot).map(|it| one(it.segment));
        let (segments, from, can_be_undone) = match *repair {
            Repair::MissingSegments { first, last } => (first.0..=last.0, 0, true),
            Repair::NewestMissing { segment, .. } => (one(segment), 0, true),
            Repair::DamagedCheckpoint { at, slot: None, .. } => (one(at.segment()), 0, true),
            Repair::DamagedCheckpoint { at, .. } if found.repairs.contains(&Repair::NoCheckpoint) => {
                (one(at.segment()), at.offset(), false)
            }
            Repair::ShortFile { slot, bytes, .. } => (in_file(slot)?, bytes, true),
            Repair::NewestShort { slot, bytes: from, .. } | Repair::LostBatches { slot, offset: from, .. } => {
                (in_file(slot)?, from, false)
            }
            _ => return None,
        };
        let is_known = matches!(repair, Repair::MissingSegments { .. } | Repair::ShortFile { .. })
            && !log.is_replayed(SegmentNo(*segments.end()));
        Some(Self { can_be_undone, ..Self::new(repair.to_string(), Some(Extent { segments, from }), is_known, found) })
    }

    fn new(finding: String, extent: Option<Extent>, is_known: bool, found: &Findings<'_>) -> Self {
        let (unknown_since, store) = ((!is_known).then_some(found.now), found.store);
        let (single, replicated) = Default::default();
        let mut loss = Self { finding, extent, can_be_undone: false, unknown_since, single, replicated };
        for of in store.streams() {
            let Some(stream) = store.stream(of).filter(|it| !it.config().is_memory()) else { continue };
            let has_messages = stream.occupied().any(|(segment, _)| loss.has(segment));
            match store.replica(of) {
                None if has_messages || !is_known => _ = loss.single.insert(of.get()),
                Some(_) if has_messages => _ = loss.replicated.insert(of.get()),
                _ => {}
            }
        }
        loss
    }

    fn has(&self, SegmentNo(segment): SegmentNo) -> bool {
        self.extent.as_ref().is_some_and(|extent| extent.segments.contains(&segment))
    }

    /// Whether its files are back, and in time: a checkpoint that was written without their records has replaced those.
    fn is_undone(&self, store: &Store, found: &[Self]) -> bool {
        let present = BTreeSet::from_iter(store.log().segments().map(|it| it.segment));
        let is_whole = |segment: SegmentNo| {
            present.contains(&segment)
                && !found.iter().any(|loss| loss.has(segment))
                && (self.unknown_since.is_none() || store.log().is_replayed(segment))
        };
        self.can_be_undone && self.extent.as_ref().is_some_and(|it| it.segments.clone().map(SegmentNo).all(is_whole))
    }

    /// Those that are still there. A replica is repaired when the others have replaced what it had in missing files.
    fn affected<'a>(&'a self, store: &'a Store) -> impl Iterator<Item = StreamId> + 'a {
        let ids = |numbers: &'a BTreeSet<u64>| numbers.iter().filter_map(|number| StreamId::new(*number));
        let lacks_messages = |of: &StreamId| {
            let mut missing = store.log().missing().filter(|segment| self.has(*segment));
            store.stream(*of).is_some_and(|stream| missing.any(|segment| stream.bytes_in(segment) > 0))
        };
        ids(&self.single).chain(ids(&self.replicated).filter(lacks_messages)).filter(|of| is_there(store, *of))
    }

    /// A cluster knows which streams a server should have, and [makes them anew](Remade).
    fn may_be_of_any_stream(&self, is_clustered: bool) -> bool {
        self.unknown_since.is_some() && !is_clustered
    }
}

fn is_there(store: &Store, of: StreamId) -> bool {
    store.stream(of).is_some() && !store.streams.is_set_aside(of)
}

impl Remade {
    fn review(&mut self, store: &Store) {
        let Some(since) = self.since else { return };
        for of in store.streams.ids_from(self.reviewed.map_or(Bound::Unbounded, Bound::Excluded)) {
            let remade = store.stream_meta(of).and_then(KnownStream::decode).and_then(|known| known.remade);
            self.streams.extend(remade.filter(|time| *time >= since - CLOCK_MARGIN_NS).map(|_| of));
            self.reviewed = Some(of);
        }
        self.streams.retain(|of| is_there(store, *of));
    }
}

impl Losses {
    /// Brings the file of a log up to date, and logs what it has.
    pub(super) fn open(label: &str, found: &Findings<'_>, is_clustered: bool, accepts: bool) -> Self {
        let (path, store) = (found.directory.join(LOSSES), found.store);
        let read = match regular_file::read(&path, FILE_BYTES_MAX) {
            Ok(None) => Ok(Self::default()),
            Ok(Some(content)) if content.is_empty() => Err("its directory was empty".to_owned()),
            Ok(Some(content)) => serde_json::from_slice(&content).map_err(|error| format!("{LOSSES}: {error}")),
            Err(error) => Err(format!("{LOSSES}: {error}")),
        };
        let of_all = read.as_ref().err().map(|finding| Loss::new(finding.clone(), None, false, found));
        let new = Vec::from_iter(found.repairs.iter().filter_map(|repair| Loss::of(repair, found)).chain(of_all));
        let mut losses = read.clone().unwrap_or_default();
        losses.open.retain(|it| {
            !it.is_undone(store, &new) && (it.unknown_since.is_some() || it.affected(store).next().is_some())
        });
        for loss in new {
            let mut known = losses.open.iter().filter_map(|it| it.extent.as_ref()).chain(&losses.accepted);
            if !loss.extent.as_ref().is_some_and(|extent| known.any(|known| known.covers(extent))) {
                losses.open.push(loss);
            }
        }
        let log = found.directory.display();
        for of in losses.affected(store) {
            tracing::error!("{label}: {log} lacks files that {} needs or may need", stream_name(store, of));
        }
        if accepts && !losses.open.is_empty() {
            tracing::warn!("{label}: {log}: the loss of files is accepted");
            losses.accepted.extend(std::mem::take(&mut losses.open).into_iter().filter_map(|loss| loss.extent));
        }
        losses.fault(store, is_clustered).into_iter().for_each(|fault| tracing::error!("{label}: {fault}"));
        let content = |it: &Self| serde_json::to_vec(it).expect("plain strings and numbers always serialise");
        if !read.is_ok_and(|former| content(&former) == content(&losses))
            && let Err(error) = regular_file::replace(found.directory, LOSSES, &content(&losses))
        {
            tracing::error!("{label}: {} cannot be written, so the next start may differ: {error}", path.display());
        }
        losses
    }

    /// Takes those of all logs of a store. A stream that one of them has lost may be made anew in another.
    pub(super) fn share(all: &mut [Self]) {
        let since = all.iter().flat_map(|losses| &losses.open).filter_map(|loss| loss.unknown_since).min();
        all.iter_mut().for_each(|losses| losses.remade.since = since);
    }

    fn affected(&self, store: &Store) -> BTreeSet<StreamId> {
        self.open.iter().flat_map(|loss| loss.affected(store)).chain(self.remade.streams.iter().copied()).collect()
    }

    /// What a health check says, if anything.
    pub(super) fn fault(&mut self, store: &Store, is_clustered: bool) -> Option<String> {
        self.remade.review(store);
        let streams = self.affected(store);
        let mut names = Vec::from_iter(streams.iter().take(NAMED_MAX).map(|of| stream_name(store, *of)));
        names.extend((streams.len() > NAMED_MAX).then(|| format!("{} more", streams.len() - NAMED_MAX)));
        if self.open.iter().any(|loss| loss.may_be_of_any_stream(is_clustered)) {
            names.push("any stream that was only in those files".to_owned());
        }
        let finding = self.open.first().map_or("another log has lost its streams", |loss| &loss.finding);
        let (LogId(log), names) = (store.log().id(), Some(names.join(", ")).filter(|names| !names.is_empty())?);
        Some(format!(
            "log {log} lacks files ({finding}); affected: {names}; repair that, or start once with --accept_loss (see `leat manual streams`)"
        ))
    }
}
