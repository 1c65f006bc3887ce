//! The sourcers of one stream: which there are as its configuration changes, and which of them a message is for.
//!
//! A source that an update removes or changes is *retired*: its sourcer stays under its key, also across restarts, until it
//! has deleted its consumers. It begins with that when all sources of the same origin have joined, since any of them may
//! want what those consumers hold. So may a source of that name under another prefix, which may be the same stream.
//! Only at a work queue it does not wait for them.
//! A source that comes back before takes its consumers again, and its position unless it replaces one with the same filters
//! that has a position.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use foldhash::fast::RandomState;
use indexmap::IndexSet;

use super::copier::{Action, Copier, Owner, Requests, Saved};
use super::copy::SourceHeader;
use super::feed::Feed;
use super::sourcer::{Routes, Sourcer, Surroundings};
use crate::base::clock::{Tick, Time};
use crate::jetstream::api::config::origins::{StreamSource, StreamSourceInfo};
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::home::Context;
use crate::jetstream::home::positions::{ArchivedPositions, InheritedSearch, Position};
use crate::storage::log::Pending;
use crate::storage::shared::{Tie, TieKind};

/// Sourcers that earlier updates of one stream have retired. They add up where origins are out of reach or do not export
/// the deletion; the consumers of further ones are left to the operator.
const RETIRED_MAX: usize = 1024;

/// One sourcer for each origin of a stream, and the retired ones; none while it does not copy.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct Sourcers {
    pub(super) by_key: HashMap<u64, Box<Sourcer>, RandomState>,
    /// In the order of the configuration.
    keys: Vec<u64>,
    /// In the order of their retirement.
    retired: IndexSet<u64, RandomState>,
    pub(super) routes: Routes,
    /// The positions from a backup or from before a suspension, until the sourcers begin: a stream in memory has no notes.
    pub(super) restored: ArchivedPositions,
    /// The deliver subjects that another stream has too.
    pub(in crate::jetstream::home) shared_subjects: HashSet<String>,
    /// By the full name of the stream that they copy.
    groups: HashMap<String, Group>,
    /// By the plain name of the stream that they copy: the sourcers that are not retired and have yet to reach it.
    unreached: HashMap<String, HashSet<u64>>,
    /// What a copier has just asked for.
    pub(super) actions: Vec<Action>,
    /// Takes the place of all sourcers during a migration.
    pub(super) feed: Option<Box<Feed>>,
}

/// The sourcers that copy the same stream, or have copied it.
#[derive(Debug, Default)]
struct Group {
    keys: Vec<u64>,
    /// How many of them are not retired and have yet to join.
    unjoined: usize,
}

/// A source that an update has retired.
#[derive(Debug)]
struct Predecessor {
    key: u64,
    origin: StreamSource,
    position: Position,
    /// It has neither reached its origin nor taken the place of another, so its position says nothing.
    is_blank: bool,
}

impl Predecessor {
    /// Where its successor goes on, in a stream that ends at `last`.
    fn hand_over(mut self, last: u64) -> Position {
        if self.position.searched.is_some() {
            self.position.inherited.get_or_insert(InheritedSearch { destinations: self.origin.way().1, upto: last });
        }
        self.position
    }
}

/// Why the sourcers of a stream are set up.
#[derive(Clone, Copy, Debug)]
pub(in crate::jetstream::home) enum Occasion {
    /// The stream was there before, perhaps under other software. If it has just been restored, this commits that.
    Found(Pending),
    /// Its creation, update or deletion is decided, and this commits it.
    Configured(Pending),
}

/// The keys of the origins of a stream, in their order. All that decides which copies an origin yields is in its key.
pub(in crate::jetstream::home) fn keys_of(config: &StreamConfig) -> Vec<u64> {
    let mut taken = HashSet::new();
    let key_of = |origin: &StreamSource| {
        let text = format!("{} {}", config.mirror.is_some(), origin.index_name());
        // A stored configuration may spell one source in two ways.
        let mut keys = (0..).map(|seed| xxhash_rust::xxh3::xxh3_64_with_seed(text.as_bytes(), seed));
        keys.find(|key| taken.insert(*key)).expect("the seeds do not end")
    };
    config.origins().map(key_of).collect()
}

