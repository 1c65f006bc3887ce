//! Subscriptions: what a request asks for, and where a new one begins.

use std::sync::Arc;

use prost::Message as _;

use super::log_lines::{self, Begins};
use super::newcomers::Newcomer;
use super::replicated::random_number;
use super::{Channel, Group, Home, HomeContext, NoChannel, NotLed, PendingAnswer, Recipient, respond};
use crate::base::clock::{Clock, Time};
use crate::base::compact::First as _;
use crate::shard::service::Outbox;
use crate::storage::consumer::{self, OnReturn, Origin, RedeliveryOrder, RestartDeadline, Sharing, Terms};
use crate::storage::log::{Pending, SpaceClass, StreamId};
use crate::storage::store::{Bisection, ConsumerKey, Store};
use crate::streaming::protocol::errors;
use crate::streaming::protocol::pb::{StartPosition, SubscriptionRequest, SubscriptionResponse};
use crate::streaming::records::{GroupRecord, MemberRecord};

/// Messages that are due together so nearly are redelivered together, as by the reference.
const TIMER_SLACK_NS: i64 = 15_000_000;
/// After this time the messages of a member that has left go to the others, as by the reference.
const HANDOVER_NS: i64 = 100_000_000;
const SECOND_NS: i64 = 1_000_000_000;

/// A new subscription whose first message is being looked for.
#[derive(Debug)]
pub(super) struct StartSearch {
    channel: usize,
    stream: StreamId,
    what: GroupRecord,
    request: SubscriptionRequest,
    reply: Box<[u8]>,
    /// The first message not older than this.
    time: Time,
    bisection: Bisection,
}

impl StartSearch {
    pub(super) fn is_for(&self, channel: usize) -> bool {
        self.channel == channel
    }
}

pub(in crate::streaming) fn refuse(out: &mut Outbox, reply: &[u8], error: &str) {
    let response = SubscriptionResponse { error: error.to_owned(), ..SubscriptionResponse::default() };
    respond(out, reply, &response.encode_to_vec());
}

/// Logs why a subscription is refused.
fn refused(request: &SubscriptionRequest, error: String) -> Result<(), String> {
    tracing::error!("STREAM: Unable to create subscription on {:?}: {error}", request.subject);
    Err(error)
}

/// What does not depend on what there is. The error is the reference's text.
pub(in crate::streaming) fn check(request: &SubscriptionRequest) -> Result<(), &'static str> {
    if request.client_id.is_empty() {
        return Err(errors::CLIENT_MISSING);
    }
    if request.ack_wait_in_secs <= 0 {
        return Err(errors::INVALID_ACK_WAIT);
    }
    if request.max_in_flight <= 0 {
        return Err(errors::INVALID_MAX_IN_FLIGHT);
    }
    if StartPosition::try_from(request.start_position).is_err() {
        return Err(errors::INVALID_START);
    }
    if !crate::base::subject::channel::channel_name_is_valid(&request.subject) {
        return Err(errors::INVALID_SUBJECT);
    }
    Ok(())
}

impl Home {
    /// Subscribes a client.
    pub(in crate::streaming) fn subscribe(
        &mut self,
        context: &mut HomeContext<'_>,
        reply: &[u8],
        request: SubscriptionRequest,
    ) -> Result<(), NotLed> {
        let outcome = match check(&request) {
            Err(error) => {
                log_lines::bad_request(&request, error, &context.options.cluster_id);
                Err(error.to_owned())
            }
            Ok(()) if !context.registry.is_known(&request.client_id) => Err(errors::UNKNOWN_CLIENT.to_owned()),
            Ok(()) => match self.channel_of(context, request.subject.as_bytes()) {
                Ok(channel) => self.try_subscribe(context, channel, reply, request),
                Err(NoChannel::NotLed) => return Err(NotLed),
                Err(NoChannel::BadName) => refused(&request, errors::INVALID_SUBJECT.to_owned()),
                Err(NoChannel::Refused(text)) => refused(&request, text),
            },
        };
        if let Err(error) = outcome {
            refuse(context.out, reply, &error);
        }
        Ok(())
    }

