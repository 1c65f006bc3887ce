//! The one way into a stream.
//!
//! Publishes, batches, schedules that fire, copies and restores differ in how they make their messages. All of them end
//! in [`Writer::append`], which checks the limits and stores the messages in one entry with the notes that they change.
//! Nothing else happens unless that entry is made. [`Writer::append_run`] is the same for [publishes](super::runs) that cause
//! nothing else and are near no limit.

use std::collections::HashMap;

use foldhash::fast::RandomState;
use smallvec::SmallVec;

use super::Writer;
use super::republish::Stored;
use crate::base::clock::Time;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::home::Context;
use crate::jetstream::home::positions::Position;
use crate::storage::log::{Message, Pending, StreamId};
use crate::storage::store::{Messages, Values};
use crate::storage::stream::{Admitted, BatchRefused, Inbound, Numbering, Parts, RefusalReason, Refused, Stamp};
use crate::wire::headers::header_value;

/// Where messages come from.
#[derive(Clone, Copy, Debug)]
pub(in crate::jetstream::home) enum Origin<'a> {
    Client,
    /// A consumer, whose original stays until this copy is stored.
    DeadLetter,
    /// The schedule on this subject, which is due again at `next`.
    Schedule {
        subject: &'a [u8],
        next: Option<Time>,
    },
    Mirror {
        /// Its origin may remove the message once it is stored here.
        acknowledges: bool,
    },
    /// The source with this key, which is at `position` with the message.
    Source {
        key: u64,
        position: &'a Position,
    },
    /// The store of MQTT, with the records that belong to the message.
    Sessions(Option<&'a Values>),
    Archive,
    /// Nowhere: numbers are used up, which takes no room.
    Gap,
}

/// Why messages were not stored. Nothing has changed.
#[derive(Debug)]
pub(in crate::jetstream::home) enum Rejection {
    /// Something has to be read first.
    Later,
    /// The account or the server has no room.
    Quota(ApiError),
    /// The stream or the disk refuses the message at `index`. That holds if `after` is committed.
    Refused { index: usize, why: RefusalReason, after: Pending },
}