/// Gives the origins that are `coming`, by their keys, the sources whose places they take. The most alike are paired first.
fn pair(leaving: VecDeque<Predecessor>, coming: &[(u64, &StreamSource)]) -> HashMap<u64, Predecessor> {
    let likenesses: [fn(u64, &StreamSource) -> String; 4] = [
        |key, _| key.to_string(),
        |_, origin| format!("{} {:?}", origin.name_with_consumer(), origin.filters()),
        |_, origin| origin.name_with_consumer(),
        |_, origin| origin.full_name().into_owned(),
    ];
    let (mut predecessors, mut alike) = (HashMap::new(), BTreeMap::from([(String::new(), leaving)]));
    for likeness in likenesses {
        for old in std::mem::take(&mut alike).into_values().flatten() {
            alike.entry(likeness(old.key, &old.origin)).or_default().push_back(old);
        }
        for (key, origin) in coming {
            if !alike.is_empty() && !predecessors.contains_key(key) {
                let old = alike.get_mut(&likeness(*key, origin)).and_then(VecDeque::pop_front);
                predecessors.extend(old.map(|old| (*key, old)));
            }
        }
    }
    predecessors
}

/// The streams and ways of sources that differ only in their consumers.
fn twins_of(config: &StreamConfig) -> HashSet<(Cow<'_, str>, (String, String))> {
    let mut seen = HashSet::new();
    let all = config.sources.iter().map(|source| (source.full_name(), source.way()));
    all.filter(|source| !seen.insert(source.clone())).collect()
}

impl Sourcers {
    /// Brings the sourcers in line with the configuration of `owner`. Those whose origins are unchanged notice nothing.
    pub(super) fn configure(
        &mut self,
        context: &mut Context<'_>,
        home: &mut Surroundings<'_>,
        owner: &Owner<'_>,
        occasion: Occasion,
    ) {
        // What is sealed does not change any more.
        let keys = if owner.config.sealed { Vec::new() } else { keys_of(owner.config) };
        let origins: HashMap<u64, &StreamSource> = keys.iter().copied().zip(owner.config.origins()).collect();
        let after = match occasion {
            Occasion::Found(after) => after.max(context.store.pending_of(home.of, context.draft(home.of).last_seq())),
            Occasion::Configured(after) => after,
        };
        let is_found = matches!(occasion, Occasion::Found(_));
        self.limit_retired(context, home, owner);
        if is_found {
            self.recall_retired(context, home, owner, &origins, after);
        }
        let mut repeated = owner.config.repeated_deliver_subjects();
        // The catalog lets a subject that was given up come back only if no other stream has it.
        let shared: Vec<_> = owner.config.deliver_subjects().filter(|to| self.shared_subjects.contains(*to)).collect();
        self.shared_subjects = shared.iter().copied().map(str::to_owned).collect();
        repeated.extend(shared);
        let is_barred = |origin: &StreamSource| origin.deliver_subject().is_some_and(|to| repeated.contains(to));
        let mut leaving = VecDeque::new();
        for key in std::mem::replace(&mut self.keys, keys) {
            let old = &self.by_key[&key].copier;
            if origins.get(&key).is_none_or(|origin| old.origin() != *origin || old.is_barred() != is_barred(origin)) {
                let (origin, position) = (old.origin().clone(), old.position().clone());
                let is_blank = !old.knows_origin() && position.inherited.is_none();
                leaving.push_back(Predecessor { key, origin, position, is_blank });
                self.retire(context, home, key, after);
            }
        }
        let is_coming = |key: &&u64| !self.by_key.contains_key(key) || self.retired.contains(*key);
        let coming: Vec<_> = self.keys.iter().filter(is_coming).map(|key| (*key, origins[key])).collect();
        self.retired.retain(|key| !origins.contains_key(key));
        let mut predecessors = pair(leaving, &coming);
        let (counts, twins) = (is_found.then(|| Counts::of(owner)), twins_of(owner.config));
        for (key, origin) in coming {
            // A blank one has nothing to hand on, unless its search has not ended.
            let predecessor = predecessors.remove(&key).filter(|old| !old.is_blank || old.position.searched.is_some());
            let (is_new, has_twin) = (predecessor.is_none(), twins.contains(&(origin.full_name(), origin.way())));
            let predecessor = predecessor.filter(|old| consumer_of(&old.origin) == consumer_of(origin));
            let mut saved = recall(context, home, owner, origin, key, counts.as_ref());
            let retired = self.remove(context, home, key);
            let has_come_back = retired.is_some();
            saved = retired.unwrap_or(saved);
            // The filters of a configured consumer are not known here, so the position of another says nothing about it.
            // Nor can a new source tell its copies from those that an earlier Leat has made for its twin.
            let begins_anew = !is_found && (origin.consumer.is_some() && predecessor.is_none() || is_new && has_twin);
            let (last, is_mirror) = (context.draft(home.of).last_seq(), owner.config.mirror.is_some());
            // The predecessor counts even if it is behind: its origin may have been restored, and have given numbers again.
            saved.position = match predecessor.filter(|old| old.origin.filters() == origin.filters()) {
                Some(old) if old.is_blank && has_come_back => saved.position,
                Some(old) => old.hand_over(last),
                None if has_come_back => saved.position,
                None if begins_anew => Position::default(),
                None if is_new => saved.position,
                None => unknown(),
            };
            saved.position = self.restored.remove(&key).unwrap_or(saved.position);
            if is_mirror {
                let time = context.draft(home.of).last_time().filter(|_| last > 0).unwrap_or(0);
                saved.position = Position { last, time, searched: None, ..saved.position };
            }
            home.positions.set_origin(context, home.of, key, origin);
            if !is_found || home.positions.consumers(&context.store, home.of, key).is_none() {
                self.actions.extend([Action::SavePosition, Action::SaveConsumers]);
            }
            let requests = Requests::new(owner, origin, key);
            let mut copier = Copier::new(context.now.tick(), requests, saved, after, context.random.u64(..));
            if is_barred(origin) {
                copier.bar("another source has the same deliver subject");
            }
            let header = (!is_mirror).then(|| SourceHeader::new(origin, has_twin));
            self.by_key.insert(key, Box::new(Sourcer::new(key, copier, header, last)));
            self.carry_out(context, home, key);
        }
        self.regroup(context, home);
        home.positions.retain(context, home.of, |key| self.by_key.contains_key(&key));
    }

