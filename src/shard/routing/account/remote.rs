//! What other servers want, in the index of an account, and the journal from which they are told what is wanted here.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use smallvec::SmallVec;

use super::{Account, Target, is_choosy};
use crate::base::subject;
use crate::shard::neighbours::delivery::Recipient;
use crate::shard::neighbours::descriptor::{Holder, Provenance, Side, Stake};
use crate::shard::neighbours::replies::without_prefix;
use crate::shard::routing::deliver::pick;
use crate::shard::routing::tally::{join_key, split_key};
use crate::shard::slots::SubSlot;
use crate::wire::mqtt::link::QUEUED_PREFIX;

/// Other servers that want the messages of a subject.
#[derive(Debug, Default)]
pub(crate) struct RemoteInterest {
    /// Where somebody has subscribed without queue group. Those of one connection stand side by side.
    pub(crate) plain: SmallVec<[Arc<Holder>; 2]>,
    pub(crate) groups: Vec<RemoteGroup>,
    /// The subject is one for answers to another cluster.
    pub(crate) way_back: Option<Arc<Holder>>,
}

/// A queue group with members on other servers.
#[derive(Clone, Debug)]
pub(crate) struct RemoteGroup {
    pub(crate) name: Arc<[u8]>,
    /// Each with its number of members.
    holders: SmallVec<[(Arc<Holder>, u32); 2]>,
}

impl RemoteInterest {
    /// Whether a message reaches a member of a queue group there, or anybody if the name is empty.
    pub(crate) fn wants(&self, name: &[u8], provenance: &Provenance<'_>) -> bool {
        let plain = self.plain.iter().chain(&self.way_back).filter(|_| name.is_empty());
        let groups = self.groups.iter().filter(|group| name.is_empty() || *group.name == *name);
        plain
            .chain(groups.flat_map(|group| &group.holders).map(|(holder, _)| holder))
            .any(|holder| provenance.may_reach(holder))
    }

    pub(crate) fn group(&self, name: &[u8]) -> Option<&RemoteGroup> {
        self.groups.iter().find(|group| *group.name == *name)
    }
}

impl RemoteGroup {
    pub(crate) fn holders(&self) -> impl Iterator<Item = &Holder> {
        self.holders.iter().map(|(holder, _)| &**holder)
    }

    /// Chooses among the nearest members that a message may reach, with equal chances for each.
    pub(crate) fn choose(&self, provenance: &Provenance<'_>, rng: &mut fastrand::Rng) -> Option<Recipient<'_>> {
        self.choose_among(|holder| provenance.may_reach(holder), rng)
    }

    /// The same for a message that is passed on: in any direction but to other clusters, and to the leafnodes of its
    /// `origin`. The reference gives it to the subscribers outside of groups once more, so servers without those come
    /// first.
    pub(crate) fn choose_heir(
        &self,
        plain: &[Arc<Holder>],
        origin: &[u8],
        rng: &mut fastrand::Rng,
    ) -> Option<Recipient<'_>> {
        let is_near = |holder: &Holder| match holder.descriptor.side {
            Side::Gateway => false,
            Side::Hub => true,
            _ => origin.is_empty() || holder.origin() != origin,
        };
        let has_plain = |holder: &Holder| {
            plain.binary_search_by_key(&holder.descriptor.address, |plain| plain.descriptor.address).is_ok()
        };
        self.choose_among(|holder| is_near(holder) && !has_plain(holder), rng)
            .or_else(|| self.choose_among(is_near, rng))
    }

    /// Members on the other servers of this cluster.
    pub(crate) fn members_in_cluster(&self) -> u64 {
        self.holders.iter().filter(|(holder, _)| distance(holder) == 0).map(|(_, weight)| u64::from(*weight)).sum()
    }

