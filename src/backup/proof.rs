//! What shows that a stream has lost nothing of a point, and how its writer has it record that.

use super::Result;
use super::context::Context;
use super::export::{Capture, Metadata, Task, WatermarkUpdate, ask};
use super::writer::Stream;
use crate::base::clock::Time;
use crate::storage::store::Watermark;

#[derive(Clone, Copy)]
pub(super) enum Proof {
    Watermark(Watermark),
    /// Does without a record, if the disks have refused that or between two captures: as long as the same leader serves the stream, only
    /// damage can take anything.
    DamageRemovals(u64),
}

/// Gives the points of one writer their watermarks.
#[derive(Default)]
pub(super) struct Watermarker {
    /// `None` also after one that may or may not be committed, whose number must not stand for further changes.
    committed: Option<Proposal>,
}

/// The watermark for a capture.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Proposal {
    pub(super) watermark: Watermark,
    /// The fingerprint, and the last number and the count of the messages, which are captured a little later.
    contents: [u64; 3],
    damage_removals: u64,
}

impl Proof {
    pub(super) fn holds(self, present: &Metadata) -> bool {
        match self {
            Self::Watermark(own) => present.watermarks.covers(own),
            Self::DamageRemovals(count) => present.damage_removals == count,
        }
    }
}

impl Watermarker {
    /// A stream that has not changed keeps its watermark, so an archive that fails costs the store no writes.
    pub(super) fn propose(&self, Capture { metadata, live, .. }: &Capture, time: Time) -> Proposal {
        let contents = [metadata.fingerprint, live.last(), live.messages()];
        let watermark = match self.committed.filter(|last| metadata.watermarks.covers(last.watermark)) {
            Some(last) if last.contents == contents => last.watermark,
            Some(Proposal { watermark: last, .. }) => last.next(time),
            None => Watermark { series: fastrand::u64(..), number: 0 }.next(time),
        };
        Proposal { watermark, contents, damage_removals: metadata.damage_removals }
    }

    /// `base` is the watermark of the last point in the archive.
    pub(super) async fn commit(
        &mut self,
        context: &Context,
        &Stream { shard, place, term, .. }: &Stream,
        proposal: Proposal,
        base: Option<Watermark>,
    ) -> Result<Proof> {
        let Proposal { watermark, damage_removals, .. } = proposal;
        if self.committed.take() != Some(proposal) {
            let update = WatermarkUpdate { term, watermark, base_series: base.map(|it| it.series), damage_removals };
            if !ask(&*context.shards, shard, |answer| Task::SetWatermark(place, update, answer)).await? {
                return Ok(Proof::DamageRemovals(damage_removals));
            }
        }
        self.committed = Some(proposal);
        Ok(Proof::Watermark(watermark))
    }
}
