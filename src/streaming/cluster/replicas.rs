//! The channels of one shard: their replicas follow the directory, and their leaders follow that of the service.

use std::collections::{BTreeMap, HashMap};

use super::directory::{ChannelEntry, Origin, group_of};
use super::{NODE_SHARD, Notice};
use crate::base::clock::{Clock, Tick};
use crate::base::server_id::ServerId;
use crate::config::streaming::Options;
use crate::shard::service::Outbox;
use crate::storage::log::StreamId;
use crate::storage::replication::{Birth, Status};
use crate::storage::shared::{Places, SharedLog, describe_superseded};
use crate::streaming::home::{Home, channel_of};

/// Between two attempts to give the leads of channels to the leader of the service.
const HANDOVER_NS: i64 = 100_000_000;
/// Between two looks at the channels that the node which serves does not lead.
const LOOK_NS: i64 = 1_000_000_000;
/// It steps down after so many that find it behind. If it only knows of no leader, an election may be slow.
const LOOKS_BEHIND: u32 = 2;
const LOOKS_LEADERLESS: u32 = 6;

/// The place of a log among those of the shard, and a stream in it.
pub(in crate::streaming) type Replica = (usize, StreamId);

/// See the module.
#[derive(Debug)]
pub(in crate::streaming) struct Replicas {
    me: ServerId,
    /// The committed channels, by their names in small letters.
    channels: HashMap<String, ChannelEntry>,
    /// The streams from before the cluster, by their channels; and those of them that are becoming replicas.
    own: HashMap<String, StreamId>,
    converting: Vec<(Replica, ChannelEntry)>,
    /// Those that lead, and whether they were asked to hand over.
    led: BTreeMap<Replica, bool>,
    /// Of the service.
    leader: Option<ServerId>,
    handover_at: Option<Tick>,
    /// The next look for channels that cannot be led here, and how many in a row have found any.
    look: Option<(Tick, u32)>,
    /// What all groups are to have.
    revision: u64,
    voters: Vec<ServerId>,
}

impl Replicas {
    pub(in crate::streaming) fn new(me: ServerId, logs: &[SharedLog]) -> Self {
        let own = logs
            .iter()
            .flat_map(|log| log.unreplicated().filter_map(|of| Some((channel_of(log.store.stream_meta(of)?)?, of))));
        Self {
            me,
            channels: HashMap::new(),
            own: own.collect(),
            converting: Vec::new(),
            led: BTreeMap::new(),
            leader: None,
            handover_at: None,
            look: None,
            revision: 0,
            voters: Vec::new(),
        }
    }

    pub(in crate::streaming) fn me(&self) -> ServerId {
        self.me
    }

    /// Whether the cluster has a channel of this name, in whatever case of letters.
    pub(in crate::streaming) fn has(&self, lowercase: &str) -> bool {
        self.channels.contains_key(lowercase)
    }

    /// Whether the directory has a channel of this number that has not been born.
    pub(in crate::streaming) fn is_unborn(&self, name: &str, number: u64) -> bool {
        self.channels.get(&name.to_lowercase()).is_some_and(|entry| entry.number == number && entry.is_unborn())
    }

    /// The channel of a replica, if the directory has it.
    pub(in crate::streaming) fn entry(&self, log: &SharedLog, of: StreamId) -> Option<&ChannelEntry> {
        let entry = self.channels.get(&channel_of(log.store.stream_meta(of)?)?.to_lowercase())?;
        Some(entry).filter(|entry| log.groups.group_of(of) == Some(entry.group()))
    }

    pub(in crate::streaming) fn led(&self) -> Vec<Replica> {
        self.led.keys().copied().collect()
    }

