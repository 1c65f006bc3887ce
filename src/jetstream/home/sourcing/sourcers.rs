//! The sourcers of one stream: which there are as its configuration changes, and which of them a message is for.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::{Arc, Weak};

use foldhash::fast::RandomState;

use super::copier::{Action, Copier, Owner, Requests, Saved};
use super::copy::SourceHeader;
use super::sourcer::{Routes, Sourcer, Surroundings};
use crate::base::clock::Tick;
use crate::jetstream::api::config::origins::{StreamSource, StreamSourceInfo};
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::home::Context;
use crate::jetstream::home::positions::{ArchivedPositions, Position};
use crate::storage::log::Pending;

/// One sourcer for each origin of a stream; none while it does not copy.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct Sourcers {
    pub(super) by_key: HashMap<u64, Box<Sourcer>, RandomState>,
    /// In the order of the configuration.
    keys: Vec<u64>,
    pub(super) routes: Routes,
    /// The positions from a backup, until the sourcers begin: a stream in memory has no notes.
    pub(super) restored: ArchivedPositions,
    /// By the stream that they copy: see [`Copier::join_with`].
    joining: HashMap<String, Weak<()>>,
    /// What a copier has just asked for.
    pub(super) actions: Vec<Action>,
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

/// Sourcers by what they have in common.
type Alike = BTreeMap<String, VecDeque<Box<Sourcer>>>;

