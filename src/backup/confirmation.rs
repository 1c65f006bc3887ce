//! Whose points count.
//!
//! A server that was paused, cut off or started on an old volume may serve a stream that has another leader by now, has moved or was
//! deleted, and its upload may land at any time. So the cluster *confirms* a writer after that has read the folder and captured the
//! stream, and the time of the confirmation is the *rank* in the name of the point. A successor, or the mark of a deletion, is confirmed
//! later. All readers pass over what comes [behind a higher rank](super::names::prevailing), so the order of uploads does not matter.
//! Two confirmations may come from two clocks. So the first rank of a writer is raised by [`SKEW_NS`], and that of a mark by twice as much.
//! Only two writers that begin within the actual difference of those clocks can then be taken in the wrong order.
//!
//! Streams go on without a meta leader, and so does their backup if their servers have written the last point. An *unconfirmed* point
//! has the rank of its parent. Its writer reads the folder in each round, and writes a confirmed one as soon as it can.

use std::time::{Duration, Instant};

use super::context::Context;
use super::export::{Task, ask, send};
use super::names::Protocol;
use super::writer::Stream;
use super::{Error, Result};
use crate::base::clock::Time;
use crate::storage::replication::calendar::TOLERANCE_NS;
use crate::storage::shared::AssignmentVerdict;

/// A server whose clock differs by more goes by that of the others.
pub(super) const SKEW_NS: i64 = TOLERANCE_NS as i64;
/// Enough for the election of a meta leader, and for a server that was held up to hear of it.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the time of the confirmation. `None` if no meta leader has answered, and the point does without: `has_own_parent`.
pub(super) async fn confirm(context: &Context, stream: &Stream, has_own_parent: bool) -> Result<Option<Time>> {
    let &Stream { shard, place, term, .. } = stream;
    let confirm_lead = || ask(&*context.shards, shard, |answer| Task::Confirm(place, term, answer));
    if stream.folder.source.protocol == Protocol::Streaming {
        return confirm_lead().await.map(|clock| Some(clock.calendar()));
    }
    // In this order, the next leader is elected after the time that the meta leader has named.
    let time = confirm_assignment(context, stream, has_own_parent).await?;
    confirm_lead().await.map(|_| time)
}

async fn confirm_assignment(context: &Context, stream: &Stream, is_optional: bool) -> Result<Option<Time>> {
    loop {
        let verdict =
            send(&*context.shards, 0, |answer| Task::CheckAssignment(stream.identity.clone(), answer)).await?;
        // All streams share the wait, or each would keep the others waiting in its turn.
        let since = context.out_of_touch_since.take();
        match verdict {
            AssignmentVerdict::Assigned { at } => return Ok(Some(at)),
            AssignmentVerdict::NotAssigned => return Err(Error::Gone),
            AssignmentVerdict::Unknown => {}
        }
        let since = since.or_else(|| (!is_optional).then(Instant::now));
        context.out_of_touch_since.set(since);
        if is_optional {
            return Ok(None);
        }
        if since.is_some_and(|since| since.elapsed() >= TIMEOUT) {
            return Err(Error::Failed("no meta leader confirms that it is still on this server".to_owned()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
