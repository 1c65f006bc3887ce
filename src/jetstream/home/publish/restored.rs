//! Messages of a stream that comes from a snapshot: they keep their numbers and times.

use super::{Publish, hash};
use crate::auth::AccountNo;
use crate::clock::Time;
use crate::jetstream::api::headers::PublishHeaders;
use crate::jetstream::home::{Context, Home};
use crate::log::Incarnation;
use crate::shard::service::Source;
use crate::stream::{Inbound, Numbering, Refused, Stamp};

impl<'a> Publish<'a> {
    /// A message that was published once.
    pub(in crate::jetstream::home) fn stored(
        account: AccountNo,
        subject: &'a [u8],
        headers: &'a [u8],
        payload: &'a [u8],
    ) -> Self {
        let source = Source::of_service(0);
        Self { account, source, subject, reply: b"", headers, payload }
    }
}

impl Home {
    /// Stores such a message.
    pub(in crate::jetstream::home) fn store_restored(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        publish: &Publish<'_>,
        (seq, time): (u64, Time),
    ) -> Result<(), Refused> {
        let Some(entry) = self.streams.get(&of) else { return Ok(()) };
        let has_schedules = entry.config.allow_msg_schedules;
        let Publish { subject, headers, payload, .. } = *publish;
        let said = PublishHeaders::parse(headers);
        let ttl = said.ttl().ok().flatten().filter(|_| entry.config.allow_msg_ttl);
        let expires = ttl.map(|ttl| ttl.after(time));
        let id = said.id.map(hash);
        let numbering = Numbering::Restored(Stamp { seq, time });
        let message = Inbound { subject, headers, payload, expires, id, numbering, ..Inbound::default() };
        context.store.publish(context.now, of, &message)?;
        if has_schedules {
            self.plan_again(context, of, publish, &said);
        }
        Ok(())
    }
}
