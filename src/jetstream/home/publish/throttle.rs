//! Back-pressure for one replicated stream.
//!
//! Its publishers are suspended while its group has too much uncommitted, or its backlog is long. A suspended
//! connection reaches no other stream either. So they are resumed when the group has stopped committing, and what it
//! cannot take is refused from then on.

use std::collections::BTreeMap;

use crate::base::clock::Tick;
use crate::jetstream::home::table::Streams;
use crate::jetstream::home::{Context, Timer, Timers};
use crate::shard::service::{Backpressure, Offer};
use crate::storage::log::{Durable, StreamId};

/// How long a group may commit nothing while publishers wait for it.
const STALL_NS: i64 = 500_000_000;

/// Those of one home. Only a replica that is led here has one.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct Throttles {
    by_stream: BTreeMap<StreamId, Throttle>,
}

/// The publishers that wait for one stream.
#[derive(Debug)]
struct Throttle {
    pressure: Backpressure,
    /// How far the group had committed when it was last looked at.
    proof: Option<Durable>,
    /// It has stalled if it has got no further by then.
    deadline: Tick,
}

impl Throttles {
    /// Suspends whoever publishes to a replica that cannot keep up. Returns whether the message is taken all the same.
    #[cold]
    pub(in crate::jetstream::home) fn admits(&mut self, context: &mut Context<'_>, of: StreamId, offer: Offer) -> bool {
        let now = context.now.tick();
        let throttle = self.by_stream.entry(of).or_insert_with(|| Throttle {
            pressure: Backpressure::default(),
            proof: context.store.proof_of(of),
            deadline: now + STALL_NS,
        });
        now < throttle.deadline && throttle.pressure.admits(&context.store, &context.server.budget, offer, context.out)
    }

    /// Resumes the publishers of a replica that is served no longer.
    pub(in crate::jetstream::home) fn end(&mut self, context: &mut Context<'_>, of: StreamId) {
        if let Some(mut throttle) = self.by_stream.remove(&of) {
            throttle.pressure.resume(context.out);
        }
    }

    /// Resumes the publishers of the replicas that have room again, or have stalled.
    pub(in crate::jetstream::home) fn review(
        &mut self,
        context: &mut Context<'_>,
        streams: &Streams,
        timers: &mut Timers,
    ) {
        let now = context.now.tick();
        self.by_stream.retain(|of, throttle| {
            let is_long = streams[*of].intake.backlog.is_long();
            let is_behind = is_long || !context.store.has_room_in(*of);
            let proof = context.store.proof_of(*of);
            // A backlog may also wait for reads of the disk.
            let last = context.store.pending_of(*of, context.draft(*of).last_seq());
            if proof != throttle.proof || is_long && context.store.is_committed(*of, last) {
                timers.remove(&(throttle.deadline, Timer::Throttle(*of)));
                (throttle.proof, throttle.deadline) = (proof, now + STALL_NS);
            }
            if is_behind && now < throttle.deadline {
                timers.insert((throttle.deadline, Timer::Throttle(*of)));
            } else {
                throttle.pressure.resume(context.out);
            }
            is_behind
        });
    }
}
