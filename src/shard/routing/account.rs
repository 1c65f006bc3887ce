//! One account on one shard: the subscription index, what other shards want, and memoised destinations.
//!
//! Own subscriptions and the interest of other shards stand in the same index, so one look-up gives a message's
//! whole [`Destinations`]. Those are memoised per literal subject. A SUB or UNSUB of a literal subject touches only
//! that subject's entry; one with wildcards moves the account's generation on, which voids all entries lazily.
//!
//! Subjects with one [`stem`] need no entry each. They are served by the destinations that were looked up last, or by those of
//! their *stand-in*: the subject with `*` as its last token, which nobody can subscribe to by name.

mod filtered_members;
mod interest_index;
mod memo;
pub(crate) mod remote;
mod stem;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use hashbrown::HashMap;
use smallvec::SmallVec;

use crate::auth::access_table::AccountFacts;
use crate::auth::accounts::load::MemoryCharge;
use crate::auth::rights::permissions::Permissions;
use crate::auth::{AccountNo, PermissionsId};
use crate::base::subject::{self, Matches};
use crate::shard::links::masks::{SiblingMask, SiblingPos};
use crate::shard::slots::SubSlot;
use crate::shard::snapshot::IndexSnapshot;

use crate::shard::rules::{Rule, broken};
use crate::shard::service::Joined;

use super::changed::ChangedAccounts;
use super::tally::{InterestChange, Tally, join_key, split_key};
use crate::shard::neighbours::descriptor::{Holder, Provenance, Stake};
use filtered_members::FilteredMembers;
use interest_index::InterestIndex;
use memo::DestinationMemo;
use remote::{InterestJournal, RemoteInterest};
use stem::Stem;

/// A receiver of the messages of a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Target {
    /// A subscription of this shard.
    Sub(SubSlot),
    /// Another shard: `weight` queue members there, or 1 for any number of plain subscriptions.
    Sibling { pos: SiblingPos, weight: u32 },
    /// Another server, by the number of its [`Holder`], with so many queue members, or 1 for any number of others.
    Neighbour { holder: u32, weight: u32 },
}

/// Where messages of one subject go.
#[derive(Debug, Default)]
pub(crate) struct Destinations {
    generation: u64,
    /// In place, like `plain`: among many subjects each pointer to follow is a cache miss.
    subject: SmallVec<[u8; 32]>,
    /// If they are also those of the subjects that share it, and that nobody has subscribed to literally.
    stem: Option<Stem>,
    /// Plain subscriptions of this shard.
    pub(crate) plain: SmallVec<[SubSlot; 4]>,
    /// Siblings with plain subscriptions.
    pub(crate) siblings: SiblingMask,
    /// One entry per queue group name.
    pub(crate) queues: Vec<QueueMembers>,
    /// Other servers; `None` if nobody there wants it.
    pub(crate) remote: Option<Box<RemoteInterest>>,
    /// The rules that allowed a publish to `subject` last: the next one under the same rules needs no other look-up.
    permitted: Cell<Option<PermissionsId>>,
}

impl Destinations {
    #[inline(always)]
    fn is_of(&self, subject: &[u8]) -> bool {
        subject::is_same(&self.subject, subject)
    }

    /// Whether all of them get each message, with nothing to choose.
    #[inline]
    pub(crate) fn are_plain(&self) -> bool {
        self.queues.is_empty() && self.remote.as_ref().is_none_or(|it| it.groups.is_empty() && it.way_back.is_none())
    }

    /// The other servers with plain subscriptions.
    #[inline]
    pub(crate) fn holders(&self) -> &[Arc<Holder>] {
        self.remote.as_ref().map_or(&[], |remote| &remote.plain)
    }

    /// Whether both are plain, and name the same receivers.
    #[inline(always)]
    pub(crate) fn are_like(&self, other: &Self) -> bool {
        self.plain == other.plain
            && self.siblings == other.siblings
            && self.are_plain()
            && other.are_plain()
            && self.holders().iter().map(Arc::as_ptr).eq(other.holders().iter().map(Arc::as_ptr))
    }

    /// Whether nobody wants messages of the subject.
    pub(crate) fn is_empty(&self) -> bool {
        !self.is_wanted_here() && self.remote.is_none()
    }

