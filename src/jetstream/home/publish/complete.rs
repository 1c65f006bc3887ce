//! Stores an atomic batch that is complete, or finds the error that nats-server gives it.
//!
//! That is the first error of the first message that has one. Some errors are found here and others by the engine. So a
//! batch with a flaw still goes to the engine, cut off at that message, which loses its subject: the engine refuses it
//! in any case, and tells whether something comes before the flaw.

use super::append::{Origin, Rejection};
use super::counters::Counters;
use super::{Altered, Objection, Publish, WaitingPublish, Writer, checks_of, hash};
use crate::base::subject::{SubjectList, has_wildcard, tokens};
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::headers::{PublishHeaders, RollupHeader};
use crate::jetstream::api::limits::{COMPARISONS_MAX, spend_comparison};
use crate::jetstream::home::{Context, StreamEntry};
use crate::storage::log::StreamId;
use crate::storage::store::Messages;
use crate::storage::stream::{Admitted, Checks, Inbound, RefusalReason, Rollup};

/// Rollups with wildcards in one batch. Each may match every stored message, and all matches are collected first.
const WILDCARD_ROLLUPS_MAX: usize = 16;

/// What is wrong with a message, unless the engine finds that its id is known or that one of these checks fails.
struct Flaw<'a> {
    error: ApiError,
    id: Option<u128>,
    checks: Checks<'a>,
}

impl From<ApiError> for Flaw<'_> {
    fn from(error: ApiError) -> Self {
        Self { error, id: None, checks: Checks::default() }
    }
}

/// The messages of a batch that have passed their checks, and the subjects of all.
#[derive(Default)]
struct Checked<'a> {
    messages: Vec<Inbound<'a>>,
    subjects: SubjectList<'a>,
}

impl Checked<'_> {
    fn writes(&self, filter: &[u8]) -> bool {
        self.subjects.last_selected(filter, self.messages.len()).is_some()
    }
}

impl Writer<'_> {
    /// Stores the messages of a complete batch.
    pub(super) fn store_batch(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        messages: &[WaitingPublish],
    ) -> Result<Admitted, Objection> {
        let entry = &self.streams[of];
        let (mut altered, mut counted, mut flaw) = (Vec::with_capacity(messages.len()), Counters::default(), None);
        for message in messages {
            match entry.alter_part(context, of, &message.publish(), &mut counted) {
                Ok(changed) => altered.push(changed),
                Err(Objection::Refused(error, _)) => {
                    flaw = Some(Flaw::from(error));
                    break;
                }
                Err(other) => return Err(other),
            }
        }
        let (mut inbound, mut steps) = (Checked::default(), COMPARISONS_MAX);
        let publishes =
            messages.iter().zip(&altered).map(|(message, altered)| Altered::apply(message.publish(), altered));
        publishes.clone().for_each(|publish| inbound.subjects.push(publish.subject));
        for publish in publishes {
            match entry.inbound_part(context, of, &publish, &inbound, &mut steps) {
                Ok(message) => inbound.messages.push(message),
                Err(earlier) => {
                    flaw = Some(*earlier);
                    break;
                }
            }
        }
        let admitted = self.append_batch(context, of, inbound.messages, flaw)?;
        let first = admitted.seq + 1 - messages.len() as u64;
        for ((seq, message), altered) in (first..).zip(messages).zip(altered) {
            let counter = altered.and_then(|altered| altered.counter);
            self.streams.note_counter(context, of, message.publish().subject, seq, counter);
        }
        Ok(admitted)
    }

    /// Stores `messages`, unless the message after them has a flaw.
    fn append_batch<'a>(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        mut messages: Vec<Inbound<'a>>,
        mut flaw: Option<Flaw<'a>>,
    ) -> Result<Admitted, Objection> {
        // Each round takes a check away, so there are three at most.
        loop {
            let sound = messages.len();
            messages.extend(flaw.as_ref().map(|flaw| Inbound {
                id: flaw.id,
                checks: flaw.checks,
                ..Inbound::default()
            }));
            let (index, why, after) = match self.append(context, of, Messages::Batch(&messages), Origin::Client) {
                Ok(admitted) => return Ok(admitted),
                Err(Rejection::Later) => return Err(Objection::Later),
                Err(Rejection::Quota(error)) => return Err(error.into()),
                Err(Rejection::Refused { index, why, after }) => (index, why, after),
            };
            let error = match (why, flaw) {
                (RefusalReason::BadSubject, Some(flaw)) if index == sound => flaw.error,
                (RefusalReason::DuplicateInBatch { .. }, _) => errors::DUPLICATE_IN_BATCH,
                _ => self.streams.refusal(context, of, why),
            };
            // The engine checks the subject's number, the stream's, and the id. In a batch the order is the reverse.
            let Inbound { id, checks, .. } = messages[index];
            let checks = match why {
                RefusalReason::LastSubjectSeq { .. } => Checks { last_subject_seq: None, ..checks },
                RefusalReason::LastSeq { .. } if checks.last_seq.is_some() => Checks::default(),
                _ => return Err(Objection::Refused(error, after)),
            };
            messages.truncate(index);
            flaw = Some(Flaw { error, id, checks });
        }
    }
}

