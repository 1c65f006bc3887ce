//! The leader of the service group: it records which channels and nodes there are.

use std::collections::{BTreeMap, HashMap, VecDeque};

use super::directory::{self, CHANNEL, ChannelEntry, LAST_NUMBER, NODES, Nodes, Origin};
use super::links::Hello;
use super::{ADD_NODE, Context, Notice, REMOVE_NODE, subject};
use crate::auth::AccountNo;
use crate::base::clock::{Tick, Time};
use crate::base::server_id::ServerId;
use crate::config::streaming::{NODES_MAX, is_node_id};
use crate::shard::service::Subscription;
use crate::storage::log::{Pending, StreamId, Waiting};
use crate::storage::shared::{Identity, MetaWriter, meta};
use crate::streaming::home::{is_inbox, respond};
use crate::streaming::protocol::errors;

/// A channel that has had no leader for so long since its creation is deleted.
const BIRTH_NS: i64 = 4_000_000_000;
/// More first elections at a time would all be late together.
const UNBORN_MAX: usize = 64;
/// Channels that wait for their turn beyond those.
const WANTED_MAX: usize = 65_536;
/// Between two looks whether a removal is complete.
const ROUND_NS: i64 = 100_000_000;
/// Removed nodes that are remembered.
const REMOVED_MAX: usize = 64;

/// What runs ahead of the committed directory.
#[derive(Debug)]
pub(super) struct Leader {
    meta: MetaWriter,
    me: ServerId,
    nodes: Nodes,
    last_number: u64,
    /// The numbers of the channels, by their names in small letters.
    numbers: HashMap<String, u64>,
    /// When those that are unborn were created.
    unborn: BTreeMap<u64, Tick>,
    /// The names of those that are to be created, by the same in small letters; and the order of that.
    wanted: HashMap<String, String>,
    queue: VecDeque<String>,
    /// Requests to add a node.
    replies: Waiting<Box<[u8]>>,
    /// The last question to the shards, when it was asked, and how many have said that they are settled.
    round: (u64, Tick, u16),
}

impl Leader {
    /// `own` are the channels that this node had before the cluster.
    pub(super) fn new(context: &mut Context<'_>, (of, me): (StreamId, ServerId), nodes: Nodes, own: &[String]) -> Self {
        let (store, groups) = (&context.log.store, &context.log.groups);
        let entries = store.values_under(of, [CHANNEL]).filter_map(|(_, value)| directory::decode(Some(value)));
        let entries: Vec<ChannelEntry> = entries.collect();
        let numbers = entries.iter().map(|entry| entry.number).chain(directory::decode(store.value(of, LAST_NUMBER)));
        let last_number = numbers.max().unwrap_or_else(|| groups.group_of(of).expect("it leads that group").number);
        let is_first = store.value(of, NODES).is_none();
        let mut leader = Self {
            meta: MetaWriter { of },
            me,
            nodes,
            last_number,
            numbers: entries.iter().map(|entry| (entry.name.to_lowercase(), entry.number)).collect(),
            unborn: BTreeMap::new(),
            wanted: HashMap::new(),
            queue: VecDeque::new(),
            replies: Waiting::default(),
            round: (fastrand::u32(..).into(), Tick::MIN, 0),
        };
        leader.put(context, LAST_NUMBER, &last_number);
        entries.iter().filter(|entry| entry.is_unborn()).for_each(|entry| leader.remove(context, entry.number));
        if is_first {
            for name in own {
                if !leader.numbers.contains_key(&name.to_lowercase()) {
                    leader.add(context, name, (vec![me], Vec::new()), Origin::Adopted);
                }
            }
            leader.put(context, NODES, &leader.nodes);
        }
        subscriptions(context).iter().for_each(|subscription| context.out.subscribe(subscription));
        leader
    }

    pub(super) fn end(self, context: &mut Context<'_>) {
        subscriptions(context).iter().for_each(|it| context.out.unsubscribe(it.account, it.tag, &it.pattern));
    }

    fn put(&self, context: &mut Context<'_>, key: &[u8], value: &impl serde::Serialize) -> Pending {
        self.meta.put(context.now, context.log, key, Some(value))
    }

    fn entry(&self, context: &Context<'_>, number: u64) -> Option<ChannelEntry> {
        directory::decode(context.log.store.value(self.meta.of, &meta::key(CHANNEL, number)))
    }

    /// Has a channel created unless there is one.
    pub(super) fn create(&mut self, context: &mut Context<'_>, name: String) {
        let lowercase = name.to_lowercase();
        if self.numbers.contains_key(&lowercase) || self.wanted.contains_key(&lowercase) {
            return;
        }
        let error = if !context.options.limits.has_room((self.numbers.len() + self.wanted.len()) as u64) {
            errors::TOO_MANY_CHANNELS
        } else if self.wanted.len() >= WANTED_MAX {
            errors::NO_LEADER
        } else {
            self.wanted.insert(lowercase.clone(), name);
            return self.queue.push_back(lowercase);
        };
        tracing::error!("STREAM: Creating channel {name:?} failed: {error}");
        context.tell_home(&name.clone(), Notice::Refuse { name, error: error.to_owned() });
    }