    /// Whether anybody wants them beside some plain subscriptions of this shard.
    pub(crate) fn is_wanted_beside(&self, these: &[SubSlot]) -> bool {
        let is_wanted_elsewhere = !self.siblings.is_empty() || self.remote.is_some();
        is_wanted_elsewhere || !self.queues.is_empty() || self.plain.iter().any(|slot| !these.contains(slot))
    }

    /// Whether other servers want them, and nobody on this one does.
    pub(crate) fn is_only_remote(&self) -> bool {
        !self.is_wanted_here() && self.remote.is_some()
    }

    pub(crate) fn is_wanted_here(&self) -> bool {
        !self.plain.is_empty() || !self.siblings.is_empty() || !self.queues.is_empty()
    }

    /// The same with nobody but its queue groups.
    pub(crate) fn groups_only(&self) -> Self {
        let remote = self
            .remote
            .as_ref()
            .map(|remote| RemoteInterest { groups: remote.groups.clone(), ..RemoteInterest::default() });
        Self { queues: self.queues.clone(), remote: remote.map(Box::new), ..Self::default() }
    }

    /// The members of a group on this server, if it has any.
    pub(crate) fn queue(&self, name: &[u8]) -> Option<&QueueMembers> {
        self.queues.iter().find(|queue| *queue.name == *name)
    }
}

/// The members of one queue group.
#[derive(Clone, Debug, Default)]
pub(crate) struct QueueMembers {
    /// Name of the group.
    pub(crate) name: Box<[u8]>,
    /// Members on this shard.
    pub(crate) local: Vec<SubSlot>,
    /// Members elsewhere: sibling and count.
    pub(crate) siblings: SmallVec<[(SiblingPos, u32); 2]>,
    /// Sum of `siblings`.
    pub(crate) sibling_weight: u32,
    /// None of those may have the subject.
    pub(crate) is_denied: bool,
}

/// How the index of an account has been used, for `/subsz`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// Subscriptions of clients that have come.
    pub(crate) inserts: u64,
    /// And those that have gone.
    pub(crate) removes: u64,
    /// Destinations found in the memo.
    hits: u64,
    /// Destinations that had to be made.
    misses: u64,
}

/// One account on one shard.
#[derive(Default)]
pub(crate) struct Account {
    /// Account name.
    pub(crate) name: Rc<str>,
    /// Messages of its clients may go to other accounts.
    pub(crate) crosses: bool,
    /// Subjects that its clients publish to may be mapped.
    pub(crate) maps: bool,
    /// It has a destination for the traces of messages with `traceparent`.
    pub(crate) samples: bool,
    pub(crate) usage: Usage,
    /// What the subscriptions of its clients here take, and what it is charged for that.
    subscription_bytes: usize,
    memory: MemoryCharge,
    number: AccountNo,
    changed: Rc<ChangedAccounts>,
    index: InterestIndex,
    memo: DestinationMemo,
    matches: Matches<Target>,
    /// Own interest, as the other shards are told it; `None` if there are none.
    interest: Option<Tally>,
    filtered: FilteredMembers,
    /// Of other servers' interest, by number, each with the count of its entries in the index.
    holders: HashMap<u32, (Arc<Holder>, usize), foldhash::fast::RandomState>,
    pub(crate) journal: InterestJournal,
    /// What the service takes beside what its subscriptions say, and the subscriptions that take it, ascending.
    joined: Option<(Joined, Box<[SubSlot]>)>,
    /// Subjects that the service wants to know the interest in; `None` where it never has.
    watched: Option<Box<Watched>>,
    acks: AckChoosers,
    pub(crate) services: remote::RemoteServices,
}

/// Counts those who tell acknowledgements apart.
#[derive(Default)]
struct AckChoosers {
    /// Subscriptions that get some of the [`ACKS`] and not others, but for those that `by_stream` counts.
    choosy: u32,
    /// Those that get the usual acknowledgements of whole streams, or none of them: of leaders in a cluster.
    by_stream: u32,
}

