//! The next leader's side: it puts what is forwarded ahead of what comes directly, and leaves out the copies.

use std::collections::HashMap;
use std::hash::RandomState;

use super::frame::{HandoverFrame, HandoverId, Step};
use super::queue::{Kept, Queue};
use super::{FENCE_TIMEOUT_NS, FenceWait};
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::jetstream::Server;
use crate::jetstream::cluster::{Fence, HomeReport, Overdue};
use crate::jetstream::home::Context;
use crate::shard::service::Source;

/// The longest silence of the former leader.
const TIMEOUT_NS: i64 = 2 * FENCE_TIMEOUT_NS;

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// The leader's own fence travels ahead of its subscriptions, and only the next one behind them.
    Subscribing(FenceWait),
    /// The step is sent behind the fence.
    Before(Step, FenceWait),
    /// For the former leader.
    Waiting {
        until: Tick,
    },
    /// Until the copies of all that was forwarded have come.
    Closing(FenceWait),
    Releasing,
}

/// How many forwarded messages have one fingerprint and have met no copy yet.
#[derive(Debug, Default)]
struct Unmatched {
    all: u32,
    /// Those that [have one](Kept::has_copy) for certain.
    certain: u32,
}

/// The beginning of a leadership after a handover.
#[derive(Debug)]
pub(super) struct Takeover {
    id: HandoverId,
    pub(super) account: AccountNo,
    pub(super) stream: String,
    /// The former leader, while it may forward.
    predecessor: Option<ServerId>,
    /// It has got all that the former leader had.
    has_all_kept: bool,
    phase: Phase,
    /// See [`FenceWait::ends`].
    has_gap: bool,
    /// What may be older than this has reached the former leader.
    fence: Fence,
    /// That before [`Step::Stop`], once this is sent.
    stop_fence: Option<Fence>,
    forwarded: Queue,
    /// The beginning of the next forwarded message.
    incomplete: Vec<u8>,
    /// What has come here and may have been forwarded too, and what has come since.
    direct: Queue,
    later: Queue,
    unmatched: HashMap<u64, Unmatched, RandomState>,
    /// Bytes that have come since the last release. They add to the next, or a flood would keep it from ending.
    arrived: usize,
}

impl Takeover {
    /// Of a stream that this server has begun to serve behind `fence`.
    pub(super) fn new(now: Tick, id: HandoverId, (account, stream): (AccountNo, &str), fence: Fence) -> Self {
        Self {
            id,
            account,
            stream: stream.to_owned(),
            predecessor: None,
            has_all_kept: false,
            has_gap: false,
            phase: Phase::Closing(FenceWait::of(now, fence)),
            fence,
            stop_fence: None,
            forwarded: Queue::new(account),
            incomplete: Vec::new(),
            direct: Queue::new(account),
            later: Queue::new(account),
            unmatched: HashMap::default(),
            arrived: 0,
        }
    }

    /// Another server has led before.
    pub(super) fn after(self, now: Tick, predecessor: ServerId) -> Self {
        Self { predecessor: Some(predecessor), phase: Phase::Subscribing(FenceWait::of(now, self.fence)), ..self }
    }

    /// This server has led before, behind `fence`, and has kept these.
    pub(super) fn continuing(self, fence: Fence, direct: Queue) -> Self {
        Self { fence, direct, has_all_kept: true, ..self }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.has_all_kept && !self.has_gap
    }

    pub(super) fn fence(&self) -> Fence {
        self.fence
    }

    pub(super) fn bytes(&self) -> usize {
        self.forwarded.bytes() + self.incomplete.len() + self.direct.bytes() + self.later.bytes()
    }

    /// The stream may have got the message's subject only behind `widened`.
    pub(super) fn keep(&mut self, server: &Server, source: Source, mut kept: Kept, widened: Option<Fence>) {
        let may_predate = |fence| server.fences.may_predate(source, || fence);
        if may_predate(self.fence) || widened.is_some_and(may_predate) {
            return;
        }
        kept.has_copy = self.stop_fence.is_none_or(may_predate);
        if matches!(self.phase, Phase::Releasing) {
            self.arrived += kept.bytes();
            self.later.push(server, source, kept);
        } else {
            self.direct.push(server, source, kept);
        }
    }

    pub(super) fn hear(&mut self, context: &mut Context<'_>, shard: u16, from: ServerId, frame: HandoverFrame<'_>) {
        if (Some(from), frame.id) != (self.predecessor, self.id) {
            return;
        }
        if let Phase::Waiting { until } = &mut self.phase {
            *until = context.now.tick() + TIMEOUT_NS;
        }
        match frame.step {
            Step::Messages => self.receive(context, shard, frame.body),
            Step::Overlapping => self.phase = Phase::Before(Step::Stop, FenceWait::raise(context)),
            last => {
                self.has_all_kept = last == Step::Stopped;
                self.stop_waiting(context);
            }
        }
    }