/// Gives the origins that are `coming`, by their keys, the sourcers whose places they take. Also returns those that end,
/// by the streams that they copy.
///
/// The most alike are paired first. A successor deletes the consumers of its predecessor, so one that took the
/// predecessor of another would let an interest stream drop the messages of that one.
fn pair(leaving: VecDeque<Box<Sourcer>>, coming: &[(u64, &StreamSource)]) -> (HashMap<u64, Box<Sourcer>>, Alike) {
    let likenesses: [fn(u64, &StreamSource) -> String; 4] = [
        |key, _| key.to_string(),
        |_, origin| format!("{} {:?}", origin.name_with_consumer(), origin.filters()),
        |_, origin| origin.name_with_consumer(),
        |_, origin| origin.full_name().into_owned(),
    ];
    let (mut predecessors, mut alike) = (HashMap::new(), Alike::from([(String::new(), leaving)]));
    for likeness in likenesses {
        for old in std::mem::take(&mut alike).into_values().flatten() {
            alike.entry(likeness(old.key, old.copier.origin())).or_default().push_back(old);
        }
        for (key, origin) in coming {
            if !alike.is_empty() && !predecessors.contains_key(key) {
                let old = alike.get_mut(&likeness(*key, origin)).and_then(VecDeque::pop_front);
                predecessors.extend(old.map(|old| (*key, old)));
            }
        }
    }
    (predecessors, alike)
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
        let ids = origins.iter().map(|(key, origin)| owner.id(origin, *key)).collect();
        for sourcer in self.by_key.values_mut() {
            sourcer.copier.leave_consumers_of(&ids, &mut self.actions);
            if !self.actions.is_empty() {
                sourcer.carry_out(context, home, &mut self.routes, &mut self.actions);
            }
        }
        let repeated = owner.config.repeated_deliver_subjects();
        let is_barred = |origin: &StreamSource| origin.deliver_subject().is_some_and(|to| repeated.contains(to));
        let is_changed = |key: &u64, by_key: &HashMap<u64, Box<Sourcer>, RandomState>| {
            let copier = &by_key[key].copier;
            origins.get(key).is_none_or(|origin| copier.origin() != *origin || copier.is_barred() != is_barred(origin))
        };
        let changed = std::mem::replace(&mut self.keys, keys).into_iter().filter(|key| is_changed(key, &self.by_key));
        let changed = changed.collect::<Vec<_>>().into_iter();
        let leaving = changed.map(|key| self.by_key.remove(&key).expect("each key has its sourcer")).collect();
        let coming = self.keys.iter().filter(|key| !self.by_key.contains_key(key)).map(|key| (*key, origins[key]));
        let (mut predecessors, mut ending) = pair(leaving, &coming.collect::<Vec<_>>());
        let after = match occasion {
            Occasion::Found(after) => after.max(context.store.pending_of(home.of, context.draft(home.of).last_seq())),
            Occasion::Configured(after) => after,
        };
        let is_found = matches!(occasion, Occasion::Found(_));
        let counts = is_found.then(|| Counts::of(owner));
        self.joining.retain(|_, group| group.strong_count() > 0);
        let twins = twins_of(owner.config);
        for key in self.keys.clone() {
            if self.by_key.contains_key(&key) {
                continue;
            }
            let origin = origins[&key];
            let predecessor = predecessors.remove(&key);
            let (is_new, has_twin) = (predecessor.is_none(), twins.contains(&(origin.full_name(), origin.way())));
            let keeps_consumer =
                predecessor.as_ref().is_some_and(|old| consumer_of(old.copier.origin()) == consumer_of(origin));
            let mut saved = match predecessor {
                Some(predecessor) => self.inherit(context, home, predecessor, origin),
                None => recall(context, home, owner, origin, key, counts.as_ref()),
            };
            saved.position = self.restored.remove(&key).unwrap_or(saved.position);
            // The filters of a configured consumer are not known here, so the position of another says nothing about it.
            // Nor can a new source tell its copies from those that an earlier Leat has made for its twin.
            if !is_found && (origin.consumer.is_some() && !keeps_consumer || is_new && has_twin) {
                saved.position = Position::default();
            }
            let (last, is_mirror) = (context.draft(home.of).last_seq(), owner.config.mirror.is_some());
            if is_mirror {
                let time = context.draft(home.of).last_time().filter(|_| last > 0).unwrap_or(0);
                saved.position = Position { last, time, searched: None, ..saved.position };
            }
            let requests = Requests::new(owner, origin, key);
            let mut copier = Copier::new(context.now.tick(), requests, saved, after, context.random.u64(..));
            // It may copy what those have copied that end, so their consumers stay until it has its own.
            for old in ending.remove(&*origin.full_name()).into_iter().flatten() {
                copier.take_over(self.inherit(context, home, old, origin).consumers);
            }
            if origin.consumer.is_none() {
                let group = self.joining.entry(origin.full_name().into_owned()).or_default();
                let alive = group.upgrade().unwrap_or_default();
                *group = Arc::downgrade(&alive);
                copier.join_with(alive);
            }
            if home.positions.consumers(&context.store, home.of, key).as_deref() != Some(copier.consumers()) {
                self.actions.extend([Action::SavePosition, Action::SaveConsumers]);
            }
            if is_barred(origin) {
                copier.bar("another source has the same deliver subject");
            }
            let header = (!is_mirror).then(|| SourceHeader::new(origin, has_twin));
            let mut sourcer = Box::new(Sourcer::new(key, copier, header, last));
            sourcer.carry_out(context, home, &mut self.routes, &mut self.actions);
            self.by_key.insert(key, sourcer);
        }
        ending.into_values().flatten().for_each(|sourcer| self.end(context, home, sourcer, after));
        home.positions.retain(context, home.of, &self.keys.iter().copied().collect());
    }

    /// Ends all sourcers, and their consumers when `after` is committed.
    pub(super) fn end_all(&mut self, context: &mut Context<'_>, home: &mut Surroundings<'_>, after: Pending) {
        for key in std::mem::take(&mut self.keys) {
            let sourcer = self.by_key.remove(&key).expect("each key has its sourcer");
            self.end(context, home, sourcer, after);
        }
    }

    /// Ends all sourcers of a stream that stays. Their origins go on holding messages for it.
    pub(super) fn suspend_all(&mut self, context: &mut Context<'_>, home: &mut Surroundings<'_>) {
        for key in std::mem::take(&mut self.keys) {
            let mut sourcer = self.by_key.remove(&key).expect("each key has its sourcer");
            sourcer.copier.suspend(&mut self.actions);
            self.dismiss(context, home, sourcer);
        }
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

    /// The positions for a backup that has the messages up to `last`, and perhaps later ones.
    pub(in crate::jetstream::home) fn positions(&self, last: u64) -> ArchivedPositions {
        let archived =
            |position: &Position| Position { searched: position.searched.or(Some(last)), ..position.clone() };
        self.by_key.iter().map(|(key, sourcer)| (*key, archived(sourcer.copier.position()))).collect()
    }

    /// Ends a sourcer whose place another takes. That one deletes its consumers once it has its own, so an interest stream
    /// lets nothing go in between. With the same filters and consumer it also goes on where this one was.
    fn inherit(
        &mut self,
        context: &mut Context<'_>,
        home: &mut Surroundings<'_>,
        mut predecessor: Box<Sourcer>,
        origin: &StreamSource,
    ) -> Saved {
        let mut saved = predecessor.copier.suspend(&mut self.actions);
        let old = predecessor.copier.origin();
        if old.filters() != origin.filters() || consumer_of(old) != consumer_of(origin) {
            saved.position = unknown();
        }
        self.dismiss(context, home, predecessor);
        saved
    }

    fn end(
        &mut self,
        context: &mut Context<'_>,
        home: &mut Surroundings<'_>,
        mut sourcer: Box<Sourcer>,
        after: Pending,
    ) {
        sourcer.copier.end(after, &mut self.actions);
        self.dismiss(context, home, sourcer);
    }

    fn dismiss(&mut self, context: &mut Context<'_>, home: &mut Surroundings<'_>, mut sourcer: Box<Sourcer>) {
        sourcer.carry_out(context, home, &mut self.routes, &mut self.actions);
        sourcer.arm(home, None);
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
    Saved {
        position: home.positions.get(&context.store, home.of, key).or_else(earlier_position).unwrap_or_else(unknown),
        consumers: home
            .positions
            .consumers(&context.store, home.of, key)
            .or_else(earlier_consumers)
            .unwrap_or_default(),
    }
}

/// The position of a source that may have copies anywhere in the stream.
fn unknown() -> Position {
    Position { searched: Some(0), ..Position::default() }
}
