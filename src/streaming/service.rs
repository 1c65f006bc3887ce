//! The service on one shard: takes what has arrived apart, and gives it to whoever it is for.
//!
//! Each channel is at home in one log, and so on one shard: in the log that has its messages already, else in the one
//! that a hash of its name says. So every instance knows where a channel is at home without asking, and a publish takes
//! one hop.

use std::sync::Arc;

use prost::Message as _;

use super::clients::{ClientManager, FROM_SERVICE};
use super::cluster;
use super::early_requests::{EarlyRequests, Request};
use super::home;
use super::home::{Home, HomeContext, SharedCounters, Text, respond};
use super::partition;
use super::protocol::errors;
use super::protocol::pb::{CloseRequest, CloseResponse, Ping, PingResponse, SubscriptionRequest, UnsubscribeRequest};
use super::protocol::wire::{Ack, PubMsg};
use super::reach::Reach;
use super::records::ClientRecord;
use super::registry::Registry;
use super::relay::{Closing, RelayMessage};
use super::snapshot::{StreamingClient, StreamingSnapshot, Traffic};
use crate::auth::AccountNo;
use crate::base::clock::{Clock, Tick};
use crate::base::subject::channel::channel_name_is_valid;
use crate::config::streaming::Options;
use crate::shard::Config;
use crate::shard::memory::Budget;
use crate::shard::service::{Interest, Joined, Outbox, ServiceMessage, ShardEnv, Source, Subscription};
use crate::storage::log::{LogId, Pending};
use crate::storage::shared::{ChannelChange, Places, SharedLog};

/// The shard of the client manager.
const CLIENT_MANAGER: u16 = 0;

const PUBLISH: u64 = 0;
const SUBSCRIBE: u64 = 1;
const UNSUBSCRIBE: u64 = 2;
const CLOSE_SUBSCRIPTION: u64 = 3;
const CLOSE: u64 = 4;
const CONNECT: u64 = 5;
const PING: u64 = 6;
const PARTITION: u64 = 7;
/// Acknowledgements in a cluster. The tags of [`cluster`] follow.
const CLUSTER_ACK: u64 = 8;
/// From here on: the subjects for acknowledgements of each of the instance's logs.
const ACKS: u64 = 16;

/// One shard's instance.
#[derive(Debug)]
pub(crate) struct Streaming {
    options: Arc<Options>,
    shared: Arc<SharedCounters>,
    places: Arc<Places>,
    shard: u16,
    budget: Arc<Budget>,
    registry: Registry,
    early: EarlyRequests,
    /// The logs of this shard.
    homes: Vec<Home>,
    /// On one shard.
    clients: Option<ClientManager>,
    traffic: Traffic,
    /// Requests of clients to be closed that have come here.
    closings: u64,
    /// If the clients are those of another server.
    reach: Option<Reach>,
    /// If the server is a node of a cluster.
    clustered: Option<Box<Clustered>>,
}

/// Borrows what the homes need, and leaves `homes` and `clients` free.
macro_rules! context {
    ($self:ident, $env:ident, $log:expr) => {
        &mut HomeContext {
            now: $env.now,
            store: &mut $log.store,
            proof: $log.proof,
            options: &$self.options,
            shared: &$self.shared,
            registry: &$self.registry,
            budget: &$self.budget,
            out: $env.out,
        }
    };
}

mod backups;
mod clustered;

pub(super) use clustered::Clustered;

impl Streaming {
    pub(super) fn new(
        options: Arc<Options>,
        shared: Arc<SharedCounters>,
        places: Arc<Places>,
        shard: u16,
        homes: Vec<Home>,
    ) -> Self {
        Self {
            budget: Arc::default(),
            reach: (!options.outer.urls.is_empty()).then(Reach::default),
            options,
            shared,
            places,
            shard,
            registry: Registry::default(),
            early: EarlyRequests::for_clients(),
            homes,
            clients: None,
            traffic: Traffic::default(),
            closings: 0,
            clustered: None,
        }
    }

    /// Takes the place of [`Streaming::resume`] on a node, which has no clients and channels until it is elected.
    pub(super) fn join(&mut self, clustered: Box<Clustered>) {
        self.clustered = Some(clustered);
    }