    /// Carries out what a copier has asked for. Returns the number up to which a mirror is to skip.
    pub(super) fn carry_out(
        &mut self,
        context: &mut Context<'_>,
        home: &mut Surroundings<'_>,
        key: u64,
    ) -> Option<u64> {
        let sourcer = self.by_key.get_mut(&key).expect("the caller has found the sourcer");
        let outcome = sourcer.carry_out(context, home, &mut self.routes, &mut self.actions);
        if sourcer.copier.is_finished() {
            self.retired.shift_remove(&key);
            self.remove(context, home, key);
            home.positions.forget(context, home.of, key);
        } else if outcome.is_joining {
            let name = sourcer.copier.origin().name.clone();
            self.ask_retention(context, home, Some(&name));
        } else if outcome.has_joined {
            let origin = sourcer.copier.origin();
            let group = self.groups.get_mut(&*origin.full_name()).expect("each sourcer has its group");
            group.unjoined -= 1;
            let mut concerned = if group.unjoined == 0 { group.keys.clone() } else { Vec::new() };
            let (name, unreached) = (origin.name.clone(), self.unreached.get_mut(&origin.name));
            if unreached.is_some_and(|keys| keys.remove(&key) && keys.is_empty()) {
                concerned.extend(self.retired.iter().filter(|key| self.by_key[*key].copier.origin().name == name));
            }
            concerned.retain(|key| self.may_delete(*key));
            concerned.into_iter().for_each(|key| self.allow_deletions(context, home, key, true));
        }
        outcome.skip_to
    }

    /// Ends all sourcers, and their consumers when `after` is committed.
    pub(super) fn end_all(&mut self, context: &mut Context<'_>, home: &mut Surroundings<'_>, after: Pending) {
        for key in self.take_keys() {
            self.by_key.get_mut(&key).expect("each key has its sourcer").copier.end(after, &mut self.actions);
            self.remove(context, home, key);
        }
    }

    /// Ends all sourcers of a stream that stays. Their origins go on holding messages for it.
    pub(super) fn suspend_all(&mut self, context: &mut Context<'_>, home: &mut Surroundings<'_>) {
        self.restored.extend(self.keys.iter().map(|key| (*key, self.by_key[key].copier.position().clone())));
        for key in self.take_keys() {
            self.remove(context, home, key);
        }
    }

    /// Ends all sourcers of a stream that is led no longer, and so cannot be changed. The next leader goes on.
    pub(super) fn abandon_all(&mut self, context: &mut Context<'_>, home: &mut Surroundings<'_>) {
        let Self { routes, by_key, .. } = std::mem::take(self);
        routes.keys().for_each(|subject| context.out.unsubscribe(home.account, home.tag, subject));
        by_key.into_values().for_each(|mut sourcer| sourcer.arm(home, None));
    }