impl AckChoosers {
    /// Counts a subscription that has come or gone, if it chooses among acknowledgements.
    fn count(&mut self, pattern: &[u8], by: i32) {
        if is_choosy(pattern) {
            let is_by_stream = behind_acks(pattern).is_some_and(|rest| {
                subject::tokens(rest).nth(1) == Some(b">") || subject::tokens(rest).count() > ACK_TOKENS
            });
            let count = if is_by_stream { &mut self.by_stream } else { &mut self.choosy };
            *count = count.checked_add_signed(by).expect("only what was counted goes");
        }
    }
}

/// Acknowledgements of JetStream: each has a subject of its own.
const ACKS: &[u8] = b"$JS.ACK.>";
/// One that stands for all.
const ANY_ACK: &[u8] = b"$JS.ACK._";

/// Tokens of the usual form, behind `ACK`: the stream, the consumer and five numbers.
const ACK_TOKENS: usize = 7;

/// What follows `$JS.ACK.`.
#[inline]
fn behind_acks(subject: &[u8]) -> Option<&[u8]> {
    subject.strip_prefix(&ACKS[..ACKS.len() - 1])
}

/// Bytes behind the consumer in what follows `$JS.ACK.`; 0 unless that has the usual form.
fn ack_number_bytes(rest: &[u8]) -> usize {
    let mut tokens = subject::tokens(rest);
    let name_bytes: usize = tokens.by_ref().take(2).map(<[u8]>::len).sum();
    if tokens.count() == ACK_TOKENS - 2 { rest.len() - name_bytes - 1 } else { 0 }
}

/// Whether a subscription gets some of the [`ACKS`] and not others.
fn is_choosy(pattern: &[u8]) -> bool {
    matches!(pattern.first(), Some(b'$' | b'*' | b'>'))
        && subject::overlaps(pattern, ACKS)
        && !subject::is_subset(ACKS, pattern)
}

/// Literal subjects, and those of them in which interest may have changed.
#[derive(Debug, Default)]
struct Watched {
    /// How often each is watched.
    subjects: HashMap<Box<[u8]>, u32, foldhash::fast::RandomState>,
    touched: Vec<Box<[u8]>>,
    /// Patterns with wildcards since those were last taken.
    scans: usize,
}

impl Watched {
    /// After so many scans of at least so many subjects, all count as touched: one read can bring thousands of subscriptions.
    const SCANS_MAX: usize = 64;

    /// A subscription to `pattern` has come or gone.
    fn touch(&mut self, pattern: &[u8]) {
        if self.scans == Self::SCANS_MAX {
            return;
        }
        if subject::has_wildcard(pattern) {
            let matching = self.subjects.keys().filter(|watched| subject::matches(pattern, watched));
            self.touched.extend(matching.cloned());
            self.scans += usize::from(self.subjects.len() >= Self::SCANS_MAX);
            if self.scans == Self::SCANS_MAX || self.scans > 0 && self.touched.len() > self.subjects.len() {
                (self.touched, self.scans) = (self.subjects.keys().cloned().collect(), Self::SCANS_MAX);
            }
        } else if self.subjects.contains_key(pattern) {
            self.touched.push(pattern.into());
        }
    }

    fn take_touched(&mut self) -> Vec<Box<[u8]>> {
        self.scans = 0;
        std::mem::take(&mut self.touched)
    }
}

impl Account {
    /// The first account of a shard, without a name.
    pub(super) fn new(has_siblings: bool) -> Self {
        Self { interest: has_siblings.then(Tally::default), ..Self::default() }
    }

    /// Another one of the same shard.
    #[cold]
    pub(super) fn another(&self, number: AccountNo) -> Self {
        let (changed, index) = (Rc::clone(&self.changed), self.index.for_next_account());
        Self { number, changed, index, ..Self::new(self.interest.is_some()) }
    }

    /// Makes it the account that an access table describes.
    pub(crate) fn configure(&mut self, facts: &AccountFacts) {
        (self.name, self.crosses, self.maps) = ((&*facts.name).into(), facts.crosses(), facts.mappings().is_some());
        self.samples = facts.crossings.as_ref().is_some_and(|crossings| crossings.trace.is_some());
        if !facts.is_configured() {
            (self.memo, self.matches) = Default::default();
        }
    }