    /// Goes on where the last run ended, with the clients that it knew.
    pub(super) fn resume(&mut self, now: &Clock, known: &[ClientRecord], logs: &mut [SharedLog]) {
        known.iter().for_each(|record| self.registry.up(record));
        if self.shard == CLIENT_MANAGER {
            self.clients = Some(ClientManager::new(now, &self.options, self.places.shards(), known.to_vec()));
        }
        let env = ShardEnv { now, logs, out: &mut Outbox::default() };
        for (home, log) in self.homes.iter_mut().zip(env.logs) {
            home.resume(context!(self, env, log));
        }
    }

    /// Passes a request on to where the channel is at home, or does what it asks for here.
    fn pass_on(&mut self, env: &mut ShardEnv<'_>, source: Source, channel: &[u8], relay: RelayMessage<'_>) {
        let (shard, _) = self.places.of(channel);
        if shard == self.shard {
            self.hear(env, source, relay);
        } else {
            env.out.relay(Some(shard), source, |bytes| relay.encode(bytes));
        }
    }

    fn home_of(&self, channel: &[u8]) -> Option<usize> {
        let (_, log) = self.places.of(channel);
        self.homes.iter().position(|home| home.log() == log)
    }

    /// Takes a message from another instance, or from this one.
    fn hear(&mut self, env: &mut ShardEnv<'_>, source: Source, relay: RelayMessage<'_>) {
        let client = self.options.partitioning.then(|| self.unknown_client(&relay)).flatten();
        if !client.is_some_and(|client| self.early.hold(env.now.tick(), &client, source, &relay)) {
            self.carry_out(env, source, relay);
        }
    }

    /// The id in a publish or a subscription, unless it is that of a registered client.
    fn unknown_client(&self, relay: &RelayMessage<'_>) -> Option<Vec<u8>> {
        match *relay {
            RelayMessage::Publish { request, .. } => {
                let PubMsg { client_id, conn_id, .. } = PubMsg::decode(request)?;
                (!self.registry.may_publish(client_id, conn_id)).then(|| client_id.into())
            }
            RelayMessage::Subscribe { request, .. } => {
                let id = SubscriptionRequest::decode(request).ok()?.client_id;
                (!self.registry.is_known(&id)).then(|| id.into())
            }
            _ => None,
        }
    }

    fn carry_out_early(&mut self, env: &mut ShardEnv<'_>, requests: Vec<Request>) {
        for (source, request) in requests {
            self.carry_out(env, source, RelayMessage::decode(&request).expect("it was encoded here"));
        }
    }

    fn carry_out(&mut self, env: &mut ShardEnv<'_>, source: Source, relay: RelayMessage<'_>) {
        match relay {
            RelayMessage::Notice(notice) => self.take_notice(env, *notice),
            RelayMessage::FrameFrom { peer, log, frame } => self.take_frame(env, (peer, log), frame),
            RelayMessage::FrameTo { peer, session, frame } => {
                self.with_node(env, |node, context| node.links.send(source.shard, (peer, session), frame, context.out));
            }
            RelayMessage::Publish { .. }
            | RelayMessage::Subscribe { .. }
            | RelayMessage::Unsubscribe { .. }
            | RelayMessage::CloseSubscription { .. }
            | RelayMessage::Ack { .. }
                if !self.is_serving() => {}
            RelayMessage::Publish { reply, request } => {
                if let Some(message) = PubMsg::decode(request) {
                    let (_, log) = self.places.of(message.channel);
                    self.publish(env, (source, log), (reply, request, &message));
                }
            }
            RelayMessage::Subscribe { reply, request } => {
                let Ok(request) = SubscriptionRequest::decode(request) else { return };
                let channel = request.subject.clone();
                let Some(home) = self.home_of(channel.as_bytes()) else { return };
                if self.homes[home].subscribe(context!(self, env, env.logs[home]), reply, request).is_err() {
                    self.await_channel(env, source, channel.as_bytes(), &relay);
                }
            }
            RelayMessage::Unsubscribe { reply, request } | RelayMessage::CloseSubscription { reply, request } => {
                let Ok(request) = UnsubscribeRequest::decode(request) else { return };
                let Some(home) = self.home_of(request.subject.as_bytes()) else { return };
                if self.is_led_elsewhere(home, request.subject.as_bytes()) {
                    return self.await_channel(env, source, request.subject.as_bytes(), &relay);
                }
                let keeps_durable = matches!(relay, RelayMessage::CloseSubscription { .. });
                self.homes[home].unsubscribe(context!(self, env, env.logs[home]), reply, &request, keeps_durable);
            }
            RelayMessage::Ack { inbox, request } => {
                let Some(Ack { channel, .. }) = Ack::decode(request) else { return };
                let Some(home) = self.home_of(channel) else { return };
                if self.is_led_elsewhere(home, channel) {
                    return self.await_channel(env, source, channel, &relay);
                }
                self.homes[home].acknowledged(&mut env.logs[home].store, env.now, inbox, request);
            }
            RelayMessage::Stranger { reply } => {
                if let (Some(_), Some(home)) = (&self.clients, self.homes.first_mut()) {
                    let context = context!(self, env, env.logs[0]);
                    home.send_after(context, home.clients_set(), Pending::NONE, reply, replaced());
                }
            }
            RelayMessage::Closing(closing) => {
                env.out.relay(Some(CLIENT_MANAGER), FROM_SERVICE, |bytes| RelayMessage::Closed(closing).encode(bytes));
            }
            RelayMessage::Connect { reply, request } => {
                if let (Some(clients), Some(home)) = (&mut self.clients, self.homes.first_mut()) {
                    clients.connect(context!(self, env, env.logs[0]), home, reply, request);
                }
            }
            RelayMessage::Closed(closing) => {
                if let (Some(clients), Some(home)) = (&mut self.clients, self.homes.first_mut()) {
                    clients.closed(context!(self, env, env.logs[0]), home, &closing);
                }
            }
            RelayMessage::Pinged { id } => {
                if let Some(clients) = &mut self.clients {
                    clients.pinged(env.now.tick(), id);
                }
            }
            RelayMessage::Up(record) => {
                self.registry.up(&record);
                let early = self.early.take(record.id.as_bytes());
                self.carry_out_early(env, early);
            }
            RelayMessage::Down { id } => {
                self.registry.down(id);
                for (home, log) in self.homes.iter_mut().zip(&mut *env.logs) {
                    home.client_gone(context!(self, env, log), id);
                }
            }
            RelayMessage::Silent { id, is_silent } => {
                self.registry.set_silent(id, is_silent);
                let presence = self.registry.presence(id, self.reaches_clients());
                for (home, log) in self.homes.iter().zip(&mut *env.logs) {
                    home.set_presence(&mut log.store, id, presence);
                }
            }
        }
    }

