//! Streams that take dead letters. Those come from [the leaders of consumers](super::consumers::dead_letters).

use std::borrow::Cow;

use super::table::Streams;
use super::{Context, Home};
use crate::auth::AccountNo;
use crate::jetstream::Server;
use crate::jetstream::api::config::queues::SHOWN_PREFIX;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::shard::service::{ServiceMessage, Subscription};
use crate::storage::log::StreamId;
use crate::wire::dead_letters as wire;

impl Streams {
    /// One for dead letters of an account, or for the answers to them.
    pub(super) fn dead_letter_subscription(
        &self,
        context: &Context<'_>,
        of: StreamId,
        account: AccountNo,
        pattern: Vec<u8>,
    ) -> Subscription {
        let account = context.server.system_account.unwrap_or(account);
        Subscription { account, pattern, tag: self.copies_tag(of), of_own_shard: false }
    }

    /// Listens for dead letters if a stream is served and takes them, and otherwise ceases to.
    pub(super) fn listen_for_dead_letters(&mut self, context: &mut Context<'_>, of: StreamId) {
        let server = context.server;
        let takes = self.get(of).filter(|entry| {
            !server.options.is_importing && entry.config.takes_dead_letters(&server.policies, &entry.account_name)
        });
        let wanted = takes.and_then(|entry| {
            let pattern = wire::target_subject(&entry.account_name, &entry.config.name);
            Some(self.dead_letter_subscription(context, of, entry.account?, pattern))
        });
        match wanted {
            Some(_) if self.dead_letter_targets.contains_key(&of) => {}
            Some(subscription) => {
                context.out.subscribe(&subscription);
                self.dead_letter_targets.insert(of, subscription);
            }
            None => {
                if let Some(Subscription { account, tag, pattern, .. }) = self.dead_letter_targets.remove(&of) {
                    context.out.unsubscribe(account, tag, &pattern);
                }
            }
        }
    }

    pub(super) fn warn_of_queue_settings(&self, server: &Server, of: StreamId) {
        let (account, config) = (&self[of].account_name, &self[of].config);
        if let Some(fault) = config.queue_warning(&server.policies, account).filter(|_| self[of].account.is_some()) {
            tracing::warn!("JetStream stream '{account} > {}' has a setting without effect: {fault}", config.name);
        }
    }

    /// A configuration of a stream with what is in force.
    pub(super) fn with_queue_settings<'a>(&self, of: StreamId, config: &'a StreamConfig) -> Cow<'a, StreamConfig> {
        let mut config = Cow::Borrowed(config);
        if self.dead_letter_targets.contains_key(&of) {
            config.to_mut().metadata.insert(format!("{SHOWN_PREFIX}dead_letters"), "true".to_owned());
        }
        config
    }
}

impl Home {
    /// Takes a dead letter for a stream, or the answer to one of its consumers.
    pub(super) fn dead_letter_mail(&mut self, context: &mut Context<'_>, of: StreamId, mail: &ServiceMessage<'_>) {
        if let Some(answered) = wire::read_answer_subject(mail.subject) {
            return self.consumers.dead_letter_answered(
                context,
                &self.streams,
                &mut self.agenda.timers,
                answered,
                mail,
            );
        }
        // Users can direct replies and deliveries to any subject. One that comes during a handover is sent again.
        // Without a system account, so could the clients of a nats-server behind a route.
        let is_of_leat = mail.source.purpose_in_cluster().is_some() || context.server.system_account.is_some();
        let is_taken = mail.source.may_request()
            && is_of_leat
            && self.streams.dead_letter_targets.get(&of).is_some_and(|it| it.pattern == mail.subject)
            && !self.streams[of].intake.has_yielded;
        if let Some(subject) = wire::original_subject(mail.headers).filter(|_| is_taken) {
            self.publish(context, of, &ServiceMessage { subject, ..*mail });
        }
    }
}
