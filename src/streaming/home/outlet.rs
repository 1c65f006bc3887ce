//! From the engines to clients: deliveries.

use foldhash::fast::RandomState;
use hashbrown::HashMap;

use super::members::MemberTable;
use super::{Group, Traffic};
use crate::shard::service::Outbox;
use crate::storage::consumer::{Delivery, MemberId, Target};
use crate::storage::log::Message;
use crate::storage::store::ConsumerKey;
use crate::streaming::protocol::wire::MsgProto;

/// Takes what a store gives out.
pub(crate) struct Outlet<'a> {
    pub(super) groups: &'a HashMap<ConsumerKey, Group, RandomState>,
    pub(super) members: &'a MemberTable,
    pub(super) traffic: &'a mut Traffic,
}

impl Outlet<'_> {
    /// Writes a line about a delivery.
    #[cold]
    fn trace(&self, consumer: ConsumerKey, to: MemberId, channel: &str, seq: u64, delivery: &Delivery) {
        let members = self.groups.get(&consumer).into_iter().flat_map(|group| &group.members);
        let mut members = members.filter_map(|number| self.members.by_number.get(number));
        let Some(member) = members.find(|member| member.joined == Some(to)) else { return };
        let action = if delivery.deliveries > 1 { "Redelivering" } else { "Delivering" };
        let (client, subid) = (&member.record.client_id, member.record.number);
        tracing::trace!("STREAM: [Client:{client}] {action} msg to subid={subid}, subject={channel}, seq={seq}");
    }

    /// Sends a message to a subscriber.
    pub(crate) fn deliver(
        &mut self,
        out: &mut Outbox,
        consumer: ConsumerKey,
        to: Target,
        message: &Message<'_>,
        delivery: &Delivery,
    ) {
        let Target::Member(member) = to else { return };
        let Some(recipient) = self.members.recipients.get(&(consumer, member)) else { return };
        if tracing::event_enabled!(tracing::Level::TRACE) {
            self.trace(consumer, member, &recipient.channel, message.seq, delivery);
        }
        let message = MsgProto {
            sequence: message.seq,
            channel: recipient.channel.as_bytes(),
            reply: message.reply,
            data: message.payload,
            timestamp: message.time,
            redeliveries: delivery.deliveries - 1,
            crc32: crc32fast::hash(message.payload),
        };
        self.traffic.out_msgs += 1;
        let bytes = message.encoded_bytes();
        self.traffic.out_bytes += bytes as u64;
        out.publish(&recipient.inbox, b"", bytes, |bytes| message.encode(bytes));
    }
}