    /// Of the nodes of a cluster, only one does.
    fn is_serving(&self) -> bool {
        self.clustered.as_ref().is_none_or(|clustered| clustered.is_serving)
    }

    fn reaches_clients(&self) -> bool {
        self.reach.as_ref().is_none_or(Reach::is_connected) && self.is_serving()
    }

    /// Says anew what each subscriber can take.
    fn review_presence(&self, logs: &mut [SharedLog]) {
        let is_reached = self.reaches_clients();
        for (home, log) in self.homes.iter().zip(logs) {
            for id in home.subscribers() {
                home.set_presence(&mut log.store, id, self.registry.presence(id, is_reached));
            }
        }
    }

    /// A publish that has come to the shard of its log.
    #[inline]
    fn publish(
        &mut self,
        env: &mut ShardEnv<'_>,
        (source, log): (Source, LogId),
        (reply, request, message): (&[u8], &[u8], &PubMsg<'_>),
    ) {
        let mut homes = self.homes.iter_mut().zip(&mut *env.logs);
        let Some((home, log)) = homes.find(|(home, _)| home.log() == log) else { return };
        if home.publish(context!(self, env, log), source, reply, message).is_err() {
            return self.await_channel(env, source, message.channel, &RelayMessage::Publish { reply, request });
        }
        self.traffic.in_msgs += 1;
        self.traffic.in_bytes += request.len() as u64;
    }

    /// A publish: at home here, or somewhere else.
    #[inline]
    fn take_publish(&mut self, env: &mut ShardEnv<'_>, mail: &ServiceMessage<'_>) {
        let Some(message) = PubMsg::decode(mail.payload).filter(|_| !mail.payload.is_empty()) else {
            tracing::error!("STREAM: Unable to unmarshal PubMsg from {}", Text(mail.subject));
            return home::acknowledge(env.out, mail.reply, b"", errors::INVALID_PUBLISH.as_bytes());
        };
        if !self.serves(message.channel) {
            let is_name = std::str::from_utf8(message.channel).is_ok_and(channel_name_is_valid);
            if !is_name || message.guid.is_empty() {
                home::acknowledge(env.out, mail.reply, message.guid, errors::INVALID_PUBLISH.as_bytes());
            }
            return;
        }
        let (shard, log) = self.places.of(message.channel);
        if self.options.partitioning && !self.registry.may_publish(message.client_id, message.conn_id) {
            let relay = RelayMessage::Publish { reply: mail.reply, request: mail.payload };
            self.pass_on(env, mail.source, message.channel, relay);
        } else if shard == self.shard {
            self.publish(env, (mail.source, log), (mail.reply, mail.payload, &message));
        } else {
            let relay = RelayMessage::Publish { reply: mail.reply, request: mail.payload };
            env.out.relay(Some(shard), mail.source, |bytes| relay.encode(bytes));
        }
    }

    /// Whether another server may be the one for a channel.
    fn serves(&self, channel: &[u8]) -> bool {
        !self.options.partitioning || std::str::from_utf8(channel).is_ok_and(|name| self.options.serves(name))
    }

    fn take_subscribe(&mut self, env: &mut ShardEnv<'_>, mail: &ServiceMessage<'_>) {
        let Ok(request) = SubscriptionRequest::decode(mail.payload) else {
            tracing::error!("STREAM: Invalid Subscription request from {}", Text(mail.subject));
            return home::refuse_subscription(env.out, mail.reply, errors::INVALID_SUBSCRIBE);
        };
        // What is wrong in any case is refused here, whoever serves the channel.
        if self.serves(request.subject.as_bytes()) || home::check(&request).is_err() {
            let relay = RelayMessage::Subscribe { reply: mail.reply, request: mail.payload };
            self.pass_on(env, mail.source, request.subject.as_bytes(), relay);
        }
    }

    fn take_unsubscribe(&mut self, env: &mut ShardEnv<'_>, mail: &ServiceMessage<'_>) {
        let Ok(request) = UnsubscribeRequest::decode(mail.payload) else {
            let action = if mail.tag == UNSUBSCRIBE { "unsub" } else { "sub close" };
            tracing::error!("STREAM: Invalid {action} request from {}", Text(mail.subject));
            return home::refuse_subscription(env.out, mail.reply, errors::INVALID_UNSUBSCRIBE);
        };
        if !self.serves(request.subject.as_bytes()) {
            return;
        }
        let (reply, payload) = (mail.reply, mail.payload);
        let relay = match mail.tag {
            UNSUBSCRIBE => RelayMessage::Unsubscribe { reply, request: payload },
            _ => RelayMessage::CloseSubscription { reply, request: payload },
        };
        self.pass_on(env, mail.source, request.subject.as_bytes(), relay);
    }

    /// What the client has sent before is on its way to every home; the end goes the same ways.
    fn take_close(&mut self, mail: &ServiceMessage<'_>, out: &mut Outbox) {
        let Ok(request) = CloseRequest::decode(mail.payload) else {
            tracing::error!("STREAM: Received invalid close request, subject={}", Text(mail.subject));
            let response = CloseResponse { error: errors::INVALID_CLOSE.to_owned() };
            return respond(out, mail.reply, &response.encode_to_vec());
        };
        self.closings += 1;
        let closing = Closing { shard: self.shard, number: self.closings, id: &request.client_id, reply: mail.reply };
        out.relay(None, mail.source, |bytes| RelayMessage::Closing(closing).encode(bytes));
    }

    fn take_ping(&mut self, mail: &ServiceMessage<'_>, out: &mut Outbox) {
        let Ok(ping) = Ping::decode(mail.payload) else { return };
        if mail.payload.is_empty() {
            return;
        }
        let Some(id) = self.registry.of_connection(&ping.conn_id) else {
            if self.clustered.is_none() {
                return respond(out, mail.reply, &replaced());
            }
            // The client gives up at this answer, and a later leader may have registered it.
            let relay = RelayMessage::Stranger { reply: mail.reply };
            return out.relay(Some(CLIENT_MANAGER), mail.source, |bytes| relay.encode(bytes));
        };
        if self.registry.is_silent(id) {
            out.relay(Some(CLIENT_MANAGER), mail.source, |bytes| RelayMessage::Pinged { id }.encode(bytes));
        }
        respond(out, mail.reply, b"");
    }

    /// An acknowledgement of a message, an answer to a heartbeat, or a marker.
    fn take_ack(&mut self, env: &mut ShardEnv<'_>, home: usize, mail: &ServiceMessage<'_>) {
        let token = home::ack_token(mail.subject);
        if token.first() == Some(&b'h') {
            if let Some(clients) = &mut self.clients {
                clients.answered(context!(self, env, env.logs[0]), token);
            }
        } else if token == b"m" {
            if let Some(reach) = &mut self.reach {
                reach.take_marker(mail.payload);
            }
        } else if let Some(of) = self.homes.get(home) {
            of.acknowledged(&mut env.logs[home].store, env.now, mail.subject, mail.payload);
        }
    }
}

/// The answer to a ping of no known client.
fn replaced() -> Vec<u8> {
    PingResponse { error: errors::CLIENT_REPLACED.to_owned() }.encode_to_vec()
}

/// What the shard asks of the service; see [`Service`](crate::shard::service::Service). Each call comes with the shard's
/// logs, in the order of the homes.
impl Streaming {
    pub(crate) fn subscriptions(&self) -> Vec<Subscription> {
        let account = AccountNo::DEFAULT;
        let mut all = match &self.clustered {
            Some(clustered) => clustered.node.iter().flat_map(|node| node.subscriptions(&self.options)).collect(),
            None => self.request_subscriptions(),
        };
        let acks = |pattern, tag| Subscription { account, pattern, tag, of_own_shard: false };
        all.extend(self.homes.iter().zip(ACKS..).map(|(home, tag)| acks(home.ack_pattern(), tag)));
        for (home, tag) in self.homes.iter().zip(ACKS..) {
            all.extend(home.foreign_acks().map(|inbox| acks(inbox.as_bytes().to_vec(), tag)));
        }
        all
    }

