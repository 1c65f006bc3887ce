//! This server among the nodes: it follows what the service group commits and tells the shards, again after each start.

use std::collections::BTreeMap;

use super::directory::{self, CHANNEL, ChannelEntry, LAST_NUMBER, NODES, Nodes};
use super::founding::{self, Found, Founding, Identity, Standing};
use super::leader::Leader;
use super::links::{Hello, Links, hello_subject, link_subject};
use super::{Context, HELLO, LINK, Notice};
use crate::auth::AccountNo;
use crate::base::clock::{Clock, Steering, Tick};
use crate::base::server_id::ServerId;
use crate::config::streaming::{Clustering, Options, is_node_id};
use crate::shard::service::{Interest, Purpose, ServiceMessage, Subscription};
use crate::storage::log::StreamId;
use crate::storage::replication::{Birth, Event, Role};
use crate::storage::shared::{ClusterView, MetaReplica, SharedLog, meta};
use crate::streaming::snapshot::NodeSnapshot;

/// Between two hellos, and at least between two.
const HELLO_NS: i64 = 250_000_000;
const HELLO_NS_MIN: i64 = 10_000_000;
/// A node listens so long for others before it founds or serves alone. Servers dial a lost route each second.
const LISTEN_NS: i64 = 2_000_000_000;
/// A node stands back for so long after it has heard an older process with its name.
const TWIN_NS: i64 = 3_000_000_000;
/// A node that has stepped down for a channel does not do so again for so long, and twice as long each time that it soon
/// has to: the channel may be no better off at the others.
const LAG_PAUSE_NS: i64 = 5_000_000_000;
const LAG_PAUSE_NS_MAX: i64 = 300_000_000_000;

/// Why a node takes no part, and until when.
#[derive(Debug)]
struct Halt {
    reason: String,
    until: Option<Tick>,
}

/// See the module.
#[derive(Debug)]
pub(in crate::streaming) struct StreamingNode {
    me: ServerId,
    hello: Hello,
    started: Tick,
    /// When the last hello was sent, and the next is due.
    said: Tick,
    say_at: Tick,
    pub(in crate::streaming) links: Links,
    /// As the shards were last told.
    steering: Option<Steering>,
    /// A hello has come that founding or the leader has to look at.
    needs_review: bool,
    has_listened: bool,
    halt: Option<Halt>,
    /// The last other cluster that the operator was told of.
    rival: Option<Founding>,
    /// Likewise the last process whose version is too early.
    outdated: Option<u64>,
    /// Of the service group. No hello is said before its creation is flushed.
    pub(in crate::streaming) meta: MetaReplica,
    /// What is committed, as far as it has been read.
    nodes: Nodes,
    /// The names of the channels in the directory, by their numbers.
    channels: BTreeMap<u64, String>,
    /// The channels of the store at the start, or of a directory that is set aside, until the directory has come as far.
    /// Two histories give the same numbers.
    unconfirmed: Vec<(u64, String)>,
    /// The channels from before the cluster.
    own: Vec<String>,
    is_elected: bool,
    /// The end of the last [pause](LAG_PAUSE_NS), and its length.
    lag_pause: Option<(Tick, i64)>,
    leader: Option<Leader>,
}

fn clustering(options: &Options) -> &Clustering {
    options.clustering.as_ref().expect("a node has the settings of a cluster")
}

impl StreamingNode {
    pub(in crate::streaming) fn new(
        now: &Clock,
        options: &Options,
        Identity { name, era }: Identity,
        found: Found,
    ) -> Self {
        let (replica, founding) = found.replica.unzip();
        let may_found = clustering(options).bootstrap || !clustering(options).peers.is_empty();
        let first = founding.as_ref().map_or(0, |founding| founding.group().number);
        let standing = founding
            .map_or(Standing::Outside { may_found }, |founding| Standing::Member { founding, boots: Vec::new() });
        let hello = Hello::new(name, era, standing);
        Self {
            me: ServerId::of(&hello.name),
            links: Links::new(hello.boot),
            steering: None,
            hello,
            started: now.tick(),
            said: Tick::MIN,
            say_at: now.tick(),
            needs_review: true,
            has_listened: false,
            halt: None,
            rival: None,
            outdated: None,
            meta: MetaReplica::new(replica, "STREAM: This node"),
            nodes: Nodes::default(),
            unconfirmed: found.replicated.into_iter().filter(|(number, _)| *number >= first).collect(),
            channels: BTreeMap::new(),
            own: found.own,
            is_elected: false,
            lag_pause: None,
            leader: None,
        }
    }

