//! The end of subscriptions, and clients that do not answer.

use std::sync::Arc;

use foldhash::fast::RandomState;
use hashbrown::HashMap;

use super::log_lines::{self, Begins, Text};
use super::{Home, HomeContext, Member, Quiet, Recipient, subscribe};
use crate::storage::consumer::{MemberId, Presence};
use crate::storage::log::Pending;
use crate::storage::store::{ConsumerKey, Store};
use crate::streaming::protocol::errors;
use crate::streaming::protocol::pb::UnsubscribeRequest;
use crate::streaming::records::MemberRecord;

/// The subscriptions that clients have now, and the ways to find them.
#[derive(Debug, Default)]
pub(super) struct MemberTable {
    pub(super) by_number: HashMap<u64, Member, RandomState>,
    pub(super) recipients: HashMap<(ConsumerKey, MemberId), Recipient, RandomState>,
    /// Numbers of the members of a client.
    pub(super) of_client: HashMap<Box<str>, Vec<u64>, RandomState>,
    /// Members by the subjects for acknowledgements that nats-streaming-server has told their clients.
    pub(super) foreign_acks: HashMap<Box<str>, u64, RandomState>,
}

impl MemberTable {
    pub(super) fn insert(&mut self, group: ConsumerKey, record: MemberRecord) {
        self.of_client.entry(record.client_id.as_str().into()).or_default().push(record.number);
        self.by_number.insert(record.number, Member { group, record: Box::new(record), joined: None });
    }

    /// Forgets a subscription, but for its place in its group.
    pub(super) fn remove(&mut self, number: u64) -> Option<Member> {
        let member = self.by_number.remove(&number)?;
        if let Some(numbers) = self.of_client.get_mut(&*member.record.client_id) {
            numbers.retain(|of| *of != number);
            if numbers.is_empty() {
                self.of_client.remove(&*member.record.client_id);
            }
        }
        if let Some(id) = member.joined {
            self.recipients.remove(&(member.group, id));
        }
        Some(member)
    }
}

impl Home {
    /// Ends a subscription; a durable one stays for later if `keeps_durable`.
    pub(in crate::streaming) fn unsubscribe(
        &mut self,
        context: &mut HomeContext<'_>,
        reply: &[u8],
        request: &UnsubscribeRequest,
        keeps_durable: bool,
    ) {
        match self.find(context, request) {
            Ok(number) => {
                let set = self.set_of(self.members.by_number[&number].group.stream);
                let pending = self.leave(context, number, keeps_durable);
                self.send_after(context, set, pending, reply, Vec::new());
            }
            Err(error) => {
                let action = if keeps_durable { "sub close" } else { "unsub" };
                let client = Text(request.client_id.as_bytes());
                let (what, which) = match error {
                    errors::UNKNOWN_CHANNEL => ("channel", &request.subject),
                    errors::INVALID_SUBSCRIPTION => ("inbox", &request.inbox),
                    _ => ("client", &request.client_id),
                };
                let which = Text(which.as_bytes());
                tracing::error!("STREAM: [Client:{client}] {action} request for unknown {what} {which}");
                subscribe::refuse(context.out, reply, error);
            }
        }
    }

    /// The subscription of a client that has this inbox, the one for acknowledgements or that for messages.
    fn find(&self, context: &HomeContext<'_>, request: &UnsubscribeRequest) -> Result<u64, &'static str> {
        let Some(channel) = self.names.exact.get(request.subject.as_bytes()) else {
            return Err(errors::UNKNOWN_CHANNEL);
        };
        let number = self.acked_number(&request.inbox);
        let is_here = |number: &u64| {
            let member = self.members.by_number.get(number);
            member.is_some_and(|member| self.groups.get(&member.group).is_some_and(|group| group.channel == *channel))
        };
        let of_client = self.members.of_client.get(&*request.client_id).into_iter().flatten().copied();
        let with_inbox = |number: &u64| {
            is_here(number)
                && self.members.by_number.get(number).is_some_and(|member| member.record.inbox == request.inbox)
        };
        // The client's own come first; only to tell errors apart it is asked whether somebody else has it.
        let found = number.filter(is_here).or_else(|| of_client.into_iter().find(with_inbox));
        let found = found.or_else(|| self.members.by_number.keys().copied().find(with_inbox));
        let Some(number) = found else { return Err(errors::INVALID_SUBSCRIPTION) };
        let is_own =
            self.members.by_number.get(&number).is_some_and(|member| member.record.client_id == request.client_id);
        if is_own && context.registry.is_known(&request.client_id) { Ok(number) } else { Err(errors::UNKNOWN_CLIENT) }
    }

    /// A subscription ends. The answer to whoever wants that waits for the result.
    pub(super) fn leave(&mut self, context: &mut HomeContext<'_>, number: u64, keeps_durable: bool) -> Pending {
        let Some(member) = self.members.remove(number) else { return Pending::NONE };
        let key = member.group;
        if let Some(id) = member.joined {
            context.store.with_consumer(key, |consumer| consumer.leave(context.now.tick(), id));
        }
        let Some(group) = self.groups.get_mut(&key) else { return Pending::NONE };
        group.members.retain(|of| *of != number);
        let (channel, is_last) = (group.channel, group.members.is_empty());
        let stays = is_last && keeps_durable && group.what.is_durable();
        let change = match (stays, is_last) {
            (true, _) => "Suspended",
            (false, true) => "Removed",
            (false, false) => "Removed member from",
        };
        log_lines::subscription(change, &self.channels[channel].name, &group.what, &member.record, &Begins(None));
        let what = (is_last && !stays).then(|| Arc::clone(&group.what));
        self.channels[channel].online -= 1;
        self.channels[channel].offline += u64::from(stays);
        let mut pending = if stays {
            let record = MemberRecord { offline: true, ..*member.record };
            group.members = Vec::new();
            group.offline = Some(Box::new(record.clone()));
            self.put_member(context, key, &record)
        } else {
            self.unset_member(context, key, number)
        };
        if let Some(what) = what {
            self.remove_group(key);
            self.channels[channel].named.remove(&what);
            let deleted = context.store.delete_consumer(context.now, key, &mut Quiet);
            pending = pending.max(deleted.unwrap_or(Pending::NONE));
        }
        self.watch(channel, context.now.tick());
        pending
    }

    /// A client is known no longer: its subscriptions end, and durable ones wait for it.
    pub(in crate::streaming) fn client_gone(&mut self, context: &mut HomeContext<'_>, id: &str) {
        for number in self.members.of_client.remove(id).unwrap_or_default() {
            self.leave(context, number, true);
        }
    }

    /// The clients that have subscriptions here.
    pub(in crate::streaming) fn subscribers(&self) -> impl Iterator<Item = &str> {
        self.members.of_client.keys().map(|id| &**id)
    }

    /// Says what the subscriptions of a client can take.
    pub(in crate::streaming) fn set_presence(&self, store: &mut Store, id: &str, presence: Presence) {
        for number in self.members.of_client.get(id).into_iter().flatten() {
            let Some(member) = self.members.by_number.get(number) else { continue };
            if let Some(joined) = member.joined {
                store.with_consumer(member.group, |consumer| consumer.set_presence(joined, presence));
            }
        }
    }
}