    /// The subjects of clients' requests, the same on each shard.
    fn request_subscriptions(&self) -> Vec<Subscription> {
        let account = AccountNo::DEFAULT;
        let Options { cluster_id: id, discover_prefix, .. } = &*self.options;
        let own =
            |pattern: String, tag| Subscription { account, pattern: pattern.into_bytes(), tag, of_own_shard: true };
        let mut all = vec![
            own(format!("_STAN.sub.{id}"), SUBSCRIBE),
            own(format!("_STAN.unsub.{id}"), UNSUBSCRIBE),
            own(format!("_STAN.subclose.{id}"), CLOSE_SUBSCRIPTION),
            own(format!("_STAN.close.{id}"), CLOSE),
            own(format!("{discover_prefix}.{id}"), CONNECT),
            own(format!("{discover_prefix}.{id}.pings"), PING),
        ];
        if self.options.partitioning {
            all.push(own(partition::subject(&self.options), PARTITION));
            // A publish elsewhere is to find nobody here.
            let patterns = self.options.limits.overrides.patterns();
            let patterns = patterns.filter(|pattern| crate::base::subject::is_valid_subscription(pattern.as_bytes()));
            all.extend(patterns.map(|pattern| own(format!("_STAN.pub.{id}.{pattern}"), PUBLISH)));
        } else {
            all.push(own(format!("_STAN.pub.{id}.>"), PUBLISH));
        }
        all
    }