    /// Gives up the births that are overdue, and begins others. Returns when the next is overdue.
    fn review_births(&mut self, context: &mut Context<'_>, boots: impl Iterator<Item = u64> + Clone) -> Option<Tick> {
        let now = context.now.tick();
        while let Some((number, _)) =
            self.unborn.first_entry().filter(|it| now - *it.get() >= BIRTH_NS).map(|it| it.remove_entry())
        {
            self.remove(context, number);
        }
        while self.unborn.len() < UNBORN_MAX
            && let Some(name) = self.queue.pop_front().and_then(|lowercase| self.wanted.remove(&lowercase))
        {
            let status = self.meta.status(context.now, context.log).expect("it leads");
            let others = status.others().filter(|member| member.is_voter).map(|member| member.id);
            let voters = [self.me].into_iter().chain(others).collect();
            self.add(context, &name, (voters, boots.clone().collect()), Origin::Unborn);
            self.unborn.insert(self.last_number, now);
        }
        self.unborn.first_key_value().map(|(_, created)| *created + BIRTH_NS)
    }

    fn add(
        &mut self,
        context: &mut Context<'_>,
        name: &str,
        (voters, boots): (Vec<ServerId>, Vec<u64>),
        origin: Origin,
    ) {
        self.last_number += 1;
        let (number, created) = (self.last_number, context.now.time());
        // An empty replica of a channel that was adopted is not the first.
        let eras = self.nodes.eras.values().copied().filter(|_| origin != Origin::Adopted).collect();
        let entry = ChannelEntry { name: name.to_owned(), number, created, voters, boots, eras, origin };
        self.put(context, &meta::key(CHANNEL, number), &entry);
        self.put(context, LAST_NUMBER, &number);
        self.numbers.insert(name.to_lowercase(), number);
    }

    pub(super) fn born(&mut self, context: &mut Context<'_>, number: u64) {
        if let Some(entry) = self.unborn.remove(&number).and_then(|_| self.entry(context, number)) {
            tracing::info!("STREAM: Channel {:?} has been created", entry.name);
            self.put(context, &meta::key(CHANNEL, number), &ChannelEntry { origin: Origin::Born, ..entry });
        }
    }

    /// `created` is as the channel has it: one that was adopted is older than its entry.
    pub(super) fn delete(&mut self, context: &mut Context<'_>, number: u64, created: Time) {
        let Some(ChannelEntry { name, .. }) = self.entry(context, number) else { return };
        let channel = Identity { account: context.options.cluster_id.clone(), name, id: created as u64 };
        self.meta.record_deletion(context.now, context.log, &channel);
        self.remove(context, number);
    }

    fn remove(&mut self, context: &mut Context<'_>, number: u64) {
        let Some(entry) = self.entry(context, number) else { return };
        if !entry.is_unborn() {
            tracing::info!("STREAM: Channel {:?} has been deleted", entry.name);
        }
        self.numbers.remove(&entry.name.to_lowercase());
        self.unborn.remove(&number);
        self.meta.put_bytes(context.now, context.log, &meta::key(CHANNEL, number), None);
    }

    /// Makes a member of a node that has come, unless it was removed, and notes its era.
    pub(super) fn admit(&mut self, context: &mut Context<'_>, Hello { name, era, .. }: &Hello) {
        let is_new = !self.nodes.members.contains(name);
        if is_new && (self.nodes.removed.contains(name) || self.nodes.members.len() >= NODES_MAX) {
            return;
        }
        if is_new {
            tracing::info!("STREAM: Added node {name:?}");
            self.nodes.members.push(name.clone());
            self.nodes.revision += 1;
        }
        if self.nodes.eras.insert(name.clone(), *era) != Some(*era) || is_new {
            self.put(context, NODES, &self.nodes);
        }
    }

    /// Records the lowest version of the members, once all of them are `heard`.
    pub(super) fn raise_version(&mut self, context: &mut Context<'_>, heard: &[Hello]) {
        let version_of = |name: &String| heard.iter().find(|hello| hello.name == *name).map(|hello| hello.version);
        let version = meta::common_version(self.nodes.members.iter().chain(self.nodes.leaving.keys()).map(version_of));
        if version > self.nodes.version {
            self.nodes.version = version;
            self.put(context, NODES, &self.nodes);
        }
    }

    /// Lets a node join when it is heard. As a member that does not run it would hold up removals.
    fn allow_node(&mut self, context: &mut Context<'_>, name: &str) -> Result<Pending, String> {
        if self.nodes.members.len() >= NODES_MAX {
            return Err(format!("a cluster has at most {NODES_MAX} nodes"));
        }
        self.nodes.removed.retain(|removed| removed != name);
        self.nodes.leaving.remove(name);
        Ok(self.put(context, NODES, &self.nodes))
    }