    pub(crate) fn choose_among(
        &self,
        is_reached: impl Fn(&Holder) -> bool,
        rng: &mut fastrand::Rng,
    ) -> Option<Recipient<'_>> {
        let reached = self.holders.iter().filter(|(holder, _)| is_reached(holder));
        let ranked: SmallVec<[_; 4]> = reached.map(|(holder, weight)| (distance(holder), &**holder, *weight)).collect();
        let least = ranked.iter().map(|(distance, ..)| *distance).min()?;
        let nearest = ranked.iter().filter(|(distance, ..)| *distance == least);
        let members: u64 = nearest.clone().map(|(.., weight)| u64::from(*weight)).sum();
        pick(nearest.map(|(_, holder, weight)| ((&*holder.descriptor, Some(&*self.name)), *weight)), rng.u64(..members))
    }
}

/// The own cluster comes first, then leafnodes and hubs, then other clusters by their round trips.
fn distance(holder: &Holder) -> u64 {
    match holder.descriptor.side {
        Side::Route if holder.origin().is_empty() => 0,
        Side::Gateway => holder.descriptor.rtt.load(Ordering::Relaxed).max(2),
        _ => 1,
    }
}

/// What the neighbours of a shard are told of one account.
#[derive(Default)]
pub(crate) struct InterestJournal {
    pub(crate) of: Journalled,
    /// Changes of interest that this shard's neighbours are yet to be told.
    pub(crate) entries: Vec<JournalEntry>,
    /// Subscriptions of which other servers are not told.
    untold: Vec<SubSlot>,
}

/// Whose changes of interest are kept in the journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Journalled {
    #[default]
    Nobody,
    /// Clients, services and spokes: all that routes are told.
    Near,
    All,
}

/// A change of interest.
#[derive(Debug)]
pub(crate) struct JournalEntry {
    /// `None` for clients and services of this server.
    pub(crate) holder: Option<Arc<Holder>>,
    pub(crate) key: Box<[u8]>,
    pub(crate) by: i64,
}

/// What other servers offer, by the patterns that they want. A look-up could not tell those from a subscriber of `>`.
#[derive(Debug, Default)]
pub(crate) struct RemoteServices {
    mqtt_stores: i64,
    jetstream_calls: i64,
}

impl RemoteServices {
    fn count(&mut self, holder: &Holder, key: &[u8], by: i64) {
        if key.strip_prefix(QUEUED_PREFIX) == Some(b">") {
            self.mqtt_stores += by;
        } else if key.starts_with(b"$JS.API.") && matches!(holder.descriptor.side, Side::Route | Side::Gateway) {
            self.jetstream_calls += by;
        }
    }

    /// Whether a nats-server keeps sessions of MQTT.
    pub(crate) fn has_mqtt_store(&self) -> bool {
        self.mqtt_stores > 0
    }

    /// Whether a server of the cluster or the super-cluster has JetStream.
    pub(crate) fn has_jetstream(&self) -> bool {
        self.jetstream_calls > 0
    }
}

impl Account {
    /// The weight of another server's interest in `key` changes.
    pub(crate) fn neighbour_interest(&mut self, holder: &Arc<Holder>, key: &[u8], old: u32, new: u32) {
        let number = holder.number;
        let is_choosy = || u32::from(holder.descriptor.exports.patterns().any(is_choosy));
        let (_, entries) = self.holders.entry(number).or_insert_with(|| {
            self.acks.choosy += is_choosy();
            (holder.clone(), 0)
        });
        *entries = *entries + usize::from(new > 0) - usize::from(old > 0);
        if *entries == 0 {
            self.acks.choosy -= is_choosy();
            self.holders.remove(&number);
        }
        self.services.count(holder, key, i64::from(new > 0) - i64::from(old > 0));
        self.replace(key, |weight| Target::Neighbour { holder: number, weight }, old, new);
        let (pattern, queue) = split_key(key);
        self.update_memo(pattern, queue, |_| false);
        let is_near = holder.descriptor.side == Side::Spoke;
        if matches!(holder.stake, Stake::Interest { .. }) && (is_near || self.journal.of == Journalled::All) {
            self.note(Some(holder), pattern, queue, i64::from(new) - i64::from(old));
        }
    }

