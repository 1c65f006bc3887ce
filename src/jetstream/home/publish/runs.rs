//! Publishes that have come for one stream in a row.
//!
//! Back-pressure, quotas and disk space are looked at once for such a run, it is one entry of the stream, and its acknowledgements
//! wait as one. Senders, subjects, ids and the application's headers may change within it. The outcome is that of publishing one by
//! one, which is what becomes of every message that asks for more, is a duplicate, or might be refused.

use super::{Context, Home, RetentionPolicy, StreamEntry, hash};
use crate::base::work::WorkMeter;
use crate::jetstream::api::headers::BEGIN;
use crate::jetstream::home::answers::AckRun;
use crate::shard::routing::crossing::fast_batch_reply;
use crate::shard::service::ServiceMessage;
use crate::storage::log::{Message, StreamId};
use crate::storage::store::{RUN_BODY_BYTES_MAX, RUN_MESSAGES_MAX};
use crate::wire::headers::header_fields;

impl Home {
    /// As [`Home::publish`] for each.
    pub(in crate::jetstream) fn publish_all(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        mut mails: &[ServiceMessage<'_>],
    ) {
        let mut run = Vec::with_capacity(mails.len().min(RUN_MESSAGES_MAX));
        while mails.len() > 1
            && let Some(entry) = self.streams.get(of).filter(|entry| entry.takes_runs())
            && (context.store.has_room() || entry.charge.is_memory())
            && context.store.has_room_in(of)
            && !context.store.throttles_publishers(context.now, of)
            && !self.backlogs.budget.is_spent()
        {
            entry.gather_run(context, of, mails, &mut run);
            let stored = if run.len() > 1 { self.store_run(context, of, mails, &mut run) } else { 0 };
            let (gathered, rest) = mails.split_at(run.len().max(1));
            gathered[stored..].iter().for_each(|mail| self.publish(context, of, mail));
            mails = rest;
        }
        mails.iter().for_each(|mail| self.publish(context, of, mail));
    }

    /// Returns how many it has stored.
    fn store_run(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        mails: &[ServiceMessage<'_>],
        run: &mut [Message<'_>],
    ) -> usize {
        let meter = WorkMeter::start();
        let stored = self.writer().append_run(context, of, run);
        self.backlogs.budget.charge(of, meter);
        let Some((count, after)) = stored else { return 0 };
        let (entry, replies) = (&self.streams[of], mails[..count].iter().map(|mail| mail.reply));
        if !entry.config.no_ack && replies.clone().any(|reply| !reply.is_empty()) {
            let text = &mut self.publishing.scratch;
            let acks = AckRun::write(mails[0].account, run[0].seq, &entry.ack_head, replies, text);
            self.agenda.answers.push_acks(context, of, after, acks, text);
        }
        count
    }
}

impl StreamEntry {
    /// Whether it stores messages as they come, with nothing to follow.
    fn takes_runs(&self) -> bool {
        let config = &self.config;
        self.intake.backlog.is_empty()
            && self.mappings.is_none()
            && self.republisher.is_none()
            && !config.is_session_store()
            && !(config.sealed || config.allow_msg_counter || config.allow_msg_schedules || self.is_channel)
    }

    /// Replaces `run` with the one that `mails` begin with.
    fn gather_run<'a>(
        &self,
        context: &Context<'_>,
        of: StreamId,
        mails: &[ServiceMessage<'a>],
        run: &mut Vec<Message<'a>>,
    ) {
        let (needs_interest, mut bytes) = (self.config.retention == RetentionPolicy::Interest, 0);
        run.clear();
        for mail in mails.iter().take(RUN_MESSAGES_MAX) {
            let ServiceMessage { subject, reply, headers, payload, .. } = *mail;
            let mut message = Message { subject, headers, payload, ..Message::default() };
            bytes += message.body_bytes();
            if bytes > RUN_BODY_BYTES_MAX
                || self.is_too_large(&mail.into())
                || fast_batch_reply(reply, headers).is_some()
                || !headers.is_empty() && !self.read_plain_headers(headers, &mut message.id)
                || needs_interest && context.store.is_unwanted(of, subject)
            {
                return;
            }
            run.push(message);
        }
    }

    /// Finds the id of a message. Returns `false` if its headers may ask for anything else.
    fn read_plain_headers(&self, headers: &[u8], id: &mut Option<u128>) -> bool {
        headers.starts_with(BEGIN)
            && header_fields(headers).all(|(name, value)| {
                if name == b"Nats-Msg-Id" {
                    return !value.is_empty() && id.replace(hash(value)).is_none();
                }
                !name.starts_with(b"Nats-") || name == b"Nats-Expected-Stream" && value == self.config.name.as_bytes()
            })
    }
}
