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
use crate::storage::log::{SegmentNo, Slot, StreamId};
use crate::storage::store::Store;

/// Enough for the numbers of some million streams.
const FILE_BYTES_MAX: usize = 64 << 20;
/// So many streams are named in a health check. The log has all.
const NAMED_MAX: usize = 16;

/// Those of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Losses {
    open: Vec<Loss>,
    /// Segments that later starts may go on missing.
    accepted: Vec<RangeInclusive<u32>>,
    /// The last stream that [`Losses::review`] has seen.
    #[serde(skip)]
    reviewed: Option<StreamId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Loss {
    /// For the operator.
    finding: String,
    segments: Option<RangeInclusive<u32>>,
    /// A start that finds those segments whole proves that the files are back.
    is_of_whole_files: bool,
    /// When it was found, if records are lost that no checkpoint covers. Those may be of any stream, also of one that is unknown now.
    unknown_before: Option<Time>,
    streams: BTreeSet<u64>,
}

/// What a start knows of a log.
pub(super) struct Findings<'a> {
    pub(super) directory: &'a Path,
    pub(super) store: &'a Store,
    pub(super) repairs: &'a [Repair],
    /// Its directory had no file at all.
    pub(super) was_empty: bool,
    pub(super) now: Time,
}

impl Loss {
    /// `None` for what has cost no file, and no part of one.
    fn of(repair: &Repair, found: &Findings<'_>) -> Option<Self> {
        let log = found.store.log();
        let in_file = |slot: Slot| log.segments().find(|it| it.slot == slot).map(|it| it.segment.0..=it.segment.0);
        let (segments, is_of_whole_files) = match *repair {
            Repair::MissingSegments { first, last } => (first.0..=last.0, true),
            Repair::NewestMissing { segment, .. } => (segment.0..=segment.0, true),
            Repair::DamagedCheckpoint { at, slot: None, .. } => (at.segment().0..=at.segment().0, true),
            Repair::DamagedCheckpoint { at, .. } if found.repairs.contains(&Repair::NoCheckpoint) => {
                (at.segment().0..=at.segment().0, false)
            }
            Repair::ShortFile { slot, .. } => (in_file(slot)?, true),
            Repair::NewestShort { slot, .. } | Repair::LostBatches { slot, .. } => (in_file(slot)?, false),
            _ => return None,
        };
        let is_covered = matches!(repair, Repair::MissingSegments { .. } | Repair::ShortFile { .. })
            && !log.is_replayed(SegmentNo(*segments.end()));
        Some(Self { is_of_whole_files, ..Self::new(repair.to_string(), Some(segments), is_covered, found) })
    }

    fn new(finding: String, segments: Option<RangeInclusive<u32>>, is_covered: bool, found: &Findings<'_>) -> Self {
        let is_affected = |of: &StreamId| {
            let Some(stream) = found.store.stream(*of).filter(|it| !it.config().is_memory()) else { return false };
            stream.occupied().any(|(segment, _)| segments.as_ref().is_some_and(|all| all.contains(&segment.0)))
                || !is_covered && found.store.replica(*of).is_none()
        };
        let streams = found.store.streams().filter(is_affected).map(StreamId::get).collect();
        Self {
            finding,
            segments,
            is_of_whole_files: false,
            unknown_before: (!is_covered).then_some(found.now),
            streams,
        }
    }

    fn is_within(&self, segments: &RangeInclusive<u32>) -> bool {
        self.segments.as_ref().is_some_and(|own| segments.contains(own.start()) && segments.contains(own.end()))
    }

    /// Whether its files are back, and in time: a checkpoint that was written without their records has replaced those.
    fn is_undone(&self, store: &Store, found: &[Self]) -> bool {
        let log = store.log();
        let present = BTreeSet::from_iter(log.segments().map(|it| it.segment.0));
        let is_whole = |segment: u32| {
            present.contains(&segment)
                && found.iter().filter_map(|it| it.segments.as_ref()).all(|it| !it.contains(&segment))
                && (self.unknown_before.is_none() || log.is_replayed(SegmentNo(segment)))
        };
        self.is_of_whole_files && self.segments.clone().is_some_and(|mut all| all.all(is_whole))
    }

    /// Those that are still there. A replica is repaired when the others have replaced what it had in missing files.
    fn affected<'a>(&'a self, store: &'a Store) -> impl Iterator<Item = StreamId> + 'a {
        self.streams.iter().filter_map(|number| StreamId::new(*number)).filter(move |of| {
            let Some(stream) = store.stream(*of).filter(|_| !store.streams.is_set_aside(*of)) else { return false };
            let is_lost = |it: &SegmentNo| self.segments.as_ref().is_some_and(|all| all.contains(&it.0));
            store.replica(*of).is_none() || store.log().missing().filter(is_lost).any(|it| stream.bytes_in(it) > 0)
        })
    }