    /// A channel is committed. Returns its replica if that leads.
    pub(in crate::streaming) fn assign(
        &mut self,
        (now, options): (&Clock, &Options),
        (place, log): (usize, &mut SharedLog),
        entry: ChannelEntry,
        (birth, servers): (Birth, &[ServerId]),
    ) -> Option<Replica> {
        let known = self.channels.insert(entry.name.to_lowercase(), entry.clone());
        if let Some(of) = log.groups.find(entry.group()) {
            return Some((place, of)).filter(|replica| self.led.contains_key(replica));
        }
        if entry.origin == Origin::Adopted && entry.voters == [self.me] {
            self.converting.extend(self.own.remove(&entry.name).map(|of| ((place, of), entry.clone())));
        }
        if self.converting.iter().all(|(_, converted)| converted.number != entry.number) {
            debug_assert!(known.is_none_or(|known| known.number != entry.number), "a replica is created once");
            let (config, meta) = Home::new_replica(&entry.name, entry.created, options);
            // What is set aside may have been a replica of it.
            let mut aside = log.groups.aside().iter().filter_map(|of| channel_of(log.store.meta_before_aside(*of)?));
            let birth =
                if birth == Birth::Delayed && aside.any(|name| name == entry.name) { Birth::Late } else { birth };
            log.groups.create(now, &mut log.store, entry.group(), servers, birth, config, &meta);
        }
        None
    }

    /// The directory no longer has a channel. Returns its replica.
    pub(in crate::streaming) fn forget(&mut self, log: &SharedLog, name: &str, number: u64) -> Option<StreamId> {
        let lowercase = name.to_lowercase();
        if self.channels.get(&lowercase).is_some_and(|entry| entry.number == number) {
            self.channels.remove(&lowercase);
        }
        log.groups.find(group_of(name, number))
    }

    /// The deletion of a channel is committed. Returns its replica, which has left its group.
    pub(in crate::streaming) fn withdraw(
        &mut self,
        (place, log): (usize, &mut SharedLog),
        name: &str,
        number: u64,
    ) -> Option<StreamId> {
        let of = self.forget(log, name, number)?;
        self.led.remove(&(place, of));
        log.groups.remove(of);
        Some(of)
    }

    /// Sets a replica aside that is of another history. An empty one takes its place if the directory has the channel.
    pub(in crate::streaming) fn supersede(
        &mut self,
        (now, options): (&Clock, &Options),
        (place, log): (usize, &mut SharedLog),
        of: StreamId,
    ) {
        let entry = self.entry(log, of).cloned();
        self.led.remove(&(place, of));
        log.groups.set_aside(now, &mut log.store, of);
        let name = log.store.stream_meta(of).and_then(super::name_in_meta).unwrap_or_default();
        tracing::error!("STREAM: The {}", describe_superseded(&name, log.id, of));
        if let Some(entry) = entry {
            let (config, meta) = Home::new_replica(&entry.name, entry.created, options);
            log.groups.create(now, &mut log.store, entry.group(), &self.voters, Birth::Late, config, &meta);
        }
    }

    pub(in crate::streaming) fn elected(&mut self, now: &Clock, log: &mut SharedLog, replica: Replica) {
        let is_wanted = |status: Status| {
            let voters = status.members.iter().filter(|member| member.is_voter && self.voters.contains(&member.id));
            voters.count() == self.voters.len() && status.members.len() == self.voters.len()
        };
        if !log.groups.status(now, &log.store, replica.1).is_some_and(is_wanted) {
            log.groups.set_goal(replica.1, self.revision, &self.voters);
        }
        let is_asked = self.successor().is_some_and(|leader| log.groups.hand_over(now, &log.store, replica.1, leader));
        self.led.insert(replica, is_asked);
        self.handover_at = self.handover_at.or(Some(now.tick() + HANDOVER_NS));
    }

    /// A replica ceases to lead. Returns whether that is not what it was asked to do.
    pub(in crate::streaming) fn deposed(&mut self, replica: Replica) -> bool {
        self.led.remove(&replica) == Some(false)
    }

    pub(in crate::streaming) fn set_leader(&mut self, now: &Clock, leader: Option<ServerId>) {
        (self.leader, self.handover_at, self.look) = (leader, Some(now.tick()), None);
    }

    fn successor(&self) -> Option<ServerId> {
        self.leader.filter(|leader| *leader != self.me)
    }

    pub(in crate::streaming) fn set_goal(&mut self, logs: &mut [SharedLog], revision: u64, voters: Vec<ServerId>) {
        self.led.keys().for_each(|(place, of)| logs[*place].groups.set_goal(*of, revision, &voters));
        (self.revision, self.voters) = (revision, voters);
    }

