//! The instance of a node: joins the [cluster](crate::streaming::cluster) to the homes and the client manager.
//!
//! Events of groups reach the homes before anything else does, so that they never take a follower for a leader.

use super::{CLUSTER_ACK, Streaming};
use crate::auth::AccountNo;
use crate::base::clock::{Clock, Tick};
use crate::base::server_id::ServerId;
use crate::shard::service::{Due, Interest, Outbox, ShardControl, ShardEnv, Source, Subscription};
use crate::storage::log::{LogId, StreamId};
use crate::storage::replication::Event;
use crate::storage::shared::{ChannelChange, SharedLog};
use crate::streaming::clients::ClientManager;
use crate::streaming::cluster::{Context, NODE_SHARD, Notice, Replicas, ShardLinks, StreamingNode};
use crate::streaming::early_requests::{EarlyRequests, Request};
use crate::streaming::home::{self, HomeContext};
use crate::streaming::protocol::errors;
use crate::streaming::registry::Registry;
use crate::streaming::relay::RelayMessage;

/// What only the instance of a node has.
#[derive(Debug)]
pub(in crate::streaming) struct Clustered {
    /// On one shard.
    pub(super) node: Option<StreamingNode>,
    links: ShardLinks,
    replicas: Replicas,
    /// Whether clients reach this node.
    pub(super) is_serving: bool,
    /// By the names of their channels in small letters.
    waiting: EarlyRequests,
}

impl Clustered {
    pub(in crate::streaming) fn new(
        shard: u16,
        me: ServerId,
        node: Option<StreamingNode>,
        logs: &[SharedLog],
    ) -> Box<Self> {
        let (links, replicas) = (ShardLinks::new(shard), Replicas::new(me, logs));
        Box::new(Self { node, links, replicas, is_serving: false, waiting: EarlyRequests::for_channels() })
    }
}

impl Streaming {
    fn clustered(&mut self) -> &mut Clustered {
        self.clustered.as_mut().expect("the server is a node")
    }

    /// What the groups of the logs know this server by, if it is a node.
    pub(crate) fn node_id(&self) -> Option<ServerId> {
        self.clustered.as_ref().map(|clustered| clustered.replicas.me())
    }

    /// Why the cluster cannot count on this node.
    pub(crate) fn fault(&self, logs: &[SharedLog]) -> Option<String> {
        let Clustered { node, replicas, .. } = self.clustered.as_deref()?;
        node.as_ref().and_then(|node| node.fault(&logs[0])).or_else(|| replicas.fault(&self.places, logs))
    }

    /// What the operator should mend, although the node is healthy.
    pub(crate) fn warning(&self) -> Option<String> {
        self.clustered.as_deref()?.node.as_ref()?.meta.calendar.warning()
    }