impl Writer<'_> {
    /// Stores messages with all that they cause, or changes nothing. A duplicate changes nothing either.
    #[inline]
    pub(in crate::jetstream::home) fn append(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        messages: Messages<'_>,
        origin: Origin<'_>,
    ) -> Result<Admitted, Rejection> {
        let all = match messages {
            Messages::One(one) => std::slice::from_ref(one),
            Messages::Batch(all) => all,
        };
        let mut entry = &mut self.streams[of];
        if entry.charge.is_memory() && !matches!(origin, Origin::Gap) && !has_memory_for(context, of, all) {
            return Err(Rejection::Quota(errors::INSUFFICIENT_RESOURCES));
        }
        if !entry.charge.has_room_to_grow(context.server) && grows_indexes(context, of, all) {
            return Err(Rejection::Quota(errors::NO_MEMORY_FOR_INDEXES));
        }
        if !matches!(origin, Origin::Gap)
            && let Some(quota) = entry.charge.quota(context.server).map_err(Rejection::Quota)?
        {
            let (quota, counted) = match origin {
                Origin::DeadLetter => (quota.with_overdraft(0), &[][..]),
                // What an account had must come back, with the letter that went beyond the overdraft.
                Origin::Archive if entry.config.takes_dead_letters(&context.server.policies, &entry.account_name) => {
                    (quota.with_overdraft(2 * context.server.max_payload as i64), all)
                }
                Origin::Archive => (quota.with_overdraft(0), all),
                _ => (quota, all),
            };
            let sizes = counted.iter().map(|it| it.subject.len() + it.headers.len() + it.payload.len());
            self.streams.check_quota(context, of, &quota, sizes).map_err(Rejection::Quota)?;
            entry = self.streams.get_mut(of).expect("checking deletes nothing");
        }
        let republishes = entry.republisher.is_some() && !matches!(origin, Origin::Archive | Origin::Gap);
        let predecessors = if republishes { predecessors(context, of, all)? } else { SmallVec::new() };
        let (mut planned, mut values) = (Vec::new(), None);
        match origin {
            Origin::Source { key, position } => values = self.positions.for_entry(context, of, key, position),
            Origin::Mirror { acknowledges: true } => values = self.positions.time_for_entry(context, of),
            Origin::Mirror { acknowledges: false } | Origin::Gap | Origin::Sessions(_) | Origin::DeadLetter => {}
            Origin::Client | Origin::Archive if !entry.config.allow_msg_schedules => {}
            Origin::Client | Origin::Archive | Origin::Schedule { .. } => {
                planned = entry.schedules.changes_by(context.now.time(), all);
                if let Origin::Schedule { subject, next } = origin {
                    planned.push((subject, next));
                }
                if !planned.is_empty() {
                    let notes = planned.iter().map(|(subject, due)| (*subject, due.map(Time::to_le_bytes)));
                    values = self.schedule_notes.for_entry(context, of, notes);
                }
            }
        }

        let values = if let Origin::Sessions(values) = origin { values } else { values.as_ref() };
        let admitted = match context.store.append(context.now, of, messages, values) {
            Ok(admitted) if admitted.duplicate => return Ok(admitted),
            Ok(admitted) => admitted,
            Err(batch) if batch.refused.why == RefusalReason::Unsettled => return Err(Rejection::Later),
            Err(BatchRefused { index, refused: Refused { why, after } }) => {
                return Err(Rejection::Refused { index, why, after });
            }
        };

        let is_outdated = entry.charge.outdate();
        let with_id = all.last().filter(|last| last.id.is_some());
        if !matches!(origin, Origin::Gap) {
            entry.note_last_id(with_id.and_then(|last| header_value(last.headers, "Nats-Msg-Id")));
        }
        if !planned.is_empty() {
            planned.into_iter().for_each(|(subject, due)| entry.schedules.set(subject, due));
            entry.schedules.await_next(context.now, &mut self.agenda.timers, of);
            self.sweep_schedules(context, of);
        }
        if is_outdated {
            self.streams.queue_charge(of);
        }
        let first = admitted.seq + 1 - all.len() as u64;
        for ((before, message), seq) in predecessors.into_iter().zip(all).zip(first..) {
            let Inbound { subject, headers, payload, unwanted, .. } = *message;
            if !unwanted {
                let stored = Stored { subject, headers, payload, seq, time: admitted.time, before };
                self.republish(context, of, admitted.after, &stored);
            }
        }
        Ok(admitted)
    }

    /// Stores the first messages of a run, and numbers them. Returns how many, and what commits them.
    pub(super) fn append_run(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        messages: &mut [Message<'_>],
    ) -> Option<(usize, Pending)> {
        let charge = &self.streams[of].charge;
        if charge.is_memory() && !context.server.budget.has_room_for_streams()
            || !charge.has_room_to_grow(context.server)
        {
            return None;
        }
        if let Some(quota) = charge.quota(context.server).ok()? {
            // Each has to fit beside what the stream counts for those before it.
            let accounting = context.draft(of).config().accounting;
            let sizes = messages.iter().map(|message| accounting.size(&Parts::of(message)) as usize);
            self.streams.check_quota(context, of, &quota, sizes).ok()?;
        }
        let (count, after) = context.store.append_run(context.now, of, messages)?;
        let entry = &mut self.streams[of];
        entry.note_last_id(header_value(messages[count - 1].headers, "Nats-Msg-Id"));
        if entry.charge.outdate() {
            self.streams.queue_charge(of);
        }
        Some((count, after))
    }

    /// Uses up the numbers up to `last`, if the stream has not given them yet. Returns what commits that.
    pub(in crate::jetstream::home) fn skip_to(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        last: Stamp,
    ) -> Option<Pending> {
        (context.draft(of).last_seq() < last.seq).then(|| {
            let gap = Inbound { unwanted: true, numbering: Numbering::Restored(last), ..Inbound::default() };
            self.append(context, of, Messages::One(&gap), Origin::Gap).expect("a later number is always taken").after
        })
    }
}

/// Whether the budget lets a stream in memory take these messages.
fn has_memory_for(context: &mut Context<'_>, of: StreamId, messages: &[Inbound<'_>]) -> bool {
    let budget = &context.server.budget;
    budget.has_room_for_streams()
        || context.store.ring_bytes(of).is_some_and(|max| budget.has_room_for_ring(max))
        || matches!(messages, [one] if context.store.frees_as_much(of, one))
}

#[cold]
fn grows_indexes(context: &mut Context<'_>, of: StreamId, messages: &[Inbound<'_>]) -> bool {
    messages.iter().any(|message| context.store.grows_indexes(context.now, of, message))
}

/// For each message the one before it on its subject; 0 if there is none.
fn predecessors(
    context: &mut Context<'_>,
    of: StreamId,
    messages: &[Inbound<'_>],
) -> Result<SmallVec<[u64; 1]>, Rejection> {
    let first = context.draft(of).last_seq() + 1;
    let mut latest = HashMap::<&[u8], u64, RandomState>::default();
    let mut found = SmallVec::new();
    for (seq, message) in (first..).zip(messages) {
        let in_batch = if messages.len() > 1 { latest.insert(message.subject, seq) } else { None };
        found.push(in_batch.or_else(|| context.store.last_on(of, message.subject)).ok_or(Rejection::Later)?);
    }
    Ok(found)
}
