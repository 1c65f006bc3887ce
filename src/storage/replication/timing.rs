//! All times of replication. Safety depends on none of them.

use crate::base::clock::Tick;

const MS: i64 = 1_000_000;

/// Between two pulses of a log.
pub(super) const PULSE_NS: i64 = 250 * MS;
/// A log that is not heard for so long is lost.
pub(super) const SILENCE_NS: i64 = 1000 * MS;
/// A log that was itself held up gives the others twice that time to be heard, and at most this. What has slowed it may
/// slow them too, and elections would only add to the load.
pub(super) const EXCUSE_NS_MAX: i64 = 5000 * MS;
/// Between two heartbeats of a group that is awake.
pub(super) const HEARTBEAT_NS: i64 = 100 * MS;
/// A replica that says nothing for so long, although its log is heard, is taken to be gone.
pub(super) const ABSENCE_NS: i64 = 3000 * MS;
/// A leader without a majority resigns after so long. A link that is only replaced is back by then.
pub(super) const MINORITY_NS: i64 = 750 * MS;
/// Between the campaigns of the followers of a lost leader; also the first wait for the answers to a pre-vote.
pub(super) const STAGGER_NS: i64 = 100 * MS;
/// The least that an election is given before another one is begun.
pub(super) const ELECTION_NS: i64 = 500 * MS;
/// A replica whose log is not fit to lead leaves the others so long to do it.
pub(super) const UNFIT_NS: i64 = 2000 * MS;
/// Without a leader for so long, the quorum counts as lost.
pub(super) const QUORUM_LOST_NS: i64 = 5000 * MS;
/// A log whose flush takes so long is not fit to lead.
pub(super) const STALL_NS: i64 = 2000 * MS;
/// A leader resigns when full followers have kept it from committing for so long.
pub(super) const BLOCKED_NS: i64 = 1000 * MS;
/// The same if the followers need its vote. A member that only restarts is back by then, and takes the entries.
pub(super) const WITHDRAWAL_NS: i64 = 5000 * MS;
/// A log counts as exhausted for so long after it has had no room for a consumer: until a leader that it blocks has resigned.
pub(super) const EXHAUSTED_NS: i64 = 2 * BLOCKED_NS;
/// That leader then does not campaign for so long: enough for another leader to be blocked too, and for a full one to be elected.
pub(super) const ABSTENTION_NS: i64 = 6000 * MS;
/// The most that each phase of a handover takes.
pub(super) const HANDOVER_NS: i64 = 1000 * MS;
/// A replica without a sign of loss waits so long for the others after a start.
pub(super) const CAUTION_NS: i64 = 3000 * MS;
/// Before an inquiry, or a transfer or repair that has failed, is tried again.
pub(super) const RETRY_NS: i64 = 1000 * MS;
/// A transfer sends less ahead if the follower confirms a chunk so much later than a round trip.
pub(super) const CHUNK_DELAY_NS: i64 = 400 * MS;
/// Transfers are paced for so long after two entries of their log's leaders that were proposed within the second time.
pub(super) const BUSY_NS: i64 = 50 * MS;
pub(super) const SUCCESSION_NS: i64 = 10 * MS;
/// A transfer that does not advance for so long is given up.
pub(super) const TRANSFER_NS: i64 = 10_000 * MS;

/// The first multiple of `period_ns` after `now`. What is due at such times shares turns and frames.
pub(super) fn next_multiple(now: Tick, period_ns: i64) -> Tick {
    now + (period_ns - (now - Tick::new(0)).rem_euclid(period_ns))
}
