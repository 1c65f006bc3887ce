//! Back-pressure for a stream whose publishers [outrun its removals](crate::storage::store::Store::throttles_publishers).
//!
//! What has come is stored all the same. The busiest clients are suspended, which does not work on other servers. So the
//! acknowledgements are delayed too, and a publisher that waits for them slows down wherever it is. One that does
//! neither is refused beyond its allowance, once the stream is far behind. One that awaits few gets them each second, so that
//! neither it nor its batches time out for the flood of another.

use std::collections::BTreeMap;

use crate::base::clock::Tick;
use crate::jetstream::home::Context;
use crate::jetstream::home::answers::Answers;
use crate::shard::service::{Backpressure, Offer, ServiceMessage};
use crate::storage::log::StreamId;

/// A client is suspended after about so many bytes.
const SUSPENDED_AFTER_BYTES: usize = 64 << 10;
const EASING_INTERVAL_NS: i64 = 1_000_000_000;

/// The streams of one home that hold their publishers back.
#[derive(Debug, Default)]
pub(super) struct OutrunStreams(BTreeMap<StreamId, Outrun>);

#[derive(Debug)]
struct Outrun {
    pressure: Backpressure,
    /// When it began, or last sent the few acknowledgements.
    eased_at: Tick,
}

impl OutrunStreams {
    /// Holds the sender of a message back, if the stream asks for that. Returns whether the message is taken.
    #[inline]
    pub(super) fn admits(
        &mut self,
        context: &mut Context<'_>,
        answers: &mut Answers,
        of: StreamId,
        mail: &ServiceMessage<'_>,
    ) -> bool {
        if !context.store.throttles_publishers(context.now, of) {
            return true;
        }
        answers.delay_acks(of);
        let begin = || Outrun { pressure: Backpressure::default(), eased_at: context.now.tick() };
        let (pressure, source) = (&mut self.0.entry(of).or_insert_with(begin).pressure, mail.source);
        // Chance spares a client that sends little, without a count for each.
        if !pressure.has(source) && context.random.usize(..SUSPENDED_AFTER_BYTES) >= mail.bytes() {
            return true;
        }
        let is_far_behind = context.draft(of).is_far_behind();
        let offer = Offer { source, bytes: mail.bytes(), is_excess: mail.reply.is_empty() };
        !(pressure.overruns(&context.server.budget, offer, context.out) && is_far_behind)
    }

    /// Lets the publishers go on where the stream asks for no more, or is gone.
    pub(super) fn review(&mut self, context: &mut Context<'_>, answers: &mut Answers) {
        self.0.retain(|of, Outrun { pressure, eased_at }| {
            let throttles = context.store.throttles_publishers(context.now, *of);
            if !throttles {
                pressure.resume(context.out);
                answers.resume_acks(context.out, *of);
            } else if context.now.tick() >= *eased_at + EASING_INTERVAL_NS {
                *eased_at = context.now.tick();
                answers.send_few_acks(context.out, *of);
            }
            throttles
        });
    }
}
