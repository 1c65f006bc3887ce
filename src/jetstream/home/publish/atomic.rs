//! Atomic batches: messages that are stored together or not at all.
//!
//! They are kept here until the last one comes, and then stored as one (`complete.rs`).

use std::collections::HashMap;

use foldhash::fast::RandomState;

use super::{Objection, Publish, Undecided, WaitingPublish, Writer};
use crate::base::clock::Tick;
use crate::jetstream::API_LEVEL;
use crate::jetstream::accounts::OpenBatch;
use crate::jetstream::advisories;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::headers::{self, PublishHeaders};
use crate::jetstream::api::subjects::number;
use crate::jetstream::home::table::Streams;
use crate::jetstream::home::{Context, StreamEntry, Timer};
use crate::storage::log::{Pending, StreamId};
use crate::storage::stream::Admitted;
use crate::wire::headers::header_value;

/// Longest id.
const ID_BYTES_MAX: usize = 64;
/// Bytes of the messages of all open batches of one stream.
const BYTES_MAX: usize = 128 << 20;
const REQUIRED_LEVEL: &str = "Nats-Required-Api-Level";

/// Whether a message asks for a level of the API that this server does not have.
pub(super) fn needs_other_level(block: &[u8]) -> bool {
    header_value(block, REQUIRED_LEVEL).is_some_and(|level| number(level).is_none_or(|level| level > API_LEVEL.into()))
}

/// The batches of a stream that are not complete.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct Batches {
    open: HashMap<Box<[u8]>, Batch, RandomState>,
    bytes: usize,
}

#[derive(Debug)]
struct Batch {
    messages: Vec<WaitingPublish>,
    bytes: usize,
    /// When the last one came.
    active_at: Tick,
    /// Its place among those of the server.
    _place: OpenBatch,
}

impl Batches {
    pub(in crate::jetstream::home) fn bytes(&self) -> usize {
        self.bytes
    }

    fn remove(&mut self, id: &[u8]) -> Option<Batch> {
        let batch = self.open.remove(id)?;
        self.bytes -= batch.bytes;
        Some(batch)
    }

    fn insert(&mut self, id: &[u8], batch: Batch) {
        self.bytes += batch.bytes;
        self.open.insert(id.into(), batch);
    }
}

/// What a message says of its batch.
struct Part<'a> {
    id: &'a [u8],
    /// Its place, counted from one.
    number: u64,
    commit: Commit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Commit {
    /// More will come.
    No,
    /// This is the last one.
    WithThis,
    /// The one before was the last.
    WithoutThis,
}

/// Why a batch cannot go on, and the reason that others are told, if they are.
type Abandoned = (ApiError, Option<&'static str>);

/// The id of a complete batch, its messages, and whether the one that completes it is among them.
type Complete<'a> = (&'a [u8], Vec<WaitingPublish>, bool);

impl<'a> Part<'a> {
    fn read(said: &PublishHeaders<'a>, block: &[u8]) -> Result<Self, Abandoned> {
        let id = said.batch_id.unwrap_or_default();
        if id.len() > ID_BYTES_MAX {
            return Err((errors::BAD_BATCH_ID, None));
        }
        if needs_other_level(block) {
            return Err((errors::API_LEVEL, Some("unsupported")));
        }
        let number = said.batch_sequence.and_then(number).ok_or((errors::BATCH_WITHOUT_SEQUENCE, None))?;
        let commit = match said.batch_commit {
            None => Commit::No,
            Some(b"1") => Commit::WithThis,
            Some(b"eob") => Commit::WithoutThis,
            Some(_) => return Err((errors::BAD_BATCH_COMMIT, None)),
        };
        Ok(Self { id, number, commit })
    }
}

impl Streams {
    /// Gives up batches whose next message has not come.
    pub(in crate::jetstream::home) fn abandon_batches(&mut self, context: &mut Context<'_>, of: StreamId) {
        let Some(entry) = self.get_mut(of) else { return };
        let Some(account) = entry.account else { return };
        let now = context.now.tick();
        let timeout = context.server.options.batch.timeout;
        let is_late = |batch: &Batch| batch.active_at + timeout <= now;
        let late = entry.intake.batches.open.iter().filter(|(_, batch)| is_late(batch)).map(|(id, _)| id.clone());
        for id in late.collect::<Vec<_>>() {
            entry.intake.batches.remove(&id);
            advisories::batch_abandoned(context, account, &entry.config.name, &id, "timeout");
        }
        entry.intake.fast_batches.retain(|_, batch| batch.active_at + super::fast::TIMEOUT_NS > now);
    }
}