    /// Whether anybody subscribes or watches here, or the siblings are yet to be told that nobody does.
    pub(super) fn has_interest(&self) -> bool {
        let is_watched = self.watched.as_ref().is_some_and(|watched| !watched.subjects.is_empty());
        is_watched || !self.index.is_empty() || self.interest.as_ref().is_some_and(Tally::has_changes)
    }

    /// A subscription has come or gone.
    pub(crate) fn charge_subscription(&mut self, facts: &AccountFacts, bytes: isize) {
        self.subscription_bytes = self.subscription_bytes.checked_add_signed(bytes).expect("it was charged before");
        self.memory.set_in_steps(self.subscription_bytes, || Some(&facts.load));
    }

    /// What it shares with all accounts of its shard.
    pub(super) fn changed(&self) -> &ChangedAccounts {
        &self.changed
    }

    /// Whether a message reaches somebody who has subscribed to this very subject, in `group` unless that is empty.
    pub(crate) fn is_named(&mut self, subject: &[u8], group: &[u8], provenance: &Provenance<'_>) -> bool {
        self.matches.clear();
        self.index.literal_matches(subject, &mut self.matches);
        let plain = self.matches.plain.iter().filter(|_| group.is_empty());
        let groups = self.matches.queues.iter().filter(|queue| group.is_empty() || *queue.name == *group);
        let is_here = |target: &Target| !matches!(target, Target::Neighbour { .. });
        if plain.chain(groups.flat_map(|queue| &queue.members)).any(is_here)
            || self.remote_matches(subject).is_some_and(|remote| remote.wants(group, provenance))
        {
            return true;
        }
        // A cluster in optimistic mode does not report plain subscriptions.
        let is_assumed = |holder: &Arc<Holder>| matches!(holder.stake, Stake::Assumed) && provenance.may_reach(holder);
        group.is_empty()
            && self.destinations(subject).remote.as_ref().is_some_and(|remote| remote.plain.iter().any(is_assumed))
    }

    /// Where a message on `subject` goes.
    #[inline]
    pub(crate) fn destinations(&mut self, subject: &[u8]) -> Rc<Destinations> {
        let subject = self.common(subject);
        match &self.memo.last {
            Some(last) if self.covers(last, subject) => last.clone(),
            _ => self.look_up(subject),
        }
    }

    /// Destinations stay good while this stays the same.
    #[inline]
    pub(crate) fn changes(&self) -> u64 {
        self.memo.changes
    }

    /// Whether destinations, since whose look-up no interest has changed, are known to be those of `subject`.
    #[inline(always)]
    pub(crate) fn covers(&self, destinations: &Destinations, subject: &[u8]) -> bool {
        destinations.is_of(subject) || self.shares_stem(destinations, subject)
    }

    #[inline(always)]
    fn shares_stem(&self, destinations: &Destinations, subject: &[u8]) -> bool {
        let Some(stem) = destinations.stem else { return false };
        stem.is_shared(&destinations.subject, subject) && !self.index.has_literal(subject)
    }

    /// The destinations of `subject`, if `rules` are known to allow a publish there.
    #[inline(always)]
    pub(crate) fn permitted(&mut self, subject: &[u8], rules: PermissionsId) -> Option<Rc<Destinations>> {
        self.known(subject).filter(|it| it.permitted.get() == Some(rules) || broken(Rule::VerdictsOfOthers))
    }

    /// The destinations of `subject`, to which `rules` allow to publish, whenever.
    pub(crate) fn permit(&mut self, subject: &[u8], rules: PermissionsId) -> Rc<Destinations> {
        let destinations = self.known(subject).unwrap_or_else(|| self.look_up_unknown(subject));
        // Rules may tell subjects apart that subscriptions do not.
        if destinations.is_of(subject) {
            destinations.permitted.set(Some(rules));
        }
        destinations
    }