    pub(crate) fn joined(&self) -> Joined {
        home::ACKS
    }

    pub(crate) fn configured(&mut self, config: &Config, out: &mut Outbox) {
        self.budget = config.budget.clone();
        for (home, tag) in self.homes.iter_mut().zip(ACKS..).filter(|_| config.has_other_servers) {
            for pattern in home.meet_other_servers().into_iter().map(String::into_bytes) {
                out.subscribe(&Subscription { account: AccountNo::DEFAULT, pattern, tag, of_own_shard: false });
            }
        }
    }

    /// A client of this server is slow at its own cost; the connection to another server is that of all clients.
    pub(crate) fn stalled(&mut self, now: &Clock) {
        if let Some(reach) = self.reach.as_mut().filter(|_| !self.homes.is_empty()) {
            reach.pause(now.tick());
        }
    }

    /// If deliveries are to wait: when to look again.
    pub(crate) fn paused_until(&self) -> Option<Tick> {
        self.reach.as_ref()?.paused_until()
    }

    pub(crate) fn message(&mut self, env: &mut ShardEnv<'_>, mail: &ServiceMessage<'_>) {
        // No part of the server is a client of NATS Streaming; a marker counts only when it has come back.
        if mail.source.purpose().is_some() {
            return;
        }
        match mail.tag {
            cluster::HELLO..=cluster::REMOVE_NODE => {
                self.with_node(env, |node, context| node.message(context, mail));
            }
            ..ACKS if !self.is_serving() => {}
            CLUSTER_ACK => {
                if let Some(Ack { channel, .. }) = Ack::decode(mail.payload) {
                    let relay = RelayMessage::Ack { inbox: mail.subject, request: mail.payload };
                    self.pass_on(env, mail.source, channel, relay);
                }
            }
            PUBLISH => self.take_publish(env, mail),
            SUBSCRIBE => self.take_subscribe(env, mail),
            UNSUBSCRIBE | CLOSE_SUBSCRIPTION => self.take_unsubscribe(env, mail),
            CLOSE => self.take_close(mail, env.out),
            CONNECT => {
                let relay = RelayMessage::Connect { reply: mail.reply, request: mail.payload };
                env.out.relay(Some(CLIENT_MANAGER), mail.source, |bytes| relay.encode(bytes));
            }
            PING => self.take_ping(mail, env.out),
            PARTITION => {
                if let Some(answer) = partition::answer(&self.options, mail.payload) {
                    respond(env.out, mail.reply, &answer);
                }
            }
            tag => self.take_ack(env, (tag - ACKS) as usize, mail),
        }
    }