impl Writer<'_> {
    /// Takes a message of a batch.
    pub(super) fn take_part(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        publish: &Publish<'_>,
        said: &PublishHeaders<'_>,
    ) -> Result<(), Undecided> {
        let entry = self.streams.get_mut(of).expect("the message has found its stream");
        let refused = if entry.config.sealed {
            Some(errors::SEALED)
        } else if entry.is_too_large(publish) {
            // Such a message does not count: its batch goes on.
            Some(errors::MESSAGE_TOO_LARGE)
        } else {
            (!entry.config.allow_atomic).then_some(errors::BATCHES_DISABLED)
        };
        if let Some(error) = refused {
            self.refuse_publish(context, of, publish, Pending::NONE, &error);
            return Ok(());
        }
        self.publishing.batching.insert(of);
        let outcome = Part::read(said, publish.headers).and_then(|part| entry.add_part(context, publish, part));
        let (id, messages, is_with_this) = match outcome {
            Ok(None) => {
                if !entry.config.no_ack {
                    self.agenda.answers.push_ack(context, of, Pending::NONE, publish.account, publish.reply, b"");
                }
                let due = context.now.tick() + context.server.options.batch.timeout;
                self.agenda.timers.insert((due, Timer::Batches(of)));
                return Ok(());
            }
            Ok(Some(complete)) => complete,
            Err((error, reason)) => {
                let id = said.batch_id.unwrap_or_default();
                // Without a number it does not count either.
                if error.err_code != errors::BATCH_WITHOUT_SEQUENCE.err_code {
                    entry.intake.batches.remove(id);
                }
                if let Some(reason) = reason {
                    let name = entry.config.name.clone();
                    advisories::batch_abandoned(context, publish.account, &name, id, reason);
                }
                self.refuse_publish(context, of, publish, Pending::NONE, &error);
                return Ok(());
            }
        };
        match self.store_batch(context, of, &messages) {
            Ok(Admitted { seq, after, .. }) => {
                let id = serde_json::to_string(&String::from_utf8_lossy(id)).expect("a string always serialises");
                let more = format!(",\"batch\":{id},\"count\":{}", messages.len());
                self.acknowledge(context, of, publish, seq, after, more.as_bytes());
                Ok(())
            }
            Err(Objection::Answered) => Ok(()),
            Err(Objection::Refused(error, after)) => {
                self.refuse_publish(context, of, publish, after, &error);
                Ok(())
            }
            Err(Objection::Later) => {
                // The last message will be looked at again.
                let entry = self.streams.get_mut(of).expect("the message has found its stream");
                let mut messages = messages;
                if is_with_this {
                    messages.pop();
                }
                let bytes = messages.iter().map(WaitingPublish::bytes).sum();
                if let Some(place) = context.server.accounts.open_batch(usize::MAX) {
                    entry
                        .intake
                        .batches
                        .insert(id, Batch { messages, bytes, active_at: context.now.tick(), _place: place });
                }
                Err(Undecided)
            }
        }
    }
}

impl StreamEntry {
    /// Adds a message to its batch, and returns that if it is complete.
    fn add_part<'a>(
        &mut self,
        context: &Context<'_>,
        publish: &Publish<'_>,
        part: Part<'a>,
    ) -> Result<Option<Complete<'a>>, Abandoned> {
        let limits = &context.server.options.batch;
        let block = headers::without_field(publish.headers, REQUIRED_LEVEL);
        let publish = &Publish { headers: &block, ..*publish };
        let known = self.intake.batches.remove(part.id);
        let incomplete = (errors::BATCH_INCOMPLETE, Some("incomplete"));
        let mut batch = match known {
            Some(batch) if part.number == batch.messages.len() as u64 + 1 => batch,
            Some(_) => return Err(incomplete),
            None if part.number != 1 => return Err((errors::BATCH_INCOMPLETE, None)),
            None if part.commit == Commit::WithoutThis => return Err(incomplete),
            None if self.intake.batches.open.len() >= limits.max_per_stream => {
                return Err((errors::TOO_MANY_BATCHES, None));
            }
            None => {
                let place = context.server.accounts.open_batch(limits.max_of_server);
                let place = place.ok_or((errors::TOO_MANY_BATCHES, None))?;
                Batch { messages: Vec::new(), bytes: 0, active_at: context.now.tick(), _place: place }
            }
        };
        if part.commit == Commit::WithoutThis {
            if let Some(last) = batch.messages.last_mut() {
                *last = last.with_headers(&headers::with_field(last.publish().headers, "Nats-Batch-Commit", "1"));
            }
            return Ok(Some((part.id, batch.messages, false)));
        }
        if part.number > limits.max_messages as u64 {
            return Err((ApiError::batch_too_large(limits.max_messages), Some("large")));
        }
        let message = WaitingPublish::new(publish);
        // The last message frees what its batch holds.
        let has_room = part.commit == Commit::WithThis || context.server.budget.has_room_for_batches();
        if !has_room || self.intake.batches.bytes + batch.bytes + message.bytes() > BYTES_MAX {
            return Err((errors::TOO_MANY_BATCHES, Some("large")));
        }
        batch.bytes += message.bytes();
        batch.messages.push(message);
        if part.commit == Commit::WithThis {
            return Ok(Some((part.id, batch.messages, true)));
        }
        batch.active_at = context.now.tick();
        self.intake.batches.insert(part.id, batch);
        Ok(None)
    }
}