    pub(in crate::streaming) fn subscriptions(&self, options: &Options) -> [Subscription; 2] {
        [(HELLO, hello_subject(options)), (LINK, link_subject(options, self.hello.boot))]
            .map(|(tag, pattern)| Subscription { account: AccountNo::DEFAULT, pattern, tag, of_own_shard: false })
    }

    pub(in crate::streaming) fn cluster_id(&self) -> Option<u32> {
        self.hello.standing.founding().and_then(|founding| founding.group().cluster_of_meta())
    }

    /// Whether this is the node that clients are to reach.
    pub(in crate::streaming) fn serves(&self) -> bool {
        self.leader.is_some()
    }

    pub(in crate::streaming) fn view(&self, log: &SharedLog) -> ClusterView {
        let (me, members) = (self.hello.name.clone(), self.nodes.members.clone());
        ClusterView { id: self.cluster_id(), me, members, has_meta_leader: self.meta.has_leader(log) }
    }

    /// Why the service group cannot count on it.
    pub(in crate::streaming) fn fault(&self, log: &SharedLog) -> Option<String> {
        match (&self.halt, self.meta.id()) {
            (Some(halt), _) => Some(halt.reason.clone()),
            (None, None) => Some("this node of NATS Streaming is in no cluster yet".to_owned()),
            (None, Some(_)) if self.meta.is_current(log) && !self.meta.has_changes(log) => None,
            (None, Some(_)) => Some("this node of NATS Streaming has no leader, or has not caught up".to_owned()),
        }
    }

    pub(in crate::streaming) fn snapshot(&self, now: &Clock, log: &SharedLog) -> NodeSnapshot {
        let role = match self.meta.status(now, log).map(|status| status.role) {
            _ if self.serves() => "Leader",
            Some(Role::Candidate | Role::Leader) => "Candidate",
            Some(Role::Follower) | None => "Follower",
        };
        NodeSnapshot { id: self.hello.name.clone(), role }
    }

    /// Takes a message to one of its subjects.
    pub(in crate::streaming) fn message(&mut self, context: &mut Context<'_>, mail: &ServiceMessage<'_>) {
        // Leats tell each other what is of a server. Behind another server, its permissions have to keep clients out.
        let is_of_node =
            mail.source.purpose_in_cluster() == Some(Purpose::Request) || !context.options.outer.urls.is_empty();
        match mail.tag {
            HELLO | LINK if !is_of_node => {}
            HELLO => Hello::decode(mail.payload).into_iter().for_each(|hello| self.hear(context, hello)),
            LINK => self.links.receive(context, mail.payload),
            tag => {
                let running = Vec::from_iter(self.members().map(|(id, _)| id).chain([self.me]));
                if let Some(leader) = self.leader.as_mut().filter(|_| mail.source.may_request()) {
                    leader.request(context, tag, (mail.reply, mail.payload), &running);
                    self.needs_review = true;
                }
            }
        }
    }

    /// The other nodes of this cluster that are heard.
    fn members(&self) -> impl Iterator<Item = (ServerId, &Hello)> {
        self.links.hellos().filter(|(_, hello)| hello.standing.founding() == self.hello.standing.founding())
    }

    fn hear(&mut self, context: &mut Context<'_>, hello: Hello) {
        if hello.boot == self.hello.boot || !is_node_id(&hello.name) {
            return;
        }
        let (now, name) = (context.now.tick(), &hello.name);
        if let Some((theirs, own)) = hello.standing.founding().zip(self.hello.standing.founding())
            && theirs != own
        {
            // A node that has just joined does not know how large its cluster is.
            if hello.has_leader && hello.rank() > self.hello.rank() && self.meta.applied() > Some(0) {
                let reason = format!(
                    "node {name:?} is of a larger or earlier cluster with the same id, and clusters never merge: stop that \
                     one and restart this node, or join it with an empty store"
                );
                return self.halt(context, reason, None);
            }
            if self.rival.replace(theirs.clone()).as_ref() != Some(theirs) {
                tracing::error!(
                    "STREAM: Node {name:?} is of another cluster with the same id, and is ignored; give each cluster its own id"
                );
                self.say_soon();
            }
            return;
        }
        if hello.version < self.nodes.version {
            if self.outdated.replace(hello.boot) != Some(hello.boot) {
                tracing::error!(
                    "STREAM: Node {name:?} is ignored: its Leat is too old for cluster version {}; upgrade it",
                    self.nodes.version
                );
            }
            return;
        }
        if ServerId::of(name) == self.me {
            if hello.uptime_ns > now - self.started {
                self.halt(context, format!("another server has the node id {name:?}"), Some(now + TWIN_NS));
            }
            self.say_soon();
        } else if self.halt.is_none() {
            let echo = hello.heard.iter().find(|(boot, _)| *boot == self.hello.boot);
            if let Some((reading, (_, uptime_ns))) = hello.calendar.zip(echo) {
                self.meta.calendar.hear(context.now, ServerId::of(name), self.started + *uptime_ns, reading);
            }
            if self.links.hear(context, hello) {
                self.needs_review = true;
                self.say_soon();
            }
            self.review_calendar(context);
        }
    }

