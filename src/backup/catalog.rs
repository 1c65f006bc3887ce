//! Finds the streams in an archive, each as it was at a time.
//!
//! A folder stands for one stream from when its source has made it until its mark. Several folders of a source may have one name, and
//! they do not always follow each other: a mark comes late, and a restored volume brings a deleted stream back. The name then belongs
//! to the one without a mark that was seen last, by a point or else by being made. So each point can be chosen by its own time.

use std::collections::{BTreeSet, HashMap};

use futures_util::{StreamExt as _, stream};

use super::archive::{Archive, History};
use super::names::{Folder, POINTS, PointKind, PointName, Protocol, Source, bypassed, count_until, prevailing};
use super::point::Point;
use super::{Error, Result};
use crate::base::clock::Time;
use crate::storage::stream::Live;

/// Folders or points that are looked into at once.
pub(super) const REQUESTS_MAX: usize = 32;

/// Which streams are wanted. What is `None` or empty may be any.
#[derive(Clone, Debug, Default)]
pub(crate) struct Choice {
    pub(crate) sources: Vec<String>,
    /// Channels have none.
    pub(crate) account: Option<String>,
    pub(crate) name: Option<String>,
    /// The latest time if it is absent.
    pub(crate) at: Option<Time>,
}

/// One stream at one of its points.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) folder: Folder,
    pub(super) name: PointName,
    pub(crate) point: Point,
    pub(crate) live: Live,
    /// The earliest date of its complete points, and how many of those it has.
    pub(crate) first_time: Time,
    pub(crate) points: usize,
    /// Its earlier points with changes that it has lost since, the latest first.
    pub(super) before_losses: Vec<PointName>,
    /// It has lost changes of this point later. The points that came next may have expired.
    pub(crate) precedes_loss: bool,
    /// The date of the point to choose instead, if this one is dated back and not its predecessors ahead. Nothing tells which.
    pub(crate) if_dated_back: Option<Time>,
    pub(crate) standing: Standing,
    /// The last time up to the chosen one at which it is known to have been there.
    pub(super) seen_at: Time,
}

/// That of a stream at the chosen time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Present,
    /// Its source lacks it, as after damage or with a restored volume, and has not deleted it.
    Lost,
    Deleted,
    /// It was there, and has no complete point that early. The point that was found only tells which stream it is.
    Uncovered,
}

/// What an archive has of a choice.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    /// By source, account and name. Of namesakes, the one to which the name belongs is the last.
    found: Vec<Found>,
    /// Why a folder cannot be read. It may be of a stream that was chosen.
    pub(crate) unreadable: Vec<(Folder, Error)>,
    /// Those that only [`Choice::sources`] has kept out.
    pub(crate) other_sources: Vec<Source>,
}

impl Found {
    pub(crate) fn date(&self) -> Time {
        self.name.date
    }

    /// Those of [`Found::before_losses`].
    pub(crate) fn dates_before_losses(&self) -> impl Iterator<Item = Time> {
        self.before_losses.iter().map(|name| name.date)
    }

    fn full_name(&self) -> (&Source, &str, &str) {
        (&self.folder.source, &self.point.account, &self.point.name)
    }

    /// Whether its point has been deleted since it was found.
    pub(crate) async fn has_expired(&self, archive: &Archive) -> Result<bool> {
        Ok(!archive.points(&self.folder).await?.contains(&self.name))
    }

    /// Starts again if a point has expired or was replaced meanwhile.
    async fn read(archive: &Archive, folder: &Folder, at: Time) -> Result<Option<Self>> {
        let mut missed = None;
        loop {
            match Self::read_once(archive, folder, at).await {
                Err(Error::Missing(path)) if missed.as_ref() != Some(&path) => missed = Some(path),
                outcome => return outcome,
            }
        }
    }

    /// `None` if it was not made yet, or was gone and has left nothing to restore.
    async fn read_once(archive: &Archive, folder: &Folder, at: Time) -> Result<Option<Self>> {
        let History { points, losses } = archive.history(folder).await?;
        let mut names = prevailing(&points);
        if names.is_empty() && !archive.data_names(folder).await?.is_empty() {
            return Err(Error::Missing(format!("{folder}/{POINTS}")));
        }
        // A deletion is marked again only for its expiry, and perhaps by a clock that is behind.
        names.dedup_by(|next, name| name.kind.is_deletion() && next.kind.is_deletion());
        let until = &names[..count_until(&names, at)];
        let (last_kind, count) =
            (until.last().map(|name| name.kind), until.iter().filter(|name| !name.kind.is_mark()).count());
        names.retain(|name| !name.kind.is_mark());
        let (earlier, later) = names.split_at(count);
        let is_complete = |name: &&PointName| name.kind == PointKind::Complete;
        let (standing, name) = match (earlier.iter().rfind(is_complete), last_kind) {
            (name, Some(kind)) if kind.is_deletion() => (Standing::Deleted, name),
            (name, Some(PointKind::Lost)) => (Standing::Lost, name),
            (name @ Some(_), _) => (Standing::Present, name),
            (None, _) => (Standing::Uncovered, earlier.last().or(later.first())),
        };
        let Some(&name) = name else { return Ok(None) };
        let (point, live) = read_point(archive, folder, name).await?;
        let seen_at = earlier.last().map_or(point.made_at(), |name| name.date.min(at));
        let first_time = names.iter().filter(is_complete).map(|it| it.date).min().unwrap_or(name.date);
        let lost_at = BTreeSet::from_iter(
            losses.iter().filter_map(|loss| Some(loss.last_point(&names)?.time)).chain(bypassed(&points)),
        );
        let before = earlier.iter().rev().filter(is_complete).filter(|it| it.time < name.time);
        let before_losses = before.filter(|it| lost_at.contains(&it.time) || point.before_loss == Some(it.time));
        let before_losses = before_losses.copied().collect();
        let certain = earlier.iter().rfind(|it| is_complete(it) && it.time <= at);
        Ok((seen_at <= at).then(|| Self {
            folder: folder.clone(),
            name,
            before_losses,
            precedes_loss: lost_at.contains(&name.time),
            if_dated_back: certain.filter(|_| name.date < at && at < name.time).map(|it| it.date),
            point,
            live,
            first_time,
            points: names.iter().filter(is_complete).count(),
            standing,
            seen_at,
        }))
    }
}