    /// Lets the node work, if it is of this shard, and has the service begin or end as it says.
    pub(super) fn with_node<T>(
        &mut self,
        env: &mut ShardEnv<'_>,
        work: impl FnOnce(&mut StreamingNode, &mut Context<'_>) -> T,
    ) -> Option<T> {
        let node = self.clustered.as_mut()?.node.as_mut()?;
        let ShardEnv { now, logs, out } = env;
        let context = &mut Context { now, options: &self.options, places: &self.places, log: &mut logs[0], out };
        let result = work(node, context);
        match node.meta.id().filter(|_| node.serves()) {
            Some(of) if self.clients.is_none() => {
                self.homes[0].keep_clients_in(of);
                let records = self.homes[0].clients(&env.logs[0].store);
                records.iter().for_each(|record| RelayMessage::Up(record.clone()).broadcast(env.out));
                self.clients = Some(ClientManager::new(env.now, &self.options, self.places.shards(), records));
                Notice::Serve.send(None, env.out);
                tracing::info!("STREAM: finished leader promotion actions");
            }
            None if self.clients.take().is_some() => Notice::Retire.send(None, env.out),
            _ => {}
        }
        Some(result)
    }

    /// Takes a frame of a peer.
    pub(super) fn take_frame(&mut self, env: &mut ShardEnv<'_>, (peer, log): (ServerId, LogId), frame: &[u8]) {
        let Some(place) = env.logs.iter().position(|known| known.id == log) else { return };
        let SharedLog { groups, store, .. } = &mut env.logs[place];
        groups.receive(env.now, store, peer, frame);
        self.take_events(env, place);
    }

    pub(super) fn take_notice(&mut self, env: &mut ShardEnv<'_>, notice: Notice) {
        match notice {
            Notice::Link { peer, session } => {
                let was_up = self.clustered().links.set(peer, session);
                for is_up in [was_up.then_some(false), session.map(|_| true)].into_iter().flatten() {
                    for place in 0..env.logs.len() {
                        let SharedLog { groups, store, .. } = &mut env.logs[place];
                        groups.link_changed(env.now, store, peer, is_up);
                        self.take_events(env, place);
                    }
                }
            }
            Notice::Received { peer, bytes } => self.clustered().links.received(peer, bytes),
            Notice::Assign { entry, birth, servers } => {
                let place = self.home_of(entry.name.as_bytes()).expect("it is told to the channel's shard");
                let (options, log) = (self.options.clone(), (place, &mut env.logs[place]));
                if let Some(led) = self.clustered().replicas.assign((env.now, &options), log, entry, (birth, &servers))
                {
                    self.take_over(env, led);
                }
            }
            Notice::Withdraw { name, number } => {
                let place = self.home_of(name.as_bytes()).expect("it is told to the channel's shard");
                if self.clustered().replicas.is_unborn(&name, number) {
                    refuse_all(self.take_waiting(&name), errors::NO_LEADER, env.out);
                }
                if let Some(of) = self.clustered().replicas.withdraw((place, &mut env.logs[place]), &name, number) {
                    self.homes[place].delete_replica(env.now, &mut env.logs[place].store, of);
                }
                let waiting = self.take_waiting(&name);
                self.carry_out_early(env, waiting);
            }
            Notice::Refuse { name, error } => refuse_all(self.take_waiting(&name), &error, env.out),
            Notice::Goal { revision, voters } => self.clustered().replicas.set_goal(env.logs, revision, voters),
            Notice::Version(version) => {
                env.logs.iter_mut().for_each(|log| log.groups.raise_version(env.now, &mut log.store, version))
            }
            Notice::Calendar(steering) => env.out.control(ShardControl::SteerClock(steering)),
            Notice::SetAside { name, number } => {
                let place = self.home_of(name.as_bytes()).expect("it is told to the channel's shard");
                if let Some(of) = self.clustered().replicas.forget(&env.logs[place], &name, number) {
                    self.supersede(env.now, (place, &mut env.logs[place]), of);
                }
            }
            Notice::AskSettled { round } if self.clustered().replicas.is_settled(env.now, env.logs) => {
                Notice::Settled { round }.send(Some(NODE_SHARD), env.out);
            }
            Notice::AskSettled { .. } => {}
            Notice::Leader(leader) => self.clustered().replicas.set_leader(env.now, leader),
            Notice::Serve => self.serve(env),
            Notice::Retire => self.retire(env.logs, env.out),
            Notice::Create { .. }
            | Notice::Born { .. }
            | Notice::Closed { .. }
            | Notice::Unfit
            | Notice::Lagging { .. }
            | Notice::Settled { .. } => {
                self.with_node(env, |node, context| node.notice(context, notice));
            }
        }
    }

    fn supersede(&mut self, now: &Clock, (place, log): (usize, &mut SharedLog), of: StreamId) {
        self.homes[place].give_up(&mut log.store, of);
        self.homes[place].abandon(of);
        let options = self.options.clone();
        self.clustered().replicas.supersede((now, &options), (place, log), of);
    }

    /// The subjects to which only the node that serves listens.
    fn leader_subscriptions(&self) -> impl Iterator<Item = Subscription> {
        let pattern = format!("{}.*", home::cluster_ack_prefix(&self.options)).into_bytes();
        let acks = Subscription { account: AccountNo::DEFAULT, pattern, tag: CLUSTER_ACK, of_own_shard: true };
        // A client that finds the service finds all of it.
        [acks].into_iter().chain(self.request_subscriptions().into_iter().rev())
    }

    fn serve(&mut self, env: &mut ShardEnv<'_>) {
        self.clustered().is_serving = true;
        self.leader_subscriptions().for_each(|subscription| env.out.subscribe(&subscription));
        for (home, log) in self.homes.iter_mut().zip(&mut *env.logs) {
            home.drop_strangers(context!(self, env, log));
        }
        self.review_presence(env.logs);
        self.clustered().replicas.led().into_iter().for_each(|replica| self.take_over(env, replica));
    }

    /// Requests that wait get no answer: the next leader may have had them too.
    fn retire(&mut self, logs: &mut [SharedLog], out: &mut Outbox) {
        (self.clustered().is_serving, self.clustered().waiting) = (false, EarlyRequests::for_channels());
        self.leader_subscriptions().for_each(|it| out.unsubscribe(it.account, it.tag, &it.pattern));
        self.registry = Registry::default();
        self.review_presence(logs);
    }

    /// Gives a home a channel that is led here, if this node serves, and the requests that have waited for it.
    fn take_over(&mut self, env: &mut ShardEnv<'_>, (place, of): (usize, StreamId)) {
        let Some(Clustered { replicas, is_serving: true, .. }) = self.clustered.as_deref() else { return };
        let Some(entry) = replicas.entry(&env.logs[place], of) else { return };
        if entry.is_unborn() {
            return Notice::Born { number: entry.number }.send(Some(NODE_SHARD), env.out);
        }
        let (name, is_reached) = (entry.name.clone(), self.reaches_clients());
        let presence = |client: &str| self.registry.presence(client, is_reached);
        self.homes[place].take_over(context!(self, env, env.logs[place]), of, presence);
        if self.homes[place].has_channel(name.as_bytes()) {
            let waiting = self.take_waiting(&name);
            self.carry_out_early(env, waiting);
        }
    }

    fn take_waiting(&mut self, channel: &str) -> Vec<Request> {
        self.clustered().waiting.take(channel.to_lowercase().as_bytes())
    }

    /// Whether the cluster has a channel that its home has not taken over.
    pub(super) fn is_led_elsewhere(&self, home: usize, channel: &[u8]) -> bool {
        self.clustered.as_ref().is_some_and(|clustered| {
            !self.homes[home].has_channel(channel)
                && clustered.replicas.has(&String::from_utf8_lossy(channel).to_lowercase())
        })
    }

    /// Keeps a request until its channel is led here, and has that created if the cluster lacks it.
    pub(super) fn await_channel(
        &mut self,
        env: &mut ShardEnv<'_>,
        source: Source,
        channel: &[u8],
        request: &RelayMessage<'_>,
    ) {
        let (name, waiting) = (String::from_utf8_lossy(channel), &mut self.clustered().waiting);
        let key = name.to_lowercase().into_bytes();
        let is_first = !waiting.has(&key);
        if !waiting.hold(env.now.tick(), &key, source, request) {
            refuse(request, errors::NO_LEADER, env.out);
        } else if is_first && matches!(request, RelayMessage::Publish { .. } | RelayMessage::Subscribe { .. }) {
            Notice::Create { name: name.into_owned() }.send(Some(NODE_SHARD), env.out);
        }
    }

    /// One at a time, as a notice may remove a group, and the events of that with it.
    fn take_events(&mut self, env: &mut ShardEnv<'_>, place: usize) {
        while let Some(event) = env.logs[place].groups.take_event() {
            let of = event.of();
            if matches!(event, Event::Follows(_)) {
                self.homes[place].abandon(of);
            }
            if place == 0 && self.clustered().node.as_ref().is_some_and(|node| node.meta.id() == Some(of)) {
                self.with_node(env, |node, context| node.group_event(context, event));
                continue;
            }
            match event {
                Event::Leads(_) => {
                    self.clustered().replicas.elected(env.now, &mut env.logs[place], (place, of));
                    self.take_over(env, (place, of));
                }
                Event::Yields(_) | Event::Follows(_) => {
                    self.homes[place].give_up(&mut env.logs[place].store, of);
                    // The channel would be handed back, so the service goes too.
                    if self.clustered().replicas.deposed((place, of)) && matches!(event, Event::Yields(_)) {
                        Notice::Unfit.send(Some(NODE_SHARD), env.out);
                    }
                }
                Event::QuorumLost(_) => {
                    let name = env.logs[place].store.stream_meta(of).and_then(home::channel_of).unwrap_or_default();
                    tracing::warn!(
                        "STREAM: Channel {name:?} has no leader and stores nothing; check that a majority of nodes is connected"
                    );
                }
                Event::Superseded(_) => self.supersede(env.now, (place, &mut env.logs[place]), of),
                Event::HandoverPlanned(_)
                | Event::Drained(_)
                | Event::LeaderChanged(_)
                | Event::MembersChanged(_)
                | Event::GoalReached { .. } => {}
            }
        }
    }

    /// Before the turns of the homes, which then answer what was committed. Returns when there is more to do.
    pub(super) fn begin_cluster_turn(&mut self, env: &mut ShardEnv<'_>, interest: &mut dyn Interest) -> Option<Tick> {
        for place in 0..env.logs.len() {
            let SharedLog { groups, store, .. } = &mut env.logs[place];
            groups.begin_turn(env.now, store);
            self.take_events(env, place);
        }
        let node = self.with_node(env, |node, context| node.turn(context, interest)).flatten();
        let Clustered { replicas, waiting, is_serving, .. } = self.clustered.as_deref_mut()?;
        refuse_all(waiting.take_overdue(env.now.tick()), errors::NO_LEADER, env.out);
        let look = is_serving.then(|| replicas.look_for_lag(env.now, &self.places, env.logs, env.out)).flatten();
        [node, look, replicas.turn(env.now, env.logs, &self.homes), waiting.deadline()].into_iter().flatten().min()
    }

    /// After the turns of the homes, and before those of the stores, which then write the new entries.
    pub(crate) fn end_cluster_turn(&mut self, env: &mut ShardEnv<'_>, due: &mut Due) {
        for place in 0..env.logs.len() {
            let Some(Clustered { links, replicas, .. }) = self.clustered.as_deref_mut() else { return };
            for change in self.homes[place].take_changes() {
                if let ChannelChange::Deleted(of) = change
                    && let Some(entry) = replicas.entry(&env.logs[place], of)
                {
                    let created = env.logs[place].store.stream_meta(of).map_or(0, home::created_at);
                    Notice::Closed { number: entry.number, created }.send(Some(NODE_SHARD), env.out);
                }
            }
            let SharedLog { groups, store, .. } = &mut env.logs[place];
            let next = groups.end_turn(env.now, store, &mut links.transport(env.out));
            due.again |= next.again;
            due.deadline = due.deadline.into_iter().chain(next.deadline).min();
            self.take_events(env, place);
        }
        let node = self.clustered.as_ref().and_then(|clustered| clustered.node.as_ref());
        due.again |= node.is_some_and(|node| node.meta.has_changes(&env.logs[0]));
    }

    /// The replicas of a log that the directory has.
    pub(super) fn replicas_in<'a>(&'a self, log: &'a SharedLog) -> impl Iterator<Item = StreamId> + 'a {
        self.clustered.iter().flat_map(move |clustered| {
            let is_served = move |of: &StreamId| clustered.replicas.entry(log, *of).is_some_and(|it| !it.is_unborn());
            log.store.streams().filter(is_served)
        })
    }
}

fn refuse_all(requests: Vec<Request>, error: &str, out: &mut Outbox) {
    for (_, request) in requests {
        refuse(&RelayMessage::decode(&request).expect("it was encoded here"), error, out);
    }
}

fn refuse(request: &RelayMessage<'_>, error: &str, out: &mut Outbox) {
    match *request {
        RelayMessage::Publish { reply, request } => {
            let guid = crate::streaming::protocol::wire::PubMsg::decode(request).map(|message| message.guid);
            home::acknowledge(out, reply, guid.unwrap_or_default(), error.as_bytes());
        }
        RelayMessage::Subscribe { reply, .. }
        | RelayMessage::Unsubscribe { reply, .. }
        | RelayMessage::CloseSubscription { reply, .. } => home::refuse_subscription(out, reply, error),
        _ => {}
    }
}
