//! The former leader's side: it keeps what still comes, and sends it to the next.

use std::sync::Arc;

use prost::Message as _;

use super::frame::{HandoverId, Step};
use super::queue::{Kept, Queue};
use super::{FenceWait, SLICE_BYTES};
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::jetstream::Server;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::cluster::{Fence, HomeReport, Overdue};
use crate::jetstream::home::{Context, StreamEntry, Widenings};
use crate::shard::service::{Source, Surroundings};

/// The longest wait for the next leader.
const TIMEOUT_NS: i64 = 15_000_000_000;
/// Both leaders listen at least so long if anything has come. A fence covers neither the other threads of a server outside of
/// the JetStream cluster, nor the servers behind that.
const OVERLAP_NS: i64 = 10_000_000;
/// Nothing is added to a link that has so much unsent.
const LINK_BACKLOG_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Until [`Step::Listening`].
    Offered,
    /// Until all has come that was sent without knowing of the next leader.
    Collecting {
        wait: FenceWait,
        is_synced: bool,
    },
    Lingering {
        until: Tick,
    },
    /// Until [`Step::Stop`].
    Overlapping,
    Stopping(FenceWait),
    /// Until the queue is sent.
    Stopped,
}

/// Owns the subscriptions of a stream that is handed over.
#[derive(Debug)]
pub(super) struct Forwarder {
    pub(super) id: HandoverId,
    pub(super) account: AccountNo,
    pub(super) config: Arc<StreamConfig>,
    /// What may be older than this was not for this leader either.
    pub(super) fence: Fence,
    pub(super) widenings: Widenings,
    pub(super) queue: Queue,
    successor: Option<ServerId>,
    phase: Phase,
    /// See [`FenceWait::ends`].
    has_gap: bool,
    has_kept: bool,
    is_link_busy: bool,
    deadline: Tick,
}

impl Forwarder {
    pub(super) fn new(now: Tick, id: HandoverId, account: AccountNo, entry: &StreamEntry) -> Self {
        Self {
            id,
            account,
            config: entry.config.clone(),
            fence: entry.fence,
            widenings: entry.widenings.clone(),
            queue: Queue::new(account),
            successor: None,
            phase: Phase::Offered,
            has_gap: false,
            has_kept: false,
            is_link_busy: false,
            deadline: now + TIMEOUT_NS,
        }
    }

    pub(super) fn successor(&self) -> Option<ServerId> {
        self.successor
    }

    pub(super) fn keep(&mut self, server: &Server, source: Source, mut kept: Kept) {
        let fence = || kept.fence_in(&self.widenings).unwrap_or(self.fence);
        if !matches!(self.phase, Phase::Stopped) && !server.fences.may_predate(source, fence) {
            self.has_kept = true;
            kept.has_copy = matches!(self.phase, Phase::Overlapping | Phase::Stopping(_));
            self.queue.push(server, source, kept);
        }
    }

    pub(super) fn hear(&mut self, context: &mut Context<'_>, from: ServerId, step: Step) {
        if *self.successor.get_or_insert(from) != from {
            return;
        }
        self.deadline = context.now.tick() + TIMEOUT_NS;
        self.phase = match (self.phase, step) {
            (Phase::Offered, Step::Listening) => {
                context.report(HomeReport::SyncShards(self.id.group.number));
                Phase::Collecting { wait: FenceWait::raise(context), is_synced: false }
            }
            (Phase::Overlapping, Step::Stop) => Phase::Stopping(FenceWait::raise(context)),
            // The next leader has given up waiting.
            _ => Phase::Stopped,
        };
    }

    pub(super) fn shards_synced(&mut self) {
        if let Phase::Collecting { is_synced, .. } = &mut self.phase {
            *is_synced = true;
        }
    }

    /// Returns whether it is over.
    pub(super) fn turn(&mut self, context: &mut Context<'_>, around: &Surroundings<'_>, overdue: &mut Overdue) -> bool {
        // A stream that had no group can only go on here.
        if self.id.term == 0 && context.server.accounts.get(self.account).is_none_or(|it| it.limits.is_none()) {
            return true;
        }
        let now = context.now.tick();
        let Some(to) = self.successor.filter(|_| now < self.deadline) else { return self.deadline <= now };
        self.is_link_busy = around.link_backlog(to) > LINK_BACKLOG_BYTES_MAX;
        let mut bytes = Vec::new();
        while !self.is_link_busy
            && bytes.len() < SLICE_BYTES
            && let Some((_, kept)) = self.queue.pop()
        {
            kept.encode_length_delimited(&mut bytes).expect("a vector grows");
        }
        self.id.send_messages(context.out, to, &bytes);
        self.phase = match self.phase {
            Phase::Collecting { wait, is_synced }
                if wait.ends(context, self.account, overdue, &mut self.has_gap)
                    && (is_synced || wait.deadline <= now) =>
            {
                if self.has_kept {
                    Phase::Lingering { until: now + OVERLAP_NS }
                } else {
                    Phase::Stopped
                }
            }
            Phase::Lingering { until } if until <= now => {
                self.id.send(context.out, to, Step::Overlapping);
                Phase::Overlapping
            }
            Phase::Stopping(wait) if wait.ends(context, self.account, overdue, &mut self.has_gap) => Phase::Stopped,
            same => same,
        };
        self.is_done()
    }

    fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Stopped) && self.queue.is_empty()
    }

    pub(super) fn close(self, context: &mut Context<'_>) {
        let step = if self.is_done() && !self.has_gap { Step::Stopped } else { Step::Aborted };
        self.successor.into_iter().for_each(|to| self.id.send(context.out, to, step));
        self.queue.close(context.server, &self.config.name);
    }

    /// When its next turn is due.
    pub(super) fn due(&self, now: Tick) -> Tick {
        match self.phase {
            _ if self.successor.is_some() && !self.queue.is_empty() && !self.is_link_busy => now,
            Phase::Collecting { wait, .. } | Phase::Stopping(wait) => wait.deadline,
            Phase::Lingering { until } => until,
            Phase::Offered | Phase::Overlapping | Phase::Stopped => self.deadline,
        }
    }
}