    fn review_calendar(&mut self, context: &mut Context<'_>) {
        self.meta.calendar.notice_setting(context.now);
        self.meta.calendar.retain(|node| self.links.hellos().any(|(linked, _)| linked == node));
        // A node that has yet to join is no majority by itself.
        let nodes = if self.nodes.members.contains(&self.hello.name) { self.nodes.members.len() } else { usize::MAX };
        if let Some(steering) = self.meta.calendar.review(nodes).filter(|new| self.steering.replace(*new) != Some(*new))
        {
            Notice::Calendar(steering).send(None, context.out);
        }
    }

    fn say_soon(&mut self) {
        self.say_at = self.say_at.min(self.said + HELLO_NS_MIN);
    }

    fn halt(&mut self, context: &mut Context<'_>, reason: String, until: Option<Tick>) {
        match &self.halt {
            Some(Halt { until: None, .. }) => return,
            Some(_) if until.is_some() => {}
            _ => tracing::error!("STREAM: This node takes no part: {reason}"),
        }
        self.halt = Some(Halt { reason, until });
        self.links.close_all(context.out);
        self.retire(context);
    }

    /// Takes what has happened to the replica of the service group.
    pub(in crate::streaming) fn group_event(&mut self, context: &mut Context<'_>, event: Event) {
        match event {
            Event::Leads(of) => {
                self.is_elected = true;
                self.follow_directory(context);
                context.log.groups.set_goal(of, self.nodes.revision, &self.nodes.voters());
            }
            Event::Yields(_) | Event::Follows(_) => {
                self.is_elected = false;
                self.retire(context);
            }
            Event::LeaderChanged(of) => {
                let leader = context.log.groups.leader(of);
                self.hello.has_leader = leader.is_some();
                Notice::Leader(leader).send(None, context.out);
            }
            Event::QuorumLost(_) => {
                tracing::warn!("STREAM: The cluster has no leader; check that a majority of its nodes is connected")
            }
            Event::Superseded(_) => self.replace_directory(context),
            Event::HandoverPlanned(_) | Event::Drained(_) | Event::MembersChanged(_) | Event::GoalReached { .. } => {}
        }
    }

    /// Sets the directory aside, and joins the cluster again. The channels stay until [the new one](Self::check_channels)
    /// has come: their groups may have one history, and need them.
    fn replace_directory(&mut self, context: &mut Context<'_>) {
        tracing::error!(
            "STREAM: The directory of this node is set aside: the cluster has gone on with another history; \
             see `leat manual recovery`"
        );
        let founding = self.hello.standing.founding().expect("a node with a replica is a member");
        let servers = Vec::from_iter(self.members().map(|(id, _)| id));
        self.meta.join(context.now, context.log, (founding.group(), &founding.meta()), &servers, Birth::Late);
        self.unconfirmed.extend(std::mem::take(&mut self.channels));
    }

    /// Ends the unconfirmed channels that the directory lacks. Their absence from another history is no deletion.
    fn check_channels(&mut self, context: &mut Context<'_>, of: StreamId) {
        let SharedLog { store, groups, .. } = &*context.log;
        let Some(replica) = store.replica(of).filter(|it| !self.unconfirmed.is_empty() && !it.is_incomplete()) else {
            return;
        };
        let was_replaced = context.log.has_replaced_directory();
        let has_all = was_replaced && groups.is_current(of) && replica.unapplied().len() == 0;
        let last: u64 = directory::decode(store.committed_value(of, LAST_NUMBER)).unwrap_or(0);
        let entry = |number| directory::decode::<ChannelEntry>(store.committed_value(of, &meta::key(CHANNEL, number)));
        let judged = self.unconfirmed.extract_if(.., |(number, _)| has_all || *number <= last);
        let unlisted = judged.filter(|(number, name)| entry(*number).is_none_or(|entry| entry.name != *name));
        let unlisted = Vec::from_iter(unlisted);
        // The operator has dropped the copies, and all that is left is of this history.
        if was_replaced && groups.aside().is_empty() && unlisted.is_empty() && self.unconfirmed.is_empty() {
            context.log.set_directory_replaced(context.now, false);
        }
        for (number, channel) in unlisted {
            let name = channel.clone();
            let notice =
                if was_replaced { Notice::SetAside { name, number } } else { Notice::Withdraw { name, number } };
            context.tell_home(&channel, notice);
        }
    }

