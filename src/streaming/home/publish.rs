//! Publishes and acknowledgements.

use super::log_lines::Text;
use super::{Home, HomeContext, NoChannel, NotLed};
use crate::base::clock::Clock;
use crate::shard::service::{Offer, Outbox, Source};
use crate::storage::consumer::Consumer;
use crate::storage::store::Store;
use crate::storage::stream::{Inbound, RefusalReason};
use crate::streaming::protocol::errors;
use crate::streaming::protocol::wire;
use crate::streaming::protocol::wire::{Ack, PubMsg};

/// Answers a publish, if it wants an answer.
pub(in crate::streaming) fn acknowledge(out: &mut Outbox, reply: &[u8], guid: &[u8], error: &[u8]) {
    if error.is_empty() {
        tracing::trace!("STREAM: Acking Publisher guid={}", Text(guid));
    }
    if !reply.is_empty() {
        out.publish(reply, b"", wire::pub_ack_bytes(guid, error), |bytes| wire::put_pub_ack(bytes, guid, error));
    }
}

/// Refuses a publish that makes no sense.
fn refuse(out: &mut Outbox, reply: &[u8], message: &PubMsg<'_>) {
    let PubMsg { client_id, guid, channel, .. } = *message;
    let [id, shown, subject] = [client_id, guid, channel].map(Text);
    tracing::error!(
        "STREAM: Received invalid client publish message clientID:{id:?} guid:{shown:?} subject:{subject:?}"
    );
    acknowledge(out, reply, guid, errors::INVALID_PUBLISH.as_bytes());
}

impl Home {
    /// Stores a message, and answers when it is flushed.
    pub(in crate::streaming) fn publish(
        &mut self,
        context: &mut HomeContext<'_>,
        source: Source,
        reply: &[u8],
        message: &PubMsg<'_>,
    ) -> Result<(), NotLed> {
        let guid = message.guid;
        if guid.is_empty() || !context.registry.may_publish(message.client_id, message.conn_id) {
            refuse(context.out, reply, message);
            return Ok(());
        }
        let [client, name] = [message.client_id, message.channel].map(Text);
        tracing::trace!("STREAM: [Client:{client}] Received message from publisher subj={name} guid={}", Text(guid));
        match self.channel_of(context, message.channel) {
            Ok(channel) => self.store(context, (channel, source), reply, message),
            Err(NoChannel::NotLed) => return Err(NotLed),
            Err(NoChannel::BadName) => refuse(context.out, reply, message),
            Err(NoChannel::Refused(text)) => {
                let id = &context.options.cluster_id;
                let subject = format!("_STAN.pub.{id}.{name}");
                tracing::error!("STREAM: [Client:{client}] Error processing message for subject {subject:?}: {text}");
                acknowledge(context.out, reply, guid, text.as_bytes());
            }
        }
        Ok(())
    }

    #[inline]
    fn store(
        &mut self,
        context: &mut HomeContext<'_>,
        (index, source): (usize, Source),
        reply: &[u8],
        message: &PubMsg<'_>,
    ) {
        let (channel, guid) = (&mut self.channels[index], message.guid);
        let inbound =
            Inbound { subject: &channel.subject, reply: message.reply, payload: message.data, ..Inbound::default() };
        let (stream, fullness) = (channel.stream, channel.fullness);
        let has_room = if self.is_memory {
            context.budget.has_room_for_streams()
                || context.store.ring_bytes(stream).is_some_and(|max| context.budget.has_room_for_ring(max))
                || context.store.streams.frees_as_much(stream, &inbound)
        } else {
            let bytes = message.data.len();
            let crowded = self.replicated.as_mut().filter(|_| !context.store.has_room_in(stream));
            let is_crowded = crowded.map(|replicated| replicated.crowded.insert(stream)).is_some();
            context.store.has_room() && !is_crowded
                || self.backpressure.admits(context.store, context.budget, Offer::new(source, bytes), context.out)
        };
        if !has_room {
            return acknowledge(context.out, reply, guid, errors::NO_MEMORY.as_bytes());
        }
        channel.active_at = context.now.tick();
        let published = context.store.publish(context.now, stream, &inbound);
        if published.as_ref().is_ok_and(|admitted| fullness.is_due(admitted.seq)) {
            self.look_whether_full(context.store, index, stream);
        }
        match published {
            Ok(admitted) if reply.is_empty() || admitted.after.is_none() => {
                acknowledge(context.out, reply, guid, b"");
            }
            Ok(admitted) => self.acks.push(stream, admitted.after, reply.len() as u32, [reply, guid]),
            Err(refused) => {
                let text = match refused.why {
                    RefusalReason::Full => errors::NO_SPACE,
                    RefusalReason::TimeUncertain => errors::CLOCKS_DISAGREE,
                    _ => errors::INVALID_PUBLISH,
                };
                acknowledge(context.out, reply, guid, text.as_bytes());
            }
        }
    }

    /// Takes an acknowledgement that came on this subject. What makes no sense is passed over.
    pub(in crate::streaming) fn acknowledged(&self, store: &mut Store, now: &Clock, subject: &[u8], payload: &[u8]) {
        let number = std::str::from_utf8(subject).ok().and_then(|subject| self.acked_number(subject));
        let Some(member) = number.and_then(|number| self.members.by_number.get(&number)) else { return };
        let Some(ack) = Ack::decode(payload) else { return };
        let key = member.group;
        let channel = self.groups.get(&key).map(|group| &self.channels[group.channel].name);
        if channel.is_some_and(|channel| channel.as_bytes() == ack.channel) {
            let (client, subject, seq) = (&member.record.client_id, Text(ack.channel), ack.sequence);
            let subid = member.record.number;
            tracing::trace!("STREAM: [Client:{client}] Processing ack for subid={subid}, subject={subject}, seq={seq}");
            store.with_consumer(key, |consumer: &mut Consumer| consumer.ack(now.tick(), ack.sequence));
        }
    }
}