    /// How far the stream is with the one that it mirrors, and with its sources.
    pub(in crate::jetstream::home) fn infos(
        &self,
        now: Tick,
        config: &StreamConfig,
    ) -> (Option<StreamSourceInfo>, Vec<StreamSourceInfo>) {
        let mut all: Vec<_> = self.keys.iter().map(|key| self.by_key[key].copier.info(now)).collect();
        if config.mirror.is_some() { (all.pop(), Vec::new()) } else { (None, all) }
    }

    /// By key, whether the sourcers run or are suspended.
    pub(in crate::jetstream::home) fn all_positions(&self) -> impl Iterator<Item = (u64, &Position)> {
        let running = self.keys.iter().map(|key| (*key, self.by_key[key].copier.position()));
        self.restored.iter().map(|(key, position)| (*key, position)).chain(running)
    }

    /// The positions for a backup that has the messages up to `last`, and perhaps later ones.
    pub(in crate::jetstream::home) fn positions(&self, last: u64) -> ArchivedPositions {
        let archived =
            |position: &Position| Position { searched: position.searched.or(Some(last)), ..position.clone() };
        self.keys.iter().map(|key| (*key, archived(self.by_key[key].copier.position()))).collect()
    }

    /// How far it has copied the origins in its own account.
    pub(in crate::jetstream::home) fn ties(&self, time: Time) -> impl Iterator<Item = Tie> {
        let copiers = self.keys.iter().map(|key| &self.by_key[key].copier).filter(|it| it.origin().external.is_none());
        let kind = TieKind::Origin.into();
        // A mirror begins right before its start, which its origin need not have reached.
        copiers.filter(|it| it.position().last >= it.origin().opt_start_seq).map(move |it| Tie {
            stream: it.origin().name.clone(),
            seq: it.position().last,
            kind,
            time,
            created: None,
        })
    }

    fn retire(&mut self, context: &mut Context<'_>, home: &mut Surroundings<'_>, key: u64, after: Pending) {
        let sourcer = self.by_key.get_mut(&key).expect("each key has its sourcer");
        sourcer.retire(context.now.tick(), after, &mut self.actions);
        self.retired.insert(key);
        self.carry_out(context, home, key);
    }

    /// Retires the sources that the store remembers, and that are none of these `origins`.
    fn recall_retired(
        &mut self,
        context: &mut Context<'_>,
        home: &mut Surroundings<'_>,
        owner: &Owner<'_>,
        origins: &HashMap<u64, &StreamSource>,
        after: Pending,
    ) {
        for (key, origin) in home.positions.origins(&context.store, home.of) {
            if !origins.contains_key(&key) {
                let (requests, saved) =
                    (Requests::new(owner, &origin, key), recall(context, home, owner, &origin, key, None));
                let copier = Copier::new(context.now.tick(), requests, saved, after, context.random.u64(..));
                self.by_key.insert(key, Box::new(Sourcer::new(key, copier, None, 0)));
                self.retire(context, home, key, after);
            }
        }
    }

    /// Gives up those of too many retired sourcers that are the least likely to have consumers: those that know nothing of
    /// their origins, and the latest.
    fn limit_retired(&mut self, context: &mut Context<'_>, home: &mut Surroundings<'_>, owner: &Owner<'_>) {
        if self.retired.len() > RETIRED_MAX {
            let (count, name) = (self.retired.len() - RETIRED_MAX, &owner.config.name);
            tracing::warn!(
                "JetStream stream '{} > {name}' gives up deleting the consumers of {count} removed sources, which may \
                 hold messages back; delete them on the origin streams",
                owner.account
            );
            self.retired.sort_by_key(|key| !self.by_key[key].copier.knows_origin());
            for key in self.retired.split_off(RETIRED_MAX) {
                self.remove(context, home, key);
            }
        }
    }

    /// Sorts the sourcers into groups, and tells each whether it may delete what others might need.
    fn regroup(&mut self, context: &mut Context<'_>, home: &mut Surroundings<'_>) {
        (self.groups, self.unreached) = Default::default();
        let all: Vec<u64> = self.keys.iter().chain(&self.retired).copied().collect();
        for key in &all {
            let (copier, copies) = (&self.by_key[key].copier, !self.retired.contains(key));
            let group = self.groups.entry(copier.origin().full_name().into_owned()).or_default();
            group.keys.push(*key);
            group.unjoined += usize::from(copies && !copier.has_joined());
            if copies && !copier.has_joined() {
                self.unreached.entry(copier.origin().name.clone()).or_default().insert(*key);
            }
        }
        for key in all {
            self.allow_deletions(context, home, key, self.may_delete(key));
        }
        // The sources that a retired one waits for may be out of reach, so that none begins to join.
        self.ask_retention(context, home, None);
    }