    fn retire(&mut self, context: &mut Context<'_>) {
        if let Some(leader) = self.leader.take() {
            tracing::info!("STREAM: server lost leadership, performing leader stepdown actions");
            leader.end(context);
        }
    }

    /// Takes what a shard tells.
    pub(in crate::streaming) fn notice(&mut self, context: &mut Context<'_>, notice: Notice) {
        let Some(leader) = &mut self.leader else { return };
        match notice {
            Notice::Create { name } => leader.create(context, name),
            Notice::Born { number } => leader.born(context, number),
            Notice::Closed { number, created } => leader.delete(context, number, created),
            Notice::Settled { round } => leader.settled(context, round, &self.nodes),
            // Without a successor it goes on.
            Notice::Unfit => _ = self.meta.step_down(context.now, context.log, None),
            Notice::Lagging { leader } if self.lag_pause.is_none_or(|(end, _)| end <= context.now.tick()) => {
                let successor = leader.or_else(|| fastrand::choice(Vec::from_iter(self.members().map(|(id, _)| id))));
                if self.meta.step_down(context.now, context.log, successor) {
                    let recent = self.lag_pause.filter(|(end, _)| context.now.tick() < *end + LAG_PAUSE_NS_MAX);
                    let pause = recent.map_or(LAG_PAUSE_NS, |(_, pause)| LAG_PAUSE_NS_MAX.min(2 * pause));
                    self.lag_pause = Some((context.now.tick() + pause, pause));
                }
            }
            Notice::Lagging { .. } => {}
            _ => unreachable!("{notice:?} is for shards"),
        }
    }

    /// Does what is due, and returns when there is more.
    pub(in crate::streaming) fn turn(
        &mut self,
        context: &mut Context<'_>,
        interest: &mut dyn Interest,
    ) -> Option<Tick> {
        let now = context.now.tick();
        self.follow_directory(context);
        self.halt.take_if(|halt| halt.until.is_some_and(|until| until <= now));
        if let Some(halt) = &self.halt {
            return halt.until;
        }
        self.links.review(now, interest, context.out);
        if !self.has_listened && now >= self.started + LISTEN_NS {
            (self.has_listened, self.needs_review) = (true, true);
            self.report_waiting(context.options);
        }
        let may_serve = self.is_elected && (self.has_listened || self.nodes.members.len() > 1);
        if let Some(of) = self.meta.id().filter(|_| may_serve && self.leader.is_none()) {
            tracing::info!("STREAM: server became leader, performing leader promotion actions");
            let nodes = directory::decode(context.log.store.value(of, NODES)).unwrap_or_else(|| self.nodes.clone());
            (self.leader, self.needs_review) = (Some(Leader::new(context, (of, self.me), nodes, &self.own)), true);
        }
        if std::mem::take(&mut self.needs_review) {
            self.review(context);
        }
        let is_flushed = context.log.store.commits.is_flushed(self.meta.creation);
        if self.say_at <= now && is_flushed && self.halt.is_none() {
            (self.said, self.say_at, self.hello.uptime_ns) = (now, now + HELLO_NS, now - self.started);
            self.review_calendar(context);
            self.hello.calendar = Some(self.meta.calendar.read(context.now));
            self.hello.heard = self.links.hellos().map(|(_, hello)| (hello.boot, hello.uptime_ns)).collect();
            self.hello.send(context.options, context.out);
        }
        let boots = self.links.hellos().map(|(_, hello)| hello.boot).chain([self.hello.boot]);
        let leader = self.leader.as_mut().and_then(|leader| leader.turn(context, &self.nodes, boots));
        leader.into_iter().chain(is_flushed.then_some(self.say_at)).min()
    }

    fn report_waiting(&self, options: &Options) {
        let heard = self.links.hellos().map(|(_, hello)| hello);
        let missing = Vec::from_iter(founding::missing_peers(clustering(options), &self.hello.name, heard));
        match self.hello.standing {
            Standing::Outside { may_found: false } => tracing::warn!(
                "STREAM: Waiting for a cluster to join: one of its nodes needs cluster_bootstrap or cluster_peers"
            ),
            Standing::Outside { .. } if !missing.is_empty() => {
                tracing::warn!("STREAM: Waiting for the nodes {missing:?}: a new cluster needs all of its peers");
            }
            _ => {}
        }
    }