    fn receive(&mut self, context: &Context<'_>, shard: u16, bytes: &[u8]) {
        self.incomplete.extend_from_slice(bytes);
        let mut rest = &self.incomplete[..];
        while let Some((encoded, behind)) = split_message(rest) {
            if let Some(kept) = Kept::from_peer(encoded) {
                self.forwarded.push(context.server, Source::forwarded(shard, kept.purpose()), kept);
            }
            rest = behind;
        }
        self.incomplete.drain(..self.incomplete.len() - rest.len());
    }

    pub(super) fn link_lost(&mut self, context: &mut Context<'_>, peer: ServerId) {
        if self.predecessor == Some(peer) {
            self.stop_waiting(context);
        }
    }

    fn stop_waiting(&mut self, context: &mut Context<'_>) {
        self.predecessor = None;
        self.phase =
            if self.forwarded.is_empty() { Phase::Releasing } else { Phase::Closing(FenceWait::raise(context)) };
    }

    fn send(&self, context: &mut Context<'_>, step: Step) {
        self.predecessor.into_iter().for_each(|to| self.id.send(context.out, to, step));
    }

    pub(super) fn turn(&mut self, context: &mut Context<'_>, overdue: &mut Overdue) {
        let now = context.now.tick();
        match self.phase {
            Phase::Subscribing(wait) if wait.ends(context, self.account, overdue, &mut self.has_gap) => {
                self.phase = Phase::Before(Step::Listening, FenceWait::raise(context));
            }
            Phase::Before(step, wait) if wait.ends(context, self.account, overdue, &mut self.has_gap) => {
                self.send(context, step);
                context.report(HomeReport::Opening(self.id.group.number));
                self.stop_fence = (step == Step::Stop).then_some(wait.fence);
                self.phase = Phase::Waiting { until: now + TIMEOUT_NS };
            }
            Phase::Waiting { until } if until <= now => {
                self.send(context, Step::Stop);
                self.stop_waiting(context);
            }
            // A route that is still behind may yet bring copies.
            Phase::Closing(wait) if wait.ends(context, self.account, overdue, &mut self.has_gap) => {
                (self.fence, self.phase) = (wait.fence, Phase::Releasing);
            }
            _ => {}
        }
    }

    /// When its next turn is due.
    pub(super) fn due(&self, now: Tick) -> Tick {
        match self.phase {
            Phase::Subscribing(wait) | Phase::Before(_, wait) | Phase::Closing(wait) => wait.deadline,
            Phase::Waiting { until } => until,
            Phase::Releasing => now,
        }
    }

    /// Gives out the next messages, as far as they are known and `bytes` last. Returns whether none are left.
    pub(super) fn release(&mut self, bytes: &mut usize, mut take: impl FnMut(Source, Kept)) -> bool {
        if !matches!(self.phase, Phase::Releasing) {
            return false;
        }
        *bytes += std::mem::take(&mut self.arrived);
        while *bytes > 0 {
            let Some((source, kept, is_copy)) = self.pop() else { return true };
            *bytes = bytes.saturating_sub(kept.bytes());
            if !is_copy {
                take(source, kept);
            }
        }
        false
    }

    /// The next message, and whether it is the copy of a forwarded one.
    fn pop(&mut self) -> Option<(Source, Kept, bool)> {
        if let Some((source, kept)) = self.forwarded.pop() {
            let unmatched = self.unmatched.entry(kept.fingerprint(self.unmatched.hasher())).or_default();
            unmatched.all += 1;
            unmatched.certain += u32::from(kept.has_copy);
            return Some((source, kept, false));
        }
        let Some((source, kept)) = self.direct.pop() else {
            return self.later.pop().map(|(source, kept)| (source, kept, false));
        };
        let unmatched = self.unmatched.get_mut(&kept.fingerprint(self.unmatched.hasher()));
        let Some(unmatched) = unmatched.filter(|it| it.certain > 0 || kept.has_copy && it.all > 0) else {
            return Some((source, kept, false));
        };
        (unmatched.all, unmatched.certain) = (unmatched.all - 1, unmatched.certain.saturating_sub(1));
        Some((source, kept, true))
    }

    pub(super) fn close(self, context: &mut Context<'_>) {
        self.send(context, Step::Stop);
        [self.forwarded, self.direct, self.later].into_iter().for_each(|it| it.close(context.server, &self.stream));
    }
}

/// The first message and what is behind it, if that is complete.
fn split_message(mut bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = prost::decode_length_delimiter(&mut bytes).ok()?;
    bytes.split_at_checked(length)
}
