//! Sets a stream back to an earlier point, without giving up the messages that have come since.

use std::pin::pin;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::Result;
use super::archive::Archive;
use super::catalog::{Found, REQUESTS_MAX, read_point};
use super::names::PointKind;
use super::point::Point;
use crate::storage::stream::Live;

/// What a stream counts for a message beside its subject, headers and payload.
const RECORD_BYTES_MAX: u64 = 34;

/// A stream between two of its points.
pub(crate) struct Rewound {
    /// The earlier one, without its messages.
    pub(crate) items: Found,
    /// The last number that it had.
    pub(crate) last_seq: u64,
    /// The later one, with all messages that any point from the earlier on has. Its bytes are an upper bound.
    pub(crate) all: Found,
}

/// Goes back to the last point `before` another that `is_wanted`, or else as far as the points lead. `None` if there is no such point.
/// `found` has the messages of all points from that other one on.
pub(crate) async fn rewind(
    archive: &Archive,
    found: &Found,
    before: &Found,
    is_wanted: impl Fn(&Point) -> bool,
) -> Result<Option<Rewound>> {
    let mut names = archive.prevailing_names(&found.folder).await?;
    // Before a loss, the same numbers stand for other messages.
    let last_lost = found.point.before_loss.max(found.before_losses.first().map(|name| name.time));
    let is_of_history = |time| last_lost < Some(time) && time < before.name.time;
    names.retain(|name| name.kind == PointKind::Complete && is_of_history(name.time));
    let read = async |name| read_point(archive, &found.folder, name).await.map(|(point, live)| (name, point, live));
    let mut earlier = pin!(stream::iter(names.into_iter().rev()).map(read).buffered(REQUESTS_MAX));
    // Of the points that were passed, the latest first: only what each has added, since all of each would be much.
    let (mut added, mut reached, mut earliest) = (Vec::new(), (found.point.clone(), found.live.clone()), None);
    while earliest.is_none() || !is_wanted(&reached.0) {
        let Some((name, point, live)) = earlier.try_next().await?.filter(|(.., live)| reached.1.may_follow(live))
        else {
            break;
        };
        let last = live.last();
        let (Point { mut chunks, bytes, .. }, later) = std::mem::replace(&mut reached, (point, live));
        chunks.retain(|chunk| chunk.last > last);
        let bytes = bytes.min(chunks.iter().map(|it| it.object.bytes + it.count * RECORD_BYTES_MAX).sum());
        added.push((chunks, bytes, later.after(last)));
        earliest = Some(name);
    }
    let (Some(earliest), (mut point, mut live)) = (earliest, reached) else { return Ok(None) };
    let (last_seq, chunks) = (live.last(), std::mem::take(&mut point.chunks));
    let mut all = Point { chunks, bytes: point.bytes, ..found.point.clone() };
    for (chunks, bytes, new) in added.into_iter().rev() {
        all.chunks.extend(chunks);
        all.bytes += bytes;
        live.extend(&new);
    }
    let like = |name, point, live| Found {
        folder: found.folder.clone(),
        name,
        point,
        live,
        before_losses: found.before_losses.clone(),
        ..*found
    };
    Ok(Some(Rewound { items: like(earliest, point, Live::default()), last_seq, all: like(found.name, all, live) }))
}