    fn remove_node(
        &mut self,
        context: &mut Context<'_>,
        name: &str,
        reply: &str,
        running: &[ServerId],
    ) -> Result<(), String> {
        let (leaving, staying): (Vec<_>, Vec<_>) = self.nodes.members.iter().cloned().partition(|it| it == name);
        if leaving.is_empty() && self.nodes.removed.iter().all(|removed| removed != name) {
            return Err("it is no node of the cluster".to_owned());
        }
        if 2 * staying.iter().filter(|other| running.contains(&ServerId::of(other))).count() <= staying.len() {
            return Err("no majority of the other nodes is running".to_owned());
        }
        self.nodes.members = staying;
        self.nodes.removed.retain(|removed| removed != name);
        self.nodes.removed.push(name.to_owned());
        self.nodes.removed.drain(..self.nodes.removed.len().saturating_sub(REMOVED_MAX));
        self.nodes.revision += 1;
        self.nodes.eras.remove(name);
        self.nodes.leaving.insert(name.to_owned(), reply.to_owned());
        self.nodes.leaving.retain(|leaving, _| self.nodes.removed.contains(leaving));
        self.put(context, NODES, &self.nodes);
        Ok(())
    }

    /// A request of an operator, by the tag of its subject.
    pub(super) fn request(
        &mut self,
        context: &mut Context<'_>,
        tag: u64,
        (reply, payload): (&[u8], &[u8]),
        running: &[ServerId],
    ) {
        // Clients can have answers and deliveries sent to any subject, but those have no reply subject.
        let Some(reply) = std::str::from_utf8(reply).ok().filter(|reply| is_inbox(reply)) else { return };
        let name = String::from_utf8_lossy(payload);
        let name = name.trim_end();
        let outcome = match tag {
            _ if !is_node_id(name) => Err("that is no node id".to_owned()),
            ADD_NODE => {
                self.allow_node(context, name).map(|pending| self.replies.push(pending, reply.as_bytes().into()))
            }
            _ => self.remove_node(context, name, reply, running),
        };
        if let Err(error) = outcome {
            let action = if tag == ADD_NODE { "adding" } else { "removing" };
            let name: String = name.chars().take(100).collect();
            respond(context.out, reply.as_bytes(), format!("-ERR {action} node {name:?}: {error}").as_bytes());
        }
    }

    /// Does what is due, and returns when there is more. `boots` are those of the running nodes.
    pub(super) fn turn(
        &mut self,
        context: &mut Context<'_>,
        committed: &Nodes,
        boots: impl Iterator<Item = u64> + Clone,
    ) -> Option<Tick> {
        if let Some(proof) = context.log.store.proof_of(self.meta.of) {
            self.replies.release(&proof).for_each(|reply| respond(context.out, &reply, b"+OK"));
        }
        [self.review_births(context, boots), self.watch_removals(context, committed)].into_iter().flatten().min()
    }

    fn watch_removals(&mut self, context: &mut Context<'_>, committed: &Nodes) -> Option<Tick> {
        if self.nodes.leaving.is_empty() || *committed != self.nodes {
            return None;
        }
        let (round, asked, _) = self.round;
        if asked + ROUND_NS <= context.now.tick() {
            self.round = (round + 1, context.now.tick(), 0);
            Notice::AskSettled { round: round + 1 }.send(None, context.out);
        }
        Some(self.round.1 + ROUND_NS)
    }

    /// No channel of a shard has a node that was removed.
    pub(super) fn settled(&mut self, context: &mut Context<'_>, round: u64, committed: &Nodes) {
        self.round.2 += u16::from(round == self.round.0);
        let (status, voters) = (self.meta.status(context.now, context.log), committed.voters());
        let is_settled = status.is_some_and(|status| status.members.iter().all(|member| voters.contains(&member.id)));
        let is_complete = self.round.2 == context.places.shards() && is_settled && *committed == self.nodes;
        if is_complete && !self.nodes.leaving.is_empty() {
            for (name, reply) in std::mem::take(&mut self.nodes.leaving) {
                tracing::info!("STREAM: Removed node {name:?}");
                respond(context.out, reply.as_bytes(), b"+OK");
            }
            self.put(context, NODES, &self.nodes);
        }
    }
}

/// For the requests of operators, if those are allowed.
fn subscriptions(context: &Context<'_>) -> Vec<Subscription> {
    let options = context.options;
    let is_allowed = options.clustering.as_ref().is_some_and(|clustering| clustering.allow_add_remove_node);
    let requests = [(ADD_NODE, "node.add"), (REMOVE_NODE, "node.remove")].into_iter().filter(|_| is_allowed);
    let account = AccountNo::DEFAULT;
    requests
        .map(|(tag, it)| Subscription { account, pattern: subject(options, it), tag, of_own_shard: false })
        .collect()
}