    /// A cluster knows which streams a server should have, and makes them anew.
    fn matters(&self, store: &Store, is_clustered: bool) -> bool {
        self.unknown_before.is_some() && !is_clustered || self.affected(store).next().is_some()
    }
}

impl Losses {
    /// Brings the file of a log up to date, and logs what it has.
    pub(super) fn open(label: &str, found: &Findings<'_>, is_clustered: bool, accepts: bool) -> Self {
        let (path, store) = (found.directory.join(LOSSES), found.store);
        let read = regular_file::read(&path, FILE_BYTES_MAX).map_err(|error| error.to_string()).and_then(|content| {
            content.map_or(Ok(Self::default()), |it| serde_json::from_slice(&it).map_err(|error| error.to_string()))
        });
        let unnamed = [
            read.as_ref().err().map(|error| format!("{LOSSES} cannot be read: {error}")),
            found.was_empty.then(|| "its directory was empty".to_owned()),
        ];
        let unnamed = unnamed.into_iter().flatten().map(|finding| Loss::new(finding, None, false, found));
        let new = Vec::from_iter(found.repairs.iter().filter_map(|repair| Loss::of(repair, found)).chain(unnamed));
        let former: Self = read.unwrap_or_default();
        let mut losses = former.clone();
        losses.review(store);
        losses.open.retain(|loss| !loss.is_undone(store, &new) && loss.matters(store, is_clustered));
        for loss in new {
            let mut known = losses.open.iter().filter_map(|it| it.segments.as_ref()).chain(&losses.accepted);
            if !known.any(|segments| loss.is_within(segments)) {
                losses.open.push(loss);
            }
        }
        let log = found.directory.display();
        for of in losses.affected(store) {
            tracing::error!("{label}: {log} lacks files that {} needs or may need", stream_name(store, of));
        }
        if accepts && !losses.open.is_empty() {
            tracing::warn!("{label}: {log}: the loss of files is accepted");
            let open = std::mem::take(&mut losses.open);
            losses.accepted.extend(open.into_iter().filter_map(|loss| loss.segments));
        }
        losses.fault(store, is_clustered).into_iter().for_each(|fault| tracing::error!("{label}: {fault}"));
        if (&losses.open, &losses.accepted) != (&former.open, &former.accepted) {
            let content = serde_json::to_vec(&losses).expect("plain strings and numbers always serialise");
            if let Err(error) = regular_file::replace(found.directory, LOSSES, &content) {
                tracing::error!("{label}: {} cannot be written, so the next start may differ: {error}", path.display());
            }
        }
        losses
    }

    /// Adds the streams without other replicas that a cluster has made anew, since their records were lost.
    fn review(&mut self, store: &Store) {
        if self.open.iter().all(|loss| loss.unknown_before.is_none()) {
            return;
        }
        for of in store.streams.ids_from(self.reviewed.map_or(Bound::Unbounded, Bound::Excluded)) {
            self.reviewed = Some(of);
            let is_single = store.replica(of).is_none() && store.stream(of).is_some_and(|it| !it.config().is_memory());
            let known = store.stream_meta(of).filter(|_| is_single).and_then(KnownStream::decode);
            let Some(made) = known.filter(|it| !it.is_restoring).map(|it| it.restored.unwrap_or(it.created)) else {
                continue;
            };
            for loss in self.open.iter_mut().filter(|loss| Some(made) < loss.unknown_before) {
                loss.streams.insert(of.get());
            }
        }
    }

    fn affected(&self, store: &Store) -> BTreeSet<StreamId> {
        self.open.iter().flat_map(|loss| loss.affected(store)).collect()
    }

    /// What a health check says, if anything.
    pub(super) fn fault(&mut self, store: &Store, is_clustered: bool) -> Option<String> {
        self.review(store);
        let first = self.open.iter().find(|loss| loss.matters(store, is_clustered))?;
        let streams = self.affected(store);
        let mut names = Vec::from_iter(streams.iter().take(NAMED_MAX).map(|of| stream_name(store, *of)));
        names.extend((streams.len() > NAMED_MAX).then(|| format!("{} more", streams.len() - NAMED_MAX)));
        if !is_clustered && self.open.iter().any(|loss| loss.unknown_before.is_some()) {
            names.push("any stream that was only in those files".to_owned());
        }
        Some(format!(
            "log {} lacks files ({}); affected: {}; put the files back, or start once with --accept_loss",
            store.log().id().0,
            first.finding,
            names.join(", ")
        ))
    }
}