impl Catalog {
    pub(crate) async fn read(archive: &Archive, choice: &Choice) -> Result<Self> {
        let (mut all, mut folders, sources) = (Self::default(), Vec::new(), archive.sources().await?);
        if let Some(name) = choice.sources.iter().find(|name| sources.iter().all(|it| it.to_string() != **name)) {
            return Err(Error::Missing(format!("the source {name}")));
        }
        for source in sources.into_iter().filter(|it| choice.account.is_none() || it.protocol == Protocol::JetStream) {
            if choice.sources.is_empty() || choice.sources.contains(&source.to_string()) {
                folders.extend(archive.folders(&source).await?.all);
            } else {
                all.other_sources.push(source);
            }
        }
        if let Some((account, name)) = choice.account.as_ref().zip(choice.name.as_ref()) {
            folders.retain(|folder| folder.is_of(account, name));
        }
        let read = async |folder| (Found::read(archive, &folder, choice.at.unwrap_or(Time::MAX)).await, folder);
        let mut outcomes = stream::iter(folders).map(read).buffer_unordered(REQUESTS_MAX);
        let is_chosen = |found: &Found| {
            choice.account.as_ref().is_none_or(|account| *account == found.point.account)
                && choice.name.as_ref().is_none_or(|name| *name == found.point.name)
        };
        while let Some((outcome, folder)) = outcomes.next().await {
            match outcome {
                Ok(found) => all.found.extend(found.filter(is_chosen)),
                Err(error @ Error::Failed(_)) => return Err(error),
                Err(error) => all.unreadable.push((folder, error)),
            }
        }
        all.found.sort_unstable_by(|one, other| one.full_name().cmp(&other.full_name()));
        all.found.chunk_by_mut(|one, next| one.full_name() == next.full_name()).for_each(sort_by_claim);
        Ok(all)
    }

    /// All that have a point to restore, by source, account and name.
    pub(crate) fn streams(&self) -> impl Iterator<Item = &Found> {
        covered(&self.found)
    }

    /// For each name in each source: the stream to which it belongs, and the others that have a point to restore.
    pub(crate) fn names(&self) -> impl Iterator<Item = (&Found, impl Iterator<Item = &Found>)> {
        let namesakes = self.found.chunk_by(|one, next| one.full_name() == next.full_name());
        namesakes.filter_map(<[_]>::split_last).map(|(holder, others)| (holder, covered(others)))
    }

    /// Whether the name of a stream may belong to another one, whose folder cannot be read.
    pub(crate) fn has_unreadable_namesake(&self, Found { folder, point, .. }: &Found) -> bool {
        self.unreadable.iter().any(|(it, _)| it.source == folder.source && it.is_of(&point.account, &point.name))
    }

    /// Those that have anything of the choice, or may have, ascending.
    pub(crate) fn sources(&self) -> BTreeSet<&Source> {
        let mut sources = BTreeSet::new();
        sources.extend(self.found.iter().map(|found| &found.folder.source));
        sources.extend(self.unreadable.iter().map(|(folder, _)| &folder.source));
        sources
    }
}

/// A lost stream goes before deleted ones, such as an empty one that an application has made in its place, but not before its own
/// restored copy.
fn sort_by_claim(namesakes: &mut [Found]) {
    namesakes.sort_unstable_by_key(|found| found.seen_at);
    let last_copies = HashMap::<_, _>::from_iter(namesakes.iter().map(|found| (found.point.created, found.seen_at)));
    namesakes.sort_by_key(|found| match found.standing {
        Standing::Present | Standing::Uncovered => 2,
        Standing::Lost if last_copies[&found.point.created] == found.seen_at => 1,
        Standing::Lost | Standing::Deleted => 0,
    });
}

fn covered(all: &[Found]) -> impl Iterator<Item = &Found> {
    all.iter().filter(|found| found.standing != Standing::Uncovered)
}

pub(super) async fn read_point(archive: &Archive, folder: &Folder, name: PointName) -> Result<(Point, Live)> {
    let (point, _) = archive.point(folder, name).await?;
    let live = Live::decode(&point.live).ok_or_else(|| Error::Damaged(folder.point(name)))?;
    Ok((point, live))
}