    fn try_subscribe(
        &mut self,
        context: &mut HomeContext<'_>,
        channel: usize,
        reply: &[u8],
        request: SubscriptionRequest,
    ) -> Result<(), String> {
        let is_queue = !request.q_group.is_empty();
        if is_queue && request.durable_name.contains(':') {
            return refused(&request, errors::INVALID_DURABLE_QUEUE.to_owned());
        }
        let is_own_durable = !is_queue && !request.durable_name.is_empty();
        let what = GroupRecord {
            client_id: if is_own_durable { request.client_id.clone() } else { String::new() },
            durable: request.durable_name.clone(),
            queue: request.q_group.clone(),
        };
        let is_searched = self.searches.iter().any(|search| search.is_for(channel) && search.what == what);
        let known = self.channels[channel].named.get(&what);
        if is_own_durable && (is_searched || known.is_some_and(|key| !self.groups[&key].members.is_empty())) {
            let old = known.and_then(|key| self.groups[&key].members.first().copied());
            match old.filter(|_| context.options.replace_durable) {
                Some(number) => drop(self.leave(context, number, true)),
                None => return refused(&request, errors::DUPLICATE_DURABLE.to_owned()),
            }
        }
        let resumes = known.is_some_and(|key| self.groups[&key].offline.is_some());
        let Channel { limits, online, offline, stream, .. } = &*self.channels[channel];
        let waiting = self.searches.iter().filter(|search| search.is_for(channel)).count() as u64;
        if !resumes && limits.max_subs > 0 && online + offline + waiting >= limits.max_subs {
            return refused(&request, errors::TOO_MANY_SUBSCRIPTIONS.to_owned());
        }
        let has_room = if resumes {
            context.store.log().has_space_for(SpaceClass::SmallRecords)
        } else {
            context.store.has_room_to_grow()
        };
        if !has_room && !self.is_memory {
            return refused(&request, errors::NO_SPACE.to_owned());
        }
        if known.is_none() && !context.budget.has_room_for_consumers() {
            return refused(&request, errors::NO_MEMORY.to_owned());
        }
        let stream = *stream;
        if let Some(key) = known {
            self.add_member(context, key, &request, reply, Pending::NONE, None);
            return Ok(());
        }
        match start_of(context.store, stream, &request, context.now) {
            Start::At(origin) => self.create_group(context, channel, what, &request, reply, origin),
            Start::Since(time) => {
                let (reply, bisection) = (reply.into(), Bisection::default());
                self.searches.push(StartSearch { channel, stream, what, request, reply, time, bisection });
                self.search_on(context);
            }
        }
        Ok(())
    }

    /// Goes on with what has been waiting for reads.
    pub(super) fn search_on(&mut self, context: &mut HomeContext<'_>) {
        for mut search in std::mem::take(&mut self.searches) {
            match context.store.reader().first_since(search.stream, search.time, &mut search.bisection) {
                Some(origin) => {
                    let StartSearch { channel, what, request, reply, .. } = search;
                    // Members of a group that came meanwhile have made it.
                    match self.channels.get(channel).and_then(|channel| channel.named.get(&what)) {
                        _ if !context.registry.is_known(&request.client_id) => {
                            refuse(context.out, &reply, errors::UNKNOWN_CLIENT);
                        }
                        Some(key) => self.add_member(context, key, &request, &reply, Pending::NONE, None),
                        None => self.create_group(context, channel, what, &request, &reply, origin),
                    }
                }
                None => self.searches.push(search),
            }
        }
    }

    fn create_group(
        &mut self,
        context: &mut HomeContext<'_>,
        channel: usize,
        what: GroupRecord,
        request: &SubscriptionRequest,
        reply: &[u8],
        origin: u64,
    ) {
        let Some(stream) = self.channels.get(channel).map(|channel| channel.stream) else {
            return refuse(context.out, reply, errors::UNKNOWN_CHANNEL);
        };
        let config = group_config(&what, request.ack_wait_in_secs.unsigned_abs(), self.is_memory);
        let created =
            context.store.create_consumer(context.now, stream, config, Origin::at(origin), &what.encode_to_vec());
        let Ok(Some((key, pending))) = created else {
            return refuse(context.out, reply, errors::UNKNOWN_CHANNEL);
        };
        self.add_group(channel, what, key);
        self.add_member(context, key, request, reply, pending, Some(origin));
    }

    pub(super) fn add_group(&mut self, channel: usize, what: GroupRecord, key: ConsumerKey) {
        let what = Arc::new(what);
        if what.is_named() {
            self.channels[channel].named.insert(Arc::clone(&what), key);
        }
        self.groups.insert(key, Group { channel, what, members: Vec::new(), offline: None });
        self.replicated.iter_mut().for_each(|replicated| _ = replicated.groups.insert(key));
    }

    pub(super) fn remove_group(&mut self, key: ConsumerKey) -> Option<Group> {
        self.replicated.iter_mut().for_each(|replicated| _ = replicated.groups.remove(&key));
        self.groups.remove(&key)
    }