impl StreamEntry {
    /// What is stored instead of a message of a batch. `counted` are the counters of the messages before it.
    fn alter_part(
        &self,
        context: &mut Context<'_>,
        of: StreamId,
        publish: &Publish<'_>,
        counted: &mut Counters,
    ) -> Result<Option<Altered>, Objection> {
        let said = PublishHeaders::parse(publish.headers);
        if said.expected_last_id.is_some() {
            return Err(ApiError::unsupported_in_batch("Nats-Expected-Last-Msg-Id").into());
        }
        if let Some(error) = self.early_error(publish, &said) {
            return Err(error.into());
        }
        let altered = self.alter(context, of, publish, &said, counted)?;
        if let Some(counter) = altered.as_ref().and_then(|altered| altered.counter.clone()) {
            counted.note_in_batch(publish.subject, counter);
        }
        Ok(altered)
    }

    /// A message of a batch as the engine takes it after those `before` it.
    fn inbound_part<'a>(
        &self,
        context: &mut Context<'_>,
        of: StreamId,
        publish: &Publish<'a>,
        before: &Checked<'_>,
        steps: &mut usize,
    ) -> Result<Inbound<'a>, Box<Flaw<'a>>> {
        let said = PublishHeaders::parse(publish.headers);
        let (id, checks) = (said.id.map(hash), checks_of(&said, publish.subject));
        let first = |error| Box::new(Flaw::from(error));
        let after_id = |error| Box::new(Flaw { error, id, checks: Checks::default() });
        let after_checks = |error| Box::new(Flaw { error, id, checks });

        let inbound = self.inbound(context, of, publish, &said);
        match (&inbound, said.ttl()) {
            (Err(error), _) if *error != errors::SEQUENCE_MISSING => return Err(first(error.clone())),
            (_, Err(_)) if !self.config.allow_msg_ttl => return Err(first(errors::TTL_DISABLED)),
            (_, Err(error)) => return Err(first(error)),
            (_, Ok(_)) => {}
        }
        let lacks_increment = self.config.allow_msg_counter && said.increment.is_none();
        if let Some(error) = said.source_error().or(lacks_increment.then_some(errors::COUNTER_MISSING)) {
            return Err(after_id(error));
        }
        check_expectations(before, &checks, context.draft(of).last_seq(), steps).map_err(after_id)?;
        let (message, objection) = inbound.map_err(after_checks)?;
        objection.map_or_else(|| check_rollup(before, &said, publish.subject), Err).map_err(after_checks)?;
        Ok(message)
    }
}

/// Nothing may be expected of what the batch itself changes. `last` is the stream's last number.
fn check_expectations(before: &Checked<'_>, checks: &Checks<'_>, last: u64, steps: &mut usize) -> Result<(), ApiError> {
    let so_far = last + before.messages.len() as u64;
    match checks.last_seq.filter(|_| !before.messages.is_empty()) {
        Some(expected) if expected == so_far => return Err(errors::WRONG_LAST_SEQUENCE),
        Some(_) => return Err(ApiError::wrong_last_sequence(so_far)),
        None => {}
    }
    let Some(expected) = checks.last_subject_seq else { return Ok(()) };
    if has_wildcard(expected.filter) {
        // The engine compares it with the later messages too. Each token counts as 32 more bytes.
        let mut candidates = before.subjects.candidates(expected.filter, usize::MAX);
        candidates
            .try_for_each(|(_, subject)| spend_comparison(steps, subject.len() + 32 * tokens(subject).count()))?;
    }
    if before.writes(expected.filter) { Err(errors::WRONG_LAST_SEQUENCE) } else { Ok(()) }
}

/// A rollup may not replace messages of its own batch.
fn check_rollup(before: &Checked<'_>, said: &PublishHeaders<'_>, subject: &[u8]) -> Result<(), ApiError> {
    let is_wide = |message: &&Inbound<'_>| message.rollup == Rollup::Subject && has_wildcard(message.subject);
    match said.rollup() {
        Ok(Some(RollupHeader::Subject))
            if has_wildcard(subject) && before.messages.iter().filter(is_wide).count() >= WILDCARD_ROLLUPS_MAX =>
        {
            let text = format!("too many rollups with wildcards in a batch, maximum allowed is {WILDCARD_ROLLUPS_MAX}");
            Err(ApiError::rollup(text))
        }
        Ok(Some(RollupHeader::Subject)) if before.writes(subject) => Err(ApiError::rollup("batch rollup sub invalid")),
        Ok(Some(RollupHeader::All)) if !before.messages.is_empty() => Err(ApiError::rollup("batch rollup all invalid")),
        _ => Ok(()),
    }
}
