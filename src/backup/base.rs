//! The point that the next one builds on, and how it relates to the stream as that is now.

use std::collections::HashSet;

use super::context::Context;
use super::export::{AnchorQuery, Capture, Outline, read_message};
use super::names::{Folder, PointKind, PointName};
use super::point::Point;
use super::proof::Proof;
use super::{Error, Result};
use crate::base::clock::Time;
use crate::storage::log::format::varint::Reader;
use crate::storage::store::Watermark;
use crate::storage::stream::{Live, Stamp};

pub(super) struct Base {
    pub(super) name: PointName,
    pub(super) point: Point,
    pub(super) live: Live,
    kinship: Kinship,
    proof: Option<Proof>,
    /// Otherwise its own object is damaged, or `point` has only those of its objects that the archive still has.
    pub(super) is_whole: bool,
}

/// What is known of whether a stream has come from a point. Volumes that were restored give one number to several messages, in any order
/// of time, and may have removed others.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kinship {
    /// It was written here, or the stream has been seen with the same last message.
    Known,
    /// The numbers allow it.
    Possible,
    /// The stream lacks the watermark or numbers of the point, or has messages that were gone there. Its fingerprint may be the same
    /// nevertheless.
    Doubtful,
}

impl Base {
    pub(super) fn written(name: PointName, point: Point, live: Live, proof: Proof) -> Self {
        Self { name, point, live, kinship: Kinship::Known, proof: Some(proof), is_whole: true }
    }

    /// See [`PointName::sound_watermark`].
    pub(super) fn read(
        name: PointName,
        watermark: Option<Watermark>,
        point: Point,
        live: Live,
        present: &Outline,
    ) -> Self {
        let has_watermark = watermark.is_some_and(|it| present.watermarks.covers(it));
        let kinship = if !present.live.may_follow(&live) || !has_watermark {
            Kinship::Doubtful
        } else if (present.live.last(), present.last_time) == (live.last(), point.last_time) {
            Kinship::Known
        } else {
            Kinship::Possible
        };
        Self { name, point, live, kinship, proof: watermark.map(Proof::Watermark), is_whole: true }
    }

    /// A stream that is listed with it needs no point.
    pub(super) fn fingerprint(&self) -> Option<u64> {
        let is_complete = self.name.kind == PointKind::Complete && self.is_whole;
        (is_complete && !self.is_doubtful()).then_some(self.point.fingerprint)
    }

    pub(super) fn is_doubtful(&self) -> bool {
        self.kinship == Kinship::Doubtful
    }

    /// Forgets the objects with other names, so that the next point has their contents again. Returns how many those are.
    pub(super) fn keep_only(&mut self, names: &HashSet<(Time, u64)>) -> usize {
        let count = self.point.objects().filter(|object| !names.contains(&object.name())).count();
        self.point.chunks.retain(|chunk| names.contains(&chunk.object.name()));
        self.point.parts.retain(|part| names.contains(&part.name()));
        self.is_whole &= count == 0;
        count
    }

    /// Its own path, and its [`Point::samples`].
    pub(super) fn samples(&self, folder: &Folder) -> Vec<String> {
        [folder.point(self.name)].into_iter().chain(self.point.samples(folder)).collect()
    }

    /// What [`Base::leads_to`] needs of a capture.
    pub(super) fn anchor_query(&self) -> AnchorQuery {
        let upto = self.point.chunks.last().map_or(0, |chunk| chunk.last);
        AnchorQuery { upto, is_required: self.kinship != Kinship::Known }
    }

    /// Whether it may have changes that the stream lacks, given [`Base::leads_to`]. What a stream without the watermark lacks may have
    /// been removed since, or lost: nothing tells which.
    pub(super) fn has_lost(&self, follows: &Result<bool>, capture: &Capture) -> bool {
        let metadata = &capture.metadata;
        let has_all = || {
            *follows == Ok(true)
                && capture.live.count(1..=self.live.last()) == self.live.messages()
                && self.point.config == metadata.description.config
                && self.point.items_fingerprint == metadata.items_fingerprint
        };
        *follows == Ok(false) || !self.proof.is_some_and(|proof| proof.holds(metadata)) && !has_all()
    }

    /// Whether the stream has come from here.
    pub(super) async fn leads_to(&mut self, context: &Context, folder: &Folder, captured: &Capture) -> Result<bool> {
        let follows = self.compare(context, folder, captured).await?;
        if follows && self.kinship == Kinship::Possible {
            self.kinship = Kinship::Known;
        }
        Ok(follows)
    }

    /// If the last message that both have is the same, all before it are. Its time tells that, unless it was dated ahead.
    async fn compare(&self, context: &Context, folder: &Folder, captured: &Capture) -> Result<bool> {
        if !captured.live.may_follow(&self.live) {
            return Ok(false);
        }
        if self.kinship == Kinship::Known {
            // A replica may have begun again with its group, but the backup does not wait for a read to rule that out.
            return Ok(!matches!(captured.anchor, Ok(Some(anchor)) if Some(anchor.time) > self.point.last_time));
        }
        let Some(Stamp { seq, time }) = captured.anchor.clone()? else { return Ok(true) };
        if self.is_doubtful() && (self.point.is_dated_ahead || context.calendar.is_ahead(time)) {
            return Ok(false);
        }
        if seq == self.live.last() && Some(time) == self.point.last_time {
            return Ok(true);
        }
        let lacking = || Error::Missing(format!("message {seq} of {folder}"));
        let chunk = self.point.chunks.iter().find(|chunk| chunk.seqs().contains(&seq)).ok_or_else(lacking)?;
        let _buffer = context.buffer().await;
        let content = context.archive.data(folder, &chunk.object).await?;
        let mut reader = Reader::new(&content);
        let archived = std::iter::from_fn(|| read_message(&mut reader).ok()).find(|message| message.seq == seq);
        Ok(archived.ok_or_else(lacking)?.time == time)
    }
}