    /// A subscription becomes part of a group; it joins when the records of both are flushed, and `pending` with them.
    /// A new group begins with message `origin`.
    fn add_member(
        &mut self,
        context: &mut HomeContext<'_>,
        key: ConsumerKey,
        request: &SubscriptionRequest,
        reply: &[u8],
        pending: Pending,
        origin: Option<u64>,
    ) {
        let number = if self.replicated.is_some() { random_number() } else { self.next_number };
        self.next_number += 1;
        let record = MemberRecord {
            client_id: request.client_id.clone(),
            inbox: request.inbox.clone(),
            number,
            max_in_flight: request.max_in_flight.unsigned_abs(),
            ack_wait_secs: request.ack_wait_in_secs.unsigned_abs(),
            offline: false,
            ack_inbox: String::new(),
            is_number_apart: self.is_number_apart(),
            session: context.registry.session(&request.client_id),
        };
        let put = self.put_member(context, key, &record);
        let Some(group) = self.groups.get_mut(&key) else { return };
        group.members.reserve_first();
        group.members.push(number);
        let channel = &mut self.channels[group.channel];
        let change = match (origin, &group.offline) {
            (Some(_), _) => "Started new",
            (None, Some(_)) => "Resumed",
            (None, None) => "Added member to",
        };
        let begins = Begins(origin.map(|origin| (request, origin)));
        log_lines::subscription(change, &channel.name, &group.what, &record, &begins);
        channel.online += 1;
        if let Some(offline) = group.offline.take() {
            channel.offline -= 1;
            self.unset_member(context, key, offline.number);
        }
        self.members.insert(key, record);
        let answer = PendingAnswer::Subscribed { reply: reply.into(), number };
        self.answer_after(context, self.set_of(key.stream), pending.max(put), answer);
    }

    /// The answer to a subscription, and its first messages behind it.
    pub(super) fn join(&mut self, context: &mut HomeContext<'_>, reply: &[u8], number: u64) {
        let ack_inbox = self.ack_inbox(number, self.is_number_apart());
        let response = SubscriptionResponse { ack_inbox, error: String::new() };
        respond(context.out, reply, &response.encode_to_vec());
        // It may have left meanwhile.
        let Some(member) = self.members.by_number.get_mut(&number) else { return };
        let (key, record) = (member.group, &member.record);
        let Some(group) = self.groups.get(&key) else { return };
        let Ok(Some(id)) = context.store.join(context.now, key, terms(record)) else { return };
        member.joined = Some(id);
        let channel = self.channels[group.channel].name.clone();
        if let Some(recipient) = Recipient::new(&record.inbox, channel) {
            self.members.recipients.insert((key, id), recipient);
            if self.has_other_servers && context.options.outer.urls.is_empty() {
                self.newcomers.push(Newcomer::new(context, number, &record.inbox));
            }
        }
    }
}

/// The consumer of a subscription or a group.
pub(super) fn group_config(what: &GroupRecord, ack_wait_secs: u32, is_memory: bool) -> consumer::Config {
    consumer::Config {
        ack_wait_ns: i64::from(ack_wait_secs) * SECOND_NS,
        max_ack_pending: None,
        sharing: if what.is_queue() { Sharing::Group } else { Sharing::Single },
        on_return: OnReturn::ResendAll,
        handover_delay_ns: HANDOVER_NS,
        redelivery_order: RedeliveryOrder::Deadline,
        timer_slack_ns: TIMER_SLACK_NS,
        counts: consumer::Counts::Forgotten,
        restart_deadline: RestartDeadline::FromStored,
        memory: is_memory,
        ..consumer::Config::default()
    }
}

/// How a subscription takes part in its group, or alone.
pub(super) fn terms(record: &MemberRecord) -> Terms {
    let ack_wait_ns = Some(i64::from(record.ack_wait_secs) * SECOND_NS);
    Terms { key: record.number, credit: record.max_in_flight, ack_wait_ns }
}

/// Where a new subscription begins.
fn start_of(store: &Store, of: StreamId, request: &SubscriptionRequest, now: &Clock) -> Start {
    let Some(stream) = store.draft(of) else { return Start::At(1) };
    let next = stream.last_seq() + 1;
    if stream.messages() == 0 {
        return Start::At(next);
    }
    Start::At(match StartPosition::try_from(request.start_position).unwrap_or(StartPosition::NewOnly) {
        StartPosition::NewOnly => next,
        StartPosition::LastReceived => stream.last_seq(),
        StartPosition::First => stream.first_seq(),
        StartPosition::SequenceStart => request.start_sequence.clamp(stream.first_seq(), next),
        StartPosition::TimeDeltaStart => match request.start_time_delta {
            // So far in the future that it is the past, for the reference's arithmetic too.
            delta if now.time().checked_sub(delta).is_none() => stream.first_seq(),
            ..0 => next,
            delta => return Start::Since(now.time_at(now.tick() + -delta)),
        },
    })
}

enum Start {
    At(u64),
    /// With the first message that is not older.
    Since(Time),
}