    pub(crate) fn relayed(&mut self, env: &mut ShardEnv<'_>, source: Source, relay: &[u8]) {
        if let Some(relay) = RelayMessage::decode(relay) {
            self.hear(env, source, relay);
        }
    }

    pub(crate) fn unheard(&mut self, env: &mut ShardEnv<'_>, number: u64) {
        if let (Some(clients), Some(home)) = (&mut self.clients, self.homes.first_mut()) {
            clients.unheard(context!(self, env, env.logs[0]), home, number);
        }
    }

    /// Everything that is due but for deliveries. Returns when there is more.
    pub(crate) fn turn(&mut self, env: &mut ShardEnv<'_>, interest: &mut dyn Interest, stops: bool) -> Option<Tick> {
        let is_node = self.clustered.is_some() && !stops;
        let of_cluster = is_node.then(|| self.begin_cluster_turn(env, interest)).flatten();
        if self.reach.as_mut().is_some_and(|reach| reach.has_changed(interest, env.out)) {
            self.review_presence(env.logs);
        }
        if let Some((reach, home)) = self.reach.as_mut().zip(self.homes.first()) {
            reach.send_marker(env.now.tick(), || home.marker_subject(), env.out);
        }
        if !stops {
            let overdue = self.early.take_overdue(env.now.tick());
            self.carry_out_early(env, overdue);
        }
        let mut deadline = None;
        if !stops
            && self.reaches_clients()
            && let (Some(clients), Some(home)) = (&mut self.clients, self.homes.first_mut())
        {
            clients.turn(context!(self, env, env.logs[0]), home);
            deadline = clients.deadline();
        }
        for (home, log) in self.homes.iter_mut().zip(&mut *env.logs) {
            let next = home.turn(context!(self, env, log));
            let admission = home.admit_newcomers(context!(self, env, log), interest);
            deadline = [deadline, next, admission].into_iter().flatten().min();
        }
        [deadline, of_cluster, self.early.deadline().filter(|_| !stops)].into_iter().flatten().min()
    }

    /// Channels that have come and gone in the log at that place.
    pub(crate) fn take_changes(&mut self, log: usize) -> Vec<ChannelChange> {
        self.homes[log].take_changes()
    }

    /// Takes what the store of the log at that place gives out.
    pub(crate) fn outlet(&mut self, log: usize) -> home::Outlet<'_> {
        self.homes[log].outlet(&mut self.traffic)
    }

    pub(crate) fn rest(&mut self) {
        self.homes.iter_mut().for_each(Home::rest);
    }

    pub(crate) fn snapshot(&self, now: &Clock, logs: &[SharedLog]) -> StreamingSnapshot {
        let node = self.clustered.as_ref().and_then(|clustered| clustered.node.as_ref());
        let clients = match (&self.clients, node.and_then(|node| node.meta.id())) {
            (Some(clients), _) => clients.records().cloned().collect(),
            (None, Some(of)) => home::client_records(logs[0].store.committed_values(of)),
            (None, None) => Vec::new(),
        };
        let channels = self.homes.iter().zip(logs).flat_map(|(home, log)| {
            let followed = self.replicas_in(log).filter_map(|of| home.snapshot_of_follower(&log.store, of));
            home.snapshot(&log.store).into_iter().chain(followed)
        });
        let requests = self.clients.iter().flat_map(|_| self.request_subscriptions());
        StreamingSnapshot {
            request_subjects: requests.map(|request| String::from_utf8_lossy(&request.pattern).into_owned()).collect(),
            traffic: self.traffic,
            clients: clients.into_iter().map(|it| StreamingClient { id: it.id, hb_inbox: it.hb_inbox }).collect(),
            channels: channels.collect(),
            node: node.map(|node| node.snapshot(now, &logs[0])),
        }
    }
}
