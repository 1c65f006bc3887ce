//! Finds the streams in an archive, each as it was at a time.

use std::collections::HashSet;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::archive::Archive;
use super::names::{Folder, PointKind, PointName, Protocol};
use super::point::Point;
use super::{Error, Result};
use crate::base::clock::Time;
use crate::storage::stream::Live;

/// Folders or points that are looked into at once.
pub(super) const REQUESTS_MAX: usize = 32;

/// Which streams are wanted. What is `None` may be any.
#[derive(Clone, Debug, Default)]
pub(crate) struct Choice {
    pub(crate) source: Option<String>,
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
    pub(crate) time: Time,
    pub(crate) point: Point,
    pub(crate) live: Live,
    /// That of its first point, and how many it has.
    pub(crate) first_time: Time,
    pub(crate) points: usize,
    /// It was gone at the chosen time.
    pub(crate) is_deleted: bool,
}

/// What an archive has of a choice.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    /// By source, account, name and time.
    pub(crate) streams: Vec<Found>,
    /// Why a point cannot be read. It may be of a stream that was chosen.
    pub(crate) unreadable: Vec<Error>,
    /// The earliest points of streams that were there at the chosen time, and have none that early.
    pub(crate) too_late: Vec<Found>,
    /// Streams whose first backup is not complete yet, which may be among the chosen ones too.
    pub(crate) unfinished: usize,
}

impl Found {
    /// Streams of several sources may share it, and so may those that have followed each other.
    pub(crate) fn full_name(&self) -> (Protocol, &str, &str) {
        (self.folder.source.protocol, &self.point.account, &self.point.name)
    }

    /// The time of an earlier point with changes that this one lacks, unless that has expired.
    pub(crate) fn before_loss(&self) -> Option<Time> {
        self.point.before_loss.filter(|time| *time >= self.first_time)
    }
}

impl Catalog {
    pub(crate) async fn read(archive: &Archive, choice: &Choice) -> Result<Self> {
        let mut folders = Vec::new();
        for source in archive.sources().await? {
            if choice.source.as_ref().is_none_or(|name| *name == source.to_string())
                && (choice.account.is_none() || source.protocol == Protocol::JetStream)
            {
                folders.extend(archive.folders(&source).await?);
            }
        }
        if let Some((account, name)) = choice.account.as_ref().zip(choice.name.as_ref()) {
            folders.retain(|folder| folder.is_of(account, name));
        }
        let parts = stream::iter(folders).map(|folder| Self::of_folder(archive, folder, choice.at));
        let (mut parts, mut all) = (parts.buffer_unordered(REQUESTS_MAX), Self::default());
        let is_chosen = |found: &Found| {
            choice.account.as_ref().is_none_or(|account| *account == found.point.account)
                && choice.name.as_ref().is_none_or(|name| *name == found.point.name)
        };
        while let Some(part) = parts.try_next().await? {
            all.streams.extend(part.streams.into_iter().filter(is_chosen));
            all.too_late.extend(part.too_late.into_iter().filter(is_chosen));
            all.unreadable.extend(part.unreadable);
            all.unfinished += part.unfinished;
        }
        // A namesake with an earlier point is not what the stream was at that time.
        let late = HashSet::<_>::from_iter(all.too_late.iter().map(Found::full_name));
        all.streams.retain(|it| !late.contains(&it.full_name()));
        all.streams.sort_by_cached_key(|it| {
            (it.folder.source.clone(), it.point.account.clone(), it.point.name.clone(), it.time)
        });
        Ok(all)
    }

    /// Starts again if the point that it has chosen has expired meanwhile.
    async fn of_folder(archive: &Archive, folder: Folder, at: Option<Time>) -> Result<Self> {
        let mut missed = None;
        let (names, name, is_deleted, (point, live)) = loop {
            let names = archive.points(&folder).await?;
            let earlier = &names[..names.partition_point(|name| at.is_none_or(|at| name.time <= at))];
            let is_deleted = earlier.last().is_some_and(|name| name.kind == PointKind::Deleted);
            let is_complete = |name: &&PointName| name.kind == PointKind::Complete;
            let later = names.first().filter(|name| earlier.is_empty() && name.kind != PointKind::Deleted);
            let Some(&name) = earlier.iter().rfind(is_complete).or(later) else {
                return Ok(Self { unfinished: usize::from(!earlier.is_empty() && !is_deleted), ..Self::default() });
            };
            match read_point(archive, &folder, name).await {
                Ok(read) => break (names, name, is_deleted, read),
                Err(Error::Missing(_)) if missed.replace(name) != Some(name) => {}
                Err(error @ Error::Failed(_)) => return Err(error),
                Err(error) => return Ok(Self { unreadable: vec![error], ..Self::default() }),
            }
        };
        let times = Vec::from_iter(names.iter().filter(|it| it.kind == PointKind::Complete).map(|it| it.time));
        let (first_time, begun) = (*times.first().unwrap_or(&name.time), point.restored.unwrap_or(point.created));
        let found = Found { folder, time: name.time, point, live, first_time, points: times.len(), is_deleted };
        Ok(match at.filter(|at| *at < found.time) {
            None => Self { streams: vec![found], ..Self::default() },
            Some(at) if begun <= at => Self { too_late: vec![found], ..Self::default() },
            Some(_) => Self::default(),
        })
    }
}

pub(super) async fn read_point(archive: &Archive, folder: &Folder, name: PointName) -> Result<(Point, Live)> {
    let (point, _) = archive.point(folder, name).await?;
    let live = Live::decode(&point.live).ok_or_else(|| Error::Damaged(folder.point(name)))?;
    Ok((point, live))
}