    #[inline]
    pub(super) fn note(&mut self, holder: Option<&Arc<Holder>>, pattern: &[u8], queue: Option<&[u8]>, by: i64) {
        if self.journal.of != Journalled::Nobody {
            let key = join_key(pattern, queue)[..].into();
            self.journal.entries.push(JournalEntry { holder: holder.cloned(), key, by });
            self.changed.for_neighbours.insert(self.number);
        }
    }

    /// Adds a subscription for good, of which neither other shards nor other servers are told.
    pub(crate) fn subscribe_untold(&mut self, pattern: &[u8], slot: SubSlot) {
        let journalled = std::mem::take(&mut self.journal.of);
        self.subscribe_here(pattern, None, slot);
        self.journal.of = journalled;
        self.journal.untold.push(slot);
    }

    /// Calls `visit` for all interest, as a journal from the beginning would add up to it.
    pub(crate) fn each_interest(&self, mut visit: impl FnMut(Option<&Holder>, &[u8], i64)) {
        self.index.for_each(|pattern, queue, target| {
            let (holder, weight) = match target {
                Target::Sub(slot) if self.journal.untold.contains(&slot) => return,
                Target::Sub(_) => (None, 1),
                Target::Sibling { weight, .. } => (None, weight),
                Target::Neighbour { holder, weight } => (Some(&*self.holders[&holder].0), weight),
            };
            if holder.is_none_or(|holder| matches!(holder.stake, Stake::Interest { .. })) {
                visit(holder, &join_key(pattern, queue), weight.into());
            }
        });
    }

    /// Whether a group has members on other servers to which `subject` may not go.
    pub(crate) fn withholds(&self, subject: &[u8], group: &[u8]) -> bool {
        let mut matches = subject::Matches::default();
        self.index.matches(subject, &mut matches);
        let mut members = matches.queues.iter().filter(|queue| *queue.name == *group).flat_map(|queue| &queue.members);
        members.any(|member| match member {
            Target::Neighbour { holder, .. } => {
                !self.holders[holder].0.descriptor.exports.lets_message(subject, Some(group))
            }
            Target::Sub(_) | Target::Sibling { .. } => false,
        })
    }

    /// Whether the other servers among the matches may have all subjects that begin with these tokens.
    pub(super) fn exports_all_under(&self, stem: &[u8]) -> bool {
        let members = self.matches.queues.iter().flat_map(|group| &group.members);
        self.holders.is_empty()
            || self.matches.plain.iter().chain(members).all(|target| match target {
                Target::Neighbour { holder, .. } => self.holders[holder].0.descriptor.exports.lets_all_under(stem),
                Target::Sub(_) | Target::Sibling { .. } => true,
            })
    }

    /// The other servers among the matches of `subject`, as far as it may go to them.
    pub(super) fn remote_matches(&self, subject: &[u8]) -> Option<Box<RemoteInterest>> {
        if self.holders.is_empty() {
            return None;
        }
        let allowed = |target: &Target, queue: Option<&[u8]>| {
            let Target::Neighbour { holder, weight } = target else { return None };
            let holder = &self.holders[holder].0;
            holder.descriptor.exports.lets_message(without_prefix(subject), queue).then(|| (holder.clone(), *weight))
        };
        let mut remote = RemoteInterest::default();
        for (holder, _) in self.matches.plain.iter().filter_map(|target| allowed(target, None)) {
            match holder.stake {
                Stake::Answer { .. } => remote.way_back = Some(holder),
                Stake::Interest { .. } | Stake::Assumed => remote.plain.push(holder),
            }
        }
        remote.plain.sort_unstable_by_key(|holder| (holder.descriptor.address, holder.number));
        remote.plain.dedup_by_key(|holder| holder.number);
        for group in &self.matches.queues {
            let holders: SmallVec<_> =
                group.members.iter().filter_map(|target| allowed(target, Some(&group.name))).collect();
            if !holders.is_empty() {
                remote.groups.push(RemoteGroup { name: group.name.clone(), holders });
            }
        }
        (!remote.plain.is_empty() || !remote.groups.is_empty() || remote.way_back.is_some()).then(|| Box::new(remote))
    }
}