    /// Has the retired sourcers of this name, or all, [`Copier::ask_retention`].
    fn ask_retention(&mut self, context: &mut Context<'_>, home: &mut Surroundings<'_>, name: Option<&str>) {
        for key in &self.retired {
            let old = self.by_key.get_mut(key).expect("each key has its sourcer");
            if name.is_none_or(|name| old.copier.origin().name == name) {
                old.copier.ask_retention(context.now.tick(), &mut self.actions);
                old.carry_out(context, home, &mut self.routes, &mut self.actions);
            }
        }
    }

    fn may_delete(&self, key: u64) -> bool {
        self.by_key.get(&key).map(|sourcer| sourcer.copier.origin()).is_some_and(|origin| {
            let is_unreached = self.unreached.get(&origin.name).is_some_and(|keys| !keys.is_empty());
            self.groups[&*origin.full_name()].unjoined == 0 && !(is_unreached && self.retired.contains(&key))
        })
    }

    /// See [`Copier::allow_deletions`]. The sourcer may have finished since its group was made.
    fn allow_deletions(&mut self, context: &mut Context<'_>, home: &mut Surroundings<'_>, key: u64, are_allowed: bool) {
        if let Some(sourcer) = self.by_key.get_mut(&key) {
            sourcer.copier.allow_deletions(context.now.tick(), are_allowed);
            sourcer.carry_out(context, home, &mut self.routes, &mut self.actions);
        }
    }

    fn take_keys(&mut self) -> Vec<u64> {
        (self.groups, self.unreached) = Default::default();
        self.keys.drain(..).chain(self.retired.drain(..)).collect()
    }

    /// Ends a sourcer, if there is one with this key, and leaves its consumers as they are.
    fn remove(&mut self, context: &mut Context<'_>, home: &mut Surroundings<'_>, key: u64) -> Option<Saved> {
        let mut sourcer = self.by_key.remove(&key)?;
        let saved = sourcer.copier.suspend(&mut self.actions);
        sourcer.carry_out(context, home, &mut self.routes, &mut self.actions);
        sourcer.arm(home, None);
        Some(saved)
    }
}

fn consumer_of(origin: &StreamSource) -> Option<&str> {
    origin.consumer.as_ref().map(|consumer| &*consumer.name)
}

/// How many sources of a stream that was found share a name, and how many the name of a position of an earlier Leat.
struct Counts<'a> {
    names: HashMap<&'a str, usize>,
    earlier_keys: HashMap<String, usize>,
}

impl<'a> Counts<'a> {
    fn of(owner: &Owner<'a>) -> Self {
        let mut counts = Self { names: HashMap::new(), earlier_keys: HashMap::new() };
        for origin in owner.config.origins() {
            *counts.names.entry(&origin.name).or_default() += 1;
            *counts.earlier_keys.entry(owner.earlier_key(origin)).or_default() += 1;
        }
        counts
    }
}

/// What the store has of a copier. With `counts`, earlier software may have left something.
fn recall(
    context: &Context<'_>,
    home: &Surroundings<'_>,
    owner: &Owner<'_>,
    origin: &StreamSource,
    key: u64,
    counts: Option<&Counts<'_>>,
) -> Saved {
    let earlier_position = || {
        // A position that several sources have shared is that of none.
        let name =
            Some(owner.earlier_key(origin)).filter(|name| counts.is_some_and(|all| all.earlier_keys[name] == 1))?;
        home.positions.get_earlier(&context.store, home.of, &name)
    };
    let earlier_consumers = || Some(owner.earlier_consumers(origin, counts?.names[&*origin.name] > 1));
    let consumers = home.positions.consumers(&context.store, home.of, key).or_else(earlier_consumers);
    Saved {
        position: home.positions.get(&context.store, home.of, key).or_else(earlier_position).unwrap_or_else(unknown),
        is_recovered: consumers.is_some(),
        consumers: consumers.unwrap_or_default(),
    }
}

/// The position of a source that may have copies anywhere in the stream.
fn unknown() -> Position {
    Position { searched: Some(0), ..Position::default() }
}
