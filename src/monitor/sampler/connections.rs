//! The connections of all shards.

use super::keep_highest;
use crate::monitor::Source;
use crate::monitor::reporter::all_shards;
use crate::shard::connection::pacing::pace_bytes;
use crate::shard::snapshot::{CONNECTIONS_AT_ONCE, ConnSnapshot, PerKind, Want};

/// Slow consumers that are still shown after they were cut off.
const CUT_OFF_MAX: usize = 100;

/// Connections of all kinds.
#[derive(Debug, Default)]
pub(in crate::monitor) struct Connections {
    /// The longest queues first.
    pub(in crate::monitor) open: Vec<ConnSnapshot>,
    /// The last slow consumers, newest first.
    pub(in crate::monitor) cut_off: Vec<ConnSnapshot>,
    /// The counts and the sum include those for which `open` has no room.
    pub(in crate::monitor) counts: PerKind,
    /// Those that are so far behind that streams hold messages back for them. They are the first of `open`.
    pub(in crate::monitor) slow_count: usize,
    pub(in crate::monitor) queued_bytes: u64,
}

impl Connections {
    /// `None` if a shard does not answer.
    pub(super) fn gather(source: &dyn Source) -> Option<Self> {
        let slow_bytes = pace_bytes(source.facts().options.max_pending) as u64;
        let mut all = Self::default();
        for from in (0..).step_by(CONNECTIONS_AT_ONCE) {
            let cut_off = if from == 0 { CUT_OFF_MAX } else { 0 };
            let shards = all_shards(source, Want { connections_from: Some(from), cut_off, ..Want::default() }).ok()?;
            let is_last = shards.iter().all(|shard| shard.connection_places <= from + CONNECTIONS_AT_ONCE);
            for conn in shards.into_iter().flat_map(|shard| shard.connections) {
                if conn.stop.is_some() {
                    all.cut_off.push(conn);
                    continue;
                }
                all.counts.count(conn.kind);
                all.slow_count += usize::from(conn.pending_bytes > slow_bytes);
                all.queued_bytes += conn.pending_bytes;
                all.open.push(conn);
            }
            if is_last {
                break;
            }
        }
        keep_highest(&mut all.open, |conn| (conn.pending_bytes, conn.last_activity.tick));
        keep_highest(&mut all.cut_off, |conn| conn.stop.map(|stop| stop.tick));
        all.cut_off.truncate(CUT_OFF_MAX);
        Some(all)
    }
}
