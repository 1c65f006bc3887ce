//! Back-pressure for a stream whose publishers [outrun its removals](crate::storage::store::Store::throttles_publishers).
//!
//! What has come is stored all the same. The busiest clients are suspended, which does not work on other servers. So the
//! acknowledgements are delayed too, and a publisher that waits for them slows down wherever it is.

use std::collections::BTreeMap;

use crate::jetstream::home::Context;
use crate::jetstream::home::answers::Answers;
use crate::shard::service::{Backpressure, ServiceMessage};
use crate::storage::log::StreamId;

/// A client is suspended after about so many bytes.
const SUSPENDED_AFTER_BYTES: usize = 64 << 10;

/// The streams of one home that hold their publishers back.
#[derive(Debug, Default)]
pub(super) struct OutrunStreams(BTreeMap<StreamId, Backpressure>);

impl OutrunStreams {
    /// Holds the senders of these messages back, if the stream asks for that.
    #[inline]
    pub(super) fn throttle(
        &mut self,
        context: &mut Context<'_>,
        answers: &mut Answers,
        of: StreamId,
        mails: &[ServiceMessage<'_>],
    ) {
        if !context.store.throttles_publishers(context.now, of) {
            return;
        }
        answers.delay_acks(of);
        let pressure = self.0.entry(of).or_default();
        for mail in mails {
            // Chance spares a client that sends little, without a count for each.
            let bytes = mail.subject.len() + mail.headers.len() + mail.payload.len();
            if context.random.usize(..SUSPENDED_AFTER_BYTES) < bytes {
                pressure.suspend(mail.source, 0, context.out);
            }
        }
    }

    /// Lets the publishers go on where the stream asks for no more, or is gone.
    pub(super) fn review(&mut self, context: &mut Context<'_>, answers: &mut Answers) {
        self.0.retain(|of, pressure| {
            let throttles = context.store.throttles_publishers(context.now, *of);
            if !throttles {
                pressure.resume(context.out);
                answers.resume_acks(context.out, *of);
            }
            throttles
        });
    }
}