    /// Whether all channels are led here, and have no members beside those of the goal.
    pub(in crate::streaming) fn is_settled(&self, now: &Clock, logs: &[SharedLog]) -> bool {
        let settled = self.led.keys().filter(|(place, of)| {
            let log = &logs[*place];
            let mut members = log.groups.status(now, &log.store, *of).into_iter().flat_map(|status| status.members);
            members.all(|member| self.voters.contains(&member.id)) && self.entry(log, *of).is_some()
        });
        settled.count() == self.channels.len()
    }

    /// Names a channel whose group cannot count on this node.
    pub(in crate::streaming) fn fault(&self, places: &Places, logs: &[SharedLog]) -> Option<String> {
        let is_current = |entry| replica_of(entry, places, logs).is_some_and(|(log, of)| log.groups.is_current(of));
        let name = &self.channels.values().find(|entry| !entry.is_unborn() && !is_current(entry))?.name;
        Some(format!("channel {name:?} has no leader, or has not caught up"))
    }

    /// For the node that serves: has it step down if it is too far behind to lead a channel, or a log of it does not
    /// write. Returns when to look again.
    pub(in crate::streaming) fn look_for_lag(
        &mut self,
        now: &Clock,
        places: &Places,
        logs: &[SharedLog],
        out: &mut Outbox,
    ) -> Option<Tick> {
        if self.led.len() >= self.channels.len() {
            self.look = None;
            return None;
        }
        let (due, looks) = *self.look.get_or_insert((now.tick() + LOOK_NS, 0));
        if now.tick() < due {
            return Some(due);
        }
        let born = self.channels.values().filter(|entry| !entry.is_unborn());
        let replicas = born.filter_map(|entry| replica_of(entry, places, logs));
        let lagging = replicas.filter(|(log, of)| !log.groups.is_current(*of));
        let is_behind = |status: &Status| status.leader.is_some() || status.is_in_doubt || status.is_catching_up;
        let statuses = lagging.filter_map(|(log, of)| log.groups.status(now, &log.store, of));
        let worst = statuses.filter(|status| status.leader != Some(self.me)).max_by_key(is_behind);
        let looks = worst.as_ref().map_or(0, |_| looks.saturating_add(1));
        if let Some(status) = worst.filter(|it| looks >= if is_behind(it) { LOOKS_BEHIND } else { LOOKS_LEADERLESS }) {
            Notice::Lagging { leader: status.leader }.send(Some(NODE_SHARD), out);
        } else if logs.iter().any(|log| log.groups.is_stalled()) {
            Notice::Lagging { leader: None }.send(Some(NODE_SHARD), out);
        }
        Some(self.look.insert((now.tick() + LOOK_NS, looks)).0)
    }

    /// Does what is due, and returns when there is more.
    pub(in crate::streaming) fn turn(&mut self, now: &Clock, logs: &mut [SharedLog], homes: &[Home]) -> Option<Tick> {
        self.converting.retain(|((place, of), entry)| {
            let SharedLog { store, groups, .. } = &mut logs[*place];
            !homes[*place].convert(now, store, *of, |store, values| {
                groups.convert(now, store, (*of, entry.group()), &entry.voters, values)
            })
        });
        if self.handover_at.take_if(|at| *at <= now.tick()).is_some()
            && let Some(leader) = self.successor().filter(|_| !self.led.is_empty())
        {
            for ((place, of), is_asked) in &mut self.led {
                let SharedLog { store, groups, .. } = &mut logs[*place];
                *is_asked |= groups.hand_over(now, store, *of, leader);
            }
            self.handover_at = Some(now.tick() + HANDOVER_NS);
        }
        self.handover_at.into_iter().chain((!self.converting.is_empty()).then(|| now.tick() + HANDOVER_NS)).min()
    }
}

fn replica_of<'a>(entry: &ChannelEntry, places: &Places, logs: &'a [SharedLog]) -> Option<(&'a SharedLog, StreamId)> {
    let log = logs.iter().find(|log| log.id == places.of(entry.name.as_bytes()).1)?;
    Some((log, log.groups.find(entry.group())?))
}