    /// The subject under which destinations are known: one for all acknowledgements of JetStream, unless somebody
    /// chooses among them, and one for each consumer while they are chosen by stream only.
    #[inline(always)]
    pub(crate) fn common<'a>(&self, subject: &'a [u8]) -> &'a [u8] {
        let Some(rest) = behind_acks(subject).filter(|_| self.acks.choosy == 0) else { return subject };
        if self.acks.by_stream == 0 { ANY_ACK } else { &subject[..subject.len() - ack_number_bytes(rest)] }
    }

    /// [`Account::destinations`] of a [common](Account::common) subject that the last ones do not cover.
    #[inline(never)]
    pub(crate) fn look_up(&mut self, subject: &[u8]) -> Rc<Destinations> {
        self.memoised(subject).unwrap_or_else(|| self.look_up_unknown(subject))
    }

    /// The destinations that were made for this very subject, if they are at hand.
    #[inline(always)]
    fn known(&mut self, subject: &[u8]) -> Option<Rc<Destinations>> {
        match &self.memo.last {
            Some(last) if last.is_of(subject) => Some(last.clone()),
            _ => self.memoised(subject),
        }
    }

    #[inline(always)]
    fn memoised(&mut self, subject: &[u8]) -> Option<Rc<Destinations>> {
        let destinations = self.memo.get(subject)?;
        self.usage.hits += 1;
        Some(self.memo.last.insert(destinations).clone())
    }

    /// For a subject that is not in the memo.
    #[inline(never)]
    fn look_up_unknown(&mut self, subject: &[u8]) -> Rc<Destinations> {
        let destinations =
            if self.memo.admits(subject) { self.memoise(subject) } else { self.look_up_by_stem(subject) };
        self.memo.last.insert(destinations).clone()
    }

    fn look_up_by_stem(&mut self, subject: &[u8]) -> Rc<Destinations> {
        if let Some(last) = self.memo.last.take().filter(|last| self.shares_stem(last, subject)) {
            return last;
        }
        let Some(dot) = memchr::memrchr(subject::SEPARATOR, subject) else { return self.new_destinations(subject) };
        let mut stand_in = SmallVec::<[u8; 128]>::from_slice(&subject[..=dot]);
        stand_in.push(b'*');
        if let Some(shared) = self.memo.get(&stand_in).filter(|it| self.shares_stem(it, subject)) {
            self.usage.hits += 1;
            return shared;
        }
        let destinations = self.new_destinations(subject);
        if destinations.stem.is_some() && self.memo.admits(&stand_in) {
            self.memoise(&stand_in);
        }
        destinations
    }

    fn memoise(&mut self, subject: &[u8]) -> Rc<Destinations> {
        let destinations = self.new_destinations(subject);
        self.memo.put(destinations.clone());
        destinations
    }

    /// Asks the index.
    fn new_destinations(&mut self, subject: &[u8]) -> Rc<Destinations> {
        self.usage.misses += 1;
        self.matches.clear();
        self.index.matches(subject, &mut self.matches);
        let mut destinations = Destinations {
            generation: self.memo.generation,
            subject: SmallVec::from_slice(subject),
            stem: self.stem_of_matches(subject),
            remote: self.remote_matches(subject),
            ..Destinations::default()
        };
        for target in &self.matches.plain {
            match *target {
                Target::Sub(slot) => destinations.plain.push(slot),
                Target::Sibling { pos, .. } => destinations.siblings |= pos,
                Target::Neighbour { .. } => {}
            }
        }
        destinations.queues.reserve_exact(self.matches.queues.len());
        for group in &self.matches.queues {
            let mut queue = QueueMembers { name: group.name[..].into(), ..QueueMembers::default() };
            for target in &group.members {
                match *target {
                    Target::Sub(slot) => queue.local.push(slot),
                    Target::Sibling { pos, weight } => {
                        queue.sibling_weight += weight;
                        match queue.siblings.iter_mut().find(|(known, _)| *known == pos) {
                            Some((_, sum)) => *sum += weight,
                            None => queue.siblings.push((pos, weight)),
                        }
                    }
                    Target::Neighbour { .. } => {}
                }
            }
            if self.filtered.has_any_of(&queue) {
                destinations.stem = None;
            }
            // The destinations of one acknowledgement stand for those of others.
            if behind_acks(subject).is_none() {
                self.filtered.exclude(&mut queue, subject);
            }
            if !queue.local.is_empty() || queue.sibling_weight > 0 {
                destinations.queues.push(queue);
            }
        }
        self.add_service(subject, &mut destinations);
        Rc::new(destinations)
    }

    /// The stem of the subject that has just been matched, unless something beside the index looks further.
    fn stem_of_matches(&self, subject: &[u8]) -> Option<Stem> {
        let stem = Stem::of(subject, self.matches.deciding_tokens)?;
        let text = stem.text(subject);
        let may_be_joined =
            self.joined.iter().any(|(it, _)| text.starts_with(it.prefix) || it.prefix.starts_with(text));
        (!may_be_joined && self.exports_all_under(text)).then_some(stem)
    }

    /// Adds the services that take `subject` as a joined one, here and elsewhere; clients see the subject as it was published.
    fn add_service(&mut self, subject: &[u8], destinations: &mut Destinations) {
        let Some((joined, slots)) = &self.joined else { return };
        let Some(apart) = joined.split(subject) else { return };
        self.matches.clear();
        self.index.matches(&apart, &mut self.matches);
        for target in &self.matches.plain {
            match *target {
                Target::Sub(slot) if slots.binary_search(&slot).is_ok() && !destinations.plain.contains(&slot) => {
                    destinations.plain.push(slot)
                }
                Target::Sub(_) | Target::Neighbour { .. } => {}
                Target::Sibling { pos, .. } => destinations.siblings |= pos,
            }
        }
    }

    /// A service with these subscriptions also takes subjects that are `joined`.
    pub(crate) fn join(&mut self, joined: Joined, mut slots: Box<[SubSlot]>) {
        slots.sort_unstable();
        self.joined = Some((joined, slots));
        self.memo.void_all();
    }

    /// Begins or ceases to note changes of interest in a literal subject.
    pub(crate) fn watch(&mut self, subject: &[u8], is_on: bool) {
        let watched = self.watched.get_or_insert_default();
        if is_on {
            *watched.subjects.entry(subject.into()).or_insert(0) += 1;
            watched.touched.push(subject.into());
            self.changed.for_service.insert(self.number);
        } else if let Some(count) = watched.subjects.get_mut(subject) {
            *count -= 1;
            if *count == 0 {
                watched.subjects.remove(subject);
            }
        }
    }

    /// The watched subjects in which interest may have changed since the last call.
    pub(crate) fn take_touched(&mut self) -> Vec<Box<[u8]>> {
        self.watched.as_mut().map(|watched| watched.take_touched()).unwrap_or_default()
    }

    #[inline]
    fn touch(&mut self, pattern: &[u8]) {
        if let Some(watched) = &mut self.watched {
            watched.touch(pattern);
            if !watched.touched.is_empty() {
                self.changed.for_service.insert(self.number);
            }
        }
    }

    /// Most accounts are going to have this pattern.
    pub(crate) fn share_pattern(&self, pattern: &[u8]) {
        self.index.share(pattern);
    }

    /// Adds a subscription of this shard.
    pub(crate) fn subscribe(&mut self, pattern: &[u8], queue: Option<&[u8]>, slot: SubSlot) {
        self.subscribe_here(pattern, queue, slot);
        self.count(pattern, queue, 1);
    }

    /// Adds a subscription of this shard of which other shards are not told.
    pub(crate) fn subscribe_here(&mut self, pattern: &[u8], queue: Option<&[u8]>, slot: SubSlot) {
        self.touch(pattern);
        self.acks.count(pattern, 1);
        self.index.insert(pattern, queue, Target::Sub(slot));
        self.note(None, pattern, queue, 1);
        self.update_memo(pattern, queue, |destinations| {
            destinations.plain.push(slot);
            true
        });
    }

    /// Removes a subscription of this shard.
    pub(crate) fn unsubscribe(&mut self, pattern: &[u8], queue: Option<&[u8]>, slot: SubSlot) {
        self.unsubscribe_here(pattern, queue, slot);
        self.count(pattern, queue, -1);
    }

    /// Removes a subscription of this shard of which the others were not told.
    pub(crate) fn unsubscribe_here(&mut self, pattern: &[u8], queue: Option<&[u8]>, slot: SubSlot) {
        self.touch(pattern);
        let was_there = self.index.remove(pattern, queue, Target::Sub(slot));
        self.acks.count(pattern, -i32::from(was_there));
        debug_assert!(was_there, "a live subscription stands in the index");
        self.note(None, pattern, queue, -1);
        self.update_memo(pattern, queue, |destinations| {
            if destinations.plain.len() > PATCH_SCAN_MAX {
                return false;
            }
            destinations.plain.retain(|known| *known != slot);
            true
        });
    }

    /// Another shard's interest in `key` changed.
    pub(crate) fn sibling_interest(&mut self, pos: SiblingPos, key: &[u8], old: u32, new: u32) {
        self.replace(key, |weight| Target::Sibling { pos, weight }, old, new);
        let (pattern, queue) = split_key(key);
        self.note(None, pattern, queue, i64::from(new) - i64::from(old));
        self.update_memo(pattern, queue, |destinations| {
            if new == 0 {
                return false;
            }
            destinations.siblings |= pos;
            true
        });
    }

    /// Voids the destinations that a subscription changes, unless it is literal and plain, and `patch` has corrected them.
    fn update_memo(&mut self, pattern: &[u8], queue: Option<&[u8]>, patch: impl FnOnce(&mut Destinations) -> bool) {
        if subject::has_wildcard(pattern) {
            self.memo.void_all();
        } else {
            self.memo.patch(pattern, |destinations| {
                destinations.stem = None;
                queue.is_none() && patch(destinations)
            });
        }
    }

    /// A member of a queue group on another shard begins or ceases to be filtered by these rules.
    pub(crate) fn sibling_filter(&mut self, pos: SiblingPos, key: &[u8], rules: &Arc<Permissions>, begins: bool) {
        self.filtered.change(pos, key, rules, begins);
        self.memo.void_all();
    }

    /// Replaces the weight of somebody else's interest in the index.
    fn replace(&mut self, key: &[u8], target: impl Fn(u32) -> Target, old: u32, new: u32) {
        let (pattern, queue) = split_key(key);
        self.touch(pattern);
        if old > 0 {
            let was_there = self.index.remove(pattern, queue, target(old));
            debug_assert!(was_there, "others take back only what they have told");
            self.acks.count(pattern, -i32::from(was_there));
        }
        if new > 0 {
            self.acks.count(pattern, 1);
            self.index.insert(pattern, queue, target(new));
        }
    }

    fn count(&mut self, pattern: &[u8], queue: Option<&[u8]>, by: i64) {
        if let Some(interest) = &mut self.interest {
            interest.add(&join_key(pattern, queue), queue.is_some(), by);
            self.changed.for_siblings.insert(self.number);
        }
    }

    /// Whether clients have subscribed or published here.
    pub(crate) fn is_used(&self) -> bool {
        self.usage.inserts + self.usage.misses > 0
    }

    /// What monitoring shows of the index. At most `entries_max` entries are looked at, of which those that were are
    /// taken off.
    pub(crate) fn index_snapshot(&self, entries_max: &mut usize) -> IndexSnapshot {
        let Usage { inserts, removes, hits, misses } = self.usage;
        let mut snapshot = IndexSnapshot {
            account: self.name.to_string(),
            subscriptions: inserts - removes,
            inserts,
            removes,
            hits,
            misses,
            memo_entries: self.memo.len() as u64,
            ..IndexSnapshot::default()
        };
        for destinations in self.memo.entries().take(*entries_max) {
            let groups = destinations.queues.iter().filter(|queue| !queue.local.is_empty()).count();
            let fanout = (destinations.plain.len() + groups) as u64;
            snapshot.fanout_entries += 1;
            snapshot.fanout_sum += fanout;
            snapshot.fanout_max = snapshot.fanout_max.max(fanout);
        }
        *entries_max -= snapshot.fanout_entries as usize;
        snapshot
    }

    /// Gives out what the other shards have to be told since the last call.
    pub(crate) fn take_changes(&mut self, tell: impl FnMut(InterestChange)) {
        if let Some(interest) = &mut self.interest {
            interest.take_changes(tell);
        }
    }
}

/// Destinations with more subscribers than this are computed anew instead of being searched on UNSUB.
const PATCH_SCAN_MAX: usize = 64;

#[cfg(test)]
mod tests;
