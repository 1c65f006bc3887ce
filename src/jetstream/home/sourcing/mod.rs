//! Streams that copy others: a mirror keeps numbers and times, a stream with sources gives its own.
//!
//! Whoever copies is a client of the origin, which may be at home on any shard. It looks what the origin is like, makes
//! a push consumer there, and takes what comes. If nothing has come for long, not even a heartbeat, or a number is
//! missing, it begins again behind the last message that it has.
//!
//! Where it was is told by what it has stored: a mirror has the origin's numbers, and the messages of a source say in a
//! header which one they were there, and in which life of the origin: one that was made anew counts from the beginning.
//!
//! From an origin that keeps messages only until they are taken, each is acknowledged when its copy is flushed. The
//! consumer there lasts, and whenever the copy begins again it is reset to the message behind the last copied one. So
//! messages are copied in order, and none that comes again is taken for one that was copied.
//!
//! Another account shares the subjects of flow control, and not those of acknowledgements. There, and where the
//! configuration names a consumer that is there already, the answers of flow control say which messages were copied: each
//! waits until the last of them is flushed.
//!
//! | File | Job |
//! |---|---|
//! | here | the home passes timers and mail on, and stores the copies |
//! | `sourcers.rs` | the sourcers of a stream, and their subscriptions |
//! | `sourcer.rs` | the state machine for one origin |
//! | `client.rs`, `told.rs` | its requests to the origin's API, and the answers |
//! | `search.rs` | where a source was before a start |
//! | `copy.rs` | what is stored for a delivery |

mod client;
mod copy;
mod search;
mod sourcer;
mod sourcers;
mod told;

use self::copy::{Delivery, MessageCopy};
pub(super) use self::sourcers::Sourcers;
use super::positions::Position;
use super::publish::append::{Origin, Rejection};
use super::publish::{Objection, Publish, Undecided, refusal_of};
use super::{Context, Home, Leader};
use crate::shard::service::ServiceMessage;
use crate::storage::log::{Incarnation, Pending};
use crate::storage::store::Messages;
use crate::storage::stream::{RefusalReason, Stamp};

/// Longest silence of an origin.
const PATIENCE_NS: i64 = 10_000_000_000;

impl Home {
    /// Begins to copy what the configuration of a stream names.
    pub(super) fn start_sourcing(&mut self, context: &mut Context<'_>, of: Incarnation) {
        let tag = self.copies_tag(of);
        let entry = self.streams.get_mut(&of).expect("the caller has found the stream");
        // What is sealed does not change any more.
        let Some(account) = entry.account.filter(|_| !entry.config.sealed) else { return };
        entry.intake.sourcers = Sourcers::new(context, &self.positions, account, of, &entry.config);
        entry.intake.sourcers.start(context, &mut self.leader.timers, tag);
    }

    /// Ceases to copy. Consumers that would keep messages for it go.
    pub(super) fn stop_sourcing(&mut self, context: &mut Context<'_>, of: Incarnation) {
        let tag = self.copies_tag(of);
        self.streams.get_mut(&of).expect("the caller has found the stream").intake.sourcers.stop(context.out, tag);
    }

    /// The timer of a sourcer is due. The sourcer may have gone since.
    pub(super) fn look_after_sourcer(&mut self, context: &mut Context<'_>, of: Incarnation, place: usize) {
        let Some(entry) = self.streams.get_mut(&of) else { return };
        let Some(sourcer) = entry.intake.sourcers.get_mut(place) else { return };
        sourcer.look_after(context, &mut self.leader.answers, &mut self.leader.timers, &entry.config);
    }

    /// Takes a message, a status or an answer from an origin of a stream.
    pub(super) fn hear_origin(&mut self, context: &mut Context<'_>, of: Incarnation, mail: &ServiceMessage<'_>) {
        let Some(entry) = self.streams.get_mut(&of).filter(|entry| entry.account.is_some()) else { return };
        if let Some(delivery) = Delivery::parse(mail) {
            if !entry.intake.backlog.is_empty() || self.take_copy(context, of, &delivery).is_err() {
                self.keep_waiting(context, of, &Publish::from(&delivery.mail), true);
            }
            return;
        }
        let Some(sourcer) = entry.intake.sourcers.listening_to(mail.subject) else { return };
        let Leader { answers, timers, .. } = &mut self.leader;
        if !mail.headers.is_empty() {
            sourcer.take_status(context, answers, timers, mail);
        } else if let Some(seq) = sourcer.take_answer(context, timers, &entry.config, mail.payload) {
            // A mirror does not give numbers that its origin had and has no message for any more.
            self.skip_to(context, of, Stamp { seq, time: context.now.time() });
        }
    }

    /// Takes a message that has waited for something to be read.
    pub(super) fn copy_again(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        mail: &ServiceMessage<'_>,
    ) -> Result<(), Undecided> {
        self.take_copy(context, of, &Delivery::parse(mail).expect("only deliveries wait as copies"))
    }

    fn take_copy(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        delivery: &Delivery<'_>,
    ) -> Result<(), Undecided> {
        let entry = self.streams.get_mut(&of).expect("the caller has found the stream");
        let Some((place, sourcer)) = entry.intake.sourcers.receiver_of(delivery) else { return Ok(()) };
        if !sourcer.accept(context, &mut self.leader.timers, &delivery.numbers) {
            return Ok(());
        }
        let copied = match sourcer.earlier_copy(context, delivery.numbers.seq) {
            Some(after) => Ok(after),
            None => self.store_copy(context, of, place, delivery),
        };
        let sourcer = self.streams.get_mut(&of).and_then(|entry| entry.intake.sourcers.get_mut(place));
        let Leader { answers, timers, .. } = &mut self.leader;
        sourcer.expect("no copy ends its sourcer").settle(context, answers, timers, delivery, copied)
    }

    /// Stores a message of an origin; gives what its acknowledgement waits for.
    fn store_copy(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        place: usize,
        delivery: &Delivery<'_>,
    ) -> Result<Pending, Objection> {
        let entry = &self.streams[&of];
        let sourcer = entry.intake.sourcers.get(place).expect("the caller has found the sourcer");
        let mut copy = MessageCopy::new(context, of, entry, &sourcer.provenance(), delivery)?;
        let (source, counter, message) = (copy.source.take(), copy.counter.take(), copy.inbound());
        let origin = source.as_ref().map_or(Origin::Mirror, |(name, position)| Origin::Source { name, position });
        match self.append(context, of, Messages::One(&message), origin) {
            Ok(admitted) => {
                if !admitted.duplicate {
                    self.note_counter(context, of, message.subject, admitted.seq, counter);
                } else if let Some((name, position)) = source {
                    // It has taken no number here.
                    self.positions.advance(context, of, &name, &Position { stored: position.stored - 1, ..position });
                }
                Ok(admitted.after)
            }
            Err(Rejection::Later) => Err(Objection::Later),
            Err(Rejection::Quota(error)) => Err(error.into()),
            Err(Rejection::Refused { why: RefusalReason::LastSeq { .. }, after, .. }) if source.is_none() => Ok(after),
            Err(Rejection::Refused { why, .. }) => Err(refusal_of(why).into()),
        }
    }
}