    /// Draws the conclusions from the hellos.
    fn review(&mut self, context: &mut Context<'_>) {
        let members = Vec::from_iter(self.members().map(|(_, hello)| hello).chain([&self.hello]).cloned());
        if let Some(leader) = &mut self.leader {
            members.iter().for_each(|hello| leader.admit(context, hello));
            leader.raise_version(context, &members);
        }
        if self.meta.id().is_some() {
            return;
        }
        let (own, heard) = ((&self.hello, self.has_listened), self.links.hellos().map(|(_, hello)| hello));
        let Some((founding, boots)) = founding::enter(context.now, clustering(context.options), own, heard) else {
            return;
        };
        let is_fresh = boots.contains(&self.hello.boot);
        let is_alone = is_fresh && founding.nodes.len() == 1;
        if !self.own.is_empty() && !is_alone {
            let reason = "it has channels of its own, and there is a cluster already: start it with an empty store";
            return self.halt(context, reason.to_owned(), None);
        }
        let founders = founding.nodes.iter().map(|name| ServerId::of(name)).collect();
        let (group, meta) = (founding.group(), founding.meta());
        self.hello.standing = Standing::Member { founding, boots };
        let (servers, birth): (Vec<_>, _) =
            if is_fresh { (founders, Birth::Fresh) } else { (self.members().map(|(id, _)| id).collect(), Birth::Late) };
        self.meta.join(context.now, context.log, (group, &meta), &servers, birth);
        self.unconfirmed.retain(|(number, _)| *number > group.number);
        self.say_at = context.now.tick();
    }

    fn follow_directory(&mut self, context: &mut Context<'_>) {
        let Some(of) = self.meta.id() else { return };
        self.check_channels(context, of);
        let is_first = self.meta.applied().is_none();
        let Some(keys) = self.meta.take_changes(context.log) else { return };
        if is_first || keys.iter().any(|key| key == NODES) {
            self.follow_nodes(context, of);
        }
        let channels = keys.iter().filter_map(|key| meta::split_key(key)).filter(|(kind, _)| *kind == CHANNEL);
        channels.for_each(|(_, number)| self.follow_channel(context, of, number));
    }

    fn follow_nodes(&mut self, context: &mut Context<'_>, of: StreamId) {
        let founders = self.hello.standing.founding().map(|founding| founding.nodes.clone()).unwrap_or_default();
        let nodes = directory::decode(context.log.store.committed_value(of, NODES));
        let nodes = nodes.unwrap_or(Nodes { members: founders, ..Nodes::default() });
        let former = std::mem::replace(&mut self.nodes, nodes);
        let (revision, voters) = (self.nodes.revision, self.nodes.voters());
        self.hello.members = voters.len();
        if self.nodes.version > former.version {
            tracing::info!("STREAM: Cluster version is now {}", self.nodes.version);
            Notice::Version(self.nodes.version).send(None, context.out);
        }
        if (former.revision, &former.members) != (revision, &self.nodes.members) {
            context.log.groups.set_goal(of, revision, &voters);
            Notice::Goal { revision, voters }.send(None, context.out);
        }
        if self.nodes.removed.contains(&self.hello.name) && !former.removed.contains(&self.hello.name) {
            tracing::warn!("STREAM: This node is being removed from the cluster");
        }
    }

    fn follow_channel(&mut self, context: &mut Context<'_>, of: StreamId, number: u64) {
        let Some(value) = context.log.store.committed_value(of, &meta::key(CHANNEL, number)) else {
            if let Some(name) = self.channels.remove(&number) {
                context.tell_home(&name.clone(), Notice::Withdraw { name, number });
            }
            return;
        };
        let Some(entry) = directory::decode::<ChannelEntry>(Some(value)) else { return };

        let birth = match entry.voters.contains(&self.me) {
            true if entry.boots.contains(&self.hello.boot) && self.meta.replaced_at < Some(entry.created) => {
                Birth::Fresh
            }
            true if entry.eras.contains(&self.hello.era) => Birth::Delayed,
            _ => Birth::Late,
        };
        let servers = match birth {
            Birth::Late => self.members().map(|(id, _)| id).chain(self.nodes.voters()).collect(),
            Birth::Fresh | Birth::Delayed => entry.voters.clone(),
        };
        self.channels.insert(number, entry.name.clone());
        context.tell_home(&entry.name.clone(), Notice::Assign { entry, birth, servers });
    }
}
